//! Tests the ZooKeeper protocol server. Complete nodes run in this process and are connected in
//! memory, while clients use real sockets. Real client libraries are tested elsewhere. These tests
//! also send what those libraries cannot.
//!
//! Tests in which time matters run on a paused clock. See `harness`.

// These tests use only part of the shared harness.
#[path = "../cluster/harness.rs"]
#[allow(dead_code)]
mod harness;

mod admin;
mod admission;
mod client;
mod curator;
mod disconnect;
mod isolation;
mod limits;
mod lock_holders;
mod namespaces;
mod ops;
mod order;
mod pacing;
mod permissions;
mod sessions;
mod watches;
mod words;
