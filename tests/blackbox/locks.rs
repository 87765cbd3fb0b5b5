//! Tests the Rust SDK's locks and followed values. `scripts/clients/python/locks.py` tests the
//! other libraries, and `roost lock`.

use std::time::Duration;

use nix::sys::signal::Signal;

use roost::api::KeyStore;
use roost::client::{Client, ReadOptions};
use roost::sdk::{LockOptions, Registry, ValueSource};

use crate::harness::{Cluster, Shell, WAIT_TIMEOUT, eventually};

#[tokio::test]
async fn dropping_a_wait_or_a_lock_leaves_the_queue() {
    let cluster = Cluster::start(1).await;
    let registry = Registry::at(&cluster.endpoints()).unwrap();
    let client = cluster.client_from(0);
    let has_waiters =
        async |count| (client.lock_queue("/l").await.unwrap().waiting == count).then_some(());

    // No session can expire during this test.
    let options = LockOptions { value: b"a".into(), ttl: Duration::from_secs(600), wait: None };
    let mut holder = registry.follow(ValueSource::Holder("/l".into()));
    assert_eq!(holder.next().await, Ok(None));
    let first = registry.lock_with("/l", &options).await.unwrap();
    assert_eq!(holder.next().await, Ok(Some(b"a".into())));

    let at_once = LockOptions { wait: Some(Duration::ZERO), ..options.clone() };
    assert!(registry.lock_with("/l", &at_once).await.unwrap_err().is("node_exists"));
    assert!(has_waiters(0).await.is_some());

    tokio::select! {
        lock = registry.lock_with("/l", &options) => panic!("two holders: {lock:?}"),
        () = eventually("the client waits", async || has_waiters(1).await) => {}
    }
    eventually("the candidate is gone", async || has_waiters(0).await).await;

    let token = first.token();
    drop(first);
    assert!(registry.lock("/l").await.unwrap().token() > token);
}

#[tokio::test]
async fn a_waiter_leaves_the_queue_although_its_runtime_ends_at_once() {
    let cluster = Cluster::start(1).await;
    let endpoints = cluster.endpoints();
    let options = LockOptions { ttl: Duration::from_secs(600), ..LockOptions::default() };
    let _holder = Registry::at(&endpoints).unwrap().lock_with("/l", &options).await.unwrap();

    let standby = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let registry = Registry::at(&endpoints).unwrap();
            let client = registry.tree();
            tokio::select! {
                lock = registry.lock_with("/l", &options) => panic!("two holders: {lock:?}"),
                () = wait_for_waiters(&client, 1) => {}
            }
        });
    };
    tokio::task::spawn_blocking(standby).await.unwrap();
    wait_for_waiters(&cluster.client_from(0), 0).await;
}

#[tokio::test]
async fn an_attempt_never_joins_the_queue_and_a_deleted_waiter_joins_it_again() {
    let cluster = Cluster::start(1).await;
    let registry = Registry::at(&cluster.endpoints()).unwrap();
    let client = cluster.client_from(0);
    let options = LockOptions { ttl: Duration::from_secs(600), ..LockOptions::default() };
    let holder = registry.lock_with("/l", &options).await.unwrap();

    let at_once = LockOptions { wait: Some(Duration::ZERO), ..options.clone() };
    assert!(registry.lock_with("/l", &at_once).await.unwrap_err().is("node_exists"));
    let folder = client.get("/l", ReadOptions::Linearizable).await.unwrap();
    assert_eq!(folder.stat.pzxid, holder.token());

    let operator = async {
        wait_for_waiters(&client, 1).await;
        let queue = client.lock_queue("/l").await.unwrap();
        client.delete(&queue.waiters[0].znode, None).await.unwrap();
        wait_for_waiters(&client, 1).await;
        holder.release().await.unwrap();
    };
    let (lock, ()) = tokio::join!(registry.lock_with("/l", &options), operator);
    assert!(lock.unwrap().is_held());
}

#[tokio::test]
async fn a_path_with_an_empty_segment_names_no_other_lock_or_znode() {
    let cluster = Cluster::start(1).await;
    let registry = Registry::at(&cluster.endpoints()).unwrap();
    let shell = Shell { endpoints: cluster.endpoints() };

    for path in ["//migrate", "/app//migrate"] {
        assert!(registry.lock(path).await.unwrap_err().is("bad_arguments"));
        for source in [ValueSource::Holder(path.into()), ValueSource::Znode(path.into())] {
            assert_eq!(registry.follow(source).next().await.unwrap_err().status(), Some(400));
        }
        shell.fails(1, &format!("lock {path}"), &["empty element"]).await;
        #[cfg(target_os = "linux")]
        shell.fails(1, &format!("lock {path} -- true"), &["empty element"]).await;
    }
}

async fn wait_for_waiters(client: &Client, count: u64) {
    let has_count =
        async || (client.lock_queue("/l").await.unwrap().waiting == count).then_some(());
    eventually(&format!("{count} waiters"), has_count).await;
}

#[tokio::test]
async fn keys_and_znodes_are_followed() {
    let cluster = Cluster::start(1).await;
    let registry = Registry::at(&cluster.endpoints()).unwrap();
    let shell = Shell { endpoints: cluster.endpoints() };

    for (source, create, delete) in [
        (ValueSource::key(KeyStore::Consul, "port"), "kv put port 80", "kv rm port"),
        (ValueSource::Znode("/port".into()), "create /port 80", "rm /port"),
    ] {
        let mut value = registry.follow(source);
        assert_eq!(value.next().await, Ok(None));
        shell.ok(create).await;
        assert_eq!(value.next().await, Ok(Some(b"80".into())));
        shell.ok(delete).await;
        assert_eq!(value.next().await, Ok(None));
    }
}

#[tokio::test]
#[ignore = "slow: waits for a lock's TTL"]
async fn a_lock_is_lost_for_good_although_no_node_responds() {
    let mut cluster = Cluster::start(1).await;
    let registry = Registry::at(&cluster.endpoints()).unwrap();
    let options = LockOptions { ttl: Duration::from_secs(3), ..LockOptions::default() };
    let lock = registry.lock_with("/l", &options).await.unwrap();

    cluster.nodes[0].process().signal(Signal::SIGSTOP);
    tokio::time::timeout(WAIT_TIMEOUT, lock.lost()).await.expect("the holder finds out");
    cluster.nodes[0].process().signal(Signal::SIGCONT);

    // The session has outlived the pause, but the former holder no longer renews it.
    assert!(registry.lock("/l").await.unwrap().token() > lock.token());
    assert!(!lock.is_held());
}
