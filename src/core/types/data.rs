use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{AclList, KeyTransition, SessionId, ZnodePath, Zxid, table};

/// The contents of a znode. Cloning is O(1). Null data (`None`) is distinct from empty data.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Data(Arc<[u8]>);

impl Data {
    /// Copies `bytes` into a new shared buffer.
    pub fn new(bytes: &[u8]) -> Data {
        Data(Arc::from(bytes))
    }
}

impl Deref for Data {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Borrow<[u8]> for Data {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl AsRef<[u8]> for Data {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "b\"{}\"", self.escape_ascii())
    }
}

impl Serialize for Data {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self)
    }
}

/// Works only with formats that can lend their bytes to the deserializer.
impl<'de> Deserialize<'de> for Data {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Data, D::Error> {
        <&[u8]>::deserialize(deserializer).map(Data::new)
    }
}

/// The metadata of a znode as clients see it. Matches `Stat` in `zookeeper.jute`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stat {
    /// The transaction that created the znode.
    pub czxid: Zxid,
    /// The transaction that last changed the data.
    pub mzxid: Zxid,
    /// The creation time in milliseconds since the Unix epoch, by the leader's wall clock.
    pub ctime_ms: u64,
    /// The time of the last data change, in the same unit as `ctime_ms`.
    pub mtime_ms: u64,
    /// The number of data changes since the znode was created.
    pub version: i32,
    /// The number of children created plus the number of children deleted.
    pub cversion: i32,
    /// The number of changes to the access control list.
    pub aversion: i32,
    /// The session that owns an ephemeral znode, or [`SessionId::NONE`] for other znodes.
    pub ephemeral_owner: SessionId,
    /// The length of the data in bytes, or 0 for null data.
    pub data_length: u32,
    /// The number of direct children.
    pub num_children: u32,
    /// The transaction that last created or deleted a child.
    pub pzxid: Zxid,
}

table! {
    /// The type of event that a ZooKeeper watch reports for its path.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum EventType {
        /// The znode was created.
        NodeCreated = 1,
        /// The znode was deleted.
        NodeDeleted = 2,
        /// The data of the znode was set.
        NodeDataChanged = 3,
        /// A child of the znode was created or deleted.
        NodeChildrenChanged = 4,
    }

    /// Returns the number that identifies the event type in the ZooKeeper protocol.
    pub fn number(self) -> i32;
}

/// What happened to a znode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EventKind {
    /// The znode was created.
    Created,
    /// The znode was deleted.
    Deleted,
    /// The znode's data was set.
    DataChanged,
}

/// An applied change to a single znode. There is no separate event for the parent's list of
/// children, because `Created` and `Deleted` imply that change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The kind of change.
    pub kind: EventKind,
    /// The znode that changed.
    pub path: ZnodePath,
    /// The data after the change. For `Deleted`, the last data that the znode had.
    pub data: Option<Data>,
    /// The stat after the change. For `Deleted`, the last stat that the znode had.
    pub stat: Stat,
    /// The znode's access control list (for `Deleted`, its last one). Only clients that may read
    /// the znode are notified.
    pub acl: AclList,
    /// The parent's access control list, or the root's own. It decides who is notified that the
    /// list of children changed.
    pub parent_acl: AclList,
    /// For `Deleted`: true if the znode was removed because its owner stopped sending heartbeats,
    /// false if the owner left or a client deleted the znode.
    pub is_silent: bool,
    /// The data and stat before the change. Set only for the update of a [key](super::KEYS), a
    /// health record, a registration that may have health checks, or an entry of a list that is not
    /// named `providers`.
    pub former: Option<Box<(Option<Data>, Stat)>>,
    /// The key's state before and after the change. `None` if both are the default state.
    pub key_states: Option<Box<KeyTransition>>,
}
