//! The replicated state machine.
//!
//! A [`Tree`] is a plain value. [`Tree::apply`] takes one transaction of the log and changes the value. The outcome depends
//! only on the value and the transaction, so two trees that applied the same transactions are equal, on any machine and with
//! any batching.
//!
//! Rules, besides the invariants in ARCHITECTURE.md:
//!
//! - A refusal is a [`Code`] in the answer. Arithmetic on values from outside wraps or saturates.
//! - Every znode but the root has a parent, which lists it. An ephemeral znode has no children and belongs to a live session,
//!   which lists it. Only `change.rs` edits these links and what is derived from them.
//! - A clone is O(1) and never changes. Readers and the snapshot writer keep one while `apply` continues.
//!
//! The tree contains no clock (the transaction carries the time), no liveness of sessions (the leader proposes `Expire`), no
//! watches (it returns events) and no I/O.
//!
//! Differences to ZooKeeper: the deletion of due container and TTL znodes is checked again when it is applied. TTLs use the
//! cluster's clock, not `mtime`. A repeated idempotency key returns the first answer. Data, lists and results have bounds
//! (`limits`), which are checked here too. Closing a session deletes its ephemerals in path order. An access control list
//! cannot contain unknown permissions.

mod apply;
mod change;
mod counter;
mod deregister;
mod digest;
mod due;
#[cfg(test)]
mod guarantees_test;
mod health;
mod hiding;
mod idempotency;
mod instances;
mod key_txn;
mod keys;
mod lists;
mod load;
mod overriding;
mod path_set;
mod path_table;
mod policies;
mod protect;
mod quota;
mod read;
mod registered;
mod restore;
mod secrets;
mod services;
mod sessions;
mod shown;
mod snapshot;
#[cfg(test)]
mod testing;
mod visibility;
mod watch_history;
mod watch_resume;
mod writing;
mod znode;

use std::cmp::Ordering;
use std::sync::Arc;
use std::{fmt, mem};

use imbl::{OrdMap, OrdSet};

use crate::access::Access;
use crate::identity::ClientNetwork;
use crate::limits::{NODE_ID_MAX, SESSIONS_MAX};
use crate::policy::Policies;
use crate::types::{
    Acl, Applied, Code, Data, Event, Failure, Feature, FeatureLevel, NodeId, Origin, Outcome,
    Perms, SessionId, Txn, TxnTime, ZnodePath, Zxid,
};

pub use crate::identity::permits;
pub use crate::policy::verdict::{Fate, ProtectionState};
pub use crate::registry::{Health, is_health_note, noted_at};
pub use idempotency::PRINT_MARK;
pub use load::Loader;
pub use quota::{Quota, QuotaLimits};
#[cfg(any(test, feature = "testing"))]
pub use read::looked_up;
pub use services::{ListState, Lists, Services};
pub use sessions::Session;
pub use shown::{ClientEvent, ClientView};
pub use snapshot::SnapshotWriter;
pub use visibility::Visibility;
pub use watch_resume::ServiceRemovals;
pub use znode::{Lifetime, Znode};

use digest::RecordHash;
use idempotency::Results;
use keys::KeyIndex;
use lists::AclTable;
use path_table::PathTable;
use quota::Quotas;
use watch_history::WatchHistory;
use znode::DeletionTime;

/// The znodes that always exist and cannot be deleted, parents first.
const BUILT_IN: [&str; 4] = ["/", "/zookeeper", CONFIG, "/zookeeper/quota"];
/// Lists the members of the cluster.
const CONFIG: &str = "/zookeeper/config";

/// The replicated state at one zxid. A clone is O(1).
#[derive(Clone)]
pub struct Tree {
    nodes: PathTable<Arc<Znode>>,
    sessions: OrdMap<SessionId, Arc<Session>>,
    /// How many sessions the clients at each address have, as far as it is known. Derived from the sessions.
    sessions_by_site: OrdMap<ClientNetwork, usize>,
    /// For each node, in ascending order: its incarnation and the last accepted sequence number.
    origins: Vec<(NodeId, (u64, u64))>,
    results: Results,
    acls: AclTable,
    /// Derived from the znodes below `/zookeeper/quota` and the subtrees that they limit.
    quotas: Quotas,
    /// Derived from the znodes below `/roost/policies`.
    policies: Policies,
    /// Derived from the znodes below `/roost/access`.
    access: Access,
    /// The number of providers among the children of a path, if there are any. Derived from the ephemeral znodes.
    providers: PathTable<u64>,
    /// Derived from the znodes in service lists.
    services: Services,
    keys: KeyIndex,
    watch_history: WatchHistory,
    /// Childless container and TTL znodes, by the time at which they can be deleted.
    due: OrdSet<(DeletionTime, ZnodePath)>,
    zxid: Zxid,
    /// The replicated rules in use, see [`Feature`].
    level: FeatureLevel,
    /// The number of sessions that were ever opened: the low 56 bits of the latest id.
    sessions_opened: u64,
    /// [`SESSIONS_MAX`], or less in tests.
    sessions_max: usize,
    time: TxnTime,
    /// The sum of the hashes of all records.
    rolling: RecordHash,
    data_bytes: u64,
    ephemerals: u64,
    /// The events of the transaction that is being applied.
    events: Vec<Event>,
}

impl fmt::Debug for Tree {
    /// Prints what identifies a state instead of its million znodes.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (znodes, sessions) = (self.znode_count(), self.session_count());
        write!(
            f,
            "Tree at zxid {}: {znodes} znodes, {sessions} sessions, digest {}",
            self.zxid,
            self.digest()
        )
    }
}

impl Default for Tree {
    fn default() -> Tree {
        Tree::new()
    }
}

impl Tree {
    /// Returns the state before any transaction, with the [`BUILT_IN`] znodes. As in ZooKeeper, their parents do not count them as created,
    /// so `/` starts with cversion -1 and `/zookeeper` with -2.
    pub fn new() -> Tree {
        let mut tree = Tree::empty();
        for path in BUILT_IN {
            let path = ZnodePath::parse(path).expect("the built-in paths are valid");
            let acl = match path.as_str() {
                CONFIG => vec![Acl::everyone(Perms::READ)],
                _ => Vec::new(),
            };
            let acl = lists::intern(&mut tree.acls, acl);
            let data = Some(Data::new(&[]));
            tree.link(&path, Znode { data, acl, ..Znode::default() }, false);
        }
        tree
    }

    /// Like [`Tree::new`], with another limit than [`SESSIONS_MAX`].
    #[cfg(any(test, feature = "testing"))]
    pub fn with_room_for(sessions_max: usize) -> Tree {
        Tree { sessions_max, ..Tree::new() }
    }

    /// Returns the same state at the latest feature level.
    #[cfg(any(test, feature = "testing"))]
    pub fn with_all_features(self) -> Tree {
        let mut tree = Tree { level: crate::types::FEATURE_LEVEL_MAX, ..self };
        tree.follow_level();
        tree
    }

    /// Returns a tree without a root.
    fn empty() -> Tree {
        Tree {
            nodes: PathTable::default(),
            sessions: OrdMap::new(),
            sessions_by_site: OrdMap::new(),
            origins: Vec::new(),
            results: Results::default(),
            acls: AclTable::default(),
            quotas: Quotas::new(),
            policies: Policies::default(),
            access: Access::default(),
            providers: PathTable::default(),
            services: Services::default(),
            keys: KeyIndex::default(),
            watch_history: WatchHistory::default(),
            due: OrdSet::new(),
            zxid: Zxid(0),
            level: 0,
            sessions_opened: 0,
            sessions_max: SESSIONS_MAX,
            time: TxnTime::default(),
            rolling: RecordHash::default(),
            data_bytes: 0,
            ephemerals: 0,
            events: Vec::new(),
        }
    }

    /// Applies one transaction of the log, and returns its outcome. `time` is that of its batch; the cluster clock never goes
    /// back. Transactions of an origin with node 0 are always applied. Cost: O(log n) for each changed znode.
    pub fn apply(&mut self, time: TxnTime, txn: &Txn) -> Outcome {
        if let Some(ignored) = self.ignored(txn.origin) {
            return ignored;
        }
        let Origin { node, incarnation, seq } = txn.origin;
        if (1..=NODE_ID_MAX).contains(&node) {
            self.set_origin(node, (incarnation, seq));
        }
        self.time.wall_ms = match self.has(Feature::TimestampsFollowClock) {
            true => time.wall_ms,
            false => self.time.wall_ms.max(time.wall_ms),
        };
        self.time.cluster_ms = self.time.cluster_ms.max(time.cluster_ms);
        self.zxid = self.zxid.next();
        Outcome::Applied(self.take_up(txn))
    }

    /// Returns why a transaction of this origin has to be ignored. `None` if it is the next one.
    fn ignored(&self, origin: Origin) -> Option<Outcome> {
        if !(1..=NODE_ID_MAX).contains(&origin.node) {
            return None;
        }
        let expected = match self.origin_last(origin.node) {
            None => 1,
            Some((incarnation, last)) => match origin.incarnation.cmp(&incarnation) {
                Ordering::Less => return Some(Outcome::Duplicate),
                Ordering::Equal if origin.seq <= last => return Some(Outcome::Duplicate),
                Ordering::Equal => last.saturating_add(1),
                Ordering::Greater => 1,
            },
        };
        (origin.seq != expected).then_some(Outcome::Gap { expected })
    }

    fn take_up(&mut self, txn: &Txn) -> Applied {
        let zxid = self.zxid;
        let key = txn.idempotency_key.as_deref();
        if let Some((zxid, result)) = key.and_then(|key| self.first_result(txn.session, key)) {
            return Applied { zxid, result: result.clone(), events: Vec::new() };
        }
        if let Err(code) = self.check_request(txn) {
            return Applied { zxid, result: Err(Failure::from(code)), events: Vec::new() };
        }
        // Most transactions have one event. A growing vector would start with room for four, and the ring keeps it.
        self.events = Vec::with_capacity(1);
        let result = self.carry_out(txn);
        self.note_source(txn, &result);
        self.settle_health();
        self.settle_overrides();
        self.settle_hidden_keys();
        if let Some(key) = key {
            self.rolling += self.results.insert(zxid, txn.session, key, &result);
        }
        Applied { zxid, result, events: mem::take(&mut self.events) }
    }

    /// Checks the transaction itself, without its op. The result is not stored for its idempotency key, because nothing was
    /// tried, and the same request can succeed over the right connection.
    fn check_request(&self, txn: &Txn) -> Result<(), Code> {
        let is_valid_key = idempotency::is_valid(txn.idempotency_key.as_deref());
        Code::BadArguments.unless(txn.origin.node <= NODE_ID_MAX && is_valid_key)?;
        self.check_session(txn.session, txn.owner)
    }
}
