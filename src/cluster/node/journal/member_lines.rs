//! The audit lines for changes to the cluster's members.
//!
//! Raft's own log entries have no author. The node that received the request therefore submits a
//! transaction that changes nothing, and describes the change in its authority, next to the
//! client's identities. Every node derives the same line from it. Earlier versions apply it like
//! any other no-op.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use roost_core::identity::request_reason;
use roost_core::types::{AclId, NodeId, Op, SessionId, Txn, Zxid};

use super::Journal;
use super::audit::{AuditLine, LineKind, identity_names, txn_line};
use super::change::AppliedChange;
use super::recent_lines::LineSource;

/// The pseudo-scheme that carries a [`MemberRecord`]. No client can authenticate with it.
const SCHEME: &str = "membership";
/// The znode that lists the members.
const MEMBERS_PATH: &str = "/zookeeper/config";

/// What was done to the cluster or to one of its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MemberAction {
    Init,
    InitFromBackup,
    Join,
    Promote,
    Demote,
    SetAddresses,
    Remove,
    Transfer,
}

impl MemberAction {
    /// Returns the `op` of the audit line.
    fn name(self) -> &'static str {
        match self {
            MemberAction::Init => "init",
            MemberAction::InitFromBackup => "init_from_backup",
            MemberAction::Join => "add_member",
            MemberAction::Promote => "promote_member",
            MemberAction::Demote => "demote_member",
            MemberAction::SetAddresses => "set_addresses",
            MemberAction::Remove => "remove_member",
            MemberAction::Transfer => "transfer_leadership",
        }
    }
}

/// A membership change, as the audit log describes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberRecord {
    pub(crate) action: MemberAction,
    /// The affected member, or `None` if the change concerns the whole cluster.
    pub(crate) node: Option<NodeId>,
    /// The addresses that the request specified.
    pub(crate) addresses: Option<Map<String, Value>>,
    /// Whether the change is recorded before it is made.
    pub(crate) is_pending: bool,
}

impl MemberRecord {
    /// Returns the transaction that makes every node log this change by a client with `authority`.
    pub(crate) fn to_txn(&self, authority: &[AclId]) -> Txn {
        let json = serde_json::to_string(self).expect("the record is plain JSON");
        let authority = [authority, &[AclId::new(SCHEME, &json)]].concat();
        Txn::new(SessionId::NONE, authority, Op::NOOP)
    }

    /// Returns the path of the line, which names a member as ZooKeeper's configuration does.
    fn path(&self) -> String {
        match self.node {
            Some(node) => format!("{MEMBERS_PATH}/server.{node}"),
            None => MEMBERS_PATH.to_owned(),
        }
    }

    fn result(&self) -> &'static str {
        if self.is_pending { "requested" } else { "ok" }
    }
}

/// Returns whether an entry of an authority is a [`MemberRecord`] rather than an identity.
pub(super) fn is_member_record(entry: &AclId) -> bool {
    entry.scheme == SCHEME
}

/// Returns the line for the membership change that a transaction describes, if it describes one.
pub(super) fn member_line(change: &AppliedChange<'_>) -> Option<AuditLine> {
    let entry = change.txn.authority.last().filter(|entry| is_member_record(entry))?;
    let record: MemberRecord = serde_json::from_str(&entry.id).ok()?;

    let line = txn_line(change, record.action.name(), &record.path(), None);
    Some(AuditLine { result: record.result(), policy: record.addresses, ..line })
}

impl Journal {
    /// Logs a membership change on this node only. `failure` is the name of the error if the change
    /// failed.
    pub(crate) fn record_member_change(
        &self,
        (zxid, wall_ms): (Zxid, u64),
        authority: &[AclId],
        record: &MemberRecord,
        failure: Option<&'static str>,
    ) {
        let line = AuditLine {
            who: identity_names(authority),
            reason: request_reason(authority).map(str::to_owned),
            policy: record.addresses.clone(),
            result: failure.unwrap_or(record.result()),
            ..self.local_line(zxid, wall_ms, record.action.name(), &record.path())
        };

        let kind = if failure.is_some() { LineKind::Denied } else { LineKind::Administration };
        self.keep_line(&mut self.records.lock(), kind, LineSource::Local, line);
    }
}
