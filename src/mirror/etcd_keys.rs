//! Finds the leased keys of an etcd cluster, which may hold far more data than they do.
//!
//! Each scan lists the keys in pages, without their values. It then reads the values of only those
//! leased keys that have changed since the previous scan.

use std::cell::RefCell;
use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use roost_client::client::{Error, Refusal, Servers};

use super::registry::CONCURRENCY;

/// The number of keys per page. Before version 3.7, etcd loads their values even if it omits them.
const PAGE_SIZE: usize = 1_000;

/// As the start of a range, this is the first key. As its end, it means that there is no limit.
const NO_LIMIT: &[u8] = &[0];

/// The keys from `start` up to, but not including, `end`.
#[derive(Clone, Debug)]
struct KeySpan {
    start: Vec<u8>,
    end: Vec<u8>,
}

/// The keys that the mirror's user may read: those in the given spans, or else all of them.
#[derive(Clone, Debug, Default)]
pub(super) struct Readable(Option<Vec<KeySpan>>);

impl Readable {
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let has_key = |span: &KeySpan| {
            &span.start[..] <= key && (span.end == NO_LIMIT || key < &span.end[..])
        };
        self.0.as_ref().is_none_or(|spans| spans.iter().any(has_key))
    }

    /// Describes the readable keys, unless they are all keys.
    pub(super) fn restriction(&self) -> Option<String> {
        let describe = |span: &KeySpan| {
            format!("[{}, {})", span.start.escape_ascii(), span.end.escape_ascii())
        };
        let spans: Vec<String> = self.0.as_ref()?.iter().map(describe).collect();
        Some(format!("the mirror's user may only read the keys in {}", spans.join(", ")))
    }
}

/// Reads the keys of one cluster periodically.
pub(super) struct KeyScanner {
    servers: Servers,
    /// The keys whose values have been read, in the gateway's format, by their base64 encoding.
    cache: RefCell<BTreeMap<String, Value>>,
}

impl KeyScanner {
    pub(super) fn new(servers: Servers) -> KeyScanner {
        KeyScanner { servers, cache: RefCell::default() }
    }

    /// Returns all keys that the user may read, in the gateway's format. Only those with a lease
    /// have their values.
    pub(super) async fn scan(&self) -> Result<(Vec<Value>, Readable), Error> {
        let (listed, readable) = self.list_readable().await?;

        let has_lease = |kv: &Value| kv.get("lease").is_some();
        let omits_leases = !listed.iter().any(has_lease) && self.may_omit_leases().await;
        let (wanted, mut keys): (Vec<Value>, Vec<Value>) =
            listed.into_iter().partition(|kv| omits_leases || has_lease(kv));

        let reads = stream::iter(wanted).map(|kv| self.with_value(kv));
        let found: Vec<Option<Value>> = reads.buffer_unordered(CONCURRENCY).try_collect().await?;
        let found: Vec<Value> = found.into_iter().flatten().collect();

        // Forget the keys that no longer exist.
        self.cache.replace(found.iter().map(|kv| (encoded_key(kv), kv.clone())).collect());
        keys.extend(found);
        Ok((keys, readable))
    }

    /// Lists all keys. If etcd denies that, lists the keys that the user's roles allow.
    async fn list_readable(&self) -> Result<(Vec<Value>, Readable), Error> {
        let everything = KeySpan { start: NO_LIMIT.to_vec(), end: NO_LIMIT.to_vec() };
        let denial = match self.list(&everything).await {
            Err(Error::Refused(refusal)) if refusal.status == 403 => refusal,
            result => return Ok((result?, Readable(None))),
        };

        // roost has no roles to ask for.
        let spans = self.permitted_spans().await.unwrap_or_default();
        if spans.is_empty() {
            let message = format!(
                "{}: let the user read the keys, which in roost takes `read` on /etcd/**",
                denial.message
            );
            return Err(Error::Refused(Refusal { message, ..denial }));
        }

        let mut keys = Vec::new();
        for span in &spans {
            keys.extend(self.list(span).await?);
        }
        Ok((keys, Readable(Some(spans))))
    }

    /// Returns the spans that the user's roles may read. Every user may ask for its own roles.
    async fn permitted_spans(&self) -> Result<Vec<KeySpan>, Error> {
        let Some(name) = self.servers.user_name() else { return Ok(Vec::new()) };
        let user = self.servers.ask_etcd(&["auth", "user", "get"], json!({ "name": name })).await?;

        let mut spans = Vec::new();
        for role in elements(&user["roles"]) {
            let request = json!({ "role": role });
            let role = self.servers.ask_etcd(&["auth", "role", "get"], request).await?;

            for permission in elements(&role["perm"]).filter(|it| it["permType"] != "WRITE") {
                let start = decode(&permission["key"]);
                let end = decode(&permission["range_end"]);
                // A permission without an end is for a single key.
                let end = if end.is_empty() { successor(start.clone()) } else { end };
                spans.push(KeySpan { start, end });
            }
        }
        Ok(spans)
    }

    /// Lists the keys in `span`, without their values.
    ///
    /// The pages may be from different revisions. That is harmless, because a key that exists all
    /// the time is on one of them.
    async fn list(&self, span: &KeySpan) -> Result<Vec<Value>, Error> {
        let mut keys: Vec<Value> = Vec::new();
        let mut start = span.start.clone();
        loop {
            let request = json!({
                "key": BASE64_STANDARD.encode(&start),
                "range_end": BASE64_STANDARD.encode(&span.end),
                "keys_only": true,
                "limit": PAGE_SIZE,
            });
            let page = self.range(request).await?;
            keys.extend(elements(&page["kvs"]).cloned());

            match elements(&page["kvs"]).last() {
                Some(last) if page["more"] == true => start = successor(decode(&last["key"])),
                _ => return Ok(keys),
            }
        }
    }

    /// Returns whether the server could be one that lists keys without their leases, as etcd 3.7
    /// does. The only way to learn the leases is then to read every key once.
    async fn may_omit_leases(&self) -> bool {
        let response = self.servers.read::<Value>(&["version"], &[]).await.unwrap_or_default();
        let version = response["etcdserver"].as_str().unwrap_or_default();
        !["3.3.", "3.4.", "3.5.", "3.6."].iter().any(|prefix| version.starts_with(prefix))
    }

    /// Returns a listed key with its value and lease, or `None` if it has been deleted since.
    async fn with_value(&self, listed: Value) -> Result<Option<Value>, Error> {
        let key = encoded_key(&listed);
        let cached = self.cache.borrow().get(&key).cloned();
        if let Some(cached) = cached.filter(|kv| kv["mod_revision"] == listed["mod_revision"]) {
            return Ok(Some(cached));
        }

        let response = self.range(json!({ "key": key })).await?;
        let Some(mut kv) = response["kvs"].get(0).cloned() else { return Ok(None) };
        if let Some(fields) = kv.as_object_mut().filter(|fields| !fields.contains_key("lease")) {
            fields.remove("value");
        }

        // Cache it right away, so that the work is not lost if this scan fails later.
        self.cache.borrow_mut().insert(key, kv.clone());
        Ok(Some(kv))
    }

    /// Sends a range request. A response without keys is nearly empty, so this checks for its
    /// header. Otherwise any JSON, such as a proxy's, would mean that all instances are gone.
    async fn range(&self, request: Value) -> Result<Value, Error> {
        let response = self.servers.ask_etcd(&["kv", "range"], request).await?;
        if response.get("header").is_none() {
            let address = self.servers.current_address();
            return Err(Error::BadAnswer(format!("{address} does not respond like etcd")));
        }
        Ok(response)
    }
}

/// Iterates over a JSON list, which the gateway omits if it is empty.
fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn encoded_key(kv: &Value) -> String {
    kv["key"].as_str().unwrap_or_default().to_owned()
}

fn decode(base64: &Value) -> Vec<u8> {
    BASE64_STANDARD.decode(base64.as_str().unwrap_or_default()).unwrap_or_default()
}

/// Returns the smallest key that is greater than `key`.
fn successor(mut key: Vec<u8>) -> Vec<u8> {
    key.push(0);
    key
}
