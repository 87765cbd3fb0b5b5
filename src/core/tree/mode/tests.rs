use crate::policy::{Kind, policy_path};
use crate::registry::{Health, TEXTBOOK_LAYOUT};
use crate::tree::Tree;
use crate::tree::testing::{apply, apply_op, create, open_test_session, path, put, via_snapshot};
use crate::types::{
    Acl, ClusterMode, Code, CreateMode, EventKind, Op, Perms, Reply, Requirement, SessionId,
    Silence,
};

const SERVICE: &str = "/services/web";
const LIST: &str = "/services/web/providers";
const TEXTBOOK_LIST: &str = "/service/web/provider";

fn new_cluster(mode: ClusterMode) -> Tree {
    let mut tree = Tree::new();
    let level = Requirement::for_level(6).unwrap();
    apply(&mut tree, SessionId::NONE, Op::Initialize { level, mode });
    tree
}

fn upgraded_cluster(level: u32) -> Tree {
    let mut tree = Tree::new();
    let to = Requirement::for_level(level).unwrap();
    apply(&mut tree, SessionId::NONE, Op::RaiseLevel { to, term: 1 });
    tree
}

/// Changes the mode, and checks that a node that loads a snapshot derives the same state.
fn set_mode(tree: &mut Tree, mode: ClusterMode) {
    apply(tree, SessionId::NONE, Op::SetMode { mode });

    let loaded = via_snapshot(tree);
    assert_eq!((loaded.mode(), loaded.recomputed_digest()), (mode, tree.digest()));
    assert_eq!(loaded.policies(), tree.policies());
    assert_eq!(loaded.services(), tree.services());
}

fn set_policy(tree: &mut Tree, kind: Kind, pattern: &str, mode: &str) {
    let data = format!(r#"{{"set_by":"a","reason":"b","pattern":"{pattern}","mode":"{mode}"}}"#);
    put(tree, SessionId::NONE, &policy_path(kind, "p"), &data);
}

fn registration(port: usize) -> String {
    format!(r#"{{"host":"10.0.0.1","port":{port}}}"#)
}

/// Registers `count` instances in `list`, each in its own session.
fn register(tree: &mut Tree, list: &str, count: usize) -> Vec<(String, SessionId)> {
    let register_one = |port| {
        let session = open_test_session(tree);
        let instance = format!("{list}/10.0.0.1:{port}");
        put(tree, session, &instance, &registration(port));
        (instance, session)
    };
    (1..=count).map(register_one).collect()
}

/// Times out the sessions of `instances`, and returns how many of them are held.
fn time_out(tree: &mut Tree, instances: &[(String, SessionId)]) -> usize {
    let mut held = 0;
    for (_, session) in instances {
        let why = Silence::Silent;
        let op = Op::Expire { session: *session, unless_moved_from: None, why, term: None };
        held += usize::from(matches!(apply(tree, SessionId::NONE, op), Reply::Held { .. }));
    }
    held
}

fn report_dead(tree: &mut Tree, instance: &str) {
    let instances = vec![(path(instance), tree.get(instance).unwrap().czxid, None)];
    apply(tree, SessionId::NONE, Op::SetDead { instances, dead: true, term: 1 });
}

fn children(tree: &Tree, parent: &str) -> Vec<String> {
    let mut names = Vec::new();
    tree.client_view(parent, &[], true).unwrap().each_name(|name| names.push(name.to_owned()));
    names
}

/// Returns whether a new session can register the first instance of its list again.
fn can_take_over(tree: &Tree, instance: &str) -> bool {
    let mut tree = tree.clone();
    let session = open_test_session(&mut tree);
    apply_op(&mut tree, session, create(instance, &registration(1), CreateMode::Ephemeral)).is_ok()
}

#[test]
fn a_new_cluster_gets_its_mode_once_and_has_no_additional_znodes() {
    let mut tree = new_cluster(ClusterMode::Strict);
    assert_eq!((tree.mode(), tree.feature_level()), (ClusterMode::Strict, 6));
    assert_eq!(tree.znode_count(), Tree::new().znode_count());
    assert_ne!(tree.digest(), new_cluster(ClusterMode::Protective).digest());

    // A second leader may propose the op again, after an operator has changed the mode.
    set_mode(&mut tree, ClusterMode::Protective);
    let level = Requirement::for_level(6).unwrap();
    apply(&mut tree, SessionId::NONE, Op::Initialize { level, mode: ClusterMode::Strict });
    assert_eq!(tree.mode(), ClusterMode::Protective);
}

#[test]
fn modes_and_their_policies_need_feature_level_6() {
    let mut tree = upgraded_cluster(5);
    let op = Op::SetMode { mode: ClusterMode::Strict };
    assert_eq!(apply_op(&mut tree, SessionId::NONE, op).unwrap_err().code, Code::BadArguments);

    set_policy(&mut tree, Kind::Liveness, "/**", "off");
    assert!(tree.checks_liveness(LIST));

    let to = Requirement::for_level(6).unwrap();
    apply(&mut tree, SessionId::NONE, Op::RaiseLevel { to, term: 1 });
    assert_eq!(tree.mode(), ClusterMode::Protective);
    assert!(!tree.checks_liveness(LIST));
}

#[test]
fn an_acl_that_guards_the_policies_also_guards_the_mode() {
    let mut tree = new_cluster(ClusterMode::Strict);
    put(&mut tree, SessionId::NONE, "/roost", "");
    let acl = vec![Acl::everyone(Perms::READ)];
    apply(&mut tree, SessionId::NONE, Op::SetAcl { path: path("/roost"), acl, aversion: None });

    let op = Op::SetMode { mode: ClusterMode::Protective };
    assert_eq!(apply_op(&mut tree, SessionId::NONE, op).unwrap_err().code, Code::NoAuth);
    assert_eq!(tree.mode(), ClusterMode::Strict);
}

#[test]
fn strict_mode_holds_sessions_only_under_a_removal_policy() {
    for (mode, has_policy, held) in [
        (ClusterMode::Protective, false, 8),
        (ClusterMode::Strict, false, 0),
        (ClusterMode::Strict, true, 8),
    ] {
        let mut tree = new_cluster(mode);
        if has_policy {
            set_policy(&mut tree, Kind::Removal, LIST, "enforce");
        }

        let instances = register(&mut tree, LIST, 10);
        assert_eq!(time_out(&mut tree, &instances), held, "{mode} {has_policy}");
        assert_eq!(tree.get("/roost").is_some(), held > 0);
    }
}

#[test]
fn in_strict_mode_a_removal_policy_does_not_keep_the_instances_of_other_services() {
    let mut tree = new_cluster(ClusterMode::Strict);
    set_policy(&mut tree, Kind::Removal, LIST, "enforce");

    let instances = register(&mut tree, LIST, 10);
    for (port, (_, session)) in (1..).zip(&instances) {
        let other = format!("/services/other/providers/{port}");
        put(&mut tree, *session, &other, &registration(port));
    }
    assert_eq!(time_out(&mut tree, &instances), 0);
}

#[test]
fn strict_mode_hides_and_replaces_instances_only_under_a_liveness_policy() {
    let mut tree = new_cluster(ClusterMode::Strict);
    let (instance, _) = register(&mut tree, LIST, 1).remove(0);
    report_dead(&mut tree, &instance);
    assert_eq!(children(&tree, LIST).len(), 1);
    assert!(!can_take_over(&tree, &instance));

    set_policy(&mut tree, Kind::Liveness, LIST, "enforce");
    report_dead(&mut tree, &instance);
    assert!(children(&tree, LIST).is_empty());
    assert!(can_take_over(&tree, &instance));

    let policy = path(&policy_path(Kind::Liveness, "p"));
    apply(&mut tree, SessionId::NONE, Op::Delete { path: policy, version: None });
    assert_eq!(children(&tree, LIST).len(), 1);
    assert!(!can_take_over(&tree, &instance));
}

#[test]
fn a_restored_session_keeps_its_path_in_strict_mode() {
    for mode in ClusterMode::ALL {
        let mut tree = new_cluster(mode);
        let (instance, session) = register(&mut tree, LIST, 1).remove(0);
        let tree = via_snapshot(&tree.restored(1 << 50, || [9; 16]));

        assert_eq!(tree.mode(), mode);
        assert_eq!(can_take_over(&tree, &instance), !mode.is_strict());
        // If the client cannot replace its registration, its old session has to be closed.
        assert_eq!(tree.without_providers(session).is_none(), mode.is_strict());
    }
}

#[test]
fn a_switch_to_strict_mode_does_what_its_preview_says() {
    let mut tree = new_cluster(ClusterMode::Protective);
    let instances = register(&mut tree, LIST, 11);
    let (dead, _) = &instances[0];
    report_dead(&mut tree, dead);
    assert_eq!(time_out(&mut tree, &instances[1..]), 8);

    let impact = tree.mode_impact(ClusterMode::Strict, true);
    assert_eq!(impact.expiring.len(), 8);
    assert_eq!(impact.revived, [path(dead)]);
    assert_eq!(impact.protection, [path(LIST)]);
    assert_eq!(impact.liveness, [path(LIST)]);
    assert_eq!(impact.curator_view, [path(SERVICE)]);

    let before = tree.clone();
    set_mode(&mut tree, ClusterMode::Strict);
    assert_eq!(tree.health(&path(dead), tree.get(dead).unwrap().czxid).0, Health::Healthy);
    assert!(!can_take_over(&tree, dead));
    assert_eq!(children(&tree, SERVICE), ["providers"]);
    assert_eq!(tree.get(SERVICE).unwrap().pzxid(), tree.zxid());

    let events = tree.curator_view_events(&before, true);
    assert_eq!(events.len(), 9);
    assert!(events.iter().all(|event| event.kind == EventKind::Deleted));
    assert!(events.iter().all(|event| event.path.parent_str() == Some(SERVICE)));

    assert_eq!(time_out(&mut tree, &instances[3..]), 0);
    assert_eq!(children(&tree, LIST), ["10.0.0.1:1"]);
}

#[test]
fn policies_survive_a_change_of_mode_and_are_left_out_of_the_preview() {
    let mut tree = new_cluster(ClusterMode::Protective);
    register(&mut tree, LIST, 1);
    for kind in [Kind::Removal, Kind::Liveness, Kind::Curator, Kind::Folders] {
        set_policy(&mut tree, kind, "/services/**", "enforce");
    }
    assert_eq!(tree.mode_impact(ClusterMode::Strict, true), Default::default());

    set_mode(&mut tree, ClusterMode::Strict);
    assert_eq!(tree.policies().iter().count(), 4);
    assert_eq!(children(&tree, SERVICE), ["10.0.0.1:1"]);

    set_mode(&mut tree, ClusterMode::Protective);
    assert!(tree.policies().get(Kind::Removal, "default-etcd").is_some());
}

#[test]
fn a_new_strict_cluster_hides_only_the_directories_that_roost_has_created() {
    for (first_level, is_generated, has_view) in
        [(9, true, true), (9, false, false), (8, true, false)]
    {
        let mut tree = Tree::new();
        let level = Requirement::for_level(first_level).unwrap();
        apply(&mut tree, SessionId::NONE, Op::Initialize { level, mode: ClusterMode::Strict });
        let to = Requirement::for_level(9).unwrap();
        apply(&mut tree, SessionId::NONE, Op::RaiseLevel { to, term: 1 });

        put(&mut tree, SessionId::NONE, "/services/web/c", r#"{"id":"c","address":"h","port":1}"#);
        if is_generated {
            apply(&mut tree, SessionId::NONE, create(LIST, "", CreateMode::Folder));
        }
        register(&mut tree, LIST, 1);

        let mut tree = via_snapshot(&tree);
        let expected = if has_view { ["10.0.0.1:1", "c"] } else { ["c", "providers"] };
        assert_eq!(children(&tree, SERVICE), expected);
        assert_eq!(tree.needs_curator_view(SERVICE, true), !has_view);

        set_policy(&mut tree, Kind::Curator, "/**", "enforce");
        assert_eq!(children(&tree, SERVICE), ["10.0.0.1:1", "c"]);
        assert!(!tree.needs_curator_view(SERVICE, true));
    }
}

#[test]
fn a_folders_policy_selects_what_strict_mode_removes() {
    let mut tree = new_cluster(ClusterMode::Strict);
    for op in tree.create_missing_list_ops([&path(LIST)]) {
        apply(&mut tree, SessionId::NONE, op);
    }
    assert!(!tree.removes_when_abandoned(&path(SERVICE)));
    assert_eq!(tree.mode_impact(ClusterMode::Protective, true).folders, [path(SERVICE)]);

    // Any other policy that names a service keeps its folder.
    set_policy(&mut tree, Kind::Folders, SERVICE, "enforce");
    assert!(tree.removes_when_abandoned(&path(SERVICE)));
    assert_eq!(tree.empty_folders().len(), 1);
}

#[test]
fn only_new_clusters_list_the_textbook_layout() {
    for (mut tree, is_listed) in
        [(new_cluster(ClusterMode::Protective), true), (upgraded_cluster(6), false)]
    {
        register(&mut tree, TEXTBOOK_LIST, 2);
        register(&mut tree, &format!("/ns/red{TEXTBOOK_LIST}"), 1);
        put(&mut tree, SessionId::NONE, "/service/patroni/members/a", "");

        let names: Vec<_> =
            tree.services().all_after(None).map(|(namespace, name, _)| (namespace, name)).collect();
        let expected = if is_listed { vec![("", "web"), ("red", "web")] } else { Vec::new() };
        assert_eq!(names, expected);
        assert_eq!(via_snapshot(&tree).services(), tree.services());

        let layout = tree.layouts().list_at(TEXTBOOK_LIST).map(|list| list.layout.name());
        assert_eq!(layout, is_listed.then_some(TEXTBOOK_LAYOUT));
        assert!(!tree.layouts().contains_path("/service/patroni/members/a"));
    }
}

#[test]
fn the_textbook_layout_changes_neither_expiry_nor_what_zookeeper_clients_see() {
    for mode in ClusterMode::ALL {
        let mut tree = new_cluster(mode);
        set_policy(&mut tree, Kind::Removal, "/**", "enforce");
        let instances = register(&mut tree, TEXTBOOK_LIST, 10);
        let (first, _) = &instances[0];

        report_dead(&mut tree, first);
        assert_eq!(children(&tree, TEXTBOOK_LIST).len(), 10);
        assert!(!can_take_over(&tree.clone().restored(1 << 50, || [9; 16]), first));

        // Not even a protected instance in the same session delays the expiry.
        for (port, (_, session)) in (1..).zip(&instances) {
            put(&mut tree, *session, &format!("{LIST}/{port}"), &registration(port));
        }
        assert_eq!(time_out(&mut tree, &instances), 0);
    }
}

#[test]
fn a_removal_policy_that_names_the_textbook_layout_protects_it() {
    let mut tree = new_cluster(ClusterMode::Strict);
    let instances = register(&mut tree, TEXTBOOK_LIST, 10);
    set_policy(&mut tree, Kind::Removal, "/service/*/provider", "enforce");
    assert_eq!(time_out(&mut tree, &instances), 8);
}
