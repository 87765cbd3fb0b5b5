//! Tests the release of a lock during an outage.

use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{TIMEOUT, registry};
use crate::sdk::Registry;

/// Grants a lock, and counts the attempts to release it, all of which fail.
async fn handle(
    State(closes): State<watch::Sender<u32>>,
    request: Request,
) -> (StatusCode, &'static str) {
    if request.method() == Method::DELETE {
        // The delay exceeds the client's timeout, so each call makes one attempt.
        closes.send_modify(|count| *count += 1);
        let outage = r#"{"code":"no_leader","message":"none","retry_after_ms":60000}"#;
        return (StatusCode::SERVICE_UNAVAILABLE, outage);
    }

    let body = match request.uri().path() {
        "/v1/sessions" => r#"{"session":"0x1","token":"0x1.s","timeout_ms":600000,"zxid":2}"#,
        _ => r#"{"token":3,"znode":"/l/a","zxid":3}"#,
    };
    (StatusCode::OK, body)
}

async fn start_cluster() -> (Registry, watch::Receiver<u32>) {
    let (counter, closes) = watch::channel(0);
    let router = axum::Router::new().fallback(handle).with_state(counter);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let registry = registry(&listener.local_addr().unwrap().to_string());
    tokio::spawn(axum::serve(listener, router).into_future());
    (registry, closes)
}

#[tokio::test]
async fn the_outage_of_one_cluster_does_not_keep_an_exit_from_releasing_a_lock_of_another() {
    let (first, _) = start_cluster().await;
    let (second, mut closes) = start_cluster().await;

    let program = move || {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let locks = [first, second].map(|registry| runtime.block_on(registry.lock("/l")).unwrap());
        drop(runtime);
        drop(locks);
    };
    spawn_blocking(program).await.unwrap();
    timeout(TIMEOUT, closes.wait_for(|count| *count > 0)).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_failed_release_is_repeated_in_the_background() {
    for is_dropped in [false, true] {
        let (registry, mut closes) = start_cluster().await;
        let lock = registry.lock("/l").await.unwrap();
        if is_dropped {
            drop(lock);
        } else {
            assert!(lock.release().await.unwrap_err().is("no_leader"));
        }
        timeout(TIMEOUT, closes.wait_for(|count| *count >= 3)).await.unwrap().unwrap();
    }
}
