//! Rejects the requests of clients that an operator has blocked.
//!
//! The rejection is each protocol's error for a busy server. Unlike a missing permission, that
//! makes clients keep their cached lists and retry, so they recover when the block ends.

use axum::http::Method;
use axum::response::Response;

use roost_cluster::node::Node;
use roost_core::types::AclId;

use super::grpc::{self, Code, Status};
use crate::services::ServiceError;
use crate::services::auth::{BLOCKED_MESSAGE, blocked_error};

/// The paths that stay available to a blocked client. A load balancer or kubelet at a blocked
/// address must not take the node for dead, and an administrator can always lift a block.
const EXEMPT_PATHS: [&str; 3] = ["/healthz", "/readyz", "/v1/access/blocks"];

/// Returns whether blocks apply to a request. A blocked administrator cannot POST a new block.
pub(super) fn is_blockable(method: &Method, path: &str) -> bool {
    *method == Method::POST || !EXEMPT_PATHS.contains(&path)
}

/// Fails if the client with `authority` may not request `path` because it is blocked.
pub(crate) fn check_unblocked(
    node: &Node,
    authority: &[AclId],
    method: &Method,
    path: &str,
) -> Result<(), ServiceError> {
    if node.access().is_blocked(authority) && is_blockable(method, path) {
        return Err(blocked_error());
    }
    Ok(())
}

/// Builds the response to a blocked client. `reject` formats the errors of its protocol.
pub(super) fn blocked_response(reject: fn(ServiceError) -> Response, is_grpc: bool) -> Response {
    if is_grpc {
        grpc::unary(Err(Status::new(Code::Unavailable, BLOCKED_MESSAGE)))
    } else {
        reject(blocked_error())
    }
}
