//! Graceful shutdown of providers: draining them and closing their session.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use roost_core::limits::POLL_WAIT_MS_MAX;

use super::registrar::{ServiceProvider, ShutdownOptions};
use super::registry::Registry;
use crate::client::model::{Drain, DrainReport, Registration};
use crate::client::{Client, Error};

/// The timeout for closing the session, on top of the time spent draining.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The same after a drain that no node has accepted, and that has used up the time to stop.
const HURRIED_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Drains `providers`, then waits out the grace period for in-flight calls. Returns the number of
/// notified consumers for each service, if the registry supports draining.
pub(super) async fn drain_all(
    client: &Client,
    token: &str,
    providers: &[ServiceProvider],
    options: ShutdownOptions,
) -> Vec<(String, DrainReport)> {
    let mut tasks = JoinSet::new();
    for provider in providers.iter().cloned() {
        let client = client.patient().with_session(token).with_timeout(options.drain);
        tasks.spawn(async move {
            let drained = drain_one(&client, &provider, options).await;
            drained.map(|drained| (provider.name, drained))
        });
    }

    let mut drained: Vec<_> = tasks.join_all().await.into_iter().flatten().collect();
    drained.sort_by(|a, b| a.0.cmp(&b.0));
    sleep(options.grace).await;
    drained
}

/// Drains one provider. If the registry does not support draining, sets the registration's status
/// to `draining` instead, which consumers also see.
async fn drain_one(
    client: &Client,
    provider: &ServiceProvider,
    options: ShutdownOptions,
) -> Option<DrainReport> {
    let deadline = options.drain + options.grace;
    let deadline_ms = u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX).max(1);
    // Wait less than this client's timeout, so that the response with the number of unnotified
    // consumers still arrives.
    let wait_ms = u64::try_from(options.drain.as_millis() / 10 * 9).unwrap_or(u64::MAX);
    let drain = Drain {
        deadline_ms,
        wait: "all_subscribers".to_owned(),
        wait_ms: Some(wait_ms.clamp(1, POLL_WAIT_MS_MAX)),
        reason: None,
    };

    match client.drain_and_report(Some(&provider.name), &provider.id(), &drain).await {
        Ok(drained) => Some(drained),
        Err(Error::Refused(refusal)) if refusal.status < 500 => {
            let status = Some("draining".to_owned());
            let registration = Registration { status, ..provider.registration.clone() };
            // If this fails too, the session is closed without advance notice.
            let _ = client.register(&provider.name, &registration).await;
            None
        }
        Err(_) => None,
    }
}

/// Closes a session, which deregisters its providers. Retries for a few seconds, or only briefly
/// if it `is_late`, and returns the error if it still fails.
pub(super) async fn close(registry: &Registry, token: &str, is_late: bool) -> Option<Error> {
    let timeout = if is_late { HURRIED_CLOSE_TIMEOUT } else { CLOSE_TIMEOUT };
    let client = registry.client().patient().with_timeout(timeout);
    let closed = client.close_session(token).await;
    closed.err().filter(|error| !error.is("session_expired"))
}
