//! Liveness probes: checks whether providers are still running by opening a TCP connection to each
//! registered port, without sending anything.
//!
//! Every node tracks the providers that are registered at their own client's address. In strict
//! mode, that needs a `liveness` policy. The node probes each provider once after it registers, to
//! learn whether the port accepts connections from this node at all: a firewall may refuse them,
//! and some services do not use TCP. A new leader can therefore tell immediately which providers
//! died together with the old one.
//!
//! The leader also probes:
//!
//! - all providers when it takes over, because their connections may have closed along with the old
//!   leader,
//! - a provider that is in doubt, because a connection from its host has closed, a heartbeat is
//!   late, or another instance of its service has died (a `probe` policy can specify how to probe),
//! - dead providers, periodically.
//!
//! A provider is dead if its port has accepted a connection from this node before and refuses one
//! now. No other result proves anything. In particular, a port that accepts connections again may
//! belong to another application, so it takes a heartbeat to revive a provider that sends them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;

use roost_core::limits::{EPHEMERALS_SEEN_MAX, PROBED_ADDRESSES_MAX, PROVIDERS_TRACKED_MAX};
use roost_core::policy::{Kind, PolicySpec, ProbeKind, ProbePolicy};
use roost_core::registry::Claim;
use roost_core::tree::{Tree, Znode};
use roost_core::types::{Owner, SessionId, ZnodePath, Zxid};
use roost_net::probe::{Probe, ProbeOutcome, ProbeTarget, Probed, Prober};

use super::checks::checked_service;
use crate::node::time::MonotonicTime;

/// The delay between a connection closing and the probe of its provider, in milliseconds. If the
/// process has died, its port is closed by then.
const PROBE_DELAY_MS: u64 = 100;
/// How long a port may take to accept or refuse a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The minimum interval between two probes of one provider, in milliseconds.
const PAUSE_MS_MIN: u64 = 200;
/// The upper bound for that interval, in milliseconds. If other connections from the provider's
/// host keep closing, the interval grows with each successful probe.
const PAUSE_MS_MAX: u64 = 800;
/// The target probe rate. With very many providers, the maximum interval grows to stay within this
/// rate. A new leader's initial probes are limited to it as well.
const PROBES_PER_S: u64 = 2_500;
/// After this long without a probe, the interval returns to its minimum, in milliseconds.
const PAUSE_RESET_MS: u64 = 10_000;
/// The initial backoff for a provider that is dead or has never responded, in milliseconds.
const RETRY_MS_MIN: u64 = 1_000;
/// The upper bound for that backoff, in milliseconds.
const RETRY_MS_MAX: u64 = 60_000;

/// The process behind one registered instance, and how to probe it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Provider {
    pub(super) czxid: Zxid,
    pub(super) session: SessionId,
    /// The IP address of the client that owns the session.
    pub(super) host: Option<IpAddr>,
    pub(super) targets: Vec<ProbeTarget>,
    /// Whether a policy defines the probe. If so, a successful probe keeps the session alive (see
    /// [`Silence::Answers`](roost_core::types::Silence::Answers)).
    pub(super) has_policy: bool,
    /// Whether the provider's client sends heartbeats. A Consul instance without a TTL check has
    /// none, so only its port can show that it is back.
    pub(super) sends_heartbeats: bool,
}

/// Determines which addresses this node may connect to.
pub(super) struct ProbeScope {
    pub(super) prober: Arc<dyn Prober>,
    /// The IP addresses of the members. Until they are known, only the configured networks may be
    /// probed.
    pub(super) members: Option<BTreeSet<IpAddr>>,
}

impl ProbeScope {
    /// Returns whether this node may connect to `ip`, which was registered from the address
    /// `client`.
    ///
    /// Outside the configured networks, only the client's own address qualifies. Otherwise any
    /// client could make the node connect to an arbitrary address.
    pub(super) fn may_probe(&self, ip: IpAddr, client: Option<IpAddr>) -> bool {
        let is_member = || self.members.as_ref().is_none_or(|members| members.contains(&ip));
        let is_own = self.prober.asks_clients() && client == Some(ip);
        self.prober.allows(ip) || is_own && !is_local(ip) && !is_member()
    }
}

/// Yields the providers that may be probed, up to `PROVIDERS_TRACKED_MAX`. Cost: O(ephemeral
/// znodes).
pub(super) fn find_providers<'a>(
    tree: &'a Tree,
    reach: &'a ProbeScope,
) -> impl Iterator<Item = (ZnodePath, Provider)> + 'a {
    let ephemerals =
        tree.sessions().flat_map(|(_, session)| session.ephemerals().take(EPHEMERALS_SEEN_MAX));
    let providers =
        ephemerals.filter_map(|path| Some((path.clone(), provider_at(tree, reach, path)?)));
    providers.take(PROVIDERS_TRACKED_MAX)
}

/// Returns the provider of the instance at `path`, if it has an address that may be probed.
pub(super) fn provider_at(tree: &Tree, reach: &ProbeScope, path: &ZnodePath) -> Option<Provider> {
    let znode = tree.get(path.as_str())?;
    let session = znode.ephemeral_owner()?;
    let host = tree.session(session)?.source();

    // Parsing the registration costs far more than finding out that nothing probes it.
    let policy = policy_for(tree, path);
    let has_default_probe = tree.checks_liveness(path.parent_str()?) && !is_dubbo_for_python(path);
    if policy.is_none() && !has_default_probe {
        return None;
    }

    let claim = probed_claim(tree, path, znode)?;
    let mut targets = Vec::new();
    if let Some(probing) = policy {
        add_policy_targets(&mut targets, &claim, probing, reach.prober.as_ref());
    }
    let is_governed = !targets.is_empty();
    if !is_governed && has_default_probe {
        targets = default_targets(&claim, host, reach);
    }
    if targets.is_empty() {
        return None;
    }

    let czxid = znode.stat().czxid;
    let sends_heartbeats = checked_service(tree, path).is_none_or(|service| service.has_ttl());
    Some(Provider { czxid, session, host, targets, has_policy: is_governed, sends_heartbeats })
}

/// Returns whether Apache Dubbo for Python has registered `path`. Its server stops working after a
/// connection that closes without a request.
///
/// It registers `tri://HOST:PORT?service=NAME`. The other implementations put the interface in the
/// URL's path, and add more parameters.
fn is_dubbo_for_python(path: &ZnodePath) -> bool {
    let url = path.name().strip_prefix("tri%3A%2F%2F");
    let parts = url.and_then(|url| url.split_once("%3Fservice%3D"));
    parts.is_some_and(|(address, service)| !address.contains("%2F") && !service.contains("%26"))
}

/// Returns the addresses that a znode claims, if it is an instance or a probe policy selects its
/// parent.
pub(super) fn probed_claim(tree: &Tree, path: &ZnodePath, znode: &Znode) -> Option<Claim> {
    match tree.policies().effective(Kind::Probe, path.parent_str()?) {
        Some((_, policy)) => tree.selected_claim(path, znode, &policy.pattern),
        None => tree.instance_claim(path, znode),
    }
}

fn policy_for<'a>(tree: &'a Tree, instance: &ZnodePath) -> Option<&'a ProbePolicy> {
    if tree.policies().has_none(Kind::Probe) {
        return None;
    }
    match tree.policies().enforced(Kind::Probe, instance.parent_str()?)? {
        PolicySpec::Probe(probing) => Some(probing),
        _ => None,
    }
}

/// Returns whether a probe policy covers any instance of `session`, in which case the probe result
/// is considered before the session expires.
pub(crate) fn has_probe_policy(tree: &Tree, session: SessionId) -> bool {
    !tree.policies().has_none(Kind::Probe)
        && tree
            .ephemerals(session)
            .take(EPHEMERALS_SEEN_MAX)
            .any(|path| policy_for(tree, path).is_some())
}

/// Returns the addresses of a registration that may be probed without a policy. A host name is
/// taken to mean the client's address.
fn default_targets(claim: &Claim, host: Option<IpAddr>, reach: &ProbeScope) -> Vec<ProbeTarget> {
    let address = |(name, port): &(String, Option<u16>)| {
        let ip = name.parse::<IpAddr>().ok().map(|ip| ip.to_canonical()).or(host);
        let port = port.filter(|port| *port != 0)?;
        Some(SocketAddr::new(ip.filter(|ip| reach.may_probe(*ip, host))?, port))
    };
    let addrs: BTreeSet<SocketAddr> = claim.addresses.iter().filter_map(address).collect();

    let target = |addr: SocketAddr| {
        let probe = Probe::Tcp { addr: addr.to_string() };
        ProbeTarget { at: addr, probe, http: None, tls: None, within: CONNECT_TIMEOUT }
    };
    addrs.into_iter().take(PROBED_ADDRESSES_MAX).map(target).collect()
}

/// Adds those addresses of an instance that `policy` and `prober` permit to `targets`, up to the
/// limit. Host names are skipped, because whoever controls the name could point this node at any
/// address.
pub(super) fn add_policy_targets(
    targets: &mut Vec<ProbeTarget>,
    claimed: &Claim,
    policy: &ProbePolicy,
    prober: &dyn Prober,
) {
    for (host, port) in &claimed.addresses {
        let ip = host.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
        let ip = ip.filter(|ip| policy.allows(*ip) && prober.allows(*ip));
        let port = port.filter(|port| *port != 0);
        let Some((ip, port)) = ip.zip(port).filter(|_| targets.len() < PROBED_ADDRESSES_MAX) else {
            continue;
        };

        let addr = SocketAddr::new(ip, port);
        let probe = match &policy.manner {
            ProbeKind::Tcp => Probe::Tcp { addr: addr.to_string() },
            ProbeKind::Http(path) => Probe::Http { url: format!("http://{addr}{path}") },
            ProbeKind::Grpc(service) => {
                Probe::Grpc { addr: addr.to_string(), service: service.clone() }
            }
        };
        let timeout = Duration::from_millis(policy.timeout_ms);
        targets.push(ProbeTarget { at: addr, probe, http: None, tls: None, within: timeout });
    }
}

/// Probes all `targets` concurrently. Returns `None` if the prober panicked.
pub(super) async fn probe_all(
    prober: &dyn Prober,
    targets: Vec<ProbeTarget>,
) -> Option<Vec<Probed>> {
    let probes = async { join_all(targets.into_iter().map(|target| prober.probe(target))).await };
    // A panic in the prober must not take down the health checker.
    let results = AssertUnwindSafe(probes).catch_unwind().await.ok();
    if results.is_none() {
        tracing::error!("a health probe panicked: ignoring its result");
    }
    results
}

/// Returns whether `ip` does not identify one machine cluster-wide: it may mean a different machine
/// to each node, or several machines.
fn is_local(ip: IpAddr) -> bool {
    let is_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    is_local || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast()
}

#[derive(Debug, Default)]
struct ProviderState {
    provider: Provider,
    /// The number of the probe in flight, and the session's owner when it started.
    in_flight: Option<(u64, Option<Owner>)>,

    /// When the next probe is scheduled, if one is.
    next_at: Option<MonotonicTime>,

    /// When the last probe started.
    last_probe_at: MonotonicTime,
    /// The current interval between probes, or the current backoff.
    pause_ms: u64,
    /// Whether the port has ever accepted a connection, so that a refusal is meaningful.
    has_accepted: bool,
    /// Whether the last probe succeeded.
    is_responding: bool,
    /// Set if another check was requested during the probe in flight. `true` if it was about this
    /// provider specifically, rather than its host.
    recheck: Option<bool>,
}

/// A conclusion from a probe: that a provider has died, or is alive again.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LivenessChange {
    pub(super) path: ZnodePath,
    pub(super) czxid: Zxid,
    pub(super) owner: Option<Owner>,
    pub(super) dead: bool,
}

/// The providers that this node can probe, and their schedule.
#[derive(Debug, Default)]
pub(super) struct Providers {
    known: BTreeMap<ZnodePath, ProviderState>,
    by_host: HashMap<IpAddr, BTreeSet<ZnodePath>>,

    /// The scheduled probes, ordered by time.
    queue: BTreeSet<(MonotonicTime, ZnodePath)>,

    /// The number of probes started so far.
    probe_count: u64,
}

impl Providers {
    pub(super) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// Replaces the known providers with the result of a full scan. Unchanged providers keep their
    /// state.
    pub(super) fn replace_all(
        &mut self,
        mut found: BTreeMap<ZnodePath, Provider>,
        now: MonotonicTime,
    ) {
        let is_outdated = |(path, known): &(&ZnodePath, &ProviderState)| {
            found.get(*path).is_none_or(|provider| *provider != known.provider)
        };
        let outdated = self.known.iter().filter(is_outdated).map(|(path, _)| path.clone());
        let outdated: Vec<ZnodePath> = outdated.collect();
        for path in &outdated {
            self.remove(path);
        }

        // Stagger the first probes of the new providers.
        found.retain(|path, _| !self.known.contains_key(path));
        for (index, (path, provider)) in (0..).zip(found) {
            self.add(path, provider, now + index * 1_000 / PROBES_PER_S);
        }
    }

    /// Abandons all probes in flight and rebuilds the schedule after a leader change. A leader
    /// probes all providers, and a follower only those that have never responded.
    ///
    /// For a provider that `is_doubtful`, a refusal proves nothing until its port has accepted a
    /// connection again.
    pub(super) fn restart(
        &mut self,
        now: MonotonicTime,
        is_leader: bool,
        is_doubtful: impl Fn(&ZnodePath, Zxid) -> bool,
    ) {
        let mut times = (0..).map(|index| now + index * 1_000 / PROBES_PER_S);
        self.queue.clear();

        for (path, state) in &mut self.known {
            state.in_flight = None;
            state.recheck = None;
            state.is_responding = false;
            state.has_accepted &= !is_doubtful(path, state.provider.czxid);
            state.pause_ms = RETRY_MS_MIN / 2;
            state.next_at = times.next().filter(|_| is_leader || !state.has_accepted);
            if let Some(due) = state.next_at {
                self.queue.insert((due, path.clone()));
            }
        }
    }

    /// Updates the provider at `path` after its znode has changed. `None` removes it.
    pub(super) fn update(
        &mut self,
        path: &ZnodePath,
        provider: Option<Provider>,
        now: MonotonicTime,
    ) {
        if self.known.get(path).map(|known| &known.provider) == provider.as_ref() {
            return;
        }

        self.remove(path);
        if let Some(provider) = provider
            && self.known.len() < PROVIDERS_TRACKED_MAX
        {
            self.add(path.clone(), provider, now);
        }
    }

    fn add(&mut self, path: ZnodePath, provider: Provider, next_at: MonotonicTime) {
        if let Some(host) = provider.host {
            self.by_host.entry(host).or_default().insert(path.clone());
        }
        self.queue.insert((next_at, path.clone()));

        let next_at = Some(next_at);
        let pause_ms = RETRY_MS_MIN / 2;
        let state = ProviderState { provider, next_at, pause_ms, ..Default::default() };
        self.known.insert(path, state);
    }

    fn remove(&mut self, path: &ZnodePath) {
        let Some(state) = self.known.remove(path) else { return };
        if let Some(next_at) = state.next_at {
            self.queue.remove(&(next_at, path.clone()));
        }

        if let Some(host) = state.provider.host
            && let Some(paths) = self.by_host.get_mut(&host)
        {
            paths.remove(path);
            if paths.is_empty() {
                self.by_host.remove(&host);
            }
        }
    }

    /// Schedules a probe of a provider that may be dead. `is_targeted` says whether the suspicion
    /// concerns this provider rather than just its host.
    pub(super) fn request_probe(
        &mut self,
        path: &ZnodePath,
        now: MonotonicTime,
        is_targeted: bool,
    ) {
        let Some(state) = self.known.get_mut(path).filter(|state| state.has_accepted) else {
            return;
        };
        if state.in_flight.is_some() {
            state.recheck = state.recheck.max(Some(is_targeted));
            return;
        }

        if now >= state.last_probe_at + PAUSE_RESET_MS {
            state.pause_ms = PAUSE_MS_MIN;
        }
        let pause_ms = if is_targeted { PAUSE_MS_MIN } else { state.pause_ms };
        let next_at = (now + PROBE_DELAY_MS).max(state.last_probe_at + pause_ms);
        if state.next_at.is_none_or(|scheduled_at| next_at < scheduled_at) {
            reschedule(&mut self.queue, path, state, Some(next_at));
        }
    }

    /// Schedules probes of all providers on `host`.
    pub(super) fn check_host(&mut self, host: IpAddr, now: MonotonicTime) {
        let paths: Vec<ZnodePath> =
            self.by_host.get(&host).into_iter().flatten().cloned().collect();
        for path in &paths {
            self.request_probe(path, now, false);
        }
    }

    pub(super) fn next_due(&self) -> Option<MonotonicTime> {
        self.queue.first().map(|(due, _)| *due)
    }

    /// Starts the next probe that is due, and returns its path, number and targets. `owner` looks
    /// up the current owner of a session.
    pub(super) fn start_due(
        &mut self,
        now: MonotonicTime,
        owner: impl Fn(SessionId) -> Option<Owner>,
    ) -> Option<(ZnodePath, u64, Vec<ProbeTarget>)> {
        if self.next_due()? > now {
            return None;
        }
        let (_, path) = self.queue.pop_first()?;
        let state = self.known.get_mut(&path)?;

        self.probe_count += 1;
        state.next_at = None;
        state.last_probe_at = now;
        state.in_flight = Some((self.probe_count, owner(state.provider.session)));
        let targets = state.provider.targets.clone();
        Some((path, self.probe_count, targets))
    }

    /// Handles the results of a probe (one per address, or none if it could not be run), and
    /// schedules the next one. Returns a change of liveness if the results prove one.
    ///
    /// `is_dead` is the provider's recorded state. `is_back` tells whether its client has sent a
    /// heartbeat since the probe started.
    pub(super) fn on_result(
        &mut self,
        (path, number, results): (ZnodePath, u64, Vec<Probed>),
        now: MonotonicTime,
        is_dead: bool,
        is_back: impl Fn(SessionId, MonotonicTime) -> bool,
    ) -> Option<LivenessChange> {
        let pause_ms_max = PAUSE_MS_MAX.max(self.known.len() as u64 * 1_000 / PROBES_PER_S);
        let state = self.known.get_mut(&path)?;
        let (_, owner) = state.in_flight.take_if(|(current, _)| *current == number)?;

        let awaits_heartbeat = is_dead && state.provider.sends_heartbeats;
        let accepts = !awaits_heartbeat
            && results.iter().any(|(outcome, _)| *outcome == ProbeOutcome::Answers);
        let refuses = !results.is_empty()
            && results.iter().all(|(outcome, _)| *outcome == ProbeOutcome::Refuses);
        state.is_responding = accepts;
        if accepts {
            let is_first = !std::mem::replace(&mut state.has_accepted, true);
            let pause_ms = if is_first { 0 } else { state.pause_ms * 2 };
            state.pause_ms = pause_ms.clamp(PAUSE_MS_MIN, pause_ms_max);
        }

        // A heartbeat that arrived after the probe started outweighs a refusal.
        let is_alive = refuses && !is_dead && is_back(state.provider.session, state.last_probe_at);
        let dead = match (accepts, refuses) {
            (true, _) => is_dead.then_some(false),
            (_, true) if state.has_accepted && !is_dead && !is_alive => Some(true),
            _ => None,
        };

        let recheck = state.recheck.take();
        let next_at = if accepts {
            recheck.map(|is_targeted| now + if is_targeted { PAUSE_MS_MIN } else { state.pause_ms })
        } else if is_alive {
            Some(now + PAUSE_MS_MIN)
        } else if dead == Some(true) {
            state.pause_ms = RETRY_MS_MIN;
            Some(now + RETRY_MS_MIN)
        } else if is_dead || !state.has_accepted {
            state.pause_ms = (state.pause_ms * 2).clamp(RETRY_MS_MIN, RETRY_MS_MAX);
            Some(now + state.pause_ms)
        } else {
            // The probe was inconclusive. The next check request will schedule another.
            None
        };

        reschedule(&mut self.queue, &path, state, next_at);
        let czxid = state.provider.czxid;
        Some(LivenessChange { path, czxid, owner, dead: dead? })
    }

    /// Returns the session of the provider at `path`, if a policy defines its probe.
    pub(super) fn policy_session(&self, path: &ZnodePath) -> Option<SessionId> {
        let known = self.known.get(path).filter(|known| known.provider.has_policy);
        known.map(|known| known.provider.session)
    }

    /// Returns whether a policy defines the provider's probe, and the last probe succeeded.
    pub(super) fn is_responding(&self, path: &ZnodePath) -> bool {
        self.known.get(path).is_some_and(|known| known.provider.has_policy && known.is_responding)
    }

    /// Handles a heartbeat from the client of a supposedly dead provider. A refusal proves nothing
    /// until its port has accepted a connection again.
    pub(super) fn distrust_port(&mut self, path: &ZnodePath) {
        if let Some(known) = self.known.get_mut(path) {
            known.has_accepted = false;
        }
    }
}

/// Moves the provider's next probe to `next_at`, or cancels it.
fn reschedule(
    queue: &mut BTreeSet<(MonotonicTime, ZnodePath)>,
    path: &ZnodePath,
    state: &mut ProviderState,
    next_at: Option<MonotonicTime>,
) {
    if let Some(previous_at) = std::mem::replace(&mut state.next_at, next_at) {
        queue.remove(&(previous_at, path.clone()));
    }
    if let Some(next_at) = next_at {
        queue.insert((next_at, path.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::testing::{monotonic, path};

    const NOTHING: [bool; 0] = [];
    const HOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 7));

    fn providers_at(names: &[&str]) -> Providers {
        let provider = |port| {
            let at = SocketAddr::new(HOST, port);
            let probe = Probe::Tcp { addr: at.to_string() };
            let targets =
                vec![ProbeTarget { at, probe, http: None, tls: None, within: CONNECT_TIMEOUT }];
            let czxid = Zxid(7);
            let session = SessionId(1);
            let host = Some(HOST);
            Provider { czxid, session, host, targets, has_policy: false, sends_heartbeats: true }
        };

        let found = (80..).zip(names).map(|(port, name)| (path(name), provider(port)));
        let mut providers = Providers::default();
        providers.replace_all(found.collect(), monotonic(0));
        providers
    }

    /// Runs all due probes with the same `outcome`. Returns the `dead` flag of each resulting
    /// change.
    fn probe_due(
        providers: &mut Providers,
        now: MonotonicTime,
        outcome: ProbeOutcome,
        is_dead: bool,
    ) -> Vec<bool> {
        let mut proofs = Vec::new();
        while let Some((path, number, targets)) = providers.start_due(now, |_| None) {
            let results = targets.iter().map(|_| (outcome, String::new())).collect();
            let result = (path, number, results);
            proofs.extend(providers.on_result(result, now, is_dead, |_, _| false));
        }
        proofs.into_iter().map(|proof| proof.dead).collect()
    }

    #[test]
    fn only_a_port_that_has_accepted_a_connection_proves_a_death() {
        let mut providers = providers_at(&["/a"]);
        assert_eq!(probe_due(&mut providers, monotonic(0), ProbeOutcome::Refuses, false), NOTHING);

        // The provider starts listening some time after it registers, and is probed again
        // automatically.
        let next_at = providers.next_due().unwrap();
        assert_eq!(probe_due(&mut providers, next_at, ProbeOutcome::Answers, false), NOTHING);
        assert_eq!(providers.next_due(), None, "there is no doubt");

        for outcome in [ProbeOutcome::Silent, ProbeOutcome::Unasked, ProbeOutcome::Answers] {
            providers.check_host(HOST, monotonic(20_000));
            let now = providers.next_due().unwrap();
            assert_eq!(probe_due(&mut providers, now, outcome, false), NOTHING, "{outcome:?}");
        }

        providers.check_host(HOST, monotonic(60_000));
        assert_eq!(
            probe_due(&mut providers, monotonic(60_100), ProbeOutcome::Refuses, false),
            [true]
        );
        let again_at = providers.next_due().unwrap();
        assert_eq!(probe_due(&mut providers, again_at, ProbeOutcome::Refuses, true), NOTHING);
        let again_at = providers.next_due().unwrap();
        assert_eq!(
            probe_due(&mut providers, again_at, ProbeOutcome::Answers, true),
            NOTHING,
            "another application may have taken over the address"
        );

        // After a heartbeat has revived the provider, its port is trusted again.
        providers.distrust_port(&path("/a"));
        let again_at = providers.next_due().unwrap();
        assert_eq!(probe_due(&mut providers, again_at, ProbeOutcome::Answers, false), NOTHING);
        providers.check_host(HOST, monotonic(200_000));
        assert_eq!(
            probe_due(&mut providers, monotonic(200_100), ProbeOutcome::Refuses, false),
            [true]
        );
    }

    #[test]
    fn a_provider_without_heartbeats_is_revived_by_its_port() {
        let mut providers = providers_at(&["/a"]);
        providers.known.get_mut(&path("/a")).unwrap().provider.sends_heartbeats = false;
        assert_eq!(probe_due(&mut providers, monotonic(0), ProbeOutcome::Answers, true), [false]);
    }

    #[test]
    fn probes_are_rate_limited_for_a_host_that_keeps_closing_connections() {
        let mut providers = providers_at(&["/a"]);
        probe_due(&mut providers, monotonic(0), ProbeOutcome::Answers, false);

        let mut probes = 0;
        for now in (0..60_000).step_by(50).map(monotonic) {
            providers.check_host(HOST, now);
            while let Some((path, number, _)) = providers.start_due(now, |_| None) {
                probes += 1;
                let results = vec![(ProbeOutcome::Answers, String::new())];
                providers.on_result((path, number, results), now, false, |_, _| false);
            }
        }

        assert!((60..90).contains(&probes), "{probes}");
    }

    #[test]
    fn heartbeat_during_a_refused_probe_causes_a_retry() {
        let mut providers = providers_at(&["/a"]);
        probe_due(&mut providers, monotonic(0), ProbeOutcome::Answers, false);

        providers.request_probe(&path("/a"), monotonic(20_000), true);
        let (path, number, _) = providers.start_due(monotonic(20_100), |_| None).unwrap();
        let answer = (path, number, vec![(ProbeOutcome::Refuses, String::new())]);
        assert_eq!(providers.on_result(answer, monotonic(20_101), false, |_, _| true), None);

        let again_at = providers.next_due().unwrap();
        assert_eq!(probe_due(&mut providers, again_at, ProbeOutcome::Refuses, false), [true]);
    }

    #[test]
    fn first_probes_are_staggered() {
        let names: Vec<String> = (0..1_000).map(|index| format!("/i{index}")).collect();
        let mut providers = providers_at(&names.iter().map(String::as_str).collect::<Vec<_>>());
        let first = std::iter::from_fn(|| providers.start_due(monotonic(99), |_| None)).count();
        assert!((200..300).contains(&first), "{first}");
    }

    #[test]
    fn a_new_leader_knows_which_ports_have_accepted_connections() {
        for (is_doubtful, proofs) in [(false, &[true][..]), (true, &[])] {
            let mut providers = providers_at(&["/a"]);
            probe_due(&mut providers, monotonic(0), ProbeOutcome::Answers, false);
            providers.restart(monotonic(50_000), false, |_, _| false);
            assert_eq!(providers.next_due(), None, "only the leader asks again");
            providers.restart(monotonic(60_000), true, |_, _| is_doubtful);
            assert_eq!(
                probe_due(&mut providers, monotonic(60_000), ProbeOutcome::Refuses, false),
                proofs
            );
        }
    }
}
