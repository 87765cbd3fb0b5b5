//! A session that renews itself, for ephemeral znodes and locks.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use roost_net::threads::spawn;

use super::backoff::Backoff;
use super::lease::SessionLease;
use super::registry::Registry;
use super::session_guard::{RENEWALS_PER_TTL, SessionGuard};
use crate::client::clock::Stopwatch;
use crate::client::model::{Create, Created, Mode};
use crate::client::{Client, Error};

impl Registry {
    /// Opens a session that outlasts this process by `ttl` if the process crashes or is cut off.
    /// The cluster clamps `ttl` to its configured range.
    ///
    /// Fails if the cluster rejects the request or cannot be reached.
    pub async fn session(&self, ttl: Duration) -> Result<Session, Error> {
        self.learn_members().await;
        let client = self.client();

        let mut sent = Stopwatch::start();
        let guard = SessionGuard::open(&client, ttl, client.timeout()).await?;

        // After a failover, the start of the call is too long ago to prove much.
        if sent.elapsed() > guard.renewal_interval() {
            sent = Stopwatch::start();
            guard.client.with_timeout(guard.ttl / 2).renew_session(&guard.token).await?;
        }
        Ok(Session::keep_alive(guard, sent, None))
    }
}

/// A session that is renewed in the background. Dropping it closes the session, which deletes its
/// ephemeral znodes.
#[derive(Debug)]
#[must_use = "dropping a session deletes its ephemeral znodes"]
pub struct Session {
    guard: SessionGuard,
    pub(super) lease: Arc<SessionLease>,
}

impl Session {
    /// Starts to renew a session, which the cluster has confirmed in response to the request
    /// `sent`. A session that has held a lock since `lock_zxid` is also lost with the lock's znode.
    pub(super) fn keep_alive(
        guard: SessionGuard,
        sent: Stopwatch,
        lock_zxid: Option<u64>,
    ) -> Session {
        let lease = Arc::new(SessionLease::new(sent, guard.ttl));
        let renewer = Renewer {
            client: guard.hasty_client(),
            token: guard.token.clone(),
            lock_zxid,
            lease: lease.clone(),
        };
        spawn(renewer.run(sent));
        Session { guard, lease }
    }

    /// Returns a client whose requests belong to this session.
    pub fn client(&self) -> &Client {
        &self.guard.client
    }

    /// Creates an ephemeral znode that this session owns, and any missing parents. For other
    /// options, pass a [`Create`] to the session's [`client`](Session::client).
    ///
    /// Fails with `node_exists` while an earlier session still owns the znode.
    pub async fn create_ephemeral(
        &self,
        path: &str,
        data: impl Into<Vec<u8>>,
    ) -> Result<Created, Error> {
        let create = Create {
            path: path.to_owned(),
            data: data.into(),
            mode: Mode::Ephemeral,
            parents: true,
            ..Create::default()
        };
        self.client().create(&create).await
    }

    /// Returns whether this process can still be sure that the session has not expired. Once the
    /// result is `false`, it stays so, and the session is no longer renewed.
    pub fn is_alive(&self) -> bool {
        !self.lease.remaining().is_zero()
    }

    /// Waits until [`is_alive`](Session::is_alive) is `false`. That happens before the session can
    /// expire, even if no node responds. This method is cancel safe.
    pub async fn lost(&self) {
        self.lease.run_out().await;
    }

    /// Closes the session, and returns once its ephemeral znodes are deleted. If this fails, it
    /// keeps trying in the background, without delaying the program's exit.
    pub async fn close(mut self) -> Result<(), Error> {
        self.lease.revoke();
        self.guard.close().await
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.lease.revoke();
    }
}

/// The task that renews a session. It ends with the lease, but first finishes a heartbeat that is
/// in flight, so that the close of the session can use its connection.
struct Renewer {
    client: Client,
    token: String,
    lock_zxid: Option<u64>,
    lease: Arc<SessionLease>,
}

impl Renewer {
    /// Renews the session until it is lost. It does not close the session then, so that the
    /// application has the rest of the TTL to stop.
    async fn run(self, confirmed: Stopwatch) {
        let interval = self.lease.ttl / RENEWALS_PER_TTL;
        let mut backoff = Backoff::up_to(self.lease.ttl / 20);
        let had_lock_at = |zxid| self.lock_zxid.is_some_and(|acquired| acquired <= zxid);
        self.pause(confirmed, interval).await;

        while !self.lease.remaining().is_zero() {
            let sent = Stopwatch::start();
            match self.client.renew_and_count(&self.token).await {
                // Somebody has deleted the lock's znode.
                Ok(renewal) if renewal.ephemerals == Some(0) && had_lock_at(renewal.zxid) => break,
                Err(error) if error.is("session_expired") => break,
                Ok(_) => {
                    self.lease.extend(sent);
                    backoff.succeeded();
                    self.pause(sent, interval).await;
                }
                Err(_) => sleep(backoff.failed(rand::random())).await,
            }
        }
        self.lease.revoke();
    }

    async fn pause(&self, since: Stopwatch, interval: Duration) {
        tokio::select! {
            () = since.wait_for(interval) => {}
            () = self.lease.run_out() => {}
        }
    }
}
