//! Tests what happens to the clients of a node that is partitioned from a working cluster.

use std::sync::Arc;
use std::time::Duration;

use roost::client::model::{Create, WatchEvent};
use roost::client::{Client as HttpClient, ReadOptions, WatchFilter, WatchKind};
use roost::http;
use roost::jute::ConnectRequest;
use roost::node::Node;
use roost::types::{ClusterMode, NodeId};
use roost::{consul, eureka};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::client::{Client, cluster, create, exists};
use crate::harness::{Cluster, PATIENCE, in_time};

/// Starts an HTTP listener on the node `id`, and returns its address.
async fn open_http(cluster: &Cluster, id: NodeId) -> String {
    let serving = |node: Node| async move {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(http::serve(listener, node, Arc::default(), CancellationToken::new()));
        address
    };
    cluster.on(id, serving).await
}

#[tokio::test(start_paused = true)]
async fn an_isolated_node_disconnects_its_clients_long_before_their_sessions_time_out() {
    let (cluster, servers) = cluster(3).await;
    let leader = cluster.leader().await;

    // This applies to the leader too.
    for cut_off in [leader, leader % 3 + 1] {
        let other = cut_off % 3 + 1;
        let server_of = |id: NodeId| servers[id as usize - 1];
        // The session timeout is longer than any wait in this test.
        let mut client =
            Client::connect(server_of(cut_off), ConnectRequest::new(60_000)).await.unwrap();
        let path = format!("/lock-{cut_off}");
        client.call(create(&path, 1)).await.unwrap();

        cluster.isolate(cut_off);
        let remaining = tokio::time::timeout(PATIENCE / 2, client.read_to_end()).await;
        assert_eq!(remaining.expect("the connection is closed"), []);

        let resumed = Client::connect(server_of(other), client.reconnect_request(0)).await;
        let mut resumed = resumed.expect("another node accepts the session");
        assert_eq!(resumed.session, client.session);
        assert!(
            resumed.call(exists(&path, false)).await.is_ok(),
            "the client still holds its lock"
        );

        cluster.rejoin(cut_off);
        cluster.settled().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_only_hears_the_leader_lets_its_clients_go_before_their_sessions_expire() {
    let (cluster, servers) = cluster(3).await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    let server_of = |id: NodeId| servers[id as usize - 1];
    let mut client =
        Client::connect(server_of(follower), ConnectRequest::new(10_000)).await.unwrap();
    client.call(create("/lock", 1)).await.unwrap();

    // The connections that the leader opens keep working.
    cluster.links.set_link(&cluster.addr(follower), &cluster.addr(leader), false);
    assert_eq!(in_time("the connection is closed", client.read_to_end()).await, []);

    let resumed = Client::connect(server_of(leader), client.reconnect_request(0)).await;
    assert_eq!(resumed.expect("the leader accepts the client").session, client.session);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_resumes_from_a_pause_waits_for_the_leader_before_it_rejects_a_client() {
    let (cluster, servers) = cluster(3).await;
    let follower = cluster.leader().await % 3 + 1;
    for other in cluster.others(follower) {
        cluster.delay(follower, other, Duration::from_millis(30));
    }

    // No task runs while the clock jumps.
    tokio::time::advance(Duration::from_millis(1_500)).await;

    let client = Client::connect(servers[follower as usize - 1], ConnectRequest::new(4_000));
    assert!(client.await.is_some());
}

#[tokio::test(start_paused = true)]
async fn streams_sessions_and_writes_over_http_leave_an_isolated_node_too() {
    let (cluster, _) = cluster(3).await;
    let leader = cluster.leader().await;
    let cut_off = leader % 3 + 1;
    let other = leader;
    let endpoints = vec![open_http(&cluster, cut_off).await, open_http(&cluster, other).await];
    let both = HttpClient::new(endpoints.clone()).unwrap().with_timeout(Duration::from_secs(60));
    let [isolated, connected] =
        [0, 1].map(|index| HttpClient::new(vec![endpoints[index].clone()]).unwrap().impatient());

    let session = isolated.open_session(60_000).await.unwrap();
    let filter = WatchFilter { kind: WatchKind::Children, path: "/".to_owned() };
    let mut watch = both.watch(&[filter], None);
    assert!(matches!(watch.next().await, Ok(WatchEvent::Snapshot(_))));

    cluster.isolate(cut_off);
    let created = Create { path: "/news".to_owned(), ..Create::default() };
    connected.create(&created).await.unwrap();
    let next_change = async { while !matches!(watch.next().await, Ok(WatchEvent::Change(_))) {} };
    in_time("the stream continues on the other node", next_change).await;

    // The isolated node no longer waits for a leader, but still serves stale reads.
    let node = cluster.node(cut_off);
    in_time("the node is isolated", node.cluster().wait_until_isolated()).await;
    let rejected = isolated.renew_session(&session.token).await.unwrap_err();
    assert!(rejected.is("no_leader"), "{rejected}");
    let created = Create { path: "/more".to_owned(), ..Create::default() };
    assert!(isolated.create(&created).await.unwrap_err().is("no_leader"));
    assert!(isolated.get("/", ReadOptions::Stale).await.is_ok());
    assert!(
        connected.renew_session(&session.token).await.is_ok(),
        "the session stays alive on the other nodes"
    );
}

/// Starts Consul and Eureka listeners on the node `id`, and returns their addresses.
async fn open_others(cluster: &Cluster, id: NodeId) -> [String; 2] {
    let serving = |node: Node| async move {
        let [consul_listener, eureka_listener] =
            [TcpListener::bind("127.0.0.1:0").await, TcpListener::bind("127.0.0.1:0").await]
                .map(Result::unwrap);
        let addresses = [&consul_listener, &eureka_listener]
            .map(|listener| listener.local_addr().unwrap().to_string());

        let stop = CancellationToken::new();
        let server =
            consul::ConsulServer::new(node.clone(), consul::DATACENTER.to_owned(), stop.clone());
        tokio::spawn(consul::serve(consul_listener.into(), server, stop.clone()));
        tokio::spawn(eureka::serve(eureka_listener, eureka::EurekaServer::new(node), stop));
        addresses
    };
    cluster.on(id, serving).await
}

#[tokio::test(start_paused = true)]
async fn consul_and_eureka_clients_are_sent_elsewhere_too() {
    let (cluster, _) = cluster(3).await;
    let cut_off = cluster.leader().await % 3 + 1;
    let [consul, eureka] = open_others(&cluster, cut_off).await;
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let get = async |url: String| http.get(url).send().await.unwrap();

    let list = format!("http://{consul}/v1/health/service/web");
    let first = get(list.clone()).await;
    assert_eq!((first.status().as_u16(), first.headers().get("connection")), (200, None));
    let apps = format!("http://{eureka}/eureka/apps");
    assert_eq!(get(apps.clone()).await.status().as_u16(), 200);

    let index = first.headers()["x-consul-index"].to_str().unwrap();
    let blocking_query = get(format!("{list}?index={index}&wait=10m&stale"));
    let cutting = async { cluster.isolate(cut_off) };
    let (response, ()) =
        in_time("the query returns", async { tokio::join!(blocking_query, cutting) }).await;

    // Closing the connection lets a load balancer send the client's next request to another node.
    assert_eq!(
        (response.status().as_u16(), &response.headers()["connection"]),
        (200, &"close".parse().unwrap())
    );
    assert_eq!(get(apps).await.status().as_u16(), 503, "the client has other servers");
    assert_eq!(get(list.clone()).await.status().as_u16(), 503, "only the leader is current");
    let stale = get(list + "?stale").await;
    assert_eq!(stale.status().as_u16(), 200, "reads still work");
    assert_eq!(stale.headers()["x-consul-knownleader"], "false");
}

#[tokio::test(start_paused = true)]
async fn consul_clients_that_accept_old_data_are_served_without_a_quorum() {
    let (cluster, _) = cluster(3).await;
    let cut_off = cluster.leader().await % 3 + 1;
    let [consul, _] = open_others(&cluster, cut_off).await;
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let get =
        async |query: &str| http.get(format!("http://{consul}/v1/{query}")).send().await.unwrap();

    // The state becomes too old for this query while it waits.
    let first = get("health/service/web").await;
    let index = first.headers()["x-consul-index"].to_str().unwrap();
    let bounded = format!("health/service/web?index={index}&wait=10m&stale&max_stale=2s");
    cluster.isolate(cut_off);
    assert_eq!(in_time("the query returns", get(&bounded)).await.status().as_u16(), 503);

    for (query, expected) in [
        ("health/service/web?cached=&passing=1", 200),
        ("catalog/service/web?cached", 200),
        ("catalog/services?cached", 200),
        ("health/service/web?cached&consistent", 503),
        ("health/state/any?cached", 503),
        ("kv/lock?cached", 500),
        ("health/service/web?max_stale=1h", 200),
        ("catalog/nodes?max_stale=1h", 200),
        ("health/service/web?max_stale=1s", 503),
        ("health/service/web?max_stale=0s", 503),
        ("kv/lock?max_stale=1h", 404),
    ] {
        assert_eq!(get(query).await.status().as_u16(), expected, "{query}");
    }

    let cached = get(&format!("health/service/web?cached&index={index}&wait=1ms")).await;
    assert_eq!(cached.headers()["x-cache"], "HIT");
    assert_ne!(cached.headers()["age"], "0");
}

#[tokio::test(start_paused = true)]
async fn a_lagging_node_catches_up_before_it_responds_to_consul_and_strict_eureka_clients() {
    let (cluster, _) = cluster(3).await;
    let leader = cluster.leader().await;
    let lagging = leader % 3 + 1;
    let switch = |node: Node| async move { node.cluster().set_mode(ClusterMode::Strict).await };
    cluster.on(leader, switch).await.unwrap();
    cluster.settled().await;

    let [current, _] = open_others(&cluster, leader).await;
    let [consul, eureka] = open_others(&cluster, lagging).await;
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let get = async |url: String| http.get(url).send().await.unwrap();
    cluster.delay(leader, lagging, Duration::from_millis(100));

    let register = http.put(format!("http://{current}/v1/agent/service/register"));
    let response = register.body(r#"{"Name":"web","ID":"newest","Port":80}"#).send().await.unwrap();
    assert!(response.status().is_success());
    let latest = get(format!("http://{current}/v1/health/service/web?stale")).await;
    let index = latest.headers()["x-consul-index"].to_str().unwrap();

    let urls = [
        format!("http://{consul}/v1/health/service/web?index={index}&wait=1ms"),
        format!("http://{consul}/v1/health/service/web?index={index}&wait=1ms&stale"),
        format!("http://{eureka}/eureka/apps"),
    ];
    for response in futures::future::join_all(urls.map(get)).await {
        let url = response.url().clone();
        let body = response.text().await.unwrap();
        assert!(body.contains("newest"), "{url}: {body}");
    }
}
