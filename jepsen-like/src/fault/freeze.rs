//! Waits for processes to stop completely after SIGSTOP.

use std::fs;
use std::time::Duration;

/// How many times to poll, at 1 ms intervals, for processes to stop.
const STOP_ATTEMPTS: u32 = 2_000;

/// Waits until all threads of the processes `pids` have stopped. Returns `false` on timeout.
pub(super) fn wait_until_stopped(pids: &[u32]) -> bool {
    for _ in 0..STOP_ATTEMPTS {
        if !pids.iter().any(|pid| has_running_thread(*pid)) {
            return true;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    false
}

fn has_running_thread(pid: u32) -> bool {
    let mut tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    tasks.any(|task| {
        let stat = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        // The state follows the parenthesized name. It is empty if the thread has exited.
        let state = stat.rsplit(") ").next().unwrap_or_default();
        !state.is_empty() && !state.starts_with(['T', 't', 'Z'])
    })
}
