//! Tests that a node's files are private to its user, that well-known secrets are not accepted, and
//! that the cluster secret can be rotated.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use roost::client::Client;
use roost::client::model::Create;
use tokio::time::sleep;

use crate::harness::{Cluster, Node, Ports, Shell, WAIT_TIMEOUT, manual_page, roost, roost_with};

/// The placeholder secret from the example configurations.
const PLACEHOLDER_SECRET: &str = "replace me by a random text";
const REMEDY: &str = "openssl rand -hex 32";

/// Returns `dir` and everything under it, recursively.
pub(crate) fn list_recursively(dir: &Path) -> Vec<PathBuf> {
    let mut paths = vec![dir.to_owned()];
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        paths.extend(if path.is_dir() { list_recursively(&path) } else { vec![path] });
    }
    paths
}

/// Asserts that only the owner has access to `dir` and everything under it.
#[track_caller]
pub(crate) fn assert_private(dir: &Path) {
    for path in list_recursively(dir) {
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{}: {mode:o}", path.display());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn others_cannot_read_what_a_node_keeps() {
    let mut cluster = Cluster::start(1).await;
    let node = &mut cluster.nodes[0];
    let data = node.data_dir();
    assert!(["raft/log/1", "snap", "audit.log"].iter().all(|name| data.join(name).exists()));
    assert_private(&data);

    // Reset the permissions to what older versions used.
    node.stop().await;
    for path in list_recursively(&data) {
        let mode = if path.is_dir() { 0o755 } else { 0o644 };
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }
    node.spawn();
    node.wait_until_ready().await;
    assert_private(&data);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn placeholder_secret_blocks_init_but_only_warns_in_an_existing_cluster() {
    let ports = Ports::reserve();
    let dir = tempfile::tempdir().unwrap();
    let mut first = Node::new(1, dir.path(), &ports);
    let member = format!("--member=1=127.0.0.1:{},{}", first.peer, first.endpoint());
    for secret in [PLACEHOLDER_SECRET, "                    "] {
        first.secret = secret.into();
        first.spawn();
        first.wait_until_up().await;
        let outcome = roost(&first.endpoint(), &["init", &member]).await;
        outcome.assert_one_line_error(1, &["cluster.secret", REMEDY]);
        assert_eq!(first.client().cluster().await.unwrap().cluster_id, None);
        first.stop().await;
    }

    first.secret = "a secret of this test".into();
    first.spawn();
    first.wait_until_up().await;
    let outcome = roost(&first.endpoint(), &["init", &member]).await;
    assert_eq!(outcome.code, 0, "{outcome:?}");
    first.wait_until_ready().await;
    first.stop().await;

    // Simulate a cluster that was created when this secret was still accepted, and add a node to
    // it.
    let mut second = Node::new(2, dir.path(), &ports);
    for node in [&mut first, &mut second] {
        node.secret = PLACEHOLDER_SECRET.into();
        node.spawn();
        node.wait_until_up().await;
        node.process().wait_for_output(REMEDY).await;
    }

    first.wait_until_ready().await;
    let peer = format!("127.0.0.1:{}", second.peer);
    let args = ["join", "--node", "2", "--peer", &peer, "--http", &second.endpoint()];
    let outcome = roost(&first.endpoint(), &args).await;
    assert_eq!(outcome.code, 0, "{outcome:?}");
}

/// Parses the rotation steps from the manual. Each step is the value of `cluster.secret`, and of
/// `cluster.other_secret` if it is set.
fn rotation_steps<'a>(old: &'a str, new: &'a str) -> Vec<(&'a str, Option<&'a str>)> {
    let manual = manual_page("operations/SECURITY");
    let (_, section) = manual.split_once("### Rotate the cluster's secret").unwrap();
    assert!(
        section.contains("Before step 3, copy `metrics-credential` and `backup-credential` again")
    );

    let value = |cell: &str| match cell.trim() {
        "old" => Some(old),
        "new" => Some(new),
        "remove the key" => None,
        other => panic!("the manual says {other:?}"),
    };
    let step = |row: &str| {
        let cells: Vec<&str> = row.split('|').collect();
        (value(cells[2]).unwrap(), value(cells[3]))
    };

    (1..=3)
        .map(|number| {
            let row = section.lines().find(|line| line.starts_with(&format!("| {number} |")));
            step(row.unwrap())
        })
        .collect()
}

/// Scrapes the metrics of all nodes until `stop` is set, as Prometheus does. A node may be down
/// while it restarts, but none may reject the credential.
async fn scrape(credential: PathBuf, urls: Vec<String>, stop: Arc<AtomicBool>) {
    let http = reqwest::Client::new();
    while !stop.load(Ordering::Relaxed) {
        for url in &urls {
            let token = fs::read_to_string(&credential).unwrap();
            if let Ok(response) = http.get(url).bearer_auth(token.trim()).send().await {
                assert!(![401, 403].contains(&response.status().as_u16()), "{url}: {response:?}");
            }
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// Writes until `stop` is set, and returns the number of writes. Each write is conditional on the
/// previous one having been applied exactly once.
async fn write(client: Client, stop: Arc<AtomicBool>) -> i32 {
    client.create(&Create { path: "/used".into(), ..Create::default() }).await.unwrap();
    let mut version = 0;
    while !stop.load(Ordering::Relaxed) {
        client.set("/used", Vec::new(), Some(version)).await.unwrap();
        version += 1;
        sleep(Duration::from_millis(20)).await;
    }
    version
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restarts three nodes several times under load"]
async fn secret_is_rotated_as_the_manual_says_while_clients_use_the_cluster() {
    let mut cluster = Cluster::start(3).await;
    let shell = Shell { endpoints: cluster.endpoints() };
    let admin_auth = shell.ok("access user admin").await.trim().to_owned();
    shell.ok("access grant administer '/**' --to user:admin").await;
    let as_admin = async |args: &[&str]| {
        let outcome = roost_with(&shell.endpoints, &[("ROOST_AUTH", &admin_auth)], args).await;
        assert_eq!(outcome.code, 0, "{args:?}: {outcome:?}");
    };
    as_admin(&["access", "require", "--force"]).await;

    // Keep copies of the credentials, as Prometheus and backup hosts would.
    let copies = cluster.dir.path().to_owned();
    let data = cluster.nodes[0].data_dir();
    let copy = |name: &str| {
        fs::copy(data.join(name), copies.join("new")).unwrap();
        fs::rename(copies.join("new"), copies.join(name)).unwrap();
    };
    let can_back_up = async |node: &Node, credential: &str| {
        let [credential, file] =
            [credential, "saved"].map(|name| copies.join(name).display().to_string());
        roost(&node.endpoint(), &["--auth-file", &credential, "backup", &file]).await.code == 0
    };
    let credentials = ["metrics-credential", "backup-credential"];
    for name in credentials {
        copy(name);
    }
    fs::copy(copies.join("backup-credential"), copies.join("outdated")).unwrap();

    let (name, password) = admin_auth.split_once(':').unwrap();
    let client = cluster.client_from(0).with_credentials(name, password).with_timeout(WAIT_TIMEOUT);
    let urls = cluster.nodes.iter().map(|node| node.url("/metrics")).collect();
    let stop = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn(write(client, stop.clone()));
    let prometheus = tokio::spawn(scrape(copies.join(credentials[0]), urls, stop.clone()));

    let old = cluster.nodes[0].secret.clone();
    let new = "the new secret of this test";
    for (step, (secret, other)) in rotation_steps(&old, new).into_iter().enumerate() {
        if step == 2 {
            for name in credentials {
                copy(name);
            }
        }
        for node in &mut cluster.nodes {
            node.stop().await;
            node.secret = secret.to_owned();
            node.more =
                other.map_or_else(String::new, |value| format!("other_secret = {value:?}\n"));
            node.spawn();
            node.wait_until_ready().await;
            assert!(!writer.is_finished() && !prometheus.is_finished(), "a client was refused");
        }
        for node in &cluster.nodes {
            assert!(can_back_up(node, credentials[1]).await, "step {}, node {}", step + 1, node.id);
        }
    }

    assert!(!can_back_up(&cluster.nodes[1], "outdated").await, "its secret was removed");
    stop.store(true, Ordering::Relaxed);
    prometheus.await.unwrap();
    assert!(writer.await.unwrap() > 0);
    as_admin(&["access", "open"]).await;
    cluster.wait_for_agreement().await;

    // The old secret no longer works.
    let node = &mut cluster.nodes[2];
    node.stop().await;
    (node.secret, node.more) = (old.clone(), String::new());
    node.spawn();
    cluster.nodes[0].process().wait_for_output("does not know the cluster's secret").await;
    shell.ok("create /last").await;
    for node in &mut cluster.nodes {
        let output = node.process().output();
        assert!(!output.contains(new) && !output.contains(&old), "node {}: {output}", node.id);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_in_place_of_its_file_name_is_not_printed() {
    const KEY: &str = "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----";
    const LOGIN: &str = "bob:hunter2";
    let cluster = Cluster::start(1).await;
    let plain = cluster.endpoints();
    let secure = format!("https://{}", plain.trim_start_matches("http://"));

    for (endpoint, env, args) in [
        (&secure, &[("ROOST_KEY", KEY)][..], &["ls", "/"][..]),
        (&secure, &[("ROOST_CERT", KEY)], &["ls", "/"]),
        (&secure, &[], &["ls", "/", "--key", KEY]),
        (&plain, &[("ROOST_AUTH_FILE", LOGIN)], &["ls", "/"]),
        (&plain, &[], &["ls", "/", "--auth-file", LOGIN]),
        (&plain, &[], &["access", "user", "bob", "--password-file", "hunter2"]),
        (&plain, &[], &["site", "link", "hunter2"]),
    ] {
        let output = roost_with(endpoint, env, args).await;
        assert!(output.code != 0 && output.err.contains("name not shown"), "{args:?}: {output:?}");
        assert!(!output.err.contains("hunter2"), "{args:?}: {output:?}");
    }

    let serve = roost(&plain, &["serve", "--config", "[cluster]\nsecret = 'hunter2'"]).await;
    assert!(serve.err.contains("its contents") && !serve.err.contains("hunter2"), "{serve:?}");

    let help = roost_with(&plain, &[("ROOST_KEY", KEY)], &["ls", "--help"]).await;
    assert!(help.out.contains("ROOST_KEY") && !help.out.contains("hunter2"), "{help:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_whole_login_in_a_password_file_gets_a_warning() {
    let cluster = Cluster::start(1).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let args = ["access", "user", "bob", "--password-file", file.path().to_str().unwrap()];

    for (text, warns) in [("bob:a long password\n", true), ("another:long password\n", false)] {
        fs::write(&file, text).unwrap();
        let output = roost(&cluster.endpoints(), &args).await;
        assert_eq!(
            (output.code, output.err.contains("not NAME:PASSWORD")),
            (0, warns),
            "{output:?}"
        );
    }
}
