//! roost as a target, accessed over HTTP or over the protocol of ZooKeeper, etcd, Consul or Eureka.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use ::roost::client::model::Member;
use ::roost::client::{Client, Error};
use futures::FutureExt;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use super::{Placement, System, eventually, first_line, wait_until_ready};
use crate::client::{ConsulClient, EtcdClient, EurekaReader, HttpClient, TargetClient, ZkClient};
use crate::judge::{NEVER_HIDDEN, NEVER_KEPT};
use crate::workload::{REQUEST_TIMEOUT, Workload};

/// How the clients access roost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessMode {
    /// Over HTTP.
    Http,
    /// Over the ZooKeeper protocol.
    Zk,
    /// Over the ZooKeeper protocol, with `zk.linearizable_reads` and without `sync`.
    LinearizableZk,
    /// Over the ZooKeeper protocol, with a policy that removes crashed providers sooner.
    Tuned,
    /// Over the etcd protocol.
    Etcd,
    /// Over Consul's API for keys and sessions.
    Consul,
    /// Over Eureka's API, with Netflix's client.
    Eureka,
    /// The same, but with `discovery.serve_stale` turned off. Of the suite's clients, only Eureka's
    /// are affected by that setting.
    NoStaleEureka,
}

/// Runs `roost serve`.
#[derive(Clone, Debug)]
pub struct Roost {
    /// The path of the `roost` binary.
    pub program: PathBuf,
    /// How the clients access roost.
    pub access: AccessMode,
    /// Whether the cluster runs in strict mode instead of protective mode.
    pub is_strict: bool,
    /// Whether the nodes join and are replaced automatically.
    pub is_automatic: bool,
    /// The workload that the nodes are configured for.
    pub workload: Workload,
}

/// How long a session outlives its client's connection in the tuned configuration.
const GRACE_MS: u32 = 500;
const INIT_TIMEOUT: Duration = Duration::from_secs(30);

impl Roost {
    /// Returns the configuration file of the node at `place`. It has the settings of the samples in
    /// `config/`, except for `zk.session_timeout_ms_min`. That would give ZooKeeper clients longer
    /// sessions than `--timeout` gives the clients of every other target.
    fn config(&self, place: &Placement) -> String {
        let Placement { id, host, client, http, peer, .. } = place;
        let id = if self.is_automatic { String::new() } else { format!("id = {id}\n") };
        let mut config = format!(
            "[node]\n{id}data_dir = {:?}\n[http]\nlisten = \"{host}:{http}\"\n\
             [peer]\nlisten = \"{host}:{peer}\"\n[cluster]\nsecret = \"a secret of the suite\"\n",
            self.data_dir(place)
        );

        let serves_stale = self.access != AccessMode::NoStaleEureka;
        config += &format!("[discovery]\nserve_stale = {serves_stale}\n");

        if self.is_automatic {
            // With times this short, ordinary faults cause demotions and removals too.
            let join: Vec<&String> = place.others.values().chain([&place.peer_addr]).collect();
            config += &format!(
                "[membership]\njoin = {join:?}\nadvertise = {:?}\ndemote_after_ms = 2000\n\
                 promote_after_ms = 500\nremove_after_ms = 6000\n",
                place.peer_addr
            );
        }

        let listeners = match (place.zk_and_etcd, self.access) {
            (Some([zk, etcd]), _) => vec![("zk", zk), ("etcd", etcd)],
            (None, AccessMode::Http) => Vec::new(),
            (None, AccessMode::Zk | AccessMode::LinearizableZk | AccessMode::Tuned) => {
                vec![("zk", *client)]
            }
            (None, AccessMode::Etcd) => vec![("etcd", *client)],
            (None, AccessMode::Consul) => vec![("consul", *client)],
            (None, AccessMode::Eureka | AccessMode::NoStaleEureka) => vec![("eureka", *client)],
        };
        for (section, port) in listeners {
            config += &format!("[{section}]\nlisten = \"{host}:{port}\"\n");
            if section == "zk" {
                config += "publish_addresses = false\n";
            }
            if self.access == AccessMode::LinearizableZk {
                config += "linearizable_reads = true\n";
            }
        }

        config += match self.workload {
            Workload::Mixed | Workload::Coordination => "",
            // By default, roost probes instances at any address except those of its own machine.
            // Strict mode gets the same permission, so that the checkers notice if it probes.
            Workload::Registry => "[probe]\nnetworks = [\"127.0.0.0/8\"]\n",
            // Take snapshots as often as possible, so that a short run has some.
            _ => "[raft]\nsnapshot_log_bytes = 1048576\nlog_entries_kept = 50\n",
        };

        config
    }

    /// Runs `roost init --wait`, and returns whether it succeeded.
    async fn init_automatically(&self, places: &[Placement]) -> bool {
        let mut command = Command::new(&self.program);
        command.args(["init", "--wait", "--timeout=30s", "--endpoint"]).arg(places[0].addr());
        command.arg(format!("--nodes={}", places.len())).args(self.is_strict.then_some("--strict"));
        command.arg("--record").arg(places[0].dir.join("record"));

        let output = tokio::task::spawn_blocking(move || command.output()).await;
        matches!(output, Ok(Ok(output)) if output.status.success())
    }

    /// Sends one request to form a cluster of `members`, and returns whether it succeeded.
    async fn init(&self, node: &Client, members: &[Member]) -> bool {
        if !self.is_strict {
            return node.init_cluster(members).await.is_ok();
        }

        let Ok(http) = reqwest::Client::builder().timeout(INIT_TIMEOUT).no_proxy().build() else {
            return false;
        };
        let request = http.post(format!("http://{}/v1/cluster/init", members[0].http_addr));
        let response = request.json(&json!({ "members": members, "mode": "strict" })).send().await;
        response.is_ok_and(|response| response.status().is_success())
    }
}

async fn read_mode(node: &Client) -> Result<Value, Error> {
    node.ask("/v1/mode", &[]).await
}

impl System for Roost {
    fn name(&self) -> String {
        let name = match self.access {
            AccessMode::Http if self.is_automatic => "roost-automatic",
            AccessMode::Http => "roost",
            AccessMode::Zk => "roost-zk",
            AccessMode::LinearizableZk => "roost-zk-linearizable",
            AccessMode::Tuned => "roost-tuned",
            AccessMode::Etcd => "roost-etcd",
            AccessMode::Consul => "roost-consul",
            AccessMode::Eureka => "roost-eureka",
            AccessMode::NoStaleEureka => "roost-eureka-no-stale",
        };
        if self.is_strict { format!("{name}-strict") } else { name.into() }
    }

    fn has_api_apart(&self) -> bool {
        self.access != AccessMode::Http
    }

    fn has_eureka_clients(&self) -> bool {
        matches!(self.access, AccessMode::Eureka | AccessMode::NoStaleEureka)
    }

    fn runs(&self, workload: Workload) -> bool {
        match workload {
            _ if self.has_eureka_clients() => workload == Workload::Registry,
            Workload::Registry | Workload::Coordination | Workload::Session | Workload::Set
                if self.access == AccessMode::Consul =>
            {
                false
            }
            // etcd has no sequential keys.
            Workload::Set => self.access != AccessMode::Etcd,
            // The mixed workload uses all protocols anyway.
            Workload::Mixed => self.access == AccessMode::Http,
            // The checker must know the voters, and automatic membership changes them in a fault.
            Workload::Progress => !self.is_automatic,
            _ => true,
        }
    }

    fn unpromised(&self) -> &'static [&'static str] {
        // Protective mode keeps silent instances, and hides those whose ports are closed.
        if self.is_strict { &[] } else { &[NEVER_KEPT, NEVER_HIDDEN] }
    }

    fn forbids_stale_lookups(&self) -> bool {
        self.access == AccessMode::LinearizableZk
            || (self.access == AccessMode::NoStaleEureka && self.is_strict)
    }

    fn has_all_protocols(&self) -> bool {
        self.workload == Workload::Mixed
    }

    fn operator_program(&self) -> Option<PathBuf> {
        Some(self.program.clone())
    }

    fn configure_for(&self, workload: Workload) -> Option<Arc<dyn System>> {
        Some(Arc::new(Roost { workload, ..self.clone() }))
    }

    fn version(&self) -> String {
        first_line(&self.program, &["--version"]).trim_start_matches("roost ").to_owned()
    }

    fn settings(&self) -> String {
        let mode = if self.is_strict { "Strict" } else { "Protective" };
        let stale = match self.access {
            AccessMode::NoStaleEureka => "but with `discovery.serve_stale` off",
            _ => "in which `discovery.serve_stale` is on",
        };
        let mut text = format!("{mode} mode, with the sample configuration, {stale}.");

        if !self.is_strict {
            text += " Instances on loopback addresses may be probed (`[probe] networks`), as those \
                     on other machines are by default.";
        }
        if matches!(self.access, AccessMode::Zk | AccessMode::LinearizableZk | AccessMode::Tuned) {
            text += " `zk.session_timeout_ms_min` is not set, so that sessions are as short as \
                     with the other systems.";
        }

        match self.access {
            AccessMode::LinearizableZk => text + " In addition, `zk.linearizable_reads` is on.",
            AccessMode::Tuned => format!(
                "{text} Clients speak ZooKeeper's protocol. A `disconnect` policy ends a session \
                 {GRACE_MS} ms after its client has closed the connection, as the manual \
                 recommends for crashed providers (docs/guides/TRAFFIC.md)."
            ),
            _ => text,
        }
    }

    fn client(&self, node: u8, addr: &str) -> Result<Arc<dyn TargetClient>, String> {
        Ok(match self.access {
            AccessMode::Http => {
                Arc::new(HttpClient::new(node, addr, REQUEST_TIMEOUT)?.with_services())
            }
            AccessMode::Zk | AccessMode::Tuned => {
                Arc::new(ZkClient::new(node, addr, REQUEST_TIMEOUT))
            }
            AccessMode::LinearizableZk => {
                Arc::new(ZkClient::new(node, addr, REQUEST_TIMEOUT).without_sync())
            }
            AccessMode::Etcd => Arc::new(EtcdClient::new(node, addr, REQUEST_TIMEOUT)?),
            AccessMode::Eureka | AccessMode::NoStaleEureka => {
                Arc::new(EurekaReader::new(node, addr, REQUEST_TIMEOUT)?)
            }
            AccessMode::Consul => Arc::new(ConsulClient::new(node, addr, REQUEST_TIMEOUT)?),
        })
    }

    fn command(&self, place: &Placement) -> Result<Command, String> {
        let file = place.dir.join("node.toml");
        std::fs::write(&file, self.config(place))
            .map_err(|err| format!("{}: {err}", file.display()))?;
        let mut command = Command::new(&self.program);
        command.arg("serve").arg("--config").arg(file).env_remove("RUST_LOG");
        Ok(command)
    }

    fn begin<'a>(&'a self, places: &'a [Placement]) -> BoxFuture<'a, Result<(), String>> {
        async move {
            for place in places {
                let client = place.observer()?;
                let probe = || {
                    let client = client.clone();
                    async move { client.digest().await.is_ok() }
                };
                eventually(&format!("node {} responds", place.node), probe).await?;
            }

            let members: Vec<Member> = places.iter().map(Placement::member).collect();
            let first = places.first().ok_or("a cluster has a node")?.observer()?;
            let first = first.with_timeout(INIT_TIMEOUT);
            if self.is_strict
                && let Err(Error::Refused(refusal)) = read_mode(&first).await
                && refusal.status == 404
            {
                return Err(format!("roost {} has no strict mode", self.version()));
            }

            // Initialization fails if any member responds too slowly, so retry it. A retry is
            // rejected if an earlier attempt succeeded after all, which the second check detects.
            let init = || {
                let first = first.clone();
                let members = members.clone();
                async move {
                    if self.is_automatic {
                        return self.init_automatically(places).await;
                    }
                    self.init(&first, &members).await
                        || first.cluster().await.is_ok_and(|cluster| !cluster.members.is_empty())
                }
            };
            eventually("the cluster is initialized", init).await?;
            for place in places {
                wait_until_ready(place).await?;
            }

            if self.is_strict {
                let is_strict =
                    || async { read_mode(&first).await.is_ok_and(|it| it["mode"] == "strict") };
                eventually("the cluster is in strict mode", is_strict).await?;
            }

            if self.access != AccessMode::Tuned {
                return Ok(());
            }
            let policy = json!({
                "pattern": "/services/**", "grace_ms": GRACE_MS, "reason": "remove crashed providers soon",
            });
            let set_policy = || {
                let first = first.clone();
                let policy = policy.clone();
                async move { first.set_policy("disconnect", "suite", &policy).await.is_ok() }
            };
            eventually("the disconnect policy is set", set_policy).await
        }
        .boxed()
    }

    fn leads<'a>(&'a self, place: &'a Placement) -> BoxFuture<'a, Option<u64>> {
        async move {
            let cluster = place.observer().ok()?.cluster().await.ok()?;
            (cluster.leader == Some(cluster.node)).then_some(cluster.term)
        }
        .boxed()
    }

    fn has_readiness(&self) -> bool {
        true
    }

    fn digests<'a>(&'a self, places: &'a [Placement]) -> BoxFuture<'a, Option<Vec<(u64, String)>>> {
        async move {
            let mut digests = Vec::new();
            for place in places {
                if let Ok(response) = place.observer().ok()?.digest().await {
                    digests.push((response.zxid, response.digest));
                }
            }
            Some(digests)
        }
        .boxed()
    }

    fn store_file(&self, place: &Placement) -> Option<PathBuf> {
        // The newest log file has the highest number.
        let dir = self.data_dir(place).join("raft/log");
        let files = std::fs::read_dir(&dir).into_iter().flatten().flatten();
        let numbers = files.filter_map(|file| file.file_name().to_str()?.parse::<u64>().ok());
        Some(dir.join(numbers.max().unwrap_or(1).to_string()))
    }

    fn can_live_elsewhere(&self) -> bool {
        true
    }

    fn has_members(&self) -> bool {
        true
    }

    fn replaces_members(&self) -> bool {
        self.is_automatic
    }

    fn member_id(&self, place: &Placement) -> u64 {
        if !self.is_automatic {
            return place.id;
        }

        // A node writes this file once it is a member. Until then, its id is 0.
        let text = std::fs::read(self.data_dir(place).join("member")).unwrap_or_default();
        serde_json::from_slice::<Member>(&text).map_or(0, |member| member.node)
    }
}
