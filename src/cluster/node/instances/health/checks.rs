//! The health checks that come with a registration ([`CheckedService`]), which the leader runs.
//!
//! The result of each check is stored in the instance's data, along with the time at which it
//! started failing, so that the next leader can keep counting. If the instance has no TTL check,
//! its health reflects whether any check fails, as with probe policies. Otherwise its health
//! reflects whether the provider reports in time. [`roost_core::policy::verdict::decide_expiry`]
//! decides what happens to an instance that stays critical.
//!
//! Heartbeats are not replicated, so a provider that reports in time causes no writes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use roost_core::identity::superuser;
use roost_core::limits::{CONSUL_CHECKS_MAX, PROBE_INTERVAL_MS_MAX, PROBE_INTERVAL_MS_MIN};
use roost_core::policy::ContinuousProbe;
use roost_core::registry::{
    CheckRequest, CheckStatus, CheckedService, Health, HealthCheck, LayoutKind, PERSISTENT,
};
use roost_core::tree::Tree;
use roost_core::types::{Error, Op, SessionId, Txn, ZnodePath, Zxid, parse_address};
use roost_net::probe::{HttpRequest, Probe, ProbeTarget, ProbeTls};

use super::check_host::CheckHost;
use super::providers::ProbeScope;
use super::rounds::{Outcome, ProbeConfig, Subject};
use crate::node::writing::propose::{Concern, Proposer};
use crate::node::{Node, NodeInstances};

/// Returns the service that a Consul client has registered at `path`. This is very cheap for other
/// instances.
pub(super) fn checked_service(tree: &Tree, path: &ZnodePath) -> Option<CheckedService> {
    if !CheckedService::is_candidate_name(path.name()) {
        return None;
    }
    CheckedService::parse_data(tree.get(path.as_str())?.data()?).map(|(_, service)| service)
}

/// Yields each check that the leader must run, with its probe configuration, or `None` if it is
/// skipped. Cost: O(services + instances of the services that may have checks).
pub(super) fn check_probes<'a>(
    tree: &'a Tree,
    reach: Option<&'a ProbeScope>,
) -> impl Iterator<Item = Option<(Subject, ProbeConfig)>> + 'a {
    let lists = tree.services().occupied().flat_map(|(_, _, lists)| lists.iter());
    let lists = lists.filter(move |path| {
        let list = tree.layouts().list_at(path.as_str());
        list.is_some_and(|list| list.layout == LayoutKind::Roost && list.category.is_instances())
            && tree.services().list(path.as_str()).is_some_and(|state| state.may_have_checks())
    });

    let instances = lists.filter_map(move |list| tree.get(list.as_str()));
    let instances = instances.flat_map(|list| list.children());
    let instances = instances.filter_map(move |path| {
        // An imported instance is checked by its own site.
        let znode = tree.get(path.as_str()).filter(|znode| znode.site().is_none())?;
        let service = checked_service(tree, path)?;
        let client = znode.ephemeral_owner().and_then(|owner| tree.session(owner)?.source());
        Some((path, (znode.stat().czxid, client), service.checks))
    });

    instances.flat_map(move |(path, registration, checks)| {
        let checks = checks.into_iter().filter(|check| check.probe.is_some());
        // Clients of other protocols can write arbitrary metadata, so enforce the limits here too.
        checks.take(CONSUL_CHECKS_MAX).map(move |check| {
            let config = probe_config(&check, registration)?;

            // A Nacos client has not asked for its check, so it keeps its status if its address may
            // not be probed.
            if path.name().ends_with(PERSISTENT) {
                let CheckHost { host, client } = config.host.as_ref()?;
                if !reach?.may_probe(host.parse().ok()?, *client) {
                    return None;
                }
            }
            Some(((path.clone(), Some(check.id)), config))
        })
    })
}

/// Returns the probe configuration for a check of the registration with the given `czxid` and
/// `client` address, or `None` if its probe is invalid.
fn probe_config(
    check: &HealthCheck,
    (czxid, client): (Zxid, Option<IpAddr>),
) -> Option<ProbeConfig> {
    let probe: Probe = check.probe.as_deref()?.parse().ok()?;
    let (host, port) = parse_address(probe.server())?;
    let at = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port?);

    let http = if matches!(probe, Probe::Http { .. }) { http_request(check) } else { None };
    let server = check.tls_server.clone();
    let tls = server.map(|server| ProbeTls { server, accepts_any: check.tls_accepts_any });
    let within = Duration::from_millis(check.timeout_ms.min(PROBE_INTERVAL_MS_MAX));

    let rounds = ContinuousProbe {
        interval_ms: check.interval_ms.clamp(PROBE_INTERVAL_MS_MIN, PROBE_INTERVAL_MS_MAX),
        rise: check.more.0.saturating_add(1),
        fall: check.more.1.saturating_add(1),
    };
    let targets = vec![ProbeTarget { at, probe, http, tls, within }];
    Some(ProbeConfig { czxid, targets, rounds, host: Some(CheckHost { host, client }) })
}

/// Builds the request for an HTTP check. Returns `None` if an older version stored the check
/// without its URL.
fn http_request(check: &HealthCheck) -> Option<HttpRequest> {
    let CheckRequest { method, headers, body, stays } = check.request.clone();
    let values = |(name, values): (String, Vec<String>)| {
        values.into_iter().map(move |value| (name.clone(), value))
    };
    let headers = headers.into_iter().flat_map(values).collect();
    Some(HttpRequest { url: check.url.clone()?, method, headers, body, follows: !stays })
}

/// Returns whether the instance has a TTL check. If so, its health comes from the provider's
/// reports and not from probes.
pub(super) fn has_ttl_check(tree: &Tree, path: &ZnodePath) -> bool {
    checked_service(tree, path).is_some_and(|service| service.has_ttl())
}

/// Returns whether the instance has its own checks, in which case probe policies do not apply to
/// it.
pub(super) fn has_checks(tree: &Tree, path: &ZnodePath) -> bool {
    checked_service(tree, path).is_some_and(|service| !service.checks.is_empty())
}

/// Returns whether the instance is recorded as failing its probes, even while its provider is dead.
pub(super) fn is_unhealthy(tree: &Tree, path: &ZnodePath, czxid: Zxid) -> bool {
    tree.finding(path, czxid).is_some_and(|(finding, _)| finding.unhealthy)
}

/// Returns the result of the check `id` as stored in the instance's data. Returns `None` if there
/// is none, or if the instance's health contradicts it.
pub(super) fn recorded_result(
    tree: &Tree,
    path: &ZnodePath,
    id: &str,
    czxid: Zxid,
) -> Option<Outcome> {
    let service = checked_service(tree, path)?;
    let is_unhealthy = is_unhealthy(tree, path, czxid);
    if !service.has_ttl() && service.is_failing() != is_unhealthy {
        return None;
    }

    let check = service.checks.into_iter().find(|check| check.id == id)?;
    match (check.status, check.failing_since_ms) {
        (CheckStatus::Passing, _) => Some(Ok(None)),
        (_, Some(_)) => Some(Err(check.output)),
        (CheckStatus::Warning, None) => Some(Ok(Some(check.output))),
        (_, None) => None,
    }
}

/// Proposes to store a new `result` of a check in the instance's data. If the instance's health
/// must change as well, returns whether it is healthy now.
pub(super) fn record_result(
    node: &Node,
    tree: &Tree,
    (path, id, czxid): (&ZnodePath, &str, Zxid),
    result: &Outcome,
) -> Option<bool> {
    let znode = tree.get(path.as_str()).filter(|znode| znode.stat().czxid == czxid)?;
    let cluster_ms = node.cluster_time().as_cluster_ms();
    let change = |service: &mut CheckedService| service.record_probe_result(id, result, cluster_ms);
    let (service, op) = tree.change_checks(path, change)?;
    let concern = Concern::CheckResult { instance: path.clone(), check: id.to_owned() };
    if let Some(op) = op
        && let Some(proposer) = Proposer::new(node, concern)
    {
        tracing::info!(instance = %path, check = id, works = result.is_ok(), "health check status changed");
        proposer.based_on(tree).propose_as_super(op);
    }

    if service.has_ttl() {
        // Health is ordered from best to worst, so this matches `Healthy` and `Suspect`.
        let is_back = tree.health(path, czxid).0 < Health::Unhealthy
            && service.worst_status() != CheckStatus::Critical;
        if let Some(session) = znode.ephemeral_owner().filter(|_| is_back) {
            // Renew the session, because reports did not while a check was critical.
            let timeout_ms = tree.session(session).map_or(0, |record| record.timeout_ms());
            let now = node.monotonic_time();
            node.inner.applier.deadlines.renew_without_heartbeat(session, timeout_ms, now);
        }
        return None;
    }

    let is_failing = service.is_failing();
    if is_failing == is_unhealthy(tree, path, czxid) {
        return None;
    }
    Some(!is_failing)
}

impl NodeInstances<'_> {
    /// Marks an instance as healthy again, because its provider has resumed reporting.
    pub async fn record_recovery(self, path: &ZnodePath, czxid: Zxid) -> Result<(), Error> {
        let root = self.node.local();
        let term = self.node.leadership().term;
        let op = match root.health(path, czxid).0 {
            Health::Gone => {
                let owner = root.get(path.as_str()).and_then(|znode| znode.ephemeral_owner());
                let owner = owner.and_then(|session| root.session(session)?.owner());
                let instances = vec![(path.clone(), czxid, owner)];
                Op::SetDead { instances, dead: false, term }
            }
            _ => Op::SetHealth { path: path.clone(), czxid, works: true, term },
        };

        let request = Txn::new(SessionId::NONE, vec![superuser()], op);
        // Ignore a rejection by the tree, which means that the registration is gone.
        self.node.submit(request).await.map(drop)
    }
}
