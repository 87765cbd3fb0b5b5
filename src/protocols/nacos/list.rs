//! Instance lists, and their encoding as Nacos's `ServiceInfo`.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::fmt::Write;
use std::sync::Arc;

use axum::body::Bytes;
use serde_json::Value;

use roost_core::registry::{Health, Protocol};
use roost_core::types::{ZnodePath, Zxid, map_of};

use super::instance::{NacosInstance, strip_ordinal};
use super::name::ServiceName;
use super::push::SharedPushes;
use crate::services::admin::is_dubbo_provider;
use crate::services::{IndexedService, Projection, Registered};

/// The `cacheMillis` for clients that receive pushes: how long they use a list before polling for
/// it anyway.
pub(super) const CACHE_MS: u64 = 10_000;
/// The `cacheMillis` for HTTP clients, which receive no pushes.
pub(super) const HTTP_CACHE_MS: u64 = 3_000;

/// The number of listed instances, by group and service name.
#[derive(Default)]
pub(super) struct GroupedServices(BTreeMap<(String, Arc<str>), usize>);

impl Projection for GroupedServices {
    type Instance = NacosInstance;
    type Answer = Arc<GroupLists>;

    const PROTOCOL: Option<Protocol> = Some(Protocol::Nacos);

    fn instance(service: &str, registered: &Registered<'_>) -> NacosInstance {
        // Dubbo ignores the weight of a Nacos instance, and reads one from the metadata instead.
        let mut instance = Cow::Borrowed(&registered.instance);
        if is_dubbo_provider(&instance.metadata) && registered.has_overridden_weight() {
            let weight = instance.weight.to_string();
            instance.to_mut().metadata.insert("weight".to_owned(), weight);
        } else if instance.metadata.contains_key("dubbo.metadata.revision") {
            // A consumer that discovers by application compares only the keys of the new metadata,
            // so it would keep an overridden weight if that key merely disappeared.
            instance.to_mut().metadata.insert("roost.weight".to_owned(), "own".to_owned());
        }

        NacosInstance::new(service, &instance, registered.checked.as_ref(), registered.health.0)
    }

    fn heap_bytes(instance: &NacosInstance) -> usize {
        // The shared list has a second copy of the JSON.
        instance.group.len() + instance.cluster.len() + 2 * instance.json.len()
    }

    /// Keeps all instances that one batch has registered at the address.
    fn chosen(registered: Vec<Registered<'_>>) -> Vec<Registered<'_>> {
        let (further, first): (Vec<_>, Vec<_>) = registered.into_iter().partition(|entry| {
            entry.protocol() == Protocol::Nacos && strip_ordinal(entry.path.name()).is_some()
        });

        let mut chosen = Registered::select_visible(first, Self::PROTOCOL);
        chosen.extend(further);
        chosen
    }

    fn note_instance(
        &mut self,
        _: Zxid,
        (service, _): &(Arc<str>, ZnodePath),
        instance: Arc<NacosInstance>,
        is_present: bool,
    ) {
        if !instance.is_listed {
            return;
        }

        let key = (instance.group.clone(), service.clone());
        let count = self.0.remove(&key).unwrap_or_default();
        let count = if is_present { count + 1 } else { count.saturating_sub(1) };
        if count > 0 {
            self.0.insert(key, count);
        }
    }
}

/// A group, a service in it, and the service's instance count in that group.
pub(super) type ServiceSummary = (String, Arc<str>, usize);

impl GroupedServices {
    /// Returns the services of `group`, or of all groups for `None`, sorted by group and name.
    pub(super) fn services(&self, group: Option<&str>) -> impl Iterator<Item = ServiceSummary> {
        let first: (String, Arc<str>) = (group.unwrap_or_default().to_owned(), Arc::from(""));
        let services = self.0.range(first..);
        let services = services.take_while(move |((entry_group, _), _)| {
            group.is_none_or(|wanted| wanted == entry_group)
        });
        services.map(|((group, service), count)| (group.clone(), service.clone(), *count))
    }
}

/// A service's instance lists, by group.
pub(super) type GroupLists = HashMap<String, Arc<InstanceList>>;

/// A service's instances in one group.
#[derive(Debug)]
pub(super) struct InstanceList {
    /// The unfiltered list as the tail of a `ServiceInfo`. Most clients want this, so it is encoded
    /// once for all of them.
    pub(super) unfiltered: Bytes,
    instances: Vec<Arc<NacosInstance>>,
    /// Whether the probes of all ready instances fail. The registry then probably cannot reach
    /// them, so they are reported as healthy.
    is_protected: bool,
    pub(super) pushes: SharedPushes,
}

/// A service's list at one state of this node.
#[derive(Clone)]
pub(super) struct ServiceList {
    /// The zxid of the state, which never decreases.
    pub(super) zxid: Zxid,
    /// The time of the state, in milliseconds since the Unix epoch.
    pub(super) time_ms: u64,
    pub(super) list: Arc<InstanceList>,
    /// Keeps the list's memory counted for as long as a client refers to it.
    pub(super) _service: Option<Arc<IndexedService<GroupedServices>>>,
}

/// Splits a service's `instances` into one list per group.
pub(super) fn group_lists(instances: &[Arc<NacosInstance>]) -> Arc<GroupLists> {
    let mut by_group: BTreeMap<String, Vec<Arc<NacosInstance>>> = BTreeMap::new();
    for instance in instances {
        by_group.entry(instance.group.clone()).or_default().push(instance.clone());
    }
    let lists = by_group
        .into_iter()
        .map(|(group, instances)| (group, Arc::new(InstanceList::new(instances))));
    Arc::new(map_of(lists))
}

/// Selects the part of a list that a client wants.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ListFilter {
    /// Comma-separated cluster names. Empty selects all clusters.
    pub(super) clusters: String,
    pub(super) only_healthy: bool,
}

impl Default for InstanceList {
    fn default() -> InstanceList {
        InstanceList::new(Vec::new())
    }
}

impl InstanceList {
    fn new(instances: Vec<Arc<NacosInstance>>) -> InstanceList {
        let ready = instances
            .iter()
            .filter(|instance| instance.is_listed && instance.is_ready)
            .map(|instance| instance.health);
        let ready: Vec<Health> = ready.collect();
        let is_protected = ready.contains(&Health::Unhealthy)
            && ready.iter().all(|health| *health >= Health::Unhealthy);

        let mut list = InstanceList {
            unfiltered: Bytes::new(),
            instances,
            is_protected,
            pushes: SharedPushes::default(),
        };
        list.unfiltered = list.encode_tail(&ListFilter::default()).into();
        list
    }

    fn is_healthy(&self, instance: &NacosInstance) -> bool {
        let is_reachable = match instance.health {
            Health::Gone => false,
            Health::Unhealthy => self.is_protected,
            Health::Healthy | Health::Suspect => true,
        };
        instance.is_ready && is_reachable
    }

    /// Returns the JSON of the first instance in `clusters` that matches `predicate`, even if it is
    /// disabled.
    pub(super) fn find(&self, clusters: &str, predicate: impl Fn(&Value) -> bool) -> Option<Value> {
        let to_json = |instance: &Arc<NacosInstance>| {
            serde_json::from_str(&format!(
                r#"{{"healthy":{},{}"#,
                self.is_healthy(instance),
                instance.json
            ))
            .ok()
        };
        let is_candidate = |instance: &&Arc<NacosInstance>| {
            is_in_clusters(instance, clusters)
                && (instance.is_listed || instance.health != Health::Gone)
        };
        self.instances.iter().filter(is_candidate).filter_map(to_json).find(predicate)
    }

    /// Encodes the instances that match `filter` as a JSON array.
    pub(super) fn hosts_json(&self, filter: &ListFilter) -> String {
        self.encode_hosts("", filter, "")
    }

    /// Like [`InstanceList::hosts_json`], between `prefix` and `suffix`.
    ///
    /// The text is allocated once. A list can be as large as the whole state, and the copies that a
    /// growing buffer leaves behind could exhaust the memory of a small node.
    fn encode_hosts(&self, prefix: &str, filter: &ListFilter, suffix: &str) -> String {
        const HOST_OVERHEAD_MAX: usize = r#",{"healthy":false,"#.len();

        let hosts = self.instances.iter().filter(|instance| {
            instance.is_listed
                && is_in_clusters(instance, &filter.clusters)
                && (!filter.only_healthy || self.is_healthy(instance))
        });
        let bytes: usize = hosts.clone().map(|host| HOST_OVERHEAD_MAX + host.json.len()).sum();
        let mut json = String::with_capacity(prefix.len() + "[]".len() + bytes + suffix.len());

        json.extend([prefix, "["]);
        for (position, host) in hosts.enumerate() {
            let comma = if position > 0 { "," } else { "" };
            let is_healthy = self.is_healthy(host);
            let result = write!(json, r#"{comma}{{"healthy":{is_healthy},{}"#, host.json);
            result.expect("it is written to memory");
        }
        json.extend(["]", suffix]);
        json
    }

    /// Returns whether `other` looks identical to clients.
    pub(super) fn has_same_content(&self, other: &InstanceList) -> bool {
        self.unfiltered == other.unfiltered
    }

    /// Encodes the filtered list as a `ServiceInfo`, in two chunks. `ms` becomes `lastRefTime`, and
    /// `cache_ms` becomes `cacheMillis`. Clients ignore a list that is older than the one they
    /// have.
    pub(super) fn service_info(
        &self,
        title: &str,
        name: &ServiceName,
        filter: &ListFilter,
        (ms, cache_ms): (u64, u64),
    ) -> [Bytes; 2] {
        let [title, group, clusters] = [title, &name.group, &filter.clusters].map(Value::from);
        let head = format!(
            r#"{{"name":{title},"groupName":{group},"clusters":{clusters},"cacheMillis":{cache_ms},"lastRefTime":{ms},"#
        );

        let is_unfiltered = *filter == ListFilter::default();
        let tail =
            if is_unfiltered { self.unfiltered.clone() } else { self.encode_tail(filter).into() };
        [head.into(), tail]
    }

    /// Encodes the part of a `ServiceInfo` that depends only on the instances and `filter`.
    fn encode_tail(&self, filter: &ListFilter) -> String {
        let prefix = format!(
            r#""checksum":"","allIPs":false,"allIps":false,"reachProtectionThreshold":{},"valid":true,"hosts":"#,
            self.is_protected,
        );
        self.encode_hosts(&prefix, filter, "}")
    }
}

/// Returns whether `instance` is in one of the comma-separated `clusters`. An empty string matches
/// all.
fn is_in_clusters(instance: &NacosInstance, clusters: &str) -> bool {
    clusters.is_empty() || clusters.split(',').any(|name| name.trim() == instance.cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(instances: &[(&str, bool, Health)]) -> Arc<InstanceList> {
        let build = |(cluster, is_ready, health): &(&str, bool, Health)| {
            let group = "G".to_owned();
            let json = format!(r#""c":"{cluster}"}}"#);
            let instance = NacosInstance {
                group,
                cluster: (*cluster).to_owned(),
                is_listed: true,
                is_ready: *is_ready,
                health: *health,
                json,
            };
            Arc::new(instance)
        };
        let built: Vec<_> = instances.iter().map(build).collect();
        group_lists(&built)["G"].clone()
    }

    #[test]
    fn filter_selects_by_cluster_and_health() {
        let list = list(&[
            ("a", true, Health::Healthy),
            ("a", false, Health::Healthy),
            ("b", true, Health::Suspect),
            ("c", true, Health::Gone),
            ("c", true, Health::Unhealthy),
        ]);

        let hosts = |clusters: &str, only_healthy| {
            let filter = ListFilter { clusters: clusters.to_owned(), only_healthy };
            let hosts: Vec<Value> = serde_json::from_str(&list.hosts_json(&filter)).unwrap();
            let describe =
                |host: Value| format!("{}{}", host["c"].as_str().unwrap(), host["healthy"]);
            hosts.into_iter().map(describe).collect::<Vec<_>>().join(" ")
        };

        assert_eq!(hosts("", false), "atrue afalse btrue cfalse cfalse");
        assert_eq!(hosts("", true), "atrue btrue");
        assert_eq!(hosts("b, c", false), "btrue cfalse cfalse");
        assert_eq!(hosts("x", false), "");
    }

    #[test]
    fn instances_are_reported_healthy_if_all_probes_fail() {
        let list = list(&[("a", true, Health::Unhealthy), ("b", false, Health::Healthy)]);
        let name = ServiceName::new("", "G", "shop").unwrap();
        let info = list.service_info("shop", &name, &ListFilter::default(), (7, CACHE_MS));
        let info: Value = serde_json::from_slice(&info.concat()).unwrap();

        assert_eq!(
            (&info["reachProtectionThreshold"], &info["lastRefTime"]),
            (&true.into(), &7.into())
        );
        assert_eq!(
            (&info["hosts"][0]["healthy"], &info["hosts"][1]["healthy"]),
            (&true.into(), &false.into())
        );
    }
}
