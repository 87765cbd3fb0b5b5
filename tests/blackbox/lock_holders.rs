//! Tests what an operator learns about the holder of a lock.

use std::time::Duration;

use roost::sdk::{LockOptions, Registry};

use crate::harness::{Cluster, Shell, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_is_shown_with_its_address_and_is_not_deleted_by_accident() {
    let cluster = Cluster::start(1).await;
    let shell = Shell { endpoints: cluster.endpoints() };
    let registry = Registry::at(&cluster.endpoints()).unwrap();
    let options = LockOptions { value: b"a".into(), ttl: Duration::from_secs(600), wait: None };
    let _lock = registry.lock_with("/locks/db", &options).await.unwrap();

    let holder = cluster.client_from(0).lock_queue("/locks/db").await.unwrap().holder.unwrap();
    let session = holder.session.unwrap();
    for line in ["lock /locks/db", "session ls", &format!("session show {session}")] {
        let output = shell.ok(line).await;
        assert!(output.contains(" 127.0.0.1\n"), "{line}: {output}");
    }

    for line in [
        "rm -r /locks",
        &format!("rm {}", holder.znode),
        &format!("deregister --session {session}"),
    ] {
        shell.fails(1, &format!("{line} --require-force"), &["lock /locks/db", "--force"]).await;
    }

    // A waiter has nothing to lose but its place.
    let token = shell.ok("session open --ttl 10m").await;
    let enqueue =
        format!("create --ephemeral --sequential --session {} /locks/db/lock- b", token.trim());
    let waiter = shell.json(&enqueue).await;
    shell.ok(&format!("rm {} --require-force", waiter["path"].as_str().unwrap())).await;

    shell.ok("rm -r /locks --require-force --force").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_names_the_address_and_the_znodes_of_an_expired_session() {
    let mut cluster = Cluster::start(1).await;
    let shell = Shell { endpoints: cluster.endpoints() };

    // On a slow machine, a session can expire before it has been used.
    eventually("a session holds the lock", async || {
        let token = shell.ok("session open --ttl 3s").await;
        let create = format!("create --ephemeral --session {} /primary a", token.trim());
        (shell.run(&create).await.code == 0).then_some(())
    })
    .await;

    let expected = r#"address=127.0.0.1 ephemerals=1 held=["/primary"]"#;
    cluster.nodes[0].process().wait_for_output(expected).await;
}
