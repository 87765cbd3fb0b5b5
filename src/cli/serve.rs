//! `roost serve`: runs a node, and restarts the process when the node's id changes.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;

use roost::server::{self, NodeExit};
use roost_net::log_queue;
use roost_net::threads::explain_shortage;
use roost_protocols::config::Config;

use super::args::{GlobalArgs, ServeArgs};
use super::output::{CliError, local};
use super::{manual, recover};

/// The exit status under systemd when a node must not be restarted until its configuration changes
/// (`EX_CONFIG` in `sysexits.h`). Other supervisors get status 1, as in earlier versions.
const EXIT_NO_RESTART: u8 = 78;

/// Runs the node, and returns the exit status.
pub(super) async fn execute(args: &ServeArgs, global: &GlobalArgs) -> u8 {
    let ServeArgs { config, closed, everywhere, stop_on_stdin_eof, .. } = args;
    let adapt = |config: &mut Config| {
        for section in closed {
            config.close(section);
        }
        if *everywhere {
            config.listen_everywhere();
        }
    };

    // Look this up now, because the path is no longer known once an upgrade replaces the file.
    let program = env::current_exe();

    let running =
        server::run_once(config, adapt, *stop_on_stdin_eof, manual::all(), recover::replay_log);
    let (error, status) = match running.await {
        Ok(NodeExit::Stopped) => {
            log_queue::finish(|| {});
            return 0;
        }
        Ok(NodeExit::Restart) => {
            log_queue::finish(|| {});

            // The process keeps its id, so its supervisor sees no failure.
            let error = match program {
                Ok(program) => Command::new(program).args(env::args_os().skip(1)).exec(),
                Err(error) => error,
            };
            (local(format!("the node cannot restart itself ({error}): start it again")), None)
        }
        // Tell systemd that restarting the node would not help.
        Err(exit) if exit.is_final && server::is_notifying() => {
            (CliError::Local(exit.why), Some(EXIT_NO_RESTART))
        }
        Err(exit) => (CliError::Local(explain_shortage(exit.why)), None),
    };

    // Report the error here, so that the process exits even if standard error blocks.
    let status = status.unwrap_or(error.exit_code());
    let as_json = global.json;
    log_queue::close();
    log_queue::finish(move || error.report(as_json));
    status
}
