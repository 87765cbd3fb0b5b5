//! Tests Consul's keys, locks and sessions in the tree.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::tree::ExpiryDecision;
use crate::tree::testing::{PASSWORD, apply_op, create, path, via_snapshot};
use crate::types::{Acl, ConsulSession, Op, Silence, Txn, TxnTime};

const KEYS: [&str; 12] =
    ["a", "a/", "a/b", "a/b/c", "a.b", "ab", "=x/y", "./x", "../x", ".x/y", "/a", "é/😀"];
const PREFIXES: [&str; 11] = ["", "a", "a/", "a/b", "a/b/", "=", ".", "..", "/", "é", "none/"];

fn new_tree() -> Tree {
    Tree::new().with_all_features()
}

fn set(value: &str) -> ConsulVerb {
    ConsulVerb::Set { value: Data::new(value.as_bytes()), flags: 0 }
}

fn cas(index: Zxid) -> ConsulVerb {
    ConsulVerb::Cas { value: Data::new(b"cas"), flags: 0, index }
}

fn lock(session: &str) -> ConsulVerb {
    ConsulVerb::Lock { value: Data::new(b"v"), flags: u64::MAX, session: session.to_owned() }
}

fn unlock(session: &str) -> ConsulVerb {
    ConsulVerb::Unlock { value: Data::new(b""), flags: 0, session: session.to_owned() }
}

fn op(operations: Vec<(&str, ConsulVerb)>) -> Op {
    let operations = operations.into_iter();
    Op::ConsulKeys(
        operations.map(|(key, verb)| ConsulOperation { key: key.into(), verb }).collect(),
    )
}

fn run(tree: &mut Tree, operations: Vec<(&str, ConsulVerb)>) -> ConsulOutcome {
    match apply_op(tree, SessionId::NONE, op(operations)) {
        Ok(Reply::ConsulKeys(outcome)) => outcome,
        other => panic!("{other:?}"),
    }
}

/// Runs one operation, and returns the reason if it fails.
fn conflict(tree: &mut Tree, key: &str, verb: ConsulVerb) -> Option<ConsulConflict> {
    run(tree, vec![(key, verb)]).err().map(|failures| failures[0].reason)
}

fn entry(tree: &Tree, key: &str) -> ConsulEntry {
    tree.consul_entry(key, &[]).unwrap().unwrap()
}

fn open_op(id: &str, settings: ConsulSession) -> Op {
    let settings = Box::new(settings);
    Op::OpenConsulSession { id: id.to_owned(), settings, timeout_ms: 1_000, password: PASSWORD }
}

fn open(tree: &mut Tree, id: &str, settings: ConsulSession) -> SessionId {
    apply_op(tree, SessionId::NONE, open_op(id, settings)).unwrap();
    tree.consul_session(id).unwrap().0
}

fn close(tree: &mut Tree, session: SessionId) {
    apply_op(tree, SessionId::NONE, Op::CloseSession { session, unless_moved_from: None }).unwrap();
}

fn advance_to(tree: &mut Tree, cluster_ms: u64) {
    let time = TxnTime { wall_ms: 0, cluster_ms };
    tree.apply(time, &Txn::new(SessionId::NONE, Vec::new(), Op::NOOP));
}

#[test]
fn the_ops_need_the_feature() {
    for op in [op(vec![("a", set("1"))]), open_op("s", ConsulSession::default())] {
        let failure = apply_op(&mut Tree::new(), SessionId::NONE, op).unwrap_err();
        assert_eq!(failure.code, Code::Unimplemented);
    }
}

#[test]
fn cas_compares_indexes_and_an_unchanged_key_keeps_its_index() {
    let mut tree = new_tree();
    assert_eq!(conflict(&mut tree, "a", cas(Zxid(0))), None);
    let first = entry(&tree, "a").modified;
    assert_eq!(conflict(&mut tree, "a", cas(Zxid(0))), Some(ConsulConflict::StaleIndex));

    assert_eq!(conflict(&mut tree, "a", set("cas")), None);
    assert_eq!(entry(&tree, "a").modified, first);

    // A key that is created again does not match its old index.
    run(&mut tree, vec![("a", ConsulVerb::Delete), ("a", set("cas"))]).unwrap();
    assert_eq!(conflict(&mut tree, "a", cas(first)), Some(ConsulConflict::StaleIndex));
    assert_eq!(conflict(&mut tree, "missing", ConsulVerb::DeleteCas { index: first }), None);
}

#[test]
fn a_failed_transaction_reports_every_failure_and_changes_nothing() {
    let mut tree = new_tree();
    let znodes = tree.znode_count();
    let operations = vec![
        ("a/b", set("1")),
        ("a/b", ConsulVerb::CheckNotExists),
        ("a/b", ConsulVerb::Get),
        ("c", ConsulVerb::Get),
    ];

    let failures = run(&mut tree, operations).unwrap_err();
    let failures: Vec<_> =
        failures.iter().map(|failure| (failure.operation, failure.reason)).collect();
    assert_eq!(failures, [(1, ConsulConflict::Exists), (3, ConsulConflict::Missing)]);
    assert_eq!(tree.znode_count(), znodes);
    assert_eq!(tree.digest(), tree.recomputed_digest());
}

#[test]
fn a_lock_has_one_holder_and_is_advisory() {
    let mut tree = new_tree();
    let delayed = ConsulSession { lock_delay_ns: 1_000_000_000, ..ConsulSession::default() };
    open(&mut tree, "s1", delayed.clone());
    open(&mut tree, "s2", delayed);

    assert_eq!(conflict(&mut tree, "l", lock("s3")), Some(ConsulConflict::InvalidSession));
    assert_eq!(conflict(&mut tree, "l", lock("s1")), None);
    assert_eq!(conflict(&mut tree, "l", lock("s1")), None);
    assert_eq!(conflict(&mut tree, "l", lock("s2")), Some(ConsulConflict::Held));
    assert_eq!(conflict(&mut tree, "l", unlock("s2")), Some(ConsulConflict::NotHeld));
    assert_eq!((entry(&tree, "l").flags, entry(&tree, "l").lock_index), (u64::MAX, 1));

    assert_eq!(conflict(&mut tree, "l", set("other")), None);
    assert_eq!(entry(&tree, "l").session.as_deref(), Some("s1"));

    // A release starts no lock delay.
    assert_eq!(conflict(&mut tree, "l", unlock("s1")), None);
    assert_eq!(conflict(&mut tree, "l", lock("s2")), None);
    assert_eq!(entry(&via_snapshot(&tree), "l").lock_index, 2);
}

#[test]
fn the_end_of_a_session_frees_its_keys_after_its_lock_delay() {
    let mut tree = new_tree();
    open(&mut tree, "next", ConsulSession::default());

    // The second round finds the first round's record, which has another TTL. Its delay is capped.
    let mut now_ms = 0;
    for (deletes_keys, delay_s, applied_s) in [(false, 2, 2), (true, 3_600, 60)] {
        let lock_delay_ns = delay_s * 1_000_000_000;
        let settings = ConsulSession { lock_delay_ns, deletes_keys, ..ConsulSession::default() };
        let lease = open(&mut tree, "s", settings);
        assert_eq!(conflict(&mut tree, "app/l", lock("s")), None);

        close(&mut tree, lease);
        assert_eq!(tree.consul_index("app/l"), tree.zxid());
        let remaining = tree.consul_entry("app/l", &[]).unwrap();
        assert_eq!(remaining.map(|entry| entry.session), (!deletes_keys).then_some(None));

        now_ms += applied_s * 1_000;
        advance_to(&mut tree, now_ms);
        assert_eq!(conflict(&mut tree, "app/l", lock("next")), Some(ConsulConflict::LockDelay));

        now_ms += 1;
        advance_to(&mut tree, now_ms);
        run(&mut tree, vec![("app/l", lock("next")), ("app/l", unlock("next"))]).unwrap();
    }
    assert_eq!(tree.digest(), tree.recomputed_digest());
}

#[test]
fn a_session_without_a_ttl_lives_unless_it_comes_from_a_backup() {
    let mut tree = new_tree();
    let timed =
        open(&mut tree, "timed", ConsulSession { expires: true, ..ConsulSession::default() });
    let lasting = open(&mut tree, "lasting", ConsulSession::default());
    assert_eq!(tree.fate(timed, Silence::Silent, 0), ExpiryDecision::Ends(None));
    assert_eq!(tree.fate(lasting, Silence::Silent, 0), ExpiryDecision::Lives);

    let mut restored = tree.restored(1 << 50, || PASSWORD);
    assert_eq!(restored.fate(lasting, Silence::Silent, 0), ExpiryDecision::Ends(None));
    assert_eq!(conflict(&mut restored, "l", lock("lasting")), Some(ConsulConflict::InvalidSession));
}

#[test]
fn a_session_from_a_backup_cannot_use_its_lock_and_nobody_else_can_take_it() {
    let mut tree = new_tree();
    open(&mut tree, "old", ConsulSession::default());
    let check = || ConsulVerb::CheckSession { session: "old".to_owned() };
    run(&mut tree, vec![("l", lock("old")), ("l", check())]).unwrap();

    let mut tree = tree.restored(1 << 50, || PASSWORD);
    assert_eq!(conflict(&mut tree, "l", check()), Some(ConsulConflict::InvalidSession));
    assert_eq!(conflict(&mut tree, "l", unlock("old")), Some(ConsulConflict::NotHeld));

    open(&mut tree, "new", ConsulSession::default());
    assert_eq!(conflict(&mut tree, "l", lock("new")), Some(ConsulConflict::Held));
}

#[test]
fn access_control_lists_and_foreign_znodes_are_respected() {
    let mut tree = new_tree();
    run(&mut tree, vec![("open", set("1")), ("secret", set("2"))]).unwrap();
    let acl = vec![Acl::everyone(Perms::ADMIN)];
    let restrict = Op::SetAcl { path: path("/consul/kv/=secret"), acl, aversion: None };
    apply_op(&mut tree, SessionId::NONE, restrict).unwrap();

    assert_eq!(tree.consul_entries("", &[]).len(), 1);
    assert_eq!(tree.consul_entry("secret", &[]), Err(Code::NoAuth));

    let child = create("/consul/kv/=open/x", "", CreateMode::Persistent);
    apply_op(&mut tree, SessionId::NONE, child).unwrap();
    for (key, verb, code) in [
        // Success would reveal the value, although nothing would change.
        ("secret", set("2"), Code::NoAuth),
        ("secret", ConsulVerb::Get, Code::NoAuth),
        ("open", ConsulVerb::Delete, Code::NotEmpty),
    ] {
        let failure = apply_op(&mut tree, SessionId::NONE, op(vec![(key, verb)])).unwrap_err();
        assert_eq!(failure.code, code);
    }
}

/// Returns the index and the result of each query for a key or a prefix.
fn query_results(tree: &Tree) -> Vec<(Zxid, Vec<ConsulEntry>)> {
    let read = |key| Vec::from_iter(tree.consul_entry(key, &[]).unwrap());
    let keys = KEYS.map(|key| (tree.consul_index(key), read(key)));
    let prefixes =
        PREFIXES.map(|prefix| (tree.consul_prefix_index(prefix), tree.consul_entries(prefix, &[])));
    keys.into_iter().chain(prefixes).collect()
}

fn writes() -> impl Strategy<Value = (&'static str, ConsulVerb)> {
    let verbs = vec![set("1"), set("2"), lock("s"), unlock("s"), ConsulVerb::Delete];
    prop_oneof![
        8 => (select(KEYS.to_vec()), select(verbs)),
        1 => (select(PREFIXES.to_vec()), Just(ConsulVerb::DeleteTree)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn lists_match_a_map_and_indexes_rise_with_every_change(steps in vec(writes(), 1..40)) {
        let mut tree = new_tree();
        open(&mut tree, "s", ConsulSession::default());
        let mut model: BTreeMap<&str, Data> = BTreeMap::new();
        let mut before = query_results(&tree);

        for (key, verb) in steps {
            if conflict(&mut tree, key, verb.clone()).is_none() {
                match verb.value() {
                    Some(value) => drop(model.insert(key, value.clone())),
                    None if verb.takes_prefix() => model.retain(|name, _| !name.starts_with(key)),
                    None => drop(model.remove(key)),
                }
            }

            let after = query_results(&tree);
            for (old, new) in before.iter().zip(&after) {
                prop_assert!(new.0.0 >= old.0.0 + u64::from(new.1 != old.1), "{old:?} {new:?}");
            }
            for (prefix, (_, entries)) in PREFIXES.iter().zip(&after[KEYS.len()..]) {
                let listed = entries.iter().map(|entry| (entry.key.as_str(), &entry.value));
                let expected = model.iter().map(|(key, value)| (*key, value));
                prop_assert!(listed.eq(expected.filter(|(key, _)| key.starts_with(prefix))));
            }
            before = after;
        }
        prop_assert_eq!(query_results(&via_snapshot(&tree)), before);

        run(&mut tree, vec![("", ConsulVerb::DeleteTree)]).unwrap();
        prop_assert_eq!(tree.descendants(CONSUL_KEYS).count(), 0);
        prop_assert_eq!(tree.digest(), tree.recomputed_digest());
    }
}
