use std::collections::{BTreeMap, BTreeSet};

use roost_cluster::node::{HIDDEN_EMPTY_SERVICE, Node, ServiceLoss};
use roost_core::api::{Cause, Condition, Finding, Urgency};
use roost_core::checkup::about_services;
use roost_core::identity::superuser;
use roost_core::tree::Tree;
use roost_core::types::{AclId, map_of};

use super::condition::Fleet;
use super::grouping::ServiceImpact;
use super::overview::OverviewCache;

/// The services without any instance that receives traffic. The key is the service and whoever
/// caused the outage, if known. The value is the number of affected instances.
pub(crate) type Outages = BTreeMap<(String, String), u64>;

/// Returns all outages, hiding the names of services that the client may not see.
///
/// Services whose last provider has expired are excluded, because the checkup detects those from
/// the reports of all nodes. The cost is that of `Fleet::new`.
pub(crate) fn find_outages(
    node: &Node,
    tree: &Tree,
    authority: &[AclId],
    overviews: &OverviewCache,
) -> Outages {
    // Evaluate as the superuser, because even a client that may not read the instances needs to
    // know about an outage.
    let superuser_authority = [superuser()];
    outages_in(&Fleet::new(node, tree, &superuser_authority, overviews), authority)
}

/// Like [`find_outages`], but also returns the services that have lost instances.
pub(crate) fn find_losses_and_outages(
    node: &Node,
    tree: &Tree,
    authority: &[AclId],
    overviews: &OverviewCache,
) -> (Vec<ServiceLoss>, Outages) {
    let superuser_authority = [superuser()];
    let fleet = Fleet::new(node, tree, &superuser_authority, overviews);

    // The fleet's counts are cached, so a scrape does not parse large services again.
    let counts: BTreeMap<(&str, &str), u64> =
        map_of(fleet.services.iter().map(|it| ((&*it.namespace, &*it.name), it.remaining_count())));
    let losses = node.monitoring().losing_services_with(authority, |namespace, name| {
        let cached = counts.get(&(namespace, name)).copied();
        cached.unwrap_or_else(|| tree.count_instances(namespace, name))
    });
    (losses, outages_in(&fleet, authority))
}

fn outages_in(fleet: &Fleet<'_>, authority: &[AclId]) -> Outages {
    let tree = fleet.tree;
    let mut outages = Outages::new();
    for incident in fleet.incidents().into_iter().filter(|incident| incident.down > 0) {
        // Removal protection can hold the registrations of dead providers, in which case nothing
        // has expired.
        let held = incident.instances.iter().filter(|path| tree.get(path.as_str()).is_some());
        let held: BTreeSet<&str> = held.filter_map(|path| path.parent_str()).collect();

        for ServiceImpact { index, instances } in &incident.services {
            let service = &fleet.services[*index];
            let mut lists = tree.services().lists(&service.namespace, &service.name).iter();
            let has_expired = service.providers == 0
                && incident.cause != Cause::Removed
                && !lists.any(|list| held.contains(list.as_str()));
            if service.condition != Condition::Down || has_expired {
                continue;
            }

            let outage = if service.is_visible_to(tree, authority) {
                (service.full_name(), incident.because.set_by.clone().unwrap_or_default())
            } else {
                (HIDDEN_EMPTY_SERVICE.to_owned(), String::new())
            };
            *outages.entry(outage).or_default() += instances;
        }
    }
    outages
}

/// Converts `outages` into a finding for `roost doctor`.
pub(crate) fn outage_finding(outages: Outages) -> Option<Finding> {
    let details = outages.into_iter().map(|((service, _), count)| {
        let text = format!("{service} ({count})");
        (service, text)
    });

    let summary = "services with no instance receiving traffic";
    let remedy = "run `roost incidents` as a user who may read these services, to see the cause and the \
         suggested actions";
    about_services(Urgency::Critical, "no_traffic", summary, map_of(details), remedy)
}

/// Reports the services that have entries, none of which can be parsed. This is only a notice,
/// because their own clients may understand them.
pub(crate) fn unparsable_finding(fleet: &Fleet<'_>) -> Option<Finding> {
    let services =
        fleet.services.iter().filter(|it| it.providers == 0 && it.unparsable_count() > 0);
    let details = services.map(|service| {
        let name = service.full_name();
        let text = format!("{name} ({})", service.unparsable_count());
        (name, text)
    });

    let summary =
        "services that have only unparsable entries, so that their instance lists are empty";
    let remedy = "`roost service get NAME` shows what is wrong with each entry. If the service's own \
         clients read these znodes in a private format, they are not affected";
    about_services(Urgency::Notice, "unparsable", summary, map_of(details), remedy)
}

#[cfg(test)]
mod tests {
    use roost_cluster::node::testing::{apply, path, put, with_session};
    use roost_core::types::{Op, SessionId};

    use super::*;

    #[tokio::test]
    async fn service_has_an_outage_while_its_dead_instances_are_held() {
        let (tree, session) = with_session();
        let mut tree = tree.with_all_features();
        let instance_path = "/services/web/providers/a";
        put(&mut tree, session, instance_path, r#"{"host":"10.0.0.1","port":80}"#);
        let instances =
            vec![(path(instance_path), tree.get(instance_path).unwrap().stat().czxid, None)];
        apply(&mut tree, SessionId::NONE, Op::SetDead { instances, dead: true, term: 1 });

        let node = Node::with_tree(tree.clone()).await;
        let outages = find_outages(&node, &tree, &[], &OverviewCache::new(node.clone()));
        assert_eq!(outages.get(&("web".to_owned(), String::new())), Some(&1), "{outages:?}");
        node.stop().await;
    }
}
