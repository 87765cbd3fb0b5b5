//! Tests pausing the leader or the whole cluster with SIGSTOP. No session whose client has renewed
//! it may expire. This is the fourth rule of `roost::session`.

use std::time::Duration;

use nix::sys::signal::Signal;
use roost::client::Client;
use roost::client::model::{Create, Mode, OpenedSession};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::harness::{Cluster, eventually};

const TIMEOUT_MS: u64 = 3_000;
const TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS);
/// The timeout of the sessions whose clients use only the paused leader. No other node gets their
/// heartbeats, so they only have the fresh timeout that the next leader gives them. If it were
/// merely as long as the pause, their heartbeats would have to reach the leader within one election
/// after the pause, which is too tight on a busy machine.
const HELD_MS: u64 = 4 * TIMEOUT_MS;

/// Opens a session through `client` and creates one ephemeral znode in it.
async fn open(client: &Client, path: &str, timeout_ms: u64) -> OpenedSession {
    let opened = client.open_session(timeout_ms).await.unwrap();
    assert_eq!(opened.timeout_ms, timeout_ms);
    let create = Create { path: path.into(), mode: Mode::Ephemeral, ..Create::default() };
    client.with_session(&opened.token).create(&create).await.unwrap();
    opened
}

/// Renews a session six times per timeout until it is aborted. The task returns the first error.
fn keep_alive(client: Client, token: String) -> JoinHandle<roost::client::Error> {
    tokio::spawn(async move {
        loop {
            if let Err(error) = client.renew_session(&token).await {
                return error;
            }
            // The interval between renewals, as in a real client.
            sleep(TIMEOUT / 6).await;
        }
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: pauses a process for longer than a session timeout"]
async fn rule_4_a_leader_paused_for_longer_than_the_timeouts_costs_nobody_a_session() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let paused = &cluster.nodes[leader];
    let elsewhere = [1, 2].map(|offset| cluster.nodes[(leader + offset) % 3].client());

    let mut keepers = Vec::new();
    for index in 0..10 {
        let client = elsewhere[index % 2].clone();
        let session = open(&client, &format!("/elsewhere-{index}"), TIMEOUT_MS).await;
        keepers.push(keep_alive(client, session.token));
    }

    let mut held = Vec::new();
    for index in 0..5 {
        let session = open(&paused.client(), &format!("/held-{index}"), HELD_MS).await;
        held.push((paused.client(), session));
    }

    paused.process.as_ref().unwrap().signal(Signal::SIGSTOP);
    let stopped = Instant::now();
    let pending: Vec<_> = held
        .iter()
        .map(|(client, session)| {
            let client = client.with_timeout(Duration::from_secs(40));
            let token = session.token.clone();
            tokio::spawn(async move { client.renew_session(&token).await })
        })
        .collect();

    eventually("a new leader", async || {
        let cluster = elsewhere[0].cluster().await.ok()?;
        (cluster.leader.is_some() && cluster.leader != Some(paused.id)).then_some(())
    })
    .await;
    // This sleep is the pause under test, so its length matters.
    tokio::time::sleep_until(stopped + TIMEOUT + TIMEOUT / 20).await;
    paused.process.as_ref().unwrap().signal(Signal::SIGCONT);

    for pending in pending {
        pending.await.unwrap().expect("no session may expire");
    }

    for index in 0..10 {
        let path = format!("/elsewhere-{index}");
        elsewhere[0].get(&path, Default::default()).await.expect("no session may expire");
    }
    for index in 0..5 {
        let path = format!("/held-{index}");
        elsewhere[0].get(&path, Default::default()).await.expect("no session may expire");
    }

    for keeper in keepers {
        assert!(!keeper.is_finished(), "{}", keeper.await.unwrap());
        keeper.abort();
    }
    cluster.wait_for_agreement().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: pauses processes for twice a session timeout"]
async fn rule_4_a_cluster_paused_for_longer_than_the_timeouts_expires_nobody() {
    let mut cluster = Cluster::start(3).await;
    let mut sessions = Vec::new();
    let mut keepers = Vec::new();
    for index in 0..9 {
        let client = cluster.nodes[index % 3].client();
        let session = open(&client, &format!("/e{index}"), TIMEOUT_MS).await;
        // Keep renewing, because on a busy machine opening the other sessions can take longer than
        // the timeout.
        keepers.push(keep_alive(client.clone(), session.token.clone()));
        sessions.push((session, client));
    }

    for keeper in keepers {
        assert!(!keeper.is_finished(), "{}", keeper.await.unwrap());
        keeper.abort();
    }

    for node in &cluster.nodes {
        node.process.as_ref().unwrap().signal(Signal::SIGSTOP);
    }
    // This sleep is the pause under test, so its length matters.
    sleep(2 * TIMEOUT).await;

    // All renewals are sent before any node resumes, and get their responses afterwards.
    let renewals: Vec<_> = sessions
        .iter()
        .map(|(session, client)| {
            let client = client.with_timeout(Duration::from_secs(40));
            let token = session.token.clone();
            tokio::spawn(async move { client.renew_session(&token).await })
        })
        .collect();
    for node in &cluster.nodes {
        node.process.as_ref().unwrap().signal(Signal::SIGCONT);
    }

    // A real client keeps renewing. Otherwise the sessions would rightly expire during the checks
    // below, if those take longer than the timeout.
    let keepers: Vec<_> = sessions
        .iter()
        .map(|(session, client)| keep_alive(client.clone(), session.token.clone()))
        .collect();

    for renewal in renewals {
        renewal.await.unwrap().expect("no session may expire");
    }
    cluster.wait_until_all_ready().await;
    for index in 0..9 {
        let client = cluster.client_from(index % 3);
        client.get(&format!("/e{index}"), Default::default()).await.expect("no session may expire");
    }
    cluster.wait_for_agreement().await;

    for keeper in keepers {
        keeper.abort();
    }
}
