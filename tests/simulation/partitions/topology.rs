//! The ways in which the links of a cluster can break, and which nodes they leave connected.

use std::collections::BTreeSet;

use roost::types::NodeId;

use crate::net::Links;

/// A node's place in a topology. Role 0 is the leader when the links break.
pub(super) type Role = usize;

/// The role of the node with a stale log, in the topologies that have one.
pub(super) const STALE_ROLE: Role = 1;

/// What happens on a broken link from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkFault {
    /// Packets are dropped in both directions.
    Cut,
    /// Packets are dropped in this direction, which stalls the connections of both nodes.
    DropsPackets,
    /// The first node's connections are reset, and its new ones are refused.
    RefusesConnections,
    /// The first node's connections hang, and so do its new ones.
    DropsConnections,
}

#[derive(Clone, Debug)]
pub(super) struct Topology {
    pub(super) voters: usize,
    pub(super) fault: LinkFault,
    /// The broken links. For `Cut`, each link is listed once, with the lower role first.
    pub(super) broken: BTreeSet<(Role, Role)>,
    /// Whether the node in `STALE_ROLE` has missed the latest writes.
    pub(super) has_stale_log: bool,
}

impl Topology {
    /// Returns every topology with `fault`, with and without a stale log. Of those that differ only
    /// in how the remaining followers are numbered, it returns one.
    pub(super) fn enumerate(voters: usize, fault: LinkFault) -> Vec<Topology> {
        let pairs = (0..voters).flat_map(|from| (0..voters).map(move |to| (from, to)));
        let links: Vec<(Role, Role)> = pairs
            .filter(|(from, to)| if fault == LinkFault::Cut { from < to } else { from != to })
            .collect();

        let mut topologies = Vec::new();
        for has_stale_log in [false, true] {
            let fixed_roles = if has_stale_log { STALE_ROLE + 1 } else { 1 };
            let renumberings = renumberings(voters, fixed_roles);

            for mask in 0..1_u32 << links.len() {
                let chosen = links.iter().enumerate().filter(|(bit, _)| mask >> bit & 1 == 1);
                let broken = chosen.map(|(_, link)| *link).collect();
                let topology = Topology { voters, fault, broken, has_stale_log };
                if renumberings.iter().all(|roles| topology.broken <= topology.renumbered(roles)) {
                    topologies.push(topology);
                }
            }
        }
        topologies
    }

    fn renumbered(&self, roles: &[Role]) -> BTreeSet<(Role, Role)> {
        let renumber = |(from, to): &(Role, Role)| {
            let (from, to) = (roles[*from], roles[*to]);
            if self.fault == LinkFault::Cut { (from.min(to), from.max(to)) } else { (from, to) }
        };
        self.broken.iter().map(renumber).collect()
    }

    /// Returns whether `from` can use connections that it opens to `to`.
    pub(super) fn can_connect(&self, from: Role, to: Role) -> bool {
        let affects_both = matches!(self.fault, LinkFault::Cut | LinkFault::DropsPackets);
        let is_broken =
            self.broken.contains(&(from, to)) || affects_both && self.broken.contains(&(to, from));
        !is_broken
    }

    /// Returns the roles that working links connect with `role`. A link works if at least one of
    /// its two nodes can connect to the other.
    pub(super) fn connected_with(&self, role: Role) -> BTreeSet<Role> {
        let mut connected = BTreeSet::from([role]);
        for _ in 1..self.voters {
            for from in connected.clone() {
                let works = |to: &Role| self.can_connect(from, *to) || self.can_connect(*to, from);
                connected.extend((0..self.voters).filter(works));
            }
        }
        connected
    }

    /// Returns whether working links connect `role` with a majority.
    pub(super) fn is_in_majority(&self, role: Role) -> bool {
        self.connected_with(role).len() > self.voters / 2
    }

    /// Breaks or repairs the links, given the node in each role.
    pub(super) fn apply(&self, links: &Links, nodes: &[NodeId], is_broken: bool) {
        for (from, to) in self.broken.iter().map(|(from, to)| (nodes[*from], nodes[*to])) {
            match self.fault {
                LinkFault::Cut => {
                    links.set_cut(from, to, is_broken);
                    links.set_cut(to, from, is_broken);
                }
                LinkFault::DropsPackets => links.set_cut(from, to, is_broken),
                LinkFault::RefusesConnections => {
                    links.set_refused(from, to, is_broken);
                    links.break_connections(from, to, false);
                }
                LinkFault::DropsConnections => {
                    links.set_blocked(from, to, is_broken);
                    links.break_connections(from, to, is_broken);
                }
            }
        }
    }
}

/// Returns every order of `voters` roles that leaves the first `fixed` of them in place.
fn renumberings(voters: usize, fixed: usize) -> Vec<Vec<Role>> {
    let mut orders: Vec<Vec<Role>> = vec![(0..fixed).collect()];
    for role in fixed..voters {
        let insert_everywhere = |order: Vec<Role>| {
            (fixed..=role).map(move |at| [&order[..at], &[role], &order[at..]].concat())
        };
        orders = orders.into_iter().flat_map(insert_everywhere).collect();
    }
    orders
}

#[test]
fn the_enumeration_finds_every_graph_once() {
    let count = |voters, fault| {
        let topologies = Topology::enumerate(voters, fault);
        let stale = topologies.iter().filter(|topology| topology.has_stale_log).count();
        (topologies.len() - stale, stale)
    };

    // Without a stale log, these are the numbers of rooted graphs and of rooted directed graphs.
    assert_eq!(count(3, LinkFault::Cut), (6, 8));
    assert_eq!(count(3, LinkFault::DropsPackets), (36, 64));
    assert_eq!(count(5, LinkFault::Cut), (90, 240));
}
