//! Serves the message bus of the `described` variant, with the availability of a replicated queue.
//!
//! The modelled queue has a replica in each zone, which shares the fate of that zone's node: it has
//! the same links, and is killed and paused with it. A node can use the bus while working links
//! connect it to a majority of the running replicas.
//!
//! The replication itself is not simulated. The suite keeps the one log, and works out from the
//! current faults who can reach it. That errs in the design's favour: the bus survives every kill,
//! and needs no time for an election or a disk. Delayed links slow it down, but lossy and
//! throttled ones do not.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::bus::{Bus, Delivery, Request};
use super::replica::Push;
use super::replication::{BATCH_MAX, PUSHES_MAX, http_client};
use super::serve::read_clocks;
use crate::clock::Clock;
use crate::net::Links;
use crate::schedule::{End, Network};

/// The path to which nodes send their requests.
pub(super) const BUS_PATH: &str = "/ap/bus";

/// The faults that the replicas of the bus are exposed to. Clones share the same state.
#[derive(Clone, Debug)]
struct Zones {
    count: u8,
    links: Links,
    running: Arc<Mutex<BTreeSet<u8>>>,
}

impl Zones {
    /// Waits for as long as a message takes between `node` and the bus. Fails if it cannot arrive.
    async fn travel(&self, node: u8) -> Result<(), StatusCode> {
        // The replicas would exchange this message, which is the evidence that a cut has acted.
        self.links.count_simulated_broadcast(node);

        let delay_ms = {
            let running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
            delay_to_majority_ms(&self.links.watch().borrow(), &running, self.count, node)
        };

        match delay_ms.ok_or(StatusCode::SERVICE_UNAVAILABLE)? {
            0 => {}
            delay_ms => sleep(Duration::from_millis(delay_ms)).await,
        }
        Ok(())
    }
}

/// Returns the one-way delay from `node` to the nearest majority of the replicas in all `zones`, or
/// `None` if it cannot reach a majority.
fn delay_to_majority_ms(
    network: &Network,
    running: &BTreeSet<u8>,
    zones: u8,
    node: u8,
) -> Option<u64> {
    let connected = network.nodes_with_quorum(running, zones);
    if !connected.contains(&node) {
        return None;
    }

    let delay_ms = |other: &u8| network.link(End::Node(node), End::Node(*other)).delay_ms;
    let mut delays_ms: Vec<u64> = connected.iter().map(delay_ms).collect();
    delays_ms.sort_unstable();
    delays_ms.get(usize::from(zones / 2)).copied()
}

struct Shared {
    bus: Mutex<Bus>,
    /// The queue of pushes to each node.
    queues: Vec<mpsc::Sender<Push>>,
    /// `None` if the bus runs inside a node, where it needs no simulated faults.
    zones: Option<Zones>,
    clock: Clock,
}

/// The message bus of a cluster. It stops when it is dropped.
#[derive(Debug)]
pub struct Broker {
    addr: SocketAddr,
    zones: Zones,
    _tasks: JoinSet<()>,
}

impl Broker {
    /// Starts a bus for the `nodes` at the given addresses, which follows the state of `links`. No
    /// replica is running yet.
    pub async fn start(nodes: BTreeMap<u8, String>, links: Links) -> Result<Broker, String> {
        let failed = |err: std::io::Error| format!("cannot start the message bus: {err}");
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.map_err(failed)?;
        let addr = listener.local_addr().map_err(failed)?;

        let count = u8::try_from(nodes.len()).unwrap_or(u8::MAX);
        let zones = Zones { count, links, running: Arc::default() };
        let mut tasks = JoinSet::new();
        let router = router(nodes, Some(zones.clone()), &mut tasks)?;
        tasks.spawn(async move { drop(axum::serve(listener, router).await) });
        Ok(Broker { addr, zones, _tasks: tasks })
    }

    /// Returns the address at which the nodes reach the bus.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Starts or stops the replica in the zone of `node`.
    pub fn set_running(&self, node: u8, is_running: bool) {
        let mut running = self.zones.running.lock().unwrap_or_else(PoisonError::into_inner);
        if is_running {
            running.insert(node);
        } else {
            running.remove(&node);
        }
    }
}

/// Returns the route of a bus that runs inside a node, and pushes to the nodes at `addrs` for as
/// long as `tasks` exists.
pub(super) fn embedded(addrs: Vec<String>, tasks: &mut JoinSet<()>) -> Result<Router, String> {
    // Without zones, the numbers of the nodes do not matter.
    router((1..=u8::MAX).zip(addrs).collect(), None, tasks)
}

fn router(
    nodes: BTreeMap<u8, String>,
    zones: Option<Zones>,
    tasks: &mut JoinSet<()>,
) -> Result<Router, String> {
    let http = http_client()?;
    let mut queues = Vec::new();
    for (node, addr) in nodes {
        let (queue, pushes) = mpsc::channel(PUSHES_MAX);
        queues.push(queue);
        tasks.spawn(push_loop(http.clone(), node, addr, zones.clone(), pushes));
    }

    let bus = Mutex::new(Bus::new(rand::random()));
    let shared = Shared { bus, queues, zones, clock: Clock::start() };
    Ok(Router::new().route(BUS_PATH, post(exchange)).with_state(Arc::new(shared)))
}

async fn exchange(
    State(shared): State<Arc<Shared>>,
    Json(request): Json<Request>,
) -> Result<Json<Delivery>, StatusCode> {
    let node = request.node;
    if let Some(zones) = &shared.zones {
        zones.travel(node).await?;
    }

    // Queue the push under the lock, so that the pushes are in the order of their versions.
    let response = {
        let mut bus = shared.bus.lock().unwrap_or_else(PoisonError::into_inner);
        let (response, push) = bus.handle(request, read_clocks(shared.clock).ms);
        if let Some(push) = push {
            for queue in &shared.queues {
                // The node's next pull makes up for a push that does not fit.
                let _ = queue.try_send(Push::Delivery(push.clone()));
            }
        }
        response
    };

    if let Some(zones) = &shared.zones {
        zones.travel(node).await?;
    }
    Ok(Json(response))
}

async fn push_loop(
    http: reqwest::Client,
    node: u8,
    addr: String,
    zones: Option<Zones>,
    mut pushes: mpsc::Receiver<Push>,
) {
    let url = format!("http://{addr}/ap/push");
    let mut batch = Vec::new();
    while pushes.recv_many(&mut batch, BATCH_MAX).await > 0 {
        let is_reachable = match &zones {
            Some(zones) => zones.travel(node).await.is_ok(),
            None => true,
        };
        if is_reachable {
            let _ = http.post(&url).json(&batch).send().await;
        }
        batch.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::{Arc, Mutex};

    use super::{End, Links, Network, Zones, delay_to_majority_ms};
    use crate::schedule::Schedule;

    fn network(fault: &str) -> Network {
        let text = format!("schedule seed 1 nodes 3 duration 9s\nat 1s for 1s {fault}\n");
        let schedule: Schedule = text.parse().unwrap();
        Network::with_faults([&schedule.steps[0].fault], 3)
    }

    /// Returns the delay of each of three nodes during `fault`.
    fn delays(fault: &str, running: &[u8]) -> [Option<u64>; 3] {
        let network = network(fault);
        let running = running.iter().copied().collect();
        [1, 2, 3].map(|node| delay_to_majority_ms(&network, &running, 3, node))
    }

    #[test]
    fn the_bus_is_available_to_the_nodes_that_reach_a_majority_of_it() {
        assert_eq!(delays("partition n1 | rest", &[1, 2, 3]), [None, Some(0), Some(0)]);
        assert_eq!(delays("partition n1 | n2", &[1, 2, 3]), [Some(0); 3]);
        assert_eq!(delays("partition n1 | n2", &[1, 2]), [None; 3]);
        assert_eq!(delays("kill n1 n2", &[3]), [None; 3]);
    }

    #[tokio::test]
    async fn a_broken_link_counts_as_a_fault_that_acted_although_the_bus_gets_around_it() {
        let running = Arc::new(Mutex::new(BTreeSet::from([1, 2, 3])));
        let zones = Zones { count: 3, links: Links::default(), running };
        zones.links.set(network("partition n1 | n2"));

        assert_eq!(zones.travel(1).await, Ok(()));
        let held = |to| zones.links.stats(End::Node(1), End::Node(to)).held;
        assert_eq!((held(2), held(3)), (1, 0));
    }
}
