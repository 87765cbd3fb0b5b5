//! Sends a snapshot to a member, and receives one from the leader.
//!
//! The stream carries a header, then the chunks, then an empty item. The receiver responds once it
//! has installed the snapshot. No step has a timeout: a transfer takes as long as the link needs,
//! and the connection closes by itself when either side stops responding.
//!
//! openraft repeats a transfer that has failed. If an outage of the link has broken it, the next
//! one takes a relay (see `peer::outages`).

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use roost_core::limits::{SNAPSHOT_CHUNK_BYTES_MAX, TXN_BYTES_MAX};
use roost_core::types::{Feature, NodeId};

use super::consensus::Consensus;
use super::log_store::run_blocking_io;
use super::progress::{ProgressTracker, TransferGuard};
use super::snapshot::{IncomingSnapshot, Meta, Snapshots};
use super::typ::{Snapshot, Vote};
use super::wire;
use crate::blocking;
use crate::peer::{CallKind, Peer, StreamReceiver, StreamSender};
use crate::storage::StoredSnapshot;

/// The stream item that marks the end of a snapshot. Real chunks are never empty.
const END: Bytes = Bytes::new();

const ABANDONED: &str = "the leader no longer has the entries that follow this snapshot";

/// The first item of the stream.
struct TransferHeader {
    vote: Vote,
    meta: Meta,
    /// The size of all chunks. It is only sent with [`Feature::SnapshotSizes`].
    bytes: Option<u64>,
}

impl TransferHeader {
    fn encode(self) -> Bytes {
        match self.bytes {
            Some(bytes) => wire::encode(&((self.vote, self.meta), bytes)),
            None => wire::encode(&(self.vote, self.meta)),
        }
    }

    fn decode(item: &[u8]) -> Result<TransferHeader, String> {
        if let Ok(((vote, meta), bytes)) = wire::decode::<((Vote, Meta), u64)>(item) {
            return Ok(TransferHeader { vote, meta, bytes: Some(bytes) });
        }

        let (vote, meta) = wire::decode(item)?;
        Ok(TransferHeader { vote, meta, bytes: None })
    }
}

fn elapsed_ms(started: Instant) -> u64 {
    started.elapsed().as_millis() as u64
}

/// Streams a snapshot to `node` and returns the encoded response.
pub(super) async fn send(
    peer: &Peer,
    node: NodeId,
    progress: &Arc<ProgressTracker>,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<Bytes, String> {
    // openraft tries again shortly, with the snapshot that is current by then.
    if progress.is_paused(node) {
        return Err("the member has to wait for its next snapshot".to_owned());
    }

    let is_size_sent = snapshot.snapshot.has_feature(Feature::SnapshotSizes);
    let stored = snapshot.snapshot.stored.ok_or("there is no snapshot")?;
    let meta = Meta::from_openraft(&snapshot.meta);
    let index = meta.last_log_id.map_or(0, |id| id.index);
    let bytes = stored.bytes();

    let relayed = peer.around_recent_outage();
    let peer = relayed.as_ref().unwrap_or(peer);

    let (sender, mut receiver) = peer.open_stream(CallKind::Snapshot).await?;
    let transfer = progress.begin_transfer(node, index, bytes);
    let started = Instant::now();
    tracing::info!(node, index, bytes, "sending a snapshot to a member");

    let watching = peer.watch_for_outages(&receiver);
    let exchange = async {
        let header = TransferHeader { vote, meta, bytes: is_size_sent.then_some(bytes) };
        sender.send(header.encode()).await?;

        // This releases the snapshot, so that a newer one can replace it on disk while the receiver
        // is still installing.
        tokio::select! {
            biased;
            () = progress.wait_for_interruption(node) => return Err(ABANDONED.to_owned()),
            sent = send_chunks(&sender, stored, &transfer) => sent?,
        }

        let response = receiver.next().await;
        Ok(response.ok_or("the receiver closed the stream without responding")??)
    };
    let response: Result<Bytes, String> = tokio::select! {
        biased;
        response = exchange => response,
        never = watching => match never {},
    };

    let took_ms = elapsed_ms(started);
    match &response {
        Ok(_) => {
            transfer.finish();
            tracing::info!(node, index, bytes, took_ms, "sent a snapshot to a member");
        }
        Err(why) => tracing::warn!(node, index, bytes, took_ms, why, "stopped sending a snapshot"),
    }
    response
}

async fn send_chunks(
    sender: &StreamSender,
    stored: StoredSnapshot,
    transfer: &TransferGuard,
) -> Result<(), String> {
    let mut reader = run_blocking_io(move || stored.read()).await.map_err(|err| err.to_string())?;
    loop {
        let reading = run_blocking_io(move || Ok((reader.next_chunk()?, reader)));
        let (chunk, returned) = reading.await.map_err(|err| err.to_string())?;
        let Some(chunk) = chunk else { break };

        // This only ends a transfer that is moving. A receiver that hangs would otherwise collect
        // one unfinished snapshot after another.
        if transfer.is_abandoned() {
            return Err(ABANDONED.to_owned());
        }

        let bytes = chunk.len();
        sender.send(chunk.into()).await?;
        transfer.record_sent(bytes);
        reader = returned;
    }
    Ok(sender.send(END).await?)
}

/// Receives a snapshot from [`send`], persists and decodes it as it arrives, installs it, and sends
/// the response.
pub(crate) async fn receive(
    snapshots: &Arc<Snapshots>,
    consensus: &Consensus,
    sender: StreamSender,
    mut receiver: StreamReceiver,
) -> Result<(), String> {
    let header = next_item(&mut receiver).await?;
    let TransferHeader { vote, meta, bytes } = TransferHeader::decode(&header)?;
    let index = meta.last_log_id.map(|id| id.index);
    let started = Instant::now();
    tracing::info!(index, bytes, "receiving a snapshot from the leader");

    let mut incoming = IncomingSnapshot::begin(snapshots).await.map_err(|err| err.to_string())?;
    let mut work = None;
    let mut bytes = 0;
    loop {
        let chunk = match next_chunk(&mut receiver).await {
            Ok(chunk) if chunk.is_empty() => break,
            Ok(chunk) => chunk,
            Err(reason) => {
                // Dropping it deletes its files.
                drop(blocking::run(move || drop(incoming)).await);
                return Err(reason);
            }
        };
        work.get_or_insert_with(|| snapshots.receiving().begin());
        snapshots.receiving().record_progress();

        bytes += chunk.len() as u64;
        incoming = incoming.push(chunk).await.map_err(|err| err.to_string())?;
    }

    let data = incoming.finish(&meta).await.map_err(|err| err.to_string())?;
    let response = consensus.install(vote, meta.into_openraft(), data).await;
    // Raft ignores an outdated snapshot, which then has to be deleted.
    snapshots.remove_unused().await.map_err(|err| err.to_string())?;
    let response = response?;

    let took_ms = elapsed_ms(started);
    tracing::info!(index, bytes, took_ms, "received a snapshot from the leader");
    Ok(sender.send(response).await?)
}

async fn next_chunk(receiver: &mut StreamReceiver) -> Result<Bytes, String> {
    let chunk = next_item(receiver).await?;
    if chunk.len() > 2 * SNAPSHOT_CHUNK_BYTES_MAX.max(TXN_BYTES_MAX) {
        return Err("a snapshot chunk is too large".into());
    }
    Ok(chunk)
}

async fn next_item(receiver: &mut StreamReceiver) -> Result<Bytes, String> {
    match receiver.next().await {
        Some(item) => Ok(item?),
        None => Err("the snapshot is incomplete".into()),
    }
}
