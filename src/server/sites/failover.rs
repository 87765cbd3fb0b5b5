//! Writes the failover instances that the planner asks for, and finishes unlinking.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use roost_cluster::blocking;
use roost_core::api::LinkState;
use roost_core::sites::{self, FailoverPlanner, SiteChange};
use roost_core::tree::Tree;
use roost_core::types::{Error, Op};

use super::Importing;
use super::reports::{Reporter, SharedReports};

/// The minimum pause between two plans. Changes that arrive in the meantime are planned together.
const PLAN_PAUSE: Duration = Duration::from_millis(10);

/// The maximum pause after a slow plan.
const PLAN_PAUSE_MAX: Duration = Duration::from_millis(500);

/// How often the planner's timers are checked while the tree does not change.
const TIMER_INTERVAL: Duration = Duration::from_millis(500);

/// Keeps the failover instances up to date until the task is cancelled.
pub(super) async fn run(leader: Importing, reports: SharedReports) {
    let node = &leader.node;
    let mut planner = FailoverPlanner::default();
    let mut reporter = Reporter::new(leader.clone(), reports);
    let mut zxids = node.watching().zxids();

    loop {
        let tree = node.local();
        let now_ms = node.cluster_ms();
        let started = Instant::now();

        let planned_tree = tree.clone();
        let planning = blocking::run(move || {
            let changes = planner.plan(&planned_tree, now_ms);
            (planner, changes)
        });
        let Ok((returned, changes)) = planning.await else { return };
        planner = returned;
        let took = started.elapsed();

        // The remaining steps need the plan for `tree` to be in effect.
        let mut written = write(&leader, changes).await;
        if written.is_ok() {
            written = finish_unlinking(&leader, &tree).await;
        }
        match written {
            Ok(()) => {
                leader.planned.send_replace(tree.zxid());
                reporter.update(&tree, &planner);
            }
            Err(error) => {
                tracing::debug!(%error, "cannot write failover instances, planning again");
                planner.invalidate();
            }
        }
        drop(tree);

        // Pausing for as long as the plan took limits planning to half a core.
        sleep(took.clamp(PLAN_PAUSE, PLAN_PAUSE_MAX)).await;
        if let Ok(None) = timeout(TIMER_INTERVAL, zxids.next()).await {
            return;
        }
    }
}

/// Applies `changes` in order.
async fn write(leader: &Importing, changes: Vec<SiteChange>) -> Result<(), Error> {
    let mut changes = changes.into_iter().peekable();

    while let Some(SiteChange { site, change }) = changes.next() {
        let mut batch = vec![change];
        while let Some(next) = changes.next_if(|next| next.site == site) {
            batch.push(next.change);
        }
        leader.import(&site, batch).await?;
    }

    Ok(())
}

/// Deletes the copies and then the record of each link that `tree` shows as unlinking. The tree
/// accepts no more imports from such a site, so `tree` contains all of its copies.
async fn finish_unlinking(leader: &Importing, tree: &Tree) -> Result<(), Error> {
    let unlinking = sites::links(tree).filter(|link| link.state == LinkState::Unlinking);
    let unlinking: Vec<String> = unlinking.map(|link| link.address.name).collect();

    for site in unlinking {
        let changes = blocking::in_place(|| sites::remove_all_copies(tree, &site));
        leader.import(&site, changes).await?;

        // The version protects a link that has been made again in the meantime.
        let Ok(path) = sites::link_path(&site) else { continue };
        let version = tree.get(path.as_str()).map(|record| record.stat().version);
        leader.submit_planned(tree.zxid(), Op::Delete { path, version }).await?;
        tracing::info!(site, "the site is unlinked");
    }

    Ok(())
}
