//! `roost prune`: removes empty services and namespaces.

use roost_client::client::model::{Prune, Pruned};

use super::Context;
use super::output::{CliError, escape_controls};

#[derive(Debug, clap::Args)]
pub struct PruneArgs {
    /// Show what would be removed, without changing anything.
    #[arg(long)]
    pub dry_run: bool,
    /// Reason for the removal, recorded in the audit log.
    #[arg(long)]
    pub reason: Option<String>,
}

pub(super) async fn execute(context: &Context, args: PruneArgs) -> Result<(), CliError> {
    let PruneArgs { dry_run, reason } = args;
    let response = context.client.prune(&Prune { reason, dry_run }).await?;
    context.output.result(&response, || format_pruned(&response))
}

fn format_pruned(response: &Pruned) -> String {
    if response.removed.is_empty() {
        return "nothing to remove\n".to_owned();
    }

    let verb = if response.dry_run { "would remove" } else { "removed" };
    let lines = response.removed.iter().map(|path| format!("{verb} {}\n", escape_controls(path)));
    lines.collect()
}
