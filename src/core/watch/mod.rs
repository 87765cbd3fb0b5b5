//! Decides which subscriber gets which changes, and when.
//!
//! A node has one [`Hub`], protected by a mutex. For each applied transaction the node first publishes the new root of the tree
//! and then calls [`Hub::publish`] with the zxid and the events. A subscriber is one stream, such as an SSE response or a long
//! poll. It names [`Filter`]s when it subscribes, is woken when there are changes, and takes them as [`Message`]s.
//!
//! Changes that a subscriber has not taken yet are stored in two places:
//!
//! - The [`Ring`] has the recent [`Change`]s of the node, each once. Its bounds limit how much memory slow subscribers can use.
//! - Each subscriber has a mailbox with the zxids of the changes that match its filters, and the indexes of the matching events.
//!
//! Connections of ZooKeeper clients use [`Watches`] instead, which follow ZooKeeper's rules for one-time and persistent watches.
//!
//! Invariants for a subscriber that has received everything up to `upto`:
//!
//! 1. It takes exactly the changes after `upto` that match its filters: in the order of their zxids, each once, each with all its
//!    matching events. A multi is one message.
//! 2. Otherwise it is *lost*: it takes nothing until [`Hub::restart`] places it behind a new snapshot. So there is never a gap. A
//!    subscriber is lost when its mailbox overflows, when the ring no longer has the changes that it needs, and when the node
//!    installs a snapshot of the state ([`Hub::reset_all`]).
//! 3. It is woken at least once if there is something to take, and not again until it has taken everything. Under load, or under a
//!    notify policy, it is woken later: [`Timing`] says when, and the [`DelayQueue`] has the delayed subscribers. Its messages stay
//!    in its mailbox meanwhile. If a subscriber that waits for its wave ([`Waves`]) is lost, it learns so in that wave.
//!
//! The snapshot can be taken at any time, with or without the hub's mutex, and many subscribers can share one: `restart` gets its
//! zxid, skips the changes that it contains and replays the later ones from the ring. In the same way a client can resume on a
//! node that is behind the one that it used before. Zxids are the same on all nodes, so a stream can continue on any of them.

mod delay;
mod filter;
mod hub;
mod ring;
mod subscriber;
mod table;
mod watches;

#[cfg(test)]
mod model_test;
#[cfg(test)]
mod watches_test;

pub use delay::{Ahead, Delay, DelayQueue, Moment, Pacer, Rate, Timing, Wait, Waves, turn_of};
pub use filter::{Concerned, Filter, ServiceName, WatchKind, Watched};
pub use hub::Hub;
pub use ring::{Change, Message, Ring, Selection};
pub use subscriber::{Bounds, HubMetrics, Start, Subscriber, SubscriberId, Taken, Wake};
pub use watches::{
    Notice, Recipients, WATCH_MODES, WatchMode, WatcherId, Watches, WatchesFull, Whose,
};
