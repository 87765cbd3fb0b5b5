//! A node of roost: its storage, its connections to other nodes, consensus, and the type `Node`
//! that connects them.

pub mod backup;
pub mod blocking;
mod compat;
pub mod fair_limit;
pub mod file_access;
pub mod node;
pub mod ordered_watch;
pub mod peer;
pub mod raft;
pub mod storage;
mod timing;
pub mod watchdog;
