//! Rounds in which a directory with data and a lock loses entries, and an operator recovers them.
//!
//! Each round has its own directory and uses a single node. It is abandoned if a request or a
//! command fails.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::endpoints::Protocol;
use super::{Context, operator};
use crate::check::recovery::Recovery;
use crate::client::{ClaimMode, RequestError, Session, TargetClient};
use crate::history::kv::{KvCall, Rejection};

/// Sessions in rounds send no heartbeats. The session must outlive the recovery, because only then
/// could its lock come back.
const SESSION_TIMEOUT_MS: u64 = 40_000;
const PAUSE: Duration = Duration::from_millis(500);
const LOCK_VALUE: &str = "http://127.0.3.1:8080";
/// The number of digits that a sequential znode's name ends with.
const SEQUENCE_DIGITS: usize = 10;

#[derive(Clone, Copy, Debug)]
enum Method {
    /// The whole directory is deleted while the lock is held. Then the holder tries to release the
    /// lock, and `roost undo` recovers the directory.
    Undo,
    /// A backup is taken while the lock is held. Then the lock is released, the data is deleted,
    /// and `roost restore --path` recovers it.
    Restore,
}

const CASES: [(Method, Protocol); 6] = [
    (Method::Undo, Protocol::ZooKeeper),
    (Method::Restore, Protocol::Etcd),
    (Method::Undo, Protocol::Http),
    (Method::Restore, Protocol::ZooKeeper),
    (Method::Undo, Protocol::Etcd),
    (Method::Restore, Protocol::Http),
];

/// Why a round was abandoned.
type Abandoned = Box<dyn Error + Send + Sync>;

/// Runs the cases round robin. After the schedule has ended, repeats only those that have not
/// completed yet.
pub(super) async fn run(context: Context) -> Result<(), String> {
    // Why each case has not completed yet. Once a case has completed, its entry stays `None` even
    // if a later round fails.
    let mut problems = vec![Some("it never started".to_owned()); CASES.len()];

    for (number, index) in (0..CASES.len()).cycle().enumerate() {
        if context.should_stop(problems.iter().all(Option::is_none)) {
            break;
        }
        if context.should_stop(problems[index].is_none()) {
            continue;
        }

        let (method, protocol) = CASES[index];
        match RoundRunner::new(&context, protocol, number)?.run_round(method).await {
            Ok(recovery) => {
                problems[index] = None;
                context.recorded().recoveries.push(recovery);
            }
            Err(reason) if problems[index].is_some() => problems[index] = Some(reason.to_string()),
            Err(_) => {}
        }
        sleep(PAUSE).await;
    }

    for ((method, protocol), problem) in CASES.iter().zip(problems) {
        if let Some(problem) = problem {
            context.recorded().uncovered.push(format!("{method:?} ({protocol:?}): {problem}"));
        }
    }
    Ok(())
}

/// Acts as both the application and the operator in one round.
struct RoundRunner<'a> {
    context: &'a Context,
    site: u8,
    protocol: Protocol,
    client: Arc<dyn TargetClient>,
    /// The directory in the application's protocol.
    directory: String,
    /// The same directory as a znode path, which the operator's commands use.
    znode: String,
    backup: String,
}

impl<'a> RoundRunner<'a> {
    fn new(
        context: &'a Context,
        protocol: Protocol,
        number: usize,
    ) -> Result<RoundRunner<'a>, String> {
        let site = context.world.site((number + number / CASES.len()) as u32);
        let relative = format!("apps/app-{number}");
        let (directory, znode) = match protocol {
            Protocol::Etcd => (relative.clone(), format!("/etcd/{relative}")),
            _ => (format!("/{relative}"), format!("/{relative}")),
        };

        let client = context.endpoints.client(protocol, site)?;
        let backup = format!("app-{number}.backup");
        Ok(RoundRunner { context, site, protocol, client, directory, znode, backup })
    }

    async fn run_round(&self, method: Method) -> Result<Recovery, Abandoned> {
        let session = self.client.open(SESSION_TIMEOUT_MS).await?;
        let result = self.lose_and_recover(method, &session).await;

        // Ignore errors: an unclosed session expires on its own, and not every round has a backup.
        let _ = self.client.close(&session).await;
        let _ = std::fs::remove_file(self.context.endpoints.work_dir.path().join(&self.backup));
        result
    }

    async fn lose_and_recover(
        &self,
        method: Method,
        session: &Session,
    ) -> Result<Recovery, Abandoned> {
        let RoundRunner { client, directory, znode, backup, .. } = self;
        let written = self.write_data().await?;

        // Simulate earlier holders, which advance the counter beyond the number of entries.
        for _ in 0..written.len() + 1 {
            let earlier = self.take_lock(session).await?;
            client.release(session, &earlier).await?;
        }
        let lock = self.take_lock(session).await?;

        let line = match method {
            Method::Undo => {
                if self.protocol == Protocol::Etcd {
                    client.delete_prefix(directory).await?;
                } else {
                    self.run_command(&format!("rm -r --force {znode}")).await?;
                }

                // Lock recipes treat a missing entry as a successful release.
                match client.release(session, &lock).await {
                    Ok(_) | Err(RequestError::Refused(Rejection::NoNode)) => {}
                    Err(err) => return Err(err.into()),
                }
                format!("undo {znode}")
            }
            Method::Restore => {
                self.run_command(&format!("backup {backup}")).await?;
                client.release(session, &lock).await?;
                for name in written.keys() {
                    client.kv(&KvCall::Delete { key: format!("{directory}/{name}") }, 0).await?;
                }
                format!("restore {backup} --path {znode} --force")
            }
        };
        let result = self.run_command(&line).await;

        let mut found = BTreeMap::new();
        for (name, data) in client.children(directory, false).await?.children {
            found.insert(name, String::from_utf8_lossy(&data).into_owned());
        }

        // A command may fail because it skipped the lock. Missing data only counts as a violation
        // if the command reported success.
        if written.keys().any(|name| !found.contains_key(name)) {
            result?;
        }

        let mut sequence = None;
        if let Some(before) = parse_sequence(&lock) {
            let next = self.take_lock(session).await?;
            sequence = parse_sequence(&next).map(|after| (before, after));
        }

        let name = format!("{method:?} ({:?})", self.protocol);
        Ok(Recovery { name, written, found, sequence })
    }

    async fn write_data(&self) -> Result<BTreeMap<String, String>, Abandoned> {
        let mut data = BTreeMap::from([("config".to_owned(), self.directory.clone())]);
        if self.protocol == Protocol::Etcd {
            // This name looks like that of a sequential znode, but etcd has no such keys.
            data.insert("order-1700000000".to_owned(), "paid".to_owned());
        }

        self.client.ensure(&self.directory).await?;
        for (name, value) in &data {
            self.client.put(None, &format!("{}/{name}", self.directory), value).await?;
        }
        Ok(data)
    }

    /// Takes the lock, and returns the path of its entry.
    async fn take_lock(&self, session: &Session) -> Result<String, Abandoned> {
        let (name, claiming) = match self.protocol {
            Protocol::Etcd => ("lock", ClaimMode::Exclusive),
            _ => ("lock-", ClaimMode::Sequential),
        };
        let path = format!("{}/{name}", self.directory);
        let entry = self.client.claim(session, &path, LOCK_VALUE, claiming).await?;
        Ok(format!("{}/{}", self.directory, entry.name))
    }

    async fn run_command(&self, line: &str) -> Result<(), Abandoned> {
        let result = operator::run(&self.context.endpoints, self.site, line).await;
        result.map_err(|err| err.to_string().into())
    }
}

fn parse_sequence(path: &str) -> Option<u64> {
    path.get(path.len().checked_sub(SEQUENCE_DIGITS)?..)?.parse().ok()
}
