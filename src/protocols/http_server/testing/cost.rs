//! Checks that the cost of a request follows its own input and result, not the size of the state.
//!
//! Each request runs beside a state that it has nothing to do with, and beside one that is ten
//! times as large. Cost is measured in znode lookups, on a paused clock.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::HttpBody;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;

use roost_cluster::node::Node;
use roost_cluster::node::testing::{apply, put};
use roost_core::tree::{Tree, looked_up};
use roost_core::types::{Op, Reply, SessionId, ZnodePath};

use super::audited::rows_of;
use super::{TestResponse, send};

/// The number of services, sessions, znodes and keys of each store in the two states.
const SIZES: [usize; 2] = [30, 300];
/// How many more lookups a request may make in the larger state. A scan makes at least 270 more.
const EXTRA_LOOKUPS_MAX: u64 = 100;
/// A longer response may take one more lookup for each this many bytes.
const BYTES_PER_LOOKUP: u64 = 4;

/// The requests of one client, each as its method, URI and body, separated by spaces.
pub(crate) struct RequestList {
    pub(crate) requests: Vec<String>,
    pub(crate) session_token: Option<String>,
}

struct RequestCost {
    request: String,
    lookups: u64,
    response_bytes: u64,
}

fn unrelated_state(size: usize) -> Tree {
    let mut tree = Tree::new().with_all_features();
    for number in 0..size {
        let open = Op::OpenSession { timeout_ms: 600_000, password: [0; 16], owner: None };
        let Reply::Session { session, .. } = apply(&mut tree, SessionId::NONE, open) else {
            unreachable!("a session was requested")
        };

        let host = format!("10.1.{}.{}", number / 250, number % 250);
        let instance = json!({ "host": host, "port": 80 }).to_string();
        put(&mut tree, session, &format!("/services/other-{number}/providers/1"), &instance);

        let key = format!("other/{number}");
        let paths = [
            ZnodePath::parse(&format!("/{key}")),
            ZnodePath::from_key(key.as_bytes()),
            ZnodePath::from_consul_key(&key),
        ];
        for path in paths {
            put(&mut tree, SessionId::NONE, path.unwrap().as_str(), "1");
        }
    }
    tree
}

/// Records the cost of one client's requests.
#[derive(Default)]
pub(crate) struct CostMeter(Vec<RequestCost>);

impl CostMeter {
    /// Measures `send`, which makes `request` and returns the length of the response.
    pub(crate) async fn measure(&mut self, request: String, send: impl Future<Output = usize>) {
        // Let the node finish the work that the previous request has caused. The clock is paused.
        tokio::time::sleep(Duration::from_millis(1)).await;

        let before = looked_up::total();
        let response_bytes = send.await as u64;
        self.0.push(RequestCost { request, lookups: looked_up::total() - before, response_bytes });
    }
}

/// Sends an HTTP `request`, and returns the length of the response, or 0 for a stream.
async fn send_request(router: &Router, request: &str, session_token: Option<&str>) -> usize {
    let (method, rest) = request.split_once(' ').unwrap();
    let (uri, body) = rest.split_once(' ').unwrap_or((rest, ""));
    let headers = Vec::from_iter(session_token.map(|token| ("roost-session", token)));

    let request_line = format!("{method} {uri}");
    let response = send(router, "10.0.0.7", &request_line, &headers, body.to_owned()).await;
    match response.body().size_hint().exact() {
        Some(_) => TestResponse::read(response).await.body.len(),
        None => 0,
    }
}

/// Checks the requests that `list` returns for a client with the given name. `scanning` has the
/// beginnings of those that have to read the whole state.
pub(crate) fn check_cost(
    router: impl Fn(&Node) -> Router,
    list: impl AsyncFn(&Router, &str) -> RequestList,
    scanning: &[&str],
) {
    let run = async |router: &Router, name: &str, meter: &mut CostMeter| {
        let RequestList { requests, session_token } = list(router, name).await;
        for request in requests {
            let send = send_request(router, &request, session_token.as_deref());
            meter.measure(request.clone(), send).await;
        }
    };
    check_cost_with(router, run, scanning);
}

/// Like [`check_cost`], for any protocol. `start` creates its server, and `run` measures the
/// requests of the client with the given name.
pub(crate) fn check_cost_with<Server>(
    start: impl Fn(&Node) -> Server,
    run: impl AsyncFn(&Server, &str, &mut CostMeter),
    scanning: &[&str],
) {
    let measure_all = async |size: usize| {
        let commit_time = Arc::new(Duration::default);
        let node = Node::with_commit_time(unrelated_state(size), None, commit_time).await;
        let server = start(&node);

        // The first client makes the node build its indexes, and a periodic task can coincide with
        // any request. The lowest cost is therefore that of the request itself.
        let mut lowest: Vec<RequestCost> = Vec::new();
        for name in ["first", "second", "third", "fourth"] {
            let mut meter = CostMeter::default();
            run(&server, name, &mut meter).await;
            for (index, cost) in meter.0.into_iter().enumerate() {
                match lowest.get_mut(index) {
                    Some(known) if known.lookups <= cost.lookups => {}
                    Some(known) => *known = cost,
                    None => lowest.push(cost),
                }
            }
        }

        node.stop().await;
        lowest
    };

    let [small, large] = SIZES.map(|size| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().start_paused(true).on_thread_start(looked_up::share());
        runtime.build().unwrap().block_on(Box::pin(measure_all(size)))
    });
    assert!(small.iter().any(|cost| cost.lookups > 0), "nothing was measured");

    let mut failures = Vec::new();
    for (small, large) in small.iter().zip(&large) {
        let extra_bytes = large.response_bytes.saturating_sub(small.response_bytes);
        let allowed = small.lookups + EXTRA_LOOKUPS_MAX + extra_bytes / BYTES_PER_LOOKUP;
        let may_scan = scanning.iter().any(|start| large.request.starts_with(start));
        if large.lookups > allowed && !may_scan {
            let RequestCost { request, lookups, .. } = large;
            failures.push(format!("{request}: {lookups} lookups, up from {}", small.lookups));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

/// Checks a compatibility API. Its operations are taken from `permissions.txt`, which other tests
/// keep complete.
pub(crate) fn check_cost_of_api(api: &str, router: impl Fn(&Node) -> Router, scanning: &[&str]) {
    let list = async |_: &Router, name: &str| {
        let encoded_name = BASE64_STANDARD.encode(name);
        let rows = rows_of(include_str!("permissions.txt"), api).into_iter();
        let requests =
            rows.map(|(_, row)| row.replace("NAME", name).replace("CODE", &encoded_name));
        RequestList { requests: requests.collect(), session_token: None }
    };
    check_cost(router, list, scanning);
}
