//! Shared metadata is stored once per revision. A thousand instances with a hundred interfaces that
//! register by application need about one copy of the metadata, not a thousand.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use roost_cluster::node::Node;
use roost_core::tree::Tree;
use roost_core::types::{Data, SessionId};

use super::TestApi;
use super::scale::{create, open_session};

const INSTANCES: usize = 1_000;
const INTERFACES: usize = 100;
const REVISION: &str = "8f3b1c";
const METHODS: &str =
    "create,cancel,refund,capture,authorize,findById,findByCustomer,listOpen,reconcile";

fn interface(n: usize) -> String {
    format!("com.example.payment.api.PaymentService{n:03}")
}

fn host(n: usize) -> String {
    format!("10.1.{}.{}", n / 250, n % 250)
}

/// Returns the metadata in which a Dubbo application describes all of its interfaces.
fn metadata(revision: &str) -> String {
    let describe = |n: usize| {
        let params =
            json!({"methods": METHODS, "timeout": "3000", "retries": "2", "side": "provider"});
        let description = json!({"name": interface(n), "protocol": "dubbo", "params": params});
        (interface(n), description)
    };
    let services: serde_json::Map<_, _> = (0..INTERFACES).map(describe).collect();
    json!({"app": "pay", "revision": revision, "services": services}).to_string()
}

/// Builds a tree in which each of `instances` registers every interface, with all of its
/// parameters.
fn by_interface(instances: usize) -> Tree {
    let mut tree = Tree::new();
    let sessions: Vec<SessionId> = (0..instances).map(|_| open_session(&mut tree)).collect();
    for interface in (0..INTERFACES).map(interface) {
        for (n, session) in sessions.iter().enumerate() {
            let url = format!(
                "dubbo%3A%2F%2F{}%3A20880%2F{interface}%3Fapplication%3Dpay%26interface%3D{interface}%26methods%3D{}%26\
                 timeout%3D3000%26retries%3D2%26side%3Dprovider",
                host(n),
                METHODS.replace(',', "%2C"),
            );
            create(&mut tree, *session, &format!("/dubbo/{interface}/providers/{url}"), "");
        }
    }
    tree
}

/// Builds a tree in which each instance registers once and refers to a revision, whose metadata is
/// stored once. Also returns the bytes that the instances themselves take, including their paths.
fn by_application() -> (Tree, usize) {
    let mut tree = Tree::new();
    let mut instance_bytes = 0;
    let sessions: Vec<SessionId> = (0..INSTANCES).map(|_| open_session(&mut tree)).collect();

    let metadata_path = format!("/dubbo/metadata/pay/{REVISION}");
    create(&mut tree, SessionId::NONE, &metadata_path, &metadata(REVISION));
    for interface in (0..INTERFACES).map(interface) {
        create(&mut tree, SessionId::NONE, &format!("/dubbo/mapping/{interface}"), "pay");
    }

    for (n, session) in sessions.iter().enumerate() {
        let payload = json!({"metadata": {"dubbo.metadata.revision": REVISION}});
        let data = json!({"address": host(n), "port": 20880, "payload": payload}).to_string();
        let path = format!("/services/pay/{}:20880", host(n));
        instance_bytes += path.len() + data.len();
        create(&mut tree, *session, &path, &data);
    }
    (tree, instance_bytes)
}

/// Returns how many more data bytes `tree` has than an empty tree.
fn added_bytes(tree: &Tree) -> usize {
    (tree.data_bytes() - Tree::new().data_bytes()) as usize
}

/// Asserts that `used` bytes exceed one copy of the metadata plus the instances' own bytes by at
/// most 30%.
fn assert_stored_once(used: usize, copy: usize, own: usize) {
    assert!(used >= copy + own, "{used} bytes are less than {copy} and {own}");
    assert!(10 * used <= 13 * (copy + own), "{used} bytes for {copy} of metadata and {own}");
}

#[test]
fn registering_by_application_stores_the_metadata_only_once() {
    let ((by_application, own), copy) = (by_application(), metadata(REVISION).len());
    // Registering by interface is slow, so test it with a fiftieth of the instances.
    let few = INSTANCES / 50;
    let by_interface = added_bytes(&by_interface(few));
    assert_stored_once(added_bytes(&by_application), copy, own);
    assert!(by_interface >= few * copy / 2, "{by_interface} bytes by interface");
    assert!(by_interface > 2 * added_bytes(&by_application), "{by_interface} bytes by interface");
}

#[tokio::test]
async fn every_interface_of_an_application_refers_to_the_same_metadata() {
    let api = TestApi::with_node(Node::with_tree(by_application().0).await);
    for service in [interface(0), interface(INTERFACES - 1), "pay".to_owned()] {
        let view = api.get(&format!("/v1/services/{service}")).await.json();
        let providers = view["providers"].as_array().unwrap();
        assert_eq!(providers.len(), INSTANCES, "{service}");
        let revisions: BTreeSet<_> = providers
            .iter()
            .map(|provider| provider["metadata_revision"].as_str().unwrap())
            .collect();
        assert_eq!(revisions, BTreeSet::from([REVISION]));
    }

    let body = api.get(&format!("/v1/services/pay/metadata/{REVISION}")).await.json();
    assert_eq!(body["path"], format!("/dubbo/metadata/pay/{REVISION}"));
    assert_eq!(body["data"], metadata(REVISION));
}

#[tokio::test]
async fn a_revision_stored_through_the_api_is_stored_only_once() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    let auth = [("roost-session", token.as_str())];
    let before = api.node.local().data_bytes();
    let used = || (api.node.local().data_bytes() - before) as usize;

    let put = async |revision: &str| {
        let uri = format!("PUT /v1/services/pay/metadata/{revision}");
        api.send(&uri, &[], metadata(revision)).await.status
    };
    let register = async |revision: &str| {
        let provider = |n: usize| {
            let host = host(n);
            json!({"service": "pay", "host": host, "port": 80, "metadata_revision": revision})
        };
        let providers_json: Vec<Value> = (0..INSTANCES).map(provider).collect();
        let body = json!({ "providers": providers_json }).to_string();
        assert_eq!(api.send("POST /v1/register", &auth, body).await.status, 200);
    };

    assert_eq!(put("r1").await, 201);
    register("r1").await;
    let tree = api.node.local();
    let instances = tree.descendants("/services/pay/providers");
    let bytes = |data: &Data| data.len();
    let own =
        instances.map(|(path, znode)| path.as_str().len() + znode.data().map_or(0, bytes)).sum();
    assert_stored_once(used(), metadata("r1").len(), own);

    // Every instance may store the same revision at startup, at no cost. The next release adds one
    // more copy.
    let after_first = used();
    for _ in 0..10 {
        assert_eq!(put("r1").await, 200);
    }
    assert_eq!(used(), after_first);

    assert_eq!(put("r2").await, 201);
    register("r2").await;
    let path = "/services/pay/metadata/r2".len();
    assert_eq!(used(), after_first + metadata("r2").len() + path);

    for revision in ["r1", "r2"] {
        let reply = api.get(&format!("/v1/services/pay/metadata/{revision}")).await.json();
        assert_eq!(reply["data"], metadata(revision));
    }
    let view = api.get("/v1/services/pay").await.json();
    let providers = view["providers"].as_array().unwrap();
    assert!(
        providers.iter().all(|provider| provider["metadata_revision"] == "r2"),
        "{}",
        providers[0]
    );
}
