//! Counts the consumers that have not been notified yet that an imported instance is gone.
//!
//! An instance that is drained in its own site leaves the export. The count travels back with the
//! next export request, so that the drain can wait for this site's consumers too. It is kept per
//! list, so that a consumer that is stuck delays only the drains of its own service.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use roost_cluster::node::Node;
use roost_core::sites;
use roost_core::types::{EventKind, ZnodePath, Zxid, imported_from};

use super::Importing;

/// The pause before each count. Most consumers are notified within it.
const COUNT_PAUSE: Duration = Duration::from_millis(50);

/// How often the consumers are counted again while some have not been notified.
const COUNT_INTERVAL: Duration = Duration::from_millis(200);

/// The number of lists whose subscribers are queried concurrently.
const CONCURRENT_QUERIES: usize = 16;

/// The maximum size of a report, which is part of a URL. While more lists than fit have lagging
/// consumers, the previous report is repeated, so all later drains wait.
const REPORT_BYTES_MAX: usize = 2_000;

/// Tracks the removals of one site's instances.
#[derive(Default)]
pub(super) struct Removals {
    /// The exporter's zxid up to which the copies are complete, and the local zxid at that time.
    imported: watch::Sender<(u64, Zxid)>,
    report: Mutex<RemovalReport>,
}

#[derive(Clone, Default)]
struct RemovalReport {
    /// The exporter's zxid up to which the report covers all removals.
    counted: u64,
    /// The number of lagging consumers by the exporter's list, as JSON. `None` if there are none.
    behind: Option<String>,
}

impl Removals {
    /// Records that the exporter's changes up to `since` were applied by the local zxid `zxid`.
    pub(super) fn record_import(&self, since: u64, zxid: Zxid) {
        self.imported.send_replace((since, zxid));
    }

    /// Returns the current report as parameters of an export request.
    pub(super) fn parameters(&self) -> Vec<(&'static str, String)> {
        let RemovalReport { counted, behind } = self.report.lock().clone();
        let mut parameters = vec![("counted", counted.to_string())];
        parameters.extend(behind.map(|behind| ("behind", behind)));
        parameters
    }

    /// Keeps the report for `site` up to date. Never returns while `leader` exists.
    pub(super) async fn count(&self, leader: &Importing, site: &str) {
        let node = &leader.node;
        let mut imported = self.imported.subscribe();
        let mut planned = leader.planned.subscribe();
        let mut examined = node.local().zxid();
        let mut pending = BTreeMap::new();

        loop {
            // A failover instance is only removed by the plan that follows the removal of its copy.
            let (counted, imported_at) = *imported.borrow_and_update();
            if planned.wait_for(|planned| *planned >= imported_at).await.is_err() {
                return;
            }
            sleep(COUNT_PAUSE).await;

            let zxid = node.local().zxid();
            pending.extend(lists_with_removals(node, site, examined, zxid));
            examined = zxid;

            let lagging = count_lagging(node, &mut pending).await;
            let behind = serde_json::to_string(&lagging).expect("texts and numbers always encode");
            if behind.len() <= REPORT_BYTES_MAX {
                let behind = Some(behind).filter(|_| !lagging.is_empty());
                *self.report.lock() = RemovalReport { counted, behind };
            }

            let wait = if pending.is_empty() { Duration::MAX } else { COUNT_INTERVAL };
            drop(timeout(wait, imported.changed()).await);
        }
    }
}

/// Returns the lists that have lost a copy or a failover instance from `site` after the zxid
/// `after` and up to `upto`, each with the zxid of its last such removal.
fn lists_with_removals(
    node: &Node,
    site: &str,
    after: Zxid,
    upto: Zxid,
) -> BTreeMap<ZnodePath, Zxid> {
    let tree = node.local();
    let (_, changes) = node.watching().retained_changes(after, upto);

    let mut lists = BTreeMap::new();
    for change in &changes {
        for event in change.events() {
            if event.kind == EventKind::Deleted
                && imported_from(&event.acl) == Some(site)
                && let Some(list) = event.path.parent()
                && tree.layouts().list_at(list.as_str()).is_some()
            {
                lists.insert(list, change.zxid());
            }
        }
    }
    lists
}

/// Counts the consumers that have not reached the zxid of their `pending` list, by the path that
/// the list has in the exporting site. Removes the lists that have no such consumers.
async fn count_lagging(
    node: &Node,
    pending: &mut BTreeMap<ZnodePath, Zxid>,
) -> BTreeMap<String, u64> {
    let lists: Vec<(ZnodePath, Zxid)> = std::mem::take(pending).into_iter().collect();
    let mut counts = BTreeMap::new();

    // Which nodes are waiting for their subscribers to reconnect does not depend on the list.
    let Some((first, _)) = lists.first() else { return counts };
    let reconnecting = node.watching().unconnected(first.as_str()).await.reconnecting.len();

    for chunk in lists.chunks(CONCURRENT_QUERIES) {
        let mut queries = Vec::new();
        for (list, _) in chunk {
            queries.push(node.watching().child_subscribers(list));
        }

        for (subscribers, (list, zxid)) in join_all(queries).await.iter().zip(chunk) {
            // A node that does not respond may have consumers, so it counts as one.
            let behind = subscribers.all.iter().filter(|subscriber| subscriber.upto < *zxid);
            let lagging = behind.count() + subscribers.unknown.len() + reconnecting;
            if lagging == 0 {
                continue;
            }

            // A failover instance is in the list that has the same path as in its own site.
            let original = sites::original_path(list.as_str()).unwrap_or_else(|| list.clone());
            *counts.entry(original.to_string()).or_default() += lagging as u64;
            pending.insert(list.clone(), *zxid);
        }
    }
    counts
}
