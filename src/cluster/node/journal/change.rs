//! Classifies a transaction as it is applied: who sent it, and which of its changes are
//! interventions.
//!
//! An intervention removes or changes something that belongs to another client. An ephemeral znode
//! belongs to its session. A service's lists and sessionless registrations belong to no one, so
//! removing them is an intervention. The exception is the copy of a Kubernetes pod, which belongs
//! to its mirror.

use std::collections::HashSet;

use roost_core::identity::{client_address, client_display_name, request_reason};
use roost_core::limits::{POLICY_BYTES_MAX, REASON_BYTES_MAX};
use roost_core::policy;
use roost_core::registry::{CheckedService, is_health_path, sequence_number};
use roost_core::system::{MIRROR_REMOVAL_REASON, is_mirror_record};
use roost_core::tree::Tree;
use roost_core::types::{
    AclId, Applied, Event, EventKind, KeyRequest, KeyTxn, Op, Txn, is_consul_path,
};

use super::TxnPosition;
use super::edits::is_lock_delay;

/// The scheme and id of the identity that [`on_behalf`] returns.
const ON_BEHALF: (&str, &str) = ("super", "lent");

/// An applied transaction, with the facts that the journal's records are derived from.
pub(crate) struct AppliedChange<'a> {
    /// The resulting tree, which may already include later transactions.
    pub(super) tree: &'a Tree,
    pub(super) txn: &'a Txn,
    pub(super) applied: &'a Applied,
    /// Whether a client sent the transaction, rather than the leader.
    pub(super) is_from_client: bool,
    /// Whether the transaction contains an `Op::Deregister`, which removes registrations of any
    /// session.
    deregisters: bool,
    /// The paths that the transaction created. Only collected if it also deleted something,
    /// because a registration that replaces another does not count as a removal.
    created: HashSet<&'a str>,
    /// Whether the transaction deleted ephemeral znodes of more than one session.
    spans_sessions: bool,
}

impl<'a> AppliedChange<'a> {
    /// Examines a transaction. Without deletions, this costs O(events) comparisons.
    pub(crate) fn new(tree: &'a Tree, txn: &'a Txn, applied: &'a Applied) -> AppliedChange<'a> {
        let of_kind = |kind| applied.events.iter().filter(move |event| event.kind == kind);
        let created = match of_kind(EventKind::Deleted).next() {
            Some(_) => of_kind(EventKind::Created).map(|event| event.path.as_str()).collect(),
            None => HashSet::new(),
        };

        let owners = of_kind(EventKind::Deleted).map(|event| event.stat.ephemeral_owner);
        let mut owners = owners.filter(|owner| !owner.is_none());
        let first = owners.next();
        let is_of_several = owners.any(|owner| Some(owner) != first);

        let is_of_client = is_client(&txn.authority);
        let deregisters = deregisters(&txn.op);
        AppliedChange {
            tree,
            txn,
            applied,
            is_from_client: is_of_client,
            deregisters,
            created,
            spans_sessions: is_of_several,
        }
    }

    pub(super) fn position(&self) -> TxnPosition {
        TxnPosition { zxid: self.applied.zxid.0, at_ms: self.tree.wall_ms() }
    }

    /// Returns who is responsible for the transaction. When a drain ends, the leader acts for the
    /// person who started it, whose name is in the data of a system znode.
    pub(super) fn author(&self) -> Author {
        if self.is_from_client {
            let reason = request_reason(&self.txn.authority).map(str::to_owned);
            return Author { by: Some(client_display_name(&self.txn.authority)), reason };
        }

        let system_events =
            self.applied.events.iter().filter(|event| is_audited_system_znode(event.path.as_str()));
        let mut authors = system_events.map(|event| author_from_data(event.data.as_deref()));
        authors.find(|author| author.by.is_some()).unwrap_or_default()
    }

    /// Returns whether `event` removes or changes something that belongs to another client.
    pub(super) fn is_intervention(&self, event: &Event) -> bool {
        let owner = event.stat.ephemeral_owner;
        match event.kind {
            // A client can create a znode for another session only by restoring it.
            EventKind::Created => self.is_on_behalf() && !owner.is_none(),
            // A drain gets its own audit line.
            EventKind::DataChanged => {
                !owner.is_none()
                    && self.is_from_client
                    && !self.is_on_behalf()
                    && !self.is_owner(event)
                    && !self.is_own_check_update(event)
            }
            EventKind::Deleted if self.is_replaced(event) => false,
            EventKind::Deleted if self.deregisters => true,
            EventKind::Deleted if !self.is_from_client || self.is_expiry() => false,
            EventKind::Deleted if self.is_mirror_removal(event) => false,
            EventKind::Deleted if owner.is_none() => belongs_to_service(self.tree, event),
            EventKind::Deleted => !self.is_owner(event) && !self.is_self_deregistration(event),
        }
    }

    /// Returns whether the deletion `event` is a mirror's removal of its copy of a Kubernetes pod.
    fn is_mirror_removal(&self, event: &Event) -> bool {
        request_reason(&self.txn.authority) == Some(MIRROR_REMOVAL_REASON)
            && event.stat.ephemeral_owner.is_none()
            && self.tree.layouts().is_endpoint_copy(event.path.as_str(), event.data.as_deref())
    }

    /// Returns whether the deletion `event` removed a registration.
    pub(super) fn is_deregistration(&self, event: &Event) -> bool {
        self.deregisters || self.is_instance_event(event)
    }

    pub(super) fn is_instance_event(&self, event: &Event) -> bool {
        let list = self.tree.layouts().list_for_event(event);
        list.is_some_and(|list| list.category.is_instances())
    }

    /// Returns whether `event` is a client's own change to a registration.
    pub(super) fn is_provider_action(&self, event: &Event) -> bool {
        let is_request = self.is_from_client && !self.is_expiry() && !self.is_on_behalf();
        is_request && !self.is_replaced(event) && self.is_instance_event(event)
    }

    /// Returns whether the registry writes on a client's behalf, with an authority that the client
    /// itself lacks.
    pub(super) fn is_on_behalf(&self) -> bool {
        self.txn.authority.iter().any(|id| (id.scheme.as_str(), id.id.as_str()) == ON_BEHALF)
    }

    /// Returns whether `event` deletes a znode that the same transaction creates again.
    pub(super) fn is_replaced(&self, event: &Event) -> bool {
        event.kind == EventKind::Deleted && self.created.contains(event.path.as_str())
    }

    /// Returns whether a client deleted something that may need to be restored. This excludes its
    /// own session's znodes, and the sequential znodes that queues delete constantly.
    pub(super) fn is_restorable_deletion(&self, event: &Event) -> bool {
        let path = event.path.as_str();
        let owner = event.stat.ephemeral_owner;
        if event.kind != EventKind::Deleted || !self.is_from_client || self.is_replaced(event) {
            return false;
        }

        let is_below = |top: &str| path.strip_prefix(top).is_some_and(|rest| rest.starts_with('/'));
        if is_below("/roost") {
            return policy::parse_path(path).is_some();
        }

        if !owner.is_none() {
            // A client deregisters by its exact key, whereas a prefix may cover more than it
            // intended.
            let deletes_range = matches!(&self.txn.op, Op::Keys(txn) if deletes_range(txn));
            return deletes_range || !self.is_owner(event);
        }
        !self.is_queue_message(event)
            && !is_below("/zookeeper")
            && !is_lock_delay(path)
            && !self.is_mirror_removal(event)
    }

    /// Returns whether a persistent znode looks like a message that is added to a queue or taken
    /// from one.
    pub(super) fn is_queue_message(&self, event: &Event) -> bool {
        let Some(number) = sequence_number(event.path.name()) else { return false };

        // Operators delete a subtree in batches, without a session.
        let is_batch = event.kind == EventKind::Deleted
            && self.txn.session.is_none()
            && self.applied.events.len() > 1;
        if is_batch || self.tree.layouts().list_for_event(event).is_some() {
            return false;
        }

        // A name can also end with a timestamp, which the parent's counter has not reached.
        let queue = event.path.parent_str().and_then(|parent| self.tree.get(parent));
        queue.is_some_and(|queue| number < queue.counter())
    }

    /// Returns whether a client set a policy, whose previous version may need to be restored.
    pub(super) fn is_policy_set(&self, event: &Event) -> bool {
        let is_policy = || policy::parse_path(event.path.as_str()).is_some();
        self.is_from_client && event.kind != EventKind::Deleted && is_policy()
    }

    /// Returns whether the ephemeral znode of `event` belongs to the client.
    ///
    /// etcd clients have no session. Each is taken to own the leases granted to its address,
    /// provided that it deletes the keys of only one lease at a time.
    fn is_owner(&self, event: &Event) -> bool {
        let owner = event.stat.ephemeral_owner;
        let source = || self.tree.session(owner).and_then(|lease| lease.source());
        let is_same_address =
            || source().is_none_or(|ip| client_address(&self.txn.authority).parse() == Ok(ip));
        let acts_with_leases = match self.txn.op {
            Op::Keys(_) if event.kind == EventKind::Deleted => {
                !self.spans_sessions && is_same_address()
            }
            Op::Keys(_) | Op::ConsulKeys(_) | Op::CloseSession { .. } => true,
            _ => self.ends_tied_session(event),
        };

        owner == self.txn.session || (owner.is_lease() && acts_with_leases)
    }

    /// Returns whether `event` removes a Consul session or one of its locks because a check has
    /// failed, and not because the client has asked to delete it.
    fn ends_tied_session(&self, event: &Event) -> bool {
        let is_update = |op: &Op| matches!(op, Op::SetData { .. } | Op::SetOwn { .. });
        event.kind == EventKind::Deleted
            && is_consul_path(event.path.as_str())
            && self.txn.op.parts().iter().all(is_update)
    }

    /// Returns whether the transaction operates on etcd or Consul keys.
    pub(super) fn writes_keys(&self) -> bool {
        matches!(self.txn.op, Op::Keys(_) | Op::ConsulKeys(_))
    }

    /// Returns whether the transaction is an expiry: of a session, or of container and TTL znodes.
    pub(super) fn is_expiry(&self) -> bool {
        matches!(self.txn.op, Op::Expire { .. } | Op::ExpireSession { .. } | Op::Reap { .. })
    }

    /// Returns whether the system znode that `event` deletes has reached the end of its lifetime:
    /// its TTL has passed, or it is an override whose instance is gone.
    pub(super) fn ends_lifetime(&self, event: &Event) -> bool {
        let is_orphan = !self.is_from_client
            && self.deregisters
            && policy::parse_path(event.path.as_str()).is_some();
        is_orphan || matches!(self.txn.op, Op::Reap { .. })
    }

    /// Returns whether a Consul client is changing the checks of an instance that it registered.
    /// It does not know the instance's session, so it is recognized by its address.
    fn is_own_check_update(&self, event: &Event) -> bool {
        let session = self.tree.session(event.stat.ephemeral_owner);
        let source = session.and_then(|session| session.source());

        self.txn.session.is_none()
            && source.is_some_and(|ip| client_address(&self.txn.authority).parse() == Ok(ip))
            && event.data.as_deref().and_then(CheckedService::parse_data).is_some()
    }

    /// Returns whether the znode of `event` did not exist before the transaction. A Nacos entry,
    /// for example, is created empty and then given its content.
    pub(super) fn is_new_znode(&self, event: &Event) -> bool {
        event.stat.czxid == self.applied.zxid
    }

    /// Returns whether a sessionless client is closing the session of an instance at its own
    /// address. Eureka and Consul clients deregister this way, because they do not know their
    /// sessions.
    fn is_self_deregistration(&self, event: &Event) -> bool {
        if !matches!(self.txn.op, Op::CloseSession { .. }) || !self.txn.session.is_none() {
            return false;
        }

        let data = event.data.as_deref();
        let claim = self.tree.layouts().claim(event.path.as_str(), data);
        let mut addresses = self.txn.authority.iter().filter(|id| id.scheme == "ip");
        claim.is_some_and(|claim| addresses.any(|address| claim.has_address(&address.id, None)))
    }
}

/// The person behind a change, and the reason that they gave.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Author {
    pub(super) by: Option<String>,
    pub(super) reason: Option<String>,
}

/// Extracts the author and reason from a znode's JSON data, truncating each to `REASON_BYTES_MAX`.
pub(super) fn author_from_data(data: Option<&[u8]>) -> Author {
    let data = data.filter(|data| data.len() <= POLICY_BYTES_MAX);

    // Most records have neither field, and searching the text is much faster than parsing it.
    let text = data.and_then(|data| std::str::from_utf8(data).ok());
    let text = text.filter(|text| ["set_by", "reason", "\\u"].iter().any(|it| text.contains(it)));
    let json: Option<serde_json::Value> = text.and_then(|text| serde_json::from_str(text).ok());

    let field = |name: &str| {
        let value = json.as_ref()?.get(name)?.as_str()?;
        let mut ends = (0..=REASON_BYTES_MAX.min(value.len())).rev();
        let end = ends.find(|index| value.is_char_boundary(*index)).unwrap_or(0);
        Some(value[..end].to_owned())
    };
    Author { by: field("set_by"), reason: field("reason") }
}

/// Returns whether `path` is a system znode that is worth auditing. Health records are not: they
/// are not anyone's doing, and there can be many of them. Nor are the mirrors' heartbeats.
pub(super) fn is_audited_system_znode(path: &str) -> bool {
    path.starts_with("/roost/") && !is_health_path(path) && !is_mirror_record(path)
}

/// Returns the identity under which the effects of a drain are written. A client that may drain an
/// instance need not have write permission on the znodes that consumers read.
pub fn on_behalf() -> AclId {
    AclId::new(ON_BEHALF.0, ON_BEHALF.1)
}

/// Returns whether `authority` belongs to a client. The leader has no identity other than `super`.
fn is_client(authority: &[AclId]) -> bool {
    authority.iter().any(|id| id.scheme != "super")
}

/// Returns whether an etcd transaction contains the deletion of a range, as opposed to single keys.
fn deletes_range(txn: &KeyTxn) -> bool {
    txn.then.iter().chain(&txn.otherwise).any(|request| match request {
        KeyRequest::Delete { range, .. } => !range.end.is_empty(),
        KeyRequest::Txn(inner) => deletes_range(inner),
        _ => false,
    })
}

fn deregisters(op: &Op) -> bool {
    match op {
        Op::Deregister { .. } => true,
        Op::Multi(ops) => ops.iter().any(deregisters),
        _ => false,
    }
}

/// Returns whether the znode of `event` is a service's list, or an entry in one.
fn belongs_to_service(tree: &Tree, event: &Event) -> bool {
    let layouts = tree.layouts();
    layouts.list_at(event.path.as_str()).is_some() || layouts.list_for_event(event).is_some()
}
