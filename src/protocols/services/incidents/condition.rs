use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use roost_cluster::node::{Departure, Happened, Node};
use roost_core::api::{Cause, Condition, EffectReason};
use roost_core::identity::permits;
use roost_core::registry::{Absence, Health, HealthRecord, health_record_path};
use roost_core::system::SUSPECTS;
use roost_core::tree::{Lists, Tree};
use roost_core::types::{AclId, Data, Perms, SessionId, ZnodePath, Zxid};

use super::overview::{OverviewCache, OverviewReader, ServiceOverview};
use crate::services::admin;
use crate::services::discovery::view;

/// A service and its condition.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServiceCondition<'a> {
    pub(crate) namespace: Cow<'a, str>,
    pub(crate) name: Cow<'a, str>,
    /// The path of one of the service's former lists, if all of them have been deleted.
    deleted_list: Option<ZnodePath>,
    pub(crate) condition: Condition,
    /// The number of instances that consumers get, in all layouts.
    pub(crate) providers: u64,
    /// The number of remaining instances in a private format. Only counted once one is lost.
    private: u64,
    pub(crate) consumers: u64,
    pub(crate) layouts: BTreeSet<&'a str>,
    /// The number of unresponsive instances that are held by removal protection.
    pub(crate) suspect: u64,
    pub(crate) unhealthy: u64,
    /// The number of instances that have expired or died, and have not been replaced.
    pub(crate) lost: u64,
    /// When the last of the lost instances stopped responding, in ms since the Unix epoch.
    pub(crate) lost_at_ms: Option<u64>,
    /// The number of instances that operators have removed and that have not come back.
    pub(crate) removed: u64,
    /// When the service entered its current condition, in ms since the Unix epoch. Only set if it
    /// has a problem.
    pub(crate) since_ms: Option<u64>,
    /// When the most recent problem started.
    latest_ms: Option<u64>,
    /// A summary of the instances, or `None` if the client may not read all of the service.
    pub(crate) overview: Option<Arc<ServiceOverview>>,
}

impl ServiceCondition<'_> {
    /// Returns whether a client can see one of the service's lists, including a deleted one.
    pub(super) fn is_visible_to(&self, tree: &Tree, authority: &[AclId]) -> bool {
        let mut lists =
            tree.services().lists(&self.namespace, &self.name).iter().chain(&self.deleted_list);
        lists.any(|list| view::may_find_list(tree, authority, list))
    }

    /// Returns the number of instances that report themselves as out of service.
    pub(crate) fn failed_count(&self) -> u64 {
        self.overview.as_ref().map_or(0, |overview| overview.failed)
    }

    /// Returns the number of instances with a check that reports a warning. Consul clients that ask
    /// only for passing instances do not get them.
    pub(crate) fn warning_count(&self) -> u64 {
        self.overview.as_ref().map_or(0, |overview| overview.warning)
    }

    /// Returns the number of entries that cannot be parsed.
    pub(crate) fn unparsable_count(&self) -> u64 {
        self.overview.as_ref().map_or(0, |overview| overview.unparsable)
    }

    /// Returns the number of instances that are left after the losses, in whatever format.
    pub(super) fn remaining_count(&self) -> u64 {
        self.providers + self.private
    }

    pub(crate) fn problem_count(&self) -> u64 {
        self.lost + self.suspect + self.unhealthy + self.failed_count() + self.warning_count()
    }

    /// Returns whether the service is in use. Services without entries or consumers would only
    /// clutter the lists.
    pub(crate) fn is_used(&self) -> bool {
        self.condition != Condition::Empty || self.consumers + self.unparsable_count() > 0
    }

    /// Returns whether the service has instances, but none of them receives traffic. If they are
    /// all failing their checks, that is reported as the cause instead.
    pub(super) fn is_unserved(&self) -> bool {
        self.overview.as_ref().is_some_and(|overview| {
            !overview.is_served && overview.total() > overview.failed_checks.len() as u64
        })
    }

    /// Returns whether the service has instances, but none that both receives traffic and is
    /// healthy.
    fn has_no_healthy_instance(&self) -> bool {
        match &self.overview {
            Some(overview) => {
                overview.instances.up == 0 && !overview.is_starting && overview.total() > 0
            }
            None => self.providers > 0 && self.suspect + self.unhealthy >= self.providers,
        }
    }

    /// Derives `condition` and `since_ms` from the counts.
    fn evaluate(&mut self) {
        self.condition = match self.remaining_count() {
            0 if self.lost + self.removed == 0 => Condition::Empty,
            0 => Condition::Down,
            _ if self.has_no_healthy_instance() => Condition::Down,
            _ if self.problem_count() > 0 => Condition::Degraded,
            _ => Condition::Ok,
        };

        let changed_ms = self.overview.as_ref().map(|overview| overview.changed_ms);
        self.since_ms = match self.condition {
            Condition::Down if self.is_unserved() => changed_ms,
            // The service was working until its last instance developed a problem.
            Condition::Down => self.latest_ms.or(changed_ms),
            Condition::Degraded => self.since_ms.or(changed_ms),
            _ => None,
        };
    }
}

/// A problem with one instance.
#[derive(Clone, Debug)]
pub(super) struct InstanceProblem {
    pub(super) cause: Cause,
    /// When the problem started, in ms since the Unix epoch.
    pub(super) at_ms: u64,

    /// The index of the service in `Fleet::services`.
    pub(super) service: usize,
    pub(super) path: ZnodePath,
    pub(super) session: SessionId,
    pub(super) data: Option<Data>,

    /// Whether consumers still see the instance.
    pub(super) is_registered: bool,
    /// Whether the ACLs of the instance and its folders, even deleted ones, let the client read it.
    pub(super) is_permitted: bool,
    pub(super) origin_reason: EffectReason,
    /// The zxid at which a client removed the instance.
    pub(super) removed_at: Option<u64>,
}

/// The namespace, name and lists of a service.
type NamedLists<'a> = (&'a str, &'a str, Lists<'a>);
/// The index in [`Fleet::services`] for each namespace and name.
type ServiceIndexes<'a> = BTreeMap<(Cow<'a, str>, Cow<'a, str>), usize>;

/// The condition of all services that a client may see, at one zxid.
pub(crate) struct Fleet<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) authority: &'a [AclId],
    /// Sorted by namespace and name, followed by the services that no longer have any znodes.
    pub(crate) services: Vec<ServiceCondition<'a>>,
    pub(super) problems: Vec<InstanceProblem>,
}

impl<'a> Fleet<'a> {
    /// Evaluates all services except those that consist of empty folders and have not lost an
    /// instance recently. Runs in O(evaluated services + problems + instances of changed services).
    pub(crate) fn new(
        node: &Node,
        tree: &'a Tree,
        authority: &'a [AclId],
        overviews: &OverviewCache,
    ) -> Fleet<'a> {
        let departures = node.monitoring().departures();
        let vacated: BTreeSet<&str> =
            departures.iter().filter_map(|departure| departure.path.parent_str()).collect();
        let vacated = vacated
            .into_iter()
            .filter_map(|path| tree.services().service_for(&tree.layouts().list_at(path)?));

        let mut services: Vec<NamedLists<'a>> = tree.services().occupied().chain(vacated).collect();
        services.sort_by_key(|(namespace, name, _)| (*namespace, *name));
        services.dedup_by_key(|(namespace, name, _)| (*namespace, *name));
        Fleet::evaluate(node, &departures, tree, authority, overviews, services, true)
    }

    /// Evaluates the services in `subset`, given as a namespace and names, or all services if it is
    /// `None`. Runs in O(those services + problems + instances of changed services).
    pub(crate) fn with_subset(
        node: &Node,
        departures: &[Arc<Departure>],
        tree: &'a Tree,
        authority: &'a [AclId],
        overviews: &OverviewCache,
        subset: Option<(&'a str, &[&'a str])>,
    ) -> Fleet<'a> {
        let index = tree.services();
        let services = match subset {
            None => index.all_after(None).collect(),
            Some((namespace, names)) => {
                names.iter().map(|name| (namespace, *name, index.lists(namespace, name))).collect()
            }
        };
        Fleet::evaluate(node, departures, tree, authority, overviews, services, subset.is_none())
    }

    /// Evaluates `services`. If `has_all` is set, they stand for the whole site.
    fn evaluate(
        node: &Node,
        departures: &[Arc<Departure>],
        tree: &'a Tree,
        authority: &'a [AclId],
        overviews: &OverviewCache,
        services: Vec<NamedLists<'a>>,
        has_all: bool,
    ) -> Fleet<'a> {
        let mut fleet = Fleet { tree, authority, services: Vec::new(), problems: Vec::new() };
        let reader = OverviewReader::new(overviews, tree, authority);
        let mut lists = BTreeMap::new();

        for (namespace, name, service_lists) in services {
            // The copies of another site's services are that site's concern.
            let is_copy =
                service_lists.iter().next().is_some_and(|list| tree.is_copy(list.as_str()));
            if has_all && is_copy {
                continue;
            }
            fleet.add_service((namespace, name), service_lists, &reader, &mut lists);
        }

        let settled = node.monitoring().settled_losses(tree);
        fleet.add_departures(departures, &mut lists, has_all);
        fleet.add_registered(&lists);
        fleet.problems.retain(|problem| !settled.contains(&problem.path));
        fleet.count_private_instances();

        // Add up the problems of each service.
        for InstanceProblem { cause, at_ms, service, is_registered, .. } in &fleet.problems {
            let service = &mut fleet.services[*service];
            match cause {
                Cause::Silent if *is_registered => service.suspect += 1,
                Cause::Died | Cause::Silent => {
                    service.lost += 1;
                    service.lost_at_ms = service.lost_at_ms.max(Some(*at_ms));
                }
                Cause::Unhealthy => service.unhealthy += 1,
                Cause::Removed => {
                    service.removed += 1;
                    // Operators also remove instances that are no longer needed, so this is only a
                    // problem if none are left.
                    if service.providers > 0 {
                        continue;
                    }
                }
                // The instance is unserved, or deregistered on purpose.
                _ => continue,
            }
            service.since_ms = Some(service.since_ms.map_or(*at_ms, |since| since.min(*at_ms)));
            service.latest_ms = service.latest_ms.max(Some(*at_ms));
        }

        for service in &mut fleet.services {
            service.evaluate();
        }
        fleet
    }

    /// Counts what is left of the services that have lost an instance in a private format.
    fn count_private_instances(&mut self) {
        let mut counted = BTreeSet::new();
        for InstanceProblem { cause, service, path, data, is_registered, .. } in &self.problems {
            let service = &mut self.services[*service];
            let list = path.parent_str().unwrap_or_default();

            if matches!(cause, Cause::Died | Cause::Silent)
                && !*is_registered
                && service.providers == 0
                && self.tree.is_private_entry(path, data.as_deref())
                && counted.insert(list)
            {
                service.private += self.tree.count_private_entries(list);
            }
        }
    }

    /// Adds a service if the client may see it, and maps each of its readable instance lists to the
    /// service's index in `lists`.
    fn add_service(
        &mut self,
        (namespace, name): (&'a str, &'a str),
        service_lists: Lists<'a>,
        reader: &OverviewReader<'_>,
        lists: &mut BTreeMap<Cow<'a, str>, usize>,
    ) {
        let tree = self.tree;
        let authority = self.authority;
        if !view::is_service(tree, service_lists)
            || !view::is_browsable(tree, authority, service_lists)
        {
            return;
        }

        let view::EntryCounts { instances: entries, consumers, layouts } =
            view::counts_for_lists(tree, authority, (namespace, name), service_lists);

        // Ignore the instances in lists that the client may not read.
        let counted = service_lists.iter().filter(|list| {
            let kind = tree.layouts().list_at(list.as_str());
            kind.is_some_and(|kind| kind.category.is_instances())
                && view::may_read_list(tree, authority, list)
        });
        lists.extend(counted.map(|list| (Cow::from(list.as_str()), self.services.len())));

        // An entry that the client may not read is taken for an instance.
        let overview = if entries > 0 { reader.get(namespace, name) } else { None };
        let providers = overview.as_ref().map_or(entries as u64, |it| it.total() + it.unreadable);

        self.services.push(ServiceCondition {
            namespace: Cow::from(namespace),
            name: Cow::from(name),
            providers,
            consumers: consumers as u64,
            layouts,
            overview,
            ..ServiceCondition::default()
        });
    }

    /// Adds the problems of instances that are no longer registered. If `has_all` is set, this
    /// includes services whose znodes have been deleted as well.
    fn add_departures(
        &mut self,
        departures: &[Arc<Departure>],
        lists: &mut BTreeMap<Cow<'a, str>, usize>,
        has_all: bool,
    ) {
        let mut by_name = ServiceIndexes::new();
        if !departures.is_empty() {
            let names = self.services.iter().map(|it| (it.namespace.clone(), it.name.clone()));
            by_name.extend(names.zip(0..));
        }

        // The services in which an instance has deregistered since. The newest departure is first.
        let mut deregistered = BTreeSet::new();
        for departure in departures {
            let cause = match departure.what {
                Happened::Expired if departure.has_died => Cause::Died,
                Happened::Expired => Cause::Silent,
                Happened::Removed => Cause::Removed,
                // To the clients that are still subscribed to the service, it makes no difference
                // who removed the instance.
                _ if departure.is_missed => Cause::Removed,
                _ => Cause::Left,
            };

            let list = departure.path.parent_str().unwrap_or_default();
            let known = lists.get(list).copied();

            // Most departures are those of a deployment, and need not be parsed.
            let is_routine = cause == Cause::Left
                && known.is_some_and(|service| self.services[service].providers > 0);
            if is_routine || !departure.is_lost_instance(self.tree) {
                continue;
            }

            // A deliberate departure only matters if no instance is left, in a private format too.
            if departure.what != Happened::Expired
                && known.is_some_and(|service| self.services[service].unparsable_count() > 0)
                && self.tree.is_private_entry(&departure.path, departure.data.as_deref())
            {
                continue;
            }

            let may_add = has_all && cause != Cause::Left;
            let service = known
                .or_else(|| self.service_of_former_list(&departure.path, &mut by_name, may_add));
            let Some(service) = service else { continue };
            if known.is_none() {
                lists.insert(Cow::from(list.to_owned()), service);
            }

            // A removal has not emptied the service if another instance has left by itself later.
            if departure.what == Happened::Left {
                deregistered.insert(service);
            } else if departure.what == Happened::Removed && deregistered.contains(&service) {
                continue;
            }

            let Departure { zxid, at_ms, path, session, data, acl, by, reason, .. } = &**departure;
            // Only removals keep their author and reason, because incidents are grouped by them.
            // Instances that ended together for the same cause can have different credentials, and
            // the registry can record different reasons for their expiry.
            let [set_by, reason] =
                [by, reason].map(|value| value.clone().filter(|_| cause == Cause::Removed));
            self.problems.push(InstanceProblem {
                cause,
                at_ms: *at_ms,
                service,
                path: path.clone(),
                session: *session,
                data: data.clone(),
                is_registered: false,
                is_permitted: permits(acl, self.authority, Perms::READ)
                    && self.tree.acls_permit_since(path, Zxid(*zxid), self.authority),
                origin_reason: EffectReason { set_by, reason, ..EffectReason::default() },
                removed_at: (cause == Cause::Removed).then_some(*zxid),
            });
        }
    }

    /// Returns the index of the service of a missing `instance` whose parent is no longer a list,
    /// or `None` if the client could not have seen it. A service that has no other list is added if
    /// `may_add` is set.
    fn service_of_former_list(
        &mut self,
        instance: &ZnodePath,
        by_name: &mut ServiceIndexes<'a>,
        may_add: bool,
    ) -> Option<usize> {
        let tree = self.tree;
        let list = instance.parent()?;
        if !view::may_read_list(tree, self.authority, &list)
            || !view::may_find_list(tree, self.authority, &list)
        {
            return None;
        }

        let place = tree.layouts().list_at(list.as_str())?;
        let key = (Cow::from(place.namespace.to_owned()), Cow::from(place.service.to_string()));
        if let Some(index) = by_name.get(&key) {
            return Some(*index);
        }

        let (namespace, name) = key.clone();
        if !may_add || view::is_service(tree, tree.services().lists(&namespace, &name)) {
            return None;
        }

        let index = self.services.len();
        by_name.insert(key, index);
        self.services.push(ServiceCondition {
            namespace,
            name,
            deleted_list: Some(list.clone()),
            ..ServiceCondition::default()
        });
        Some(index)
    }

    /// Adds the problems of registered instances: held, unhealthy, and finally dead ones. Consumers
    /// no longer see dead instances, and their registrations end with their sessions.
    fn add_registered(&mut self, lists: &BTreeMap<Cow<'a, str>, usize>) {
        let tree = self.tree;
        for (record, session) in tree.suspects_after(SUSPECTS) {
            let at_ms = tree.get(record.as_str()).map_or(0, |record| record.stat().ctime_ms);
            for path in tree.ephemerals(session) {
                self.add_problem((Cause::Silent, true), at_ms, path, lists);
            }
        }

        let read_health = |path: &ZnodePath| {
            let record = tree.get(health_record_path(path).ok()?.as_str())?;
            Some((record.stat().mtime_ms, HealthRecord::read(record.data()?)?.absence))
        };
        for path in tree.suspect_failover_instances() {
            let (at_ms, _) = read_health(&path).unwrap_or_default();
            self.add_problem((Cause::Silent, true), at_ms, &path, lists);
        }

        for (path, _) in tree.unhealthy() {
            let (at_ms, _) = read_health(&path).unwrap_or_default();
            self.add_problem((Cause::Unhealthy, true), at_ms, &path, lists);
        }

        let overviews = self.services.iter().filter_map(|service| service.overview.as_ref());
        let failed_checks: Vec<(ZnodePath, u64)> =
            overviews.flat_map(|overview| overview.failed_checks.clone()).collect();
        for (path, at_ms) in failed_checks {
            self.add_problem((Cause::Unhealthy, true), at_ms, &path, lists);
        }

        for (path, _) in tree.gone() {
            let (at_ms, absence) = read_health(&path).unwrap_or_default();
            let has_died = absence == Some(Absence::Refused);
            let cause = if has_died { Cause::Died } else { Cause::Silent };
            self.add_problem((cause, false), at_ms, &path, lists);
        }
    }

    /// Adds a problem of the instance at `path`. `is_registered` is whether consumers still see the
    /// instance.
    fn add_problem(
        &mut self,
        (cause, is_registered): (Cause, bool),
        at_ms: u64,
        path: &ZnodePath,
        lists: &BTreeMap<Cow<'a, str>, usize>,
    ) {
        let service = path.parent_str().and_then(|list| lists.get(list));
        let (Some(service), Some(znode)) = (service, self.tree.get(path.as_str())) else { return };

        let stat = znode.stat();
        // The instance must be `Gone` exactly when `is_registered` is false. A dead instance
        // therefore counts only as dead, and not also as held or unhealthy.
        if is_registered == (self.tree.health(path, stat.czxid).0 == Health::Gone) {
            return;
        }
        if !is_registered && !self.tree.is_lost_instance(path, znode.bytes()) {
            return;
        }

        self.problems.push(InstanceProblem {
            cause,
            at_ms,
            service: *service,
            path: path.clone(),
            session: stat.ephemeral_owner,
            data: znode.data().cloned(),
            is_registered,
            is_permitted: !admin::is_hidden(self.tree, self.authority, path),
            origin_reason: EffectReason::default(),
            removed_at: None,
        });
    }
}
