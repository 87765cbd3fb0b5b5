//! Backup files, which hold the entire replicated state at one zxid.
//!
//! A file starts with `roost-b` and a one-byte format version, followed by a sequence of parts.
//! Each part consists of a kind byte, a little-endian u32 length, the content, and a CRC-32 of the
//! whole file up to that point. The running checksum detects parts that were modified, dropped or
//! reordered.
//!
//! | kind | content |
//! |---|---|
//! | 1 | [`Head`] as JSON; the first part |
//! | 2 | the number of znodes written so far, as a little-endian u64, and the next chunk of a [snapshot](roost_core::tree::SnapshotWriter), compressed with LZ4 |
//! | 3 | empty; the last part |
//!
//! This module converts between a tree and these bytes. It does no I/O.

pub mod age;
mod read;
mod write;

use serde::{Deserialize, Serialize};

use roost_core::tree::Tree;
use roost_core::types::Member;

pub use read::{BackupError, Part, Reader, Restorer};
pub use write::Writer;

/// The first bytes of a backup file. The format version follows.
pub const MAGIC: [u8; 7] = *b"roost-b";
const FORMAT: u8 = 1;

const HEAD: u8 = 1;
const DATA: u8 = 2;
const END: u8 = 3;

/// The metadata of a backup. Later versions may add fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The version of roost that wrote the backup.
    pub version: String,
    /// The cluster id as 32 hex digits, or `None` if the node was not part of a cluster.
    pub cluster_id: Option<String>,
    /// The zxid of the last transaction in the backup.
    pub zxid: u64,
    /// The time of that transaction on the leader's clock, in milliseconds since the Unix epoch.
    pub last_write_ms: u64,
    /// The digest of the state, as 16 hex digits.
    pub digest: String,
    /// The number of znodes.
    pub znodes: u64,
    /// The number of sessions.
    pub sessions: u64,
    /// The end of the log, if the backup was taken from the data directory of a stopped node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<LogEnd>,
    /// Whether secrets were omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub plain: bool,
    /// The voters of the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub voters: Vec<Member>,
}

/// The last entry in the log of a stopped node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    /// The entry's term.
    pub term: u64,
    /// The entry's index.
    pub index: u64,
    /// The number of trailing entries that are not known to be committed.
    pub uncommitted: u64,
}

impl Head {
    /// Builds the metadata for a backup of `tree`.
    pub fn from_tree(tree: &Tree, cluster_id: Option<u128>, log: Option<LogEnd>) -> Head {
        Head {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster_id: cluster_id.map(|id| format!("{id:032x}")),
            zxid: tree.zxid().0,
            last_write_ms: tree.wall_ms(),
            digest: tree.digest().to_string(),
            znodes: tree.znode_count() as u64,
            sessions: tree.session_count() as u64,
            log,
            plain: false,
            voters: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests;
