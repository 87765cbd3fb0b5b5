//! Looks the service up at one node with the registry's default read, and records the raw
//! responses for [`check::lookups`](crate::check::lookups). The requests bypass all network faults,
//! like those of a client on the node's own machine.

use futures::future::join_all;
use tokio::time::timeout;

use super::registry::{Log, SERVICE, slowdown};
use super::{REQUEST_TIMEOUT, World};
use crate::check::lookups::ROUND_MS;
use crate::client::{RequestError, TargetClient};
use crate::history::kv::Rejection;
use crate::history::registry::{Event, RawList};
use crate::target::Placement;

/// The number of clients that take turns. Each can wait for a timeout without missing its next
/// round, so a node that does not respond gets as many lookups as one that does.
const CLIENTS: usize = (REQUEST_TIMEOUT.as_millis() / ROUND_MS as u128) as usize;

/// Makes the lookups at the node at `place` until the run ends.
pub(super) async fn run(world: World, log: Log, place: Placement) -> Result<(), String> {
    let addr = format!("{}:{}", place.host, place.client);
    let clients = (0..CLIENTS).map(|_| world.system.client(place.node, &addr));
    let clients = clients.collect::<Result<Vec<_>, _>>()?;

    let mut rounds = Vec::new();
    for (first, client) in clients.iter().enumerate() {
        rounds.push(look_up_in_rounds(&world, &log, client.as_ref(), first));
    }

    // The lookups after changes share a client that is already connected. The time to connect would
    // give the node a head start.
    tokio::select! {
        _ = join_all(rounds) => {}
        () = look_up_after_changes(&world, &log, clients[0].as_ref()) => {}
    }
    Ok(())
}

async fn look_up_in_rounds(world: &World, log: &Log, client: &dyn TargetClient, first: usize) {
    let rounds = (0..world.end_ms / ROUND_MS).step_by(slowdown(world.timeout_ms) as usize);
    for round in rounds.skip(first).step_by(CLIENTS) {
        world.clock.sleep_until_ms(round * ROUND_MS).await;
        look_up(world, log, client, Some(round)).await;
    }
}

/// Without faults, a node lags by milliseconds, which the periodic lookups would hardly ever see.
async fn look_up_after_changes(world: &World, log: &Log, client: &dyn TargetClient) {
    let mut changes = log.watch_changes();
    while changes.changed().await.is_ok() {
        look_up(world, log, client, None).await;
    }
}

async fn look_up(world: &World, log: &Log, client: &dyn TargetClient, round: Option<u64>) {
    let start_us = world.clock.now_us();
    let list = match timeout(REQUEST_TIMEOUT, client.lookup(SERVICE)).await {
        Ok(Ok(list)) => Some(list),
        // A node that does not know the service claims that it has no providers.
        Ok(Err(RequestError::Refused(Rejection::NoNode))) => Some(RawList::default()),
        Ok(Err(_)) | Err(_) => None,
    };
    log.record(Event::LookedUp { node: client.node(), round, start_us, list });
}
