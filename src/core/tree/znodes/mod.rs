//! The rules that apply to all znodes: sequence counters, deletion times, quotas and sizes.

mod counter;
mod due;
mod large;
pub(super) mod quota;
pub(super) mod size;
mod writing;
