//! Shorthand constructors for requests, and a client that pipelines writes in order.

use std::collections::VecDeque;
use std::task::Poll;

use futures::future::{BoxFuture, FutureExt};
use roost::node::{Node, Request, TxnResult};
use roost::types::{
    Code, CreateMode, Data, Error, Failure, Op, Reply, SessionId, Stat, ZnodePath, Zxid,
};

/// Parses a path that is known to be valid.
pub(crate) fn path(text: &str) -> ZnodePath {
    ZnodePath::parse(text).unwrap()
}

/// Builds a request that has no session.
pub(crate) fn request(op: Op) -> Request {
    session_request(SessionId::NONE, op)
}

/// Builds a request for a session that is not attached to a connection.
pub(crate) fn session_request(session: SessionId, op: Op) -> Request {
    Request::new(session, Vec::new(), op)
}

pub(crate) fn create_as(text: &str, data: impl AsRef<[u8]>, mode: CreateMode) -> Op {
    let (parent, name) = ZnodePath::parse_sequential(text).unwrap();
    Op::Create { parent, name, data: Some(Data::new(data.as_ref())), acl: Vec::new(), mode }
}

pub(crate) fn create(text: &str, data: &[u8]) -> Op {
    create_as(text, data, CreateMode::Persistent)
}

pub(crate) fn create_sequential(text: &str, data: &[u8]) -> Op {
    create_as(text, data, CreateMode::PersistentSequential)
}

pub(crate) fn create_ephemeral(text: &str) -> Op {
    create_as(text, b"", CreateMode::Ephemeral)
}

pub(crate) fn set(text: &str, data: &[u8], version: Option<i32>) -> Op {
    Op::SetData { path: path(text), data: Some(Data::new(data)), version }
}

pub(crate) fn delete(text: &str) -> Op {
    Op::Delete { path: path(text), version: None }
}

/// Submits a write, and panics unless it succeeds.
pub(crate) async fn must_succeed(node: &Node, request: Request) -> (Zxid, Reply) {
    let description = format!("{:?}", request.op);
    let response = node.submit(request).await.unwrap_or_else(|err| panic!("{description}: {err}"));
    let reply = response.result.unwrap_or_else(|failure| panic!("{description}: {failure:?}"));
    (response.zxid, reply)
}

/// Submits a write, and returns the code with which the tree rejects it. Panics if it succeeds.
pub(crate) async fn must_fail(node: &Node, request: Request) -> Code {
    match node.submit(request).await.unwrap().result {
        Err(Failure { code, .. }) => code,
        Ok(reply) => panic!("not refused: {reply:?}"),
    }
}

/// Opens a session that is not attached to a connection.
pub(crate) async fn open_session(node: &Node, timeout_ms: u32) -> SessionId {
    let password = node.sessions().new_password();
    match must_succeed(node, request(Op::OpenSession { timeout_ms, password, owner: None })).await {
        (_, Reply::Session { session, .. }) => session,
        other => panic!("{other:?}"),
    }
}

/// Returns the stat in the reply to a set or a create.
pub(crate) fn stat_of(reply: &Reply) -> Stat {
    match reply {
        Reply::DataSet { stat } | Reply::Created { stat, .. } => *stat,
        other => panic!("{other:?} has no stat"),
    }
}

type Submitted<T> = (T, BoxFuture<'static, Result<TxnResult, Error>>);

/// Pipelines writes through one node, in order. `T` is a tag that the caller attaches to each
/// write.
pub(crate) struct Pipeline<T> {
    node: Node,
    waiting: VecDeque<Submitted<T>>,
}

impl<T> Pipeline<T> {
    pub(crate) fn new(node: Node) -> Pipeline<T> {
        Pipeline { node, waiting: VecDeque::new() }
    }

    /// Returns the number of writes in flight.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Submits `request`. If the node rejects it immediately, returns the error and does not track
    /// the write. An immediate `OutcomeUnknown`, from a node that is stopping, is not a rejection.
    pub(crate) fn submit(&mut self, tag: T, request: Request) -> Result<(), Error> {
        let node = self.node.clone();
        let mut submitted = async move { node.submit(request).await }.boxed();

        // A write is submitted when its future is first polled, so poll now to preserve the order.
        let waker = futures::task::noop_waker();
        match submitted.poll_unpin(&mut std::task::Context::from_waker(&waker)) {
            Poll::Ready(Err(err)) if err != Error::OutcomeUnknown => return Err(err),
            Poll::Ready(outcome) => {
                self.waiting.push_back((tag, futures::future::ready(outcome).boxed()));
            }
            Poll::Pending => self.waiting.push_back((tag, submitted)),
        }
        Ok(())
    }

    /// Waits for the result of the oldest write. Returns `None` if none is in flight.
    pub(crate) async fn next(&mut self) -> Option<(T, Result<TxnResult, Error>)> {
        let (tag, submitted) = self.waiting.pop_front()?;
        Some((tag, submitted.await))
    }
}
