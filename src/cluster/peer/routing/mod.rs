//! Routes connections around broken links, so that the rest of the node sees a whole network.
//!
//! ```text
//!            ┌────────── direct ──────────┐
//! node 1 ────┤                            ├──── node 3
//!            └── Relay ─ node 2 ─ Relay ──┘
//! ```
//!
//! Each node probes its direct link to every other member. The probes also spread every node's list
//! of neighbors (`table`), from which a node finds a *detour* to a member that it cannot reach
//! directly. A connection over a detour is a tunnel, with TLS and the handshake running end to end
//! inside it. If only one of two nodes can open connections to the other, it opens spare ones for
//! the other to use, called *callbacks*. Such a link then works in both directions.
//!
//! | file | task |
//! |---|---|
//! | `state` | what this node knows about each link, and the route that it uses |
//! | `table` | the neighbors of all members, and the search for a path |
//! | `probes` | checks the direct links, and exchanges the table |
//! | `detours` | finds, checks and gives up detours |
//! | `tunnel` | opens, relays and accepts tunnels, and provides callbacks |
//!
//! Rules:
//!
//! - A route only changes after a call over the new route has completed. A node that is down or
//!   paused responds on no route, so its connections are left alone.
//! - Slow is not broken. Each limit allows for the measured round trip of its link, and a change of
//!   the route does not interrupt a large transfer that is moving.
//! - Busy is not broken either. A node that is receiving a long transfer says so in the table. Its
//!   links are then probed less often, and a probe only counts against them once it has failed.
//! - Routes only affect availability. A wrong table can delay a connection, but the handshake still
//!   decides who is at its other end.
//! - Versions before 0.8.0 neither relay nor accept tunnels. They are nobody's neighbors, so no
//!   tunnel is opened to them.

mod detours;
mod probes;
mod state;
mod table;
mod tunnel;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use roost_core::limits::RELAY_TUNNELS_MAX;
use roost_core::types::{BrokenLink, NodeId};
use roost_net::threads::boxed;

use super::client::{IdentityCheck, Peer};
use super::dialer::{Dialer, Routing};
use super::handshake::NodeIdentity;
use super::net::{Acceptor, Net};
use crate::ordered_watch;
use crate::timing::Timing;
use state::{LinkState, RoutingState};
use tunnel::{AcceptedTunnel, TunnelAcceptor};

pub(super) use state::Route;
pub(super) use tunnel::RELAYED_FROM;

/// Chooses the route to each member, and relays connections for the others.
pub(crate) struct Router {
    net: Arc<dyn Net>,
    identity: NodeIdentity,
    timing: Timing,
    state: ordered_watch::Sender<RoutingState>,

    /// Limits the tunnels of other nodes that pass through this node or end here.
    tunnels: Semaphore,
    /// Hands the tunnels that end here to the peer server.
    accepted: mpsc::Sender<AcceptedTunnel>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

impl Router {
    /// Creates a router that knows no members yet. The returned acceptor yields the connections of
    /// `acceptor`, and the tunnels that end at this node.
    pub(crate) fn new(
        net: Arc<dyn Net>,
        acceptor: Box<dyn Acceptor>,
        identity: NodeIdentity,
        timing: Timing,
        shutdown: CancellationToken,
    ) -> (Arc<Router>, Box<dyn Acceptor>) {
        let (accepted, tunnels) = mpsc::channel(RELAY_TUNNELS_MAX);
        let router = Router {
            net,
            state: ordered_watch::channel(RoutingState::new(identity.node(), timing)).0,
            identity,
            timing,
            tunnels: Semaphore::new(RELAY_TUNNELS_MAX),
            accepted,
            tasks: TaskTracker::new(),
            shutdown,
        };
        (Arc::new(router), Box::new(TunnelAcceptor { direct: acceptor, tunnels }))
    }

    /// Sets the other members and their addresses, and starts to monitor the new links. Call this
    /// once per [`Timing::link_probe`], because it also expires what was learned from probes.
    ///
    /// Until the process `is_participating`, it may be a copy of another one, so it keeps its
    /// neighbors to itself.
    pub(crate) fn set_members(
        self: &Arc<Self>,
        members: &BTreeMap<NodeId, String>,
        is_participating: bool,
    ) {
        if self.state.borrow().is_at_rest(members, is_participating) {
            return;
        }

        let added = self.update(|state| state.set_members(members, is_participating));
        for (to, removed) in added {
            let router = self.clone();
            let addr = members[&to].clone();
            self.tasks.spawn(boxed(async move {
                let monitoring = removed.run_until_cancelled(router.monitor_link(to, &addr));
                router.shutdown.run_until_cancelled(monitoring).await;
            }));
        }
    }

    async fn monitor_link(self: &Arc<Self>, to: NodeId, addr: &str) {
        tokio::join!(
            biased;
            self.run_probes(to, addr),
            self.run_connection_checks(to, addr),
            self.run_detours(to, addr),
            self.run_callbacks(to, addr),
        );
    }

    /// Probes all direct links now, rather than when they are next due. Call this when a member is
    /// late with a response.
    pub(crate) fn check_links(&self) {
        self.update(|state| state.request_probes(Instant::now()));
    }

    /// Sets whether a long transfer to this node may be filling its link.
    pub(crate) fn set_busy(&self, is_busy: bool) {
        self.update(|state| {
            if state.table.set_busy(is_busy) {
                state.probe_round += 1;
            }
        });
    }

    /// Returns the members that this node cannot reach directly, including those that are down.
    pub(crate) fn broken_links(&self) -> Vec<BrokenLink> {
        self.state.borrow().broken_links(Instant::now())
    }

    /// Returns the members that probes currently reach, each with the round trip of its direct link
    /// in milliseconds, if that is known.
    pub(crate) fn round_trips_ms(&self) -> BTreeMap<NodeId, Option<u64>> {
        let state = self.state.borrow();
        let working = state.links.iter().filter(|(_, link)| link.passes_probes());
        working.map(|(to, link)| (*to, link.round_trip_ms())).collect()
    }

    /// Returns this node, and the members that it could reach without the help of `excluded`.
    pub(crate) fn reachable_without(&self, excluded: Option<NodeId>) -> BTreeSet<NodeId> {
        let state = self.state.borrow();
        let mut reached = state.table.reachable_without(excluded);

        // The table lacks the members that run a version before 0.8.0.
        let direct = state.links.iter().filter(|(_, link)| !link.is_broken()).map(|(to, _)| *to);
        reached.extend(direct.filter(|to| Some(*to) != excluded));
        reached
    }

    /// Returns the route that new connections to `to` take.
    pub(super) fn route(&self, to: NodeId) -> Route {
        let known = self.state.borrow().links.get(&to).map(|link| link.route.clone());
        known.unwrap_or_else(|| self.update(|state| state.first_route(to)))
    }

    /// Returns the hops of the shortest path to `to` that has at least one relay.
    pub(super) fn indirect_path(&self, to: NodeId) -> Option<Vec<NodeId>> {
        self.state.borrow().table.shortest_path(to, Some(to))
    }

    /// Returns whether the direct link to `to` is known to be broken, and has a detour.
    pub(super) fn is_bypassing_broken_link(&self, to: NodeId) -> bool {
        let state = self.state.borrow();
        state.links.get(&to).is_some_and(|link| link.is_broken() && link.route.is_detour())
    }

    /// Returns whether a transfer may try the direct link to `to` again, because its outage has
    /// only blocked this node's connections. A block that keeps coming back would break every
    /// attempt, so only one is granted until the link has been stable for a while.
    pub(super) fn claim_retry_after_block(&self, to: NodeId) -> bool {
        let stable_time = self.timing.link_return * detours::RETURN_FACTOR_MAX;
        self.update(|state| {
            // A detour without a relay shows that callbacks have worked during the outage.
            let link = state.links.get_mut(&to).filter(|link| link.route.hops == [to]);
            let previous = link.map(|link| link.last_retry_claim.replace(Instant::now()));
            previous.is_some_and(|at| at.is_none_or(|at| at.elapsed() >= stable_time))
        })
    }

    /// Records that a long transfer has found the direct link to `to` down.
    pub(super) fn record_outage(&self, to: NodeId) {
        self.update_link(to, |link| link.last_outage = Some(Instant::now()));
    }

    /// Returns when a long transfer last found the direct link to `to` down.
    pub(super) fn last_outage(&self, to: NodeId) -> Option<Instant> {
        self.state.borrow().links.get(&to)?.last_outage
    }

    /// Like [`Peer::new`], for a member whose connections take a detour when they need one.
    pub(crate) fn peer(
        self: &Arc<Self>,
        to: NodeId,
        addr: &str,
        check: Option<IdentityCheck>,
    ) -> Peer {
        self.new_peer(to, addr, check, Routing::Current(self.clone()))
    }

    /// Returns a handle whose connections never take a detour.
    pub(crate) fn direct_peer(&self, to: NodeId, addr: &str) -> Peer {
        self.new_peer(to, addr, None, Routing::Direct)
    }

    fn new_peer(
        &self,
        to: NodeId,
        addr: &str,
        check: Option<IdentityCheck>,
        routing: Routing,
    ) -> Peer {
        let net = self.net.clone();
        let identity = self.identity.clone();
        let dialer = Dialer { net, identity, to, addr: addr.to_owned(), check, routing };
        Peer::with_dialer(dialer, &self.shutdown)
    }

    /// Changes the state, and wakes the tasks that wait for it.
    fn update<T>(&self, change: impl FnOnce(&mut RoutingState) -> T) -> T {
        let mut output = None;
        self.state.send_if_modified(|state| {
            output = Some(change(state));
            state.settle(Instant::now());
            true
        });
        output.expect("the closure has run")
    }

    /// Like `update`, for the link to `to`. Does nothing if that node is not a member.
    fn update_link(&self, to: NodeId, change: impl FnOnce(&mut LinkState)) {
        self.update(|state| state.links.get_mut(&to).map(change));
    }

    /// Waits until `find` returns a value.
    async fn wait_for<T>(&self, find: impl Fn(&RoutingState) -> Option<T>) -> T {
        let mut state = self.state.subscribe();
        loop {
            if let Some(found) = find(&state.borrow_and_update()) {
                return found;
            }
            state.changed().await.expect("`self` holds the sender");
        }
    }

    fn is_link_busy(&self, to: NodeId) -> bool {
        self.state.borrow().table.is_link_busy(to)
    }

    /// Waits until neither end of the link to `to` is busy.
    async fn wait_until_idle(&self, to: NodeId) {
        self.wait_for(|state| (!state.table.is_link_busy(to)).then_some(())).await;
    }

    /// Waits until the link to `to` satisfies `predicate`.
    async fn wait_for_link(&self, to: NodeId, predicate: impl Fn(&LinkState) -> bool) {
        self.wait_for(|state| predicate(state.links.get(&to)?).then_some(())).await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;
    use crate::peer::Secret;
    use crate::peer::testing::MemoryLinks;

    /// Returns a router that reaches node 2 over `hops`. The link is added without its probes, so
    /// only the test changes its state.
    async fn router_with_route(hops: &[NodeId]) -> Arc<Router> {
        let net = MemoryLinks::default().at("a");
        let acceptor = net.listen("a").await.unwrap();
        let identity = NodeIdentity::new(1, 7, Secret::new(b"the cluster's secret"));
        let timing = Timing::new(100, 400, 800);
        let (router, _acceptor) =
            Router::new(Arc::new(net), acceptor, identity, timing, CancellationToken::new());

        router.update(|state| state.set_members(&BTreeMap::from([(2, "b".to_owned())]), true));
        router.update_link(2, |link| link.set_route(hops.to_vec()));
        router
    }

    #[tokio::test(start_paused = true)]
    async fn a_block_that_keeps_coming_back_gets_only_one_direct_retry() {
        let router = router_with_route(&[2]).await;
        let stable_time = router.timing.link_return * detours::RETURN_FACTOR_MAX;
        assert!(router.claim_retry_after_block(2));

        // Each block starts the wait again.
        for _ in 0..3 {
            advance(stable_time - Duration::from_secs(1)).await;
            assert!(!router.claim_retry_after_block(2));
        }

        advance(stable_time).await;
        assert!(router.claim_retry_after_block(2));
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_without_working_callbacks_gets_no_direct_retry() {
        let without_detour = router_with_route(&[]).await;
        assert!(!without_detour.claim_retry_after_block(2));

        let with_relay = router_with_route(&[3, 2]).await;
        assert!(!with_relay.claim_retry_after_block(2));
    }
}
