use std::collections::VecDeque;

use super::service_log::LogPosition;
use super::{Delay, Message, Ring, Selection, Watched};
use crate::limits;
use crate::types::{SessionId, Zxid};

/// Identifies a subscriber within one hub. Ids increase and are not reused while the process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SubscriberId(pub u64);

/// A callback that signals that there is something to take. It often runs under the hub's mutex, so
/// it must not block or call the hub.
pub type Wake = Box<dyn Fn() + Send + Sync>;

/// The capacity that a mailbox keeps when it becomes empty. Any extra memory from a burst is
/// released.
const MAILBOX_CAPACITY_KEPT: usize = 64;

/// A subscriber's pending messages, oldest first. Each is the zxid of a change in the ring, and the
/// selected events.
pub(super) type Mailbox = VecDeque<(Zxid, Selection)>;

/// Where a subscriber's next messages come from.
pub(super) enum MessageSource {
    /// The subscriber is up to date, and reads from the mailbox that `publish` fills.
    Live(Mailbox),
    /// The subscriber is catching up, and reads the ring after `upto`.
    Behind,
    /// The subscriber receives nothing until it has been sent a snapshot.
    Lost,
}

/// One stream, such as an SSE response or a long poll.
pub struct Subscriber {
    pub(super) id: SubscriberId,
    /// What the subscriber watches, in sorted order.
    pub watched: Vec<Watched>,
    /// Selects the subscriber's wave if a policy spreads events over time.
    pub(super) turn: u64,
    /// The latest zxid at the time of subscribing.
    pub(super) joined: Zxid,
    /// The zxid up to which the subscriber was last known to have received everything. It exceeds
    /// [`Ring::last`] only if the client has seen more on another node.
    pub upto: Zxid,
    pub(super) source: MessageSource,
    /// For a log reader, its position in each log that has changes that it has not read.
    pub(super) positions: Vec<LogPosition>,
    /// Whether the subscriber is expected to call `take` without a further wake-up, because it has
    /// just been woken or started and has not taken everything yet.
    pub(super) signalled: bool,
    pub(super) delay: Delay,
    /// The client's IP address, for display to operators. Empty if unknown.
    pub address: Box<str>,
    /// The session whose token the client has sent, or [`SessionId::NONE`].
    pub session: SessionId,
    pub(super) wake: Wake,
}

impl Subscriber {
    /// Returns whether there is nothing to take.
    pub(super) fn is_drained(&self) -> bool {
        matches!(&self.source, MessageSource::Live(mailbox) if mailbox.is_empty())
            && self.positions.is_empty()
    }

    /// Returns the number of messages in the mailbox, which is 0 while the subscriber is lost or
    /// catching up.
    pub fn pending(&self) -> usize {
        match &self.source {
            MessageSource::Live(mailbox) => mailbox.len(),
            MessageSource::Behind | MessageSource::Lost => 0,
        }
    }

    /// Returns the zxid of the oldest message in the mailbox.
    pub(super) fn oldest(&self) -> Option<Zxid> {
        match &self.source {
            MessageSource::Live(mailbox) => mailbox.front().map(|(zxid, _)| *zxid),
            MessageSource::Behind | MessageSource::Lost => None,
        }
    }

    /// Wakes the subscriber, unless it has already been signalled.
    pub(super) fn wake(&mut self) {
        if !self.signalled {
            self.signalled = true;
            (self.wake)();
        }
    }
}

/// Takes up to `messages_max` of the oldest messages from `mailbox`. Returns `None` if the ring has
/// evicted one of their changes.
pub(super) fn drain_mailbox(
    mailbox: &mut Mailbox,
    ring: &Ring,
    messages_max: usize,
) -> Option<Vec<Message>> {
    let count = mailbox.len().min(messages_max);
    let message = |(zxid, which): (Zxid, Selection)| {
        ring.get(zxid).map(|change| Message { change: change.clone(), which })
    };
    let messages = mailbox.drain(..count).map(message).collect();

    if mailbox.is_empty() {
        mailbox.shrink_to(MAILBOX_CAPACITY_KEPT);
    }
    messages
}

/// How a stream starts or restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The stream continues where the client left off. `take` returns the missed messages, followed
    /// by new ones.
    Resumed,
    /// The stream needs a snapshot. The subscriber is lost until
    /// [`Hub::restart`](super::Hub::restart) is called.
    Reset,
    /// The client has seen more than this node has applied, and will receive the changes after its
    /// position. A caller that does not trust that position can send a snapshot and call
    /// [`Hub::restart`](super::Hub::restart).
    Ahead,
}

/// The result of [`Hub::take`](super::Hub::take).
#[derive(Debug)]
pub struct Taken {
    /// The new messages, in zxid order.
    pub messages: Vec<Message>,
    /// Whether missed messages are no longer available. If so, nothing more follows until a
    /// snapshot is sent and [`Hub::restart`](super::Hub::restart) is called.
    pub lost: bool,
    /// Whether more messages are waiting. The subscriber will not be woken for them.
    pub more: bool,
    /// The zxid up to which the subscriber has received everything, including these messages. A
    /// client can resume from here.
    pub upto: Zxid,
}

macro_rules! bounds {
    ($($name:ident: $limit:ident,)*) => {
        /// The limits of a hub. The defaults are the production values, and tests use lower ones.
        #[derive(Clone, Copy, Debug)]
        pub struct Bounds {
            $(
                #[doc = concat!("See [`limits::", stringify!($limit), "`].")]
                pub $name: usize,
            )*
        }

        impl Default for Bounds {
            fn default() -> Bounds {
                Bounds { $($name: limits::$limit,)* }
            }
        }
    };
}

bounds! {
    ring_txns_max: RING_TXNS_MAX,
    ring_bytes_max: RING_BYTES_MAX,
    mailbox_messages_max: MAILBOX_MESSAGES_MAX,
    mailbox_messages_total_max: MAILBOX_MESSAGES_TOTAL_MAX,
    filters_per_subscription_max: FILTERS_PER_SUBSCRIPTION_MAX,
    filters_max: FILTERS_MAX,
    subscriptions_max: SUBSCRIPTIONS_MAX,
    resume_events_per_step: RESUME_EVENTS_PER_STEP,
    watches_max: WATCHES_MAX,
    watches_per_line_max: WATCHES_PER_LINE_MAX,
}

/// The metrics of a hub. The cumulative counters start when the hub is created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HubMetrics {
    /// The current number of subscribers.
    pub subscriptions: usize,
    /// The total number of filters of all subscribers.
    pub filters: usize,
    /// The number of subscribers whose messages are delayed.
    pub held: usize,
    /// The total number of messages in all mailboxes.
    pub pending: usize,
    /// The approximate memory usage of the ring in bytes.
    pub ring_bytes: usize,
    /// The cumulative number of published transactions with events.
    pub published: u64,
    /// The cumulative number of messages taken.
    pub delivered: u64,
    /// The cumulative number of times that a subscriber was too slow and lost messages.
    pub overflows: u64,
}
