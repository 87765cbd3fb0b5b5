//! Tests that a cluster created by `roost prepare` requires TLS and authentication from the very
//! start.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use roost::config::Config;
use roost::server::local_endpoint;
use roost::tls::names_in;

use crate::harness::{Ports, Process, ROOST, Shell, eventually};

/// Runs `roost` with the environment that `roost prepare` has written, after the shell commands in
/// `changes`.
fn run(dir: &Path, changes: &str, line: &str) -> Output {
    let script = format!(". '{}' && {changes} exec {ROOST} {line}", dir.join("env").display());
    Command::new("sh").args(["-c", &script]).output().unwrap()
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prepared_cluster_is_never_open() {
    let parent = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let dir = parent.path().join("cluster");
    let names = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];

    let prepare = || {
        let dir_arg = dir.display().to_string();
        let names = names.iter();
        Command::new(ROOST).args(["prepare", "--dir", &dir_arg]).args(names).output().unwrap()
    };
    let prepared = prepare();
    assert!(prepared.status.success(), "{prepared:?}");
    let again = prepare();
    assert!(!again.status.success() && text(&again.stderr).contains("exists"), "{again:?}");

    // Adapt the generated files: the test uses other directories, and the default ports may be in
    // use.
    let with_test_ports = |text: &str| {
        let ports = [(8081, ports.get(0)), (7081, ports.get(1)), (2181, ports.get(2))];
        let replace = |text: String, (usual, own): (u16, u16)| {
            text.replace(&format!(":{usual}"), &format!(":{own}"))
        };
        ports.into_iter().fold(text.to_owned(), replace)
    };
    let env = dir.join("env");
    fs::write(&env, with_test_ports(&fs::read_to_string(&env).unwrap())).unwrap();
    let data_of = |name: &str| parent.path().join(format!("data-{name}"));
    for name in names {
        let files = dir.join(name);
        let data = data_of(name);
        let config = files.join("node.toml");
        let text = with_test_ports(&fs::read_to_string(&config).unwrap()).replace("0.0.0.0", name);
        let text = text.replace("/etc/roost", &files.display().to_string());
        fs::write(&config, text.replace("/var/lib/roost", &data.display().to_string())).unwrap();
    }

    let start = || {
        let start = |name: &str| {
            let config = dir.join(name).join("node.toml").display().to_string();
            let log = parent.path().join(format!("log-{name}"));
            Process::roost(&["serve", "--config", &config], "", &log)
        };
        names.map(start)
    };
    let nodes = start();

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
    let as_root =
        format!("{no_credentials} export ROOST_DATA_DIR='{}';", data_of(names[0]).display());
    let saved = parent.path().join("saved");
    let [save, restore] = ["backup", "restore"].map(|verb| format!("{verb} '{}'", saved.display()));

    let changed = run(&dir, "", "access user admin --new-password --force");
    assert!(changed.status.success(), "{changed:?}");
    fs::write(dir.join("login"), changed.stdout).unwrap();
    let saved = run(&dir, &as_root, &save);
    assert!(saved.status.success(), "{saved:?}");

    drop(nodes);
    for name in names {
        fs::remove_dir_all(data_of(name)).unwrap();
    }
    let _nodes = start();

    let rejection = eventually("a refusal", async || {
        let stderr = text(&run(&dir, "", &restore).stderr);
        stderr.contains("access.administrator").then_some(stderr)
    });
    assert!(rejection.await.contains("root can restore without credentials"));
    let restored = run(&dir, &as_root, &restore);
    assert!(restored.status.success(), "{restored:?}");
    assert!(run(&dir, "", "get /a").status.success(), "the current password works again");
}
