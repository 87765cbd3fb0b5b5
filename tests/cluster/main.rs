//! Tests of whole clusters in one process. Real nodes run on an in-memory network and disks, so
//! tests can cut links, kill nodes and simulate power failures.
//!
//! Each node has its own runtime, which a crash drops. Tests wait for conditions rather than for
//! fixed times. Where a scenario needs time to pass, it only checks what must *not* have happened
//! earlier, so a slow machine cannot make a test fail.

mod backpressure;
mod deregister;
mod drain;
mod exactly_once;
mod harness;
mod health;
mod leader_restore;
mod load;
mod membership;
mod notify;
mod ops;
mod overrides;
mod protection;
mod reads;
mod services;
mod sessions;
mod snapshots;
mod standing;
mod watches;
