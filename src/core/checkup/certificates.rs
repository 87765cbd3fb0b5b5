//! Checks for certificates that clients or other nodes reject, or will soon reject.

use super::{
    Certificate, Cluster, Facts, Finding, Urgency, about_nodes, describe_mismatch,
    format_time_until,
};
use crate::types::NodeId;

const DAY_S: f64 = 86_400.0;
/// How many days before expiry a certificate is reported.
const EXPIRY_WARNING_DAYS: f64 = 30.0;
const EXPIRY_CRITICAL_DAYS: f64 = 3.0;
const REMEDY: &str = "issue a certificate with the correct names from the CA that all clients and nodes trust, \
     and replace the file: docs/operations/SECURITY.md";

pub(super) fn examine(cluster: &Cluster<'_>) -> Vec<Finding> {
    let findings = [
        check_expiry(cluster),
        check_unusable_files(cluster),
        check_flaws(cluster),
        check_authorities(cluster),
    ];
    findings.into_iter().flatten().collect()
}

fn certificates<'a>(
    cluster: &'a Cluster<'_>,
) -> impl Iterator<Item = (NodeId, &'a Certificate)> + 'a {
    cluster.reported_facts().filter_map(|(node, facts)| Some((node, facts.certificate.as_ref()?)))
}

/// Reports certificates that have expired or are about to.
fn check_expiry(cluster: &Cluster<'_>) -> Option<Finding> {
    let now_s = cluster.now_ms as f64 / 1e3;
    let left_days = |(node, facts): (NodeId, &Facts)| {
        let expires_s = facts.gauge("roost_tls_certificate_expires_seconds")?;
        Some((node, (expires_s - now_s) / DAY_S)).filter(|(_, days)| *days <= EXPIRY_WARNING_DAYS)
    };
    let soon: Vec<(NodeId, f64)> = cluster.reported_facts().filter_map(left_days).collect();

    let is_urgent = soon.iter().any(|(_, days)| *days <= EXPIRY_CRITICAL_DAYS);
    let urgency = if is_urgent { Urgency::Critical } else { Urgency::Warning };

    let nodes = soon.into_iter().map(|(node, days)| {
        if days > 0.0 {
            (node, format!("node {node} {}", format_time_until(days * DAY_S)))
        } else {
            (node, format!("node {node} (already expired)"))
        }
    });

    let remedy = "replace the certificate files; nodes reload them without a restart: \
         docs/operations/SECURITY.md#replace-certificates-and-secrets";
    about_nodes(urgency, "certificate", "TLS certificates are expiring", nodes, remedy)
}

/// Reports nodes that still use an earlier certificate because their current TLS files are invalid.
fn check_unusable_files(cluster: &Cluster<'_>) -> Option<Finding> {
    // Use the gauge, because version 0.2.0 reports the condition but not the reason.
    let has_unusable_files = |facts: &Facts| facts.gauge("roost_tls_files_unusable") == Some(1.0);
    let affected = cluster.reported_facts().filter(|(_, facts)| has_unusable_files(facts));
    let nodes = affected.map(|(node, facts)| {
        let reason =
            facts.certificate.as_ref().and_then(|certificate| certificate.refused_files.as_deref());
        (node, format!("node {node} ({})", reason.unwrap_or("see its log for the reason")))
    });

    let what = "the TLS files are unusable, so the previous ones stay in use until a restart";
    let remedy = "fix the files before you restart these nodes. Otherwise they will fail to start, or \
         clients and other nodes will reject them. A certificate and its key must be replaced \
         together";
    about_nodes(Urgency::Critical, "certificate_files", what, nodes, remedy)
}

/// Reports certificates that a node's own validation found fault with.
fn check_flaws(cluster: &Cluster<'_>) -> Option<Finding> {
    let flawed = certificates(cluster).filter(|(_, certificate)| !certificate.flaws.is_empty());
    let nodes =
        flawed.map(|(node, cert)| (node, format!("node {node} ({})", cert.flaws.join("; "))));
    let what = "clients or other nodes may reject these certificates";
    about_nodes(Urgency::Warning, "certificate_names", what, nodes, REMEDY)
}

/// Reports certificates that were issued by different CAs.
fn check_authorities(cluster: &Cluster<'_>) -> Option<Finding> {
    let known = certificates(cluster).filter(|(_, certificate)| !certificate.authority.is_empty());
    let (groups, nodes) =
        describe_mismatch(known.map(|(node, cert)| (node, cert.authority.clone())))?;
    let message = format!(
        "the node certificates were issued by different CAs: {groups}. Clients that trust \
             only one CA will reject the other nodes"
    );
    Some(Finding::new(Urgency::Warning, "certificate_authorities", message, REMEDY).of_nodes(nodes))
}
