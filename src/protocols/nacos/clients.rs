//! Per-client state: registered instances, subscriptions and pending pushes.
//!
//! A client is either a gRPC connection or an HTTP long poll. Each registered instance has its own
//! session, so it outlives the connection for a while, and the client can reclaim it through any
//! node.
//!
//! A push is built from the latest state at the moment when the client can receive it. A slow
//! client therefore skips intermediate states, and never has more pending pushes than topics.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Weak};

use axum::body::Bytes;
use parking_lot::Mutex;
use serde_json::json;

use roost_cluster::fair_limit::{ClientNetwork, Permit};
use roost_cluster::node::{Consistency, Node, OwningConnection};
use roost_core::identity::Peer;
use roost_core::limits::{HTTP2_PING_MS, HTTP2_SILENCE_MS_MAX};
use roost_core::types::{AclId, Error, ZnodePath, Zxid};

use super::limits::{NACOS_ENTRIES_HEARD_MAX, NACOS_SERVICES_FOLLOWED_MAX};
use super::list::{CACHE_MS, ListFilter, ServiceList};
use super::name::ServiceName;
use super::push::{list_push, push_message};
use super::{LIVENESS_INTERVAL, NacosServer, PUSH_INTERVAL, config};
use crate::http_server::grpc::Parts;
use crate::services::registration::is_drained;
use crate::services::{self, Caller, ChangeSubscriber, ServiceError};

/// A client that has been silent for this long gets a `ClientDetectionRequest`. Most clients send
/// something sooner.
const SILENT_MS_MAX: u64 = 10_000;

/// How long instances outlive their client's connection. If a node hangs, Java clients need 25
/// seconds to notice and re-register with another one.
const TIMEOUT_MS: u32 = 30_000;
/// The same for slower clients. The official Python client checks only every 30 seconds whether it
/// must re-register, and the Rust client takes up to 30 seconds to connect to another node.
const SLOW_TIMEOUT_MS: u32 = 60_000;
const SLOW_CLIENTS: [&str; 2] = ["Nacos-Python", "Nacos-Rust"];
const _: () = assert!(
    HTTP2_PING_MS + HTTP2_SILENCE_MS_MAX
        > SLOW_TIMEOUT_MS as u64 + 2 * LIVENESS_INTERVAL.as_millis() as u64,
    "a client that was paused would lose its connection before its instances"
);

/// The memory that a subscription uses, apart from its names.
const SUBSCRIPTION_BYTES: usize = 640;

/// The subject of a push. The variants are ordered by urgency.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Topic {
    /// The client must reconnect and re-register.
    Reconnect,
    /// The client has been silent, and must show that it is alive.
    Detection,
    /// The instances of a service in the given clusters.
    Instances(ServiceName, String),
    /// A configuration entry.
    Config(config::ConfigName),
}

/// This node's gRPC clients, by connection ID.
#[derive(Default)]
pub(super) struct Clients(Mutex<BTreeMap<u64, Weak<NacosClient>>>);

impl Clients {
    pub(super) fn get(&self, connection: u64) -> Option<Arc<NacosClient>> {
        self.0.lock().get(&connection)?.upgrade()
    }

    pub(super) fn all(&self) -> Vec<Arc<NacosClient>> {
        self.0.lock().values().filter_map(Weak::upgrade).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.0.lock().len()
    }
}

/// The state of one gRPC connection or HTTP long poll.
pub(super) struct NacosClient {
    server: NacosServer,
    network: ClientNetwork,
    /// The ID of the gRPC connection, or `None` for HTTP.
    connection: Option<u64>,
    state: Mutex<ClientState>,
    /// Represents the connection as the owner of the instances that it registered.
    owner: Arc<OwningConnection>,
    pub(super) topics: ChangeSubscriber<Arc<Topic>>,
    /// How long the client's instances outlive its connection.
    pub(super) timeout_ms: u32,
    /// Whether the client accepts a list with the same `lastRefTime` as the one that it has. Java
    /// clients do, but Python clients log a warning.
    accepts_same_time: bool,
}

#[derive(Default)]
struct ClientState {
    /// The identities from the client's latest request.
    authority: Arc<[AclId]>,
    /// The names are boxed, because the map reserves space for eleven, and most clients have one.
    registered: BTreeMap<Box<ServiceName>, BTreeSet<ZnodePath>>,
    subscriptions: HashMap<Arc<Topic>, SubscriptionState>,
    /// Subscribed topics that the client may not read. They are retried periodically.
    denied: BTreeSet<Arc<Topic>>,
    /// Whether a detection request was sent since the client's last message.
    detection_sent: bool,
}

/// What has been sent to a client for one subscription.
struct SubscriptionState {
    /// The last list that was pushed.
    latest: Option<ServiceList>,
    /// The last list that was sent, whether pushed or in a response, with its `lastRefTime`.
    last_sent: Option<ServiceList>,
    /// Accounts for the subscription's memory.
    _permit: Permit,
}

impl SubscriptionState {
    /// Sets the `lastRefTime` of a list that is about to be sent. It increases, because clients
    /// ignore a list that is not newer than theirs. A repeated list keeps its time if possible,
    /// because a push can overtake a response, which the client would then log as out of date.
    fn stamp(&mut self, list: &mut ServiceList, accepts_same_time: bool) {
        if let Some(last) = &self.last_sent {
            let keeps_time = accepts_same_time && last.list.has_same_content(&list.list);
            list.time_ms =
                if keeps_time { last.time_ms } else { list.time_ms.max(last.time_ms + 1) };
        }
        self.last_sent = Some(list.clone());
    }
}

impl NacosClient {
    /// Creates a client, with a `connection` ID if it uses gRPC. `version` is the client's version
    /// string, such as `Nacos-Java-Client:v2.4.3`.
    pub(super) fn new(
        server: &NacosServer,
        peer: Option<&Peer>,
        connection: Option<u64>,
        version: &str,
    ) -> Arc<NacosClient> {
        let authority: Vec<AclId> = peer.into_iter().flat_map(Peer::identities).collect();
        let topics =
            ChangeSubscriber::new(server.node(), Caller::new(authority.clone()), PUSH_INTERVAL);
        let state = ClientState { authority: authority.into(), ..ClientState::default() };

        let client = Arc::new(NacosClient {
            server: server.clone(),
            network: Peer::client_network(peer),
            connection,
            state: Mutex::new(state),
            owner: OwningConnection::new(server.now_ms()),
            topics,
            timeout_ms: instance_timeout_ms(version),
            accepts_same_time: version.starts_with("Nacos-Java"),
        });

        if let Some(connection) = connection {
            server.0.clients.0.lock().insert(connection, Arc::downgrade(&client));
        }
        client
    }

    /// Records a message from the client, which counts as a heartbeat.
    pub(super) fn record_activity(&self) {
        let mut state = self.state.lock();
        self.owner.touch(self.server.now_ms());
        state.detection_sent = false;
    }

    /// Returns whether the client has sent anything since `since_ms`. Also queues a detection
    /// request if it has been silent for too long, and retries its denied topics.
    pub(super) fn check_liveness(&self, since_ms: u64, now_ms: u64) -> bool {
        let mut state = self.state.lock();
        let heard_ms = self.owner.heard_ms();
        if !state.detection_sent && heard_ms + SILENT_MS_MAX <= now_ms {
            state.detection_sent = true;
            self.topics.mark_due(Arc::new(Topic::Detection));
        }

        for topic in std::mem::take(&mut state.denied) {
            self.topics.mark_due(topic);
        }
        heard_ms >= since_ms
    }

    pub(super) fn set_authority(&self, authority: &[AclId]) {
        let mut state = self.state.lock();
        if *state.authority != *authority {
            state.authority = Arc::from(authority);
        }
    }

    pub(super) fn authority(&self) -> Arc<[AclId]> {
        self.state.lock().authority.clone()
    }

    /// Sets the client's instances in the service `name` to `paths`. Returns its previous instances
    /// that are not among them.
    pub(super) fn replace_instances(
        &self,
        name: &ServiceName,
        paths: BTreeSet<ZnodePath>,
    ) -> BTreeSet<ZnodePath> {
        let mut state = self.state.lock();
        let before = state.registered.remove(name).unwrap_or_default();
        let replaced: BTreeSet<ZnodePath> = before.difference(&paths).cloned().collect();

        let owners = self.server.node().instances().owners();
        owners.update(&self.owner, paths.difference(&before), replaced.iter());
        if !paths.is_empty() {
            state.registered.insert(Box::new(name.clone()), paths);
        }
        replaced
    }

    /// Returns the paths of the client's instances in the service `name`.
    pub(super) fn registered_in(&self, name: &ServiceName) -> BTreeSet<ZnodePath> {
        self.state.lock().registered.get(name).cloned().unwrap_or_default()
    }

    /// Returns the paths of all the client's instances.
    pub(super) fn registered(&self) -> Vec<ZnodePath> {
        self.state.lock().registered.values().flatten().cloned().collect()
    }

    /// Removes the client's drained instances after it has closed its connection. Its process has
    /// exited, and a successor at the same address would otherwise inherit the drain.
    pub(super) fn remove_drained_instances(&self) {
        let node = self.server.node().clone();
        let tree = node.local();
        let mut paths = self.registered();
        paths.retain(|path| is_drained(&tree, path));
        if paths.is_empty() || self.server.0.stop.is_cancelled() {
            return;
        }

        node.instances().owners().update(&self.owner, std::iter::empty(), paths.iter());
        let caller = Caller::new(self.authority().to_vec());
        tokio::spawn(async move {
            let attempt = || remove_unless_reconnected(&node, &caller, paths.clone());
            if let Err(error) = services::write::retry_cleanup(attempt).await {
                tracing::debug!(?error, "cannot remove the drained instances of a Nacos client");
            }
        });
    }

    /// Subscribes to `topic`. Fails if this client, or all clients together, have too many
    /// subscriptions.
    pub(super) fn subscribe(&self, topic: &Arc<Topic>) -> Result<(), ServiceError> {
        let mut state = self.state.lock();
        if state.subscriptions.contains_key(topic) {
            return Ok(());
        }

        let (what, limit, names) = match &**topic {
            Topic::Instances(ServiceName { namespace, service, group, .. }, clusters) => {
                let names = [namespace, service, group, clusters];
                ("the number of subscribed services", NACOS_SERVICES_FOLLOWED_MAX, names)
            }
            Topic::Config(config::ConfigName { tenant, group, data_id, .. }) => {
                let names = [tenant, group, data_id, data_id];
                ("the number of watched configuration entries", NACOS_ENTRIES_HEARD_MAX, names)
            }
            Topic::Reconnect | Topic::Detection => return Ok(()),
        };
        // One counter suffices, because the official clients use separate connections for services
        // and for configuration.
        if state.subscriptions.len() >= limit {
            return Err(Error::TooLarge { what, limit: limit as u64 }.into());
        }

        let bytes = SUBSCRIPTION_BYTES + names.iter().map(|name| name.len()).sum::<usize>();
        let message =
            "this node has too many service and configuration subscriptions: use another node";
        let permit = self.server.0.subscriptions.take(self.network, bytes);
        let permit = permit.ok_or_else(|| ServiceError::busy(message, 1_000))?;

        match &**topic {
            Topic::Instances(ServiceName { namespace, service, .. }, _) => {
                self.topics.subscribe(topic.clone(), namespace, Some(service))?;
            }
            Topic::Config(name) => self.topics.subscribe_data(topic.clone(), &name.path)?,
            Topic::Reconnect | Topic::Detection => {}
        }
        state.subscriptions.insert(
            topic.clone(),
            SubscriptionState { latest: None, last_sent: None, _permit: permit },
        );
        Ok(())
    }

    pub(super) fn unsubscribe(&self, topic: &Arc<Topic>) {
        let mut state = self.state.lock();
        if state.subscriptions.remove(topic).is_some() {
            state.denied.remove(topic);
            self.topics.unsubscribe(topic);
        }
    }

    /// Encodes `list` as the `ServiceInfo` of a response.
    ///
    /// Some clients ignore the list in a subscription's response: Python clients always, and Java
    /// clients after reconnecting. A new subscriber is therefore also pushed the list, and a
    /// response never takes the place of a push.
    pub(super) fn encode_response(
        &self,
        name: &ServiceName,
        filter: &ListFilter,
        mut list: ServiceList,
    ) -> [Bytes; 2] {
        let topic = Topic::Instances(name.clone(), filter.clusters.clone());
        if let Some(subscription) = self.state.lock().subscriptions.get_mut(&topic) {
            // A newer state may have been pushed while this one was being read.
            let latest = subscription.latest.as_ref().filter(|latest| latest.zxid > list.zxid);
            list = latest.cloned().unwrap_or(list);
            subscription.stamp(&mut list, self.accepts_same_time);
        }
        list.list.service_info(&name.service, name, filter, (list.time_ms, CACHE_MS))
    }

    /// Builds the push for a `topic` that may have changed. Returns `None` if there is nothing to
    /// send, because the client is up to date or may not read the topic.
    pub(super) async fn build_push(&self, topic: &Arc<Topic>) -> Option<Parts> {
        let (name, clusters) = match &**topic {
            Topic::Reconnect => return None,
            Topic::Detection => {
                let fields = vec![Bytes::from_static(br#""module":"internal"}"#)];
                return Some(push_message("ClientDetectionRequest", fields));
            }
            Topic::Instances(name, clusters) => (name, clusters),
            Topic::Config(name) => {
                let mut fields = json!(name);
                fields["module"] = "config".into();

                // Strip the opening brace, which `push_message` supplies.
                let fields = fields.to_string().split_off(1);
                return Some(push_message("ConfigChangeNotifyRequest", vec![fields.into()]));
            }
        };

        let list = self.server.service_list(&self.authority(), name).await;
        let state = &mut *self.state.lock();
        // The client may have unsubscribed in the meantime.
        let subscription = state.subscriptions.get_mut(topic)?;
        let Ok(mut list) = list else {
            // Remember the topic, so that it is retried periodically.
            state.denied.insert(topic.clone());
            return None;
        };
        if subscription
            .latest
            .as_ref()
            .is_some_and(|latest| latest.list.has_same_content(&list.list))
        {
            return None;
        }

        subscription.stamp(&mut list, self.accepts_same_time);
        Some(list_push(name, clusters, subscription.latest.insert(list)))
    }
}

impl Drop for NacosClient {
    fn drop(&mut self) {
        let registered = std::mem::take(&mut self.state.get_mut().registered);
        let owners = self.server.node().instances().owners();
        owners.update(&self.owner, std::iter::empty(), registered.values().flatten());

        let mut clients = self.server.0.clients.0.lock();
        if let Some(connection) = self.connection
            // Keep the entry if the connection has opened another stream since.
            && clients.get(&connection).is_some_and(|entry| entry.strong_count() == 0)
        {
            clients.remove(&connection);
        }
    }
}

/// Returns how long instances outlive the connection of a client with this `version`.
fn instance_timeout_ms(version: &str) -> u32 {
    let is_slow = SLOW_CLIENTS.iter().any(|slow| version.starts_with(slow));
    if is_slow { SLOW_TIMEOUT_MS } else { TIMEOUT_MS }
}

/// Removes those of `paths` that are still drained, unless their client has only moved to another
/// node.
async fn remove_unless_reconnected(
    node: &Node,
    caller: &Caller,
    mut paths: Vec<ZnodePath>,
) -> Result<(), ServiceError> {
    // Read first, because a node that is cut off would find no owner on the other nodes.
    let tree = node.read(Consistency::Linearizable, Zxid(0)).await?.tree;
    let owned = node.instances().owned(paths.clone()).await;
    paths.retain(|path| is_drained(&tree, path) && !owned.contains(path));

    services::write::abandon_if_slow(services::remove(node, caller, &paths)).await
}

#[cfg(test)]
mod tests {
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::nacos::NacosServer;

    /// Clients health-check an idle connection every 5 seconds, with three attempts of 3 seconds
    /// each.
    #[test]
    fn clients_have_time_to_fail_over_from_a_hung_node() {
        for (version, needed_ms) in [
            ("Nacos-Java-Client:v2.4.3", 26_000),
            // The Rust client reconnects only 7 seconds after the health checks have failed.
            ("Nacos-Rust-Client:0.8.3", 31_000),
            ("Nacos-Python-Client:v3.0.4", 50_000),
        ] {
            assert!(instance_timeout_ms(version) > needed_ms, "{version}");
        }
    }

    #[tokio::test]
    async fn subscriptions_are_limited_per_client_and_per_node() {
        let server = NacosServer::new(Node::in_memory().await, CancellationToken::new());
        let budget = &server.0.subscriptions;
        let subscribe = |client: &Arc<NacosClient>, number: usize| {
            let name = ServiceName::new("", "", &number.to_string()).unwrap();
            client.subscribe(&Arc::new(Topic::Instances(name, String::new())))
        };

        let client = NacosClient::new(&server, None, Some(1), "");
        for number in 0..NACOS_SERVICES_FOLLOWED_MAX {
            subscribe(&client, number).unwrap();
        }
        assert!(subscribe(&client, 0).is_ok(), "the client is already subscribed to this one");
        assert!(!subscribe(&client, NACOS_SERVICES_FOLLOWED_MAX).unwrap_err().is_temporary());

        drop(client);
        assert_eq!(server.0.clients.len(), 0);
        assert_eq!(budget.taken(), 0);

        let client = NacosClient::new(&server, None, Some(1), "");
        let reserved = budget.all_but(0);
        assert!(subscribe(&client, 0).unwrap_err().is_temporary());
        drop(reserved);
        assert!(subscribe(&client, 0).is_ok());
        server.node().stop().await;
    }
}
