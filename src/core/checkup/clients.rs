//! Checks for rejected clients and for clients that generate excessive load.
//!
//! A rejected client cannot register, so it looks dead and operators tend to blame the network.

use std::collections::BTreeMap;

use super::{BusyClient, Cluster, Finding, RejectedClient, Urgency, about, format_time_ago};

pub(super) fn examine(cluster: &Cluster<'_>) -> Vec<Finding> {
    check_rejected_clients(cluster).into_iter().chain(check_busy_clients(cluster)).collect()
}

/// Reports clients that repeat a read request in a tight loop, busiest first.
fn check_busy_clients(cluster: &Cluster<'_>) -> Option<Finding> {
    let mut busy: Vec<&BusyClient> =
        cluster.reported_facts().flat_map(|(_, facts)| &facts.busy).collect();
    busy.sort_by_key(|client| std::cmp::Reverse(client.per_s));

    let describe = |client: &&BusyClient| {
        let BusyClient { address, request, per_s } = client;
        format!("{address} ({request}, {per_s} times per second)")
    };
    let descriptions: Vec<String> = busy.iter().map(describe).collect();

    let what = "clients are polling at a high rate";
    let remedy = "check the applications at these addresses: they should watch for changes \
         (docs/HTTP.md#watch-znodes) or poll less often";
    about(Urgency::Notice, "busy_clients", what, &descriptions, remedy)
}

/// Reports recently rejected clients, most recent first.
fn check_rejected_clients(cluster: &Cluster<'_>) -> Option<Finding> {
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

    let descriptions: Vec<String> =
        clients.iter().map(|client| describe_rejection(client, cluster.now_ms)).collect();
    let remedy = "fix the reported causes: give each client valid credentials or a valid certificate, \
         grant the missing permissions (docs/SECURITY.md), correct the policy, or free up space. \
         The clients then register again automatically. `roost access show` lists users and permissions, and \
         `roost audit` lists the rejected requests";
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
