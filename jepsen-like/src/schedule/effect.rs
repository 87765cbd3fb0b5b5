//! Computes the state of every link from the set of active faults.

use std::collections::{BTreeMap, BTreeSet};

use super::{Fault, Group, NodeRef, Party};

/// One end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    /// A node, starting at 1.
    Node(u8),
    /// All clients at the site of the node with this number.
    Site(u8),
}

/// The faults on one direction of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// Whether all traffic is blocked.
    pub is_cut: bool,
    /// Whether the connections that the source opens are blocked, in both directions.
    pub is_blocked: bool,
    /// The fixed delay.
    pub delay_ms: u64,
    /// The maximum additional random delay.
    pub jitter_ms: u64,
    /// The percentage of segments that are lost and must be retransmitted.
    pub loss_percent: u8,
    /// The bandwidth limit, or 0 for unlimited.
    pub kb_per_second: u32,
    /// The percentage of frames that are duplicated.
    pub duplicate_percent: u8,
    /// The percentage of frames that are held back, so that later ones overtake them.
    pub reorder_percent: u8,
    /// How long those frames are held back.
    pub reorder_ms: u64,
    /// The size in bytes above which IP packets are dropped, if there is one.
    pub mtu: Option<u32>,
}

/// The state of all directed links. Healthy links are not stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Network {
    links: BTreeMap<(End, End), Link>,
}

/// Returns `fault` with its roles replaced by node numbers, given the current `leader` and the
/// number of `nodes`.
pub fn resolve_roles(fault: &Fault, leader: u8, nodes: u8) -> Fault {
    let number = |who: NodeRef| match who {
        NodeRef::Number(node) => NodeRef::Number(node),
        NodeRef::Leader => NodeRef::Number(leader),
        // The node after the leader, wrapping around.
        NodeRef::Follower => NodeRef::Number(leader % nodes + 1),
        // The node before the leader, wrapping around.
        NodeRef::Last => NodeRef::Number(if leader > 1 { leader - 1 } else { nodes }),
    };
    let numbers = |list: &[NodeRef]| list.iter().map(|who| number(*who)).collect::<Vec<_>>();
    let party = |party: Party| match party {
        Party::Node(who) => Party::Node(number(who)),
        Party::Clients(who) => Party::Clients(number(who)),
    };
    let parties = |list: &[Party]| list.iter().map(|member| party(*member)).collect::<Vec<_>>();

    match fault {
        Fault::Kill(nodes) => Fault::Kill(numbers(nodes)),
        Fault::KillAll => Fault::KillAll,
        Fault::Wipe(who) => Fault::Wipe(number(*who)),
        Fault::Pause(nodes) => Fault::Pause(numbers(nodes)),
        Fault::Partition(groups) => {
            let group = |group: &Group| match group {
                Group::Of(list) => Group::Of(parties(list)),
                Group::Rest => Group::Rest,
            };
            Fault::Partition(groups.iter().map(group).collect())
        }
        Fault::OneWay { from, to } => {
            let from = party(*from);
            let to = party(*to);
            // Both ends may resolve to the same node, which has no link to itself. Use the next
            // node instead.
            let to = match to {
                Party::Node(NodeRef::Number(node)) if from == to => {
                    Party::Node(NodeRef::Number(node % nodes + 1))
                }
                to => to,
            };
            Fault::OneWay { from, to }
        }
        Fault::Block { from, to } => Fault::Block { from: number(*from), to: number(*to) },
        Fault::Bridge(who) => Fault::Bridge(number(*who)),
        Fault::Ring => Fault::Ring,
        Fault::Delay { parties: list, ms, jitter_ms } => {
            Fault::Delay { parties: parties(list), ms: *ms, jitter_ms: *jitter_ms }
        }
        Fault::Loss { parties: list, percent } => {
            Fault::Loss { parties: parties(list), percent: *percent }
        }
        Fault::Slow { parties: list, kb_per_second } => {
            Fault::Slow { parties: parties(list), kb_per_second: *kb_per_second }
        }
        Fault::Duplicate { nodes, percent } => {
            Fault::Duplicate { nodes: numbers(nodes), percent: *percent }
        }
        Fault::Reorder { nodes, percent, ms } => {
            Fault::Reorder { nodes: numbers(nodes), percent: *percent, ms: *ms }
        }
        Fault::Mtu { node, bytes } => Fault::Mtu { node: number(*node), bytes: *bytes },
        Fault::Clock { node, ms } => Fault::Clock { node: number(*node), ms: *ms },
        Fault::Rate { node, percent } => Fault::Rate { node: number(*node), percent: *percent },
        Fault::FsyncFail(who) => Fault::FsyncFail(number(*who)),
        Fault::FsyncSlow { node, ms } => Fault::FsyncSlow { node: number(*node), ms: *ms },
        Fault::FsyncHang(who) => Fault::FsyncHang(number(*who)),
        Fault::StderrBlock(nodes) => Fault::StderrBlock(numbers(nodes)),
        Fault::DiskFull(who) => Fault::DiskFull(number(*who)),
        Fault::PowerCut(nodes) => Fault::PowerCut(numbers(nodes)),
        Fault::PowerCutAll => Fault::PowerCutAll,
        Fault::Tear { node, bytes } => Fault::Tear { node: number(*node), bytes: *bytes },
        Fault::Flip { node, bits } => Fault::Flip { node: number(*node), bits: *bits },
        Fault::Leave(who) => Fault::Leave(number(*who)),
        Fault::Transfer(who) => Fault::Transfer(number(*who)),
        Fault::Copy(who) => Fault::Copy(number(*who)),
        Fault::CrashProviders(_) | Fault::HangProviders(_) => fault.clone(),
    }
}

impl Fault {
    /// Returns whether this fault keeps its nodes down while it is in effect.
    pub fn keeps_down(&self) -> bool {
        matches!(
            self,
            Fault::Kill(_)
                | Fault::KillAll
                | Fault::Wipe(_)
                | Fault::PowerCut(_)
                | Fault::PowerCutAll
                | Fault::Tear { .. }
                | Fault::Flip { .. }
        )
    }

    /// Returns the sites whose providers this fault stops. Faults of the registry have none.
    pub fn provider_sites(&self) -> &[u8] {
        match self {
            Fault::CrashProviders(sites) | Fault::HangProviders(sites) => sites,
            _ => &[],
        }
    }

    /// Returns the node that keeps running during this fault, but cannot store or replicate writes.
    /// The fault must be resolved.
    pub fn stuck_node(&self) -> Option<u8> {
        match self {
            Fault::FsyncHang(NodeRef::Number(node))
            | Fault::Mtu { node: NodeRef::Number(node), .. } => Some(*node),
            _ => None,
        }
    }

    /// Returns the nodes whose processes, disks or clocks this fault affects, in a cluster of
    /// `nodes` nodes. The fault must be resolved. Link faults return an empty set.
    pub fn nodes(&self, nodes: u8) -> BTreeSet<u8> {
        let numbers = |list: &[NodeRef]| {
            let number = |who: &NodeRef| match who {
                NodeRef::Number(node) => Some(*node),
                NodeRef::Leader | NodeRef::Follower | NodeRef::Last => None,
            };
            list.iter().filter_map(number).collect()
        };

        match self {
            Fault::Kill(list)
            | Fault::Pause(list)
            | Fault::PowerCut(list)
            | Fault::StderrBlock(list) => numbers(list),
            Fault::KillAll | Fault::PowerCutAll => (1..=nodes).collect(),
            Fault::Wipe(who)
            | Fault::FsyncFail(who)
            | Fault::FsyncHang(who)
            | Fault::DiskFull(who)
            | Fault::Leave(who)
            | Fault::Transfer(who)
            | Fault::Copy(who)
            | Fault::Clock { node: who, .. }
            | Fault::Rate { node: who, .. }
            | Fault::FsyncSlow { node: who, .. }
            | Fault::Tear { node: who, .. }
            | Fault::Flip { node: who, .. } => numbers(&[*who]),
            Fault::Partition(_)
            | Fault::OneWay { .. }
            | Fault::Block { .. }
            | Fault::Bridge(_)
            | Fault::Ring
            | Fault::Delay { .. }
            | Fault::Loss { .. }
            | Fault::Slow { .. }
            | Fault::Duplicate { .. }
            | Fault::Reorder { .. }
            | Fault::Mtu { .. }
            | Fault::CrashProviders(_)
            | Fault::HangProviders(_) => BTreeSet::new(),
        }
    }
}

/// Converts `party` to a link end, or returns `None` if it is an unresolved role.
fn to_end(party: Party) -> Option<End> {
    match party {
        Party::Node(NodeRef::Number(node)) => Some(End::Node(node)),
        Party::Clients(NodeRef::Number(site)) => Some(End::Site(site)),
        Party::Node(_) | Party::Clients(_) => None,
    }
}

/// Returns the index of the group that `member` belongs to, if any.
fn find_group(groups: &[Group], member: End) -> Option<usize> {
    let listed = groups.iter().position(|group| match group {
        Group::Of(parties) => parties.iter().any(|party| to_end(*party) == Some(member)),
        Group::Rest => false,
    });
    listed.or_else(|| groups.iter().position(|group| *group == Group::Rest))
}

impl Network {
    /// Returns the state of a network with `nodes` nodes and sites while the resolved `faults` are
    /// active.
    pub fn with_faults<'a>(faults: impl IntoIterator<Item = &'a Fault>, nodes: u8) -> Network {
        let ends: Vec<End> = (1..=nodes).map(End::Node).chain((1..=nodes).map(End::Site)).collect();
        let mut network = Network::default();
        for fault in faults {
            network.add(fault, &ends, nodes);
        }
        network
    }

    /// Returns the state of the link from `from` to `to`.
    pub fn link(&self, from: End, to: End) -> Link {
        self.links.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Iterates over the links that have faults, with their source and destination.
    pub fn faulty_links(&self) -> impl Iterator<Item = (End, End, Link)> {
        self.links.iter().map(|((from, to), link)| (*from, *to, *link))
    }

    /// Returns whether a connection that `from` opens to `to` works.
    pub fn can_connect(&self, from: End, to: End) -> bool {
        let forward = self.link(from, to);
        !forward.is_cut && !forward.is_blocked && !self.link(to, from).is_cut
    }

    /// Returns whether `a` and `b` can each connect to the other.
    pub fn is_open(&self, a: End, b: End) -> bool {
        self.can_connect(a, b) && self.can_connect(b, a)
    }

    /// Returns the nodes that open links connect to a majority of all `nodes`. The path may have
    /// any number of hops, because roost relays connections. Only the `running` nodes take part.
    pub fn nodes_with_quorum(&self, running: &BTreeSet<u8>, nodes: u8) -> BTreeSet<u8> {
        let mut components = running.iter().map(|node| self.connected_nodes(*node, running));
        components.find(|component| component.len() * 2 > usize::from(nodes)).unwrap_or_default()
    }

    /// Returns `start` and the `running` nodes that a path of open links connects to it.
    fn connected_nodes(&self, start: u8, running: &BTreeSet<u8>) -> BTreeSet<u8> {
        let mut connected = BTreeSet::from([start]);
        let mut unvisited = vec![start];
        while let Some(node) = unvisited.pop() {
            for &other in running {
                if self.is_open(End::Node(node), End::Node(other)) && connected.insert(other) {
                    unvisited.push(other);
                }
            }
        }
        connected
    }

    fn cut(&mut self, from: End, to: End) {
        self.links.entry((from, to)).or_default().is_cut = true;
    }

    /// Applies `change` once to each node-to-node link from or to one of `nodes`.
    fn degrade_node_links(&mut self, nodes: &[NodeRef], ends: &[End], change: impl Fn(&mut Link)) {
        let is_node = |end: &End| matches!(end, End::Node(_));
        let ends: Vec<End> = ends.iter().copied().filter(is_node).collect();
        let parties: Vec<Party> = nodes.iter().map(|who| Party::Node(*who)).collect();
        self.degrade_links(&parties, &ends, change);
    }

    /// Applies `change` once to each link from or to one of `parties`.
    fn degrade_links(&mut self, parties: &[Party], ends: &[End], change: impl Fn(&mut Link)) {
        let named: Vec<End> = parties.iter().filter_map(|party| to_end(*party)).collect();
        for &from in ends {
            for &to in ends {
                if from != to && (named.contains(&from) || named.contains(&to)) {
                    change(self.links.entry((from, to)).or_default());
                }
            }
        }
    }

    fn add(&mut self, fault: &Fault, ends: &[End], nodes: u8) {
        match fault {
            Fault::Partition(groups) => self.partition(groups, ends),
            Fault::OneWay { from, to } => {
                if let (Some(from), Some(to)) = (to_end(*from), to_end(*to)) {
                    self.cut(from, to);
                }
            }
            Fault::Block { from, to } => {
                if let (NodeRef::Number(from), NodeRef::Number(to)) = (*from, *to) {
                    self.links.entry((End::Node(from), End::Node(to))).or_default().is_blocked =
                        true;
                }
            }

            // Cut every link between nodes, except for those of the bridge node.
            Fault::Bridge(who) => {
                let bridge = to_end(Party::Node(*who));
                self.cut_nodes(nodes, |a, b| Some(a) != bridge && Some(b) != bridge);
            }
            Fault::Ring => {
                let is_adjacent = |a: End, b: End| match (a, b) {
                    (End::Node(a), End::Node(b)) => a % nodes + 1 == b || b % nodes + 1 == a,
                    _ => true,
                };
                self.cut_nodes(nodes, |a, b| !is_adjacent(a, b));
            }
            Fault::Delay { parties, ms, jitter_ms } => self.degrade_links(parties, ends, |link| {
                link.delay_ms += ms;
                link.jitter_ms += jitter_ms;
            }),
            Fault::Loss { parties, percent } => self.degrade_links(parties, ends, |link| {
                link.loss_percent = link.loss_percent.max(*percent);
            }),
            Fault::Slow { parties, kb_per_second } => self.degrade_links(parties, ends, |link| {
                // A limit of 0 means unlimited. Otherwise, the lower limit wins.
                link.kb_per_second = match link.kb_per_second {
                    0 => *kb_per_second,
                    other => other.min(*kb_per_second),
                };
            }),
            Fault::Duplicate { nodes, percent } => self.degrade_node_links(nodes, ends, |link| {
                link.duplicate_percent = link.duplicate_percent.max(*percent);
            }),
            Fault::Reorder { nodes, percent, ms } => self.degrade_node_links(nodes, ends, |link| {
                link.reorder_percent = link.reorder_percent.max(*percent);
                link.reorder_ms = link.reorder_ms.max(*ms);
            }),
            Fault::Mtu { node, bytes } => self.degrade_node_links(&[*node], ends, |link| {
                link.mtu = Some(link.mtu.map_or(*bytes, |other| other.min(*bytes)));
            }),
            // Process, disk and clock faults do not affect links.
            _ => {}
        }
    }

    /// Cuts every link between ends that are in different `groups`.
    fn partition(&mut self, groups: &[Group], ends: &[End]) {
        for &from in ends {
            for &to in ends {
                if let Some(from_group) = find_group(groups, from)
                    && let Some(to_group) = find_group(groups, to)
                    && from_group != to_group
                {
                    self.cut(from, to);
                }
            }
        }
    }

    fn cut_nodes(&mut self, nodes: u8, is_cut: impl Fn(End, End) -> bool) {
        for a in (1..=nodes).map(End::Node) {
            for b in (1..=nodes).map(End::Node).filter(|b| *b != a) {
                if is_cut(a, b) {
                    self.cut(a, b);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{End, Network, resolve_roles};
    use crate::schedule::Fault;

    fn network_with(fault: &str, nodes: u8) -> Network {
        let fault: Fault = fault.parse().unwrap();
        Network::with_faults([&resolve_roles(&fault, 2, nodes)], nodes)
    }

    #[test]
    fn a_partition_separates_its_groups_and_nobody_else() {
        let network = network_with("partition leader c-leader | rest", 3);
        assert!(!network.is_open(End::Node(2), End::Node(1)));
        assert!(!network.is_open(End::Site(2), End::Node(1)));
        assert!(!network.is_open(End::Site(2), End::Site(3)));
        assert!(network.is_open(End::Site(2), End::Node(2)));
        assert!(network.is_open(End::Node(1), End::Node(3)));

        let network = network_with("partition n1 | n2", 3);
        assert!(!network.is_open(End::Node(1), End::Node(2)));
        assert!(network.is_open(End::Node(1), End::Node(3)));
        assert!(network.is_open(End::Site(1), End::Node(2)));
    }

    #[test]
    fn with_three_nodes_the_roles_cover_all_nodes() {
        for leader in 1..=3 {
            let fault: Fault = "kill leader follower last".parse().unwrap();
            let nodes = resolve_roles(&fault, leader, 3).nodes(3);
            assert_eq!(nodes.len(), 3, "{leader}: {nodes:?}");
        }
    }

    #[test]
    fn a_one_way_cut_affects_one_direction() {
        let network = network_with("one-way n1 -> follower", 3);
        assert!(network.link(End::Node(1), End::Node(3)).is_cut);
        assert!(!network.link(End::Node(3), End::Node(1)).is_cut);

        // Node 2 is the leader, so the cut goes to the next node instead.
        let network = network_with("one-way n2 -> leader", 3);
        let cut: Vec<_> = network.faulty_links().map(|(from, to, _)| (from, to)).collect();
        assert_eq!(cut, [(End::Node(2), End::Node(3))]);
    }

    #[test]
    fn a_block_affects_only_the_connections_that_one_node_opens() {
        let network = network_with("block follower -> leader", 3);
        assert!(!network.can_connect(End::Node(3), End::Node(2)));
        assert!(network.can_connect(End::Node(2), End::Node(3)));
        assert!(!network.is_open(End::Node(2), End::Node(3)));
    }

    #[test]
    fn a_quorum_can_span_several_hops() {
        let ring = network_with("ring", 7);
        let with_quorum = |running: &[u8]| {
            Vec::from_iter(ring.nodes_with_quorum(&running.iter().copied().collect(), 7))
        };

        assert_eq!(with_quorum(&[1, 2, 3, 4, 6]), [1, 2, 3, 4]);
        assert!(with_quorum(&[1, 2, 3, 5, 6]).is_empty());
    }

    #[test]
    fn a_bridge_sees_all_and_a_ring_its_neighbours() {
        let network = network_with("bridge n2", 3);
        assert!(network.is_open(End::Node(1), End::Node(2)));
        assert!(!network.is_open(End::Node(1), End::Node(3)));

        let network = network_with("ring", 5);
        assert!(network.is_open(End::Node(5), End::Node(1)));
        assert!(!network.is_open(End::Node(5), End::Node(2)));
        assert!(network.is_open(End::Site(5), End::Node(2)));
    }

    #[test]
    fn faults_that_overlap_add_up() {
        let faults: Vec<Fault> = [
            "delay n1 50ms jitter 5ms",
            "delay n2 7ms jitter 0ms",
            "loss n1 9%",
            "slow n1 30kB/s",
            "slow n2 20kB/s",
        ]
        .map(|text| text.parse().unwrap())
        .into();
        let network = Network::with_faults(&faults, 3);

        let link = network.link(End::Node(2), End::Node(1));
        assert_eq!((link.delay_ms, link.jitter_ms, link.loss_percent), (57, 5, 9));
        let slow = |a, b| network.link(End::Node(a), End::Node(b)).kb_per_second;
        assert_eq!((slow(2, 1), slow(1, 3), slow(3, 2)), (20, 30, 20));
        assert_eq!(network.link(End::Node(2), End::Node(3)).delay_ms, 7);
        assert_eq!(network.link(End::Site(3), End::Node(3)).delay_ms, 0);
    }

    #[test]
    fn duplication_and_reordering_affect_only_links_between_nodes() {
        let network = network_with("reorder leader 30% 12ms", 3);
        let link = network.link(End::Node(2), End::Node(3));
        assert_eq!((link.reorder_percent, link.reorder_ms, link.duplicate_percent), (30, 12, 0));

        let network = network_with("duplicate n1 7%", 3);
        assert_eq!(network.link(End::Node(3), End::Node(1)).duplicate_percent, 7);
        assert_eq!(network.faulty_links().count(), 4, "two links, in both directions");
    }
}
