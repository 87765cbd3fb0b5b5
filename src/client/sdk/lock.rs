//! Exclusive locks. Each one has a session of its own, so closing that session both releases the
//! lock and cancels a wait.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::backoff::Backoff;
use super::lease::trusted_for;
use super::registry::Registry;
use super::session::Session;
use super::session_guard::SessionGuard;
use crate::client::clock::Stopwatch;
use crate::client::model::LockAcquired;
use crate::client::{AcquireLock, Client, Error, encode_path};

/// The time that a call has after the end of its wait, to learn the outcome and leave the queue.
const WAIT_MARGIN: Duration = Duration::from_secs(2);

/// The options of [`Registry::lock_with`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockOptions {
    /// The holder's value, which observers see. Default: empty.
    pub value: Vec<u8>,
    /// How long the lock outlasts a holder that has crashed or is cut off. Default: 15 s.
    pub ttl: Duration,
    /// How long to wait for the lock. Default: no limit.
    ///
    /// The call takes at most 2 s longer, even if nodes fail. Zero only takes a lock that is free,
    /// and has the client's usual timeout to find that out.
    pub wait: Option<Duration>,
}

impl Default for LockOptions {
    fn default() -> LockOptions {
        LockOptions { value: Vec::new(), ttl: Duration::from_secs(15), wait: None }
    }
}

impl Registry {
    /// Waits for the lock at `path`, with the default [`LockOptions`].
    pub async fn lock(&self, path: &str) -> Result<Lock, Error> {
        self.lock_with(path, &LockOptions::default()).await
    }

    /// Waits for the lock at `path`. Clients get it in the order of their requests. Dropping the
    /// future leaves the queue.
    ///
    /// Fails with `node_exists` if another client still holds the lock when the wait ends. Also
    /// fails if the cluster rejects the request, or cannot be reached at the start. Later outages
    /// only make the wait longer.
    pub async fn lock_with(&self, path: &str, options: &LockOptions) -> Result<Lock, Error> {
        let limits = WaitLimits::new(options, &self.client());
        self.learn_members().await;
        Lock::acquire(&self.client(), path, options, limits, pending::<Error>()).await
    }
}

/// How long a call may wait for a lock, and how long it may take in all.
#[derive(Clone, Copy)]
struct WaitLimits {
    started: Stopwatch,
    wait: Duration,
    call: Duration,
}

impl WaitLimits {
    fn new(options: &LockOptions, client: &Client) -> WaitLimits {
        let wait = options.wait.unwrap_or(Duration::MAX);
        let call = if wait.is_zero() { client.timeout() } else { wait.saturating_add(WAIT_MARGIN) };
        WaitLimits { started: Stopwatch::start(), wait, call }
    }

    fn wait_left(&self) -> Duration {
        self.wait.saturating_sub(self.started.elapsed())
    }

    fn call_left(&self) -> Duration {
        self.call.saturating_sub(self.started.elapsed())
    }
}

/// A lock that this process has acquired. Dropping it releases the lock in the background.
///
/// A process can be paused at any moment, also just after it has checked its lock. Write to the
/// cluster through the lock's [`client`](Lock::client), and send the [`token`](Lock::token) with
/// every request to any other resource that the lock protects.
#[derive(Debug)]
pub struct Lock {
    token: u64,
    session: Session,
    client: Client,
}

impl Lock {
    /// Like [`Registry::lock_with`], but gives up with the error that `interrupt` returns. Unlike a
    /// dropped future, it has left the queue when it returns, so the process can exit.
    #[doc(hidden)]
    pub async fn acquire_unless<E: From<Error>>(
        client: &Client,
        path: &str,
        options: &LockOptions,
        interrupt: impl Future<Output = E>,
    ) -> Result<Lock, E> {
        Lock::acquire(client, path, options, WaitLimits::new(options, client), interrupt).await
    }

    async fn acquire<E: From<Error>>(
        client: &Client,
        path: &str,
        options: &LockOptions,
        limits: WaitLimits,
        interrupt: impl Future<Output = E>,
    ) -> Result<Lock, E> {
        let mut session = None;
        let waiting = wait_for_lock(client, path, options, limits, &mut session);
        let outcome = tokio::select! {
            biased;
            error = interrupt => Err(error),
            outcome = waiting => outcome.map_err(E::from),
        };

        match outcome {
            Ok((acquired, sent)) => {
                let session = session.expect("a lock is acquired in a session");
                let session = Session::keep_alive(session, sent, Some(acquired.zxid));

                // The writes do not belong to the session. Its end would give them another error,
                // and hide the results of their earlier attempts.
                let fence = format!("{}:{}", acquired.token, encode_path(path));
                let client = client.patient().with_fence(&fence, None);
                let client = client.with_lock_status(session.lease.clone());
                Ok(Lock { token: acquired.token, session, client })
            }
            Err(error) => {
                // If the call's time runs out first, the session is closed in the background.
                if let Some(session) = &mut session {
                    drop(timeout(limits.call_left(), session.close()).await);
                }
                Err(error)
            }
        }
    }

    /// Returns a client like [`Registry::tree`], whose writes the cluster applies only while this
    /// lock is held. Otherwise, they fail with `lock_lost`, and the lock is [`lost`](Lock::lost).
    ///
    /// Reads, and the calls for sessions, locks and the cluster's members, do not depend on the
    /// lock. A cluster with nodes before version 0.11.0 rejects the writes.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the fencing token. Every later holder of the lock has a higher one.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns whether this process can still be sure that it holds the lock. The result comes from
    /// a local clock that keeps running while the machine is suspended. Once it is `false`, it
    /// stays so.
    pub fn is_held(&self) -> bool {
        self.session.is_alive()
    }

    /// Waits until [`is_held`](Lock::is_held) is `false`. That happens before the lock can pass to
    /// another client, even if no node responds. This method is cancel safe.
    pub async fn lost(&self) {
        self.session.lost().await;
    }

    /// Returns the TTL that the cluster has granted, and the time at which the lock will be lost
    /// unless it is renewed.
    #[doc(hidden)]
    pub fn lease(&self) -> (Duration, watch::Receiver<Instant>) {
        (self.session.lease.ttl, self.session.lease.deadline())
    }

    /// Releases the lock. If this fails, it keeps trying in the background, without delaying the
    /// program's exit.
    pub async fn release(self) -> Result<(), Error> {
        self.session.close().await
    }
}

/// Waits in the queue, in a session that it stores in `slot`. Returns the response that granted the
/// lock, and when its request was sent.
async fn wait_for_lock(
    client: &Client,
    path: &str,
    options: &LockOptions,
    limits: WaitLimits,
    slot: &mut Option<SessionGuard>,
) -> Result<(LockAcquired, Stopwatch), Error> {
    let mut backoff = Backoff::up_to(options.ttl / 10);
    loop {
        let open_timeout = client.timeout().min(limits.call_left());
        let session = match SessionGuard::open(client, options.ttl, open_timeout).await {
            Ok(session) => slot.insert(session),
            // Only the first session has to succeed. Later outages make the wait longer.
            Err(error)
                if slot.is_some() && error.is_transient() && !limits.wait_left().is_zero() =>
            {
                sleep(backoff.failed(rand::random()).min(limits.wait_left())).await;
                continue;
            }
            Err(error) => return Err(error),
        };

        let outcome = tokio::select! {
            biased;
            outcome = wait_in_session(session, path, &options.value, limits) => outcome,
            never = send_heartbeats(session) => match never {},
        };
        match outcome {
            // The client has lost its place, and starts again at the end of the queue.
            Err(error) if error.is("session_expired") && !limits.call_left().is_zero() => {
                session.needs_closing = false;
            }
            outcome => return outcome,
        }
    }
}

/// Keeps a waiter's session alive. Its requests for the lock would not be enough, because it takes
/// them too long to find out that their node hangs.
async fn send_heartbeats(session: &SessionGuard) -> Infallible {
    let client = session.hasty_client();
    let mut sent = Stopwatch::start();
    loop {
        sent.wait_for(session.renewal_interval()).await;
        sent = Stopwatch::start();

        // The request for the lock reports an expired session.
        let _ = client.renew_session(&session.token).await;
    }
}

/// Repeats the request for the lock until it succeeds, the wait ends or the session expires.
async fn wait_in_session(
    session: &SessionGuard,
    path: &str,
    value: &[u8],
    limits: WaitLimits,
) -> Result<(LockAcquired, Stopwatch), Error> {
    let interval = session.renewal_interval();
    let mut backoff = Backoff::up_to(session.ttl / 10);
    let mut is_queued = false;

    loop {
        // Only block once a node has said that the lock is held. Until then, silence means that
        // the node hangs. The last request leaves the queue, or does not join it at all.
        let left = limits.wait_left();
        let wait = if is_queued { left.min(interval) } else { Duration::ZERO };
        let request = AcquireLock { value: value.to_vec(), wait, keep_place: !left.is_zero() };

        // A request that blocks has to leave time for that last one.
        let spare = limits.call_left().saturating_sub(wait) / if wait.is_zero() { 1 } else { 2 };
        let patience = spare.min(interval).min(session.client.timeout());
        let client = session.hasty_client().with_timeout(patience);

        let sent = Stopwatch::start();
        let outcome = client.acquire_lock(path, &request).await;
        is_queued = outcome.as_ref().is_err_and(|error| error.is("node_exists"));

        match outcome {
            Ok(acquired) if !trusted_for(sent, session.ttl).is_zero() => {
                return Ok((acquired, sent));
            }
            // This process was paused, so the response proves nothing any more.
            Ok(_) => {}
            Err(_) if is_queued && request.keep_place && !limits.call_left().is_zero() => {
                backoff.succeeded();
            }
            Err(error) if is_queued => return Err(without_advice(error, path)),

            // With `no_node`, somebody has deleted the queue. The next request joins a new one.
            Err(error) if error.is_transient() || error.is("no_node") => {
                if limits.call_left() < WAIT_MARGIN / 4 {
                    return Err(error);
                }
                sleep(backoff.failed(rand::random()).min(limits.call_left() / 2)).await;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Removes the advice to repeat the request, because the caller is about to leave the queue.
fn without_advice(mut error: Error, path: &str) -> Error {
    if let Error::Refused(refusal) = &mut error {
        refusal.message = format!("another client holds the lock {path}");
    }
    error
}
