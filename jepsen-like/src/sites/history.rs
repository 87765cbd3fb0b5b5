//! What one site registered, and what the other site saw of it.
//!
//! The exported service goes through numbered *steps*. Each step atomically replaces its oldest
//! instance with a new one, so a list of instances identifies the step that it belongs to.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// The number of instances that the service has at every step.
pub const INSTANCES: u64 = 3;

/// Returns the numbers of the instances at `step`.
pub fn instances_at(step: u64) -> Range<u64> {
    step..step + INSTANCES
}

/// Returns the step at which the service had exactly the sorted `instances`, if there is one.
pub fn step_of(instances: &[u64]) -> Option<u64> {
    let step = *instances.first()?;
    instances_at(step).eq(instances.iter().copied()).then_some(step)
}

/// The history of one site's exported service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteHistory {
    /// The name of the exporting site.
    pub exporter: String,
    /// The exporter's writes. The one at index `n` leads from step `n` to step `n + 1`.
    pub writes: Vec<Replacement>,
    /// The importer's observations, which never overlap in time.
    pub samples: Vec<Sample>,
    /// The cuts of the link after which the run waited for the lists to agree.
    pub cuts: Vec<Cut>,
}

/// A write that replaces an instance. It is retried until it succeeds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// When the first attempt started.
    pub start_us: u64,
    /// When the write was acknowledged. `None` if the run ended first.
    pub acked_us: Option<u64>,
    /// The number of attempts that failed.
    pub failures: u32,
}

/// One observation in the importing site: linearizable reads of the link, and then of both lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// When the first read started.
    pub start_us: u64,
    /// When the last read ended.
    pub end_us: u64,
    /// Whether the exporter was shown as unreachable.
    pub is_unreachable: bool,
    /// The age that was shown for the copies.
    pub age_ms: Option<u64>,
    /// The numbers of the copies, sorted.
    pub copies: Vec<u64>,
    /// The numbers of the failover instances in the service's ordinary list, sorted.
    pub listed: Vec<u64>,
}

impl Sample {
    /// Returns both lists, each with its name in messages.
    pub fn lists(&self) -> [(&'static str, &[u64]); 2] {
        [("copies", self.copies.as_slice()), ("failover instances", self.listed.as_slice())]
    }
}

/// A period during which the link was cut in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// When the link was cut.
    pub from_us: u64,
    /// When the link healed.
    pub until_us: u64,
    /// Whether there were no faults within the sites meanwhile.
    pub is_alone: bool,
}

impl Cut {
    /// Returns whether the link was cut at `at_us`.
    pub fn contains(&self, at_us: u64) -> bool {
        (self.from_us..self.until_us).contains(&at_us)
    }
}
