//! Plans when the providers of the registry workload start and stop.
//!
//! Each site has several provider *slots*. When a slot's provider leaves gracefully, crashes or
//! hangs, the next one starts under a new id. The timing and the manner depend only on the seed and
//! the schedule, so every registry gets the same sequence.

use std::ops::RangeInclusive;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::World;
use crate::history::registry::StopReason;
use crate::schedule::{Fault, Scenario, Step};

/// The number of provider slots per site in a random run.
const SLOTS: u32 = 3;
/// The number of provider slots per site in a named scenario. roost's removal protection is more
/// lenient with fewer than ten instances, which would hide what it costs.
const SCENARIO_SLOTS: u32 = 4;
/// How long a slot stays empty.
const RESTART_MS: RangeInclusive<u64> = 300..=1_500;

/// The planned lifetime of one provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) id: String,
    pub(super) site: u8,
    pub(super) from_ms: u64,
    /// When and how the provider stops, or `None` if it runs until the end.
    pub(super) end: Option<(u64, StopReason)>,
}

/// Plans the lifetimes of all providers.
pub(super) fn plan_providers(world: &World, scenario: Scenario) -> Vec<Plan> {
    let begin_ms = world.clock.now_ms();
    let mut plans = match scenario {
        Scenario::Random => plan_random(world.seed, world.nodes, begin_ms, world.end_ms),
        named => plan_scenario(named, world.seed, world.nodes, world.end_ms),
    };

    for step in world.steps.iter() {
        plans = plans.into_iter().flat_map(|plan| interrupt(plan, step, world.end_ms)).collect();
    }
    plans
}

/// Returns what becomes of `plan` if `step` stops the providers of its site: the provider stops
/// when the fault starts, and a replacement takes over the rest of its life when the fault ends.
fn interrupt(plan: Plan, step: &Step, end_ms: u64) -> Vec<Plan> {
    let until_ms = plan.end.map_or(end_ms, |(at_ms, _)| at_ms);
    let overlaps = plan.from_ms < step.until_ms() && step.at_ms < until_ms;
    if !overlaps || !step.fault.provider_sites().contains(&plan.site) {
        return vec![plan];
    }

    let mut parts = Vec::new();
    if plan.from_ms < step.at_ms {
        let reason = match step.fault {
            Fault::HangProviders(_) => StopReason::Hung,
            _ => StopReason::Crashed,
        };
        parts.push(Plan { end: Some((step.at_ms, reason)), ..plan.clone() });
    }
    if step.until_ms() < until_ms {
        parts.push(Plan { id: format!("{}r", plan.id), from_ms: step.until_ms(), ..plan });
    }
    parts
}

/// Returns the random number generator of one slot.
fn slot_random(seed: u64, slot: u32) -> StdRng {
    StdRng::seed_from_u64(seed ^ ((u64::from(slot) + 1) << 32))
}

/// Plans the providers of a named scenario. All zones have the same deployments and crashes, so it
/// does not matter which zone has the leader.
fn plan_scenario(scenario: Scenario, seed: u64, nodes: u8, end_ms: u64) -> Vec<Plan> {
    let outage = Scenario::outage_ms(end_ms);
    let has_deployments =
        matches!(scenario, Scenario::ZoneCut | Scenario::BrokenLink | Scenario::QuorumLoss);
    let mut plans = Vec::new();

    for slot in 0..u32::from(nodes) * SCENARIO_SLOTS {
        let slot_in_zone = slot / u32::from(nodes);
        let mut random = slot_random(seed, slot_in_zone);
        let site = (slot % u32::from(nodes)) as u8 + 1;
        let from_ms = random.random_range(0..300);

        let stop_ms = random.random_range(outage.start..=outage.start.midpoint(outage.end));
        let end = match (scenario, slot_in_zone) {
            (_, 0) if has_deployments => Some((stop_ms, StopReason::Left)),
            (_, 1) if has_deployments => Some((stop_ms, StopReason::Crashed)),
            (Scenario::NoFaults, 0 | 1) => Some((stop_ms, StopReason::Left)),
            (Scenario::OneCrash, 0) if site == 1 => Some((stop_ms, StopReason::Crashed)),
            (Scenario::HostHang, _) if site == 1 => Some((outage.start, StopReason::Hung)),
            _ => None,
        };
        plans.push(Plan { id: format!("p{slot}-0"), site, from_ms, end });

        if let Some((_, StopReason::Left | StopReason::Crashed)) = end {
            let from_ms = stop_ms + random.random_range(RESTART_MS);
            plans.push(Plan { id: format!("p{slot}-1"), site, from_ms, end: None });
        }
    }
    plans
}

/// Plans providers that come and go at random. None starts or stops in the last fifth of the run,
/// so that the registry can converge.
fn plan_random(seed: u64, nodes: u8, begin_ms: u64, end_ms: u64) -> Vec<Plan> {
    let quiet_from_ms = end_ms - (end_ms - begin_ms) / 5;
    let mut plans = Vec::new();

    // Each slot runs a series of providers, one at a time.
    for slot in 0..u32::from(nodes) * SLOTS {
        let mut random = slot_random(seed, slot);
        let site = (slot % u32::from(nodes)) as u8 + 1;
        let mut from_ms = begin_ms + u64::from(random.random_range(0..300_u32));

        for generation in 0.. {
            let until_ms = from_ms + random.random_range(5_000..=20_000);
            let reason = match random.random_range(0..10) {
                0..=4 => StopReason::Left,
                5..=7 => StopReason::Crashed,
                _ => StopReason::Hung,
            };

            // A provider that would stop during the quiet period runs until the end instead.
            let end = (until_ms < quiet_from_ms).then_some((until_ms, reason));
            plans.push(Plan { id: format!("p{slot}-{generation}"), site, from_ms, end });

            if end.is_none() {
                break;
            }
            from_ms = until_ms + random.random_range(RESTART_MS);
            if from_ms >= quiet_from_ms {
                break;
            }
        }
    }
    plans
}

#[cfg(test)]
mod tests {
    use super::{Fault, Plan, Scenario, Step, StopReason, interrupt, plan_random, plan_scenario};

    #[test]
    fn no_provider_of_a_site_serves_while_a_fault_stops_them() {
        let step = Step { at_ms: 10, for_ms: 10, fault: Fault::HangProviders(vec![1]) };
        let plan = |id: &str, site, from_ms, end| Plan { id: id.into(), site, from_ms, end };
        let hung = plan("a", 1, 0, Some((10, StopReason::Hung)));
        let leaves = Some((15, StopReason::Left));

        for (before, after) in [
            (plan("a", 1, 0, None), vec![hung.clone(), plan("ar", 1, 20, None)]),
            (plan("a", 1, 0, leaves), vec![hung]),
            (plan("a", 1, 12, None), vec![plan("ar", 1, 20, None)]),
            (plan("a", 1, 12, leaves), vec![]),
            (plan("a", 1, 20, None), vec![plan("a", 1, 20, None)]),
            (plan("a", 2, 0, None), vec![plan("a", 2, 0, None)]),
        ] {
            assert_eq!(interrupt(before, &step, 30), after);
        }
    }

    #[test]
    fn provider_plans_depend_only_on_the_seed_and_leave_the_end_quiet() {
        let lives = plan_random(7, 3, 1_000, 61_000);
        assert_eq!(lives, plan_random(7, 3, 1_000, 61_000));
        assert_ne!(lives, plan_random(8, 3, 1_000, 61_000));
        assert!(lives.len() > 20, "{}", lives.len());
        assert_eq!(lives.iter().filter(|plan| plan.end.is_none()).count(), 9);
        assert!(lives.iter().filter_map(|plan| plan.end).all(|(end_ms, _)| end_ms < 49_000));
    }

    #[test]
    fn in_a_scenario_every_zone_has_a_deployment_and_a_crash_during_the_outage() {
        let plans = plan_scenario(Scenario::QuorumLoss, 7, 3, 100_000);
        assert_ne!(plans, plan_scenario(Scenario::QuorumLoss, 8, 3, 100_000));

        for site in 1..=3 {
            let zone = || plans.iter().filter(|plan| plan.site == site);
            let (times, reasons): (Vec<u64>, Vec<_>) = zone().filter_map(|plan| plan.end).unzip();
            assert_eq!(reasons, [StopReason::Left, StopReason::Crashed]);
            assert!(times.iter().all(|at_ms| (10_000..70_000).contains(at_ms)), "{times:?}");
            assert_eq!(zone().filter(|plan| plan.end.is_none()).count(), 4);
        }
    }
}
