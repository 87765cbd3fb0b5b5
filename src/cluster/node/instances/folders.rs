//! The leader's task that removes abandoned services and namespaces.
//!
//! The tree knows which folders are empty, and since when (`src/core/tree/discovery/folders.rs`).
//! Only the nodes know who subscribes to them, so the leader asks every member before it proposes a
//! removal.

use std::collections::BTreeSet;
use std::time::Duration;

use roost_core::limits::{FOLDER_TXNS_PER_SCAN_MAX, FOLDERS_PER_TXN_MAX};
use roost_core::types::{Feature, NodeId, Op, ZnodePath};

use crate::blocking;
use crate::node::writing::propose::{Concern, Proposer, confirmed_term};
use crate::node::{Node, NodeInstances};
use crate::peer::CallKind;

/// How often the task checks whether a scan is due.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time between two scans on the cluster clock, in ms, unless the retention time is shorter.
const SCAN_INTERVAL_MS: u64 = 60_000;
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

impl Node {
    /// Whenever this node is the leader, removes the services and namespaces that roost created and
    /// that have been empty for `retention_ms`, where the mode or a policy asks for it. Never
    /// returns.
    pub async fn remove_abandoned_folders(self, retention_ms: u64) {
        let mut next_scan_ms = 0;
        let mut candidates = BTreeSet::new();

        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if confirmed_term(&self).is_none() || !self.local().has(Feature::RemovableFolders) {
                candidates.clear();
                continue;
            }

            let cluster_ms = self.cluster_ms();
            if cluster_ms >= next_scan_ms
                && let Some(proposer) = Proposer::new(&self, Concern::Folders)
            {
                next_scan_ms = cluster_ms + SCAN_INTERVAL_MS.min(retention_ms);
                candidates = scan(&self, &proposer, &candidates, retention_ms).await;
            }
        }
    }
}

/// Returns the folders that are abandoned now, and proposes to remove those that were already among
/// the `previous` ones. A single scan could miss a subscriber that is just reconnecting.
async fn scan(
    node: &Node,
    proposer: &Proposer<'_>,
    previous: &BTreeSet<ZnodePath>,
    retention_ms: u64,
) -> BTreeSet<ZnodePath> {
    let tree = node.local();
    let selected_at = tree.zxid();
    let cluster_ms = node.cluster_ms();
    let selecting = blocking::run(move || {
        let mut empty = tree.empty_folders_except_chroots();
        empty.retain(|folder| tree.removes_when_abandoned(&folder.root));
        empty
    });
    let mut empty = selecting.await.unwrap_or_default();

    empty.retain(|folder| {
        folder.since_ms.is_some_and(|since_ms| since_ms.saturating_add(retention_ms) <= cluster_ms)
    });
    let roots: Vec<ZnodePath> = empty.into_iter().map(|folder| folder.root).collect();
    let abandoned = node.instances().unwatched_folders(&roots).await.unwrap_or_else(|member| {
        tracing::debug!(member, "keeping all empty services, because a member does not respond");
        Vec::new()
    });

    let confirmed: Vec<ZnodePath> =
        abandoned.iter().filter(|root| previous.contains(*root)).cloned().collect();
    for roots in confirmed.chunks(FOLDERS_PER_TXN_MAX).take(FOLDER_TXNS_PER_SCAN_MAX) {
        tracing::info!(count = roots.len(), first = %roots[0], "removing abandoned services and namespaces");
        proposer.propose(Op::RemoveFolders { roots: roots.to_vec(), selected_at });
    }
    abandoned.into_iter().collect()
}

impl NodeInstances<'_> {
    /// Returns those of the services and namespaces at `roots` that have no subscriber on any
    /// member. Fails with the id of a member that does not respond. Needs
    /// [`Feature::RemovableFolders`].
    pub async fn unwatched_folders(self, roots: &[ZnodePath]) -> Result<Vec<ZnodePath>, NodeId> {
        let mut unwatched = Vec::new();

        for chunk in roots.chunks(FOLDERS_PER_TXN_MAX) {
            let local = Some(self.locally_watched_folders(chunk));
            let query =
                self.node.query_members(CallKind::WatchedFolders, &chunk, QUERY_TIMEOUT, local);

            let mut watched: BTreeSet<ZnodePath> = BTreeSet::new();
            for (member, response) in query.await {
                watched.extend(response.ok_or(member)?);
            }
            unwatched.extend(chunk.iter().filter(|root| !watched.contains(*root)).cloned());
        }
        Ok(unwatched)
    }

    /// Returns those of the services and namespaces at `roots` that have a subscriber on this node.
    pub(crate) fn locally_watched_folders(self, roots: &[ZnodePath]) -> Vec<ZnodePath> {
        self.node.inner.applier.subscribers.watched_folders(&self.node.local(), roots)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::sleep;

    use roost_core::tree::Tree;
    use roost_core::types::SessionId;
    use roost_core::watch::{Filter, ServiceName, WatchKind, WatchMode, Watched};

    use super::*;
    use crate::node::Inbox;
    use crate::node::testing::path;

    const RETENTION: Duration = Duration::from_secs(5);

    #[tokio::test(start_paused = true)]
    async fn only_old_folders_of_roost_without_subscribers_are_removed() {
        let node = Node::with_commit_time(Tree::new(), None, Arc::new(Default::default)).await;
        node.spawn(node.clone().remove_abandoned_folders(RETENTION.as_millis() as u64));
        let list = |service: &str| path(&format!("/services/{service}/providers"));
        let services = || -> Vec<String> {
            let tree = node.local();
            let services = tree.get("/services").unwrap().children();
            services.map(|service| service.name().to_owned()).collect()
        };

        let lists = ["abandoned", "streamed", "subscribed", "watched"].map(list);
        let ops = node.local().create_missing_list_ops(&lists);
        node.submit_ok(SessionId::NONE, Op::Multi(ops)).await;
        let ops = node.local().create_missing_ops([&list("user")]);
        node.submit_ok(SessionId::NONE, Op::Multi(ops)).await;

        let watched = vec![
            Watched::Services("".into()),
            Watched::Service(ServiceName::new("", "subscribed")),
            Watched::from(Filter { path: list("streamed"), kind: WatchKind::Children }),
        ];
        let subscription = node.subscribe(watched, None, 0).unwrap();
        let channel = node.open_channel(Vec::new()).unwrap();
        channel.poll(&mut Inbox::default(), false, |_, _, mut watches| {
            (watches.add(&list("watched"), WatchMode::Child).is_ok(), false)
        });

        sleep(RETENTION).await;
        assert_eq!(services().len(), 5);
        sleep(3 * RETENTION).await;
        assert_eq!(services(), ["streamed", "subscribed", "user", "watched"]);

        drop((subscription, channel));
        sleep(3 * RETENTION).await;
        assert_eq!(services(), ["user"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_namespace_stays_while_it_could_be_the_chroot_of_a_zookeeper_client() {
        let node = Node::with_commit_time(Tree::new(), None, Arc::new(Default::default)).await;
        node.spawn(node.clone().remove_abandoned_folders(RETENTION.as_millis() as u64));
        let exists = |folder: &str| node.local().get(folder).is_some();

        let channel = node.open_channel(Vec::new()).unwrap();
        let owner = Some(channel.owner());
        let open = Op::OpenSession { timeout_ms: 600_000, password: [7; 16], owner };
        node.submit_ok(SessionId::NONE, open).await;
        let ops = node.local().create_missing_list_ops([&path("/ns/red/services/web/providers")]);
        node.submit_ok(SessionId::NONE, Op::Multi(ops)).await;

        sleep(8 * RETENTION).await;
        assert!(exists("/ns/red") && !exists("/ns/red/services/web"));

        let session = node.local().sessions().next().unwrap().0;
        node.submit_ok(SessionId::NONE, Op::CloseSession { session, unless_moved_from: None })
            .await;
        sleep(4 * RETENTION).await;
        assert!(!exists("/ns/red"));
    }
}
