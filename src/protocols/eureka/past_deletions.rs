//! Adds the deletions from before an index was built to its delta, for example after a restart.
//!
//! A client that misses a deletion has more instances than the hash code says, and fetches the full
//! list. This only saves it that fetch, and so leaves out whatever is in doubt.

use std::time::Duration;

use roost_cluster::node::{Departure, Node};
use roost_core::identity::permits;
use roost_core::tree::{PastValue, Tree};
use roost_core::types::{AclId, Perms, Zxid};

use super::applications::{Applications, instance_id};
use super::instance::{InstanceFacts, app_name};
use super::limits::{EUREKA_DELTA_MS, EUREKA_NEW_MAX};
use super::page::EurekaInstance;
use super::recent_changes::DeltaKey;

/// Adds the recent departures to the delta once, and again if the node has learned of earlier ones.
pub(super) fn add_to_delta(applications: &mut Applications, node: &Node, authority: &[AclId]) {
    let since_ms = node.monitoring().departures_since_ms();
    if applications.departures_since_ms.is_some_and(|added_ms| added_ms <= since_ms) {
        return;
    }
    applications.departures_since_ms = Some(since_ms);

    let now_ms = node.wall_ms();
    let age_ms = |departure: &Departure| now_ms.saturating_sub(departure.at_ms);
    let mut departures = node.monitoring().departures();
    departures.retain(|departure| age_ms(departure) < EUREKA_DELTA_MS);
    if departures.len() > EUREKA_NEW_MAX {
        return;
    }

    let tree = node.local();
    for departure in departures.iter().filter(|departure| is_public(&tree, departure, authority)) {
        if let Some((key, instance)) = deleted_instance(&tree, departure) {
            applications.add_past_deletion(key, instance, Duration::from_millis(age_ms(departure)));
        }
    }
}

/// Returns whether all clients that share an index with `authority` may see `departure`. They have
/// the same grants, but only the ACLs of existing znodes decide who shares an index.
fn is_public(tree: &Tree, departure: &Departure, authority: &[AclId]) -> bool {
    let Departure { path, acl, .. } = departure;
    let zxid = Zxid(departure.zxid);

    permits(acl, &[], Perms::READ)
        && tree.acls_permit_since(path, zxid, &[])
        && tree.may_read_past(PastValue { path, acl, zxid }, authority)
}

fn deleted_instance(tree: &Tree, departure: &Departure) -> Option<(DeltaKey, EurekaInstance)> {
    let Departure { path, data, at_ms, .. } = departure;
    let (list, _) = tree.layouts().entry_at(path).filter(|(list, _)| list.namespace.is_empty())?;
    let instance = tree.layouts().parse_instance(&list, path.name(), data.as_deref()).ok()?;

    let id = instance_id(list.layout, path, &list.service, &instance);
    let deleted = EurekaInstance::new(&InstanceFacts {
        service: &list.service,
        id: &id,
        instance: &instance,
        is_overridden: false,
        is_unhealthy: false,
        timeout_ms: None,
        created_ms: *at_ms,
        changed_ms: *at_ms,
    });
    Some(((app_name(&list.service).into(), id.into()), deleted))
}
