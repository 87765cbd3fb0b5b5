//! Reads service instances from Consul, and registers their copies there.

use serde_json::{Map, Value, json};

use roost_client::client::ConsulClient;
use roost_core::types::map_of;

use super::registry::{
    CopyChange, InstanceKey, Instances, LEASE_S, MARK, MirroredInstance, Registry, RegistryFuture,
    mark_of,
};

const PROTOCOL: &str = "consul";

/// Consul's limits on an instance's metadata: the number of entries, and the lengths of keys and
/// values.
const META_MAX: usize = 64;
const META_KEY_BYTES_MAX: usize = 128;
const META_VALUE_BYTES_MAX: usize = 512;

impl Registry for ConsulClient {
    fn keeps_copies(&self) -> bool {
        true
    }

    fn instances(&self) -> RegistryFuture<'_, Instances> {
        Box::pin(async move { Ok(parse_instances(&ConsulClient::instances(self).await?)) })
    }

    fn change<'a>(&'a self, name: &'a InstanceKey, change: CopyChange) -> RegistryFuture<'a> {
        Box::pin(async move {
            match change {
                CopyChange::Register(copy) => self.register(&copy).await,
                CopyChange::Renew => self.pass(&copy_id(name)).await,
                CopyChange::Remove => self.deregister(&copy_id(name)).await,
            }
        })
    }
}

/// Parses the entries of `GET /v1/health/service/<name>`. Instances are matched across registries
/// by address, because their node names differ.
fn parse_instances(entries: &[Value]) -> Instances {
    let mut instances = Instances::new();
    for entry in entries {
        let Some((name, listed)) = parse_entry(entry) else { continue };

        // A provider that has migrated has both its own registration and a copy for a while. Prefer
        // its own registration.
        let is_registered = instances.get(&name).is_some_and(|known| known.mark.is_none());
        if listed.copy.is_some() || !is_registered {
            instances.insert(name, listed);
        }
    }
    instances
}

/// Returns the id used for both the copy of an instance and its health check.
fn copy_id((service, address): &InstanceKey) -> String {
    format!("{MARK}-{service}-{address}")
}

/// Returns `value` if it is a non-empty string.
fn non_empty_str(value: Option<&Value>) -> Option<&str> {
    value?.as_str().filter(|text| !text.is_empty())
}

fn parse_entry(entry: &Value) -> Option<(InstanceKey, MirroredInstance)> {
    let service = entry.get("Service")?.as_object()?;
    let host = non_empty_str(service.get("Address"))
        .or_else(|| non_empty_str(entry.pointer("/Node/Address")))?;
    let port = service.get("Port")?.as_u64()?;
    let name = (non_empty_str(service.get("Service"))?.to_owned(), format!("{host}:{port}"));

    let meta = service.get("Meta").and_then(Value::as_object);
    let mark = non_empty_str(meta.and_then(|meta| meta.get(MARK)));
    let checks = entry.get("Checks").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let is_critical = checks.iter().any(|check| check["Status"] == "critical");

    // Connect proxies only make sense in their own registry. roost rejects instances without a
    // port, and Consul rejects those with no weight.
    let has_weight = entry.pointer("/Service/Weights/Passing").is_none_or(|weight| *weight != 0);
    let is_copied =
        !is_critical && port != 0 && has_weight && non_empty_str(service.get("Kind")).is_none();

    let copy = || is_copied.then(|| build_copy(&name, host, service));
    let instance = MirroredInstance::new(PROTOCOL, mark, copy);
    Some((name, instance))
}

/// Builds the registration for a copy of an instance, and returns it with its mark.
fn build_copy(name: &InstanceKey, host: &str, service: &Map<String, Value>) -> (Value, String) {
    let field = |name: &str| service.get(name).cloned().unwrap_or_default();
    let meta = service.get("Meta").and_then(Value::as_object).into_iter().flatten();
    let meta = meta.filter(|(key, value)| is_valid_meta(key, value)).take(META_MAX - 1);
    let mut meta: Map<String, Value> =
        map_of(meta.map(|(key, value)| (key.clone(), value.clone())));

    let mut copy = json!({
        "Name": name.0, "Address": host, "Port": field("Port"), "Tags": field("Tags"), "Meta": meta,
        "Weights": field("Weights"),
    });

    // The mark is computed before the mirror adds its own fields.
    let mark = mark_of(PROTOCOL, &copy);
    meta.insert(MARK.to_owned(), mark.clone().into());
    let id = copy_id(name);
    copy["ID"] = id.clone().into();
    copy["Meta"] = meta.into();
    copy["Check"] = json!({
        "CheckID": id, "Name": "Renewed by roost mirror", "TTL": format!("{LEASE_S}s"), "Status": "passing",
        "DeregisterCriticalServiceAfter": "1m",
    });
    (copy, mark)
}

/// Returns whether Consul accepts this metadata entry. Other registries are more permissive.
fn is_valid_meta(key: &str, value: &Value) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    !key.is_empty()
        && key.len() <= META_KEY_BYTES_MAX
        && key.chars().all(is_allowed)
        && value.as_str().is_some_and(|value| value.len() <= META_VALUE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(id: &str, address: &str, meta: &Value, status: &str) -> Value {
        json!({
            "Node": {"Node": "h1", "Address": "10.0.0.7"}, "Checks": [{"Status": "passing"}, {"Status": status}],
            "Service": {"ID": id, "Service": "shop", "Address": address, "Port": 80, "Tags": ["v1"], "Meta": meta,
                "Weights": {"Passing": 2, "Warning": 1}, "CreateIndex": 7},
        })
    }

    fn name(address: &str) -> InstanceKey {
        ("shop".to_owned(), address.to_owned())
    }

    #[test]
    fn copy_keeps_the_fields_that_consumers_read_and_has_a_ttl() {
        let meta = json!({"zone": "a", "dubbo.url": "x", "long": "x".repeat(600)});
        let all = parse_instances(&[entry("shop-1", "", &meta, "warning")]);
        let (copy, mark) = all[&name("10.0.0.7:80")].copy.clone().unwrap();
        assert_eq!(copy["Meta"], json!({"zone": "a", "roost-mirror": mark}));
        assert_eq!((&copy["Address"], &copy["Port"]), (&json!("10.0.0.7"), &json!(80)));
        assert_eq!((&copy["Tags"], &copy["Weights"]["Passing"]), (&json!(["v1"]), &json!(2)));
        assert_eq!(
            (&copy["Check"]["TTL"], &copy["Check"]["CheckID"]),
            (&json!("90s"), &copy["ID"])
        );

        let registered = json!({"Service": {"ID": copy["ID"], "Service": "shop", "Address": "10.0.0.7", "Port": 80, "Meta": copy["Meta"]}});
        let in_target = parse_instances(std::slice::from_ref(&registered));
        assert_eq!(in_target[&name("10.0.0.7:80")].mark, Some(mark));

        // The provider has migrated and registered itself.
        let own = entry("shop-1", "10.0.0.7", &json!(null), "passing");
        for both in [[own.clone(), registered.clone()], [registered, own]] {
            assert_eq!(parse_instances(&both)[&name("10.0.0.7:80")].mark, None);
        }
    }

    #[test]
    fn unhealthy_or_unregistrable_instances_are_not_copied() {
        let mut all = [
            entry("a", "10.0.0.1", &json!({}), "critical"),
            entry("b", "10.0.0.2", &json!({}), "passing"),
            entry("c", "10.0.0.3", &json!({}), "passing"),
            entry("d", "10.0.0.4", &json!({}), "passing"),
            entry("e", "10.0.0.5", &json!({"roost-mirror": "eureka-1"}), "passing"),
        ];
        all[1]["Service"]["Port"] = 0.into();
        all[2]["Service"]["Kind"] = "connect-proxy".into();
        all[3]["Service"]["Weights"]["Passing"] = 0.into();

        let all = parse_instances(&all);
        assert_eq!(all.len(), 5);
        assert!(all.values().all(|listed| *listed == MirroredInstance::default()), "{all:?}");
        assert!(parse_instances(&[json!({}), json!(null), json!({"Service": {}})]).is_empty());
    }
}
