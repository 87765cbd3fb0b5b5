//! The KV service: ranges, puts, deletions and transactions. Their semantics are implemented in
//! `core::tree`.

use std::sync::Arc;

use bytes::Bytes;

use roost_cluster::node::Consistency;
use roost_core::identity::{Peer, client_address};
use roost_core::tree::Tree;
use roost_core::types::{
    Code, CompareTarget, Data, KeyCondition, KeyOrder, KeyPage, KeyProjection, KeyQuery, KeyRange,
    KeyReply, KeyRequest, KeyTxn, KeyTxnError, KeyTxnReply, KeyValue as StoredKey, Op, Relation,
    Reply, SessionId, Txn, Zxid,
};

use super::calls::{AuthPolicy, EtcdClient, MethodRouter};
use super::error::{EtcdError, node_error_status, service_error_status};
use super::messages::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use super::{revision, services};
use crate::http_server::grpc::{Code as GrpcCode, Status};
use crate::http_server::{admit_read, work_for};
use crate::services::ServiceError;
use crate::services::discovery::freshness::read_local;

const RESPONSE_TOO_LARGE: &str =
    "etcdserver: the response would exceed 128 MiB: set a limit and read the keys in pages";
/// The hints for a client that tries to modify a key that exposes a service instance, or to use one
/// in a transaction.
const HINT_REGISTER: &str = "register under a different prefix";
const HINT_READ_ALONE: &str = "read them outside a transaction";
const MIXED_REVISIONS: &str = "etcdserver: a transaction that specifies a revision must be read-only and use only that \
     revision: send the range request separately";
/// The values of `RangeRequest.SortTarget`, by number.
const SORT_TARGETS: [KeyOrder; 5] =
    [KeyOrder::Key, KeyOrder::Version, KeyOrder::Created, KeyOrder::Modified, KeyOrder::Value];

/// The values of `Compare.CompareResult`, by number.
const COMPARE_RESULTS: [Relation; 4] =
    [Relation::Equal, Relation::Greater, Relation::Less, Relation::NotEqual];
/// The number of keys from which a read counts as expensive. Counting stops there.
const EXPENSIVE_READ_KEYS: usize = 1_000;
/// The most that a key's revisions, version, lease and field tags add to a response, in bytes.
pub(super) const KEY_FIELDS_BYTES_MAX: usize = 64;

pub(super) fn add(methods: MethodRouter) -> MethodRouter {
    let policy = AuthPolicy::Authenticated;
    methods
        .unary(policy, "/etcdserverpb.KV/Range", &["/v3/kv/range"], range)
        .unary(policy, "/etcdserverpb.KV/Put", &["/v3/kv/put"], put)
        .unary(policy, "/etcdserverpb.KV/DeleteRange", &["/v3/kv/deleterange"], delete_range)
        .unary(policy, "/etcdserverpb.KV/Txn", &["/v3/kv/txn"], txn)
}

async fn range(client: EtcdClient, request: RangeRequest) -> Result<RangeResponse, Status> {
    let name = || format!("Range {}", String::from_utf8_lossy(&request.key));
    client.node().monitoring().record_request(client_address(&client.authority), name);

    let consistency =
        if request.serializable { Consistency::Stale } else { Consistency::Linearizable };

    // Keys that expose service instances are computed rather than stored.
    let range = key_range(&request.key, &request.range_end);
    let service = services::requested_service(&client.node().local(), &range);
    if let Some(service) = service {
        return services::range(&client, (service, &range), &request, consistency).await;
    }

    let at = requested_zxid(request.revision);
    let query = KeyQuery { range: client.readable_range(range), ..parse_range(request)? };
    let txn = KeyTxn::from_request(KeyRequest::Range(query));
    let result = client.read(&txn, consistency, at).await.map_err(|status| {
        if status == Status::from(EtcdError::RequestTooLarge) {
            Status::new(GrpcCode::ResourceExhausted, RESPONSE_TOO_LARGE)
        } else {
            status
        }
    })?;
    client.single_response(result, |op| op.response_range)
}

async fn put(client: EtcdClient, request: PutRequest) -> Result<PutResponse, Status> {
    let result = client.write(KeyTxn::from_request(parse_put(request)?)).await?;
    client.single_response(result, |op| op.response_put)
}

async fn delete_range(
    client: EtcdClient,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    let result = client.write(KeyTxn::from_request(parse_delete(request)?)).await?;
    client.single_response(result, |op| op.response_delete_range)
}

async fn txn(client: EtcdClient, request: TxnRequest) -> Result<TxnResponse, Status> {
    // The Go client's software transactional memory (STM) reads several keys at one past revision.
    let first = request.success.first().filter(|_| request.compare.is_empty());
    let at = first.map_or(0, requested_revision);
    let consistency = txn_consistency(&request);
    let txn = parse_txn(request, at)?;

    let (result, zxid) = if txn.is_read() {
        client.read(&txn, consistency, requested_zxid(at)).await?
    } else {
        client.execute(txn).await?
    };

    // Clients also read the revision from the headers of the nested responses.
    let inner_header = ResponseHeader { revision: revision(zxid), ..ResponseHeader::default() };
    Ok(TxnResponse {
        header: client.server.header(zxid),
        ..txn_response(result, &Some(inner_header))
    })
}

/// A transaction that consists of serializable ranges needs no quorum, as in etcd.
fn txn_consistency(txn: &TxnRequest) -> Consistency {
    let mut requests = txn.success.iter().chain(&txn.failure).peekable();
    let has_requests = requests.peek().is_some();
    let is_serializable =
        |op: &RequestOp| op.request_range.as_ref().is_some_and(|range| range.serializable);

    if has_requests && requests.all(is_serializable) {
        Consistency::Stale
    } else {
        Consistency::Linearizable
    }
}

/// Returns at least the encoded size of the keys that a read-only transaction has found.
fn response_bytes(reply: &KeyTxnReply) -> usize {
    let sizes = reply.replies.iter().map(|reply| match reply {
        KeyReply::Range(page) => {
            page.keys.iter().map(|kv| KEY_FIELDS_BYTES_MAX + kv.key.len() + kv.value.len()).sum()
        }
        KeyReply::Txn(nested) => response_bytes(nested),
        KeyReply::Put(_) | KeyReply::Deleted { .. } => 0,
    });
    sizes.sum()
}

impl EtcdClient {
    /// Executes a read-only transaction at the revision `at`, or on the current state if `at` is 0.
    /// Also returns the current zxid.
    pub(super) async fn read(
        &self,
        txn: &KeyTxn,
        consistency: Consistency,
        at: Zxid,
    ) -> Result<(KeyTxnReply, Zxid), Status> {
        txn.check().map_err(invalid_txn_status)?;
        let node = self.node();
        let authority = &self.authority;
        node.access().permit_keys(SessionId::NONE, authority, txn).map_err(node_error_status)?;

        let tree = self.read_state(consistency, at).await?;
        let is_past = at != Zxid(0) && at != tree.zxid();
        if is_past {
            node.watching().wait_for_changes_after(Some(at)).await;
        }

        let read = || {
            if is_past {
                node.watching().past_keys(at, txn, authority).ok_or(EtcdError::Compacted)
            } else {
                Ok(tree.read_keys(txn, authority))
            }
        };

        // Estimate the cost, so that an expensive read does not block other tasks.
        let sizes = txn.then.iter().map(|request| match request {
            KeyRequest::Range(query) => tree.count_keys(&query.range, EXPENSIVE_READ_KEYS),
            _ => EXPENSIVE_READ_KEYS,
        });
        let examined = if is_past { EXPENSIVE_READ_KEYS } else { sizes.sum() };
        let network = Peer::client_network(self.peer.as_ref());
        let bytes = |reply: &Result<KeyTxnReply, _>| reply.as_ref().map_or(0, response_bytes);
        let reply = admit_read(node, network, work_for(examined, 0), read, bytes).await?;
        Ok((reply.map_err(rejected_txn_status)?, tree.zxid()))
    }

    /// Returns a state whose zxid is at least `at`. Fails if `at` is a future revision.
    pub(super) async fn read_state(
        &self,
        consistency: Consistency,
        at: Zxid,
    ) -> Result<Arc<Tree>, Status> {
        let view = match consistency {
            // After a restart, etcd serves no request until it has caught up with a quorum.
            Consistency::Stale => read_local(self.node(), at).await,
            _ => self.node().read(consistency, Zxid(0)).await,
        };
        let tree = view.map_err(node_error_status)?.tree;
        if tree.zxid() < at { Err(EtcdError::FutureRevision.into()) } else { Ok(tree) }
    }

    /// Replicates a transaction that may write. Returns its result and zxid.
    pub(super) async fn write(&self, txn: KeyTxn) -> Result<(KeyTxnReply, Zxid), Status> {
        txn.check().map_err(invalid_txn_status)?;
        match self.submit(Op::Keys(txn)).await? {
            (Ok(Reply::Keys(result)), zxid) => Ok((result, zxid)),
            (Ok(_), _) => Err(EtcdError::TimedOut.into()),
            (Err(code), _) => Err(rejected_txn_status(code)),
        }
    }

    /// Extracts the response to the only operation of a transaction.
    fn single_response<T>(
        &self,
        (result, zxid): (KeyTxnReply, Zxid),
        extract: fn(ResponseOp) -> Option<T>,
    ) -> Result<T, Status> {
        let op = txn_response(result, &self.server.header(zxid)).responses.pop();
        op.and_then(extract).ok_or_else(|| EtcdError::TimedOut.into())
    }

    /// Submits `op` to the cluster. Returns its result and zxid.
    pub(super) async fn submit(&self, op: Op) -> Result<(Result<Reply, Code>, Zxid), Status> {
        let request = Txn::new(SessionId::NONE, self.authority.clone(), op);
        let response = self.node().submit(request).await.map_err(node_error_status)?;
        Ok((response.result.map_err(|failure| failure.code), response.zxid))
    }
}

/// Converts the error for a transaction that is invalid regardless of the state.
pub(super) fn invalid_txn_status(err: KeyTxnError) -> Status {
    let etcd_error = match err {
        KeyTxnError::NoKey => EtcdError::EmptyKey,
        KeyTxnError::TooManyRequests => EtcdError::TooManyOps,
        KeyTxnError::DuplicateKey => EtcdError::DuplicateKey,
        KeyTxnError::TooLarge => EtcdError::RequestTooLarge,
        KeyTxnError::Path(reason) => {
            return Status::new(GrpcCode::InvalidArgument, format!("etcdserver: {reason}"));
        }
    };
    etcd_error.into()
}

/// Converts the code with which the tree rejected a transaction.
pub(super) fn rejected_txn_status(code: Code) -> Status {
    let etcd_error = match code {
        Code::NoNode => EtcdError::KeyNotFound,
        Code::BadArguments => EtcdError::RequestTooLarge,
        code => return service_error_status(ServiceError::from_code(code)),
    };
    etcd_error.into()
}

pub(super) fn key_range(key: &[u8], end: &[u8]) -> KeyRange {
    KeyRange { key: Data::new(key), end: Data::new(end) }
}

pub(super) fn into_bytes(data: Data) -> Bytes {
    Bytes::from_owner(data)
}

/// Looks up a protobuf enum value by its `number`.
fn enum_value<T: Copy>(values: &[T], number: i32) -> Option<T> {
    values.get(usize::try_from(number).ok()?).copied()
}

fn parse_range(request: RangeRequest) -> Result<KeyQuery, Status> {
    let range = key_range(&request.key, &request.range_end);
    let by = enum_value(&SORT_TARGETS, request.sort_target);
    let by = by.filter(|_| (0..=2).contains(&request.sort_order));

    let wanted = match (request.count_only, request.keys_only) {
        (true, _) => KeyProjection::Count,
        (false, true) => KeyProjection::Keys,
        (false, false) => KeyProjection::Values,
    };
    let created = (request.min_create_revision, request.max_create_revision);
    let modified = (request.min_mod_revision, request.max_mod_revision);

    Ok(KeyQuery {
        range,
        limit: u64::try_from(request.limit).unwrap_or_default(),
        wanted,
        created,
        modified,
        by: by.ok_or(EtcdError::InvalidSortOption)?,
        descending: request.sort_order == 2,
        sorts_page: request.sort_order == 0 && (created, modified) == Default::default(),
    })
}

fn parse_put(request: PutRequest) -> Result<KeyRequest, Status> {
    let PutRequest { key, value, lease: id, prev_kv, ignore_value, ignore_lease } = request;

    if key.is_empty() {
        return Err(EtcdError::EmptyKey.into());
    }
    services::reject_service_key(&key, HINT_REGISTER)?;
    if ignore_value && !value.is_empty() {
        return Err(EtcdError::ValueProvided.into());
    }
    if ignore_lease && id != 0 {
        return Err(EtcdError::LeaseProvided.into());
    }

    Ok(KeyRequest::Put {
        key: Data::new(&key),
        value: (!ignore_value).then(|| Data::new(&value)),
        lease: (!ignore_lease).then(|| SessionId::from_lease(id)),
        wants_former: prev_kv,
    })
}

fn parse_delete(request: DeleteRangeRequest) -> Result<KeyRequest, Status> {
    services::reject_service_key(&request.key, HINT_REGISTER)?;
    let range = key_range(&request.key, &request.range_end);
    Ok(KeyRequest::Delete { range, wants_former: request.prev_kv })
}

/// Converts a requested revision to a zxid. 0 stands for the current state, as do negative
/// revisions.
pub(super) fn requested_zxid(revision: i64) -> Zxid {
    Zxid(u64::try_from(revision).unwrap_or_default())
}

fn requested_revision(request: &RequestOp) -> i64 {
    request.request_range.as_ref().map_or(0, |range| range.revision)
}

/// Converts a transaction request. Every operation must read at the revision `at`, which is 0 for
/// the current state.
fn parse_txn(request: TxnRequest, at: i64) -> Result<KeyTxn, Status> {
    let TxnRequest { compare, success, failure } = request;
    Ok(KeyTxn {
        conditions: compare.into_iter().map(parse_compare).collect::<Result<_, _>>()?,
        then: parse_branch(success, at)?,
        otherwise: parse_branch(failure, at)?,
    })
}

fn parse_branch(ops: Vec<RequestOp>, at: i64) -> Result<Vec<KeyRequest>, Status> {
    if ops.iter().any(|op| requested_revision(op) != at) {
        return Err(Status::new(GrpcCode::InvalidArgument, MIXED_REVISIONS));
    }
    ops.into_iter().map(parse_op).collect()
}

fn parse_op(request: RequestOp) -> Result<KeyRequest, Status> {
    match request {
        RequestOp { request_range: Some(request), .. } => {
            services::reject_service_key(&request.key, HINT_READ_ALONE)?;
            parse_range(request).map(KeyRequest::Range)
        }
        RequestOp { request_put: Some(request), .. } => parse_put(request),
        RequestOp { request_delete_range: Some(request), .. } => parse_delete(request),
        RequestOp { request_txn: Some(request), .. } => parse_txn(request, 0).map(KeyRequest::Txn),
        _ => Err(EtcdError::KeyNotFound.into()),
    }
}

fn parse_compare(compare: Compare) -> Result<KeyCondition, Status> {
    services::reject_service_key(&compare.key, HINT_READ_ALONE)?;

    let unknown = || Status::new(GrpcCode::InvalidArgument, "etcdserver: unknown comparison");
    let relation = enum_value(&COMPARE_RESULTS, compare.result).ok_or_else(unknown)?;
    let than = match compare.target {
        0 => CompareTarget::Version(compare.version),
        1 => CompareTarget::Created(compare.create_revision),
        2 => CompareTarget::Modified(compare.mod_revision),
        3 => CompareTarget::Value(Data::new(&compare.value)),
        4 => CompareTarget::Lease(compare.lease),
        _ => return Err(unknown()),
    };

    let range = key_range(&compare.key, &compare.range_end);
    Ok(KeyCondition { range, relation, than })
}

pub(super) fn key_value(stored: StoredKey) -> KeyValue {
    let StoredKey { key, value, created, modified, version, lease } = stored;
    KeyValue {
        key: into_bytes(key),
        create_revision: revision(created),
        mod_revision: revision(modified),
        version,
        value: into_bytes(value),
        lease: lease.lease_number(),
    }
}

/// Builds the response to a transaction. It and all nested responses get `header`.
fn txn_response(done: KeyTxnReply, header: &Option<ResponseHeader>) -> TxnResponse {
    let responses = done.replies.into_iter().map(|reply| op_response(reply, header)).collect();
    TxnResponse { header: header.clone(), succeeded: done.succeeded, responses }
}

fn op_response(reply: KeyReply, header: &Option<ResponseHeader>) -> ResponseOp {
    let to_i64 = |count| i64::try_from(count).unwrap_or(i64::MAX);
    let header = header.clone();

    let mut op = ResponseOp::default();
    match reply {
        KeyReply::Range(KeyPage { keys, count, more }) => {
            let kvs = keys.into_iter().map(key_value).collect();
            op.response_range = Some(RangeResponse { header, kvs, more, count: to_i64(count) });
        }
        KeyReply::Put(former) => {
            let prev_kv = former.map(key_value);
            op.response_put = Some(PutResponse { header, prev_kv });
        }
        KeyReply::Deleted { count, former } => {
            let prev_kvs = former.into_iter().map(key_value).collect();
            let deletion = DeleteRangeResponse { header, deleted: to_i64(count), prev_kvs };
            op.response_delete_range = Some(deletion);
        }
        KeyReply::Txn(nested) => op.response_txn = Some(txn_response(nested, &header)),
    }
    op
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_transaction_of_serializable_ranges_is_read_without_a_quorum() {
        let range = |serializable| RequestOp {
            request_range: Some(RangeRequest { serializable, ..RangeRequest::default() }),
            ..RequestOp::default()
        };
        let consistency = |success, failure| {
            txn_consistency(&TxnRequest { compare: Vec::new(), success, failure })
        };

        assert_eq!(consistency(vec![range(true)], vec![range(true)]), Consistency::Stale);
        assert_eq!(consistency(vec![range(true)], vec![range(false)]), Consistency::Linearizable);
        assert_eq!(consistency(Vec::new(), Vec::new()), Consistency::Linearizable);
    }
}
