//! Reads the locks' directories and measures when the cluster has a quorum. The observer bypasses
//! network faults, and reads the entries of all protocols over HTTP.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use roost::client::{Client, Error, ReadOptions};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::contender::{LOCKS, Lock};
use super::{Context, OVERTIME_MS_MAX};
use crate::check::lock_state::{Probe, Sighting, find_outages};
use crate::judge::GRACE_US;
use crate::target::Placement;

const INTERVAL: Duration = Duration::from_millis(150);
/// The read timeout is long, because a slow read is just as valid as a fast one.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the observer continues after all entries have become overdue.
const MARGIN_US: u64 = 2_000_000;

/// The observer's tasks, which stop when it is dropped.
pub(super) struct Observer {
    context: Context,
    tasks: JoinSet<()>,
}

impl Observer {
    pub(super) fn start(context: &Context) -> Result<Observer, String> {
        let places = context.endpoints.places.iter();
        let clients: Vec<Client> = places.map(Placement::observer).collect::<Result<_, _>>()?;

        let mut tasks = JoinSet::new();
        for lock in &LOCKS {
            tasks.spawn(read_lock(context.clone(), clients.clone(), lock));
        }
        tasks.spawn(probe_quorum(context.clone(), clients));
        Ok(Observer { context: context.clone(), tasks })
    }

    /// Keeps observing after all contenders have stopped sending heartbeats, until their entries
    /// are gone or overdue.
    pub(super) async fn wait_until_locks_are_free(mut self) {
        let silent_from_us = self.context.now_us();
        let limit_us = silent_from_us + OVERTIME_MS_MAX * 1_000;

        while self.context.now_us() < limit_us && !self.is_decided(silent_from_us) {
            sleep(INTERVAL).await;
        }
        self.tasks.shutdown().await;
    }

    /// Returns whether every lock has been seen either free or overdue, so that the liveness
    /// checker can reach a verdict.
    fn is_decided(&self, silent_from_us: u64) -> bool {
        let recorded = self.context.recorded();

        // The last outage is open-ended, so the one before it is the most recent to have ended.
        let outages = find_outages(&recorded.probes);
        let stable_from_us = outages.iter().rev().nth(1).map_or(u64::MAX, |outage| outage.1);
        let timeout_us = recorded.claims.iter().map(|claim| claim.timeout_us).max().unwrap_or(0);
        let allowed_us = timeout_us + GRACE_US + MARGIN_US;
        let overdue_us = stable_from_us.max(silent_from_us).saturating_add(allowed_us);
        let is_overdue = outages.last().is_some_and(|open_end| open_end.0 > overdue_us);

        LOCKS.iter().all(|lock| {
            let last = recorded.sightings.iter().rfind(|sighting| sighting.lock == lock.directory);
            last.is_some_and(|last| {
                let is_free = last.start_us > silent_from_us && last.entries.is_empty();
                is_free || (is_overdue && last.start_us > overdue_us)
            })
        })
    }
}

/// Records a sighting of `lock` every `INTERVAL`, and switches nodes after a failed read.
async fn read_lock(context: Context, clients: Vec<Client>, lock: &'static Lock) {
    let znode = lock.znode();
    for client in clients.iter().cycle() {
        let client = client.clone().with_timeout(READ_TIMEOUT);
        loop {
            sleep(INTERVAL).await;

            let start_us = context.now_us();
            let Ok(entries) = read_entries(&client, &znode).await else { break };
            let end_us = context.now_us();

            let lock = lock.directory.to_owned();
            context.recorded().sightings.push(Sighting { lock, start_us, end_us, entries });
        }
    }
}

async fn read_entries(client: &Client, znode: &str) -> Result<BTreeMap<String, u64>, Error> {
    let children = match client.children(znode, true, true, ReadOptions::Linearizable).await {
        Ok(list) => list.children,
        // The directories of etcd keys exist only while they are needed.
        Err(err) if err.is("no_node") => Vec::new(),
        Err(err) => return Err(err),
    };

    let mut entries = BTreeMap::new();
    for child in children {
        let value = String::from_utf8_lossy(&child.payload.0.unwrap_or_default()).into_owned();
        entries.insert(value, child.stat.map_or(0, |stat| stat.czxid));
    }
    Ok(entries)
}

/// The result of probing one node.
enum NodeState {
    /// A quorum has confirmed a read in this term.
    Confirmed(u64),
    /// The node is down, or partitioned from the leader.
    Unavailable,
    /// The node is running but unresponsive. It cannot receive heartbeats either, so the leader
    /// does not count this time against sessions.
    Stalled,
}

async fn probe_quorum(context: Context, clients: Vec<Client>) {
    loop {
        let start_us = context.now_us();
        let states = join_all(clients.iter().map(probe_node)).await;
        let end_us = context.now_us();

        let mut term = None;
        for state in &states {
            if let NodeState::Confirmed(confirmed) = state {
                term = term.max(Some(*confirmed));
            }
        }
        if states.iter().any(|state| matches!(state, NodeState::Stalled)) {
            term = None;
        }
        context.recorded().probes.push(Probe { start_us, end_us, term });

        sleep(INTERVAL).await;
    }
}

async fn probe_node(client: &Client) -> NodeState {
    let cluster = match client.cluster().await {
        Ok(cluster) => cluster,
        Err(Error::Unreachable(_) | Error::Refused(_)) => return NodeState::Unavailable,
        Err(_) => return NodeState::Stalled,
    };

    // An isolated node would wait for its leader. That must not delay the probe, or the time in
    // which the other nodes have a quorum would count as an outage.
    let client = client.clone().with_timeout(2 * INTERVAL);
    match client.get("/", ReadOptions::Linearizable).await {
        Ok(_) => NodeState::Confirmed(cluster.term),
        Err(_) => NodeState::Unavailable,
    }
}
