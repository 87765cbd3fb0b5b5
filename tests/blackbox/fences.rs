//! Tests the writes of a lock's holder, in the Rust SDK and under `roost lock`.

use std::time::Duration;

use roost::sdk::{LockOptions, Registry};

use crate::harness::{Cluster, Shell};

#[tokio::test]
async fn a_holder_can_write_until_its_lock_is_taken_away() {
    let cluster = Cluster::start(1).await;
    let registry = Registry::at(&cluster.endpoints()).unwrap();
    let shell = Shell { endpoints: cluster.endpoints() };
    shell.ok("create /value none").await;

    // No heartbeat is due during this test, so only the write can reveal the loss.
    let options = LockOptions { ttl: Duration::from_secs(600), ..LockOptions::default() };
    let path = "/a lock&b=c+%";
    let former = registry.lock_with(path, &options).await.unwrap();
    former.client().set("/value", b"first".into(), None).await.unwrap();

    let holder = registry.tree().lock_queue(path).await.unwrap().holder.unwrap();
    registry.tree().delete(&holder.znode, None).await.unwrap();
    let successor = registry.lock_with(path, &options).await.unwrap();
    successor.client().set("/value", b"second".into(), None).await.unwrap();

    assert!(former.is_held());
    let error = former.client().set("/value", b"late".into(), None).await.unwrap_err();
    assert!(error.is("lock_lost") && !former.is_held(), "{error}");
    former.release().await.unwrap();

    let client = successor.client().clone();
    drop(successor);
    assert!(client.delete("/value", None).await.unwrap_err().is("lock_lost"));
    assert_eq!(shell.ok("get /value").await.trim(), "second");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn commands_are_fenced_by_every_enclosing_lock_of_their_own_cluster() {
    use crate::harness::{ROOST, eventually, roost_with};

    const SCRIPT: &str = r#"
        expect() {
            wanted=$1; shift
            "$R" "$@"; status=$?
            [ $status = $wanted ] || { echo "$*: status $status" >&2; exit 1; }
        }
        expect 0 create /value held
        expect 0 lock /inner --ttl 10m -- "$R" kv put key held
        expect 0 -e $OTHER lock /far --ttl 10m -- "$R" set /value held
        expect 0 -e $OTHER lock /far --ttl 10m -- "$R" -e $OTHER create /value far
        ROOST_FENCE= "$R" rm -r /outer --force

        expect 76 set /value late
        expect 76 kv rm -r key
        expect 76 lock /inner --ttl 10m -- "$R" set /value late
        expect 76 -e $OTHER lock /far --ttl 10m -- "$R" set /value late

        expect 0 -e $OTHER set /value free
        expect 0 lock /inner --ttl 10m --wait 0 -- true
        expect 0 session close "$("$R" session open --ttl 10m)"
        expect 0 transfer --to 1
        expect 0 run --service web --addr 127.0.0.1:9 -- \
            sh -c 'until "$R" service get web | grep 127.0.0.1; do sleep 0.1; done'
    "#;

    let cluster = Cluster::start(1).await;
    let other = Cluster::start(1).await;
    let other_endpoints = other.endpoints();
    let env = [("R", ROOST), ("OTHER", other_endpoints.as_str())];
    let args = ["lock", "/outer", "--ttl", "10m", "--", "sh", "-c", SCRIPT];
    let output = roost_with(&cluster.endpoints(), &env, &args).await;
    assert!(output.code == 0 && output.err.contains("has lost its lock"), "{output:?}");

    let shell = Shell { endpoints: cluster.endpoints() };
    assert_eq!(shell.ok("get /value").await.trim(), "held");

    // On a slow machine, `roost run` exits before its session is gone.
    let client = cluster.client_from(0);
    let are_closed = async || client.sessions().await.unwrap().sessions.is_empty().then_some(());
    eventually("all sessions are closed", are_closed).await;
}
