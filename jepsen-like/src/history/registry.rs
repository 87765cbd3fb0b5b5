//! The history of the registry workload: the ground truth of which providers were serving (known
//! because the suite runs them), the registry's responses, the consumers' lists, and the results of
//! their calls.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// An event with its timestamp. A request is recorded when it ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimedEvent {
    /// When the event was recorded.
    pub at_us: u64,
    /// The event.
    pub what: Event,
}

/// Something that happened in the registry workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// A provider started serving calls.
    Up {
        /// The provider's id.
        provider: String,
    },
    /// A provider began to shut down gracefully. It still serves calls, but wants no more.
    Draining {
        /// The provider's id.
        provider: String,
    },
    /// A prober, whose site is that of the node, finished testing whether the node works.
    Probed {
        /// The node, starting at 1.
        node: u8,
        /// What was tested: registering a new instance, listing or subscribing.
        what: RequestKind,
        /// When the first request was sent.
        start_us: u64,
        /// Whether the node did what it was asked. A refusal is a failure.
        succeeded: bool,
    },
    /// A provider stopped serving calls.
    Down {
        /// The provider's id.
        provider: String,
        /// Why it stopped.
        end: StopReason,
    },
    /// A request to a registry node ended.
    Asked {
        /// The node, starting at 1.
        node: u8,
        /// The client's site, starting at 1.
        site: u8,
        /// The kind of request.
        what: RequestKind,
        /// The provider that the request was for, or empty.
        provider: String,
        /// When the request was sent.
        start_us: u64,
        /// The outcome of the request.
        result: RequestOutcome,
    },
    /// A node returned its provider list to a consumer or the observer.
    Listed {
        /// The node, starting at 1.
        node: u8,
        /// The consumer, or `None` for the observer, whose requests bypass all network faults.
        consumer: Option<u32>,
        /// When the request was sent.
        start_us: u64,
        /// The provider ids in the response.
        providers: BTreeSet<String>,
        /// The version of the state that the node read.
        #[serde(default)]
        zxid: u64,
    },
    /// A lookup with the registry's default read ended. It bypassed all network faults.
    LookedUp {
        /// The node, starting at 1.
        node: u8,
        /// The number of the periodic round, in which all nodes are asked simultaneously. `None` if
        /// the acknowledgement of a change prompted the lookup.
        round: Option<u64>,
        /// When the request was sent.
        start_us: u64,
        /// The response, or `None` after an error or a timeout.
        list: Option<RawList>,
    },
    /// A consumer's cached list changed.
    Held {
        /// The consumer.
        consumer: u32,
        /// The provider ids that it now has.
        providers: BTreeSet<String>,
    },
    /// A consumer made a call that preferred the providers whose latest calls have not failed.
    CalledWithAvoidance {
        /// Whether any attempt succeeded.
        any: bool,
    },
    /// A consumer called a provider from its list, retrying with others on failure.
    Called {
        /// The consumer.
        consumer: u32,
        /// When the first attempt started.
        start_us: u64,
        /// Whether the first attempt succeeded.
        first: bool,
        /// Whether any attempt succeeded.
        any: bool,
        /// The provider that the first attempt called. Empty if the list was empty.
        #[serde(default)]
        provider: String,
    },
}

/// A node's response to a lookup, before any consumer has filtered it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RawList {
    /// The provider ids.
    pub providers: BTreeSet<String>,
    /// Whether the response warns that it may be out of date.
    pub is_marked: bool,
}

impl RawList {
    /// Returns a response without any warning.
    pub fn unmarked(providers: impl IntoIterator<Item = String>) -> RawList {
        RawList { providers: providers.into_iter().collect(), is_marked: false }
    }
}

/// Why a provider stopped serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopReason {
    /// It deregistered, waited briefly, and shut down.
    Left,
    /// It disappeared abruptly.
    Crashed,
    /// It still accepts connections, but never responds.
    Hung,
}

/// The kind of a request to a registry node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RequestKind {
    /// Opens a session.
    Open,
    /// Registers a provider.
    Register,
    /// Renews a session. A successful response guarantees it a full timeout.
    Renew,
    /// Pings a node. This keeps the session alive only as long as the node can reach the leader.
    Ping,
    /// Deregisters a provider.
    Deregister,
    /// Frees a provider's id from one of its own earlier registration attempts.
    Free,
    /// Lists the providers.
    List,
    /// Subscribes to changes.
    Subscribe,
}

impl RequestKind {
    /// Returns whether the request changes the registry's state. Heartbeats do not.
    pub fn is_write(self) -> bool {
        match self {
            RequestKind::Open
            | RequestKind::Register
            | RequestKind::Deregister
            | RequestKind::Free => true,
            RequestKind::Renew | RequestKind::Ping | RequestKind::List | RequestKind::Subscribe => {
                false
            }
        }
    }
}

/// The outcome of a request, without its details.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RequestOutcome {
    /// The request succeeded.
    Ok,
    /// A working node rejected the request because of its state, for example an expired session.
    Refused,
    /// The request definitely had no effect.
    Failed,
    /// The request may have taken effect.
    Unknown,
}
