//! What the endpoints for keys, sessions and transactions have in common.
//!
//! Clients build locks on these endpoints, so two rules differ from those for services:
//!
//! - A read is linearizable unless the client asks for `?stale`, both before and after it blocks.
//!   The holder of a lock learns of its loss only by reading the key, so a node without a quorum
//!   must respond with an error.
//! - A temporary failure has the status 500, which is the only one that these clients retry. After
//!   any other, Vault and Patroni give up their locks.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use tokio::time::Instant;

use roost_cluster::node::Work;
use roost_core::access::Right;
use roost_core::limits::{KEY_DELETIONS_PER_TXN_MAX, KEYS_PER_TXN_MAX, PAGE_BYTES_MAX};
use roost_core::tree::Tree;
use roost_core::types::{
    Code, ConsulOperation, ConsulOutcome, Error, Op, Reply, SessionId, ZnodePath, Zxid, hash,
};

use super::ConsulServer;
use super::query_options::ConsistencyMode;
use super::request::ConsulRequest;
use super::response::{ConsulError, QueryMeta};
use super::wait::{add_jitter_ms, check_login, read_state};
use crate::http_server::{admit_read, wait_for_failover};
use crate::services::{ChangeSubscriber, ServiceError, write};

/// The minimum interval between two reads of a blocking query whose result stays the same.
const REREAD_INTERVAL: Duration = Duration::from_millis(50);

/// Returns whether `path` is an endpoint for keys, sessions or transactions.
pub(super) fn is_store_path(path: &str) -> bool {
    ["/v1/kv/", "/v1/session/", "/v1/txn"].iter().any(|start| path.starts_with(start))
}

/// Returns the status that these endpoints use in place of `status`.
pub(super) fn store_status(status: StatusCode) -> StatusCode {
    match status {
        StatusCode::SERVICE_UNAVAILABLE
        | StatusCode::TOO_MANY_REQUESTS
        | StatusCode::REQUEST_TIMEOUT => StatusCode::INTERNAL_SERVER_ERROR,
        status => status,
    }
}

/// The result of a query in one state.
pub(super) struct QueryResult<T> {
    pub(super) value: T,
    /// Rises whenever the result changes.
    pub(super) index: Zxid,
    /// A hash of the result, if a higher index alone must not end a blocking query.
    pub(super) content_hash: Option<u64>,
    /// About how large the response will be.
    pub(super) bytes: usize,
}

/// The headers of the response to a query.
pub(super) struct QueryHeaders {
    meta: QueryMeta,
    index: u64,
}

impl QueryHeaders {
    pub(super) fn add_to(self, response: impl IntoResponse) -> Response {
        (self.meta.headers(self.index), response).into_response()
    }
}

/// Returns the permission that a query needs, which depends on whether it blocks.
pub(super) fn query_right(request: &ConsulRequest) -> Right {
    if request.options.index.is_some() { Right::Follow } else { Right::Read }
}

/// Checks that the caller may query at least some of the znodes under `folder`. The query must
/// leave out the others.
pub(super) fn authorize_list(
    request: &ConsulRequest,
    folder: &ZnodePath,
) -> Result<(), ConsulError> {
    let node = &request.server.node;
    let authority = &request.caller.authority;
    let right = query_right(request);

    if !node.local().access().may_traverse(authority, folder.as_str(), right) {
        node.access().permit_at(SessionId::NONE, authority, folder.as_str(), right)?;
    }
    Ok(())
}

/// Returns the state to read from. Fails without a quorum, unless the client asked for `?stale`.
pub(super) async fn current_state(
    request: &ConsulRequest,
) -> Result<(Arc<Tree>, QueryMeta), ConsulError> {
    match request.options.consistency {
        ConsistencyMode::Stale => read_state(request, ConsistencyMode::Stale).await,
        mode => {
            let (tree, meta) = read_state(request, ConsistencyMode::Consistent).await?;
            Ok((tree, QueryMeta { consistency: mode.name(), ..meta }))
        }
    }
}

/// Runs a query whose result `read` computes from the subtree at `watched`. If the client sent an
/// index, the query blocks until the result differs from the one that it got with that index.
/// `is_large` says whether `read` is long work.
pub(super) async fn query<T>(
    request: &ConsulRequest,
    watched: &ZnodePath,
    is_large: impl Fn(&Tree) -> bool,
    read: impl Fn(&Tree) -> Result<QueryResult<T>, ConsulError>,
) -> Result<(T, QueryHeaders), ConsulError> {
    let cache_key = request.cache_key_for(&hash(&request.caller.authority));
    let (result, meta) = match request.options.index {
        Some(index) => block(request, watched, (cache_key, index), is_large, read).await?,
        None => {
            let (tree, meta) = current_state(request).await?;
            (run_read(request, is_large(&tree), || read(&tree), |result| result.bytes).await?, meta)
        }
    };

    let QueryResult { value, index: Zxid(index), content_hash, .. } = result;
    if let Some(content_hash) = content_hash {
        request.server.response_hashes.record(cache_key, index, content_hash);
    }
    Ok((value, QueryHeaders { meta, index }))
}

/// Runs `read` once the client is admitted. `response_bytes` estimates the size of its result.
pub(super) async fn run_read<T, E>(
    request: &ConsulRequest,
    is_large: bool,
    read: impl Fn() -> Result<T, E>,
    response_bytes: impl Fn(&T) -> usize,
) -> Result<T, E> {
    let work = if is_large { Work::Long } else { Work::Short };
    let network = request.caller.client_network();
    admit_read(&request.server.node, network, work, read, response_bytes).await
}

/// Reads until the result differs from the one at `known_index`, or until the query times out.
async fn block<T>(
    request: &ConsulRequest,
    watched: &ZnodePath,
    (cache_key, known_index): (u64, u64),
    is_large: impl Fn(&Tree) -> bool,
    read: impl Fn(&Tree) -> Result<QueryResult<T>, ConsulError>,
) -> Result<(QueryResult<T>, QueryMeta), ConsulError> {
    let ConsulServer { node, stop, response_hashes, blocking_queries, .. } = &*request.server;
    let wait_ms = add_jitter_ms(request.options.wait_ms, node.random());
    let deadline = Instant::now() + Duration::from_millis(wait_ms);
    let _waiting =
        (blocking_queries.clone(), node.access().track_stream(&request.caller.authority));

    // Subscribe before the first read, so that no change is missed.
    let subscriber =
        ChangeSubscriber::new(node, request.caller.for_next_request(), REREAD_INTERVAL);
    subscriber.subscribe_subtree((), watched)?;

    let mut known_content = response_hashes.get(cache_key, known_index);
    let mut is_last_read = false;
    loop {
        let (tree, meta) = current_state(request).await?;
        check_login(request)?;
        let mut result =
            run_read(request, is_large(&tree), || read(&tree), |result| result.bytes).await?;

        // If this node does not know what the client has, the index decides at the first read.
        let content = result.content_hash.unwrap_or(result.index.0);
        let has_changed = match known_content.replace(content) {
            Some(known) => known != content,
            None => result.index.0 > known_index,
        };
        if has_changed {
            return Ok((result, meta));
        }
        if is_last_read {
            // Some clients reload their configuration whenever the index rises.
            result.index = result.index.min(Zxid(known_index));
            return Ok((result, meta));
        }

        // Do not keep an old state alive while waiting.
        drop((tree, result));
        let remaining = deadline.saturating_duration_since(Instant::now());
        let has_update = tokio::select! {
            biased;
            () = wait_for_failover(node, stop) => false,
            update = subscriber.next(remaining) => {
                update.transpose()?.is_some_and(|update| !update.topics.is_empty())
            }
        };
        is_last_read = !has_update || Instant::now() >= deadline;
    }
}

/// Runs `operations` as one transaction.
pub(super) async fn submit(
    request: &ConsulRequest,
    operations: Vec<ConsulOperation>,
) -> Result<ConsulOutcome, ConsulError> {
    let caller = request.caller.for_next_request();
    let result = write::submit(&request.server.node, caller, Op::ConsulKeys(operations)).await;

    match result.map_err(explain_rejection)? {
        (Reply::ConsulKeys(outcome), _) => Ok(outcome),
        _ => Err(Error::OutcomeUnknown.into()),
    }
}

/// Names the cause if the tree has rejected operations whose keys and values are valid.
pub(super) fn explain_rejection(err: ServiceError) -> ServiceError {
    // An error without a zxid comes from the node, and has its own message.
    if err.details().zxid.is_none() {
        return err;
    }

    let too_much = || {
        format!(
            "the request reads or deletes too much: the limits are {KEYS_PER_TXN_MAX} keys and \
             {PAGE_BYTES_MAX} bytes read, and {KEY_DELETIONS_PER_TXN_MAX} keys deleted, \
             so use longer prefixes"
        )
    };
    let not_empty = || "a client of another protocol has created znodes under the key".to_owned();
    err.with_message_for(Code::BadArguments, too_much).with_message_for(Code::NotEmpty, not_empty)
}
