//! Lets operators remove the registrations of any session, and optionally block the instances from
//! registering again.

use std::collections::BTreeSet;

use roost_cluster::node::{Consistency, Node};
use roost_core::access::Right;
use roost_core::api::{Deregistered, Deregistration, ProviderName};
use roost_core::limits::{DEREGISTER_ZNODES_MAX, MULTI_OPS_MAX};
use roost_core::registry::native_directory;
use roost_core::tree::Tree;
use roost_core::types::{Code, Failure, Op, Reply, ZnodePath, Zxid};

use super::descendants::find_obstacle;
use super::hidden::shown_path;
use super::removal_request::{Block, RegistrationFilter, RemovalRequest, tombstone_path};
use crate::services::admin::{
    Impact, SessionFilter, check_may_close, close_other_sessions, visible_impact,
};
use crate::services::registration::deregistration_error;
use crate::services::{Caller, ServiceError, write};

/// The maximum number of rounds spent looking for instances that registered while the tombstones
/// were being created, or retrying because other clients are changing the same tombstones.
const ROUNDS_MAX: usize = 6;

/// The maximum number of a session's registrations that one request removes, so that it finishes
/// before the client times out. Only a selection by session can match more. The session is closed
/// once it has no registrations left.
const REMOVED_PER_REQUEST_MAX: usize = 4 * DEREGISTER_ZNODES_MAX;

/// Removes several registrations: either the listed ones of the caller's own session, or those of
/// any session that match a filter. `namespace` applies to `body.services`.
pub(crate) async fn deregister_many(
    node: &Node,
    caller: Caller,
    namespace: &str,
    mut body: Deregistration,
) -> Result<Deregistered, ServiceError> {
    let providers = body.providers.take();
    let selectors = [
        providers.is_some(),
        body.instance.is_some(),
        body.session.is_some(),
        body.ip.is_some(),
        body.selector.is_some(),
    ];
    if selectors.iter().filter(|is_set| **is_set).count() != 1 {
        let message = "specify exactly one of providers, instance, session, ip or selector";
        return Err(ServiceError::bad_arguments(message));
    }

    let caller = caller.with_reason(body.reason.as_deref())?;
    match providers {
        Some(providers) => deregister_own(node, &caller, &providers, &body).await,
        None => deregister_selected(node, &caller, RemovalRequest::new(namespace, body)?).await,
    }
}

/// Atomically removes registrations that belong to the caller's own session.
async fn deregister_own(
    node: &Node,
    caller: &Caller,
    providers: &[ProviderName],
    body: &Deregistration,
) -> Result<Deregistered, ServiceError> {
    let session = caller.require_session()?;
    if body.services.is_some() || body.pattern.is_some() {
        let message = "services and pattern cannot be combined with providers, which lists the \
                 registrations explicitly";
        return Err(ServiceError::bad_arguments(message));
    }

    let paths = provider_paths(providers)?;
    let block = Block::new(body)?;
    let tombstones = match &block {
        Some(_) => paths.iter().map(tombstone_path).collect::<Result<Vec<_>, _>>()?,
        None => Vec::new(),
    };

    if body.dry_run {
        let view = node.read(Consistency::Linearizable, Zxid(0)).await?;
        for (index, path) in paths.iter().enumerate() {
            let code = match view.tree.get(path.as_str()).map(|znode| znode.ephemeral_owner()) {
                Some(owner) if owner == Some(session) => continue,
                Some(_) => Code::NoAuth,
                None => Code::NoNode,
            };
            let failure = Failure { code, multi_index: u32::try_from(index).ok() };
            return Err(deregistration_error(&failure, &paths).with_zxid(view.tree.zxid()));
        }
        write::check_deletable(&view.tree, caller, paths.iter())?;
        return Ok(dry_run_response(&view.tree, caller, &paths, &tombstones));
    }

    caller.check_may_change()?;
    for round in 0..ROUNDS_MAX {
        let mut ops: Vec<Op> =
            paths.iter().map(|path| Op::DeleteOwn { path: path.clone() }).collect();
        if let Some(block) = &block {
            ops.extend(block.ops(&node.local(), &tombstones, node.wall_ms())?);
        }

        // The ops after the deletions write the tombstones, so their errors refer to `block_ms`.
        let attribute_to_block =
            |cause: ServiceError| cause.attribute_to_field(paths.len(), "block_ms");
        let outcome = node.submit(caller.request(round, Op::Multi(ops))).await;
        let outcome = outcome.map_err(|err| attribute_to_block(err.into()))?;

        match outcome.result {
            Ok(Reply::Multi(_)) => {
                return Ok(Deregistered {
                    removed: path_strings(&paths),
                    tombstones: path_strings(&tombstones),
                    zxid: outcome.zxid.0,
                    ..Deregistered::default()
                });
            }
            Ok(_) => return Err(write::idempotency_key_mismatch(outcome.zxid)),
            // Another client has created or deleted the same tombstone, so try again.
            Err(Failure { code: Code::NoNode | Code::NodeExists, multi_index: Some(index) })
                if index as usize >= paths.len() => {}
            Err(failure) => {
                return Err(attribute_to_block(deregistration_error(&failure, &paths))
                    .with_zxid(outcome.zxid));
            }
        }
    }

    Err(contention_error())
}

fn path_strings(paths: &[ZnodePath]) -> Vec<String> {
    paths.iter().map(ZnodePath::to_string).collect()
}

/// Like [`path_strings`], with placeholders for the paths that are hidden from the caller in `tree`
/// and that its request has not named.
fn shown_paths(
    tree: &Tree,
    caller: &Caller,
    removal: &RemovalRequest,
    paths: &[ZnodePath],
) -> Vec<String> {
    if matches!(removal.filter, RegistrationFilter::Path(_)) {
        return path_strings(paths);
    }
    paths.iter().map(|path| shown_path(tree, &caller.authority, path)).collect()
}

/// Builds the response to a dry run.
fn dry_run_response(
    tree: &Tree,
    caller: &Caller,
    paths: &[ZnodePath],
    tombstones: &[ZnodePath],
) -> Deregistered {
    let Impact { emptied, harmed, .. } = visible_impact(tree, &caller.authority, paths);
    let removed = path_strings(paths);
    let tombstones = path_strings(tombstones);
    let zxid = tree.zxid().0;
    Deregistered {
        removed,
        tombstones,
        session_closed: false,
        dry_run: true,
        emptied,
        harmed,
        zxid,
    }
}

/// Converts the listed providers to the paths of their registrations.
fn provider_paths(providers: &[ProviderName]) -> Result<Vec<ZnodePath>, ServiceError> {
    let count = providers.len();
    if count == 0 || count > MULTI_OPS_MAX {
        let reason =
            format!("providers has {count} entries: it must have between 1 and {MULTI_OPS_MAX}");
        return Err(ServiceError::bad_arguments(reason));
    }

    let to_path = |(index, ProviderName { service, id, namespace }): (usize, &ProviderName)| {
        let namespace = namespace.as_deref().unwrap_or_default();
        let list = native_directory(namespace, service, "providers");
        list.and_then(|list| list.child(id))
            .map_err(|reason| ServiceError::from(reason).with_index(index))
    };
    providers.iter().enumerate().map(to_path).collect()
}

fn contention_error() -> ServiceError {
    ServiceError::busy("other clients are modifying the same tombstones concurrently: retry", 50)
}

/// Returns the registrations that a request would remove, limited to those that the caller may
/// read.
pub(super) async fn select_registrations(
    node: &Node,
    caller: &Caller,
    namespace: &str,
    body: Deregistration,
) -> Result<Vec<ZnodePath>, ServiceError> {
    let request = RemovalRequest::new(namespace, body)?;
    let tree = node.read(Consistency::Linearizable, Zxid(0)).await?.tree;
    request.check_wildcards(&tree)?;

    let candidates = request.candidates(&tree)?.into_iter().map(|(path, _)| path);
    let may_read = |path: &ZnodePath| tree.may(&caller.authority, path.as_str(), Right::Read);
    Ok(candidates.filter(may_read).collect())
}

/// Removes the registrations that `removal` selects. This takes one transaction, or several if a
/// session has very many.
///
/// If the request creates tombstones, it then checks again for instances that registered just
/// before the transaction. After the transaction, none can.
async fn deregister_selected(
    node: &Node,
    caller: &Caller,
    mut removal: RemovalRequest,
) -> Result<Deregistered, ServiceError> {
    if matches!(removal.filter, RegistrationFilter::Session(session) if session != caller.session) {
        node.access().permit_at(caller.session, &caller.authority, "/", Right::Operate)?;
    }

    let mut view = node.read(Consistency::Linearizable, Zxid(0)).await?;
    removal.resolve_services(&view.tree, &caller.authority)?;
    if let RegistrationFilter::Session(session) = removal.filter {
        check_may_close(&view.tree, caller, session)?;
    }

    let mut response = Deregistered { zxid: view.tree.zxid().0, ..Deregistered::default() };
    let mut removed_before = 0;
    // The registrations that the latest transaction had to skip, because they still have children.
    let mut skipped = BTreeSet::new();
    for round in 0.. {
        let mut candidates = removal.candidates(&view.tree)?;
        // Do not touch or reveal registrations that the caller may not read.
        let may_read =
            |path: &ZnodePath| view.tree.may(&caller.authority, path.as_str(), Right::Read);
        candidates.retain(|(path, _)| may_read(path));
        let tombstones = removal.tombstones(&candidates)?;
        let leaving = candidates.iter().map(|(path, _)| path);
        let permitted = write::check_deletable(&view.tree, caller, leaving);

        if removal.dry_run {
            permitted?;
            let paths: Vec<_> = candidates.into_iter().map(|(path, _)| path).collect();
            return Ok(Deregistered {
                removed: shown_paths(&view.tree, caller, &removal, &paths),
                tombstones: shown_paths(&view.tree, caller, &removal, &tombstones),
                ..dry_run_response(&view.tree, caller, &paths, &[])
            });
        }

        let is_finished = round > 0
            && candidates.iter().all(|candidate| {
                skipped.contains(candidate)
                    && find_obstacle(&view.tree, &caller.authority, &candidate.0).is_some()
            });
        // A round without progress means that others keep registering the same instances.
        let is_stuck = round >= ROUNDS_MAX && response.removed.len() == removed_before;
        if is_finished || is_stuck || round >= ROUNDS_MAX && removal.block.is_some() {
            break;
        }

        removed_before = response.removed.len();
        let is_last = candidates.len() <= DEREGISTER_ZNODES_MAX;
        candidates.truncate(DEREGISTER_ZNODES_MAX);
        let op = removal.op(
            &view.tree,
            &caller.authority,
            candidates.clone(),
            &tombstones,
            node.wall_ms(),
        )?;
        caller.check_may_submit(&op)?;
        let request = match candidates.first() {
            // A copy may find fewer batches left, so their rounds do not identify them.
            Some((first, czxid)) if round > 0 && removal.block.is_none() => {
                caller.for_step(format!("{first} {czxid}")).request(round, op)
            }
            _ => caller.request(round, op),
        };

        // Our own error suggests the missing grants. Blocking requires a different permission, so
        // in that case keep the node's error, which names it.
        let denial = permitted.err().filter(|_| removal.block.is_none());
        let explain = |err: ServiceError| {
            denial.clone().filter(|_| err.has_code(Code::NoAuth)).unwrap_or(err)
        };
        let outcome = node.submit(request).await.map_err(|error| explain(error.into()))?;
        let before = std::mem::replace(&mut view.tree, node.local());

        match outcome.result {
            Ok(Reply::Multi(mut replies)) => match replies.pop() {
                Some(Reply::Deregistered { paths }) => {
                    response.zxid = outcome.zxid.0;
                    response.removed.extend(shown_paths(&before, caller, &removal, &paths));
                    response.tombstones.extend(shown_paths(&before, caller, &removal, &tombstones));

                    let remains = |(path, czxid): &(ZnodePath, Zxid)| {
                        view.tree.get(path.as_str()).is_some_and(|znode| {
                            znode.stat().czxid == *czxid && znode.num_children() > 0
                        })
                    };
                    skipped = candidates.into_iter().filter(remains).collect();
                    if removal.block.is_none() && is_last && skipped.is_empty() {
                        break;
                    }
                    if response.removed.len() >= REMOVED_PER_REQUEST_MAX {
                        return Ok(response);
                    }
                }
                _ => return Err(write::idempotency_key_mismatch(outcome.zxid)),
            },
            Ok(_) => return Err(write::idempotency_key_mismatch(outcome.zxid)),
            // Another client has created or deleted the same tombstone, so try again.
            Err(failure) if matches!(failure.code, Code::NoNode | Code::NodeExists) => {
                if round + 1 == ROUNDS_MAX {
                    return Err(contention_error());
                }
            }
            Err(failure) => {
                return Err(explain(ServiceError::from_code(failure.code)).with_zxid(outcome.zxid));
            }
        }
    }

    response.tombstones.sort();
    response.tombstones.dedup();

    if let RegistrationFilter::Session(session) = removal.filter {
        // If this request is a retry, the first attempt may already have closed the session.
        let (ended, _) = close_other_sessions(node, caller, &[session], SessionFilter::All).await?;
        response.session_closed = !ended.is_empty();
    }

    let target = &removal.filter;
    let reason = &removal.reason;
    let removed = response.removed.len();
    tracing::info!(
        ?target,
        reason,
        removed,
        block_ms = removal.block.as_ref().map(|block| block.ms),
        "an operator removed registrations"
    );

    check_none_skipped(&view.tree, caller, &skipped, &response)?;
    Ok(response)
}

/// Fails with `not_empty` if any registration was `skipped`, because its instance still gets
/// traffic. `response` has what the request did achieve.
fn check_none_skipped(
    tree: &Tree,
    caller: &Caller,
    skipped: &BTreeSet<(ZnodePath, Zxid)>,
    response: &Deregistered,
) -> Result<(), ServiceError> {
    let Some((path, _)) = skipped.first() else { return Ok(()) };
    let obstacle = find_obstacle(tree, &caller.authority, path)
        .unwrap_or("another client keeps creating znodes under it");

    let path = shown_path(tree, &caller.authority, path);
    let removed = response.removed.len();
    let selected = removed + skipped.len();
    let block = if response.tombstones.is_empty() { "" } else { " and set the block" };
    let message = format!(
        "removed {removed} of {selected} registrations{block}, but {path} remains because \
         {obstacle}: drain it, or delete it with `roost rm -r`"
    );
    Err(ServiceError::with_message(Code::NotEmpty, message).with_zxid(tree.zxid()))
}
