//! A view of one service at one zxid, with its instances and consumers in all layouts. Above
//! the node, only this folder parses registrations.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use roost_cluster::blocking::{SMALL_MAX, work_on};
use roost_cluster::node::Node;
use roost_core::access::Right;
use roost_core::api::SiteFreshness;
use roost_core::policy::{self, Reach};
use roost_core::registry::{
    self, Category, DubboRules, EffectiveInstance, Health, Instance, LayoutKind, List,
    StatusSource, native_directory,
};
use roost_core::sites;
use roost_core::tree::{Lists, Tree, Znode, permits};
use roost_core::types::{AclId, Code, Error, Perms, Stat, ZnodePath, Zxid, hash, map_of};

use super::dubbo_filter::DubboPort;
use super::grants::ServiceGrants;
use super::instances::{Address, Instances, Registered, instance_sort_key};
use super::labels::LabelBudget;
use super::selection::{Selection, is_dubbo_application, is_optional};
use crate::services::{Caller, ServiceError};

/// The reason reported for an entry that the caller may not read. Clients recognize its beginning.
pub(crate) const NOT_PERMITTED: &str = "you may not read it: denied by its access control list";

/// The reason reported for a Consul instance that has no port.
const NO_PORT: &str = "it has no port, so only Consul and DNS clients see it";

/// The estimated size of a registration in a response, excluding its path and data, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 512;

/// A znode in a list of instances or consumers.
#[derive(Clone)]
pub(crate) struct ListEntry<'a> {
    pub(crate) path: &'a ZnodePath,
    pub(crate) list: List<'a>,
    /// The entry's health, and the zxid since which neither its health nor the way it is parsed has
    /// changed.
    pub(crate) health: (Health, Zxid),
    znode: &'a Znode,
    may_read: bool,
}

impl<'a> ListEntry<'a> {
    pub(crate) fn stat(&self) -> Stat {
        self.znode.stat()
    }

    /// Returns whether the entry's provider is dead, which hides it from consumers.
    pub(crate) fn is_gone(&self) -> bool {
        self.health.0 == Health::Gone
    }

    /// Returns the entry's data. Fails if the caller may not read it.
    fn data(&self) -> Result<Option<&'a [u8]>, String> {
        if self.may_read { Ok(self.znode.bytes()) } else { Err(NOT_PERMITTED.to_owned()) }
    }

    /// Parses the entry as a consumer and returns its metadata.
    pub(crate) fn consumer(&self) -> Result<BTreeMap<String, String>, String> {
        registry::parse_consumer(&self.list, self.path.name(), self.data()?)
            .map_err(|err| err.to_string())
    }
}

/// A service at one zxid, as visible to a client with the given authority.
pub(crate) struct ServiceView<'a> {
    pub(super) tree: &'a Tree,
    pub(crate) authority: &'a [AclId],
    /// What the client requested, with its Dubbo applications resolved.
    pub(crate) selection: Selection,
    lists: Vec<(&'a ZnodePath, List<'a>)>,
    /// The lists that are left out, because they have no instances and the client may not read
    /// them.
    skipped: Vec<&'a ZnodePath>,
    /// The Dubbo rules, keyed by the parent of the list that they apply to. They are parsed on
    /// first use.
    rules: OnceCell<BTreeMap<&'a str, DubboRules>>,
}

impl<'a> ServiceView<'a> {
    /// Creates a view of the selected service.
    ///
    /// Fails with `no_node` if the service has no lists. Fails with `no_auth` if the caller may not
    /// read one that has instances, because silently omitting it would look like an outage.
    pub(crate) fn new(
        tree: &'a Tree,
        authority: &'a [AclId],
        selection: Selection,
    ) -> Result<ServiceView<'a>, ServiceError> {
        let selection = selection.resolve(tree);
        let mut lists = selection.lists(tree);
        lists.retain(|(path, list)| {
            !is_optional(list) || tree.readable(path.as_str(), authority).is_ok()
        });

        let grants = ServiceGrants { tree, authority, selection: &selection };
        let mut skipped = Vec::new();
        if let Some((path, _)) = lists.iter().find(|(path, _)| !grants.allow_reading(path)) {
            skipped = grants.skippable(&lists, Right::Read);
            if skipped.is_empty() {
                return Err(ServiceError::unreadable(tree, authority, path.as_str(), Code::NoAuth));
            }
        }

        lists.retain(|(path, _)| !skipped.contains(path));
        if lists.is_empty() {
            return Err(selection.not_found_error().with_zxid(tree.zxid()));
        }

        Ok(ServiceView { tree, authority, selection, lists, skipped, rules: OnceCell::new() })
    }

    /// Creates a view for a subscriber. In addition to the errors of `new`, fails with `no_auth` if
    /// the client is no longer allowed to subscribe to the service.
    pub(crate) fn for_subscriber(
        tree: &'a Tree,
        authority: &'a [AclId],
        selection: Selection,
    ) -> Result<ServiceView<'a>, ServiceError> {
        let service = ServiceView::new(tree, authority, selection)?;
        let may_subscribe = |(path, list): &(&ZnodePath, List<'_>)| {
            (is_optional(list)
                || service.grants().allow(path, Right::Follow)
                || service.grants().skippable(&service.lists, Right::Follow).contains(path))
                && (!list.category.is_instances() || service.grants().allow_subscribing(path))
        };
        if service.lists.iter().all(may_subscribe) {
            Ok(service)
        } else {
            Err(service.denied_error())
        }
    }

    /// Creates a view for use in a list of services. Returns `None` if the caller may not read the
    /// service, without recording a denied request in the audit log.
    pub(crate) fn for_listing(
        node: &Node,
        caller: &'a Caller,
        tree: &'a Tree,
        selection: Selection,
    ) -> Option<ServiceView<'a>> {
        let service = ServiceView::new(tree, &caller.authority, selection).ok()?;
        let is_permitted = |(path, list): &(&ZnodePath, List<'_>)| {
            service.grants().allow(path, Right::Read)
                && (!list.category.is_instances()
                    || authorize_list(node, caller, path.as_str()).is_ok())
        };
        service.lists.iter().all(is_permitted).then_some(service)
    }

    pub(super) fn grants(&self) -> ServiceGrants<'_> {
        ServiceGrants { tree: self.tree, authority: self.authority, selection: &self.selection }
    }

    /// Returns whether `entry` is in a list that the view leaves out.
    pub(super) fn skips(&self, entry: &ZnodePath) -> bool {
        self.skipped.iter().any(|list| entry.parent_str() == Some(list.as_str()))
    }

    /// Returns the error for a client that may not subscribe to the service.
    pub(super) fn denied_error(&self) -> ServiceError {
        let message =
            format!("a policy does not allow you to subscribe to {}", self.selection.service);
        ServiceError::with_message(Code::NoAuth, message).with_zxid(self.tree.zxid())
    }

    /// Returns the originally registered values of the fields that overrides or Dubbo rules have
    /// changed, keyed by JSON pointer.
    pub(crate) fn declared_values(&self, registered: &Registered<'a>) -> BTreeMap<String, Value> {
        if registered.kind.has_rules() {
            let entry = self
                .entry_at(registered.path)
                .filter(|_| self.rules_for(registered.path).is_some());
            let original = entry.and_then(|entry| self.instance_without_rules(&entry).ok());
            return original.map_or_else(BTreeMap::new, |original| {
                original.instance.original_values(&registered.instance)
            });
        }
        self.tree.patched(registered.path).before
    }

    /// Returns how current the instances from `site` are.
    pub(crate) fn freshness(&self, site: &str) -> Option<SiteFreshness> {
        let link = sites::link(self.tree, site)?;
        Some(SiteFreshness { state: link.state, last_contact_ms: link.last_contact_ms })
    }

    /// Returns the instance lists that consumers subscribe to. An empty Curator list is skipped,
    /// because only its path suggests that it is one.
    pub(crate) fn subscribed_lists(&self) -> Vec<&'a ZnodePath> {
        let is_subscribed = |path: &ZnodePath, list: &List<'_>| {
            let state = self.tree.services().list(path.as_str());
            let has_entries = state.is_some_and(|state| state.entries > 0);
            list.category.is_instances() && (list.layout != LayoutKind::Curator || has_entries)
        };

        let lists = self.lists.iter().filter(|(path, list)| is_subscribed(path, list));
        lists.map(|(path, _)| *path).collect()
    }

    /// Returns the zxid of the service's last change, and its checksum. Only instance lists count
    /// if `instances_only` is set. Runs in O(lists).
    pub(crate) fn revision_and_checksum(&self, instances_only: bool) -> (Zxid, u64) {
        let mut revision = Zxid(0);
        let mut checksum = 0_u64;
        for (path, list) in &self.lists {
            // A mapping has no entries, but its data determines which applications provide the
            // service.
            if list.category == Category::Mapping {
                let changed = self.tree.get(path.as_str()).map(|znode| znode.stat().mzxid);
                revision = revision.max(changed.unwrap_or_default());
            }

            if (!instances_only || list.category.is_instances())
                && let Some(state) = self.tree.services().list(path.as_str())
            {
                revision = revision.max(state.revision);
                checksum = checksum.wrapping_add(state.sign);
            }
        }
        (revision, checksum)
    }

    /// Returns a hash that changes on this node whenever the view shows something else to a client
    /// with the same [visibility](Tree::visibility). Runs in O(lists).
    pub(crate) fn version(&self) -> u64 {
        let tree = self.tree;
        let states = self.lists.iter().map(|(path, _)| {
            (path, tree.services().list(path.as_str()).map(|state| (state.revision, state.sign)))
        });

        // Whether an application provides an interface is recorded outside of the lists.
        let has_applications = !self.selection.applications.is_empty();
        let other = if has_applications { tree.zxid() } else { tree.last_indirect_change() };
        hash(&(
            Vec::from_iter(states),
            self.revision_and_checksum(false),
            other,
            tree.feature_level(),
        ))
    }

    /// Returns the number of entries in all lists. Runs in O(lists).
    pub(crate) fn entry_count(&self) -> usize {
        let states =
            self.lists.iter().filter_map(|(path, _)| self.tree.services().list(path.as_str()));
        states.map(|state| state.entries).sum()
    }

    /// Iterates over the entries in the lists whose category satisfies `is_wanted`, sorted by
    /// list and name. Entries of dead providers are skipped.
    pub(crate) fn entries(
        &self,
        is_wanted: fn(Category) -> bool,
    ) -> impl Iterator<Item = ListEntry<'a>> {
        self.all_entries(is_wanted).filter(|entry| !entry.is_gone())
    }

    /// Like [`ServiceView::entries`], but includes the entries of dead providers.
    pub(crate) fn all_entries(
        &self,
        is_wanted: fn(Category) -> bool,
    ) -> impl Iterator<Item = ListEntry<'a>> {
        let lists = self.lists.iter().filter(move |(_, list)| is_wanted(list.category));
        lists.flat_map(|(path, list)| {
            let children =
                self.tree.get(path.as_str()).into_iter().flat_map(|znode| znode.children());
            children
                .filter_map(|path| self.entry(path, list.clone(), self.tree.get(path.as_str())?))
        })
    }

    /// Iterates over the instances whose providers are dead, each with the reason.
    pub(crate) fn dead_entries(&self) -> impl Iterator<Item = (ListEntry<'a>, &'static str)> {
        let dead = self.all_entries(Category::is_instances).filter(ListEntry::is_gone);
        dead.filter_map(move |entry| {
            let (record, _) = self.tree.finding(entry.path, entry.stat().czxid)?;
            Some((entry, record.absence?.reason()?))
        })
    }

    /// Returns the entry at `path`, if it is in one of the service's instance lists.
    pub(crate) fn entry_at(&self, path: &'a ZnodePath) -> Option<ListEntry<'a>> {
        let (list, _) = self.tree.layouts().entry_at(path).filter(|_| !self.skips(path))?;
        let znode = self.tree.get(path.as_str()).filter(|_| self.selection.includes_list(&list))?;
        self.entry(path, list, znode)
    }

    /// Creates the entry for a child of `list`. Returns `None` if the child is not an entry.
    fn entry(
        &self,
        path: &'a ZnodePath,
        list: List<'a>,
        znode: &'a Znode,
    ) -> Option<ListEntry<'a>> {
        if !self.tree.is_entry(list.layout, path.name(), znode) {
            return None;
        }

        let may_read = permits(znode.acl(), self.authority, Perms::READ)
            && (self.tree.may_in_service(self.authority, path.as_str(), Right::Read)
                || (znode.site().is_some() && self.grants().cover_failover(Right::Read)));
        let health = self.tree.entry_health(path, list.layout, znode.stat().czxid);
        Some(ListEntry { path, list, health, znode, may_read })
    }

    /// Parses `entry` into the instance that clients see, with overrides and Dubbo rules applied.
    pub(crate) fn instance(&self, entry: &ListEntry<'_>) -> Result<EffectiveInstance, String> {
        let mut effective = self.instance_without_rules(entry)?;
        self.check_provides_service(&entry.list, &effective.instance)?;

        if entry.list.layout.has_rules()
            && let Some(rules) = self.rules_for(entry.path)
        {
            let original_status = effective.instance.status.clone();
            rules.apply(&mut effective.instance);
            if effective.instance.status != original_status {
                effective.status_by = StatusSource::Operator;
            }
        }

        Ok(effective)
    }

    fn instance_without_rules(&self, entry: &ListEntry<'_>) -> Result<EffectiveInstance, String> {
        let mut effective = self
            .tree
            .effective_instance(&entry.list, entry.path, entry.data()?, entry.health.0)
            .map_err(|err| match self.instance_without_port(entry) {
                Some(_) => NO_PORT.to_owned(),
                None => err.to_string(),
            })?;
        effective.instance.site = entry.znode.site().map(str::to_owned);
        Ok(effective)
    }

    /// Parses `entry` if it is a Consul instance that has no port.
    fn instance_without_port(&self, entry: &ListEntry<'_>) -> Option<EffectiveInstance> {
        let ListEntry { list, path, health: (health, _), .. } = entry;
        let data = entry.data().ok()?;
        let mut effective = self.tree.effective_instance_without_port(list, path, data, *health)?;
        effective.instance.site = entry.znode.site().map(str::to_owned);
        Some(effective)
    }

    /// Like [`ServiceView::instance`], but also accepts a Consul instance that has no port.
    fn any_instance(&self, entry: &ListEntry<'_>) -> Result<EffectiveInstance, String> {
        self.instance(entry).or_else(|reason| self.instance_without_port(entry).ok_or(reason))
    }

    /// Checks that an instance of a Dubbo application provides this service, if the metadata of its
    /// revision lists its services. During a rollout, only some instances of an application may
    /// provide an interface.
    fn check_provides_service(&self, list: &List<'_>, instance: &Instance) -> Result<(), String> {
        let application = &*list.service;
        let service = self.selection.service.as_str();
        let Some(revision) = instance.metadata_revision.as_deref() else { return Ok(()) };
        if application == service || !is_dubbo_application(instance) {
            return Ok(());
        }

        let metadata = registry::revision_path(list.namespace, application, revision).ok();
        let znode = metadata.and_then(|path| self.tree.get(path.as_str()));
        match znode.and_then(|znode| registry::revision_provides(znode.data()?, service)) {
            Some(false) => {
                Err(format!("revision {revision} of {application} does not offer {service}"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the Dubbo rules that may apply to the entry at path `entry`, if there are any.
    fn rules_for(&self, entry: &ZnodePath) -> Option<&DubboRules> {
        let by_parent = self.rules.get_or_init(|| self.load_rules());
        by_parent.get(list_parent(entry)?).filter(|rules| !rules.is_empty())
    }

    /// Parses the service's Dubbo rules, and groups them by the parent of their list.
    fn load_rules(&self) -> BTreeMap<&'a str, DubboRules> {
        let mut by_parent: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for entry in self.entries(|category| category == Category::Configurator) {
            if let Some(parent) = list_parent(entry.path)
                && let Ok(rule) = registry::parse_rule(entry.path.name())
            {
                by_parent.entry(parent).or_default().push(rule);
            }
        }

        map_of(by_parent.into_iter().map(|(parent, rules)| (parent, DubboRules::new(rules))))
    }

    /// Returns the service's instances, with Dubbo rules applied. Runs in O(entries).
    ///
    /// An instance that is registered in several layouts appears once. If several sessions have
    /// registered the same address, only the newest registration appears.
    ///
    /// In a large service, the instances lack their labels. See [`ServiceView::with_labels`].
    pub(crate) fn instances(&self) -> Instances<'a> {
        let mut instances = Instances::default();
        let mut by_address: BTreeMap<Address, Vec<Registered<'a>>> = BTreeMap::new();
        let mut budget = LabelBudget::default();
        for entry in self.entries(Category::is_instances) {
            match self.to_registration(&entry, self.instance(&entry)) {
                Ok(Some(parsed)) => {
                    // Most addresses have one registration, and a `Vec` would make room for four.
                    let group = by_address.entry(parsed.address());
                    let group = group.or_insert_with(|| Vec::with_capacity(1));
                    group.push(parsed.trim(&entry, &mut budget));
                }
                Ok(None) => {}
                Err(reason) => instances.unparsable.push((entry, reason)),
            }
        }

        instances.all.reserve_exact(by_address.len());
        for group in by_address.into_values() {
            instances.add(group);
        }
        instances.all.sort_unstable_by(|(a, _), (b, _)| {
            instance_sort_key(a.path).cmp(&instance_sort_key(b.path))
        });
        instances
    }

    /// Restores the labels of `registered`, if they were dropped to save memory.
    pub(crate) fn with_labels(&self, mut registered: Registered<'a>) -> Registered<'a> {
        if let Some(entry) = registered.trimmed_from.take() {
            registered.instance.metadata = self.parse_again(&entry).metadata;
        }
        registered
    }

    /// Returns the instance of an entry for which [`ServiceView::instance`] has succeeded.
    pub(crate) fn parse_again(&self, entry: &ListEntry<'_>) -> Instance {
        self.any_instance(entry).expect("the state of a view does not change").instance
    }

    /// Like `entry_at`, but takes the path as a string.
    pub(super) fn find_entry(&self, path: &str) -> Option<ListEntry<'a>> {
        let (found, _) = self.tree.subtree(path).next()?;
        self.entry_at(found).filter(|entry| entry.path.as_str() == path)
    }

    /// Returns the registration at `path`, if it belongs to the service and the client may read it.
    pub(crate) fn registered_at(&self, path: &str) -> Option<Registered<'a>> {
        let entry = self.find_entry(path)?;
        self.to_registration(&entry, self.instance(&entry)).ok()?
    }

    /// If `path` is a live entry of the service, but not an instance for this client, returns why.
    pub(crate) fn unparsable_reason(&self, path: &ZnodePath) -> Option<String> {
        let entry = self.find_entry(path.as_str()).filter(|entry| !entry.is_gone())?;
        if !entry.may_read {
            return Some(NOT_PERMITTED.to_owned());
        }
        self.to_registration(&entry, self.any_instance(&entry)).err()
    }

    /// Like [`ServiceView::registered_at`], but drops the labels unless `budget` admits them. It
    /// also returns a Consul instance that has no port.
    pub(super) fn trimmed_at(
        &self,
        path: &str,
        budget: &mut LabelBudget,
    ) -> Option<Registered<'a>> {
        let entry = self.find_entry(path)?;
        Some(self.to_registration(&entry, self.any_instance(&entry)).ok()??.trim(&entry, budget))
    }

    /// Combines `entry` and its `parsed` instance into a registration. Returns `None` if it is not
    /// selected. Fails with the reason if it could not be parsed.
    fn to_registration(
        &self,
        entry: &ListEntry<'a>,
        parsed: Result<EffectiveInstance, String>,
    ) -> Result<Option<Registered<'a>>, String> {
        let is_same_service = entry.list.service == self.selection.service;
        // From an application that provides this interface, only the Dubbo instances count.
        if !is_same_service
            && !parsed.as_ref().is_ok_and(|parsed| is_dubbo_application(&parsed.instance))
        {
            return Ok(None);
        }

        let EffectiveInstance { instance, status_by, checked } = parsed?;
        if !self.selection.matches(&instance) {
            return Ok(None);
        }

        let dubbo_port = if is_same_service {
            DubboPort::declared_by(&instance)
        } else {
            Some(DubboPort::Exempt)
        };
        Ok(Some(Registered {
            tree: self.tree,
            path: entry.path,
            kind: entry.list.layout,
            stat: entry.stat(),
            health: entry.health,
            instance,
            status_by,
            checked,
            dubbo_port,
            trimmed_from: None,
        }))
    }
}

/// Returns the parent of the list that contains `entry`.
fn list_parent(entry: &ZnodePath) -> Option<&str> {
    Some(entry.parent_str()?.rsplit_once('/')?.0)
}

/// Returns a path of the service on which the client lacks `right`, if there is one.
///
/// If the service has no lists, the parent of its future list is checked instead, so that a
/// rejection does not reveal whether the service exists.
pub(crate) fn find_denied_path(
    tree: &Tree,
    authority: &[AclId],
    selection: &Selection,
    right: Right,
) -> Option<ZnodePath> {
    if !tree.access().are_logins_required() {
        return None;
    }

    let lists = selection.clone().resolve(tree).required_lists(tree);
    let mut paths: Vec<ZnodePath> = lists.iter().map(|(path, _)| (*path).clone()).collect();
    if paths.is_empty() {
        let path = native_directory(&selection.namespace, &selection.service, "providers");
        paths.extend(path.ok().and_then(|path| path.parent()));
    }

    let grants = ServiceGrants { tree, authority, selection };
    let denied = paths.into_iter().find(|path| !grants.allow(path, right));
    denied.filter(|_| grants.skippable(&lists, right).is_empty())
}

/// Checks that the caller has `right` on a service, and that policies allow it to subscribe to all
/// of the service's instance lists.
pub(crate) fn authorize(
    node: &Node,
    caller: &Caller,
    tree: &Tree,
    selection: &Selection,
    right: Right,
) -> Result<(), ServiceError> {
    if let Some(path) = find_denied_path(tree, &caller.authority, selection, right) {
        let permitted =
            node.access().permit_at(caller.session, &caller.authority, path.as_str(), right);

        // A consumer needs no grant on a whole directory of etcd keys, so suggest the name.
        permitted.map_err(|_| Error::NotPermitted {
            why: tree.service_denial_message(&caller.authority, path.as_str(), right),
            multi_index: None,
        })?;
    }

    let lists = selection.clone().resolve(tree).lists(tree);
    for (path, list) in &lists {
        if list.category.is_instances() {
            authorize_list(node, caller, path.as_str())?;
        }
    }
    Ok(())
}

/// Like `authorize`, but also checks the service's native provider list if that does not exist yet,
/// since a subscriber will receive its future changes.
pub(crate) fn authorize_subscriber(
    node: &Node,
    caller: &Caller,
    tree: &Tree,
    selection: &Selection,
    right: Right,
) -> Result<(), ServiceError> {
    authorize(node, caller, tree, selection, right)?;
    match native_directory(&selection.namespace, &selection.service, "providers") {
        Ok(native) if tree.services().list(native.as_str()).is_none() => {
            authorize_list(node, caller, native.as_str())
        }
        _ => Ok(()),
    }
}

/// Checks that policies allow the caller to subscribe to the instance list at `path`.
fn authorize_list(node: &Node, caller: &Caller, path: &str) -> Result<(), ServiceError> {
    Ok(node.access().admit_subscription(caller.session, &caller.authority, path, Reach::Entries)?)
}

/// Returns whether a client may read the instance list at `path`, and policies allow it to
/// subscribe. A denial is not recorded in the audit log.
pub(crate) fn may_subscribe_to_list(tree: &Tree, authority: &[AclId], path: &ZnodePath) -> bool {
    tree.may_in_service(authority, path.as_str(), Right::Read)
        && policy::may_subscribe(tree.policies(), path.as_str(), Reach::Entries, authority)
}

/// Returns whether a client's grants and the access control lists let it find the list at `path`,
/// which may have been deleted. Unlike [`Tree::is_discoverable`], this is about the list's
/// instances, so the name of their service is enough for any directory of etcd keys.
pub(crate) fn may_find_list(tree: &Tree, authority: &[AclId], path: &ZnodePath) -> bool {
    let mut ancestors = path.self_and_ancestors().skip(1).filter_map(|ancestor| tree.get(ancestor));
    ancestors.all(|znode| permits(znode.acl(), authority, Perms::READ))
        && tree.may_in_service(authority, path.as_str(), Right::Read)
}

/// Like [`may_find_list`], but checks the list's own access control list instead of its ancestors'.
pub(crate) fn may_read_list(tree: &Tree, authority: &[AclId], path: &ZnodePath) -> bool {
    tree.get(path.as_str()).is_none_or(|znode| permits(znode.acl(), authority, Perms::READ))
        && tree.may_in_service(authority, path.as_str(), Right::Read)
}

/// Returns whether `lists` belong to a real service, rather than just being the ancestors of a
/// serverset. Runs in O(lists).
pub(crate) fn is_service(tree: &Tree, lists: Lists<'_>) -> bool {
    lists.iter().any(|path| {
        let list = tree.layouts().list_at(path.as_str());
        list.is_none_or(|list| list.layout != LayoutKind::Serverset)
            || tree.services().list(path.as_str()).is_some_and(|state| state.entries > 0)
    })
}

/// Returns whether a client could discover a service by browsing the tree, which requires listing
/// one of the service's lists and all of that list's ancestors. Runs in O(lists).
pub(crate) fn is_browsable(tree: &Tree, authority: &[AclId], lists: Lists<'_>) -> bool {
    let may_list = |list: &ZnodePath| tree.readable(list.as_str(), authority).is_ok();
    if lists.iter().any(|list| tree.is_discoverable(list, authority) && may_list(list)) {
        return true;
    }

    // A list of failover instances needs no grant of its own.
    lists.iter().any(|path| {
        let Some(list) = tree.layouts().list_at(path.as_str()) else { return false };
        let selection = &Selection::new(list.namespace, &list.service);
        ServiceGrants { tree, authority, selection }.allow_reading(path)
            && tree.acls_permit_since(path, tree.zxid(), authority)
    })
}

/// The numbers of a service's registrations, and the names of their layouts.
pub(crate) struct EntryCounts<'a> {
    pub(crate) instances: usize,
    pub(crate) consumers: usize,
    pub(crate) layouts: BTreeSet<&'a str>,
}

/// Returns the numbers of instances and of consumers that the caller may list, and their layouts.
/// Runs in O(lists).
pub(crate) fn counts<'a>(
    tree: &'a Tree,
    authority: &[AclId],
    selection: &Selection,
) -> EntryCounts<'a> {
    count_entries(tree, authority, selection.clone().resolve(tree).lists(tree))
}

/// Estimates the size of a response with all registrations of `services`, in bytes. Returns 0 if
/// there are only a few.
///
/// Runs in O(lists), or in O(entries) if there are many.
pub(crate) fn estimate_large_response_bytes(tree: &Tree, services: &[Selection]) -> usize {
    let lists = services.iter().flat_map(|selection| selection.clone().resolve(tree).lists(tree));
    let lists: Vec<&ZnodePath> = lists.map(|(path, _)| path).collect();
    let states = lists.iter().filter_map(|list| tree.services().list(list.as_str()));
    let count: usize = states.map(|state| state.entries).sum();
    if count <= SMALL_MAX {
        return 0;
    }

    let entries = lists.iter().filter_map(|list| tree.get(list.as_str()));
    let entries = entries.flat_map(|list| list.children());
    work_on(count, || entries.map(|path| estimate_entry_bytes(tree, path)).sum())
}

/// Like [`estimate_large_response_bytes`], for a response with only the registrations at `paths`.
pub(crate) fn estimate_large_delta_bytes(tree: &Tree, paths: &BTreeSet<&ZnodePath>) -> usize {
    if paths.len() <= SMALL_MAX {
        return 0;
    }
    work_on(paths.len(), || paths.iter().map(|path| estimate_entry_bytes(tree, path)).sum())
}

fn estimate_entry_bytes(tree: &Tree, path: &ZnodePath) -> usize {
    let data_len = tree.get(path.as_str()).map_or(0, |entry| entry.data_len());
    ENTRY_OVERHEAD_BYTES + path.as_str().len() + data_len
}

/// Like [`counts`], for an unfiltered service whose `lists` are already known. This is much faster,
/// because it does not compare names.
pub(crate) fn counts_for_lists<'a>(
    tree: &'a Tree,
    authority: &[AclId],
    (namespace, name): (&str, &str),
    lists: Lists<'a>,
) -> EntryCounts<'a> {
    let classified = || {
        lists.iter().filter_map(move |path| Some((path, tree.layouts().list_at(path.as_str())?)))
    };

    // If there is a mapping, applications may provide this interface too, and their lists must be
    // included.
    if classified().any(|(_, list)| list.category == Category::Mapping) {
        return counts(tree, authority, &Selection::new(namespace, name));
    }
    count_entries(tree, authority, classified())
}

fn count_entries<'a>(
    tree: &'a Tree,
    authority: &[AclId],
    lists: impl IntoIterator<Item = (&'a ZnodePath, List<'a>)>,
) -> EntryCounts<'a> {
    let mut instances = 0;
    let mut consumers = 0;
    let mut layouts = BTreeSet::new();
    for (path, list) in lists {
        let Some(state) = tree.services().list(path.as_str()) else { continue };
        let may_read = || {
            let selection = &Selection::new(list.namespace, &list.service);
            ServiceGrants { tree, authority, selection }.allow_reading(path)
        };
        if state.entries == 0 || (tree.readable(path.as_str(), authority).is_err() && !may_read()) {
            continue;
        }

        match list.category {
            Category::Consumer => consumers += state.entries,
            category if category.is_instances() => instances += state.entries,
            _ => continue,
        }
        layouts.insert(list.layout.name());
    }

    EntryCounts { instances, consumers, layouts }
}
