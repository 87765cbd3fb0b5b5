//! A node that cannot start prints a one-line reason and changes nothing. Nodes and processes from
//! outside the cluster cannot change anything either.

use std::net::TcpListener;

use roost::client::model::Create;

use crate::harness::{Cluster, Node, Ports, roost};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_configuration_error_is_reported_in_one_line() {
    let ports = Ports::reserve();
    let dir = tempfile::tempdir().unwrap();
    let node = Node::new(1, dir.path(), &ports);
    let good = node.config();

    for (from, to, texts) in [
        ("[http]", "colour = 1\n[http]", &["node.toml", "line 4", "colour"][..]),
        ("[cluster]", "[colour]\n[cluster]", &["colour"]),
        ("id = 1", "id = ", &["line 2"]),
        ("id = 1", "id = 256", &["node.id", "255"]),
        ("id = 1", "id = \"one\"", &["line 2"]),
        ("[peer]", "[pear]", &["pear"]),
        ("listen = \"127.0.0.1", "listen = \"nowhere", &["line 5"]),
        ("a secret of the tests", "short", &["cluster.secret", "16"]),
        ("[cluster]", "[raft]\nheartbeat_ms = 1\n[cluster]", &["raft.heartbeat_ms"]),
    ] {
        let config = good.replacen(from, to, 1);
        assert_ne!(config, good);
        node.run_expecting_failure(&config).await.assert_one_line_error(1, texts);
        assert!(!node.data_dir().exists(), "{to}");
    }

    let missing = dir.path().join("nothing.toml").display().to_string();
    roost("", &["serve", "--config", &missing]).await.assert_one_line_error(1, &["nothing.toml"]);

    let log = "[log]\nfilter = \"=,=\"\n[cluster]";
    node.run_expecting_failure(&good.replace("[cluster]", log))
        .await
        .assert_one_line_error(1, &["log.filter"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_port_in_use_is_reported_and_the_data_directory_is_untouched() {
    let ports = Ports::reserve();
    let dir = tempfile::tempdir().unwrap();
    let node = Node::new(1, dir.path(), &ports);
    let zk = ports.get(2);
    let config = node.config() + &format!("[zk]\nlisten = \"127.0.0.1:{zk}\"\n");

    for (key, port) in [("http.listen", node.http), ("peer.listen", node.peer), ("zk.listen", zk)] {
        let _taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let output = node.run_expecting_failure(&config).await;
        output.assert_one_line_error(1, &[key, &port.to_string(), "in use"]);
        assert!(!node.data_dir().exists());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_nodes_are_rejected_with_a_reason_and_change_nothing() {
    let mut ours = Cluster::start(1).await;
    let theirs = Cluster::start_with_ids(2..=2).await;
    for cluster in [&ours, &theirs] {
        let create = Create { path: "/kept".into(), ..Create::default() };
        cluster.client_from(0).create(&create).await.unwrap();
    }
    let before = [ours.wait_for_agreement().await, theirs.wait_for_agreement().await]
        .map(|state| state.digest);

    // Join a node that belongs to another cluster.
    let peer = theirs.nodes[0].peer;
    let http = theirs.nodes[0].endpoint();
    let join = join_args(2, peer, &http);
    let args: Vec<&str> = join.iter().map(String::as_str).collect();
    let output = roost(&ours.endpoints(), &args).await;
    output.assert_one_line_error(1, &["node 2", "belongs to cluster", "correct the address"]);

    // Join a node with a different cluster secret.
    let mut wrong = Node::new(3, ours.dir.path(), &ours.ports);
    wrong.secret = "another secret altogether".into();
    wrong.spawn();
    wrong.wait_until_up().await;
    let join = self::join_args(3, wrong.peer, &wrong.endpoint());
    let args: Vec<&str> = join.iter().map(String::as_str).collect();
    let output = roost(&ours.endpoints(), &args).await;
    output.assert_one_line_error(1, &["secret"]);
    assert_eq!(wrong.client().cluster().await.unwrap().cluster_id, None);

    // Start a node's data directory and address under a different id.
    let other = ours.nodes[0].config().replacen("id = 1", "id = 2", 1);
    ours.nodes[0].stop().await;
    let output = ours.nodes[0].run_expecting_failure(&other).await;
    output.assert_one_line_error(1, &["node 1", "node 2", "node.data_dir"]);
    ours.nodes[0].spawn();
    ours.wait_until_all_ready().await;

    // Start a second process on a data directory that is in use.
    let second = Node::new(5, ours.dir.path(), &ours.ports);
    let data_dir = format!("{:?}", ours.nodes[0].data_dir());
    let config = second.config().replace("id = 5", "id = 1");
    let config = config.replace(&format!("{:?}", second.data_dir()), &data_dir);
    let output = second.run_expecting_failure(&config).await;
    output.assert_one_line_error(1, &["in use by another process"]);

    // Both clusters are unchanged and still accept writes.
    for (cluster, before) in [(&ours, &before[0]), (&theirs, &before[1])] {
        let members = cluster.client_from(0).cluster().await.unwrap().members;
        assert_eq!(members.len(), 1, "{members:?}");
        cluster.client_from(0).get("/kept", Default::default()).await.unwrap();
        assert_eq!(&cluster.wait_for_agreement().await.digest, before);
        let create = Create { path: "/more".into(), ..Create::default() };
        cluster.client_from(0).create(&create).await.expect("the cluster keeps accepting writes");
    }
}

fn join_args(node: u64, peer: u16, http: &str) -> Vec<String> {
    [
        "join",
        "--learner",
        &format!("--node={node}"),
        &format!("--peer=127.0.0.1:{peer}"),
        "--http",
        http,
    ]
    .map(str::to_owned)
    .into()
}
