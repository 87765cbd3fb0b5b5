//! What the node does with the verdict of its [watchdog](crate::watchdog).
//!
//! | file | task |
//! |---|---|
//! | `stages` | tells the watchdog about the stages that depend on other nodes |
//! | `reports` | the leader's view of each member's progress |
//! | `succession` | decides whether a leader that is stuck or slow should give way, and to whom |
//! | `leader` | collects the reports, and carries out that decision |

mod leader;
pub(super) mod reports;
mod stages;
mod succession;

use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;

use super::Node;
use crate::watchdog::{Stage, StuckStage};

/// How long a node must be stuck before it should be restarted or replaced, in milliseconds.
const UNHEALTHY_AFTER_MS: u64 = 120_000;

#[derive(Default)]
pub(super) struct ProgressState {
    /// Increases while a large call from another node is arriving.
    pub(super) transfer_steps: AtomicU64,
    /// Increases whenever a follower of this node reports that it has received something.
    follower_steps: AtomicU64,
    backoff: Mutex<succession::ResignationBackoff>,
}

/// Starts the watchdog, and the tasks that feed it and act on it.
pub(super) fn start(node: &Node) -> std::io::Result<()> {
    node.spawn_essential("the progress tracking task", stages::run(node.clone()));
    node.spawn_essential("the leader succession task", leader::run(node.clone()));

    let inner = &node.inner;
    let mark_stale = inner.staleness.marker();
    inner.watchdog.clone().start(inner.applier.clock.clone(), inner.stop.clone(), mark_stale)
}

impl Node {
    /// Returns the stage at which this node has stopped making progress, if it has. Never blocks.
    pub fn stuck(&self) -> Option<StuckStage> {
        self.inner.watchdog.stuck()
    }

    /// Returns how long each stage has had work without completing any, in milliseconds.
    pub fn stage_waits_ms(&self) -> [(Stage, u64); Stage::ALL.len()] {
        Stage::ALL.map(|stage| (stage, self.inner.watchdog.waiting_ms(stage)))
    }

    /// Fails if this node has been stuck for so long that it should be restarted or replaced.
    ///
    /// Only causes on this machine count. If a fault of the network or a lost quorum did, an
    /// orchestrator would destroy all nodes at once, with their disks.
    pub fn check_health(&self) -> Result<(), StuckStage> {
        let is_lasting =
            |stuck: &StuckStage| stuck.stage.is_local() && stuck.for_ms >= UNHEALTHY_AFTER_MS;
        self.stuck().filter(is_lasting).map_or(Ok(()), Err)
    }
}
