//! Checks the direct link to each member, and exchanges the table of neighbors over it.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use roost_core::limits::PEER_SILENCE_MS_MAX;
use roost_core::types::NodeId;

use super::Router;
use super::state::{LinkState, RoutingState};
use super::table::Neighborhoods;
use crate::peer::{CallKind, Hello, Peer, PeerError};

/// The interval between probes while all links work. A late heartbeat starts one sooner.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between probes on a busy link, where they would take bandwidth from the transfer.
const BUSY_INTERVAL: Duration = Duration::from_secs(3);
/// The shortest pause between two probes, so that several changes share one.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// A probe fails when its connection would, if that were silent.
const PROBE_TIMEOUT: Duration = Duration::from_millis(PEER_SILENCE_MS_MAX);
/// How often a working link is checked with a new connection.
const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The most round trips that opening a connection takes: one for TCP, two for TLS, and two for the
/// handshake.
pub(super) const CONNECT_ROUND_TRIPS: u32 = 5;

/// The size of a probe, which is more than an Ethernet frame. A link with a wrong MTU passes small
/// packets, but stalls every connection that carries a large one.
const PROBE_BYTES: usize = 1_600;
/// The size of a probe that is more than a jumbo frame.
const JUMBO_PROBE_BYTES: usize = 9_300;
/// How often a working link gets a probe of that size.
const JUMBO_INTERVAL: Duration = Duration::from_secs(10);

/// A probe, or the response to one. It is sent as JSON, so later versions can add fields.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct LinkProbe {
    table: Neighborhoods,
    /// Whether the sender's direct link to the receiver is broken.
    is_link_broken: bool,
}

impl LinkProbe {
    /// Encodes a probe of at least `bytes`. `receiver` is `None` for a process that must not open
    /// callbacks.
    fn encode(state: &RoutingState, receiver: Option<NodeId>, bytes: usize) -> Bytes {
        let link = receiver.and_then(|receiver| state.links.get(&receiver));
        let probe = LinkProbe {
            table: state.table.entries(state.is_participating),
            is_link_broken: link.is_some_and(LinkState::is_broken),
        };

        let mut payload = serde_json::to_vec(&probe).expect("its keys are numbers");
        payload.resize(payload.len().max(bytes), 0);
        payload.into()
    }

    fn decode(payload: &[u8]) -> Result<LinkProbe, String> {
        let json = payload.split(|byte| *byte == 0).next().unwrap_or_default();
        serde_json::from_slice(json).map_err(|err| format!("cannot decode a probe: {err}"))
    }

    fn merge_into(self, state: &mut RoutingState, sender: NodeId) {
        let links = &mut state.links;
        if state.table.merge(self.table, |node| links.contains_key(&node)) {
            state.probe_round += 1;
        }
        if let Some(link) = links.get_mut(&sender) {
            link.needs_callbacks = self.is_link_broken;
        }
    }
}

impl Router {
    /// Probes the direct link to `to`. Never returns.
    pub(super) async fn run_probes(&self, to: NodeId, addr: &str) {
        let peer = self.direct_peer(to, addr);
        let mut next_jumbo = Instant::now();
        let mut has_succeeded = false;
        loop {
            let round = self.state.borrow().probe_round;
            let started = Instant::now();
            let was_busy = self.is_link_busy(to);
            // Once a jumbo probe has failed, a smaller one must not make the link look repaired.
            let is_jumbo = started >= next_jumbo && !(was_busy && has_succeeded);
            let round_trips = if peer.has_connection() { 1 } else { 1 + CONNECT_ROUND_TRIPS };
            let bytes = if is_jumbo { JUMBO_PROBE_BYTES } else { PROBE_BYTES };
            let probing = self.send_probe(to, &peer, bytes, PROBE_TIMEOUT);
            let on_overdue = |link: &mut LinkState| {
                link.probe_fault.get_or_insert(PeerError::Timeout);
            };
            let result = self.report_if_overdue(&[to], round_trips, probing, on_overdue).await;

            // An older version does not know the call, but it has responded.
            let supports_tunnels = result.is_ok();
            let fault = result.err().filter(|err| !err.is_unknown_kind());

            has_succeeded = fault.is_none();
            if is_jumbo && has_succeeded {
                next_jumbo = Instant::now() + JUMBO_INTERVAL;
            }

            self.update_link(to, |link| {
                if has_succeeded && !was_busy {
                    link.record_round_trip(started.elapsed());
                }
                link.supports_tunnels = supports_tunnels;
                link.probe_fault = fault;
            });

            // This probe has told the member if this node is busy.
            if has_succeeded && was_busy {
                let _ = timeout(BUSY_INTERVAL, self.wait_until_idle(to)).await;
                continue;
            }

            let mut interval = self.timing.link_probe;
            if !self.state.borrow().table.has_broken_link() {
                interval = interval.max(IDLE_INTERVAL);
            }
            let next_round = async {
                self.wait_for(|state| (state.probe_round != round).then_some(())).await;
                sleep(PAUSE_MIN).await;
            };
            let _ = timeout(interval, next_round).await;
        }
    }

    /// Sends one probe to `to` through `peer`, whose connection leads over `hops`.
    pub(super) async fn probe_detour(
        &self,
        to: NodeId,
        peer: &Peer,
        hops: &[NodeId],
    ) -> Result<(), PeerError> {
        // The first probe opens a connection for each hop, and then one through the tunnel.
        let opening = self.state.borrow().patience(hops, 2 * CONNECT_ROUND_TRIPS);
        self.send_probe(to, peer, PROBE_BYTES, PROBE_TIMEOUT.max(opening)).await
    }

    async fn send_probe(
        &self,
        to: NodeId,
        peer: &Peer,
        bytes: usize,
        limit: Duration,
    ) -> Result<(), PeerError> {
        let request = LinkProbe::encode(&self.state.borrow(), Some(to), bytes);
        let response = peer.call(CallKind::LinkProbe, request, limit).await?;

        let response = LinkProbe::decode(&response).map_err(PeerError::Failed)?;
        self.update(|state| response.merge_into(state, to));
        Ok(())
    }

    /// Responds to a probe. Its content is ignored unless the caller `is_known` to be the process
    /// that acts as its node.
    pub(crate) fn serve_probe(
        &self,
        caller: &Hello,
        is_known: bool,
        payload: &[u8],
    ) -> Result<Bytes, String> {
        let probe = LinkProbe::decode(payload)?;
        if is_known {
            self.update(|state| {
                if let Some(link) = state.links.get_mut(&caller.from)
                    && !caller.is_relayed()
                {
                    link.offered_callbacks_at = (!probe.is_link_broken).then(Instant::now);
                }
                probe.merge_into(state, caller.from);
            });
        }

        // The response is as large as the probe, so that it checks the other direction.
        let bytes = payload.len().min(JUMBO_PROBE_BYTES);
        Ok(LinkProbe::encode(&self.state.borrow(), is_known.then_some(caller.from), bytes))
    }

    /// Checks that new connections to `to` can be opened, which probes on an open connection do not
    /// show. Never returns.
    pub(super) async fn run_connection_checks(&self, to: NodeId, addr: &str) {
        let peer = self.direct_peer(to, addr);
        loop {
            let has_failed = self.wait_for_link(to, |link| link.connect_fault.is_some());
            let _ = timeout(CONNECTION_CHECK_INTERVAL, has_failed).await;

            // While probes fail, they keep trying to connect anyway.
            self.wait_for_link(to, |link| link.probe_fault.is_none()).await;
            if self.observe_connect(to, peer.probe_start()).await.is_err() {
                sleep(self.timing.link_probe).await;
            }
        }
    }

    /// Waits for a direct connection to `to`, and records what its outcome says about the link.
    pub(in crate::peer) async fn observe_connect<T>(
        &self,
        to: NodeId,
        connecting: impl Future<Output = Result<T, PeerError>>,
    ) -> Result<T, PeerError> {
        let on_overdue = |link: &mut LinkState| {
            link.connect_fault.get_or_insert(PeerError::Timeout);
        };
        let result =
            self.report_if_overdue(&[to], CONNECT_ROUND_TRIPS, connecting, on_overdue).await;

        // Any other error comes from a process that was reached.
        let fault = result.as_ref().err().filter(|err| matches!(err, PeerError::Unreachable(_)));

        // The queue of a busy link can be longer than the timeout for connecting.
        if fault.is_none() || !self.is_link_busy(to) {
            self.update_link(to, |link| link.connect_fault = fault.cloned());
        }
        result
    }

    /// Waits for `work`, which takes `round_trips` over `hops`. If that takes too long although
    /// neither end is busy, applies `on_overdue` to the link to the last of the hops. It keeps
    /// waiting, because a late response shows that the member was merely slow.
    pub(super) async fn report_if_overdue<T>(
        &self,
        hops: &[NodeId],
        round_trips: u32,
        work: impl Future<Output = T>,
        on_overdue: impl FnOnce(&mut LinkState),
    ) -> T {
        let mut work = pin!(work);
        let patience = self.state.borrow().patience(hops, round_trips);
        let to = *hops.last().expect("a path has a destination");
        let overdue = async {
            sleep(patience).await;
            self.wait_until_idle(to).await;
        };
        tokio::select! {
            biased;
            output = &mut work => return output,
            () = overdue => {}
        }

        self.update_link(to, on_overdue);
        work.await
    }
}
