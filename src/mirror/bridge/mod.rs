//! Keeps the copies in two registries up to date and alive.
//!
//! Six loops run concurrently, so that a registry that hangs delays only the work that needs it:
//!
//! - One reads both registries.
//! - For each registry, one compares it with the other, and registers and removes copies.
//! - For each registry, one renews its copies. It needs nothing from the other registry.
//! - One keeps roost's revision ahead of the other registry's, so that fencing tokens keep rising.
//!
//! A copy is only given up on evidence: a successful read of the other registry that could have
//! shown its original, but did not. Each loop records how it is doing, and `status` sums that up.

mod dubbo;
mod revision;
mod status;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use futures::{StreamExt, future, stream};
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::sleep;

use roost_client::client::Error;
use roost_net::clock::Clock;

use super::registry::{
    CONCURRENCY, InstanceKey, Instances, MirroredInstance, Plan, Registry, RegistryContents,
    RemovalGuard,
};

use dubbo::DubboPorts;
use revision::RevisionState;
pub(crate) use status::BridgeStatus;

/// The minimum delay between comparisons, and the delay after a failed renewal.
const DELAY_MIN: Duration = Duration::from_secs(5);
/// The maximum delay between comparisons.
const DELAY_MAX: Duration = Duration::from_secs(30);
/// After a slow read, the delay is this multiple of its duration, so that large lists do not keep
/// the servers busy.
const DELAY_FACTOR: u32 = 5;
/// The heartbeat interval for copies. It leaves most of their lease for retries.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(20);
/// How long a plan is carried out. What is left by then is out of date, and is planned again.
const PLAN_AGE_MS_MAX: u64 = 30_000;

/// Mirrors the instances of another registry and of roost into each other.
pub(crate) struct Bridge {
    external: BridgeSide,
    roost: BridgeSide,
    revision: RefCell<RevisionState>,
    clock: Clock,
}

/// One of the two registries.
struct BridgeSide {
    /// The name of the registry in messages.
    name: String,
    registry: Box<dyn Registry>,
    state: RefCell<BridgeSideState>,
    /// Notified when the registry has been read for the first time.
    is_adopted: Notify,
    /// Notified when both registries have been read again, or have failed to respond.
    has_news: Notify,
}

/// What the mirror knows about one registry, and about its copies there.
#[derive(Default)]
struct BridgeSideState {
    /// The result of the latest successful read.
    contents: Option<RegistryContents>,
    /// When that read began.
    read_at_ms: u64,

    /// The copies that are renewed.
    kept: BTreeSet<InstanceKey>,
    /// The kept copies that the registry does not list, and since when.
    unlisted: BTreeMap<InstanceKey, u64>,
    /// The missing copies whose registration the registry has accepted or rejected, and when it
    /// first did so. A copy that a later read does not show is being kept out.
    answered_at_ms: BTreeMap<InstanceKey, u64>,
    guard: RemovalGuard,
    /// `None` on roost's side, which gets all instances.
    dubbo_ports: Option<DubboPorts>,
    /// The result of the latest comparison.
    comparison: Option<ComparisonResult>,

    reading: LoopHealth,
    copying: LoopHealth,
    renewing: LoopHealth,
}

/// How one of the loops is doing.
#[derive(Default)]
struct LoopHealth {
    /// When the current attempt began, unless the loop is idle.
    busy_since_ms: Option<u64>,
    /// The error of the latest attempt.
    error: Option<String>,
}

impl LoopHealth {
    fn finish(&mut self, error: Option<&Error>) {
        *self = LoopHealth { busy_since_ms: None, error: error.map(Error::to_string) };
    }
}

/// What a comparison has achieved in one registry.
#[derive(Default)]
struct ComparisonResult {
    /// The number of copies that match their originals.
    copies: usize,
    /// The number of copies that are kept after a mass removal.
    held: usize,
    /// The number of changes for which there was no time.
    postponed: usize,
    /// The instances that the registry rejected, with reasons.
    refused: Vec<String>,
}

impl Bridge {
    /// Creates a bridge between `external`, which is the registry called `name`, and `roost`.
    pub(crate) fn new(name: &str, external: Box<dyn Registry>, roost: Box<dyn Registry>) -> Bridge {
        let mut external = BridgeSide::new(name, external);
        external.state.get_mut().dubbo_ports = Some(DubboPorts::default());

        Bridge {
            external,
            roost: BridgeSide::new("roost", roost),
            revision: RefCell::default(),
            clock: Clock::system(),
        }
    }

    /// Mirrors in both directions, until the future is dropped.
    pub(crate) async fn run(&self) -> Infallible {
        let Bridge { external, roost, clock, .. } = self;
        tokio::select! {
            never = self.keep_reading() => never,
            never = roost.keep_copying(external, clock) => never,
            never = external.keep_copying(roost, clock) => never,
            never = roost.keep_renewing(clock) => never,
            never = external.keep_renewing(clock) => never,
            never = self.keep_revision_ahead() => never,
        }
    }

    async fn keep_reading(&self) -> Infallible {
        let Bridge { external, roost, clock, .. } = self;
        let mut previous_elapsed = Duration::ZERO;
        loop {
            let start_ms = clock.now_ms();
            let are_read = tokio::join!(external.read(start_ms), roost.read(start_ms));
            external.has_news.notify_one();
            roost.has_news.notify_one();

            // The time that a failed read took says nothing about the size of the lists.
            let elapsed_ms = if are_read == (true, true) { clock.now_ms() - start_ms } else { 0 };
            let elapsed = Duration::from_millis(elapsed_ms);
            sleep(pause_after(elapsed, previous_elapsed)).await;
            previous_elapsed = elapsed;
        }
    }
}

impl BridgeSide {
    fn new(name: &str, registry: Box<dyn Registry>) -> BridgeSide {
        BridgeSide {
            name: name.to_owned(),
            registry,
            state: RefCell::default(),
            is_adopted: Notify::new(),
            has_news: Notify::new(),
        }
    }

    /// Reads the registry, and returns whether that succeeded. If not, the old contents are kept.
    async fn read(&self, now_ms: u64) -> bool {
        self.state.borrow_mut().reading.busy_since_ms = Some(now_ms);
        let result = self.registry.read().await;

        let mut state = self.state.borrow_mut();
        state.reading.finish(result.as_ref().err());
        let Ok(contents) = result else { return false };

        // Renew the copies of an earlier run right away, even if the other registry is down.
        if state.contents.is_none() {
            let copies = contents.instances.iter().filter(|(_, listed)| listed.mark.is_some());
            state.kept = copies.map(|(name, _)| name.clone()).collect();
            self.is_adopted.notify_one();
        }

        state.contents = Some(contents);
        state.read_at_ms = now_ms;
        true
    }

    async fn keep_renewing(&self, clock: &Clock) -> Infallible {
        self.is_adopted.notified().await;
        loop {
            let start_ms = clock.now_ms();
            self.state.borrow_mut().renewing.busy_since_ms = Some(start_ms);
            let copies = self.state.borrow().kept.clone();
            let result = self.registry.renew(copies).await;
            self.state.borrow_mut().renewing.finish(result.as_ref().err());

            let interval = if result.is_ok() { RENEWAL_INTERVAL } else { DELAY_MIN };
            sleep(interval.saturating_sub(Duration::from_millis(clock.now_ms() - start_ms))).await;
        }
    }

    /// Updates the copies of the instances of `source` after each read.
    async fn keep_copying(&self, source: &BridgeSide, clock: &Clock) -> Infallible {
        let mut finished_ms = 0;
        loop {
            self.has_news.notified().await;

            // A read that overlapped the previous changes may not show them.
            let is_fresh = self.state.borrow().read_at_ms >= finished_ms;
            if is_fresh && let Some(plan) = self.plan(source, clock.now_ms()) {
                self.carry_out(plan, clock).await;
                finished_ms = clock.now_ms();
            }
        }
    }

    /// Compares this registry with `source`, and decides which copies to keep. Returns `None` if
    /// this registry cannot be read, or `source` never could, which leaves all copies as they are.
    fn plan(&self, source: &BridgeSide, now_ms: u64) -> Option<Plan> {
        let source_state = source.state.borrow();
        let state = &mut *self.state.borrow_mut();
        if state.reading.error.is_some() {
            return None;
        }
        let originals = &source_state.contents.as_ref()?.instances;
        let listed = &state.contents.as_ref()?.instances;

        // A copy that the registry does not list may have expired, or may just be hidden. Either
        // way, it has to be registered again or removed.
        let unlisted = state.kept.iter().filter(|name| !listed.contains_key(*name));
        let since_ms = |name: &InstanceKey| state.unlisted.get(name).copied().unwrap_or(now_ms);
        state.unlisted = unlisted.map(|name| (name.clone(), since_ms(name))).collect();
        state
            .answered_at_ms
            .retain(|name, _| originals.contains_key(name) && !listed.contains_key(name));
        let mut current: Instances = listed.clone();
        let assumed = state.unlisted.keys().cloned();
        current.extend(assumed.map(|name| (name, MirroredInstance::outdated_copy())));

        // Without evidence that an original is gone, its copy stays. If the source is down, its
        // last known originals are still used to replace copies that get lost.
        let is_source_down = source_state.reading.error.is_some();
        let is_undecided = |name: &InstanceKey, instance: &MirroredInstance| {
            let is_unknown = is_source_down && !originals.contains_key(name);
            instance.mark.is_some() && (is_unknown || source.registry.hides(name))
        };
        let undecided = current.iter().filter(|(name, instance)| is_undecided(name, instance));
        let mut kept: BTreeSet<InstanceKey> = undecided.map(|(name, _)| name.clone()).collect();
        current.retain(|name, _| !kept.contains(name));

        let mut plan = Plan::new(originals, &current, &mut state.guard, now_ms);
        if let Some(dubbo_ports) = &mut state.dubbo_ports {
            let is_kept_out = |name: &InstanceKey| {
                let answered_at_ms = source_state.answered_at_ms.get(name);
                answered_at_ms.is_some_and(|at_ms| *at_ms < source_state.read_at_ms)
            };
            dubbo_ports.adjust(
                &mut plan,
                source_state.contents.as_ref()?,
                state.contents.as_ref()?,
                is_kept_out,
            );
        }

        // A provider that has moved here may only have hidden its copy, instead of replacing it.
        let has_moved =
            |name: &&InstanceKey| listed.get(*name).is_some_and(|own| own.mark.is_none());
        plan.remove.extend(state.kept.iter().filter(has_moved).cloned());

        // An outdated copy is better than none, so it is renewed until its update succeeds.
        let updated = plan.register.iter().map(|(name, _)| name);
        kept.extend(updated.filter(|name| current.contains_key(*name)).cloned());
        kept.extend(plan.renew.iter().chain(&plan.hold).cloned());
        state.kept = kept;
        Some(plan)
    }

    /// Registers and removes the copies of `plan`, and records the result.
    async fn carry_out(&self, plan: Plan, clock: &Clock) {
        let start_ms = clock.now_ms();
        self.state.borrow_mut().copying.busy_since_ms = Some(start_ms);

        let mut result = ComparisonResult {
            copies: plan.renew.len(),
            held: plan.hold.len(),
            postponed: plan.register.len() + plan.remove.len(),
            refused: Vec::new(),
        };

        let register = plan.register.into_iter().map(|(name, copy)| (name, Some(copy)));
        let remove = plan.remove.into_iter().map(|name| (name, None));
        let mut responses = stream::iter(register.chain(remove))
            .take_while(|_| future::ready(clock.now_ms() - start_ms < PLAN_AGE_MS_MAX))
            .map(|(name, copy)| self.change(name, copy))
            .buffer_unordered(CONCURRENCY);

        let mut last_error = None;
        while let Some((name, is_registration, response)) = responses.next().await {
            result.postponed -= 1;
            if is_registration && response.as_ref().err().is_none_or(is_rejection) {
                let answered_at_ms = &mut self.state.borrow_mut().answered_at_ms;
                answered_at_ms.entry(name.clone()).or_insert(clock.now_ms());
            }

            match response {
                Ok(()) if is_registration => {
                    result.copies += 1;
                    self.state.borrow_mut().kept.insert(name);
                }
                Ok(()) => {}
                Err(error) if is_registration && is_about_one_instance(&error) => {
                    result.refused.push(format!("{} {}: {error}", name.0, name.1));
                }
                Err(error) => last_error = Some(error),
            }
        }
        result.refused.sort();

        let mut state = self.state.borrow_mut();
        state.copying.finish(last_error.as_ref());
        state.comparison = Some(result);
    }

    /// Registers `copy`, or removes the copy if there is none. Returns the name, whether this was a
    /// registration, and the response.
    async fn change(
        &self,
        name: InstanceKey,
        copy: Option<Value>,
    ) -> (InstanceKey, bool, Result<(), Error>) {
        let is_registration = copy.is_some();
        let response = match copy {
            Some(copy) => self.registry.register(&name, copy).await,
            None => self.registry.remove(&name).await,
        };
        (name, is_registration, response)
    }
}

/// Returns whether `error` is a definite response, rather than a sign of an outage or of overload.
fn is_rejection(error: &Error) -> bool {
    error.status().is_some_and(|status| status < 500 && status != 429)
}

/// Returns whether a registration was rejected as invalid, conflicting or too large.
fn is_about_one_instance(error: &Error) -> bool {
    matches!(error.status(), Some(400 | 409 | 413))
}

/// Returns the delay before the next read, given the durations of the last two.
///
/// Large lists make every read slow. A single slow one is usually caused by an election or a
/// stalled server, and must not leave the copies out of date for five times as long.
fn pause_after(latest: Duration, previous: Duration) -> Duration {
    (latest.min(previous) * DELAY_FACTOR).clamp(DELAY_MIN, DELAY_MAX)
}
