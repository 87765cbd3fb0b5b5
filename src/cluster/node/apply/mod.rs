//! What happens when a log entry is applied: the node publishes the new state, notifies subscribers
//! and then responds to clients, in that order.
//!
//! | file | task |
//! |---|---|
//! | `applier` | publishes the new state, and drives all other effects of an entry |
//! | `deadlines` | when each session times out |
//! | `outbox` | holds each transaction until this node has applied it |
//! | `validity` | decides when a transaction is too late to be sent |
//! | `subscribers` | all clients to notify of changes, and the services that the changes affect |
//! | `channels`, `withheld` | connections of protocols that respond in request order |
//! | `failing` | finds the entries of the Curator view that change because of other providers |
//! | `replay` | skips needless roots while a starting node replays its log |
//! | `spread` | delays events as policies require |
//! | `drains` | tracks which clients must be notified of each drain |
//! | `receipts` | the streams whose clients confirm when a change is in effect |

pub(super) mod applier;
mod deadlines;
pub(super) mod outbox;
mod replay;
pub(super) mod subscribers;
pub(super) mod validity;
