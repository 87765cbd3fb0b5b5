//! The audit log: who changed what, and which requests were denied.
//!
//! - Every node writes a line for each committed transaction that changes something under `/roost`
//!   (policies, tombstones, effects, drains) and for each [intervention](super::change), even if
//!   the tree rejected it. A client's changes to registrations that may be its own are logged too,
//!   because someone else could have its credentials. Lines are produced while the transaction is
//!   applied, so they do not depend on the protocol, and all nodes have the same lines with the
//!   same zxids.
//! - Changes to values ([`edit_lines`](super::edit_lines)) and to the cluster's members
//!   ([`member_lines`](super::member_lines)) are logged in the same way.
//! - A request that a policy denies before it reaches the log gets a line, naming the rule, on the
//!   node that denied it.
//!
//! The most recent lines are kept in memory ([`recent_lines`](super::recent_lines)). If a file is
//! configured, all lines are written to it as well ([`audit_file`](super::audit_file)). The applier
//! never waits for either: lines that do not fit are dropped and counted.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize, Serializer};

use roost_core::access;
use roost_core::identity::{client_display_name, request_reason};
use roost_core::limits::{
    AUDIT_DENIALS_PER_S_MAX, AUDIT_INTERVENTIONS_MAX, AUDIT_WHO_MAX, POLICY_BYTES_MAX,
};
use roost_core::policy::{self, Denial};
use roost_core::system::{DRAINS, Drain, is_automatic_record};
use roost_core::tree::Guard;
use roost_core::types::{AclId, ClusterId, Data, Event, EventKind, NodeId, Op, Zxid};

use super::Journal;
use super::audit_file::Writer;
use super::change::{AppliedChange, Author, author_from_data, is_audited_system_znode, on_behalf};
use super::member_lines::{is_member_record, member_line};
use super::recent_lines::LineSource;
use crate::node::NodeAccess;
use crate::node::access::intent::is_intent;
use crate::node::access::{Actor, AuditedAction};

/// The `op` of the line that marks a snapshot install.
pub(super) const RESTORE: &str = "restore";
/// The `op` of the line that summarizes the changes of a high-volume writer.
pub(super) const BULK: &str = "bulk";

/// One line of the audit log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct AuditLine {
    /// The line's sequence number on this node. It grows when the node restores earlier lines.
    #[serde(skip)]
    pub seq: u64,
    /// The cluster id, serialized as 32 hex digits. Zxids are only meaningful within one cluster,
    /// and a file can outlive its cluster.
    #[serde(serialize_with = "as_hex")]
    pub cluster: ClusterId,
    /// The zxid of the transaction. For a denial, the zxid of the state that the request was
    /// checked against.
    pub zxid: u64,
    /// The time in milliseconds since the Unix epoch: the leader's for a transaction, and this
    /// node's for a denial.
    pub at_ms: u64,
    /// The node that the client was connected to.
    pub node: NodeId,
    /// The client's authenticated identities, without secrets. Empty, or just `super`, for the
    /// leader's own actions.
    pub who: Vec<String>,
    /// The client's session, `0x…`, if it had one.
    pub session: Option<String>,
    /// The action, which is one of:
    ///
    /// - `create`, `set`, `set_acl`, `delete`, `expire` or `deregister`,
    /// - `register`, `update` or `leave`, for a provider acting on registrations that may be its
    ///   own,
    /// - `bulk`, for changes by a high-volume writer that have no lines of their own,
    /// - `init`, `init_from_backup`, `add_member`, `promote_member`, `demote_member`,
    ///   `set_addresses`, `remove_member` or `transfer_leadership`, for a membership change,
    /// - `set_mode`, for a change of the cluster's mode,
    /// - `raise_zxid`, for a mirror that continues the zxids of its source,
    /// - `purge`, for a purge of past values,
    /// - `write` or `subscribe`, for a denial,
    /// - `disconnect` or `override`, for what a policy in `observe` mode would have done,
    /// - `restore`, only in the file, when this node caught up from a snapshot at this zxid. The
    ///   lines that it missed follow once it has fetched them.
    pub op: &'static str,
    /// The path of the znode.
    pub path: String,
    /// The person responsible, taken from the request or else from the znode's data.
    pub set_by: Option<String>,
    /// The reason, taken from the request or else from the znode's data.
    pub reason: Option<String>,
    /// The policy, user, token or grant that was set or removed, without its author, reason and
    /// secrets. For a membership change, the member's new addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<serde_json::Map<String, serde_json::Value>>,
    /// `ok`, the error code of a rejected transaction, `denied`, or `observed` if a policy would
    /// have denied the request. `requested` if a node was asked to remove itself.
    pub result: &'static str,
    /// For a denial, the policy's name, followed by a slash and the rule's id.
    pub rule: Option<String>,
    /// For a denial, the explanation.
    pub why: Option<String>,
    /// How many further changes of the same transaction were omitted because there were too many.
    /// For `bulk`, the number of changes since the previous summary.
    #[serde(skip_serializing_if = "is_zero")]
    pub more: u64,
}

/// Takes a reference because Serde's `skip_serializing_if` requires it.
fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl AuditLine {
    /// Returns whether the line records a provider acting on registrations that may be its own.
    pub fn is_provider_action(&self) -> bool {
        ["register", "update", "leave"].contains(&self.op)
    }

    /// Returns whether the line summarizes the changes of a high-volume writer.
    pub fn is_bulk(&self) -> bool {
        self.op == BULK
    }

    /// Returns whether the line concerns a token that an etcd or Nacos client received in exchange
    /// for its password. Only tokens created by people have an author.
    pub fn is_login_token(&self) -> bool {
        let is_token = self.path.starts_with(access::TOKENS) && self.policy.is_some();
        is_token && self.set_by.is_none() && self.op != "delete"
    }

    /// Estimates the memory that the line's variable-length fields use.
    pub(super) fn bytes(&self) -> usize {
        let strings = [&self.reason, &self.why, &self.set_by].into_iter().flatten();
        let policy =
            self.policy.iter().flatten().map(|(name, value)| name.len() + value.to_string().len());
        self.path.len() + strings.chain(&self.who).map(String::len).chain(policy).sum::<usize>()
    }
}

fn as_hex<S: Serializer>(cluster: &ClusterId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{cluster:032x}"))
}

/// The category of an audit line. Each category has its own limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum LineKind {
    /// An operator's change to policies, users, drains or members.
    Administration,
    /// Something that the registry does by itself, or that is part of every deployment.
    SystemRecord,
    /// A change to something that another client owns.
    Intervention,
    /// The deletion of a znode that no session owns.
    Deletion,
    /// The creation of a value, or a change to a value or an ACL.
    Edit,
    /// A summary of the changes of a high-volume writer.
    Bulk,
    /// A provider acting on registrations that may be its own.
    Provider,
    /// A request that the tree rejected or a policy denied.
    Denied,
}

impl LineKind {
    /// Returns whether lines of this kind accumulate without any operator doing anything.
    pub(super) fn is_routine(self) -> bool {
        matches!(self, LineKind::SystemRecord | LineKind::Provider | LineKind::Denied)
    }
}

pub(super) const LINE_KINDS: usize = LineKind::Denied as usize + 1;

/// A fixed-window rate limiter that counts lines per second.
#[derive(Default)]
pub(super) struct RateLimiter {
    second: u64,
    count: usize,
}

impl RateLimiter {
    /// Counts a line, and returns whether the current second is still within `max`.
    pub(super) fn try_acquire(&mut self, now_ms: u64, max: usize) -> bool {
        if self.second != now_ms / 1_000 {
            *self = RateLimiter { second: now_ms / 1_000, count: 0 };
        }
        self.count += 1;
        self.count <= max
    }
}

/// Returns the audit lines for a transaction: what it did to system znodes and to other clients'
/// znodes and, if `include_providers` is set, what a provider did to its own instances.
pub(super) fn audit_lines(
    change: &AppliedChange<'_>,
    include_providers: bool,
) -> Vec<(LineKind, AuditLine)> {
    let AppliedChange { txn, applied, .. } = change;
    let line = |op: &'static str, path: &str, data: Option<&[u8]>| txn_line(change, op, path, data);

    if let Some(line) = member_line(change) {
        return vec![(LineKind::Administration, line)];
    }

    // These ops change no znode, so they have no events.
    let eventless = match &txn.op {
        Op::SetMode { mode } => Some(("set_mode", "/", "mode", mode.name().into())),
        Op::PurgeHistory { root, prefixes } => {
            Some(("purge", root.as_str(), "prefixes", prefixes.as_slice().into()))
        }
        // A mirror also sends this op when the zxid is high enough already.
        Op::RaiseZxid { to } if applied.zxid <= *to => Some(("raise_zxid", "/", "to", to.0.into())),
        _ => None,
    };
    if let Some((op, path, field, value)) = eventless {
        let policy = Some([(field.to_owned(), value)].into_iter().collect());
        let line = AuditLine { policy, ..line(op, path, None) };
        return match &applied.result {
            Ok(_) => vec![(LineKind::Administration, line)],
            Err(failure) => {
                vec![(LineKind::Denied, AuditLine { result: failure.code.name(), ..line })]
            }
        };
    }

    if let Err(failure) = &applied.result {
        let attempts = txn.op.parts().iter().filter_map(attempted_action);
        let rejected = attempts.map(|(op, path, data)| AuditLine {
            result: failure.code.name(),
            ..line(op, &path, data.as_deref())
        });
        return rejected.map(|line| (LineKind::Denied, line)).collect();
    }

    // Sort the events by category. Changes to system znodes get a line each.
    let mut lines = Vec::new();
    let mut interventions = Vec::new();
    let mut registrations = Vec::new();
    let system_line = |op, path: &str, data: Option<&[u8]>| {
        let line = line(op, path, data);
        let is_routine = is_automatic_record(path)
            || line.is_login_token()
            || is_routine_drain(change, path, data);
        (if is_routine { LineKind::SystemRecord } else { LineKind::Administration }, line)
    };

    for event in &applied.events {
        let path = event.path.as_str();
        if is_token_extension(event, &txn.authority) {
            // These recur every few minutes for each etcd client, and would displace other lines.
        } else if is_audited_system_znode(path) {
            let deletion = if change.ends_lifetime(event) { "expire" } else { "delete" };
            lines.push(system_line(action_name(event, deletion), path, event.data.as_deref()));
        } else if path.starts_with("/roost/") {
            // Health records are not anyone's doing, and there can be many of them.
        } else if change.is_intervention(event) {
            interventions.push(event);
        } else if include_providers && change.is_provider_action(event) {
            registrations.push(event);
        }
    }

    for op in txn.op.parts() {
        // Setting an ACL produces no event.
        if let Op::SetAcl { path, .. } = op
            && is_audited_system_znode(path.as_str())
        {
            lines.push(system_line("set_acl", path.as_str(), None));
        }
    }

    // When the leader removes a drained instance, attribute that to the person who started the
    // drain.
    let author = if change.is_from_client || interventions.is_empty() {
        Author::default()
    } else {
        change.author()
    };
    let kind = if change.is_from_client { LineKind::Intervention } else { LineKind::SystemRecord };
    let more = interventions.len().saturating_sub(AUDIT_INTERVENTIONS_MAX);
    for (index, event) in interventions.iter().enumerate().take(AUDIT_INTERVENTIONS_MAX) {
        let deletion = if change.is_deregistration(event) { "deregister" } else { "delete" };
        let line = line(action_name(event, deletion), event.path.as_str(), None);
        let line = AuditLine {
            set_by: line.set_by.or_else(|| author.by.clone()),
            reason: line.reason.or_else(|| author.reason.clone()),
            more: if index + 1 == AUDIT_INTERVENTIONS_MAX { more as u64 } else { 0 },
            ..line
        };
        lines.push((kind, line));
    }

    // One line summarizes what a provider did to its own instances.
    if let Some((last, others)) = registrations.split_last() {
        let action = match last.kind {
            EventKind::Created => "register",
            EventKind::DataChanged => "update",
            EventKind::Deleted => "leave",
        };
        let line = line(action, last.path.as_str(), None);
        lines.push((LineKind::Provider, AuditLine { more: others.len() as u64, ..line }));
    }
    lines
}

/// Returns whether a change to the system znode at `path` is a step of a drain that no operator
/// requested: a provider drains its own instance on shutdown, or a drain reaches its deadline.
fn is_routine_drain(change: &AppliedChange<'_>, path: &str, data: Option<&[u8]>) -> bool {
    let Some(drain) = data.filter(|_| path.starts_with(DRAINS)).and_then(Drain::read) else {
        return false;
    };
    !change.is_from_client || drain.session == change.txn.session.to_string()
}

/// Builds the line for one successful action of a transaction. `data` is the znode's new contents.
pub(super) fn txn_line(
    change: &AppliedChange<'_>,
    op: &'static str,
    path: &str,
    data: Option<&[u8]>,
) -> AuditLine {
    let AppliedChange { txn, applied, .. } = change;
    let Author { by: set_by, reason } = match request_reason(&txn.authority) {
        Some(reason) => Author {
            by: Some(client_display_name(&txn.authority)),
            reason: Some(reason.to_owned()),
        },
        None => author_from_data(data),
    };

    AuditLine {
        zxid: applied.zxid.0,
        at_ms: change.tree.wall_ms(),
        node: txn.origin.node,
        session: (!txn.session.is_none()).then(|| txn.session.to_string()),
        who: identity_names(&txn.authority),
        set_by,
        reason,
        policy: data.and_then(|data| loggable_fields(path, data)),
        op,
        path: path.to_owned(),
        result: "ok",
        ..AuditLine::default()
    }
}

/// Returns the audit log's name for `event`, using `deletion` if it is one.
fn action_name(event: &Event, deletion: &'static str) -> &'static str {
    match event.kind {
        EventKind::Created => "create",
        EventKind::DataChanged => "set",
        EventKind::Deleted => deletion,
    }
}

impl Journal {
    /// Records that a policy denied a request, or would have. Denials beyond
    /// [`AUDIT_DENIALS_PER_S_MAX`] are dropped.
    pub(crate) fn record_denial(
        &self,
        (zxid, wall_ms): (Zxid, u64),
        (session, authority): Actor<'_>,
        (op, path): AuditedAction<'_>,
        denial: &Denial,
    ) {
        let mut records = self.records.lock();
        if !records.denials.try_acquire(wall_ms, AUDIT_DENIALS_PER_S_MAX) {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }

        let line = AuditLine {
            who: identity_names(authority),
            session: (!session.is_none()).then(|| session.to_string()),
            result: if denial.is_enforced { "denied" } else { "observed" },
            rule: Some(denial.rule.clone()),
            why: Some(denial.why.clone()),
            ..self.local_line(zxid, wall_ms, op, path)
        };
        self.keep_line(&mut records, LineKind::Denied, LineSource::Local, line);
    }

    /// Builds a line for something that happened on this node rather than in a transaction.
    pub(super) fn local_line(
        &self,
        zxid: Zxid,
        at_ms: u64,
        op: &'static str,
        path: &str,
    ) -> AuditLine {
        let node = self.identity.node();
        let path = path.to_owned();
        AuditLine { zxid: zxid.0, at_ms, node, op, path, result: "ok", ..AuditLine::default() }
    }

    pub(super) fn lines_after(&self, seq: u64, limit: usize) -> Vec<Arc<AuditLine>> {
        self.records.lock().lines.after(seq, limit)
    }

    pub(crate) fn line_counts(&self) -> AuditLineCounts {
        let unwritten = self.file.as_ref().map_or(0, Writer::unwritten);
        AuditLineCounts {
            total: self.records.lock().lines.added,
            dropped: self.dropped.load(Ordering::Relaxed) + unwritten,
        }
    }
}

/// The numbers of audit lines since the node started.
pub(crate) struct AuditLineCounts {
    pub(crate) total: u64,
    /// The lines that were dropped before reaching the file.
    pub(crate) dropped: u64,
}

impl NodeAccess<'_> {
    /// Returns up to `limit` in-memory lines with a sequence number greater than `seq`, oldest
    /// first.
    pub fn audit_after(self, seq: u64, limit: usize) -> Vec<Arc<AuditLine>> {
        self.node.inner.applier.journal.lines_after(seq, limit)
    }
}

/// Returns the action, path and data of a rejected op, if it targeted a system znode or tried to
/// deregister an instance.
fn attempted_action(op: &Op) -> Option<(&'static str, String, Option<Data>)> {
    let (op, path, data) = match op {
        Op::Create { parent, name, data, .. } => ("create", format!("{parent}/{name}"), data),
        Op::SetData { path, data, .. } | Op::SetOwn { path, data } => {
            ("set", path.to_string(), data)
        }
        Op::SetAcl { path, .. } => ("set_acl", path.to_string(), &None),
        Op::Delete { path, .. } | Op::DeleteOwn { path } => ("delete", path.to_string(), &None),
        Op::Deregister { candidates } => {
            let (first, _) = candidates.first()?;
            return Some(("deregister", first.to_string(), None));
        }
        _ => return None,
    };

    if !is_audited_system_znode(&path) {
        return None;
    }
    Some((op, path, data.clone()))
}

/// Returns whether the registry itself has extended a token that is in use.
fn is_token_extension(event: &Event, authority: &[AclId]) -> bool {
    event.kind == EventKind::DataChanged
        && matches!(access::classify_path(event.path.as_str()), Some(access::AccessZnode::Token(_)))
        && authority == [on_behalf()]
}

/// The fields of users, tokens, grants, blocks and authentication settings that may be logged. All
/// others are secret.
const LOGGED_ACCESS_FIELDS: [&str; 8] =
    ["may", "pattern", "to", "groups", "user", "expires_at_ms", "required", "client"];

/// Returns the loggable fields of a policy or an access record, without its author, time and
/// reason. Returns `None` for other znodes.
fn loggable_fields(path: &str, data: &[u8]) -> Option<serde_json::Map<String, serde_json::Value>> {
    let is_access = access::classify_path(path).is_some() || access::is_block_path(path);
    if !is_access && policy::parse_path(path).is_none() || data.len() > POLICY_BYTES_MAX {
        return None;
    }

    let mut terms: serde_json::Map<_, _> = serde_json::from_slice(data).ok()?;
    terms.retain(|name, _| {
        let name = name.as_str();
        if is_access {
            LOGGED_ACCESS_FIELDS.contains(&name)
        } else {
            !["set_by", "reason", "set_at_ms"].contains(&name)
        }
    });
    Some(terms)
}

/// Formats a client's identities for display, without passwords or their hashes.
pub(crate) fn identity_names(authority: &[AclId]) -> Vec<String> {
    let name = |AclId { scheme, id }: &AclId| match (scheme.as_str(), id.as_str()) {
        (scheme, "") => scheme.to_owned(),
        ("digest", id) => format!("digest:{}", id.split(':').next().unwrap_or_default()),
        (scheme, id) => format!("{scheme}:{id}"),
    };

    // The authority also carries entries that are not authenticated identities.
    let is_identity = |id: &&AclId| {
        request_reason(std::slice::from_ref(*id)).is_none()
            && **id != on_behalf()
            && !is_member_record(id)
            && !is_intent(id)
            && Guard::from_entry(id).is_none()
    };
    authority.iter().filter(is_identity).take(AUDIT_WHO_MAX).map(name).collect()
}

#[cfg(test)]
mod tests;
