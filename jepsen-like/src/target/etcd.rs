//! etcd as a target, using the first `etcd` on the `PATH` with its default settings.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use super::{Placement, System, eventually, printed_version};
use crate::client::{EtcdClient, TargetClient};
use crate::judge::{LOCK_WARNED, NEVER_HIDDEN, ONE_PRIMARY, PROGRESS};
use crate::workload::{REQUEST_TIMEOUT, Workload};

const PROGRAM: &str = "etcd";
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs `etcd`.
#[derive(Clone, Debug)]
pub struct Etcd;

impl Etcd {
    /// Returns a message if etcd is not installed.
    pub fn missing() -> Option<String> {
        let mut version = Command::new(PROGRAM);
        version.arg("--version").stdout(Stdio::null()).stderr(Stdio::null());
        let is_installed = version.status().is_ok_and(|status| status.success());
        (!is_installed).then(|| "etcd is not installed: run scripts/install-etcd.sh".to_owned())
    }
}

/// Calls `method` of a server's JSON API.
async fn call(place: &Placement, method: &str, request: Value) -> Option<Value> {
    let http = reqwest::Client::builder().timeout(STATUS_TIMEOUT).no_proxy().build().ok()?;
    let url = format!("http://127.0.0.1:{}/v3/{method}", place.client);
    http.post(url).json(&request).send().await.ok()?.json().await.ok()
}

/// Returns a server's revision, and the hash of its keys at that revision.
///
/// The hash in the JSON API of etcd 3.4 also covers leases, which expire without a new revision. It
/// can therefore differ between healthy members.
async fn hash_of_keys(place: &Placement) -> Option<(u64, String)> {
    let all_keys = json!({ "key": "AA==", "range_end": "AA==", "serializable": true });
    let response = call(place, "kv/range", all_keys).await?;

    let mut hasher = DefaultHasher::new();
    response["kvs"].to_string().hash(&mut hasher);
    Some((int(&response.get("header")?["revision"]), hasher.finish().to_string()))
}

/// Parses an integer that may be a JSON number or, for 64 bits, a string.
fn int(value: &Value) -> u64 {
    value.as_u64().or_else(|| value.as_str()?.parse().ok()).unwrap_or(0)
}

impl System for Etcd {
    fn name(&self) -> String {
        "etcd".into()
    }

    fn version(&self) -> String {
        printed_version(PROGRAM, &["--version"])
    }

    fn settings(&self) -> String {
        "Default settings. Clock jumps do not affect it, because the binary reads the time \
             directly from the kernel."
            .into()
    }

    fn heeds_clocks(&self) -> bool {
        false
    }

    fn runs(&self, workload: Workload) -> bool {
        // etcd has no sequential keys.
        !matches!(workload, Workload::Set | Workload::Mixed)
    }

    fn unpromised(&self) -> &'static [&'static str] {
        // A leader that has lost its quorum still renews leases, and may revoke them later. A
        // follower needs a direct link to the leader. A lease can expire before its client notices.
        &[NEVER_HIDDEN, PROGRESS, LOCK_WARNED, ONE_PRIMARY]
    }

    fn client(&self, node: u8, addr: &str) -> Result<Arc<dyn TargetClient>, String> {
        Ok(Arc::new(EtcdClient::new(node, addr, REQUEST_TIMEOUT)?))
    }

    fn command(&self, place: &Placement) -> Result<Command, String> {
        let own = (place.node, &place.peer_addr);
        let others = place.others.iter().map(|(node, addr)| (*node, addr));
        let members = others.chain([own]).map(|(node, addr)| format!("n{node}=http://{addr}"));
        let members: Vec<String> = members.collect();

        let client = format!("http://127.0.0.1:{}", place.client);
        let mut command = Command::new(PROGRAM);
        command
            .args(["--name", &format!("n{}", place.node)])
            .arg("--data-dir")
            .arg(place.dir.join("data"))
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &format!("http://127.0.0.1:{}", place.peer)])
            .args(["--initial-advertise-peer-urls", &format!("http://{}", place.peer_addr)])
            .args(["--initial-cluster", &members.join(","), "--initial-cluster-state", "new"])
            .args(["--logger", "zap", "--log-level", "error"]);
        Ok(command)
    }

    fn begin<'a>(&'a self, places: &'a [Placement]) -> BoxFuture<'a, Result<(), String>> {
        async move {
            for place in places {
                let serves = || async move {
                    call(place, "maintenance/status", json!({}))
                        .await
                        .is_some_and(|status| int(&status["leader"]) != 0)
                };
                eventually(&format!("server {} is serving", place.node), serves).await?;
            }
            Ok(())
        }
        .boxed()
    }

    fn leads<'a>(&'a self, place: &'a Placement) -> BoxFuture<'a, Option<u64>> {
        async move {
            let status = call(place, "maintenance/status", json!({})).await?;
            let own = &status["header"]["member_id"];
            let leader = &status["leader"];
            (own.is_string() && own == leader).then(|| int(&status["raftTerm"]))
        }
        .boxed()
    }

    fn digests<'a>(&'a self, places: &'a [Placement]) -> BoxFuture<'a, Option<Vec<(u64, String)>>> {
        async move {
            let mut digests = Vec::new();
            for place in places {
                digests.extend(hash_of_keys(place).await);
            }
            Some(digests)
        }
        .boxed()
    }
}
