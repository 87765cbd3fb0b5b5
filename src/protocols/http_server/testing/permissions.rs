//! Checks who may send which request to the compatibility APIs while authentication is required.
//! `permissions.txt` lists every request with the permission that it needs.

use axum::Router;
use axum::body::HttpBody;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;

use roost_cluster::node::{Node, testing};
use roost_core::access::{GRANTS, LOGINS, Right, TOKENS, USERS};
use roost_core::identity::superuser;
use roost_core::types::{CreateMode, Data, Op, SessionId, Txn, znode_pattern};

use crate::http_server::testing::{TestResponse, send};
use crate::services::write;

/// The name of a user whose grants cover only paths that none of the requests touches.
pub(crate) const STRANGER: &str = "stranger";

/// A test user, with the permission that it has been granted.
pub(crate) struct User {
    pub(crate) name: &'static str,
    pub(crate) right: Option<Right>,
    pub(crate) token: String,
}

/// Starts a node that requires authentication, and returns it with its [users](require_logins).
pub(crate) async fn start_node_with_users() -> (Node, Vec<User>) {
    let node = Node::in_memory().await;
    let users = require_logins(&node).await;
    (node, users)
}

/// Makes the cluster of `node` require authentication, and returns its users: an anonymous one, one
/// for each permission, and `STRANGER` last.
pub(crate) async fn require_logins(node: &Node) -> Vec<User> {
    let mut users = vec![User { name: "nobody", right: None, token: String::new() }];
    let mut records = Vec::new();

    let global_grants = Right::ALL.into_iter().map(|right| (right.name(), right, "/**"));
    for (name, right, pattern) in global_grants.chain([(STRANGER, Right::Write, "/other/**")]) {
        let credential = node.access().new_token();
        let grant =
            json!({"may": right.name(), "pattern": pattern, "to": [format!("user:{name}")]});

        records.push((format!("{USERS}/{name}"), json!({})));
        records.push((format!("{GRANTS}/{name}"), grant));
        records.push((
            format!("{TOKENS}/{}", credential.id),
            json!({"user": name, "hash": credential.hash}),
        ));
        users.push(User { name, right: Some(right), token: credential.token });
    }
    records.push((LOGINS.to_owned(), json!({"required": true})));

    for (path, data) in records {
        let data = Some(Data::new(data.to_string().as_bytes()));
        let ops = node.local().create_ops(&testing::path(&path), data, CreateMode::Persistent);
        submit(node, write::combine_ops(ops)).await;
    }

    users
}

/// Submits `op` as the superuser and panics if it fails.
async fn submit(node: &Node, op: Op) {
    let request = Txn::new(SessionId::NONE, vec![superuser()], op);
    node.submit(request).await.unwrap().result.unwrap();
}

/// Returns the permission and pattern of each `roost access grant` command that the error message
/// `rejection` recommends.
pub(crate) fn recommended_grants(rejection: &str) -> Vec<(&str, &str)> {
    let commands = rejection.split("`roost access grant ").skip(1);
    let grants = commands.filter_map(|command| {
        let (right, rest) = command.split_once(" '")?;
        Some((right, rest.split_once('\'')?.0))
    });
    grants.collect()
}

/// Reduces a response to the words without digits, which are the same on two nodes with the same
/// content.
pub(crate) fn stable_words(text: &str) -> String {
    let words = text.split(|c: char| !c.is_alphanumeric());
    let stable = words.filter(|word| !word.is_empty() && !word.contains(|c: char| c.is_numeric()));
    stable.collect::<Vec<_>>().join(" ")
}

/// Sends a request from `permissions.txt` as `user`, and returns the status and body of the
/// response. The body of a streaming response is returned as empty.
async fn send_as(router: &Router, request: &str, user: &User) -> (u16, String) {
    let (method, rest) = request.split_once(' ').unwrap();
    let (uri, body) = rest.split_once(' ').unwrap_or((rest, ""));
    let encoded_name = BASE64_STANDARD.encode(user.name);
    let fill = |text: &str| text.replace("NAME", user.name).replace("CODE", &encoded_name);

    let authorization = format!("Bearer {}", user.token);
    let headers = [("authorization", &*authorization)];
    let headers = if user.token.is_empty() { &[][..] } else { &headers[..] };

    let request_line = format!("{method} {}", fill(uri));
    let response = send(router, "10.0.0.7", &request_line, headers, fill(body)).await;
    let status = response.status().as_u16();

    match response.body().size_hint().exact() {
        Some(_) => (status, TestResponse::read(response).await.text().to_owned()),
        None => (status, String::new()),
    }
}

/// Checks the permissions of the API `interface`, which must have exactly `operations` rows in
/// `permissions.txt`:
///
/// - Each request needs the permission that its row names.
/// - Responses to a client do not depend on registrations that it has no permission to see.
/// - The grants that a rejection recommends are sufficient.
pub(crate) async fn check_permissions(
    interface: &str,
    operations: usize,
    router: impl Fn(&Node) -> Router,
) {
    let rows = include_str!("permissions.txt").lines();
    let rows = rows.filter_map(|row| row.strip_prefix(interface)?.trim_start().split_once(' '));
    let rows: Vec<(&str, &str)> = rows.collect();
    assert_eq!(rows.len(), operations, "each operation has a row");

    let ((node, users), (empty, empty_users)) =
        (start_node_with_users().await, start_node_with_users().await);
    let full = router(&node);
    let empty = router(&empty);
    let mut failures = Vec::new();

    for (required, request) in &rows {
        let right = required.parse::<Right>().ok();
        for user in users.iter().filter(|user| user.name != STRANGER && *required != "login") {
            let (status, text) = send_as(&full, request, user).await;
            let is_allowed =
                right.is_none_or(|right| user.right.is_some_and(|granted| granted.includes(right)));
            // etcd reports missing credentials as "user name is empty".
            let is_rejected = matches!(status, 401 | 403) || text.contains("user name is empty");
            if is_allowed && is_rejected || !is_allowed && status < 300 {
                failures.push(format!("{}: {request} is {status}: {text}", user.name));
            }
        }

        // The stranger must get the same response as from a node without registrations.
        let known = send_as(&full, request, users.last().unwrap()).await;
        let unknown = send_as(&empty, request, empty_users.last().unwrap()).await;
        if (known.0, stable_words(&known.1)) != (unknown.0, stable_words(&unknown.1)) {
            failures.push(format!("{request} tells {STRANGER} {known:?}, elsewhere {unknown:?}"));
        }
    }

    // Apply the grants that each rejection recommends, retry, and revoke them again.
    let stranger = users.last().unwrap();
    for (_, request) in &rows {
        let (_, rejection) = send_as(&full, request, stranger).await;

        let mut grants = Vec::new();
        for (right, pattern) in recommended_grants(&rejection) {
            let pattern = znode_pattern(pattern).unwrap();
            let grant =
                json!({"may": right, "pattern": pattern, "to": [format!("user:{STRANGER}")]});
            let path = testing::path(&format!("{GRANTS}/advice-{}", grants.len()));
            let data = Some(Data::new(grant.to_string().as_bytes()));
            submit(&node, node.local().create_op(&path, data, CreateMode::Persistent)).await;
            grants.push(path);
        }

        let (status, text) = send_as(&full, request, stranger).await;
        if !grants.is_empty() && matches!(status, 401 | 403) {
            failures.push(format!("{request} is {status} after {rejection}: {text}"));
        }

        for path in grants {
            submit(&node, Op::Delete { path, version: None }).await;
        }
    }

    assert!(failures.is_empty(), "{failures:#?}");
}
