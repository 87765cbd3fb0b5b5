use serde::{Deserialize, Serialize};

use super::{Payload, Stat};

/// An event in a watch stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum WatchEvent {
    /// The full state, sent at the start of the stream and after each reset.
    Snapshot(Snapshot),
    /// The changes made by one transaction.
    Change(Change),
    /// Some changes were skipped. A snapshot follows.
    Reset(Reset),
    /// The client has received all changes up to `zxid`.
    Progress {
        /// The zxid that the stream has reached.
        zxid: u64,
    },
}

/// The current state of all watched paths.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Snapshot {
    /// The zxid of the state.
    pub zxid: u64,
    /// One entry for each watch.
    pub watches: Vec<WatchState>,
}

/// The current state of one watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema), schema(as = Watched))]
pub struct WatchState {
    /// `data`, `children`, `children_data` or `subtree`.
    pub kind: String,
    /// The watched path.
    pub path: String,
    /// Whether a znode exists at this path.
    pub exists: bool,
    /// The znodes that the watch covers.
    #[serde(default)]
    pub znodes: Vec<WatchedZnode>,
}

/// A znode in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct WatchedZnode {
    /// The znode's path.
    pub path: String,
    /// The znode's data. Omitted for `children` watches.
    #[serde(flatten)]
    pub payload: Payload,
    /// The znode's metadata.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stat: Option<Stat>,
}

/// The changes made by one transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Change {
    /// The zxid of the transaction.
    pub zxid: u64,
    /// The changes, in order.
    pub changes: Vec<ZnodeChange>,
}

/// A change to a single znode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema), schema(as = Event))]
pub struct ZnodeChange {
    /// The kind of change.
    pub kind: ChangeKind,
    /// The path of the znode.
    pub path: String,
    /// The data after the change. Omitted for deletions and for `children` watches.
    #[serde(flatten)]
    pub payload: Payload,
    /// The metadata after the change. Omitted for deletions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stat: Option<Stat>,
}

/// The kind of change made to a znode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the names say it")]
pub enum ChangeKind {
    Created,
    Changed,
    Deleted,
}

/// See [`WatchEvent::Reset`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reset {
    /// The snapshot that follows is at this zxid or a later one.
    pub zxid: u64,
    /// `too_old`, `not_reached` or `skipped`.
    pub reason: String,
}
