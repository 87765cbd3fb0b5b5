//! Computes the availability on each side of a partition, from the results of each site's clients
//! and the faults that were actually injected.
//!
//! A client's side depends on which nodes it can reach, not on which node it tried. A client that
//! is cut off from the quorum counts as cut off even when it tries a majority node in vain. A
//! client that can reach the quorum does not, even when it tries an isolated node.

use std::collections::BTreeSet;

use crate::check::registry::{Availability, ResponseCounts};
use crate::run::RunResult;
use crate::schedule::{Fault, Group, NodeRef, Party};

/// The sites that a partition cut off from the quorum, and the whole seconds that it lasted.
struct Cut {
    cut_off: BTreeSet<u8>,
    seconds: std::ops::Range<usize>,
}

/// The per-second response counts of the clients on one side. Seconds without a relevant partition
/// are zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Side {
    pub(super) strip: Vec<ResponseCounts>,
}

impl Side {
    /// Returns the percentage of requests that got a response, or `None` if there were no requests.
    pub(super) fn availability(&self) -> Option<f64> {
        let (answered, total) =
            self.strip.iter().fold((0_u64, 0_u64), |(answered, total), second| {
                (answered + u64::from(second.0), total + u64::from(second.1))
            });
        (total > 0).then(|| answered as f64 * 100.0 / total as f64)
    }
}

/// Returns the sites that a partition into `groups` cuts off from the quorum, or `None` if no group
/// has a quorum. A node or site that is in no group can reach everyone.
fn cut_off_sites(groups: &[Group], nodes: u8) -> Option<BTreeSet<u8>> {
    let (node_groups, ungrouped_nodes) = group_members(groups, nodes, node_number);
    let (site_groups, _) = group_members(groups, nodes, site_number);

    let has_quorum: Vec<bool> = node_groups
        .iter()
        .map(|group| (group.len() + ungrouped_nodes.len()) * 2 > usize::from(nodes))
        .collect();
    if !has_quorum.contains(&true) {
        return None;
    }

    let mut sites = BTreeSet::new();
    for (group, has_quorum) in site_groups.into_iter().zip(has_quorum) {
        if !has_quorum {
            sites.extend(group);
        }
    }
    Some(sites)
}

/// Returns the node or site numbers in each of `groups`, and the numbers that are in no group.
/// `number_of` selects nodes or sites. A `rest` group takes all numbers that no other group lists.
fn group_members(
    groups: &[Group],
    nodes: u8,
    number_of: fn(&Party) -> Option<u8>,
) -> (Vec<BTreeSet<u8>>, BTreeSet<u8>) {
    let mut members: Vec<BTreeSet<u8>> = groups
        .iter()
        .map(|group| match group {
            Group::Of(parties) => parties.iter().filter_map(number_of).collect(),
            Group::Rest => BTreeSet::new(),
        })
        .collect();

    let mut ungrouped: BTreeSet<u8> =
        (1..=nodes).filter(|number| !members.iter().any(|group| group.contains(number))).collect();
    if let Some(rest) = groups.iter().position(|group| *group == Group::Rest) {
        members[rest] = std::mem::take(&mut ungrouped);
    }
    (members, ungrouped)
}

fn node_number(party: &Party) -> Option<u8> {
    match party {
        Party::Node(NodeRef::Number(node)) => Some(*node),
        _ => None,
    }
}

fn site_number(party: &Party) -> Option<u8> {
    match party {
        Party::Clients(NodeRef::Number(site)) => Some(*site),
        _ => None,
    }
}

/// Returns the partitions of a run that left a quorum on one side.
fn cuts(result: &RunResult) -> Vec<Cut> {
    let cut = |band: &crate::run::FaultSpan| {
        let Ok(Fault::Partition(groups)) = band.fault.parse::<Fault>() else { return None };
        // Count only the seconds that the partition covered completely.
        let seconds = band.from_ms.div_ceil(1_000) as usize..(band.until_ms / 1_000) as usize;
        Some(Cut { cut_off: cut_off_sites(&groups, result.frame.nodes)?, seconds })
    };
    result.bands.iter().filter_map(cut).collect()
}

/// Splits the response counts in `by_site` into two sides, for the seconds in which a partition
/// left a quorum. Returns the clients that were cut off from the quorum first, and then the others.
pub(super) fn split_by_side(result: &RunResult, by_site: &Availability) -> (Side, Side) {
    let length = by_site.values().map(Vec::len).max().unwrap_or(0);
    let mut cut_off = vec![(0, 0); length];
    let mut majority = vec![(0, 0); length];
    let cuts = cuts(result);

    for second in 0..length {
        let active: Vec<&Cut> = cuts.iter().filter(|cut| cut.seconds.contains(&second)).collect();
        if active.is_empty() {
            continue;
        }

        for (site, strip) in by_site {
            let is_cut_off = active.iter().any(|cut| cut.cut_off.contains(site));
            let side = if is_cut_off { &mut cut_off } else { &mut majority };
            let (answered, total) = strip.get(second).copied().unwrap_or_default();
            side[second].0 += answered;
            side[second].1 += total;
        }
    }

    (Side { strip: cut_off }, Side { strip: majority })
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::{cut_off_sites, split_by_side};
    use crate::report::tests::result;
    use crate::run::FaultSpan;
    use crate::schedule::Fault;

    #[test]
    fn each_side_is_counted_separately_and_only_during_the_partition() {
        let mut run = result("roost", 0, &[]);
        run.frame.nodes = 3;
        run.bands = vec![
            FaultSpan { from_ms: 1_900, until_ms: 4_100, fault: "partition n2 c2 | rest".into() },
            FaultSpan { from_ms: 5_000, until_ms: 6_000, fault: "kill n1".into() },
        ];
        let by_site = BTreeMap::from([
            (1, vec![(0, 9), (0, 9), (1, 1), (1, 1), (0, 9)]),
            (2, vec![(9, 9), (9, 9), (0, 1), (0, 1), (9, 9)]),
            (3, vec![(0, 9), (0, 9), (1, 1), (0, 1), (0, 9)]),
        ]);

        let (cut_off, majority) = split_by_side(&run, &by_site);
        assert_eq!((cut_off.availability(), majority.availability()), (Some(0.0), Some(75.0)));
        assert_eq!(majority.strip, [(0, 0), (0, 0), (2, 2), (1, 2), (0, 0)]);

        run.bands.clear();
        let (cut_off, majority) = split_by_side(&run, &by_site);
        assert_eq!((cut_off.availability(), majority.availability()), (None, None));
    }

    #[test]
    fn sites_are_cut_off_if_they_cannot_reach_a_quorum() {
        let cut = |partition: &str, nodes| {
            let Ok(Fault::Partition(groups)) = partition.parse() else { panic!("{partition}") };
            cut_off_sites(&groups, nodes)
        };
        let sites = |sites: &[u8]| Some(sites.iter().copied().collect::<BTreeSet<u8>>());

        assert_eq!(cut("partition n1 c1 | n2 c2 n3 c3", 3), sites(&[1]));
        assert_eq!(cut("partition n2 n3 c3 | n1 c1 c2", 3), sites(&[1, 2]));
        // The isolated node's clients can still reach the other nodes.
        assert_eq!(cut("partition n1 | rest", 3), sites(&[]));
        assert_eq!(cut("partition c1 | rest", 3), sites(&[1]));
        assert_eq!(cut("partition n1 c1 n2 c2 | rest", 5), sites(&[1, 2]));
        // No group has a quorum in the first case. In the second, node 3 gives both groups one.
        assert_eq!(cut("partition n1 c1 | n2 c2 | n3 c3", 3), None);
        assert_eq!(cut("partition n1 c1 | n2 c2", 3), sites(&[]));
    }
}
