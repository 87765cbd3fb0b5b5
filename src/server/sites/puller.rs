//! Pulls the instances of one site, and writes them as copies.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use roost_client::client::{Client, Credentials};
use roost_cluster::blocking::work_on;
use roost_core::api::{ExportPage, LinkState, SiteAddress};
use roost_core::sites::{self, Holdover, Importer, LinkSecrets, SiteLink};
use roost_core::types::{Feature, Op, truncate_message};

use super::Importing;
use super::dialer::{describe_failure, is_refusal};
use super::removals::Removals;
use super::reports::SharedReports;
use super::upkeep::{self, ANNOUNCEMENT_INTERVAL};

/// The pause after a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The pause after the other site has refused a request, which only an operator can fix.
const REFUSED_PAUSE: Duration = Duration::from_secs(2);

/// How often everything is imported again. This catches the few changes that cause no event, such
/// as a new access control list.
const RESYNC_INTERVAL: Duration = Duration::from_secs(600);

/// What a puller has heard from its site.
#[derive(Clone, Debug)]
pub(super) struct PullStatus {
    /// When the site last responded, or else when the puller started.
    heard_at: Instant,
    /// The age of the copies at `heard_at`, in ms. `None` if they were never confirmed.
    age_ms: Option<u64>,
    /// Whether the last response completed an import.
    pub(super) is_current: bool,
    /// The ID of the evacuation that the site has announced.
    pub(super) evacuation: Option<u64>,
    /// The reason why the last request failed.
    pub(super) error: Option<String>,
}

impl PullStatus {
    pub(super) fn new(age_ms: Option<u64>, evacuation: Option<u64>) -> PullStatus {
        PullStatus { heard_at: Instant::now(), age_ms, is_current: false, evacuation, error: None }
    }

    /// Returns for how long the site has not responded, in ms.
    pub(super) fn silence_ms(&self) -> u64 {
        self.heard_at.elapsed().as_millis() as u64
    }

    /// Returns the age of the copies, in ms.
    pub(super) fn age_ms(&self) -> Option<u64> {
        self.age_ms.map(|age_ms| age_ms + self.silence_ms())
    }

    /// Records a response that arrived at `at` and has been applied. The age is only reset once an
    /// import is complete.
    fn record_response(&mut self, at: Instant, is_current: bool, evacuation: Option<u64>) {
        let age_ms = if is_current { Some(at.elapsed().as_millis() as u64) } else { self.age_ms() };
        *self = PullStatus { is_current, ..PullStatus::new(age_ms, evacuation) };
    }
}

/// The task that imports from one site.
pub(super) struct Puller {
    pub(super) leader: Importing,
    pub(super) link: SiteLink,
    /// What the site last announced about its members and its certificate authority.
    pub(super) announced: watch::Sender<SiteAddress>,
    pub(super) status: Arc<Mutex<PullStatus>>,
    pub(super) reports: SharedReports,
    pub(super) removals: Removals,
}

impl Puller {
    /// Imports until the task is cancelled.
    pub(super) async fn run(self) {
        let site = &self.link.address.name;
        let upkeep = upkeep::run(&self.leader, site, self.announced.subscribe());
        tokio::join!(self.removals.count(&self.leader, site), upkeep, self.pull());
    }

    async fn pull(&self) {
        let mut address = self.link.address.clone();
        let (mut client, secrets) = self.connect(&address).await;

        if let Some(acceptance) = &secrets.acceptance
            && self.link.state == LinkState::Connecting
        {
            while let Err(error) = client.accept_invitation(acceptance).await {
                self.fail_request(&error).await;
            }
        }

        let site = &self.link.address.name;
        let mut importer = self.start_over().await;
        let mut synced_at = Instant::now();
        let mut holdover = self.link.rebuild.map(|rebuild| Holdover::new(site, rebuild));
        let mut announcement_due = Instant::now();
        loop {
            if let Some(updated) = self.updated_address(&address) {
                tracing::info!(site, urls = ?updated.urls, "the site has new members or a new CA");
                address = updated;
                (client, _) = self.connect(&address).await;
            }
            if importer.is_current() && synced_at.elapsed() > RESYNC_INTERVAL {
                importer = Importer::new(site);
            }

            importer.adapt_to(&self.leader.node.local());
            let mut parameters = self.parameters(&importer);
            if Instant::now() >= announcement_due {
                announcement_due = Instant::now() + ANNOUNCEMENT_INTERVAL;
                parameters.push(("address", "true".to_owned()));
            }
            let page = match client.export(&parameters).await {
                Ok(page) => page,
                Err(error) => {
                    self.fail_request(&error).await;
                    continue;
                }
            };

            let received_at = Instant::now();
            if let Err(reason) = self.apply(&mut importer, holdover.as_mut(), &page).await {
                self.fail(reason, RETRY_PAUSE).await;
                importer = self.start_over().await;
                continue;
            }

            if let Some(announced) = &page.address {
                self.announced.send_replace(announced.clone());
            }
            if page.full {
                synced_at = received_at;
            }
            if importer.is_current() {
                let (since, _) = importer.position();
                self.removals.record_import(since, self.leader.node.local().zxid());
            }
            self.status.lock().record_response(received_at, importer.is_current(), page.evacuation);
        }
    }

    /// Returns a new importer once all earlier writes of this node have been applied. A write that
    /// has timed out, or that an earlier puller submitted, could otherwise land after the copies
    /// were compared.
    async fn start_over(&self) -> Importer {
        while let Err(error) = self.leader.submit(Op::NOOP).await {
            self.fail(format!("cannot store its instances: {error}"), RETRY_PAUSE).await;
        }

        Importer::new(&self.link.address.name)
    }

    /// Returns the link's address if `upkeep` has changed it from `current`. Linking again is left
    /// to a new puller.
    fn updated_address(&self, current: &SiteAddress) -> Option<SiteAddress> {
        let link = sites::link(&self.leader.node.local(), &current.name)?;
        (link.state != LinkState::Connecting && link.address != *current).then_some(link.address)
    }

    /// Returns a client for the site at `address`, and the link's secrets, once that is possible.
    async fn connect(&self, address: &SiteAddress) -> (Client, LinkSecrets) {
        loop {
            match self.try_connect(address) {
                Ok(connected) => return connected,
                Err(reason) => self.fail(reason, REFUSED_PAUSE).await,
            }
        }
    }

    fn try_connect(&self, address: &SiteAddress) -> Result<(Client, LinkSecrets), String> {
        let node = &self.leader.node;
        let tree = node.local();

        let cluster_id = node.cluster_id().map(|id| format!("{id:032x}"));
        let secrets = sites::link_secrets(&tree, &address.name)
            .filter(|secrets| Some(&secrets.cluster_id) == cluster_id.as_ref())
            .ok_or("this site was restored from a backup: link the sites again")?;

        let credential = secrets.credential(sites::own_name(&tree).unwrap_or_default());
        let client = self.leader.dialer.link_client(address)?;
        Ok((client.with_login(Credentials::Token(credential)), secrets))
    }

    /// Returns the query of the next export request, including the reports about consumers.
    fn parameters(&self, importer: &Importer) -> Vec<(&'static str, String)> {
        let (since, after) = importer.position();
        let mut parameters = vec![("since", since.to_string())];
        parameters.extend(after.map(|after| ("after", after.to_owned())));
        parameters.extend(self.removals.parameters());
        if self.leader.node.local().has(Feature::SiteHealth) {
            parameters.push(("health", "true".to_owned()));
        }

        let report = importer.report();
        parameters.push(("protected", (!report.is_outdated).to_string()));
        if !report.unreadable.is_empty() {
            parameters.push(("unreadable", serde_json::json!(report.unreadable).to_string()));
        }

        if let Some((id, report)) = self.reports.get(&self.link.address.name) {
            parameters.extend([
                ("evacuation", id.to_string()),
                ("notified", report.notified.to_string()),
                ("lagging", report.lagging.to_string()),
                ("staying", report.staying_count.to_string()),
            ]);
        }

        parameters
    }

    /// Writes the differences between `page` and the copies. Fails with a message for operators.
    async fn apply(
        &self,
        importer: &mut Importer,
        holdover: Option<&mut Holdover>,
        page: &ExportPage,
    ) -> Result<(), String> {
        let address = &self.link.address;
        if page.cluster_id != address.cluster_id {
            return Err(
                "another cluster responds at its addresses: link the sites again".to_owned()
            );
        }

        let changes = {
            let tree = self.leader.node.local();
            let work = if page.full { tree.znode_count() } else { page.upsert.len() };
            work_on(work, || {
                let mut changes = importer.receive(&tree, page);
                if let Some(holdover) = holdover {
                    holdover.adjust(&tree, page, &mut changes, self.leader.node.cluster_ms());
                }
                changes
            })
        };

        let written = self.leader.import(&address.name, changes).await;
        written.map_err(|error| format!("cannot store its instances: {error}"))
    }

    async fn fail_request(&self, error: &roost_client::client::Error) {
        // The first requests of an inviting site can reach a node that has not applied the link.
        let is_new = self.status.lock().error.is_none();
        let pause = if is_refusal(error) && !is_new { REFUSED_PAUSE } else { RETRY_PAUSE };
        self.fail(describe_failure(error), pause).await;
    }

    /// Records why the import has failed, and waits before the next attempt.
    async fn fail(&self, reason: String, pause: Duration) {
        tracing::debug!(site = self.link.address.name, reason, "cannot import from the site");
        self.status.lock().error = Some(truncate_message(reason).into_owned());
        sleep(pause).await;
    }
}
