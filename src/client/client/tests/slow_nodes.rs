//! Tests that the client keeps its connections to nodes that are only slow.

use std::time::Duration;

use tokio::io::AsyncReadExt;

use super::balancer::{DONE, HOUR, accept, listen, respond};
use super::{client, filter, skip};
use crate::client::model::WatchEvent;

#[tokio::test]
async fn a_node_that_responds_after_its_turn_decides_the_call_and_keeps_its_connection() {
    let (slow, first) = listen().await;
    let (slower, second) = listen().await;
    let client = client(&[first.endpoint(), second.endpoint()]).with_timeout(HOUR);

    let nodes = async {
        let (mut socket, _) = accept(&slow).await;
        skip(HOUR / 2).await;
        let _copy = accept(&slower).await;
        respond(&mut socket, 200, DONE).await;

        assert_ne!(socket.read(&mut [0; 4_096]).await.unwrap(), 0, "the connection was closed");
        respond(&mut socket, 200, DONE).await;
    };
    let calls = async {
        client.delete("/a", None).await.unwrap();
        client.delete("/b", None).await.unwrap();
    };
    tokio::join!(calls, nodes);
}

#[tokio::test]
async fn a_stream_that_becomes_stale_keeps_waiting_for_its_new_connection() {
    let (listener, client) = listen().await;
    let mut watch = client.impatient().watch(&filter(), None);

    let node = async {
        // The first stream ends together with its connection.
        let (socket, _) = accept(&listener).await;
        socket.writable().await.unwrap();
        socket.try_write(b"HTTP/1.1 200 OK\r\n\r\n:\n\n").unwrap();
        drop(socket);

        let (mut socket, _) = accept(&listener).await;
        skip(Duration::from_secs(3)).await;
        respond(&mut socket, 200, "id: 7\nevent: progress\n\n").await;
        accept(&listener).await.1
    };
    tokio::select! {
        event = watch.next() => assert_eq!(event, Ok(WatchEvent::Progress { zxid: 7 })),
        request = node => panic!("sent again: {request}"),
    }
}
