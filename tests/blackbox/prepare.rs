//! Tests that a cluster created by `roost prepare` requires TLS and authentication from the very
//! start.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use nix::sys::signal::Signal;
use roost::config::Config;
use roost::server::local_endpoint;
use roost::tls::{TlsFiles, names_in};
use roost_core::checkup::COUNTED;
use roost_net::tls::Connector;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::harness::{Ports, Process, ROOST, Shell, eventually, manual_page};

/// Runs `roost` with the environment that `roost prepare` has written, after the shell commands in
/// `changes`.
fn run(dir: &Path, changes: &str, line: &str) -> Output {
    let script = format!(". '{}' && {changes} exec \"$0\" {line}", dir.join("env").display());
    Command::new("sh").args(["-c", &script, ROOST]).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[tokio::test]
async fn an_added_node_gets_the_next_id_and_the_secrets_of_its_cluster() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("cluster");
    let prepare = format!("prepare --dir {}", dir.display());
    let shell = Shell { endpoints: String::new() };
    shell.ok(&format!("{prepare} a b c")).await;

    let steps = shell.ok(&format!("{prepare} --add d,10.0.0.4")).await;
    assert!(
        steps.contains("roost join --node 4 --peer d:7081 --http d:8081 --zk d:2181"),
        "{steps}"
    );
    let [old, new] =
        ["a", "d"].map(|name| Config::load(&dir.join(name).join("node.toml")).unwrap());
    assert_eq!((new.node.id, new.cluster.secret), (4, old.cluster.secret));
    assert!(names_in(&dir.join("d/node.crt")).unwrap().contains(&"10.0.0.4".to_owned()));

    shell.fails(1, &format!("{prepare} --add d"), &["already exists", "--id 5"]).await;
    shell.fails(1, &format!("{prepare} --add --id 2 e"), &["node 2 exists"]).await;
    shell.fails(1, &format!("{prepare} --add --id 255 e f"), &["256"]).await;
    assert!(!dir.join("e").exists());
}

#[tokio::test]
async fn nodes_with_automatic_membership_share_one_directory() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("cluster");
    let prepare = format!("prepare --dir {}", dir.display());
    let shell = Shell { endpoints: String::new() };
    shell.fails(2, &format!("{prepare} --join roost.test"), &["own names"]).await;
    shell.ok(&format!("{prepare} --join roost.test,*.nodes.test")).await;

    let config = Config::load(&dir.join("roost.test/node.toml")).unwrap();
    assert_eq!(config.membership.join, ["roost.test:7081"]);
    shell.fails(1, &format!("{prepare} --add d"), &["the same files"]).await;
}

/// The nodes of the clusters that these tests start.
const NAMES: [&str; 3] = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];

/// Runs `roost prepare` in `parent`.
fn prepare(parent: &Path) -> Output {
    Command::new(ROOST).arg("prepare").args(NAMES).current_dir(parent).output().unwrap()
}

fn data_dir(parent: &Path, name: &str) -> PathBuf {
    parent.join(format!("data-{name}"))
}

/// Prepares a cluster in `parent`, and returns the directory with its files. The files are adapted,
/// because the test uses other directories, and the default ports may be in use.
fn prepare_locally(parent: &Path, ports: &Ports) -> PathBuf {
    let prepared = prepare(parent);
    assert!(prepared.status.success(), "{prepared:?}");
    let dir = parent.join("cluster");

    let with_test_ports = |text: &str| {
        let ports = [(8081, ports.get(0)), (7081, ports.get(1)), (2181, ports.get(2))];
        let replace = |text: String, (usual, own): (u16, u16)| {
            text.replace(&format!(":{usual}"), &format!(":{own}"))
        };
        ports.into_iter().fold(text.to_owned(), replace)
    };
    let env = dir.join("env");
    fs::write(&env, with_test_ports(&fs::read_to_string(&env).unwrap())).unwrap();
    for name in NAMES {
        let files = dir.join(name);
        let data = data_dir(parent, name);
        let config = files.join("node.toml");
        let text = with_test_ports(&fs::read_to_string(&config).unwrap()).replace("0.0.0.0", name);
        let text = text.replace("/etc/roost", &files.display().to_string());
        fs::write(&config, text.replace("/var/lib/roost", &data.display().to_string())).unwrap();
    }
    dir
}

fn start_nodes(parent: &Path) -> [Process; 3] {
    NAMES.map(|name| {
        let config = parent.join("cluster").join(name).join("node.toml").display().to_string();
        Process::roost(&["serve", "--config", &config], "", &parent.join(format!("log-{name}")))
    })
}

/// Sends a request that the console sends before anyone has logged in, and returns the status line.
async fn get_like_the_console(dir: &Path, port: u16, path: &str) -> String {
    let files = TlsFiles { ca: Some(dir.join("ca.crt")), certificate: None, key: None };
    let connector = Connector::from_files(&files).unwrap();
    let address = format!("{}:{port}", NAMES[0]);
    let socket = TcpStream::connect(&address).await.unwrap();
    let mut stream = BufReader::new(connector.handshake(socket, &address).await.unwrap());

    let request = format!(
        "GET /v1/{path} HTTP/1.1\r\nHost: {address}\r\nX-Requested-With: roost-console\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();

    let mut status = String::new();
    stream.read_line(&mut status).await.unwrap();
    status
}

#[test]
fn only_the_zookeeper_port_gets_the_minimum_session_timeout_of_zookeeper() {
    let parent = tempfile::tempdir().unwrap();
    assert!(prepare(parent.path()).status.success());

    let file = parent.path().join("cluster").join(NAMES[0]).join("node.toml");
    let config = roost::config::Config::parse(&fs::read_to_string(file).unwrap()).unwrap();
    assert_eq!((config.zk.session_timeout_ms_min, config.sessions.timeout_ms_min), (4_000, 1_000));
}

#[test]
fn git_ignores_the_prepared_secrets() {
    let parent = tempfile::tempdir().unwrap();
    assert!(prepare(parent.path()).status.success());
    assert_eq!(fs::read_to_string(parent.path().join("cluster/.gitignore")).unwrap(), "*\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg(target_os = "linux")]
async fn a_cluster_that_is_installed_and_used_by_the_manual_has_no_warning() {
    // These findings depend on the machine that runs the test, and on its load.
    const OF_THE_MACHINE: &[&str] = &[
        "disk",
        "disk_room",
        "heavy_clients",
        "lag",
        "overloaded",
        "slow_disk",
        "slow_network",
        "small_node",
        "stalled",
    ];

    let parent = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let dir = prepare_locally(parent.path(), &ports);
    let _nodes = start_nodes(parent.path());
    eventually("the cluster is created", async || {
        run(&dir, "", "init --strict").status.success().then_some(())
    })
    .await;

    // Run the manual's commands for the first applications.
    let manual = manual_page("operations/INSTALL");
    let (_, section) = manual.split_once("## Connect ").unwrap();
    let (section, _) = section.split_once("\n## ").unwrap();
    let blocks = section.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let [grant, provide, look_up, _doctor] = blocks.collect::<Vec<_>>()[..] else {
        panic!("the steps in docs/operations/INSTALL.md have changed");
    };
    let shell = |block: &str| {
        let bin = Path::new(ROOST).parent().unwrap().display();
        let script = format!("set -e; PATH='{bin}':$PATH; . cluster/env; {block}");
        let mut command = Command::new("sh");
        command.args(["-c", &script]).current_dir(parent.path());
        command
    };
    let granted = shell(grant).output().unwrap();
    assert!(granted.status.success(), "{granted:?}");

    // A socket of this test stands in for the manual's web server.
    let port = ports.get(10).to_string();
    let _server = TcpListener::bind(format!("127.0.0.1:{port}")).unwrap();
    let (provide, _) = provide.split_once(" -- ").unwrap();
    let provide = format!("exec env {provide} -- sleep 600");
    let mut provider =
        Process::spawn(shell(&provide.replace("9001", &port)), &parent.path().join("provider"));
    provider.wait_for_output("as an instance of web").await;
    let found = shell(look_up).output().unwrap();
    assert!(text(&found.stdout).contains(&port), "{found:?}");

    // The container image checks the node's health, and someone opens the console's login form.
    let mut health_check = Command::new("bash");
    health_check.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/container/healthy"));
    let status = health_check.env("ROOST_HTTP_PORT", ports.get(0).to_string()).status().unwrap();
    assert!(status.success());
    for path in ["whoami", "overview", "version/watch", "cluster/checkup"] {
        let response = get_like_the_console(&dir, ports.get(0), path).await;
        assert!(response.starts_with("HTTP/1.1 401"), "{path}: {response}");
    }

    // The `RoostProblem` alert counts these findings too.
    let checkup: Value = serde_json::from_slice(&run(&dir, "", "--json doctor").stdout).unwrap();
    for finding in checkup["findings"].as_array().unwrap() {
        let code = finding["code"].as_str().unwrap();
        let is_quiet = finding["urgency"] == "notice" && !COUNTED.contains(&code);
        assert!(is_quiet || OF_THE_MACHINE.contains(&code), "{finding:#}");
    }

    // An application that lacks credentials is still reported.
    run(&dir, "unset ROOST_AUTH_FILE;", "service get web");
    assert!(text(&run(&dir, "", "doctor").stdout).contains("clients are being rejected"));

    provider.signal(Signal::SIGTERM);
    provider.wait_for_exit().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg(target_os = "linux")]
async fn a_prepared_cluster_is_never_open() {
    let parent = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let dir = prepare_locally(parent.path(), &ports);
    let again = prepare(parent.path());
    assert!(!again.status.success() && text(&again.stderr).contains("exists"), "{again:?}");

    let nodes = start_nodes(parent.path());

    let no_credentials = "unset ROOST_AUTH_FILE;";
    let rejection = eventually("a response", async || {
        let result = run(&dir, no_credentials, "init");
        (!text(&result.stderr).contains("refused the connection")
            && result.status.code() == Some(1))
        .then_some(result)
    });
    let rejection = text(&rejection.await.stderr);
    assert!(rejection.contains("only accepts the administrator"), "{rejection}");
    let created = run(&dir, "", "init");
    assert!(created.status.success(), "{created:?}");
    assert!(text(&created.stderr).contains("the cluster is in protective mode"), "{created:?}");

    let status = text(&run(&dir, "", "status").stdout);
    assert!(
        status.starts_with("accepts writes") && !status.contains("no authentication"),
        "{status}"
    );
    assert!(run(&dir, "", "create /a x").status.success());
    // The nodes' probes of their own addresses must not be reported as rejected clients.
    let checkup = text(&run(&dir, "", "doctor").stdout);
    assert!(!checkup.contains("is not using TLS"), "{checkup}");

    for (changes, reason) in [
        (no_credentials, "requires authentication"),
        ("export ROOST_ENDPOINTS=$(echo $ROOST_ENDPOINTS | sed s/https/http/g);", "TLS"),
    ] {
        let result = run(&dir, changes, "get /a");
        let stderr = text(&result.stderr);
        assert!(!result.status.success() && stderr.contains(reason), "{stderr}");
    }

    // Later, a node's certificate is renewed in place, keeping all its names.
    let certificate = dir.join("127.0.0.2/node.crt");
    let before = (fs::read(&certificate).unwrap(), names_in(&certificate));
    let renewed = run(&dir, "", &format!("cert node --dir '{}' 127.0.0.2", dir.display()));
    let after = (fs::read(&certificate).unwrap(), names_in(&certificate));
    assert!(renewed.status.success() && before.0 != after.0 && before.1 == after.1, "{renewed:?}");

    // The administrator's password is replaced, and then all disks are lost.
    let config = Config::load(&dir.join("127.0.0.1/node.toml")).unwrap();
    let own = local_endpoint(config).unwrap();
    assert_eq!(own.0, format!("https://127.0.0.1:{}", ports.get(0)));
    let as_root = format!(
        "{no_credentials} export ROOST_DATA_DIR='{}';",
        data_dir(parent.path(), NAMES[0]).display()
    );
    let saved = parent.path().join("saved");
    let [save, restore] = ["backup", "restore"].map(|verb| format!("{verb} '{}'", saved.display()));

    let changed = run(&dir, "", "access user admin --new-password --force");
    assert!(changed.status.success(), "{changed:?}");
    fs::write(dir.join("login"), changed.stdout).unwrap();
    let saved = run(&dir, &as_root, &save);
    assert!(saved.status.success(), "{saved:?}");

    drop(nodes);
    for name in NAMES {
        fs::remove_dir_all(data_dir(parent.path(), name)).unwrap();
    }
    let _nodes = start_nodes(parent.path());

    let rejection = eventually("a refusal", async || {
        let stderr = text(&run(&dir, "", &restore).stderr);
        stderr.contains("access.administrator").then_some(stderr)
    });
    assert!(rejection.await.contains("root can restore without credentials"));
    let restored = run(&dir, &as_root, &restore);
    assert!(restored.status.success(), "{restored:?}");
    assert!(run(&dir, "", "get /a").status.success(), "the current password works again");
}

#[tokio::test]
async fn a_node_with_an_ipv6_address_listens_on_ipv6() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("cluster");
    let shell = Shell { endpoints: "127.0.0.1:1".to_owned() };
    shell.ok(&format!("prepare --dir '{}' 2001:db8::1 b,2001:db8::2 c", dir.display())).await;
    shell.ok(&format!("prepare --dir '{}' --add 2001:db8::4", dir.display())).await;

    for (name, ip) in [("2001:db8::1", "::"), ("b", "::"), ("c", "0.0.0.0"), ("2001:db8::4", "::")]
    {
        let config = Config::load(&dir.join(name).join("node.toml")).unwrap();
        for listener in [config.http.listen, config.peer.listen, config.zk.listen.unwrap()] {
            assert_eq!(listener.ip().to_string(), ip, "{name}");
        }
    }
}
