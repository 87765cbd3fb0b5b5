//! The progress workload. The client at each site keeps writing through that site's node, and never
//! switches to another one. Its history therefore shows when that node accepted writes.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{REQUEST_TIMEOUT, World, join_clients, setup_error};
use crate::check::progress::RESUME_US;
use crate::client::RequestError;
use crate::history::kv::KvCall;
use crate::history::{Op, Outcome, Recorder};
use crate::judge::GRACE_US;

const ROOT: &str = "/progress";
const KEY: &str = "/progress/key";
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a client keeps trying after the run. This is long enough for a node that has stopped
/// for good to violate the guarantee, however late the last fault ended.
const OVERTIME_MS: u64 = (RESUME_US + GRACE_US) / 1_000 + 2 * REQUEST_TIMEOUT.as_millis() as u64;

/// Runs the workload until the run has ended and a write has succeeded through each node. Returns
/// the writes with their values.
pub async fn run(world: &World) -> Result<Vec<Op<u64, ()>>, String> {
    let mut clients = world.set_up(ROOT).await?;
    let created = clients.retry(|client| async move {
        match client.kv(&KvCall::Create { key: KEY.into(), value: 0 }, 0).await {
            // An earlier attempt that got no response has already created the key.
            Ok(_) | Err(RequestError::Refused(_)) => Ok(()),
            Err(err) => Err(err),
        }
    });
    created.await.map_err(setup_error)?;

    let recorder = Recorder::new(world.clock);
    let mut tasks = JoinSet::new();
    for site in 1..=world.nodes {
        tasks.spawn(run_client(world.clone(), site, recorder.clone()));
    }

    join_clients(tasks).await?;
    Ok(recorder.history())
}

async fn run_client(world: World, site: u8, recorder: Recorder<u64, ()>) -> Result<(), String> {
    let client = world.clients(site)?.client();

    for value in 1.. {
        let is_overtime = world.is_over();
        let pending = recorder.begin(u32::from(site), client.node(), value);
        let reply = client.kv(&KvCall::Set { key: KEY.into(), value }, 0).await;
        let is_ok = reply.is_ok();
        recorder.end(pending, reply.map_or_else(|err| err.to_outcome(), |_| Outcome::Ok(())));

        if (is_overtime && is_ok) || world.clock.now_ms() >= world.end_ms + OVERTIME_MS {
            break;
        }
        sleep(WRITE_INTERVAL).await;
    }
    Ok(())
}
