//! Reports restricted services that protocols without authentication give to anyone.

use std::collections::BTreeMap;

use super::{Cluster, Finding, Urgency, about_services};
use crate::api::full_name;
use crate::identity::{guest, permits};
use crate::policy::{Reach, may_subscribe};
use crate::tree::{Tree, Znode};
use crate::types::{Perms, ZnodePath};

/// Stands for the services whose names the client may not know.
const HIDDEN: &str = "services that you may not read";

pub(super) fn examine(cluster: &Cluster<'_>) -> Option<Finding> {
    let has_dns = admits_anonymous_clients(cluster, "dns");
    let has_xds = admits_anonymous_clients(cluster, "xds");
    let protocols = match (has_dns, has_xds) {
        (true, true) => "DNS and xDS",
        (true, false) => "DNS",
        (false, true) => "xDS",
        (false, false) => return None,
    };

    let mut details = BTreeMap::new();
    for (namespace, service, lists) in cluster.tree.services().occupied() {
        // xDS serves only the default namespace.
        if !has_dns && !namespace.is_empty() {
            continue;
        }

        if let Some(list) = lists.iter().find(|list| is_exposed(cluster.tree, list)) {
            let is_visible = cluster.is_visible(list);
            let name = if is_visible { full_name(namespace, service) } else { HIDDEN.to_owned() };
            details.insert(name.clone(), name);
        }
    }

    let summary =
        format!("restricted services that anonymous clients can look up with {protocols}");
    let remedy = "these protocols ignore access control lists. Limit who may subscribe to the \
                  services with an admission policy: docs/operations/SECURITY.md#restrict-dns-and-xds";
    let mut finding =
        about_services(Urgency::Warning, "exposed_services", &summary, details, remedy)?;
    finding.services.retain(|name| name != HIDDEN);
    Some(finding)
}

/// Returns whether any node serves `protocol` to clients that have no credentials.
fn admits_anonymous_clients(cluster: &Cluster<'_>, protocol: &str) -> bool {
    cluster.reported_facts().any(|(_, facts)| {
        let setting = |key: &str| facts.settings.get(&format!("{protocol}.{key}"));
        setting("listen").is_some_and(|listen| listen == "set")
            && setting("networks").is_some_and(|networks| networks != "none")
    })
}

/// Returns whether a guest can read an instance in the list at `path` that the access control lists
/// hide from other anonymous clients. Takes O(instances).
fn is_exposed(tree: &Tree, path: &ZnodePath) -> bool {
    let Some(list) = tree.layouts().list_at(path.as_str()) else { return false };
    let Some(folder) = tree.get(path.as_str()) else { return false };

    // A guest without an address passes no policy that names the permitted subscribers.
    let guest = [guest()];
    let is_readable = |znode: &Znode| permits(znode.acl(), &guest, Perms::READ);
    if !list.category.is_instances()
        || !is_readable(folder)
        || !may_subscribe(tree.policies(), path.as_str(), Reach::Entries, &guest)
    {
        return false;
    }

    let is_public = |znode: &Znode| permits(znode.acl(), &[], Perms::READ);
    folder.children().any(|child| {
        tree.get(child.as_str()).is_some_and(|znode| {
            !(is_public(folder) && is_public(znode))
                && is_readable(znode)
                && tree.is_instance(child, znode)
        })
    })
}
