//! Frame bodies to messages: one tag byte, then what the tag says, then the payload to the end of the frame.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};

use crate::limits::{PEER_PAYLOAD_BYTES_MAX, PEER_REASON_CHARS_MAX};
use crate::types::table;

table! {
    /// The kind of a call or a stream.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum CallKind {
        /// Log entries or a heartbeat, from the leader.
        Append = 1,
        /// A request for a vote.
        Vote = 2,
        /// Asks whether an election could succeed, before a new term begins.
        PreVote = 3,
        /// A snapshot of the state.
        Snapshot = 4,
        /// Asks the receiver to become the leader.
        TransferLeader = 5,
        /// Transactions for the leader.
        Submit = 6,
        /// Sessions that were heard from.
        Touch = 7,
        /// Asks for the log index that a node must have applied before a linearizable read.
        ReadIndex = 8,
        /// A request to the leader about the members of the cluster.
        Status = 9,
        /// Invites a node to the cluster.
        Join = 10,
        /// Reports sessions whose clients have closed their connections.
        Lost = 11,
        /// Asks how many consumers have been notified of a drain.
        DrainProgress = 12,
        /// Asks for the clients that follow the children of a znode.
        Followers = 13,
        /// Asks which suspect sessions are still silent.
        Silent = 14,
        /// Asks for the version and the clock of a node.
        About = 15,
        /// Asks whether the caller still belongs to the cluster, and what it has acknowledged.
        Standing = 16,
        /// Asks for facts about a node, to find the problems of the cluster.
        Facts = 17,
        /// Reports how long a node could not hear its clients.
        Deaf = 18,
        /// Asks for the clients of a node that have not logged in.
        Strangers = 19,
        /// Asks for the clients that watch the children or the data of a znode, with their addresses.
        Watchers = 20,
        /// Reports the addresses of clients whose connections have ended.
        Gone = 21,
        /// Asks for the clients of a node that would lose registrations by a change of permissions.
        Dependents = 22,
        /// Asks for what clients have deleted before a transaction.
        Deletions = 23,
        /// Asks which of some instances the connections of a node have registered.
        Owned = 24,
        /// Asks the leader how long a session has left.
        TimeLeft = 25,
        /// Like `Deletions`, with the sequence counters of the deleted znodes.
        DetailedDeletions = 26,
    }

    /// Returns the byte on the wire.
    pub fn number(self) -> u8;
}

impl CallKind {
    /// Returns the kind with this number. `None` if this version does not know it.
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

/// A message on a connection after the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// The sender is alive and has no other message.
    Ping,
    /// A request. The receiver may not know its kind.
    Call { kind: u8, id: u64, payload: Bytes },
    /// The answer to the request with this id.
    Answer { id: u64, payload: Bytes },
    /// The request with this id has failed for this reason.
    Failure { id: u64, reason: String },
    /// The next item of a stream.
    Item(Bytes),
    /// The end of a stream.
    End,
}

impl Message {
    /// Appends the message without its payload to the buffer, and returns the payload.
    pub(super) fn split(self, header: &mut BytesMut) -> Bytes {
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
            Message::Answer { id, payload } => {
                header.put_u8(TAG_ANSWER);
                header.put_u64_le(id);
                payload
            }
            Message::Failure { id, reason } => {
                header.put_u8(TAG_FAILURE);
                header.put_u64_le(id);
                Bytes::from(one_line(&reason))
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

    /// Decodes the body of a frame. The payload is a slice of the body.
    pub(super) fn decode(body: Bytes) -> Option<Message> {
        let (&tag, rest) = body.split_first()?;
        let id = |at: usize| Some(u64::from_le_bytes(*rest.get(at..)?.first_chunk()?));
        Some(match tag {
            TAG_PING if rest.is_empty() => Message::Ping,
            TAG_CALL => {
                let (kind, id) = (*rest.first()?, id(1)?);
                Message::Call { kind, id, payload: body.slice(10..) }
            }
            TAG_ANSWER => Message::Answer { id: id(0)?, payload: body.slice(9..) },
            TAG_FAILURE => {
                let id = id(0)?;
                Message::Failure { id, reason: one_line(&String::from_utf8_lossy(&rest[8..])) }
            }
            TAG_ITEM => Message::Item(body.slice(1..)),
            TAG_END if rest.is_empty() => Message::End,
            _ => return None,
        })
    }

    pub(super) fn payload_bytes(&self) -> usize {
        match self {
            Message::Call { payload, .. } | Message::Answer { payload, .. } => payload.len(),
            Message::Failure { reason, .. } => reason.len(),
            Message::Item(payload) => payload.len(),
            Message::Ping | Message::End => 0,
        }
    }
}

/// Why a call or a stream has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerError {
    /// There is no connection for this reason, or it was lost. The other node may have carried out the request.
    Unreachable(String),
    /// One side has refused the handshake for this reason. An operator has to correct something.
    Refused(String),
    /// The other node has answered with this error.
    Failed(String),
    /// There was no answer in time. The other node may have carried out the request.
    Timeout,
    /// The payload has this many bytes, which is more than `PEER_PAYLOAD_BYTES_MAX`.
    TooLarge(usize),
    /// This node is stopping.
    Stopping,
}

impl PeerError {
    pub(super) fn closed() -> PeerError {
        PeerError::Unreachable("the connection is closed".to_owned())
    }

    pub(super) fn misplaced() -> PeerError {
        PeerError::Unreachable("received a message that does not belong here".to_owned())
    }
}

impl fmt::Display for PeerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerError::Unreachable(why) => write!(f, "unreachable: {why}"),
            PeerError::Refused(why) => write!(f, "refused: {why}"),
            PeerError::Failed(why) => write!(f, "failed on the remote node: {why}"),
            PeerError::Timeout => f.write_str("no answer in time"),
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

/// Returns the text as one line of limited length, so that a text from another node cannot forge log lines.
pub(super) fn one_line(text: &str) -> String {
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    text.chars().take(PEER_REASON_CHARS_MAX).map(printable).collect()
}
