//! The access control lists of znodes, and what they let a client see, now and in the history.

pub(super) mod changes;
mod consumers;
mod denial;
pub(super) mod lifted;
mod named_keys;
pub(super) mod past;
mod policy_managers;
pub(super) mod records;
pub(super) mod visibility;
pub(super) mod withheld;
