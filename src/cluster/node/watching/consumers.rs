//! Lists the clients that subscribe to a znode, across all nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use roost_core::limits::FOLLOWERS_MAX;
use roost_core::policy::Pattern;
use roost_core::types::{Event, EventKind, Feature, NodeId, SessionId, Stat, ZnodePath, Zxid};
use roost_core::watch::{Change, Filter, ServiceName, WatchMode, Watched};

use crate::node::NodeWatching;
use crate::node::apply::subscribers::{Subscribers, affected_service_at};
use crate::peer::CallKind;

const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// A client that subscribes to a znode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriberInfo {
    /// The node that the client is connected to.
    pub node: NodeId,
    /// The session of a ZooKeeper client with a watch, or `None` for a stream.
    pub session: Option<SessionId>,
    /// The client has received all changes up to at least this zxid.
    pub upto: Zxid,
    /// The IP address of a stream's client, if known. It is not serialized, because older versions
    /// do not expect it in [`CallKind::Followers`].
    #[serde(skip)]
    pub address: Option<String>,
}

/// The subscribers of a znode.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriberList {
    /// The subscribers, grouped by node, with each node's streams first.
    pub all: Vec<SubscriberInfo>,
    /// Whether the list is truncated because a node has more than [`FOLLOWERS_MAX`].
    pub more: bool,
    /// The nodes that did not respond.
    pub unknown: Vec<NodeId>,
}

/// The response to [`CallKind::Watchers`]: a node's subscribers with their addresses, and whether
/// the list is truncated.
type WatchersResponse = (Vec<(SubscriberInfo, Option<String>)>, bool);

impl NodeWatching<'_> {
    /// Asks every member for the clients that subscribe to the children of `parent`. Costs one call
    /// per member.
    pub async fn child_subscribers(self, parent: &ZnodePath) -> SubscriberList {
        if self.node.local().has(Feature::AddressesOfFollowers) {
            return self.query_watchers(parent, true).await;
        }
        let local = Some(self.local_child_subscribers(parent));
        merge_responses(
            self.node.query_members(CallKind::Followers, parent, QUERY_TIMEOUT, local).await,
        )
    }

    /// Asks every member for the clients that watch the data at `path`. Costs one call per member.
    pub async fn watchers(self, path: &ZnodePath) -> SubscriberList {
        self.query_watchers(path, false).await
    }

    async fn query_watchers(self, path: &ZnodePath, of_children: bool) -> SubscriberList {
        let request = (path, of_children);
        let local = Some(self.watchers_response(path, of_children));
        let responses =
            self.node.query_members(CallKind::Watchers, &request, QUERY_TIMEOUT, local).await;

        let to_list = |(all, more): WatchersResponse| {
            let all = all
                .into_iter()
                .map(|(subscriber, address)| SubscriberInfo { address, ..subscriber });
            SubscriberList { all: all.collect(), more, unknown: Vec::new() }
        };
        merge_responses(responses.into_iter().map(|(id, response)| (id, response.map(to_list))))
    }

    /// Builds this node's response to a `CallKind::Watchers` request.
    pub(crate) fn watchers_response(self, path: &ZnodePath, of_children: bool) -> WatchersResponse {
        let SubscriberList { all, more, .. } = if of_children {
            self.local_child_subscribers(path)
        } else {
            self.local_data_watchers(path)
        };

        let all = all.into_iter().map(|mut subscriber| {
            let address = subscriber.address.take();
            (subscriber, address)
        });
        (all.collect(), more)
    }

    pub(crate) fn local_child_subscribers(self, parent: &ZnodePath) -> SubscriberList {
        // A client subscribes to the list if it would be notified of a new child.
        let Ok(path) = parent.child("child") else { return SubscriberList::default() };
        let event = probe_event(EventKind::Created, path);

        let subscribers = self.node.inner.applier.subscribers.lock();
        let root = self.node.local();
        let mirrored = root.client_event(&event, subscribers.curator_by_default).also;
        let mut channels =
            subscribers.channels.watching_sessions(parent.as_str(), WatchMode::Child);

        if let Some(service) = mirrored.first().and_then(|event| event.path.parent_str()) {
            // Curator consumers subscribe to the same providers at the service's path.
            channels.extend(subscribers.channels.watching_sessions(service, WatchMode::Child));
            channels.sort_unstable();
            channels.dedup();
        }

        self.collect_subscribers(&subscribers, event, channels, root.zxid())
    }

    fn local_data_watchers(self, path: &ZnodePath) -> SubscriberList {
        let event = probe_event(EventKind::DataChanged, path.clone());
        let subscribers = self.node.inner.applier.subscribers.lock();
        let channels = subscribers.channels.watching_sessions(path.as_str(), WatchMode::Data);
        self.collect_subscribers(&subscribers, event, channels, self.node.local().zxid())
    }

    /// Lists this node's subscribers as of `zxid`: the streams that would receive `event`, followed
    /// by `channels`.
    fn collect_subscribers(
        self,
        Subscribers { hub, receipts, .. }: &Subscribers,
        event: Event,
        channels: Vec<(SessionId, Option<Zxid>)>,
        at: Zxid,
    ) -> SubscriberList {
        let node = self.node.id();
        let service = affected_service_at(self.node.local().layouts(), &event.path);
        let change = Change::new(at, vec![event]).with_services(vec![service]);

        let streams = hub.subscribers_of(&change, &|_| true).into_iter().filter_map(|id| {
            let subscriber = hub.subscriber(id)?;
            let address = Some(subscriber.address.to_string())
                .filter(|address_string| !address_string.is_empty());

            // An idle stream is not behind on changes that it is never sent, such as a change of
            // health for a client that watches keys.
            let upto = receipts.notified_upto(id, hub.peek_upto(id)?);
            Some(SubscriberInfo { node, session: None, upto, address })
        });
        let channels = channels.into_iter().map(|(session, oldest_pending)| {
            // A channel has received everything before its oldest pending notification.
            let upto = oldest_pending.map_or(at, |pending| Zxid(pending.0.saturating_sub(1)));
            SubscriberInfo { node, session: Some(session), upto, address: None }
        });

        // Take one extra to find out whether the list is cut off.
        let mut all: Vec<SubscriberInfo> =
            streams.chain(channels).take(FOLLOWERS_MAX + 1).collect();
        let more = all.len() > FOLLOWERS_MAX;
        all.truncate(FOLLOWERS_MAX);
        SubscriberList { all, more, unknown: Vec::new() }
    }

    /// Returns the session and the watched paths of every channel that has a session. Cost: O(all
    /// watches).
    pub fn watched_paths(self) -> Vec<(SessionId, Vec<String>)> {
        let subscribers = self.node.inner.applier.subscribers.lock();
        let channels = &subscribers.channels;
        let paths = |id| channels.watches.paths_of(id).iter().map(ToString::to_string).collect();
        channels.sessions().map(|(id, session)| (session, paths(id))).collect()
    }

    /// Returns the number of connections with watches, of watched paths, and of watches.
    pub fn watch_counts(self) -> (usize, usize, usize) {
        let subscribers = self.node.inner.applier.subscribers.lock();
        let watches = &subscribers.channels.watches;
        (watches.watching(), watches.paths(), watches.len())
    }

    /// Returns how many connections and how many subscriptions on this node watch a path that
    /// matches `pattern`.
    ///
    /// Cost: O(services), plus O(watched paths + their subscribers) under the lock that applying
    /// entries needs.
    pub fn listeners(self, pattern: &Pattern) -> (usize, usize) {
        let tree = self.node.local();
        let is_wanted = |path: &str| pattern.matches_in(tree.layouts(), path);
        let services = tree.services().all_after(None);
        let services =
            services.filter(|(_, _, lists)| lists.iter().any(|list| is_wanted(list.as_str())));
        let services: BTreeSet<Watched> = services
            .flat_map(|(namespace, name, _)| {
                let service = Watched::Service(ServiceName::new(namespace, name));
                [service, Watched::Services(namespace.into())]
            })
            .collect();

        let is_watched = |watched: &Watched| match watched {
            Watched::Znodes(Filter { path, .. }) => is_wanted(path.as_str()),
            other => services.contains(other),
        };
        let subscribers = self.node.inner.applier.subscribers.lock();
        (subscribers.channels.watches.watching_any(is_wanted), subscribers.hub.watching(is_watched))
    }
}

/// Merges the members' responses, and lists the members that did not respond.
fn merge_responses(
    responses: impl IntoIterator<Item = (NodeId, Option<SubscriberList>)>,
) -> SubscriberList {
    let mut merged = SubscriberList::default();
    for (id, response) in responses {
        match response {
            Some(response) => {
                merged.all.extend(response.all);
                merged.more |= response.more;
            }
            None => merged.unknown.push(id),
        }
    }
    merged
}

/// Returns a hypothetical event, for finding out who would be notified of it.
fn probe_event(kind: EventKind, path: ZnodePath) -> Event {
    Event {
        kind,
        path,
        data: None,
        stat: Stat::default(),
        acl: [].into(),
        parent_acl: [].into(),
        is_silent: false,
        former: None,
        key_states: None,
    }
}
