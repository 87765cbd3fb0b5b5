//! The requests to acquire, release and observe a lock.

use std::time::Duration;

use serde::Deserialize;
use utoipa::IntoParams;

use roost_core::api::{Done, LocatedCandidate, LocatedQueue, LockAcquired, LockHolder};
use roost_core::limits::PAGE_CHILDREN_MAX;
use roost_core::policy::Reach;
use roost_core::tree::Tree;
use roost_core::types::{AclId, Code, Error, EventKind, ZnodePath, Zxid};
use roost_core::watch::{Filter, Message, WatchKind};

use super::sessions::visible_address;
use crate::http::request::read;
use crate::http::watch::states::{StateWriter, stream_states, write_state};
use crate::http::watch::stream_headers::StreamHeaders;
use crate::http::{
    HttpResult, QueryRequest, RawData, ReadParams, ReadRequest, ServiceError, ZnodeParam, answer,
    long_read,
};
use crate::services::locks::{self, Candidate, LockRequest};

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct AcquireParams {
    /// How long to wait for the lock, in ms. 0 gives up at once. Default: no limit.
    wait_ms: Option<u32>,
    /// Stay in the queue when `wait_ms` has elapsed. Repeat the request to keep waiting.
    #[serde(default)]
    keep_place: bool,
}

/// Acquires a lock.
///
/// Clients get the lock in the order of their requests. The request fails with `node_exists` if
/// `wait_ms` elapses first. If the session is already in the queue, it keeps its place and its
/// value, so you can repeat the request on any node. Keep renewing the session while you wait.
#[utoipa::path(post, path = "/v1/locks/{*path}", tag = "locks",
    params(("path" = String, Path, description = "The path of the lock, which need not exist"),
        AcquireParams,
        ("Roost-Session" = String, Header, description = "The token of the session that will hold the lock")),
    request_body(content = Vec<u8>, content_type = "application/octet-stream",
        description = "The holder's value, such as its address"),
    responses((status = 200, description = "The session holds the lock", body = LockAcquired)))]
pub(crate) async fn acquire_lock(
    ZnodeParam(lock): ZnodeParam,
    QueryRequest { server, caller, params }: QueryRequest<AcquireParams>,
    RawData(value): RawData,
) -> HttpResult {
    let wait = params.wait_ms.map(|ms| Duration::from_millis(ms.into()));
    let request = LockRequest { lock, value, wait, keeps_place: params.keep_place };

    let acquiring = locks::acquire(server.node(), caller, request);
    let acquired = server.stop().run_until_cancelled(acquiring).await.ok_or(Error::Stopping)??;
    answer::ok(Zxid(acquired.zxid), &acquired)
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ReleaseParams {
    /// Release the lock only if the session has this fencing token. A request that is delayed then
    /// cannot release a later acquisition by the same session.
    token: Option<u64>,
}

/// Releases a lock, or stops waiting for it.
///
/// Fails with `no_node` if the session neither holds the lock nor waits for it.
#[utoipa::path(delete, path = "/v1/locks/{*path}", tag = "locks",
    params(("path" = String, Path, description = "The path of the lock"), ReleaseParams,
        ("Roost-Session" = String, Header, description = "The session's token")),
    responses((status = 200, description = "The session has left the queue", body = Done)))]
pub(crate) async fn release_lock(
    ZnodeParam(lock): ZnodeParam,
    QueryRequest { server, caller, params }: QueryRequest<ReleaseParams>,
) -> HttpResult {
    answer::done(locks::release(server.node(), caller, &lock, params.token).await?)
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct GetLockParams {
    /// Stream server-sent events with the fields `holder` and `zxid`: one for the current holder,
    /// and one for each successor.
    #[serde(default)]
    watch: bool,
}

/// Returns the holder of a lock, and the clients that wait for it.
#[utoipa::path(get, path = "/v1/locks/{*path}", tag = "locks",
    params(("path" = String, Path, description = "The path of the lock, which need not exist"),
        GetLockParams, ReadParams, StreamHeaders),
    responses((status = 200, description = "The lock's queue, or a stream of its holders", content(
        (LocatedQueue = "application/json"), (String = "text/event-stream")))))]
pub(crate) async fn get_lock(
    ZnodeParam(lock): ZnodeParam,
    ReadRequest { server, caller, params, consistency }: ReadRequest<GetLockParams>,
    headers: StreamHeaders,
) -> HttpResult {
    if params.watch {
        let filter = Filter { kind: WatchKind::ChildrenData, path: lock.clone() };
        let writer = HolderWriter { lock, announced: None };
        return stream_states(server, caller, consistency, headers, filter, writer).await;
    }

    // A lock that nobody has asked for has no znode, and is free.
    let view = consistency.view(&server).await?;
    if let Err(err) = read::get_readable(&view, lock.as_str(), &caller)
        && !err.has_code(Code::NoNode)
    {
        return Err(err);
    }
    read::admit_subscription(&server, &caller, lock.as_str(), Reach::Entries)?;

    long_read(server.node().clone(), caller.client_network(), view, None, move |tree| {
        answer::ok(tree.zxid(), &describe_queue(tree, &lock, &caller.authority))
    })
    .await
}

fn describe_queue(tree: &Tree, lock: &ZnodePath, authority: &[AclId]) -> LocatedQueue {
    let mut queue: Vec<_> = locks::candidates(tree, lock).collect();
    queue.sort_by_key(Candidate::position);

    let (waiters, _) = read::collect_page(queue.iter().skip(1), PAGE_CHILDREN_MAX, |waiter| {
        (locate(tree, waiter, authority), waiter.stat.data_length as usize)
    });
    LocatedQueue {
        holder: queue.first().map(|holder| locate(tree, holder, authority)),
        waiters,
        waiting: queue.len().saturating_sub(1) as u64,
        zxid: tree.zxid().0,
    }
}

fn locate(tree: &Tree, queued: &Candidate<'_>, authority: &[AclId]) -> LocatedCandidate {
    let candidate = queued.describe(tree, authority);
    let address = visible_address(tree, queued.stat.ephemeral_owner, authority);
    LocatedCandidate { address: address.filter(|_| candidate.session.is_some()), candidate }
}

/// Announces each holder of a lock.
struct HolderWriter {
    lock: ZnodePath,
    /// The znode and `mzxid` of the holder in the last event. The outer `None` means that there has
    /// been no event yet.
    announced: Option<Option<(ZnodePath, Zxid)>>,
}

impl HolderWriter {
    /// Returns whether the holder is certainly the same after `changes`. That saves a pass over the
    /// queue whenever a client joins it.
    fn is_unaffected_by(&self, changes: &[Message]) -> bool {
        let Some(Some((holder, _))) = &self.announced else { return false };
        let mut events = changes.iter().flat_map(Message::events);
        !changes.is_empty() && events.all(|(_, event)| event.path != *holder)
    }

    /// Returns the candidates that `changes` have deleted, each with the zxid of its deletion.
    fn deleted<'a>(&self, changes: &'a [Message]) -> Vec<(Candidate<'a>, Zxid)> {
        let mut deleted = Vec::new();
        for message in changes {
            for (_, event) in message.events() {
                let data = event.data.as_ref();
                let candidate =
                    Candidate { path: &event.path, stat: event.stat, data, acl: &event.acl };
                let is_child = event.path.parent_str() == Some(self.lock.as_str());
                if event.kind == EventKind::Deleted && is_child && candidate.is_in_queue() {
                    deleted.push((candidate, message.change.zxid()));
                }
            }
        }
        deleted
    }
}

impl StateWriter for HolderWriter {
    fn write(
        &mut self,
        tree: &Tree,
        changes: &[Message],
        authority: &[AclId],
        out: &mut Vec<u8>,
    ) -> Result<(), ServiceError> {
        if self.is_unaffected_by(changes) {
            return Ok(());
        }

        // Several clients may have held the lock since the last event. One that is gone has held it
        // if it outlived all of its predecessors.
        let current = locks::candidates(tree, &self.lock).min_by_key(Candidate::position);
        let mut former = self.deleted(changes);
        former.retain(|(gone, _)| current.is_none_or(|it| gone.position() < it.position()));
        former.sort_by_key(|(gone, _)| gone.position());

        let mut holders = Vec::new();
        let mut free_at = Zxid(0);
        for (gone, deleted_at) in former {
            if deleted_at > free_at {
                holders.push((Some(gone), deleted_at.0 - 1));
                free_at = deleted_at;
            }
        }
        holders.push((current, tree.zxid().0));

        for (holder, zxid) in holders {
            let identity = Some(holder.map(|holder| (holder.path.clone(), holder.stat.mzxid)));
            if self.announced != identity {
                self.announced = identity;
                let holder = holder.map(|holder| holder.describe(tree, authority));
                write_state(out, &LockHolder { holder, zxid });
            }
        }
        Ok(())
    }
}
