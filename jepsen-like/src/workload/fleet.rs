//! Netflix's Eureka clients, which the providers and consumers use with Eureka's API. They decide
//! for themselves when to send heartbeats, fetch deltas, retry and switch nodes.
//!
//! All of them run in one JVM. `scripts/clients/eureka-fleet/Fleet.java` lists its commands.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use super::World;
use super::plan::Plan;
use super::registry::Log;
use crate::client::Address;
use crate::history::registry::{RequestKind, RequestOutcome};
use crate::schedule::Step;
use crate::target::{Eureka, Placement};

const WARM_UP_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a node may keep a heartbeat before it passes it on, with a margin.
const FORWARDING_MS: u64 = 1_500;
/// How long a node may take to notice that it is cut off, with a margin.
const NOTICING_MS: u64 = 4_000;

/// Held while a JVM warms up. That keeps a core busy, so several at once would disturb other runs.
static WARMING_UP: Mutex<()> = Mutex::const_new(());

type ProviderList = BTreeMap<String, Address>;

/// A line of the JVM's output.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum FleetEvent {
    Ready,
    Request { provider: String, site: u8, node: u8, what: RequestKind, start_us: u64, status: u16 },
    List { consumer: String, providers: ProviderList },
}

/// The JVM with the clients. It exits when this is dropped, or when the suite dies.
pub(crate) struct EurekaFleet {
    commands: Mutex<ChildStdin>,
    events: Mutex<Lines<BufReader<ChildStdout>>>,
    /// Where each consumer's lists go, by its name.
    consumers: Mutex<BTreeMap<String, watch::Sender<ProviderList>>>,
    log_file: PathBuf,
    _process: Child,
}

impl EurekaFleet {
    /// Starts the JVM, and waits until it has warmed up itself and the nodes at `places`.
    pub(crate) async fn start(
        places: &[Placement],
        timeout_ms: u64,
        log_file: &Path,
    ) -> Result<EurekaFleet, String> {
        let addrs: Vec<_> = places.iter().map(|it| format!("{}:{}", it.host, it.client)).collect();
        let log = File::create(log_file).map_err(|err| format!("{}: {err}", log_file.display()))?;
        let mut command = Command::from(Eureka::java());
        command.arg("Fleet").arg((timeout_ms / 1_000).to_string()).arg(addrs.join(","));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).kill_on_drop(true);

        let _warming_up = WARMING_UP.lock().await;
        let mut process = command.spawn().map_err(|err| format!("cannot run java: {err}"))?;
        let pipes = process.stdin.take().zip(process.stdout.take());
        let (stdin, stdout) = pipes.ok_or("the JVM has no pipes")?;
        let fleet = EurekaFleet {
            commands: Mutex::new(stdin),
            events: Mutex::new(BufReader::new(stdout).lines()),
            consumers: Mutex::default(),
            log_file: log_file.to_owned(),
            _process: process,
        };

        let ready = timeout(WARM_UP_TIMEOUT, fleet.next_event()).await;
        ready.map_err(|_| fleet.failure("did not finish their warm-up"))??;
        Ok(fleet)
    }

    fn failure(&self, what: &str) -> String {
        format!("the Eureka clients {what}: see {}", self.log_file.display())
    }

    async fn next_event(&self) -> Result<FleetEvent, String> {
        let line = self.events.lock().await.next_line().await;
        let line = line.ok().flatten().ok_or_else(|| self.failure("have exited"))?;
        serde_json::from_str(&line).map_err(|_| self.failure(&format!("wrote {line:?}")))
    }

    async fn send(&self, command: String) -> Result<(), String> {
        let sent = self.commands.lock().await.write_all((command + "\n").as_bytes()).await;
        sent.map_err(|_| self.failure("have exited"))
    }

    /// Gives the JVM the run's clock. Call this before starting any client.
    pub(super) async fn set_clock(&self, world: &World) -> Result<(), String> {
        self.send(format!("clock {}", world.clock.now_us())).await
    }

    /// Records the clients' requests and passes their lists on, until the run ends.
    pub(super) async fn relay(&self, world: &World, log: &Log) -> Result<(), String> {
        loop {
            let event = tokio::select! {
                event = self.next_event() => event?,
                () = world.clock.sleep_until_ms(world.end_ms) => return Ok(()),
            };

            match event {
                FleetEvent::Request { provider, site, node, what, start_us, status } => {
                    let outcome = classify_status(what, status);
                    let what = classify_request(what, start_us / 1_000, &world.steps);
                    log.record_request((site, node), what, &provider, start_us, outcome);
                }
                FleetEvent::List { consumer, providers } => {
                    if let Some(lists) = self.consumers.lock().await.get(&consumer) {
                        lists.send_replace(providers);
                    }
                }
                FleetEvent::Ready => {}
            }
        }
    }

    /// Starts the client of a consumer, and returns its lists.
    pub(super) async fn consume(
        &self,
        world: &World,
        number: u32,
        site: u8,
    ) -> Result<watch::Receiver<ProviderList>, String> {
        let name = format!("consumer-{number}");
        let lists = self.consumers.lock().await.entry(name.clone()).or_default().subscribe();
        self.send(format!("consume {name} {site} {}", node_addrs(world, site))).await?;
        Ok(lists)
    }

    /// Starts the client of a provider that advertises `port`.
    pub(super) async fn provide(
        &self,
        world: &World,
        plan: &Plan,
        port: u16,
    ) -> Result<(), String> {
        let Plan { id, site, .. } = plan;
        self.send(format!("provide {id} {site} {} {port}", node_addrs(world, *site))).await
    }

    /// Shuts the client of a provider down, which then deregisters.
    pub(super) async fn leave(&self, id: &str) -> Result<(), String> {
        self.send(format!("leave {id}")).await
    }

    /// Stops the client of a provider without telling the registry.
    pub(super) async fn halt(&self, id: &str) -> Result<(), String> {
        self.send(format!("halt {id}")).await
    }
}

/// Returns the addresses at which the clients of `site` reach the nodes, separated by commas.
fn node_addrs(world: &World, site: u8) -> String {
    let addrs = (1..=world.nodes).map(|node| world.addrs[&(site, node)].as_str());
    addrs.collect::<Vec<_>>().join(",")
}

/// Returns the kind under which the history records a request.
///
/// Both Eureka and roost respond to a Eureka heartbeat before the other nodes know of it. One that
/// is sent around the start of a fault may therefore be lost, and only counts as a ping.
fn classify_request(what: RequestKind, sent_ms: u64, faults: &[Step]) -> RequestKind {
    let may_lose_it = |fault: &Step| {
        (fault.at_ms.saturating_sub(FORWARDING_MS)..fault.at_ms + NOTICING_MS).contains(&sent_ms)
    };

    match what {
        RequestKind::Renew if faults.iter().any(may_lose_it) => RequestKind::Ping,
        _ => what,
    }
}

/// Classifies an HTTP status, which is 0 if there was no response.
fn classify_status(what: RequestKind, status: u16) -> RequestOutcome {
    match status {
        200..300 => RequestOutcome::Ok,
        400..500 => RequestOutcome::Refused,
        _ if what == RequestKind::List => RequestOutcome::Failed,
        _ => RequestOutcome::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::{RequestKind, classify_request};
    use crate::schedule::Scenario;

    #[test]
    fn a_heartbeat_around_the_start_of_a_fault_guarantees_nothing() {
        let faults = Scenario::ZoneCut.schedule(1, 120_000).steps;
        let cut_ms = faults[0].at_ms;
        let heartbeat = |sent_ms| classify_request(RequestKind::Renew, sent_ms, &faults);

        assert_eq!(heartbeat(cut_ms - 2_000), RequestKind::Renew);
        assert_eq!(heartbeat(cut_ms - 1_000), RequestKind::Ping);
        assert_eq!(heartbeat(cut_ms + 3_400), RequestKind::Ping);
        assert_eq!(heartbeat(cut_ms + 5_000), RequestKind::Renew);

        let registration = classify_request(RequestKind::Register, cut_ms, &faults);
        assert_eq!(registration, RequestKind::Register);
    }
}
