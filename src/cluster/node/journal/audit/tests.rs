use std::path::{Path, PathBuf};

use roost_core::limits::{AUDIT_DELETIONS_PER_S_MAX, AUDIT_DENIALS_PER_S_MAX, AUDIT_LINES_MAX};
use roost_core::policy::Denial;
use roost_core::tree::Tree;
use roost_core::types::{AclId, ClusterId, Op, Origin, Outcome, SessionId, Txn, TxnTime, Zxid};

use super::super::Journal;
use super::super::audit_file::{AuditFile, Writer};
use super::super::change::AppliedChange;
use crate::node::testing::{create, path, put, with_session};
use crate::peer;

/// A tree that reports its transactions to journals.
struct Fixture {
    tree: Tree,
    seq: u64,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture { tree: Tree::new(), seq: 0 }
    }

    fn apply(&mut self, audits: &[&Journal], op: Op) {
        self.apply_in(audits, SessionId::NONE, op);
    }

    fn apply_in(&mut self, audits: &[&Journal], session: SessionId, op: Op) {
        self.seq += 1;
        let authority = vec![AclId::new("digest", "ann:hash"), AclId::new("ip", "10.0.0.1")];
        let origin = Origin { node: 2, incarnation: 1, seq: self.seq };
        let txn = Txn { origin, ..Txn::new(session, authority, op) };
        let time = TxnTime { wall_ms: 7, cluster_ms: 7 };
        let Outcome::Applied(applied) = self.tree.apply(time, &txn) else { panic!("{txn:?}") };

        let change = AppliedChange::new(&self.tree, &txn, &applied);
        for audit in audits {
            audit.record(&change, Default::default);
        }
    }
}

/// Returns a journal for node 1 of `cluster`.
fn new_journal(cluster: ClusterId, file: Option<Writer>) -> Journal {
    Journal::new(peer::NodeIdentity::new(1, cluster, peer::Secret::new(b"a secret of tests")), file)
}

fn file(dir: &Path, bytes_max: u64) -> AuditFile {
    AuditFile { path: dir.join("audit.log"), bytes_max, kept: 2 }
}

/// Returns the `path` field of each line in an audit file.
fn logged_paths(path: PathBuf) -> Vec<String> {
    let text = std::fs::read_to_string(path).unwrap();
    let line = |line: &str| serde_json::from_str::<serde_json::Value>(line).unwrap();
    text.lines().map(|text| line(text)["path"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn line_names_the_client_without_its_secrets() {
    let audit = new_journal(7, None);
    let mut fixture = Fixture::new();
    fixture.apply(
        &[&audit],
        Op::Multi(vec![create("/roost", ""), create("/roost/a", "{\"reason\":\"r\"}")]),
    );
    fixture.apply(&[&audit], Op::Multi(vec![create("/x", ""), create("/roost/a/b/c", "")]));

    let lines = audit.lines_after(0, 10);
    let [created, rejected] = &lines[..] else { panic!("{lines:?}") };
    assert_eq!(created.who, ["digest:ann", "ip:10.0.0.1"]);
    assert_eq!((created.op, created.path.as_str(), created.node), ("create", "/roost/a", 2));
    assert_eq!((created.reason.as_deref(), created.zxid, created.result), (Some("r"), 1, "ok"));
    assert_eq!((rejected.path.as_str(), rejected.result), ("/roost/a/b/c", "no_node"));
}

#[test]
fn line_for_a_user_or_grant_omits_secrets() {
    let audit = new_journal(7, None);
    let mut fixture = Fixture::new();
    let parents = ["/roost", "/roost/access", "/roost/access/users", "/roost/access/grants"];
    fixture.apply(&[], Op::Multi(parents.map(|path| create(path, "")).into()));

    let user = r#"{"groups":["on-call"],"password":"$argon2id$","md5":"5f4d","set_by":"ann"}"#;
    let grant = r#"{"may":"steer","pattern":"/services/**","to":["group:on-call"],"set_by":"ann"}"#;
    fixture.apply(&[&audit], create("/roost/access/users/ben", user));
    fixture.apply(&[&audit], create("/roost/access/grants/on-call", grant));

    let lines = audit.lines_after(0, 10);
    let logged = lines.iter().map(|line| serde_json::to_value(&line.policy).unwrap());
    let expected = [
        serde_json::json!({"groups": ["on-call"]}),
        serde_json::json!({"may": "steer", "pattern": "/services/**", "to": ["group:on-call"]}),
    ];
    assert_eq!(logged.collect::<Vec<_>>(), expected);
}

#[test]
fn denials_neither_evict_changes_nor_flood_the_file() {
    let audit = new_journal(7, None);
    let mut fixture = Fixture::new();
    fixture.apply(&[&audit], create("/roost", ""));
    fixture.apply(&[&audit], create("/roost/a", ""));

    let denial = Denial { rule: "r".into(), why: "w".into(), is_enforced: true };
    for second in 0..100 {
        for _ in 0..AUDIT_DENIALS_PER_S_MAX + 1 {
            let at = (Zxid(1), second * 1_000);
            audit.record_denial(at, (SessionId::NONE, &[]), ("write", "/p"), &denial);
        }
    }

    let lines = audit.lines_after(0, usize::MAX);
    assert_eq!((lines.len(), lines[0].op), (1 + AUDIT_LINES_MAX, "create"));
    assert_eq!(audit.line_counts().dropped, 100);
    let last = lines.last().unwrap().seq;
    assert_eq!(
        audit.lines_after(last - 3, 2).iter().map(|line| line.seq).collect::<Vec<_>>(),
        [last - 2, last - 1]
    );
}

#[test]
fn loss_records_do_not_evict_operator_actions() {
    let audit = new_journal(7, None);
    let mut fixture = Fixture::new();
    for folder in ["/roost", "/roost/drains", "/roost/losses"] {
        fixture.apply(&[&audit], create(folder, ""));
    }
    fixture.apply(&[&audit], create("/roost/drains/a", ""));

    for n in 0..=AUDIT_LINES_MAX {
        fixture.apply(&[&audit], create(&format!("/roost/losses/{n}"), ""));
    }

    let lines = audit.lines_after(0, usize::MAX);
    assert_eq!(lines.len(), 2 + AUDIT_LINES_MAX);
    assert!(lines.iter().any(|line| line.path == "/roost/drains/a"));
}

#[test]
fn deletions_of_unowned_znodes_get_one_line_per_transaction() {
    let audit = new_journal(7, None);
    let mut fixture = Fixture::new();
    let delete = |znode: &str| Op::Delete { path: path(znode), version: None };
    for znode in ["/config", "/config/db", "/config/job-0000000001"] {
        fixture.apply(&[], create(znode, ""));
    }

    fixture.apply(&[&audit], delete("/config/job-0000000001"));
    fixture.apply(&[&audit], Op::Multi(vec![delete("/config/db"), delete("/config")]));
    let lines = audit.lines_after(0, usize::MAX);
    let [line] = &lines[..] else { panic!("{lines:?}") };
    assert_eq!((line.op, line.path.as_str(), line.more), ("delete", "/config", 1));
    assert_eq!(line.who, ["digest:ann", "ip:10.0.0.1"]);

    for _ in 0..AUDIT_DELETIONS_PER_S_MAX {
        fixture.apply(&[], create("/other", ""));
        fixture.apply(&[&audit], delete("/other"));
    }
    assert_eq!(audit.lines_after(0, usize::MAX).len(), AUDIT_DELETIONS_PER_S_MAX);
}

#[test]
fn deregistration_names_the_client_even_if_it_may_be_the_provider() {
    let (mut tree, session) = with_session();
    let instance = "/services/web/providers/a";
    put(&mut tree, session, instance, r#"{"host":"10.0.0.1","port":1}"#);
    let audit = new_journal(7, None);
    let mut fixture = Fixture { tree, seq: 0 };

    // This is how Eureka, Consul and Nacos clients deregister.
    fixture.apply(&[&audit], Op::CloseSession { session, unless_moved_from: None });
    let lines = audit.lines_after(0, usize::MAX);
    let [line] = &lines[..] else { panic!("{lines:?}") };
    assert_eq!(
        (line.op, line.path.as_str(), line.who[0].as_str()),
        ("leave", instance, "digest:ann")
    );

    let records = audit.records.lock();
    let entry = records.history.latest_first().next().unwrap();
    assert_eq!((entry.what.name(), entry.by.as_deref()), ("left", Some("digest:ann")));
}

#[test]
fn replaying_the_log_continues_the_file_without_duplicates() {
    let dir = tempfile::tempdir().unwrap();
    let open = || new_journal(7, Some(Writer::start(file(dir.path(), 1 << 20)).unwrap()));
    let in_memory = new_journal(7, None);
    let mut expected = Vec::new();

    // Each start replays all earlier transactions, and adds a new one with two lines.
    for starts in 1..=3 {
        let audit = open();
        let mut fixture = Fixture::new();
        audit.on_snapshot(Zxid(0), &fixture.tree);
        fixture.apply(&[&audit, &in_memory], create("/roost", ""));
        for round in 0..starts {
            let a = format!("/roost/a{round}");
            let b = format!("/roost/b{round}");
            fixture.apply(&[&audit], Op::Multi(vec![create(&a, ""), create(&b, "")]));
            if round + 1 == starts {
                expected.extend([a, b]);
            }
        }

        audit.close();
        assert_eq!(logged_paths(dir.path().join("audit.log")), expected, "start {starts}");
        if starts == 2 {
            // Simulate a power failure that loses the last line.
            let path = dir.path().join("audit.log");
            let text = std::fs::read_to_string(&path).unwrap();
            let end = text.trim_end().rfind('\n').unwrap() + 1;
            std::fs::write(&path, &text[..end]).unwrap();
        }
    }
}

#[test]
fn lines_of_an_earlier_cluster_do_not_suppress_those_of_a_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let run = |cluster, changes: u64| {
        let file = Writer::start(file(dir.path(), 1 << 20)).unwrap();
        let audit = new_journal(cluster, Some(file));
        let mut fixture = Fixture::new();
        fixture.apply(&[&audit], create("/roost", ""));
        for change in 0..changes {
            fixture.apply(&[&audit], create(&format!("/roost/{cluster}-{change}"), ""));
        }
        audit.close();
    };

    run(7, 5);
    // The new cluster's zxids start over, and it replays its log after a restart.
    run(8, 2);
    run(8, 3);

    let expected: Vec<String> = (0..5).map(|n| format!("/roost/7-{n}")).collect();
    let expected = expected.into_iter().chain((0..3).map(|n| format!("/roost/8-{n}")));
    assert_eq!(logged_paths(dir.path().join("audit.log")), expected.collect::<Vec<_>>());
}

#[test]
fn full_file_is_rotated_and_the_oldest_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let audit = new_journal(7, Some(Writer::start(file(dir.path(), 700)).unwrap()));
    let mut fixture = Fixture::new();
    fixture.apply(&[], create("/roost", ""));
    for number in 0..20 {
        fixture.apply(&[&audit], create(&format!("/roost/{number}"), ""));
    }
    audit.close();

    let names = ["audit.log.2", "audit.log.1", "audit.log"];
    let kept: Vec<String> =
        names.iter().flat_map(|name| logged_paths(dir.path().join(name))).collect();
    let expected: Vec<String> =
        (20 - kept.len()..20).map(|number| format!("/roost/{number}")).collect();
    assert!(kept == expected && kept.len() < 20, "{kept:?}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 6);
    assert_eq!(file(dir.path(), 700).existing().len(), 6);

    let unwritable = AuditFile { path: dir.path().join("no/such"), bytes_max: 700, kept: 2 };
    assert!(Writer::start(unwritable).err().unwrap().contains("audit.path"));
}

#[test]
fn routine_deployments_do_not_rotate_an_operators_change_away() {
    let dir = tempfile::tempdir().unwrap();
    let audit = new_journal(7, Some(Writer::start(file(dir.path(), 700)).unwrap()));
    let (mut tree, session) = with_session();
    for parent in ["/roost/drains", "/services/web/providers"] {
        put(&mut tree, SessionId::NONE, parent, "");
    }
    let mut fixture = Fixture { tree, seq: 0 };
    fixture.apply(&[&audit], create("/config", "1"));

    // Each instance registers, and later drains itself.
    let drain = format!(
        r#"{{"czxid":1,"session":"{session}","set_by":"a","reason":"r","expires_at_ms":1}}"#
    );
    for n in 0..20 {
        let instance = r#"{"host":"10.0.0.1","port":1}"#;
        fixture.apply(&[&audit], create(&format!("/services/web/providers/{n}"), instance));
        fixture.apply_in(&[&audit], session, create(&format!("/roost/drains/{n}"), &drain));
    }
    audit.close();

    assert!(!logged_paths(dir.path().join("audit.log.2")).contains(&"/config".to_owned()));
    assert_eq!(logged_paths(dir.path().join("audit-changes.log")), ["/config"]);
}
