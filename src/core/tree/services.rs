use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use super::path_set::PathSet;
use super::{PathTable, Tree, Znode};
use crate::registry::{self, Health, LayoutKind, Layouts};
use crate::types::{KEYS, ZnodePath, Zxid};

/// The state of a list without its entries. It can be derived from the existing znodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListState {
    /// The zxid of the latest change: of its list of children, or of the data, the health or the reading of an entry.
    pub revision: Zxid,
    /// The sum of the entries' [`sign`](registry::sign)s.
    pub sign: u64,
    /// Number of entries.
    pub entries: usize,
    /// In a directory of etcd's keys: the number of registrations, also of dead programs. Without any, it is no list.
    registered: usize,
}

/// A service: its namespace, empty for the default one, and its name.
type Key = (Arc<str>, Arc<str>);

/// The lists of all services in all layouts, which are derived from the znodes. A clone is O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Services {
    /// Only for lookups, never iterated.
    lists: PathTable<ListState>,
    names: OrdMap<Key, Arc<PathSet>>,
}

/// The lists of one service, ordered by path.
#[derive(Clone, Copy, Debug)]
pub struct Lists<'a>(Option<&'a PathSet>);

impl<'a> Lists<'a> {
    /// Yields the paths of the lists.
    pub fn iter(self) -> impl Iterator<Item = &'a ZnodePath> {
        self.0.into_iter().flat_map(PathSet::iter)
    }

    /// Returns their number.
    pub fn len(self) -> usize {
        self.0.map_or(0, PathSet::len)
    }

    /// Returns whether there are none, so the service does not exist.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }
}

impl Services {
    /// Returns the lists of a service. Cost: O(log services).
    pub fn lists(&self, namespace: &str, service: &str) -> Lists<'_> {
        let key = (Arc::from(namespace), Arc::from(service));
        Lists(self.names.get(&key).map(|lists| &**lists))
    }

    /// Returns the state of the list at a path. Cost: O(1).
    pub fn list(&self, path: &str) -> Option<ListState> {
        self.lists.get(path).copied()
    }

    /// Yields the services of a namespace with this prefix after another name, in the order of their names, with their lists.
    /// Cost: O(log services) to begin.
    pub fn named(
        &self,
        namespace: &str,
        prefix: &str,
        after: &str,
    ) -> impl Iterator<Item = (&str, Lists<'_>)> {
        let (namespace, prefix): (Arc<str>, Arc<str>) = (Arc::from(namespace), Arc::from(prefix));
        let from = match after < &*prefix {
            true => Bound::Included((namespace.clone(), prefix.clone())),
            false => Bound::Excluded((namespace.clone(), Arc::from(after))),
        };
        let later = self.names.range((from, Bound::Unbounded));
        let same =
            later.take_while(move |((of, name), _)| *of == namespace && name.starts_with(&*prefix));
        same.map(|((_, name), lists)| (&**name, Lists(Some(lists))))
    }

    /// Yields the services of all namespaces after this one, by namespace and name, with their lists. Cost: O(log services) to
    /// begin.
    pub fn all_after(
        &self,
        after: Option<(&str, &str)>,
    ) -> impl Iterator<Item = (&str, &str, Lists<'_>)> {
        let from = after.map_or(Bound::Unbounded, |(namespace, name)| {
            Bound::Excluded((Arc::from(namespace), Arc::from(name)))
        });
        let later = self.names.range((from, Bound::Unbounded));
        later.map(|((namespace, name), lists)| (&**namespace, &**name, Lists(Some(lists))))
    }

    /// Yields the namespaces and names of the services that have appeared or disappeared since an earlier state. Cost: O(changes · log n).
    pub fn renamed_since<'a>(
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

    /// Cost: O(log lists), also if all of them belong to one service.
    fn enter(&mut self, path: &ZnodePath, list: &registry::List<'_>, state: ListState) {
        self.lists.insert(path.clone(), state);
        let lists = self.names.entry(key(list)).or_default();
        Arc::make_mut(lists).insert(path.clone());
    }

    /// Cost: like [`Services::enter`].
    fn leave(&mut self, path: &str, list: &registry::List<'_>) {
        self.lists.remove(path);
        let key = key(list);
        let Some(lists) = self.names.get_mut(&key) else { return };
        Arc::make_mut(lists).remove(path);
        if lists.len() == 0 {
            self.names.remove(&key);
        }
    }
}

fn key(list: &registry::List<'_>) -> Key {
    (Arc::from(list.namespace), Arc::from(&*list.service))
}

/// When an entry was created, and when it, its note or its layout last changed. The sign of its list consists of this.
pub(super) type Stamp = (Zxid, Zxid);

impl Znode {
    pub(super) fn stamp(&self) -> Stamp {
        (self.czxid, self.mzxid)
    }

    /// Returns whether this child of a list is one of its entries.
    pub fn is_entry_of(&self, layout: LayoutKind<'_>, name: &str) -> bool {
        let owner = self.ephemeral_owner().unwrap_or_default();
        layout.contains(name, self.bytes(), owner, self.key_state().is_conditional)
    }
}

impl Tree {
    /// Returns the lists of all services.
    pub fn services(&self) -> &Services {
        &self.services
    }

    /// Updates the lists after a znode has changed. `None` means that it does not exist. Cost: very little for most znodes.
    pub(super) fn follow_services(
        &mut self,
        path: &ZnodePath,
        before: Option<&Znode>,
        after: Option<&Znode>,
    ) {
        let Some(parent) = path.parent_str() else { return };
        let layouts = self.policies.layouts().clone();
        if let Some(list) = layouts.list_at(parent) {
            let is_one = |znode: &&Znode| znode.is_entry_of(list.layout, path.name());
            let entries = (before.filter(is_one), after.filter(is_one));
            if list.layout == LayoutKind::Etcd {
                self.count_registrations(path, &list, (entries.0.is_some(), entries.1.is_some()));
            }
            if list.layout.is_entry(path.name()) {
                // Lists do not count dead programs.
                let full = |znode: &Znode| {
                    let (health, since) = self.entry_health(path, list.layout, znode.czxid);
                    (health != Health::Gone).then_some((znode.czxid, znode.mzxid.max(since)))
                };
                let (before, after) = (entries.0.and_then(full), entries.1.and_then(full));
                self.restamp(path, before, after);
            } else if before.is_some() != after.is_some() {
                self.restamp(path, None, None);
            }
        }
        if before.is_some() == after.is_some() {
            return;
        }
        let Some(list) = layouts.list_at(path.as_str()) else { return };
        match after {
            // A directory of keys becomes a list with its first registration.
            _ if list.layout == LayoutKind::Etcd => {}
            Some(znode) => {
                let state = ListState { revision: znode.czxid, ..ListState::default() };
                self.services.enter(path, &list, state);
            }
            None => self.services.leave(path.as_str(), &list),
        }
    }

    /// Counts a key as a registration in its directory, which is a list from the first one to the last.
    fn count_registrations(
        &mut self,
        path: &ZnodePath,
        list: &registry::List<'_>,
        (before, after): (bool, bool),
    ) {
        let Some(directory) = path.parent().filter(|_| before != after) else { return };
        if self.services.list(directory.as_str()).is_none() {
            self.services.enter(&directory, list, ListState::default());
        }
        let Some(state) = self.services.lists.get_mut(directory.as_str()) else { return };
        state.registered += usize::from(after);
        state.registered -= usize::from(before);
        if state.registered == 0 {
            self.services.leave(directory.as_str(), list);
        }
    }

    /// Updates a list after the stamp of an entry has changed, or something else about it.
    pub(super) fn restamp(
        &mut self,
        path: &ZnodePath,
        before: Option<Stamp>,
        after: Option<Stamp>,
    ) {
        let Some(parent) = path.parent_str() else { return };
        if let Some(state) = self.services.lists.get_mut(parent) {
            state.revision = self.zxid;
            count(state, path, before, after);
        }
    }

    /// Returns the health of an entry, and when it or the reading of its layout last changed.
    pub fn entry_health(
        &self,
        path: &ZnodePath,
        layout: LayoutKind<'_>,
        czxid: Zxid,
    ) -> (Health, Zxid) {
        let (health, since) = self.health(path, czxid);
        (health, since.max(self.layouts().read_since(layout)))
    }

    /// Builds the index from the znodes alone, after a tree was loaded. Cost: O(znodes below the roots of layouts).
    pub fn found_services(&self) -> Services {
        let mut found = Services::default();
        let roots = registry::ROOTS.into_iter().chain([KEYS]).map(str::to_owned);
        for root in roots.chain(self.layouts().custom_roots()) {
            for (path, znode) in self.descendants(&root) {
                self.find_list(path, znode, &mut found);
            }
        }
        found
    }

    /// Adds the list at a path, if there is one.
    fn find_list(&self, path: &ZnodePath, znode: &Znode, services: &mut Services) {
        let Some(list) = self.layouts().list_at(path.as_str()) else { return };
        let state = self.found_state(list.layout, znode);
        if list.layout != LayoutKind::Etcd || state.registered > 0 {
            services.enter(path, &list, state);
        }
    }

    /// Updates the lists after a change of the layouts. Cost: O(znodes below the roots of both).
    pub(super) fn follow_layouts(&mut self, before: &Layouts) {
        let mut roots: BTreeSet<String> =
            before.custom_roots().chain(self.layouts().custom_roots()).collect();
        if before.has_keys != self.layouts().has_keys {
            roots.insert(KEYS.to_owned());
        }
        let namespaces = self.get("/ns").into_iter().flat_map(|all| all.children());
        let namespaces = namespaces.map(ZnodePath::as_str);
        let mut services = self.services.clone();
        for below in [""].into_iter().chain(namespaces) {
            for root in &roots {
                for (path, znode) in self.descendants(&format!("{below}{root}")) {
                    if let Some(list) = before.list_at(path.as_str()) {
                        services.leave(path.as_str(), &list);
                    }
                    self.find_list(path, znode, &mut services);
                }
            }
        }
        self.services = services;
    }

    fn found_state(&self, layout: LayoutKind<'_>, znode: &Znode) -> ListState {
        let mut state = ListState { revision: znode.pzxid(), ..ListState::default() };
        for path in znode.children().filter(|path| layout.is_entry(path.name())) {
            if let Some(entry) = self.get(path.as_str()) {
                let (created, modified) = entry.stamp();
                state.revision = state.revision.max(modified);
                if !entry.is_entry_of(layout, path.name()) {
                    continue;
                }
                state.registered += usize::from(layout == LayoutKind::Etcd);
                let (health, since) = self.entry_health(path, layout, created);
                let stamp = (created, modified.max(since));
                state.revision = state.revision.max(stamp.1);
                count(&mut state, path, None, (health != Health::Gone).then_some(stamp));
            }
        }
        state
    }
}

fn count(state: &mut ListState, path: &ZnodePath, before: Option<Stamp>, after: Option<Stamp>) {
    let sign = |(created, modified): Stamp| registry::sign(path.name(), created.0, modified.0);
    state.sign =
        state.sign.wrapping_sub(before.map_or(0, sign)).wrapping_add(after.map_or(0, sign));
    state.entries += usize::from(after.is_some());
    state.entries -= usize::from(before.is_some());
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of these paths have more references than before, and stores the new numbers.
    fn copied(paths: &[ZnodePath], before: &mut Vec<usize>) -> usize {
        let now: Vec<usize> = paths.iter().map(ZnodePath::shares).collect();
        let changed = now.iter().zip(before.iter()).filter(|(now, before)| now != before).count();
        *before = now;
        changed
    }

    #[test]
    fn a_list_more_or_less_of_a_service_that_has_many_copies_a_few_of_them() {
        const MANY: usize = 4_000;
        // A published state keeps the old values, so nothing is changed in place.
        let place = |n: usize| ZnodePath::parse(&format!("/motan/group-{n}/web/server")).unwrap();
        let paths: Vec<ZnodePath> = (0..MANY).map(place).collect();
        let (layouts, mut services) = (Layouts::default(), Services::default());
        for path in &paths {
            services.enter(path, &layouts.list_at(path.as_str()).unwrap(), ListState::default());
        }
        assert_eq!(services.lists("", "web").len(), MANY);
        let published = services.clone();
        let mut shares = Vec::new();
        copied(&paths, &mut shares);
        let more = place(MANY);
        services.enter(&more, &layouts.list_at(more.as_str()).unwrap(), ListState::default());
        let by_more = copied(&paths, &mut shares);
        services.leave(paths[7].as_str(), &layouts.list_at(paths[7].as_str()).unwrap());
        let by_less = copied(&paths, &mut shares);
        assert!(by_more < MANY / 10 && by_less < MANY / 10, "{by_more} and {by_less}");
        let left = services.lists("", "web").iter().filter(|path| **path != more);
        assert!(left.eq(published.lists("", "web").iter().filter(|path| **path != paths[7])));
    }
}
