//! Operations on znodes that are used as registers. Each value is a number that is written only
//! once per run, so a read identifies the write that it observed.

use serde::{Deserialize, Serialize};

use super::Op;

/// A register operation and its response.
pub type KvOp = Op<KvCall, KvResponse>;

/// A register request. Keys are znode paths.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KvCall {
    /// Reads a znode linearizably.
    Read {
        /// The path to read.
        key: String,
    },
    /// Reads a znode from the node's local state, which may be stale.
    ReadStale {
        /// The path to read.
        key: String,
    },
    /// Creates a znode.
    Create {
        /// The path to create.
        key: String,
        /// The initial value.
        value: u64,
    },
    /// Sets a znode's data unconditionally.
    Set {
        /// The path to set.
        key: String,
        /// The new value.
        value: u64,
    },
    /// Sets a znode's data if it is at `version`, which the client read together with the value
    /// `from`. Keys that get such requests are never deleted, so a version identifies a value.
    Cas {
        /// The path to set.
        key: String,
        /// The expected version.
        version: i32,
        /// The value at the expected version.
        from: u64,
        /// The new value.
        to: u64,
    },
    /// Deletes a znode.
    Delete {
        /// The path to delete.
        key: String,
    },
    /// Sets several znodes in one transaction.
    SetAll {
        /// The paths and their new values.
        writes: Vec<(String, u64)>,
    },
    /// Reads several znodes from a single state.
    ReadAll {
        /// The paths to read.
        keys: Vec<String>,
    },
}

/// The state of a znode as a read observed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    /// The znode's value.
    pub value: u64,
    /// How many times the znode has been set.
    pub version: i32,
    /// The zxid that created the znode.
    pub czxid: u64,
    /// The zxid that last modified the znode.
    pub mzxid: u64,
}

/// The response to a [`KvCall`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KvResponse {
    /// The result of reading one znode.
    Read {
        /// The zxid of the state that was read.
        zxid: u64,
        /// The znode, or `None` if it did not exist.
        seen: Option<Seen>,
    },
    /// The result of reading several znodes.
    ReadAll {
        /// The zxid of the state that was read.
        zxid: u64,
        /// The znodes, in request order.
        seen: Vec<Option<Seen>>,
    },
    /// A write succeeded.
    Done {
        /// The zxid of the write.
        zxid: u64,
        /// The znode's new version, if it still exists. For a transaction, this is set only if all
        /// its znodes have the same version.
        version: Option<i32>,
    },
    /// The current state did not allow the write. Like a read, this is an observation.
    Refused(Rejection),
}

/// Why the current state did not allow a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rejection {
    /// The znode does not exist.
    NoNode,
    /// The znode already exists.
    NodeExists,
    /// The znode has a different version.
    BadVersion,
}
