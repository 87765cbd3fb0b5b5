//! Shorthands for the writes that tests submit directly to a node.

use roost::node::{Node, Request};
use roost::types::{CreateMode, Data, Op, Reply, SessionId, ZnodePath};

/// Returns a request without a session.
pub(crate) fn request(op: Op) -> Request {
    Request::new(SessionId::NONE, Vec::new(), op)
}

fn path(text: &str) -> ZnodePath {
    ZnodePath::parse(text).expect("the paths here are valid")
}

/// Returns the op that creates the znode at the path `text`.
pub(crate) fn create_op(text: &str, data: &[u8], mode: CreateMode) -> Op {
    let (parent, name) = ZnodePath::parse_sequential(text).expect("the paths here are valid");
    Op::Create { parent, name, data: Some(Data::new(data)), acl: Vec::new(), mode }
}

/// Submits `op` and returns its reply. Panics if the write fails.
pub(crate) async fn submit_ok(node: Node, op: Op) -> Reply {
    let description = format!("{op:?}");
    let response =
        node.submit(request(op)).await.unwrap_or_else(|err| panic!("{description}: {err}"));
    response.result.unwrap_or_else(|failure| panic!("{description}: {failure:?}"))
}

/// Returns the op that sets the data of the znode at the path `text`.
pub(crate) fn set_data_op(text: &str, data: &[u8], version: Option<i32>) -> Op {
    Op::SetData { path: path(text), data: Some(Data::new(data)), version }
}
