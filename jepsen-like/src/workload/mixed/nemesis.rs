//! An operator that runs drains, overrides, deregistrations, undos and restores against the
//! contenders.
//!
//! None of these commands may affect a lock, whatever their outcome. The lock checkers therefore
//! need not know about them, and the history lists them only to help explain a violation.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use serde::Serialize;
use tokio::time::sleep;

use super::contender::{self, LOCKS, SERVICE};
use super::{Context, operator};

const PAUSE_MS: RangeInclusive<u64> = 50..=300;
/// The backup that `restore` reads, in the command's working directory.
const BACKUP: &str = "nemesis.backup";

/// A command that the nemesis ran.
#[derive(Debug, Serialize)]
pub struct Command {
    /// When the command started.
    pub start_us: u64,
    /// When the command ended.
    pub end_us: u64,
    /// The arguments of `roost`.
    pub line: String,
    /// The error, if the command failed.
    pub error: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Drain,
    Override,
    Deregister,
    Undo,
    Restore,
}

const ACTIONS: [Action; 5] =
    [Action::Drain, Action::Override, Action::Deregister, Action::Undo, Action::Restore];

/// Repeatedly runs all actions in random order. After the schedule has ended, repeats only those
/// that have not succeeded yet.
pub(super) async fn run(context: Context) -> Result<(), String> {
    // 200 selects the nemesis's own random sequence. The contenders use numbers from 100.
    let mut nemesis = Nemesis { random: context.world.random(200), context, site: 1 };
    let mut missing = BTreeSet::from(ACTIONS);

    while !nemesis.context.should_stop(missing.is_empty()) {
        let mut actions = ACTIONS;
        actions.shuffle(&mut nemesis.random);

        for action in actions {
            if nemesis.context.should_stop(!missing.contains(&action)) {
                continue;
            }

            nemesis.site = nemesis.random.random_range(1..=nemesis.context.world.nodes);
            if nemesis.perform(action).await {
                missing.remove(&action);
            }

            // The contenders keep running until every action has succeeded once.
            nemesis.context.is_nemesis_covered.store(missing.is_empty(), Ordering::Relaxed);
            sleep(Duration::from_millis(nemesis.random.random_range(PAUSE_MS))).await;
        }
    }

    for action in missing {
        let reason = format!("the nemesis never succeeded with {action:?}");
        nemesis.context.recorded().uncovered.push(reason);
    }
    Ok(())
}

struct Nemesis {
    context: Context,
    random: StdRng,
    /// The site from which the current action's commands are run.
    site: u8,
}

impl Nemesis {
    /// Performs `action` and returns whether it succeeded.
    async fn perform(&mut self, action: Action) -> bool {
        let host = self.choose_host();
        let lock = LOCKS[self.random.random_range(0..LOCKS.len())].znode();

        match action {
            Action::Drain => self.run(format!("drain --ip {host} --deadline 2s --no-wait")).await,
            Action::Override => {
                let selection = format!("--pattern /** --ip {host}");
                let effect = "--status out_of_service --ttl 2s --reason chaos --force";
                self.run(format!("override set nemesis {selection} {effect}")).await
            }
            Action::Deregister => self.run(format!("deregister --ip {host}")).await,
            Action::Undo => {
                // This usually fails, because nothing in a lock's directory may be restored.
                self.run(format!("undo {lock}")).await;

                // An instance can come back only while its session lasts, so remove one now.
                self.run(format!("deregister --ip {host}")).await;
                let is_znode_undone = self.run(format!("undo /services/{SERVICE}")).await;
                is_znode_undone || self.run(format!("undo /etcd/service/{SERVICE}")).await
            }
            Action::Restore => {
                // The file does not exist before the first backup.
                let _ = std::fs::remove_file(self.context.endpoints.work_dir.path().join(BACKUP));
                if !self.run(format!("backup {BACKUP}")).await {
                    return false;
                }

                // Give the holders in the backup time to release their locks.
                sleep(Duration::from_millis(self.random.random_range(PAUSE_MS))).await;
                self.run(format!("restore {BACKUP} --path {lock} --force")).await
            }
        }
    }

    /// Chooses a contender's host, preferring the one that was last seen holding a randomly chosen
    /// lock.
    fn choose_host(&mut self) -> String {
        let mut hosts = contender::hosts();
        hosts.shuffle(&mut self.random);

        let lock = LOCKS[self.random.random_range(0..LOCKS.len())].directory;
        let recorded = self.context.recorded();
        let sighting = recorded.sightings.iter().rfind(|sighting| sighting.lock == lock);
        let oldest =
            sighting.and_then(|sighting| sighting.entries.iter().min_by_key(|(_, czxid)| **czxid));
        let Some((value, _)) = oldest else { return hosts.swap_remove(0) };

        let mut words = value.split(|c: char| !c.is_ascii_digit() && c != '.');
        let holder = words.find(|word| hosts.iter().any(|host| host == word));
        holder.map_or_else(|| hosts[0].clone(), str::to_owned)
    }

    /// Runs a command and returns whether it succeeded.
    async fn run(&self, line: String) -> bool {
        let start_us = self.context.now_us();
        let result = operator::run(&self.context.endpoints, self.site, &line).await;
        let end_us = self.context.now_us();

        let error = result.as_ref().err().map(ToString::to_string);
        self.context.recorded().commands.push(Command { start_us, end_us, line, error });
        result.is_ok()
    }
}
