//! Collects the heaviest clients of all nodes, for `roost top` and `roost doctor`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use roost_core::api::{ClientLoad, HeaviestClients};
use roost_core::checkup::redact_request;
use roost_core::identity::ClientNetwork;
use roost_core::limits::HEAVIEST_CLIENTS_MAX;
use roost_core::types::{AclId, NodeId};

use super::checkup::QUERY_TIMEOUT;
use crate::node::fairness::usage::{ClientUsage, PERIOD_S, UsageTotals};
use crate::node::{Node, NodeMonitoring};
use crate::peer::CallKind;

/// The payload of a [`CallKind::Facts`] that asks for a node's clients. An older node ignores it,
/// and responds with facts that do not decode as a list.
pub(crate) const CLIENTS_QUERY: &[u8] = b"clients";

/// What one node knows about one client. It is sent as JSON, so later versions can add fields.
#[derive(Serialize, Deserialize)]
struct LocalClient {
    address: String,
    user: Option<String>,
    totals: UsageTotals,
    watches: u64,
}

impl NodeMonitoring<'_> {
    /// Returns the clients that have caused the most work in the last ten seconds. Their paths omit
    /// the names that are hidden from `authority`. Costs one call per member.
    pub async fn heaviest_clients(self, authority: &[AclId]) -> HeaviestClients {
        let members = self.node.cluster().local_status().members;
        let nodes: Vec<NodeId> = members.iter().map(|status| status.member.node).collect();
        let reports = join_all(nodes.iter().map(|node| self.query_clients(*node))).await;

        let mut heaviest = HeaviestClients::default();
        let mut merged: BTreeMap<_, (UsageTotals, u64)> = BTreeMap::new();
        for (node, report) in nodes.into_iter().zip(reports) {
            if report.is_none() {
                heaviest.missing_nodes.push(node);
            }
            for client in report.into_iter().flatten() {
                let (totals, watches) = merged.entry((client.address, client.user)).or_default();
                totals.merge(&client.totals);
                *watches += client.watches;
            }
        }

        let tree = self.node.local();
        for ((address, user), (totals, watches)) in merged {
            let ClientUsage { requests, work_us, bytes, stored_bytes, waits } = totals.usage;
            let sessions = tree.sessions_from(ClientNetwork::parse_lossy(&address)) as u64;

            let mut paths = Vec::new();
            for request in totals.into_paths() {
                let request = redact_request(&tree, authority, &request);
                if !paths.contains(&request) {
                    paths.push(request);
                }
            }

            let mut load = ClientLoad::default();
            (load.address, load.user, load.paths) = (address, user, paths);
            (load.requests, load.work_us, load.waits) = (requests, work_us, waits);
            (load.bytes, load.stored_bytes) = (bytes, stored_bytes);
            (load.sessions, load.watches) = (sessions, watches);
            heaviest.clients.push(load);
        }

        heaviest.clients.sort_by_key(|client| Reverse((client.work_us, client.requests)));
        heaviest.clients.truncate(HEAVIEST_CLIENTS_MAX);
        heaviest.blocked = tree.access().blocks().iter().map(|it| it.target.to_string()).collect();
        (heaviest.period_ms, heaviest.zxid) = (PERIOD_S * 1_000, tree.zxid().0);
        heaviest
    }

    async fn query_clients(self, node: NodeId) -> Option<Vec<LocalClient>> {
        if node == self.node.id() {
            return Some(self.local_clients());
        }

        let query = Bytes::from_static(CLIENTS_QUERY);
        let response =
            self.node.inner.peers.call(node, CallKind::Facts, query, QUERY_TIMEOUT).await;
        serde_json::from_slice(&response.ok()?).ok()
    }

    fn local_clients(self) -> Vec<LocalClient> {
        let totals = self.node.inner.fairness.usage.totals(self.node.now_ms() / 1_000);
        let mut clients: Vec<_> = totals.into_iter().collect();
        clients.sort_by_key(|(_, totals)| Reverse((totals.usage.work_us, totals.usage.requests)));

        let heaviest = clients.into_iter().take(HEAVIEST_CLIENTS_MAX);
        let described = heaviest.map(|(key, totals)| LocalClient {
            address: key.network.to_string(),
            user: key.user.as_deref().map(str::to_owned),
            totals,
            watches: self.node.inner.watching.watches_of(key.network) as u64,
        });
        described.collect()
    }
}

/// Handles another node's request for this node's clients.
pub(crate) fn serve(node: &Node) -> Result<Bytes, String> {
    let clients = node.monitoring().local_clients();
    serde_json::to_vec(&clients).map(Bytes::from).map_err(|err| err.to_string())
}
