//! A seeded model test of two or three sites.
//!
//! It draws instances, failures, overrides, policies, cuts, evacuations and link changes. After
//! each step, it compares what every kind of consumer gets with what the model knows to be true.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::network::{App, NAMES, Network, Seen};
use crate::api::LinkState;
use crate::registry::{CheckStatus, Health};
use crate::sites::FailoverPlanner;
use crate::sites::choice::{EVACUATION_GRACE_MS, UNREACHABLE_HOLD_MS};
use crate::tree::testing::via_snapshot;
use crate::types::ZnodePath;

/// The number of seeds, unless the environment variable `ROOST_SITE_SEEDS` asks for more.
const SEEDS: u64 = 16;
const STEPS: usize = 50;

/// The truth about one instance.
#[derive(Debug)]
struct Running {
    site: usize,
    app: App,
    path: ZnodePath,
    health: Health,
}

impl Running {
    fn works(&self) -> bool {
        self.health.is_healthy() && self.app.check != Some(CheckStatus::Critical)
    }

    /// Returns whether a consumer gets this instance if it asks for everything that `query` has.
    /// It asks for the tags and the cluster only if `per` names them.
    fn matches(&self, query: &App, per: &[&str]) -> bool {
        let app = &self.app;
        let wants_passing = query.check != Some(CheckStatus::Warning);

        (app.version, app.group) == (query.version, query.group)
            && (!per.contains(&"cluster") || app.cluster == query.cluster)
            && (!per.contains(&"tag") || query.tags.iter().all(|tag| app.tags.contains(tag)))
            && !(wants_passing && app.check == Some(CheckStatus::Warning))
    }
}

struct Model {
    seed: u64,
    draws: u64,
    network: Network,
    /// The instances, by host.
    instances: BTreeMap<String, Running>,
    /// The sites in which a host is overridden out of service.
    stopped: BTreeSet<(usize, String)>,
    /// The evacuations, each as the site that started it and the evacuated site.
    evacuations: BTreeSet<(usize, usize)>,
    /// The sites that each site's failover policy permits.
    permitted: Vec<Vec<usize>>,
    /// The `min` of each site's failover policy.
    min: Vec<usize>,
    /// The `per` of each site's failover policy.
    per: Vec<&'static [&'static str]>,
}

impl Model {
    fn new(seed: u64) -> Model {
        let count = 2 + seed as usize % 2;
        Model {
            seed,
            draws: 0,
            network: Network::new(count),
            instances: BTreeMap::new(),
            stopped: BTreeSet::new(),
            evacuations: BTreeSet::new(),
            permitted: vec![(0..count).collect(); count],
            min: vec![1; count],
            per: vec![&[]; count],
        }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.draws += 1;
        (xxh3_64_with_seed(&self.draws.to_le_bytes(), self.seed) % limit as u64) as usize
    }

    fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())]
    }

    fn draw_app(&mut self) -> App {
        use CheckStatus::{Critical, Passing, Warning};

        // With few kinds of instance, a site often needs no other.
        if self.seed % 4 < 2 && self.below(4) > 0 {
            return App::default();
        }

        let group = self.pick(&[None, None, None, Some("PROD")]);
        if self.below(4) == 0 {
            return App { group, version: Some(self.pick(&["1", "2"])), ..App::default() };
        }

        App {
            group,
            version: None,
            cluster: self.pick(&[None, None, None, Some("HZ")]),
            tags: self.pick::<&[&str]>(&[&[], &[], &["a"], &["b"], &["a", "b"]]),
            check: self.pick(&[None, None, Some(Passing), Some(Warning), Some(Critical)]),
        }
    }

    /// Makes one random change.
    fn step(&mut self) {
        let count = self.network.sites.len();
        let at = self.below(count);
        let other = (at + 1 + self.below(count - 1)) % count;
        let host = format!("10.0.{at}.{}", 1 + self.below(3));

        match self.below(14) {
            0..=4 => self.restart(at, host),
            5..=7 => {
                let health = self.pick(&Health::ALL);
                if let Some(instance) = self.instances.get_mut(&host) {
                    instance.health = health;
                    self.network.set_health(at, &instance.path, health);
                }
            }
            8 => {
                let site = self.pick(&[at, other]);
                let is_stopped = toggle(&mut self.stopped, (site, host.clone()));
                self.network.set_stopped(site, &host, is_stopped);
            }
            9 => {
                let target = self.pick(&[at, at, at, other]);
                let is_evacuated = toggle(&mut self.evacuations, (at, target));
                self.network.set_evacuated(at, target, is_evacuated);
            }
            10 | 11 => {
                use LinkState::{Connecting, Linked, Unlinking, Unreachable};
                let failure = self.pick(&[Unreachable, Unreachable, Connecting, Unlinking]);
                let state = if self.network.can_reach(at, other) { failure } else { Linked };
                self.network.set_link(at, other, state);
            }
            12 => {
                let order =
                    (0..count).map(|offset| (other + offset) % count).filter(|it| *it != at);
                self.permitted[at] = order.take(1 + self.below(2)).collect();
                let sites: Vec<&str> = self.permitted[at].iter().map(|it| NAMES[*it]).collect();
                let min = 1 + self.below(3);
                let per = self.pick::<&[&str]>(&[&[], &["tag"], &["cluster"], &["tag", "cluster"]]);
                (self.min[at], self.per[at]) = (min, per);
                self.network.set_failover(at, json!({"sites": sites, "min": min, "per": per}));
            }
            // A new leader takes over.
            _ => self.network.sites[at].planner = FailoverPlanner::default(),
        }
    }

    /// Stops the instance on `host`, and usually starts another one there.
    fn restart(&mut self, site: usize, host: String) {
        if let Some(previous) = self.instances.remove(&host) {
            self.network.sites[site].delete(previous.path.as_str());
        }

        if self.below(5) > 0 {
            let app = self.draw_app();
            let path = self.network.start(site, &host, app);
            self.instances.insert(host, Running { site, app, path, health: Health::Healthy });
        }
    }

    /// Checks that only working instances in reachable sites are shown as healthy.
    fn check_health(&self, at: usize) {
        for namespace in ["", "@east", "@west", "@north"] {
            for (host, seen) in self.network.seen(at, namespace) {
                let is_true = self.instances.get(&host).is_some_and(|it| {
                    it.works() && self.network.can_reach(at, it.site) && it.app.check == seen.check
                });
                assert!(is_true || !looks_healthy(&seen), "{host} in {namespace:?} of site {at}");
            }
        }
    }

    /// Checks that every consumer gets a working instance if there is one that it may use, and that
    /// it gets one from an evacuated site only if there is no other. Once traffic `has_returned`,
    /// it must get only local instances if they are enough.
    fn check_lists(&self, at: usize, has_returned: bool) {
        let seen = self.network.seen(at, "");
        let is_listed = |host: &String| seen.get(host).is_some_and(looks_healthy);
        let is_evacuated =
            |site| [at, site].iter().any(|by| self.evacuations.contains(&(*by, site)));
        let usable = self.instances.iter().filter(|(host, it)| {
            it.works()
                && self.network.can_reach(at, it.site)
                && (it.site == at || self.permitted[at].contains(&it.site))
                && [at, it.site].iter().all(|by| !self.stopped.contains(&(*by, (*host).clone())))
        });

        // Any other query that matches an instance gets at least what this one gets.
        for (host, Running { app: query, site, .. }) in usable.clone() {
            let mut matching = usable.clone().filter(|(_, it)| it.matches(query, self.per[at]));
            assert!(
                matching.clone().any(|(host, _)| is_listed(host)),
                "site {at} lists nothing for {query:?}, although {host} works: {seen:#?}"
            );

            // Any shortage in a group adds a whole site, so all of its queries must be served.
            let mut group = self
                .instances
                .values()
                .filter(|it| (it.app.version, it.app.group) == (query.version, query.group));
            let is_served_locally = group.all(|wanted| {
                let local = usable.clone().filter(|(_, it)| it.site == at);
                local.filter(|(_, it)| it.matches(&wanted.app, self.per[at])).count()
                    >= self.min[at]
            });
            if has_returned && is_served_locally && *site != at && !is_evacuated(at) {
                assert!(!is_listed(host), "site {at} needlessly lists {host}: {seen:#?}");
            }

            if is_evacuated(*site) && matching.any(|(_, it)| !is_evacuated(it.site)) {
                assert!(!is_listed(host), "site {at} still lists the evacuated {host}: {seen:#?}");
            }
        }
    }

    /// Checks that failing probes never empty a list, that a remote instance which fails them is
    /// only a last resort, and that a dead, evacuated site never hides a local instance.
    fn check_last_resort(&self, at: usize) {
        let seen = self.network.seen(at, "");

        for (host, instance) in &self.instances {
            let is_stopped = |by| self.stopped.contains(&(by, host.clone()));
            let is_usable = instance.health == Health::Unhealthy
                && instance.app.check.is_none()
                && self.network.can_reach(at, instance.site)
                && (instance.site == at || self.permitted[at].contains(&instance.site))
                && !is_stopped(at)
                && !is_stopped(instance.site);
            if !is_usable {
                continue;
            }

            let called: Vec<_> = seen
                .iter()
                .filter(|(_, it)| it.wants_traffic && it.health != Health::Gone)
                .filter(|(_, it)| it.version.as_deref() == instance.app.version)
                .filter(|(_, it)| it.group.as_deref() == instance.app.group)
                .collect();
            assert!(!called.is_empty(), "site {at} lists nothing instead of {host}: {seen:#?}");

            if instance.site != at && called.iter().any(|(_, it)| looks_healthy(it)) {
                assert!(!seen.contains_key(host), "site {at} needlessly lists {host}: {seen:#?}");
            }

            let given_up = self.evacuations.iter().filter(|(by, _)| *by == at);
            for (_, site) in given_up.filter(|(_, site)| !self.network.can_reach(at, *site)) {
                let has_its_instance =
                    called.iter().any(|(host, _)| host.starts_with(&format!("10.0.{site}.")));
                assert!(!has_its_instance, "site {at} prefers {site} to {host}: {seen:#?}");
            }
        }
    }
}

fn looks_healthy(seen: &Seen) -> bool {
    seen.wants_traffic && seen.health.is_healthy()
}

/// Adds `value` to `set` or removes it, and returns whether it is in the set afterwards.
fn toggle<T: Ord>(set: &mut BTreeSet<T>, value: T) -> bool {
    !set.remove(&value) && set.insert(value)
}

#[test]
#[ignore = "slow: checks every site after each step of many random histories"]
fn consumers_get_a_working_instance_and_never_take_a_failed_one_for_healthy() {
    let seeds = std::env::var("ROOST_SITE_SEEDS").map_or(SEEDS, |count| count.parse().unwrap());

    for seed in 0..seeds {
        println!("seed {seed}");
        let mut model = Model::new(seed);
        let sites = 0..model.network.sites.len();

        for _ in 0..STEPS {
            model.step();
            model.network.run(0);
            sites.clone().for_each(|at| model.check_health(at));

            // An evacuated site becomes permitted only after the grace period.
            let pause_ms =
                model.pick(&[0, EVACUATION_GRACE_MS, EVACUATION_GRACE_MS, UNREACHABLE_HOLD_MS]);
            model.network.run(pause_ms);
            if pause_ms > 0 || model.evacuations.is_empty() {
                sites.clone().for_each(|at| model.check_lists(at, pause_ms == UNREACHABLE_HOLD_MS));
                sites.clone().for_each(|at| model.check_last_resort(at));
            }
        }

        for site in &model.network.sites {
            let loaded = via_snapshot(&site.tree);
            assert_eq!(loaded.digest(), site.tree.digest());
            assert_eq!(loaded.services(), site.tree.services());
        }
    }
}
