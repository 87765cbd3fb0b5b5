//! A client for Consul's keys, sessions and transactions. Keys are paths without the leading slash,
//! and zxids are indexes.
//!
//! Consul lacks three things that the checkers need, so this client builds them:
//!
//! - *Versions* are stored in a key's flags. Every write is a read followed by a `cas`.
//! - *The zxid of a state* is the index of the key's folder, so a read lists the whole folder.
//! - *The zxid of a deletion* is that of a write to the same key in the same transaction.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::FutureExt;
use futures::future::BoxFuture;
use reqwest::{Client, Method};
use roost::client::model::Registration;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::{
    ChildList, Providers, Reply, RequestError, Session, Subscription, TargetClient, Update,
    base_name, parse_value, unsupported,
};
use crate::check::lock::Library;
use crate::check::set::Added;
use crate::history::kv::{KvCall, KvResponse, Rejection, Seen};

/// How long a blocking query waits. This is longer than the watch workload waits for subscribers to
/// converge, so a missed change cannot be hidden by a timeout.
const BLOCKING_WAIT: Duration = Duration::from_secs(45);
/// How often a write is attempted while other clients keep changing its keys.
const ATTEMPTS_MAX: u32 = 5;

/// A client for a single Consul server.
#[derive(Clone, Debug)]
pub struct ConsulClient {
    node: u8,
    url: String,
    http: Client,
    request_timeout: Duration,
}

/// A response whose status is 200, 404 or 409.
struct ConsulResponse {
    status: u16,
    index: u64,
    body: Value,
}

/// The keys of a folder, by name, and the index of that state.
struct Folder {
    index: u64,
    entries: BTreeMap<String, Value>,
}

impl Folder {
    fn get(&self, path: &str) -> Option<Seen> {
        let entry = self.entries.get(base_name(path))?;
        let number = |field: &str| entry[field].as_u64().unwrap_or(0);
        Some(Seen {
            value: parse_value(&decode_value(entry)),
            version: i32::try_from(number("Flags")).unwrap_or(i32::MAX),
            czxid: number("CreateIndex"),
            mzxid: number("ModifyIndex"),
        })
    }

    /// Like `get`, but fails with `NoNode` if the key is missing.
    fn require(&self, path: &str) -> Reply<Seen> {
        self.get(path).ok_or(RequestError::Refused(Rejection::NoNode))
    }

    fn into_children(self) -> ChildList {
        let children = self.entries.into_iter().map(|(name, entry)| (name, decode_value(&entry)));
        ChildList { zxid: self.index, children: children.collect() }
    }
}

impl ConsulClient {
    /// Creates a client for the server at `addr`. It connects lazily.
    pub fn new(node: u8, addr: &str, request_timeout: Duration) -> Result<ConsulClient, String> {
        let http = Client::builder().connect_timeout(request_timeout).no_proxy().build();
        let http = http.map_err(|err| err.to_string())?;
        Ok(ConsulClient { node, url: format!("http://{addr}/v1/"), http, request_timeout })
    }

    /// Sends a PUT request if there is a `body`, and a GET request otherwise.
    async fn call(&self, path: &str, body: Option<Value>) -> Reply<ConsulResponse> {
        let is_write = body.is_some();
        let no_response = |err: reqwest::Error| {
            RequestError::no_response(is_write && !err.is_connect(), err.to_string())
        };

        let url = format!("{}{path}", self.url);
        let request = match body {
            Some(body) => self.http.request(Method::PUT, url).json(&body),
            None => self.http.get(url),
        };
        let response = request.timeout(self.request_timeout).send().await.map_err(no_response)?;

        let status = response.status().as_u16();
        let index = response.headers().get("x-consul-index");
        let index = index.and_then(|index| index.to_str().ok()?.parse().ok()).unwrap_or(0);
        let text = response.text().await.map_err(no_response)?;

        match status {
            200 | 404 | 409 => {
                let body = serde_json::from_str(&text).unwrap_or_default();
                Ok(ConsulResponse { status, index, body })
            }
            _ if text.starts_with("No cluster leader") => Err(RequestError::Failed(text)),
            _ => Err(RequestError::no_response(is_write, text)),
        }
    }

    /// Lists the keys under `parent`. `params` is appended to the query string.
    async fn list(&self, parent: &str, params: &str) -> Reply<Folder> {
        let response = self.call(&format!("kv{parent}/?recurse{params}"), None).await?;
        let entries = response.body.as_array().into_iter().flatten().map(|entry| {
            (base_name(entry["Key"].as_str().unwrap_or_default()).to_owned(), entry.clone())
        });
        Ok(Folder { index: response.index, entries: entries.collect() })
    }

    /// Runs a transaction, and returns the index of its first result. The inner error describes the
    /// first operation that failed.
    async fn txn(&self, operations: Vec<Value>) -> Reply<Result<u64, String>> {
        let operations = operations.into_iter().map(|operation| json!({ "KV": operation }));
        let body = self.call("txn", Some(operations.collect())).await?.body;

        match (body["Results"][0]["KV"]["ModifyIndex"].as_u64(), body["Errors"][0]["What"].as_str())
        {
            (Some(index), None) => Ok(Ok(index)),
            (None, Some(reason)) => Ok(Err(reason.to_owned())),
            _ => Err(RequestError::Unknown(format!("unexpected response: {body}"))),
        }
    }

    /// Reads the folder of `path`, and runs the transaction that `plan` builds from it. Starts over
    /// if a key has changed in between. `plan` also returns the version that the write results in.
    async fn update(
        &self,
        path: &str,
        plan: impl Fn(&Folder) -> Reply<(Vec<Value>, Option<i32>)>,
    ) -> Reply<KvResponse> {
        for _ in 0..ATTEMPTS_MAX {
            let (operations, version) = plan(&self.list(parent_of(path), "").await?)?;
            if let Ok(zxid) = self.txn(operations).await? {
                return Ok(KvResponse::Done { zxid, version });
            }
        }
        Err(RequestError::Failed("other clients kept changing the key".into()))
    }

    /// Sets existing keys of one folder in one transaction. If `version` is given, the keys must be
    /// at that version.
    async fn set(&self, writes: &[(String, u64)], version: Option<i32>) -> Reply<KvResponse> {
        let plan = |folder: &Folder| {
            let mut operations = Vec::new();
            let mut versions = Vec::new();
            for (path, value) in writes {
                let seen = folder.require(path)?;
                if version.is_some_and(|version| version != seen.version) {
                    return Err(RequestError::Refused(Rejection::BadVersion));
                }
                operations.push(cas(path, *value, seen.version + 1, seen.mzxid));
                versions.push(seen.version + 1);
            }

            // Keys that are always set together have the same version. Report it only if they
            // agree.
            versions.dedup();
            Ok((operations, (versions.len() == 1).then(|| versions[0])))
        };
        self.update(writes.first().map_or("", |(path, _)| path.as_str()), plan).await
    }

    async fn execute(&self, call: &KvCall, seen_zxid: u64) -> Reply<KvResponse> {
        match call {
            KvCall::Read { key } | KvCall::ReadStale { key } => {
                let is_stale = matches!(call, KvCall::ReadStale { .. });
                let folder = self.list(parent_of(key), stale_param(is_stale)).await?;

                // Reject a stale response that is older than what the client has already seen.
                if is_stale && folder.index < seen_zxid {
                    return Err(RequestError::Failed("the server is behind".into()));
                }
                Ok(KvResponse::Read { zxid: folder.index, seen: Some(folder.require(key)?) })
            }
            KvCall::ReadAll { keys } => {
                let folder = self.list(keys.first().map_or("", |key| parent_of(key)), "").await?;
                let seen = keys.iter().map(|key| folder.get(key)).collect();
                Ok(KvResponse::ReadAll { zxid: folder.index, seen })
            }
            KvCall::Create { key, value } => match self.txn(vec![cas(key, *value, 0, 0)]).await? {
                Ok(zxid) => Ok(KvResponse::Done { zxid, version: Some(0) }),
                Err(_) => Err(RequestError::Refused(Rejection::NodeExists)),
            },
            KvCall::Set { key, value } => self.set(&[(key.clone(), *value)], None).await,
            KvCall::Cas { key, version, to, .. } => {
                self.set(&[(key.clone(), *to)], Some(*version)).await
            }
            KvCall::SetAll { writes } => self.set(writes, None).await,
            KvCall::Delete { key } => {
                let plan = |folder: &Folder| {
                    let seen = folder.require(key)?;
                    let last_write = cas(key, seen.value, seen.version + 1, seen.mzxid);
                    Ok((vec![last_write, operation("delete", key)], None))
                };
                self.update(key, plan).await
            }
        }
    }

    /// Sends the result of each blocking query to `sender`, until one fails.
    async fn forward_watch(
        mut self,
        parent: String,
        mut index: u64,
        sender: mpsc::Sender<Reply<Update>>,
    ) -> RequestError {
        self.request_timeout += BLOCKING_WAIT * 2;
        loop {
            let params = format!("&index={index}&wait={}s", BLOCKING_WAIT.as_secs());
            let folder = match self.list(&parent, &params).await {
                Ok(folder) => folder,
                Err(err) => return err,
            };

            index = folder.index;
            if sender.send(Ok(Update::Snapshot(folder.into_children()))).await.is_err() {
                return RequestError::Failed("the subscription was dropped".into());
            }
        }
    }
}

fn parent_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

fn stale_param(is_stale: bool) -> &'static str {
    if is_stale { "&stale" } else { "" }
}

fn decode_value(entry: &Value) -> Vec<u8> {
    entry["Value"].as_str().and_then(|text| STANDARD.decode(text).ok()).unwrap_or_default()
}

fn operation(verb: &str, path: &str) -> Value {
    json!({ "Verb": verb, "Key": path.trim_start_matches('/') })
}

/// Returns the operation that writes a value and its version if the key is at `index`.
fn cas(path: &str, value: u64, version: i32, index: u64) -> Value {
    let mut cas = operation("cas", path);
    cas["Value"] = json!(STANDARD.encode(value.to_string()));
    cas["Flags"] = json!(version);
    cas["Index"] = json!(index);
    cas
}

fn session_operation(verb: &str, path: &str, session: &Session) -> Value {
    let mut fields = operation(verb, path);
    fields["Session"] = json!(session.id);
    fields
}

impl TargetClient for ConsulClient {
    fn node(&self) -> u8 {
        self.node
    }

    fn library(&self) -> Library {
        Library::Consul
    }

    fn ensure<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Reply<()>> {
        async move { self.list(path, "").await.map(drop) }.boxed()
    }

    fn kv<'a>(&'a self, call: &'a KvCall, seen_zxid: u64) -> BoxFuture<'a, Reply<KvResponse>> {
        self.execute(call, seen_zxid).boxed()
    }

    fn open(&self, timeout_ms: u64) -> BoxFuture<'_, Reply<Session>> {
        async move {
            // A session lives for twice its TTL. Without a lock delay, only its timeout keeps two
            // holders apart.
            let ttl_ms = timeout_ms.div_ceil(2).max(1_000);
            let body = json!({ "TTL": format!("{ttl_ms}ms"), "LockDelay": "0s" });
            let response = self.call("session/create", Some(body)).await?;

            let id = response.body["ID"].as_str().unwrap_or_default().to_owned();
            Ok(Session { id, secret: Vec::new(), timeout_ms: 2 * ttl_ms })
        }
        .boxed()
    }

    fn renew<'a>(&'a self, session: &'a Session) -> BoxFuture<'a, Reply<bool>> {
        async move {
            let path = format!("session/renew/{}", session.id);
            match self.call(&path, Some(Value::Null)).await?.status {
                200 => Ok(true),
                _ => Err(RequestError::Expired),
            }
        }
        .boxed()
    }

    fn close<'a>(&'a self, session: &'a Session) -> BoxFuture<'a, Reply<()>> {
        async move {
            let path = format!("session/destroy/{}", session.id);
            self.call(&path, Some(Value::Null)).await.map(drop)
        }
        .boxed()
    }

    fn hold<'a>(&'a self, session: &'a Session, path: &'a str) -> BoxFuture<'a, Reply<u64>> {
        async move {
            match self.txn(vec![session_operation("lock", path, session)]).await? {
                Ok(index) => Ok(index),
                Err(reason) if reason.starts_with("invalid session") => Err(RequestError::Expired),
                Err(_) => Err(RequestError::Refused(Rejection::NodeExists)),
            }
        }
        .boxed()
    }

    fn release<'a>(&'a self, session: &'a Session, path: &'a str) -> BoxFuture<'a, Reply<u64>> {
        async move {
            let released = self.txn(vec![session_operation("unlock", path, session)]).await?;
            released.map_err(|_| RequestError::Refused(Rejection::NoNode))
        }
        .boxed()
    }

    fn add<'a>(&'a self, _: &'a str, _: u64) -> BoxFuture<'a, Reply<Added>> {
        unsupported("sequential keys")
    }

    fn children<'a>(&'a self, parent: &'a str, is_stale: bool) -> BoxFuture<'a, Reply<ChildList>> {
        async move { Ok(self.list(parent, stale_param(is_stale)).await?.into_children()) }.boxed()
    }

    fn watch(&self, parent: &str, since: Option<u64>) -> Subscription {
        let client = self.clone();
        let parent = parent.to_owned();
        Subscription::start(move |sender| client.forward_watch(parent, since.unwrap_or(0), sender))
    }

    fn register<'a>(
        &'a self,
        _: &'a Session,
        _: &'a str,
        _: &'a Registration,
    ) -> BoxFuture<'a, Reply<()>> {
        unsupported("providers as keys")
    }

    fn deregister<'a>(
        &'a self,
        _: Option<&'a Session>,
        _: &'a str,
        _: &'a str,
    ) -> BoxFuture<'a, Reply<()>> {
        unsupported("providers as keys")
    }

    fn providers<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Reply<Providers>> {
        unsupported("providers as keys")
    }
}
