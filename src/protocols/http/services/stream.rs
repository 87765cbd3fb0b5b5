//! A single stream for many services: first each service's list, then the changes to it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use utoipa::ToSchema;

use roost_cluster::node::{Consistency, Delivery, Recent, ResetReason, Subscription};
use roost_core::access::Right;
use roost_core::limits::{STREAM_SERVICES_MAX, STREAM_SILENCE_MS_MAX};
use roost_core::registry::{Layouts, List, noted_at};
use roost_core::tree::{Tree, permits};
use roost_core::types::{AclId, Code, EventKind, Perms, Zxid, hash};
use roost_core::watch::Message;

use super::json::ServiceDelta;
use crate::http::events::{EventSource, events_of, put, write_event, write_progress, write_reset};
use crate::http::long_reads::UnreadAnswer;
use crate::http::{Caller, HttpResult, HttpServer, Json, LastEventId, ServiceError, in_range};
use crate::services::discovery::delta::{Past, describes_layout, tells_whose};
use crate::services::discovery::{Selection, ServiceView, layouts, view};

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
    since: Option<u64>,
}

/// Watches the instances of several services on a single event stream.
///
/// The services do not have to exist yet. The stream starts with a `snapshot` event for each
/// service or, if you sent `since`, with a `delta` event if anything has changed. Their data is
/// `{"service", "namespace", "to", "upsert", "unparsable", "remove", "silent", "revision",
/// "sign"}`. A `reset` event is followed by complete lists. An `error` event means that you may no
/// longer read a service.
///
/// - Each registration is listed separately, even if several have the same address. A slow reader
///   receives several changes as one delta.
/// - Only the last event of a batch has an `id`. To resume, repeat the request with that `id` in
///   `Last-Event-ID`. Never use a zxid from another cluster.
/// - Changing an ACL does not produce an event.
#[utoipa::path(post, path = "/v1/watch", tag = "services", request_body = WatchServices,
    params(("Last-Event-ID" = Option<u64>, Header, description = "The last received zxid. For all services, it takes precedence over `since`")),
    responses((status = 200, description = "Events `snapshot`, `delta`, `reset`, `error` and `progress`",
        body = String, content_type = "text/event-stream")))]
pub(crate) async fn watch_services(
    server: HttpServer,
    caller: Caller,
    LastEventId(last_event_id): LastEventId,
    Json(body): Json<WatchServices>,
) -> HttpResult {
    in_range("the number of services", body.services.len(), 1..=STREAM_SERVICES_MAX)?;

    let newest = body.services.iter().filter_map(|service| last_event_id.or(service.since)).max();
    if newest.is_some_and(|since| Zxid(since) > server.node().local().zxid()) {
        // The client has seen a newer state than this node has. Catch up first, so that the client
        // never goes back in time.
        server.node().read(Consistency::Linearizable, Zxid(0)).await?;
    }

    let tree = server.node().local();
    let mut services = Vec::with_capacity(body.services.len());
    let mut watched = vec![layouts()];
    let mut lists = Vec::new();
    for WatchedService { name, namespace, since } in body.services {
        let selection = Selection::of(&namespace, &name).resolved(&tree);
        view::admit_follower(server.node(), &caller, &tree, &selection, Right::Follow)?;
        // Reject a name that is invalid in every layout, because it could never have instances.
        tree.layouts().instance_lists(&namespace, &name)?;
        watched.extend(selection.watched());
        lists.extend(selection.lists(&tree).into_iter().map(|(path, _)| path));
        match ServiceView::of(&tree, &caller.authority, selection.clone()) {
            Err(err) if !err.is(Code::NoNode) => return Err(err),
            _ => services.push((selection, last_event_id.or(since).map(Zxid))),
        }
    }

    // If the client has seen every service before, the changes since then are delivered like new
    // ones.
    let all_seen = services.iter().map(|(_, since)| *since).collect::<Option<Vec<Zxid>>>();
    let resume_from = all_seen.and_then(|zxids| zxids.into_iter().min());
    let subscription =
        server.node().subscribe_by_snapshot(watched, &lists, resume_from, caller.turn())?;
    let subscription = subscription.of(&caller.authority)?;

    let stream = Stream {
        server: server.clone(),
        subscription,
        authority: Arc::from(caller.authority),
        services,
        layouts: tree.layouts().clone(),
        is_described: false,
        has_begun: false,
        unsent: None,
        changed: Vec::new(),
    };
    Ok(events_of(Vec::new(), stream, server.stop().clone()))
}

/// The event source of a multi-service stream. It consumes changes only as fast as the client
/// reads.
struct Stream {
    server: HttpServer,
    subscription: Subscription,
    authority: Arc<[AclId]>,
    /// The watched services, each with the zxid up to which the client has its changes.
    services: Vec<(Selection, Option<Zxid>)>,
    /// The layouts that the subscription's watches were derived from.
    layouts: Layouts,
    /// Whether the stream has sent an instance in a custom layout, which a `layout` policy defines.
    is_described: bool,
    /// Whether the initial events have been started.
    has_begun: bool,

    /// The initial events that remain to be sent, at the start or after a reset.
    unsent: Option<UnreadAnswer<Unsent>>,
    /// The registrations that have changed since the last event.
    changed: Vec<Recent>,
}

/// Services that remain to be sent from one version of the tree, one event at a time.
struct Unsent {
    tree: Arc<Tree>,

    /// Indexes into the stream's `services`.
    services: VecDeque<usize>,
    /// The changes since the client's oldest `since`, or `None` if they are not known.
    past: Option<Past>,
}

impl EventSource for Stream {
    async fn write(&mut self, out: &mut Vec<u8>) -> bool {
        if let Some(mut pending) = self.unsent.take() {
            // A client that reads too slowly is disconnected. It reconnects and resumes.
            let Ok(has_more) = pending.write(|unsent| self.send(unsent, out)) else { return false };
            self.unsent = has_more.then_some(pending);
            return true;
        }

        let wait = Duration::from_millis(STREAM_SILENCE_MS_MAX);
        let Some(delivery) = self.subscription.next(wait).await else { return false };
        if !self.is_permitted() {
            // The client learns the reason when it reconnects.
            return false;
        }

        match delivery {
            Delivery::Snapshot { tree, reset } => return self.begin(tree, reset, out),
            Delivery::Messages { messages, upto, tree } => {
                let tree = tree.as_deref();
                if !self.note(&messages, tree) {
                    return false;
                }
                // Without a tree, more changes follow, and all of them are sent together.
                if let Some(tree) = tree {
                    self.write_changes(tree, upto, out).await;
                }
            }
            Delivery::Idle { upto } if self.has_begun => write_progress(out, upto),
            // Progress cannot be reported yet, so keep the connection alive with a comment.
            Delivery::Idle { .. } => put(out, format_args!(":\n\n")),
        }
        true
    }
}

impl Stream {
    /// Returns whether the client's current grants still allow it to watch all of the services.
    fn is_permitted(&self) -> bool {
        let tree = self.server.node().local();
        let is_denied = |(selection, _): &(Selection, Option<Zxid>)| {
            view::not_permitted(&tree, &self.authority, selection, Right::Follow).is_some()
        };
        !tree.access().are_logins_required() || !self.services.iter().any(is_denied)
    }

    /// Queues an event for every service in `tree`, at the start of the stream and after a reset.
    /// Returns `false` if the watches no longer cover the services, in which case the client must
    /// reconnect and resume.
    fn begin(&mut self, tree: Arc<Tree>, reset: Option<ResetReason>, out: &mut Vec<u8>) -> bool {
        let zxid = tree.zxid();
        let has_moved = |(selection, _): &(Selection, Option<Zxid>)| {
            selection.clone().resolved(&tree).applications != selection.applications
        };
        if self.services.iter().any(has_moved) || self.follow_layouts(&tree) {
            return false;
        }

        self.is_described |=
            self.services.iter().any(|(selection, _)| selection.is_described(&tree));
        self.has_begun = true;
        self.changed.clear();
        if reset.is_some() {
            for (_, since) in &mut self.services {
                *since = None;
            }
        }

        // Send deltas if the history reaches back far enough. Otherwise announce a reset.
        let oldest = self.services.iter().filter_map(|(_, since)| *since).min();
        let past = oldest.filter(|since| *since <= zxid).and_then(|since| {
            let is_instances = |list: &List<'_>| list.category.is_instances();
            Past::since(self.server.node(), &tree, since, is_instances)
        });
        let gap = match oldest {
            Some(since) if since > zxid => Some(ResetReason::NotReached),
            Some(_) if past.is_none() => Some(ResetReason::TooOld),
            _ => None,
        };
        if let Some(reason) = reset.or(gap) {
            write_reset(out, zxid, reason);
        }

        let services = (0..self.services.len()).collect();
        self.unsent = Some(UnreadAnswer::new(Unsent { tree, services, past }));
        true
    }

    /// Switches to the layouts of `tree`. Returns `true` if the watches may no longer cover the
    /// services: a `layout` policy has changed, and one of the services has or had instances in a
    /// custom layout.
    fn follow_layouts(&mut self, tree: &Tree) -> bool {
        if self.layouts == *tree.layouts() {
            return false;
        }
        self.layouts = tree.layouts().clone();
        self.is_described || self.services.iter().any(|(selection, _)| selection.is_described(tree))
    }

    /// Writes the event for the next pending service. Returns whether more services remain.
    fn send(&mut self, unsent: &mut Unsent, out: &mut Vec<u8>) -> bool {
        let next = unsent.services.pop_front().and_then(|index| self.services.get_mut(index));
        let Some((selection, since)) = next else { return false };
        let is_last = unsent.services.is_empty();
        let zxid = unsent.tree.zxid();

        let start = out.len();
        if is_last {
            // Only the last event has an ID. A client that disconnects earlier must not resume past
            // services that it has not received.
            put(out, format_args!("id: {zxid}\n"));
        }

        let after_id = out.len();
        let service = ServiceView::followed(&unsent.tree, &self.authority, selection.clone());
        let caught_up_to = known_after(&service, zxid);
        write_service(out, (service, selection), *since, unsent.past.as_ref(), zxid);
        *since = caught_up_to;

        // If the service has not changed, drop the ID line. The batch must still end with an ID.
        if out.len() == after_id {
            out.truncate(start);
        }
        if is_last && out.len() == start {
            write_progress(out, zxid);
        }
        !is_last
    }

    /// Records which registrations `messages` have changed. Returns `false` if the watches no
    /// longer cover the services.
    fn note(&mut self, messages: &[Message], tree: Option<&Tree>) -> bool {
        let current = self.server.node().local();
        let current = tree.unwrap_or(&current);

        for message in messages {
            for (_, event) in message.events() {
                if tells_whose(&event.path, current.layouts()) {
                    if describes_layout(&event.path) && !self.follow_layouts(current) {
                        continue;
                    }
                    return false;
                }

                // A system znode about an instance counts as a change to that instance.
                let instance_path = noted_at(event.path.as_str());
                if instance_path.is_some() && event.kind == EventKind::Deleted {
                    // These system znodes are deleted together with their instance.
                    continue;
                }

                let path = instance_path.unwrap_or_else(|| event.path.clone());
                let Some((list, _)) = current.layouts().entry_at(&path) else { continue };
                self.is_described |= current.layouts().read_since(list.layout) > Zxid(0);

                if permits(&event.parent_acl, &self.authority, Perms::READ) {
                    let zxid = message.change.zxid();
                    let is_silent = event.is_silent;
                    self.changed.push(Recent { zxid, path, is_silent });
                }
            }
        }
        true
    }

    /// Writes one event for each changed service. Clients that see the same content share the
    /// encoded event.
    async fn write_changes(&mut self, tree: &Tree, upto: Zxid, out: &mut Vec<u8>) {
        let past = Past { changes: std::mem::take(&mut self.changed), is_complete: true };
        let lists = past.changes.iter().filter_map(|change| {
            Some((tree.layouts().list_at(change.path.parent_str()?)?, change))
        });
        let lists: Vec<(List<'_>, &Recent)> = lists.collect();

        let mut events = Vec::new();
        for (selection, since) in &mut self.services {
            let of_service = lists.iter().filter(|(list, _)| selection.has(list));
            let changes: Vec<&Recent> = of_service.map(|(_, change)| *change).collect();
            let Some(to) = changes.iter().map(|change| change.zxid).max() else { continue };
            // Policies on subscriptions are not checked again: a new policy applies only to new
            // streams.
            let service = ServiceView::of(tree, &self.authority, selection.clone());
            let since = std::mem::replace(since, known_after(&service, to));

            let visibility = tree.visibility(&self.authority, &selection.namespace);
            let key = (hash(&(&*selection, since, visibility)), to.0);
            let encode = || {
                let mut event = Vec::new();
                let is_deleted = service.as_ref().is_err_and(|err| err.is(Code::NoNode));
                if is_deleted && since.is_some() {
                    let delta = ServiceDelta::end(selection, since, to, &changes);
                    write_event(&mut event, "delta", &delta);
                } else {
                    write_service(&mut event, (service, selection), since, Some(&past), to);
                }
                event.into()
            };

            let cache = &self.server.0.lists;
            events.push(match cache.get(key) {
                Some(event) => event,
                None => cache.make(key, past.changes.len(), encode).await,
            });
        }

        events.retain(|event| !event.is_empty());
        let Some(last) = events.pop() else {
            // None of the changes was visible, so just tell the client how far it has got.
            return write_progress(out, upto);
        };

        // Only the last event of the batch gets an ID.
        for event in &events {
            out.extend_from_slice(event);
        }
        put(out, format_args!("id: {upto}\n"));
        out.extend_from_slice(&last);
    }
}

type FollowedService<'a> = Result<ServiceView<'a>, ServiceError>;

/// Returns the zxid up to which a client has a service's changes, after an event that covers them
/// up to `to`. Returns `None` if the client may not watch the service.
///
/// This is the service's last change rather than `to`, so that clients that started at different
/// zxids converge, and can share later events.
fn known_after(service: &FollowedService<'_>, to: Zxid) -> Option<Zxid> {
    match service {
        Ok(service) => Some(service.state(true).0),
        Err(err) => err.is(Code::NoNode).then_some(to),
    }
}

/// Writes a service's event for a client that has its changes up to `since`. Writes nothing if it
/// has not changed.
fn write_service(
    out: &mut Vec<u8>,
    (service, selection): (FollowedService<'_>, &Selection),
    since: Option<Zxid>,
    past: Option<&Past>,
    to: Zxid,
) {
    match service {
        Ok(service) => {
            let delta = ServiceDelta::new(&service, since, past, to);
            if !delta.is_empty() {
                write_event(out, if delta.full { "snapshot" } else { "delta" }, &delta);
            }
        }
        Err(err) if err.is(Code::NoNode) => {
            write_event(out, "snapshot", &ServiceDelta::nothing(selection, since, to));
        }
        Err(_) => {
            let Selection { service, namespace, .. } = selection;
            let code = Code::NoAuth.name();
            let error = json!({ "service": service, "namespace": namespace, "code": code });
            write_event(out, "error", &error);
        }
    }
}
