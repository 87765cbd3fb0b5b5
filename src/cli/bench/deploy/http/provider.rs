//! A provider. It keeps one connection for its heartbeats, its drain and its deregistration. If a
//! heartbeat fails, it repeats its registration on the next node.
//!
//! Version 0.9.0 also does so if the heartbeat was merely late, and opens a new connection for
//! every other request.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use hyper::header::{ACCEPT, CONNECTION};
use hyper::http::request::Builder;
use hyper::{Method, Request};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::time::{Instant, sleep};

use roost_client::client::encode_path;

use super::connection::{Connection, RESPONSE_TIMEOUT};
use super::events::UnparsedEvents;
use super::retry::{RequestFailure, StreamBackoff, call_staggered};
use crate::cli::bench::connection::CLIENT_TIMEOUT;
use crate::cli::bench::deploy::client::{DRAIN_GRACE, DeployClient, ProviderControl};
use crate::cli::bench::deploy::plan::PORT;
use crate::cli::bench::deploy::progress::ClientActivity;

const SESSION_HEADER: &str = "roost-session";
const HEARTBEATS_PER_TIMEOUT: u32 = 4;
const FIRST_HEARTBEAT_DELAY: Duration = Duration::from_millis(100);
/// The shortest timeout to which the retries of a late heartbeat are reduced.
const HEARTBEAT_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// The shortest pause before a provider that somebody has deregistered registers again.
const RETURN_DELAY_MIN: Duration = Duration::from_secs(2);

const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// What the library derives from [`DRAIN_TIMEOUT`] and [`DRAIN_GRACE`]. If the consumers need
/// longer, it waits for them with a second request.
const DRAIN_BODY: &str = r#"{"deadline_ms": 7000, "wait_ms": 500}"#;
/// The same for version 0.9.0, which sends only one request.
const OLDER_DRAIN_BODY: &str = r#"{"deadline_ms": 7000, "wait_ms": 4500}"#;
/// How long the deregistration may take if no node has accepted the drain.
const HURRIED_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a drain or a deregistration waits for a connection while other nodes remain to be
/// tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that a node gets even if the deadline is closer.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// The data of a `registered` event.
#[derive(Clone, Default, Deserialize)]
struct GrantedSession {
    session: String,
    token: String,
    timeout_ms: u64,
}

/// The data of a `problem` or `ended` event.
#[derive(Deserialize)]
struct RegistrationProblem {
    code: String,
}

#[derive(Deserialize)]
struct HeartbeatBody {
    ephemerals: Option<u64>,
    draining: Option<IgnoredAny>,
}

/// The consumers and the nodes that have not confirmed a drain.
#[derive(Default, Deserialize)]
#[serde(default)]
struct DrainStragglers {
    path: String,
    lagging: u64,
    unknown: Vec<u64>,
}

impl DrainStragglers {
    fn is_empty(&self) -> bool {
        self.lagging == 0 && self.unknown.is_empty()
    }
}

/// A request that a provider sends in its session.
struct SessionCall<'a> {
    activity: ClientActivity,
    method: Method,
    path: &'a str,
    body: &'a str,
    limit: Duration,
}

/// Runs a provider until it is told to stop.
pub(in crate::cli::bench::deploy) async fn provide(client: DeployClient, control: ProviderControl) {
    let provider = HttpProvider {
        client,
        control,
        idempotency_key: format!("{:032x}", rand::random::<u128>()),
        run_id: format!("{:016x}", rand::random::<u64>()),
        granted: Mutex::default(),
        kept: Mutex::default(),
    };

    // The heartbeats continue during the drain.
    let limit = tokio::select! {
        biased;
        limit = provider.prepare_to_stop() => limit,
        never = provider.stay_registered() => match never {},
    };

    // If this fails, the instance stays listed until its session expires.
    let path = format!("/v1/sessions/{}", provider.granted.lock().session);
    let activity = ClientActivity::Deregistration;
    let call = SessionCall { activity, method: Method::DELETE, path: &path, body: "", limit };
    let start = Instant::now();
    if provider.call(&call).await.is_ok() {
        provider.client.progress().record_latency(activity, start.elapsed());
    }
}

struct HttpProvider {
    client: DeployClient,
    control: ProviderControl,
    idempotency_key: String,
    run_id: String,
    /// The latest session. It is empty until the first registration.
    granted: Mutex<GrantedSession>,
    /// The connection of the heartbeats, while it is idle.
    kept: Mutex<Option<Connection>>,
}

impl HttpProvider {
    /// Registers and sends heartbeats.
    async fn stay_registered(&self) -> Infallible {
        let mut backoff = StreamBackoff::new(self.client.session_timeout() / 2);
        loop {
            let (activity, failure) = match self.register(&mut backoff).await {
                Ok(granted) => {
                    self.record_registration(&granted);
                    let Err(failure) = self.send_heartbeats(&granted, &mut backoff).await;
                    (ClientActivity::Heartbeat, failure)
                }
                Err(failure) => (ClientActivity::Registration, failure),
            };

            self.client.progress().record_failure(activity, &failure.code);
            self.client.rotate();
            backoff.wait(&failure).await;
        }
    }

    /// Starts a request other than a heartbeat.
    fn request(&self, method: Method, path: &str) -> Builder {
        Request::builder().method(method).uri(path).header("roost-run-id", &self.run_id)
    }

    /// Opens a live registration, and closes its stream as soon as the instance is registered.
    async fn register(
        &self,
        backoff: &mut StreamBackoff,
    ) -> Result<GrantedSession, RequestFailure> {
        let instance = self.control.instance;
        let session_timeout = self.client.session_timeout();
        let request = self
            .request(Method::POST, &format!("/v1/services/{}/live", instance.service.name()))
            .header(CONNECTION, "close")
            .header(ACCEPT, "text/event-stream")
            .header("idempotency-key", &self.idempotency_key);
        let body = format!(
            r#"{{"port": {PORT}, "host": "{}", "id": "{}", "timeout_ms": {}}}"#,
            instance.host(),
            instance.id(),
            session_timeout.as_millis()
        );

        let limit = backoff.response_timeout(&self.client);
        let mut connection = Connection::open(&self.client, limit).await?;
        let response = connection.send(request, body, limit).await?;
        let mut events = UnparsedEvents::new(connection, response.into_body(), session_timeout / 2);

        loop {
            let event = events.next().await?;
            if event.name == "problem" || event.name == "ended" {
                // A node that is stopping ends the stream itself.
                let RegistrationProblem { code } = serde_json::from_slice(&event.data)?;
                if code != "stopping" {
                    return Err(RequestFailure::new(code));
                }
            }

            backoff.record_event();
            if event.name == "registered" {
                return Ok(serde_json::from_slice(&event.data)?);
            }
        }
    }

    fn record_registration(&self, granted: &GrantedSession) {
        // The idempotency key resumes the previous session, if that still exists.
        let previous = std::mem::replace(&mut *self.granted.lock(), granted.clone()).session;
        if !previous.is_empty() && previous != granted.session {
            self.client.progress().record_lost_session();
        }
        self.control.report_registration();
    }

    async fn send_heartbeats(
        &self,
        granted: &GrantedSession,
        backoff: &mut StreamBackoff,
    ) -> Result<Infallible, RequestFailure> {
        let interval = Duration::from_millis(granted.timeout_ms) / HEARTBEATS_PER_TIMEOUT;
        sleep(FIRST_HEARTBEAT_DELAY).await;

        let path = format!("/v1/sessions/{}", granted.session);
        let heartbeat = || Request::put(&path).header(SESSION_HEADER, &granted.token);

        let mut is_drained = false;
        let mut renewed_at = Instant::now();
        loop {
            let sent_at = Instant::now();
            let limit = self.heartbeat_timeout(interval, renewed_at);
            let body = match self.exchange(heartbeat, "", limit).await {
                Err(failure) if failure.is_timeout() && !self.client.is_older_library() => {
                    self.client.progress().record_failure(ClientActivity::Heartbeat, &failure.code);
                    self.client.rotate();
                    backoff.wait(&failure).await;
                    continue;
                }
                result => result?,
            };
            renewed_at = Instant::now();
            backoff.record_event();
            let response: HeartbeatBody = serde_json::from_slice(&body)?;

            // An instance that a drain has removed must not return.
            if response.ephemerals != Some(0) {
                is_drained = response.draining.is_some();
            } else if !is_drained {
                sleep(RETURN_DELAY_MIN.max(self.client.session_timeout() / 3)).await;
                return Err(RequestFailure::new("deregistered"));
            }

            self.control.report_heartbeat(sent_at);
            sleep(interval).await;
        }
    }

    /// Returns how long a heartbeat may take. The time shrinks when the session is about to expire.
    fn heartbeat_timeout(&self, interval: Duration, renewed_at: Instant) -> Duration {
        let usual = interval.min(RESPONSE_TIMEOUT);
        let left = (interval * HEARTBEATS_PER_TIMEOUT).saturating_sub(renewed_at.elapsed());
        if left.is_zero() || self.client.is_older_library() {
            return usual;
        }
        usual.min(HEARTBEAT_TIMEOUT_MIN.max(left / 4))
    }

    /// Sends one request, and keeps its connection. Opens a new one if the kept connection is in
    /// use, or turns out to be closed.
    async fn exchange(
        &self,
        request: impl Fn() -> Builder,
        body: &str,
        limit: Duration,
    ) -> Result<Bytes, RequestFailure> {
        let mut kept = self.kept.lock().take();
        kept.take_if(|connection| connection.host_index != self.client.host_index());
        loop {
            let is_reused = kept.is_some();
            let mut connection = match kept.take() {
                Some(connection) => connection,
                None => Connection::open(&self.client, RESPONSE_TIMEOUT).await?,
            };

            match connection.fetch(request(), body.to_owned(), limit).await {
                Ok(body) => {
                    *self.kept.lock() = Some(connection);
                    return Ok(body);
                }
                Err(failure) if is_reused && failure.status.is_none() && !failure.is_timeout() => {}
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Waits until the provider should stop, and drains it if that was asked for. Returns how long
    /// the deregistration may take.
    async fn prepare_to_stop(&self) -> Duration {
        self.control.stopping.cancelled().await;
        if !self.control.should_drain {
            return RESPONSE_TIMEOUT;
        }

        let start = Instant::now();
        let is_outage = match self.drain().await {
            Ok(stragglers) => {
                self.client.progress().record_latency(ClientActivity::Drain, start.elapsed());
                if !stragglers.is_empty() {
                    self.client.progress().record_failure(ClientActivity::Drain, "unconfirmed");
                }
                false
            }
            Err(failure) => failure.status.is_none_or(|status| status.is_server_error()),
        };

        sleep(DRAIN_GRACE).await;
        if is_outage { HURRIED_TIMEOUT } else { RESPONSE_TIMEOUT }
    }

    /// Starts the drain, and returns the latest report on its consumers.
    async fn drain(&self) -> Result<DrainStragglers, RequestFailure> {
        let start = Instant::now();
        let instance = self.control.instance;
        let path =
            format!("/v1/services/{}/providers/{}/drain", instance.service.name(), instance.id());
        let call = SessionCall {
            activity: ClientActivity::Drain,
            method: Method::POST,
            path: &path,
            body: if self.client.is_older_library() { OLDER_DRAIN_BODY } else { DRAIN_BODY },
            limit: DRAIN_TIMEOUT,
        };
        let stragglers: DrainStragglers = serde_json::from_slice(&self.call(&call).await?)?;

        let left = DRAIN_TIMEOUT.saturating_sub(start.elapsed());
        if stragglers.is_empty() || left.is_zero() || self.client.is_older_library() {
            return Ok(stragglers);
        }

        let wait_ms = left.as_millis() * 9 / 10;
        let path =
            format!("/v1/drain?instance={}&wait_ms={wait_ms}", encode_path(&stragglers.path));
        let limit = left.max(HURRIED_TIMEOUT);
        let wait = SessionCall { method: Method::GET, path: &path, body: "", limit, ..call };

        // The node is expected to be silent, so that is no reason to repeat this request.
        match self.call_with_stagger(&wait, Some(DRAIN_TIMEOUT)).await {
            Ok(body) => Ok(serde_json::from_slice(&body)?),
            Err(_) => Ok(stragglers),
        }
    }

    /// Repeats `call` until a node handles it or its limit has passed. Records the failures.
    async fn call(&self, call: &SessionCall<'_>) -> Result<Bytes, RequestFailure> {
        if self.client.is_older_library() {
            return self.call_each_node(call).await;
        }
        self.call_with_stagger(call, None).await
    }

    /// Like [`call`](Self::call). `stagger` overrides how long an attempt may be silent.
    async fn call_with_stagger(
        &self,
        call: &SessionCall<'_>,
        stagger: Option<Duration>,
    ) -> Result<Bytes, RequestFailure> {
        let token = self.granted.lock().token.clone();
        let request =
            || self.request(call.method.clone(), call.path).header(SESSION_HEADER, &token);
        let record_failure =
            |code: &str| self.client.progress().record_failure(call.activity, code);
        let attempt = || async {
            let result = self.exchange(&request, call.body, call.limit).await;
            // A timeout counts once, when the whole call has failed.
            if let Err(failure) = &result
                && !failure.is_timeout()
            {
                record_failure(&failure.code);
            }
            result
        };

        // The heartbeats stay with their node, wherever the attempts go.
        let host_index = self.client.host_index();
        let outcome = call_staggered(&self.client, call.limit, stagger, attempt).await;
        self.client.return_to(host_index);

        outcome.unwrap_or_else(|| {
            record_failure(CLIENT_TIMEOUT);
            Err(RequestFailure::new(CLIENT_TIMEOUT))
        })
    }

    /// Like [`call`](Self::call), but tries each node once and in turn, as version 0.9.0 does.
    async fn call_each_node(&self, call: &SessionCall<'_>) -> Result<Bytes, RequestFailure> {
        let SessionCall { activity, path, body, limit, .. } = *call;
        let token = self.granted.lock().token.clone();
        let start = Instant::now();
        let mut nodes_left = self.client.host_count();

        loop {
            nodes_left -= 1;
            let remaining = limit.saturating_sub(start.elapsed()).max(ATTEMPT_TIMEOUT_MIN);
            let connect_limit = if nodes_left > 0 { CONNECT_TIMEOUT } else { RESPONSE_TIMEOUT };
            let request = self
                .request(call.method.clone(), path)
                .header(CONNECTION, "close")
                .header(SESSION_HEADER, &token);
            let result = match Connection::open(&self.client, remaining.min(connect_limit)).await {
                Ok(mut connection) => connection.fetch(request, body.to_owned(), remaining).await,
                Err(failure) => Err(failure),
            };

            let Err(failure) = &result else {
                return result;
            };
            self.client.progress().record_failure(activity, &failure.code);

            if failure.is_final() || nodes_left == 0 || start.elapsed() >= limit {
                return result;
            }
            self.client.rotate();
        }
    }
}
