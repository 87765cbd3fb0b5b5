//! Tests of whole clusters in one process. Real nodes run on an in-memory network and disks, so
//! tests can cut links, kill nodes and simulate power failures.
//!
//! Tests that look for races run on the real clock, with many threads for each node. Tests in which
//! time matters run on a paused clock, so that a slow machine cannot make them fail. See `harness`.

mod backpressure;
mod cancelled_locks;
mod deregister;
mod drain;
mod exactly_once;
mod harness;
mod health;
mod heartbeats;
mod leader_restore;
mod load;
mod membership;
mod notify;
mod ops;
mod overrides;
mod protection;
mod reads;
mod self_check;
mod services;
mod sessions;
mod snapshots;
mod standing;
mod watches;
