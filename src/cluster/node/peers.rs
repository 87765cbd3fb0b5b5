//! Connections to the other nodes for all traffic except consensus. There is one shared connection
//! per node, opened on demand.

use std::collections::BTreeMap;
use std::net::{IpAddr, UdpSocket};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, join_all};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;

use roost_core::codec;
use roost_core::limits::{JOIN_ADDRESSES_MAX, PEER_PAYLOAD_BYTES_MAX};
use roost_core::types::{Error, NodeId, parse_address};

use super::Node;
use crate::peer::{CallKind, Net, NodeIdentity, Peer, PeerError, Router};
use crate::raft::Consensus;

/// How long to wait for a response from the leader.
const LEADER_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Peers {
    net: Arc<dyn Net>,
    identity: NodeIdentity,
    stop: CancellationToken,
    pub(super) router: Arc<Router>,
    /// Set once consensus has started. Used to look up the members' addresses.
    pub(super) consensus: OnceLock<Consensus>,
    /// The connection to each node, with the address it was opened for. It is replaced if the
    /// address changes.
    peers: Mutex<BTreeMap<NodeId, (String, Peer)>>,
    /// The host from which each of the other members last connected.
    hosts: Mutex<BTreeMap<NodeId, String>>,
}

impl Peers {
    pub(super) fn new(
        net: Arc<dyn Net>,
        identity: NodeIdentity,
        stop: CancellationToken,
        router: Arc<Router>,
    ) -> Peers {
        Peers {
            net,
            identity,
            stop,
            router,
            consensus: OnceLock::new(),
            peers: Mutex::default(),
            hosts: Mutex::default(),
        }
    }

    /// Records that `node` connected from the address `remote`.
    pub(super) fn record_remote_host(&self, node: NodeId, remote: &str) {
        let host = parse_address(remote).map_or_else(|| remote.to_owned(), |(host, _)| host);
        self.hosts.lock().insert(node, host);
    }

    /// Returns whether `host` is the machine that `node` runs on, judging by where that node's
    /// connections come from.
    pub(super) async fn is_host_of(&self, node: NodeId, host: &str) -> bool {
        let ips = self.net.resolve(host).await;
        if node == self.identity.node() {
            // Binding succeeds only for an address of this machine.
            return ips.iter().any(|ip| UdpSocket::bind((*ip, 0)).is_ok());
        }

        let known = self.hosts.lock().get(&node).cloned();
        known.is_some_and(|known| known == host || ips.iter().any(|ip| ip.to_string() == known))
    }

    /// Returns whether two hosts have the same name or resolve to a common IP address.
    pub(super) async fn is_same_host(&self, first: &str, second: &str) -> bool {
        if first == second {
            return true;
        }
        let (first_ips, second_ips) =
            futures::join!(self.net.resolve(first), self.net.resolve(second));
        first_ips.iter().any(|address| second_ips.contains(address))
    }

    /// Opens a dedicated connection to `node` at `addr`. It never takes a detour, so a response
    /// shows who is at that address.
    pub(super) fn dial(&self, node: NodeId, addr: &str) -> Peer {
        self.router.direct_peer(node, addr)
    }

    /// Opens a connection to whichever node is at `addr`, without giving this node's id or cluster.
    pub(super) fn dial_as_stranger(&self, addr: &str) -> Peer {
        Peer::new(self.net.clone(), self.identity.without_ids(), 0, addr, None, &self.stop)
    }

    /// Like `dial_as_stranger`, for every IP address of the host in `addr`. Each connection comes
    /// with a label for messages.
    pub(super) async fn dial_each_address(&self, addr: &str) -> Vec<(String, Peer)> {
        let (host, _) = parse_address(addr).unwrap_or_default();
        let mut ips = self.net.resolve(&host).await;
        ips.sort_unstable();
        ips.dedup();

        // A name with addresses of both families has two for each node, and the nodes may listen on
        // only one of them.
        if ips.iter().any(IpAddr::is_ipv4) {
            ips.retain(IpAddr::is_ipv4);
        }
        if ips.len() < 2 {
            return vec![(addr.to_owned(), self.dial_as_stranger(addr))];
        }

        let dial = |ip: IpAddr| {
            let net = self.net.pinned_to(ip).unwrap_or_else(|| self.net.clone());
            let peer = Peer::new(net, self.identity.without_ids(), 0, addr, None, &self.stop);
            (format!("{addr} at {ip}"), peer)
        };
        ips.into_iter().take(JOIN_ADDRESSES_MAX).map(dial).collect()
    }

    /// Returns the shared connection to `node`. Fails if the node is not a member.
    pub(super) fn peer(&self, node: NodeId) -> Result<Peer, PeerError> {
        let member = |node| self.consensus.get().and_then(|consensus| consensus.member(node));
        let addr = member(node)
            .ok_or_else(|| {
                PeerError::Unreachable(format!("node {node} is not a member of this cluster"))
            })?
            .peer_addr;

        let mut peers = self.peers.lock();
        match peers.get(&node) {
            Some((cached_addr, peer)) if *cached_addr == addr => Ok(peer.clone()),
            _ => {
                peers.retain(|known, _| member(*known).is_some());
                let peer = self.router.peer(node, &addr, None);
                peers.insert(node, (addr, peer.clone()));
                Ok(peer)
            }
        }
    }

    pub(super) async fn call(
        &self,
        node: NodeId,
        kind: CallKind,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        self.peer(node)?.call(kind, payload, timeout).await
    }

    /// Like `call`, but encodes the request and decodes the response.
    pub(super) async fn query<A: DeserializeOwned>(
        &self,
        node: NodeId,
        kind: CallKind,
        request: &(impl Serialize + Sync),
        timeout: Duration,
    ) -> Result<A, PeerError> {
        let response = self.call(node, kind, codec::encode(request).into(), timeout).await?;
        codec::decode(&response, PEER_PAYLOAD_BYTES_MAX)
            .map_err(|err| PeerError::Failed(err.to_string()))
    }
}

impl Node {
    /// Returns how long the leader may take to respond if a quorum has to confirm it first. On a
    /// slow network, that is a round trip plus up to a lease.
    pub(super) fn confirmed_call_timeout(&self) -> Duration {
        LEADER_QUERY_TIMEOUT.max(self.inner.consensus.lease() * 2)
    }

    /// Sends a request that `leader` answers only after a quorum has confirmed it. Returns `None`
    /// if it fails.
    ///
    /// The call ends as soon as the leadership changes, so that a long `timeout` does not delay a
    /// failover.
    pub(super) async fn call_confirmed_leader(
        &self,
        leader: NodeId,
        kind: CallKind,
        request: Bytes,
        timeout: Duration,
    ) -> Option<Bytes> {
        let mut leadership = self.inner.consensus.leadership();
        let replaced = leadership.wait_for(|current| current.leader != Some(leader));

        tokio::select! {
            biased;
            response = self.inner.peers.call(leader, kind, request, timeout) => response.ok(),
            _ = replaced => None,
        }
    }

    /// Sends `request` to the leader, or calls `handle_locally` if this node is the leader. Fails
    /// with `NoLeader` if there is no response.
    pub(super) async fn query_leader<Q: Serialize + Sync, A: DeserializeOwned>(
        &self,
        kind: CallKind,
        request: &Q,
        handle_locally: fn(&Node, &Q) -> Option<A>,
    ) -> Result<A, Error> {
        let leader = self.leadership().leader.ok_or(Error::NoLeader)?;
        if leader == self.id() {
            return handle_locally(self, request).ok_or(Error::NoLeader);
        }

        let response =
            self.inner.peers.query::<Option<A>>(leader, kind, request, LEADER_QUERY_TIMEOUT);
        response.await.ok().flatten().ok_or(Error::NoLeader)
    }

    /// Sends `request` to all other members concurrently. Returns each member's response, sorted by
    /// node id, with `local_response` for this node. The entry is `None` for a member that did not
    /// respond.
    pub(super) async fn query_members<T: DeserializeOwned>(
        &self,
        kind: CallKind,
        request: &(impl Serialize + Sync),
        timeout: Duration,
        mut local_response: Option<T>,
    ) -> Vec<(NodeId, Option<T>)> {
        let responses = self.call_members(kind, codec::encode(request).into(), timeout).await;
        let decode = |(id, response): (NodeId, Option<Bytes>)| match response {
            Some(response) => (id, codec::decode(&response, PEER_PAYLOAD_BYTES_MAX).ok()),
            None => (id, local_response.take_if(|_| id == self.id())),
        };
        responses.into_iter().map(decode).collect()
    }

    /// Calls all other members concurrently. The entry for this node is always `None`.
    ///
    /// The future is boxed so that calling crates do not compile it again for every response type.
    fn call_members(
        &self,
        kind: CallKind,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Vec<(NodeId, Option<Bytes>)>> {
        let members = self.inner.consensus.status().members.into_iter();
        let others = members.map(|status| status.member.node).filter(|id| *id != self.id());
        let calls = others.map(|id| {
            let response = self.inner.peers.call(id, kind, request.clone(), timeout);
            response.map(move |response| (id, response.ok()))
        });
        let calls = join_all(calls);

        async move {
            let mut responses = calls.await;
            responses.push((self.id(), None));
            responses.sort_unstable_by_key(|(id, _)| *id);
            responses
        }
        .boxed()
    }
}
