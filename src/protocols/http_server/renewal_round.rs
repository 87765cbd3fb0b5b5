//! Measures how long a heartbeat waits behind those of other sessions on its connection.
//!
//! A client that renews many sessions in turn sends each heartbeat after the response to the
//! previous one. Its queue is invisible to the node, but the node's response times add up in it.
//! The short pauses between them count too, because a request also waits before the node reads it.

use std::collections::VecDeque;
use std::ops::Range;

use roost_core::types::SessionId;

/// A pause of this length, in µs, ends a round. During a shorter one, the client may be waiting for
/// a lookup, or for heartbeats on the other connections of its pool.
const PAUSE_US_MAX: u64 = 2_000_000;
/// How many renewals of a round are remembered. A longer round counts only with its latest ones.
const RENEWALS_PER_ROUND_MAX: usize = 1_024;

/// The latest renewals on a connection that followed each other directly, each of another session.
#[derive(Debug, Default)]
pub(super) struct RenewalRound {
    /// Each session and the start of its renewal in µs, oldest first.
    renewals: VecDeque<(SessionId, u64)>,
    last_response_us: u64,
}

impl RenewalRound {
    /// Records that the node renewed `session` during `time_us`. Returns how long the other
    /// sessions of the round had taken before it, in ms.
    pub(super) fn record(&mut self, session: SessionId, time_us: Range<u64>) -> u64 {
        // A client that pauses, or that does not wait for responses, has no heartbeat waiting.
        let pause_us = time_us.start.checked_sub(self.last_response_us);
        if pause_us.is_none_or(|pause_us| pause_us >= PAUSE_US_MAX) {
            self.renewals.clear();
        }
        self.last_response_us = time_us.end;

        if let Some(previous) = self.renewals.iter().position(|(other, _)| *other == session) {
            self.renewals.drain(..=previous);
        } else if self.renewals.len() == RENEWALS_PER_ROUND_MAX {
            self.renewals.pop_front();
        }

        self.renewals.push_back((session, time_us.start));
        let (_, first_us) = self.renewals[0];
        time_us.start.saturating_sub(first_us) / 1_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the waits of renewals that start `interval_ms` apart, and take 100 ms each.
    fn waits_ms(sessions: impl IntoIterator<Item = u64>, interval_ms: u64) -> Vec<u64> {
        let mut round = RenewalRound::default();
        let renew = |(session, number): (u64, u64)| {
            let start_us = number * interval_ms * 1_000;
            round.record(SessionId(session), start_us..start_us + 100_000)
        };
        sessions.into_iter().zip(0..).map(renew).collect()
    }

    #[test]
    fn a_heartbeat_waits_for_the_rest_of_one_round() {
        assert_eq!(waits_ms([1, 2, 3, 1, 2, 3, 3], 150), [0, 150, 300, 300, 300, 300, 0]);
    }

    #[test]
    fn nothing_waits_if_the_client_pauses_or_sends_concurrently() {
        assert_eq!(waits_ms(1..=3, 2_100), [0, 0, 0]);
        assert_eq!(waits_ms(1..=3, 10), [0, 0, 0]);
    }

    #[test]
    fn a_round_is_bounded() {
        let longest_ms = waits_ms(1..2_000, 100).into_iter().max();
        assert_eq!(longest_ms, Some(100 * (RENEWALS_PER_ROUND_MAX as u64 - 1)));
    }
}
