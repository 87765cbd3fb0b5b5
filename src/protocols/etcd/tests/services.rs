//! Tests that etcd registrations appear as services, and that services appear as etcd keys.

use ::base64::Engine;
use ::base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use roost_cluster::node::{DrainRequest, Node, find_drain, on_behalf, testing};
use roost_core::types::{Data, Op, SessionId, Txn, ZnodePath};

use super::{Watcher, base64, pair, post, post_ok, router_for};
use crate::services::discovery::{Selection, ServiceView};

/// Returns the addresses of a service as clients of every protocol see them.
fn addresses(node: &Node, service: &str) -> Vec<String> {
    let tree = node.local();
    let view = ServiceView::new(&tree, &[], Selection::new("", service));
    let all = view.iter().flat_map(|view| view.instances().all);
    all.map(|(listed, _)| listed.instance.addr()).collect()
}

#[tokio::test]
async fn etcd_registrations_are_services_but_locks_are_not() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    let lease = post_ok(&router, "lease/grant", json!({"TTL": 60})).await["ID"].clone();
    let lease_id = lease.as_str().unwrap();

    let kratos = r#"{"id":"k1","endpoints":["http://10.0.0.9:80","grpc://10.0.0.9:90"]}"#;
    for (key, value) in [
        ("service/interactive/any", r#"{"Op":0,"Addr":"10.0.0.7:80","Metadata":null}"#),
        (&*format!("user.rpc/{lease_id}"), "10.0.0.8:80"),
        ("/microservices/shop/k1", kratos),
    ] {
        let put = json!({"key": base64(key), "value": base64(value), "lease": lease});
        post_ok(&router, "kv/put", put).await;
    }

    for kind in ["lock/lock", "election/campaign"] {
        let request = json!({"name": base64(kind), "lease": lease, "value": base64("10.0.0.7:80")});
        post_ok(&router, kind, request).await;
    }

    let names = |node: &Node| -> Vec<String> {
        let tree = node.local();
        let names = tree.services().named("", "", "").map(|(name, _)| name.to_owned());
        names.collect()
    };
    assert_eq!(names(&node), ["interactive", "shop", "user.rpc"]);
    let found = names(&node).into_iter().map(|name| addresses(&node, &name).concat());
    assert_eq!(found.collect::<Vec<_>>(), ["10.0.0.7:80", "10.0.0.9:80", "10.0.0.8:80"]);

    let range = json!({"key": base64("roost/shop/"), "range_end": base64("roost/shop0")});
    let resolver_value = post_ok(&router, "kv/range", range).await["kvs"][0]["value"].clone();
    assert_eq!(
        resolver_value,
        base64(r#"{"Op":0,"Addr":"10.0.0.9:90","Metadata":null}"#),
        "for gRPC"
    );

    post_ok(&router, "lease/revoke", json!({"ID": lease})).await;
    assert!(names(&node).is_empty());
}

#[tokio::test]
async fn a_kratos_instance_with_tls_is_listed_with_its_grpc_port() {
    let router = router_for(&Node::in_memory().await);
    let lease = post_ok(&router, "lease/grant", json!({"TTL": 60})).await["ID"].clone();
    let value = r#"{"id":"k1","endpoints":["https://10.0.0.9:443","grpcs://10.0.0.9:9443"]}"#;
    let put =
        json!({"key": base64("/microservices/shop/k1"), "value": base64(value), "lease": lease});
    post_ok(&router, "kv/put", put).await;

    let range = json!({"key": base64("roost/shop/"), "range_end": base64("roost/shop0")});
    let listed = post_ok(&router, "kv/range", range).await["kvs"][0]["value"].clone();
    assert_eq!(listed, base64(r#"{"Op":0,"Addr":"10.0.0.9:9443","Metadata":null}"#));
}

/// Registers an instance on `port` like a client of another protocol would, or removes it if `port`
/// is `None`.
async fn register(node: &Node, service: &str, port: Option<u16>) {
    let path = testing::path(&format!("/services/{service}/providers/a"));
    let op = match port {
        Some(port) => {
            let data = json!({"host": "10.0.0.7", "port": port}).to_string();
            Op::Multi(node.local().put_ops(&path, Data::new(data.as_bytes())))
        }
        None => Op::Delete { path, version: None },
    };
    node.submit_ok(SessionId::NONE, op).await;
}

#[tokio::test]
async fn a_drained_instance_disappears_for_clients_but_its_provider_can_still_read_it() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    let lease = post_ok(&router, "lease/grant", json!({"TTL": 60})).await["ID"].clone();
    let key = "service/shop/1";
    let value = r#"{"Op":0,"Addr":"10.0.0.7:80","Metadata":null}"#;
    let put = json!({"key": base64(key), "value": base64(value), "lease": lease});
    post_ok(&router, "kv/put", put.clone()).await;

    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch_range(["service/shop/", "service/shop0"], 0, false).await.created);

    let leaving = DrainRequest {
        path: ZnodePath::from_key(key.as_bytes()).unwrap(),
        session: SessionId::NONE,
        authority: vec![on_behalf()],
        deadline_ms: 600_000,
        set_by: "ann".to_owned(),
        reason: "a restart".to_owned(),
    };
    node.instances().drain(&leaving).await.unwrap().unwrap();
    assert_eq!(watcher.events().await, [pair(key, "-")]);

    let all = json!({"key": base64("service/"), "range_end": base64("service0")});
    assert_eq!(post_ok(&router, "kv/range", all.clone()).await["count"], Value::Null);
    let single_key = post_ok(&router, "kv/range", json!({"key": base64(key)})).await;
    assert_eq!(single_key["kvs"][0]["value"], base64(value));

    let status = || {
        let tree = node.local();
        let view = ServiceView::new(&tree, &[], Selection::new("", "shop")).ok().unwrap();
        view.instances().all[0].0.instance.status.clone()
    };
    assert_eq!(status(), "draining");

    // The provider registers again. The key stays hidden, so there is no event.
    post_ok(&router, "kv/put", put).await;

    let (record_path, _) = find_drain(&node.local(), &leaving.path).unwrap();
    let end = Txn::new(
        SessionId::NONE,
        vec![on_behalf()],
        Op::Delete { path: record_path, version: None },
    );
    node.submit(end).await.unwrap().result.unwrap();
    assert_eq!(watcher.events().await, [pair(key, value)]);
    assert_eq!(
        (post_ok(&router, "kv/range", all).await["count"].clone(), status()),
        (json!("1"), "up".to_owned())
    );
}

#[tokio::test]
async fn services_of_all_protocols_are_found_as_keys() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    register(&node, "shop", Some(80)).await;
    register(&node, "shopping", Some(81)).await;

    // This is the range that Go's resolver requests for `etcd:///roost/shop`.
    let range = ["roost/shop", "roost/shoq"];
    let wanted = json!({"key": base64(range[0]), "range_end": base64(range[1])});
    let found = post_ok(&router, "kv/range", wanted).await;
    let value = BASE64_STANDARD.decode(found["kvs"][0]["value"].as_str().unwrap()).unwrap();
    let value: Value = serde_json::from_slice(&value).unwrap();
    assert_eq!(value, json!({"Op": 0, "Addr": "10.0.0.7:80", "Metadata": null}));
    assert_eq!(found["count"], "1", "another service has the same prefix");

    let next = found["header"]["revision"].as_str().unwrap().parse::<i64>().unwrap() + 1;
    let key = "roost/shop/services/shop/providers/a";
    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch_range(range, next, false).await.created);
    register(&node, "shop", Some(82)).await;
    let changed = r#"{"Op":0,"Addr":"10.0.0.7:82","Metadata":null}"#;
    assert_eq!(watcher.events().await, [pair(key, changed)]);
    register(&node, "shop", None).await;
    assert_eq!(watcher.events().await, [pair(key, "-")]);

    // A watch that resumes later learns about the deletion that it missed.
    let mut late = Watcher::new(&router).await;
    assert!(late.watch_range(range, next, false).await.created);
    assert_eq!(late.events().await, [pair(key, "-")]);

    let change = json!({"request_put": {"key": base64(key)}});
    let read = json!({"request_range": {"key": base64(key)}});
    let compare = json!([{"key": base64(key), "target": "CREATE"}]);
    for (path, request, hint) in [
        ("kv/put", json!({"key": base64(key)}), "a different prefix"),
        ("kv/txn", json!({"success": [change]}), "a different prefix"),
        ("kv/txn", json!({"success": [read]}), "outside a transaction"),
        ("kv/txn", json!({"compare": compare}), "outside a transaction"),
    ] {
        let (status, error) = post(&router, path, request).await;
        assert!(status == 400 && error["message"].as_str().unwrap().contains(hint));
    }
}

#[tokio::test]
async fn an_instance_of_a_service_is_a_key_that_can_be_read_and_watched_alone() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    register(&node, "shop", Some(80)).await;
    let other = testing::path("/services/shop/providers/b");
    let data = Data::new(br#"{"host":"10.0.0.8","port":80}"#);
    node.submit_ok(SessionId::NONE, Op::Multi(node.local().put_ops(&other, data))).await;

    let key = "roost/shop/services/shop/providers/a";
    let found = post_ok(&router, "kv/range", json!({"key": base64(key)})).await;
    assert_eq!((&found["count"], &found["kvs"][0]["key"]), (&json!("1"), &json!(base64(key))));
    for other in ["roost/shop", "roost/shop/services/shop/providers/c", "roost/a/services/b"] {
        let found = post_ok(&router, "kv/range", json!({"key": base64(other)})).await;
        assert_eq!(found["count"], Value::Null, "{other}");
    }

    let next = found["header"]["revision"].as_str().unwrap().parse::<i64>().unwrap() + 1;
    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch_range([key, ""], next, false).await.created);
    register(&node, "shop", None).await;
    assert_eq!(watcher.events().await, [pair(key, "-")], "not the other one");
}
