//! Checks the links to other sites, and reports the services that depend on them.

use std::collections::BTreeMap;

use super::{Cluster, Finding, Urgency, about, about_services, format_time_ago};
use crate::api::{LinkState, LinkedSite, Sites, full_name};
use crate::policy::Kind;
use crate::sites;

pub(super) fn examine(cluster: &Cluster<'_>) -> Vec<Finding> {
    if sites::links(cluster.tree).next().is_none() {
        return Vec::new();
    }

    let summary = sites::summarize(cluster.tree, cluster.now_ms);
    let findings = [
        check_unreachable(cluster, &summary),
        check_defects(&summary),
        check_failovers(cluster, &summary),
        check_evacuations(&summary),
        check_overlaps(cluster, &summary),
        check_exports(cluster),
        check_omissions(cluster),
    ];
    findings.into_iter().flatten().collect()
}

fn check_unreachable(cluster: &Cluster<'_>, summary: &Sites) -> Option<Finding> {
    let describe = |link: &LinkedSite| match link.age_ms {
        Some(age_ms) => {
            let when = format_time_ago(cluster.now_ms, cluster.now_ms.saturating_sub(age_ms));
            format!("{} (last response {when})", link.name)
        }
        None => format!("{} (not connected yet)", link.name),
    };
    let is_silent =
        |link: &&LinkedSite| matches!(link.state, LinkState::Connecting | LinkState::Unreachable);
    let names: Vec<String> = summary.links.iter().filter(is_silent).map(describe).collect();

    let summary = "unreachable sites, whose instances may be out of date here";
    let remedy = "`roost sites` shows the last error. Check the network and the other site's quorum. \
                  If the site is down, stop using its instances with `roost site evacuate SITE \
                  --reason TEXT`";
    about(Urgency::Warning, "site_unreachable", summary, &names, remedy)
}

fn check_defects(summary: &Sites) -> Option<Finding> {
    let describe = |link: &LinkedSite| Some(format!("{} ({})", link.name, link.error.as_ref()?));
    let names: Vec<String> = summary.links.iter().filter_map(describe).collect();

    let remedy = "check that each site can reach the HTTP ports of the other, and that each node's \
                  CA file matches its certificate: docs/operations/SITES.md#maintain-a-link";
    about(Urgency::Warning, "site_link", "links that only partly work", &names, remedy)
}

fn check_failovers(cluster: &Cluster<'_>, summary: &Sites) -> Option<Finding> {
    let mut sources: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for link in &summary.links {
        for failover in &link.failovers {
            if is_service_visible(cluster, &failover.namespace, &failover.service) {
                let source = format!("{} from {}", failover.instances, link.name);
                let name = full_name(&failover.namespace, &failover.service);
                sources.entry(name).or_default().push(source);
            }
        }
    }

    let describe = |(name, sources): (String, Vec<String>)| {
        let detail = format!("{name} ({})", sources.join(", "));
        (name, detail)
    };
    let details = sources.into_iter().map(describe).collect();

    let summary = "services that use instances of other sites";
    let remedy = "this is expected for a service that only runs elsewhere. Otherwise, start local \
                  instances: traffic then returns by itself";
    about_services(Urgency::Notice, "site_failover", summary, details, remedy)
}

fn check_evacuations(summary: &Sites) -> Option<Finding> {
    let started = summary.evacuations.iter();
    let names: Vec<String> =
        started.map(|it| format!("{} (by {}: {})", it.site, it.set_by, it.reason)).collect();

    let remedy = "when the site can take traffic again, run `roost site resume SITE --reason TEXT`";
    about(Urgency::Warning, "site_evacuated", "evacuated sites", &names, remedy)
}

/// Reports services that have the same address in two sites, which suggests overlapping networks.
fn check_overlaps(cluster: &Cluster<'_>, summary: &Sites) -> Option<Finding> {
    let mut details = BTreeMap::new();
    for link in &summary.links {
        for (namespace, service, address) in sites::overlaps(cluster.tree, &link.name) {
            if is_service_visible(cluster, &namespace, &service) {
                let name = full_name(&namespace, &service);
                details
                    .insert(name.clone(), format!("{name} ({address} is also in {})", link.name));
            }
        }
    }

    let summary = "services with the same address in two sites";
    let remedy = "such remote instances are never used for failover. Give the sites separate networks, \
                  or register each instance in only one site";
    about_services(Urgency::Warning, "site_overlap", summary, details, remedy)
}

fn check_exports(cluster: &Cluster<'_>) -> Option<Finding> {
    if !cluster.tree.policies().has_none(Kind::Export) {
        return None;
    }

    let message = "this site is linked but exports nothing".to_owned();
    let remedy = "if other sites should fail over to this one, set an `export` policy: docs/operations/SITES.md";
    Some(Finding::new(Urgency::Notice, "site_exports", message, remedy))
}

fn check_omissions(cluster: &Cluster<'_>) -> Option<Finding> {
    let omissions = sites::omissions(cluster.tree, cluster.authority);
    let messages: Vec<String> = omissions.into_iter().map(|omission| omission.message).collect();

    let summary = "not shared between sites";
    let remedy = "`roost sites` lists every cause. If a service should stay in its site, give it an \
                  `export` policy with \"mode\":\"off\" there";
    about(Urgency::Warning, "site_omissions", summary, &messages, remedy)
}

fn is_service_visible(cluster: &Cluster<'_>, namespace: &str, service: &str) -> bool {
    let mut lists = cluster.tree.services().lists(namespace, service).iter();
    lists.all(|list| cluster.is_visible(list))
}
