//! Checks the watch table against a naive model, which keeps a list of triples and implements
//! ZooKeeper's rules directly.

use proptest::prelude::*;

use crate::types::{Event, EventKind, EventType, ZnodePath};
use crate::watch::hub::tests::event;
use crate::watch::{Bounds, WATCH_MODES, WatchMode, WatcherId, Watches, WatchesFull};

const PATHS: [&str; 6] = ["/", "/a", "/a/b", "/a/b/c", "/ab", "/d"];

fn path(index: usize) -> ZnodePath {
    ZnodePath::parse(PATHS[index]).unwrap()
}

#[derive(Clone, Debug)]
enum Step {
    Add(usize, usize, WatchMode),
    Remove(usize, usize, WatchMode),
    Fire(EventKind, usize),
    /// A connection is removed in batches of the given size, and a new one takes its place.
    Replace(usize, usize),
}

fn step() -> impl Strategy<Value = Step> {
    let watcher = 0..4usize;
    let path = 0..PATHS.len();
    let mode = prop::sample::select(WATCH_MODES.to_vec());
    let kind =
        prop::sample::select(vec![EventKind::Created, EventKind::Deleted, EventKind::DataChanged]);
    prop_oneof![
        6 => (watcher.clone(), path.clone(), mode.clone()).prop_map(|(w, p, m)| Step::Add(w, p, m)),
        2 => (watcher.clone(), path.clone(), mode).prop_map(|(w, p, m)| Step::Remove(w, p, m)),
        6 => (kind, path).prop_map(|(k, p)| Step::Fire(k, p)),
        1 => (watcher, 1..4usize).prop_map(|(w, batch)| Step::Replace(w, batch)),
    ]
}

type Notifications = Vec<(WatcherId, EventType, ZnodePath)>;

/// The reference model: a plain list of watches.
#[derive(Default)]
struct Naive(Vec<(WatcherId, ZnodePath, WatchMode)>);

impl Naive {
    /// Returns the watchers of the data at `target`, and removes their one-shot watches.
    fn data(&mut self, target: &ZnodePath) -> Vec<WatcherId> {
        let is_match = |(_, path, mode): &&(WatcherId, ZnodePath, WatchMode)| match mode {
            WatchMode::Data | WatchMode::Persistent => path == target,
            WatchMode::Recursive => path.contains(target.as_str()),
            WatchMode::Child => false,
        };
        let notified = self.0.iter().filter(is_match).map(|(id, ..)| *id).collect();
        self.0.retain(|(_, path, mode)| path != target || *mode != WatchMode::Data);
        sorted(notified)
    }

    /// Like `data`, for the watchers of the children.
    fn child(&mut self, target: &ZnodePath) -> Vec<WatcherId> {
        let is_match = |(_, path, mode): &&(WatcherId, ZnodePath, WatchMode)| {
            path == target && matches!(mode, WatchMode::Child | WatchMode::Persistent)
        };
        let notified = self.0.iter().filter(is_match).map(|(id, ..)| *id).collect();
        self.0.retain(|(_, path, mode)| path != target || *mode != WatchMode::Child);
        sorted(notified)
    }

    fn fire(&mut self, event: &Event) -> Notifications {
        let path = &event.path;
        let mut notified = Vec::new();
        let mut notify = |ids: Vec<WatcherId>, kind, path: &ZnodePath| {
            notified.extend(ids.into_iter().map(|id| (id, kind, path.clone())));
        };

        match event.kind {
            EventKind::DataChanged => notify(self.data(path), EventType::NodeDataChanged, path),
            EventKind::Created => notify(self.data(path), EventType::NodeCreated, path),
            EventKind::Deleted => {
                let first = self.data(path);
                let second = self.child(path).into_iter().filter(|id| !first.contains(id));
                let second = second.collect();
                notify(first, EventType::NodeDeleted, path);
                notify(second, EventType::NodeDeleted, path);
            }
        }

        if event.kind != EventKind::DataChanged
            && let Some(parent) = path.parent()
        {
            notify(self.child(&parent), EventType::NodeChildrenChanged, &parent);
        }
        notified
    }
}

fn sorted(mut ids: Vec<WatcherId>) -> Vec<WatcherId> {
    ids.sort_unstable();
    ids.dedup();
    ids
}

fn fire(watches: &mut Watches, event: &Event) -> Notifications {
    let mut notified = Vec::new();
    watches.fire(event, None, |id, kind, path, _| notified.push((id, kind, path.clone())));
    notified
}

proptest! {
    #[test]
    fn notifications_follow_zookeepers_rules(
        steps in prop::collection::vec(step(), 1..80),
    ) {
        let mut watches = Watches::new(Bounds::default());
        let mut naive = Naive::default();
        let mut ids: Vec<WatcherId> = (0..4).map(|_| watches.register().unwrap()).collect();

        for step in steps {
            match step {
                Step::Add(watcher, index, mode) => {
                    watches.add(ids[watcher], &path(index), mode).unwrap();
                    let watch = (ids[watcher], path(index), mode);
                    if !naive.0.contains(&watch) {
                        naive.0.push(watch);
                    }
                }
                Step::Remove(watcher, index, mode) => {
                    let watch = (ids[watcher], path(index), mode);
                    let existed = naive.0.contains(&watch);
                    naive.0.retain(|other| *other != watch);
                    prop_assert_eq!(watches.remove(ids[watcher], PATHS[index], mode), existed);
                }
                Step::Fire(kind, index) => {
                    let event = event(kind, PATHS[index]);
                    prop_assert_eq!(fire(&mut watches, &event), naive.fire(&event));
                }
                Step::Replace(watcher, batch) => {
                    while !watches.unregister(ids[watcher], batch) {}
                    naive.0.retain(|(id, ..)| *id != ids[watcher]);
                    ids[watcher] = watches.register().unwrap();
                }
            }

            let paths: std::collections::BTreeSet<_> =
                naive.0.iter().map(|(_, path, _)| path.clone()).collect();
            prop_assert_eq!((watches.len(), watches.paths()), (naive.0.len(), paths.len()));
            for (id, path, mode) in &naive.0 {
                prop_assert!(watches.has(*id, path.as_str(), *mode));
            }
        }

        for id in ids {
            while !watches.unregister(id, 1) {}
        }
        prop_assert!(watches.is_empty() && watches.paths() == 0 && watches.watching() == 0);
    }
}

#[test]
fn a_deletion_notifies_a_data_and_child_watcher_only_once() {
    let mut watches = Watches::new(Bounds::default());
    let both = watches.register().unwrap();
    let child = watches.register().unwrap();
    for mode in [WatchMode::Data, WatchMode::Child] {
        watches.add(both, &path(2), mode).unwrap();
    }
    watches.add(child, &path(2), WatchMode::Child).unwrap();
    watches.add(child, &path(1), WatchMode::Persistent).unwrap();

    let notified = fire(&mut watches, &event(EventKind::Deleted, "/a/b"));
    assert_eq!(
        notified,
        [
            (both, EventType::NodeDeleted, path(2)),
            (child, EventType::NodeDeleted, path(2)),
            (child, EventType::NodeChildrenChanged, path(1)),
        ]
    );

    assert_eq!(watches.paths_of(both), Vec::<&ZnodePath>::new());
    assert_eq!(watches.paths_of(child), [&path(1)]);
}

#[test]
fn watches_are_limited_per_connection_and_in_total() {
    let bounds = Bounds { watches_max: 5, watches_per_line_max: 3, ..Bounds::default() };
    let mut watches = Watches::new(bounds);
    let [first, second] = [(); 2].map(|()| watches.register().unwrap());

    for mode in [WatchMode::Data, WatchMode::Child, WatchMode::Persistent] {
        assert_eq!(watches.add(first, &path(1), mode), Ok(()));
    }
    assert_eq!(
        watches.add(first, &path(2), WatchMode::Data),
        Err(WatchesFull),
        "the per-client limit"
    );
    assert_eq!(watches.add(first, &path(1), WatchMode::Data), Ok(()), "the watch is already set");

    for mode in [WatchMode::Data, WatchMode::Child] {
        assert_eq!(watches.add(second, &path(3), mode), Ok(()));
    }
    let result = watches.add(second, &path(4), WatchMode::Data);
    assert_eq!(result, Err(WatchesFull), "the global limit");

    assert!(watches.remove(first, path(1).as_str(), WatchMode::Data));
    assert_eq!(watches.add(second, &path(4), WatchMode::Data), Ok(()));
    assert_eq!(watches.add(first, &path(2), WatchMode::Data), Err(WatchesFull));
    assert!(watches.unregister(second, usize::MAX));
    assert_eq!(watches.add(first, &path(2), WatchMode::Data), Ok(()));
}
