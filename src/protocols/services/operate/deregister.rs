//! Operators remove registrations of any session, and may keep the instances from registering again.

use super::removal_request::{Block, RegistrationFilter, RemovalRequest, tombstone};
use crate::access::Right;
use crate::api::{Deregistered, Deregistration, ProviderName};
use crate::limits::{DEREGISTER_ZNODES_MAX, MULTI_OPS_MAX};
use crate::node::{Consistency, Node};
use crate::registry::own_directory;
use crate::services::offer::not_deregistered;
use crate::services::operate::{Harm, Which, check_endable, end_others, shown_harm};
use crate::services::{Caller, ServiceError, write};
use crate::tree::Tree;
use crate::types::{Code, Failure, Op, Reply, ZnodePath, Zxid};

/// How often to look again for instances that registered while the tombstones were created, or to retry if others change the
/// same tombstones.
const ROUNDS_MAX: usize = 6;

/// How many registrations of a session a request removes, so that it does not last longer than clients wait. Only a session can have more. It
/// is closed when no registration is left.
const REMOVED_AT_ONCE_MAX: usize = 4 * DEREGISTER_ZNODES_MAX;

/// Removes several registrations in one transaction: named ones of the caller's session, or selected ones of any session.
/// `namespace` applies to `body.services`.
pub(crate) async fn deregister_many(
    node: &Node,
    caller: Caller,
    namespace: &str,
    mut body: Deregistration,
) -> Result<Deregistered, ServiceError> {
    let named = body.providers.take();
    let wishes = [
        named.is_some(),
        body.instance.is_some(),
        body.session.is_some(),
        body.ip.is_some(),
        body.selector.is_some(),
    ];
    if wishes.iter().filter(|is_there| **is_there).count() != 1 {
        let why = "write exactly one of providers, instance, session, ip and selector";
        return Err(ServiceError::bad_arguments(why));
    }
    let caller = caller.saying(body.reason.as_deref())?;
    match named {
        Some(named) => own(node, &caller, &named, &body).await,
        None => selected(node, &caller, RemovalRequest::new(namespace, body)?).await,
    }
}

/// Removes registrations of the session itself: all of them or none.
async fn own(
    node: &Node,
    caller: &Caller,
    named: &[ProviderName],
    body: &Deregistration,
) -> Result<Deregistered, ServiceError> {
    let session = caller.need_session()?;
    if body.services.is_some() || body.pattern.is_some() {
        let why =
            "services and pattern cannot be combined with providers, which names each registration";
        return Err(ServiceError::bad_arguments(why));
    }
    let paths = paths(named)?;
    let block = Block::new(body)?;
    let tombstones = match &block {
        Some(_) => paths.iter().map(tombstone).collect::<Result<Vec<_>, _>>()?,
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
            return Err(not_deregistered(&failure, &paths).at(view.tree.zxid()));
        }
        write::check_deletable(&view.tree, caller, paths.iter())?;
        return Ok(trial(&view.tree, caller, &paths, &tombstones));
    }
    for round in 0..ROUNDS_MAX {
        let mut ops: Vec<Op> =
            paths.iter().map(|path| Op::DeleteOwn { path: path.clone() }).collect();
        if let Some(block) = &block {
            ops.extend(block.ops(&node.local(), &tombstones, node.wall_ms())?);
        }
        let of_block = |failed: ServiceError| failed.of_field_beyond(paths.len(), "block_ms");
        let answer = node.submit(caller.request(round, Op::Multi(ops))).await;
        let answer = answer.map_err(|err| of_block(err.into()))?;
        match answer.result {
            Ok(Reply::Multi(_)) => {
                return Ok(Deregistered {
                    removed: texts(&paths),
                    tombstones: texts(&tombstones),
                    zxid: answer.zxid.0,
                    ..Deregistered::default()
                });
            }
            Ok(_) => return Err(write::other_kind(answer.zxid)),
            // Another client has created or deleted the same tombstone.
            Err(Failure { code: Code::NoNode | Code::NodeExists, multi_index: Some(index) })
                if index as usize >= paths.len() => {}
            Err(failure) => {
                return Err(of_block(not_deregistered(&failure, &paths)).at(answer.zxid));
            }
        }
    }
    Err(others_interfere())
}

fn texts(paths: &[ZnodePath]) -> Vec<String> {
    paths.iter().map(ZnodePath::to_string).collect()
}

/// Returns the answer to a request that only asks what would be removed.
fn trial(
    tree: &Tree,
    caller: &Caller,
    paths: &[ZnodePath],
    tombstones: &[ZnodePath],
) -> Deregistered {
    let Harm { emptied, harmed } = shown_harm(tree, &caller.authority, paths);
    let (removed, tombstones, zxid) = (texts(paths), texts(tombstones), tree.zxid().0);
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

fn paths(named: &[ProviderName]) -> Result<Vec<ZnodePath>, ServiceError> {
    let count = named.len();
    if count == 0 || count > MULTI_OPS_MAX {
        let why =
            format!("the list providers has {count} items: it must have 1 to {MULTI_OPS_MAX}");
        return Err(ServiceError::bad_arguments(why));
    }
    let path = |(index, ProviderName { service, id, namespace }): (usize, &ProviderName)| {
        let namespace = namespace.as_deref().unwrap_or_default();
        let list = own_directory(namespace, service, "providers");
        list.and_then(|list| list.child(id)).map_err(|why| ServiceError::from(why).in_item(index))
    };
    named.iter().enumerate().map(path).collect()
}

fn others_interfere() -> ServiceError {
    ServiceError::busy("other clients keep changing the same tombstones: retry", 50)
}

/// Returns the registrations that a request would remove, as far as the caller may read them.
pub(super) async fn selected_by(
    node: &Node,
    caller: &Caller,
    namespace: &str,
    body: Deregistration,
) -> Result<Vec<ZnodePath>, ServiceError> {
    let wish = RemovalRequest::new(namespace, body)?;
    let tree = node.read(Consistency::Linearizable, Zxid(0)).await?.tree;
    let candidates = wish.candidates(&tree)?.into_iter().map(|(path, _)| path);
    let may_read = |path: &ZnodePath| tree.may(&caller.authority, path.as_str(), Right::Read);
    Ok(candidates.filter(may_read).collect())
}

/// Removes the selected registrations in one transaction, or in several if a session has very many. With tombstones it then looks again for
/// instances that registered before the transaction; after it, none can.
async fn selected(
    node: &Node,
    caller: &Caller,
    mut wish: RemovalRequest,
) -> Result<Deregistered, ServiceError> {
    if matches!(wish.wanted, RegistrationFilter::Session(session) if session != caller.session) {
        node.access().permit_at(caller.session, &caller.authority, "/", Right::Operate)?;
    }
    let mut view = node.read(Consistency::Linearizable, Zxid(0)).await?;
    wish.resolve_services(&view.tree)?;
    if let RegistrationFilter::Session(session) = wish.wanted {
        check_endable(&view.tree, caller, session)?;
    }
    let mut done = Deregistered { zxid: view.tree.zxid().0, ..Deregistered::default() };
    let mut removed_before = 0;
    for round in 0.. {
        let mut candidates = wish.candidates(&view.tree)?;
        // Others are none of the caller's business.
        let may_read =
            |path: &ZnodePath| view.tree.may(&caller.authority, path.as_str(), Right::Read);
        candidates.retain(|(path, _)| may_read(path));
        let tombstones = wish.tombstones(&candidates)?;
        let leaving = candidates.iter().map(|(path, _)| path);
        let permitted = write::check_deletable(&view.tree, caller, leaving);
        if wish.dry_run {
            permitted?;
            let paths: Vec<_> = candidates.into_iter().map(|(path, _)| path).collect();
            return Ok(trial(&view.tree, caller, &paths, &tombstones));
        }
        let is_over = round > 0 && candidates.is_empty();
        // Without progress, others keep registering the same instances.
        let is_stuck = round >= ROUNDS_MAX && done.removed.len() == removed_before;
        if is_over || is_stuck || round >= ROUNDS_MAX && wish.block.is_some() {
            break;
        }
        removed_before = done.removed.len();
        let is_last = candidates.len() <= DEREGISTER_ZNODES_MAX;
        candidates.truncate(DEREGISTER_ZNODES_MAX);
        let op = wish.op(&view.tree, candidates, &tombstones, node.wall_ms())?;
        let mut request = caller.request(round, op);
        if round > 0 && wish.block.is_none() {
            // To remove the next ones can be repeated, and they have no answer of their own.
            request.idempotency_key = None;
        }
        // To block instances needs another permission, which the node names.
        let refused = permitted.err().filter(|_| wish.block.is_none());
        let explained = |failed: ServiceError| {
            refused.clone().filter(|_| failed.is(Code::NoAuth)).unwrap_or(failed)
        };
        let answer = node.submit(request).await.map_err(|error| explained(error.into()))?;
        view.tree = node.local();
        match answer.result {
            Ok(Reply::Multi(mut replies)) => match replies.pop() {
                Some(Reply::Deregistered { paths }) => {
                    done.zxid = answer.zxid.0;
                    done.removed.extend(texts(&paths));
                    done.tombstones.extend(texts(&tombstones));
                    if wish.block.is_none() && is_last {
                        break;
                    }
                    if done.removed.len() >= REMOVED_AT_ONCE_MAX {
                        return Ok(done);
                    }
                }
                _ => return Err(write::other_kind(answer.zxid)),
            },
            Ok(_) => return Err(write::other_kind(answer.zxid)),
            // Another client has created or deleted the same tombstone.
            Err(failure) if matches!(failure.code, Code::NoNode | Code::NodeExists) => {
                if round + 1 == ROUNDS_MAX {
                    return Err(others_interfere());
                }
            }
            Err(failure) => {
                return Err(explained(ServiceError::code(failure.code)).at(answer.zxid));
            }
        }
    }
    done.tombstones.sort();
    done.tombstones.dedup();
    if let RegistrationFilter::Session(session) = wish.wanted {
        // If the request is a retry, the first attempt may have closed it.
        let (ended, _) = end_others(node, caller, &[session], Which::All).await?;
        done.session_closed = !ended.is_empty();
    }
    let (target, reason, removed) = (&wish.wanted, &wish.reason, done.removed.len());
    tracing::info!(
        ?target,
        reason,
        removed,
        block_ms = wish.block.as_ref().map(|block| block.ms),
        "an operator removed registrations"
    );
    Ok(done)
}
