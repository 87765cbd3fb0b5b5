use super::{Loader, SnapshotWriter, Tree};
use crate::identity::superuser;
use crate::types::{
    CreateMode, Data, Failure, Op, Origin, Outcome, Password, Reply, SessionId, Txn, TxnTime,
    ZnodePath,
};

pub(super) const PASSWORD: Password = [7; 16];

/// Applies `op` as the next transaction from the first incarnation of node 1, and returns its
/// result.
pub(crate) fn apply_op(tree: &mut Tree, session: SessionId, op: Op) -> Result<Reply, Failure> {
    let seq = tree.origin_last(1).map_or(1, |(_, last)| last + 1);
    let origin = Origin { node: 1, incarnation: 1, seq };
    let txn = Txn { origin, ..Txn::new(session, Vec::new(), op) };

    match tree.apply(TxnTime::default(), &txn) {
        Outcome::Applied(applied) => applied.result,
        ignored => panic!("{ignored:?}"),
    }
}

/// Opens a session with a timeout of 1 s and returns its id.
pub(super) fn open_test_session(tree: &mut Tree) -> SessionId {
    let open = Op::OpenSession { timeout_ms: 1_000, password: PASSWORD, owner: None };
    match apply_op(tree, SessionId::NONE, open) {
        Ok(Reply::Session { session, .. }) => session,
        other => panic!("{other:?}"),
    }
}

/// Builds an op that creates `path` with an open access control list.
pub(super) fn create(path: &str, data: &str, mode: CreateMode) -> Op {
    let path = ZnodePath::parse(path).unwrap();
    let parent = path.parent().unwrap();
    let name = path.name().to_owned();
    Op::Create { parent, name, data: Some(Data::new(data.as_bytes())), acl: Vec::new(), mode }
}

/// Returns a copy of `tree` that was written to a snapshot and loaded again.
pub(crate) fn via_snapshot(tree: &Tree) -> Tree {
    let mut writer = SnapshotWriter::new(tree.clone());
    let mut loader = Loader::default();
    while let Some(chunk) = writer.next_chunk() {
        loader.feed(&chunk).unwrap();
    }
    loader.into_tree().unwrap()
}

/// Applies `op` to `tree`, bypassing ACLs. Panics if it fails.
pub(crate) fn apply(tree: &mut Tree, session: SessionId, op: Op) -> Reply {
    let txn = Txn::new(session, vec![superuser()], op);
    match tree.apply(TxnTime::default(), &txn) {
        Outcome::Applied(applied) => {
            applied.result.unwrap_or_else(|err| panic!("{err:?}: {:?}", txn.op))
        }
        other => panic!("{other:?}"),
    }
}

/// Parses a path. Panics if it is invalid.
pub(crate) fn path(text: &str) -> ZnodePath {
    ZnodePath::parse(text).unwrap()
}

/// Creates a znode along with its missing parents. The znode is ephemeral unless `session` is
/// `SessionId::NONE`.
pub(crate) fn put(tree: &mut Tree, session: SessionId, at: &str, data: &str) {
    let mode = if session.is_none() { CreateMode::Persistent } else { CreateMode::Ephemeral };
    for op in tree.create_ops(&path(at), Some(Data::new(data.as_bytes())), mode) {
        apply(tree, session, op);
    }
}

/// Returns a new tree with one open session.
pub(crate) fn with_session() -> (Tree, SessionId) {
    let mut tree = Tree::new();
    let open = Op::OpenSession { timeout_ms: 1_000, password: PASSWORD, owner: None };
    let Reply::Session { session, .. } = apply(&mut tree, SessionId::NONE, open) else { panic!() };
    (tree, session)
}
