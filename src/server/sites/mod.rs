//! The leader's work for linked sites. [`roost_core::sites`] makes the decisions, and this module
//! does the I/O.
//!
//! | file | task |
//! |---|---|
//! | `puller` | one task per link, which pulls the other site's instances and writes the copies |
//! | `upkeep` | tests and stores the addresses and the authority that the other site announces |
//! | `dialer` | opens connections to other sites |
//! | `failover` | one task that writes the failover instances and finishes unlinking |
//! | `empty_lists` | one task that removes the lists of copies that have long been empty |
//! | `confirmations` | carries the age of the copies over to the next leader |
//! | `removals` | counts the consumers that have yet to learn that an imported instance is gone |
//! | `reports` | counts the consumers that were notified of an evacuation |
//!
//! This file starts and stops those tasks, and records the state of each link. Every import carries
//! the leader's term, so the writes of a deposed leader have no effect. A cluster without links
//! runs none of the tasks.

mod confirmations;
mod dialer;
mod empty_lists;
mod failover;
mod puller;
mod removals;
mod reports;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use roost_cluster::blocking::work_on;
use roost_cluster::node::{Node, SiteContact};
use roost_core::api::LinkState;
use roost_core::identity::superuser;
use roost_core::limits::SITE_SILENCE_MS_MAX;
use roost_core::sites::{self, SiteLink};
use roost_core::tree::{Guard, Tree};
use roost_core::types::{Error, ImportChange, Op, SessionId, Txn, Zxid};
use roost_net::threads::boxed;

use confirmations::Confirmations;
pub(super) use dialer::Dialer;
use puller::{PullStatus, Puller};
use removals::Removals;
use reports::SharedReports;

/// How often a node checks whether it has to start importing.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// How often the leader checks the state of its links.
const LINK_INTERVAL: Duration = Duration::from_millis(100);

/// Imports from the linked sites whenever this node is the leader.
pub(super) async fn run(node: Node, dialer: Dialer) {
    let mut confirmations = None;

    loop {
        let is_linked = sites::links(&node.local()).next().is_some();
        if is_linked {
            let last_write_ms = node.local().wall_ms();
            let known = confirmations.get_or_insert_with(|| Confirmations::new(last_write_ms));

            if let Some(term) = node.instances().importing_term() {
                let planned = watch::Sender::default();
                let leader =
                    Importing { node: node.clone(), dialer: dialer.clone(), term, planned };
                leader.supervise(known).await;
                node.instances().set_site_contacts(BTreeMap::new());
            } else {
                let asked_at_ms = node.wall_ms();
                let contacts = node.instances().site_contacts().await;
                known.record(&contacts, asked_at_ms);
            }
        }

        sleep(IDLE_INTERVAL).await;
    }
}

/// The leader during one term.
#[derive(Clone)]
struct Importing {
    node: Node,
    dialer: Dialer,
    term: u64,
    /// The zxid of the latest state for which the failover instances have been written.
    planned: watch::Sender<Zxid>,
}

/// A running puller. Dropping it stops the task.
struct RunningLink {
    /// The zxid at which the link's credentials were stored. Linking again restarts the puller.
    linked_at: Option<Zxid>,
    status: Arc<Mutex<PullStatus>>,
    _task: AbortOnDropHandle<()>,
}

impl Importing {
    /// Runs the tasks for all links until the term ends or no link is left.
    async fn supervise(self, confirmations: &mut Confirmations) {
        let reports = SharedReports::default();
        let failover = failover::run(self.clone(), reports.clone());
        let _failover = AbortOnDropHandle::new(tokio::spawn(boxed(failover)));
        let empty_lists = empty_lists::run(self.clone());
        let _empty_lists = AbortOnDropHandle::new(tokio::spawn(boxed(empty_lists)));
        let mut running: BTreeMap<String, RunningLink> = BTreeMap::new();

        while self.node.instances().importing_term() == Some(self.term) {
            let tree = self.node.local();
            let mut links: Vec<SiteLink> = sites::links(&tree).collect();
            if links.is_empty() {
                return;
            }

            links.retain(|link| link.state != LinkState::Unlinking);
            running.retain(|site, running| {
                links.iter().any(|link| link.address.name == *site)
                    && running.linked_at == linked_at(&tree, site)
            });

            let mut contacts = BTreeMap::new();
            let mut ops = Vec::new();
            for link in links {
                let site = link.address.name.clone();
                let running = running.entry(site.clone()).or_insert_with(|| {
                    let confirmed_at_ms = confirmations.confirmed_at_ms(&site);
                    self.start_puller(&tree, &link, confirmed_at_ms, &reports)
                });

                let status = running.status.lock().clone();
                let contact = SiteContact { age_ms: status.age_ms(), error: status.error.clone() };
                contacts.insert(site, contact);
                ops.extend(self.state_change_ops(&tree, &link, &status));
            }
            confirmations.record(&contacts, self.node.wall_ms());
            self.node.instances().set_site_contacts(contacts);

            // If this write fails, the next round repeats it.
            let planned_at = tree.zxid();
            drop(tree);
            if !ops.is_empty() {
                drop(self.submit_planned(planned_at, Op::Multi(ops)).await);
            }
            sleep(LINK_INTERVAL).await;
        }
    }

    fn start_puller(
        &self,
        tree: &Tree,
        link: &SiteLink,
        confirmed_at_ms: u64,
        reports: &SharedReports,
    ) -> RunningLink {
        // Until the site responds, its copies are as old as the last leader left them.
        let contact_ms = match link.state {
            LinkState::Linked => Some(confirmed_at_ms),
            _ => link.last_contact_ms,
        };
        let age_ms = contact_ms.map(|contact_ms| self.node.wall_ms().saturating_sub(contact_ms));
        let status = Arc::new(Mutex::new(PullStatus::new(age_ms, link.evacuation)));

        let site = &link.address.name;
        let puller = Puller {
            leader: self.clone(),
            link: link.clone(),
            announced: watch::Sender::default(),
            status: status.clone(),
            reports: reports.clone(),
            removals: Removals::default(),
        };

        let task = AbortOnDropHandle::new(tokio::spawn(boxed(puller.run())));
        RunningLink { linked_at: linked_at(tree, site), status, _task: task }
    }

    /// Returns the ops that bring the record of `link` in line with its puller's `status`. There
    /// are none while nothing changes.
    fn state_change_ops(&self, tree: &Tree, link: &SiteLink, status: &PullStatus) -> Vec<Op> {
        let site = &link.address.name;
        let is_silent = status.silence_ms() > SITE_SILENCE_MS_MAX;
        let state = match link.state {
            LinkState::Linked if is_silent => LinkState::Unreachable,
            _ if status.is_current && !is_silent => LinkState::Linked,
            state => state,
        };

        let mut updated = SiteLink { state, evacuation: status.evacuation, ..link.clone() };
        if state != link.state {
            updated.since_cluster_ms = self.node.cluster_ms();
            if state == LinkState::Linked {
                updated.last_contact_ms = None;
                tracing::info!(site, "the site is linked");
            } else {
                let age_ms = status.age_ms().unwrap_or(0);
                updated.last_contact_ms = Some(self.node.wall_ms().saturating_sub(age_ms));
                tracing::warn!(site, error = status.error, "the site is unreachable");
            }
        }

        match sites::link_path(site) {
            Ok(path) if updated != *link => sites::put_record_ops(tree, &path, &updated),
            _ => Vec::new(),
        }
    }

    /// Applies `changes` in the name of `site`, and waits until this node has applied them.
    ///
    /// They are written in small transactions, one at a time, so that the requests of local clients
    /// never wait behind a large import.
    async fn import(&self, site: &str, changes: Vec<ImportChange>) -> Result<(), Error> {
        let transactions =
            work_on(changes.len(), || sites::import_transactions(&self.node.local(), changes));

        let import = |changes| Op::Import { site: site.to_owned(), changes, term: self.term };
        let mut outcome = Ok(());
        for mut changes in transactions {
            if outcome.is_ok() {
                match self.submit(import(changes.clone())).await {
                    Ok(()) => continue,
                    Err(err @ Error::NoSpace(_)) => outcome = Err(err),
                    Err(err) => return Err(err),
                }
            }

            // A full cluster must still stop listing the instances that are gone.
            changes.retain(|change| matches!(change, ImportChange::Remove { .. }));
            if !changes.is_empty() {
                self.submit(import(changes)).await?;
            }
        }

        outcome
    }

    /// Submits `op` as the registry itself. A rejection by the tree is not an error, because it
    /// means that a record has changed, which the next round sees.
    async fn submit(&self, op: Op) -> Result<(), Error> {
        let zxid = self.node.local().zxid();
        self.submit_planned(zxid, op).await
    }

    /// Like `submit`, for an op whose versions were read at the earlier zxid `planned_at`.
    async fn submit_planned(&self, planned_at: Zxid, op: Op) -> Result<(), Error> {
        let mut authority = vec![superuser(), Guard::Term(self.term).entry()];
        Guard::PlannedAt(planned_at).attach(&self.node.local(), &mut authority);
        self.node.submit(Txn::new(SessionId::NONE, authority, op)).await.map(drop)
    }
}

/// Returns the zxid at which the credentials of the link to `site` were stored.
fn linked_at(tree: &Tree, site: &str) -> Option<Zxid> {
    let path = sites::secrets_path(site).ok()?;
    Some(tree.get(path.as_str())?.stat().mzxid)
}
