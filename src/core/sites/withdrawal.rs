//! Plans which local instances an evacuation takes out of service, and explains the outcome.

use std::collections::{BTreeMap, BTreeSet};

use super::choice::CandidateInstance;
use super::failover::ServiceId;
use super::outlook::ServiceOutlook;
use super::serving::can_override;
use super::subsets::{Attribute, describe_missing};
use super::topology::Topology;
use crate::policy::Overrides;
use crate::tree::Tree;
use crate::types::{ImportChange, ZnodePath, truncate_message};

const NO_ALTERNATIVE: &str = "no other site has it";
const NONE_HEALTHY: &str = "no other available site has a healthy instance";
const FAILOVER_OFF: &str = "its failover policy is off";
const EXCLUDED: &str =
    "this site cannot list the instances of other sites: `roost doctor` says why";
const NO_STATUS: &str = "its framework cannot mark instances as out of service";

/// Returns the changes that leave only the chosen local instances of `service` in service.
pub(super) fn withdrawal_changes(
    tree: &Tree,
    topology: &Topology,
    (namespace, name): &ServiceId,
    outlook: &ServiceOutlook<'_>,
) -> Vec<ImportChange> {
    let is_served_elsewhere = outlook.serving().any(|it| it.site.is_some());
    let mut changes = Vec::new();

    for list in tree.services().lists(namespace, name).iter() {
        if !tree.layouts().list_at(list.as_str()).is_some_and(|it| it.category.is_instances()) {
            continue;
        }

        let is_in_list = |it: &&CandidateInstance<'_>| {
            it.site.is_none() && it.path.parent_str() == Some(list.as_str())
        };
        let total = outlook.candidates.iter().filter(is_in_list).count();
        let staying: BTreeSet<ZnodePath> =
            outlook.serving().filter(is_in_list).map(|it| it.path.clone()).collect();

        // An empty list is withdrawn for the sake of the instances that register later.
        let withdraws = staying.len() < total || (total == 0 && is_served_elsewhere);
        let is_withdrawn = tree.is_withdrawn(list.as_str());
        if !(topology.is_evacuated && withdraws) {
            changes.extend(is_withdrawn.then(|| ImportChange::Reinstate { list: list.clone() }));
            continue;
        }

        let exempt: BTreeSet<ZnodePath> = tree.exempt_instances(list).collect();
        for path in staying.symmetric_difference(&exempt) {
            let is_exempt = staying.contains(path);
            changes.push(ImportChange::SetExempt { path: path.clone(), is_exempt });
        }
        if !is_withdrawn {
            changes.push(ImportChange::Withdraw { list: list.clone() });
        }
    }

    changes
}

/// Returns the evacuated sites that still receive the service's traffic, each with the reason.
pub(super) fn staying_reasons(
    tree: &Tree,
    topology: &Topology,
    outlook: &ServiceOutlook<'_>,
) -> BTreeMap<String, String> {
    let mut reasons = BTreeMap::new();
    let is_evacuated = |it: &CandidateInstance<'_>| {
        it.site.map_or(topology.is_evacuated, |site| site.is_evacuated)
    };

    for staying in outlook.serving().filter(|it| is_evacuated(it)) {
        let site = staying.site.map_or(&topology.own_name, |site| &site.name);
        if reasons.contains_key(site) {
            continue;
        }

        if let Some(reason) = local_obstacle(outlook, staying) {
            reasons.insert(site.clone(), reason);
            continue;
        }

        let is_in_site = |it: &CandidateInstance<'_>| {
            it.site.map_or(&topology.own_name, |site| &site.name) == site
        };
        let others = outlook.serving().filter(|it| it.is_healthy() && !is_evacuated(it));
        let reason = match describe_missing(&staying.attributes, others.map(|it| &it.attributes)) {
            Some(missing) => format!("{NONE_HEALTHY} with {missing}"),
            None if outlook.policy.is_none() => FAILOVER_OFF.to_owned(),
            None if outlook.has_excluded_copies => EXCLUDED.to_owned(),
            None if outlook.candidates.iter().all(is_in_site) => NO_ALTERNATIVE.to_owned(),
            None => NONE_HEALTHY.to_owned(),
        };
        reasons.insert(site.clone(), reason);
    }

    let mut local = outlook.candidates.iter().filter(|it| it.site.is_none());
    if topology.is_evacuated && local.any(|it| !can_withdraw(tree, &it.path)) {
        reasons.entry(topology.own_name.clone()).or_insert_with(|| NO_STATUS.to_owned());
    }

    reasons
}

/// If another site has a working replacement for `staying`, returns the setting of this site that
/// keeps it from being used.
fn local_obstacle(outlook: &ServiceOutlook<'_>, staying: &CandidateInstance<'_>) -> Option<String> {
    let allowed = outlook.policy.as_ref()?.sites.as_ref();

    for other in &outlook.candidates {
        let Some(site) = other.site.filter(|site| site.is_available()) else { continue };
        if !other.health.is_healthy() || !staying.attributes.is_subset(&other.attributes) {
            continue;
        }

        let name = &site.name;
        if allowed.is_some_and(|allowed| !allowed.contains(name)) {
            return Some(format!("its failover policy does not list {name}"));
        }
        if other.is_stopped {
            return Some(format!("an override keeps traffic away from the instances of {name}"));
        }
    }

    None
}

/// Returns the evacuated sites that have tags or clusters which no listed instance has, each with a
/// description of those filters.
pub(super) fn emptied_filters(
    topology: &Topology,
    outlook: &ServiceOutlook<'_>,
) -> BTreeMap<String, String> {
    // A service that uses no other site has lost nothing.
    if outlook.serving().all(|it| it.site.is_none()) {
        return BTreeMap::new();
    }

    let served: BTreeSet<_> = outlook.serving().flat_map(ignored_queries).collect();
    let mut emptied: BTreeMap<&String, BTreeSet<&Attribute>> = BTreeMap::new();
    for instance in outlook.candidates.iter().filter(|it| it.is_healthy()) {
        let site = match instance.site {
            Some(site) if site.is_evacuated => &site.name,
            None if topology.is_evacuated => &topology.own_name,
            _ => continue,
        };
        for (filter, _) in ignored_queries(instance).into_iter().filter(|it| !served.contains(it)) {
            emptied.entry(site).or_default().insert(filter);
        }
    }

    let described = emptied.into_iter().map(|(site, filters)| {
        let filters: Vec<String> = filters.into_iter().map(Attribute::describe).collect();
        (site.clone(), truncate_message(filters.join(", ")).into_owned())
    });
    described.collect()
}

/// Returns each ignored attribute of `instance`, with those that its consumers always ask for too.
fn ignored_queries<'a>(
    instance: &'a CandidateInstance<'_>,
) -> Vec<(&'a Attribute, Vec<&'a Attribute>)> {
    let mandatory = instance.attributes.iter().filter(|it| it.is_mandatory());
    instance.ignored.iter().map(|filter| (filter, mandatory.clone().collect())).collect()
}

/// Returns whether consumers can be told that the instance at `path` is out of service.
fn can_withdraw(tree: &Tree, path: &ZnodePath) -> bool {
    let data = tree.get(path.as_str()).and_then(|znode| znode.bytes());
    let entry = tree.layouts().entry_at(path);
    entry.is_some_and(|(list, _)| {
        can_override(tree, &list, path.as_str(), data, &Overrides::evacuating())
    })
}
