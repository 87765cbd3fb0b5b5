//! An evacuation drill with hung applications, and the verdict on what both sites list meanwhile.
//!
//! The drill goes through the [`Stage`]s in order. [`FLEET`] says where each service runs and when
//! its instances hang, so the checker knows which of the listed instances can serve a call.

use serde::Serialize;

use super::NAMES;
use crate::check::Verdict;

/// Verdict name for [`check`].
pub(super) const LIVE: &str = "hung applications and an evacuation leave callers a live instance";

/// The site that is evacuated.
pub(super) const EAST: &str = NAMES[0];
const WEST: &str = NAMES[1];

/// The stages of the drill. Each one adds to the earlier ones, except for the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) enum Stage {
    /// All applications are running.
    Running,
    /// Some applications have stopped sending heartbeats.
    Hung,
    /// East is evacuated.
    Evacuated,
    /// The applications whose traffic has left east are switched off without deregistering.
    SwitchedOff,
    /// The link is cut.
    Cut,
    /// The link has healed, and the evacuation has ended.
    Resumed,
}

/// The instances of one service in one site.
#[derive(Debug)]
pub(super) struct Deployment {
    pub(super) service: &'static str,
    pub(super) site: &'static str,
    /// The stage from which the instances hang. `None` if they never do.
    pub(super) hangs_at: Option<Stage>,
}

impl Deployment {
    pub(super) fn is_alive(&self, stage: Stage) -> bool {
        self.hangs_at.is_none_or(|hangs_at| stage < hangs_at)
    }
}

/// The names of the services in [`FLEET`].
pub(super) const SERVICES: [&str; 3] = ["lost", "staying", "moving"];

pub(super) static FLEET: [Deployment; 5] = [
    // West must learn that these instances hang.
    Deployment { service: "lost", site: EAST, hangs_at: Some(Stage::Hung) },
    // The evacuation must not move this service to the hung instances.
    Deployment { service: "staying", site: EAST, hangs_at: None },
    Deployment { service: "staying", site: WEST, hangs_at: Some(Stage::Hung) },
    // The cut must not move this service back to the instances that are switched off.
    Deployment { service: "moving", site: EAST, hangs_at: Some(Stage::SwitchedOff) },
    Deployment { service: "moving", site: WEST, hangs_at: None },
];

/// The instance list of one service, as one site showed it.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Observation {
    pub(super) stage: Stage,
    pub(super) site: &'static str,
    pub(super) service: &'static str,
    pub(super) instances: Vec<ListedInstance>,
}

/// An instance in an [`Observation`].
#[derive(Clone, Debug, Serialize)]
pub(super) struct ListedInstance {
    /// The site that the instance runs in.
    pub(super) site: String,
    pub(super) is_healthy: bool,
    /// Whether its status and weight allow calls.
    pub(super) gets_calls: bool,
}

impl Observation {
    /// Describes what is wrong with the list, if anything.
    pub(super) fn problem(&self) -> Option<&'static str> {
        let is_alive_in = |site: &str| {
            let mut deployments = FLEET.iter().filter(|it| it.service == self.service);
            deployments.any(|it| it.site == site && it.is_alive(self.stage))
        };
        let calls = |site: &str| self.instances.iter().any(|it| it.gets_calls && it.site == site);

        if self.instances.iter().any(|it| it.is_healthy && !is_alive_in(&it.site)) {
            return Some("a hung instance is shown as healthy");
        }

        let is_reachable = |site: &str| site == self.site || self.stage != Stage::Cut;
        let mut usable = NAMES.into_iter().filter(|site| is_reachable(site) && is_alive_in(site));
        if usable.clone().next().is_some() && !usable.any(calls) {
            return Some("no live instance gets calls");
        }

        let is_evacuated = (Stage::Evacuated..Stage::Resumed).contains(&self.stage);
        (is_evacuated && is_alive_in(WEST) && calls(EAST))
            .then_some("the evacuated site gets calls")
    }
}

/// Checks the lists that the sites settled on in each stage, and all lists during the cut.
pub(super) fn check(observations: &[Observation]) -> Verdict {
    let describe = |observation: &Observation| {
        let Observation { stage, site, service, .. } = observation;
        Some(format!("stage {stage:?}, service {service} in {site}: {}", observation.problem()?))
    };
    let mut violations: Vec<String> = observations.iter().filter_map(describe).collect();
    violations.sort();
    violations.dedup();

    if violations.is_empty() && !observations.iter().any(|it| it.stage == Stage::Cut) {
        return Verdict::Unknown("no list was read while the link was cut".into());
    }
    Verdict::from_violations(violations)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy(site: &str) -> ListedInstance {
        ListedInstance { site: site.to_owned(), is_healthy: true, gets_calls: true }
    }

    fn suspect(site: &str) -> ListedInstance {
        ListedInstance { is_healthy: false, ..healthy(site) }
    }

    #[test]
    fn a_hung_instance_may_be_listed_but_not_as_healthy() {
        let list =
            |instances| Observation { stage: Stage::Hung, site: WEST, service: "lost", instances };

        assert_eq!(list(vec![suspect(EAST)]).problem(), None);
        assert_eq!(
            list(vec![healthy(EAST)]).problem(),
            Some("a hung instance is shown as healthy")
        );
    }

    #[test]
    fn an_evacuation_must_not_take_out_the_only_live_instances() {
        let stage = Stage::Evacuated;
        let list = |instances| Observation { stage, site: EAST, service: "staying", instances };
        let taken_out = ListedInstance { gets_calls: false, ..healthy(EAST) };

        assert_eq!(list(vec![healthy(EAST)]).problem(), None);
        assert_eq!(
            list(vec![taken_out, suspect(WEST)]).problem(),
            Some("no live instance gets calls")
        );
    }

    #[test]
    fn a_cut_must_not_bring_back_instances_that_are_switched_off() {
        let list =
            |instances| Observation { stage: Stage::Cut, site: EAST, service: "moving", instances };

        assert_eq!(check(&[list(vec![suspect(WEST)])]), Verdict::Ok);
        assert!(matches!(check(&[list(vec![suspect(EAST), suspect(WEST)])]), Verdict::Violated(_)));
        assert!(matches!(check(&[]), Verdict::Unknown(_)));
    }
}
