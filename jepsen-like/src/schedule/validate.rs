//! Rejects a handwritten schedule with a step that cannot do what it says.

use std::collections::BTreeSet;

use super::{Family, Fault, Link, Network, NodeRef, Party, Schedule, Step, resolve_roles};

impl Schedule {
    /// Checks every step against the number of nodes and the duration. This is separate from
    /// parsing, because the command line can override both.
    pub fn validate(&self) -> Result<(), String> {
        if let Some(site) = self.scenario.consumer_site().filter(|site| *site > self.nodes) {
            return Err(format!("the scenario {} needs {site} nodes", self.scenario));
        }

        for (index, step) in self.steps.iter().enumerate() {
            let checked = self.validate_step(step, &self.steps[..index]);
            checked.map_err(|reason| format!("`{step}`: {reason}"))?;
        }
        Ok(())
    }

    fn validate_step(&self, step: &Step, earlier: &[Step]) -> Result<(), String> {
        if step.for_ms == 0 {
            return Err("a fault must last longer than 0s".into());
        }
        if step.at_ms >= self.duration_ms {
            return Err(format!("the run ends after {}s", self.duration_ms as f64 / 1e3));
        }
        self.validate_parties(&step.fault)?;

        if matches!(
            step.fault,
            Fault::Clock { ms: 0, .. }
                | Fault::Rate { percent: 100, .. }
                | Fault::FsyncSlow { ms: 0, .. }
        ) {
            return Err("this amount changes nothing".into());
        }

        let is_link_fault =
            matches!(step.fault.family(), Family::Network | Family::Slow | Family::Packet);
        if is_link_fault && !self.can_change_a_link(&step.fault) {
            return Err(format!("this changes no link in a cluster of {}", self.nodes));
        }

        let active = earlier.iter().filter(|other| step.at_ms < other.until_ms());
        let mut stopped = active.flat_map(|other| other.fault.provider_sites());
        match stopped.find(|site| step.fault.provider_sites().contains(site)) {
            Some(site) => Err(format!("the providers of c{site} are already stopped then")),
            None => Ok(()),
        }
    }

    fn validate_parties(&self, fault: &Fault) -> Result<(), String> {
        let has_sides =
            matches!(fault, Fault::Partition(_) | Fault::OneWay { .. } | Fault::Block { .. });
        let mut seen = BTreeSet::new();

        // The text form names the parties of all kinds of fault in the same way.
        for party in fault.to_string().split(' ').filter_map(|word| word.parse::<Party>().ok()) {
            let (Party::Node(node) | Party::Clients(node)) = party;
            let nodes_min = match node {
                NodeRef::Number(number) => number,
                NodeRef::Leader => 1,
                NodeRef::Follower | NodeRef::Last => 2,
            };
            if self.nodes < nodes_min {
                return Err(format!("there is no {party} in a cluster of {}", self.nodes));
            }
            if has_sides && !seen.insert(party) {
                return Err(format!("{party} appears twice"));
            }
        }
        Ok(())
    }

    /// Returns whether `fault` changes a link with at least one choice of the leader.
    fn can_change_a_link(&self, fault: &Fault) -> bool {
        (1..=self.nodes).any(|leader| {
            let fault = resolve_roles(fault, leader, self.nodes);
            let network = Network::with_faults([&fault], self.nodes);
            network.faulty_links().any(|(_, _, link)| link != Link::default())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Family, Schedule};

    #[test]
    fn a_step_that_cannot_act_is_rejected_with_the_reason() {
        for (steps, expected) in [
            ("at 1s for 1s kill n4", "`at 1s for 1s kill n4`: there is no n4 in a cluster of 3"),
            ("at 1s for 1s partition n1 c5 | rest", "there is no c5"),
            ("at 1s for 1s hang-providers c4", "there is no c4"),
            ("at 1s for 0s kill n1", "longer than 0s"),
            ("at 9s for 1s kill n1", "the run ends after 9s"),
            ("at 1s for 1s ring", "changes no link"),
            ("at 1s for 1s loss n1 0%", "changes no link"),
            ("at 1s for 1s clock n1 +0s", "changes nothing"),
            ("at 1s for 1s rate n1 100%", "changes nothing"),
            ("at 1s for 1s fsync-slow n1 0ms", "changes nothing"),
            ("at 1s for 1s one-way n1 -> n1", "n1 appears twice"),
            ("at 1s for 1s partition n1 n2 | n2 n3", "n2 appears twice"),
            ("at 1s for 3s hang-providers c1\nat 2s for 1s crash-providers c1", "already stopped"),
        ] {
            let text = format!("schedule seed 1 nodes 3 duration 9s\n{steps}");
            let reason = text.parse::<Schedule>().unwrap().validate().unwrap_err();
            assert!(reason.contains(expected), "{steps}: {reason}");
        }
    }

    #[test]
    fn generated_schedules_and_those_of_the_repository_are_valid() {
        for seed in 0..20 {
            assert_eq!(Schedule::generate(seed, 3, 60_000, &Family::ALL.into()).validate(), Ok(()));
        }

        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/schedules");
        for entry in std::fs::read_dir(dir).unwrap() {
            let text = std::fs::read_to_string(entry.unwrap().path()).unwrap();
            assert_eq!(text.parse::<Schedule>().unwrap().validate(), Ok(()));
        }
    }
}
