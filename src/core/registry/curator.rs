//! Exposes registrations in roost's native layout as Curator service discovery instances.
//!
//! This module defines the mapping between the paths, and the data format.
//! [`Tree::client_view`](crate::tree::Tree::client_view) applies it.

use serde_json::{Map, Value, json};

use super::instance::{Instance, WEIGHT_DEFAULT, addr};
use super::place::{DIRECTORIES, PROVIDERS};

/// The payload classes that consist of the fields `id`, `name` and `metadata`. A consumer that
/// expects one class cannot parse any other payload except null.
const PAYLOAD_CLASSES: [&str; 2] = [
    "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance",
    "org.apache.dubbo.registry.zookeeper.ZookeeperInstance",
];

/// A path in roost's native layout: one of a service's directories, or a znode inside one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NativePath<'a> {
    /// The path of the service.
    pub service: &'a str,
    /// The name of the provider, if the path refers to one.
    pub provider: Option<&'a str>,
}

impl<'a> NativePath<'a> {
    /// Parses a path in the native layout. Returns `None` if it is outside of a service's
    /// directories. Runs in O(length).
    pub fn parse(path: &'a str) -> Option<NativePath<'a>> {
        let (service, directory, entry) = split_service_path(path)?;
        if !DIRECTORIES.contains(&directory) {
            return None;
        }
        let provider = entry.filter(|name| directory == PROVIDERS && !name.contains('/'));
        Some(NativePath { service, provider })
    }

    /// Returns the path at which Curator consumers see the provider.
    pub fn curator_path(&self) -> Option<String> {
        self.provider.map(|provider| format!("{}/{provider}", self.service))
    }
}

/// Maps the path of a Curator instance to the path of its service and its equivalent in the native
/// layout.
pub fn to_native_path(path: &str) -> Option<(&str, String)> {
    let (service, name, entry) = split_service_path(path)?;
    let is_instance = entry.is_none() && !DIRECTORIES.contains(&name);
    is_instance.then(|| (service, format!("{}/{name}", native_list_path(service))))
}

/// Returns the path of the native provider list of the service at the path `service`.
pub fn native_list_path(service: &str) -> String {
    format!("{service}/{PROVIDERS}")
}

/// Splits a path under a service into the service's path, the next segment, and the remainder.
fn split_service_path(path: &str) -> Option<(&str, &str, Option<&str>)> {
    let prefix_len = match path.strip_prefix("/ns/") {
        None => 0,
        Some(rest) => path.len() - rest.len() + rest.find('/')?,
    };

    let (_, below) = path[prefix_len..].strip_prefix("/services/")?.split_once('/')?;
    let service = &path[..path.len() - below.len() - 1];
    Some(match below.split_once('/') {
        None => (service, below, None),
        Some((name, rest)) => (service, name, Some(rest)),
    })
}

/// Returns the payload class in a Curator instance's data, if roost can generate payloads of that
/// class.
pub fn payload_class(data: &[u8]) -> Option<&'static str> {
    let json: Map<String, Value> = serde_json::from_slice(data).ok()?;
    let class = json.get("payload")?.get("@class")?.as_str()?;
    PAYLOAD_CLASSES.into_iter().find(|known| *known == class)
}

/// Serializes an instance in Curator's format. `payload` is the payload class. Without one, the
/// payload is null, which every consumer can parse.
pub fn curator_data(
    (service, id): (&str, &str),
    instance: &Instance,
    registered_ms: u64,
    payload: Option<&str>,
) -> Vec<u8> {
    let is_up = instance.wants_traffic();
    let payload = payload.map(|class| {
        let mut metadata = instance.metadata.clone();
        let status = if is_up { "UP" } else { "OUT_OF_SERVICE" };
        metadata.insert("instance_status".to_owned(), status.to_owned());
        if instance.weight != WEIGHT_DEFAULT {
            let weight = instance.weight.div_ceil(WEIGHT_DEFAULT);
            metadata.entry("weight".to_owned()).or_insert_with(|| weight.to_string());
        }
        json!({"@class": class, "id": id, "name": service, "metadata": metadata})
    });

    // Keep the brackets around an IPv6 address (`[::1]`), because consumers put the address into a
    // URL.
    let address = addr(&instance.host, instance.port);
    let address = address.rsplit_once(':').map_or(instance.host.as_str(), |(host, _)| host);

    let part = |value: &str, variable: bool| json!({"value": value, "variable": variable});
    let url = [("scheme", true), ("://", false), ("address", true), (":", false), ("port", true)];
    let mut data = json!({
        "name": service,
        "id": id,
        "address": address,
        "port": instance.port,
        "sslPort": null,
        "payload": payload,
        "registrationTimeUTC": registered_ms,
        "serviceType": "DYNAMIC",
        "uriSpec": {"parts": url.map(|(value, variable)| part(value, variable))},
    });

    // Only write the field when it is false, because old Curator versions do not know it and it
    // defaults to true.
    if !is_up {
        data["enabled"] = Value::Bool(false);
    }
    data.to_string().into_bytes()
}

#[cfg(test)]
mod tests {
    use super::super::place::list_at;
    use super::*;
    use crate::registry::parse_instance;

    fn provider(data: &str) -> Instance {
        let list = list_at("/services/web/providers").unwrap();
        parse_instance(&list, "a", Some(data.as_bytes())).unwrap()
    }

    #[test]
    fn native_and_curator_paths_map_to_each_other() {
        for service in ["/services/web", "/ns/red/services/web"] {
            let own = format!("{service}/providers/a");
            let found = NativePath::parse(&own).unwrap();
            assert_eq!(found, NativePath { service, provider: Some("a") });
            let shown = found.curator_path().unwrap();
            assert_eq!(shown, format!("{service}/a"));
            assert_eq!(to_native_path(&shown), Some((service, own)));

            for directory in
                ["providers", "consumers", "consumers/c", "metadata/1", "providers/a/b"]
            {
                let path = format!("{service}/{directory}");
                let found = NativePath::parse(&path);
                assert_eq!(found, Some(NativePath { service, provider: None }), "{path}");
                assert_eq!(to_native_path(&path), None, "{path}");
            }
        }

        for path in ["/services/web", "/services", "/", "/ns/red", "/dubbo/x/providers/a"] {
            assert_eq!((NativePath::parse(path), to_native_path(path)), (None, None), "{path}");
        }
        assert_eq!(NativePath::parse("/services/web/5c8a"), None);
    }

    #[test]
    fn curator_data_describes_the_same_instance() {
        let own = provider(r#"{"host":"::1","port":80,"metadata":{"zone":"b"}}"#);
        let data = curator_data(("web", "a"), &own, 7, None);
        let json: Value = serde_json::from_slice(&data).unwrap();

        assert_eq!((&json["name"], &json["id"]), (&json!("web"), &json!("a")));
        assert_eq!((&json["address"], &json["port"]), (&json!("[::1]"), &json!(80)));
        assert_eq!((&json["payload"], json.get("enabled")), (&Value::Null, None));

        let read = parse_instance(&list_at("/services/web").unwrap(), "a", Some(&data)).unwrap();
        assert_eq!((read.addr(), read.status), (own.addr(), own.status));
    }

    #[test]
    fn a_payload_is_written_like_those_of_the_other_instances() {
        let own = provider(r#"{"host":"h","port":80,"weight":250,"metadata":{"zone":"b"}}"#);
        for class in PAYLOAD_CLASSES {
            let data = curator_data(("web", "a"), &own, 7, Some(class));
            assert_eq!(payload_class(&data), Some(class));
            let json: Value = serde_json::from_slice(&data).unwrap();
            let expected = json!({"zone": "b", "instance_status": "UP", "weight": "3"});
            assert_eq!(json["payload"]["metadata"], expected);
        }

        for other in
            [&br#"{"payload":"zone=a"}"#[..], br#"{"payload":{"@class":"x.Y"}}"#, b"", b"{}"]
        {
            assert_eq!(payload_class(other), None);
        }
    }

    #[test]
    fn an_instance_without_traffic_is_out_of_service_for_curator() {
        for state in [r#""status":"draining""#, r#""status":"out_of_service""#, r#""weight":0"#] {
            let own = provider(&format!(r#"{{"host":"h","port":80,{state}}}"#));
            let data = curator_data(("web", "a"), &own, 7, Some(PAYLOAD_CLASSES[0]));
            let json: Value = serde_json::from_slice(&data).unwrap();
            assert_eq!(json["enabled"], json!(false), "{state}");
            let status = &json["payload"]["metadata"]["instance_status"];
            assert_eq!(status, "OUT_OF_SERVICE", "{state}");
        }
    }
}
