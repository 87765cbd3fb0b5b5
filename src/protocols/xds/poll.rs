//! REST polling, as used by Envoy with `api_type: REST`.

use std::collections::BTreeSet;

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use prost::Message;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use roost_core::identity::Peer;

use super::XdsServer;
use super::limits::{XDS_BODY_BYTES_MAX, XDS_SERVICES_MAX};
use super::messages::{Any, ClusterLoadAssignment};
use super::resources::ResourceKind;
use crate::http_server::{
    StaleMark, admit, build_response, check_client, plain_text_error, read_body, work_for,
};
use crate::services::ServiceError;

/// Roughly how much longer an endpoint is in JSON than in protobuf, in bytes.
const ENDPOINT_JSON_BYTES: usize = 128;

/// A `google.protobuf.Any` in JSON.
#[derive(Serialize)]
struct TypedAssignment<'a> {
    #[serde(rename = "@type")]
    type_url: &'a str,
    #[serde(flatten)]
    assignment: ClusterLoadAssignment,
}

/// A `DiscoveryRequest` in JSON. Field names may be in snake case or camel case.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PollRequest {
    /// The version of the last response that the client accepted.
    #[serde(alias = "versionInfo")]
    version_info: String,
    #[serde(alias = "resourceNames")]
    resource_names: Vec<String>,
}

/// Handles `POST /v3/discovery:endpoints`.
pub(super) async fn handle_poll(State(server): State<XdsServer>, request: Request) -> Response {
    fetch_endpoints(&server, request).await.unwrap_or_else(plain_text_error)
}

/// Responds with the requested assignments as JSON, unless the client already has this version.
async fn fetch_endpoints(server: &XdsServer, request: Request) -> Result<Response, ServiceError> {
    let (parts, body) = request.into_parts();
    let network = Peer::client_network(parts.extensions.get());
    check_client(&parts)?;
    let authority = server.authenticate(&parts.extensions)?;

    let body = read_body(
        Request::from_parts(parts, body),
        &server.0.bodies,
        "the request",
        XDS_BODY_BYTES_MAX,
    );
    let poll: PollRequest = serde_json::from_slice(&body.await?).map_err(|err| {
        ServiceError::bad_request(format!("the request is not a valid DiscoveryRequest: {err}"))
    })?;

    // Ignore duplicate names.
    let names: BTreeSet<String> = poll.resource_names.into_iter().collect();
    if names.is_empty() || names.len() > XDS_SERVICES_MAX {
        let message = format!(
            "resource_names has {} entries: expected between 1 and {XDS_SERVICES_MAX}",
            names.len()
        );
        return Err(ServiceError::bad_arguments(message));
    }

    let mark = match server.catch_up().await {
        Ok(()) => StaleMark::None,
        // A client that has a version may have it from a newer state.
        Err(_) if poll.version_info.is_empty() && server.offers_stale_state() => {
            server.0.gate.admit(network).await?;
            StaleMark::unconfirmed(server.node())
        }
        Err(err) => return Err(err),
    };

    // The version is a hash of the assignments, so it changes only when they do.
    let mut version = Xxh3::new();
    let mut assignments = Vec::new();
    let mut bytes = 0;
    for name in names {
        let (assignment, _) = server.load_assignment(&authority, &name, true).await?;
        version.update(&assignment.resource);
        bytes += assignment.resource.len() + assignment.endpoint_count * ENDPOINT_JSON_BYTES;
        assignments.push(assignment.resource);
    }

    let version_info = format!("{:016x}", version.digest());
    if version_info == poll.version_info {
        return Ok(StatusCode::NOT_MODIFIED.into_response());
    }

    admit(server.node(), network, work_for(0, bytes)).await;
    let render = || render_response(&version_info, assignments);
    let body = build_response(server.node(), network, bytes, render).await?;
    Ok(mark.add_to(([(header::CONTENT_TYPE, "application/json")], body).into_response()))
}

/// Renders a `DiscoveryResponse` with `assignments` as JSON.
fn render_response(version_info: &str, assignments: Vec<Bytes>) -> Vec<u8> {
    let type_url = ResourceKind::Endpoints.type_url();
    let mut json =
        format!(r#"{{"version_info":"{version_info}","type_url":"{type_url}","resources":["#)
            .into_bytes();

    // Decode one at a time, because decoded messages take far more memory than their JSON.
    for (index, encoded) in assignments.into_iter().enumerate() {
        let any = Any::decode(encoded).expect("it was encoded here");
        let assignment = ClusterLoadAssignment::decode(&*any.value).expect("it was encoded here");
        drop(any);

        if index > 0 {
            json.push(b',');
        }
        let resource = TypedAssignment { type_url, assignment };
        serde_json::to_writer(&mut json, &resource).expect("it is written to memory");
    }

    json.extend_from_slice(b"]}");
    json
}
