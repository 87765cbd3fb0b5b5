//! The audit lines for changes to clients' own data: [edits](super::edits), deletions and ACLs.
//!
//! Programs make such changes at any rate, so each line is charged to the writer's
//! [budget](super::budget). The lines never contain values, which may be secret.

use std::cell::LazyCell;
use std::collections::HashSet;

use roost_core::identity::request_reason;
use roost_core::types::{Event, EventKind, Op, ZnodePath};

use super::audit::{AuditLine, BULK, LineKind, txn_line};
use super::budget::{Allowance, top_level_folder};
use super::change::{AppliedChange, is_audited_system_znode};
use super::edits::{DETAILS, is_key};
use super::{Journal, Records};

/// A line that is only built if the writer's budget allows it.
pub(super) struct PlannedLine<'a> {
    kind: LineKind,
    op: &'static str,
    path: &'a ZnodePath,
    /// The number of further changes that the line stands for.
    more: usize,
}

/// Returns the lines that a transaction should get. `edits` are those of its events that are edits.
pub(super) fn plan_lines<'a>(
    change: &AppliedChange<'a>,
    edits: &[&'a Event],
) -> Vec<PlannedLine<'a>> {
    let (txn, applied) = (change.txn, change.applied);
    if !change.is_from_client || applied.result.is_err() {
        return Vec::new();
    }

    let edit_line = |op, path| PlannedLine { kind: LineKind::Edit, op, path, more: 0 };
    let is_attribute_of_edit = attribute_matcher(edits);
    let mut lines = Vec::new();
    for &event in edits {
        let op = match event.kind {
            // A quota cannot be restored, so `plan_deletion` leaves it out.
            EventKind::Deleted if event.path.as_str().starts_with("/zookeeper/") => "delete",
            EventKind::Deleted => continue,
            _ if change.is_new_znode(event) => "create",
            _ => "set",
        };
        if !is_attribute_of_edit(event) {
            lines.push(edit_line(op, &event.path));
        }
    }

    for op in txn.op.parts() {
        // Setting an ACL produces no event.
        if let Op::SetAcl { path, .. } = op
            && !is_audited_system_znode(path.as_str())
        {
            lines.push(edit_line("set_acl", path));
        }
    }

    lines.extend(plan_deletion(change, edits));
    lines
}

/// Returns a function that tells whether an event changes the attributes of a value among `edits`,
/// whose line covers it.
fn attribute_matcher(edits: &[&Event]) -> impl Fn(&Event) -> bool {
    // Few transactions change attributes, so the others do not pay for the set.
    let edited =
        LazyCell::new(move || edits.iter().map(|edit| edit.path.as_str()).collect::<HashSet<_>>());

    move |event| {
        event.path.name() == DETAILS
            && event.path.parent_str().is_some_and(|parent| edited.contains(parent))
    }
}

/// Returns one line for all the persistent znodes that a transaction deleted, except for those that
/// have lines of their own.
fn plan_deletion<'a>(change: &AppliedChange<'a>, edits: &[&Event]) -> Option<PlannedLine<'a>> {
    let applied = change.applied;
    if applied.events.iter().all(|event| event.kind != EventKind::Deleted) {
        return None;
    }

    let mut written = edits.to_vec();
    written.retain(|edit| edit.kind != EventKind::Deleted);
    let is_attribute_of_edit = attribute_matcher(&written);

    let is_loss = |event: &&Event| {
        event.stat.ephemeral_owner.is_none()
            && change.is_restorable_deletion(event)
            && !event.path.as_str().starts_with("/roost/")
            && !change.is_intervention(event)
            && !is_attribute_of_edit(event)
    };
    let mut paths: Vec<&ZnodePath> =
        applied.events.iter().filter(is_loss).map(|event| &event.path).collect();

    // A client that deletes keys does not know about the folders that disappear with them.
    if change.writes_keys() || matches!(change.txn.op, Op::CloseSession { .. }) {
        paths.retain(|path| is_key(path));
    }

    // Name the last znode, because a subtree's root is deleted last.
    let (&path, others) = paths.split_last()?;
    Some(PlannedLine { kind: LineKind::Deletion, op: "delete", path, more: others.len() })
}

impl Journal {
    /// Writes as many of the `planned` lines as the writer's budget allows, and a summary of the
    /// rest if one is due. Returns whether the budget was sufficient.
    pub(super) fn add_planned_lines(
        &self,
        records: &mut Records,
        change: &AppliedChange<'_>,
        planned: &[PlannedLine<'_>],
    ) -> bool {
        let Some(first) = planned.first() else { return true };
        let folder = top_level_folder(first.path);
        let authority = &change.txn.authority;

        // Only people give reasons.
        let allowance = match request_reason(authority) {
            Some(_) => Allowance { lines: planned.len(), summary: None },
            None => records.budgets.charge(authority, folder, planned.len(), change.tree.wall_ms()),
        };

        for PlannedLine { kind, op, path, more } in &planned[..allowance.lines] {
            let line = txn_line(change, op, path.as_str(), None);
            self.add_line(records, *kind, AuditLine { more: *more as u64, ..line });
        }
        if let Some(changes) = allowance.summary {
            let line = txn_line(change, BULK, folder, None);
            self.add_line(records, LineKind::Bulk, AuditLine { more: changes, ..line });
        }

        allowance.lines == planned.len()
    }
}
