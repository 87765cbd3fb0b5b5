//! Tells the leader when this node could not hear its clients, so that their sessions do not expire
//! because of it.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

use roost_core::types::{Feature, NodeId};
use roost_net::log_throttle::LogThrottle;

use super::liveness::send_to_leader;
use super::rounds;
use crate::node::time::MonotonicTime;
use crate::node::{Gauge, Node};
use crate::peer::CallKind;

/// If clients are kept waiting for this many milliseconds, live sessions may appear silent.
pub(in crate::node) const STALL_MS_MIN: u64 = 500;
/// A client may abandon an attempt after this many milliseconds, and pause as long before the next.
const RETRY_MS: u64 = 2_000;
/// If tasks wait for a thread for this many milliseconds, the node can be the reason why a client
/// abandons its attempt.
const THREAD_WAIT_MS_MIN: u64 = 250;
/// How long the metric shows a delay, in milliseconds. No usual scrape interval is longer.
const GAUGE_WINDOW_MS: u64 = 60_000;

/// The longest stall of each kind that has not been reported yet, in milliseconds.
#[derive(Default)]
pub(crate) struct Stalls {
    overloaded_ms: AtomicU64,
    paused_ms: AtomicU64,
    /// The latest period in which clients may have been abandoning their attempts.
    retrying_ms: Mutex<Option<Range<u64>>>,
    /// The latest period in which a heartbeat may have been waiting for the client threads.
    thread_wait_ms: Mutex<Option<Range<u64>>>,
    log_throttle: LogThrottle,
}

/// Returns the start of a wait that began at `start_ms`, or that of the `earlier` period if a
/// client may merely have paused between the two.
fn joined_start_ms(earlier_ms: Option<&Range<u64>>, start_ms: u64) -> u64 {
    match earlier_ms {
        Some(earlier_ms) if start_ms <= earlier_ms.end + RETRY_MS => start_ms.min(earlier_ms.start),
        _ => start_ms,
    }
}

impl Stalls {
    /// Records that a heartbeat may have been waiting for `ms`. Its client may come from any other
    /// node, as in a reconnect storm, so this excuses all sessions.
    pub(crate) fn record_overload(&self, ms: u64) {
        if ms >= STALL_MS_MIN {
            self.overloaded_ms.fetch_max(ms, Relaxed);
        }
    }

    /// Records that a client has been queued for `ms` before its connection or login was served.
    ///
    /// While such waits are long, a client may give up and queue again many times. Its heartbeat
    /// has then been waiting since the first of them, however short each attempt is.
    pub(crate) fn record_queued(&self, now_ms: u64, ms: u64) {
        if ms < RETRY_MS {
            return self.record_overload(ms);
        }

        let mut retrying_ms = self.retrying_ms.lock();
        let start_ms = joined_start_ms(retrying_ms.as_ref(), now_ms.saturating_sub(ms));
        *retrying_ms = Some(start_ms..now_ms);
        self.record_overload(ms.max(now_ms - start_ms));
    }

    /// Records that a heartbeat may have been waiting for the client threads for `ms`.
    ///
    /// That figure is an estimate, and heartbeats often get through although it is long. It
    /// therefore continues an earlier wait only if clients were seen to give up in that one.
    pub(crate) fn record_thread_wait(&self, now_ms: u64, ms: u64) {
        if ms < THREAD_WAIT_MS_MIN {
            return;
        }

        let own_start_ms = now_ms.saturating_sub(ms);
        let start_ms = joined_start_ms(self.retrying_ms.lock().as_ref(), own_start_ms);
        *self.thread_wait_ms.lock() = Some(start_ms..now_ms);

        if ms >= STALL_MS_MIN {
            self.record_overload(ms.max(now_ms - start_ms));
        }
    }

    /// Records that a client has given up before this node read what may have been a heartbeat.
    ///
    /// This only counts if the client threads are behind. On any other node, the client was killed,
    /// or did not wait for a response at all.
    pub(crate) fn record_abandoned(&self, now_ms: u64) {
        let thread_wait_ms = self.thread_wait_ms.lock().clone();
        if let Some(wait_ms) = thread_wait_ms.filter(|wait_ms| now_ms <= wait_ms.end + RETRY_MS) {
            self.record_queued(now_ms, now_ms.saturating_sub(wait_ms.start).max(RETRY_MS));
        }
    }

    /// Records that the process was paused for `ms`. This only excuses its own clients.
    pub(crate) fn record_pause(&self, ms: u64) {
        if ms >= STALL_MS_MIN {
            self.paused_ms.fetch_max(ms, Relaxed);
        }
    }
}

/// Reports the recorded stalls to `leader`. Returns whether it has delayed all sessions.
pub(super) async fn report(node: &Node, leader: NodeId) -> bool {
    let stalls = &node.inner.sessions.stalls;
    let paused_ms = stalls.paused_ms.swap(0, Relaxed);
    let round_ms = rounds::take_wait_ms(node, leader).await;
    let mut overloaded_ms = stalls.overloaded_ms.swap(0, Relaxed).max(round_ms);

    if overloaded_ms > 0 && stalls.log_throttle.record(node.now_ms()).is_some() {
        tracing::warn!(
            wait_ms = overloaded_ms,
            "overloaded: heartbeats may be waiting at this node, so sessions expire that much later"
        );
    }

    // Older versions only know the report that excuses all sessions, regardless of their limits.
    let handle_own_pause = |node: &Node, paused_ms| handle_pause(node, node.id(), paused_ms);
    if paused_ms > 0
        && !send_to_leader(node, Some(leader), CallKind::Paused, handle_own_pause, &paused_ms).await
        && !node.local().has(Feature::SessionLimits)
    {
        overloaded_ms = overloaded_ms.max(paused_ms);
    }

    overloaded_ms > 0
        && send_to_leader(node, Some(leader), CallKind::Deaf, handle_overload, &overloaded_ms).await
}

/// Handles a report, on the leader, that a heartbeat may have been waiting for `ms`.
pub(crate) fn handle_overload(node: &Node, ms: u64) {
    node.inner.applier.deadlines.excuse_overload(ms);
}

/// Handles a report, on the leader, that the process of `paused` did not run for `ms`.
pub(crate) fn handle_pause(node: &Node, paused: NodeId, ms: u64) {
    node.inner.applier.deadlines.excuse_pause_of(paused, ms);
}

/// Returns the longest wait by which this node, as the leader, has recently delayed expiry.
pub(super) fn delay_gauge(node: &Node) -> Gauge {
    let since_ms = node.monotonic_time().as_monotonic_ms().saturating_sub(GAUGE_WINDOW_MS);
    let since = MonotonicTime::from_monotonic_ms(since_ms);
    let delay_ms = node.inner.applier.deadlines.longest_wait_ms(since);
    ("roost_expiry_delay_seconds", delay_ms as f64 / 1e3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_continues_while_clients_may_be_retrying() {
        let stalls = Stalls::default();
        for (now_ms, queued_ms, expected_ms) in [
            // No client gives up this soon.
            (1_000, 1_000, 1_000),
            (2_000, 1_000, 1_000),
            // Each attempt times out, and the next follows after a pause.
            (15_000, 5_000, 5_000),
            (21_000, 5_000, 11_000),
            (27_000, 5_000, 17_000),
            // The node had caught up in between.
            (28_000, 600, 600),
            (40_000, 5_000, 5_000),
        ] {
            stalls.record_queued(now_ms, queued_ms);
            assert_eq!(stalls.overloaded_ms.swap(0, Relaxed), expected_ms, "at {now_ms} ms");
        }
    }

    /// Returns the longest wait that a node reports if its client threads keep a heartbeat waiting
    /// for `wait_ms` in each of 30 seconds. A client gives up in every `abandoned_every`th of them.
    fn longest_report_ms(wait_ms: u64, abandoned_every: Option<u64>) -> u64 {
        let stalls = Stalls::default();
        for second in 0..30 {
            let now_ms = 100_000 + second * 1_000;
            stalls.record_thread_wait(now_ms, wait_ms);
            if abandoned_every.is_some_and(|every| second % every == 0) {
                stalls.record_abandoned(now_ms);
            }
        }
        stalls.overloaded_ms.load(Relaxed)
    }

    #[test]
    fn a_wait_for_a_thread_continues_only_while_clients_give_up() {
        assert_eq!(longest_report_ms(2_400, None), 2_400);
        assert_eq!(longest_report_ms(2_400, Some(2)), 31_400);
        assert_eq!(longest_report_ms(300, Some(2)), 30_000);

        // The wait ends a few seconds after the last client has given up.
        assert_eq!(longest_report_ms(2_400, Some(30)), 6_400);
    }

    #[test]
    fn a_client_that_leaves_an_idle_node_delays_nothing() {
        assert_eq!(longest_report_ms(10, Some(1)), 0);
    }
}
