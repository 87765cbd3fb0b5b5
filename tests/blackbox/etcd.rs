//! A minimal etcd client that uses the JSON gateway.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

/// The lease TTL in seconds, which is longer than any test.
const LEASE_TTL_S: u64 = 600;

/// The lease id that means "no lease".
pub(crate) const NO_LEASE: &str = "0";

pub(crate) fn encode(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

pub(crate) fn decode(value: &Value) -> String {
    String::from_utf8(BASE64_STANDARD.decode(value.as_str().unwrap()).unwrap()).unwrap()
}

/// Builds a range request for all keys that start with `directory` and a slash.
fn range_of(directory: &str) -> Value {
    json!({ "key": encode(&format!("{directory}/")), "range_end": encode(&format!("{directory}0")) })
}

pub(crate) struct Etcd {
    pub(crate) port: u16,
}

impl Etcd {
    /// Sends a request that must succeed, and returns the response.
    pub(crate) async fn call(&self, method: &str, request: Value) -> Value {
        let (status, body) = self.send(method, &request).await;
        assert!(status.is_success(), "{method} {request}: {status} {body}");
        serde_json::from_str(&body).unwrap()
    }

    /// Sends a request, and returns the status and body of the response.
    pub(crate) async fn send(
        &self,
        method: &str,
        request: &Value,
    ) -> (reqwest::StatusCode, String) {
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        let url = format!("http://127.0.0.1:{}/v3/{method}", self.port);
        let response = http.post(url).body(request.to_string()).send().await.unwrap();
        (response.status(), response.text().await.unwrap())
    }

    /// Grants a lease and returns its id in decimal.
    pub(crate) async fn grant(&self) -> String {
        let response = self.call("lease/grant", json!({ "TTL": LEASE_TTL_S })).await;
        response["ID"].as_str().unwrap().to_owned()
    }

    pub(crate) async fn put(&self, key: &str, value: &str, lease: &str) {
        self.call("kv/put", json!({ "key": encode(key), "value": encode(value), "lease": lease }))
            .await;
    }

    /// Creates a key unless it exists, as lock recipes do. Returns whether it was created.
    pub(crate) async fn put_if_absent(&self, key: &str, value: &str, lease: &str) -> bool {
        let key = encode(key);
        let txn = json!({
            "compare": [{ "key": key, "target": "CREATE", "create_revision": 0 }],
            "success": [{ "request_put": { "key": key, "value": encode(value), "lease": lease } }],
        });
        self.call("kv/txn", txn).await["succeeded"] == true
    }

    /// Returns the keys under a directory.
    pub(crate) async fn list(&self, directory: &str) -> Vec<String> {
        let response = self.call("kv/range", range_of(directory)).await;
        let entries = response["kvs"].as_array().into_iter().flatten();
        entries.map(|entry| decode(&entry["key"])).collect()
    }

    pub(crate) async fn delete_directory(&self, directory: &str) {
        self.call("kv/deleterange", range_of(directory)).await;
    }
}
