//! Message encoding. A frame body is a tag byte, the fields for that tag, and a payload that
//! extends to the end of the frame.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};

use roost_core::limits::{PEER_PAYLOAD_BYTES_MAX, PEER_REASON_CHARS_MAX};
use roost_core::types::table;

table! {
    /// The kind of a call or a stream.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum CallKind {
        /// Log entries or a heartbeat, from the leader.
        Append = 1,
        /// A request for a vote.
        Vote = 2,
        /// Asks whether an election could succeed, without starting a new term.
        PreVote = 3,
        /// A snapshot of the state.
        Snapshot = 4,
        /// Asks the receiver to become the leader.
        TransferLeader = 5,
        /// Transactions forwarded to the leader.
        Submit = 6,
        /// Reports the sessions that have sent heartbeats.
        Touch = 7,
        /// Asks for the log index that a node must have applied before a linearizable read.
        ReadIndex = 8,
        /// A request to the leader about cluster membership.
        Status = 9,
        /// Invites a node to join the cluster.
        Join = 10,
        /// Reports sessions whose clients have closed their connections.
        Lost = 11,
        /// Asks how many consumers have been notified of a drain.
        DrainProgress = 12,
        /// Asks for the clients that subscribe to the children of a znode.
        Followers = 13,
        /// Asks which suspect sessions are still unresponsive.
        Silent = 14,
        /// Asks for a node's version and clock.
        About = 15,
        /// Asks whether the caller is still a member of the cluster, and what it has acknowledged.
        Standing = 16,
        /// Asks for a node's diagnostics, which are used to detect cluster problems.
        Facts = 17,
        /// Reports for how long a node was unable to receive heartbeats from its clients.
        Deaf = 18,
        /// Asks for a node's anonymous clients.
        Strangers = 19,
        /// Asks for the clients that watch the children or the data of a znode, with their
        /// addresses.
        Watchers = 20,
        /// Reports the addresses of clients whose connections have closed.
        Gone = 21,
        /// Asks which of a node's clients would lose registrations if permissions changed.
        Dependents = 22,
        /// Asks what clients deleted before a given transaction.
        Deletions = 23,
        /// Asks which of the given instances were registered over a node's connections.
        Owned = 24,
        /// Asks the leader for a session's remaining time to live.
        TimeLeft = 25,
        /// Like `Deletions`, but includes the sequence counters of the deleted znodes.
        DetailedDeletions = 26,
        /// Asks which values clients changed before a given transaction.
        Edits = 27,
        /// Asks which of the given services and namespaces have subscribers on a node.
        WatchedFolders = 28,
        /// Asks the leader when it last heard from each linked site.
        SiteContacts = 29,
        /// Combines `Strangers` and `Dependents`, and is also served by a node that has just
        /// started.
        ClientReport = 30,
        /// Passes on a subscriber's receipt for the changes that it has put into effect.
        Receipt = 31,
        /// Asks what linked sites have last reported to a node about their imports.
        ImportProgress = 32,
        /// Asks a node about the consumers of a list that poll or may be reconnecting.
        Unconnected = 33,
        /// Asks how large a state a node can hold.
        Capacity = 34,
        /// A request about automatic membership, possibly from a node that is not a member.
        Discovery = 35,
        /// Checks that a round trip to the leader completes.
        Ping = 36,
        /// Checks a link, and exchanges the neighbors of all members.
        LinkProbe = 37,
        /// One hop of a tunnel around a broken link.
        Relay = 38,
        /// A spare connection for a member that cannot open one itself.
        Callback = 39,
        /// Asks a member whether it makes progress, and how fast it would be as the leader.
        Progress = 40,
        /// Reports for how long a node's process was paused.
        Paused = 41,
        /// Stores, withdraws or collects what the leader knows about overdue sessions.
        Overdue = 42,
        /// Exchanges the latest membership with a node that is starting.
        MemberList = 43,
        /// Asks for a page of one of a node's histories. A large page needs a stream.
        History = 44,
        /// Waits until a node has fetched the histories that it lacks.
        HistoryFetched = 45,
        /// Asks the leader whether the caller has recently reported a heartbeat that was late.
        LateHeartbeats = 46,
        /// Asks about several drains what `DrainProgress` and `Unconnected` ask about one.
        DrainConsumers = 47,
        /// Asks the leader which members keep up with it, and how far the others are.
        Replication = 48,
    }

    /// Returns the byte that identifies this kind on the wire.
    pub fn number(self) -> u8;
}

impl CallKind {
    /// Returns the kind for a wire byte, or `None` if this version does not know it.
    pub fn from_number(number: u8) -> Option<CallKind> {
        CallKind::ALL.into_iter().find(|kind| kind.number() == number)
    }
}

const TAG_PING: u8 = 0;
const TAG_CALL: u8 = 1;
const TAG_ANSWER: u8 = 2;
const TAG_FAILURE: u8 = 3;
const TAG_ITEM: u8 = 4;
const TAG_END: u8 = 5;

/// The id of every call that needs no response. Versions before 0.11.0 execute such a call like any
/// other, and the caller ignores their response.
pub(super) const ONE_WAY_ID: u64 = u64::MAX;

/// A message on a connection after the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// A keepalive, sent when there is nothing else to send.
    Ping,
    /// A request. `kind` is a raw byte because the receiver may not know it.
    Call { kind: u8, id: u64, payload: Bytes },
    /// The response to request `id`.
    Response { id: u64, payload: Bytes },
    /// Request `id` failed.
    Failure { id: u64, reason: String },
    /// The next item of a stream.
    Item(Bytes),
    /// The end of a stream.
    End,
}

impl Message {
    /// Appends the tag and fields to `header`, and returns the payload separately so that it need
    /// not be copied.
    pub(super) fn encode_header(self, header: &mut BytesMut) -> Bytes {
        match self {
            Message::Ping => {
                header.put_u8(TAG_PING);
                Bytes::new()
            }
            Message::Call { kind, id, payload } => {
                header.put_u8(TAG_CALL);
                header.put_u8(kind);
                header.put_u64_le(id);
                payload
            }
            Message::Response { id, payload } => {
                header.put_u8(TAG_ANSWER);
                header.put_u64_le(id);
                payload
            }
            Message::Failure { id, reason } => {
                header.put_u8(TAG_FAILURE);
                header.put_u64_le(id);
                Bytes::from(sanitize_reason(&reason))
            }
            Message::Item(payload) => {
                header.put_u8(TAG_ITEM);
                payload
            }
            Message::End => {
                header.put_u8(TAG_END);
                Bytes::new()
            }
        }
    }

    /// Decodes a frame body, or returns `None` if it is malformed. The payload is a slice of
    /// `body`.
    pub(super) fn decode(body: Bytes) -> Option<Message> {
        let (&tag, rest) = body.split_first()?;
        let id = |offset: usize| Some(u64::from_le_bytes(*rest.get(offset..)?.first_chunk()?));

        Some(match tag {
            TAG_PING if rest.is_empty() => Message::Ping,
            TAG_CALL => {
                let kind = *rest.first()?;
                let id = id(1)?;
                Message::Call { kind, id, payload: body.slice(10..) }
            }
            TAG_ANSWER => Message::Response { id: id(0)?, payload: body.slice(9..) },
            TAG_FAILURE => {
                let id = id(0)?;
                Message::Failure {
                    id,
                    reason: sanitize_reason(&String::from_utf8_lossy(&rest[8..])),
                }
            }
            TAG_ITEM => Message::Item(body.slice(1..)),
            TAG_END if rest.is_empty() => Message::End,
            _ => return None,
        })
    }

    pub(super) fn payload_bytes(&self) -> usize {
        match self {
            Message::Call { payload, .. } | Message::Response { payload, .. } => payload.len(),
            Message::Failure { reason, .. } => reason.len(),
            Message::Item(payload) => payload.len(),
            Message::Ping | Message::End => 0,
        }
    }
}

/// The error of a failed call or stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerError {
    /// The connection could not be established, or was lost. The remote node may have executed the
    /// request.
    Unreachable(String),
    /// One side rejected the handshake. This needs an operator's attention.
    Refused(String),
    /// The remote node responded with an error.
    Failed(String),
    /// No response arrived in time. The remote node may have executed the request.
    Timeout,
    /// The payload exceeds `PEER_PAYLOAD_BYTES_MAX`. Holds its size in bytes.
    TooLarge(usize),
    /// This node is shutting down.
    Stopping,
}

impl PeerError {
    pub(super) fn closed() -> PeerError {
        PeerError::Unreachable("the connection is closed".to_owned())
    }

    pub(super) fn rerouted() -> PeerError {
        PeerError::Unreachable("the route to the node has changed".to_owned())
    }

    pub(super) fn unexpected_message() -> PeerError {
        PeerError::Unreachable("received an unexpected message".to_owned())
    }
}

impl fmt::Display for PeerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerError::Unreachable(reason) => write!(f, "unreachable: {reason}"),
            PeerError::Refused(reason) => write!(f, "refused: {reason}"),
            PeerError::Failed(reason) => write!(f, "failed on the remote node: {reason}"),
            PeerError::Timeout => f.write_str("the request timed out"),
            PeerError::TooLarge(bytes) => {
                write!(
                    f,
                    "a payload of {bytes} bytes exceeds the limit of {PEER_PAYLOAD_BYTES_MAX}"
                )
            }
            PeerError::Stopping => f.write_str("this node is stopping"),
        }
    }
}

impl std::error::Error for PeerError {}

impl From<std::io::Error> for PeerError {
    fn from(err: std::io::Error) -> PeerError {
        PeerError::Unreachable(err.to_string())
    }
}

impl From<PeerError> for String {
    fn from(err: PeerError) -> String {
        err.to_string()
    }
}

/// Truncates `text` and replaces its control characters, so that a string from another node cannot
/// forge log lines.
pub(super) fn sanitize_reason(text: &str) -> String {
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    text.chars().take(PEER_REASON_CHARS_MAX).map(printable).collect()
}
