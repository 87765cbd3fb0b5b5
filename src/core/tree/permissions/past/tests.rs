use super::*;
use crate::identity::superuser;
use crate::tree::testing::{apply, apply_op, path, put, via_snapshot};
use crate::types::{ConsulOperation, ConsulVerb, KeyRange, KeyRequest, KeyTxn, Op, SessionId};

fn ann() -> AclId {
    AclId::new("digest", "ann:hash")
}

fn run(tree: &mut Tree, op: Op) -> Zxid {
    apply(tree, SessionId::NONE, op);
    tree.zxid()
}

fn write(tree: &mut Tree, at: &str) -> Zxid {
    let ops = tree.put_ops(&path(at), Data::new(b"secret"));
    run(tree, Op::Multi(ops))
}

fn restrict(tree: &mut Tree, at: &str) {
    let acl = vec![Acl { perms: Perms::ALL, id: ann() }];
    run(tree, Op::SetAcl { path: path(at), acl, aversion: None });
}

fn purge_op(root: &str, prefix: &str) -> Op {
    Op::PurgeHistory { root: path(root), prefixes: vec![prefix.to_owned()] }
}

/// Returns whether an anonymous client and Ann may read a value that had an open list, on a node
/// that has restarted.
fn readers(tree: &Tree, at: &str, zxid: Zxid) -> [bool; 2] {
    assert_eq!(tree.digest(), tree.recomputed_digest());
    let tree = via_snapshot(tree);
    let value = PastValue { path: &path(at), acl: &[], zxid };
    [tree.may_read_past(value, &[]), tree.may_read_past(value, &[ann()])]
}

#[test]
fn a_list_guards_earlier_values_even_after_its_znode_is_deleted() {
    for restricted in ["/a/b/c", "/a/b", "/a"] {
        let mut tree = Tree::new().with_all_features();
        let first = write(&mut tree, "/a/b/c");
        assert_eq!(readers(&tree, "/a/b/c", first), [true, true]);

        restrict(&mut tree, restricted);
        assert_eq!(readers(&tree, "/a/b/c", first), [false, true], "{restricted}");

        for at in ["/a/b/c", "/a/b", "/a"] {
            run(&mut tree, Op::Delete { path: path(at), version: None });
        }
        let second = write(&mut tree, "/a/b/c");
        assert_eq!(readers(&tree, "/a/b/c", first), [false, true], "{restricted}");
        assert_eq!(readers(&tree, "/a/b/c", second), [true, true], "{restricted}");

        let backup = via_snapshot(&tree.without_secrets());
        assert!(backup.watch_history.is_empty(DeletedAcls), "the list has a password hash");
    }
}

#[test]
fn a_purge_covers_only_earlier_values_with_its_prefixes() {
    let mut tree = Tree::new().with_all_features();
    let first = write(&mut tree, "/a/b");
    run(&mut tree, purge_op("/a/b/c", "/a/b/c/"));
    let second = write(&mut tree, "/a/b");
    for prefix in ["/a/b/", "/a/b/a/", "/x/ke"] {
        run(&mut tree, purge_op("/", prefix));
    }
    let third = write(&mut tree, "/a/b");

    for (at, zxid, is_kept) in [
        ("/a/b", first, false),
        ("/a/b/c", second, false),
        ("/a/b/d", second, false),
        ("/a/b/c", third, true),
        ("/a/bc", first, true),
        ("/a", first, true),
        ("/x/key", first, false),
        ("/x/k", first, true),
    ] {
        assert_eq!(readers(&tree, at, zxid), [is_kept; 2], "{at} at {zxid}");
    }
}

#[test]
fn a_purge_needs_the_feature_and_the_permission_to_write() {
    let code = |tree: &mut Tree| {
        apply_op(tree, SessionId::NONE, purge_op("/a/b/gone", "/a/b/gone/")).unwrap_err().code
    };
    assert_eq!(code(&mut Tree::new()), Code::BadArguments);

    let mut tree = Tree::new().with_all_features();
    write(&mut tree, "/a/b");
    restrict(&mut tree, "/a/b");
    assert_eq!(code(&mut tree), Code::NoAuth);
}

#[test]
fn the_most_specific_history_policy_decides() {
    let mut tree = Tree::new().with_all_features();
    for (name, pattern, keep) in [("none", "/a/**", false), ("kept", "/a/b/**", true)] {
        let json = format!(r#"{{"set_by":"a","reason":"b","pattern":"{pattern}","keep":{keep}}}"#);
        put(&mut tree, SessionId::NONE, &format!("/roost/policies/history/{name}"), &json);
    }

    assert_eq!(readers(&tree, "/a/c", tree.zxid()), [false, false]);
    assert_eq!(readers(&tree, "/a/b/c", tree.zxid()), [true, true]);
}

#[test]
fn what_a_history_policy_has_hidden_stays_hidden_however_it_is_lifted() {
    let policy_path = |name: &str| path(&format!("/roost/policies/history/{name}"));
    let set = |tree: &Tree, name: &str, pattern: &str, keep: bool| {
        let json = format!(r#"{{"set_by":"a","reason":"b","pattern":"{pattern}","keep":{keep}}}"#);
        Op::Multi(tree.put_ops(&policy_path(name), Data::new(json.as_bytes())))
    };
    let remove = |name| Op::Delete { path: policy_path(name), version: None };

    let mut tree = Tree::new().with_all_features();
    for (name, pattern, keep) in [("none", "/a/**", false), ("kept", "/a/b/**", true)] {
        let op = set(&tree, name, pattern, keep);
        run(&mut tree, op);
    }
    let earlier = write(&mut tree, "/a/c");

    for lift in [
        remove("none"),
        Op::Multi(vec![remove("kept"), remove("none")]),
        set(&tree, "none", "/a/**", true),
        set(&tree, "none", "/elsewhere", false),
        set(&tree, "exception", "/a/c", true),
    ] {
        let mut tree = tree.clone();
        run(&mut tree, lift.clone());
        let later = write(&mut tree, "/a/c");

        assert!(!tree.has_history(&path("/a/c"), earlier), "{lift:?}");
        for (at, zxid) in [("/a/c", later), ("/a/b/c", earlier), ("/other", earlier)] {
            assert!(tree.has_history(&path(at), zxid), "{at} after {lift:?}");
        }
        assert_eq!(via_snapshot(&tree).digest(), tree.digest());
    }
}

/// Writes the key `a/b/key` of Consul or etcd, or deletes it along with the empty folders.
fn change_key(tree: &mut Tree, root: &str, exists: bool) {
    let key = Data::new(b"a/b/key");
    let value = Data::new(b"secret");
    let op = if root == "/etcd" {
        let lease = Some(SessionId::NONE);
        Op::Keys(KeyTxn::from_request(if exists {
            KeyRequest::Put { key, value: Some(value), lease, wants_former: false }
        } else {
            KeyRequest::Delete { range: KeyRange::single(key), wants_former: false }
        }))
    } else {
        let verb = if exists { ConsulVerb::Set { value, flags: 0 } } else { ConsulVerb::Delete };
        Op::ConsulKeys(vec![ConsulOperation { key: "a/b/key".to_owned(), verb }])
    };
    run(tree, op);

    // One round for each level of folders.
    for _ in 0..3 {
        let paths = tree.reapable(u64::MAX, 0, 10);
        run(tree, Op::Reap { paths });
    }
    assert_eq!(tree.next_due_ms(0), None);
}

#[test]
fn a_restricted_folder_outlives_its_last_key() {
    for root in ["/etcd", "/consul/kv"] {
        let mut tree = Tree::new().with_all_features();
        change_key(&mut tree, root, true);
        restrict(&mut tree, &format!("{root}/a"));

        // In the second round, the inner folder has inherited the list.
        for _ in 0..2 {
            change_key(&mut tree, root, false);
            assert!(tree.get(&format!("{root}/a/b")).is_none(), "{root}");

            change_key(&mut tree, root, true);
            let key = format!("{root}/a/b/=key");
            assert_eq!(tree.readable(&key, &[]).err(), Some(Code::NoAuth), "{root}");
            assert!(tree.readable(&key, &[superuser()]).is_ok());
        }
        assert_eq!(tree.digest(), tree.recomputed_digest());
    }
}
