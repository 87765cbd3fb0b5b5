//! The consumers that have no subscription at the moment, and so cannot confirm a drain.
//!
//! After a restart or an outage, a node does not know which of its subscribers will come back, so a
//! drain gives them time to do so. The subscribers of a node that has been removed get the same
//! time to move to a member, counted from when they must have noticed its absence. Other consumers
//! only poll. A drain cannot wait for those, but it can tell the operator that they exist.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use roost_core::limits::POLLED_SERVICES_MAX;
use roost_core::types::{Feature, NodeId};

use crate::node::NodeWatching;
use crate::peer::CallKind;

/// How long subscribers get to reconnect, in ms. roost's own clients back off for up to 10 s.
const RECONNECT_MS: u64 = 11_000;
/// How long subscribers may stay with a node that has gone silent, in ms. A ZooKeeper client waits
/// for two thirds of its session timeout, which is 60 s by default in Curator.
const SILENCE_NOTICED_MS: u64 = 40_000;
/// How long a poll is remembered, in ms. This is twice the default interval of Eureka clients.
const POLL_MEMORY_MS: u64 = 60_000;
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// An API whose clients cannot subscribe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PollingApi {
    /// DNS.
    Dns,
    /// The Eureka API.
    Eureka,
    /// The HTTP API of Nacos.
    NacosHttp,
}

/// What the nodes know about the consumers of a service that have no subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnconnectedConsumers {
    /// The nodes whose subscribers may still be reconnecting, and for how many more milliseconds.
    pub reconnecting: BTreeMap<NodeId, u64>,
    /// The nodes that did not respond.
    pub unknown: Vec<NodeId>,
    /// The APIs through which the service was polled within the last minute.
    pub polling: BTreeSet<PollingApi>,
}

/// How much longer one node's subscribers may need to reconnect, in ms, and the APIs through which
/// a service is polled there.
pub(crate) type LocalUnconnected = (u64, Vec<PollingApi>);

/// How much longer the subscribers of some nodes may need to reconnect, in ms.
pub(crate) type ReconnectTimes = BTreeMap<NodeId, u64>;

impl UnconnectedConsumers {
    /// Adds the nodes that one member knows to have been `removed`.
    pub(crate) fn add_removed(&mut self, removed: &ReconnectTimes) {
        for (id, ms) in removed {
            let longest_ms = self.reconnecting.entry(*id).or_default();
            *longest_ms = (*longest_ms).max(*ms);
        }
    }

    /// Adds the `response` of the member `id`, which is `None` if it has not responded.
    pub(crate) fn add(&mut self, id: NodeId, response: Option<LocalUnconnected>) {
        let Some((reconnect_ms, polling)) = response else { return self.unknown.push(id) };
        if reconnect_ms > 0 {
            self.reconnecting.insert(id, reconnect_ms);
        }
        self.polling.extend(polling);
    }
}

/// The nodes that have left the cluster so recently that their subscribers may not have moved yet.
#[derive(Default)]
pub(crate) struct RemovedMembers {
    /// The members at the last update, and by when the subscribers of each will have noticed its
    /// absence if it does not respond again.
    members: BTreeMap<NodeId, u64>,
    /// When the subscribers of each removed node have had enough time.
    moved_at_ms: BTreeMap<NodeId, u64>,
}

impl RemovedMembers {
    fn update(
        &mut self,
        members: &BTreeSet<NodeId>,
        is_alive: impl Fn(NodeId) -> bool,
        has_exited: impl Fn(NodeId) -> bool,
        now_ms: u64,
    ) {
        self.moved_at_ms.retain(|_, at_ms| now_ms < *at_ms);

        // The subscribers of a dead node began to move when they noticed that.
        let moved_at_ms = |noticed_ms: u64| noticed_ms.min(now_ms) + RECONNECT_MS;
        let removed = self.members.iter().filter(|(id, _)| !members.contains(id));
        self.moved_at_ms.extend(removed.map(|(id, noticed_ms)| (*id, moved_at_ms(*noticed_ms))));
        self.members.retain(|id, _| members.contains(id));

        for id in members {
            let noticed_ms = self.members.entry(*id).or_insert(now_ms + SILENCE_NOTICED_MS);
            if is_alive(*id) {
                *noticed_ms = now_ms + SILENCE_NOTICED_MS;
            } else if has_exited(*id) {
                *noticed_ms = now_ms.min(*noticed_ms);
            }
        }
    }
}

/// When each service was last polled on this node.
#[derive(Default)]
pub(crate) struct RecentPolls {
    /// Keyed by the hash of the service's name, or by `None` for a poll of all services.
    polled_at_ms: BTreeMap<(Option<u64>, PollingApi), u64>,
    pruned_at_ms: u64,
}

impl RecentPolls {
    fn record(&mut self, api: PollingApi, service: Option<u64>, now_ms: u64) {
        if now_ms >= self.pruned_at_ms + POLL_MEMORY_MS {
            self.polled_at_ms.retain(|_, at_ms| now_ms < *at_ms + POLL_MEMORY_MS);
            self.pruned_at_ms = now_ms;
        }

        let service = service.filter(|_| self.polled_at_ms.len() < POLLED_SERVICES_MAX);
        self.polled_at_ms.insert((service, api), now_ms);
    }

    fn apis(&self, service: Option<u64>, now_ms: u64) -> Vec<PollingApi> {
        let is_recent =
            |key| self.polled_at_ms.get(&key).is_some_and(|at_ms| now_ms < at_ms + POLL_MEMORY_MS);
        [PollingApi::Dns, PollingApi::Eureka, PollingApi::NacosHttp]
            .into_iter()
            .filter(|api| is_recent((service, *api)) || is_recent((None, *api)))
            .collect()
    }
}

/// Hashes a namespace and a service name, so that a repeated poll allocates nothing.
fn hash_service(service: (&str, &str)) -> u64 {
    let mut hasher = DefaultHasher::new();
    service.hash(&mut hasher);
    hasher.finish()
}

impl NodeWatching<'_> {
    /// Records that a client has polled `service`, which is a namespace and a name, or all services
    /// if it is `None`.
    pub fn record_poll(self, api: PollingApi, service: Option<(&str, &str)>) {
        let service = service.map(hash_service);
        let now_ms = self.node.now_ms();
        self.node.inner.polls.lock().record(api, service, now_ms);
    }

    /// Asks every member about the unconnected consumers of the instances in `list`. Costs one call
    /// per member. While older members remain, only this node's consumers are covered.
    pub async fn unconnected(self, list: &str) -> UnconnectedConsumers {
        let local = Some(self.local_unconnected(list));
        let responses = if self.node.local().has(Feature::RunIds) {
            self.node.query_members(CallKind::Unconnected, &list, QUERY_TIMEOUT, local).await
        } else {
            vec![(self.node.id(), local)]
        };

        let mut found = UnconnectedConsumers::default();
        found.add_removed(&self.removed_members());
        for (id, response) in responses {
            found.add(id, response);
        }
        found
    }

    /// Notices which members have been removed since the last call. Call this periodically.
    pub(crate) fn track_members(self) {
        // A node that is catching up replays removals that may be old. If it has served clients
        // before, a drain waits for those anyway.
        if self.is_stale() {
            self.node.inner.removed_members.lock().members.clear();
            return;
        }

        let reached = self.node.inner.peers.router.round_trips_ms();
        let is_alive = |id| id == self.node.id() || reached.contains_key(&id);

        // A process that exits closes its connections. One that hangs does not, and neither does a
        // machine that vanishes.
        let broken = self.node.cluster().broken_links();
        let has_exited =
            |id: NodeId| broken.iter().any(|link| link.to == id && link.reason.contains("refused"));

        let mut removed = self.node.inner.removed_members.lock();
        let members = self.node.consensus().member_ids();
        removed.update(&members, is_alive, has_exited, self.node.now_ms());
    }

    /// Returns the removed nodes whose subscribers may not have reached a member yet. Call this
    /// after asking the members, so that no node is missing from both.
    pub(crate) fn removed_members(self) -> ReconnectTimes {
        self.track_members();

        let now_ms = self.node.now_ms();
        let removed = self.node.inner.removed_members.lock();
        let waiting = removed.moved_at_ms.iter().filter(|(_, at_ms)| now_ms < **at_ms);
        waiting.map(|(id, at_ms)| (*id, at_ms - now_ms)).collect()
    }

    /// Returns what this node knows about the unconnected consumers of the instances in `list`.
    pub(crate) fn local_unconnected(self, list: &str) -> LocalUnconnected {
        let reconnect_ms = self.since_outage_ms().map_or(0, |ms| RECONNECT_MS.saturating_sub(ms));

        let tree = self.node.local();
        let list = tree.layouts().list_at(list);
        let service = list.map(|list| hash_service((list.namespace, &list.service)));
        (reconnect_ms, self.node.inner.polls.lock().apis(service, self.node.now_ms()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_poll_counts_for_its_own_service_and_is_forgotten_after_a_minute() {
        let mut polls = RecentPolls::default();
        polls.record(PollingApi::Dns, Some(1), 0);
        polls.record(PollingApi::Eureka, None, 1);

        assert_eq!(polls.apis(Some(1), 1), [PollingApi::Dns, PollingApi::Eureka]);
        assert_eq!(polls.apis(Some(2), 1), [PollingApi::Eureka]);
        assert_eq!(polls.apis(Some(1), POLL_MEMORY_MS), [PollingApi::Eureka]);

        polls.record(PollingApi::Eureka, None, POLL_MEMORY_MS);
        assert_eq!(polls.polled_at_ms.len(), 1);
    }
}
