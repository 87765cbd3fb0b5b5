//! `roost kv`: reads and writes Consul keys, etcd keys and Nacos entries under their own names.

mod history;
mod transfer;

use std::ffi::OsString;
use std::io::{self, IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Once;

use clap::Subcommand;

use roost_client::client::model::{
    Encoding, KeyDetail, KeyInfo, KeyName, KeyStore, NACOS_DEFAULT_NAMESPACE,
};
use roost_client::client::{DeleteKey, Error, KeyFilter, PutKey};
use roost_core::checkup::shell_word;
use roost_core::types::{ZnodePath, is_key_label};

use super::output::{CliError, counted, escape_controls, format_time, local, table_with_heading};
use super::{Context, confirm};
use history::{KvHistoryArgs, KvPurgeArgs, KvUndoArgs};

/// The ID of the argument that names a key. `key` is taken by the global TLS option.
const KEY_ID: &str = "key_name";

#[derive(Debug, Subcommand)]
pub enum KvCommand {
    /// Print the value of a key.
    ///
    /// The value is printed byte for byte. Only on a terminal is a final newline added.
    Get(KvGetArgs),
    /// Create or update a key.
    ///
    /// An existing key keeps its etcd lease, its Consul session and flags, or its Nacos attributes.
    Put(KvPutArgs),
    /// List or search keys. Covers all stores unless you specify one.
    Ls(KvLsArgs),
    /// Delete a key, or all keys with a prefix.
    Rm(KvRmArgs),
    /// List the recent changes to a key, with their values and authors.
    ///
    /// Changes are remembered for 7 days, up to 16 MiB. The table shortens long values, and --json
    /// prints them in full. Keys with an etcd lease have no history.
    History(KvHistoryArgs),
    /// Undo the latest change to a key, or the latest deletion under a prefix.
    ///
    /// A key gets its previous value back, together with its Consul flags or Nacos attributes.
    /// Deletions can be undone for 12 hours. Locks are left alone.
    Undo(KvUndoArgs),
    /// Purge the past values of a key, or of all keys with a prefix, on all nodes.
    ///
    /// The current value stays, so overwrite or delete a leaked secret first. Nobody can read or
    /// restore the purged values, but copies can remain in the nodes' files and in backups.
    Purge(KvPurgeArgs),
    /// Print keys and their values in the JSON format of `consul kv export`.
    Export {
        #[command(flatten)]
        store: StoreArgs,
        /// Export only the keys that start with this text.
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
    },
    /// Write the keys in the output of `roost kv export` or `consul kv export`.
    ///
    /// Existing keys are overwritten, and other keys are left alone. The keys are written one by
    /// one, so run the command again if it is interrupted.
    Import(KvImportArgs),
}

#[derive(Debug, clap::Args)]
pub struct StoreArgs {
    /// Store of the keys: consul (the default), etcd or nacos. A Nacos key is GROUP/DATA_ID.
    #[arg(long, env = "ROOST_KV_STORE")]
    store: Option<KeyStore>,
    /// Nacos namespace. Implies --store nacos.
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
}

impl StoreArgs {
    fn name(&self, key: &[u8]) -> Result<KeyName, CliError> {
        if self.store.is_none() {
            warn_if_label(&String::from_utf8_lossy(key));
        }

        let default = if self.namespace.is_some() { KeyStore::Nacos } else { KeyStore::Consul };
        let namespace = self.namespace.as_deref().unwrap_or_default();
        let name = KeyName::new(self.store.unwrap_or(default), namespace, key);
        name.map_err(|err| CliError::Usage(err.reason))
    }
}

/// Warns about a key such as `consul:app/port`, which was probably copied from another command's
/// output. It is also a valid key, so scripts must keep their result.
fn warn_if_label(key: &str) {
    static WARNING: Once = Once::new();

    if is_key_label(key) {
        WARNING.call_once(|| {
            eprintln!(
                "roost: warning: `roost kv` treats the text before the colon as part of the key: \
                 to select a store, use --store instead"
            );
        });
    }
}

#[derive(Debug, clap::Args)]
pub struct KvGetArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// Print the key's revision, flags and lock instead of its value.
    #[arg(long)]
    detailed: bool,
    /// Name of the key.
    #[arg(id = KEY_ID, value_name = "KEY")]
    key: OsString,
}

#[derive(Debug, clap::Args)]
pub struct KvPutArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// Name of the key.
    #[arg(id = KEY_ID, value_name = "KEY")]
    key: OsString,
    /// New value. It is stored as it is, even if it is - or starts with @.
    #[arg(
        allow_negative_numbers = true,
        required_unless_present = "file",
        conflicts_with = "file"
    )]
    value: Option<OsString>,
    /// Read the value from this file, or from standard input if it is -.
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Only write if the key has this revision. With 0, only create the key.
    #[arg(long, value_name = "N")]
    revision: Option<u64>,
    /// Flags of a Consul key.
    #[arg(long, value_name = "N")]
    flags: Option<u64>,
    /// Format of a Nacos entry, such as yaml or json.
    #[arg(long)]
    format: Option<String>,
    /// Store a value such as - or @FILE without a warning or a confirmation.
    #[arg(long)]
    force: bool,
    /// Reason for the change, recorded in the audit log.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

#[derive(Debug, clap::Args)]
pub struct KvLsArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// List only the keys whose name or value contains all of these words.
    #[arg(long, value_name = "WORDS")]
    search: Option<String>,
    /// List only the keys that start with this text.
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
}

#[derive(Debug, clap::Args)]
pub struct KvRmArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// Atomically delete all keys that start with KEY. `app` also matches `apple`. On a terminal,
    /// asks for confirmation.
    #[arg(short, long)]
    recursive: bool,
    /// Delete every key of the store. Requires --force.
    #[arg(long, requires = "force", conflicts_with_all = [KEY_ID, "revision"])]
    all: bool,
    /// Only delete if the key has this revision.
    #[arg(long, value_name = "N", conflicts_with = "recursive")]
    revision: Option<u64>,
    /// Skip the confirmation, and also delete keys that a lease or a session holds.
    #[arg(long)]
    force: bool,
    /// Reason for the change, recorded in the audit log.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Name of the key.
    #[arg(id = KEY_ID, value_name = "KEY", required_unless_present = "all")]
    key: Option<OsString>,
}

#[derive(Debug, clap::Args)]
pub struct KvImportArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// Prepend this text to every key.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Reason for the change, recorded in the audit log.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// File to import, or - for standard input.
    file: PathBuf,
}

pub(super) async fn execute(context: &Context, command: KvCommand) -> Result<(), CliError> {
    match command {
        KvCommand::Get(args) => get(context, &args).await,
        KvCommand::Put(args) => put(context, args).await,
        KvCommand::Ls(args) => ls(context, args).await,
        KvCommand::Rm(args) => rm(context, args).await,
        KvCommand::History(args) => history::history(context, &args).await,
        KvCommand::Undo(args) => history::undo(context, args).await,
        KvCommand::Purge(args) => history::purge(context, &args).await,
        KvCommand::Export { store, prefix } => {
            transfer::export(context, &store.name(prefix.as_bytes())?).await
        }
        KvCommand::Import(args) => transfer::import(context, &args).await,
    }
}

async fn get(context: &Context, args: &KvGetArgs) -> Result<(), CliError> {
    let name = args.store.name(args.key.as_bytes())?;
    let key = match context.client.key(&name).await {
        Ok(key) => key,
        Err(error) => return Err(suggest_store(context, &name, "get", error).await),
    };

    context.output.result(&key, || {
        if args.detailed {
            return detail_lines(&key).into_bytes();
        }

        let mut value = key.info.value.clone().and_then(|value| value.0).unwrap_or_default();
        if io::stdout().is_terminal() && !value.ends_with(b"\n") {
            value.push(b'\n');
        }
        value
    })
}

/// If the key `name` is missing but another store has it, adds that to the `error`. Otherwise,
/// suggests the equivalent `znode_command` if the name is a path.
async fn suggest_store(
    context: &Context,
    name: &KeyName,
    znode_command: &str,
    mut error: Error,
) -> CliError {
    if error.is("no_node")
        && let Error::Refused(refusal) = &mut error
    {
        for store in KeyStore::ALL.into_iter().filter(|store| *store != name.store) {
            if context.client.key(&KeyName { store, ..name.clone() }).await.is_ok() {
                refusal.message += &format!(", but it does with --store {}", store.name());
                return error.into();
            }
        }

        if let Some(path) = as_znode_path(name) {
            refusal.message += &format!(": for the znode, use `roost {znode_command} {path}`");
        }
    }
    error.into()
}

/// Returns `name` as a shell word if it is the path of a znode, which no Consul key can be.
fn as_znode_path(name: &KeyName) -> Option<String> {
    let path = ZnodePath::parse(std::str::from_utf8(&name.key).ok()?).ok()?;
    (name.store == KeyStore::Consul).then(|| shell_word(path.as_str()))
}

fn detail_lines(KeyDetail { info, lock, .. }: &KeyDetail) -> String {
    let holder = lock.as_ref().map(|lock| {
        let name = lock.name.as_ref().map(|name| format!(" ({name})")).unwrap_or_default();
        let host = lock.host.as_ref().map(|host| format!(" on {host}")).unwrap_or_default();
        format!("{}{name}{host}", lock.id)
    });
    let fields = [
        ("revision", Some(info.revision.to_string())),
        ("modified", Some(format_time(info.modified_ms))),
        ("size", Some(info.size.to_string())),
        ("flags", info.flags.clone()),
        ("format", info.format.clone()),
        ("session", info.session.clone()),
        ("lock holder", holder),
        ("znode", Some(info.path.clone())),
    ];

    let line = |(name, value): (&str, Option<String>)| {
        Some(format!("{name} = {}\n", escape_controls(&value?)))
    };
    fields.into_iter().filter_map(line).collect()
}

async fn put(context: &Context, args: KvPutArgs) -> Result<(), CliError> {
    let KvPutArgs { store, key, value, file, revision, flags, format, force, reason } = args;
    let name = store.name(key.as_bytes())?;
    if let Some(value) = value.as_ref().filter(|_| !force) {
        confirm_literal_value(&value.to_string_lossy())?;
    }

    let value = match file {
        Some(file) => read_input(&file)?,
        None => value.unwrap_or_default().as_bytes().to_vec(),
    };

    let options = PutKey { revision, flags, format, reason };
    let mut saved = context.client.put_key(&name, value, &options).await;
    if let Err(Error::Refused(refusal)) = &mut saved
        && refusal.code == "bad_arguments"
        && let Some(path) = as_znode_path(&name)
    {
        refusal.message += &format!(
            ": for the znode, use `roost set {path} VALUE` or `roost create -p {path} VALUE`, and \
             for an etcd key, add --store etcd"
        );
    }
    context.output.result(&saved?, String::new)
}

/// Warns about a value that `consul kv put` would read from a file or from standard input.
fn confirm_literal_value(value: &str) -> Result<(), CliError> {
    // The value may be a password, so it is only repeated if it names a file.
    let (source, file) = match value.strip_prefix('@') {
        Some(file) if Path::new(file).exists() => ("the file", shell_word(file)),
        Some(_) => ("a file", "FILE".to_owned()),
        None if value == "-" => ("standard input", "-".to_owned()),
        None => return Ok(()),
    };

    let warning = format!(
        "the value is stored as you typed it: to read {source}, use --file {file} instead, or add \
         --force if you mean this text"
    );
    confirm::confirm_likely_mistake(&warning, "Store this text?")
}

/// Reads `file`, or standard input if it is `-`.
fn read_input(file: &Path) -> Result<Vec<u8>, CliError> {
    let read = if file == Path::new("-") {
        let mut bytes = Vec::new();
        io::stdin().read_to_end(&mut bytes).map(|_| bytes)
    } else {
        std::fs::read(file)
    };
    read.map_err(|err| local(format!("cannot read {}: {err}", file.display())))
}

async fn ls(context: &Context, args: KvLsArgs) -> Result<(), CliError> {
    let KvLsArgs { store: StoreArgs { store, namespace }, search, prefix } = args;
    if store.is_none() {
        warn_if_label(&prefix);
    }

    let filter = KeyFilter { store, namespace, prefix, text: search, values: false };
    let list = context.client.keys(&filter).await?;
    if list.keys.is_empty()
        && store.is_none()
        && !context.output.json
        && let Ok(path) = ZnodePath::parse(&filter.prefix)
    {
        let path = shell_word(path.as_str());
        eprintln!("roost: `roost kv` lists only keys: for znodes, use `roost ls {path}`");
    }

    let heading = ["STORE", "KEY", "SIZE", "REVISION", "HELD BY"];
    context.output.result(&list, || table_with_heading(heading, list.keys.iter().map(row)))
}

fn row(key: &KeyInfo) -> Vec<String> {
    let store = match key.namespace.as_str() {
        "" | NACOS_DEFAULT_NAMESPACE => key.store.name().to_owned(),
        namespace => format!("{}/{namespace}", key.store.name()),
    };
    let name = match key.key_encoding {
        Encoding::Utf8 => key.key.clone(),
        Encoding::Base64 => format!("{} (base64)", key.key),
    };

    let session = key.session.clone().unwrap_or_default();
    vec![store, name, key.size.to_string(), key.revision.to_string(), session]
}

async fn rm(context: &Context, args: KvRmArgs) -> Result<(), CliError> {
    let key = args.key.unwrap_or_default();
    let name = args.store.name(key.as_bytes())?;
    let options = DeleteKey { force: args.force, reason: args.reason };
    if !args.recursive && !args.all {
        return match context.client.delete_key(&name, args.revision, &options).await {
            Ok(done) => context.output.result(&done, String::new),
            Err(error) => Err(suggest_store(context, &name, "rm", error).await),
        };
    }

    if key.to_str().is_none() {
        return Err(CliError::Usage("a prefix must be valid UTF-8".to_owned()));
    }

    // Version 0.6.0 told users to clear a store in this way, so a script cannot be refused.
    let is_unnamed_store = key.is_empty() && args.force && !args.all;
    if is_unnamed_store {
        let warning = format!(
            "the prefix is empty, so this deletes every {} key: if you mean that, use --all instead",
            name.store.name()
        );
        confirm::confirm_likely_mistake(&warning, "Delete all keys?")?;
    }
    if !args.force && io::stdin().is_terminal() {
        let found = context.client.delete_keys(&name, true, &options).await?;
        let keys = counted(found.deleted as usize, &format!("{} key", name.store.name()));
        if found.deleted > 0 && !confirm::prompt_yes_no(&format!("Delete {keys}?"))? {
            return Err(local("nothing was changed"));
        }
    }

    let done = context.client.delete_keys(&name, false, &options).await?;
    if is_unnamed_store && done.deleted > 0 {
        confirm::Reminder::Undo.print(&confirm::undo_with("undo", &[&done.zxid.to_string()], &[]));
    }
    context.output.result(&done, || format!("Deleted {}\n", counted(done.deleted as usize, "key")))
}

/// Warns that a znode with data is not a key, although it lies among the keys of etcd or Consul.
pub(super) fn warn_if_not_a_key(path: &str, data: &str) {
    let Ok(parsed) = ZnodePath::parse(path) else { return };
    if data.is_empty() || KeyName::from_path(&parsed).is_some() {
        return;
    }

    for store in [KeyStore::Consul, KeyStore::Etcd] {
        let all_keys = KeyName { store, namespace: String::new(), key: Vec::new() };
        if all_keys.subtree_root().is_ok_and(|root| root.contains(path)) {
            let store = store.name();
            eprintln!(
                "roost: warning: this znode is not a key, so {store} clients cannot read it: use \
                 `roost kv put --store {store} KEY VALUE`"
            );
        }
    }
}
