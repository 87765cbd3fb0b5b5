//! Batches clients that arrive in quick succession, so that they all proceed at the same moment.

/// The length of a batching period. During a burst, clients wait for the end of the current period.
const PERIOD_MS: u64 = 50;
/// The number of clients per period at which batching starts.
const CLIENTS_MIN: usize = 16;

/// Counts arrivals in the current and previous periods.
#[derive(Debug, Default)]
pub(super) struct ArrivalBatcher {
    period: u64,
    clients: usize,
    previous_clients: usize,
}

impl ArrivalBatcher {
    /// Counts an arriving client, and returns how long it should wait for others, in ms.
    pub(super) fn join(&mut self, now_ms: u64) -> u64 {
        let period = now_ms / PERIOD_MS;
        if period != self.period {
            let is_next = period == self.period + 1;
            let clients_before = if is_next { self.clients } else { 0 };
            *self = ArrivalBatcher { period, clients: 0, previous_clients: clients_before };
        }

        self.clients += 1;
        let is_burst = self.clients.max(self.previous_clients) >= CLIENTS_MIN;
        if is_burst { PERIOD_MS - now_ms % PERIOD_MS } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_batched_only_during_a_burst() {
        let mut groups = ArrivalBatcher::default();
        for period in 0..9 {
            let waits = (1..CLIENTS_MIN).map(|_| groups.join(period * PERIOD_MS));
            assert_eq!(waits.max(), Some(0), "only a few clients arrive in each period");
        }
        assert_eq!(groups.join(9 * PERIOD_MS - 1), 1, "this is one too many");
        assert_eq!(groups.join(9 * PERIOD_MS + 10), PERIOD_MS - 10, "the burst continues");
        assert_eq!(groups.join(11 * PERIOD_MS), 0, "the burst is over");
    }
}
