//! Tests how long auth tokens stay valid.

use std::collections::BTreeSet;

use axum::Router;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use roost_cluster::node::{Node, on_behalf, testing};
use roost_core::access::{TOKENS, USERS};
use roost_core::types::{CreateMode, Data, Op, SessionId, Txn};

use super::super::{EtcdServer, router};
use super::{CLIENT, base64, node_with_user, post_ok, tree_with};
use crate::http_server::testing::send;

/// Simulating the real TTL would take too long.
const SHORT_TTL_MS: u64 = 10_000;

/// Recreates the znode of `token` with a TTL of [`SHORT_TTL_MS`].
async fn shorten(node: &Node, token: &str) {
    let path = testing::path(&format!("{TOKENS}/{}", node.access().id_of_token(token).unwrap()));
    let tree = node.local();
    let data = tree.get(path.as_str()).unwrap().data().cloned();
    let create = tree.create_op(&path, data, CreateMode::Ttl(SHORT_TTL_MS));
    submit(node, Op::Multi(vec![Op::Delete { path, version: None }, create])).await;
}

async fn submit(node: &Node, op: Op) {
    let request = Txn::new(SessionId::NONE, vec![on_behalf()], op);
    node.submit(request).await.unwrap().result.unwrap();
}

async fn set_password(node: &Node, password: &str) {
    let hash = node.access().hash_password(password.to_owned()).await.unwrap();
    let data = Some(Data::new(json!({"password": hash}).to_string().as_bytes()));
    let path = testing::path(&format!("{USERS}/ann"));
    submit(node, Op::SetData { path, data, version: None }).await;
}

async fn authenticate(router: &Router, password: &str) -> String {
    let response =
        post_ok(router, "auth/authenticate", json!({"name": "ann", "password": password}));
    response.await["token"].as_str().unwrap().to_owned()
}

/// Creates a token like `roost access token` does.
async fn create_administered_token(node: &Node) -> String {
    let new = node.access().new_token();
    let path = testing::path(&format!("{TOKENS}/{}", new.id));
    let data = Data::new(json!({"user": "ann", "hash": new.hash}).to_string().as_bytes());
    submit(node, node.local().create_op(&path, Some(data), CreateMode::Ttl(3_600_000))).await;
    new.token
}

#[tokio::test]
async fn a_token_lives_while_it_is_used_and_its_password_is_valid() {
    let (node, _, _) = node_with_user(tree_with(&[]), "/etcd/a").await;
    let server = EtcdServer::new(node.clone(), 2379, CancellationToken::new());
    let router = router(&server);

    set_password(&node, "old").await;
    let outdated = authenticate(&router, "old").await;
    set_password(&node, "new").await;
    let polling = authenticate(&router, "new").await;
    let watching = authenticate(&router, "new").await;
    let idle = authenticate(&router, "new").await;
    let administered = create_administered_token(&node).await;

    let key = json!({"key": base64("a/1")});
    let watch = json!({"create_request": key}).to_string();
    let _stream = send(&router, CLIENT, "POST /v3/watch", &[("token", &watching)], watch).await;

    let zxid = node.local().zxid();
    server.0.tokens.sweep(&node).await;
    assert_eq!(node.local().zxid(), zxid, "a fresh token needs no write");

    for token in [&outdated, &polling, &watching, &idle, &administered] {
        shorten(&node, token).await;
    }
    for _ in 0..6 {
        for token in [&polling, &outdated, &administered] {
            send(&router, CLIENT, "POST /v3/kv/range", &[("token", token)], key.to_string()).await;
        }
        server.0.tokens.sweep(&node).await;
        node.advance_time(SHORT_TTL_MS / 4).await;
    }

    let is_valid = |token: &String| node.access().user_of_token(token).is_some();
    assert!(is_valid(&polling) && is_valid(&watching));
    assert_eq!([&idle, &outdated, &administered].map(is_valid), [false; 3]);

    let audit = node.access().audit_after(0, usize::MAX);
    let token_lines = audit.iter().filter(|line| line.path.starts_with(TOKENS));
    let ops: BTreeSet<&str> = token_lines.map(|line| line.op).collect();
    assert_eq!(ops, ["create", "delete", "expire"].into(), "extensions are not audited");
}
