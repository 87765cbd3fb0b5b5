//! The position of each node in the sequence of its transactions.

use std::num::Wrapping;

use super::store::digest::{RecordHash, hash_fields};
use crate::types::{NodeId, Origin};

/// The origin of the last accepted transaction from each node.
#[derive(Clone, Default)]
pub(super) struct Origins {
    /// Sorted by node id.
    latest: Vec<Origin>,
    /// The sum of the hashes of `latest`.
    rolling_hash: RecordHash,
}

impl Origins {
    /// Returns the origin of the latest transaction from `node`.
    pub(super) fn get(&self, node: NodeId) -> Option<Origin> {
        let index = self.latest.binary_search_by_key(&node, |origin| origin.node).ok()?;
        Some(self.latest[index])
    }

    /// Returns the origins in order of node id.
    pub(super) fn as_slice(&self) -> &[Origin] {
        &self.latest
    }

    /// Records the origin of the latest transaction from a node.
    pub(super) fn record(&mut self, origin: Origin) {
        match self.latest.binary_search_by_key(&origin.node, |known| known.node) {
            Ok(index) => {
                debug_assert!(
                    origin > self.latest[index],
                    "an origin's position must only advance"
                );
                self.rolling_hash -= hash_origin(self.latest[index]);
                self.latest[index] = origin;
            }
            Err(index) => self.latest.insert(index, origin),
        }
        self.rolling_hash += hash_origin(origin);
    }

    pub(super) fn rolling_hash(&self) -> RecordHash {
        self.rolling_hash
    }

    /// Recomputes the sum of the hashes, ignoring the cached one.
    pub(super) fn recomputed_hash(&self) -> RecordHash {
        self.latest.iter().copied().map(hash_origin).sum()
    }
}

/// Hashes an origin's incarnation and last sequence number.
fn hash_origin(Origin { node, incarnation, seq }: Origin) -> RecordHash {
    Wrapping(hash_fields([3, node, incarnation, seq]))
}
