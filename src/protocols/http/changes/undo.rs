//! Undoes changes, restores znodes, and previews what a deletion would take from services.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use roost_cluster::node::{DeletedZnode, Node};
use roost_core::access::Right;
use roost_core::api::{Emptied, FormerZnode, Mode, NotRestored, Undone};
use roost_core::limits::{LARGE_DATA_BYTES_MAX, RESTORE_REQUEST_ZNODES_MAX};
use roost_core::tree::Tree;
use roost_core::types::{Code, Op, SessionId, ZnodePath, Zxid};

use crate::http::dto::{CreateOptions, acl_from_rules, decode_data_up_to};
use crate::http::policies::service_override::is_additional_part;
use crate::http::request::read;
use crate::http::{
    BodyRequest, Caller, HttpResult, QueryRequest, ServiceError, answer, long_read, retries,
};
use crate::services::admin::{self, Impact, Overwrites, RestoreRequest};
use crate::services::locks;

/// A request to restore znodes. Specify exactly one of `deletion` and `znodes`.
#[derive(Debug, Deserialize, ToSchema)]
#[schema(as = Undo)]
pub(crate) struct UndoBody {
    /// A deletion ID from `GET /v1/deletions`, or the zxid of a change from `GET /v1/edits` or
    /// `GET /v1/history`.
    deletion: Option<u64>,
    /// Up to 50,000 znodes to restore, for example from a backup. Send a key together with its
    /// children.
    znodes: Option<Vec<FormerZnode>>,
    /// The next sequence number for sequential children, keyed by parent path. Used with `znodes`,
    /// and limited to 100,000 entries. A counter that is already higher is never lowered.
    #[serde(default)]
    counters: BTreeMap<String, u32>,
    /// Restore only what is at or under this path. Its missing ancestors come back without data.
    path: Option<String>,
    /// Also reset existing znodes and keys to their data in `znodes`.
    #[serde(default)]
    overwrite: bool,
    /// The reason to record in the audit log.
    reason: Option<String>,
    /// Report what would be restored, without restoring anything.
    #[serde(default)]
    dry_run: bool,
}

/// Undoes a deletion or a change to a value, or restores znodes from a backup.
///
/// A key is restored together with its attributes. Znodes that have been recreated or changed again
/// are left unchanged, and so are Consul keys that a session holds or held. Instances are returned
/// to their sessions, if those are still open. Sequence counters never move backwards, and locks
/// are never restored from a backup.
#[utoipa::path(post, path = "/v1/undo", tag = "znodes", request_body = UndoBody,
    responses((status = 200, description = "What was restored", body = Undone)))]
pub(crate) async fn undo(
    BodyRequest { server, caller, body }: BodyRequest<UndoBody>,
) -> HttpResult {
    let node = server.node();
    check_may_undo(node, &caller)?;
    if let Some(zxid) = body.deletion {
        // The client may just have made the deletion through another node.
        if node.local().zxid().0 < zxid {
            server.latest().await?;
        }
        node.monitoring().wait_for_histories().await;
    }

    let UndoBody { deletion, znodes, counters, path, overwrite, reason, dry_run } = body;
    let caller = caller.with_reason(reason.as_deref())?;
    let root = ZnodePath::parse(path.as_deref().unwrap_or("/"))?;
    let (mut request, omissions) = match (deletion, znodes) {
        (Some(_), None) if overwrite => {
            return Err(ServiceError::bad_arguments("overwrite requires znodes"));
        }
        (Some(zxid), None) if counters.is_empty() => from_change(node, &caller, zxid, &root)?,
        (Some(_), None) => return Err(ServiceError::bad_arguments("counters requires znodes")),
        (None, Some(znodes)) => (from_backup(node, &caller, znodes, counters)?, Vec::new()),
        _ => return Err(ServiceError::bad_arguments("specify exactly one of deletion or znodes")),
    };
    if path.is_some() {
        let tree = server.latest().await?.tree;
        request.restrict_to(&tree, &root, |path| is_additional_part(&root, path))?;
    }

    let request = RestoreRequest { resets_values: overwrite, omissions, dry_run, ..request };
    let undone = admin::restore(node, &caller, request).await?;
    let respond = if dry_run { answer::ok } else { retries::stored };
    respond(Zxid(undone.zxid), &undone)
}

/// Fails unless the caller may make some change that an undo can revert. `Steer` is enough for
/// overrides, but does not include `Register`.
pub(super) fn check_may_undo(node: &Node, caller: &Caller) -> Result<(), ServiceError> {
    if !node.local().access().may_anywhere(&caller.authority, Right::Steer) {
        node.access().permit_anywhere(&caller.authority, Right::Register)?;
    }
    Ok(())
}

/// Builds the request that restores what the transaction `zxid` deleted, and reverts the values
/// that it overwrote. Also returns what cannot be restored under `root`.
fn from_change(
    node: &Node,
    caller: &Caller,
    zxid: u64,
    root: &ZnodePath,
) -> Result<(RestoreRequest, Vec<NotRestored>), ServiceError> {
    let overwrites = Overwrites::find(node, caller, zxid);
    let (request, omissions) = match from_deletion(node, caller, zxid, root) {
        Err(_) if !overwrites.is_empty() => Default::default(),
        deletion => deletion?,
    };
    Ok((RestoreRequest { overwrites, ..request }, omissions))
}

/// Returns the ops that undoing the transaction `zxid` would apply to `tree`, except for those that
/// return znodes to their sessions.
pub(crate) fn undo_ops(node: &Node, caller: &Caller, tree: &Tree, zxid: u64) -> Vec<Op> {
    let change = from_change(node, caller, zxid, &ZnodePath::root());
    change.map(|(request, _)| request.into_persistent_ops(tree, caller)).unwrap_or_default()
}

/// Builds the request that undoes the deletion `zxid`. Also returns the parts of the deletion
/// under `root` that cannot be restored.
fn from_deletion(
    node: &Node,
    caller: &Caller,
    zxid: u64,
    root: &ZnodePath,
) -> Result<(RestoreRequest, Vec<NotRestored>), ServiceError> {
    let unknown = || {
        let message = format!(
            "this node has no record of deletion {zxid}: try another node, or restore the \
                 path from a backup"
        );
        ServiceError::with_message(Code::NoNode, message)
    };
    let deletion = node.monitoring().deletion(zxid).ok_or_else(unknown)?;

    let tree = node.local();
    let hidden = deletion.values().filter(|(znode, value)| {
        !tree.may_read_deleted(*value, znode.data.as_deref(), &caller.authority)
    });
    let hidden: Vec<&DeletedZnode> = hidden.map(|(znode, _)| znode).collect();
    let forgotten: Vec<DeletedZnode> = deletion.forgotten_znodes().collect();
    let unavailable = || hidden.iter().copied().chain(&forgotten);

    let left_out: BTreeSet<ZnodePath> =
        unavailable().map(|znode| admin::item_path(&znode.path)).collect();
    let readable =
        || deletion.znodes().filter(|znode| !left_out.contains(&admin::item_path(&znode.path)));
    let paths: BTreeSet<&ZnodePath> = readable().map(|znode| &znode.path).collect();

    // An empty response would say that nothing is missing.
    if paths.is_empty() && !left_out.is_empty() {
        return Err(unknown());
    }

    let counters = deletion.counters().filter(|(path, _)| paths.contains(path));
    let counters = counters.map(|(path, next)| (path.clone(), next)).collect();

    // A folder above the caller's grants has to come back too, and must not lose its ACL.
    let ancestors: BTreeSet<&str> =
        paths.iter().flat_map(|path| path.self_and_ancestors()).collect();
    let is_ancestor = |znode: &DeletedZnode| ancestors.contains(znode.path.as_str());
    let folders = unavailable()
        .filter(|znode| is_ancestor(znode) && tree.get(znode.path.as_str()).is_none())
        .map(|znode| DeletedZnode { data: None, ..znode.clone() });
    let znodes = readable().cloned().chain(folders).collect();

    let is_lost = |znode: &DeletedZnode| {
        let is_bare_folder = is_ancestor(znode) && znode.data.is_none();
        root.contains(znode.path.as_str()) && !is_bare_folder
    };
    let mut reasons = Vec::new();
    if deletion.is_partial {
        reasons
            .push(("this node retains only part of the deletion: restore it from a backup", true));
    }
    if hidden.iter().copied().any(is_lost) {
        reasons.push(("the deletion includes znodes that you may not read", true));
    }
    if forgotten.iter().any(is_lost) {
        reasons.push(("the deletion includes values that were purged or not kept", false));
    }

    // A client that may read none of the deleted znodes must learn nothing about the deletion.
    let inside = || paths.iter().copied().filter(|path| root.contains(path.as_str()));
    let mut omissions = Vec::new();
    if inside().next().is_some() {
        for (reason, failed) in reasons {
            let path = ZnodePath::common_ancestor(inside()).to_owned();
            omissions.push(NotRestored { path, message: reason.to_owned(), failed });
        }
    }

    let deletion = Some(deletion);
    Ok((RestoreRequest { znodes, counters, deletion, ..RestoreRequest::default() }, omissions))
}

/// Validates the znodes and counters that a client has sent, and builds the request that restores
/// them.
fn from_backup(
    node: &Node,
    caller: &Caller,
    znodes: Vec<FormerZnode>,
    counters: BTreeMap<String, u32>,
) -> Result<RestoreRequest, ServiceError> {
    read::in_range("the number of znodes", znodes.len(), 0..=RESTORE_REQUEST_ZNODES_MAX)?;
    // Each znode can have a counter, and so can its parent.
    read::in_range("the number of counters", counters.len(), 0..=2 * RESTORE_REQUEST_ZNODES_MAX)?;

    let parse = |(index, znode)| parse_former_znode(znode).map_err(|err| err.with_index(index));
    let znodes: Vec<DeletedZnode> =
        znodes.into_iter().enumerate().map(parse).collect::<Result<_, _>>()?;

    // Restoring into a session needs `operate`: nothing proves that the session owned this
    // instance.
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

    Ok(RestoreRequest { znodes, counters: checked, ..RestoreRequest::default() })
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
    let data = decode_data_up_to(data, encoding, LARGE_DATA_BYTES_MAX)?;
    match options.into_op(&path, data, acl)? {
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
    /// Preview which locks the end of the session with this ID would release.
    session: Option<String>,
}

/// The maximum number of locks that a preview names.
const PREVIEWED_LOCKS_MAX: usize = 100;

/// What a deletion would take from services, and from the holders of locks.
#[derive(Serialize, ToSchema)]
struct DeletionPreview {
    #[serde(flatten)]
    emptied: Emptied,
    /// The paths of up to 100 locks that their holders would lose.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    locks: Vec<String>,
}

/// Previews which live instances consumers would lose if a subtree were deleted or a member
/// removed, and which locks their holders would lose.
#[utoipa::path(get, path = "/v1/emptied", tag = "znodes", params(EmptiedParams),
    responses((status = 200, description = "The services and locks", body = DeletionPreview)))]
pub(crate) async fn get_emptied(
    QueryRequest { server, caller, params }: QueryRequest<EmptiedParams>,
) -> HttpResult {
    let path = params.path.as_deref().map(ZnodePath::parse).transpose()?;
    let session = params.session.as_deref().map(SessionId::from_str).transpose();
    let session = session.map_err(ServiceError::bad_arguments)?;
    let selectors = [path.is_some(), params.node.is_some(), session.is_some()];
    if selectors.iter().filter(|is_set| **is_set).count() != 1 {
        return Err(ServiceError::bad_arguments("specify exactly one of path, node or session"));
    }

    let view = server.latest().await?;
    let network = caller.client_network();
    let build = move |tree: &Tree| {
        let Impact { harmed, emptied, .. } = match &path {
            Some(path) => admin::deletion_impact(tree, &caller.authority, path),
            None => {
                let leaving = params.node.map(|node| admin::registrations_via_node(tree, node));
                admin::visible_impact(tree, &caller.authority, &leaving.unwrap_or_default())
            }
        };
        let emptied = Emptied { services: emptied, harmed, zxid: tree.zxid().0 };

        let deleted = path.iter().flat_map(|path| tree.subtree(path.as_str()));
        let owned = session.into_iter().flat_map(|session| tree.ephemerals(session));
        let deleted = deleted.map(|(path, _)| path).chain(owned);
        let locks = locks::released_by(tree, deleted, &caller.authority);
        let locks = locks.iter().take(PREVIEWED_LOCKS_MAX).map(ZnodePath::to_string).collect();
        answer::ok(tree.zxid(), &DeletionPreview { emptied, locks })
    };
    long_read(server.node().clone(), network, view, None, build).await
}
