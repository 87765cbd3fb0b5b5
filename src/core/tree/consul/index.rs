//! State that is derived from the znodes of Consul's keys and sessions.

use imbl::OrdSet;

use super::read::last_change;
use super::ties::read_ties;
use crate::tree::{Tree, Znode};
use crate::types::{CONSUL_KEYS, CONSUL_SESSIONS, ZnodePath, Zxid, is_consul_path};

#[derive(Clone, Default)]
pub(in crate::tree) struct ConsulIndex {
    /// The last transaction that created, changed or deleted a znode under [`CONSUL_KEYS`].
    pub(in crate::tree) last_key_change: Zxid,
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

impl Tree {
    /// Updates the index after a znode was created, changed or deleted.
    pub(in crate::tree) fn update_consul_index(
        &mut self,
        path: &ZnodePath,
        before: Option<&Znode>,
        after: Option<&Znode>,
    ) {
        if !is_consul_path(path.as_str()) {
            return;
        }

        if path.as_str().starts_with(CONSUL_KEYS) {
            self.consul.last_key_change = self.zxid();
        } else if path.parent_str() == Some(CONSUL_SESSIONS) {
            for tie in before.into_iter().flat_map(read_ties) {
                self.consul.ties.remove(&IndexedTie { target: tie.target, record: path.clone() });
            }
            for tie in after.into_iter().flat_map(read_ties) {
                self.consul.ties.insert(IndexedTie { target: tie.target, record: path.clone() });
            }
        }
    }

    /// Builds the index after a snapshot was loaded. Takes O(keys and sessions).
    pub(in crate::tree) fn rebuild_consul_index(&mut self) {
        let changes = self.descendants(CONSUL_KEYS).map(|(_, znode)| last_change(znode));
        self.consul.last_key_change = changes.max().unwrap_or_default();

        let loaded = self.clone();
        for (path, record) in loaded.descendants(CONSUL_SESSIONS) {
            self.update_consul_index(path, None, Some(record));
        }
    }
}
