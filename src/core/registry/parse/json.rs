//! Parses entries with JSON data: those of Curator and the frameworks built on it, of Kratos, and
//! of serversets.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::url::Url;
use super::{Endpoint, Instance};
use crate::registry::edition::Edition;
use crate::registry::error::EntryError;
use crate::registry::instance::{WEIGHT_DEFAULT, parse_object};
use crate::types::{map_of, normalize_host};

/// The layout name of instances registered through Dubbo's application-level discovery. Each
/// application provides one or more interfaces.
pub const DUBBO_APPLICATION: &str = "dubbo_application";

/// The weight that corresponds to a Spring weight of 1, so that Spring instances can share a
/// service's traffic with other instances.
const SPRING_WEIGHT_SCALE: u32 = WEIGHT_DEFAULT;

type Object = Map<String, Value>;

/// Converts a JSON object to a string map. Numbers and booleans are converted to strings, and
/// nested values are skipped.
pub(super) fn to_string_map(object: Option<&Value>) -> BTreeMap<String, String> {
    let to_entry = |(key, value): (&String, &Value)| match value {
        Value::String(string) => Some((key.clone(), string.clone())),
        Value::Number(_) | Value::Bool(_) => Some((key.clone(), value.to_string())),
        _ => None,
    };
    map_of(object.and_then(Value::as_object).into_iter().flatten().filter_map(to_entry))
}

/// Parses the port in the field `name`. Returns `None` if the field is null or missing.
fn parse_port(edition: Edition, object: &Object, name: &str) -> Result<Option<u16>, EntryError> {
    match object.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) if text.is_empty() && edition != Edition::First => Ok(None),
        Some(value) => {
            let port = edition.parse_integer(value).and_then(|port| u16::try_from(port).ok());
            port.map(Some).ok_or_else(|| EntryError::InvalidPort {
                field: name.to_owned(),
                value: value.to_string(),
            })
        }
    }
}

/// Parses the host in the field `name` and its port. A non-zero `sslPort` takes precedence over
/// `port`.
fn parse_host_and_port(
    edition: Edition,
    object: &Object,
    name: &str,
) -> Result<(String, u16), EntryError> {
    let host = object
        .get(name)
        .and_then(Value::as_str)
        .ok_or_else(|| EntryError::MissingField(name.to_owned()))?;
    let port = match parse_port(edition, object, "sslPort")?.filter(|port| *port != 0) {
        Some(port) => Some(port),
        None => parse_port(edition, object, "port")?,
    };
    Ok((normalize_host(host), port.ok_or_else(|| EntryError::MissingField("port".to_owned()))?))
}

/// Parses a Curator service discovery entry, a format that several frameworks use.
pub(super) fn parse_curator(edition: Edition, data: Option<&[u8]>) -> Result<Instance, EntryError> {
    let json = parse_object(data)?;
    let (host, port) = parse_host_and_port(edition, &json, "address")?;
    let payload = json.get("payload").and_then(Value::as_object);
    let metadata = to_string_map(payload.and_then(|payload| payload.get("metadata")));

    let class = payload.and_then(|payload| payload.get("@class")).and_then(Value::as_str);
    let is_dubbo = metadata.keys().any(|key| key.starts_with("dubbo."));
    let layout = match class {
        _ if is_dubbo => DUBBO_APPLICATION,
        Some(class) if class.starts_with("org.springframework.") => "spring",
        _ => "curator",
    };
    let mut instance = Instance::new(layout, &host, port)?;

    let is_disabled = match json.get("enabled") {
        Some(Value::Bool(enabled)) => !enabled,
        Some(Value::String(enabled)) => enabled.eq_ignore_ascii_case("false"),
        _ => false,
    };
    match metadata.get("instance_status").map(String::as_str) {
        _ if is_disabled => instance.status = "out_of_service".to_owned(),
        None | Some("UP") => {}
        Some("DOWN") => instance.status = "out_of_service".to_owned(),
        Some(status) => instance.status = status.to_ascii_lowercase(),
    }

    instance.metadata_revision = metadata.get("dubbo.metadata.revision").cloned();
    if let Some(endpoints) = metadata.get("dubbo.endpoints") {
        instance.endpoints = parse_dubbo_endpoints(edition, &host, endpoints);
    }
    if let Some(weight) = metadata.get("weight").and_then(|weight| weight.parse::<u32>().ok()) {
        let scale = if layout == "spring" { SPRING_WEIGHT_SCALE } else { 1 };
        instance.weight = weight.saturating_mul(scale);
    }

    instance.group = metadata.get("group").cloned();
    instance.release = metadata.get("version").cloned();
    instance.metadata = metadata;
    Ok(instance)
}

/// Parses the JSON list in the metadata key `dubbo.endpoints`. Invalid endpoints are skipped.
fn parse_dubbo_endpoints(edition: Edition, host: &str, text: &str) -> Vec<Endpoint> {
    let objects: Vec<Object> = serde_json::from_slice(text.as_bytes()).unwrap_or_default();
    let endpoint = |object: Object| {
        let protocol = object.get("protocol")?.as_str()?.to_owned();
        let port = parse_port(edition, &object, "port").ok()??;
        Some(Endpoint { protocol, host: host.to_owned(), port })
    };
    objects.into_iter().filter_map(endpoint).collect()
}

/// Parses a Kratos entry. The first endpoint is used as the instance's address.
pub(super) fn parse_kratos(data: Option<&[u8]>) -> Result<Instance, EntryError> {
    let json = parse_object(data)?;
    let urls = json.get("endpoints").and_then(Value::as_array);
    let mut endpoints = Vec::new();
    for url in urls.into_iter().flatten().filter_map(Value::as_str) {
        let Url { scheme, host, port, .. } = Url::parse(url)?;
        let port = port.ok_or(EntryError::EndpointWithoutPort)?;
        endpoints.push(Endpoint { protocol: scheme, host, port });
    }

    let first =
        endpoints.first().ok_or_else(|| EntryError::MissingField("endpoints".to_owned()))?;
    let instance = Instance::new("kratos", &first.host, first.port)?;

    let release = json.get("version").and_then(Value::as_str).filter(|text| !text.is_empty());
    let release = release.map(str::to_owned);
    let metadata = to_string_map(json.get("metadata"));
    let weight = metadata.get("weight").and_then(|weight| weight.parse().ok());
    let weight = weight.unwrap_or(instance.weight);
    Ok(Instance { endpoints, release, metadata, weight, ..instance })
}

/// Parses a serverset member.
pub(super) fn parse_serverset(
    edition: Edition,
    data: Option<&[u8]>,
) -> Result<Instance, EntryError> {
    let json = parse_object(data)?;
    let service = json.get("serviceEndpoint").and_then(Value::as_object);
    let (host, port) = parse_host_and_port(
        edition,
        service.ok_or_else(|| EntryError::MissingField("serviceEndpoint".to_owned()))?,
        "host",
    )?;
    let mut instance = Instance::new("serverset", &host, port)?;
    instance.endpoints.push(Endpoint { protocol: String::new(), host, port });

    let additional = json.get("additionalEndpoints").and_then(Value::as_object);
    for (name, endpoint) in BTreeMap::from_iter(additional.into_iter().flatten()) {
        let (host, port) = parse_host_and_port(
            edition,
            endpoint.as_object().ok_or(EntryError::InvalidEndpoint)?,
            "host",
        )?;
        instance.endpoints.push(Endpoint { protocol: name.clone(), host, port });
    }

    instance.status = match json.get("status").and_then(Value::as_str).unwrap_or("ALIVE") {
        "ALIVE" => "up".to_owned(),
        "STARTING" => "starting".to_owned(),
        "STOPPING" => "draining".to_owned(),
        "STOPPED" | "DEAD" => "out_of_service".to_owned(),
        other => other.to_ascii_lowercase(),
    };

    instance.metadata = to_string_map(json.get("metadata"));
    if let Some(shard) = json.get("shard").filter(|shard| shard.is_number()) {
        instance.metadata.insert("shard".to_owned(), shard.to_string());
    }
    Ok(instance)
}
