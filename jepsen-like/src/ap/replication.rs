//! A node's background tasks, which exchange changes and heartbeats with the message bus or with
//! the peers. Requests never wait for them.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use tokio::time::{Interval, MissedTickBehavior, interval, sleep};

use super::broker::BUS_PATH;
use super::replica::{PullResponse, Push};
use super::serve::Node;

/// The maximum number of queued pushes per node. Further pushes are dropped, and the next pull
/// makes up for them.
pub(super) const PUSHES_MAX: usize = 1_024;
/// The maximum number of pushes in one request.
pub(super) const BATCH_MAX: usize = 256;
/// How often a node compares its records with those of each peer.
const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node forwards the heartbeats that it has received. This is several times per minimum
/// session timeout. The same request pulls from the message bus.
const HEARTBEAT_FORWARD_INTERVAL: Duration = Duration::from_millis(250);
const EXPIRE_INTERVAL: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_000);

/// Hands a node's changes to its background tasks.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    peers: Vec<mpsc::Sender<Push>>,
    has_unpublished: Notify,
}

impl Outbox {
    /// Returns an outbox that pushes to each of `peers`, at most once.
    pub(super) fn to_peers(http: &reqwest::Client, peers: &[String]) -> Outbox {
        let start = |peer: &String| {
            let (queue, pushes) = mpsc::channel(PUSHES_MAX);
            tokio::spawn(push_loop(http.clone(), format!("http://{peer}/ap/push"), pushes));
            queue
        };
        Outbox { peers: peers.iter().map(start).collect(), ..Outbox::default() }
    }

    /// Sends on the result of [`Replica::write`](super::replica::Replica::write): a push to the
    /// peers, or else a change that waits in the replica for the message bus.
    pub(super) fn send(&self, push: Option<Push>) {
        let Some(push) = push else { return self.has_unpublished.notify_one() };
        for peer in &self.peers {
            // A full queue means that the peer is unreachable, so drop the push.
            let _ = peer.try_send(push.clone());
        }
    }
}

pub(super) fn http_client() -> Result<reqwest::Client, String> {
    let http = reqwest::Client::builder().timeout(REQUEST_TIMEOUT).no_proxy().build();
    http.map_err(|err| format!("cannot create an HTTP client: {err}"))
}

fn ticks(period: Duration) -> Interval {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Publishes the node's changes at once, and pulls on a timer. The bus is at one of `addrs`.
pub(super) async fn bus_loop(node: Arc<Node>, http: reqwest::Client, addrs: Vec<String>) {
    let publisher = rand::random();
    let mut ticks = ticks(HEARTBEAT_FORWARD_INTERVAL);

    for addr in addrs.iter().cycle() {
        let url = format!("http://{addr}{BUS_PATH}");
        while exchange_with_bus(&node, &http, &url, publisher).await.is_some() {
            tokio::select! {
                _ = ticks.tick() => {}
                () = node.outbox.has_unpublished.notified() => {}
            }
        }

        // The node keeps serving its unpublished changes in the meantime.
        sleep(HEARTBEAT_FORWARD_INTERVAL).await;
    }
}

/// Sends one request to the bus, and applies the response. Returns `None` if that fails.
async fn exchange_with_bus(
    node: &Node,
    http: &reqwest::Client,
    url: &str,
    publisher: u64,
) -> Option<()> {
    let request = node.with_replica(|replica, now| replica.bus_request(node.id, publisher, now))?;
    let response = http.post(url).json(&request).send().await.ok()?;
    let delivery = response.error_for_status().ok()?.json().await.ok()?;

    node.update(|replica, now| replica.apply_bus_response(&request, delivery, now));
    Some(())
}

async fn push_loop(http: reqwest::Client, url: String, mut pushes: mpsc::Receiver<Push>) {
    let mut batch = Vec::new();
    while pushes.recv_many(&mut batch, BATCH_MAX).await > 0 {
        // Failed pushes are not retried, because anti-entropy makes up for them.
        let _ = http.post(&url).json(&batch).send().await;
        batch.clear();
    }
}

/// Periodically exchanges the differences with `peer`.
pub(super) async fn anti_entropy_loop(node: Arc<Node>, http: reqwest::Client, peer: String) {
    let mut ticks = ticks(ANTI_ENTROPY_INTERVAL);
    loop {
        ticks.tick().await;

        let Some(pull) = node.with_replica(|replica, _| replica.pull()) else { return };
        let response = http.post(format!("{peer}/ap/pull")).json(&pull).send().await;
        let Ok(response) = response else { continue };
        let Ok(pulled) = response.json::<PullResponse>().await else { continue };

        // Apply what the peer sent, and push back whatever it lacks.
        let missing = node.update(|replica, now| replica.apply_pull(pulled, now));
        if !missing.is_empty() {
            let _ = http.post(format!("{peer}/ap/push")).json(&missing).send().await;
        }
    }
}

/// Periodically pushes the heartbeats that the node has received to its peers.
pub(super) async fn forward_heartbeats(node: Arc<Node>) {
    let mut ticks = ticks(HEARTBEAT_FORWARD_INTERVAL);
    loop {
        ticks.tick().await;
        let heartbeats = node.with_replica(|replica, now| replica.leases.take_direct(now.ms));
        if !heartbeats.is_empty() {
            node.outbox.send(Some(Push::Heard(heartbeats)));
        }
    }
}

/// Periodically hides the instances whose sessions have expired.
pub(super) async fn expire_loop(node: Arc<Node>) {
    let mut ticks = ticks(EXPIRE_INTERVAL);
    loop {
        ticks.tick().await;
        node.update(|replica, now| replica.collect_garbage(now));
    }
}
