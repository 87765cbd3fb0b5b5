//! Runs the chaos suite's `mixed` workload in the simulation, and verifies it with the suite's
//! checkers.
//!
//! Sessions and leases hold both instances and locks, while an operator drains, overrides,
//! deregisters, undoes and restores. Clients submit the same operations that their protocol's
//! handler would. The operator calls the HTTP API directly, without a socket.

mod client;
mod locks;
mod operator;
mod recovery;
mod run;
mod steering;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use roost::tree::Tree;
use roost::types::Op;
use roost_jepsen::check::lock_state::{self, Claim, Probe, Sighting};
use roost_jepsen::check::recovery::Recovery;
use roost_jepsen::check::steering::Round;
use roost_jepsen::check::{self, Verdict};

use crate::check::Checker;
use crate::executor::Executor;
use crate::world::World;
use client::Client;

/// How long the clients keep running after the faults end, so that their rounds can finish.
const CALM_US: u64 = 4_000_000;
/// How long after its timeout a lock may still be held. After a pause, a leader waits for the
/// length of the pause plus up to 2 s.
const GRACE_US: u64 = 5_000_000;
/// How long the run waits for the locks of unresponsive clients to expire.
const LINGER_US_MAX: u64 = 15_000_000;
const SIGHTING_INTERVAL_US: u64 = 20_000;
const PROBE_INTERVAL_MS: u64 = 100;

/// What the clients and the observer have recorded.
#[derive(Debug, Default)]
struct History {
    claims: Vec<Claim>,
    sightings: Vec<Sighting>,
    probes: Vec<Probe>,
    rounds: Vec<Round>,
    recoveries: Vec<Recovery>,
    /// How often each of the operator's commands has succeeded.
    commands: BTreeMap<&'static str, u64>,
}

type SharedHistory = Rc<RefCell<History>>;

/// The clients of one run.
pub(crate) struct Workload {
    executor: Executor,
    history: SharedHistory,
    /// When the clients stop sending requests, in µs.
    end_us: u64,
}

impl Workload {
    /// Starts the clients of a run whose faults end at `healed_us`.
    pub(crate) fn start(world: &mut World, healed_us: u64) -> Workload {
        let leader = world.leader().expect("the cluster has a leader");
        world.run_on(leader, locks::create_directories);

        let end_us = healed_us + CALM_US;
        let mut executor = Executor::new(world);
        let history = SharedHistory::default();
        let handle = executor.handle();
        let create_client = |number: u32| {
            let seed = world.seed << 16 | u64::from(number);
            Client::new(handle.clone(), history.clone(), seed, end_us)
        };

        for process in 0..locks::CONTENDERS {
            executor.spawn(locks::contend(create_client(process), process, healed_us));
        }
        executor.spawn(operator::disturb_contenders(create_client(100)));
        executor.spawn(recovery::run(create_client(101)));
        for lane in 0..steering::LANES {
            executor.spawn(steering::run(create_client(110 + lane), lane));
        }
        executor.spawn_background(probe_quorum(create_client(102)));

        Workload { executor, history, end_us }
    }

    /// Observes the locks, and lets the clients act. Call this after every step of the world.
    pub(crate) fn step(&mut self, world: &World, latest: &Tree) {
        if world.now_us.is_multiple_of(SIGHTING_INTERVAL_US) {
            let sightings = locks::observe_locks(latest, world.now_us);
            self.history.borrow_mut().sightings.extend(sightings);
        }
        self.executor.step(world);
    }

    /// Returns whether all clients have stopped, and the locks are either free or long overdue.
    pub(crate) fn is_done(&self, now_us: u64, latest: &Tree) -> bool {
        if !now_us.is_multiple_of(SIGHTING_INTERVAL_US) || !self.executor.is_idle() {
            return false;
        }

        let sightings = locks::observe_locks(latest, now_us);
        let is_free = sightings.iter().all(|sighting| sighting.entries.is_empty());
        is_free || now_us > self.end_us + LINGER_US_MAX
    }

    /// Reports violations to `checker`, and returns how often each kind of event occurred.
    pub(crate) fn judge(self, checker: &mut Checker) -> BTreeMap<&'static str, u64> {
        let history = self.history.take();
        checker.record(format!("{history:?}"));
        let History { claims, sightings, probes, rounds, recoveries, commands } = history;

        let outages = lock_state::find_outages(&probes);
        let mut verdicts = vec![
            lock_state::check_intact(&claims, &sightings),
            lock_state::check_released(&claims, &sightings),
            lock_state::check_liveness(&claims, &sightings, &outages, &[], GRACE_US),
            check::steering::check(&rounds),
            check::recovery::check(&recoveries),
        ];

        let mut holdings: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for claim in &claims {
            holdings.entry(&claim.lock).or_default().extend(claim.holding.clone());
        }
        verdicts.extend(holdings.values().map(|lock_holdings| check::lock::check(lock_holdings)));

        for verdict in verdicts {
            match verdict {
                Verdict::Ok => {}
                Verdict::Violated(violations) => checker.violations.extend(violations),
                Verdict::Unknown(reason) => checker.violations.push(reason),
            }
        }

        let mut counts = commands;
        counts.insert(
            "grant",
            holdings.values().map(|lock_holdings| lock_holdings.len() as u64).sum(),
        );
        counts.insert("steering step", rounds.iter().map(|round| round.steps.len() as u64).sum());
        counts.insert("recovery", recoveries.len() as u64);
        counts
    }
}

/// Records whether the leader can commit writes, which it needs in order to expire sessions.
async fn probe_quorum(mut client: Client) {
    loop {
        let start_us = client.now_us();
        let mut term = None;
        if let Some((leader, leader_term)) = client.handle.steady_leader() {
            client.node = leader;
            if client.write(Op::NOOP).await.is_ok() {
                term = Some(leader_term);
            }
        }

        let probe = Probe { start_us, end_us: client.now_us(), term };
        client.history.borrow_mut().probes.push(probe);
        client.handle.sleep_ms(PROBE_INTERVAL_MS).await;
    }
}
