//! Keeps the histories in the node's [`HistoryStore`], so that they survive a restart.
//!
//! Replaying the log recreates the records after the latest snapshot. One task appends the new
//! records to the store before each snapshot is published, and loads the store after a start.
//! Applying entries never waits for it, and neither does a request that needs no history.
//!
//! The task rewrites the store from memory when it has doubled in size, which drops the evicted
//! records. It also does so after a purge, after a gap has been filled, and after any error. If
//! that fails too, it deletes the store, which may hold purged values.

use std::io;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use roost_core::codec;
use roost_core::limits::DELETED_BYTES_MAX;
use roost_core::types::{ClusterId, Zxid};

use super::coverage::TxnSpan;
use super::pages::{self, History, HistoryPage, PAGE_FORMAT};
use super::recent_lines::{LineSource, StoredLine};
use super::{Journal, TxnPosition};
use crate::node::Node;
use crate::node::apply::applier::Applier;
use crate::storage::HistoryStore;
use crate::{blocking, ordered_watch};

/// The estimated size of the records in a page and in a chunk, in bytes.
const CHUNK_BYTES: usize = 1 << 20;
/// A smaller store is not worth rewriting to reclaim space.
const REWRITE_BYTES_MIN: u64 = 8 << 20;
/// How long a finished snapshot waits for the histories. Compacting the log matters more.
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The unit that is stored. It is preceded by [`PAGE_FORMAT`].
#[derive(Default, Serialize, Deserialize)]
struct StoredChunk {
    cluster: ClusterId,
    /// Where the next append has to start, once this chunk is in the store.
    unsaved_since: TxnPosition,
    /// The size of the store after its last rewrite, or 0 if this chunk is a part of that.
    rewritten_bytes: u64,
    /// Oldest first within each history.
    pages: Vec<HistoryPage>,
    local_lines: Vec<StoredLine>,
}

/// The store, and what it contains.
struct SavedHistories {
    store: HistoryStore,
    /// Where the next append starts. Its zxid is 0 after the store has been deleted.
    unsaved_since: TxnPosition,
    rewritten_bytes: u64,
}

/// The state that the journal shares with the task.
pub(super) struct Persistence {
    saved: Mutex<SavedHistories>,
    wanted: Notify,
    /// If a rewrite is due, the transaction that must have been published first.
    rewrite_after: Mutex<Option<Zxid>>,
    /// The last transaction that the task has saved or failed to save. `None` while it is loading.
    progress: ordered_watch::Sender<Option<Zxid>>,
    /// Why the last save failed, if it did.
    failure: Mutex<Option<String>>,
    is_closing: AtomicBool,
}

impl Journal {
    /// Makes the journal keep its histories in `dir`, if there is one.
    pub(crate) fn with_store(self, dir: Option<PathBuf>) -> Journal {
        let persistence = dir.map(|dir| Persistence {
            saved: Mutex::new(SavedHistories {
                store: HistoryStore::new(dir),
                unsaved_since: TxnPosition::FIRST,
                rewritten_bytes: 0,
            }),
            wanted: Notify::new(),
            rewrite_after: Mutex::default(),
            progress: ordered_watch::channel(None).0,
            failure: Mutex::default(),
            is_closing: AtomicBool::new(false),
        });
        Journal { persistence, ..self }
    }

    /// Starts saving the records up to `zxid`. The future completes when that has succeeded or
    /// failed, or when it has waited for [`SAVE_TIMEOUT`].
    pub(crate) fn save(&self, zxid: Zxid) -> BoxFuture<'static, ()> {
        let Some(persistence) = &self.persistence else { return Box::pin(async {}) };
        let mut progress = persistence.progress.subscribe();
        persistence.wanted.notify_one();

        Box::pin(async move {
            let saved = progress.wait_for(|saved| *saved >= Some(zxid));
            if tokio::time::timeout(SAVE_TIMEOUT, saved).await.is_err() {
                tracing::debug!("publishing a snapshot before the histories are stored");
            }
        })
    }

    /// Has the store rewritten as soon as the transaction `zxid` has been published.
    pub(super) fn rewrite_store(&self, zxid: Zxid) {
        if let Some(persistence) = &self.persistence {
            let mut rewrite_after = persistence.rewrite_after.lock();
            *rewrite_after = (*rewrite_after).max(Some(zxid));
            persistence.wanted.notify_one();
        }
    }

    /// Returns why the histories cannot be stored. A disk that is merely too small is no failure.
    pub(crate) fn store_failure(&self) -> Option<String> {
        self.persistence.as_ref()?.failure.lock().clone()
    }

    pub(super) fn is_loading(&self) -> bool {
        self.persistence.as_ref().is_some_and(|persistence| persistence.progress.borrow().is_none())
    }

    /// Waits until the task has loaded the store, or has failed to.
    pub(super) async fn wait_until_loaded(&self) {
        if let Some(persistence) = &self.persistence {
            // This cannot fail, because the journal owns the sender.
            drop(persistence.progress.subscribe().wait_for(Option::is_some).await);
        }
    }

    /// Interrupts the task's work, and saves the local audit lines, which no replay recreates.
    /// Blocks.
    pub(super) fn close_store(&self) {
        let Some(persistence) = &self.persistence else { return };
        persistence.is_closing.store(true, Ordering::Relaxed);
        let mut saved = persistence.saved.lock();

        if !self.is_loading()
            && let Err(err) = self.save_local_lines(&mut saved)
        {
            tracing::warn!(%err, "cannot store the latest denials: only the audit file has them");
        }
        saved.store.close();
    }

    fn save_local_lines(&self, saved: &mut SavedHistories) -> io::Result<()> {
        let local_lines = self.take_local_lines(false);
        if local_lines.is_empty() {
            return Ok(());
        }

        let chunk = StoredChunk {
            cluster: self.identity.cluster(),
            unsaved_since: saved.unsaved_since,
            rewritten_bytes: saved.rewritten_bytes,
            pages: Vec::new(),
            local_lines,
        };
        let chunks = std::iter::once(Ok(chunk.encode()));
        match saved.store.cost_bytes() {
            Some(_) => saved.store.append(chunks),
            None if saved.unsaved_since == TxnPosition::FIRST => saved.store.replace(chunks),
            // The store has been deleted, or a write to it was interrupted.
            None => Ok(()),
        }
    }

    fn take_local_lines(&self, includes_saved: bool) -> Vec<StoredLine> {
        let lines = self.records.lock().lines.take_local(includes_saved);
        lines.into_iter().map(StoredLine::new).collect()
    }
}

impl StoredChunk {
    fn encode(&self) -> Vec<u8> {
        codec::encode(&(PAGE_FORMAT, self))
    }

    /// Returns `None` if the chunk is malformed or has another format.
    fn decode(bytes: &[u8]) -> Option<StoredChunk> {
        let encoded = bytes.strip_prefix(&PAGE_FORMAT.to_le_bytes())?;
        codec::decode(encoded, encoded.len()).ok()
    }

    /// Decodes the complete pages at the start of a chunk that was too large to read.
    ///
    /// Version 0.9.0 stored a transaction even if it exceeded its history's limit. Such a
    /// transaction has a page of its own, which is the last in its chunk, so nothing else is lost.
    fn decode_truncated(bytes: &[u8]) -> Option<StoredChunk> {
        let mut rest = bytes.strip_prefix(&PAGE_FORMAT.to_le_bytes())?;
        let (cluster, unsaved_since, rewritten_bytes) = codec::decode_next(&mut rest)?;

        let count: u64 = codec::decode_next(&mut rest)?;
        let pages = (0..count).map_while(|_| codec::decode_next(&mut rest)).collect();
        Some(StoredChunk {
            cluster,
            unsaved_since,
            rewritten_bytes,
            pages,
            local_lines: Vec::new(),
        })
    }
}

/// Loads the store, and then saves the histories whenever that is wanted.
pub(crate) async fn run(node: Node) {
    let applier = &node.inner.applier;
    let Some(persistence) = &applier.journal.persistence else { return };

    run_blocking(applier, Persistence::load).await;
    persistence.progress.set(Some(Zxid(0)));

    loop {
        persistence.wanted.notified().await;

        // The journal learns of a purge before the tree with that purge is published.
        let rewrite_after = persistence.rewrite_after.lock().take();
        let mut applied = applier.progress();
        if applied.wait_for(|applied| Some(applied.zxid) >= rewrite_after).await.is_err() {
            return;
        }

        let zxid = applier.root().zxid();
        let has_room = node.inner.capacity.disk.has_room_for_histories();
        run_blocking(applier, move |persistence, applier| {
            if has_room {
                persistence.save(applier, rewrite_after.is_some());
            } else {
                *persistence.failure.lock() = None;
                persistence.delete(&io::ErrorKind::StorageFull.into());
            }
        })
        .await;
        persistence.progress.set(Some(zxid));
    }
}

async fn run_blocking(
    applier: &Arc<Applier>,
    work: impl FnOnce(&Persistence, &Applier) + Send + 'static,
) {
    let applier = applier.clone();
    let working = blocking::run(move || {
        if let Some(persistence) = &applier.journal.persistence {
            work(persistence, &applier);
        }
    });

    // This only fails while the process is exiting.
    drop(working.await);
}

impl Persistence {
    fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Relaxed)
    }

    /// Fills the gaps of the histories from the store, newest first. Blocks.
    fn load(&self, applier: &Applier) {
        let journal = &applier.journal;
        let mut saved = self.saved.lock();
        if self.is_closing() {
            return;
        }

        let mut newest = None;
        let mut is_outdated = false;
        let outcome = saved.store.read(|bytes| {
            let mut chunk = StoredChunk::decode(&bytes);
            if chunk.is_none() {
                is_outdated = true;
                chunk = StoredChunk::decode_truncated(&bytes);
            }

            let chunk = chunk.filter(|_| !self.is_closing());
            let Some(chunk) = chunk.filter(|chunk| chunk.cluster == journal.identity.cluster())
            else {
                is_outdated = true;
                return ControlFlow::Break(());
            };
            newest.get_or_insert((chunk.unsaved_since, chunk.rewritten_bytes));

            for mut page in chunk.pages.into_iter().rev() {
                // Reclaim the space of a page that no history has room for.
                is_outdated |= page.extent().1 > DELETED_BYTES_MAX;

                // The node may have crashed between a purge and the rewrite.
                is_outdated |= page.drop_forgotten(&applier.root());
                pages::merge(applier, page);
            }

            let lines: Vec<_> = chunk.local_lines.into_iter().map(StoredLine::into_line).collect();
            journal.records.lock().lines.insert_older(&lines, LineSource::SavedLocal);
            ControlFlow::Continue(())
        });
        pages::finish_merging(applier);

        if let Some((unsaved_since, rewritten_bytes)) = newest {
            saved.unsaved_since = unsaved_since;
            saved.rewritten_bytes = match rewritten_bytes {
                0 => saved.store.cost_bytes().unwrap_or(0),
                bytes => bytes,
            };
        }
        if let Err(err) = &outcome {
            tracing::warn!(%err, "cannot read the stored histories: fetching them from the other members");
        }
        if is_outdated || outcome.is_err() {
            journal.rewrite_store(Zxid(0));
        }
    }

    /// Appends the new records, or rewrites the store. Blocks.
    fn save(&self, applier: &Applier, must_rewrite: bool) {
        let mut saved = self.saved.lock();
        let bytes_max = REWRITE_BYTES_MIN.max(2 * saved.rewritten_bytes);
        let may_append = saved.store.cost_bytes().is_some_and(|bytes| bytes < bytes_max);
        if may_append && !must_rewrite && self.write(&mut saved, applier, false).is_ok() {
            return;
        }

        let outcome = self.write(&mut saved, applier, true);
        drop(saved);
        *self.failure.lock() = outcome.as_ref().err().map(ToString::to_string);
        if let Err(err) = outcome {
            self.delete(&err);
        }
    }

    fn write(
        &self,
        saved: &mut SavedHistories,
        applier: &Applier,
        is_rewrite: bool,
    ) -> io::Result<()> {
        if self.is_closing() {
            return Err(io::ErrorKind::Interrupted.into());
        }

        // After a restart, the store can be ahead of this node.
        let since = if is_rewrite { TxnPosition::FIRST } else { saved.unsaved_since };
        let until = TxnPosition::from_tree(&applier.root()).next().max(since);
        let mut chunks = collect_chunks(applier, TxnSpan { since, until: until.zxid });
        for chunk in &mut chunks {
            chunk.cluster = applier.journal.identity.cluster();
            chunk.unsaved_since = since;
            chunk.rewritten_bytes = if is_rewrite { 0 } else { saved.rewritten_bytes };
        }
        if let Some(last) = chunks.last_mut() {
            last.unsaved_since = until;
            last.local_lines = applier.journal.take_local_lines(is_rewrite);
        }

        let encoded = chunks.into_iter().map(|chunk| {
            if self.is_closing() {
                Err(io::ErrorKind::Interrupted.into())
            } else {
                Ok(chunk.encode())
            }
        });
        if is_rewrite {
            saved.store.replace(encoded)?;
            saved.rewritten_bytes = saved.store.cost_bytes().unwrap_or(0);
        } else {
            saved.store.append(encoded)?;
        }
        saved.unsaved_since = until;
        Ok(())
    }

    /// Deletes the store, because `cause` keeps it from being brought up to date. Blocks.
    fn delete(&self, cause: &io::Error) {
        let mut saved = self.saved.lock();
        if self.is_closing() {
            return;
        }

        // Warn once, rather than at every snapshot.
        if saved.unsaved_since != TxnPosition::default() {
            tracing::warn!(%cause, "cannot store the histories, so this node will have to fetch them after a restart: check the data directory's disk");
        }
        saved.unsaved_since = TxnPosition::default();

        if let Err(err) = saved.store.clear() {
            *self.failure.lock() = Some(format!("{err}. The old files may hold purged values"));
            tracing::warn!(%err, "cannot delete the stored histories: check the data directory's permissions");
        }
    }
}

/// Returns the records of all histories within `span`, in at least one chunk.
fn collect_chunks(applier: &Applier, span: TxnSpan) -> Vec<StoredChunk> {
    let mut newest_first = Vec::new();
    for history in History::ALL {
        let mut rest = span;
        while let Some(page) = pages::read(applier, history, rest, CHUNK_BYTES) {
            rest.until = page.extent().0.since.zxid;
            newest_first.push(page);
        }
    }

    let mut chunks = Vec::new();
    let mut chunk = StoredChunk::default();
    let mut chunk_bytes = 0;
    for page in newest_first.into_iter().rev() {
        if chunk_bytes >= CHUNK_BYTES {
            chunks.push(std::mem::take(&mut chunk));
            chunk_bytes = 0;
        }
        chunk_bytes += page.extent().1;
        chunk.pages.push(page);
    }
    chunks.push(chunk);
    chunks
}

#[cfg(test)]
mod tests;
