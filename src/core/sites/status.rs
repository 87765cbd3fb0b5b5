//! Summarizes the links and evacuations for operators.

use std::collections::BTreeSet;

use super::failover::{ServiceId, failover_instances, remote_instances};
use super::outlook::ServiceOutlook;
use super::records::{EVACUATIONS, SiteLink, copy_roots, evacuation, links, own_name, read};
use super::serving::host_port;
use super::topology::Topology;
use crate::api::{ActiveFailover, EvacuationReport, LinkState, LinkedSite, SiteEvacuation, Sites};
use crate::tree::{Lists, Tree};
use crate::types::ZnodePath;

/// Describes this site's links as far as the tree knows them. The age of a reachable site and the
/// errors of requests are not replicated, so they are left out. Takes O(local entries of the
/// imported services).
pub fn summarize(tree: &Tree, wall_ms: u64) -> Sites {
    let site = own_name(tree).map(str::to_owned);
    let links: Vec<LinkedSite> = links(tree).map(|link| describe(tree, link, wall_ms)).collect();

    let records = tree.get(EVACUATIONS).into_iter().flat_map(|records| records.children());
    let evacuations = records.filter_map(|path| {
        let (_, record) = evacuation(tree, path.name())?;
        let reports = tree.get(path.as_str())?.children();
        let reports: Vec<EvacuationReport> =
            reports.filter_map(|report| read(tree, report.as_str())).collect();

        // Only a site's own evacuation travels to the other sites.
        let mut pending: Vec<String> = site.iter().cloned().collect();
        if site.as_deref() == Some(path.name()) {
            let linked = links.iter().filter(|link| link.state != LinkState::Unlinking);
            pending.extend(linked.map(|link| link.name.clone()));
        }
        pending.retain(|site| reports.iter().all(|report| report.site != *site));

        let site = path.name().to_owned();
        Some(SiteEvacuation {
            site,
            set_by: record.set_by,
            reason: record.reason,
            reports,
            pending,
        })
    });
    let evacuations = evacuations.collect();

    Sites { site, links, evacuations, omissions: Vec::new(), zxid: tree.zxid().0 }
}

fn describe(tree: &Tree, link: SiteLink, wall_ms: u64) -> LinkedSite {
    let name = link.address.name.as_str();
    let mut site = LinkedSite {
        name: name.to_owned(),
        state: link.state,
        age_ms: link.last_contact_ms.map(|contact_ms| wall_ms.saturating_sub(contact_ms)),
        error: link.defect(),
        addresses: link.address.urls.clone(),
        evacuated: link.evacuation.is_some() || evacuation(tree, name).is_some(),
        ..LinkedSite::default()
    };

    for (id, copies) in copied_services(tree, name) {
        let lists = copies.iter().filter_map(|list| tree.services().list(list.as_str()));
        site.instances += lists.map(|list| list.entries as u64).sum::<u64>();

        let listed = failover_instances(tree, &id);
        let instances = listed.values().filter(|site| **site == name).count() as u64;
        if instances > 0 {
            let (namespace, service) = id;
            site.failovers.push(ActiveFailover { namespace, service, instances });
        }
    }

    site
}

/// Returns the services that have an instance at the same address in this site and in `site`. Each
/// comes as its namespace, its name and one such address. Parses all copies.
pub fn overlaps(tree: &Tree, site: &str) -> Vec<(String, String, String)> {
    let topology = Topology::read(tree, tree.time().cluster_ms);
    let overlapping = copied_services(tree, site).filter_map(|(id, _)| {
        let local = ServiceOutlook::new(tree, &topology, &id, &BTreeSet::new()).local_addresses;
        let mut remote = remote_instances(tree, &id, site).into_iter();
        let address = remote.find(|it| local.contains(&host_port(&it.instance)))?.instance.addr();
        Some((id.0, id.1, address))
    });
    overlapping.collect()
}

/// Iterates over the services that have copies from `site`, each with the lists of those copies.
fn copied_services<'a>(
    tree: &'a Tree,
    site: &'a str,
) -> impl Iterator<Item = (ServiceId, Lists<'a>)> {
    copy_roots(tree, site).flat_map(move |root| {
        let (namespace, _) = root.name().rsplit_once('@').unwrap_or_default();
        let services = tree.services().named(root.name(), "", "");
        services.map(move |(name, lists)| ((namespace.to_owned(), name.to_owned()), lists))
    })
}

/// Explains to a client why it cannot change the znode at `path`, which is imported from `site`.
pub fn imported_message(path: &ZnodePath, site: &str) -> String {
    format!(
        "{path} is imported from the site {site}, and can only be changed there. To stop using it \
         here, set an override"
    )
}
