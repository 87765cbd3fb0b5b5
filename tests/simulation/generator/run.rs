//! One run, from the start of its cluster to its report.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::rc::Rc;

use futures::future::join_all;
use roost::node::Node;
use roost::types::{CreateMode, FeatureLevel, Op};
use roost_cluster::node::testing::FEATURE_LEVEL_LIMIT;
use roost_core::tree::limit_stored_results;
use roost_net::process::raise_descriptors_max;

use super::checkers::{Checkers, States};
use super::clients::{self, ZNODES};
use super::plan::Plan;
use super::slow_member::SlowMember;
use super::users::require_logins;
use crate::env_number;
use crate::executor::Executor;
use crate::faults::Faults;
use crate::observer::Observer;
use crate::ops::{create_op, submit_ok};
use crate::search::Report;
use crate::timeline::{self, Timeline};
use crate::world::World;

/// How long the cluster may take to come to rest, once the faults and the clients have stopped.
const RECOVERY_MS: u64 = 90_000;

/// How many lines of the outline are printed for a failed run.
const PRINTED_LINES_MAX: usize = 40;

/// The gauges that must return to their initial values once all clients have left.
const GAUGES: [&str; 4] =
    ["roost_writes_waiting", "roost_renewals_waiting", "roost_lines", "roost_subscriptions"];

struct Run {
    plan: Rc<Plan>,
    world: World,
    faults: Faults,
    observer: Observer,
    executor: Executor,
    checkers: Rc<RefCell<Checkers>>,
    /// When the clients were started.
    started_us: Option<u64>,
    slow_member: Option<SlowMember>,
}

pub(super) fn run(seed: u64) -> Report {
    let mut run = Run::start(seed, Rc::new(Plan::from_seed(seed)));
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| play(&mut run))) {
        let message = panic.downcast_ref().map_or("see its message above", String::as_str);
        run.checkers.borrow_mut().history.violation(format!("the run panicked: {message}"));
    }
    run.report()
}

fn play(run: &mut Run) {
    let plan = run.plan.clone();
    run.pass(100);
    let idle_gauges = run.highest_gauges();

    run.started_us = Some(run.world.now_us);
    clients::spawn_all(&run.world, &plan, &mut run.executor, &run.checkers);
    if let Some(slow_member) = plan.slow_member {
        let checkers = &mut run.checkers.borrow_mut();
        run.slow_member =
            Some(SlowMember::start(slow_member, &mut run.world, &mut run.faults, checkers));
    }
    run.pass(plan.before_ms + plan.faults_ms / 2);
    if plan.upgrades {
        FEATURE_LEVEL_LIMIT.set(FeatureLevel::MAX);
    }
    run.pass(plan.faults_ms / 2);

    run.faults.stop();
    while run.faults.is_active() && !run.has_failed() {
        run.pass(100);
    }
    run.pass(plan.after_ms);

    run.executor.stop_clients();
    run.checkers.borrow_mut().sessions.abandon_all();
    run.wait_until_none(Run::unfinished_work);

    run.executor.stop_background();
    run.wait_until_none(|run| {
        let sessions = run.observer.latest.session_count().abs_diff(plan.idle_sessions);
        (sessions > 0).then(|| format!("{sessions} sessions are left"))
    });
    run.wait_until_none(|run| {
        let gauges = run.highest_gauges();
        let leak = gauges.into_iter().find(|(name, value)| *value > idle_gauges[name]);
        leak.map(|(name, value)| format!("{name} is still {value}"))
    });
}

async fn populate(node: Node, idle_sessions: usize) {
    let creates = ZNODES.map(|path| create_op(path, b"", CreateMode::Persistent));
    submit_ok(node.clone(), Op::Multi(creates.into())).await;

    let open = || Op::OpenSession { timeout_ms: 3_600_000, password: [0; 16], owner: None };
    for _ in 0..idle_sessions / 100 {
        join_all((0..100).map(|_| submit_ok(node.clone(), open()))).await;
    }
}

impl Run {
    fn start(seed: u64, plan: Rc<Plan>) -> Run {
        raise_descriptors_max().expect("a process may raise its soft limit on open files");
        timeline::start();
        limit_stored_results(plan.stored_results);
        FEATURE_LEVEL_LIMIT.set(plan.level);

        let states = States::record();
        let observer = Observer::new();
        let mut world = World::start(seed, plan.setup.clone());
        world
            .until("all nodes are ready", |world| world.ids().iter().all(|id| world.is_ready(*id)));
        world.run_on(1, |node| populate(node, plan.idle_sessions));
        if plan.has_logins {
            world.until("the feature level is raised", |world| {
                world.node(1).is_some_and(|node| node.local().feature_level() == plan.level)
            });
            world.run_on(1, require_logins);
        }
        if let Some(distant) = plan.distant_node() {
            world.links.set_distant(distant, plan.distance_ms * 1_000);
        }

        let first_fault_us = match plan.scenes.is_empty() && plan.slow_member.is_none() {
            true => world.now_us + plan.before_ms * 1_000,
            false => u64::MAX,
        };
        Run {
            faults: Faults::new(seed, plan.schedule.clone(), first_fault_us),
            started_us: None,
            slow_member: None,
            executor: Executor::new(&world),
            checkers: Rc::new(RefCell::new(Checkers::new(states, plan.step_ms))),
            observer,
            world,
            plan,
        }
    }

    fn has_failed(&self) -> bool {
        !self.checkers.borrow().history.violations.is_empty()
    }

    /// Advances the run by `ms`, or until its first violation.
    fn pass(&mut self, ms: u64) {
        let until_us = self.world.now_us + ms * 1_000;
        while self.world.now_us < until_us && !self.has_failed() {
            self.world.step_by(self.plan.step_ms * 1_000);

            let mut checkers = self.checkers.borrow_mut();
            self.faults.step(&mut self.world, &mut checkers.conditions);
            if let Some(started_us) = self.started_us {
                let now_ms = (self.world.now_us - started_us) / 1_000;
                let scenes = self.plan.scenes.iter();
                for (fault, ms) in
                    Vec::from_iter(scenes.flat_map(|scene| scene.faults(now_ms, &self.world)))
                {
                    self.faults.begin(&mut self.world, &mut checkers.conditions, fault, ms * 1_000);
                }
            }
            if let Some(slow_member) = &mut self.slow_member {
                slow_member.step(&self.world, &mut checkers);
            }
            self.observer.step(&self.world, &mut checkers.history);
            checkers.step(&self.world, &self.observer.latest);
            drop(checkers);

            self.executor.step(&self.world);
        }
    }

    /// Advances the run until `problem` finds nothing. It is a violation if that takes too long.
    fn wait_until_none(&mut self, problem: impl Fn(&Run) -> Option<String>) {
        let deadline_us = self.world.now_us + RECOVERY_MS * 1_000;
        while let Some(problem) = problem(self).filter(|_| !self.has_failed()) {
            if self.world.now_us > deadline_us {
                self.checkers.borrow_mut().history.violation(format!("no recovery: {problem}"));
            }
            self.pass(100);
        }
    }

    fn unfinished_work(&self) -> Option<String> {
        let tree = &self.observer.latest;
        if let Some(straggler) = self.observer.straggler(&self.world) {
            return Some(straggler);
        }
        if self.faults.is_replacing() {
            return Some("the replacement of a member has not finished".into());
        }

        let znodes = tree.ephemeral_count() + tree.descendants("/t").count() as u64;
        if znodes > 0 {
            return Some(format!("{znodes} temporary znodes are left"));
        }
        self.checkers.borrow().outdated_consumer(tree)
    }

    /// Returns the highest value that each of the `GAUGES` has on any node.
    fn highest_gauges(&self) -> BTreeMap<&'static str, u64> {
        let mut highest = BTreeMap::new();
        for id in self.world.ids() {
            let gauges = self.world.inspect(id, |node| node.monitoring().gauges());
            for (name, value) in gauges.into_iter().flatten() {
                if GAUGES.contains(&name) {
                    let entry = highest.entry(name).or_insert(0);
                    *entry = (value as u64).max(*entry);
                }
            }
        }
        highest
    }

    fn report(self) -> Report {
        if !self.has_failed() {
            self.checkers.borrow_mut().finish(&self.observer.latest);
        }
        let timeline = timeline::finish();
        if self.has_failed() || env_number("ROOST_SIM_SEED").is_some() {
            self.print(&timeline);
        }

        let Checkers { history, mut counts, .. } = self.checkers.take();
        counts.extend([
            ("fault of any kind", self.faults.counts.values().sum()),
            ("simulated second", self.world.now_us / 1_000_000),
            ("election", history.terms() as u64),
            ("acknowledged write", history.acknowledged),
            ("compared value", history.reads_checked),
            ("delivered change", history.changes_delivered),
        ]);
        counts.extend(self.faults.counts);

        Report {
            trace: history.trace(),
            violations: history.violations,
            counts,
            log_statements: timeline.log_statements.into_iter().collect(),
        }
    }

    fn print(&self, timeline: &Timeline) {
        let seed = self.world.seed;
        let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("simulation-{seed}.log"));
        let text = format!("{:#?}\n\n{}", self.plan, timeline.full);
        std::fs::write(&file, text).expect("the timeline can be written");

        let skipped = timeline.outline.len().saturating_sub(PRINTED_LINES_MAX);
        println!(
            "\nThe end of seed {seed}:\n{}Its plan and its whole timeline are in {}.\nTo repeat it: \
             ROOST_SIM_SEED={seed} cargo test --test simulation no_seed",
            timeline.outline[skipped..].concat(),
            file.display()
        );
    }
}
