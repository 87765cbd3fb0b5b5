//! Copies of requests with an idempotency key, and writes that are overtaken by others.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::task::Poll;

use futures::future::join;
use serde_json::{Value, json};

use roost_core::types::{CreateMode, Data, Feature, Op, SessionId, ZnodePath};

use super::requests::{Request, lines, operations};
use super::{TestApi, TestResponse};

/// The operations that accept a key, but have no row in `retries.txt`.
const WITHOUT_ROW: [&str; 10] = [
    // These write nothing.
    "post /v1/access/test",
    "post /v1/policies/test",
    "post /v1/preview",
    "post /v1/receipts",
    "post /v1/versions",
    "post /v1/watch",
    // A session ends only once, and an invitation is valid only once.
    "delete /v1/sessions/{session}",
    "post /v1/sites/acceptances",
    // This one ignores the key, because its response is a secret.
    "post /v1/sites/invitations",
    // Here the key resumes a registration.
    "post /v1/services/{name}/live",
];

const INSTANCE: &str = r#"{"id":"p","host":"127.0.0.1","port":1}"#;
const DRAIN: &str = r#""deadline_ms":600000,"wait":"none""#;
const INVITATION: &str = "roost-invitation.eyJob3N0Ijp7Im5hbWUiOiJub3J0aCIsImNsdXN0ZXJfaWQiOiIxIiwidXJs\
    cyI6WyJodHRwOi8vaDoxIl19LCJndWVzdCI6ImVhc3QiLCJzZWNyZXQiOiJzIiwiZXhwaXJlc19hdF9tcyI6OTk5OTk5OTk5\
    OTk5OX0";

/// A client that sends the lines of the table in its session.
struct Client {
    api: TestApi,
    token: String,
    /// The session token of a restarted provider.
    successor: String,
    previous: Value,
}

impl Client {
    async fn new() -> Client {
        let api = TestApi::new().await;
        assert!(api.node.cluster().wait_for_feature(Feature::Guards).await);

        let open = async || {
            let opened = api.post("/v1/sessions", r#"{"timeout_ms":600000}"#).await;
            opened.json()["token"].as_str().unwrap().to_owned()
        };
        let (token, successor) = join(open(), open()).await;
        Client { api, token, successor, previous: Value::Null }
    }

    fn parse(&self, line: &str) -> Request {
        let line = line
            .replace("INSTANCE", INSTANCE)
            .replace("DRAIN", DRAIN)
            .replace("SUCCESSOR", &self.successor)
            .replace("ZXID", &self.previous["zxid"].to_string())
            .replace("TOKEN_ID", self.previous["id"].as_str().unwrap_or_default())
            .replace("INVITATION", INVITATION);
        Request::parse(&line)
    }

    async fn send(&self, request: &Request) -> TestResponse {
        let mut headers: Vec<(&str, &str)> =
            request.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        if !headers.iter().any(|(name, _)| *name == "roost-session") {
            headers.push(("roost-session", &self.token));
        }

        let line = format!("{} {}", request.method, request.uri);
        self.api.send(&line, &headers, request.body.clone()).await
    }

    async fn run(&self, line: &str) -> TestResponse {
        self.send(&self.parse(line)).await
    }

    /// Describes the cluster's mode and the subtree at `root`.
    fn state(&self, root: &str) -> String {
        let tree = self.api.node.local();
        let znodes: Vec<_> = tree.subtree(root).map(|(path, znode)| (path, znode.stat())).collect();
        format!("{:?} {znodes:?}", tree.mode())
    }
}

/// Returns the status and the body, without the advice that always describes the present.
fn outcome(response: &TestResponse) -> (u16, Value) {
    let mut body = response.json();
    for field in ["caveats", "warning", "delay", "unknown", "next_renew_ms"] {
        body.as_object_mut().unwrap().remove(field);
    }
    (response.status, body)
}

/// Returns the operations that accept a key. Those under `/v1/ns/` share the handlers of others.
fn keyed_operations(document: &Value) -> BTreeSet<String> {
    let mut keyed = operations(document);
    keyed.retain(|operation| {
        let (method, template) = operation.split_once(' ').unwrap();
        let parameters = document["paths"][template][method]["parameters"].as_array();
        parameters.into_iter().flatten().any(|parameter| parameter["name"] == "Idempotency-Key")
            && !template.starts_with("/v1/ns/")
    });
    keyed
}

#[tokio::test]
async fn a_copy_of_any_write_changes_nothing_and_gets_the_original_response() {
    let mut client = Client::new().await;
    let document = client.api.get("/openapi.json").await.json();
    let mut covered = BTreeSet::from(WITHOUT_ROW.map(str::to_owned));
    let mut problems = Vec::new();

    for (number, paragraph) in include_str!("retries.txt").split("\n\n").enumerate() {
        let mut keyed = None;
        for line in lines(paragraph) {
            let Ok(status) = line[..3].parse::<u16>() else {
                let response = client.run(line).await;
                if response.status >= 300 {
                    problems.push(format!("{line}: {}", response.text()));
                }
                client.previous = response.json();
                continue;
            };

            // Neither of two concurrent copies knows of the other, as on a node that lags.
            let (root, request) = line[4..].split_once(' ').unwrap();
            let request = client.parse(&format!("[idempotency-key: {number}] {request}"));
            let (first, twin) = join(client.send(&request), client.send(&request)).await;
            if first.status != status || outcome(&twin) != outcome(&first) {
                problems.push(format!("{line}: {} and {}", first.text(), twin.text()));
            }
            client.previous = first.json();
            keyed = Some((line, root, request, first));
        }

        let Some((line, root, request, first)) = keyed else { continue };
        let before = client.state(root);
        let copy = client.send(&request).await;
        if client.state(root) != before {
            problems.push(format!("{line}: the copy had an effect"));
        }
        if outcome(&copy) != outcome(&first) {
            problems.push(format!("{line}: {} and later {}", first.text(), copy.text()));
        }
        covered.insert(request.operation(&document));
    }

    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert_eq!(covered, keyed_operations(&document));
}

#[tokio::test]
async fn a_copy_gets_the_response_even_if_the_original_was_cancelled_right_after_its_write() {
    let mut client = Client::new().await;
    let node = client.api.node.clone();
    let exists = || node.local().get("/consul/kv/=a").is_some();
    client.run("put /v1/key?store=consul&key=a 1").await;

    for (line, field, expected) in [
        ("[idempotency-key: 1] delete /v1/keys?store=consul&prefix=a", "deleted", "1"),
        (r#"[idempotency-key: 2] post /v1/undo {"deletion":ZXID}"#, "restored", "=a"),
    ] {
        let existed = exists();
        let mut original = Box::pin(client.run(line));
        poll_fn(|context| {
            if exists() != existed {
                return Poll::Ready(());
            }
            original.as_mut().poll(context).map(drop)
        })
        .await;
        drop(original);

        client.previous = client.run(line).await.json();
        let reported = client.previous[field].to_string();
        assert!(reported.contains(expected), "{line}: {}", client.previous);
    }
}

#[tokio::test]
async fn a_dry_run_stores_no_response() {
    let client = Client::new().await;
    let preview = r#"[idempotency-key: k] post /v1/undo {"znodes":[{"path":"/a"}],"dry_run":true}"#;
    assert_eq!(client.run(preview).await.json()["restored"], json!(["/a"]));

    client.run("post /v1/znodes/a").await;
    assert_eq!(client.run(preview).await.json()["restored"], json!([]));
}

#[tokio::test]
async fn a_conditional_write_notices_that_its_znode_was_recreated() {
    let mut client = Client::new().await;
    let node = client.api.node.clone();

    for (path, request) in [
        ("/nacos/G/a", "put /v1/key?store=nacos&key=G/a&revision=ZXID stale"),
        ("/nacos/G/b", "delete /v1/key?store=nacos&key=G/b&revision=ZXID"),
        ("/undone", r#"post /v1/undo {"deletion":ZXID}"#),
    ] {
        client.run(&format!("post /v1/znodes{path}?parents=true first")).await;
        client.previous = client.run(&format!("put /v1/znodes{path} second")).await.json();

        // The new znode reaches the same version as the old one.
        let path = ZnodePath::parse(path).unwrap();
        let mut ops = node.local().replace_ops(&path, Data::new(b""), CreateMode::Persistent);
        ops.extend(node.local().put_ops(&path, Data::new(b"recreated")));
        node.submit_before_next_write(SessionId::NONE, Op::Multi(ops));

        client.run(request).await;
        let current = client.run(&format!("get /v1/znodes{path}")).await;
        assert_eq!(current.json()["data"], "recreated", "{request}");
    }
}
