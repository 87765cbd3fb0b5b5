//! A process group that does not outlive the suite, even if the suite gets SIGKILL.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

/// Waits for the end of its input, and then kills its own process group. It ignores the SIGHUP that
/// the kernel sends to an orphaned group with a paused member.
const WATCHDOG: &str = "trap '' HUP; read -r _; kill -s KILL 0";

/// A process group whose members are killed when it is dropped, or when the suite dies.
///
/// Its leader is a shell that reads from a pipe, which the kernel closes however the suite ends.
/// `PR_SET_PDEATHSIG` would need unsafe code, and would miss the children of a wrapper script.
#[derive(Debug)]
pub(crate) struct ProcessGroup {
    watchdog: Child,
}

impl ProcessGroup {
    /// Spawns `command` in a new group.
    pub(crate) fn spawn(command: &mut Command) -> io::Result<(Child, ProcessGroup)> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", WATCHDOG]).process_group(0);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let group = ProcessGroup { watchdog: shell.spawn()? };

        let child = command.process_group(group.id()).spawn()?;
        Ok((child, group))
    }

    fn id(&self) -> i32 {
        self.watchdog.id().cast_signed()
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // The id cannot have been reused, because the watchdog has not been waited for.
        let _ = killpg(Pid::from_raw(self.id()), Signal::SIGKILL);
        let _ = self.watchdog.wait();
    }
}
