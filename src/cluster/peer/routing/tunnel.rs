//! Tunnels, which carry the bytes of one connection over a chain of streams between neighbors.
//!
//! The first item on each stream lists the hops that remain after its receiver, and all later items
//! are the connection's bytes. If no hops remain, the receiver serves the tunnel like a connection
//! to its own port. There is no acknowledgement: a node that cannot continue closes the stream.
//!
//! A callback is such a stream that the *receiver* has opened in advance. It stays unused until the
//! other side sends the first item.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use roost_core::codec;
use roost_core::limits::{
    PEER_CONNECT_MS_MAX, PEER_HANDSHAKE_BYTES_MAX, RELAY_CALLBACKS_MAX, RELAY_HOPS_MAX,
    RELAY_TUNNELS_MAX,
};
use roost_core::types::NodeId;
use roost_net::threads::boxed;
use roost_net::tls::Duplex;

use super::Router;
use super::probes::CONNECT_ROUND_TRIPS;
use super::state::LinkState;
use crate::peer::{Acceptor, CallKind, PeerError, StreamReceiver, StreamSender};

/// Stands in for the address of a caller whose connection is a tunnel. It is followed by the id of
/// the last node that the tunnel came through.
pub(in crate::peer) const RELAYED_FROM: &str = "an address behind node ";

/// The most bytes that one item carries, and that each end of a tunnel buffers.
const CHUNK_BYTES: usize = 64 << 10;

/// A stream to a neighbor.
pub(super) type Hop = (StreamSender, StreamReceiver);
/// A tunnel that ends at this node, with the text that stands in for the caller's address.
pub(super) type AcceptedTunnel = (Box<dyn Duplex>, String);

/// Yields both the direct connections to this node and the tunnels that end here.
pub(super) struct TunnelAcceptor {
    pub(super) direct: Box<dyn Acceptor>,
    pub(super) tunnels: mpsc::Receiver<AcceptedTunnel>,
}

impl Acceptor for TunnelAcceptor {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<AcceptedTunnel>> {
        async move {
            tokio::select! {
                biased;
                Some(tunnel) = self.tunnels.recv() => Ok(tunnel),
                accepted = self.direct.accept() => accepted,
            }
        }
        .boxed()
    }

    fn addr(&self) -> String {
        self.direct.addr()
    }
}

impl Router {
    /// Opens a tunnel over `hops` to the member at `addr`, with TLS if the transport uses it.
    pub(in crate::peer) async fn open_tunnel(
        &self,
        hops: &[NodeId],
        addr: &str,
    ) -> Result<Box<dyn Duplex>, PeerError> {
        let hop = self.open_path(hops).await?;
        let (near, far) = tokio::io::duplex(CHUNK_BYTES);

        let shutdown = self.shutdown.clone();
        self.tasks.spawn(boxed(async move {
            // An error closes `far`, so the user of the tunnel learns of it.
            shutdown.run_until_cancelled(copy_bytes(hop, far)).await;
        }));
        Ok(self.net.secure_tunnel(addr, Box::new(near)).await?)
    }

    /// Opens a stream to the first of `hops`, and tells it the others.
    async fn open_path(&self, hops: &[NodeId]) -> Result<Hop, PeerError> {
        let (&next, remaining) = hops.split_first().expect("a path has a destination");
        let link = self.state.borrow().links.get(&next).map(|it| (it.addr.clone(), it.is_broken()));
        let Some((addr, is_broken)) = link else {
            return Err(PeerError::Unreachable(format!("node {next} is not a member")));
        };

        let callback = if is_broken {
            let opening = self.state.borrow().patience(&[next], CONNECT_ROUND_TRIPS);
            let limit = Duration::from_millis(PEER_CONNECT_MS_MAX) + opening;
            timeout(limit, self.take_callback(next)).await.map_err(|_| {
                PeerError::Unreachable(format!("node {next} has opened no connection to this node"))
            })?
        } else {
            None
        };

        let hop = match callback {
            Some(hop) => hop,
            None => {
                let peer = self.direct_peer(next, &addr);
                self.observe_connect(next, peer.open_stream(CallKind::Relay)).await?
            }
        };

        hop.0.send(codec::encode(&remaining).into()).await?;
        Ok(hop)
    }

    /// Serves a tunnel from the member `from`, by passing it on or by accepting it.
    pub(crate) async fn serve_tunnel(&self, from: NodeId, mut hop: Hop) -> Result<(), PeerError> {
        match hop.1.next().await {
            Some(header) => self.continue_tunnel(from, &header?, hop).await,
            None => Ok(()),
        }
    }

    async fn continue_tunnel(
        &self,
        from: NodeId,
        header: &[u8],
        hop: Hop,
    ) -> Result<(), PeerError> {
        let remaining: Vec<NodeId> = codec::decode(header, PEER_HANDSHAKE_BYTES_MAX)
            .map_err(|_| PeerError::unexpected_message())?;
        if remaining.len() >= RELAY_HOPS_MAX {
            return Err(PeerError::Refused(format!(
                "a tunnel has more than {RELAY_HOPS_MAX} hops"
            )));
        }
        let Ok(_permit) = self.tunnels.try_acquire() else {
            let reason = format!("this node already carries {RELAY_TUNNELS_MAX} tunnels");
            return Err(PeerError::Refused(reason));
        };

        if remaining.is_empty() {
            return self.accept_tunnel(from, hop).await;
        }
        if !self.state.borrow().links.contains_key(&from) {
            return Err(PeerError::Refused(format!("node {from} is not a member")));
        }

        let (to_origin, from_origin) = hop;
        let (to_next, from_next) = self.open_path(&remaining).await?;
        tokio::try_join!(
            biased;
            copy_items(from_origin, to_next),
            copy_items(from_next, to_origin),
        )?;
        Ok(())
    }

    /// Hands a tunnel to the peer server, and carries its bytes until it closes.
    async fn accept_tunnel(&self, from: NodeId, hop: Hop) -> Result<(), PeerError> {
        let (near, far) = tokio::io::duplex(CHUNK_BYTES);
        let accepting = async {
            let io = self.net.accept_tunnel(Box::new(near)).await?;
            let tunnel = (io, format!("{RELAYED_FROM}{from}"));
            self.accepted.send(tunnel).await.map_err(|_| PeerError::Stopping)
        };

        // Keep copying after a failed TLS handshake, so that the caller receives the reason.
        let (copied, accepted) = tokio::join!(biased; copy_bytes(hop, far), accepting);
        accepted.and(copied)
    }

    /// Keeps callbacks open at `to` for as long as it needs them. Never returns.
    pub(super) async fn run_callbacks(self: &Arc<Self>, to: NodeId, addr: &str) {
        join_all((0..RELAY_CALLBACKS_MAX).map(|_| self.provide_callbacks(to, addr))).await;
    }

    /// Keeps one callback open, and replaces it as soon as it is used.
    async fn provide_callbacks(self: &Arc<Self>, to: NodeId, addr: &str) {
        let is_needed = |link: &LinkState| link.needs_callbacks && !link.is_broken();
        loop {
            self.wait_for_link(to, is_needed).await;
            let waiting = async {
                let peer = self.direct_peer(to, addr);
                let opening = peer.open_stream(CallKind::Callback);
                let mut hop = self.observe_connect(to, opening).await.ok()?;
                let header = hop.1.next().await?.ok()?;
                Some((header, hop))
            };
            let used = tokio::select! {
                biased;
                used = waiting => used,
                () = self.wait_for_link(to, |link| !link.needs_callbacks) => None,
            };

            let Some((header, hop)) = used else {
                sleep(self.timing.link_probe).await;
                continue;
            };
            let router = self.clone();
            self.tasks.spawn(boxed(async move {
                let serving = router.continue_tunnel(to, &header, hop);
                if let Some(Err(error)) = router.shutdown.run_until_cancelled(serving).await {
                    tracing::debug!(from = to, %error, "a tunnel was closed");
                }
            }));
        }
    }

    /// Stores a callback that the member `from` has opened.
    pub(crate) fn store_callback(&self, from: NodeId, hop: Hop) {
        self.update_link(from, |link| {
            // The member keeps no more than this open, so the oldest one must be dead.
            if link.callbacks.len() >= RELAY_CALLBACKS_MAX {
                link.callbacks.pop_front();
            }
            link.callbacks.push_back(hop);
        });
    }

    /// Waits for a callback from `from`, and returns the newest one that is still open. Returns
    /// `None` once the direct link works again, because the member then stops opening callbacks.
    async fn take_callback(&self, from: NodeId) -> Option<Hop> {
        loop {
            let has_callback = self.wait_for(|state| {
                let link = state.links.get(&from)?;
                let has_callback = !link.callbacks.is_empty();
                (has_callback || !link.is_broken()).then_some(has_callback)
            });
            if !has_callback.await {
                return None;
            }

            let newest = self.update(|state| state.links.get_mut(&from)?.callbacks.pop_back());

            // Nothing arrives on an unused callback except its end.
            if let Some(mut hop) = newest
                && hop.1.next().now_or_never().is_none()
            {
                return Some(hop);
            }
        }
    }
}

/// Passes on the items of one direction of a tunnel, until that direction ends.
async fn copy_items(mut from: StreamReceiver, to: StreamSender) -> Result<(), PeerError> {
    while let Some(item) = from.next().await {
        to.send(item?).await?;
    }
    Ok(())
}

/// Copies between a stream and one end of an in-memory pipe, until both directions have ended or
/// one has failed.
async fn copy_bytes((sender, mut receiver): Hop, pipe: DuplexStream) -> Result<(), PeerError> {
    let (mut reader, mut writer) = tokio::io::split(pipe);

    let sending = async move {
        let mut buffer = BytesMut::new();
        loop {
            // Small items share one allocation.
            if buffer.capacity() < CHUNK_BYTES / 16 {
                buffer.reserve(CHUNK_BYTES);
            }
            if reader.read_buf(&mut buffer).await? == 0 {
                return Ok::<(), PeerError>(());
            }
            sender.send(buffer.split().freeze()).await?;
        }
    };

    let receiving = async move {
        // Once the user of the tunnel is gone, discard the rest. Failing here would lose the bytes
        // that the user has written last.
        while let Some(item) = receiver.next().await {
            if writer.write_all(&item?).await.is_err() {
                return Ok(());
            }
        }
        Ok(writer.shutdown().await?)
    };

    tokio::try_join!(biased; sending, receiving).map(drop)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::future::pending;

    use bytes::Bytes;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::peer::testing::MemoryLinks;
    use crate::peer::{Handler, Hello, Net, NodeIdentity, Secret, serve};
    use crate::timing::Timing;

    /// A member that accepts streams, but opens no callbacks.
    struct Member;

    impl Handler for Member {
        fn call(
            &self,
            _: &Hello,
            _: CallKind,
            _: Bytes,
        ) -> BoxFuture<'static, Result<Bytes, String>> {
            pending().boxed()
        }

        fn stream(
            &self,
            _: &Hello,
            _: CallKind,
            _: StreamSender,
            mut receiver: StreamReceiver,
        ) -> BoxFuture<'static, ()> {
            async move { while let Some(Ok(_)) = receiver.next().await {} }.boxed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_tunnel_stops_waiting_for_a_callback_when_the_direct_link_works_again() {
        let links = MemoryLinks::default();
        let identity = |node| NodeIdentity::new(node, 7, Secret::new(b"the cluster's secret"));
        let shutdown = CancellationToken::new();

        let acceptor = links.at("b").listen("b").await.unwrap();
        tokio::spawn(serve(acceptor, identity(2), Arc::new(Member), shutdown.clone()));

        // The link is added without its probes, so only this test changes its state.
        let acceptor = links.at("a").listen("a").await.unwrap();
        let timing = Timing::new(100, 400, 800);
        let (router, _acceptor) =
            Router::new(Arc::new(links.at("a")), acceptor, identity(1), timing, shutdown);
        router.update(|state| state.set_members(&BTreeMap::from([(2, "b".to_owned())]), true));
        router.update_link(2, |link| link.probe_fault = Some(PeerError::Timeout));

        let mut opening = router.open_path(&[2]).boxed();
        assert!((&mut opening).now_or_never().is_none());

        router.update_link(2, |link| link.probe_fault = None);
        assert_eq!(opening.await.err(), None);
    }
}
