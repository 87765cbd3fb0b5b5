//! Exclusive locks, built on ephemeral sequential znodes.
//!
//! Each client that wants the lock at a path creates a child there, its *candidate*. The oldest
//! candidate holds the lock, and its `czxid` is the fencing token. Every other client waits only
//! for the candidate just before its own, so a release wakes one of them. Candidates are named as
//! Curator's `InterProcessMutex` names them, so the two exclude each other.
//!
//! The tree knows nothing about locks. A client is identified by its session, so it can repeat a
//! request on any node.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use roost_cluster::node::{Consistency, Node};
use roost_core::access::Right;
use roost_core::api::{LockAcquired, LockCandidate, Payload};
use roost_core::registry::{EntryRole, has_sequence_number};
use roost_core::tree::{Tree, permits};
use roost_core::types::{
    Acl, AclId, Code, CreateMode, Data, Error, Op, Perms, SessionId, Stat, ZnodePath, Zxid,
};
use roost_core::watch::{Filter, WatchKind};

use crate::services::{Caller, ServiceError, write};

/// A request without a time limit checks the queue this often, although nothing has woken it.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3_600);

/// A znode in a lock's queue.
#[derive(Clone, Copy)]
pub(crate) struct Candidate<'a> {
    pub(crate) path: &'a ZnodePath,
    pub(crate) stat: Stat,
    pub(crate) data: Option<&'a Data>,
    pub(crate) acl: &'a [Acl],
}

impl<'a> Candidate<'a> {
    /// Returns whether the znode takes part in its parent's lock. The candidates of all ZooKeeper
    /// recipes do. A nested lock does not, because its znode is not ephemeral.
    pub(crate) fn is_in_queue(&self) -> bool {
        !self.stat.ephemeral_owner.is_none() && has_sequence_number(self.path.name())
    }

    /// Returns the key by which a queue is sorted. One transaction can create several candidates.
    pub(crate) fn position(&self) -> (Zxid, &'a str) {
        (self.stat.czxid, self.path.name())
    }

    /// Describes the candidate to a client that may read the lock.
    pub(crate) fn describe(&self, tree: &Tree, authority: &[AclId]) -> LockCandidate {
        let is_readable = permits(self.acl, authority, Perms::READ)
            && tree.may(authority, self.path.as_str(), Right::Read)
            && tree.discloses(self.path, authority);
        LockCandidate {
            token: self.stat.czxid.0,
            znode: self.path.to_string(),
            session: is_readable.then(|| self.stat.ephemeral_owner.to_string()),
            requested_ms: self.stat.ctime_ms,
            value: is_readable.then(|| Payload(self.data.map(|data| data.to_vec()))),
        }
    }
}

fn candidate_at<'a>(tree: &'a Tree, path: &'a ZnodePath) -> Option<Candidate<'a>> {
    let znode = tree.get(path.as_str())?;
    let candidate = Candidate { path, stat: znode.stat(), data: znode.data(), acl: znode.acl() };
    candidate.is_in_queue().then_some(candidate)
}

/// Iterates over the candidates for `lock`, in no particular order.
pub(crate) fn candidates<'a>(
    tree: &'a Tree,
    lock: &ZnodePath,
) -> impl Iterator<Item = Candidate<'a>> + use<'a> {
    let children = tree.get(lock.as_str()).into_iter().flat_map(|znode| znode.children());
    children.filter_map(|path| candidate_at(tree, path))
}

/// Returns the locks whose holders are among the `deleted` znodes, as far as the client may see
/// them.
pub(crate) fn released_by<'a>(
    tree: &'a Tree,
    deleted: impl Iterator<Item = &'a ZnodePath>,
    authority: &[AclId],
) -> Vec<ZnodePath> {
    let mut holders = BTreeMap::new();
    let mut released = Vec::new();
    for path in deleted.filter(|path| candidate_at(tree, path).is_some()) {
        let (Some(lock), Some(znode)) = (path.parent(), tree.get(path.as_str())) else { continue };
        let holder = holders
            .entry(lock.clone())
            .or_insert_with(|| candidates(tree, &lock).min_by_key(Candidate::position));

        // Some layouts register instances as sequential znodes too.
        if holder.is_some_and(|holder| holder.path == path)
            && !matches!(tree.role(&znode.entry(path)), EntryRole::Instance | EntryRole::Consumer)
            && tree.is_discoverable(path, authority)
            && tree.discloses(path, authority)
        {
            released.push(lock);
        }
    }
    released
}

/// Returns the candidates of `session` for `lock`, oldest first. There can be several if a request
/// was repeated while the first one was still on its way.
fn own_candidates<'a>(tree: &'a Tree, lock: &ZnodePath, session: SessionId) -> Vec<Candidate<'a>> {
    let paths = tree.ephemerals(session).filter(|path| path.parent_str() == Some(lock.as_str()));
    let mut own: Vec<_> = paths.filter_map(|path| candidate_at(tree, path)).collect();
    own.sort_by_key(Candidate::position);
    own
}

/// Returns the path of a session's candidates without their sequence numbers. Curator expects a
/// UUID in the name.
fn candidate_prefix(lock: &ZnodePath, session: SessionId) -> Result<ZnodePath, ServiceError> {
    if lock.is_root() {
        let message = "the root cannot be a lock: use a path such as /locks/backup";
        return Err(ServiceError::bad_arguments(message));
    }

    let hex = format!("{:016x}", session.0);
    let (high, low) = hex.split_at(4);
    Ok(lock.child(&format!("_c_00000000-0000-0000-{high}-{low}-lock-"))?)
}

/// A request for a lock.
pub(crate) struct LockRequest {
    pub(crate) lock: ZnodePath,
    pub(crate) value: Data,
    /// How long to wait, or `None` for no limit.
    pub(crate) wait: Option<Duration>,
    /// Whether the session stays in the queue when the wait ends.
    pub(crate) keeps_place: bool,
}

/// What a state says about a session's place in a queue.
enum Standing {
    Absent,
    Holding(LockAcquired),
    Waiting {
        own: ZnodePath,
        predecessor: ZnodePath,
    },
    /// The session has these candidates besides its oldest one.
    Duplicated(Vec<ZnodePath>),
}

impl Standing {
    /// Cost: O(candidates · log n).
    fn of(tree: &Tree, lock: &ZnodePath, session: SessionId) -> Standing {
        let own = match &own_candidates(tree, lock, session)[..] {
            [] => return Standing::Absent,
            [own] => *own,
            [_, later @ ..] => {
                return Standing::Duplicated(later.iter().map(|it| it.path.clone()).collect());
            }
        };

        let earlier = candidates(tree, lock).filter(|other| other.position() < own.position());
        match earlier.max_by_key(Candidate::position) {
            Some(other) => {
                Standing::Waiting { own: own.path.clone(), predecessor: other.path.clone() }
            }
            None => Standing::Holding(LockAcquired {
                token: own.stat.czxid.0,
                znode: own.path.to_string(),
                zxid: tree.zxid().0,
            }),
        }
    }
}

/// Joins the queue unless the caller's session is already in it, and waits for the lock. On
/// success, the leader has confirmed that the session is alive.
pub(crate) async fn acquire(
    node: &Node,
    mut caller: Caller,
    request: LockRequest,
) -> Result<LockAcquired, ServiceError> {
    // The session makes the request idempotent. With a key, its writes would repeat old results.
    caller.idempotency_key = None;
    let session = caller.require_session()?;
    let deadline = request.wait.map(|wait| Instant::now() + wait);
    join_queue(node, &caller, &request).await?;

    loop {
        let standing = Standing::of(&node.local(), &request.lock, session);
        match standing {
            Standing::Absent => {
                return Err(left_queue_error(&node.local(), &request.lock, session));
            }
            Standing::Duplicated(later) => {
                let deletions = later.into_iter().map(|path| Op::DeleteOwn { path }).collect();
                submit_unless_gone(node, &caller, deletions).await?;
            }

            // This node may be cut off, and not know that the session has expired.
            Standing::Holding(acquired) if node.sessions().renew(session).await? => {
                return Ok(acquired);
            }
            Standing::Holding(_) => return Err(ServiceError::from_code(Code::SessionExpired)),

            Standing::Waiting { own, predecessor } => {
                let left = deadline.map(|it| it.saturating_duration_since(Instant::now()));
                if left != Some(Duration::ZERO) {
                    let wait = left.unwrap_or(RECHECK_INTERVAL);
                    wait_for_deletion(node, &caller, [own, predecessor], wait).await?;
                    continue;
                }

                // By now, the session may have got the lock through another node. It has not as
                // long as its predecessor exists.
                let check = Op::Check { path: predecessor, version: None };
                let leave = vec![check, Op::DeleteOwn { path: own }];
                if request.keeps_place || submit_unless_gone(node, &caller, leave).await? {
                    return Err(held_error(&request));
                }
            }
        }
    }
}

/// Creates the session's candidate if it has none.
async fn join_queue(
    node: &Node,
    caller: &Caller,
    request: &LockRequest,
) -> Result<(), ServiceError> {
    let LockRequest { lock, value, wait, keeps_place } = request;
    let Caller { session, authority, .. } = caller;
    let prefix = candidate_prefix(lock, *session)?;
    node.access().permit_at(*session, authority, lock.as_str(), Right::Register)?;

    let tree = node.read(Consistency::Linearizable, Zxid(0)).await?.tree;
    if tree.get(lock.as_str()).is_some_and(|znode| !permits(znode.acl(), authority, Perms::READ)) {
        return Err(ServiceError::unreadable(&tree, authority, lock.as_str(), Code::NoAuth));
    }
    if !own_candidates(&tree, lock, *session).is_empty() {
        return Ok(());
    }

    // The lock's znodes would be counted as instances, and might be hidden or kept as such.
    if let Some(list) = lock.self_and_ancestors().find(|it| tree.layouts().list_at(it).is_some()) {
        return Err(ServiceError::bad_arguments(format!(
            "{list} holds the registrations of a service, so it cannot hold a lock: use a path \
             such as /locks/{}",
            lock.name()
        )));
    }

    // A mere attempt need not write anything if it cannot succeed.
    if *wait == Some(Duration::ZERO) && !keeps_place && candidates(&tree, lock).next().is_some() {
        return Err(held_error(request));
    }
    drop(tree);

    let plan = |tree: &Tree| {
        // As with Curator, the parents are containers, so that unused locks leave nothing behind.
        let mut ops = tree.create_missing_ops([lock]);
        for op in &mut ops {
            if let Op::Create { mode, .. } = op {
                *mode = CreateMode::Container;
            }
        }
        ops.push(tree.create_op(&prefix, Some(value.clone()), CreateMode::EphemeralSequential));
        Ok(write::combine_ops(ops))
    };
    write::submit_planned(node, caller, plan, write::settle_create).await.map(drop)
}

/// Submits `ops` atomically. Returns `false` if one of their znodes no longer exists.
async fn submit_unless_gone(
    node: &Node,
    caller: &Caller,
    ops: Vec<Op>,
) -> Result<bool, ServiceError> {
    match write::submit(node, caller.clone(), write::combine_ops(ops)).await {
        Ok(_) => Ok(true),
        Err(err) if err.has_code(Code::NoNode) => Ok(false),
        Err(err) => Err(err.without_index()),
    }
}

/// Waits for at most `wait`, until one of `paths` may have been deleted.
async fn wait_for_deletion(
    node: &Node,
    caller: &Caller,
    paths: [ZnodePath; 2],
    wait: Duration,
) -> Result<(), ServiceError> {
    let watch = |path: &ZnodePath| Filter { kind: WatchKind::Data, path: path.clone() }.into();
    let subscription = node.subscribe_from_now(paths.iter().map(watch).collect(), caller.turn())?;
    let mut subscription = subscription.with_client(&caller.authority)?;

    if paths.iter().all(|path| node.local().get(path.as_str()).is_some()) {
        subscription.next(wait).await.ok_or(Error::Stopping)?;
    }
    Ok(())
}

fn held_error(request: &LockRequest) -> ServiceError {
    let place = if request.keeps_place { ": repeat the request to keep waiting" } else { "" };
    let message = format!("another client holds the lock {}{place}", request.lock);
    ServiceError::with_message(Code::NodeExists, message)
}

fn left_queue_error(tree: &Tree, lock: &ZnodePath, session: SessionId) -> ServiceError {
    if tree.session(session).is_none() {
        return ServiceError::from_code(Code::SessionExpired);
    }
    let message = format!("another request has removed this session from the queue of {lock}");
    ServiceError::with_message(Code::NoNode, message)
}

/// Removes the caller's session from the queue of `lock`, which releases the lock if the session
/// holds it. With a `token`, only does so if the session has that token.
pub(crate) async fn release(
    node: &Node,
    caller: Caller,
    lock: &ZnodePath,
    token: Option<u64>,
) -> Result<Zxid, ServiceError> {
    let session = caller.require_session()?;
    let prefix = candidate_prefix(lock, session)?;
    node.access().permit_at(session, &caller.authority, lock.as_str(), Right::Register)?;

    let tree = node.read(Consistency::Linearizable, Zxid(0)).await?.tree;
    let mut own = own_candidates(&tree, lock, session);
    if token.is_some() && own.first().map(|first| first.stat.czxid.0) != token {
        own.clear();
    }

    // Without a candidate, submit a deletion that fails. Its idempotency key may have a result, and
    // undo must learn that the client has given up the lock.
    let mut paths: Vec<ZnodePath> = own.iter().map(|candidate| candidate.path.clone()).collect();
    if paths.is_empty() {
        paths.push(prefix);
    }
    drop(tree);

    let deletions = paths.into_iter().map(|path| Op::DeleteOwn { path }).collect();
    let submitted = write::submit(node, caller, write::combine_ops(deletions)).await;
    submitted.map(|(_, zxid)| zxid).map_err(|err| {
        let with_token = token.map(|token| format!(" with the token {token}")).unwrap_or_default();
        err.without_index().with_message_for(Code::NoNode, || {
            format!("this session neither holds nor waits for the lock {lock}{with_token}")
        })
    })
}
