//! Serves reads from a cache. Clients poll every 30 seconds, and almost always nothing has changed.

use std::time::Duration;

use axum::http::HeaderMap;
use axum::response::Response;

use roost_core::types::{Code, Zxid, hash};

use super::format::Format;
use super::page::{self, ListedApplications};
use super::request::Query;
use super::{EurekaServer, count, format_of};
use crate::http_server::{CachedResponse, Packed, check_readiness, takes_gzip};
use crate::services::{Caller, ServiceError};

/// A response that takes longer than this to render, in microseconds, is reused for `REUSE_FACTOR`
/// times its rendering time. A large list that changes constantly then takes only a small share of
/// a CPU.
const WORK_US_MAX: u64 = 1_000;
const REST: u64 = 20;
/// The estimated time to render 1 KiB, in microseconds. It is not measured, so that small lists
/// stay current even on a busy machine.
const KIB_US: u64 = 20;

/// A rendered response in the cache.
#[derive(Clone)]
pub(super) struct EurekaPage {
    pub(super) text: Packed,

    /// How long the response may be reused even if the registry changes.
    rest: Duration,
}

impl CachedResponse for EurekaPage {
    fn bytes(&self) -> usize {
        self.text.len()
    }

    fn rest(&self) -> Duration {
        self.rest
    }
}

impl EurekaPage {
    fn new(text: String, accepts_gzip: bool) -> EurekaPage {
        let render_us = text.len() as u64 / 1_024 * KIB_US;
        let reuse_us = if render_us > WORK_US_MAX { render_us * REST } else { 0 };
        EurekaPage { text: Packed::new(text, accepts_gzip), rest: Duration::from_micros(reuse_us) }
    }
}

/// Responds to `query`.
///
/// Fails with `no_node` if there is no such application or instance, with `no_auth` if the delta is
/// incomplete, and with another error if the client should use a different node.
pub(super) async fn read(
    server: &EurekaServer,
    caller: &Caller,
    query: &Query,
    headers: &HeaderMap,
) -> Result<Response, ServiceError> {
    count(&server.reads);
    check_readiness(&server.node)?;
    let format = format_of(headers);
    let takes_gzip = takes_gzip(headers);

    let (key, version, listed) = {
        let mut view = server.catalogue.all(&caller.authority, "").await;
        view.projection.forget();
        let version = view.projection.version();
        let generation = view.projection.edition;
        let request_hash = hash(&(&view.visibility, query, format, takes_gzip));
        let key = (request_hash, hash(&(generation, version.0)));
        if let Some(page) = server.answers.get(key) {
            return Ok(page.text.answer(format.content_type()));
        }
        (key, version, view.projection.find(query))
    };

    // Do not cache misses, because there is no limit to the number of unknown names.
    let listed = listed.ok_or_else(|| match query {
        // After a 403, clients fetch the full list instead.
        Query::Delta => {
            ServiceError::because(Code::NoAuth, "too much has changed: read /eureka/apps")
        }
        _ => ServiceError::because(Code::NoNode, "there is no such application or instance"),
    })?;

    let instances = listed.iter().map(|(_, instances)| instances.len()).sum();
    let build = || EurekaPage::new(text(query, format, version, &listed), takes_gzip);
    let page = server.answers.make(key, instances, build).await;
    Ok(page.text.answer(format.content_type()))
}

fn text(
    query: &Query,
    format: Format,
    (version, hash): (Zxid, String),
    listed: &ListedApplications,
) -> String {
    match (query, &listed[..]) {
        (Query::App(_), [(name, instances)]) => page::application(name, instances, format),
        (Query::Instance(..), [(_, instances)]) => page::instance(&instances[0].0, format),
        _ => page::applications(version, &hash, listed, format),
    }
}
