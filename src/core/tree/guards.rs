//! Guards: conditions that a whole transaction must meet at its position in the log.
//!
//! A transaction can wait for a long time between being planned and being applied. A guard names
//! something that the plan has relied on, so that a late transaction fails instead of undoing newer
//! ones.
//!
//! Like the reason for a request, a guard travels as an entry of [`Txn::authority`]. It therefore
//! needs no new format, and reaches every transaction that a request makes. It is not an identity,
//! and no access control list can contain it.

use super::{Tree, stored_response};
use crate::types::{AclId, Code, Failure, Feature, Op, Txn, Zxid};

/// The pseudo-scheme of the authority entries that carry guards.
const SCHEME: &str = "guard";

/// A condition on a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard<'a> {
    /// A lock's ephemeral znode still exists. Fails with [`Guard::LOCK_LOST`].
    Fence {
        /// The path of the znode.
        znode: &'a str,
        /// The zxid at which it was created, which is the fencing token.
        czxid: Zxid,
    },

    /// No copy of the transaction was applied up to this zxid. Fails with [`Guard::KEY_FORGOTTEN`]
    /// if the result of a later copy may have been evicted.
    SentAfter(Zxid),

    /// The request with this ID has no stored response, on which its client may have acted. Also
    /// fails with [`Guard::KEY_FORGOTTEN`], because only that response tells the outcome.
    Unanswered(u64),

    /// The versions in the op were read at this zxid. Fails with `BadVersion` if one of their
    /// znodes has been recreated since, because its version has then started again.
    PlannedAt(Zxid),

    /// No candidate has [returned to this etcd key](Tree::record_claim) after a zxid. Fails with
    /// `BadVersion`.
    Unclaimed {
        /// The path of the key's znode.
        znode: &'a str,
        /// The zxid of the caller's own claim.
        since: Zxid,
    },

    /// The leader of this term has decided on the transaction, which must not enter the log in any
    /// other. Its node enforces that, so this guard never reaches the tree.
    Term(u64),
}

impl<'a> Guard<'a> {
    // Released programs match all variants of `Code`, so these two borrow codes that no op fails
    // with. The node translates them before a client sees them.

    /// The result of a transaction whose [`Guard::Fence`] has failed.
    pub const LOCK_LOST: Failure = Failure { code: Code::RuntimeInconsistency, multi_index: None };
    /// The result of a transaction whose [`Guard::SentAfter`] has failed.
    pub const KEY_FORGOTTEN: Failure = Failure { code: Code::MarshallingError, multi_index: None };

    /// The message by which the protocols recognize the error for [`Guard::LOCK_LOST`].
    pub const LOCK_LOST_MESSAGE: &'static str = "the write was not applied, because its fencing \
        token does not hold the lock: acquire the lock again";

    /// Returns the authority entry that carries this guard.
    pub fn entry(self) -> AclId {
        let id = match self {
            Guard::Fence { znode, czxid } => format!("fence {} {znode}", czxid.0),
            Guard::SentAfter(zxid) => format!("after {}", zxid.0),
            Guard::Unanswered(request) => format!("unanswered {request}"),
            Guard::PlannedAt(zxid) => format!("planned {}", zxid.0),
            Guard::Unclaimed { znode, since } => format!("unclaimed {} {znode}", since.0),
            Guard::Term(term) => format!("term {term}"),
        };
        AclId { scheme: SCHEME.to_owned(), id }
    }

    /// Adds this guard to `authority`, unless some members would mistake it for an identity.
    pub fn attach(self, tree: &Tree, authority: &mut Vec<AclId>) {
        if tree.has(Feature::Guards) {
            authority.push(self.entry());
        }
    }

    /// Returns the guard that `entry` carries, if any.
    pub fn from_entry(entry: &'a AclId) -> Option<Guard<'a>> {
        if entry.scheme != SCHEME {
            return None;
        }

        let mut words = entry.id.splitn(3, ' ');
        let kind = words.next()?;
        let number = words.next()?.parse().ok()?;
        match kind {
            "fence" => Some(Guard::Fence { znode: words.next()?, czxid: Zxid(number) }),
            "after" => Some(Guard::SentAfter(Zxid(number))),
            "unanswered" => Some(Guard::Unanswered(number)),
            "planned" => Some(Guard::PlannedAt(Zxid(number))),
            "unclaimed" => Some(Guard::Unclaimed { znode: words.next()?, since: Zxid(number) }),
            "term" => Some(Guard::Term(number)),
            _ => None,
        }
    }
}

impl Tree {
    fn guards<'a>(&self, txn: &'a Txn) -> impl Iterator<Item = Guard<'a>> + use<'a> {
        let entries = if self.has(Feature::Guards) { &txn.authority[..] } else { &[] };
        entries.iter().filter_map(Guard::from_entry)
    }

    /// Checks whether `txn`, which has no stored result, may still be attempted.
    pub(super) fn check_not_late(&self, txn: &Txn) -> Result<(), Failure> {
        // This comes first, because any other failure would claim that no copy was applied.
        let forgotten = self.results.horizon().zxid;
        let may_be_forgotten = |guard| matches!(guard, Guard::SentAfter(zxid) if zxid < forgotten);
        if txn.idempotency_key.is_some() && self.guards(txn).any(may_be_forgotten) {
            return Err(Guard::KEY_FORGOTTEN);
        }

        let is_answered =
            |guard| matches!(guard, Guard::Unanswered(id) if stored_response(self, id).is_some());
        if self.guards(txn).any(is_answered) {
            return Err(Guard::KEY_FORGOTTEN);
        }

        for guard in self.guards(txn) {
            if let Guard::Unclaimed { znode, since } = guard
                && self.has(Feature::ClaimedKeys)
                && self.get(znode).is_some_and(|key| key.pzxid() > since)
            {
                return Err(Failure { code: Code::BadVersion, multi_index: None });
            }
        }

        for guard in self.guards(txn) {
            let Guard::Fence { znode, czxid } = guard else { continue };
            let holder = self.get(znode).filter(|znode| znode.ephemeral_owner().is_some());
            if holder.is_none_or(|holder| holder.czxid != czxid) {
                return Err(Guard::LOCK_LOST);
            }
        }
        Ok(())
    }

    /// Checks that each version in `txn` still refers to the znode that it was read from.
    pub(super) fn check_not_recreated(&self, txn: &Txn) -> Result<(), Failure> {
        for guard in self.guards(txn) {
            let Guard::PlannedAt(planned_at) = guard else { continue };

            let is_recreated = |op: &Op| {
                let znode = versioned_path(op).and_then(|path| self.get(path));
                znode.is_some_and(|znode| znode.czxid > planned_at)
            };
            if let Some(index) = txn.op.parts().iter().position(is_recreated) {
                let multi_index = matches!(txn.op, Op::Multi(_)).then_some(index as u32);
                return Err(Failure { code: Code::BadVersion, multi_index });
            }
        }
        Ok(())
    }
}

/// Returns the path of the znode whose version `op` depends on, if any.
fn versioned_path(op: &Op) -> Option<&str> {
    match op {
        Op::Delete { path, version: Some(_) }
        | Op::SetData { path, version: Some(_), .. }
        | Op::Check { path, version: Some(_) }
        | Op::SetAcl { path, aversion: Some(_), .. } => Some(path.as_str()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::testing::{create, via_snapshot};
    use crate::tree::{ResultHorizon, limit_stored_results, response_suffix};
    use crate::types::{CreateMode, Outcome, Reply, SessionId, TxnTime, ZnodePath};

    /// Applies `txn` one second after the previous transaction.
    fn apply(tree: &mut Tree, txn: &Txn) -> Result<Reply, Failure> {
        let time = TxnTime { wall_ms: 0, cluster_ms: tree.cluster_ms() + 1_000 };
        let Outcome::Applied(applied) = tree.apply(time, txn) else { panic!("ignored") };
        applied.result
    }

    fn plain(op: Op) -> Txn {
        Txn::new(SessionId::NONE, Vec::new(), op)
    }

    fn guarded(guard: Guard<'_>, op: Op) -> Txn {
        Txn::new(SessionId::NONE, vec![guard.entry()], op)
    }

    fn delete(path: &str, version: Option<i32>) -> Op {
        Op::Delete { path: ZnodePath::parse(path).unwrap(), version }
    }

    fn add_job(key: &str, sent_after: u64) -> Txn {
        let op = create("/job-", "", CreateMode::PersistentSequential);
        Txn { idempotency_key: Some(key.into()), ..guarded(Guard::SentAfter(Zxid(sent_after)), op) }
    }

    #[test]
    fn a_copy_is_not_applied_once_its_original_may_be_forgotten() {
        limit_stored_results(2);
        let mut tree = Tree::new().with_all_features();
        let results = ["a", "b", "c"].map(|key| apply(&mut tree, &add_job(key, 0)).unwrap());
        assert_eq!(tree.digest(), tree.recomputed_digest());

        for mut tree in [via_snapshot(&tree), tree] {
            assert_eq!(apply(&mut tree, &add_job("a", 0)), Err(Guard::KEY_FORGOTTEN));
            assert_eq!(apply(&mut tree, &add_job("b", 0)).as_ref(), Ok(&results[1]));

            assert!(apply(&mut tree, &add_job("d", 1)).is_ok());
            let horizon = ResultHorizon { zxid: Zxid(2), cluster_ms: 2_000 };
            assert_eq!(ResultHorizon::from_tree(&tree), horizon);
        }
    }

    #[test]
    fn results_from_before_an_upgrade_count_as_stored_at_the_upgrade() {
        limit_stored_results(1);
        let mut tree = Tree::new();
        for key in ["a", "b", "a"] {
            apply(&mut tree, &add_job(key, 0)).unwrap();
        }
        assert_eq!(ResultHorizon::from_tree(&tree), ResultHorizon::default());

        apply(&mut tree, &plain(Op::NOOP)).unwrap();
        let mut tree = via_snapshot(&tree.with_all_features());
        apply(&mut tree, &add_job("c", 4)).unwrap();
        let horizon = ResultHorizon { zxid: Zxid(3), cluster_ms: 4_000 };
        assert_eq!(ResultHorizon::from_tree(&tree), horizon);
    }

    #[test]
    fn a_stored_response_rejects_the_writes_of_its_request_until_it_is_evicted() {
        limit_stored_results(2);
        let mut tree = Tree::new().with_all_features();
        let response = "a long response ".repeat(20);
        let responding = |key: &str, op| {
            let key = format!("{key}{}", response_suffix(7, &response));
            Txn { idempotency_key: Some(key), ..plain(op) }
        };
        let late = guarded(Guard::Unanswered(7), Op::NOOP);

        apply(&mut tree, &responding("failed", delete("/missing", None))).unwrap_err();
        assert_eq!(stored_response(&tree, 7), None);
        let original = apply(&mut tree, &responding("k", Op::NOOP));
        let zxid = tree.zxid();

        for mut tree in [via_snapshot(&tree), tree] {
            assert_eq!(stored_response(&tree, 7), Some((zxid, response.as_str())));
            assert_eq!(apply(&mut tree, &late), Err(Guard::KEY_FORGOTTEN));
            assert_eq!(apply(&mut tree, &add_job("k", 0)), original);

            for key in ["a", "b"] {
                apply(&mut tree, &add_job(key, zxid.0)).unwrap();
            }
            assert!(apply(&mut tree, &late).is_ok());
            assert_eq!(tree.digest(), tree.recomputed_digest());
        }
    }

    #[test]
    fn a_version_does_not_match_a_recreated_znode() {
        let mut tree = Tree::new().with_all_features();
        let creation = plain(create("/a", "", CreateMode::Persistent));
        apply(&mut tree, &creation).unwrap();

        let late = guarded(Guard::PlannedAt(tree.zxid()), Op::Multi(vec![delete("/a", Some(0))]));
        apply(&mut tree, &late).unwrap();
        apply(&mut tree, &creation).unwrap();

        let failure = Failure { code: Code::BadVersion, multi_index: Some(0) };
        assert_eq!(apply(&mut tree, &late), Err(failure));
    }

    #[test]
    fn a_fence_holds_only_as_long_as_its_own_znode_exists() {
        let mut tree = Tree::new().with_all_features();
        let open = Op::OpenSession { timeout_ms: 1_000, password: [0; 16], owner: None };
        let Ok(Reply::Session { session, .. }) = apply(&mut tree, &plain(open)) else { panic!() };
        let acquire = Txn { session, ..plain(create("/a lock", "", CreateMode::Ephemeral)) };
        apply(&mut tree, &acquire).unwrap();

        let write = guarded(Guard::Fence { znode: "/a lock", czxid: tree.zxid() }, Op::NOOP);
        assert!(apply(&mut tree, &write).is_ok());

        for change in [plain(delete("/a lock", None)), acquire] {
            apply(&mut tree, &change).unwrap();
            assert_eq!(apply(&mut tree, &write), Err(Guard::LOCK_LOST));
        }
    }
}
