//! Parses the body of `PUT /v1/catalog/register`.

use serde_json::Value;

use roost_core::limits::CONSUL_CHECKS_MAX;
use roost_core::registry::{CatalogNode, HealthCheck};
use roost_core::types::ensure;

use super::definition::{
    ObjectFields, ServiceDefinition, take_check_definitions, take_check_status,
};

/// A node to register, optionally with one instance and with check results.
pub(super) struct CatalogDefinition {
    /// The node, with those of its checks that the request mentions.
    pub(super) node: CatalogNode,
    /// Whether an existing node keeps its addresses and metadata.
    skips_node_update: bool,
    /// The instance. Its host is empty if it uses the address of the node.
    pub(super) service: Option<ServiceDefinition>,
    /// The checks of the node's instances, each with its service ID.
    pub(super) service_checks: Vec<(String, HealthCheck)>,
}

impl CatalogDefinition {
    /// Parses the `fields` of a request about the node `name`.
    pub(super) fn parse(name: String, mut fields: ObjectFields) -> Result<Self, String> {
        let mut node = CatalogNode {
            name,
            id: fields.take_string("ID")?,
            address: fields.take_string("Address")?.unwrap_or_default(),
            tagged_addresses: fields.take_string_map("TaggedAddresses")?,
            meta: fields.take_string_map("NodeMeta")?,
            checks: Vec::new(),
        };
        let skips_node_update = fields.take_bool("SkipNodeUpdate")?;

        let service = fields.take("Service").map(parse_service).transpose()?;

        let mut service_checks = Vec::new();
        for definition in take_check_definitions(&mut fields)? {
            match parse_check(definition, &node.name)? {
                (Some(service_id), check) => service_checks.push((service_id, check)),
                (None, check) => node.checks.push(check),
            }
        }

        Ok(CatalogDefinition { node, skips_node_update, service, service_checks })
    }

    /// Returns whether the request lacks the address that it needs to update the node.
    pub(super) fn lacks_address(&self) -> bool {
        self.node.address.is_empty() && !self.skips_node_update
    }

    /// Returns the node that results from this request. Checks that it does not mention are kept.
    pub(super) fn merge_node(&self, existing: Option<CatalogNode>) -> Result<CatalogNode, String> {
        let mut node = match existing {
            Some(existing) if self.skips_node_update => existing,
            Some(CatalogNode { name, checks, .. }) => {
                CatalogNode { name, checks, ..self.node.clone() }
            }
            None => CatalogNode { checks: Vec::new(), ..self.node.clone() },
        };

        for check in &self.node.checks {
            put_check(&mut node.checks, check)?;
        }
        Ok(node)
    }
}

/// Adds `check` to `checks`, or replaces the check with the same ID.
pub(super) fn put_check(checks: &mut Vec<HealthCheck>, check: &HealthCheck) -> Result<(), String> {
    let id = &check.id;

    if let Some(known) = checks.iter_mut().find(|known| known.id == *id) {
        ensure!(
            known.is_external(),
            "check {id:?} was registered through /v1/agent, so the catalog cannot set its status"
        );
        known.clone_from(check);
    } else {
        ensure!(
            checks.len() < CONSUL_CHECKS_MAX,
            "check {id:?} exceeds the limit of {CONSUL_CHECKS_MAX} checks per node or instance"
        );
        checks.push(check.clone());
    }
    Ok(())
}

/// Parses the field `Service`.
fn parse_service(value: Value) -> Result<ServiceDefinition, String> {
    let mut fields = ObjectFields::from_value(value, "Service")?;
    let mut instance = ServiceDefinition::parse_without_checks(&mut fields, "Service")?;

    // Consul's Go client sends zeros if the application sets no weights, and Consul then uses the
    // defaults.
    if instance.weight == Some(0) {
        instance.weight = None;
        instance.service.warning_weight = None;
    }
    Ok(instance)
}

/// Parses a check on `node`, and returns it with its service ID, which a node check lacks. Its
/// `Definition` is ignored, because Consul does not run such a check either.
fn parse_check(value: Value, node: &str) -> Result<(Option<String>, HealthCheck), String> {
    let mut fields = ObjectFields::from_value(value, "a check")?;
    if let Some(other) = fields.take_string("Node")? {
        ensure!(
            other.to_lowercase() == node.to_lowercase(),
            "check node {other:?} does not match node {node:?}"
        );
    }

    let name = fields.take_string("Name")?;
    let id = fields.take_string("CheckID")?.or_else(|| name.clone());
    let output = fields.take_string("Output")?.unwrap_or_default();

    let check = HealthCheck {
        id: id.ok_or("a check needs a CheckID or a Name")?,
        name: name.unwrap_or_default(),
        notes: fields.take_string("Notes")?.unwrap_or_default(),
        status: take_check_status(&mut fields)?,
        output: HealthCheck::truncate_output(&output).to_owned(),
        ..HealthCheck::default()
    };
    Ok((fields.take_string("ServiceID")?, check))
}
