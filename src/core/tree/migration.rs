//! Raises the numbers that clients use as fencing tokens, so that they continue from those of the
//! registry that the clients used before. No op lowers them.

use super::Tree;
use super::apply::{OpClient, check_permitted};
use crate::limits::RAISED_ZXID_MAX;
use crate::types::{Code, Perms, Reply, ZnodePath, Zxid};

impl Tree {
    /// See [`Op::RaiseZxid`](crate::types::Op::RaiseZxid).
    pub(super) fn raise_zxid(&mut self, client: OpClient<'_>, to: Zxid) -> Result<Reply, Code> {
        // A mirror needs the same permission to store its record.
        check_permitted(self.get("/zookeeper").ok_or(Code::NoNode)?, client, Perms::CREATE)?;
        if to.0 > RAISED_ZXID_MAX {
            return Err(Code::BadArguments);
        }

        self.store.raise_zxid(to);
        Ok(Reply::Checked)
    }

    /// See [`Op::RaiseVersion`](crate::types::Op::RaiseVersion).
    ///
    /// The earlier write has passed the permission checks, and its event tells watchers about the
    /// new version.
    pub(super) fn raise_version(&mut self, path: &ZnodePath, to: i32) -> Result<Reply, Code> {
        let znode = self.require_znode(path)?;
        // Clients use -1 to mean "any version", so no znode may have it.
        if znode.mzxid != self.zxid() || to == -1 {
            return Err(Code::BadArguments);
        }

        // A negative version has wrapped around, and is higher than all positive ones.
        if znode.version.cast_unsigned() < to.cast_unsigned() {
            self.store.set_version(path, to);
        }
        Ok(Reply::Checked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::testing::{apply_op, create, path, via_snapshot};
    use crate::types::{CreateMode, Feature, Op, Outcome, SessionId, Txn, TxnTime};

    fn apply(tree: &mut Tree, op: Op) -> Result<(), Code> {
        apply_op(tree, SessionId::NONE, op).map(drop).map_err(|failure| failure.code)
    }

    fn raise_version(to: i32) -> Op {
        Op::RaiseVersion { path: path("/a"), to }
    }

    #[test]
    fn the_zxid_rises_and_never_goes_back() {
        let mut tree = Tree::new().with_all_features();
        apply(&mut tree, Op::RaiseZxid { to: Zxid(507) }).unwrap();
        assert_eq!(tree.zxid(), Zxid(507));

        let mut tree = via_snapshot(&tree);
        apply(&mut tree, Op::RaiseZxid { to: Zxid(7) }).unwrap();
        apply(&mut tree, create("/a", "", CreateMode::Persistent)).unwrap();
        assert_eq!(tree.get("/a").unwrap().stat().czxid, Zxid(509));

        let too_high = Op::RaiseZxid { to: Zxid(RAISED_ZXID_MAX + 1) };
        let in_multi = Op::Multi(vec![Op::RaiseZxid { to: Zxid(1_000) }]);
        for op in [too_high, in_multi] {
            assert_eq!(apply(&mut tree, op), Err(Code::BadArguments));
        }
        assert_eq!(tree.zxid(), Zxid(511));
    }

    #[test]
    fn a_version_rises_only_together_with_a_write() {
        let mut tree = Tree::new().with_all_features();
        let ops = vec![create("/a", "", CreateMode::Persistent), raise_version(501)];
        let txn = Txn::new(SessionId::NONE, Vec::new(), Op::Multi(ops));
        let Outcome::Applied(applied) = tree.apply(TxnTime::default(), &txn) else { panic!() };
        assert_eq!(applied.events[0].stat.version, 501);
        assert_eq!(tree.digest(), tree.recomputed_digest());

        let set = || Op::SetData { path: path("/a"), data: None, version: None };
        apply(&mut tree, Op::Multi(vec![set(), raise_version(7)])).unwrap();
        for op in [raise_version(900), Op::Multi(vec![set(), raise_version(-1)])] {
            assert_eq!(apply(&mut tree, op), Err(Code::BadArguments));
        }
        assert_eq!(tree.get("/a").unwrap().stat().version, 502);
    }

    #[test]
    fn raising_needs_the_feature() {
        let mut tree = Tree { level: Feature::MigratedTokens.level() - 1, ..Tree::new() };
        let copy = Op::Multi(vec![create("/a", "", CreateMode::Persistent), raise_version(5)]);

        for op in [Op::RaiseZxid { to: Zxid(507) }, copy] {
            assert_eq!(apply(&mut tree, op), Err(Code::BadArguments));
        }
    }
}
