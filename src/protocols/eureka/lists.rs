//! Serves reads from a cache. Clients poll every 30 seconds, and almost always nothing has changed.

use std::time::Duration;

use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};

use roost_cluster::node::PollingApi;
use roost_core::types::{Code, Zxid, hash};

use super::applications::hash_code_of;
use super::body::{BodyWriter, decompressing_body};
use super::format::Format;
use super::instance::service_name;
use super::page::{self, ListedApplications};
use super::request::Query;
use super::{EurekaServer, accepted_format, increment, past_deletions};
use crate::http_server::{
    BuildCost, CachedResponse, EncodedBody, StaleMark, accepts_gzip, admit, check_readiness,
};
use crate::services::discovery::freshness::confirm_if_strict;
use crate::services::discovery::retain_index;
use crate::services::{Caller, ServiceError};

/// A response that takes longer than this to render, in microseconds, is reused for `REUSE_FACTOR`
/// times its rendering time. A large list that changes constantly then takes only a small share of
/// a CPU.
const CHEAP_RENDER_US_MAX: u64 = 1_000;
const REUSE_FACTOR: u64 = 20;
/// The estimated time to render 1 KiB, in microseconds. It is not measured, so that small lists
/// stay current even on a busy machine.
const RENDER_US_PER_KIB: u64 = 20;

/// A rendered response in the cache.
#[derive(Clone)]
pub(super) struct EurekaPage {
    pub(super) text: EncodedBody,

    /// How long the response may be reused even if the registry changes.
    reuse_for: Duration,
}

impl CachedResponse for EurekaPage {
    fn bytes(&self) -> usize {
        self.text.len()
    }

    fn rest(&self) -> Duration {
        self.reuse_for
    }
}

impl EurekaPage {
    fn new(body: BodyWriter) -> EurekaPage {
        let render_us = body.text_len() as u64 / 1_024 * RENDER_US_PER_KIB;
        let reuse_us = if render_us > CHEAP_RENDER_US_MAX { render_us * REUSE_FACTOR } else { 0 };
        EurekaPage { text: body.finish(), reuse_for: Duration::from_micros(reuse_us) }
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
    record_poll(server, query);

    increment(&server.reads);
    let mark = check_freshness(server, query).await?;
    Ok(mark.add_to(respond(server, caller, query, headers).await?))
}

/// Builds the response to `query` from this node's state.
async fn respond(
    server: &EurekaServer,
    caller: &Caller,
    query: &Query,
    headers: &HeaderMap,
) -> Result<Response, ServiceError> {
    let format = accepted_format(headers);
    let takes_gzip = accepts_gzip(headers);

    let (cache_key, version, listed, _index) = {
        let mut view = server.catalogue.all(&caller.authority, "").await?;
        if matches!(query, Query::Delta) {
            past_deletions::add_to_delta(&mut view.projection, &server.node, &caller.authority);
        }
        view.projection.prune_delta();
        let version = view.projection.version();
        let generation = view.projection.generation;
        let request_hash = hash(&(&view.visibility, query, format));
        let state_hash = hash(&(generation, version.0));
        let cache_key = move |uses_gzip: bool| (hash(&(request_hash, uses_gzip)), state_hash);
        if let Some(page) = server.response_cache.get(cache_key(takes_gzip)) {
            return Ok(page.text.to_response(format.content_type()));
        }
        (cache_key, version, view.projection.find(query), retain_index(&view))
    };

    // Do not cache misses, because there is no limit to the number of unknown names.
    let listed = listed.ok_or_else(|| match query {
        // After a 403, clients fetch the full list instead.
        Query::Delta => ServiceError::with_message(
            Code::NoAuth,
            "too many changes for a delta: fetch the full registry from /eureka/apps",
        ),
        _ => ServiceError::with_message(Code::NoNode, "application or instance not found"),
    })?;

    let items = listed.iter().map(|(_, instances)| instances.len()).sum();
    let turn = |work| admit(&server.node, caller.client_network(), work);
    let render = |body| EurekaPage::new(render_body(body, query, format, &version, &listed));
    let build_page = |uses_gzip| {
        let bytes = page::estimate_bytes(&listed, format, uses_gzip);
        let build = move || render(BodyWriter::new(bytes, uses_gzip));
        server.response_cache.try_build(
            cache_key(uses_gzip),
            BuildCost { items, bytes },
            turn,
            build,
        )
    };

    match build_page(takes_gzip).await {
        Ok(page) => Ok(page.text.to_response(format.content_type())),
        Err(err) if takes_gzip => Err(err),

        // The node has no memory for the whole text, but the compressed list may fit.
        Err(err) => {
            let gzip = build_page(true).await?.text.into_gzip().ok_or(err)?;
            let body = decompressing_body(gzip, &server.node.sessions().read_memory())?;
            Ok(([(header::CONTENT_TYPE, format.content_type())], body).into_response())
        }
    }
}

/// Fails if the client should use another node.
async fn check_freshness(server: &EurekaServer, query: &Query) -> Result<StaleMark, ServiceError> {
    // py-eureka-client deadlocks if its first fetch fails on every node, and the Java client stays
    // without a list for 30 seconds.
    if !matches!(query, Query::Delta) {
        return server.gate.admit_without_refusal().await;
    }

    // A client that asks for a delta has a list, which may be newer than this node's.
    check_readiness(&server.node)?;
    server.node.monitoring().wait_for_histories().await;
    confirm_if_strict(&server.node).await?;
    Ok(StaleMark::for_local_state(&server.node))
}

/// Records the poll, so that a drain can warn about this consumer.
fn record_poll(server: &EurekaServer, query: &Query) {
    let name = match query {
        Query::App(app) => Some(service_name(app)),
        Query::All | Query::Delta | Query::Vip(_) | Query::SecureVip(_) => None,
        Query::Instance(..) => return,
    };
    server.node.watching().record_poll(PollingApi::Eureka, name.as_deref().map(|name| ("", name)));
}

fn render_body(
    mut out: BodyWriter,
    query: &Query,
    format: Format,
    (version, hash): &(Zxid, String),
    listed: &ListedApplications,
) -> BodyWriter {
    match (query, &listed[..]) {
        (Query::App(_), [(name, instances)]) => {
            page::render_application(&mut out, name, instances, format)
        }
        (Query::Instance(..), [(_, instances)]) => {
            out.text = page::render_single_instance(&instances[0].0, format);
        }
        (Query::Vip(_) | Query::SecureVip(_), _) => {
            page::render_applications(&mut out, *version, &hash_code_of(listed), listed, format);
        }
        _ => page::render_applications(&mut out, *version, hash, listed, format),
    }
    out
}
