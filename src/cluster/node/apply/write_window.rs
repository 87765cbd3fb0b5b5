//! Decides how much work this node's clients may have on its way through the log.
//!
//! Everything behind the outbox is first in, first out, so a write waits for all the work that was
//! sent before it, through any node. The window therefore holds what this node can apply in a
//! given time. While only one client writes, that is enough to keep the log busy, and otherwise it
//! is much less. Every node applies every entry, so it notices the clients of other nodes without
//! any message.
//!
//! Writes that are crossing the network delay nobody, so the window grows with the distance to the
//! other nodes. Otherwise that distance would limit the throughput.

use std::collections::BTreeMap;
use std::time::Duration;

use roost_core::identity::{client_address, client_user};
use roost_core::limits::{BATCH_TXNS_MAX, WRITE_WINDOW_MAX, WRITE_WINDOW_MIN};
use roost_core::tree::Tree;
use roost_core::types::{NodeId, Op, Txn};

/// Under contention, applying a full window takes this long, in microseconds. Receiving, storing
/// and answering the writes of all nodes' windows takes many times as long.
const APPLY_TARGET_US: u64 = 1_000;
/// The same for a single client. The first write of a second client waits behind this much.
const SOLE_APPLY_TARGET_US: u64 = 10_000;
/// A shorter network delay is ignored. On a busy node, it is mostly time spent waiting for a core.
const NETWORK_DELAY_MIN: Duration = Duration::from_millis(5);
/// Under contention, the window holds at least what can be applied in this fraction of the network
/// delay. The other stages of those writes take the rest of that time.
const CONTENDED_DELAY_DIVISOR: u64 = 2;
/// A client counts as active for this long after a write, in milliseconds.
const CONTENTION_MS: u64 = 10_000;
/// The speed of applying is averaged over about this much work.
const AVERAGED_COST: u64 = 4_096;
/// This many bytes cost as much as one operation.
const BYTES_PER_COST: usize = 1 << 10;
/// Visiting this many keys of a range costs as much as one operation.
const KEYS_PER_COST: usize = 4;
/// Counting stops at this many keys, to keep the estimate cheap.
const COUNTED_KEYS_MAX: usize = 1_024 * KEYS_PER_COST;

/// Estimates the work of `op`, which is encoded in `bytes`. A small write costs 1.
pub(crate) fn write_cost(op: &Op, bytes: usize) -> usize {
    let operations = match op {
        Op::Keys(txn) => txn.then.len().max(txn.otherwise.len()),
        Op::ConsulKeys(operations) => operations.len(),
        op => op.parts().len(),
    };
    operations.max(1) + bytes / BYTES_PER_COST
}

/// Estimates the work of the key ranges in `op`, in addition to its [`write_cost`]. A short request
/// can make every node scan many keys, so only a few such requests may be in flight, or one log
/// entry would take seconds to apply.
pub(crate) fn scan_cost(tree: &Tree, op: &Op) -> usize {
    let keys = match op {
        Op::Keys(txn) => tree.count_scanned_keys(txn, COUNTED_KEYS_MAX),
        Op::ConsulKeys(operations) => {
            let scans = operations.iter().filter(|operation| operation.verb.takes_prefix());
            scans.fold(0, |keys, scan| {
                keys + tree.count_consul_znodes(&scan.key, COUNTED_KEYS_MAX - keys)
            })
        }
        _ => 0,
    };
    keys / KEYS_PER_COST
}

#[derive(Default)]
pub(crate) struct WriteWindow {
    /// The user or the address of the latest write by a client.
    last_writer: String,
    /// Until when that client counts as active.
    last_writer_until_ms: u64,
    contended_until_ms: u64,

    /// When the current entry began to be applied, and its cost.
    entry: (u64, u64),
    /// The cost of the recent entries, and the time that it took to apply them.
    recent_cost: u64,
    recent_us: u64,

    /// How long a write of this node spends on the network before it can be applied.
    network_delay_us: u64,
}

impl WriteWindow {
    /// Records that the node begins to apply `txns`.
    pub(crate) fn begin_entry(&mut self, txns: &[Txn], now_us: u64) {
        let cost: usize = txns.iter().map(|txn| write_cost(&txn.op, 0)).sum();
        self.entry = (now_us, cost as u64);

        let now_ms = now_us / 1_000;
        for Txn { authority, .. } in txns {
            let writer = client_user(authority).unwrap_or_else(|| client_address(authority));
            if writer.is_empty() {
                continue;
            }

            if writer != self.last_writer {
                self.contended_until_ms = self.last_writer_until_ms;
                writer.clone_into(&mut self.last_writer);
            }
            self.last_writer_until_ms = now_ms + CONTENTION_MS;
        }
    }

    /// Records that the node has applied the current entry, which is `bytes` long.
    pub(crate) fn end_entry(&mut self, bytes: u64, now_us: u64) {
        let (began_us, cost) = std::mem::take(&mut self.entry);
        if cost == 0 {
            return;
        }

        self.recent_cost += cost + bytes / BYTES_PER_COST as u64;
        self.recent_us += now_us.saturating_sub(began_us);
        if self.recent_cost > AVERAGED_COST {
            self.recent_cost /= 2;
            self.recent_us /= 2;
        }
    }

    /// Returns about how long it takes to apply a small write, in nanoseconds.
    pub(crate) fn ns_per_cost(&self) -> u64 {
        (1_000 * self.recent_us).checked_div(self.recent_cost).unwrap_or(0)
    }

    /// Returns how long the current entry will take at the speed of the recent ones.
    pub(crate) fn expected_duration(&self) -> Duration {
        let (_, cost) = self.entry;
        Duration::from_nanos(cost.saturating_mul(self.ns_per_cost()))
    }

    /// Estimates the network delay from the `round_trips` to the other members. A write travels to
    /// the `leader`, which then waits for a majority. This node's distance from a majority stands
    /// in for the leader's.
    pub(crate) fn set_round_trips(
        &mut self,
        round_trips: &BTreeMap<NodeId, Duration>,
        leader: Option<NodeId>,
    ) {
        let to_leader = leader.and_then(|leader| round_trips.get(&leader));

        let mut sorted: Vec<&Duration> = round_trips.values().collect();
        sorted.sort();
        let to_majority = sorted.get(sorted.len().saturating_sub(1) / 2).copied();

        let delay: Duration = to_leader.into_iter().chain(to_majority).sum();
        self.network_delay_us =
            if delay < NETWORK_DELAY_MIN { 0 } else { delay.as_micros() as u64 };
    }

    /// Returns the size of the window, as a [cost](write_cost).
    pub(crate) fn size(&self, now_ms: u64) -> usize {
        let (target_us, size_min) = if now_ms < self.contended_until_ms {
            (APPLY_TARGET_US.max(self.network_delay_us / CONTENDED_DELAY_DIVISOR), WRITE_WINDOW_MIN)
        } else {
            (SOLE_APPLY_TARGET_US.max(self.network_delay_us), BATCH_TXNS_MAX)
        };

        let affordable = (target_us * self.recent_cost).checked_div(self.recent_us);
        affordable
            .map_or(WRITE_WINDOW_MAX, |cost| (cost as usize).clamp(size_min, WRITE_WINDOW_MAX))
    }
}

#[cfg(test)]
mod tests {
    use roost_core::types::{
        AclId, ConsulOperation, ConsulVerb, KeyQuery, KeyRange, KeyRequest, KeyTxn, SessionId,
        ZnodePath,
    };

    use super::*;
    use crate::node::testing::put;

    #[test]
    fn a_range_costs_by_the_keys_in_it() {
        let mut tree = Tree::new().with_all_features();
        for number in 0..400 {
            let key = format!("jobs/{number}");
            for path in [ZnodePath::from_key(key.as_bytes()), ZnodePath::from_consul_key(&key)] {
                put(&mut tree, SessionId::NONE, path.unwrap().as_str(), "");
            }
        }

        for (prefix, expected) in [("jobs/", 100), ("other/", 0)] {
            let range = KeyRange::prefix(prefix.as_bytes());
            let read = KeyRequest::Range(KeyQuery::new(range.clone()));
            let etcd = |request| Op::Keys(KeyTxn::from_request(request));
            let consul = |verb| Op::ConsulKeys(vec![ConsulOperation { key: prefix.into(), verb }]);

            for op in [
                etcd(read.clone()),
                etcd(KeyRequest::Txn(KeyTxn::from_request(read))),
                etcd(KeyRequest::Delete { range, wants_former: false }),
                consul(ConsulVerb::GetTree),
                consul(ConsulVerb::DeleteTree),
            ] {
                assert_eq!(scan_cost(&tree, &op), expected, "{op:?}");
            }
        }
    }

    #[test]
    fn an_entry_is_expected_to_be_as_slow_as_the_recent_ones() {
        let mut window = WriteWindow::default();
        let txns = |count| vec![Txn::new(SessionId::NONE, Vec::new(), Op::NOOP); count];

        window.begin_entry(&txns(10), 0);
        assert_eq!(window.expected_duration(), Duration::ZERO);
        window.end_entry(0, 5_000);

        window.begin_entry(&txns(100), 6_000);
        assert_eq!(window.expected_duration(), Duration::from_millis(50));
    }

    #[test]
    fn the_window_follows_the_speed_of_applying_and_shrinks_while_several_clients_write() {
        let mut window = WriteWindow::default();
        let mut apply = |address: &str, now_ms: u64| {
            let txn = Txn::new(SessionId::NONE, vec![AclId::new("ip", address)], Op::NOOP);
            window.begin_entry(&vec![txn; 100], now_ms * 1_000);
            window.end_entry(0, now_ms * 1_000 + APPLY_TARGET_US / 5);
            window.size(now_ms)
        };

        assert_eq!(apply("10.0.0.1", 0), 5_000);
        assert_eq!(apply("", 10), 5_000, "the leader is not a client");
        assert_eq!(apply("10.0.0.2", 20), 500);
        assert_eq!(apply("10.0.0.2", 20 + CONTENTION_MS), 5_000);
        assert_eq!(apply("10.0.0.1", 3 * CONTENTION_MS), 5_000, "the other one is idle");
    }

    #[test]
    fn the_window_grows_with_the_distance_that_a_write_travels() {
        // Two clients write, and applying one write takes 20 µs.
        let mut window = WriteWindow::default();
        let txns = ["10.0.0.1", "10.0.0.2"]
            .map(|address| Txn::new(SessionId::NONE, vec![AclId::new("ip", address)], Op::NOOP));
        window.begin_entry(&txns, 0);
        window.end_entry(0, 40);

        // This is node 1. The sizes are those with and without contention.
        for (situation, leader, round_trips_ms, expected) in [
            ("all nodes are close", 2, [0, 0], (WRITE_WINDOW_MIN, BATCH_TXNS_MAX)),
            ("the quorum needs no distant node", 2, [0, 50], (WRITE_WINDOW_MIN, BATCH_TXNS_MAX)),
            ("the leader is far from its followers", 1, [50, 50], (1_250, 2_500)),
            ("this follower is far from the others", 2, [50, 50], (2_500, 5_000)),
        ] {
            let round_trips = [2, 3].into_iter().zip(round_trips_ms.map(Duration::from_millis));
            window.set_round_trips(&round_trips.collect(), Some(leader));
            assert_eq!((window.size(0), window.size(CONTENTION_MS)), expected, "{situation}");
        }
    }
}
