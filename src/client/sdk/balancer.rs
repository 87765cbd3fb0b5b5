use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::accrual::{Accrual, AccrualOptions};
use super::instance::Instance;
use super::rotation::Rotation;

/// A load balancer that picks the next instance of a service to call. Times are in ms from an
/// arbitrary fixed origin, and the caller supplies the randomness.
///
/// It only picks instances that accept traffic: those with a weight above 0 that are not starting,
/// draining or out of service. Among them, it prefers instances whose calls succeed, and then
/// instances that the registry does not report as `unhealthy`. Neither criterion ever rules out all
/// instances, because a consumer that has lost its own network must not conclude that no provider
/// is left.
#[derive(Clone, Debug, Default)]
pub struct Balancer {
    options: AccrualOptions,
    targets: BTreeMap<String, BalancedInstance>,
    /// The addresses that accept traffic, by [rank](BalancedInstance::rank).
    rotations: [Rotation; 4],
    /// The ejected addresses, ordered by the time of their next probe.
    probes: BTreeSet<(u64, String)>,
    /// The sum of the weights of `targets`.
    total_weight: i128,
}

#[derive(Clone, Debug)]
struct BalancedInstance {
    instance: Arc<Instance>,
    accrual: Accrual,
    /// The instance's credit for the round robin, while it is not part of a [`Rotation`].
    credit: i128,
}

impl BalancedInstance {
    /// Returns 0 for the most preferred instances. Failed calls outweigh a failed health check.
    fn rank(&self) -> usize {
        2 * usize::from(!self.accrual.is_available()) + usize::from(!self.instance.is_healthy())
    }
}

impl Balancer {
    /// Creates a balancer with no instances.
    pub fn new(options: AccrualOptions) -> Balancer {
        Balancer { options, ..Balancer::default() }
    }

    /// Replaces the instance list. An instance that remains keeps its state, unless a new
    /// incarnation has taken over its address.
    pub fn update(&mut self, instances: &[Arc<Instance>]) {
        let mut changes: BTreeMap<_, _> =
            self.targets.keys().map(|addr| (addr.clone(), None)).collect();
        changes.extend(instances.iter().map(|instance| (instance.addr(), Some(instance.clone()))));
        self.change(changes);
    }

    /// Like [`update`](Balancer::update), but only sets or removes the instances at some addresses.
    pub(super) fn change(
        &mut self,
        changes: impl IntoIterator<Item = (String, Option<Arc<Instance>>)>,
    ) {
        for (addr, instance) in changes {
            let known = self.remove(&addr);
            let Some(instance) = instance else { continue };

            let same = known.filter(|known| known.instance.incarnation == instance.incarnation);
            let (accrual, credit) =
                same.map_or_else(Default::default, |known| (known.accrual, known.credit));
            self.insert(BalancedInstance { instance, accrual, credit });
        }

        // Limit the credit to one round. Otherwise, an instance whose weight has changed would be
        // picked, or skipped, many times in a row.
        for rotation in &mut self.rotations {
            rotation.clamp_credits(self.total_weight);
        }
    }

    /// Picks the next instance by smooth weighted round robin, which interleaves the picks of a
    /// heavy instance with those of the others. Returns `None` if no instance accepts traffic.
    /// Takes time linear in the number of different weights, and logarithmic in that of instances.
    pub fn pick(&mut self) -> Option<Arc<Instance>> {
        let addr = self.rotations.iter_mut().find_map(Rotation::pick)?;
        Some(self.targets[&*addr].instance.clone())
    }

    /// Like [`pick`](Balancer::pick), but avoids the addresses in `tried` if there is an
    /// alternative. Use it for retries.
    pub fn pick_except(&mut self, tried: &[String]) -> Option<Arc<Instance>> {
        let set_aside: Vec<_> = tried.iter().filter_map(|addr| self.remove(addr)).collect();
        let untried = self.pick();
        for target in set_aside {
            self.insert(target);
        }

        untried.or_else(|| self.pick())
    }

    /// Picks an instance at random, in proportion to its weight. `random` can be any random number.
    /// Returns `None` if no instance accepts traffic.
    pub fn pick_random(&self, random: u64) -> Option<Arc<Instance>> {
        let addr = self.rotations.iter().find_map(|rotation| rotation.pick_random(random))?;
        Some(self.targets[addr].instance.clone())
    }

    /// Records the result of a call to `called`. Returns whether this ejected or readmitted the
    /// instance. Calls to an earlier process at the same address are ignored.
    pub fn report(&mut self, called: &Instance, is_ok: bool, now_ms: u64) -> bool {
        let addr = called.addr();
        let Some(target) = self.targets.get_mut(&addr) else { return false };
        if target.instance.incarnation != called.incarnation {
            return false;
        }

        let mut accrual = target.accrual.clone();
        let has_new_rank =
            if is_ok { accrual.succeeded() } else { accrual.failed(self.options, now_ms) };
        if !has_new_rank {
            target.accrual = accrual;
        } else if let Some(target) = self.remove(&addr) {
            self.insert(BalancedInstance { accrual, ..target });
        }
        has_new_rank
    }

    /// Returns the instances that are due for a probe, and schedules their next probe.
    pub fn due(&mut self, now_ms: u64) -> Vec<Arc<Instance>> {
        let probes = self.probes.iter().take_while(|(at_ms, _)| *at_ms <= now_ms);
        let addrs: BTreeSet<String> = probes.map(|(_, addr)| addr.clone()).collect();

        let mut due = Vec::new();
        for addr in addrs {
            let Some(mut target) = self.remove(&addr) else { continue };
            target.accrual.probing(self.options, now_ms);
            due.push(target.instance.clone());
            self.insert(target);
        }
        due
    }

    /// Returns when the next probe is due, if any instance is ejected.
    pub fn next_probe_ms(&self) -> Option<u64> {
        self.probes.first().map(|(at_ms, _)| *at_ms)
    }

    /// Returns the addresses that are ejected because calls to them failed.
    pub fn unavailable(&self) -> Vec<String> {
        let mut addrs: Vec<String> = self.probes.iter().map(|(_, addr)| addr.clone()).collect();
        addrs.sort();
        addrs
    }

    /// Adds `target`, whose address must be free.
    fn insert(&mut self, target: BalancedInstance) {
        let addr = target.instance.addr();
        if target.instance.wants_traffic() {
            self.rotations[target.rank()].insert(&addr, target.instance.weight, target.credit);
        }
        if let Some(at_ms) = target.accrual.probe_at_ms() {
            self.probes.insert((at_ms, addr.clone()));
        }

        self.total_weight += i128::from(target.instance.weight);
        self.targets.insert(addr, target);
    }

    /// Removes the target at `addr`, and returns it with its current credit.
    fn remove(&mut self, addr: &str) -> Option<BalancedInstance> {
        let (addr, mut target) = self.targets.remove_entry(addr)?;
        self.total_weight -= i128::from(target.instance.weight);

        if let Some(credit) = self.rotations[target.rank()].remove(&addr, target.instance.weight) {
            target.credit = credit;
        }
        if let Some(at_ms) = target.accrual.probe_at_ms() {
            self.probes.remove(&(at_ms, addr));
        }
        Some(target)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use proptest::prelude::{any, proptest};

    use super::super::instance::tests::instance;
    use super::{Accrual, AccrualOptions, Balancer, Instance};

    const OPTIONS: AccrualOptions = AccrualOptions { failures: 3, probe_interval_ms: 5_000 };

    fn weighted(weights: &[(&str, u32)]) -> Vec<Arc<Instance>> {
        let to_instance =
            |&(id, weight): &(&str, u32)| Arc::new(Instance { weight, ..instance(id, 1) });
        weights.iter().map(to_instance).collect()
    }

    fn balancer(weights: &[(&str, u32)]) -> Balancer {
        let mut balancer = Balancer::default();
        balancer.update(&weighted(weights));
        balancer
    }

    #[test]
    fn picks_are_weighted_and_interleaved() {
        let mut balancer = balancer(&[("a", 5), ("b", 1), ("c", 1)]);
        let turns: String = (0..14).map(|_| balancer.pick().unwrap().id.clone()).collect();
        assert_eq!(turns, "aabacaaaabacaa");
    }

    #[test]
    fn instances_that_accept_no_traffic_are_never_picked() {
        let mut list = weighted(&[("a", 0), ("b", 1)]);
        for (id, status) in [("c", "draining"), ("d", "out_of_service"), ("e", "starting")] {
            list.push(Arc::new(Instance { status: status.to_owned(), ..instance(id, 1) }));
        }
        let mut balancer = Balancer::default();
        balancer.update(&list);

        for random in 0..50 {
            assert_eq!(balancer.pick().unwrap().id, "b");
            assert_eq!(balancer.pick_random(random).unwrap().id, "b");
        }

        balancer.update(&list[2..]);
        assert!(balancer.pick().is_none() && balancer.pick_random(3).is_none());
    }

    #[test]
    fn unhealthy_instances_are_a_last_resort_but_suspect_ones_are_not() {
        let health = |id: &str, health: &str| {
            Arc::new(Instance { health: Some(health.to_owned()), ..instance(id, 1) })
        };
        let bad = health("a", "unhealthy");
        let worse = health("d", "unhealthy");
        let suspect = health("b", "suspect");
        let fine = health("c", "healthy");
        let picks = |balancer: &mut Balancer| -> String {
            (0..4).map(|_| balancer.pick().unwrap().id.clone()).collect()
        };

        let mut balancer = Balancer::new(AccrualOptions { failures: 1, ..OPTIONS });
        balancer.update(&[bad.clone(), suspect.clone(), fine.clone()]);
        assert_eq!(picks(&mut balancer), "bcbc");
        balancer.update(&[bad.clone(), suspect]);
        assert_eq!(picks(&mut balancer), "bbbb", "the other one is suspect, too");

        balancer.update(&[bad.clone(), fine.clone()]);
        assert_eq!(picks(&mut balancer), "cccc");
        assert_eq!(balancer.pick_random(0).unwrap().id, "c");
        assert!(balancer.pick_except(&["host-c:80".to_owned()]).unwrap().id != "c");

        // Failed calls outweigh a failed health check at the registry.
        balancer.report(&fine, false, 0);
        assert!(!picks(&mut balancer).contains('c'));
        balancer.report(&fine, true, 0);
        assert_eq!(picks(&mut balancer), "cccc");

        balancer.update(&[bad, worse]);
        assert_eq!(
            picks(&mut balancer).matches('a').count(),
            2,
            "if all are unhealthy, all are treated as healthy"
        );
    }

    #[test]
    fn failing_instance_is_ejected_after_three_errors_and_readmitted_by_a_probe() {
        let mut balancer = balancer(&[("a", 1), ("b", 1), ("c", 1)]);
        let mut errors = 0;
        for now_ms in 0..300 {
            let picked = balancer.pick().unwrap();
            let is_ok = picked.id != "b";
            errors += u32::from(!is_ok);
            balancer.report(&picked, is_ok, now_ms);
        }
        assert_eq!((errors, balancer.unavailable()), (3, vec!["host-b:80".to_owned()]));

        let probe_at_ms = balancer.next_probe_ms().unwrap();
        assert!(balancer.due(probe_at_ms - 1).is_empty());
        let due = balancer.due(probe_at_ms);
        assert_eq!(due[0].id, "b");
        assert_eq!(
            balancer.next_probe_ms(),
            Some(probe_at_ms + 5_000),
            "a failed probe is retried"
        );

        assert!(balancer.report(&due[0], true, probe_at_ms + 1));
        assert!(balancer.unavailable().is_empty() && balancer.next_probe_ms().is_none());
        let picks = (0..3).filter(|_| balancer.pick().unwrap().id == "b").count();
        assert_eq!(picks, 1);
    }

    #[test]
    fn retry_avoids_tried_addresses_if_there_is_an_alternative() {
        let mut balancer = balancer(&[("a", 100), ("b", 1)]);
        let tried = ["host-a:80".to_owned()];
        assert!((0..10).all(|_| balancer.pick_except(&tried).unwrap().id == "b"));
        balancer.update(&weighted(&[("a", 100)]));
        assert_eq!(balancer.pick_except(&tried).unwrap().id, "a");
    }

    #[test]
    fn new_incarnation_is_unaffected_by_calls_to_the_old_one() {
        let mut balancer = balancer(&[("a", 1)]);
        let first = instance("a", 1);
        for _ in 0..3 {
            balancer.report(&first, false, 0);
        }
        balancer.update(&weighted(&[("a", 1)]));
        assert_eq!(balancer.unavailable().len(), 1);

        let second = Instance { incarnation: 2, ..instance("a", 5) };
        balancer.update(&[Arc::new(second.clone())]);
        assert!(balancer.unavailable().is_empty());
        for now_ms in 0..9 {
            assert!(
                !balancer.report(&first, false, now_ms),
                "that request was in flight to the first instance"
            );
        }

        assert!(!balancer.report(&second, false, 9) && !balancer.report(&second, false, 10));
        balancer.report(&first, true, 11);
        assert!(balancer.report(&second, false, 12));
    }

    #[test]
    fn lowered_weights_take_effect_immediately() {
        let mut balancer = balancer(&[("a", 10_000), ("b", 10_000)]);
        assert_eq!(balancer.pick().unwrap().id, "a");
        balancer.update(&weighted(&[("a", 1), ("b", 1)]));
        let turns: String = (0..6).map(|_| balancer.pick().unwrap().id.clone()).collect();
        assert_eq!(turns, "bbabab");

        // The same holds when a heavy instance is removed.
        let mut balancer = Balancer::default();
        balancer.update(&weighted(&[("a", 3), ("b", 3), ("c", 10_000)]));
        for _ in 0..1_500 {
            balancer.pick();
        }
        balancer.update(&weighted(&[("a", 3), ("b", 3)]));
        let turns: String = (0..6).map(|_| balancer.pick().unwrap().id.clone()).collect();
        assert!(turns.matches('a').count() >= 2 && turns.matches('b').count() >= 2, "{turns}");
    }

    proptest! {
            /// Over a full round, picks match the weights exactly. And however many calls fail,
            /// there is always a pick as long as some instance accepts traffic.
            #[test]
            fn shares_are_exact_and_the_choice_is_never_empty(
                weights in proptest::collection::vec(0_u32..20, 1..8),
                outcomes in proptest::collection::vec(any::<bool>(), 0..200),
            ) {
                let ids: Vec<String> = (0..weights.len()).map(|index| format!("i{index}")).collect();
                let list: Vec<(&str, u32)> = ids.iter().map(String::as_str).zip(weights.iter().copied()).collect();
                let mut round = balancer(&list);
                let mut turns: BTreeMap<String, u32> = BTreeMap::new();
                let total: u32 = weights.iter().sum();
                for _ in 0..total {
                    *turns.entry(round.pick().unwrap().id.clone()).or_default() += 1;
                }
                for (id, weight) in &list {
                    assert_eq!(turns.get(*id).copied().unwrap_or(0), *weight);
                }

                let mut failing = Balancer::new(AccrualOptions { failures: 2, probe_interval_ms: 10 });
                failing.update(&weighted(&list));
                let mut naive: BTreeMap<String, Accrual> = BTreeMap::new();
                for (now_ms, is_ok) in (0_u64..).zip(outcomes) {
                    let Some(picked) = failing.pick() else {
                        assert_eq!(total, 0);
                        break;
                    };
                    let all_out = list.iter().filter(|(_, weight)| *weight > 0).all(|(id, _)| {
                        naive.get(*id).is_some_and(|accrual| !accrual.is_available())
                    });
                    let record = naive.entry(picked.id.clone()).or_default();
                    assert!(record.is_available() || all_out);
                    if is_ok {
    record.succeeded();
    } else {
    record.failed(failing.options, now_ms);
    }
                    failing.report(&picked, is_ok, now_ms);
                }
            }
        }
}
