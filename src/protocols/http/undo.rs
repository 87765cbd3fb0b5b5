//! Shows what clients have deleted, restores it, and says before a deletion what services would lose.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use serde::Deserialize;
use utoipa::IntoParams;

use super::dto::{Creation, acl_in, data_in};
use super::{Asked, Caller, HttpResult, Sent, ServiceError, answer, long_read, read};
use crate::access::Right;
use crate::api::{Deletion, Deletions, Emptied, FormerZnode, Mode, NotRestored, Undo, Undone};
use crate::identity::permits;
use crate::limits::RESTORED_AT_ONCE_MAX;
use crate::node::{self, DeletedZnode, Node};
use crate::registry::EntryRole;
use crate::services::follow::view::is_admitted;
use crate::services::operate::{self, Harm, RestoreRequest};
use crate::tree::Tree;
use crate::types::{AclId, Code, Op, Perms, SessionId, ZnodePath, Zxid};

const DELETIONS_DEFAULT: usize = 100;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct DeletionsParams {
    /// Only deletions at or below this path, or of a znode above it.
    path: Option<String>,
    /// The maximum number of deletions, 1 to 10000. Default: 100.
    limit: Option<usize>,
}

/// Shows what clients have deleted within the last 12 hours, and what of it can be restored.
#[utoipa::path(get, path = "/v1/deletions", tag = "znodes", params(DeletionsParams),
    responses((status = 200, description = "The deletions that this node remembers", body = Deletions)))]
pub(crate) async fn get_deletions(
    Asked { server, caller, params }: Asked<DeletionsParams>,
) -> HttpResult {
    let limit = read::page_limit(Some(params.limit.unwrap_or(DELETIONS_DEFAULT)))?;
    let below = ZnodePath::parse(params.path.as_deref().unwrap_or("/"))?;
    let tree = server.node().local();
    let (all, since_ms) = server.node().monitoring().deletions();
    let is_near = |deletion: &Deletion| {
        let top = deletion.path.as_str();
        below.contains(top) || below.self_and_ancestors().any(|path| path == top)
    };
    let shown = all
        .iter()
        .filter_map(|deletion| describe(server.node(), &tree, &caller.authority, deletion));
    let shown = shown.filter(is_near);
    let body = Deletions { deletions: shown.take(limit).collect(), since_ms, zxid: tree.zxid().0 };
    answer::ok(tree.zxid(), &body)
}

/// Returns whether a client could read a znode before it was deleted.
fn may_read(tree: &Tree, authority: &[AclId], znode: &DeletedZnode) -> bool {
    let list = znode.path.parent().filter(|it| tree.layouts().list_at(it.as_str()).is_some());
    tree.may(authority, znode.path.as_str(), Right::Read)
        && list.is_none_or(|list| is_admitted(tree, authority, &list))
        && permits(&znode.acl, authority, Perms::READ)
}

/// Returns what a client may know of a deletion. `None` if it may know nothing.
fn describe(
    node: &Node,
    tree: &Tree,
    authority: &[AclId],
    deletion: &node::Deletion,
) -> Option<Deletion> {
    let known = deletion.znodes().filter(|znode| may_read(tree, authority, znode));
    let known: Vec<&DeletedZnode> = known.collect();
    known.first()?;
    let is_instance = |znode: &&DeletedZnode| {
        operate::role_of(tree, znode, Some(deletion)) == EntryRole::Instance
    };
    Some(Deletion {
        deletion: deletion.zxid(),
        at_ms: deletion.at_ms(),
        path: ZnodePath::common(known.iter().map(|znode| &znode.path)).to_owned(),
        znodes: known.len() as u64,
        instances: known.iter().copied().filter(is_instance).count() as u64,
        missing: operate::count_restorable(node, tree, deletion, &known) as u64,
        partial: deletion.is_partial,
        by: deletion.by(),
        reason: deletion.reason().map(str::to_owned),
    })
}

/// Restores a deletion, or znodes from a backup. Znodes that exist again are left alone. Instances return to their sessions, if these are
/// still open. Sequence counters never go back, and a lock never returns from a backup.
#[utoipa::path(post, path = "/v1/undo", tag = "znodes", request_body = Undo,
    responses((status = 200, description = "What has been restored", body = Undone)))]
pub(crate) async fn undo(Sent { server, caller, body }: Sent<Undo>) -> HttpResult {
    let node = server.node();
    node.access().permit_anywhere(&caller.authority, Right::Register)?;

    let (request, omissions) = match (body.deletion, body.znodes) {
        (Some(zxid), None) if body.counters.is_empty() => from_deletion(node, &caller, zxid)?,
        (Some(_), None) => return Err(ServiceError::bad_arguments("counters requires znodes")),
        (None, Some(znodes)) => (from_backup(node, &caller, znodes, body.counters)?, Vec::new()),
        _ => return Err(ServiceError::bad_arguments("write exactly one of deletion and znodes")),
    };

    let caller = caller.saying(body.reason.as_deref())?;
    let request = RestoreRequest { dry_run: body.dry_run, ..request };
    let mut done = operate::restore(node, &caller, request).await?;
    done.refused.extend(omissions);
    answer::ok(Zxid(done.zxid), &done)
}

/// Returns the request that undoes a deletion, and the parts of the deletion that it lacks.
fn from_deletion(
    node: &Node,
    caller: &Caller,
    zxid: u64,
) -> Result<(RestoreRequest, Vec<NotRestored>), ServiceError> {
    let deletion = node.monitoring().deletion(zxid).ok_or_else(|| {
        let why = format!(
            "this node does not remember the deletion {zxid}: ask another node, or restore the path from a backup"
        );
        ServiceError::because(Code::NoNode, why)
    })?;

    let tree = node.local();
    let readable = deletion.znodes().filter(|znode| may_read(&tree, &caller.authority, znode));
    let znodes: Vec<DeletedZnode> = readable.cloned().collect();
    let paths: BTreeSet<&ZnodePath> = znodes.iter().map(|znode| &znode.path).collect();
    let counters = deletion.counters().filter(|(path, _)| paths.contains(path));
    let counters = counters.map(|(path, next)| (path.clone(), next)).collect();

    let mut reasons = Vec::new();
    if deletion.is_partial {
        reasons.push("this node has forgotten a part of the deletion: restore it from a backup");
    }
    if znodes.len() < deletion.znodes().count() {
        reasons.push("the deletion includes znodes that you may not read");
    }

    // A client that may read nothing of a deletion learns nothing about it.
    let mut omissions = Vec::new();
    for reason in reasons.into_iter().filter(|_| !paths.is_empty()) {
        let path = ZnodePath::common(paths.iter().copied()).to_owned();
        omissions.push(NotRestored { path, message: reason.to_owned(), failed: true });
    }

    Ok((RestoreRequest { znodes, counters, deletion: Some(deletion), dry_run: false }, omissions))
}

/// Checks the znodes and counters that a client has sent, and returns the request for them.
fn from_backup(
    node: &Node,
    caller: &Caller,
    znodes: Vec<FormerZnode>,
    counters: BTreeMap<String, u32>,
) -> Result<RestoreRequest, ServiceError> {
    read::in_range("the number of znodes", znodes.len(), 0..=RESTORED_AT_ONCE_MAX)?;
    // One for each znode, and one for its parent.
    read::in_range("the number of counters", counters.len(), 0..=2 * RESTORED_AT_ONCE_MAX)?;

    let former = |(index, one)| former(one).map_err(|failed| failed.in_item(index));
    let znodes: Vec<DeletedZnode> =
        znodes.into_iter().enumerate().map(former).collect::<Result<_, _>>()?;

    // Nothing proves that the session has had this instance, and admission rules do not apply.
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

fn former(znode: FormerZnode) -> Result<DeletedZnode, ServiceError> {
    let FormerZnode { path, data, encoding, acl, mode, ttl_ms, session } = znode;
    if (mode == Mode::Ephemeral) != session.is_some() {
        let why = "the mode ephemeral needs the id of a session, and no other mode takes it";
        return Err(ServiceError::bad_arguments(why));
    }
    let session = session.as_deref().map(SessionId::from_str).transpose();
    let session = session.map_err(ServiceError::bad_arguments)?.unwrap_or(SessionId::NONE);
    let acl = if acl.is_empty() { Vec::new() } else { acl_in(acl)? };
    let creation = Creation { mode, ttl_ms, session: true, ..Creation::default() };
    match creation.op(&path, data_in(data, encoding)?, acl)? {
        Op::Create { data, acl, mode, .. } => Ok(DeletedZnode {
            path: ZnodePath::parse(&path)?,
            data,
            acl: acl.into(),
            mode,
            session,
        }),
        _ => Err(ServiceError::code(Code::BadArguments)),
    }
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct EmptiedParams {
    /// The path of a znode that would be deleted, with everything below it.
    path: Option<String>,
    /// The id of a member that would be removed: the instances whose programs are connected to it.
    node: Option<u64>,
}

/// Shows which living instances a deletion or the removal of a member would take from consumers.
#[utoipa::path(get, path = "/v1/emptied", tag = "znodes", params(EmptiedParams),
    responses((status = 200, description = "The services", body = Emptied)))]
pub(crate) async fn get_emptied(
    Asked { server, caller, params }: Asked<EmptiedParams>,
) -> HttpResult {
    let path = params.path.as_deref().map(ZnodePath::parse).transpose()?;
    if path.is_some() == params.node.is_some() {
        return Err(ServiceError::bad_arguments("write exactly one of path and node"));
    }
    let view = server.latest().await?;
    let site = caller.site();
    let make = move |tree: &Tree| {
        let leaving = match &path {
            Some(path) => operate::instances_below(tree, path),
            None => operate::instances_through(tree, params.node.unwrap_or_default()),
        };
        let Harm { harmed, emptied } = operate::shown_harm(tree, &caller.authority, &leaving);
        answer::ok(tree.zxid(), &Emptied { services: emptied, harmed, zxid: tree.zxid().0 })
    };
    long_read(server.node().clone(), site, view, None, make).await
}
