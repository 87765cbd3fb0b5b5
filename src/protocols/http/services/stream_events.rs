//! Encodes the `snapshot`, `delta` and `error` events of a [stream](super::stream) of services.
//! Clients that see the same content share the encoded event. A delta is cut out of the service's
//! [log](super::change_log).

use std::hash::Hash;
use std::slice;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::json;

use roost_cluster::blocking::SMALL_MAX;
use roost_cluster::node::RecentChange;
use roost_core::identity::{ClientNetwork, client_address};
use roost_core::registry::health_record_target;
use roost_core::tree::Tree;
use roost_core::types::{AclId, Code, Event, EventKind, Zxid, hash};
use roost_core::watch::{Change, ServiceName, UnreadChanges};

use super::change_log::ChangeLog;
use super::json::ServiceDelta;
use crate::http::watch::events::write_event;
use crate::http::{HttpServer, ServiceError};
use crate::http_server::{BUILD_MEMORY_FACTOR, BuildCost, CachedResponse};
use crate::services::discovery::delta::RecentChanges;
use crate::services::discovery::{Selection, ServiceView, view};

/// The first field of a `snapshot` that is the same for every client. Quotes within a JSON string
/// are escaped, so a service's name cannot contain this text.
const SHARED_FIELDS: &[u8] = br#","full":"#;

/// An event as clients share it.
#[derive(Clone)]
pub(crate) struct EncodedEvent {
    /// Empty if the service has not changed.
    pub(super) text: Bytes,
    /// The client's [position](position_after) once it has the event.
    pub(super) position: Option<Zxid>,
}

impl CachedResponse for EncodedEvent {
    fn bytes(&self) -> usize {
        self.text.len()
    }
}

/// The next event about one service for one client.
#[derive(Clone)]
pub(super) struct ServiceEvent {
    pub(super) tree: Arc<Tree>,
    pub(super) authority: Arc<[AclId]>,
    /// A hash of what the client can see of the service.
    pub(super) visibility: u64,
    pub(super) selection: Arc<Selection>,
    /// The zxid up to which the client has the service's changes, if it has its list.
    pub(super) since: Option<Zxid>,
    /// The zxid up to which the event covers them.
    pub(super) to: Zxid,
}

impl ServiceEvent {
    /// Writes the service's first event after the start or a reset of the stream, and returns the
    /// client's new [position](position_after). Writes nothing if `past` shows that the service has
    /// not changed. Fails if the node has no memory for the list.
    pub(super) async fn write_first(
        &self,
        server: &HttpServer,
        past: Option<&RecentChanges>,
        out: &mut Vec<u8>,
    ) -> Result<Option<Zxid>, ServiceError> {
        let (position, key, items) = {
            let selection = Selection::clone(&self.selection);
            let service = ServiceView::for_subscriber(&self.tree, &self.authority, selection);
            let position = position_after(&service, self.to);
            match &service {
                Ok(service) if self.since.is_none() || past.is_none() => {
                    (position, (self.request_hash(()), service.version()), service.entry_count())
                }
                _ => {
                    out.extend_from_slice(&self.encode_from_tree(service, past).text);
                    return Ok(position);
                }
            }
        };

        let list = match server.0.service_events.get(key) {
            Some(list) => list,
            None => {
                let selections = slice::from_ref(&*self.selection);
                let bytes = view::estimate_large_response_bytes(&self.tree, selections);
                let cost = BuildCost { items, bytes: bytes * BUILD_MEMORY_FACTOR };
                let encode = |event: &ServiceEvent, _: &HttpServer| {
                    event.encode_from_tree(event.view(), None)
                };
                self.clone().build(server, key, cost, encode).await?
            }
        };

        // The cached event has the `from` and `to` of the client that it was built for.
        let mut own = Vec::new();
        write_event(
            &mut own,
            "snapshot",
            &ServiceDelta::empty(&self.selection, self.since, self.to),
        );
        out.extend_from_slice(&own[..shared_fields_offset(&own)]);
        out.extend_from_slice(&list.text[shared_fields_offset(&list.text)..]);
        Ok(position)
    }

    /// Returns the event for the changes that the client lacks. Returns `None` if the node no
    /// longer retains them, and fails if it has no memory for them.
    pub(super) async fn for_changes(
        self,
        server: &HttpServer,
        unread: &UnreadChanges,
    ) -> Result<Option<EncodedEvent>, ServiceError> {
        let key = (self.request_hash((self.since, unread.first)), unread.last.0);
        if let Some(event) = server.0.service_events.get(key) {
            return Ok(Some(event));
        }
        let Some(update) = self.plan_log_update(server, unread) else { return Ok(None) };

        // The watch hub limits how far a stream can fall behind, so a delta needs no reservation.
        let cost = BuildCost { items: update.events().count().max(unread.count), bytes: 0 };
        let unread = unread.clone();
        let encode = move |event: &ServiceEvent, server: &HttpServer| {
            event.encode_from_log(server, update, &unread)
        };
        self.build(server, key, cost, encode).await.map(Some)
    }

    /// Finds the service's log, and the transactions with which it covers `unread`.
    fn plan_log_update(&self, server: &HttpServer, unread: &UnreadChanges) -> Option<LogUpdate> {
        let names = Vec::from_iter(self.selection.watched_names());
        let plan = |log: ChangeLog| {
            let missing = server.node().watching().service_changes(&names, log.upto(), unread.last);
            Some((log, missing?))
        };

        // A stream on another thread may have taken the log past this one's state.
        let is_useful = |log: &ChangeLog| {
            log.reaches_back_to(unread.first)
                && (unread.oldest_needed..=unread.last).contains(&log.upto())
        };
        let cached = server.0.change_logs.get(self.log_key()).filter(is_useful);
        let (log, missing) =
            cached.and_then(plan).or_else(|| plan(ChangeLog::starting_at(unread.first)))?;
        Some(LogUpdate { log, names, missing })
    }

    /// Brings the log up to date, and cuts the event out of it.
    fn encode_from_log(
        &self,
        server: &HttpServer,
        update: LogUpdate,
        unread: &UnreadChanges,
    ) -> EncodedEvent {
        let changes = self.changed_registrations(&update);
        let mut log = update.log;

        if log.upto() < unread.last {
            match self.view() {
                Ok(service) => log.extend(Some(&service), changes, unread.last),
                Err(err) if err.has_code(Code::NoNode) || changes.is_empty() => {
                    log.extend(None, changes, unread.last);
                }
                Err(_) => return self.encode_denial(),
            }
            log.drop_before(unread.oldest_needed);
            server.0.change_logs.insert(self.log_key(), log.clone());
        }

        if log.last_change < unread.first {
            return EncodedEvent { text: Bytes::new(), position: self.since };
        }
        let position = log.version.map_or(log.last_change, |(revision, _)| revision);
        let delta = ServiceDelta::from_log(&self.selection, self.since, &log, unread.first);
        self.encode_delta(delta, Some(position))
    }

    /// Returns the registrations of the service that have changed since the end of its log.
    ///
    /// The result must not depend on this client, because others read the same log. A stream whose
    /// own changes were in a list that it could not read is reset before it gets here.
    fn changed_registrations(&self, update: &LogUpdate) -> Vec<RecentChange> {
        let layouts = self.tree.layouts();
        let registration = |(zxid, event): (Zxid, &Event)| {
            // A health record counts as its instance, and is only deleted together with it.
            let path = match health_record_target(event.path.as_str()) {
                Some(_) if event.kind == EventKind::Deleted => return None,
                Some(instance) => instance,
                None => event.path.clone(),
            };

            let (list, _) = layouts.entry_at(&path)?;
            let is_wanted = self.selection.includes_list(&list);
            is_wanted.then_some(RecentChange { zxid, path, is_silent: event.is_silent })
        };

        update.events().filter_map(registration).collect()
    }

    fn view(&self) -> ServiceResult<'_> {
        ServiceView::new(&self.tree, &self.authority, Selection::clone(&self.selection))
    }

    /// Returns a hash of `request` that clients share only if they see the same of the service.
    fn request_hash(&self, request: impl Hash) -> u64 {
        hash(&(&self.selection, request, self.visibility, self.tree.mode().is_strict()))
    }

    /// Identifies the service's log in the cache. New permissions start a new log.
    fn log_key(&self) -> (u64, u64) {
        (self.request_hash(()), self.tree.last_permission_change().0)
    }

    /// Encodes an event with `encode`, and caches it. A large one waits for the client's turn.
    async fn build(
        self,
        server: &HttpServer,
        key: (u64, u64),
        cost: BuildCost,
        encode: impl FnOnce(&ServiceEvent, &HttpServer) -> EncodedEvent + Send + 'static,
    ) -> Result<EncodedEvent, ServiceError> {
        let cache = &server.0.service_events;
        if cost.items <= SMALL_MAX {
            return Ok(cache.insert(key, encode(&self, server)));
        }

        let network = ClientNetwork::parse_lossy(client_address(&self.authority));
        let owner = server.clone();
        let encode = Box::new(move || encode(&self, &owner));
        // Box the future, because every stream would have to carry it.
        Box::pin(cache.clone().build_for_stream(
            (server.node().clone(), network),
            key,
            cost,
            encode,
        ))
        .await
    }

    /// Encodes the complete list from the tree, or else the changes in `past`.
    fn encode_from_tree(
        &self,
        service: ServiceResult<'_>,
        past: Option<&RecentChanges>,
    ) -> EncodedEvent {
        let delta = match &service {
            Ok(service) => ServiceDelta::new(service, self.since, past, self.to),
            Err(err) if err.has_code(Code::NoNode) => {
                ServiceDelta::empty(&self.selection, self.since, self.to)
            }
            Err(_) => return self.encode_denial(),
        };
        self.encode_delta(delta, position_after(&service, self.to))
    }

    /// Encodes the event for `delta`, which is empty if the service has not changed.
    fn encode_delta(&self, delta: ServiceDelta<'_>, position: Option<Zxid>) -> EncodedEvent {
        let mut out = Vec::new();
        if !delta.is_empty() {
            let name = if delta.full { "snapshot" } else { "delta" };
            write_event(&mut out, name, &delta.in_mode(self.tree.mode()));
        }

        // The cache counts an event by its length.
        out.shrink_to_fit();
        EncodedEvent { text: out.into(), position }
    }

    /// Encodes the event for a client that may not read the service.
    fn encode_denial(&self) -> EncodedEvent {
        let Selection { service, namespace, .. } = &*self.selection;
        let code = Code::NoAuth.name();
        let error = json!({ "service": service, "namespace": namespace, "code": code });

        let mut out = Vec::new();
        write_event(&mut out, "error", &error);
        EncodedEvent { text: out.into(), position: None }
    }
}

/// A log, and the transactions that it lacks.
struct LogUpdate {
    log: ChangeLog,
    /// The names under which the service's instances are registered.
    names: Vec<ServiceName>,
    missing: Vec<Arc<Change>>,
}

impl LogUpdate {
    /// Iterates over the service's own events in the missing transactions. Others, such as those of
    /// plain etcd keys, must not be revealed.
    fn events(&self) -> impl Iterator<Item = (Zxid, &Event)> {
        self.missing.iter().flat_map(|change| {
            let events = self.names.iter().flat_map(|name| change.events_of(name));
            events.map(|event| (change.zxid(), event))
        })
    }
}

fn shared_fields_offset(snapshot: &[u8]) -> usize {
    let mut windows = snapshot.windows(SHARED_FIELDS.len());
    windows.position(|window| window == SHARED_FIELDS).expect("every snapshot has the field")
}

type ServiceResult<'a> = Result<ServiceView<'a>, ServiceError>;

/// Returns the zxid up to which a client has a service's changes, after an event that covers them
/// up to `to`. Returns `None` if the client may not watch the service.
///
/// This is the service's last change rather than `to`, so that clients that started at different
/// zxids converge, and can share later events.
fn position_after(service: &ServiceResult<'_>, to: Zxid) -> Option<Zxid> {
    match service {
        Ok(service) => Some(service.revision_and_checksum(true).0),
        Err(err) => err.has_code(Code::NoNode).then_some(to),
    }
}
