//! The merged instances of one service, which are updated one address at a time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, OnceLock};

use super::instance::Instance;
use super::list::{Origin, ServiceList};
use super::merge::{MergeRule, instance_at, select_sources, sorted_by_id};
use super::subscription::Providers;

/// What a reader needs in order to catch up with a [`MergedList`].
#[derive(Debug)]
pub(super) enum ListUpdate {
    /// The addresses that have changed, each with its current instance if it has one.
    Changes(Vec<(String, Option<Arc<Instance>>)>),
    /// All instances, in no particular order.
    Complete(Vec<Arc<Instance>>),
}

/// The result of merging a service's lists at all registries.
#[derive(Debug, Default)]
pub(super) struct MergedList {
    by_addr: BTreeMap<String, Arc<Instance>>,
    /// The indexes of the lists that were merged, in order of precedence.
    sources: Vec<usize>,
    is_stale: bool,
    is_guarded: bool,
    revision: u64,

    /// The addresses that recent revisions have changed, oldest first. It is never longer than the
    /// list, because a reader that is further behind is better off with the complete list.
    log: VecDeque<(u64, String)>,
    /// `log` has all changes after this revision.
    logged_since: u64,
    /// The sorted list, which is only built if the application asks for it.
    providers: OnceLock<Arc<Providers>>,
}

impl MergedList {
    /// Takes over the changes to `lists`. `is_up` tells whether the stream of a list is up.
    pub(super) fn refresh(
        &mut self,
        lists: &mut [ServiceList],
        rule: MergeRule,
        is_up: impl Fn(usize) -> bool,
    ) {
        let changed: Vec<_> = lists.iter_mut().map(ServiceList::take_changed_addrs).collect();
        let lists: Vec<&ServiceList> = lists.iter().collect();
        let sources = select_sources(&lists, rule);

        // A snapshot, or another order of the lists, can affect any address.
        let addrs: BTreeSet<String> = if sources != self.sources || changed.contains(&None) {
            let listed = lists.iter().flat_map(|list| list.addresses().addrs());
            listed.chain(self.by_addr.keys()).cloned().collect()
        } else {
            changed.into_iter().flatten().flatten().collect()
        };

        let mut is_changed = false;
        for addr in addrs {
            let instance = instance_at(&lists, &sources, &addr);
            is_changed |= self.set(addr, instance);
        }
        while self.log.len() > self.by_addr.len()
            && let Some((revision, _)) = self.log.pop_front()
        {
            self.logged_since = revision;
        }

        let is_confirmed =
            |&index: &usize| is_up(index) && lists[index].origin() == Origin::Registry;
        let is_stale = !sources.iter().any(is_confirmed);
        let is_guarded = sources.iter().any(|&index| lists[index].is_guarded());
        if is_changed || is_stale != self.is_stale || is_guarded != self.is_guarded {
            self.revision += 1;
            self.providers.take();
        }

        self.sources = sources;
        self.is_stale = is_stale;
        self.is_guarded = is_guarded;
    }

    /// Sets the instance at `addr` for the next revision. Returns whether that is a change.
    fn set(&mut self, addr: String, instance: Option<&Arc<Instance>>) -> bool {
        let previous = match instance {
            Some(instance) => self.by_addr.insert(addr.clone(), instance.clone()),
            None => self.by_addr.remove(&addr),
        };

        let is_changed = previous.as_ref() != instance;
        if is_changed {
            self.log.push_back((self.revision + 1, addr));
        }
        is_changed
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_addr.is_empty()
    }

    pub(super) fn is_stale(&self) -> bool {
        self.is_stale
    }

    pub(super) fn providers(&self) -> Arc<Providers> {
        let providers = self.providers.get_or_init(|| {
            Arc::new(Providers {
                instances: sorted_by_id(self.by_addr.values()),
                is_stale: self.is_stale,
                is_guarded: self.is_guarded,
                revision: self.revision,
            })
        });
        providers.clone()
    }

    /// Returns the current revision and how to reach it from the revision `known`, unless they are
    /// the same. Revision 0 is the empty list.
    pub(super) fn update_since(&self, known: u64) -> Option<(u64, ListUpdate)> {
        if known == self.revision {
            return None;
        }

        let update = if known < self.logged_since {
            ListUpdate::Complete(self.by_addr.values().cloned().collect())
        } else {
            let newer = self.log.iter().rev().take_while(|(revision, _)| *revision > known);
            let changes = newer.map(|(_, addr)| (addr.clone(), self.by_addr.get(addr).cloned()));
            ListUpdate::Changes(changes.collect())
        };
        Some((self.revision, update))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::super::instance::tests::instance;
    use super::super::{Entries, merged};
    use super::*;

    #[test]
    fn one_change_to_a_large_service_touches_one_address() {
        let all: Vec<_> = (0..3_000).map(|id| instance(&id.to_string(), 1)).collect();
        let mut lists = [ServiceList::default()];
        let mut result = MergedList::default();
        lists[0].replace(1, all, 0);
        result.refresh(&mut lists, MergeRule::Union, |_| true);

        lists[0].change(2, Entries::default(), &["7".to_owned()], 0);
        assert_eq!(lists[0].clone().take_changed_addrs().map(|addrs| addrs.len()), Some(1));
        result.refresh(&mut lists, MergeRule::Union, |_| true);

        let Some((2, ListUpdate::Changes(changes))) = result.update_since(1) else {
            panic!("a pool would have to read the complete list");
        };
        assert_eq!(changes, [("host-7:80".to_owned(), None)]);
        assert!(result.update_since(2).is_none() && result.providers.get().is_none());
    }

    fn apply(copy: &mut BTreeMap<String, Arc<Instance>>, update: ListUpdate) {
        match update {
            ListUpdate::Complete(all) => {
                *copy = all.into_iter().map(|instance| (instance.addr(), instance)).collect();
            }
            ListUpdate::Changes(changes) => {
                for (addr, instance) in changes {
                    copy.remove(&addr);
                    copy.extend(instance.map(|instance| (addr, instance)));
                }
            }
        }
    }

    proptest! {
        #[test]
        fn readers_at_any_pace_get_the_result_of_a_complete_merge(
            is_union in any::<bool>(),
            steps in proptest::collection::vec((0_usize..2, 0_u8..9, 0_u8..4, 0_u8..3, 0_u32..3), 1..50),
            pace in 1_u64..6,
        ) {
            let rule = if is_union { MergeRule::Union } else { MergeRule::FirstWithTraffic };
            let mut lists = [ServiceList::default(), ServiceList::default()];
            let mut result = MergedList::default();
            let mut copy = BTreeMap::new();
            let mut known = 0;

            for (zxid, (index, action, id, host, weight)) in (1_u64..).zip(steps) {
                let paths = [id.to_string()];
                let member = Instance { host: host.to_string(), weight, ..instance(&paths[0], zxid) };
                let list = &mut lists[index];
                match action {
                    0 => _ = list.replace(zxid, vec![member], 0),
                    1 => _ = list.end_guard(0, 0),
                    2 => list.forget(&paths),
                    3..6 => _ = list.change(zxid, Entries::default(), &paths, 0),
                    _ => _ = list.change(zxid, vec![member], &[], 0),
                }

                let addresses = list.addresses();
                let indexed = addresses.addrs().flat_map(|addr| addresses.registrations(addr));
                assert_eq!(sorted_by_id(indexed), sorted_by_id(list.shown()));
                assert_eq!(addresses.has_traffic(), list.shown().any(|shown| shown.wants_traffic()));

                result.refresh(&mut lists, rule, |_| true);
                assert_eq!(result.providers().instances, merged(&[&lists[0], &lists[1]], rule));

                if zxid % pace == 0 {
                    if let Some((revision, update)) = result.update_since(known) {
                        known = revision;
                        apply(&mut copy, update);
                    }
                    assert_eq!(copy, result.by_addr);
                }
            }
        }
    }
}
