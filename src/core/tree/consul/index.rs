//! State that is derived from the znodes of Consul's keys and sessions.

use imbl::OrdSet;

use super::read::last_change;
use super::ties::read_ties;
use crate::tree::{Tree, Znode};
use crate::types::{CONSUL_KEYS, CONSUL_SESSIONS, ZnodePath, Zxid, is_consul_path};

/// The indexes of Consul's keys and sessions.
#[derive(Clone, Default)]
pub(in crate::tree) struct ConsulIndex {
    /// The last transaction that created, changed or deleted a znode under [`CONSUL_KEYS`].
    pub(super) last_key_change: Zxid,
    pub(super) ties: OrdSet<IndexedTie>,
}

/// A tie of a session, ordered by its target.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct IndexedTie {
    /// The instance or node to which the session is tied.
    pub(super) target: ZnodePath,
    /// The path of the session's record.
    pub(super) record: ZnodePath,
}

impl ConsulIndex {
    /// Builds the index after a snapshot was loaded. Takes O(keys and sessions).
    pub(in crate::tree) fn from_tree(tree: &Tree) -> ConsulIndex {
        let changes = tree.descendants(CONSUL_KEYS).map(|(_, znode)| last_change(znode));
        let last_key_change = changes.max().unwrap_or_default();

        let mut index = ConsulIndex { last_key_change, ties: OrdSet::new() };
        for (path, record) in tree.descendants(CONSUL_SESSIONS) {
            index.update(tree.zxid(), path, None, Some(record));
        }
        index
    }

    /// Updates the index after the transaction `zxid` has created, changed or deleted a znode.
    pub(in crate::tree) fn update(
        &mut self,
        zxid: Zxid,
        path: &ZnodePath,
        before: Option<&Znode>,
        after: Option<&Znode>,
    ) {
        if !is_consul_path(path.as_str()) {
            return;
        }

        if path.as_str().starts_with(CONSUL_KEYS) {
            self.last_key_change = zxid;
        } else if path.parent_str() == Some(CONSUL_SESSIONS) {
            for tie in before.into_iter().flat_map(read_ties) {
                self.ties.remove(&IndexedTie { target: tie.target, record: path.clone() });
            }
            for tie in after.into_iter().flat_map(read_ties) {
                self.ties.insert(IndexedTie { target: tie.target, record: path.clone() });
            }
        }
    }
}
