//! Tests that `roost dump` prints the state of a stopped node.

use std::process::{Command, Stdio};

use roost::client::model::{Create, Mode};
use serde_json::Value;

use crate::harness::{Cluster, ROOST, eventually, in_silent_session, roost};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dump_of_a_stopped_node_has_the_zxid_and_the_digest_that_the_node_had() {
    let mut cluster = Cluster::start_stable(3).await;
    let client = cluster.client_from(1);
    let path = "/a \u{e9}".to_owned();
    let data = b"\x00binary".to_vec();
    client.create(&Create { path: path.clone(), data, ..Create::default() }).await.unwrap();
    for value in 0..50 {
        client.set(&path, value.to_string().into_bytes(), None).await.unwrap();
    }
    client.create(&Create { path: path.clone(), ..Create::default() }).await.unwrap_err();

    let session = client.open_session(600_000).await.unwrap();
    // Also let a session expire, because the leader's log entry for an expiry differs from what the
    // tree applies.
    let gone = Create { path: "/gone".into(), mode: Mode::Ephemeral, ..Create::default() };
    let short = in_silent_session(&client, 1_000, async |owner| owner.create(&gone).await).await;
    eventually("a session ends", async || {
        client.get("/gone", Default::default()).await.is_err().then_some(())
    })
    .await;
    let agreed = cluster.wait_for_agreement().await;

    // The directory of a running node is left alone.
    let dir = cluster.nodes[0].data_dir().display().to_string();
    let rejected = roost("", &["dump", &dir]).await;
    rejected.assert_one_line_error(1, &["in use by another process", &dir]);

    for node in &mut cluster.nodes {
        node.stop().await;
    }

    // A node removes this directory when it starts, but a power failure can restore the pointer to
    // it, so the dump must keep it.
    let older = cluster.nodes[0].data_dir().join("snap/999");
    std::fs::create_dir(&older).unwrap();

    for node in &cluster.nodes {
        let dir = node.data_dir().display().to_string();
        let text = roost("", &["dump", &dir]).await;
        assert!(text.code == 0 && text.err.is_empty(), "{}", text.err);
        let state = format!("tree: zxid={} digest={} ", agreed.zxid, agreed.digest);
        assert!(text.out.contains(&state), "{state}, but: {}", text.out);
        assert!(text.out.contains(&format!("session {}", session.session)));
        let expiry = text.out.lines().find(|line| line.contains("Expire {"));
        assert!(expiry.is_some_and(|line| line.contains("Removed")), "{expiry:?}");
        assert!(!text.out.contains(&format!("session {} ", short.session)), "{}", text.out);
        assert!(text.out.contains("\"49\""), "{}", text.out);

        let json = roost("", &["--json", "dump", &dir]).await;
        let lines: Vec<Value> =
            json.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let state = lines.iter().find(|line| line["digest"].is_string()).unwrap();
        assert_eq!(
            (&state["zxid"], &state["digest"]),
            (&agreed.zxid.into(), &agreed.digest.clone().into())
        );
        let zxids: Vec<u64> = lines
            .iter()
            .filter(|line| line["index"].is_u64())
            .filter_map(|line| line["zxid"].as_u64())
            .collect();
        assert!(zxids.windows(2).all(|pair| pair[0] < pair[1]), "{zxids:?}");
        assert_eq!(zxids.last(), Some(&agreed.zxid));

        let tree = roost("", &["dump", "--no-log", &dir]).await;
        assert!(tree.out.starts_with("tree: "), "{}", tree.out);
        let log = roost("", &["dump", "--no-tree", &dir]).await;
        assert!(!log.out.contains("tree: ") && log.out.contains("SetData"), "{}", log.out);
    }

    let dir = cluster.nodes[0].data_dir().display().to_string();
    assert_quiet_on_closed_pipe(&["dump", &dir]);
    assert!(older.exists());

    let nothing = cluster.dir.path().join("nothing").display().to_string();
    roost("", &["dump", &nothing]).await.assert_one_line_error(1, &["not a node's data directory"]);
    let was_created = cluster.dir.path().join("nothing").exists();
    assert!(!was_created, "inspecting it must not create it");

    // A dump changes nothing, so the nodes can continue from their data.
    for node in &mut cluster.nodes {
        node.spawn();
    }
    cluster.wait_until_all_ready().await;
    assert!(cluster.wait_for_agreement().await.zxid >= agreed.zxid);
    client.session(&session.session).await.unwrap();
}

/// Checks that the command exits quietly if its reader goes away, as in `roost dump … | head`.
fn assert_quiet_on_closed_pipe(args: &[&str]) {
    let (reader, writer) = std::io::pipe().unwrap();
    let mut command = Command::new(ROOST);
    command.args(args).stdin(Stdio::null()).stdout(writer).stderr(Stdio::piped());
    let child = command.spawn().unwrap();

    drop((command, reader));
    let output = child.wait_with_output().unwrap();
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && err.is_empty(), "{}: {err}", output.status);
}
