//! Checks for clients that are rejected, generate excessive load, or risk losing their locks.
//!
//! A rejected client cannot register, so it looks dead and operators tend to blame the network.

use std::collections::BTreeMap;

use super::{
    BusyClient, Cluster, Finding, RejectedClient, Urgency, about, format_time_ago,
    format_time_until, redact_request,
};
use crate::access::Block;
use crate::api::{ClientLoad, HeaviestClients};
use crate::types::ZnodePath;

/// The reason for rejecting a ZooKeeper client whose last seen zxid is from another cluster. Nodes
/// report it to each other, so the wording must not change.
pub const CLIENT_IS_AHEAD: &str = "the client has seen a zxid that this cluster has not reached";

/// A client that takes this percentage of a thread's time is reported.
const HEAVY_WORK_PERCENT: u64 = 80;
/// So is one that takes this percentage, and has had to wait [`THROTTLED_WAITS`] times.
const THROTTLED_WORK_PERCENT: u64 = 5;
const THROTTLED_WAITS: u64 = 100;

/// The session timeout that a lock holder needs, as a multiple of `raft.election_ms_max`. Replacing
/// a leader takes up to one and a half times that setting, and a ZooKeeper client waits only a
/// third of its timeout for the response to a heartbeat.
const LOCK_TIMEOUT_LEASES: u64 = 5;

pub(super) fn examine(cluster: &Cluster<'_>) -> Vec<Finding> {
    let (ahead, rejected): (Vec<_>, Vec<_>) =
        rejected_clients(cluster).into_iter().partition(|client| client.why == CLIENT_IS_AHEAD);
    let (displaced, rejected): (Vec<_>, Vec<_>) =
        rejected.into_iter().partition(|client| client.contested_path().is_some());

    let findings = [
        check_rejected_clients(cluster, &rejected),
        check_clients_ahead(cluster, &ahead),
        check_address_conflicts(cluster, &displaced),
        check_blocks(cluster),
        check_busy_clients(cluster),
        check_published_addresses(cluster),
        check_short_sessions(cluster),
    ];
    findings.into_iter().flatten().collect()
}

/// Reports the ZooKeeper clients of an earlier cluster, which never stop trying to reconnect.
fn check_clients_ahead(cluster: &Cluster<'_>, clients: &[RejectedClient]) -> Option<Finding> {
    let describe = |client: &RejectedClient| {
        format!("{} ({})", client.address, format_time_ago(cluster.now_ms, client.last_ms))
    };
    let descriptions: Vec<String> = clients.iter().map(describe).collect();

    let what = "ZooKeeper clients are being rejected because they have seen a higher zxid than \
                this cluster has reached";
    let remedy = "restart the applications at these addresses. They were connected to another \
                  cluster, or to this one before it was rebuilt";
    about(Urgency::Warning, "clients_ahead", what, &descriptions, remedy)
}

/// Reports the processes that are not listed because another one has registered the same address.
fn check_address_conflicts(cluster: &Cluster<'_>, clients: &[RejectedClient]) -> Option<Finding> {
    let descriptions: Vec<String> =
        clients.iter().filter_map(|client| describe_conflict(cluster, client)).collect();

    let what = "several live processes register the same address, and only one of them is listed";
    let remedy = "set `host` in each application to an address at which consumers reach it. Behind \
                  a proxy or NAT, the default can be the same for all of them: \
                  docs/operations/TROUBLESHOOTING.md#an-instance-has-the-wrong-ip-address";
    about(Urgency::Warning, "address_conflict", what, &descriptions, remedy)
}

/// Returns `None` if the contested registration is gone, or may not be revealed.
fn describe_conflict(cluster: &Cluster<'_>, client: &RejectedClient) -> Option<String> {
    let path = ZnodePath::parse(client.contested_path()?).ok()?;
    let owner = cluster.tree.get(path.as_str())?.ephemeral_owner()?;
    if !cluster.is_visible(&path) {
        return None;
    }

    let address = &client.address;
    let when = format_time_ago(cluster.now_ms, client.last_ms);
    Some(format!("{path} (held by session {owner}; a process at {address} waited for it {when})"))
}

/// Reports that `/zookeeper/config` has client addresses, each of which follows a semicolon.
fn check_published_addresses(cluster: &Cluster<'_>) -> Option<Finding> {
    if !cluster.tree.get("/zookeeper/config")?.bytes()?.contains(&b';') {
        return None;
    }

    let message = "Curator clients replace their connection strings with the addresses in \
                   /zookeeper/config. Curator 5.4 then loses its chroot, so two clients can hold \
                   one lock, and clients behind a forwarded port cannot reconnect";
    let remedy = "unless clients rely on these addresses, set zk.publish_addresses = false on \
                  every node: docs/compatibility/ZOOKEEPER.md#members";
    Some(Finding::new(Urgency::Notice, "published_addresses", message.to_owned(), remedy))
}

/// Reports the sessions whose clients may give up a lock while the cluster replaces its leader.
fn check_short_sessions(cluster: &Cluster<'_>) -> Option<Finding> {
    let tree = cluster.tree;
    let leases_ms = cluster
        .reported_facts()
        .filter_map(|(_, facts)| facts.settings.get("raft.election_ms_max")?.parse::<u64>().ok());
    let needed_ms = leases_ms.max()?.saturating_mul(LOCK_TIMEOUT_LEASES);

    // Instances in the textbook layout expire like locks, but are not locks.
    let is_visible_lock = |path: &&ZnodePath| {
        let folder = path.parent_str().unwrap_or_default();
        !tree.layouts().is_textbook_list(folder) && cluster.is_visible(path)
    };

    let mut descriptions = Vec::new();
    for (id, session) in tree.sessions() {
        let timeout_ms = u64::from(session.timeout_ms());
        if timeout_ms < needed_ms
            && let Some(path) = tree.coordination_data(id).find(is_visible_lock)
        {
            descriptions.push(format!("{id} ({timeout_ms} ms, {path})"));
        }
    }

    let what = "sessions that may hold locks are too short to survive a leader failover";
    let remedy = format!(
        "give these clients a session timeout of at least {needed_ms} ms. For ZooKeeper clients \
         such as Vault, set zk.session_timeout_ms_min = {needed_ms} on every node: \
         docs/compatibility/ZOOKEEPER.md#session-timeouts"
    );
    about(Urgency::Notice, "short_sessions", what, &descriptions, &remedy)
}

/// Reports the blocks, because a blocked client looks just like one that has lost its network.
fn check_blocks(cluster: &Cluster<'_>) -> Option<Finding> {
    let describe = |block: &Block| {
        let left_s = block.expires_at_ms.saturating_sub(cluster.now_ms) as f64 / 1e3;
        format!("{} (ends {})", block.target, format_time_until(left_s))
    };
    let blocks: Vec<String> = cluster.tree.access().blocks().iter().map(describe).collect();

    let remedy = "these clients cannot register or send heartbeats. `roost access blocks` shows who \
         blocked them and why, and `roost access unblock CLIENT` lifts a block";
    about(Urgency::Notice, "blocked_clients", "clients are blocked", &blocks, remedy)
}

/// Reports the clients that overload the nodes, heaviest first.
pub fn check_heavy_clients(heaviest: &HeaviestClients) -> Option<Finding> {
    let describe = |client: &ClientLoad| {
        let percent = client.work_percent(heaviest.period_ms);
        let is_throttled = client.waits >= THROTTLED_WAITS && percent >= THROTTLED_WORK_PERCENT;
        if percent < HEAVY_WORK_PERCENT && !is_throttled {
            return None;
        }

        let per_s = client.requests * 1_000 / heaviest.period_ms.max(1);
        let user = client.user.as_ref().map_or(String::new(), |user| format!("user {user} at "));
        let path = client.paths.first().map_or(String::new(), |path| format!(", mostly {path}"));
        let address = &client.address;
        Some(format!("{user}{address} ({percent} % of a core, {per_s} requests per second{path})"))
    };
    let descriptions: Vec<String> = heaviest.clients.iter().filter_map(describe).collect();

    let what = "clients are causing a heavy load";
    let remedy = "check the applications at these addresses. `roost top` shows what they do, and \
         `roost access block ADDRESS` stops one";
    about(Urgency::Warning, "heavy_clients", what, &descriptions, remedy)
}

/// Reports clients that repeat a read request in a tight loop, busiest first.
fn check_busy_clients(cluster: &Cluster<'_>) -> Option<Finding> {
    let mut busy: Vec<&BusyClient> =
        cluster.reported_facts().flat_map(|(_, facts)| &facts.busy).collect();
    busy.sort_by_key(|client| std::cmp::Reverse(client.per_s));

    let describe = |client: &&BusyClient| {
        let BusyClient { address, request, per_s } = client;
        let request = redact_request(cluster.tree, cluster.authority, request);
        format!("{address} ({request}, {per_s} times per second)")
    };
    let descriptions: Vec<String> = busy.iter().map(describe).collect();

    let what = "clients are polling at a high rate";
    let remedy = "check the applications at these addresses: they should watch for changes \
         (docs/guides/HTTP.md#watch-znodes) or poll less often";
    about(Urgency::Notice, "busy_clients", what, &descriptions, remedy)
}

/// Returns the recently rejected clients, most recent first.
fn rejected_clients(cluster: &Cluster<'_>) -> Vec<RejectedClient> {
    // Each node only knows about the clients that connected to it, so merge the reports.
    let mut by_client: BTreeMap<(&str, &str), RejectedClient> = BTreeMap::new();
    for refused in cluster.reported_facts().flat_map(|(_, facts)| &facts.refused) {
        let sum = by_client.entry((&*refused.address, &*refused.why)).or_default();
        *sum = RejectedClient {
            times: sum.times + refused.times,
            last_ms: sum.last_ms.max(refused.last_ms),
            ..refused.clone()
        };
    }

    let mut clients: Vec<RejectedClient> = by_client.into_values().collect();
    clients.sort_by_key(|client| std::cmp::Reverse(client.last_ms));
    clients
}

fn check_rejected_clients(cluster: &Cluster<'_>, clients: &[RejectedClient]) -> Option<Finding> {
    let descriptions: Vec<String> =
        clients.iter().map(|client| describe_rejection(client, cluster.now_ms)).collect();
    let remedy = "fix the cause that is reported for each client. `roost audit` lists the rejected \
         requests, and `roost access show` the users and permissions: docs/operations/SECURITY.md";
    about(Urgency::Warning, "refused_clients", "clients are being rejected", &descriptions, remedy)
}

fn describe_rejection(client: &RejectedClient, now_ms: u64) -> String {
    let RejectedClient { address, why, times, last_ms } = client;
    let when = format_time_ago(now_ms, *last_ms);
    match times {
        1 => format!("{address} ({why}; {when})"),
        _ => format!("{address} ({why}; {times} times, most recently {when})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_named_if_it_fills_a_core_or_is_held_back() {
        let message = |work_us, waits| {
            let client = ClientLoad {
                address: "10.0.0.7".to_owned(),
                user: Some("shop".to_owned()),
                requests: 120,
                paths: vec!["GET /v1/kv/".to_owned()],
                work_us,
                waits,
                ..ClientLoad::default()
            };
            let heaviest =
                HeaviestClients { clients: vec![client], period_ms: 10_000, ..Default::default() };
            check_heavy_clients(&heaviest).map(|finding| finding.message)
        };

        assert_eq!(
            message(9_000_000, 0).unwrap(),
            "clients are causing a heavy load: user shop at 10.0.0.7 (90 % of a core, 12 requests \
             per second, mostly GET /v1/kv/)"
        );
        assert!(message(1_000_000, 500).is_some());
        assert_eq!((message(5_000_000, 0), message(1_000, 500)), (None, None));
    }
}
