//! Chaos tests for service registries: runs CP and AP systems under the same faults, checks their
//! histories and writes a report.
//!
//! The suite is a black-box test. It reaches a system only as a user can, through HTTP, sockets and
//! processes.
//!
//! - `target` starts the systems under test.
//! - `workload` runs the clients, and `client` implements their protocols.
//! - `schedule` decides which faults happen and when. `fault` (the nemesis) and `net` inject them.
//! - `history` records what the clients did and observed.
//! - `check` contains the checkers, which see nothing but the history. `judge` selects the checkers
//!   for each workload, and `porcupine` gets a second opinion.
//! - `run` ties these together, and `report` renders the results.
//! - `sites` runs two linked roost clusters, with faults within and between them.
//! - `ap` is an AP registry to compare roost with.
//!
//! See also this crate's README.

// Some code is only used by the parts that need Linux.
#![cfg_attr(not(target_os = "linux"), allow(dead_code, unused_imports, unused_variables))]

pub mod ap;
pub mod check;
pub mod cli;
pub mod client;
pub mod clock;
pub mod fault;
pub mod history;
pub mod judge;
pub mod net;
#[cfg(not(target_os = "linux"))]
mod platform;
pub mod porcupine;
pub mod report;
pub mod run;
pub mod schedule;
pub mod sites;
pub mod target;
pub mod workload;
