//! Tests how much a client may store with only the `follow` permission.

use futures::future::join_all;

use roost_cluster::node::Node;
use roost_cluster::node::testing::path;
use roost_core::access::{GRANTS, USER_SCHEME};
use roost_core::identity::superuser;
use roost_core::types::{AclId, CreateMode, Data, Op, Reply, SessionId, Txn};

use crate::http_server::testing::permissions::{STRANGER, start_node_with_users};

struct Client {
    node: Node,
    identity: AclId,
    session: SessionId,
}

impl Client {
    async fn connect(node: &Node, identity: AclId) -> Client {
        let open = Op::OpenSession { timeout_ms: 600_000, password: [0; 16], owner: None };
        let Reply::Session { session, .. } = node.submit_ok(SessionId::NONE, open).await else {
            panic!("expected a session")
        };
        Client { node: node.clone(), identity, session }
    }

    /// Returns whether `op` succeeds.
    async fn submit(&self, op: Op) -> bool {
        let request = Txn::new(self.session, vec![self.identity.clone()], op);
        self.node.submit(request).await.is_ok_and(|response| response.result.is_ok())
    }

    /// Creates a znode with its parents, and returns whether that succeeds.
    async fn create(&self, at: &str, data: &str, mode: CreateMode) -> bool {
        let ops = self.node.local().create_ops(&path(at), Some(Data::new(data.as_bytes())), mode);
        self.submit(Op::Multi(ops)).await
    }

    async fn create_folder(&self, at: &str) -> bool {
        self.create(at, "", CreateMode::Persistent).await
    }
}

#[tokio::test]
async fn the_folders_of_a_consumer_leave_half_of_a_quota_to_the_providers() {
    let (node, _) = start_node_with_users().await;
    let admin = Client::connect(&node, superuser()).await;
    let grant = r#"{"may":"follow","pattern":"service:named","to":["user:stranger"]}"#;
    for (at, data) in [
        ("/dubbo", ""),
        ("/zookeeper/quota/dubbo/zookeeper_limits", "count=-1,bytes=-1=;countHardLimit=100"),
        ("/zookeeper/quota/dubbo/zookeeper_stats", ""),
        (&format!("{GRANTS}/named"), grant),
    ] {
        assert!(admin.create(at, data, CreateMode::Persistent).await, "{at}");
    }

    // Concurrent requests must not all count on the same free space.
    let consumer = Client::connect(&node, AclId::new(USER_SCHEME, "follow")).await;
    let folders: Vec<String> = (0..100).map(|number| format!("/dubbo/made-up-{number}")).collect();
    join_all(folders.iter().map(|folder| consumer.create_folder(folder))).await;
    for folder in &folders {
        consumer.create_folder(folder).await;
    }
    assert_eq!(node.local().quota(&path("/dubbo")).unwrap().znodes, 50);

    let owner = Client::connect(&node, AclId::new(USER_SCHEME, "register")).await;
    let provider = "/dubbo/web/providers/dubbo%3A%2F%2F10.0.0.1%3A80%2Fweb";
    assert!(owner.create(provider, "", CreateMode::Ephemeral).await);

    // A service that has instances, or that a grant names, still gets its folders.
    assert!(consumer.create_folder("/dubbo/web/routers").await);
    let named = Client::connect(&node, AclId::new(USER_SCHEME, STRANGER)).await;
    assert!(named.create_folder("/dubbo/named/routers").await);
}

#[tokio::test]
async fn the_entries_of_a_consumer_are_small_and_few() {
    let (node, _) = start_node_with_users().await;
    let consumer = Client::connect(&node, AclId::new(USER_SCHEME, "follow")).await;
    let entry = |number: u32| format!("/services/web/consumers/{number}");
    let huge = "x".repeat(500_000);

    assert!(!consumer.create(&entry(0), &huge, CreateMode::Ephemeral).await);

    for number in 0..20 {
        consumer.create(&entry(number), &huge[..10_000], CreateMode::Ephemeral).await;
    }
    assert_eq!(node.local().ephemerals(consumer.session).count(), 6);

    for (bytes, is_allowed) in [(10_001, true), (huge.len(), false)] {
        let data = Some(Data::new(&huge.as_bytes()[..bytes]));
        let update = Op::SetData { path: path(&entry(0)), data, version: None };
        assert_eq!(consumer.submit(update).await, is_allowed);
    }

    let owner = Client::connect(&node, AclId::new(USER_SCHEME, "register")).await;
    assert!(owner.create(&entry(99), &huge, CreateMode::Ephemeral).await);
}
