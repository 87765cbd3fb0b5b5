//! The transactions that this node has submitted and not applied yet.

mod queue;

pub(crate) use queue::{Outbox, QUEUE_FULL, Waiter, encode};
