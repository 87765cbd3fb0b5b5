//! Lock contenders. Each holds an instance and a lock in one session, and sometimes hangs while
//! holding them.

use rand::Rng;
use roost::node::Node;
use roost::tree::Tree;
use roost::types::{Code, CreateMode, KeyOrder, KeyQuery, Reply, SessionId, Zxid};
use roost_jepsen::check::lock::Acquisition;
use roost_jepsen::check::lock_state::{Claim, Sighting};

use super::client::{
    Client, RequestError, claim_op, is_etcd, join, prefix_range, put_op, query_keys, release_op,
};
use super::steering::Layout;
use crate::ops::{create_op, submit_ok};

pub(super) const CONTENDERS: u32 = 2 * LOCKS.len() as u32;
pub(super) const SERVICE: &str = "workers";
const TIMEOUT_MS: u32 = 1_000;
const TIMEOUT_US: u64 = TIMEOUT_MS as u64 * 1_000;

/// The probability that a lock holder hangs.
const HANG_SHARE: f64 = 0.15;

/// How clients decide who holds a lock.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Recipe {
    /// The client that creates the entry `owner` holds the lock.
    Exclusive,
    /// The oldest entry holds the lock. Entries are sequential znodes, or keys named after their
    /// lease.
    Queue,
}

/// The directory and the recipe of each lock.
pub(super) const LOCKS: [(&str, Recipe); 4] = [
    ("/locks/job", Recipe::Exclusive),
    ("/locks/queue", Recipe::Queue),
    ("/etcd/locks/job", Recipe::Exclusive),
    ("/etcd/election/client", Recipe::Queue),
];

/// Creates the directories that the workload's znodes need.
pub(super) async fn create_directories(node: Node) {
    let service = format!("/services/{SERVICE}");
    for path in ["/apps", "/etcd", "/locks", LOCKS[0].0, LOCKS[1].0, "/services", &service] {
        if node.local().get(path).is_none() {
            submit_ok(node.clone(), create_op(path, b"", CreateMode::Persistent)).await;
        }
    }
}

/// Returns the current entries of every lock.
pub(super) fn observe_locks(tree: &Tree, now_us: u64) -> Vec<Sighting> {
    let sight = |(lock, _): &(&str, Recipe)| {
        let entries = tree.descendants(lock).map(|(_, znode)| {
            let value = String::from_utf8_lossy(znode.bytes().unwrap_or_default());
            (value.into_owned(), znode.stat().czxid.0)
        });
        let entries = entries.collect();
        Sighting { lock: lock.to_string(), start_us: now_us, end_us: now_us, entries }
    };
    LOCKS.iter().map(sight).collect()
}

pub(super) fn host_of(process: u32) -> String {
    format!("10.0.1.{}", process + 1)
}

/// Runs one contender until the workload ends. Faults last until `healed_us`.
pub(super) async fn contend(client: Client, process: u32, healed_us: u64) {
    let (lock, recipe) = LOCKS[process as usize % LOCKS.len()];
    let mut contender = Contender {
        client,
        process,
        lock,
        recipe,
        port: 1_024,
        session: SessionId::NONE,
        renewed_us: 0,
        has_lost_heartbeat: false,
        claims: Vec::new(),
    };

    while !contender.client.is_over() {
        contender.run_session(healed_us).await;
        contender.client.pause(10..100).await;
    }
}

struct Contender {
    client: Client,
    process: u32,
    lock: &'static str,
    recipe: Recipe,
    /// The last port that was used. It makes values and instances unique.
    port: u16,
    session: SessionId,
    /// When the last successful renewal of the session was sent, in µs.
    renewed_us: u64,
    /// Whether a renewal of the session got no response, and may still reach the leader.
    has_lost_heartbeat: bool,
    /// The indexes of this session's claims in the history.
    claims: Vec<usize>,
}

/// Why a contender stops using its session.
#[derive(PartialEq, Eq)]
enum Stop {
    Failed,
    Hung,
}

impl From<RequestError> for Stop {
    fn from(_: RequestError) -> Stop {
        Stop::Failed
    }
}

impl Contender {
    async fn run_session(&mut self, healed_us: u64) {
        self.renewed_us = self.client.now_us();
        self.has_lost_heartbeat = false;
        let Ok(session) = self.client.open(is_etcd(self.lock), TIMEOUT_MS).await else { return };
        self.session = session;

        if self.use_session().await != Err(Stop::Hung) {
            // If this fails, the session has to expire.
            let _ = self.client.close(session).await;
        }

        let mut silent_from_us = self.client.now_us();
        if self.has_lost_heartbeat {
            silent_from_us = silent_from_us.max(healed_us);
        }
        for index in self.claims.drain(..) {
            self.client.history.borrow_mut().claims[index].silent_from_us = silent_from_us;
        }
    }

    async fn use_session(&mut self) -> Result<(), Stop> {
        self.port += 1;
        let layout = if is_etcd(self.lock) { Layout::Endpoints } else { Layout::Spring };
        let id = format!("{}{}", self.process + 1, self.port);
        let value = layout.value(SERVICE, &id, &host_of(self.process), self.port, true);
        let register = put_op(&join(&layout.directory(SERVICE), &id), &value, self.session);
        self.client.write_in(self.session, register).await?;

        for _ in 0..self.client.random.random_range(1..=4) {
            self.take_turn().await?;
            self.wait().await?;
        }
        Ok(())
    }

    /// Acquires the lock, holds it and releases it.
    async fn take_turn(&mut self) -> Result<(), Stop> {
        let value = self.next_value();
        let index = self.record_claim(&value);

        let asked_us = self.client.now_us();
        let (path, czxid) = self.acquire(&value).await?;
        let granted_us = self.client.now_us();

        let outcome = self.hold().await;
        let is_releasing = outcome != Err(Stop::Hung);
        self.client.history.borrow_mut().claims[index].holding = Some(Acquisition {
            process: self.process,
            czxid: czxid.0,
            asked_us,
            granted_us,
            renewed_us: self.renewed_us,
            timeout_us: TIMEOUT_US,
            release_sent_us: is_releasing.then(|| self.client.now_us()),
            released_zxid: None,
            granted_zxid: None,
        });
        outcome?;

        self.client.write_in(self.session, release_op(&path, self.session)).await?;
        self.client.history.borrow_mut().claims[index].released_us = Some(self.client.now_us());
        Ok(())
    }

    /// Waits until this client holds the lock, and returns the path and the czxid of its entry.
    async fn acquire(&mut self, value: &str) -> Result<(String, Zxid), Stop> {
        let name = match self.recipe {
            Recipe::Exclusive => "owner".to_owned(),
            Recipe::Queue if is_etcd(self.lock) => self.session.lease_number().to_string(),
            Recipe::Queue => "lock-".to_owned(),
        };
        let path = join(self.lock, &name);
        let mut op = claim_op(&path, value, self.session);
        if self.recipe == Recipe::Queue && !is_etcd(self.lock) {
            op = create_op(&path, value.as_bytes(), CreateMode::EphemeralSequential);
        }

        let (czxid, path) = loop {
            match self.client.write_in(self.session, op.clone()).await {
                Ok((zxid, Reply::Created { path, .. })) => break (zxid, path.to_string()),
                Ok((zxid, _)) => break (zxid, path),
                Err(RequestError::Rejected(Code::NodeExists)) => self.wait().await?,
                Err(_) => return Err(Stop::Failed),
            }
        };

        while self.recipe == Recipe::Queue && !self.is_first(czxid).await {
            self.wait().await?;
        }
        Ok((path, czxid))
    }

    async fn is_first(&mut self, czxid: Zxid) -> bool {
        let Ok(tree) = self.client.read().await else { return false };

        if is_etcd(self.lock) {
            let all = KeyQuery::new(prefix_range(self.lock));
            let oldest = query_keys(&tree, KeyQuery { limit: 1, by: KeyOrder::Created, ..all });
            return oldest.first().is_some_and(|key| key.created == czxid);
        }

        let lowest = tree.descendants(self.lock).min_by_key(|(path, _)| path.as_str());
        lowest.is_some_and(|(_, znode)| znode.stat().czxid == czxid)
    }

    async fn hold(&mut self) -> Result<(), Stop> {
        for _ in 0..self.client.random.random_range(1..6) {
            self.wait().await?;
        }

        if !self.client.random.random_bool(HANG_SHARE) {
            return Ok(());
        }
        if self.client.random.random_bool(0.5) {
            return Err(Stop::Hung);
        }

        // If the lock is gone when the process resumes, the renewal must fail.
        self.client.handle.sleep_ms(2 * u64::from(TIMEOUT_MS)).await;
        self.wait().await
    }

    /// Pauses, and sends a heartbeat if one is due. At the end of the run, the process hangs.
    async fn wait(&mut self) -> Result<(), Stop> {
        self.client.pause(40..160).await;
        if self.client.is_over() {
            return Err(Stop::Hung);
        }

        let start_us = self.client.now_us();
        if start_us < self.renewed_us + TIMEOUT_US / 4 {
            return Ok(());
        }
        match self.client.renew(self.session).await {
            Ok(true) => self.renewed_us = start_us,
            Ok(false) => return Err(Stop::Failed),
            Err(_) => self.has_lost_heartbeat = true,
        }
        Ok(())
    }

    /// Returns a new unique lock value, which is an address, a URL or JSON.
    fn next_value(&mut self) -> String {
        self.port += 1;
        let host = host_of(self.process);
        match self.client.random.random_range(0..3) {
            0 => format!("{host}:{}", self.port),
            1 => format!("http://{host}:{}", self.port),
            _ => format!(r#"{{"host":"{host}","pid":{}}}"#, self.port),
        }
    }

    fn record_claim(&mut self, value: &str) -> usize {
        let claims = &mut self.client.history.borrow_mut().claims;
        self.claims.push(claims.len());
        claims.push(Claim {
            lock: self.lock.to_owned(),
            value: value.to_owned(),
            timeout_us: TIMEOUT_US,
            silent_from_us: u64::MAX,
            holding: None,
            released_us: None,
        });
        claims.len() - 1
    }
}
