//! Membership commands for a cluster that is under faults. Each command is retried until the
//! cluster shows that it took effect.

use std::time::Duration;

use roost::client::model::{Cluster, Member};
use roost::client::{Client, ReadOptions};
use serde_json::Value;
use tokio::time::sleep;

use crate::target::Placement;

/// The timeout of one command. It must allow a learner to catch up.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Returns clients for all nodes other than `except`.
pub(super) fn other_clients(places: &[Placement], except: u8) -> Result<Vec<Client>, String> {
    let others = places.iter().filter(|place| place.node != except);
    others.map(|place| Ok(place.observer()?.with_timeout(COMMAND_TIMEOUT))).collect()
}

/// Removes the member `id`, and returns once the leader no longer lists it. If the member is the
/// leader itself, this waits for its successor.
pub(super) async fn remove(clients: Vec<Client>, id: u64) {
    for client in clients.iter().cycle() {
        if leader_view(client).await.is_some_and(|cluster| role(&cluster, id).is_none()) {
            return;
        }
        // The next iteration checks whether this worked.
        let _ = client.remove_member(id).await;
        sleep(RETRY_INTERVAL).await;
    }
}

/// Replaces the member `old` with `new`, and returns once `new` is a voter. `clients` connect to
/// the other members.
pub(super) async fn replace(clients: Vec<Client>, old: u64, new: Member) {
    for client in clients.iter().cycle() {
        // If the new member already leads, `leader_view` fails for all of `clients`.
        let leader = client.cluster().await.ok().and_then(|cluster| cluster.leader);
        if leader == Some(new.node) && has_quorum(client).await {
            return;
        }

        if let Some(cluster) = leader_view(client).await {
            let _ = match (role(&cluster, old), role(&cluster, new.node)) {
                // A linearizable read proves that the leader has a quorum in the new configuration.
                (None, Some("voter")) if has_quorum(client).await => return,
                (None, Some("voter")) => Ok(Value::Null),
                (Some(_), _) => client.remove_member(old).await,
                (None, None) => client.add_learner(&new).await,
                (None, Some(_)) => client.promote(new.node).await,
            };
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Waits until the node behind `client` is a voter, and the only member at `peer_addr`. Sends no
/// command, because the cluster must do this on its own.
pub(super) async fn wait_for_replacement(client: Client, peer_addr: String) {
    let client = client.with_timeout(COMMAND_TIMEOUT);
    let is_replaced = |cluster: Cluster| {
        let at_address = cluster.members.iter().filter(|it| it.member.peer_addr == peer_addr);
        at_address.count() == 1 && role(&cluster, cluster.node) == Some("voter")
    };
    while !(client.cluster().await.is_ok_and(is_replaced) && has_quorum(&client).await) {
        sleep(RETRY_INTERVAL).await;
    }
}

/// Transfers leadership to the member `id`, and returns once it is the leader.
pub(super) async fn transfer(clients: Vec<Client>, id: u64) {
    for client in clients.iter().cycle() {
        if client.cluster().await.is_ok_and(|cluster| cluster.leader == Some(id)) {
            return;
        }
        let _ = client.transfer_leader(id).await;
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the cluster's membership if the node behind `client` is the leader.
async fn leader_view(client: &Client) -> Option<Cluster> {
    let cluster = client.cluster().await.ok()?;
    let is_leader = cluster.leader == Some(cluster.node) && !cluster.members.is_empty();
    is_leader.then_some(cluster)
}

async fn has_quorum(client: &Client) -> bool {
    client.get("/", ReadOptions::Linearizable).await.is_ok()
}

fn role(cluster: &Cluster, id: u64) -> Option<&str> {
    let found = cluster.members.iter().find(|status| status.member.node == id);
    found.map(|status| status.role.as_str())
}
