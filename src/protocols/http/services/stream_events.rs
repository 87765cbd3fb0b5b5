//! Encodes the `snapshot`, `delta` and `error` events of a [stream](super::stream) of services.
//! Clients that see the same content share the encoded event.

use std::slice;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::json;

use roost_cluster::blocking::SMALL_MAX;
use roost_cluster::node::RecentChange;
use roost_core::identity::{ClientNetwork, client_address};
use roost_core::tree::Tree;
use roost_core::types::{AclId, Code, Zxid, hash};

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
                    (position, (self.request_hash(None), service.version()), service.entry_count())
                }
                _ => {
                    out.extend_from_slice(&self.encode(server, service, past).text);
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
                self.build(server, key, cost, None).await?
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

    /// Returns the event for `changes`, which are all changes to the service's registrations since
    /// the last event.
    pub(super) async fn for_changes(
        &self,
        server: &HttpServer,
        changes: Vec<RecentChange>,
    ) -> Result<EncodedEvent, ServiceError> {
        let key = (self.request_hash(self.since), self.to.0);
        if let Some(event) = server.0.service_events.get(key) {
            return Ok(event);
        }

        // The subscriber's mailbox limits the size of a delta, so it needs no reservation.
        let cost = BuildCost { items: changes.len(), bytes: 0 };
        let past = RecentChanges { changes, is_complete: true };
        self.build(server, key, cost, Some(past)).await
    }

    fn view(&self) -> ServiceResult<'_> {
        ServiceView::new(&self.tree, &self.authority, Selection::clone(&self.selection))
    }

    /// Identifies the deltas after `since` in the cache, or the complete list if that is `None`.
    fn request_hash(&self, since: Option<Zxid>) -> u64 {
        hash(&(&self.selection, since, self.visibility, self.tree.mode().is_strict()))
    }

    /// Encodes and caches the event. A large one waits for the client's turn.
    async fn build(
        &self,
        server: &HttpServer,
        key: (u64, u64),
        cost: BuildCost,
        past: Option<RecentChanges>,
    ) -> Result<EncodedEvent, ServiceError> {
        let cache = &server.0.service_events;
        if cost.items <= SMALL_MAX {
            return Ok(cache.insert(key, self.encode(server, self.view(), past.as_ref())));
        }

        let site = ClientNetwork::parse_lossy(client_address(&self.authority));
        let (event, owner) = (self.clone(), server.clone());
        let encode = Box::new(move || event.encode(&owner, event.view(), past.as_ref()));
        // Box the future, because every stream would have to carry it.
        Box::pin(cache.clone().build_for_stream((server.node().clone(), site), key, cost, encode))
            .await
    }

    /// Encodes the event, which is empty if the service has not changed.
    fn encode(
        &self,
        server: &HttpServer,
        service: ServiceResult<'_>,
        past: Option<&RecentChanges>,
    ) -> EncodedEvent {
        let (selection, since, to) = (&*self.selection, self.since, self.to);
        let position = position_after(&service, to);
        let mut out = Vec::new();

        // A complete list is cached as a whole.
        let providers = past.map(|_| &server.0.providers);
        let delta = match (&service, past) {
            (Ok(service), _) => ServiceDelta::new(service, since, past, to, providers),
            (Err(err), Some(past)) if err.has_code(Code::NoNode) && past.is_complete => {
                ServiceDelta::for_deleted_service(selection, since, to, &past.changes)
            }
            (Err(err), _) if err.has_code(Code::NoNode) => {
                ServiceDelta::empty(selection, since, to)
            }
            (Err(_), _) => {
                let Selection { service, namespace, .. } = selection;
                let code = Code::NoAuth.name();
                let error = json!({ "service": service, "namespace": namespace, "code": code });
                write_event(&mut out, "error", &error);
                return EncodedEvent { text: out.into(), position };
            }
        };

        if !delta.is_empty() {
            let name = if delta.full { "snapshot" } else { "delta" };
            write_event(&mut out, name, &delta.in_mode(self.tree.mode()));
        }

        // The cache counts an event by its length.
        out.shrink_to_fit();
        EncodedEvent { text: out.into(), position }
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
