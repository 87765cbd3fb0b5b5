//! The store of znodes and sessions.
//!
//! A [`Store`] holds ZooKeeper's data model. Its fields are private to this folder, and it never
//! hands out a mutable znode, so these invariants hold whatever the rest of the tree does:
//!
//! - Every znode except the root has a parent that lists it as a child, and an ephemeral znode is
//!   listed by its session.
//! - The hash, the totals and the indexes match the znodes and sessions.
//! - Each creation, deletion and write emits one event, in the order in which they happen.
//!
//! The store enforces no permissions, versions or limits on znodes. Its callers check those first.
//! They also must not remove a session that has znodes, or change the owner of one. Only
//! `show_past_znode` sets the invariants aside, on a copy that is thrown away.
//!
//! A znode has two fields for other parts, because they belong to its format and its hash: the
//! state of a key, and the last use of a removable folder.
//!
//! The other parts of the tree index znodes by their paths and data, and must learn of each change
//! to those. The store's methods for such changes are therefore private too. They are reached
//! through `change.rs`, the only file here that knows the [`Tree`](super::Tree).
//!
//! | module | task |
//! |---|---|
//! | `znode`, `session` | the two kinds of record |
//! | `edit` | creates, changes and deletes znodes |
//! | `metadata` | changes the stat, the lifetime or the access control list of a znode |
//! | `events` | the events of the current transaction |
//! | `change` | passes the tree's edits to the store, and reports them to the other parts |
//! | `load` | links the znodes of a snapshot |
//! | `digest` | the hashes of znodes and sessions |
//! | `acl_table`, `path_set`, `path_table` | collections |

pub(super) mod acl_table;
mod change;
pub(super) mod digest;
mod edit;
mod events;
pub(super) mod load;
#[cfg(any(test, feature = "testing"))]
pub mod looked_up;
mod metadata;
pub(super) mod path_set;
pub(super) mod path_table;
pub(super) mod session;
pub(super) mod znode;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::identity::ClientNetwork;
use crate::types::{Event, SessionId, TxnTime, ZnodePath, Zxid};

use acl_table::AclTable;
use digest::RecordHash;
use path_table::PathTable;
use session::Session;
use znode::{DeletionTime, Znode};

/// The znodes and sessions at one zxid. Cloning is O(1).
#[derive(Clone)]
pub(super) struct Store {
    znodes: PathTable<Arc<Znode>>,
    acls: AclTable,
    /// Childless container and TTL znodes, ordered by the time at which they can be deleted.
    due: OrdSet<(DeletionTime, ZnodePath)>,
    /// The znodes with much data or many children.
    large: OrdSet<ZnodePath>,
    /// The total size of all paths and data.
    data_bytes: u64,
    /// The number of ephemeral znodes.
    ephemerals: u64,

    sessions: OrdMap<SessionId, Arc<Session>>,
    /// The number of sessions per client network, for sessions whose source address is known.
    sessions_by_network: OrdMap<ClientNetwork, usize>,
    /// The session counter, which supplies the low bits of the most recent session id.
    sessions_opened: u64,
    /// The session limit. This is [`SESSIONS_MAX`](crate::limits::SESSIONS_MAX) except in tests.
    sessions_max: usize,

    zxid: Zxid,
    time: TxnTime,
    /// The sum of the hashes of all znodes and sessions, updated with every change.
    rolling_hash: RecordHash,
    /// The events of the transaction that is being applied.
    events: Vec<Event>,
}

impl Store {
    /// Creates a store with no znodes at all, not even the root.
    pub(super) fn new(sessions_max: usize) -> Store {
        Store {
            znodes: PathTable::default(),
            acls: AclTable::default(),
            due: OrdSet::new(),
            large: OrdSet::new(),
            data_bytes: 0,
            ephemerals: 0,
            sessions: OrdMap::new(),
            sessions_by_network: OrdMap::new(),
            sessions_opened: 0,
            sessions_max,
            zxid: Zxid(0),
            time: TxnTime::default(),
            rolling_hash: RecordHash::default(),
            events: Vec::new(),
        }
    }

    /// Returns the zxid with which changes are stamped.
    pub(super) fn zxid(&self) -> Zxid {
        self.zxid
    }

    /// Moves on to the zxid of the next transaction.
    pub(super) fn advance_zxid(&mut self) {
        self.zxid = self.zxid.next();
    }

    /// Skips ahead to the zxid `to`, unless the store is already past it.
    pub(super) fn raise_zxid(&mut self, to: Zxid) {
        self.zxid = self.zxid.max(to);
    }

    /// Returns the time with which changes are stamped.
    pub(super) fn time(&self) -> TxnTime {
        self.time
    }

    /// Sets the clocks to `time`. The cluster clock never goes backwards.
    pub(super) fn advance_time(&mut self, time: TxnTime) {
        self.time.wall_ms = time.wall_ms;
        self.time.cluster_ms = self.time.cluster_ms.max(time.cluster_ms);
    }

    /// Returns the znode at `path`, if it exists.
    pub(super) fn get(&self, path: &str) -> Option<&Arc<Znode>> {
        #[cfg(any(test, feature = "testing"))]
        looked_up::count();
        self.znodes.get(path)
    }

    /// Returns all znodes by path.
    pub(super) fn znodes(&self) -> &PathTable<Arc<Znode>> {
        &self.znodes
    }

    /// Returns the access control lists that are in use.
    pub(super) fn acls(&self) -> &AclTable {
        &self.acls
    }

    /// Returns the childless container and TTL znodes, by the time at which they can be deleted.
    pub(super) fn due(&self) -> &OrdSet<(DeletionTime, ZnodePath)> {
        &self.due
    }

    /// Returns the znodes with much data or many children.
    pub(super) fn large(&self) -> &OrdSet<ZnodePath> {
        &self.large
    }

    /// Returns the total size of all paths and data.
    pub(super) fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    /// Returns the number of ephemeral znodes.
    pub(super) fn ephemeral_count(&self) -> u64 {
        self.ephemerals
    }

    /// Returns the sum of the hashes of all znodes and sessions.
    pub(super) fn rolling_hash(&self) -> RecordHash {
        self.rolling_hash
    }
}
