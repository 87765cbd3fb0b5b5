#![allow(missing_docs, reason = "the names say it")]

use std::cell::Cell;

use serde::{Deserialize, Deserializer, Serialize};

use super::{
    Acl, AclId, Code, Data, Event, KeyTxn, KeysDone, Origin, Owner, Requirement, SessionId, Stat,
    ZnodePath, Zxid, table,
};

/// The secret that proves a session is one's own.
pub type Password = [u8; 16];

/// Decodes the list of a multi. Refuses a multi inside a multi, because deep ones would use up the stack.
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

/// How long a znode lives and whether its name gets a sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CreateMode {
    /// Until it is deleted.
    Persistent,
    /// As above, the name followed by ten digits that grow with each child of the parent.
    PersistentSequential,
    /// Until the session of the transaction ends.
    Ephemeral,
    /// As above, with a sequence number.
    EphemeralSequential,
    /// Until its last child is deleted.
    Container,
    /// Until it has had no children and no change of data for this time, ms. Range: 1..=2^40-1.
    Ttl(u64),
    /// As above, with a sequence number.
    TtlSequential(u64),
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

    /// Returns whether the znode belongs to the session.
    pub fn is_ephemeral(self) -> bool {
        matches!(self, CreateMode::Ephemeral | CreateMode::EphemeralSequential)
    }

    /// Returns the TTL in ms of the two TTL modes.
    pub fn ttl_ms(self) -> Option<u64> {
        match self {
            CreateMode::Ttl(ms) | CreateMode::TtlSequential(ms) => Some(ms),
            _ => None,
        }
    }
}

/// A requested change of the replicated state. [`Tree::apply`](crate::tree::Tree::apply) has a result for every op. A `version` is the one
/// that the znode must have. The leader of a `term` proposes the op, which does nothing in an entry of a later one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    Create {
        parent: ZnodePath,
        /// The name, or its prefix for sequential modes (then it may be empty).
        name: String,
        data: Option<Data>,
        /// The rules; empty for open to everyone.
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
    /// Checks that a znode exists, and its version.
    Check {
        path: ZnodePath,
        version: Option<i32>,
    },
    /// Does all of these ops or none. Only changes of single znodes and checks are possible.
    Multi(#[serde(deserialize_with = "flat")] Vec<Op>),
    /// Opens a session; the tree chooses its id. As the first op of a multi, it opens the session for which the other ops are done.
    OpenSession {
        timeout_ms: u32,
        /// The secret, chosen at random by the origin.
        password: Password,
        /// The connection it belongs to; `None` for a session that any node may act for.
        owner: Option<Owner>,
    },
    /// Gives a session to another connection.
    AttachSession {
        session: SessionId,
        password: Password,
        owner: Option<Owner>,
        timeout_ms: u32,
    },
    /// Ends a session and deletes its ephemerals. Also what expiry proposes, with no session in the transaction.
    CloseSession {
        session: SessionId,
        /// Only if nothing has attached to it since: the owner that the expirer saw. `None` closes in any case.
        unless_moved_from: Option<Option<Owner>>,
    },
    /// Deletes container and TTL znodes that are due, and ignores the other candidates. Proposed by the leader.
    Reap {
        paths: Vec<ZnodePath>,
    },
    /// Deletes an ephemeral znode of the transaction's session like `Delete`. For a znode of another session, the result is `NoAuth`.
    DeleteOwn {
        path: ZnodePath,
    },
    /// Replaces the data of an ephemeral znode of the transaction's session like `SetData`. For a znode of another session, the result is
    /// `NoAuth`.
    SetOwn {
        path: ZnodePath,
        data: Option<Data>,
    },
    /// Makes `/zookeeper/config` show these members. Proposed by the leader. Nothing changes if it does already.
    SetMembers {
        /// A line for each member, each with its end; empty for nothing to show.
        lines: String,
    },
    /// What earlier versions have proposed instead of `Expire`.
    ExpireSession {
        session: SessionId,
        unless_moved_from: Option<Owner>,
        term: u64,
    },
    /// Deletes the candidates that are still the chosen znodes, and ignores the others.
    Deregister {
        /// The znodes that were chosen, each with the zxid at which it was created.
        candidates: Vec<(ZnodePath, Zxid)>,
    },
    /// Ends a silent session like `CloseSession`, or postpones its end if a service would lose too many providers. With a term, it does
    /// nothing in an entry of a later term, because the new leader has given the session its full timeout again.
    Expire {
        session: SessionId,
        /// Only if it still belongs to this owner.
        unless_moved_from: Option<Owner>,
        why: Silence,
        /// The term of the leader that has noticed the silence. `None` if the op is valid under any leader.
        term: Option<u64>,
    },
    /// Notes whether an instance works, as probes of the leader have found. Void in a later term. `NoNode` if its registration is gone.
    SetHealth {
        path: ZnodePath,
        /// The zxid of its registration.
        czxid: Zxid,
        works: bool,
        term: u64,
    },
    /// Checks that a container or TTL znode is due: that `Reap` would delete it. `BadVersion` if it is not.
    CheckDue {
        path: ZnodePath,
    },
    /// Raises the feature level of the cluster. The leader proposes this when all members know the level. In an entry of a later term it
    /// does nothing, because new members may not know it. A program that does not know the level cannot read this op, and stops.
    RaiseLevel {
        to: Requirement,
        term: u64,
    },
    /// Notes that the programs of instances are dead, or back. Void in a later term. Skips registrations that are gone or have moved.
    SetDead {
        /// The instances: each with the zxid of its registration, and the owner of its session.
        instances: Vec<(ZnodePath, Zxid, Option<Owner>)>,
        dead: bool,
        term: u64,
    },
    /// Carries out a transaction of an etcd client. Needs [`Feature::Keys`](super::Feature::Keys).
    ///
    /// Refusals: `NoNode`: a key whose value or lease is to be kept does not exist. `SessionExpired`: a lease does not exist. `BadArguments`
    /// after [`KeyTxn::check`]: it reads or deletes too much. `NotEmpty`: a client of another protocol has created znodes below a key.
    /// `NoAuth` and `QuotaExceeded` as for other ops.
    Keys(KeyTxn),
    /// Opens a session that no connection owns: a lease of an etcd client. Needs [`Feature::Keys`](super::Feature::Keys). `NodeExists` if the
    /// id is taken, `BadArguments` if it is not that of a lease.
    Grant {
        /// Its id. [`SessionId::NONE`] lets the tree choose one.
        lease: SessionId,
        timeout_ms: u32,
        /// The secret, chosen at random by the origin.
        password: Password,
    },
    /// Makes the instance at `path` show exactly the overrides and the drain that apply to it. The
    /// leader proposes this after an override was set or removed. Needs
    /// [`Feature::OverridesInWrites`](super::Feature::OverridesInWrites).
    ApplyOverrides {
        path: ZnodePath,
    },
    /// Raises the number that the next sequential child of a znode gets to at least `next`. Needs
    /// [`Feature::RestoredCounters`](super::Feature::RestoredCounters).
    RaiseCounter {
        path: ZnodePath,
        next: u32,
    },
}

impl Op {
    /// Changes nothing. Like any other op it takes a zxid and the next number of its origin's sequence.
    pub const NOOP: Op = Op::Reap { paths: Vec::new() };

    /// Returns the ops of a multi, or else the op itself.
    pub fn parts(&self) -> &[Op] {
        match self {
            Op::Multi(ops) => ops.as_slice(),
            one => std::slice::from_ref(one),
        }
    }

    /// Returns whether it opens a session, by itself or as the first op of a multi.
    pub fn opens_session(&self) -> bool {
        match self {
            Op::Multi(ops) => matches!(ops.first(), Some(Op::OpenSession { .. })),
            op => matches!(op, Op::OpenSession { .. } | Op::Grant { .. }),
        }
    }

    /// Returns the length of its longest path, bytes.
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
            // They name only znodes that exist, or every node that knows them takes long paths.
            _ => 0,
        }
    }
}

table! {
    /// What the leader knows about a silent session.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum Silence {
        /// Only that it is silent: its end may be postponed.
        Silent = "it was silent for its timeout",
        /// Nothing listens any more at its registered addresses: its end is not postponed.
        Refused = "its port refuses connections",
        /// Its end was confirmed. Only for a session whose end is postponed; otherwise the result is `NoNode`.
        Confirmed = "an operator has confirmed that it is gone",
        /// Its addresses answer: its end is postponed for as long as a policy permits.
        Answers = "it was silent for too long, although its port answers",
        /// Its client has closed the connection and has not come back, and no other provider of its services lost a connection
        /// at that time. The client is dead, so only `min_keep` of a removal policy puts the end off.
        Disconnected = "its client closed the connection and did not return",
    }

    /// Returns in words why a session that ended in this way has ended.
    pub fn reason(self) -> &'static str;
}

/// An op with everything that decides its outcome: no clock, session or identity is looked up while it is applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    /// Where it entered the cluster.
    pub origin: Origin,
    /// The session of the client; [`SessionId::NONE`] for requests without a session.
    pub session: SessionId,
    /// The connection that the session uses.
    pub owner: Option<Owner>,
    /// The identities that the client has proved, and its reason if it gives one. `super` bypasses access control.
    pub authority: Vec<AclId>,
    /// A client's name for this request: another transaction with the same session and key gets the first one's result.
    pub idempotency_key: Option<String>,
    pub op: Op,
}

impl Txn {
    /// Returns a transaction of a client with these identities, which counts for no origin.
    pub fn new(session: SessionId, authority: Vec<AclId>, op: Op) -> Txn {
        let origin = Origin::default();
        Txn { origin, session, owner: None, authority, idempotency_key: None, op }
    }
}

/// The leader's clocks, as carried by a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnTime {
    /// Wall clock, ms since 1970: only for people to read, in `ctime` and `mtime`.
    pub wall_ms: u64,
    /// The cluster's own clock, ms: advances with the leader's monotonic clock, never goes back, decides TTLs.
    pub cluster_ms: u64,
}

/// The result of a successful transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Created {
        /// The real path, with the sequence number.
        path: ZnodePath,
        stat: Stat,
    },
    Deleted,
    /// Of `SetData`, `SetOwn`, `SetMembers` and `SetHealth`.
    DataSet {
        stat: Stat,
    },
    AclSet {
        stat: Stat,
    },
    /// Of `Check`, `CheckDue`, `RaiseLevel` and `SetDead`, and of `SetMembers` and `SetHealth` when there was nothing to change.
    Checked,
    /// Of `Multi`: one per op, in order.
    Multi(#[serde(deserialize_with = "flat")] Vec<Reply>),
    /// Of `OpenSession`, `AttachSession` and `Grant`.
    Session {
        session: SessionId,
        timeout_ms: u32,
    },
    /// Of `CloseSession`, `Expire` and `Reap`.
    Removed {
        znodes: u32,
    },
    Deregistered {
        /// The deleted znodes, in the order of the candidates.
        paths: Vec<ZnodePath>,
    },
    /// Of `Expire` if the end of the session is postponed.
    Held {
        /// The longest time until its end, ms of the cluster clock.
        for_ms: u64,
    },
    Keys(KeysDone),
}

/// Why a transaction was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub code: Code,
    /// Which op of a multi, from 0.
    pub multi_index: Option<u32>,
}

impl From<Code> for Failure {
    fn from(code: Code) -> Failure {
        Failure { code, multi_index: None }
    }
}

/// What applying one transaction did. A refused one changes nothing but takes a zxid too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Its place in the order of all transactions; that of the first one if its idempotency key was seen before.
    pub zxid: Zxid,
    /// The client's answer.
    pub result: Result<Reply, Failure>,
    /// The events for watches, in order.
    pub events: Vec<Event>,
}

/// What the tree did with a transaction of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The tree applied it, with success or a refusal.
    Applied(Applied),
    /// The tree ignored it: it has applied this or a later transaction of the origin, or the origin has restarted since.
    Duplicate,
    /// The tree ignored it: earlier transactions of this origin are missing. The origin has to send them again from `expected` on.
    Gap {
        /// The next sequence number of the origin.
        expected: u64,
    },
}

#[cfg(test)]
mod tests {
    use super::Op;
    use crate::codec::{decode, encode};

    #[test]
    fn a_multi_decodes_again_after_one_that_nests_deeper_than_any_stack_was_refused() {
        // Any encoding of a multi of one begins with the tag of the variant and the length of the list.
        let one_level = &encode(&Op::Multi(vec![Op::Multi(Vec::new())]))[..12];
        let bytes = one_level.repeat(400_000);
        assert!(decode::<Op>(&bytes, bytes.len()).unwrap_err().contains("multi inside a multi"));
        let flat = Op::Multi(vec![Op::NOOP]);
        assert_eq!(decode::<Op>(&encode(&flat), 1000), Ok(flat));
    }
}
