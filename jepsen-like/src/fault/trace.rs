//! Fails or delays a node's syncs by attaching strace to it.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::target::ProcessGroup;

/// The system calls that make files durable.
const SYNCS: &str = "fsync,fdatasync,sync_file_range";

/// The injection that holds up a sync until strace detaches: a delay of an hour, in µs.
pub(super) const HANG: &str = "delay_enter=3600000000";

/// How long strace may take to report that it has attached.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
/// How many times to poll for strace to detach after SIGTERM. After that it is killed, which also
/// releases the process.
const DETACH_ATTEMPTS: u32 = 200;
const DETACH_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A running strace. Dropping it detaches from the process, which then continues normally.
#[derive(Debug)]
pub(super) struct Trace {
    child: Child,
    output: PathBuf,
    _group: ProcessGroup,
}

impl Trace {
    /// Attaches to the process `pid` and returns once it is being traced. `injection` is the fault
    /// to apply to each sync, in strace's syntax, or `None` to only trace.
    pub(super) fn attach(
        pid: u32,
        injection: Option<&str>,
        output: PathBuf,
    ) -> Result<Trace, String> {
        let mut command = Command::new("strace");
        command.args(["-f", "-p", &pid.to_string(), "-e", &format!("trace={SYNCS}"), "-o"]);
        command.arg(&output).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        if let Some(injection) = injection {
            command.args(["-e", &format!("inject={SYNCS}:{injection}")]);
        }

        let (child, group) =
            ProcessGroup::spawn(&mut command).map_err(|err| format!("strace: {err}"))?;
        let mut trace = Trace { child, output, _group: group };
        let stderr = trace.child.stderr.take().ok_or("strace has no stderr")?;

        // The first line reports either that strace has attached or why it could not.
        let line = first_line(stderr).recv_timeout(ATTACH_TIMEOUT).unwrap_or_default();
        if line.contains("attached") { Ok(trace) } else { Err(format!("strace: {line}")) }
    }

    /// Returns whether strace has failed or delayed a sync, or is holding one up.
    pub(super) fn has_injected(&self) -> bool {
        let text = fs::read_to_string(&self.output).unwrap_or_default();
        // strace marks a call only when it returns, which a hung one has not done yet.
        let is_hung = text.contains("sync(") && !text.contains(" = ");
        is_hung || text.contains("(INJECTED)") || text.contains("(DELAYED)")
    }
}

/// Returns a channel that yields the first line of `stderr`, and keeps draining the rest. strace
/// logs every new thread, and would die from a closed pipe, which would end the fault.
fn first_line(stderr: ChildStderr) -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        for line in BufReader::new(stderr).lines().map_while(Result::ok) {
            // The receiver is dropped after the first line.
            let _ = sender.send(line);
        }
    });
    receiver
}

impl Drop for Trace {
    fn drop(&mut self) {
        if let Ok(pid) = i32::try_from(self.child.id()) {
            // SIGTERM lets strace detach cleanly, which SIGKILL would not.
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
        }

        for _ in 0..DETACH_ATTEMPTS {
            if !matches!(self.child.try_wait(), Ok(None)) {
                return;
            }
            thread::sleep(DETACH_POLL_INTERVAL);
        }

        // strace is stuck waiting for the process to stop. Killing it makes the kernel detach the
        // process.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Tries to trace a test process, and returns the reason if that does not work on this machine.
pub(super) fn unsupported_reason(dir: &Path) -> Option<String> {
    let sleep = Command::new("sleep").arg("60").spawn();
    let mut sleep = match sleep {
        Ok(sleep) => sleep,
        Err(err) => return Some(format!("sleep: {err}")),
    };

    let attached = Trace::attach(sleep.id(), None, dir.join("trace"));
    let reason = attached.err();
    let _ = sleep.kill();
    let _ = sleep.wait();
    reason
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Lines, Write as _};
    use std::path::Path;
    use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;

    use super::{DETACH_POLL_INTERVAL, HANG, Trace, unsupported_reason};
    use crate::clock::Clock;

    /// A process that syncs a file for each line of input and prints the result. For the line
    /// `fork`, it forks a child first.
    struct SyncProcess {
        process: Child,
        stdin: ChildStdin,
        stdout: Lines<BufReader<ChildStdout>>,
    }

    impl SyncProcess {
        fn start(dir: &Path) -> SyncProcess {
            assert_eq!(unsupported_reason(dir), None);

            let fork = "if (/fork/) { my $p = fork; exit if !$p; waitpid($p, 0) }";
            let sync = "print defined($f->sync) ? qq(ok\n) : qq(failed\n)";
            let open = "use IO::File; $| = 1; $f = IO::File->new($ARGV[0], q(w));";

            let mut perl = Command::new("perl");
            perl.args(["-e", &format!("{open} while (<STDIN>) {{ {fork} {sync} }}")]);
            perl.arg(dir.join("file")).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut process = perl.spawn().unwrap();
            let stdin = process.stdin.take().unwrap();
            let stdout = process.stdout.take().unwrap();
            SyncProcess { process, stdin, stdout: BufReader::new(stdout).lines() }
        }

        fn sync(&mut self, word: &str) -> String {
            writeln!(self.stdin, "{word}").unwrap();
            self.stdout.next().unwrap().unwrap()
        }

        fn fail_syncs(&self, dir: &Path) -> Trace {
            Trace::attach(self.process.id(), Some("error=EIO"), dir.join("trace")).unwrap()
        }

        fn finish(self) {
            let SyncProcess { mut process, stdin, .. } = self;
            drop(stdin);
            assert!(process.wait().unwrap().success());
        }
    }

    #[test]
    #[ignore = "needs root, strace and perl"]
    fn syncs_fail_only_while_the_process_is_traced() {
        let dir = tempfile::tempdir().unwrap();
        let mut syncing = SyncProcess::start(dir.path());
        assert_eq!(syncing.sync("sync"), "ok");

        let trace = syncing.fail_syncs(dir.path());
        assert!(!trace.has_injected());
        // strace logs a line for each child, so this also checks that its stderr is drained.
        for _ in 0..5 {
            assert_eq!(syncing.sync("fork"), "failed");
        }
        assert!(trace.has_injected());

        drop(trace);
        assert_eq!(syncing.sync("sync"), "ok");
        syncing.finish();
    }

    #[test]
    #[ignore = "needs root, strace and perl"]
    fn a_hung_sync_is_evidence_and_succeeds_after_the_trace() {
        let dir = tempfile::tempdir().unwrap();
        let mut syncing = SyncProcess::start(dir.path());

        let trace =
            Trace::attach(syncing.process.id(), Some(HANG), dir.path().join("trace")).unwrap();
        writeln!(syncing.stdin, "sync").unwrap();
        let clock = Clock::start();
        while !trace.has_injected() {
            assert!(clock.now_ms() < 10_000, "the sync was not intercepted");
            std::thread::sleep(DETACH_POLL_INTERVAL);
        }

        drop(trace);
        assert_eq!(syncing.stdout.next().unwrap().unwrap(), "ok");
        syncing.finish();
    }

    #[test]
    #[ignore = "needs root, strace and perl"]
    fn a_stuck_tracer_is_killed_and_the_process_continues() {
        let dir = tempfile::tempdir().unwrap();
        let mut syncing = SyncProcess::start(dir.path());

        let trace = syncing.fail_syncs(dir.path());
        kill(Pid::from_raw(trace.child.id().try_into().unwrap()), Signal::SIGSTOP).unwrap();
        drop(trace);

        assert_eq!(syncing.sync("sync"), "ok");
        syncing.finish();
    }
}
