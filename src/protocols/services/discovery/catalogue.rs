//! A protocol's cached view of the services, shared by all of its clients.
//!
//! The catalogue keeps itself in sync with the tree. Clients that wait for changes use a
//! `ChangeSubscriber`. Its indexes are charged to the node's [`ReadMemory`], which evicts them when
//! another protocol needs the room.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use roost_cluster::node::{EvictableCache, EvictionCandidate, Node, ReadMemory};
use roost_core::limits::{CLIENT_GROUPS_ENTRIES_MAX, CLIENT_GROUPS_MIN, CLIENT_GROUPS_TOTAL_MAX};
use roost_core::tree::{Tree, Visibility};
use roost_core::types::AclId;

use super::index::{IndexedService, ServiceIndex, is_listed};
use super::names::Names;
use super::projection::Projection;
use super::recent::{RecentLookups, ServiceLookup};
use crate::services::ServiceError;

/// How long a client group's index is kept after its last request. This is longer than any request
/// waits for a response.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// The interval between background refreshes. Requests do not wait for it, because they refresh the
/// index themselves.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// The services, as the projection `B` presents them to a protocol's clients.
pub(crate) struct Catalogue<B: Projection>(Arc<Inner<B>>);

struct Inner<B: Projection> {
    node: Node,
    memory: ReadMemory,
    groups: Mutex<Vec<ClientGroup<B>>>,
    recent: RecentLookups<IndexedService<B>>,
    /// The case-insensitive name index. It is built on the first case-insensitive lookup.
    names: Mutex<Option<Names>>,
    /// The background task that keeps the catalogue in sync with the tree. It starts with the first
    /// request.
    refresh_task: OnceLock<AbortOnDropHandle<()>>,
}

/// The clients that have the same view of a namespace, and therefore share an index.
struct ClientGroup<B: Projection> {
    namespace: Arc<str>,
    visibility: Visibility,
    /// The time of the group's last request.
    last_used: Instant,
    /// The number of registrations in the group's index.
    size: Arc<AtomicUsize>,
    /// The group's index. Clients that subscribe to all services hold a weak reference to it, which
    /// keeps the group from being evicted as idle.
    index: Arc<tokio::sync::Mutex<ServiceIndex<B>>>,
}

type IndexGuard<B> = OwnedMutexGuard<ServiceIndex<B>>;

impl<B: Projection> ClientGroup<B> {
    fn eviction_key(&self) -> usize {
        Arc::as_ptr(&self.index).addr()
    }

    /// Describes the group for eviction. Returns `None` while a request is using its index.
    fn eviction_candidate(&self) -> Option<EvictionCandidate> {
        let index = self.index.try_lock().ok().filter(|_| Arc::strong_count(&self.index) == 1)?;
        let (bytes, shared_bytes) = index.charged_bytes();
        Some(EvictionCandidate { key: self.eviction_key(), bytes, shared_bytes })
    }
}

impl<B: Projection> EvictableCache for Inner<B> {
    fn eviction_candidates(&self) -> Vec<EvictionCandidate> {
        self.groups.lock().iter().filter_map(ClientGroup::eviction_candidate).collect()
    }

    fn evict(&self, key: usize) {
        let mut groups = self.groups.lock();
        let position = groups.iter().position(|group| group.eviction_key() == key);
        let evicted = position.map(|position| groups.remove(position));

        // Freeing a large index must not block the requests of other groups.
        drop(groups);
        drop(evicted);
    }
}

impl<B: Projection> Catalogue<B> {
    pub(crate) fn new(node: Node) -> Catalogue<B> {
        let memory = node.sessions().read_memory();
        Catalogue::with_memory(node, memory)
    }

    fn with_memory(node: Node, memory: ReadMemory) -> Catalogue<B> {
        let inner = Arc::new(Inner {
            node,
            memory,
            groups: Mutex::default(),
            recent: RecentLookups::new(),
            names: Mutex::default(),
            refresh_task: OnceLock::new(),
        });
        inner.memory.register(Arc::<Inner<B>>::downgrade(&inner));
        Catalogue(inner)
    }

    pub(crate) fn node(&self) -> &Node {
        &self.0.node
    }

    /// Looks up a service in this node's latest state. Returns `None` if it does not exist. Fails
    /// if the client may not read it or subscribe to it. Fails with a temporary error if the node
    /// has no memory to load it.
    pub(crate) async fn service(
        &self,
        authority: &[AclId],
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<IndexedService<B>>>, ServiceError> {
        let tree = self.0.node.local();
        let zxid = tree.zxid();
        let visibility = tree.visibility(authority, namespace);
        let lookup = ServiceLookup { namespace, name, visibility: &visibility };
        if let Some(service) = self.0.recent.get(&lookup, zxid) {
            return Ok(Some(service));
        }

        // Do not create a client group for a namespace without services.
        if tree.services().named(namespace, "", "").next().is_none() {
            return Ok(None);
        }

        // Box the future, because every stream would have to carry it.
        let mut index = Box::pin(self.lock_index(authority, namespace)).await;
        let service = index.service(name)?;
        // The client's permissions may have changed while it was waiting for the lock.
        let has_same_visibility = index.visibility == visibility;
        drop(index);

        if has_same_visibility && let Some(service) = &service {
            self.0.recent.insert(&lookup, zxid, service);
        }
        Ok(service)
    }

    /// Returns all services of `namespace` in this node's latest state. The first call parses every
    /// instance, and fails if the node has no memory for them.
    ///
    /// A caller that keeps instances after it has dropped the guard must [retain](retain_index)
    /// the index.
    pub(crate) async fn all(
        &self,
        authority: &[AclId],
        namespace: &str,
    ) -> Result<IndexGuard<B>, ServiceError> {
        let mut index = self.lock_index(authority, namespace).await;
        let memory = self.0.memory.reserve(index.bytes_to_load_all());
        let _memory = memory.ok_or_else(ServiceError::out_of_memory)?;
        index.load_all();
        Ok(index)
    }

    /// Like [`Catalogue::all`], for a small projection that writes depend on. It is loaded even if
    /// that exceeds the memory for reads.
    pub(crate) async fn all_for_writes(
        &self,
        authority: &[AclId],
        namespace: &str,
    ) -> IndexGuard<B> {
        let mut index = self.lock_index(authority, namespace).await;
        let _memory = self.0.memory.reserve(index.bytes_to_load_all());
        index.load_all();
        index
    }

    /// Returns whether any client has requested services.
    pub(crate) fn is_used(&self) -> bool {
        !self.0.groups.lock().is_empty()
    }

    /// Returns the services in the default namespace whose name equals `name`, ignoring case, and
    /// that the client can see in the service list.
    pub(crate) fn find_ignoring_case(&self, authority: &[AclId], name: &str) -> Vec<Arc<str>> {
        let mut names = self.with_names(|names| names.find_ignoring_case(name));
        let tree = self.0.node.local();
        names.retain(|name| is_listed::<B>(&tree, authority, "", name));
        names
    }

    /// Like [`Catalogue::find_ignoring_case`], in any namespace. Only the default one has an index,
    /// so other namespaces are scanned unless they have a service with exactly this name.
    pub(crate) fn find_ignoring_case_in(
        &self,
        authority: &[AclId],
        namespace: &str,
        name: &str,
    ) -> Vec<Arc<str>> {
        if namespace.is_empty() {
            return self.find_ignoring_case(authority, name);
        }

        let tree = self.0.node.local();
        if is_listed::<B>(&tree, authority, namespace, name) {
            return vec![Arc::from(name)];
        }

        let names = tree.services().named(namespace, "", "").map(|(name, _)| name);
        let names = names.filter(|other| other.eq_ignore_ascii_case(name));
        names
            .filter(|name| is_listed::<B>(&tree, authority, namespace, name))
            .map(Arc::from)
            .collect()
    }

    /// Returns whether the name of any service in the default namespace ends with a dot followed by
    /// `name`, ignoring case.
    pub(crate) fn is_name_suffix(&self, name: &str) -> bool {
        self.with_names(|names| names.has_suffix(name))
    }

    fn with_names<T>(&self, find: impl FnOnce(&Names) -> T) -> T {
        self.start_refresh_task();

        let mut names = self.0.names.lock();
        let names = names.get_or_insert_default();
        names.update(self.0.node.local().services());
        find(names)
    }

    /// Starts the background refresh, unless it is already running. Without it, an idle index would
    /// keep an old version of the tree in memory.
    fn start_refresh_task(&self) {
        self.0.refresh_task.get_or_init(|| {
            let mut zxids = self.0.node.watching().zxids();
            let inner = Arc::downgrade(&self.0);
            let task = async move {
                while zxids.next().await.is_some() {
                    let Some(catalogue) = inner.upgrade().map(Catalogue) else { return };
                    catalogue.refresh().await;
                    drop(catalogue);
                    tokio::time::sleep(REFRESH_INTERVAL).await;
                }
            };

            // Box the future, because tokio's task code is instantiated for each future type.
            AbortOnDropHandle::new(tokio::spawn(task.boxed()))
        });
    }

    /// Brings all groups up to date with the latest state, and evicts idle ones.
    async fn refresh(&self) {
        let tree = self.0.node.local();
        if let Some(names) = &mut *self.0.names.lock() {
            names.update(tree.services());
        }

        let groups: Vec<_> = {
            let mut groups = self.0.groups.lock();
            let latest = groups.iter().map(|group| group.last_used).max();
            // Always keep the most recently used group, so that a client that rarely polls still
            // gets a fast response. Also keep each group that a stream subscribes to.
            groups.retain(|group| {
                let has_subscribers = Arc::weak_count(&group.index) > 0;
                has_subscribers
                    || group.last_used.elapsed() < IDLE_MAX
                    || Some(group.last_used) == latest
            });
            groups.iter().map(|group| Arc::downgrade(&group.index)).collect()
        };

        // Hold only one index at a time, so that the others can be evicted.
        for index in groups.iter().filter_map(Weak::upgrade) {
            index.lock_owned().await.advance(&tree);
            self.0.memory.trim();
        }
    }

    /// Locks the index of the client's group and brings it up to date with this node's latest
    /// state.
    async fn lock_index(&self, authority: &[AclId], namespace: &str) -> IndexGuard<B> {
        self.start_refresh_task();
        self.0.memory.trim();

        loop {
            let tree = self.0.node.local();
            let visibility = tree.visibility(authority, namespace);
            let mut index =
                self.group_index(&tree, &visibility, authority, namespace).lock_owned().await;
            index.advance(&tree);
            if index.visibility == visibility {
                return index;
            }

            // The index uses the permissions of the client that created it, and those have changed
            // since. Drop the group and try again.
            let is_stale = |group: &ClientGroup<B>| {
                group.visibility == visibility && *group.namespace == *namespace
            };
            self.0.groups.lock().retain(|group| !is_stale(group));
        }
    }

    /// Returns the index of the group with the given `visibility`, creating the group if necessary.
    fn group_index(
        &self,
        tree: &Tree,
        visibility: &Visibility,
        authority: &[AclId],
        namespace: &str,
    ) -> Arc<tokio::sync::Mutex<ServiceIndex<B>>> {
        let mut groups = self.0.groups.lock();
        let now = Instant::now();
        let in_namespace = |group: &ClientGroup<B>| *group.namespace == *namespace;

        let existing =
            groups.iter_mut().find(|group| in_namespace(group) && group.visibility == *visibility);
        if let Some(group) = existing {
            group.last_used = now;
            return group.index.clone();
        }

        let total_entries: usize = groups.iter().map(|group| group.size.load(Relaxed)).sum();
        let has_capacity = total_entries < CLIENT_GROUPS_ENTRIES_MAX
            || groups.iter().filter(|group| in_namespace(group)).count() < CLIENT_GROUPS_MIN;

        // Evict the newest group, not the oldest. With LRU, clients that poll in turn would rebuild
        // their index on every request.
        if !has_capacity {
            if let Some(position) = groups.iter().rposition(in_namespace) {
                groups.remove(position);
            }
        } else if groups.len() >= CLIENT_GROUPS_TOTAL_MAX {
            groups.pop();
        }

        let mut index = ServiceIndex::new(tree, namespace, authority);
        index.memory = self.0.memory.clone();
        let size = index.size.clone();
        let shared = Arc::new(tokio::sync::Mutex::new(index));
        let namespace = Arc::from(namespace);
        let visibility = visibility.clone();
        groups.push(ClientGroup {
            namespace,
            visibility,
            last_used: now,
            size,
            index: shared.clone(),
        });
        shared
    }
}

/// Keeps the index behind `guard` from being evicted, and so keeps its instances counted, until the
/// result is dropped. It does not keep the index locked.
pub(crate) fn retain_index<B: Projection>(guard: &IndexGuard<B>) -> impl Send + Sync + use<B> {
    OwnedMutexGuard::mutex(guard).clone()
}

#[cfg(test)]
mod tests {
    use roost_cluster::node::testing;
    use roost_core::access::{GRANTS, LOGINS, USER_SCHEME, USERS};
    use roost_core::types::SessionId;

    use super::*;
    use crate::services::Registered;

    #[derive(Default)]
    struct Ports;

    impl Projection for Ports {
        type Instance = u16;
        type Answer = ();

        fn instance(_: &str, registered: &Registered<'_>) -> u16 {
            registered.instance.port
        }

        fn heap_bytes(_: &u16) -> usize {
            INSTANCE_BYTES
        }
    }

    const INSTANCE_BYTES: usize = 100_000;

    #[tokio::test]
    async fn protocols_evict_each_others_copies_and_only_large_lookups_fail() {
        let mut tree = Tree::new().with_all_features();
        for (service, count) in [("large", 600), ("huge", 1_100), ("small", 3)] {
            for port in 1..=count {
                let path = format!("/services/{service}/providers/{port}");
                let data = format!(r#"{{"host":"10.0.0.7","port":{port}}}"#);
                testing::put(&mut tree, SessionId::NONE, &path, &data);
            }
        }
        let node = Node::with_commit_time(tree, None, Arc::new(Duration::default)).await;
        let memory = ReadMemory::new(1_000 * INSTANCE_BYTES);
        let [first, second] =
            [(); 2].map(|()| Catalogue::<Ports>::with_memory(node.clone(), memory.clone()));
        let is_rejected = |err: Option<ServiceError>| err.is_some_and(|err| err.is_temporary());

        // A copy that a client holds stays counted, and leaves no room for another one.
        let held = first.service(&[], "", "large").await.unwrap();
        assert!(is_rejected(second.service(&[], "", "large").await.err()));
        assert!(second.service(&[], "", "small").await.unwrap().is_some());

        drop(held);
        assert!(second.service(&[], "", "large").await.unwrap().is_some());
        assert!(!first.is_used());

        // What cannot fit evicts nothing.
        assert!(is_rejected(first.service(&[], "", "huge").await.err()));
        assert!(is_rejected(first.all(&[], "").await.err()));
        assert!((600 * INSTANCE_BYTES..memory.bytes_max()).contains(&memory.used_bytes()));

        assert_eq!(first.all_for_writes(&[], "").await.instances("huge").count(), 1_100);
        node.stop().await;
    }

    #[tokio::test]
    async fn subscribed_and_most_recent_groups_are_kept_and_idle_ones_are_evicted() {
        let catalogue = Catalogue::<Ports>::new(Node::lone().await);
        let tree = catalogue.0.node.local();
        let use_group = |namespace| {
            catalogue.group_index(&tree, &tree.visibility(&[], namespace), &[], namespace)
        };

        let _subscribed = Arc::downgrade(&use_group("followed"));
        use_group("idle");
        tokio::time::pause();
        tokio::time::advance(IDLE_MAX).await;
        use_group("latest");

        catalogue.refresh().await;
        let name = |group: &ClientGroup<Ports>| group.namespace.to_string();
        let kept: Vec<String> = catalogue.0.groups.lock().iter().map(name).collect();
        assert_eq!(kept, ["followed", "latest"]);
        catalogue.0.node.stop().await;
    }

    #[tokio::test]
    async fn users_with_the_same_view_share_a_group_and_eviction_starts_only_at_capacity() {
        let mut tree = Tree::new();
        let mut put = |path: &str, data: &str| testing::put(&mut tree, SessionId::NONE, path, data);
        let names: Vec<String> =
            (0..2 * CLIENT_GROUPS_MIN).map(|number| format!("u{number}")).collect();
        for (number, name) in names.iter().enumerate() {
            let service = if number < CLIENT_GROUPS_MIN { "web" } else { name.as_str() };
            let to = format!(r#""pattern":"/services/{service}/**","to":["user:{name}"]"#);
            put(&format!("{USERS}/{name}"), "{}");
            put(&format!("{GRANTS}/{name}"), &format!(r#"{{"may":"read",{to}}}"#));
        }
        put(LOGINS, r#"{"required":true}"#);

        let node = Node::lone().await;
        // At capacity there is one group too many, so the last two evict each other.
        for (size, replaced) in [(0, 0), (CLIENT_GROUPS_ENTRIES_MAX, 2)] {
            let catalogue = Catalogue::<Ports>::new(node.clone());
            let index = |name: &String| {
                let authority = [AclId { scheme: USER_SCHEME.to_owned(), id: name.clone() }];
                let index =
                    catalogue.group_index(&tree, &tree.visibility(&authority, ""), &authority, "");
                catalogue.0.groups.lock()[0].size.store(size, Relaxed);
                index
            };

            let first: Vec<_> = names.iter().map(index).collect();
            assert!(first[..CLIENT_GROUPS_MIN].iter().all(|group| Arc::ptr_eq(group, &first[0])));
            let is_kept =
                first.iter().zip(&names).map(|(group, name)| Arc::ptr_eq(group, &index(name)));
            assert_eq!(is_kept.filter(|is_kept| *is_kept).count(), names.len() - replaced);
        }
        node.stop().await;
    }
}
