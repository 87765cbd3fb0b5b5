//! Replication between nodes. Changes are pushed immediately and at most once, and also pulled
//! periodically. Requests never wait for a peer.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};

use super::replica::{Pulled, Push};
use super::serve::Node;

/// The maximum number of queued pushes per peer. Further pushes are dropped, and the next pull
/// makes up for them.
const PUSHES_MAX: usize = 1_024;
/// The maximum number of pushes in one request.
const BATCH_MAX: usize = 256;
const PULL_EVERY: Duration = Duration::from_secs(1);
/// How often a node forwards the heartbeats that it has received to its peers. This is several
/// times per minimum session timeout.
const HEARD_EVERY: Duration = Duration::from_millis(250);
const EXPIRE_EVERY: Duration = Duration::from_millis(100);
const PATIENCE: Duration = Duration::from_millis(1_000);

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
pub(super) type Ends = Vec<(String, mpsc::Receiver<Push>)>;

/// Creates a bus to `peers`, and the queues to pass to [`start`].
pub(super) fn bus(peers: &[String]) -> (Bus, Ends) {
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
pub(super) fn start(node: &Arc<Node>, queues: Ends) -> Result<(), String> {
    let http = reqwest::Client::builder().timeout(PATIENCE).no_proxy().build();
    let http = http.map_err(|err| format!("cannot make an HTTP client: {err}"))?;

    for (peer, pushes) in queues {
        tokio::spawn(send(http.clone(), format!("http://{peer}/ap/push"), pushes));
        tokio::spawn(fetch(Arc::clone(node), http.clone(), format!("http://{peer}")));
    }
    tokio::spawn(tell_heard(Arc::clone(node)));
    tokio::spawn(expire(Arc::clone(node)));
    Ok(())
}

async fn send(http: reqwest::Client, url: String, mut pushes: mpsc::Receiver<Push>) {
    let mut batch = Vec::new();
    while pushes.recv_many(&mut batch, BATCH_MAX).await > 0 {
        // Failed pushes are not retried, as on any bus without persistence.
        let _ = http.post(&url).json(&batch).send().await;
        batch.clear();
    }
}

async fn fetch(node: Arc<Node>, http: reqwest::Client, peer: String) {
    let mut ticks = interval(PULL_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        ticks.tick().await;

        let pull = node.with(|replica, _| replica.pull());
        let response = http.post(format!("{peer}/ap/pull")).json(&pull).send().await;
        let Ok(response) = response else { continue };
        let Ok(pulled) = response.json::<Pulled>().await else { continue };

        // Apply what the peer sent, and push back whatever it lacks.
        let missing = node.with(|replica, now| replica.take(pulled, now));
        if !missing.is_empty() {
            let _ = http.post(format!("{peer}/ap/push")).json(&missing).send().await;
        }
    }
}

async fn tell_heard(node: Arc<Node>) {
    let mut ticks = interval(HEARD_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let heartbeats = node.with(|replica, _| replica.leases.take_direct());
        if !heartbeats.is_empty() {
            node.bus.push(&Push::Heard(heartbeats));
        }
    }
}

async fn expire(node: Arc<Node>) {
    let mut ticks = interval(EXPIRE_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        node.with(|replica, now| replica.expire(now));
    }
}
