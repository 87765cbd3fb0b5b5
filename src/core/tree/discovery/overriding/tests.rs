//! The bytes in these tests are replicated. If an update of serde_json changes them, nodes that are
//! built before and after the update diverge, so the expectations must not be adjusted.

use super::*;
use crate::overrides::{plan, preview};
use crate::policy::policy_path;
use crate::system::LINK_SECRETS;
use crate::tree::testing::{apply, open_test_session, path, put};
use crate::types::{ImportChange, Op};

const INSTANCE: &str = "/services/web/providers/a";
const OWN: &str = r#"{"port": 80, "host": "10.0.0.7", "id": 123456789012345678901234, "load": 1.50, "metadata": {"zone": "\u0061"}}"#;
const TERMS: &str = r#""weight":5,"labels":{"zone":"é/\n\u0001"}"#;

/// Returns a tree at feature `level` with an instance that has registered `own`, and its session.
fn with_instance(level: u32, own: &str) -> (Tree, SessionId) {
    let mut tree = Tree { level, ..Tree::new() };
    tree.update_for_level();
    let session = open_test_session(&mut tree);
    put(&mut tree, session, INSTANCE, own);
    (tree, session)
}

fn set_override(tree: &mut Tree, name: &str, terms: &str) {
    let json = format!(r#"{{"set_by":"a","reason":"b","pattern":"/services/web/**",{terms}}}"#);
    put(tree, SessionId::NONE, &policy_path(Kind::Overrides, name), &json);
    settle(tree);
}

fn remove_override(tree: &mut Tree, name: &str) {
    let path = path(&policy_path(Kind::Overrides, name));
    apply(tree, SessionId::NONE, Op::Delete { path, version: None });
    settle(tree);
}

/// Applies the leader's plan, and checks that the planner and the tree agree on the result.
fn settle(tree: &mut Tree) {
    for op in plan(tree) {
        apply(tree, SessionId::NONE, op);
    }
    assert_eq!(preview(tree), []);
    assert!(!tree.has_outdated_overrides(&path(INSTANCE)));
}

fn write(tree: &mut Tree, session: SessionId, data: &str) {
    let data = Some(Data::new(data.as_bytes()));
    apply(tree, session, Op::SetData { path: path(INSTANCE), data, version: None });
}

fn stored<'a>(tree: &'a Tree, at: &str) -> &'a str {
    std::str::from_utf8(tree.get(at).unwrap().bytes().unwrap()).unwrap()
}

fn stored_record(tree: &Tree) -> &str {
    stored(tree, Effect::record_path(&path(INSTANCE)).unwrap().as_str())
}

#[test]
fn older_levels_print_an_overridden_registration_again() {
    for level in [4, 5] {
        let (mut tree, _) = with_instance(level, OWN);
        set_override(&mut tree, "o", TERMS);
        assert_eq!(
            stored(&tree, INSTANCE),
            r#"{"host":"10.0.0.7","id":1.2345678901234567e+23,"load":1.5,"metadata":{"zone":"é/\n\u0001"},"port":80,"weight":5}"#
        );
        assert_eq!(
            stored_record(&tree),
            r#"{"shown":{"/metadata/zone":"é/\n\u0001","/weight":5},"before":{"/metadata/zone":"a","/weight":null},"by":{"/metadata/zone":"o","/weight":"o"}}"#
        );

        remove_override(&mut tree, "o");
        assert_eq!(
            stored(&tree, INSTANCE),
            r#"{"host":"10.0.0.7","id":1.2345678901234569e+23,"load":1.5,"metadata":{"zone":"a"},"port":80}"#
        );
    }
}

#[test]
fn an_override_changes_only_the_text_of_its_own_fields() {
    let overridden = r#"{"port": 80, "host": "10.0.0.7", "id": 123456789012345678901234, "load": 1.50, "metadata": {"zone": "é/\n\u0001"},"weight":5}"#;
    let record = r#"{"shown":{"/metadata/zone":"é/\n\u0001","/weight":5},"before":{"/metadata/zone":"\u0061","/weight":null},"by":{"/metadata/zone":"o","/weight":"o"}}"#;

    let (mut tree, owner) = with_instance(6, OWN);
    set_override(&mut tree, "o", TERMS);
    assert_eq!((stored(&tree, INSTANCE), stored_record(&tree)), (overridden, record));

    // The owner registers again, and another client writes back what it has read.
    for (writer, data) in [(owner, OWN), (SessionId::NONE, overridden)] {
        write(&mut tree, writer, data);
        assert_eq!((stored(&tree, INSTANCE), stored_record(&tree)), (overridden, record));
    }
    assert_eq!(tree.restorable_data(&path(INSTANCE)), Some(Data::new(OWN.as_bytes())));

    remove_override(&mut tree, "o");
    assert_eq!(stored(&tree, INSTANCE), OWN);
}

#[test]
fn raising_the_level_does_not_rewrite_overridden_registrations() {
    let (mut tree, _) = with_instance(5, OWN);
    set_override(&mut tree, "o", TERMS);

    let tree = tree.with_all_features();
    assert_eq!(preview(&tree), []);
    assert!(!tree.has_outdated_overrides(&path(INSTANCE)));
}

#[test]
fn a_selector_matches_the_registered_label_even_if_it_is_overridden() {
    for level in [5, 6] {
        let (mut tree, _) = with_instance(level, OWN);
        set_override(&mut tree, "move", r#""labels":{"zone":"b"}"#);
        set_override(&mut tree, "zone-a", r#""selector":{"zone":"a"},"weight":1"#);
        set_override(&mut tree, "zone-b", r#""selector":{"zone":"b"},"weight":2"#);
        assert_eq!(tree.patched(&path(INSTANCE)).by["/weight"], "zone-a");
    }
}

#[test]
fn an_overridden_import_follows_every_change_of_its_original() {
    let (mut tree, _) = with_instance(6, OWN);
    set_override(&mut tree, "o", TERMS);
    put(&mut tree, SessionId::NONE, &format!("{LINK_SECRETS}/east"), "");
    let imported = path("/services/web/providers/b@east");

    // The first two IDs round to the same number, and the last weight equals that of the override.
    for original in [
        r#"{"host":"10.1.0.7","port":80,"weight":1,"id":123456789012345678901234}"#,
        r#"{"host":"10.1.0.7","port":80,"weight":1,"id":123456789012345678901235}"#,
        r#"{"host":"10.1.0.7","port":80,"weight":5,"id":123456789012345678901235}"#,
    ] {
        let data = original.as_bytes();
        assert!(!tree.has_imported("east", &imported, Some(data)), "{original}");

        let change = ImportChange::Put { path: imported.clone(), data: Some(Data::new(data)) };
        apply(
            &mut tree,
            SessionId::NONE,
            Op::Import { site: "east".to_owned(), changes: vec![change], term: 1 },
        );
        assert!(tree.has_imported("east", &imported, Some(data)), "{original}");
        assert_eq!(tree.patched(&imported).shown["/weight"], 5);
    }
}

#[test]
fn numeric_labels_keep_the_spelling_that_selectors_match() {
    let data = br#"{"name":"app","id":"i","address":"10.0.0.5","port":8e1,"payload":{"metadata":
        {"a":1.50,"b":1e2,"c":123456789012345678901234,"d":0.0000001}}}"#;
    let claim =
        Tree::new().with_all_features().layouts().read_claim("/services/app/i", Some(&data[..]));

    assert_eq!(claim.addresses, [("10.0.0.5".to_owned(), Some(80))]);
    let labels: Vec<String> = claim.labels.into_values().collect();
    assert_eq!(labels, ["1.5", "100.0", "1.2345678901234567e+23", "1e-7"]);
}
