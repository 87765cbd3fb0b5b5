//! Tests notification policies: the clients of a flapping service are notified in waves, urgent
//! changes reach all clients immediately, reads show the current state, and the policy expires
//! under any leader.
//!
//! The tests count deliveries and compare them with the baseline without the policy, in which every
//! client gets every change.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use roost::node::{Channel, Delivery, Inbox, Node};
use roost::tree::Tree;
use roost::types::{CreateMode, Event, EventKind, Op, Reply, SessionId};
use roost::watch::{Bounds, Filter, WatchKind, WatchMode, turn_of};

use crate::harness::{Cluster, Setup, until};
use crate::ops::{create, create_as, delete, must_succeed, path, request};

const LIST: &str = "/services/web/providers";
const LISTENERS: usize = 100;
const INSTANCES: u64 = 20;
/// The mailbox capacity, which is less than the number of changes in a round.
const MAILBOX_MESSAGES: usize = 16;
const WAVES: u64 = 10;
const INTERVAL_MS: u64 = 300;
/// An interval so long that only the current wave runs during a test.
const LONG_INTERVAL_MS: u64 = 60_000;
/// How often a connection sends a heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const POLICY: &str = "/roost/policies/notify/calm";

/// One consumer of the service.
#[derive(Default)]
struct Listener {
    /// The instance names that it currently knows.
    known: Mutex<BTreeSet<String>>,
    /// The number of notifications received.
    notifications: AtomicU64,

    /// The number of notifications that were full snapshots.
    resets: AtomicU64,
}

fn names(tree: &Tree) -> BTreeSet<String> {
    let list = tree.get(LIST).into_iter().flat_map(|list| list.children());
    list.map(|path| path.name().to_owned()).collect()
}

/// Opens a channel with a session, as a ZooKeeper client does.
async fn connect(node: &Node) -> (Channel, SessionId) {
    let mut channel = node.open_channel(Vec::new()).unwrap();
    let owner = Some(channel.owner());
    let password = node.sessions().new_password();
    let op = Op::OpenSession { timeout_ms: 60_000, password, owner };
    assert!(channel.submit(Box::new(op)).is_ok());

    let mut inbox = Inbox::default();
    while inbox.answers.is_empty() {
        channel.notified().await;
        channel.poll(&mut inbox, true, |_, _, _| ((), true));
    }
    match inbox.answers.pop_front().flatten().unwrap().result {
        Ok(Reply::Session { session, .. }) => {
            channel.bind(session);
            (channel, session)
        }
        other => panic!("{other:?}"),
    }
}

/// Reads the list and sets a watch, and does so again after each notification, like Curator and
/// kazoo.
async fn watch_list(
    node: Node,
    listener: Arc<Listener>,
    is_ready: tokio::sync::oneshot::Sender<()>,
) {
    let (channel, session) = connect(&node).await;
    let mut inbox = Inbox::default();
    let list = path(LIST);
    let mut read = || {
        channel.poll(&mut inbox, true, |tree, _, mut watches| {
            watches.add(&list, WatchMode::Child).unwrap();
            *listener.known.lock() = names(tree);
            ((), true)
        });
        std::mem::take(&mut inbox.notices).len()
    };

    read();
    let _ = is_ready.send(());

    loop {
        node.sessions().touch(session);
        let _ = tokio::time::timeout(HEARTBEAT_INTERVAL, channel.notified()).await;
        let mut inbox = Inbox::default();
        channel.poll(&mut inbox, true, |_, _, _| ((), false));
        assert_eq!(inbox.ended, None);
        if !inbox.notices.is_empty() {
            listener.notifications.fetch_add(1, Ordering::Relaxed);
            read();
        }
    }
}

/// Subscribes to the list with a stream, which resets when a snapshot is smaller than the pending
/// changes.
async fn stream_list(node: Node, listener: Arc<Listener>, turn: u64) {
    let filter = Filter { path: path(LIST), kind: WatchKind::Children };
    let mut stream = node.subscribe(vec![filter], None, turn).unwrap();
    let mut is_first = true;
    while let Some(delivery) = stream.next(Duration::from_secs(600)).await {
        match delivery {
            Delivery::Snapshot { tree, reset } => {
                assert_eq!(reset.is_none(), is_first, "every snapshot but the first is a reset");
                *listener.known.lock() = names(&tree);
                listener.resets.fetch_add(u64::from(!is_first), Ordering::Relaxed);
            }
            Delivery::Messages { messages, .. } => {
                let mut known = listener.known.lock();
                for message in &messages {
                    for (_, event) in message.events() {
                        apply_event(&mut known, event);
                    }
                }
            }
            Delivery::Idle { .. } => continue,
        }
        if !std::mem::take(&mut is_first) {
            listener.notifications.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn apply_event(known: &mut BTreeSet<String>, event: &Event) {
    let name = event.path.name().to_owned();
    match event.kind {
        EventKind::Created => assert!(known.insert(name), "{event:?}"),
        EventKind::Deleted => assert!(known.remove(&name), "{event:?}"),
        EventKind::DataChanged => {}
    }
}

struct Fixture {
    cluster: Arc<Cluster>,
    /// The node that all listeners connect to, and that all writes go through.
    node: Node,
    listeners: Vec<Arc<Listener>>,
    changes: u64,
}

impl Fixture {
    /// Starts three nodes, with a hundred listeners on one follower.
    async fn start() -> Fixture {
        let watch_bounds = Bounds { mailbox_messages_max: MAILBOX_MESSAGES, ..Bounds::default() };
        let setup = Setup { seed: 91, window_ms: Some(0), watch_bounds, ..Setup::default() };
        let cluster = Cluster::start(3, setup).await;
        let leader = cluster.leader().await;
        let follower = cluster.others(leader)[0];
        let node = cluster.node(follower);

        let folders = ["/services", "/services/web", LIST];
        let system_folders =
            ["/roost", "/roost/policies", "/roost/policies/notify", "/roost/effects"];
        for folder in folders.into_iter().chain(system_folders) {
            must_succeed(&node, request(create(folder, b""))).await;
        }

        let listeners: Vec<Arc<Listener>> = (0..LISTENERS).map(|_| Arc::default()).collect();
        for (index, listener) in listeners.iter().enumerate() {
            let listener = listener.clone();
            let number = index as u64;
            let (is_ready, ready) = tokio::sync::oneshot::channel();
            cluster
                .on(follower, move |node| async move {
                    match number % 2 {
                        0 => drop(tokio::spawn(watch_list(node, listener, is_ready))),
                        _ => {
                            let turn = turn_of(&number.to_le_bytes());
                            tokio::spawn(stream_list(node, listener, turn));
                            let _ = is_ready.send(());
                        }
                    }
                })
                .await;
            ready.await.unwrap();
        }

        until("the streams have started", || {
            (gauge(&node, "roost_subscriptions") == (LISTENERS / 2) as f64).then_some(())
        })
        .await;
        Fixture { cluster, node, listeners, changes: 0 }
    }

    /// Adds or removes one instance.
    async fn flap(&mut self) {
        let instance = format!("{LIST}/{}", self.changes % INSTANCES);
        let exists = self.node.local().get(&instance).is_some();
        let op = if exists { delete(&instance) } else { create(&instance, b"") };
        must_succeed(&self.node, request(op)).await;
        self.changes += 1;
    }

    /// Adds or removes every instance, each in its own transaction.
    async fn flap_all(&mut self) {
        futures::future::join_all((0..INSTANCES).map(|instance| {
            let instance_path = format!("{LIST}/{instance}");
            let exists = self.node.local().get(&instance_path).is_some();
            let op = if exists { delete(&instance_path) } else { create(&instance_path, b"") };
            must_succeed(&self.node, request(op))
        }))
        .await;
        self.changes += INSTANCES;
    }

    /// Sets the notification policy, with a wave every `interval_ms`, for `ttl_ms`.
    async fn set_policy(&self, interval_ms: u64, ttl_ms: u64) {
        let json = format!(
            r#"{{"set_by":"a test","reason":"flapping","expires_at_ms":1,"pattern":"/services/**","ratio_permille":100,"wave_interval_ms":{interval_ms}}}"#
        );
        must_succeed(&self.node, request(create_as(POLICY, json, CreateMode::Ttl(ttl_ms)))).await;
    }

    fn total_notifications(&self) -> u64 {
        self.listeners.iter().map(|listener| listener.notifications.load(Ordering::Relaxed)).sum()
    }

    /// Returns how many listeners have the current list.
    fn up_to_date_count(&self) -> usize {
        let names = names(&self.node.local());
        self.listeners.iter().filter(|listener| *listener.known.lock() == names).count()
    }

    async fn wait_until_all_up_to_date(&self, what: &str) {
        until(what, || (self.up_to_date_count() == LISTENERS).then_some(())).await;
    }
}

fn gauge(node: &Node, wanted: &str) -> f64 {
    let found = node.monitoring().gauges().into_iter().find(|(name, ..)| *name == wanted);
    found.expect("the gauge exists").1
}

#[tokio::test(start_paused = true)]
async fn each_wave_notifies_a_tenth_of_the_clients_and_a_round_notifies_all() {
    let mut fixture = Fixture::start().await;
    for _ in 0..5 {
        let before = fixture.total_notifications();
        fixture.flap().await;
        fixture.wait_until_all_up_to_date("each change reaches all clients at once").await;
        assert!(
            fixture.total_notifications() - before >= LISTENERS as u64 / 2,
            "{}",
            fixture.total_notifications() - before
        );
    }

    fixture.set_policy(INTERVAL_MS, 600_000).await;
    fixture.wait_until_all_up_to_date("no client is behind").await;
    for listener in &fixture.listeners {
        listener.notifications.store(0, Ordering::Relaxed);
    }
    let changes = fixture.changes;
    let start_ms = fixture.node.local().cluster_ms();

    // A round has more changes than a mailbox can hold, and a client that has overflowed still
    // waits for its wave.
    while fixture.changes - changes < 200 {
        fixture.flap_all().await;
    }
    // Keep the service flapping for two rounds, with several changes in each wave.
    let mut flaps = tokio::time::interval(Duration::from_millis(INTERVAL_MS / 5));
    for _ in 0..=2 * WAVES * 5 {
        flaps.tick().await;
        fixture.flap().await;
    }
    let ran_ms = fixture.node.local().cluster_ms() - start_ms;

    let max_per_listener = fixture
        .listeners
        .iter()
        .map(|listener| listener.notifications.load(Ordering::Relaxed))
        .max();
    let notifications = fixture.total_notifications();
    let changes = fixture.changes - changes;
    let baseline = changes * LISTENERS as u64;
    assert!(notifications * 100 <= baseline * 12, "{notifications} of {baseline} in {ran_ms} ms");
    assert!(notifications >= LISTENERS as u64, "each client has had its wave: {notifications}");
    let rounds = ran_ms / (WAVES * INTERVAL_MS);
    assert!(max_per_listener <= Some(rounds + 2), "{max_per_listener:?} times in {rounds} rounds");

    fixture.wait_until_all_up_to_date("all clients are notified after a round").await;
    let resets = fixture.listeners.iter().map(|listener| listener.resets.load(Ordering::Relaxed));
    assert!(resets.sum::<u64>() > 0, "a full list is smaller than many change events");
    assert_eq!(gauge(&fixture.node, "roost_notify_active"), 1.0);

    must_succeed(&fixture.node, request(delete(POLICY))).await;
    until("no client is waiting", || {
        (gauge(&fixture.node, "roost_notify_deferred") == 0.0).then_some(())
    })
    .await;
    assert_eq!(gauge(&fixture.node, "roost_notify_active"), 0.0);
}

#[tokio::test(start_paused = true)]
async fn urgent_changes_reach_everyone_and_the_policy_survives_a_failover_but_expires() {
    let mut fixture = Fixture::start().await;
    fixture.set_policy(LONG_INTERVAL_MS, 600_000).await;
    fixture.flap().await;
    let waiting_count = || LISTENERS - fixture.up_to_date_count();
    assert!(
        waiting_count() > LISTENERS / 2,
        "all but one wave are waiting, while a read sees the change"
    );
    assert!(gauge(&fixture.node, "roost_notify_deferred") > 50.0);

    let effect_record = create("/roost/effects/note", b"");
    let override_ = vec![create(&format!("{LIST}/overridden"), b""), effect_record];
    must_succeed(&fixture.node, request(Op::Multi(override_))).await;
    fixture.wait_until_all_up_to_date("the effect of an override reaches all clients").await;

    let leader = fixture.cluster.leader().await;
    fixture.cluster.crash(leader, 0).await;
    fixture.cluster.leader().await;
    fixture.flap().await;
    assert!(LISTENERS - fixture.up_to_date_count() > LISTENERS / 2, "it is still on");
    assert_eq!(gauge(&fixture.node, "roost_notify_active"), 1.0);

    // Set the policy again, this time with a short TTL.
    must_succeed(&fixture.node, request(delete(POLICY))).await;
    fixture.wait_until_all_up_to_date("without the policy, all clients are notified").await;
    fixture.set_policy(LONG_INTERVAL_MS, 500).await;
    fixture.flap().await;
    fixture.wait_until_all_up_to_date("its time is over").await;
    assert!(fixture.node.local().get(POLICY).is_none());
}
