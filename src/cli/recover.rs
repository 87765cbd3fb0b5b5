//! `roost recover`: creates a new cluster from the only node that still has data.
//!
//! The request is a file in the data directory, so it needs neither credentials nor a quorum, and
//! works whether or not the node is running.

use std::io::{IsTerminal, stdin};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use roost::server::{DataDir, RecoveryProgress, is_running};
use roost_cluster::node::StartError;
use roost_core::tree::Tree;
use roost_core::types::ClusterId;
use roost_protocols::config::Config;

use super::args::GlobalArgs;
use super::backup::{describe_backup, replay};
use super::confirm::prompt_yes_no;
use super::output::{CliError, Output, local, path_error};
use super::restore::BumpArgs;
use super::signal::interrupted;

/// How long a running node has by default to restart and rebuild its state.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const WARNING: &str = "writes that had not reached this node will be lost, including locks. If \
    the other voters come back with their disks, they will form a second cluster, so make sure \
    that they cannot";

#[derive(Debug, clap::Args)]
pub struct RecoverArgs {
    /// Path to the configuration file of the surviving node.
    #[arg(long, short, value_name = "FILE", default_value = "/etc/roost/node.toml")]
    config: PathBuf,
    /// Skip the confirmation prompt. Required without a terminal.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    bump: BumpArgs,
}

pub(super) async fn execute(args: RecoverArgs, global: &GlobalArgs) -> Result<(), CliError> {
    let config = Config::load(&args.config).map_err(local)?;
    if !config.membership.is_automatic() {
        return Err(local(
            "this node has a fixed id: stop it, and use `roost backup --offline` and `roost \
             restore` instead (docs/operations/BACKUP.md)",
        ));
    }

    let dir = &config.node.data_dir;
    let is_running = is_running(dir).ok_or_else(|| {
        local(format!("cannot read {}: run the command as the node's user", dir.display()))
    })?;
    if !is_running {
        let (_, head) = replay(dir, false)?;
        eprint!("this node has {}", describe_backup(&head));
    }

    confirm(args.force)?;
    DataDir(dir)
        .request_recovery_with_bump(args.bump.bump_zxid)
        .map_err(path_error(dir.display()))?;
    let text = if is_running {
        wait_for_node(DataDir(dir), global.timeout.unwrap_or(RECOVERY_TIMEOUT)).await?;
        "recovered: this node is the only voter of a new cluster"
    } else {
        "start the node: it will become the only voter of a new cluster"
    };

    Output { json: global.json }.result(&json!({ "recovered": is_running }), || {
        format!(
            "{text}\nEmpty nodes will join it. Restart any other survivor with an empty disk.\n"
        )
    })
}

fn confirm(force: bool) -> Result<(), CliError> {
    if !force && !stdin().is_terminal() {
        return Err(local(format!("{WARNING}. To proceed, add --force")));
    }

    eprintln!("roost: warning: {WARNING}");
    if force || prompt_yes_no("Create a new cluster from this node?")? {
        Ok(())
    } else {
        Err(local("nothing was changed"))
    }
}

async fn wait_for_node(dir: DataDir<'_>, timeout: Duration) -> Result<(), CliError> {
    let started = Instant::now();
    let mut interruption = std::pin::pin!(interrupted());
    while started.elapsed() < timeout {
        match dir.recovery_progress() {
            RecoveryProgress::Idle => return Ok(()),
            RecoveryProgress::Refused(reason) => return Err(local(reason)),
            RecoveryProgress::Requested | RecoveryProgress::Started => {}
        }

        tokio::select! {
            () = &mut interruption => break,
            () = sleep(POLL_INTERVAL) => {}
        }
    }

    // A forgotten request would take effect at some later start.
    dir.withdraw_recovery().map_err(path_error(dir.0.display()))?;
    Err(local("the node has not completed the recovery: check its log and `roost status`"))
}

/// Returns the state in the data directory `dir` and its cluster, for the node that recovers it.
pub(super) fn replay_log(dir: &Path) -> Result<(Tree, Option<ClusterId>), StartError> {
    let (tree, head) = replay(dir, false).map_err(|err| format!("cannot recover: {err}"))?;
    Ok((tree, head.cluster_id.and_then(|id| ClusterId::from_str_radix(&id, 16).ok())))
}
