//! Tests how services appear to Curator consumers, over a real connection.

use roost::jute::{Create, EventType, OpResult, Ops, Request, Response, WriteOp};
use roost::node::Request as NodeRequest;
use roost::types::{Feature, Op, SessionId, ZnodePath};

use crate::client::{
    Client, add_watch, children, cluster, cluster_with, create, data as read, delete, exists, get,
    set, stat,
};
use crate::harness::{Setup, until};

const PROVIDER: &str = r#"{"host":"10.0.0.5","port":80}"#;
/// Allows only subscribers from 10.0.0.0/8, which excludes the test's client.
const SUBSCRIBERS: &str = r#"{"set_by":"a test","reason":"only the shop","pattern":"/services/*/providers/**",
    "allow":[{"what":"subscribe","who":["10.0.0.0/8"]}]}"#;
const EPHEMERAL: i32 = 1;
const RECURSIVE: i32 = 1;
const NO_NODE: i32 = -101;
const NO_AUTH: i32 = -102;

fn write(path: &str, data: &str, flags: i32) -> Request {
    Request::Write(WriteOp::Create(Create::open(path, data.as_bytes(), flags)))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_provider_in_roosts_layout_appears_as_a_curator_instance() {
    let (cluster, servers) = cluster(1).await;
    let node = cluster.node(1);
    until("the Curator view is enabled", || node.local().has(Feature::CuratorView).then_some(()))
        .await;

    let mut provider = Client::new(servers[0]).await;
    let mut consumer = Client::new(servers[0]).await;
    provider.call(create("/services", 0)).await.unwrap();
    provider.call(create("/services/web", 0)).await.unwrap();
    // Curator's caches add this watch before they read.
    consumer.call(add_watch("/services/web", RECURSIVE)).await.unwrap();
    provider.call(create("/services/web/providers", 0)).await.unwrap();
    provider.call(write("/services/web/providers/a", PROVIDER, EPHEMERAL)).await.unwrap();

    let (_, kind, path) = consumer.event().await;
    assert_eq!((kind, path.as_str()), (EventType::NodeCreated, "/services/web/a"));
    let names = |found: Result<Response, i32>| match found {
        Ok(Response::Names(names)) => names,
        other => panic!("names were expected: {other:?}"),
    };

    assert_eq!(names(consumer.call(children("/services/web", true)).await), ["a"]);
    assert_eq!(names(consumer.call(children("/services/web/a", false)).await), [""; 0]);
    let (text, found) = read(consumer.call(get("/services/web/a", true)).await);
    assert!(text.contains(r#""address":"10.0.0.5""#), "{text}");
    assert_eq!(found, stat(consumer.call(exists("/services/web/a", false)).await));
    assert_eq!(names(consumer.call(children("/services/web/providers", false)).await), ["a"]);
    assert_eq!(consumer.call(delete("/services/web/a")).await, Err(NO_AUTH));

    provider.call(delete("/services/web/providers/a")).await.unwrap();
    let events = [consumer.event().await, consumer.event().await];
    let events = events.map(|(_, kind, path)| (kind, path));
    assert_eq!(events[0], (EventType::NodeDeleted, "/services/web/a".to_owned()));
    assert_eq!(events[1], (EventType::NodeChildrenChanged, "/services/web".to_owned()));

    provider.call(delete("/services/web")).await.unwrap();
    assert!(node.local().get("/services/web").is_none(), "it is removed with its empty directory");

    // Delete the znodes in one multi, like zkCli's `deleteall`.
    for path in ["/services/web", "/services/web/providers"] {
        provider.call(create(path, 0)).await.unwrap();
    }
    let ops = ["/services/web", "/services"].map(|path| match delete(path) {
        Request::Write(op) => op,
        other => unreachable!("{other:?}"),
    });
    let Ok(Response::Results(Ops(results))) = provider.call(Request::Multi(Ops(ops.into()))).await
    else {
        panic!("expected multi results")
    };
    assert_eq!(results, [OpResult::Deleted, OpResult::Deleted]);
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_that_use_curator_count_as_subscribers_and_policies_apply_to_them() {
    let (cluster, servers) = cluster(1).await;
    let node = cluster.node(1);
    until("the Curator view is enabled", || node.local().has(Feature::CuratorView).then_some(()))
        .await;
    let mut client = Client::new(servers[0]).await;
    for path in ["/services", "/services/web", "/services/web/providers"] {
        client.call(create(path, 0)).await.unwrap();
    }

    client.call(children("/services/web", true)).await.unwrap();
    let providers = ZnodePath::parse("/services/web/providers").unwrap();
    let subscribers = node.watching().child_subscribers(&providers).await.all;
    let sessions: Vec<_> = subscribers.iter().map(|subscriber| subscriber.session).collect();
    assert_eq!(sessions, [Some(client.session)]);

    for path in ["/roost", "/roost/policies", "/roost/policies/admission"] {
        client.call(create(path, 0)).await.unwrap();
    }
    client.call(write("/roost/policies/admission/shop", SUBSCRIBERS, 0)).await.unwrap();
    assert_eq!(client.call(children("/services/web", true)).await, Err(NO_AUTH));
    client.call(children("/services/web", false)).await.unwrap();
}

/// Returns the types of the events that `client` has received since the last call.
async fn received(client: &mut Client) -> Vec<EventType> {
    // A response always follows all earlier events, so this flushes them.
    client.call(exists("/", false)).await.unwrap();
    client.events.drain(..).map(|(_, kind, _)| kind).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_instance_is_deleted_once_for_all_sessions_but_its_owner() {
    use EventType::{NodeCreated, NodeDataChanged, NodeDeleted};
    const PATH: &str = "/services/web/providers/a";

    // The leader would revive the instance, because its owner keeps sending requests.
    let setup = Setup { ignores_health: true, ..Setup::default() };
    let (cluster, servers) = cluster_with(1, setup).await;
    let node = cluster.node(1);
    until("the feature is enabled", || node.local().has(Feature::HiddenKeys).then_some(())).await;

    let mut owner = Client::new(servers[0]).await;
    for path in ["/services", "/services/web", "/services/web/providers"] {
        owner.call(create(path, 0)).await.unwrap();
    }
    let session = owner.session;
    let set_dead = async |dead| {
        let tree = node.local();
        let czxid = tree.get(PATH).unwrap().stat().czxid;
        let connection = tree.session(session).unwrap().owner();
        let instances = vec![(ZnodePath::parse(PATH).unwrap(), czxid, connection)];

        let op = Op::SetDead { instances, dead, term: node.leadership().term };
        node.submit(NodeRequest::new(SessionId::NONE, Vec::new(), op)).await.unwrap();
    };

    let mut cache = Client::new(servers[0]).await;
    let mut reader = Client::new(servers[0]).await;
    owner.call(write(PATH, PROVIDER, EPHEMERAL)).await.unwrap();
    cache.call(add_watch("/services/web/providers", RECURSIVE)).await.unwrap();
    reader.call(get(PATH, true)).await.unwrap();
    owner.call(get(PATH, true)).await.unwrap();

    set_dead(true).await;
    assert_eq!(received(&mut cache).await, [NodeDeleted]);
    assert_eq!(received(&mut reader).await, [NodeDeleted]);
    assert_eq!(reader.call(exists(PATH, true)).await, Err(NO_NODE));
    assert_eq!(received(&mut owner).await, []);

    // While the instance is hidden, only its owner is notified of changes.
    owner.call(set(PATH, PROVIDER)).await.unwrap();
    assert_eq!(received(&mut owner).await, [NodeDataChanged]);

    set_dead(false).await;
    assert_eq!(received(&mut cache).await, [NodeCreated]);
    assert_eq!(received(&mut reader).await, [NodeCreated]);

    // The real deletion is not reported a second time, and does not consume a watch for the
    // creation.
    set_dead(true).await;
    assert_eq!(reader.call(exists(PATH, true)).await, Err(NO_NODE));
    owner.call(delete(PATH)).await.unwrap();
    owner.call(write(PATH, PROVIDER, EPHEMERAL)).await.unwrap();
    assert_eq!(received(&mut cache).await, [NodeDeleted, NodeCreated]);
    assert_eq!(received(&mut reader).await, [NodeCreated]);
}
