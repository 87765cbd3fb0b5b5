//! Znodes, the collections that hold them, and the bookkeeping that applies to all of them:
//! sequence counters, deletion times, quotas and sizes.

mod counter;
mod due;
mod large;
pub(super) mod quota;
pub(super) mod size;
mod writing;
