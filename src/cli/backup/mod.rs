//! `roost backup`: backs up a running cluster or a stopped node, and verifies backups.

mod keys;
mod source;
mod target;

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use roost_client::client::Client;
use roost_client::client::model::RecordBackup;
use roost_cluster::backup::{Head, LogEnd, Part, Reader, Writer};
use roost_cluster::node::Identity;
use roost_cluster::raft::{Content, apply_txn, read_batch};
use roost_core::tree::Tree;

use super::args::GlobalArgs;
use super::confirm::confirm_likely_mistake;
use super::output::{CliError, Output, counted, format_time, local};
use super::signal::interrupted;
use super::stopped::{EntryPosition, StoppedNode};

pub(super) use keys::IdentityArgs;
pub(super) use source::{for_each_chunk, load};
use target::{BackupOutput, Saved};

/// The file name that means stdin or stdout.
const STDIO_NAME: &str = "-";
/// Words that people try as subcommands, and that `roost backup` would take for a file name.
const LIKELY_SUBCOMMANDS: &[&str] = &[
    "check", "create", "delete", "get", "info", "inspect", "list", "ls", "new", "now", "remove",
    "restore", "rm", "run", "save", "show", "start", "status",
];
/// The timeout for recording a backup in the cluster.
const RECORDED_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true)]
pub struct BackupArgs {
    /// An operation other than taking a backup.
    #[command(subcommand)]
    pub command: Option<BackupCommand>,
    /// Back up a stopped node's data directory instead of a running cluster. Applies the node's
    /// whole log, including entries that may not be committed.
    #[arg(long, value_name = "DATA_DIR")]
    pub offline: Option<PathBuf>,
    /// Omit secrets: session passwords, users and their credentials, and the hashes in access
    /// control lists.
    #[arg(long)]
    pub plain: bool,
    /// Encrypt the backup to this age recipient (age1…), or to all recipients in this file, one per
    /// line. Can be repeated.
    #[arg(long, value_name = "RECIPIENT")]
    pub encrypt_to: Vec<String>,
    /// Output file, or - for standard output. An existing backup with this name is replaced once
    /// the new one is complete.
    #[arg(required = true)]
    pub file: Option<PathBuf>,
}

/// The subcommands of `roost backup`.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Verify that a backup is complete and intact, and show what it contains.
    Verify {
        /// Backup file, or - for standard input.
        file: PathBuf,
        #[command(flatten)]
        identity: IdentityArgs,
    },
    /// Generate a key for encrypted backups, and print its recipient for --encrypt-to.
    Key {
        /// Key file to create. Only its owner can read it.
        file: PathBuf,
    },
}

/// Takes or verifies a backup. An interrupted backup leaves no file behind.
pub(super) async fn execute(args: BackupArgs, global: &GlobalArgs) -> Result<(), CliError> {
    let output = Output { json: global.json };
    let BackupArgs { command, offline, plain, encrypt_to, file } = args;
    match command {
        Some(BackupCommand::Verify { file, identity }) => return verify(&file, &identity, output),
        Some(BackupCommand::Key { file }) => return keys::create(&file, output),
        None => {}
    }

    let file = file.ok_or_else(|| CliError::Usage("specify the file to write".to_owned()))?;
    confirm_file_name(&file)?;
    let recipients = keys::resolve_recipients(&encrypt_to)?;
    let saving = async {
        let target = BackupOutput::create(&file, &recipients)?;
        Ok::<_, CliError>(match offline {
            Some(dir) => (save_stopped(dir, plain, target).await?, None),
            None => {
                let client = global.client()?;
                (save_running(plain, target, &client).await?, Some(client))
            }
        })
    };

    let (saved, client) = tokio::select! {
        biased;
        () = interrupted() => return Err(local("interrupted: nothing was written")),
        result = saving => result?,
    };

    if let Some(client) = client {
        record(&client, &saved.head).await;
    }
    report(&saved, output)
}

/// Warns if the name of `file` was probably meant as a subcommand, and asks on a terminal.
fn confirm_file_name(file: &Path) -> Result<(), CliError> {
    let Some(word) = LIKELY_SUBCOMMANDS.iter().find(|word| file.as_os_str() == **word) else {
        return Ok(());
    };

    let warning = format!(
        "`{word}` is not a subcommand, so this writes a backup to a file named {word}. If you mean \
         that, write ./{word}. `roost backup verify FILE` shows what a backup contains, and \
         `roost restore FILE` restores it"
    );
    confirm_likely_mistake(&warning, "Write the backup?")
}

/// Records the backup in the cluster. A failure is only a warning, because the backup is already
/// complete.
async fn record(client: &Client, head: &Head) {
    // Keep the timeout short: without a quorum, for example with `--stale`, no attempt can succeed.
    let client = client.with_timeout(client.timeout().min(RECORDED_TIMEOUT)).impatient();
    let request = RecordBackup { zxid: head.zxid, plain: head.plain };
    let recorded = tokio::select! {
        biased;
        () = interrupted() => Err("interrupted".to_owned()),
        result = client.record_backup(&request) => result.map_err(|error| error.to_string()),
    };

    if let Err(reason) = recorded {
        eprintln!(
            "roost: the backup is complete, but could not be recorded in the cluster: {reason}"
        );
    }
}

/// Prints where the backup was saved and what it contains.
fn report(saved: &Saved, output: Output) -> Result<(), CliError> {
    let Saved { path, size, is_encrypted, head } = saved;
    let encrypted = if *is_encrypted { ", encrypted" } else { "" };
    let contents = format!("{size}{encrypted}: {}", describe_backup(head));

    // If the backup went to stdout, the summary has to go to stderr.
    let Some(path) = path else {
        eprint!("saved {contents}");
        return Ok(());
    };
    let path = path.display().to_string();
    let value = BackupReport { file: &path, head };
    output.result(&value, || format!("saved {path}, {contents}"))
}

fn backup_failed(reason: impl Display) -> CliError {
    local(format!("{reason}; nothing was written: run the command again"))
}

async fn save_running(
    plain: bool,
    target: BackupOutput,
    client: &Client,
) -> Result<Saved, CliError> {
    client.prefer_ready_endpoint().await;
    let mut backup =
        if plain { client.backup_without_secrets().await? } else { client.backup().await? };
    save(target, async || backup.next().await.map_err(backup_failed)).await
}

async fn save_stopped(dir: PathBuf, plain: bool, target: BackupOutput) -> Result<Saved, CliError> {
    let replayed = tokio::task::spawn_blocking(move || replay(&dir, plain));
    let (tree, head) = replayed.await.map_err(local)??;
    let mut writer = Writer::new(tree, head);
    let next = async || {
        // Yield between chunks, so that an interrupt is noticed.
        tokio::task::yield_now().await;
        Ok(writer.next_chunk())
    };
    save(target, next).await
}

/// Verifies and saves a backup whose chunks `next` returns in order.
async fn save(
    mut target: BackupOutput,
    mut next: impl AsyncFnMut() -> Result<Option<Vec<u8>>, CliError>,
) -> Result<Saved, CliError> {
    let bar = progress_bar("znodes");
    let mut reader = Reader::default();
    let mut head = None;
    while let Some(bytes) = next().await? {
        for part in reader.feed(&bytes).map_err(backup_failed)? {
            match part {
                Part::Head(metadata) => {
                    bar.set_length(metadata.znodes);
                    head = Some(metadata);
                }
                Part::Data { znodes, .. } => bar.set_position(znodes),
            }
        }
        target.write(&bytes)?;
    }

    reader.check_complete().map_err(backup_failed)?;
    let head = head.ok_or_else(|| backup_failed("the backup is empty"))?;
    bar.finish_and_clear();
    target.finish(head)
}

/// Replays a stopped node's whole log, and returns the resulting state with its backup metadata.
pub(super) fn replay(dir: &Path, plain: bool) -> Result<(Tree, Head), CliError> {
    let mut stopped = StoppedNode::open(dir)?;
    let mut tree = std::mem::take(&mut stopped.tree);
    let mut voters = std::mem::take(&mut stopped.voters);
    let mut last = stopped.in_snapshot;
    let mut uncommitted = 0;

    stopped.for_each_entry(|EntryPosition { index, term, committed, in_snapshot }, content| {
        if in_snapshot {
            return Ok(());
        }

        last = Some((term, index));
        uncommitted += u64::from(!committed);
        match content {
            Content::Blank => {}
            Content::Membership(_, members) => voters = members,
            Content::Batch(encoded) => {
                let read = read_batch(&encoded);
                let (time, txns) =
                    read.map_err(|reason| local(format!("log entry {index} is {reason}")))?;
                for mut txn in txns {
                    apply_txn(&mut tree, term, time, &mut txn);
                }
            }
        }
        Ok(())
    })?;

    let Some((term, index)) = last else {
        let dir = dir.display();
        return Err(local(format!(
            "{dir} contains no state because its node never joined a cluster"
        )));
    };
    let identity = stopped.identity.as_deref().map(Identity::decode).transpose().map_err(local)?;
    let cluster_id = identity.map(|identity| identity.cluster_id);

    if plain {
        tree = tree.without_secrets();
    }
    let log = Some(LogEnd { term, index, uncommitted });
    let head = Head { plain, voters, ..Head::from_tree(&tree, cluster_id, log) };
    Ok((tree, head))
}

/// Reads a whole backup and prints what it contains.
fn verify(file: &Path, identity: &IdentityArgs, output: Output) -> Result<(), CliError> {
    let (head, _) = load(file, identity)?;
    let text = format!("{} is complete: {}", file.display(), describe_backup(&head));
    output.result(&BackupReport { file: &file.display().to_string(), head: &head }, || text)
}

pub(super) fn is_stdio(file: &Path) -> bool {
    file == Path::new(STDIO_NAME)
}

/// Creates a progress bar on stderr. It is hidden if stderr is not a terminal.
fn progress_bar(unit: &str) -> ProgressBar {
    let template = format!("{{bar:40}} {{pos}}/{{len}} {unit}, {{elapsed}}");
    let style = ProgressStyle::with_template(&template).expect("a constant template");
    ProgressBar::new(0).with_style(style)
}

/// The JSON output for a backup.
#[derive(Serialize)]
struct BackupReport<'a> {
    file: &'a str,
    #[serde(flatten)]
    head: &'a Head,
}

/// Formats a human-readable summary of a backup.
pub(super) fn describe_backup(head: &Head) -> String {
    let Head { znodes, sessions, zxid, version, .. } = head;
    let znodes = counted(*znodes as usize, "znode");
    let sessions = counted(*sessions as usize, "session");
    let written = match head.last_write_ms {
        0 => "none".to_owned(),
        timestamp_ms => format_time(timestamp_ms),
    };
    let cluster = head.cluster_id.as_deref().unwrap_or("none");
    let mut text = format!(
        "{znodes} and {sessions} at zxid {zxid}\nlast write {written}, cluster {cluster}, roost {version}\n"
    );

    if !head.voters.is_empty() {
        let voters = head.voters.iter();
        let voters: Vec<String> =
            voters.map(|voter| format!("{} at {}", voter.node, voter.http_addr)).collect();
        text += &format!("voters: {}\n", voters.join(", "));
    }
    if head.plain {
        text += "secrets omitted: clients will get new sessions, and ACL entries for users will \
             match no one\n";
    }

    if let Some(LogEnd { term, index, uncommitted }) = head.log {
        text += &format!("last log entry: term {term}, index {index}");
        if uncommitted > 0 {
            text += &match uncommitted {
                1 => "; the last entry may not be committed".to_owned(),
                count => format!("; the last {count} entries may not be committed"),
            };
        }
        text.push('\n');
    }
    text
}
