//! Adapts the log in `storage` to openraft.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use openraft::entry::{EntryPayload, RaftEntry};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use tokio::sync::oneshot;
use tokio::time::Instant;

use roost_core::codec;
use roost_core::limits::APPEND_BYTES_MAX;

use super::slow_disk::ElectionBackoff;
use super::snapshot::Meta;
use super::typ::{EncodedBatch, Entry, LogId, TypeConfig, Vote};
use super::wire::{self, LogIdFormat, Wire, encode};
use crate::blocking;
use crate::storage::{self, Log, LogEntry, LogOffsets, LogRecord, Recovered, WalHandle, Write};

/// The variant index of a batch in an encoded entry.
const BATCH: u32 = 1;
/// The offset of the batch in an encoded entry. It follows the log id (term and index), [`BATCH`]
/// and the batch length.
const BATCH_OFFSET: usize = 8 + 8 + 4 + 8;

/// The most bytes of entries in one message to a member, unless a single entry is larger. A member
/// only acknowledges whole messages, so small ones show its progress over a narrow link.
pub(super) const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// openraft's log, backed by the node's WAL. Entries are readable as soon as they are appended, and
/// acknowledged once they are durable.
#[derive(Clone)]
pub struct LogStore {
    wal: WalHandle,
    reader: storage::LogReader,
    purged: Option<LogId>,
    committed: Option<LogId>,
    pub(super) backoff: ElectionBackoff,
}

impl LogStore {
    /// Creates the log on top of a freshly opened store. Fails if a record cannot be decoded.
    pub fn new(wal: WalHandle, recovered: &Recovered) -> Result<LogStore, String> {
        let purged =
            recovered.purged.as_ref().map(|(_, marker)| decode("purged", marker)).transpose()?;
        let committed = committed(recovered)?;
        Ok(LogStore { reader: wal.reader(), wal, purged, committed, backoff: Default::default() })
    }

    /// Returns the index of the last entry that is known to be committed. openraft replays the log
    /// up to there before it starts.
    pub(crate) fn committed_index(&self) -> Option<u64> {
        self.committed.map(|id| id.index)
    }

    pub(super) fn offsets(&self) -> LogOffsets {
        self.reader.offsets()
    }

    async fn read(&self, range: std::ops::Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let reader = self.reader.clone();
        let entries = if reader.is_cached(range.start) {
            reader.read(range, bytes_max)?
        } else {
            // Only followers that are far behind need entries from disk.
            run_blocking_io(move || reader.read(range, bytes_max)).await?
        };
        entries.iter().map(|entry| decode_entry(&entry.bytes)).collect()
    }
}

/// Returns the id of the last entry that was known to be committed.
pub(super) fn committed(recovered: &Recovered) -> Result<Option<LogId>, String> {
    let committed = recovered.records.get(&LogRecord::Committed);
    committed.map(|bytes| decode("commit index", bytes)).transpose()
}

/// Removes the entries that the current snapshot covers from a log that Raft does not use yet, and
/// updates `recovered`. Blocks.
pub(crate) fn purge_covered_entries(log: &mut Log, recovered: &mut Recovered) -> io::Result<()> {
    let Some(pointer) = recovered.snapshot()? else { return Ok(()) };
    let Some(last) = Meta::decode(&pointer)?.last_log_id else { return Ok(()) };

    // If the snapshot came from the leader and the log differs from it, Raft has to resolve that.
    let stored = log.reader().read(last.index..last.index + 1, usize::MAX)?;
    if let Some(entry) = stored.first()
        && decode_entry(&entry.bytes)?.log_id == last
    {
        log.purge_now(last.index, encode(&last))?;
        recovered.purged = Some((last.index, encode(&last)));
        recovered.bounds = log.reader().bounds();
    }
    Ok(())
}

/// Runs disk I/O off the async runtime.
pub(super) async fn run_blocking_io<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    blocking::run(work).await.map_err(io::Error::other)?
}

/// Submits `write` and waits until it is durable.
pub(crate) async fn write_durably(wal: &WalHandle, write: Write) -> io::Result<()> {
    let (done, stored) = oneshot::channel();
    // Sending only fails if the caller was cancelled.
    wal.submit(vec![write], Box::new(move |result| drop(done.send(result))));
    let writer_exited = |_| io::Error::new(io::ErrorKind::BrokenPipe, "the log writer has exited");
    stored.await.map_err(writer_exited)?
}

/// Decodes an entry. A batch borrows from `bytes` instead of being copied, because the leader reads
/// each entry once for itself and once per follower.
pub(crate) fn decode_entry(bytes: &Bytes) -> io::Result<Entry> {
    let decoded = decode_batch(bytes).map_or_else(|| decode("log entry", bytes), Ok);
    decoded.map_err(|reason| io::Error::new(io::ErrorKind::InvalidData, reason))
}

/// Decodes an entry whose payload is a batch, without copying. The batch is the entry's last field.
/// Returns `None` for any other payload.
fn decode_batch(bytes: &Bytes) -> Option<Entry> {
    let head = bytes.get(..BATCH_OFFSET)?;
    let batch = bytes.slice(BATCH_OFFSET..);
    let (log_id, kind, length): (LogIdFormat, u32, u64) = codec::decode(head, BATCH_OFFSET).ok()?;
    let log_id = LogId::from_format(log_id).ok()?;

    if kind != BATCH || length != (bytes.len() - BATCH_OFFSET) as u64 {
        return None;
    }
    Some(Entry { log_id, payload: EntryPayload::Normal(EncodedBatch(batch)) })
}

fn decode<T: Wire>(what: &str, bytes: &[u8]) -> Result<T, String> {
    wire::decode(bytes).map_err(|reason| format!("cannot decode the stored {what}: {reason}"))
}

fn to_range(range: impl RangeBounds<u64>) -> std::ops::Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index + 1,
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        self.read(to_range(range), usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start..end, MESSAGE_BYTES_MAX).await
    }

    /// Reads a long range in chunks, so that no single read takes long.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let store = self.clone();
        let chunks = stream::try_unfold((store, to_range(range)), |(store, rest)| async move {
            if rest.is_empty() {
                return Ok(None);
            }

            let entries = store.read(rest.clone(), APPEND_BYTES_MAX).await?;
            // The range may extend past the end of the log.
            let Some(last) = entries.last() else { return Ok(None) };
            let next = last.log_id.index + 1;
            Ok(Some((stream::iter(entries.into_iter().map(Ok)), (store, next..rest.end))))
        });

        Box::pin(chunks.flat_map(|chunk: io::Result<_>| match chunk {
            Ok(entries) => entries.boxed(),
            Err(err) => stream::iter([Err(err)]).boxed(),
        }))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let vote = self.reader.vote().map(|bytes| decode("vote", &bytes));
        vote.transpose().map_err(|reason| io::Error::new(io::ErrorKind::InvalidData, reason))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let reader = self.reader.clone();
        let last = run_blocking_io(move || reader.last()).await?;
        let last_log_id =
            last.map(|entry| decode_entry(&entry.bytes).map(|entry| entry.log_id())).transpose()?;
        Ok(LogState { last_purged_log_id: self.purged, last_log_id: last_log_id.or(self.purged) })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        // A node whose term went back could vote twice in the same term.
        let saved_term = self.read_vote().await?.map_or(0, |saved| saved.leader_id.term);
        assert!(vote.leader_id.term >= saved_term, "the term of the saved vote never decreases");

        let started = Instant::now();
        write_durably(&self.wal, Write::Put(LogRecord::Vote, encode(vote))).await?;
        self.backoff.record_sync(started);
        Ok(())
    }

    /// Does not force a sync, because a restarted node can learn the commit index again.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.committed = committed;
        if let Some(committed) = &committed {
            self.wal.note_committed(encode(committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter();
        let entries = entries
            .map(|entry| LogEntry { index: entry.log_id.index, bytes: encode(&entry) })
            .collect();
        self.wal.submit(
            vec![Write::Append(entries)],
            Box::new(move |result| callback.io_completed(result)),
        );
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        write_durably(&self.wal, Write::TruncateAfter(last_log_id.map(|id| id.index))).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.purged = Some(log_id);
        let purge = Write::Purge { upto: log_id.index, marker: encode(&log_id) };
        self.wal.submit(vec![purge], Box::new(|_| ()));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::{entry, log_id};

    #[test]
    fn a_decoded_batch_shares_the_memory_of_its_entry() {
        for length in [0, 1, 5_000] {
            let entry = entry(3, 7, length);
            let encoded = encode(&entry);
            let decoded = decode_entry(&encoded).unwrap();
            assert_eq!(decoded, entry);
            let EntryPayload::Normal(EncodedBatch(batch)) = decoded.payload else { unreachable!() };
            assert!(encoded.as_ptr_range().contains(&batch.as_ptr()) || length == 0);
            assert!(
                decode_entry(&encoded.slice(..encoded.len() - 1)).is_err(),
                "the entry is truncated"
            );
        }

        let blank = Entry { log_id: log_id(3, 7), payload: EntryPayload::Blank };
        assert_eq!(decode_entry(&encode(&blank)).unwrap(), blank);
    }
}
