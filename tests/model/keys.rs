//! Checks etcd transactions against a sorted map. A client that watches the events, and a client
//! that catches up later, must both end up with the same keys as the map.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::{
    BoxedStrategy, Just, Strategy, any, prop_assert, prop_assert_eq, prop_oneof, proptest,
};
use proptest::sample::select;
use roost::tree::Tree;
use roost::types::{
    Code, CompareTarget, Data, Event, EventKind, KeyCondition, KeyOrder, KeyPage, KeyProjection,
    KeyQuery, KeyRange, KeyReply, KeyRequest, KeyTxn, KeyTxnReply, KeyValue, Op, Outcome, Relation,
    Reply, SessionId, Txn, TxnTime, Zxid,
};

use super::{check_invariants, config, dump, reload};

type Table = BTreeMap<Data, KeyValue>;

#[derive(Clone, Default)]
struct Model {
    keys: Table,
    leases: BTreeSet<SessionId>,
}

fn is_in(range: &KeyRange, key: &Data) -> bool {
    match &range.end[..] {
        [] => *key == range.key,
        [0] => *key >= range.key,
        end => *key >= range.key && &key[..] < end,
    }
}

fn within<'a>(keys: &'a Table, range: &'a KeyRange) -> impl Iterator<Item = &'a KeyValue> {
    keys.values().filter(|row| is_in(range, &row.key))
}

fn holds(keys: &Table, condition: &KeyCondition) -> bool {
    let meets = |row: Option<&KeyValue>| {
        let field = |get: fn(&KeyValue) -> i64| row.map_or(0, get);
        let (actual, operand) = match &condition.than {
            CompareTarget::Version(operand) => (field(|row| row.version), *operand),
            CompareTarget::Created(operand) => (field(|row| row.created.0 as i64), *operand),
            CompareTarget::Modified(operand) => (field(|row| row.modified.0 as i64), *operand),
            CompareTarget::Lease(operand) => (field(|row| row.lease.0 as i64), *operand),
            CompareTarget::Value(operand) => match row {
                Some(row) => (row.value.cmp(operand) as i64, 0),
                None => return false,
            },
        };
        match condition.relation {
            Relation::Equal => actual == operand,
            Relation::Greater => actual > operand,
            Relation::Less => actual < operand,
            Relation::NotEqual => actual != operand,
        }
    };

    let mut rows = within(keys, &condition.range).peekable();
    if rows.peek().is_none() { meets(None) } else { rows.all(|row| meets(Some(row))) }
}

fn find(keys: &Table, query: &KeyQuery) -> KeyPage {
    let count = within(keys, &query.range).count() as u64;
    if query.wanted == KeyProjection::Count {
        return KeyPage { count, ..KeyPage::default() };
    }

    let is_between = |zxid: Zxid, (min, max): (i64, i64)| {
        let max = if max == 0 { i64::MAX } else { max };
        (min..=max).contains(&(zxid.0 as i64))
    };
    let mut found: Vec<KeyValue> = within(keys, &query.range).cloned().collect();
    if query.sorts_page && query.limit > 0 {
        found.truncate(query.limit as usize + 1);
    }
    found.retain(|row| {
        is_between(row.created, query.created) && is_between(row.modified, query.modified)
    });

    if query.descending {
        found.reverse();
    }
    found.sort_by_key(|row| match query.by {
        KeyOrder::Key => (0, row.key.clone()),
        KeyOrder::Version => (row.version as u64, Data::new(&[])),
        KeyOrder::Created => (row.created.0, Data::new(&[])),
        KeyOrder::Modified => (row.modified.0, Data::new(&[])),
        KeyOrder::Value => (0, row.value.clone()),
    });
    if query.descending {
        found.reverse();
    }

    let more = query.limit > 0 && found.len() as u64 > query.limit;
    if more {
        found.truncate(query.limit as usize);
    }
    if query.wanted == KeyProjection::Keys {
        for row in &mut found {
            row.value = Data::new(&[]);
        }
    }
    KeyPage { keys: found, count, more }
}

impl Model {
    fn run(&mut self, before: &Table, txn: &KeyTxn, now: Zxid) -> Result<KeyTxnReply, Code> {
        let succeeded = txn.conditions.iter().all(|condition| holds(before, condition));
        let requests = if succeeded { &txn.then } else { &txn.otherwise };

        let replies = requests.iter().map(|request| match request {
            KeyRequest::Range(query) => Ok(KeyReply::Range(find(&self.keys, query))),
            KeyRequest::Txn(txn) => self.run(before, txn, now).map(KeyReply::Txn),
            KeyRequest::Delete { range, wants_former } => {
                let deleted: Vec<KeyValue> = within(&self.keys, range).cloned().collect();
                self.keys.retain(|key, _| !is_in(range, key));
                let count = deleted.len() as u64;
                Ok(KeyReply::Deleted {
                    count,
                    former: if *wants_former { deleted } else { Vec::new() },
                })
            }
            KeyRequest::Put { key, value, lease, wants_former } => {
                if lease.is_some_and(|id| !id.is_none() && !self.leases.contains(&id)) {
                    return Err(Code::SessionExpired);
                }

                let former = self.keys.get(key).cloned();
                let value =
                    value.clone().or(former.as_ref().map(|previous| previous.value.clone()));
                let lease = lease.or(former.as_ref().map(|previous| previous.lease));
                let row = KeyValue {
                    key: key.clone(),
                    value: value.ok_or(Code::NoNode)?,
                    lease: lease.ok_or(Code::NoNode)?,
                    created: former.as_ref().map_or(now, |previous| previous.created),
                    modified: now,
                    version: former.as_ref().map_or(1, |previous| previous.version + 1),
                };
                self.keys.insert(key.clone(), row);
                Ok(KeyReply::Put(former.filter(|_| *wants_former)))
            }
        });

        Ok(KeyTxnReply { succeeded, replies: replies.collect::<Result<_, _>>()? })
    }

    fn apply(&mut self, op: &Op, now: Zxid, reply: &Result<Reply, Code>) -> Result<Reply, Code> {
        match op {
            Op::Keys(txn) => {
                let mut after = self.clone();
                let result = after.run(&self.keys, txn, now)?;
                *self = after;
                Ok(Reply::Keys(result))
            }
            Op::Grant { lease, timeout_ms, .. } => {
                let session = match reply {
                    Ok(Reply::Session { session, .. }) if lease.is_none() => *session,
                    _ => *lease,
                };
                if session.is_lease() && self.leases.insert(session) {
                    Ok(Reply::Session { session, timeout_ms: *timeout_ms })
                } else {
                    Err(Code::NodeExists)
                }
            }
            Op::CloseSession { session, .. } if self.leases.remove(session) => {
                let before = self.keys.len();
                self.keys.retain(|_, row| row.lease != *session);
                Ok(Reply::Removed { znodes: (before - self.keys.len()) as u32 })
            }
            Op::CloseSession { .. } => Err(Code::SessionExpired),
            other => unreachable!("{other:?}"),
        }
    }
}

/// The keys to test with. They include neighbours in byte order, and keys whose paths need escapes.
const KEYS: [&[u8]; 15] = [
    b"a",
    b"a/",
    b"a//b",
    b"a/b",
    b"a/b/c",
    b"a/7",
    b"a0",
    b"b",
    b"/a",
    b"=/=",
    b"../.",
    b"^",
    b"\0",
    b"\xff",
    b"\xc3\xa9",
];

fn keys() -> impl Strategy<Value = Data> {
    select(KEYS.to_vec()).prop_map(Data::new)
}

fn ranges() -> impl Strategy<Value = KeyRange> {
    let end = prop_oneof![
        5 => Just(Data::new(&[])),
        1 => Just(Data::new(&[0])),
        2 => keys(),
        1 => Just(Data::new(b"a0")),
    ];
    (keys(), end).prop_map(|(key, end)| KeyRange { key, end })
}

fn leases() -> impl Strategy<Value = SessionId> {
    (0..4u64).prop_map(SessionId)
}

fn values() -> impl Strategy<Value = Data> {
    // Some values are registrations, so that directories of keys turn into services and back.
    let addresses = ["10.0.0.1:80", r#"{"Op":0,"Addr":"10.0.0.1:80"}"#];
    let addresses = select(addresses.to_vec()).prop_map(|text| Data::new(text.as_bytes()));
    prop_oneof![3 => vec(0..3u8, 0..2).prop_map(|bytes| Data::new(&bytes)), 1 => addresses]
}

fn revisions() -> impl Strategy<Value = i64> {
    prop_oneof![3 => Just(0), 1 => 1..60i64]
}

fn queries() -> impl Strategy<Value = KeyQuery> {
    let by =
        [KeyOrder::Key, KeyOrder::Version, KeyOrder::Created, KeyOrder::Modified, KeyOrder::Value];
    let wanted = [KeyProjection::Values, KeyProjection::Keys, KeyProjection::Count];
    let bounds = || (revisions(), revisions());

    (
        ranges(),
        0..4u64,
        select(wanted.to_vec()),
        bounds(),
        bounds(),
        select(by.to_vec()),
        any::<bool>(),
        any::<bool>(),
    )
        .prop_map(|(range, limit, wanted, created, modified, by, descending, sorts_page)| {
            KeyQuery {
                range,
                limit,
                wanted,
                created,
                modified,
                by,
                descending,
                // Real client requests never combine this with revision filters.
                sorts_page: sorts_page && (created, modified) == Default::default(),
            }
        })
}

fn conditions() -> impl Strategy<Value = KeyCondition> {
    let relations = [Relation::Equal, Relation::Greater, Relation::Less, Relation::NotEqual];
    let than = prop_oneof![
        (0..3i64).prop_map(CompareTarget::Version),
        revisions().prop_map(CompareTarget::Created),
        revisions().prop_map(CompareTarget::Modified),
        (0..4i64).prop_map(CompareTarget::Lease),
        values().prop_map(CompareTarget::Value),
    ];
    (ranges(), select(relations.to_vec()), than).prop_map(|(range, relation, than)| KeyCondition {
        range,
        relation,
        than,
    })
}

/// Generates transactions that are nested up to `levels` deep.
fn txns(levels: u32) -> BoxedStrategy<KeyTxn> {
    let put =
        (keys(), option::weighted(0.9, values()), option::weighted(0.9, leases()), any::<bool>())
            .prop_map(|(key, value, lease, wants_former)| KeyRequest::Put {
                key,
                value,
                lease,
                wants_former,
            });
    let delete = (ranges(), any::<bool>())
        .prop_map(|(range, wants_former)| KeyRequest::Delete { range, wants_former });

    let single =
        prop_oneof![5 => put, 1 => delete, 1 => queries().prop_map(KeyRequest::Range)].boxed();
    let request = match levels {
        0 => single,
        _ => prop_oneof![6 => single, 1 => txns(levels - 1).prop_map(KeyRequest::Txn)].boxed(),
    };

    (vec(conditions(), 0..2), vec(request.clone(), 0..4), vec(request, 0..3))
        .prop_map(|(conditions, then, otherwise)| KeyTxn { conditions, then, otherwise })
        .boxed()
}

pub(super) fn ops() -> BoxedStrategy<Op> {
    prop_oneof![
        12 => txns(2).prop_map(Op::Keys),
        3 => leases().prop_map(|lease| Op::Grant { lease, timeout_ms: 2_000, password: [1; 16] }),
        1 => leases().prop_map(|session| Op::CloseSession { session, unless_moved_from: None }),
    ]
    .boxed()
}

/// Applies `events` to `known` like a watcher of all keys, and checks their previous values.
fn apply_events(known: &mut Table, now: Zxid, events: &[Event]) {
    for Event { kind, path, data, stat, former, .. } in events {
        let Some(key) = path.key() else { continue };
        let row = |data: &Option<Data>, stat: &roost::types::Stat| KeyValue {
            key: key.clone(),
            value: data.clone().unwrap(),
            created: stat.czxid,
            modified: stat.mzxid,
            version: i64::from(stat.version) + 1,
            lease: stat.ephemeral_owner,
        };

        let before = match kind {
            EventKind::Deleted => known.remove(&key),
            EventKind::Created | EventKind::DataChanged => {
                assert_eq!(stat.mzxid, now);
                known.insert(key.clone(), row(data, stat))
            }
        };

        let former = match kind {
            EventKind::Deleted => Some(row(data, stat)),
            _ => former.as_ref().map(|former| row(&former.0, &former.1)),
        };
        assert_eq!(before, former, "{kind:?} {path}");
    }
}

fn everything() -> KeyRange {
    KeyRange { key: Data::new(&[0]), end: Data::new(&[0]) }
}

/// Returns all keys as they were before the events in `undone`.
fn all_keys<'a>(tree: &Tree, undone: impl Iterator<Item = &'a Event>) -> Table {
    let txn = KeyTxn::from_request(KeyRequest::Range(KeyQuery::new(everything())));
    let mut reply = tree.read_past_keys(&txn, &[], undone).unwrap();
    let Some(KeyReply::Range(page)) = reply.replies.pop() else { panic!("{reply:?}") };
    page.keys.into_iter().map(|row| (row.key.clone(), row)).collect()
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn keys_are_a_sorted_map_with_revisions(ops in vec(ops(), 1..60)) {
        let mut tree = Tree::new().with_all_features();
        let mut model = Model::default();
        let mut watched = Table::new();
        let mut history = vec![(Zxid(0), Table::new(), Vec::new())];

        for (index, op) in ops.into_iter().enumerate() {
            let before = tree.clone();
            let txn = Txn::new(SessionId::NONE, Vec::new(), op);
            let Outcome::Applied(applied) = tree.apply(TxnTime::default(), &txn) else { unreachable!() };
            let result = applied.result.map_err(|failure| failure.code);
            prop_assert_eq!(&result, &model.apply(&txn.op, tree.zxid(), &result), "{:?}", txn.op);
            if result.is_err() {
                prop_assert!(applied.events.is_empty());
                prop_assert_eq!(dump(&tree), dump(&before));
            }

            prop_assert_eq!(&all_keys(&tree, [].iter()), &model.keys);
            apply_events(&mut watched, tree.zxid(), &applied.events);
            prop_assert_eq!(&watched, &model.keys);

            history.push((tree.zxid(), model.keys.clone(), applied.events));
            let earlier = index * 7 % history.len();
            let (since, mut known, _) = history[earlier].clone();
            let later = history[earlier + 1..].iter().rev().flat_map(|(.., events)| events.iter().rev());
            prop_assert_eq!(&all_keys(&tree, later), &known);

            // Catch up from that earlier revision.
            for change in tree.key_changes(&everything(), since, &[]).unwrap() {
                prop_assert!(change.zxid > since);
                match change.now {
                    Some(row) => drop(known.insert(change.key, row)),
                    None => drop(known.remove(&change.key)),
                }
            }
            prop_assert_eq!(&known, &model.keys);

            check_invariants(&tree)?;
            let loaded = reload(&tree).map_err(proptest::test_runner::TestCaseError::fail)?;
            prop_assert_eq!(loaded.digest(), tree.digest());
            prop_assert_eq!(&all_keys(&loaded, [].iter()), &model.keys);
            tree = if index % 4 == 0 { loaded } else { tree };
        }
    }
}
