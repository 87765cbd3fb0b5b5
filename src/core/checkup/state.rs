//! What the replicated state shows: services without providers, sizes near a limit, and what an operator has not set up yet.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cluster, Finding, Lost, Urgency, about, ago, how_soon};
use crate::access::{Right, TOKENS};
use crate::api::full_name;
use crate::limits::{DATA_BYTES_MAX, ZK_FRAME_BYTES_DEFAULT};
use crate::tree::Tree;
use crate::types::{SessionId, ZnodePath, map_of};

const SERVICES_MAX: usize = 100;
/// From this part, percent, on a size is near its limit.
const NEAR_PERCENT: usize = 80;
/// Bytes of a name in a ZooKeeper reply besides its text.
const NAME_EXTRA_BYTES: usize = 4;
/// After this time a backup is old, ms. So one backup may fail if there is one every night.
const BACKUP_MS_MAX: u64 = 50 * 3_600_000;
/// How long before its end a token has to be replaced, ms.
const TOKEN_MS: u64 = 14 * 86_400_000;
/// Tokens with a shorter life, ms, belong to programs that create new ones themselves.
const TOKEN_LIFE_MS: u64 = 30 * 86_400_000;
/// From how many registrations on a session has conspicuously many.
const REGISTRATIONS: usize = 1_000;
/// From how many on this is a problem.
const REGISTRATIONS_MANY: usize = 20_000;
/// How many times more than any other session it has then.
const TIMES_MORE: usize = 10;

pub(super) fn examine(cluster: &Cluster<'_>) -> Vec<Finding> {
    let tree = cluster.tree;
    let mut findings = lost_providers(cluster);
    findings.extend(suspects(cluster));
    findings.extend(unhealthy(cluster));
    findings.extend(quotas(cluster));
    findings.extend(sizes(cluster));
    findings.extend(tokens(cluster));
    findings.extend(many_registrations(cluster));
    // A node without a cluster has nothing to protect or to save.
    if !cluster.members.is_empty() {
        findings.extend(open(tree));
        findings.extend(backup(cluster));
    }
    findings
}

/// Returns the name of the service whose instances are the children of a path, with its namespace if it has one.
pub fn service_at(tree: &Tree, path: &str) -> String {
    let list = tree.layouts().list_at(path);
    list.map_or_else(|| path.to_owned(), |list| full_name(list.namespace, &list.service))
}

/// What to do first about silent providers while clients are refused.
const REFUSED_FIRST: &str = "some clients are refused, as another finding says, and these providers may be among them: give them a valid \
                             login or certificate, or correct the policy, and they return. Do not end their sessions";

fn are_clients_refused(cluster: &Cluster<'_>) -> bool {
    cluster.answered().any(|(_, facts)| !facts.refused.is_empty())
}

/// Returns a problem of services, by their names, with what the message says about each. `None` if there are none.
pub fn about_services(
    urgency: Urgency,
    code: &str,
    what: &str,
    named: BTreeMap<String, String>,
    remedy: &str,
) -> Option<Finding> {
    let texts: Vec<String> = named.values().cloned().collect();
    let services = named.into_keys().take(SERVICES_MAX).collect();
    about(urgency, code, what, &texts, remedy).map(|finding| finding.of_services(services))
}

/// Services whose providers expired and have not returned. Each node knows those since its start, so the largest number counts.
fn lost_providers(cluster: &Cluster<'_>) -> Vec<Finding> {
    let mut lost: BTreeMap<&str, Lost> = BTreeMap::new();
    for (path, of_node) in cluster.answered().flat_map(|(_, facts)| &facts.lost) {
        let known = lost.entry(path).or_default();
        known.providers = known.providers.max(of_node.providers);
        known.last_ms = known.last_ms.max(of_node.last_ms);
    }
    let (mut gone, mut fewer) = (BTreeMap::new(), BTreeMap::new());
    for (path, Lost { providers, last_ms }) in lost {
        if !ZnodePath::parse(path).is_ok_and(|path| cluster.is_shown(&path)) {
            continue;
        }
        let present = cluster.tree.providers(path, cluster.tree.cluster_ms()).0;
        let when = ago(cluster.now_ms, last_ms);
        let name = service_at(cluster.tree, path);
        let text = format!("{name} ({providers} lost, the last one {when}; {present} left)");
        match present {
            0 => gone.insert(name, text),
            _ => fewer.insert(name, text),
        };
    }
    let remedy = match are_clients_refused(cluster) {
        true => REFUSED_FIRST,
        false => {
            "look for the cause on the hosts of these providers. A provider that ends normally deregisters and is not counted"
        }
    };
    let what = "services whose last provider expired";
    let gone = about_services(Urgency::Critical, "no_providers", what, gone, remedy);
    let what = "services that lost providers which have not returned";
    let fewer = about_services(Urgency::Warning, "lost_providers", what, fewer, remedy);
    gone.into_iter().chain(fewer).collect()
}

/// Services that removal protection keeps whole.
fn suspects(cluster: &Cluster<'_>) -> Option<Finding> {
    let tree = cluster.tree;
    let suspects = tree.suspects_after("").filter_map(|(_, session)| tree.suspect(session));
    let services: BTreeSet<String> = suspects.flat_map(|suspect| suspect.services).collect();
    let is_shown =
        |path: &&String| ZnodePath::parse(path).is_ok_and(|path| cluster.is_shown(&path));
    let shown = services.iter().filter(is_shown);
    let named = shown.map(|path| service_at(tree, path)).map(|name| (name.clone(), name));
    let what =
        "services whose silent providers stay registered, because they would lose too many at once";
    let remedy = match are_clients_refused(cluster) {
        true => REFUSED_FIRST,
        false => {
            "if the providers live, look at the network between them and the nodes. If all of them are dead, end their sessions: \
                  `roost protection ls` names them, and `roost protection confirm --all --reason 'the hosts are down'` ends them"
        }
    };
    about_services(Urgency::Warning, "suspects", what, map_of(named), remedy)
}

fn unhealthy(cluster: &Cluster<'_>) -> Option<Finding> {
    let tree = cluster.tree;
    let mut by_service: BTreeMap<String, usize> = BTreeMap::new();
    for (instance, _) in tree.unhealthy().filter(|(instance, _)| cluster.is_shown(instance)) {
        let service = service_at(tree, instance.parent_str().unwrap_or_default());
        *by_service.entry(service).or_default() += 1;
    }
    let named =
        by_service.into_iter().map(|(name, count)| (name.clone(), format!("{name} ({count})")));
    let what = "services with instances that fail their health probes";
    let remedy = "look at these instances: `roost services --troubled` lists their services";
    about_services(Urgency::Warning, "unhealthy", what, map_of(named), remedy)
}

fn quotas(cluster: &Cluster<'_>) -> Option<Finding> {
    let exceeded = cluster.tree.quotas().filter(|(_, quota)| quota.is_exceeded());
    let exceeded = exceeded.filter(|(path, _)| cluster.is_shown(path));
    let paths: Vec<String> = exceeded.map(|(path, _)| path.to_string()).collect();
    let remedy = "delete what is not needed there, or raise the quota with zkCli's `setquota`";
    about(Urgency::Warning, "quota", "paths that exceed their quota", &paths, remedy)
}

fn sizes(cluster: &Cluster<'_>) -> Vec<Finding> {
    let (mut large, mut long) = (Vec::new(), Vec::new());
    for (path, znode) in cluster.tree.subtree("/") {
        let bytes = znode.data_len();
        if bytes * 100 >= DATA_BYTES_MAX * NEAR_PERCENT && cluster.is_shown(path) {
            large.push(path.to_string());
        }
        // Shorter lists cannot be that large, so most znodes cost nothing.
        let is_long = znode.num_children() >= ZK_FRAME_BYTES_DEFAULT / 1_024;
        let bytes = |child: &ZnodePath| child.name().len() + NAME_EXTRA_BYTES;
        if is_long
            && znode.children().map(bytes).sum::<usize>() * 100
                >= ZK_FRAME_BYTES_DEFAULT * NEAR_PERCENT
            && cluster.is_shown(path)
        {
            long.push(path.to_string());
        }
    }
    let what = "znodes with nearly as much data as is allowed";
    let remedy = "split the data over several znodes: larger ones are refused";
    let large = about(Urgency::Warning, "large_znode", what, &large, remedy);
    let what = "znodes with so many children that ZooKeeper clients soon cannot list them";
    let remedy = "delete children that nobody needs, or raise jute.maxbuffer in the clients";
    let long = about(Urgency::Warning, "many_children", what, &long, remedy);
    large.into_iter().chain(long).collect()
}

/// Tokens that end soon. Their programs are refused then.
fn tokens(cluster: &Cluster<'_>) -> Option<Finding> {
    let tree = cluster.tree;
    let ends = tree.access().tokens().filter_map(|(id, token)| {
        let left_ms = token.expires_at_ms.checked_sub(cluster.now_ms)?;
        // The tokens of etcd clients can be old, but are only ever extended by a few minutes.
        let extended_ms = tree.get(&format!("{TOKENS}/{id}"))?.stat().mtime_ms;
        let is_long = token.expires_at_ms.saturating_sub(extended_ms) >= TOKEN_LIFE_MS;
        (left_ms <= TOKEN_MS && is_long).then_some((left_ms, &token.user, id))
    });
    let mut ends: Vec<(u64, &String, &str)> = ends.collect();
    ends.sort_unstable();
    // Only administrators may know the users.
    let may_know = tree.may(cluster.authority, "/", Right::Administer);
    let one = |(left_ms, user, id): &(u64, &String, &str)| {
        let when = how_soon(*left_ms as f64 / 1e3);
        if may_know { format!("that of {user} {when} ({id})") } else { when }
    };
    let ends: Vec<String> = ends.iter().map(one).collect();
    let remedy = "create a new token with `roost access token USER`, give it to the program, and revoke the old one with \
                  `roost access revoke-token ID`";
    about(Urgency::Warning, "tokens", "tokens end", &ends, remedy)
}

/// A session that has registered far more than all others.
fn many_registrations(cluster: &Cluster<'_>) -> Option<Finding> {
    let tree = cluster.tree;
    let (mut most, mut next): ((usize, SessionId), usize) = ((0, SessionId::NONE), 0);
    for (id, session) in tree.sessions() {
        let count = session.num_ephemerals();
        if count > most.0 {
            (next, most) = (most.0, (count, id));
        } else {
            next = next.max(count);
        }
    }
    let (count, session) = most;
    if count < REGISTRATIONS || count < next.saturating_mul(TIMES_MORE) {
        return None;
    }
    let example = tree.ephemerals(session).find(|path| cluster.is_shown(path))?;
    let urgency = if count < REGISTRATIONS_MANY { Urgency::Notice } else { Urgency::Warning };
    let message = format!(
        "session {session} has registered {count} znodes, such as {example}, and no other session more than {next}"
    );
    let remedy = format!(
        "if this is a mistake, stop its program, and remove them: `roost deregister --session {session}`"
    );
    Some(Finding::new(urgency, "many_registrations", message, &remedy))
}

fn open(tree: &Tree) -> Option<Finding> {
    let message = "the cluster is open: everybody who reaches a node may do everything".to_owned();
    let remedy = "create users and require logins: docs/SECURITY.md";
    (!tree.access().are_logins_required())
        .then(|| Finding::new(Urgency::Notice, "open", message, remedy))
}

fn backup(cluster: &Cluster<'_>) -> Option<Finding> {
    let (urgency, message) = match cluster.tree.last_backup() {
        None => (Urgency::Notice, "this cluster has no backup of its own yet".to_owned()),
        Some(last) => {
            let age_ms = cluster.now_ms.saturating_sub(last.at_ms);
            let hours = age_ms / 3_600_000;
            match (age_ms > BACKUP_MS_MAX, last.plain) {
                (true, _) => (Urgency::Warning, format!("the last backup is {hours} hours old")),
                (false, true) => (
                    Urgency::Notice,
                    "the last backup is plain: it lacks users, passwords and sessions".to_owned(),
                ),
                (false, false) => return None,
            }
        }
    };
    let remedy = "run `sudo roost backup /var/backups/roost` every night on the machine of a node, where root needs no login. Keep the files \
                  on another machine";
    Some(Finding::new(urgency, "backup", message, remedy))
}
