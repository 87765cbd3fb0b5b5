//! Convergent replication: the newest timestamp wins for each instance, and removals leave
//! tombstones.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde::{Deserialize, Serialize};

use super::record::{Change, Instance, Key, RETENTION_MS};
use crate::client::Timestamp;

/// Timestamps further in the future than this are rejected, so that a node with a wrong clock
/// cannot win forever.
const CLOCK_SKEW_MS_MAX: u64 = 60 * 1_000;

/// A hybrid logical clock timestamp: a wall time that never decreases, a counter within that
/// millisecond, and the node id. Timestamps are unique and respect causal order.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(super) struct Stamp {
    wall_ms: u64,
    count: u32,
    node: u8,
}

/// A timestamped change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) stamp: Stamp,
    pub(super) change: Change,
}

/// The timestamps of all records on a node.
pub(super) type Summary = Vec<(Key, Stamp)>;

/// What two nodes must exchange to converge.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Difference {
    /// The records that are missing or older on the peer.
    pub(super) give: Vec<Record>,
    /// The keys that are missing or older on this node.
    pub(super) want: Vec<Key>,
}

/// One node's replica of the instance list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Careful {
    node: u8,
    clock: Stamp,

    /// The latest record for each key. `None` is a tombstone.
    records: BTreeMap<Key, (Stamp, Option<Instance>)>,
}

impl Careful {
    pub(super) fn new(node: u8) -> Careful {
        Careful { node, clock: Stamp::default(), records: BTreeMap::new() }
    }

    /// Iterates over the instances, skipping tombstones.
    pub(super) fn list(&self) -> impl Iterator<Item = (&Key, &Instance)> {
        self.records.iter().filter_map(|(key, (_, instance))| Some((key, instance.as_ref()?)))
    }

    /// Iterates over all records, including tombstones.
    pub(super) fn stamped(&self) -> impl Iterator<Item = (&Key, Timestamp, Option<&Instance>)> {
        self.records.iter().map(|(key, (Stamp { wall_ms, count, node }, instance))| {
            (key, (*wall_ms, *count, *node), instance.as_ref())
        })
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Instance> {
        self.records.get(key).and_then(|(_, instance)| instance.as_ref())
    }

    /// Applies a local change and returns the record to send to the peers.
    pub(super) fn publish(&mut self, change: Change, wall_ms: u64) -> Record {
        let Stamp { wall_ms: last_ms, count, .. } = self.clock;
        self.clock = if wall_ms > last_ms {
            Stamp { wall_ms, count: 0, node: self.node }
        } else {
            Stamp { wall_ms: last_ms, count: count + 1, node: self.node }
        };

        let record = Record { stamp: self.clock, change };
        self.merge(record.clone(), wall_ms);
        record
    }

    /// Merges a record from any node. Records may arrive in any order and more than once. Returns
    /// whether the record was applied.
    pub(super) fn merge(&mut self, record: Record, wall_ms: u64) -> bool {
        let Record { stamp, change: Change { key, instance } } = record;
        if stamp.wall_ms > wall_ms.saturating_add(CLOCK_SKEW_MS_MAX) {
            return false;
        }

        self.clock = self.clock.max(Stamp { node: self.node, ..stamp });
        if self.records.get(&key).is_some_and(|(existing, _)| *existing >= stamp) {
            return false;
        }
        self.records.insert(key, (stamp, instance));
        true
    }

    /// Returns a hash of all keys and timestamps. Nodes with the same records have the same digest.
    pub(super) fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for (key, (stamp, _)) in &self.records {
            (key, stamp).hash(&mut hasher);
        }
        hasher.finish()
    }

    /// Returns the timestamps of all records.
    pub(super) fn summary(&self) -> Summary {
        self.records.iter().map(|(key, (stamp, _))| (key.clone(), *stamp)).collect()
    }

    /// Compares a peer's summary with the local records.
    pub(super) fn difference(&self, theirs: &Summary) -> Difference {
        let theirs: BTreeMap<&Key, Stamp> =
            theirs.iter().map(|(key, stamp)| (key, *stamp)).collect();

        let newer_here = self
            .records
            .iter()
            .filter(|(key, (stamp, _))| theirs.get(key).is_none_or(|theirs| theirs < stamp));
        let is_newer_there =
            |key: &Key, stamp: &Stamp| self.records.get(key).is_none_or(|(ours, _)| ours < stamp);
        let want = theirs.iter().filter(|(key, stamp)| is_newer_there(key, stamp));

        Difference {
            give: newer_here.map(|(key, _)| self.record(key)).collect(),
            want: want.map(|(key, _)| (*key).clone()).collect(),
        }
    }

    /// Returns the records for `keys`, skipping unknown keys.
    pub(super) fn records(&self, keys: &[Key]) -> Vec<Record> {
        keys.iter()
            .filter(|key| self.records.contains_key(key))
            .map(|key| self.record(key))
            .collect()
    }

    fn record(&self, key: &Key) -> Record {
        let (stamp, instance) = self.records[key].clone();
        Record { stamp, change: Change { key: key.clone(), instance } }
    }

    /// Drops old tombstones, and old instances that are no longer visible.
    pub(super) fn collect_garbage(&mut self, wall_ms: u64, is_visible: impl Fn(&Instance) -> bool) {
        self.records.retain(|_, (stamp, instance)| {
            let is_old = stamp.wall_ms.saturating_add(RETENTION_MS) < wall_ms;
            !is_old || instance.as_ref().is_some_and(&is_visible)
        });
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::{IndexedRandom, SliceRandom};
    use rand::{Rng, SeedableRng};

    use super::super::replica::tests::change;
    use super::{CLOCK_SKEW_MS_MAX, Careful, RETENTION_MS, Record};

    fn ids(node: &Careful) -> Vec<String> {
        node.list().map(|((_, id), _)| id.clone()).collect()
    }

    /// Runs one round of anti-entropy, like a running node does.
    fn exchange(a: &mut Careful, b: &mut Careful, wall_ms: u64) {
        if a.digest() == b.digest() {
            return;
        }

        let difference = a.difference(&b.summary());
        let wanted = b.records(&difference.want);
        for record in difference.give {
            b.merge(record, wall_ms);
        }
        for record in wanted {
            a.merge(record, wall_ms);
        }
    }

    #[test]
    fn a_removal_wins_over_earlier_changes_in_any_order() {
        let mut a = Careful::new(1);
        let mut b = Careful::new(2);
        let added = a.publish(change("1", true), 100);
        let removed = a.publish(change("1", false), 90);
        assert!(removed.stamp > added.stamp, "stamps stay monotonic when the wall clock goes back");
        assert!(b.merge(removed, 100) && !b.merge(added, 100));
        assert!(ids(&b).is_empty() && a.digest() == b.digest());
    }

    #[test]
    fn writes_on_both_sides_of_a_partition_survive() {
        let mut a = Careful::new(1);
        let mut b = Careful::new(2);
        a.publish(change("1", true), 100);
        b.publish(change("2", true), 100);
        a.publish(change("3", true), 100);
        exchange(&mut a, &mut b, 101);
        assert_eq!(ids(&a), ["1", "2", "3"]);
        assert_eq!(ids(&b), ids(&a));
    }

    #[test]
    fn a_stamp_from_the_far_future_is_rejected() {
        let mut a = Careful::new(1);
        let mut b = Careful::new(2);
        let record = a.publish(change("1", true), 100 + CLOCK_SKEW_MS_MAX + 1);
        assert!(!b.merge(record.clone(), 100));
        assert!(b.merge(record, 101));
    }

    #[test]
    fn garbage_collection_drops_old_tombstones_but_keeps_visible_instances() {
        let mut a = Careful::new(1);
        a.publish(change("1", true), 100);
        a.publish(change("2", true), 100);
        a.publish(change("2", false), 100);

        a.collect_garbage(100 + RETENTION_MS, |_| false);
        assert_eq!(a.summary().len(), 2);

        a.collect_garbage(101 + RETENTION_MS, |_| true);
        assert_eq!(a.summary().len(), 1);

        a.collect_garbage(101 + RETENTION_MS, |_| false);
        assert!(a.summary().is_empty());
    }

    #[test]
    fn nodes_converge_despite_lost_duplicated_and_reordered_messages() {
        let mut random = StdRng::seed_from_u64(5);
        for round in 0..300 {
            let mut nodes: Vec<Careful> = (1..=3).map(Careful::new).collect();
            let mut in_flight: Vec<Record> = Vec::new();
            let mut wall_ms = 1_000;

            for _ in 0..random.random_range(5..60) {
                // Publish, deliver or drop records at random. Each node's wall clock is slightly
                // skewed.
                wall_ms += random.random_range(0..3);
                let index = random.random_range(0..3);
                match random.random_range(0..5) {
                    0 | 1 => {
                        let id = random.random_range(0..6).to_string();
                        let change = change(&id, random.random_bool(0.6));
                        let skewed = wall_ms + index as u64 * 7;
                        in_flight.push(nodes[index].publish(change, skewed));
                    }
                    2 | 3 => {
                        in_flight.shuffle(&mut random);
                        if let Some(record) = in_flight.choose(&mut random).cloned() {
                            nodes[index].merge(record, wall_ms);
                        }
                    }
                    _ => in_flight.truncate(random.random_range(0..4)),
                }
            }

            // Three rounds of anti-entropy are enough for three nodes.
            for (a, b) in [(0, 1), (1, 2), (0, 1)] {
                let mut other = nodes[b].clone();
                exchange(&mut nodes[a], &mut other, wall_ms);
                nodes[b] = other;
            }

            let lists: Vec<_> = nodes.iter().map(|node| node.list().collect::<Vec<_>>()).collect();
            assert!(lists[0] == lists[1] && lists[1] == lists[2], "round {round}: {nodes:?}");
            let digests: Vec<u64> = nodes.iter().map(Careful::digest).collect();
            assert!(digests.iter().all(|digest| *digest == digests[0]));
        }
    }
}
