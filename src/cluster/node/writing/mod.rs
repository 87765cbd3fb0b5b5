//! The path of a write from the client's node into the log.
//!
//! | file | task |
//! |---|---|
//! | `keys` | rejects an idempotency key that was already used for a different request |
//! | `forward` | sends the outbox to the leader |
//! | `batcher` | combines the waiting transactions into one log entry on the leader |
//! | `propose` | submits the leader's own writes, each of them once |

pub(crate) mod batcher;
pub(crate) mod forward;
pub(crate) mod keys;
pub(crate) mod propose;
