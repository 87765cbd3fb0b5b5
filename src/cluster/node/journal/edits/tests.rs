use std::sync::Arc;

use roost_core::limits::{AUDIT_EDITS_BURST_MAX, EDITS_TXNS_MAX};
use roost_core::tree::Tree;
use roost_core::types::{
    Acl, AclId, CreateMode, Data, EventKind, Op, Outcome, Perms, SessionId, Txn, TxnTime, ZnodePath,
};

use super::Edit;
use crate::node::journal::Journal;
use crate::node::journal::change::AppliedChange;
use crate::node::testing::{create, path, put, with_session};

const NOW_MS: u64 = 1_000_000;

/// A tree with a journal that records its transactions.
struct Fixture {
    tree: Tree,
    session: SessionId,
    journal: Journal,
}

impl Fixture {
    fn new() -> Fixture {
        let (tree, session) = with_session();
        Fixture { tree, session, journal: Journal::in_memory() }
    }

    /// Applies `ops` as one batch, each in a transaction of its own.
    fn apply_batch(&mut self, user: &str, session: SessionId, ops: Vec<Op>) {
        let before = Arc::new(self.tree.clone());
        let time = TxnTime { wall_ms: NOW_MS, cluster_ms: NOW_MS };

        let mut batch = Vec::new();
        for op in ops {
            let txn = Txn::new(session, vec![AclId::new("sasl", user)], op);
            let Outcome::Applied(applied) = self.tree.apply(time, &txn) else { panic!("{txn:?}") };
            assert!(applied.result.is_ok(), "{applied:?}");
            batch.push((txn, applied));
        }

        for (txn, applied) in &batch {
            self.journal.record(&AppliedChange::new(&self.tree, txn, applied), || before.clone());
        }
    }

    fn apply(&mut self, user: &str, op: Op) {
        self.apply_batch(user, SessionId::NONE, vec![op]);
    }

    /// Returns the edits at or under `top`, oldest first, as `author: previous -> new`.
    fn versions(&self, top: &str) -> Vec<String> {
        let top = path(top);
        let is_wanted = |edit: &Edit| top.contains(edit.path.as_str());
        let (edits, _) = self.journal.edits(is_wanted, usize::MAX, NOW_MS);

        let text = |data: &Option<Data>| {
            String::from_utf8_lossy(data.as_deref().unwrap_or(b"none".as_slice())).into_owned()
        };
        let describe =
            |edit: &Edit| format!("{}: {} -> {}", edit.by, text(&edit.previous), text(&edit.data));
        edits.iter().rev().map(describe).collect()
    }

    /// Returns the audit lines as `op path`.
    fn lines(&self) -> Vec<String> {
        let lines = self.journal.lines_after(0, usize::MAX);
        lines.iter().map(|line| format!("{} {}", line.op, line.path)).collect()
    }
}

fn set(at: &str, data: &str) -> Op {
    Op::SetData { path: path(at), data: Some(Data::new(data.as_bytes())), version: None }
}

fn delete(at: &str) -> Op {
    Op::Delete { path: path(at), version: None }
}

#[test]
fn every_version_has_its_author_and_its_predecessor() {
    let mut fixture = Fixture::new();
    fixture.apply("ann", create("/db", "1"));
    fixture.apply("ben", set("/db", "2"));
    fixture.apply("ann", delete("/db"));

    assert_eq!(fixture.versions("/db"), ["ann: none -> 1", "ben: 1 -> 2", "ann: 2 -> none"]);
    assert_eq!(fixture.lines(), ["create /db", "set /db", "delete /db"]);
}

#[test]
fn previous_value_is_right_within_a_batch_and_within_a_transaction() {
    let mut fixture = Fixture::new();
    put(&mut fixture.tree, SessionId::NONE, "/db", "1");

    let twice = Op::Multi(vec![set("/db", "4"), set("/db", "5")]);
    let replace = Op::Multi(vec![delete("/db"), create("/db", "6")]);
    let ops = vec![set("/db", "2"), set("/db", "3"), twice, replace, set("/db", "7")];
    fixture.apply_batch("ann", SessionId::NONE, ops);

    let expected: Vec<String> = (1..7).map(|n| format!("ann: {n} -> {}", n + 1)).collect();
    assert_eq!(fixture.versions("/db"), expected);
    let (edits, _) = fixture.journal.edits(|_| true, usize::MAX, NOW_MS);
    assert!(edits.iter().all(|edit| edit.kind == EventKind::DataChanged), "{edits:?}");
}

#[test]
fn registrations_locks_and_queues_are_not_edits() {
    let mut fixture = Fixture::new();
    let child = |parent: &str, mode| Op::Create {
        parent: ZnodePath::parse(parent).unwrap(),
        name: "n-".to_owned(),
        data: Some(Data::new(b"x")),
        acl: Vec::new(),
        mode,
    };
    let ops = vec![
        create("/dubbo", "10.0.0.7"),
        create("/dubbo/shop", "10.0.0.7"),
        create("/dubbo/metadata", ""),
        create("/dubbo/metadata/shop", "{}"),
        set("/dubbo/metadata/shop", "{}"),
        create("/locks", ""),
        child("/locks", CreateMode::EphemeralSequential),
        create("/queue", ""),
        child("/queue", CreateMode::PersistentSequential),
    ];
    fixture.apply_batch("app", fixture.session, ops);

    assert!(fixture.versions("/").is_empty(), "{:?}", fixture.versions("/"));
    assert!(fixture.lines().is_empty(), "{:?}", fixture.lines());
}

#[test]
fn high_volume_writer_neither_floods_the_log_nor_evicts_versions() {
    let mut fixture = Fixture::new();
    for folder in ["/config/db", "/registry/lease"] {
        put(&mut fixture.tree, SessionId::NONE, folder, "1");
    }
    fixture.apply("admin", set("/config/db", "2"));

    let renewals = vec![set("/registry/lease", "renewed"); EDITS_TXNS_MAX + AUDIT_EDITS_BURST_MAX];
    fixture.apply_batch("admin", SessionId::NONE, renewals);
    fixture.apply("admin", delete("/registry/lease"));

    // The same client is still logged in another folder, and so are others in the busy one.
    fixture.apply("admin", set("/config/db", "3"));
    fixture.apply("ann", create("/registry/other", "1"));

    let lines = fixture.lines();
    let after_burst = &lines[1 + AUDIT_EDITS_BURST_MAX..];
    assert_eq!(after_burst, ["bulk /registry", "set /config/db", "create /registry/other"]);
    assert_eq!(fixture.versions("/config"), ["admin: 1 -> 2", "admin: 2 -> 3"]);
    assert_eq!(fixture.versions("/registry/lease").last().unwrap(), "admin: renewed -> none");
}

#[test]
fn replaced_value_stays_behind_its_own_acl() {
    let mut fixture = Fixture::new();
    let private = vec![Acl { perms: Perms::READ, id: AclId::new("ip", "10.0.0.7") }];
    let create_private = Op::Create {
        parent: path("/"),
        name: "db".to_owned(),
        data: Some(Data::new(b"secret")),
        acl: private.clone(),
        mode: CreateMode::Persistent,
    };
    fixture.apply("ann", create_private);
    fixture.apply("ben", Op::Multi(vec![delete("/db"), create("/db", "open")]));

    let expected = ["ann: none -> secret", "ben: secret -> none", "ben: none -> open"];
    assert_eq!(fixture.versions("/db"), expected);
    let (edits, _) = fixture.journal.edits(|_| true, usize::MAX, NOW_MS);
    assert_eq!((edits[0].kind, edits[0].has_previous), (EventKind::Created, false));
    assert_eq!((edits[1].kind, edits[1].acl.to_vec()), (EventKind::Deleted, private));
}
