//! Tracks the clients that this node recently rejected for their credentials or permissions, for
//! `roost doctor`. Without this list, a rejected provider would look like a dead one.

use parking_lot::Mutex;

use roost_core::checkup::RefusedClient;
use roost_core::limits::CLIENTS_NOTED_MAX;

/// How long a rejection is reported, in milliseconds.
const NEWS_MS: u64 = 3_600_000;
/// The maximum number of rejections to keep. The oldest is evicted first.
const KEPT: usize = CLIENTS_NOTED_MAX / 10;
/// The maximum number of rejections that a checkup reports, newest first.
const REPORTED_MAX: usize = 100;

/// The maximum number of distinct reasons to keep per address. The oldest is evicted first.
const REASONS_MAX: usize = 3;

/// Recent rejections, oldest first. There is one entry per address and reason, because several
/// clients can share an address and one client can be rejected for several reasons.
#[derive(Default)]
pub(crate) struct Refusals(Mutex<Vec<RefusedClient>>);

impl Refusals {
    /// Records that a client at `address` was rejected for `reason`.
    pub(crate) fn note(&self, address: &str, reason: &str, now_ms: u64) {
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
        } else if entries.len() >= KEPT {
            entries.remove(0);
        }

        entries.push(RefusedClient {
            address: address.to_owned(),
            why: reason.to_owned(),
            times,
            last_ms: now_ms,
        });
    }

    /// Drops expired entries, and returns the most recent rejections, newest first.
    pub(crate) fn latest(&self, now_ms: u64) -> Vec<RefusedClient> {
        let mut entries = self.0.lock();
        entries.retain(|entry| is_news(entry, now_ms));
        entries.iter().rev().take(REPORTED_MAX).cloned().collect()
    }
}

pub(crate) fn is_news(entry: &RefusedClient, now_ms: u64) -> bool {
    now_ms.saturating_sub(entry.last_ms) < NEWS_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_counted_separately_and_expire() {
        let refusals = Refusals::default();
        for at_ms in 0..8 {
            refusals.note("10.0.0.5", &format!("reason {}", at_ms % 4 / 2), at_ms);
        }
        refusals.note("10.0.0.6", "another", NEWS_MS);
        let latest = refusals.latest(NEWS_MS);
        let reasons: Vec<(&str, u64)> =
            latest.iter().map(|entry| (&*entry.why, entry.times)).collect();
        assert_eq!(reasons, [("another", 1), ("reason 1", 4), ("reason 0", 4)]);
        assert_eq!(refusals.latest(NEWS_MS + 7).len(), 1, "their last attempts are an hour ago");

        // A client that guesses user names does not evict the other clients.
        for guess in 0..2 * KEPT {
            refusals.note("10.0.0.7", &guess.to_string(), NEWS_MS);
        }
        assert_eq!(refusals.latest(NEWS_MS).len(), 1 + REASONS_MAX);

        for client in 0..KEPT + 10 {
            refusals.note(&client.to_string(), "x", 2 * NEWS_MS + client as u64);
        }
        assert_eq!(refusals.0.lock().len(), KEPT);
        assert_eq!(refusals.latest(2 * NEWS_MS).len(), REPORTED_MAX);
    }
}
