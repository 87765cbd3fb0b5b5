//! Checks the replicated state for services that lost providers, sizes that approach a limit, and
//! setup steps that the operator has not completed.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cluster, Finding, LostProviders, Urgency, about, format_time_ago, format_time_until};
use crate::access::{Right, TOKENS};
use crate::api::full_name;
use crate::limits::{DATA_BYTES_MAX, ZK_FRAME_BYTES_DEFAULT};
use crate::tree::Tree;
use crate::types::{SessionId, ZnodePath, map_of};

/// The maximum number of services listed in a finding.
const SERVICES_MAX: usize = 100;
/// The percentage of a limit at which a size is reported.
const NEAR_PERCENT: usize = 80;
/// The encoding overhead of each child name in a ZooKeeper response, in bytes.
const NAME_EXTRA_BYTES: usize = 4;
/// The age at which a backup is reported as stale, in ms. It allows one nightly backup to fail.
const BACKUP_MS_MAX: u64 = 50 * 3_600_000;
/// How long before expiry a token is reported, in ms.
const TOKEN_EXPIRY_WARNING_MS: u64 = 14 * 86_400_000;
/// Tokens with a shorter lifetime, in ms, are not reported. Their applications rotate them
/// automatically.
const LONG_LIVED_TOKEN_MS: u64 = 30 * 86_400_000;
/// The number of registrations at which a single session is reported.
const REGISTRATIONS_NOTICE: usize = 1_000;
/// The number of registrations at which the notice becomes a warning.
const REGISTRATIONS_WARNING: usize = 20_000;
/// A session is only reported if it has this many times the registrations of any other session.
const OUTLIER_FACTOR: usize = 10;

pub(super) fn examine(cluster: &Cluster<'_>) -> Vec<Finding> {
    let tree = cluster.tree;
    let mut findings = check_lost_providers(cluster);
    findings.extend(check_suspects(cluster));
    findings.extend(check_unhealthy(cluster));
    findings.extend(check_quotas(cluster));
    findings.extend(check_sizes(cluster));
    findings.extend(check_tokens(cluster));
    findings.extend(check_registration_counts(cluster));

    // A node that has not joined a cluster has nothing to secure or back up.
    if !cluster.members.is_empty() {
        findings.extend(check_authentication(tree));
        findings.extend(check_backup(cluster));
    }
    findings
}

/// Returns the full name of the service whose instances are the children of `path`. Falls back to
/// `path` if it is not an instance list.
pub fn service_at(tree: &Tree, path: &str) -> String {
    let list = tree.layouts().list_at(path);
    list.map_or_else(|| path.to_owned(), |list| full_name(list.namespace, &list.service))
}

/// Builds a finding that affects services. `details` maps each service name to its part of the
/// message. Returns `None` if `details` is empty.
pub fn about_services(
    urgency: Urgency,
    code: &str,
    summary: &str,
    details: BTreeMap<String, String>,
    remedy: &str,
) -> Option<Finding> {
    let descriptions: Vec<String> = details.values().cloned().collect();
    let services = details.into_keys().take(SERVICES_MAX).collect();
    about(urgency, code, summary, &descriptions, remedy)
        .map(|finding| finding.of_services(services))
}

/// Reports services whose providers expired and have not come back.
fn check_lost_providers(cluster: &Cluster<'_>) -> Vec<Finding> {
    // A node may have a gap in its departures, so take the maximum across nodes.
    let mut lost: BTreeMap<&str, LostProviders> = BTreeMap::new();
    for (path, reported) in cluster.reported_facts().flat_map(|(_, facts)| &facts.lost) {
        let merged = lost.entry(path).or_default();
        merged.providers = merged.providers.max(reported.providers);
        merged.last_ms = merged.last_ms.max(reported.last_ms);
    }

    // The nodes report each list, and a service can have several.
    let mut by_service: BTreeMap<_, (LostProviders, u64)> = BTreeMap::new();
    for (path, in_list) in lost {
        if ZnodePath::parse(path).is_ok_and(|path| cluster.is_visible(&path))
            && let Some(list) = cluster.tree.layouts().list_at(path)
        {
            let (total, private) = by_service.entry((list.namespace, list.service)).or_default();
            *private += cluster.tree.count_private_entries(path);
            total.providers += in_list.providers;
            total.last_ms = total.last_ms.max(in_list.last_ms);
        }
    }

    let mut emptied = BTreeMap::new();
    let mut degraded = BTreeMap::new();
    for ((namespace, service), (LostProviders { providers, last_ms }, private)) in by_service {
        let remaining = match cluster.tree.count_instances(namespace, &service) {
            0 => private,
            count => count,
        };
        let when = format_time_ago(cluster.now_ms, last_ms);
        let name = full_name(namespace, &service);
        let description =
            format!("{name} ({providers} expired, most recently {when}; {remaining} remaining)");
        match remaining {
            0 => emptied.insert(name, description),
            _ => degraded.insert(name, description),
        };
    }

    let remedy = "check the hosts of these instances for the cause. Instances that shut down cleanly \
         deregister and are not counted";
    let summary = "services whose last instance expired";
    let emptied = about_services(Urgency::Critical, "no_providers", summary, emptied, remedy);
    let summary = "services with expired instances that have not returned";
    let degraded = about_services(Urgency::Warning, "lost_providers", summary, degraded, remedy);
    emptied.into_iter().chain(degraded).collect()
}

/// Reports services whose unresponsive providers are held by removal protection.
fn check_suspects(cluster: &Cluster<'_>) -> Option<Finding> {
    let tree = cluster.tree;
    let suspects = tree.suspects_after("").filter_map(|(_, session)| tree.suspect(session));
    let services: BTreeSet<String> = suspects.flat_map(|suspect| suspect.services).collect();

    let is_visible =
        |path: &&String| ZnodePath::parse(path).is_ok_and(|path| cluster.is_visible(&path));
    let visible = services.iter().filter(is_visible);
    let details = visible.map(|path| service_at(tree, path)).map(|name| (name.clone(), name));

    let summary = "services whose unresponsive instances stay registered because too many would be \
             removed at once";
    let remedy = "if the instances are running, check their logs and the network between them and the \
         nodes. If they are all down, close their sessions: `roost protection ls` lists them, and \
         `roost protection confirm --all --reason 'the hosts are down'` closes them";
    about_services(Urgency::Warning, "suspects", summary, map_of(details), remedy)
}

/// Reports services with instances that are failing their health probes or checks.
fn check_unhealthy(cluster: &Cluster<'_>) -> Option<Finding> {
    let tree = cluster.tree;
    let lists = tree.services().occupied().flat_map(|(_, _, lists)| lists.iter());
    let lists = lists.filter(|list| !tree.is_copy(list.as_str()));
    let entries = lists.filter_map(|list| tree.get(list.as_str())).flat_map(|list| list.children());
    let has_failed_check =
        |path: &&ZnodePath| tree.checked(path).is_some_and(|(_, it, _)| it.has_failed_check());

    let mut unhealthy = BTreeSet::new();
    unhealthy.extend(tree.unhealthy().map(|(instance, _)| instance));
    unhealthy.extend(entries.filter(has_failed_check).cloned());

    let mut by_service: BTreeMap<String, usize> = BTreeMap::new();
    for instance in unhealthy.iter().filter(|instance| cluster.is_visible(instance)) {
        let service = service_at(tree, instance.parent_str().unwrap_or_default());
        *by_service.entry(service).or_default() += 1;
    }

    let details =
        by_service.into_iter().map(|(name, count)| (name.clone(), format!("{name} ({count})")));
    let summary = "services with instances that fail their health checks";
    let remedy = "check these instances: `roost services --troubled` lists their services";
    about_services(Urgency::Warning, "unhealthy", summary, map_of(details), remedy)
}

/// Reports services that Curator's consumers cannot read. `by_default` is as in
/// [`Tree::client_view`].
pub fn check_curator_view(cluster: &Cluster<'_>, by_default: bool) -> Option<Finding> {
    let tree = cluster.tree;
    let lists = tree.services().occupied().flat_map(|(_, _, lists)| lists.iter());
    let names = lists
        .filter(|list| tree.needs_curator_view(list.as_str(), by_default))
        .filter(|list| cluster.is_visible(list) && !tree.is_copy(list.as_str()))
        .map(|list| service_at(tree, list.as_str()));
    let details = map_of(names.map(|name| (name.clone(), name)));

    let summary = "services in which Curator, Spring Cloud and Dubbo 3 consumers fail, because they \
         find a folder such as providers among the instances";
    let remedy = "show them the instances of other clients instead of that folder: `roost policy set \
         curator all '{\"pattern\":\"/**\"}' --reason 'Curator reads all services'`";
    about_services(Urgency::Warning, "curator_view", summary, details, remedy)
}

fn check_quotas(cluster: &Cluster<'_>) -> Option<Finding> {
    let exceeded = cluster.tree.quotas().filter(|(_, quota)| quota.is_exceeded());
    let exceeded = exceeded.filter(|(path, _)| cluster.is_visible(path));
    let paths: Vec<String> = exceeded.map(|(path, _)| path.to_string()).collect();
    let remedy =
        "delete unused znodes under these paths, or raise the quota with zkCli's `setquota`";
    about(Urgency::Warning, "quota", "paths that exceed their quota", &paths, remedy)
}

/// Reports znodes whose data or child list is close to the size limit.
fn check_sizes(cluster: &Cluster<'_>) -> Vec<Finding> {
    // An operator raises the limit on data together with the limit on ZooKeeper requests.
    let frame_limits = cluster
        .reported_facts()
        .filter_map(|(_, facts)| facts.settings.get("zk.frame_bytes_max")?.parse().ok());
    let configured_bytes = frame_limits.min().unwrap_or(0).max(DATA_BYTES_MAX);

    let mut large = Vec::new();
    let mut wide = Vec::new();
    for (path, znode) in cluster.tree.large_znodes() {
        let parent = path.parent_str().unwrap_or("/");
        let bytes_max = cluster.tree.data_bytes_max(parent).min(configured_bytes);
        if znode.data_len() * 100 >= bytes_max * NEAR_PERCENT && cluster.is_visible(path) {
            large.push(path.to_string());
        }

        let bytes = |child: &ZnodePath| child.name().len() + NAME_EXTRA_BYTES;
        if znode.has_many_children()
            && znode.children().map(bytes).sum::<usize>() * 100
                >= ZK_FRAME_BYTES_DEFAULT * NEAR_PERCENT
            && cluster.is_visible(path)
        {
            wide.push(path.to_string());
        }
    }

    let summary = "znodes close to the data size limit";
    let remedy = "split the data across several znodes, or raise zk.frame_bytes_max if ZooKeeper \
         clients write it: writes above the limit are rejected";
    let large = about(Urgency::Warning, "large_znode", summary, &large, remedy);

    let summary =
        "znodes with so many children that ZooKeeper clients will soon be unable to list them";
    let remedy = "delete unused children, or raise jute.maxbuffer in the clients";
    let wide = about(Urgency::Warning, "many_children", summary, &wide, remedy);
    large.into_iter().chain(wide).collect()
}

/// Reports long-lived tokens that expire soon, after which their clients will be rejected.
fn check_tokens(cluster: &Cluster<'_>) -> Option<Finding> {
    let tree = cluster.tree;
    let expiring = tree.access().tokens().filter_map(|(id, token)| {
        let left_ms = token.expires_at_ms.checked_sub(cluster.now_ms)?;
        // Measure the lifetime from the last extension. An etcd client's token can be old, but it
        // is only ever extended by a few minutes.
        let extended_ms = tree.get(&format!("{TOKENS}/{id}"))?.stat().mtime_ms;
        let is_long_lived = token.expires_at_ms.saturating_sub(extended_ms) >= LONG_LIVED_TOKEN_MS;
        (left_ms <= TOKEN_EXPIRY_WARNING_MS && is_long_lived).then_some((left_ms, &token.user, id))
    });
    let mut expiring: Vec<(u64, &String, &str)> = expiring.collect();
    expiring.sort_unstable();

    // Only administrators may see user names and token IDs.
    let is_admin = tree.may(cluster.authority, "/", Right::Administer);
    let describe = |(left_ms, user, id): &(u64, &String, &str)| {
        let when = format_time_until(*left_ms as f64 / 1e3);
        if is_admin { format!("{user}'s token {when} ({id})") } else { when }
    };
    let expiring: Vec<String> = expiring.iter().map(describe).collect();

    let remedy = "create a new token with `roost access token USER`, give it to the application, and \
         revoke the old one with `roost access revoke-token ID`";
    about(Urgency::Warning, "tokens", "tokens are expiring", &expiring, remedy)
}

/// Reports a session that has far more registrations than any other.
fn check_registration_counts(cluster: &Cluster<'_>) -> Option<Finding> {
    let tree = cluster.tree;

    // Find the largest session, and the size of the runner-up.
    let mut session = SessionId::NONE;
    let mut count = 0;
    let mut runner_up = 0;
    for (id, candidate) in tree.sessions() {
        let ephemerals = candidate.num_ephemerals();
        if ephemerals > count {
            runner_up = count;
            count = ephemerals;
            session = id;
        } else {
            runner_up = runner_up.max(ephemerals);
        }
    }
    if count < REGISTRATIONS_NOTICE || count < runner_up.saturating_mul(OUTLIER_FACTOR) {
        return None;
    }

    let example = tree.ephemerals(session).find(|path| cluster.is_visible(path))?;
    let urgency = if count < REGISTRATIONS_WARNING { Urgency::Notice } else { Urgency::Warning };
    let message = format!(
        "session {session} has registered {count} znodes, such as {example}, while no other \
             session has more than {runner_up}"
    );
    let remedy = format!(
        "if this is unintended, stop the application and remove its registrations: `roost \
             deregister --session {session}`"
    );
    Some(Finding::new(urgency, "many_registrations", message, &remedy))
}

/// Reports a cluster that does not require authentication.
fn check_authentication(tree: &Tree) -> Option<Finding> {
    if tree.access().are_logins_required() {
        return None;
    }

    let message = "the cluster is open: anyone who can reach a node has full access".to_owned();
    let remedy = "create users and require authentication: docs/operations/SECURITY.md";
    Some(Finding::new(Urgency::Notice, "open", message, remedy))
}

/// Reports a missing, stale or incomplete backup.
fn check_backup(cluster: &Cluster<'_>) -> Option<Finding> {
    let (urgency, message) = match cluster.tree.last_backup() {
        None => (Urgency::Notice, "this cluster has not been backed up yet".to_owned()),
        Some(last) => {
            let age_ms = cluster.now_ms.saturating_sub(last.at_ms);
            let hours = age_ms / 3_600_000;
            if age_ms > BACKUP_MS_MAX {
                (Urgency::Warning, format!("the last backup is {hours} hours old"))
            } else if last.plain {
                (
                    Urgency::Notice,
                    "the last backup is a plain backup: it does not include users, passwords \
                         or sessions"
                        .to_owned(),
                )
            } else {
                return None;
            }
        }
    };

    let remedy = "run `sudo roost backup /var/backups/roost` every night on a node's machine, where root \
         needs no credentials. Store the files on another machine";
    Some(Finding::new(urgency, "backup", message, remedy))
}
