//! Plans the failover instances of one service.
//!
//! A failover instance is the registration of a remote instance, stored in the local list that
//! corresponds to its list in the other site. Frameworks that read znodes or keys themselves
//! therefore find it where they look anyway.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use super::choice::{EVACUATION_GRACE_MS, HostPort, UNREACHABLE_HOLD_MS};
use super::dubbo::{MissingDubboZnodes, needs_metadata};
use super::health::health_change;
use super::outlook::ServiceOutlook;
use super::planner::SiteChange;
use super::records::{copy_namespace, original_path};
use super::selection::effective_policy;
use super::serving::children;
use super::sufficiency::Sufficiency;
use super::topology::Topology;
use super::withdrawal::{emptied_filters, staying_reasons, withdrawal_changes};
use crate::identity::address_identity;
use crate::policy::{FailoverPolicy, Kind, Mode, PolicySpec, WriteRequest, write_denial};
use crate::registry::{Health, Instance, LayoutKind, List, Protocol, parse_instance};
use crate::tree::{Tree, Znode};
use crate::types::{Acl, Data, ImportChange, Readers, ReportedHealth, ZnodePath, bare_host};

/// A service's namespace and name.
pub(super) type ServiceId = (String, String);

/// The number of steps in which a site's instances leave a service that no longer needs them. Each
/// step notifies all consumers, so there are only a few.
const RETURN_STEPS: u64 = 5;

/// The instances of one site that a service no longer needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SiteSurplus {
    /// When they became unnecessary, in ms on the cluster clock.
    since_ms: u64,
    /// How many addresses there were at that time.
    total: usize,
}

/// What the planner remembers about a service between runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ServiceMemory {
    /// The instances that are no longer needed, by site.
    surplus: BTreeMap<String, SiteSurplus>,
    /// When the plan may change although the tree has not, in ms on the cluster clock.
    pub(super) due_ms: Option<u64>,
    /// The evacuated sites that still receive the service's traffic, each with the reason.
    pub(super) staying: BTreeMap<String, String>,
    /// The evacuated sites without which some filters match nothing, each with those filters.
    pub(super) emptied: BTreeMap<String, String>,
    /// Whether an override keeps traffic away from a remote instance. If that instance is not
    /// listed, the end of the override changes none of the service's znodes.
    pub(super) has_stopped_instances: bool,
    /// Set while the service needs no other site.
    pub(super) sufficiency: Option<Sufficiency>,
}

impl ServiceMemory {
    fn wake_at(&mut self, at_ms: u64) {
        self.due_ms = Some(self.due_ms.map_or(at_ms, |due_ms| due_ms.min(at_ms)));
    }
}

/// A copy, and where it would be stored as a failover instance.
pub(super) struct RemoteInstance {
    pub(super) copy: ZnodePath,
    pub(super) path: ZnodePath,
    pub(super) data: Option<Data>,
    readers: Readers,
    pub(super) instance: Instance,
    /// The health that its own site has last reported.
    pub(super) health: Health,
}

/// Returns the changes that give `service` the failover instances that it needs, and updates its
/// `memory`. Takes O(local instances + copies).
pub(super) fn plan(
    tree: &Tree,
    topology: &Topology,
    service: &ServiceId,
    memory: &mut ServiceMemory,
    dubbo: &mut MissingDubboZnodes<'_>,
) -> Vec<SiteChange> {
    let earlier = std::mem::take(memory);
    let listed = failover_instances(tree, service);

    // Most services have nothing to do with other sites.
    let is_evacuating = topology.is_evacuated || tree.has_withdrawals();
    if listed.is_empty() && !is_evacuating && copied_lists(tree, topology, service).is_empty() {
        return Vec::new();
    }

    let mut outlook = ServiceOutlook::new(tree, topology, service, &BTreeSet::new());
    memory.staying = staying_reasons(tree, topology, &outlook);
    memory.emptied = emptied_filters(topology, &outlook);
    memory.has_stopped_instances = outlook.candidates.iter().any(|it| it.is_stopped);
    if listed.is_empty() && !is_evacuating {
        memory.sufficiency = Sufficiency::find(&outlook);
    }

    for silent_ms in outlook.serving().filter_map(|it| it.silent_ms()) {
        let limits = [EVACUATION_GRACE_MS, UNREACHABLE_HOLD_MS];
        if let Some(limit_ms) = limits.into_iter().find(|limit_ms| silent_ms < *limit_ms) {
            memory.wake_at(topology.now_ms + limit_ms - silent_ms);
        }
    }

    let surplus = remaining_surplus(&outlook, &earlier, memory, topology.now_ms);
    let mut wanted: BTreeMap<&str, Vec<RemoteInstance>> = BTreeMap::new();
    for index in outlook.chosen.iter().chain(&surplus) {
        if let Some(site) = outlook.candidates[*index].site
            && let Some(mut remote) = outlook.registrations.remove(index)
        {
            if site.has_stale_copies {
                remote.health = remote.health.max(Health::Suspect);
            }
            wanted.entry(&site.name).or_default().push(remote);
        }
    }

    let mut changes = instance_changes(tree, service, &wanted, &listed, dubbo);
    for change in withdrawal_changes(tree, topology, service, &outlook) {
        changes.push(SiteChange { site: topology.own_name.clone(), change });
    }
    changes
}

/// Returns the paths that the lists of `service` have in other sites.
fn copied_lists(tree: &Tree, topology: &Topology, (namespace, name): &ServiceId) -> Vec<ZnodePath> {
    let lists = topology.remote.iter().flat_map(|site| {
        tree.services().lists(&copy_namespace(namespace, &site.name), name).iter()
    });
    lists.filter_map(|list| original_path(list.as_str())).collect()
}

/// Returns the positions of the failover instances that are no longer needed, but stay for now.
/// They leave in steps over `back_after_s`, so that the first local instance to return does not
/// receive all traffic at once. Also sets the service's timer.
fn remaining_surplus(
    outlook: &ServiceOutlook<'_>,
    earlier: &ServiceMemory,
    memory: &mut ServiceMemory,
    now_ms: u64,
) -> Vec<usize> {
    let Some(policy) = &outlook.policy else { return Vec::new() };

    // An application can be in several lists of a service, and must leave all of them together.
    let mut by_site: BTreeMap<&String, BTreeMap<&HostPort, Vec<usize>>> = BTreeMap::new();
    for (index, instance) in outlook.candidates.iter().enumerate() {
        if let Some(site) = instance.site.filter(|site| site.is_available())
            && instance.is_listed
            && instance.is_healthy()
            && !outlook.chosen.contains(&index)
        {
            by_site
                .entry(&site.name)
                .or_default()
                .entry(&instance.address)
                .or_default()
                .push(index);
        }
    }

    let mut remaining = Vec::new();
    for (site, addresses) in by_site {
        // Remember the time even after it has run out, in case the removal has to be repeated.
        let ongoing = earlier.surplus.get(site).filter(|surplus| addresses.len() <= surplus.total);
        let SiteSurplus { since_ms, total } =
            ongoing.copied().unwrap_or(SiteSurplus { since_ms: now_ms, total: addresses.len() });
        memory.surplus.insert(site.clone(), SiteSurplus { since_ms, total });

        let step_ms = |step: u64| since_ms + policy.back_after_ms * step / RETURN_STEPS;
        let Some(next_step) = (1..=RETURN_STEPS).find(|step| now_ms < step_ms(*step)) else {
            continue;
        };
        memory.wake_at(step_ms(next_step));

        // Round up, so that the last instance stays until the last step.
        let steps_left = RETURN_STEPS + 1 - next_step;
        let count = (total as u64 * steps_left).div_ceil(RETURN_STEPS);
        remaining.extend(addresses.into_values().take(count as usize).flatten());
    }

    remaining
}

/// Returns the changes that replace the `listed` failover instances with the `wanted` ones.
fn instance_changes(
    tree: &Tree,
    service: &ServiceId,
    wanted: &BTreeMap<&str, Vec<RemoteInstance>>,
    listed: &BTreeMap<&ZnodePath, &str>,
    dubbo: &mut MissingDubboZnodes<'_>,
) -> Vec<SiteChange> {
    let mut changes = Vec::new();
    let mut owners: BTreeMap<&ZnodePath, &str> = BTreeMap::new();

    for (site, instances) in wanted {
        let mut push = |change| changes.push(SiteChange { site: (*site).to_owned(), change });
        if instances.iter().any(|remote| needs_metadata(&remote.instance)) {
            for change in dubbo.changes_for(service, site) {
                push(change);
            }
        }

        for RemoteInstance { path, data, readers, health, .. } in instances {
            // If two sites have the same path, the first one keeps it.
            if owners.contains_key(path) {
                continue;
            }
            owners.insert(path, site);

            let is_free = tree.get(path.as_str()).is_none_or(|znode| znode.site() == Some(*site));
            if is_free && let Some(change) = tree.plan_import(site, path, data.as_ref(), readers) {
                push(change);
            }

            // A dead instance never becomes a failover instance.
            let health = match health {
                Health::Healthy => ReportedHealth::Healthy,
                Health::Suspect => ReportedHealth::Suspect,
                Health::Unhealthy | Health::Gone => ReportedHealth::Unhealthy,
            };
            if let Some(change) = health_change(tree, path, health).filter(|_| is_free) {
                push(change);
            }
        }
    }

    for (path, site) in listed {
        if owners.get(path) != Some(site) {
            let change = ImportChange::Remove { path: (*path).clone() };
            changes.push(SiteChange { site: (*site).to_owned(), change });
        }
    }

    changes
}

/// Returns the failover instances that `service` lists now, each with its site.
pub(super) fn failover_instances<'a>(
    tree: &'a Tree,
    (namespace, name): &ServiceId,
) -> BTreeMap<&'a ZnodePath, &'a str> {
    let lists = tree.services().lists(namespace, name).iter();
    let entries = lists.flat_map(|list| children(tree, list));
    entries.filter_map(|(path, znode)| Some((path, znode.site()?))).collect()
}

/// Parses the copies of `service` from `site`, except those that the local list would expose.
pub(super) fn remote_instances(
    tree: &Tree,
    (namespace, name): &ServiceId,
    site: &str,
) -> Vec<RemoteInstance> {
    let mut instances = Vec::new();

    for list_path in tree.services().lists(&copy_namespace(namespace, site), name).iter() {
        let Some(list) = tree.layouts().list_at(list_path.as_str()) else { continue };
        let Some(local_list) = original_path(list_path.as_str()) else { continue };

        for (copy, znode) in children(tree, list_path) {
            if znode.site() == Some(site)
                && znode.is_entry_of(list.layout, copy.name())
                && let Ok(instance) = parse_instance(&list, copy.name(), znode.bytes())
                && let Ok(path) = local_list.child(&local_name(&list, copy, znode, &instance, site))
            {
                instances.push(RemoteInstance {
                    copy: copy.clone(),
                    path,
                    data: znode.data().cloned(),
                    readers: tree.imported_readers(copy),
                    instance,
                    health: tree.reported_health(copy).into(),
                });
            }
        }
    }

    instances.retain(|remote| !tree.would_expose(&remote.path, &remote.readers));
    instances
}

/// Returns the name of a copy as a failover instance. It ends with `@SITE`, so that IDs from
/// different sites cannot collide, unless clients read something from the name.
fn local_name(
    list: &List<'_>,
    copy: &ZnodePath,
    znode: &Znode,
    instance: &Instance,
    site: &str,
) -> String {
    let name = copy.name();
    let suffixed = format!("{name}@{site}");

    let is_free_text = match list.layout {
        LayoutKind::Roost => Protocol::detect(name, &instance.metadata) != Protocol::Nacos,
        LayoutKind::Curator | LayoutKind::Kratos | LayoutKind::Serverset => true,
        LayoutKind::Etcd => {
            znode.data_len() > 0 && parse_instance(list, &suffixed, znode.bytes()).is_ok()
        }
        LayoutKind::Dubbo | LayoutKind::Motan | LayoutKind::Custom(_) => false,
    };

    if is_free_text { suffixed } else { name.to_owned() }
}

/// Returns the failover policy of `service`, or `None` if failover is off.
pub(super) fn failover_policy(
    tree: &Tree,
    topology: &Topology,
    service: &ServiceId,
) -> Option<FailoverPolicy> {
    let copied = copied_lists(tree, topology, service);
    let lists =
        tree.services().lists(&service.0, &service.1).iter().chain(&copied).filter(|path| {
            tree.layouts().list_at(path.as_str()).is_some_and(|list| list.category.is_instances())
        });

    let policies = lists.filter_map(|list| effective_policy(tree, Kind::Failover, list.as_str()));
    let Some((_, policy)) = policies.max_by_key(|(_, policy)| policy.pattern.specificity()) else {
        return Some(FailoverPolicy::default());
    };

    match &policy.terms {
        PolicySpec::Failover(failover) if policy.mode == Mode::Enforce => Some(failover.clone()),
        _ => None,
    }
}

/// Returns whether this site's admission policies and blocks would let the instance register. It
/// counts as a client at its own address, with the identity `site:NAME`.
pub(super) fn is_admitted(tree: &Tree, site: &str, remote: &RemoteInstance) -> bool {
    let address = bare_host(&remote.instance.host).parse::<IpAddr>().ok();
    let mut authority = vec![Acl::site(site).id];
    authority.extend(address.map(address_identity));

    let path = remote.path.as_str();
    let data = remote.data.as_deref();
    let request = WriteRequest { path, data, is_ephemeral: true, authority: &authority };

    write_denial(tree.policies(), &request).is_none_or(|denial| !denial.is_enforced)
        && tree.tombstone_of(&remote.path, remote.data.as_ref(), true, &authority).is_none()
}
