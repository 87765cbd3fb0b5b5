//! Alert coverage for findings, so that operators learn about problems without running
//! `roost doctor`.

/// The finding codes that have no dedicated metric. The leader counts them in `roost_problems`,
/// which has an alert.
pub const COUNTED: &[&str] = &[
    "address_conflict",
    "catching_up",
    "certificate_authorities",
    "certificate_names",
    "clients_ahead",
    "clocks",
    "curator_view",
    "disk_room",
    "diverged",
    "large_znode",
    "many_children",
    "many_registrations",
    "mirror_stale",
    "node_failed",
    "node_unready",
    "old_passwords",
    "other_cluster",
    "other_history",
    "overloaded",
    "refused_clients",
    "settings",
    "site_link",
    "site_omissions",
    "site_overlap",
    "slow_network",
    "small_node",
    "takeover",
    "tokens",
    "two_leaders",
    "webhook",
    "zone_majority",
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::COUNTED;

    const RULES: &str = include_str!("../../../config/monitoring/prometheus-rules.yml");
    const SOURCES: [&str; 16] = [
        include_str!("../../cluster/node/membership/automatic/advice.rs"),
        include_str!("../../protocols/services/incidents/outage.rs"),
        include_str!("../../protocols/services/incidents/unknown.rs"),
        include_str!("certificates.rs"),
        include_str!("clients.rs"),
        include_str!("exposure.rs"),
        include_str!("links.rs"),
        include_str!("members.rs"),
        include_str!("mirrors.rs"),
        include_str!("network.rs"),
        include_str!("old_passwords.rs"),
        include_str!("patterns.rs"),
        include_str!("resources.rs"),
        include_str!("sites.rs"),
        include_str!("state.rs"),
        include_str!("takeover.rs"),
    ];

    /// For every other finding code, either its alert in `config/monitoring/prometheus-rules.yml`
    /// or the reason that it has none.
    const OTHERS: &[(&str, Result<&str, &str>)] = &[
        ("backup", Ok("RoostBackupOld")),
        ("blocked_clients", Err("it is a decision, and it ends by itself")),
        ("broken_link", Ok("RoostLinkBroken")),
        ("busy_clients", Err("many programs can share one address, so it may be no problem")),
        ("certificate", Ok("RoostCertificateExpires")),
        ("certificate_files", Ok("RoostCertificateFilesUnusable")),
        ("copy", Ok("RoostNodeCopied")),
        ("descriptors", Ok("RoostFewFileDescriptors")),
        ("disk", Ok("RoostDiskAlmostFull")),
        ("partial_patterns", Err("a pattern can be meant for one layout")),
        ("exposed_services", Err("it can be intended, as for Dubbo with a password")),
        ("heavy_clients", Err("a heavy client only delays itself, and may be a busy proxy")),
        ("history_store", Err("no data is at risk, and the other members have the histories")),
        ("lag", Ok("RoostNodeLags")),
        ("lost_providers", Ok("RoostServiceLostProviders")),
        ("memory", Ok("RoostMemoryAlmostFull")),
        ("mirror_unknown", Err("the mirror may be running, and has alerts of its own")),
        ("no_providers", Ok("RoostServiceWithoutProviders")),
        ("no_traffic", Ok("RoostServiceWithoutTraffic")),
        ("no_writes", Ok("RoostNoLeader")),
        ("node_down", Ok("RoostNodeDown")),
        ("node_stuck", Ok("RoostNodeStuck")),
        ("open", Err("it is a decision, and nothing has changed")),
        ("published_addresses", Err("it is a decision, and nothing has changed")),
        ("quota", Ok("RoostQuotaExceeded")),
        ("renewals_waiting", Ok("RoostNearLimit")),
        ("sessions", Ok("RoostNearLimit")),
        ("short_sessions", Err("it is a decision, and nothing has changed")),
        ("site_evacuated", Ok("RoostSiteEvacuated")),
        ("site_exports", Err("it is a decision, and nothing has changed")),
        ("site_failover", Ok("RoostSiteFailover")),
        ("site_unreachable", Ok("RoostSiteUnreachable")),
        ("slow_disk", Ok("RoostSlowDisk")),
        ("slow_leader", Err("it is a suggestion, and the leader may have been chosen on purpose")),
        ("snapshot", Ok("RoostSnapshotFails")),
        ("stalled", Ok("RoostNodeStalls")),
        ("state_size", Ok("RoostStateAlmostFull")),
        ("subscriptions", Ok("RoostNearLimit")),
        ("suspects", Ok("RoostProvidersSilent")),
        ("unhealthy", Ok("RoostInstancesUnhealthy")),
        ("unknown_incidents", Err("their notifications have been sent, and remain open")),
        ("unparsable", Err("the service's own clients may use a private format")),
        ("versions", Err("every upgrade causes it, and `roost status` shows its end")),
        ("voters", Err("it is a decision, and nothing has changed")),
        ("watched_paths", Ok("RoostNearLimit")),
        ("writes_waiting", Ok("RoostNearLimit")),
    ];

    /// Returns the string literal at the start of `source`.
    fn leading_string_literal(source: &str) -> Option<&str> {
        source.trim_start().strip_prefix('"')?.split('"').next()
    }

    /// Extracts all finding codes from the source code in `SOURCES`.
    fn codes_in_sources() -> BTreeSet<&'static str> {
        let after =
            |word: &'static str| SOURCES.iter().flat_map(move |source| source.split(word).skip(1));

        // A code appears as the second argument of one of these calls, as a `code` field, or as the
        // first element of a tuple.
        let calls = ["Finding::new(", "about(", "about_nodes(", "about_services("];
        let calls = calls.into_iter().flat_map(after);
        let arguments = calls.filter_map(|rest| leading_string_literal(rest.split_once(',')?.1));
        let others = after("code: ").chain(after("Some((")).filter_map(leading_string_literal);

        arguments.chain(others).collect()
    }

    #[test]
    fn each_problem_has_an_alert_or_a_reason_to_have_none() {
        let others = OTHERS.iter().map(|(code, _)| *code);
        let known: BTreeSet<&str> = COUNTED.iter().copied().chain(others).collect();
        assert_eq!(codes_in_sources(), known, "add new kinds of problems to COUNTED or OTHERS");

        let rules = OTHERS.iter().filter_map(|(_, alert)| alert.ok());
        for rule in rules.chain(["RoostProblem"]) {
            assert!(RULES.contains(&format!("- alert: {rule}\n")), "there is no rule {rule}");
        }
    }
}
