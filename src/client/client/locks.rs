//! Calls for locks. The caller renews the session. [`Lock`](crate::sdk::Lock) does that too.

use std::time::Duration;

use hyper::Method;

use super::call::{Call, RetryPolicy};
use super::error::Error;
use super::model::{Done, LocatedQueue, LockAcquired, LockHolder, LockQueue};
use super::request::Client;
use super::stream::{Stream, decode_state};
use super::znodes::znode_url;

/// The options of [`Client::acquire_lock`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AcquireLock {
    /// The holder's value, which observers see.
    pub value: Vec<u8>,
    /// How long to wait for the lock. This time is added to the client's timeout.
    pub wait: Duration,
    /// Whether to stay in the queue if the wait ends without the lock.
    pub keep_place: bool,
}

fn lock_url(path: &str) -> Result<String, Error> {
    if !path.starts_with('/') || path == "/" {
        return Err(Error::Invalid(format!("{path:?} is not a path such as /locks/backup")));
    }
    znode_url("locks", path)
}

impl Client {
    /// Acquires the lock at `path` for the client's [session](Client::with_session). Fails with
    /// `node_exists` if another client still holds it when the wait ends.
    pub async fn acquire_lock(
        &self,
        path: &str,
        options: &AcquireLock,
    ) -> Result<LockAcquired, Error> {
        // The session keeps its place, so the request is safe to repeat without a key.
        let call = Call::new(Method::POST, lock_url(path)?, RetryPolicy::Read)
            .param("wait_ms", Some(options.wait.as_millis()))
            .param("keep_place", options.keep_place.then_some(true));
        let call = Call { body: options.value.clone().into(), wait: options.wait, ..call };
        self.with_timeout(self.timeout() + options.wait).send(&call).await
    }

    /// Releases the lock at `path`, or stops waiting for it. Fails with `no_node` if the client's
    /// session neither holds the lock nor waits for it.
    pub async fn release_lock(&self, path: &str) -> Result<Done, Error> {
        self.send(&Call::write(Method::DELETE, lock_url(path)?)).await
    }

    /// Returns the holder of the lock at `path`, and the clients that wait for it.
    pub async fn lock_queue(&self, path: &str) -> Result<LockQueue, Error> {
        self.send(&self.read(lock_url(path)?)).await
    }

    /// Like [`Client::lock_queue`], with the addresses of the clients.
    pub async fn located_lock_queue(&self, path: &str) -> Result<LocatedQueue, Error> {
        self.send(&self.read(lock_url(path)?)).await
    }

    /// Subscribes to the holder of the lock at `path`. The stream starts with the current holder,
    /// also when it has reconnected. Fails if `path` is not absolute.
    pub fn watch_lock(&self, path: &str) -> Result<Stream<LockHolder>, Error> {
        let call = Call::read(lock_url(path)?).param("watch", Some(true));
        Ok(Stream::new(self, call, None, decode_state))
    }
}
