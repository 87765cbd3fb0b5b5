//! Tracks a child process and all of its descendants, including those that have left its process
//! group or have lost their parents.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::time::Duration;
use std::{fs, io};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, getpid};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use super::platform;

/// How often SIGKILL is repeated, for the processes that were forked in the meantime.
const KILL_INTERVAL: Duration = Duration::from_millis(20);

/// The descendants of this process. It adopts their orphans, so it has no children only once all of
/// them have exited.
pub(super) struct ProcessTree {
    pub(super) child: Pid,
    /// The child's exit status, once it has exited.
    status: Option<ExitStatus>,
    exits: tokio::signal::unix::Signal,
}

impl ProcessTree {
    pub(super) fn spawn(command: &mut Command) -> io::Result<ProcessTree> {
        platform::adopt_orphans()?;
        let exits = signal(SignalKind::child())?;
        let child = Pid::from_raw(command.spawn()?.id() as i32);
        Ok(ProcessTree { child, status: None, exits })
    }

    /// Waits until the child has exited. This method is cancel safe.
    pub(super) async fn wait(&mut self) -> ExitStatus {
        loop {
            self.reap();
            if let Some(status) = self.status {
                return status;
            }
            self.exits.recv().await;
        }
    }

    pub(super) fn signal_child(&self, signal: Signal) {
        if self.status.is_none() {
            // The child may have just exited, which the next wait will report.
            let _ = kill(self.child, signal);
        }
    }

    /// Sends SIGTERM to all descendants, and SIGKILL after `grace`. Returns when none is left,
    /// with the names and IDs of those that got SIGTERM.
    pub(super) async fn stop(&mut self, grace: Duration) -> Vec<String> {
        if !self.reap() {
            return Vec::new();
        }

        let stopped = signal_descendants(Signal::SIGTERM);
        let mut patience = grace;
        while timeout(patience, self.wait_for_all()).await.is_err() {
            signal_descendants(Signal::SIGKILL);
            patience = KILL_INTERVAL;
        }
        stopped
    }

    /// Waits until all descendants have exited. This method is cancel safe.
    pub(super) async fn wait_for_all(&mut self) {
        while self.reap() {
            self.exits.recv().await;
        }
    }

    /// Collects the children that have exited. Returns whether any others remain.
    fn reap(&mut self) -> bool {
        loop {
            let (pid, raw_status) = match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(pid, code)) => (pid, code << 8),
                Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, signal as i32),
                Ok(_) => return true,
                Err(Errno::ECHILD) => {
                    // nix cannot describe a death by a real-time signal, and reports an error.
                    self.status.get_or_insert(ExitStatus::from_raw(Signal::SIGKILL as i32));
                    return false;
                }
                Err(_) => continue,
            };

            if pid == self.child {
                self.status.get_or_insert(ExitStatus::from_raw(raw_status));
            }
        }
    }
}

/// Returns the name and ID of each process that was signalled.
fn signal_descendants(signal: Signal) -> Vec<String> {
    let mut children: BTreeMap<Pid, Vec<(Pid, String)>> = BTreeMap::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let stat = fs::read(entry.path().join("stat")).unwrap_or_default();
        if let Some((pid, name, parent)) = parse_stat(&String::from_utf8_lossy(&stat)) {
            children.entry(parent).or_default().push((pid, name.to_owned()));
        }
    }

    let mut pending = children.remove(&getpid()).unwrap_or_default();
    let mut signalled = Vec::new();
    while let Some((pid, name)) = pending.pop() {
        // The process may have exited by now.
        let _ = kill(pid, signal);
        pending.extend(children.remove(&pid).unwrap_or_default());
        signalled.push(format!("{} ({pid})", name.escape_debug()));
    }
    signalled
}

/// Returns a process's ID, its name and its parent's ID, from the contents of `/proc/PID/stat`.
fn parse_stat(stat: &str) -> Option<(Pid, &str, Pid)> {
    // The name is in parentheses, and can contain any character.
    let (pid, rest) = stat.split_once(" (")?;
    let (name, rest) = rest.rsplit_once(") ")?;
    let parent = rest.split(' ').nth(1)?;
    Some((Pid::from_raw(pid.parse().ok()?), name, Pid::from_raw(parent.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::{Pid, parse_stat};

    #[test]
    fn a_process_name_cannot_forge_a_parent() {
        let parsed = parse_stat("12 (a) S 1 (b) R 7 12 12 0");
        assert_eq!(parsed, Some((Pid::from_raw(12), "a) S 1 (b", Pid::from_raw(7))));
    }
}
