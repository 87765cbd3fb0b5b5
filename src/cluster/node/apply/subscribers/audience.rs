//! Says who subscribes to what on this node, and who has been notified of a drain.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use roost_core::limits::FOLLOWERS_MAX;
use roost_core::tree::{FolderOwner, Tree};
use roost_core::types::{AclId, Event, EventKind, NodeId, SessionId, Stat, ZnodePath, Zxid};
use roost_core::watch::{Change, Filter, HubMetrics, ServiceName, WatchKind, WatchMode, Watched};

use super::drains::LocalDrainProgress;
use super::notify::affected_service_at;
use super::{SubscriberState, Subscribers};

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
    /// do not expect it in [`CallKind::Followers`](crate::peer::CallKind::Followers).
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

/// The subscribers' metrics at one moment.
pub(crate) struct SubscriberMetrics {
    pub(crate) streams: HubMetrics,
    pub(crate) channels: usize,
    /// The number of notifications that are queued for channels.
    pub(crate) notices: usize,
    pub(crate) delayed_channels: usize,
    /// The current interval between deliveries, in milliseconds.
    pub(crate) window_ms: u64,
    pub(crate) events_per_s: u64,
}

impl Subscribers {
    /// Lists the clients that subscribe to the children of `parent`. `node` is this node.
    pub(crate) fn child_subscribers(&self, node: NodeId, parent: &ZnodePath) -> SubscriberList {
        // A client subscribes to the list if it would be notified of a new child.
        let Ok(path) = parent.child("child") else { return SubscriberList::default() };
        let event = probe_event(EventKind::Created, path);

        let state = self.state.lock();
        let root = self.root();
        let mirrored = root.client_event(&event, state.curator_by_default).also;
        let mut channels = state.channels.watching_sessions(parent.as_str(), WatchMode::Child);

        if let Some(service) = mirrored.first().and_then(|event| event.path.parent_str()) {
            // Curator consumers subscribe to the same providers at the service's path.
            channels.extend(state.channels.watching_sessions(service, WatchMode::Child));
            channels.sort_unstable();
            channels.dedup();
        }

        self.collect_subscribers(&state, node, event, channels, root.zxid())
    }

    /// Lists the clients that watch the data at `path`. `node` is this node.
    pub(crate) fn data_watchers(&self, node: NodeId, path: &ZnodePath) -> SubscriberList {
        let event = probe_event(EventKind::DataChanged, path.clone());
        let state = self.state.lock();
        let channels = state.channels.watching_sessions(path.as_str(), WatchMode::Data);
        self.collect_subscribers(&state, node, event, channels, self.root().zxid())
    }

    /// Lists this node's subscribers as of `zxid`: the streams that would receive `event`, followed
    /// by `channels`.
    fn collect_subscribers(
        &self,
        SubscriberState { hub, receipts, .. }: &SubscriberState,
        node: NodeId,
        event: Event,
        channels: Vec<(SessionId, Option<Zxid>)>,
        at: Zxid,
    ) -> SubscriberList {
        let service = affected_service_at(self.root().layouts(), &event.path);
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

    /// Returns the session and the watched paths of every channel that has a session.
    pub(crate) fn watched_paths(&self) -> Vec<(SessionId, Vec<String>)> {
        let state = self.state.lock();
        let channels = &state.channels;
        let paths = |id| channels.watches.paths_of(id).iter().map(ToString::to_string).collect();
        channels.sessions().map(|(id, session)| (session, paths(id))).collect()
    }

    /// Returns the session and the identities of every channel that has a session.
    pub(crate) fn channel_clients(&self) -> Vec<(SessionId, Arc<[AclId]>)> {
        self.state.lock().channels.clients().collect()
    }

    /// Returns the number of channels with watches, of watched paths, and of watches.
    pub(crate) fn watch_counts(&self) -> (usize, usize, usize) {
        let state = self.state.lock();
        let watches = &state.channels.watches;
        (watches.watching(), watches.paths(), watches.len())
    }

    /// Counts the channels that watch a path that `is_wanted`, and the streams that subscribe to
    /// something that `is_watched`.
    pub(crate) fn count_watching(
        &self,
        is_wanted: impl Fn(&str) -> bool,
        is_watched: impl Fn(&Watched) -> bool,
    ) -> (usize, usize) {
        let state = self.state.lock();
        (state.channels.watches.watching_any(is_wanted), state.hub.watching(is_watched))
    }

    /// Returns those of the services and namespaces at `roots` that have a subscriber.
    pub(crate) fn watched_folders(&self, tree: &Tree, roots: &[ZnodePath]) -> Vec<ZnodePath> {
        let state = self.state.lock();
        roots.iter().filter(|root| is_folder_watched(&state, tree, root)).cloned().collect()
    }

    /// Returns how many consumers have been notified of the drain of the instance at `path` and how
    /// many have not, or `None` if this node is not tracking it.
    pub(crate) fn drain_progress(
        &self,
        path: &ZnodePath,
        czxid: Zxid,
    ) -> Option<LocalDrainProgress> {
        let mut state = self.state.lock();
        let SubscriberState { drains, hub, channels, receipts, .. } = &mut *state;
        drains.progress(path, czxid, hub, channels, receipts)
    }

    pub(crate) fn metrics(&self, now_ms: u64) -> SubscriberMetrics {
        let mut state = self.state.lock();

        // Recording zero events just reads the current values.
        let window_ms = state.pacer.record(now_ms, 0);
        let events_per_s = state.events.record(now_ms, 0);

        let streams = state.hub.counters();
        let (channels, notices, delayed_channels) = state.channels.counts();
        SubscriberMetrics { streams, channels, notices, delayed_channels, window_ms, events_per_s }
    }
}

/// Returns whether a client subscribes to the service or the namespace at `root`, or watches one of
/// its folders.
///
/// A subscription to all services, such as Envoy's, keeps their namespace but none of the services.
fn is_folder_watched(state: &SubscriberState, tree: &Tree, root: &ZnodePath) -> bool {
    let Some(owner) = FolderOwner::from_path(root) else { return false };

    let mut targets = Vec::new();
    if let FolderOwner::Namespace(name) = owner {
        targets.extend([Watched::Services(name.into()), Watched::Names(name.into())]);
    } else if let Some(list) = tree.layouts().list_at(root.as_str()) {
        targets.push(Watched::Service(ServiceName::new(list.namespace, &list.service)));
    }

    let subfolders = owner.subfolders().iter().filter_map(|name| root.child(name).ok());
    for path in subfolders.chain([root.clone()]) {
        if state.channels.watches.is_watched(path.as_str()) {
            return true;
        }
        targets
            .extend(WatchKind::ALL.map(|kind| Watched::from(Filter { path: path.clone(), kind })));
    }
    targets.iter().any(|target| state.hub.is_watched(target))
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
