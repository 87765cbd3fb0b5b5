//! Named scenarios: the long outages for which people choose an AP registry.
//!
//! A scenario has three zones, each with one node. It determines the fault, what happens to the
//! providers of the registry workload, and where the consumers are. The outage starts after a
//! tenth of the run, and leaves three tenths for recovery.

use std::fmt::{self, Display};
use std::ops::Range;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{Family, Fault, Group, NodeRef, Party, Schedule, Step};

/// What happens in a run. Its text form is the name in lowercase, with hyphens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scenario {
    /// The leader's zone is cut off.
    ZoneCut,
    /// The leader and one follower cannot reach each other.
    BrokenLink,
    /// Two of the three nodes are down.
    QuorumLoss,
    /// Two zones cannot reach any node.
    RegistryUnreachable,
    /// All providers of one zone hang.
    HostHang,
    /// No client can reach any node, and then all of them can.
    MassReconnect,
    /// Providers come and go at random, under any schedule.
    #[default]
    Random,
    /// Nothing fails, and providers are only deployed. This is the baseline for the others.
    NoFaults,
    /// A single provider crashes, which is too little to trigger any protection.
    OneCrash,
    /// The label of a schedule file in the results of a comparison. It cannot be selected by name.
    Custom,
}

impl Scenario {
    /// Every scenario with an outage.
    pub const ALL: [Scenario; 7] = [
        Scenario::ZoneCut,
        Scenario::BrokenLink,
        Scenario::QuorumLoss,
        Scenario::RegistryUnreachable,
        Scenario::HostHang,
        Scenario::MassReconnect,
        Scenario::Random,
    ];

    /// The number of nodes in a named scenario.
    pub const NODES: u8 = 3;

    /// Returns the scenario's name in the text form.
    pub fn name(self) -> &'static str {
        match self {
            Scenario::ZoneCut => "zone-cut",
            Scenario::BrokenLink => "broken-link",
            Scenario::QuorumLoss => "quorum-loss",
            Scenario::RegistryUnreachable => "registry-unreachable",
            Scenario::HostHang => "host-hang",
            Scenario::MassReconnect => "mass-reconnect",
            Scenario::Random => "random",
            Scenario::NoFaults => "no-faults",
            Scenario::OneCrash => "one-crash",
            Scenario::Custom => "custom",
        }
    }

    /// Describes the scenario in one sentence.
    pub fn description(self) -> &'static str {
        match self {
            Scenario::ZoneCut => {
                "One zone is cut off with its node, providers and consumers, while providers are \
                 deployed and crash."
            }
            Scenario::BrokenLink => {
                "Two of the three nodes cannot reach each other, while providers are deployed and \
                 crash."
            }
            Scenario::QuorumLoss => {
                "Two of the three nodes are down, while providers are deployed and crash."
            }
            Scenario::RegistryUnreachable => {
                "Two thirds of the providers lose the registry, but still serve their callers."
            }
            Scenario::HostHang => {
                "A third of the providers hang simultaneously, and never recover."
            }
            Scenario::MassReconnect => {
                "All providers and consumers lose the registry, and then reconnect simultaneously."
            }
            Scenario::Random => "Short faults overlap at random, while providers come and go.",
            Scenario::NoFaults => "Nothing fails, while providers are deployed.",
            Scenario::OneCrash => "One provider crashes and is replaced, while nothing else fails.",
            Scenario::Custom => "The faults come from a schedule file.",
        }
    }

    /// Returns the duration of a run unless another one is given. In a named scenario, this makes
    /// the outage last a minute.
    pub fn default_duration_ms(self) -> u64 {
        if self == Scenario::Random { 60_000 } else { 100_000 }
    }

    /// Returns the period of the outage in a named scenario that lasts `duration_ms`.
    pub fn outage_ms(duration_ms: u64) -> Range<u64> {
        duration_ms / 10..duration_ms / 10 * 7
    }

    /// Returns the site of all consumers, or `None` if every site has some.
    pub fn consumer_site(self) -> Option<u8> {
        // A consumer that has lost the registry too would not notice that providers are removed.
        (self == Scenario::RegistryUnreachable).then_some(3)
    }

    /// Returns the schedule of a named scenario. The seed affects only the workload.
    pub fn schedule(self, seed: u64, duration_ms: u64) -> Schedule {
        let Range { start, end } = Scenario::outage_ms(duration_ms);
        let step = self.fault().map(|fault| Step { at_ms: start, for_ms: end - start, fault });
        Schedule {
            seed,
            nodes: Scenario::NODES,
            duration_ms,
            families: Family::defaults(),
            scenario: self,
            steps: step.into_iter().collect(),
        }
    }

    fn fault(self) -> Option<Fault> {
        let first = |count: u8, party: fn(NodeRef) -> Party| {
            Group::Of((1..=count).map(NodeRef::Number).map(party).collect())
        };
        let without_registry = |sites| {
            let nodes = first(Scenario::NODES, Party::Node);
            Fault::Partition(vec![first(sites, Party::Clients), nodes])
        };

        match self {
            Scenario::ZoneCut => {
                let zone = vec![Party::Node(NodeRef::Leader), Party::Clients(NodeRef::Leader)];
                Some(Fault::Partition(vec![Group::Of(zone), Group::Rest]))
            }
            Scenario::BrokenLink => {
                let alone = |node| Group::Of(vec![Party::Node(node)]);
                Some(Fault::Partition(vec![alone(NodeRef::Leader), alone(NodeRef::Follower)]))
            }
            Scenario::QuorumLoss => Some(Fault::Kill(vec![NodeRef::Leader, NodeRef::Follower])),
            Scenario::RegistryUnreachable => Some(without_registry(2)),
            Scenario::MassReconnect => Some(without_registry(Scenario::NODES)),
            Scenario::HostHang
            | Scenario::Random
            | Scenario::NoFaults
            | Scenario::OneCrash
            | Scenario::Custom => None,
        }
    }
}

impl Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Scenario {
    type Err = String;

    fn from_str(word: &str) -> Result<Scenario, String> {
        let all = Scenario::ALL.into_iter().chain([Scenario::NoFaults, Scenario::OneCrash]);
        all.clone().find(|scenario| scenario.name() == word).ok_or_else(|| {
            let names = all.map(Scenario::name).collect::<Vec<_>>().join(", ");
            format!("unknown scenario {word:?}: expected one of {names}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Scenario, Schedule};

    #[test]
    fn the_schedule_of_a_scenario_has_an_outage_of_a_minute_and_round_trips() {
        let schedule = |scenario: Scenario| scenario.schedule(7, scenario.default_duration_ms());
        assert_eq!(
            schedule(Scenario::RegistryUnreachable).to_string(),
            "schedule seed 7 nodes 3 duration 100s scenario registry-unreachable\n\
             at 10s for 60s partition c1 c2 | n1 n2 n3\n"
        );

        for schedule in Scenario::ALL.map(schedule) {
            assert_eq!(schedule.to_string().parse::<Schedule>(), Ok(schedule));
        }
    }
}
