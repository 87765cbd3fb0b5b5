//! Overrides that name a service instead of a pattern.
//!
//! Such an override is normally stored with the pattern `service:NAME`. It needs a path pattern for
//! each directory of instances that the name does not cover, as [`service_patterns`] explains. It
//! is then stored as several policies: `NAME`, `NAME@list-2`, `NAME@list-3` and so on. One
//! transaction sets, replaces or removes all of these parts.

use serde_json::{Map, Value};

use roost_core::access::Right;
use roost_core::policy::{self, FieldError, Kind, Pattern};
use roost_core::tree::Tree;
use roost_core::types::{AclId, Feature, KEYS, ZnodePath, parse_address};

use crate::http::{HttpServer, ServiceError};
use crate::services::admin::list_patterns;

/// Separates the name of an override from the number of an additional part.
const PART_SEPARATOR: &str = "@list-";

/// The name and fields of one policy.
pub(crate) type PolicyPart = (String, Map<String, Value>);

/// Returns the policies that a request sets. The first one is called `name`, and it is the only one
/// unless the request is an override with the field `service`.
pub(crate) async fn expand(
    server: &HttpServer,
    authority: &[AclId],
    kind: Kind,
    name: &str,
    mut fields: Map<String, Value>,
) -> Result<Vec<PolicyPart>, ServiceError> {
    if kind != Kind::Overrides {
        return Ok(vec![(name.to_owned(), fields)]);
    }

    let Some(service) = take_string(&mut fields, "service")? else {
        complete_etcd_id(&server.node().local(), &mut fields);
        return Ok(vec![(name.to_owned(), fields)]);
    };
    if fields.contains_key("pattern") {
        return Err(
            FieldError::new("service", "specify either service or pattern, not both").into()
        );
    }
    let namespace = take_string(&mut fields, "namespace")?.unwrap_or_default();

    let tree = server.latest().await?.tree;
    let mut parts = Vec::new();
    for (index, pattern) in
        service_patterns(&tree, authority, &namespace, &service)?.iter().enumerate()
    {
        let mut part = fields.clone();
        part.insert("pattern".to_owned(), Value::from(pattern.as_str()));
        complete_etcd_id(&tree, &mut part);

        // Additional parts are numbered from 2, because the first part has the plain name.
        let part_name = match index {
            0 => name.to_owned(),
            _ => format!("{name}{PART_SEPARATOR}{}", index + 1),
        };
        parts.push((part_name, part));
    }
    Ok(parts)
}

/// Returns the patterns that select the instances of a service.
///
/// The name cannot be used during an upgrade, or by a client that may only steer certain paths. It
/// never covers the Dubbo applications that provide an interface, which are services of their own.
fn service_patterns(
    tree: &Tree,
    authority: &[AclId],
    namespace: &str,
    service: &str,
) -> Result<Vec<Pattern>, ServiceError> {
    let mut patterns = list_patterns(tree, namespace, service)?;

    if let Some(name) = Pattern::for_service(namespace, service)
        && tree.has(Feature::ServiceNames)
        && tree.access().covers(authority, &name, Right::Steer)
    {
        patterns.retain(|list| !name.matches_in(tree.layouts(), &list.prefix));
        patterns.insert(0, name);
    }
    Ok(patterns)
}

/// Returns the znodes of the additional parts that the policy `name` has in `tree`.
pub(crate) fn find_additional_parts(tree: &Tree, kind: Kind, name: &str) -> Vec<ZnodePath> {
    let Some(overrides) = tree.get(&policy::kind_path(Kind::Overrides)) else { return Vec::new() };
    if kind != Kind::Overrides {
        return Vec::new();
    }

    let prefix = policy::policy_path(kind, name) + PART_SEPARATOR;
    let mut parts = Vec::new();
    for path in overrides.children_after(&prefix) {
        let Some(number) = path.as_str().strip_prefix(&prefix) else { break };
        if number.parse::<usize>().is_ok() {
            parts.push(path.clone());
        }
    }
    parts
}

/// Returns whether the znode at `path` is an additional part of the policy at `policy_path`.
pub(crate) fn is_additional_part(policy_path: &ZnodePath, path: &ZnodePath) -> bool {
    let suffix = path.as_str().strip_prefix(policy_path.as_str());
    let number = suffix.and_then(|suffix| suffix.strip_prefix(PART_SEPARATOR));
    number.is_some_and(|number| number.parse::<usize>().is_ok())
        && matches!(policy::parse_path(policy_path.as_str()), Some((Kind::Overrides, _)))
}

fn take_string(fields: &mut Map<String, Value>, name: &str) -> Result<Option<String>, FieldError> {
    match fields.remove(name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(other) => Err(FieldError::new(name, format!("expected a string, got {other}"))),
    }
}

/// Adds the leading `=` to the field `instance` if the override applies to etcd keys.
fn complete_etcd_id(tree: &Tree, fields: &mut Map<String, Value>) {
    let Some(pattern) = fields.get("pattern").and_then(Value::as_str) else { return };
    let Some(id) = fields.get("instance").and_then(Value::as_str) else { return };
    let is_for_keys = pattern.strip_prefix(KEYS).is_some_and(|rest| rest.starts_with('/'));
    if !is_for_keys || id.is_empty() || id.starts_with('=') {
        return;
    }

    // `host:port` selects an instance by its address, unless it is also the name of a key.
    let is_address = parse_address(id).is_some_and(|(_, port)| port.is_some());
    let key_path = format!("{}={id}", pattern.trim_end_matches('*'));
    if !is_address || tree.get(&key_path).is_some() {
        let full_id = format!("={id}");
        fields.insert("instance".to_owned(), Value::from(full_id));
    }
}
