//! `roost undo`: lists what was deleted, and restores it.

use super::output::{CliError, headed, local, time};
use super::{Context, explain};
use crate::client::model::{Deletion, Deletions, NotRestored, Undo, Undone};

#[derive(Debug, clap::Args)]
pub struct UndoArgs {
    /// Number of a deletion, or the path of a deleted znode. Without it, the command lists the latest deletions.
    #[arg(value_name = "NUMBER|PATH")]
    pub deletion: Option<String>,
    /// Only print what would be restored.
    #[arg(long, requires = "deletion")]
    pub dry_run: bool,
    /// Reason, shown in the audit.
    #[arg(long, requires = "deletion")]
    pub reason: Option<String>,
}

pub(super) async fn execute(context: &Context, args: UndoArgs) -> Result<(), CliError> {
    let UndoArgs { deletion, dry_run, reason } = args;
    let deletion = match deletion {
        None => return list(context).await,
        Some(path) if path.starts_with('/') => latest_at(context, &path).await?,
        Some(number) => number.parse().map_err(|_| {
            let why = format!("{number:?} is neither a path nor the number of a deletion");
            CliError::Usage(format!("{why}: `roost undo` lists the deletions"))
        })?,
    };
    let wish = Undo { deletion: Some(deletion), dry_run, reason, ..Undo::default() };
    let done = context.client.undo(&wish).await.map_err(|error| {
        let hint = "`roost undo` lists what this node remembers. `roost restore FILE --path PATH` restores from a backup";
        explain::named(error, &format!("the deletion {deletion}"), hint)
    })?;
    context.output.result(&done, || lines(&done))?;
    if dry_run { Ok(()) } else { check_complete(&done.refused) }
}

/// Fails if data is still missing after a restore. What was skipped on purpose is not a failure.
pub(super) fn check_complete(refused: &[NotRestored]) -> Result<(), CliError> {
    let failures: Vec<&NotRestored> = refused.iter().filter(|znode| znode.failed).collect();
    let Some(NotRestored { path, message, .. }) = failures.first() else { return Ok(()) };

    let more = match failures.len() - 1 {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    Err(local(format!("not everything was restored: {path}: {message}{more}")))
}

pub(super) fn lines(done: &Undone) -> String {
    let verb = if done.dry_run { "would restore" } else { "restored" };
    let restored = done.restored.iter().map(|path| format!("{verb} {path}\n"));
    let counters = done.counters.iter();
    let counters = counters.map(|path| format!("{verb} the sequence counter of {path}\n"));
    let refused = done.refused.iter();
    let refused = refused.map(|one| format!("cannot restore {}: {}\n", one.path, one.message));
    let lines: String = restored.chain(counters).chain(refused).collect();
    if lines.is_empty() { "nothing is missing\n".to_owned() } else { lines }
}

/// Returns the latest deletion at a path that can still restore something.
async fn latest_at(context: &Context, path: &str) -> Result<u64, CliError> {
    let found: Deletions = context.client.ask("/v1/deletions", &[("path", Some(path))]).await?;
    let Some(latest) = found.deletions.first() else {
        return Err(local(format!(
            "nothing that was deleted at {path} since {} can be restored: `roost restore FILE --path {path}` restores it from a backup",
            time(found.since_ms)
        )));
    };
    if let Some(missing) = found.deletions.iter().find(|deletion| deletion.missing > 0) {
        return Ok(missing.deletion);
    }
    // What only a program can bring back does not count as missing. The node knows the reason.
    let wish = Undo { deletion: Some(latest.deletion), dry_run: true, ..Undo::default() };
    let refused = context.client.undo(&wish).await?.refused;
    Err(local(refused.first().map_or_else(
        || format!("everything that was deleted last at {path} exists again"),
        |one| format!("cannot restore {}: {}", one.path, one.message),
    )))
}

async fn list(context: &Context) -> Result<(), CliError> {
    let found: Deletions = context.client.ask("/v1/deletions", &[]).await?;
    context.output.result(&found, || {
        let heads = ["NUMBER", "TIME", "PATH", "ZNODES", "INSTANCES", "MISSING", "BY", "REASON"];
        let row = |one: &Deletion| {
            let partial = if one.partial { "+" } else { "" };
            vec![
                one.deletion.to_string(),
                time(one.at_ms),
                one.path.clone(),
                format!("{}{partial}", one.znodes),
                one.instances.to_string(),
                one.missing.to_string(),
                one.by.clone(),
                one.reason.clone().unwrap_or_default(),
            ]
        };
        // Without the last line, an empty list looks as if nobody had deleted anything.
        let (table, since) = (headed(heads, found.deletions.iter().map(row)), time(found.since_ms));
        let end = "are not known here: `roost restore FILE --path PATH` restores from a backup";
        format!("{table}Deletions before {since} {end}.\n")
    })
}
