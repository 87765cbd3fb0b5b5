use super::write::{FORMAT_LEVEL, FORMAT_PLAIN, MAGIC, Record};
use crate::codec::{self, DecodeError};
use crate::identity::normalize_acl;
use crate::limits::{
    IDEMPOTENCY_BYTES_MAX, IDEMPOTENCY_RESULTS_MAX, LARGE_DATA_BYTES_MAX, SESSIONS_MAX, TTL_MS_MAX,
};
use crate::system::SUSPECTS;
use crate::tree::consul::index::ConsulIndex;
use crate::tree::sites::withdrawals::Withdrawals;
use crate::tree::store::load::ZnodeLoader;
use crate::tree::store::session::SESSIONS_OPENED_MAX;
use crate::tree::{BUILT_IN, Lifetime, Tree, Znode, idempotency};
use crate::types::{Digest, Failure, Feature, Origin, Reply, SessionId, ZnodePath, Zxid, ensure};

/// The maximum size of a record. A single stored result can fill the whole budget for results, and
/// the remainder is for the record's other fields.
const RECORD_BYTES_MAX: usize = IDEMPOTENCY_BYTES_MAX + 4096;
/// The highest zxid accepted from a snapshot. Clients compare zxids as signed numbers, so this
/// leaves headroom for future transactions.
const ZXID_MAX: u64 = (i64::MAX / 2) as u64;

/// Why a snapshot could not be loaded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The input does not start with the magic bytes.
    #[error("this is not a roost snapshot: it does not begin with `roost-t`")]
    NotASnapshot,

    /// The snapshot was written in this format, by a newer version of roost.
    #[error(
        "the snapshot has format {0}, but this binary only reads formats up to {FORMAT_LEVEL}: \
         run a later version of roost"
    )]
    UnknownFormat(u8),

    /// A record claims to have this many bytes.
    #[error("a record of the snapshot has {0} bytes, but the limit is {RECORD_BYTES_MAX}")]
    RecordTooLarge(usize),

    /// A record could not be decoded.
    #[error("cannot decode a record of the snapshot: {0}")]
    UndecodableRecord(DecodeError),

    /// A record is out of order or would break an invariant of the tree, as the message describes.
    #[error("{0}")]
    InvalidRecord(String),

    /// The end record is missing.
    #[error("the snapshot is truncated")]
    Truncated,

    /// This many bytes follow the end record.
    #[error("{0} bytes follow the end of the snapshot")]
    TrailingBytes(usize),

    /// This built-in znode is missing or is not persistent.
    #[error("the snapshot lacks the built-in znode {0}")]
    MissingBuiltIn(String),

    /// The tree does not have the size that the end record declares.
    #[error(
        "the snapshot holds {znodes} znodes and {sessions} sessions, but declares \
         {declared_znodes} and {declared_sessions}"
    )]
    CountMismatch {
        /// The number of znodes that were loaded.
        znodes: u64,
        /// The number of sessions that were loaded.
        sessions: u64,
        /// The number of znodes in the end record.
        declared_znodes: u64,
        /// The number of sessions in the end record.
        declared_sessions: u64,
    },

    /// The tree does not have the digest that the end record declares.
    #[error("the snapshot is damaged: its digest is {actual}, but should be {declared}")]
    DigestMismatch {
        /// The digest of the loaded tree.
        actual: Digest,
        /// The digest in the end record.
        declared: Digest,
    },
}

/// Builds a tree from the output of a [`SnapshotWriter`](crate::tree::SnapshotWriter), which may arrive
/// in chunks of any size.
///
/// The input is untrusted. Loading either fails or produces a tree that satisfies all invariants
/// and has the digest of the original. Apart from the tree, the loader buffers at most one record.
pub struct Loader {
    tree: Tree,

    /// Input that does not form a complete record yet.
    buffer: Vec<u8>,
    /// The snapshot's format version, once the header has been read.
    format: Option<u8>,
    /// The section that the last record belongs to. Sections must appear in the order of
    /// [`Record`].
    stage: u8,
    /// The value of the last `ResultTime` record.
    result_time_ms: Option<u64>,
    znodes: ZnodeLoader,

    /// Set once the end record has been read.
    end: Option<ExpectedTotals>,
}

/// What the end record says about the whole tree.
struct ExpectedTotals {
    digest: Digest,
    znodes: u64,
    sessions: u64,
}

impl Default for Loader {
    /// Creates a loader that has not received any input.
    fn default() -> Loader {
        Loader {
            tree: Tree::empty(SESSIONS_MAX),
            buffer: Vec::new(),
            format: None,
            stage: 0,
            result_time_ms: None,
            znodes: ZnodeLoader::default(),
            end: None,
        }
    }
}

impl Loader {
    /// Consumes the next chunk of the snapshot. The loader must not be used after an error.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.buffer.extend_from_slice(bytes);
        let mut offset = 0;

        if self.format.is_none() {
            let Some(header) = self.buffer.first_chunk::<8>() else { return Ok(()) };
            let [magic @ .., format] = *header;
            if magic != MAGIC {
                return Err(SnapshotError::NotASnapshot);
            }
            if !(FORMAT_PLAIN..=FORMAT_LEVEL).contains(&format) {
                return Err(SnapshotError::UnknownFormat(format));
            }
            self.format = Some(format);
            offset = header.len();
        }

        // Each record is prefixed with its length as a little-endian `u32`.
        while let Some(prefix) = self.buffer[offset..].first_chunk::<4>() {
            let len = u32::from_le_bytes(*prefix) as usize;
            if len > RECORD_BYTES_MAX {
                return Err(SnapshotError::RecordTooLarge(len));
            }

            let Some(record) = self.buffer[offset + 4..].get(..len) else { break };
            let record = codec::decode(record, RECORD_BYTES_MAX)
                .map_err(SnapshotError::UndecodableRecord)?;
            self.load_record(record).map_err(SnapshotError::InvalidRecord)?;
            offset += 4 + len;
        }

        self.buffer.drain(..offset);
        Ok(())
    }

    /// Returns the tree once all chunks have been fed. Fails if the snapshot is incomplete or
    /// the tree does not match the original.
    pub fn into_tree(self) -> Result<Tree, SnapshotError> {
        let ExpectedTotals { digest, znodes, sessions } =
            self.end.ok_or(SnapshotError::Truncated)?;
        let trailing = self.buffer.len();
        if trailing > 0 {
            return Err(SnapshotError::TrailingBytes(trailing));
        }

        let mut tree = self.tree;
        self.znodes.finish(&mut tree.store);

        for path in BUILT_IN {
            let is_present =
                tree.get(path).is_some_and(|znode| znode.lifetime == Lifetime::Persistent);
            if !is_present {
                return Err(SnapshotError::MissingBuiltIn(path.to_owned()));
            }
        }

        let actual_znodes = tree.znode_count() as u64;
        let actual_sessions = tree.session_count() as u64;
        if (actual_znodes, actual_sessions) != (znodes, sessions) {
            return Err(SnapshotError::CountMismatch {
                znodes: actual_znodes,
                sessions: actual_sessions,
                declared_znodes: znodes,
                declared_sessions: sessions,
            });
        }
        let actual_digest = tree.digest();
        if actual_digest != digest {
            return Err(SnapshotError::DigestMismatch { actual: actual_digest, declared: digest });
        }

        // Derived state is not part of the snapshot, so rebuild it.
        tree.recount_records();
        tree.withdrawals = Withdrawals::from_tree(&tree);
        tree.rebuild_quotas();
        tree.rebuild_policies();
        tree.rebuild_registry_index();
        tree.rebuild_key_index();
        tree.consul = ConsulIndex::from_tree(&tree);
        Ok(tree)
    }

    /// Checks that `record` is in the right section, and adds it to the tree.
    fn load_record(&mut self, record: Record) -> Result<(), String> {
        // The sections of a snapshot, numbered in the order in which they must appear.
        let stage = match &record {
            Record::Level(_) => 0,
            Record::Clock { .. } => 1,
            Record::Settings(_) | Record::StrictCuratorView | Record::Origin { .. } => 2,
            Record::Session { .. } | Record::Source(_) => 3,
            Record::ResultHorizon(_) | Record::ResultTime(_) | Record::StoredResult { .. } => 4,
            Record::DeletedKey { .. } | Record::WatchHistory { .. } => 5,
            Record::Znode { .. } | Record::KeyState(_) => 6,
            Record::End { .. } => 7,
        };

        // A snapshot starts with its feature level, if the format has one, and then the clock. Each
        // of them appears exactly once.
        let lacks_level = self.format == Some(FORMAT_LEVEL) && self.tree.level == 0;
        let is_in_order = match self.stage {
            0 => stage == u8::from(!lacks_level),
            1..=6 => stage >= self.stage && stage > 1,
            _ => false,
        };
        ensure!(is_in_order, "a record of kind {stage} follows one of kind {}", self.stage);
        self.stage = stage;

        match record {
            Record::Level(level) => self.tree.level = level.level(),
            Record::Clock { zxid, time, sessions_opened } => {
                ensure!(
                    zxid.0 <= ZXID_MAX && sessions_opened <= SESSIONS_OPENED_MAX,
                    "the counters {zxid} and {sessions_opened} are out of range"
                );
                self.tree.store.raise_zxid(zxid);
                self.tree.store.advance_time(time);
                self.tree.store.raise_session_counter(sessions_opened);
            }
            Record::Settings(settings) => {
                ensure!(
                    self.tree.has(Feature::Modes),
                    "the cluster's settings are not valid at feature level {}",
                    self.tree.level
                );
                self.tree.settings = settings;
            }
            Record::StrictCuratorView => {
                ensure!(
                    self.tree.has(Feature::StrictCuratorView),
                    "strict mode has no Curator view at feature level {}",
                    self.tree.level
                );
                self.tree.settings.has_strict_curator_view = true;
            }
            Record::Origin { node, incarnation, seq } => {
                let is_next =
                    self.tree.origins.as_slice().last().is_none_or(|last| last.node < node);
                ensure!(
                    (1..=self.tree.node_id_max()).contains(&node) && is_next,
                    "the origin {node} is out of range or out of order"
                );
                self.tree.origins.record(Origin { node, incarnation, seq });
            }
            Record::Session { id, timeout_ms, password, owner } => {
                self.check_session(id)?;
                self.tree.store.add_session(id, timeout_ms, password, owner);
            }
            Record::Source(source) => {
                let last = self.tree.store.sessions().get_max().map(|(id, _)| *id);
                let last = last.ok_or("an address record does not follow a session")?;
                self.tree.store.update_session(last, |session| session.source = Some(source));
            }
            Record::ResultHorizon(_) | Record::ResultTime(_) if !self.tree.has(Feature::Guards) => {
                return Err(format!("results have no times at feature level {}", self.tree.level));
            }
            Record::ResultHorizon(horizon) => {
                ensure!(horizon.zxid <= self.tree.zxid(), "the results' horizon is out of range");
                self.tree.results.load_horizon(horizon);
            }
            Record::ResultTime(cluster_ms) => self.result_time_ms = Some(cluster_ms),
            Record::StoredResult { zxid, session, key, result } => {
                self.load_stored_result(zxid, session, &key, &result)?
            }
            Record::DeletedKey { zxid, key } => self.tree.load_deleted_key(zxid, key)?,
            Record::WatchHistory { kind, name, zxid } => {
                self.tree.load_history(kind, name, zxid)?
            }
            Record::Znode { path, znode } => {
                self.check_znode(&path, &znode)?;
                self.znodes.push(&mut self.tree.store, path, znode)?;
            }
            // A key's state directly follows its znode. Providers are hidden in the same way as
            // keys, and Curator's can be at any path.
            Record::KeyState(state) => self.znodes.set_key_state(state)?,
            Record::End { digest, znodes, sessions } => {
                self.end = Some(ExpectedTotals { digest, znodes, sessions });
            }
        }
        Ok(())
    }

    fn check_session(&self, id: SessionId) -> Result<(), String> {
        let is_next = self.tree.store.sessions().get_max().is_none_or(|(last, _)| *last < id);
        let is_known =
            id.is_lease() || (id.0 & SESSIONS_OPENED_MAX) <= self.tree.store.sessions_opened();
        ensure!(
            !id.is_none() && is_known && is_next,
            "the session {id} is out of range or out of order"
        );

        let has_capacity = self.tree.session_count() < SESSIONS_MAX;
        ensure!(has_capacity, "there are more than {SESSIONS_MAX} sessions");
        Ok(())
    }

    fn load_stored_result(
        &mut self,
        zxid: Zxid,
        session: SessionId,
        key: &str,
        result: &Result<Reply, Failure>,
    ) -> Result<(), String> {
        let results = &self.tree.results;
        let is_next = results.last_zxid().is_none_or(|last| last < zxid);
        let is_new = is_next && results.get(session, key).is_none();
        ensure!(
            (Zxid(1)..=self.tree.zxid()).contains(&zxid) && is_new,
            "the stored result of zxid {zxid} is out of range, out of order or repeated"
        );
        ensure!(
            idempotency::is_valid(Some(key)) && results.len() < IDEMPOTENCY_RESULTS_MAX,
            "the stored result of zxid {zxid} exceeds a limit"
        );

        self.tree.results.insert(zxid, self.result_time_ms, session, key, result);
        Ok(())
    }

    fn check_znode(&self, path: &ZnodePath, znode: &Znode) -> Result<(), String> {
        // Before `ShortSuspects`, the record of a suspect session with very many services could
        // exceed the limit for client writes.
        let is_unbounded = path.parent_str() == Some(SUSPECTS);
        ensure!(
            is_unbounded || znode.data_len() <= LARGE_DATA_BYTES_MAX,
            "the data of {path} exceeds {LARGE_DATA_BYTES_MAX} bytes"
        );

        // The entry that marks an imported znode is the only one that clients cannot set.
        let rules = &znode.acl[..znode.acl.len() - usize::from(znode.site().is_some())];
        ensure!(
            normalize_acl(rules, &[], true).as_deref() == Ok(rules),
            "the access control list of {path} is not well formed"
        );

        match znode.lifetime {
            Lifetime::Ephemeral(owner) if !self.tree.store.sessions().contains_key(&owner) => {
                Err(format!("the ephemeral {path} belongs to {owner}, which is not a session"))
            }
            Lifetime::Ttl { ttl_ms, .. } if !(1..=TTL_MS_MAX).contains(&ttl_ms) => {
                Err(format!("the TTL of {path} is out of range"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::write::{FORMAT_LEVEL, FORMAT_PLAIN, MAGIC, Record};
    use super::{Lifetime, Loader, Tree, Znode};
    use crate::codec;
    use crate::limits::{DATA_BYTES_MAX, LARGE_DATA_BYTES_MAX, SNAPSHOT_CHUNK_BYTES_MAX};
    use crate::tree::SnapshotWriter;
    use crate::types::{
        Acl, Data, FEATURE_LEVEL_MAX, Perms, Requirement, SessionId, TxnTime, ZnodePath, Zxid,
    };

    fn frame(records: &[Record]) -> Vec<u8> {
        frame_with_format(FORMAT_PLAIN, records)
    }

    fn frame_with_format(format: u8, records: &[Record]) -> Vec<u8> {
        let frames = records
            .iter()
            .map(codec::encode)
            .flat_map(|record| [(record.len() as u32).to_le_bytes().to_vec(), record].concat());
        MAGIC.into_iter().chain([format]).chain(frames).collect()
    }

    fn load(bytes: &[u8]) -> Result<Tree, String> {
        let mut loader = Loader::default();
        loader.feed(bytes).and_then(|()| loader.into_tree()).map_err(|err| err.to_string())
    }

    fn clock(zxid: u64) -> Record {
        Record::Clock { zxid: Zxid(zxid), time: TxnTime::default(), sessions_opened: 3 }
    }

    fn znode(path: &str) -> Record {
        Record::Znode { path: ZnodePath::parse(path).unwrap(), znode: Znode::default() }
    }

    fn znode_record(path: &str, znode: Znode) -> Record {
        Record::Znode { path: ZnodePath::parse(path).unwrap(), znode }
    }

    #[test]
    fn chunks_are_bounded_and_large_data_survives_chunking() {
        let mut tree = Tree::new();
        for n in 0..2000usize {
            let len = if n % 700 == 0 { DATA_BYTES_MAX } else { n };
            let path = ZnodePath::parse(&format!("/{n:05}")).unwrap();
            let data = Some(Data::new(&vec![n as u8; len]));
            tree.create_znode(&path, data, Vec::new(), Lifetime::Persistent);
        }

        let mut writer = SnapshotWriter::new(tree.clone());
        let chunks: Vec<_> = std::iter::from_fn(|| writer.next_chunk()).collect();
        assert!(chunks.iter().all(|chunk| (1..=SNAPSHOT_CHUNK_BYTES_MAX).contains(&chunk.len())));

        let mut loader = Loader::default();
        for chunk in &chunks {
            loader.feed(chunk).unwrap();
        }
        let loaded = loader.into_tree().unwrap();
        assert_eq!(loaded.recomputed_digest(), tree.digest());
        assert!(
            loaded
                .get("/00700")
                .unwrap()
                .data()
                .unwrap()
                .iter()
                .all(|byte| *byte == 700usize as u8)
        );

        let mut second_writer = SnapshotWriter::new(loaded);
        assert!(std::iter::from_fn(|| second_writer.next_chunk()).eq(chunks));
    }

    #[test]
    fn malformed_input_and_unknown_formats_get_clear_errors() {
        assert!(load(b"").unwrap_err().contains("truncated"));
        assert!(load(b"PNG\0\0\0\0\0").unwrap_err().contains("not a roost snapshot"));
        assert!(load(b"roost-t\x03").unwrap_err().contains("format 3"));
        assert!(
            load(&[&MAGIC[..], &[FORMAT_PLAIN], &[0xff; 4]].concat())
                .unwrap_err()
                .contains("limit")
        );

        let mut whole: Vec<u8> = Vec::new();
        let mut writer = SnapshotWriter::new(Tree::new());
        whole.extend(std::iter::from_fn(|| writer.next_chunk()).flatten());
        assert!(load(&whole).is_ok());
        assert!(load(&[&whole[..], &[0]].concat()).unwrap_err().contains("follow the end"));
    }

    #[test]
    fn the_level_record_is_first_in_format_2_and_absent_in_format_1() {
        let level = || Record::Level(Requirement::for_level(1).unwrap());
        for (format, records, reason) in [
            (FORMAT_PLAIN, vec![level()], "kind 0 follows one of kind 0"),
            (FORMAT_LEVEL, vec![clock(1)], "kind 1 follows one of kind 0"),
            (FORMAT_LEVEL, vec![level(), level()], "kind 0 follows one of kind 0"),
            (FORMAT_LEVEL, vec![level(), clock(1), level()], "kind 0 follows one of kind 1"),
        ] {
            let error = load(&frame_with_format(format, &records)).expect_err(reason);
            assert!(error.contains(reason), "expected {reason:?}, got {error:?}");
        }

        // Forge the level record of a newer version from the record tag, the level and the version
        // string.
        let mut later = codec::encode(&level());
        later.truncate(4);
        later.extend(codec::encode(&(FEATURE_LEVEL_MAX + 1, "7.8.9")));
        let framed = [&(later.len() as u32).to_le_bytes()[..], &later].concat();
        let error = load(&[&MAGIC[..], &[FORMAT_LEVEL], &framed].concat()).unwrap_err();
        assert!(error.contains("run roost 7.8.9"), "{error}");
    }

    #[test]
    fn records_that_would_break_an_invariant_are_rejected() {
        let session = |id| Record::Session {
            id: SessionId(id),
            timeout_ms: 1,
            password: [0; 16],
            owner: None,
        };
        let origin = |node| Record::Origin { node, incarnation: 1, seq: 1 };
        let deleted = |zxid| Record::DeletedKey { zxid: Zxid(zxid), key: Data::new(b"a") };
        let ephemeral =
            || Znode { lifetime: Lifetime::Ephemeral(SessionId(1)), ..Znode::default() };
        let ttl =
            Znode { lifetime: Lifetime::Ttl { ttl_ms: 0, renewed_ms: 0 }, ..Znode::default() };
        let bad_acl = Znode { acl: [Acl::everyone(Perms(99))].into(), ..Znode::default() };
        let large =
            Znode { data: Some(Data::new(&vec![0; LARGE_DATA_BYTES_MAX + 1])), ..Znode::default() };

        for (records, reason) in [
            (vec![znode("/")], "kind 6 follows one of kind 0"),
            (vec![clock(1), clock(1)], "kind 1 follows one of kind 1"),
            (vec![clock(1), znode("/"), session(1)], "kind 3 follows one of kind 6"),
            (vec![clock(u64::MAX)], "out of range"),
            (vec![clock(1), origin(256)], "origin 256"),
            (vec![clock(1), origin(2), origin(2)], "out of order"),
            (vec![clock(1), session(0)], "out of range"),
            (vec![clock(1), session(1 << 56 | 9)], "out of range"),
            (vec![clock(1), session(2), session(1)], "out of order"),
            (vec![clock(1), deleted(2)], "out of range"),
            (vec![clock(2), deleted(2), deleted(1)], "out of order"),
            (vec![clock(1), znode("/"), znode("/")], "twice"),
            (vec![clock(1), znode("/a")], "does not follow its parent"),
            (vec![clock(1), znode("/"), znode("/b"), znode("/a")], "out of order"),
            (
                vec![clock(1), znode("/"), znode("/a"), znode("/b"), znode("/a/b")],
                "does not follow its parent",
            ),
            (vec![clock(1), znode("/"), znode_record("/e", ephemeral())], "is not a session"),
            (
                vec![
                    clock(1),
                    session(1),
                    znode("/"),
                    znode_record("/e", ephemeral()),
                    znode("/e/a"),
                ],
                "ephemeral parent",
            ),
            (vec![clock(1), znode("/"), znode_record("/t", ttl)], "TTL"),
            (vec![clock(1), znode("/"), znode_record("/l", bad_acl)], "not well formed"),
            (vec![clock(1), znode("/"), znode_record("/d", large)], "exceeds"),
        ] {
            let error = load(&frame(&records)).expect_err(reason);
            assert!(error.contains(reason), "expected {reason:?}, got {error:?}");
        }
    }
}
