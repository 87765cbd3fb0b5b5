//! The neighbors of all members, and the search for a path between two of them.
//!
//! As in a link-state routing protocol, each node writes only its own entry, and passes on the
//! newest entry that it has seen for every other node. The entry of a dead node is never withdrawn.
//! It does no harm, because a path can only lead there if a live node lists it as a neighbor.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use roost_core::limits::RELAY_HOPS_MAX;
use roost_core::types::NodeId;

/// What a node says about its own links.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Neighborhood {
    /// Grows with every change, so that the newest entry wins.
    version: u64,
    /// The members to which the node can open a tunnel without a relay.
    neighbors: BTreeSet<NodeId>,
    has_broken_link: bool,
    /// Whether a long transfer to the node may be filling its link.
    is_busy: bool,
}

/// The entries of all members, by node id.
pub(super) type Neighborhoods = BTreeMap<NodeId, Neighborhood>;

pub(super) struct LinkTable {
    own_id: NodeId,
    own: Neighborhood,
    others: Neighborhoods,
}

impl LinkTable {
    pub(super) fn new(own_id: NodeId) -> LinkTable {
        LinkTable { own_id, own: Neighborhood::default(), others: BTreeMap::new() }
    }

    /// Sets this node's entry. Returns whether it has changed.
    pub(super) fn set_own(&mut self, neighbors: BTreeSet<NodeId>, has_broken_link: bool) -> bool {
        let Neighborhood { version, is_busy, .. } = self.own;
        self.replace_own(Neighborhood { version, neighbors, has_broken_link, is_busy })
    }

    /// Sets whether this node is busy. Returns whether that has changed.
    pub(super) fn set_busy(&mut self, is_busy: bool) -> bool {
        self.replace_own(Neighborhood { is_busy, ..self.own.clone() })
    }

    /// Returns whether either end of the link to `to` is busy.
    pub(super) fn is_link_busy(&self, to: NodeId) -> bool {
        self.own.is_busy || self.others.get(&to).is_some_and(|entry| entry.is_busy)
    }

    fn replace_own(&mut self, entry: Neighborhood) -> bool {
        if entry == self.own {
            return false;
        }

        self.own = Neighborhood { version: entry.version.saturating_add(1), ..entry };
        true
    }

    /// Returns the entries to send to another node.
    pub(super) fn entries(&self, includes_own: bool) -> Neighborhoods {
        let mut entries = self.others.clone();
        if includes_own {
            entries.insert(self.own_id, self.own.clone());
        }
        entries
    }

    /// Adopts the newer entries of members from `received`. Returns whether anything has changed.
    pub(super) fn merge(
        &mut self,
        received: Neighborhoods,
        is_member: impl Fn(NodeId) -> bool,
    ) -> bool {
        let mut has_changed = false;
        for (node, entry) in received {
            if node == self.own_id {
                // Releases before 0.14.0 pass an entry on without `is_busy`.
                let is_current = entry == self.own
                    || entry == Neighborhood { is_busy: false, ..self.own.clone() };

                // Versions are not stored, so the others may remember a higher one from before a
                // restart.
                if entry.version >= self.own.version && !is_current {
                    self.own.version = entry.version.saturating_add(1);
                    has_changed = true;
                }
                continue;
            }

            // Of two copies of one version, the busy one is therefore the original.
            let rank = |entry: &Neighborhood| (entry.version, entry.is_busy);
            let is_newer = self.others.get(&node).is_none_or(|known| rank(known) < rank(&entry));
            if is_newer && is_member(node) {
                self.others.insert(node, entry);
                has_changed = true;
            }
        }
        has_changed
    }

    /// Forgets the nodes that are no longer members.
    pub(super) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.others.retain(|node, _| is_member(*node));
    }

    /// Returns whether any member has a broken link.
    pub(super) fn has_broken_link(&self) -> bool {
        self.own.has_broken_link || self.others.values().any(|entry| entry.has_broken_link)
    }

    fn entry(&self, node: NodeId) -> Option<&Neighborhood> {
        if node == self.own_id { Some(&self.own) } else { self.others.get(&node) }
    }

    /// Returns whether each of `hops` is a neighbor of the one before it, starting at this node.
    pub(super) fn has_path(&self, hops: &[NodeId]) -> bool {
        let origins = std::iter::once(&self.own_id).chain(hops);
        origins
            .zip(hops)
            .all(|(from, to)| self.entry(*from).is_some_and(|entry| entry.neighbors.contains(to)))
    }

    /// Returns this node, and all nodes to which a path leads that does not include `excluded`.
    pub(super) fn reachable_without(&self, excluded: Option<NodeId>) -> BTreeSet<NodeId> {
        let mut reached = BTreeSet::from([self.own_id]);
        let mut pending = vec![self.own_id];

        while let Some(node) = pending.pop() {
            let neighbors = self.entry(node).into_iter().flat_map(|entry| &entry.neighbors);
            pending.extend(neighbors.filter(|it| Some(**it) != excluded && reached.insert(**it)));
        }
        reached
    }

    /// Returns a shortest path from this node that does not begin with `avoided`. The path lists
    /// the relays in order, followed by `to`.
    pub(super) fn shortest_path(&self, to: NodeId, avoided: Option<NodeId>) -> Option<Vec<NodeId>> {
        let mut visited = BTreeSet::from([self.own_id]);
        let mut queue = VecDeque::from([(self.own_id, Vec::new())]);

        while let Some((node, path)) = queue.pop_front() {
            if node == to {
                return Some(path);
            }
            let Some(entry) = self.entry(node).filter(|_| path.len() < RELAY_HOPS_MAX) else {
                continue;
            };

            for next in entry.neighbors.iter().copied() {
                let is_avoided = path.is_empty() && Some(next) == avoided;
                if !is_avoided && visited.insert(next) {
                    queue.push_back((next, [&path[..], &[next]].concat()));
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the table of node 1, given the neighbors of the nodes 1, 2 and so on.
    fn table(neighbors: &[&[NodeId]]) -> LinkTable {
        let mut tables = (1..).zip(neighbors).map(|(node, neighbors)| {
            let mut table = LinkTable::new(node);
            table.set_own(neighbors.iter().copied().collect(), false);
            table
        });

        let mut own = tables.next().unwrap();
        for other in tables {
            own.merge(other.entries(true), |_| true);
        }
        own
    }

    #[test]
    fn the_shortest_path_follows_the_direction_of_each_link() {
        let table = table(&[&[2, 3], &[1, 4], &[5], &[5], &[], &[1, 5]]);

        assert_eq!(table.shortest_path(5, None), Some(vec![3, 5]));
        assert_eq!(table.shortest_path(5, Some(3)), Some(vec![2, 4, 5]));
        assert_eq!(table.shortest_path(6, None), None, "node 6 is nobody's neighbor");
        assert!(table.has_path(&[2, 4, 5]) && !table.has_path(&[2, 5]));
    }

    #[test]
    fn a_path_has_a_limited_length() {
        let last = RELAY_HOPS_MAX as NodeId + 1;
        let chain: Vec<[NodeId; 1]> = (1..=last).map(|node| [node + 1]).collect();
        let table = table(&chain.iter().map(|next| &next[..]).collect::<Vec<_>>());

        assert_eq!(table.shortest_path(last, None).unwrap().len(), RELAY_HOPS_MAX);
        assert_eq!(table.shortest_path(last + 1, None), None);
    }

    #[test]
    fn an_entry_that_an_older_release_has_passed_on_stays_busy_and_causes_no_new_version() {
        let mut receiver = LinkTable::new(3);
        receiver.set_busy(true);
        let mut passed_on = receiver.entries(true);
        passed_on.get_mut(&3).unwrap().is_busy = false;

        assert!(!receiver.merge(passed_on.clone(), |_| true));

        let mut leader = LinkTable::new(1);
        for entries in [passed_on.clone(), receiver.entries(true), passed_on] {
            leader.merge(entries, |_| true);
        }
        assert!(leader.is_link_busy(3));
    }

    #[test]
    fn a_restarted_node_replaces_its_earlier_entry() {
        let mut observer = table(&[&[2], &[3]]);
        let mut restarted = LinkTable::new(2);
        restarted.set_own(BTreeSet::from([4]), false);
        assert!(!observer.merge(restarted.entries(true), |_| true), "the versions are equal");

        assert!(restarted.merge(observer.entries(false), |_| true));
        assert!(observer.merge(restarted.entries(true), |_| true));
        assert!(observer.has_path(&[2, 4]) && !observer.has_path(&[2, 3]));
        assert!(!restarted.merge(observer.entries(false), |_| true), "the exchange has ended");
    }
}
