//! Tests `roost mirror` between real servers.

use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use nix::sys::signal::Signal;
use roost::client::model::{Create, Mode};
use roost::client::{Client, ReadOptions};
use roost::jute::{ConnectRequest, Ops, Raise, Request, WriteOp};
use roost::zk_client::Connection;
use roost_net::testing::sample_or_full;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use crate::harness::{
    Cluster, CommandOutput, Node, Ports, Process, ROOST, Shell, WAIT_TIMEOUT, create_log,
    eventually, roost,
};
use crate::zookeeper_server::ZooKeeperServer;

const SUPER: &str = "[access]\nsuper_digest = \"super:D/InIHSb7yEEbrWz8b9l71RjZJU=\"\n";

/// Starts a single roost node with a ZooKeeper listener.
async fn start_cluster() -> Cluster {
    let plan = |node: &mut Node, ports: &Ports| {
        node.more = format!("[zk]\nlisten = \"127.0.0.1:{}\"\n{SUPER}", ports.get(2));
    };
    Cluster::start_with(1..=1, plan).await
}

fn zk_addr(cluster: &Cluster) -> String {
    format!("127.0.0.1:{}", cluster.ports.get(2))
}

/// Runs `roost mirror` with the space-separated arguments in `line`.
async fn mirror(line: &str) -> CommandOutput {
    let words: Vec<&str> = ["mirror"].into_iter().chain(line.split(' ')).collect();
    roost("", &words).await
}

/// Runs `roost mirror`, asserts that it succeeds, and returns its output.
async fn mirror_ok(line: &str) -> String {
    let result = mirror(line).await;
    assert_eq!(result.code, 0, "{line}: {result:?}");
    result.out
}

async fn create(client: &Client, path: &str, mode: Mode) {
    let ttl_ms = (mode == Mode::Ttl).then_some(1_000);
    let create = Create { path: path.into(), mode, ttl_ms, parents: true, ..Create::default() };
    client.create(&create).await.unwrap();
}

async fn exists(client: &Client, path: &str) -> bool {
    client.get(path, ReadOptions::Linearizable).await.is_ok()
}

/// Waits until `path` exists, or until it is gone if `should_exist` is false.
async fn wait_for_existence(client: &Client, path: &str, should_exist: bool) {
    let description = format!("{path} is there: {should_exist}");
    eventually(&description, async || (exists(client, path).await == should_exist).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn instances_from_another_site_are_not_copied() {
    let (source, target) = tokio::join!(start_cluster(), start_cluster());
    let west = Shell { endpoints: source.endpoints() };
    let east = Shell { endpoints: target.endpoints() };

    let token = east.ok("site invite west --as east").await;
    west.run(&format!("site link {}", token.trim())).await;
    east.ok(r#"policy set export web '{"pattern":"/services/web"}' --reason test"#).await;
    east.ok(r#"create --parents /services/web/providers/a '{"host":"h","port":80}'"#).await;
    wait_for_existence(&source.client_from(0), "/services/web/providers/a@east", true).await;

    let sides = format!("--from {} --to {}", zk_addr(&source), zk_addr(&target));
    mirror_ok(&format!("{sides} --existing merge")).await;
    for path in ["/services/web/providers/a@east", "/ns/@east"] {
        assert!(!exists(&target.client_from(0), path).await, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_keeps_the_target_in_sync() {
    let source = start_cluster().await;
    let mut target = start_cluster().await;
    let sides = format!("--from {} --to {}", zk_addr(&source), zk_addr(&target));
    let from = source.client_from(0);
    let to = target.client_from(0);
    create(&from, "/app/old", Mode::Persistent).await;

    let log = create_log(target.dir.path(), "mirror");
    let line = format!("mirror {sides} --follow");
    let start = || Process::roost(&line.split(' ').collect::<Vec<_>>(), "", &log);
    let mut mirror_process = start();
    wait_for_existence(&to, "/app/old", true).await;
    mirror_process.wait_for_output("current").await;

    // Ephemeral znodes and data changes are mirrored.
    let session = from.open_session(600_000).await.unwrap();
    let provider = from.with_session(&session.token);
    create(&provider, "/app/provider", Mode::Ephemeral).await;
    create(&provider, "/app/moves", Mode::Ephemeral).await;
    from.set("/app/old", b"new".to_vec(), None).await.unwrap();
    wait_for_existence(&to, "/app/provider", true).await;
    wait_for_existence(&to, "/app/moves", true).await;
    eventually("the new data", async || {
        let copy = to.get("/app/old", ReadOptions::Linearizable).await.ok()?;
        (copy.payload.0.as_deref() == Some(b"new")).then_some(())
    })
    .await;

    // One provider registers directly in the target, replacing its mirrored copy.
    to.delete("/app/moves", None).await.unwrap();
    let moved = to.open_session(600_000).await.unwrap();
    create(&to.with_session(&moved.token), "/app/moves", Mode::Ephemeral).await;

    // The mirror catches up with changes that it missed while it was stopped, or while the target
    // restarted.
    mirror_process.signal(Signal::SIGINT);
    assert!(mirror_process.wait_for_exit().await.success());
    assert!(exists(&to, "/app/provider").await, "consumers keep their providers");
    create(&to, "/of-the-target", Mode::Persistent).await;
    from.close_session(&session.token).await.unwrap();
    from.delete("/app/old", None).await.unwrap();

    let mut mirror_process = start();
    wait_for_existence(&to, "/app/old", false).await;
    wait_for_existence(&to, "/app/provider", false).await;
    assert!(exists(&to, "/app/moves").await && exists(&to, "/of-the-target").await);

    target.nodes[0].stop().await;
    create(&from, "/app/later", Mode::Persistent).await;
    target.nodes[0].spawn();
    target.wait_until_all_ready().await;
    wait_for_existence(&to, "/app/later", true).await;

    let result = mirror(&format!("{sides} --verify")).await;
    assert!(
        result.code == 1 && result.out.contains("/of-the-target: it exists only in the target"),
        "{result:?}"
    );
    to.delete("/of-the-target", None).await.unwrap();
    assert!(mirror_ok(&format!("{sides} --verify")).await.contains("are equal"));

    // Two mirrors in a cycle would copy each other's changes forever.
    let reverse =
        format!("--from {} --to {} --follow --existing merge", zk_addr(&target), zk_addr(&source));
    mirror(&reverse).await.assert_one_line_error(1, &["would create a loop"]);

    mirror_process.signal(Signal::SIGINT);
    assert!(mirror_process.wait_for_exit().await.success());
    mirror_ok(&format!("--finish --to {}", zk_addr(&target))).await;
    let system_dir = to.get("/zookeeper", ReadOptions::Linearizable).await.unwrap();
    assert_eq!(system_dir.stat.num_children, 2, "{system_dir:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finishing_between_roost_clusters_deletes_the_copies_of_instances() {
    let source = start_cluster().await;
    let target = start_cluster().await;
    let from = source.client_from(0);
    let to = target.client_from(0);

    let path = "/services/shop/providers/a";
    let data = br#"{"host":"192.0.2.7","port":80}"#.to_vec();
    let mode = Mode::Ephemeral;
    let instance = Create { path: path.into(), data, mode, parents: true, ..Create::default() };
    let session = from.open_session(600_000).await.unwrap();
    from.with_session(&session.token).create(&instance).await.unwrap();

    let log = create_log(target.dir.path(), "mirror");
    let line = format!("mirror --from {} --to {} --follow", zk_addr(&source), zk_addr(&target));
    let mut mirror_process = Process::roost(&line.split(' ').collect::<Vec<_>>(), "", &log);
    wait_for_existence(&to, path, true).await;
    mirror_process.wait_for_output("current").await;
    mirror_process.signal(Signal::SIGINT);
    assert!(mirror_process.wait_for_exit().await.success());

    // If the mirror could not close its session, its lock remains until the session expires.
    let finish = format!("--finish --to {}", zk_addr(&target));
    let output = eventually("the mirror's lock is released", async || {
        let result = mirror(&finish).await;
        (result.code == 0).then_some(result.out)
    })
    .await;
    assert_eq!(output, "finished: deleted 1 copy of an ephemeral znode\n");
    assert!(!exists(&to, path).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits until the mirror gives up"]
async fn an_impossible_copy_is_rejected_and_changes_nothing() {
    let source = start_cluster().await;
    let target = start_cluster().await;
    let a = zk_addr(&source);
    let b = zk_addr(&target);
    let from = source.client_from(0);
    let to = target.client_from(0);
    create(&from, "/a/b", Mode::Persistent).await;
    create(&to, "/a/c", Mode::Persistent).await;

    let fails = async |line: String, texts: &[&str]| {
        let result = mirror(&line).await;
        println!("{line}");
        let code = if texts[0] == "unreachable" { 3 } else { 1 };
        result.assert_one_line_error(code, texts);
    };
    let state = async |client: &Client| {
        let mut all = Vec::new();
        for path in ["/", "/a", "/a/b", "/zookeeper"] {
            let found = client.get(path, ReadOptions::Linearizable).await;
            all.push(found.ok().map(|znode| (znode.stat.num_children, znode.stat.mzxid)));
        }
        all
    };

    let before = (state(&from).await, state(&to).await);
    fails(format!("--from {a} --to {b}"), &["/a already exists", "--as", "--existing"]).await;
    fails(format!("--from {a} --to {b} --path /none"), &["/none does not exist"]).await;
    fails(
        format!("--from 127.0.0.1:1 --to {b}"),
        &["unreachable", "source", "127.0.0.1:1", "refused"],
    )
    .await;
    fails(
        format!("--from {} --to {b}", source.endpoints()),
        &["unreachable", "source", "zk.listen"],
    )
    .await;
    fails(format!("--from {a} --to {b} --to-auth-file /none"), &["/none", "No such file"]).await;
    fails(format!("--from {a} --to {a} --path /a --as /a/b/c"), &["same cluster"]).await;
    assert_eq!((state(&from).await, state(&to).await), before);

    let files = source.dir.path().join("files");
    fs::create_dir(&files).unwrap();
    let line = format!("--from-files {} --to {b} --as /x", files.display());
    fails(line.clone(), &["no ZooKeeper snapshot.*", "dataDir"]).await;
    fs::write(files.join("snapshot.0"), "Dear Ann, how are you?").unwrap();
    fs::write(files.join("log.1"), "").unwrap();
    fails(line, &["snapshot.0", "not a ZooKeeper snapshot"]).await;
    assert_eq!((state(&from).await, state(&to).await), before);

    // `--existing` decides whether the target keeps its own data. A large znode is sent in its own
    // request, but is counted like any other.
    let large = Create { path: "/a/large".into(), data: vec![1; 1_040_000], ..Create::default() };
    from.create(&large).await.unwrap();
    let merged = mirror_ok(&format!("--from {a} --to {b} --existing merge")).await;
    assert!(merged.contains("2 created, 0 changed"), "{merged}");
    assert!(exists(&to, "/a/b").await && exists(&to, "/a/c").await);
    let verify = format!("--from {a} --to {b} --verify");
    let result = mirror(&verify).await;
    assert!(result.code == 1 && result.out == "/a/c: it exists only in the target\n", "{result:?}");
    assert!(mirror_ok(&format!("{verify} --existing merge")).await.contains("are equal"));

    // A copy whose original was deleted still counts as a difference.
    from.delete("/a/b", None).await.unwrap();
    let result = mirror(&format!("{verify} --existing merge")).await;
    assert!(result.code == 1 && result.out == "/a/b: it exists only in the target\n", "{result:?}");
    create(&from, "/a/b", Mode::Persistent).await;
    mirror_ok(&format!("--from {a} --to {b} --existing replace")).await;
    assert!(exists(&to, "/a/b").await && !exists(&to, "/a/c").await);

    // If the copy is deleted along with its parents, the next run recreates it.
    let deep = format!("--from {a} --to {b} --path /a --as /deep/er/copy");
    mirror_ok(&deep).await;
    for path in ["/deep/er/copy/large", "/deep/er/copy/b", "/deep/er/copy", "/deep/er", "/deep"] {
        to.delete(path, None).await.unwrap();
    }
    mirror_ok(&deep).await;
    assert!(exists(&to, "/deep/er/copy/b").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fencing_tokens_and_sequence_numbers_continue_in_the_target() {
    let (source, target) = tokio::join!(start_cluster(), start_cluster());
    let sides = format!("--from {} --to {}", zk_addr(&source), zk_addr(&target));
    let from = source.client_from(0);
    let to = target.client_from(0);
    create(&from, "/queue", Mode::Persistent).await;
    mirror_ok(&sides).await;

    // Give the source a long history that leaves its data as it was.
    let hello = ConnectRequest::new(10_000);
    let mut connection = Connection::connect(zk_addr(&source), &hello).await.unwrap();
    let path = || "/queue".to_owned();
    let version = Raise::Version { path: path(), to: 501 }.to_write();
    for request in [
        Request::Write(Raise::Zxid { to: 7 << 32 }.to_write()),
        Request::Write(Raise::Counter { path: path(), to: 30_000_000 }.to_write()),
        Request::Multi(Ops(vec![WriteOp::set("/queue", b"", -1), version])),
    ] {
        connection.ask(&request).await.unwrap().1.unwrap();
    }

    // `--verify` compares the differences again for two seconds.
    if sample_or_full(false, true) {
        let result = mirror(&format!("{sides} --verify")).await;
        for text in ["tokens would go backward", "version is 501", "number is 30000000"] {
            assert!(result.code == 1 && result.out.contains(text), "{text}: {result:?}");
        }
    }

    mirror_ok(&sides).await;
    mirror_ok(&format!("{sides} --verify")).await;
    let stat = to.get("/queue", ReadOptions::Linearizable).await.unwrap().stat;
    assert!(stat.version == 501 && stat.mzxid > 7 << 32, "{stat:?}");

    let job = Create { path: "/queue/job-".into(), sequential: true, ..Create::default() };
    assert_eq!(to.create(&job).await.unwrap().path, "/queue/job-0030000000");
}

/// Forwards the connection of `client` to `server`, and misspells the path of each [`Raise`]. The
/// server then responds with `NoNode`, like a cluster below feature level 8.
async fn forward_without_raises(client: TcpStream, server: String) -> std::io::Result<()> {
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) = TcpStream::connect(server).await?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });

    let path = Raise::PATH.as_bytes();
    let mut buffer = vec![0; 1 << 16];
    while let length @ 1.. = from_client.read(&mut buffer).await? {
        let bytes = &mut buffer[..length];
        while let Some(start) = bytes.windows(path.len()).position(|window| window == path) {
            bytes[start + path.len() - 1] = b'_';
        }
        to_server.write_all(bytes).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_to_a_cluster_that_cannot_raise_its_tokens_succeeds_with_a_warning() {
    let (source, target) = tokio::join!(start_cluster(), start_cluster());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let sides = format!("--from {} --to {}", zk_addr(&source), listener.local_addr().unwrap());
    let server = zk_addr(&target);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward_without_raises(client, server.clone()));
        }
    });

    let hello = ConnectRequest::new(10_000);
    let mut connection = Connection::connect(zk_addr(&source), &hello).await.unwrap();
    let raise = Request::Write(Raise::Zxid { to: 7 << 32 }.to_write());
    connection.ask(&raise).await.unwrap().1.unwrap();
    create(&source.client_from(0), "/queue", Mode::Persistent).await;

    let copy = mirror(&sides).await;
    let output = format!("{copy:?}");
    assert!(copy.code == 0 && output.contains("warning: fencing tokens"), "{output}");
    assert!(output.contains("roost 0.9.0 on every member"), "{output}");
    assert!(exists(&target.client_from(0), "/queue").await);

    // `--verify` compares the differences again for two seconds.
    if sample_or_full(false, true) {
        let result = mirror(&format!("{sides} --verify")).await;
        assert!(result.code == 1 && result.out.contains("would go backward"), "{result:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes megabytes"]
async fn a_znode_of_four_megabytes_is_written_copied_and_restored() {
    let plan = |node: &mut Node, ports: &Ports| {
        let listen = format!("127.0.0.1:{}", ports.get(2));
        node.more = format!("[zk]\nlisten = \"{listen}\"\nframe_bytes_max = 4194304\n{SUPER}");
    };
    let cluster = Cluster::start_with(1..=1, plan).await;
    let address = zk_addr(&cluster);
    let client = cluster.client_from(0);

    // JSON needs six bytes for each of these.
    let data = vec![1; 4_194_000];
    let mut connection = Connection::connect(&address, &ConnectRequest::new(10_000)).await.unwrap();
    let write = WriteOp::Create(roost::jute::Create::open("/large", &data, 0));
    connection.ask(&Request::Write(write)).await.unwrap().1.unwrap();
    mirror_ok(&format!("--from {address} --to {address} --path /large --as /copy")).await;

    let shell = Shell { endpoints: cluster.endpoints() };
    let backup = cluster.dir.path().join("backup").display().to_string();
    shell.ok(&format!("--auth=super:test backup {backup}")).await;
    client.delete("/copy", None).await.unwrap();
    let restored = shell.run(&format!("restore {backup} --path /copy --force")).await;
    assert_eq!(restored.code, 0, "{restored:?}");

    let copy = client.get("/copy", ReadOptions::Linearizable).await.unwrap();
    assert!(copy.payload.0 == Some(data));
}

/// Starts a proxy to `server` that claims to be an old ZooKeeper version. Returns its address.
async fn start_old_version_proxy(server: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();

    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let server = server.clone();
            tokio::spawn(async move {
                let mut word = [0; 4];
                client.read_exact(&mut word).await?;
                if &word == b"srvr" {
                    return client.write_all(b"Zookeeper version: 3.5.9-x, built on 2021").await;
                }

                let mut server = TcpStream::connect(server).await?;
                server.write_all(&word).await?;
                copy_bidirectional(&mut client, &mut server).await.map(drop)
            });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_without_recursive_watches_is_mirrored() {
    let cluster = start_cluster().await;
    let client = cluster.client_from(0);
    let old = start_old_version_proxy(zk_addr(&cluster)).await;
    create(&client, "/a/x", Mode::Persistent).await;
    let log = create_log(cluster.dir.path(), "mirror");
    let line = format!("mirror --from {old} --to {} --path /a --as /b --follow", zk_addr(&cluster));
    let mut mirror_process = Process::roost(&line.split(' ').collect::<Vec<_>>(), "", &log);
    mirror_process.wait_for_output("current").await;

    // Make each change twice, because an old server's watches fire only once.
    for _ in 0..2 {
        create(&client, "/a/x/y/z", Mode::Persistent).await;
        wait_for_existence(&client, "/b/x/y/z", true).await;
        for path in ["/a/x/y/z", "/a/x/y", "/a/x"] {
            client.delete(path, None).await.unwrap();
        }
        wait_for_existence(&client, "/b/x", false).await;
    }

    for data in ["1", "2"] {
        client.set("/a", data.into(), None).await.unwrap();
        eventually("the new data", async || {
            let copy = client.get("/b", ReadOptions::Linearizable).await.ok()?;
            (copy.payload.0.as_deref() == Some(data.as_bytes())).then_some(())
        })
        .await;
    }
}

/// Starts a proxy to `server` that closes the first two connections that ask for a session, as a
/// server does during an election. Returns its address.
async fn start_electing_proxy(server: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let handshakes = Arc::new(AtomicU32::new(0));

    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let (server, handshakes) = (server.clone(), handshakes.clone());
            tokio::spawn(async move {
                let mut word = [0; 4];
                client.read_exact(&mut word).await?;
                if &word != b"srvr" && handshakes.fetch_add(1, Ordering::Relaxed) < 2 {
                    return Ok(());
                }

                let mut server = TcpStream::connect(server).await?;
                server.write_all(&word).await?;
                copy_bidirectional(&mut client, &mut server).await.map(drop)
            });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_that_starts_during_an_election_waits_for_it() {
    let cluster = start_cluster().await;
    let client = cluster.client_from(0);
    create(&client, "/a/x", Mode::Persistent).await;
    let electing = async || start_electing_proxy(zk_addr(&cluster)).await;

    let (from, to) = (electing().await, electing().await);
    mirror_ok(&format!("--from {from} --to {to} --path /a --as /b")).await;
    assert!(exists(&client, "/b/x").await);

    mirror_ok(&format!("--finish --to {} --path /b", electing().await)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn credentials_for_another_registry_can_come_from_the_environment() {
    let dir = tempfile::tempdir().unwrap();
    for (userinfo, variable, is_warned) in [("", "a-token", false), ("a-token@", "", true)] {
        // A fake Consul server that never responds.
        let consul = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = consul.local_addr().unwrap().to_string();

        let mut command = Command::new(ROOST);
        let url = format!("http://{userinfo}{address}");
        command.args(["mirror", "--consul", &url, "--to", "127.0.0.1:1"]);
        command.env("ROOST_FROM_AUTH", variable);
        let process = Process::spawn(command, &create_log(dir.path(), "mirror"));

        let accepted = tokio::time::timeout(WAIT_TIMEOUT, consul.accept()).await;
        let (mut client, _) = accepted.expect("the mirror connects").unwrap();
        let mut request = vec![0; 4_096];
        let count = client.read(&mut request).await.unwrap();
        let request = String::from_utf8_lossy(&request[..count]);
        assert!(request.contains("authorization: Bearer a-token\r\n"), "{request}");
        assert_eq!(process.output().contains("--from-auth-file"), is_warned, "{url}");
    }
}

#[tokio::test]
async fn a_mirror_between_a_server_and_itself_is_rejected() {
    let result = mirror("--eureka http://127.0.0.1:1/eureka/ --to 127.0.0.1:2,127.0.0.1:1").await;
    result.assert_one_line_error(2, &["127.0.0.1:1 is both a source and a target", "--to"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ZooKeeper: scripts/install-zookeeper.sh"]
async fn a_tree_moves_to_zookeeper_and_back() {
    let cluster = start_cluster().await;
    let address = zk_addr(&cluster);
    let client = cluster.client_from(0);
    let dir = cluster.dir.path().join("zookeeper");
    let mut zookeeper = ZooKeeperServer::start(&dir, cluster.ports.get(10));

    let rule = "digest:ann:RYbu6l5aZwqon8VWmkcGvezdzfc=:cdrwa".parse().unwrap();
    let secret = Create { path: "/t/secret".into(), acl: vec![rule], ..Create::default() };
    create(&client, "/t/plain", Mode::Persistent).await;
    client.create(&secret).await.unwrap();
    create(&client, "/t/container/child", Mode::Persistent).await;
    create(&client, "/t/box", Mode::Container).await;
    create(&client, "/t/box/child", Mode::Persistent).await;

    let job = Create {
        path: "/t/queue/job-".into(),
        sequential: true,
        parents: true,
        ..Create::default()
    };
    for _ in 0..3 {
        let job = client.create(&job).await.unwrap();
        client.delete(&job.path, None).await.unwrap();
    }

    // The child keeps the TTL znode from expiring before it has been copied.
    create(&client, "/t/ttl", Mode::Ttl).await;
    create(&client, "/t/ttl/child", Mode::Persistent).await;

    let backup = cluster.dir.path().join("backup").display().to_string();
    let saved = roost(&cluster.endpoints(), &["--auth=super:test", "backup", &backup]).await;
    assert_eq!(saved.code, 0, "{saved:?}");

    let to_zookeeper = format!(
        "--from {address} --to {} --path /t --from-auth super:test --to-auth ann:pw",
        zookeeper.address
    );
    eventually("ZooKeeper opens sessions", async || {
        let result = mirror(&format!("{to_zookeeper} --kinds-from {backup}")).await;
        (result.code == 0).then_some(())
    })
    .await;
    assert!(mirror_ok(&format!("{to_zookeeper} --verify")).await.contains("are equal"));

    // Copy the tree back from the files of the killed ZooKeeper server.
    zookeeper.process.kill9();
    let data = dir.join("data").display().to_string();
    let back = format!("--to {address} --path /t --as /back --to-auth super:test");
    mirror_ok(&format!("--from-files {data} {back}")).await;

    let superuser = client.with_credentials("super", "test");
    let copy = superuser.acl("/back/secret", ReadOptions::Linearizable).await.unwrap();
    assert_eq!(copy.acl, secret.acl);
    let job = Create { path: "/back/queue/job-".into(), ..job };
    assert_eq!(client.create(&job).await.unwrap().path, "/back/queue/job-0000000003");

    for (parent, is_kept) in [("ttl", false), ("box", false), ("container", true)] {
        let parent = format!("/back/{parent}");
        client.delete(&format!("{parent}/child"), None).await.unwrap();
        if !is_kept {
            wait_for_existence(&client, &parent, false).await;
        }
    }
    assert!(exists(&client, "/back/container").await);

    // Then copy from the running server, which also brings back what was deleted in the meantime.
    zookeeper.restart();
    let from = format!("--from {} --from-auth ann:pw", zookeeper.address);
    eventually("ZooKeeper is back", async || {
        (mirror(&format!("{from} {back}")).await.code == 0).then_some(())
    })
    .await;
    assert!(exists(&client, "/back/ttl/child").await);

    // The error for a damaged file includes its path.
    zookeeper.process.kill9();
    let logs = fs::read_dir(dir.join("data/version-2")).unwrap().map(|path| path.unwrap().path());
    let mut logs: Vec<_> =
        logs.filter(|path| path.display().to_string().contains("/log.")).collect();
    logs.sort();
    let mut bytes = fs::read(&logs[0]).unwrap();
    bytes[100] ^= 1;
    fs::write(&logs[0], bytes).unwrap();
    let damaged = mirror(&format!("--from-files {data} {back}")).await;
    damaged.assert_one_line_error(1, &[&logs[0].display().to_string(), "corrupt"]);
}
