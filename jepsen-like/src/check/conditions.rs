//! Reconstructs from the injected faults who could reach whom at each moment of a run, and which
//! nodes had a quorum. Nothing here depends on what a registry did or reported.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::fault::FaultSpan;
use crate::schedule::{End, Family, Fault, Network};

/// A node's situation while links are cut or nodes are down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    WithQuorum,
    WithoutQuorum,
}

/// A period in which no fault starts or ends.
struct Phase {
    from_us: u64,
    network: Network,
    running: BTreeSet<u8>,
    with_quorum: BTreeSet<u8>,
    /// Whether any link is cut or any node is down.
    has_outage: bool,
    /// The nodes through which the clients of their own site are guaranteed to be able to write.
    must_progress: BTreeSet<u8>,
}

impl Phase {
    fn new(from_ms: u64, bands: &[FaultSpan], nodes: u8) -> Phase {
        let active = bands.iter().filter(|band| (band.from_ms..band.until_ms).contains(&from_ms));
        let faults: Vec<Fault> = active.filter_map(|band| band.fault.parse().ok()).collect();
        let network = Network::with_faults(&faults, nodes);

        let mut running: BTreeSet<u8> = (1..=nodes).collect();
        for fault in &faults {
            if fault.keeps_down() || matches!(fault, Fault::Pause(_)) {
                running = &running - &fault.nodes(nodes);
            }
        }

        let with_quorum = network.nodes_with_quorum(&running, nodes);
        let has_outage = running.len() < usize::from(nodes)
            || network.faulty_links().any(|(_, _, link)| link.is_cut || link.is_blocked);

        let mut must_progress = BTreeSet::new();
        if faults.iter().all(allows_progress) {
            let stuck: BTreeSet<u8> = faults.iter().filter_map(Fault::stuck_node).collect();
            let voters = &(&running - &stuck) - &doubtful_voters(from_ms, bands, nodes);
            must_progress = network.nodes_with_quorum(&voters, nodes);
            must_progress.retain(|node| network.is_open(End::Site(*node), End::Node(*node)));
        }

        Phase { from_us: from_ms * 1_000, network, running, with_quorum, has_outage, must_progress }
    }

    fn side(&self, node: u8) -> Option<Side> {
        let is_reachable =
            self.running.contains(&node) && self.network.is_open(End::Site(node), End::Node(node));
        let side =
            if self.with_quorum.contains(&node) { Side::WithQuorum } else { Side::WithoutQuorum };
        (self.has_outage && is_reachable).then_some(side)
    }
}

/// Returns whether progress is guaranteed during `fault`. That is so if it leaves each node and
/// link either fully working or unusable, instead of degrading it.
fn allows_progress(fault: &Fault) -> bool {
    fault.keeps_down()
        || fault.stuck_node().is_some()
        || matches!(
            fault,
            Fault::Pause(_)
                | Fault::Partition(_)
                | Fault::OneWay { .. }
                | Fault::Block { .. }
                | Fault::Bridge(_)
                | Fault::Ring
                | Fault::StderrBlock(_)
                | Fault::Transfer(_)
        )
}

/// Returns the nodes that may have exited or lost their membership because of a fault that started
/// by `at_ms`. The faults do not show when such a node becomes a working voter again.
fn doubtful_voters(at_ms: u64, bands: &[FaultSpan], nodes: u8) -> BTreeSet<u8> {
    let started = bands.iter().filter(|band| band.from_ms <= at_ms);
    let faults = started.filter_map(|band| band.fault.parse::<Fault>().ok());
    let lasting = faults.filter(|fault| {
        fault.family() == Family::Damage
            || matches!(fault, Fault::Leave(_) | Fault::FsyncFail(_) | Fault::DiskFull(_))
    });
    lasting.flat_map(|fault| fault.nodes(nodes)).collect()
}

/// The state of the network and the nodes over time.
pub(super) struct Conditions {
    /// The phases in order. The first one starts at 0.
    phases: Vec<Phase>,
}

impl Conditions {
    pub(super) fn new(bands: &[FaultSpan], nodes: u8) -> Conditions {
        let changes = bands.iter().flat_map(|band| [band.from_ms, band.until_ms]);
        let starts: BTreeSet<u64> = changes.chain([0]).collect();
        let phases = starts.into_iter().map(|from_ms| Phase::new(from_ms, bands, nodes));
        Conditions { phases: phases.collect() }
    }

    fn index_at(&self, at_us: u64) -> usize {
        self.phases.partition_point(|phase| phase.from_us <= at_us) - 1
    }

    /// Returns whether the clients of one site can call those of another at `at_us`.
    pub(super) fn can_call(&self, from: u8, to: u8, at_us: u64) -> bool {
        self.phases[self.index_at(at_us)].network.is_open(End::Site(from), End::Site(to))
    }

    /// Returns whether the clients of `site` can reach a node that has a quorum at `at_us`.
    pub(super) fn reaches_quorum(&self, site: u8, at_us: u64) -> bool {
        let Phase { network, with_quorum, .. } = &self.phases[self.index_at(at_us)];
        with_quorum.iter().any(|node| network.is_open(End::Site(site), End::Node(*node)))
    }

    /// Returns the periods, in µs, in which writes through `node` must succeed. No fault starts or
    /// ends within a period.
    pub(super) fn periods_of_progress(&self, node: u8) -> Vec<Range<u64>> {
        let ends = self.phases.iter().skip(1).map(|next| next.from_us).chain([u64::MAX]);
        self.phases
            .iter()
            .zip(ends)
            .filter(|(phase, _)| phase.must_progress.contains(&node))
            .map(|(phase, until_us)| phase.from_us..until_us)
            .collect()
    }

    /// Returns whether no fault killed or paused `node` between `from_us` and `until_us`.
    pub(super) fn runs_throughout(&self, node: u8, from_us: u64, until_us: u64) -> bool {
        let phases = &self.phases[self.index_at(from_us)..=self.index_at(until_us)];
        phases.iter().all(|phase| phase.running.contains(&node))
    }

    /// Returns the side that `node` was on from `from_us` until `until_us`. Returns `None` if the
    /// side changed, if there was no outage, or if the node's own site could not reach the node.
    pub(super) fn side_throughout(&self, node: u8, from_us: u64, until_us: u64) -> Option<Side> {
        let phases = &self.phases[self.index_at(from_us)..=self.index_at(until_us)];
        let side = phases[0].side(node)?;
        phases.iter().all(|phase| phase.side(node) == Some(side)).then_some(side)
    }
}

#[cfg(test)]
mod tests {
    use super::super::registry::tests::{SECOND, band};
    use super::Conditions;
    use super::Side::{WithQuorum, WithoutQuorum};

    #[test]
    fn a_node_has_a_quorum_if_working_links_connect_it_to_a_majority() {
        let sides = |fault: &str| {
            let conditions = Conditions::new(&[band(1, 3, fault)], 3);
            [1, 2, 3].map(|node| conditions.side_throughout(node, SECOND, 2 * SECOND))
        };
        let with = Some(WithQuorum);
        let without = Some(WithoutQuorum);

        assert_eq!(sides("partition n1 c1 | rest"), [without, with, with]);
        assert_eq!(sides("partition n1 | rest"), [None, with, with]);
        assert_eq!(sides("partition n1 | n2 | n3"), [without; 3]);
        assert_eq!(sides("bridge n2"), [with; 3]);
        assert_eq!(sides("kill n1 n2"), [None, None, without]);
        assert_eq!(sides("pause n1"), [None, with, with]);
        assert_eq!(sides("delay n1 50ms jitter 0ms"), [None; 3]);
    }

    #[test]
    fn sites_can_lose_the_registry_and_still_call_each_other() {
        let conditions = Conditions::new(&[band(1, 3, "partition c1 c2 | n1 n2 n3")], 3);
        assert!(conditions.can_call(3, 1, SECOND));

        let reaches = |at_us| [1, 2, 3].map(|site| conditions.reaches_quorum(site, at_us));
        assert_eq!(reaches(SECOND), [false, false, true]);
        assert_eq!(reaches(3 * SECOND), [true; 3]);
    }
}
