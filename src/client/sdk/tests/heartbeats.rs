//! Tests that closing a session leaves the connection of a heartbeat in flight intact.

use std::future::pending;
use std::time::Duration;

use axum::http::Method;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{TIMEOUT, registry};
use crate::client::tests::skip;
use crate::sdk::{Registration, Registry};

const TTL: Duration = Duration::from_secs(600);
/// A response that suits every request of a provider.
const SUCCESS: &str = r#"{"session":"0x1","token":"0x1.x","timeout_ms":600000,"zxid":1,
    "name":"web","id":"a:1","path":"/p","removed":1}"#;

/// Starts a node that never responds to a heartbeat, and only closes a session while one is still
/// connected. Also returns a future that skips ahead until a heartbeat has arrived.
async fn start_node() -> (Registry, impl Future<Output = ()>) {
    let (arrivals, mut has_arrived) = watch::channel(false);
    let connected = watch::Sender::new(());
    let handle = move |method: Method| async move {
        if method == Method::PUT {
            let _connected = connected.subscribe();
            arrivals.send_replace(true);
            pending::<()>().await;
        }
        if method == Method::DELETE && connected.is_closed() { "hung up" } else { SUCCESS }
    };

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let registry = registry(&listener.local_addr().unwrap().to_string());
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handle)).into_future());

    let heartbeat = async move {
        skip(TTL / 2).await;
        timeout(TIMEOUT, has_arrived.changed()).await.unwrap().unwrap();
    };
    (registry, heartbeat)
}

#[tokio::test]
async fn a_provider_that_stops_keeps_the_connection_of_its_heartbeat() {
    let (registry, heartbeat) = start_node().await;
    let registrar = registry.register("web", Registration::new("a", 1)).await.unwrap();
    heartbeat.await;
    assert_eq!(registrar.withdraw().await[0].error, None);
}

#[tokio::test]
async fn a_session_that_closes_keeps_the_connection_of_its_heartbeat() {
    let (registry, heartbeat) = start_node().await;
    let session = registry.session(TTL).await.unwrap();
    heartbeat.await;
    assert_eq!(session.close().await, Ok(()));
}
