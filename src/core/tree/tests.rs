//! Registry features must never weaken a lock, a lease or a watch.

use std::collections::BTreeMap;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::testing::{PASSWORD, create, open_test_session, via_snapshot};
use super::{ExpiryDecision, Tree};
use crate::policy::{Kind, policy_path};
use crate::system::{Drain, EFFECTS, Tombstone};
use crate::types::{
    Applied, Code, CompareTarget, CreateMode, Data, Event, EventKind, KeyCondition, KeyOrder,
    KeyQuery, KeyRange, KeyReply, KeyRequest, KeyTxn, KeyValue, Op, Outcome, Relation, Reply,
    Requirement, SessionId, Silence, Txn, TxnTime, ZnodePath,
};

const ADDRESS: &str = "10.0.0.5:80";
const HOST: &str = r#"{"host":"10.0.0.5","port":80}"#;
const PROVIDER: &str = "/services/web/providers/a";
const SPRING: &str = "/services/app/i";

fn path(text: &str) -> ZnodePath {
    ZnodePath::parse(text).unwrap()
}

fn at_level(level: u32) -> Tree {
    let mut tree = Tree::new();
    apply(&mut tree, Op::RaiseLevel { to: Requirement::for_level(level).unwrap(), term: 1 });
    tree
}

/// Applies an op, and checks that the resulting state, including everything derived from it,
/// survives a snapshot.
fn try_as(tree: &mut Tree, session: SessionId, op: Op) -> Applied {
    let txn = Txn::new(session, Vec::new(), op);
    let Outcome::Applied(applied) = tree.apply(TxnTime::default(), &txn) else {
        panic!("the transaction was ignored")
    };

    let copy = via_snapshot(tree);
    assert_eq!(copy.recomputed_digest(), tree.digest());
    assert_eq!(listed(&copy), listed(tree));
    applied
}

fn apply_as(tree: &mut Tree, session: SessionId, op: Op) -> Vec<Event> {
    let applied = try_as(tree, session, op);
    applied.result.expect("the op succeeds");
    applied.events
}

fn apply(tree: &mut Tree, op: Op) -> Vec<Event> {
    apply_as(tree, SessionId::NONE, op)
}

fn write(tree: &mut Tree, target: &ZnodePath, data: &[u8]) -> Vec<Event> {
    apply(tree, Op::Multi(tree.put_ops(target, Data::new(data))))
}

fn register(tree: &mut Tree, session: SessionId, target: &str, data: &str) -> Vec<Event> {
    let ops =
        tree.create_ops(&path(target), Some(Data::new(data.as_bytes())), CreateMode::Ephemeral);
    apply_as(tree, session, Op::Multi(ops))
}

fn set_policy(tree: &mut Tree, kind: Kind, mut fields: Value) {
    fields["set_by"] = json!("a");
    fields["reason"] = json!("b");
    write(tree, &path(&policy_path(kind, "p")), fields.to_string().as_bytes());
}

fn end_override(tree: &mut Tree, instance: &ZnodePath) -> Vec<Event> {
    apply(tree, Op::Delete { path: path(&policy_path(Kind::Overrides, "p")), version: None });
    assert!(tree.has_outdated_overrides(instance));

    let events = apply(tree, Op::ApplyOverrides { path: instance.clone() });
    assert!(!tree.has_outdated_overrides(instance));
    assert_eq!(tree.get(EFFECTS).unwrap().num_children(), 0);
    events
}

fn start_drain(tree: &mut Tree, instance: &ZnodePath) -> Vec<Event> {
    let znode = tree.get(instance.as_str()).unwrap();
    let drain = Drain {
        czxid: znode.czxid.0,
        session: znode.ephemeral_owner().unwrap().to_string(),
        set_by: "a".to_owned(),
        reason: "b".to_owned(),
        expires_at_ms: 0,
        is_overdue: false,
    };
    write(tree, &Drain::record_path(instance).unwrap(), &drain.to_data())
}

fn set_dead(tree: &mut Tree, instance: &ZnodePath, dead: bool) -> Vec<Event> {
    let instances = vec![(instance.clone(), tree.get(instance.as_str()).unwrap().czxid, None)];
    apply(tree, Op::SetDead { instances, dead, term: 1 })
}

fn json_at(tree: &Tree, target: &str) -> Value {
    serde_json::from_slice(tree.get(target).unwrap().bytes().unwrap()).unwrap()
}

fn grant(tree: &mut Tree, id: u64) -> SessionId {
    let lease = SessionId(id);
    apply(tree, Op::Grant { lease, timeout_ms: 3_000, password: PASSWORD });
    lease
}

fn put(key: &str, value: &str, lease: SessionId) -> KeyTxn {
    KeyTxn::from_request(KeyRequest::Put {
        key: Data::new(key.as_bytes()),
        value: Some(Data::new(value.as_bytes())),
        lease: Some(lease),
        wants_former: false,
    })
}

fn put_if_absent(key: &str, value: &str, lease: SessionId) -> KeyTxn {
    let range = KeyRange::single(Data::new(key.as_bytes()));
    let absent = KeyCondition { range, relation: Relation::Equal, than: CompareTarget::Created(0) };
    KeyTxn { conditions: vec![absent], ..put(key, value, lease) }
}

fn all_keys() -> KeyRange {
    KeyRange { key: Data::new(&[0]), end: Data::new(&[0]) }
}

fn query(tree: &Tree, query: KeyQuery) -> Vec<KeyValue> {
    let reply = tree.read_keys(&KeyTxn::from_request(KeyRequest::Range(query)), &[]).unwrap();
    let [KeyReply::Range(page)] = &reply.replies[..] else { panic!("{reply:?}") };

    assert_eq!(page.count, page.keys.len() as u64);
    page.keys.clone()
}

#[test]
fn the_last_keys_are_found_without_reading_the_others() {
    let mut tree = Tree::new().with_all_features();
    for n in 0..300 {
        apply(&mut tree, Op::Keys(put(&format!("jobs/{n:03}"), "", SessionId::NONE)));
    }

    for end in [3, 64, 150, 299] {
        let key = |n: usize| Data::new(format!("jobs/{n:03}").as_bytes());
        let range = KeyRange { key: key(0), end: key(end) };
        let last_two = KeyQuery { limit: 2, descending: true, ..KeyQuery::new(range) };
        let txn = KeyTxn::from_request(KeyRequest::Range(last_two));
        let (reply, lookups) = super::looked_up::during(|| tree.read_keys(&txn, &[]).unwrap());

        let [KeyReply::Range(page)] = &reply.replies[..] else { panic!("{reply:?}") };
        let keys: Vec<Data> = page.keys.iter().map(|found| found.key.clone()).collect();
        assert_eq!(keys, [key(end - 1), key(end - 2)]);
        assert_eq!((page.count, page.more), (end as u64, true));
        assert!(lookups < 10, "{lookups} lookups");
    }
}

fn listed(tree: &Tree) -> Vec<KeyValue> {
    query(tree, KeyQuery::new(all_keys()))
}

/// Returns what a watcher of all keys sees: the new key for each put, and `None` for each deletion.
fn watched(events: &[Event]) -> Vec<Option<KeyValue>> {
    let range = all_keys();
    let seen = |event: &&Event| event.key_before(&range).or(event.key_after(&range)).is_some();
    events.iter().filter(seen).map(|event| event.key_after(&range)).collect()
}

/// Returns whether removal protection would hold an unresponsive session whose instance still
/// accepts connections.
fn is_held(tree: &Tree, session: SessionId) -> bool {
    matches!(tree.fate(session, Silence::Answers, 0), ExpiryDecision::Held { .. })
}

#[test]
fn a_session_is_held_only_if_it_owns_nothing_but_instances_and_consumers() {
    for (other, data, expected) in [
        ("/services/pay/providers/a", HOST, true),
        ("/services/pay/consumers/a", "{}", true),
        ("/dubbo/a.B/consumers/consumer%3A%2F%2F10.0.0.5%2Fa.B%3Ft%3D1766500000000", "", true),
        ("/locks/job/_c_1-lock-0000000001", "10.0.0.5", false),
        ("/locks/job", HOST, false),
        ("/services/leader/n_0000000001", "http://10.0.0.5:80", false),
    ] {
        let mut tree = at_level(5);
        let session = open_test_session(&mut tree);
        register(&mut tree, session, PROVIDER, HOST);
        register(&mut tree, session, other, data);

        assert_eq!(is_held(&tree, session), expected, "{other}");
    }
}

#[test]
fn older_members_still_hold_a_session_with_a_lock() {
    let mut tree = at_level(4);
    let session = open_test_session(&mut tree);
    register(&mut tree, session, PROVIDER, HOST);
    register(&mut tree, session, "/locks/job", "");
    assert!(is_held(&tree, session));

    apply(&mut tree, Op::RaiseLevel { to: Requirement::for_level(5).unwrap(), term: 1 });
    assert!(!is_held(&tree, session));
}

#[test]
fn a_removal_policy_makes_instances_only_in_a_folder_that_it_names() {
    let mut tree = at_level(5);
    let session = open_test_session(&mut tree);
    register(&mut tree, session, "/workers/a", HOST);

    for (pattern, expected) in [("/**", 0), ("/workers", 1), ("/other", 0)] {
        set_policy(&mut tree, Kind::Removal, json!({"pattern": pattern}));

        assert_eq!(is_held(&tree, session), expected == 1, "{pattern}");
        assert_eq!(tree.providers("/workers", 0).0, expected, "{pattern}");
    }
}

#[test]
fn a_lease_with_a_lock_or_a_candidate_is_never_held() {
    let lease = SessionId(167);

    for (txn, expected) in [
        (put("user.rpc/167", ADDRESS, lease), true),
        (put("web/a", r#"{"Addr":"10.0.0.5:80"}"#, lease), true),
        (put("locks/job-1", r#"{"host":"127.0.0.1","pid":1}"#, lease), false),
        (put_if_absent("election/x/a7", "http://10.0.0.5:80", lease), false),
        (put_if_absent("election/x/167", ADDRESS, lease), false),
        (put_if_absent("locks/1", ADDRESS, lease), false),
    ] {
        let mut tree = at_level(5);
        grant(&mut tree, lease.0);
        apply(&mut tree, Op::Keys(txn.clone()));

        assert_eq!(is_held(&tree, lease), expected, "{txn:?}");
        assert_eq!(is_held(&via_snapshot(&tree), lease), expected, "{txn:?} after a snapshot");
        assert_eq!(tree.services().all_after(None).count(), usize::from(expected), "{txn:?}");
    }
}

#[test]
fn a_candidate_is_neither_hidden_nor_blocked_with_the_instances_at_its_address() {
    let mut tree = at_level(5);
    let lease = grant(&mut tree, 167);

    let scope = "/**".parse::<crate::policy::Pattern>().unwrap();
    let block = Tombstone::Address { host: "10.0.0.5".to_owned(), port: None, scope };
    write(&mut tree, &block.path().unwrap(), b"");
    set_policy(&mut tree, Kind::Overrides, json!({"pattern": "/etcd/**", "weight": 0}));

    apply(&mut tree, Op::Keys(put_if_absent("election/x/167", ADDRESS, lease)));
    assert_eq!(listed(&tree).len(), 1);

    let instance = Op::Keys(put("user.rpc/167", ADDRESS, lease));
    assert_eq!(try_as(&mut tree, SessionId::NONE, instance).result, Err(Code::NoAuth.into()));
}

#[test]
fn a_hidden_key_has_a_valid_history() {
    let mut tree = at_level(5);
    let lease = grant(&mut tree, 1);
    let instance = ZnodePath::from_key(b"web/1").unwrap();
    let register = || Op::Keys(put("web/1", ADDRESS, lease));
    apply(&mut tree, register());
    let visible_at = tree.zxid();

    // Hiding the key looks like a deletion, and later writes produce no events.
    assert_eq!(watched(&start_drain(&mut tree, &instance)), [None]);
    let hidden_at = tree.zxid();
    let hidden_write = apply(&mut tree, register());
    assert_eq!(watched(&hidden_write), []);
    assert_eq!(listed(&tree), []);

    // A resumed watch agrees with that history.
    let missed = tree.key_changes(&all_keys(), visible_at, &[]).unwrap();
    assert!(matches!(&missed[..], [change] if change.zxid == hidden_at && change.now.is_none()));
    assert_eq!(tree.key_changes(&all_keys(), hidden_at, &[]).unwrap(), []);

    // A lock recipe still sees the key.
    let by_creation = KeyQuery { by: KeyOrder::Created, ..KeyQuery::new(all_keys()) };
    let created_since = KeyQuery { created: (1, 0), ..KeyQuery::new(all_keys()) };
    let single_key = KeyQuery::new(KeyRange::single(Data::new(b"web/1")));
    for request in [by_creation, created_since, single_key.clone()] {
        assert_eq!(query(&tree, request).len(), 1);
    }
    let Ok(Reply::Keys(reply)) =
        try_as(&mut tree, SessionId::NONE, Op::Keys(put_if_absent("web/1", "", lease))).result
    else {
        panic!("the transaction failed")
    };
    assert!(!reply.succeeded);

    // Unhiding the key looks like a creation, to every kind of read.
    let record = Drain::record_path(&instance).unwrap();
    let shown = apply(&mut tree, Op::Delete { path: record, version: None });
    let [Some(key)] = &watched(&shown)[..] else { panic!("{shown:?}") };
    assert_eq!((key.created, key.modified, key.version), (tree.zxid(), tree.zxid(), 1));
    assert_eq!(listed(&tree), std::slice::from_ref(key));
    assert_eq!(query(&tree, single_key), std::slice::from_ref(key));

    let range = KeyTxn::from_request(KeyRequest::Range(KeyQuery::new(all_keys())));
    let past = tree.read_past_keys(&range, &[], shown.iter().rev()).unwrap();
    assert_eq!(past.replies, [KeyReply::Range(Default::default())]);

    apply(&mut tree, register());
    assert_eq!((listed(&tree)[0].created, listed(&tree)[0].version), (key.created, 2));
}

#[test]
fn the_key_of_a_dead_instance_is_hidden_and_is_deleted_only_once() {
    let mut tree = at_level(5);
    let lease = grant(&mut tree, 1);
    let instance = ZnodePath::from_key(b"web/1").unwrap();
    apply(&mut tree, Op::Keys(put("web/1", ADDRESS, lease)));

    assert_eq!(watched(&set_dead(&mut tree, &instance, true)), [None]);

    let successor = grant(&mut tree, 2);
    let events = apply(&mut tree, Op::Keys(put("web/1", ADDRESS, successor)));
    assert!(matches!(&watched(&events)[..], [Some(key)] if key.version == 1), "{events:?}");

    set_dead(&mut tree, &instance, true);
    let delete = KeyTxn::from_request(KeyRequest::Delete { range: all_keys(), wants_former: true });
    let deleted = try_as(&mut tree, SessionId::NONE, Op::Keys(delete));
    let Ok(Reply::Keys(reply)) = deleted.result else { panic!("{deleted:?}") };

    assert_eq!(reply.replies, [KeyReply::Deleted { count: 0, former: Vec::new() }]);
    assert_eq!(watched(&deleted.events), []);
    assert!(tree.get(instance.as_str()).is_none());
}

#[test]
fn a_drain_belongs_to_one_lease() {
    let mut tree = at_level(5);
    let lease = grant(&mut tree, 1);
    let instance = ZnodePath::from_key(b"web/1").unwrap();
    apply(&mut tree, Op::Keys(put("web/1", ADDRESS, lease)));
    start_drain(&mut tree, &instance);

    apply(&mut tree, Op::Delete { path: instance.clone(), version: None });
    assert_eq!(watched(&apply(&mut tree, Op::Keys(put("web/1", ADDRESS, lease)))), []);

    let successor = grant(&mut tree, 2);
    let events = apply(&mut tree, Op::Keys(put("web/1", ADDRESS, successor)));
    assert_eq!(watched(&events), [listed(&tree).pop()]);
    assert_eq!(listed(&tree)[0].lease, successor);
    assert!(tree.get(Drain::record_path(&instance).unwrap().as_str()).is_none());
}

#[test]
fn an_override_applies_in_the_write_that_registers_an_instance() {
    let mut tree = at_level(5);
    set_policy(&mut tree, Kind::Overrides, json!({"pattern": "/**", "status": "out_of_service"}));

    let lease = grant(&mut tree, 1);
    assert_eq!(watched(&apply(&mut tree, Op::Keys(put("web/1", ADDRESS, lease)))), []);

    let session = open_test_session(&mut tree);
    let events = register(&mut tree, session, PROVIDER, r#"{"port":80,"host":"h","load":1e21}"#);
    let provider_events: Vec<_> =
        events.iter().filter(|event| event.path.as_str() == PROVIDER).collect();

    // These bytes are replicated state. They must not change with the version of serde_json.
    let expected = br#"{"host":"h","load":1e+21,"port":80,"status":"out_of_service"}"#;
    assert!(matches!(provider_events[..], [event] if event.kind == EventKind::Created));
    assert_eq!(provider_events[0].data, Some(Data::new(expected)));

    // `/**` does not turn a lock into an instance.
    register(&mut tree, session, "/locks/job", HOST);
    assert_eq!(tree.get("/locks/job").unwrap().bytes(), Some(HOST.as_bytes()));
}

#[test]
fn an_instance_keeps_its_own_status_even_if_it_equals_that_of_the_override() {
    const STATUS: &str = "/payload/metadata/instance_status";
    let spring = |status: &str| {
        let class = "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance";
        let payload = json!({"@class": class, "metadata": {"instance_status": status}});
        json!({"name": "app", "id": "i", "address": "10.0.0.5", "port": 80, "payload": payload})
    };

    for (is_written_by_owner, expected) in [(true, "OUT_OF_SERVICE"), (false, "UP")] {
        let mut tree = at_level(5);
        let fields = json!({"pattern": "/services/app/*", "status": "out_of_service"});
        set_policy(&mut tree, Kind::Overrides, fields);
        let session = open_test_session(&mut tree);
        register(&mut tree, session, SPRING, &spring("UP").to_string());
        assert_eq!(json_at(&tree, SPRING), spring("OUT_OF_SERVICE"));

        // Another client only writes back what it has read.
        let writer = if is_written_by_owner { session } else { SessionId::NONE };
        let data = Some(Data::new(spring("OUT_OF_SERVICE").to_string().as_bytes()));
        apply_as(&mut tree, writer, Op::SetData { path: path(SPRING), data, version: None });

        end_override(&mut tree, &path(SPRING));
        assert_eq!(json_at(&tree, SPRING).pointer(STATUS), Some(&json!(expected)));
    }
}

#[test]
fn hiding_an_instance_changes_the_stat_of_its_list_like_a_deletion() {
    let mut tree = at_level(5);
    let owner = open_test_session(&mut tree);
    let other = open_test_session(&mut tree);
    register(&mut tree, owner, PROVIDER, HOST);

    // Curator's consumers see the same instance one level higher.
    for list in ["/services/web/providers", "/services/web"] {
        let child = format!("{list}/a");
        let stat = |tree: &Tree| tree.session_view(list, other, &[], true).unwrap().stat();

        for dead in [true, false] {
            let before = stat(&tree);
            set_dead(&mut tree, &path(PROVIDER), dead);
            let after = stat(&tree);

            assert_eq!(after.cversion, before.cversion + 1, "{list}");
            assert_eq!((after.pzxid, after.num_children), (tree.zxid(), u32::from(!dead)));
            assert_eq!(tree.session_view(&child, other, &[], true).is_err(), dead);
            assert!(tree.session_view(&child, owner, &[], true).is_ok());

            // A change of the instance's data is not a change of the list.
            let data = Some(Data::new(HOST.as_bytes()));
            apply(&mut tree, Op::SetData { path: path(PROVIDER), data, version: None });
            assert_eq!(stat(&tree), after);
        }
    }
}

#[test]
fn a_list_that_looks_empty_can_be_deleted() {
    let mut tree = at_level(5);
    let session = open_test_session(&mut tree);
    register(&mut tree, session, PROVIDER, HOST);
    let list = path("/services/web/providers");
    assert_eq!(tree.translate_delete(&list, None, true), Ok(None));

    set_dead(&mut tree, &path(PROVIDER), true);
    let deletion = tree.translate_delete(&list, None, true).unwrap().unwrap();
    apply(&mut tree, deletion);
    assert!(tree.get(list.as_str()).is_none());
}

#[test]
fn a_restart_does_not_replace_the_lock_of_a_restored_session() {
    let mut tree = at_level(5);
    let session = open_test_session(&mut tree);
    register(&mut tree, session, PROVIDER, HOST);
    register(&mut tree, session, "/leader", HOST);

    let mut tree = tree.restored(0, || PASSWORD);
    let restarted = open_test_session(&mut tree);
    let mut recreate =
        |target| try_as(&mut tree, restarted, create(target, HOST, CreateMode::Ephemeral));

    assert!(recreate(PROVIDER).result.is_ok());
    assert_eq!(recreate("/leader").result, Err(Code::NodeExists.into()));
}

#[test]
fn a_layout_can_index_into_an_array() {
    let mut tree = at_level(5);
    let fields = json!({"address": "/nodes/1/at"});
    let layout = json!({"pattern": "/mesh/{service}/{id}", "read": "json", "fields": fields});
    set_policy(&mut tree, Kind::Layout, layout);

    let session = open_test_session(&mut tree);
    register(&mut tree, session, "/mesh/web/a", r#"{"nodes":[{"at":"a:1"},{"at":"b:2"}]}"#);

    let claim = tree.instance_claim(&path("/mesh/web/a"), tree.get("/mesh/web/a").unwrap());
    assert_eq!(claim.unwrap().addresses, [("b".to_owned(), Some(2))]);
}

/// An action that a client, an operator or the leader performs on a key.
#[derive(Clone, Copy, Debug)]
enum Step {
    Put { lease: u64, is_instance: bool },
    PutIfAbsent { lease: u64 },
    Delete,
    Drain,
    EndDrain,
    SetOverride,
    RemoveOverride,
    ApplyOverrides,
    SetDead(bool),
}

fn steps() -> impl Strategy<Value = Vec<(u8, Step)>> {
    let step = prop_oneof![
        3 => (1..=2u64, prop::bool::weighted(0.8))
            .prop_map(|(lease, is_instance)| Step::Put { lease, is_instance }),
        1 => (1..=2u64).prop_map(|lease| Step::PutIfAbsent { lease }),
        2 => any::<bool>().prop_map(Step::SetDead),
        6 => prop::sample::select(vec![
            Step::Delete,
            Step::Drain,
            Step::EndDrain,
            Step::SetOverride,
            Step::RemoveOverride,
            Step::ApplyOverrides,
        ]),
    ];
    prop::collection::vec((7..=8u8, step), 1..40)
}

fn take_step(tree: &mut Tree, key: &str, step: Step) -> Vec<Event> {
    let target = ZnodePath::from_key(key.as_bytes()).unwrap();
    let exists = tree.get(target.as_str()).is_some();
    let delete = |path| Op::Delete { path, version: None };

    let op = match step {
        Step::Put { lease, is_instance } => {
            Op::Keys(put(key, if is_instance { ADDRESS } else { "text" }, SessionId(lease)))
        }
        Step::PutIfAbsent { lease } => Op::Keys(put_if_absent(key, ADDRESS, SessionId(lease))),
        Step::Delete => delete(target),
        Step::EndDrain => delete(Drain::record_path(&target).unwrap()),
        Step::RemoveOverride => delete(path(&policy_path(Kind::Overrides, "p"))),
        Step::ApplyOverrides => Op::ApplyOverrides { path: target },
        Step::Drain if exists => return start_drain(tree, &target),
        Step::SetDead(dead) if exists => return set_dead(tree, &target, dead),
        Step::SetOverride => {
            set_policy(tree, Kind::Overrides, json!({"pattern": "/etcd/**", "weight": 0}));
            return Vec::new();
        }
        Step::Drain | Step::SetDead(_) => Op::NOOP,
    };
    try_as(tree, SessionId::NONE, op).events
}

proptest! {
    // Each step writes and loads a snapshot.
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_watcher_always_has_a_valid_history_that_agrees_with_ranges(steps in steps()) {
        let mut tree = at_level(5);
        grant(&mut tree, 1);
        grant(&mut tree, 2);
        let range = all_keys();
        let mut cache: BTreeMap<Data, KeyValue> = BTreeMap::new();

        for (number, step) in steps {
            for event in take_step(&mut tree, &format!("web/{number}"), step) {
                let Some(key) = event.path.key() else { continue };
                let known = cache.remove(&key);
                prop_assert_eq!(&event.key_before(&range), &known);

                let Some(new) = event.key_after(&range) else { continue };
                let expected = known.map_or((tree.zxid(), 1), |old| (old.created, old.version + 1));
                prop_assert_eq!((new.created, new.version), expected);
                prop_assert_eq!(new.modified, tree.zxid());
                cache.insert(key, new);
            }
            prop_assert_eq!(cache.values().cloned().collect::<Vec<_>>(), listed(&tree));

            // No sequence of steps may hide a key that is not an instance.
            for (path, znode) in tree.subtree("/etcd") {
                prop_assert!(tree.is_instance(path, znode) || !znode.key_state().is_hidden());
            }
        }
    }
}
