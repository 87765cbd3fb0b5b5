//! The task that subscribes to one registry. It reads the streams, periodically verifies the
//! instance lists, and writes them to the disk cache.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::backoff::Backoff;
use super::feed::{self, Feed, Positions};
use super::instance::{Entries, Instance, hidden_paths};
use super::list::{Origin, ServiceList};
use super::registry::Registry;
use super::subscription::SubscriptionState;
use super::warnings::StaleWarning;
use crate::client::model::{ServiceEvent, Versions};
use crate::client::{Client, Error, FollowedEvent, StreamUpdate, stale_node_error};

/// How long a node has to start the stream.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The minimum interval between writes to the disk cache.
const STORE_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for more services before reopening the feed, so that services that are added
/// together cause only one reconnect.
const REOPEN_DEBOUNCE: Duration = Duration::from_millis(10);
/// A checksum mismatch triggers an immediate comparison with the registry, but no more often than
/// this.
const COMPARE_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// How often the registry is asked whether a forbidden service has become readable.
const FORBIDDEN_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How often the guards are checked in strict mode, where they only last for seconds.
const GUARD_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the instance lists of all wanted services up to date. Never returns.
pub(super) async fn run_subscriber(
    shared: Arc<SubscriptionState>,
    index: usize,
    registry: Registry,
) {
    let mut wanted = shared.wanted.subscribe();
    let now = Instant::now();
    let mut subscriber = RegistrySubscriber {
        compared_at: now,
        compare_at: now + compare_delay(&shared),
        warning: StaleWarning::new(&registry.warnings),
        shared,
        index,
        registry,
        backoff: Backoff::default(),
        forbidden: BTreeSet::new(),
        gone: BTreeMap::new(),
        dirty: BTreeSet::new(),
        store_at: None,
        check_guards_at: None,
    };

    subscriber.learn_members().await;

    let mut positions = Positions::default();
    loop {
        let services = wanted.borrow_and_update().clone();
        positions = subscriber.run_feed(&services, positions, &mut wanted).await;

        // Wait briefly, so that services that are added together cause only one reconnect.
        sleep(REOPEN_DEBOUNCE).await;
    }
}

/// The response of `GET /v1/version`.
#[derive(Deserialize)]
struct RegistryVersion {
    zxid: u64,
}

/// The state of the task that subscribes to one registry.
struct RegistrySubscriber {
    shared: Arc<SubscriptionState>,

    /// The index of `registry` among the subscription's registries.
    index: usize,
    registry: Registry,
    backoff: Backoff,
    warning: StaleWarning,
    compared_at: Instant,
    compare_at: Instant,
    /// The services that this client may not read. They are skipped until a comparison shows that
    /// access has been granted.
    forbidden: BTreeSet<String>,
    /// The services that have a local list but no longer exist at the registry, each with the zxid
    /// at which this was first noticed.
    gone: BTreeMap<String, u64>,
    /// The services whose current list has not been written to disk yet.
    dirty: BTreeSet<String>,
    store_at: Option<Instant>,
    /// Set while a list is guarded in strict mode.
    check_guards_at: Option<Instant>,
}

impl RegistrySubscriber {
    /// Subscribes to `services`, resuming from `positions`, until the set of wanted services
    /// changes. Returns the new positions.
    async fn run_feed(
        &mut self,
        services: &[String],
        positions: Positions,
        wanted: &mut watch::Receiver<Vec<String>>,
    ) -> Positions {
        self.warning.set_subjects(services);
        let mut feed = self.open(services, &positions);
        loop {
            if let Some(receipts) = self.shared.receipts(self.index) {
                receipts.set_received(feed.stream_positions());
            }

            let mut compare_at = self.compare_at;
            if !self.forbidden.is_empty() {
                compare_at = compare_at.min(self.compared_at + FORBIDDEN_RETRY_INTERVAL);
            }
            let store_at = self.store_at;
            let check_guards_at = self.check_guards_at;
            tokio::select! {
                _ = wanted.changed() => return feed.positions(),
                update = feed.next() => {
                    if let Err(error) = self.handle_update(&mut feed, update).await {
                        // One forbidden service must not block the others, so reconnect immediately
                        // without it.
                        if !(error.is("no_auth") && self.exclude_forbidden(services).await) {
                            let wait = reopen_delay(&error, &mut self.backoff, rand::random());
                            self.mark_down(error);
                            tokio::select! {
                                _ = wanted.changed() => return feed.positions(),
                                () = sleep(wait) => self.registry.learn_members().await,
                            }
                            self.registry.refresh_if_due().await;
                        }
                        feed = self.open(services, &feed.positions());
                    }
                }
                () = sleep_until(compare_at), if !services.is_empty() => {
                    let differing = self.compare(services, &feed.positions().zxids).await;
                    if !differing.is_empty() {
                        // Reopen the feed with fresh snapshots of these services. This also
                        // discovers any new paths under which they are registered.
                        let mut positions = feed.positions();
                        positions.zxids.retain(|service, _| !differing.contains(service));
                        feed = self.open(services, &positions);
                    }
                }
                () = sleep_until(store_at.unwrap_or(compare_at)), if store_at.is_some() => self.store().await,
                () = sleep_until(check_guards_at.unwrap_or(compare_at)), if check_guards_at.is_some() => {
                    let is_any_left = self.end_expired_guards(services);
                    self.check_guards_at = is_any_left.then(|| Instant::now() + GUARD_CHECK_INTERVAL);
                }
            }
        }
    }

    /// Asks for the other nodes, which is too late once the only configured one has failed. The
    /// stream then uses the same connection.
    async fn learn_members(&self) {
        let client = self.client(&Positions::default());
        let outcome = self.registry.learn_members_through(&client).await;

        // Report a long silence now, because the stream may have to wait just as long.
        if let Err(error @ Error::Timeout(_)) = outcome
            && self.shared.cache.is_none()
        {
            self.shared.mark_down(self.index, error.for_subscription());
        }
    }

    fn client(&self, positions: &Positions) -> Client {
        let client = self.registry.client().with_timeout(CONNECT_TIMEOUT);

        // Lists that are in use must not wait for a node that may hang. Nor may a start from the
        // disk cache, which follows the first failure.
        let can_wait = positions.zxids.is_empty() && self.shared.cache.is_none();
        if can_wait { client.waiting_if_busy() } else { client }
    }

    fn open(&self, services: &[String], positions: &Positions) -> Feed {
        let client = self.client(positions);
        let permitted = services.iter().filter(|service| !self.forbidden.contains(*service));
        let receipt_id = |stream| Some(self.shared.receipts(self.index)?.id(stream));
        let services: Vec<String> = permitted.cloned().collect();
        Feed::open(&client, &services, positions, receipt_id, self.registry.allows_stale())
    }

    /// Asks the registry which services are forbidden, and skips them from now on. Returns whether
    /// it found any new ones.
    async fn exclude_forbidden(&mut self, services: &[String]) -> bool {
        let client = self.registry.client().with_timeout(CONNECT_TIMEOUT);
        let Ok(versions) = client.versions(services).await else { return false };

        let mut found_new = false;
        for (service, reason) in versions.refused {
            found_new |=
                self.exclude(false, service, feed::forbidden("no_auth".to_owned(), &reason));
        }
        found_new
    }

    /// Excludes `service` from the next feed. Returns `false` if it was already excluded.
    fn exclude(&mut self, is_up: bool, service: String, error: Error) -> bool {
        self.shared.update(self.index, is_up, &service, |list| list.unconfirm(error));
        self.forbidden.insert(service)
    }

    /// Applies the result of [`Feed::next`]. Fails if the feed must be reopened.
    async fn handle_update(
        &mut self,
        feed: &mut Feed,
        update: Result<StreamUpdate<FollowedEvent>, Error>,
    ) -> Result<(), Error> {
        match update? {
            StreamUpdate::Event(FollowedEvent { event, is_strict }) => {
                if let ServiceEvent::Snapshot(snapshot) = &event
                    && let Err(error) = self.check_order(&snapshot.service, snapshot.to).await
                {
                    feed.forget_position(&snapshot.service);
                    return Err(error);
                }
                self.apply_event(event, is_strict, feed.is_up());
            }
            StreamUpdate::Stale { .. } => self.mark_down(stale_node_error()),
            StreamUpdate::Current => {
                self.shared.update(self.index, feed.is_up(), "", |_| false);
            }
        }

        if feed.is_up() {
            self.warning.record_success();
        }
        Ok(())
    }

    fn mark_down(&mut self, error: Error) {
        self.warning.record_failure(&error);
        self.shared.mark_down(self.index, error);
    }

    /// Checks that a snapshot of `service` at `zxid` may replace the current list. An older one may
    /// only if a quorum confirms that the cluster has not reached the list's zxid, which means that
    /// the cluster was created anew.
    async fn check_order(&self, service: &str, zxid: u64) -> Result<(), Error> {
        let known = self.shared.list_zxid(self.index, service);
        if zxid >= known {
            return Ok(());
        }

        let client = self.registry.client().with_timeout(CONNECT_TIMEOUT);
        let latest: RegistryVersion = client.ask("/v1/version", &[]).await?;
        if latest.zxid >= known {
            let reason = format!("the node's list of {service} is older than the current one");
            return Err(Error::Unreachable(reason));
        }
        Ok(())
    }

    /// Applies `event` to the instance lists. `is_up` is whether every stream has delivered an
    /// event.
    fn apply_event(&mut self, event: ServiceEvent, is_strict: bool, is_up: bool) {
        let now_ms = self.shared.now_ms();
        let hold_ms = self.guard_ms();
        let mut is_guarded = false;
        let mut settle_guard = |list: &mut ServiceList| {
            if is_up {
                list.resume(now_ms);
            }
            list.set_strict(is_strict);
            let has_ended = list.end_guard(now_ms, hold_ms);
            is_guarded = list.is_guarded();
            has_ended
        };

        match event {
            ServiceEvent::Snapshot(snapshot) => {
                let service = snapshot.service.clone();
                self.forbidden.remove(&service);
                let zxid = snapshot.to;
                let hidden = hidden_paths(&snapshot);
                let (entries, ..) = Entries::from_delta(snapshot);
                let is_changed = self.shared.update(self.index, is_up, &service, |list| {
                    let had_hidden = list.hidden_count() > 0;
                    let is_changed = list.replace(zxid, entries, now_ms);
                    let is_changed = list.record_hidden(hidden) || had_hidden || is_changed;
                    settle_guard(list) || is_changed
                });
                self.schedule_store(service, is_changed);
            }
            ServiceEvent::Delta(delta) => {
                let service = delta.service.clone();
                let zxid = delta.to;
                let sign = delta.sign.as_deref().and_then(feed::parse_checksum);
                let hidden = hidden_paths(&delta);
                let (entries, removes, left) = Entries::from_delta(delta);
                let mut is_mismatch = false;

                let is_changed = self.shared.update(self.index, is_up, &service, |list| {
                    let is_newer = zxid > list.zxid();
                    let is_changed = list.change(zxid, entries, &removes, now_ms);
                    let is_changed = list.record_hidden(hidden) || is_changed;

                    // The guard, which keeps departed instances if a list would become empty, must
                    // not keep those that deregistered deliberately. Skip this for a delta that the
                    // list already reflects.
                    if is_newer {
                        list.forget(&left);
                    }
                    is_mismatch = sign.is_some_and(|sign| sign != list.sign());
                    settle_guard(list) || is_changed
                });

                // The list's checksum differs from the registry's, so compare as soon as the rate
                // limit allows.
                if is_mismatch {
                    self.compare_at = self.compare_at.min(self.compared_at + COMPARE_INTERVAL_MIN);
                }
                self.schedule_store(service, is_changed);
            }
            ServiceEvent::Refused(refusal) => {
                let error = feed::forbidden(refusal.code, "read permission was revoked");
                self.exclude(is_up, refusal.service, error);
            }
            ServiceEvent::Progress { .. } => {
                // No list has changed, but the event may mark the stream as up.
                self.shared.update(self.index, is_up, "", |_| false);
            }
            // A reset is followed by snapshots, so there is nothing to do yet.
            ServiceEvent::Reset(_) => return,
        }

        if is_strict && is_guarded {
            self.check_guards_at.get_or_insert(Instant::now() + GUARD_CHECK_INTERVAL);
        }
        self.backoff.succeeded();
    }

    /// Compares the local checksums with the registry's. Returns the services that need a new
    /// snapshot, because their lists have diverged or they are no longer forbidden.
    async fn compare(
        &mut self,
        services: &[String],
        positions: &BTreeMap<String, u64>,
    ) -> Vec<String> {
        self.compared_at = Instant::now();
        self.compare_at = self.compared_at + compare_delay(&self.shared);

        let client = self.registry.client().with_timeout(CONNECT_TIMEOUT);
        let differing = match client.versions(services).await {
            Ok(versions) => {
                let differs =
                    |service: &&String| self.needs_snapshot(service, positions, &versions);
                services.iter().filter(differs).cloned().collect()
            }
            // Try again at the next comparison.
            Err(_) => Vec::new(),
        };

        // End expired guards here too, because a service may not receive any more events.
        self.end_expired_guards(services);

        self.registry.refresh_if_due().await;
        differing
    }

    /// Ends the guards whose time is up. Returns whether any others remain.
    fn end_expired_guards(&self, services: &[String]) -> bool {
        let now_ms = self.shared.now_ms();
        let hold_ms = self.guard_ms();
        let mut is_any_left = false;
        for service in services {
            self.shared.update(self.index, false, service, |list| {
                let has_ended = list.end_guard(now_ms, hold_ms);
                is_any_left |= list.is_guarded();
                has_ended
            });
        }
        is_any_left
    }

    /// Returns whether `service` needs a new snapshot. A mismatch does not count while the latest
    /// change has not arrived yet, because a policy may be delaying it.
    fn needs_snapshot(
        &mut self,
        service: &String,
        positions: &BTreeMap<String, u64>,
        versions: &Versions,
    ) -> bool {
        if versions.refused.contains_key(service) {
            return false;
        }

        // Access has just been granted, and the service was skipped until now.
        if self.forbidden.remove(service) {
            return true;
        }

        let list = self.shared.list(self.index, service).unwrap_or_default();

        // A service that the registry does not list counts as empty, with a checksum of 0.
        let version = versions.versions.get(service);
        if list.sign()
            == version.and_then(|version| feed::parse_checksum(&version.sign)).unwrap_or(0)
        {
            self.gone.remove(service);
            return false;
        }

        // The checksums differ. A service that no longer exists has no revision, so use the zxid at
        // which it was first found missing.
        let changed_zxid = match version {
            Some(version) => version.revision,
            None => *self.gone.entry(service.clone()).or_insert(versions.zxid),
        };
        positions.get(service).is_some_and(|since| list.zxid().max(*since) >= changed_zxid)
    }

    /// Returns the `guard` option in ms.
    fn guard_ms(&self) -> u64 {
        u64::try_from(self.shared.options.guard.as_millis()).unwrap_or(u64::MAX)
    }

    fn schedule_store(&mut self, service: String, is_changed: bool) {
        if is_changed && self.shared.cache.is_some() {
            self.dirty.insert(service);
            self.store_at.get_or_insert(Instant::now() + STORE_INTERVAL);
        }
    }

    /// Writes the changed lists to the disk cache.
    async fn store(&mut self) {
        self.store_at = None;
        let Some(cache) = self.shared.cache.clone() else { return };
        let name = self.registry.name().to_owned();

        let mut lists: Vec<(String, u64, Vec<Instance>)> = Vec::new();
        for service in std::mem::take(&mut self.dirty) {
            let Some(list) = self.shared.list(self.index, &service) else { continue };
            if list.origin() == Origin::Registry {
                let instances = list.shown().map(|instance| (**instance).clone()).collect();
                lists.push((service, list.zxid(), instances));
            }
        }

        let written = tokio::task::spawn_blocking(move || {
            for (service, zxid, instances) in lists {
                cache.store(&name, &service, zxid, instances)?;
            }
            Ok::<(), std::io::Error>(())
        });
        // Ignore errors. At worst, the next start loads an older list.
        let _ = written.await;
    }
}

/// Returns the delay before reopening a failed stream: the delay that the registry requested plus
/// jittered backoff, so that clients do not all reconnect at the same time.
fn reopen_delay(error: &Error, backoff: &mut Backoff, random: u64) -> Duration {
    Duration::from_millis(error.retry_after_ms()) + backoff.failed(random)
}

/// Returns the delay until the next comparison: the configured interval, minus up to 40% of jitter.
fn compare_delay(shared: &SubscriptionState) -> Duration {
    let ms = u64::try_from(shared.options.compare.as_millis()).unwrap_or(u64::MAX).max(1);
    Duration::from_millis(ms - rand::random_range(0..=ms * 2 / 5))
}

#[cfg(test)]
mod tests {
    use super::{Backoff, Duration, Error, reopen_delay};
    use crate::client::Refusal;

    #[test]
    fn reopen_delay_adds_jitter_to_the_requested_delay() {
        let mut backoff = Backoff::default();
        let busy = Refusal { retry_after_ms: Some(1_000), ..Refusal::default() };
        let wait = reopen_delay(&Error::Refused(busy), &mut backoff, 70);
        assert_eq!(wait, Duration::from_millis(1_070));
        let gone = Error::Unreachable("gone".to_owned());
        assert_eq!(reopen_delay(&gone, &mut backoff, 150), Duration::from_millis(150));
    }
}
