//! The child process of a node.

use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::ProcessGroup;

/// How many lines of output to show for a process that exited on its own.
const TAIL_LINES: usize = 4;

/// A child process that is killed on drop, or when the suite dies.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
    _group: ProcessGroup,
}

impl Process {
    /// Spawns `command`, appending its output to the file `log`. Its standard error goes to
    /// `stderr` instead, if that is given.
    pub fn spawn(
        mut command: Command,
        log: &Path,
        stderr: Option<&Path>,
    ) -> Result<Process, String> {
        let open = |path: &Path| {
            let file = OpenOptions::new().create(true).append(true).open(path);
            file.map_err(|err| format!("{}: {err}", path.display()))
        };
        command.stdin(Stdio::null()).stdout(open(log)?).stderr(open(stderr.unwrap_or(log))?);

        let program = command.get_program().to_string_lossy().into_owned();
        let (child, group) = ProcessGroup::spawn(&mut command)
            .map_err(|err| format!("cannot run {program}: {err}"))?;
        Ok(Process { child, log: log.to_owned(), _group: group })
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Pauses the process with SIGSTOP, or resumes it with SIGCONT.
    pub fn pause(&self, is_paused: bool) {
        let signal = if is_paused { Signal::SIGSTOP } else { Signal::SIGCONT };
        if let Ok(pid) = i32::try_from(self.pid()) {
            // This fails only if the process has already exited.
            let _ = kill(Pid::from_raw(pid), signal);
        }
    }

    /// If the process has exited, returns its status and the end of its output.
    pub fn exit_report(&mut self) -> Option<String> {
        let status = self.child.try_wait().ok().flatten()?;
        let output = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = output.lines().collect();
        let tail = lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n");
        Some(format!("{status}: {tail}"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // SIGKILL also terminates a paused process.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
