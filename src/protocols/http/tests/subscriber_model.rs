//! A seeded property test: after any operation, including those of operators, every subscriber's
//! list equals a fresh read, or the subscriber knows that it is stale.
//!
//! The subscribers read late, disconnect and resume at random. `ROOST_SEED` reproduces a run.

use std::collections::BTreeMap;

use axum::body::BodyDataStream;
use futures::StreamExt;
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};

use roost_cluster::node::testing::path;
use roost_core::access::{GRANTS, LOGINS};
use roost_core::identity::superuser;
use roost_core::tree::Tree;
use roost_core::types::{Acl, ClusterMode, CreateMode, Data, Op, Perms, SessionId, Txn};
use roost_net::testing::{PollDeadline, sample_or_full};

use super::TestApi;

const STEPS: usize = 40;
const PROVIDERS: &str = "/services/web/providers";
const CONSUMERS: &str = "/services/web/consumers";
const INSTANCES: [&str; 3] =
    ["/services/web/providers/a", "/services/web/providers/b", "/services/web/providers/c"];
const POLICY: &str = "/roost/policies/admission/closed";

/// A subscriber's data, by path.
type List = BTreeMap<String, Value>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StreamKind {
    /// `POST /v1/watch`, which the SDKs use.
    Deltas,
    /// `GET /v1/services/web?watch=true`.
    Lists,
    /// `GET /v1/watch` with this watch.
    Znodes(&'static str),
}

impl StreamKind {
    const ALL: [StreamKind; 5] = [
        StreamKind::Deltas,
        StreamKind::Lists,
        StreamKind::Znodes("subtree:/services/web"),
        StreamKind::Znodes("children_data:/services/web/providers"),
        StreamKind::Znodes("data:/services/web/providers/a"),
    ];

    /// Returns the result of a plain read, or `None` if it is denied.
    async fn read(self, api: &TestApi) -> Option<List> {
        let uri = match self {
            StreamKind::Deltas => "/v1/services/web?since=999999999".to_owned(),
            StreamKind::Lists => "/v1/services/web".to_owned(),
            StreamKind::Znodes(watch) => format!("/v1/poll?watch={watch}"),
        };
        let response = api.get(&uri).await;

        let mut list = List::new();
        match (response.status, self) {
            (401 | 403, _) => return None,
            (404, _) => {}
            (200, StreamKind::Znodes(_)) => self.apply(&mut list, &response.json()["snapshot"]),
            (200, _) => self.apply(&mut list, &response.json()),
            _ => panic!("{uri}: {}", response.text()),
        }
        Some(list)
    }

    /// Applies the data of an event, or the body of a response, to `list`.
    fn apply(self, list: &mut List, data: &Value) {
        if self == StreamKind::Lists || data["full"] == true || data["watches"].is_array() {
            list.clear();
        }

        let items = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let fields = ["providers", "upsert", "unparsable", "changes"].map(|name| &data[name]);
        for item in fields.into_iter().chain([&data["watches"][0]["znodes"]]).flat_map(items) {
            let path = item["path"].as_str().unwrap().to_owned();
            if item["kind"] == "deleted" {
                list.remove(&path);
            } else {
                list.insert(path, json!([item["port"], item["data"]]));
            }
        }
        for path in items(&data["remove"]) {
            list.remove(path.as_str().unwrap());
        }

        // A snapshot of children omits their parent, but its changes are reported.
        if matches!(self, StreamKind::Znodes(watch) if watch.starts_with("children")) {
            list.remove(PROVIDERS);
        }
    }
}

/// A client that follows the manual.
struct Subscriber {
    kind: StreamKind,
    stream: Option<BodyDataStream>,
    buffer: String,
    position: Option<u64>,
    list: List,
    /// Whether the last list or delta said that the cluster is in strict mode.
    is_strict: bool,
    /// Whether the last event about the list was an error.
    is_denied: bool,
}

impl Subscriber {
    fn new(kind: StreamKind) -> Subscriber {
        Subscriber {
            kind,
            stream: None,
            buffer: String::new(),
            position: None,
            list: List::new(),
            is_strict: false,
            is_denied: false,
        }
    }

    fn is_stale(&self) -> bool {
        self.stream.is_none() || self.is_denied
    }

    /// Opens a stream that resumes from the last event. Returns `false` if that is denied.
    async fn connect(&mut self, api: &TestApi) -> bool {
        let (request, body) = match self.kind {
            StreamKind::Deltas => ("POST /v1/watch".to_owned(), r#"{"services":[{"name":"web"}]}"#),
            StreamKind::Lists => ("GET /v1/services/web?watch=true".to_owned(), ""),
            StreamKind::Znodes(watch) => (format!("GET /v1/watch?watch={watch}"), ""),
        };
        let position = self.position.filter(|_| !self.is_denied).map(|zxid| zxid.to_string());
        let headers = Vec::from_iter(position.as_deref().map(|zxid| ("last-event-id", zxid)));

        let response = api.send_streaming(&request, &headers, body).await;
        if matches!(response.status().as_u16(), 401 | 403) {
            return false;
        }
        assert_eq!(response.status(), 200, "{request}");
        self.stream = Some(response.into_body().into_data_stream());
        self.buffer.clear();
        true
    }

    /// Reads until the stream reports that it has reached `zxid`, or a new request is denied.
    async fn catch_up(&mut self, api: &TestApi, zxid: u64) {
        let deadline = PollDeadline::start();
        let mut has_reached = false;
        while !has_reached {
            deadline.check();
            let Some(stream) = &mut self.stream else {
                has_reached = !self.connect(api).await;
                continue;
            };
            let Some(chunk) = stream.next().await else {
                self.stream = None;
                continue;
            };

            self.buffer.push_str(std::str::from_utf8(&chunk.unwrap()).unwrap());
            while let Some(end) = self.buffer.find("\n\n") {
                let event: String = self.buffer.drain(..end + 2).collect();
                has_reached |= self.handle_event(&event) >= Some(zxid);
            }
        }
    }

    /// Applies an event, and returns its ID.
    fn handle_event(&mut self, event: &str) -> Option<u64> {
        let field = |name: &str| event.lines().find_map(|line| line.strip_prefix(name));
        let data: Value = serde_json::from_str(field("data: ")?).unwrap();

        match field("event: ") {
            Some("error") => self.is_denied = true,
            Some("progress" | "reset") => {}
            None | Some("snapshot" | "delta" | "change") => {
                self.kind.apply(&mut self.list, &data);
                self.is_strict = data["strict"] == true;
                self.is_denied = false;
            }
            Some(other) => panic!("unexpected event {other}"),
        }

        let id = field("id: ")?.parse().unwrap();
        self.position = Some(id);
        Some(id)
    }
}

fn put(tree: &Tree, at: &str, data: &str) -> Op {
    Op::Multi(tree.put_ops(&path(at), Data::new(data.as_bytes())))
}

fn delete(at: &str) -> Op {
    Op::Delete { path: path(at), version: None }
}

fn grant(tree: &Tree, name: &str, pattern: &str) -> Op {
    let grant = json!({"may": "write", "pattern": pattern, "to": ["anyone"]});
    put(tree, &format!("{GRANTS}/{name}"), &grant.to_string())
}

/// Returns an operation, which the tree may reject. Most of them leave the service readable,
/// because a subscriber that is denied cannot be wrong.
fn random_op(rng: &mut StdRng, tree: &Tree) -> Op {
    let instance = *INSTANCES.choose(rng).unwrap();
    let registration = json!({"host": "127.0.0.1", "port": rng.random_range(1..1_000)}).to_string();
    let is_restriction = rng.random_bool(0.3);
    let acl = vec![Acl::everyone(if is_restriction { Perms::ADMIN } else { Perms::ALL })];

    match rng.random_range(0..16) {
        0..=2 => put(tree, instance, &registration),
        3..=4 => delete(instance),
        5..=6 => Op::SetAcl { path: path(instance), acl, aversion: None },
        7..=8 => Op::SetAcl { path: path(PROVIDERS), acl, aversion: None },
        9 => {
            let existing = INSTANCES.into_iter().filter(|at| tree.get(at).is_some());
            Op::Multi(existing.chain([PROVIDERS]).map(delete).collect())
        }
        10 if tree.get(CONSUMERS).is_some() => delete(CONSUMERS),
        10 => create(if tree.get(PROVIDERS).is_some() { CONSUMERS } else { PROVIDERS }, acl),
        11 => put(tree, LOGINS, &json!({"required": rng.random_bool(0.6)}).to_string()),
        // The narrower grants cover the lists without their instances, or nothing of the service.
        12..=13 => {
            let patterns = ["/services/**", "/services/**", "/services/web/*", "/other/**"];
            grant(tree, "services", patterns.choose(rng).unwrap())
        }
        14 if is_restriction => {
            let policy = json!({
                "set_by": "test", "reason": "test", "pattern": "/services/web/**",
                "deny": [{"what": "subscribe", "who": ["anyone"]}],
            });
            put(tree, POLICY, &policy.to_string())
        }
        14 => delete(POLICY),
        _ => Op::SetMode {
            mode: *[ClusterMode::Strict, ClusterMode::Protective].choose(rng).unwrap(),
        },
    }
}

fn create(at: &str, acl: Vec<Acl>) -> Op {
    let (parent, name) = at.rsplit_once('/').unwrap();
    let mode = CreateMode::Persistent;
    Op::Create { parent: path(parent), name: name.to_owned(), data: None, acl, mode }
}

/// Lets `subscribers` catch up, and compares their lists with fresh reads. Returns how many of them
/// are current.
async fn check(api: &TestApi, subscribers: &mut [Subscriber], history: &[String]) -> usize {
    let tree = api.node.local();

    // An idle stream reports its position only every few seconds.
    tokio::time::pause();
    join_all(subscribers.iter_mut().map(|it| it.catch_up(api, tree.zxid().0))).await;
    tokio::time::resume();

    let mut current = 0;
    for subscriber in subscribers {
        let kind = subscriber.kind;
        let fresh = kind.read(api).await;
        if api.node.local().zxid() != tree.zxid() {
            // One of the leader's own writes came in between.
            break;
        }

        if subscriber.is_stale() {
            // Only a policy can deny a subscription to a service that does not exist.
            let is_denied = fresh.is_none_or(|list| list.is_empty() && tree.get(POLICY).is_some());
            assert!(is_denied, "{kind:?} stays stale after {history:#?}");
            continue;
        }

        assert_eq!(Some(&subscriber.list), fresh.as_ref(), "{kind:?} after {history:#?}");
        if kind == StreamKind::Deltas {
            assert_eq!(subscriber.is_strict, tree.mode().is_strict(), "after {history:#?}");
        }
        current += 1;
    }
    current
}

/// Returns how often a subscriber was found to be current.
async fn run(seed: u64) -> usize {
    println!("ROOST_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let api = TestApi::new().await;
    let submit = async |op| {
        let result = api.node.submit(Txn::new(SessionId::NONE, vec![superuser()], op)).await;
        result.unwrap().result.is_ok()
    };
    assert!(submit(grant(&api.node.local(), "services", "/services/**")).await);

    let mut subscribers = StreamKind::ALL.map(Subscriber::new);
    let mut history = Vec::new();
    let mut current = 0;
    for _ in 0..STEPS {
        for subscriber in &mut subscribers {
            if rng.random_bool(0.1) {
                history.push(format!("{:?} disconnects", subscriber.kind));
                subscriber.stream = None;
            }
        }

        let op = random_op(&mut rng, &api.node.local());
        let description = format!("{op:?}");
        if submit(op).await {
            history.push(description);
        }

        if rng.random_bool(0.5) {
            current += check(&api, &mut subscribers, &history).await;
            history.push("the subscribers catch up".to_owned());
        }
    }

    api.node.stop().await;
    current
}

#[tokio::test]
async fn every_subscriber_equals_a_fresh_read_or_is_stale() {
    let seeds = match std::env::var("ROOST_SEED") {
        Ok(seed) => vec![seed.parse().expect("ROOST_SEED is a number")],
        Err(_) => Vec::from_iter(1..=sample_or_full(1, 8)),
    };

    let mut current = 0;
    for seed in seeds {
        current += run(seed).await;
    }
    assert!(current > 0, "no subscriber was ever current");
}
