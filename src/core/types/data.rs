use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{AclList, KeyTransition, SessionId, ZnodePath, Zxid, table};

/// The bytes of a znode. A clone is O(1). Absent data (`None`) are not the same as empty data.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Data(Arc<[u8]>);

impl Data {
    /// Copies the bytes.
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

/// Only from formats whose bytes can be borrowed.
impl<'de> Deserialize<'de> for Data {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Data, D::Error> {
        <&[u8]>::deserialize(deserializer).map(Data::new)
    }
}

/// The eleven fields that clients see of a znode. Source: zookeeper.jute `Stat`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stat {
    /// Transaction that created the znode.
    pub czxid: Zxid,
    /// Transaction that last changed its data.
    pub mzxid: Zxid,
    /// When it was created, ms of wall clock since 1970 as the leader read it.
    pub ctime_ms: u64,
    /// When its data last changed, same unit.
    pub mtime_ms: u64,
    /// Changes of the data since creation.
    pub version: i32,
    /// Children created plus children deleted.
    pub cversion: i32,
    /// Changes of the access control list.
    pub aversion: i32,
    /// Session that owns the znode when it is ephemeral, else [`SessionId::NONE`].
    pub ephemeral_owner: SessionId,
    /// Bytes of data; 0 for null data.
    pub data_length: u32,
    /// Direct children.
    pub num_children: u32,
    /// Transaction that last created or deleted a child.
    pub pzxid: Zxid,
}

table! {
    /// What a watch of ZooKeeper reports about its path.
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

    /// Returns ZooKeeper's number.
    pub fn number(self) -> i32;
}

/// What happened to a znode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EventKind {
    /// It came into being.
    Created,
    /// It is gone.
    Deleted,
    /// Its data was set.
    DataChanged,
}

/// One change of one znode, as applied. A change of a parent's child list is implied by `Created` and `Deleted`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// What happened.
    pub kind: EventKind,
    /// To which znode.
    pub path: ZnodePath,
    /// The data after the change; before it for `Deleted`.
    pub data: Option<Data>,
    /// The stat after the change; before it for `Deleted`.
    pub stat: Stat,
    /// The access control list of the znode, before the change for `Deleted`: who may not read it may not hear of it.
    pub acl: AclList,
    /// That of its parent, its own for the root: decides who may hear that the list of children has changed.
    pub parent_acl: AclList,
    /// For `Deleted`: the owner fell silent. Otherwise it left, or somebody removed the znode.
    pub is_silent: bool,
    /// For a changed [key](super::KEYS) or health note: its data and stat before the change.
    pub former: Option<Box<(Option<Data>, Stat)>>,
    /// For a key whose state is not the default: that state before and after the change.
    pub key_states: Option<Box<KeyTransition>>,
}
