//! Tests that subscribers that move between nodes while leaders crash receive every change exactly
//! once and in order.
//!
//! Each subscriber keeps a replica of what it watches, built only from its notifications. A gap or
//! a duplicate is detected immediately: a znode may only be created if it does not exist, may only
//! be deleted if it exists, and its version must grow by one. Whenever a node has the same zxid as
//! a replica, the test compares the two.
//!
//! `ROOST_EVENTS` sets the number of changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use roost::node::{Delivery, Node};
use roost::tree::{Tree, Znode};
use roost::types::{Digest, Event, EventKind, Zxid};
use roost::watch::{Filter, Message, WatchKind};

use crate::harness::{Cluster, Setup, in_time, until};
use crate::load;
use crate::ops::{create, must_succeed, path, request, set};

/// A znode in a replica: its version, `mzxid` and data, or `None` if only its existence is watched.
type ReplicaZnode = Option<(i32, Zxid, Vec<u8>)>;

/// A subscriber's view of the watched znodes.
struct Replica {
    filters: Vec<Filter>,
    /// For each filter, the znodes that it covers, by path.
    znodes: Vec<BTreeMap<String, ReplicaZnode>>,
    upto: Option<Zxid>,
    events: u64,
    resets: u64,
    compared: u64,
}

/// Returns whether `event` matches `filter`.
fn matches_filter(filter: &Filter, event: &Event) -> bool {
    let is_self = event.path == filter.path;
    let is_child = event.path.parent_str() == Some(filter.path.as_str());
    let is_data = event.kind == EventKind::DataChanged;
    match filter.kind {
        WatchKind::Data => is_self,
        WatchKind::Children => !is_data && (is_self || is_child),
        WatchKind::ChildrenData => (is_self && !is_data) || is_child,
        WatchKind::Subtree => filter.path.contains(event.path.as_str()),
    }
}

/// Returns whether `filter` covers the data of the znode at `path`, rather than only its existence.
fn shows_data(filter: &Filter, path: &str) -> bool {
    match filter.kind {
        WatchKind::Data | WatchKind::Subtree => true,
        WatchKind::Children => false,
        WatchKind::ChildrenData => path != filter.path.as_str(),
    }
}

/// Returns the znodes of `tree` that `filter` covers.
fn expected(tree: &Tree, filter: &Filter) -> BTreeMap<String, ReplicaZnode> {
    let root = filter.path.as_str();
    let Some(root_znode) = tree.get(root) else { return BTreeMap::new() };
    let show = |path: &str, znode: &Znode| {
        let data = || znode.data().map(|data| data.to_vec()).unwrap_or_default();
        let stat = znode.stat();
        let shown = shows_data(filter, path).then(|| (stat.version, stat.mzxid, data()));
        (path.to_owned(), shown)
    };

    let descendants: Vec<_> = match filter.kind {
        WatchKind::Data => Vec::new(),
        WatchKind::Subtree => {
            tree.descendants(root).map(|(path, znode)| show(path.as_str(), znode)).collect()
        }
        WatchKind::Children | WatchKind::ChildrenData => root_znode
            .children()
            .map(|path| show(path.as_str(), tree.get(path.as_str()).unwrap()))
            .collect(),
    };
    descendants.into_iter().chain([show(root, root_znode)]).collect()
}

impl Replica {
    fn new(filters: Vec<Filter>) -> Replica {
        let shown = filters.iter().map(|_| BTreeMap::new()).collect();
        Replica { filters, znodes: shown, upto: None, events: 0, resets: 0, compared: 0 }
    }

    fn apply(&mut self, delivery: Delivery) {
        match delivery {
            Delivery::Snapshot { tree, reset } => {
                assert_eq!(
                    reset.is_some(),
                    self.upto.is_some(),
                    "every snapshot but the first is a reset"
                );
                self.resets += u64::from(reset.is_some());
                self.advance(tree.zxid());
                let shown = self.filters.iter().map(|filter| expected(&tree, filter));
                self.znodes = shown.collect();
            }
            Delivery::Messages { messages, upto, .. } => {
                for message in &messages {
                    self.apply_message(message);
                }
                self.advance(upto);
            }
            Delivery::Idle { upto } => self.advance(upto),
        }
    }

    fn advance(&mut self, upto: Zxid) {
        assert!(self.upto <= Some(upto), "from {:?} back to {upto}", self.upto);
        self.upto = Some(upto);
    }

    fn apply_message(&mut self, message: &Message) {
        let zxid = message.change.zxid();
        assert!(Some(zxid) > self.upto, "{zxid} after {:?}", self.upto);
        self.upto = Some(zxid);

        let mut last = None;
        for (index, event) in message.events() {
            assert!(last < Some(index), "events of {zxid} out of order");
            last = Some(index);
            self.apply_event(event);
        }
        assert!(last.is_some(), "{zxid} has no events");
    }

    fn apply_event(&mut self, event: &Event) {
        let data = event.data.as_ref().map(|data| data.to_vec()).unwrap_or_default();
        let text = event.path.as_str();
        let mut is_wanted = false;
        for (filter, shown) in self.filters.iter().zip(&mut self.znodes) {
            if !matches_filter(filter, event) {
                continue;
            }
            is_wanted = true;
            let stat = &event.stat;
            let current =
                shows_data(filter, text).then(|| (stat.version, stat.mzxid, data.clone()));

            let previous = match event.kind {
                EventKind::Deleted => shown.remove(text),
                _ => shown.insert(text.to_owned(), current.clone()),
            };
            match event.kind {
                EventKind::Created => assert_eq!(previous, None, "{event:?}"),
                EventKind::Deleted => assert_eq!(previous, Some(current), "{event:?}"),
                EventKind::DataChanged => {
                    let version = previous.flatten().map(|(version, ..)| version + 1);
                    assert_eq!(version, Some(stat.version), "{event:?}");
                }
            }
        }

        assert!(is_wanted, "{event:?} matches no filter of {:?}", self.filters);
        self.events += 1;
    }

    /// Compares this replica with `tree` if both are at the same zxid.
    fn compare(&mut self, tree: &Tree) {
        if self.upto == Some(tree.zxid()) {
            for (filter, shown) in self.filters.iter().zip(&self.znodes) {
                let expected = expected(tree, filter);
                let wrong = shown.iter().find(|(path, copied)| expected.get(*path) != Some(copied));
                let missing = expected.keys().find(|path| !shown.contains_key(*path));
                let zxid = tree.zxid();
                assert!(
                    wrong.is_none() && missing.is_none(),
                    "{filter:?} at {zxid}: {wrong:?}, {missing:?}"
                );
            }
            self.compared += 1;
        }
    }
}

/// The zxid that the subscribers have to reach.
#[derive(Default)]
struct Goal {
    /// The final zxid, or 0 while it is unknown.
    end: AtomicU64,
}

impl Goal {
    fn is_reached(&self, replica: &Replica) -> bool {
        let end = self.end.load(Ordering::Relaxed);
        end > 0 && replica.upto >= Some(Zxid(end))
    }
}

/// Subscribes to `filters` on one node after another until `goal` is reached. A slow subscriber
/// reads nothing until it is far behind.
async fn run_subscriber(
    cluster: Arc<Cluster>,
    filters: Vec<Filter>,
    seed: u64,
    is_slow: bool,
    goal: Arc<Goal>,
) -> Replica {
    let mut random = StdRng::seed_from_u64(seed);
    let mut replica = Replica::new(filters.clone());
    let mut last_node = 0;

    while !goal.is_reached(&replica) {
        let nodes = cluster.reachable();
        let node = nodes[random.random_range(0..nodes.len())].clone();
        if node.id() == last_node && nodes.len() > 1 {
            continue;
        }
        last_node = node.id();

        let mut subscription = node.subscribe(filters.clone(), replica.upto, 0).unwrap();
        for _ in 0..random.random_range(5..300) {
            if is_slow && replica.upto.is_some() {
                fall_behind(&node, &replica, &goal).await;
            }
            let Some(delivery) = subscription.next(Duration::from_millis(50)).await else { break };
            replica.apply(delivery);
            replica.compare(&node.local());
            if goal.is_reached(&replica) {
                break;
            }
        }
    }
    replica
}

async fn fall_behind(node: &Node, replica: &Replica, goal: &Goal) {
    let upto = replica.upto.map_or(0, |upto| upto.0);
    let is_far_behind = || {
        let is_over = goal.end.load(Ordering::Relaxed) > 0;
        // A node that has stopped or is isolated makes no more progress.
        let is_stuck = node.check_ready().is_err();
        (is_over || is_stuck || node.local().zxid().0 > upto + 15_000).then_some(())
    };
    until("a slow subscriber is far behind", is_far_behind).await;
}

/// Returns the filters of each subscriber and whether it is slow. Every kind of watch appears
/// several times.
fn subscriptions() -> Vec<(Vec<Filter>, bool)> {
    use WatchKind::{Children, ChildrenData, Data, Subtree};
    let filter = |text: &str, kind| Filter { path: path(text), kind };
    let mut all = Vec::new();
    for index in 0..3 {
        all.push((vec![filter(&format!("/w/{index}/0"), Data)], false));
        all.push((vec![filter(&format!("/w/{index}"), Children)], false));
        all.push((vec![filter(&format!("/w/{}", index + 1), ChildrenData)], false));
        all.push((vec![filter(["/w", "/w/0", "/"][index], Subtree)], false));
    }

    all.push((
        vec![filter("/w/1/1", Data), filter("/w/2", Children), filter("/w/3", Subtree)],
        false,
    ));
    all.push((vec![filter("/w", ChildrenData), filter("/w/4/4", Data)], false));
    all.push((vec![filter("/w", Subtree)], true));
    all.push((vec![filter("/", Subtree)], true));
    all
}

/// Samples the digests of all nodes while they change, and checks that they agree at every zxid.
async fn compare_digests(cluster: Arc<Cluster>, digests: Arc<Mutex<BTreeMap<Zxid, Digest>>>) {
    let mut seen = BTreeSet::new();
    loop {
        for node in cluster.reachable() {
            let tree = node.local();
            if seen.insert((node.id(), tree.zxid())) {
                let digest = *digests.lock().entry(tree.zxid()).or_insert(tree.digest());
                assert_eq!(digest, tree.digest(), "node {} at zxid {}", node.id(), tree.zxid());
            }
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: a subscriber must fall 15,000 changes behind"]
async fn subscribers_that_move_between_nodes_miss_nothing_while_leaders_fail() {
    let events = std::env::var("ROOST_EVENTS").map_or(50_000, |text| text.parse().unwrap());
    let seed = 61;
    let cluster = Cluster::start(3, Setup { seed, ..Setup::default() }).await;
    load::prepare(&cluster.node(1)).await;
    let (load, writers) = load::start(&cluster, 1..=3, seed);

    let goal = Arc::new(Goal::default());
    let subscriptions = subscriptions();
    let subscribers: Vec<_> = (0..)
        .zip(subscriptions)
        .map(|(index, (filters, is_slow))| {
            let goal = goal.clone();
            tokio::spawn(run_subscriber(cluster.clone(), filters, seed + index, is_slow, goal))
        })
        .collect();
    let digests = tokio::spawn(compare_digests(cluster.clone(), Arc::default()));

    for failure in 1..=4 {
        load.reach(events * failure / 5).await;
        let leader = cluster.leader().await;
        match failure % 2 {
            1 => {
                cluster.crash(leader, 1).await;
                cluster.leader().await;
                cluster.boot(leader).await;
            }
            _ => {
                cluster.isolate(leader);
                cluster.leader().await;
                cluster.rejoin(leader);
            }
        }
    }

    load.reach(events).await;
    load::finish(&load, writers).await;
    let tree = cluster.settled().await;
    goal.end.store(tree.zxid().0, Ordering::Relaxed);

    let mut received = 0;
    let mut resets = 0;
    let mut compared = 0;
    for subscriber in subscribers {
        let mut replica = in_time("a subscriber has caught up", subscriber).await.unwrap();
        let before = replica.compared;
        let tree = cluster.settled().await;
        replica.compare(&tree);
        assert_eq!(replica.compared, before + 1, "the replica is at the latest state");
        received += replica.events;
        resets += replica.resets;
        compared += replica.compared;
    }

    digests.abort();
    assert!(digests.await.unwrap_err().is_cancelled(), "two nodes had different states");
    let changed = load.events.load(Ordering::Relaxed);
    println!(
        "{changed} changes, {received} events received, {resets} resets, {compared} comparisons"
    );
    assert!(resets > 0, "the slow subscribers were too fast");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_with_the_response_to_a_write_can_read_it_and_has_its_notification() {
    let cluster = Cluster::start(3, Setup { seed: 62, ..Setup::default() }).await;
    must_succeed(&cluster.node(1), request(create("/told", b""))).await;
    cluster.settled().await;

    for round in 0..60 {
        let node = cluster.node(round % 3 + 1);
        let filters = vec![Filter { path: path("/told"), kind: WatchKind::Data }];
        let mut subscription = node.subscribe(filters, None, 0).unwrap();
        let first = subscription.next(Duration::ZERO).await;
        assert!(matches!(first, Some(Delivery::Snapshot { reset: None, .. })));

        let (zxid, _) = must_succeed(&node, request(set("/told", b"", None))).await;
        assert!(node.local().zxid() >= zxid, "the response arrived before the state was applied");
        let delivery = subscription.next(Duration::ZERO).await;
        let Some(Delivery::Messages { messages, upto, .. }) = delivery else {
            panic!("round {round}: the response arrived before the notification");
        };
        // On a follower, the subscription may have started before the previous round's write.
        assert_eq!(messages.last().map(|message| message.change.zxid()), Some(zxid));
        assert!(upto >= zxid);
    }
}
