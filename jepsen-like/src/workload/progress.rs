//! The progress workload. The client at each site keeps writing through that site's node, and never
//! switches to another one. Its history therefore shows when that node accepted writes.
//!
//! A second client at each site keeps a session alive through any node, and each node is polled for
//! its readiness and its role.

use std::time::Duration;

use rand::distr::{Alphanumeric, SampleString};
use roost::client::model::Cluster;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{REQUEST_TIMEOUT, World, join_clients, setup_error};
use crate::check::progress::RESUME_US;
use crate::check::stuck::{LostSession, NodeSample};
use crate::client::RequestError;
use crate::history::kv::KvCall;
use crate::history::{Op, Outcome, Recorder};
use crate::judge::GRACE_US;
use crate::target::Placement;

const ROOT: &str = "/progress";
/// The length of the key's name. Every write then needs a full packet, which a wrong MTU drops.
const NAME_BYTES: usize = 2_000;
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// How long a client waits before it sends a failed heartbeat to the next node.
const FAILOVER_DELAY: Duration = Duration::from_millis(50);
/// How long a client keeps trying after the run. This is long enough for a node that has stopped
/// for good to violate the guarantee, however late the last fault ended.
const OVERTIME_MS: u64 = (RESUME_US + GRACE_US) / 1_000 + 2 * REQUEST_TIMEOUT.as_millis() as u64;

/// The history of the progress workload.
#[derive(Clone, Debug, Default)]
pub struct Recorded {
    /// The writes with their values.
    pub writes: Vec<Op<u64, ()>>,
    /// What the nodes reported, ordered by time. Empty if the target has no readiness check.
    pub samples: Vec<NodeSample>,
    /// The sessions that expired.
    pub lost_sessions: Vec<LostSession>,
}

/// Runs the workload until the run has ended and a write has succeeded through each node.
pub async fn run(world: &World) -> Result<Recorded, String> {
    let key = format!("{ROOT}/{}", Alphanumeric.sample_string(&mut world.random(0), NAME_BYTES));
    let create = &KvCall::Create { key: key.clone(), value: 0 };
    let mut clients = world.set_up(ROOT).await?;
    let created = clients.retry(|client| async move {
        match client.kv(create, 0).await {
            // An earlier attempt that got no response has already created the key.
            Ok(_) | Err(RequestError::Refused(_)) => Ok(()),
            Err(err) => Err(err),
        }
    });
    created.await.map_err(setup_error)?;

    let recorder = Recorder::new(world.clock);
    let mut writers = JoinSet::new();
    let mut sessions = JoinSet::new();
    let mut pollers = JoinSet::new();
    for place in &world.places {
        writers.spawn(keep_writing(world.clone(), place.node, key.clone(), recorder.clone()));
        sessions.spawn(keep_session(world.clone(), place.node));
        if world.system.has_readiness() {
            pollers.spawn(poll_node(world.clone(), place.clone()));
        }
    }

    join_clients(writers).await?;
    let lost_sessions = join_clients(sessions).await?.concat();
    let mut samples = join_clients(pollers).await?.concat();
    samples.sort_by_key(|sample| sample.at_us);
    Ok(Recorded { writes: recorder.history(), samples, lost_sessions })
}

async fn keep_writing(
    world: World,
    site: u8,
    key: String,
    recorder: Recorder<u64, ()>,
) -> Result<(), String> {
    let client = world.clients(site)?.client();

    for value in 1.. {
        let is_overtime = world.is_over();
        let pending = recorder.begin(u32::from(site), client.node(), value);
        let reply = client.kv(&KvCall::Set { key: key.clone(), value }, 0).await;
        let is_ok = reply.is_ok();
        recorder.end(pending, reply.map_or_else(|err| err.to_outcome(), |_| Outcome::Ok(())));

        if (is_overtime && is_ok) || world.clock.now_ms() >= world.end_ms + OVERTIME_MS {
            break;
        }
        sleep(WRITE_INTERVAL).await;
    }
    Ok(())
}

/// Keeps a session alive until the run ends, and replaces it whenever it expires. Returns the
/// sessions that expired.
async fn keep_session(world: World, site: u8) -> Result<Vec<LostSession>, String> {
    let mut clients = world.clients(site)?;
    let mut lost = Vec::new();

    while !world.is_over() {
        let mut renewed_us = world.clock.now_us();
        let opened = clients.client().open(world.timeout_ms).await;
        clients.fail_over_if_needed(&opened);
        let Ok(session) = opened else {
            sleep(FAILOVER_DELAY).await;
            continue;
        };

        while !world.is_over() {
            let sent_us = world.clock.now_us();
            let reply = clients.client().renew(&session).await;
            clients.fail_over_if_needed(&reply);

            match reply {
                Ok(_) => {
                    renewed_us = sent_us;
                    world.clock.sleep_until_ms(sent_us / 1_000 + session.timeout_ms / 3).await;
                }
                Err(RequestError::Expired) => {
                    lost.push(LostSession { site, renewed_us, expired_us: world.clock.now_us() });
                    break;
                }
                Err(_) => sleep(FAILOVER_DELAY).await,
            }
        }
    }
    Ok(lost)
}

/// Polls a node until the run ends, bypassing all network faults.
async fn poll_node(world: World, place: Placement) -> Result<Vec<NodeSample>, String> {
    let client = place.observer()?;
    let mut samples = Vec::new();

    while !world.is_over() {
        // Ask only for what the node knows, because it may be unable to consult the others.
        let cluster = client.ask::<Cluster>("/v1/cluster", &[("known", Some("true"))]).await.ok();
        let leads = cluster.filter(|view| view.leader == Some(view.node)).map(|view| view.term);

        // Take the time after the response. Otherwise, a node that recovers at the end of its fault
        // could appear to have been ready during the fault.
        let is_ready = client.ready().await.is_ok();
        samples.push(NodeSample { node: place.node, at_us: world.clock.now_us(), is_ready, leads });
        sleep(POLL_INTERVAL).await;
    }
    Ok(samples)
}
