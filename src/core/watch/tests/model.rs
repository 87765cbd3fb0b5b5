//! Runs random histories on two nodes, with clients that subscribe, resume on either node, fall
//! behind, get lost, restart and are delayed.
//!
//! At all times, a client must have received exactly the events that match its filters up to its
//! position, and the state that it builds from them must equal the real state at that zxid.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use proptest::prelude::*;

use crate::types::{Data, Event, EventKind, ZnodePath, Zxid};
use crate::watch::hub::tests::event;
use crate::watch::{
    Bounds, Change, Filter, Hub, Moment, Start, SubscriberId, Timing, WatchKind, Waves,
};

const PATHS: [&str; 7] = ["/", "/a", "/a/b", "/a/b/c", "/a/d", "/ab", "/e"];
const KINDS: [WatchKind; 4] =
    [WatchKind::Data, WatchKind::Children, WatchKind::ChildrenData, WatchKind::Subtree];

const BOUNDS: Bounds = Bounds {
    ring_txns_max: 6,
    ring_bytes_max: usize::MAX,
    mailbox_messages_max: 2,
    mailbox_messages_total_max: 5,
    filters_per_subscription_max: 3,
    filters_max: 100,
    subscriptions_max: 3,
    resume_events_per_step: 3,
    watches_max: 0,
    watches_per_line_max: 0,
};

/// The waves over which some of the changes are spread.
const WAVES: Waves = Waves { count: 3, interval_ms: 10 };

/// Returns whether the event at index `event` is spread over waves in a transaction that is applied
/// with `window_ms`.
fn is_spread(window_ms: u64, event: usize) -> bool {
    window_ms == 5 && event != 1
}

/// Data by path.
type Contents = BTreeMap<ZnodePath, Option<Data>>;

#[derive(Clone, Debug)]
enum Step {
    /// The cluster commits a transaction that creates, deletes or updates each of the paths, where
    /// that is possible.
    Commit(Vec<(EventKind, usize)>),
    /// A node applies the given number of committed transactions, each with the given window.
    Apply(usize, usize, u64),
    /// The given number of milliseconds pass, and both nodes wake the subscribers whose delay has
    /// ended.
    Wait(u64),
    /// A node installs a snapshot that is the given number of transactions ahead.
    Install(usize, usize),
    /// A client subscribes on a node, abandoning any earlier subscription.
    Subscribe(usize, usize, Vec<Filter>),
    /// A client resumes on a node from its position.
    Resume(usize, usize),
    /// A client takes up to the given number of messages.
    Take(usize, usize),
    /// A lost client restarts from a snapshot that is the given number of transactions old.
    Restart(usize, usize),
}

fn step() -> impl Strategy<Value = Step> {
    let node = 0..2usize;
    let client = 0..3usize;
    let path = 0..PATHS.len();
    let kind = prop::sample::select(vec![
        EventKind::Created,
        EventKind::Created,
        EventKind::Deleted,
        EventKind::DataChanged,
    ]);
    let filter = (path.clone(), prop::sample::select(KINDS.to_vec()))
        .prop_map(|(path, kind)| crate::watch::hub::tests::filter(kind, PATHS[path]));
    let filters = prop::collection::vec(filter, 1..4);

    prop_oneof![
        8 => prop::collection::vec((kind, path), 0..4).prop_map(Step::Commit),
        8 => (node.clone(), 1..4usize, prop::sample::select(vec![0, 5, 5, 5, 50]))
            .prop_map(|(n, count, window_ms)| Step::Apply(n, count, window_ms)),
        4 => (0..20u64).prop_map(Step::Wait),
        1 => (node.clone(), 1..4usize).prop_map(|(n, count)| Step::Install(n, count)),
        2 => (client.clone(), node.clone(), filters).prop_map(|(c, n, f)| Step::Subscribe(c, n, f)),
        3 => (client.clone(), node).prop_map(|(c, n)| Step::Resume(c, n)),
        6 => (client.clone(), 1..4usize).prop_map(|(c, max)| Step::Take(c, max)),
        6 => (client, 0..4usize).prop_map(|(c, age)| Step::Restart(c, age)),
    ]
}

/// Returns whether `filter` matches `event`. This is an independent definition that does not use
/// the table.
fn sees(filter: &Filter, event: &Event) -> bool {
    let is_self = filter.path == event.path;
    let is_child = event.path.parent().as_ref() == Some(&filter.path);
    let is_data = event.kind == EventKind::DataChanged;
    match filter.kind {
        WatchKind::Data => is_self,
        WatchKind::Children => (is_self || is_child) && !is_data,
        WatchKind::ChildrenData => is_child || (is_self && !is_data),
        WatchKind::Subtree => filter.path.contains(event.path.as_str()),
    }
}

/// Returns the part of `state` that `filter` covers. Data is included only where the filter reports
/// changes to it.
fn view(filter: &Filter, state: &Contents) -> Contents {
    let part = state.iter().filter_map(|(path, data)| {
        let is_self = *path == filter.path;
        let is_child = path.parent().as_ref() == Some(&filter.path);
        let shows_data = match filter.kind {
            WatchKind::Data if is_self => true,
            WatchKind::Children if is_self || is_child => false,
            WatchKind::ChildrenData if is_self || is_child => is_child,
            WatchKind::Subtree if filter.path.contains(path.as_str()) => true,
            _ => return None,
        };
        Some((path.clone(), data.clone().filter(|_| shows_data)))
    });
    part.collect()
}

fn apply(state: &mut Contents, event: &Event) {
    match event.kind {
        EventKind::Created | EventKind::DataChanged => {
            state.insert(event.path.clone(), event.data.clone());
        }
        EventKind::Deleted => {
            state.remove(&event.path);
        }
    }
}

struct Node {
    hub: Hub,
    /// The number of transactions that the node has applied.
    applied: usize,
}

struct Client {
    node: usize,
    id: SubscriberId,
    filters: Vec<Filter>,
    upto: Zxid,
    /// The state that the client has built for each of its filters.
    views: Vec<Contents>,
    woken: Arc<AtomicBool>,
    is_lost: bool,
}

impl Client {
    fn is_woken(&self) -> bool {
        self.woken.load(Ordering::Relaxed)
    }
}

#[derive(Default)]
struct World {
    state: Contents,
    /// The events of each transaction and the state after it. A transaction's zxid is twice its
    /// position, so that the zxids have gaps.
    history: Vec<(Vec<Event>, Contents)>,
    now_ms: u64,
    nodes: Vec<Node>,
    clients: [Option<Client>; 3],
}

fn zxid(transactions: usize) -> Zxid {
    Zxid(2 * transactions as u64)
}

impl World {
    fn new() -> World {
        let node = || Node { hub: Hub::new(Zxid(0), BOUNDS), applied: 0 };
        World { nodes: vec![node(), node()], ..World::default() }
    }

    fn state_at(&self, zxid: Zxid) -> &Contents {
        static EMPTY: Contents = Contents::new();
        let transactions = (zxid.0 / 2) as usize;
        if transactions == 0 { &EMPTY } else { &self.history[transactions - 1].1 }
    }

    fn run(&mut self, step: &Step) {
        match step {
            Step::Commit(ops) => self.commit(ops),
            Step::Apply(node, count, window_ms) => {
                for _ in 0..*count {
                    self.apply_next(*node, *window_ms);
                }
            }
            Step::Wait(ms) => self.wait(*ms),
            Step::Install(node, count) => {
                let node = &mut self.nodes[*node];
                let applied = (node.applied + count).min(self.history.len());
                if applied > node.applied {
                    node.applied = applied;
                    node.hub.reset_all(zxid(applied));
                }
            }
            Step::Subscribe(client, node, filters) => {
                self.subscribe(*client, *node, filters.clone(), None);
            }
            Step::Resume(client, node) => {
                if let Some(Client { filters, upto, views, is_lost: false, .. }) =
                    &self.clients[*client]
                {
                    let filters = filters.clone();
                    let known = (*upto, views.clone());
                    self.subscribe(*client, *node, filters, Some(known));
                }
            }
            Step::Take(client, max) => self.take(*client, *max),
            Step::Restart(client, age) => self.restart(*client, *age),
        }

        self.check_wakers();
    }

    fn commit(&mut self, ops: &[(EventKind, usize)]) {
        let mut events = Vec::new();
        for (kind, path) in ops {
            let mut event = event(*kind, PATHS[*path]);
            let exists = self.state.contains_key(&event.path);
            if exists == (*kind == EventKind::Created) {
                continue;
            }

            let content = format!("{}.{}", self.history.len(), events.len());
            event.data = Some(Data::new(content.as_bytes()));
            apply(&mut self.state, &event);
            events.push(event);
        }

        self.history.push((events, self.state.clone()));
    }

    fn moment(&self) -> Moment {
        Moment { now_ms: self.now_ms, cluster_ms: self.now_ms }
    }

    fn wait(&mut self, ms: u64) {
        self.now_ms += ms;
        let at = self.moment();
        for node in &mut self.nodes {
            node.hub.release_until(self.now_ms, at);
            assert!(node.hub.next_due_ms().is_none_or(|due_ms| due_ms > self.now_ms));
        }
    }

    fn apply_next(&mut self, node: usize, window_ms: u64) {
        let waves = (0..4).map(|event| is_spread(window_ms, event).then_some(WAVES));
        let waves: Vec<_> = waves.collect();
        let timing = Timing {
            at: self.moment(),
            window_ms,
            waves: if window_ms == 5 { &waves } else { &[] },
        };

        let target = &mut self.nodes[node];
        let Some((events, _)) = self.history.get(target.applied) else { return };
        target.applied += 1;
        let asleep: Vec<bool> = self
            .clients
            .iter()
            .map(|slot| slot.as_ref().is_some_and(|client| !client.is_woken()))
            .collect();
        target.hub.publish(Change::new(zxid(target.applied), events.clone()), &timing);

        // A client may only be woken here if its wave is active or one of its events has no wave.
        let wave = self.now_ms / WAVES.interval_ms % WAVES.count;
        for (index, client) in self.clients.iter().enumerate() {
            let Some(client) = client.as_ref().filter(|client| asleep[index] && client.is_woken())
            else {
                continue;
            };
            let sees = |event: &Event| client.filters.iter().any(|filter| sees(filter, event));
            let mut seen = (0..).zip(events).filter(|(_, event)| sees(event));
            let is_urgent = seen.any(|(position, _)| !is_spread(window_ms, position));
            assert!(is_urgent || index as u64 % WAVES.count == wave, "{index} out of turn");
        }
    }

    fn subscribe(
        &mut self,
        client: usize,
        node: usize,
        filters: Vec<Filter>,
        known: Option<(Zxid, Vec<Contents>)>,
    ) {
        if let Some(old) = self.clients[client].take() {
            self.nodes[old.node].hub.unsubscribe(old.id);
        }

        let woken = Arc::new(AtomicBool::new(false));
        let flag = woken.clone();
        let wake = Box::new(move || {
            assert!(!flag.swap(true, Ordering::Relaxed), "woken again before it took everything");
        });

        let hub = &mut self.nodes[node].hub;
        let since = known.as_ref().map(|(upto, _)| *upto);
        let watched = filters.iter().cloned().map(Into::into).collect();
        let (id, start) = hub.subscribe(watched, since, client as u64, wake).unwrap();
        woken.store(start != Start::Ahead, Ordering::Relaxed);

        let (upto, views) =
            known.unwrap_or((hub.ring().last(), vec![Contents::new(); filters.len()]));
        let is_lost = start == Start::Reset;
        self.clients[client] = Some(Client { node, id, filters, upto, views, woken, is_lost });
        if !is_lost && start == Start::Resumed {
            self.take(client, 1);
        }
    }

    fn take(&mut self, index: usize, max: usize) {
        let Some(mut client) = self.clients[index].take() else { return };
        let hub = &mut self.nodes[client.node].hub;
        let taken = hub.take(client.id, max).unwrap();
        let last = hub.ring().last();

        assert!(!client.is_lost || taken.lost, "lost until the restart");
        client.is_lost = taken.lost;
        if taken.lost {
            assert!(taken.messages.is_empty() && taken.upto <= last);
            // The client now knows that it is lost, even if it was still delayed, and must not be
            // woken for that again.
            client.woken.store(true, Ordering::Relaxed);
        } else {
            assert!(taken.messages.len() <= max && taken.upto >= client.upto);
            assert!(
                taken.more || taken.upto == last.max(client.upto),
                "drained, so it has everything"
            );
            client.woken.store(taken.more, Ordering::Relaxed);

            let mut received = Vec::new();
            for message in &taken.messages {
                for (_, event) in message.events() {
                    received.push((message.change.zxid(), event.clone()));
                }
            }
            assert_eq!(received, self.expected(&client.filters, client.upto, taken.upto));
            client.upto = taken.upto;
            self.rebuild(&mut client, received.iter().map(|(_, event)| event));
        }
        self.clients[index] = Some(client);
    }

    /// Applies the matching events to each of a client's views, and compares the result with the
    /// real state.
    fn rebuild<'a>(&self, client: &mut Client, received: impl Iterator<Item = &'a Event> + Clone) {
        for (filter, known) in client.filters.iter().zip(&mut client.views) {
            for event in received.clone().filter(|event| sees(filter, event)) {
                apply(known, event);
            }
            *known = view(filter, known);
            assert_eq!(*known, view(filter, self.state_at(client.upto)), "{filter:?}");
        }
    }

    /// Returns the events that match `filters` in the transactions after `from` and up to `to`.
    fn expected(&self, filters: &[Filter], from: Zxid, to: Zxid) -> Vec<(Zxid, Event)> {
        let transactions =
            (1..).zip(&self.history).map(|(position, (events, _))| (zxid(position), events));
        let between = transactions.filter(|(zxid, _)| *zxid > from && *zxid <= to);
        let matching = between.flat_map(|(zxid, events)| {
            let seen = events.iter().filter(|event| filters.iter().any(|f| sees(f, event)));
            seen.map(move |event| (zxid, event.clone())).collect::<Vec<_>>()
        });
        matching.collect()
    }

    fn restart(&mut self, index: usize, age: usize) {
        let Some(mut client) = self.clients[index].take() else { return };
        if client.is_lost {
            let node = &mut self.nodes[client.node];
            let snapshot_zxid = zxid(node.applied.saturating_sub(age)).max(client.upto);
            let start = node.hub.restart(client.id, snapshot_zxid).unwrap();
            assert_eq!(start == Start::Reset, snapshot_zxid < node.hub.ring().floor());
            client.is_lost = start == Start::Reset;
            client.woken.store(true, Ordering::Relaxed);
            client.upto = snapshot_zxid;
            client.views =
                client.filters.iter().map(|f| view(f, self.state_at(snapshot_zxid))).collect();
        }

        self.clients[index] = Some(client);
        self.take(index, 1);
    }

    /// Checks that every client that is missing events has been either woken or delayed.
    fn check_wakers(&mut self) {
        let misses = |world: &World, client: &&Client| {
            let last = world.nodes[client.node].hub.ring().last();
            !client.is_woken() && !world.expected(&client.filters, client.upto, last).is_empty()
        };

        for (index, node) in self.nodes.iter().enumerate() {
            let clients = self.clients.iter().flatten().filter(|client| client.node == index);
            let held = clients.filter(|client| misses(self, client)).count();
            assert_eq!(
                held,
                node.hub.counters().held,
                "every subscriber with pending changes is held back"
            );
        }
    }

    /// Lets both nodes apply everything, and checks that every client catches up.
    fn settle(&mut self) {
        for node in 0..self.nodes.len() {
            while self.nodes[node].applied < self.history.len() {
                self.apply_next(node, 50);
            }
        }

        self.wait(50);
        self.check_wakers();
        assert!(self.nodes.iter().all(|node| node.hub.counters().held == 0));

        for index in 0..self.clients.len() {
            for _ in 0..20 {
                self.take(index, 2);
                self.restart(index, 0);
            }
            let Some(client) = &self.clients[index] else { continue };
            assert_eq!((client.upto, client.is_lost), (zxid(self.history.len()), false));
        }

        for node in &self.nodes {
            assert_eq!(node.hub.counters().pending, 0);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]
    #[test]
    fn a_client_receives_all_watched_events_once_and_in_order(
        steps in prop::collection::vec(step(), 1..120)
    ) {
        let mut world = World::new();
        for step in &steps {
            world.run(step);
        }
        world.settle();
    }
}
