use std::time::Duration;

use hyper::Method;
use serde_json::json;
use tokio::time::Instant;

use roost_core::limits::POLL_WAIT_MS_MAX;

use super::call::{Call, RetryPolicy, encode_element};
use super::error::Error;
use super::model::{
    Done, Drain, DrainReport, Drained, Registered, Registration, Service, Services, Versions,
};
use super::request::Client;
use super::znodes::ReadOptions;

/// How long the start of a drain may take, even if that shortens the wait for its subscribers.
const DRAIN_START_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns how long `drain` asks the cluster to wait for subscribers.
fn requested_wait(drain: &Drain) -> Duration {
    if !drain.wait.eq_ignore_ascii_case("all_subscribers") {
        return Duration::ZERO;
    }
    let wait_ms = drain.wait_ms.unwrap_or(u64::MAX).min(drain.deadline_ms).min(POLL_WAIT_MS_MAX);
    Duration::from_millis(wait_ms)
}

/// Builds the call that drains an instance. It may block for as long as `drain` specifies.
fn drain_call(path: impl Into<String>, drain: &Drain) -> Call {
    Call { wait: requested_wait(drain), ..Call::write(Method::POST, path) }
}

/// Builds the call that reads a list. It spells out the default consistency, because a proxy may
/// otherwise answer from its cache.
fn list_call(path: String, options: ReadOptions) -> Call {
    let is_linearizable = options == ReadOptions::Linearizable;
    options.apply(Call::read(path)).param("consistency", is_linearizable.then_some("linearizable"))
}

/// Adds what only the start of a drain could report to its `latest` progress. A ZooKeeper consumer,
/// for example, is recognized by its watch, which is gone once the drain has triggered it.
fn merge_reports(started: DrainReport, mut latest: DrainReport) -> DrainReport {
    for consumer in started.unreachable {
        if !latest.unreachable.contains(&consumer) {
            latest.unreachable.push(consumer);
        }
    }

    latest.progress.warning = latest.progress.warning.or(started.progress.warning);
    latest
}

impl Client {
    fn services_url(&self) -> String {
        match self.namespace() {
            "" => "/v1/services".to_owned(),
            namespace => format!("/v1/ns/{}/services", encode_element(namespace)),
        }
    }

    pub(super) fn service_url(&self, name: &str) -> String {
        format!("{}/{}", self.services_url(), encode_element(name))
    }

    fn provider_url(&self, service: &str, id: &str) -> String {
        format!("{}/providers/{}", self.service_url(service), encode_element(id))
    }

    /// Returns all services with their provider and consumer counts, following pagination.
    pub async fn services(&self) -> Result<Services, Error> {
        let mut all: Services = self.send(&list_call(self.services_url(), self.reads())).await?;
        while let Some(after) = all.next.take() {
            let call = list_call(self.services_url(), self.reads()).param("after", Some(after));
            let page: Services = self.send(&call).await?;
            all.services.extend(page.services);
            (all.next, all.zxid) = (page.next, page.zxid);
        }
        Ok(all)
    }

    /// Returns a service with its providers and consumers. Fails with `no_node` if it does not
    /// exist.
    pub async fn service(&self, name: &str) -> Result<Service, Error> {
        self.service_with(name, self.reads()).await
    }

    /// Returns the instances of a service that the linked `site` exports, from the local copy.
    /// Fails with `no_node` if there is no such site or service.
    pub async fn service_in_site(&self, name: &str, site: &str) -> Result<Service, Error> {
        self.send(&list_call(self.service_url(name), self.reads()).param("site", Some(site))).await
    }

    /// Returns a service, read with the consistency in `options`. Fails with `no_node` if it does
    /// not exist.
    pub async fn service_with(&self, name: &str, options: ReadOptions) -> Result<Service, Error> {
        self.send(&list_call(self.service_url(name), options)).await
    }

    /// Returns the revision and checksum of each service, which show whether its instance list has
    /// changed. The response also lists the services that the client may not subscribe to.
    pub async fn versions(&self, services: &[String]) -> Result<Versions, Error> {
        let call = Call::new(Method::POST, "/v1/versions", RetryPolicy::Read);
        let request = json!({ "services": services, "namespace": self.namespace() });
        self.send(&call.json(&request)).await
    }

    /// Registers a provider under the session set with [`with_session`](Client::with_session). The
    /// same session can register again to update the data.
    ///
    /// Fails with `session_expired`, or with `node_exists` if another session holds the id.
    pub async fn register(
        &self,
        service: &str,
        registration: &Registration,
    ) -> Result<Registered, Error> {
        self.register_run(service, registration, None).await
    }

    /// Like [`register`](Client::register), with the ID of this run of the provider.
    pub(crate) async fn register_run(
        &self,
        service: &str,
        registration: &Registration,
        run_id: Option<u64>,
    ) -> Result<Registered, Error> {
        let call = Call::write(Method::POST, self.service_url(service) + "/providers");
        self.send(&call.header("Roost-Run-Id", run_id).json(registration)).await
    }

    /// Deregisters a provider. Without `force`, the provider must belong to this client's session.
    /// Fails with `no_node` or `no_auth`.
    pub async fn deregister(&self, service: &str, id: &str, force: bool) -> Result<Done, Error> {
        let path = self.provider_url(service, id);
        self.send(&Call::write(Method::DELETE, path).param("force", force.then_some(true))).await
    }

    /// Announces that a provider is leaving, and returns how many subscribers have been notified.
    ///
    /// The client's timeout must be longer than the wait that `drain` requests. If the endpoint
    /// fails during the wait, the client continues to wait at another node.
    ///
    /// Fails with `no_node` or `no_auth`. Older servers respond with `not_found` or
    /// `method_not_allowed`.
    pub async fn drain(&self, service: &str, id: &str, drain: &Drain) -> Result<Drained, Error> {
        Ok(self.drain_and_report(Some(service), id, drain).await?.progress)
    }

    /// Like [`drain`](Client::drain), but for a registration in any layout, identified by its
    /// `path`.
    pub async fn drain_instance(&self, path: &str, drain: &Drain) -> Result<Drained, Error> {
        Ok(self.drain_and_report(None, path, drain).await?.progress)
    }

    /// Like [`drain`](Client::drain), and also reports why consumers may still call the instance.
    /// `instance` is an id within `service`, or the path of a registration if `service` is `None`.
    pub async fn drain_and_report(
        &self,
        service: Option<&str>,
        instance: &str,
        drain: &Drain,
    ) -> Result<DrainReport, Error> {
        let wait = requested_wait(drain);
        if wait.is_zero() {
            return self.send_drain(service, instance, drain).await;
        }

        // A node that hangs looks like one that waits for subscribers. Start the drain with a
        // request of its own, which can be repeated elsewhere while there is still time.
        let began_at = Instant::now();
        let spare = self.timeout().saturating_sub(wait);
        let starter = self.with_timeout(self.timeout().min(spare.max(DRAIN_START_TIMEOUT)));
        let start = Drain { wait: "none".to_owned(), ..drain.clone() };
        let started = starter.send_drain(service, instance, &start).await?;

        let waiter = self.with_timeout(self.timeout().saturating_sub(began_at.elapsed()));
        let wait_left = wait.saturating_sub(began_at.elapsed());
        let latest = match waiter.drain_report(&started.progress.path, wait_left).await {
            // The subscribers have had all of their time, or the drain is already over.
            Err(Error::Timeout(_)) if began_at.elapsed() >= wait => return Ok(started),
            Err(error) if error.is("no_node") => return Ok(started),
            // The node is too old to report the progress, or the client may not read the service.
            Err(error) if matches!(error.status(), Some(400..=405)) => {
                waiter.send_drain(service, instance, drain).await?
            }
            outcome => outcome?,
        };
        Ok(merge_reports(started, latest))
    }

    async fn send_drain(
        &self,
        service: Option<&str>,
        instance: &str,
        drain: &Drain,
    ) -> Result<DrainReport, Error> {
        if let Some(service) = service {
            let path = self.provider_url(service, instance) + "/drain";
            return self.send(&drain_call(path, drain).json(drain)).await;
        }

        let mut body =
            serde_json::to_value(drain).map_err(|err| Error::Invalid(err.to_string()))?;
        body["instance"] = instance.into();
        self.send(&drain_call("/v1/drain", drain).json(&body)).await
    }

    /// Waits up to `wait` until all subscribers know that the instance at `path` is leaving, and
    /// returns how many do.
    ///
    /// Fails with `no_node` if the instance is not draining. Older servers respond with
    /// `method_not_allowed`.
    pub async fn drain_progress(&self, path: &str, wait: Duration) -> Result<Drained, Error> {
        Ok(self.drain_report(path, wait).await?.progress)
    }

    /// Like [`drain_progress`](Client::drain_progress), and also reports why consumers may still
    /// call the instance.
    pub async fn drain_report(&self, path: &str, wait: Duration) -> Result<DrainReport, Error> {
        let wait = wait.min(Duration::from_millis(POLL_WAIT_MS_MAX));
        let call = Call::read("/v1/drain").param("instance", Some(path));
        self.send(&Call { wait, ..call.param("wait_ms", Some(wait.as_millis())) }).await
    }

    /// Returns a warning if draining `instance` would leave its service with no instance that
    /// receives traffic. `instance` is an id within `service`, or the path of a registration if
    /// `service` is `None`.
    ///
    /// Fails with `no_node` if the instance does not exist. Older servers do not support this
    /// request.
    pub async fn drain_warning(
        &self,
        service: Option<&str>,
        instance: &str,
    ) -> Result<Option<String>, Error> {
        Ok(self.preview_drain(service, instance).await?.progress.warning)
    }

    /// Like [`drain_warning`](Client::drain_warning), and also reports what the drain would wait
    /// for and which consumers it could not reach.
    pub async fn preview_drain(
        &self,
        service: Option<&str>,
        instance: &str,
    ) -> Result<DrainReport, Error> {
        let (path, body) = match service {
            Some(service) => (self.provider_url(service, instance) + "/drain", json!({})),
            None => ("/v1/drain".to_owned(), json!({ "instance": instance })),
        };
        let call = Call::new(Method::POST, path, RetryPolicy::Read).param("dry_run", Some(true));
        self.send(&call.json(&body)).await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Drain, drain_call};

    #[test]
    fn attempt_timeout_includes_the_requested_wait() {
        let share_ms = |wait: &str, deadline_ms, wait_ms, left_ms| {
            let drain = Drain { deadline_ms, wait: wait.to_owned(), wait_ms, reason: None };
            drain_call(String::new(), &drain)
                .attempt_timeout(Duration::from_millis(left_ms))
                .as_millis()
        };

        // The first case is the request of `roost drain`. The second is the SDK's, which leaves no
        // time for another endpoint.
        assert_eq!(share_ms("all_subscribers", 30_000, Some(30_000), 40_000), 35_000);
        assert_eq!(share_ms("all_subscribers", 11_000, Some(9_000), 10_000), 10_000);
        assert_eq!(share_ms("all_subscribers", 20_000, None, 40_000), 30_000);
        assert_eq!(share_ms("all_subscribers", 3_600_000, None, 70_000), 65_000);
        assert_eq!(share_ms("none", 30_000, Some(30_000), 40_000), 20_000);
        assert_eq!(share_ms("none", 30_000, None, 1_500), 1_000);
        assert_eq!(share_ms("none", 30_000, None, 500), 500);
    }
}
