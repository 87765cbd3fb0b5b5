//! `roost undo`: lists recent deletions and overwritten values, and reverts one of those changes.

mod target;

use clap::ArgGroup;
use serde_json::json;

use roost_client::client::Error;
use roost_client::client::model::{Deletion, Deletions, Edit, Edits, NotRestored, Undo, Undone};
use roost_core::types::ZnodePath;

use super::output::{CliError, escape_controls, format_time, local};
use super::path_style::{PathStyle, table_with_keys};
use super::{Context, confirm, explain};
pub(super) use target::UndoTarget;

/// The number of overwritten values that `roost undo` lists.
const OVERWRITES_LISTED: &str = "20";
/// How many of them may belong to one path, so that a busy path does not crowd out the others.
const OVERWRITES_PER_PATH: &str = "3";

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("for_change").args(["dry_run", "reason"]).multiple(true).requires("deletion"))]
pub struct UndoArgs {
    /// Number of a change, path of a znode, or name of a key such as app/port or etcd:/config/db.
    /// If omitted, lists recent changes.
    #[arg(value_name = "NUMBER|PATH|KEY")]
    deletion: Option<String>,
    #[command(flatten)]
    options: UndoOptions,
}

#[derive(Debug, clap::Args)]
pub(super) struct UndoOptions {
    /// Show what would be restored, without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Reason for the undo, recorded in the audit log.
    #[arg(long)]
    reason: Option<String>,
    /// With --require-force, undo the change even if a service would lose live instances.
    #[arg(long)]
    force: bool,
}

pub(super) async fn execute(context: &Context, args: UndoArgs) -> Result<(), CliError> {
    let Some(name) = args.deletion else { return list(context).await };
    if let Ok(number) = name.parse() {
        return revert(context, number, None, args.options).await;
    }

    let target = UndoTarget::find(context, &name).await?;
    let number = target.latest_change(context).await?;
    revert(context, number, Some(&target), args.options).await
}

/// Undoes the change with the number `deletion`, or only the part of it that concerns `target`.
pub(super) async fn revert(
    context: &Context,
    deletion: u64,
    target: Option<&UndoTarget>,
    options: UndoOptions,
) -> Result<(), CliError> {
    let UndoOptions { dry_run, reason, force } = options;
    if !dry_run {
        let write = json!({ "undo": deletion });
        confirm::refuse_impact(context, context.client.preview(&write), force).await?;
    }

    let request = Undo { deletion: Some(deletion), dry_run, reason, ..Undo::default() };
    let response = match target {
        Some(target) => undo_at(context, target.path.as_str(), &request).await?,
        None => context.client.undo(&request).await.map_err(|error| {
            let hint = "list recent deletions with `roost undo`, or restore from a backup with \
                 `roost restore FILE --path PATH`";
            explain::not_found(error, &format!("the deletion {deletion}"), hint)
        })?,
    };

    let is_empty =
        response.restored.is_empty() && response.counters.is_empty() && response.refused.is_empty();
    if let Some(target) = target.filter(|target| is_empty && target.style == PathStyle::Labels) {
        return Err(local(format!("change {deletion} has nothing to undo at {}", target.name())));
    }

    let style = target.map_or_else(PathStyle::for_stdout, |target| target.style);
    context.output.result(&response, || format_undone(&response, style))?;
    if dry_run { Ok(()) } else { check_complete(&response.refused, style) }
}

/// Undoes the part of a change that lies at or under `path`.
async fn undo_at(context: &Context, path: &str, request: &Undo) -> Result<Undone, CliError> {
    match context.client.undo_under(path, request, false).await {
        Err(error) if is_unknown_field(&error, &["path"]) => {}
        result => return Ok(result?),
    }

    // A node before version 0.7.0 can only undo the whole change.
    let root = ZnodePath::parse(path).map_err(|err| local(err.reason))?;
    // An override for several layouts has further parts next to it.
    let part_prefix = format!("{path}@list-");
    let is_inside = |other: &String| root.contains(other) || other.starts_with(&part_prefix);
    let is_ancestor = |other: &String| root.self_and_ancestors().any(|above| above == other);

    let mut whole = context.client.undo(&Undo { dry_run: true, ..request.clone() }).await?;
    if !whole.restored.iter().chain(&whole.counters).any(is_inside) {
        whole.refused.retain(|znode| is_inside(&znode.path));
        return Ok(Undone { restored: Vec::new(), counters: Vec::new(), ..whole });
    }
    if let Some(other) =
        whole.restored.iter().find(|other| !is_inside(other) && !is_ancestor(other))
    {
        return Err(local(escape_controls(&format!(
            "the change also includes {other}, and this node is too old to undo only a part of it: \
             to undo all of it, run `roost undo {}`",
            request.deletion.unwrap_or_default()
        ))));
    }
    Ok(context.client.undo(request).await?)
}

/// Returns whether a node has rejected a request because it does not know one of `fields`.
pub(super) fn is_unknown_field(error: &Error, fields: &[&str]) -> bool {
    matches!(error, Error::Refused(refusal) if refusal.code == "bad_request"
        && fields.iter().any(|field| refusal.message.contains(field)))
}

/// Fails if data is still missing after a restore. Znodes that were skipped on purpose do not
/// count.
pub(super) fn check_complete(refused: &[NotRestored], style: PathStyle) -> Result<(), CliError> {
    let failures: Vec<&NotRestored> = refused.iter().filter(|znode| znode.failed).collect();
    let Some(NotRestored { path, message, .. }) = failures.first() else { return Ok(()) };

    let path = style.show(path);
    let more = match failures.len() - 1 {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    Err(local(escape_controls(&format!("not everything was restored: {path}: {message}{more}"))))
}

fn format_undone(response: &Undone, style: PathStyle) -> String {
    let verb = if response.dry_run { "would restore" } else { "restored" };
    let restored = style.show_all(&response.restored);
    let restored = restored.iter().map(|path| format!("{verb} {path}\n"));
    let counters = style.show_all(&response.counters).into_iter();
    let counters = counters.map(|path| format!("{verb} the sequence counter of {path}\n"));
    let refused = response.refused.iter();
    let refused = refused.map(|znode| {
        format!("cannot restore {}: {}\n", style.show(&znode.path), escape_controls(&znode.message))
    });

    let lines: String = restored.chain(counters).chain(refused).collect();
    if lines.is_empty() { "nothing is missing\n".to_owned() } else { lines }
}

/// Returns recent edits without their values. A node of version 0.5 or earlier records none.
async fn fetch_edits(
    context: &Context,
    filter: &[(&str, Option<&str>)],
    limit: &str,
) -> Result<Vec<Edit>, CliError> {
    let parameters = [filter, &[("limit", Some(limit)), ("data", Some("false"))]].concat();
    match context.client.ask::<Edits>("/v1/edits", &parameters).await {
        Ok(found) => Ok(found.edits),
        Err(error) if error.status() == Some(404) => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

async fn list(context: &Context) -> Result<(), CliError> {
    let found: Deletions = context.client.ask("/v1/deletions", &[]).await?;
    let filter = [("overwrites", Some("true")), ("per_path", Some(OVERWRITES_PER_PATH))];
    let overwrites = match fetch_edits(context, &filter, OVERWRITES_LISTED).await {
        // A node before version 0.12.0 has no limit per path.
        Err(CliError::Client(error)) if is_unknown_field(&error, &["per_path"]) => {
            fetch_edits(context, &filter[..1], OVERWRITES_LISTED).await?
        }
        result => result?,
    };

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
        let table = table_with_keys(heading, found.deletions.iter().map(row));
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

    // Under its label, a key would appear once for its value and once for its attributes.
    let style = PathStyle::for_stdout();
    let mut overwrites: Vec<&Edit> = overwrites.iter().collect();
    overwrites.dedup_by_key(|edit| (edit.zxid, style.show(&edit.path)));

    let heading = ["NUMBER", "TIME", "PATH", "BY", "REASON"];
    format!("\nOverwritten values:\n{}", table_with_keys(heading, overwrites.into_iter().map(row)))
}
