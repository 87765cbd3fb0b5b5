//! Tracks which sessions use a connection, so that the node can report a disconnect when the client
//! closes it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

use roost_cluster::node::Node;
use roost_core::limits::LEASES_TRACKED_PER_CONNECTION_MAX;
use roost_core::types::SessionId;

use super::priority::is_overloaded;
use super::renewal_round::RenewalRound;

/// The sessions and leases that a connection has been used for. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Presence(Arc<Mutex<Usage>>);

#[derive(Debug, Default)]
struct Usage {
    session: Option<SessionId>,
    /// The times of the first and the last request made with the session, in µs.
    requests_us: Option<(u64, u64)>,
    /// The session and the time of the last HTTP heartbeat, in µs.
    last_heartbeat: Option<(SessionId, u64)>,
    round: RenewalRound,

    /// Whether the connection has served several sessions or very many leases, as a proxy does.
    is_shared: bool,
    /// Whether the session is tied to a request that stays open on this connection.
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

/// A client that sends its heartbeats at shorter intervals than this, in µs, may be waiting for
/// each response before it sends the next request.
const ROUTINE_PAUSE_US: u64 = 500_000;

/// A client renews its session at least this many times per timeout.
const RENEWALS_PER_TIMEOUT: u64 = 4;

/// Returns whether the response to a heartbeat may wait for the node's next regular report.
/// `pause_us` is the time since any heartbeat on its connection, and `age_us` since one of the same
/// session.
///
/// For a client that renews many sessions in turn, these waits add up. They end once half of the
/// timeout passes between two heartbeats of a session, so they cannot use up the other half.
fn is_routine(pause_us: u64, age_us: u64, timeout_ms: u32) -> bool {
    pause_us >= ROUTINE_PAUSE_US && age_us / 1_000 < u64::from(timeout_ms / 2)
}

impl Presence {
    /// Records that a request was made with `session`.
    pub(crate) fn record_request(&self, session: SessionId, now_us: u64) {
        let mut usage = self.0.lock();
        usage.is_shared |=
            usage.session.replace(session).is_some_and(|previous| previous != session);
        let first_us = usage.requests_us.map_or(now_us, |(first_us, _)| first_us);
        usage.requests_us = Some((first_us, now_us));
    }

    /// Records an HTTP heartbeat, and returns whether it [is routine](is_routine). It never is on a
    /// connection that alternates between sessions.
    pub(crate) fn record_heartbeat(
        &self,
        session: SessionId,
        timeout_ms: u32,
        now_us: u64,
    ) -> bool {
        let previous = self.0.lock().last_heartbeat.replace((session, now_us));
        previous.is_some_and(|(previous, previous_us)| {
            let age_us = now_us.saturating_sub(previous_us);
            previous == session && is_routine(age_us, age_us, timeout_ms)
        })
    }

    /// Records that the node has just confirmed a heartbeat of `session` that it read at `read_us`.
    ///
    /// If an overloaded node has kept that heartbeat waiting behind others for half of the timeout,
    /// this can delay expiry. Shorter rounds endanger no session, and punctual clients have them.
    pub(crate) fn record_confirmation(&self, node: &Node, session: SessionId, read_us: u64) {
        let wait_ms = self.0.lock().round.record(session, read_us..node.now_micros());

        if wait_ms > 0
            && is_overloaded(node)
            && let Some(record) = node.local().session(session)
            && wait_ms >= u64::from(record.timeout_ms() / 2)
        {
            node.sessions().record_renewal_round(wait_ms);
        }
    }

    /// Records that `session` is tied to a request that stays open on this connection.
    pub(crate) fn record_live_session(&self, session: SessionId) {
        let mut usage = self.0.lock();
        let previous = usage.session.replace(session);
        // A live registration gets a new session if its old one expires. That does not make the
        // connection shared.
        usage.is_shared |=
            !usage.is_kept_open && previous.is_some_and(|previous| previous != session);
        usage.is_kept_open = true;
    }

    /// Records that the client has renewed `lease`. `exists` tells which leases are still alive.
    pub(crate) fn record_renewal(
        &self,
        lease: SessionId,
        now_us: u64,
        exists: impl Fn(SessionId) -> bool,
    ) {
        let mut usage = self.0.lock();
        usage.last_renewal_us = Some(now_us);
        if usage.is_shared {
            return;
        }

        let first =
            LeaseUse { first_renewal_us: now_us, last_renewal_us: now_us, is_streamed: false };
        usage.leases.entry(lease).or_insert(first).last_renewal_us = now_us;

        // If too many leases are still alive, assume that this is a proxy, and stop tracking them.
        if usage.leases.len() > LEASES_TRACKED_PER_CONNECTION_MAX {
            usage.leases.retain(|lease, _| exists(*lease));
        }
        if usage.leases.len() > LEASES_TRACKED_PER_CONNECTION_MAX {
            usage.leases.clear();
            usage.is_shared = true;
        }
    }

    /// Returns whether the renewal of `lease` that arrives at `now_us` [is routine](is_routine).
    pub(crate) fn is_renewal_routine(
        &self,
        lease: SessionId,
        timeout_ms: u32,
        now_us: u64,
    ) -> bool {
        let usage = self.0.lock();
        usage.last_renewal_us.zip(usage.leases.get(&lease)).is_some_and(|(last_us, lease)| {
            let age_us = now_us.saturating_sub(lease.last_renewal_us);
            is_routine(now_us.saturating_sub(last_us), age_us, timeout_ms)
        })
    }

    /// Records the end of a keep-alive stream that was opened at `opened_us`.
    pub(crate) fn record_stream_end(&self, opened_us: u64, now_us: u64) {
        for lease in self.0.lock().leases.values_mut() {
            let open_us = now_us.saturating_sub(opened_us.max(lease.first_renewal_us));
            lease.is_streamed |= lease.last_renewal_us >= opened_us && open_us >= STREAMED_US;
        }
    }

    /// Returns the connection's session, or `SessionId::NONE` unless there is exactly one.
    fn session(&self) -> SessionId {
        let usage = self.0.lock();
        usage.session.filter(|_| !usage.is_shared).unwrap_or(SessionId::NONE)
    }

    /// Reports that the client at `host` has closed the connection, and which sessions it has
    /// thereby stopped keeping alive.
    pub(crate) fn report_disconnect(&self, node: &Node, host: IpAddr) {
        let timeout_ms = |session| Some(node.local().session(session)?.timeout_ms());
        if let Some(session) = self.disconnected_session(timeout_ms) {
            node.sessions().on_client_disconnect(session, None);
        }
        node.sessions().on_connection_closed(host, self.session());

        for lease in self.disconnected_leases(timeout_ms) {
            // Each report costs a message to the leader, and only matters for instances.
            if node.local().provided_by(lease).next().is_some() {
                node.sessions().on_client_disconnect(lease, None);
                node.sessions().on_connection_closed(host, lease);
            }
        }
    }

    /// Returns the leases for which the client has kept the connection open, either with a
    /// keep-alive stream or from one renewal to the next.
    fn disconnected_leases(&self, timeout_ms: impl Fn(SessionId) -> Option<u32>) -> Vec<SessionId> {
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

    /// Returns the session whose client has disconnected by closing this connection.
    ///
    /// That conclusion is safe only if the client kept the connection open for a live registration,
    /// or from one renewal to the next. Other clients close connections while they keep running:
    /// they open one per request, or drop idle ones after a few seconds. And a proxy carries many
    /// sessions.
    fn disconnected_session(
        &self,
        timeout_ms: impl Fn(SessionId) -> Option<u32>,
    ) -> Option<SessionId> {
        let usage = self.0.lock();
        let session = usage.session.filter(|_| !usage.is_shared)?;
        if usage.is_kept_open {
            return Some(session);
        }

        let (first_us, last_us) = usage.requests_us.unwrap_or_default();
        let kept_ms = last_us.saturating_sub(first_us) / 1_000;
        let spans_renewal = kept_ms * RENEWALS_PER_TIMEOUT >= u64::from(timeout_ms(session)?);
        spans_renewal.then_some(session)
    }
}

#[cfg(test)]
mod tests {
    use roost_core::types::{Op, Reply};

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

        assert_eq!(presence.disconnected_leases(|_| Some(10_000)), [2, 3, 4].map(SessionId));
    }

    #[test]
    fn only_a_punctual_heartbeat_after_a_pause_is_routine() {
        let presence = Presence::default();
        for (session, at_ms, expected) in [
            (1, 9_000, false),
            (1, 12_750, true),
            (1, 12_751, false),
            (1, 16_500, true),
            (1, 21_500, false),
            (2, 24_000, false),
        ] {
            let session = SessionId(session);
            let now_us = at_ms * 1_000;
            assert_eq!(presence.record_heartbeat(session, 10_000, now_us), expected, "{at_ms}");
            assert_eq!(presence.is_renewal_routine(session, 10_000, now_us), expected, "{at_ms}");
            presence.record_renewal(session, now_us, |_| true);
        }
    }

    #[test]
    fn a_connection_with_very_many_live_leases_is_a_proxy() {
        let presence = Presence::default();
        let leases: Vec<u64> = (1..=2 * LEASES_TRACKED_PER_CONNECTION_MAX as u64).collect();
        stream(&presence, &leases, 0, 60_000);

        assert_eq!(presence.disconnected_leases(|_| Some(10_000)), []);
    }

    #[test]
    fn closing_is_a_disconnect_only_if_the_connection_was_kept_for_one_session() {
        let a = SessionId(1);
        let b = SessionId(2);

        // Each use is a request at the given time, or a live registration if there is no time.
        let after = |uses: &[(SessionId, Option<u64>)]| {
            let presence = Presence::default();
            for (session, request_ms) in uses {
                match request_ms {
                    Some(ms) => presence.record_request(*session, ms * 1_000),
                    None => presence.record_live_session(*session),
                }
            }
            presence.disconnected_session(|_| Some(10_000))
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

    async fn open_sessions(node: &Node, count: usize) -> Vec<SessionId> {
        let mut sessions = Vec::new();
        for _ in 0..count {
            let open = Op::OpenSession { timeout_ms: 3_000, password: [0; 16], owner: None };
            match node.submit_ok(SessionId::NONE, open).await {
                Reply::Session { session, .. } => sessions.push(session),
                other => panic!("expected a session, got {other:?}"),
            }
        }
        sessions
    }

    #[tokio::test]
    async fn punctual_heartbeats_on_a_pooled_connection_keep_no_dead_session() {
        let node = Node::in_memory().await;
        let sessions = open_sessions(&node, 10).await;
        let (dead, live) = sessions.split_first().unwrap();

        // Every live session is renewed twice per second. A proxy passes one of these heartbeats
        // over this connection each time.
        let presence = Presence::default();
        for session in live {
            let read_us = node.now_micros();
            node.advance_time(500).await;
            for session in live {
                assert!(node.sessions().renew(*session).await.unwrap());
            }
            node.sessions().record_storm();
            presence.record_confirmation(&node, *session, read_us);
        }

        assert!(node.local().session(*dead).is_none());
        node.stop().await;
    }

    #[tokio::test]
    async fn a_round_may_outlast_the_timeout_only_on_a_busy_node() {
        const SESSIONS: usize = 10;
        const RESPONSE_MS: u64 = 500;

        for is_busy in [true, false] {
            let node = Node::in_memory().await;
            let sessions = open_sessions(&node, SESSIONS).await;

            let presence = Presence::default();
            for session in sessions.repeat(3) {
                let read_us = node.now_micros();
                node.advance_time(RESPONSE_MS).await;
                node.sessions().renew(session).await.unwrap();
                if is_busy {
                    node.sessions().record_storm();
                }
                presence.record_confirmation(&node, session, read_us);
            }
            assert_eq!(node.local().session_count(), if is_busy { SESSIONS } else { 0 });

            // Once the client stops, its sessions last one round longer than their timeout.
            node.advance_time(9_000).await;
            assert_eq!(node.local().session_count(), 0);
            node.stop().await;
        }
    }
}
