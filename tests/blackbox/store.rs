//! Tests that a node refuses to start from a corrupt or incompatible data directory, with a
//! one-line error that names it.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use roost::client::model::Create;

use crate::harness::{Cluster, Node, eventually, roost, seed};

/// Returns a stopped single-node cluster that has stored some data.
async fn stopped_cluster() -> Cluster {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    for index in 0..40 {
        let path = format!("/z{index}");
        let data = vec![b'x'; 20_000];
        client.create(&Create { path, data, ..Create::default() }).await.unwrap();
    }
    cluster.nodes[0].stop().await;
    cluster
}

/// Copies a directory recursively.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_with_a_newer_format_is_rejected_and_left_untouched() {
    let mut cluster = stopped_cluster().await;
    let node = &mut cluster.nodes[0];
    let log = node.data_dir().join("raft/log/1");
    // The format version follows the seven magic bytes.
    let set_format = |format: u8| {
        let log = OpenOptions::new().write(true).open(&log).unwrap();
        log.write_all_at(&[format], 7).unwrap();
    };

    set_format(6);
    let outcome = node.run_expecting_failure(&node.config()).await;
    outcome.assert_one_line_error(1, &["format 6", "up to 5", "newer version"]);
    let dump = roost("", &["dump", &node.data_dir().display().to_string()]).await;
    dump.assert_one_line_error(1, &["format 6"]);

    // Nothing was modified, so all data is back once the version is restored.
    set_format(5);
    node.spawn();
    node.wait_until_ready().await;
    assert_eq!(
        node.client().get("/z39", Default::default()).await.unwrap().stat.data_length,
        20_000
    );
}

/// Starts a node whose store may be corrupt. It must either refuse to start, or start with all its
/// data because the damage was harmless. Returns whether it refused.
async fn refuses_or_has_all(node: &mut Node) -> bool {
    node.spawn();
    let exit_status = eventually("the node starts or refuses to start", async || {
        if let Some(status) = node.process().try_wait() {
            return Some(Some(status));
        }
        node.client().impatient().ready().await.ok().map(|()| None)
    })
    .await;

    let log = node.dir.join("log");
    if let Some(status) = exit_status {
        let output = node.process().output();
        let errors: Vec<&str> = output.lines().filter(|line| line.starts_with("roost: ")).collect();
        assert_eq!((status.code(), errors.len()), (Some(1), 1), "{output}");
        assert!(errors[0].contains(&node.dir.display().to_string()), "{output}");
        assert!(!output.contains("panicked"), "{output}");
    } else {
        for index in 0..40 {
            let znode = node.client().get(&format!("/z{index}"), Default::default()).await;
            assert_eq!(znode.unwrap().stat.data_length, 20_000);
        }
        node.kill9();
    }

    node.process = None;
    fs::remove_file(log).unwrap();
    exit_status.is_some()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_store_is_rejected_by_name_unless_the_damage_is_harmless() {
    let mut cluster = stopped_cluster().await;
    let node = &mut cluster.nodes[0];
    let mut random = StdRng::seed_from_u64(seed());
    let good = node.dir.join("good");
    let log = node.data_dir().join("raft/log/1");
    fs::rename(node.data_dir(), &good).unwrap();
    let bytes = fs::read(good.join("raft/log/1")).unwrap();
    let length = bytes.iter().rposition(|byte| *byte != 0).unwrap() as u64;

    let mut refused = 0;
    for round in 0..10 {
        copy(&good, &node.data_dir());
        let file = OpenOptions::new().read(true).write(true).open(&log).unwrap();
        match round {
            0 => file.set_len(0).unwrap(),
            1 => file.set_len(random.random_range(1..length)).unwrap(),
            2 => fs::remove_file(&log).unwrap(),
            3 => fs::write(log.with_file_name("mark"), b"garbage").unwrap(),
            _ => {
                // Corrupt a run of bytes somewhere in the written part of the log.
                let mut bytes = vec![0; 4096];
                let offset = random.random_range(0..length);
                let count = file.read_at(&mut bytes, offset).unwrap();
                for byte in &mut bytes[..count] {
                    *byte ^= 0x55;
                }
                file.write_at(&bytes[..count], offset).unwrap();
            }
        }
        drop(file);

        refused += u32::from(refuses_or_has_all(node).await);
        fs::remove_dir_all(node.data_dir()).unwrap();
    }
    assert!(refused >= 5, "only {refused} of 10 corruptions were detected");

    // The intact copy still starts.
    copy(&good, &node.data_dir());
    assert!(!refuses_or_has_all(node).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_reports_missing_data_and_recovers_when_it_is_back() {
    let mut cluster = Cluster::start(3).await;
    let lost = cluster.leader().await;
    let endpoints = cluster.endpoints_from(lost + 1).join(",");
    let client = cluster.client_from(lost + 1);
    let node = &mut cluster.nodes[lost];
    let id = node.id;
    let aside = node.dir.join("aside");

    // Simulate unmounting the volume.
    fs::rename(node.data_dir(), &aside).unwrap();
    let expected =
        format!("node {id} is not ready: this node has failed: its data has disappeared");
    eventually("the reason in the status", async || {
        let outcome = roost(&endpoints, &["status"]).await;
        outcome.out.contains(&expected).then_some(())
    })
    .await;

    let outcome = roost(&endpoints, &["doctor"]).await;
    let first_line = outcome.out.lines().next().unwrap_or_default();
    assert!(
        first_line.starts_with(&format!("CRITICAL  node {id} has failed: its data has")),
        "{outcome:?}"
    );
    let metrics = reqwest::get(node.url("/metrics")).await.unwrap().text().await.unwrap();
    assert!(metrics.contains("\nroost_data_missing 1"), "{metrics}");
    assert!(node.process().output().contains("has stopped acknowledging writes"));

    // The other nodes keep working, and this node recovers once its data is back.
    let create = Create { path: "/later".to_owned(), ..Create::default() };
    eventually("a write", async || client.create(&create).await.ok()).await;
    let rejected_write = || Create { path: "/lost".to_owned(), ..Create::default() };
    assert!(node.client().impatient().create(&rejected_write()).await.is_err());

    fs::rename(&aside, node.data_dir()).unwrap();
    assert_eq!(node.process().wait_for_exit().await.code(), Some(1));
    node.spawn();
    node.wait_until_ready().await;
    cluster.wait_for_agreement().await;
}
