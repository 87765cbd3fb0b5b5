//! Tracks the last heartbeat of each session. The caller supplies the time.

use std::collections::BTreeMap;

/// A session, its timeout, and the age of its last heartbeat, both in milliseconds.
pub(super) type Heartbeat = (String, u64, u64);

/// One node's view of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lease {
    timeout_ms: u64,
    last_heartbeat_ms: u64,
    /// Whether the client sent a heartbeat to this node since the last [`Leases::take_direct`].
    is_direct: bool,
}

impl Lease {
    fn heartbeat(&self, session: &str, now_ms: u64) -> Heartbeat {
        (session.to_owned(), self.timeout_ms, now_ms.saturating_sub(self.last_heartbeat_ms))
    }
}

/// All sessions that a node knows about.
#[derive(Clone, Debug, Default)]
pub(super) struct Leases {
    leases: BTreeMap<String, Lease>,
}

impl Leases {
    /// Records a heartbeat that the client sent to this node.
    pub(super) fn record_heartbeat(&mut self, session: &str, timeout_ms: u64, now_ms: u64) {
        let lease = Lease { timeout_ms, last_heartbeat_ms: now_ms, is_direct: true };
        self.leases.insert(session.to_owned(), lease);
    }

    /// Starts a lease for `session` if it is unknown. One that has expired stays expired.
    pub(super) fn adopt(&mut self, session: &str, timeout_ms: u64, now_ms: u64) {
        if !self.leases.contains_key(session) {
            self.record_heartbeat(session, timeout_ms, now_ms);
        }
    }

    /// Records a heartbeat that a peer received `heartbeat_age_ms` ago. Never overrides a more
    /// recent heartbeat.
    pub(super) fn record_remote_heartbeat(
        &mut self,
        session: &str,
        timeout_ms: u64,
        ago_ms: u64,
        now_ms: u64,
    ) {
        let heard_ms = now_ms.saturating_sub(ago_ms);
        let lease = self.leases.entry(session.to_owned());
        let lease =
            lease.or_insert(Lease { timeout_ms, last_heartbeat_ms: heard_ms, is_direct: false });
        lease.last_heartbeat_ms = lease.last_heartbeat_ms.max(heard_ms);
    }

    /// Records the heartbeats that a peer or the message bus has forwarded.
    pub(super) fn record_remote_heartbeats(&mut self, heartbeats: &[Heartbeat], now_ms: u64) {
        for (session, timeout_ms, ago_ms) in heartbeats {
            self.record_remote_heartbeat(session, *timeout_ms, *ago_ms, now_ms);
        }
    }

    /// Returns the last heartbeat of every session.
    pub(super) fn all_heartbeats(&self, now_ms: u64) -> Vec<Heartbeat> {
        self.leases.iter().map(|(session, lease)| lease.heartbeat(session, now_ms)).collect()
    }

    /// Returns the timeout of `session`, or `None` if it is unknown or has expired.
    pub(super) fn timeout_ms(&self, session: &str, now_ms: u64) -> Option<u64> {
        let lease = self.leases.get(session)?;
        (now_ms < lease.last_heartbeat_ms.saturating_add(lease.timeout_ms))
            .then_some(lease.timeout_ms)
    }

    /// Returns whether `session` is known and has not expired.
    pub(super) fn is_alive(&self, session: &str, now_ms: u64) -> bool {
        self.timeout_ms(session, now_ms).is_some()
    }

    /// Returns the time since the last heartbeat of `session`, or `u64::MAX` if it is unknown.
    pub(super) fn heartbeat_age_ms(&self, session: &str, now_ms: u64) -> u64 {
        self.leases
            .get(session)
            .map_or(u64::MAX, |lease| now_ms.saturating_sub(lease.last_heartbeat_ms))
    }

    /// Returns the heartbeats that clients have sent to this node since the last call. The caller
    /// forwards them.
    pub(super) fn take_direct(&mut self, now_ms: u64) -> Vec<Heartbeat> {
        let mut direct = Vec::new();
        for (session, lease) in &mut self.leases {
            if std::mem::take(&mut lease.is_direct) {
                direct.push(lease.heartbeat(session, now_ms));
            }
        }
        direct
    }

    pub(super) fn remove(&mut self, session: &str) {
        self.leases.remove(session);
    }

    /// Removes expired sessions, except those for which `is_needed` returns true.
    pub(super) fn collect_garbage(&mut self, now_ms: u64, is_needed: impl Fn(&str) -> bool) {
        self.leases.retain(|session, lease| {
            now_ms < lease.last_heartbeat_ms.saturating_add(lease.timeout_ms) || is_needed(session)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::Leases;

    #[test]
    fn a_lease_lasts_its_timeout_from_the_latest_heartbeat() {
        let mut leases = Leases::default();
        leases.record_heartbeat("a", 100, 1_000);
        leases.record_remote_heartbeat("a", 100, 50, 1_000);
        assert!(leases.is_alive("a", 1_099) && !leases.is_alive("a", 1_100));

        leases.record_remote_heartbeat("a", 100, 10, 1_110);
        assert!(leases.is_alive("a", 1_199));
        assert!(!leases.is_alive("b", 0));
    }

    #[test]
    fn only_an_unknown_session_is_adopted() {
        let mut leases = Leases::default();
        leases.adopt("a", 100, 1_000);
        assert!(leases.is_alive("a", 1_099));

        leases.adopt("a", 100, 1_100);
        assert!(!leases.is_alive("a", 1_100));
    }

    #[test]
    fn direct_heartbeats_are_forwarded_once_and_remote_ones_never() {
        let mut leases = Leases::default();
        leases.record_heartbeat("a", 100, 1_000);
        leases.record_remote_heartbeat("b", 100, 0, 1_000);
        assert_eq!(leases.take_direct(1_010), [("a".to_owned(), 100, 10)]);
        assert!(leases.take_direct(1_010).is_empty());

        leases.collect_garbage(1_100, |session| session == "b");
        assert_eq!(
            (leases.heartbeat_age_ms("a", 1_100), leases.heartbeat_age_ms("b", 1_100)),
            (u64::MAX, 100)
        );
    }
}
