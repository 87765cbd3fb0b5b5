use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use roost::jute::{EventType, Request, Response};
use roost_net::testing::sample_or_full;
use tokio::task::JoinSet;

use crate::client::{Client, Message, children, cluster, create, data, get, set, stat};
use crate::harness::Cluster;

/// A cluster, and the addresses of its ZooKeeper listeners.
type Servers = (Arc<Cluster>, Vec<SocketAddr>);

/// Returns how many groups of requests a client pipelines.
fn pipelined() -> usize {
    sample_or_full(10, 200)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_sees_the_writes_before_it_and_not_those_after_it() {
    let (_cluster, servers) = cluster(3).await;
    for server in servers {
        let mut client = Client::new(server).await;
        let path = format!("/order-{}", client.session.0);
        client.call(create(&path, 0)).await.unwrap();

        let requests: Vec<Request> = (0..pipelined())
            .flat_map(|n| [set(&path, &n.to_string()), get(&path, false), get(&path, false)])
            .collect();
        client.send(&requests).await;

        for n in 0..pipelined() {
            assert_eq!(stat(client.reply().await.1).version, n as i32 + 1);
            for _ in 0..2 {
                assert_eq!(data(client.reply().await.1).0, n.to_string());
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_zxids_of_replies_do_not_go_back_when_writes_follow_a_sync_without_waiting() {
    let (_cluster, servers) = cluster(3).await;
    let mut client = Client::new(servers[0]).await;
    client.call(create("/z", 0)).await.unwrap();

    let mut last = 0;
    for _ in 0..pipelined() {
        client
            .send(&[set("/z", "a"), Request::Sync("/z".into()), set("/z", "b"), set("/z", "c")])
            .await;
        for _ in 0..4 {
            let (zxid, result) = client.reply().await;
            result.unwrap();
            assert!(zxid >= last, "{zxid} after {last}");
            last = zxid;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_comes_before_the_reply_of_its_own_write_and_before_any_reply_that_reflects_it() {
    check_own_events(cluster(3).await).await;
}

pub(crate) async fn check_own_events((_cluster, servers): Servers) {
    let mut client = Client::new(servers[1]).await;
    client.call(create("/e", 0)).await.unwrap();

    for n in 0..sample_or_full(5, 50) {
        client.call(get("/e", true)).await.unwrap();
        client.call(children("/e", true)).await.unwrap();
        let child = format!("/e/{n}");
        client.send(&[set("/e", "x"), create(&child, 0), get("/e", false)]).await;

        let mut seen = Vec::new();
        for _ in 0..5 {
            seen.push(client.next().await.unwrap());
        }

        let [changed, reply, grown, created, read] = seen.try_into().unwrap();
        let events = [
            (changed, EventType::NodeDataChanged, reply),
            (grown, EventType::NodeChildrenChanged, created),
        ];
        for (event, kind, reply) in events {
            let Message::Event { zxid, event } = event else {
                panic!("the event of a write comes first: {reply:?}");
            };
            assert_eq!(event.event, kind);
            assert!(matches!(reply, Message::Reply { zxid: own, .. } if own == zxid), "{reply:?}");
        }
        assert!(matches!(read, Message::Reply { result: Ok(Response::Data(_)), .. }), "{read:?}");
    }
}

/// While other clients write as fast as they can, each event must belong to the first write after
/// the read that set the watch. An earlier event would precede the read's reply, and a later one
/// would mean that a change was missed.
#[tokio::test(flavor = "multi_thread")]
async fn a_read_and_the_watch_that_it_sets_are_atomic() {
    check_reads_and_watches(cluster(3).await).await;
}

pub(crate) async fn check_reads_and_watches((_cluster, servers): Servers) {
    let writes: usize = sample_or_full(60, 600);
    let mut first = Client::new(servers[0]).await;
    first.call(create("/m", 0)).await.unwrap();

    let mut writers = JoinSet::new();
    for server in servers.iter().copied().cycle().take(4) {
        writers.spawn(async move {
            let mut writer = Client::new(server).await;
            let mut written = BTreeMap::new();
            for _ in 0..writes / 20 {
                writer.send(&vec![set("/m", "x"); 20]).await;
                for _ in 0..20 {
                    let (zxid, result) = writer.reply().await;
                    written.insert(stat(result).version, zxid);
                }
            }
            written
        });
    }

    let mut watchers = JoinSet::new();
    for server in servers {
        watchers.spawn(async move {
            let mut watcher = Client::new(server).await;
            let mut seen = Vec::new();
            loop {
                let (_, read) = data(watcher.call(get("/m", true)).await);
                if read.version == 4 * writes as i32 {
                    return seen;
                }
                let (zxid, kind, _) = watcher.event().await;
                assert_eq!(kind, EventType::NodeDataChanged);
                seen.push((read.version, zxid));
            }
        });
    }

    let mut written = BTreeMap::new();
    while let Some(part) = writers.join_next().await {
        written.extend(part.unwrap());
    }
    assert_eq!(written.len(), 4 * writes, "each write created its own version");

    while let Some(seen) = watchers.join_next().await {
        for (version, zxid) in seen.unwrap() {
            assert_eq!(written[&(version + 1)], zxid, "the change that follows version {version}");
        }
    }
}

/// The zxids of the replies and events that one client sees never decrease.
#[tokio::test(flavor = "multi_thread")]
async fn zxids_of_replies_and_events_never_go_back() {
    check_zxids(cluster(3).await).await;
}

pub(crate) async fn check_zxids((_cluster, servers): Servers) {
    let mut other = Client::new(servers[2]).await;
    other.call(create("/z", 0)).await.unwrap();
    let mut client = Client::new(servers[0]).await;
    client.call(crate::client::add_watch("/z", 1)).await.unwrap();

    let rounds = sample_or_full(4, 20);
    let writing = tokio::spawn(async move {
        for _ in 0..rounds {
            other.send(&vec![set("/z", "other"); 20]).await;
            for _ in 0..20 {
                other.reply().await.1.unwrap();
            }
        }
    });

    let mut last = 0;
    let mut events = 0;
    for _ in 0..rounds {
        let invalid = || create("no path", 0);
        let requests = [
            invalid(),
            set("/z", "mine"),
            invalid(),
            get("/z", false),
            Request::Ping,
            get("/none", true),
        ];
        client.send(&requests).await;

        let mut replies = 0;
        while replies < requests.len() {
            match client.next().await.unwrap() {
                Message::Reply { xid: roost::jute::xids::PING, .. } => replies += 1,
                Message::Reply { zxid, .. } => {
                    assert!(zxid >= last, "a reply at {zxid} after {last}");
                    last = zxid;
                    replies += 1;
                }
                Message::Event { zxid, .. } => {
                    assert!(zxid >= last, "an event at {zxid} after {last}");
                    last = zxid;
                    events += 1;
                }
            }
        }
    }

    writing.await.unwrap();
    // Each round has 20 writes by the other client, and one by this client.
    while events < rounds * 21 {
        assert!(
            matches!(client.next().await.unwrap(), Message::Event { zxid, .. } if zxid >= last)
        );
        events += 1;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ping_is_answered_while_writes_wait_for_a_leader() {
    let (cluster, servers) = cluster(3).await;
    let leader = cluster.leader().await;
    let follower = (1..=3).find(|id| *id != leader).unwrap();
    let mut client = Client::new(servers[follower as usize - 1]).await;
    client.call(create("/p", 0)).await.unwrap();

    cluster.isolate(follower);
    client.send(&[set("/p", "x"), Request::Ping]).await;
    let ping = client.next().await.unwrap();
    assert!(matches!(ping, Message::Reply { xid: roost::jute::xids::PING, .. }), "{ping:?}");

    cluster.rejoin(follower);
    assert_eq!(stat(client.reply().await.1).version, 1);
}
