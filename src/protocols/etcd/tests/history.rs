//! Tests that ranges, events and resumed watches all describe the same history, including when keys
//! are hidden.

use std::collections::BTreeMap;

use axum::Router;
use bytes::Bytes;
use prost::Message;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::json;

use roost_cluster::node::{DrainRequest, Node, find_drain, on_behalf};
use roost_core::limits::{DELETED_KEYS_BYTES_MAX, WATCH_HISTORY_BYTES_MAX};
use roost_core::types::{Data, KeyRange, KeyRequest, KeyTxn, Op, SessionId, Txn, ZnodePath};

use super::super::events::{DELETE, PUT};
use super::super::messages::{Event, KeyValue, RangeRequest, RangeResponse};
use super::resume::overflow_history;
use super::{CLIENT, Watcher, base64, post_ok, put, router_for};
use crate::http_server::grpc::Parts;
use crate::http_server::testing::{TestResponse, send};

const KEYS: [&str; 2] = ["service/shop/", "service/shop0"];
const SERVICE: [&str; 2] = ["roost/shop/", "roost/shop0"];
const LEASE: i64 = 5;

type Contents = BTreeMap<Bytes, KeyValue>;

async fn register(router: &Router, key: &str, port: u16) {
    let value = format!(r#"{{"Op":0,"Addr":"10.0.0.7:{port}","Metadata":null}}"#);
    let put = json!({"key": base64(key), "value": base64(&value), "lease": LEASE});
    post_ok(router, "kv/put", put).await;
}

async fn delete(router: &Router, key: &str) {
    post_ok(router, "kv/deleterange", json!({"key": base64(key)})).await;
}

/// Starts a drain of the instance at `key`, or ends the drain if it has one. Does nothing if the
/// instance does not exist.
pub(super) async fn toggle_drain(node: &Node, key: &str) {
    let path = ZnodePath::from_key(key.as_bytes()).unwrap();
    let tree = node.local();
    if tree.get(path.as_str()).is_none() {
        return;
    }

    if let Some((record_path, _)) = find_drain(&tree, &path) {
        let end = Op::Delete { path: record_path, version: None };
        node.submit(Txn::new(SessionId::NONE, vec![on_behalf()], end)).await.unwrap();
        return;
    }

    let leaving = DrainRequest {
        path,
        session: SessionId::NONE,
        authority: vec![on_behalf()],
        deadline_ms: 600_000,
        set_by: "ann".to_owned(),
        reason: "a restart".to_owned(),
    };
    node.instances().drain(&leaving).await.unwrap().unwrap();
}

/// Reads `range` at `revision`, or at the current revision if that is 0. Also returns the current
/// revision.
async fn read(router: &Router, range: [&'static str; 2], revision: i64) -> (Contents, i64) {
    let [key, range_end] = range.map(Bytes::from);
    let request = RangeRequest { key, range_end, revision, ..Default::default() };
    let body = Parts::from(Bytes::from(request.encode_to_vec())).into_chunks().concat();
    let headers = [("content-type", "application/grpc")];
    let response = send(router, CLIENT, "POST /etcdserverpb.KV/Range", &headers, body).await;

    // Skip the gRPC frame header: a flag and a length.
    let response = RangeResponse::decode(&TestResponse::read(response).await.body[5..]).unwrap();
    let contents = response.kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
    (contents, response.header.unwrap().revision)
}

/// Returns the events of a watch from `start` up to the current revision.
async fn events_since(
    router: &Router,
    range: [&'static str; 2],
    start: i64,
    prev_kv: bool,
) -> Vec<Event> {
    let mut watcher = Watcher::new(router).await;
    assert!(watcher.watch_range(range, start, prev_kv).await.created);

    let mut events = Vec::new();
    let mut response = watcher.request_progress().await;
    while response.watch_id != -1 {
        assert!(!response.canceled, "from {start}: {response:?}");
        events.extend(response.events);
        response = watcher.next().await;
    }
    events
}

/// Applies `event` to `contents`, and returns the key's previous value.
fn apply(contents: &mut Contents, event: &Event) -> Option<KeyValue> {
    let kv = event.kv.clone().unwrap();
    if event.r#type == DELETE {
        contents.remove(&kv.key)
    } else {
        contents.insert(kv.key.clone(), kv)
    }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().unwrap().mod_revision
}

/// Registers, drains and deletes instances at random. Returns the revision, the keys and the
/// service as they were before each step.
async fn change_instances(node: &Node, router: &Router) -> Vec<(i64, Contents, Contents)> {
    post_ok(router, "lease/grant", json!({"TTL": 600, "ID": LEASE})).await;
    let mut rng = StdRng::seed_from_u64(1);

    let mut states = Vec::new();
    for step in 0..60 {
        let (keys, revision) = read(router, KEYS, 0).await;
        states.push((revision, keys, read(router, SERVICE, 0).await.0));

        let key = format!("service/shop/{}", rng.random_range(0..3));
        match rng.random_range(0..5) {
            0 => delete(router, &key).await,
            1 | 2 => toggle_drain(node, &key).await,
            _ => register(router, &key, 1_000 + step).await,
        }
    }
    states
}

#[tokio::test]
async fn events_and_ranges_agree_at_every_revision() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    let states = change_instances(&node, &router).await;
    let events = events_since(&router, KEYS, states[0].0 + 1, true).await;
    assert!(events.len() > 20, "{events:?}");

    let mut contents = Contents::new();
    for event in &events {
        let previous = apply(&mut contents, event);
        assert_eq!(event.prev_kv, previous);

        let kv = event.kv.as_ref().unwrap();
        match previous {
            Some(previous) if event.r#type == PUT => {
                assert_eq!(kv.create_revision, previous.create_revision);
                assert_eq!(kv.version, previous.version + 1);
            }
            Some(_) => {}
            None => assert_eq!(
                (event.r#type, kv.version, kv.create_revision),
                (PUT, 1, kv.mod_revision)
            ),
        }
        assert_eq!(read(&router, KEYS, kv.mod_revision).await.0, contents);
    }

    for (revision, keys, _) in states {
        assert_eq!(read(&router, KEYS, revision).await.0, keys);
        let later: Vec<Event> =
            events.iter().filter(|event| revision_of(event) > revision).cloned().collect();
        assert_eq!(events_since(&router, KEYS, revision + 1, true).await, later);
    }
}

#[tokio::test]
async fn a_watch_reaches_the_current_state_from_every_revision_beyond_the_history() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    let states = change_instances(&node, &router).await;

    // From here on, the node retains none of the history above.
    overflow_history(&node, "other").await;
    toggle_drain(&node, "service/shop/0").await;
    register(&router, "service/shop/1", 80).await;

    for (revision, keys, service) in states {
        for (range, mut contents) in [(KEYS, keys), (SERVICE, service)] {
            let events = events_since(&router, range, revision + 1, false).await;
            assert!(events.is_sorted_by_key(revision_of));
            for event in &events {
                assert!(revision_of(event) > revision);
                apply(&mut contents, event);
            }

            let values = |contents: Contents| -> Vec<_> {
                contents.into_values().map(|kv| (kv.key, kv.value)).collect()
            };
            let (current, _) = read(&router, range, 0).await;
            assert_eq!(values(contents), values(current), "{range:?} from {revision}");
        }
    }
}

/// Registers and deletes enough instances of another service to evict all earlier deletions.
async fn evict_deletions(node: &Node) {
    const KEY_BYTES: usize = 3_500;
    const BATCH: usize = 100;

    let value = Data::new(br#"{"Op":0,"Addr":"10.0.0.8:80","Metadata":null}"#);
    let all = KeyRange { key: Data::new(b"busy/"), end: Data::new(b"busy0") };
    for batch in 0..=DELETED_KEYS_BYTES_MAX.max(WATCH_HISTORY_BYTES_MAX) / (KEY_BYTES * BATCH) {
        let puts = (batch * BATCH..(batch + 1) * BATCH).map(|number| KeyRequest::Put {
            key: Data::new(format!("busy/{number:0KEY_BYTES$}").as_bytes()),
            value: Some(value.clone()),
            lease: Some(SessionId::NONE),
            wants_former: false,
        });
        let puts = KeyTxn { conditions: Vec::new(), then: puts.collect(), otherwise: Vec::new() };
        node.submit_ok(SessionId::NONE, Op::Keys(puts)).await;

        let delete = KeyRequest::Delete { range: all.clone(), wants_former: false };
        node.submit_ok(SessionId::NONE, Op::Keys(KeyTxn::from_request(delete))).await;
    }
}

#[tokio::test]
#[ignore = "slow: deletes keys until the history of deletions overflows"]
async fn an_idle_watch_stays_resumable_after_a_drained_instance_is_forgotten() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    post_ok(&router, "lease/grant", json!({"TTL": 600, "ID": LEASE})).await;
    register(&router, "service/shop/1", 81).await;
    register(&router, "service/shop/2", 82).await;

    let mut watchers = Vec::new();
    for range in [KEYS, SERVICE] {
        let mut watcher = Watcher::new(&router).await;
        assert!(watcher.watch_range(range, 0, false).await.created);
        watchers.push((range, watcher));
    }

    toggle_drain(&node, "service/shop/2").await;
    for (_, watcher) in &mut watchers {
        assert_eq!(watcher.next().await.events[0].r#type, DELETE);
    }

    // The clients are not notified of this deletion, so their revision stays behind it.
    delete(&router, "service/shop/2").await;
    for (_, watcher) in &mut watchers {
        let response = tokio::select! {
            biased;
            response = watcher.next() => Some(response),
            _ = put(&router, "other", "") => None,
        };
        assert_eq!(response, None);
    }
    evict_deletions(&node).await;
    node.advance_time(61_000).await;

    for (range, mut watcher) in watchers {
        let position = revision_of(&watcher.next().await.events[0]);
        assert_eq!(events_since(&router, range, position + 1, false).await, []);
    }
}
