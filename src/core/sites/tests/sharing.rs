//! Tests of what a policy shares, who can read it in the other site, and what operators are told.

use super::*;
use crate::identity::guest;
use crate::policy::{Reach, may_subscribe};

const API: &str = "/dubbo/Api/providers";
const PROVIDER: &str = "/dubbo/Api/providers/dubbo%3A%2F%2F10.0.0.1%3A20880%2FApi";

/// Returns the identities of the user `dubbo`, whose password has `hash`.
fn dubbo_login(hash: &str) -> Vec<AclId> {
    vec![AclId::new("digest", &format!("dubbo:{hash}")), AclId::new("sasl", "dubbo")]
}

impl TestSite {
    /// Restricts a folder, and what is created in it later, to `identities`.
    fn restrict(&mut self, folder: &str, identities: &[AclId]) {
        if self.tree.get(folder).is_none() {
            self.create(folder, "", CreateMode::Persistent);
        }

        let acl = identities.iter().map(|id| Acl { perms: Perms::ALL, id: id.clone() }).collect();
        self.apply(Op::SetAcl { path: path(folder), acl, aversion: None });
    }

    fn write(&mut self, at: &str, data: &str) {
        self.apply(Op::Multi(self.tree.put_ops(&path(at), Data::new(data.as_bytes()))));
    }

    fn text(&self, at: &str) -> Option<&str> {
        std::str::from_utf8(self.tree.get(at)?.bytes()?).ok()
    }

    fn start_dubbo_application(&mut self, name: &str) {
        let instance = json!({"name": name, "id": "s", "address": "10.0.0.1", "port": 1,
            "payload": {"metadata": {"dubbo.metadata.revision": "1f"}}});
        self.create(&format!("/services/{name}/s"), &instance.to_string(), CreateMode::Ephemeral);
    }

    #[track_caller]
    fn assert_only_omission(&self, expected: &str) {
        let found = omissions(&self.tree, &[]);
        assert!(matches!(&found[..], [one] if one.message.contains(expected)), "{found:?}");
    }
}

/// Returns two sites, of which east exports a Dubbo provider that has a password.
fn with_protected_provider() -> (TestSite, TestSite) {
    let (mut east, west) = east_and_west();
    east.set_policy("export", "all", json!({"pattern": "/**", "protected": true}));
    east.restrict("/dubbo", &dubbo_login("east"));
    east.create(PROVIDER, "", CreateMode::Ephemeral);
    (east, west)
}

#[test]
fn subscription_rules_cover_the_copies_of_a_service() {
    let (_, mut west) = east_and_west();
    let allow = json!([{"what": "subscribe", "who": ["10.7.0.0/16"]}]);
    west.set_policy("admission", "pay", json!({"pattern": "/services/pay/**", "allow": allow}));
    west.set_policy("admission", "dev", json!({"pattern": "/ns/dev/dubbo/**", "allow": allow}));

    for tree in [&west.tree, &via_snapshot(&west.tree)] {
        for (at, reach, is_open) in [
            ("/ns/@east/services/pay/providers", Reach::Entries, false),
            ("/ns/dev@east/dubbo/Api/providers", Reach::Children, false),
            ("/ns/@east", Reach::Subtree, false),
            ("/ns/@east/services/web/providers", Reach::Entries, true),
            ("/ns/@not-a-site/services/pay/providers", Reach::Entries, true),
        ] {
            let admits = |ip| may_subscribe(tree.policies(), at, reach, &[AclId::new("ip", ip)]);
            assert_eq!((admits("10.7.0.1"), admits("10.8.0.1")), (true, is_open), "{at}");
        }
    }
}

#[test]
fn failover_instances_leave_the_quota_to_local_ones() {
    let (east, mut west) = east_and_west();
    west.write(&format!("/zookeeper/quota{WEB}/zookeeper_limits"), "countHardLimit=2");
    west.pull(&east);

    west.register("b", "10.1.0.1");
    assert_eq!(west.children(WEB), ["a@east", "b"]);
    assert_eq!(via_snapshot(&west.tree).quota(&path(WEB)), west.tree.quota(&path(WEB)));

    let replace = west.tree.create_op(&path(&format!("{WEB}/a@east")), None, CreateMode::Ephemeral);
    assert_eq!(west.try_apply(Vec::new(), replace), Err(Code::QuotaExceeded));
}

#[test]
fn a_pattern_can_name_the_service() {
    for pattern in ["/services/web", "/services/*", "service:web", "service:*"] {
        let (mut east, mut west) = east_and_west();
        east.set_policy("export", "home", json!({"pattern": pattern, "mode": "off"}));
        assert_eq!(east.export((0, None)).upsert, []);

        east.delete("/roost/policies/export/home");
        east.set_policy("export", "all", json!({"pattern": pattern}));
        west.pull(&east);
        assert_eq!(west.children(WEB), ["a@east"]);
        assert_eq!(omissions(&east.tree, &[]), []);
    }
}

#[test]
fn mistakes_in_policies_are_explained() {
    for (kind, policy, expected) in [
        ("export", json!({"pattern": "/services"}), "write /services/**"),
        ("export", json!({"pattern": "/services/*/providers/*"}), "write /services/*/providers"),
        ("export", json!({"pattern": "/services/wbe/**"}), "matches no registered service"),
        ("export", json!({"pattern": "/**", "to": ["wset"]}), "wset is not a linked site"),
        ("failover", json!({"pattern": "/**", "sites": ["east", "wset"]}), "linked sites: west"),
    ] {
        let (mut east, _) = east_and_west();
        east.set_policy(kind, "all", policy);
        east.assert_only_omission(expected);
    }
}

#[test]
fn a_protected_provider_keeps_its_readers() {
    let (mut east, mut west) = with_protected_provider();
    east.start_dubbo_application("shop");
    east.write("/dubbo/mapping/Api", "shop");
    east.write("/dubbo/metadata/shop/1f", r#"{"services":{}}"#);
    west.pull(&east);

    for original in [API, PROVIDER, "/dubbo/mapping/Api", "/dubbo/metadata/shop/1f"] {
        for at in [original, &format!("/ns/@east{original}")] {
            assert!(west.tree.readable(at, &dubbo_login("west")).is_ok(), "{at}");
            assert_eq!(west.tree.readable(at, &[]).err(), Some(Code::NoAuth), "{at}");
        }
    }
    assert_eq!(west.tree.readable(PROVIDER, &[guest()]).err(), Some(Code::NoAuth));
    assert_eq!(via_snapshot(&west.tree).digest(), west.tree.digest());

    let local = west.tree.create_op(&path(&format!("{API}/local")), None, CreateMode::Ephemeral);
    west.try_apply(dubbo_login("west"), local).unwrap();
    east.delete(PROVIDER);
    west.pull(&east);
    assert_eq!(west.children(API), ["local"]);
}

#[test]
fn a_protected_provider_needs_the_policy_and_an_importer_that_protects_it() {
    let (mut east, _) = with_protected_provider();
    let for_old_site = Exporter::new(&east.tree, "west");
    let events = east.events.iter().map(|(_, event)| event).filter(|it| it.path == path(PROVIDER));
    for page in [for_old_site.page(None), for_old_site.changes(events).unwrap()] {
        assert!(!format!("{page:?}").contains("dubbo"), "{page:?}");
    }
    east.update_link(|link| link.importer.is_outdated = true);
    east.assert_only_omission("needs roost 0.7.0");

    east.set_policy("export", "all", json!({"pattern": "/**"}));
    assert_eq!(east.export((0, None)).upsert.len(), 1);
    east.assert_only_omission(r#"add "protected":true"#);
}

#[test]
fn a_protected_provider_stays_out_of_a_list_with_other_readers() {
    let (east, mut west) = with_protected_provider();
    west.restrict(API, &dubbo_login("west"));
    west.pull(&east);
    assert_eq!(west.children(API).len(), 1);

    for others in [Vec::new(), vec![AclId::new("digest", "dubbo:guessed")]] {
        west.restrict(API, &others);
        west.plan();

        // A plan can be older than the access control list.
        let readers = east.tree.local_readers(&path(PROVIDER)).unwrap();
        let late = ImportChange::PutProtected { path: path(PROVIDER), data: None, readers };
        west.import("east", vec![late]);

        assert!(west.children(API).is_empty());
        west.assert_only_omission("more clients may read it here");
    }
}

#[test]
fn copies_follow_a_change_of_readers() {
    let (mut east, mut west) = with_protected_provider();

    for readers in [Vec::new(), dubbo_login("east"), Vec::new()] {
        east.restrict(WEB, &readers);
        west.importer = Importer::new("east");
        west.pull(&east);

        for at in [format!("/ns/@east{WEB}"), format!("/ns/@east{WEB}/a"), format!("{WEB}/a@east")]
        {
            assert_eq!(west.tree.readable(&at, &[]).is_ok(), readers.is_empty(), "{at}");
        }
    }
}

#[test]
fn a_mapping_gains_the_application_that_an_interface_has_moved_to() {
    let (mut east, mut west) = east_and_west();
    west.write("/dubbo/mapping/Api", "local");

    for (application, expected) in [("old", "local,old"), ("new", "local,old,new")] {
        east.start_dubbo_application(application);
        west.pull(&east);
        east.write("/dubbo/mapping/Api", application);
        west.pull(&east);
        assert_eq!(west.text("/dubbo/mapping/Api"), Some(expected));
    }

    east.set_policy("export", "all", json!({"pattern": "/dubbo/**"}));
    east.assert_only_omission("/services/new is not exported to west");
}

#[test]
fn dubbo_metadata_is_the_only_nacos_configuration_that_travels() {
    let (mut east, mut west) = east_and_west();
    west.pull(&east);

    let revision = r#"{"app":"shop","revision":"1f","services":{}}"#;
    east.write("/nacos/mapping/Api", "shop");
    east.write("/nacos/1f/shop", revision);
    east.write("/nacos/mapping/secret", "web");
    east.write("/nacos/db/shop", r#"{"services":"secret"}"#);
    let mut pages = west.pull(&east);

    let instance = r#"{"host":"h","port":1,"metadata":{"dubbo.metadata.revision":"1f"}}"#;
    east.create("/services/shop/providers/h#1#DEFAULT#G", instance, CreateMode::Ephemeral);
    pages.extend(west.pull(&east));
    assert_eq!(west.text("/nacos/mapping/Api"), Some("shop"));
    assert_eq!(west.text("/nacos/1f/shop"), Some(revision));

    pages.push(east.export((0, None)));
    assert_eq!(pages[2].upsert.len(), 4);
    let text = format!("{pages:?}");
    assert!(!text.contains("secret") && !text.contains("/db/"), "{text}");
}

#[test]
fn an_evacuation_keeps_a_dubbo_application_whose_interface_no_other_site_has() {
    let start = |site: &mut TestSite, host: &str, revision: &str| {
        let metadata = json!({"dubbo.metadata.revision": revision});
        let data = json!({"host": host, "port": 80, "metadata": metadata}).to_string();
        site.create(&format!("{WEB}/{host}#80#DEFAULT#G"), &data, CreateMode::Ephemeral);
    };
    let publish = |site: &mut TestSite, revision: &str, interface: &str| {
        let data = json!({"app": "web", "revision": revision, "services": {interface: {}}});
        site.write(&format!("/nacos/{revision}/web"), &data.to_string());
    };

    let (mut east, mut west) = (TestSite::new("east", "west"), TestSite::new("west", "east"));
    publish(&mut east, "1f", "Pay");
    start(&mut east, "10.0.0.1", "1f");
    publish(&mut west, "2e", "Mail");
    start(&mut west, "10.1.0.1", "2e");

    east.evacuate();
    east.pull(&west);
    assert!(!east.is_out_of_service("10.0.0.1#80#DEFAULT#G"));
    let staying = east.planner.staying("east");
    assert!(staying[0].reason.ends_with("with interface Pay"), "{staying:?}");

    // An instance of the same revision replaces it, even if that revision is not exported.
    start(&mut west, "10.1.0.2", "1f");
    east.pull(&west);
    assert!(east.is_out_of_service("10.0.0.1#80#DEFAULT#G"));
}

#[test]
fn a_layout_that_the_importer_lacks_is_reported_until_it_is_set() {
    let (mut east, mut west) = east_and_west();
    let layout = json!({"pattern": "/apps/{service}/{id}", "read": "address_data"});
    east.set_policy("layout", "apps", layout.clone());
    east.create("/apps/db/a", "10.0.0.1:80", CreateMode::Ephemeral);

    west.importer.adapt_to(&west.tree);
    west.pull(&east);
    east.apply(Op::Multi(west.importer.report().store_ops(&east.tree, "west")));
    east.assert_only_omission("Set the same layout policy there");

    west.set_policy("layout", "apps", layout);
    west.importer.adapt_to(&west.tree);
    west.pull(&east);
    assert_eq!(west.children("/apps/db"), ["a"]);
    assert_eq!(west.importer.report(), ImporterReport::default());
}

#[test]
fn a_mirrored_instance_does_not_belong_to_the_mirror_of_another_site() {
    let (mut east, mut west) = east_and_west();
    let mirrored =
        |mark: &str| json!({"host": "10.0.0.9", "port": 80, "metadata": {"roost-mirror": mark}});
    east.create(&format!("{WEB}/m"), &mirrored("eureka-1f").to_string(), CreateMode::Ephemeral);
    west.pull(&east);

    let imported = west.text(&format!("{WEB}/m@east")).unwrap();
    assert_eq!(serde_json::from_str::<Value>(imported).unwrap(), mirrored("remote-eureka-1f"));
}
