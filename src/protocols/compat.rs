//! Deprecated methods that earlier releases exported. Nothing in roost calls them.
//!
//! The old names of types, constants and free functions are in the `roost` crate's `compat` module.

use futures::future::BoxFuture;
use serde_json::Value;

use crate::http::{DeliveryError, HttpServer, WebhookSender};
use crate::manual::Manual;

type Messenger = Box<dyn Fn(Value) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

impl HttpServer {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `run_incident_reporter`")]
    pub async fn report_incidents(self, send: Messenger) {
        let send: WebhookSender = Box::new(move |message| {
            let sending = send(message);
            Box::pin(async {
                sending.await.map_err(|reason| DeliveryError { reason, retry_after_ms: 0 })
            })
        });
        self.run_incident_reporter(send).await
    }
}

impl Manual {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `with_console_link`")]
    pub fn beside_console(self, console: &'static str) -> Manual {
        self.with_console_link(console)
    }
}
