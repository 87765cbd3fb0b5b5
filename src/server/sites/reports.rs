//! Reports how many consumers have been notified of an evacuation.
//!
//! An evacuation that was started in this site stores the report next to its record. If another
//! site has announced it, the report travels back with the next export request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use roost_cluster::blocking;
use roost_core::api::{EmptiedFilters, EvacuationReport, StayingService};
use roost_core::limits::{EMPTIED_SERVICES_MAX, STAYING_SERVICES_MAX};
use roost_core::overrides;
use roost_core::sites::{self, FailoverPlanner};
use roost_core::tree::Tree;
use roost_core::types::{Op, ZnodePath};
use roost_net::threads::boxed;

use super::Importing;

/// How often the consumers are counted again while some have not been notified.
const COUNT_INTERVAL: Duration = Duration::from_millis(250);

/// The longest pause between two counts, for consumers that never catch up.
const COUNT_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The number of lists whose subscribers are queried concurrently.
const CONCURRENT_QUERIES: usize = 16;

/// The reports for the sites that have announced an evacuation, each with the evacuation's ID.
#[derive(Clone, Default)]
pub(super) struct SharedReports(Arc<Mutex<BTreeMap<String, (u64, EvacuationReport)>>>);

impl SharedReports {
    pub(super) fn get(&self, site: &str) -> Option<(u64, EvacuationReport)> {
        self.0.lock().get(site).cloned()
    }
}

/// Identifies one evacuation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct EvacuationId {
    site: String,
    id: u64,
    /// Whether the evacuated site has announced it, as opposed to an operator of this site.
    is_announced: bool,
}

/// Runs one counting task per evacuation.
pub(super) struct Reporter {
    leader: Importing,
    reports: SharedReports,
    tasks: BTreeMap<EvacuationId, AbortOnDropHandle<()>>,
}

impl Reporter {
    pub(super) fn new(leader: Importing, reports: SharedReports) -> Reporter {
        Reporter { leader, reports, tasks: BTreeMap::new() }
    }

    /// Starts to report on the evacuations that are new in `tree`, and forgets those that have
    /// ended. The plan for `tree` must have been applied.
    pub(super) fn update(&mut self, tree: &Tree, planner: &FailoverPlanner) {
        let own_name = sites::own_name(tree).unwrap_or_default();
        let mut current = Vec::new();
        let mut names = vec![own_name.to_owned()];

        for link in sites::links(tree) {
            let site = link.address.name;
            if let Some(id) = link.evacuation {
                current.push(EvacuationId { site: site.clone(), id, is_announced: true });
            }
            names.push(site);
        }
        for site in names {
            if let Some((id, _)) = sites::evacuation(tree, &site) {
                current.push(EvacuationId { site, id, is_announced: false });
            }
        }

        self.tasks.retain(|evacuation, _| current.contains(evacuation));
        self.reports.0.lock().retain(|site, _| current.iter().any(|it| it.site == *site));

        for evacuation in current {
            if self.tasks.contains_key(&evacuation) {
                continue;
            }

            let is_own = evacuation.site == own_name;
            let lists = if is_own {
                // Every service also has an empty Curator list, which has the same subscribers.
                let tree = self.leader.node.local();
                let entries =
                    |list: &ZnodePath| tree.services().list(list.as_str()).map(|it| it.entries);
                tree.withdrawn_lists().filter(|list| entries(list) > Some(0)).collect()
            } else {
                planner.vacated_lists(&evacuation.site)
            };
            let count = ConsumerCount {
                leader: self.leader.clone(),
                reports: self.reports.clone(),
                own_name: own_name.to_owned(),
                lists,
                staying: planner.staying(&evacuation.site),
                emptied: planner.emptied(&evacuation.site),
                evacuation: evacuation.clone(),
            };
            self.tasks.insert(evacuation, AbortOnDropHandle::new(tokio::spawn(boxed(count.run()))));
        }
    }
}

/// The task that reports on one evacuation.
struct ConsumerCount {
    leader: Importing,
    reports: SharedReports,
    own_name: String,
    evacuation: EvacuationId,
    /// The lists that the evacuation has changed.
    lists: Vec<ZnodePath>,
    staying: Vec<StayingService>,
    emptied: Vec<EmptiedFilters>,
}

impl ConsumerCount {
    /// Reports until every consumer has been notified.
    async fn run(self) {
        let node = &self.leader.node;

        if self.evacuation.site == self.own_name {
            self.wait_for_dubbo_rules().await;
        }

        // Later changes to the lists are not part of the evacuation.
        let tree = node.local();
        let revision = |list: &ZnodePath| tree.services().list(list.as_str()).map(|it| it.revision);
        let lists: Vec<_> = self.lists.iter().map(|list| (list.clone(), revision(list))).collect();
        drop(tree);

        let mut pause = COUNT_INTERVAL;
        loop {
            let mut report = EvacuationReport {
                site: self.own_name.clone(),
                staying: self.staying.iter().take(STAYING_SERVICES_MAX).cloned().collect(),
                staying_count: self.staying.len() as u64,
                emptied: self.emptied.iter().take(EMPTIED_SERVICES_MAX).cloned().collect(),
                emptied_count: self.emptied.len() as u64,
                ..EvacuationReport::default()
            };

            for chunk in lists.chunks(CONCURRENT_QUERIES) {
                let mut queries = Vec::new();
                for (list, _) in chunk {
                    queries.push(node.watching().child_subscribers(list));
                }

                for (subscribers, (_, revision)) in join_all(queries).await.iter().zip(chunk) {
                    let all = &subscribers.all;
                    let lagging = all.iter().filter(|it| Some(it.upto) < *revision).count();
                    report.lagging += lagging as u64;
                    report.notified += (all.len() - lagging) as u64;
                }
            }

            if self.publish(&report).await && report.lagging == 0 {
                return;
            }
            sleep(pause).await;
            pause = (pause * 2).min(COUNT_INTERVAL_MAX);
        }
    }

    /// Waits until the override task has written the rules from which Dubbo consumers learn about
    /// the evacuation.
    async fn wait_for_dubbo_rules(&self) {
        loop {
            let tree = self.leader.node.local();
            let planning = blocking::run(move || {
                overrides::plan(&tree).is_empty() && overrides::plan_config_center(&tree).is_empty()
            });
            if planning.await.unwrap_or(true) {
                return;
            }
            sleep(COUNT_INTERVAL).await;
        }
    }

    /// Makes `report` available to the operator. Returns whether that has succeeded.
    async fn publish(&self, report: &EvacuationReport) -> bool {
        let EvacuationId { site, id, is_announced } = &self.evacuation;
        if *is_announced {
            self.reports.0.lock().insert(site.clone(), (*id, report.clone()));
            return true;
        }

        let ops = sites::report_ops(&self.leader.node.local(), site, *id, report);
        ops.is_empty() || self.leader.submit(Op::Multi(ops)).await.is_ok()
    }
}
