use crate::access::Right;
use crate::policy::{Kind, Pattern, Reach, WriteRequest, write_denial};
use crate::tree::Tree;
use crate::tree::testing::{put, via_snapshot};
use crate::types::{
    AclId, Code, Data, KeyRange, KeyRequest, KeyTxn, Op, Outcome, SessionId, Txn, TxnTime,
};

const ENDPOINT: &str = r#"{"Op":0,"Addr":"10.0.0.1:80"}"#;

fn user(name: &str) -> Vec<AclId> {
    vec![AclId::new("sasl", name)]
}

fn store(tree: &mut Tree, path: &str, data: &str) {
    put(tree, SessionId::NONE, path, data);
}

fn set_policy(tree: &mut Tree, name: &str, pattern: &str, terms: &str) {
    let data = format!(r#"{{"set_by":"a","reason":"b","pattern":"{pattern}",{terms}}}"#);
    store(tree, &format!("/roost/policies/{name}"), &data);
}

/// Returns a tree in which `ann`, a member of the group `web`, may write to `pattern`.
fn secured(pattern: &str) -> Tree {
    let mut tree = Tree::new().with_all_features();
    store(&mut tree, "/roost/access/users/ann", r#"{"groups":["web"]}"#);
    store(&mut tree, "/roost/access/users/bob", "{}");
    store(&mut tree, "/roost/access/logins", r#"{"required":true}"#);

    let grant = format!(r#"{{"may":"write","pattern":"{pattern}","to":["group:web"]}}"#);
    store(&mut tree, "/roost/access/grants/web", &grant);
    tree
}

#[test]
fn a_name_covers_its_service_in_layouts_that_are_added_later() {
    let mut tree = secured("service:web");
    set_policy(&mut tree, "layout/our", "/our/{service}/nodes/{id}", r#""read":"address_name""#);

    for tree in [via_snapshot(&tree), tree] {
        let may = |path: &str| tree.may(&user("ann"), path, Right::Register);
        for entry in [
            "/services/web/providers/a",
            "/services/web/a",
            "/dubbo/web/providers/a",
            "/motan/g/web/server/a",
            "/microservices/web/a",
            "/serverset/web/member_1",
            "/our/web/nodes/a",
        ] {
            assert!(may(entry), "{entry}");
            assert!(!may(&entry.replace("web", "webs")), "{entry}");
            assert!(!may(&format!("/ns/prod{entry}")), "{entry}");

            for (end, _) in entry.match_indices('/').skip(1) {
                let parent = &entry[..end];
                assert!(tree.access().may_traverse(&user("ann"), parent, Right::Read), "{parent}");
            }
        }

        for path in ["/", "/services", "/our/web/leader", "/serverset/web/x/member_1"] {
            assert!(!may(path), "{path}");
        }
        assert!(!tree.access().may_traverse(&user("ann"), "/our/pay", Right::Register));
        assert!(!tree.access().may_below(&user("ann"), "/serverset/web", Right::Read));
        assert_ne!(tree.visibility(&user("ann"), ""), tree.visibility(&user("bob"), ""));
    }
}

#[test]
fn a_wildcard_stays_in_its_namespace_and_is_no_right_on_the_cluster() {
    for (pattern, in_default, in_prod) in
        [("service:*", true, false), ("service/prod:*", false, true), ("service/*:*", true, true)]
    {
        let tree = secured(pattern);
        let may = |path: &str| tree.may(&user("ann"), path, Right::Read);
        assert_eq!(may("/services/a/providers"), in_default, "{pattern}");
        assert_eq!(may("/ns/prod/services/a/providers"), in_prod, "{pattern}");
        assert!(!may("/") && !may("/config") && !may("/etcd/a/*"), "{pattern}");
    }

    for text in ["service:", "service:we*", "service:web/**", "service/:web", "service/a/b:web"] {
        assert!(text.parse::<Pattern>().is_err(), "{text}");
    }
}

/// The client's node may have admitted these writes before the other key existed.
#[test]
fn the_tree_lets_a_name_write_only_the_keys_that_are_registrations() {
    let mut tree = secured("service:web");
    store(&mut tree, "/etcd/web/=password", "secret");

    let mut write = |key: &str, value: Option<&str>| {
        let key = Data::new(key.as_bytes());
        let request = match value.map(|value| Data::new(value.as_bytes())) {
            None => {
                let range = KeyRange { key, end: Data::new(&[]) };
                KeyRequest::Delete { range, wants_former: false }
            }
            value => {
                KeyRequest::Put { key, value, lease: Some(SessionId::NONE), wants_former: false }
            }
        };

        let txn = Txn::new(SessionId::NONE, user("ann"), Op::Keys(KeyTxn::from_request(request)));
        let Outcome::Applied(applied) = tree.apply(TxnTime::default(), &txn) else { panic!() };
        applied.result.map(drop).map_err(|failure| failure.code)
    };
    assert_eq!(write("web/password", Some(ENDPOINT)), Err(Code::NoAuth));
    assert_eq!(write("web/password", None), Err(Code::NoAuth));
    assert_eq!(write("web/a", Some(ENDPOINT)), Ok(()));
    assert_eq!(write("web/a", Some("a setting")), Err(Code::NoAuth));

    let may_read = |path: &str| tree.may(&user("ann"), path, Right::Read);
    assert!(may_read("/etcd/web/=a"));
    assert!(!may_read("/etcd/web/=password") && !may_read("/etcd/web"));
}

#[test]
fn owning_a_service_restricts_only_its_instances() {
    let mut tree = secured("/**");
    set_policy(&mut tree, "admission/web", "service:web", r#""allow":[{"who":["group:web"]}]"#);
    let tree = via_snapshot(&tree);

    for (path, data, is_ephemeral, is_restricted) in [
        ("/services/web/providers/a", "{}", true, true),
        ("/services/WEB/providers/a", "{}", true, true),
        ("/etcd/service/web/=1", "10.0.0.1:80", true, true),
        ("/etcd/web/=a", ENDPOINT, false, true),
        ("/dubbo/mapping/web", "another-application", false, true),
        ("/etcd/service/web/=leader", "node-1", true, false),
        ("/services/web/consumers/a", "{}", true, false),
        ("/services/web/providers", "", false, false),
        ("/services/web/config", "blue", false, false),
    ] {
        let is_denied = |name: &str| {
            let data = Some(data.as_bytes());
            let request = WriteRequest { path, data, is_ephemeral, authority: &user(name) };
            write_denial(tree.policies(), &request).is_some()
        };
        assert_eq!((is_denied("ann"), is_denied("bob")), (false, is_restricted), "{path}");
    }
}

#[test]
fn a_subscription_rule_covers_only_the_keys_that_reveal_instances() {
    let mut tree = secured("/**");
    let terms = r#""allow":[{"what":"subscribe","who":["group:web"]}]"#;
    set_policy(&mut tree, "admission/all", "service:*", terms);
    store(&mut tree, "/etcd/service/web/=a", ENDPOINT);
    store(&mut tree, "/etcd/service/web/=leader", "node-1");
    store(&mut tree, "/etcd/service/pg/=leader", "node-1");

    for (path, reach, is_restricted) in [
        ("/dubbo", Reach::Subtree, true),
        ("/etcd", Reach::Subtree, true),
        ("/etcd/service/web", Reach::Subtree, true),
        ("/etcd/service/web/=a", Reach::Znode, true),
        ("/etcd/service/web/=leader", Reach::Znode, false),
        ("/etcd/service/pg", Reach::Subtree, false),
        ("/config", Reach::Subtree, false),
    ] {
        let is_denied = |name: &str| tree.subscribe_denial(path, reach, &user(name)).is_some();
        assert_eq!((is_denied("ann"), is_denied("bob")), (false, is_restricted), "{path}");
    }
}

#[test]
fn a_subscription_rule_ignores_the_case_of_its_name_but_a_grant_does_not() {
    let mut tree = secured("service:WEB");
    let terms = r#""allow":[{"what":"subscribe","who":["group:web"]}]"#;
    set_policy(&mut tree, "admission/web", "service:WEB", terms);
    set_policy(&mut tree, "admission/set", "service:PROD/PAY", terms);
    store(&mut tree, "/etcd/service/wEb/=a", ENDPOINT);
    store(&mut tree, "/etcd/service/webs/=a", ENDPOINT);

    for (path, is_restricted) in [
        ("/services/web/providers", true),
        ("/dubbo/Web", true),
        ("/serverset/prod", true),
        ("/etcd/service", true),
        ("/etcd/service/webs", false),
        ("/dubbo/webs", false),
        ("/ns/web", false),
    ] {
        let denial = tree.subscribe_denial(path, Reach::Subtree, &user("bob"));
        assert_eq!(denial.is_some(), is_restricted, "{path}");
    }
    assert!(!tree.may(&user("ann"), "/services/web/providers", Right::Read));
}

/// Version 0.9.0 cannot parse these records, and so ignores them.
#[test]
fn names_and_groups_have_no_effect_before_their_feature_level() {
    let mut tree = Tree::new();
    tree.level = 8;
    tree.update_for_level();

    set_policy(&mut tree, "overrides/a", "service:web", r#""weight":1"#);
    set_policy(&mut tree, "admission/a", "/services/web", r#""deny":[{"who":["group:web"]}]"#);
    let grant = r#"{"may":"read","pattern":"service:web","to":["anyone"]}"#;
    store(&mut tree, "/roost/access/grants/a", grant);

    let loaded = |tree: &Tree| {
        let has = |kind| !tree.policies().has_none(kind);
        [has(Kind::Overrides), has(Kind::Admission), tree.access().grants().next().is_some()]
    };
    assert_eq!(loaded(&tree), [false; 3]);
    assert_eq!(loaded(&tree.with_all_features()), [true; 3]);
}
