//! Deprecated names that earlier releases exported. Nothing in roost uses them.

use std::time::Duration;

use serde_json::Value;

use roost_core::jute::WatcherEvent;

use crate::client::{Error, Servers};
use crate::sdk::{CallError, Picked, RequestError, ServicePool, ServiceProvider};
use crate::zk_client::SharedConnection;

/// The former name of [`ServiceProvider`].
#[deprecated(since = "0.2.0", note = "renamed to `ServiceProvider`")]
pub type Service = ServiceProvider;

impl ServicePool {
    /// Like [`request`](ServicePool::request), but makes up to `attempts` attempts and has no
    /// timeout.
    #[deprecated(since = "0.2.0", note = "use `request`, which has a time limit")]
    pub async fn call<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        attempts: usize,
        call: impl FnMut(Picked) -> F,
    ) -> Result<T, CallError<E>> {
        let pool = self.clone().with_attempts(attempts).with_timeout(Duration::MAX);
        pool.try_each(call).await.map_err(|error| match error {
            RequestError::NoInstance(reason) => CallError::Nobody(reason),
            RequestError::Failed { error, .. } => CallError::Failed(error),
            RequestError::TimedOut { .. } => unreachable!("there is no time limit"),
        })
    }
}

impl Servers {
    /// Posts `body` to the server's base URL. Fails unless the response has a success status.
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `Webhook::post`")]
    pub async fn post(&self, body: Value) -> Result<(), Error> {
        match self.send("POST", &[], &[], Some(body)).await?.status {
            status if status.is_success() => Ok(()),
            status => Err(Error::BadAnswer(format!("the server returned {status}"))),
        }
    }
}

impl SharedConnection {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `close`")]
    pub fn end(&self, reason: &str) {
        self.close(reason)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `try_event`")]
    pub async fn arrived_event(&self) -> Option<WatcherEvent> {
        self.try_event().await
    }
}
