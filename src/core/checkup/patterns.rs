//! Reports the policies and grants whose path patterns cover only some of a service's instances.

use super::{Cluster, Finding, Urgency, about};
use crate::access::Right;
use crate::policy::policy_path;
use crate::tree::MissedList;
use crate::types::display_path;

pub(super) fn examine(cluster: &Cluster<'_>) -> Option<Finding> {
    let tree = cluster.tree;
    let describe = |subject: String, missed: &MissedList<'_>| {
        format!("{subject} misses {} of {}", display_path(missed.path.as_str()), missed.service)
    };
    let mut details = Vec::new();

    for (kind, (name, policy)) in tree.policies().iter() {
        if tree.readable(&policy_path(kind, name), cluster.authority).is_err() {
            continue;
        }

        let missed = tree.missed_by_policy(policy);
        if let Some(list) = missed.iter().find(|list| cluster.is_visible(list.path)) {
            details.push(describe(format!("the {} policy {name}", kind.name()), list));
        }
    }

    // Only administrators may see grants.
    let access = tree.access();
    if access.are_logins_required() && tree.may(cluster.authority, "/", Right::Administer) {
        for (name, grant) in access.grants() {
            let lacks_other_grant = |list: &&MissedList<'_>| {
                let path = list.path.as_str();
                let mut grantees = grant.to.iter();
                grantees.any(|who| access.find_service_grant(who, path, grant.right).is_none())
            };

            let missed = tree.missed_by(&grant.pattern, false);
            let mut visible = missed.iter().filter(|list| cluster.is_visible(list.path));
            if let Some(list) = visible.find(lacks_other_grant) {
                details.push(describe(format!("the grant {name}"), list));
            }
        }
    }

    let summary = "path patterns that cover only some of a service's instances";
    let remedy = "check that those instances belong to the service. Then replace each pattern with \
                  service:NAME, which covers every layout: docs/reference/POLICIES.md#name-a-service";
    about(Urgency::Notice, "partial_patterns", summary, &details, remedy)
}
