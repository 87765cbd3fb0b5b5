use std::io;
use std::time::Duration;

use axum::body::{Body, Bytes};
use futures::{FutureExt, StreamExt, stream};
use serde::Deserialize;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_util::sync::CancellationToken;
use utoipa::IntoParams;

use roost_cluster::backup::{Head, Restorer, Writer};
use roost_cluster::node::on_behalf;
use roost_core::api::{Done, RecordBackup};
use roost_core::identity::{is_read_only_superuser, is_super};
use roost_core::limits::{BACKUP_PIECE_SENT_MS_MAX, BACKUPS_AT_ONCE_MAX, ZXID_BUMP_MAX};
use roost_core::system::{BACKUP, LastBackup};
use roost_core::tree::Tree;
use roost_core::types::{Acl, Code, Data, Error, Member, Op, Perms, ZnodePath, Zxid};

use super::{ClusterInitialized, initialized_response, validate_founders};
use crate::http::request::read::Freshness;
use crate::http::request::{fields, read};
use crate::http::watch::position::Position;
use crate::http::{
    BodyRequest, Caller, HttpResult, HttpServer, QueryRequest, ReadParams, ServiceError, answer,
};
use crate::http_server::OwnTimeLimit;
use crate::services::write;

/// The pause after each chunk. Chunks are at most 64 KiB, so a backup reads at most 64 MiB of state
/// per second and does not slow down clients.
const CHUNK_PAUSE: Duration = Duration::from_millis(1);
const RETRY_AFTER_MS: u64 = 1_000;
/// How long a restore waits for running backups and restores to finish.
const RESTORE_WAIT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct BackupParams {
    /// The consistency level of the backup. `stale` works even without a quorum. Default:
    /// `linearizable`.
    #[param(inline)]
    consistency: Option<Freshness>,
    /// With `sequential` consistency: the state must include this zxid.
    #[param(value_type = Option<u64>)]
    min_zxid: Option<Position>,
    /// Omit secrets: session passwords, users, and the hashes in ACLs. Default: false.
    #[serde(default)]
    #[param(required = false)]
    plain: bool,
}

/// Downloads a backup of the entire state at a single zxid. Restricted to the superuser and
/// administrators.
#[utoipa::path(get, path = "/v1/cluster/backup", tag = "cluster", params(BackupParams),
    responses((status = 200, description = "The backup file", body = Vec<u8>, content_type = "application/octet-stream")))]
pub(crate) async fn get_backup(
    QueryRequest { server, caller, params }: QueryRequest<BackupParams>,
) -> HttpResult {
    check_permission(&server, &caller)?;
    if !params.plain && is_read_only_superuser(&caller.authority) {
        let message = "this credential may not read the secrets that a backup contains: use the \
             backup-credential file in a node's data directory, or make a backup without secrets \
             (--plain)";
        return Err(ServiceError::with_message(Code::NoAuth, message));
    }

    let permit = server.0.backups.clone().try_acquire_owned().map_err(|_| {
        ServiceError::busy(
            "this node is busy with other backups: retry, or use another node",
            RETRY_AFTER_MS,
        )
    })?;

    let BackupParams { consistency, min_zxid, plain } = params;
    let view = ReadParams { consistency, min_zxid }.view(&server).await?;
    let zxid = view.tree.zxid();
    let mut tree = Tree::clone(&view.tree);
    if plain {
        let stripped = tokio::task::spawn_blocking(move || tree.without_secrets());
        tree = stripped.await.map_err(|err| Error::Io(err.to_string()))?;
    }

    let members = server.node().cluster().local_status().members.into_iter();
    let voters = members.filter(|status| status.voter).map(|status| status.member).collect();
    let head = Head { plain, voters, ..Head::from_tree(&tree, server.node().cluster_id(), None) };

    // Stream the backup from its own task, which holds the permit until it is done.
    tracing::info!(%zxid, "sending a backup");
    let writer = Writer::new(tree, head);
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(send_chunks(writer, zxid, sender, server.stop().clone(), permit).boxed());
    let mut response = answer::bytes_at(answer::OCTETS, zxid, chunked_body(receiver));

    // `send_chunks` has its own timeout for slow clients, so disable the server's write timeout.
    response.extensions_mut().insert(OwnTimeLimit);
    Ok(read::with_age(&view, response))
}

fn check_permission(server: &HttpServer, caller: &Caller) -> Result<(), ServiceError> {
    // If authentication is required, only administrators can reach this route.
    let is_administrator = server.node().local().access().are_logins_required();
    if is_administrator || is_super(&caller.authority) {
        return Ok(());
    }

    let message = "a backup contains secrets, so only the superuser, administrators and users with access \
         to a node's data directory can make one: run the command on a node's machine as root or \
         as the node's user, or authenticate as the superuser (ROOST_AUTH or --auth-file)";
    Err(ServiceError::with_message(Code::NoAuth, message))
}

/// Records that a backup has been completed and stored, so that the cluster can report the time of
/// its last backup. Restricted to the superuser and administrators.
#[utoipa::path(post, path = "/v1/cluster/backup", tag = "cluster", request_body = RecordBackup,
    responses((status = 200, description = "The backup was recorded", body = Done)))]
pub(crate) async fn record_backup(
    BodyRequest { server, mut caller, body }: BodyRequest<RecordBackup>,
) -> HttpResult {
    let RecordBackup { zxid, plain } = body;
    check_permission(&server, &caller)?;

    // A linearizable read is at least as new as any state that a client can have backed up.
    let view = server.latest().await?;
    let now = view.tree.zxid();
    if zxid > now.0 {
        return Err(ServiceError::bad_arguments(format!(
            "zxid is {zxid}, but this cluster has only reached {now}: send the Roost-Zxid \
                 header of the response that contained the backup"
        ))
        .with_zxid(now));
    }
    if view.tree.last_backup().is_some_and(|last| last.zxid > zxid) {
        // A newer backup finished first. Keep its record.
        return answer::done(now);
    }

    // Clients may read the record, but cannot write it directly.
    caller.authority.push(on_behalf());
    let record = LastBackup { at_ms: server.node().wall_ms(), zxid, plain };
    let path = ZnodePath::parse(BACKUP)?;
    let data = Data::new(&record.to_data());
    let plan = |tree: &Tree| {
        let mut ops = tree.put_ops(&path, data.clone());
        if let Some(Op::Create { acl, .. }) = ops.last_mut()
            && acl.is_empty()
        {
            acl.push(Acl::everyone(Perms::READ));
        }
        Ok(ops)
    };
    answer::done(write::change(server.node(), &caller, plan).await?)
}

/// Sends the chunks of a backup, followed by `None`. Aborts if the client stops reading, because
/// the writer keeps its version of the tree in memory.
async fn send_chunks(
    mut writer: Writer,
    zxid: Zxid,
    sender: mpsc::Sender<Option<Bytes>>,
    stop: CancellationToken,
    _permit: OwnedSemaphorePermit,
) {
    let timeout_per_chunk = Duration::from_millis(BACKUP_PIECE_SENT_MS_MAX);
    loop {
        let chunk = writer.next_chunk().map(Bytes::from);
        let is_last = chunk.is_none();
        let sent = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            sent = tokio::time::timeout(timeout_per_chunk, sender.send(chunk)) => sent,
        };

        match sent {
            Ok(Ok(())) if is_last => return,
            Ok(Ok(())) => tokio::time::sleep(CHUNK_PAUSE).await,
            // The client has closed the connection.
            Ok(Err(_)) => return,
            Err(_) => {
                tracing::warn!(%zxid, "aborted a backup because the client stopped reading it");
                return;
            }
        }
    }
}

/// Turns the chunks into a response body. If the channel closes before the final `None`, the body
/// fails and the connection is aborted, so the client can tell that the backup is incomplete.
fn chunked_body(receiver: mpsc::Receiver<Option<Bytes>>) -> Body {
    Body::from_stream(stream::unfold(Some(receiver), |receiver| async move {
        let mut receiver = receiver?;
        match receiver.recv().await {
            Some(Some(chunk)) => Some((Ok(chunk), Some(receiver))),
            Some(None) => None,
            None => Some((Err(io::Error::other("the backup was aborted")), None)),
        }
    }))
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct RestoreParams {
    /// The voters of the new cluster as JSON, in the same format as `members` in
    /// `POST /v1/cluster/init`. Default: the voters of the cluster that was backed up.
    members: Option<String>,
    /// The number to add to the backup's zxid. It must exceed the number of transactions since the
    /// backup. Default: zxids continue from the current time in microseconds.
    bump_zxid: Option<u64>,
}

/// Initialises a new cluster from a backup.
///
/// The node that receives the request must be one of the voters. None of the voters may have any
/// state yet, so the request needs no credentials.
#[utoipa::path(post, path = "/v1/cluster/restore", tag = "cluster", params(RestoreParams),
    request_body(content = Vec<u8>, content_type = "application/octet-stream", description = "The backup file"),
    responses((status = 200, description = "The cluster was initialised", body = ClusterInitialized)))]
pub(crate) async fn restore_cluster(
    QueryRequest { server, caller, params }: QueryRequest<RestoreParams>,
    body: Body,
) -> HttpResult {
    // Take all permits: a restore needs a lot of memory, and only one can succeed. Wait for them,
    // because the node may still be processing the upload of a client that has disconnected.
    let all_permits = server.0.backups.clone().acquire_many_owned(BACKUPS_AT_ONCE_MAX as u32);
    let _permits = tokio::time::timeout(RESTORE_WAIT_TIMEOUT, all_permits).await.map_err(|_| {
        ServiceError::busy(
            "this node is busy making or restoring another backup: retry later",
            RETRY_AFTER_MS,
        )
    })?;

    if server.node().cluster().local_status().last_log.is_some() {
        return Err(ServiceError::from(Error::Refused(
            "this node already belongs to a cluster and has data: restore the backup on new \
                 nodes with empty data directories"
                .into(),
        )));
    }

    if let Some(bump) = params.bump_zxid {
        read::in_range("bump_zxid", bump, 1..=ZXID_BUMP_MAX)?;
    }

    let requested_voters = params.members.as_deref().map(parse_members).transpose()?;
    let (head, tree) = receive_backup(body).await?;
    let old_cluster_id =
        head.cluster_id.as_deref().and_then(|id| u128::from_str_radix(id, 16).ok());
    let members = validate_founders(&server, requested_voters.unwrap_or(head.voters))?;
    let cluster = server.node().cluster();
    let id = cluster.restore_with_bump(tree, old_cluster_id, members, params.bump_zxid).await?;
    cluster.record_init(&caller.authority, true);
    initialized_response(&server, id)
}

fn parse_members(text: &str) -> Result<Vec<Member>, ServiceError> {
    let invalid = |reason: String| ServiceError::bad_request(format!("in members: {reason}"));
    let value = serde_json::from_str(text).map_err(|err| invalid(err.to_string()))?;
    fields::from_value(value).map_err(|err| invalid(err.to_string()))
}

/// Rebuilds the tree while the backup is being uploaded. An invalid backup is still read to the
/// end, so that the client gets to see the error response.
async fn receive_backup(body: Body) -> Result<(Head, Tree), ServiceError> {
    let mut restorer = Ok(Restorer::default());
    let mut chunks = body.into_data_stream();
    let chunk_timeout = Duration::from_millis(BACKUP_PIECE_SENT_MS_MAX);
    let timed_out = |_| ServiceError::bad_request("timed out receiving the backup");
    let truncated = "the connection closed before the backup was complete: nothing was changed";

    while let Some(chunk) =
        tokio::time::timeout(chunk_timeout, chunks.next()).await.map_err(timed_out)?
    {
        let chunk = chunk.map_err(|_| ServiceError::bad_request(truncated))?;
        if let Ok(mut partial) = restorer {
            let pushed =
                tokio::task::spawn_blocking(move || partial.feed(&chunk).map(|()| partial));
            restorer = pushed.await.map_err(|err| Error::Io(err.to_string()))?;
        }
    }

    let finished = tokio::task::spawn_blocking(move || restorer?.into_state());
    let finished = finished.await.map_err(|err| Error::Io(err.to_string()))?;
    finished.map_err(|err| ServiceError::bad_request(err.to_string()))
}
