//! The requests of a simulated client.

use std::ops::Range;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use futures::FutureExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use roost::identity::Peer;
use roost::node::{Consistency, Node, Request};
use roost::tree::Tree;
use roost::types::{
    Code, CompareTarget, CreateMode, Data, KeyCondition, KeyQuery, KeyRange, KeyReply, KeyRequest,
    KeyTxn, KeyValue, NodeId, Op, Relation, Reply, SessionId, ZnodePath, Zxid,
};
use serde_json::Value;
use tower::Service;

use super::SharedHistory;
use crate::executor::Handle;
use crate::ops::create_op;

/// Why a request did not succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RequestError {
    /// The tree rejected it, so it had no effect.
    Rejected(Code),
    /// It may have had an effect, or may still have one.
    Unknown(String),
}

/// A client that sticks to one node until that node fails to respond.
pub(super) struct Client {
    pub(super) handle: Handle,
    pub(super) history: SharedHistory,
    pub(super) random: StdRng,
    pub(super) node: NodeId,
    /// When the workload ends, in µs.
    end_us: u64,
}

impl Client {
    pub(super) fn new(handle: Handle, history: SharedHistory, seed: u64, end_us: u64) -> Client {
        let random = StdRng::seed_from_u64(seed);
        let mut client = Client { handle, history, random, node: 0, end_us };
        client.choose_node();
        client
    }

    pub(super) fn now_us(&self) -> u64 {
        self.handle.now_us()
    }

    pub(super) fn is_over(&self) -> bool {
        self.now_us() >= self.end_us
    }

    pub(super) async fn pause(&mut self, ms: Range<u64>) {
        self.handle.sleep_ms(self.random.random_range(ms)).await;
    }

    pub(super) fn choose_node(&mut self) {
        self.node = *self.handle.nodes().choose(&mut self.random).expect("there are nodes");
    }

    /// Unwraps the outcome of a request. If there is no result, switches to a random node.
    fn check<T, E: ToString>(&mut self, outcome: Option<Result<T, E>>) -> Result<T, RequestError> {
        let reason = match outcome {
            Some(Ok(output)) => return Ok(output),
            Some(Err(err)) => err.to_string(),
            None => "no response".to_owned(),
        };
        self.choose_node();
        Err(RequestError::Unknown(reason))
    }

    pub(super) async fn write(&mut self, op: Op) -> Result<(Zxid, Reply), RequestError> {
        self.write_in(SessionId::NONE, op).await
    }

    /// Submits an operation of a session. etcd requests name their lease in the operation instead.
    pub(super) async fn write_in(
        &mut self,
        session: SessionId,
        op: Op,
    ) -> Result<(Zxid, Reply), RequestError> {
        let session = if matches!(op, Op::Keys(_)) { SessionId::NONE } else { session };
        let request = Request::new(session, Vec::new(), op);
        let work = |node: Node| async move { node.submit(request).await }.boxed();

        let outcome = self.handle.call(self.node, work).await;
        let response = self.check(outcome)?;
        match response.result {
            Ok(Reply::Keys(keys)) if !keys.succeeded => {
                Err(RequestError::Rejected(Code::NodeExists))
            }
            Ok(reply) => Ok((response.zxid, reply)),
            Err(failure) => Err(RequestError::Rejected(failure.code)),
        }
    }

    /// Reads the state with linearizable consistency.
    pub(super) async fn read(&mut self) -> Result<Arc<Tree>, RequestError> {
        let work =
            |node: Node| async move { node.read(Consistency::Linearizable, Zxid(0)).await }.boxed();
        let outcome = self.handle.call(self.node, work).await;
        Ok(self.check(outcome)?.tree)
    }

    /// Opens an etcd lease or a session.
    pub(super) async fn open(
        &mut self,
        is_lease: bool,
        timeout_ms: u32,
    ) -> Result<SessionId, RequestError> {
        let password = self.random.random();
        let op = if is_lease {
            Op::Grant { lease: SessionId::NONE, timeout_ms, password }
        } else {
            Op::OpenSession { timeout_ms, password, owner: None }
        };

        match self.write(op).await? {
            (_, Reply::Session { session, .. }) => Ok(session),
            other => panic!("opening a session returned {other:?}"),
        }
    }

    /// Renews `session`, and returns whether it still exists.
    pub(super) async fn renew(&mut self, session: SessionId) -> Result<bool, RequestError> {
        let work = move |node: Node| async move { node.sessions().renew(session).await }.boxed();
        let outcome = self.handle.call(self.node, work).await;
        self.check(outcome)
    }

    pub(super) async fn close(&mut self, session: SessionId) -> Result<(), RequestError> {
        self.write(Op::CloseSession { session, unless_moved_from: None }).await.map(drop)
    }

    /// Sends a request such as `POST /v1/undo`, and returns the status and the body.
    pub(super) async fn http(
        &mut self,
        line: &str,
        body: Value,
    ) -> Result<(u16, Value), RequestError> {
        let (method, uri) = line.split_once(' ').expect("the line has a method and a URI");
        let body = if body.is_null() { Body::empty() } else { Body::from(body.to_string()) };
        let request = axum::http::Request::builder()
            .method(method)
            .uri(uri)
            .header("content-type", "application/json")
            .extension(Peer { address: "127.0.0.1".into(), subjects: [].into() })
            .body(body)
            .expect("the request is valid");

        let work = |mut router: axum::Router| {
            async move {
                let Ok(response) = router.call(request).await;
                let status = response.status().as_u16();
                let bytes = to_bytes(response.into_body(), usize::MAX).await.unwrap_or_default();
                let body: Value = serde_json::from_slice(&bytes).unwrap_or_default();
                if status >= 500 { Err(body) } else { Ok((status, body)) }
            }
            .boxed()
        };
        let outcome = self.handle.call_http(self.node, work).await;
        self.check(outcome)
    }
}

pub(super) fn parse_path(path: &str) -> ZnodePath {
    ZnodePath::parse(path).expect("the path is valid")
}

/// Returns the znode path of an entry. etcd keys are stored under `/etcd`, with names that start
/// with `=`.
pub(super) fn join(directory: &str, name: &str) -> String {
    let prefix = if is_etcd(directory) { "=" } else { "" };
    format!("{directory}/{prefix}{name}")
}

pub(super) fn is_etcd(path: &str) -> bool {
    path.starts_with("/etcd/")
}

/// Returns the operation that writes an entry: a put for an etcd key, and a create otherwise.
pub(super) fn put_op(path: &str, value: &str, session: SessionId) -> Op {
    if let Some(key) = parse_path(path).key() {
        return Op::Keys(KeyTxn::from_request(put_request(key, value, session)));
    }
    let mode = if session.is_none() { CreateMode::Persistent } else { CreateMode::Ephemeral };
    create_op(path, value.as_bytes(), mode)
}

/// Returns the operation that creates an entry only if it does not exist.
pub(super) fn claim_op(path: &str, value: &str, session: SessionId) -> Op {
    let Some(key) = parse_path(path).key() else { return put_op(path, value, session) };

    let range = KeyRange::single(key.clone());
    let is_absent =
        KeyCondition { range, relation: Relation::Equal, than: CompareTarget::Created(0) };
    let then = vec![put_request(key, value, session)];
    Op::Keys(KeyTxn { conditions: vec![is_absent], then, otherwise: Vec::new() })
}

fn put_request(key: Data, value: &str, lease: SessionId) -> KeyRequest {
    let value = Some(Data::new(value.as_bytes()));
    KeyRequest::Put { key, value, lease: Some(lease), wants_former: false }
}

/// Returns the operation that deletes an entry in its own protocol.
pub(super) fn delete_op(path: &str) -> Op {
    let path = parse_path(path);
    match path.key() {
        Some(key) => delete_range_op(KeyRange::single(key)),
        None => Op::Delete { path, version: None },
    }
}

/// Returns the operation that releases a lock. It has no effect after the session has expired.
pub(super) fn release_op(path: &str, session: SessionId) -> Op {
    let Some(key) = parse_path(path).key() else { return delete_op(path) };

    let range = KeyRange::single(key);
    let than = CompareTarget::Lease(session.lease_number());
    let is_own = KeyCondition { range: range.clone(), relation: Relation::Equal, than };
    let then = vec![KeyRequest::Delete { range, wants_former: false }];
    Op::Keys(KeyTxn { conditions: vec![is_own], then, otherwise: Vec::new() })
}

pub(super) fn delete_range_op(range: KeyRange) -> Op {
    Op::Keys(KeyTxn::from_request(KeyRequest::Delete { range, wants_former: false }))
}

/// Returns the range of the etcd keys in a directory under `/etcd`.
pub(super) fn prefix_range(directory: &str) -> KeyRange {
    let prefix = directory.trim_start_matches("/etcd/");
    // `0` is the character after `/`, so this range covers exactly the prefix.
    let [key, end] = ["/", "0"].map(|last| Data::new(format!("{prefix}{last}").as_bytes()));
    KeyRange { key, end }
}

/// Returns the keys that an etcd client would get for `query`.
pub(super) fn query_keys(tree: &Tree, query: KeyQuery) -> Vec<KeyValue> {
    let result = tree.read_keys(&KeyTxn::from_request(KeyRequest::Range(query)), &[]);
    match result.expect("anyone may read keys").replies.pop() {
        Some(KeyReply::Range(page)) => page.keys,
        other => panic!("a range returned {other:?}"),
    }
}
