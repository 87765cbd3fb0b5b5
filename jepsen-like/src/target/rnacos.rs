//! r-nacos as a target: a registry that implements the Nacos protocols. It replicates instances
//! without consensus, and uses Raft only for configuration and membership.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use super::{Placement, System, eventually};
use crate::client::{NacosClient, SessionInstances, TargetClient};
use crate::judge::{LOST, NEVER_HIDDEN, NEVER_KEPT};
use crate::workload::{REQUEST_TIMEOUT, Workload};

const PROGRAM: &str = "rnacos";
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a node may take to join the cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long r-nacos waits for a silent client to respond, in seconds. This is not configurable.
const RESPONSE_TIMEOUT_S: u64 = 3;

/// Runs `rnacos` with its default settings, except for the timeout of silent clients.
#[derive(Clone, Debug)]
pub struct Rnacos {
    /// The path of the `rnacos` binary.
    pub program: PathBuf,
    /// The instances that the cluster's clients have registered.
    registered: SessionInstances,
    /// How long a client may be silent before r-nacos asks it to respond, in seconds.
    detection_timeout_s: u64,
}

impl Rnacos {
    /// Locates the binary at `program`, or else on the `PATH`. Fails if it does not exist.
    pub fn find(program: Option<&Path>) -> Result<Rnacos, String> {
        let found = match program {
            Some(program) => program.is_file().then(|| program.to_owned()),
            None => {
                let path = std::env::var_os("PATH").unwrap_or_default();
                std::env::split_paths(&path)
                    .map(|dir| dir.join(PROGRAM))
                    .find(|candidate| candidate.is_file())
            }
        };

        let program = found.ok_or_else(|| match program {
            Some(program) => format!("{} does not exist", program.display()),
            None => {
                "the rnacos binary is not on the PATH: install the rnacos crate, or use --rnacos"
                    .into()
            }
        })?;
        Ok(Rnacos { program, registered: SessionInstances::default(), detection_timeout_s: 15 })
    }

    /// Removes silent clients as close to `timeout_ms` as r-nacos allows. Nacos clients cannot
    /// choose a session timeout, and the server's default would distort a comparison.
    pub fn with_session_timeout(self, timeout_ms: u64) -> Rnacos {
        let detection_timeout_s = (timeout_ms / 1_000).saturating_sub(RESPONSE_TIMEOUT_S).max(1);
        Rnacos { detection_timeout_s, ..self }
    }
}

/// Returns the version that Cargo recorded when it installed `program`. The binary itself does not
/// print its version.
fn installed_version(program: &Path) -> Option<String> {
    let program = program.canonicalize().ok()?;
    let manifest =
        std::fs::read_to_string(program.parent()?.parent()?.join(".crates.toml")).ok()?;
    let line = manifest.lines().find_map(|line| line.strip_prefix("\"rnacos "))?;
    line.split(' ').next().map(str::to_owned)
}

/// Calls `method` of the Raft admin API, and returns the JSON response.
async fn call_admin(place: &Placement, method: &str, body: Option<Value>) -> Option<Value> {
    let request_timeout = if body.is_some() { JOIN_TIMEOUT } else { STATUS_TIMEOUT };
    let http = reqwest::Client::builder().timeout(request_timeout).no_proxy().build().ok()?;
    let url = format!("http://{}/nacos/v1/raft/{method}", place.addr());

    let request = match body {
        Some(body) => http.post(url).json(&body),
        None => http.get(url),
    };
    request.send().await.ok()?.error_for_status().ok()?.json().await.ok()
}

/// Joins the other nodes to the first one, which starts as a single-node cluster. Returns
/// `Some(true)` if all nodes were already members, and `None` if the caller should try again.
async fn join_all(places: &[Placement]) -> Option<bool> {
    let (first, others) = places.split_first()?;
    let status = call_admin(first, "metrics", None).await?;
    let members = status["membership_config"]["members"].as_array()?;
    if members.len() == places.len() {
        return Some(true);
    }

    if status["state"] != "Leader" {
        return None;
    }
    for place in others.iter().filter(|place| !members.contains(&place.id.into())) {
        call_admin(first, "joinnode", Some(json!([place.id, place.peer_addr]))).await?;
    }
    None
}

impl System for Rnacos {
    fn name(&self) -> String {
        PROGRAM.into()
    }

    fn has_one_port(&self) -> bool {
        true
    }

    fn has_api_apart(&self) -> bool {
        true
    }

    fn version(&self) -> String {
        installed_version(&self.program).unwrap_or_else(|| "unknown".into())
    }

    fn settings(&self) -> String {
        format!(
            "Clients use gRPC, as Nacos clients have since version 2. A silent client times out \
             after {} s, which is checked every 2 s. Nodes time each other out after 15 s, which \
             is not configurable.",
            self.detection_timeout_s + RESPONSE_TIMEOUT_S
        )
    }

    fn consumer_rule(&self) -> &'static str {
        "Has no rule across nodes. A list only carries the time at which the node sent it \
         (`lastRefTime`), which does not show whether its contents are current."
    }

    fn needs_majority(&self) -> bool {
        false
    }

    fn runs(&self, workload: Workload) -> bool {
        workload == Workload::Registry
    }

    fn unpromised(&self) -> &'static [&'static str] {
        // The r-nacos manual makes no guarantees under faults.
        &[LOST, NEVER_KEPT, NEVER_HIDDEN]
    }

    fn client(&self, node: u8, addr: &str) -> Result<Arc<dyn TargetClient>, String> {
        Ok(Arc::new(NacosClient::new(node, addr, REQUEST_TIMEOUT, self.registered.clone())))
    }

    fn command(&self, place: &Placement) -> Result<Command, String> {
        let Placement { id, dir, host, client, http, peer_addr, .. } = place;
        let mut command = Command::new(&self.program);

        // r-nacos also reads settings from the environment and from its working directory, so
        // control both.
        command.env_clear().current_dir(dir).env("RNACOS_DATA_DIR", self.data_dir(place));
        for (name, value) in [
            ("SDK_HOST", host.to_string()),
            ("CONSOLE_HOST", host.to_string()),
            ("HTTP_PORT", http.to_string()),
            ("GRPC_PORT", client.to_string()),
            ("GRPC_DETECTION_TIMEOUT_SECOND", self.detection_timeout_s.to_string()),
            ("HTTP_CONSOLE_PORT", "0".to_owned()),
            ("RAFT_NODE_ID", id.to_string()),
            ("RAFT_NODE_ADDR", peer_addr.clone()),
            ("RAFT_AUTO_INIT", (*id == 1).to_string()),
        ] {
            command.env(format!("RNACOS_{name}"), value);
        }

        // The manual recommends this level for clusters.
        command.env("RUST_LOG", "warn");
        Ok(command)
    }

    fn begin<'a>(&'a self, places: &'a [Placement]) -> BoxFuture<'a, Result<(), String>> {
        async move {
            for place in places {
                let serves = || async move { call_admin(place, "metrics", None).await.is_some() };
                eventually(&format!("node {} is serving", place.node), serves).await?;
            }

            let is_joined = || async move { join_all(places).await == Some(true) };
            eventually("all nodes are members", is_joined).await
        }
        .boxed()
    }

    fn leads<'a>(&'a self, place: &'a Placement) -> BoxFuture<'a, Option<u64>> {
        async move {
            let status = call_admin(place, "metrics", None).await?;
            (status["state"] == "Leader").then(|| status["current_term"].as_u64().unwrap_or(0))
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{Rnacos, installed_version};

    #[test]
    fn the_error_for_a_missing_binary_has_its_path() {
        let error = Rnacos::find(Some(Path::new("/nowhere/rnacos"))).unwrap_err();
        assert_eq!(error, "/nowhere/rnacos does not exist");
    }

    #[test]
    fn the_session_timeout_includes_the_wait_for_a_response() {
        let rnacos = Rnacos::find(Some(&std::env::current_exe().unwrap())).unwrap();
        let detection = |ms| rnacos.clone().with_session_timeout(ms).detection_timeout_s;
        assert_eq!([3_000, 10_000].map(detection), [1, 7]);
    }

    #[test]
    fn the_version_is_the_one_that_cargo_has_installed() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("bin/rnacos");
        std::fs::create_dir(dir.path().join("bin")).unwrap();
        std::fs::write(&program, "").unwrap();
        assert_eq!(installed_version(&program), None);

        let manifest = "[v1]\n\"other 1.0.0 (registry)\" = [\"other\"]\n\"rnacos 0.8.8 (registry)\" = [\"rnacos\"]\n";
        std::fs::write(dir.path().join(".crates.toml"), manifest).unwrap();
        assert_eq!(installed_version(&program).as_deref(), Some("0.8.8"));

        let link = dir.path().join("link");
        std::os::unix::fs::symlink(program, &link).unwrap();
        assert_eq!(installed_version(&link).as_deref(), Some("0.8.8"));
    }
}
