//! Decides which roots a starting node publishes while it replays its log.
//!
//! A published root shares its memory with the tree, so the next entry has to copy whatever it
//! changes. A starting node has no readers yet. Only the journal uses its roots, to look up what an
//! entry overwrites or deletes.

use std::sync::OnceLock;

use roost_core::types::{CreateMode, Op, Txn};

/// The part of the log that is applied before the node serves anything.
#[derive(Default)]
pub(crate) struct Replay {
    last_index: OnceLock<u64>,
}

impl Replay {
    /// Announces that the log will be replayed up to `index`. `None` means that there is nothing to
    /// replay.
    pub(crate) fn set_last_index(&self, index: Option<u64>) {
        if let Some(index) = index {
            self.last_index.get_or_init(|| index);
        }
    }

    /// Returns whether the state after the entry at `index` stays unpublished for now.
    pub(super) fn skips_root_after(&self, index: u64) -> bool {
        self.last_index.get().is_some_and(|last| index < *last)
    }

    /// Returns whether the skipped root must be published after all, before `txns` are applied.
    pub(super) fn needs_root_before(&self, index: u64, txns: &[Txn]) -> bool {
        let is_replayed = self.last_index.get().is_some_and(|last| index <= *last);
        is_replayed && !txns.iter().all(|txn| only_adds(&txn.op))
    }
}

/// Returns whether `op` neither overwrites nor deletes a znode. Creating an ephemeral one does not
/// qualify, because it can replace the registration of a dead provider. Nor does creating one of
/// roost's own records, which can rewrite instances.
fn only_adds(op: &Op) -> bool {
    match op {
        Op::OpenSession { .. } => true,
        Op::Create { parent, mode, .. } => {
            matches!(mode, CreateMode::Persistent | CreateMode::PersistentSequential)
                && !parent.as_str().starts_with("/roost")
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use roost_core::types::SessionId;

    use super::*;
    use crate::node::testing::{create, path};

    #[test]
    fn a_replay_publishes_its_last_root_and_those_that_the_journal_needs() {
        let txn = |op| Txn::new(SessionId::NONE, Vec::new(), op);
        let delete = Op::Delete { path: path("/a"), version: None };
        let txns = [txn(create("/b", "")), txn(delete)];

        let replay = Replay::default();
        assert!(!replay.skips_root_after(0), "a new node has nothing to replay");

        replay.set_last_index(Some(10));
        assert_eq!([9, 10, 11].map(|index| replay.skips_root_after(index)), [true, false, false]);
        assert!(!replay.needs_root_before(10, &txns[..1]));
        assert!(replay.needs_root_before(10, &txns));
        assert!(!replay.needs_root_before(11, &txns), "that root is already published");
    }
}
