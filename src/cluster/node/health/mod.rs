//! The node's own health: whether it can serve its clients, and what it does if it cannot.
//!
//! This folder feeds the [watchdog](crate::watchdog), and acts on its verdict. The watchdog itself
//! is a lower layer, because storage and Raft report their work to it.
//!
//! | file | task |
//! |---|---|
//! | `links` | monitors the links to the other members, and the round trip to the leader |
//! | `vitals` | checks that the node's tasks are running, its process gets CPU time, and its files are still in place |
//! | `stages` | tells the watchdog about the stages that depend on other nodes |
//! | `reports` | asks the other voters whether they form a healthy majority |
//! | `replacement` | does so while work is waiting, and makes a leader that is stuck give way |
//! | `staleness` | tells subscribers when no quorum confirms this node's state |
//! | `isolation` | disconnects clients when this node has withdrawn |

mod isolation;
pub(super) mod links;
mod replacement;
pub(super) mod reports;
mod stages;
mod staleness;
mod vitals;

use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;

use super::Node;
use super::time::MonotonicTime;
use crate::ordered_watch;
use crate::watchdog::{Health, Stage, StuckStage};

pub(super) struct HealthState {
    pub(super) round_trips: links::RoundTrips,
    pub(super) vitals: vitals::Vitals,
    staleness: staleness::Staleness,
    /// The latest verdict of the `isolation` task.
    is_isolated: ordered_watch::Sender<bool>,
    /// Increases while a large call from another node is arriving.
    pub(super) transfer_steps: AtomicU64,
    /// Increases whenever a follower of this node reports that it has received something.
    follower_steps: AtomicU64,
    /// When this node last gave up the leadership because it was stuck.
    gave_way_at: Mutex<Option<MonotonicTime>>,
}

impl HealthState {
    pub(super) fn new(now_ms: u64, has_restarted: bool) -> HealthState {
        HealthState {
            round_trips: Default::default(),
            vitals: Default::default(),
            staleness: staleness::Staleness::new(now_ms, has_restarted),
            is_isolated: ordered_watch::channel(false).0,
            transfer_steps: Default::default(),
            follower_steps: Default::default(),
            gave_way_at: Default::default(),
        }
    }
}

/// Starts the watchdog, and the tasks that feed it and act on it.
pub(super) fn start(node: &Node) -> std::io::Result<()> {
    node.spawn_essential("the staleness check task", staleness::run(node.clone()));
    node.spawn_essential("the stall detection task", vitals::watch_process(node.clone()));
    node.spawn(vitals::watch_readiness(node.clone()));
    node.spawn_essential("the data directory monitor", vitals::watch_files(node.clone()));
    node.spawn_essential("the progress tracking task", stages::run(node.clone()));
    node.spawn_essential("the replacement task", replacement::run(node.clone()));
    node.spawn_essential("the link monitoring task", links::track_members(node.clone()));
    node.spawn_essential("the leader ping task", links::ping_leaders(node.clone()));
    node.spawn_essential("the isolation detection task", isolation::run(node.clone()));

    let inner = &node.inner;
    let mark_stale = inner.health.staleness.marker();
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
