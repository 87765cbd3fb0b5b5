//! Dry run of an override: shows which znodes it would change, without setting it.

use serde::Serialize;
use utoipa::ToSchema;

use roost_cluster::node;
use roost_core::identity::superuser;
use roost_core::policy::{Kind, Policy};
use roost_core::tree::Tree;
use roost_core::types::{Data, Op, SessionId, Txn, ZnodePath};

use super::policy_trial::{PREVIEW_ITEMS_MAX, ReadableTree, with_policy};
use crate::http::ServiceError;

/// A change that an override would make to a znode.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct OverrideChange {
    /// The path of the znode.
    pub(crate) path: String,
    /// The kind of change: `set`, `create` or `delete`.
    op: &'static str,
    /// The znode's current data as a string, or null if it has none.
    before: Option<String>,
    /// The znode's data after the change.
    after: Option<String>,
}

/// Returns the changes that the override `name` would make, limited to those that the client may
/// see.
pub(crate) fn preview_override(
    readable: &ReadableTree<'_>,
    name: &str,
    draft: (&Policy, &Data),
) -> Result<Vec<OverrideChange>, ServiceError> {
    let tree = readable.tree;
    let simulated = with_policy(tree, (Kind::Overrides, name), draft)?;

    // Changes that existing policies still have to make are not caused by the new one.
    let already_planned = planned_ops(tree);
    let ops = planned_ops(&simulated).into_iter().filter(|op| !already_planned.contains(op));
    let changes = ops.filter_map(|op| describe_op(readable, &simulated, op));
    Ok(changes.take(PREVIEW_ITEMS_MAX).collect())
}

/// Returns the ops that would bring `tree` in line with its overrides, with multis flattened.
fn planned_ops(tree: &Tree) -> Vec<Op> {
    let ops = node::planned_effects(tree).into_iter().flat_map(|op| match op {
        Op::Multi(ops) => ops,
        op => vec![op],
    });
    ops.collect()
}

/// Describes an op that was planned for the `simulated` tree. Returns `None` if the op changes no
/// znode that the client may see.
fn describe_op(readable: &ReadableTree<'_>, simulated: &Tree, op: Op) -> Option<OverrideChange> {
    let (op, path, after) = match op {
        Op::SetData { path, data, .. } => ("set", path, data),
        Op::ApplyOverrides { path } => {
            let data = data_with_overrides(simulated, &path);
            ("set", path, data)
        }
        Op::Delete { path, .. } => ("delete", path, None),
        Op::Create { parent, name, data, .. } => ("create", parent.child(&name).ok()?, data),
        _ => return None,
    };

    // Omit roost's own records.
    if path.as_str().starts_with("/roost/") {
        return None;
    }
    let is_visible = if op == "create" {
        readable.may_see_created(&path)
    } else {
        readable.may_read(path.as_str())
    };
    if !is_visible {
        return None;
    }

    let to_text = |data: &[u8]| String::from_utf8_lossy(data).into_owned();
    let before = readable.tree.get(path.as_str()).and_then(|znode| znode.data());
    Some(OverrideChange {
        path: path.to_string(),
        op,
        before: before.map(|data| to_text(data)),
        after: after.map(|data| to_text(&data)),
    })
}

/// Returns the data that the instance at `path` will have once the overrides in `tree` apply to it.
fn data_with_overrides(tree: &Tree, path: &ZnodePath) -> Option<Data> {
    let op = Op::ApplyOverrides { path: path.clone() };
    let mut applied = tree.clone();
    applied.apply(tree.time(), &Txn::new(SessionId::NONE, vec![superuser()], op));

    applied.get(path.as_str())?.data().cloned()
}
