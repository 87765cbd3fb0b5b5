use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::sync::Arc;

use super::service_log::ServiceLog;
use super::{
    AffectedService, Change, Filter, Selection, ServiceName, Subscriber, SubscriberId,
    UnreadChanges, WatchKind, Watched,
};
use crate::types::{Event, EventKind, ZnodePath};

/// The sorted subscriber ids for each path, service or namespace. Keys without subscribers have no
/// entry.
type Audiences<K> = HashMap<K, Vec<SubscriberId>>;

/// An audience, and the indexes of the events in one change that match it.
struct Hit<'a> {
    audience: &'a [SubscriberId],
    events: Vec<u32>,
}

/// Which subscribers a lookup returns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LookupScope {
    All,
    /// All but the readers of the affected services' logs.
    WithoutLogReaders,
}

/// An index from events to their subscribers. A lookup takes O(depth + distinct lengths of watched
/// prefixes + matching subscribers).
#[derive(Default)]
pub(super) struct Table {
    paths: [Audiences<ZnodePath>; WatchKind::ALL.len()],
    services: Audiences<ServiceName>,
    /// The log readers of each service. They are not in `services`.
    pub(super) logs: HashMap<ServiceName, ServiceLog>,
    namespaces: Audiences<Arc<str>>,
    names: Audiences<Arc<str>>,
    prefixes: Audiences<Arc<str>>,
    /// The number of watched prefixes of each length in bytes. Lookups try only these lengths.
    prefix_lengths: BTreeMap<usize, usize>,
}

impl Table {
    /// Registers subscriber `id` for everything in `watched`. Each entry takes O(log audience) if
    /// the subscriber is the newest one.
    pub(super) fn insert(&mut self, id: SubscriberId, watched: &[Watched]) {
        for target in watched {
            let audience = match target {
                Watched::Znodes(Filter { path, kind }) => {
                    self.paths[*kind as usize].entry(path.clone()).or_default()
                }
                Watched::Service(service) => self.services.entry(service.clone()).or_default(),
                Watched::Services(namespace) => {
                    self.namespaces.entry(namespace.clone()).or_default()
                }
                Watched::Names(namespace) => self.names.entry(namespace.clone()).or_default(),
                Watched::Beginning(prefix) => {
                    if !self.prefixes.contains_key(prefix) {
                        *self.prefix_lengths.entry(prefix.len()).or_default() += 1;
                    }
                    self.prefixes.entry(prefix.clone()).or_default()
                }
            };

            if let Err(index) = audience.binary_search(&id) {
                audience.insert(index, id);
            }
        }
    }

    /// Makes subscriber `id` a reader of the logs of the services in `watched`.
    pub(super) fn move_to_logs(&mut self, id: SubscriberId, watched: &[Watched]) {
        for target in watched {
            if let Watched::Service(service) = target {
                remove_from_audience(&mut self.services, service, id);
                self.logs.entry(service.clone()).or_default().add_reader(id);
            }
        }
    }

    /// Moves `reader` to the end of all its logs, and returns the changes that it has passed.
    pub(super) fn read_to_end(&mut self, reader: &mut Subscriber) -> Vec<UnreadChanges> {
        let id = reader.id;
        let positions = reader.positions.drain(..);
        positions.filter_map(|it| Some(self.logs.get_mut(&it.service)?.read(id, it))).collect()
    }

    /// Returns the services of `change` that have a log, each with the indexes of its events.
    pub(super) fn logged_events<'a>(
        &self,
        change: &'a Change,
    ) -> BTreeMap<&'a ServiceName, Vec<u32>> {
        let mut by_service = BTreeMap::<_, Vec<u32>>::new();
        for (index, affected) in (0u32..).zip(&change.services) {
            if let Some(AffectedService { service, .. }) = affected
                && self.logs.contains_key(service)
            {
                by_service.entry(service).or_default().push(index);
            }
        }
        by_service
    }

    /// Counts the subscribers that read the log of at least one of `services`. Takes O(1) for a
    /// single service.
    pub(super) fn count_log_readers<'a>(
        &self,
        services: impl Iterator<Item = &'a ServiceName>,
    ) -> usize {
        let logs = Vec::from_iter(services.filter_map(|service| self.logs.get(service)));
        if let [log] = logs[..] {
            return log.readers.len();
        }

        // The stable sort only has to merge the lists, which are sorted already.
        let mut readers = Vec::from_iter(logs.iter().flat_map(|log| &log.readers));
        readers.sort();
        readers.dedup();
        readers.len()
    }

    /// Unregisters subscriber `id` from everything in `watched`. Each entry takes O(audience).
    pub(super) fn remove(&mut self, id: SubscriberId, watched: &[Watched]) {
        for target in watched {
            match target {
                Watched::Znodes(Filter { path, kind }) => {
                    remove_from_audience(&mut self.paths[*kind as usize], path, id);
                }
                Watched::Service(service) => {
                    remove_from_audience(&mut self.services, service, id);
                    if let Some(log) = self.logs.get_mut(service) {
                        log.remove_reader(id);
                        if log.readers.is_empty() {
                            self.logs.remove(service);
                        }
                    }
                }
                Watched::Services(namespace) => {
                    remove_from_audience(&mut self.namespaces, namespace, id)
                }
                Watched::Names(namespace) => remove_from_audience(&mut self.names, namespace, id),
                Watched::Beginning(prefix) => {
                    let was_watched = self.prefixes.contains_key(prefix);
                    remove_from_audience(&mut self.prefixes, prefix, id);
                    if was_watched && !self.prefixes.contains_key(prefix) {
                        self.prefix_lengths.entry(prefix.len()).and_modify(|count| *count -= 1);
                        self.prefix_lengths.retain(|_, count| *count > 0);
                    }
                }
            }
        }
    }

    /// Returns whether any subscriber watches exactly `target`.
    pub(super) fn contains(&self, target: &Watched) -> bool {
        match target {
            Watched::Znodes(Filter { path, kind }) => self.paths[*kind as usize].contains_key(path),
            Watched::Service(service) => {
                self.services.contains_key(service) || self.logs.contains_key(service)
            }
            Watched::Services(namespace) => self.namespaces.contains_key(namespace),
            Watched::Names(namespace) => self.names.contains_key(namespace),
            Watched::Beginning(prefix) => self.prefixes.contains_key(prefix),
        }
    }

    /// Returns whether the event at index `event` of `change` matches anything that subscriber `id`
    /// watches. Takes O(depth · log audience).
    pub(super) fn is_subscribed(&self, id: SubscriberId, change: &Change, event: usize) -> bool {
        let mut seen = false;
        self.visit(change, event, LookupScope::All, |audience| {
            seen = seen || audience.binary_search(&id).is_ok();
        });
        seen
    }

    /// Returns the subscribers that watch an event that satisfies `is_wanted`, in order of id,
    /// each with its matching events. Subscribers that match the same audiences share one
    /// selection.
    pub(super) fn select(
        &self,
        change: &Change,
        scope: LookupScope,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Vec<(SubscriberId, Selection)> {
        let hits = self.hits(change, scope, is_wanted);
        if hits.is_empty() {
            return Vec::new();
        }

        // Group the hits by subscriber.
        let mut pairs: Vec<(SubscriberId, usize)> = Vec::new();
        for (index, hit) in hits.iter().enumerate() {
            pairs.extend(hit.audience.iter().map(|id| (*id, index)));
        }
        pairs.sort_unstable();

        // Merge each distinct combination of hits only once.
        let mut cache: HashMap<Vec<usize>, Selection> = HashMap::new();
        let mut hit_indexes = Vec::new();
        let mut selected = Vec::new();
        for group in pairs.chunk_by(|a, b| a.0 == b.0) {
            hit_indexes.clear();
            hit_indexes.extend(group.iter().map(|pair| pair.1));
            let selection = match cache.get(&hit_indexes) {
                Some(selection) => selection.clone(),
                None => {
                    let selection = merge_hits(&hits, &hit_indexes, change.events().len());
                    cache.insert(hit_indexes.clone(), selection.clone());
                    selection
                }
            };
            selected.push((group[0].0, selection));
        }

        selected
    }

    /// Returns the audiences of the events that satisfy `is_wanted`.
    fn hits<'a>(
        &'a self,
        change: &Change,
        scope: LookupScope,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Vec<Hit<'a>> {
        let mut hits: Vec<Hit<'a>> = Vec::new();

        // Identify each audience by its address, which is unique because an audience is never
        // empty.
        let mut positions: HashMap<*const SubscriberId, usize> = HashMap::new();
        for (index, event) in (0u32..).zip(change.events()) {
            if !is_wanted(event) {
                continue;
            }
            self.visit(change, index as usize, scope, |audience| {
                let position = *positions.entry(audience.as_ptr()).or_insert(hits.len());
                if position == hits.len() {
                    hits.push(Hit { audience, events: Vec::new() });
                }
                hits[position].events.push(index);
            });
        }

        hits
    }

    /// Calls `visitor` for each audience of the event at index `event`. This is the only place that
    /// defines who sees an event.
    fn visit<'a>(
        &'a self,
        change: &Change,
        event: usize,
        scope: LookupScope,
        mut visitor: impl FnMut(&'a [SubscriberId]),
    ) {
        let affected = change.affected_service(event);
        let event = &change.events()[event];
        let is_create_or_delete = event.kind != EventKind::DataChanged;

        // Service watches.
        if let Some(AffectedService { service, is_list }) = affected {
            let namespace = &service.namespace;
            let names = self.names.get(namespace).filter(|_| *is_list && is_create_or_delete);
            let audiences = [self.services.get(service), self.namespaces.get(namespace), names];
            let log = (scope == LookupScope::All).then(|| self.logs.get(service)).flatten();
            for audience in audiences.into_iter().flatten().chain(log.map(|log| &log.readers)) {
                visitor(audience);
            }
        }

        // Watches on the znode itself, on its parent, and on subtrees that contain it.
        let mut visit_path = |kind: WatchKind, path: &str| {
            if let Some(audience) = self.paths[kind as usize].get(path) {
                visitor(audience);
            }
        };
        let path = event.path.as_str();
        visit_path(WatchKind::Data, path);
        if is_create_or_delete {
            visit_path(WatchKind::Children, path);
            visit_path(WatchKind::ChildrenData, path);
        }
        if let Some(parent) = event.path.parent_str() {
            visit_path(WatchKind::ChildrenData, parent);
            let is_hidden_or_shown = event.kind_in_listing().is_some_and(|it| it != event.kind);
            if is_create_or_delete || is_hidden_or_shown {
                visit_path(WatchKind::Children, parent);
            }
        }
        for ancestor in event.path.self_and_ancestors() {
            visit_path(WatchKind::Subtree, ancestor);
        }

        // Prefix watches.
        for length in self.prefix_lengths.keys() {
            if let Some(audience) = path.get(..*length).and_then(|prefix| self.prefixes.get(prefix))
            {
                visitor(audience);
            }
        }
    }
}

/// Removes `id` from the audience of `key`, and drops the audience if it becomes empty.
fn remove_from_audience<K: Hash + Eq>(audiences: &mut Audiences<K>, key: &K, id: SubscriberId) {
    let Some(audience) = audiences.get_mut(key) else { return };
    if let Ok(index) = audience.binary_search(&id) {
        audience.remove(index);
    }
    if audience.is_empty() {
        audiences.remove(key);
    }
}

/// Returns the union of the events of the hits at `hit_indexes`.
fn merge_hits(hits: &[Hit<'_>], hit_indexes: &[usize], event_count: usize) -> Selection {
    let mut indexes: Vec<u32> =
        hit_indexes.iter().flat_map(|index| hits[*index].events.iter().copied()).collect();
    indexes.sort_unstable();
    indexes.dedup();
    Selection::new(indexes, event_count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::BEGINNING_BYTES_MAX;
    use crate::types::EventKind::{Created, DataChanged, Deleted};
    use crate::types::{Data, KeyRange, Zxid};
    use crate::watch::hub::tests::{event, filter};

    const KINDS: [EventKind; 3] = [Created, Deleted, DataChanged];

    fn select(table: &Table, events: Vec<Event>) -> Vec<(SubscriberId, Selection)> {
        table.select(&Change::new(Zxid(1), events), LookupScope::All, |_| true)
    }

    /// Fires every kind of event at paths around `/a/b`, and returns those that a watch of `kind`
    /// on `/a/b` receives.
    fn seen(kind: WatchKind) -> Vec<String> {
        let mut table = Table::default();
        table.insert(SubscriberId(1), &[filter(kind, "/a/b").into()]);

        let mut seen = Vec::new();
        for path in ["/", "/a", "/a/b", "/a/bb", "/a/b/c", "/a/b/c/d", "/x"] {
            for kind in KINDS {
                let change = Change::new(Zxid(1), vec![event(kind, path)]);
                let selected = !table.select(&change, LookupScope::All, |_| true).is_empty();
                assert_eq!(
                    selected,
                    table.is_subscribed(SubscriberId(1), &change, 0),
                    "{change:?}"
                );
                if selected {
                    seen.push(format!("{kind:?} {path}"));
                }
            }
        }
        seen
    }

    #[test]
    fn a_data_watch_sees_its_znode_only() {
        let expected = ["Created /a/b", "Deleted /a/b", "DataChanged /a/b"];
        assert_eq!(seen(WatchKind::Data), expected);
    }

    #[test]
    fn a_children_watch_sees_the_list_change_and_the_znode_come_and_go() {
        let expected = ["Created /a/b", "Deleted /a/b", "Created /a/b/c", "Deleted /a/b/c"];
        assert_eq!(seen(WatchKind::Children), expected);
    }

    #[test]
    fn a_children_data_watch_also_sees_the_data_of_children() {
        let expected = [
            "Created /a/b",
            "Deleted /a/b",
            "Created /a/b/c",
            "Deleted /a/b/c",
            "DataChanged /a/b/c",
        ];
        assert_eq!(seen(WatchKind::ChildrenData), expected);
    }

    #[test]
    fn a_subtree_watch_sees_everything_under_its_path_but_no_similar_names() {
        let below = ["/a/b", "/a/b/c", "/a/b/c/d"];
        let expected: Vec<String> =
            below.iter().flat_map(|path| KINDS.map(|kind| format!("{kind:?} {path}"))).collect();
        assert_eq!(seen(WatchKind::Subtree), expected);
    }

    #[test]
    fn the_root_can_be_watched_in_every_way() {
        let mut table = Table::default();
        let kinds =
            [WatchKind::Data, WatchKind::Children, WatchKind::ChildrenData, WatchKind::Subtree];
        for (id, kind) in (1..).zip(kinds) {
            table.insert(SubscriberId(id), &[filter(kind, "/").into()]);
        }

        let ids = |kind, path| {
            select(&table, vec![event(kind, path)]).iter().map(|(id, _)| id.0).collect::<Vec<_>>()
        };
        assert_eq!(ids(DataChanged, "/"), [1, 4]);
        assert_eq!(ids(Created, "/a"), [2, 3, 4]);
        assert_eq!(ids(DataChanged, "/a"), [3, 4]);
        assert_eq!(ids(Created, "/a/b"), [4]);
    }

    #[test]
    fn a_multi_gives_each_subscriber_its_events_once_and_in_order() {
        let mut table = Table::default();
        let overlapping = [filter(WatchKind::Subtree, "/a"), filter(WatchKind::Children, "/a")];
        let overlapping = overlapping.map(Watched::from);
        table.insert(SubscriberId(1), &overlapping);
        table.insert(SubscriberId(2), &overlapping);
        table.insert(SubscriberId(3), &[filter(WatchKind::Subtree, "/").into()]);
        table.insert(SubscriberId(4), &[filter(WatchKind::Data, "/z").into()]);

        let events = vec![
            event(Created, "/a/x"),
            event(Created, "/b"),
            event(DataChanged, "/a"),
            event(Deleted, "/a/x"),
        ];

        let selected = select(&table, events);
        let only = Selection::Only(Arc::from([0, 2, 3]));
        assert_eq!(
            selected,
            [
                (SubscriberId(1), only.clone()),
                (SubscriberId(2), only),
                (SubscriberId(3), Selection::All)
            ]
        );

        let (Selection::Only(one), Selection::Only(two)) = (&selected[0].1, &selected[1].1) else {
            panic!("partial selections: {selected:?}");
        };
        assert!(Arc::ptr_eq(one, two), "equal subscriptions share their selection");
    }

    #[test]
    fn a_removed_subscriber_leaves_nothing_behind() {
        let mut table = Table::default();
        let filters = [filter(WatchKind::Subtree, "/a"), filter(WatchKind::Data, "/a")];
        let filters = filters.map(Watched::from);
        table.insert(SubscriberId(1), &filters);
        table.insert(SubscriberId(2), &filters[..1]);

        table.remove(SubscriberId(1), &filters);
        assert_eq!(select(&table, vec![event(Created, "/a")]), [(SubscriberId(2), Selection::All)]);
        table.remove(SubscriberId(2), &filters[..1]);
        assert!(table.paths.iter().all(Audiences::is_empty));
    }

    #[test]
    fn service_watches_ignore_case_and_can_cover_a_namespace() {
        let mut table = Table::default();
        let watched = [
            Watched::Service(ServiceName::new("", "web")),
            Watched::Service(ServiceName::new("red", "Web")),
            Watched::Services("".into()),
            Watched::Services("red".into()),
            Watched::Names("".into()),
        ];
        for (id, target) in (1..).zip(&watched) {
            table.insert(SubscriberId(id), std::slice::from_ref(target));
        }

        let seen = |namespace: &str, name: &str, is_list: bool| {
            let concerned = AffectedService { service: ServiceName::new(namespace, name), is_list };
            let change = Change::new(Zxid(1), vec![event(Created, "/x"), event(Created, "/y")]);
            let change = change.with_services(vec![Some(concerned), None]);
            let selected = table.select(&change, LookupScope::All, |_| true).into_iter();
            let ids = selected.map(|(id, selection)| {
                assert_eq!(selection, Selection::Only(Arc::from([0])));
                id.0
            });
            ids.collect::<Vec<_>>()
        };
        assert_eq!((seen("", "WEB", true), seen("", "db", false)), (vec![1, 3, 5], vec![3]));
        assert_eq!((seen("red", "web", false), seen("blue", "web", true)), (vec![2, 4], vec![]));

        for (id, target) in (1..).zip(&watched) {
            table.remove(SubscriberId(id), std::slice::from_ref(target));
        }
        assert!(table.services.is_empty() && table.namespaces.is_empty() && table.names.is_empty());
    }

    #[test]
    fn a_key_prefix_matches_both_directories_and_names() {
        let mut table = Table::default();
        let range = |key: &str, end: &str| KeyRange {
            key: Data::new(key.as_bytes()),
            end: Data::new(end.as_bytes()),
        };
        let watched = [("/s/user", "/s/uses"), ("/s/user/", "/s/user0"), ("/s/user", "")];
        let watched = watched.map(|(key, end)| Watched::keys(&range(key, end)).unwrap());
        for (id, targets) in (1..).zip(&watched) {
            table.insert(SubscriberId(id), targets);
        }

        let seen = |key: &str| {
            let path = ZnodePath::from_key(key.as_bytes()).unwrap();
            let change = Change::new(Zxid(1), vec![event(DataChanged, path.as_str())]);
            table
                .select(&change, LookupScope::All, |_| true)
                .iter()
                .map(|(id, _)| id.0)
                .collect::<Vec<_>>()
        };
        let keys = ["/s/user", "/s/user/1", "/s/users/1", "/s/users", "/s/use/r", "/s/us"];
        assert_eq!(keys.map(seen), [vec![1, 3], vec![1, 2], vec![1], vec![1], vec![], vec![]]);

        for (id, targets) in (1..).zip(&watched) {
            table.remove(SubscriberId(id), targets);
        }
        assert!(table.prefixes.is_empty() && table.prefix_lengths.is_empty());

        let long = format!("/s/{}", "x".repeat(BEGINNING_BYTES_MAX));
        let directory = filter(WatchKind::Subtree, "/etcd/^/s").into();
        let long = range(&format!("{long}a"), &format!("{long}b"));
        assert_eq!(Watched::keys(&long).unwrap(), [directory]);
    }
}
