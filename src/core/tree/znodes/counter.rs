//! Sequence counters, which number the sequential children of a znode.
//!
//! Locks and queues rely on each new child getting a higher number than all earlier ones. The
//! counter of a recreated znode starts at zero, so undo and restore raise it. No op lowers a
//! counter.

use crate::tree::apply::{OpClient, check_permitted};
use crate::tree::{Tree, Znode};
use crate::types::{Code, Feature, Perms, Reply, ZnodePath};

impl Znode {
    /// Returns the number of the next sequential child. Values above `i32::MAX` appear as negative
    /// numbers in names, as in ZooKeeper.
    pub fn counter(&self) -> u32 {
        self.created().cast_unsigned()
    }
}

impl Tree {
    /// See [`Op::RaiseCounter`](crate::types::Op::RaiseCounter).
    pub(in crate::tree) fn raise_counter(
        &mut self,
        client: OpClient<'_>,
        path: &ZnodePath,
        next: u32,
    ) -> Result<Reply, Code> {
        if !self.has(Feature::RestoredCounters) || i32::try_from(next).is_err() {
            return Err(Code::BadArguments);
        }
        Tree::check_writable(path)?;

        let znode = self.get(path.as_str()).ok_or(Code::NoNode)?;
        if znode.ephemeral_owner().is_some() {
            return Err(Code::NoChildrenForEphemerals);
        }

        // Skip the permission check for a znode that this transaction created. The client chose its
        // access control list, which may not allow creating children.
        if znode.czxid != self.zxid() {
            check_permitted(znode, client, Perms::CREATE)?;
        }

        if znode.counter() < next {
            self.store.set_counter(path, next);
        }
        Ok(Reply::Checked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::testing::{apply_op, create, via_snapshot};
    use crate::types::{Acl, CreateMode, Op, SessionId};

    fn raise_op(path: &str, next: u32) -> Op {
        Op::RaiseCounter { path: ZnodePath::parse(path).unwrap(), next }
    }

    fn apply(tree: &mut Tree, op: Op) -> Result<Reply, Code> {
        apply_op(tree, SessionId::NONE, op).map_err(|failure| failure.code)
    }

    fn create_item(tree: &mut Tree) -> String {
        match apply(tree, create("/queue/n", "", CreateMode::PersistentSequential)) {
            Ok(Reply::Created { path, .. }) => path.to_string(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_counter_rises_and_never_goes_back() {
        let mut tree = Tree::new().with_all_features();
        apply(&mut tree, create("/queue", "", CreateMode::Persistent)).unwrap();

        apply(&mut tree, raise_op("/queue", 41)).unwrap();
        assert_eq!(tree.digest(), tree.recomputed_digest());
        let mut tree = via_snapshot(&tree);
        assert_eq!(create_item(&mut tree), "/queue/n0000000041");

        apply(&mut tree, raise_op("/queue", 7)).unwrap();
        assert_eq!(create_item(&mut tree), "/queue/n0000000042");

        assert_eq!(apply(&mut tree, raise_op("/queue", u32::MAX)), Err(Code::BadArguments));
        assert_eq!(apply(&mut tree, raise_op("/missing", 1)), Err(Code::NoNode));
    }

    #[test]
    fn raising_a_counter_needs_the_feature() {
        let mut tree = Tree { level: Feature::RestoredCounters.level() - 1, ..Tree::new() };
        apply(&mut tree, create("/queue", "", CreateMode::Persistent)).unwrap();

        assert_eq!(apply(&mut tree, raise_op("/queue", 41)), Err(Code::BadArguments));
    }

    #[test]
    fn only_its_creator_raises_the_counter_of_a_read_only_znode() {
        let mut tree = Tree::new().with_all_features();
        let read_only = Op::Create {
            parent: ZnodePath::root(),
            name: "archive".to_owned(),
            data: None,
            acl: vec![Acl::everyone(Perms::READ)],
            mode: CreateMode::Persistent,
        };

        apply(&mut tree, Op::Multi(vec![read_only, raise_op("/archive", 5)])).unwrap();
        assert_eq!(apply(&mut tree, raise_op("/archive", 9)), Err(Code::NoAuth));
        assert_eq!(tree.get("/archive").unwrap().counter(), 5);
    }
}
