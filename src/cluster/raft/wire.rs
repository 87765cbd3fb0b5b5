//! The formats of Raft's log records and of the messages between nodes.
//!
//! openraft's own structs change between its versions, but stored logs must stay readable, and
//! nodes of different roost versions must understand each other during a rolling upgrade. So roost
//! never serializes an openraft type. Each one is converted to a struct of this module, whose
//! bytes the tests pin.
//!
//! The encoding is not self-describing: the order of the fields and variants below is part of the
//! format.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::Membership;
use openraft::entry::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use roost_core::codec::{self, DecodeError};
use roost_core::limits::PEER_FRAME_BYTES_MAX;
use roost_core::types::{Member, NodeId};

use super::snapshot::Meta;
use super::typ::{EncodedBatch, Entry, LogId, StoredMembership, TypeConfig, Vote};

/// A value that is stored or sent in a format that roost defines.
pub(super) trait Wire: Sized {
    /// The struct that is actually serialized.
    type Format: Serialize + DeserializeOwned;

    fn to_format(&self) -> Self::Format;

    /// Fails if the fields do not make a valid value.
    fn from_format(format: Self::Format) -> Result<Self, DecodeError>;
}

pub(super) fn encode<T: Wire>(value: &T) -> Bytes {
    codec::encode(&value.to_format()).into()
}

pub(super) fn decode<T: Wire>(bytes: &[u8]) -> Result<T, DecodeError> {
    T::from_format(codec::decode(bytes, PEER_FRAME_BYTES_MAX)?)
}

impl Wire for u64 {
    type Format = u64;

    fn to_format(&self) -> u64 {
        *self
    }

    fn from_format(format: u64) -> Result<Self, DecodeError> {
        Ok(format)
    }
}

impl<T: Wire> Wire for Option<T> {
    type Format = Option<T::Format>;

    fn to_format(&self) -> Self::Format {
        self.as_ref().map(T::to_format)
    }

    fn from_format(format: Self::Format) -> Result<Self, DecodeError> {
        format.map(T::from_format).transpose()
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    type Format = (A::Format, B::Format);

    fn to_format(&self) -> Self::Format {
        (self.0.to_format(), self.1.to_format())
    }

    fn from_format((first, second): Self::Format) -> Result<Self, DecodeError> {
        Ok((A::from_format(first)?, B::from_format(second)?))
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct LogIdFormat {
    term: u64,
    index: u64,
}

impl Wire for LogId {
    type Format = LogIdFormat;

    fn to_format(&self) -> LogIdFormat {
        LogIdFormat { term: self.committed_leader_id().term, index: self.index }
    }

    fn from_format(format: LogIdFormat) -> Result<Self, DecodeError> {
        Ok(LogId::new_term_index(format.term, format.index))
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct VoteFormat {
    term: u64,
    /// Always `Some`. The first release stored it as an option.
    voted_for: Option<NodeId>,
    /// Whether a quorum has granted the vote.
    committed: bool,
}

impl Wire for Vote {
    type Format = VoteFormat;

    fn to_format(&self) -> VoteFormat {
        VoteFormat {
            term: self.leader_id.term,
            voted_for: Some(self.leader_id.voted_for),
            committed: self.committed,
        }
    }

    fn from_format(format: VoteFormat) -> Result<Self, DecodeError> {
        let Some(voted_for) = format.voted_for else {
            return Err(DecodeError::Malformed("the vote has no candidate".to_owned()));
        };

        Ok(Vote { committed: format.committed, ..Vote::new(format.term, voted_for) })
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct MembershipFormat {
    /// The voters. There are two sets during a joint consensus.
    voters: Vec<BTreeSet<NodeId>>,
    /// All voters and learners.
    members: BTreeMap<NodeId, Member>,
}

impl Wire for Membership<NodeId, Member> {
    type Format = MembershipFormat;

    fn to_format(&self) -> MembershipFormat {
        MembershipFormat {
            voters: self.get_joint_config().clone(),
            members: self.nodes().map(|(id, member)| (*id, member.clone())).collect(),
        }
    }

    fn from_format(format: MembershipFormat) -> Result<Self, DecodeError> {
        if format.voters.iter().any(BTreeSet::is_empty) {
            return Err(DecodeError::Malformed("a set of voters is empty".to_owned()));
        }

        Membership::new(format.voters, format.members)
            .map_err(|err| DecodeError::Malformed(err.to_string()))
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct EntryFormat {
    log_id: LogIdFormat,
    payload: PayloadFormat,
}

#[derive(Serialize, Deserialize)]
enum PayloadFormat {
    /// The first entry of a new leader.
    Blank,
    Batch(EncodedBatch),
    Membership(MembershipFormat),
}

impl Wire for Entry {
    type Format = EntryFormat;

    fn to_format(&self) -> EntryFormat {
        let payload = match &self.payload {
            EntryPayload::Blank => PayloadFormat::Blank,
            EntryPayload::Normal(batch) => PayloadFormat::Batch(batch.clone()),
            EntryPayload::Membership(members) => PayloadFormat::Membership(members.to_format()),
        };

        EntryFormat { log_id: self.log_id.to_format(), payload }
    }

    fn from_format(format: EntryFormat) -> Result<Self, DecodeError> {
        let payload = match format.payload {
            PayloadFormat::Blank => EntryPayload::Blank,
            PayloadFormat::Batch(batch) => EntryPayload::Normal(batch),
            PayloadFormat::Membership(members) => {
                EntryPayload::Membership(Wire::from_format(members)?)
            }
        };

        Ok(Entry { log_id: Wire::from_format(format.log_id)?, payload })
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct SnapshotMetaFormat {
    last_log_id: Option<LogIdFormat>,
    /// The log entry that set `membership`.
    membership_log_id: Option<LogIdFormat>,
    membership: MembershipFormat,
}

impl Wire for Meta {
    type Format = SnapshotMetaFormat;

    fn to_format(&self) -> SnapshotMetaFormat {
        SnapshotMetaFormat {
            last_log_id: self.last_log_id.to_format(),
            membership_log_id: self.membership.log_id().to_format(),
            membership: self.membership.membership().to_format(),
        }
    }

    fn from_format(format: SnapshotMetaFormat) -> Result<Self, DecodeError> {
        let membership = StoredMembership::new(
            Wire::from_format(format.membership_log_id)?,
            Wire::from_format(format.membership)?,
        );

        Ok(Meta { last_log_id: Wire::from_format(format.last_log_id)?, membership })
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct AppendRequestFormat {
    vote: VoteFormat,
    prev_log_id: Option<LogIdFormat>,
    entries: Vec<EntryFormat>,
    leader_commit: Option<LogIdFormat>,
}

impl Wire for AppendEntriesRequest<TypeConfig> {
    type Format = AppendRequestFormat;

    fn to_format(&self) -> AppendRequestFormat {
        AppendRequestFormat {
            vote: self.vote.to_format(),
            prev_log_id: self.prev_log_id.to_format(),
            entries: self.entries.iter().map(Wire::to_format).collect(),
            leader_commit: self.leader_commit.to_format(),
        }
    }

    fn from_format(format: AppendRequestFormat) -> Result<Self, DecodeError> {
        Ok(AppendEntriesRequest {
            vote: Wire::from_format(format.vote)?,
            prev_log_id: Wire::from_format(format.prev_log_id)?,
            entries: format.entries.into_iter().map(Wire::from_format).collect::<Result<_, _>>()?,
            leader_commit: Wire::from_format(format.leader_commit)?,
        })
    }
}

/// A follower's response to an append. Unlike openraft's [`AppendResult`], it does not repeat the
/// log ids that the leader knows from its request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum AppendResponse {
    Success,
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl AppendResponse {
    /// Converts the result of a local append, which stores either all entries or none.
    pub(super) fn from_result(result: AppendResult<TypeConfig>) -> AppendResponse {
        match result {
            Ok(_) => AppendResponse::Success,
            Err(AppendError::Conflict { .. }) => AppendResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
        }
    }

    /// Returns the result of a request whose entries follow `previous` and end with `last`.
    pub(super) fn into_result(
        self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Result<AppendResult<TypeConfig>, DecodeError> {
        Ok(match (self, previous) {
            (Self::Success, _) => Ok(last),
            (Self::PartialSuccess(stored), _) => Ok(stored),
            (Self::HigherVote(vote), _) => Err(AppendError::HigherVote(vote)),
            (Self::Conflict, Some(log_id)) => Err(AppendError::Conflict { log_id, hint: None }),
            (Self::Conflict, None) => {
                let reason = "the start of the log cannot conflict";
                return Err(DecodeError::Malformed(reason.to_owned()));
            }
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(super) enum AppendResponseFormat {
    Success,
    PartialSuccess(Option<LogIdFormat>),
    Conflict,
    HigherVote(VoteFormat),
}

impl Wire for AppendResponse {
    type Format = AppendResponseFormat;

    fn to_format(&self) -> AppendResponseFormat {
        match self {
            Self::Success => AppendResponseFormat::Success,
            Self::PartialSuccess(last) => AppendResponseFormat::PartialSuccess(last.to_format()),
            Self::Conflict => AppendResponseFormat::Conflict,
            Self::HigherVote(vote) => AppendResponseFormat::HigherVote(vote.to_format()),
        }
    }

    fn from_format(format: AppendResponseFormat) -> Result<Self, DecodeError> {
        Ok(match format {
            AppendResponseFormat::Success => Self::Success,
            AppendResponseFormat::PartialSuccess(last) => {
                Self::PartialSuccess(Wire::from_format(last)?)
            }
            AppendResponseFormat::Conflict => Self::Conflict,
            AppendResponseFormat::HigherVote(vote) => Self::HigherVote(Wire::from_format(vote)?),
        })
    }
}

/// A request for a vote or a pre-vote. Unlike openraft's [`VoteRequest`], it does not say which
/// leader authorized a transfer.
#[derive(Debug)]
pub(super) struct VoteMessage {
    pub(super) vote: Vote,
    pub(super) last_log_id: Option<LogId>,
    /// Whether the current leader asked for this election, so that voters ignore its lease.
    pub(super) is_transfer: bool,
}

impl From<VoteRequest<TypeConfig>> for VoteMessage {
    fn from(request: VoteRequest<TypeConfig>) -> VoteMessage {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        VoteMessage { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct VoteRequestFormat {
    vote: VoteFormat,
    last_log_id: Option<LogIdFormat>,
    is_transfer: bool,
}

impl Wire for VoteMessage {
    type Format = VoteRequestFormat;

    fn to_format(&self) -> VoteRequestFormat {
        VoteRequestFormat {
            vote: self.vote.to_format(),
            last_log_id: self.last_log_id.to_format(),
            is_transfer: self.is_transfer,
        }
    }

    fn from_format(format: VoteRequestFormat) -> Result<Self, DecodeError> {
        Ok(VoteMessage {
            vote: Wire::from_format(format.vote)?,
            last_log_id: Wire::from_format(format.last_log_id)?,
            is_transfer: format.is_transfer,
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct VoteResponseFormat {
    vote: VoteFormat,
    vote_granted: bool,
    last_log_id: Option<LogIdFormat>,
}

impl Wire for VoteResponse<TypeConfig> {
    type Format = VoteResponseFormat;

    fn to_format(&self) -> VoteResponseFormat {
        VoteResponseFormat {
            vote: self.vote.to_format(),
            vote_granted: self.vote_granted,
            last_log_id: self.last_log_id.to_format(),
        }
    }

    fn from_format(format: VoteResponseFormat) -> Result<Self, DecodeError> {
        Ok(VoteResponse {
            vote: Wire::from_format(format.vote)?,
            vote_granted: format.vote_granted,
            last_log_id: Wire::from_format(format.last_log_id)?,
        })
    }
}

impl Wire for SnapshotResponse<TypeConfig> {
    type Format = VoteFormat;

    fn to_format(&self) -> VoteFormat {
        self.vote.to_format()
    }

    fn from_format(format: VoteFormat) -> Result<Self, DecodeError> {
        Ok(SnapshotResponse { vote: Wire::from_format(format)? })
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct TransferRequestFormat {
    from_leader: VoteFormat,
    to_node: NodeId,
    last_log_id: Option<LogIdFormat>,
}

impl Wire for TransferLeaderRequest<TypeConfig> {
    type Format = TransferRequestFormat;

    fn to_format(&self) -> TransferRequestFormat {
        TransferRequestFormat {
            from_leader: self.from_leader().to_format(),
            to_node: *self.to_node_id(),
            last_log_id: self.last_log_id().map(Wire::to_format),
        }
    }

    fn from_format(format: TransferRequestFormat) -> Result<Self, DecodeError> {
        Ok(TransferLeaderRequest::new(
            Wire::from_format(format.from_leader)?,
            format.to_node,
            Wire::from_format(format.last_log_id)?,
        ))
    }
}

#[derive(Serialize, Deserialize)]
pub(super) enum TransferErrorFormat {
    VoteChanged { expected: VoteFormat, actual: VoteFormat },
    LogNotFlushed { expected: Option<LogIdFormat>, actual: Option<LogIdFormat> },
}

impl Wire for TransferLeaderResponse<TypeConfig> {
    type Format = Result<(), TransferErrorFormat>;

    fn to_format(&self) -> Self::Format {
        match self {
            Ok(()) => Ok(()),
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                Err(TransferErrorFormat::VoteChanged {
                    expected: expected.to_format(),
                    actual: actual.to_format(),
                })
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                Err(TransferErrorFormat::LogNotFlushed {
                    expected: expected.to_format(),
                    actual: actual.to_format(),
                })
            }
        }
    }

    fn from_format(format: Self::Format) -> Result<Self, DecodeError> {
        let err = match format {
            Ok(()) => return Ok(Ok(())),
            Err(TransferErrorFormat::VoteChanged { expected, actual }) => {
                TransferLeaderError::VoteChanged {
                    expected: Wire::from_format(expected)?,
                    actual: Wire::from_format(actual)?,
                }
            }
            Err(TransferErrorFormat::LogNotFlushed { expected, actual }) => {
                TransferLeaderError::LogNotFlushed {
                    expected: Wire::from_format(expected)?,
                    actual: Wire::from_format(actual)?,
                }
            }
        };

        Ok(Err(err))
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use super::*;

    // The encodings of the three values below. Integers are little-endian, and `01` before a
    // value means `Some`.
    const LOG_ID: &str = "0300000000000000 0700000000000000";
    const VOTE: &str = "0300000000000000 01 0200000000000000 01";
    const MEMBERSHIP: &str = "0100000000000000 0100000000000000 0200000000000000 \
        0100000000000000 0200000000000000 \
        0200000000000000 0100000000000000 70 0100000000000000 68 00";

    fn log_id() -> LogId {
        LogId::new_term_index(3, 7)
    }

    fn vote() -> Vote {
        Vote::new_committed(3, 2)
    }

    fn membership() -> Membership<NodeId, Member> {
        let member =
            Member { node: 2, peer_addr: "p".into(), http_addr: "h".into(), zk_addr: None };

        Membership::new(vec![BTreeSet::from([2])], BTreeMap::from([(2, member)])).unwrap()
    }

    /// Checks that `value` has these bytes, given in hexadecimal, and that they decode to it.
    #[track_caller]
    fn assert_bytes<T: Wire + Debug>(value: T, expected: &str) {
        let bytes = encode(&value);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, expected.replace(' ', ""));

        // Not every type of openraft implements `PartialEq`.
        let decoded: T = decode(&bytes).unwrap();
        assert_eq!(format!("{decoded:?}"), format!("{value:?}"));
    }

    #[test]
    fn stored_records_keep_their_released_bytes() {
        assert_bytes(log_id(), LOG_ID);
        assert_bytes(vote(), VOTE);

        let entry = |payload| Entry { log_id: log_id(), payload };
        assert_bytes(entry(EntryPayload::Blank), &format!("{LOG_ID} 00000000"));
        assert_bytes(
            entry(EntryPayload::Normal(EncodedBatch(Bytes::from_static(b"ab")))),
            &format!("{LOG_ID} 01000000 0200000000000000 6162"),
        );
        assert_bytes(
            entry(EntryPayload::Membership(membership())),
            &format!("{LOG_ID} 02000000 {MEMBERSHIP}"),
        );

        assert_bytes(Meta::default(), "00 00 0000000000000000 0000000000000000");
        assert_bytes(
            Meta {
                last_log_id: None,
                membership: StoredMembership::new(Some(log_id()), membership()),
            },
            &format!("00 01 {LOG_ID} {MEMBERSHIP}"),
        );
    }

    #[test]
    fn replication_messages_keep_their_released_bytes() {
        let request = AppendEntriesRequest::<TypeConfig> {
            vote: vote(),
            prev_log_id: None,
            entries: vec![Entry { log_id: log_id(), payload: EntryPayload::Blank }],
            leader_commit: Some(log_id()),
        };
        assert_bytes(request, &format!("{VOTE} 00 0100000000000000 {LOG_ID} 00000000 01 {LOG_ID}"));

        type Response = AppendResponse;
        assert_bytes(Response::Success, "00000000");
        assert_bytes(Response::PartialSuccess(Some(log_id())), &format!("01000000 01 {LOG_ID}"));
        assert_bytes(Response::Conflict, "02000000");
        assert_bytes(Response::HigherVote(vote()), &format!("03000000 {VOTE}"));

        assert_bytes(SnapshotResponse::<TypeConfig> { vote: vote() }, VOTE);
    }

    #[test]
    fn election_messages_keep_their_released_bytes() {
        let last_log_id = Some(log_id());
        assert_bytes(
            VoteMessage::from(VoteRequest {
                vote: vote(),
                last_log_id,
                leadership_transfer_from: Some(vote()),
            }),
            &format!("{VOTE} 01 {LOG_ID} 01"),
        );
        assert_bytes(
            VoteResponse::<TypeConfig> { vote: vote(), vote_granted: false, last_log_id },
            &format!("{VOTE} 00 01 {LOG_ID}"),
        );

        assert_bytes(
            TransferLeaderRequest::<TypeConfig>::new(vote(), 5, last_log_id),
            &format!("{VOTE} 0500000000000000 01 {LOG_ID}"),
        );

        type Response = TransferLeaderResponse<TypeConfig>;
        assert_bytes::<Response>(Ok(()), "00000000");
        assert_bytes::<Response>(
            Err(TransferLeaderError::VoteChanged { expected: vote(), actual: vote() }),
            &format!("01000000 00000000 {VOTE} {VOTE}"),
        );
        assert_bytes::<Response>(
            Err(TransferLeaderError::LogNotFlushed { expected: last_log_id, actual: None }),
            &format!("01000000 01000000 01 {LOG_ID} 00"),
        );
    }
}
