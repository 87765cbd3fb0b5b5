//! Tests `roost session close` when the response to its first attempt does not arrive.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::io::{self, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use crate::harness::{Cluster, Shell};

/// Relays one connection, but closes it instead of passing on the response to a closed session.
async fn relay(mut client: TcpStream, node: String, has_dropped: Arc<AtomicBool>) {
    let mut server = TcpStream::connect(node).await.unwrap();
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();

    let responses = async {
        let mut buffer = [0; 4_096];
        while let Ok(length @ 1..) = from_server.read(&mut buffer).await {
            if String::from_utf8_lossy(&buffer[..length]).contains(r#"{"removed":"#) {
                has_dropped.store(true, Relaxed);
                return;
            }
            to_client.write_all(&buffer[..length]).await.unwrap();
        }
    };
    tokio::select! {
        _ = io::copy(&mut from_client, &mut to_server) => {}
        () = responses => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closing_succeeds_although_the_retry_finds_the_session_gone() {
    let cluster = Cluster::start(1).await;
    let node = cluster.nodes[0].endpoint();
    let token = cluster.nodes[0].client().open_session(600_000).await.unwrap().token;

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let shell = Shell { endpoints: listener.local_addr().unwrap().to_string() };
    let has_dropped = Arc::new(AtomicBool::new(false));
    let shared = has_dropped.clone();
    let _proxy = AbortOnDropHandle::new(tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, node.clone(), shared.clone()));
        }
    }));

    assert_eq!(shell.run(&format!("create --ephemeral --session {token} /lock x")).await.code, 0);
    assert_eq!(shell.json(&format!("session close {token}")).await["removed"], 1);
    assert!(has_dropped.load(Relaxed));

    // A session that was gone before the command started is still an error.
    assert_eq!(shell.run(&format!("session close {token}")).await.code, 1);
}
