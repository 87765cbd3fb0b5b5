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

use super::events::is_standard_event_source;
use crate::http::answer::CLUSTER;
use crate::http::cluster::format_cluster_id;
use crate::http::request::extract::{LAST_EVENT_ID, header};
use crate::http::{HttpServer, ServiceError};

const KEEP_ALIVE_MS: HeaderName = HeaderName::from_static("roost-keep-alive-ms");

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
    /// Whether the client is a browser's `EventSource`, which can neither send these headers nor
    /// read those of the response.
    #[param(ignore)]
    pub(super) is_event_source: bool,
    /// Whether that `EventSource` continues an earlier stream.
    #[param(ignore)]
    pub(super) is_reconnecting: bool,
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

        let is_event_source = is_standard_event_source(&parts.method, &parts.headers);
        let is_reconnecting =
            is_event_source && parts.headers.get(LAST_EVENT_ID).is_some_and(|id| !id.is_empty());
        Ok(StreamHeaders { keep_alive_ms, cluster, is_event_source, is_reconnecting })
    }
}

impl StreamHeaders {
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
