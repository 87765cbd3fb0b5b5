//! The store of znodes and sessions.

pub(super) mod acl_table;
pub(super) mod change;
pub(super) mod digest;
#[cfg(any(test, feature = "testing"))]
pub mod looked_up;
pub(super) mod path_set;
pub(super) mod path_table;
pub(super) mod znode;
