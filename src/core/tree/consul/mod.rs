//! Consul's keys, sessions and locks.

mod former_locks;
pub(super) mod index;
pub(super) mod read;
mod sessions;
mod ties;
mod txn;
