//! The JSON encoding of etcd's gateway: bytes are base64, 64-bit integers are strings, and zero
//! values are omitted.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::client::{Reply, RequestError, Update, base_name, parse_value};
use crate::history::kv::{KvResponse, Seen};

/// gRPC status codes, which the gateway passes through.
const NOT_FOUND: i64 = 5;
const UNAVAILABLE: i64 = 14;

pub(super) fn encode(text: &str) -> String {
    STANDARD.encode(text)
}

pub(super) fn decode(value: &Value) -> Vec<u8> {
    value.as_str().and_then(|text| STANDARD.decode(text).ok()).unwrap_or_default()
}

/// Parses an integer that may be a JSON number, a string, or omitted (zero).
pub(super) fn int(value: &Value) -> i64 {
    let text = || value.as_str().and_then(|text| text.parse().ok());
    value.as_i64().or_else(text).unwrap_or(0)
}

pub(super) fn revision(response: &Value) -> u64 {
    u64::try_from(int(&response["header"]["revision"])).unwrap_or(0)
}

/// Returns the start and end of the key range that contains all children of `parent`.
pub(super) fn child_range(parent: &str) -> (String, String) {
    // `0` is the character after `/` in ASCII.
    (format!("{parent}/"), format!("{parent}0"))
}

pub(super) fn compare(key: &str, target: &str, result: &str, than: i64) -> Value {
    let field = match target {
        "CREATE" => "create_revision",
        "LEASE" => "lease",
        _ => "version",
    };
    json!({ "key": encode(key), "target": target, "result": result, field: than.to_string() })
}

pub(super) fn put(key: &str, value: &[u8], lease: i64) -> Value {
    let key = encode(key);
    let value = STANDARD.encode(value);
    json!({ "request_put": { "key": key, "value": value, "lease": lease.to_string() } })
}

pub(super) fn get(key: &str) -> Value {
    json!({ "request_range": { "key": encode(key) } })
}

/// Converts a key-value pair. etcd's versions start at 1, while znode versions start at 0.
pub(super) fn kv(kv: &Value) -> Option<Seen> {
    kv.as_object()?;
    let zxid = |value: &Value| u64::try_from(int(value)).unwrap_or(0);
    Some(Seen {
        value: parse_value(&decode(&kv["value"])),
        version: i32::try_from(int(&kv["version"]) - 1).unwrap_or(i32::MAX),
        czxid: zxid(&kv["create_revision"]),
        mzxid: zxid(&kv["mod_revision"]),
    })
}

pub(super) fn read(response: &Value) -> Reply<KvResponse> {
    Ok(KvResponse::Read { zxid: revision(response), seen: kv(&response["kvs"][0]) })
}

/// Classifies an error response by whether the request may have taken effect.
pub(super) fn classify_error(response: &Value, is_write: bool) -> RequestError {
    let inner = response.get("error").filter(|error| error.is_object()).unwrap_or(response);
    let reason =
        inner["message"].as_str().or(inner["error"].as_str()).unwrap_or("an error").to_owned();
    let code = inner.get("grpc_code").or(inner.get("code")).map_or(0, int);

    match code {
        NOT_FOUND if reason.contains("lease not found") => RequestError::Expired,
        // "no connection available" is the error after which etcd's own clients retry writes, so it
        // also means that nothing was done.
        UNAVAILABLE
            if reason.contains("no leader") || reason.contains("no connection available") =>
        {
            RequestError::Failed(reason)
        }
        _ => RequestError::no_response(is_write, reason),
    }
}

/// Groups watch events by transaction.
pub(super) fn group_events(events: &Value) -> Vec<Update> {
    type Changes = Vec<(String, Option<Vec<u8>>)>;
    let mut grouped: Vec<(u64, Changes)> = Vec::new();
    for event in events.as_array().into_iter().flatten() {
        let kv = &event["kv"];
        let zxid = u64::try_from(int(&kv["mod_revision"])).unwrap_or(0);
        let key = String::from_utf8(decode(&kv["key"])).unwrap_or_default();
        let is_deleted = event["type"] == json!("DELETE");
        let change = (base_name(&key).to_owned(), (!is_deleted).then(|| decode(&kv["value"])));

        match grouped.last_mut().filter(|(last, _)| *last == zxid) {
            Some((_, changes)) => changes.push(change),
            None => grouped.push((zxid, vec![change])),
        }
    }

    grouped.into_iter().map(|(zxid, changes)| Update::Change { zxid, changes }).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{classify_error, encode, group_events, int, kv};
    use crate::client::{RequestError, Update};

    #[test]
    fn events_of_one_transaction_are_one_change() {
        let event = |key: &str, zxid: u64| json!({ "kv": { "key": encode(key), "value": encode("7"), "mod_revision": zxid.to_string() } });
        let deletion =
            json!({ "type": "DELETE", "kv": { "key": encode("/w/a"), "mod_revision": "6" } });
        let updates = group_events(&json!([event("/w/a", 5), event("/w/b", 5), deletion]));

        let set = |name: &str| (name.to_owned(), Some(b"7".to_vec()));
        let first = Update::Change { zxid: 5, changes: vec![set("a"), set("b")] };
        let second = Update::Change { zxid: 6, changes: vec![("a".to_owned(), None)] };
        assert_eq!(updates, [first, second]);

        assert!(
            group_events(&json!(null)).is_empty(),
            "a message that only confirms the watch has no events"
        );
    }

    #[test]
    fn numbers_are_strings_and_versions_start_at_1() {
        assert_eq!((int(&json!("12")), int(&json!(12)), int(&json!(null))), (12, 12, 0));

        let found = kv(
            &json!({ "value": encode("9"), "version": "1", "create_revision": "3", "mod_revision": "3" }),
        );
        let found = found.unwrap();
        assert_eq!((found.value, found.version, found.czxid, found.mzxid), (9, 0, 3, 3));
        assert_eq!(kv(&json!(null)), None);
    }

    #[test]
    fn only_requests_that_definitely_had_no_effect_count_as_failed() {
        let lease = json!({ "error": "etcdserver: requested lease not found", "code": 5 });
        assert_eq!(classify_error(&lease, true), RequestError::Expired);

        let leader = json!({ "error": "etcdserver: no leader", "code": 14 });
        assert!(matches!(classify_error(&leader, true), RequestError::Failed(_)));
        let none = json!({ "error": "there is no connection available", "code": 14 });
        assert!(matches!(classify_error(&none, true), RequestError::Failed(_)));

        let late = json!({ "error": "etcdserver: request timed out", "code": 14 });
        assert!(
            matches!(classify_error(&late, true), RequestError::Unknown(_)),
            "the write may still be applied"
        );
        assert!(
            matches!(classify_error(&late, false), RequestError::Failed(_)),
            "a read has no side effects"
        );
    }
}
