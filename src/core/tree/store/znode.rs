use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::path_set::PathSet;
use crate::limits::{DATA_BYTES_MAX, ZK_FRAME_BYTES_DEFAULT};
use crate::types::{AclList, Data, KeyState, SessionId, Stat, ZnodePath, Zxid};

/// How long a znode lives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lifetime {
    /// The znode lives until it is deleted.
    #[default]
    Persistent,
    /// The znode lives until the given session ends.
    Ephemeral(SessionId),
    /// The znode lives until it has lost its last child and stayed empty for a grace period.
    Container,
    /// The znode lives until it has been childless and unmodified for longer than `ttl_ms`.
    Ttl {
        /// The time to live.
        ttl_ms: u64,
        /// The cluster time of the last change to the data.
        renewed_ms: u64,
    },
    /// The znode is a folder that roost created to hold registrations. It lives until it is
    /// deleted, which the leader does once it has been abandoned. Clients see it as persistent.
    Folder {
        /// The cluster time at which the folder was created, or last lost an entry.
        used_ms: u64,
    },
}

/// A node of the tree. Most znodes have no children, so the fields that only parents need are boxed
/// separately.
#[derive(Clone, Debug, Default)]
pub struct Znode {
    pub(in crate::tree) data: Option<Data>,
    pub(in crate::tree) acl: AclList,
    pub(in crate::tree) czxid: Zxid,
    pub(in crate::tree) mzxid: Zxid,
    pub(in crate::tree) ctime_ms: u64,
    pub(in crate::tree) mtime_ms: u64,
    pub(in crate::tree) version: i32,
    pub(in crate::tree) aversion: i32,
    pub(in crate::tree) lifetime: Lifetime,
    /// `None` until the znode gets its first child.
    pub(in crate::tree) child_state: Option<Box<ChildState>>,
    /// `None` unless the znode is a key that was created conditionally or has been hidden.
    pub(in crate::tree) key_state: Option<Arc<KeyState>>,
}

/// The state of a znode that has or once had children.
#[derive(Clone, Debug)]
pub(in crate::tree) struct ChildState {
    /// The last transaction that created or deleted a child.
    pub(in crate::tree) pzxid: Zxid,
    /// The wrapping count of all children ever created. It supplies the numbers of sequential
    /// children, and `cversion` is derived from it.
    pub(in crate::tree) created: i32,
    pub(super) children: PathSet,
    /// The cluster time at which the znode last lost a child, or the time of the snapshot that it
    /// was loaded from. Replicas may differ in this field.
    pub(in crate::tree) last_removal_ms: u64,
}

/// The snapshot representation of a znode. It omits the children, which have their own records.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Znode")]
pub(in crate::tree) struct Recorded {
    data: Option<Data>,
    acl: AclList,
    czxid: Zxid,
    mzxid: Zxid,
    #[serde(getter = "Znode::pzxid")]
    pzxid: Zxid,
    ctime_ms: u64,
    mtime_ms: u64,
    version: i32,
    aversion: i32,
    #[serde(getter = "Znode::created")]
    created: i32,
    lifetime: Lifetime,
}

impl From<Recorded> for Znode {
    fn from(recorded: Recorded) -> Znode {
        let Recorded { czxid, pzxid, created, .. } = recorded;
        let was_parent = created != 0 || pzxid != czxid;
        Znode {
            data: recorded.data,
            acl: recorded.acl,
            czxid,
            mzxid: recorded.mzxid,
            ctime_ms: recorded.ctime_ms,
            mtime_ms: recorded.mtime_ms,
            version: recorded.version,
            aversion: recorded.aversion,
            lifetime: recorded.lifetime,
            child_state: was_parent.then(|| Box::new(ChildState::new(pzxid, created))),
            // The key state has its own snapshot record.
            key_state: None,
        }
    }
}

impl PartialEq for Znode {
    /// Compares two states of the same znode in O(1). They differ if a transaction has changed the
    /// znode or its list of children in between.
    ///
    /// Raising the sequence counter does not count as a change. This comparison only serves
    /// `Tree::changed_since`, whose callers index instances and never read counters.
    fn eq(&self, other: &Znode) -> bool {
        let revisions = |znode: &Znode| {
            (znode.czxid, znode.mzxid, znode.version, znode.aversion, znode.pzxid())
        };
        revisions(self) == revisions(other)
    }
}

impl Eq for Znode {}

impl ChildState {
    fn new(pzxid: Zxid, created: i32) -> ChildState {
        ChildState { pzxid, created, children: PathSet::default(), last_removal_ms: 0 }
    }
}

impl Znode {
    /// Returns the data. `None` is distinct from empty data.
    pub fn data(&self) -> Option<&Data> {
        self.data.as_ref()
    }

    /// Returns the data as bytes.
    pub fn bytes(&self) -> Option<&[u8]> {
        self.data.as_deref()
    }

    /// Returns the length of the data, or 0 for null data.
    pub fn data_len(&self) -> usize {
        self.bytes().map_or(0, <[u8]>::len)
    }

    /// Returns the access control list. An empty list allows everything.
    pub fn acl(&self) -> &AclList {
        &self.acl
    }

    /// Returns how long the znode lives.
    pub fn lifetime(&self) -> Lifetime {
        self.lifetime
    }

    /// Returns the session that owns the znode, or `None` if the znode is not ephemeral.
    pub fn ephemeral_owner(&self) -> Option<SessionId> {
        match self.lifetime {
            Lifetime::Ephemeral(session) => Some(session),
            _ => None,
        }
    }

    /// Returns the state of a key. Other znodes have the default state.
    pub fn key_state(&self) -> KeyState {
        self.key_state.as_deref().copied().unwrap_or_default()
    }

    /// Returns the stat, in which `cversion` counts both creations and deletions of children.
    /// Follows ZooKeeper's `DataNode.copyStat`.
    pub fn stat(&self) -> Stat {
        let num_children = self.num_children() as u32;
        Stat {
            czxid: self.czxid,
            mzxid: self.mzxid,
            ctime_ms: self.ctime_ms,
            mtime_ms: self.mtime_ms,
            version: self.version,
            cversion: self.created().wrapping_mul(2).wrapping_sub(num_children as i32),
            aversion: self.aversion,
            ephemeral_owner: self.ephemeral_owner().unwrap_or(SessionId::NONE),
            data_length: self.data_len() as u32,
            num_children,
            pzxid: self.pzxid(),
        }
    }

    /// Iterates over the paths of the children in name order. Use [`ZnodePath::name`] to get their
    /// names.
    pub fn children(&self) -> impl Iterator<Item = &ZnodePath> {
        self.child_state.iter().flat_map(|child_state| child_state.children.iter())
    }

    /// Like [`Znode::children`], but starts after `path`, which need not exist. Finding the first
    /// child takes O(log n).
    pub fn children_after(&self, path: &str) -> impl Iterator<Item = &ZnodePath> {
        self.child_state.iter().flat_map(move |child_state| child_state.children.iter_after(path))
    }

    /// Returns the number of children.
    pub fn num_children(&self) -> usize {
        self.child_state.as_ref().map_or(0, |child_state| child_state.children.len())
    }

    /// Returns the zxid at which a child was last created or deleted, or the znode's own creation
    /// zxid if that never happened.
    pub(in crate::tree) fn pzxid(&self) -> Zxid {
        self.child_state.as_ref().map_or(self.czxid, |child_state| child_state.pzxid)
    }

    /// Returns the wrapping count of all children ever created.
    pub(in crate::tree) fn created(&self) -> i32 {
        self.child_state.as_ref().map_or(0, |child_state| child_state.created)
    }

    /// Returns the child state for modification, allocating it on first use.
    pub(super) fn child_state_mut(&mut self) -> &mut ChildState {
        let pzxid = self.czxid;
        self.child_state.get_or_insert_with(|| Box::new(ChildState::new(pzxid, 0)))
    }

    /// Returns whether the znode has enough children for their names to fill a ZooKeeper response.
    pub(crate) fn has_many_children(&self) -> bool {
        self.num_children() >= ZK_FRAME_BYTES_DEFAULT / 1_024
    }

    pub(super) fn is_large(&self) -> bool {
        self.data_len() >= DATA_BYTES_MAX / 2 || self.has_many_children()
    }

    /// If this znode is one of roost's folders, records that it has lost `child` at `now_ms`.
    pub(super) fn record_folder_use(&mut self, child: &Znode, now_ms: u64) {
        let Lifetime::Folder { used_ms } = &mut self.lifetime else { return };

        // Removing an empty folder is not a use. Otherwise, a namespace would be kept for a second
        // retention time after its last service.
        let child_used_ms = match child.lifetime {
            Lifetime::Folder { used_ms } => used_ms,
            _ => now_ms,
        };
        *used_ms = child_used_ms.max(*used_ms);
    }

    /// Returns when the znode can be deleted, or `None` if time alone will not make it due.
    pub(in crate::tree) fn due(&self) -> Option<DeletionTime> {
        match (self.lifetime, &self.child_state) {
            _ if self.num_children() > 0 => None,
            (Lifetime::Container, Some(child_state)) if child_state.created != 0 => {
                Some(DeletionTime::Emptied(child_state.last_removal_ms))
            }
            (Lifetime::Ttl { ttl_ms, renewed_ms }, _) => {
                Some(DeletionTime::At(renewed_ms.saturating_add(ttl_ms).saturating_add(1)))
            }
            _ => None,
        }
    }
}

/// The time at which a znode can be deleted, by the cluster clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::tree) enum DeletionTime {
    /// A container lost its last child at this time, and is due after a grace period that is part
    /// of the leader's configuration.
    Emptied(u64),
    /// A TTL znode is due at this time.
    At(u64),
}

impl DeletionTime {
    /// Returns the due time, given a grace period of `container_empty_ms` for empty containers.
    pub(in crate::tree) fn at_ms(self, container_empty_ms: u64) -> u64 {
        match self {
            DeletionTime::Emptied(since_ms) => since_ms.saturating_add(container_empty_ms),
            DeletionTime::At(ms) => ms,
        }
    }
}

/// Returns the version after `version`. Skips -1 when wrapping around, because clients use -1 to
/// mean "any version".
pub(super) fn next_version(version: i32) -> i32 {
    match version.wrapping_add(1) {
        -1 => 0,
        next => next,
    }
}
