//! Counts a service's instances for its overview. When an instance changes, it is subtracted as it
//! was counted and added again, so the other instances are not read.

use std::collections::{BTreeMap, BTreeSet};

use roost_core::registry::{Category, CheckStatus, Health, STATUS_DEFAULT, StatusSource};
use roost_core::types::ZnodePath;

use super::grouping::LABELS;
use super::overview::ServiceOverview;
use crate::services::discovery::view::NOT_PERMITTED;
use crate::services::discovery::{Registered, RegisteredAddresses, ServiceView};

const VERSION: &str = "version";
const OUT: &str = "out_of_service";
const STARTING: &str = "starting";

/// What one instance adds to the overview.
struct CountedInstance {
    host: String,
    has_port: bool,
    health: Health,
    wants_traffic: bool,
    has_traffic: bool,
    is_failover: bool,
    is_starting: bool,
    /// Whether the instance would be out of service rather than moving, if it wants no traffic.
    is_out: bool,
    is_failed: bool,
    has_warning: bool,
    changed_ms: u64,
    labels: Vec<(&'static str, String)>,
    /// The instance's version, and the weight with which it receives traffic.
    version: Option<(String, u64)>,
}

impl CountedInstance {
    fn new(registered: Registered<'_>) -> CountedInstance {
        let health = registered.reported_health();
        let Registered { instance, status_by, stat, checked, .. } = registered;
        let wants_traffic = instance.wants_traffic();

        let has_traffic = wants_traffic && health != Health::Unhealthy;
        let weight = if has_traffic { u64::from(instance.weight) } else { 0 };
        let version = instance.metadata.get(VERSION).or(instance.release.as_ref());
        let version = version.filter(|version| !version.is_empty());
        let labelled = |label: &'static str| Some((label, instance.metadata.get(label)?.clone()));

        CountedInstance {
            host: instance.host.clone(),
            has_port: instance.port != 0,
            health,
            wants_traffic,
            has_traffic,
            is_failover: instance.site.is_some(),
            is_starting: instance.status == STARTING,
            is_out: [STATUS_DEFAULT, OUT].contains(&&*instance.status),
            // An instance that an operator has taken out of service has not failed.
            is_failed: instance.status == OUT
                && health == Health::Healthy
                && status_by != StatusSource::Operator,
            has_warning: has_traffic
                && checked.is_some_and(|checked| checked.worst_status() == CheckStatus::Warning),
            changed_ms: stat.mtime_ms,
            labels: LABELS.into_iter().filter_map(labelled).collect(),
            version: version.map(|version| (version.clone(), weight)),
        }
    }
}

/// The overview of a service, with what is needed to update it.
#[derive(Default)]
pub(super) struct InstanceTally {
    overview: ServiceOverview,
    registered: RegisteredAddresses,
    /// The instances, by the path of their main registration.
    counted: BTreeMap<ZnodePath, CountedInstance>,
    unparsable: BTreeSet<ZnodePath>,
    unreadable: BTreeSet<ZnodePath>,
    starting: u64,
    wanting_traffic: u64,
    serving_locally: u64,
    serving_as_failover: u64,
    /// The number of instances that last changed at each time.
    changed_ms: BTreeMap<u64, u64>,
}

impl InstanceTally {
    /// Counts all instances of `service`.
    pub(super) fn new(service: &ServiceView<'_>) -> InstanceTally {
        let paths = service.all_entries(Category::is_instances).map(|entry| entry.path.clone());
        let mut tally = InstanceTally::default();
        tally.update(service, paths.collect());
        tally
    }

    pub(super) fn overview(&self) -> &ServiceOverview {
        &self.overview
    }

    /// Counts the registrations at `paths` again, and those that share an address with them.
    pub(super) fn update(&mut self, service: &ServiceView<'_>, paths: BTreeSet<ZnodePath>) {
        let reloaded = self.registered.reload(service, paths, |all| {
            // Instances without a port share no address, so each of them counts.
            let has_port = all.iter().all(|registered| registered.instance.port != 0);
            if has_port { Registered::select_visible(all, None) } else { all }
        });

        for (path, registered) in reloaded {
            if let Some(before) = self.counted.remove(&path) {
                self.count(&before, -1);
                self.overview.failed_checks.remove(&path);
            }

            self.unparsable.remove(&path);
            self.unreadable.remove(&path);
            if registered.is_none()
                && let Some(reason) = service.unparsable_reason(&path)
            {
                let entries = if reason == NOT_PERMITTED {
                    &mut self.unreadable
                } else {
                    &mut self.unparsable
                };
                entries.insert(path.clone());
            }

            if let Some(alive) = registered.filter(|found| found.health.0 != Health::Gone) {
                if let Some(at_ms) = alive.checks_failed_at_ms() {
                    self.overview.failed_checks.insert(path.clone(), at_ms);
                }
                let after = CountedInstance::new(alive);
                self.count(&after, 1);
                self.counted.insert(path, after);
            }
        }

        self.overview.unparsable = self.unparsable.len() as u64;
        self.overview.unreadable = self.unreadable.len() as u64;
        self.overview.is_starting = self.starting > 0;
        self.overview.is_served = self.starting + self.wanting_traffic > 0;
        self.overview.is_failover_only = self.serving_locally == 0 && self.serving_as_failover > 0;
        self.overview.changed_ms = self.changed_ms.keys().next_back().copied().unwrap_or(0);
    }

    /// Adds `instance` to the counts if `step` is 1, and subtracts it if `step` is -1.
    fn count(&mut self, instance: &CountedInstance, step: i64) {
        let overview = &mut self.overview;
        let adjust = |count: &mut u64| {
            *count = count.saturating_add_signed(step);
            *count
        };

        adjust(match instance.health {
            // Dead instances are not counted, so `Gone` does not occur here.
            Health::Unhealthy | Health::Gone => &mut overview.instances.unhealthy,
            Health::Suspect => &mut overview.instances.suspect,
            Health::Healthy if instance.wants_traffic => &mut overview.instances.up,
            Health::Healthy if instance.is_out => &mut overview.instances.out,
            Health::Healthy => &mut overview.instances.moving,
        });

        let is_healthy = instance.health == Health::Healthy;
        for (applies, count) in [
            (is_healthy, &mut overview.healthy),
            (instance.is_failed, &mut overview.failed),
            (instance.has_warning, &mut overview.warning),
            (instance.wants_traffic && instance.has_port, &mut overview.callable),
            (instance.is_starting, &mut self.starting),
            (instance.wants_traffic, &mut self.wanting_traffic),
            (instance.has_traffic && !instance.is_failover, &mut self.serving_locally),
            (instance.has_traffic && instance.is_failover, &mut self.serving_as_failover),
        ] {
            if applies {
                adjust(count);
            }
        }

        // The maps have no entries with a count of 0.
        if adjust(self.changed_ms.entry(instance.changed_ms).or_default()) == 0 {
            self.changed_ms.remove(&instance.changed_ms);
        }
        if adjust(overview.hosts.entry(instance.host.clone()).or_default()) == 0 {
            overview.hosts.remove(&instance.host);
        }
        for label in instance.labels.iter().filter(|_| is_healthy) {
            if adjust(overview.labels.entry(label.clone()).or_default()) == 0 {
                overview.labels.remove(label);
            }
        }
        if let Some((version, weight)) = &instance.version {
            let share = overview.instances.versions.entry(version.clone()).or_default();
            share.weight = share.weight.saturating_add_signed(step * weight.cast_signed());
            if adjust(&mut share.instances) == 0 {
                overview.instances.versions.remove(version);
            }
        }
    }
}
