//! Clients that write continuously and record the responses that they receive.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use roost::client::model::{Create, Mode};
use roost::client::{Client, Error, ReadOptions};
use tokio::sync::RwLock;
use tokio::task::JoinHandle;

use crate::ledger::{Lease, Ledger};

/// The timeout for one request, which is longer than an election and shorter than a test's overall
/// timeout.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const SESSION_TIMEOUT_MS: u64 = 5_000;
const KEYS: u32 = 4;

/// The state shared by all workers.
#[derive(Default)]
pub(crate) struct Load {
    /// The number of acknowledged requests.
    pub(crate) acked: AtomicU64,
    /// Each request holds a read lock, so a check can take the write lock to pause all workers.
    pub(crate) gate: RwLock<()>,
    stop: AtomicBool,
}

impl Load {
    pub(crate) fn acked(&self) -> u64 {
        self.acked.load(Ordering::Relaxed)
    }

    /// Stops all workers after their current requests.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// A client with its own znodes under `/crash/<name>`.
pub(crate) struct Worker {
    name: String,
    client: Client,
    random: StdRng,
    ledger: Arc<Mutex<Ledger>>,
    load: Arc<Load>,
    /// Incremented on every step, so that no name or value is used twice.
    counter: u64,
    session: Option<String>,
}

impl Worker {
    /// Creates the worker's znode and starts the worker.
    pub(crate) async fn start(
        name: String,
        client: Client,
        seed: u64,
        load: Arc<Load>,
    ) -> (Arc<Mutex<Ledger>>, JoinHandle<()>) {
        let path = format!("/crash/{name}");
        client.create(&Create { path, parents: true, ..Create::default() }).await.unwrap();

        let ledger = Arc::new(Mutex::new(Ledger::default()));
        let random = StdRng::seed_from_u64(seed);
        let client = client.with_timeout(CALL_TIMEOUT);
        let mut worker = Worker {
            name,
            client,
            random,
            ledger: ledger.clone(),
            load,
            counter: 0,
            session: None,
        };

        let task = tokio::spawn(async move {
            let load = worker.load.clone();
            while !load.stop.load(Ordering::Relaxed) {
                let _pass = load.gate.read().await;
                worker.step().await;
            }
        });
        (ledger, task)
    }

    async fn step(&mut self) {
        self.counter += 1;
        match self.random.random_range(0..10) {
            0..=3 => self.set().await,
            4 => self.create().await,
            5 => self.delete().await,
            6 | 7 => self.append().await,
            8 => self.create_ephemeral().await,
            _ => self.renew_or_close().await,
        }
    }

    /// Records that a request was acknowledged, or that its outcome is unknown.
    fn record<T>(&self, outcome: Result<T, Error>) -> Option<T> {
        match outcome {
            Ok(response) => {
                self.load.acked.fetch_add(1, Ordering::Relaxed);
                Some(response)
            }
            Err(error) => {
                let mut ledger = self.ledger.lock();
                ledger.unknown += 1;
                // Workers only send valid requests, so any client error other than 429 is a
                // violation.
                if error.status().is_some_and(|status| status < 500 && status != 429) {
                    ledger.violations.push(format!("{}: {error}", self.name));
                }
                None
            }
        }
    }

    /// Reads a chain's current version, which an earlier request may have advanced, and writes the
    /// next one.
    async fn set(&mut self) {
        let name = format!("k{}", self.random.random_range(0..KEYS));
        let path = format!("/crash/{}/{name}", self.name);
        let value = self.counter;

        let version = match self.client.get(&path, ReadOptions::Linearizable).await {
            Ok(znode) => {
                let data = String::from_utf8(znode.payload.0.unwrap_or_default()).unwrap();
                self.learn(&name, znode.stat.version, data.parse().unwrap_or(u64::MAX));
                znode.stat.version
            }
            Err(error) if error.is("no_node") => -1,
            Err(_) => return,
        };

        let uncertain = {
            let mut ledger = self.ledger.lock();
            let chain = ledger.chains.entry(name.clone()).or_default();
            chain.attempt(version, value);
            chain.is_uncertain()
        };

        let data = value.to_string().into_bytes();
        let outcome = if version == -1 {
            let created = self.client.create(&Create { path, data, ..Create::default() }).await;
            created.map(|created| created.stat)
        } else {
            self.client.set(&path, data, Some(version)).await.map(|changed| changed.stat)
        };

        // An earlier request whose response was lost may have been applied in the meantime.
        let overtaken = |error: &Error| error.is("bad_version") || error.is("node_exists");
        if uncertain && outcome.as_ref().is_err_and(overtaken) {
            return;
        }
        if let Some(stat) = self.record(outcome) {
            self.learn(&name, stat.version, value);
        }
    }

    fn learn(&self, name: &str, version: i32, value: u64) {
        let mut ledger = self.ledger.lock();
        if let Err(reason) = ledger.chains.entry(name.to_owned()).or_default().learn(version, value)
        {
            ledger.violations.push(format!("{}/{name}: {reason}", self.name));
        }
    }

    async fn create(&mut self) {
        let name = format!("c{}", self.counter);
        let path = format!("/crash/{}/{name}", self.name);
        let outcome = self.client.create(&Create { path, ..Create::default() }).await;
        if self.record(outcome).is_some() {
            self.ledger.lock().created.insert(name);
        }
    }

    async fn delete(&mut self) {
        // Forget the name first, because a deletion without a response has an unknown outcome.
        let Some(name) = self.ledger.lock().created.pop_first() else { return };
        let outcome = self.client.delete(&format!("/crash/{}/{name}", self.name), None).await;
        if self.record(outcome).is_some() {
            self.ledger.lock().deleted.insert(name);
        }
    }

    async fn append(&mut self) {
        let create = Create { path: "/crash/seq/n-".into(), sequential: true, ..Create::default() };
        let outcome = self.client.create(&create).await;
        if let Some(created) = self.record(outcome) {
            self.ledger.lock().sequential.push(created.path);
        }
    }

    /// Adds an ephemeral znode to the worker's session, or opens a session if there is none.
    async fn create_ephemeral(&mut self) {
        let Some(session) = self.session.clone() else {
            let outcome = self.client.open_session(SESSION_TIMEOUT_MS).await;
            if let Some(opened) = self.record(outcome) {
                let lease =
                    Lease { token: opened.token, ephemerals: Default::default(), has_ended: false };
                self.ledger.lock().leases.insert(opened.session.clone(), lease);
                self.session = Some(opened.session);
            }
            return;
        };

        let name = format!("{}-{}", self.name, self.counter);
        let path = format!("/crash/eph/{name}");
        let token = self.ledger.lock().leases[&session].token.clone();
        let create = Create { path, mode: Mode::Ephemeral, ..Create::default() };
        let outcome = self.client.with_session(&token).create(&create).await;

        if self.has_expired(&session, &outcome) {
            return;
        }
        if self.record(outcome).is_some() {
            self.update_lease(&session, |lease| lease.ephemerals.extend([name]));
        }
    }

    async fn renew_or_close(&mut self) {
        let Some(session) = self.session.clone() else { return };
        let token = self.ledger.lock().leases[&session].token.clone();

        if self.random.random_range(0..4) > 0 {
            let outcome = self.client.renew_session(&token).await;
            if !self.has_expired(&session, &outcome) {
                self.record(outcome);
            }
            return;
        }

        self.session = None;
        let outcome = self.client.close_session(&token).await;
        if !self.has_expired(&session, &outcome) && self.record(outcome).is_some() {
            self.update_lease(&session, |lease| lease.has_ended = true);
        }
    }

    /// Returns whether `outcome` reports that `session` has expired, and records that if so.
    fn has_expired<T>(&mut self, session: &str, outcome: &Result<T, Error>) -> bool {
        let has_expired = outcome.as_ref().err().is_some_and(|error| error.is("session_expired"));
        if has_expired {
            self.update_lease(session, |lease| lease.has_ended = true);
            self.session = None;
        }
        has_expired
    }

    fn update_lease(&self, session: &str, change: impl FnOnce(&mut Lease)) {
        change(
            self.ledger.lock().leases.get_mut(session).expect("the session belongs to this worker"),
        );
    }
}
