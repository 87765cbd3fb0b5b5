//! The operator at one site, who removes instances or sets their weight to 0.

use futures::future::join_all;
use rand::Rng;
use tokio::time::sleep;

use super::pool::{INSTANCES_PER_SITE, Pool, instance_id};
use super::{Context, Node};
use crate::history::coordination::{Action, OperatorChange};
use crate::workload::{ATTEMPT_INTERVAL, Clients};

/// How long the operator keeps retrying a change. This is enough to try every node of three, or to
/// wait for an election.
const RETRY_MS_MAX: u64 = 3_000;

/// Changes each of the site's instances once, at a time that depends only on the seed. Nothing
/// changes in the last fifth of the run, so that the registry can converge.
pub(super) async fn run(context: Context, pool: Pool, site: u8) -> Result<(), String> {
    let world = &context.world;
    let clients = world.clients(site)?;
    let mut random = world.random(u32::from(site) << 12);

    let changes = (0..INSTANCES_PER_SITE).map(|index| {
        let at_ms = random.random_range(world.end_ms / 10..=world.end_ms / 10 * 8);
        let action = if index.is_multiple_of(2) { Action::Remove } else { Action::ZeroWeight };
        change(&context, &pool, clients.clone(), instance_id(site, index), action, at_ms)
    });
    let changes: Vec<_> = changes.collect();
    join_all(changes).await;
    Ok(())
}

async fn change(
    context: &Context,
    pool: &Pool,
    mut clients: Clients,
    instance: String,
    action: Action,
    at_ms: u64,
) {
    let clock = context.world.clock;
    clock.sleep_until_ms(at_ms).await;
    let sent_us = clock.now_us();

    let mut is_acknowledged = false;
    while !is_acknowledged && clock.now_ms() < sent_us / 1_000 + RETRY_MS_MAX {
        let id = &instance;
        let apply = |node: Node| async move { pool.apply(node.as_ref(), id, action).await };
        is_acknowledged = context.ask(&mut clients, apply).await.is_ok();
        if !is_acknowledged {
            sleep(ATTEMPT_INTERVAL).await;
        }
    }

    let change = OperatorChange { instance, action, sent_us, is_acknowledged };
    context.record(|recorded| recorded.changes.push(change));
}
