//! A provider. It uses one connection for its registration, its heartbeats, its drain and its
//! deregistration, and registers again only if its session or its instance is gone.
//!
//! Version 0.9.0 registers again whenever a heartbeat fails.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use hyper::header::ACCEPT;
use hyper::http::request::Builder;
use hyper::{Method, Request};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::time::{Instant, sleep};

use roost_client::client::encode_path;

use super::caller::{CallStagger, LibraryCall, LibraryCaller, UNLIMITED};
use super::connection::RESPONSE_TIMEOUT;
use super::events::UnparsedEvents;
use super::retry::{RequestFailure, StreamBackoff};
use crate::cli::bench::deploy::client::{DRAIN_GRACE, DeployClient, ProviderControl};
use crate::cli::bench::deploy::plan::PORT;
use crate::cli::bench::deploy::progress::ClientActivity;

const SESSION_HEADER: &str = "roost-session";
const KEY_HEADER: &str = "idempotency-key";
const HEARTBEATS_HEADER: &str = "roost-heartbeats";
const HEARTBEATS_PER_TIMEOUT: u32 = 4;
/// When the first heartbeat follows a registration whose stream the client had to close.
const FIRST_HEARTBEAT_DELAY: Duration = Duration::from_millis(100);
/// The shortest pause before a provider that somebody has deregistered registers again.
const RETURN_DELAY_MIN: Duration = Duration::from_secs(2);

const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// What the library derives from [`DRAIN_TIMEOUT`] and [`DRAIN_GRACE`]. If the consumers need
/// longer, it waits for them with a second request.
const DRAIN_BODY: &str = r#"{"deadline_ms": 7000, "wait_ms": 500}"#;
/// The same for version 0.9.0, which sends only one request.
const OLDER_DRAIN_BODY: &str = r#"{"deadline_ms": 7000, "wait_ms": 4500}"#;
/// How long the deregistration may take without a drain.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that a request gets when the drain has used up its own.
const HURRIED_TIMEOUT: Duration = Duration::from_millis(500);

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
    stagger: CallStagger,
}

/// Runs a provider until it is told to stop.
pub(in crate::cli::bench::deploy) async fn provide(client: DeployClient, control: ProviderControl) {
    let provider = HttpProvider {
        client: &client,
        caller: LibraryCaller::new(&client),
        control,
        idempotency_key: random_key(),
        run_id: format!("{:016x}", rand::random::<u64>()),
        granted: Mutex::default(),
    };

    // The heartbeats continue during the drain. One that is in flight after that passes its
    // connection on to the deregistration, which must not wait for all other clients' tasks to use
    // it.
    let mut stop = pin!(provider.stop());
    let mut heartbeats = pin!(provider.stay_registered().fuse());
    poll_fn(|context| match stop.poll_unpin(context) {
        Poll::Pending if heartbeats.poll_unpin(context).is_ready() => stop.poll_unpin(context),
        result => result,
    })
    .await;
}

struct HttpProvider<'a> {
    client: &'a DeployClient,
    caller: LibraryCaller<'a>,
    control: ProviderControl,
    idempotency_key: String,
    run_id: String,
    /// The latest session. It is empty until the first registration.
    granted: Mutex<GrantedSession>,
}

impl HttpProvider<'_> {
    /// Registers and sends heartbeats, until the deregistration begins.
    async fn stay_registered(&self) {
        let mut backoff = StreamBackoff::new(self.client.session_timeout() / 2);
        while !self.caller.is_closing() {
            match self.register(&mut backoff).await {
                Ok(first_delay) => self.send_heartbeats(first_delay, &mut backoff).await,
                Err(failure) => {
                    self.record_failure(ClientActivity::Registration, &failure);
                    self.client.rotate();
                    backoff.wait(&failure).await;
                }
            }
        }
    }

    fn record_failure(&self, activity: ClientActivity, failure: &RequestFailure) {
        self.client.progress().record_failure(activity, &failure.code);
    }

    /// Starts a request other than a heartbeat.
    fn request(&self, method: Method, path: &str) -> Builder {
        Request::builder().method(method).uri(path).header("roost-run-id", &self.run_id)
    }

    /// Registers the instance, and returns the time until its first heartbeat.
    async fn register(&self, backoff: &mut StreamBackoff) -> Result<Duration, RequestFailure> {
        let instance = self.control.instance;
        let session_timeout = self.client.session_timeout();
        let path = format!("/v1/services/{}/live", instance.service.name());
        let request = || {
            let request = self
                .request(Method::POST, &path)
                .header(ACCEPT, "text/event-stream")
                .header(KEY_HEADER, &self.idempotency_key);
            if self.client.is_older_library() {
                request
            } else {
                request.header(HEARTBEATS_HEADER, "client")
            }
        };
        let body = format!(
            r#"{{"port": {PORT}, "host": "{}", "id": "{}", "timeout_ms": {}}}"#,
            instance.host(),
            instance.id(),
            session_timeout.as_millis()
        );

        let call = LibraryCall {
            activity: ClientActivity::Registration,
            request: &request,
            body: &body,
            limit: UNLIMITED,
            stagger: CallStagger::fixed(RESPONSE_TIMEOUT),
        };
        let (connection, response) = self.caller.open(&call).await?;
        let will_end = response.headers().contains_key(HEARTBEATS_HEADER);
        let mut events = UnparsedEvents::new(connection, response.into_body(), session_timeout / 2);

        let granted: GrantedSession = loop {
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
                break serde_json::from_slice(&event.data)?;
            }
        };

        let mut first_delay = FIRST_HEARTBEAT_DELAY;
        if will_end && let Ok(connection) = events.finish().await {
            self.caller.keep(connection);
            first_delay = Duration::from_millis(granted.timeout_ms) / HEARTBEATS_PER_TIMEOUT;
        }
        self.record_registration(&granted);
        Ok(first_delay)
    }

    fn record_registration(&self, granted: &GrantedSession) {
        // The idempotency key resumes the previous session, if that still exists.
        let previous = std::mem::replace(&mut *self.granted.lock(), granted.clone()).session;
        if !previous.is_empty() && previous != granted.session {
            self.client.progress().record_lost_session();
        }
        self.control.report_registration();
    }

    /// Sends heartbeats until the provider has to register again, or the deregistration begins.
    async fn send_heartbeats(&self, first_delay: Duration, backoff: &mut StreamBackoff) {
        let granted = self.granted.lock().clone();
        let session_timeout = Duration::from_millis(granted.timeout_ms);
        let interval = session_timeout / HEARTBEATS_PER_TIMEOUT;
        let path = format!("/v1/sessions/{}", granted.session);
        let request = || Request::put(&path).header(SESSION_HEADER, &granted.token);
        // The copies come sooner when the session is about to expire.
        let stagger =
            CallStagger { fraction: 0.25, ..CallStagger::fixed(interval.min(RESPONSE_TIMEOUT)) };

        let mut is_drained = false;
        let mut renewed_at = Instant::now();
        sleep(first_delay).await;

        while !self.caller.is_closing() {
            let sent_at = Instant::now();
            let limit =
                session_timeout.checked_sub(renewed_at.elapsed()).unwrap_or(session_timeout);
            let activity = ClientActivity::Heartbeat;
            let call = LibraryCall { activity, request: &request, body: "", limit, stagger };
            let result = self.caller.fetch(&call).await;
            if self.caller.is_closing() {
                return;
            }

            let response: HeartbeatBody =
                match result.and_then(|body| Ok(serde_json::from_slice(&body)?)) {
                    Ok(response) => response,
                    Err(failure) if self.recover(&failure, backoff).await => continue,
                    Err(_) => return,
                };
            renewed_at = Instant::now();
            backoff.record_event();

            // An instance that a drain has removed must not return.
            if response.ephemerals != Some(0) {
                is_drained = response.draining.is_some();
            } else if !is_drained {
                self.client.progress().record_failure(activity, "deregistered");
                return sleep(RETURN_DELAY_MIN.max(session_timeout / 3)).await;
            }

            self.control.report_heartbeat(sent_at);
            sleep(interval).await;
        }
    }

    /// Handles a failed heartbeat, and returns whether to send another one.
    async fn recover(&self, failure: &RequestFailure, backoff: &mut StreamBackoff) -> bool {
        self.record_failure(ClientActivity::Heartbeat, failure);
        if failure.is_gone() && !self.client.is_older_library() {
            return false;
        }

        self.client.rotate();
        backoff.wait(failure).await;
        !self.client.is_older_library()
    }

    /// Waits until the provider should stop, and deregisters it.
    async fn stop(&self) {
        self.control.stopping.cancelled().await;
        let limit = self.prepare_to_stop().await;
        self.caller.begin_closing();

        let path = format!("/v1/sessions/{}", self.granted.lock().session);
        let activity = ClientActivity::Deregistration;
        let call = SessionCall {
            activity,
            method: Method::DELETE,
            path: &path,
            body: "",
            limit,
            stagger: CallStagger::DEFAULT,
        };
        let start = Instant::now();
        match self.call(&call).await {
            Ok(_) => self.client.progress().record_latency(activity, start.elapsed()),
            // Another copy of the request has ended the session.
            Err(failure) if failure.is_gone() => {}
            Err(_) => self.control.report_unconfirmed_stop(),
        }
    }

    /// Drains the provider if that was asked for. Returns how long the deregistration may take.
    async fn prepare_to_stop(&self) -> Duration {
        let is_older = self.client.is_older_library();
        if !self.control.should_drain {
            return if is_older { RESPONSE_TIMEOUT } else { CLOSE_TIMEOUT };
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

        let unused = DRAIN_TIMEOUT.saturating_sub(start.elapsed());
        let limit = match (is_older, is_outage) {
            (false, true) => return DRAIN_GRACE + HURRIED_TIMEOUT,
            (false, false) => RESPONSE_TIMEOUT + unused,
            (true, true) => HURRIED_TIMEOUT,
            (true, false) => RESPONSE_TIMEOUT,
        };
        sleep(DRAIN_GRACE).await;
        limit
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
            stagger: CallStagger::DEFAULT,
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

        // The node is expected to be silent, so that is no reason to repeat this request.
        let stagger = CallStagger::fixed(DRAIN_TIMEOUT);
        let wait =
            SessionCall { method: Method::GET, path: &path, body: "", limit, stagger, ..call };
        match self.call(&wait).await {
            Ok(body) => Ok(serde_json::from_slice(&body)?),
            Err(_) => Ok(stragglers),
        }
    }

    /// Repeats `call` until a node handles it or its limit has passed. Records the failures.
    async fn call(&self, call: &SessionCall<'_>) -> Result<Bytes, RequestFailure> {
        let SessionCall { activity, path, body, limit, stagger, .. } = *call;
        let token = self.granted.lock().token.clone();
        let needs_key = call.method == Method::POST && !self.client.is_older_library();
        let key = needs_key.then(random_key);
        let request = || {
            let request = self.request(call.method.clone(), path).header(SESSION_HEADER, &token);
            match &key {
                Some(key) => request.header(KEY_HEADER, key),
                None => request,
            }
        };

        let call = LibraryCall { activity, request: &request, body, limit, stagger };
        self.caller.fetch(&call).await.inspect_err(|failure| {
            // A session that is gone before its timeout was ended by another copy of the request.
            let is_duplicate = activity == ClientActivity::Deregistration
                && failure.is_gone()
                && !self.control.may_have_expired();
            if !is_duplicate {
                self.record_failure(activity, failure);
            }
        })
    }
}

fn random_key() -> String {
    format!("{:032x}", rand::random::<u128>())
}
