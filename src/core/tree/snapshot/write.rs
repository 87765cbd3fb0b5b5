//! Encodes the tree as a snapshot.
//!
//! A snapshot starts with the bytes `roost-t` and a format number. Records follow, each prefixed
//! with its length as a little-endian `u32`, in this order:
//!
//! 1. The feature level (only in format 2, which is used for levels above 0).
//! 2. The clock, followed by the cluster's settings unless they are the defaults.
//! 3. Origins, sessions, stored results, deleted keys and the watch history, each in ascending
//!    order. The results are preceded by their horizon, if it has moved.
//! 4. The znodes, depth-first from the root, with siblings ordered by name.
//! 5. The end record, with the digest.
//!
//! Equal states produce identical snapshots.

use core::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::limits::SNAPSHOT_CHUNK_BYTES_MAX;
use crate::tree::etcd::watch_history::HistoryKind;
use crate::tree::mode::Settings;
use crate::tree::store::znode::Recorded;
use crate::tree::{ResultHorizon, Session, Tree, Znode};
use crate::types::{
    Data, Digest, Failure, KeyState, NodeId, Origin, Owner, Password, Reply, Requirement,
    SessionId, TxnTime, ZnodePath, Zxid,
};

/// The first bytes of a snapshot, before the format number.
pub(in crate::tree) const MAGIC: [u8; 7] = *b"roost-t";
/// The format of the first release, which has no feature level.
pub(in crate::tree) const FORMAT_PLAIN: u8 = 1;
/// The format that begins with a feature level.
pub(in crate::tree) const FORMAT_LEVEL: u8 = 2;

/// A record in a snapshot.
///
/// The variants up to `End` appear in declaration order. `Level` comes before all of them, and the
/// positions of the remaining variants are given below.
#[derive(Serialize, Deserialize)]
pub(in crate::tree) enum Record {
    Clock {
        zxid: Zxid,
        time: TxnTime,
        sessions_opened: u64,
    },
    Origin {
        node: NodeId,
        incarnation: u64,
        seq: u64,
    },
    Session {
        id: SessionId,
        timeout_ms: u32,
        password: Password,
        owner: Option<Owner>,
    },
    StoredResult {
        zxid: Zxid,
        session: SessionId,
        key: Arc<str>,
        result: Arc<Result<Reply, Failure>>,
    },
    Znode {
        path: ZnodePath,
        #[serde(with = "Recorded")]
        znode: Znode,
    },
    End {
        digest: Digest,
        znodes: u64,
        sessions: u64,
    },
    Level(Requirement),
    // The client address of the preceding session.
    Source(IpAddr),
    // Precedes the znodes. Requires `Feature::Keys`.
    DeletedKey {
        zxid: Zxid,
        key: Data,
    },
    // The state of the preceding key. Requires feature level 5.
    KeyState(KeyState),
    // Follows the deleted keys. Requires `Feature::WatchHistory`.
    WatchHistory {
        kind: HistoryKind,
        name: Data,
        zxid: Zxid,
    },
    // Follows the clock. Requires `Feature::Modes`.
    Settings(Settings),
    // Follows the settings. Requires `Feature::StrictCuratorView`.
    StrictCuratorView,
    // Precedes the stored results. Requires `Feature::Guards`.
    ResultHorizon(ResultHorizon),
    // The cluster time at which the following results were stored. Requires `Feature::Guards`.
    ResultTime(u64),
}

/// Serializes a tree in chunks, so that the caller can yield in between.
pub struct SnapshotWriter {
    tree: Tree,
    /// The last record written, which serves as the cursor. `Source`, `KeyState` and `ResultTime`
    /// records are never stored here.
    last: Option<Record>,
    /// The value of the last `ResultTime` record.
    result_time_ms: u64,
    /// Encoded bytes that did not fit into the previous chunk.
    pending: Vec<u8>,
    /// The number of znodes written so far.
    pub znodes_written: u64,
}

impl SnapshotWriter {
    /// Creates a writer for `tree`, which is usually a clone of the current state.
    pub fn new(tree: Tree) -> SnapshotWriter {
        SnapshotWriter {
            tree,
            last: None,
            result_time_ms: 0,
            pending: Vec::new(),
            znodes_written: 0,
        }
    }

    /// Returns the next chunk of at most [`SNAPSHOT_CHUNK_BYTES_MAX`] bytes, or `None` at the end.
    /// Each call encodes a few hundred znodes.
    pub fn next_chunk(&mut self) -> Option<Vec<u8>> {
        let mut chunk = Vec::with_capacity(SNAPSHOT_CHUNK_BYTES_MAX);
        loop {
            if self.pending.is_empty() {
                match self.next_record() {
                    Some(record) => self.pending = record,
                    None => break,
                }
            }

            if chunk.len() + self.pending.len() <= SNAPSHOT_CHUNK_BYTES_MAX {
                chunk.append(&mut self.pending);
            } else if chunk.is_empty() {
                // The record is larger than a whole chunk, so split it.
                let rest = self.pending.split_off(SNAPSHOT_CHUNK_BYTES_MAX);
                return Some(std::mem::replace(&mut self.pending, rest));
            } else {
                break;
            }
        }

        (!chunk.is_empty()).then_some(chunk)
    }

    /// Encodes the next record. The first one is preceded by the header, a session is followed by
    /// its address, and a key by its state.
    fn next_record(&mut self) -> Option<Vec<u8>> {
        let level = Requirement::for_level(self.tree.level);
        let mut framed = Vec::new();
        if self.last.is_none() {
            framed.extend(MAGIC);
            framed.push(if level.is_some() { FORMAT_LEVEL } else { FORMAT_PLAIN });
        }

        let record = match (&self.last, level) {
            (None, Some(level)) => Record::Level(level),
            (None | Some(Record::Level(_)), _) => Record::Clock {
                zxid: self.tree.zxid(),
                time: self.tree.time(),
                sessions_opened: self.tree.store.sessions_opened(),
            },
            (Some(Record::Clock { .. }), _) if self.tree.settings != Settings::default() => {
                Record::Settings(self.tree.settings)
            }
            (Some(Record::Settings(_)), _) if self.tree.settings.has_strict_curator_view => {
                Record::StrictCuratorView
            }
            (Some(Record::Clock { .. } | Record::Settings(_) | Record::StrictCuratorView), _) => {
                self.after_origin(0)
            }
            (Some(Record::Origin { node, .. }), _) => self.after_origin(*node),
            (Some(Record::Session { id, .. }), _) => self.after_session(*id),
            (Some(Record::ResultHorizon(_)), _) => self.after_result(Zxid(0)),
            (Some(Record::StoredResult { zxid, .. }), _) => self.after_result(*zxid),
            (Some(Record::DeletedKey { zxid, key }), _) => {
                self.after_deleted(Bound::Excluded((*zxid, key.clone())))
            }
            (Some(Record::WatchHistory { kind, name, .. }), _) => {
                self.after_history(Some((*kind, name)))
            }
            (Some(Record::Znode { path, .. }), _) => {
                self.znode_or_end(self.tree.next_in_preorder(&ZnodePath::root(), path))
            }

            (Some(Record::End { .. }), _) => return None,
            // These are written together with another record, and never become `last`.
            (Some(Record::Source(_) | Record::KeyState(_) | Record::ResultTime(_)), _) => {
                return None;
            }
        };

        if let Record::StoredResult { zxid, .. } = record
            && let Some((_, stored)) = self.tree.results.iter_after(Zxid(zxid.0 - 1)).next()
            && stored.cluster_ms != self.result_time_ms
        {
            self.result_time_ms = stored.cluster_ms;
            write_frame(&mut framed, &Record::ResultTime(stored.cluster_ms));
        }

        self.znodes_written += u64::from(matches!(record, Record::Znode { .. }));
        write_frame(&mut framed, &record);
        if let Record::Session { id, .. } = record
            && let Some(source) = self.tree.session(id).and_then(|session| session.source)
        {
            write_frame(&mut framed, &Record::Source(source));
        }
        if let Record::Znode { znode, .. } = &record
            && let Some(state) = znode.key_state.as_deref()
        {
            write_frame(&mut framed, &Record::KeyState(*state));
        }

        self.last = Some(record);
        Some(framed)
    }

    /// Returns the record that follows the origin `node`. Like the other `after_` methods, it moves
    /// on to the next section when its own is exhausted.
    fn after_origin(&self, node: NodeId) -> Record {
        match self.tree.origins.as_slice().iter().find(|next| next.node > node) {
            Some(&Origin { node, incarnation, seq }) => Record::Origin { node, incarnation, seq },
            None => self.after_session(SessionId::NONE),
        }
    }

    fn after_session(&self, id: SessionId) -> Record {
        let next = self.tree.sessions_after(id).next();
        match next {
            Some((id, &Session { timeout_ms, password, owner, .. })) => {
                Record::Session { id, timeout_ms, password, owner }
            }
            None if self.tree.results.horizon() != ResultHorizon::default() => {
                Record::ResultHorizon(self.tree.results.horizon())
            }
            None => self.after_result(Zxid(0)),
        }
    }

    fn after_result(&self, zxid: Zxid) -> Record {
        match self.tree.results.iter_after(zxid).next() {
            Some((&zxid, stored)) => {
                let key = Arc::clone(&stored.key);
                let result = Arc::clone(&stored.result);
                Record::StoredResult { zxid, session: stored.session, key, result }
            }
            None => self.after_deleted(Bound::Unbounded),
        }
    }

    fn after_deleted(&self, from: Bound<(Zxid, Data)>) -> Record {
        match self.tree.keys.deleted(from).next() {
            Some((zxid, key)) => Record::DeletedKey { zxid: *zxid, key: key.clone() },
            None => self.after_history(None),
        }
    }

    fn after_history(&self, previous: Option<(HistoryKind, &Data)>) -> Record {
        match self.tree.watch_history.next_entry(previous) {
            Some((kind, name, zxid)) => Record::WatchHistory { kind, name, zxid },
            None => self.znode_or_end(Some(&ZnodePath::root())),
        }
    }

    fn znode_or_end(&self, path: Option<&ZnodePath>) -> Record {
        match path.and_then(|path| self.tree.store.znodes().get_key_value(path.as_str())) {
            Some((path, znode)) => Record::Znode { path: path.clone(), znode: Znode::clone(znode) },
            None => Record::End {
                digest: self.tree.digest(),
                znodes: self.tree.znode_count() as u64,
                sessions: self.tree.session_count() as u64,
            },
        }
    }
}

/// Appends `record` to `out`, prefixed with its length.
fn write_frame(out: &mut Vec<u8>, record: &Record) {
    let record = codec::encode(record);
    out.extend_from_slice(&(record.len() as u32).to_le_bytes());
    out.extend_from_slice(&record);
}
