//! The registry as Eureka applications, with the recent changes that make up a delta.
//!
//! An application comprises all services whose names differ only in case. If a provider has
//! registered through several protocols, Eureka clients see only its Eureka registration, under the
//! instance ID that the provider itself uses. Containers on different machines can share an IP
//! address, and Eureka clients call them by host name, so the newest registration per host name is
//! kept.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use roost_core::registry::{EUREKA, Health, Instance, LayoutKind, Protocol, StatusSource};
use roost_core::types::{ZnodePath, Zxid, map_of, normalize_host};

use super::instance::{EurekaMetadata, InstanceFacts, app_name, znode_name};
use super::limits::{EUREKA_CHANGES_MAX, EUREKA_DELTA_MS};
use super::members::{Key, Members};
use super::page::{Action, EurekaInstance, ListedApplications};
use super::recent_changes::{DeltaChange, DeltaChanges, DeltaKey};
use super::request::Query;
use crate::services::discovery::{DubboFilter, DubboPort, Standing};
use crate::services::{Projection, Registered};

/// The memory for one entry in an index of registrations, in bytes.
const INDEX_ENTRY_BYTES: usize = 250;

/// A registration through any protocol, prepared for Eureka clients.
#[derive(PartialEq)]
pub(super) struct EurekaRegistration {
    /// The normalized host and port, followed by the provider's other addresses.
    addresses: Vec<(String, u16)>,
    /// The host name that clients call, if the instance was registered through Eureka.
    host_name: Option<String>,
    dubbo_port: Option<DubboPort>,
    standing: Standing,
    created: Zxid,
    id: String,
    instance: Arc<EurekaInstance>,
    /// The instance with the status `DOWN`, if its probes fail. This is not used when the probes of
    /// all instances fail, because then the registry probably cannot reach them.
    unhealthy_instance: Option<Arc<EurekaInstance>>,
}

impl EurekaRegistration {
    /// Returns the instance to list, given whether the application has any healthy instance.
    fn listed_instance(&self, has_healthy: bool) -> &Arc<EurekaInstance> {
        self.unhealthy_instance.as_ref().filter(|_| has_healthy).unwrap_or(&self.instance)
    }
}

/// A registration that the next state adds or removes.
struct ChangedMember {
    key: Key,
    member: Arc<EurekaRegistration>,
    is_present: bool,
}

/// An application: all services whose names differ only in case.
#[derive(Default)]
struct App {
    /// All registrations, indexed by each of their addresses.
    by_address: HashMap<(String, u16), Members>,
    /// The visible registrations by instance ID. If several share an ID, the first one is listed.
    by_id: BTreeMap<String, Members>,
    /// The number of visible registrations whose probes do not fail.
    healthy_count: usize,
    /// The index's own filter would not do, because it sees each service separately. Dubbo keeps
    /// the case of an application's name, and a Eureka registration does not.
    dubbo_filter: DubboFilter,
}

/// An instance ID, with the instance as clients see it before and after a change.
type ChangedInstance = (String, Option<Arc<EurekaInstance>>, Option<Arc<EurekaInstance>>);

impl App {
    fn get(&self, id: &str, has_healthy: bool) -> Option<&Arc<EurekaInstance>> {
        Some(self.by_id.get(id)?.values().next()?.listed_instance(has_healthy))
    }

    fn instances(&self) -> impl Iterator<Item = &Arc<EurekaInstance>> {
        self.by_id.keys().filter_map(|id| self.get(id, self.healthy_count > 0))
    }

    /// Returns the visible instances that have the host name and the port of `instance`, by ID.
    fn at_endpoint_of(&self, instance: &EurekaInstance) -> BTreeMap<&str, &Arc<EurekaInstance>> {
        let members = self.by_address.get(&instance.endpoint).into_iter().flat_map(Members::values);
        let visible = members.filter_map(|member| {
            Some((member.id.as_str(), self.get(&member.id, self.healthy_count > 0)?))
        });
        map_of(visible.filter(|(_, other)| other.endpoint == instance.endpoint))
    }

    /// Shows or hides a registration.
    fn set_visible(&mut self, key: Key, member: &Arc<EurekaRegistration>, is_visible: bool) {
        let same_id = self.by_id.entry(member.id.clone()).or_default();
        let healthy = usize::from(member.unhealthy_instance.is_none());
        if is_visible {
            if same_id.insert(key, member.clone()) {
                self.healthy_count += healthy;
            }
        } else if same_id.remove(&key) {
            self.healthy_count -= healthy;
        }

        if same_id.is_empty() {
            self.by_id.remove(&member.id);
        }
    }

    /// Applies added and removed registrations, and returns the instances that changed for clients.
    /// The cost is linear in the number of registrations at the affected addresses.
    fn apply_changes(&mut self, changed: Vec<ChangedMember>) -> Vec<ChangedInstance> {
        let mut visibility = Vec::new();
        let mut addresses = BTreeSet::new();

        // Update the address index.
        for ChangedMember { key, member, is_present } in changed {
            for address in &member.addresses {
                let members = self.by_address.entry(address.clone()).or_default();
                if is_present {
                    members.insert(key.clone(), member.clone());
                } else {
                    members.remove(&key);
                }
                addresses.insert(address.clone());
            }
            if !is_present {
                visibility.push((key, member, false));
            }
        }

        // A change at one address can hide or reveal the Dubbo ports at all others.
        let hidden_before = self.dubbo_filter.hidden_ports();
        for address in &addresses {
            let members = self.by_address[address].values();
            let ports = members.map(|member| (member.dubbo_port, member.standing));
            self.dubbo_filter.set(address, ports);
        }
        addresses.extend(self.dubbo_filter.affected_since(hidden_before).cloned());

        // Decide again which registrations are visible at each affected address.
        for address in addresses {
            let members = &self.by_address[&address];
            let is_hidden = self.dubbo_filter.hides(&address);
            let visible = if is_hidden { BTreeSet::new() } else { visible_keys(members) };
            for (key, member) in members.iter() {
                if member.addresses[0] == address {
                    visibility.push((key.clone(), member.clone(), visible.contains(key)));
                }
            }
            if members.is_empty() {
                self.by_address.remove(&address);
            }
        }

        // Remember what clients saw, then apply the new visibility.
        let had_healthy = self.healthy_count > 0;
        let snapshot = |id: &String, app: &App| (id.clone(), app.get(id, had_healthy).cloned());
        let mut before: BTreeMap<String, _> =
            map_of(visibility.iter().map(|(_, registration, _)| snapshot(&registration.id, self)));
        for (key, member, is_visible) in visibility {
            self.set_visible(key, &member, is_visible);
        }

        // Gaining the first healthy instance, or losing the last, changes how all unhealthy ones
        // are listed.
        let has_healthy = self.healthy_count > 0;
        if has_healthy != had_healthy {
            let others = self.by_id.keys().filter(|id| !before.contains_key(*id));
            let others: Vec<_> = others.map(|id| snapshot(id, self)).collect();
            before.extend(others);
        }

        let changed = before.into_iter().map(|(id, before)| {
            let after = self.get(&id, has_healthy).cloned();
            (id, before, after)
        });
        changed.filter(|(_, before, after)| before != after).collect()
    }
}

/// Returns which of the registrations at one address are visible to clients.
fn visible_keys(members: &Members) -> BTreeSet<&Key> {
    // If there are Eureka registrations, show only the newest one per address and host name.
    let native = members
        .iter()
        .filter_map(|(key, member)| Some((member.host_name.as_ref()?, (member, key))));
    let mut newest: HashMap<_, (&Arc<EurekaRegistration>, &Key)> = HashMap::new();
    for (name, (member, key)) in native {
        let latest = newest.entry((&member.addresses[0], name)).or_insert((member, key));
        if latest.0.created < member.created {
            *latest = (member, key);
        }
    }
    if !newest.is_empty() {
        return newest.into_values().map(|(_, key)| key).collect();
    }

    // Otherwise, if services whose names differ in case share the address, the one with the newest
    // registration wins.
    let latest = members.iter().max_by_key(|((service, _), member)| (member.created, service));
    let is_latest = |key: &&Key| latest.is_some_and(|((service, _), _)| *service == key.0);
    members.iter().map(|(key, _)| key).filter(is_latest).collect()
}

/// Returns the ID under which Eureka clients see the registration at `path`.
pub(super) fn instance_id(
    kind: LayoutKind<'_>,
    path: &ZnodePath,
    service: &str,
    instance: &Instance,
) -> String {
    match kind {
        LayoutKind::Roost if path.name().contains("%2F") => {
            let eureka = EurekaMetadata::from_metadata(&instance.metadata);
            let id = eureka.and_then(|eureka| eureka.instance_id);
            id.filter(|id| znode_name(id) == path.name()).unwrap_or_else(|| path.name().to_owned())
        }
        LayoutKind::Roost => path.name().to_owned(),
        // The znode names of other layouts can be whole URLs, so they do not make good IDs.
        _ => format!("{}:{service}:{}", instance.host, instance.port),
    }
}

/// The projection of all instances to Eureka applications.
#[derive(Default)]
pub(super) struct Applications {
    apps: BTreeMap<Arc<str>, App>,
    /// The changes that the next state will apply, by application.
    pending: BTreeMap<Arc<str>, Vec<ChangedMember>>,

    /// The number of instances per status, from which the hash code is computed.
    status_counts: BTreeMap<&'static str, usize>,
    /// The zxid at which the latest change was observed, or `None` before the first state.
    version: Option<Zxid>,
    /// Incremented whenever responses may change, to invalidate cached ones.
    pub(super) generation: u64,

    /// The number of queries served, which tells whether any client has seen a change.
    reads: u64,
    changes: DeltaChanges,
    /// Set after the delta overflowed. Until this time, clients must fetch the full list.
    incomplete_until: Option<Instant>,
    /// When to prune old changes. This is later than necessary, so that they are pruned in batches.
    prune_at: Option<Instant>,
    /// The time from which the node knew the departures when they were last added to the delta.
    pub(super) departures_since_ms: Option<u64>,
}

impl Projection for Applications {
    type Instance = EurekaRegistration;
    type Answer = ();

    const FINDS_ALL: bool = true;

    fn instance(service: &str, registered: &Registered<'_>) -> EurekaRegistration {
        let instance = &registered.instance;
        let id = instance_id(registered.kind, registered.path, service, instance);

        let is_overridden = registered.status_by == StatusSource::Operator;
        let render = |is_unhealthy| {
            Arc::new(EurekaInstance::new(&InstanceFacts {
                service,
                id: &id,
                instance,
                is_overridden,
                is_unhealthy,
                timeout_ms: registered.timeout_ms(),
                created_ms: registered.stat.ctime_ms,
                changed_ms: registered.stat.mtime_ms,
            }))
        };
        let shown = render(false);
        let failing = (registered.health.0 == Health::Unhealthy).then(|| render(true));

        // Collect every address under which other protocols may have registered the same provider.
        let eureka = EurekaMetadata::from_metadata(&instance.metadata);
        let name = eureka.as_ref().map(|eureka| normalize_host(&eureka.host_name));
        let (host, port) = registered.address();
        let mut addresses = vec![(host.clone(), port)];
        if let (Some(eureka), Some(name)) = (&eureka, &name) {
            for port in eureka.enabled_ports().chain([port]) {
                for address in [(host.clone(), port), (name.clone(), port)] {
                    if !addresses.contains(&address) {
                        addresses.push(address);
                    }
                }
            }
        }
        addresses.shrink_to_fit();

        EurekaRegistration {
            addresses,
            host_name: name,
            dubbo_port: registered.dubbo_port,
            standing: Standing::of(registered, Protocol::Eureka),
            created: registered.stat.czxid,
            id,
            instance: shown,
            unhealthy_instance: failing,
        }
    }

    fn heap_bytes(registration: &EurekaRegistration) -> usize {
        let EurekaRegistration { addresses, id, instance, unhealthy_instance, .. } = registration;
        let instances = [instance].into_iter().chain(unhealthy_instance);

        // It is indexed by each address, by its ID, and in the delta.
        let indexed_bytes = (addresses.len() + 2) * INDEX_ENTRY_BYTES + 3 * id.len();
        indexed_bytes + instances.map(|instance| instance.heap_bytes()).sum::<usize>()
    }

    fn chosen(mut registered: Vec<Registered<'_>>) -> Vec<Registered<'_>> {
        registered.retain(|entry| entry.health.0 != Health::Gone);

        // Whichever registration is chosen, the port is Dubbo's if any of them says so.
        let dubbo_port = registered.iter().filter_map(|entry| entry.dubbo_port).max();
        for entry in &mut registered {
            entry.dubbo_port = dubbo_port;
        }

        let is_native = |entry: &Registered<'_>| entry.instance.metadata.contains_key(EUREKA);
        if registered.iter().any(is_native) {
            registered.into_iter().filter(is_native).collect()
        } else {
            Registered::select_visible(registered, None)
        }
    }

    fn note_instance(
        &mut self,
        _: Zxid,
        key: &Key,
        registration: Arc<EurekaRegistration>,
        is_present: bool,
    ) {
        let pending = self.pending.entry(app_name(&key.0).into()).or_default();
        pending.push(ChangedMember { key: key.clone(), member: registration, is_present });
    }

    fn note_state(&mut self, zxid: Zxid, wall_ms: u64) {
        let first_ms = self.version.is_none().then_some(wall_ms);
        let mut has_changed = first_ms.is_some();

        for (name, members) in std::mem::take(&mut self.pending) {
            let app = self.apps.entry(name.clone()).or_default();
            let changed = app.apply_changes(members);
            if app.by_address.is_empty() {
                self.apps.remove(&name);
            }
            has_changed |= !changed.is_empty();
            for change in changed {
                self.record_change(&name, change, first_ms);
            }
        }

        if has_changed {
            (self.version, self.prune_at) = (Some(zxid), Some(Instant::now()));
            self.generation += 1;
        }
        self.prune_delta();
    }
}

impl Applications {
    /// Updates the status counts and the delta for a changed instance. `first_ms` is the current
    /// time while the first state is loaded, and `None` afterwards.
    fn record_change(&mut self, app: &Arc<str>, changed: ChangedInstance, first_ms: Option<u64>) {
        let (id, before, after) = changed;
        if let Some(count) =
            before.as_ref().and_then(|previous| self.status_counts.get_mut(previous.status))
        {
            *count -= 1;
        }
        if let Some(after) = &after {
            *self.status_counts.entry(after.status).or_default() += 1;
        }

        let (mut action, instance) = match (before, after) {
            (None, Some(instance)) => (Action::Added, instance),
            (Some(_), Some(instance)) => (Action::Modified, instance),
            (Some(instance), None) => (Action::Deleted, instance),
            (None, None) => return,
        };

        // In the first state every instance is added, but only recent registrations belong in the
        // delta.
        let age_ms = first_ms.map_or(0, |first_ms| first_ms.saturating_sub(instance.changed_ms));
        if age_ms >= EUREKA_DELTA_MS {
            return;
        }

        let key: DeltaKey = (app.clone(), id.into());
        let now = Instant::now();
        let at = now.checked_sub(Duration::from_millis(age_ms)).unwrap_or(now);

        // Nothing is known about the time before the first state, so its instances are not new.
        let mut is_new = first_ms.is_none() && action == Action::Added;
        if let Some(earlier) = self.changes.by_instance().get(&key) {
            // An added instance that no client has read yet stays new when it is modified.
            let is_unread = earlier.reads == self.reads && earlier.action == Action::Added;
            if is_unread && action == Action::Modified {
                action = Action::Added;
            }
            is_new = is_unread && earlier.is_new;
        }

        let reads = self.reads;
        self.changes.insert(key, DeltaChange { at, action, instance, is_new, reads });
    }

    /// Adds a deletion from `age` ago to the delta, unless something has superseded it.
    pub(super) fn add_past_deletion(
        &mut self,
        key: DeltaKey,
        instance: EurekaInstance,
        age: Duration,
    ) {
        let is_listed = self.apps.get(&key.0).is_some_and(|app| app.get(&key.1, true).is_some());
        if is_listed || self.changes.by_instance().contains_key(&key) {
            return;
        }

        let now = Instant::now();
        let change = DeltaChange {
            at: now.checked_sub(age).unwrap_or(now),
            action: Action::Deleted,
            instance: Arc::new(instance),
            is_new: false,
            reads: self.reads,
        };
        self.changes.insert(key, change);
        self.prune_at = Some(now);
        self.generation += 1;
    }

    /// Drops expired changes from the delta. New instances expire sooner if there are many.
    pub(super) fn prune_delta(&mut self) {
        let now = Instant::now();
        if self.prune_at.is_none_or(|due| now < due) {
            return;
        }

        let old_len = self.changes.by_instance().len();
        let mut due = self.changes.expire(now);
        let is_complete_again = self.incomplete_until.take_if(|until| *until <= now).is_some();

        // The delta has overflowed. Clients must fetch the full list until the dropped changes
        // would have expired anyway.
        if self.changes.by_instance().len() > EUREKA_CHANGES_MAX {
            self.changes = DeltaChanges::default();
            self.incomplete_until = Some(now + Duration::from_millis(EUREKA_DELTA_MS));
            due = None;
        }
        self.prune_at = due.into_iter().chain(self.incomplete_until).min();

        // Invalidate cached responses if the delta has changed.
        self.generation +=
            u64::from(is_complete_again || self.changes.by_instance().len() != old_len);
    }

    /// Returns the zxid of the latest change, and Eureka's `apps__hashcode`: the number of
    /// instances per status, such as `DOWN_1_UP_12_`. A client that computes a different hash code
    /// from its own copy fetches the full list again.
    pub(super) fn version(&self) -> (Zxid, String) {
        (self.version.unwrap_or_default(), format_hash_code(&self.status_counts))
    }

    /// Returns the instances that match `query`. Returns `None` if there is no such application or
    /// instance, or if the delta is incomplete.
    pub(super) fn find(&mut self, query: &Query) -> Option<ListedApplications> {
        self.reads += 1;

        let every = |_: &EurekaInstance| true;
        let single = |name: &Arc<str>, app: &App, id: &str| {
            // Failing probes only affect an instance's status while the application has a healthy
            // instance.
            let instance = app.get(id, app.healthy_count > 0)?;
            Some(vec![(name.clone(), vec![(instance.clone(), Action::Added)])])
        };

        match query {
            Query::All => Some(self.list_matching(every)),
            Query::Vip(vip) => Some(self.list_matching(|instance| has_vip(&instance.vips[0], vip))),
            Query::SecureVip(vip) => {
                Some(self.list_matching(|instance| has_vip(&instance.vips[1], vip)))
            }
            Query::Delta => self.incomplete_until.is_none().then(|| self.delta()),
            Query::App(name) => {
                let (name, app) = self.apps.get_key_value(&**name)?;
                let listed = matching_instances(app, every);
                (!listed.is_empty()).then(|| vec![(name.clone(), listed)])
            }
            Query::Instance(Some(name), id) => {
                let (name, app) = self.apps.get_key_value(&**name)?;
                single(name, app, id)
            }
            Query::Instance(None, id) => {
                self.apps.iter().find_map(|(name, app)| single(name, app, id))
            }
        }
    }

    /// Returns the recent changes. Deletions come last, because py-eureka-client ignores the rest
    /// of a delta after a deletion from an application that it does not know.
    fn delta(&self) -> ListedApplications {
        let mut listed = ListedApplications::new();
        for ((name, _), change) in self.changes.by_instance() {
            let change = (change.instance.clone(), change.action);
            match listed.last_mut() {
                Some((last, changes)) if last == name => changes.push(change),
                _ => listed.push((name.clone(), vec![change])),
            }
        }

        let is_deleted = |(_, action): &(Arc<EurekaInstance>, Action)| *action == Action::Deleted;
        for (name, changes) in &mut listed {
            changes.sort_by_key(is_deleted);
            if let Some(app) = self.apps.get(name) {
                repeat_successors(app, changes);
            }
        }
        listed.sort_by_key(|(_, changes)| changes.iter().all(is_deleted));
        listed
    }

    fn list_matching(&self, predicate: impl Fn(&EurekaInstance) -> bool) -> ListedApplications {
        let apps =
            self.apps.iter().map(|(name, app)| (name.clone(), matching_instances(app, &predicate)));
        apps.filter(|(_, instances)| !instances.is_empty()).collect()
    }
}

fn format_hash_code(status_counts: &BTreeMap<&'static str, usize>) -> String {
    let counts = status_counts.iter().filter(|(_, count)| **count > 0);
    counts.map(|(status, count)| format!("{status}_{count}_")).collect()
}

/// Returns the `apps__hashcode` of only the `listed` instances.
pub(super) fn hash_code_of(listed: &ListedApplications) -> String {
    let mut status_counts: BTreeMap<&'static str, usize> = BTreeMap::new();
    for (instance, _) in listed.iter().flat_map(|(_, instances)| instances) {
        *status_counts.entry(instance.status).or_default() += 1;
    }
    format_hash_code(&status_counts)
}

/// Moves or adds to the end of `changes` the instances of `app` that have the host name and the
/// port of a deleted one. eureka-js-client ignores IDs, so the deletion removes them too.
fn repeat_successors(app: &App, changes: &mut Vec<(Arc<EurekaInstance>, Action)>) {
    let deleted = changes.iter().filter(|(_, action)| *action == Action::Deleted);
    let successors: BTreeMap<_, _> =
        map_of(deleted.flat_map(|(instance, _)| app.at_endpoint_of(instance)));

    let moved: BTreeSet<_> = successors.values().map(|it| Arc::as_ptr(it)).collect();
    changes.retain(|(instance, _)| !moved.contains(&Arc::as_ptr(instance)));
    changes.extend(successors.values().map(|it| (Arc::clone(it), Action::Added)));
}

/// Returns whether the comma-separated list `vips` contains `vip`, ignoring case.
fn has_vip(vips: &Option<String>, vip: &str) -> bool {
    let mut entries = vips.iter().flat_map(|vips| vips.split(','));
    entries.any(|entry| entry.trim().eq_ignore_ascii_case(vip))
}

fn matching_instances(
    app: &App,
    predicate: impl Fn(&EurekaInstance) -> bool,
) -> Vec<(Arc<EurekaInstance>, Action)> {
    let instances = app.instances().filter(|instance| predicate(instance));
    instances.map(|instance| (instance.clone(), Action::Added)).collect()
}

#[cfg(test)]
mod tests {
    use roost_cluster::node::testing::{apply, open, path, put};
    use roost_core::tree::Tree;
    use roost_core::types::{Acl, Op, Perms, SessionId};

    use super::*;
    use crate::eureka::limits::{EUREKA_NEW_MAX, EUREKA_NEW_MS};
    use crate::services::discovery::ServiceIndex;

    const SPRING: &str =
        r#"{\"hostName\":\"H1\",\"dataCenter\":\"MyOwn\",\"securePort\":[8443,true]}"#;

    /// Registers an instance with its own session. A non-empty `eureka` makes it a Eureka
    /// registration with that metadata.
    fn register(tree: &mut Tree, path: &str, host: &str, port: u16, eureka: &str) {
        let session = open(tree);
        let metadata = match eureka {
            "" => String::new(),
            eureka => format!(r#","metadata":{{"eureka-instance":"{eureka}"}}"#),
        };
        let data = format!(r#"{{"host":"{host}","port":{port}{metadata}}}"#);
        put(tree, session, path, &data);
    }

    fn deregister(tree: &mut Tree, path: &str) {
        let path = self::path(path);
        apply(tree, SessionId::NONE, Op::Delete { path, version: None });
    }

    /// Returns the visible instance IDs of `shop`, and checks that the incrementally updated
    /// `index` agrees with one built from scratch.
    fn visible_ids(index: &mut ServiceIndex<Applications>, tree: &Tree) -> Vec<String> {
        let ids = |index: &mut ServiceIndex<Applications>| -> Vec<String> {
            index.advance(tree);
            index.load_all();
            let app = index.projection.apps.get("SHOP");
            app.into_iter().flat_map(|app| app.by_id.keys().cloned()).collect()
        };

        let incremental = ids(index);
        let mut fresh = ServiceIndex::new(&Tree::new(), "", &[]);
        assert_eq!(incremental, ids(&mut fresh));
        assert_eq!(index.projection.version().1, fresh.projection.version().1);
        incremental
    }

    #[test]
    fn provider_registered_through_several_protocols_is_one_instance() {
        for (service, host, port) in [
            ("shop", "10.0.0.7", 8080),
            // Other protocols may register the host name, another spelling, or the secure port.
            ("shop", "h1", 8080),
            ("Shop", "::ffff:10.0.0.7", 8080),
            ("Shop", "10.0.0.7", 8443),
        ] {
            for is_eureka_first in [true, false] {
                let mut tree = Tree::new();
                let mut index = ServiceIndex::new(&Tree::new(), "", &[]);
                let eureka = "/services/shop/providers/h1:shop:8080";
                let other = format!("/services/{service}/providers/shop-8080@10.0.0.7");

                for is_eureka in [is_eureka_first, !is_eureka_first] {
                    if is_eureka {
                        register(&mut tree, eureka, "10.0.0.7", 8080, SPRING)
                    } else {
                        register(&mut tree, &other, host, port, "")
                    }
                    visible_ids(&mut index, &tree);
                }

                assert_eq!(
                    visible_ids(&mut index, &tree),
                    ["h1:shop:8080"],
                    "{service} {host}:{port}"
                );
                deregister(&mut tree, eureka);
                assert_eq!(
                    visible_ids(&mut index, &tree),
                    ["shop-8080@10.0.0.7"],
                    "the other instance remains"
                );
            }
        }
    }

    #[test]
    fn a_successor_at_the_same_host_name_and_port_follows_the_deletion() {
        // The successor can have another IP address, and so be listed before the deletion.
        for successor_host in ["10.0.0.7", "10.1.0.7"] {
            let mut tree = Tree::new();
            let mut index = ServiceIndex::new(&Tree::new(), "", &[]);
            register(&mut tree, "/services/shop/providers/a@east", "10.0.0.7", 80, SPRING);
            visible_ids(&mut index, &tree);
            register(&mut tree, "/services/shop/providers/a", successor_host, 80, SPRING);
            visible_ids(&mut index, &tree);
            deregister(&mut tree, "/services/shop/providers/a@east");
            assert_eq!(visible_ids(&mut index, &tree), ["a"]);

            let delta = index.projection.find(&Query::Delta).unwrap();
            let actions: Vec<Action> = delta[0].1.iter().map(|(_, action)| *action).collect();
            assert_eq!(actions, [Action::Deleted, Action::Added], "{successor_host}");
        }
    }

    #[test]
    fn services_whose_names_differ_in_case_are_one_application() {
        let mut tree = Tree::new();
        let mut index = ServiceIndex::new(&Tree::new(), "", &[]);
        register(&mut tree, "/services/shop/providers/a", "10.0.0.7", 80, "");
        register(&mut tree, "/services/shop/providers/b", "10.0.0.7", 81, "");
        assert_eq!(visible_ids(&mut index, &tree), ["a", "b"]);

        register(&mut tree, "/services/Shop/providers/c", "10.0.0.7", 80, "");
        assert_eq!(visible_ids(&mut index, &tree), ["b", "c"], "a is an earlier c");

        deregister(&mut tree, "/services/Shop/providers/c");
        assert_eq!(visible_ids(&mut index, &tree), ["a", "b"]);
    }

    #[test]
    fn readable_instances_are_visible_under_an_unlistable_znode() {
        let mut tree = Tree::new();
        let mut index = ServiceIndex::new(&Tree::new(), "", &[]);
        register(&mut tree, "/services/shop/providers/a", "10.0.0.7", 80, "");
        assert_eq!(visible_ids(&mut index, &tree), ["a"]);

        let acl = vec![Acl::everyone(Perms::CREATE)];
        let op = Op::SetAcl { path: path("/services"), acl, aversion: None };
        apply(&mut tree, SessionId::NONE, op);
        assert_eq!(visible_ids(&mut index, &tree), ["a"]);
    }

    #[tokio::test(start_paused = true)]
    async fn delta_shrinks_soon_after_a_mass_registration() {
        let mut index = ServiceIndex::<Applications>::new(&Tree::new(), "", &[]);
        let mut tree = Tree::new();
        let path_of = |id: usize| format!("/services/web/providers/i{id}");
        let register = |tree: &mut Tree, id, port| {
            let data = format!(r#"{{"host":"10.0.0.7","port":{port}}}"#);
            put(tree, SessionId::NONE, &path_of(id), &data);
        };

        // Returns the hash code and the number of changes in the delta.
        let mut delta = |tree: &Tree| {
            index.advance(tree);
            index.load_all();
            index.projection.prune_delta();
            let delta = index.projection.find(&Query::Delta).expect("there is a delta");
            (
                index.projection.version().1,
                delta.iter().map(|(_, changes)| changes.len()).sum::<usize>(),
            )
        };

        register(&mut tree, 0, 1);
        delta(&tree);
        deregister(&mut tree, &path_of(0));
        delta(&tree);

        // i0 is not new: clients may still have its earlier version, and the hash code would not
        // reveal that.
        register(&mut tree, 0, 2);
        for id in 1..EUREKA_NEW_MAX + 2 {
            register(&mut tree, id, id + 2);
        }

        let total = EUREKA_NEW_MAX + 2;
        let hash = format!("UP_{}_", EUREKA_NEW_MAX + 2);
        assert_eq!(delta(&tree), (hash.clone(), total));

        tokio::time::advance(Duration::from_millis(2 * EUREKA_NEW_MS)).await;
        assert_eq!(delta(&tree), (hash, 1), "i0 stays");

        // A later change to the same instance gets a full lifetime of its own.
        deregister(&mut tree, &path_of(0));
        assert_eq!(delta(&tree).1, 1);
        tokio::time::advance(Duration::from_millis(EUREKA_DELTA_MS - 1)).await;
        deregister(&mut tree, &path_of(1));
        assert_eq!(delta(&tree).1, 2);

        tokio::time::advance(Duration::from_millis(2 * EUREKA_DELTA_MS)).await;
        assert_eq!(delta(&tree).1, 0);
    }
}
