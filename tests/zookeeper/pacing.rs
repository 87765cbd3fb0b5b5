//! Tests watch events that are held back by a fixed pacing window, regardless of load. A client
//! must never see a new state before the event for it.

use roost::jute::{EventType, Ops, Request, Response, WatcherKind, WriteOp, errors, xids};

use crate::client::{Client, Message, add_watch, children, cluster_with, create, exists, get, set};
use crate::harness::Setup;

fn with_window(window_ms: u64) -> Setup {
    Setup { window_ms: Some(window_ms), ..Setup::default() }
}

/// A window that is longer than any test.
const FOREVER_MS: u64 = 3_600_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_held_event_is_not_flushed_by_pings_but_precedes_any_reply_that_could_reveal_it() {
    let (_cluster, servers) = cluster_with(1, with_window(FOREVER_MS)).await;
    let mut client = Client::new(servers[0]).await;
    let mut other = Client::new(servers[0]).await;
    other.call(create("/h", 0)).await.unwrap();
    client.call(create("/own", 0)).await.unwrap();

    // A client's first event is never delayed.
    client.call(get("/h", true)).await.unwrap();
    other.call(set("/h", "first")).await.unwrap();
    assert_eq!(client.event().await.1, EventType::NodeDataChanged);

    let revealing = [
        get("/h", true),
        exists("/none", false),
        children("/", false),
        Request::Sync("/h".to_owned()),
        set("/own", "x"),
        create("/h", 0),
        get("/none", false),
        add_watch("/other", 0),
        add_watch("/h", 7),
        Request::CheckWatches(data_watch("/h")),
        Request::RemoveWatches(data_watch("/h")),
        create("no path", 0),
        Request::Multi(Ops(vec![invalid_create()])),
        Request::CloseSession,
    ];
    for request in revealing {
        check_held(&mut client, &mut other, request).await;
    }
    assert_eq!(client.read_to_end().await, []);
}

fn data_watch(path: &str) -> WatcherKind {
    WatcherKind { path: path.to_owned(), kind: 2 }
}

fn invalid_create() -> WriteOp {
    match create("no path", 0) {
        Request::Write(op) => op,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_watch_sends_no_more_events_and_a_missing_one_has_already_fired() {
    let (_cluster, servers) = cluster_with(1, with_window(FOREVER_MS)).await;
    let mut client = Client::new(servers[0]).await;
    let mut other = Client::new(servers[0]).await;
    other.call(create("/h", 0)).await.unwrap();
    client.call(add_watch("/h", 0)).await.unwrap();
    other.call(set("/h", "first")).await.unwrap();
    assert_eq!(client.event().await.1, EventType::NodeDataChanged);

    // This event is held back.
    other.call(set("/h", "second")).await.unwrap();
    let persistent = WatcherKind { path: "/h".to_owned(), kind: 4 };
    client.send(&[Request::RemoveWatches(persistent)]).await;
    assert_eq!(client.event().await.1, EventType::NodeDataChanged);
    assert_eq!(client.reply().await.1, Ok(Response::Empty));

    other.call(set("/h", "third")).await.unwrap();
    client.call(get("/h", true)).await.unwrap();
    assert_eq!(client.events, [], "it was removed");

    other.call(set("/h", "fourth")).await.unwrap();
    client.send(&[Request::CheckWatches(data_watch("/h"))]).await;
    assert_eq!(client.event().await.1, EventType::NodeDataChanged);
    assert_eq!(client.reply().await.1, Err(errors::NO_WATCHER));
}

/// Causes a held event, and checks that it survives pings but arrives before the reply to
/// `request`.
async fn check_held(client: &mut Client, other: &mut Client, request: Request) {
    client.call(get("/h", true)).await.unwrap();
    other.send(&[set("/h", "again")]).await;
    let (changed, outcome) = other.reply().await;
    outcome.unwrap();

    client.send(&[Request::Ping, Request::Ping]).await;
    for _ in 0..2 {
        match client.next().await.unwrap() {
            Message::Reply { xid: xids::PING, zxid, .. } => {
                assert!(
                    zxid < changed,
                    "{zxid} implies that there are no more notifications up to {changed}"
                );
            }
            early => panic!("expected it to be held back: {early:?}"),
        }
    }

    let description = format!("{request:?}");
    client.send(&[request]).await;
    match client.next().await.unwrap() {
        Message::Event { zxid, event } => {
            assert_eq!((zxid, event.event), (changed, EventType::NodeDataChanged));
            assert_eq!(event.path, "/h");
        }
        reply => panic!("expected the event before the reply {reply:?} to {description}"),
    }

    let Message::Reply { zxid, .. } = client.next().await.unwrap() else {
        panic!("expected a response to {description}")
    };
    assert!(zxid >= changed, "{description}: {zxid} after an event at {changed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_event_is_sent_when_the_window_ends_without_any_request() {
    let (_cluster, servers) = cluster_with(1, with_window(100)).await;
    let mut client = Client::new(servers[0]).await;
    let mut other = Client::new(servers[0]).await;
    other.call(create("/h", 0)).await.unwrap();
    for _ in 0..5 {
        client.call(get("/h", true)).await.unwrap();
        other.call(set("/h", "x")).await.unwrap();
        assert_eq!(client.event().await.1, EventType::NodeDataChanged);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ordering_guarantees_hold_while_events_are_held_back() {
    super::order::check_own_events(cluster_with(3, with_window(30)).await).await;
    super::order::check_reads_and_watches(cluster_with(3, with_window(10)).await).await;
    super::order::check_zxids(cluster_with(3, with_window(30)).await).await;
}
