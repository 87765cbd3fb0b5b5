//! Tests of exports, imports and failover, on trees that are connected without any I/O.

mod failures;
mod model;
mod network;
mod rebuilt;
mod sharing;

use serde_json::{Value, json};

use super::import::COPY_LIST_RETENTION_MS;
use super::*;
use crate::api::{ExportPage, ExportedZnode, LinkState, SiteAddress};
use crate::identity::{address_identity, superuser};
use crate::limits::EXPORT_PAGE_ZNODES_MAX;
use crate::registry::Health;
use crate::tree::Tree;
use crate::tree::testing::{path, via_snapshot};
use crate::types::{
    Acl, AclId, Code, CreateMode, Data, Event, EventKind, ImportChange, KeyRequest, KeyTxn, Op,
    Outcome, Perms, Reply, SessionId, Txn, TxnTime,
};

const WEB: &str = "/services/web/providers";

/// One site that is linked with one other.
struct TestSite {
    name: &'static str,
    other: &'static str,
    tree: Tree,
    session: SessionId,
    /// All events so far, each with the zxid of its transaction.
    events: Vec<(u64, Event)>,
    importer: Importer,
    planner: FailoverPlanner,
    now_ms: u64,
}

impl TestSite {
    fn new(name: &'static str, other: &'static str) -> TestSite {
        TestSite::with_tree(name, other, Tree::new().with_all_features())
    }

    fn with_tree(name: &'static str, other: &'static str, tree: Tree) -> TestSite {
        let mut site = TestSite {
            name,
            other,
            tree,
            session: SessionId::NONE,
            events: Vec::new(),
            importer: Importer::new(other),
            planner: FailoverPlanner::default(),
            now_ms: 0,
        };

        let open = Op::OpenSession { timeout_ms: 1_000, password: [7; 16], owner: None };
        let Reply::Session { session, .. } = site.apply(open) else { panic!("no session") };
        site.session = session;

        site.apply(Op::Multi(own_name_ops(&site.tree, name)));
        let secrets = secrets_path(other).unwrap();
        site.apply(Op::Multi(put_record_ops(&site.tree, &secrets, &LinkSecrets::default())));
        site.update_link(|link| link.state = LinkState::Linked);
        site.set_policy("export", "all", json!({"pattern": "/**"}));
        site
    }

    fn try_apply(&mut self, authority: Vec<AclId>, op: Op) -> Result<Reply, Code> {
        let txn = Txn::new(self.session, authority, op);
        let Outcome::Applied(applied) = self.tree.apply(TxnTime::default(), &txn) else {
            panic!("the transaction was ignored")
        };

        let zxid = applied.zxid.0;
        self.events.extend(applied.events.into_iter().map(|event| (zxid, event)));
        applied.result.map_err(|failure| failure.code)
    }

    fn apply(&mut self, op: Op) -> Reply {
        self.try_apply(vec![superuser()], op).unwrap()
    }

    fn create(&mut self, at: &str, data: &str, mode: CreateMode) {
        let data = Some(Data::new(data.as_bytes()));
        self.apply(Op::Multi(self.tree.create_ops(&path(at), data, mode)));
    }

    fn delete(&mut self, at: &str) {
        self.apply(Op::Delete { path: path(at), version: None });
    }

    fn register(&mut self, id: &str, host: &str) {
        let data = json!({"host": host, "port": 80}).to_string();
        self.create(&format!("{WEB}/{id}"), &data, CreateMode::Ephemeral);
    }

    fn set_policy(&mut self, kind: &str, name: &str, mut fields: Value) {
        fields["set_by"] = json!("test");
        fields["reason"] = json!("test");
        let at = path(&format!("/roost/policies/{kind}/{name}"));
        self.apply(Op::Multi(self.tree.put_ops(&at, Data::new(fields.to_string().as_bytes()))));
    }

    fn update_link(&mut self, change: impl FnOnce(&mut SiteLink)) {
        let address = SiteAddress { name: self.other.to_owned(), ..SiteAddress::default() };
        let mut record = SiteLink { address, ..link(&self.tree, self.other).unwrap_or_default() };
        change(&mut record);
        self.apply(Op::Multi(put_record_ops(&self.tree, &link_path(self.other).unwrap(), &record)));
    }

    fn evacuate(&mut self) {
        let at = evacuation_path(self.name).unwrap();
        self.apply(Op::Multi(create_record_ops(&self.tree, &at, &Evacuation::default())));
    }

    /// Answers an export request, as the HTTP handler does.
    fn export(&self, (since, after): (u64, Option<&str>)) -> ExportPage {
        let exporter = Exporter::new(&self.tree, self.other).with_health(true).with_protected(true);
        let events = self.events.iter().filter(|(zxid, _)| *zxid > since).map(|(_, event)| event);
        let changes = if since > 0 { exporter.changes(events) } else { None };
        changes.unwrap_or_else(|| exporter.page(after.map(path).as_ref()))
    }

    fn import(&mut self, site: &str, changes: Vec<ImportChange>) {
        self.apply(Op::Import { site: site.to_owned(), changes, term: 1 });
    }

    /// Imports from `exporter` until the copies are current, and plans failover. Returns the
    /// responses.
    fn pull(&mut self, exporter: &TestSite) -> Vec<ExportPage> {
        let mut pages = Vec::new();
        while pages.is_empty() || !self.importer.is_current() {
            let page = exporter.export(self.importer.position());
            let changes = self.importer.receive(&self.tree, &page);
            self.import(self.other, changes);
            pages.push(page);
        }

        self.plan();
        pages
    }

    /// Applies the failover plan, and checks that nothing is left to do afterwards.
    fn plan(&mut self) {
        for SiteChange { site, change } in self.planner.plan(&self.tree, self.now_ms) {
            self.import(&site, vec![change]);
        }
        assert_eq!(self.planner.plan(&self.tree, self.now_ms), []);
    }

    fn children(&self, list: &str) -> Vec<&str> {
        let children = self.tree.get(list).into_iter().flat_map(|list| list.children());
        children.map(|child| child.name()).collect()
    }

    fn json(&self, at: &str) -> Value {
        serde_json::from_slice(self.tree.get(at).unwrap().bytes().unwrap()).unwrap()
    }

    fn is_out_of_service(&self, id: &str) -> bool {
        self.json(&format!("{WEB}/{id}"))["status"] == "out_of_service"
    }
}

/// Returns two linked sites. East has the instance `a` of the service `web`.
fn east_and_west() -> (TestSite, TestSite) {
    let mut east = TestSite::new("east", "west");
    east.register("a", "10.0.0.1");
    (east, TestSite::new("west", "east"))
}

#[test]
fn a_service_fails_over_only_while_it_has_too_few_local_instances() {
    let (east, mut west) = east_and_west();
    west.register("b", "10.1.0.1");
    west.pull(&east);
    assert_eq!(west.children("/ns/@east/services/web/providers"), ["a"]);
    assert_eq!(west.children(WEB), ["b"]);

    west.delete(&format!("{WEB}/b"));
    west.plan();
    assert_eq!(west.children(WEB), ["a@east"]);

    // The first instance to return does not get all of the traffic.
    west.register("b", "10.1.0.1");
    west.plan();
    west.now_ms += 29_999;
    west.plan();
    assert_eq!(west.children(WEB), ["a@east", "b"]);
    west.now_ms += 1;
    west.plan();
    assert_eq!(west.children(WEB), ["b"]);

    west.set_policy("failover", "web", json!({"pattern": "/services/web/**", "min": 2}));
    west.plan();
    assert_eq!(west.children(WEB), ["a@east", "b"]);
    west.set_policy("failover", "web", json!({"pattern": "/services/web/**", "mode": "off"}));
    west.plan();
    assert_eq!(west.children(WEB), ["b"]);
}

#[test]
fn traffic_returns_in_steps() {
    let (mut east, mut west) = east_and_west();
    for number in 2..=10 {
        east.register(&format!("a{number}"), &format!("10.0.0.{number}"));
    }
    west.pull(&east);
    west.register("b", "10.1.0.1");

    let mut remote_counts = Vec::new();
    for _ in 0..=5 {
        west.plan();
        remote_counts.push(west.children(WEB).len() - 1);
        west.now_ms += 6_000;
    }
    assert_eq!(remote_counts, [10, 8, 6, 4, 2, 0]);
}

#[test]
fn a_failure_while_traffic_returns_restores_all_remote_instances() {
    let (mut east, mut west) = east_and_west();
    east.register("c", "10.0.0.2");
    west.pull(&east);
    west.register("b", "10.1.0.1");
    west.plan();

    west.now_ms += 24_000;
    west.plan();
    assert_eq!(west.children(WEB), ["a@east", "b"]);

    west.delete(&format!("{WEB}/b"));
    west.plan();
    assert_eq!(west.children(WEB), ["a@east", "c@east"]);
}

#[test]
fn locks_configuration_and_unexported_services_never_leave_their_site() {
    let (mut east, mut west) = east_and_west();
    east.set_policy("export", "home", json!({"pattern": "/services/secret/**", "mode": "off"}));
    west.pull(&east);

    let instance = r#"{"host":"10.0.0.9","port":80}"#;
    let curator = r#"{"name":"web","id":"x","address":"10.0.0.9","port":80}"#;
    east.create("/config/secret", instance, CreateMode::Persistent);
    east.create("/locks/secret", "10.0.0.9:80", CreateMode::Ephemeral);
    east.create("/services/web/secret-lock-0000000001", curator, CreateMode::Ephemeral);
    east.create("/services/web/secret-setting", "on", CreateMode::Persistent);
    east.create("/services/web/consumers/secret", "{}", CreateMode::Ephemeral);
    east.create("/services/secret/providers/a", instance, CreateMode::Ephemeral);
    east.create("/etcd/web/=secret", "10.0.0.9:80", CreateMode::Ephemeral);
    east.create("/dubbo/config/dubbo/secret", "x", CreateMode::Persistent);
    east.apply(Op::Create {
        parent: path(WEB),
        name: "secret".to_owned(),
        data: Some(Data::new(instance.as_bytes())),
        acl: vec![Acl { perms: Perms::ALL, id: AclId::new("ip", "10.0.0.9") }],
        mode: CreateMode::Ephemeral,
    });

    let changes = west.pull(&east);
    assert!(!changes[0].full);
    for page in [&changes[0], &east.export((0, None))] {
        let text = serde_json::to_string(page).unwrap();
        assert!(!text.contains("secret"), "{text}");
    }
}

#[test]
fn an_importer_stores_nothing_but_instances() {
    let (_, mut west) = east_and_west();
    // `{"host":"h","port":1}` in base64.
    let data = Some("eyJob3N0IjoiaCIsInBvcnQiOjF9".to_owned());
    let paths =
        ["/config/a", "/roost/policies/export/a", "/ns/@north/services/web/providers/a", "a"];
    let upsert = paths
        .map(|at| ExportedZnode {
            path: at.to_owned(),
            data: data.clone(),
            ..ExportedZnode::default()
        })
        .to_vec();

    let page = ExportPage { zxid: 1, full: true, upsert, ..ExportPage::default() };
    assert_eq!(west.importer.receive(&west.tree, &page), []);
}

#[test]
fn copies_follow_the_exporter_and_are_not_exported_again() {
    let (mut east, mut west) = east_and_west();
    west.pull(&east);
    assert_eq!(west.export((0, None)).upsert, []);

    let idle = east.export(west.importer.position());
    assert!(!idle.full && idle.upsert.is_empty() && idle.remove.is_empty());

    east.set_policy("overrides", "a", json!({"pattern": "/**", "status": "out_of_service"}));
    east.apply(Op::ApplyOverrides { path: path(&format!("{WEB}/a")) });
    west.pull(&east);
    assert_eq!(west.children("/ns/@east/services/web/providers"), [""; 0]);
    assert_eq!(west.children(WEB), [""; 0]);
}

#[test]
fn a_complete_export_has_pages_and_removes_what_it_lacks() {
    let (mut east, mut west) = east_and_west();
    east.create(
        "/ns/dev/services/db/providers/d",
        r#"{"host":"h","port":1}"#,
        CreateMode::Ephemeral,
    );
    west.pull(&east);

    east.delete(&format!("{WEB}/a"));
    for number in 0..EXPORT_PAGE_ZNODES_MAX {
        east.register(&format!("n{number}"), &format!("host-{number}"));
    }
    west.importer = Importer::new("east");
    assert_eq!(west.pull(&east).len(), 2);

    assert_eq!(west.children("/ns/@east/services/web/providers"), east.children(WEB));
    assert_eq!(west.children("/ns/dev/services/db/providers"), ["d@east"]);
}

#[test]
fn every_layout_fails_over_where_its_clients_look() {
    let (mut east, mut west) = east_and_west();
    let dubbo = "/dubbo/Api/providers/dubbo%3A%2F%2F10.0.0.1%3A20880%2FApi";
    let application = json!({"name": "shop", "id": "s", "address": "10.0.0.1", "port": 1,
        "payload": {"metadata": {"dubbo.metadata.revision": "r"}}});
    let cases = [
        (dubbo, String::new(), ""),
        ("/services/shop/s", application.to_string(), "@east"),
        ("/services/pay/providers/h#1#DEFAULT#G", r#"{"host":"h","port":1}"#.to_owned(), ""),
        ("/etcd/user.rpc/=7", "10.0.0.1:80".to_owned(), ""),
        ("/etcd/greeter/=a", r#"{"Op":0,"Addr":"10.0.0.1:80"}"#.to_owned(), "@east"),
    ];
    for (at, data, _) in &cases {
        east.create(at, data, CreateMode::Ephemeral);
    }
    east.create("/dubbo/mapping/Shop", "shop", CreateMode::Persistent);
    east.create("/dubbo/metadata/shop/r", r#"{"services":{}}"#, CreateMode::Persistent);
    west.pull(&east);

    for (at, data, suffix) in &cases {
        let at = path(&format!("{at}{suffix}"));
        let znode = west.tree.get(at.as_str()).unwrap_or_else(|| panic!("{at} is missing"));
        assert_eq!((znode.bytes(), znode.site()), (Some(data.as_bytes()), Some("east")));
        assert!(west.tree.is_instance(&at, znode), "{at}");
    }
    for at in ["/dubbo/mapping/Shop", "/dubbo/metadata/shop/r"] {
        assert_eq!(west.tree.get(at).map(|znode| znode.site()), Some(None), "{at}");
    }

    let loaded = via_snapshot(&west.tree);
    assert_eq!(loaded.digest(), west.tree.digest());
    assert_eq!(loaded.services(), west.tree.services());
}

#[test]
fn clients_cannot_change_imported_znodes_but_a_local_registration_wins() {
    let (east, mut west) = east_and_west();
    west.pull(&east);

    let failover = path(&format!("{WEB}/a@east"));
    for at in [&failover, &path("/ns/@east/services/web/providers/a")] {
        let czxid = west.tree.get(at.as_str()).unwrap().stat().czxid;
        for op in [
            Op::SetData { path: at.clone(), data: None, version: None },
            Op::Delete { path: at.clone(), version: None },
            Op::Deregister { candidates: vec![(at.clone(), czxid)] },
            Op::SetAcl { path: at.clone(), acl: Vec::new(), aversion: None },
        ] {
            assert_eq!(west.try_apply(Vec::new(), op.clone()), Err(Code::NoAuth), "{op:?}");
        }
    }

    // A plan that was made before the local registration must not remove it.
    west.register("a@east", "10.1.0.1");
    west.import("east", vec![ImportChange::Remove { path: failover.clone() }]);
    west.import("east", vec![ImportChange::Put { path: failover.clone(), data: None }]);
    assert_eq!(west.json(failover.as_str())["host"], "10.1.0.1");
}

#[test]
fn local_addresses_admission_rules_and_overrides_apply_to_failover_instances() {
    let (mut east, mut west) = east_and_west();
    east.register("same", "10.1.0.1");
    east.register("denied", "10.9.0.1");
    west.register("b", "10.1.0.1");
    west.set_policy("failover", "web", json!({"pattern": "/**", "min": 2}));
    west.set_policy("overrides", "light", json!({"pattern": "/**", "weight": 5}));
    let deny = json!([{"who": ["site:east"], "host": ["10.9.0.0/16"]}]);
    west.set_policy("admission", "net", json!({"pattern": "/services/**", "deny": deny}));
    west.pull(&east);

    assert_eq!(west.children(WEB), ["a@east", "b"]);
    assert_eq!(west.json(&format!("{WEB}/a@east"))["weight"], 5);
    assert_eq!(west.json("/ns/@east/services/web/providers/a")["weight"], Value::Null);
    assert_eq!(overlaps(&west.tree, "east").len(), 1);
}

#[test]
fn an_evacuation_takes_instances_out_only_if_another_site_can_take_over() {
    let (mut east, mut west) = east_and_west();
    east.evacuate();
    east.pull(&west);
    assert!(!east.is_out_of_service("a"));
    assert_eq!(east.planner.staying("east")[0].service, "web");

    west.register("b", "10.1.0.1");
    east.pull(&west);
    east.register("late", "10.0.0.2");
    assert_eq!(east.children(WEB), ["a", "b@west", "late"]);
    assert!(east.is_out_of_service("a") && east.is_out_of_service("late"));
    assert!(!east.is_out_of_service("b@west"));
    assert_eq!(east.planner.staying("east"), []);

    // The other site still knows the instances, in case it loses its own.
    west.pull(&east);
    assert_eq!(west.children("/ns/@east/services/web/providers"), ["a", "late"]);
    assert_eq!(west.json("/ns/@east/services/web/providers/a")["status"], Value::Null);

    // If both sites are evacuated, each uses its own instances.
    east.update_link(|link| link.evacuation = Some(1));
    east.plan();
    assert_eq!(east.children(WEB), ["a", "late"]);
    assert!(!east.is_out_of_service("a"));
}

#[test]
fn an_instance_whose_path_is_taken_cannot_take_over() {
    let (mut east, mut west) = east_and_west();
    east.create("/etcd/user.rpc/=7", "10.0.0.1:80", CreateMode::Ephemeral);
    west.create("/etcd/user.rpc/=7", "10.1.0.1:80", CreateMode::Ephemeral);

    east.evacuate();
    east.pull(&west);
    assert_eq!(east.children("/ns/@west/etcd/user.rpc"), ["=7"]);
    assert!(!east.tree.is_withdrawn("/etcd/user.rpc"));
}

#[test]
fn the_paths_in_a_restricted_list_are_not_exported() {
    let (mut east, mut west) = east_and_west();
    let acl = vec![Acl { perms: Perms::ALL, id: address_identity([10, 0, 0, 9].into()) }];
    east.apply(Op::SetAcl { path: path(WEB), acl, aversion: None });
    west.pull(&east);

    east.register("secret", "10.0.0.2");
    let pages = west.pull(&east);
    assert!(pages.iter().all(|page| page.upsert.is_empty() && page.remove.is_empty()), "{pages:?}");
}

#[test]
fn a_policy_exports_only_to_the_sites_that_it_names() {
    let (mut east, mut west) = east_and_west();
    east.set_policy("export", "all", json!({"pattern": "/**", "to": ["north"]}));
    west.pull(&east);
    assert!(west.children(WEB).is_empty());

    east.set_policy("export", "all", json!({"pattern": "/**", "to": ["north", "west"]}));
    west.pull(&east);
    assert_eq!(west.children(WEB), ["a@east"]);
}

#[test]
fn nothing_is_imported_after_an_unlink() {
    let (east, mut west) = east_and_west();
    west.pull(&east);

    west.update_link(|link| link.state = LinkState::Unlinking);
    west.delete(secrets_path("east").unwrap().as_str());
    west.plan();
    west.import("east", remove_all_copies(&west.tree, "east"));

    west.importer = Importer::new("east");
    west.pull(&east);
    assert!(west.tree.subtree("/").all(|(_, znode)| znode.site().is_none()));
}

#[test]
fn an_invitation_survives_being_wrapped_by_a_mail_program() {
    let host = SiteAddress { name: "east".to_owned(), ..SiteAddress::default() };
    let invitation =
        Invitation { host, guest: "west".to_owned(), secret: "s".to_owned(), expires_at_ms: 1 };
    let token = invitation.to_token();

    for line_break in ["\n", "\r\n", " \n  ", "\n> > ", "=\r\n"] {
        for width in [6, 72] {
            let lines = token.as_bytes().chunks(width).map(|line| str::from_utf8(line).unwrap());
            let wrapped: String = lines.map(|line| format!("{line_break}{line}")).collect();
            assert!(Invitation::from_token(&wrapped) == Some(invitation.clone()), "{wrapped}");
        }
    }
    assert!(Invitation::from_token(&token[..token.len() - 4]).is_none());
}

#[test]
fn the_list_of_a_copy_outlives_its_last_instance() {
    let (mut east, mut west) = east_and_west();
    east.create("/etcd/user.rpc/=7", "10.0.0.1:80", CreateMode::Ephemeral);
    west.pull(&east);
    let list = format!("/ns/@east{WEB}");
    let created = |site: &TestSite| site.tree.get(&list).map(|list| list.stat().czxid);
    let original = created(&west);

    // Neither the deletion nor a complete export removes the list. A folder of keys goes, as it
    // does in its own site.
    east.delete(&format!("{WEB}/a"));
    east.delete("/etcd/user.rpc/=7");
    west.pull(&east);
    west.importer = Importer::new("east");
    west.pull(&east);
    assert_eq!(created(&west), original);
    assert!(west.tree.get("/ns/@east/etcd").is_none());

    // The list is not an instance that could become stale.
    west.update_link(|link| link.state = LinkState::Unreachable);
    assert_eq!(west.planner.plan(&west.tree, 0), []);

    assert!(abandoned_copy_lists(&west.tree, "east", COPY_LIST_RETENTION_MS - 1).is_empty());
    assert_eq!(abandoned_copy_lists(&west.tree, "east", COPY_LIST_RETENTION_MS), [path(&list)]);
    west.import("east", vec![ImportChange::Remove { path: path(&list) }]);
    assert!(west.tree.get("/ns/@east").is_none());
}

#[test]
fn a_local_key_replaces_a_failover_instance_with_a_single_put() {
    let (mut east, mut west) = east_and_west();
    let at = path("/etcd/user.rpc/=7");
    east.create(at.as_str(), "10.0.0.1:80", CreateMode::Ephemeral);
    west.pull(&east);
    west.update_link(|link| link.state = LinkState::Unreachable);
    west.update_link(|link| link.last_contact_ms = Some(0));
    west.plan();
    let before = west.tree.get(at.as_str()).unwrap().stat();

    let lease = SessionId::from_lease(7);
    west.session = SessionId::NONE;
    west.apply(Op::Grant { lease, timeout_ms: 1_000, password: [7; 16] });
    west.events.clear();

    let key = at.key().unwrap();
    let value = Some(Data::new(b"10.1.0.1:80"));
    let then = vec![KeyRequest::Put { key, value, lease: Some(lease), wants_former: false }];
    west.try_apply(Vec::new(), Op::Keys(KeyTxn { then, ..KeyTxn::default() })).unwrap();

    let events = west.events.iter().filter(|(_, event)| event.path == at);
    assert!(events.map(|(_, event)| event.kind).eq([EventKind::DataChanged]));

    let znode = west.tree.get(at.as_str()).unwrap();
    let stat = znode.stat();
    assert_eq!((stat.czxid, stat.version, stat.ephemeral_owner), (before.czxid, 1, lease));
    assert_eq!(znode.site(), None);
    assert_eq!(west.tree.health(&at, stat.czxid).0, Health::Healthy);

    let loaded = via_snapshot(&west.tree);
    assert_eq!(loaded.digest(), west.tree.digest());
    assert_eq!(loaded.services(), west.tree.services());
}
