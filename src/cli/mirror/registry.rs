//! `roost mirror --eureka`, `--consul`, `--nacos` and `--etcd`: shows the instances of another registry in roost, and those of roost there.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use serde_json::{Value, json};

use crate::cli::output::{CliError, Output};
use crate::cli::signal::interrupted;
use crate::client::Error;
use crate::clock::Clock;
use crate::mirror::registry::{
    AT_ONCE, CopyChange, Doubt, Instances, LEASE_S, MirroredName, Plan, Registry,
};

/// Shortest pause between two comparisons.
const PAUSE: Duration = Duration::from_secs(5);
/// If a comparison takes long, the pause is this many times as long, so that large lists do not keep the servers busy.
const REST: u32 = 5;
/// Interval between two signs of life for a copy, and the longest pause.
const RENEWAL: Duration = Duration::from_secs(LEASE_S / 3);

/// One registry, and its instances when they could be read last.
struct MirroredRegistry {
    registry: Box<dyn Registry>,
    known: Option<Instances>,
}

impl MirroredRegistry {
    /// Error: the instances cannot be read.
    async fn read(&mut self) -> Result<(), Error> {
        self.known = Some(self.registry.instances().await?);
        Ok(())
    }
}

/// One direction.
#[derive(Default)]
struct Way {
    doubt: Doubt,
    /// When each copy was renewed, ms.
    renewed: BTreeMap<MirroredName, u64>,
}

/// How many copies there are, and which instances the other registry refuses, with the reason.
#[derive(Clone, Debug, Default, PartialEq)]
struct Copied {
    count: usize,
    refused: Vec<String>,
}

impl Way {
    /// Brings the copies in `to` in step. Error: a request failed; the next comparison repeats it.
    async fn follow(
        &mut self,
        from: &MirroredRegistry,
        to: &MirroredRegistry,
        now_ms: u64,
    ) -> Result<Copied, Error> {
        let (Some(originals), Some(present)) = (&from.known, &to.known) else {
            return Ok(Copied::default());
        };
        let mut plan = Plan::new(originals, present, &mut self.doubt, now_ms);
        let has_moved = |name: &&MirroredName| {
            present.get(*name).is_some_and(|instance| instance.mark.is_none())
        };
        if to.registry.keeps_copies() {
            plan.remove.extend(self.renewed.keys().filter(has_moved).cloned());
        }
        let is_due = |name: &MirroredName| {
            let renewed = self.renewed.get(name).map(|at_ms| Duration::from_millis(now_ms - at_ms));
            renewed.is_none_or(|ago| ago >= RENEWAL)
        };
        let count = plan.register.len() + plan.renew.len();
        let registry = &*to.registry;
        let register =
            plan.register.into_iter().map(|(name, copy)| (name, CopyChange::Register(copy)));
        let renew = plan.renew.into_iter().filter(is_due).map(|name| (name, CopyChange::Renew));
        let remove = plan.remove.into_iter().map(|name| (name, CopyChange::Remove));
        let registered = all(registry, register.collect()).await;
        let renewed = all(registry, renew.collect()).await;
        let removed = all(registry, remove.collect()).await;
        self.renewed.extend(registered.done.into_iter().chain(renewed.done).map(|it| (it, now_ms)));
        self.renewed.retain(|name, _| !removed.done.contains(name));
        let failed = registered.failed.or(renewed.failed).or(removed.failed);
        let refused = registered.refused;
        failed.map_or(Ok(Copied { count: count - refused.len(), refused }), Err)
    }
}

/// The results of requests for copies.
#[derive(Default)]
struct Results {
    done: Vec<MirroredName>,
    /// The instances that the registry does not accept, with the reason.
    refused: Vec<String>,
    /// The last error that is not about one instance.
    failed: Option<Error>,
}

/// Requests these changes, several at the same time.
async fn all(registry: &dyn Registry, changes: Vec<(MirroredName, CopyChange)>) -> Results {
    let request = async |(name, change): (MirroredName, CopyChange)| {
        (registry.change(&name, change).await, name)
    };
    let mut answers = futures::stream::iter(changes).map(request).buffer_unordered(AT_ONCE);
    let mut results = Results::default();
    while let Some((answer, name)) = answers.next().await {
        match answer {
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

/// Runs until interrupted. `old` is the other registry, which has this name, `new` are nodes.
pub(super) async fn execute(
    name: &str,
    old: Box<dyn Registry>,
    new: Box<dyn Registry>,
    output: Output,
) -> Result<(), CliError> {
    let side = |registry| MirroredRegistry { registry, known: None };
    let (mut old, mut new) = (side(old), side(new));
    let (mut there, mut back) = (Way::default(), Way::default());
    let clock = Clock::system();
    let following = async {
        let mut shown = None;
        let mut took_before = Duration::ZERO;
        loop {
            let now_ms = clock.now_ms();
            let (old_read, new_read) = tokio::join!(old.read(), new.read());
            // If one side cannot be read, the copies of its instances stay. What one refuses must not end the copies in the other.
            let there = match &new_read {
                Ok(()) => there.follow(&old, &new, now_ms).await,
                Err(_) => Ok(Copied::default()),
            };
            let back = match &old_read {
                Ok(()) => back.follow(&new, &old, now_ms).await,
                Err(_) => Ok(Copied::default()),
            };
            let state = old_read.and(new_read).and_then(|()| Ok((there?, back?)));
            let state = state.map_err(|error| error.to_string());
            if shown.as_ref() != Some(&state) {
                let (value, text) = state_report(name, &state);
                output.result(&value, || text)?;
                shown = Some(state);
            }
            let took = Duration::from_millis(clock.now_ms() - now_ms);
            tokio::time::sleep(pause_after(took, took_before)).await;
            took_before = took;
        }
    };
    tokio::select! {
        failed = following => failed,
        () = interrupted() => Ok(()),
    }
}

/// Returns the pause before the next comparison, given the duration of the last two.
///
/// Large lists make every comparison slow. A single slow one is usually an election or a stalled
/// server, and must not leave the copies out of date for five times as long.
fn pause_after(took: Duration, took_before: Duration) -> Duration {
    (took.min(took_before) * REST).clamp(PAUSE, RENEWAL)
}

/// Returns the state as JSON and as text.
fn state_report(name: &str, state: &Result<(Copied, Copied), String>) -> (Value, String) {
    match state {
        Ok((there, back)) => {
            let refused: Vec<&String> = there.refused.iter().chain(&back.refused).collect();
            let (there, back) = (there.count, back.count);
            let mut value = json!({"state": "current", "from_roost": back, "not_copied": refused});
            value[format!("from_{}", name.to_lowercase())] = json!(there);
            let mut text = format!(
                "current: {there} instances of {name} are in roost, {back} of roost in {name}\n"
            );
            text.extend(refused.iter().map(|why| format!("not copied: {why}\n")));
            (value, text)
        }
        Err(why) => (
            json!({"state": "failing", "reason": why}),
            format!("failing, copies stay for {LEASE_S} s unless they can be renewed: {why}\n"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_comparison_does_not_delay_the_next() {
        let slow = Duration::from_secs(6);

        assert_eq!(pause_after(slow, Duration::from_millis(10)), PAUSE);
        assert_eq!(pause_after(slow, slow), slow * REST);
    }
}
