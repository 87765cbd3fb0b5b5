//! Tests the command line the way a user types it.

use std::process::Stdio;

use nix::sys::signal::Signal;
use roost::client::ReadOptions;
use roost::client::model::{Mode, MultiOp, Payload};
use roost_net::testing::sample_or_full;
use serde_json::Value;
use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use crate::harness::{Cluster, Node, Ports, Process, ROOST, Shell, create_log, eventually, roost};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn znodes_sessions_watches_and_services_work_from_the_command_line() {
    let mut cluster = Cluster::start(3).await;
    let shell = Shell { endpoints: cluster.endpoints() };

    check_znodes(&shell).await;
    check_access(&shell).await;
    check_sessions(&shell).await;
    check_services(&shell).await;
    check_large_tree(&cluster, &shell).await;
    check_watches(&cluster, &shell).await;
    check_shell(&cluster).await;

    let status = shell.json("status").await;
    assert_eq!(status["cluster"]["members"].as_array().unwrap().len(), 3);
    assert_eq!(status["nodes"].as_array().unwrap().len(), 3);
    let table = shell.ok("status").await;
    assert!(table.lines().count() == 5 && table.contains("leader"), "{table}");

    let leader = status["cluster"]["leader"].as_u64().unwrap();
    let next = leader % 3 + 1;
    shell.ok(&format!("transfer --to {next}")).await;
    eventually("the transfer", async || {
        (shell.json("status").await["cluster"]["leader"] == next).then_some(())
    })
    .await;

    // A node that is down does not keep the others from being shown.
    let down = usize::try_from(next % 3).unwrap();
    cluster.nodes[down].kill9();
    let status = shell.json("status").await;
    for (index, node) in status["nodes"].as_array().unwrap().iter().enumerate() {
        let is_unreachable = node["code"] == "unreachable";
        let is_known = node["digest"].is_string();
        assert_eq!((is_unreachable, is_known), (index == down, index != down), "{status}");
    }
    let table = shell.ok("status").await;
    assert!(table.lines().nth(2 + down).unwrap().ends_with(" unreachable"), "{table}");
}

async fn check_access(shell: &Shell) {
    let ann = "--auth ann:p:w";
    shell.ok(&format!("{ann} create --acl auth::cdrwa /hers secret")).await;
    shell.fails(1, "get /hers", &["no_auth"]).await;
    shell.fails(1, "--auth ann:wrong get /hers", &["no_auth"]).await;
    assert_eq!(shell.ok(&format!("{ann} get /hers")).await, "secret\n");

    let acl = shell.ok(&format!("{ann} getacl /hers")).await;
    assert!(acl.starts_with("digest:ann:") && acl.ends_with(":cdrwa\n"), "{acl}");
    let both = format!("{},world:anyone:r", acl.trim());
    shell.fails(1, &format!("setacl /hers {both}"), &["no_auth"]).await;
    shell.fails(5, &format!("{ann} setacl -v 7 /hers {both}"), &["bad_version"]).await;
    shell.ok(&format!("{ann} setacl -v 0 /hers {both}")).await;
    assert_eq!(shell.ok("get /hers").await, "secret\n");
    shell.fails(1, "set /hers x", &["no_auth"]).await;
    shell.fails(1, "create --acl world:anyone:q /bad", &["invalid_acl"]).await;
    shell.ok(&format!("{ann} rm /hers")).await;

    for path in ["/mixed/a", "/mixed/c/d"] {
        shell.ok(&format!("create -p {path}")).await;
    }
    shell.ok(&format!("{ann} create --acl auth::cdrwa /mixed/b")).await;
    let listed = shell.run("ls -R /mixed").await;
    assert_eq!(listed.out, "/mixed\n/mixed/a\n/mixed/b\n/mixed/c\n/mixed/c/d\n");
    assert!(listed.code == 1 && listed.err.contains("/mixed/b"), "{listed:?}");
    shell.ok(&format!("{ann} rm -r /mixed")).await;
}

async fn check_znodes(shell: &Shell) {
    assert_eq!(shell.ok("create /app hello").await, "Created /app\n");
    assert_eq!(shell.ok("get /app").await, "hello\n");
    assert_eq!(shell.ok("set /app world").await, "");
    assert!(shell.ok("get -s /app").await.starts_with("world\ncZxid = 0x"));
    assert!(shell.ok("stat /app").await.contains("dataVersion = 1\n"));
    assert_eq!(shell.json("get /app").await["data"], "world");
    assert_eq!(shell.json("stat /app").await["version"], 1);
    assert_eq!(shell.json("set -v 1 /app x").await["stat"]["version"], 2);

    assert_eq!(shell.ok("create -s /app/n-").await, "Created /app/n-0000000000\n");
    assert_eq!(shell.ok("create -s /app/n-").await, "Created /app/n-0000000001\n");
    assert_eq!(shell.ok("create -p /app/a/b deep").await, "Created /app/a/b\n");
    assert_eq!(shell.ok("ls /app").await, "[a, n-0000000000, n-0000000001]\n");
    assert_eq!(
        shell.ok("ls -R /app").await,
        "/app\n/app/a\n/app/a/b\n/app/n-0000000000\n/app/n-0000000001\n"
    );

    shell.fails(1, "create /app again", &["node_exists"]).await;
    shell.fails(1, "rm /app", &["not_empty", "/app has children", "rm -r"]).await;
    shell.fails(1, "rm /zookeeper", &["bad_arguments", "/zookeeper is a system znode"]).await;
    shell.fails(4, "get /nothing", &["no_node"]).await;
    shell.fails(4, "create /nothing/below x", &["no_node", "the parent /nothing", "-p"]).await;
    shell.fails(5, "set -v 9 /app x", &["bad_version"]).await;
    shell.fails(5, "rm -v 9 /app/a/b", &["bad_version"]).await;
    shell.fails(1, "create /bad//path x", &["bad_arguments"]).await;
    shell.fails(2, "get relative", &["did you mean `roost get /relative`?"]).await;

    // In a URL, this path would resolve to `/app/a`.
    shell.fails(2, "rm -r /app/b/../a", &["\"..\" is not a valid name"]).await;
    assert_eq!(shell.ok("ls /app/a/").await, "[b]\n");
    shell.fails(1, "rm /app//a", &["/app//a", "empty element"]).await;
    shell.fails(1, "rm //app/a/b", &["//app/a/b", "empty element"]).await;
    shell.fails(1, "rm -r /zookeeper/quota", &["is a system znode"]).await;
    shell.fails(4, "--json get /nothing", &["{\"code\":\"no_node\""]).await;

    for usage in ["frobnicate", "get", "create -e -c /x", "create --acl x /x", "--auth x ls"] {
        let result = shell.run(usage).await;
        assert!(result.code == 2 && result.out.is_empty(), "{usage}: {result:?}");
    }

    assert_eq!(shell.ok("rm -r /app").await, "");
    shell.fails(4, "stat /app", &["no_node"]).await;
    let nobody = Shell { endpoints: "127.0.0.1:1".into() };
    nobody.fails(3, "get /x", &["unreachable", "127.0.0.1:1"]).await;
}

async fn check_sessions(shell: &Shell) {
    let opened = shell.json("session open --timeout-ms 60000").await;
    let session = opened["session"].as_str().unwrap();
    let token = opened["token"].as_str().unwrap();
    shell.ok(&format!("create -e --session {token} /mine x")).await;
    let stat = shell.json("stat /mine").await;
    assert_eq!(stat["ephemeral_owner"], session);

    assert!(shell.ok(&format!("session renew {token}")).await.contains("60000 ms"));
    assert!(shell.ok("session ls").await.contains(session));
    assert!(shell.ok(&format!("session show {session}")).await.ends_with("/mine\n"));

    shell.fails(1, "create -e --session 0x1.forged /other x", &["auth_failed"]).await;
    shell.fails(1, "session close 0x1.forged", &["invalid token for session 0x1"]).await;
    shell.fails(1, "session show 0x99", &["session 0x99 does not exist", "session ls"]).await;

    assert_eq!(
        shell.ok(&format!("session close {token}")).await,
        "closed, 1 ephemeral znode deleted\n"
    );
    shell.fails(4, "get /mine", &["no_node"]).await;
    shell.fails(1, &format!("session renew {token}"), &["session_expired"]).await;
}

async fn check_services(shell: &Shell) {
    let token = shell.ok("session open --timeout-ms 60000").await;
    let token = token.trim();
    let register = format!("service register web --addr 10.0.0.1:80 --weight 5 --session {token}");
    assert!(shell.ok(&register).await.contains("/services/web/providers/10.0.0.1:80"));

    let services = shell.json("services").await;
    assert_eq!(services["services"][0]["name"], "web");
    assert_eq!(services["services"][0]["providers"], 1);
    let table = shell.ok("services").await;
    assert!(table.starts_with("SERVICE") && table.contains("web"), "{table}");
    let service = shell.json("service get web").await;
    assert_eq!(service["providers"][0]["weight"], 5);

    shell.fails(4, "service get other", &["no_node"]).await;
    shell
        .fails(1, "service register web --addr 10.0.0.1:80", &["another session", "--force"])
        .await;
    shell.fails(2, "service deregister web 10.0.0.1:80", &["--session"]).await;
    shell.fails(2, "drain 10.0.0.1:80", &["--service"]).await;
    shell.ok(&format!("service deregister web 10.0.0.1:80 --session {token}")).await;
    assert_eq!(shell.json("service get web").await["providers"], Value::Array(vec![]));

    let register =
        format!("service register api --namespace red --addr 10.0.0.2:80 --session {token}");
    assert!(shell.ok(&register).await.contains("/ns/red/services/api/providers/10.0.0.2:80"));
    assert_eq!(shell.json("services --namespace red").await["services"][0]["name"], "api");
    let service = shell.json("service get api --namespace red").await;
    assert_eq!(service["providers"][0]["host"], "10.0.0.2");
    shell.fails(4, "service get api", &["no_node"]).await;

    let deregister = format!("service deregister api 10.0.0.2:80 --session {token}");
    shell.fails(4, &deregister, &["no_node"]).await;
    shell.ok(&format!("{deregister} --namespace red")).await;
    shell.ok(&format!("session close {token}")).await;
}

/// Checks that a large tree is deleted in only a few transactions.
async fn check_large_tree(cluster: &Cluster, shell: &Shell) {
    let client = cluster.client_from(0);
    let create = |path: String| MultiOp::Create {
        path,
        payload: Payload::default(),
        mode: Mode::Persistent,
        sequential: false,
        ttl_ms: None,
    };

    let paths = (0..1_500).map(|index| format!("/many/{index}"));
    let ops: Vec<MultiOp> = ["/many".to_owned()].into_iter().chain(paths).map(create).collect();
    let before = client.multi(&ops).await.unwrap().zxid;

    assert_eq!(shell.ok("ls -R /many").await.lines().count(), 1_501);
    assert_eq!(shell.json("rm -r /many").await["removed"], 1_501);
    let zxid = client.children("/", false, false, ReadOptions::Linearizable).await.unwrap().zxid;
    assert!(zxid < before + 100, "{before} to {zxid}");
}

async fn check_watches(cluster: &Cluster, shell: &Shell) {
    shell.ok("create /watched").await;
    shell.ok("create /watched/old 1").await;

    let log = create_log(cluster.dir.path(), "watch.log");
    let mut watch = Process::roost(&["watch", "/watched"], &cluster.endpoints(), &log);
    watch.wait_for_output("+ /watched \n+ /watched/old 1\n").await;

    // An ephemeral znode that the command creates lives until the command is interrupted.
    let log = create_log(cluster.dir.path(), "create.log");
    let args = ["create", "-e", "/watched/new", "2"];
    let mut create = Process::roost(&args, &cluster.endpoints(), &log);
    watch.wait_for_output("+ /watched/new 2\n").await;
    shell.ok("set /watched/old 3").await;
    watch.wait_for_output("~ /watched/old 3\n").await;

    create.wait_for_output("Created /watched/new").await;
    create.signal(Signal::SIGINT);
    assert_eq!(create.wait_for_exit().await.code(), Some(0));
    watch.wait_for_output("- /watched/new\n").await;

    watch.signal(Signal::SIGINT);
    assert_eq!(watch.wait_for_exit().await.code(), Some(0));
    assert_eq!(
        watch.output(),
        "+ /watched \n+ /watched/old 1\n+ /watched/new 2\n~ /watched/old 3\n- /watched/new\n"
    );
}

/// Checks `roost shell`: an error does not exit it, and its ephemeral znodes are deleted when it
/// exits.
async fn check_shell(cluster: &Cluster) {
    let typed = "create -e /typed 'two words'\nget /typed\nget /nothing\nfly\n--json get /typed\nget '\nquit\nls /\n";
    let state = cluster.dir.path().join("state");
    let mut command = tokio::process::Command::new(ROOST);
    command.arg("shell").env("ROOST_ENDPOINTS", cluster.endpoints()).env("XDG_STATE_HOME", &state);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);

    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(typed.as_bytes()).await.unwrap();
    let output = child.wait_with_output().await.unwrap();

    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let out = text(&output.stdout);
    let err = text(&output.stderr);
    assert!(output.status.success(), "{out}\n{err}");
    for expected in ["Created /typed\n", "two words\n", "\"data\":\"two words\""] {
        assert!(out.contains(expected), "{expected:?} is not in: {out}");
    }
    for expected in ["roost: no_node", "fly", "unterminated quote"] {
        assert!(err.contains(expected), "{expected:?} is not in: {err}");
    }
    assert!(!out.contains("[typed"), "commands after quit are not run: {out}");

    let history = std::fs::read_to_string(state.join("roost/history")).unwrap();
    assert!(history.contains("get /typed\n"), "{history}");
    let gone = cluster.client_from(0).get("/typed", Default::default()).await.unwrap_err();
    assert!(gone.is("no_node"), "{gone}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_becomes_a_voter_and_leaves() {
    let mut cluster = Cluster::start(1).await;
    let shell = Shell { endpoints: cluster.endpoints() };

    // The node is already the leader, so nothing happens and writes continue.
    assert_eq!(shell.ok("transfer --to 1").await, "node 1 is the leader\n");
    shell.ok("create /before x").await;
    assert_eq!(shell.ok("--stale get /before").await, "x\n");

    let mut second = Node::new(2, cluster.dir.path(), &cluster.ports);
    second.spawn();
    second.wait_until_up().await;
    let peer = second.peer;
    let http = second.endpoint();
    let join = format!("join --node 2 --peer 127.0.0.1:{peer} --http {http}");
    assert_eq!(shell.ok(&join).await, "node 2 is a voter\n");
    cluster.nodes.push(second);
    cluster.wait_until_all_ready().await;
    cluster.wait_for_agreement().await;

    shell.fails(1, "promote --node 9", &["add it as a learner first"]).await;
    assert_eq!(shell.ok("promote --node 2").await, "node 2 is a voter\n");
    assert_eq!(shell.ok(&format!("-e {http} get /before")).await, "x\n");
    assert_eq!(shell.ok("leave --node 2").await, "node 2 is no longer a member\n");
    shell.ok("set /before y").await;
    let status = shell.json("status").await;
    assert_eq!(status["cluster"]["members"].as_array().unwrap().len(), 1);

    // The removed node exits on its own, and its id cannot be reused.
    let mut second = cluster.nodes.pop().unwrap();
    assert_eq!(second.process().wait_for_exit().await.code(), Some(1));
    second.process().wait_for_output("node 2 was removed from the cluster").await;
    std::fs::remove_dir_all(second.data_dir()).unwrap();
    second.spawn();
    second.wait_until_up().await;
    shell.fails(1, &join, &["node id 2 was used in this cluster before"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn addresses_are_probed_before_they_are_accepted_and_can_be_changed() {
    let mut cluster = Cluster::start(1).await;
    let shell = Shell { endpoints: cluster.endpoints() };
    let mut second = Node::new(2, cluster.dir.path(), &cluster.ports);
    second.spawn();
    second.wait_until_up().await;

    let first = cluster.nodes[0].endpoint();
    let peer = format!("127.0.0.1:{}", second.peer);
    let http = second.endpoint();
    let unused_addr = format!("127.0.0.1:{}", cluster.ports.get(9));
    let [new_http, new_peer] = [10, 11].map(|index| cluster.ports.get(index));
    let join = |http: &str, extra_args: &str| {
        format!("join --node 2 --peer {peer} --http {http} {extra_args}")
    };
    for (line, reason) in [
        (join(&unused_addr, ""), "refused"),
        (join(&peer, ""), "node 2 already uses"),
        (join("0.0.0.0:1", ""), "other machines cannot reach"),
        (join(&first, ""), "that address belongs to node 1"),
        (join(&http, &format!("--zk {unused_addr}")), "zk_addr"),
        (
            join(&http, &format!("--zk localhost:{}", second.http)),
            "another application is listening",
        ),
    ] {
        shell.fails(1, &line, &["node 2: ", reason]).await;
    }

    assert_eq!(shell.ok(&join(&http, "--learner")).await, "node 2 is a learner\n");
    shell
        .fails(1, &format!("address --node 2 --http {unused_addr}"), &["node 2: ", "refused"])
        .await;

    // Move the node to other ports.
    second.stop().await;
    second.http = new_http;
    second.peer = new_peer;
    second.spawn();
    second.wait_until_up().await;
    let http = second.endpoint();
    let line = format!("address --node 2 --peer 127.0.0.1:{new_peer} --http {http}");
    assert_eq!(shell.ok(&line).await, "updated the addresses of node 2\n");

    cluster.nodes.push(second);
    cluster.wait_until_all_ready().await;
    assert_eq!(shell.ok("promote --node 2").await, "node 2 is a voter\n");
    let status = shell.json("status").await;
    assert_eq!(status["cluster"]["members"][1]["http_addr"], http.as_str(), "{status}");
    assert!(status["nodes"][1]["digest"].is_string(), "the node is reachable there: {status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_cluster_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let mut node = Node::new(1, dir.path(), &ports);
    node.spawn();
    node.wait_until_up().await;

    let shell = Shell { endpoints: node.endpoint() };
    shell.fails(1, "create /x y", &["not_initialized", "roost init"]).await;
    shell.fails(1, "get /", &["not_initialized"]).await;

    let response = reqwest::get(node.url("/readyz")).await.unwrap();
    assert_eq!(response.status(), 503);
    for (url, body) in [("/v1/znodes/x", ""), ("/v1/sessions", "{\"timeout_ms\":1000}")] {
        let request = reqwest::Client::new().post(node.url(url)).body(body);
        let response = request.send().await.unwrap();
        let retry_after = response.headers().contains_key("retry-after");
        let status = response.status();
        let text = response.text().await.unwrap();
        assert!(status == 503 && retry_after && text.contains("not_initialized"), "{url}: {text}");
    }
    node.stop().await;
}

#[tokio::test]
async fn the_search_of_the_manual_answers_everyday_questions_with_its_first_result() {
    let questions = include_str!("../manual-questions.txt").lines();
    for line in questions.filter(|line| !line.starts_with('#')).step_by(sample_or_full(10, 1)) {
        let (section, question) = line.split_once(' ').unwrap();
        let found = roost("", &["manual", question]).await.out;
        let command = format!("  roost manual {section}");
        assert_eq!(found.lines().nth(2), Some(command.as_str()), "{question}\n{found}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_shows_nodes_that_only_a_load_balancer_can_reach() {
    let mut cluster = Cluster::start_stable(3).await;
    let leader = cluster.leader().await;
    let shell = Shell { endpoints: cluster.nodes[leader].endpoint() };

    // Each new address works only while the cluster checks it. Afterwards, the endpoint plays the
    // part of the balancer.
    let spare_ports = Ports::reserve();
    for (index, node) in (0..).zip(&cluster.nodes) {
        let address = format!("127.0.0.1:{}", spare_ports.get(index));
        let listener = TcpListener::bind(&address).await.unwrap();
        let line = format!("address --node {} --http {address}", node.id);
        tokio::select! {
            _ = shell.ok(&line) => {}
            () = forward(listener, node.http) => {}
        }
    }

    let down = (leader + 1) % 3;
    cluster.nodes[down].kill9();

    // A busy node can miss the short time limit for its report.
    eventually("exactly the running nodes have a digest", async || {
        let status = shell.json("status").await;
        let is_known = |index: usize| status["nodes"][index]["digest"].is_string();
        (0..3).all(|index| is_known(index) == (index != down)).then_some(())
    })
    .await;
}

/// Passes the connections of `listener` on to `port`.
async fn forward(listener: TcpListener, port: u16) {
    while let Ok((mut client, _)) = listener.accept().await {
        let mut node = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        tokio::spawn(async move { copy_bidirectional(&mut client, &mut node).await });
    }
}
