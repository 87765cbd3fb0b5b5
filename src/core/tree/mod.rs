//! The replicated state machine.
//!
//! A [`Tree`] is a plain value, and [`Tree::apply`] updates it with one transaction from the log.
//! The outcome depends only on the tree and the transaction, so two trees that have applied the
//! same transactions are equal, on any machine and regardless of batching.
//!
//! # What the tree stores
//!
//! The data model is ZooKeeper's: znodes and sessions. The other features store their data in
//! znodes too, so they share its watches, access control and snapshots.
//!
//! - *Instances* are the znodes that a layout recognizes as registrations. What the cluster finds
//!   out about an instance is in its health record under `/roost/health`.
//! - *Overrides* and drains are written into the data of an instance, where every framework sees
//!   them. An effect record under `/roost/effects` keeps the instance's own values.
//! - *Hiding* makes an instance look deleted to clients whose protocol cannot say "do not call this
//!   one". Its znode stays.
//! - *Folders* are the parents that roost creates for a registration. They are marked, so that the
//!   leader can remove them once their service is abandoned.
//! - *Imports* are read-only znodes from linked sites: copies and failover instances.
//! - *etcd's keys* are znodes under `/etcd`. A lease is a session, and a revision is a zxid.
//! - *Consul's keys and sessions* are znodes under `/consul`. A lock is an ephemeral child of its
//!   key.
//!
//! # Who owns what
//!
//! [`Tree`] puts several parts together. The store has the znodes and sessions, and knows nothing
//! of the others. Most of those are indexes, which are rebuilt when a snapshot is loaded. Each
//! part's fields are private to its file or folder.
//!
//! To follow ZooKeeper's ops, read `apply.rs`, `create.rs`, `sessions.rs` and `store/`. `hooks.rs`
//! lists every point at which the other parts join them.
//!
//! | module | task |
//! |---|---|
//! | `apply`, `create`, `sessions` | check and execute ZooKeeper's ops |
//! | `store/` | the znodes and sessions, with their links, hashes and events |
//! | `hooks` | the calls from those modules to all the others |
//! | `read` | looks up znodes and sessions |
//! | `origins` | the last transaction from each node |
//! | `digest` | the hash with which nodes compare their states |
//! | `idempotency` | the stored results for retried requests |
//! | `guards` | the conditions that keep a late transaction from undoing newer ones |
//! | `migration` | raises the zxid and versions past those of another registry |
//! | `policies`, `mode` | the parsed policies, and the defaults where none applies |
//! | `znodes/` | sequence counters, TTLs, quotas and sizes |
//! | `permissions/` | what a client may see, now and in the history |
//! | `discovery/` | instances, health, removal protection, overrides, hiding and folders |
//! | `etcd/` | keys, leases, transactions, and the history for resumed watches |
//! | `consul/` | keys, sessions, locks, and ties to health checks |
//! | `sites/` | imports and evacuations |
//! | `snapshot/` | snapshots, and restoring a backup |
//! | `legacy` | the rules of earlier feature levels |
//!
//! # How a transaction is applied
//!
//! [`Tree::apply`] ignores a transaction that is out of sequence. Otherwise it advances the clocks
//! and the zxid, and either returns the stored result of a retried request, or checks the guards
//! and the session, and executes the op.
//!
//! Five passes then apply the consequences at the same zxid, so that no client sees a change
//! without them. [`Tree::after_op`] lists them, and explains their order.
//!
//! # Invariants
//!
//! In addition to the invariants in ARCHITECTURE.md, these rules hold:
//!
//! - A rejection is reported as a [`Code`](crate::types::Code) in the result. Arithmetic on
//!   untrusted values wraps or saturates.
//! - Every znode except the root has a parent that lists it as a child. An ephemeral znode has no
//!   children and belongs to a live session that lists it. Only the store can edit these links.
//! - A clone is O(1) and is unaffected by later transactions. Readers and the snapshot writer work
//!   on a clone while `apply` continues.
//!
//! The tree does no I/O. It has no clock (each batch carries the time), does not track session
//! liveness (the leader proposes `Expire`) and has no watches (it returns events).
//!
//! # Differences from ZooKeeper
//!
//! - Whether a container or TTL znode is due is checked again when its deletion is applied.
//! - A container becomes persistent when a kazoo client uses it as a lock.
//! - TTLs are based on the cluster clock instead of `mtime`.
//! - A repeated idempotency key returns the original result.
//! - Data, lists and results have size limits (see `limits`), which the tree enforces too.
//! - Closing a session deletes its ephemeral znodes in path order.
//! - An access control list cannot contain unknown permissions.

mod apply;
mod consul;
mod create;
mod digest;
mod discovery;
mod etcd;
mod guards;
mod hooks;
mod idempotency;
mod legacy;
mod migration;
mod mode;
mod origins;
mod permissions;
mod policies;
mod read;
mod sessions;
mod sites;
mod snapshot;
mod store;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod znodes;

use std::fmt;
use std::sync::Arc;

use crate::limits::SESSIONS_MAX;
use crate::types::{Acl, FeatureLevel, Perms, ZnodePath};

pub use crate::identity::permits;
pub use crate::policy::verdict::{ExpiryDecision, ProtectionState};
pub use crate::registry::{Health, health_record_target, is_health_path};
pub use discovery::client_view::{ClientEvent, ClientView};
pub use discovery::folders::{EmptyFolder, FolderOwner};
pub use discovery::patterns::MissedList;
pub use discovery::restarts::drained_client;
pub use discovery::services::{ListState, Lists, Services};
pub use discovery::textbook::is_unlisted_without_owner;
pub use discovery::view_changes::{indirect_entry_events, may_have_switched_view};
pub use etcd::watch_resume::ServiceRemovals;
pub use guards::Guard;
#[cfg(any(test, feature = "testing"))]
pub use idempotency::limit_stored_results;
pub use idempotency::{
    FINGERPRINT_SEPARATOR, ResultHorizon, response_suffix, split_response_suffix, stored_response,
};
pub use mode::ModeImpact;
pub use permissions::past::{PastValue, Replay};
pub use permissions::visibility::Visibility;
pub use permissions::withheld::notified_until;
pub use snapshot::load::{Loader, SnapshotError};
pub use snapshot::write::SnapshotWriter;
#[cfg(any(test, feature = "testing"))]
pub use store::looked_up;
pub use store::session::Session;
pub use store::znode::{Lifetime, Znode};
pub use znodes::quota::{Quota, QuotaLimits};
pub use znodes::size::WritePriority;

use consul::index::ConsulIndex;
use discovery::index::RegistryIndex;
use etcd::keys::KeyIndex;
use etcd::watch_history::WatchHistory;
use idempotency::Results;
use mode::Settings;
use origins::Origins;
use permissions::changes::PermissionChanges;
use permissions::lifted::LiftedPolicies;
use policies::ParsedRules;
use sites::withdrawals::Withdrawals;
use store::Store;
use znodes::quota::Quotas;

/// The znodes that always exist and cannot be deleted, parents first.
const BUILT_IN: [&str; 4] = ["/", "/zookeeper", CONFIG, "/zookeeper/quota"];
/// The znode that lists the members of the cluster.
const CONFIG: &str = "/zookeeper/config";

/// The replicated state at one zxid. Cloning is O(1).
#[derive(Clone)]
pub struct Tree {
    /// The znodes and sessions.
    store: Store,
    /// The last accepted transaction from each node.
    origins: Origins,
    /// The stored results of transactions with idempotency keys.
    results: Results,
    /// The active feature level. See [`Feature`](crate::types::Feature).
    level: FeatureLevel,
    settings: Settings,

    quotas: Quotas,
    rules: ParsedRules,
    permission_changes: PermissionChanges,
    lifted_policies: Arc<LiftedPolicies>,

    registry: RegistryIndex,
    /// The index of etcd's keys.
    keys: KeyIndex,
    /// What etcd's resumed watches need to know about the past. Permissions and Consul's locks
    /// keep tables here too.
    watch_history: WatchHistory,
    consul: ConsulIndex,
    /// The lists that the evacuation of a site has withdrawn.
    withdrawals: Withdrawals,
}

impl fmt::Debug for Tree {
    /// Prints a summary that identifies the state, because a tree can hold millions of znodes.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let znodes = self.znode_count();
        let sessions = self.session_count();
        write!(
            f,
            "Tree at zxid {}: {znodes} znodes, {sessions} sessions, digest {}",
            self.zxid(),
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
    /// Creates the initial state, which contains only the [`BUILT_IN`] znodes.
    ///
    /// As in ZooKeeper, their parents do not count them as created, so `/` starts with cversion -1
    /// and `/zookeeper` with -2.
    pub fn new() -> Tree {
        Tree::initial(SESSIONS_MAX)
    }

    /// Like [`Tree::new`], but with a session limit other than [`SESSIONS_MAX`].
    #[cfg(any(test, feature = "testing"))]
    pub fn with_session_limit(sessions_max: usize) -> Tree {
        Tree::initial(sessions_max)
    }

    /// Returns the same state at the latest feature level.
    #[cfg(any(test, feature = "testing"))]
    pub fn with_all_features(self) -> Tree {
        let mut tree = Tree { level: crate::types::FEATURE_LEVEL_MAX, ..self };
        tree.update_for_level();
        tree
    }

    fn initial(sessions_max: usize) -> Tree {
        let mut tree = Tree::empty(sessions_max);
        for path in BUILT_IN {
            let path = ZnodePath::parse(path).expect("the built-in paths are valid");
            let acl = match path.as_str() {
                CONFIG => vec![Acl::everyone(Perms::READ)],
                _ => Vec::new(),
            };
            tree.create_built_in(&path, acl);
        }
        tree
    }

    /// Creates a tree with no znodes at all, not even the root.
    fn empty(sessions_max: usize) -> Tree {
        Tree {
            store: Store::new(sessions_max),
            origins: Origins::default(),
            results: Results::default(),
            level: 0,
            settings: Settings::default(),
            quotas: Quotas::default(),
            rules: ParsedRules::default(),
            permission_changes: PermissionChanges::default(),
            lifted_policies: Arc::default(),
            registry: RegistryIndex::default(),
            keys: KeyIndex::default(),
            watch_history: WatchHistory::default(),
            consul: ConsulIndex::default(),
            withdrawals: Withdrawals::default(),
        }
    }
}
