//! Lists recent deletions.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use roost_cluster::node::{self, DeletedZnode, Node};
use roost_core::api::Deletion;
use roost_core::registry::EntryRole;
use roost_core::tree::Tree;
use roost_core::types::{AclId, ZnodePath};

use super::{HttpResult, QueryRequest, answer, read};
use crate::services::admin::{self, may_read_edit};

const DEFAULT_LIMIT: usize = 100;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct DeletionsParams {
    /// Return only deletions that include this path or a znode under it.
    path: Option<String>,
    /// The maximum number of deletions, from 1 to 10000. Default: 100.
    limit: Option<usize>,
}

/// The deletions that clients have made in the last few hours.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Deletions)]
pub(crate) struct DeletionsBody {
    /// The deletions, most recent first.
    deletions: Vec<Deletion>,
    /// With `path`: the latest listed deletion, or edit of `path`, after which something was
    /// deleted there whose value is purged, not kept, or hidden from the caller.
    #[serde(skip_serializing_if = "Option::is_none")]
    incomplete_after: Option<u64>,
    /// The time since which this node has a complete record of deletions, in ms since the Unix
    /// epoch.
    since_ms: u64,
    /// The zxid of the responding node's state.
    zxid: u64,
}

/// Lists what clients have deleted in the last 12 hours, and how much of it can be restored.
#[utoipa::path(get, path = "/v1/deletions", tag = "znodes", params(DeletionsParams),
    responses((status = 200, description = "The deletions that this node retains", body = DeletionsBody)))]
pub(crate) async fn get_deletions(
    QueryRequest { server, caller, params }: QueryRequest<DeletionsParams>,
) -> HttpResult {
    let limit = read::page_limit(Some(params.limit.unwrap_or(DEFAULT_LIMIT)))?;
    let below = ZnodePath::parse(params.path.as_deref().unwrap_or("/"))?;
    let tree = server.node().local();
    let (all, since_ms) = server.node().monitoring().deletions_including_forgotten();

    let includes_path = |deletion: &&node::Deletion| {
        let mut inside = deletion.values().filter(|(znode, _)| below.contains(znode.path.as_str()));
        inside.any(|(_, value)| tree.may_read_past(value, &caller.authority))
    };
    let shown = all
        .iter()
        .filter(includes_path)
        .filter_map(|deletion| describe(server.node(), &tree, &caller.authority, deletion));
    let deletions: Vec<Deletion> = shown.take(limit).collect();

    // Refer only to a change that the caller may see. Otherwise it could probe for hidden names.
    let is_hidden =
        |deletion: &&node::Deletion| hides_something(&tree, &caller.authority, deletion, &below);
    let hidden = params.path.and_then(|_| all.iter().find(is_hidden)).map(node::Deletion::zxid);
    let incomplete_after = hidden.and_then(|hidden| {
        let is_earlier_edit = |edit: &node::Edit| {
            edit.zxid < hidden
                && edit.path == below
                && may_read_edit(&tree, &caller.authority, edit)
        };
        let edit = server.node().monitoring().find_edits(is_earlier_edit, 1).0.pop();

        let deletion = deletions.iter().map(|listed| listed.deletion).find(|zxid| *zxid < hidden);
        deletion.max(edit.map(|edit| edit.zxid))
    });

    let body = DeletionsBody { deletions, incomplete_after, since_ms, zxid: tree.zxid().0 };
    answer::ok(tree.zxid(), &body)
}

/// Returns whether `deletion` includes a znode at or under `root` that the client cannot get back.
fn hides_something(
    tree: &Tree,
    authority: &[AclId],
    deletion: &node::Deletion,
    root: &ZnodePath,
) -> bool {
    let mut inside = deletion.values().filter(|(znode, _)| root.contains(znode.path.as_str()));
    inside.any(|(_, value)| !tree.may_read_past(value, authority))
        || deletion.forgotten_znodes().any(|znode| root.contains(znode.path.as_str()))
}

/// Describes the part of a deletion that the client may see. Returns `None` if it may see nothing.
fn describe(
    node: &Node,
    tree: &Tree,
    authority: &[AclId],
    deletion: &node::Deletion,
) -> Option<Deletion> {
    let visible = deletion.values().filter(|(_, value)| tree.may_read_past(*value, authority));
    let visible: Vec<&DeletedZnode> = visible.map(|(znode, _)| znode).collect();
    if visible.is_empty() {
        return None;
    }

    let is_instance = |znode: &&DeletedZnode| {
        admin::deleted_znode_role(tree, znode, Some(deletion)) == EntryRole::Instance
    };
    Some(Deletion {
        deletion: deletion.zxid(),
        at_ms: deletion.at_ms(),
        path: ZnodePath::common_ancestor(visible.iter().map(|znode| &znode.path)).to_owned(),
        znodes: visible.len() as u64,
        instances: visible.iter().copied().filter(is_instance).count() as u64,
        missing: admin::count_restorable(node, tree, deletion, &visible) as u64,
        partial: deletion.is_partial,
        by: deletion.by(),
        reason: deletion.reason().map(str::to_owned),
    })
}
