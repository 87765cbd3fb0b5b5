//! Plans the failover instances of one service.
//!
//! A failover instance is the registration of a remote instance, stored in the local list that
//! corresponds to its list in the other site. Frameworks that read znodes or keys themselves
//! therefore find it where they look anyway.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use super::choice::{LocalSupply, RemoteSupply, SiteChoice, UNREACHABLE_HOLD_MS, choose};
use super::dubbo::MissingDubboZnodes;
use super::planner::SiteChange;
use super::records::{copy_namespace, evacuation, links, original_path, own_name};
use super::serving::LocalList;
use crate::api::LinkState;
use crate::identity::address_identity;
use crate::policy::{
    FailoverPolicy, Kind, Mode, Overrides, PolicySpec, WriteRequest, write_denial,
};
use crate::registry::{DUBBO_APPLICATION, Instance, LayoutKind, List, Protocol, parse_instance};
use crate::tree::{Tree, Znode};
use crate::types::{Acl, Data, ImportChange, ZnodePath, bare_host, normalize_host};

/// A service's namespace and name.
pub(super) type ServiceId = (String, String);

/// A normalized host and a port.
type HostPort = (String, u16);

/// The number of steps in which a site's instances leave a service that no longer needs them. Each
/// step notifies all consumers, so there are only a few.
const RETURN_STEPS: u64 = 5;

const NO_ALTERNATIVE: &str = "no other site has it";
const FAILOVER_OFF: &str = "its failover policy is off";
const NO_STATUS: &str = "its framework cannot mark instances as out of service";

/// The state of all sites, which is the same for every service.
pub(super) struct Topology {
    pub(super) own_name: String,
    is_evacuated: bool,
    remote: Vec<RemoteSite>,
}

struct RemoteSite {
    name: String,
    is_evacuated: bool,
    /// When the site became unreachable, in ms on the cluster clock.
    unreachable_since_ms: Option<u64>,
}

impl Topology {
    pub(super) fn read(tree: &Tree) -> Topology {
        let own_name = own_name(tree).unwrap_or_default().to_owned();
        let remote = links(tree).filter(|link| link.state != LinkState::Unlinking).map(|link| {
            let name = link.address.name;
            let is_evacuated = link.evacuation.is_some() || evacuation(tree, &name).is_some();
            let is_linked = link.state == LinkState::Linked;
            let unreachable_since_ms = if is_linked { None } else { Some(link.since_cluster_ms) };
            RemoteSite { name, is_evacuated, unreachable_since_ms }
        });

        let is_evacuated = evacuation(tree, &own_name).is_some();
        Topology { own_name, is_evacuated, remote: remote.collect() }
    }

    pub(super) fn is_evacuated(&self, site: &str) -> bool {
        self.remote.iter().any(|remote| remote.name == site && remote.is_evacuated)
    }
}

/// What the planner remembers about a service between runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ServiceMemory {
    /// Since when each listed site has no longer been needed, in ms on the cluster clock.
    surplus_since_ms: BTreeMap<String, u64>,
    /// When the plan may change although the tree has not, in ms on the cluster clock.
    pub(super) due_ms: Option<u64>,
    /// The evacuated sites that still receive the service's traffic, each with the reason.
    pub(super) staying: BTreeMap<String, &'static str>,
}

impl ServiceMemory {
    fn wake_at(&mut self, at_ms: u64) {
        self.due_ms = Some(self.due_ms.map_or(at_ms, |due_ms| due_ms.min(at_ms)));
    }
}

/// The entries in a service's own lists.
#[derive(Default)]
pub(super) struct LocalEntries<'a> {
    lists: Vec<&'a ZnodePath>,
    /// The addresses of all local instances, whether or not they receive traffic.
    addresses: BTreeSet<HostPort>,
    /// The addresses of the instances that receive traffic and are not suspect.
    healthy: BTreeSet<HostPort>,
    is_serving: bool,
    /// Whether an instance receives traffic and cannot be overridden.
    has_fixed_status: bool,
}

impl<'a> LocalEntries<'a> {
    /// Parses the local instances of a service. Takes O(instances).
    pub(super) fn read(tree: &'a Tree, (namespace, name): &ServiceId) -> LocalEntries<'a> {
        let mut entries = LocalEntries::default();

        for list_path in tree.services().lists(namespace, name).iter() {
            let Some(list) = LocalList::new(tree, list_path.as_str()) else { continue };
            entries.lists.push(list_path);

            for (path, znode) in children(tree, list_path) {
                if let Some(serving) = list.serving(path, znode) {
                    let address = host_port(&serving.instance);
                    entries.is_serving = true;
                    entries.has_fixed_status =
                        entries.has_fixed_status || !can_withdraw(tree, &list.list, path);
                    entries.addresses.insert(address.clone());
                    if !serving.is_suspect {
                        entries.healthy.insert(address);
                    }
                } else if znode.site().is_none()
                    && znode.is_entry_of(list.list.layout, path.name())
                    && let Ok(instance) = parse_instance(&list.list, path.name(), znode.bytes())
                {
                    entries.addresses.insert(host_port(&instance));
                }
            }
        }

        entries
    }

    /// Returns whether a local instance has the same address as `instance`.
    pub(super) fn overlaps(&self, instance: &Instance) -> bool {
        self.addresses.contains(&host_port(instance))
    }
}

/// A copy, and where it would be stored as a failover instance.
pub(super) struct RemoteInstance {
    path: ZnodePath,
    data: Option<Data>,
    pub(super) instance: Instance,
}

/// Returns the changes that give `service` the failover instances that it needs, and updates its
/// `memory`. Takes O(local instances + copies).
pub(super) fn plan(
    tree: &Tree,
    topology: &Topology,
    service: &ServiceId,
    memory: &mut ServiceMemory,
    dubbo: &mut MissingDubboZnodes<'_>,
    now_ms: u64,
) -> Vec<SiteChange> {
    let earlier = std::mem::take(memory);
    let listed = failover_instances(tree, service);
    let copied_lists = topology.remote.iter().flat_map(|site| {
        tree.services().lists(&copy_namespace(&service.0, &site.name), &service.1).iter()
    });
    let copied_lists: Vec<ZnodePath> =
        copied_lists.filter_map(|list| original_path(list.as_str())).collect();

    // Most services have nothing to do with other sites.
    let is_evacuating = topology.is_evacuated || tree.has_withdrawals();
    if copied_lists.is_empty() && listed.is_empty() && !is_evacuating {
        return Vec::new();
    }

    let lists = tree.services().lists(&service.0, &service.1).iter();
    let policy = failover_policy(tree, instance_lists(tree, lists.chain(&copied_lists)));

    // A large, healthy service changes often, so do not parse all of its instances each time.
    let is_healthy = |policy: &FailoverPolicy| has_healthy(tree, service, policy.min);
    if listed.is_empty() && !is_evacuating && policy.as_ref().is_none_or(is_healthy) {
        return Vec::new();
    }
    let local = LocalEntries::read(tree, service);

    // Parse the copies only if the service uses other sites or may have to.
    let is_short = policy.as_ref().is_some_and(|policy| local.healthy.len() < policy.min);
    let mut offers: BTreeMap<&str, Vec<RemoteInstance>> = BTreeMap::new();
    if is_short || topology.is_evacuated || !listed.is_empty() {
        for site in &topology.remote {
            let mut offer = remote_instances(tree, service, &site.name);
            offer.retain(|it| {
                // Some frameworks derive meaning from an instance's name, so a remote instance
                // keeps its name, and cannot be listed if a local znode already has it.
                let is_taken = tree.get(it.path.as_str()).is_some_and(|own| own.site().is_none());
                !is_taken && !local.overlaps(&it.instance) && is_admitted(tree, &site.name, it)
            });
            offers.insert(&site.name, offer);
        }
    }

    let remote = topology.remote.iter().map(|site| {
        let offer = offers.get(site.name.as_str()).into_iter().flatten();
        let addresses: BTreeSet<HostPort> = offer.map(|it| host_port(&it.instance)).collect();
        RemoteSupply {
            site: &site.name,
            instances: addresses.len(),
            is_evacuated: site.is_evacuated,
            unreachable_ms: site.unreachable_since_ms.map(|since| now_ms.saturating_sub(since)),
            is_listed: listed.values().any(|listed| *listed == site.name),
        }
    });
    let remote: Vec<RemoteSupply<'_>> = remote.collect();
    let supply = LocalSupply {
        healthy: local.healthy.len(),
        has_any: local.is_serving,
        is_evacuated: topology.is_evacuated,
    };

    let mut choice = SiteChoice::default();
    if let Some(policy) = &policy {
        choice = choose(policy, supply, &remote);

        for (site, count) in surplus_sites(&choice, policy, &remote, &earlier, memory, now_ms) {
            choice.sites.insert(site);
            offers.entry(site).and_modify(|offer| keep_first_addresses(offer, count));
        }
    }

    // Note which traffic an evacuation cannot move.
    for supply in remote.iter().filter(|it| it.is_evacuated && choice.sites.contains(it.site)) {
        memory.staying.insert(supply.site.to_owned(), NO_ALTERNATIVE);
    }
    let stays_local = match (&policy, choice.withdraws_local) {
        (None, _) => Some(FAILOVER_OFF),
        (_, false) => Some(NO_ALTERNATIVE),
        (_, true) => Some(NO_STATUS).filter(|_| local.has_fixed_status),
    };
    if let Some(reason) = stays_local.filter(|_| topology.is_evacuated && local.is_serving) {
        memory.staying.insert(topology.own_name.clone(), reason);
    }

    offers.retain(|site, _| choice.sites.contains(site));
    let mut changes = instance_changes(tree, service, &offers, &listed, dubbo);
    for list in local.lists {
        let list = list.clone();
        let change = match (tree.is_withdrawn(list.as_str()), choice.withdraws_local) {
            (false, true) => ImportChange::Withdraw { list },
            (true, false) => ImportChange::Reinstate { list },
            _ => continue,
        };
        changes.push(SiteChange { site: topology.own_name.clone(), change });
    }

    changes
}

/// Returns whether `service` has at least `min` healthy local instances. Stops at that number.
fn has_healthy(tree: &Tree, (namespace, name): &ServiceId, min: usize) -> bool {
    let mut healthy = BTreeSet::new();

    for list_path in tree.services().lists(namespace, name).iter() {
        let Some(list) = LocalList::new(tree, list_path.as_str()) else { continue };
        let serving =
            children(tree, list_path).filter_map(|(path, znode)| list.serving(path, znode));

        for serving in serving.filter(|serving| !serving.is_suspect) {
            healthy.insert(host_port(&serving.instance));
            if healthy.len() >= min {
                return true;
            }
        }
    }

    false
}

/// Filters `lists` down to those that hold instances.
fn instance_lists<'a>(
    tree: &'a Tree,
    lists: impl Iterator<Item = &'a ZnodePath>,
) -> impl Iterator<Item = &'a ZnodePath> {
    lists.filter(move |path| {
        tree.layouts().list_at(path.as_str()).is_some_and(|list| list.category.is_instances())
    })
}

/// Returns the listed sites that are no longer needed, each with the number of its instances that
/// stay for now. They leave in steps over `back_after_s`, so that the first local instance to
/// return does not receive all traffic at once. Also sets the service's timer.
fn surplus_sites<'a>(
    choice: &SiteChoice<'a>,
    policy: &FailoverPolicy,
    remote: &[RemoteSupply<'a>],
    earlier: &ServiceMemory,
    memory: &mut ServiceMemory,
    now_ms: u64,
) -> Vec<(&'a str, usize)> {
    let mut surplus = Vec::new();

    for supply in remote.iter().filter(|supply| supply.is_listed) {
        if let Some(unreachable_ms) = supply.unreachable_ms.filter(|ms| *ms < UNREACHABLE_HOLD_MS) {
            memory.wake_at(now_ms + UNREACHABLE_HOLD_MS - unreachable_ms);
        }
        if choice.sites.contains(supply.site) || !supply.is_available() {
            continue;
        }

        // Remember the time even after it has run out, in case the removal has to be repeated.
        let since_ms = earlier.surplus_since_ms.get(supply.site).copied().unwrap_or(now_ms);
        memory.surplus_since_ms.insert(supply.site.to_owned(), since_ms);

        let step_ms = |step: u64| since_ms + policy.back_after_ms * step / RETURN_STEPS;
        let Some(next_step) = (1..=RETURN_STEPS).find(|step| now_ms < step_ms(*step)) else {
            continue;
        };
        memory.wake_at(step_ms(next_step));

        // Round up, so that the last instance stays until the last step.
        let steps_left = RETURN_STEPS + 1 - next_step;
        let count = (supply.instances as u64 * steps_left).div_ceil(RETURN_STEPS);
        surplus.push((supply.site, count as usize));
    }

    surplus
}

/// Keeps the instances at the lowest `count` addresses. An application can be in several lists of a
/// service, and must leave all of them in the same step.
fn keep_first_addresses(offer: &mut Vec<RemoteInstance>, count: usize) {
    let addresses: BTreeSet<HostPort> = offer.iter().map(|it| host_port(&it.instance)).collect();

    if let Some(first_removed) = addresses.into_iter().nth(count) {
        offer.retain(|it| host_port(&it.instance) < first_removed);
    }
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
        if instances.iter().any(|remote| remote.instance.layout == DUBBO_APPLICATION) {
            for change in dubbo.changes_for(service, site) {
                push(change);
            }
        }

        for RemoteInstance { path, data, .. } in instances {
            // If two sites have the same path, the first one keeps it.
            if owners.contains_key(path) {
                continue;
            }
            owners.insert(path, site);

            let is_free = tree.get(path.as_str()).is_none_or(|znode| znode.site() == Some(*site));
            if is_free && !tree.has_imported(site, path, data.as_deref()) {
                push(ImportChange::Put { path: path.clone(), data: data.clone() });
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

/// Parses the copies of `service` from `site`.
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
                instances.push(RemoteInstance { path, data: znode.data().cloned(), instance });
            }
        }
    }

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

/// Returns the failover policy of the service with these `lists`, or `None` if failover is off.
fn failover_policy<'a>(
    tree: &Tree,
    lists: impl Iterator<Item = &'a ZnodePath>,
) -> Option<FailoverPolicy> {
    let policies =
        lists.filter_map(|list| tree.policies().effective(Kind::Failover, list.as_str()));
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
fn is_admitted(tree: &Tree, site: &str, remote: &RemoteInstance) -> bool {
    let address = bare_host(&remote.instance.host).parse::<IpAddr>().ok();
    let mut authority = vec![Acl::site(site).id];
    authority.extend(address.map(address_identity));

    let path = remote.path.as_str();
    let data = remote.data.as_deref();
    let request = WriteRequest { path, data, is_ephemeral: true, authority: &authority };

    write_denial(tree.policies(), &request).is_none_or(|denial| !denial.is_enforced)
        && tree.tombstone_of(&remote.path, remote.data.as_ref(), true, &authority).is_none()
}

/// Returns whether consumers can be told that the instance at `path` is out of service.
fn can_withdraw(tree: &Tree, list: &List<'_>, path: &ZnodePath) -> bool {
    let has_status = |json| Overrides::evacuating().patch_for(&json).is_some();
    list.layout.has_rules()
        || matches!(list.layout, LayoutKind::Roost | LayoutKind::Etcd)
        || tree.registered(path).is_some_and(has_status)
}

fn children<'a>(
    tree: &'a Tree,
    list: &ZnodePath,
) -> impl Iterator<Item = (&'a ZnodePath, &'a Znode)> + use<'a> {
    let paths = tree.get(list.as_str()).into_iter().flat_map(|list| list.children());
    paths.filter_map(move |path| Some((path, &**tree.get(path.as_str())?)))
}

fn host_port(instance: &Instance) -> HostPort {
    (normalize_host(bare_host(&instance.host)), instance.port)
}
