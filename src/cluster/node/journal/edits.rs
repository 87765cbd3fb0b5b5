//! Remembers who changed which value, and what the value was before.
//!
//! An *edit* creates, overwrites or deletes a persistent znode that holds a client's own data: a
//! ZooKeeper znode, an etcd or Consul key, or a Nacos configuration entry. Edits are derived from
//! the events of a transaction, so a protocol does nothing to have its writes recorded.
//!
//! The edits of high-volume writers (see [`budget`](super::budget)) have a ring of their own, so
//! that they cannot evict the edits that people made.

use std::collections::HashMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use roost_core::codec;
use roost_core::identity::{client_display_name, request_reason};
use roost_core::tree::Tree;
use roost_core::types::{AclList, Data, Event, EventKind, Op, ZnodePath};

use super::change::AppliedChange;
use super::purge::PastValues;
use super::{Journal, Records, TxnPosition};
use crate::node::NodeMonitoring;
use crate::node::access::permit::{is_folder, is_provider_metadata};

/// How long edits are remembered, in milliseconds.
pub(super) const RETENTION_MS: u64 = 7 * 24 * 3_600_000;
/// The estimated memory that an edit needs besides its strings and values, in bytes.
const EDIT_BYTES: usize = 250;
/// The name of the child in which a Nacos entry or a Consul key stores its attributes.
pub(super) const DETAILS: &str = "details";
/// The name of the znode that holds a quota's limits.
const QUOTA_LIMITS: &str = "zookeeper_limits";

/// A change to the value of one znode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    /// The transaction that made the change.
    pub zxid: u64,
    /// The leader's time in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The display name of the client that made the change.
    pub by: String,
    /// The reason that the client gave.
    pub reason: Option<String>,
    /// The znode's path.
    pub path: ZnodePath,
    /// Whether the znode was created, overwritten or deleted.
    pub kind: EventKind,
    /// The value after the change. `None` if the znode was deleted or has null data.
    pub data: Option<Data>,
    /// The value before the change. `None` if the znode had null data, or without `has_previous`.
    pub previous: Option<Data>,
    /// Whether the previous value is known. A new znode has none.
    pub has_previous: bool,
    /// The znode's ACL at the time of the change.
    pub acl: AclList,
    /// The znode's version after the change.
    version: i32,
}

impl Edit {
    fn bytes(&self) -> usize {
        let values: usize = self.data.iter().chain(&self.previous).map(|data| data.len()).sum();
        let reason = self.reason.as_ref().map_or(0, String::len);
        let fixed_bytes = EDIT_BYTES.max(codec::encoded_len(&self.acl));
        fixed_bytes + self.path.as_str().len() + self.by.len() + reason + values
    }
}

/// The edits of one transaction, in the order in which it made them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TxnEdits {
    at: TxnPosition,
    edits: Vec<Edit>,
}

impl PastValues for TxnEdits {
    fn position(&self) -> TxnPosition {
        self.at
    }

    fn bytes(&self) -> usize {
        self.edits.iter().map(Edit::bytes).sum()
    }

    fn paths(&self) -> impl Iterator<Item = &ZnodePath> {
        self.edits.iter().map(|edit| &edit.path)
    }

    fn retain(&mut self, is_kept: impl Fn(&ZnodePath) -> bool) {
        self.edits.retain(|edit| is_kept(&edit.path));
    }
}

/// Returns the events of a transaction that are edits.
pub(super) fn edit_events<'a>(change: &AppliedChange<'a>) -> Vec<&'a Event> {
    // What happens when a session ends follows from the session's settings, and is nobody's edit.
    let ends_session = matches!(change.txn.op, Op::CloseSession { .. });
    if !change.is_from_client
        || change.is_on_behalf()
        || change.txn.op.opens_session()
        || ends_session
    {
        return Vec::new();
    }

    // When an instance registers or leaves, the tree updates the Dubbo rules that override it.
    let applied = change.applied;
    let events = &applied.events;
    let is_registry_work = events.iter().any(|event| event.path.as_str().starts_with("/roost/"));

    let mut edits = Vec::new();
    for (index, event) in events.iter().enumerate() {
        let is_edit = if !holds_client_data(change, event) {
            false
        } else if change.tree.layouts().contains_path(event.path.as_str()) {
            !is_registry_work && !is_part_of_registration(event)
        } else {
            !is_new_parent(change, event, events.get(index + 1))
        };
        if is_edit {
            edits.push(event);
        }
    }
    edits
}

/// Returns whether the znode of `event` holds a value that outlives its writer's session, as
/// opposed to an instance, a message in a queue, or one of roost's own records.
fn holds_client_data(change: &AppliedChange<'_>, event: &Event) -> bool {
    let path = event.path.as_str();
    if !event.stat.ephemeral_owner.is_none() {
        return false;
    }
    if path.starts_with("/zookeeper/") {
        return event.path.name() == QUOTA_LIMITS;
    }

    // Clients that write keys do not know about the folders that come and go with them.
    if change.writes_keys() && !is_key(&event.path) && event.path.name() != DETAILS {
        return false;
    }

    let is_own_record = path == "/roost" || path.starts_with("/roost/") || is_lock_delay(path);
    let is_message = event.kind != EventKind::DataChanged && change.is_queue_message(event);
    !is_own_record && !is_message && !change.is_instance_event(event)
}

/// Returns whether `path` records the lock delay of a Consul key.
pub(super) fn is_lock_delay(path: &str) -> bool {
    path.starts_with("/consul/delays/")
}

/// Returns whether a znode inside a layout is one that frameworks write whenever they register: a
/// folder, or the metadata of a provider.
fn is_part_of_registration(event: &Event) -> bool {
    let path = event.path.as_str();

    // Dubbo 2 stores a rule in the name of an empty znode.
    let is_rule = ["/configurators", "/routers"]
        .iter()
        .any(|list| event.path.parent_str().is_some_and(|parent| parent.ends_with(list)));
    let is_empty_folder = event.kind != EventKind::DataChanged && is_folder(event.data.as_deref());
    (is_empty_folder && !is_rule) || is_provider_metadata(path)
}

/// Returns whether `event` creates a znode only so that it can hold others. `next` is the following
/// event of the transaction.
fn is_new_parent(change: &AppliedChange<'_>, event: &Event, next: Option<&Event>) -> bool {
    let is_empty = event.data.as_ref().is_none_or(|data| data.is_empty());
    if event.kind != EventKind::Created || !is_empty || is_key(&event.path) {
        return false;
    }

    // ZooKeeper clients create each parent in a transaction of its own.
    !change.txn.session.is_none()
        || next.is_some_and(|next| event.path.contains(next.path.as_str()))
}

/// Returns whether `path` has the form of an etcd or Consul key.
pub(super) fn is_key(path: &ZnodePath) -> bool {
    path.name().starts_with('=')
}

impl Records {
    /// Stores the edits that `events` stand for. `before` is the tree before the transaction's
    /// batch.
    pub(super) fn add_edits(
        &mut self,
        change: &AppliedChange<'_>,
        events: &[&Event],
        before: &Tree,
        is_bulk: bool,
    ) {
        let at = change.position();
        let authority = &change.txn.authority;

        let new_edit = |event: &Event, kind: EventKind, previous: Option<Option<Data>>| Edit {
            zxid: at.zxid,
            at_ms: at.at_ms,
            by: client_display_name(authority),
            reason: request_reason(authority).map(str::to_owned),
            path: event.path.clone(),
            kind,
            data: event.data.clone().filter(|_| kind != EventKind::Deleted),
            has_previous: previous.is_some(),
            previous: previous.flatten(),
            acl: event.acl.clone(),
            version: event.stat.version,
        };

        // The latest event so far for each path that this transaction has written or deleted.
        let mut latest: HashMap<&str, &Event> = HashMap::new();
        let mut edits = Vec::with_capacity(events.len());
        for &event in events {
            let earlier = match events.len() {
                1 => None,
                _ => latest.insert(event.path.as_str(), event),
            };

            let (kind, previous) = match (event.kind, earlier) {
                // Deleting a znode and creating it again counts as overwriting it.
                (EventKind::Deleted, _) if change.is_replaced(event) => continue,
                (EventKind::Deleted, _) => (EventKind::Deleted, Some(event.data.clone())),
                // An edit has only one ACL, and the old value must stay behind the old one.
                (_, Some(old)) if old.kind == EventKind::Deleted && old.acl != event.acl => {
                    edits.push(new_edit(old, EventKind::Deleted, Some(old.data.clone())));
                    (EventKind::Created, None)
                }
                (_, Some(earlier)) => (EventKind::DataChanged, Some(earlier.data.clone())),
                _ if change.is_new_znode(event) => (EventKind::Created, None),
                _ => (EventKind::DataChanged, self.previous_value(before, event)),
            };
            edits.push(new_edit(event, kind, previous));
        }

        let record = TxnEdits { at, edits };
        let ring = if is_bulk { &mut self.bulk_edits } else { &mut self.edits };
        ring.push(at, record.bytes(), Arc::new(record));
    }

    /// Returns the data that `event` overwrote, or `None` if that is unknown.
    fn previous_value(&self, before: &Tree, event: &Event) -> Option<Option<Data>> {
        if let Some((data, stat)) = event.former.as_deref() {
            // A value under a lease may name the holder of a lock, and an undo would bring it back
            // without that lease.
            return stat.ephemeral_owner.is_none().then(|| data.clone());
        }

        let version = event.stat.version.wrapping_sub(1);
        if let Some(znode) = before.get(event.path.as_str())
            && (znode.stat().czxid, znode.stat().version) == (event.stat.czxid, version)
        {
            return Some(znode.data().cloned());
        }

        // An earlier transaction of the same batch wrote the value, so `before` lacks it.
        let first_zxid = event.stat.czxid.0.max(before.zxid().0 + 1);
        let earlier = [&self.bulk_edits, &self.edits].into_iter().find_map(|ring| {
            let batch = ring.latest_first().take_while(|record| record.at.zxid >= first_zxid);
            let mut edits = batch.flat_map(|record| record.edits.iter().rev());
            edits.find(|edit| edit.path == event.path && edit.version == version)
        });
        earlier.map(|edit| edit.data.clone())
    }
}

impl Journal {
    /// Returns the edits that `is_wanted` accepts, newest first, and the time from which the
    /// journal is complete.
    pub(super) fn edits(
        &self,
        is_wanted: impl Fn(&Edit) -> bool,
        limit: usize,
        now_ms: u64,
    ) -> (Vec<Edit>, u64) {
        // Search without the lock, which the applier needs.
        let records = self.records.lock();
        let both_rings =
            records.edits.complete_latest_first().chain(records.bulk_edits.complete_latest_first());
        let mut txns: Vec<Arc<TxnEdits>> = both_rings.cloned().collect();
        let since = records.edits.coverage.complete_since();
        drop(records);

        let oldest_ms = now_ms.saturating_sub(RETENTION_MS);
        txns.retain(|txn| txn.at.at_ms >= oldest_ms);
        txns.sort_by_key(|txn| txn.at.zxid);

        let newest_first = txns.iter().flat_map(|txn| &txn.edits).rev();
        let edits = newest_first.filter(|edit| is_wanted(edit)).take(limit).cloned().collect();
        (edits, since.map_or(now_ms, |since| since.at_ms).max(oldest_ms))
    }
}

impl NodeMonitoring<'_> {
    /// Returns up to `limit` recent edits of the znodes that `is_wanted` accepts, newest first.
    /// Does not check permissions.
    ///
    /// Also returns the Unix time in milliseconds from which the list is complete, except for the
    /// edits of high-volume writers.
    pub fn edits(self, is_wanted: impl Fn(&ZnodePath) -> bool, limit: usize) -> (Vec<Edit>, u64) {
        self.find_edits(|edit| is_wanted(&edit.path), limit)
    }

    /// Like [`NodeMonitoring::edits`], with a filter that sees the whole edit.
    pub fn find_edits(self, is_wanted: impl Fn(&Edit) -> bool, limit: usize) -> (Vec<Edit>, u64) {
        self.node.inner.applier.journal.edits(is_wanted, limit, self.node.wall_ms())
    }
}

#[cfg(test)]
mod tests;
