//! Hosts that have a name, or an address in each IP version.

use super::*;

const HOST_V6: &str = "fd00::7";

/// A prober that allows 10.0.1.0/24, where only 10.0.1.1 responds.
struct NamedHosts;

impl Prober for NamedHosts {
    fn allows(&self, ip: IpAddr) -> bool {
        ip.to_string().starts_with("10.0.1.")
    }

    fn resolve(&self, host: &str) -> BoxFuture<'static, Result<Vec<IpAddr>, String>> {
        let addresses = match host {
            "up.example" => {
                Ok(vec![[10, 0, 2, 1].into(), [10, 0, 1, 2].into(), [10, 0, 1, 1].into()])
            }
            "down.example" => Ok(vec![[10, 0, 1, 2].into()]),
            "outside.example" => Ok(vec![[10, 0, 2, 1].into()]),
            "slow.example" => return std::future::pending().boxed(),
            _ => Err("no such host".to_owned()),
        };
        async { addresses }.boxed()
    }

    fn probe(&self, target: ProbeTarget) -> BoxFuture<'static, Probed> {
        let result = match target.at.to_string().as_str() {
            "10.0.1.1:80" => (ProbeOutcome::Answers, String::new()),
            "10.0.1.2:80" => (ProbeOutcome::Refuses, "refused".to_owned()),
            other => (ProbeOutcome::Warns, format!("{other} was probed")),
        };
        async { result }.boxed()
    }
}

#[tokio::test]
async fn check_on_a_host_name_probes_its_allowed_addresses() {
    let bed = TestBed::from_node(Node::with_prober(Tree::new(), Some(Arc::new(NamedHosts))).await);

    for (name, status, output) in [
        ("up", "passing", ""),
        ("down", "critical", "refused"),
        (
            "outside",
            "critical",
            "this registry is not allowed to probe outside.example at 10.0.2.1",
        ),
        ("slow", "critical", "cannot resolve slow.example: no answer"),
        ("missing", "critical", "cannot resolve missing.example: no such host"),
    ] {
        let host = format!("{name}.example");
        let initial = if status == "passing" { "critical" } else { "passing" };
        let url = format!("http://{host}/");
        let check = json!({"HTTP": url, "Interval": "1s", "Timeout": "1s", "Status": initial});
        bed.register(json!({"Name": name, "Address": host, "Port": 80, "Check": check})).await;

        bed.node.advance_time(4_000).await;
        let check = bed.get(&format!("/v1/health/checks/{name}")).await.json()[0].take();
        assert_eq!(check["Status"], status, "{check}");
        assert!(check["Output"].as_str().unwrap().starts_with(output), "{check}");
    }
    bed.node.stop().await;
}

#[tokio::test]
async fn check_fails_if_the_leader_may_no_longer_run_it() {
    let prober = Arc::new(FakeProber::default());
    let before = TestBed::from_node(Node::with_prober(Tree::new(), Some(prober)).await);
    let check = json!({"TCP": "10.0.0.7:80", "Interval": "1s", "Status": "passing"});
    before.register(json!({"Name": "web", "Port": 80, "Check": check})).await;

    // The next leader's networks do not include the instance's address.
    let tree = Tree::clone(&before.node.local()).restored(1 << 50, || [9; 16]);
    let bed = TestBed::from_node(Node::with_prober(tree, Some(Arc::new(NamedHosts))).await);
    bed.node.advance_time(5_000).await;
    assert_eq!(bed.statuses("/v1/health/service/web").await, only("web", "critical"));

    bed.node.stop().await;
    before.node.stop().await;
}

#[tokio::test]
async fn dual_stack_host_can_use_either_address() {
    let tagged = json!({"lan_ipv6": {"Address": HOST_V6, "Port": 80}});

    for (mut web, id, is_recognized, is_local) in [
        (json!({}), "web-1", true, false),
        (json!({ "Address": HOST }), "web-a-80", true, false),
        (json!({}), "web-5f0c91d2", true, false),
        (json!({}), "web-10-0-0-7", true, false),
        (json!({ "TaggedAddresses": tagged }), "web", true, true),
        (json!({ "Address": HOST_V6 }), "web", true, true),
        // The host has named a different second address.
        (json!({"TaggedAddresses": {"lan_ipv6": {"Address": "fd00::8"}}}), "web-1", false, false),
        // This could be another replica with the default ID.
        (json!({}), "web", false, false),
    ] {
        let bed = TestBed::new().await;
        let common = json!({"Name": "web", "ID": id, "Port": 80, "Check": {"TTL": "1m"}});
        web.as_object_mut().unwrap().extend(common.as_object().unwrap().clone());
        bed.register(web.clone()).await;

        let local = bed.send(HOST_V6, "GET /v1/agent/services", "").await.json();
        assert_eq!(local.get(id).is_some(), is_local, "{web}");
        if is_local {
            bed.send(HOST_V6, "PUT /v1/agent/service/register", web.to_string()).await;
            assert_eq!(bed.node.local().session_count(), 1, "{web}");
        }

        for uri in [format!("check/pass/service:{id}"), format!("service/deregister/{id}")] {
            let response = bed.send(HOST_V6, &format!("PUT /v1/agent/{uri}"), "").await;
            assert_eq!(response.status, if is_recognized { 200 } else { 404 }, "{uri}: {web}");
        }
        bed.node.stop().await;
    }
}

#[tokio::test]
async fn host_in_the_other_ip_version_cannot_withdraw_an_id_that_replicas_share() {
    let bed = TestBed::new().await;
    let redis = json!({"Name": "redis", "ID": "redis1", "Port": 80, "Check": {"TTL": "1m"}});
    for host in [HOST, "10.0.0.8"] {
        bed.send(host, "PUT /v1/agent/service/register", redis.to_string()).await;
    }

    for uri in [
        "check/fail/service:redis1",
        "check/deregister/service:redis1",
        "service/maintenance/redis1?enable=true",
        "service/deregister/redis1",
    ] {
        let response = bed.send(HOST_V6, &format!("PUT /v1/agent/{uri}"), "").await;
        assert_eq!(response.status, 404, "{uri}");
    }

    assert_eq!(bed.statuses("/v1/health/service/redis").await.len(), 2);
    bed.node.stop().await;
}

#[tokio::test]
async fn rabbitmq_broker_is_on_a_node_with_its_host_name() {
    let bed = TestBed::new().await;
    bed.put("/v1/session/create", json!({"Name": "rabbit@mq-1", "TTL": "30s"})).await;
    let notes = "RabbitMQ Consul-based peer discovery plugin TTL check";
    let check = json!({"Notes": notes, "TTL": "30s", "Status": "passing"});
    bed.register(json!({"ID": "rabbitmq", "Name": "rabbitmq", "Port": 5672, "Check": check})).await;

    let entry = bed.get("/v1/health/service/rabbitmq?passing").await.json()[0].take();
    assert_eq!([&entry["Node"]["Node"], &entry["Node"]["Address"]], ["mq-1", HOST]);
    assert_eq!([&entry["Service"]["Address"], &entry["Service"]["Meta"]], [&json!(""), &json!({})]);
    assert_eq!(bed.get("/v1/catalog/node/mq-1").await.json()["Services"]["rabbitmq"]["Port"], 5672);
    assert_eq!(bed.get("/v1/agent/services").await.json()["rabbitmq"]["Port"], 5672);
    assert_eq!(bed.put("/v1/agent/check/pass/service:rabbitmq", Value::Null).await.status, 200);

    bed.put("/v1/catalog/deregister", json!({"Node": "mq-1", "ServiceID": "rabbitmq"})).await;
    assert_eq!(bed.statuses("/v1/health/service/rabbitmq").await, []);
    bed.node.stop().await;
}

#[tokio::test]
async fn service_consul_lists_the_members() {
    let bed = TestBed::new().await;
    let first = bed.get("/v1/health/service/consul?passing").await;
    assert_eq!(first.statuses(), only("consul", "passing"));
    assert_eq!(bed.get("/v1/catalog/service/consul").await.json()[0]["Node"], "roost-1");

    // A blocking query does not return because of unrelated writes.
    bed.register(json!({"Name": "web", "Port": 80})).await;
    let uri = format!("/v1/health/service/consul?passing&index={}&wait=10ms", first.index());
    assert_eq!(bed.get(&uri).await.index(), first.index());

    bed.register(json!({"Name": "consul", "ID": "own", "Port": 8500})).await;
    assert_eq!(bed.statuses("/v1/health/service/consul").await, only("own", "passing"));
    bed.node.stop().await;
}
