//! Removes the lists of copies that have been empty for a long time, and that nobody watches.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use roost_cluster::blocking;
use roost_core::sites;
use roost_core::types::{ImportChange, ZnodePath};

use super::Importing;

const SCAN_INTERVAL: Duration = Duration::from_secs(600);

/// Scans for abandoned lists until the task is cancelled.
pub(super) async fn run(leader: Importing) {
    let node = &leader.node;
    let mut previous = BTreeSet::new();

    loop {
        sleep(SCAN_INTERVAL).await;
        let names: Vec<String> = sites::links(&node.local()).map(|it| it.address.name).collect();
        let mut current = BTreeSet::new();

        for site in names {
            let unwatched = unwatched_lists(&leader, site.clone()).await;

            // A single scan could miss a subscriber that is just reconnecting.
            let confirmed = unwatched.iter().filter(|list| previous.contains(*list));
            let changes = confirmed.map(|list| ImportChange::Remove { path: list.clone() });
            if let Err(error) = leader.import(&site, changes.collect()).await {
                tracing::debug!(site, %error, "cannot remove the empty lists of the site");
            }
            current.extend(unwatched);
        }

        previous = current;
    }
}

/// Returns the abandoned lists from `site` for which every member reports no subscriber.
async fn unwatched_lists(leader: &Importing, site: String) -> Vec<ZnodePath> {
    let node = &leader.node;
    let tree = node.local();
    let cluster_ms = node.cluster_ms();
    let abandoned = blocking::run(move || sites::abandoned_copy_lists(&tree, &site, cluster_ms));

    let mut unwatched = Vec::new();
    for list in abandoned.await.unwrap_or_default() {
        let subscribers = node.watching().child_subscribers(&list).await;
        if subscribers.all.is_empty() && subscribers.unknown.is_empty() {
            unwatched.push(list);
        }
    }
    unwatched
}
