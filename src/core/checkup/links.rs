//! Reports the links between running members that do not work.

use std::collections::BTreeMap;

use super::{Cluster, FactsResponse, Finding, Urgency, format_nodes};
use crate::types::{BrokenLink, NodeId};

/// The broken links of each member that is known to be running.
pub type LinkReports = BTreeMap<NodeId, Vec<BrokenLink>>;

const REMEDY: &str = "repair the network between these nodes: check the firewall rules and routes \
    for their peer ports in both directions. See docs/operations/OPERATIONS.md#broken-links";
const SLOW_REMEDY: &str = "the nodes can connect, so find out what delays their packets, such as a \
    saturated link. See docs/operations/OPERATIONS.md#slow-networks";
const CERTIFICATE_REMEDY: &str = "the nodes can connect, but reject a certificate: renew or correct \
    it, and check their clocks. See docs/operations/SECURITY.md#replace-certificates-and-secrets";

/// Returns the remedy for a connection that has failed for `reason`, if the cause cannot be a
/// firewall or a node that is down.
pub(super) fn specific_remedy(reason: &str) -> Option<&'static str> {
    if reason.to_lowercase().contains("certificate") {
        Some(CERTIFICATE_REMEDY)
    } else {
        reason.contains(BrokenLink::SLOW).then_some(SLOW_REMEDY)
    }
}

pub(super) fn examine(cluster: &Cluster<'_>) -> Vec<Finding> {
    let reports = cluster.members.iter().filter_map(|member| match &member.answer {
        FactsResponse::Facts(facts, _) => Some((member.node, facts.broken_links.clone())),
        FactsResponse::Older => Some((member.node, Vec::new())),
        FactsResponse::Nothing(_) => None,
    });
    check_links(&reports.collect())
}

/// Returns one finding for each pair of nodes that has a broken link in either direction.
fn check_links(reports: &LinkReports) -> Vec<Finding> {
    let mut pairs: BTreeMap<[NodeId; 2], Vec<String>> = BTreeMap::new();
    for (from, link) in between_running_nodes(reports) {
        let pair = [from.min(link.to), from.max(link.to)];
        pairs.entry(pair).or_default().push(describe_link(from, link));
    }

    let to_finding = |(pair, directions): ([NodeId; 2], Vec<String>)| {
        let message = directions.join("; ");
        let remedy = specific_remedy(&message).unwrap_or(REMEDY);
        Finding::new(Urgency::Warning, "broken_link", message, remedy).of_nodes(pair.to_vec())
    };
    pairs.into_iter().map(to_finding).collect()
}

/// Returns the broken links, each with the node that reported it. It leaves out the links to a node
/// that may simply be down.
pub fn between_running_nodes(reports: &LinkReports) -> impl Iterator<Item = (NodeId, &BrokenLink)> {
    let all = reports.iter().flat_map(|(from, links)| links.iter().map(|link| (*from, link)));
    all.filter(|(_, link)| reports.contains_key(&link.to))
}

/// Describes a broken link of the node `from`, and what that node does about it.
pub fn describe_link(from: NodeId, link: &BrokenLink) -> String {
    let BrokenLink { to, reason, relays } = link;
    let detour = match relays.as_deref() {
        None => "has no detour".to_owned(),
        Some([]) => format!("uses connections that node {to} opens"),
        Some(relays) => format!("is relayed by {}", format_nodes(relays)),
    };
    format!("node {from} cannot reach node {to} ({reason}), and {detour}")
}

/// Corrects `findings` with `reports` that were fetched from each member directly. The node that
/// ran the checkup takes a member for down if no route leads there, even if that member is running.
pub fn correct_for_running_nodes(findings: &mut Vec<Finding>, reports: &LinkReports) {
    let is_cut_off = |node: &NodeId| between_running_nodes(reports).any(|(_, it)| it.to == *node);
    let mut has_corrected = false;

    for finding in findings.iter_mut().filter(|finding| finding.code == "node_down") {
        if let Some(node) = finding.nodes.first().filter(|node| is_cut_off(node)) {
            finding.message = finding.message.replacen(
                &format!("node {node} is not responding"),
                &format!("node {node} is running, but cannot be reached at its peer address"),
                1,
            );
            let remedy = specific_remedy(&finding.message).unwrap_or(
                "do not replace the node: fix the reported cause, or repair the network. See \
                 docs/operations/OPERATIONS.md#broken-links",
            );
            finding.remedy = remedy.to_owned();
            has_corrected = true;
        }
    }

    if has_corrected {
        findings.retain(|finding| finding.code != "broken_link");
        findings.extend(check_links(reports));
        findings.sort_by_key(|finding| finding.urgency);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(to: NodeId, relays: Option<&[NodeId]>) -> BrokenLink {
        BrokenLink::new(to, "no response".to_owned(), relays.map(<[NodeId]>::to_vec))
    }

    #[test]
    fn each_direction_is_named_with_its_detour_and_a_dead_node_is_left_out() {
        let reports = LinkReports::from([
            (1, vec![link(3, Some(&[2, 4])), link(5, None)]),
            (2, vec![link(4, Some(&[]))]),
            (3, vec![link(1, None)]),
            (4, Vec::new()),
        ]);

        let findings = check_links(&reports);
        assert_eq!(
            findings.iter().map(|finding| finding.message.as_str()).collect::<Vec<_>>(),
            [
                "node 1 cannot reach node 3 (no response), and is relayed by nodes 2 and 4; node 3 \
                 cannot reach node 1 (no response), and has no detour",
                "node 2 cannot reach node 4 (no response), and uses connections that node 4 opens"
            ]
        );
        assert_eq!(findings[0].nodes, [1, 3]);
    }

    #[test]
    fn the_firewall_is_not_blamed_for_a_slow_link_or_a_certificate() {
        for (reason, remedy) in [
            ("no response", REMEDY),
            ("the link is slow: a round trip takes 900 ms", SLOW_REMEDY),
            (
                "TLS with b:1 failed: invalid peer certificate: certificate expired",
                CERTIFICATE_REMEDY,
            ),
            ("received fatal alert: CertificateExpired", CERTIFICATE_REMEDY),
        ] {
            let link = BrokenLink::new(2, reason.to_owned(), None);
            let reports = LinkReports::from([(1, vec![link]), (2, Vec::new())]);
            assert_eq!(check_links(&reports)[0].remedy, remedy, "{reason}");
        }
    }

    #[test]
    fn a_running_node_is_not_reported_as_down() {
        let down = |node| {
            let message = format!("node {node} is not responding: the request timed out");
            Finding::new(Urgency::Critical, "node_down", message, "replace it").of_nodes(vec![node])
        };
        let mut findings = vec![down(2), down(3)];
        let reports = LinkReports::from([(1, vec![link(2, None), link(3, None)]), (2, Vec::new())]);
        correct_for_running_nodes(&mut findings, &reports);

        assert!(findings[0].message.starts_with("node 2 is running, but"), "{findings:#?}");
        assert_eq!(findings[1], down(3));
        assert_eq!((findings.len(), &findings[2].nodes[..]), (3, &[1, 2][..]));
    }
}
