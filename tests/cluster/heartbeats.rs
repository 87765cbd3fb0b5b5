//! Tests that a cluster with many sessions delays no heartbeat at the cost of a session.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use roost::http;
use roost::node::Request;
use roost::types::{Op, SessionId};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::harness::{Cluster, LONG_SESSION_MS, Setup, keep_clock_steps_small};

const SESSIONS: usize = 100;

#[tokio::test(start_paused = true)]
async fn one_thread_can_renew_many_sessions_in_turn() {
    let cluster = Cluster::start(1, Setup::default()).await;
    tokio::spawn(keep_clock_steps_small());
    let node = cluster.node(1);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/v1/sessions", listener.local_addr().unwrap());
    tokio::spawn(http::serve(listener, node.clone(), Arc::default(), CancellationToken::new()));

    let open = Op::OpenSession { timeout_ms: LONG_SESSION_MS, password: [0; 16], owner: None };
    let request = Request::new(SessionId::NONE, Vec::new(), open);
    for _ in 0..20 {
        join_all((0..50).map(|_| node.submit(request.clone()))).await;
    }
    assert_eq!(node.local().session_count(), 1_000);

    // A pool that rotates its connections, and then one connection for each session.
    for count in [30, SESSIONS] {
        let connections: Vec<_> = (0..count).map(|_| reqwest::Client::new()).collect();
        let mut sessions: Vec<Value> = Vec::new();
        for _ in 0..SESSIONS {
            let opening = connections[0].post(&url).json(&json!({"timeout_ms": 2_500}));
            sessions.push(opening.send().await.unwrap().json().await.unwrap());
        }

        for round in 0..5 {
            for (session, connection) in sessions.iter().zip(connections.iter().cycle()) {
                let [id, token] = ["session", "token"].map(|name| session[name].as_str().unwrap());
                let renewal = connection.put(format!("{url}/{id}")).header("roost-session", token);
                let response = renewal.send().await.unwrap();
                assert_eq!(response.status(), 200, "round {round} over {count} connections");
                response.bytes().await.unwrap();
            }
            // The client's own pause between two rounds.
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }
}
