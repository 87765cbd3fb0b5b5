//! Writes and loads the whole state, for Raft snapshots and for backups.

pub(super) mod load;
pub(super) mod restore;
mod secrets;
pub(super) mod write;
