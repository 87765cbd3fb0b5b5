//! The audit: who changed what, and which requests were denied.
//!
//! - Every committed transaction that changes something below `/roost` (policies, tombstones, effects, drains), and every
//!   [intervention](super::change), gets a line on every node, also if it was refused. So does what a client does with registrations that
//!   may be its own, because somebody else can have its login. The line is written while the transaction is applied, so it does not depend on
//!   the protocol, and all nodes have the same lines with the same zxids.
//! - A request that a policy denied before it reached the log gets a line, with the rule, on the node that denied it.
//!
//! The latest lines are kept in memory. If a file is configured, all lines go there ([`audit_file`](super::audit_file)). Apply
//! never waits for either: lines that do not fit are dropped and counted.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde::{Serialize, Serializer};

use super::Journal;
use super::audit_file::Writer;
use super::change::{AppliedChange, Author, is_own, noted_by, on_behalf};
use crate::access;
use crate::identity::{called, reason_of};
use crate::limits::{
    AUDIT_DENIALS_PER_S_MAX, AUDIT_INTERVENTIONS_MAX, AUDIT_WHO_MAX, POLICY_BYTES_MAX,
};
use crate::node::NodeAccess;
use crate::node::access::{Actor, Did};
use crate::policy::{self, Denial};
use crate::traffic::is_note;
use crate::types::{AclId, ClusterId, Data, Event, EventKind, NodeId, Op, Zxid};

/// The op of a line that stands for a whole state.
pub(super) const RESTORE: &str = "restore";

/// One line of the audit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct AuditLine {
    /// Its number on this node since the start, from 1.
    #[serde(skip)]
    pub seq: u64,
    /// The cluster, in JSON as 32 hex digits. Zxids belong to it, and a file can outlive it.
    #[serde(serialize_with = "as_hex")]
    pub cluster: ClusterId,
    /// The transaction. For a denial, the state at which it was checked.
    pub zxid: u64,
    /// The time, ms since 1970: by the leader's clock for a transaction, by this node's for a denial.
    pub at_ms: u64,
    /// The node that the client was connected to.
    pub node: NodeId,
    /// The client's proved identities, without secrets. Empty, or `super` alone, for actions of the leader.
    pub who: Vec<String>,
    /// The client's session, `0x…`, if it had one.
    pub session: Option<String>,
    /// The action: `create`, `set`, `set_acl`, `delete`, `expire`, `deregister`; `register`, `update` or `leave` (of a program, which acts on
    /// registrations that may be its own); `write` or `subscribe` (of a denial),
    /// `disconnect` or `override` (observed by a policy), or `restore`: this node has installed the state at that zxid, and
    /// earlier lines can be missing here.
    pub op: &'static str,
    /// The path of the znode.
    pub path: String,
    /// The person, as given with the request, or else in the data of the znode.
    pub set_by: Option<String>,
    /// The reason, as given with the request, or else in the data of the znode.
    pub reason: Option<String>,
    /// The policy, user, token or permission that was set or removed, without who, why and secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<serde_json::Map<String, serde_json::Value>>,
    /// `ok`, the code of a refusal, `denied`, or `observed` if a policy would have denied it.
    pub result: &'static str,
    /// The rule of a denial: the policy, and after a slash the rule's id.
    pub rule: Option<String>,
    /// Why it was denied.
    pub why: Option<String>,
    /// How many changes of the same transaction have no lines of their own, because there are too many.
    #[serde(skip_serializing_if = "is_zero")]
    pub more: u64,
}

/// Serde needs a function that takes a reference.
fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl AuditLine {
    /// Returns whether it says what a program has done with registrations that may be its own.
    pub fn is_of_program(&self) -> bool {
        ["register", "update", "leave"].contains(&self.op)
    }

    pub(super) fn bytes(&self) -> usize {
        let texts = [&self.reason, &self.why, &self.set_by].into_iter().flatten();
        let policy =
            self.policy.iter().flatten().map(|(name, value)| name.len() + value.to_string().len());
        self.path.len() + texts.chain(&self.who).map(String::len).chain(policy).sum::<usize>()
    }
}

fn as_hex<S: Serializer>(cluster: &ClusterId, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(&format_args!("{cluster:032x}"))
}

/// What a line is about. The lines of each kind have their own limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LineKind {
    /// A change of policies, users or drains.
    Done,
    /// A note of the registry itself.
    Note,
    /// A change of what belongs to another client.
    Intervention,
    /// A deletion of what belongs to nobody.
    Loss,
    /// What a program has done with registrations that may be its own.
    Program,
    /// A refusal or a denial.
    Denied,
}

pub(super) const LINE_KINDS: usize = LineKind::Denied as usize + 1;

#[derive(Default)]
pub(super) struct Second {
    second: u64,
    count: usize,
}

impl Second {
    /// Counts a line. Returns whether there are not too many.
    pub(super) fn takes(&mut self, now_ms: u64, max: usize) -> bool {
        if self.second != now_ms / 1_000 {
            *self = Second { second: now_ms / 1_000, count: 0 };
        }
        self.count += 1;
        self.count <= max
    }
}

/// Returns what a transaction did to the registry's own znodes and to what belongs to other clients, and if it is wanted, what a program did
/// with its own instances.
pub(super) fn lines(change: &AppliedChange<'_>, with_programs: bool) -> Vec<(LineKind, AuditLine)> {
    let AppliedChange { txn, applied, .. } = change;
    let line = |op: &'static str, path: &str, data: Option<&[u8]>| {
        let Author { by: set_by, reason } = match reason_of(&txn.authority) {
            Some(reason) => {
                Author { by: Some(called(&txn.authority)), reason: Some(reason.to_owned()) }
            }
            None => noted_by(data),
        };
        AuditLine {
            zxid: applied.zxid.0,
            at_ms: change.tree.wall_ms(),
            node: txn.origin.node,
            session: (!txn.session.is_none()).then(|| txn.session.to_string()),
            who: names(&txn.authority),
            set_by,
            reason,
            policy: data.and_then(|data| terms(path, data)),
            op,
            path: path.to_owned(),
            result: "ok",
            ..AuditLine::default()
        }
    };
    if let Err(failure) = &applied.result {
        let attempts = txn.op.parts().iter().filter_map(attempt);
        let refused = attempts.map(|(op, path, data)| AuditLine {
            result: failure.code.name(),
            ..line(op, &path, data.as_deref())
        });
        return refused.map(|line| (LineKind::Denied, line)).collect();
    }
    let mut lines = Vec::new();
    let mut interventions = Vec::new();
    let mut losses = Vec::new();
    let mut registrations = Vec::new();
    let of_own = |op, path: &str, data| {
        let kind = if is_note(path) { LineKind::Note } else { LineKind::Done };
        (kind, line(op, path, data))
    };
    for event in &applied.events {
        let path = event.path.as_str();
        if is_token_extension(event, &txn.authority) {
            // These recur every few minutes for each etcd client, and would displace other lines.
        } else if is_own(path) {
            let deletion = if matches!(txn.op, Op::Reap { .. }) { "expire" } else { "delete" };
            lines.push(of_own(action(event, deletion), path, event.data.as_deref()));
        } else if path.starts_with("/roost/") {
            // Nobody causes a change of health, and there can be many.
        } else if change.intervenes(event) {
            interventions.push(event);
        } else if change.is_loss(event) && event.stat.ephemeral_owner.is_none() {
            losses.push(event);
        } else if with_programs && change.is_of_program(event) {
            registrations.push(event);
        }
    }
    for op in txn.op.parts() {
        // This causes no event.
        if let Op::SetAcl { path, .. } = op
            && is_own(path.as_str())
        {
            lines.push(of_own("set_acl", path.as_str(), None));
        }
    }
    // The leader removes an instance on behalf of the person who has drained it.
    let author = match change.is_of_client || interventions.is_empty() {
        true => Author::default(),
        false => change.author(),
    };
    let more = interventions.len().saturating_sub(AUDIT_INTERVENTIONS_MAX);
    for (index, event) in interventions.iter().enumerate().take(AUDIT_INTERVENTIONS_MAX) {
        let deletion = if change.is_deregistration(event) { "deregister" } else { "delete" };
        let line = line(action(event, deletion), event.path.as_str(), None);
        let line = AuditLine {
            set_by: line.set_by.or_else(|| author.by.clone()),
            reason: line.reason.or_else(|| author.reason.clone()),
            more: if index + 1 == AUDIT_INTERVENTIONS_MAX { more as u64 } else { 0 },
            ..line
        };
        lines.push((LineKind::Intervention, line));
    }
    // Of these, one line stands for the whole transaction. What is above the others is deleted last.
    for (kind, events) in [(LineKind::Loss, losses), (LineKind::Program, registrations)] {
        let Some((last, others)) = events.split_last() else { continue };
        let action = match last.kind {
            _ if kind == LineKind::Loss => "delete",
            EventKind::Created => "register",
            EventKind::DataChanged => "update",
            EventKind::Deleted => "leave",
        };
        let line = line(action, last.path.as_str(), None);
        lines.push((kind, AuditLine { more: others.len() as u64, ..line }));
    }
    lines
}

fn action(event: &Event, deletion: &'static str) -> &'static str {
    match event.kind {
        EventKind::Created => "create",
        EventKind::DataChanged => "set",
        EventKind::Deleted => deletion,
    }
}

impl Journal {
    /// Records that a policy has denied a request, or would have. Beyond [`AUDIT_DENIALS_PER_S_MAX`], denials are dropped.
    pub(crate) fn denied(
        &self,
        (zxid, wall_ms): (Zxid, u64),
        (session, authority): Actor<'_>,
        (op, path): Did<'_>,
        denial: &Denial,
    ) {
        let mut kept = self.kept.lock();
        if !kept.denials.takes(wall_ms, AUDIT_DENIALS_PER_S_MAX) {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let line = AuditLine {
            who: names(authority),
            session: (!session.is_none()).then(|| session.to_string()),
            result: if denial.is_enforced { "denied" } else { "observed" },
            rule: Some(denial.rule.clone()),
            why: Some(denial.why.clone()),
            ..self.own_line(zxid, wall_ms, op, path)
        };
        self.add_line(&mut kept, LineKind::Denied, line);
    }

    pub(super) fn own_line(
        &self,
        zxid: Zxid,
        at_ms: u64,
        op: &'static str,
        path: &str,
    ) -> AuditLine {
        let (node, path) = (self.identity.node(), path.to_owned());
        AuditLine { zxid: zxid.0, at_ms, node, op, path, result: "ok", ..AuditLine::default() }
    }

    fn lines_after(&self, seq: u64, limit: usize) -> Vec<Arc<AuditLine>> {
        let kept = self.kept.lock();
        let all = kept.lines.iter().flat_map(|ring| {
            let from = ring.all.partition_point(|(.., line)| line.seq <= seq);
            ring.all.range(from..).take(limit).map(|(.., line)| line.clone())
        });
        let mut lines: Vec<_> = all.collect();
        lines.sort_unstable_by_key(|line| line.seq);
        lines.truncate(limit);
        lines
    }

    /// Returns the number of audit lines since the start, and how many were dropped before they reached the file.
    pub(crate) fn line_counts(&self) -> (u64, u64) {
        let unwritten = self.file.as_ref().map_or(0, Writer::unwritten);
        (self.kept.lock().seq, self.dropped.load(Ordering::Relaxed) + unwritten)
    }
}

impl NodeAccess<'_> {
    /// Returns the lines in memory after this number, oldest first, at most `limit`.
    pub fn audit_after(self, seq: u64, limit: usize) -> Vec<Arc<AuditLine>> {
        self.node.inner.applier.journal.lines_after(seq, limit)
    }
}

/// Returns what a refused op would have done to the registry's own znodes, or that it would have deregistered an instance.
fn attempt(op: &Op) -> Option<(&'static str, String, Option<Data>)> {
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
    is_own(&path).then(|| (op, path, data.clone()))
}

/// Returns whether the registry itself has extended a token that is in use.
fn is_token_extension(event: &Event, authority: &[AclId]) -> bool {
    event.kind == EventKind::DataChanged
        && matches!(access::at(event.path.as_str()), Some(access::AccessZnode::Token(_)))
        && authority == [on_behalf()]
}

/// What may be told of users, tokens, permissions and logins. Their other fields are secrets.
const TOLD_OF_ACCESS: [&str; 7] =
    ["may", "pattern", "to", "groups", "user", "expires_at_ms", "required"];

/// Returns what a policy or a record of access says, without who has set it, when and why. `None` for other znodes.
fn terms(path: &str, data: &[u8]) -> Option<serde_json::Map<String, serde_json::Value>> {
    let is_access = access::at(path).is_some();
    if !is_access && policy::at(path).is_none() || data.len() > POLICY_BYTES_MAX {
        return None;
    }
    let mut terms: serde_json::Map<_, _> = serde_json::from_slice(data).ok()?;
    terms.retain(|name, _| {
        let name = name.as_str();
        if is_access {
            TOLD_OF_ACCESS.contains(&name)
        } else {
            !["set_by", "reason", "set_at_ms"].contains(&name)
        }
    });
    Some(terms)
}

/// Returns the identities of a client for people, without passwords and their hashes.
pub(crate) fn names(authority: &[AclId]) -> Vec<String> {
    let name = |AclId { scheme, id }: &AclId| match (scheme.as_str(), id.as_str()) {
        (scheme, "") => scheme.to_owned(),
        ("digest", id) => format!("digest:{}", id.split(':').next().unwrap_or_default()),
        (scheme, id) => format!("{scheme}:{id}"),
    };
    // A reason is not a proved identity, and neither is the authority for effects of a drain.
    let is_proved =
        |id: &&AclId| reason_of(std::slice::from_ref(*id)).is_none() && **id != on_behalf();
    authority.iter().filter(is_proved).take(AUDIT_WHO_MAX).map(name).collect()
}

#[cfg(test)]
#[path = "audit_test.rs"]
mod audit_test;
