//! Netflix's Eureka as a target, from Spring Cloud's starter. The servers register with each other
//! and replicate to each other, as Spring's manual describes under "Peer Awareness".

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::{Placement, System, installed_path};
use crate::client::{EurekaReader, TargetClient};
use crate::judge::{LOST, NEVER_HIDDEN, NEVER_KEPT};
use crate::workload::{REQUEST_TIMEOUT, Workload};

/// The directory that `scripts/install-eureka.sh` creates.
const HOME: &str = "eureka";
/// The file in that directory that has the class path and the other options of the JVM.
const JVM_OPTIONS: &str = "jvm-options";

/// What a server logs once it accepts requests.
const SERVING: &str = "Started Application";
/// What a server logs once it has copied its peers' registry. Only then does it evict instances.
const STARTED: &str = "Started Eureka Server";
/// By default, a server makes five attempts to copy the registry, 30 s apart.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs Eureka servers.
#[derive(Clone, Copy, Debug)]
pub struct Eureka {
    /// Whether the servers are tuned for quick propagation, instead of having their defaults.
    pub is_tuned: bool,
    /// The lease duration of the clients, which the timers of a tuned server follow.
    pub timeout_ms: u64,
}

impl Eureka {
    /// Fails unless Eureka and its client are installed, and support leases of `timeout_ms`.
    pub fn check_usable(timeout_ms: u64) -> Result<(), String> {
        if !timeout_ms.is_multiple_of(3_000) {
            return Err("--timeout: Eureka clients need a multiple of 3s, such as their default \
                        of 90s"
                .into());
        }
        if !installed_path(HOME).join(JVM_OPTIONS).is_file() {
            return Err("Eureka is not installed: run scripts/install-eureka.sh".into());
        }
        Ok(())
    }

    /// Returns the command that starts a JVM with Eureka's server and client on its class path.
    pub(crate) fn java() -> Command {
        let mut command = Command::new("java");
        command.arg(format!("@{}", installed_path(HOME).join(JVM_OPTIONS).display()));
        command
    }

    /// Returns the properties that differ from the defaults, other than addresses.
    fn tuning(self) -> Vec<String> {
        if !self.is_tuned {
            return Vec::new();
        }

        let interval_ms = self.timeout_ms / 3;
        vec![
            "eureka.server.enable-self-preservation=false".into(),
            "eureka.server.use-read-only-response-cache=false".into(),
            format!("eureka.server.eviction-interval-timer-in-ms={interval_ms}"),
            format!("eureka.server.registry-sync-retry-wait-ms={interval_ms}"),
            format!("eureka.client.registry-fetch-interval-seconds={}", interval_ms / 1_000),
        ]
    }
}

async fn wait_until_logged(places: &[Placement], message: &str) -> Result<(), String> {
    let has_logged = |place: &Placement| {
        std::fs::read_to_string(place.log()).is_ok_and(|log| log.contains(message))
    };
    let waiting = async {
        while !places.iter().all(has_logged) {
            sleep(POLL_INTERVAL).await;
        }
    };

    let result = timeout(STARTUP_TIMEOUT, waiting).await;
    result.map_err(|_| format!("timed out waiting until every node has logged {message:?}"))
}

impl System for Eureka {
    fn name(&self) -> String {
        if self.is_tuned { "eureka-tuned" } else { "eureka" }.into()
    }

    fn has_one_port(&self) -> bool {
        true
    }

    fn has_eureka_clients(&self) -> bool {
        true
    }

    fn version(&self) -> String {
        let files = std::fs::read_dir(installed_path(HOME).join("lib"));
        let version = files.into_iter().flatten().flatten().find_map(|file| {
            let name = file.file_name().into_string().ok()?;
            Some(name.strip_prefix("eureka-core-jersey3-")?.strip_suffix(".jar")?.to_owned())
        });
        version.unwrap_or_else(|| "unknown".into())
    }

    fn settings(&self) -> String {
        if self.is_tuned {
            format!("Spring Cloud's defaults, except for `{}`.", self.tuning().join("`, `"))
        } else {
            "Spring Cloud's defaults, including self-preservation.".into()
        }
    }

    fn needs_majority(&self) -> bool {
        false
    }

    fn heeds_clocks(&self) -> bool {
        false
    }

    fn runs(&self, workload: Workload) -> bool {
        workload == Workload::Registry
    }

    fn unpromised(&self) -> &'static [&'static str] {
        &[LOST, NEVER_KEPT, NEVER_HIDDEN]
    }

    fn client(&self, node: u8, addr: &str) -> Result<Arc<dyn TargetClient>, String> {
        Ok(Arc::new(EurekaReader::new(node, addr, REQUEST_TIMEOUT)?))
    }

    fn command(&self, place: &Placement) -> Result<Command, String> {
        let Placement { node, dir, host, client, peer_addr, others, .. } = place;
        if others.is_empty() {
            return Err("a Eureka cluster needs at least two nodes".into());
        }

        let url = |addr: &String| format!("http://{addr}/eureka/");
        let peers: Vec<String> = others.values().map(url).collect();
        let addresses = [
            format!("server.address={host}"),
            format!("server.port={client}"),
            format!("eureka.instance.hostname={host}"),
            format!("eureka.instance.ip-address={host}"),
            format!("eureka.instance.instance-id=eureka-{node}"),
            // Otherwise, a server takes every peer on its own host for itself.
            format!("eureka.server.my-url={}", url(peer_addr)),
            format!("eureka.client.service-url.defaultZone={}", peers.join(",")),
        ];

        let mut command = Eureka::java();
        command.arg(format!("-Djava.io.tmpdir={}", dir.display())).arg("example.Application");
        command.args(addresses.into_iter().chain(self.tuning()).map(|it| format!("--{it}")));
        Ok(command)
    }

    fn begin<'a>(&'a self, places: &'a [Placement]) -> BoxFuture<'a, Result<(), String>> {
        wait_until_logged(places, SERVING).boxed()
    }

    fn settle<'a>(&'a self, places: &'a [Placement]) -> BoxFuture<'a, Result<(), String>> {
        wait_until_logged(places, STARTED).boxed()
    }
}
