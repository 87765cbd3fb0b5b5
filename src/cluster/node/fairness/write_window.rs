//! Decides how much work this node's clients may have on its way through the log.
//!
//! Everything behind the outbox is first in, first out, so a write waits for all the work that was
//! sent before it, through any node. The window therefore holds what this node can apply in a
//! given time. While only one client writes, that is enough to keep the log busy, and otherwise it
//! is much less. Every node applies every entry, so it notices the clients of other nodes without
//! any message.
//!
//! A write that is crossing the network or waiting for a disk delays nobody, so the window grows
//! with that *delay*, which would otherwise limit the throughput. The node measures it by timing
//! one of its own writes at a time, from sending to applying.

use std::time::Duration;

use roost_core::identity::{client_address, client_user};
use roost_core::limits::{BATCH_TXNS_MAX, WRITE_WINDOW_MAX, WRITE_WINDOW_MIN};
use roost_core::tree::Tree;
use roost_core::types::{Op, Txn};

/// Under contention, applying a full window takes this long, in microseconds. Receiving, storing
/// and answering the writes of all nodes' windows takes many times as long.
const APPLY_TARGET_US: u64 = 1_000;
/// The same for a single client. The first write of a second client waits behind this much.
const SOLE_APPLY_TARGET_US: u64 = 10_000;
/// Under contention, the window holds at least what can be applied in this fraction of the delay.
/// The other stages of those writes take the rest of that time.
const CONTENDED_DELAY_DIVISOR: u64 = 2;
/// The window grows until a write takes this multiple of the delay. Even with spare CPU time, a
/// write in a stream takes two to three times the delay, because it waits for earlier entries.
const LATENCY_PER_DELAY: u64 = 5;
/// A write that waits behind others is assumed to wait at most this many times as long as it takes
/// to apply them. Only the rest of its time is certainly delay.
const WORK_PER_APPLY_MAX: u64 = 16;
/// The delay rises only if this many writes in a row show it, so that a stall does not count.
const SLOW_WRITES_MIN: usize = 3;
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
    /// The part of that time in which the thread had a core.
    recent_cpu_us: u64,

    /// The total time spent applying entries.
    applied_us: u64,

    /// The write that is being timed.
    timed: Option<TimedWrite>,
    /// The least delay that each of the latest timed writes has proved.
    proven_delays_us: [u64; SLOW_WRITES_MIN],
    /// How many of this node's writes were applied per second while each of those was on its way.
    rates_per_s: [u64; SLOW_WRITES_MIN],
    /// How long a write of this node takes without any other work ahead of it.
    delay_us: Option<u64>,
}

#[derive(Clone, Copy)]
struct TimedWrite {
    seq: u64,
    sent_us: u64,
    /// The value of [`WriteWindow::applied_us`] when it was sent.
    applied_us: u64,
    /// The number of this node's writes that have been applied since then.
    writes: u64,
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

    /// Records that the node has applied the current entry, which is `bytes` long, with
    /// `cpu_us` of CPU time.
    pub(crate) fn end_entry(&mut self, bytes: u64, cpu_us: u64, now_us: u64) {
        let (began_us, cost) = std::mem::take(&mut self.entry);
        if cost == 0 {
            return;
        }

        self.recent_cost += cost + bytes / BYTES_PER_COST as u64;
        self.recent_us += now_us.saturating_sub(began_us);
        self.applied_us += now_us.saturating_sub(began_us);
        self.recent_cpu_us += cpu_us;
        if self.recent_cost > AVERAGED_COST {
            self.recent_cost /= 2;
            self.recent_us /= 2;
            self.recent_cpu_us /= 2;
        }
    }

    /// Returns about how much CPU time it takes to apply a small write, in nanoseconds.
    pub(crate) fn ns_per_cost(&self) -> u64 {
        (1_000 * self.recent_cpu_us).checked_div(self.recent_cost).unwrap_or(0)
    }

    /// Returns how long the current entry will take at the speed of the recent ones.
    pub(crate) fn expected_duration(&self) -> Duration {
        let (_, cost) = self.entry;
        let ns_per_cost = (1_000 * self.recent_us).checked_div(self.recent_cost).unwrap_or(0);
        Duration::from_nanos(cost.saturating_mul(ns_per_cost))
    }

    /// Records that this node sends its write `seq` to the leader.
    pub(crate) fn on_sent(&mut self, seq: u64, now_us: u64) {
        self.timed.get_or_insert(TimedWrite {
            seq,
            sent_us: now_us,
            applied_us: self.applied_us,
            writes: 0,
        });
    }

    /// Records that the current entry has applied `count` of this node's writes, up to `seq`.
    pub(crate) fn on_applied(&mut self, seq: u64, count: usize, now_us: u64) {
        if let Some(timed) = &mut self.timed {
            timed.writes += count as u64;
        }
        let Some(timed) = self.timed.take_if(|timed| timed.seq <= seq) else { return };
        let took_us = now_us.saturating_sub(timed.sent_us);
        self.rates_per_s.rotate_left(1);
        self.rates_per_s[0] = timed.writes * 1_000_000 / took_us.max(1);

        // Time spent behind other writes must not count. A larger window would prolong it, and so
        // grow without end.
        let (entry_began_us, _) = self.entry;
        let applying_us =
            self.applied_us - timed.applied_us + now_us.saturating_sub(entry_began_us);
        self.proven_delays_us.rotate_left(1);
        self.proven_delays_us[0] = took_us.saturating_sub(WORK_PER_APPLY_MAX * applying_us);

        // The delay is at least what the recent writes have proved, and at most what this one took.
        let proven_us = self.proven_delays_us.into_iter().min().unwrap_or(0);
        self.delay_us = Some(self.delay_us.unwrap_or(took_us).clamp(proven_us, took_us));
    }

    /// Returns the size of the window, as a [cost](write_cost).
    pub(crate) fn size(&self, now_ms: u64) -> usize {
        let delay_us = self.delay_us.unwrap_or(0);
        let (target_us, size_min) = if now_ms < self.contended_until_ms {
            (APPLY_TARGET_US.max(delay_us / CONTENDED_DELAY_DIVISOR), WRITE_WINDOW_MIN)
        } else {
            (SOLE_APPLY_TARGET_US.max(delay_us), BATCH_TXNS_MAX)
        };

        let Some(affordable) = (target_us * self.recent_cost).checked_div(self.recent_us) else {
            return WRITE_WINDOW_MAX;
        };

        // If the window limits the rate, writes take less than this time, and so the window grows.
        let rate_per_s = self.rates_per_s.into_iter().max().unwrap_or(0);
        let sustaining = rate_per_s * LATENCY_PER_DELAY * delay_us / 1_000_000;
        (affordable.max(sustaining) as usize).clamp(size_min, WRITE_WINDOW_MAX)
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
        window.end_entry(0, 0, 5_000);

        window.begin_entry(&txns(100), 6_000);
        assert_eq!(window.expected_duration(), Duration::from_millis(50));
    }

    #[test]
    fn the_window_follows_the_speed_of_applying_and_shrinks_while_several_clients_write() {
        let mut window = WriteWindow::default();
        let mut apply = |address: &str, now_ms: u64| {
            let txn = Txn::new(SessionId::NONE, vec![AclId::new("ip", address)], Op::NOOP);
            window.begin_entry(&vec![txn; 100], now_ms * 1_000);
            window.end_entry(0, 0, now_ms * 1_000 + APPLY_TARGET_US / 5);
            window.size(now_ms)
        };

        assert_eq!(apply("10.0.0.1", 0), 5_000);
        assert_eq!(apply("", 10), 5_000, "the leader is not a client");
        assert_eq!(apply("10.0.0.2", 20), 500);
        assert_eq!(apply("10.0.0.2", 20 + CONTENTION_MS), 5_000);
        assert_eq!(apply("10.0.0.1", 3 * CONTENTION_MS), 5_000, "the other one is idle");
    }

    #[test]
    fn the_window_grows_with_the_delay_of_a_write_but_not_with_its_queueing() {
        let txns = ["10.0.0.1", "10.0.0.2"]
            .map(|address| Txn::new(SessionId::NONE, vec![AclId::new("ip", address)], Op::NOOP));
        let mut window = WriteWindow::default();
        let mut now_us = 0;

        // Two clients write `count` times each, and applying one write takes 10 µs.
        let mut write = |waiting_us: u64, count: u64| {
            window.on_sent(1, now_us);
            now_us += waiting_us;
            let entry: Vec<Txn> = (0..count).flat_map(|_| txns.clone()).collect();
            window.begin_entry(&entry, now_us);
            now_us += 20 * count;
            window.on_applied(1, entry.len(), now_us);
            window.end_entry(0, 0, now_us);
            window.size(now_us / 1_000)
        };

        assert_eq!(write(500, 1), 100, "fast disks");
        assert_eq!([(); 5].map(|()| write(20_000, 100)), [100; 5], "a busy cluster");
        assert_eq!([write(2_000_000, 1), write(500, 1)], [100; 2], "one stall");
        assert_eq!([(); 3].map(|()| write(20_300, 1)), [100, 100, 1_000], "slow disks");
        assert_eq!(write(160_000, 500), 1_000, "slow disks in a busy cluster");
        assert_eq!(write(40_000, 500), 2_000, "the window limits the rate");
        assert_eq!(write(500, 1), 100, "the disks have recovered");
    }
}
