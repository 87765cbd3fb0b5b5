//! Metrics and diagnostics for operators.
//!
//! | file | task |
//! |---|---|
//! | `busy` | detects clients that repeat a request in a tight loop |
//! | `heaviest` | collects the heaviest clients of all nodes |
//! | `gauges` | the values for `/metrics` |
//! | `samples` | the last hour of selected metrics |
//! | `checkup` | collects facts from all members and examines the cluster |
//! | `digests` | compares the states of the members |

pub(crate) mod busy;
pub(crate) mod checkup;
pub(crate) mod digests;
pub(crate) mod gauges;
pub(crate) mod heaviest;
pub(crate) mod samples;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use parking_lot::Mutex;

use roost_core::types::ZnodePath;

use super::NodeMonitoring;
use super::journal::departures::check_empty_services;

#[derive(Default)]
pub(super) struct MonitoringState {
    requests: busy::RequestSampler,
    /// The number of problems of each kind that the leader's last checkup found, excluding those
    /// that have their own metric.
    problems: Mutex<BTreeMap<&'static str, u64>>,
    /// Why the last call to the incident webhook failed, if it did.
    webhook_failure: Mutex<Option<String>>,
    samples: Mutex<VecDeque<samples::Sample>>,
    /// The lists of services that still have subscribers although their last instance has
    /// deregistered.
    pub(super) empty_with_subscribers: Mutex<BTreeSet<ZnodePath>>,
    surroundings: checkup::ProcessInfo,
    /// How long the node took to start, in milliseconds.
    start_ms: u64,
}

impl MonitoringState {
    pub(super) fn new(surroundings: checkup::ProcessInfo, start_ms: u64) -> MonitoringState {
        MonitoringState { surroundings, start_ms, ..MonitoringState::default() }
    }
}

impl NodeMonitoring<'_> {
    pub(super) fn start(self) {
        let node = self.node;
        node.spawn_essential("the metrics history task", samples::run(node.clone()));
        node.spawn(check_empty_services(node.clone()));
    }
}
