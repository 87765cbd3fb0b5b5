//! The request headers with which a client configures a subscription.
//!
//! They are headers rather than query parameters because older nodes reject unknown parameters. A
//! node repeats them in its response, so that the client knows that they were understood.

use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use utoipa::IntoParams;

use roost_core::limits::{STREAM_KEEP_ALIVE_MS_MIN, STREAM_SIGN_MS_MAX};

use super::event_ids::{IdStyle, needs_id_first};
use super::events::is_standard_event_source;
use super::position::ClusterTag;
use crate::http::answer::CLUSTER;
use crate::http::cluster::format_cluster_id;
use crate::http::request::extract::{LAST_EVENT_ID, header};
use crate::http::{HttpServer, ServiceError};

pub(super) const KEEP_ALIVE_MS: HeaderName = HeaderName::from_static("roost-keep-alive-ms");

/// The optional headers of a request for a subscription.
#[derive(Debug, Default, IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct StreamHeaders {
    /// The longest time that a stream may stay silent, in ms, from 500 to 10000. Default: 10000.
    #[param(rename = "Roost-Keep-Alive-Ms")]
    keep_alive_ms: Option<u64>,
    /// The `Roost-Cluster` header of the response that the client resumes. If it names another
    /// cluster, the subscription starts from the current state.
    #[param(rename = "Roost-Cluster")]
    cluster: Option<String>,
    /// Whether the client is a browser's `EventSource` that continues an earlier stream. It can
    /// neither send these headers nor read those of the response.
    #[param(ignore)]
    pub(super) is_reconnecting: bool,
    #[param(ignore)]
    needs_id_first: bool,
    /// Whether the query has `bookmarks=true`.
    #[param(ignore)]
    wants_bookmarks: bool,
}

impl<S: Sync> FromRequestParts<S> for StreamHeaders {
    type Rejection = ServiceError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<StreamHeaders, ServiceError> {
        let keep_alive_ms = header(&parts.headers, &KEEP_ALIVE_MS)?;
        let keep_alive_ms = keep_alive_ms
            .map(str::parse::<u64>)
            .transpose()
            .map_err(|_| ServiceError::bad_arguments("Roost-Keep-Alive-Ms must be a whole number"))?
            .map(|ms| ms.clamp(STREAM_KEEP_ALIVE_MS_MIN, STREAM_SIGN_MS_MAX));

        let cluster = header(&parts.headers, &CLUSTER)?.map(str::to_owned);

        let is_reconnecting = is_standard_event_source(&parts.method, &parts.headers)
            && parts.headers.get(LAST_EVENT_ID).is_some_and(|id| !id.is_empty());
        Ok(StreamHeaders {
            keep_alive_ms,
            cluster,
            is_reconnecting,
            needs_id_first: needs_id_first(parts),
            wants_bookmarks: false,
        })
    }
}

impl StreamHeaders {
    /// Applies the query parameter `bookmarks`.
    pub(crate) fn with_bookmarks(self, wants_bookmarks: bool) -> StreamHeaders {
        StreamHeaders { wants_bookmarks, ..self }
    }

    /// Returns how the stream's events carry their IDs.
    pub(crate) fn id_style(&self, server: &HttpServer) -> IdStyle {
        if self.wants_bookmarks {
            IdStyle::Bookmark(ClusterTag::from_node(server.node()))
        } else if self.needs_id_first {
            IdStyle::ZxidFirst
        } else {
            IdStyle::Zxid
        }
    }

    /// Returns how long the stream may be idle before it sends a keep-alive.
    pub(crate) fn keep_alive(&self) -> Duration {
        Duration::from_millis(self.keep_alive_ms.unwrap_or(STREAM_SIGN_MS_MAX))
    }

    /// Returns whether the client's position comes from another cluster, and so means nothing here.
    pub(crate) fn is_from_other_cluster(&self, server: &HttpServer) -> bool {
        self.cluster.is_some() && self.cluster != server.node().cluster_id().map(format_cluster_id)
    }

    /// Adds the keep-alive interval to the `headers` of a response, if the client has chosen one.
    pub(crate) fn confirm(&self, headers: &mut HeaderMap) {
        if let Some(ms) = self.keep_alive_ms {
            headers.insert(KEEP_ALIVE_MS, HeaderValue::from(ms));
        }
    }
}
