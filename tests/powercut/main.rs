//! Tests storage against process kills and power cuts: nothing that was acknowledged is lost, and
//! the store always reopens and continues.
//!
//! `kill -9` leaves the page cache intact, so it only reveals what the process itself had not
//! written. A power cut is simulated by freezing the process and shutting down a loop-mounted file
//! system under it, which loses exactly the unsynced data. A failing disk is a file that the test
//! itself serves to the kernel.

#![cfg(target_os = "linux")]

mod child;
mod device;
mod failed_sync;
mod script;
mod volume;

use roost_net::testing::PollDeadline;

use std::env;
use std::fs::{self, DirEntry};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use script::Dice;
use volume::Volume;

/// The step count for a child that will be killed. It cannot finish this many in time.
const ENDLESS: u64 = 1_000_000;

#[test]
fn child_of_a_crash_test() {
    child::run();
}

#[test]
fn a_killed_process_loses_nothing_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let mut acked = 0;
    for round in 0..12 {
        acked = crash(dir.path(), 1, round, acked, |_| {});
    }
    verify(dir.path(), 1, acked);
}

#[test]
#[ignore = "needs root and loop devices: scripts/install-test-tools.sh"]
fn a_power_cut_on_ext4_loses_nothing_acknowledged() {
    cut_power("ext4", 4, 6);
}

#[test]
#[ignore = "needs root and loop devices: scripts/install-test-tools.sh"]
fn a_power_cut_on_xfs_loses_nothing_acknowledged() {
    cut_power("xfs", 2, 4);
}

/// Cuts the power `cuts` times for each of `stores` stores. `ROOST_POWER_STORES` overrides the
/// number of stores.
fn cut_power(kind: &str, stores: u64, cuts: u64) {
    let stores = env::var("ROOST_POWER_STORES").map_or(stores, |text| text.parse().unwrap());
    for seed in 100..100 + stores {
        let mut volume = Volume::create(kind);
        let mut acked = 0;
        for round in 0..cuts {
            acked = crash(&volume.path(), seed, round, acked, |child| {
                freeze(child);
                volume.cut().unwrap();
            });
            volume.restart().unwrap();
        }
        verify(&volume.path(), seed, acked);
    }
}

/// Kills the child process on drop, even if the test panics.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs the script until a moment that `seed` and `round` determine, calls `before_kill`, and kills
/// the child. Returns the last acknowledged step.
fn crash(dir: &Path, seed: u64, round: u64, acked: u64, before_kill: impl FnOnce(&Child)) -> u64 {
    let mut child = KillOnDrop(child::spawn(dir, seed, acked, ENDLESS));
    let lines = lines_of(&mut child.0);
    let mut dice = Dice::new(seed, round ^ 0xc0ffee);

    // The first crash may happen before anything is stored. Later ones happen after a number of
    // steps.
    let wanted = if round == 0 { 10 * dice.roll(3) } else { dice.roll(250) };
    let mut last = acked;
    let mut seen = 0;
    while seen < wanted {
        let line = lines.recv().unwrap_or_else(|_| {
            panic!("seed {seed} round {round}: the child failed after step {last}")
        });
        last = last.max(parse_step(&line, "ack "));
        seen += u64::from(line.starts_with("ack "));
    }

    // Crash at an arbitrary point within a commit, or while the store is opening.
    thread::sleep(Duration::from_micros(dice.roll(if wanted == 0 { 200_000 } else { 4_000 })));
    before_kill(&child.0);
    drop(child);
    lines.iter().fold(last, |last, line| last.max(parse_step(&line, "ack ")))
}

/// Reopens the store and checks it against the script.
fn verify(dir: &Path, seed: u64, acked: u64) {
    let mut child = KillOnDrop(child::spawn(dir, seed, acked, 0));
    let lines = lines_of(&mut child.0);
    assert!(child.0.wait().unwrap().success(), "seed {seed}");
    assert!(lines.iter().any(|line| parse_step(&line, "open ") >= acked), "seed {seed}");
}

fn lines_of(child: &mut Child) -> mpsc::Receiver<String> {
    let out = BufReader::new(child.stdout.take().unwrap());
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || out.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    receiver
}

/// Returns the number after `prefix`, or 0 if `line` does not start with it.
fn parse_step(line: &str, prefix: &str) -> u64 {
    line.strip_prefix(prefix).map_or(0, |step| step.parse().unwrap())
}

/// Stops every thread of the process, as a power cut would.
fn freeze(child: &Child) {
    let status = Command::new("kill").arg("-STOP").arg(child.id().to_string()).status();
    assert!(status.unwrap().success());

    let is_running = |task: DirEntry| {
        let stat = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        // The state follows the name, which is in parentheses. A task that has exited has no state.
        stat.rsplit(") ")
            .next()
            .is_some_and(|rest| !rest.is_empty() && !rest.starts_with(['T', 'Z']))
    };

    let tasks = format!("/proc/{}/task", child.id());
    let deadline = PollDeadline::start();
    while fs::read_dir(&tasks).unwrap().flatten().any(is_running) {
        deadline.check();
        // Poll again shortly.
        thread::sleep(Duration::from_micros(100));
    }
}
