//! Cheap requests for polling clients: has anything changed at all, and have particular services
//! changed?

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::Uri;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use utoipa::ToSchema;

use roost_cluster::node::ZxidStream;
use roost_core::access::Right;
use roost_core::api::{ServiceVersion, Versions};
use roost_core::limits::{SERVICES_PER_REQUEST_MAX, STREAM_SILENCE_MS_MAX};
use roost_core::tree::Tree;
use roost_core::types::{Code, Zxid};

use super::json::format_checksum;
use crate::http::request::extract::{LastEventId, parse_query};
use crate::http::request::{fields, read};
use crate::http::watch::event_ids::IdStyle;
use crate::http::watch::events::{EventSource, write_event};
use crate::http::watch::staleness::Staleness;
use crate::http::watch::stream_headers::StreamHeaders;
use crate::http::{
    Caller, HttpResult, HttpServer, Json, ReadParams, ReadRequest, ServiceError, in_range,
};
use crate::services::discovery::{Selection, ServiceView, view};

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Version {
    /// The version of the entire state, which increases with every change.
    zxid: u64,
}

/// Returns the version of the entire state.
#[utoipa::path(get, path = "/v1/version", tag = "services", params(ReadParams),
    responses((status = 200, description = "The version", body = Version)))]
pub(crate) async fn get_version(server: HttpServer, uri: Uri) -> HttpResult {
    // There is no `Caller` extractor here: this needs no permission, and must also work for clients
    // whose tokens have expired.
    let params: ReadParams = parse_query(&uri, fields::from_query)?;
    let view = params.view(&server).await?;
    let zxid = view.tree.zxid();
    read::respond(&view, &Version { zxid: zxid.0 })
}

/// Streams the version of the entire state as server-sent events. Changes in quick succession may
/// share one event.
#[utoipa::path(get, path = "/v1/version/watch", tag = "services", params(ReadParams, StreamHeaders),
    responses((status = 200, description = "`version` events with the data `{\"zxid\": …}`, and the events `stale` and `current`",
        body = String, content_type = "text/event-stream")))]
pub(crate) async fn watch_version(
    server: HttpServer,
    uri: Uri,
    headers: StreamHeaders,
    last_event_id: Result<LastEventId, ServiceError>,
) -> HttpResult {
    let params: ReadParams = parse_query(&uri, fields::from_query)?;
    // Released versions accept any value in this header.
    let position = last_event_id.ok().and_then(|LastEventId(zxid)| zxid);
    let staleness = Staleness::admit(&server, params, headers, position).await?;

    let events = VersionEvents { zxids: server.node().watching().zxids(), last: Zxid(0) };
    Ok(staleness.stream(Vec::new(), events))
}

struct VersionEvents {
    zxids: ZxidStream,
    last: Zxid,
}

impl EventSource for VersionEvents {
    async fn write(&mut self, out: &mut Vec<u8>) -> bool {
        let idle_timeout = Duration::from_millis(STREAM_SILENCE_MS_MAX);
        // On a timeout, repeat the last version to keep the connection alive.
        if let Ok(next) = timeout(idle_timeout, self.zxids.next()).await {
            let Some(zxid) = next else { return false };
            self.last = zxid;
        }
        write_event(out, "version", &Version { zxid: self.last.0 });
        IdStyle::Zxid.end_event(out, self.last);
        true
    }
}

#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct AskVersions {
    /// The service names.
    services: Vec<String>,
    /// The services' namespace. Default: the default namespace.
    #[serde(default)]
    namespace: String,
    /// Consider only instances of this layout.
    layout: Option<String>,
}

/// Returns the revision and checksum of each of several services.
#[utoipa::path(post, path = "/v1/versions", tag = "services", params(ReadParams),
    request_body = AskVersions,
    responses((status = 200, description = "The revision and checksum of each service", body = Versions)))]
pub(crate) async fn versions(
    ReadRequest { server, caller, consistency: fresh, .. }: ReadRequest,
    Json(body): Json<AskVersions>,
) -> HttpResult {
    in_range("the number of services", body.services.len(), 0..=SERVICES_PER_REQUEST_MAX)?;
    let view = fresh.view(&server).await?;

    let mut versions = BTreeMap::new();
    let mut refused = BTreeMap::new();
    for name in &body.services {
        let selection = Selection {
            namespace: body.namespace.clone(),
            service: name.clone(),
            layout: body.layout.clone(),
            ..Selection::default()
        };
        selection.check_layout(&view.tree)?;
        match service_version(&server, &caller, &view.tree, selection) {
            Ok(version) => {
                versions.insert(name.clone(), version);
            }

            // Services that do not exist are omitted from the response.
            Err(err) if err.has_code(Code::NoNode) => {}
            Err(err) if err.has_code(Code::NoAuth) => {
                refused.insert(name.clone(), err.into_message());
            }
            Err(err) => return Err(err),
        }
    }

    let zxid = view.tree.zxid();
    read::respond(&view, &Versions { versions, refused, zxid: zxid.0 })
}

fn service_version(
    server: &HttpServer,
    caller: &Caller,
    tree: &Tree,
    selection: Selection,
) -> Result<ServiceVersion, ServiceError> {
    view::authorize_subscriber(server.node(), caller, tree, &selection, Right::Read)?;
    let (revision, sign) =
        ServiceView::new(tree, &caller.authority, selection)?.revision_and_checksum(true);
    Ok(ServiceVersion { revision: revision.0, sign: format_checksum(sign) })
}
