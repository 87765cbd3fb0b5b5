//! Runs shell commands, and kills their whole process group on cancellation.

use std::process::Stdio;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::process::{Child, Command};

/// A command's process group, which is killed on drop.
struct ProcessGroup(Option<Pid>);

impl ProcessGroup {
    fn from_child(child: &Child) -> ProcessGroup {
        ProcessGroup(child.id().and_then(|pid| i32::try_from(pid).ok()).map(Pid::from_raw))
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // The processes may have exited already.
            let _ = killpg(group, Signal::SIGKILL);
        }
    }
}

/// Runs `command` in a shell with no stdin, and waits for it to exit. Fails if the command does.
///
/// Dropping the future kills the command and every process that it started.
pub(super) async fn run(command: &str, is_silent: bool) -> Result<(), String> {
    let mut shell = Command::new("sh");
    // A separate process group lets the shell be killed together with its children.
    shell.args(["-c", command]).stdin(Stdio::null()).process_group(0).kill_on_drop(true);
    if is_silent {
        shell.stdout(Stdio::null()).stderr(Stdio::null());
    }

    let spawn_error = |err| format!("cannot start a shell: {err}");
    let mut child = shell.spawn().map_err(spawn_error)?;
    let mut group = ProcessGroup::from_child(&child);
    let status = child.wait().await.map_err(spawn_error)?;

    // The command exited by itself, so leave its background processes running.
    group.0 = None;
    if status.success() { Ok(()) } else { Err(format!("{command:?} failed: {status}")) }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::run;

    #[tokio::test]
    async fn a_cancelled_command_leaves_no_processes_behind() {
        let dir = tempfile::tempdir().unwrap();
        let pipe = dir.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();

        // The reader only sees EOF once no process has the pipe open.
        let command = format!("(sleep 1000; true) > {}; true", pipe.display());
        let reading = tokio::task::spawn_blocking(move || std::fs::read(pipe));
        assert!(timeout(Duration::from_millis(200), run(&command, false)).await.is_err());
        assert_eq!(reading.await.unwrap().unwrap(), b"");

        assert_eq!(run("true", false).await, Ok(()));
    }
}
