//! Tests that operator overrides are kept separate from what a provider registers, and that an
//! instance is removed when its last owner leaves.

use std::net::IpAddr;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;

use roost_cluster::node::on_behalf;
use roost_core::access::{TOKENS, USERS};
use roost_core::api::Registration;
use roost_core::identity::{generate_digest, superuser};
use roost_core::registry::CheckedService;
use roost_core::tree::Tree;
use roost_core::types::{Acl, AclId, CreateMode, Data, Op, Perms, SessionId, Txn, ZnodePath};
use roost_net::probe::{ProbeOutcome, ProbeTarget, Probed, Prober};

use super::*;
use crate::services::{Caller, registration};

#[tokio::test]
async fn operator_update_overrides_the_registration_until_it_is_reverted() {
    let fixture = NacosFixture::new().await;
    let registration = [&SHOP[..], &[("metadata", r#"{"version":"1","zone":"a"}"#)]].concat();
    let call = async |method: &str, fields: &[(&str, &str)]| {
        let response = fixture.request(&format!("{method} /nacos/v1/ns/instance"), fields).await;
        assert_eq!(response.status, 200, "{method} {fields:?}: {}", response.text());
        response
    };
    let shown = async || {
        let instance = call("GET", &SHOP).await.json();
        (
            instance["weight"].as_f64().unwrap(),
            instance["metadata"].clone(),
            instance["enabled"] == true,
        )
    };

    call("POST", &registration).await;
    for (weight, number) in [("10000", 10_000.0), ("0.1", 0.1)] {
        call("PUT", &[&SHOP[..], &[("weight", weight)]].concat()).await;
        assert_eq!(shown().await.0, number);
    }
    let metadata = json!({"version": "1", "zone": "a"});
    assert_eq!(shown().await, (0.1, metadata.clone(), true), "the request specifies no metadata");

    call("PUT", &[&SHOP[..], &[("metadata", r#"{"zone":"b"}"#)]].concat()).await;
    // Register again as after a reconnect, with the provider's own weight and changed metadata.
    let registration = [&SHOP[..], &[("metadata", r#"{"version":"2","zone":"a"}"#)]].concat();
    call("POST", &registration).await;
    let metadata = json!({"version": "2", "zone": "b"});
    assert_eq!(shown().await, (0.1, metadata.clone(), true));

    // Lists omit a disabled instance, but it can still be queried directly.
    call("PUT", &[&SHOP[..], &[("enabled", "false")]].concat()).await;
    let listed = fixture.request("GET /nacos/v1/ns/instance/list", &SHOP[..1]).await.json();
    assert_eq!((shown().await, &listed["hosts"]), ((0.1, metadata, false), &json!([])));

    let revert = [("enabled", "true"), ("weight", "1"), ("metadata", r#"{"zone":"a"}"#)];
    call("PUT", &[&SHOP[..], &revert].concat()).await;
    assert_eq!(shown().await, (1.0, json!({"version": "2", "zone": "a"}), true));
    fixture.node.stop().await;
}

#[tokio::test]
async fn http_api_identifies_an_instance_by_its_address() {
    let fixture = NacosFixture::new().await;
    // The Python 1.x client first sends the string `None` as the cluster, and later no cluster at
    // all.
    let registered = [&SHOP[..], &[("clusterName", "None"), ("ephemeral", "True")]].concat();
    assert_eq!(fixture.request("POST /nacos/v1/ns/instance", &registered).await.status, 200);

    let full = json!({"serviceName": "DEFAULT_GROUP@@shop", "ip": "10.0.0.7", "port": 8080, "weight": 1.0, "scheduled": true}).to_string();
    let beat = [&SHOP[..1], &[("beat", &*full)]].concat();
    assert_eq!(
        fixture.request("PUT /nacos/v1/ns/instance/beat", &beat).await.json()["code"],
        10_200
    );

    let listed = async || {
        let listed = fixture.request("GET /nacos/v1/ns/instance/list", &SHOP[..1]).await.json();
        listed["hosts"].as_array().unwrap().len()
    };
    assert_eq!((listed().await, fixture.node.local().session_count()), (1, 1));
    assert_eq!(fixture.request("DELETE /nacos/v1/ns/instance", &SHOP).await.status, 200);
    assert_eq!(listed().await, 0);
    fixture.node.stop().await;
}

#[tokio::test]
async fn an_instance_leaves_with_its_last_owner() {
    let server = NacosTestServer::start(Node::in_memory().await);
    let node = server.server.node().clone();
    let instance_request = |action: &str| json!({"serviceName": "shop", "type": action, "instance": {"ip": "10.0.0.7", "port": 8080}});
    let mut clients = [server.connect().await, server.connect().await];

    for client in &mut clients {
        client.set_up().await;
        let response =
            client.request("InstanceRequest", instance_request("registerInstance")).await.1;
        assert_eq!(response["resultCode"], 200, "{response}");
    }

    // The second process finds its port taken and deregisters.
    let [first, second] = &mut clients;
    for (client, remaining) in [(second, 1), (first, 0)] {
        let response =
            client.request("InstanceRequest", instance_request("deregisterInstance")).await.1;
        assert_eq!(response["resultCode"], 200, "{response}");
        assert_eq!(node.local().session_count(), remaining);
    }
    server.stop().await;
}

#[tokio::test]
async fn provider_that_registers_through_several_protocols_is_one_instance() {
    let fixture = NacosFixture::new().await;
    let weight = [&SHOP[..], &[("weight", "2")]].concat();
    assert_eq!(fixture.request("POST /nacos/v1/ns/instance", &weight).await.status, 200);

    // Register the same address as a Consul client would.
    let mut consul = Registration {
        service: Some("shop".to_owned()),
        id: Some("shop-1@10.0.0.7".to_owned()),
        host: "10.0.0.7".to_owned(),
        port: 8080,
        ..Registration::default()
    };
    CheckedService::default().store(&mut consul.metadata);
    registration::register(&fixture.node, &Caller::new(Vec::new()), consul, 10_000).await.unwrap();

    let listed = fixture.request("GET /nacos/v1/ns/instance/list", &SHOP[..1]).await.json();
    assert_eq!(listed["hosts"].as_array().unwrap().len(), 1, "{listed}");
    assert_eq!(listed["hosts"][0]["weight"], 2.0, "the weight registered through Nacos");
    let tree = fixture.node.local();
    let zk_view = tree.client_view("/services/shop", &[], true).unwrap();
    assert_eq!(zk_view.num_children(), 1, "for ZooKeeper clients");
    fixture.node.stop().await;
}

/// A prober for which every probe passes.
struct AlwaysHealthy;

impl Prober for AlwaysHealthy {
    fn allows(&self, _: IpAddr) -> bool {
        true
    }

    fn probe(&self, _: ProbeTarget) -> BoxFuture<'static, Probed> {
        async { (ProbeOutcome::Answers, String::new()) }.boxed()
    }
}

#[tokio::test]
async fn persistent_instance_is_healthy_when_its_probe_passes_unless_it_is_disabled() {
    let fixture = NacosFixture::from_node(
        Node::with_prober(Tree::new(), Some(Arc::new(AlwaysHealthy))).await,
    );
    for (port, field) in [("80", "healthy"), ("81", "enabled")] {
        let fields = [("serviceName", "db"), ("ip", "10.0.0.9"), ("port", port), (field, "false")];
        let fields = [&fields[..], &[("ephemeral", "false")]].concat();
        assert_eq!(fixture.request("POST /nacos/v1/ns/instance", &fields).await.status, 200);
    }

    fixture.node.advance_time(20_000).await;
    let listed =
        fixture.request("GET /nacos/v1/ns/instance/list", &[("serviceName", "db")]).await.json();
    let hosts = listed["hosts"].as_array().unwrap();
    assert_eq!(hosts.len(), 1, "{listed}");
    assert_eq!((&hosts[0]["port"], &hosts[0]["healthy"]), (&json!(80), &json!(true)));
    fixture.node.stop().await;
}

#[tokio::test]
async fn token_has_the_digest_identity_of_its_password() {
    let fixture = NacosFixture::new().await;
    let node = &fixture.node;
    let password = node.access().hash_password("secret".to_owned()).await.unwrap();
    let user = json!({ "password": password }).to_string();
    let path = ZnodePath::parse(&format!("{USERS}/ann")).unwrap();
    let ops =
        node.local().create_ops(&path, Some(Data::new(user.as_bytes())), CreateMode::Persistent);
    node.submit(Txn::new(SessionId::NONE, vec![on_behalf()], Op::Multi(ops))).await.unwrap();
    assert_eq!(fixture.request("POST /nacos/v1/ns/instance", &SHOP).await.status, 200);

    let login = [("username", "ann"), ("password", "secret")];
    let login = fixture.request("POST /nacos/v1/auth/login", &login).await.json();
    let fields = [SHOP[0], ("accessToken", login["accessToken"].as_str().unwrap())];

    for (credentials, status) in [("ann:secret", 200), ("ann:other", 403)] {
        let id = AclId::new("digest", &generate_digest(credentials));
        let path = ZnodePath::parse("/services/shop/providers").unwrap();
        let op = Op::SetAcl { path, acl: vec![Acl { perms: Perms::ALL, id }], aversion: None };
        node.submit(Txn::new(SessionId::NONE, vec![superuser()], op)).await.unwrap();

        let response = fixture.request("GET /nacos/v1/ns/instance/list", &fields).await;
        assert_eq!(response.status, status, "{credentials}: {}", response.text());
    }

    let tree = node.local();
    let record = tree.get(TOKENS).unwrap().children().next().unwrap();
    let record = String::from_utf8_lossy(tree.get(record.as_str()).unwrap().bytes().unwrap());
    assert!(!record.contains(&generate_digest("ann:secret")["ann:".len()..]), "{record}");
    node.stop().await;
}
