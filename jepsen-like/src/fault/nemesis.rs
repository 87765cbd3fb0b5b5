//! The nemesis: executes the steps of a schedule in order, and supervises how the nodes react.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::evidence::{Evidence, Finding};
use super::rig::Rig;
use super::{FaultSpan, member};
use crate::clock::Clock;
use crate::schedule::{Family, Fault, Network, Schedule, resolve_roles};
use crate::target::Cluster;

/// How early to look up the leader before a fault that targets a role, so that the fault starts on
/// time.
const LEADER_LOOKUP_LEAD_MS: u64 = 500;
/// How often to check on the nodes.
const SUPERVISE_INTERVAL_MS: u64 = 100;
/// How long the nodes may take to recover after the last fault.
const RECOVERY_MS_MAX: u64 = 60_000;
/// How long after the end of a fatal fault a node may still exit because of it.
const EXIT_MS_MAX: u64 = 5_000;
/// Phrases in the error message of a node that refuses to open its store.
const STORE_ERRORS: [&str; 3] = ["lost its disk", "is damaged", "does not open"];

/// What the nemesis did and observed.
#[derive(Debug, Default)]
pub struct NemesisReport {
    /// The injected faults, ordered by start time.
    pub bands: Vec<FaultSpan>,
    /// Node behaviour that the faults do not justify.
    pub violations: Vec<String>,
    /// Faults that ran on their own without an observable effect, or that demonstrably did not
    /// work.
    pub ineffective: Vec<String>,
    /// The number of faults with an observed effect.
    pub effective: usize,
}

/// A fault that is currently in effect.
pub(super) struct ActiveFault {
    pub(super) fault: Fault,
    from_ms: u64,
    /// Whether no other fault has overlapped with this one.
    is_alone: bool,
    evidence: Evidence,
}

/// The recovery state of a node whose store was lost or damaged.
pub(super) enum RecoveryState {
    /// The store was corrupted, so the node may refuse to open it.
    Damaged,
    /// The node is rejoining as a new member, driven by the given task.
    Rejoining(JoinHandle<()>),
}

/// Injects the faults of `schedule`. Returns once all of them have ended and every node has
/// recovered or has been reported as a violation.
///
/// This blocks the current thread while it waits for file systems and processes. Fails if a fault
/// cannot be injected.
pub async fn run_nemesis(
    cluster: &mut Cluster,
    rig: &mut Rig,
    schedule: &Schedule,
    clock: Clock,
) -> Result<NemesisReport, String> {
    let begins = schedule.steps.iter().enumerate().map(|(index, step)| (step.at_ms, true, index));
    let ends =
        schedule.steps.iter().enumerate().map(|(index, step)| (step.until_ms(), false, index));
    let mut changes: Vec<(u64, bool, usize)> = begins.chain(ends).collect();
    // At equal times, ends sort before starts.
    changes.sort_unstable();

    let mut nemesis = Nemesis {
        cluster,
        rig,
        schedule,
        clock,
        active: BTreeMap::new(),
        paused: BTreeSet::new(),
        crashed: BTreeSet::new(),
        fatal_until_ms: BTreeMap::new(),
        recovering: BTreeMap::new(),
        result: NemesisReport::default(),
    };

    for (at_ms, is_begin, index) in changes {
        let step = &schedule.steps[index];

        // A fault refers to a role, such as the leader, if resolving it changes it. The leader's
        // number does not matter for this test.
        let has_role = step.fault != resolve_roles(&step.fault, 0, schedule.nodes);
        if is_begin && has_role {
            nemesis.supervise_until(at_ms.saturating_sub(LEADER_LOOKUP_LEAD_MS)).await?;
            let leader = nemesis.cluster.leader().await;
            nemesis.supervise_until(at_ms).await?;
            nemesis.begin(index, resolve_roles(&step.fault, leader, schedule.nodes))?;
        } else {
            nemesis.supervise_until(at_ms).await?;
            if is_begin {
                nemesis.begin(index, step.fault.clone())?
            } else {
                nemesis.end(index).await?
            }
        }
    }

    nemesis.wait_for_recovery().await?;
    let mut result = std::mem::take(&mut nemesis.result);
    result.bands.sort_by_key(|band| band.from_ms);
    Ok(result)
}

/// The state of the nemesis during a run.
pub(super) struct Nemesis<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) rig: &'a mut Rig,
    pub(super) schedule: &'a Schedule,
    pub(super) clock: Clock,
    /// The faults in effect, by step index.
    pub(super) active: BTreeMap<usize, ActiveFault>,
    paused: BTreeSet<u8>,
    /// Nodes that exited because of a fault that is still in effect.
    pub(super) crashed: BTreeSet<u8>,
    /// When each node's last fatal fault ended.
    fatal_until_ms: BTreeMap<u8, u64>,
    pub(super) recovering: BTreeMap<u8, RecoveryState>,
    result: NemesisReport,
}

impl Drop for Nemesis<'_> {
    fn drop(&mut self) {
        // Detach however the run ended, because a traced process cannot be killed cleanly.
        self.rig.untrace_all();
    }
}

impl Nemesis<'_> {
    /// Supervises the nodes until `at_ms` on the run's clock.
    async fn supervise_until(&mut self, at_ms: u64) -> Result<(), String> {
        loop {
            self.supervise()?;
            let now_ms = self.clock.now_ms();
            if now_ms >= at_ms {
                return Ok(());
            }
            self.clock.sleep_until_ms(at_ms.min(now_ms + SUPERVISE_INTERVAL_MS)).await;
        }
    }

    /// Waits until no node is recovering or may still exit because of a fault.
    async fn wait_for_recovery(&mut self) -> Result<(), String> {
        let until_ms = self.clock.now_ms() + RECOVERY_MS_MAX;
        loop {
            self.supervise()?;
            self.clear_serving_nodes().await?;

            let now_ms = self.clock.now_ms();
            let may_exit = self.fatal_until_ms.values().any(|at_ms| now_ms < at_ms + EXIT_MS_MAX);
            if self.recovering.is_empty() && !may_exit {
                return Ok(());
            }

            if now_ms >= until_ms {
                for (node, state) in &self.recovering {
                    let problem = match state {
                        RecoveryState::Rejoining(task) => {
                            task.abort();
                            "did not become a voter again"
                        }
                        RecoveryState::Damaged => "neither rejected its store nor started serving",
                    };
                    let problem = format!("node {node} {problem} within {RECOVERY_MS_MAX} ms");
                    self.result.violations.push(problem);
                }
                return Ok(());
            }

            sleep(Duration::from_millis(SUPERVISE_INTERVAL_MS)).await;
        }
    }

    /// Marks nodes as recovered if they serve despite a damaged store, which means that they found
    /// nothing missing.
    async fn clear_serving_nodes(&mut self) -> Result<(), String> {
        let is_damaged =
            |node: &u8| matches!(self.recovering.get(node), Some(RecoveryState::Damaged));
        for node in (1..=self.schedule.nodes).filter(is_damaged).collect::<Vec<_>>() {
            if self.cluster.place(node)?.observer()?.digest().await.is_ok() {
                self.recovering.remove(&node);
            }
        }
        Ok(())
    }

    /// Handles nodes that have exited on their own, and forgets those that have finished rejoining.
    fn supervise(&mut self) -> Result<(), String> {
        self.recovering.retain(|_, state| match state {
            RecoveryState::Damaged => true,
            RecoveryState::Rejoining(task) => !task.is_finished(),
        });

        for (node, reason) in self.cluster.exited_nodes() {
            self.kill(node);

            let is_fatal_for_node = |active: &ActiveFault| {
                is_fatal(&active.fault) && active.fault.nodes(self.schedule.nodes).contains(&node)
            };
            let fault_end_ms = self.fatal_until_ms.get(&node);
            let is_recent =
                fault_end_ms.is_some_and(|at_ms| self.clock.now_ms() < at_ms + EXIT_MS_MAX);
            let is_store_error = STORE_ERRORS.iter().any(|phrase| reason.contains(phrase));

            // An exit is legitimate during or just after a fatal fault, or if the node rejects a
            // damaged store.
            if self.active.values().any(is_fatal_for_node) {
                self.crashed.insert(node);
            } else if is_recent && !is_store_error {
                self.cluster.start_node(node)?;
            } else if is_store_error
                && matches!(self.recovering.get(&node), Some(RecoveryState::Damaged))
            {
                self.replace_node(node)?;
            } else {
                self.result.violations.push(format!("node {node} exited unexpectedly: {reason}"));
                // A node that rejected its store would do so again, so it needs a new one.
                if is_store_error {
                    self.replace_node(node)?
                } else {
                    self.cluster.start_node(node)?
                }
            }
        }
        Ok(())
    }

    /// Restarts `node` with an empty disk and a new id, and starts replacing its old membership.
    pub(super) fn replace_node(&mut self, node: u8) -> Result<(), String> {
        self.kill(node);
        let old = self.cluster.place(node)?.id;
        self.cluster.reset_identity(node)?;
        self.cluster.start_node(node)?;

        let place = self.cluster.place(node)?;
        let task = if self.cluster.system().replaces_members() {
            tokio::spawn(member::wait_for_replacement(place.observer()?, place.peer_addr.clone()))
        } else {
            let others = member::other_clients(self.cluster.places(), node)?;
            tokio::spawn(member::replace(others, old, place.member()))
        };
        self.recovering.insert(node, RecoveryState::Rejoining(task));
        Ok(())
    }

    /// Returns whether an active fault keeps `node` down until `until_ms`.
    fn stays_down(&self, node: u8, until_ms: u64) -> bool {
        self.active.iter().any(|(index, ActiveFault { fault, .. })| {
            fault.keeps_down()
                && fault.nodes(self.schedule.nodes).contains(&node)
                && self.schedule.steps[*index].until_ms() >= until_ms
        })
    }

    /// Returns why `fault`, which would last until `until_ms`, must be skipped, if it conflicts
    /// with an active fault or an ongoing recovery.
    fn skip_reason(&self, fault: &Fault, until_ms: u64) -> Option<String> {
        let loses_data = |fault: &Fault| {
            matches!(
                fault,
                Fault::Wipe(_) | Fault::Tear { .. } | Fault::Flip { .. } | Fault::Leave(_)
            )
        };
        let is_power_cut = |fault: &Fault| matches!(fault, Fault::PowerCut(_) | Fault::PowerCutAll);
        let nodes = fault.nodes(self.schedule.nodes);

        if needs_process(fault) && nodes.iter().all(|node| self.stays_down(*node, until_ms)) {
            return Some("the node is down for the whole time".into());
        }

        // Only one node may be without its data at a time, so skip the fault while another one is
        // still rejoining.
        if loses_data(fault)
            && let Some((node, _)) = self
                .recovering
                .iter()
                .find(|(_, state)| matches!(state, RecoveryState::Rejoining(_)))
        {
            return Some(format!("node {node} has not recovered yet"));
        }

        for ActiveFault { fault: other, .. } in self.active.values() {
            let shares_node = !other.nodes(self.schedule.nodes).is_disjoint(&nodes);
            let is_masked = loses_data(fault) && is_power_cut(other)
                || is_power_cut(fault) && loses_data(other);
            // A disk without power cannot be filled.
            let is_unpowered = matches!(fault, Fault::DiskFull(_)) && is_power_cut(other);
            let is_second_copy = matches!((fault, other), (Fault::Copy(_), Fault::Copy(_)));
            if loses_data(fault) && loses_data(other)
                || shares_node && (is_masked || is_unpowered)
                || is_second_copy
            {
                return Some(format!("`{other}` is active"));
            }
        }

        None
    }

    fn begin(&mut self, index: usize, fault: Fault) -> Result<(), String> {
        let from_ms = self.clock.now_ms();
        if let Some(reason) = self.skip_reason(&fault, self.schedule.steps[index].until_ms()) {
            eprintln!("SKIPPED: `{fault}` at {from_ms} ms: {reason}");
            let fault = format!("{fault} (skipped: {reason})");
            self.result.bands.push(FaultSpan { from_ms, until_ms: from_ms, fault });
            return Ok(());
        }

        let is_alone = self.active.is_empty();
        for active in self.active.values_mut() {
            active.is_alone = false;
        }

        // Cut the power before the fault becomes active. Otherwise, `cut_power` would consider the
        // nodes to be powered off already.
        self.cut_power(&fault)?;
        let evidence = Evidence::Known(false);
        self.active
            .insert(index, ActiveFault { fault: fault.clone(), from_ms, is_alone, evidence });
        self.set_clocks(&fault)?;
        self.reconcile()?;

        // Evidence can only be collected once the fault is in effect.
        let evidence = self.inject(&fault)?;
        if let Some(active) = self.active.get_mut(&index) {
            active.evidence = evidence;
        }
        Ok(())
    }

    async fn end(&mut self, index: usize) -> Result<(), String> {
        // A skipped fault never started.
        let Some(ActiveFault { fault, from_ms, is_alone, evidence }) = self.active.remove(&index)
        else {
            return Ok(());
        };

        let mut finding = evidence.evaluate(&fault, self.cluster, self.rig).await;
        if self.revert(index, &fault)? {
            finding = Finding::Seen;
        }
        match finding {
            Finding::Seen => self.result.effective += 1,
            Finding::Unseen if is_alone => {
                self.result.ineffective.push(format!("`{fault}` at {from_ms} ms"));
            }

            // An overlapping fault may have hidden the effect.
            Finding::Unseen => {}
            Finding::Broken(reason) => self.result.ineffective.push(reason),
        }

        let until_ms = self.clock.now_ms();

        // A fatal fault is one that may make its nodes exit. They may still do so shortly after it
        // ends.
        if is_fatal(&fault) {
            let nodes = fault.nodes(self.schedule.nodes).into_iter();
            self.fatal_until_ms.extend(nodes.map(|node| (node, until_ms)));
        }
        self.result.bands.push(FaultSpan { from_ms, until_ms, fault: fault.to_string() });

        self.set_clocks(&fault)?;
        self.reconcile()
    }

    /// Brings the links and processes into the state that the active faults require.
    fn reconcile(&mut self) -> Result<(), String> {
        let nodes = self.schedule.nodes;
        let faults = || self.active.values().map(|active| &active.fault);
        let network = Network::with_faults(faults(), nodes);
        self.rig.set_links(&network)?;
        self.cluster.links().set(network);

        let affected_by = |predicate: fn(&Fault) -> bool| {
            faults().filter(|fault| predicate(fault)).flat_map(|fault| fault.nodes(nodes)).collect()
        };
        let down: BTreeSet<u8> = affected_by(Fault::keeps_down);
        let paused: BTreeSet<u8> = affected_by(|fault| matches!(fault, Fault::Pause(_)));
        let fatal: BTreeSet<u8> = affected_by(is_fatal);

        // A node that exited because of a fault stays down until that fault ends.
        self.crashed.retain(|node| fatal.contains(node));

        for node in 1..=nodes {
            let should_run = !down.contains(&node) && !self.crashed.contains(&node);
            match (should_run, self.cluster.pid(node).is_some()) {
                (true, false) => {
                    self.cluster.start_node(node)?;

                    // The new process must be subject to the faults that are still active.
                    self.apply_fsync_fault(node);
                    self.cluster.pause(node, paused.contains(&node));
                }
                (false, true) => self.kill(node),
                (true, true) if paused.contains(&node) != self.paused.contains(&node) => {
                    self.cluster.pause(node, paused.contains(&node));
                }
                _ => {}
            }
        }

        self.paused = paused;
        Ok(())
    }
}

/// Returns whether `fault` can only act on a node that is running.
fn needs_process(fault: &Fault) -> bool {
    matches!(fault, Fault::Pause(_) | Fault::StderrBlock(_) | Fault::Transfer(_))
        || matches!(fault.family(), Family::Fsync | Family::Clock | Family::Rate)
}

/// Returns whether `fault` may cause its nodes to exit.
fn is_fatal(fault: &Fault) -> bool {
    matches!(fault, Fault::FsyncFail(_) | Fault::DiskFull(_) | Fault::Leave(_))
}
