//! Watches the providers of a service, as znodes.

use serde::Deserialize;
use utoipa::IntoParams;

use roost_core::watch::{Filter, WatchKind};

use super::position::Position;
use super::stream_headers::StreamHeaders;
use super::{WatchScope, open_stream};
use crate::http::services::ServiceUrl;
use crate::http::{HttpResult, LastEventId, PathParam, ReadParams, ReadRequest};

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct SinceParams {
    /// Start with the changes after this zxid, instead of with a snapshot.
    #[param(value_type = Option<u64>)]
    since: Option<Position>,
    /// Use bookmarks as event IDs. They also name the cluster, so a client that resumes with one
    /// gets a `reset` from any other cluster.
    #[serde(default)]
    bookmarks: bool,
}

/// Watches a service's providers and their data, and streams the changes as server-sent events.
///
/// The events are those of a `children_data` watch on `/services/{name}/providers`. They also
/// contain the service's instances in other layouts that the caller may watch. Each of those has
/// its own path, and its data is converted to roost's format. A Dubbo interface does not include
/// the instances of the applications that provide it: use `POST /v1/watch` for those.
#[utoipa::path(get, path = "/v1/services/{name}/subscribe", tag = "services",
    params(SinceParams, ReadParams, StreamHeaders,
        ("Last-Event-ID" = Option<u64>, Header, description = "The last zxid received. It takes precedence over `since`")),
    responses((status = 200, description = "Events `snapshot`, `change`, `reset`, `progress`, `stale` and `current`",
        body = String, content_type = "text/event-stream")))]
pub(crate) async fn subscribe_service(
    PathParam(url): PathParam<ServiceUrl>,
    ReadRequest { server, caller, params, consistency }: ReadRequest<SinceParams>,
    headers: StreamHeaders,
    LastEventId(last_event_id): LastEventId,
) -> HttpResult {
    let filter = Filter { path: url.providers_path()?, kind: WatchKind::ChildrenData };
    let scope = WatchScope { filters: vec![filter], service: Some(url.selection()) };
    let headers = headers.with_bookmarks(params.bookmarks);
    open_stream(&server, caller, consistency, headers, scope, params.since, last_event_id).await
}
