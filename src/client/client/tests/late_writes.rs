//! Tests that a write is not sent again after the cluster has forgotten it, or its caller has left.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::balancer::{DONE, HOUR, accept, listen, play, respond};
use super::{NO_LEADER, skip};
use crate::client::Error;

const FORGOTTEN: &str = r#"{"code":"key_forgotten","message":"?"}"#;

/// Sends a response with `headers`, and waits until the client has read it.
async fn respond_with(mut socket: TcpStream, status: u16, headers: &str, body: &str) {
    let length = body.len();
    let response = format!(
        "HTTP/1.1 {status} X\r\n{headers}connection: close\r\ncontent-length: {length}\r\n\r\n{body}"
    );
    socket.write_all(response.as_bytes()).await.unwrap();
    let _ = socket.read(&mut [0]).await;
}

async fn respond_forgotten(socket: TcpStream, remembered_ms: u128) {
    let headers = format!("roost-zxid: 90\r\nroost-remembered-ms: {remembered_ms}\r\n");
    respond_with(socket, 409, &headers, FORGOTTEN).await;
}

#[tokio::test]
async fn a_forgotten_write_is_resent_if_it_cannot_have_been_applied() {
    // The first attempt is rejected, or is lost but recent enough to be remembered.
    for (status, body, remembered_ms) in [(503, NO_LEADER, 0), (502, "", HOUR.as_millis())] {
        let (listener, client) = listen().await;
        let node = async {
            respond_with(accept(&listener).await.0, 200, "roost-zxid: 5\r\n", "1").await;

            let (socket, first) = accept(&listener).await;
            assert!(first.contains("roost-sent-after: 5\r\n"), "{first}");
            respond_with(socket, status, "roost-zxid: 6\r\n", body).await;

            let (socket, second) = accept(&listener).await;
            assert_eq!(second, first);
            respond_forgotten(socket, remembered_ms).await;

            let third = play(&listener, &[(200, DONE)]).await;
            assert_eq!(third, [first.replace("sent-after: 5", "sent-after: 90")]);
        };
        let calls = async {
            client.ask::<u8>("/", &[]).await.unwrap();
            client.delete("/a", None).await.unwrap();
        };
        tokio::join!(calls, node);
    }
}

#[tokio::test]
async fn a_first_attempt_succeeds_although_a_gateway_removes_the_headers() {
    let (listener, client) = listen().await;
    let client = client.impatient();
    let gateway = async {
        respond_with(accept(&listener).await.0, 409, "", FORGOTTEN).await;
        play(&listener, &[(200, DONE)]).await
    };

    let (done, resent) = tokio::join!(client.delete("/a", None), gateway);
    assert!(done.is_ok() && !resent[0].contains("roost-sent-after"), "{done:?}: {resent:?}");
}

#[tokio::test]
async fn a_forgotten_write_that_may_have_been_applied_has_an_unknown_outcome() {
    let (listener, client) = listen().await;
    let node = async {
        play(&listener, &[(502, "")]).await;
        respond_forgotten(accept(&listener).await.0, 1).await;
        accept(&listener).await.1
    };

    tokio::select! {
        outcome = client.delete("/a", None) => assert!(matches!(outcome, Err(Error::Timeout(_)))),
        request = node => panic!("sent again: {request}"),
    }
}

#[tokio::test]
async fn an_open_attempt_can_still_succeed_after_its_copy_was_forgotten() {
    let (listener, client) = listen().await;
    let node = async {
        let (mut first, _) = accept(&listener).await;
        skip(HOUR / 2).await;
        respond_forgotten(accept(&listener).await.0, 1_000).await;
        respond(&mut first, 200, DONE).await;
    };

    let (done, ()) = tokio::join!(client.delete("/a", None), node);
    assert_eq!(done.unwrap().zxid, 7);
}

#[tokio::test]
async fn the_rest_of_a_cancelled_write_is_never_sent() {
    let (listener, client) = listen().await;
    let (mut socket, _) = tokio::select! {
        outcome = client.set("/a", vec![0; 1 << 20], None) => panic!("{outcome:?}"),
        accepted = accept(&listener) => accepted,
    };

    let rest = socket.read_to_end(&mut Vec::new()).await;
    assert_eq!(rest.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn the_close_of_a_session_is_delivered_although_it_was_cancelled() {
    let (listener, client) = listen().await;
    let (mut socket, _) = tokio::select! {
        outcome = client.close_session("0x1.s") => panic!("{outcome:?}"),
        accepted = accept(&listener) => accepted,
    };
    socket.read_to_end(&mut Vec::new()).await.unwrap();
}
