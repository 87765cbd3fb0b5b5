//! The digest, with which nodes compare their states.
//!
//! Each part of the tree that has replicated records keeps the wrapping sum of their hashes. That
//! sum is independent of the order of the records, and can be updated with one subtraction and one
//! addition. The digest combines these sums with the tree's scalar fields.

use super::mode::Settings;
use super::store::digest::{RecordHash, hash_fields, hash_session, hash_znode};
use super::{ResultHorizon, Tree};
use crate::types::{Digest, TxnTime, Zxid};

impl Tree {
    /// Returns the digest of the whole state in O(1). Trees that have applied the same transactions
    /// have equal digests.
    pub fn digest(&self) -> Digest {
        let sum = self.store.rolling_hash()
            + self.origins.rolling_hash()
            + self.results.rolling_hash()
            + self.keys.rolling_hash()
            + self.watch_history.rolling_hash();
        self.digest_with(sum)
    }

    /// Recomputes the digest from all records, so that tests can verify the rolling hash. Takes
    /// O(size of the state).
    pub fn recomputed_digest(&self) -> Digest {
        let znodes = self.subtree("/");
        let sum = znodes
            .map(|(path, znode)| hash_znode(path, znode))
            .chain(self.sessions().map(|(id, session)| hash_session(id, session)))
            .chain(
                self.results
                    .iter_after(Zxid(0))
                    .map(|(zxid, stored)| stored.recomputed_hash(*zxid)),
            )
            .chain([self.origins.recomputed_hash(), self.keys.recomputed_hash()])
            .chain(self.watch_history.hashes())
            .sum();
        self.digest_with(sum)
    }

    /// Combines the sum of the record hashes with the tree's scalar fields.
    fn digest_with(&self, sum: RecordHash) -> Digest {
        let TxnTime { wall_ms, cluster_ms } = self.time();
        let hash = hash_fields([
            4,
            sum.0,
            self.zxid().0,
            wall_ms,
            cluster_ms,
            self.store.sessions_opened(),
        ]);

        // The first release had no feature level, so level 0 must not affect the digest.
        let hash =
            if self.level == 0 { hash } else { hash_fields([5, hash, u64::from(self.level)]) };

        // Nor must a horizon that has never moved.
        let horizon = self.results.horizon();
        let hash = if horizon == ResultHorizon::default() {
            hash
        } else {
            hash_fields([0x48, hash, horizon.zxid.0, horizon.cluster_ms])
        };

        // The same goes for the settings of a cluster that an earlier release created.
        if self.settings == Settings::default() {
            return Digest(hash);
        }
        let Settings { mode, has_textbook_layout, has_strict_curator_view } = self.settings;
        let flags = u64::from(has_textbook_layout) | (u64::from(has_strict_curator_view) << 1);
        Digest(hash_fields([0x53, hash, mode as u64, flags]))
    }
}
