//! A single stream for many services: first each service's list, then the changes to it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use roost_cluster::node::{Delivery, ResetReason, Subscription};
use roost_core::access::Right;
use roost_core::limits::{STREAM_SERVICES_MAX, STREAM_SILENCE_MS_MAX};
use roost_core::registry::{Layouts, health_record_target, native_directory};
use roost_core::tree::{Tree, permits};
use roost_core::types::{AclId, ClusterMode, Code, Perms, ZnodePath, Zxid};
use roost_core::watch::{Message, ServiceName, UnreadChanges};

use super::receipts::ReceiptId;
use super::stream_events::{EncodedEvent, ServiceEvent};
use super::visibility_cache::VisibilityCache;
use crate::http::long_reads::PendingResponse;
use crate::http::watch::event_ids::IdStyle;
use crate::http::watch::events::{EventSource, append_fmt, write_progress, write_reset};
use crate::http::watch::position::Position;
use crate::http::watch::staleness::Staleness;
use crate::http::watch::stream_headers::StreamHeaders;
use crate::http::{
    HttpResult, HttpServer, Json, LastEventId, ReadParams, ReadRequest, ServiceError, in_range,
};
use crate::services::discovery::access::{ServiceAccess, has_readability_changed, needs_full_list};
use crate::services::discovery::delta::{
    RecentChanges, affects_membership, is_hidden_change, is_layout_policy,
};
use crate::services::discovery::{Selection, ServiceView, layout_watch, view};

/// The length of the `id` line with the longest bookmark.
const ID_BYTES_MAX: usize = 62;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct WatchServicesParams {
    /// Use bookmarks as event IDs. They also name the cluster, so a client that resumes with one
    /// gets a `reset` from any other cluster.
    #[serde(default)]
    bookmarks: bool,
}

#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct WatchServices {
    /// The services to watch, from 1 to 200.
    services: Vec<WatchedService>,
}

#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct WatchedService {
    /// The service name.
    name: String,
    /// The service's namespace. Default: the default namespace.
    #[serde(default)]
    namespace: String,
    /// Start with the changes after this zxid, instead of with the complete list.
    #[schema(value_type = Option<u64>)]
    since: Option<Position>,
}

/// Watches the instances of several services on a single event stream.
///
/// The services do not have to exist yet. The stream starts with a `snapshot` event for each
/// service or, if you sent `since`, with a `delta` event if anything has changed. Their data is
/// `{"service", "namespace", "to", "upsert", "unparsable", "remove", "silent", "revision",
/// "sign"}`. A `reset` event is followed by complete lists. An `error` event means that you may no
/// longer read a service. Its complete list follows once you may read it again.
///
/// - Each registration is listed separately, even if several have the same address. A slow reader
///   receives several changes as one delta.
/// - Only the last event of a batch has an `id`. To resume, repeat the request with that `id` in
///   `Last-Event-ID`, and with the response's `Roost-Cluster` header.
#[utoipa::path(post, path = "/v1/watch", tag = "services", request_body = WatchServices,
    params(WatchServicesParams, ReadParams, StreamHeaders,
        ("Last-Event-ID" = Option<u64>, Header, description = "The last zxid received. It takes precedence over `since` for all services")),
    responses((status = 200, description = "Events `snapshot`, `delta`, `reset`, `error`, `progress`, `stale` and `current`",
        body = String, content_type = "text/event-stream")))]
pub(crate) async fn watch_services(
    ReadRequest { server, caller, params, consistency }: ReadRequest<WatchServicesParams>,
    LastEventId(last_event_id): LastEventId,
    ReceiptId(receipt_id): ReceiptId,
    headers: StreamHeaders,
    Json(body): Json<WatchServices>,
) -> HttpResult {
    in_range("the number of services", body.services.len(), 1..=STREAM_SERVICES_MAX)?;

    let headers = headers.with_bookmarks(params.bookmarks);
    let ids = headers.id_style(&server);
    let to_zxid = |since: Option<Position>| since?.resume_zxid(server.node());
    let position = |service: &WatchedService| last_event_id.or(to_zxid(service.since));

    let newest = body.services.iter().filter_map(position).max();
    let is_from_other_cluster = newest.is_some() && headers.is_from_other_cluster(&server);
    let staleness = Staleness::admit(&server, consistency, headers, newest).await?;

    let oldest = body.services.iter().filter_map(position).min();
    server.node().watching().wait_for_changes_after(oldest.map(Zxid)).await;

    let tree = server.node().local();
    let mut services = Vec::with_capacity(body.services.len());
    let mut watched = vec![layout_watch()];
    let mut lists = Vec::new();
    let mut native_lists = Vec::new();
    let mut indexes = BTreeMap::<_, Vec<usize>>::new();
    for WatchedService { name, namespace, since } in body.services {
        let since = to_zxid(since);
        let selection = Selection::new(&namespace, &name).resolve(&tree);
        view::authorize_subscriber(server.node(), &caller, &tree, &selection, Right::Follow)?;
        // Reject a name that is invalid in every layout, because it could never have instances.
        tree.layouts().instance_lists(&namespace, &name)?;
        native_lists.extend(native_directory(&namespace, &name, "providers").ok());
        for name in selection.watched_names() {
            indexes.entry(name).or_default().push(services.len());
        }
        watched.extend(selection.watches());
        lists.extend(selection.lists(&tree).into_iter().map(|(path, _)| path));
        match ServiceView::new(&tree, &caller.authority, selection.clone()) {
            Err(err) if !err.has_code(Code::NoNode) => return Err(err),
            _ if is_from_other_cluster => services.push((Arc::new(selection), None)),
            _ => services.push((Arc::new(selection), last_event_id.or(since).map(Zxid))),
        }
    }

    // If the client has seen every service before, the changes since then are delivered like new
    // ones.
    let all_seen = services.iter().map(|(_, since)| *since).collect::<Option<Vec<Zxid>>>();
    let resume_from = all_seen.and_then(|zxids| zxids.into_iter().min());
    let subscription =
        server.node().subscribe_by_snapshot(watched, &lists, resume_from, caller.turn())?;
    let mut subscription = subscription
        .with_service_logs()
        .with_permission_changes()
        .with_send_reports()
        .with_client(&caller.authority)?;
    if is_from_other_cluster {
        subscription.reset(ResetReason::NotReached);
    }
    if let Some(id) = receipt_id {
        subscription.expect_receipts(id, &lists, resume_from.unwrap_or(Zxid(0)));
    }

    let stream = ServicesStream {
        server: server.clone(),
        subscription,
        ids,
        authority: Arc::from(caller.authority),
        services,
        indexes,
        native_lists,
        layouts: tree.layouts().clone(),
        uses_custom_layout: false,
        permissions: None,
        permitted_at: None,
        visibility: VisibilityCache::default(),
        unsent: None,
        changed: BTreeMap::new(),
    };
    Ok(staleness.stream(Vec::new(), stream))
}

/// The event source of a multi-service stream. It consumes changes only as fast as the client
/// reads.
struct ServicesStream {
    server: HttpServer,
    subscription: Subscription,
    ids: IdStyle,
    authority: Arc<[AclId]>,
    /// The watched services, each with the zxid up to which the client has its changes.
    services: Vec<(Arc<Selection>, Option<Zxid>)>,
    /// The indexes into `services` that a change to each service concerns.
    indexes: BTreeMap<ServiceName, Vec<usize>>,
    /// The provider lists of the services in roost's own layout, whether or not they exist.
    native_lists: Vec<ZnodePath>,
    /// The layouts that the subscription's watches were derived from.
    layouts: Layouts,
    /// Whether the stream has sent an instance in a custom layout, which a `layout` policy
    /// defines.
    uses_custom_layout: bool,
    /// The permissions that the client's lists reflect. `None` until the initial events have been
    /// started.
    permissions: Option<StreamPermissions>,
    /// The state in which the client's grants were last found to cover all `native_lists`.
    permitted_at: Option<Zxid>,
    visibility: VisibilityCache,

    /// The initial events that remain to be sent, at the start or after a reset.
    unsent: Option<PendingResponse<PendingServices>>,
    /// The changes since the last event, by index into `services`.
    changed: BTreeMap<usize, UnreadChanges>,
}

/// Everything besides the registrations that determines the events of a stream.
struct StreamPermissions {
    /// The state in which the other fields were last confirmed.
    zxid: Zxid,
    /// The client's access to each of the stream's `services`.
    access: Vec<ServiceAccess>,
    /// The mode, which tells the client whether it may keep expired instances.
    mode: ClusterMode,
}

/// Services that remain to be sent from one version of the tree, one event at a time.
struct PendingServices {
    tree: Arc<Tree>,

    /// Indexes into the stream's `services`.
    services: Range<usize>,
    /// The changes since the client's oldest `since`, or `None` if they are not known.
    past: Option<Arc<RecentChanges>>,
}

impl EventSource for ServicesStream {
    async fn write(&mut self, out: &mut Vec<u8>) -> bool {
        if let Some(mut pending) = self.unsent.take() {
            // The client is disconnected if it reads too slowly, or if the node has no memory for
            // the next list. It reconnects and resumes.
            let Some(has_more) = Box::pin(self.write_pending(&mut pending, out)).await else {
                return false;
            };
            self.unsent = has_more.then_some(pending);
            return true;
        }

        if self.changed.is_empty() {
            self.subscription.report_sent();
        }

        let wait = Duration::from_millis(STREAM_SILENCE_MS_MAX);
        let Some(delivery) = self.subscription.next(wait).await else { return false };
        let is_routine =
            matches!(&delivery, Delivery::Messages { messages, .. } if messages.is_empty());
        if !self.is_permitted(is_routine) {
            // The client learns the reason when it reconnects.
            return false;
        }

        if self.are_lists_outdated(&delivery) {
            self.subscription.reset(ResetReason::Skipped);
            return true;
        }

        match delivery {
            Delivery::Snapshot { tree, reset } => return self.start_snapshot(tree, reset, out),
            Delivery::Messages { messages, upto, tree } => {
                if !self.are_watches_current(&messages, tree.as_deref()) {
                    return false;
                }
                self.record_changes(&messages);

                // Without a tree, more changes follow, and all of them are sent together.
                if let Some(tree) = tree {
                    return Box::pin(self.write_changes(tree, upto, out)).await.is_ok();
                }
            }
            Delivery::Idle { upto } if self.permissions.is_some() => {
                write_progress(out, upto, self.ids)
            }
            // Progress cannot be reported yet, so keep the connection alive with a comment.
            Delivery::Idle { .. } => append_fmt(out, format_args!(":\n\n")),
        }
        true
    }
}

impl ServicesStream {
    /// Returns whether the client's current grants still allow it to watch all of the services.
    ///
    /// The check costs several times as much as a delivery. If that `is_routine`, which means that
    /// only the entries of native lists have changed, the previous result usually still holds.
    fn is_permitted(&mut self, is_routine: bool) -> bool {
        let tree = self.server.node().local();
        let is_unchanged = self.permitted_at >= Some(tree.last_permission_change());
        if !tree.access().are_logins_required() || is_routine && is_unchanged {
            return true;
        }

        // A list that the client may not follow is only tolerated until its first entry.
        let may_follow = |list: &ZnodePath| tree.may(&self.authority, list.as_str(), Right::Follow);
        self.permitted_at = self.native_lists.iter().all(may_follow).then(|| tree.zxid());

        let is_denied = |(selection, _): &(Arc<Selection>, Option<Zxid>)| {
            view::find_denied_path(&tree, &self.authority, selection, Right::Follow).is_some()
        };
        !self.services.iter().any(is_denied)
    }

    /// Returns whether the client needs complete lists instead of `delivery`, because of a change
    /// that no delta can express.
    fn are_lists_outdated(&mut self, delivery: &Delivery) -> bool {
        if let Delivery::Messages { messages, .. } = delivery
            && self.has_hidden_change(messages)
        {
            return true;
        }

        let Some(permissions) = &mut self.permissions else { return false };
        let tree = self.server.node().local();

        // A list that is created or deleted can be one that the client may not read.
        let has_list_event = |message: &Message| {
            message.events().any(|(_, event)| tree.layouts().list_at(event.path.as_str()).is_some())
        };
        // Such a list is only tolerated while it has no instances.
        let has_closed_entry = |message: &Message| {
            let mut events = message.events();
            events.any(|(_, event)| !permits(&event.parent_acl, &self.authority, Perms::READ))
        };

        let may_change_access = match delivery {
            Delivery::Snapshot { .. } => return false,
            Delivery::Messages { messages, .. } => {
                messages.iter().any(|message| has_list_event(message) || has_closed_entry(message))
            }
            Delivery::Idle { .. } => false,
        };
        if !may_change_access && tree.last_permission_change() <= permissions.zxid {
            return false;
        }

        let checked = std::mem::replace(&mut permissions.zxid, tree.zxid());
        let mut services = self.services.iter().zip(&permissions.access);
        permissions.mode != tree.mode()
            || services.any(|((selection, since), sent)| {
                let access = ServiceAccess::new(&tree, &self.authority, selection);
                // A service has no position while the client's last event about it is an error.
                access != *sent
                    || (since.is_none() && access != ServiceAccess::Denied)
                    || has_readability_changed(&tree, &self.authority, selection, checked)
            })
    }

    /// Returns whether `messages` have a [hidden change](is_hidden_change) to a service whose list
    /// the client has. Such a change is never routine, so it always comes with a message.
    fn has_hidden_change(&self, messages: &[Message]) -> bool {
        messages.iter().flat_map(Message::events).any(|(_, event)| {
            let served = self.services.iter().filter(|(_, since)| since.is_some());
            let selections = served.map(|(selection, _)| &**selection);
            is_hidden_change(event, &self.layouts, &self.authority, selections)
        })
    }

    /// Queues an event for every service in `tree`, at the start of the stream and after a reset.
    /// Returns `false` if the watches no longer cover the services, in which case the client must
    /// reconnect and resume.
    fn start_snapshot(
        &mut self,
        tree: Arc<Tree>,
        reset: Option<ResetReason>,
        out: &mut Vec<u8>,
    ) -> bool {
        let zxid = tree.zxid();

        // The watches were set for the Dubbo applications that provided each service at the time,
        // so they are out of date if those have changed.
        let has_moved = |(selection, _): &(Arc<Selection>, Option<Zxid>)| {
            Selection::clone(selection).resolve(&tree).applications != selection.applications
        };
        if self.services.iter().any(has_moved) || self.update_layouts(&tree) {
            return false;
        }

        self.uses_custom_layout |=
            self.services.iter().any(|(selection, _)| selection.has_custom_layout(&tree));
        self.changed.clear();
        self.visibility.clear();

        // After a reset or a change of permissions, send full lists instead of deltas.
        let mut access = Vec::with_capacity(self.services.len());
        for (selection, since) in &mut self.services {
            access.push(ServiceAccess::new(&tree, &self.authority, selection));
            since.take_if(|since| {
                reset.is_some() || needs_full_list(&tree, &self.authority, selection, *since)
            });
        }
        self.permissions = Some(StreamPermissions { zxid, access, mode: tree.mode() });

        // Send deltas if the history reaches back far enough. Otherwise announce a reset.
        let oldest = self.services.iter().filter_map(|(_, since)| *since).min();
        let past = oldest.filter(|since| *since <= zxid).and_then(|since| {
            let services = Vec::from_iter(self.services.iter().map(|(selection, _)| &**selection));
            let node = self.server.node();
            RecentChanges::since(node, &tree, &self.authority, since, &services).map(Arc::new)
        });
        let gap = match oldest {
            Some(since) if since > zxid => Some(ResetReason::NotReached),
            Some(_) if past.is_none() => Some(ResetReason::TooOld),
            _ => None,
        };
        if let Some(reason) = reset.or(gap) {
            write_reset(out, zxid, reason);
        }

        let services = 0..self.services.len();
        self.unsent = Some(PendingResponse::new(PendingServices { tree, services, past }));
        true
    }

    /// Switches to the layouts of `tree`. Returns `true` if the watches may no longer cover the
    /// services: a `layout` policy has changed, and one of the services has or had instances in a
    /// custom layout.
    fn update_layouts(&mut self, tree: &Tree) -> bool {
        if self.layouts == *tree.layouts() {
            return false;
        }
        self.layouts = tree.layouts().clone();
        self.visibility.clear();
        self.uses_custom_layout
            || self.services.iter().any(|(selection, _)| selection.has_custom_layout(tree))
    }

    /// Returns the next event about the service with `index`.
    fn event(&mut self, index: usize, tree: Arc<Tree>, to: Zxid) -> ServiceEvent {
        let (selection, since) = self.services[index].clone();
        let services = self.services.iter().map(|(selection, _)| &**selection);
        let visibility = self.visibility.get(&tree, &self.authority, services)[index];
        ServiceEvent { tree, authority: self.authority.clone(), visibility, selection, since, to }
    }

    /// Writes the event for the next pending service. Returns whether more services remain, or
    /// `None` if the event cannot be written.
    async fn write_pending(
        &mut self,
        pending: &mut PendingResponse<PendingServices>,
        out: &mut Vec<u8>,
    ) -> Option<bool> {
        let take_next = |unsent: &mut PendingServices| {
            Some((unsent.services.next()?, unsent.tree.clone(), unsent.past.clone()))
        };
        let (index, tree, past) = pending.write(take_next).ok()??;
        let is_last = index + 1 == self.services.len();
        let zxid = tree.zxid();

        let start = out.len();
        if is_last {
            // Only the last event has an ID. A client that disconnects earlier must not resume past
            // services that it has not received.
            self.ids.begin_event(out, zxid);
        }

        let after_id = out.len();
        let event = self.event(index, tree, zxid);
        let position = event.write_first(&self.server, past.as_deref(), out).await;

        // Without an event, drop the ID line. The batch must still end with an ID.
        if out.len() == after_id {
            out.truncate(start);
        } else if is_last {
            self.ids.end_event(out, zxid);
        }
        self.services[index].1 = position.ok()?;
        if is_last && out.len() == start {
            write_progress(out, zxid, self.ids);
        }
        Some(!is_last)
    }

    /// Returns whether the watches still cover the services after `messages`.
    fn are_watches_current(&mut self, messages: &[Message], tree: Option<&Tree>) -> bool {
        if messages.is_empty() {
            return true;
        }
        let current = self.server.node().local();
        let current = tree.unwrap_or(&current);
        let layouts = current.layouts();

        for (_, event) in messages.iter().flat_map(Message::events) {
            if affects_membership(&event.path, layouts) {
                if !is_layout_policy(&event.path) || self.update_layouts(current) {
                    return false;
                }
                continue;
            }

            let instance = health_record_target(event.path.as_str());
            if let Some((list, _)) = layouts.entry_at(instance.as_ref().unwrap_or(&event.path)) {
                self.uses_custom_layout |= layouts.read_since(list.layout) > Zxid(0);
            }
        }
        true
    }

    /// Records which services the last delivery, which had `messages`, has changed.
    fn record_changes(&mut self, messages: &[Message]) {
        for unread in self.subscription.take_unread() {
            self.record_unread(&unread);
        }

        // While the stream catches up with the node, it gets messages for all changes.
        for message in messages {
            let (change, zxid) = (&message.change, message.change.zxid());
            for affected in message.events().filter_map(|(index, _)| change.affected_service(index))
            {
                let service = affected.service.clone();
                let unread = UnreadChanges {
                    service,
                    first: zxid,
                    last: zxid,
                    count: 0,
                    oldest_needed: zxid,
                };
                self.record_unread(&unread);
            }
        }
    }

    fn record_unread(&mut self, unread: &UnreadChanges) {
        for index in self.indexes.get(&unread.service).into_iter().flatten() {
            let merge = |known: &mut UnreadChanges| {
                known.first = known.first.min(unread.first);
                known.last = known.last.max(unread.last);
                known.count += unread.count;
                known.oldest_needed = known.oldest_needed.min(unread.oldest_needed);
            };
            self.changed.entry(*index).and_modify(merge).or_insert_with(|| unread.clone());
        }
    }

    /// Writes one event for each changed service.
    async fn write_changes(
        &mut self,
        tree: Arc<Tree>,
        upto: Zxid,
        out: &mut Vec<u8>,
    ) -> Result<(), ServiceError> {
        let mut events = Vec::new();
        for (index, unread) in std::mem::take(&mut self.changed) {
            let event = self.event(index, tree.clone(), unread.last);
            if event.since.is_none() {
                // The client has been told that it may not read this service.
                continue;
            }

            let Some(EncodedEvent { text, position }) =
                event.for_changes(&self.server, &unread).await?
            else {
                self.subscription.reset(ResetReason::Skipped);
                return Ok(());
            };
            self.services[index].1 = position;
            events.push(text);
        }

        events.retain(|event| !event.is_empty());
        let Some(last) = events.pop() else {
            // None of the changes was visible, so just tell the client how far it has got.
            write_progress(out, upto, self.ids);
            return Ok(());
        };

        // Only the last event of the batch gets an ID.
        out.reserve(
            events.iter().map(|event| event.len()).sum::<usize>() + last.len() + ID_BYTES_MAX,
        );
        for event in &events {
            out.extend_from_slice(event);
        }
        self.ids.begin_event(out, upto);
        out.extend_from_slice(&last);
        self.ids.end_event(out, upto);
        Ok(())
    }
}
