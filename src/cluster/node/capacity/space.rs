//! Decides whether the cluster has space for a client's write.

use std::sync::atomic::Ordering::Relaxed;

use roost_core::identity::{ClientId, ClientNetwork, client_address};
use roost_core::tree::{Tree, WritePriority};
use roost_core::types::{Error, NodeId, Outcome, Txn};

use super::consumers;
use super::voters::LimitSource;
use crate::node::Node;

/// The reserves are percentages of the limit, or of this many bytes if that is more.
const RESERVE_BASIS_BYTES_MIN: u64 = 8 << 20;
/// A client is light while its demand is at most this percentage of the same basis.
const LIGHT_DEMAND_PERCENT: u64 = 4;
/// What a session adds to the demand of its address, in bytes.
const SESSION_DEMAND_BYTES: u64 = 512;
/// The baseline of a node that has yet to compare the current state with the limit.
pub(super) const UNKNOWN_BASELINE: u64 = u64::MAX;

/// The limit on the size of the state, as this node knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateLimit {
    pub(super) bytes_max: u64,
    /// The voter that determines the limit.
    pub(super) node: NodeId,
    pub(super) source: LimitSource,
    /// The size at which the reserves begin. This is the limit, unless the state was already larger
    /// when the limit took effect. Such a cluster must still accept sessions and registrations.
    pub(super) baseline_bytes: u64,
    /// How much the leader's own writes and other nodes' registrations have added beyond the
    /// reserve for registrations. The higher reserves move up by as much, so that clients can still
    /// connect.
    pub(super) overflow_bytes: u64,
    /// A node that is needed for writes but cannot compact its log.
    pub(super) full_disk: Option<NodeId>,
    /// The number of nodes that accept writes, and so share the remaining space.
    pub(super) members: u64,
}

/// The space that a write takes up until it is applied.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SpaceClaim {
    /// How much the write can add to the state.
    pub(crate) growth: u64,
    /// How much this node's earlier pending writes may add, if this one is to be accepted.
    pub(crate) pending_growth_max: u64,
}

impl StateLimit {
    pub(crate) const NONE: StateLimit = StateLimit {
        bytes_max: u64::MAX,
        node: 0,
        source: LimitSource::Configuration,
        baseline_bytes: UNKNOWN_BASELINE,
        overflow_bytes: 0,
        full_disk: None,
        members: 1,
    };

    /// Returns the baseline for a state of `used` bytes. It follows a shrinking state down to the
    /// limit, and does not follow a growing one.
    pub(super) fn baseline_at(&self, used: u64) -> u64 {
        // A state that is found within the reserves has probably used them before a restart, and
        // must not get them again.
        let excess = used.saturating_sub(self.bytes_max);
        if self.baseline_bytes == UNKNOWN_BASELINE
            && excess <= self.reserve(WritePriority::InstanceUpdate)
        {
            return self.bytes_max
                + excess.saturating_sub(self.reserve(WritePriority::Registration));
        }
        self.baseline_bytes.min(used).max(self.bytes_max)
    }

    /// Moves the reserves up by what `txns` have taken from them without being entitled to it.
    /// Several nodes can each accept a write for the same remaining space.
    pub(crate) fn record_applied(&mut self, before: &Tree, after: &Tree, txns: &[(Txn, Outcome)]) {
        let baseline = self.baseline_at(before.state_bytes());
        let used = after.state_bytes();

        if used > baseline.max(before.state_bytes()) {
            let data = applied_growth(before, txns, |priority| priority == WritePriority::Data);
            self.baseline_bytes = self.baseline_bytes.max((baseline + data).min(used));

            let entitled =
                applied_growth(before, txns, |priority| priority >= WritePriority::Session);
            self.overflow_bytes += (used - before.state_bytes()).saturating_sub(entitled);
        }

        let excess = used.saturating_sub(self.ceiling(WritePriority::Registration, used));
        self.overflow_bytes = self.overflow_bytes.min(excess);
    }

    /// Returns the size of the state at which writes with `priority` are rejected.
    fn ceiling(&self, priority: WritePriority, used: u64) -> u64 {
        match priority {
            WritePriority::Data => self.bytes_max,
            WritePriority::Lock | WritePriority::Registration => {
                self.baseline_at(used).saturating_add(self.reserve(priority))
            }
            _ => {
                self.baseline_at(used).saturating_add(self.reserve(priority) + self.overflow_bytes)
            }
        }
    }

    /// Returns how far writes with `priority` may take the state beyond the baseline.
    fn reserve(&self, priority: WritePriority) -> u64 {
        let percent = match priority {
            WritePriority::Data => 0,
            WritePriority::Lock => 5,
            WritePriority::Registration => 15,
            WritePriority::Session => 17,
            WritePriority::System => 18,
            WritePriority::InstanceUpdate => 20,
        };
        self.bytes_max.max(RESERVE_BASIS_BYTES_MIN) / 100 * percent
    }

    /// Checks a write against the extended reserves, which begin where the others end. They are
    /// only for light clients, so the client that has filled a reserve cannot lock out the rest.
    /// `demand` is how much of the reserves the client has asked for.
    fn claim_as_light_client(
        &self,
        used: u64,
        growth: u64,
        priority: WritePriority,
        demand: u64,
    ) -> Option<SpaceClaim> {
        let percent = match priority {
            WritePriority::Data => return None,
            WritePriority::Lock => 19,
            WritePriority::Registration => 22,
            WritePriority::Session => 23,
            WritePriority::System => 24,
            WritePriority::InstanceUpdate => 25,
        };
        let one_percent = self.bytes_max.max(RESERVE_BASIS_BYTES_MIN) / 100;
        let ceiling = self.baseline_at(used).saturating_add(one_percent * percent);
        let left = ceiling.checked_sub(used + growth)?;

        // A client leaves at least as much as it takes, so there is also room after a second one.
        let is_light = demand <= left.min(one_percent * LIGHT_DEMAND_PERCENT);
        is_light.then_some(SpaceClaim { growth, pending_growth_max: left / self.members })
    }

    /// Checks a write that adds `growth` bytes to a state of `used` bytes. `priority` is only
    /// called if space is getting scarce.
    pub(super) fn claim(
        &self,
        used: u64,
        growth: u64,
        priority: impl FnOnce() -> WritePriority,
    ) -> Result<SpaceClaim, Error> {
        let is_scarce = used + growth > self.bytes_max / 2 && growth > 0;
        let priority =
            if is_scarce || self.full_disk.is_some() { priority() } else { WritePriority::Data };

        // Even a write that leaves the state as large as it is makes the log longer.
        if let Some(node) = self.full_disk
            && priority < WritePriority::Registration
        {
            return Err(Error::NoSpace(format!(
                "the cluster is full: node {node} has no disk space to compact its log. Delete \
                 data or free up disk space (docs/operations/CAPACITY.md)"
            )));
        }
        if growth == 0 {
            return Ok(SpaceClaim::default());
        }

        match self.ceiling(priority, used).checked_sub(used + growth) {
            Some(left) => Ok(SpaceClaim { growth, pending_growth_max: left / self.members }),
            None => Err(Error::NoSpace(format!(
                "the cluster is full: this write would take its state over the limit of {} MiB, \
                 which is set by {} of node {}. Delete data or raise the limit (docs/operations/CAPACITY.md)",
                self.bytes_max >> 20,
                self.source.describe(),
                self.node
            ))),
        }
    }
}

/// Returns about how much the successful `txns` with a selected priority have added to `before`.
fn applied_growth(
    before: &Tree,
    txns: &[(Txn, Outcome)],
    is_selected: fn(WritePriority) -> bool,
) -> u64 {
    let growths = txns.iter().filter_map(|(Txn { session, op, .. }, outcome)| {
        let has_succeeded = matches!(outcome, Outcome::Applied(applied) if applied.result.is_ok());
        let growth = before.growth(*session, op).filter(|growth| has_succeeded && *growth > 0)?;
        is_selected(before.write_priority(*session, op)).then_some(growth)
    });
    growths.sum()
}

impl Node {
    /// Returns a claim if `request` needs the reserves, and its client has used little of them.
    fn claim_extended_reserve(
        &self,
        tree: &Tree,
        limit: &StateLimit,
        request: &Txn,
        growth: u64,
    ) -> Option<SpaceClaim> {
        let used = tree.state_bytes();
        if growth == 0 || used + growth <= limit.bytes_max || limit.full_disk.is_some() {
            return None;
        }

        let client = ClientId::of(&request.authority)?;
        let priority = tree.write_priority(request.session, &request.op);
        if priority == WritePriority::Data {
            return None;
        }

        // The tree's count also reveals a slow leak, and survives a restart. It is per address, so
        // it must not count against a user, who may be the administrator on the same host.
        let sessions = match &client {
            ClientId::User(_) if !request.op.opens_session() => 0,
            _ => tree.sessions_from(ClientNetwork::parse_lossy(client_address(&request.authority))),
        };
        let recent = self.inner.capacity.demand.lock().record(client, growth, self.now_ms());
        let demand = recent.max(sessions as u64 * SESSION_DEMAND_BYTES);
        limit.claim_as_light_client(used, growth, priority, demand)
    }

    fn claim_growth(&self, tree: &Tree, request: &Txn, growth: u64) -> Result<SpaceClaim, Error> {
        let limit = *self.inner.applier.state_limit.lock();
        let as_consumer = consumers::find_writes(tree, request);
        let pending_max = consumers::check_writes(tree, &limit, request, &as_consumer, growth)?;

        // With only `follow`, a client gets into the reserves only for as long as it is light.
        let priority = || {
            if as_consumer.is_empty() || limit.full_disk.is_some() {
                tree.write_priority(request.session, &request.op)
            } else {
                WritePriority::Data
            }
        };
        let claim = match self.claim_extended_reserve(tree, &limit, request, growth) {
            Some(claim) => claim,
            None => limit.claim(tree.state_bytes(), growth, priority)?,
        };
        Ok(SpaceClaim { pending_growth_max: claim.pending_growth_max.min(pending_max), ..claim })
    }

    /// Checks that there is space for a client's `request`. Fails with `NoSpace`.
    pub(crate) fn claim_space(&self, request: &Txn) -> Result<SpaceClaim, Error> {
        let Txn { session, op, .. } = request;
        let tree = self.local();
        let Some(growth) = tree.growth(*session, op) else { return Ok(SpaceClaim::default()) };

        let claim = self.claim_growth(&tree, request, growth);
        let Err(err) = claim else { return claim };

        // The retry of a write that has been applied must get its result.
        let key = request.idempotency_key.as_deref();
        if key.is_some_and(|key| tree.stored_result(*session, key).is_some()) {
            return Ok(SpaceClaim::default());
        }

        // ZooKeeper's and etcd's errors cannot carry the reason, so `roost doctor` shows it.
        let client = client_address(&request.authority);
        self.inner.access.refusals.record(client, &err.to_string(), self.wall_ms());
        self.inner.capacity.rejections.fetch_add(1, Relaxed);
        Err(err)
    }
}
