//! Tracks how much of the reserves each client has asked for, to tell the client that fills them
//! from the others.
//!
//! Rejected writes count too. A runaway client therefore stays known for as long as it keeps
//! trying, although this node knows nothing about what it has stored through other nodes.

use std::collections::BTreeMap;

use roost_core::identity::ClientId;
use roost_core::limits::CLIENTS_NOTED_MAX;

/// Demand is halved at this interval, so that a client's ordinary churn does not add up.
const HALF_LIFE_MS: u64 = 10 * 60_000;

#[derive(Default)]
pub(super) struct ReserveDemand {
    bytes: BTreeMap<ClientId, u64>,
    /// The number of half-lives that had passed at the last request.
    period: u64,
}

impl ReserveDemand {
    /// Records that `client` asks for `growth` bytes, and returns its recent total.
    pub(super) fn record(&mut self, client: ClientId, growth: u64, now_ms: u64) -> u64 {
        let period = now_ms / HALF_LIFE_MS;
        if period > self.period {
            let halvings = (period - self.period).min(63);
            self.reduce(|bytes| bytes >> halvings);
            self.period = period;
        }

        // Forget the lighter half of a full table.
        if self.bytes.len() >= CLIENTS_NOTED_MAX {
            let mut totals: Vec<u64> = self.bytes.values().copied().collect();
            let median = *totals.select_nth_unstable(CLIENTS_NOTED_MAX / 2).1;
            self.reduce(|bytes| bytes.saturating_sub(median));
        }

        let total = self.bytes.entry(client).or_default();
        *total += growth;
        *total
    }

    fn reduce(&mut self, reduced: impl Fn(u64) -> u64) {
        self.bytes.retain(|_, bytes| {
            *bytes = reduced(*bytes);
            *bytes > 0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heavy_client_outlasts_many_light_ones_and_is_forgotten_over_time() {
        let user = |name: &str| ClientId::User(name.into());
        let mut demand = ReserveDemand::default();
        demand.record(user("heavy"), 1_000_000, 0);

        for number in 0..2 * CLIENTS_NOTED_MAX {
            assert_eq!(demand.record(user(&number.to_string()), 500, 0), 500);
        }
        assert!(demand.bytes.len() <= CLIENTS_NOTED_MAX);

        assert_eq!(demand.record(user("heavy"), 0, 0), 999_000);
        assert_eq!(demand.record(user("heavy"), 0, 2 * HALF_LIFE_MS), 249_750);
    }
}
