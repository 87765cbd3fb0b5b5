use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use crate::registry::{self, Category, CheckedService, Health, LayoutKind, Layouts};
use crate::tree::store::path_set::PathSet;
use crate::tree::store::path_table::PathTable;
use crate::tree::{Tree, Znode};
use crate::types::{KEYS, ZnodePath, Zxid, registering_owner};

/// A summary of a list, without its entries. It can be recomputed from the znodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListState {
    /// The zxid of the latest change to the list's children, or to the data, health or layout of
    /// one of its entries.
    pub revision: Zxid,
    /// The sum of the entries' [checksums](registry::entry_checksum).
    pub sign: u64,
    /// The number of entries.
    pub entries: usize,
    /// For a directory of etcd keys, the number of registrations, including those of dead
    /// providers. A directory without registrations is not a list.
    registered: usize,
    /// The number of children, including dead instances. Not counted for etcd keys.
    children: usize,
    /// How many of those children have the name of a Consul instance.
    consul_candidates: usize,
}

impl ListState {
    /// Returns whether this list, which must be in the native layout, may contain instances with
    /// health checks.
    pub fn may_have_checks(&self) -> bool {
        self.consul_candidates > 0
    }

    /// Returns how many keys of this list, which must be a directory of etcd keys, are entries.
    pub(in crate::tree) fn registrations(&self) -> usize {
        // `registered` is not counted for a custom layout.
        self.registered.max(self.entries)
    }

    /// Counts a child that was created (1) or deleted (-1).
    fn count_child(&mut self, layout: LayoutKind<'_>, name: &str, delta: isize) {
        // The directories of a native service are children of its Curator list.
        let is_directory = layout == LayoutKind::Curator && !layout.is_entry(name);
        if is_directory || layout == LayoutKind::Etcd {
            return;
        }

        self.children = self.children.saturating_add_signed(delta);
        if CheckedService::is_candidate_name(name) {
            self.consul_candidates = self.consul_candidates.saturating_add_signed(delta);
        }
    }

    /// Returns whether `list` is more than an empty folder. A directory of etcd keys is only a list
    /// while it has registrations, and a mapping refers to the instances in other lists.
    fn is_occupied(&self, list: &registry::List<'_>) -> bool {
        self.children > 0 || list.layout == LayoutKind::Etcd || list.category == Category::Mapping
    }
}

/// A service's namespace, which is empty for the default namespace, and its name.
type ServiceKey = (Arc<str>, Arc<str>);

/// An index of the lists of all services in all layouts, derived from the znodes. Cloning is O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Services {
    /// The state of each list. Its order is not deterministic, so it is never iterated.
    lists: PathTable<ListState>,

    /// The paths of each service's lists.
    names: OrdMap<ServiceKey, Arc<PathSet>>,
    /// The number of occupied lists of each service that has any.
    occupied: OrdMap<ServiceKey, usize>,
}

/// The lists of one service, ordered by path.
#[derive(Clone, Copy, Debug)]
pub struct Lists<'a>(Option<&'a PathSet>);

impl<'a> Lists<'a> {
    /// Iterates over the paths of the lists.
    pub fn iter(self) -> impl Iterator<Item = &'a ZnodePath> {
        self.0.into_iter().flat_map(PathSet::iter)
    }

    /// Returns the number of lists.
    pub fn len(self) -> usize {
        self.0.map_or(0, PathSet::len)
    }

    /// Returns whether there are no lists, which means that the service does not exist.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }
}

impl Services {
    /// Returns the lists of a service. Takes O(log services).
    pub fn lists(&self, namespace: &str, service: &str) -> Lists<'_> {
        let key = (Arc::from(namespace), Arc::from(service));
        Lists(self.names.get(&key).map(|lists| &**lists))
    }

    /// Returns the state of the list at `path`. This is a single table lookup.
    pub fn list(&self, path: &str) -> Option<ListState> {
        self.lists.get(path).copied()
    }

    /// Iterates, in name order, over the services in `namespace` whose names start with `prefix`
    /// and sort after `after`. Yields each name with its lists. Finding the first one takes O(log
    /// services).
    pub fn named(
        &self,
        namespace: &str,
        prefix: &str,
        after: &str,
    ) -> impl Iterator<Item = (&str, Lists<'_>)> {
        let namespace: Arc<str> = Arc::from(namespace);
        let prefix: Arc<str> = Arc::from(prefix);
        let start = if after < &*prefix {
            Bound::Included((namespace.clone(), prefix.clone()))
        } else {
            Bound::Excluded((namespace.clone(), Arc::from(after)))
        };

        self.names
            .range((start, Bound::Unbounded))
            .take_while(move |((in_namespace, name), _)| {
                *in_namespace == namespace && name.starts_with(&*prefix)
            })
            .map(|((_, name), lists)| (&**name, Lists(Some(lists))))
    }

    /// Iterates over the services of all namespaces that sort after `after`, ordered by namespace
    /// and name. Yields each with its lists. Finding the first one takes O(log services).
    pub fn all_after(
        &self,
        after: Option<(&str, &str)>,
    ) -> impl Iterator<Item = (&str, &str, Lists<'_>)> {
        let start = after.map_or(Bound::Unbounded, |(namespace, name)| {
            Bound::Excluded((Arc::from(namespace), Arc::from(name)))
        });
        let later = self.names.range((start, Bound::Unbounded));
        later.map(|((namespace, name), lists)| (&**namespace, &**name, Lists(Some(lists))))
    }

    /// Like [`Services::all_after`] from the start, but without the services that consist of empty
    /// folders, which clients leave behind by the thousand. Each step takes O(log services).
    pub fn occupied(&self) -> impl Iterator<Item = (&str, &str, Lists<'_>)> {
        self.occupied.keys().filter_map(move |key| self.service(key))
    }

    /// Returns the namespace, the name and all lists of the service that `list` belongs to.
    pub fn service_for(&self, list: &registry::List<'_>) -> Option<(&str, &str, Lists<'_>)> {
        self.service(&service_key(list))
    }

    fn service(&self, key: &ServiceKey) -> Option<(&str, &str, Lists<'_>)> {
        let ((namespace, name), lists) = self.names.get_key_value(key)?;
        Some((&**namespace, &**name, Lists(Some(lists))))
    }

    /// Iterates over the namespaces and names of the services that were added or removed since
    /// `earlier`. Takes O(changes · log n).
    pub fn added_or_removed_since<'a>(
        &'a self,
        earlier: &'a Services,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        earlier.names.diff(&self.names).filter_map(|difference| match difference {
            DiffItem::Add((namespace, name), _) | DiffItem::Remove((namespace, name), _) => {
                Some((&**namespace, &**name))
            }
            DiffItem::Update { .. } => None,
        })
    }

    /// Adds the list at `path`. Takes O(log lists), even if all lists belong to one service.
    fn insert_list(&mut self, path: &ZnodePath, list: &registry::List<'_>, state: ListState) {
        let previous = self.lists.insert(path.clone(), state);
        self.update_occupancy(list, previous, Some(state));

        let lists = self.names.entry(service_key(list)).or_default();
        Arc::make_mut(lists).insert(path.clone());
    }

    /// Removes the list at `path`, and its service if that was the last list. Has the same cost as
    /// [`Services::insert_list`].
    fn remove_list(&mut self, path: &str, list: &registry::List<'_>) {
        let previous = self.lists.remove(path);
        self.update_occupancy(list, previous, None);

        let key = service_key(list);
        let Some(lists) = self.names.get_mut(&key) else { return };
        Arc::make_mut(lists).remove(path);
        if lists.len() == 0 {
            self.names.remove(&key);
        }
    }

    /// Counts a child of the list at `path` that was created (1) or deleted (-1).
    fn count_child(&mut self, path: &str, list: &registry::List<'_>, name: &str, delta: isize) {
        let Some(state) = self.lists.get_mut(path) else { return };
        let before = *state;
        state.count_child(list.layout, name, delta);

        let after = *state;
        self.update_occupancy(list, Some(before), Some(after));
    }

    /// Updates `occupied` after the state of `list` changed. `None` means that it is not indexed.
    fn update_occupancy(
        &mut self,
        list: &registry::List<'_>,
        before: Option<ListState>,
        after: Option<ListState>,
    ) {
        let was_occupied = before.is_some_and(|state| state.is_occupied(list));
        let is_occupied = after.is_some_and(|state| state.is_occupied(list));
        if was_occupied == is_occupied {
            return;
        }

        let key = service_key(list);
        let count = self.occupied.get(&key).copied().unwrap_or(0);
        if is_occupied {
            self.occupied.insert(key, count + 1);
        } else if count > 1 {
            self.occupied.insert(key, count - 1);
        } else {
            self.occupied.remove(&key);
        }
    }
}

fn service_key(list: &registry::List<'_>) -> ServiceKey {
    (Arc::from(list.namespace), Arc::from(&*list.service))
}

/// The version of an entry. A list's checksum is computed from the stamps of its entries.
#[derive(Clone, Copy)]
pub(super) struct EntryStamp {
    pub(super) created: Zxid,
    /// The zxid of the last change to the entry, its health record or its layout.
    pub(super) modified: Zxid,
}

impl Znode {
    /// Returns whether this znode, a child called `name` of a list with `layout`, counts as an
    /// entry of the list.
    pub fn is_entry_of(&self, layout: LayoutKind<'_>, name: &str) -> bool {
        let owner = registering_owner(self.ephemeral_owner().unwrap_or_default(), &self.acl);
        layout.contains(name, self.bytes(), owner, self.key_state().is_conditional)
    }
}

impl Tree {
    /// Returns the lists of all services.
    pub fn services(&self) -> &Services {
        &self.registry.services
    }

    /// Like [`Znode::is_entry_of`], by the rules of the active feature level. This is what the
    /// service index counts.
    pub fn is_entry(&self, layout: LayoutKind<'_>, name: &str, znode: &Znode) -> bool {
        let owner = registering_owner(znode.ephemeral_owner().unwrap_or_default(), &znode.acl);
        let is_conditional = znode.key_state().is_conditional;
        let edition = self.layouts().edition();
        layout.contains_in_edition(edition, name, znode.bytes(), owner, is_conditional)
    }

    /// Updates the service index after the znode at `path` changed from `before` to `after`, where
    /// `None` means that it does not exist. This is cheap for most znodes.
    pub(in crate::tree) fn update_service_index(
        &mut self,
        path: &ZnodePath,
        before: Option<&Znode>,
        after: Option<&Znode>,
    ) {
        let Some(parent) = path.parent_str() else { return };
        let layouts = self.policies().layouts().clone();

        // The znode may be an entry of a list.
        if let Some(list) = layouts.list_at(parent) {
            let is_entry = |znode: &&Znode| self.is_entry(list.layout, path.name(), znode);
            let old_entry = before.filter(is_entry);
            let new_entry = after.filter(is_entry);
            if list.layout == LayoutKind::Etcd {
                self.count_registrations(path, &list, old_entry.is_some(), new_entry.is_some());
            } else if before.is_some() != after.is_some() {
                let delta = if after.is_some() { 1 } else { -1 };
                self.registry.services.count_child(parent, &list, path.name(), delta);
            }

            if list.layout.is_entry(path.name()) {
                // Lists do not count instances whose providers are gone.
                let stamp_of = |znode: &Znode| {
                    let (health, since) = self.entry_health(path, list.layout, znode.czxid);
                    let stamp =
                        EntryStamp { created: znode.czxid, modified: znode.mzxid.max(since) };
                    (health != Health::Gone).then_some(stamp)
                };
                let old_stamp = old_entry.and_then(stamp_of);
                let new_stamp = new_entry.and_then(stamp_of);
                self.restamp(path, old_stamp, new_stamp);
            } else if before.is_some() != after.is_some() {
                self.restamp(path, None, None);
            }
        }

        // The znode may also be a list itself, which matters only when it is created or deleted.
        if before.is_some() == after.is_some() {
            return;
        }
        let Some(list) = layouts.list_at(path.as_str()) else { return };
        match after {
            // A directory of etcd keys only becomes a list with its first registration.
            _ if list.layout == LayoutKind::Etcd => {}
            Some(znode) => {
                let state = ListState { revision: znode.czxid, ..ListState::default() };
                self.registry.services.insert_list(path, &list, state);
            }
            None => self.registry.services.remove_list(path.as_str(), &list),
        }
    }

    /// Updates the number of registrations in the directory of the key at `path`. The directory is
    /// a list for as long as it has any.
    fn count_registrations(
        &mut self,
        path: &ZnodePath,
        list: &registry::List<'_>,
        was_registration: bool,
        is_registration: bool,
    ) {
        if was_registration == is_registration {
            return;
        }

        let Some(directory) = path.parent() else { return };
        if self.registry.services.list(directory.as_str()).is_none() {
            self.registry.services.insert_list(&directory, list, ListState::default());
        }

        let Some(state) = self.registry.services.lists.get_mut(directory.as_str()) else { return };
        state.registered += usize::from(is_registration);
        state.registered -= usize::from(was_registration);
        if state.registered == 0 {
            self.registry.services.remove_list(directory.as_str(), list);
        }
    }

    /// Advances the revision of the list that contains `path`, and replaces the entry's stamp
    /// `before` with `after`. `None` means that the znode does not count as an entry.
    pub(super) fn restamp(
        &mut self,
        path: &ZnodePath,
        before: Option<EntryStamp>,
        after: Option<EntryStamp>,
    ) {
        let Some(parent) = path.parent_str() else { return };
        if let Some(state) = self.registry.services.lists.get_mut(parent) {
            state.revision = self.store.zxid();
            replace_stamp(state, path, before, after);
        }
    }

    /// Advances the revision of the list at `path`, whose `pzxid` has changed.
    pub(in crate::tree) fn advance_list_revision(&mut self, path: &str) {
        if let Some(state) = self.registry.services.lists.get_mut(path) {
            state.revision = self.store.zxid();
        }
    }

    /// Returns the health of an entry, and the zxid of the last change to its health or its layout.
    pub fn entry_health(
        &self,
        path: &ZnodePath,
        layout: LayoutKind<'_>,
        czxid: Zxid,
    ) -> (Health, Zxid) {
        let (health, since) = self.health(path, czxid);
        (health, since.max(self.layouts().read_since(layout)))
    }

    /// Builds the service index from scratch, as is needed after a snapshot was loaded. Takes
    /// O(znodes under the roots of the layouts).
    pub fn scan_services(&self) -> Services {
        let mut services = Services::default();
        let roots = registry::ROOTS.into_iter().chain([KEYS]).map(str::to_owned);
        for root in roots.chain(self.layouts().custom_roots()) {
            for (path, znode) in self.descendants(&root) {
                self.index_list(path, znode, &mut services);
            }
        }
        services
    }

    /// Adds the znode at `path` to `services` if it is a list.
    fn index_list(&self, path: &ZnodePath, znode: &Znode, services: &mut Services) {
        let Some(list) = self.layouts().list_at(path.as_str()) else { return };
        let state = self.scan_list(list.layout, znode);
        if list.layout != LayoutKind::Etcd || state.registered > 0 {
            services.insert_list(path, &list, state);
        }
    }

    /// Updates the service index after the layouts changed from `before`. Takes O(znodes under the
    /// roots of the old and new layouts).
    pub(in crate::tree) fn on_layouts_change(&mut self, before: &Layouts) {
        let mut roots: BTreeSet<String> =
            before.custom_roots().chain(self.layouts().custom_roots()).collect();
        if before.has_keys != self.layouts().has_keys
            || before.has_copied_keys != self.layouts().has_copied_keys
            || before.edition() != self.layouts().edition()
        {
            roots.insert(KEYS.to_owned());
        }

        // Reindex each affected root, in the default namespace and in all others.
        let namespaces = self.get("/ns").into_iter().flat_map(|ns_root| ns_root.children());
        let namespaces = namespaces.map(ZnodePath::as_str);
        let mut services = self.registry.services.clone();
        for prefix in [""].into_iter().chain(namespaces) {
            for root in &roots {
                for (path, znode) in self.descendants(&format!("{prefix}{root}")) {
                    if let Some(list) = before.list_at(path.as_str()) {
                        services.remove_list(path.as_str(), &list);
                    }
                    self.index_list(path, znode, &mut services);
                }
            }
        }

        self.registry.services = services;
    }

    /// Computes the state of the list `znode` from its children.
    fn scan_list(&self, layout: LayoutKind<'_>, znode: &Znode) -> ListState {
        let mut state = ListState { revision: znode.pzxid(), ..ListState::default() };
        for path in znode.children() {
            let name = path.name();
            state.count_child(layout, name, 1);
            if !layout.is_entry(name) {
                continue;
            }

            let Some(entry) = self.get(path.as_str()) else { continue };
            state.revision = state.revision.max(entry.mzxid);
            if !self.is_entry(layout, name, entry) {
                continue;
            }

            state.registered += usize::from(layout == LayoutKind::Etcd);
            let (health, since) = self.entry_health(path, layout, entry.czxid);
            let stamp = EntryStamp { created: entry.czxid, modified: entry.mzxid.max(since) };
            state.revision = state.revision.max(stamp.modified);
            replace_stamp(&mut state, path, None, (health != Health::Gone).then_some(stamp));
        }
        state
    }
}

/// Updates the checksum and the entry count in `state` for an entry whose stamp changed.
fn replace_stamp(
    state: &mut ListState,
    path: &ZnodePath,
    before: Option<EntryStamp>,
    after: Option<EntryStamp>,
) {
    let sign = |EntryStamp { created, modified }| {
        registry::entry_checksum(path.name(), created.0, modified.0)
    };
    state.sign =
        state.sign.wrapping_sub(before.map_or(0, sign)).wrapping_add(after.map_or(0, sign));
    state.entries += usize::from(after.is_some());
    state.entries -= usize::from(before.is_some());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::testing::{path, put};
    use crate::types::SessionId;

    /// Returns how many of `paths` have a different reference count than in `before`, and updates
    /// `before`.
    fn count_copied(paths: &[ZnodePath], before: &mut Vec<usize>) -> usize {
        let now: Vec<usize> = paths.iter().map(ZnodePath::ref_count).collect();
        let changed = now.iter().zip(before.iter()).filter(|(now, before)| now != before).count();
        *before = now;
        changed
    }

    #[test]
    fn adding_or_removing_a_list_copies_few_of_the_others() {
        const MANY: usize = 4_000;
        let list_path =
            |n: usize| ZnodePath::parse(&format!("/motan/group-{n}/web/server")).unwrap();
        let paths: Vec<ZnodePath> = (0..MANY).map(list_path).collect();
        let layouts = Layouts::default();
        let mut services = Services::default();
        for path in &paths {
            services.insert_list(
                path,
                &layouts.list_at(path.as_str()).unwrap(),
                ListState::default(),
            );
        }
        assert_eq!(services.lists("", "web").len(), MANY);

        // A published clone keeps the old values alive, so nothing can be changed in place.
        let published = services.clone();
        let mut ref_counts = Vec::new();
        count_copied(&paths, &mut ref_counts);

        let extra = list_path(MANY);
        services.insert_list(
            &extra,
            &layouts.list_at(extra.as_str()).unwrap(),
            ListState::default(),
        );
        let copied_by_insert = count_copied(&paths, &mut ref_counts);
        services.remove_list(paths[7].as_str(), &layouts.list_at(paths[7].as_str()).unwrap());
        let copied_by_remove = count_copied(&paths, &mut ref_counts);
        assert!(
            copied_by_insert < MANY / 10 && copied_by_remove < MANY / 10,
            "{copied_by_insert} and {copied_by_remove}"
        );

        let remaining = services.lists("", "web").iter().filter(|path| **path != extra);
        assert!(remaining.eq(published.lists("", "web").iter().filter(|path| **path != paths[7])));
    }

    #[test]
    fn a_service_is_occupied_until_its_last_list_is_empty() {
        let occupied = |tree: &Tree| -> Vec<String> {
            assert_eq!(tree.services(), &tree.scan_services());
            tree.services().occupied().map(|(_, name, _)| name.to_owned()).collect()
        };
        let may_have_checks = |tree: &Tree| {
            tree.services().list("/services/web/providers").unwrap().may_have_checks()
        };

        let mut tree = Tree::new();
        let entries = [
            "/services/web/providers/a@host",
            "/services/web/providers/b",
            "/dubbo/web/consumers/c",
        ];
        for znode in entries.into_iter().chain(["/dubbo/empty/providers", "/dubbo/mapping/api"]) {
            put(&mut tree, SessionId::NONE, znode, "");
        }
        assert!(may_have_checks(&tree));

        for entry in entries {
            assert_eq!(occupied(&tree), ["api", "web"]);
            tree.unlink(&path(entry));
            assert!(!may_have_checks(&tree));
        }
        assert_eq!(occupied(&tree), ["api"]);
    }
}
