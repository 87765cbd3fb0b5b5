//! `roost undo`: lists recent deletions and overwritten values, and reverts one of those changes.

use serde_json::json;

use roost_client::client::model::{Deletion, Deletions, Edit, Edits, NotRestored, Undo, Undone};

use super::output::{CliError, escape_controls, format_time, local, table_with_heading};
use super::{Context, confirm, explain};

/// The number of overwritten values that `roost undo` lists.
const OVERWRITES_LISTED: &str = "20";

#[derive(Debug, clap::Args)]
pub struct UndoArgs {
    /// Number of a change, or path of a deleted or overwritten znode. If omitted, lists recent
    /// changes.
    #[arg(value_name = "NUMBER|PATH")]
    pub deletion: Option<String>,
    /// Show what would be restored, without changing anything.
    #[arg(long, requires = "deletion")]
    pub dry_run: bool,
    /// Reason for the undo, recorded in the audit log.
    #[arg(long, requires = "deletion")]
    pub reason: Option<String>,
    /// With --require-force, undo the change even if a service would lose live instances.
    #[arg(long)]
    pub force: bool,
}

pub(super) async fn execute(context: &Context, args: UndoArgs) -> Result<(), CliError> {
    let UndoArgs { deletion, dry_run, reason, force } = args;
    let deletion = match deletion {
        None => return list(context).await,
        Some(path) if path.starts_with('/') => latest_change_at(context, &path).await?,
        Some(number) => number.parse().map_err(|_| {
            let problem = format!("{number:?} is neither a path nor the number of a deletion");
            CliError::Usage(format!("{problem}: list the deletions with `roost undo`"))
        })?,
    };

    if !dry_run {
        let write = json!({ "undo": deletion });
        confirm::refuse_impact(context, context.client.preview(&write), force).await?;
    }

    let request = Undo { deletion: Some(deletion), dry_run, reason, ..Undo::default() };
    let response = context.client.undo(&request).await.map_err(|error| {
        let hint = "list recent deletions with `roost undo`, or restore from a backup with `roost \
             restore FILE --path PATH`";
        explain::not_found(error, &format!("the deletion {deletion}"), hint)
    })?;
    context.output.result(&response, || format_undone(&response))?;
    if dry_run { Ok(()) } else { check_complete(&response.refused) }
}

/// Fails if data is still missing after a restore. Znodes that were skipped on purpose do not
/// count.
pub(super) fn check_complete(refused: &[NotRestored]) -> Result<(), CliError> {
    let failures: Vec<&NotRestored> = refused.iter().filter(|znode| znode.failed).collect();
    let Some(NotRestored { path, message, .. }) = failures.first() else { return Ok(()) };

    let more = match failures.len() - 1 {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    Err(local(escape_controls(&format!("not everything was restored: {path}: {message}{more}"))))
}

pub(super) fn format_undone(response: &Undone) -> String {
    let verb = if response.dry_run { "would restore" } else { "restored" };
    let restored = response.restored.iter().map(|path| format!("{verb} {path}\n"));
    let counters = response.counters.iter();
    let counters = counters.map(|path| format!("{verb} the sequence counter of {path}\n"));
    let refused = response.refused.iter();
    let refused = refused.map(|znode| {
        format!("cannot restore {}: {}\n", znode.path, escape_controls(&znode.message))
    });

    let lines: String = restored.chain(counters).chain(refused).collect();
    if lines.is_empty() { "nothing is missing\n".to_owned() } else { lines }
}

/// Returns recent edits without their values. A node of version 0.5 or earlier records none.
async fn fetch_edits(
    context: &Context,
    filter: (&str, &str),
    limit: &str,
) -> Result<Vec<Edit>, CliError> {
    let parameters = [(filter.0, Some(filter.1)), ("limit", Some(limit)), ("data", Some("false"))];
    match context.client.ask::<Edits>("/v1/edits", &parameters).await {
        Ok(found) => Ok(found.edits),
        Err(error) if error.status() == Some(404) => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

/// Returns the number of the latest deletion at `path` that still has something to restore, or else
/// of the change that overwrote the value at `path`.
async fn latest_change_at(context: &Context, path: &str) -> Result<u64, CliError> {
    let found: Deletions = context.client.ask("/v1/deletions", &[("path", Some(path))]).await?;
    let latest_edit = fetch_edits(context, ("path", path), "1").await?.pop();
    let overwrite = latest_edit.filter(|edit| edit.op == "set");

    // Publishing a Nacos entry can delete its attributes. That belongs to an earlier version.
    let attributes = format!("{path}/details");
    let is_pending = |deletion: &&Deletion| {
        deletion.missing > 0 && (overwrite.is_none() || deletion.path != attributes)
    };
    if let Some(missing) = found.deletions.iter().find(is_pending) {
        return Ok(missing.deletion);
    }
    if let Some(overwrite) = overwrite {
        return Ok(overwrite.zxid);
    }

    let Some(latest) = found.deletions.first() else {
        return Err(local(format!(
            "found no restorable deletion at {path} since {}: restore it from a backup with \
                 `roost restore FILE --path {path}`",
            format_time(found.since_ms)
        )));
    };

    // Znodes that only their provider can bring back do not count as missing. Do a dry run to get
    // the reason from the node.
    let request = Undo { deletion: Some(latest.deletion), dry_run: true, ..Undo::default() };
    let refused = context.client.undo(&request).await?.refused;
    Err(local(refused.first().map_or_else(
        || format!("nothing to restore: everything from the last deletion at {path} exists again"),
        |znode| escape_controls(&format!("cannot restore {}: {}", znode.path, znode.message)),
    )))
}

async fn list(context: &Context) -> Result<(), CliError> {
    let found: Deletions = context.client.ask("/v1/deletions", &[]).await?;
    let overwrites = fetch_edits(context, ("overwrites", "true"), OVERWRITES_LISTED).await?;

    context.output.result(&found, || {
        let heading = ["NUMBER", "TIME", "PATH", "ZNODES", "INSTANCES", "MISSING", "BY", "REASON"];
        let row = |deletion: &Deletion| {
            let partial = if deletion.partial { "+" } else { "" };
            vec![
                deletion.deletion.to_string(),
                format_time(deletion.at_ms),
                deletion.path.clone(),
                format!("{}{partial}", deletion.znodes),
                deletion.instances.to_string(),
                deletion.missing.to_string(),
                deletion.by.clone(),
                deletion.reason.clone().unwrap_or_default(),
            ]
        };

        // Always say how far back the list goes. Otherwise an empty list would suggest that nothing
        // was deleted.
        let table = table_with_heading(heading, found.deletions.iter().map(row));
        let since = format_time(found.since_ms);
        let hint = "are not available on this node: restore them from a backup with `roost restore FILE \
             --path PATH`";
        format!("{table}Deletions before {since} {hint}.\n{}", format_overwrites(&overwrites))
    })
}

fn format_overwrites(overwrites: &[Edit]) -> String {
    if overwrites.is_empty() {
        return String::new();
    }

    let row = |edit: &Edit| {
        vec![
            edit.zxid.to_string(),
            format_time(edit.at_ms),
            edit.path.clone(),
            edit.by.clone(),
            edit.reason.clone().unwrap_or_default(),
        ]
    };
    let heading = ["NUMBER", "TIME", "PATH", "BY", "REASON"];
    format!("\nOverwritten values:\n{}", table_with_heading(heading, overwrites.iter().map(row)))
}
