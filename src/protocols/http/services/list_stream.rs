//! Streams the complete list of a service, in the format of a plain read: once immediately, and
//! again when it has changed. This is for clients that do not merge deltas. The `stream` module
//! sends only the changes.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;

use roost_core::identity::{ClientNetwork, client_address};
use roost_core::limits::STREAM_SILENCE_MS_MAX;
use roost_core::tree::Tree;
use roost_core::types::{Zxid, hash};

use super::json::{ServiceBody, service_body};
use crate::http::watch::event_ids::IdStyle;
use crate::http::watch::events::{
    EventSource, append_json, retry_field, write_event, write_progress,
};
use crate::http::watch::staleness::Staleness;
use crate::http::{Accept, Caller, HttpResult, HttpServer, ServiceError};
use crate::http_server::{BUILD_MEMORY_FACTOR, BuildCost, CachedResponse};
use crate::services::discovery::{Selection, ServiceSubscriber, ServiceView, view};

/// The minimum interval between two lists that report changes. A change after a longer pause is
/// sent at once.
pub(crate) const LIST_INTERVAL: Duration = Duration::from_millis(250);

/// Returns whether the `Accept` header asks for an event stream.
pub(super) fn wants_events(Accept(accepted): &Accept) -> bool {
    let accepted = accepted.iter().filter_map(|kinds| kinds.to_str().ok());
    let kinds = accepted.flat_map(|kinds| kinds.split(','));
    let names = kinds.map(|kind| kind.split(';').next().unwrap_or_default().trim());
    let names: Vec<&str> = names.collect();

    let has = |name: &str| names.iter().any(|known| known.eq_ignore_ascii_case(name));
    // Generated clients accept every content type in the OpenAPI document, but expect a single
    // response.
    has("text/event-stream") && !has("application/json")
}

pub(super) fn open_stream(
    server: &HttpServer,
    caller: Caller,
    staleness: Staleness,
    selection: Selection,
    healthy_only: bool,
) -> HttpResult {
    let mut subscriber = ServiceSubscriber::new(server.node(), caller, LIST_INTERVAL);
    subscriber.add(selection.clone())?;
    let stream =
        ListStream { server: server.clone(), subscriber, selection, healthy_only, sent: None };
    Ok(staleness.stream(retry_field(), stream))
}

/// The event source of a list stream. It builds the next list only after the client has read the
/// previous one, and always from the latest state.
struct ListStream {
    server: HttpServer,
    subscriber: ServiceSubscriber,
    selection: Selection,
    healthy_only: bool,
    /// The cache key of the last list: a hash of what the client could see, and the zxid.
    sent: Option<(u64, u64)>,
}

/// An encoded list. It also serves the streams that are waiting for an earlier state, so one build
/// is enough for all of them, however often the service has changed meanwhile.
#[derive(Clone)]
pub(crate) struct ListEvent {
    zxid: Zxid,
    text: Bytes,
}

impl ListEvent {
    /// Encodes the list in `tree`. `service` is `None` if it does not exist.
    fn new<'a>(
        tree: &Tree,
        (service, selection): (Option<&'a ServiceView<'a>>, &Selection),
        healthy_only: bool,
    ) -> ListEvent {
        let zxid = tree.zxid();
        let mut text = b"data: ".to_vec();
        match service {
            Some(service) => append_json(&mut text, &service_body(service, healthy_only, zxid.0)),
            None => append_json(&mut text, &ServiceBody::empty(selection, zxid.0)),
        }
        text.extend_from_slice(b"\n\n");
        IdStyle::Zxid.end_event(&mut text, zxid);
        ListEvent { zxid, text: text.into() }
    }
}

impl CachedResponse for ListEvent {
    fn bytes(&self) -> usize {
        self.text.len()
    }

    fn supersedes(&self, zxid: u64) -> bool {
        self.zxid.0 >= zxid
    }
}

impl EventSource for ListStream {
    async fn write(&mut self, out: &mut Vec<u8>) -> bool {
        let idle_timeout = Duration::from_millis(STREAM_SILENCE_MS_MAX);
        let result = match self.subscriber.next(idle_timeout).await {
            Some(Ok(update)) if update.topics.is_empty() => {
                write_progress(out, update.upto, IdStyle::Zxid);
                Ok(())
            }
            Some(Ok(update)) => self.write_list(update.tree, out).await,
            Some(Err(err)) => Err(err),
            None => return false,
        };

        // Report the error and end the stream. For example, the client may have lost access to the
        // list.
        let Err(err) = result else { return true };
        let code = err.details().name;
        write_event(out, "error", &json!({ "code": code, "message": err.into_message() }));
        false
    }
}

impl ListStream {
    /// Writes the service's list as of `tree` or later. It is encoded once and shared by all
    /// clients that see the same content.
    async fn write_list(&mut self, tree: Arc<Tree>, out: &mut Vec<u8>) -> Result<(), ServiceError> {
        // Check that the client may still read the service.
        self.subscriber.view(&tree, &self.selection)?;

        // A later list only stands in for this one if no permissions have changed in between.
        let visibility = tree.visibility(self.subscriber.authority(), &self.selection.namespace);
        let permissions = (visibility, tree.last_permission_change());
        let request = hash(&(&self.selection, self.healthy_only, permissions));
        let zxid = tree.zxid();
        let key = (request, zxid.0);
        if self.sent == Some(key) {
            return Ok(());
        }

        let event = match self.server.0.list_events.get(key) {
            Some(event) => event,
            // Box the future, because every stream would have to carry it.
            None => Box::pin(self.build_event(tree, key)).await?,
        };

        if event.zxid > zxid {
            self.subscriber.forget_state(&self.selection);
        }
        self.sent = Some((request, event.zxid.0));
        out.extend_from_slice(&event.text);
        Ok(())
    }

    /// Waits for the client's turn, and encodes the list that is the latest by then.
    async fn build_event(
        &self,
        tree: Arc<Tree>,
        key: (u64, u64),
    ) -> Result<ListEvent, ServiceError> {
        let node = self.server.node().clone();
        let authority = self.subscriber.authority().to_vec();
        let (selection, healthy_only) = (self.selection.clone(), self.healthy_only);

        let client = (node.clone(), ClientNetwork::parse_lossy(client_address(&authority)));
        let cost = BuildCost {
            items: view::counts(&tree, &authority, &selection).instances,
            bytes: view::estimate_large_response_bytes(&tree, slice::from_ref(&selection))
                * BUILD_MEMORY_FACTOR,
        };

        let encode = move || {
            let latest = node.local();
            let view = |tree| ServiceView::for_subscriber(tree, &authority, selection.clone()).ok();

            // If the service is gone or the permissions differ, the next update reports that.
            let permissions = |tree: &Tree| {
                (tree.visibility(&authority, &selection.namespace), tree.last_permission_change())
            };
            let has_same_rules = permissions(&latest) == permissions(&tree);
            let (tree, service) = match view(&latest).filter(|_| has_same_rules) {
                Some(service) => (&latest, Some(service)),
                None => (&tree, view(&tree)),
            };
            ListEvent::new(tree, (service.as_ref(), &selection), healthy_only)
        };
        let cache = self.server.0.list_events.clone();
        cache.build_for_stream(client, key, cost, Box::new(encode)).await
    }
}
