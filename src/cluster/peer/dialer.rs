//! Opens authenticated connections to one node, directly or over a detour.

use std::sync::Arc;

use futures::future::BoxFuture;

use roost_core::types::NodeId;

use super::client::IdentityCheck;
use super::handshake::{Established, NodeIdentity, initiate_handshake};
use super::message::{CallKind, PeerError};
use super::net::Net;
use super::routing::{Route, Router};

/// How a [`Dialer`] chooses the way to its node.
#[derive(Clone)]
pub(super) enum Routing {
    /// Always connects to the node's address.
    Direct,
    /// Follows the router's current route.
    Current(Arc<Router>),
    /// Always opens a tunnel over these hops.
    Fixed(Arc<Router>, Vec<NodeId>),
}

#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) net: Arc<dyn Net>,
    pub(super) identity: NodeIdentity,
    pub(super) to: NodeId,
    pub(super) addr: String,
    pub(super) check: Option<IdentityCheck>,
    pub(super) routing: Routing,
}

impl Dialer {
    /// Connects and performs the handshake. `stream` is the kind of stream to open, or `None` for a
    /// connection that carries calls.
    ///
    /// The future is boxed, because opening a tunnel dials its first hop in turn.
    pub(super) fn dial(
        &self,
        stream: Option<CallKind>,
    ) -> BoxFuture<'_, Result<Established, PeerError>> {
        Box::pin(async move {
            let opened = match &self.routing {
                Routing::Direct => self.dial_directly(stream).await?,
                Routing::Current(router) => self.dial_current_route(router, stream).await?,
                Routing::Fixed(router, hops) => self.dial_over(router, hops, stream).await?,
            };
            self.check(opened.start)?;
            Ok(opened)
        })
    }

    /// Starts over whenever the route changes, instead of waiting for a timeout on the old one.
    async fn dial_current_route(
        &self,
        router: &Router,
        stream: Option<CallKind>,
    ) -> Result<Established, PeerError> {
        loop {
            let route = router.route(self.to);
            let dialing = async {
                if route.is_detour() {
                    self.dial_over(router, &route.hops, stream).await
                } else {
                    router.observe_connect(self.to, self.dial_directly(stream)).await
                }
            };

            if let Some(opened) = route.replaced.run_until_cancelled(dialing).await {
                return Ok(Established { abandoned: route.abandoned, ..opened? });
            }
        }
    }

    async fn dial_directly(&self, stream: Option<CallKind>) -> Result<Established, PeerError> {
        let io = self.net.connect(&self.addr).await?;
        let opened = initiate_handshake(io, &self.identity, self.to, stream).await?;

        // An id of 0 accepts any node, so it says nothing about who has this address.
        if self.to != 0 {
            self.net.confirm_address(&self.addr);
        }
        Ok(opened)
    }

    async fn dial_over(
        &self,
        router: &Router,
        hops: &[NodeId],
        stream: Option<CallKind>,
    ) -> Result<Established, PeerError> {
        let io = router.open_tunnel(hops, &self.addr).await?;
        initiate_handshake(io, &self.identity, self.to, stream).await
    }

    /// Returns the route that a connection would take now, if this dialer follows one.
    pub(super) fn route(&self) -> Option<Route> {
        match &self.routing {
            Routing::Current(router) => Some(router.route(self.to)),
            Routing::Direct | Routing::Fixed(..) => None,
        }
    }

    pub(super) fn check(&self, start: Option<u64>) -> Result<(), PeerError> {
        self.check.as_ref().map_or(Ok(()), |check| check(start)).map_err(PeerError::Failed)
    }
}
