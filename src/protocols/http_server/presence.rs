//! Notes for which session a connection is used, so that the node can report that the client has closed it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::limits::LEASES_TRACKED_PER_CONNECTION_MAX;
use crate::node::Node;
use crate::types::SessionId;

/// What a connection was used for. A clone is the same one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Presence(Arc<Mutex<Used>>);

#[derive(Debug, Default)]
struct Used {
    session: Option<SessionId>,
    /// When requests spoke for the session for the first and for the last time, µs.
    spoken_us: Option<(u64, u64)>,
    is_shared: bool,
    /// The session lives as long as a request on this connection.
    is_kept_open: bool,
    /// The etcd leases that were renewed on this connection. One application often has several.
    leases: BTreeMap<SessionId, LeaseUse>,
    /// When any lease was last renewed on this connection, in µs.
    last_renewal_us: Option<u64>,
}

/// How a connection was used to keep a lease alive.
#[derive(Debug)]
struct LeaseUse {
    first_renewal_us: u64,
    last_renewal_us: u64,
    /// Whether a keep-alive stream stayed open after the first renewal.
    is_streamed: bool,
}

/// A keep-alive stream that stays open for this long, in µs, is not a one-off renewal.
const STREAMED_US: u64 = 1_000_000;

/// A client renews its session this many times within the timeout, at least.
const RENEWALS_PER_TIMEOUT: u64 = 4;

impl Presence {
    /// Notes that a request speaks for a session at this time.
    pub(crate) fn speaks_for(&self, session: SessionId, now_us: u64) {
        let mut used = self.0.lock();
        used.is_shared |= used.session.replace(session).is_some_and(|before| before != session);
        let first_us = used.spoken_us.map_or(now_us, |(first_us, _)| first_us);
        used.spoken_us = Some((first_us, now_us));
    }

    /// Notes that a session lives as long as a request on this connection.
    pub(crate) fn keeps(&self, session: SessionId) {
        let mut used = self.0.lock();
        let before = used.session.replace(session);
        // After its session has expired, the registration has another one.
        used.is_shared |= !used.is_kept_open && before.is_some_and(|before| before != session);
        used.is_kept_open = true;
    }

    /// Records that the client has renewed `lease`. `exists` tells which leases are still alive.
    pub(crate) fn record_renewal(
        &self,
        lease: SessionId,
        now_us: u64,
        exists: impl Fn(SessionId) -> bool,
    ) {
        let mut used = self.0.lock();
        used.last_renewal_us = Some(now_us);
        if used.is_shared {
            return;
        }

        let first =
            LeaseUse { first_renewal_us: now_us, last_renewal_us: now_us, is_streamed: false };
        used.leases.entry(lease).or_insert(first).last_renewal_us = now_us;

        if used.leases.len() > LEASES_TRACKED_PER_CONNECTION_MAX {
            used.leases.retain(|lease, _| exists(*lease));
        }
        if used.leases.len() > LEASES_TRACKED_PER_CONNECTION_MAX {
            used.leases.clear();
            used.is_shared = true;
        }
    }

    /// Returns when a lease was last renewed on this connection, in µs.
    pub(crate) fn last_renewal_us(&self) -> Option<u64> {
        self.0.lock().last_renewal_us
    }

    /// Records the end of a keep-alive stream that was opened at `opened_us`.
    pub(crate) fn record_stream_end(&self, opened_us: u64, now_us: u64) {
        for lease in self.0.lock().leases.values_mut() {
            let open_us = now_us.saturating_sub(opened_us.max(lease.first_renewal_us));
            lease.is_streamed |= lease.last_renewal_us >= opened_us && open_us >= STREAMED_US;
        }
    }

    /// Returns the only session for which the connection was used, if there is one.
    fn session(&self) -> SessionId {
        let used = self.0.lock();
        used.session.filter(|_| !used.is_shared).unwrap_or(SessionId::NONE)
    }

    /// Reports that the client at `host` has closed the connection, and which sessions it has
    /// thereby stopped keeping alive.
    pub(crate) fn end(&self, node: &Node, host: IpAddr) {
        let timeout_ms = |session| Some(node.local().session(session)?.timeout_ms());
        if let Some(session) = self.session_left(timeout_ms) {
            node.sessions().client_left(session, None);
        }
        node.sessions().connection_ended(host, self.session());

        for lease in self.leases_left(timeout_ms) {
            // Each report costs a message to the leader, and only matters for instances.
            if node.local().provided_by(lease).next().is_some() {
                node.sessions().client_left(lease, None);
                node.sessions().connection_ended(host, lease);
            }
        }
    }

    /// Returns the leases for which the client has kept the connection open, either with a
    /// keep-alive stream or from one renewal to the next.
    fn leases_left(&self, timeout_ms: impl Fn(SessionId) -> Option<u32>) -> Vec<SessionId> {
        let mut left = Vec::new();
        for (lease, usage) in &self.0.lock().leases {
            let Some(timeout_ms) = timeout_ms(*lease) else { continue };
            let kept_ms = usage.last_renewal_us.saturating_sub(usage.first_renewal_us) / 1_000;
            if usage.is_streamed || kept_ms * RENEWALS_PER_TIMEOUT >= u64::from(timeout_ms) {
                left.push(*lease);
            }
        }
        left
    }

    /// Returns the session whose client has left by closing the connection. It must have kept the connection for a live
    /// registration, or from one renewal of the session to the next. Other clients close connections while they go on: they
    /// open one for each request, or keep idle ones for a few seconds. And a proxy speaks for many sessions.
    fn session_left(&self, timeout_ms: impl Fn(SessionId) -> Option<u32>) -> Option<SessionId> {
        let used = self.0.lock();
        let session = used.session.filter(|_| !used.is_shared)?;
        let (first_us, last_us) = used.spoken_us.unwrap_or_default();
        let kept_ms = last_us.saturating_sub(first_us) / 1_000;
        let is_kept = || Some(kept_ms * RENEWALS_PER_TIMEOUT >= u64::from(timeout_ms(session)?));
        (used.is_kept_open || is_kept()?).then_some(session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Renews leases on a stream that lasts from `opened_ms` to `closed_ms`.
    fn stream(presence: &Presence, leases: &[u64], opened_ms: u64, closed_ms: u64) {
        for lease in leases {
            presence.record_renewal(SessionId(*lease), opened_ms * 1_000, |_| true);
        }
        presence.record_stream_end(opened_ms * 1_000, closed_ms * 1_000);
    }

    #[test]
    fn a_closed_connection_is_a_disconnect_for_the_leases_that_it_kept_alive() {
        let presence = Presence::default();
        stream(&presence, &[1, 2], 0, 5);
        stream(&presence, &[2], 3_000, 3_005);
        stream(&presence, &[3, 4], 4_000, 5_000);

        assert_eq!(presence.leases_left(|_| Some(10_000)), [2, 3, 4].map(SessionId));
    }

    #[test]
    fn a_connection_with_very_many_live_leases_is_a_proxy() {
        let presence = Presence::default();
        let leases: Vec<u64> = (1..=2 * LEASES_TRACKED_PER_CONNECTION_MAX as u64).collect();
        stream(&presence, &leases, 0, 60_000);

        assert_eq!(presence.leases_left(|_| Some(10_000)), []);
    }

    #[test]
    fn a_closed_connection_means_that_the_client_has_left_only_if_it_was_kept_for_one_session() {
        let (a, b) = (SessionId(1), SessionId(2));
        let after = |uses: &[(SessionId, Option<u64>)]| {
            let presence = Presence::default();
            for (session, spoken_ms) in uses {
                match spoken_ms {
                    Some(ms) => presence.speaks_for(*session, ms * 1_000),
                    None => presence.keeps(*session),
                }
            }
            presence.session_left(|_| Some(10_000))
        };
        assert_eq!(after(&[(a, Some(7))]), None);
        assert_eq!(
            after(&[(a, Some(7)), (a, Some(2_006))]),
            None,
            "a pool closes idle connections"
        );
        assert_eq!(after(&[(a, Some(7)), (a, Some(2_507))]), Some(a));
        assert_eq!(after(&[(a, Some(7)), (b, Some(9_000))]), None);
        assert_eq!(after(&[(a, None)]), Some(a));
        assert_eq!(after(&[(a, None), (b, None)]), Some(b), "it has registered again");
        assert_eq!(after(&[(a, Some(7)), (b, None)]), None);
    }
}
