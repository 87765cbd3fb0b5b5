//! Checks that every request that changes something is in the audit log. `audited.txt` lists these
//! requests with the lines that they must write.

use std::collections::{BTreeMap, BTreeSet};

use axum::Router;
use axum::body::HttpBody;
use axum::response::Response;
use serde_json::Value;

use roost_cluster::node::{AuditLine, Node};
use roost_core::sites::Invitation;
use roost_core::types::{Feature, Op, SessionId, Txn};
use roost_net::testing::PollDeadline;

use crate::http_server::testing::{TestResponse, send};

/// The address from which the requests are sent.
const CLIENT: &str = "10.0.0.7";
/// The credentials of the test node's superuser, which recording a backup needs.
const SUPERUSER: &str = "Basic c3VwZXI6dGVzdA==";

/// Returns the rows of `table` that belong to `api`, each as its second column and its request.
pub(super) fn rows_of(table: &'static str, api: &str) -> Vec<(&'static str, &'static str)> {
    let rows = table.lines().filter_map(|row| row.strip_prefix(api)?.strip_prefix(' '));
    rows.map(|row| row.split_once(' ').unwrap()).collect()
}

/// Returns the requests that `audited.txt` lists for `api`.
pub(crate) fn listed_requests(api: &str) -> Vec<&'static str> {
    rows_of(include_str!("audited.txt"), api).into_iter().map(|(_, request)| request).collect()
}

/// Returns the method and the path segments of a request.
fn route(request: &str) -> Vec<&str> {
    let mut words = request.split([' ', '?']);
    let method = words.next().unwrap();
    std::iter::once(method).chain(words.next().unwrap().split('/')).collect()
}

/// Checks a compatibility API. Its operations are taken from `permissions.txt`, which other tests
/// keep complete.
pub(crate) async fn check_audit_log(api: &str, router: impl Fn(&Node) -> Router) {
    let listed = listed_requests(api);
    for (_, operation) in rows_of(include_str!("permissions.txt"), api) {
        let wanted = route(operation);
        let is_same_route = |request: &&str| {
            let route = route(request);
            let mut segments = wanted.iter().zip(&route);
            wanted.len() == route.len() && segments.all(|(a, b)| a == b || a.contains("NAME"))
        };
        let is_covered = wanted[0] == "GET" || listed.iter().any(is_same_route);
        assert!(is_covered, "add a row to audited.txt for {operation}");
    }

    let node = Node::in_memory().await;
    run_rows(api, &node, &router(&node)).await;
}

/// Sends the requests of `api`, and checks the audit lines of each.
pub(crate) async fn run_rows(api: &str, node: &Node, router: &Router) {
    let mut client =
        TableClient { router, fields: BTreeMap::new(), session_token: None, streams: Vec::new() };
    let mut log = AuditReader::new(node, CLIENT);
    let mut failures = Vec::new();

    for (expected, request) in rows_of(include_str!("audited.txt"), api) {
        if ["reads", "separate"].contains(&expected) {
            continue;
        }

        let outcome = match client.send(request).await {
            Ok(()) => log.check_new_lines(expected).await,
            Err(error) => Err(error),
        };
        failures.extend(outcome.err().map(|problem| format!("{request}: {problem}")));

        // A new cluster starts at the lowest feature level, and later rows need the highest.
        let deadline = PollDeadline::start();
        while expected == "init" && !node.cluster().wait_for_feature(Feature::SharedEdits).await {
            deadline.check();
            tokio::task::yield_now().await;
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

/// Sends the requests of the table.
struct TableClient<'a> {
    router: &'a Router,
    /// The latest value of each field that a response has had.
    fields: BTreeMap<String, String>,
    session_token: Option<String>,
    /// The responses that are streams. Dropping one could end a registration.
    streams: Vec<Response>,
}

impl TableClient<'_> {
    async fn send(&mut self, request: &str) -> Result<(), String> {
        // Longer names come first, so that `$session` is not taken for a shorter field.
        let fill = |text: String, (name, value): (&String, &String)| {
            text.replace(&format!("${name}"), value)
        };
        let request = self.fields.iter().rev().fold(request.to_owned(), fill);
        let (method, rest) = request.split_once(' ').unwrap();
        let (uri, body) = rest.split_once(' ').unwrap_or((rest, ""));

        let mut headers = Vec::new();
        headers.extend(self.session_token.as_deref().map(|token| ("roost-session", token)));
        if uri == "/v1/cluster/backup" {
            headers.push(("authorization", SUPERUSER));
        }

        let request_line = format!("{method} {uri}");
        let deadline = PollDeadline::start();
        let response = loop {
            deadline.check();
            let response = send(self.router, CLIENT, &request_line, &headers, body.to_owned());
            let response = response.await;
            // A new cluster has no leader yet.
            if response.status() != 503 {
                break response;
            }
            tokio::task::yield_now().await;
        };

        if response.status().is_success() && response.body().size_hint().exact().is_none() {
            self.streams.push(response);
            return Ok(());
        }
        let response = TestResponse::read(response).await;
        if response.status >= 300 {
            return Err(format!("status {}: {}", response.status, response.text()));
        }

        if let Ok(Value::Object(fields)) = serde_json::from_slice(&response.body) {
            for (name, value) in fields {
                let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                self.fields.insert(name, text);
            }
        }

        // Only the token of an open session is sent with later requests.
        match request_line.as_str() {
            "POST /v1/sessions" => self.session_token = self.fields.get("token").cloned(),
            "POST /v1/sites/invitations" => {
                let invitation = Invitation::from_token(&self.fields["token"]).unwrap();
                self.fields.insert("secret".to_owned(), invitation.secret);
            }
            line if line.starts_with("DELETE /v1/sessions/") => self.session_token = None,
            _ => {}
        }
        Ok(())
    }
}

/// Reads the audit lines of one client, request by request.
pub(crate) struct AuditReader<'a> {
    node: &'a Node,
    identity: String,
    last_seq: u64,
}

impl<'a> AuditReader<'a> {
    pub(crate) fn new(node: &'a Node, address: &str) -> AuditReader<'a> {
        AuditReader { node, identity: format!("ip:{address}"), last_seq: 0 }
    }

    /// Checks that the lines since the last call have the `expected` ops, which are separated by
    /// commas, and that the values which they overwrote or deleted can be restored.
    pub(crate) async fn check_new_lines(&mut self, expected: &str) -> Result<(), String> {
        // A node applies its transactions in order, so this waits for all earlier ones.
        let no_op = || Txn::new(SessionId::NONE, Vec::new(), Op::NOOP);
        let deadline = PollDeadline::start();
        while self.node.submit(no_op()).await.is_err() {
            deadline.check();
            tokio::task::yield_now().await;
        }

        let mut lines = self.node.access().audit_after(self.last_seq, usize::MAX);
        self.last_seq = lines.last().map_or(self.last_seq, |line| line.seq);
        lines.retain(|line| line.who.contains(&self.identity) && line.result == "ok");

        let ops: BTreeSet<&str> = lines.iter().map(|line| line.op).collect();
        let is_as_expected = match expected {
            "none" => ops.is_empty(),
            _ => expected.split(',').all(|op| ops.contains(op)),
        };
        if !is_as_expected {
            return Err(format!("expected {expected}, but the log has {ops:?}"));
        }

        match lines.iter().find(|line| !self.can_be_undone(line)) {
            Some(line) => Err(format!("cannot be undone: {line:?}")),
            None => Ok(()),
        }
    }

    fn can_be_undone(&self, line: &AuditLine) -> bool {
        let monitoring = self.node.monitoring();
        let (edits, _) = monitoring.find_edits(|edit| edit.zxid == line.zxid, usize::MAX);

        // Policies and users have their own commands, and a lock must stay released.
        let is_value = !line.path.starts_with("/roost/")
            && !line.path.starts_with("/zookeeper/")
            && !line.path.ends_with("lock");
        match line.op {
            "set" if is_value => edits.iter().any(|edit| edit.has_previous),
            "delete" if is_value => monitoring.deletion(line.zxid).is_some(),
            _ => true,
        }
    }
}
