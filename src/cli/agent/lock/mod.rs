//! `roost lock`: runs a command while it holds a lock, or shows who holds the lock.
//!
//! The command must stop before the lock can pass on, even if this process is killed or paused. It
//! therefore runs under a second process, the `guard`, which learns through a pipe until when the
//! lock is certain, and stops the command on its own. If the guard is killed instead, this process
//! stops the command.

pub(in crate::cli) mod guard;
mod platform;
mod processes;

use std::cmp::Ordering;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::sys::signal::Signal;
use nix::unistd::getpgrp;
use serde_json::json;
use tokio::time::Instant;

use roost_client::client::model::{LocatedCandidate, LocatedQueue};
use roost_client::sdk::{Lock, LockOptions};
use roost_net::process::host_name;

use super::run::{exit_code, log_to_stderr};
use super::signals::{Signals, pass_on_interrupt};
use crate::cli::args::GlobalArgs;
use crate::cli::fence::EnclosingLocks;
use crate::cli::output::{CliError, Output, format_time, local, table_with_heading};
use crate::cli::parse;
use processes::ProcessTree;

/// The exit status if another client holds the lock. `sysexits.h` calls it `EX_TEMPFAIL`.
const EXIT_HELD: u8 = 75;
/// The variable in which the command gets the fencing token.
const TOKEN_VARIABLE: &str = "ROOST_LOCK_TOKEN";
/// This path still works if the binary has been replaced while this process was waiting.
const OWN_BINARY: &str = "/proc/self/exe";
/// The time between SIGTERM and SIGKILL, in percent of the TTL.
const GRACE_PERCENT: u32 = 15;
/// The signals that end the wait for the lock.
const INTERRUPTS: [Signal; 4] = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM];

#[derive(Debug, clap::Args)]
pub struct LockArgs {
    /// Path of the lock, such as /locks/backup. It need not exist.
    #[arg(value_parser = parse::path)]
    path: String,
    /// Value that others see while you hold or wait for the lock. Default: the host name.
    #[arg(long, value_name = "TEXT", requires = "command")]
    value: Option<String>,
    /// How long the lock outlasts this process if it is killed or cut off from the cluster. It
    /// does not limit how long the command runs. By default, nodes allow 1s to 10m.
    #[arg(long, value_name = "TIME", value_parser = parse::duration, default_value = "15s")]
    ttl: Duration,
    /// Give up if the lock is not free within this time. 0 gives up at once. Default: no limit.
    #[arg(long, value_name = "TIME", value_parser = parse_wait, requires = "command")]
    wait: Option<Duration>,
    /// The command and its arguments.
    #[arg(last = true)]
    command: Vec<String>,
}

fn parse_wait(text: &str) -> Result<Duration, String> {
    if ["0", "0s", "0ms"].contains(&text) { Ok(Duration::ZERO) } else { parse::duration(text) }
}

/// Why `roost lock` has stopped waiting without the lock.
enum NotAcquired {
    Interrupted(Signal),
    Failed(roost_client::client::Error),
}

impl From<roost_client::client::Error> for NotAcquired {
    fn from(error: roost_client::client::Error) -> NotAcquired {
        NotAcquired::Failed(error)
    }
}

/// Returns the exit status.
pub(in crate::cli) async fn execute(args: LockArgs, global: &GlobalArgs) -> Result<u8, CliError> {
    let client = global.client()?;
    client.prefer_ready_endpoint().await;
    if args.command.is_empty() {
        // The command may have come from an empty variable. Its job must not look successful.
        if std::env::args_os().next_back().is_some_and(|last| last == "--") {
            return Err(CliError::Usage("the command after -- is missing".to_owned()));
        }

        let queue = client.located_lock_queue(&args.path).await?;
        Output { json: global.json }.result(&queue, || format_queue(&args.path, &queue))?;
        return Ok(0);
    }

    if !Path::new(OWN_BINARY).exists() {
        return Err(local(
            "running a command under a lock needs Linux with /proc, because roost could not \
             otherwise stop all of the command's processes when the lock is lost",
        ));
    }

    let mut locks = EnclosingLocks::from_env()?;
    let value = args.value.unwrap_or_else(host_name).into_bytes();
    let options = LockOptions { value, ttl: args.ttl, wait: args.wait };
    let mut signals = Signals::listen()?;
    signals.watch_group(getpgrp());
    let interrupt = async {
        loop {
            let signal = signals.next().await;
            if INTERRUPTS.contains(&signal) {
                return NotAcquired::Interrupted(signal);
            }
        }
    };

    let acquired = Lock::acquire_unless(&client, &args.path, &options, interrupt).await;
    let was_interrupted = signals.unwatch_group();
    let lock = match acquired {
        Ok(lock) => lock,
        Err(NotAcquired::Interrupted(signal)) => {
            return Ok(pass_on_interrupt(128 + signal as u8, was_interrupted));
        }
        Err(NotAcquired::Failed(error)) if error.is("node_exists") => {
            CliError::Client(error).report(global.json);
            return Ok(EXIT_HELD);
        }
        Err(NotAcquired::Failed(error)) => return Err(error.into()),
    };

    warn_if_ttl_differs(args.ttl, lock.lease().0, global.json);
    locks.add(&lock, &args.path).await;
    let outcome = run_guarded(&lock, &locks, &args.command, &mut signals, global.json).await;

    // A lock that is lost needs no release, and the cluster is probably unreachable.
    if lock.is_held()
        && let Err(error) = lock.release().await
    {
        let message = format!("cannot release the lock, which expires within its TTL: {error}");
        CliError::Local(message).report(global.json);
    }

    // The guard dies of SIGINT if Ctrl-C has ended the command.
    let status = outcome?;
    Ok(pass_on_interrupt(exit_code(status), status.signal().is_some()))
}

/// Runs `command` under a guard, and returns the guard's status once all processes have exited.
async fn run_guarded(
    lock: &Lock,
    locks: &EnclosingLocks,
    command: &[String],
    signals: &mut Signals,
    as_json: bool,
) -> Result<ExitStatus, CliError> {
    let (ttl, mut deadline) = lock.lease();
    let grace = ttl * GRACE_PERCENT / 100;

    // Only the reading end is inherited, so the pipe closes when this process dies. A guard that is
    // paused must not block the renewals.
    let (reader, mut writer) = std::io::pipe().map_err(local)?;
    fcntl(&reader, FcntlArg::F_SETFD(FdFlag::empty())).map_err(local)?;
    fcntl(&writer, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map_err(local)?;

    // The guard has its own name and process group, so that one `kill` does not hit both processes.
    let mut guard = Command::new(OWN_BINARY);
    guard.arg0(guard::NAME).process_group(0).env(TOKEN_VARIABLE, lock.token().to_string());
    guard.args(as_json.then_some("--json")).arg(guard::NAME);
    guard.args([reader.as_raw_fd().to_string(), grace.as_millis().to_string()]);
    guard.arg(getpgrp().to_string()).arg("--").args(command);
    locks.export(&mut guard);

    let mut processes = ProcessTree::spawn(&mut guard).map_err(local)?;
    drop(reader);
    signals.include_hangup();

    loop {
        let uptime_ms = guard::to_uptime_ms(*deadline.borrow_and_update())
            .map_err(|err| local(format!("cannot read the clock: {err}")))?;
        // If this fails, the guard stops the command at the last deadline that it knows.
        drop(writer.write_all(&uptime_ms.to_le_bytes()));

        tokio::select! {
            status = processes.wait() => {
                if status.code().is_none() {
                    let left = deadline.borrow().duration_since(Instant::now());
                    processes.stop(grace.min(left)).await;
                }
                return Ok(status);
            }
            Ok(()) = deadline.changed() => {}
            // The guard knows whether the command has received the signal already.
            signal = signals.next() => processes.signal_child(signal),
        }
    }
}

/// Warns if the cluster has granted another TTL than the `requested` one.
fn warn_if_ttl_differs(requested: Duration, granted: Duration, as_json: bool) {
    let key = match granted.as_millis().cmp(&requested.as_millis()) {
        Ordering::Less => "sessions.timeout_ms_max",
        Ordering::Equal => return,
        Ordering::Greater => "sessions.timeout_ms_min",
    };
    let text = format!(
        "warning: the lock's TTL is {granted:?} instead of {requested:?}, because of the node's \
         {key}. The lock is still held for as long as the command runs"
    );
    log_to_stderr(as_json, &json!({ "event": "ttl_changed", "message": text }), &text);
}

fn format_queue(path: &str, queue: &LocatedQueue) -> String {
    let Some(holder) = &queue.holder else { return format!("{path} is free\n") };

    let row = |state: &str, LocatedCandidate { candidate, address }: &LocatedCandidate| {
        let value = candidate.value.as_ref().and_then(|value| value.0.as_deref());
        vec![
            state.to_owned(),
            candidate.token.to_string(),
            format_time(candidate.requested_ms),
            candidate.session.clone().unwrap_or_default(),
            String::from_utf8_lossy(value.unwrap_or_default()).into_owned(),
            address.clone().unwrap_or_default(),
        ]
    };
    let waiters = queue.waiters.iter().map(|waiter| row("waiting", waiter));
    let rows = std::iter::once(row("holding", holder)).chain(waiters);
    let table =
        table_with_heading(["STATE", "TOKEN", "REQUESTED", "SESSION", "VALUE", "ADDRESS"], rows);

    match queue.waiting.saturating_sub(queue.waiters.len() as u64) {
        0 => table,
        omitted => format!("{table}and {omitted} more\n"),
    }
}
