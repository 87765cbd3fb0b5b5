//! Collects what the clients observe, and reports it for each phase.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;

use super::plan::{BenchInstance, Release};
use crate::cli::bench::args::DeployArgs;
use crate::cli::bench::connection::CLIENT_TIMEOUT;
use crate::cli::bench::report::{Latency, Tally, cpu_time, format_counts, latency_table};

/// What a client is doing. Latencies and failures are counted separately for each activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientActivity {
    Registration,
    Heartbeat,
    Drain,
    Deregistration,
    Subscription,
}

/// The names of the variants of [`ClientActivity`], in order.
const ACTIVITIES: [&str; 5] =
    ["registration", "heartbeat", "drain", "deregistration", "subscription"];

pub(super) struct DeployProgress {
    inner: Mutex<Inner>,
    /// When the first consumer removed each instance, by release and slot. Every consumer reports
    /// every removal, so this is outside the lock.
    removed_at: Vec<Vec<OnceLock<Instant>>>,
}

#[derive(Default)]
struct Inner {
    /// The release that should be running at the end of the phase.
    target: Release,
    /// The slots whose provider of that release has been acknowledged in this phase.
    live_slots: BTreeSet<u32>,
    /// The number of consumers whose lists match each [`Release`].
    current_consumers: BTreeMap<Release, u32>,
    cpu_at_start: Duration,
    latencies: [Tally; ACTIVITIES.len()],

    // These are reset at the end of a phase, so that nothing is lost between two phases.
    timeouts: [u64; ACTIVITIES.len()],
    errors: BTreeMap<String, u64>,
    lost_sessions: u64,
    resets: u64,
    connections: u64,
    copies: u64,
    /// The providers whose deregistration has failed, and when their sessions can expire.
    unconfirmed_stops: Vec<(BenchInstance, Instant)>,
}

impl DeployProgress {
    pub(super) fn new(providers: u32, deployments: u32) -> DeployProgress {
        let removed_at = vec![vec![OnceLock::new(); providers as usize]; deployments as usize];
        DeployProgress { inner: Mutex::default(), removed_at }
    }

    pub(super) fn begin_phase(&self, target: Release) {
        let mut inner = self.inner.lock();
        inner.target = target;
        inner.live_slots.clear();
        inner.latencies = Default::default();
        inner.cpu_at_start = cpu_time();
    }

    /// Records that a server has acknowledged a registration or a heartbeat of `instance`.
    pub(super) fn record_live(&self, instance: BenchInstance) {
        let mut inner = self.inner.lock();
        if instance.release == inner.target {
            inner.live_slots.insert(instance.slot);
        }
    }

    /// Records that a consumer's lists match the release `to` instead of `from`.
    pub(super) fn move_consumer(&self, from: Option<Release>, to: Option<Release>) {
        let mut inner = self.inner.lock();
        if let Some(from) = from {
            *inner.current_consumers.entry(from).or_default() -= 1;
        }
        if let Some(to) = to {
            *inner.current_consumers.entry(to).or_default() += 1;
        }
    }

    pub(super) fn record_latency(&self, activity: ClientActivity, latency: Duration) {
        self.inner.lock().latencies[activity as usize].record_success(latency, Duration::ZERO);
    }

    pub(super) fn record_failure(&self, activity: ClientActivity, code: &str) {
        if code == CLIENT_TIMEOUT {
            self.inner.lock().timeouts[activity as usize] += 1;
        } else {
            let name = format!("{}/{code}", ACTIVITIES[activity as usize]);
            *self.inner.lock().errors.entry(name).or_default() += 1;
        }
    }

    /// Records that the session or lease of a running client has expired.
    pub(super) fn record_lost_session(&self) {
        self.inner.lock().lost_sessions += 1;
    }

    /// Records that a consumer has lost its position, and needs complete lists again.
    pub(super) fn record_reset(&self) {
        self.inner.lock().resets += 1;
    }

    pub(super) fn record_connection(&self) {
        self.inner.lock().connections += 1;
    }

    /// Records an attempt that starts while another one of the same request is still open.
    pub(super) fn record_copy(&self) {
        self.inner.lock().copies += 1;
    }

    /// Records that a consumer no longer lists an instance.
    pub(super) fn record_removal(&self, slot: u32, release: Release) {
        if let Some(slots) = self.removed_at.get(release.0 as usize) {
            slots[slot as usize].get_or_init(Instant::now);
        }
    }

    /// Records that a provider has stopped without knowing whether it has deregistered.
    pub(super) fn record_unconfirmed_stop(&self, instance: BenchInstance, expires_at: Instant) {
        self.inner.lock().unconfirmed_stops.push((instance, expires_at));
    }

    /// Returns how many of those providers were still listed when their sessions could expire.
    pub(super) fn take_left_to_expire(&self) -> usize {
        let was_left = |(instance, expires_at): &(BenchInstance, Instant)| {
            let slots = self.removed_at.get(instance.release.0 as usize);
            let removed_at = slots.and_then(|slots| slots[instance.slot as usize].get().copied());
            removed_at.unwrap_or_else(Instant::now) >= *expires_at
        };
        self.inner.lock().unconfirmed_stops.drain(..).filter(was_left).count()
    }

    pub(super) fn counts(&self, args: &DeployArgs) -> ReadyClients {
        let inner = self.inner.lock();
        let live_providers = inner.live_slots.len() as u32;
        let current_consumers = inner.current_consumers.get(&inner.target).copied().unwrap_or(0);
        let is_complete = live_providers == args.providers && current_consumers == args.consumers;
        ReadyClients { live_providers, current_consumers, is_complete }
    }

    /// Returns the report of a phase. All consumers have been current since `current_after`.
    pub(super) fn end_phase(
        &self,
        phase: &'static str,
        counts: ReadyClients,
        elapsed: Duration,
        current_after: Option<Duration>,
    ) -> PhaseReport {
        let left_to_expire = self.take_left_to_expire();
        let mut inner = self.inner.lock();
        let timeouts = std::mem::take(&mut inner.timeouts);
        let tallies = ACTIVITIES.into_iter().zip(&inner.latencies);
        let tallies = tallies.filter(|(_, tally)| tally.count() > 0);

        PhaseReport {
            phase,
            counts,
            elapsed_ms: elapsed.as_millis() as u64,
            current_ms: current_after.map(|time| time.as_millis() as u64),
            latencies: tallies.map(|(name, tally)| (name, tally.latency())).collect(),
            timeouts: ACTIVITIES.map(str::to_owned).into_iter().zip(timeouts).collect(),
            errors: std::mem::take(&mut inner.errors),
            lost_sessions: std::mem::take(&mut inner.lost_sessions),
            resets: std::mem::take(&mut inner.resets),
            left_to_expire,
            connections: std::mem::take(&mut inner.connections),
            copies: std::mem::take(&mut inner.copies),
            client_cpu_ms: cpu_time().saturating_sub(inner.cpu_at_start).as_millis() as u64,
        }
    }
}

/// How many clients have reached the goal of a phase.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct ReadyClients {
    pub(super) live_providers: u32,
    pub(super) current_consumers: u32,
    /// Whether those are all clients.
    pub(super) is_complete: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct PhaseReport {
    phase: &'static str,
    #[serde(flatten)]
    counts: ReadyClients,
    elapsed_ms: u64,
    /// The time until all consumers were current, or `None` if some still are not.
    current_ms: Option<u64>,
    /// The latencies of what has succeeded. That of a registration includes its retries.
    latencies: BTreeMap<&'static str, Latency>,
    /// The number of attempts that a client gave up on, by activity.
    timeouts: BTreeMap<String, u64>,
    /// The number of other failed attempts, by activity and error code.
    pub(super) errors: BTreeMap<String, u64>,
    lost_sessions: u64,
    resets: u64,
    /// The number of stopped providers that stayed listed until their sessions expired.
    left_to_expire: usize,
    /// The number of connections that the clients began to open.
    connections: u64,
    /// The number of attempts that started beside a silent one.
    copies: u64,
    /// This process's CPU time.
    client_cpu_ms: u64,
}

impl PhaseReport {
    pub(super) fn to_text(&self) -> String {
        let PhaseReport {
            phase, lost_sessions, resets, left_to_expire, connections, copies, ..
        } = self;
        let ReadyClients { live_providers, current_consumers, .. } = self.counts;
        let seconds = |ms: u64| format!("{:.2} s", ms as f64 / 1_000.0);
        let elapsed = seconds(self.elapsed_ms);
        let cpu = seconds(self.client_cpu_ms);

        let consumers = match self.current_ms {
            Some(ms) => format!("all {current_consumers} consumers current after {}", seconds(ms)),
            None => format!("only {current_consumers} consumers current"),
        };
        let table = latency_table(self.latencies.iter().map(|(name, latency)| (*name, latency)));
        let timeouts = format_counts(&self.timeouts);
        let errors = format_counts(&self.errors);

        format!(
            "{phase}: {consumers}, {live_providers} providers live after {elapsed}\n{table}\
             timeouts: {timeouts}; errors: {errors}\n\
             lost sessions: {lost_sessions}; resets: {resets}; client CPU time: {cpu}\n\
             left to expire: {left_to_expire}; connections: {connections}; copies: {copies}\n\n"
        )
    }
}
