//! Lists recent deletions.

use std::ops::ControlFlow;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use roost_cluster::node::{self, DeletedZnode, Node};
use roost_core::api::Deletion;
use roost_core::registry::EntryRole;
use roost_core::tree::Tree;
use roost_core::types::{AclId, ZnodePath, Zxid};

use crate::http::long_reads::run_blocking;
use crate::http::request::read;
use crate::http::{HttpResult, QueryRequest, answer};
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
    let path = params.path.as_deref().map(ZnodePath::parse).transpose()?;
    server.node().monitoring().wait_for_histories().await;

    // The response is small, but a single deletion can have very many znodes.
    let node = server.node().clone();
    let network = caller.client_network();
    let list = move || list_deletions(&node, &caller.authority, path, limit);
    let body = run_blocking(server.node(), network, 0, list).await?;
    answer::ok(Zxid(body.zxid), &body)
}

fn list_deletions(
    node: &Node,
    authority: &[AclId],
    path: Option<ZnodePath>,
    limit: usize,
) -> DeletionsBody {
    let tree = node.local();
    let reports_hidden = path.is_some();
    let below = path.unwrap_or_else(ZnodePath::root);

    let includes_path = |deletion: &node::Deletion| {
        let mut inside = deletion.values().filter(|(znode, _)| below.contains(znode.path.as_str()));
        inside.any(|(znode, value)| tree.may_read_deleted(value, znode.data.as_deref(), authority))
    };

    let mut deletions: Vec<Deletion> = Vec::new();
    let mut hidden = None;
    let since_ms = node.monitoring().visit_deletions(|deletion| {
        if deletions.len() < limit && includes_path(&deletion) {
            deletions.extend(describe(node, &tree, authority, &deletion));
        }
        if reports_hidden
            && hidden.is_none()
            && hides_something(&tree, authority, &deletion, &below)
        {
            hidden = Some(deletion.zxid());
        }

        let is_done = deletions.len() == limit && (hidden.is_some() || !reports_hidden);
        if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });

    // Refer only to a change that the caller may see. Otherwise it could probe for hidden names.
    let incomplete_after = hidden.and_then(|hidden| {
        let is_earlier_edit = |edit: &node::Edit| {
            edit.zxid < hidden && edit.path == below && may_read_edit(&tree, authority, edit)
        };
        let edit = node.monitoring().find_edits(is_earlier_edit, 1).0.pop();

        let deletion = deletions.iter().map(|listed| listed.deletion).find(|zxid| *zxid < hidden);
        deletion.max(edit.map(|edit| edit.zxid))
    });

    DeletionsBody { deletions, incomplete_after, since_ms, zxid: tree.zxid().0 }
}

/// Returns whether `deletion` includes a znode at or under `root` that the client cannot get back.
fn hides_something(
    tree: &Tree,
    authority: &[AclId],
    deletion: &node::Deletion,
    root: &ZnodePath,
) -> bool {
    let mut inside = deletion.values().filter(|(znode, _)| root.contains(znode.path.as_str()));
    inside.any(|(znode, value)| !tree.may_read_deleted(value, znode.data.as_deref(), authority))
        || deletion.forgotten_znodes().any(|znode| root.contains(znode.path.as_str()))
}

/// Describes the part of a deletion that the client may see. Returns `None` if it may see nothing.
fn describe(
    node: &Node,
    tree: &Tree,
    authority: &[AclId],
    deletion: &node::Deletion,
) -> Option<Deletion> {
    let visible = deletion
        .values()
        .filter(|(znode, value)| tree.may_read_deleted(*value, znode.data.as_deref(), authority));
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
