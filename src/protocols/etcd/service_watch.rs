//! A watch on the keys that expose a service's instances, such as `roost/shop/`.
//!
//! These keys are derived from the current state, so events are the differences between two
//! states. A watch that resumes does not know the earlier state. If the service has changed, it
//! sends a put for every current instance, and a deletion for every other key that the client may
//! have.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use tokio_util::task::AbortOnDropHandle;

use roost_cluster::node::ClientMeter;
use roost_core::access::Right;
use roost_core::registry::Category;
use roost_core::tree::Tree;
use roost_core::types::{KeyRange, ZnodePath, Zxid};
use roost_net::panics::for_one_client;

use super::calls::EtcdClient;
use super::error::service_error_status;
use super::events::{PUT, WatchUpdate, delete_event, event_zxid};
use super::messages::{Event, KeyValue, WatchCreateRequest};
use super::services::{RequestedKeys, ServiceSnapshot, instance_key};
use super::{EtcdServer, revision};
use crate::http_server::grpc::{Code, Status};
use crate::services::{Caller, Selection, ServiceSubscriber, ServiceView};

/// Changes within this time are sent in one response.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct ServiceWatch {
    server: EtcdServer,
    caller: Caller,
    selection: Selection,
    range: KeyRange,
    wants_prev_kv: bool,
    subscriber: ServiceSubscriber,
    /// Whether the subscriber has reported a change that has not been read yet.
    has_unread_change: bool,
    /// The keys as the client knows them, or `None` until the service has been read once.
    known: Option<RequestedKeys>,
    /// The watch has reported all events up to this zxid.
    upto: Zxid,
}

impl ServiceWatch {
    /// Creates a watch that continues after `upto`. Fails if the client may not watch the service,
    /// or if the client or the node has too many watches.
    pub(super) fn new(
        client: &EtcdClient,
        service: &str,
        request: WatchCreateRequest,
        range: KeyRange,
        upto: Zxid,
    ) -> Result<ServiceWatch, Status> {
        let caller = client.caller();
        let selection = Selection::new("", service);
        let mut subscriber =
            ServiceSubscriber::new(client.node(), caller.for_next_request(), BATCH_INTERVAL);
        subscriber.add(selection.clone()).map_err(service_error_status)?;

        Ok(ServiceWatch {
            server: client.server.clone(),
            caller,
            selection,
            range,
            wants_prev_kv: request.prev_kv,
            subscriber,
            has_unread_change: false,
            known: None,
            upto,
        })
    }

    /// Reads the state from which the watch starts, unless the client resumes from an earlier one.
    /// A `start_revision` of 0 means the current state. Returns the zxid after which events follow.
    pub(super) async fn start(&mut self, start_revision: i64) -> Result<Zxid, Status> {
        let keys = self
            .server
            .read_service_keys(&self.caller, &self.selection.service, &self.range)
            .await?;
        if start_revision == 0 || revision(keys.zxid) < start_revision {
            self.known = Some(keys.kvs);
            self.upto = keys.zxid;
        }
        Ok(self.upto)
    }

    /// Waits for changes. Returns `None` if the client must open a new stream. Cancel safe.
    pub(super) async fn next(&mut self, wait: Duration) -> Option<WatchUpdate> {
        if self.known.is_none() {
            self.server.0.node.watching().wait_for_changes_after(Some(self.upto)).await;
        }

        if !self.has_unread_change {
            let update = self.subscriber.next(wait).await?.ok()?;
            if update.topics.is_empty() {
                self.upto = self.upto.max(update.upto);
                return Some(WatchUpdate::Idle(self.upto));
            }
            self.has_unread_change = true;
        }

        let result = self.read_keys().await?;
        self.has_unread_change = false;
        let keys = match result {
            Ok(keys) => keys,
            Err(status) if status.code == Code::Unavailable => return None,
            Err(_) => return Some(WatchUpdate::Denied),
        };

        // A change without a revision of its own gets the service's revision if that is new to the
        // client, and the current zxid otherwise.
        let fallback = if keys.changed > self.upto { keys.changed } else { keys.zxid };
        let events = match &self.known {
            Some(known) => Some(self.diff(known, &keys.kvs, fallback)),
            None => self.resume(&keys.kvs, keys.changed, fallback),
        };

        self.known = Some(keys.kvs);
        self.upto = self.upto.max(keys.zxid);
        Some(match events {
            Some(events) => WatchUpdate::Events(events, self.upto),
            None => WatchUpdate::Compacted(self.upto),
        })
    }

    /// Reads the current keys. Returns `None` if the read has panicked, or the node is stopping.
    ///
    /// A stream does not poll its watches while it handles a request, or while its client does not
    /// read. If the catalogue's fair lock passed to such a watch, nobody else could get it. A read
    /// that has to wait therefore gets a task of its own.
    async fn read_keys(&mut self) -> Option<Result<ServiceSnapshot, Status>> {
        let ServiceWatch { server, caller, selection: Selection { service, .. }, range, .. } = self;
        if let Some(result) = server.read_service_keys(caller, service, range).now_or_never() {
            return Some(result);
        }

        let mut meter = ClientMeter::new(server.0.node.clone(), caller.client_network());
        let (server, caller) = (server.clone(), caller.clone());
        let (service, range) = (service.clone(), range.clone());
        let task = tokio::spawn(for_one_client(async move {
            meter.run(server.read_service_keys(&caller, &service, &range).boxed()).await
        }));
        AbortOnDropHandle::new(task).await.ok()
    }

    /// Returns a redundant event if a client at `position` could no longer resume.
    pub(super) fn refresh_position(&self, position: Zxid) -> Option<Event> {
        let tree = self.server.0.node.local();
        let service = &self.selection.service;
        let applications = self.selection.clone().resolve(&tree).applications;
        let can_resume = [service]
            .into_iter()
            .chain(&applications)
            .all(|name| tree.knows_service_removals(name, position));
        // If the current position is no better, the cluster does not record removals yet.
        if can_resume || position >= self.upto || !tree.knows_service_removals(service, self.upto) {
            return None;
        }

        let Some(kv) = self.known.as_ref()?.iter().next() else {
            return Some(delete_event(self.upto, Bytes::copy_from_slice(&self.range.key)));
        };
        let prev_kv = Some(kv.clone()).filter(|_| self.wants_prev_kv);
        let kv = KeyValue { mod_revision: revision(self.upto), ..kv.clone() };
        Some(Event { r#type: PUT, kv: Some(kv), prev_kv })
    }

    /// Returns the events that turn the `known` keys into the `current` ones.
    fn diff(&self, known: &RequestedKeys, current: &RequestedKeys, fallback: Zxid) -> Vec<Event> {
        let changes = current.changes_since(known);
        let deleted =
            changes.values().filter_map(|&[before, after]| before.filter(|_| after.is_none()));
        let written = changes.values().filter_map(|&[_, after]| after);
        let mut events = self.make_events(deleted.map(|kv| kv.key.clone()), written, fallback);

        if self.wants_prev_kv {
            for event in &mut events {
                let change = event.kv.as_ref().and_then(|kv| changes.get(&kv.key[..]));
                event.prev_kv = change.and_then(|&[before, _]| before).cloned();
            }
        }
        events
    }

    /// Builds delete and put events, sorted by revision. All revisions are greater than
    /// `self.upto`.
    fn make_events<'a>(
        &self,
        deleted: impl Iterator<Item = Bytes>,
        written: impl Iterator<Item = &'a KeyValue>,
        fallback: Zxid,
    ) -> Vec<Event> {
        let puts: Vec<Event> =
            written.map(|kv| Event { r#type: PUT, kv: Some(kv.clone()), prev_kv: None }).collect();

        // A client resumes after the last event that it has received. Events whose true revision is
        // unknown therefore come first, where an interrupted stream cannot skip them.
        let new_revisions = puts.iter().map(event_zxid).filter(|zxid| *zxid > self.upto);
        let first = new_revisions.fold(fallback, Zxid::min);

        let mut events: Vec<Event> = deleted.map(|key| delete_event(first, key)).collect();
        events.extend(puts);
        for kv in events.iter_mut().filter_map(|event| event.kv.as_mut()) {
            kv.mod_revision = kv.mod_revision.max(revision(first));
        }
        events.sort_by_key(event_zxid);
        events
    }

    /// Returns the first events of a resumed watch, or `None` if they cannot be determined.
    /// `changed` is the zxid of the latest change to the service's current instance lists.
    fn resume(&self, current: &RequestedKeys, changed: Zxid, fallback: Zxid) -> Option<Vec<Event>> {
        let tree = self.server.0.node.local();
        let (mut paths, is_complete) = self.recorded_removals(&tree);
        if !is_complete {
            match self.retained_removals(&tree) {
                Some(retained) => paths.extend(retained),
                None if paths.is_empty() && self.predates_recording(&tree, changed) => {}
                None => return None,
            }
        }

        if paths.is_empty() && changed <= self.upto {
            return Some(Vec::new());
        }
        if self.wants_prev_kv {
            return None;
        }

        // An instance that still exists may no longer be routable, and then its key must be deleted
        // too.
        paths.extend(self.older_instances(&tree, self.selection.clone()));
        let current: BTreeMap<&[u8], &KeyValue> =
            current.iter().map(|kv| (&kv.key[..], kv)).collect();
        let deleted = paths
            .iter()
            .filter(|path| tree.may_in_service(&self.caller.authority, path.as_str(), Right::Read))
            .map(|path| instance_key(&self.selection.service, path.as_str()))
            .filter(|key| self.range.contains(key) && !current.contains_key(&key[..]));
        Some(self.make_events(deleted, current.values().copied(), fallback))
    }

    /// Returns the instances that the tree knows to have left the service, and whether that list
    /// is complete.
    fn recorded_removals(&self, tree: &Tree) -> (BTreeSet<ZnodePath>, bool) {
        let service = &self.selection.service;
        let removals = tree.service_removals(service, self.upto);
        let mut paths = BTreeSet::from_iter(removals.instances);
        let mut is_complete = tree.knows_service_removals(service, self.upto);

        // A Dubbo interface also includes the instances of the applications that provide it.
        let applications = self.selection.clone().resolve(tree).applications;
        for application in applications.iter().chain(&removals.applications) {
            paths.extend(tree.service_removals(application, self.upto).instances);
            is_complete &= tree.knows_service_removals(application, self.upto);
        }
        for application in &removals.applications {
            paths.extend(self.older_instances(tree, Selection::new("", application)));
        }
        (paths, is_complete)
    }

    /// Returns the instances that were changed or deleted in this node's retained transactions.
    /// Returns `None` if those transactions do not reveal which instances the service used to have.
    fn retained_removals(&self, tree: &Tree) -> Option<Vec<ZnodePath>> {
        let (start, changes) =
            self.server.0.node.watching().retained_changes(self.upto, tree.zxid());
        if start > self.upto {
            return None;
        }

        let selection = self.selection.clone().resolve(tree);
        let mut paths = Vec::new();
        for event in changes.iter().flat_map(|change| change.events()) {
            if selection.membership_depends_on(&event.path) {
                return None;
            }
            if tree
                .layouts()
                .list_for_event(event)
                .is_some_and(|list| selection.includes_list(&list))
            {
                paths.push(event.path.clone());
            }
        }
        Some(paths)
    }

    /// Returns whether the watch's position predates the upgrade that started recording removals,
    /// and the service appears unchanged since. Cancelling such watches would stop every resolver
    /// during that upgrade.
    fn predates_recording(&self, tree: &Tree, changed: Zxid) -> bool {
        let exists = changed != Zxid(0);
        exists
            && changed <= self.upto
            && !tree.has_forgotten_service_removals(&self.selection.service, self.upto)
    }

    /// Returns the current instances of a service that already existed at the client's position.
    fn older_instances(&self, tree: &Tree, selection: Selection) -> Vec<ZnodePath> {
        let Ok(view) = ServiceView::new(tree, &self.caller.authority, selection) else {
            return Vec::new();
        };
        view.all_entries(Category::is_instances)
            .filter(|entry| entry.stat().czxid <= self.upto)
            .map(|entry| entry.path.clone())
            .collect()
    }
}
