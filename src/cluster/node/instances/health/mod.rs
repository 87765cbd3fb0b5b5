//! Active health checking: what the leader learns about instances by connecting to them.
//!
//! | file | task |
//! |---|---|
//! | `providers`, `liveness_checks` | probe providers that may be dead |
//! | `selection`, `rounds` | continuous health probes, where a policy requests them |
//! | `checks`, `check_host` | the health checks that Consul clients register |
//!
//! Only changes of health are written to the log. With continuous probes, the leader proposes a
//! change after enough consecutive failures or successes. Every node reports the new health from
//! that transaction on.
//!
//! Only the leader probes: it also decides on unresponsive sessions, the nodes then need not
//! reconcile different results, and an occasional connection is cheap. The counts are not
//! replicated, so a new leader starts from the recorded health. A leader without a quorum does not
//! probe, because it may be the one that is partitioned. The other nodes only find out which ports
//! accept their connections, so that a refusal means something to them once they lead.

mod check_host;
mod checks;
pub(crate) mod liveness_checks;
mod providers;
mod rounds;
mod selection;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, OptionFuture};
use tokio::task::JoinSet;

use liveness_checks::LivenessCheck;
pub(crate) use providers::has_probe_policy;
use providers::{LivenessChange, ProbeScope, Provider, Providers, probe_all, provider_at};
use rounds::{Outcome, ProbeConfig, ProbeResult, ProbeSchedule, Subject};
use selection::ProbeSelection;

use roost_core::identity::Network;
use roost_core::limits::{
    DEAD_PER_TXN_MAX, EPHEMERALS_SEEN_MAX, INSTANCES_PROBED_AT_ONCE_MAX, INSTANCES_PROBED_MAX,
    INSTANCES_SOUGHT_MAX, NEIGHBOURS_ASKED_MAX, PROVIDERS_PROBED_AT_ONCE_MAX,
};
use roost_core::policy::{self, Kind};
use roost_core::registry::{Absence, HealthCheck, PERSISTENT};
use roost_core::tree::{Health, Tree};
use roost_core::types::{Feature, Op, ZnodePath, Zxid, map_of, parse_address};
use roost_net::clock::Clock;
use roost_net::probe::{ProbeOutcome, Probed, Prober};

use super::InstancesState;
use crate::blocking;
use crate::node::time::MonotonicTime;
use crate::node::writing::propose::{Concern, Proposer, confirmed_term, is_pending};
use crate::node::{Node, NodeInstances};

/// The minimum interval between scans for instances to probe, in milliseconds.
const SCAN_INTERVAL_MS_MIN: u64 = 200;
/// The pause after a scan, as a multiple of the scan's duration. This limits scans to a fiftieth of
/// a core, even in the largest cluster or while thousands of providers are registering.
const SCAN_PAUSE_FACTOR: u64 = 50;

/// The maximum number of changed znodes that are examined incrementally for new providers. More
/// changes than this trigger a full scan.
const CHANGES_SEEN_MAX: usize = 5_000;

/// How often the members' host names are resolved, in milliseconds. Each resolution also triggers a
/// full scan, because a client's address can change without its instances changing.
const RESOLVE_INTERVAL_MS: u64 = 60_000;

/// This node's state for the instances that it may probe.
#[derive(Default)]
struct HealthChecker {
    /// The term in which this node is the confirmed leader, if it is.
    term: Option<u64>,
    schedule: ProbeSchedule,
    providers: Providers,
    /// The tree that `providers` reflects.
    synced_root: Option<Arc<Tree>>,
    /// When `providers` is next updated from the tree's changes.
    next_sync_us: u64,
    /// Whether `providers` may be incomplete, so that a full scan is needed.
    needs_full_scan: bool,
    /// The zxid of the tree at the last scan.
    scanned_zxid: Option<Zxid>,
    next_scan_at: MonotonicTime,
    /// Whether the last scan covered all selected instances.
    is_complete: bool,
    /// The addresses that this node may probe.
    reach: Option<Arc<ProbeScope>>,

    /// When the members' addresses are next resolved.
    resolve_at: MonotonicTime,
}

impl HealthChecker {
    fn new(prober: Option<Arc<dyn Prober>>) -> HealthChecker {
        let reach = prober.map(|prober| Arc::new(ProbeScope { prober, members: None }));
        let mut schedule = ProbeSchedule::default();
        schedule.restart(false);

        HealthChecker {
            reach,
            schedule,
            needs_full_scan: true,
            is_complete: true,
            ..HealthChecker::default()
        }
    }

    /// Handles gaining or losing leadership. Probes and scans from an earlier term become invalid.
    fn on_leadership_change(&mut self, root: &Tree, term: Option<u64>, now: MonotonicTime) {
        self.term = term;
        self.schedule.restart(term.is_some());
        self.scanned_zxid = None;
        self.next_scan_at = now;
        self.is_complete = true;
        self.needs_full_scan = true;

        // Do not trust a refused connection from a provider that has turned out to be alive after
        // one before.
        let is_doubtful = |path: &ZnodePath, czxid| {
            root.finding(path, czxid)
                .is_some_and(|(finding, _)| finding.absence == Some(Absence::Back))
        };
        self.providers.restart(now, term.is_some(), is_doubtful);
    }

    /// Schedules probes for the instances that a scan selected, and marks those that are no longer
    /// selected as healthy.
    fn apply_selection(&mut self, node: &Node, selection: ProbeSelection, now: MonotonicTime) {
        let asked = selection.wanted.len();
        self.schedule.replace_all(selection.wanted, now);
        if self.term.is_none() {
            return;
        }

        if !selection.dropped.is_empty() {
            // Scan again: there may be more of them, and the proposals may be rejected.
            self.scanned_zxid = None;
        }
        for (path, czxid) in selection.dropped {
            self.propose_health(node, path, czxid, true);
        }

        if self.is_complete && !selection.is_complete {
            tracing::warn!(
                asked,
                "too many instances for continuous probes: the excess instances are treated \
                     as healthy. Select fewer instances in the probe policies"
            );
        } else if !self.is_complete && selection.is_complete {
            tracing::info!(asked, "all selected instances are being probed again");
        }

        self.is_complete = selection.is_complete;
    }

    /// Updates `providers` with the providers that have registered or left since the last call. A
    /// full scan would cost far more than the registration itself.
    fn sync_providers(&mut self, root: &Arc<Tree>, now: MonotonicTime) {
        let (Some(reach), Some(known)) = (&self.reach, &mut self.synced_root) else { return };
        if known.zxid() == root.zxid() {
            return;
        }

        let known = std::mem::replace(known, root.clone());
        self.needs_full_scan |= known.mode() != root.mode();
        let Some(mut changed) = root.changed_since(&known) else {
            self.needs_full_scan = true;
            return;
        };

        for path in changed.by_ref().take(CHANGES_SEEN_MAX) {
            // These policies determine where providers are and how to probe them.
            self.needs_full_scan |= matches!(
                policy::parse_path(path.as_str()),
                Some((Kind::Layout | Kind::Probe | Kind::Liveness, _))
            );
            // Unlike the leader, a follower does not scan for port checks after every change.
            self.needs_full_scan |= self.term.is_none() && path.name().ends_with(PERSISTENT);
            self.providers.update(path, provider_at(root, reach, path), now);
        }
        self.needs_full_scan |= changed.next().is_some();
    }

    /// Handles the result of a continuous probe, and proposes a change of health if one is due.
    fn on_probe_result(&mut self, node: &Node, result: ProbeResult, now: MonotonicTime) {
        let root = node.local();
        let recorded = |(path, check): &Subject, czxid| match check {
            Some(id) => checks::recorded_result(&root, path, id, czxid),
            None if checks::is_unhealthy(&root, path, czxid) => Some(Err(String::new())),
            None => Some(Ok(None)),
        };

        let Some(((path, check), czxid, outcome)) = self.schedule.on_result(result, recorded, now)
        else {
            return;
        };

        let works = match check {
            Some(id) => checks::record_result(node, &root, (&path, &id, czxid), &outcome),
            None => Some(outcome.is_ok()),
        };
        if let Some(works) = works {
            tracing::info!(instance = %path, works, "instance health changed");
            self.propose_health(node, path, czxid, works);
        }
    }

    /// Schedules probes of providers that may be dead, and revives those whose clients have sent a
    /// heartbeat again.
    fn run_liveness_checks(
        &mut self,
        node: &Node,
        liveness_checks: BTreeSet<LivenessCheck>,
        now: MonotonicTime,
    ) {
        let root = node.local();
        let ephemerals = |session| root.ephemerals(session).take(EPHEMERALS_SEEN_MAX);
        let mut proofs = Vec::new();

        for check in liveness_checks {
            match check {
                LivenessCheck::Host(host) => self.providers.check_host(host, now),
                LivenessCheck::Session(session) => {
                    for path in ephemerals(session) {
                        self.providers.request_probe(path, now, true);
                    }
                }
                LivenessCheck::Late(session) => {
                    for path in ephemerals(session) {
                        self.providers.request_probe(path, now, false);
                    }
                }
                LivenessCheck::Returned(session) => {
                    let owner = root.session(session).and_then(|record| record.owner());
                    for path in ephemerals(session) {
                        let czxid = root.get(path.as_str()).map(|znode| znode.stat().czxid);
                        let is_gone = |czxid: &Zxid| root.health(path, *czxid).0 == Health::Gone;
                        let Some(czxid) = czxid.filter(is_gone) else { continue };

                        // If the proposal is lost, the next heartbeat triggers another one.
                        node.inner.applier.deadlines.record_provider_gone(session, now);
                        self.providers.distrust_port(path);
                        proofs.push(LivenessChange {
                            path: path.clone(),
                            czxid,
                            owner,
                            dead: false,
                        });
                    }
                }
            }
        }

        self.propose_liveness(node, proofs, now);
    }

    /// Handles the results of liveness probes.
    fn on_liveness_results(
        &mut self,
        node: &Node,
        results: Vec<LivenessResult>,
        now: MonotonicTime,
    ) {
        let root = node.local();
        let mut proofs = Vec::new();
        for result in results {
            let path = &result.0;
            let governed = self.providers.policy_session(path);
            let czxid = root.get(path.as_str()).map(|znode| znode.stat().czxid);
            let finding = czxid.and_then(|czxid| root.finding(path, czxid));
            let is_dead =
                finding.is_some_and(|(finding, _)| finding.absence == Some(Absence::Refused));

            // Whether the client has sent a heartbeat since the probe started.
            let is_back =
                |session, since| node.inner.applier.deadlines.has_heartbeat_since(session, since);
            proofs.extend(self.providers.on_result(result, now, is_dead, is_back));

            if let Some(session) = governed
                && self.term.is_some()
            {
                // A single responding provider is enough to keep the session.
                let mut ephemerals = root.ephemerals(session).take(EPHEMERALS_SEEN_MAX);
                let any_responds = ephemerals.any(|path| self.providers.is_responding(path));
                node.inner.applier.deadlines.record_probe_result(session, any_responds);
            }
        }

        self.propose_liveness(node, proofs, now);
    }

    /// Proposes to mark providers as dead or alive again.
    fn propose_liveness(
        &mut self,
        node: &Node,
        mut proofs: Vec<LivenessChange>,
        now: MonotonicTime,
    ) {
        let root = node.local();
        let Some(term) = self.term.filter(|_| root.has(Feature::DeadPrograms)) else { return };

        // Probes keep proving a death until it has been applied.
        let concern = |proof: &LivenessChange| Concern::Liveness {
            instance: proof.path.clone(),
            dead: proof.dead,
        };
        proofs.retain(|proof| !is_pending(node, &concern(proof)));

        // A `probe` policy alone decides about a session's expiry, but does not hide its instance.
        proofs.retain(|proof| {
            !proof.dead || root.checks_liveness(proof.path.parent_str().unwrap_or_default())
        });
        let (dead, back): (Vec<LivenessChange>, Vec<LivenessChange>) =
            proofs.into_iter().partition(|proof| proof.dead);

        // When one provider dies, others of the same service may have died with it, so probe them
        // too.
        let lists: BTreeSet<ZnodePath> =
            dead.iter().filter_map(|proof| proof.path.parent()).collect();
        for list in lists.iter().filter_map(|list| root.get(list.as_str())) {
            for neighbour in list.children().take(NEIGHBOURS_ASKED_MAX) {
                self.providers.request_probe(neighbour, now, true);
            }
        }

        for (proofs, dead) in [(dead, true), (back, false)] {
            for chunk in proofs.chunks(DEAD_PER_TXN_MAX) {
                let concerns = chunk.iter().map(concern).collect();
                let Some(proposer) = Proposer::for_all(node, concerns) else { continue };

                tracing::info!(providers = chunk.len(), first = %chunk[0].path, dead, "instances went down or recovered");
                let instances =
                    chunk.iter().map(|proof| (proof.path.clone(), proof.czxid, proof.owner));
                let instances = instances.collect();
                proposer.propose_as_super(Op::SetDead { instances, dead, term });
            }
        }
    }

    /// Proposes to mark an instance as healthy or unhealthy, if this node is the leader.
    fn propose_health(&self, node: &Node, path: ZnodePath, czxid: Zxid, works: bool) {
        let concern = Concern::Health { instance: path.clone(), works };
        if let Some(term) = self.term
            && let Some(proposer) = Proposer::new(node, concern)
        {
            proposer.propose_as_super(Op::SetHealth { path, czxid, works, term });
        }
    }
}

/// Runs one continuous probe or check. Returns `None` if the prober panicked.
async fn run_probe(reach: Option<&ProbeScope>, config: ProbeConfig) -> Option<Vec<Probed>> {
    match &config.host {
        Some(host) => host.probe(reach, config.targets.first()?).await,
        None => probe_all(reach?.prober.as_ref(), config.targets).await,
    }
}

/// Combines the probe results for all addresses of one subject. Returns `None` if they are
/// inconclusive.
fn combine_results(probed: Vec<Probed>, is_check: bool) -> Option<Outcome> {
    let has = |wanted: ProbeOutcome| probed.iter().any(|(found, _)| *found == wanted);
    if has(ProbeOutcome::Answers) {
        return Some(Ok(None));
    }
    if let Some((_, message)) = probed.iter().find(|(found, _)| *found == ProbeOutcome::Warns) {
        return Some(Ok(is_check.then(|| HealthCheck::truncate_output(message).to_owned())));
    }

    // A check that this node can never run must not pass forever, so only a lack of capacity is
    // inconclusive for it.
    let is_inconclusive = |(outcome, reason): &Probed| {
        *outcome == ProbeOutcome::Unasked && (!is_check || reason.is_empty())
    };
    if probed.iter().any(is_inconclusive) {
        return None;
    }

    let message = probed.into_iter().next().filter(|_| is_check);
    Some(Err(message.map_or_else(String::new, |(_, message)| {
        HealthCheck::truncate_output(&message).to_owned()
    })))
}

/// Scans the tree on a blocking thread: for the instances to probe continuously, and for all
/// providers if `needs_full_scan` is set.
fn scan(
    root: Arc<Tree>,
    reach: Option<Arc<ProbeScope>>,
    clock: Clock,
    needs_full_scan: bool,
) -> BoxFuture<'static, Option<ScanResult>> {
    let scanning = blocking::run(move || {
        let started_us = clock.now_micros();
        let bounds = (INSTANCES_SOUGHT_MAX, INSTANCES_PROBED_MAX);
        let selection = ProbeSelection::scan(&root, reach.as_deref(), bounds);
        let reach = reach.filter(|_| needs_full_scan);
        let providers = reach.map(|reach| map_of(providers::find_providers(&root, &reach)));
        let took_us = clock.now_micros().saturating_sub(started_us);
        ScanResult { selection, providers, root, took_us }
    });
    scanning.map(Result::ok).boxed()
}

/// The result of scanning the tree.
struct ScanResult {
    /// The instances to probe continuously.
    selection: ProbeSelection,
    /// All providers that may be probed, if this was a full scan.
    providers: Option<BTreeMap<ZnodePath, Provider>>,
    /// The tree that was scanned.
    root: Arc<Tree>,
    took_us: u64,
}

/// The path and number of a liveness probe, and its results: one per address, or none if the probe
/// could not be run.
type LivenessResult = (ZnodePath, u64, Vec<Probed>);

impl NodeInstances<'_> {
    /// Returns whether this node may probe at least one address in `networks`.
    pub fn may_probe(self, networks: &[Network]) -> bool {
        let prober = self.node.inner.instances.prober.as_ref();
        prober.is_some_and(|prober| networks.iter().any(|network| prober.allows_some(*network)))
    }

    /// Determines which addresses this node may probe. Returns `None` if probing is disabled.
    async fn resolve_probe_scope(self) -> Option<ProbeScope> {
        let prober = self.node.inner.instances.prober.clone()?;
        let members = if prober.asks_clients() { Some(self.member_ips().await) } else { None };
        Some(ProbeScope { prober, members })
    }

    /// Returns whether this node may connect to `ip`, which a client at the address `client`
    /// registers.
    pub async fn may_probe_address(self, ip: IpAddr, client: IpAddr) -> bool {
        // Client addresses are not recorded until this feature is active.
        let client = Some(client).filter(|_| self.node.local().has(Feature::DeadPrograms));
        self.resolve_probe_scope().await.is_some_and(|reach| reach.may_probe(ip, client))
    }

    async fn member_ips(self) -> BTreeSet<IpAddr> {
        let mut ips = BTreeSet::new();
        for member in self.node.cluster().local_status().members {
            let member = member.member;
            for addr in [Some(member.peer_addr), Some(member.http_addr), member.zk_addr] {
                let Some((host, _)) = addr.as_deref().and_then(parse_address) else { continue };
                match host.parse::<IpAddr>() {
                    Ok(ip) => {
                        ips.insert(ip);
                    }
                    Err(_) => {
                        let resolved = tokio::net::lookup_host((host, 0)).await;
                        ips.extend(
                            resolved.into_iter().flatten().map(|addr| addr.ip().to_canonical()),
                        );
                    }
                }
            }
        }
        ips
    }
}

/// Runs the health checker.
///
/// Scans take a while in a large cluster, so they run on their own thread. A leader without a
/// prober marks instances as healthy again if an earlier leader's probe policies found them
/// unhealthy.
pub(crate) async fn run(node: Node) {
    let InstancesState { prober, liveness_checks, .. } = &node.inner.instances;
    let clock = node.inner.applier.clock.clone();
    let mut checker = HealthChecker::new(prober.clone());
    let mut probes: JoinSet<ProbeResult> = JoinSet::new();
    let mut scanning: Option<BoxFuture<'static, Option<ScanResult>>> = None;
    let mut liveness_probes: JoinSet<LivenessResult> = JoinSet::new();
    let mut resolving: Option<BoxFuture<'static, Option<ProbeScope>>> = None;

    loop {
        let now = MonotonicTime::now(&clock);
        let root = node.local();
        let term = confirmed_term(&node);
        if term != checker.term {
            (probes, scanning, liveness_probes) = Default::default();
            checker.on_leadership_change(&root, term, now);
        }

        // Pick up new providers incrementally, pausing in proportion to the time that this takes.
        let now_us = clock.now_micros();
        let should_sync = checker.next_sync_us <= now_us;
        if should_sync {
            checker.sync_providers(&root, now);
            let took_us = clock.now_micros().saturating_sub(now_us);
            checker.next_sync_us = now_us + SCAN_PAUSE_FACTOR * took_us;
        }
        liveness_checks.has_providers.store(!checker.providers.is_empty(), Relaxed);

        // Start a scan and a name resolution if they are due.
        if checker.next_scan_at <= now && scanning.is_none() {
            checker.next_scan_at = now + SCAN_INTERVAL_MS_MIN;
            let has_changed = checker.scanned_zxid.replace(root.zxid()) != Some(root.zxid());
            // The flag is set again if another full scan becomes necessary while this one runs.
            let needs_full_scan = prober.is_some() && std::mem::take(&mut checker.needs_full_scan);
            if has_changed && term.is_some() || needs_full_scan {
                scanning =
                    Some(scan(root.clone(), checker.reach.clone(), clock.clone(), needs_full_scan));
            }
        }
        if checker.resolve_at <= now && resolving.is_none() && prober.is_some() {
            checker.resolve_at = now + RESOLVE_INTERVAL_MS;
            let node = node.clone();
            resolving = Some(async move { node.instances().resolve_probe_scope().await }.boxed());
        }

        // Followers discard the checks, because a new leader probes all providers anyway. Checks
        // wait for the next sync, because they may concern providers that are not known yet.
        let checks = if should_sync { liveness_checks.take() } else { BTreeSet::new() };
        if term.is_some() {
            checker.run_liveness_checks(&node, checks, now);
        }

        // Start the probes that are due, up to the concurrency limits.
        let owner = |session| root.session(session).and_then(|record| record.owner());
        while liveness_probes.len() < PROVIDERS_PROBED_AT_ONCE_MAX
            && let Some(prober) = prober.clone()
            && let Some((path, number, targets)) = checker.providers.start_due(now, owner)
        {
            liveness_probes.spawn(async move {
                let results = probe_all(prober.as_ref(), targets).await;
                (path, number, results.unwrap_or_default())
            });
        }
        while probes.len() < INSTANCES_PROBED_AT_ONCE_MAX
            && let Some((subject, probe_number, request)) = checker.schedule.start_due(now)
        {
            let reach = checker.reach.clone();
            probes.spawn(async move {
                let probed = run_probe(reach.as_deref(), request).await;
                let is_check = subject.1.is_some();
                (subject, probe_number, probed.and_then(|probed| combine_results(probed, is_check)))
            });
        }

        let next_sync_at = MonotonicTime::from_monotonic_ms(checker.next_sync_us.div_ceil(1_000));
        let wake_at = [
            Some(now + SCAN_INTERVAL_MS_MIN),
            Some(next_sync_at).filter(|_| !should_sync),
            Some(checker.next_scan_at).filter(|_| scanning.is_none()),
            checker
                .providers
                .next_due()
                .filter(|_| liveness_probes.len() < PROVIDERS_PROBED_AT_ONCE_MAX),
            checker.schedule.next_due().filter(|_| probes.len() < INSTANCES_PROBED_AT_ONCE_MAX),
        ];
        let wake_at = wake_at.into_iter().flatten().min().unwrap_or(now);

        tokio::select! {
            biased;
            Some(Ok(first)) = liveness_probes.join_next() => {
                let others = std::iter::from_fn(|| liveness_probes.try_join_next());
                let results = std::iter::once(first).chain(others.filter_map(Result::ok)).collect();
                checker.on_liveness_results(&node, results, MonotonicTime::now(&clock));
            }
            () = liveness_checks.notified(), if should_sync => {}
            Some(reach) = OptionFuture::from(resolving.as_mut()) => {
                resolving = None;
                let Some(reach) = reach else { continue };
                checker.reach = Some(Arc::new(reach));
                checker.scanned_zxid = None;
                checker.needs_full_scan = true;
            }
            Some(scanned) = OptionFuture::from(scanning.as_mut()) => {
                scanning = None;
                let Some(ScanResult { selection, providers, root, took_us }) = scanned else {
                    continue;
                };
                let now = MonotonicTime::now(&clock);
                let pause_ms = SCAN_PAUSE_FACTOR * took_us / 1_000;
                checker.next_scan_at = now + pause_ms.max(SCAN_INTERVAL_MS_MIN);
                checker.apply_selection(&node, selection, now);
                if let Some(providers) = providers {
                    checker.providers.replace_all(providers, now);
                    // The next sync picks up whatever has changed since the scan.
                    checker.synced_root = Some(root);
                }
            }
            Some(Ok(result)) = probes.join_next() => {
                checker.on_probe_result(&node, result, MonotonicTime::now(&clock));
            }
            () = tokio::time::sleep(Duration::from_millis(wake_at.ms_since(now))) => {}
        }
    }
}

#[cfg(test)]
mod tests;
