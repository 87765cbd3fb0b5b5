//! A transaction while it is applied: who has sent it, and which of its changes are interventions.
//!
//! An intervention removes or changes what belongs to somebody else. An ephemeral znode belongs to its session. The lists of a service and
//! registrations without a session belong to nobody, so everyone who removes them intervenes.

use std::collections::HashSet;

use super::Moment;
use crate::identity::{address_of, called, reason_of};
use crate::limits::{POLICY_BYTES_MAX, REASON_BYTES_MAX};
use crate::policy;
use crate::registry::{is_health_note, sequence_number};
use crate::tree::Tree;
use crate::types::{AclId, Applied, Event, EventKind, KeyRequest, KeyTxn, Op, Txn};

/// The scheme and the name of [`on_behalf`].
const ON_BEHALF: (&str, &str) = ("super", "lent");

pub(crate) struct AppliedChange<'a> {
    /// The state afterwards, which may contain later transactions.
    pub(super) tree: &'a Tree,
    pub(super) txn: &'a Txn,
    pub(super) applied: &'a Applied,
    /// Whether a client has sent it, and not the leader.
    pub(super) is_of_client: bool,
    /// Whether it removes registrations of any session.
    deregisters: bool,
    /// The created znodes, if others were deleted. A registration that replaces another one removes nothing.
    created: HashSet<&'a str>,
    /// Whether it deletes what belongs to several sessions.
    is_of_several: bool,
}

impl<'a> AppliedChange<'a> {
    /// Examines a transaction. Cost without deletions: O(events) comparisons.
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
        AppliedChange { tree, txn, applied, is_of_client, deregisters, created, is_of_several }
    }

    pub(super) fn at(&self) -> Moment {
        Moment { zxid: self.applied.zxid.0, at_ms: self.tree.wall_ms() }
    }

    /// Returns who has sent the transaction. At the end of a drain, the leader acts for the person who has begun it: the data of a znode
    /// name this person.
    pub(super) fn author(&self) -> Author {
        if self.is_of_client {
            let reason = reason_of(&self.txn.authority).map(str::to_owned);
            return Author { by: Some(called(&self.txn.authority)), reason };
        }
        let own = self.applied.events.iter().filter(|event| is_own(event.path.as_str()));
        let mut authors = own.map(|event| noted_by(event.data.as_deref()));
        authors.find(|author| author.by.is_some()).unwrap_or_default()
    }

    pub(super) fn intervenes(&self, event: &Event) -> bool {
        let owner = event.stat.ephemeral_owner;
        match event.kind {
            // Only to restore it can a client create something for a session of others.
            EventKind::Created => self.is_lent() && !owner.is_none(),
            // A drain has a line of its own.
            EventKind::DataChanged => {
                !owner.is_none() && self.is_of_client && !self.is_lent() && !self.owns(event)
            }
            EventKind::Deleted if self.is_replaced(event) => false,
            EventKind::Deleted if self.deregisters => true,
            EventKind::Deleted if !self.is_of_client || self.is_end_by_silence() => false,
            EventKind::Deleted if owner.is_none() => is_of_service(self.tree, event),
            EventKind::Deleted => !self.owns(event) && !self.is_at_home(event),
        }
    }

    /// Returns whether a deletion has removed a registration.
    pub(super) fn is_deregistration(&self, event: &Event) -> bool {
        self.deregisters || self.is_of_instance(event)
    }

    fn is_of_instance(&self, event: &Event) -> bool {
        let list = self.tree.layouts().list_of(event);
        list.is_some_and(|list| list.category.is_instances())
    }

    /// Returns whether a client has changed a registration.
    pub(super) fn is_of_program(&self, event: &Event) -> bool {
        let is_request = self.is_of_client && !self.is_end_by_silence() && !self.is_lent();
        is_request && !self.is_replaced(event) && self.is_of_instance(event)
    }

    /// Returns whether the registry writes for the client what the client alone could not.
    fn is_lent(&self) -> bool {
        self.txn.authority.iter().any(|id| (id.scheme.as_str(), id.id.as_str()) == ON_BEHALF)
    }

    pub(super) fn is_replaced(&self, event: &Event) -> bool {
        event.kind == EventKind::Deleted && self.created.contains(event.path.as_str())
    }

    /// Returns whether a client has deleted something that may have to be restored. This does not include what its own session had, and the
    /// numbered znodes that queues delete all the time.
    pub(super) fn is_loss(&self, event: &Event) -> bool {
        let (path, owner) = (event.path.as_str(), event.stat.ephemeral_owner);
        if event.kind != EventKind::Deleted || !self.is_of_client || self.is_replaced(event) {
            return false;
        }
        let is_below = |top: &str| path.strip_prefix(top).is_some_and(|it| it.starts_with('/'));
        if is_below("/roost") {
            return policy::at(path).is_some();
        }
        if !owner.is_none() {
            // A client deregisters by its exact key. A prefix may include more than it intended.
            let deletes_range = matches!(&self.txn.op, Op::Keys(txn) if deletes_range(txn));
            return deletes_range || !self.owns(event);
        }
        !self.is_consumed_message(event) && !is_below("/zookeeper")
    }

    /// Returns whether a deleted persistent znode looks like a message that a consumer has taken
    /// from a queue.
    fn is_consumed_message(&self, event: &Event) -> bool {
        let Some(number) = sequence_number(event.path.name()) else { return false };

        // Operators delete a subtree in batches, without a session.
        let is_batch = self.txn.session.is_none() && self.applied.events.len() > 1;
        if is_batch || self.tree.layouts().list_of(event).is_some() {
            return false;
        }

        // A name can also end with a timestamp, which the parent's counter has not reached.
        let queue = event.path.parent_str().and_then(|parent| self.tree.get(parent));
        queue.is_some_and(|queue| number < queue.counter())
    }

    /// Returns whether a client has set a policy, so that the former one may have to be restored.
    pub(super) fn is_policy_set(&self, event: &Event) -> bool {
        let is_policy = || policy::at(event.path.as_str()).is_some();
        self.is_of_client && event.kind != EventKind::Deleted && is_policy()
    }

    /// Returns whether an ephemeral znode belongs to the client. Clients of etcd have no session: each owns the leases of its address, and deletes
    /// the keys of one lease at a time.
    fn owns(&self, event: &Event) -> bool {
        let owner = event.stat.ephemeral_owner;
        let source = || self.tree.session(owner).and_then(|lease| lease.source());
        let is_at_home =
            || source().is_none_or(|it| address_of(&self.txn.authority).parse() == Ok(it));
        let acts_with_leases = match self.txn.op {
            Op::Keys(_) if event.kind == EventKind::Deleted => !self.is_of_several && is_at_home(),
            Op::Keys(_) | Op::CloseSession { .. } => true,
            _ => false,
        };
        owner == self.txn.session || (owner.is_lease() && acts_with_leases)
    }

    /// Returns whether the transaction ends what nobody needs any more.
    pub(super) fn is_end_by_silence(&self) -> bool {
        matches!(self.txn.op, Op::Expire { .. } | Op::ExpireSession { .. } | Op::Reap { .. })
    }

    /// Returns whether a client without a session ends the session of an instance at its own address. Clients of Eureka and Consul do so,
    /// because they do not know their sessions.
    fn is_at_home(&self, event: &Event) -> bool {
        if !matches!(self.txn.op, Op::CloseSession { .. }) || !self.txn.session.is_none() {
            return false;
        }
        let data = event.data.as_deref();
        let claim = self.tree.layouts().claim(event.path.as_str(), data);
        let mut addresses = self.txn.authority.iter().filter(|id| id.scheme == "ip");
        claim.is_some_and(|claim| addresses.any(|address| claim.is_at(&address.id, None)))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Author {
    pub(super) by: Option<String>,
    pub(super) reason: Option<String>,
}

/// Returns the person and the reason in the data of a znode.
pub(super) fn noted_by(data: Option<&[u8]>) -> Author {
    let data = data.filter(|data| data.len() <= POLICY_BYTES_MAX);
    let json: Option<serde_json::Value> = data.and_then(|data| serde_json::from_slice(data).ok());
    let text = |name: &str| {
        let mut text = json.as_ref()?.get(name)?.as_str()?.to_owned();
        let mut ends = (0..=REASON_BYTES_MAX.min(text.len())).rev();
        let end = ends.find(|at| text.is_char_boundary(*at));
        text.truncate(end.unwrap_or(0));
        Some(text)
    };
    Author { by: text("set_by"), reason: text("reason") }
}

/// Returns whether a znode belongs to the registry, and says what people want to know: nobody causes a change of health, and there can be
/// many.
pub(super) fn is_own(path: &str) -> bool {
    path.starts_with("/roost/") && !is_health_note(path)
}

/// Returns the authority for effects of a drain: a client that may drain an instance need not have write permission for what
/// consumers read.
pub fn on_behalf() -> AclId {
    AclId::new(ON_BEHALF.0, ON_BEHALF.1)
}

/// Returns whether this is the authority of a client. The leader has no identity but `super`.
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

/// Returns whether a znode is a list of a service, or an entry of one.
fn is_of_service(tree: &Tree, event: &Event) -> bool {
    let layouts = tree.layouts();
    layouts.list_at(event.path.as_str()).is_some() || layouts.list_of(event).is_some()
}
