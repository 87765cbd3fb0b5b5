//! The single place that decides what happens to a session whose timeout has passed without a
//! heartbeat.
//!
//! The leader gathers what it knows about the client ([`Silence`]). The tree adds the replicated
//! facts when it applies the leader's proposal.

use super::{Mode, Removal};
use crate::registry::Retention;
use crate::types::Silence;

/// The maximum delay before re-examining a session whose instance outlives its timeout, in ms.
const RECHECK_MS_MAX: u64 = 30_000;

/// Everything that is known about a session that has timed out.
#[derive(Clone, Debug)]
pub struct Evidence<'a> {
    /// What the leader observed about the client's connection and port.
    pub silence: Silence,
    /// How long the session has been held so far, in ms.
    pub held_ms: u64,
    /// Set if the session's only instance stays registered when its provider stops sending
    /// heartbeats.
    pub stay: Option<Retention>,
    /// The current time on the cluster clock, in ms.
    pub now_ms: u64,
    /// The services with a removal policy that would lose providers, each with the number of its
    /// providers that the session owns.
    pub services: Vec<(ProtectionState<'a>, u64)>,
}

/// The state of removal protection for one service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProtectionState<'a> {
    /// The path of the service's provider list.
    pub service: &'a str,
    /// The name of the removal policy.
    pub policy: &'a str,
    /// The fields of the removal policy.
    pub removal: &'a Removal,
    /// Whether the policy is enforced or only observed.
    pub mode: Mode,
    /// The number of providers that are not known to be dead.
    pub present: u64,
    /// The number of providers that have expired within the window.
    pub lost: u64,
    /// The number of providers that may expire within the window.
    pub budget: u64,
}

/// The decision about a session that has timed out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExpiryDecision {
    /// The session expires. Contains the service whose policy would have held the session, had it
    /// not been in observe mode.
    Ends(Option<String>),
    /// The session is held, because services would otherwise lose too many providers.
    Held {
        /// The maximum remaining duration of the hold, in ms.
        for_ms: u64,
        /// The services that would lose too many providers.
        services: Vec<String>,
        /// The removal policy of the first of those services.
        policy: String,
    },
    /// The session's instance stays registered, but is marked as dead.
    Fails,
    /// The session's instance is left as it is, and is re-examined after this many ms.
    Stays(u64),
    /// The session continues as if it had sent a heartbeat, because its instance is not required to
    /// send any.
    Lives,
}

/// Decides what happens to a session that has timed out. `spares_small` is whether a small service
/// may lose more than its share (see [`Removal::budget`]).
pub fn decide_expiry(evidence: &Evidence<'_>, spares_small: bool) -> ExpiryDecision {
    let Evidence { silence, held_ms, stay, now_ms, services } = evidence;
    if *silence == Silence::Confirmed {
        return ExpiryDecision::Ends(None);
    }

    // An instance that outlives its session timeout is first marked as dead, and removed later.
    if let Some(stay) = stay {
        if stay.is_critical {
            let left_ms = stay.removed_at_ms.map(|at_ms| at_ms.saturating_sub(*now_ms));
            if left_ms == Some(0) {
                return ExpiryDecision::Ends(None);
            }
            return ExpiryDecision::Stays(left_ms.unwrap_or(RECHECK_MS_MAX).min(RECHECK_MS_MAX));
        }
        if !stay.reports && *silence != Silence::Refused {
            return ExpiryDecision::Lives;
        }
    }

    // Find the services that require a hold. A refused connection proves that the provider is dead,
    // so protection does not apply.
    let mut held = Vec::new();
    let mut for_ms = 0;
    let mut observed = None;
    for (state, owned) in services.iter().filter(|_| *silence != Silence::Refused) {
        let ProtectionState { service, removal, mode, present, lost, .. } = *state;
        let may_expire = match silence {
            Silence::Answers => false,
            Silence::Disconnected => present.saturating_sub(*owned) >= removal.min_keep,
            _ => removal.allows((present, lost), *owned, spares_small),
        };
        if may_expire || *held_ms >= removal.max_hold_ms {
            continue;
        }

        if mode == Mode::Observe {
            observed.get_or_insert(service.to_owned());
            continue;
        }
        held.push(state);
        for_ms = for_ms.max(removal.max_hold_ms - held_ms);
    }

    match held.first() {
        Some(first) => {
            let services = held.iter().map(|state| state.service.to_owned()).collect();
            ExpiryDecision::Held { for_ms, services, policy: first.policy.to_owned() }
        }
        None if stay.is_some() => ExpiryDecision::Fails,
        None => ExpiryDecision::Ends(observed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_000_000;

    /// Decides on a session that owns one provider of a service. `counts` is the service's number
    /// of present and lost providers.
    fn decide(silence: Silence, counts: (u64, u64), stay: Option<Retention>) -> ExpiryDecision {
        let removal = Removal::default();
        let services = vec![(web(&removal, Mode::Enforce, counts), 1)];
        decide_expiry(&Evidence { silence, held_ms: 0, stay, now_ms: NOW_MS, services }, true)
    }

    fn web(removal: &Removal, mode: Mode, (present, lost): (u64, u64)) -> ProtectionState<'_> {
        let budget = removal.budget(present + lost, true);
        ProtectionState { service: "web", policy: "p", removal, mode, present, lost, budget }
    }

    fn held(for_ms: u64) -> ExpiryDecision {
        ExpiryDecision::Held { for_ms, services: vec!["web".to_owned()], policy: "p".to_owned() }
    }

    #[test]
    fn decision_depends_on_the_evidence_and_the_budget() {
        let hold = || held(600_000);
        let ends = || ExpiryDecision::Ends(None);
        for (silence, service, expected) in [
            // A single unresponsive client is not an outage.
            (Silence::Silent, (20, 0), ends()),
            (Silence::Silent, (17, 3), ends()),
            (Silence::Silent, (16, 4), hold()),
            // A small service stays reachable. One of three providers is kept, whether the hosts
            // are dead or the network is broken.
            (Silence::Silent, (2, 1), ends()),
            (Silence::Silent, (1, 2), hold()),
            // A provider that is proven to be dead needs no protection.
            (Silence::Refused, (1, 2), ends()),
            (Silence::Disconnected, (1, 2), ends()),
            (Silence::Confirmed, (1, 2), ends()),
            (Silence::Answers, (20, 0), hold()),
        ] {
            assert_eq!(decide(silence, service, None), expected, "{silence:?} {service:?}");
        }
    }

    #[test]
    fn lingering_instance_is_marked_dead_before_it_is_removed() {
        let stay = |reports, is_critical, left_ms: Option<u64>| {
            let removed_at_ms = left_ms.map(|left_ms| NOW_MS + left_ms);
            Some(Retention { reports, is_critical, removed_at_ms })
        };

        for (silence, stay, expected) in [
            (Silence::Silent, stay(true, false, None), ExpiryDecision::Fails),
            (Silence::Refused, stay(true, false, None), ExpiryDecision::Fails),
            (Silence::Silent, stay(false, false, None), ExpiryDecision::Lives),
            (Silence::Refused, stay(false, false, None), ExpiryDecision::Fails),
            (Silence::Silent, stay(true, true, None), ExpiryDecision::Stays(RECHECK_MS_MAX)),
            (Silence::Refused, stay(true, true, Some(9)), ExpiryDecision::Stays(9)),
            (Silence::Silent, stay(true, true, Some(0)), ExpiryDecision::Ends(None)),
            (Silence::Confirmed, stay(true, true, None), ExpiryDecision::Ends(None)),
        ] {
            assert_eq!(decide(silence, (3, 0), stay), expected, "{silence:?} {stay:?}");
        }

        let protected = decide(Silence::Silent, (1, 2), stay(true, false, None));
        assert!(matches!(protected, ExpiryDecision::Held { .. }), "protection counts them, too");
    }

    #[test]
    fn hold_is_bounded_and_observe_mode_never_holds() {
        let removal = Removal::default();
        let judged = |mode, held_ms| {
            let silence = Silence::Silent;
            let now_ms = NOW_MS;
            let services = vec![(web(&removal, mode, (16, 4)), 1)];
            decide_expiry(&Evidence { silence, held_ms, stay: None, now_ms, services }, true)
        };

        assert_eq!(judged(Mode::Enforce, 599_000), held(1_000));
        assert_eq!(judged(Mode::Enforce, 600_000), ExpiryDecision::Ends(None));
        assert_eq!(judged(Mode::Observe, 0), ExpiryDecision::Ends(Some("web".to_owned())));
    }
}
