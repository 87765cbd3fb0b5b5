//! Consul's data model for instances and checks, and its JSON representation.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use sha1::{Digest, Sha1};

use roost_core::registry::{
    CatalogNode, CheckStatus, CheckedService, Health, HealthCheck, OUT_OF_SERVICE, STATUS_DEFAULT,
    StatusSource,
};
use roost_core::types::{Zxid, map_of};

use super::definition::WEIGHT_SCALE;
use super::host_names::{HOST_NAME_KEY, host_name, other_address};
use super::node_copy::NodeCopy;
use crate::services::{PackedLabels, Registered};

/// The memory that a string takes in addition to its text, in bytes.
const STRING_OVERHEAD_BYTES: usize = 40;
/// How much longer an entry is in JSON than in memory, apart from its checks, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 100;
/// The length of a check in JSON without its values, in bytes.
const CHECK_FIELD_NAMES_BYTES: usize = 200;

/// A health check as Consul clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Check {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) status: CheckStatus,
    pub(super) notes: String,
    pub(super) output: String,
    /// `ttl`, `http`, `tcp`, `grpc` or `maintenance`. Empty for external checks, and for the other
    /// checks that roost synthesizes.
    pub(super) kind: String,
    /// Whether the check belongs to the instance's node.
    pub(super) is_node_check: bool,
}

impl From<&HealthCheck> for Check {
    fn from(check: &HealthCheck) -> Check {
        let scheme = check.probe.as_deref().and_then(|probe| Some(probe.split_once("://")?.0));
        Check {
            id: check.id.clone(),
            name: check.name.clone(),
            status: check.status,
            notes: check.notes.clone(),
            output: check.output.clone(),
            kind: scheme.or(check.ttl_ms.map(|_| "ttl")).unwrap_or_default().to_owned(),
            is_node_check: false,
        }
    }
}

/// An instance's weights on Consul's scale, by the status of its checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ConsulWeights {
    pub(super) passing: u32,
    pub(super) warning: u32,
}

/// An instance's registration data, without its checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ConsulInstance {
    pub(super) service: String,
    pub(super) id: String,
    /// The Consul node name: a named node, or the host that registered the instance.
    pub(super) node: String,
    /// Whether `node` is the name of the registering host, whose address the instance has.
    pub(super) has_host_name: bool,
    /// The addresses other than `node` from which the instance's host sends requests.
    pub(super) agent_addresses: Vec<String>,
    /// The node's own fields, if the instance was registered through the catalog.
    pub(super) named_node: Option<Box<CatalogNode>>,
    /// The site in which the instance runs, unless that is this one.
    pub(super) site: Option<String>,
    pub(super) address: String,
    pub(super) port: u16,
    pub(super) tags: Vec<String>,
    pub(super) meta: PackedLabels,
    pub(super) tagged_addresses: BTreeMap<String, (String, u16)>,
    /// The weight on roost's scale.
    pub(super) weight: u32,
    pub(super) weights: ConsulWeights,
    pub(super) enable_tag_override: bool,
}

/// An instance with its checks and its create and modify indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct CatalogEntry {
    pub(super) instance: ConsulInstance,
    pub(super) checks: Vec<Check>,
    /// Whether the instance was registered through the agent endpoints of this site.
    pub(super) is_native: bool,
    /// Whether the instance is draining, by itself or in an evacuation. It is then left out of the
    /// lists of its service, because consumers such as Spring Cloud Consul call instances
    /// regardless of their checks.
    pub(super) is_draining: bool,
    pub(super) create_index: u64,
    pub(super) modify_index: u64,
}

impl CatalogEntry {
    /// Converts an instance that was registered through any protocol to Consul's model.
    pub(super) fn new(service: &str, registered: &Registered<'_>) -> CatalogEntry {
        let instance = &registered.instance;
        let record = registered.checked.clone().unwrap_or_default();
        let is_native = registered.checked.is_some();
        let id = if is_native { record.id.clone() } else { registered.path.name().to_owned() };

        let status = (&*instance.status, registered.status_by);
        let reason = || registered.status_reason().map(str::to_owned);
        let mut checks = visible_checks(&id, &record.checks, status, registered.health.0, reason);

        let node_copy = NodeCopy::from_metadata(&instance.metadata);
        if let Some(copy) = &node_copy {
            for check in &mut checks {
                check.is_node_check = copy.check_ids.contains(&check.id);
            }
        }
        let is_from_agent = is_native && node_copy.is_none();

        let host_name = host_name(&instance.metadata).filter(|_| is_from_agent);
        let source = host_name.map(|_| record.node.clone());
        let agent_addresses = source.into_iter().chain(other_address(instance, &record)).collect();
        let mut meta = record.client_metadata(&instance.metadata);
        meta.remove(HOST_NAME_KEY);

        // Round up, so that a small weight does not become 0.
        let passing = instance.weight.div_ceil(WEIGHT_SCALE);
        let listed = ConsulInstance {
            service: service.to_owned(),
            id,
            site: instance.site.clone(),
            address: instance.host.clone(),
            port: instance.port,
            tags: CheckedService::instance_tags(instance),
            meta: PackedLabels::new(&meta),
            node: match host_name {
                Some(name) => name.clone(),
                None if record.node.is_empty() => instance.host.clone(),
                None => record.node,
            },
            has_host_name: host_name.is_some(),
            agent_addresses,
            named_node: node_copy.map(|copy| Box::new(copy.node)),
            tagged_addresses: record.tagged_addresses,
            weight: instance.weight,
            weights: ConsulWeights {
                passing,
                warning: record.warning_weight.unwrap_or(1).min(passing),
            },
            enable_tag_override: record.enable_tag_override,
        };

        // A change of health also counts as a modification. `health.1` is the zxid of the latest
        // one.
        let modified = registered.stat.mzxid.max(registered.health.1).0;
        CatalogEntry {
            instance: listed,
            checks,
            is_native: is_from_agent && instance.site.is_none(),
            is_draining: instance.status == "draining" || registered.is_evacuated(),
            create_index: registered.stat.czxid.0,
            modify_index: modified,
        }
    }

    /// Creates an entry that has only a node and its checks.
    pub(super) fn for_node(mut node: CatalogNode, created: Zxid, modified: Zxid) -> CatalogEntry {
        let node_check = |check| Check { is_node_check: true, ..Check::from(&check) };
        let checks = node.checks.drain(..).map(node_check).collect();

        let instance = ConsulInstance {
            node: node.name.clone(),
            named_node: Some(Box::new(node)),
            ..ConsulInstance::default()
        };
        CatalogEntry {
            instance,
            checks,
            create_index: created.0,
            modify_index: modified.0,
            ..CatalogEntry::default()
        }
    }

    /// Returns the datacenter in which the instance runs, given the name of the `local` one.
    fn datacenter<'a>(&'a self, local: &'a str) -> &'a str {
        self.instance.site.as_deref().unwrap_or(local)
    }

    /// Estimates the memory that the entry refers to, in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        let ConsulInstance { service, id, node, address, meta, tagged_addresses, .. } =
            &self.instance;
        let node_fields = self.instance.named_node.iter().flat_map(|node| {
            node.meta.iter().chain(&node.tagged_addresses).flat_map(|(key, value)| [key, value])
        });
        let check_fields = self
            .checks
            .iter()
            .flat_map(|check| [&check.id, &check.name, &check.notes, &check.output, &check.kind]);

        let texts = [service, id, node, address].into_iter().chain(&self.instance.tags);
        let texts = texts.chain(tagged_addresses.keys()).chain(node_fields).chain(check_fields);
        texts.map(|text| STRING_OVERHEAD_BYTES + text.len()).sum::<usize>() + meta.heap_bytes()
    }

    /// Estimates the size of the entry in the largest kind of response, in bytes.
    pub(super) fn response_bytes(&self) -> usize {
        let checks_bytes = self.checks.len() * self.check_overhead_bytes();
        ENTRY_OVERHEAD_BYTES + self.heap_bytes() + checks_bytes
    }

    /// Estimates what each check adds to a response apart from its own texts, in bytes. It repeats
    /// the tags of its instance.
    pub(super) fn check_overhead_bytes(&self) -> usize {
        let tags = self.instance.tags.iter().map(|tag| tag.len() + r#""","#.len());
        CHECK_FIELD_NAMES_BYTES + tags.sum::<usize>()
    }

    /// Returns the worst status among the checks.
    pub(super) fn status(&self) -> CheckStatus {
        self.checks.iter().map(|check| check.status).max().unwrap_or(CheckStatus::Passing)
    }

    /// Renders an element of the `/v1/health/service` response.
    pub(super) fn health_json(&self, datacenter: &str) -> Value {
        let mut service = self.service_json();
        service["CreateIndex"] = json!(self.create_index);
        service["ModifyIndex"] = json!(self.modify_index);
        json!({ "Node": self.node_json(datacenter), "Service": service, "Checks": self.checks_json() })
    }

    /// Renders the `Service` object that health and agent responses share.
    pub(super) fn service_json(&self) -> Value {
        let ConsulInstance { service, id, port, tags, meta, enable_tag_override, .. } =
            &self.instance;
        let address = self.instance.service_address();
        json!({
            "ID": id, "Service": service, "Tags": tags, "Address": address, "Port": port, "Meta": meta,
            "TaggedAddresses": self.instance.tagged_addresses_json(), "Weights": self.instance.weights_json(), "EnableTagOverride": enable_tag_override,
        })
    }

    /// Renders an element of the `/v1/catalog/service` response.
    pub(super) fn catalog_json(&self, datacenter: &str) -> Value {
        let CatalogEntry {
            instance: listed, create_index: created, modify_index: modified, ..
        } = self;
        json!({
            "ID": listed.node_id(), "Node": listed.node, "Address": listed.node_address(), "Datacenter": self.datacenter(datacenter),
            "TaggedAddresses": listed.node_tagged_addresses(), "NodeMeta": listed.node_meta(),
            "ServiceID": listed.id, "ServiceName": listed.service, "ServiceTags": listed.tags,
            "ServiceAddress": listed.service_address(), "ServicePort": listed.port, "ServiceMeta": listed.meta,
            "ServiceTaggedAddresses": listed.tagged_addresses_json(), "ServiceWeights": listed.weights_json(),
            "ServiceEnableTagOverride": listed.enable_tag_override, "CreateIndex": created, "ModifyIndex": modified,
        })
    }

    pub(super) fn checks_json(&self) -> Vec<Value> {
        self.checks.iter().map(|check| self.check_json(check)).collect()
    }

    pub(super) fn check_json(&self, check: &Check) -> Value {
        let owner = if check.is_node_check { &ConsulInstance::default() } else { &self.instance };
        json!({
            "Node": self.instance.node, "CheckID": check.id, "Name": check.name, "Status": check.status.name(), "Notes": check.notes,
            "Output": check.output, "ServiceID": owner.id, "ServiceName": owner.service, "ServiceTags": owner.tags,
            "Type": check.kind, "Definition": {}, "CreateIndex": self.create_index, "ModifyIndex": self.modify_index,
        })
    }

    /// Renders the instance's host as a Consul node.
    pub(super) fn node_json(&self, datacenter: &str) -> Value {
        let listed = &self.instance;
        let modified =
            if listed.named_node.is_some() { self.modify_index } else { self.create_index };
        json!({
            "ID": listed.node_id(), "Node": listed.node, "Address": listed.node_address(), "Datacenter": self.datacenter(datacenter),
            "TaggedAddresses": listed.node_tagged_addresses(), "Meta": listed.node_meta(),
            "CreateIndex": self.create_index, "ModifyIndex": modified,
        })
    }

    /// Returns a copy whose Consul weights are expressed in multiples of `unit`.
    pub(super) fn with_weight_unit(&self, unit: u32) -> CatalogEntry {
        let mut entry = self.clone();
        let passing = self.instance.weight / unit;
        let warning = self.instance.weights.warning.saturating_mul(WEIGHT_SCALE / unit);
        entry.instance.weights = ConsulWeights { passing, warning: warning.min(passing) };
        entry
    }
}

/// Returns the roost weight that a Consul weight of 1 stands for among `instances`. This is
/// `WEIGHT_SCALE`, unless a smaller unit is needed to express all their weights as integers.
pub(super) fn weight_unit(instances: &[Arc<CatalogEntry>]) -> u32 {
    instances.iter().map(|entry| entry.instance.weight).fold(WEIGHT_SCALE, gcd)
}

fn gcd(mut a: u32, mut b: u32) -> u32 {
    while b != 0 {
        (a, b) = (b, a % b);
    }
    a
}

static EMPTY_MAP: BTreeMap<String, String> = BTreeMap::new();

impl ConsulInstance {
    fn node_id(&self) -> String {
        let chosen = self.named_node.as_ref().and_then(|node| node.id.clone());
        chosen.unwrap_or_else(|| node_id(&self.node))
    }

    /// Returns the instance's own address. An empty one makes clients use the node's.
    fn service_address(&self) -> &str {
        if self.has_host_name { "" } else { &self.address }
    }

    fn node_address(&self) -> &str {
        self.named_node.as_ref().map_or(&self.address, |node| &node.address)
    }

    fn node_tagged_addresses(&self) -> &BTreeMap<String, String> {
        self.named_node.as_ref().map_or(&EMPTY_MAP, |node| &node.tagged_addresses)
    }

    pub(super) fn node_meta(&self) -> &BTreeMap<String, String> {
        self.named_node.as_ref().map_or(&EMPTY_MAP, |node| &node.meta)
    }

    fn tagged_addresses_json(&self) -> Value {
        let address = |(name, (address, port)): (&String, &(String, u16))| {
            (name.clone(), json!({ "Address": address, "Port": port }))
        };
        Value::Object(map_of(self.tagged_addresses.iter().map(address)))
    }

    fn weights_json(&self) -> Value {
        json!({ "Passing": self.weights.passing, "Warning": self.weights.warning })
    }
}

/// Returns the node ID of `host`: a name-based UUID (version 5, RFC 9562). Clients identify an
/// instance by node ID and service ID, because the service ID is only unique per host.
pub(super) fn node_id(host: &str) -> String {
    // The UUID namespace for DNS names.
    let mut id =
        Sha1::new_with_prefix(0x6ba7_b810_9dad_11d1_80b4_00c0_4fd4_30c8_u128.to_be_bytes());
    id.update(host);
    let bytes = id.finalize();
    let mut bytes: [u8; 16] = std::array::from_fn(|index| bytes[index]);

    // Set the version and variant bits.
    bytes[6] = (bytes[6] & 0x0f) | 0x50;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;

    let digits = format!("{:032x}", u128::from_be_bytes(bytes));
    [&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]].join("-")
}

/// Returns the checks that Consul clients see: the `registered` ones, plus synthetic checks for
/// what only the registry knows. `reason` returns the operator's reason for a status override.
fn visible_checks(
    id: &str,
    registered: &[HealthCheck],
    (status, status_by): (&str, StatusSource),
    health: Health,
    reason: impl FnOnce() -> Option<String>,
) -> Vec<Check> {
    let mut checks: Vec<Check> = registered.iter().map(Check::from).collect();

    // A status that does not come from the checks is shown as an extra critical check.
    if status != STATUS_DEFAULT && status_by != StatusSource::Checks {
        checks.push(match (status, reason()) {
            // Only an operator's override counts as maintenance mode.
            (OUT_OF_SERVICE, Some(reason)) => Check {
                id: format!("_service_maintenance:{id}"),
                name: "Service Maintenance Mode".to_owned(),
                notes: reason,
                kind: "maintenance".to_owned(),
                ..Check::default()
            },
            (status, _) => Check {
                id: format!("status:{id}"),
                name: "Instance status".to_owned(),
                output: format!("the instance is {status}"),
                ..Check::default()
            },
        });
    }

    let is_failing = health >= Health::Unhealthy;
    if checks.is_empty() || is_failing && registered.is_empty() {
        // Clients such as Fabio only use instances that have a passing check, and some recognize
        // service checks by their ID.
        let (status, output) = if is_failing {
            (CheckStatus::Critical, "the registry's health probes are failing")
        } else {
            (CheckStatus::Passing, "the instance is registered")
        };
        let id = format!("service:{id}");
        let name = "Registry health check".to_owned();
        let check = Check { id, name, status, output: output.to_owned(), ..Check::default() };
        checks.insert(0, check);
    }
    checks
}

#[cfg(test)]
mod tests {
    use roost_core::registry::{Instance, effective};

    use super::*;

    #[test]
    fn checks_reflect_instance_status_and_health() {
        let ttl = |status| CheckedService {
            checks: vec![HealthCheck {
                id: "ttl".to_owned(),
                ttl_ms: Some(1),
                status,
                ..HealthCheck::default()
            }],
            ..CheckedService::default()
        };
        let passing = ttl(CheckStatus::Passing);
        let critical = ttl(CheckStatus::Critical);
        let plain = CheckedService::default();

        for (status, health, record, is_overridden, expected) in [
            ("up", Health::Healthy, None, false, "service:a passing"),
            ("up", Health::Suspect, None, false, "service:a passing"),
            ("up", Health::Healthy, Some(&plain), false, "service:a passing"),
            ("up", Health::Unhealthy, None, false, "service:a critical"),
            ("up", Health::Gone, None, false, "service:a critical"),
            ("up", Health::Gone, Some(&passing), false, "ttl critical"),
            ("out_of_service", Health::Healthy, None, true, "_service_maintenance:a critical"),
            ("draining", Health::Healthy, None, true, "status:a critical"),
            ("up", Health::Healthy, Some(&passing), false, "ttl passing"),
            ("up", Health::Unhealthy, Some(&passing), false, "ttl critical"),
            ("starting", Health::Healthy, Some(&critical), false, "ttl critical"),
            ("out_of_service", Health::Healthy, Some(&critical), false, "ttl critical"),
            (
                "out_of_service",
                Health::Healthy,
                Some(&passing),
                true,
                "ttl passing, _service_maintenance:a critical",
            ),
        ] {
            let mut registered = Instance::new("roost", "h", 80).unwrap();
            status.clone_into(&mut registered.status);
            if let Some(record) = record {
                record.store(&mut registered.metadata);
            }
            let original = is_overridden.then(|| ("/status".to_owned(), json!("up")));
            let resolved = effective("a", registered, &original.into_iter().collect(), health);

            let status = (&*resolved.instance.status, resolved.status_by);
            let record = resolved.checked.map_or_else(Vec::new, |record| record.checks);
            let reason = || is_overridden.then(|| "disk".to_owned());
            let checks = visible_checks("a", &record, status, health, reason);

            let describe = |check: &Check| format!("{} {}", check.id, check.status.name());
            let actual: Vec<String> = checks.iter().map(describe).collect();
            assert_eq!(actual.join(", "), expected, "{status:?} {health:?}");
        }
    }

    #[test]
    fn entry_json_has_the_fields_that_clients_read() {
        let listed = ConsulInstance {
            service: "shop".to_owned(),
            id: "shop-1".to_owned(),
            node: "h1".to_owned(),
            address: "10.0.0.7".to_owned(),
            port: 8080,
            tags: vec!["v1".to_owned()],
            meta: PackedLabels::new(&BTreeMap::from([("zone".to_owned(), "a".to_owned())])),
            weights: ConsulWeights { passing: 1, warning: 1 },
            ..ConsulInstance::default()
        };
        let entry = CatalogEntry {
            instance: listed,
            create_index: 9,
            modify_index: 12,
            ..CatalogEntry::default()
        };

        let health = entry.health_json("dc1");
        assert_eq!(
            health["Service"],
            json!({"ID": "shop-1", "Service": "shop", "Tags": ["v1"], "Address": "10.0.0.7", "Port": 8080, "Meta": {"zone": "a"},
                "Weights": {"Passing": 1, "Warning": 1}, "EnableTagOverride": false, "TaggedAddresses": {}, "CreateIndex": 9, "ModifyIndex": 12})
        );
        assert_eq!(
            (&health["Node"]["Node"], &health["Node"]["Datacenter"]),
            (&json!("h1"), &json!("dc1"))
        );

        // The result of `uuid.uuid5(uuid.NAMESPACE_DNS, "h1")` in Python.
        let id = json!("8839d356-f787-5a0b-8010-d454645c55f8");
        assert_eq!(health["Node"]["ID"], id);

        let catalog = entry.catalog_json("dc1");
        for (field, value) in [
            ("ID", id),
            ("Node", json!("h1")),
            ("Address", json!("10.0.0.7")),
            ("ServiceID", json!("shop-1")),
            ("ServiceName", json!("shop")),
            ("ServiceAddress", json!("10.0.0.7")),
            ("ServicePort", json!(8080)),
            ("ServiceTags", json!(["v1"])),
            ("ServiceMeta", json!({"zone": "a"})),
        ] {
            assert_eq!(catalog[field], value, "{field}");
        }
    }
}
