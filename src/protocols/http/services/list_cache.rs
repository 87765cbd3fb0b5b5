//! Serves the full list of a large service from a cache. Consumers poll far more often than a
//! service changes, and encoding the list means parsing every registration.

use std::slice;

use axum::body::Body;
use bytes::Bytes;

use roost_core::limits::PAGE_BYTES_MAX;
use roost_core::tree::Tree;
use roost_core::types::{Zxid, hash};

use super::json::service_body;
use crate::http::watch::events::append_json;
use crate::http::{Caller, HttpResult, HttpServer, answer};
use crate::http_server::{BUILD_MEMORY_FACTOR, BuildCost, admit, joined_body};
use crate::services::discovery::{Selection, ServiceView, view};

/// A service with fewer registrations is cheap to encode, so it is not worth any memory.
pub(super) const CACHED_ENTRIES_MIN: usize = 32;

/// Responds with the service that `selection` names. The caller must be authorized to read it.
pub(super) async fn full_list(
    server: &HttpServer,
    caller: &Caller,
    tree: &Tree,
    selection: Selection,
    healthy_only: bool,
) -> HttpResult {
    let (version, entries) = {
        let service = ServiceView::new(tree, &caller.authority, selection.clone())?;
        (service.version(), service.entry_count())
    };

    let visibility = tree.visibility(&caller.authority, &selection.namespace);
    let key = (hash(&(&selection, healthy_only, visibility)), version);
    let lists = &server.0.lists;

    let head = match lists.get(key) {
        Some(head) => head,
        None => {
            let bytes = view::estimate_large_response_bytes(tree, slice::from_ref(&selection));
            let encode = || {
                let service = ServiceView::new(tree, &caller.authority, selection.clone());
                let service = service.expect("the same view was created above");
                encode_head(&service, healthy_only, bytes)
            };

            // Like a page, a list of moderate size is never rejected for lack of memory.
            let memory_bytes = if bytes > PAGE_BYTES_MAX { bytes * BUILD_MEMORY_FACTOR } else { 0 };
            let cost = BuildCost { items: entries, bytes: memory_bytes };
            let (node, network) = (server.node(), caller.client_network());
            lists.try_build(key, cost, |work| admit(node, network, work), encode).await?
        }
    };

    Ok(answer::bytes_at(answer::JSON, tree.zxid(), with_zxid(head, tree.zxid())))
}

/// Encodes a service up to the value of its last field, `zxid`, which every write changes.
fn encode_head<'a>(service: &'a ServiceView<'a>, healthy_only: bool, capacity: usize) -> Bytes {
    let mut text = Vec::with_capacity(capacity);
    append_json(&mut text, &service_body(service, healthy_only, 0));

    debug_assert!(text.ends_with(br#""zxid":0}"#), "the zxid must be the last field");
    text.truncate(text.len() - "0}".len());
    text.shrink_to_fit();
    text.into()
}

/// Completes the result of [`encode_head`] without copying it.
fn with_zxid(head: Bytes, zxid: Zxid) -> Body {
    joined_body(vec![head, format!("{}}}", zxid.0).into()])
}
