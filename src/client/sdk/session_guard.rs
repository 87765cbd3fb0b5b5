//! Closes a session when its owner is dropped, even if the program is about to exit.
//!
//! A session that stayed open would keep its znodes for a whole TTL. In a lock's queue, it could
//! even become the holder.

use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::time::sleep;

use roost_net::threads::spawn;

use super::backoff::Backoff;
use crate::client::{Client, Error};

/// How many times a session is renewed per TTL. One interval is also the timeout for a renewal, so
/// that a node that hangs leaves time to try others.
pub(super) const RENEWALS_PER_TTL: u32 = 4;
/// How long closing a session may delay the shutdown of a runtime.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest pause between two attempts to close a session.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);

/// A session that is closed when it is dropped.
#[derive(Debug)]
pub(super) struct SessionGuard {
    /// A client whose requests belong to the session.
    pub(super) client: Client,
    pub(super) token: String,
    pub(super) ttl: Duration,
    pub(super) needs_closing: bool,
}

impl SessionGuard {
    /// Opens a session, which may take up to `timeout`.
    pub(super) async fn open(
        client: &Client,
        ttl: Duration,
        timeout: Duration,
    ) -> Result<SessionGuard, Error> {
        let client = client.patient();
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let opened = client.with_timeout(timeout).open_session(ttl_ms).await?;
        client.has_waited_in_vain.store(false, Relaxed);

        Ok(SessionGuard {
            client: client.with_session(&opened.token),
            token: opened.token,
            ttl: Duration::from_millis(opened.timeout_ms),
            needs_closing: true,
        })
    }

    pub(super) fn renewal_interval(&self) -> Duration {
        self.ttl / RENEWALS_PER_TTL
    }

    /// Returns a client for calls that have to be repeated elsewhere before the session expires.
    pub(super) fn hasty_client(&self) -> Client {
        self.client.without_backoff().with_timeout(self.renewal_interval())
    }

    pub(super) async fn close(&mut self) -> Result<(), Error> {
        if !self.needs_closing {
            return Ok(());
        }
        let closed = close_eventually(&self.client, &self.token, self.ttl).await;
        self.needs_closing = false;

        match closed {
            Err(error) if !error.is("session_expired") => Err(error),
            _ => Ok(()),
        }
    }
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        if !self.needs_closing {
            return;
        }

        let close = PendingClose { client: self.client.clone(), token: Some(self.token.clone()) };
        if Handle::try_current().is_ok() {
            spawn(close.run(self.ttl));
        }
    }
}

/// Closes a session. If that fails, keeps trying in a task that the runtime's end simply cancels.
///
/// Sessions do not expire during an outage, and get a whole TTL afterwards, so the task has no
/// deadline. Such tasks cannot pile up, because no session can be opened during the outage.
async fn close_eventually(client: &Client, token: &str, ttl: Duration) -> Result<(), Error> {
    let closed = client.close_session(token).await;
    if closed.as_ref().is_err_and(Error::is_transient) {
        let timeout = client.timeout().min(ttl / RENEWALS_PER_TTL);
        spawn(keep_closing(client.without_backoff().with_timeout(timeout), token.to_owned()));
    }
    closed.map(drop)
}

async fn keep_closing(client: Client, token: String) {
    let mut backoff = Backoff::up_to(RETRY_DELAY_MAX);
    while client.close_session(&token).await.is_err_and(|error| error.is_transient()) {
        sleep(backoff.failed(rand::random())).await;
    }
}

/// The request that closes a session in the background. If it is dropped unfinished, its runtime is
/// gone, and it blocks to send the request from a runtime of its own.
struct PendingClose {
    client: Client,
    /// `None` once the request has finished.
    token: Option<String>,
}

impl PendingClose {
    async fn run(mut self, ttl: Duration) {
        if let Some(token) = &self.token {
            drop(close_eventually(&self.client, token, ttl).await);
        }
        self.token.take();
    }
}

impl Drop for PendingClose {
    fn drop(&mut self) {
        let Some(token) = self.token.take() else { return };
        if self.client.has_waited_in_vain.load(Relaxed) {
            return;
        }

        // The existing connections belong to the old runtime, and so may this thread.
        let client = self.client.with_own_connections().with_timeout(SHUTDOWN_TIMEOUT);
        if let Ok(closer) = thread::Builder::new().spawn(move || close_blocking(&client, &token)) {
            drop(closer.join());
        }
    }
}

fn close_blocking(client: &Client, token: &str) {
    let Ok(runtime) = Builder::new_current_thread().enable_all().build() else { return };
    let closed = runtime.block_on(client.close_session(token));
    if closed.is_err_and(|error| !error.is("session_expired")) {
        client.has_waited_in_vain.store(true, Relaxed);
    }

    // A name lookup cannot be cancelled, so do not wait for one.
    runtime.shutdown_background();
}
