//! Reads service instances from Nacos, and registers their copies there.

use futures::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use roost_client::client::{Error, Servers};
use roost_core::types::map_of;

use super::registry::{
    CONCURRENCY, CopyChange, InstanceKey, Instances, LEASE_S, MARK, MirroredInstance, Registry,
    RegistryFuture, mark_of,
};

const PROTOCOL: &str = "nacos";

/// The number of services per page.
const PAGE_SIZE: usize = 500;

/// A Nacos cluster, with URLs such as `http://host:8848/nacos`. The mirror uses the default
/// namespace.
pub(crate) struct Nacos(pub(crate) Servers);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct NacosServicesPage {
    count: usize,
    service_list: Vec<NacosService>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct NacosService {
    name: String,
    group_name: String,
}

impl Nacos {
    async fn read_instances(&self) -> Result<Instances, Error> {
        let mut names = Vec::new();
        for page in 1.. {
            let fields = [("pageNo", page), ("pageSize", PAGE_SIZE)];
            let fields = fields.map(|(name, value)| (name, value.to_string()));
            let fields = [&fields[..], &[("hasIpCount", "true".to_owned())]].concat();
            let response: NacosServicesPage =
                self.0.read(&["v1", "ns", "catalog", "services"], &fields).await?;

            let is_last = response.service_list.is_empty() || page * PAGE_SIZE >= response.count;
            let services = response.service_list.into_iter();
            names.extend(
                services.map(|service| format!("{}@@{}", service.group_name, service.name)),
            );
            if is_last {
                break;
            }
        }

        let lists = stream::iter(names).map(async |name: String| {
            self.0.read(&["v1", "ns", "instance", "list"], &[("serviceName", name)]).await
        });
        let lists: Vec<Value> = lists.buffer_unordered(CONCURRENCY).try_collect().await?;
        Ok(parse_instances(&lists))
    }
}

impl Registry for Nacos {
    fn instances(&self) -> RegistryFuture<'_, Instances> {
        Box::pin(self.read_instances())
    }

    fn change<'a>(&'a self, name: &'a InstanceKey, change: CopyChange) -> RegistryFuture<'a> {
        let mut fields = instance_params(name);
        let (method, action): (&str, &[&str]) = match change {
            CopyChange::Register(copy) => {
                let text = |field: &str| copy[field].as_str().unwrap_or_default().to_owned();
                fields.extend(["weight", "metadata"].map(|field| (field, text(field))));
                ("POST", &[])
            }
            CopyChange::Renew => ("PUT", &["beat"]),
            CopyChange::Remove => ("DELETE", &[]),
        };
        let path = [&["v1", "ns", "instance"], action].concat();
        Box::pin(async move { self.0.change(method, &path, &fields, None).await })
    }
}

fn parse_instances(services: &[Value]) -> Instances {
    let hosts = services.iter().flat_map(|service| {
        let hosts = service.get("hosts").and_then(Value::as_array).into_iter().flatten();
        let name = service.get("name").and_then(Value::as_str).unwrap_or_default();
        hosts.filter_map(move |host| parse_host(name, host.as_object()?))
    });
    map_of(hosts)
}

/// Returns the query parameters that identify an instance, whose name has the form
/// `port#ip#cluster`.
fn instance_params((service, instance): &InstanceKey) -> Vec<(&'static str, String)> {
    let mut parts = instance.splitn(3, '#').map(str::to_owned);
    let mut part = || parts.next().unwrap_or_default();
    let port = part();
    let ip = part();
    let cluster = part();
    vec![("serviceName", service.clone()), ("ip", ip), ("port", port), ("clusterName", cluster)]
}

fn parse_host(service: &str, host: &Map<String, Value>) -> Option<(InstanceKey, MirroredInstance)> {
    let text = |name: &str| Some(host.get(name)?.as_str()?.to_owned());
    let ip = text("ip")?;
    let port = host.get("port")?.as_u64()?;
    let cluster = text("clusterName").unwrap_or_default();
    let name = (service.to_owned(), format!("{port}#{ip}#{cluster}"));

    let metadata = host.get("metadata").and_then(Value::as_object).cloned().unwrap_or_default();
    let mark = metadata.get(MARK).and_then(Value::as_str);
    // roost rejects instances without a port.
    let is_copied = host.get("healthy") != Some(&Value::Bool(false)) && port != 0;
    let copy = || is_copied.then(|| build_copy(host, metadata.clone()));
    Some((name, MirroredInstance::new(PROTOCOL, mark, copy)))
}

/// Builds the additional parameters for registering a copy, and returns them with its mark.
fn build_copy(host: &Map<String, Value>, mut metadata: Map<String, Value>) -> (Value, String) {
    metadata.retain(|key, _| !key.starts_with("preserved."));
    let weight = host.get("weight").cloned().unwrap_or_else(|| json!(1.0));
    let mark = mark_of(PROTOCOL, &json!([weight, metadata]));

    metadata.insert(MARK.to_owned(), mark.clone().into());
    let lease_ms = (LEASE_S * 1_000).to_string();
    for setting in ["heart.beat.timeout", "ip.delete.timeout"] {
        metadata.insert(format!("preserved.{setting}"), lease_ms.clone().into());
    }
    let metadata = Value::Object(metadata).to_string();
    (json!({ "weight": weight.to_string(), "metadata": metadata }), mark)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_single(host: Value) -> (InstanceKey, MirroredInstance) {
        let all = parse_instances(&[json!({"name": "G@@shop", "hosts": [host]})]);
        all.into_iter().next().unwrap()
    }

    fn host(metadata: Value) -> Value {
        json!({"ip": "10.0.0.7", "port": 80, "weight": 2.0, "healthy": true, "clusterName": "HZ", "metadata": metadata})
    }

    #[test]
    fn copy_keeps_the_fields_that_consumers_read_and_has_a_lease() {
        let original = json!({"zone": "a", "preserved.heart.beat.timeout": "3000"});
        let (name, listed) = parse_single(host(original));
        let (copy, mark) = listed.copy.unwrap();
        assert_eq!(copy["weight"], "2.0");

        let metadata: Value = serde_json::from_str(copy["metadata"].as_str().unwrap()).unwrap();
        let expected = json!({"zone": "a", "roost-mirror": mark, "preserved.heart.beat.timeout": "90000",
            "preserved.ip.delete.timeout": "90000"});
        assert_eq!(metadata, expected);
        assert_eq!(
            parse_single(host(metadata)),
            (name.clone(), MirroredInstance { mark: Some(mark), copy: None })
        );

        let fields =
            instance_params(&name).into_iter().map(|(name, value)| format!("{name}={value}"));
        assert_eq!(
            fields.collect::<Vec<_>>().join("&"),
            "serviceName=G@@shop&ip=10.0.0.7&port=80&clusterName=HZ"
        );
    }

    #[test]
    fn unhealthy_instances_and_foreign_copies_are_not_copied() {
        let mut unhealthy = host(json!({}));
        unhealthy["healthy"] = false.into();
        let from_eureka = host(json!({"roost-mirror": "eureka-1"}));
        assert_eq!(
            [parse_single(unhealthy).1, parse_single(from_eureka).1],
            [MirroredInstance::default(), MirroredInstance::default()]
        );
        assert!(parse_instances(&[json!({}), json!({"hosts": [{}]})]).is_empty());
    }
}
