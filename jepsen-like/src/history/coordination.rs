//! The history of the coordination workload: who acted as a primary, what the operator changed,
//! and which lists the consumers held.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::registry::RequestOutcome;

/// The weight of each listed instance, by id.
pub type Weights = BTreeMap<String, u64>;

/// Everything that the clients of one run did and observed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recorded {
    /// The number of shards.
    pub shards: u8,
    /// The periods in which a replica acted as the primary of its shard.
    pub terms: Vec<Term>,
    /// The terms that the replicas would have had without the majority rule. `None` if they use a
    /// lock, which needs no such rule.
    pub unguarded_terms: Option<Vec<Term>>,
    /// The operator's changes. Each one affects a different instance.
    pub changes: Vec<OperatorChange>,
    /// Every list that a consumer adopted, ordered by time.
    pub lists: Vec<AdoptedList>,
    /// The list of each node that could be read after the last fault.
    pub final_lists: BTreeMap<u8, Weights>,
    /// The start time and the outcome of each request.
    pub requests: Vec<(u64, RequestOutcome)>,
}

/// A period in which a replica acted as the primary of its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    /// The shard, starting at 0.
    pub shard: u8,
    /// The replica's site, starting at 1.
    pub site: u8,
    /// When the replica began to act.
    pub from_us: u64,
    /// When the replica stepped down, crashed, or could no longer be sure of its role.
    pub until_us: u64,
}

/// How the operator takes an instance out of service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Removes the instance.
    Remove,
    /// Sets the instance's weight to 0.
    ZeroWeight,
}

/// One change by the operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperatorChange {
    /// The id of the instance.
    pub instance: String,
    /// What the operator did to the instance.
    pub action: Action,
    /// When the first attempt was sent.
    pub sent_us: u64,
    /// Whether a node acknowledged the change before the operator gave up.
    pub is_acknowledged: bool,
}

impl OperatorChange {
    /// Returns whether `list` reflects this change.
    pub fn is_in(&self, list: &Weights) -> bool {
        match self.action {
            Action::Remove => !list.contains_key(&self.instance),
            Action::ZeroWeight => list.get(&self.instance) == Some(&0),
        }
    }
}

/// A list that replaced a consumer's previous one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptedList {
    /// The consumer.
    pub consumer: u32,
    /// When the consumer received the list.
    pub at_us: u64,
    /// The list.
    pub weights: Weights,
}
