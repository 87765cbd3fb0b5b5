use super::{Access, AccessZnode, Grantee, Pattern, Record, Right, classify_path, is_access_path};
use crate::types::{AclId, Zxid};

fn id(scheme: &str, id: &str) -> AclId {
    AclId::new(scheme, id)
}

fn record(data: &[u8], zxid: u64) -> Option<Record<'_>> {
    Some(Record { data, created: Zxid(zxid), changed: Zxid(zxid) })
}

fn access(records: &[(AccessZnode<'_>, &str)]) -> Access {
    let mut access = Access::default();
    for (kind, data) in records {
        access.apply(*kind, record(data.as_bytes(), 1));
    }
    access
}

const REQUIRED: (AccessZnode<'_>, &str) = (AccessZnode::Logins, r#"{"required":true}"#);

#[test]
fn path_determines_the_kind_of_record() {
    for (path, kind) in [
        ("/roost/access/users/ann", Some(AccessZnode::User("ann"))),
        ("/roost/access/tokens/0", Some(AccessZnode::Token("0"))),
        ("/roost/access/grants/a", Some(AccessZnode::Grant("a"))),
        ("/roost/access/logins", Some(AccessZnode::Logins)),
        ("/roost/access/users", None),
        ("/roost/access/users/a/b", None),
        ("/roost/access/other/a", None),
        ("/roost/accessible/users/a", None),
    ] {
        assert_eq!(classify_path(path), kind, "{path}");
    }

    assert!(
        is_access_path("/roost/access")
            && is_access_path("/roost/access/x")
            && !is_access_path("/roost/accessible")
    );
}

#[test]
fn everything_is_allowed_until_authentication_is_required() {
    let mut access = access(&[]);
    assert!(access.may(&[], "/a", Right::Administer));

    access.apply(REQUIRED.0, record(REQUIRED.1.as_bytes(), 2));
    assert!(
        !access.may(&[], "/a", Right::Read)
            && access.may(&[id("super", "")], "/a", Right::Administer)
    );

    // An unparsable setting must not open up the cluster.
    access.apply(AccessZnode::Logins, record(b"{", 3));
    assert!(access.are_logins_required());

    access.apply(AccessZnode::Logins, None);
    assert!(!access.are_logins_required());
}

#[test]
fn grant_applies_to_its_paths_its_grantees_and_lesser_rights() {
    let access = access(&[
        REQUIRED,
        (AccessZnode::User("ann"), r#"{"groups":["web"]}"#),
        (AccessZnode::User("bob"), "{}"),
        (
            AccessZnode::Grant("web"),
            r#"{"may":"register","pattern":"/services/web/**","to":["group:web"]}"#,
        ),
        (AccessZnode::Grant("all"), r#"{"may":"read","pattern":"/public","to":["anyone"]}"#),
        (AccessZnode::Grant("cert"), r#"{"may":"operate","pattern":"/**","to":["x509:CN=ops"]}"#),
    ]);

    let ann = [id("sasl", "ann")];
    let bob = [id("sasl", "bob")];
    let ops = [id("x509", "CN=ops")];
    for (who, path, right, expected) in [
        (&ann[..], "/services/web/providers/a", Right::Register, true),
        (&ann, "/services/web", Right::Read, true),
        (&ann, "/services/web", Right::Write, false),
        (&ann, "/services/db", Right::Read, false),
        (&bob, "/services/web", Right::Read, false),
        (&bob, "/public", Right::Read, true),
        (&[], "/public", Right::Read, true),
        (&[], "/public/a", Right::Read, false),
        (&ops, "/services/db", Right::Operate, true),
        (&ops, "/roost/access/users/ann", Right::Read, false),
        (&[id("digest", "ann:x")], "/services/web", Right::Read, false),
        (&[id("sasl", "eve")], "/services/web", Right::Read, false),
    ] {
        assert_eq!(access.may(who, path, right), expected, "{who:?} {right} {path}");
    }

    assert!(access.may_below(&ann, "/services/web", Right::Follow));
    assert!(!access.may_below(&ann, "/services", Right::Follow));
    assert!(!access.may_below(&[], "/public", Right::Read), "only the znode itself");
    assert!(access.may_traverse(&ann, "/services", Right::Register));
    assert!(!access.may_traverse(&bob, "/services", Right::Register));

    assert!(
        access.is_authenticated(&ann)
            && access.is_authenticated(&ops)
            && !access.is_authenticated(&[id("x509", "CN=eve")])
    );
    assert_eq!(access.find_grant(&ann, "/services/web", Right::Read), Some("web"));
    assert_eq!(
        access.find_grant_for(&Grantee::User("ann".to_owned()), "/services/web", Right::Read),
        Some("web")
    );
    assert_eq!(
        access.find_grant_for(&Grantee::User("bob".to_owned()), "/services/web", Right::Read),
        None
    );
}

#[test]
fn equivalent_read_permissions_yield_the_same_patterns() {
    let grant = |name, pattern: &str, to: &str| {
        let data = format!(r#"{{"may":"read","pattern":"{pattern}","to":["{to}"]}}"#);
        (AccessZnode::Grant(name), data)
    };
    let grants = [
        grant("all", "/s/**", "user:ann"),
        grant("own", "/s/ann/**", "user:ann"),
        grant("list", "/s", "user:ann"),
        grant("one", "/s/*/x", "user:ann"),
        grant("other", "/config/**", "user:ann"),
        grant("same", "/s/**", "user:bob"),
        grant("some", "/s/b/**", "user:eve"),
        grant("more", "/s/b/c", "user:eve"),
        grant("next", "/s/bc", "user:eve"),
    ];

    let users = ["ann", "bob", "eve"].map(|name| (AccessZnode::User(name), "{}"));
    let grants = grants.iter().map(|(kind, data)| (*kind, data.as_str()));
    let mut access = access(&users.into_iter().chain(grants).collect::<Vec<_>>());

    let readable = |access: &Access, name| {
        let wanted = |pattern: &Pattern| pattern.as_str().starts_with("/s");
        let authority = [id("sasl", name)];
        let found = access.readable_patterns(&authority, wanted);
        found.map(|found| found.into_iter().collect::<Vec<_>>().join(" "))
    };

    assert_eq!(readable(&access, "ann"), None);
    access.apply(REQUIRED.0, record(REQUIRED.1.as_bytes(), 2));
    for (name, patterns) in [("ann", "/s/**"), ("bob", "/s/**"), ("eve", "/s/b/** /s/bc")] {
        assert_eq!(readable(&access, name).as_deref(), Some(patterns), "{name}");
    }
}

#[test]
fn a_grant_on_all_services_absorbs_only_the_patterns_that_it_covers() {
    for (wide, own, is_covered) in [
        ("service:*", "service:web", true),
        ("service:*", "/services/web/**", true),
        ("service/*:*", "service/prod:web", true),
        ("service/*:*", "service:*", true),
        ("/**", "service:web", true),
        ("/ns/prod/**", "service/prod:web", true),
        ("service:*", "service/prod:web", false),
        ("service:*", "/config/web/**", false),
        ("/services/**", "service:web", false),
        ("/ns/prod/**", "service:web", false),
    ] {
        let [first, second] = [wide, own]
            .map(|pattern| format!(r#"{{"may":"read","pattern":"{pattern}","to":["anyone"]}}"#));
        let access = access(&[
            (AccessZnode::Grant("wide"), first.as_str()),
            (AccessZnode::Grant("own"), second.as_str()),
            REQUIRED,
        ]);

        let readable = access.readable_patterns(&[], |_| true).unwrap();
        assert!(readable.contains(wide), "{wide} and {own}");
        assert_eq!(readable.contains(own), !is_covered, "{wide} and {own}");
    }
}

#[test]
fn removing_all_records_leaves_an_empty_state() {
    let records = [
        (AccessZnode::User("ann"), "{}"),
        (AccessZnode::Token("0"), r#"{"user":"ann","hash":"x"}"#),
        (AccessZnode::Grant("a"), r#"{"may":"read","pattern":"/**","to":["anyone","user:ann"]}"#),
        REQUIRED,
    ];
    let mut access = access(&records);

    // Changing a grant revokes it from its former grantees.
    access.apply(
        AccessZnode::Grant("a"),
        record(br#"{"may":"read","pattern":"/a","to":["user:bob"]}"#, 2),
    );
    assert!(!access.may(&[], "/a", Right::Read));

    for (kind, _) in records {
        access.apply(kind, None);
    }
    assert_eq!(access, Access::default());
}

#[test]
fn invalid_former_passwords_do_not_invalidate_a_user() {
    for former in ["7", r#"["x"]"#, r#"[{"until_ms":"soon"}]"#] {
        let data = format!(r#"{{"groups":["web"],"former":{former}}}"#);
        let access = access(&[(AccessZnode::User("ann"), &data)]);
        let user = access.user("ann").unwrap();
        assert!(user.groups.contains("web") && user.former.is_empty(), "{data}");
    }
}

#[test]
fn invalid_grants_are_rejected_with_the_field_name() {
    for (data, field) in [
        (r#"{"pattern":"/**","to":["anyone"]}"#, "may"),
        (r#"{"may":"reed","pattern":"/**","to":["anyone"]}"#, "may"),
        (r#"{"may":"read","pattern":"x","to":["anyone"]}"#, "pattern"),
        (r#"{"may":"read","pattern":"/**","to":[]}"#, "to"),
        (r#"{"may":"read","pattern":"/**","to":["ann"]}"#, "to"),
        (r#"{"may":"read","pattern":"/**","to":["user:a b"]}"#, "to"),
    ] {
        assert_eq!(super::Grant::parse(data.as_bytes()).unwrap_err().field, field, "{data}");
    }

    let grant =
        super::Grant::parse(br#"{"may":"Read","pattern":"/**","to":[" user:ann "],"new":1}"#);
    assert_eq!(grant.unwrap().to, [Grantee::User("ann".to_owned())]);
}

#[test]
fn token_stays_invalid_when_its_users_name_is_reused() {
    let mut access = access(&[(AccessZnode::User("ann"), "{}")]);
    let token = br#"{"user":"ann","hash":"x"}"#;
    access.apply(AccessZnode::Token("0"), record(token, 2));
    assert!(access.token("0").is_some());

    access.apply(AccessZnode::User("ann"), None);
    assert!(access.token("0").is_none());

    access.apply(AccessZnode::User("ann"), record(b"{}", 3));
    assert!(access.token("0").is_none() && access.tokens().next().is_none());
}
