//! Tests that commands with `--service` act on exactly what `roost service get` lists, in any
//! layout and namespace.

use serde_json::{Value, json};

use crate::harness::{Shell, eventually};
use crate::protocols::TestNode;
use crate::zookeeper::{EPHEMERAL, ZooKeeper};

/// Registers an instance as Spring Cloud Zookeeper does.
async fn register_spring(node: &TestNode, folder: &str, id: &str, host: &str) -> ZooKeeper {
    let instance = json!({
        "name": "web", "id": id, "address": host, "port": 80,
        "payload": {
            "@class": "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance",
            "metadata": { "instance_status": "UP" },
        },
    });
    node.shell.run(&format!("create -p {folder}")).await;

    let mut client = node.connect().await;
    client.create_with(&format!("{folder}/{id}"), &instance.to_string(), EPHEMERAL).await;
    client
}

/// Waits until a service lists exactly these instances, each written as `ID STATUS`.
async fn expect_instances(shell: &Shell, service: &str, expected: &[&str]) {
    eventually(&format!("{expected:?} in {service}"), async || {
        let listed = shell.json(&format!("service get {service}")).await;
        let describe = |provider: &Value| {
            format!("{} {}", provider["id"].as_str().unwrap(), provider["status"].as_str().unwrap())
        };
        let found: Vec<String> = listed["providers"].as_array()?.iter().map(describe).collect();
        (found == expected).then_some(())
    })
    .await;
}

/// Starts a node whose service `web` has an etcd, a Spring and a native instance.
async fn start_with_three_layouts() -> (TestNode, ZooKeeper) {
    let node = TestNode::start().await;
    node.etcd.put("web/7", "10.0.0.1:80", &node.etcd.grant().await).await;
    let spring = register_spring(&node, "/services/web", "spring", "10.0.0.2").await;

    let token = node.shell.ok("session open --timeout-ms 120000").await;
    let register = "service register web --id own --addr 10.0.0.3:80 --session";
    node.shell.ok(&format!("{register} {}", token.trim())).await;
    (node, spring)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_finds_an_instance_by_its_id_or_address() {
    let (node, _spring) = start_with_three_layouts().await;
    let shell = &node.shell;

    for (selection, expected) in [
        ("7", ["=7 draining", "own up", "spring up"]),
        ("=7", ["=7 draining", "own up", "spring up"]),
        ("--ip 10.0.0.1", ["=7 draining", "own up", "spring up"]),
        ("spring", ["=7 up", "own up", "spring out_of_service"]),
        ("--ip 10.0.0.2", ["=7 up", "own up", "spring out_of_service"]),
    ] {
        // The command warns that it does not wait for Spring's cache.
        let drain = format!("drain --service web {selection} --deadline 1h --no-wait");
        assert_eq!(shell.run(&drain).await.code, 0, "{drain}");
        expect_instances(shell, "web", &expected).await;

        shell.ok(&format!("drain --service web {selection} --end")).await;
        expect_instances(shell, "web", &["=7 up", "own up", "spring up"]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_override_warns_that_it_cannot_change_a_kratos_instance() {
    let node = TestNode::start().await;
    node.shell.ok("create -p /microservices/web").await;
    let mut client = node.connect().await;
    let instance = r#"{"id":"a","name":"web","endpoints":["http://10.0.0.1:80"]}"#;
    client.create_with("/microservices/web/a", instance, EPHEMERAL).await;

    let result = node.shell.run("override set o --service web --weight 5 --reason r").await;
    assert!(result.out.contains("the override cannot change"), "{result:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_override_covers_all_layouts_and_ends_as_a_whole() {
    let (node, _spring) = start_with_three_layouts().await;
    let shell = &node.shell;
    let set = "override set out --service web --status out_of_service --reason r --force";

    shell.ok(set).await;
    let all_out = ["=7 out_of_service", "own out_of_service", "spring out_of_service"];
    expect_instances(shell, "web", &all_out).await;

    for id in ["7", "=7"] {
        shell.ok(&format!("{set} --instance {id}")).await;
        expect_instances(shell, "web", &["=7 out_of_service", "own up", "spring up"]).await;
    }

    // Replacing an override with a narrower one leaves none of its parts behind.
    shell.ok("override set out --pattern /other/* --weight 1 --reason r").await;
    assert_eq!(shell.json("override ls").await["policies"].as_array().unwrap().len(), 1);

    shell.ok(set).await;
    shell.ok("override rm out").await;
    assert_eq!(shell.json("override ls").await["policies"], json!([]));
    expect_instances(shell, "web", &["=7 up", "own up", "spring up"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deregister_removes_instances_and_leaves_locks_alone() {
    let (node, mut spring) = start_with_three_layouts().await;
    let shell = &node.shell;
    let lock = "/services/web/leader";
    spring.create_with(lock, r#"{"host":"10.0.0.2","port":80}"#, EPHEMERAL).await;

    let removed = shell.ok("deregister --service web --instance 7 --force").await;
    assert_eq!(removed, "removed /etcd/web/=7\n");
    let removed = shell.ok("deregister --service web --ip 10.0.0.2 --force").await;
    assert_eq!(removed, "removed /services/web/spring\n");
    expect_instances(shell, "web", &["own up"]).await;

    for command in [
        "deregister --ip 10.0.0.2",
        "deregister --service web --instance leader",
        &format!("deregister --instance {lock}"),
        "drain --service web --ip 10.0.0.2",
    ] {
        let result = shell.run(command).await;
        assert!(
            result.code == 0 && result.err.contains("no instance matches"),
            "{command}: {result:?}"
        );
    }
    assert!(node.exists(lock).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_namespace_selects_only_its_own_service() {
    let node = TestNode::start().await;
    let shell = &node.shell;
    let _default = register_spring(&node, "/services/web", "a", "10.0.0.2").await;
    let _red = register_spring(&node, "/ns/red/services/web", "a", "10.0.0.2").await;
    let red = "web --namespace red";

    for (command, undo) in [
        (
            format!("drain --service {red} a --force --no-wait"),
            format!("drain --service {red} a --end"),
        ),
        (
            format!("override set out --service {red} --status out_of_service --reason r --force"),
            "override rm out".to_owned(),
        ),
    ] {
        assert_eq!(shell.run(&command).await.code, 0, "{command}");
        expect_instances(shell, red, &["a out_of_service"]).await;
        expect_instances(shell, "web", &["a up"]).await;

        shell.ok(&undo).await;
        expect_instances(shell, red, &["a up"]).await;
    }

    let removed = shell.ok(&format!("deregister --service {red} --ip 10.0.0.2 --force")).await;
    assert_eq!(removed, "removed /ns/red/services/web/a\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_name_of_an_etcd_service_can_contain_slashes() {
    let node = TestNode::start().await;
    let lease = node.etcd.grant().await;
    node.etcd.put("prod/shop/1", "10.0.0.1:80", &lease).await;
    node.etcd.put("prod/shop/2", "10.0.0.2:80", &lease).await;

    node.shell.ok("drain --service prod/shop 1 --deadline 1h").await;
    expect_instances(&node.shell, "prod/shop", &["=1 draining", "=2 up"]).await;

    node.shell.ok("service deregister prod/shop 2 --force").await;
    expect_instances(&node.shell, "prod/shop", &["=1 draining"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_drain_of_an_etcd_key_without_a_lease_warns_about_restarts() {
    let node = TestNode::start().await;
    node.etcd.put("service/shop/1", r#"{"Op":0,"Addr":"10.0.0.1:80","Metadata":null}"#, "0").await;

    let result = node.shell.run("drain --service shop 1 --deadline 1h --force").await;
    assert_eq!(result.code, 0, "{result:?}");
    assert!(result.err.contains("cannot tell whether this client has restarted"), "{result:?}");
}
