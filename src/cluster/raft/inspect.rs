//! Reads the log and records of a stopped node, for `roost dump` and `roost backup --offline`.

use std::io;

use bytes::Bytes;
use openraft::Membership;
use openraft::entry::EntryPayload;

use roost_core::tree::Tree;
use roost_core::types::{Member, NodeId};

use super::log_store::{committed, decode_entry};
use super::snapshot::{Meta, load};
use crate::storage::{LogEntry, Recovered, SnapshotStore};

/// The content of a log entry on a stopped node.
#[derive(Clone, Debug)]
pub enum Content {
    /// A no-op entry, which every leader appends at the start of its term.
    Blank,
    /// A membership change: its description and its voters.
    Membership(String, Vec<Member>),
    /// A [batch](roost_core::batch) of transactions.
    Batch(Bytes),
}

/// Why the log of a stopped node could not be read.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// A log entry could not be decoded.
    #[error("log entry {index}: {cause}")]
    Entry {
        /// The entry's index.
        index: u64,
        /// What is wrong with the entry.
        cause: io::Error,
    },

    /// The stored commit index could not be decoded, as the message describes.
    #[error("{0}")]
    CommitIndex(String),
}

/// Decodes a stored entry into its term and content.
pub fn inspect_entry(entry: &LogEntry) -> Result<(u64, Content), InspectError> {
    let decoded = decode_entry(&entry.bytes)
        .map_err(|cause| InspectError::Entry { index: entry.index, cause })?;
    let content = match decoded.payload {
        EntryPayload::Blank => Content::Blank,
        EntryPayload::Membership(membership) => {
            Content::Membership(membership.to_string(), voters(&membership))
        }
        EntryPayload::Normal(batch) => Content::Batch(batch.0),
    };
    Ok((decoded.log_id.committed_leader_id().term, content))
}

fn voters(membership: &Membership<NodeId, Member>) -> Vec<Member> {
    let ids = membership.voter_ids();
    ids.filter_map(|id| membership.get_node(&id).cloned()).collect()
}

/// Returns the last index that a stopped node knew to be committed. Its snapshot may be newer.
pub fn inspect_committed(recovered: &Recovered) -> Result<Option<u64>, InspectError> {
    let committed = committed(recovered).map_err(InspectError::CommitIndex)?;
    Ok(committed.map(|id| id.index))
}

/// A stopped node's tree, the term and index of the last entry applied to it, and the voters.
pub type StoppedState = (Tree, Option<(u64, u64)>, Vec<Member>);

/// Loads the newest snapshot of a stopped node, or an empty state if it has none.
pub fn inspect_snapshot(recovered: &Recovered, store: &SnapshotStore) -> io::Result<StoppedState> {
    let Some(pointer) = recovered.snapshot()? else { return Ok((Tree::new(), None, Vec::new())) };
    let Meta { last_log_id, membership } = Meta::decode(&pointer)?;
    let last = last_log_id.map(|id| (id.committed_leader_id().term, id.index));
    Ok((load(&store.pin(pointer)?)?, last, voters(membership.membership())))
}
