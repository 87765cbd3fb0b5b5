//! Tests that a session survives the loss of its connection, unless a policy shortens its timeout.

use std::time::Duration;

use roost::jute::{Create, Request, WriteOp};

use crate::client::{Client, cluster, create, set};
use crate::harness::until;

const POLICY: &str = r#"{"set_by":"a test","reason":"providers that die shall go at once","pattern":"/quick/**","grace_ms":200}"#;
/// Much longer than the grace period, but well below the test harness's timeout.
const TIMEOUT_MS: i32 = 4_000;

fn policy(data: &str) -> Request {
    let create_op = Create::open("/roost/policies/disconnect/quick", data.as_bytes(), 0);
    Request::Write(WriteOp::Create(create_op))
}

/// A node ignores disconnects until it has been healthy for a full session timeout.
async fn wait_until_disconnects_count() {
    tokio::time::sleep(Duration::from_millis(TIMEOUT_MS as u64 + 1_000)).await;
}

#[tokio::test(start_paused = true)]
async fn a_policy_expires_a_disconnected_session_after_its_grace_period() {
    let (cluster, servers) = cluster(3).await;
    let mut admin = Client::new(servers[0]).await;
    for path in ["/roost", "/roost/policies", "/roost/policies/disconnect", "/quick", "/slow"] {
        admin.call(create(path, 0)).await.unwrap();
    }
    admin.call(policy(POLICY)).await.unwrap();
    assert!(
        admin.call(set("/roost/policies/disconnect/quick", "{}")).await.is_err(),
        "not a valid policy"
    );
    cluster.settled().await;
    wait_until_disconnects_count().await;

    let connect = async |server: usize, path: &str| {
        Client::owning(servers[server], TIMEOUT_MS, &format!("{path}-{server}")).await
    };
    let mut slow = connect(0, "/slow/one").await;
    let mut quick = Vec::new();
    for server in 0..3 {
        quick.push(connect(server, "/quick/one").await);
    }

    // One client reconnects to another node within its grace period, and one stays connected.
    let moved = connect(1, "/quick/back").await;
    let sessions: Vec<_> = quick.iter().map(|client| client.session).collect();
    let hello = moved.reconnect_request(0);
    drop(quick);
    drop(moved);
    let mut moved = Client::connect(servers[2], hello).await.unwrap();

    until("they have all ended", || {
        let tree = cluster.node(1).local();
        sessions.iter().all(|session| tree.session(*session).is_none()).then_some(())
    })
    .await;

    // This session is still connected but sends nothing. If the others had got their full timeout,
    // it would have expired before them.
    assert!(cluster.node(1).local().session(slow.session).is_some());
    moved.call(set("/quick", "the one that came back lives")).await.unwrap();
    slow.call(set("/slow", "and the one that stayed")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_observing_policy_audits_but_does_not_shorten_sessions() {
    let (cluster, servers) = cluster(1).await;
    let mut admin = Client::new(servers[0]).await;
    for path in ["/roost", "/roost/policies", "/roost/policies/disconnect", "/quick"] {
        admin.call(create(path, 0)).await.unwrap();
    }
    admin.call(policy(&POLICY.replacen('{', r#"{"mode":"observe","#, 1))).await.unwrap();

    let audit_line = || {
        let lines = cluster.node(1).access().audit_after(0, usize::MAX);
        lines.iter().find(|line| line.op == "disconnect").cloned()
    };

    wait_until_disconnects_count().await;
    let client = Client::owning(servers[0], TIMEOUT_MS, "/quick/one").await;
    let session = client.session;
    assert_eq!(roost::node::grace_ms(&cluster.node(1).local(), session), None);
    drop(client);

    let line = until("the disconnect is audited", audit_line).await;
    assert_eq!((line.result, line.rule.as_deref()), ("observed", Some("quick")));
    assert_eq!((&line.session, &*line.path), (&Some(session.to_string()), "/quick/one"));
    assert!(line.why.as_ref().unwrap().contains("200 ms"), "{line:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_for_instances_does_not_shorten_a_session_with_a_lock() {
    let (cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;
    for path in ["/roost", "/roost/policies", "/roost/policies/disconnect", "/quick"] {
        client.call(create(path, 0)).await.unwrap();
    }
    client.call(policy(POLICY)).await.unwrap();

    let session = client.session;
    let grace_ms = || roost::node::grace_ms(&cluster.node(1).local(), session);

    client.call(create("/quick/one", 1)).await.unwrap();
    assert_eq!(grace_ms(), Some(200));

    client.call(create("/lock", 1)).await.unwrap();
    assert_eq!(grace_ms(), None);
}
