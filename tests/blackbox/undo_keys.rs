//! Undo and restore work on whole keys, and touch only what was named.

use serde_json::{Value, json};

use crate::etcd::{NO_LEASE, encode};
use crate::protocols::TestNode;

impl TestNode {
    /// Sends a Consul write that must succeed. `target` is the key and the query.
    async fn write_key(&self, method: &str, target: &str, value: &str) {
        let response = self.consul(&format!("{method} /v1/kv/{target}"), value).await;
        assert_eq!(response, (200, "true".to_owned()), "{method} {target}");
    }

    async fn key_names(&self) -> Value {
        serde_json::from_str(&self.consul("GET /v1/kv/?keys", "").await.1).unwrap()
    }

    async fn entry(&self, key: &str) -> Value {
        let (_, body) = self.consul(&format!("GET /v1/kv/{key}"), "").await;
        serde_json::from_str::<Value>(&body).unwrap()[0].take()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_changes_only_the_key_that_was_named() {
    let node = TestNode::start().await;
    for key in ["old-a", "old-b", "shop/port?flags=7"] {
        node.write_key("PUT", key, "80").await;
    }
    node.write_key("DELETE", "old-?recurse", "").await;
    node.write_key("PUT", "shop/port", "81").await;

    node.shell.ok("undo /consul/kv/shop/=port").await;
    let port = node.entry("shop/port").await;
    assert_eq!((&port["Value"], &port["Flags"]), (&json!("ODA="), &json!(7)));
    assert_eq!(node.key_names().await, json!(["shop/port"]));

    node.shell.ok("undo /consul/kv/=old-b").await;
    assert_eq!(node.key_names().await, json!(["old-b", "shop/port"]));

    // An ancestor comes back as an empty folder, and can get its data later.
    for line in ["create /app top", "create /app/a 1", "create /app/b 2", "rm -r /app"] {
        node.shell.ok(line).await;
    }
    assert_eq!(node.shell.ok("undo /app/a").await, "restored /app\nrestored /app/a\n");
    assert_eq!(node.shell.ok("undo /app").await, "restored /app\nrestored /app/b\n");
    assert_eq!(node.shell.ok("get /app").await.trim(), "top");

    // An overwrite takes precedence over the earlier deletion of a child.
    for line in ["rm /app/a", "set /app wrong"] {
        node.shell.ok(line).await;
    }
    assert_eq!(node.shell.ok("undo /app").await, "restored /app\n");
    assert_eq!(node.shell.ok("get /app").await.trim(), "top");

    // A write to the recreated folder does not stand in the way of its former children.
    for line in ["rm -r /app", "create /app", "set /app new", "undo /app", "get /app/b"] {
        node.shell.ok(line).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undoing_the_deletion_of_a_prefix_does_not_revert_an_earlier_revocation() {
    let node = TestNode::start().await;
    for key in ["app/token", "app/port"] {
        node.write_key("PUT", key, "x").await;
        node.etcd.put(key, "x", NO_LEASE).await;
    }

    node.write_key("DELETE", "app/token", "").await;
    node.write_key("DELETE", "app/?recurse", "").await;
    node.shell.ok("undo /consul/kv/app").await;
    assert_eq!(node.key_names().await, json!(["app/port"]));

    for line in ["kv rm --store etcd app/token", "rm -r /etcd/app", "undo /etcd/app"] {
        node.shell.ok(line).await;
    }
    assert_eq!(node.etcd.list("app").await, ["app/port"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purged_deletion_is_no_reason_to_revert_an_earlier_revocation() {
    let node = TestNode::start().await;
    for key in ["app/token", "app/port"] {
        node.write_key("PUT", key, "x").await;
    }
    node.write_key("DELETE", "app/token", "").await;
    node.write_key("DELETE", "app/?recurse", "").await;
    node.shell.ok("kv purge app/port").await;

    node.shell.fails(1, "undo /consul/kv/app", &["purged"]).await;
    assert_eq!(node.key_names().await, json!([]));

    // The same holds if the folder still exists, and if nothing is left of the latest deletion.
    for key in ["app/stays", "app/leaked"] {
        node.write_key("PUT", key, "x").await;
    }
    node.write_key("DELETE", "app/leaked", "").await;
    node.shell.fails(4, "kv purge app/laeked", &["no current or past value"]).await;
    node.shell.ok("kv purge app/leaked").await;

    node.shell.fails(1, "undo /consul/kv/app", &["purged"]).await;
    assert_eq!(node.key_names().await, json!(["app/stays"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_public_key_that_returns_to_a_private_folder_becomes_private() {
    let node = TestNode::start().await;
    for key in ["app/secret", "app/port"] {
        node.write_key("PUT", key, "x").await;
    }
    node.write_key("DELETE", "app/secret", "").await;
    node.shell.ok("setacl /consul/kv/app ip:127.0.0.1:cdrwa").await;

    node.shell.ok("undo /consul/kv/app/=secret").await;
    let folder = node.shell.json("getacl /consul/kv/app").await;
    assert_eq!(folder["acl"][0]["id"], "127.0.0.1");
    assert_eq!(node.shell.json("getacl /consul/kv/app/=secret").await["acl"], folder["acl"]);

    for line in [
        "kv put --store nacos G/secret x",
        "kv rm --store nacos G/secret",
        "setacl nacos:G/ ip:127.0.0.1:cdrwa",
        "undo G/secret",
    ] {
        node.shell.ok(line).await;
    }
    assert_eq!(node.shell.json("getacl nacos:G/secret").await["acl"], folder["acl"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_that_was_removed_or_added_since_does_not_get_an_earlier_value() {
    let node = TestNode::start().await;
    let shell = &node.shell;
    let own = "ip:127.0.0.1:cdrwa";
    let shared = format!("{own},ip:192.0.2.1:r");

    shell.ok("kv put app/port x").await;
    shell.ok(&format!("setacl consul:app/ {shared}")).await;
    shell.ok("kv put app/secret x").await;
    shell.ok("kv rm app/secret").await;
    shell.ok(&format!("setacl consul:app/ {own}")).await;

    shell.ok("undo consul:app/secret").await;
    let folder = shell.json("getacl consul:app/").await;
    assert_eq!(shell.json("getacl consul:app/secret").await["acl"], folder["acl"]);

    shell.ok("kv put app/secret harmless").await;
    shell.ok(&format!("setacl consul:app/secret {shared}")).await;
    let outcome = shell.run("undo consul:app/secret").await;
    assert!(outcome.out.contains("it has further readers now"), "{outcome:?}");
    assert_eq!(shell.ok("get consul:app/secret").await, "harmless\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purged_overwrite_is_no_reason_to_revert_an_earlier_revocation() {
    let node = TestNode::start().await;
    for line in [
        "kv put app/token x",
        "kv put app/db/password leaked",
        "kv rm app/token",
        "kv put app/db/password new",
    ] {
        node.shell.ok(line).await;
    }
    node.shell.ok("kv purge app/db/password").await;

    node.shell.fails(1, "undo consul:app/", &["purged"]).await;
    assert_eq!(node.key_names().await, json!(["app/db/password"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_that_was_private_when_it_was_deleted_returns_private() {
    let node = TestNode::start().await;
    for line in [
        "kv put app/secret x",
        "kv put app/port x",
        "kv rm app/secret",
        "setacl consul:app/ ip:127.0.0.1:cdrwa",
        "rm -r /consul/kv/app",
        "undo consul:app/secret",
        "create /app",
        "setacl /app ip:127.0.0.1:cdrwa",
        "create /app/a x",
        "create /app/b x",
        "rm /app/a",
        "rm -r /app",
        "undo /app/a",
    ] {
        node.shell.ok(line).await;
    }

    for path in ["consul:app/", "consul:app/secret", "/app"] {
        let acl = node.shell.json(&format!("getacl {path}")).await;
        assert_eq!(acl["acl"][0]["id"], "127.0.0.1", "{path}");
    }
    assert_eq!(node.key_names().await, json!(["app/secret"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_private_value_is_not_written_back_to_a_public_key() {
    let node = TestNode::start().await;
    let shell = &node.shell;
    shell.ok("kv put app/db secret").await;
    shell.ok("setacl consul:app/db ip:127.0.0.1:cdrwa").await;
    let backup = node.back_up().await;
    shell.ok("kv put app/db harmless").await;
    shell.ok("setacl consul:app/db world:anyone:cdrwa").await;

    let restore = format!("restore {backup} --path consul:app/ --overwrite --force");
    for command in ["undo consul:app/db", &restore] {
        let outcome = shell.run(command).await;
        assert!(outcome.out.contains("its former value was private"), "{outcome:?}");
        assert_eq!(shell.ok("get consul:app/db").await, "harmless\n");
    }

    shell.ok("setacl consul:app/db ip:127.0.0.1:cdrwa").await;
    shell.ok("undo consul:app/db").await;
    assert_eq!(shell.ok("get consul:app/db").await, "secret\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_that_is_partly_hidden_is_not_reverted_by_its_number() {
    let node = TestNode::start().await;
    let shell = &node.shell;
    let set = |key: &str| json!({"KV": {"Verb": "set", "Key": key, "Value": encode("new")}});
    shell.ok("kv put db/host old").await;
    shell.ok("kv put db/password old").await;

    let txn = json!([set("db/host"), set("db/password")]).to_string();
    assert_eq!(node.consul("PUT /v1/txn", &txn).await.0, 200);
    let number = shell.json("kv history db/host").await["edits"][0]["zxid"].take();
    shell.ok("setacl consul:db/password ip:127.0.0.2:cdrwa").await;

    shell.fails(1, &format!("undo {number}"), &["values that you may not read"]).await;
    assert_eq!(shell.ok("get consul:db/host").await, "new\n");

    shell.ok("undo consul:db/host").await;
    assert_eq!(shell.ok("get consul:db/host").await, "old\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_holder_of_an_etcd_lock_does_not_return_without_its_lease() {
    let node = TestNode::start().await;
    let lease = node.etcd.grant().await;
    assert!(node.etcd.put_if_absent("pg/leader", "A", &lease).await);
    node.etcd.put("pg/leader", "nobody", NO_LEASE).await;

    let outcome = node.shell.run("undo etcd:pg/leader").await;
    assert_eq!(outcome.code, 1, "{outcome:?}");
    assert_eq!(node.shell.ok("get etcd:pg/leader").await, "nobody\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consul_lock_is_neither_restored_nor_overwritten() {
    let node = TestNode::start().await;
    let (first, second) = (node.consul_session().await, node.consul_session().await);
    node.write_key("PUT", "pg/config", "old").await;
    node.write_key("PUT", &format!("pg/leader?acquire={first}"), "A").await;
    let restore = format!("restore {} --path /consul/kv/pg --force", node.back_up().await);

    node.write_key("PUT", &format!("pg/leader?release={first}"), "A").await;
    node.write_key("PUT", &format!("pg/leader?acquire={second}"), "B").await;
    node.write_key("PUT", "pg/config?flags=3", "new").await;
    let held = node.entry("pg/leader").await;

    let outcome = node.shell.run(&format!("{restore} --overwrite")).await;
    assert_eq!(outcome.code, 0, "{outcome:?}");
    assert_eq!(node.entry("pg/leader").await, held);
    let config = node.entry("pg/config").await;
    assert_eq!((&config["Value"], &config["Flags"]), (&json!("b2xk"), &json!(0)));

    for command in ["undo /consul/kv/pg", &restore] {
        node.write_key("DELETE", "pg/?recurse", "").await;
        let outcome = node.shell.run(command).await;

        let report = "cannot restore /consul/kv/pg/=leader: it is a Consul lock";
        assert!(outcome.code == 0 && outcome.out.contains(report), "{outcome:?}");
        assert_eq!(node.key_names().await, json!(["pg/config"]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_variable_does_not_widen_a_deletion() {
    let node = TestNode::start().await;
    node.write_key("PUT", "config/port", "80").await;

    for path in ["/v1/kv//", "/v1/kv", "/v1/kv/config//", "/v1/kv//config", "/v1/kv/config//port"] {
        assert_eq!(node.consul(&format!("DELETE {path}?recurse"), "").await.0, 400, "{path}");
    }
    node.shell.ok("kv rm -r config//").await;
    assert_eq!(node.shell.run("rm -r /consul/kv/config//").await.code, 2);
    assert_eq!(node.key_names().await, json!(["config/port"]));

    // Deleting a single key cannot remove more than writing it has created.
    for key in ["/top", "config//host"] {
        node.write_key("PUT", key, "x").await;
        node.write_key("DELETE", key, "").await;
    }

    // A base URL that ends with a slash does not change the key.
    assert_eq!(node.consul("DELETE //v1/kv/config/port", "").await.0, 200);
    assert_eq!(node.key_names().await, json!([]));

    node.shell.ok("kv put --store nacos DEFAULT_GROUP/shop x").await;
    assert_eq!(node.nacos("DELETE /nacos/v1/cs/configs?dataId=shop&group=").await.0, 400);
    assert!(node.exists("/nacos/DEFAULT_GROUP/shop").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_semaphore_without_flags_and_a_key_that_was_acquired_later_do_not_return() {
    let node = TestNode::start().await;
    let session = node.consul_session().await;
    node.write_key("PUT", "pg/config", "x").await;
    node.write_key("PUT", "pg/leader", "nobody").await;
    node.write_key("PUT", "pg/.lock", &json!({"Limit": 1, "Holders": [session]}).to_string()).await;
    let restore = format!("restore {} --path consul:pg/ --force", node.back_up().await);

    let deletion = node.shell.json("kv rm -r pg/").await["zxid"].take();
    node.write_key("PUT", &format!("pg/leader?acquire={session}"), "A").await;

    for command in [format!("undo {deletion}"), restore] {
        node.write_key("DELETE", "pg/?recurse", "").await;
        let outcome = node.shell.run(&command).await;
        assert_eq!(outcome.out.matches("it is a Consul lock").count(), 2, "{outcome:?}");
        assert_eq!(node.key_names().await, json!(["pg/config"]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_go_by_their_own_names() {
    let node = TestNode::start().await;
    let shell = &node.shell;

    for (store, key) in [("consul", "app/🚀"), ("etcd", "/cfg/a"), ("nacos", "G/app.yaml")] {
        shell.ok(&format!("kv put --store {store} {key} good")).await;
        for undo in [format!("undo {key}"), format!("kv undo --store {store} {key}")] {
            shell.ok(&format!("kv put --store {store} {key} bad")).await;
            assert_eq!(shell.ok(&undo).await, format!("restored {store}:{key}\n"));
            assert_eq!(shell.ok(&format!("get {store}:{key}")).await, "good\n");
        }

        let history = shell.json(&format!("kv history --store {store} {key}")).await;
        let oldest = &history["edits"][4];
        assert_eq!((&oldest["op"], &oldest["value"]["data"]), (&json!("create"), &json!("good")));
        assert!(shell.ok(&format!("audit {key}")).await.contains(&format!("{store}:{key}")));
    }

    // Neither a repetition nor a later write makes the undo of a prefix revive a token.
    for line in ["kv put app/token x", "kv rm app/token", "kv rm -r app/", "kv undo -r app/"] {
        shell.ok(line).await;
    }
    shell.fails(1, "kv undo -r app/", &["exists again", "an earlier deletion"]).await;
    let unrelated = shell.json("kv put --store etcd /cfg/a bad").await["zxid"].take();
    shell.fails(1, &format!("kv undo app/🚀 --change {unrelated}"), &["nothing to undo"]).await;
    for line in ["kv put app/token x", "kv rm app/token", "kv put app/🚀 bad"] {
        shell.ok(line).await;
    }
    shell.fails(1, "undo app/", &["a write to consul:app/🚀"]).await;

    shell.ok("kv put --store etcd app/token x").await;
    shell.fails(2, "undo app/token", &["consul:app/token", "etcd:app/token"]).await;
    assert_eq!(node.key_names().await, json!(["app/🚀"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quota_does_not_stop_a_large_restore_halfway() {
    let node = TestNode::start().await;
    for key in ["big/a", "big/b", "big/c"] {
        node.write_key("PUT", key, &"x".repeat(400_000)).await;
    }
    let restore = format!("restore {} --path consul:big/ --force", node.back_up().await);
    node.write_key("DELETE", "big/?recurse", "").await;

    let quota = "count=-1,bytes=-1=;byteHardLimit=1000000";
    node.shell.ok(&format!("create -p /zookeeper/quota/consul/zookeeper_limits '{quota}'")).await;
    node.shell.ok("create /zookeeper/quota/consul/zookeeper_stats").await;
    node.shell.fails(1, &restore, &["quota"]).await;
    assert_eq!(node.key_names().await, json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn znode_commands_treat_a_named_key_as_a_whole_and_respect_its_lock() {
    let node = TestNode::start().await;
    let shell = &node.shell;
    let session = node.consul_session().await;
    node.write_key("PUT", "pg/config?flags=3", "x").await;
    node.write_key("PUT", &format!("pg/leader?acquire={session}"), "A").await;

    shell.fails(1, "create consul:pg/new x", &["roost kv put"]).await;
    let outcome = shell.run("kv get consul:pg/config").await;
    assert!(outcome.err.contains("use --store instead"), "{outcome:?}");

    shell.ok("rm consul:pg/config").await;
    for line in ["rm -r consul:pg/leader", "rm -r consul:pg/"] {
        shell.fails(1, line, &["force"]).await;
    }
    assert_eq!(node.key_names().await, json!(["pg/leader"]));

    shell.ok("rm --force consul:pg/leader").await;
    assert_eq!(node.key_names().await, json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_on_one_etcd_key_covers_its_history() {
    let node = TestNode::start().await;
    let shell = &node.shell;
    for write in ["app/port 80", "app/port 81", "app/token x"] {
        shell.ok(&format!("kv put --store etcd {write}")).await;
    }
    shell.ok("kv put --store etcd app/token y").await;

    let admin = shell.ok("access user admin").await;
    for line in [
        "access grant administer '/**' --to user:admin",
        "access grant write etcd:app/port --to anyone",
        "access require --force",
    ] {
        shell.ok(&format!("--auth {} {line}", admin.trim())).await;
    }

    shell.ok("undo etcd:app/port").await;
    assert_eq!(shell.ok("get etcd:app/port").await, "80\n");
    assert!(!shell.ok("undo").await.contains("token"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undoing_a_hidden_or_purged_deletion_by_its_number_fails() {
    let node = TestNode::start().await;
    let shell = &node.shell;
    shell.ok("kv put app/stays x").await;

    for hide in ["kv purge app/token", "setacl consul:app/ ip:127.0.0.2:cdrwa"] {
        shell.ok("kv put app/token x").await;
        let number = shell.json("kv rm -r app/token").await["zxid"].take();
        shell.ok(hide).await;
        shell.fails(4, &format!("undo {number}"), &["restore from a backup"]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_history_policy_for_a_key_covers_its_attributes() {
    let node = TestNode::start().await;
    let policy = json!({"pattern": "/consul/kv/app/*", "keep": false});
    node.shell.ok(&format!("policy set history app '{policy}' --reason secrets")).await;
    node.write_key("PUT", "app/db?flags=1", "old").await;
    node.write_key("PUT", "app/db?flags=2", "new").await;

    let entry = node.entry("app/db").await;
    node.shell.fails(4, &format!("undo {}", entry["ModifyIndex"]), &["does not exist"]).await;
    assert_eq!(node.entry("app/db").await, entry);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restricting_a_named_key_covers_its_attributes_and_its_holder() {
    let node = TestNode::start().await;
    let shell = &node.shell;
    let session = node.consul_session().await;
    node.write_key("PUT", &format!("leader?acquire={session}"), "A").await;
    shell.ok("kv put --store nacos G/app x --format yaml").await;

    for key in ["consul:leader", "nacos:G/app"] {
        shell.ok(&format!("setacl {key} ip:127.0.0.2:cdrwa")).await;
    }
    for part in ["/consul/kv/=leader/held", "/consul/kv/=leader/details", "/nacos/G/app/details"] {
        shell.fails(1, &format!("get {part}"), &["no_auth"]).await;
    }
}
