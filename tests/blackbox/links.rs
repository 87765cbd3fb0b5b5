//! Tests a cluster with broken links between its nodes, as clients and operators see it.

use std::collections::BTreeSet;
use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::harness::{Cluster, Node, Shell, eventually};
use crate::tls::{certificates, sections};

/// The bytes of a plaintext connection that precede the caller's node id: the frame header, the
/// magic bytes, the version and the cluster id.
const CALLER_OFFSET: usize = 34;
/// Matches every caller. With TLS, a proxy cannot tell them apart.
const ANY_CALLER: u64 = 0;

/// The pairs `(from, to)` for which no data is passed on.
type Rules = BTreeSet<(u64, u64)>;

/// A proxy in front of each node's peer port.
struct Firewall {
    rules: watch::Sender<Rules>,
    _proxies: JoinSet<()>,
}

impl Firewall {
    fn block(&self, links: &[(u64, u64)]) {
        self.rules.send_replace(links.iter().copied().collect());
    }
}

/// Starts three nodes that reach each other only through the firewall, with node 1 as the leader.
async fn start(change: impl Fn(&mut Node)) -> (Cluster, Firewall, Shell) {
    let mut cluster = Cluster::configure(1..=3, |node, _| change(node));
    let rules = watch::Sender::new(Rules::new());
    let mut proxies = JoinSet::new();
    let mut init = "init --strict".to_owned();

    for node in &mut cluster.nodes {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        init += &format!(" --member={}={addr},{}", node.id, node.endpoint());
        proxies.spawn(run_proxy(listener, node.id, node.peer, rules.subscribe()));
        node.spawn();
    }
    for node in &mut cluster.nodes {
        node.wait_until_up().await;
    }

    let shell = Shell { endpoints: cluster.nodes[0].endpoint() };
    shell.ok(&init).await;
    cluster.wait_until_all_ready().await;
    eventually("node 1 leads", async || {
        (shell.run("transfer --to 1").await.code == 0).then_some(())
    })
    .await;
    (cluster, Firewall { rules, _proxies: proxies }, shell)
}

async fn run_proxy(listener: TcpListener, to: u64, port: u16, rules: watch::Receiver<Rules>) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        connections.spawn(forward(client, to, port, rules.clone()));
    }
}

/// Forwards one connection until a rule applies to it. It then hangs until the rule is gone.
async fn forward(
    mut client: TcpStream,
    to: u64,
    port: u16,
    mut rules: watch::Receiver<Rules>,
) -> io::Result<()> {
    let mut prefix = [0; CALLER_OFFSET + 8];
    client.read_exact(&mut prefix).await?;
    let from = u64::from_le_bytes(*prefix.last_chunk().unwrap());
    let applies = |rules: &Rules| rules.contains(&(from, to)) || rules.contains(&(ANY_CALLER, to));

    let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let copying = async {
        server.write_all(&prefix).await?;
        tokio::io::copy_bidirectional(&mut client, &mut server).await
    };
    tokio::select! {
        biased;
        _ = rules.wait_for(applies) => {}
        copied = copying => return copied.map(drop),
    }

    let _ = rules.wait_for(|rules| !applies(rules)).await;
    Ok(())
}

/// Waits until the output of a command contains all `texts`, and returns it.
async fn wait_for_output(shell: &Shell, line: &str, texts: &[&str]) -> String {
    eventually(&format!("{texts:?} in the output of {line}"), async || {
        let out = shell.run(line).await.out;
        texts.iter().all(|text| out.contains(text)).then_some(out)
    })
    .await
}

/// Writes through each node, and checks that all nodes end up with the same state.
async fn write_everywhere(cluster: &Cluster, name: &str) {
    for node in &cluster.nodes {
        let shell = Shell { endpoints: node.endpoint() };
        shell.ok(&format!("create /{name}-{} {}", node.id, "x".repeat(100_000))).await;
    }
    cluster.wait_for_agreement().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_link_is_relayed_and_every_tool_names_it() {
    let (cluster, firewall, shell) = start(|_| {}).await;
    firewall.block(&[(1, 3), (3, 1)]);

    let relayed = ["node 1 cannot reach node 3 (", "node 3 cannot reach node 1 (", "by node 2"];
    wait_for_output(&shell, "status", &relayed).await;
    let doctor = wait_for_output(&shell, "doctor", &relayed).await;
    assert!(!doctor.contains("not responding") && !doctor.contains("no detour"), "{doctor}");
    write_everywhere(&cluster, "relayed").await;

    let metrics = reqwest::Client::builder().no_proxy().build().unwrap();
    let metrics = metrics.get(cluster.nodes[2].url("/metrics")).send().await.unwrap();
    let metrics = metrics.text().await.unwrap();
    assert!(metrics.contains(r#"roost_broken_link{from="3",to="1",detour="2"} 1"#), "{metrics}");

    let dependency = "node 1 can only reach node 3 through this node";
    wait_for_output(&shell, "restart-check --node 2", &[dependency]).await;
    assert_eq!(shell.run("restart-check --node 2").await.code, 1);

    // Without any link, the node is still not taken for a lost machine.
    firewall.block(&[(1, 3), (3, 1), (2, 3), (3, 2)]);
    let cut_off = ["node 3 is running, but", "node 3 cannot reach node 2 (", "has no detour"];
    let doctor = wait_for_output(&shell, "doctor", &cut_off).await;
    assert!(!doctor.contains("replace-a-dead-machine"), "{doctor}");

    firewall.block(&[]);
    eventually("all links are direct again", async || {
        let status = shell.run("status").await;
        let is_clean = !status.out.contains("cannot reach") && !status.out.contains("not ready");
        (status.code == 0 && is_clean).then_some(())
    })
    .await;
    write_everywhere(&cluster, "direct").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_accepts_no_connections_is_reached_through_its_own_with_tls() {
    let (_dir, certs) = certificates().await;
    let (cluster, firewall, shell) = start(|node| {
        node.peer_keys = "tls = \"required\"\n".to_owned();
        node.more = sections(&certs, "");
    })
    .await;
    firewall.block(&[(ANY_CALLER, 3)]);

    let reversed = ["node 1 cannot reach node 3 (", "uses connections that node 3 opens"];
    let status = wait_for_output(&shell, "status", &reversed).await;
    assert!(!status.contains("node 3 cannot reach"), "{status}");
    write_everywhere(&cluster, "reversed").await;
}
