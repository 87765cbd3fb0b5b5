//! Lists recent deletions, restores them, and previews what a deletion would take from services.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use serde::Deserialize;
use utoipa::IntoParams;

use roost_cluster::node::{self, DeletedZnode, Node};
use roost_core::access::Right;
use roost_core::api::{Deletion, Deletions, Emptied, FormerZnode, Mode, NotRestored, Undo, Undone};
use roost_core::identity::permits;
use roost_core::limits::RESTORED_AT_ONCE_MAX;
use roost_core::registry::EntryRole;
use roost_core::tree::Tree;
use roost_core::types::{AclId, Code, Op, Perms, SessionId, ZnodePath, Zxid};

use super::dto::{CreateOptions, acl_from_rules, decode_data};
use super::{BodyRequest, Caller, HttpResult, QueryRequest, ServiceError, answer, long_read, read};
use crate::services::admin::{self, Impact, Overwrites, RestoreRequest};
use crate::services::discovery::view::may_subscribe_to_list;

const DEFAULT_LIMIT: usize = 100;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct DeletionsParams {
    /// Return only deletions at or under this path, or of one of its ancestors.
    path: Option<String>,
    /// The maximum number of deletions, from 1 to 10000. Default: 100.
    limit: Option<usize>,
}

/// Lists what clients have deleted in the last 12 hours, and how much of it can be restored.
#[utoipa::path(get, path = "/v1/deletions", tag = "znodes", params(DeletionsParams),
    responses((status = 200, description = "The deletions that this node retains", body = Deletions)))]
pub(crate) async fn get_deletions(
    QueryRequest { server, caller, params }: QueryRequest<DeletionsParams>,
) -> HttpResult {
    let limit = read::page_limit(Some(params.limit.unwrap_or(DEFAULT_LIMIT)))?;
    let below = ZnodePath::parse(params.path.as_deref().unwrap_or("/"))?;
    let tree = server.node().local();
    let (all, since_ms) = server.node().monitoring().deletions();

    let overlaps_path = |deletion: &Deletion| {
        let root = deletion.path.as_str();
        below.contains(root) || below.self_and_ancestors().any(|path| path == root)
    };
    let shown = all
        .iter()
        .filter_map(|deletion| describe(server.node(), &tree, &caller.authority, deletion));
    let shown = shown.filter(overlaps_path);
    let body = Deletions { deletions: shown.take(limit).collect(), since_ms, zxid: tree.zxid().0 };
    answer::ok(tree.zxid(), &body)
}

/// Returns whether the client was allowed to read a znode before it was deleted.
fn may_read(tree: &Tree, authority: &[AclId], znode: &DeletedZnode) -> bool {
    let list =
        znode.path.parent().filter(|parent| tree.layouts().list_at(parent.as_str()).is_some());
    tree.may(authority, znode.path.as_str(), Right::Read)
        && list.is_none_or(|list| may_subscribe_to_list(tree, authority, &list))
        && permits(&znode.acl, authority, Perms::READ)
}

/// Describes the part of a deletion that the client may see. Returns `None` if it may see nothing.
fn describe(
    node: &Node,
    tree: &Tree,
    authority: &[AclId],
    deletion: &node::Deletion,
) -> Option<Deletion> {
    let visible = deletion.znodes().filter(|znode| may_read(tree, authority, znode));
    let visible: Vec<&DeletedZnode> = visible.collect();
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

/// Undoes a deletion or a change to a value, or restores znodes from a backup.
///
/// Znodes that have been recreated or changed again are left unchanged. Instances are returned to
/// their sessions, if those are still open. Sequence counters never move backwards, and locks are
/// never restored from a backup.
#[utoipa::path(post, path = "/v1/undo", tag = "znodes", request_body = Undo,
    responses((status = 200, description = "What was restored", body = Undone)))]
pub(crate) async fn undo(BodyRequest { server, caller, body }: BodyRequest<Undo>) -> HttpResult {
    let node = server.node();
    node.access().permit_anywhere(&caller.authority, Right::Register)?;

    let caller = caller.with_reason(body.reason.as_deref())?;
    let dry_run = body.dry_run;
    let undone = match (body.deletion, body.znodes) {
        (Some(zxid), None) if body.counters.is_empty() => {
            undo_change(node, &caller, zxid, dry_run).await?
        }
        (Some(_), None) => return Err(ServiceError::bad_arguments("counters requires znodes")),
        (None, Some(znodes)) => {
            let request = from_backup(node, &caller, znodes, body.counters)?;
            admin::restore(node, &caller, RestoreRequest { dry_run, ..request }).await?
        }
        _ => return Err(ServiceError::bad_arguments("specify exactly one of deletion or znodes")),
    };
    answer::ok(Zxid(undone.zxid), &undone)
}

/// Restores what the transaction `zxid` deleted, and reverts the values that it overwrote.
async fn undo_change(
    node: &Node,
    caller: &Caller,
    zxid: u64,
    dry_run: bool,
) -> Result<Undone, ServiceError> {
    let overwrites = Overwrites::find(node, caller, zxid);
    let (request, omissions) = match (from_deletion(node, caller, zxid), &overwrites) {
        (Err(_), Some(overwrites)) => return overwrites.revert(node, caller, dry_run).await,
        (deletion, _) => deletion?,
    };

    // Revert first: if a value has changed again, the rest of the transaction must stay too.
    let mut reverted = None;
    if let Some(overwrites) = overwrites.filter(|overwrites| !overwrites.are_all_new()) {
        let outcome = overwrites.revert(node, caller, dry_run).await?;
        if outcome.refused.iter().any(|znode| znode.failed) {
            return Ok(outcome);
        }
        reverted = Some(outcome);
    }

    let mut undone = admin::restore(node, caller, RestoreRequest { dry_run, ..request }).await?;
    undone.refused.extend(omissions);
    if let Some(reverted) = reverted {
        undone.restored.extend(reverted.restored);
        undone.refused.extend(reverted.refused);
    }
    Ok(undone)
}

/// Returns the ops that undoing the transaction `zxid` would apply to `tree`, except for those that
/// return znodes to their sessions.
pub(super) fn undo_ops(node: &Node, caller: &Caller, tree: &Tree, zxid: u64) -> Vec<Op> {
    let mut ops = Vec::new();
    if let Ok((request, _)) = from_deletion(node, caller, zxid) {
        ops.extend(request.into_persistent_ops(tree));
    }
    if let Some(overwrites) = Overwrites::find(node, caller, zxid) {
        ops.extend(overwrites.plan(tree).unwrap_or_default());
    }
    ops
}

/// Builds the request that undoes the deletion `zxid`. Also returns the parts of the deletion that
/// cannot be restored.
fn from_deletion(
    node: &Node,
    caller: &Caller,
    zxid: u64,
) -> Result<(RestoreRequest, Vec<NotRestored>), ServiceError> {
    let deletion = node.monitoring().deletion(zxid).ok_or_else(|| {
        let message = format!(
            "this node has no record of deletion {zxid}: try another node, or restore the \
                 path from a backup"
        );
        ServiceError::with_message(Code::NoNode, message)
    })?;

    let tree = node.local();
    let readable = deletion.znodes().filter(|znode| may_read(&tree, &caller.authority, znode));
    let znodes: Vec<DeletedZnode> = readable.cloned().collect();
    let paths: BTreeSet<&ZnodePath> = znodes.iter().map(|znode| &znode.path).collect();
    let counters = deletion.counters().filter(|(path, _)| paths.contains(path));
    let counters = counters.map(|(path, next)| (path.clone(), next)).collect();

    let mut reasons = Vec::new();
    if deletion.is_partial {
        reasons.push("this node retains only part of the deletion: restore it from a backup");
    }
    if znodes.len() < deletion.znodes().count() {
        reasons.push("the deletion includes znodes that you may not read");
    }

    // A client that may read none of the deleted znodes must learn nothing about the deletion.
    let mut omissions = Vec::new();
    if !paths.is_empty() {
        for reason in reasons {
            let path = ZnodePath::common_ancestor(paths.iter().copied()).to_owned();
            omissions.push(NotRestored { path, message: reason.to_owned(), failed: true });
        }
    }

    Ok((RestoreRequest { znodes, counters, deletion: Some(deletion), dry_run: false }, omissions))
}

/// Validates the znodes and counters that a client has sent, and builds the request that restores
/// them.
fn from_backup(
    node: &Node,
    caller: &Caller,
    znodes: Vec<FormerZnode>,
    counters: BTreeMap<String, u32>,
) -> Result<RestoreRequest, ServiceError> {
    read::in_range("the number of znodes", znodes.len(), 0..=RESTORED_AT_ONCE_MAX)?;
    // Each znode can have a counter, and so can its parent.
    read::in_range("the number of counters", counters.len(), 0..=2 * RESTORED_AT_ONCE_MAX)?;

    let parse = |(index, znode)| parse_former_znode(znode).map_err(|err| err.with_index(index));
    let znodes: Vec<DeletedZnode> =
        znodes.into_iter().enumerate().map(parse).collect::<Result<_, _>>()?;

    // Restoring into a session needs `operate`: nothing proves that the session owned this
    // instance, and admission rules are not applied.
    for znode in znodes.iter().filter(|znode| !znode.session.is_none()) {
        let path = znode.path.as_str();
        node.access().permit_at(caller.session, &caller.authority, path, Right::Operate)?;
    }

    let mut checked = BTreeMap::new();
    for (path, next) in counters {
        let path = ZnodePath::parse(&path)?;
        let next = read::in_range("a counter", next, 0..=i32::MAX.cast_unsigned())?;

        // The response would reveal the counter of a znode that the client may not read.
        if node.local().may(&caller.authority, path.as_str(), Right::Read) {
            checked.insert(path, next);
        }
    }

    Ok(RestoreRequest { znodes, counters: checked, deletion: None, dry_run: false })
}

/// Validates a znode from a backup, using the same checks as a create request.
fn parse_former_znode(znode: FormerZnode) -> Result<DeletedZnode, ServiceError> {
    let FormerZnode { path, data, encoding, acl, mode, ttl_ms, session } = znode;
    if (mode == Mode::Ephemeral) != session.is_some() {
        let message = "mode ephemeral requires a session ID, and no other mode accepts one";
        return Err(ServiceError::bad_arguments(message));
    }

    let session = session.as_deref().map(SessionId::from_str).transpose();
    let session = session.map_err(ServiceError::bad_arguments)?.unwrap_or(SessionId::NONE);
    let acl = if acl.is_empty() { Vec::new() } else { acl_from_rules(acl)? };

    let options = CreateOptions { mode, ttl_ms, has_session: true, ..CreateOptions::default() };
    match options.into_op(&path, decode_data(data, encoding)?, acl)? {
        Op::Create { data, acl, mode, .. } => Ok(DeletedZnode {
            path: ZnodePath::parse(&path)?,
            data,
            acl: acl.into(),
            mode,
            session,
        }),
        _ => Err(ServiceError::from_code(Code::BadArguments)),
    }
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct EmptiedParams {
    /// Preview the deletion of the znode at this path, and of everything under it.
    path: Option<String>,
    /// Preview the removal of the member with this node ID, which affects the instances whose
    /// providers are connected to it.
    node: Option<u64>,
}

/// Previews which live instances consumers would lose if a subtree were deleted or a member
/// removed.
#[utoipa::path(get, path = "/v1/emptied", tag = "znodes", params(EmptiedParams),
    responses((status = 200, description = "The services", body = Emptied)))]
pub(crate) async fn get_emptied(
    QueryRequest { server, caller, params }: QueryRequest<EmptiedParams>,
) -> HttpResult {
    let path = params.path.as_deref().map(ZnodePath::parse).transpose()?;
    if path.is_some() == params.node.is_some() {
        return Err(ServiceError::bad_arguments("specify exactly one of path or node"));
    }

    let view = server.latest().await?;
    let site = caller.client_network();
    let build = move |tree: &Tree| {
        let leaving = match &path {
            Some(path) => admin::instances_below(tree, path),
            None => admin::registrations_via_node(tree, params.node.unwrap_or_default()),
        };
        let Impact { harmed, emptied } = admin::visible_impact(tree, &caller.authority, &leaving);
        answer::ok(tree.zxid(), &Emptied { services: emptied, harmed, zxid: tree.zxid().0 })
    };
    long_read(server.node().clone(), site, view, None, build).await
}
