//! Terminates responses that a client should no longer receive from this node. This wraps every
//! handler, so that no route can forget it.
//!
//! - An isolated node sends its clients elsewhere, by aborting pending requests and all event
//!   streams. Operators' requests continue, because they may be about this very node. In strict
//!   mode, so do subscriptions with `consistency=stale`. The other subscribers have already been
//!   sent away there.
//! - Credentials become invalid when their user is removed, or their token is revoked or expires. A
//!   client that only reads must also remain admitted: authentication may have become mandatory, or
//!   its grants may have been revoked. The streams themselves check the permissions on individual
//!   paths.

use std::future::ready;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures::StreamExt;

use roost_cluster::node::{ClientStream, Node};
use roost_core::identity::Credentials;
use roost_core::types::{AclId, Code, Error};

use super::context::RequestContext;
use super::layer::Next;
use super::route::Gate;
use crate::http::ServiceError;
use crate::http::retries::respond_once;
use crate::http::watch::events::EVENT_STREAM;
use crate::http_server::PollOnWake;
use crate::services::auth::Login;

/// Runs the handler, and cuts its response short if the node becomes isolated or the client's
/// credentials become invalid.
pub(super) async fn run(
    context: &RequestContext<'_>,
    login: Option<LoginExpiry>,
    request: Request,
    next: &Next,
) -> Response {
    let (node, accepts_stale) = (context.node(), context.accepts_stale);
    let may_fail_over = !context.route.is_operator_route;

    let mut response = tokio::select! {
        biased;
        response = respond_once(context, request, next) => response,

        // A write that is aborted may still be applied.
        () = wait_for_failover(node, accepts_stale), if may_fail_over => {
            let error = if context.is_read() { Error::NoLeader } else { Error::OutcomeUnknown };
            return ServiceError::from(error).into_response();
        }
    };

    if let Some(login) = login {
        response = while_authenticated(context, login, response);
    }
    if !may_fail_over || response.headers().get(header::CONTENT_TYPE) != Some(&EVENT_STREAM) {
        return response;
    }

    let node = node.clone();
    let isolated = Box::pin(async move { wait_for_failover(&node, accepts_stale).await });
    let isolated = PollOnWake::new(isolated);
    response.map(|body| Body::from_stream(body.into_data_stream().take_until(isolated)))
}

/// Resolves when the client should move to another node.
async fn wait_for_failover(node: &Node, accepts_stale: bool) {
    loop {
        node.cluster().wait_for_failover().await;
        if !(accepts_stale && node.local().mode().is_strict()) {
            return;
        }
        node.watching().wait_for_staleness(false).await;
    }
}

/// The client's identity at the time of its request, kept to detect when it becomes invalid.
pub(super) struct LoginExpiry {
    node: Node,
    authority: Vec<AclId>,
    login: Login,
    /// The gate that the client must keep passing, for reads only. As in ZooKeeper, a client that
    /// keeps a registration alive may continue regardless.
    gate: Option<Gate>,
    /// Counts the client as an open stream, if the response is one.
    _stream_guard: Option<ClientStream>,
}

impl LoginExpiry {
    pub(super) fn new(
        context: &RequestContext<'_>,
        authority: &[AclId],
        credentials: Option<&Credentials>,
    ) -> LoginExpiry {
        LoginExpiry {
            node: context.node().clone(),
            authority: authority.to_vec(),
            login: Login::new(context.node(), authority, credentials),
            gate: context.is_read().then_some(context.route.gate),
            _stream_guard: None,
        }
    }

    fn has_expired(&self) -> bool {
        let is_admitted = |gate: Gate| gate.admits(self.node.local().access(), &self.authority);
        self.login.has_ended(&self.node) || !self.gate.is_none_or(is_admitted)
    }
}

/// Passes on `response` for as long as the client's credentials are valid. A stream ends before the
/// first chunk after they expire, and the client learns the reason when it reconnects. A long poll
/// returns the error directly.
fn while_authenticated(
    context: &RequestContext<'_>,
    mut expiry: LoginExpiry,
    response: Response,
) -> Response {
    if expiry.gate.is_some() && expiry.has_expired() {
        let message = "the credentials expired or were revoked while the request was waiting";
        return ServiceError::with_message(Code::AuthFailed, message).into_response();
    }

    // A body of known size is not a stream.
    if response.body().size_hint().exact().is_some() {
        // A client that has finished a long poll will send another one.
        if !context.route.is_limited && !context.route.is_operator_route {
            expiry.node.access().record_poll(&expiry.authority);
        }
        return response;
    }

    response.map(|body| {
        expiry._stream_guard = Some(expiry.node.access().track_stream(&expiry.authority));
        let chunks = body.into_data_stream();
        Body::from_stream(chunks.take_while(move |_| ready(!expiry.has_expired())))
    })
}
