//! Finds out which signals were sent to a whole process group.
//!
//! The receiver of a signal cannot tell whether it was the only one. A *witness* can: it is an idle
//! process in the same group, which nobody has a reason to signal on its own. It blocks all
//! signals, so they stay pending, and Linux lists them in `/proc`.

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use nix::unistd::Pid;

pub(super) struct Witness(Child);

impl Witness {
    /// Starts a witness in `group`. Returns `None` on a system without `/proc` or `cat`.
    pub(super) fn start(group: Pid) -> Option<Witness> {
        // In a PID namespace, `/proc` may still show the processes of the host.
        if fs::read_link("/proc/self").ok()?.to_str()? != std::process::id().to_string() {
            return None;
        }

        // `cat` exits when this process dies. Unlike a second `roost`, it is not hit by
        // `kill $(pidof roost)`, which would look like a signal to the group.
        let mut cat = Command::new("cat");
        cat.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        cat.process_group(group.as_raw());

        // A child inherits the signal mask of the thread that starts it.
        let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK).ok()?;
        let child = cat.spawn();
        mask.thread_set_mask().expect("the previous mask is valid");
        child.ok().map(Witness)
    }

    /// Returns the signals that the witness has received since it was started.
    pub(super) fn received(&self) -> Vec<Signal> {
        read_signals(&self.0.id().to_string(), "ShdPnd:").unwrap_or_default()
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        // If the witness has been reaped elsewhere, its ID may belong to another process.
        if matches!(self.0.try_wait(), Ok(None)) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
}

/// Reads the set of signals in the line `key` of the status of `process`.
pub(super) fn read_signals(process: &str, key: &str) -> Option<Vec<Signal>> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let digits = status.lines().find_map(|line| line.strip_prefix(key))?;
    let mask = u128::from_str_radix(digits.trim(), 16).ok()?;
    Some(Signal::iterator().filter(|signal| mask & (1 << (*signal as u32 - 1)) != 0).collect())
}
