//! The KV service: ranges, puts, deletions and transactions. Their semantics are implemented in
//! `core::tree`.

use std::sync::Arc;

use bytes::Bytes;

use roost_cluster::blocking::work_on;
use roost_cluster::node::Consistency;
use roost_core::identity::address_of;
use roost_core::tree::Tree;
use roost_core::types::{
    Code, Data, InvalidKeys, KeyCondition, KeyFact, KeyOrder, KeyPage, KeyQuery, KeyRange,
    KeyReply, KeyRequest, KeyTxn, KeyValue as StoredKey, KeysDone, Op, Relation, Reply, SessionId,
    Txn, Wanted, Zxid,
};

use super::calls::{EtcdClient, Methods, Open};
use super::error::{Refusal, failed, status};
use super::messages::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use super::{revision, services};
use crate::http_server::grpc::{Code as GrpcCode, Status};
use crate::services::ServiceError;

const TOO_LONG: &str =
    "etcdserver: the keys have more than 128 MiB: read them in pages, with a limit";
/// The hints for a client that tries to modify a key that exposes a service instance, or to use one
/// in a transaction.
const REGISTER: &str = "register with another prefix";
const READ_ALONE: &str = "read them without a transaction";
const PAST: &str = "etcdserver: a transaction with a revision can only read, and only at this one: send the range by itself";
/// The values of `RangeRequest.SortTarget`, by number.
const ORDERS: [KeyOrder; 5] =
    [KeyOrder::Key, KeyOrder::Version, KeyOrder::Created, KeyOrder::Modified, KeyOrder::Value];

/// The values of `Compare.CompareResult`, by number.
const RELATIONS: [Relation; 4] =
    [Relation::Equal, Relation::Greater, Relation::Less, Relation::NotEqual];
/// The number of keys from which a read counts as expensive. Counting stops there.
const MANY: usize = 1_000;

pub(super) fn add(methods: Methods) -> Methods {
    let policy = Open::ToClients;
    methods
        .unary(policy, "/etcdserverpb.KV/Range", &["/v3/kv/range"], range)
        .unary(policy, "/etcdserverpb.KV/Put", &["/v3/kv/put"], put)
        .unary(policy, "/etcdserverpb.KV/DeleteRange", &["/v3/kv/deleterange"], delete_range)
        .unary(policy, "/etcdserverpb.KV/Txn", &["/v3/kv/txn"], txn)
}

async fn range(client: EtcdClient, request: RangeRequest) -> Result<RangeResponse, Status> {
    let name = || format!("Range {}", String::from_utf8_lossy(&request.key));
    client.node().monitoring().note_request(address_of(&client.authority), name);

    let consistency =
        if request.serializable { Consistency::Stale } else { Consistency::Linearizable };

    // Keys that expose service instances are computed rather than stored.
    let range = key_range(&request.key, &request.range_end);
    let service = services::wanted(&client.node().local(), &range);
    if let Some(service) = service {
        return services::range(&client, (service, &range), &request, consistency).await;
    }

    let at = past(request.revision);
    let query = KeyQuery { range: client.readable_range(range), ..query(request)? };
    let txn = KeyTxn::of(KeyRequest::Range(query));
    let result = client.read(&txn, consistency, at).await.map_err(|status| {
        if status == Status::from(Refusal::RequestTooLarge) {
            Status::new(GrpcCode::ResourceExhausted, TOO_LONG)
        } else {
            status
        }
    })?;
    client.only(result, |op| op.response_range)
}

async fn put(client: EtcdClient, request: PutRequest) -> Result<PutResponse, Status> {
    let result = client.write(KeyTxn::of(change(request)?)).await?;
    client.only(result, |op| op.response_put)
}

async fn delete_range(
    client: EtcdClient,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    let result = client.write(KeyTxn::of(deletion(request)?)).await?;
    client.only(result, |op| op.response_delete_range)
}

async fn txn(client: EtcdClient, request: TxnRequest) -> Result<TxnResponse, Status> {
    // The Go client's software transactional memory (STM) reads several keys at one past revision.
    let first = request.success.first().filter(|_| request.compare.is_empty());
    let at = first.map_or(0, revision_of);
    let consistency = txn_consistency(&request);
    let txn = transaction(request, at)?;

    let (result, zxid) = if txn.is_read() {
        client.read(&txn, consistency, past(at)).await?
    } else {
        client.execute(txn).await?
    };

    // Clients also read the revision from the headers of the nested responses.
    let inner_header = ResponseHeader { revision: revision(zxid), ..ResponseHeader::default() };
    Ok(TxnResponse { header: client.server.header(zxid), ..response(result, &Some(inner_header)) })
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

impl EtcdClient {
    /// Executes a read-only transaction at the revision `at`, or on the current state if `at` is 0.
    /// Also returns the current zxid.
    pub(super) async fn read(
        &self,
        txn: &KeyTxn,
        consistency: Consistency,
        at: Zxid,
    ) -> Result<(KeysDone, Zxid), Status> {
        txn.check().map_err(invalid)?;
        let node = self.node();
        let authority = &self.authority;
        node.access().permit_keys(SessionId::NONE, authority, txn).map_err(failed)?;

        let tree = self.state(consistency, at).await?;
        let is_past = at != Zxid(0) && at != tree.zxid();
        let read = || {
            if is_past {
                node.watching().past_keys(at, txn, authority).ok_or(Refusal::Compacted)
            } else {
                Ok(tree.read_keys(txn, authority))
            }
        };

        // Estimate the cost, so that an expensive read does not block other tasks.
        let sizes = txn.then.iter().map(|request| match request {
            KeyRequest::Range(query) => tree.count_keys(&query.range, MANY),
            _ => MANY,
        });
        let examined = if is_past { MANY } else { sizes.sum() };
        Ok((work_on(examined, read)?.map_err(refused)?, tree.zxid()))
    }

    /// Returns a state whose zxid is at least `at`. Fails if `at` is a future revision.
    pub(super) async fn state(
        &self,
        consistency: Consistency,
        at: Zxid,
    ) -> Result<Arc<Tree>, Status> {
        let mut tree = self.node().read(consistency, Zxid(0)).await.map_err(failed)?.tree;
        if tree.zxid() < at {
            // This node may lag behind the one that the client used before.
            let latest = self.node().read(Consistency::Linearizable, Zxid(0)).await;
            tree = latest.map_err(failed)?.tree;
        }
        if tree.zxid() < at { Err(Refusal::FutureRevision.into()) } else { Ok(tree) }
    }

    /// Replicates a transaction that may write. Returns its result and zxid.
    pub(super) async fn write(&self, txn: KeyTxn) -> Result<(KeysDone, Zxid), Status> {
        txn.check().map_err(invalid)?;
        match self.submit(Op::Keys(txn)).await? {
            (Ok(Reply::Keys(result)), zxid) => Ok((result, zxid)),
            (Ok(_), _) => Err(Refusal::TimedOut.into()),
            (Err(code), _) => Err(refused(code)),
        }
    }

    /// Extracts the response to the only operation of a transaction.
    fn only<T>(
        &self,
        (result, zxid): (KeysDone, Zxid),
        extract: fn(ResponseOp) -> Option<T>,
    ) -> Result<T, Status> {
        let op = response(result, &self.server.header(zxid)).responses.pop();
        op.and_then(extract).ok_or_else(|| Refusal::TimedOut.into())
    }

    /// Submits `op` to the cluster. Returns its result and zxid.
    pub(super) async fn submit(&self, op: Op) -> Result<(Result<Reply, Code>, Zxid), Status> {
        let request = Txn::new(SessionId::NONE, self.authority.clone(), op);
        let response = self.node().submit(request).await.map_err(failed)?;
        Ok((response.result.map_err(|failure| failure.code), response.zxid))
    }
}

/// Converts the error for a transaction that is invalid regardless of the state.
fn invalid(err: InvalidKeys) -> Status {
    let etcd_error = match err {
        InvalidKeys::NoKey => Refusal::EmptyKey,
        InvalidKeys::TooManyRequests => Refusal::TooManyOps,
        InvalidKeys::DuplicateKey => Refusal::DuplicateKey,
        InvalidKeys::TooLarge => Refusal::RequestTooLarge,
        InvalidKeys::Path(reason) => {
            return Status::new(GrpcCode::InvalidArgument, format!("etcdserver: {reason}"));
        }
    };
    etcd_error.into()
}

/// Converts the code with which the tree rejected a transaction.
fn refused(code: Code) -> Status {
    let etcd_error = match code {
        Code::NoNode => Refusal::KeyNotFound,
        Code::BadArguments => Refusal::RequestTooLarge,
        code => return status(ServiceError::code(code)),
    };
    etcd_error.into()
}

pub(super) fn key_range(key: &[u8], end: &[u8]) -> KeyRange {
    KeyRange { key: Data::new(key), end: Data::new(end) }
}

pub(super) fn bytes(data: Data) -> Bytes {
    Bytes::from_owner(data)
}

/// Looks up a protobuf enum value by its `number`.
fn numbered<T: Copy>(values: &[T], number: i32) -> Option<T> {
    values.get(usize::try_from(number).ok()?).copied()
}

fn query(request: RangeRequest) -> Result<KeyQuery, Status> {
    let range = key_range(&request.key, &request.range_end);
    let by = numbered(&ORDERS, request.sort_target);
    let by = by.filter(|_| (0..=2).contains(&request.sort_order));

    let wanted = match (request.count_only, request.keys_only) {
        (true, _) => Wanted::Count,
        (false, true) => Wanted::Keys,
        (false, false) => Wanted::Values,
    };
    let created = (request.min_create_revision, request.max_create_revision);
    let modified = (request.min_mod_revision, request.max_mod_revision);

    Ok(KeyQuery {
        range,
        limit: u64::try_from(request.limit).unwrap_or_default(),
        wanted,
        created,
        modified,
        by: by.ok_or(Refusal::InvalidSortOption)?,
        descending: request.sort_order == 2,
        sorts_page: request.sort_order == 0 && (created, modified) == Default::default(),
    })
}

fn change(request: PutRequest) -> Result<KeyRequest, Status> {
    let PutRequest { key, value, lease: id, prev_kv, ignore_value, ignore_lease } = request;

    if key.is_empty() {
        return Err(Refusal::EmptyKey.into());
    }
    services::refuse_shown(&key, REGISTER)?;
    if ignore_value && !value.is_empty() {
        return Err(Refusal::ValueProvided.into());
    }
    if ignore_lease && id != 0 {
        return Err(Refusal::LeaseProvided.into());
    }

    Ok(KeyRequest::Put {
        key: Data::new(&key),
        value: (!ignore_value).then(|| Data::new(&value)),
        lease: (!ignore_lease).then(|| SessionId::of_lease(id)),
        wants_former: prev_kv,
    })
}

fn deletion(request: DeleteRangeRequest) -> Result<KeyRequest, Status> {
    services::refuse_shown(&request.key, REGISTER)?;
    let range = key_range(&request.key, &request.range_end);
    Ok(KeyRequest::Delete { range, wants_former: request.prev_kv })
}

/// Converts a requested revision to a zxid. 0 stands for the current state, as do negative
/// revisions.
pub(super) fn past(revision: i64) -> Zxid {
    Zxid(u64::try_from(revision).unwrap_or_default())
}

fn revision_of(request: &RequestOp) -> i64 {
    request.request_range.as_ref().map_or(0, |range| range.revision)
}

/// Converts a transaction request. Every operation must read at the revision `at`, which is 0 for
/// the current state.
fn transaction(request: TxnRequest, at: i64) -> Result<KeyTxn, Status> {
    let TxnRequest { compare, success, failure } = request;
    Ok(KeyTxn {
        conditions: compare.into_iter().map(condition).collect::<Result<_, _>>()?,
        then: parse_branch(success, at)?,
        otherwise: parse_branch(failure, at)?,
    })
}

fn parse_branch(ops: Vec<RequestOp>, at: i64) -> Result<Vec<KeyRequest>, Status> {
    if ops.iter().any(|op| revision_of(op) != at) {
        return Err(Status::new(GrpcCode::InvalidArgument, PAST));
    }
    ops.into_iter().map(inner).collect()
}

fn inner(request: RequestOp) -> Result<KeyRequest, Status> {
    match request {
        RequestOp { request_range: Some(request), .. } => {
            services::refuse_shown(&request.key, READ_ALONE)?;
            query(request).map(KeyRequest::Range)
        }
        RequestOp { request_put: Some(request), .. } => change(request),
        RequestOp { request_delete_range: Some(request), .. } => deletion(request),
        RequestOp { request_txn: Some(request), .. } => {
            transaction(request, 0).map(KeyRequest::Txn)
        }
        _ => Err(Refusal::KeyNotFound.into()),
    }
}

fn condition(compare: Compare) -> Result<KeyCondition, Status> {
    services::refuse_shown(&compare.key, READ_ALONE)?;

    let unknown = || Status::new(GrpcCode::InvalidArgument, "etcdserver: unknown comparison");
    let relation = numbered(&RELATIONS, compare.result).ok_or_else(unknown)?;
    let than = match compare.target {
        0 => KeyFact::Version(compare.version),
        1 => KeyFact::Created(compare.create_revision),
        2 => KeyFact::Modified(compare.mod_revision),
        3 => KeyFact::Value(Data::new(&compare.value)),
        4 => KeyFact::Lease(compare.lease),
        _ => return Err(unknown()),
    };

    let range = key_range(&compare.key, &compare.range_end);
    Ok(KeyCondition { range, relation, than })
}

pub(super) fn key_value(stored: StoredKey) -> KeyValue {
    let StoredKey { key, value, created, modified, version, lease } = stored;
    KeyValue {
        key: bytes(key),
        create_revision: revision(created),
        mod_revision: revision(modified),
        version,
        value: bytes(value),
        lease: lease.lease_number(),
    }
}

/// Builds the response to a transaction. It and all nested responses get `header`.
fn response(done: KeysDone, header: &Option<ResponseHeader>) -> TxnResponse {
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
        KeyReply::Txn(nested) => op.response_txn = Some(response(nested, &header)),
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
