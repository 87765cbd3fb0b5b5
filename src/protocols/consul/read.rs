//! The health, catalog and status endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use axum::response::Response;
use serde_json::{Value, json};

use roost_core::registry::CheckStatus;
use roost_core::sites;
use roost_core::types::{hash, map_of};

use super::definition::WEIGHT_SCALE;
use super::model::{CatalogEntry, Check, weight_unit};
use super::nodes::{KnownNodes, NodeScope};
use super::query_options::QueryOptions;
use super::request::ConsulRequest;
use super::response::{ConsulError, json as answer_json};
use super::visible_instances::{self, Digests, VisibleInstances};
use super::wait;
use crate::http_server::BuildCost;
use crate::services::ServiceIndex;

/// The memory that a JSON value takes, as a multiple of the length of its text.
const VALUE_MEMORY_FACTOR: usize = 8;
/// The typical length of a node or of a service's name and tags in JSON, in bytes.
const ELEMENT_BYTES: usize = 200;

/// Returns the cost of rendering `entries` as JSON values, given the `text_bytes` of each.
pub(super) fn values_cost(
    entries: &[Arc<CatalogEntry>],
    text_bytes: impl Fn(&CatalogEntry) -> usize,
) -> BuildCost {
    let bytes: usize = entries.iter().map(|entry| text_bytes(entry)).sum();
    BuildCost { items: entries.len(), bytes: bytes * VALUE_MEMORY_FACTOR }
}

/// Handles `GET /v1/status/leader`: the leader's address, or an empty string if there is no leader.
pub(super) async fn leader(request: ConsulRequest) -> Response {
    let leader = request.server.node.cluster().reachable_leader();
    let members = request.server.node.cluster().local_status().members;
    let found = members.into_iter().find(|status| Some(status.member.node) == leader);
    answer_json(&json!(found.map_or(String::new(), |status| status.member.peer_addr)))
}

/// Handles `GET /v1/status/peers`.
pub(super) async fn peers(request: ConsulRequest) -> Response {
    let members = request.server.node.cluster().local_status().members.into_iter();
    answer_json(&json!(members.map(|status| status.member.peer_addr).collect::<Vec<_>>()))
}

/// Handles `GET /v1/catalog/datacenters`: this cluster and the linked sites.
pub(super) async fn datacenters(request: ConsulRequest) -> Response {
    let local = &request.datacenter;
    let tree = request.server.node.local();
    let linked = sites::links(&tree).map(|link| link.address.name);

    // As in Consul, the local datacenter comes first.
    let names: Vec<String> = std::iter::once(local.clone()).chain(linked).collect();
    answer_json(&json!(names))
}

/// Renders an entry, given the local datacenter's name, as zero or more response elements. The
/// query's filter is applied to each element.
pub(super) type Renderer = fn(&CatalogEntry, &str) -> Vec<Value>;

pub(super) fn render_health(entry: &CatalogEntry, datacenter: &str) -> Vec<Value> {
    if entry.is_draining { Vec::new() } else { vec![entry.health_json(datacenter)] }
}

pub(super) fn render_catalog(entry: &CatalogEntry, datacenter: &str) -> Vec<Value> {
    if entry.is_draining { Vec::new() } else { vec![entry.catalog_json(datacenter)] }
}

pub(super) fn render_checks(entry: &CatalogEntry, _: &str) -> Vec<Value> {
    let checks = entry.checks.iter().filter(|check| !check.is_node_check);
    checks.map(|check| entry.check_json(check)).collect()
}

fn render_node(entry: &CatalogEntry, datacenter: &str) -> Vec<Value> {
    vec![entry.node_json(datacenter)]
}

/// Handles the endpoints that read a single service. They differ only in how entries are rendered.
pub(super) async fn service(
    request: ConsulRequest,
    render: Renderer,
) -> Result<Response, ConsulError> {
    validate_filter(&request.options, render)?;
    wait::query_service(&request, render).await
}

/// Validates the filter's selectors against what `render` produces for an entry with all fields.
fn validate_filter(options: &QueryOptions, render: Renderer) -> Result<(), ConsulError> {
    if options.filter.is_none() {
        return Ok(());
    }

    let example = CatalogEntry { checks: vec![Check::default()], ..CatalogEntry::default() };
    for element in render(&example, "") {
        options.validate_filter(&element).map_err(ConsulError::bad_request)?;
    }
    Ok(())
}

/// Estimates the length of a response with all of `instances`, in bytes.
pub(super) fn estimate_list_bytes(instances: &[Arc<CatalogEntry>]) -> usize {
    instances.iter().map(|entry| entry.response_bytes()).sum()
}

/// Filters and renders `instances`. Returns a hash of the selected content, and the response body.
pub(super) fn render_instances(
    options: &QueryOptions,
    instances: &[Arc<CatalogEntry>],
    render: Renderer,
    datacenter: &str,
) -> (u64, String) {
    let mut hasher = DefaultHasher::new();
    // Encode each element at once, because a `Value` takes many times as much memory as its text.
    let mut body = String::with_capacity(estimate_list_bytes(instances));
    body.push('[');
    let unit = weight_unit(instances);

    for entry in instances.iter().filter(|entry| is_selected(options, entry)) {
        let rescaled = (unit != WEIGHT_SCALE).then(|| entry.with_weight_unit(unit));
        let entry = rescaled.as_ref().unwrap_or(entry);

        let mut values = render(entry, datacenter);
        values.retain(|value| options.matches(value));

        // Hash the content without its indexes, so that only real changes end a blocking query.
        if !values.is_empty() {
            (&entry.instance, &entry.checks, values.len()).hash(&mut hasher);
        }

        for value in values {
            if body.len() > 1 {
                body.push(',');
            }
            body.push_str(&value.to_string());
        }
    }

    (hasher.finish(), body + "]")
}

/// Returns whether `entry` passes `?passing`, `?tag` and `?node-meta`.
fn is_selected(options: &QueryOptions, entry: &CatalogEntry) -> bool {
    let has_tag =
        |tag: &String| entry.instance.tags.iter().any(|actual| actual.eq_ignore_ascii_case(tag));
    (!options.passing_only || entry.status() == CheckStatus::Passing)
        && options.tags.iter().all(has_tag)
        && options.matches_node(entry.instance.node_meta())
}

fn registrations_digest(digests: &Digests) -> u64 {
    digests.registrations
}

/// Handles `GET /v1/catalog/services`: all service names, with the tags of their instances.
///
/// A blocking query returns when an instance registers, deregisters or changes its registration,
/// but not when a check changes.
pub(super) async fn services(request: ConsulRequest) -> Result<Response, ConsulError> {
    let request = &request;
    validate_filter(&request.options, render_catalog)?;

    // Without a filter, the tag index has the whole result.
    let is_linked = || sites::links(&request.server.node.local()).next().is_some();
    if request.options.is_unfiltered() && !(request.omits_failover && is_linked()) {
        let snapshot = |index: &ServiceIndex<VisibleInstances>, _: &KnownNodes| {
            let digest = index.projection.digests.registrations;
            let tags = index.projection.tags();
            let cost = BuildCost { items: tags.len(), bytes: tags.len() * ELEMENT_BYTES };
            (cost, move || (Some(digest), json!(tags)))
        };
        return wait::query_all(request, NodeScope::None, registrations_digest, snapshot).await;
    }

    let snapshot = |index: &ServiceIndex<VisibleInstances>, _: &KnownNodes| {
        let mut entries = visible_instances::all(index);
        let cost = BuildCost { items: entries.len(), bytes: entries.len() * ELEMENT_BYTES };
        let build = move || {
            entries.retain(|entry| request.covers(entry));
            entries.retain(|entry| request.options.matches_node(entry.instance.node_meta()));
            entries
                .retain(|entry| request.options.matches(&entry.catalog_json(&request.datacenter)));

            let mut body = BTreeMap::<&str, BTreeSet<&String>>::new();
            for CatalogEntry { instance: listed, .. } in entries.iter().map(Arc::as_ref) {
                body.entry(&listed.service).or_default().extend(&listed.tags);
            }

            // Hash the registrations instead of the body, so that a blocking query also returns
            // after a change that leaves the names and tags the same.
            let content: Vec<_> =
                entries.iter().map(|entry| (&entry.instance, entry.create_index)).collect();
            (Some(hash(&content)), json!(body))
        };
        (cost, build)
    };
    wait::query_all(request, NodeScope::None, registrations_digest, snapshot).await
}

/// Handles `GET /v1/catalog/nodes`. A blocking query returns when a host appears or disappears, or
/// when a named node changes.
pub(super) async fn nodes(request: ConsulRequest) -> Result<Response, ConsulError> {
    let request = &request;
    validate_filter(&request.options, render_node)?;

    let snapshot = |index: &ServiceIndex<VisibleInstances>, nodes: &KnownNodes| {
        let mut hosts = nodes.entries();
        hosts.extend(index.projection.one_per_host(|entry| request.covers(entry)));
        let cost = values_cost(&hosts, |_| ELEMENT_BYTES);
        let build = move || {
            // The sort is stable, so a node's record takes precedence over its instances.
            hosts.sort_by(|a, b| a.instance.node.cmp(&b.instance.node));
            hosts.dedup_by(|a, b| a.instance.node == b.instance.node);

            let mut content = Vec::new();
            let mut body = Vec::new();
            for entry in &hosts {
                let node = entry.node_json(&request.datacenter);
                let options = &request.options;
                if options.matches_node(entry.instance.node_meta()) && options.matches(&node) {
                    content.push((&entry.instance.node, &entry.instance.named_node));
                    body.push(node);
                }
            }
            (Some(hash(&content)), Value::Array(body))
        };
        (cost, build)
    };
    wait::query_all(request, NodeScope::All, registrations_digest, snapshot).await
}

/// Handles `GET /v1/catalog/node/{node}`: a node and its instances, or `null` if it is unknown.
pub(super) async fn node(request: ConsulRequest) -> Result<Response, ConsulError> {
    let request = &request;
    let snapshot = |index: &ServiceIndex<VisibleInstances>, nodes: &KnownNodes| {
        let nodes = nodes.entries();
        let mut entries = on_requested_node(request, index, &nodes);
        entries.retain(|entry| request.covers(entry));
        let cost = values_cost(&entries, CatalogEntry::heap_bytes);
        let build = move || {
            let first = nodes.first().or(entries.first());
            let node = first.map(|first| first.node_json(&request.datacenter));
            let services =
                entries.iter().map(|entry| (entry.instance.id.clone(), entry.service_json()));
            let services: BTreeMap<String, Value> = map_of(services);
            (None, json!(node.map(|node| json!({ "Node": node, "Services": services }))))
        };
        (cost, build)
    };
    wait::query_all(request, NodeScope::Requested, registrations_digest, snapshot).await
}

/// Returns the instances on the node in the URL, whose entry in `nodes` has its exact spelling.
fn on_requested_node(
    request: &ConsulRequest,
    index: &ServiceIndex<VisibleInstances>,
    nodes: &[Arc<CatalogEntry>],
) -> Vec<Arc<CatalogEntry>> {
    let Some(node) = nodes.first() else { return index.projection.on_host(&request.path_param) };

    // A failover instance runs on another site's node, even if that has the same name.
    let mut instances = index.projection.on_host(&node.instance.node);
    instances.retain(|entry| entry.instance.site.is_none());
    instances
}

/// Handles `GET /v1/health/state/{state}`: all checks with the given status.
pub(super) async fn health_state(request: ConsulRequest) -> Result<Response, ConsulError> {
    let state = match request.path_param.as_str() {
        "any" => None,
        name => Some(CheckStatus::parse(name).ok_or_else(|| {
            ConsulError::bad_request(format!(
                "{name:?} is not a valid state: expected any, passing, warning or critical"
            ))
        })?),
    };

    query_checks(&request, NodeScope::Named, state).await
}

/// Handles `GET /v1/health/node/{node}`: all checks on a host.
pub(super) async fn health_node(request: ConsulRequest) -> Result<Response, ConsulError> {
    query_checks(&request, NodeScope::Requested, None).await
}

/// Responds with the checks on the requested node or on all nodes, optionally only those with
/// `status`.
async fn query_checks(
    request: &ConsulRequest,
    node_scope: NodeScope,
    status: Option<CheckStatus>,
) -> Result<Response, ConsulError> {
    validate_filter(&request.options, render_checks)?;

    let snapshot = |index: &ServiceIndex<VisibleInstances>, nodes: &KnownNodes| {
        let mut entries = nodes.entries();
        let instances = match (node_scope, status) {
            (NodeScope::Requested, _) => on_requested_node(request, index, &entries),
            (_, None | Some(CheckStatus::Passing)) => visible_instances::all(index),
            (_, Some(_)) => index.projection.not_passing(),
        };
        entries.extend(instances.into_iter().filter(|entry| request.covers(entry)));

        let cost = values_cost(&entries, |entry| entry.checks.len() * entry.check_overhead_bytes());
        let build = move || {
            entries.retain(|entry| request.options.matches_node(entry.instance.node_meta()));

            // Each instance repeats the checks of its node.
            let mut node_checks = BTreeSet::new();
            let checks = entries
                .iter()
                .flat_map(|entry| entry.checks.iter().map(move |check| (entry, check)))
                .filter(|(_, check)| status.is_none_or(|status| check.status == status))
                .filter(|&(entry, check)| {
                    !check.is_node_check || node_checks.insert((&entry.instance.node, &check.id))
                })
                .map(|(entry, check)| entry.check_json(check));
            let matching = checks.filter(|check| request.options.matches(check));
            (None, matching.collect())
        };
        (cost, build)
    };
    wait::query_all(request, node_scope, |digests| digests.checks, snapshot).await
}
