#![allow(missing_docs, reason = "the names say it")]

use std::cell::Cell;

use serde::{Deserialize, Deserializer, Serialize};

use super::{
    Acl, AclId, ClusterMode, Code, ConsulOperation, ConsulOutcome, ConsulSession, Data, Event,
    ImportChange, KeyTxn, KeyTxnReply, Origin, Owner, Requirement, SessionId, SessionTie, Stat,
    ZnodePath, Zxid, table,
};

/// The secret with which a client proves that it owns a session.
pub type Password = [u8; 16];

/// Deserializes the items of a multi. Rejects nested multis, because deep nesting would overflow
/// the stack.
fn flat<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    thread_local!(static INSIDE: Cell<bool> = const { Cell::new(false) });
    if INSIDE.replace(true) {
        return Err(serde::de::Error::custom("a multi inside a multi"));
    }

    let items = Vec::deserialize(deserializer);
    INSIDE.set(false);
    items
}

/// The lifetime of a new znode, and whether a sequence number is appended to its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CreateMode {
    /// The znode lives until it is deleted.
    Persistent,
    /// Like `Persistent`, but the name gets a ten-digit suffix that increases with each child of
    /// the parent.
    PersistentSequential,
    /// The znode lives until the transaction's session ends.
    Ephemeral,
    /// Like `Ephemeral`, with a sequence number.
    EphemeralSequential,
    /// The znode lives until its last child is deleted.
    Container,
    /// The znode is deleted once it has been childless and unmodified for the given number of
    /// milliseconds, from 1 to 2^40 - 1.
    Ttl(u64),
    /// Like `Ttl`, with a sequence number.
    TtlSequential(u64),
    /// Like `Persistent`, for a folder that roost creates to hold registrations. The leader deletes
    /// it once it has been abandoned. Clients cannot request this mode. Needs
    /// [`Feature::RemovableFolders`](super::Feature::RemovableFolders).
    Folder,
}

impl CreateMode {
    /// Returns whether the name gets a sequence number.
    pub fn is_sequential(self) -> bool {
        matches!(
            self,
            CreateMode::PersistentSequential
                | CreateMode::EphemeralSequential
                | CreateMode::TtlSequential(_)
        )
    }

    /// Returns whether the znode is owned by the session that creates it.
    pub fn is_ephemeral(self) -> bool {
        matches!(self, CreateMode::Ephemeral | CreateMode::EphemeralSequential)
    }

    /// Returns the TTL in milliseconds, or `None` for modes without a TTL.
    pub fn ttl_ms(self) -> Option<u64> {
        match self {
            CreateMode::Ttl(ms) | CreateMode::TtlSequential(ms) => Some(ms),
            _ => None,
        }
    }
}

/// A requested change to the replicated state. [`Tree::apply`](crate::tree::Tree::apply) produces a
/// result for every op.
///
/// A `version` field is the version that the znode must have for the op to succeed. A `term` field
/// is the term of the leader that proposed the op. Such an op has no effect if it ends up in a log
/// entry of a later term.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    Create {
        parent: ZnodePath,
        /// The name of the znode. In sequential modes this is a prefix, which may be empty.
        name: String,
        data: Option<Data>,
        /// The access control list. An empty list allows everything.
        acl: Vec<Acl>,
        mode: CreateMode,
    },
    /// Deletes a znode that has no children.
    Delete {
        path: ZnodePath,
        version: Option<i32>,
    },
    SetData {
        path: ZnodePath,
        data: Option<Data>,
        version: Option<i32>,
    },
    SetAcl {
        path: ZnodePath,
        acl: Vec<Acl>,
        aversion: Option<i32>,
    },
    /// Checks that a znode exists and has the expected version.
    Check {
        path: ZnodePath,
        version: Option<i32>,
    },
    /// Applies all of the ops atomically, or none of them. Only checks and changes to individual
    /// znodes are allowed.
    Multi(#[serde(deserialize_with = "flat")] Vec<Op>),
    /// Opens a session with an id that the tree assigns. As the first op of a multi, it opens the
    /// session in which the remaining ops run.
    OpenSession {
        timeout_ms: u32,
        /// The session's secret, generated at random by the origin node.
        password: Password,
        /// The connection that owns the session, or `None` if any node may act on its behalf.
        owner: Option<Owner>,
    },
    /// Moves a session to another connection.
    AttachSession {
        session: SessionId,
        password: Password,
        owner: Option<Owner>,
        timeout_ms: u32,
    },
    /// Closes a session and deletes its ephemeral znodes. Expiry also proposes this op, in a
    /// transaction without a session.
    CloseSession {
        session: SessionId,
        /// If set, the session is closed only if it still has this owner, which is the one that the
        /// proposer saw. `None` closes it unconditionally.
        unless_moved_from: Option<Option<Owner>>,
    },
    /// Deletes those of the given container and TTL znodes that are due, and ignores the rest.
    /// Proposed by the leader.
    Reap {
        paths: Vec<ZnodePath>,
    },
    /// Like `Delete`, but only for an ephemeral znode of the transaction's session. Fails with
    /// `NoAuth` for any other znode.
    DeleteOwn {
        path: ZnodePath,
    },
    /// Like `SetData`, but only for an ephemeral znode of the transaction's session. Fails with
    /// `NoAuth` for any other znode.
    SetOwn {
        path: ZnodePath,
        data: Option<Data>,
    },
    /// Publishes the member list in `/zookeeper/config`, unless it is already up to date. Proposed
    /// by the leader.
    SetMembers {
        /// One newline-terminated line per member, or empty if there is nothing to publish.
        lines: String,
    },
    /// The predecessor of `Expire`, which earlier versions proposed.
    ExpireSession {
        session: SessionId,
        unless_moved_from: Option<Owner>,
        term: u64,
    },
    /// Deletes the candidate znodes, skipping those that were deleted or recreated after they were
    /// selected.
    Deregister {
        /// The selected znodes, each with the zxid of its creation.
        candidates: Vec<(ZnodePath, Zxid)>,
    },
    /// Expires an unresponsive session like `CloseSession`, or holds it if a service would lose too
    /// many providers.
    ///
    /// If `term` is set, the op has no effect in an entry of a later term, because the new leader
    /// has reset the session's timeout.
    Expire {
        session: SessionId,
        /// The session expires only if it still has this owner.
        unless_moved_from: Option<Owner>,
        why: Silence,
        /// The term of the leader that detected the timeout, or `None` if the op is valid under any
        /// leader.
        term: Option<u64>,
    },
    /// Records whether an instance passes the leader's probes. Has no effect in a later term. Fails
    /// with `NoNode` if the registration no longer exists.
    SetHealth {
        path: ZnodePath,
        /// The zxid at which the instance was registered.
        czxid: Zxid,
        works: bool,
        term: u64,
    },
    /// Checks that a container or TTL znode is due, meaning that `Reap` would delete it. Fails with
    /// `BadVersion` otherwise.
    CheckDue {
        path: ZnodePath,
    },
    /// Raises the cluster's feature level. The leader proposes this once all members support the
    /// level.
    ///
    /// The op has no effect in an entry of a later term, because members that joined in the
    /// meantime may not support the level. A binary that does not support the level fails to decode
    /// the op, and stops.
    RaiseLevel {
        to: Requirement,
        term: u64,
    },
    /// Marks the providers of instances as dead, or as alive again. Has no effect in a later term.
    /// Skips registrations that no longer exist or whose session has moved.
    SetDead {
        /// The instances, each with the zxid of its registration and the owner of its session.
        instances: Vec<(ZnodePath, Zxid, Option<Owner>)>,
        dead: bool,
        term: u64,
    },
    /// Runs an etcd transaction. Needs [`Feature::Keys`](super::Feature::Keys).
    ///
    /// Fails with:
    ///
    /// - `NoNode` if a put keeps the value or lease of a key that does not exist.
    /// - `SessionExpired` if a lease does not exist.
    /// - `BadArguments` if the transaction passed [`KeyTxn::check`] but reads or deletes too much.
    /// - `NotEmpty` if a client of another protocol has created znodes under a key.
    /// - `NoAuth` or `QuotaExceeded`, like any other op.
    Keys(KeyTxn),
    /// Grants an etcd lease, which is a session that no connection owns. Needs
    /// [`Feature::Keys`](super::Feature::Keys).
    ///
    /// Fails with `NodeExists` if the id is taken, and with `BadArguments` if it is not a lease id.
    Grant {
        /// The lease id, or [`SessionId::NONE`] to let the tree assign one.
        lease: SessionId,
        timeout_ms: u32,
        /// The session's secret, generated at random by the origin node.
        password: Password,
    },
    /// Updates the instance at `path` to reflect exactly the overrides and the drain that apply to
    /// it. The leader proposes this after an override was set or removed. Needs
    /// [`Feature::OverridesInWrites`](super::Feature::OverridesInWrites).
    ApplyOverrides {
        path: ZnodePath,
    },
    /// Raises a znode's sequence counter, so that its next sequential child gets a number of at
    /// least `next`. Needs [`Feature::RestoredCounters`](super::Feature::RestoredCounters).
    RaiseCounter {
        path: ZnodePath,
        next: u32,
    },
    /// Runs operations on Consul's keys, all or none. Needs
    /// [`Feature::ConsulKeys`](super::Feature::ConsulKeys).
    ///
    /// Conditions that are not met are reported in the reply. The op fails with:
    ///
    /// - `BadArguments` if a key is invalid, or if the operations read or delete too much.
    /// - `NotEmpty` if a client of another protocol has created znodes under a key.
    /// - `NoAuth` or `QuotaExceeded`, like any other op.
    ConsulKeys(Vec<ConsulOperation>),
    /// Grants a lease and creates the record that makes it a Consul session. Needs
    /// [`Feature::ConsulKeys`](super::Feature::ConsulKeys).
    OpenConsulSession {
        /// The UUID by which clients know the session, generated at random by the origin node.
        id: String,
        settings: Box<ConsulSession>,
        timeout_ms: u32,
        /// The lease's secret, generated at random by the origin node.
        password: Password,
    },
    /// Deletes the empty folders of services and namespaces, and ignores those that have changed
    /// since they were selected. Needs
    /// [`Feature::RemovableFolders`](super::Feature::RemovableFolders).
    RemoveFolders {
        /// The paths of the services and namespaces.
        roots: Vec<ZnodePath>,
        /// The zxid of the state in which they were selected.
        selected_at: Zxid,
    },
    /// Writes copies or failover instances of another site. Has no effect in a later term. Needs
    /// [`Feature::Sites`](super::Feature::Sites).
    Import {
        site: String,
        changes: Vec<ImportChange>,
        term: u64,
    },
    /// The first transaction of a new cluster, which sets its feature level and its mode together.
    /// Has no effect once the cluster has [`Feature::Modes`](super::Feature::Modes).
    Initialize {
        level: Requirement,
        mode: ClusterMode,
    },
    /// Changes the cluster's mode. Needs [`Feature::Modes`](super::Feature::Modes).
    ///
    /// Fails with `NoAuth` if an access control list keeps the client from setting policies.
    SetMode {
        mode: ClusterMode,
    },
    /// Makes the past values of some znodes unreadable. Their current values stay. Needs
    /// [`Feature::GuardedHistory`](super::Feature::GuardedHistory).
    ///
    /// Fails with `NoAuth` if an access control list keeps the client from setting policies, or
    /// from writing `root` or its nearest existing ancestor.
    PurgeHistory {
        /// The root of a subtree that contains all of the znodes. It need not exist.
        root: ZnodePath,
        /// Selects each znode whose path, followed by a slash, starts with one of these.
        prefixes: Vec<String>,
    },
    /// Like `OpenConsulSession`, for a session that ends as soon as one of its `ties` breaks. Needs
    /// [`Feature::ConsulCatalog`](super::Feature::ConsulCatalog).
    ///
    /// Fails with `BadVersion` if a tie is already broken.
    OpenTiedConsulSession {
        id: String,
        settings: Box<ConsulSession>,
        ties: Box<[SessionTie]>,
        timeout_ms: u32,
        password: Password,
    },
    /// Checks that a znode exists, and was last created or changed by the transaction `mzxid`.
    /// Fails with `BadVersion` otherwise. Needs
    /// [`Feature::ExactConditions`](super::Feature::ExactConditions).
    ///
    /// Like the `version` of a write, it requires no permission to read the znode.
    CheckUnmodified {
        path: ZnodePath,
        mzxid: Zxid,
    },
    /// Gives its own transaction the zxid `to`, unless it has a higher one already. Later
    /// transactions continue from there. Needs
    /// [`Feature::MigratedTokens`](super::Feature::MigratedTokens).
    ///
    /// Fails with `BadArguments` above [`RAISED_ZXID_MAX`](crate::limits::RAISED_ZXID_MAX), and with
    /// `NoAuth` if the client may not create children of `/zookeeper`.
    RaiseZxid {
        to: Zxid,
    },
    /// Raises the version of a znode to at least `to`. Fails with `BadArguments` unless an earlier
    /// op of the same multi has written the znode. Needs
    /// [`Feature::MigratedTokens`](super::Feature::MigratedTokens).
    RaiseVersion {
        path: ZnodePath,
        to: i32,
    },
}

impl Op {
    /// An op that changes nothing. Like any other op, it consumes a zxid and a sequence number of
    /// its origin.
    pub const NOOP: Op = Op::Reap { paths: Vec::new() };

    /// Returns the ops of a multi, or a slice containing just this op.
    pub fn parts(&self) -> &[Op] {
        match self {
            Op::Multi(ops) => ops.as_slice(),
            op => std::slice::from_ref(op),
        }
    }

    /// Returns whether the op opens a session, either directly or as the first op of a multi.
    pub fn opens_session(&self) -> bool {
        match self {
            Op::Multi(ops) => matches!(ops.first(), Some(Op::OpenSession { .. })),
            op => matches!(
                op,
                Op::OpenSession { .. }
                    | Op::Grant { .. }
                    | Op::OpenConsulSession { .. }
                    | Op::OpenTiedConsulSession { .. }
            ),
        }
    }

    /// Returns the length in bytes of the longest path in the op.
    pub fn path_bytes(&self) -> usize {
        match self {
            Op::Create { parent, name, .. } if parent.is_root() => 1 + name.len(),
            Op::Create { parent, name, .. } => parent.as_str().len() + 1 + name.len(),
            Op::Delete { path, .. }
            | Op::SetData { path, .. }
            | Op::SetAcl { path, .. }
            | Op::Check { path, .. }
            | Op::DeleteOwn { path }
            | Op::SetOwn { path, .. }
            | Op::RaiseCounter { path, .. }
            | Op::CheckDue { path } => path.as_str().len(),
            Op::Multi(ops) => ops.iter().map(Op::path_bytes).max().unwrap_or(0),
            // The remaining ops either refer only to existing znodes, or were introduced after long
            // paths, so every node that understands them accepts long paths.
            _ => 0,
        }
    }
}

table! {
    /// What the leader knows about a session that has stopped sending heartbeats.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum Silence {
        /// Nothing is known beyond the missing heartbeats. The session may be held.
        Silent = "it sent no heartbeat within its timeout",
        /// Its registered addresses refuse connections. The session is not held.
        Refused = "its port refuses connections",
        /// An operator confirmed the expiry. Valid only for a held session, and fails with `NoNode`
        /// otherwise.
        Confirmed = "an operator has confirmed that it is gone",
        /// Its registered addresses accept connections. The session is held for as long as a policy
        /// permits.
        Answers = "it sent no heartbeat for too long, although its port still responds",
        /// Its client closed the connection and did not reconnect, while no other provider of the
        /// same services lost its connection. The client is dead, so only the `min_keep` of a
        /// removal policy holds the session.
        Disconnected = "its client closed the connection and did not reconnect",
    }

    /// Returns a human-readable reason for the expiry.
    pub fn reason(self) -> &'static str;
}

/// An op together with everything else that determines its outcome. Applying it consults no clock,
/// connection or identity outside the tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    /// The node through which the transaction entered the cluster.
    pub origin: Origin,
    /// The client's session, or [`SessionId::NONE`] for a request without a session.
    pub session: SessionId,
    /// The connection over which the request arrived, which must own the session.
    pub owner: Option<Owner>,
    /// The identities that the client has authenticated as, plus its stated reason for the change,
    /// if any. `super` bypasses access control.
    pub authority: Vec<AclId>,
    /// A client-chosen key for the request. A later transaction with the same session and key
    /// returns the result of the first one.
    pub idempotency_key: Option<String>,
    pub op: Op,
}

impl Txn {
    /// Creates a transaction without an origin, which is therefore exempt from sequence checks.
    pub fn new(session: SessionId, authority: Vec<AclId>, op: Op) -> Txn {
        let origin = Origin::default();
        Txn { origin, session, owner: None, authority, idempotency_key: None, op }
    }
}

/// The leader's clock readings, which every batch carries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnTime {
    /// The wall clock in milliseconds since the Unix epoch. It is informational, for `ctime` and
    /// `mtime`.
    pub wall_ms: u64,
    /// The cluster clock in milliseconds, which drives TTLs. It advances with the leader's
    /// monotonic clock and never goes backwards.
    pub cluster_ms: u64,
}

/// The result of a successful transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Created {
        /// The actual path, including any sequence number.
        path: ZnodePath,
        stat: Stat,
    },
    Deleted,
    /// The reply to `SetData`, `SetOwn`, `SetMembers` and `SetHealth`.
    DataSet {
        stat: Stat,
    },
    AclSet {
        stat: Stat,
    },
    /// The reply to `Check`, `CheckDue`, `RaiseLevel` and `SetDead`, and to a `SetMembers` or
    /// `SetHealth` that changed nothing.
    Checked,
    /// The reply to `Multi`, with one item per op, in order.
    Multi(#[serde(deserialize_with = "flat")] Vec<Reply>),
    /// The reply to `OpenSession`, `AttachSession`, `Grant` and `OpenConsulSession`.
    Session {
        session: SessionId,
        timeout_ms: u32,
    },
    /// The reply to `CloseSession`, `Expire` and `Reap`.
    Removed {
        znodes: u32,
    },
    /// The reply to `Deregister` and `RemoveFolders`.
    Deregistered {
        /// The deleted candidates or roots, in their original order.
        paths: Vec<ZnodePath>,
    },
    /// The reply to an `Expire` whose session is held.
    Held {
        /// The maximum remaining duration of the hold, in milliseconds of the cluster clock.
        for_ms: u64,
    },
    Keys(KeyTxnReply),
    ConsulKeys(ConsulOutcome),
}

impl Reply {
    /// Returns `false` for an etcd or Consul transaction whose conditions were not met.
    pub fn met_conditions(&self) -> bool {
        match self {
            Reply::Keys(reply) => reply.succeeded,
            Reply::ConsulKeys(outcome) => outcome.is_ok(),
            _ => true,
        }
    }
}

/// The reason why a transaction was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub code: Code,
    /// The zero-based index of the failed op, if the transaction is a multi.
    pub multi_index: Option<u32>,
}

impl From<Code> for Failure {
    fn from(code: Code) -> Failure {
        Failure { code, multi_index: None }
    }
}

/// The effect of applying a transaction. A rejected transaction changes nothing, but still consumes
/// a zxid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The transaction's position in the total order. For a repeated idempotency key, this is the
    /// zxid of the original transaction.
    pub zxid: Zxid,
    /// The response for the client.
    pub result: Result<Reply, Failure>,
    /// The events for watches, in order.
    pub events: Vec<Event>,
}

/// What the tree did with a transaction from the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The transaction was applied, and either succeeded or was rejected.
    Applied(Applied),
    /// The transaction was ignored, because the tree has already applied it or a later one from the
    /// same origin, or because the origin has restarted since.
    Duplicate,
    /// The transaction was ignored, because earlier ones from the same origin are missing. The
    /// origin must resend them, starting at `expected`.
    Gap {
        /// The sequence number that the tree expects next from the origin.
        expected: u64,
    },
}

#[cfg(test)]
mod tests {
    use super::Op;
    use crate::codec::{decode, encode};

    #[test]
    fn a_deeply_nested_multi_is_rejected_and_decoding_recovers() {
        // The first 12 bytes of a one-element multi are the variant tag and the list length.
        let one_level = &encode(&Op::Multi(vec![Op::Multi(Vec::new())]))[..12];
        let bytes = one_level.repeat(400_000);
        assert!(
            decode::<Op>(&bytes, bytes.len())
                .unwrap_err()
                .to_string()
                .contains("multi inside a multi")
        );

        let flat = Op::Multi(vec![Op::NOOP]);
        assert_eq!(decode::<Op>(&encode(&flat), 1000), Ok(flat));
    }
}
