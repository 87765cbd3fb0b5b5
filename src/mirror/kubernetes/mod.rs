//! Copies the endpoints of Kubernetes Services into roost.
//!
//! `source` lists and watches EndpointSlices, `slice` translates each of them, and `endpoints`
//! joins the results. `planner` decides what to write, and `store` writes it. This file runs those
//! steps as concurrent loops, so that a slow side never keeps the mirror from reading the other.
//!
//! Rules:
//!
//! 1. A copy is a persistent znode in the native layout. It has no session, so it neither expires
//!    nor gets liveness probes, and it outlives the mirror.
//! 2. The mirror only changes znodes whose metadata has its cluster's name. It keeps no other
//!    record, so any number of mirrors can run, and a new one continues where an old one stopped.
//! 3. The mirror only writes while it has a complete list and an open watch.
//! 4. After a failure, the mirror lists again instead of resuming the watch. Replaying the missed
//!    events would copy pods that are long gone, and whose addresses have been reused.

mod endpoints;
pub(crate) mod metrics;
mod planner;
mod slice;
mod source;
mod store;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use roost_client::client::{Error, KubernetesApi, jittered};
use roost_net::clock::Clock;

use endpoints::JoinedSlices;
use planner::{CopyOutcome, CopyPlanner, StoredCopy};
pub(crate) use slice::AddressFamily;
use source::SliceEvent;
pub(crate) use store::CopyStore;

/// How often the mirror checks whether a removal or a new list is due.
const TICK: Duration = Duration::from_millis(100);
/// The minimum time between the starts of two lists, or of two watches, in ms.
const REQUEST_INTERVAL_MS: u64 = 1_000;

/// The state of a mirror, as its operator sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SyncStatus {
    /// Whether the mirror has been up to date at least once.
    pub(crate) has_synced: bool,
    /// What has failed, and is being retried.
    pub(crate) failures: Vec<String>,
    /// The number of copies in roost.
    pub(crate) copies: usize,
    /// The Services whose endpoints are not all copied, with the reasons.
    pub(crate) problems: Vec<String>,
}

/// What the mirror's loops share.
#[derive(Debug, Default)]
struct SyncState {
    planner: CopyPlanner,
    /// When the API server last confirmed the planner's slices. `None` while there is no watch.
    confirmed_ms: Option<u64>,
    /// The latest such time whose slices have all been copied.
    synced_ms: Option<u64>,

    source_error: Option<String>,
    read_error: Option<String>,
    write_error: Option<String>,
}

/// Keeps the copies of one Kubernetes cluster's endpoints up to date.
#[derive(Debug)]
pub(crate) struct KubernetesMirror {
    api: KubernetesApi,
    store: CopyStore,
    family: AddressFamily,
    /// The interval between searches for copies that someone else has changed.
    recheck_interval: Duration,
    clock: Clock,

    state: RefCell<SyncState>,
    /// Wakes the loop that writes.
    has_work: Notify,
    /// Starts the next search early.
    should_recheck: Notify,
}

impl KubernetesMirror {
    pub(crate) fn new(
        api: KubernetesApi,
        store: CopyStore,
        family: AddressFamily,
        recheck_interval: Duration,
    ) -> KubernetesMirror {
        KubernetesMirror {
            api,
            store,
            family,
            recheck_interval: recheck_interval.max(TICK),
            clock: Clock::system(),
            state: RefCell::default(),
            has_work: Notify::new(),
            should_recheck: Notify::new(),
        }
    }

    /// Runs the mirror. It retries after every failure, and can be cancelled at any point.
    pub(crate) async fn run(&self) -> Infallible {
        // Read roost before Kubernetes, so that the first list is newer than every copy.
        let stored = self.find_copies().await;
        self.state.borrow_mut().planner = CopyPlanner::new(stored);

        tokio::select! {
            biased;
            never = self.follow_source() => never,
            never = self.write_copies() => never,
            never = self.recheck_copies() => never,
        }
    }

    pub(crate) fn status(&self) -> SyncStatus {
        let state = self.state.borrow();

        let mut failures = Vec::new();
        for (error, task) in [
            (&state.source_error, "cannot read Kubernetes, so the copies stay as they are"),
            (&state.read_error, "cannot read the copies in roost"),
            (&state.write_error, "cannot update the copies in roost"),
        ] {
            if let Some(error) = error {
                failures.push(format!("{task}: {error}"));
            }
        }

        SyncStatus {
            has_synced: state.synced_ms.is_some(),
            failures,
            copies: state.planner.copy_count(),
            problems: state.planner.problems(self.family),
        }
    }

    /// Returns how long ago roost was last known to match Kubernetes, if it ever was.
    fn sync_age(&self) -> Option<Duration> {
        let synced_ms = self.state.borrow().synced_ms?;
        Some(Duration::from_millis(self.clock.now_ms() - synced_ms))
    }

    /// Passes the slices and their changes to the planner.
    async fn follow_source(&self) -> Infallible {
        loop {
            let began_ms = self.clock.now_ms();
            let result = self.list_and_watch(began_ms).await;

            self.state.borrow_mut().confirmed_ms = None;
            if let Err(err) = result
                && err.status() != Some(source::GONE)
            {
                self.state.borrow_mut().source_error = Some(err.message().to_owned());
            }
            self.limit_rate(began_ms).await;
        }
    }

    /// Lists all slices, and watches them until that fails or the planner needs a new list.
    async fn list_and_watch(&self, began_ms: u64) -> Result<(), Error> {
        let mut slices = JoinedSlices::default();
        let version = source::list(&self.api, |slice| {
            slices.update(&slice.key(), Some(slice.translate(&self.store.cluster, self.family)));
        })
        .await?;
        self.state.borrow_mut().planner.replace_slices(slices, began_ms, self.clock.now_ms());

        let dispute = async {
            while !self.state.borrow().planner.needs_list(self.clock.now_ms()) {
                sleep(TICK).await;
            }
        };
        tokio::select! {
            biased;
            result = self.watch(version, began_ms) => result.map(|never| match never {}),
            () = dispute => Ok(()),
        }
    }

    /// Watches the changes after `version`, which is that of a list that began at `listed_ms`.
    async fn watch(&self, mut version: String, listed_ms: u64) -> Result<Infallible, Error> {
        loop {
            let began_ms = self.clock.now_ms();
            let mut events = source::watch(&self.api, &version).await?;

            self.state.borrow_mut().confirmed_ms.get_or_insert(listed_ms);
            self.has_work.notify_one();
            if self.state.borrow_mut().source_error.take().is_some() {
                // Another mirror may have been writing during the outage.
                self.should_recheck.notify_one();
            }

            while let Some(line) = events.next().await? {
                version = self.apply(source::parse(&line)?)?;
            }

            // The API server has ended the watch in good order, so nothing was missed.
            self.state.borrow_mut().confirmed_ms = Some(self.clock.now_ms());
            self.limit_rate(began_ms).await;
        }
    }

    /// Passes an event to the planner, and returns its resource version.
    fn apply(&self, event: SliceEvent) -> Result<String, Error> {
        let now_ms = self.clock.now_ms();
        let mut state = self.state.borrow_mut();

        let slice = match event {
            SliceEvent::Added(slice) | SliceEvent::Modified(slice) => {
                let copies = slice.translate(&self.store.cluster, self.family);
                state.planner.update_slice(&slice.key(), Some(copies), now_ms);
                slice
            }
            SliceEvent::Deleted(slice) => {
                state.planner.update_slice(&slice.key(), None, now_ms);
                slice
            }
            SliceEvent::Bookmark(slice) => slice,
            SliceEvent::Error(status) => return Err(source::watch_error(&status)),
        };

        state.confirmed_ms = Some(now_ms);
        self.has_work.notify_one();
        Ok(slice.metadata.resource_version)
    }

    /// Waits until the next request may follow one that began at `began_ms`.
    async fn limit_rate(&self, began_ms: u64) {
        let wait_ms = (began_ms + REQUEST_INTERVAL_MS).saturating_sub(self.clock.now_ms());
        sleep(Duration::from_millis(wait_ms)).await;
    }

    /// Sends the planner's requests to roost.
    async fn write_copies(&self) -> Infallible {
        let mut failures = 0;
        loop {
            let result = self.write_batch().await;
            self.state.borrow_mut().write_error = result.clone().err();

            match result {
                Ok(0) => {
                    let _ = timeout(TICK, self.has_work.notified()).await;
                }
                Ok(_) => failures = 0,
                Err(_) => {
                    failures += 1;
                    sleep(jittered(failures)).await;
                }
            }
        }
    }

    /// Sends one batch of requests, and returns its size. Fails if roost is unavailable.
    async fn write_batch(&self) -> Result<usize, String> {
        let began_ms = self.clock.now_ms();
        let Some(confirmed_ms) = self.state.borrow().confirmed_ms else { return Ok(0) };
        let batch = self.state.borrow_mut().planner.next_batch(began_ms);
        let size = batch.len();

        let requests = batch.into_iter().map(async |(path, request)| {
            let outcome = self.store.send(&path, request).await;
            (path, outcome)
        });
        let outcomes = join_all(requests).await;

        let mut state = self.state.borrow_mut();
        let mut result = Ok(size);
        for (path, outcome) in outcomes {
            if let CopyOutcome::Failed(reason) = &outcome {
                result = Err(reason.clone());
            }
            state.planner.record(path, outcome, self.clock.now_ms());
        }

        if !state.planner.has_backlog(began_ms) {
            state.synced_ms = Some(confirmed_ms);
        }
        result
    }

    /// Periodically looks for copies that someone else has added, changed or deleted, for example
    /// by restoring a backup.
    async fn recheck_copies(&self) -> Infallible {
        loop {
            let _ = timeout(self.recheck_interval, self.should_recheck.notified()).await;

            let found = self.find_copies().await;
            self.state.borrow_mut().planner.recheck(&found);
        }
    }

    /// Returns all copies in roost. Retries until it succeeds.
    async fn find_copies(&self) -> BTreeMap<String, StoredCopy> {
        let mut failures = 0;
        loop {
            let result = self.store.find_all().await;
            self.state.borrow_mut().read_error = result.as_ref().err().map(Error::to_string);
            if let Ok(copies) = result {
                return copies;
            }

            failures += 1;
            sleep(jittered(failures)).await;
        }
    }
}
