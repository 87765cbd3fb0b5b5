//! What people and applications have changed, what a change would do, and how to undo it.

pub(crate) mod audit;
pub(crate) mod deletions;
pub(crate) mod edits;
pub(crate) mod preview;
pub(crate) mod undo;
