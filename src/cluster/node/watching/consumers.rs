//! Lists the clients that subscribe to a znode, across all nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use roost_core::policy::Pattern;
use roost_core::types::{Feature, NodeId, SessionId, ZnodePath};
use roost_core::watch::{Filter, ServiceName, Watched};

use crate::node::NodeWatching;
use crate::node::apply::subscribers::audience::{SubscriberInfo, SubscriberList};
use crate::peer::CallKind;

const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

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
            self.node.inner.applier.subscribers.data_watchers(self.node.id(), path)
        };

        let all = all.into_iter().map(|mut subscriber| {
            let address = subscriber.address.take();
            (subscriber, address)
        });
        (all.collect(), more)
    }

    pub(crate) fn local_child_subscribers(self, parent: &ZnodePath) -> SubscriberList {
        self.node.inner.applier.subscribers.child_subscribers(self.node.id(), parent)
    }

    /// Returns the session and the watched paths of every channel that has a session. Cost: O(all
    /// watches).
    pub fn watched_paths(self) -> Vec<(SessionId, Vec<String>)> {
        self.node.inner.applier.subscribers.watched_paths()
    }

    /// Returns the number of connections with watches, of watched paths, and of watches.
    pub fn watch_counts(self) -> (usize, usize, usize) {
        self.node.inner.applier.subscribers.watch_counts()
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
        self.node.inner.applier.subscribers.count_watching(is_wanted, is_watched)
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
