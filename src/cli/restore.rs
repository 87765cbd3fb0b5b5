//! `roost restore`: starts a new cluster from a backup, or [restores one path](super::restore_path)
//! into a running cluster.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde_json::json;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use roost_client::client::Client;
use roost_client::client::model::Member;
use roost_cluster::backup::{Head, Part, Reader};
use roost_core::limits::ZXID_BUMP_MAX;

use super::Context;
use super::args::GlobalArgs;
use super::backup::{IdentityArgs, describe_backup, for_each_chunk};
use super::founding::{self, WaitArgs};
use super::output::{CliError, Output, local};
use super::parse;
use super::path_style::PathStyle;
use super::record::RecordPlace;
use super::restore_path;
use super::signal::interrupted;

/// The number of file chunks that may be queued for upload.
const QUEUED_CHUNKS_MAX: usize = 2;
/// The default timeout for the nodes to elect a leader that has the restored state.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(300);
/// How often to poll whether the cluster accepts writes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub struct BumpArgs {
    /// Add this number to the zxid, instead of continuing from the current time in microseconds,
    /// whose 16 digits are too many for Lua clients. It must exceed the number of lost
    /// transactions, or zxids and fencing tokens are issued twice.
    #[arg(long, value_name = "COUNT", alias = "bump-revision")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=ZXID_BUMP_MAX))]
    pub bump_zxid: Option<u64>,
}

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Backup file, or - for standard input.
    pub file: PathBuf,
    #[command(flatten)]
    pub identity: IdentityArgs,
    /// A voting member of the new cluster: its id, peer address, client address and optional
    /// ZooKeeper address. Repeat for each voter. Defaults to the old cluster's voters, at their old
    /// addresses.
    #[arg(long, value_name = "ID=PEER_ADDR,HTTP_ADDR[,ZK_ADDR]", value_parser = parse::member)]
    #[arg(conflicts_with = "wait")]
    pub member: Vec<Member>,
    #[command(flatten)]
    pub waiting: WaitArgs,
    /// With --wait, write the record of `roost init --wait` here if it is missing. The command can
    /// then run at every deployment: if the cluster is ready, it succeeds and restores nothing.
    #[arg(long, value_name = "PLACE", requires = "wait")]
    pub record: Option<RecordPlace>,
    #[command(flatten)]
    pub bump: BumpArgs,
    /// Restore only this znode and its descendants, into the running cluster. Shows the differences
    /// and asks for confirmation first. For keys, write consul:app/port or consul:app/.
    #[arg(long, value_name = "PATH", value_parser = parse::styled_subtree_path, conflicts_with_all = ["member", "wait", "bump_zxid"])]
    pub(super) path: Option<(String, PathStyle)>,
    /// With --path, also revert data that has changed since the backup.
    #[arg(long, requires = "path")]
    pub overwrite: bool,
    /// With --path, skip the confirmation prompt.
    #[arg(long, requires = "path")]
    pub force: bool,
}

/// Uploads a backup to one of the new nodes and waits until their cluster accepts writes. With
/// `--path`, restores one subtree instead.
pub(super) async fn execute(args: RestoreArgs, global: &GlobalArgs) -> Result<(), CliError> {
    if let Some((path, style)) = args.path.clone() {
        let context = Context::new(global)?;
        context.client.prefer_ready_endpoint().await;
        return restore_path::execute(&context, &path, style, args).await;
    }

    tokio::select! {
        biased;
        () = interrupted() => Err(local(
            "interrupted: check with `roost status` whether the cluster has started; if not, \
                 run the command again"
        )),
        result = restore(args, global) => result,
    }
}

async fn restore(args: RestoreArgs, global: &GlobalArgs) -> Result<(), CliError> {
    let RestoreArgs { file, identity, mut member, waiting, record, bump, .. } = args;
    let mut client = global.client()?;
    client.prefer_ready_endpoint().await;
    if let Some(place) = &record
        && client.impatient().ready().await.is_ok()
    {
        founding::ensure_record(place).await?;
        let text = "the cluster exists already: nothing was restored\n".to_owned();
        return Output { json: global.json }.result(&json!({ "restored": false }), || text);
    }
    if !waiting.wait {
        check_node_is_empty(&client).await?;
    }

    // Read the file on another thread, and wait for its metadata before starting the upload.
    let (chunks, receiver) = mpsc::channel(QUEUED_CHUNKS_MAX);
    let (head_sender, head) = oneshot::channel();
    let reading =
        tokio::task::spawn_blocking(move || stream_backup(&file, &identity, head_sender, &chunks));
    let Ok(head) = head.await else {
        // The reader only exits before the metadata if it has failed.
        return reading.await.map_err(local)?;
    };

    if waiting.wait {
        member = founding::wait_for_empty_nodes(&client, waiting.nodes, global.timeout).await?;
        client = founding::first_node(&client, &member)?;
    }
    if let Some(place) = &record {
        founding::ensure_record(place).await?;
    }
    if member.is_empty() && head.voters.is_empty() {
        return Err(CliError::Usage(
            "the backup does not list its cluster's voters: specify the voters of the new \
                 cluster with --member"
                .to_owned(),
        ));
    }

    eprintln!(
        "restoring {}Writes made after the backup are lost. Clients that have seen any of \
             them will get new sessions and register again.",
        describe_backup(&head)
    );
    let members = (!member.is_empty()).then_some(member.as_slice());
    let sent = client.restore_with_bump(members, bump.bump_zxid, receiver).await;
    // Report a problem with the file first. It explains more than the request error that it caused.
    reading.await.map_err(local)??;
    let response = sent?;

    let deadline = Instant::now() + global.timeout.unwrap_or(ELECTION_TIMEOUT);
    wait_until_writable(&client, deadline).await?;
    Output { json: global.json }
        .result(&response, || b"restored: the new cluster accepts writes\n".to_vec())
}

/// Fails if the node already belongs to a cluster. The node checks this too, but only after it has
/// received the whole file.
async fn check_node_is_empty(client: &Client) -> Result<(), CliError> {
    let cluster = match client.cluster().await {
        // This is all that an uninitialized node tells an anonymous client.
        Err(error) if error.is("not_initialized") => return Ok(()),
        cluster => cluster?,
    };
    match (cluster.last_log, cluster.cluster_id) {
        (Some(_), Some(id)) => Err(local(format!(
            "{} belongs to cluster {id}, which has data: restore a backup on new nodes with empty data directories",
            client.address()
        ))),
        _ => Ok(()),
    }
}

/// Reads and verifies a backup. Sends its metadata to `head_sender` and all of its bytes to
/// `chunks`.
fn stream_backup(
    file: &Path,
    identity: &IdentityArgs,
    head_sender: oneshot::Sender<Head>,
    chunks: &mpsc::Sender<io::Result<Vec<u8>>>,
) -> Result<(), CliError> {
    let mut reader = Reader::default();
    let mut head_sender = Some(head_sender);
    let mut is_wanted = true;
    let result = for_each_chunk(file, identity, |chunk| {
        for part in reader.feed(&chunk).map_err(|err| err.to_string())? {
            if let (Part::Head(head), Some(head_sender)) = (part, head_sender.take()) {
                // The receiver may have been dropped.
                let _ = head_sender.send(head);
            }
        }
        // If the channel is closed, the node has already responded.
        is_wanted = chunks.blocking_send(Ok(chunk)).is_ok();
        Ok(is_wanted)
    });

    let complete = result.and_then(|()| {
        if is_wanted { reader.check_complete().map_err(|err| err.to_string()) } else { Ok(()) }
    });
    complete.map_err(|reason| {
        // Abort the upload, so that it does not look complete. If it has already ended, the send
        // fails harmlessly.
        let _ = chunks.blocking_send(Err(io::Error::other(reason.clone())));
        local(format!("{}: {reason}; nothing was restored", file.display()))
    })
}

async fn wait_until_writable(client: &Client, deadline: Instant) -> Result<(), CliError> {
    eprintln!("Stored on the first node. Waiting for the state to replicate to a quorum.");
    loop {
        let reason = match client.cluster().await {
            Ok(cluster) if cluster.accepts_writes == Some(true) => return Ok(()),
            Ok(cluster) => cluster.obstacle.unwrap_or_default(),
            // The backup has restored its users, and now requires authentication. The readiness
            // endpoint is public, so use that.
            Err(error) if error.is("auth_failed") => {
                let node = client.with_endpoints(vec![client.endpoint().to_owned()])?.impatient();
                match node.ready().await {
                    Ok(()) => return Ok(()),
                    Err(error) => error.to_string(),
                }
            }
            Err(error) => error.to_string(),
        };

        if Instant::now() >= deadline {
            return Err(CliError::NoWrites(format!(
                "{reason}; the state was restored on {}: start the other nodes, then check \
                     `roost status`",
                client.address()
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}
