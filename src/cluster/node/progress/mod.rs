//! Feeds the node's [watchdog](crate::watchdog), and acts on its verdict.
//!
//! | file | task |
//! |---|---|
//! | `stages` | tells the watchdog about the stages that depend on other nodes |
//! | `reports` | asks the other voters whether they form a healthy majority |
//! | `replacement` | does so while work is waiting, and makes a leader that is stuck give way |

mod replacement;
pub(super) mod reports;
mod stages;

use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;

use super::Node;
use super::time::MonotonicTime;
use crate::watchdog::{Health, Stage, StuckStage};

#[derive(Default)]
pub(super) struct ProgressState {
    /// Increases while a large call from another node is arriving.
    pub(super) transfer_steps: AtomicU64,
    /// Increases whenever a follower of this node reports that it has received something.
    follower_steps: AtomicU64,
    /// When this node last gave up the leadership because it was stuck.
    gave_way_at: Mutex<Option<MonotonicTime>>,
}

/// Starts the watchdog, and the tasks that feed it and act on it.
pub(super) fn start(node: &Node) -> std::io::Result<()> {
    node.spawn_essential("the progress tracking task", stages::run(node.clone()));
    node.spawn_essential("the replacement task", replacement::run(node.clone()));

    let inner = &node.inner;
    let mark_stale = inner.staleness.marker();
    inner.watchdog.clone().start(inner.applier.clock.clone(), inner.stop.clone(), mark_stale)
}

impl Node {
    /// Returns whether this node is serving, degraded or withdrawn.
    pub(super) fn health(&self) -> Health {
        self.inner.watchdog.health(self.cluster().leaderless_ms())
    }

    /// Returns the stage at which this node has stopped making progress, if it has. Never blocks.
    ///
    /// This is for reports. A stuck node keeps serving unless it [has
    /// withdrawn](Node::withdrawn_stage).
    pub fn stuck(&self) -> Option<StuckStage> {
        self.inner.watchdog.stuck()
    }

    /// Returns the stage at which this node is stuck, if it has therefore left its clients to a
    /// healthy majority. Never blocks.
    pub fn withdrawn_stage(&self) -> Option<StuckStage> {
        self.inner.watchdog.withdrawn_stage()
    }

    /// Returns how long each stage has had work without completing any, in milliseconds.
    pub fn stage_waits_ms(&self) -> [(Stage, u64); Stage::ALL.len()] {
        Stage::ALL.map(|stage| (stage, self.inner.watchdog.wait_ms(stage)))
    }

    /// Fails if this node has been stuck for so long that it should be restarted or replaced.
    ///
    /// Only causes on this machine count, and only while the others can do without it. Otherwise an
    /// orchestrator could destroy all nodes at once, with their disks.
    pub fn check_health(&self) -> Result<(), StuckStage> {
        let limit_ms = self.timing().unhealthy_ms;
        let is_lasting = |stuck: &StuckStage| stuck.stage.is_local() && stuck.for_ms >= limit_ms;
        self.withdrawn_stage().filter(is_lasting).map_or(Ok(()), Err)
    }
}
