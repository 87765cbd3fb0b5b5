//! Several fully linked sites with one service, whose instances and links can fail.

use std::collections::{BTreeMap, BTreeSet};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::{TestSite, WEB};
use crate::api::LinkState;
use crate::identity::superuser;
use crate::overrides;
use crate::registry::{
    CheckStatus, CheckedService, DubboRules, Health, HealthCheck, Instance, NACOS_CLUSTER,
    parse_rule,
};
use crate::sites::serving::children;
use crate::sites::{
    Evacuation, Exporter, Importer, LinkSecrets, SiteChange, create_record_ops, evacuation,
    evacuation_path, link, link_path, put_record_ops, remove_all_copies, secrets_path,
};
use crate::system::Suspect;
use crate::tree::testing::{apply, path};
use crate::types::{CreateMode, Op, Reply, SessionId, ZnodePath};

pub(super) const NAMES: [&str; 3] = ["east", "west", "north"];

/// An instance of the service `web`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct App {
    /// The version of a Dubbo provider. Without one, the instance is in the native layout.
    pub(super) version: Option<&'static str>,
    pub(super) group: Option<&'static str>,
    pub(super) cluster: Option<&'static str>,
    pub(super) tags: &'static [&'static str],
    /// The status of its Consul check, if it has one.
    pub(super) check: Option<CheckStatus>,
}

impl App {
    /// Returns the path and the data of the instance's registration.
    fn registration(&self, host: &str) -> (String, String) {
        if let Some(version) = self.version {
            let group = self.group.map(|group| format!("&group={group}")).unwrap_or_default();
            let url = format!("dubbo://{host}:80/web?version={version}{group}");
            let name = utf8_percent_encode(&url, NON_ALPHANUMERIC);
            return (format!("/dubbo/web/providers/{name}"), String::new());
        }

        let mut metadata = BTreeMap::from([("tags".to_owned(), self.tags.join(","))]);
        metadata.extend(self.cluster.map(|name| (NACOS_CLUSTER.to_owned(), name.to_owned())));
        if let Some(status) = self.check {
            let output = "secret".to_owned();
            let check =
                HealthCheck { status, ttl_ms: Some(1_000), output, ..HealthCheck::default() };
            CheckedService { checks: vec![check], ..CheckedService::default() }
                .store(&mut metadata);
        }

        let data = json!({
            "host": host, "port": 80, "status": "up", "group": self.group, "metadata": metadata,
        });
        (format!("{WEB}/web@{host}"), data.to_string())
    }
}

/// What a consumer sees of an instance.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub(super) version: Option<String>,
    pub(super) group: Option<String>,
    pub(super) health: Health,
    pub(super) check: Option<CheckStatus>,
    pub(super) wants_traffic: bool,
}

pub(super) struct Network {
    pub(super) sites: Vec<TestSite>,
    /// The working links, by the positions of the importing and the exporting site.
    importers: BTreeMap<(usize, usize), Importer>,
    /// The sites that neither send nor ask for health, like version 0.6.0.
    pub(super) without_health: BTreeSet<usize>,
    now_ms: u64,
}

impl Network {
    pub(super) fn new(count: usize) -> Network {
        let sites = (0..count).map(|at| TestSite::new(NAMES[at], NAMES[(at + 1) % count]));
        let mut network = Network {
            sites: sites.collect(),
            importers: BTreeMap::new(),
            without_health: BTreeSet::new(),
            now_ms: 0,
        };

        for at in 0..count {
            for other in (0..count).filter(|other| *other != at) {
                network.set_link(at, other, LinkState::Linked);
            }
        }
        network
    }

    /// Registers an instance in a session of its own, and returns its path.
    pub(super) fn start(&mut self, at: usize, host: &str, app: App) -> ZnodePath {
        let site = &mut self.sites[at];
        let open = Op::OpenSession { timeout_ms: 1_000, password: [7; 16], owner: None };
        let Reply::Session { session, .. } = apply(&mut site.tree, SessionId::NONE, open) else {
            panic!("no session")
        };

        let (instance, data) = app.registration(host);
        let operator = std::mem::replace(&mut site.session, session);
        site.create(&instance, &data, CreateMode::Ephemeral);
        site.session = operator;
        path(&instance)
    }

    /// Records the `health` of an instance in its own site.
    pub(super) fn set_health(&mut self, at: usize, instance: &ZnodePath, health: Health) {
        let site = &mut self.sites[at];
        let stat = site.tree.get(instance.as_str()).unwrap().stat();

        let record = Suspect::record_path(stat.ephemeral_owner);
        if site.tree.get(record.as_str()).is_some() {
            site.delete(record.as_str());
        }
        if health == Health::Suspect {
            let data =
                r#"{"since_cluster_ms":0,"hold_until_cluster_ms":9,"services":[],"policy":"p"}"#;
            site.create(record.as_str(), data, CreateMode::Persistent);
        }

        let works = health != Health::Unhealthy;
        site.apply(Op::SetHealth { path: instance.clone(), czxid: stat.czxid, works, term: 1 });
        let instances = vec![(instance.clone(), stat.czxid, None)];
        site.apply(Op::SetDead { instances, dead: health == Health::Gone, term: 1 });
        assert_eq!(site.tree.health(instance, stat.czxid).0, health);
    }

    /// Sets or removes an override that takes `host` out of service in one site.
    pub(super) fn set_stopped(&mut self, at: usize, host: &str, is_stopped: bool) {
        if is_stopped {
            let fields = json!({"pattern": "/**", "ip": host, "status": "out_of_service"});
            self.sites[at].set_policy("overrides", host, fields);
        } else {
            self.sites[at].delete(&format!("/roost/policies/overrides/{host}"));
        }
    }

    pub(super) fn set_failover(&mut self, at: usize, mut fields: Value) {
        fields["pattern"] = json!("/**");
        self.sites[at].set_policy("failover", "all", fields);
    }

    /// Starts or ends the evacuation of `target` in the site `at`.
    pub(super) fn set_evacuated(&mut self, at: usize, target: usize, is_evacuated: bool) {
        let site = &mut self.sites[at];
        let record = evacuation_path(NAMES[target]).unwrap();
        if is_evacuated {
            site.apply(Op::Multi(create_record_ops(&site.tree, &record, &Evacuation::default())));
        } else {
            site.delete(record.as_str());
        }
    }

    /// Changes the link through which the site `at` imports from `other`.
    pub(super) fn set_link(&mut self, at: usize, other: usize, state: LinkState) {
        let site = &mut self.sites[at];
        site.other = NAMES[other];

        let secrets = secrets_path(site.other).unwrap();
        site.apply(Op::Multi(put_record_ops(&site.tree, &secrets, &LinkSecrets::default())));
        site.update_link(|link| {
            link.state = state;
            link.since_cluster_ms = self.now_ms;
            link.last_contact_ms = (state != LinkState::Linked).then_some(self.now_ms);
        });

        self.importers.remove(&(at, other));
        if state == LinkState::Linked {
            self.importers.insert((at, other), Importer::new(site.other));
        } else if state == LinkState::Unlinking {
            site.delete(secrets.as_str());
            site.import(site.other, remove_all_copies(&site.tree, site.other));
            site.delete(link_path(site.other).unwrap().as_str());
        }
    }

    pub(super) fn can_reach(&self, at: usize, other: usize) -> bool {
        at == other || self.importers.contains_key(&(at, other))
    }

    /// Lets `ms` pass, and then does the work of all leaders until nothing changes any more.
    pub(super) fn run(&mut self, ms: u64) {
        self.now_ms += ms;

        for _ in 0..10 {
            if self.pull() + self.plan() == 0 {
                return;
            }
        }
        panic!("the lists keep changing");
    }

    /// Imports over every working link, and returns the number of changes.
    fn pull(&mut self) -> usize {
        let mut count = 0;

        for (&(at, other), importer) in &mut self.importers {
            let source = &self.sites[other];
            let has_health = [at, other].iter().all(|it| !self.without_health.contains(it));
            let exporter = Exporter::new(&source.tree, NAMES[at]).with_health(has_health);
            let announced = evacuation(&source.tree, source.name).map(|(id, _)| id);

            let (since, _) = importer.position();
            let events = source.events.iter().filter(|(zxid, _)| *zxid > since);
            let page = (since > 0).then(|| exporter.changes(events.map(|(_, event)| event)));
            let page = page.flatten().unwrap_or_else(|| exporter.page(None));

            let site = &mut self.sites[at];
            let changes = importer.receive(&site.tree, &page);
            count += changes.len() + usize::from(!importer.is_current());
            site.other = NAMES[other];
            site.import(site.other, changes);

            // Writing the link makes the planner start over, which would hide a missed change.
            if link(&site.tree, site.other).unwrap().evacuation != announced {
                site.update_link(|link| link.evacuation = announced);
            }
        }

        count
    }

    /// Applies the plans for failover and overrides in every site, and returns their size.
    fn plan(&mut self) -> usize {
        let mut count = 0;

        for site in &mut self.sites {
            for SiteChange { site: name, change } in site.planner.plan(&site.tree, self.now_ms) {
                site.import(&name, vec![change]);
                count += 1;
            }
            for op in overrides::plan(&site.tree) {
                // Two ops can create the same parent. The next plan repeats the one that fails.
                let _ = site.try_apply(vec![superuser()], op);
                count += 1;
            }
        }

        count
    }

    /// Returns the instances of `web` in a namespace of one site, by host. This reads only what is
    /// stored, as the protocols do.
    pub(super) fn seen(&self, at: usize, namespace: &str) -> BTreeMap<String, Seen> {
        let tree = &self.sites[at].tree;
        let rules = children(tree, &path("/dubbo/web/configurators"));
        let rules = DubboRules::new(rules.map(|(rule, _)| parse_rule(rule.name()).unwrap()));

        let lists = tree.services().lists(namespace, "web").iter();
        let lists = lists.filter(|list| list.name() == "providers");
        let mut seen = BTreeMap::new();
        for (instance, znode) in lists.flat_map(|list| children(tree, list)) {
            let (list, _) = tree.layouts().entry_at(instance).unwrap();
            let (health, _) = tree.health(instance, znode.stat().czxid);
            let mut shown =
                tree.effective_instance(&list, instance, znode.bytes(), health).unwrap();
            if list.layout.has_rules() && namespace.is_empty() {
                rules.apply(&mut shown.instance);
            }

            let check = shown.checked.map(|checked| checked.worst_status());
            let wants_traffic = shown.instance.wants_traffic();
            let Instance { host, release: version, group, .. } = shown.instance;
            seen.insert(host, Seen { version, group, health, check, wants_traffic });
        }
        seen
    }

    /// Returns the hosts that one site's consumers call. Those that are not healthy end in `?`.
    pub(super) fn called(&mut self, at: usize) -> String {
        self.run(0);

        let called = self.seen(at, "").into_iter().filter(|(_, seen)| seen.wants_traffic);
        let hosts =
            called.map(|(host, seen)| host + if seen.health.is_healthy() { "" } else { "?" });
        hosts.collect::<Vec<_>>().join(" ")
    }
}
