//! Replication between nodes. Changes are pushed immediately and at most once, and also pulled
//! periodically. Requests never wait for a peer.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};

use super::replica::{PullResponse, Push};
use super::serve::Node;

/// The maximum number of queued pushes per peer. Further pushes are dropped, and the next pull
/// makes up for them.
const PUSHES_MAX: usize = 1_024;
/// The maximum number of pushes in one request.
const BATCH_MAX: usize = 256;
const PULL_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node forwards the heartbeats that it has received to its peers. This is several
/// times per minimum session timeout.
const HEARTBEAT_FORWARD_INTERVAL: Duration = Duration::from_millis(250);
const EXPIRE_INTERVAL: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The outgoing queues to the peers.
#[derive(Debug, Default)]
pub(super) struct Bus {
    peers: Vec<mpsc::Sender<Push>>,
}

impl Bus {
    /// Sends `push` to all peers, on a best-effort basis.
    pub(super) fn push(&self, push: &Push) {
        for peer in &self.peers {
            // A full queue means that the peer is unreachable, so drop the push.
            let _ = peer.try_send(push.clone());
        }
    }
}

/// Each peer's address and the receiving end of its queue, which [`start`] drains.
pub(super) type PeerQueues = Vec<(String, mpsc::Receiver<Push>)>;

/// Creates a bus to `peers`, and the queues to pass to [`start`].
pub(super) fn new_bus(peers: &[String]) -> (Bus, PeerQueues) {
    let (senders, queues) = peers
        .iter()
        .map(|peer| {
            let (sender, receiver) = mpsc::channel(PUSHES_MAX);
            (sender, (peer.clone(), receiver))
        })
        .unzip();
    (Bus { peers: senders }, queues)
}

/// Spawns the tasks that push, pull and expire sessions. They run until the process exits.
pub(super) fn start(node: &Arc<Node>, queues: PeerQueues) -> Result<(), String> {
    let http = reqwest::Client::builder().timeout(REQUEST_TIMEOUT).no_proxy().build();
    let http = http.map_err(|err| format!("cannot create an HTTP client: {err}"))?;

    for (peer, pushes) in queues {
        tokio::spawn(push_loop(http.clone(), format!("http://{peer}/ap/push"), pushes));
        tokio::spawn(pull_loop(Arc::clone(node), http.clone(), format!("http://{peer}")));
    }
    tokio::spawn(forward_heartbeats(Arc::clone(node)));
    tokio::spawn(expire_loop(Arc::clone(node)));
    Ok(())
}

async fn push_loop(http: reqwest::Client, url: String, mut pushes: mpsc::Receiver<Push>) {
    let mut batch = Vec::new();
    while pushes.recv_many(&mut batch, BATCH_MAX).await > 0 {
        // Failed pushes are not retried, as on any bus without persistence.
        let _ = http.post(&url).json(&batch).send().await;
        batch.clear();
    }
}

async fn pull_loop(node: Arc<Node>, http: reqwest::Client, peer: String) {
    let mut ticks = interval(PULL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        ticks.tick().await;

        let pull = node.with_replica(|replica, _| replica.pull());
        let response = http.post(format!("{peer}/ap/pull")).json(&pull).send().await;
        let Ok(response) = response else { continue };
        let Ok(pulled) = response.json::<PullResponse>().await else { continue };

        // Apply what the peer sent, and push back whatever it lacks.
        let missing = node.with_replica(|replica, now| replica.apply_pull(pulled, now));
        if !missing.is_empty() {
            let _ = http.post(format!("{peer}/ap/push")).json(&missing).send().await;
        }
    }
}

async fn forward_heartbeats(node: Arc<Node>) {
    let mut ticks = interval(HEARTBEAT_FORWARD_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let heartbeats = node.with_replica(|replica, _| replica.leases.take_direct());
        if !heartbeats.is_empty() {
            node.bus.push(&Push::Heard(heartbeats));
        }
    }
}

async fn expire_loop(node: Arc<Node>) {
    let mut ticks = interval(EXPIRE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        node.with_replica(|replica, now| replica.expire(now));
    }
}
