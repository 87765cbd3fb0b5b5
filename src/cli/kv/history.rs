//! `roost kv history`, `undo` and `purge`: the commands for the past values of keys.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use roost_client::client::model::{Edit, EditValue, Edits, Encoding, KeyName};
use roost_client::client::{Error, Purge, Refusal};
use roost_core::types::{ZnodePath, display_path};

use super::{KEY_ID, StoreArgs, as_znode_path};
use crate::cli::Context;
use crate::cli::output::{CliError, format_time, table_with_heading};
use crate::cli::path_style::PathStyle;
use crate::cli::undo::{self, UndoOptions, UndoTarget};

/// How many characters of a value the history's table shows.
const VALUE_CHARS_SHOWN: usize = 40;
/// The most edits that one change of a key causes. A Nacos entry is created, gets its attributes,
/// and then gets its value.
const EDITS_PER_CHANGE: usize = 3;

/// One key, or the keys in a folder.
#[derive(Debug, clap::Args)]
struct KeyOrFolderArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// Cover all keys that start with KEY, which must end with a slash.
    #[arg(short, long)]
    recursive: bool,
    /// Name of the key, which need not exist any more.
    #[arg(id = KEY_ID, value_name = "KEY")]
    key: OsString,
}

impl KeyOrFolderArgs {
    fn path(&self) -> Result<ZnodePath, CliError> {
        let name = self.store.name(self.key.as_bytes())?;
        if self.recursive && !name.key.ends_with(b"/") {
            return Err(CliError::Usage(
                "with -r, the prefix must end with a slash: for any other prefix, find the number \
                 of the change with `roost undo`"
                    .to_owned(),
            ));
        }

        let path = if self.recursive { name.subtree_root() } else { name.path() };
        path.map_err(|err| CliError::Usage(err.reason))
    }

    /// Returns the error for a name that the node knows nothing about.
    fn unknown(&self) -> Result<CliError, CliError> {
        let name = self.store.name(self.key.as_bytes())?;
        if let Some(path) = as_znode_path(&name) {
            return Ok(not_found(format!(
                "found neither {name} nor any history of it: for the znode, `roost undo` lists \
                 changes and `roost undo {path}` reverts one. For an etcd key, add --store etcd"
            )));
        }

        let options = if self.recursive { "" } else { ", or add -r for a prefix" };
        Ok(not_found(format!(
            "found neither {name} nor any history of it: check the name and --store{options}"
        )))
    }
}

fn not_found(message: String) -> CliError {
    let code = "no_node".to_owned();
    Error::Refused(Refusal { code, message, ..Refusal::default() }).into()
}

#[derive(Debug, clap::Args)]
pub struct KvHistoryArgs {
    #[command(flatten)]
    keys: KeyOrFolderArgs,
    /// Maximum number of changes to show.
    #[arg(long, value_name = "N", default_value_t = 20)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1_000))]
    limit: u16,
}

#[derive(Debug, clap::Args)]
pub struct KvUndoArgs {
    #[command(flatten)]
    keys: KeyOrFolderArgs,
    /// Undo the change with this number from `roost kv history`, instead of the latest one.
    #[arg(long, value_name = "NUMBER")]
    change: Option<u64>,
    #[command(flatten)]
    options: UndoOptions,
}

#[derive(Debug, clap::Args)]
pub struct KvPurgeArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// Purge all keys that start with KEY. `app` also matches `apple`.
    #[arg(short, long)]
    recursive: bool,
    /// Treat KEY as the path of a znode, and purge everything under it too.
    #[arg(long, conflicts_with_all = ["recursive", "namespace"])]
    znode: bool,
    /// Reason for the purge, recorded in the audit log.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Name of the key, which need not exist any more.
    #[arg(id = KEY_ID, value_name = "KEY")]
    key: OsString,
}

pub(super) async fn history(context: &Context, args: &KvHistoryArgs) -> Result<(), CliError> {
    let path = args.keys.path()?;
    let current = context.client.get(path.as_str(), context.client.reads()).await;

    let limit = usize::from(args.limit);
    let edits_limit = (limit * EDITS_PER_CHANGE).to_string();
    let parameters = [
        ("path", Some(path.as_str())),
        ("recursive", args.keys.recursive.then_some("true")),
        ("limit", Some(edits_limit.as_str())),
    ];
    let mut found: Edits = context.client.ask("/v1/edits", &parameters).await?;
    match current {
        Err(error) if !error.is("no_node") => return Err(error.into()),
        Err(_) if found.edits.is_empty() => return Err(args.keys.unknown()?),
        _ => {}
    }

    merge_edits(&mut found.edits);
    found.edits.truncate(limit);
    context.output.result(&found, || {
        let heading = ["NUMBER", "TIME", "CHANGE", "KEY", "VALUE", "BY", "REASON"];
        let table = table_with_heading(heading, found.edits.iter().map(row));
        format!("{table}Changes before {} are not available.\n", format_time(found.since_ms))
    })
}

/// Reduces `edits`, newest first, to one for each key in each transaction.
fn merge_edits(edits: &mut Vec<Edit>) {
    edits.retain(|edit| {
        ZnodePath::parse(&edit.path).is_ok_and(|path| KeyName::from_path(&path).is_some())
    });

    edits.dedup_by(|earlier, later| {
        let is_same_write =
            earlier.zxid == later.zxid && earlier.path == later.path && later.op == "set";
        if is_same_write {
            later.op = earlier.op.clone();
            later.previous = earlier.previous.take();
        }
        is_same_write
    });
}

fn row(edit: &Edit) -> Vec<String> {
    vec![
        edit.zxid.to_string(),
        format_time(edit.at_ms),
        edit.op.clone(),
        display_path(&edit.path),
        edit.value.as_ref().map(abbreviate).unwrap_or_default(),
        edit.by.clone(),
        edit.reason.clone().unwrap_or_default(),
    ]
}

fn abbreviate(value: &EditValue) -> String {
    if value.encoding == Encoding::Base64 {
        return "(binary)".to_owned();
    }

    match value.data.char_indices().nth(VALUE_CHARS_SHOWN) {
        Some((end, _)) => format!("{}…", &value.data[..end]),
        None => value.data.clone(),
    }
}

pub(super) async fn undo(context: &Context, args: KvUndoArgs) -> Result<(), CliError> {
    let target = UndoTarget::fetch(context, args.keys.path()?, PathStyle::Labels).await?;
    if !target.is_known() {
        target.check_readable(context).await?;
        return Err(args.keys.unknown()?);
    }

    let number = match args.change {
        Some(number) => number,
        None => target.latest_change(context).await?,
    };
    undo::revert(context, number, Some(&target), args.options).await
}

pub(super) async fn purge(context: &Context, args: &KvPurgeArgs) -> Result<(), CliError> {
    let name = args.store.name(args.key.as_bytes())?;
    let text = || name.text().map_err(|err| CliError::Usage(err.reason));

    let (target, description) = if args.znode {
        (Purge::Subtree(text()?), format!("the znode {:?} and everything under it", text()?))
    } else if args.recursive {
        let store = name.store.name();
        (Purge::Prefix(&name), format!("the {store} keys that start with {:?}", text()?))
    } else {
        (Purge::Key(&name), name.to_string())
    };

    let done = context.client.purge(target, args.reason.as_deref()).await?;
    if !done.matched {
        return Err(not_found(format!(
            "found no current or past value of {description}: check the name and --store, and use \
             -r for a prefix"
        )));
    }

    context.output.result(&done, || {
        format!(
            "Purged the past values of {description}.\nCurrent values stay, and copies can remain \
             in the nodes' files and in backups (docs/reference/SECURITY_REFERENCE.md).\n"
        )
    })
}
