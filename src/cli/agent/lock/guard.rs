//! The process that runs the command of `roost lock`, and stops it in time.
//!
//! It reads deadlines from a pipe. Shortly before the latest one, or when the pipe closes, it sends
//! SIGTERM to the command and all of its descendants. At the deadline, it sends SIGKILL.
//!
//! A deadline is a time since the machine has booted. Both processes can read that clock, and it
//! keeps running while the machine is suspended.

use std::os::fd::RawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde_json::json;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::time::{Instant, sleep};

use super::platform::UPTIME_CLOCK;
use super::processes::ProcessTree;
use crate::cli::agent::run::{EXIT_NOT_STARTED, exit_code, log_to_stderr};
use crate::cli::agent::signals::{
    EXIT_INTERRUPTED, Signals, TERMINATION_SIGNALS, pass_on_interrupt,
};
use crate::cli::output::{CliError, EXIT_LOST, local};

/// The name of the hidden subcommand, and of the process.
pub(super) const NAME: &str = "lock-guard";
/// The longest sleep. Timers do not count the time in which the machine is suspended.
const SLEEP_MAX: Duration = Duration::from_millis(250);
/// How long the command's children may keep running after it has exited. A filter on its output
/// needs a moment to finish, but a daemon must not hold the lock forever.
const LINGER_MAX: Duration = Duration::from_secs(10);
/// How many of the stopped children are reported by name.
const NAMED_MAX: usize = 10;

#[derive(Debug, clap::Args)]
pub struct GuardArgs {
    /// The file descriptor from which to read the deadlines.
    deadlines: RawFd,
    /// The time between SIGTERM and SIGKILL, in milliseconds.
    grace_ms: u64,
    /// The process group for the command. In that of `roost lock`, it can use the terminal.
    process_group: i32,
    /// The command and its arguments.
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

fn uptime_ms() -> io::Result<u64> {
    Ok(Duration::from(UPTIME_CLOCK.now()?).as_millis() as u64)
}

/// Converts `deadline` for the guard. If this process is paused in between, the result is early.
pub(super) fn to_uptime_ms(deadline: Instant) -> io::Result<u64> {
    let now_ms = uptime_ms()?;
    Ok(now_ms + deadline.duration_since(Instant::now()).as_millis() as u64)
}

/// Returns the time until `deadline_ms`, or zero if that is unknown.
fn time_until(deadline_ms: u64) -> Duration {
    Duration::from_millis(uptime_ms().map_or(0, |now_ms| deadline_ms.saturating_sub(now_ms)))
}

/// Runs the command, and returns the exit status for `roost lock`.
pub(in crate::cli) async fn execute(args: GuardArgs, as_json: bool) -> Result<u8, CliError> {
    // The name is only cosmetic.
    let _ = fs::write("/proc/self/comm", NAME);
    let mut signals = Signals::listen()?;

    let path = format!("/proc/self/fd/{}", args.deadlines);
    let mut deadlines = pipe::OpenOptions::new().open_receiver(path).map_err(local)?;
    nix::unistd::close(args.deadlines).map_err(local)?;
    let mut deadline_ms = deadlines.read_u64_le().await.map_err(local)?;

    let grace = Duration::from_millis(args.grace_ms);
    if time_until(deadline_ms) <= grace {
        local("the lock may be lost already, so the command was not started").report(as_json);
        return Ok(EXIT_LOST);
    }

    let mut command = Command::new(&args.command[0]);
    command.args(&args.command[1..]).process_group(args.process_group);
    let mut processes = match ProcessTree::spawn(&mut command) {
        Ok(processes) => processes,
        Err(err) => {
            local(format!("cannot start {:?}: {err}", args.command[0])).report(as_json);
            return Ok(EXIT_NOT_STARTED);
        }
    };

    signals.include_hangup();
    signals.watch_group(Pid::from_raw(args.process_group));

    let mut was_interrupted = false;
    let outcome = tokio::select! {
        biased;
        code = supervise(&mut processes, &mut signals, &mut was_interrupted) => Ok(code),
        reason = follow_deadlines(&mut deadlines, &mut deadline_ms, grace) => Err(reason),
    };
    // The witness is a child too, and would not react to SIGTERM.
    drop(signals);

    // Children that outlive the command must not outlive the lock. Report only afterwards, because
    // stderr may block.
    let stopped = processes.stop(grace.min(time_until(deadline_ms))).await;
    match outcome {
        Ok(code) => {
            report_stopped(&stopped, as_json);
            Ok(pass_on_interrupt(code, was_interrupted))
        }
        Err(reason) => {
            local(format!("stopped the command, because {reason}")).report(as_json);
            Ok(EXIT_LOST)
        }
    }
}

/// Forwards signals until the command exits, and then gives its children time to finish. Returns
/// the exit status, and sets `was_interrupted` after Ctrl-C.
async fn supervise(
    processes: &mut ProcessTree,
    signals: &mut Signals,
    was_interrupted: &mut bool,
) -> u8 {
    let command = processes.child;
    let mut was_told_to_stop = false;
    let status = loop {
        tokio::select! {
            biased;
            status = processes.wait() => break status,
            received = signals.next_for(command) => if !received.is_shared {
                was_told_to_stop |= received.signal == Signal::SIGTERM;
                processes.signal_child(received.signal);
            },
        }
    };
    *was_interrupted = signals.unwatch_group();

    // The children of a command that was cut short have no work to complete, and may not know it:
    // a forwarded signal has only reached the command, and background jobs ignore SIGINT.
    let has_aborted = was_told_to_stop && !status.success();
    if has_aborted || status.code().is_none() || exit_code(status) == EXIT_INTERRUPTED {
        return exit_code(status);
    }

    // After a clean shutdown, a filter may still have output to write. The lock has to be released
    // before the SIGKILL that follows a SIGTERM, which `docker stop` sends after 10 s.
    let linger = if was_told_to_stop { LINGER_MAX / 2 } else { LINGER_MAX };
    let mut linger = std::pin::pin!(sleep(linger));
    loop {
        let signal = tokio::select! {
            biased;
            () = processes.wait_for_all() => return exit_code(status),
            () = &mut linger => return exit_code(status),
            signal = signals.next() => signal,
        };

        // A job that is cut short must not look successful.
        if TERMINATION_SIGNALS.contains(&signal) && !signals.is_copy(signal) {
            *was_interrupted = signal == Signal::SIGINT;
            return 128 + signal as u8;
        }
    }
}

/// Keeps `deadline_ms` up to date until the command has to be stopped, and returns the reason.
async fn follow_deadlines(
    deadlines: &mut pipe::Receiver,
    deadline_ms: &mut u64,
    grace: Duration,
) -> &'static str {
    loop {
        let patience = time_until(*deadline_ms).saturating_sub(grace);
        tokio::select! {
            biased;
            // A pipe delivers such a small write in one piece, so this read is cancel safe.
            received = deadlines.read_u64_le() => match received {
                Ok(received_ms) => *deadline_ms = received_ms,
                Err(_) => return "`roost lock` was killed",
            },
            () = sleep(patience.min(SLEEP_MAX)) => if patience.is_zero() {
                return "the lock may be lost";
            },
        }
    }
}

fn report_stopped(stopped: &[String], as_json: bool) {
    if stopped.is_empty() {
        return;
    }

    let mut names = stopped[..stopped.len().min(NAMED_MAX)].join(", ");
    if stopped.len() > NAMED_MAX {
        names += &format!(" and {} more", stopped.len() - NAMED_MAX);
    }
    let text = format!(
        "stopped the processes that the command left running: {names}. If they have to finish, \
         make the command wait for them"
    );
    log_to_stderr(as_json, &json!({ "event": "children_stopped", "message": text }), &text);
}
