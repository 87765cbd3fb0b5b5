//! The watchdog, which measures whether a node is making progress.
//!
//! A node that hangs usually keeps exchanging heartbeats, so only completed work counts. Each
//! [`Stage`] records its work in a [`WorkTracker`]. A stage is *stuck* once it has had work for a
//! while without completing any. What follows from that is decided in `health`.
//!
//! Probes of an idle disk and of the links are tracked apart from real work. They are reported in
//! the same way, but no client is waiting for them.
//!
//! The watchdog has its own thread, and reads nothing but atomics, so whatever blocks a stage
//! cannot block the verdict. It does not count the time in which it was not running itself. After a
//! pause of the whole process, no stage has had a chance to make progress either.

mod health;

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio_util::sync::CancellationToken;

use roost_net::clock::Clock;
use roost_net::threads::spawn;

use crate::timing::Timing;
use health::Observation;

pub(crate) use health::{Health, Withdrawal};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The most time that one check may count, in milliseconds. The rest was a pause of the watchdog.
const COUNTED_MS_MAX: u64 = 200;

/// How much longer a write to a snapshot may take than one to the log, in milliseconds. The last
/// one syncs the whole state, and no client waits for it.
const SNAPSHOT_ALLOWANCE_MS: u64 = 30_000;

/// A kind of work that a node has to keep completing. A stage that is stuck can hold up the later
/// ones, so the first one is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// Writing the log or a snapshot to disk.
    Syncing,
    /// Applying committed entries to the tree.
    Applying,
    /// The periodic task that expires sessions. It runs on followers too.
    Expiring,
    /// Exchanging log entries with the other members.
    Replicating,
    /// Having the leader confirm the heartbeats of this node's clients.
    Reporting,
}

impl Stage {
    /// All stages, in the order in which they are reported.
    pub const ALL: [Stage; 5] =
        [Stage::Syncing, Stage::Applying, Stage::Expiring, Stage::Replicating, Stage::Reporting];

    /// Returns the name of the stage in messages and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Stage::Syncing => "syncing",
            Stage::Applying => "applying",
            Stage::Expiring => "expiring",
            Stage::Replicating => "replicating",
            Stage::Reporting => "reporting",
        }
    }

    /// Returns whether the stage depends on this node alone. The others can also be held up by the
    /// network or by another node.
    pub fn is_local(self) -> bool {
        matches!(self, Stage::Syncing | Stage::Applying | Stage::Expiring)
    }

    fn symptom(self) -> &'static str {
        match self {
            Stage::Syncing => "its disk has not completed a write",
            Stage::Applying => "it has been applying one log entry",
            Stage::Expiring => "its session expiry task has not run",
            Stage::Replicating => "heartbeats get through, but no larger message has",
            Stage::Reporting => "no heartbeat of its clients has been confirmed",
        }
    }
}

/// A stage that is stuck. It is displayed as the rest of a sentence such as "node 2 is".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StuckStage {
    /// The stage.
    pub stage: Stage,
    /// How long it has made no progress, in milliseconds.
    pub for_ms: u64,
}

impl fmt::Display for StuckStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StuckStage { stage, for_ms } = self;
        write!(f, "stuck {}: {} for {} s", stage.name(), stage.symptom(), for_ms / 1_000)
    }
}

/// Records whether a stage has unfinished work, and whether it completes any.
#[derive(Debug, Default)]
pub(crate) struct WorkTracker {
    pending: AtomicU64,
    /// Changes whenever the stage makes progress.
    completed: AtomicU64,
}

/// One piece of unfinished work. Dropping it completes the work.
pub(crate) struct PendingWork(Arc<WorkTracker>);

impl WorkTracker {
    pub(crate) fn begin(self: &Arc<Self>) -> PendingWork {
        self.pending.fetch_add(1, Relaxed);
        PendingWork(self.clone())
    }

    /// Sets whether there is unfinished work, for a stage that does not use [`Self::begin`].
    pub(crate) fn set_pending(&self, is_pending: bool) {
        self.pending.store(is_pending.into(), Relaxed);
    }

    pub(crate) fn record_progress(&self) {
        self.completed.fetch_add(1, Relaxed);
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.pending.load(Relaxed) > 0
    }

    pub(crate) fn completed(&self) -> u64 {
        self.completed.load(Relaxed)
    }
}

impl Drop for PendingWork {
    fn drop(&mut self) {
        self.0.record_progress();
        self.0.pending.fetch_sub(1, Relaxed);
    }
}

#[derive(Default)]
struct WatchedStage {
    work: Arc<WorkTracker>,
    /// The tracker's count of completed work at the last check.
    completed: AtomicU64,
    /// How long the stage has had work without completing any, in milliseconds.
    waiting_ms: AtomicU64,
}

impl WatchedStage {
    fn new(work: Arc<WorkTracker>) -> WatchedStage {
        WatchedStage { work, ..WatchedStage::default() }
    }

    fn waiting_ms(&self) -> u64 {
        self.waiting_ms.load(Relaxed)
    }
}

/// The trackers of the parts that exist before the watchdog does.
#[derive(Default)]
pub(crate) struct Trackers {
    /// The writes to the log.
    pub(crate) log: Arc<WorkTracker>,
    /// The probes of the log's disk.
    pub(crate) disk_probes: Arc<WorkTracker>,
    /// The writes to snapshots.
    pub(crate) snapshots: Arc<WorkTracker>,
    /// The log entry that is being applied.
    pub(crate) applying: Arc<WorkTracker>,
}

/// Measures how long each stage of a node has been without progress.
pub(crate) struct Watchdog {
    /// The real work of each stage.
    stages: [WatchedStage; Stage::ALL.len()],
    /// The second part of [`Stage::Syncing`]. Progress in one must not hide a hang in the other.
    snapshots: WatchedStage,
    disk_probes: WatchedStage,
    link_probes: WatchedStage,

    /// Whether the other voters form a healthy majority. It is only kept up to date while this node
    /// has work that is waiting.
    is_replaceable: AtomicBool,
    /// The task that does so.
    polls: WatchedStage,

    timing: Timing,
    /// The interval of the periodic stages, which complete nothing in between.
    tick_ms: u64,
}

impl Watchdog {
    pub(crate) fn new(trackers: Trackers, timing: Timing, tick_ms: u64) -> Watchdog {
        let mut stages: [WatchedStage; Stage::ALL.len()] = Default::default();
        stages[Stage::Syncing as usize].work = trackers.log;
        stages[Stage::Applying as usize].work = trackers.applying;

        Watchdog {
            stages,
            snapshots: WatchedStage::new(trackers.snapshots),
            disk_probes: WatchedStage::new(trackers.disk_probes),
            link_probes: WatchedStage::default(),
            is_replaceable: AtomicBool::new(false),
            polls: WatchedStage::default(),
            timing,
            tick_ms,
        }
    }

    /// Returns the tracker of the real work of `stage`.
    pub(crate) fn work(&self, stage: Stage) -> &Arc<WorkTracker> {
        &self.stages[stage as usize].work
    }

    /// Returns the tracker of the probes of the links.
    pub(crate) fn link_probes(&self) -> &Arc<WorkTracker> {
        &self.link_probes.work
    }

    /// Returns the tracker of the task that calls [`Watchdog::set_replaceable`].
    pub(crate) fn polls(&self) -> &Arc<WorkTracker> {
        &self.polls.work
    }

    /// Records whether the other voters form a healthy majority without this node.
    pub(crate) fn set_replaceable(&self, is_replaceable: bool) {
        self.is_replaceable.store(is_replaceable, Relaxed);
    }

    /// Returns how long `stage` has had real work without completing any, in milliseconds.
    pub(crate) fn work_wait_ms(&self, stage: Stage) -> u64 {
        let waiting_ms = self.stages[stage as usize].waiting_ms();
        match stage {
            Stage::Syncing => {
                waiting_ms.max(self.snapshots.waiting_ms().saturating_sub(SNAPSHOT_ALLOWANCE_MS))
            }
            Stage::Expiring | Stage::Reporting => waiting_ms.saturating_sub(self.tick_ms),
            Stage::Applying | Stage::Replicating => waiting_ms,
        }
    }

    /// Like [`Watchdog::work_wait_ms`], but also counts the probes of `stage`.
    pub(crate) fn wait_ms(&self, stage: Stage) -> u64 {
        let probe_ms = match stage {
            Stage::Syncing => self.disk_probes.waiting_ms(),
            Stage::Replicating => self.link_probes.waiting_ms(),
            Stage::Applying | Stage::Expiring | Stage::Reporting => 0,
        };
        self.work_wait_ms(stage).max(probe_ms)
    }

    /// Returns the first stage whose wait, as measured by `wait_ms`, makes it stuck.
    fn first_stuck(&self, wait_ms: fn(&Watchdog, Stage) -> u64) -> Option<StuckStage> {
        let stages = Stage::ALL.map(|stage| StuckStage { stage, for_ms: wait_ms(self, stage) });
        stages.into_iter().find(|stage| stage.for_ms >= self.timing.stuck_ms)
    }

    /// Returns the first stage whose real work is stuck, if any.
    pub(crate) fn stuck_work(&self) -> Option<StuckStage> {
        self.first_stuck(Watchdog::work_wait_ms)
    }

    /// Returns the first stage whose work or probes are stuck, if any.
    pub(crate) fn stuck(&self) -> Option<StuckStage> {
        self.first_stuck(Watchdog::wait_ms)
    }

    /// Returns the health of a node that has been without a leader for `leaderless_ms`.
    pub(crate) fn health(&self, leaderless_ms: u64) -> Health {
        // A node that cannot even ask the others is of no use to its clients either.
        let cannot_poll = self.polls.waiting_ms() >= self.timing.stuck_ms;
        let observation = Observation {
            leaderless_ms,
            stuck_work: self.stuck_work(),
            stuck_probe: self.stuck(),
            is_replaceable: cannot_poll || self.is_replaceable.load(Relaxed),
        };
        observation.assess(&self.timing)
    }

    /// Returns the stage because of which the node has withdrawn, if that is the cause.
    pub(crate) fn withdrawn_stage(&self) -> Option<StuckStage> {
        match self.health(0) {
            Health::Withdrawn(Withdrawal::Stuck(stuck)) => Some(stuck),
            _ => None,
        }
    }

    /// Accounts for the `elapsed_ms` since the last check.
    fn check(&self, elapsed_ms: u64) {
        let others = [&self.snapshots, &self.disk_probes, &self.link_probes, &self.polls];
        for stage in self.stages.iter().chain(others) {
            let completed = stage.work.completed();
            let has_progressed = stage.completed.swap(completed, Relaxed) != completed;
            if has_progressed || !stage.work.is_pending() {
                stage.waiting_ms.store(0, Relaxed);
            } else {
                stage.waiting_ms.fetch_add(elapsed_ms.min(COUNTED_MS_MAX), Relaxed);
            }
        }
    }

    /// Checks the stages until `stop` is cancelled. Calls `on_withdrawn`, which must not block,
    /// after each check that finds the node withdrawn because one of them is stuck.
    ///
    /// On a single-threaded runtime the watchdog is a task, so that a simulation can be replayed
    /// from its seed.
    pub(crate) fn start(
        self: Arc<Self>,
        clock: Clock,
        stop: CancellationToken,
        on_withdrawn: impl Fn() + Send + 'static,
    ) -> io::Result<()> {
        let mut checked_ms = clock.now_ms();
        let mut logged = None;
        let mut check = move || {
            let now_ms = clock.now_ms();
            self.check(now_ms.saturating_sub(std::mem::replace(&mut checked_ms, now_ms)));

            if self.withdrawn_stage().is_some() {
                on_withdrawn();
            }
            log_change(&mut logged, self.stuck());
        };

        if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
            spawn(async move {
                while stop.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_some() {
                    check();
                }
            });
            return Ok(());
        }

        let thread = std::thread::Builder::new().name("watchdog".into());
        let started = thread.spawn(move || {
            while !stop.is_cancelled() {
                check();
                std::thread::sleep(CHECK_INTERVAL);
            }
        });
        started.map(drop)
    }
}

/// Logs the verdict if it names another stage than the one that was `logged` last.
fn log_change(logged: &mut Option<Stage>, stuck: Option<StuckStage>) {
    let stage = stuck.map(|stuck| stuck.stage);
    if std::mem::replace(logged, stage) == stage {
        return;
    }

    match stuck {
        Some(stuck) => {
            tracing::warn!(
                "this node is {stuck}. See docs/operations/TROUBLESHOOTING.md#a-node-is-stuck"
            )
        }
        None => tracing::info!("this node is making progress again"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn watchdog() -> Watchdog {
        Watchdog::new(Trackers::default(), Timing::new(100, 400, 800), 200)
    }

    /// Runs the checks of `ms` milliseconds, and returns the stage that is stuck afterwards.
    fn pass(watchdog: &Watchdog, ms: u64) -> Option<Stage> {
        (0..ms / 100).for_each(|_| watchdog.check(100));
        watchdog.stuck().map(|stuck| stuck.stage)
    }

    #[test]
    fn only_unfinished_work_without_progress_is_stuck() {
        let watchdog = watchdog();
        assert_eq!(pass(&watchdog, 10_000), None, "an idle node is not stuck");

        let syncing = watchdog.work(Stage::Syncing);
        let oldest = syncing.begin();
        for _ in 0..10 {
            drop(syncing.begin());
            assert_eq!(pass(&watchdog, 2_000), None, "a busy stage is not stuck");
        }

        assert_eq!(pass(&watchdog, 1_100), Some(Stage::Syncing));
        assert_eq!(
            watchdog.stuck().unwrap().to_string(),
            "stuck syncing: its disk has not completed a write for 3 s"
        );

        drop(oldest);
        assert_eq!(pass(&watchdog, 100), None);
    }

    #[test]
    fn a_pause_of_the_watchdog_neither_counts_nor_hides_a_stuck_stage() {
        let watchdog = watchdog();
        let _work = watchdog.work(Stage::Applying).begin();
        watchdog.check(60_000);
        assert_eq!(pass(&watchdog, 1_000), None);

        assert_eq!(pass(&watchdog, 2_000), Some(Stage::Applying));
        watchdog.check(60_000);
        assert_eq!(pass(&watchdog, 0), Some(Stage::Applying));
    }

    #[test]
    fn a_snapshot_that_hangs_is_noticed_although_the_log_works() {
        let watchdog = watchdog();
        let _work = watchdog.snapshots.work.begin();
        assert_eq!(pass(&watchdog, SNAPSHOT_ALLOWANCE_MS), None);

        drop(watchdog.work(Stage::Syncing).begin());
        assert_eq!(pass(&watchdog, 2_500), Some(Stage::Syncing));
    }

    #[test]
    fn a_probe_that_hangs_is_reported_but_withdraws_no_node() {
        let watchdog = watchdog();
        watchdog.set_replaceable(true);
        let _probe = watchdog.disk_probes.work.begin();
        assert_eq!(pass(&watchdog, 60_000), Some(Stage::Syncing));
        assert_eq!(watchdog.withdrawn_stage(), None);

        let _write = watchdog.work(Stage::Syncing).begin();
        pass(&watchdog, 2_500);
        assert_eq!(watchdog.withdrawn_stage().map(|stuck| stuck.for_ms), Some(2_500));
    }

    #[test]
    fn the_expiry_task_may_rest_for_its_interval() {
        let watchdog = Watchdog { tick_ms: 10_000, ..watchdog() };
        let _work = watchdog.work(Stage::Expiring).begin();

        assert_eq!(pass(&watchdog, 12_000), None);
        assert_eq!(pass(&watchdog, 500), Some(Stage::Expiring));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_verdict_arrives_while_the_runtime_is_blocked() {
        let timing = Timing { stuck_ms: 100, ..watchdog().timing };
        let watchdog = Arc::new(Watchdog { timing, ..watchdog() });
        let stop = CancellationToken::new();
        let (sender, verdicts) = mpsc::channel();
        let on_withdrawn = move || sender.send(()).unwrap_or_default();
        watchdog.clone().start(Clock::system(), stop.clone(), on_withdrawn).unwrap();

        // This blocks the only worker until the watchdog has noticed.
        let blocked = tokio::spawn(async move {
            let _work = watchdog.work(Stage::Applying).begin();
            let _poll = watchdog.polls().begin();
            verdicts.recv().unwrap();
            watchdog.stuck().map(|stuck| stuck.stage)
        });

        assert_eq!(blocked.await.unwrap(), Some(Stage::Applying));
        stop.cancel();
    }
}
