use roost::jute::{
    Auth, Create, EventType, Request, Response, SetWatches, SetWatches2, WatcherKind, WriteOp,
    errors,
};
use roost::types::{Acl, AclId, Code, Data, Perms};

use crate::client::{
    Client, Message, add_watch, children, cluster, create, delete, exists, get, set,
};

fn watcher_kind(path: &str, kind: i32) -> WatcherKind {
    WatcherKind { path: path.to_owned(), kind }
}

fn strings(paths: &[&str]) -> Vec<String> {
    paths.iter().map(|path| (*path).to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_fires_once_and_a_missing_znode_can_be_awaited() {
    let (_cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;
    assert_eq!(client.call(exists("/w", true)).await, Err(Code::NoNode.number()));
    assert_eq!(client.call(get("/w", true)).await, Err(Code::NoNode.number()));

    for request in [create("/w", 0), set("/w", "1"), set("/w", "2"), delete("/w")] {
        client.call(request).await.unwrap();
    }
    let seen: Vec<_> = client.events.drain(..).map(|(_, kind, _)| kind).collect();
    assert_eq!(seen, [EventType::NodeCreated]);
}

#[tokio::test(flavor = "multi_thread")]
async fn persistent_watches_coexist_with_one_shot_watches() {
    let (_cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;
    client.call(create("/w", 0)).await.unwrap();
    assert_eq!(client.call(add_watch("/w", 0)).await, Ok(Response::Number(0)));
    client.call(get("/w", true)).await.unwrap();

    for request in [set("/w", "1"), set("/w", "2"), create("/w/c", 0), set("/w/c", "3")] {
        client.call(request).await.unwrap();
    }
    let seen: Vec<_> = client.events.drain(..).map(|(_, kind, path)| (kind, path)).collect();
    let on_parent = |kind| (kind, "/w".to_owned());
    let changed = on_parent(EventType::NodeDataChanged);
    assert_eq!(seen, [changed.clone(), changed, on_parent(EventType::NodeChildrenChanged)]);

    assert_eq!(client.call(add_watch("/w", 1)).await, Ok(Response::Number(0)));
    for watcher_type in [4, 5, 3] {
        assert!(
            client.call(Request::CheckWatches(watcher_kind("/w", watcher_type))).await.is_ok(),
            "{watcher_type}"
        );
    }
    assert!(client.call(Request::RemoveWatches(watcher_kind("/w", 4))).await.is_ok());
    let no_watcher = Err(errors::NO_WATCHER);
    assert_eq!(client.call(Request::RemoveWatches(watcher_kind("/w", 4))).await, no_watcher);

    for request in [set("/w/c", "4"), delete("/w/c"), set("/w", "5")] {
        client.call(request).await.unwrap();
    }
    let seen: Vec<_> = client.events.drain(..).map(|(_, kind, path)| (kind, path)).collect();
    let on_child = |kind| (kind, "/w/c".to_owned());
    let changed = EventType::NodeDataChanged;
    let deleted = EventType::NodeDeleted;
    assert_eq!(seen, [on_child(changed), on_child(deleted), on_parent(changed)]);

    assert!(client.call(Request::RemoveWatches(watcher_kind("/w", 3))).await.is_ok());
    assert_eq!(client.call(Request::CheckWatches(watcher_kind("/w", 3))).await, no_watcher);
    let malformed = Err(Code::MarshallingError.number());
    assert_eq!(client.call(Request::CheckWatches(watcher_kind("/w", 9))).await, malformed);
    assert_eq!(client.call(add_watch("/w", 2)).await, malformed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reconnecting_client_gets_missed_events_before_its_watches_are_set_again() {
    let (_cluster, servers) = cluster(3).await;
    let mut writer = Client::new(servers[0]).await;
    for path in ["/same", "/changed", "/deleted", "/grown", "/quiet"] {
        writer.call(create(path, 0)).await.unwrap();
    }

    let mut client = Client::new(servers[1]).await;
    client.send(&[Request::Sync("/".to_owned())]).await;
    let (known_zxid, _) = client.reply().await;
    let hello = client.reconnect_request(known_zxid);
    drop(client);

    // Change the znodes while the client is disconnected.
    for request in
        [set("/changed", "x"), delete("/deleted"), create("/grown/c", 0), create("/born", 0)]
    {
        writer.call(request).await.unwrap();
    }

    let mut client = Client::connect(servers[2], hello).await.unwrap();
    let one_shot = SetWatches {
        relative_zxid: known_zxid,
        data: strings(&["/same", "/changed", "/deleted"]),
        exist: strings(&["/born", "/unborn"]),
        child: strings(&["/grown", "/quiet", "/deleted"]),
    };
    client.send(&[Request::Sync("/".to_owned())]).await;
    client.reply().await.1.unwrap();
    let persistent = strings(&["/stays"]);
    let persistent_recursive = Vec::new();
    let restored = SetWatches2 { one_shot, persistent, persistent_recursive };
    client.send(&[Request::SetWatches2(restored)]).await;

    let mut missed = Vec::new();
    loop {
        match client.next().await.unwrap() {
            Message::Event { zxid, event } => {
                assert_eq!(zxid, -1);
                missed.push((event.event, event.path));
            }
            Message::Reply { xid, result, .. } => {
                assert_eq!((xid, result), (-8, Ok(Response::Empty)));
                break;
            }
        }
    }
    let expected = [
        (EventType::NodeDataChanged, "/changed"),
        (EventType::NodeDeleted, "/deleted"),
        (EventType::NodeCreated, "/born"),
        (EventType::NodeChildrenChanged, "/grown"),
        (EventType::NodeDeleted, "/deleted"),
    ];
    assert_eq!(missed, expected.map(|(kind, path)| (kind, path.to_owned())));

    for (request, expected) in [
        (set("/same", "y"), (EventType::NodeDataChanged, "/same")),
        (create("/unborn", 0), (EventType::NodeCreated, "/unborn")),
        (create("/quiet/c", 0), (EventType::NodeChildrenChanged, "/quiet")),
        (create("/stays", 0), (EventType::NodeCreated, "/stays")),
    ] {
        writer.call(request).await.unwrap();
        let (_, kind, path) = client.event().await;
        assert_eq!((kind, path.as_str()), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: creates and deletes 5,000 znodes"]
async fn thousands_of_watches_are_set_again_and_fire() {
    const COUNT: usize = 5_000;
    let (_cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;
    client.call(create("/many", 0)).await.unwrap();

    let paths: Vec<String> = (0..COUNT).map(|n| format!("/many/{n}")).collect();
    client.send(&paths.iter().map(|path| create(path, 0)).collect::<Vec<_>>()).await;
    for _ in 0..COUNT {
        client.reply().await.1.unwrap();
    }

    // The client also restores watches on znodes that do not exist, as if they had been deleted
    // while it was disconnected.
    let gone: Vec<String> = (0..COUNT).map(|n| format!("/gone/{n}")).collect();
    let data = paths.iter().chain(&gone).cloned().collect();
    let restored = SetWatches { relative_zxid: i64::MAX, data, exist: vec![], child: vec![] };
    assert_eq!(client.call(Request::SetWatches(restored)).await, Ok(Response::Empty));
    assert_eq!(client.events.len(), COUNT);

    client.events.clear();
    client.send(&paths.iter().map(|path| delete(path)).collect::<Vec<_>>()).await;
    for _ in 0..COUNT {
        client.reply().await.1.unwrap();
    }
    assert_eq!(client.events.len(), COUNT);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_may_not_read_gets_no_events() {
    let (_cluster, servers) = cluster(1).await;
    let mut owner = Client::new(servers[0]).await;
    let mut stranger = Client::new(servers[0]).await;

    let auth =
        Auth { kind: 0, scheme: "digest".to_owned(), auth: Some(Data::new(b"user:password")) };
    assert_eq!(owner.call(Request::Auth(auth.clone())).await, Ok(Response::Empty));
    let id = AclId::new("auth", "");
    let acl = vec![Acl { perms: Perms::ALL, id }];
    let secret = Create { path: "/secret".to_owned(), data: None, acl, flags: 0 };

    assert!(stranger.call(add_watch("/secret", 1)).await.is_ok());
    assert!(owner.call(add_watch("/secret", 1)).await.is_ok());
    owner.call(Request::Write(WriteOp::Create(secret))).await.unwrap();
    owner.call(set("/secret", "x")).await.unwrap();
    assert_eq!(owner.events.len(), 2);

    assert_eq!(stranger.call(get("/secret", true)).await, Err(Code::NoAuth.number()));
    assert_eq!(stranger.call(exists("/secret", true)).await, Err(Code::NoAuth.number()));
    assert_eq!(stranger.events, []);

    assert_eq!(stranger.call(Request::Auth(auth)).await, Ok(Response::Empty));
    assert!(stranger.call(get("/secret", false)).await.is_ok());
    owner.call(set("/secret", "y")).await.unwrap();
    assert_eq!(stranger.event().await.1, EventType::NodeDataChanged);
    assert!(stranger.call(children("/secret", false)).await.is_ok());
}
