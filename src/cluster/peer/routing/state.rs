//! What a node knows about its link to each member, and the route that it uses.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use roost_core::types::{BrokenLink, NodeId};

use super::table::LinkTable;
use super::tunnel::Hop;
use crate::peer::PeerError;
use crate::timing::Timing;

/// How long a link without a detour must be broken before operators see it. On a slow network,
/// opening a connection puts a working link in doubt for a moment.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// How many probes the round trip of a link is taken from.
const ROUND_TRIP_SAMPLES_MAX: usize = 8;

/// The way that new connections to a member take.
#[derive(Clone, Default)]
pub(in crate::peer) struct Route {
    /// The relays in order, followed by the member. Empty for the direct link.
    pub(in crate::peer) hops: Vec<NodeId>,
    /// Cancelled when new connections take another route.
    pub(in crate::peer) replaced: CancellationToken,
    /// Cancelled when the open connections on this route should be closed too.
    pub(in crate::peer) abandoned: CancellationToken,
}

impl Route {
    pub(in crate::peer) fn is_detour(&self) -> bool {
        !self.hops.is_empty()
    }
}

/// This node's link to one member.
pub(super) struct LinkState {
    pub(super) addr: String,
    /// Cancelled when the member is removed or gets another address.
    removed: CancellationToken,

    /// Why the latest probe on the direct link has failed or is overdue.
    pub(super) probe_fault: Option<PeerError>,
    /// Why the latest attempt to open a direct connection has failed or is overdue. A stateful
    /// firewall blocks new connections while the open ones keep working.
    pub(super) connect_fault: Option<PeerError>,
    broken_since: Option<Instant>,
    /// The durations of the latest successful probes on the direct link, oldest first.
    round_trips: VecDeque<Duration>,
    /// When a long transfer last found the direct link down, while a relay worked.
    pub(super) last_outage: Option<Instant>,
    /// When a transfer last asked to try the direct link again after a one-way block.
    pub(super) last_retry_claim: Option<Instant>,
    /// Whether the member runs a version that supports tunnels.
    pub(super) supports_tunnels: bool,

    /// Whether the member has reported that it cannot connect to this node.
    pub(super) needs_callbacks: bool,
    /// When the member last probed this node and reported that it can connect to it.
    pub(super) offered_callbacks_at: Option<Instant>,
    /// The member's unused callbacks, oldest first.
    pub(super) callbacks: VecDeque<Hop>,

    pub(super) route: Route,
    /// The `abandoned` token of the direct route, which outlives a detour.
    direct_abandoned: CancellationToken,
    /// Whether the latest probe over the current detour is overdue.
    pub(super) is_detour_overdue: bool,
}

impl LinkState {
    fn new(addr: String, route: Route) -> LinkState {
        LinkState {
            addr,
            removed: CancellationToken::new(),
            probe_fault: None,
            connect_fault: None,
            broken_since: None,
            round_trips: VecDeque::new(),
            last_outage: None,
            last_retry_claim: None,
            supports_tunnels: false,
            needs_callbacks: false,
            offered_callbacks_at: None,
            callbacks: VecDeque::new(),
            direct_abandoned: route.abandoned.clone(),
            route,
            is_detour_overdue: false,
        }
    }

    fn fault(&self) -> Option<&PeerError> {
        self.probe_fault.as_ref().or(self.connect_fault.as_ref())
    }

    /// Returns whether the direct link has failed, or is in doubt.
    pub(super) fn is_broken(&self) -> bool {
        self.fault().is_some()
    }

    pub(super) fn record_round_trip(&mut self, duration: Duration) {
        if self.round_trips.len() == ROUND_TRIP_SAMPLES_MAX {
            self.round_trips.pop_front();
        }
        self.round_trips.push_back(duration);
    }

    /// Returns whether probes get through, directly or over a detour.
    pub(super) fn passes_probes(&self) -> bool {
        self.probe_fault.is_none() || self.route.is_detour() && !self.is_detour_overdue
    }

    /// Returns the usual round trip of the direct link, or zero before the first probe. It is the
    /// median, which a pause of either process does not change.
    pub(super) fn round_trip(&self) -> Duration {
        let mut sorted = Vec::from_iter(self.round_trips.iter().copied());
        sorted.sort_unstable();
        sorted.get(sorted.len().saturating_sub(1) / 2).copied().unwrap_or_default()
    }

    /// Returns the same in milliseconds, once there have been enough probes.
    pub(super) fn round_trip_ms(&self) -> Option<u64> {
        let is_known = self.round_trips.len() == ROUND_TRIP_SAMPLES_MAX;
        is_known.then(|| self.round_trip().as_millis() as u64)
    }

    /// Sends new connections over `hops`, or over the direct link if `hops` is empty. A detour
    /// replaces the current one even if it has the same hops.
    pub(super) fn set_route(&mut self, hops: Vec<NodeId>) {
        if hops.is_empty() && !self.route.is_detour() {
            return;
        }
        if self.direct_abandoned.is_cancelled() {
            self.direct_abandoned = CancellationToken::new();
        }

        // A detour's connections end with it, so that no relay is used for longer than necessary.
        let replaced = CancellationToken::new();
        let abandoned = if hops.is_empty() { &self.direct_abandoned } else { &replaced }.clone();
        let previous = std::mem::replace(&mut self.route, Route { hops, replaced, abandoned });
        previous.replaced.cancel();
        self.is_detour_overdue = false;
    }
}

impl Drop for LinkState {
    fn drop(&mut self) {
        self.removed.cancel();
        self.route.replaced.cancel();
    }
}

pub(super) struct RoutingState {
    timing: Timing,
    pub(super) links: BTreeMap<NodeId, LinkState>,
    /// The direct routes to the members that were dialed before `set_members` added them.
    first_routes: BTreeMap<NodeId, Route>,
    pub(super) table: LinkTable,
    /// Whether the other members have confirmed this process.
    pub(super) is_participating: bool,

    /// Incremented whenever all links should be probed right away, to spread a change in the table
    /// or to follow up on a late response.
    pub(super) probe_round: u64,
    probes_requested_at: Option<Instant>,
}

impl RoutingState {
    pub(super) fn new(own_id: NodeId, timing: Timing) -> RoutingState {
        RoutingState {
            timing,
            links: BTreeMap::new(),
            first_routes: BTreeMap::new(),
            table: LinkTable::new(own_id),
            is_participating: false,
            probe_round: 0,
            probes_requested_at: None,
        }
    }

    /// Returns whether all links work, and `set_members` would change nothing.
    pub(super) fn is_at_rest(
        &self,
        members: &BTreeMap<NodeId, String>,
        is_participating: bool,
    ) -> bool {
        let known = self.links.iter().map(|(node, link)| (node, &link.addr));
        known.eq(members)
            && self.is_participating == is_participating
            && !self.table.has_broken_link()
    }

    /// Adds and removes links to match `members`. Returns the new ones, each with a token that is
    /// cancelled when it is removed again.
    pub(super) fn set_members(
        &mut self,
        members: &BTreeMap<NodeId, String>,
        is_participating: bool,
    ) -> Vec<(NodeId, CancellationToken)> {
        if std::mem::replace(&mut self.is_participating, is_participating) != is_participating {
            self.probe_round += 1;
        }
        self.links.retain(|node, link| members.get(node) == Some(&link.addr));
        self.table.retain(|node| members.contains_key(&node));

        let mut first_routes = std::mem::take(&mut self.first_routes);
        let mut added = Vec::new();
        for (node, addr) in members {
            self.links.entry(*node).or_insert_with(|| {
                let route = first_routes.remove(node).unwrap_or_default();
                let link = LinkState::new(addr.clone(), route);
                added.push((*node, link.removed.clone()));
                link
            });
        }
        added
    }

    /// Returns the route to a member that may have no link yet. Raft dials a new member right away,
    /// and those connections have to follow the later routes too.
    pub(super) fn first_route(&mut self, to: NodeId) -> Route {
        match self.links.get(&to) {
            Some(link) => link.route.clone(),
            None => self.first_routes.entry(to).or_default().clone(),
        }
    }

    /// Returns how long `round_trips` over `hops` may take before they are overdue.
    pub(super) fn patience(&self, hops: &[NodeId], round_trips: u32) -> Duration {
        let round_trip = match hops {
            [neighbor] => self.links.get(neighbor).map(LinkState::round_trip),
            // Only this node's own links are measured, so assume the worst for each hop.
            _ => self.links.values().map(|link| link.round_trip() * hops.len() as u32).max(),
        };
        self.timing.link_overdue + round_trip.unwrap_or_default() * round_trips
    }

    /// Starts a round of probes, unless one was requested within the last interval.
    pub(super) fn request_probes(&mut self, now: Instant) {
        if self.probes_requested_at.is_none_or(|at| now >= at + self.timing.link_probe) {
            self.probes_requested_at = Some(now);
            self.probe_round += 1;
        }
    }

    /// Updates everything that follows from the state of the links. Runs after every change.
    pub(super) fn settle(&mut self, now: Instant) {
        for link in self.links.values_mut() {
            link.broken_since = link.fault().map(|_| link.broken_since.unwrap_or(now));

            // Open connections are only closed if they hang, and a detour can replace them.
            if link.route.is_detour() && link.probe_fault.is_some() {
                link.direct_abandoned.cancel();
            }
        }

        let offer_lifetime = self.timing.link_probe + self.timing.link_overdue;
        let is_neighbor = |link: &LinkState| {
            if link.is_broken() {
                link.offered_callbacks_at
                    .is_some_and(|at| now < at + offer_lifetime + link.round_trip())
            } else {
                link.supports_tunnels
            }
        };
        let neighbors = self.links.iter().filter(|(_, link)| is_neighbor(link));
        let neighbors = neighbors.map(|(node, _)| *node).collect();
        let has_broken_link = self.links.values().any(LinkState::is_broken);
        if self.table.set_own(neighbors, has_broken_link) {
            self.probe_round += 1;
        }
    }

    /// Returns the path to `to` that should be tried, or `None` if the current route is fine or
    /// there is no other. A path that begins with `avoided` is the last resort.
    pub(super) fn next_detour(&self, to: NodeId, avoided: Option<NodeId>) -> Option<Vec<NodeId>> {
        let link = self.links.get(&to).filter(|link| link.is_broken())?;
        let current = &link.route.hops;
        if link.route.is_detour() && !link.is_detour_overdue && self.table.has_path(current) {
            return None;
        }

        let path = self.table.shortest_path(to, avoided);
        let path = path.or_else(|| self.table.shortest_path(to, None))?;

        // The path may be fine although the open tunnel hangs, so it is worth a new one.
        (path != *current || link.is_detour_overdue).then_some(path)
    }

    /// See [`Router::broken_links`](super::Router::broken_links).
    pub(super) fn broken_links(&self, now: Instant) -> Vec<BrokenLink> {
        let describe = |(to, link): (&NodeId, &LinkState)| {
            let reason = match link.fault()? {
                PeerError::Unreachable(reason) => reason.clone(),
                PeerError::Timeout if link.round_trip() > self.timing.election => {
                    let round_trip_ms = link.round_trip().as_millis();
                    format!("{}: a round trip takes {round_trip_ms} ms", BrokenLink::SLOW)
                }
                PeerError::Timeout => "no response".to_owned(),
                // The member has responded, so the network is not at fault.
                _ => return None,
            };

            let relays = link.route.hops.split_last().map(|(_, relays)| relays.to_vec());
            let is_lasting = relays.is_some() || now >= link.broken_since? + REPORT_DELAY;
            is_lasting.then_some(BrokenLink::new(*to, reason, relays))
        };
        self.links.iter().filter_map(describe).collect()
    }
}
