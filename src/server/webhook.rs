//! Posts incident notifications to the configured webhook.

use std::time::Duration;

use roost_client::client::{Servers, TlsFiles};
use roost_protocols::http::WebhookSender;

/// The timeout for one webhook request. Until it completes, only notifications that were started
/// together with it are sent.
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the function that posts notifications to `url`, or discards them if `url` is empty.
/// Fails if `url` is invalid.
pub(super) fn messenger(url: &str) -> Result<WebhookSender, String> {
    let hook = match url {
        "" => None,
        url => Some(
            Servers::new(&[url.to_owned()], None, TlsFiles::default())
                .map_err(|err| format!("incidents.webhook: {err}"))?,
        ),
    };

    Ok(Box::new(move |message| {
        let hook = hook.clone();
        Box::pin(async move {
            let Some(hook) = hook else { return Ok(()) };
            match tokio::time::timeout(WEBHOOK_TIMEOUT, hook.post(message)).await {
                Ok(result) => result.map_err(|err| err.to_string()),
                Err(_) => Err("the request timed out".to_owned()),
            }
        })
    }))
}
