use std::collections::HashSet;

use roost_core::access::Right;
use roost_core::limits::KEY_NEW_DIRECTORIES_MAX;
use roost_core::registry::StoredEntry;
use roost_core::tree::{Lifetime, Tree};
use roost_core::types::{
    CreateMode, Error, KEYS, KeyRange, KeyRequest, KeyTxn, Op, SessionId, ZnodePath,
};

/// Everything that an etcd transaction may access, including both branches and any nested
/// transactions.
#[derive(Default)]
pub(super) struct TxnAccesses {
    /// Accesses to single keys, expressed as equivalent znode ops.
    pub(super) ops: Vec<Op>,
    /// Accesses to key ranges: each range, and the permission required on the whole subtree that
    /// contains it.
    pub(super) ranges: Vec<(KeyRange, Right)>,
}

impl TxnAccesses {
    pub(super) fn from_txn(root: &Tree, txn: &KeyTxn) -> TxnAccesses {
        let mut parts = TxnAccesses::default();
        parts.add(root, txn);
        parts
    }

    fn add(&mut self, root: &Tree, txn: &KeyTxn) {
        for condition in &txn.conditions {
            self.add_read(&condition.range);
        }

        for request in txn.then.iter().chain(&txn.otherwise) {
            match request {
                KeyRequest::Range(query) => self.add_read(&query.range),
                KeyRequest::Txn(inner) => self.add(root, inner),
                KeyRequest::Put { key, value, lease, wants_former } => {
                    // The tree will reject a key that is too long.
                    let Ok(path) = ZnodePath::from_key(key) else { continue };
                    // A put replaces a failover instance, as if the key did not exist.
                    let existing = root.get(path.as_str()).filter(|znode| znode.site().is_none());
                    let data = value.clone().or_else(|| existing?.data().cloned());
                    let is_persistent = existing
                        .is_some_and(|znode| !matches!(znode.lifetime(), Lifetime::Ephemeral(_)));

                    if *wants_former {
                        self.ops.push(Op::Check { path: path.clone(), version: None });
                    }

                    // A lease can turn a plain value into a registration, which needs admission.
                    let gains_lease = is_persistent && lease.is_some_and(|lease| !lease.is_none());
                    let registration = gains_lease
                        .then(|| root.create_op(&path, data.clone(), CreateMode::Ephemeral));

                    self.ops.push(match lease {
                        Some(SessionId::NONE) if !is_persistent => {
                            root.create_op(&path, data, CreateMode::Persistent)
                        }
                        // Attaching a persistent key to a lease counts as an ordinary update (the
                        // last arm). Keeping the lease of a key that has already expired requires
                        // the same permission as it did before the key expired.
                        _ if !is_persistent && (lease.is_some() || existing.is_none()) => {
                            root.create_op(&path, data, CreateMode::Ephemeral)
                        }
                        _ => Op::SetData { path, data, version: None },
                    });
                    self.ops.extend(registration);
                }
                KeyRequest::Delete { range, wants_former } => {
                    if *wants_former {
                        self.add_read(range);
                    }
                    match single_key_path(range) {
                        Some(path) => self.ops.push(Op::Delete { path, version: None }),
                        None => self.ranges.push((range.clone(), Right::Write)),
                    }
                }
            }
        }
    }

    fn add_read(&mut self, range: &KeyRange) {
        match single_key_path(range) {
            Some(path) => self.ops.push(Op::Check { path, version: None }),
            None => self.ranges.push((range.clone(), Right::Read)),
        }
    }
}

/// Stands for the lease of a new key. The tree checks the write again with the real one.
const ANY_LEASE: SessionId = SessionId(1);

/// Returns whether the etcd key at `path` is a registration both before and after `op`, as a grant
/// on the name of a service requires.
pub(super) fn writes_registration(root: &Tree, op: &Op, path: &str, is_key_txn: bool) -> bool {
    // A missing key can be anything by the time that the op is applied, and the tree only repeats
    // this check for etcd transactions.
    let existing = root.get(path);
    if existing.is_none() && !is_key_txn {
        return false;
    }

    let (data, owner) = match op {
        Op::Create { data, mode, .. } => (data, mode.is_ephemeral().then_some(ANY_LEASE)),
        Op::SetData { data, .. } => (data, existing.and_then(|znode| znode.ephemeral_owner())),
        Op::Delete { .. } | Op::Deregister { .. } => return root.is_registration_write(path, None),
        _ => return false,
    };

    let owner = owner.unwrap_or_default();
    let after = StoredEntry { path, data: data.as_deref(), owner, is_conditional: false };
    root.is_registration_write(path, Some(&after))
}

/// Returns an upper bound on the number of directories that `txn` creates: each byte of a key could
/// be a slash, and the root of all keys could be missing.
fn directories_upper_bound(txn: &KeyTxn) -> usize {
    let bounds = txn.then.iter().chain(&txn.otherwise).map(|request| match request {
        KeyRequest::Put { key, .. } => key.len() + 1,
        KeyRequest::Txn(inner) => directories_upper_bound(inner),
        KeyRequest::Range(_) | KeyRequest::Delete { .. } => 0,
    });
    bounds.sum()
}

/// Fails if the puts in `txn` would create so many directories that applying it stalls every node.
///
/// This is checked before submission, because released versions apply such a transaction.
pub(super) fn check_new_directories(root: &Tree, txn: &KeyTxn) -> Result<(), Error> {
    if directories_upper_bound(txn) <= KEY_NEW_DIRECTORIES_MAX {
        return Ok(());
    }

    let mut directories = HashSet::new();
    for op in TxnAccesses::from_txn(root, txn).ops {
        let Op::Create { parent, .. } = op else { continue };
        for directory in parent.self_and_ancestors() {
            if root.get(directory).is_some() || !directories.insert(directory.to_owned()) {
                break;
            }
        }

        if directories.len() > KEY_NEW_DIRECTORIES_MAX {
            let why = format!(
                "the keys would create more than {KEY_NEW_DIRECTORIES_MAX} directories: split the \
                 transaction, or use keys with fewer slashes"
            );
            return Err(Error::Invalid { why, multi_index: None });
        }
    }
    Ok(())
}

/// Returns the path of the key if `range` selects exactly one key.
fn single_key_path(range: &KeyRange) -> Option<ZnodePath> {
    range.subtree_root().ok().filter(|_| range.end.is_empty())
}

/// Returns the path whose subtree contains `range`. If that path would be too long, no key can
/// exist under it, so the root of all keys is good enough.
pub(super) fn enclosing_path(range: &KeyRange) -> String {
    range.subtree_root().map_or_else(|_| KEYS.to_owned(), |path| path.to_string())
}

#[cfg(test)]
mod tests {
    use roost_core::types::{Data, KeyQuery};

    use super::*;
    use crate::node::Node;
    use crate::node::testing::{apply, put};

    #[tokio::test]
    async fn transaction_that_creates_too_many_directories_is_not_admitted() {
        let node = Node::in_memory().await;
        let admit = |key_at: fn(usize) -> String| {
            let puts = (0..128).map(|number| KeyRequest::Put {
                key: Data::new(key_at(number).as_bytes()),
                value: Some(Data::new(b"")),
                lease: Some(SessionId::NONE),
                wants_former: false,
            });
            let op = Op::Keys(KeyTxn { then: puts.collect(), ..KeyTxn::default() });
            node.access().admit((SessionId::NONE, &[]), &op)
        };

        let err = admit(|number| format!("{number}/{}k", "a/".repeat(100))).unwrap_err();
        assert!(err.to_string().contains("directories"), "{err}");

        // Directories that the keys share count only once.
        admit(|number| format!("{}{number}", "a/".repeat(100))).unwrap();
        node.stop().await;
    }

    #[test]
    fn transaction_maps_to_equivalent_znode_ops() {
        let mut tree = Tree::new().with_all_features();
        put(&mut tree, SessionId::NONE, "/etcd/=lasting", "1");
        let data = |text: &str| Data::new(text.as_bytes());
        let range = |key, end| KeyRange { key: data(key), end: data(end) };
        let put = |key, lease| KeyRequest::Put {
            key: data(key),
            value: Some(data("2")),
            lease,
            wants_former: false,
        };

        let lease = SessionId(7);
        let grant = Op::Grant { lease, timeout_ms: 2_000, password: [1; 16] };
        apply(&mut tree, SessionId::NONE, grant);
        apply(
            &mut tree,
            SessionId::NONE,
            Op::Keys(KeyTxn::from_request(put("leased", Some(lease)))),
        );

        let needs = |request| {
            let TxnAccesses { ops, ranges } =
                TxnAccesses::from_txn(&tree, &KeyTxn::from_request(request));
            let names = ops.into_iter().map(|op| match op {
                Op::Create { mode, .. } => format!("{mode:?}"),
                Op::SetData { path, .. } => format!("set {path}"),
                Op::Delete { path, .. } => format!("delete {path}"),
                Op::Check { path, .. } => format!("read {path}"),
                other => panic!("{other:?}"),
            });
            let ranges = ranges
                .into_iter()
                .map(|(range, right)| format!("{right} below {}", enclosing_path(&range)));
            names.chain(ranges).collect::<Vec<_>>()
        };

        assert_eq!(needs(put("new", Some(lease))), ["Ephemeral"]);
        assert_eq!(needs(put("new", Some(SessionId::NONE))), ["Persistent"]);
        assert_eq!(needs(put("lasting", Some(lease))), ["set /etcd/=lasting", "Ephemeral"]);
        assert_eq!(needs(put("leased", Some(SessionId::NONE))), ["Persistent"]);
        assert_eq!(needs(put("leased", None)), ["set /etcd/=leased"]);
        // This key has expired along with its lease.
        assert_eq!(needs(put("ended", None)), ["Ephemeral"]);

        let read = KeyRequest::Range(KeyQuery::new(range("a/", "a0")));
        assert_eq!(needs(KeyRequest::Txn(KeyTxn::from_request(read))), ["read below /etcd/a"]);
        let delete = |range| KeyRequest::Delete { range, wants_former: true };
        assert_eq!(needs(delete(range("a", ""))), ["read /etcd/=a", "delete /etcd/=a"]);
        assert_eq!(needs(delete(range("a/", "b"))), ["read below /etcd", "write below /etcd"]);
    }
}
