//! Injects and reverts the faults that need more than cutting links and stopping processes.

use super::evidence::Evidence;
use super::freeze::wait_until_stopped;
use super::nemesis::{Nemesis, RecoveryState};
use super::{member, store, trace};
use crate::schedule::{Family, Fault};

impl Nemesis<'_> {
    /// Injects the parts of `fault` that [`Nemesis::reconcile`] does not handle, and starts
    /// collecting evidence of its effect.
    pub(super) fn inject(&mut self, fault: &Fault) -> Result<Evidence, String> {
        let node = target_node(fault);
        Ok(match fault {
            Fault::Kill(_) | Fault::KillAll => Evidence::Known(true),
            // The workload runs the providers, and has planned their lives around these faults.
            Fault::CrashProviders(_) | Fault::HangProviders(_) => Evidence::Known(true),
            Fault::Pause(_) => {
                let pids = fault
                    .nodes(self.schedule.nodes)
                    .into_iter()
                    .filter_map(|node| self.cluster.pid(node));
                Evidence::Known(wait_until_stopped(&pids.collect::<Vec<_>>()))
            }
            Fault::FsyncFail(_) | Fault::FsyncSlow { .. } | Fault::FsyncHang(_) => {
                self.apply_fsync_fault(node);
                Evidence::Traced(node)
            }
            Fault::StderrBlock(_) => {
                let mut is_blocked = true;
                for node in fault.nodes(self.schedule.nodes) {
                    is_blocked &= self.rig.log_collector(node)?.block();
                }
                Evidence::Known(is_blocked)
            }
            Fault::DiskFull(_) => Evidence::Known(self.rig.volume(node)?.fill()?),
            Fault::Leave(_) => {
                let (others, id) = self.membership_context(node)?;
                Evidence::Command(tokio::spawn(member::remove(others, id)))
            }
            Fault::Transfer(_) => {
                let (others, id) = self.membership_context(node)?;
                Evidence::Command(tokio::spawn(member::transfer(others, id)))
            }
            Fault::Copy(_) => {
                self.cluster.start_copy(node)?;
                Evidence::Known(true)
            }
            Fault::Clock { .. } | Fault::Rate { .. } => Evidence::Clock(node),
            _ => match fault.family() {
                Family::Network | Family::Slow | Family::Packet => {
                    Evidence::for_links(fault, self.cluster, self.rig)
                }
                // The evidence for these faults is collected when they end.
                _ => Evidence::Known(false),
            },
        })
    }

    /// Applies the most recent active fsync fault of `node`, if there is one.
    pub(super) fn apply_fsync_fault(&mut self, node: u8) {
        let injection = |fault: &Fault| match fault {
            Fault::FsyncSlow { ms, .. } => Some(format!("delay_enter={}", ms * 1_000)),
            Fault::FsyncHang(_) => Some(trace::HANG.to_owned()),
            Fault::FsyncFail(_) => Some("error=EIO".to_owned()),
            _ => None,
        };

        let on_node = self.active.values().filter(|active| target_node(&active.fault) == node);
        let injection = on_node.rev().find_map(|active| injection(&active.fault));

        // Attaching fails if the node is just exiting, which is harmless.
        if let (Some(injection), Some(pid)) = (injection, self.cluster.pid(node)) {
            let _ = self.rig.trace(node, pid, &injection);
        }
    }

    /// Detaches strace from `node` and kills it, if it is running.
    pub(super) fn kill(&mut self, node: u8) {
        self.rig.untrace(node);
        self.cluster.kill(node);
    }

    /// Returns what a membership command about `node` needs: clients for the other nodes, and its
    /// member id.
    fn membership_context(&self, node: u8) -> Result<(Vec<roost::client::Client>, u64), String> {
        let id = self.cluster.system().member_id(self.cluster.place(node)?);
        Ok((member::other_clients(self.cluster.places(), node)?, id))
    }

    /// If `fault` is a power cut, cuts the power of its nodes. All of them are frozen before the
    /// first one is cut.
    pub(super) fn cut_power(&mut self, fault: &Fault) -> Result<(), String> {
        if !matches!(fault, Fault::PowerCut(_) | Fault::PowerCutAll) {
            return Ok(());
        }

        let nodes = fault.nodes(self.schedule.nodes);
        for node in &nodes {
            self.rig.untrace(*node);
        }
        for node in &nodes {
            self.cluster.pause(*node, true);
        }
        let pids: Vec<u32> = nodes.iter().filter_map(|node| self.cluster.pid(*node)).collect();
        wait_until_stopped(&pids);

        for node in nodes {
            // An overlapping fault may already have cut the power.
            if !self.is_powered_off(node) {
                self.rig.volume(node)?.cut_power()?;
            }
        }
        Ok(())
    }

    pub(super) fn is_powered_off(&self, node: u8) -> bool {
        self.active.values().any(|active| {
            matches!(active.fault, Fault::PowerCut(_) | Fault::PowerCutAll)
                && active.fault.nodes(self.schedule.nodes).contains(&node)
        })
    }

    fn is_stderr_blocked(&self, node: u8) -> bool {
        self.active.values().any(|active| {
            matches!(active.fault, Fault::StderrBlock(_))
                && active.fault.nodes(self.schedule.nodes).contains(&node)
        })
    }

    /// Reverts the parts of the fault of `step` that [`Nemesis::reconcile`] does not handle.
    /// Returns whether doing so produced evidence that the fault took effect.
    pub(super) fn revert(&mut self, step: usize, fault: &Fault) -> Result<bool, String> {
        let node = target_node(fault);
        match fault {
            Fault::FsyncFail(_) | Fault::FsyncSlow { .. } | Fault::FsyncHang(_) => {
                self.rig.untrace(node);

                // Another fsync fault may still be active on this node.
                self.apply_fsync_fault(node);
            }
            Fault::StderrBlock(_) => {
                for node in fault.nodes(self.schedule.nodes) {
                    // An overlapping fault may still block this node's standard error.
                    if !self.is_stderr_blocked(node) {
                        self.rig.log_collector(node)?.unblock();
                    }
                }
            }
            Fault::DiskFull(_) => self.rig.volume(node)?.free(),
            Fault::Copy(_) => self.cluster.stop_copy(),
            Fault::PowerCut(_) | Fault::PowerCutAll => {
                let mut all_lost_data = true;
                for node in fault.nodes(self.schedule.nodes) {
                    // The power stays off if an overlapping power cut also affects this node.
                    if !self.is_powered_off(node) {
                        all_lost_data &= self.rig.volume(node)?.restore_power()?;
                    }
                }
                return Ok(all_lost_data);
            }
            Fault::Wipe(_) => {
                self.kill(node);
                if self.cluster.system().survives_wipe() {
                    self.cluster.wipe(node)?
                } else {
                    self.replace_node(node)?
                }
                return Ok(true);
            }
            Fault::Leave(_) => {
                self.crashed.remove(&node);
                self.replace_node(node)?;
            }

            // The store is damaged only at the end of the fault, just before the node restarts.
            Fault::Tear { .. } | Fault::Flip { .. } => return self.damage(step, fault, node),
            _ => {}
        }
        Ok(false)
    }

    /// Corrupts the store of `node` while it is down.
    fn damage(&mut self, step: usize, fault: &Fault, node: u8) -> Result<bool, String> {
        self.kill(node);
        let place = self.cluster.place(node)?;
        let file = self.cluster.system().store_file(place).ok_or("there is no store to damage")?;

        let result = match fault {
            Fault::Flip { bits, .. } => {
                // Flip the same bits in every run of the schedule, but different ones in each step.
                let seed = self.schedule.seed ^ (step as u64 + 1) << 32;
                store::flip(&file, *bits, seed).map(drop)
            }
            Fault::Tear { bytes, .. } => store::tear(&file, *bytes),
            _ => Ok(()),
        };
        result.map_err(|err| format!("{}: {err}", file.display()))?;

        self.recovering.insert(node, RecoveryState::Damaged);
        Ok(true)
    }

    /// If `fault` is a clock fault, updates its node's clock to reflect all active faults. Called
    /// when a fault starts and when it ends.
    pub(super) fn set_clocks(&mut self, fault: &Fault) -> Result<(), String> {
        let is_rate = matches!(fault, Fault::Rate { .. });
        if !is_rate && !matches!(fault, Fault::Clock { .. }) {
            return Ok(());
        }

        let node = target_node(fault);
        if is_rate {
            // Changing the rate would make the monotonic clock jump, so the process must restart.
            self.kill(node);
        }

        let mut ahead_ms = 0;
        let mut rate = 100;
        for active in self.active.values().filter(|active| target_node(&active.fault) == node) {
            match active.fault {
                Fault::Clock { ms, .. } => ahead_ms += ms,
                Fault::Rate { percent, .. } => rate = percent,
                _ => {}
            }
        }
        self.rig.set_clock(node, ahead_ms, rate)
    }
}

/// Returns the node that a resolved single-node fault targets. Returns 0, which is not a valid
/// node, if the fault has no node.
fn target_node(fault: &Fault) -> u8 {
    fault.nodes(0).first().copied().unwrap_or(0)
}
