//! Service reads at scale. The results must be correct, and the cost must depend only on what is
//! requested.
//!
//! Cost is measured in znode lookups. A request must cost the same as in a tree that contains
//! nothing but the requested service.

use std::ops::Range;

use serde_json::{Value, json};

use roost_cluster::node::Node;
use roost_core::limits::ENTRIES_EXAMINED_MAX;
use roost_core::registry;
use roost_core::tree::{Tree, looked_up};
use roost_core::types::{
    CreateMode, Data, Op, Outcome, Reply, SessionId, Txn, TxnTime, ZnodePath, Zxid,
};

use super::super::services::json::{ServiceDelta, service_body};
use super::TestApi;
use crate::services::discovery::delta::RecentChanges;
use crate::services::discovery::view::counts;
use crate::services::discovery::{Selection, ServiceView};

const SERVICES: usize = 500;
/// The number of providers per service.
const INSTANCES_PER_SERVICE: usize = 20;
/// One in this many services uses Dubbo's layout. The others use roost's own.
const DUBBO_EVERY: usize = 4;
const PAGE: usize = 100;

/// Applies `op` on behalf of `session`.
pub(super) fn apply(tree: &mut Tree, session: SessionId, op: Op) -> Reply {
    let origin = Default::default();
    let owner = None;
    let authority = Vec::new();
    let txn = Txn { origin, session, owner, authority, idempotency_key: None, op };
    match tree.apply(TxnTime::default(), &txn) {
        Outcome::Applied(applied) => applied.result.unwrap(),
        other => unreachable!("an untracked origin is always applied: {other:?}"),
    }
}

pub(super) fn open_session(tree: &mut Tree) -> SessionId {
    let op = Op::OpenSession { timeout_ms: 600_000, password: [0; 16], owner: None };
    match apply(tree, SessionId::NONE, op) {
        Reply::Session { session, .. } => session,
        other => unreachable!("{other:?}"),
    }
}

/// Creates a znode and its missing parents. It is ephemeral, unless `session` is `SessionId::NONE`.
pub(super) fn create(tree: &mut Tree, session: SessionId, path: &str, data: &str) {
    let path = ZnodePath::parse(path).unwrap();
    let mut missing: Vec<_> = path.self_and_ancestors().skip(1).collect();
    missing.retain(|ancestor| tree.get(ancestor).is_none());
    let folders = missing.iter().rev().map(|ancestor| ZnodePath::parse(ancestor).unwrap());
    for folder in folders.collect::<Vec<_>>() {
        create_one(tree, SessionId::NONE, &folder, None, CreateMode::Persistent);
    }

    let mode = if session.is_none() { CreateMode::Persistent } else { CreateMode::Ephemeral };
    create_one(tree, session, &path, Some(Data::new(data.as_bytes())), mode);
}

fn create_one(
    tree: &mut Tree,
    session: SessionId,
    path: &ZnodePath,
    data: Option<Data>,
    mode: CreateMode,
) {
    let parent = path.parent().unwrap();
    let name = path.name().to_owned();
    apply(tree, session, Op::Create { parent, name, data, acl: Vec::new(), mode });
}

fn name(service: usize) -> String {
    format!("service-{service:04}")
}

fn host(service: usize, instance: usize) -> String {
    format!("10.{}.{}.{instance}", service / 250, service % 250)
}

fn list(service: usize) -> String {
    let name = name(service);
    match service % DUBBO_EVERY {
        0 => format!("/dubbo/{name}/providers"),
        _ => format!("/services/{name}/providers"),
    }
}

/// Returns the path and data of an instance's registration.
fn entry(service: usize, instance: usize) -> (String, String) {
    let list = list(service);
    let host = host(service, instance);
    match service % DUBBO_EVERY {
        0 => (format!("{list}/dubbo%3A%2F%2F{host}%3A20880%2F{}", name(service)), String::new()),
        _ => (format!("{list}/i{instance:02}"), json!({"host": host, "port": 20880}).to_string()),
    }
}

/// Builds a tree with the given range of services.
fn build_tree(services: Range<usize>) -> Tree {
    let mut tree = Tree::new();
    let sessions: Vec<SessionId> =
        (0..INSTANCES_PER_SERVICE).map(|_| open_session(&mut tree)).collect();
    for service in services {
        for (instance, session) in sessions.iter().enumerate() {
            let (path, data) = entry(service, instance);
            create(&mut tree, *session, &path, &data);
        }
    }
    tree
}

fn selection_for(service: usize) -> Selection {
    Selection { service: name(service), ..Selection::default() }
}

#[tokio::test]
#[ignore = "slow: registers very many instances"]
async fn one_request_finds_an_instance_among_very_many() {
    // Create more instances than a filtered request examines.
    let services = ENTRIES_EXAMINED_MAX / INSTANCES_PER_SERVICE + 2;
    let api = TestApi::with_node(Node::with_tree(build_tree(0..services)).await);

    let host = host(services - 1, INSTANCES_PER_SERVICE - 1);
    let found = api.get(&format!("/v1/search?text={host}")).await.json();
    assert_eq!((hosts(&found["instances"]), &found["next"]), (vec![&*host], &Value::Null));
}

/// Returns a service's full body and its delta since `since`, each with its cost.
fn read_with_cost(tree: &Tree, service: usize, since: Zxid) -> ((Value, u64), (Value, u64)) {
    let whole = looked_up::during(|| {
        let view = ServiceView::new(tree, &[], selection_for(service)).unwrap();
        serde_json::to_value(service_body(&view, false, tree.zxid().0)).unwrap()
    });
    let delta = looked_up::during(|| {
        let view = ServiceView::new(tree, &[], selection_for(service)).unwrap();
        let past = RecentChanges { changes: Vec::new(), is_complete: false };
        let delta = ServiceDelta::new(&view, Some(since), Some(&past), tree.zxid());
        serde_json::to_value(delta).unwrap()
    });
    (whole, delta)
}

/// Computes the checksum of a service's registrations, as `docs/guides/SERVICES.md` describes.
fn checksum_of(view: &Value) -> String {
    let signs = view["providers"].as_array().unwrap().iter().map(|instance| {
        let number = |field: &str| instance[field].as_u64().unwrap();
        registry::entry_checksum(
            instance["id"].as_str().unwrap(),
            number("incarnation"),
            number("modified"),
        )
    });
    format!("{:016x}", signs.fold(0, u64::wrapping_add))
}

fn hosts(list: &Value) -> Vec<&str> {
    let mut hosts: Vec<_> = list
        .as_array()
        .unwrap()
        .iter()
        .map(|instance| instance["host"].as_str().unwrap())
        .collect();
    hosts.sort_unstable();
    hosts
}

#[tokio::test]
async fn reads_are_correct_and_their_cost_is_independent_of_other_services() {
    let tree = build_tree(0..SERVICES);
    assert_eq!(tree.ephemeral_count(), (SERVICES * INSTANCES_PER_SERVICE) as u64);
    assert_eq!(tree.services(), &tree.scan_services());

    let last = tree.zxid();
    for service in [0, 1, 250, 251, SERVICES - 2, SERVICES - 1] {
        let ((whole, cost), (delta, delta_cost)) = read_with_cost(&tree, service, last);
        let mut expected: Vec<String> =
            (0..INSTANCES_PER_SERVICE).map(|instance| host(service, instance)).collect();
        expected.sort();
        assert_eq!(hosts(&whole["providers"]), expected, "{service}");
        assert_eq!((&whole["unparsable"], &whole["conflicts"]), (&json!([]), &json!([])));
        let providers = whole["providers"].as_array().unwrap().iter();
        let newest = providers.map(|item| item["modified"].as_u64().unwrap()).max();
        assert_eq!(
            (whole["revision"].as_u64(), &whole["sign"]),
            (newest, &json!(checksum_of(&whole)))
        );
        assert_eq!((&delta["upsert"], &delta["remove"]), (&json!([]), &json!([])), "{service}");
        assert_eq!(delta["sign"], whole["sign"]);

        let alone = build_tree(service..service + 1);
        let ((_, alone_cost), (_, alone_delta)) = read_with_cost(&alone, service, alone.zxid());
        assert_eq!(
            (cost, delta_cost),
            (alone_cost, alone_delta),
            "{service}: no other service is examined"
        );
        assert!(cost < 10 * INSTANCES_PER_SERVICE as u64, "{cost} lookups");
    }

    // A page of services with their counts costs only as much as those services do.
    let cost_of = |tree: &Tree, after: &str| {
        looked_up::during(|| {
            let named = tree.services().named("", "", after).take(100);
            let name = |name: &str| Selection { service: name.to_owned(), ..Selection::default() };
            named.map(|(service, _)| counts(tree, &[], &name(service)).instances).sum::<usize>()
        })
    };
    let some = build_tree(251..351);
    let page = cost_of(&tree, &name(250));
    assert_eq!(page, cost_of(&some, ""));
    assert_eq!(page.0, 100 * INSTANCES_PER_SERVICE);

    // Check the same through the API, page by page.
    let api = TestApi::with_node(Node::with_tree(tree).await);
    let mut names = Vec::new();
    let mut after = String::new();
    loop {
        let page = api.get(&format!("/v1/services?limit={PAGE}&after={after}")).await.json();
        let services = page["services"].as_array().unwrap();
        assert!(services.len() <= PAGE);
        for item in services {
            assert_eq!(
                (&item["providers"], &item["consumers"]),
                (&json!(INSTANCES_PER_SERVICE), &json!(0)),
                "{item}"
            );
            names.push(item["name"].as_str().unwrap().to_owned());
        }
        match page["next"].as_str() {
            Some(next) => after = next.to_owned(),
            None => break,
        }
    }
    assert_eq!(names, (0..SERVICES).map(name).collect::<Vec<_>>());
    let some = api.get("/v1/services?prefix=service-04&limit=10000").await.json();
    assert_eq!(some["services"].as_array().unwrap().len(), 100);

    // A change to one service does not affect the versions of the others.
    let versions = async || {
        let body = json!({"services": names[100..200]}).to_string();
        api.post("/v1/versions", body).await.json()["versions"].clone()
    };
    let before = versions().await;
    let changed = 101;

    let since = api.get("/v1/version").await.json()["zxid"].as_u64().unwrap();
    let instance_uri = |instance: usize| format!("/v1/znodes{}", entry(changed, instance).0);
    let moved = json!({"host": "10.99.0.1", "port": 20880}).to_string();
    assert_eq!(api.send(&format!("PUT {}", instance_uri(3)), &[], moved.clone()).await.status, 200);
    assert_eq!(api.send(&format!("DELETE {}", instance_uri(7)), &[], "").await.status, 200);
    assert_eq!(
        api.post(&instance_uri(INSTANCES_PER_SERVICE), moved.replace("99.0.1", "99.0.2"))
            .await
            .status,
        201
    );

    let uri = format!("/v1/services/{}", name(changed));
    let delta = api.get(&format!("{uri}?since={since}")).await.json();
    assert_eq!(hosts(&delta["upsert"]), ["10.99.0.1", "10.99.0.2"]);
    assert_eq!(delta["remove"], json!([entry(changed, 7).0]));
    let whole = api.get(&uri).await.json();
    assert_eq!(whole["providers"].as_array().unwrap().len(), INSTANCES_PER_SERVICE);
    assert_eq!((&delta["full"], &delta["sign"]), (&json!(false), &json!(checksum_of(&whole))));

    let after = versions().await;
    let versions = |value: &Value| value.as_object().unwrap().clone();
    let before = versions(&before);
    let after = versions(&after);
    let differing: Vec<_> = after.iter().filter(|(name, now)| before[*name] != **now).collect();
    assert_eq!(differing.len(), 1, "{differing:?}");
    assert_eq!((differing[0].0, &differing[0].1["sign"]), (&name(changed), &whole["sign"]));
}
