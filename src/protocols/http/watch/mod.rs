//! Watches znodes, as a stream of events or with long polls. The service streams share the
//! submodules.

pub(crate) mod bookmarks;
pub(crate) mod encoding;
pub(crate) mod event_ids;
pub(crate) mod events;
pub(crate) mod position;
pub(crate) mod providers;
pub(crate) mod staleness;
pub(crate) mod states;
pub(crate) mod stream_headers;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::response::Response;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::{IntoParams, ToSchema};

use roost_cluster::node::{Delivery, ResetReason, Subscription, reach_of};
use roost_core::api::{Change, Snapshot};
use roost_core::limits::{
    PAGE_BYTES_MAX, POLL_ANSWERED_MS_MAX, POLL_WAIT_MS_MAX, WATCHED_PATHS_MAX,
};
use roost_core::tree::Tree;
use roost_core::types::{Code, Error, ZnodePath, Zxid};
use roost_core::watch::{Filter, Message, WatchKind, Watched};

use super::long_reads::{PendingResponse, TooSlow};
use super::request::read;
use super::{
    Caller, HttpResult, HttpServer, LastEventId, ReadParams, ReadRequest, ServiceError, answer,
    in_range,
};
use crate::services::discovery::{OtherLayouts, Selection};
use bookmarks::NeedsBookmarks;
use encoding::{Review, SnapshotEncoder, Viewer, WatchEvents};
use events::{append_fmt, append_json, retry_field};
use position::Position;
use staleness::Staleness;
use stream_headers::StreamHeaders;

/// How long a poll waits on a node that is already stale. Only the response can tell the client,
/// but an immediate one would make it poll in a tight loop.
const STALE_POLL_WAIT: Duration = Duration::from_secs(2);

/// The subject of a watch stream.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct WatchParams {
    /// What to watch, as `<kind>:<path>`. The kinds are `data`, `children`, `children_data` and
    /// `subtree`. May be repeated.
    #[param(example = json!(["children_data:/services/web/providers"]))]
    #[serde(default)]
    watch: Vec<String>,
    /// Start with the changes after this zxid, instead of with a snapshot.
    #[param(value_type = Option<u64>)]
    since: Option<Position>,
    /// Use bookmarks as event IDs. They also name the cluster, so a client that resumes with one
    /// gets a `reset` from any other cluster.
    #[serde(default)]
    bookmarks: bool,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct PollParams {
    /// What to watch, as `<kind>:<path>`. The kinds are `data`, `children`, `children_data` and
    /// `subtree`. May be repeated.
    #[param(example = json!(["children_data:/services/web/providers"]))]
    #[serde(default)]
    watch: Vec<String>,
    /// Start with the changes after this zxid, instead of with a snapshot.
    #[param(value_type = Option<u64>)]
    since: Option<Position>,
    /// How long to wait for a change, in ms, up to 60000. Default: 0.
    wait_ms: Option<u64>,
}

/// What a client subscribes to.
struct WatchScope {
    filters: Vec<Filter>,
    /// The service whose native folder is the only filter, if the client has named one.
    service: Option<Selection>,
}

fn parse_filters(watches: &[String]) -> Result<Vec<Filter>, ServiceError> {
    in_range("the number of watch parameters", watches.len(), 1..=WATCHED_PATHS_MAX)?;
    watches.iter().map(|text| parse_filter(text)).collect()
}

fn parse_filter(text: &str) -> Result<Filter, ServiceError> {
    let (name, path) = text.split_once(':').ok_or_else(|| {
        ServiceError::bad_arguments(format!("watch is {text:?}: expected KIND:PATH"))
    })?;
    Ok(Filter { kind: parse_kind(name)?, path: ZnodePath::parse(path)? })
}

pub(super) fn parse_kind(name: &str) -> Result<WatchKind, ServiceError> {
    let found = WatchKind::ALL.into_iter().find(|kind| kind.name().eq_ignore_ascii_case(name));
    found.ok_or_else(|| {
        let kinds = WatchKind::ALL.map(WatchKind::name).join(", ");
        ServiceError::bad_arguments(format!("kind is {name:?}: expected one of {kinds}"))
    })
}

/// Checks that the caller may watch all `filters` in `tree`.
fn authorize(
    server: &HttpServer,
    caller: &Caller,
    tree: &Tree,
    filters: &[Filter],
) -> Result<(), ServiceError> {
    for Filter { path, kind } in filters {
        let path = path.as_str();
        let authority = &caller.authority;
        let reach = reach_of(*kind);
        server.node().access().permit_subscription(caller.session, authority, path, reach)?;
        // A znode that does not exist yet can be watched.
        if tree.readable(path, authority).err() == Some(Code::NoAuth) {
            return Err(ServiceError::unreadable(tree, authority, path, Code::NoAuth));
        }
        read::admit_subscription(server, caller, path, reach)?;
    }
    Ok(())
}

/// Checks that the caller may watch all `filters`, and subscribes to them. The caller must have
/// been [admitted](Staleness::admit) with `since`.
fn subscribe(
    server: &HttpServer,
    caller: &Caller,
    WatchScope { filters, service }: WatchScope,
    since: Option<u64>,
    is_from_other_cluster: bool,
) -> Result<(Subscription, Viewer), ServiceError> {
    let tree = server.node().local();
    authorize(server, caller, &tree, &filters)?;

    let authority: Arc<[_]> = Arc::from(caller.authority.as_slice());
    let other_layouts =
        service.map(|service| Arc::new(OtherLayouts::new(service, authority.clone())));
    let mut watched: Vec<Watched> = filters.iter().cloned().map(Watched::from).collect();
    watched.extend(other_layouts.iter().flat_map(|other_layouts| other_layouts.watches()));

    let position = since.filter(|_| !is_from_other_cluster).map(Zxid);
    let subscription = server.node().subscribe(watched, position, caller.turn())?;
    let mut subscription = subscription
        .after_catch_up()
        .with_permission_changes()
        .with_session(caller.session)
        .with_client(&caller.authority)?;

    // A client that starts with a snapshot gets its rules from that.
    let rules = position
        .filter(|since| other_layouts.is_some() && tree.last_rule_change() <= *since)
        .map(|_| tree.rules_fingerprint(&authority));
    let viewer = Viewer {
        filters,
        other_layouts,
        authority,
        session: caller.session,
        permissions_checked: tree.zxid(),
        rules,
        resumed_from: position,
    };
    if since.is_some() && is_from_other_cluster {
        subscription.reset(ResetReason::NotReached);
    } else if position.is_some_and(|since| viewer.has_readability_changed(&tree, since)) {
        subscription.reset(ResetReason::TooOld);
    }
    Ok((subscription, viewer))
}

async fn open_stream(
    server: &HttpServer,
    caller: Caller,
    consistency: ReadParams,
    headers: StreamHeaders,
    scope: WatchScope,
    since: Option<Position>,
    last_event_id: Option<u64>,
) -> HttpResult {
    // A reconnecting client repeats its original URL, so `Last-Event-ID` is newer than `since`.
    let since = last_event_id.or_else(|| since?.resume_zxid(server.node()));
    let is_from_other_cluster = headers.is_from_other_cluster(server);
    let keep_alive = headers.keep_alive();
    let ids = headers.id_style(server);
    let staleness = match Staleness::admit(server, consistency, headers, since).await {
        Err(err) if last_event_id.is_some() && err.details().name == Error::NoLeader.name() => {
            return Staleness::redirect(server, consistency).ok_or(err);
        }
        admitted => admitted?,
    };

    server.node().watching().wait_for_changes_after(since.map(Zxid)).await;
    let (subscription, viewer) = subscribe(server, &caller, scope, since, is_from_other_cluster)?;
    let events = WatchEvents::new(subscription, viewer, server.node().clone(), keep_alive, ids);

    let mut response = staleness.stream(retry_field(), events);
    response.extensions_mut().insert(NeedsBookmarks(server.node().clone()));
    Ok(response)
}

/// The headers of a read that `watch=true` can turn into a stream. An ordinary read ignores them,
/// even if they are invalid.
pub(crate) type WatchHeaders =
    (Result<StreamHeaders, ServiceError>, Result<LastEventId, ServiceError>);

/// Responds to a read that has `watch=true` with the same stream as [`watch`].
pub(crate) async fn watch_path(
    server: &HttpServer,
    caller: Caller,
    consistency: ReadParams,
    (headers, last_event_id): WatchHeaders,
    filter: Filter,
    wants_bookmarks: bool,
) -> HttpResult {
    let LastEventId(last_event_id) = last_event_id?;
    let headers = headers?.with_bookmarks(wants_bookmarks);
    let scope = WatchScope { filters: vec![filter], service: None };

    // Box the future, so that ordinary reads do not pay for its size.
    Box::pin(open_stream(server, caller, consistency, headers, scope, None, last_event_id)).await
}

/// Watches znodes, and streams their changes as server-sent events.
#[utoipa::path(get, path = "/v1/watch", tag = "watch",
    params(WatchParams, ReadParams, StreamHeaders,
        ("Last-Event-ID" = Option<u64>, Header, description = "The last zxid received. It takes precedence over `since`")),
    responses((status = 200, description = "Events `snapshot`, `change`, `reset`, `progress`, `stale` and `current`",
        body = String, content_type = "text/event-stream")))]
pub(crate) async fn watch(
    ReadRequest { server, caller, params, consistency }: ReadRequest<WatchParams>,
    headers: StreamHeaders,
    LastEventId(last_event_id): LastEventId,
) -> HttpResult {
    let scope = WatchScope { filters: parse_filters(&params.watch)?, service: None };
    let headers = headers.with_bookmarks(params.bookmarks);
    open_stream(&server, caller, consistency, headers, scope, params.since, last_event_id).await
}

/// The result of a long poll.
// This type only feeds the OpenAPI document. The real response is encoded in chunks.
#[derive(Serialize, ToSchema)]
pub(crate) struct Polled {
    /// The value of `since` for the next poll.
    zxid: u64,
    /// Whether changes were skipped. If so, `snapshot` is set.
    reset: bool,
    /// The changes after `since`.
    changes: Vec<Change>,
    /// The current state. Set if the request had no `since`, or after a reset.
    snapshot: Option<Snapshot>,
    /// Set to `true` if no quorum confirms the node's state, so that changes may be missing.
    stale: Option<bool>,
    /// With `stale`: the time since the node was last known to be up to date, in ms. Null if it
    /// has not been since it started.
    age_ms: Option<u64>,
}

/// Watches znodes by long polling: waits for a change, then returns a single response.
#[utoipa::path(get, path = "/v1/poll", tag = "watch", params(PollParams, ReadParams, StreamHeaders),
    responses((status = 200, description = "The changes. Empty if the wait timed out", body = Polled)))]
pub(crate) async fn poll(
    ReadRequest { server, caller, params, consistency }: ReadRequest<PollParams>,
    headers: StreamHeaders,
) -> HttpResult {
    let PollParams { watch, since, wait_ms } = params;
    let since = since.and_then(|since| since.resume_zxid(server.node()));
    let wait_ms = in_range("wait_ms", wait_ms.unwrap_or(0), 0..=POLL_WAIT_MS_MAX)?;
    let scope = WatchScope { filters: parse_filters(&watch)?, service: None };

    // End the poll before a proxy would time it out, even if the client asked to wait longer.
    let mut deadline = Instant::now() + Duration::from_millis(wait_ms.min(POLL_ANSWERED_MS_MAX));
    let is_from_other_cluster = headers.is_from_other_cluster(&server);
    let mut staleness = Staleness::admit(&server, consistency, headers, since).await?;
    server.node().watching().wait_for_changes_after(since.map(Zxid)).await;
    let (mut subscription, mut viewer) =
        subscribe(&server, &caller, scope, since, is_from_other_cluster)?;
    if staleness.is_stale() {
        deadline = deadline.min(Instant::now() + STALE_POLL_WAIT);
    }

    // Keep waiting while deliveries contain nothing that the client may see.
    loop {
        let wait = deadline.saturating_duration_since(Instant::now());
        let delivery = tokio::select! {
            biased;
            // The client learns about this from the response, so stop waiting.
            () = staleness.changed() => {
                staleness.check()?;
                deadline = Instant::now();
                continue;
            }
            delivery = subscription.next(wait) => delivery,
            () = server.stop().cancelled() => None,
        };

        let delivery = viewer.screen(&mut subscription, delivery.ok_or(Error::Stopping)?);
        let current = server.node().local();
        if viewer.review(&delivery, &current) != Review::Deliver {
            authorize(&server, &caller, &current, &viewer.filters)?;
            subscription.reset(ResetReason::Skipped);
            continue;
        }

        match delivery {
            Delivery::Snapshot { tree, reset } => {
                return Ok(snapshot_response(tree, reset.is_some(), viewer, &staleness));
            }
            Delivery::Messages { messages, upto, .. } => {
                let (changes, upto) = encode_changes(messages, upto, &viewer, &current);
                if !changes.is_empty() || deadline <= Instant::now() {
                    return Ok(changes_response(upto, &changes, &staleness));
                }
            }
            Delivery::Idle { upto } if deadline <= Instant::now() => {
                return Ok(changes_response(upto, b"", &staleness));
            }
            Delivery::Idle { .. } => {}
        }
    }
}

/// Encodes as many changes as fit into one response, separated by commas. Also returns the zxid up
/// to which they are complete.
fn encode_changes(
    messages: Vec<Message>,
    upto: Zxid,
    viewer: &Viewer,
    tree: &Tree,
) -> (Vec<u8>, Zxid) {
    let mut out = Vec::new();
    let mut messages = VecDeque::from(messages);
    while let Some(message) = messages.pop_front() {
        let start = out.len();
        if start > 0 {
            out.push(b',');
        }
        if !viewer.write_change(&message, tree, &mut out) {
            out.truncate(start);
        }

        if out.len() >= PAGE_BYTES_MAX && !messages.is_empty() {
            return (out, message.change.zxid());
        }
    }
    (out, upto)
}

/// Appends the start of a poll's response, up to the opening bracket of `changes`.
fn begin_response(out: &mut Vec<u8>, zxid: Zxid, reset: bool, staleness: &Staleness) {
    append_fmt(out, format_args!("{{\"zxid\":{zxid},\"reset\":{reset}"));
    if staleness.is_stale() {
        out.extend_from_slice(b",\"stale\":true,\"age_ms\":");
        append_json(out, &staleness.age_ms());
    }
    out.extend_from_slice(b",\"changes\":[");
}

fn changes_response(zxid: Zxid, changes: &[u8], staleness: &Staleness) -> Response {
    let mut out = Vec::with_capacity(changes.len() + 64);
    begin_response(&mut out, zxid, false, staleness);
    out.extend_from_slice(changes);
    out.extend_from_slice(b"]}");
    staleness.mark(answer::bytes_at(answer::JSON, zxid, out))
}

fn snapshot_response(
    tree: Arc<Tree>,
    reset: bool,
    viewer: Viewer,
    staleness: &Staleness,
) -> Response {
    let zxid = tree.zxid();
    let mut out = Vec::new();
    begin_response(&mut out, zxid, reset, staleness);
    out.extend_from_slice(b"],\"snapshot\":");
    let encoder = PendingResponse::new(SnapshotEncoder::begin(tree, viewer, &mut out));

    let chunks = futures::stream::unfold((out, Some(encoder)), |(mut out, encoder)| async {
        let mut encoder = encoder?;
        match encoder.write(|encoder| encoder.write(&mut out)) {
            Ok(true) => Some((Ok(Bytes::from(out)), (Vec::new(), Some(encoder)))),
            Ok(false) => {
                out.push(b'}');
                Some((Ok(Bytes::from(out)), (Vec::new(), None)))
            }
            // Abort the connection, so that the client does not mistake a truncated response for a
            // complete one.
            Err(TooSlow) => {
                Some((Err(std::io::Error::other("the client is reading too slowly")), (out, None)))
            }
        }
    });
    staleness.mark(answer::bytes_at(answer::JSON, zxid, Body::from_stream(chunks)))
}
