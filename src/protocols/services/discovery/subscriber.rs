//! Lets a protocol's clients wait for changes: a client subscribes to topics, and learns which of
//! them may have changed.
//!
//! `ChangeSubscriber` reports every change that could affect a topic, and leaves it to the protocol
//! to work out whether its response differs. `ServiceSubscriber` only reports services whose state
//! has actually changed.
//!
//! This is not the only way to wait for changes. The stream behind `POST /v1/watch` manages its own
//! [`Subscription`] on the node.

use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use roost_cluster::node::{Delivery, Node, Subscription, WatchList};
use roost_core::access::Right;
use roost_core::policy::{Kind, kind_path};
use roost_core::registry::mapping_path;
use roost_core::tree::Tree;
use roost_core::types::{AclId, Code, Data, ZnodePath, Zxid};
use roost_core::watch::{Filter, Message, WatchKind, Watched};

use super::access::{ServiceAccess, has_readability_changed};
use super::selection::Selection;
use super::view::{self, ServiceView};
use crate::services::{Caller, ServiceError};

/// Returns the watch on the layout policies. Every service subscription needs it, because layouts
/// determine which service an instance belongs to.
pub(crate) fn layout_watch() -> Watched {
    let path = ZnodePath::parse(&kind_path(Kind::Layout)).expect("it is a path");
    Filter { path, kind: WatchKind::ChildrenData }.into()
}

/// Returns a watch on the data of the znode at `path`.
fn data_watch(path: &ZnodePath) -> Watched {
    Filter { path: path.clone(), kind: WatchKind::Data }.into()
}

/// The result of waiting for changes.
pub(crate) struct Update<T> {
    /// The node's state at the time of the update.
    pub(crate) tree: Arc<Tree>,
    /// The topics that may have changed in `tree`. If empty, nothing has changed up to `upto`.
    pub(crate) topics: BTreeSet<T>,
    pub(crate) upto: Zxid,
    /// Set if the client's permissions have changed after this zxid, which may affect any topic.
    permissions_changed_after: Option<Zxid>,
}

/// A client that subscribes to topics.
///
/// Changes are coalesced, so the client only sees the latest state. Drains wait until the client
/// has been notified, `notify` policies can delay it, and operators see it among a service's
/// subscribers.
///
/// Clones share their state, so one task can add topics while another waits for changes.
pub(crate) struct ChangeSubscriber<T>(Arc<Inner<T>>);

struct Inner<T> {
    node: Node,
    caller: Caller,
    /// The minimum interval between updates. Changes in quick succession are reported together.
    min_interval: Duration,
    state: Mutex<State<T>>,
    /// Notified when the subscription has been created or a topic has become due.
    changed: Notify,
    /// The state of the task that waits for changes.
    waiter: tokio::sync::Mutex<ChangeWaiter>,
}

struct ChangeWaiter {
    /// `None` until the first topic is added.
    subscription: Option<Subscription>,

    /// No changes are taken from the subscription before this time.
    quiet_until: Instant,
    permissions: CheckedPermissions,
}

/// A client's permissions when they were last checked.
struct CheckedPermissions {
    zxid: Zxid,
    fingerprint: u64,
}

impl CheckedPermissions {
    fn new(tree: &Tree, authority: &[AclId]) -> CheckedPermissions {
        CheckedPermissions { zxid: tree.zxid(), fingerprint: tree.rules_fingerprint(authority) }
    }

    /// Checks the permissions in `tree`. If the client's own have changed, returns the zxid of the
    /// previous check.
    fn update(&mut self, tree: &Tree, authority: &[AclId]) -> Option<Zxid> {
        if tree.last_permission_change() <= self.zxid {
            return None;
        }

        let previous = std::mem::replace(self, CheckedPermissions::new(tree, authority));
        let has_changed = previous.fingerprint != self.fingerprint
            || tree.has_readability_changed(previous.zxid, authority, |_| true);
        has_changed.then_some(previous.zxid)
    }
}

/// What is being watched for one topic.
struct TopicWatches {
    /// Set if the topic is a single service that Dubbo applications can provide. Its watches then
    /// change over time.
    service: Option<Box<MappedService>>,
    watched: Vec<Watched>,
}

/// A service, and the znode in which Dubbo lists the applications that provide it.
struct MappedService {
    namespace: String,
    name: String,
    mapping: ZnodePath,
    /// The data of `mapping` that the watches were computed from.
    applications: Option<Data>,
}

fn mapping_data<'a>(tree: &'a Tree, mapping: &ZnodePath) -> Option<&'a Data> {
    tree.get(mapping.as_str())?.data()
}

struct State<T> {
    topics: HashMap<T, TopicWatches>,
    /// The reverse index, from each watch to the topics that need it.
    by_watched: HashMap<Watched, BTreeSet<T>>,
    /// The topics to report even if nothing has changed.
    due: BTreeSet<T>,
    /// The handle for changing the subscription's watches. `None` until the first topic is added.
    list: Option<WatchList>,
    /// A newly created subscription that the waiting task has not taken over yet.
    new_subscription: Option<Subscription>,
}

impl<T> Clone for ChangeSubscriber<T> {
    fn clone(&self) -> ChangeSubscriber<T> {
        ChangeSubscriber(self.0.clone())
    }
}

impl<T: Ord + Hash + Clone> ChangeSubscriber<T> {
    pub(crate) fn new(node: &Node, caller: Caller, min_interval: Duration) -> ChangeSubscriber<T> {
        let state = State {
            topics: HashMap::new(),
            by_watched: HashMap::new(),
            due: BTreeSet::new(),
            list: None,
            new_subscription: None,
        };
        let permissions = CheckedPermissions::new(&node.local(), &caller.authority);
        let waiter = ChangeWaiter { subscription: None, quiet_until: Instant::now(), permissions };

        ChangeSubscriber(Arc::new(Inner {
            node: node.clone(),
            caller,
            min_interval,
            state: Mutex::new(state),
            changed: Notify::new(),
            waiter: tokio::sync::Mutex::new(waiter),
        }))
    }

    /// Subscribes `topic` to future changes of the service `name`, which need not exist yet, or to
    /// all services of `namespace` if `name` is `None`.
    ///
    /// Read the current state after this call, so that no change is missed. Permissions are not
    /// checked. Fails if the client or the node has reached its watch limit.
    pub(crate) fn subscribe(
        &self,
        topic: T,
        namespace: &str,
        name: Option<&str>,
    ) -> Result<(), ServiceError> {
        let Some(name) = name else {
            return self.add_topic(topic, None, vec![Watched::Services(Arc::from(namespace))]);
        };

        let tree = self.0.node.local();
        let selection = Selection::new(namespace, name).resolve(&tree);
        let watched = selection.watches();
        let service = mapping_path(namespace, name).ok().map(|mapping| {
            let applications = mapping_data(&tree, &mapping).cloned();
            let Selection { namespace, service: name, .. } = selection;
            Box::new(MappedService { namespace, name, mapping, applications })
        });
        self.add_topic(topic, service, watched)
    }

    /// Like `subscribe`, but for the data of the znode at `path`.
    pub(crate) fn subscribe_data(&self, topic: T, path: &ZnodePath) -> Result<(), ServiceError> {
        self.add_topic(topic, None, vec![data_watch(path)])
    }

    /// Like `subscribe`, but for the znode at `path` and all of its descendants.
    pub(crate) fn subscribe_subtree(&self, topic: T, path: &ZnodePath) -> Result<(), ServiceError> {
        let watch = Filter { path: path.clone(), kind: WatchKind::Subtree };
        self.add_topic(topic, None, vec![watch.into()])
    }

    /// Adds `topic` with its watches. Does nothing if the topic already exists.
    fn add_topic(
        &self,
        topic: T,
        service: Option<Box<MappedService>>,
        watched: Vec<Watched>,
    ) -> Result<(), ServiceError> {
        let mut state = self.0.state.lock();
        if state.topics.contains_key(&topic) {
            return Ok(());
        }

        state.topics.insert(topic.clone(), TopicWatches { service, watched: Vec::new() });
        let result = self.set_watches(&mut state, &topic, watched);
        if result.is_err() {
            state.remove_topic(&topic);
        }
        result
    }

    /// Includes `topic` in the next update, which is then returned without waiting for a change.
    pub(crate) fn mark_due(&self, topic: T) {
        self.0.state.lock().due.insert(topic);
        self.0.changed.notify_one();
    }

    pub(crate) fn unsubscribe(&self, topic: &T) {
        self.0.state.lock().remove_topic(topic);
    }

    /// Replaces the watches of `topic` with `watched`.
    fn set_watches(
        &self,
        state: &mut State<T>,
        topic: &T,
        watched: Vec<Watched>,
    ) -> Result<(), ServiceError> {
        let Some(entry) = state.topics.get_mut(topic) else { return Ok(()) };
        let mut unused = std::mem::replace(&mut entry.watched, watched.clone());
        unused.retain(|watch| !watched.contains(watch));
        for watch in &watched {
            state.by_watched.entry(watch.clone()).or_default().insert(topic.clone());
        }

        match &state.list {
            Some(list) => list.add(watched)?,
            None => {
                // This is the first topic, so create the subscription and hand it to the waiting
                // task.
                let Inner { node, caller, changed, .. } = &*self.0;
                let all: Vec<Watched> = watched.into_iter().chain([layout_watch()]).collect();
                let subscription = node.subscribe_from_now(all, caller.turn())?;
                let subscription = subscription
                    .with_permission_changes()
                    .with_send_reports()
                    .with_client(&caller.authority)?;

                state.list = Some(subscription.list());
                state.new_subscription = Some(subscription);
                changed.notify_one();
            }
        }

        state.unwatch(topic, &unused);
        Ok(())
    }

    /// Recomputes the watches of `topics` from `tree`, because the set of Dubbo applications that
    /// provide a service may have changed.
    fn refresh_watches(&self, topics: &BTreeSet<T>, tree: &Tree) -> Result<(), ServiceError> {
        let mut state = self.0.state.lock();
        for topic in topics {
            let Some(entry) = state.topics.get_mut(topic) else { continue };
            let Some(service) = &mut entry.service else { continue };
            let applications = mapping_data(tree, &service.mapping);
            if applications == service.applications.as_ref() {
                continue;
            }

            service.applications = applications.cloned();
            let watched = Selection::new(&service.namespace, &service.name).resolve(tree).watches();
            if watched != entry.watched {
                self.set_watches(&mut state, topic, watched)?;
            }
        }
        Ok(())
    }

    /// Waits up to `wait` for a change. Without any topics, it waits until one is added.
    ///
    /// For drains, the previous update counts as sent once this is called again, or once the
    /// subscriber is dropped.
    ///
    /// Returns `None` when the node stops. Fails if the client or the node has reached its watch
    /// limit. This method is cancel safe.
    pub(crate) async fn next(&self, wait: Duration) -> Option<Result<Update<T>, ServiceError>> {
        let Inner { node, caller, min_interval, state, changed, waiter: waiting } = &*self.0;
        let deadline = Instant::now() + wait;
        let ChangeWaiter { subscription, quiet_until, permissions } = &mut *waiting.lock().await;

        loop {
            let mut topics = std::mem::take(&mut state.lock().due);
            let mut permissions_changed_after = None;
            if topics.is_empty() {
                // The subscription is created with the first topic, and is then handed over to this
                // task.
                if subscription.is_none() {
                    *subscription = state.lock().new_subscription.take();
                }

                let not_before = *quiet_until;
                let delivery = async {
                    let Some(subscription) = subscription.as_mut() else {
                        return std::future::pending().await;
                    };

                    subscription.report_sent();

                    // Let changes accumulate, so that they are reported at most once per
                    // `min_interval`. Wait for the first one before sleeping, or the timer would
                    // wake every client a second time after each update.
                    let remaining = || deadline.saturating_duration_since(Instant::now());
                    if Instant::now() < not_before {
                        subscription.wait_until_ready(remaining()).await;
                    }
                    if Instant::now() < not_before {
                        sleep_until(not_before.min(deadline)).await;
                    }
                    subscription.next(remaining()).await
                };

                let delivery = tokio::select! {
                    biased;
                    () = changed.notified() => continue,
                    delivery = delivery => delivery?,
                };

                let tree = node.local();
                permissions_changed_after = permissions.update(&tree, &caller.authority);
                topics = match delivery {
                    _ if permissions_changed_after.is_some() => state.lock().all_topics(),
                    // Only the permissions of other clients have changed.
                    Delivery::Idle { .. } if Instant::now() < deadline => continue,
                    Delivery::Idle { upto } => {
                        return Some(Ok(Update { tree, topics, upto, permissions_changed_after }));
                    }

                    // A snapshot does not say what has changed, so report every topic.
                    Delivery::Snapshot { .. } => state.lock().all_topics(),
                    Delivery::Messages { messages, .. } => state.lock().affected_topics(&messages),
                };

                if topics.is_empty() {
                    continue;
                }
                *quiet_until = Instant::now() + *min_interval;
            }

            if let Err(err) = self.refresh_watches(&topics, &node.local()) {
                return Some(Err(err));
            }

            let tree = node.local();
            let upto = tree.zxid();
            return Some(Ok(Update { tree, topics, upto, permissions_changed_after }));
        }
    }
}

impl<T: Ord + Hash + Clone> State<T> {
    fn all_topics(&self) -> BTreeSet<T> {
        self.topics.keys().cloned().collect()
    }

    fn remove_topic(&mut self, topic: &T) {
        self.due.remove(topic);
        if let Some(entry) = self.topics.remove(topic) {
            self.unwatch(topic, &entry.watched);
        }
    }

    /// Releases `watched` for `topic`, and removes the watches that no other topic needs.
    fn unwatch(&mut self, topic: &T, watched: &[Watched]) {
        let mut unused = Vec::new();
        for watch in watched {
            let Some(topics) = self.by_watched.get_mut(watch) else { continue };
            topics.remove(topic);
            if topics.is_empty() {
                self.by_watched.remove(watch);
                unused.push(watch.clone());
            }
        }

        if let Some(list) = &self.list {
            list.remove(&unused);
        }
    }

    /// Returns the topics that `messages` may affect.
    fn affected_topics(&self, messages: &[Message]) -> BTreeSet<T> {
        // Every event affects at least one topic.
        if self.topics.len() == 1
            && messages.iter().any(|message| message.events().next().is_some())
        {
            return self.all_topics();
        }

        let mut affected = BTreeSet::new();
        for message in messages {
            for (index, event) in message.events() {
                let service_watches = message.change.affected_service(index).map(|concerned| {
                    let namespace = &concerned.service.namespace;
                    let services = Watched::Services(namespace.clone());
                    [Watched::Service(concerned.service.clone()), services]
                });
                let watched = service_watches.into_iter().flatten();
                let watched = watched.chain([data_watch(&event.path)]);

                let topics = watched.filter_map(|watch| self.by_watched.get(&watch));
                let topics: Vec<&BTreeSet<T>> = topics.collect();
                if topics.is_empty() {
                    // No topic watches exactly this znode, so it is in a watched subtree or is a
                    // layout policy. Any topic may be affected.
                    return self.all_topics();
                }
                affected.extend(topics.into_iter().flatten().cloned());
            }
        }
        affected
    }
}

/// A client that subscribes to services, and tracks the last state of each that it has been given.
pub(crate) struct ServiceSubscriber {
    subscriber: ChangeSubscriber<Arc<Selection>>,

    /// The last reported state of each service, or `None` if it has not been reported yet.
    known: HashMap<Arc<Selection>, Option<Revision>>,
}

/// The revision and checksum of a service's instance list, and how much of it the client may see.
type Revision = ((Zxid, u64), ServiceAccess);

impl ServiceSubscriber {
    pub(crate) fn new(node: &Node, caller: Caller, min_interval: Duration) -> ServiceSubscriber {
        ServiceSubscriber {
            subscriber: ChangeSubscriber::new(node, caller, min_interval),
            known: HashMap::new(),
        }
    }

    /// Subscribes to a service, which need not exist yet.
    ///
    /// Fails if the client may not subscribe to it, if the selected layout does not exist, or if
    /// the client or the node has reached its watch limit.
    pub(crate) fn add(&mut self, selection: Selection) -> Result<(), ServiceError> {
        if self.known.contains_key(&selection) {
            return Ok(());
        }

        let Inner { node, caller, .. } = &*self.subscriber.0;
        let tree = node.local();
        selection.check_layout(&tree)?;
        view::authorize_subscriber(node, caller, &tree, &selection, Right::Follow)?;
        if let Err(err) = ServiceView::new(&tree, &caller.authority, selection.clone())
            && !err.has_code(Code::NoNode)
        {
            return Err(err);
        }

        // Reject a name that is not valid in any layout, because it can never have instances.
        tree.layouts().instance_lists(&selection.namespace, &selection.service)?;

        let selection = Arc::new(selection);
        let Selection { namespace, service, .. } = &*selection;
        self.subscriber.subscribe(selection.clone(), namespace, Some(service))?;
        self.subscriber.mark_due(selection.clone());
        self.known.insert(selection, None);
        Ok(())
    }

    /// Like `ChangeSubscriber::next`, but only reports services whose state differs from the last
    /// reported one. The first update for a service reports its current state.
    pub(crate) async fn next(
        &mut self,
        wait: Duration,
    ) -> Option<Result<Update<Arc<Selection>>, ServiceError>> {
        let deadline = Instant::now() + wait;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let mut update = match self.subscriber.next(remaining).await? {
                Ok(update) if !update.topics.is_empty() => update,
                other => return Some(other),
            };

            let Update { tree, topics, permissions_changed_after, .. } = &mut update;
            topics.retain(|selection| {
                self.update_state(tree, selection)
                    || permissions_changed_after.is_some_and(|since| {
                        has_readability_changed(tree, self.authority(), selection, since)
                    })
            });
            if !update.topics.is_empty() {
                return Some(Ok(update));
            }
        }
    }

    /// Makes the next change to a service count as one, whichever state it leads to. Call this
    /// after sending a later state than the reported one.
    pub(crate) fn forget_state(&mut self, selection: &Selection) {
        if let Some(known) = self.known.get_mut(selection) {
            *known = None;
        }
    }

    pub(crate) fn authority(&self) -> &[AclId] {
        &self.subscriber.0.caller.authority
    }

    /// Returns the view of a service in `tree`, or `None` if it does not exist. Fails if the client
    /// may not subscribe to it.
    pub(crate) fn view<'a>(
        &'a self,
        tree: &'a Tree,
        selection: &Selection,
    ) -> Result<Option<ServiceView<'a>>, ServiceError> {
        // A service that does not exist needs a grant too.
        let authority = self.authority();
        if let Some(path) = view::find_denied_path(tree, authority, selection, Right::Follow) {
            return Err(ServiceError::not_permitted(tree, authority, path.as_str(), Right::Follow));
        }

        match ServiceView::for_subscriber(tree, authority, selection.clone()) {
            Err(err) if err.has_code(Code::NoNode) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Records the state of a service in `tree`, and returns whether it differs from the previous
    /// one.
    fn update_state(&mut self, tree: &Tree, selection: &Arc<Selection>) -> bool {
        let state = match self.view(tree, selection) {
            Ok(Some(view)) => {
                let access = ServiceAccess::from_view(&view, self.authority());
                (view.revision_and_checksum(false), access)
            }
            Ok(None) => (Default::default(), ServiceAccess::Full),
            Err(_) => (Default::default(), ServiceAccess::Denied),
        };
        let known = self.known.get_mut(selection);
        known.is_some_and(|known| known.replace(state) != Some(state))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{Rng, SeedableRng};

    use roost_cluster::node::testing::path;
    use roost_core::types::{Acl, Op, Perms, SessionId};

    use super::*;
    use crate::services::discovery::index::tests::PLACES;

    const SERVICES: [&str; 4] = ["web", "Web", "shop", "idle"];

    /// Formats the instances of a service as clients see them.
    fn describe_instances(tree: &Tree, service: &str) -> String {
        let view = ServiceView::new(tree, &[], Selection::new("", service));
        let all = view.iter().flat_map(|view| view.instances().all);
        all.map(|(entry, _)| {
            format!("{:?} {:?} {:?}", entry.instance, entry.stat.czxid, entry.health)
        })
        .collect()
    }

    #[tokio::test]
    async fn subscriber_is_told_of_every_change_to_its_services() {
        let node = Node::in_memory().await;
        let subscriber = ChangeSubscriber::new(&node, Caller::new(Vec::new()), Duration::ZERO);
        for name in SERVICES {
            subscriber.subscribe(name, "", Some(name)).unwrap();
        }

        let mut rng = StdRng::seed_from_u64(3);
        for step in 0..400 {
            let (place, data) = PLACES.choose(&mut rng).unwrap();
            let target = path(place);
            let before = node.local();
            let op = match before.get(place).map(|znode| znode.stat().czxid) {
                None => Op::Multi(before.put_ops(&target, Data::new(data.as_bytes()))),
                Some(czxid) if rng.random_bool(0.3) => {
                    Op::SetHealth { path: target, czxid, works: rng.random(), term: 1 }
                }
                Some(_) => Op::Delete { path: target, version: None },
            };
            node.submit_ok(SessionId::NONE, op).await;

            let tree = node.local();
            let reported = subscriber.next(Duration::ZERO).await.unwrap().unwrap().topics;
            for name in SERVICES {
                let is_same = describe_instances(&before, name) == describe_instances(&tree, name);
                assert!(is_same || reported.contains(name), "step {step}: {name} by {place}");
            }
        }

        for name in SERVICES {
            subscriber.unsubscribe(&name);
        }
        let list = path("/services/web/providers");
        assert!(node.watching().child_subscribers(&list).await.all.is_empty());
        node.stop().await;
    }

    #[tokio::test]
    async fn waiting_subscriber_is_woken_only_by_a_change_to_its_own_permissions() {
        let node = Node::in_memory().await;
        let list = path("/services/web/providers");
        node.submit_ok(SessionId::NONE, Op::Multi(node.local().put_ops(&list, Data::new(b""))))
            .await;
        let subscriber = ChangeSubscriber::new(&node, Caller::new(Vec::new()), Duration::ZERO);
        subscriber.subscribe("web", "", Some("web")).unwrap();
        let set_acl = async |perms| {
            let acl = vec![Acl::everyone(perms)];
            let op = Op::SetAcl { path: list.clone(), acl, aversion: None };
            node.submit_ok(SessionId::NONE, op).await;
        };

        // The client can still read the list.
        set_acl(Perms(Perms::READ.0 | Perms::ADMIN.0)).await;
        assert!(subscriber.next(Duration::ZERO).await.unwrap().unwrap().topics.is_empty());

        let waiting = subscriber.next(Duration::from_secs(3_600));
        let both = async { tokio::join!(biased; waiting, set_acl(Perms::ADMIN)) };
        let (update, ()) = tokio::time::timeout(Duration::from_secs(60), both).await.unwrap();
        assert_eq!(update.unwrap().unwrap().topics, BTreeSet::from(["web"]));
        node.stop().await;
    }

    #[tokio::test]
    async fn changes_in_quick_succession_wait_for_the_interval_and_arrive_together() {
        let interval = Duration::from_secs(3_600);
        let node = Node::in_memory().await;
        let subscriber = ChangeSubscriber::new(&node, Caller::new(Vec::new()), interval);
        let put = async |name: &str| {
            let op = Op::Multi(node.local().put_ops(&path(name), Data::new(b"")));
            node.submit_ok(SessionId::NONE, op).await;
        };
        for name in ["/a", "/b", "/c"] {
            subscriber.subscribe_data(name, &path(name)).unwrap();
        }

        put("/a").await;
        let first = subscriber.next(interval).await.unwrap().unwrap();
        assert_eq!(first.topics, BTreeSet::from(["/a"]));

        // A wait that is cancelled after it has noticed a change must not lose that change.
        for name in ["/b", "/c"] {
            put(name).await;
            assert!(subscriber.next(interval).now_or_never().is_none());
        }
        let second = subscriber.next(Duration::ZERO).await.unwrap().unwrap();
        assert_eq!(second.topics, BTreeSet::from(["/b", "/c"]));
        node.stop().await;
    }
}
