//! A model of etcd's JSON gateway, with one leased key after many others.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::{Model, Received, key, serve};
use crate::mirror::etcd::Etcd;
use crate::mirror::registry::Registry;

const LEASED: &str = "shop/1";

#[derive(Default)]
struct EtcdModel {
    /// The number of keys without a lease.
    others: usize,
    /// Whether a list of keys omits their leases, as in etcd 3.7.
    omits_leases: bool,
    /// Whether the user may read only the prefix `shop/`.
    is_restricted: bool,
    values_sent: usize,
}

impl EtcdModel {
    fn range(&mut self, request: &Value) -> (u16, Value) {
        let bytes = |name: &str| {
            BASE64_STANDARD.decode(request[name].as_str().unwrap_or_default()).unwrap()
        };
        let start = bytes("key");
        let is_single = bytes("range_end").is_empty();
        if self.is_restricted && !start.starts_with(b"shop/") {
            return (403, json!({ "error": "etcdserver: permission denied" }));
        }

        let others = (0..self.others).map(|index| format!("config/{index:04}"));
        let names = others.chain([LEASED.to_owned()]);
        let mut names = names.filter(|name| name.as_bytes() >= start.as_slice());
        let limit = if is_single { 1 } else { request["limit"].as_u64().unwrap() as usize };

        let has_values = request.get("keys_only").is_none();
        let mut kvs = Vec::new();
        for name in names.by_ref().take(limit) {
            let mut kv = json!({ "key": BASE64_STANDARD.encode(&name), "mod_revision": "2" });
            if has_values {
                kv["value"] = BASE64_STANDARD.encode("10.0.0.7:80").into();
                self.values_sent += 1;
            }
            if name == LEASED && (has_values || !self.omits_leases) {
                kv["lease"] = "7".into();
            }
            kvs.push(kv);
        }
        (200, json!({ "header": {}, "kvs": kvs, "more": names.next().is_some() }))
    }
}

impl Model for EtcdModel {
    fn respond(&mut self, request: &Received) -> (u16, Value) {
        match &request.segments()[..] {
            ["version"] => (200, json!({ "etcdserver": "3.7.0" })),
            ["v3", "kv", "range"] => self.range(&request.json),
            ["v3", "auth", "user", "get"] => (200, json!({ "roles": ["shop"] })),
            ["v3", "auth", "role", "get"] => {
                let [start, end] = ["shop/", "shop0"].map(|key| BASE64_STANDARD.encode(key));
                (200, json!({ "perm": [{ "key": start, "range_end": end }] }))
            }
            _ => (404, Value::Null),
        }
    }
}

/// Reads `model` twice, checks that the leased key is found, and returns how many values that took.
async fn count_values_read(model: EtcdModel) -> usize {
    let (model, servers) = serve(model, None).await;
    let etcd = Etcd::new(servers);
    for _ in 0..2 {
        assert!(etcd.read().await.unwrap().instances[&key("key", LEASED)].copy.is_some());
    }
    model.lock().values_sent
}

#[tokio::test]
async fn keys_are_read_in_pages_and_only_leased_values_are_read_once() {
    assert_eq!(count_values_read(EtcdModel { others: 1_100, ..EtcdModel::default() }).await, 1);
}

#[tokio::test]
async fn leased_keys_are_found_even_if_lists_omit_leases() {
    let model = EtcdModel { others: 2, omits_leases: true, ..EtcdModel::default() };
    assert_eq!(count_values_read(model).await, 3);
}

#[tokio::test]
async fn a_user_who_may_read_one_prefix_mirrors_that_prefix() {
    let model = EtcdModel { others: 2, is_restricted: true, ..EtcdModel::default() };
    let (_, servers) = serve(model, Some("ann:secret")).await;
    let etcd = Etcd::new(servers);

    let contents = etcd.read().await.unwrap();
    assert_eq!(contents.instances.len(), 1);
    assert!(contents.warning.unwrap().contains("[shop/, shop0)"));

    let outside = key("key", "cart/1");
    assert!(etcd.hides(&outside) && !etcd.hides(&key("key", "shop/2")));
    assert_eq!(etcd.register(&outside, json!("")).await.unwrap_err().status(), Some(400));
}
