//! `roost mirror --eureka`, `--consul`, `--nacos` and `--etcd`: mirrors service instances between
//! another registry and roost, in both directions.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use serde_json::{Value, json};

use roost_client::client::Error;
use roost_net::clock::Clock;

use crate::cli::output::{CliError, Output};
use crate::cli::signal::interrupted;
use crate::mirror::registry::{
    CONCURRENCY, CopyChange, InstanceKey, Instances, LEASE_S, Plan, Registry, RemovalGuard,
};

/// The minimum delay between comparisons.
const DELAY_MIN: Duration = Duration::from_secs(5);
/// After a slow comparison, the delay is this multiple of its duration, so that large lists do not
/// keep the servers busy.
const DELAY_FACTOR: u32 = 5;
/// The heartbeat interval for copies, which is also the maximum delay between comparisons.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(LEASE_S / 3);

/// A registry, with its instances as of the last successful read.
struct MirroredRegistry {
    registry: Box<dyn Registry>,
    known: Option<Instances>,
}

impl MirroredRegistry {
    /// Refreshes `known`. On failure, the previous instances are kept.
    async fn refresh(&mut self) -> Result<(), Error> {
        self.known = Some(self.registry.instances().await?);
        Ok(())
    }
}

/// The state of mirroring in one direction.
#[derive(Default)]
struct Direction {
    doubt: RemovalGuard,
    /// When each copy was last renewed, in milliseconds.
    renewed: BTreeMap<InstanceKey, u64>,
}

/// The number of copies, and the instances that the target rejected, with reasons.
#[derive(Clone, Debug, Default, PartialEq)]
struct Copied {
    count: usize,
    refused: Vec<String>,
}

impl Direction {
    /// Brings the copies in `to` in line with the instances in `from`. Fails if a request fails, in
    /// which case the next comparison retries it.
    async fn sync(
        &mut self,
        from: &MirroredRegistry,
        to: &MirroredRegistry,
        now_ms: u64,
    ) -> Result<Copied, Error> {
        let (Some(originals), Some(current)) = (&from.known, &to.known) else {
            return Ok(Copied::default());
        };
        let mut plan = Plan::new(originals, current, &mut self.doubt, now_ms);

        // Also remove a copy if its instance now registers in the target directly. An instance
        // without a mark is not one of the mirror's copies.
        let has_moved = |name: &&InstanceKey| {
            current.get(*name).is_some_and(|instance| instance.mark.is_none())
        };
        if to.registry.keeps_copies() {
            plan.remove.extend(self.renewed.keys().filter(has_moved).cloned());
        }

        let is_due = |name: &InstanceKey| {
            let renewed = self.renewed.get(name).map(|at_ms| Duration::from_millis(now_ms - at_ms));
            renewed.is_none_or(|ago| ago >= RENEWAL_INTERVAL)
        };
        let count = plan.register.len() + plan.renew.len();
        let registry = &*to.registry;
        let register =
            plan.register.into_iter().map(|(name, copy)| (name, CopyChange::Register(copy)));
        let renew = plan.renew.into_iter().filter(is_due).map(|name| (name, CopyChange::Renew));
        let remove = plan.remove.into_iter().map(|name| (name, CopyChange::Remove));

        let registered = apply_changes(registry, register.collect()).await;
        let renewed = apply_changes(registry, renew.collect()).await;
        let removed = apply_changes(registry, remove.collect()).await;

        self.renewed
            .extend(registered.done.into_iter().chain(renewed.done).map(|key| (key, now_ms)));
        self.renewed.retain(|name, _| !removed.done.contains(name));
        let last_error = registered.failed.or(renewed.failed).or(removed.failed);
        let refused = registered.refused;
        last_error.map_or(Ok(Copied { count: count - refused.len(), refused }), Err)
    }
}

/// The results of a batch of changes to copies.
#[derive(Default)]
struct Results {
    done: Vec<InstanceKey>,
    /// The instances that the registry rejected, with reasons.
    refused: Vec<String>,
    /// The last error that was not specific to one instance.
    failed: Option<Error>,
}

/// Applies `changes` concurrently.
async fn apply_changes(
    registry: &dyn Registry,
    changes: Vec<(InstanceKey, CopyChange)>,
) -> Results {
    let request = async |(name, change): (InstanceKey, CopyChange)| {
        (registry.change(&name, change).await, name)
    };
    let mut responses = futures::stream::iter(changes).map(request).buffer_unordered(CONCURRENCY);

    let mut results = Results::default();
    while let Some((response, name)) = responses.next().await {
        match response {
            Ok(()) => results.done.push(name),
            Err(error) if error.status() == Some(400) => {
                results.refused.push(format!("{} {}: {error}", name.0, name.1));
            }
            Err(error) => results.failed = Some(error),
        }
    }

    results.refused.sort();
    results
}

/// Mirrors in both directions until interrupted. `external` is the registry called `name`.
pub(super) async fn execute(
    name: &str,
    external: Box<dyn Registry>,
    roost: Box<dyn Registry>,
    output: Output,
) -> Result<(), CliError> {
    let side = |registry| MirroredRegistry { registry, known: None };
    let mut external = side(external);
    let mut roost = side(roost);
    let mut to_roost = Direction::default();
    let mut from_roost = Direction::default();
    let clock = Clock::system();

    let mirroring = async {
        let mut shown = None;
        let mut previous_elapsed = Duration::ZERO;
        loop {
            let now_ms = clock.now_ms();
            let (external_read, roost_read) = tokio::join!(external.refresh(), roost.refresh());

            // If one side cannot be read, the copies of its instances are kept. A failure in one
            // direction must not stop the renewals in the other.
            let to_roost = match &roost_read {
                Ok(()) => to_roost.sync(&external, &roost, now_ms).await,
                Err(_) => Ok(Copied::default()),
            };
            let from_roost = match &external_read {
                Ok(()) => from_roost.sync(&roost, &external, now_ms).await,
                Err(_) => Ok(Copied::default()),
            };

            let state = external_read.and(roost_read).and_then(|()| Ok((to_roost?, from_roost?)));
            let state = state.map_err(|error| error.to_string());
            if shown.as_ref() != Some(&state) {
                let (value, text) = state_report(name, &state);
                output.result(&value, || text)?;
                shown = Some(state);
            }

            let elapsed = Duration::from_millis(clock.now_ms() - now_ms);
            tokio::time::sleep(pause_after(elapsed, previous_elapsed)).await;
            previous_elapsed = elapsed;
        }
    };

    tokio::select! {
        result = mirroring => result,
        () = interrupted() => Ok(()),
    }
}

/// Returns the delay before the next comparison, given the durations of the last two.
///
/// Large lists make every comparison slow. A single slow one is usually caused by an election or a
/// stalled server, and must not leave the copies out of date for five times as long.
fn pause_after(latest: Duration, previous: Duration) -> Duration {
    (latest.min(previous) * DELAY_FACTOR).clamp(DELAY_MIN, RENEWAL_INTERVAL)
}

/// Formats the mirror's state as JSON and as text.
fn state_report(name: &str, state: &Result<(Copied, Copied), String>) -> (Value, String) {
    match state {
        Ok((to_roost, from_roost)) => {
            let refused: Vec<&String> =
                to_roost.refused.iter().chain(&from_roost.refused).collect();
            let to_roost = to_roost.count;
            let from_roost = from_roost.count;
            let mut value =
                json!({"state": "current", "from_roost": from_roost, "not_copied": refused});
            value[format!("from_{}", name.to_lowercase())] = json!(to_roost);

            let mut text = format!(
                "current: {to_roost} instances mirrored from {name} to roost, {from_roost} \
                     from roost to {name}\n"
            );
            text.extend(refused.iter().map(|reason| format!("not copied: {reason}\n")));
            (value, text)
        }
        Err(reason) => (
            json!({"state": "failing", "reason": reason}),
            format!(
                "failing, copies expire after {LEASE_S} s unless they can be renewed: {reason}\n"
            ),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_comparison_does_not_delay_the_next() {
        let slow = Duration::from_secs(6);

        assert_eq!(pause_after(slow, Duration::from_millis(10)), DELAY_MIN);
        assert_eq!(pause_after(slow, slow), slow * DELAY_FACTOR);
    }
}
