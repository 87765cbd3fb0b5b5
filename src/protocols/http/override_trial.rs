//! Shows which znodes an override would change, without setting it.

use serde::Serialize;
use utoipa::ToSchema;

use super::ServiceError;
use super::policy_trial::{CONCERNED_MAX, ReadableTree, with_policy};
use crate::identity::superuser;
use crate::node;
use crate::policy::{Kind, Policy};
use crate::tree::Tree;
use crate::types::{Data, Op, SessionId, Txn, ZnodePath};

/// What overrides would change in a znode.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct OverrideChange {
    /// The path of the znode.
    pub(super) path: String,
    /// `set`, `create` or `delete`.
    op: &'static str,
    /// Its present data, as text; null if there are none.
    before: Option<String>,
    /// Its data afterwards.
    after: Option<String>,
}

/// Returns what overrides would change, as far as the client may see it.
pub(super) fn changes(
    readable: &ReadableTree<'_>,
    name: &str,
    wanted: (&Policy, &Data),
) -> Result<Vec<OverrideChange>, ServiceError> {
    let tree = readable.tree;
    let tried = with_policy(tree, (Kind::Overrides, name), wanted)?;
    let planned = |tree: &Tree| {
        let ops = node::planned_effects(tree).into_iter().flat_map(|op| match op {
            Op::Multi(ops) => ops,
            op => vec![op],
        });
        ops.collect::<Vec<Op>>()
    };
    // Pending changes of the present policies are not caused by the new one.
    let anyway = planned(tree);
    let ops = planned(&tried).into_iter().filter(|op| !anyway.contains(op));
    let text = |data: &[u8]| String::from_utf8_lossy(data).into_owned();
    let change = |op| {
        let (op, path, after) = match op {
            Op::SetData { path, data, .. } => ("set", path, data),
            Op::ApplyOverrides { path } => {
                let data = data_with_overrides(&tried, &path);
                ("set", path, data)
            }
            Op::Delete { path, .. } => ("delete", path, None),
            Op::Create { parent, name, data, .. } => ("create", parent.child(&name).ok()?, data),
            _ => return None,
        };
        let before = tree.get(path.as_str()).and_then(|znode| znode.data());
        let is_shown = !path.as_str().starts_with("/roost/")
            && if op == "create" {
                readable.of_created(&path)
            } else {
                readable.of_data(path.as_str())
            };
        let (before, after) = (before.map(|data| text(data)), after.map(|data| text(&data)));
        is_shown.then(|| OverrideChange { path: path.to_string(), op, before, after })
    };
    Ok(ops.filter_map(change).take(CONCERNED_MAX).collect())
}

/// Returns the data that the instance at `path` will have once the overrides in `tree` apply to it.
fn data_with_overrides(tree: &Tree, path: &ZnodePath) -> Option<Data> {
    let op = Op::ApplyOverrides { path: path.clone() };
    let mut applied = tree.clone();
    applied.apply(tree.time(), &Txn::new(SessionId::NONE, vec![superuser()], op));

    applied.get(path.as_str())?.data().cloned()
}
