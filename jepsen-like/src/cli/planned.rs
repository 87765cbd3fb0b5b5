//! Makes the runs of a long command: overlaps them, repeats those that the machine has disturbed,
//! and saves each one, so that an interrupted command can resume.

use std::path::PathBuf;
use std::sync::Arc;

use futures::{Stream, StreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::options::schedule_for;
use super::write_file;
use crate::fault::Net;
use crate::report::has_late_timers;
use crate::run::{RunResult, Testbed};
use crate::schedule::{Scenario, Schedule};
use crate::target::System;
use crate::workload::Workload;

/// How many times one command attempts a run.
const ATTEMPTS_MAX: usize = 3;

/// One system with one workload under one schedule.
pub(super) struct PlannedRun {
    pub(super) system: Arc<dyn System>,
    pub(super) schedule: Schedule,
    pub(super) workload: Workload,
    pub(super) timeout_ms: u64,
    pub(super) net: Net,
    pub(super) dir: PathBuf,
    /// Held while a cluster starts. That takes far more CPU time than the run itself, so clusters
    /// that started together would disturb the runs in progress.
    pub(super) starting: Arc<Mutex<()>>,
}

/// All attempts at one run.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Attempts {
    /// Describes what was run, so that a command with other settings does not resume from it.
    setup: String,
    /// The attempt that counts, or `None` if there is none yet.
    pub(super) result: Option<RunResult>,
    /// How many runs could overlap in the command that made the last attempt.
    pub(super) jobs: Option<u8>,
    /// The attempts that finished, but were repeated.
    pub(super) repeated: Vec<RunResult>,
    /// Why the attempts that did not finish failed.
    pub(super) failures: Vec<String>,
}

impl Attempts {
    /// Makes the run count as unfinished, if it only counted because it had no attempts left.
    pub(super) fn reopen_if_late(&mut self) {
        self.repeated.extend(self.result.take_if(|result| should_repeat(result, has_late_timers)));
    }
}

/// Returns whether to repeat a run. One that broke a promise always counts, so that repeating it
/// cannot hide the violation.
fn should_repeat(result: &RunResult, is_doubtful: fn(&RunResult) -> bool) -> bool {
    let mut promised =
        result.verdicts.iter().filter(|(name, _)| !result.unpromised.contains(*name));
    is_doubtful(result) && !promised.any(|(_, verdict)| verdict.is_violated())
}

/// Completes each run, up to `jobs` at a time, and repeats one if it `is_doubtful`. Yields the
/// index and the attempts of each run when it ends.
pub(super) fn complete_all(
    runs: Vec<(PlannedRun, Attempts)>,
    jobs: u8,
    is_doubtful: fn(&RunResult) -> bool,
) -> impl Stream<Item = Result<(usize, Attempts), String>> {
    let tasks = stream::iter(runs).enumerate().map(move |(index, (run, attempts))| {
        tokio::spawn(async move { Ok((index, run.complete(attempts, jobs, is_doubtful).await?)) })
    });
    let tasks = tasks.buffer_unordered(jobs.into());
    tasks.map(|task| task.unwrap_or_else(|err| Err(format!("a task failed: {err}"))))
}

impl PlannedRun {
    pub(super) fn label(&self) -> String {
        let Schedule { seed, scenario, .. } = self.schedule;
        let (name, workload) = (self.system.name(), self.workload.name());
        match scenario {
            // A schedule file has this scenario too, although its faults are not random.
            Scenario::Random => format!("{name} ({workload}) with seed {seed}"),
            _ => format!("{name} ({workload}) with seed {seed} in the scenario {scenario}"),
        }
    }

    fn file(&self, extension: &str) -> PathBuf {
        self.dir.join(format!("{}-{}.{extension}", self.system.name(), self.workload.name()))
    }

    /// Returns the attempts to begin with: none, or those of an earlier command if `is_resumed`.
    /// `version` is that of the system.
    pub(super) fn earlier_attempts(&self, version: &str, is_resumed: bool) -> Attempts {
        let PlannedRun { system, schedule, timeout_ms, net, .. } = self;
        let settings = system.settings();
        let setup = format!("{version}\n{settings}\ntimeout {timeout_ms}ms\n{net:?}\n{schedule}");

        // A file that an interruption has cut short is as good as none.
        let text = is_resumed.then(|| std::fs::read_to_string(self.file("run.json")).ok());
        let saved = text.flatten().and_then(|text| serde_json::from_str::<Attempts>(&text).ok());
        saved.filter(|it| it.setup == setup).unwrap_or(Attempts { setup, ..Attempts::default() })
    }

    /// Attempts the run until one attempt counts. If all of them fail, the runs of the other
    /// systems are still valid, so this fails only if it cannot write its files.
    async fn complete(
        self,
        mut attempts: Attempts,
        jobs: u8,
        is_doubtful: fn(&RunResult) -> bool,
    ) -> Result<Attempts, String> {
        let label = self.label();
        for attempt in 1..=ATTEMPTS_MAX {
            if attempts.result.is_some() {
                break;
            }

            println!("starting {label} …");
            attempts.jobs = Some(jobs);
            match self.attempt().await {
                Ok(result) if should_repeat(&result, is_doubtful) && attempt < ATTEMPTS_MAX => {
                    println!("{label} is repeated (timer lag: {:.0} ms)", result.lag_ms());
                    attempts.repeated.push(result);

                    let kept = self.file(&format!("repeated-{}.jsonl", attempts.repeated.len()));
                    let renamed = std::fs::rename(self.file("jsonl"), &kept);
                    renamed.map_err(|err| format!("{}: {err}", kept.display()))?;
                }
                Ok(result) => attempts.result = Some(result),
                Err(reason) => {
                    println!("{label} failed: {reason}");
                    attempts.failures.push(format!("{label}: {reason}"));
                }
            }

            let text = serde_json::to_string(&attempts).map_err(|err| err.to_string())?;
            write_file(&self.file("run.json"), &text)?;
        }
        Ok(attempts)
    }

    async fn attempt(&self) -> Result<RunResult, String> {
        let testbed = self.start().await?;
        self.run_on(testbed).await
    }

    /// Starts a fresh cluster for this run.
    pub(super) async fn start(&self) -> Result<Testbed, String> {
        let system = Arc::clone(&self.system);
        let schedule = schedule_for(system.as_ref(), &self.schedule);

        let _starting = self.starting.lock().await;
        Testbed::start(system, &schedule, self.workload, self.net, &self.dir).await
    }

    /// Runs the workload and the faults on the cluster that [`Self::start`] returned.
    pub(super) async fn run_on(&self, testbed: Testbed) -> Result<RunResult, String> {
        testbed.complete(self.timeout_ms, &self.dir).await
    }
}

#[cfg(test)]
mod tests {
    use super::{Attempts, has_late_timers, should_repeat};
    use crate::check::Verdict;
    use crate::check::registry::Distribution;
    use crate::judge::LOST;
    use crate::report::tests::result;

    #[test]
    fn a_run_with_late_timers_is_repeated_unless_it_broke_a_promise() {
        let mut run = result("roost", 0, &[]);
        assert!(!should_repeat(&run, has_late_timers));

        run.timer_lag_ms = Distribution::new(vec![900.0]);
        assert!(should_repeat(&run, has_late_timers));

        run.verdicts.insert(LOST.into(), Verdict::from_violations(vec!["p1".into()]));
        assert!(!should_repeat(&run, has_late_timers));

        run.unpromised.insert(LOST.into());
        assert!(should_repeat(&run, has_late_timers));
    }

    #[test]
    fn only_a_late_run_is_reopened_and_its_attempt_stays_on_record() {
        for (lag_ms, is_reopened) in [(1.0, false), (900.0, true)] {
            let mut run = result("roost", 0, &[]);
            run.timer_lag_ms = Distribution::new(vec![lag_ms]);

            let mut attempts = Attempts { result: Some(run), ..Attempts::default() };
            attempts.reopen_if_late();
            assert_eq!(attempts.result.is_none(), is_reopened);
            assert_eq!(attempts.repeated.len(), usize::from(is_reopened));
        }
    }
}
