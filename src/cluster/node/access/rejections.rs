//! Tracks the clients that this node recently rejected for their credentials or permissions, for
//! `roost doctor`. Without this list, a rejected provider would look like a dead one.

use parking_lot::Mutex;

use roost_core::checkup::RejectedClient;
use roost_core::limits::CLIENTS_NOTED_MAX;

/// How long a rejection is reported, in milliseconds.
const RETENTION_MS: u64 = 3_600_000;
/// The maximum number of rejections to keep. The oldest is evicted first.
const ENTRIES_MAX: usize = CLIENTS_NOTED_MAX / 10;
/// The maximum number of rejections that a checkup reports, newest first.
const REPORTED_MAX: usize = 100;

/// The maximum number of distinct reasons to keep per address. The oldest is evicted first.
const REASONS_MAX: usize = 3;

/// Recent rejections, oldest first. There is one entry per address and reason, because several
/// clients can share an address and one client can be rejected for several reasons.
#[derive(Default)]
pub(crate) struct Rejections(Mutex<Vec<RejectedClient>>);

impl Rejections {
    /// Records that a client at `address` was rejected for `reason`.
    pub(crate) fn record(&self, address: &str, reason: &str, now_ms: u64) {
        let mut entries = self.0.lock();

        // A repeated rejection moves to the end and keeps its count.
        let existing =
            entries.iter().position(|entry| entry.address == address && entry.why == reason);
        let times = match existing {
            Some(index) => entries.remove(index).times + 1,
            None => 1,
        };

        // Prefer evicting an entry of the same address, so that one client cannot push out the
        // others.
        let address_count = entries.iter().filter(|entry| entry.address == address).count();
        if address_count >= REASONS_MAX
            && let Some(oldest) = entries.iter().position(|entry| entry.address == address)
        {
            entries.remove(oldest);
        } else if entries.len() >= ENTRIES_MAX {
            entries.remove(0);
        }

        entries.push(RejectedClient {
            address: address.to_owned(),
            why: reason.to_owned(),
            times,
            last_ms: now_ms,
        });
    }

    /// Drops expired entries, and returns the most recent rejections, newest first.
    pub(crate) fn latest(&self, now_ms: u64) -> Vec<RejectedClient> {
        let mut entries = self.0.lock();
        entries.retain(|entry| is_recent(entry, now_ms));
        entries.iter().rev().take(REPORTED_MAX).cloned().collect()
    }
}

pub(crate) fn is_recent(entry: &RejectedClient, now_ms: u64) -> bool {
    now_ms.saturating_sub(entry.last_ms) < RETENTION_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_counted_separately_and_expire() {
        let refusals = Rejections::default();
        for at_ms in 0..8 {
            refusals.record("10.0.0.5", &format!("reason {}", at_ms % 4 / 2), at_ms);
        }
        refusals.record("10.0.0.6", "another", RETENTION_MS);
        let latest = refusals.latest(RETENTION_MS);
        let reasons: Vec<(&str, u64)> =
            latest.iter().map(|entry| (&*entry.why, entry.times)).collect();
        assert_eq!(reasons, [("another", 1), ("reason 1", 4), ("reason 0", 4)]);
        assert_eq!(
            refusals.latest(RETENTION_MS + 7).len(),
            1,
            "their last attempts were an hour ago"
        );

        // A client that guesses user names does not evict the other clients.
        for guess in 0..2 * ENTRIES_MAX {
            refusals.record("10.0.0.7", &guess.to_string(), RETENTION_MS);
        }
        assert_eq!(refusals.latest(RETENTION_MS).len(), 1 + REASONS_MAX);

        for client in 0..ENTRIES_MAX + 10 {
            refusals.record(&client.to_string(), "x", 2 * RETENTION_MS + client as u64);
        }
        assert_eq!(refusals.0.lock().len(), ENTRIES_MAX);
        assert_eq!(refusals.latest(2 * RETENTION_MS).len(), REPORTED_MAX);
    }
}
