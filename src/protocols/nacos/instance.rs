//! Conversion between Nacos instances and the registry's.
//!
//! | Nacos | registry |
//! |---|---|
//! | `ip`, `port` | host and port |
//! | `weight` 1.0 | weight 100 |
//! | `enabled` is false | the status `out_of_service` |
//! | `healthy` is false at registration | the status `starting`, until the first HTTP heartbeat |
//! | `groupName` | the group, unless it is `DEFAULT_GROUP` |
//! | `clusterName` | the metadata entry [`NACOS_CLUSTER`], unless it is `DEFAULT` |
//! | `ephemeral` is false | a TCP check of the port, which the registry runs like a Consul check |

use std::collections::BTreeMap;

use serde_json::{Value, json};

use roost_core::api::Registration;
use roost_core::registry::{
    CheckStatus, CheckedService, Health, HealthCheck, Instance, NACOS_CLUSTER, PERSISTENT,
    PORT_HAS_CLOSED, WEIGHT_DEFAULT, addr, is_protocol_specific_key,
};
use roost_core::types::{PathError, ZnodePath, bare_host, map_of};

use super::fields::{ParameterError, Parameters, parse_param, string_param, string_param_or};
use super::name::{DEFAULT_CLUSTER, DEFAULT_GROUP, ServiceName, grouped_name};

/// The maximum weight that Nacos accepts.
const WEIGHT_MAX: f64 = 10_000.0;
/// The interval of the TCP check of a persistent instance.
const CHECK_INTERVAL_MS: u64 = 5_000;
/// The timeout of that check.
const CHECK_TIMEOUT_MS: u64 = 3_000;
/// The default time without a heartbeat after which an instance is unhealthy.
const DEFAULT_BEAT_TIMEOUT_MS: u64 = 15_000;
/// The default time without a heartbeat after which an instance is removed.
const DEFAULT_DELETE_TIMEOUT_MS: u64 = 30_000;
/// The default heartbeat interval.
const DEFAULT_BEAT_INTERVAL_MS: u64 = 5_000;

/// Separates the [ordinal](InstanceParams::ordinal) from the rest of a znode name.
const ORDINAL_MARK: char = '~';

/// Removes the ordinal from a znode name. Returns `None` if it has none.
pub(super) fn strip_ordinal(name: &str) -> Option<&str> {
    let (base, ordinal) = name.rsplit_once(ORDINAL_MARK)?;
    ordinal.parse::<usize>().is_ok().then_some(base)
}

/// An instance as a client describes it in a request.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct InstanceParams {
    pub(super) ip: String,
    pub(super) port: u16,
    /// `None` if the client omitted it. The same goes for `is_enabled`.
    weight: Option<f64>,
    is_healthy: bool,
    pub(super) is_enabled: Option<bool>,
    pub(super) is_ephemeral: bool,
    pub(super) cluster: String,
    pub(super) metadata: BTreeMap<String, String>,
    /// The number of earlier instances with the same address in the same batch.
    ordinal: usize,
}

/// Parses the `metadata` parameter: a JSON object, a string that contains one, or comma-separated
/// `key=value` pairs.
fn parse_metadata(fields: &Parameters) -> Result<BTreeMap<String, String>, ParameterError> {
    let raw = string_param(fields, "metadata");
    // The Go client encodes a nil map as `null`.
    if matches!(raw.trim(), "" | "null") {
        return Ok(BTreeMap::new());
    }

    if let Ok(object) = serde_json::from_str::<Parameters>(&raw) {
        let non_null = object.iter().filter(|(_, value)| !value.is_null());
        let entries =
            non_null.map(|(key, _)| (key.clone(), string_param(&object, key).into_owned()));
        return Ok(map_of(entries));
    }

    let parse_pair = |pair: &str| {
        let (key, value) = pair.split_once('=')?;
        Some((key.trim().to_owned(), value.to_owned()))
    };
    let message =
        "metadata: expected a JSON object with string values, or comma-separated key=value pairs";
    let pairs: Option<Vec<(String, String)>> = raw.split(',').map(parse_pair).collect();
    pairs.map(map_of).ok_or_else(|| ParameterError(message.to_owned()))
}

impl InstanceParams {
    /// Parses an instance from request parameters. Fails if a parameter is missing or invalid.
    pub(super) fn parse(fields: &Parameters) -> Result<InstanceParams, ParameterError> {
        let ip = string_param(fields, "ip").trim().to_owned();
        if ip.is_empty() {
            return Err(ParameterError("ip is missing".to_owned()));
        }

        let weight: Option<f64> = parse_param(fields, "weight")?;
        if let Some(weight) = weight.filter(|weight| !(0.0..=WEIGHT_MAX).contains(weight)) {
            return Err(ParameterError(format!(
                "weight is {weight}: it must be between 0 and {WEIGHT_MAX}"
            )));
        }

        let cluster = string_param_or(fields, "clusterName", "cluster").trim().to_owned();
        Ok(InstanceParams {
            ip,
            port: parse_param(fields, "port")?
                .ok_or_else(|| ParameterError("port is missing".to_owned()))?,
            weight,
            is_healthy: parse_param(fields, "healthy")?.unwrap_or(true),
            is_enabled: parse_param(fields, "enabled")?.or(parse_param(fields, "enable")?),
            is_ephemeral: parse_param(fields, "ephemeral")?.unwrap_or(true),
            cluster: if cluster.is_empty() { DEFAULT_CLUSTER.to_owned() } else { cluster },
            metadata: parse_metadata(fields)?,
            ordinal: 0,
        })
    }

    /// Tells apart the instances of a batch that share an address, as Dubbo's protocols `dubbo` and
    /// `tri` can. Exact repetitions are dropped.
    pub(super) fn number_batch(batch: Vec<InstanceParams>) -> Vec<InstanceParams> {
        let mut by_address = BTreeMap::<(String, u16), Vec<InstanceParams>>::new();
        for instance in batch {
            let group = by_address.entry((instance.ip.clone(), instance.port)).or_default();
            if !group.contains(&instance) {
                group.push(instance);
            }
        }

        let numbered = by_address.into_values().flat_map(|group| group.into_iter().enumerate());
        numbered.map(|(ordinal, instance)| InstanceParams { ordinal, ..instance }).collect()
    }

    /// Returns whether the instance has a port to connect to. Dubbo consumers register themselves
    /// with port 0, and retry until that succeeds, so such registrations are accepted but not
    /// stored.
    pub(super) fn has_port(&self) -> bool {
        self.port != 0
    }

    /// Converts the instance to a registration in the service `name`.
    pub(super) fn into_registration(self, name: &ServiceName) -> Result<Registration, PathError> {
        let path = self.path(name)?;
        let weight = self.registry_weight().unwrap_or(WEIGHT_DEFAULT);

        let mut metadata = self.metadata;
        if !self.is_ephemeral {
            port_check(&self.ip, self.port, self.is_healthy).store(&mut metadata);
        }
        if self.cluster != DEFAULT_CLUSTER {
            metadata.insert(NACOS_CLUSTER.to_owned(), self.cluster);
        }

        let status = match (self.is_enabled.unwrap_or(true), self.is_healthy) {
            (false, _) => "out_of_service",
            // For a persistent instance, the check determines the health instead.
            (true, false) if self.is_ephemeral => "starting",
            (true, _) => "up",
        };

        Ok(Registration {
            service: Some(name.service.clone()),
            namespace: Some(name.namespace.clone()),
            id: Some(path.name().to_owned()),
            host: self.ip,
            port: self.port,
            weight: Some(weight),
            metadata,
            status: Some(status.to_owned()),
            group: Some(name.group.clone()).filter(|group| group != DEFAULT_GROUP),
            ..Registration::default()
        })
    }

    /// Returns the path at which the instance is stored if it is new.
    pub(super) fn path(&self, name: &ServiceName) -> Result<ZnodePath, PathError> {
        let [prefix, suffix] = self.name_affixes(name);
        name.directory.child(&format!("{prefix}{}{suffix}", self.cluster))
    }

    /// Returns the prefix and suffix of the instance's znode name, which together identify it. The
    /// cluster goes between them.
    pub(super) fn name_affixes(&self, name: &ServiceName) -> [String; 2] {
        let marker = match self.ordinal {
            _ if !self.is_ephemeral => PERSISTENT.to_owned(),
            0 => String::new(),
            ordinal => format!("{ORDINAL_MARK}{ordinal}"),
        };
        [format!("{}#{}#", self.ip, self.port), format!("#{}{marker}", name.group)]
    }

    /// Returns the weight on the registry's scale, if the client specified one.
    pub(super) fn registry_weight(&self) -> Option<u32> {
        self.weight.map(to_registry_weight)
    }

    pub(super) fn timeouts(&self) -> BeatTimeouts {
        let unhealthy_ms =
            preserved_ms(&self.metadata, "heart.beat.timeout").unwrap_or(DEFAULT_BEAT_TIMEOUT_MS);
        let removed_ms =
            preserved_ms(&self.metadata, "ip.delete.timeout").unwrap_or(DEFAULT_DELETE_TIMEOUT_MS);
        BeatTimeouts { unhealthy_ms, grace_ms: removed_ms.saturating_sub(unhealthy_ms) }
    }
}

/// How long an instance lasts without a heartbeat.
pub(super) struct BeatTimeouts {
    /// The time after which it is unhealthy.
    pub(super) unhealthy_ms: u64,
    /// The additional time after which it is removed.
    pub(super) grace_ms: u64,
}

/// Builds the TCP check for a persistent instance.
fn port_check(ip: &str, port: u16, is_healthy: bool) -> CheckedService {
    let check = HealthCheck {
        id: format!("nacos:{ip}:{port}"),
        name: "Port of the instance".to_owned(),
        probe: Some(format!("tcp://{}", addr(ip, port))),
        interval_ms: CHECK_INTERVAL_MS,
        timeout_ms: CHECK_TIMEOUT_MS,
        // An instance that registers as unhealthy must pass a probe first.
        status: if is_healthy { CheckStatus::Passing } else { CheckStatus::Critical },
        ..HealthCheck::default()
    };

    let id = addr(ip, port);
    let node = ip.to_owned();
    CheckedService { id, node, checks: vec![check], ..CheckedService::default() }
}

/// Returns whether the [`port_check`] of a persistent instance has found that its port has closed.
/// Only the check's output records why it has failed.
fn is_port_closed(checked: &CheckedService) -> bool {
    checked.checks.iter().any(|check| check.output.ends_with(PORT_HAS_CLOSED))
}

/// Reads a positive duration from the metadata key `preserved.<name>`, which is how Nacos lets an
/// instance override its timeouts.
fn preserved_ms(metadata: &BTreeMap<String, String>, name: &str) -> Option<u64> {
    metadata.get(&format!("preserved.{name}"))?.trim().parse().ok().filter(|ms| *ms > 0)
}

/// Returns the heartbeat interval for an instance with `metadata`.
pub(super) fn beat_interval_ms(metadata: &BTreeMap<String, String>) -> u64 {
    preserved_ms(metadata, "heart.beat.interval").unwrap_or(DEFAULT_BEAT_INTERVAL_MS)
}

/// Converts a Nacos weight to the registry's scale. A positive weight never rounds to 0, which
/// would mean no traffic.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is in range")]
fn to_registry_weight(weight: f64) -> u32 {
    let rounded = (weight * f64::from(WEIGHT_DEFAULT)).round() as u32;
    if weight > 0.0 { rounded.max(1) } else { 0 }
}

/// An instance as Nacos clients see it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NacosInstance {
    pub(super) group: String,
    pub(super) cluster: String,
    /// Whether the instance appears in lists: it is up or starting, and not dead.
    pub(super) is_listed: bool,
    /// Whether the instance's status is `up`.
    pub(super) is_ready: bool,
    pub(super) health: Health,
    /// The fields as JSON, without `healthy` and the opening brace.
    pub(super) json: String,
}

impl NacosInstance {
    /// Converts an instance of `service` that was registered through any protocol.
    pub(super) fn new(
        service: &str,
        instance: &Instance,
        checked: Option<&CheckedService>,
        health: Health,
    ) -> NacosInstance {
        let group =
            instance.group.as_deref().filter(|group| !group.is_empty()).unwrap_or(DEFAULT_GROUP);
        let cluster = instance.metadata.get(NACOS_CLUSTER).map_or(DEFAULT_CLUSTER, String::as_str);

        let is_exposed = |key: &String| key != NACOS_CLUSTER && !is_protocol_specific_key(key);
        let metadata = instance.metadata.iter().filter(|(key, _)| is_exposed(key));
        let metadata = metadata.map(|(key, value)| (key.clone(), Value::from(&**value)));

        let ip = bare_host(&instance.host);
        let service = grouped_name(group, service);
        let fields = json!({
            "instanceId": format!("{ip}#{}#{cluster}#{service}", instance.port),
            "ip": ip,
            "port": instance.port,
            "weight": f64::from(instance.weight) / f64::from(WEIGHT_DEFAULT),
            "enabled": !["out_of_service", "draining"].contains(&instance.status.as_str()),
            // An instance that has only probe checks outlives its provider, so it is persistent.
            "ephemeral": checked.is_none_or(|record| record.checks.is_empty() || record.has_ttl()),
            "clusterName": cluster,
            "serviceName": service,
            "metadata": Value::Object(map_of(metadata)),
        });

        // The registry can reach a port that has closed, so the list must not protect its instance.
        let is_ready = instance.status == "up";
        let is_dead =
            is_ready && health == Health::Unhealthy && checked.is_some_and(is_port_closed);

        NacosInstance {
            group: group.to_owned(),
            cluster: cluster.to_owned(),
            // An instance that sends heartbeats stays listed for a while after the last one.
            is_listed: ["up", "starting"].contains(&instance.status.as_str())
                && (health != Health::Gone || instance.removed_after_ms.is_some()),
            is_ready,
            health: if is_dead { Health::Gone } else { health },
            json: fields.to_string().split_off(1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(fields: Value) -> Result<InstanceParams, ParameterError> {
        InstanceParams::parse(fields.as_object().unwrap())
    }

    #[test]
    fn parses_instances_as_clients_send_them() {
        let typed = json!({
            "ip": "10.0.0.7", "port": 8080, "weight": 1.5, "enabled": false, "clusterName": "HZ", "metadata": {"zone": "a", "no": null},
        });
        let strings = json!({
            "ip": " 10.0.0.7 ", "port": "8080", "weight": "1.5", "enable": "false", "cluster": "HZ", "metadata": "{\"zone\":\"a\"}",
        });
        let instance = read(typed).unwrap();
        assert_eq!(Ok(&instance), read(strings).as_ref());

        let name = ServiceName::new("dev", "RED", "shop").unwrap();
        let registration = instance.into_registration(&name).unwrap();
        assert_eq!(registration.id.as_deref(), Some("10.0.0.7#8080#HZ#RED"));
        assert_eq!((registration.weight, registration.group.as_deref()), (Some(150), Some("RED")));
        assert_eq!(registration.status.as_deref(), Some("out_of_service"));
        assert_eq!(registration.metadata[NACOS_CLUSTER], "HZ");

        let null = read(json!({"ip": "h", "port": 1, "metadata": "null"})).unwrap();
        assert!(null.metadata.is_empty());

        let pairs = read(json!({"ip": "h", "port": 1, "metadata": "a=1, b=x=y"})).unwrap();
        assert_eq!((&*pairs.metadata["a"], &*pairs.metadata["b"]), ("1", "x=y"));

        for (field, value) in [
            ("ip", json!("")),
            ("port", json!(-1)),
            ("port", json!("x")),
            ("weight", json!(-1)),
            ("weight", json!("NaN")),
            ("ephemeral", json!("maybe")),
            ("metadata", json!("x")),
            ("metadata", json!([1])),
        ] {
            let mut fields = json!({"ip": "10.0.0.7", "port": 80});
            fields[field] = value;
            let ParameterError(message) = read(fields).unwrap_err();
            assert!(message.starts_with(field), "{message}");
        }
    }

    #[test]
    fn only_the_weight_0_means_no_traffic() {
        for (weight, expected) in
            [(0.0, 0), (0.001, 1), (1.0, 100), (2.555, 256), (WEIGHT_MAX, 1_000_000)]
        {
            assert_eq!(to_registry_weight(weight), expected);
        }
    }

    #[test]
    fn metadata_overrides_the_heartbeat_timeouts() {
        let timings = |metadata: Value| {
            let instance = read(json!({"ip": "h", "port": 1, "metadata": metadata})).unwrap();
            let BeatTimeouts { unhealthy_ms, grace_ms } = instance.timeouts();
            (beat_interval_ms(&instance.metadata), (unhealthy_ms, grace_ms))
        };
        assert_eq!(timings(json!({})), (5_000, (15_000, 15_000)));

        let metadata = json!({
            "preserved.heart.beat.interval": "1000", "preserved.heart.beat.timeout": 3000, "preserved.ip.delete.timeout": "9000",
        });
        assert_eq!(timings(metadata), (1_000, (3_000, 6_000)));
        assert_eq!(
            timings(json!({"preserved.heart.beat.timeout": "0"})),
            (5_000, (15_000, 15_000))
        );
    }
}
