//! Blocks a node's standard error, as a stalled log collector does.

use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Command;

use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use super::freeze::wait_until_stopped;
use crate::target::Process;

/// A process that copies a named pipe to a log file. Dropping it kills the process.
#[derive(Debug)]
pub(super) struct LogCollector {
    process: Process,
    /// A non-blocking handle to the pipe, which also keeps the pipe open while the node restarts.
    pipe: File,
}

impl LogCollector {
    /// Creates the named pipe `path`, and starts appending its lines to the file `log`.
    pub(super) fn start(path: &Path, log: &Path) -> Result<LogCollector, String> {
        let failed = |err: std::io::Error| format!("{}: {err}", path.display());
        mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR).map_err(|err| failed(err.into()))?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).custom_flags(OFlag::O_NONBLOCK.bits());
        let pipe = options.open(path).map_err(failed)?;

        // Leave out the empty lines with which `block` fills the pipe.
        let mut command = Command::new("grep");
        command.args(["--text", "--line-buffered", "."]).arg(path);
        Ok(LogCollector { process: Process::spawn(command, log, None)?, pipe })
    }

    /// Stops the collector and fills the pipe, so that the node's very next line blocks. Returns
    /// whether that worked.
    pub(super) fn block(&self) -> bool {
        self.process.pause(true);
        if !wait_until_stopped(&[self.process.pid()]) {
            return false;
        }

        // Write single bytes, because a short line would fit where a larger write does not.
        loop {
            if let Err(err) = (&self.pipe).write(b"\n") {
                return err.kind() == ErrorKind::WouldBlock;
            }
        }
    }

    /// Lets the collector continue.
    pub(super) fn unblock(&self) {
        self.process.pause(false);
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, OpenOptions};
    use std::io::{ErrorKind, Write};
    use std::thread;
    use std::time::Duration;

    use super::LogCollector;
    use crate::clock::Clock;

    #[test]
    fn a_blocked_pipe_accepts_no_byte_and_loses_no_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("stderr");
        let log = dir.path().join("log");
        let collector = LogCollector::start(&path, &log).unwrap();
        let mut stderr = OpenOptions::new().append(true).open(&path).unwrap();

        stderr.write_all(b"before\n").unwrap();
        assert!(collector.block());
        assert_eq!((&collector.pipe).write(b"x").unwrap_err().kind(), ErrorKind::WouldBlock);

        collector.unblock();
        stderr.write_all(b"after\n").unwrap();
        let clock = Clock::start();
        while fs::read_to_string(&log).unwrap() != "before\nafter\n" {
            assert!(clock.now_ms() < 10_000, "{:?}", fs::read_to_string(&log));
            thread::sleep(Duration::from_millis(10));
        }
    }
}
