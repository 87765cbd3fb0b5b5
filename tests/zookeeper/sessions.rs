use std::time::Duration;

use roost::jute::{ConnectRequest, Request, Response};
use roost::raft;
use roost::types::{Data, SessionId};

use crate::client::{
    Client, Message, children, cluster, cluster_with, create, data, exists, get, open, section, set,
};
use crate::harness::{Setup, until};

#[tokio::test(flavor = "multi_thread")]
async fn a_session_moves_to_another_node_and_its_old_connection_is_closed() {
    let (cluster, servers) = cluster(3).await;
    let mut old = Client::new(servers[0]).await;
    old.call(create("/moving", 1)).await.unwrap();
    let mut new = Client::connect(servers[1], old.reconnect_request(0)).await.unwrap();
    assert_eq!(new.session, old.session);

    // Whether the write is rejected or the connection closes first, there is no reply and nothing
    // is written.
    old.send(&[set("/moving", "through the old connection")]).await;
    assert_eq!(old.read_to_end().await, []);

    assert_eq!(data(new.call(get("/moving", false)).await).0, "data");
    new.call(set("/moving", "through the new one")).await.unwrap();
    assert_eq!(cluster.settled().await.ephemerals(new.session).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_leader_turns_new_clients_away_without_queueing_their_sessions() {
    /// How long a client with a 30 s session and three servers waits for each one.
    const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

    let (cluster, servers) = cluster(3).await;
    let mut client = Client::new(servers[0]).await;
    client.call(create("/owned", 1)).await.unwrap();

    let cut_off = cluster.leader().await;
    cluster.isolate(cut_off);
    let node = cluster.node(cut_off);
    until("the node has had no leader for a while", || {
        (node.cluster().leaderless_ms() > 2_000).then_some(())
    })
    .await;

    for hello in [ConnectRequest::new(30_000), client.reconnect_request(0)] {
        let connecting = Client::connect(servers[cut_off as usize - 1], hello);
        let result = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
        assert!(result.expect("the node closes the connection immediately").is_none());
    }
    assert_eq!(
        node.monitoring().writes_waiting(),
        0,
        "applying it later would take sessions away from their clients"
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_with_infrequent_leader_heartbeats_serves_new_clients() {
    let defaults = Setup::default();
    let raft = raft::Options {
        heartbeat_ms: 1_500,
        election_ms_min: 4_500,
        election_ms_max: 4_600,
        ..defaults.raft.clone()
    };
    let (cluster, servers) = cluster_with(3, Setup { raft, ..defaults }).await;

    let follower = cluster.leader().await % 3 + 1;
    let node = cluster.node(follower);
    until("a heartbeat is due", || (node.cluster().leaderless_ms() > 2_000).then_some(())).await;
    assert!(
        Client::connect(servers[follower as usize - 1], ConnectRequest::new(30_000))
            .await
            .is_some()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn reconnecting_to_the_same_node_replaces_the_old_connection() {
    let (_cluster, servers) = cluster(1).await;
    let mut old = Client::new(servers[0]).await;
    let mut new = Client::connect(servers[0], old.reconnect_request(0)).await.unwrap();
    assert_eq!(old.read_to_end().await, []);
    new.call(create("/again", 1)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_password_is_treated_like_an_expired_session() {
    let (_cluster, servers) = cluster(1).await;
    let owner = Client::new(servers[0]).await;
    let unknown = SessionId(owner.session.0 + 1);

    for (session, password) in [
        (owner.session, Some(Data::new(&[7; 16]))),
        (owner.session, Some(Data::new(b"short"))),
        (owner.session, None),
        (unknown, owner.password.clone()),
    ] {
        let hello = ConnectRequest { session, password, ..ConnectRequest::new(10_000) };
        let mut rejected = Client::connect(servers[0], hello).await.unwrap();
        assert_eq!((rejected.timeout_ms, rejected.session), (0, SessionId::NONE));
        assert_eq!(rejected.password.as_deref(), Some(&[0; 16][..]));
        assert_eq!(rejected.read_to_end().await, []);
    }

    assert!(Client::connect(servers[0], owner.reconnect_request(0)).await.unwrap().timeout_ms > 0);
}

#[tokio::test(start_paused = true)]
async fn a_node_reports_expiry_only_after_the_sessions_znodes_are_gone() {
    let (cluster, servers) = cluster(3).await;
    for round in 0..3 {
        let path = format!("/dying-{round}");
        let mut owner = Client::owning(servers[round], 500, &path).await;
        let session = owner.session;
        let hello = owner.reconnect_request(0);

        // The client sends no heartbeats, so the session expires.
        until("the session ends on some node", || {
            let nodes = cluster.reachable();
            nodes.iter().any(|node| node.local().session(session).is_none()).then_some(())
        })
        .await;
        assert_eq!(owner.read_to_end().await, [], "the connection of an expired session is closed");

        for (index, server) in servers.iter().enumerate() {
            let expired = Client::connect(*server, hello.clone()).await;
            let expired = expired.expect("the node responds to the handshake");
            assert_eq!(expired.timeout_ms, 0);
            let tree = cluster.node(index as u64 + 1).local();
            assert!(tree.get(&path).is_none(), "node {} still has the znode", index + 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn pings_keep_a_session_alive_and_it_survives_a_lost_connection() {
    let (cluster, servers) = cluster(1).await;
    let mut client = Client::connect(servers[0], ConnectRequest::new(2_000)).await.unwrap();
    client.call(create("/alive", 1)).await.unwrap();

    // Ping for three times the session timeout.
    for _ in 0..12 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        client.send(&[Request::Ping]).await;
        assert!(matches!(client.next().await, Some(Message::Reply { .. })));
    }

    let hello = client.reconnect_request(0);
    drop(client);
    let mut client = Client::connect(servers[0], hello).await.unwrap();
    assert!(client.call(exists("/alive", false)).await.is_ok());

    assert_eq!(client.call(Request::CloseSession).await, Ok(Response::Empty));
    assert_eq!(client.read_to_end().await, []);
    assert!(cluster.node(1).local().get("/alive").is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_crash_loses_neither_the_connection_nor_a_request() {
    let (cluster, servers) = cluster(3).await;
    let leader = cluster.leader().await;
    let follower = (1..=3).find(|id| *id != leader).unwrap();
    let mut client = Client::new(servers[follower as usize - 1]).await;
    client.call(create("/f", 0)).await.unwrap();

    let requests: Vec<Request> = (0..400).map(|_| create("/f/n-", 2)).collect();
    client.send(&requests[..100]).await;
    client.reply().await.1.unwrap();
    cluster.crash(leader, 0).await;
    client.send(&requests[100..]).await;

    for n in 1..400 {
        let (_, result) = client.reply().await;
        assert_eq!(result, Ok(Response::Path(format!("/f/n-{n:010}"))));
    }

    let Ok(Response::Names(names)) = client.call(children("/f", false)).await else {
        panic!("expected the names of the children")
    };
    assert_eq!(names.len(), 400, "each name appears once");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_a_newer_zxid_waits_for_a_lagging_node_but_is_rejected_by_another_cluster() {
    let (cluster, servers) = cluster(3).await;
    let leader = cluster.leader().await;
    let lagging = (1..=3).find(|id| *id != leader).unwrap();
    let mut client = Client::new(servers[leader as usize - 1]).await;
    client.call(create("/seen", 0)).await.unwrap();

    cluster.isolate(lagging);
    client.send(&[set("/seen", "late")]).await;
    let (seen, _) = client.reply().await;
    assert!((cluster.node(lagging).local().zxid().0 as i64) < seen);

    let server = servers[lagging as usize - 1];
    let connecting = tokio::spawn(Client::connect(server, client.reconnect_request(seen)));
    cluster.rejoin(lagging);
    let mut resumed =
        connecting.await.unwrap().expect("the client is accepted once the node has caught up");
    assert_eq!(data(resumed.call(get("/seen", false)).await).0, "late");

    // A zxid that this cluster has never reached must come from another cluster.
    assert!(Client::connect(server, resumed.reconnect_request(seen + 1_000_000)).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_leader_for_longer_than_the_timeout_disconnects_its_clients() {
    let (cluster, servers) = cluster(3).await;
    let leader = cluster.leader().await;
    let cut_off = (1..=3).find(|id| *id != leader).unwrap();
    let mut client = Client::with_timeout(servers[cut_off as usize - 1], 1_000).await;

    cluster.isolate(cut_off);
    assert_eq!(client.read_to_end().await, []);
}

#[tokio::test(start_paused = true)]
async fn a_read_after_a_sync_sees_all_acknowledged_writes() {
    let (cluster, servers) = cluster(3).await;
    let leader = cluster.leader().await;
    let slow = (1..=3).find(|id| *id != leader).unwrap();
    let mut writer = Client::new(servers[leader as usize - 1]).await;
    let mut reader = Client::new(servers[slow as usize - 1]).await;
    writer.call(create("/s", 0)).await.unwrap();

    cluster.delay(leader, slow, Duration::from_millis(30));
    for n in 0..20 {
        writer.call(set("/s", &n.to_string())).await.unwrap();
        reader.send(&[Request::Sync("/s".to_owned()), get("/s", false)]).await;
        assert_eq!(reader.reply().await.1, Ok(Response::Path("/s".to_owned())));
        assert_eq!(data(reader.reply().await.1).0, n.to_string());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_resumes_the_sessions_of_its_clients() {
    let (cluster, servers) = cluster(3).await;
    let mut client = Client::new(servers[0]).await;
    client.call(create("/kept", 1)).await.unwrap();

    cluster.crash(1, 0).await;
    assert_eq!(client.read_to_end().await, []);
    let node = cluster.boot(1).await;
    until("the node is ready", || node.check_ready().ok()).await;
    let server = open(&cluster, 1, section()).await;

    let resumed = Client::connect(server, client.reconnect_request(0)).await;
    let mut resumed = resumed.expect("the node accepts the client again");
    assert_eq!(resumed.session, client.session);
    resumed.call(set("/kept", "still mine")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_held_session_resumes_unchanged() {
    let (cluster, servers) = cluster(1).await;
    let node = cluster.node(1);
    let mut first = Client::new(servers[0]).await;
    for folder in ["/services", "/services/web"] {
        first.call(create(folder, 0)).await.unwrap();
    }

    let mut providers = Vec::new();
    for index in 1..=2 {
        let mut provider = Client::connect(servers[0], ConnectRequest::new(500)).await.unwrap();
        let path = format!("/services/web/10.0.0.{index}:80");
        provider.call(create(&path, 1)).await.unwrap();
        providers.push((provider, path));
    }

    // Removal protection lets only one of the two providers expire, and holds the other.
    until("one session is suspect", || (node.local().suspect_count() == 1).then_some(())).await;
    let is_remaining =
        |(provider, _): &(Client, String)| node.local().session(provider.session).is_some();
    let remaining = providers.into_iter().filter(is_remaining).collect::<Vec<_>>();
    let [(provider, path)] =
        remaining.try_into().unwrap_or_else(|_| panic!("expected exactly one to remain"));
    let created = node.local().get(&path).unwrap().stat().czxid;

    let session = provider.session;
    let hello = provider.reconnect_request(0);
    drop(provider);
    let mut provider = Client::connect(servers[0], hello).await.unwrap();
    assert_eq!(provider.session, session);
    assert!(provider.call(exists(&path, false)).await.is_ok());
    let tree = node.local();
    assert_eq!((tree.get(&path).unwrap().stat().czxid, tree.suspect_count()), (created, 0));
}

#[tokio::test(start_paused = true)]
async fn the_requests_of_a_client_that_hangs_up_without_waiting_are_applied() {
    let (cluster, servers) = cluster(1).await;

    // The read has to wait for the write before it, and holds up the requests behind it.
    for mut requests in [vec![], vec![create("/result", 0), exists("/result", false)]] {
        let mut client = Client::owning(servers[0], 600_000, "/lock").await;
        requests.push(Request::CloseSession);
        client.send(&requests).await;
        drop(client);

        let is_released = || cluster.node(1).local().get("/lock").is_none().then_some(());
        until("the lock is released", is_released).await;
    }
}
