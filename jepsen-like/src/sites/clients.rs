//! The clients that link the sites, replace instances in one site and observe them in the other.
//!
//! They connect to the nodes directly, so only faults of the nodes and between them affect them.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use roost::client::model::{Create, InviteSite, LinkSite, LinkState, Mode, MultiOp, Payload};
use roost::client::{Client, Error, ReadOptions};
use serde_json::json;
use tokio::time::sleep;

use super::WAIT_MS_MAX;
use super::history::{INSTANCES, Replacement, Sample, SiteHistory, instances_at, step_of};
use super::link::SiteLink;
use crate::clock::Clock;
use crate::target::{Cluster, Placement};

/// The pause between two writes, two samples or two attempts.
const PAUSE: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Records the history of one site's exported service.
#[derive(Clone)]
pub(super) struct Recorder {
    history: Arc<Mutex<SiteHistory>>,
    clock: Clock,
}

impl Recorder {
    pub(super) fn new(exporter: &str, clock: Clock) -> Recorder {
        let history = SiteHistory { exporter: exporter.to_owned(), ..SiteHistory::default() };
        Recorder { history: Arc::new(Mutex::new(history)), clock }
    }

    /// Calls `access` with the history so far.
    pub(super) fn with<T>(&self, access: impl FnOnce(&mut SiteHistory) -> T) -> T {
        access(&mut self.history.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Connections to all nodes of one site.
#[derive(Clone)]
pub(super) struct SiteClient {
    pub(super) site: &'static str,
    nodes: Vec<Client>,
}

impl SiteClient {
    pub(super) fn new(site: &'static str, cluster: &Cluster) -> Result<SiteClient, String> {
        let connect = |place: &Placement| -> Result<Client, String> {
            Ok(place.observer()?.with_timeout(REQUEST_TIMEOUT))
        };
        let nodes = cluster.places().iter().map(connect).collect::<Result<_, _>>()?;
        Ok(SiteClient { site, nodes })
    }

    /// Returns the client for the request with the number `turn`, so that the nodes take turns.
    pub(super) fn node(&self, turn: usize) -> &Client {
        &self.nodes[turn % self.nodes.len()]
    }
}

/// Returns the list of the service that `site` exports. Only that site has instances of it, so the
/// other one always fails over.
fn list_path(site: &str) -> String {
    format!("/services/of-{site}/providers")
}

fn instance_path(site: &str, number: u64) -> String {
    format!("{}/{number}", list_path(site))
}

fn instance_data(number: u64) -> Vec<u8> {
    json!({ "host": "127.0.0.1", "port": 10_000 + number % 10_000 }).to_string().into_bytes()
}

/// Registers the first instances, links the sites, and waits until both have failed over.
pub(super) async fn set_up(sites: [&SiteClient; 2], link: &SiteLink) -> Result<(), String> {
    let policy = json!({ "pattern": "/services/**", "reason": "share all services" });
    for client in sites {
        let node = client.node(0);
        retry("set the export policy", async || node.set_policy("export", "all", &policy).await)
            .await?;

        for number in instances_at(0) {
            let path = instance_path(client.site, number);
            let data = instance_data(number);
            let create = Create { path, data, parents: true, ..Create::default() };
            retry("register an instance", async || match node.create(&create).await {
                Err(error) if error.code() != "node_exists" => Err(error),
                _ => Ok(()),
            })
            .await?;
        }
    }

    let [host, guest] = sites;
    let own_name = Some(host.site.to_owned());
    let invite = InviteSite { site: guest.site.to_owned(), own_name, via: link.addresses(0) };
    let invited = retry("invite a site", async || host.node(0).invite_site(&invite).await).await?;
    let request = LinkSite { token: invited.token, via: link.addresses(1) };
    retry("link the sites", async || guest.node(0).link_site(&request).await).await?;

    let clock = Clock::start();
    for (importer, exporter) in [(host, guest), (guest, host)] {
        retry("import the first instances", async || {
            match sample(importer.node(0), exporter.site, clock).await {
                Ok(seen) if seen.age_ms.is_some() && step_of(&seen.listed).is_some() => Ok(()),
                Ok(seen) => Err(format!("{} has only seen {seen:?}", importer.site)),
                Err(error) => Err(error.to_string()),
            }
        })
        .await?;
    }
    Ok(())
}

/// Repeats `attempt` until it succeeds. Fails with its last error after [`WAIT_MS_MAX`].
pub(super) async fn retry<T, E: std::fmt::Display>(
    what: &str,
    attempt: impl AsyncFn() -> Result<T, E>,
) -> Result<T, String> {
    let clock = Clock::start();
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) if clock.now_ms() > WAIT_MS_MAX => {
                return Err(format!("cannot {what}: {error}"));
            }
            Err(_) => sleep(PAUSE).await,
        }
    }
}

/// Replaces one instance after another in the exporting site, until the task is cancelled.
pub(super) async fn write(exporter: SiteClient, recorder: Recorder) {
    let mut step = 0;
    loop {
        let write = Replacement { start_us: recorder.clock.now_us(), ..Replacement::default() };
        recorder.with(|history| history.writes.push(write));

        let mut turn = step;
        while !replace(exporter.node(turn), exporter.site, step as u64).await {
            recorder.with(|history| history.writes[step].failures += 1);
            turn += 1;
            sleep(PAUSE).await;
        }

        recorder.with(|history| history.writes[step].acked_us = Some(recorder.clock.now_us()));
        step += 1;
        sleep(PAUSE).await;
    }
}

/// Tries to move the service from `step` to the next one, and returns whether it has got there. A
/// late duplicate has no effect, because the instance that it deletes is already gone.
async fn replace(node: &Client, site: &str, step: u64) -> bool {
    let added = instance_path(site, step + INSTANCES);
    let ops = [
        MultiOp::Delete { path: instance_path(site, step), version: None },
        MultiOp::Create {
            path: added.clone(),
            payload: Payload(Some(instance_data(step + INSTANCES))),
            mode: Mode::Persistent,
            sequential: false,
            ttl_ms: None,
        },
    ];

    // After a failure, this attempt or an earlier one may still have been applied.
    node.multi(&ops).await.is_ok() || node.get(&added, ReadOptions::Linearizable).await.is_ok()
}

/// Records what the importing site shows of the other one, until the task is cancelled.
pub(super) async fn observe(importer: SiteClient, recorder: Recorder) {
    let exporter = recorder.with(|history| history.exporter.clone());
    let mut turn = 0;
    loop {
        if let Ok(seen) = sample(importer.node(turn), &exporter, recorder.clock).await {
            recorder.with(|history| history.samples.push(seen));
        }
        turn += 1;
        sleep(PAUSE).await;
    }
}

async fn sample(node: &Client, exporter: &str, clock: Clock) -> Result<Sample, Error> {
    let start_us = clock.now_us();
    let link = node.sites().await?.links.pop().unwrap_or_default();
    let copies = read_list(node, &format!("/ns/@{exporter}{}", list_path(exporter))).await?;
    let listed = read_list(node, &list_path(exporter)).await?;

    let is_unreachable = link.state == LinkState::Unreachable;
    let end_us = clock.now_us();
    Ok(Sample { start_us, end_us, is_unreachable, age_ms: link.age_ms, copies, listed })
}

/// Returns the sorted numbers of the instances in the list at `path`. A missing list is empty.
async fn read_list(node: &Client, path: &str) -> Result<Vec<u64>, Error> {
    let children = match node.children(path, false, true, ReadOptions::Linearizable).await {
        Ok(list) => list.children,
        Err(error) if error.code() == "no_node" => Vec::new(),
        Err(error) => return Err(error),
    };

    // A name that the exporter never used gets a number that belongs to no step.
    let number = |name: &str| name.split('@').next()?.parse::<u64>().ok();
    let unknown = u64::from(u32::MAX);
    let mut numbers: Vec<u64> =
        children.iter().map(|child| number(&child.name).unwrap_or(unknown)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}
