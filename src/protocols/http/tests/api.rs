//! Checks the OpenAPI document against a real node, over TCP. The node must respond to valid
//! requests, and reject invalid ones, as the document says.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

use jsonschema::Validator;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use reqwest::{Client, Response};
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use roost_client::client::encode_path;
use roost_cluster::backup::{Head, Writer};
use roost_cluster::node::Node;
use roost_cluster::peer::MemoryLinks;
use roost_core::sites::Invitation;
use roost_core::tree::Tree;
use roost_net::testing::{PollDeadline, sample_or_full};

use super::hostile::make_hostile;
use crate::http::serve;
use crate::http::tests::requests::{Request, lines, operations};

/// The number of fuzzed requests at full size. Set `ROOST_API_CASES` for more.
const HOSTILE_CASES: u64 = 1_500;
/// The status codes that `docs/guides/HTTP.md` lists for client errors.
const CLIENT_ERRORS: [u16; 10] = [400, 401, 403, 404, 405, 409, 410, 412, 413, 429];

/// Two nodes that have not joined a cluster. The first one serves the HTTP API.
struct TestApi {
    nodes: [Node; 2],
    address: SocketAddr,
    http: Client,
    document: Value,
    /// Compiled validators, keyed by the text of their schema. Compiling one takes a thousand times
    /// as long as using it.
    validators: Mutex<HashMap<String, Arc<Validator>>>,
    stop: CancellationToken,
    serving: JoinHandle<std::io::Result<()>>,
}

impl TestApi {
    async fn new() -> TestApi {
        let links = MemoryLinks::default();
        let nodes = [Node::lone_at(&links, 1).await, Node::lone_at(&links, 2).await];

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let extras = Arc::default();
        let serving = tokio::spawn(serve(listener, nodes[0].clone(), extras, stop.clone()));

        let http = Client::new();
        let document = http.get(format!("http://{address}/openapi.json")).send().await.unwrap();
        let document = document.json().await.unwrap();
        let validators = Mutex::default();
        TestApi { nodes, address, http, document, validators, stop, serving }
    }

    async fn send(&self, call: &Call) -> Response {
        let method = call.method.to_uppercase().parse().unwrap();
        let mut request = self.http.request(method, format!("http://{}{}", self.address, call.uri));
        for (name, value) in &call.headers {
            request = request.header(name, value);
        }
        request.body(call.body.clone()).send().await.unwrap()
    }

    /// Checks a response against the document. Returns its body, or null if that is not JSON.
    async fn check(&self, call: &Call, response: Response) -> Value {
        let status = response.status().as_u16();
        for name in ["roost-zxid", "roost-node"] {
            let value = response.headers().get(name).and_then(|value| value.to_str().ok());
            assert!(
                value.is_some_and(|number| number.parse::<u64>().is_ok()),
                "{call:?}: {name} {value:?}"
            );
        }

        let item = &self.document["paths"][&call.template];
        let responses = &item[&call.method]["responses"];
        let described = match responses.get(status.to_string()) {
            Some(described) => described,
            None => {
                assert!(!(200..300).contains(&status), "{call:?}: {status} is not in the document");
                // The document has no entry for an unsupported method, so use the common error
                // response.
                responses
                    .get("default")
                    .unwrap_or(&self.document["paths"]["/healthz"]["get"]["responses"]["default"])
            }
        };

        let content_type = response
            .headers()
            .get("content-type")
            .map(|content_type| content_type.to_str().unwrap().to_owned());
        if call.method == "head" {
            return Value::Null;
        }
        let content_type =
            content_type.unwrap_or_else(|| panic!("{call:?}: {status} without a content type"));
        let documented =
            described["content"].as_object().unwrap_or_else(|| panic!("{call:?}: {status}"));
        let found = documented.iter().find(|(name, _)| content_type.starts_with(name.as_str()));
        let (name, content) = found
            .unwrap_or_else(|| panic!("{call:?}: {status} {content_type} is not in the document"));
        if name == "text/event-stream" {
            return Value::Null;
        }

        let body = response.bytes().await.unwrap();
        if name != "application/json" {
            return Value::Null;
        }
        let body: Value = serde_json::from_slice(&body).unwrap();
        let errors = self.validate(&content["schema"], &body);
        assert!(errors.is_empty(), "{call:?}: {status} {body}: {errors:?}");
        body
    }

    fn validate(&self, schema: &Value, body: &Value) -> Vec<String> {
        let compile = || {
            let mut root = serde_json::json!({"components": self.document["components"]});
            for (name, value) in schema.as_object().unwrap() {
                root[name] = value.clone();
            }
            Arc::new(jsonschema::draft202012::new(&root).unwrap())
        };
        let validator =
            self.validators.lock().entry(schema.to_string()).or_insert_with(compile).clone();
        validator.iter_errors(body).map(|error| error.to_string()).collect()
    }

    async fn stop(self) {
        self.stop.cancel();
        self.serving.await.unwrap().unwrap();
        for node in self.nodes {
            node.stop().await;
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) method: String,
    pub(super) template: String,
    pub(super) uri: String,
    pub(super) headers: Vec<(String, String)>,
    pub(super) body: Vec<u8>,
}

impl Call {
    /// Parses a line such as `put /v1/znodes/a text`.
    fn parse(line: &str, document: &Value) -> Call {
        let request = Request::parse(line);
        let operation = request.operation(document);
        let (method, template) = operation.split_once(' ').unwrap();
        let Request { headers, uri, body, .. } = request;
        let method = method.to_owned();
        let template = template.to_owned();
        Call { method, template, uri, headers, body: body.into_bytes() }
    }

    pub(super) fn with_header(mut self, name: &str, value: &str) -> Call {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }
}

/// Returns a sequence of valid calls that sets up a new cluster and exercises its API.
fn valid_calls(document: &Value) -> Vec<Call> {
    lines(include_str!("../calls.txt")).map(|line| Call::parse(line, document)).collect()
}

/// Returns a call that initialises the first node's cluster from a backup.
fn restore_call(document: &Value) -> Call {
    let tree = Tree::new();
    let mut writer = Writer::new(tree.clone(), Head::from_tree(&tree, None, None));
    let file: Vec<u8> = std::iter::from_fn(|| writer.next_chunk()).flatten().collect();
    let members = r#"[{"node":1,"peer_addr":"1:1","http_addr":"h:1"}]"#;
    let line = format!("post /v1/cluster/restore?members={}", encode_path(members));
    Call { body: file, ..Call::parse(&line, document) }
}

#[tokio::test]
async fn every_operation_of_the_document_responds_as_documented() {
    let mut called = BTreeSet::new();

    // A restore needs a fresh node of its own.
    let api = TestApi::new().await;
    let call = restore_call(&api.document);
    let response = api.send(&call).await;
    let status = response.status();
    assert_eq!(status, 200, "{:?}", api.check(&call, response).await);
    called.insert(format!("{} {}", call.method, call.template));
    api.stop().await;

    let api = TestApi::new().await;
    let mut session = String::new();
    let mut token = String::new();
    let mut token_id = String::new();
    let mut invitation = String::new();
    for mut call in valid_calls(&api.document) {
        called.insert(format!("{} {}", call.method, call.template));
        call.uri = call.uri.replace("SESSION", &session).replace("TOKEN_ID", &token_id);
        call.body = String::from_utf8(call.body).unwrap().replace("INVITATION", &invitation).into();
        if !token.is_empty() {
            call = call.with_header("roost-session", &token);
        }

        let deadline = PollDeadline::start();
        let response = loop {
            deadline.check();
            let response = api.send(&call).await;
            // Retry while leadership is moving. On a busy machine the transfer itself can fail.
            let transfer_failed =
                response.status() == 409 && call.template == "/v1/cluster/transfer";
            if response.status() != 503 && !transfer_failed {
                break response;
            }
            api.check(&call, response).await;
        };

        let status = response.status();
        let body = api.check(&call, response).await;
        assert!(status.is_success(), "{call:?}: {status} {body}");

        // Remember the token and session that later calls refer to.
        if let Some(invited) = body["token"].as_str().and_then(Invitation::from_token) {
            invitation = invited.secret;
        }
        if let Some(id) = body["id"].as_str().filter(|_| body["token"].is_string()) {
            token_id = id.to_owned();
        }
        if let Some(text) = body["token"].as_str().filter(|_| body["session"].is_string()) {
            (token, session) = (text.to_owned(), body["session"].as_str().unwrap().to_owned());
        }
        if call.method == "delete" && call.template == "/v1/sessions/{session}" {
            token.clear();
        }
    }

    assert_eq!(called, operations(&api.document));
    api.stop().await;
}

#[tokio::test]
async fn fuzzed_requests_get_documented_responses() {
    let env_number = |name: &str, default: u64| {
        std::env::var(name).ok().map_or(default, |text| text.parse().expect(name))
    };
    let seed = env_number("ROOST_SEED", 1);
    let cases = env_number("ROOST_API_CASES", sample_or_full(HOSTILE_CASES / 5, HOSTILE_CASES));
    eprintln!("ROOST_SEED={seed} ROOST_API_CASES={cases}");
    let mut rng = StdRng::seed_from_u64(seed);

    // The first calls initialise the cluster and open a session.
    let api = TestApi::new().await;
    let calls = valid_calls(&api.document);
    let mut opened = Value::Null;
    for call in &calls[..3] {
        let response = api.send(call).await;
        let body = api.check(call, response).await;
        if body["token"].is_string() {
            opened = body;
        }
    }
    let token = opened["token"].as_str().unwrap();

    let mut rejected = 0;
    for case in 0..cases {
        let call = calls.choose(&mut rng).unwrap().clone();
        // A valid membership change would remove the node under test, so invalidate its node ID.
        let is_cluster_call = call.template.starts_with("/v1/cluster/");
        let mut call = make_hostile(&mut rng, &api.document, call, token);
        if is_cluster_call
            && serde_json::from_slice::<Value>(&call.body).is_ok_and(|body| body["node"].is_u64())
        {
            call.body = br#"{"node":0}"#.to_vec();
        }

        let response = api.send(&call).await;
        let status = response.status().as_u16();
        assert!(
            (200..300).contains(&status) || CLIENT_ERRORS.contains(&status),
            "case {case}: {call:?}: {status} {:?}",
            response.text().await
        );
        rejected += u64::from(status >= 400);
        api.check(&call, response).await;
    }

    assert!(
        rejected > cases / 3,
        "only {rejected} of {cases} were rejected: the inputs are too benign"
    );
    assert!(rejected < cases, "every request was rejected");
    let alive = Call::parse("post /v1/znodes/still-here", &api.document);
    assert_eq!(api.send(&alive).await.status(), 201);
    api.stop().await;
}
