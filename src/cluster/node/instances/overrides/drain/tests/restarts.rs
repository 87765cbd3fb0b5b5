//! What becomes of a drain when its ZooKeeper session creates the znode again.

use roost_core::types::{ClusterMode, FEATURE_LEVEL_MAX, FeatureLevel, Requirement};

use super::*;

const DEADLINE_MS: u64 = 1_000;

/// The path and data of an instance in each layout. `#` stands for the number of its process.
const CURATOR: (&str, &str) = (
    "/services/web/a",
    r#"{"name":"web","id":"a","address":"10.0.0.5","port":80,"registrationTimeUTC":#}"#,
);
const LAYOUTS: [(&str, &str); 4] = [
    CURATOR,
    (PROVIDER, "{ \"port\": 8#, \"host\": \"10.0.0.5\", \"weight\": 3 }\n"),
    ("/service/web/provider/a", "10.0.0.5:8#"),
    ("/service/web/provider/a", r#"{"host":"10.0.0.5","port":8#}"#),
];

/// Drains an instance, and performs `steps`. Returns whether the instance is drained afterwards.
fn is_drained_after(level: FeatureLevel, (at, template): (&str, &str), steps: &str) -> bool {
    let mut tree = Tree::new();
    let level = Requirement::for_level(level).unwrap();
    apply(&mut tree, 0, Op::Initialize { level, mode: ClusterMode::Strict }).unwrap();

    let open = Op::OpenSession { timeout_ms: 1_000, password: [0; 16], owner: Some(CONNECTION) };
    let Ok(Reply::Session { session, .. }) = apply(&mut tree, 0, open.clone()) else { panic!() };
    let instance = path(at);
    let data = |process: &str| template.replace('#', process);
    register(&mut tree, session, &instance, &data("1"));

    let request = DrainRequest { path: instance.clone(), ..drain_request(DEADLINE_MS) };
    let (_, op) = plan(&tree, &request, 0).unwrap();
    apply(&mut tree, 0, op).unwrap();

    let mut now_ms = DEADLINE_MS / 2;
    for (step, generation) in steps.split(' ').zip(2..) {
        match step {
            "reconnect" => {
                let owner = Some(Owner { generation, ..CONNECTION });
                let op = Op::AttachSession { session, password: [0; 16], owner, timeout_ms: 1_000 };
                apply(&mut tree, now_ms, op).unwrap();
            }
            "update" => {
                let data = Some(Data::new(data("2").as_bytes()));
                let op = Op::SetData { path: instance.clone(), data, version: None };
                let owner = tree.session(session).unwrap().owner();
                let txn = Txn { owner, ..Txn::new(session, Vec::new(), op) };
                tree.apply(TxnTime { wall_ms: 0, cluster_ms: now_ms }, &txn);
            }
            "delete" => {
                let op = Op::Delete { path: instance.clone(), version: None };
                let owner = tree.session(session).unwrap().owner();
                let txn = Txn { owner, ..Txn::new(session, Vec::new(), op) };
                tree.apply(TxnTime { wall_ms: 0, cluster_ms: now_ms }, &txn);
            }
            "operator-deletes" => {
                let op = Op::Delete { path: instance.clone(), version: None };
                apply(&mut tree, now_ms, op).unwrap();
            }
            "create" => register(&mut tree, session, &instance, &data("1")),
            "create-other" => register(&mut tree, session, &instance, &data("2")),
            "create-elsewhere" => {
                let opened = apply(&mut tree, now_ms, open.clone());
                let Ok(Reply::Session { session, .. }) = opened else { panic!() };
                register(&mut tree, session, &instance, &data("1"));
            }
            "deadline" => now_ms = DEADLINE_MS + 1,
            "hour" => now_ms += 3_600_000,
            _ => panic!("unknown step {step}"),
        }
        pass_deadlines(&mut tree, now_ms);
    }

    assert!(tree.get(at).is_some(), "{at} is gone after: {steps}");
    assert_eq!(tree.digest(), tree.recomputed_digest());
    !tree.patched(&instance).shown.is_empty()
}

#[test]
fn a_restart_in_the_same_session_ends_the_drain() {
    for layout in LAYOUTS {
        for steps in [
            "delete create-other",
            "delete create-other deadline hour",
            "reconnect delete create-other deadline",
            "reconnect delete create delete create-other deadline",
            "reconnect delete create-elsewhere deadline",
            "deadline hour create-other",
            "deadline hour reconnect create-other",
        ] {
            assert!(!is_drained_after(FEATURE_LEVEL_MAX, layout, steps), "{layout:?}: {steps}");
        }
    }
}

#[test]
fn the_same_data_is_a_restart_unless_it_has_a_start_time() {
    let earlier_level = Feature::RepeatedRegistrations.level() - 1;
    let without_time = CURATOR.1.replace('#', "0");

    for steps in [
        "delete create",
        "delete create delete create",
        "delete create reconnect deadline create",
        "delete reconnect create",
        "deadline hour create",
    ] {
        assert!(is_drained_after(FEATURE_LEVEL_MAX, CURATOR, steps), "{steps}");
    }

    for steps in [
        "delete create",
        "delete create deadline hour",
        "delete create reconnect deadline",
        "delete reconnect create deadline",
        "deadline hour create",
    ] {
        assert!(!is_drained_after(earlier_level, CURATOR, steps), "{steps}");
        for &layout in LAYOUTS[1..].iter().chain(&[(CURATOR.0, &*without_time)]) {
            assert!(!is_drained_after(FEATURE_LEVEL_MAX, layout, steps), "{layout:?}: {steps}");
        }
    }
}

#[test]
fn the_payload_of_a_curator_instance_can_change_without_a_restart() {
    let is_drained = |fields: &str| {
        let data = format!(r#"{{"name":"web","address":"h","registrationTimeUTC":1,{fields}}}"#);
        is_drained_after(FEATURE_LEVEL_MAX, (CURATOR.0, &data), "delete create-other")
    };
    assert!(is_drained(r#""id":"a","port":80,"payload":{"load":#}"#));
    assert!(!is_drained(r#""id":"a","port":8#"#));
}

#[test]
fn a_drain_survives_a_reconnect_and_keeps_its_deadline() {
    for layout in LAYOUTS {
        for steps in [
            "reconnect delete create",
            "reconnect delete create delete create",
            "reconnect delete reconnect create",
            "update reconnect delete create-other",
            // The last step fails unless the deadline has removed the znode.
            "reconnect delete create deadline create hour",
        ] {
            assert!(is_drained_after(FEATURE_LEVEL_MAX, layout, steps), "{layout:?}: {steps}");
        }
    }
}

#[test]
fn an_instance_that_restores_what_an_operator_has_deleted_stays_drained() {
    for layout in LAYOUTS {
        for steps in ["operator-deletes create", "reconnect operator-deletes create"] {
            assert!(is_drained_after(FEATURE_LEVEL_MAX, layout, steps), "{layout:?}: {steps}");
        }
    }
}

#[test]
fn curator_stays_drained_when_it_reconnects_long_after_the_deadline() {
    for steps in [
        "deadline hour reconnect create",
        "deadline hour reconnect create hour reconnect delete create",
        "deadline create hour reconnect delete create",
    ] {
        assert!(is_drained_after(FEATURE_LEVEL_MAX, CURATOR, steps), "{steps}");
    }
}

#[test]
fn a_drain_follows_its_session_until_all_members_can_recognize_a_restart() {
    let level = Feature::RestartsInSessions.level() - 1;
    for steps in ["delete create", "reconnect delete create-other", "deadline hour create"] {
        assert!(is_drained_after(level, CURATOR, steps), "{steps}");
    }
}
