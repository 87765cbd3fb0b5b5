use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use roost_core::registry::Layouts;

use super::instance::Instance;
use super::list::{Origin, ServiceList};

/// How to merge the instance lists of several registries, which are given in order of priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MergeRule {
    /// Use the instances of all registries. If two have the same address, the first registry wins.
    #[default]
    Union,
    /// Use only the first confirmed list that has an instance that accepts traffic. Failing that,
    /// use the first such list from the disk cache or the guard, and finally fall back on `Union`.
    ///
    /// This suits a data center that should only use another's providers while it has none of its
    /// own.
    FirstWithTraffic,
}

/// Returns the indexes of the `lists` that `rule` selects for merging, in order of precedence.
pub(super) fn select_sources(lists: &[&ServiceList], rule: MergeRule) -> Vec<usize> {
    let has_traffic = |list: &ServiceList| list.addresses().has_traffic();
    let chosen = match rule {
        MergeRule::Union => None,
        MergeRule::FirstWithTraffic => lists
            .iter()
            .position(|list| is_confirmed(list) && has_traffic(list))
            .or_else(|| lists.iter().position(|list| has_traffic(list))),
    };

    // Confirmed lists go first, because they are more accurate than another registry's stale data.
    let mut sources: Vec<usize> = chosen.map_or(0..lists.len(), |index| index..index + 1).collect();
    sources.sort_by_key(|&index| !is_confirmed(lists[index]));
    sources
}

/// Returns whether the list is confirmed by its registry. A brief disconnect does not change this.
fn is_confirmed(list: &ServiceList) -> bool {
    !list.is_guarded() && list.origin() == Origin::Registry
}

/// Merges `lists` according to `rule`. The result is sorted by id and address.
pub fn merged(lists: &[&ServiceList], rule: MergeRule) -> Vec<Arc<Instance>> {
    let sources = select_sources(lists, rule);
    let addrs: BTreeSet<&String> = lists.iter().flat_map(|list| list.addresses().addrs()).collect();
    sorted_by_id(addrs.into_iter().filter_map(|addr| instance_at(lists, &sources, addr)))
}

/// Returns the registration that counts for `addr`, from the first of `sources` that has one.
pub(super) fn instance_at<'a>(
    lists: &[&'a ServiceList],
    sources: &[usize],
    addr: &str,
) -> Option<&'a Arc<Instance>> {
    sources.iter().find_map(|&index| {
        let registrations = lists[index].addresses().registrations(addr).iter();
        registrations.reduce(|best, next| if supersedes(next, best) { next } else { best })
    })
}

/// Sorts `instances` by id and address.
pub(super) fn sorted_by_id<'a>(
    instances: impl Iterator<Item = &'a Arc<Instance>>,
) -> Vec<Arc<Instance>> {
    let mut instances: Vec<Arc<Instance>> = instances.cloned().collect();
    instances.sort_by(|a, b| (&a.id, &a.host, a.port).cmp(&(&b.id, &b.host, b.port)));
    instances
}

/// Returns whether `candidate` should replace `other`, which has the same address in the same
/// registry. Across layouts, the one that the registry ranks first wins. Within a layout, the newer
/// registration wins.
fn supersedes(candidate: &Instance, other: &Instance) -> bool {
    // Built-in layouts rank before custom ones, which only the registry knows.
    let layouts = Layouts::default();
    let layout = |instance: &Instance| {
        let list = instance.path.rsplit_once('/').and_then(|(list, _)| layouts.list_at(list));
        list.map_or(usize::MAX, |list| list.layout.rank().0)
    };
    match layout(candidate).cmp(&layout(other)) {
        Ordering::Equal => candidate.incarnation > other.incarnation,
        order => order == Ordering::Less,
    }
}

#[cfg(test)]
mod tests {
    use super::super::instance::Entries;
    use super::super::instance::tests::instance;
    use super::{Instance, MergeRule, ServiceList, merged};

    fn list(members: Vec<Instance>) -> ServiceList {
        let mut list = ServiceList::default();
        list.replace(1, members, 0);
        list
    }

    fn weights(all: &[std::sync::Arc<Instance>]) -> Vec<(&str, u32)> {
        all.iter().map(|member| (member.id.as_str(), member.weight)).collect()
    }

    #[test]
    fn first_registry_wins_for_a_duplicate_address() {
        let near = list(vec![Instance { weight: 7, ..instance("a", 1) }]);
        let far = list(vec![instance("a", 9), instance("b", 9)]);
        let union = merged(&[&near, &far], MergeRule::Union);
        assert_eq!(weights(&union), [("a", 7), ("b", 100)]);

        let first = merged(&[&near, &far], MergeRule::FirstWithTraffic);
        assert_eq!(weights(&first), [("a", 7)]);

        let none = list(vec![Instance { weight: 0, ..instance("a", 1) }]);
        let first = merged(&[&none, &far], MergeRule::FirstWithTraffic);
        assert_eq!(weights(&first), [("a", 100), ("b", 100)]);
    }

    #[test]
    fn newest_registration_wins_at_the_same_address() {
        let same_host = |id: &str, incarnation| Instance {
            host: "drifted".to_owned(),
            incarnation,
            ..instance(id, 1)
        };
        for order in [["a", "b"], ["b", "a"]] {
            let both = list(vec![same_host(order[0], 5), same_host(order[1], 7)]);
            for rule in [MergeRule::Union, MergeRule::FirstWithTraffic] {
                assert_eq!(weights(&merged(&[&both], rule)), [(order[1], 100)], "{rule:?}");
            }
        }
    }

    #[test]
    fn layout_rank_decides_between_registrations_in_two_layouts() {
        let registered_at = |path: &str, weight, incarnation| Instance {
            host: "one".to_owned(),
            path: path.to_owned(),
            weight,
            incarnation,
            ..instance("i", 1)
        };
        let dubbo = registered_at("/dubbo/pay/providers/dubbo%3A%2F%2Fone%3A80", 7, 3);
        for all in [
            vec![dubbo.clone(), registered_at("/services/pay/one:80", 100, 9)],
            vec![registered_at("/services/pay/one:80", 100, 9), dubbo],
        ] {
            assert_eq!(weights(&merged(&[&list(all)], MergeRule::Union)), [("i", 7)]);
        }
    }

    #[test]
    fn confirmed_list_wins_over_a_guarded_list() {
        let mut near = list(vec![Instance { weight: 7, ..instance("a", 1) }]);
        near.change(2, Entries::default(), &["a".to_owned()], 0);
        assert!(near.is_guarded());
        let far = list(vec![instance("a", 9)]);
        assert_eq!(weights(&merged(&[&near, &far], MergeRule::Union)), [("a", 100)]);
        assert_eq!(weights(&merged(&[&near], MergeRule::Union)), [("a", 7)]);
    }

    #[test]
    fn first_with_traffic_prefers_confirmed_lists_over_stale_ones() {
        let single = |weight, id: &str| list(vec![Instance { weight, ..instance(id, 1) }]);
        let mut guarded = single(7, "a");
        guarded.change(2, Entries::default(), &["a".to_owned()], 0);
        let mut cached = ServiceList::default();
        cached.restore(1, vec![Instance { weight: 8, ..instance("a", 1) }]);
        let live = single(9, "b");
        let idle = single(0, "b");
        let first = |lists: &[&ServiceList]| merged(lists, MergeRule::FirstWithTraffic)[0].weight;

        for stale in [&guarded, &cached] {
            assert_eq!(first(&[stale, &live]), 9);
            assert_eq!(first(&[&live, stale]), 9);
            assert_eq!(first(&[stale, &idle, &live]), 9);
        }

        // No confirmed list has an instance that accepts traffic.
        assert_eq!((first(&[&guarded, &idle]), first(&[&idle, &cached])), (7, 8));
        assert_eq!((first(&[&guarded, &cached]), first(&[&cached, &guarded])), (7, 8));

        guarded.change(3, vec![Instance { weight: 6, ..instance("a", 3) }], &[], 0);
        assert_eq!(first(&[&guarded, &live]), 6, "the instance is back");
    }
}
