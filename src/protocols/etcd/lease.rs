//! The Lease service. A lease is a session that is not tied to a connection, so any node can renew
//! it.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::StreamExt;

use roost_cluster::node::{Consistency, Node};
use roost_core::access::Right;
use roost_core::types::{Code, Error, Op, Reply, SessionId, ZnodePath, Zxid};

use super::calls::{AuthPolicy, EtcdClient, MethodRouter, RequestStream, StreamingCall};
use super::error::{EtcdError, node_error_status, service_error_status};
use super::in_order::InOrder;
use super::kv::into_bytes;
use super::limits::ETCD_RENEWALS_MAX;
use super::messages::{
    Anything, Done, LeaseGrantRequest, LeaseLeasesResponse, LeaseRequest, LeaseResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::http_server::grpc::{Code as GrpcCode, Status};
use crate::services::{ServiceError, check_may_close};

/// The minimum TTL in seconds. Shorter TTLs are raised to it.
const TTL_S_MIN: i64 = 2;

pub(super) fn add(methods: MethodRouter) -> MethodRouter {
    let policy = AuthPolicy::Authenticated;
    methods
        .unary(policy, "/etcdserverpb.Lease/LeaseGrant", &["/v3/lease/grant"], grant)
        .unary(
            policy,
            "/etcdserverpb.Lease/LeaseRevoke",
            &["/v3/lease/revoke", "/v3/kv/lease/revoke"],
            revoke,
        )
        .unary(
            policy,
            "/etcdserverpb.Lease/LeaseTimeToLive",
            &["/v3/lease/timetolive", "/v3/kv/lease/timetolive"],
            time_to_live,
        )
        .unary(
            policy,
            "/etcdserverpb.Lease/LeaseLeases",
            &["/v3/lease/leases", "/v3/kv/lease/leases"],
            leases,
        )
        .streaming::<KeepAlive>("/etcdserverpb.Lease/LeaseKeepAlive", "/v3/lease/keepalive")
}

async fn grant(client: EtcdClient, request: LeaseGrantRequest) -> Result<LeaseResponse, Status> {
    let GrantedLease { session, timeout_ms, zxid } =
        grant_lease(&client, SessionId::from_lease(request.ID), request.TTL).await?;
    client.node().access().record_client(session, &client.authority);
    let header = client.server.header(zxid);
    Ok(LeaseResponse { header, ID: session.lease_number(), TTL: to_seconds(timeout_ms) })
}

/// A new lease, and the transaction that granted it.
pub(super) struct GrantedLease {
    pub(super) session: SessionId,
    pub(super) timeout_ms: u32,
    pub(super) zxid: Zxid,
}

/// Grants a lease with the ID `lease`, or with the next free ID for [`SessionId::NONE`].
pub(super) async fn grant_lease(
    client: &EtcdClient,
    lease: SessionId,
    ttl_s: i64,
) -> Result<GrantedLease, Status> {
    let timeout_ms = ttl_s.max(TTL_S_MIN).checked_mul(1_000);
    let timeout_ms = timeout_ms.and_then(|ms| u32::try_from(ms).ok());
    let timeout_ms = timeout_ms.ok_or(EtcdError::TtlTooLarge)?;

    let password = client.node().sessions().new_password();
    let err = match client.submit(Op::Grant { lease, timeout_ms, password }).await? {
        (Ok(Reply::Session { session, timeout_ms }), zxid) => {
            return Ok(GrantedLease { session, timeout_ms, zxid });
        }
        (Ok(_), _) => EtcdError::TimedOut,
        (Err(Code::NodeExists), _) => EtcdError::LeaseExists,
        (Err(Code::BadArguments), _) => {
            let message = "etcdserver: lease ID must not be negative";
            return Err(Status::new(GrpcCode::InvalidArgument, message));
        }
        // The quota frees up as other sessions end, so let the client retry.
        (Err(Code::QuotaExceeded), _) => EtcdError::NotApplied,
        (Err(code), _) => return Err(service_error_status(ServiceError::from_code(code))),
    };
    Err(err.into())
}

async fn revoke(client: EtcdClient, request: LeaseRequest) -> Result<Done, Status> {
    let session = SessionId::from_lease(request.ID);
    if !session.is_lease() {
        return Err(EtcdError::LeaseNotFound.into());
    }

    // Revoking deletes all attached keys, whoever put them, so check the caller's permissions
    // first.
    let view =
        client.node().read(Consistency::Linearizable, Zxid(0)).await.map_err(node_error_status)?;
    let caller = client.caller();
    check_may_close(&view.tree, &caller, session).map_err(service_error_status)?;

    match client.submit(Op::CloseSession { session, unless_moved_from: None }).await? {
        (Ok(_), zxid) => Ok(Done { header: client.server.header(zxid) }),
        (Err(code), _) => Err(service_error_status(ServiceError::from_code(code))),
    }
}

async fn time_to_live(
    client: EtcdClient,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let view = client.node().read(Consistency::Linearizable, Zxid(0)).await;
    let tree = view.map_err(node_error_status)?.tree;
    let mut response = LeaseTimeToLiveResponse {
        header: client.server.header(tree.zxid()),
        ID: request.ID,
        // etcd reports -1 for a lease that does not exist.
        TTL: -1,
        ..LeaseTimeToLiveResponse::default()
    };

    let session = SessionId::from_lease(request.ID);
    if let Some(record) = tree.session(session).filter(|_| session.is_lease()) {
        let remaining_ms =
            client.node().sessions().remaining_ms(session).await.map_err(node_error_status)?;
        response.grantedTTL = to_seconds(record.timeout_ms());
        // The leader rounds deadlines up, so cap the remaining time at the granted TTL.
        response.TTL =
            response.grantedTTL.min(i64::try_from(remaining_ms / 1_000).unwrap_or(i64::MAX));
        if request.keys {
            let visible =
                record.ephemerals().filter(|path| tree.is_discoverable(path, &client.authority));
            response.keys = visible.filter_map(|path| path.key()).map(into_bytes).collect();
        }
    }
    Ok(response)
}

/// Lists the leases that the caller may know about: all of them, or those with a key that the
/// caller can see.
async fn leases(client: EtcdClient, _: Anything) -> Result<LeaseLeasesResponse, Status> {
    let view = client.node().read(Consistency::Linearizable, Zxid(0)).await;
    let tree = view.map_err(node_error_status)?.tree;

    let may_read_all = tree.may(&client.authority, "/", Right::Read);
    let is_visible = |path: &ZnodePath| tree.is_discoverable(path, &client.authority);
    let leases = tree.sessions().filter(|(session, _)| session.is_lease());
    let leases = leases.filter(|(_, lease)| may_read_all || lease.ephemerals().any(is_visible));

    Ok(LeaseLeasesResponse {
        header: client.server.header(tree.zxid()),
        leases: leases.map(|(session, _)| LeaseRequest { ID: session.lease_number() }).collect(),
    })
}

fn to_seconds(timeout_ms: u32) -> i64 {
    i64::from(timeout_ms / 1_000)
}

/// A stream on which a client keeps its leases alive. Renewals are processed concurrently, and the
/// responses are sent in the order of the requests, as in etcd.
pub(super) struct KeepAlive {
    client: Arc<EtcdClient>,
    opened_us: u64,
    /// `None` once the client has finished sending.
    requests: Option<RequestStream<LeaseRequest>>,
    renewals: InOrder<Result<LeaseResponse, Status>>,
}

impl KeepAlive {
    fn poll_response(&mut self, context: &mut Context<'_>) -> Poll<Result<LeaseResponse, Status>> {
        while self.renewals.len() < ETCD_RENEWALS_MAX
            && let Some(requests) = &mut self.requests
            && let Poll::Ready(request) = requests.poll_next_unpin(context)
        {
            match request {
                Some(request) => {
                    self.renewals.push(Box::pin(keep_alive(self.client.clone(), request)))
                }
                None => self.requests = None,
            }
        }

        match ready!(self.renewals.poll_next(context)) {
            Some(response) => Poll::Ready(response),
            None if self.requests.is_some() => Poll::Pending,
            None => Poll::Ready(Err(Status::new(GrpcCode::Ok, ""))),
        }
    }
}

impl StreamingCall for KeepAlive {
    type Request = LeaseRequest;
    type Answer = LeaseResponse;

    fn new(client: EtcdClient, requests: RequestStream<LeaseRequest>) -> KeepAlive {
        let opened_us = client.node().now_micros();
        let client = Arc::new(client);
        KeepAlive { client, opened_us, requests: Some(requests), renewals: InOrder::Empty }
    }

    async fn next(&mut self) -> Result<LeaseResponse, Status> {
        poll_fn(|context| self.poll_response(context)).await
    }
}

impl Drop for KeepAlive {
    fn drop(&mut self) {
        self.client.presence.record_stream_end(self.opened_us, self.client.node().now_micros());
    }
}

async fn keep_alive(
    client: Arc<EtcdClient>,
    request: Result<LeaseRequest, Status>,
) -> Result<LeaseResponse, Status> {
    let id = request?.ID;
    client.wait_for_admission().await?;

    let node = client.node();
    let lease = SessionId::from_lease(id);
    node.access().record_client(lease, &client.authority);

    // Read the revision first. Otherwise a successful renewal could carry a revision at which the
    // lease has already been revoked.
    let header = client.server.header(node.local().zxid());
    let timeout_ms = node.local().session(lease).map_or(0, |record| record.timeout_ms());
    let read_us = node.now_micros();
    let is_routine = client.presence.is_renewal_routine(lease, timeout_ms, read_us);
    let renewed = renew(node, id, is_routine).await.map_err(|_| EtcdError::Stopped)?;
    client.presence.record_confirmation(node, lease, read_us);

    if renewed.TTL > 0 {
        let exists = |lease| node.local().session(lease).is_some();
        client.presence.record_renewal(lease, node.now_micros(), exists);
    }
    Ok(LeaseResponse { header, ..renewed })
}

/// Renews a lease, and returns the response without its header. The TTL is 0 if the lease no longer
/// exists.
async fn renew(node: &Node, id: i64, is_routine: bool) -> Result<LeaseResponse, Error> {
    let session = SessionId::from_lease(id);
    let expired = LeaseResponse { header: None, ID: id, TTL: 0 };

    // A lease from before a restore is revoked. The client may believe that it holds keys, such as
    // a lock, that are missing here, and a keep-alive does not say which revision the client has
    // seen.
    if !session.is_lease() || node.sessions().close_unless_current(session, None).await? {
        return Ok(expired);
    }

    let is_alive = if is_routine {
        node.sessions().renew_routinely(session).await?
    } else {
        node.sessions().renew(session).await?
    };
    if !is_alive {
        return Ok(expired);
    }

    let local_timeout_ms = || node.local().session(session).map(|record| record.timeout_ms());
    let mut timeout_ms = local_timeout_ms();
    if timeout_ms.is_none() {
        // Another node has just granted the lease, and this node has not applied that yet. This is
        // rare, so box the future to keep that of every keep-alive small.
        Box::pin(node.read(Consistency::Linearizable, Zxid(0))).await?;
        timeout_ms = local_timeout_ms();
    }

    Ok(LeaseResponse { TTL: timeout_ms.map_or(0, to_seconds), ..expired })
}
