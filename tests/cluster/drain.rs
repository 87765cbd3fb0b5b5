//! Tests drains: all nodes count the clients that know that an instance is leaving, and the
//! instance is removed at its deadline under any leader.

use std::time::Duration;

use futures::future::join_all;
use roost::identity::superuser;
use roost::node::{ActiveDrain, Channel, Delivery, DrainRequest, Inbox, Node, Subscription};
use roost::types::{AclId, CreateMode, Data, Op, SessionId, Txn};
use roost::watch::{Filter, WatchKind, WatchMode};

use crate::harness::{Cluster, Setup, in_time, until};
use crate::ops::{
    create, create_as, must_succeed, open_session, path, request, session_request, set,
};

const PROVIDERS: &str = "/services/web/providers";
/// Where Curator consumers see the provider.
const ENTRY: &str = "/services/web/a";
const PROVIDER: &str = r#"{"host":"10.0.0.5","port":80,"weight":3,"status":"up"}"#;

fn leaving(deadline_ms: u64) -> DrainRequest {
    DrainRequest {
        path: path(&format!("{PROVIDERS}/a")),
        session: SessionId::NONE,
        authority: vec![AclId::new("ip", "10.0.0.1")],
        deadline_ms,
        set_by: "a test".into(),
        reason: "a restart".into(),
    }
}

async fn register_provider(cluster: &Cluster) {
    let node = cluster.node(1);
    for parent in ["/services", "/services/web", PROVIDERS] {
        must_succeed(&node, request(create(parent, b""))).await;
    }
    let session = open_session(&node, 60_000).await;
    let provider = create_as(&format!("{PROVIDERS}/a"), PROVIDER, CreateMode::Ephemeral);
    must_succeed(&node, session_request(session, provider)).await;
    cluster.settled().await;
}

async fn subscriber(node: &Node) -> Subscription {
    let filter = Filter { path: path(PROVIDERS), kind: WatchKind::ChildrenData };
    let mut subscription = node.subscribe(vec![filter], None, 0).unwrap();
    let first = in_time("a snapshot", subscription.next(Duration::from_secs(60))).await;
    assert!(matches!(first, Some(Delivery::Snapshot { .. })));
    subscription
}

/// Opens a ZooKeeper-style channel that watches the provider's data.
fn watcher(node: &Node) -> Channel {
    let channel = node.open_channel(Vec::new()).unwrap();
    channel.poll(&mut Inbox::default(), true, |_, _, mut watches| {
        watches.add(&path(&format!("{PROVIDERS}/a")), WatchMode::Data).unwrap();
        ((), true)
    });
    channel
}

#[tokio::test(start_paused = true)]
async fn subscribers_on_all_nodes_are_counted_once_they_are_notified() {
    let cluster = Cluster::start(3, Setup { seed: 91, ..Setup::default() }).await;
    register_provider(&cluster).await;
    let nodes = [1, 2, 3].map(|id| cluster.node(id));
    let mut streams = Vec::new();
    for node in &nodes {
        streams.push(subscriber(node).await);
    }

    let channel = watcher(&nodes[2]);
    let elsewhere = nodes[1].open_channel(Vec::new()).unwrap();
    elsewhere.poll(&mut Inbox::default(), true, |_, _, mut watches| {
        watches.add(&path("/services"), WatchMode::Recursive).unwrap();
        watches.add(&path(PROVIDERS), WatchMode::Data).unwrap();
        ((), true)
    });

    // A change that no subscriber is sent leaves none of them behind.
    let subscribed_at = nodes[0].local().zxid();
    must_succeed(&nodes[0], request(create("/unrelated", b""))).await;
    cluster.settled().await;
    let found = nodes[1].watching().child_subscribers(&path(PROVIDERS)).await;
    assert!(found.all.iter().all(|entry| entry.upto > subscribed_at), "{found:?}");

    let count_on = |node: u64| found.all.iter().filter(|entry| entry.node == node).count();
    // A watch on one provider does not count as a subscriber of the list, but a watch on the whole
    // subtree does.
    assert_eq!((count_on(1), count_on(2), count_on(3), found.unknown), (1, 2, 1, vec![]));
    elsewhere.poll(&mut Inbox::default(), true, |_, _, mut watches| {
        assert!(watches.remove("/services", WatchMode::Recursive));
        assert!(watches.remove(PROVIDERS, WatchMode::Data));
        ((), true)
    });

    let draining = nodes[0].instances().drain(&leaving(600_000)).await.unwrap().unwrap();
    cluster.settled().await;
    let progress = nodes[0].instances().drain_progress(&draining).await;
    assert_eq!((progress.notified, progress.lagging, progress.unknown), (0, 4, vec![]));

    for stream in &mut streams[..2] {
        let next = in_time("the change", stream.next(Duration::from_secs(60))).await;
        assert!(matches!(next, Some(Delivery::Messages { .. })));
    }
    let mut inbox = Inbox::default();
    channel.poll(&mut inbox, true, |_, _, _| ((), true));
    assert_eq!(inbox.notices.len(), 1);
    let progress = nodes[1].instances().drain_progress(&draining).await;
    assert_eq!((progress.notified, progress.lagging, progress.unknown), (3, 1, vec![]));

    // Clients that have left need no notification, and a node that does not respond is reported as
    // unknown.
    drop(streams.pop());
    let progress = nodes[0].instances().drain_progress(&draining).await;
    assert_eq!((progress.notified, progress.lagging), (3, 0));

    drop((channel, elsewhere));
    drop(streams);
    cluster.crash(3, 0).await;
    let progress = nodes[0].instances().drain_progress(&draining).await;
    assert_eq!((progress.notified, progress.unknown), (2, vec![3]));
}

/// Sets a notify policy with one wave a minute. `exempt` is a JSON array of kinds of changes.
async fn delay_notifications(cluster: &Cluster, pattern: &str, exempt: &str) {
    const POLICY: &str = "/roost/policies/notify/calm";

    let node = cluster.node(1);
    for folder in ["/roost", "/roost/policies", "/roost/policies/notify"] {
        if node.local().get(folder).is_none() {
            must_succeed(&node, request(create(folder, b""))).await;
        }
    }
    let policy = format!(
        r#"{{"set_by":"a test","reason":"flapping","expires_at_ms":1,"pattern":"{pattern}",
            "ratio_permille":100,"wave_interval_ms":60000,"exempt":{exempt}}}"#
    );
    must_succeed(&node, request(create_as(POLICY, policy, CreateMode::Ttl(600_000)))).await;
}

#[tokio::test(start_paused = true)]
async fn a_drain_reaches_or_awaits_a_curator_consumer_whose_watch_has_already_fired() {
    // A consumer does not see the provider if a Curator instance has the same name.
    for (exempt, is_shadowed, expected) in [
        (r#"["drain"]"#, false, (1, true)),
        ("[]", false, (1, false)),
        (r#"["drain"]"#, true, (0, false)),
    ] {
        let cluster = Cluster::start(1, Setup { seed: 97, ..Setup::default() }).await;
        register_provider(&cluster).await;
        let node = cluster.node(1);

        delay_notifications(&cluster, "/services/**", exempt).await;

        // Returns how many notifications have arrived, without a read that would flush them.
        let channel = node.open_channel(Vec::new()).unwrap();
        let count_notifications = || {
            let mut inbox = Inbox::default();
            channel.poll(&mut inbox, true, |_, _, mut watches| {
                watches.add(&path(ENTRY), WatchMode::Data).unwrap();
                ((), false)
            });
            inbox.notices.len()
        };
        if is_shadowed {
            must_succeed(&node, request(create(ENTRY, b""))).await;
        }
        let watched = if is_shadowed { ENTRY.to_owned() } else { format!("{PROVIDERS}/a") };
        let change = || must_succeed(&node, request(set(&watched, PROVIDER.as_bytes(), None)));

        // The first change uses up the consumer's wave, so the second one is held back.
        count_notifications();
        change().await;
        count_notifications();
        change().await;

        let draining = node.instances().drain(&leaving(600_000)).await.unwrap().unwrap();
        let progress = node.instances().drain_progress(&draining).await;
        let is_delivered = count_notifications() > 0;
        assert_eq!((progress.lagging, is_delivered), expected, "{exempt}, shadowed: {is_shadowed}");
    }
}

/// Drains the provider while a Curator consumer has not been told that the Curator instance at
/// `created` exists. Returns the number of lagging consumers, and whether it has then been told.
async fn drain_beside_a_delayed_listing(pattern: &str, created: &str) -> (u64, bool) {
    let cluster = Cluster::start(1, Setup { seed: 98, ..Setup::default() }).await;
    register_provider(&cluster).await;
    delay_notifications(&cluster, pattern, "[]").await;
    let node = cluster.node(1);

    let channel = node.open_channel(Vec::new()).unwrap();
    let watch_service = || {
        let mut inbox = Inbox::default();
        channel.poll(&mut inbox, true, |_, _, mut watches| {
            watches.add(&path("/services/web"), WatchMode::Child).unwrap();
            ((), false)
        });
        inbox.notices.len()
    };

    // The first change uses up the consumer's wave, so the second one is held back.
    watch_service();
    must_succeed(&node, request(create("/services/web/b", b""))).await;
    watch_service();
    must_succeed(&node, request(create(created, b""))).await;

    let draining = node.instances().drain(&leaving(600_000)).await.unwrap().unwrap();
    let progress = node.instances().drain_progress(&draining).await;
    (progress.lagging, watch_service() > 0)
}

#[tokio::test(start_paused = true)]
async fn a_drain_awaits_a_curator_consumer_that_still_has_a_replaced_provider() {
    assert_eq!(drain_beside_a_delayed_listing("/services/**", ENTRY).await, (1, false));
}

#[tokio::test(start_paused = true)]
async fn a_drain_does_not_release_a_curator_list_whose_own_policy_exempts_nothing() {
    let outcome = drain_beside_a_delayed_listing("/services/web", "/services/web/c").await;
    assert_eq!(outcome, (1, false));
}

#[tokio::test(start_paused = true)]
async fn consumers_of_a_removed_node_get_time_to_reconnect() {
    let cluster = Cluster::start(4, Setup { seed: 94, ..Setup::default() }).await;
    register_provider(&cluster).await;
    let node = cluster.node(1);
    let _stream = subscriber(&cluster.node(4)).await;
    until("node 1 is current", || (!node.watching().is_stale()).then_some(())).await;

    node.cluster().remove(4).await.unwrap();
    let draining = node.instances().drain(&leaving(600_000)).await.unwrap().unwrap();
    let (_, unconnected) = node.instances().drain_consumers(&draining).await;
    assert_eq!(Vec::from_iter(unconnected.reconnecting.keys()), [&4]);

    // A replacement has never known that node.
    let replacement = cluster.boot(5).await;
    node.cluster().add_learner(cluster.member(5)).await.unwrap();
    until("node 5 is current", || (!replacement.watching().is_stale()).then_some(())).await;
    let (_, unconnected) = replacement.instances().drain_consumers(&draining).await;
    assert_eq!(Vec::from_iter(unconnected.reconnecting.keys()), [&4]);

    // This sleeps in simulated time.
    tokio::time::sleep(Duration::from_millis(unconnected.reconnecting[&4])).await;
    let (_, unconnected) = node.instances().drain_consumers(&draining).await;
    assert!(unconnected.reconnecting.is_empty(), "{unconnected:?}");
}

#[tokio::test(start_paused = true)]
async fn a_drain_waits_for_the_consumers_of_a_removed_node_only_if_it_has_just_died() {
    for (dead_s, is_awaited) in [(3, true), (20, false)] {
        let cluster = Cluster::start(4, Setup { seed: 95, ..Setup::default() }).await;
        register_provider(&cluster).await;
        let others = cluster.others(cluster.leader().await);
        let (node, dead) = (cluster.node(others[0]), others[1]);
        until("the node is current", || (!node.watching().is_stale()).then_some(())).await;

        // This sleeps in simulated time.
        cluster.crash(dead, 0).await;
        tokio::time::sleep(Duration::from_secs(dead_s)).await;
        node.cluster().remove(dead).await.unwrap();

        let draining = node.instances().drain(&leaving(600_000)).await.unwrap().unwrap();
        let (_, unconnected) = node.instances().drain_consumers(&draining).await;
        assert_eq!(unconnected.reconnecting.contains_key(&dead), is_awaited, "after {dead_s} s");
    }
}

#[tokio::test(start_paused = true)]
async fn the_consumers_of_a_silent_node_get_time_to_notice_that() {
    let cluster = Cluster::start(4, Setup { seed: 96, ..Setup::default() }).await;
    register_provider(&cluster).await;
    let others = cluster.others(cluster.leader().await);
    let (node, silent) = (cluster.node(others[0]), others[1]);
    until("the node is current", || (!node.watching().is_stale()).then_some(())).await;

    // This sleeps in simulated time.
    for other in cluster.others(silent) {
        cluster.delay(silent, other, Duration::from_secs(36_000));
    }
    tokio::time::sleep(Duration::from_secs(20)).await;
    node.cluster().remove(silent).await.unwrap();

    let draining = node.instances().drain(&leaving(600_000)).await.unwrap().unwrap();
    let (_, unconnected) = node.instances().drain_consumers(&draining).await;
    assert!(unconnected.reconnecting.contains_key(&silent), "{unconnected:?}");
}

#[tokio::test(start_paused = true)]
async fn drains_that_ask_together_each_get_their_own_progress() {
    let cluster = Cluster::start(3, Setup { seed: 93, ..Setup::default() }).await;
    register_provider(&cluster).await;
    let node = cluster.node(1);
    let _lagging = [subscriber(&cluster.node(2)).await, subscriber(&cluster.node(3)).await];
    let draining = node.instances().drain(&leaving(600_000)).await.unwrap().unwrap();
    cluster.settled().await;
    cluster.crash(3, 0).await;

    // Together, these are too large for one call.
    let untracked =
        ActiveDrain { path: path(&format!("/{}", "x".repeat(1_000))), ..draining.clone() };
    let drains = Vec::from_iter([draining, untracked].into_iter().cycle().take(300));
    let results = join_all(drains.iter().map(|it| node.instances().drain_consumers(it))).await;

    for (index, (progress, unconnected)) in results.into_iter().enumerate() {
        let expected = if index % 2 == 0 { (1, vec![3]) } else { (0, vec![1, 2, 3]) };
        assert_eq!((progress.lagging, progress.unknown), expected, "drain {index}");
        assert_eq!(unconnected.unknown, [3]);
    }
}

#[tokio::test(start_paused = true)]
async fn instance_is_removed_at_its_deadline_even_if_the_leader_dies_first() {
    let cluster = Cluster::start(3, Setup { seed: 92, ..Setup::default() }).await;
    register_provider(&cluster).await;
    let first = cluster.leader().await;
    let other = cluster.node(cluster.others(first)[0]);

    other.instances().drain(&leaving(6_000)).await.unwrap().unwrap();
    let instance = format!("{PROVIDERS}/a");
    let data =
        String::from_utf8(other.local().get(&instance).unwrap().data().unwrap().to_vec()).unwrap();
    assert!(data.contains("draining"), "{data}");

    cluster.crash(first, 0).await;
    until("the instance is removed", || other.local().get(&instance).is_none().then_some(())).await;
    until("it is removed completely", || {
        let tree = other.local();
        let child_count = |path| tree.get(path).map_or(0, |znode| znode.num_children());
        (child_count("/roost/drains") + child_count("/roost/effects") == 0).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn drain_from_an_earlier_version_does_not_delete_a_lock() {
    let cluster = Cluster::start(1, Setup { seed: 93, ..Setup::default() }).await;
    let node = cluster.node(1);
    let session = open_session(&node, 60_000).await;
    for name in ["/lock", "/worker"] {
        let znode = create_as(name, PROVIDER, CreateMode::Ephemeral);
        must_succeed(&node, session_request(session, znode)).await;
    }

    // Version 0.5 wrote such a record for every znode with the drained address.
    let tree = node.local();
    let czxid = tree.get("/lock").unwrap().stat().czxid;
    let data = format!(
        r#"{{"czxid":{},"session":"{session}","set_by":"a","reason":"b","expires_at_ms":0}}"#,
        czxid.0
    );
    let record = path("/roost/drains/%2Flock");
    let ops = tree.create_ops(&record, Some(Data::new(data.as_bytes())), CreateMode::Ttl(100));
    must_succeed(&node, Txn::new(SessionId::NONE, vec![superuser()], Op::Multi(ops))).await;

    // Today, an operator has to name such a znode, which confirms that it is an instance.
    let named = DrainRequest { path: path("/worker"), ..leaving(100) };
    node.instances().drain(&named).await.unwrap().unwrap();

    until("both drains reach their deadlines", || {
        let tree = node.local();
        (tree.get(record.as_str()).is_none() && tree.get("/worker").is_none()).then_some(())
    })
    .await;
    assert!(node.local().get("/lock").is_some());
}
