//! The read-only agent endpoints. Consul clients query their local agent for what their own host
//! has registered.

use std::sync::Arc;

use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde_json::{Map, Value, json};

use roost_cluster::node::MemoryCharge;
use roost_core::registry::CheckStatus;
use roost_core::types::hash;

use super::model::{CatalogEntry, node_id};
use super::read::values_cost;
use super::request::ConsulRequest;
use super::response::{self, ConsulError};
use super::wait;
use crate::http_server::reserve_read_memory;

const CONTENT_HASH: HeaderName = HeaderName::from_static("x-consul-contenthash");

/// The Consul version that this API emulates. Clients use it for feature detection, and some reject
/// old versions.
const CONSUL_VERSION: &str = "1.20.0";
const REVISION: &str = concat!("roost-", env!("CARGO_PKG_VERSION"));

/// The statuses of a member in Consul's gossip protocol.
const MEMBER_ALIVE: u8 = 1;
const MEMBER_FAILED: u8 = 4;

/// Handles `GET /v1/agent/self`: the agent's version and datacenter, the client's node name, and
/// the cluster state.
pub(super) async fn agent_self(request: ConsulRequest) -> Response {
    let node = &request.node_name;
    let id = node_id(&request.node_name);
    let datacenter = &request.datacenter;
    let status = request.server.node.cluster().local_status();
    let index = |index: Option<u64>| index.unwrap_or_default().to_string();

    // Without a quorum, a node keeps its role in Raft, but a Consul server becomes a candidate.
    let leader = request.server.node.cluster().reachable_leader();
    let state = match status.state {
        "leader" | "follower" if leader.is_none() => "candidate",
        state => state,
    };

    // Consul capitalizes the Raft state.
    let (first, rest) = state.split_at(1);

    response::json(&json!({
        "Config": {
            "Datacenter": datacenter, "PrimaryDatacenter": datacenter, "NodeName": node, "NodeID": id,
            "Server": true, "Version": CONSUL_VERSION, "Revision": REVISION,
        },
        "DebugConfig": { "ConnectEnabled": false, "GRPCPort": -1, "GRPCTLSPort": -1 },
        "Member": {
            "Name": node, "Addr": node, "Status": MEMBER_ALIVE,
            "Tags": { "build": format!("{CONSUL_VERSION}:{REVISION}"), "dc": datacenter, "id": id, "segment": "" },
        },
        "Meta": {},
        // Consul reports all stats as strings.
        "Stats": {
            "build": { "version": CONSUL_VERSION, "revision": REVISION },
            "consul": {
                "server": "true", "known_datacenters": "1",
                "leader": (leader == Some(status.node)).to_string(),
            },
            "raft": {
                "state": first.to_uppercase() + rest, "term": status.term.to_string(),
                "last_log_index": index(status.last_log), "commit_index": index(status.committed),
                "applied_index": index(status.applied), "last_snapshot_index": index(status.snapshot),
                "num_peers": status.members.len().saturating_sub(1).to_string(),
            },
        },
    }))
}

/// Handles `GET /v1/agent/version`.
pub(super) async fn version(_: ConsulRequest) -> Response {
    response::json(&json!({
        "SHA": REVISION, "HumanVersion": CONSUL_VERSION, "FIPS": "",
    }))
}

/// Handles `GET /v1/agent/host`, which some clients use as a liveness check. Only the client's node
/// name is reported, because no agent collects statistics on its host.
pub(super) async fn host(request: ConsulRequest) -> Response {
    response::json(&json!({
        "Host": { "hostname": request.node_name, "hostid": node_id(&request.node_name) }, "CPU": null, "Disk": null, "Memory": null,
        "CollectionTime": request.server.node.wall_ms().saturating_mul(1_000_000), "Errors": null,
    }))
}

/// Handles `GET /v1/agent/members`, which lists the roost nodes as Consul servers.
pub(super) async fn members(request: ConsulRequest) -> Response {
    let unreachable = request.server.node.cluster().unreachable_members();
    let members = request.server.node.cluster().local_status().members.into_iter();
    let entries = members.map(|status| {
        let (address, port) =
            status.member.peer_addr.rsplit_once(':').unwrap_or((&status.member.peer_addr, "0"));
        let port = port.parse::<u16>().unwrap_or(0);
        let name = format!("roost-{}", status.member.node);
        let has_failed = unreachable.contains(&status.member.node);
        let state = if has_failed { MEMBER_FAILED } else { MEMBER_ALIVE };

        // The `consul` CLI recognizes servers by the `role` tag.
        let tags = json!({
            "role": "consul", "dc": request.datacenter, "id": node_id(&name), "build": CONSUL_VERSION, "vsn": "2",
            "segment": "",
        });
        json!({ "Name": name, "Addr": address, "Port": port, "Tags": tags, "Status": state })
    });

    response::json(&entries.collect())
}

/// Returns the instances that Consul clients on the caller's host have registered, as they appear
/// in discovery and subject to the caller's permissions.
async fn local_entries(request: &ConsulRequest) -> Result<Vec<Arc<CatalogEntry>>, ConsulError> {
    let view = request.server.catalogue.all(&request.caller.authority, "").await?;
    let mut entries = view.projection.on_agent(&request.node_name);
    entries.retain(|entry| entry.is_native);
    Ok(entries)
}

/// Reserves the memory to render `entries`. Fails if the node does not have it.
fn reserve_for(
    request: &ConsulRequest,
    entries: &[Arc<CatalogEntry>],
) -> Result<MemoryCharge, ConsulError> {
    let cost = values_cost(entries, CatalogEntry::response_bytes);
    Ok(reserve_read_memory(&request.server.node, cost.bytes)?)
}

/// Finds the instance on the caller's host whose service ID is in the URL.
async fn find_local_entry(
    request: &ConsulRequest,
) -> Result<Option<Arc<CatalogEntry>>, ConsulError> {
    let entries = local_entries(request).await?;
    Ok(entries.into_iter().find(|entry| entry.instance.id == request.path_param))
}

/// Renders an instance as the agent endpoints show it, including the datacenter.
fn agent_service_json(request: &ConsulRequest, entry: &CatalogEntry) -> Value {
    let mut service = entry.service_json();
    service["Datacenter"] = json!(request.datacenter);
    service
}

/// Handles `GET /v1/agent/services`: the instances on the caller's host, keyed by service ID.
pub(super) async fn services(request: ConsulRequest) -> Result<Response, ConsulError> {
    wait::catch_up_for_agent(&request).await?;
    let entries = local_entries(&request).await?;
    let _memory = reserve_for(&request, &entries)?;
    respond_by_id(
        &request,
        entries
            .iter()
            .map(|entry| (entry.instance.id.clone(), agent_service_json(&request, entry))),
    )
}

/// Handles `GET /v1/agent/checks`: the checks on the caller's host, keyed by check ID.
pub(super) async fn checks(request: ConsulRequest) -> Result<Response, ConsulError> {
    wait::catch_up_for_agent(&request).await?;
    let entries = local_entries(&request).await?;
    let _memory = reserve_for(&request, &entries)?;

    let checks = entries.iter().flat_map(|entry| entry.checks_json());
    let id = |check: &Value| check["CheckID"].as_str().unwrap_or_default().to_owned();
    respond_by_id(&request, checks.map(|check| (id(&check), check)))
}

/// Responds with a JSON object, keyed by ID, of the `entries` that match the request's filter.
fn respond_by_id(
    request: &ConsulRequest,
    entries: impl Iterator<Item = (String, Value)>,
) -> Result<Response, ConsulError> {
    let mut matching = Map::new();
    for (id, value) in entries {
        request.options.validate_filter(&value).map_err(ConsulError::bad_request)?;
        if request.options.matches(&value) {
            matching.insert(id, value);
        }
    }
    Ok(response::json(&Value::Object(matching)))
}

/// Handles `GET /v1/agent/service/{id}`. With `?hash=`, blocks until the content hash differs
/// (hash-based blocking).
pub(super) async fn service(request: ConsulRequest) -> Result<Response, ConsulError> {
    wait::catch_up_for_agent(&request).await?;
    let query = wait::Query::watch_all(&request)?;

    loop {
        let Some(entry) = find_local_entry(&request).await? else {
            let message = format!("unknown service ID: {}", request.path_param);
            return Err(ConsulError::new(StatusCode::NOT_FOUND, message));
        };

        let hash = format!("{:016x}", hash(&(&entry.instance, &entry.checks)));
        if request.options.param("hash") == Some(&hash) && query.next_change().await? {
            continue;
        }

        let mut service = agent_service_json(&request, &entry);
        service["ContentHash"] = json!(hash);
        let value = HeaderValue::from_str(&hash).expect("hex digits are a header value");
        return Ok(([(CONTENT_HASH, value)], response::json(&service)).into_response());
    }
}

/// Handles `GET /v1/agent/health/service/id/{id}`: the health of one instance on the caller's host.
pub(super) async fn health_by_id(request: ConsulRequest) -> Result<Response, ConsulError> {
    wait::catch_up_for_agent(&request).await?;
    let missing = json!({ "AggregatedStatus": "critical", "Checks": null, "Service": null });
    let first_or_missing = |entries: Vec<Value>| entries.into_iter().next().unwrap_or(missing);
    Ok(health_response(&request, find_local_entry(&request).await?.as_slice(), first_or_missing))
}

/// Handles `GET /v1/agent/health/service/name/{name}`: the health of a service's instances on the
/// caller's host.
pub(super) async fn health_by_name(request: ConsulRequest) -> Result<Response, ConsulError> {
    wait::catch_up_for_agent(&request).await?;
    let mut entries = local_entries(&request).await?;
    entries
        .retain(|entry| entry.instance.service.to_lowercase() == request.path_param.to_lowercase());
    let _memory = reserve_for(&request, &entries)?;
    Ok(health_response(&request, &entries, Value::Array))
}

/// Builds an agent health response, whose status code reflects the worst status among `entries`.
/// `body` wraps the per-instance JSON objects.
fn health_response(
    request: &ConsulRequest,
    entries: &[Arc<CatalogEntry>],
    body: impl FnOnce(Vec<Value>) -> Value,
) -> Response {
    let worst = entries.iter().map(|entry| entry.status()).max();
    let status = match worst {
        None => StatusCode::NOT_FOUND,
        Some(CheckStatus::Passing) => StatusCode::OK,
        Some(CheckStatus::Warning) => StatusCode::TOO_MANY_REQUESTS,
        Some(CheckStatus::Critical) => StatusCode::SERVICE_UNAVAILABLE,
    };

    if request.accepts_text || request.options.param("format") == Some("text") {
        return (status, worst.unwrap_or_default().name()).into_response();
    }

    let items = entries.iter().map(|entry| {
        json!({
            "AggregatedStatus": entry.status().name(), "Service": agent_service_json(request, entry), "Checks": entry.checks_json(),
        })
    });
    (status, response::json(&body(items.collect()))).into_response()
}
