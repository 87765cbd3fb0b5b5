//! Submits client writes. A write is planned against the node's current state, and planned again if
//! another client changes that state first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use roost_cluster::node::Node;
use roost_core::access::Right;
use roost_core::tree::{Tree, Znode, permits};
use roost_core::types::{Code, Error, Failure, Op, Perms, Reply, Txn, ZnodePath, Zxid};

use crate::services::error::ErrorCause;
use crate::services::{Caller, ServiceError};

/// The maximum number of attempts when other clients concurrently create or delete the same znodes.
pub(super) const ATTEMPTS_MAX: usize = 6;
/// How long a client should wait before retrying after the last attempt has failed, in ms.
pub(super) const RETRY_AFTER_MS: u64 = 50;
/// How long a node waits for the writes that clean up after a client has left.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before such writes are attempted again.
const CLEANUP_RETRY_DELAY: Duration = Duration::from_millis(250);

/// Submits a single op and returns its reply and zxid. Fails if the tree rejects it.
pub(crate) async fn submit(
    node: &Node,
    caller: Caller,
    op: Op,
) -> Result<(Reply, Zxid), ServiceError> {
    caller.check_may_submit(&op)?;

    // Keep a copy for the error message. Cloning is cheap, because paths and data are shared.
    let requested = op.clone();
    let outcome = node.submit(caller.request(0, op)).await?;

    match outcome.result {
        Ok(reply) => Ok((reply, outcome.zxid)),
        Err(failure) => {
            let err = ServiceError::from_failure(&failure, outcome.zxid);
            if is_session_limit(requested.opens_session(), &failure) {
                return Err(err.into_session_limit());
            }
            if failure.code == Code::NoAuth
                && let Err(blocked) = check_not_blocked(&node.local(), &caller, &requested)
            {
                return Err(err.with_message_for(Code::NoAuth, || blocked.into_message()));
            }
            Err(match explain_failure(&requested, &failure) {
                Some(message) => err.with_message_for(failure.code, || message),
                None => err,
            })
        }
    }
}

/// Fails if `op` would move an instance to an address that `roost deregister --block` has blocked.
/// The tree reports that with the same code as a denial by an ACL.
pub(crate) fn check_not_blocked(tree: &Tree, caller: &Caller, op: &Op) -> Result<(), ServiceError> {
    let authority = &caller.authority;
    for op in op.parts() {
        let Op::SetData { path, data, .. } = op else { continue };

        // A client that would be rejected anyway must not learn which addresses are blocked.
        let may_write = |znode: &Arc<Znode>| permits(znode.acl(), authority, Perms::WRITE);
        let Some(block) = tree.tombstone_of_update(path, data.as_ref(), authority) else {
            continue;
        };
        if !tree.get(path.as_str()).is_some_and(may_write) {
            continue;
        }

        if !tree.acls_permit_since(block, tree.zxid(), authority) {
            return Err(ServiceError::from_code(Code::NoAuth));
        }
        let message = format!(
            "the new address of {path} is blocked: wait for the block {block} to expire, or delete it"
        );
        return Err(ServiceError::with_message(Code::NoAuth, message));
    }
    Ok(())
}

/// Returns whether a request was rejected because the cluster has reached its session limit, rather
/// than because of a quota.
fn is_session_limit(opens_session: bool, failure: &Failure) -> bool {
    opens_session && failure.code == Code::QuotaExceeded && failure.multi_index.unwrap_or(0) == 0
}

/// Explains why the tree rejected `op`, naming the znode and what the client can do. Returns `None`
/// if the code's default message is sufficient.
fn explain_failure(op: &Op, failure: &Failure) -> Option<String> {
    let (path, is_create) = match op {
        Op::Multi(ops) => {
            let failed_op = ops.get(failure.multi_index? as usize)?;
            return explain_failure(failed_op, &Failure::from(failure.code));
        }
        Op::Create { parent, .. } => (parent, true),
        Op::Delete { path, .. }
        | Op::SetData { path, .. }
        | Op::SetAcl { path, .. }
        | Op::Check { path, .. }
        | Op::CheckUnmodified { path, .. } => (path, false),
        _ => return None,
    };

    Some(match (failure.code, op) {
        (Code::NoNode, _) if is_create => {
            format!("the parent {path} does not exist: create it first")
        }
        (Code::NoNode, _) => format!("{path} does not exist"),
        (Code::NodeExists, Op::Create { name, .. }) => {
            format!("{} already exists", path.child(name).ok()?)
        }
        (Code::NotEmpty, _) => format!("{path} has children: delete them first"),
        (Code::BadVersion, _) => format!("{path} has a different version: read it again"),
        (Code::NoChildrenForEphemerals, _) => {
            format!("{path} is ephemeral, so it cannot have children")
        }
        (Code::NoAuth, Op::Delete { .. }) => {
            format!("you may not delete {path}: denied by its parent's access control list")
        }
        (Code::NoAuth, _) if is_create => {
            format!("you may not create children of {path}: denied by its access control list")
        }
        (Code::NoAuth, _) => {
            format!(
                "you may not perform this operation on {path}: denied by its access control list"
            )
        }
        (Code::BadArguments, Op::Delete { .. }) => {
            format!("{path} is a system znode and cannot be deleted")
        }
        (Code::QuotaExceeded, _) => {
            format!("{path} would exceed a quota: see the znodes under /zookeeper/quota")
        }
        _ => return None,
    })
}

/// Submits the op that `plan` builds from this node's current state, retrying on conflicts.
///
/// If the tree rejects the op, `settle` is called with the failure and a state that reflects its
/// cause. It returns the error for the client, or `None` if the state has changed and a new plan
/// may succeed.
///
/// With an idempotency key, the cluster remembers the replies to all attempts, so a client that
/// repeats its request may get the reply to an earlier plan. Neither `settle` nor the code that
/// reads the reply may therefore depend on the plan.
pub(crate) async fn submit_planned(
    node: &Node,
    caller: &Caller,
    plan: impl Fn(&Tree) -> Result<Op, ServiceError>,
    settle: impl Fn(&Failure, &Tree) -> Option<ServiceError>,
) -> Result<(Reply, Zxid), ServiceError> {
    let result = submit_attempts(node, caller, plan, settle).await;
    result.or_else(|err| earlier_success(node, caller).ok_or(err))
}

async fn submit_attempts(
    node: &Node,
    caller: &Caller,
    plan: impl Fn(&Tree) -> Result<Op, ServiceError>,
    settle: impl Fn(&Failure, &Tree) -> Option<ServiceError>,
) -> Result<(Reply, Zxid), ServiceError> {
    for attempt in 0..ATTEMPTS_MAX {
        let request = plan_attempt(node, caller, attempt, &plan)?;
        let opens_session = request.op.opens_session();
        let submitted = node.submit(request).await;
        let outcome = submitted.map_err(|error| ServiceError::from(error).without_index())?;

        match outcome.result {
            Ok(reply) => return Ok((reply, outcome.zxid)),
            Err(failure) => {
                if is_session_limit(opens_session, &failure) {
                    return Err(ServiceError::from_code(failure.code)
                        .into_session_limit()
                        .with_zxid(outcome.zxid));
                }
                if let Some(err) = settle(&failure, &node.local()) {
                    return Err(err.with_zxid(outcome.zxid));
                }
            }
        }
    }

    let message = "other clients are modifying the same znodes concurrently: retry";
    Err(ServiceError::busy(message, RETRY_AFTER_MS))
}

/// Returns the transaction for the op that `plan` builds from this node's current state.
pub(super) fn plan_attempt(
    node: &Node,
    caller: &Caller,
    attempt: usize,
    plan: impl Fn(&Tree) -> Result<Op, ServiceError>,
) -> Result<Txn, ServiceError> {
    let tree = node.local();
    let op = plan(&tree)?;
    caller.check_may_submit(&op)?;
    Ok(caller.planned_at(&tree).request(attempt, op))
}

/// Returns the result of an earlier copy of the request, if that has succeeded. This copy may have
/// failed only because it found the other's effect.
pub(super) fn earlier_success(node: &Node, caller: &Caller) -> Option<(Reply, Zxid)> {
    (0..ATTEMPTS_MAX)
        .map_while(|attempt| node.stored_result(caller.request(attempt, Op::NOOP)))
        .find_map(|stored| Some((stored.result.ok().filter(Reply::met_conditions)?, stored.zxid)))
}

/// Starts a request that consists of [steps](Caller::for_step). This stores a result under the
/// request's own idempotency key, which tells a copy that the steps are still remembered.
pub(crate) async fn begin_steps(node: &Node, caller: &Caller) -> Result<(), ServiceError> {
    if caller.idempotency_key.is_some() {
        node.submit(caller.request(0, Op::NOOP)).await?;
    }
    Ok(())
}

/// Repeats an `attempt` to clean up after a client has left, for as long as the cluster is
/// unavailable. Nobody else would retry it.
pub(crate) async fn retry_cleanup<T, F: Future<Output = Result<T, ServiceError>>>(
    attempt: impl Fn() -> F,
) -> Result<T, ServiceError> {
    loop {
        let outcome = attempt().await;
        match outcome.as_ref().map_err(|err| &err.details().cause) {
            Err(ErrorCause::Failed(
                Error::NoLeader | Error::OutcomeUnknown | Error::Timeout(_) | Error::Busy { .. },
            )) => {}
            _ => return outcome,
        }
        tokio::time::sleep(CLEANUP_RETRY_DELAY).await;
    }
}

/// Runs unguarded `writes` that clean up after a client has left, and abandons them if they are
/// slow. The client may have returned through another node by then, and they would undo its work.
pub(crate) async fn abandon_if_slow<T>(
    writes: impl Future<Output = Result<T, ServiceError>>,
) -> Result<T, ServiceError> {
    tokio::time::timeout(CLEANUP_TIMEOUT, writes).await.map_err(|_| Error::OutcomeUnknown)?
}

/// Atomically submits the ops that `plan` builds from this node's current state, and returns the
/// zxid. The ops are planned again if other clients have concurrently created, modified or deleted
/// the same znodes.
pub(crate) async fn change(
    node: &Node,
    caller: &Caller,
    plan: impl Fn(&Tree) -> Result<Vec<Op>, ServiceError>,
) -> Result<Zxid, ServiceError> {
    let plan = |tree: &Tree| plan(tree).map(combine_ops);
    let (_, zxid) = submit_planned(node, caller, plan, settle_put).await?;
    Ok(zxid)
}

/// The maximum number of lists for which an error message suggests separate grants.
const GRANTS_NAMED_MAX: usize = 5;

/// Checks that the caller may delete all registrations in `paths`, using the same rules as the
/// tree. Fails with `no_auth` and a message that suggests the required grants.
pub(crate) fn check_deletable<'a>(
    tree: &Tree,
    caller: &Caller,
    paths: impl Iterator<Item = &'a ZnodePath>,
) -> Result<(), ServiceError> {
    let has_grant = |path: &ZnodePath| {
        tree.may(&caller.authority, path.as_str(), Right::for_ephemeral(path.as_str()))
    };
    let may_delete = |path: &ZnodePath| {
        let parent = path.parent_str().and_then(|parent| tree.get(parent));
        parent.is_some_and(|parent| permits(parent.acl(), &caller.authority, Perms::DELETE))
            && has_grant(path)
    };

    // Group the denied paths by their list.
    let mut denied: BTreeMap<&str, Vec<&ZnodePath>> = BTreeMap::new();
    for path in paths.filter(|path| !may_delete(path)) {
        let authority = &caller.authority;
        // A grant cannot override an ACL, and the message must not reveal paths that an ACL hides.
        if !tree.is_discoverable(path, authority) || has_grant(path) {
            return Err(ServiceError::from_code(Code::NoAuth).with_zxid(tree.zxid()));
        }
        denied.entry(path.parent_str().unwrap_or_default()).or_default().push(path);
    }

    // Suggest one grant per list, or a single grant if there are too many lists.
    if denied.len() > GRANTS_NAMED_MAX {
        denied = [("", denied.into_values().flatten().collect())].into();
    }
    let messages = denied.into_values().map(|group| {
        let needs_write =
            group.iter().any(|path| Right::for_ephemeral(path.as_str()) == Right::Write);
        let right = if needs_write { Right::Write } else { Right::Register };

        let ancestor = ZnodePath::common_ancestor(group.into_iter());
        ServiceError::not_permitted(tree, &caller.authority, ancestor, right).into_message()
    });
    match messages.reduce(|joined, next| format!("{joined}; {next}")) {
        None => Ok(()),
        Some(message) => {
            Err(ServiceError::with_message(Code::NoAuth, message).with_zxid(tree.zxid()))
        }
    }
}

/// The `settle` function for writing a znode that is created if missing. A concurrent creation,
/// modification or deletion of the znode or a parent calls for a new plan.
pub(crate) fn settle_put(failure: &Failure, _: &Tree) -> Option<ServiceError> {
    match failure.code {
        Code::NoNode | Code::NodeExists | Code::BadVersion => None,
        code => Some(ServiceError::from_code(code)),
    }
}

/// The `settle` function for creating a znode along with its missing parents. A concurrent creation
/// or deletion of a parent calls for a new plan. If the znode itself exists, the failure is final.
pub(crate) fn settle_create(failure: &Failure, _: &Tree) -> Option<ServiceError> {
    match failure.code {
        Code::NoNode => None,
        Code::NodeExists if failure.multi_index.is_some() => None,
        // The client sent a single op, so the error must not have an index.
        code => Some(ServiceError::from_code(code)),
    }
}

/// Combines `ops` into a multi, unless there is exactly one.
pub(crate) fn combine_ops(mut ops: Vec<Op>) -> Op {
    match ops.len() {
        1 => ops.remove(0),
        _ => Op::Multi(ops),
    }
}

/// Returns the reply to the last op of a multi, or to a single op.
pub(crate) fn last_reply(reply: Reply) -> Reply {
    match reply {
        Reply::Multi(mut replies) => match replies.pop() {
            Some(reply) => reply,
            None => Reply::Multi(replies),
        },
        reply => reply,
    }
}

/// Creates the error for a request whose idempotency key was already used for a different kind of
/// request.
pub(crate) fn idempotency_key_mismatch(zxid: Zxid) -> ServiceError {
    ServiceError::bad_arguments(
        "this Idempotency-Key was already used for a different kind of request: use a new \
             key for each request",
    )
    .with_zxid(zxid)
}

#[cfg(test)]
mod tests {
    use roost_core::types::CreateMode;

    use super::*;

    fn path(text: &str) -> ZnodePath {
        ZnodePath::parse(text).unwrap()
    }

    #[test]
    fn error_message_names_the_znode_and_the_fix() {
        let create = |parent, name: &str| Op::Create {
            parent: path(parent),
            name: name.to_owned(),
            data: None,
            acl: Vec::new(),
            mode: CreateMode::Persistent,
        };
        let delete = |target| Op::Delete { path: path(target), version: None };

        for (op, code, expected) in [
            (create("/a", "b"), Code::NoNode, "the parent /a does not exist: create it first"),
            (create("/a", "b"), Code::NodeExists, "/a/b already exists"),
            (delete("/a"), Code::NotEmpty, "/a has children: delete them first"),
            (delete("/a"), Code::BadVersion, "/a has a different version: read it again"),
        ] {
            assert_eq!(explain_failure(&op, &Failure::from(code)).as_deref(), Some(expected));
            let multi = Op::Multi(vec![create("/x", "y"), op]);
            let failure = Failure { code, multi_index: Some(1) };
            assert_eq!(explain_failure(&multi, &failure).as_deref(), Some(expected));
        }

        // The failure may be the cached reply to an earlier request with the same idempotency key.
        assert_eq!(explain_failure(&create("/a", "b"), &Failure::from(Code::SessionExpired)), None);
    }

    #[test]
    fn only_failures_that_a_new_plan_can_fix_are_retried() {
        let (tree, failure) = (Tree::new(), |code, multi_index| Failure { code, multi_index });
        for conflict in [failure(Code::NodeExists, Some(0)), failure(Code::NoNode, None)] {
            assert!(settle_create(&conflict, &tree).is_none(), "{conflict:?}");
        }

        for permanent in [failure(Code::NodeExists, None), failure(Code::NoAuth, Some(0))] {
            let err = settle_create(&permanent, &tree).unwrap();
            assert!(err.has_code(permanent.code) && err.details().multi_index.is_none());
        }
    }
}
