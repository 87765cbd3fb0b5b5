//! Checks that sessions never expire early, and are reported as expired only after their znodes are
//! gone.
//!
//! 1. *Never early.* If an open or renew request sent at time s is acknowledged, the session lives
//!    at least until s + timeout. Before then, no response may report that it has expired or that
//!    its znode is missing, unless the client has closed it.
//! 2. *Gone once reported.* A linearizable read that starts after an "expired" response does not
//!    find the znode.
//! 3. *Gone in time.* A silent session's znode disappears within the timeout plus a grace period
//!    that the caller chooses. After that, the znode is a ghost. Sessions may expire late during an
//!    outage, because the next leader must give each of them a full timeout. So [`check_liveness`]
//!    counts from the end of the last fault at the earliest, while [`ghost_us`] covers the whole
//!    run but only measures. Both use the suite's own clock.
//!
//! Runs in O(n) per session.

use serde::{Deserialize, Serialize};

use super::{Verdict, format_time};

/// The history of one session: its client's requests, and all observations of its znode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionHistory {
    /// The session id.
    pub session: String,
    /// The session timeout.
    pub timeout_us: u64,
    /// The events, ordered by their end time.
    pub events: Vec<SessionEvent>,
}

/// One request and its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionEvent {
    /// When the request was sent.
    pub start_us: u64,
    /// When the response arrived.
    pub end_us: u64,
    /// What the response revealed about the session.
    pub said: Observation,
}

/// What a response reveals about a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Observation {
    /// The session was opened or renewed, which guarantees it a full timeout.
    Alive,
    /// A renewal was sent, but guarantees nothing: either the response carries no guarantee, or
    /// none arrived.
    PerhapsRenewed,
    /// The client closed the session. The event ends with the response, or when the client gave up.
    Closed,
    /// The session was reported as expired.
    Expired,
    /// A linearizable read found the session's znode.
    ZnodeThere,
    /// A linearizable read did not find the znode, although its creation had been acknowledged.
    ZnodeGone,
}

impl SessionHistory {
    /// Returns the time until which the session was guaranteed to live, based on the acknowledged
    /// renewals that were sent by `before_us`. Closing the session ends the guarantee.
    fn guaranteed_until_us(&self, before_us: u64) -> u64 {
        let renewals = self
            .events
            .iter()
            .filter(|event| event.said == Observation::Alive && event.start_us <= before_us);
        let until = renewals.map(|event| event.start_us + self.timeout_us).max().unwrap_or(0);

        let closed = self.events.iter().filter(|event| event.said == Observation::Closed);
        closed.map(|event| event.start_us).min().map_or(until, |closed| until.min(closed))
    }
}

/// Checks the two safety rules: "never early" and "gone once reported".
pub fn check(lives: &[SessionHistory]) -> Verdict {
    let mut violations = Vec::new();
    for life in lives {
        // When the first response that reported the expiry arrived.
        let mut expired_us: Option<u64> = None;
        for event in &life.events {
            let until = life.guaranteed_until_us(event.end_us);
            let session = &life.session;
            let at = format_time(event.end_us);

            match event.said {
                Observation::Expired | Observation::ZnodeGone if event.end_us < until => {
                    violations.push(format!(
                        "session {session}: the response at {at} was {:?}, but the session \
                             was valid until at least {}",
                        event.said,
                        format_time(until)
                    ));
                }
                Observation::ZnodeThere
                    if expired_us.is_some_and(|expired| expired < event.start_us) =>
                {
                    violations.push(format!(
                        "session {session}: its znode was found at {at}, after the session \
                             was reported as expired"
                    ));
                }
                _ => {}
            }

            if event.said == Observation::Expired {
                expired_us = Some(expired_us.unwrap_or(event.end_us));
            }
        }
    }

    Verdict::from_violations(violations)
}

/// Checks the third rule: a znode is gone within the session timeout plus `grace_us`, counted from
/// the session's last request or from `healed_us`, whichever is later.
pub fn check_liveness(lives: &[SessionHistory], healed_us: u64, grace_us: u64) -> Verdict {
    let mut violations = Vec::new();
    for life in lives {
        let requests = life.events.iter().filter(|event| {
            matches!(
                event.said,
                Observation::Alive | Observation::PerhapsRenewed | Observation::Closed
            )
        });
        let last_us = requests.map(|event| event.end_us).max().unwrap_or(0).max(healed_us);
        let due_us = last_us + life.timeout_us + grace_us;

        let seen = life.events.iter().filter(|event| event.said == Observation::ZnodeThere);
        if let Some(late) = seen.map(|event| event.start_us).max().filter(|at_us| *at_us > due_us) {
            violations.push(format!(
                "session {}: its znode was found at {}, but should have been deleted by {}",
                life.session,
                format_time(late),
                format_time(due_us)
            ));
        }
    }

    Verdict::from_violations(violations)
}

/// Returns the total time for which znodes were still found after their session's timeout plus
/// `grace_us`.
pub fn ghost_us(lives: &[SessionHistory], grace_us: u64) -> u64 {
    let ghost = |life: &SessionHistory| {
        let due = life.guaranteed_until_us(u64::MAX) + grace_us;
        let seen = life.events.iter().filter(|event| event.said == Observation::ZnodeThere);
        seen.map(|event| event.start_us.saturating_sub(due)).max().unwrap_or(0)
    };
    lives.iter().map(ghost).sum()
}

#[cfg(test)]
mod tests {
    use super::{Observation, SessionEvent, SessionHistory, check, check_liveness, ghost_us};
    use crate::check::Verdict;

    fn life(events: &[(u64, u64, Observation)]) -> SessionHistory {
        let event = |&(start_us, end_us, said)| SessionEvent { start_us, end_us, said };
        let events = events.iter().map(event).collect();
        SessionHistory { session: "0x1".into(), timeout_us: 100, events }
    }

    #[test]
    fn a_session_that_lives_long_enough_is_accepted() {
        let silent = life(&[
            (0, 5, Observation::Alive),
            (50, 55, Observation::Alive),
            (140, 145, Observation::ZnodeThere),
            (149, 151, Observation::Expired),
            (152, 153, Observation::ZnodeGone),
        ]);
        let closed = life(&[
            (0, 5, Observation::Alive),
            (10, 12, Observation::Closed),
            (13, 14, Observation::ZnodeGone),
        ]);
        assert_eq!(check(&[silent, closed]), Verdict::Ok);
    }

    #[test]
    fn an_early_expiry_is_rejected() {
        assert!(
            check(&[life(&[(0, 5, Observation::Alive), (90, 99, Observation::Expired)])])
                .is_violated()
        );
        let renewed = [
            (0, 5, Observation::Alive),
            (50, 60, Observation::Alive),
            (120, 130, Observation::ZnodeGone),
        ];
        assert!(check(&[life(&renewed)]).is_violated());
    }

    #[test]
    fn a_znode_that_is_found_after_the_reported_expiry_is_rejected() {
        let bad = [
            (0, 5, Observation::Alive),
            (100, 110, Observation::Expired),
            (111, 112, Observation::ZnodeThere),
        ];
        assert!(check(&[life(&bad)]).is_violated());
    }

    #[test]
    fn a_ghost_is_measured_from_the_end_of_the_grace() {
        let late = [life(&[(0, 5, Observation::Alive), (190, 191, Observation::ZnodeThere)])];
        assert_eq!((ghost_us(&late, 20), ghost_us(&late, 95)), (70, 0));
    }

    #[test]
    fn the_deadline_counts_from_the_last_request_or_the_last_fault() {
        let late = [life(&[(0, 5, Observation::Alive), (190, 191, Observation::ZnodeThere)])];
        assert_eq!(check_liveness(&late, 0, 85), Verdict::Ok);
        assert!(check_liveness(&late, 0, 84).is_violated());
        assert_eq!(check_liveness(&late, 70, 20), Verdict::Ok, "a fault delayed it");

        let renewed = [
            (0, 5, Observation::Alive),
            (60, 70, Observation::PerhapsRenewed),
            (190, 191, Observation::ZnodeThere),
        ];
        assert_eq!(
            check_liveness(&[life(&renewed)], 0, 20),
            Verdict::Ok,
            "it may have been renewed"
        );
    }

    #[test]
    fn an_unconfirmed_renewal_does_not_extend_the_guarantee() {
        let early = [
            (0, 5, Observation::Alive),
            (60, 70, Observation::PerhapsRenewed),
            (101, 102, Observation::Expired),
        ];
        assert_eq!(check(&[life(&early)]), Verdict::Ok);
    }
}
