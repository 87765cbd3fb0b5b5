//! Tests the client behind a load balancer, whose part each test plays on bare sockets.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use roost_net::testing::PollDeadline;

use super::{NO_LEADER, Server, client, filter, skip};
use crate::client::model::{Drain, WatchEvent};
use crate::client::{Client, Error};

/// The client's timeout, which only passes when a test skips it.
pub(super) const HOUR: Duration = Duration::from_secs(3_600);
pub(super) const DONE: &str = r#"{"zxid":7}"#;

pub(super) async fn listen() -> (TcpListener, Client) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = client(&[&listener.local_addr().unwrap().to_string()]).with_timeout(HOUR);
    (listener, client)
}

/// Accepts a new connection, and returns it with its first request.
pub(super) async fn accept(listener: &TcpListener) -> (TcpStream, String) {
    let accepted = timeout(Duration::from_secs(60), listener.accept()).await;
    let (mut socket, _) = accepted.expect("the client opens a new connection").unwrap();

    let mut request = [0; 4_096];
    let length = socket.read(&mut request).await.unwrap();
    (socket, String::from_utf8_lossy(&request[..length]).into_owned())
}

/// Sends a response without `Roost-Node`.
pub(super) async fn respond(socket: &mut TcpStream, status: u16, body: &str) {
    let response = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    socket.write_all(response.as_bytes()).await.unwrap();
}

/// Sends each response on a connection of its own, and keeps all of them open until the end.
/// Returns the requests.
pub(super) async fn play(listener: &TcpListener, script: &[(u16, &str)]) -> Vec<String> {
    let mut exchanges = Vec::new();
    for (status, body) in script {
        let (mut socket, request) = accept(listener).await;
        respond(&mut socket, *status, body).await;
        exchanges.push((socket, request));
    }
    exchanges.into_iter().map(|(_, request)| request).collect()
}

#[tokio::test]
async fn the_balancers_own_errors_are_retried_on_new_connections_with_the_same_key() {
    let gateway_json = r#"{"code":"not_found","message":"no route"}"#;
    for first in [(404, "not found"), (404, gateway_json), (500, ""), (503, ""), (504, "")] {
        let (listener, client) = listen().await;
        let client = client.without_backoff();
        let script = [first, (502, "<html>"), (200, DONE)];
        let (done, requests) = tokio::join!(client.delete("/a", None), play(&listener, &script));

        assert_eq!(done.unwrap().zxid, 7);
        assert!(requests[0].contains("idempotency-key"));
        assert!(requests.iter().all(|request| *request == requests[0]), "{requests:?}");
    }
}

#[tokio::test]
async fn a_watch_outlasts_the_balancers_own_errors() {
    let (listener, client) = listen().await;
    let mut watch = client.watch(&filter(), None);
    let script = [(502, ""), (404, ""), (200, "id: 7\nevent: progress\n\n")];
    let (event, _) = tokio::join!(watch.next(), play(&listener, &script));
    assert_eq!(event, Ok(WatchEvent::Progress { zxid: 7 }));
}

#[tokio::test]
async fn a_call_without_a_key_has_an_unknown_outcome_after_a_bad_gateway() {
    let (listener, client) = listen().await;
    let (outcome, _) = tokio::join!(client.promote(2), play(&listener, &[(404, ""), (502, "")]));
    let Err(Error::Timeout(message)) = outcome else { panic!("{outcome:?}") };
    assert!(message.contains("502") && message.contains("HTTP port of a node"), "{message}");
}

#[tokio::test]
async fn a_missing_znode_is_recognized_although_a_gateway_has_removed_the_header() {
    let (listener, client) = listen().await;
    let script = [(404, r#"{"code":"no_node","message":"no","zk_code":-101}"#)];
    let (outcome, _) = tokio::join!(client.delete("/a", None), play(&listener, &script));
    assert!(outcome.unwrap_err().is("no_node"));
}

#[tokio::test]
async fn a_silent_endpoint_gets_a_copy_and_either_response_is_used() {
    for is_merely_slow in [false, true] {
        let (listener, client) = listen().await;
        let balancer = async {
            let (mut first, request) = accept(&listener).await;
            skip(HOUR / 2).await;
            let (mut second, copy) = accept(&listener).await;
            assert_eq!(request, copy);

            respond(if is_merely_slow { &mut first } else { &mut second }, 200, DONE).await;
            (first, second)
        };

        let (done, _sockets) = tokio::join!(client.delete("/a", None), balancer);
        assert_eq!(done.unwrap().zxid, 7);
    }
}

#[tokio::test]
async fn a_node_that_says_it_is_busy_gets_no_copy() {
    let (listener, client) = listen().await;
    let node = async {
        let (mut socket, request) = accept(&listener).await;
        assert!(request.contains("roost-processing"), "{request}");

        // Without the notice, a copy would be due after half an hour.
        skip(HOUR / 3).await;
        socket.write_all(b"HTTP/1.1 102 Processing\r\n\r\n").await.unwrap();
        for duration in [Duration::ZERO, HOUR / 4] {
            skip(duration).await;
            assert!(timeout(Duration::from_millis(200), listener.accept()).await.is_err());
        }

        // The node then hangs.
        skip(HOUR / 6).await;
        play(&listener, &[(200, DONE)]).await;
        socket
    };

    let (done, _socket) = tokio::join!(client.delete("/a", None), node);
    assert_eq!(done.unwrap().zxid, 7);
}

#[tokio::test]
async fn a_busy_node_gets_no_further_attempt_from_a_client_without_backoff() {
    let busy = Server::start(&[(429, r#"{"code":"busy","message":"full"}"#)]).await;
    let error = client(&[&busy.endpoint]).without_backoff().services().await.unwrap_err();
    assert!(error.is("busy"), "{error}");
    assert_eq!(busy.requests().len(), 1);
}

#[tokio::test]
async fn a_drain_is_started_before_it_is_awaited() {
    let report = |lagging| format!(r#"{{"path":"/p","notified":1,"lagging":{lagging},"zxid":7}}"#);
    let server = Server::start(&[(200, &report(1)), (200, &report(0))]).await;
    let wait = "all_subscribers".to_owned();
    let drain = Drain { deadline_ms: 5_000, wait, wait_ms: None, reason: None };

    assert_eq!(client(&[&server.endpoint]).drain("web", "a", &drain).await.unwrap().lagging, 0);
    let requests = server.requests();
    assert!(String::from_utf8_lossy(&requests[0].body).contains(r#""wait":"none""#));
    assert!(requests[1].line.starts_with("GET /v1/drain?instance=/p&wait_ms="));
}

#[tokio::test]
async fn a_member_is_only_used_after_a_failure_and_if_it_responds_for_the_same_cluster() {
    let mut script = [(503, NO_LEADER); 100];
    script[0] = (200, "1");
    let given = Server::start(&script).await;
    let (silent, _) = listen().await;
    let stranger = Server::start(&[(200, r#"{"cluster_id":"theirs"}"#), (200, "2")]).await;
    let member = Server::start(&[(200, r#"{"cluster_id":"ours"}"#), (200, "3")]).await;

    let silent = silent.local_addr().unwrap().to_string();
    let members = [silent, stranger.endpoint.clone(), member.endpoint.clone()];
    let client = client(&[&given.endpoint]).with_members(&members, Some("ours".into())).unwrap();
    assert_eq!(client.ask::<u8>("/", &[]).await, Ok(1));
    assert!(member.requests().is_empty());

    assert_eq!(client.ask::<u8>("/", &[]).await, Ok(3));
    let deadline = PollDeadline::start();
    while stranger.requests().is_empty() {
        deadline.check();
        tokio::task::yield_now().await;
    }
    assert_eq!(client.usable_endpoints().collect::<Vec<_>>(), [0, 3]);

    // The client stays with that member for as long as it belongs to the cluster.
    for (remaining, expected) in [(&members[1..], &member), (&members[..2], &given)] {
        let client = client.with_members(remaining, Some("ours".into())).unwrap();
        assert!(client.endpoint().ends_with(&expected.endpoint));
    }
}
