//! Live registrations, which last for as long as their request stays open.
//!
//! While the client reads the response, this node keeps the session alive, and registers again if
//! the session expires anyway. If the connection breaks, the registration survives for the session
//! timeout, and the client can resume it by repeating the request on any node.
//!
//! A client can also choose to send the heartbeats itself, so that its registration ends if it
//! hangs. The response then ends with the registration, and the connection is free for them.
//!
//! A request proves that it owns a registration with either the session's token or its idempotency
//! key. The latter works because the session's password is derived from the key.

use std::net::IpAddr;
use std::time::Duration;

use axum::Extension;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Uri};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use roost_cluster::node::{Consistency, Delivery, Subscription};
use roost_core::api::Registration;
use roost_core::identity::client_address;
use roost_core::tree::Tree;
use roost_core::types::{Code, Data, Error, Event, EventKind, Password, SessionId, Zxid};
use roost_core::watch::{Filter, WatchKind};

use super::default_host::{default_host, local_address};
use super::run_id::RunId;
use super::{ServiceUrl, check_fields};
use crate::http::request::extract::{header, parse_body, parse_query};
use crate::http::request::fields::{self, FieldError};
use crate::http::watch::events::{EventSource, stream_events, write_event};
use crate::http::{Caller, HttpResult, HttpServer, IfNoneMatch, PathParam, RawData, ServiceError};
use crate::http_server::{Presence, SocketHandle, reserve_json_memory};
use crate::services::auth::Token;
use crate::services::registration::{
    IncarnationAt, NewRegistration, owner_of, register_in_session, unchanged_incarnation,
};

/// The header, and its value, with which a client takes over the heartbeats. The response repeats
/// it, because older nodes ignore it.
const HEARTBEATS: HeaderName = HeaderName::from_static("roost-heartbeats");
const BY_CLIENT: &str = "client";

/// The default session timeout, in ms.
const TIMEOUT_MS_DEFAULT: u32 = 15_000;

/// A session that is in the way for this many of its timeouts belongs to a live process. One
/// timeout would not prove that, because a leader failover can delay an expiry.
const CONFLICT_TIMEOUTS: u32 = 2;

/// Registers an instance for as long as the request stays open, and for the session timeout after
/// that.
///
/// The client must keep reading the events:
///
/// - `registered`: the instance is listed. The event includes `id`, `host`, `session` and `token`,
///   and is sent again whenever the node has to repeat the registration.
/// - `alive`: a heartbeat, sent four times per `timeout_ms`.
/// - `waiting`: an earlier process with the same ID and address is still registered. The node
///   replaces that registration once its session has timed out.
/// - `problem`: the node is shutting down or has no quorum. Send the request to another node.
/// - `ended`: the registration was `deregistered`, was `replaced` by another session, or was
///   rejected.
#[utoipa::path(post, path = "/v1/services/{name}/live", tag = "services",
    params(("timeout_ms" = Option<u32>, Query, description = "How long the registration outlives the request, in ms. Default: 15000"),
        ("Idempotency-Key" = Option<String>, Header, description = "A random string. Repeating the request with the same key resumes the registration, \
             on any node"),
        ("If-None-Match" = Option<String>, Header, description = "`*`: succeed only if the instance does not exist"),
        ("Roost-Run-Id" = Option<String>, Header, description = "A random string that is new for each start of the process. A drain lasts until it changes"),
        ("Roost-Heartbeats" = Option<String>, Header, description = "With `client`, the response repeats this header and ends after `registered`. The client then renews the session itself, and can reuse the connection for that"),
        ("Roost-Local-Address" = Option<String>, Header, description = "The IP address of the client's end of its connection. It is the default for `host` if the request evidently came through a proxy"),
        ("Roost-Remote-Address" = Option<String>, Header, description = "The IP address that the client has connected to. A request that also arrives from this address came through a proxy"),
        ("Roost-Session" = Option<String>, Header, description = "The session that owns the registration. Default: a new session")),
    request_body(content = Registration, description = "As JSON, as a form, or in the query. Default for `host`: the client's address"),
    responses((status = 200, description = "Events `registered`, `alive`, `waiting`, `problem` and `ended`",
        body = String, content_type = "text/event-stream")))]
pub(crate) async fn register_live(
    server: HttpServer,
    PathParam(url): PathParam<ServiceUrl>,
    (uri, headers): (Uri, HeaderMap),
    wire: Option<Extension<SocketHandle>>,
    presence: Option<Extension<Presence>>,
    (mut caller, run_id, if_none_match): (Caller, RunId, IfNoneMatch),
    RawData(body): RawData,
) -> HttpResult {
    let (registration, timeout_ms) = {
        let _memory = reserve_json_memory(server.node(), &body).await?;
        parse_request(parse_query(&uri, Ok)?, &body, &headers, &caller)?
    };
    check_fields(&server, &registration).await?;
    let registration = run_id.add_to(url.apply_to(registration)?);
    let create_only = if_none_match.has_wildcard();
    let entry = NewRegistration::for_provider(server.node(), registration).await?;
    let entry = entry.require_new(create_only);
    let timeout_ms = server.node().sessions().negotiate_timeout_ms(timeout_ms);

    let renews_itself = renews_itself(&headers)?;
    let since = server.node().local().zxid();

    // Ignore the key if the client has its own session, so that the same request can register
    // different fields.
    let key = caller.idempotency_key.take().filter(|_| caller.session.is_none());
    let mut live = LiveRegistration {
        subscription: None,
        renews_itself,
        server,
        caller,
        secret: key.map(|key| derive_password(&key)),
        entry,
        timeout_ms,
        incarnation: None,
        local_address: local_address(&headers),
        waiting_for: None,
        next_heartbeat: Instant::now(),
        out: Vec::new(),
        is_finished: false,
        wire: wire.map(|Extension(wire)| wire).filter(|_| !renews_itself),
        presence: presence.map(|Extension(presence)| presence),
    };

    // Subscribe before registering, so that a rejected subscription leaves nothing behind. A client
    // that renews its own session only needs one if it has to wait.
    if !renews_itself {
        live.subscribe(since)?;
    }
    live.start(create_only).await?;
    if renews_itself && !live.is_finished {
        live.subscribe(since)?;
    }

    // The stream handles shutdown itself, to tell the client about it.
    let mut response = stream_events(std::mem::take(&mut live.out), live, CancellationToken::new());
    if renews_itself {
        response.headers_mut().insert(HEARTBEATS, HeaderValue::from_static(BY_CLIENT));
    }
    Ok(response)
}

/// Returns whether the client has asked to send the heartbeats itself.
fn renews_itself(headers: &HeaderMap) -> Result<bool, ServiceError> {
    match header(headers, &HEARTBEATS)? {
        None => Ok(false),
        Some(value) if value.eq_ignore_ascii_case(BY_CLIENT) => Ok(true),
        Some(value) => {
            let message = format!("Roost-Heartbeats is {value:?}: expected {BY_CLIENT}");
            Err(ServiceError::bad_arguments(message))
        }
    }
}

/// Parses the registration and the session timeout from the query and the body. The host defaults
/// to the client's address.
fn parse_request(
    query: Vec<(String, String)>,
    body: &[u8],
    headers: &HeaderMap,
    caller: &Caller,
) -> Result<(Registration, u32), ServiceError> {
    let reject = |err: FieldError| {
        if err.is_invalid_value() {
            ServiceError::bad_arguments(err.to_string())
        } else {
            ServiceError::bad_request(err.to_string())
        }
    };

    // Many clients send no content type, so treat any body that does not look like JSON as a form.
    let body = parse_body(body, true)?;
    let mut fields =
        fields::merge_query_and_body(query, body).map_err(ServiceError::bad_request)?;
    let timeout_ms: Option<u32> = fields::take(&mut fields, "timeout_ms").map_err(reject)?;

    let address = caller.authority.iter().find(|id| id.scheme == "ip");
    if let Some(address) = address
        && fields.get("host").is_none_or(Value::is_null)
    {
        fields.insert("host".to_owned(), Value::String(default_host(headers, &address.id)));
    }

    let registration = fields::from_value(Value::Object(fields)).map_err(reject)?;
    Ok((registration, timeout_ms.unwrap_or(TIMEOUT_MS_DEFAULT)))
}

/// The number of heartbeats per session timeout. Several may be late or lost before the client has
/// to try another node.
const HEARTBEATS_PER_TIMEOUT: u32 = 4;

/// Derives a session password from an idempotency key.
fn derive_password(key: &str) -> Password {
    let hash = Sha256::new().chain_update("roost live registration\0").chain_update(key).finalize();
    *hash.first_chunk().expect("the hash is longer")
}

/// The event source of a live registration. It is polled, and so keeps the session alive, only
/// while the client reads.
struct LiveRegistration {
    server: HttpServer,
    /// `None` if the response was complete after the first attempt to register.
    subscription: Option<Subscription>,
    /// Whether the client sends the heartbeats, so that the response ends once it is registered.
    renews_itself: bool,
    /// The client. Its session is the one that owns the registration.
    caller: Caller,

    /// The session password derived from the idempotency key, if the request has one.
    secret: Option<Password>,
    entry: NewRegistration,
    timeout_ms: u32,
    /// The incarnation of the registration, or `None` while the instance is not registered.
    incarnation: Option<u64>,
    /// The address that the client states as its own.
    local_address: Option<IpAddr>,
    /// The last session whose registration was in the way, and when the wait for it began.
    waiting_for: Option<(SessionId, Instant)>,
    next_heartbeat: Instant,
    /// Events that have not been sent yet.
    out: Vec<u8>,
    is_finished: bool,
    /// The underlying connection, if the session depends on one.
    wire: Option<SocketHandle>,
    presence: Option<Presence>,
}

/// Why a live registration was removed from the tree.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Removal {
    /// Its session stopped sending heartbeats.
    Expired,
    /// It was deleted deliberately.
    Deleted,
}

impl LiveRegistration {
    /// Starts to watch for a deletion of the registration after `since`.
    fn subscribe(&mut self, since: Zxid) -> Result<(), ServiceError> {
        // A `Children` watch reports the deletion of the registration, but not changes to its data.
        let filter = Filter { path: self.entry.path.clone(), kind: WatchKind::Children };
        let subscription =
            self.server.node().subscribe(vec![filter], Some(since), self.caller.turn())?;
        self.subscription = Some(subscription.with_client(&self.caller.authority)?);
        Ok(())
    }

    /// Makes the first attempt to register. If an earlier run of the provider is still registered,
    /// tells the client that it has to wait, unless the request is `create_only`. Fails if the
    /// request is rejected.
    async fn start(&mut self, create_only: bool) -> Result<(), ServiceError> {
        let registered = self.register().await;
        // Drop the key, or later attempts would just replay the result of this one.
        self.caller.idempotency_key = None;

        let Err(err) = registered else { return Ok(()) };
        if err.has_code(Code::NodeExists) && create_only {
            return Err(err.for_create_only(&self.entry.path));
        }
        if err.has_code(Code::NodeExists) && self.report_waiting() {
            return Ok(());
        }
        Err(err)
    }

    fn emit(&mut self, event: &str, data: &Value) {
        write_event(&mut self.out, event, data);
    }

    fn emit_error(&mut self, event: &str, code: &str, message: &str) {
        self.emit(event, &json!({ "code": code, "message": message }));
    }

    fn finish(&mut self, code: &str, message: &str) {
        self.emit_error("ended", code, message);
        self.is_finished = true;
    }

    /// Registers the instance, or resumes the registration of an earlier request, and emits
    /// `registered`.
    async fn register(&mut self) -> Result<(), ServiceError> {
        let IncarnationAt { incarnation, zxid } = loop {
            self.adopt_session();
            let tree = self.server.node().local();
            if let Some(existing) = unchanged_incarnation(&tree, self.caller.session, &self.entry) {
                break existing;
            }
            let LiveRegistration { server, caller, entry, secret, timeout_ms, .. } = self;
            match register_in_session(server.node(), caller, entry, *secret, *timeout_ms).await {
                Ok(created) => break created,
                // This node has only just learned about the earlier request's registration.
                Err(err) if err.has_code(Code::NodeExists) && self.adopt_session() => {}
                Err(err) => return Err(err),
            }
        };

        let session = self.caller.session;
        // A session that was restored from a backup has to be resumed explicitly. Do that for the
        // client, which knows only its registration.
        self.server.node().sessions().resume(session, self.timeout_ms).await?;
        let tree = self.server.node().local();
        let expired = || ServiceError::from_code(Code::SessionExpired).with_zxid(tree.zxid());
        let record = tree.session(session).ok_or_else(expired)?;

        self.timeout_ms = record.timeout_ms();
        self.incarnation = Some(incarnation);
        self.server.node().access().record_client(session, &self.caller.authority);
        self.next_heartbeat = Instant::now() + self.heartbeat_interval();

        if let Some(wire) = &self.wire {
            // If the client's host disappears, nothing else would close the connection.
            wire.set_user_timeout(Some(Duration::from_millis(u64::from(self.timeout_ms) / 2)));
        }
        match &self.presence {
            Some(presence) if self.renews_itself => {
                presence.record_request(session, self.server.node().now_micros());
            }
            Some(presence) => presence.record_live_session(session),
            None => {}
        }

        let data: Value = serde_json::from_slice(&self.entry.data).unwrap_or_default();
        let registered = json!({
            "name": self.entry.service, "id": self.entry.id, "host": data["host"], "port": data["port"],
            "path": self.entry.path.as_str(), "incarnation": incarnation, "session": session.to_string(),
            "token": Token { session, password: *record.password() }.to_string(),
            "timeout_ms": record.timeout_ms(), "zxid": zxid.0,
        });
        self.emit("registered", &registered);
        self.is_finished |= self.renews_itself;
        Ok(())
    }

    /// Takes over the session of an earlier request with the same idempotency key, unless the
    /// caller already has a session. Returns whether it did.
    fn adopt_session(&mut self) -> bool {
        let node = self.server.node();
        let tree = node.local();
        let Some(owner) = owner_of(&tree, &self.entry.path) else { return false };
        if !self.caller.session.is_none() || !self.is_own_session(&tree, owner) {
            return false;
        }

        node.sessions().touch(owner);
        self.caller.session = owner;
        true
    }

    /// Returns whether `session` was opened with this request's idempotency key.
    fn is_own_session(&self, tree: &Tree, session: SessionId) -> bool {
        let Some(secret) = self.secret else { return false };
        let record = tree.session(session);
        record.is_some_and(|record| bool::from(record.password()[..].ct_eq(&secret[..])))
    }

    fn heartbeat_interval(&self) -> Duration {
        Duration::from_millis(u64::from(self.timeout_ms)) / HEARTBEATS_PER_TIMEOUT
    }
}

impl EventSource for LiveRegistration {
    async fn write(&mut self, out: &mut Vec<u8>) -> bool {
        let Some(subscription) = &mut self.subscription else { return false };
        let wait = self.next_heartbeat.saturating_duration_since(Instant::now());
        let delivery = tokio::select! {
            biased;
            () = self.server.stop().cancelled() => None,
            delivery = subscription.next(wait) => delivery,
        };

        // There is no delivery only if the node is shutting down.
        if let Some(delivery) = delivery {
            if let Some(removal) = self.detect_removal(&delivery) {
                self.handle_removal(removal);
            }

            let is_due = Instant::now() >= self.next_heartbeat;

            // Register again if the instance has been removed. Otherwise, keep its session alive.
            if self.incarnation.is_none() && !self.is_finished {
                self.retry_register(is_due).await;
            } else if is_due && !self.is_finished {
                self.heartbeat().await;
            }
        } else {
            self.emit_error("problem", Error::Stopping.name(), &Error::Stopping.to_string());
            self.is_finished = true;
        }

        out.append(&mut self.out);
        !self.is_finished
    }
}

impl LiveRegistration {
    /// Returns why the registration was removed, or `None` if `delivery` does not show its removal.
    fn detect_removal(&self, delivery: &Delivery) -> Option<Removal> {
        let incarnation = Zxid(self.incarnation?);
        let path = &self.entry.path;
        match delivery {
            Delivery::Idle { .. } => None,
            Delivery::Messages { messages, .. } => {
                let is_own_deletion = |event: &&Event| {
                    let is_own = event.path == *path && event.stat.czxid == incarnation;
                    is_own && event.kind == EventKind::Deleted
                };
                let events = messages.iter().flat_map(|message| message.events());
                let deletion = events.map(|(_, event)| event).find(is_own_deletion)?;
                Some(if deletion.is_silent { Removal::Expired } else { Removal::Deleted })
            }
            Delivery::Snapshot { tree, .. } => {
                let current = tree.get(path.as_str()).map(|znode| znode.stat().czxid);
                if tree.zxid() < incarnation || current == Some(incarnation) {
                    return None;
                }

                // The event with the reason was skipped. If the session is gone too, it most likely
                // expired.
                let has_session = tree.session(self.caller.session).is_some();
                Some(if has_session { Removal::Deleted } else { Removal::Expired })
            }
        }
    }

    /// Handles the removal of the registration, which normally ends the stream. If the session
    /// merely expired, for example because this node lost contact with the leader, the request
    /// registers again instead.
    fn handle_removal(&mut self, removal: Removal) {
        let tree = self.server.node().local();
        let path = self.entry.path.clone();
        let owner = owner_of(&tree, &self.entry.path).filter(|owner| *owner != self.caller.session);

        match owner {
            Some(owner) if !self.is_own_session(&tree, owner) => {
                self.finish("replaced", &format!("{path} now belongs to session {owner}"));
            }
            _ if removal == Removal::Expired || owner.is_some() => {
                self.incarnation = None;
                self.caller.session = SessionId::NONE;
                self.next_heartbeat = Instant::now();
            }
            _ => self.finish("deregistered", &format!("{path} was deregistered")),
        }
    }

    /// Registers again, unless an earlier registration is still in the way. In that case, emits
    /// `waiting` if a heartbeat `is_due`.
    async fn retry_register(&mut self, is_due: bool) {
        if !self.adopt_session() && self.blocking_session().is_some() {
            if is_due {
                self.report_waiting();
            }
            return;
        }

        let Err(err) = self.register().await else { return };
        self.next_heartbeat = Instant::now() + self.heartbeat_interval();
        if err.has_code(Code::NodeExists) && self.report_waiting() {
            return;
        }
        if err.has_code(Code::SessionExpired) {
            self.caller.session = SessionId::NONE;
        }

        let is_temporary = err.is_temporary() || err.has_code(Code::SessionExpired);
        let code = err.details().name;
        let message = err.into_message();
        if is_temporary {
            self.emit_error("problem", code, &message)
        } else {
            self.finish(code, &message)
        }
    }

    /// Returns the session that holds a registration of the same instance, unless the tree would
    /// replace that registration.
    fn blocking_session(&self) -> Option<SessionId> {
        let tree = self.server.node().local();
        let NewRegistration { path, data, .. } = &self.entry;
        let znode = tree.get(path.as_str())?;
        let owner = znode.ephemeral_owner()?;
        if tree.is_restarted(path, znode, Some(data), self.caller.session) {
            return None;
        }

        let addresses = |data: Option<&Data>| {
            let claim = tree.layouts().claim(path.as_str(), data.map(|data| &data[..]));
            claim.map(|claim| claim.addresses)
        };
        (addresses(znode.data()) == addresses(Some(data))).then_some(owner)
    }

    /// If an earlier registration of the same instance is in the way, emits `waiting` and returns
    /// `true`.
    fn report_waiting(&mut self) -> bool {
        let Some(owner) = self.blocking_session() else { return false };
        let path = &self.entry.path;
        let message = format!(
            "{path} is registered by session {owner}. If that is an earlier run of this \
                 application, this request replaces it as soon as that session times out. To \
                 replace it immediately, deregister it with ?force=true"
        );
        let code = Code::NodeExists.name();
        self.emit("waiting", &json!({ "id": self.entry.id, "code": code, "message": message }));
        self.detect_conflict(owner);

        if !self.caller.session.is_none() {
            self.server.node().sessions().touch(self.caller.session);
        }
        self.next_heartbeat = Instant::now() + self.heartbeat_interval();
        true
    }

    /// Tells `roost doctor` if `owner`, whose registration is in the way, has turned out to be
    /// another live process rather than an earlier run.
    fn detect_conflict(&mut self, owner: SessionId) {
        let since = match self.waiting_for {
            Some((session, since)) if session == owner => since,
            _ => Instant::now(),
        };
        self.waiting_for = Some((owner, since));

        let node = self.server.node();
        let tree = node.local();
        let Some(record) = tree.session(owner) else { return };
        let timeout = Duration::from_millis(u64::from(record.timeout_ms()));
        if since.elapsed() < timeout * CONFLICT_TIMEOUTS {
            return;
        }

        let client = match self.local_address {
            Some(address) => address.to_string(),
            None => client_address(&self.caller.authority).to_owned(),
        };
        node.access().record_address_conflict(&client, &self.entry.path);
    }

    /// Renews the session and emits `alive`, or `problem` if the leader may not hear of the renewal
    /// in time.
    async fn heartbeat(&mut self) {
        self.next_heartbeat = Instant::now() + self.heartbeat_interval();
        let node = self.server.node();
        node.sessions().touch(self.caller.session);
        let zxid = node.local().zxid().0;
        match self.renewal_problem().await {
            None => self.emit("alive", &json!({ "zxid": zxid })),
            Some(reason) => self.emit_error("problem", "not_ready", &reason),
        }
    }

    /// Returns the reason why the leader may not learn in time that the session is alive, if there
    /// is one.
    async fn renewal_problem(&self) -> Option<String> {
        let node = self.server.node();
        if let Err(err) = node.check_ready() {
            return Some(node.describe_unready(err));
        }

        // A stale read never waits, and reports how long this node has been out of touch.
        let view = node.read(Consistency::Stale, Zxid(0)).await.ok()?;
        let age_ms = view.age_ms.unwrap_or(0).max(node.cluster().leaderless_ms());
        if age_ms <= u64::from(self.timeout_ms) / 2 {
            return None;
        }
        Some(format!("this node has not heard from a quorum for {age_ms} ms"))
    }
}

impl Drop for LiveRegistration {
    fn drop(&mut self) {
        if let Some(wire) = &self.wire {
            // The connection may be reused for other requests.
            wire.set_user_timeout(None);
        }
    }
}
