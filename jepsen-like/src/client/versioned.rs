//! Lists with the versions that a registry provides, and the rule by which a consumer uses those
//! versions to keep its list from going back.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::history::coordination::Weights;

/// A hybrid logical clock timestamp: the wall time in milliseconds, a counter, and the node id.
pub type Timestamp = (u64, u32, u8);

/// The weights of a service's instances, with versions that can be compared across nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VersionedList {
    /// The whole list has one version: a zxid, or the version of a message bus.
    Whole {
        /// The version of the list.
        version: u64,
        /// The list.
        weights: Weights,
    },
    /// Each instance has the timestamp of its last change. One that is gone has no weight.
    PerInstance(BTreeMap<String, (Timestamp, Option<u64>)>),
}

impl Default for VersionedList {
    fn default() -> VersionedList {
        VersionedList::Whole { version: 0, weights: Weights::new() }
    }
}

impl VersionedList {
    /// Returns the weight of each listed instance.
    pub fn weights(&self) -> Weights {
        match self {
            VersionedList::Whole { weights, .. } => weights.clone(),
            VersionedList::PerInstance(instances) => {
                let instances = instances.iter();
                instances.filter_map(|(id, (_, weight))| Some((id.clone(), (*weight)?))).collect()
            }
        }
    }

    /// Adopts whatever in `received` is not older than this list. An empty list is ignored.
    pub fn advance(&mut self, received: VersionedList) {
        use VersionedList::{PerInstance, Whole};

        match (self, received) {
            (PerInstance(held), PerInstance(received)) => {
                for (id, entry) in received {
                    // An instance expires and returns without a new timestamp.
                    if held.get(&id).is_none_or(|(timestamp, _)| *timestamp <= entry.0) {
                        held.insert(id, entry);
                    }
                }
            }
            (Whole { version: held, .. }, Whole { version, weights })
                if version < *held || weights.is_empty() => {}
            (held, received) => *held = received,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::VersionedList;

    #[test]
    fn a_whole_list_is_adopted_unless_it_is_older_or_empty() {
        let list = |version, ids: &[&str]| VersionedList::Whole {
            version,
            weights: ids.iter().map(|id| ((*id).to_owned(), 100)).collect(),
        };

        let mut held = VersionedList::default();
        for received in [list(5, &["a"]), list(4, &["a", "b"]), list(6, &[])] {
            held.advance(received);
            assert_eq!(held, list(5, &["a"]));
        }

        // A node that cannot reach the bus serves its own changes without a new version.
        held.advance(list(5, &["c"]));
        assert_eq!(held, list(5, &["c"]));
    }

    #[test]
    fn each_instance_keeps_its_newest_state() {
        let list = |entries: &[(&str, u64, Option<u64>)]| {
            let entries = entries.iter().map(|&(id, ms, weight)| (id.into(), ((ms, 0, 1), weight)));
            VersionedList::PerInstance(entries.collect())
        };

        let mut held = VersionedList::default();
        held.advance(list(&[("removed", 9, None), ("a", 1, Some(100)), ("b", 9, Some(0))]));
        held.advance(list(&[("removed", 1, Some(100)), ("a", 9, Some(0))]));
        assert_eq!(held.weights(), [("a".into(), 0), ("b".into(), 0)].into());
    }
}
