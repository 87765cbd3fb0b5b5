//! Remembers how old the copies are, so that a new leader continues from the right age.
//!
//! Only the leader knows when a site last responded, because an idle link writes nothing. Every
//! node therefore keeps what it has last heard from a leader.

use std::collections::BTreeMap;

use roost_cluster::node::SiteContact;
use roost_core::limits::SITE_SILENCE_MS_MAX;

/// When each site last confirmed its copies, in ms since the Unix epoch.
pub(super) struct Confirmations {
    by_site: BTreeMap<String, u64>,
    /// The time for sites about which no leader has reported yet.
    assumed_ms: u64,
}

impl Confirmations {
    /// Starts from a state that was last written at `last_write_ms`. A site that this state shows
    /// as linked may already have been silent for a while.
    pub(super) fn new(last_write_ms: u64) -> Confirmations {
        let assumed_ms = last_write_ms.saturating_sub(SITE_SILENCE_MS_MAX);
        Confirmations { by_site: BTreeMap::new(), assumed_ms }
    }

    /// Records the `contacts` that a leader had at `wall_ms`. They are empty if it did not respond.
    pub(super) fn record(&mut self, contacts: &BTreeMap<String, SiteContact>, wall_ms: u64) {
        if contacts.is_empty() {
            return;
        }

        let confirmed = contacts.iter().filter_map(|(site, contact)| {
            Some((site.clone(), wall_ms.saturating_sub(contact.age_ms?)))
        });
        self.by_site = confirmed.collect();
    }

    /// Returns when `site` last confirmed its copies, provided that it is recorded as linked.
    pub(super) fn confirmed_at_ms(&self, site: &str) -> u64 {
        self.by_site.get(site).copied().unwrap_or(self.assumed_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::{BTreeMap, Confirmations, SITE_SILENCE_MS_MAX, SiteContact};

    #[test]
    fn copies_do_not_get_younger_while_a_site_is_silent() {
        let mut confirmations = Confirmations::new(50_000);
        assert_eq!(confirmations.confirmed_at_ms("east"), 50_000 - SITE_SILENCE_MS_MAX);

        let contact = SiteContact { age_ms: Some(4_000), error: None };
        confirmations.record(&BTreeMap::from([("east".to_owned(), contact)]), 64_000);
        assert_eq!(confirmations.confirmed_at_ms("east"), 60_000);

        // During an election, no leader responds.
        confirmations.record(&BTreeMap::new(), 66_000);
        assert_eq!(confirmations.confirmed_at_ms("east"), 60_000);
    }
}
