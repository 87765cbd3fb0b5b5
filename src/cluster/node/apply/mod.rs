//! What happens when a log entry is applied: the node publishes the new state, notifies subscribers
//! and then responds to clients, in that order.
//!
//! | file | task |
//! |---|---|
//! | `applier` | publishes the new state, and drives all other effects of an entry |
//! | `subscribers/` | all clients to notify of changes |
//! | `outbox/` | holds each transaction until this node has applied it |
//! | `deadlines/` | when each session times out |
//! | `validity` | decides when a transaction is too late to be sent |
//! | `replay` | skips needless roots while a starting node replays its log |
//!
//! Each of the three folders owns its state and the lock on it. Both are private, so the rest of
//! the node can only call the methods of `Subscribers`, `Outbox` and `SessionDeadlines`.

pub(super) mod applier;
mod deadlines;
pub(super) mod outbox;
mod replay;
pub(super) mod subscribers;
pub(super) mod validity;
