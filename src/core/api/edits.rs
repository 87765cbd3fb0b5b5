use serde::{Deserialize, Serialize};

use super::Encoding;
use super::znodes::encode_data;

/// The recent changes to the values of znodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Edits {
    /// The edits, most recent first.
    pub edits: Vec<Edit>,
    /// The time since which this node has a complete record of edits, in ms since the Unix epoch.
    /// The edits of high-volume writers are forgotten sooner.
    pub since_ms: u64,
    /// The zxid of the responding node's state.
    pub zxid: u64,
}

/// A change to the value of a znode, an etcd or Consul key, or a Nacos configuration entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Edit {
    /// The zxid of the change. To revert the change, pass it to `POST /v1/undo`.
    pub zxid: u64,
    /// When the change happened, in ms since the Unix epoch.
    pub at_ms: u64,
    /// The znode's path.
    pub path: String,
    /// `create`, `set` or `delete`.
    pub op: String,
    /// Who made the change: a user name, or else an identity such as `ip:10.0.0.7`.
    pub by: String,
    /// The reason given for the change.
    pub reason: Option<String>,
    /// The value after the change. Null if the znode was deleted, or with `data=false`.
    pub value: Option<EditValue>,
    /// The value before the change. Null if the znode was created, or with `data=false`.
    pub previous: Option<EditValue>,
}

/// The result of a purge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Purged {
    /// Whether the name matches anything that exists, or whose change the node remembers. If not,
    /// the name is probably wrong. The purge is applied in either case.
    pub matched: bool,
    /// The zxid of the purge.
    pub zxid: u64,
}

/// One version of a znode's value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct EditValue {
    /// The value. Null data is returned as an empty string.
    pub data: String,
    /// The encoding of `data`.
    pub encoding: Encoding,
}

impl EditValue {
    /// Encodes `bytes` as text if possible, and as base64 otherwise.
    pub fn from_bytes(bytes: &[u8]) -> EditValue {
        let (data, encoding) = encode_data(bytes);
        EditValue { data: data.into_owned(), encoding }
    }
}
