//! Decides which subscriber receives which changes, and when.
//!
//! Each node has one [`Hub`], behind a mutex. For every applied transaction, the node first
//! publishes the new root of the tree, and then calls [`Hub::publish`] with the zxid and the
//! events. A subscriber is one stream, such as an SSE response or a long poll. It subscribes with a
//! set of [`Filter`]s, is woken when there are changes, and takes them as [`Message`]s.
//!
//! Changes that a subscriber has not taken yet are stored in two places:
//!
//! - The [`Ring`] holds one copy of each of the node's recent [`Change`]s. Its bounds limit how
//!   much memory slow subscribers can use.
//! - Each subscriber has a mailbox with the zxids of the changes that match its filters, and the
//!   indexes of the matching events.
//!
//! A subscriber that only needs the outcome of a service's changes can be a *log reader*
//! ([`Hub::read_logs`]). It has a position in the log of each of its services, and takes the range
//! of zxids that it has not read ([`UnreadChanges`]). Its mailbox gets only the changes that are
//! not [routine](Change::routine).
//!
//! ZooKeeper connections use [`Watches`] instead, which implements ZooKeeper's rules for one-shot
//! and persistent watches.
//!
//! These invariants hold for a subscriber that has received everything up to `upto`:
//!
//! 1. It receives exactly the changes after `upto` that match its filters, in zxid order, each once
//!    and with all of its matching events. A multi is a single message.
//! 2. If that is not possible, the subscriber is *lost*, and receives nothing until
//!    [`Hub::restart`] repositions it after a new snapshot. A subscriber therefore never sees a
//!    gap. It becomes lost when its mailbox overflows, when the ring no longer has the changes that
//!    it needs, or when the node installs a Raft snapshot ([`Hub::reset_all`]).
//! 3. It is woken at least once when there is something to take, and not again until it has taken
//!    everything. Under load or under a notify policy, the wake-up is delayed: [`Timing`] computes
//!    the time, and the [`DelayQueue`] tracks the delayed subscribers. Their messages wait in their
//!    mailboxes. A subscriber that becomes lost while waiting for its wave ([`Waves`]) finds out in
//!    that wave.
//!
//! The snapshot can be taken at any time, with or without the hub's mutex, and can be shared by
//! many subscribers. `restart` takes the snapshot's zxid, skips the changes that it contains, and
//! replays later ones from the ring. The same mechanism lets a client resume on a node that lags
//! behind its previous one. Zxids are the same on all nodes, so a stream can continue on any of
//! them.

mod delay;
mod filter;
mod hub;
mod ring;
mod service_log;
mod subscriber;
mod table;
#[cfg(test)]
mod tests;
mod watches;

pub use delay::{
    ClockOffset, Delay, DelayQueue, Moment, Pacer, Rate, Timing, Wait, Waves, turn_of,
};
pub use filter::{AffectedService, Filter, ServiceName, WatchKind, Watched};
pub use hub::Hub;
pub use ring::{Change, Message, Ring, Selection};
pub use service_log::UnreadChanges;
pub use subscriber::{Bounds, HubMetrics, Start, Subscriber, SubscriberId, Taken, Wake};
pub use watches::{
    AclSource, Recipients, WATCH_MODES, WatchMode, WatchNotification, WatcherId, Watches,
    WatchesFull,
};
