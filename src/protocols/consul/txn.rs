//! The `/v1/txn` endpoint, which runs several operations on keys atomically.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use roost_cluster::blocking::SMALL_MAX;
use roost_core::limits::{CONSUL_OPERATIONS_MAX, CONSUL_VALUE_BYTES_MAX};
use roost_core::types::{
    ConsulConflict, ConsulEntry, ConsulFailure, ConsulOperation, ConsulOutcome, ConsulVerb, Data,
    Error, Op, SessionId, Zxid,
};

use super::definition::ObjectFields;
use super::kv::{entry_json, invalid_session_message, key_path};
use super::limits::CONSUL_TXN_BYTES_MAX;
use super::request::ConsulRequest;
use super::response::{ConsulError, json as json_response};
use super::store;
use super::write::RawBody;
use crate::http_server::build_response;
use crate::services::ServiceError;

/// A well-formed operation, or the reason why its key or verb is invalid. Consul reports that like
/// a condition that was not met.
type ParsedOperation = Result<ConsulOperation, String>;

/// Handles `PUT /v1/txn`. A transaction that only reads needs no log entry.
pub(super) async fn run(
    request: ConsulRequest,
    body: RawBody<CONSUL_TXN_BYTES_MAX>,
) -> Result<Response, ConsulError> {
    let json = body.json(&request.server).await?;
    let mut operations = Vec::new();
    let mut errors = Vec::new();
    for (index, parsed) in parse_operations(json)?.into_iter().enumerate() {
        match parsed {
            Ok(operation) => operations.push(operation),
            Err(reason) => errors.push(json!({ "OpIndex": index, "What": reason })),
        }
    }
    if !errors.is_empty() {
        return Ok(conflict_response(&errors));
    }

    if operations.iter().any(|operation| operation.verb.is_write()) {
        let outcome = store::submit(&request, operations.clone()).await?;
        return respond(&request, &operations, outcome).await;
    }

    let authority = &request.caller.authority;
    let op = Op::ConsulKeys(operations.clone());
    request.server.node.access().permit(SessionId::NONE, authority, &op)?;

    let (tree, meta) = store::current_state(&request).await?;
    let read = || tree.read_consul_keys(&operations, authority);
    let is_large = operations.iter().any(|ConsulOperation { key, verb }| {
        verb.takes_prefix() && tree.has_consul_znodes(key, SMALL_MAX / operations.len())
    });
    let bytes = |outcome: &ConsulOutcome| outcome.as_deref().map_or(0, response_bytes);
    let outcome = store::run_read(&request, is_large, read, bytes).await;
    let outcome = outcome.map_err(|code| {
        store::explain_rejection(ServiceError::from_code(code).with_zxid(tree.zxid()))
    })?;

    let response = respond(&request, &operations, outcome).await?;
    Ok((meta.headers(tree.zxid().0), response).into_response())
}

fn response_bytes(entries: &[ConsulEntry]) -> usize {
    entries.iter().map(|entry| entry.key.len() + entry.value.len()).sum()
}

async fn respond(
    request: &ConsulRequest,
    operations: &[ConsulOperation],
    outcome: ConsulOutcome,
) -> Result<Response, ConsulError> {
    let entries = match outcome {
        Ok(entries) => entries,
        Err(failures) => {
            let errors = failures.iter().filter_map(|failure| failure_json(failure, operations));
            return Ok(conflict_response(&errors.collect::<Vec<_>>()));
        }
    };

    let bytes = response_bytes(&entries);
    let build = || {
        let results = entries.iter().map(|entry| json!({ "KV": entry_json(entry) }));
        json_response(&json!({ "Results": results.collect::<Vec<_>>(), "Errors": null }))
    };
    let network = request.caller.client_network();
    Ok(build_response(&request.server.node, network, bytes, build).await?)
}

fn conflict_response(errors: &[Value]) -> Response {
    let body = json!({ "Results": null, "Errors": errors });
    (StatusCode::CONFLICT, json_response(&body)).into_response()
}

/// Renders a failure. Clients match on `doesn't exist`, `index is stale` and `missing session`.
fn failure_json(failure: &ConsulFailure, operations: &[ConsulOperation]) -> Option<Value> {
    let ConsulOperation { key, verb } = operations.get(failure.operation as usize)?;
    let session = match verb {
        ConsulVerb::Lock { session, .. }
        | ConsulVerb::Unlock { session, .. }
        | ConsulVerb::CheckSession { session } => session.as_str(),
        _ => "",
    };

    let what = match failure.reason {
        ConsulConflict::StaleIndex => format!("key {key:?} has changed: the index is stale"),
        ConsulConflict::Missing => format!("key {key:?} doesn't exist"),
        ConsulConflict::Exists => format!("key {key:?} exists"),
        ConsulConflict::InvalidSession => invalid_session_message(session),
        ConsulConflict::Held => format!("failed to lock key {key:?}: the lock is already held"),
        ConsulConflict::NotHeld if session.is_empty() => invalid_session_message(session),
        ConsulConflict::NotHeld => format!("key {key:?} is not held by session {session:?}"),
        ConsulConflict::LockDelay => format!("failed to lock key {key:?} due to lock delay"),
    };
    Some(json!({ "OpIndex": failure.operation, "What": what }))
}

/// Parses the body of a transaction, and validates its keys and the sizes of its values.
fn parse_operations(body: Value) -> Result<Vec<ParsedOperation>, ConsulError> {
    let Value::Array(items) = body else {
        return Err(ConsulError::bad_request("the body must be a JSON array of operations"));
    };
    if items.len() > CONSUL_OPERATIONS_MAX {
        let what = "the number of operations in the transaction";
        return Err(Error::TooLarge { what, limit: CONSUL_OPERATIONS_MAX as u64 }.into());
    }

    let mut operations = Vec::with_capacity(items.len());
    for (index, item) in items.into_iter().enumerate() {
        let invalid =
            |reason: String| ConsulError::bad_request(format!("operation {index}: {reason}"));
        let operation = parse_operation(item).map_err(invalid)?;

        let value = operation.as_ref().ok().and_then(|operation| operation.verb.value());
        if value.is_some_and(|value| value.len() > CONSUL_VALUE_BYTES_MAX) {
            let what = "a value in the transaction, in bytes,";
            return Err(Error::TooLarge { what, limit: CONSUL_VALUE_BYTES_MAX as u64 }.into());
        }
        operations.push(operation);
    }
    Ok(operations)
}

fn parse_operation(item: Value) -> Result<ParsedOperation, String> {
    let mut item = ObjectFields::from_value(item, "it")?;
    if ["Node", "Service", "Check"].iter().any(|kind| item.take(kind).is_some()) {
        return Err("roost supports only KV operations in a transaction".to_owned());
    }
    let mut fields = ObjectFields::from_value(item.take("KV").unwrap_or_default(), "KV")?;

    let key = fields.take_string("Key")?.unwrap_or_default();
    let value = BASE64_STANDARD.decode(fields.take_string("Value")?.unwrap_or_default());
    let value = Data::new(&value.map_err(|err| format!("Value is not valid base64: {err}"))?);
    let flags = fields.take_u64("Flags")?.unwrap_or_default();
    let index = Zxid(fields.take_u64("Index")?.unwrap_or_default());
    let session = fields.take_string("Session")?.unwrap_or_default();

    let verb = match fields.take_string("Verb")?.unwrap_or_default().as_str() {
        "set" => ConsulVerb::Set { value, flags },
        "cas" => ConsulVerb::Cas { value, flags, index },
        "lock" => ConsulVerb::Lock { value, flags, session },
        "unlock" => ConsulVerb::Unlock { value, flags, session },
        "get" => ConsulVerb::Get,
        "get-or-empty" => ConsulVerb::GetOrEmpty,
        "get-tree" => ConsulVerb::GetTree,
        "check-index" => ConsulVerb::CheckIndex { index },
        "check-session" => ConsulVerb::CheckSession { session },
        "check-not-exists" => ConsulVerb::CheckNotExists,
        "delete" => ConsulVerb::Delete,
        "delete-cas" => ConsulVerb::DeleteCas { index },
        "delete-tree" => ConsulVerb::DeleteTree,
        other => return Ok(Err(format!("unknown KV verb {other:?}"))),
    };

    Ok(match key_path(&key).err().filter(|_| !verb.takes_prefix()) {
        None => Ok(ConsulOperation { key, verb }),
        Some(_) if key.is_empty() => Err("Must provide key".to_owned()),
        Some(err) => Err(err.text),
    })
}
