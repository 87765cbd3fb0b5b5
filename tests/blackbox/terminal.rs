//! Runs `roost` on a pseudo-terminal.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::pty::openpty;
use tokio::process::Command;

use crate::harness::{ROOST, eventually};

/// Runs `roost` with the words of `line`, and types `input`. Returns the exit code, and everything
/// that the terminal has shown.
pub(crate) async fn run_on_terminal(endpoints: &str, line: &str, input: &str) -> (i32, String) {
    let pty = openpty(None, None).unwrap();
    let mut terminal = File::from(pty.master);
    fcntl(&terminal, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).unwrap();
    terminal.write_all(input.as_bytes()).unwrap();

    let device = || pty.slave.try_clone().unwrap();
    let mut command = Command::new(ROOST);
    command.args(line.split(' ')).env("ROOST_ENDPOINTS", endpoints).kill_on_drop(true);
    let mut child = command.stdin(device()).stdout(device()).stderr(device()).spawn().unwrap();

    let mut shown = Vec::new();
    let status = eventually("the command exits", async || {
        let status = child.try_wait().unwrap();
        // The device is still open, so the output has no end.
        assert_eq!(terminal.read_to_end(&mut shown).unwrap_err().kind(), ErrorKind::WouldBlock);
        status
    })
    .await;
    (status.code().unwrap(), String::from_utf8(shown).unwrap())
}
