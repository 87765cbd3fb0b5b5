//! Tests `roost dev`, which runs a throwaway cluster for experiments and leaves nothing behind.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;
use roost::client::Client;
use roost::client::model::Create;

use crate::harness::{
    Ports, Process, ROOST, Shell, create_log, eventually, is_running, roost, send,
};
use crate::secrets::assert_private;

const NODES: u16 = 3;

struct Dev {
    process: Process,
    client: Client,
    endpoints: Vec<String>,
}

impl Dev {
    /// Starts `roost dev`, and returns once it reports that it is ready.
    async fn start(ports: &Ports, dir: &Path, args: &[&str]) -> Dev {
        Dev::start_binary(Path::new(ROOST), ports, dir, args).await
    }

    async fn start_binary(binary: &Path, ports: &Ports, dir: &Path, args: &[&str]) -> Dev {
        let log = create_log(dir, "dev.log");
        let base = ports.get(0).to_string();
        let mut command = Command::new(binary);
        command.args(["--json", "dev", "--base-port", &base]).args(args);
        // Redirect temporary files, so that the test can find all of them.
        command.current_dir(dir).env("TMPDIR", dir.join("tmp"));
        fs::create_dir_all(dir.join("tmp")).unwrap();

        let mut process = Process::spawn(command, &log);
        process.wait_for_output("\"ready_ms\":").await;

        let endpoints: Vec<String> =
            (0..NODES).map(|index| format!("127.0.0.1:{}", ports.get(index))).collect();
        for endpoint in &endpoints {
            let is_printed = process.output().contains(&format!("http://{endpoint}"));
            assert!(is_printed, "{endpoint}: {}", process.output());
        }
        Dev { process, client: Client::new(endpoints.clone()).unwrap(), endpoints }
    }

    /// Returns each member's ZooKeeper port, as the cluster knows it.
    async fn zk_ports(&self) -> Vec<Option<u16>> {
        let members = self.client.cluster().await.unwrap().members;
        let port = |address: String| address.rsplit(':').next().unwrap().parse().unwrap();
        members.into_iter().map(|status| status.member.zk_addr.map(port)).collect()
    }

    /// Returns the command lines of the node processes, by pid.
    fn children(&self) -> BTreeMap<u32, String> {
        let parent = format!("PPid:\t{}\n", self.process.pid());
        let mut children = BTreeMap::new();

        for entry in fs::read_dir("/proc").unwrap().flatten() {
            let Ok(pid) = entry.file_name().to_string_lossy().parse() else { continue };
            let status = fs::read_to_string(entry.path().join("status")).unwrap_or_default();
            if status.contains(&parent) && is_running(pid) {
                let command = fs::read_to_string(entry.path().join("cmdline")).unwrap_or_default();
                children.insert(pid, command.replace('\0', " "));
            }
        }
        children
    }

    async fn interrupt(&mut self, signal: Signal) {
        let children = self.children();
        assert_eq!(children.len(), self.client.cluster().await.unwrap().members.len());

        self.process.signal(signal);
        let status = self.process.wait_for_exit().await;
        assert_eq!(status.code(), Some(0), "{}", self.process.output());
        assert!(!children.keys().any(|pid| is_running(*pid)), "{children:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ephemeral_dev_cluster_exits_with_status_0_and_leaves_nothing() {
    let ports = Ports::reserve();
    let dir = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(&ports, dir.path(), &["--ephemeral"]).await;
    dev.client.create(&Create { path: "/x".into(), ..Create::default() }).await.unwrap();
    assert_eq!(dev.client.cluster().await.unwrap().members.len(), usize::from(NODES));

    // This request's own connection counts as a client.
    let nodes =
        reqwest::get(format!("http://{}/v1/cluster/nodes", dev.endpoints[0])).await.unwrap();
    let nodes: serde_json::Value = nodes.json().await.unwrap();
    assert!(nodes["nodes"][0]["restart"]["clients"].as_u64() > Some(0), "{nodes}");
    let temporary = || fs::read_dir(dir.path().join("tmp")).unwrap().count();
    assert_eq!(temporary(), 1);

    // A second cluster cannot use the same ports, and its error says how to choose others.
    let base = ports.get(0).to_string();
    let second = roost("", &["dev", "--ephemeral", "--base-port", &base]).await;
    second.assert_one_line_error(1, &["port", "--base-port"]);
    dev.client.get("/x", Default::default()).await.expect("the first cluster is unaffected");

    dev.interrupt(Signal::SIGINT).await;
    assert_eq!(temporary(), 0);
    assert!(!dir.path().join("data").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dev_cluster_starts_again_after_authentication_was_required() {
    let ports = Ports::reserve();
    let dir = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(&ports, dir.path(), &[]).await;

    let shell = Shell { endpoints: dev.endpoints.join(",") };
    let auth = shell.run("access user admin").await.out;
    for line in ["access grant administer '/**' --to user:admin", "access require --force"] {
        let outcome = shell.run(&format!("--auth {} {line}", auth.trim())).await;
        assert_eq!(outcome.code, 0, "{outcome:?}");
    }
    dev.process.signal(Signal::SIGINT);
    dev.process.wait_for_exit().await;

    let mut dev = Dev::start(&ports, dir.path(), &[]).await;
    assert!(dev.client.cluster().await.unwrap_err().is("auth_failed"));
    dev.process.signal(Signal::SIGINT);
    assert_eq!(dev.process.wait_for_exit().await.code(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dev_cluster_keeps_its_state_restarts_its_nodes_and_stops_them_when_it_exits() {
    let ports = Ports::reserve();
    let dir = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(&ports, dir.path(), &[]).await;
    let create = Create { path: "/kept".into(), data: b"1".to_vec(), ..Create::default() };
    dev.client.create(&create).await.unwrap();

    // A node has a file with its process ID only while it runs.
    let pid_file = dir.path().join("data/dev/2/pid");
    let pid: u32 = fs::read_to_string(&pid_file).unwrap().trim().parse().unwrap();
    assert!(dev.children()[&pid].contains("data/dev/2/node.toml"));
    dev.interrupt(Signal::SIGTERM).await;
    assert!(!pid_file.exists());

    assert!(dir.path().join("data/dev/1/node.toml").exists());
    assert_private(&dir.path().join("data"));

    // Meanwhile, other processes have taken a Consul port and a ZooKeeper port.
    let [consul, zk] = [30, 11].map(|offset| ports.get(offset));
    let port_holders = [consul, zk].map(|port| TcpListener::bind(("127.0.0.1", port)).unwrap());
    let mut dev = Dev::start(&ports, dir.path(), &[]).await;
    let output = dev.process.output();
    assert!(output.contains(&format!("{consul} (consul), {zk} (zk)")), "{output}");
    assert_eq!(dev.zk_ports().await, [Some(ports.get(10)), None, Some(ports.get(12))]);
    let znode = dev.client.get("/kept", Default::default()).await.unwrap();
    assert_eq!(znode.payload.0.as_deref(), Some(&b"1"[..]));

    // A node that is killed is restarted.
    let before = dev.children();
    let (victim, command) = before.first_key_value().unwrap();
    send(*victim, Signal::SIGKILL);
    eventually("a new process for the node", async || {
        let current = dev.children();
        current
            .iter()
            .find(|(pid, other_command)| !before.contains_key(pid) && *other_command == command)
            .map(drop)
    })
    .await;

    for endpoint in &dev.endpoints {
        let probe = Client::new(vec![endpoint.clone()]).unwrap().impatient();
        eventually("a ready node", async || probe.ready().await.ok()).await;
    }
    assert_eq!(dev.children().len(), usize::from(NODES));
    dev.client.set("/kept", b"2".to_vec(), None).await.unwrap();

    // Reusing the directory with a different number of nodes is rejected.
    let kept = dir.path().join("data/dev").display().to_string();
    let base = ports.get(0).to_string();
    let args = ["dev", "--dir", &kept, "--base-port", &base, "--nodes", "2"];
    roost("", &args).await.assert_one_line_error(2, &["--nodes"]);

    // A node that is removed stays stopped.
    let removed = u64::from(NODES);
    dev.client.remove_member(removed).await.unwrap();
    let is_stopped =
        async |dev: &Dev| (dev.children().len() == usize::from(NODES) - 1).then_some(());
    eventually("the removed node exits", async || is_stopped(&dev).await).await;
    eventually("the message that the node stays stopped", async || {
        let log = std::fs::read_to_string(dir.path().join("dev.log")).ok()?;
        log.contains(&format!("node {removed} was removed")).then_some(())
    })
    .await;

    // No node outlives the command, however the command exits.
    drop(port_holders);
    let children = dev.children();
    dev.process.kill9();
    eventually("the nodes exit", async || {
        (!children.keys().any(|pid| is_running(*pid))).then_some(())
    })
    .await;

    let mut dev = Dev::start(&ports, dir.path(), &[]).await;
    assert_eq!(dev.zk_ports().await, [10, 11].map(|offset| Some(ports.get(offset))));
    let znode = dev.client.get("/kept", Default::default()).await.unwrap();
    assert_eq!(znode.payload.0.as_deref(), Some(&b"2"[..]));
    // The removed node is started too, and exits when it learns that it was removed.
    eventually("the removed node exits", async || is_stopped(&dev).await).await;
    dev.interrupt(Signal::SIGINT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg(target_os = "linux")]
async fn a_dev_cluster_restarts_a_node_after_its_binary_has_been_rebuilt() {
    let ports = Ports::reserve();
    let dir = tempfile::tempdir().unwrap();

    // A file that this process had written could still be open in a child, and then not be run.
    let binary = dir.path().join("roost");
    assert!(Command::new("cp").arg(ROOST).arg(&binary).status().unwrap().success());
    let mut dev = Dev::start_binary(&binary, &ports, dir.path(), &[]).await;
    fs::remove_file(&binary).unwrap();
    std::os::unix::fs::symlink(ROOST, &binary).unwrap();

    let pid_file = dir.path().join("data/dev/2/pid");
    let read_pid = || fs::read_to_string(&pid_file).ok()?.trim().parse::<u32>().ok();
    let killed = read_pid().unwrap();
    send(killed, Signal::SIGKILL);
    eventually("the node has a new process", async || read_pid().filter(|pid| *pid != killed))
        .await;

    dev.process.signal(Signal::SIGINT);
    assert_eq!(dev.process.wait_for_exit().await.code(), Some(0));
}
