//! Tests what a node sends to a client whose heartbeats have stopped arriving.

use std::time::Duration;

use roost::jute::Request;
use tokio::time::{sleep, timeout};

use crate::client::{Client, cluster, create, exists};
use crate::harness::in_time;

#[tokio::test(start_paused = true)]
async fn only_a_lock_holder_has_to_ping_before_it_gets_a_late_event() {
    const TIMEOUT_MS: i32 = 15_000;

    let (_cluster, servers) = cluster(1).await;
    let mut holder = Client::owning(servers[0], TIMEOUT_MS, "/lock").await;
    let mut reader = Client::with_timeout(servers[0], TIMEOUT_MS).await;
    for client in [&mut holder, &mut reader] {
        client.call(exists("/news", true)).await.unwrap_err();
    }

    // From here on, an event would make the holder trust its lock for longer than its session
    // lasts.
    sleep(Duration::from_millis(TIMEOUT_MS as u64 / 3)).await;
    Client::new(servers[0]).await.call(create("/news", 0)).await.unwrap();

    assert_eq!(in_time("the reader gets its event", reader.event()).await.2, "/news");
    assert!(timeout(Duration::from_millis(200), holder.event()).await.is_err());

    holder.send(&[Request::Ping]).await;
    assert_eq!(in_time("the holder gets its event", holder.event()).await.2, "/news");
}
