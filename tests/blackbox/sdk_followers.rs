//! Tests the Rust SDK's followers where they cannot stay on a shared stream.

use tokio::time::timeout;

use roost::api::KeyStore;
use roost::client::ReadOptions;
use roost::sdk::{ChildChange, Registry, ValueSource};

use crate::harness::{Cluster, Shell, WAIT_TIMEOUT};

#[tokio::test]
async fn a_follower_whose_queue_overflows_still_gets_each_change_once() {
    // This is more than the queue holds.
    const CHANGES: u16 = 270;

    let cluster = Cluster::start(1).await;
    let registry = Registry::at(&cluster.endpoints()).unwrap();
    Shell { endpoints: cluster.endpoints() }.ok("create -p /a/b first").await;
    let mut slow = registry.follow_children("/a").shared();
    let mut quick = registry.follow_children("/a").shared();
    assert_eq!(slow.next().await.unwrap(), quick.next().await.unwrap());

    let mut history = Vec::new();
    for index in 0..CHANGES {
        registry.tree().set("/a/b", index.to_string().into(), None).await.unwrap();
        history.push(timeout(WAIT_TIMEOUT, quick.next()).await.unwrap().unwrap());
    }
    for changes in history {
        assert_eq!(timeout(WAIT_TIMEOUT, slow.next()).await.unwrap(), Ok(changes));
    }

    registry.tree().delete("/a/b", None).await.unwrap();
    let last = timeout(WAIT_TIMEOUT, slow.next()).await.unwrap().unwrap();
    assert!(matches!(last[..], [ChildChange::Deleted(_)]), "{last:?}");
}

#[tokio::test]
async fn a_folder_without_history_loses_no_change_while_other_followers_come_and_go() {
    let cluster = Cluster::start(1).await;
    let registry = Registry::at(&cluster.endpoints()).unwrap();
    let shell = Shell { endpoints: cluster.endpoints() };
    shell.ok(r#"policy set history none '{"pattern":"/a/**","keep":false}' --reason test"#).await;
    shell.ok("create -p /a/b first").await;

    let mut other = registry.follow(ValueSource::Znode("/other".into()));
    other.next().await.unwrap();
    let mut folder = registry.follow_children("/a");
    folder.next().await.unwrap();

    for value in 0..20 {
        registry.tree().set("/a/b", vec![value], None).await.unwrap();
        registry.follow(ValueSource::Znode("/third".into())).next().await.unwrap();
    }
    for value in 0..20 {
        timeout(WAIT_TIMEOUT, folder.next()).await.unwrap().unwrap();
        assert_eq!(folder.children()["b"].data, [value]);
    }
}

#[tokio::test]
#[ignore = "slow: waits for a call's timeout"]
async fn followers_that_allow_it_start_without_a_quorum_but_that_of_a_lock_never_does() {
    let mut cluster = Cluster::start(3).await;
    let shell = Shell { endpoints: cluster.endpoints() };
    shell.ok("create -p /a/b old").await;
    shell.ok("kv put key old").await;
    cluster.nodes[0].client().get("/a/b", ReadOptions::Linearizable).await.unwrap();
    cluster.nodes[1].kill9();
    cluster.nodes[2].kill9();

    let registry = Registry::at(&cluster.endpoints()).unwrap();
    timeout(WAIT_TIMEOUT, registry.client().wait_for_outage()).await.unwrap();
    let mut children = registry.follow_children("/a");
    let mut holder = registry.follow(ValueSource::Holder("/l".into())).allow_stale();
    let outcomes = tokio::join!(children.next(), holder.next());
    for error in [outcomes.0.unwrap_err(), outcomes.1.unwrap_err()] {
        assert!(!error.message().contains("consistency"), "{error}");
    }

    let mut children = children.allow_stale();
    assert_eq!(children.next().await.unwrap().len(), 1);
    assert!(children.is_stale());
    let sources = [ValueSource::Znode("/a/b".into()), ValueSource::key(KeyStore::Consul, "key")];
    let mut values = sources.map(|source| registry.follow(source).allow_stale());
    for value in &mut values {
        assert_eq!(value.next().await, Ok(Some(b"old".into())));
        assert!(value.is_stale());
    }

    cluster.nodes[1].spawn();
    cluster.nodes[2].spawn();
    cluster.wait_until_all_ready().await;
    shell.ok("set /a/b new").await;
    shell.ok("kv put key new").await;
    for value in &mut values {
        assert_eq!(timeout(WAIT_TIMEOUT, value.next()).await.unwrap(), Ok(Some(b"new".into())));
        assert!(!value.is_stale());
    }
}
