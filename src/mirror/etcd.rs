//! Mirrors etcd keys that have a lease.
//!
//! An etcd value has no room for a mark, so copies are recognized by their lease instead: all
//! copies share one lease, which no other key has.
//!
//! Locks and election candidates are not copied. A copy would arrive too late to exclude anyone on
//! the other side, and it would keep blocking the lock there after its holder has released it.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use roost_client::client::{Error, Servers};
use roost_core::registry::{EntryRole, Layouts, StoredEntry};
use roost_core::types::{SessionId, ZnodePath, map_of};

use super::registry::{
    CopyChange, InstanceKey, Instances, LEASE_S, MirroredInstance, Registry, RegistryFuture,
    mark_of,
};

const PROTOCOL: &str = "etcd";

/// The lease id of all copies: the bytes of `roost` as a number. Servers generate different ids.
const COPY_LEASE: &str = "491495846772";

/// The placeholder that keys use as the service part of their `InstanceKey`.
const KEY: &str = "key";

/// An etcd cluster, with URLs such as `http://host:2379`.
pub(crate) struct Etcd(pub(crate) Servers);

impl Etcd {
    /// Renews the lease of the copies, granting it if necessary, and reads all keys.
    async fn read_instances(&self) -> Result<Instances, Error> {
        let lease = json!({ "ID": COPY_LEASE });
        let renewed = self.0.ask_etcd(&["lease", "keepalive"], lease).await?;
        if renewed["result"]["TTL"].is_null() {
            let lease = json!({ "ID": COPY_LEASE, "TTL": LEASE_S });
            self.0.ask_etcd(&["lease", "grant"], lease).await?;
        }

        // A range from the zero byte to the zero byte selects all keys.
        let first = BASE64_STANDARD.encode([0]);
        let all = json!({ "key": first, "range_end": first });
        Ok(parse_instances(&self.0.ask_etcd(&["kv", "range"], all).await?))
    }

    /// Writes a copy with a plain put. If that overwrites a key that a client has just written,
    /// restores the client's key.
    async fn put_unconditionally(&self, key: String, value: Value) -> Result<(), Error> {
        let put = json!({ "key": key, "value": value, "lease": COPY_LEASE, "prev_kv": true });
        let response = self.0.ask_etcd(&["kv", "put"], put).await?;

        let replaced = &response["prev_kv"];
        if replaced.is_object() && replaced["lease"] != COPY_LEASE {
            let value = replaced["value"].as_str().unwrap_or_default();
            let lease = replaced["lease"].as_str().unwrap_or("0");
            let put = json!({ "key": key, "value": value, "lease": lease });
            self.0.ask_etcd(&["kv", "put"], put).await?;
        }
        Ok(())
    }
}

impl Registry for Etcd {
    fn instances(&self) -> RegistryFuture<'_, Instances> {
        Box::pin(self.read_instances())
    }

    fn change<'a>(&'a self, name: &'a InstanceKey, change: CopyChange) -> RegistryFuture<'a> {
        let key = BASE64_STANDARD.encode(&name.1);
        let txn = match change {
            CopyChange::Register(copy) if needs_plain_put(&name.1, &copy) => {
                return Box::pin(self.put_unconditionally(key, copy));
            }
            CopyChange::Register(copy) => {
                let put =
                    json!([{ "request_put": { "key": key, "value": copy, "lease": COPY_LEASE } }]);
                // A provider may have just written the key, so only create it or replace a copy.
                let replace = json!({ "compare": [compare_is_copy(&key)], "success": put });
                json!({
                    "compare": [{ "key": key, "target": "CREATE", "create_revision": 0 }],
                    "success": put,
                    "failure": [{ "request_txn": replace }],
                })
            }
            // Every read of the instances already renews the shared lease.
            CopyChange::Renew => return Box::pin(async { Ok(()) }),
            CopyChange::Remove => {
                let delete = json!([{ "request_delete_range": { "key": key } }]);
                json!({ "compare": [compare_is_copy(&key)], "success": delete })
            }
        };
        Box::pin(async move { self.0.ask_etcd(&["kv", "txn"], txn).await.map(drop) })
    }
}

/// Returns whether roost would mistake an instance for a lock if a conditional transaction created
/// it. This applies to formats that contain only an address, such as go-zero's.
fn needs_plain_put(key: &str, base64_value: &Value) -> bool {
    let Ok(path) = ZnodePath::from_key(key.as_bytes()) else { return false };
    let Ok(value) = BASE64_STANDARD.decode(base64_value.as_str().unwrap_or_default()) else {
        return false;
    };

    // Only the presence of a lease matters, not its id.
    let owner = SessionId(u64::MAX);
    let plain =
        StoredEntry { path: path.as_str(), data: Some(&value), owner, is_conditional: false };
    let conditional = StoredEntry { is_conditional: true, ..plain };

    let layouts = Layouts::default().with_keys(true);
    layouts.role(&plain) == EntryRole::Instance && layouts.role(&conditional) != EntryRole::Instance
}

/// Returns whether a key is a lock or a candidate of etcd's Lock and Election services, or of Go's
/// `concurrency` package. They name the key after its lease in hexadecimal.
fn is_lock(key: &str, decimal_lease: &str) -> bool {
    let Ok(lease) = decimal_lease.parse::<i64>() else { return false };
    let name = key.rsplit('/').next().unwrap_or(key);

    // go-zero names its instances after the lease too, but in decimal.
    name == format!("{lease:x}") && name != decimal_lease
}

/// Returns the txn comparison that holds if `key` is a copy.
fn compare_is_copy(key: &str) -> Value {
    json!({ "key": key, "target": "LEASE", "lease": COPY_LEASE })
}

/// Parses a range response, in which bytes are base64-encoded and zero or empty fields are omitted.
/// Keys that are not UTF-8 are skipped.
fn parse_instances(response: &Value) -> Instances {
    let keys = response["kvs"].as_array().into_iter().flatten();
    let listed = keys.filter_map(|kv| {
        let text = |field: &str| kv[field].as_str().unwrap_or_default();
        let key = String::from_utf8(BASE64_STANDARD.decode(text("key")).ok()?).ok()?;
        let value = Value::from(text("value"));
        let mark = mark_of(PROTOCOL, &value);

        let instance = match text("lease") {
            COPY_LEASE => MirroredInstance { mark: Some(mark), copy: None },
            // Without a lease, nothing would delete the copy once the mirror has stopped.
            "" => MirroredInstance::default(),
            lease if is_lock(&key, lease) => MirroredInstance::default(),
            _ => MirroredInstance { mark: None, copy: Some((value, mark)) },
        };
        Some(((KEY.to_owned(), key), instance))
    });
    map_of(listed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mirror::registry::{Plan, RemovalGuard};

    fn read(keys: &[(&[u8], &str, Option<&str>)]) -> Instances {
        let kvs = keys.iter().map(|(key, value, lease)| {
            let mut kv = json!({ "key": BASE64_STANDARD.encode(key), "version": "1" });
            if !value.is_empty() {
                kv["value"] = BASE64_STANDARD.encode(value).into();
            }
            if let Some(lease) = lease {
                kv["lease"] = (*lease).into();
            }
            kv
        });
        let kvs: Vec<Value> = kvs.collect();
        parse_instances(&json!({ "header": {}, "kvs": kvs, "count": "1" }))
    }

    #[test]
    fn leased_keys_are_copied_and_copies_are_recognized_by_their_lease() {
        let old = read(&[
            (b"shop/1", "10.0.0.1:80", Some("7")),
            (b"shop/2", "10.0.0.2:80", Some("8")),
            (b"shop/3", "", Some("9")),
            (b"colour", "red", None),
            (b"\xff", "", Some("7")),
        ]);
        assert_eq!(old.len(), 4);

        let new = read(&[
            (b"shop/1", "10.0.0.1:80", Some(COPY_LEASE)),
            (b"shop/2", "another", Some(COPY_LEASE)),
            (b"shop/4", "", Some(COPY_LEASE)),
            (b"shop/5", "", Some("1")),
        ]);

        let name = |key: &str| (KEY.to_owned(), key.to_owned());
        let plan = Plan::new(&old, &new, &mut RemovalGuard::default(), 0);
        let value = Value::from(BASE64_STANDARD.encode("10.0.0.2:80"));
        assert_eq!(plan.register, [(name("shop/2"), value), (name("shop/3"), "".into())]);
        assert_eq!((plan.renew, plan.remove), (vec![name("shop/1")], vec![name("shop/4")]));

        let back = Plan::new(&new, &old, &mut RemovalGuard::default(), 0);
        assert_eq!(back.register, [(name("shop/5"), "".into())]);
    }

    #[test]
    fn locks_and_candidates_are_not_copied() {
        let old = read(&[
            (b"lock/1267", "", Some("4711")),
            (b"election/1267", "10.0.0.1:80", Some("4711")),
            (b"shop/4711", "10.0.0.1:80", Some("4711")),
        ]);

        let plan = Plan::new(&old, &read(&[]), &mut RemovalGuard::default(), 0);
        let copied: Vec<&str> = plan.register.iter().map(|((_, key), _)| key.as_str()).collect();
        assert_eq!(copied, ["shop/4711"]);
    }

    #[test]
    fn only_a_bare_address_is_copied_without_a_condition() {
        let is_plain = |key, value| needs_plain_put(key, &BASE64_STANDARD.encode(value).into());

        assert!(is_plain("shop/4711", "10.0.0.1:80"));
        assert!(!is_plain("shop/a", r#"{"Op":0,"Addr":"10.0.0.1:80"}"#));
        assert!(!is_plain("locks/job", "10.0.0.1:80"));
    }

    #[test]
    fn a_server_without_keys_has_no_instances() {
        assert!(parse_instances(&json!({ "header": {} })).is_empty());
    }
}
