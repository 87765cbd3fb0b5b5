//! The `/v1/kv` endpoints, which read, write, lock and delete keys.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use roost_cluster::blocking::SMALL_MAX;
use roost_cluster::node::{Work, reach_of};
use roost_core::limits::{CONSUL_VALUE_BYTES_MAX, KEY_RANGE_BYTES_MAX};
use roost_core::tree::Tree;
use roost_core::types::{
    CONSUL_KEYS, ConsulConflict, ConsulEntry, ConsulOperation, ConsulVerb, Data, Error, PathError,
    SessionId, ZnodePath, Zxid, hash,
};
use roost_core::watch::WatchKind;

use super::ConsulServer;
use super::query_options::QueryOptions;
use super::request::ConsulRequest;
use super::response::{ConsulError, IndexedBody, JSON, json as json_response};
use super::store::{self, QueryResult};
use super::write::RawBody;
use crate::http_server::{EncodedBody, build_response, work_for};
use crate::services::ServiceError;

/// The approximate size of an entry in a response without its key and value, in bytes.
const ENTRY_BYTES: usize = 100;

/// Handles `GET /v1/kv/{key}`. The parameters `keys`, `recurse` and `raw` count whatever their
/// value is, and take precedence in that order.
pub(super) async fn get(request: ConsulRequest) -> Result<Response, ConsulError> {
    let has = |name: &str| request.options.param(name).is_some();
    let (names_only, recurse, raw) = (has("keys"), has("recurse"), has("raw"));

    if names_only || recurse {
        list(&request, names_only).await
    } else {
        get_key(&request, raw).await
    }
}

async fn get_key(request: &ConsulRequest, is_raw: bool) -> Result<Response, ConsulError> {
    let key = &request.path_param;
    let path = key_path(key)?;
    let authority = &request.caller.authority;

    let node = &request.server.node;
    let right = store::query_right(request);
    node.access().permit_at(SessionId::NONE, authority, path.as_str(), right)?;
    node.access().admit_subscription(
        SessionId::NONE,
        authority,
        path.as_str(),
        reach_of(WatchKind::Data),
    )?;

    let read = |tree: &Tree| -> Result<QueryResult<Option<ConsulEntry>>, ConsulError> {
        let entry = tree
            .consul_entry(key, authority)
            .map_err(|code| ServiceError::unreadable(tree, authority, path.as_str(), code))?;

        Ok(QueryResult {
            value: entry,
            index: tree.consul_index(key),
            content_hash: None,
            bytes: 0,
        })
    };
    let (entry, headers) = store::query(request, &path, |_| false, read).await?;

    Ok(match entry {
        // Some clients decode any body, so there must be none.
        None => headers.add_to(StatusCode::NOT_FOUND),
        Some(entry) if is_raw => headers.add_to(raw_response(&entry.value)),
        Some(entry) => headers.add_to(json_response(&json!([entry_json(&entry)]))),
    })
}

/// Responds with a plain value, which a browser must not run as a page.
fn raw_response(value: &Data) -> Response {
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static("text/plain")),
        (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox")),
    ];
    (headers, value.to_vec()).into_response()
}

/// Lists the keys with the request's prefix: their entries, or only their names.
async fn list(request: &ConsulRequest, names_only: bool) -> Result<Response, ConsulError> {
    let prefix = &request.path_param;
    let folder = ZnodePath::consul_folder(prefix).map_err(invalid_key)?;
    store::authorize_list(request, &folder)?;

    let response_bytes = |entries: &[ConsulEntry]| -> usize {
        let value_bytes = |entry: &ConsulEntry| if names_only { 0 } else { entry.value.len() };
        entries.iter().map(|entry| ENTRY_BYTES + entry.key.len() + value_bytes(entry)).sum()
    };
    let read = |tree: &Tree| {
        let entries = tree.consul_entries(prefix, &request.caller.authority);

        // A query for an empty prefix returns whenever the index rises. Spring Cloud Consul polls
        // its prefixes in turn, so it would otherwise be stuck here while another one changes.
        let content_hash = tree.has_consul_znodes(prefix, 1).then(|| hash_versions(&entries));
        let (index, bytes) = (tree.consul_prefix_index(prefix), response_bytes(&entries));
        Ok(QueryResult { value: entries, index, content_hash, bytes })
    };
    let is_large = |tree: &Tree| tree.has_consul_znodes(prefix, SMALL_MAX);
    let watched = nearest_folder(&request.server.node.local(), folder);
    let (entries, headers) = store::query(request, &watched, is_large, read).await?;

    // The root always exists, so listing the names in an empty store succeeds.
    let lists_root = names_only && prefix.is_empty();
    if entries.is_empty() && !lists_root {
        return Ok(headers.add_to(StatusCode::NOT_FOUND));
    }

    let bytes = response_bytes(&entries);
    if bytes > KEY_RANGE_BYTES_MAX {
        let what = "the list of keys with this prefix, in bytes,";
        return Err(Error::TooLarge { what, limit: KEY_RANGE_BYTES_MAX as u64 }.into());
    }

    let build = || {
        let body = if names_only {
            // Consul also accepts the misspelling from its first releases.
            let options = &request.options;
            let separator = options.param("separator").or(options.param("seperator"));
            json!(key_names(&entries, prefix, separator.unwrap_or_default()))
        } else {
            entries.iter().map(entry_json).collect()
        };
        EncodedBody::new(body.to_string(), request.accepts_gzip)
    };
    let body = build_list(request, &entries, bytes, build).await?;
    Ok(headers.add_to(body.to_response(JSON)))
}

/// Returns a hash that changes whenever anything in `entries` does.
fn hash_versions(entries: &[ConsulEntry]) -> u64 {
    let versions: Vec<_> = entries.iter().map(|entry| (&entry.key, entry.modified)).collect();
    hash(&versions)
}

/// Runs `build` to encode `entries`, which take about `bytes`.
///
/// One change ends all blocking queries for a prefix, so those that have read the same entries
/// share a large body. Each build would take a thread, and several times the body's size in memory.
async fn build_list(
    request: &ConsulRequest,
    entries: &[ConsulEntry],
    bytes: usize,
    build: impl FnOnce() -> EncodedBody,
) -> Result<EncodedBody, ServiceError> {
    let ConsulServer { node, response_cache, .. } = &*request.server;
    let network = request.caller.client_network();
    if request.options.index.is_none() || work_for(0, bytes) == Work::Short {
        return build_response(node, network, bytes, build).await;
    }

    // The entries are already limited to what this client may read, so the key needs no identity.
    let content_hash = hash_versions(entries);
    let key = (request.cache_key_for(&()), content_hash);
    if let Some(shared) = response_cache.get(key) {
        return Ok(shared.body);
    }

    // The response gets its index from the query, not from the cache.
    let body = build_response(node, network, bytes, build).await?;
    Ok(response_cache.insert(key, IndexedBody { index: 0, content_hash, body }).body)
}

/// Returns `folder` if it contains anything, or else its nearest ancestor that does. As in Consul,
/// a query for an empty prefix wakes up when one of the keys closest to it changes.
fn nearest_folder(tree: &Tree, mut folder: ZnodePath) -> ZnodePath {
    while folder.as_str() != CONSUL_KEYS
        && tree.get(folder.as_str()).is_none_or(|znode| znode.num_children() == 0)
        && let Some(parent) = folder.parent()
    {
        folder = parent;
    }
    folder
}

/// Returns the distinct keys of the sorted `entries`, each cut after the first `separator` that
/// follows `prefix`.
fn key_names<'a>(entries: &'a [ConsulEntry], prefix: &str, separator: &str) -> Vec<&'a str> {
    let mut names: Vec<&str> = Vec::new();
    for ConsulEntry { key, .. } in entries {
        let rest = key.strip_prefix(prefix).unwrap_or_default();
        let name = match rest.find(separator).filter(|_| !separator.is_empty()) {
            Some(offset) => &key[..prefix.len() + offset + separator.len()],
            None => key.as_str(),
        };

        if names.last() != Some(&name) {
            names.push(name);
        }
    }
    names
}

/// Handles `PUT /v1/kv/{key}`, which sets, locks or releases a key.
pub(super) async fn put(
    request: ConsulRequest,
    body: RawBody<CONSUL_VALUE_BYTES_MAX>,
) -> Result<Response, ConsulError> {
    key_path(&request.path_param)?;
    let options = &request.options;
    let value = Data::new(&body.bytes);
    let flags = number_param(options, "flags")?.unwrap_or_default();

    let verb =
        match (number_param(options, "cas")?, options.param("acquire"), options.param("release")) {
            (None, None, None) => ConsulVerb::Set { value, flags },
            (Some(index), None, None) => ConsulVerb::Cas { value, flags, index: Zxid(index) },
            (None, Some(""), None) | (None, None, Some("")) => return Err(invalid_session("")),
            (None, Some(id), None) => ConsulVerb::Lock { value, flags, session: id.to_owned() },
            (None, None, Some(id)) => ConsulVerb::Unlock { value, flags, session: id.to_owned() },
            _ => return Err(conflicting_params("cas, acquire and release")),
        };
    run_write(&request, verb).await
}

/// Handles `DELETE /v1/kv/{key}`, which deletes a key or all keys with a prefix.
pub(super) async fn delete(request: ConsulRequest) -> Result<Response, ConsulError> {
    let is_prefix = request.options.param("recurse").is_some();
    let verb = match number_param(&request.options, "cas")? {
        Some(_) if is_prefix => return Err(conflicting_params("cas and recurse")),
        Some(index) => ConsulVerb::DeleteCas { index: Zxid(index) },
        None if is_prefix => ConsulVerb::DeleteTree,
        None => ConsulVerb::Delete,
    };

    if !is_prefix {
        key_path(&request.path_param)?;
    }
    run_write(&request, verb).await
}

/// Applies `verb` to the request's key, and responds with whether its condition was met.
async fn run_write(request: &ConsulRequest, verb: ConsulVerb) -> Result<Response, ConsulError> {
    let operation = ConsulOperation { key: request.path_param.clone(), verb };
    let outcome = store::submit(request, vec![operation]).await?;

    let mut failures = outcome.as_ref().err().into_iter().flatten();
    if failures.any(|failure| failure.reason == ConsulConflict::InvalidSession) {
        return Err(invalid_session(request.options.param("acquire").unwrap_or_default()));
    }
    Ok(json_response(&json!(outcome.is_ok())))
}

/// Returns the path of `key`. Fails if the key is empty or too long.
pub(super) fn key_path(key: &str) -> Result<ZnodePath, ConsulError> {
    if key.is_empty() {
        return Err(ConsulError::bad_request("Missing key name"));
    }
    ZnodePath::from_consul_key(key).map_err(invalid_key)
}

fn invalid_key(err: PathError) -> ConsulError {
    ConsulError::bad_request(format!("Invalid key: {err}"))
}

fn conflicting_params(names: &str) -> ConsulError {
    ConsulError::bad_request(format!("Conflicting flags: use only one of {names}"))
}

fn invalid_session(id: &str) -> ConsulError {
    ConsulError::new(StatusCode::INTERNAL_SERVER_ERROR, invalid_session_message(id))
}

/// Describes a session that cannot lock a key. Clients match on the first two words: Patroni opens
/// a new session when it sees them.
pub(super) fn invalid_session_message(id: &str) -> String {
    if id.is_empty() { "missing session".to_owned() } else { format!("invalid session {id:?}") }
}

fn number_param(options: &QueryOptions, name: &str) -> Result<Option<u64>, ConsulError> {
    let Some(text) = options.param(name) else { return Ok(None) };
    let number = text.parse().map_err(|_| {
        ConsulError::bad_request(format!(
            "?{name} is {text:?}: expected an unsigned 64-bit integer"
        ))
    })?;
    Ok(Some(number))
}

/// Renders an entry. An empty value is `null`, and `Session` is present only while the key is held.
pub(super) fn entry_json(entry: &ConsulEntry) -> Value {
    let value = (!entry.value.is_empty()).then(|| BASE64_STANDARD.encode(&entry.value));
    let mut fields = json!({
        "Key": entry.key,
        "Value": value,
        "Flags": entry.flags,
        "LockIndex": entry.lock_index,
        "CreateIndex": entry.created.0,
        "ModifyIndex": entry.modified.0,
    });

    if let Some(session) = &entry.session {
        fields["Session"] = json!(session);
    }
    fields
}
