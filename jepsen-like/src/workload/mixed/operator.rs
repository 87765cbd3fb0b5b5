//! Runs the `roost` command like an operator would.

use std::fmt;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

use super::endpoints::Endpoints;

/// The timeout of each API call that the command makes, including its retries.
const CALL_TIMEOUT: &str = "3s";
/// A command that takes longer than this is killed.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);
/// The exit status of `roost` when something is not found.
const NOT_FOUND: i32 = 4;

/// A command that failed. It may still have had an effect.
#[derive(Debug)]
pub(super) struct CommandError {
    status: Option<i32>,
    message: String,
}

impl CommandError {
    pub(super) fn is_not_found(&self) -> bool {
        self.status == Some(NOT_FOUND)
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// Runs `roost` against the node of `site`. `line` has the arguments, separated by spaces.
pub(super) async fn run(endpoints: &Endpoints, site: u8, line: &str) -> Result<(), CommandError> {
    let mut command = Command::new(&endpoints.program);
    command.args(["--endpoint", endpoints.http_address(site), "--timeout", CALL_TIMEOUT]);
    command.args(line.split(' '));

    // Clear the environment, because the user's `ROOST_*` variables refer to another cluster. Run
    // as if on the node's machine, because a backup requires access to the node's data directory.
    command.env_clear().env("ROOST_DATA_DIR", &endpoints.data_dirs[usize::from(site) - 1]);
    command.current_dir(endpoints.work_dir.path());
    command.stdin(Stdio::null()).kill_on_drop(true);

    let (status, reason) = match timeout(COMMAND_TIMEOUT, command.output()).await {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) => {
            (output.status.code(), String::from_utf8_lossy(&output.stderr).trim().to_owned())
        }
        Ok(Err(err)) => (None, err.to_string()),
        Err(_) => (None, "timed out".to_owned()),
    };
    Err(CommandError { status, message: format!("roost {line}: {reason}") })
}
