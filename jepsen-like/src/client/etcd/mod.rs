//! A client for etcd's JSON gateway. Keys are paths, sessions are leases, and zxids are revisions.
//!
//! Operations that require a key to exist, or not to exist, use a transaction, which also reads
//! whatever is needed to explain a rejection. This module builds the requests, and `json` handles
//! their encoding.

mod json;

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use reqwest::{Client, Response};
use roost::client::model::Registration;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{
    ChildList, ClaimMode, Providers, Reply, RequestError, Session, Subscription, TargetClient,
    Update, base_name, providers_path, unsupported,
};
use crate::check::lock::Library;
use crate::check::set::Added;
use crate::history::kv::{KvCall, KvResponse, Rejection};
use crate::history::registry::RawList;
use json::{
    child_range, classify_error, compare, decode, encode, get, group_events, int, kv, put, read,
    revision,
};

/// The maximum length of a line in a watch stream. A longer line fails the stream.
const LINE_BYTES_MAX: usize = 16 << 20;

/// How long a campaign may wait for the candidates ahead of it.
const CAMPAIGN_TIMEOUT: Duration = Duration::from_secs(30);

/// A client for a single etcd server.
#[derive(Clone, Debug)]
pub struct EtcdClient {
    node: u8,
    url: String,
    http: Client,
    request_timeout: Duration,
    /// Whether watches request previous values.
    wants_prev_kv: bool,
}

impl EtcdClient {
    /// Creates a client for the server at `addr`. It connects lazily.
    pub fn new(node: u8, addr: &str, request_timeout: Duration) -> Result<EtcdClient, String> {
        let http = Client::builder().connect_timeout(request_timeout).no_proxy().build();
        let http = http.map_err(|err| err.to_string())?;
        Ok(EtcdClient {
            node,
            url: format!("http://{addr}/v3/"),
            http,
            request_timeout,
            wants_prev_kv: true,
        })
    }

    /// Makes the client's watches omit `prev_kv`.
    pub fn without_prev_kv(self) -> EtcdClient {
        EtcdClient { wants_prev_kv: false, ..self }
    }

    async fn send(&self, method: &str, body: &Value, is_write: bool) -> Reply<Response> {
        let result = self.http.post(format!("{}{method}", self.url)).json(body).send().await;
        result.map_err(|err| {
            if err.is_connect() {
                RequestError::Failed(err.to_string())
            } else {
                RequestError::no_response(is_write, err.to_string())
            }
        })
    }

    /// Calls `method` and returns the JSON response.
    async fn call(&self, method: &str, body: Value, is_write: bool) -> Reply<Value> {
        let no_response = |reason: String| RequestError::no_response(is_write, reason);
        let request = async {
            let response = self.send(method, &body, is_write).await?;
            let is_success = response.status().is_success();
            let reply: Value = response.json().await.map_err(|err| no_response(err.to_string()))?;
            if is_success && reply.get("error").is_none() {
                return Ok(reply);
            }
            Err(classify_error(&reply, is_write))
        };

        timeout(self.request_timeout, request)
            .await
            .unwrap_or_else(|_| Err(no_response("silence".into())))
    }

    async fn range(&self, key: &str, end: Option<String>, is_stale: bool) -> Reply<Value> {
        let mut body = json!({ "key": encode(key), "serializable": is_stale });
        if let Some(end) = end {
            body["range_end"] = json!(encode(&end));
        }
        self.call("kv/range", body, false).await
    }

    async fn txn(&self, compare: Value, success: Value, failure: Value) -> Reply<Value> {
        let body = json!({ "compare": compare, "success": success, "failure": failure });
        self.call("kv/txn", body, true).await
    }

    /// Sets existing keys in one transaction. If `version` is given, the keys must be at that
    /// version.
    async fn set(&self, writes: &[(String, u64)], version: Option<i32>) -> Reply<KvResponse> {
        let compare: Vec<Value> = writes
            .iter()
            .map(|(key, _)| match version {
                // etcd's versions start at 1, while znode versions start at 0. In etcd, version 0
                // means that the key does not exist.
                Some(version) => compare(key, "VERSION", "EQUAL", i64::from(version) + 1),
                None => compare(key, "VERSION", "GREATER", 0),
            })
            .collect();

        let puts = writes.iter().map(|(key, value)| put(key, value.to_string().as_bytes(), 0));

        // Both branches read the keys: on success to get the new versions, and on failure to tell a
        // missing key from a wrong version.
        let gets = writes.iter().map(|(key, _)| get(key));
        let success: Vec<Value> = puts.chain(gets.clone()).collect();
        let failure: Vec<Value> = gets.collect();
        let response = self.txn(json!(compare), json!(success), json!(failure)).await?;

        let responses = response["responses"].as_array().cloned().unwrap_or_default();
        let responses = responses.iter().filter_map(|entry| entry.get("response_range"));
        let versions: Vec<Option<i32>> =
            responses.map(|entry| Some(kv(&entry["kvs"][0])?.version)).collect();

        if response["succeeded"] != json!(true) {
            let all_exist = versions.iter().all(Option::is_some);
            let refusal = if all_exist { Rejection::BadVersion } else { Rejection::NoNode };
            return Err(RequestError::Refused(refusal));
        }

        // Keys that are always set together have the same version. Report it only if they agree.
        let first = versions.first().copied().flatten();
        let version = first.filter(|_| versions.iter().all(|version| *version == first));
        Ok(KvResponse::Done { zxid: revision(&response), version })
    }

    /// Creates a key that must not exist yet, and returns the revision.
    async fn create(&self, key: &str, value: &[u8], lease: i64) -> Reply<u64> {
        let absent = json!([compare(key, "CREATE", "EQUAL", 0)]);
        let response = self.txn(absent, json!([put(key, value, lease)]), json!([])).await?;
        if response["succeeded"] == json!(true) {
            Ok(revision(&response))
        } else {
            Err(RequestError::Refused(Rejection::NodeExists))
        }
    }

    /// Waits until `lease` has won the election, and returns the key that the server created.
    async fn campaign(&self, election: &str, value: &str, lease: i64) -> Reply<Added> {
        let client = EtcdClient { request_timeout: CAMPAIGN_TIMEOUT, ..self.clone() };
        let body =
            json!({ "name": encode(election), "value": encode(value), "lease": lease.to_string() });
        let leader = &client.call("election/campaign", body, true).await?["leader"];

        let key = String::from_utf8_lossy(&decode(&leader["key"])).into_owned();
        Ok(Added { name: base_name(&key).to_owned(), zxid: int(&leader["rev"]).unsigned_abs() })
    }

    async fn delete(&self, key: &str) -> Reply<u64> {
        let response = self.call("kv/deleterange", json!({ "key": encode(key) }), true).await?;
        match int(&response["deleted"]) {
            0 => Err(RequestError::Refused(Rejection::NoNode)),
            _ => Ok(revision(&response)),
        }
    }

    async fn execute(&self, call: &KvCall, seen_zxid: u64) -> Reply<KvResponse> {
        match call {
            KvCall::Read { key } => read(&self.range(key, None, false).await?),
            KvCall::ReadStale { key } => {
                let response = self.range(key, None, true).await?;

                // etcd cannot wait for a minimum revision, so reject a response that is older than
                // what the client has already seen.
                if revision(&response) >= seen_zxid {
                    read(&response)
                } else {
                    Err(RequestError::Failed("the server is behind".into()))
                }
            }
            KvCall::Create { key, value } => {
                let zxid = self.create(key, value.to_string().as_bytes(), 0).await?;
                Ok(KvResponse::Done { zxid, version: Some(0) })
            }
            KvCall::Set { key, value } => self.set(&[(key.clone(), *value)], None).await,
            KvCall::Cas { key, version, to, .. } => {
                self.set(&[(key.clone(), *to)], Some(*version)).await
            }
            KvCall::Delete { key } => {
                Ok(KvResponse::Done { zxid: self.delete(key).await?, version: None })
            }
            KvCall::SetAll { writes } => self.set(writes, None).await,
            KvCall::ReadAll { keys } => {
                let gets: Vec<Value> = keys.iter().map(|key| get(key)).collect();
                let response = self.txn(json!([]), json!(gets), json!([])).await;
                // This transaction only reads, so an error never means an unknown outcome.
                let response = response.map_err(|err| RequestError::Failed(err.to_string()))?;
                let responses = response["responses"].as_array().cloned().unwrap_or_default();
                let seen =
                    responses.iter().map(|entry| kv(&entry["response_range"]["kvs"][0])).collect();
                Ok(KvResponse::ReadAll { zxid: revision(&response), seen })
            }
        }
    }

    async fn list(&self, parent: &str, is_stale: bool) -> Reply<ChildList> {
        let (first, end) = child_range(parent);
        let response = self.range(&first, Some(end), is_stale).await?;

        let kvs = response["kvs"].as_array().cloned().unwrap_or_default();
        let children = kvs.iter().filter_map(|kv| {
            Some((
                base_name(&String::from_utf8(decode(&kv["key"])).ok()?).to_owned(),
                decode(&kv["value"]),
            ))
        });
        Ok(ChildList { zxid: revision(&response), children: children.collect() })
    }

    /// Forwards the events of a watch to `sender` until the stream fails.
    async fn forward_watch(
        self,
        parent: String,
        since: Option<u64>,
        sender: mpsc::Sender<Reply<Update>>,
    ) -> RequestError {
        let dropped = || RequestError::Failed("connection refused".into());

        // Without a revision to resume from, start with a snapshot.
        let since = match since {
            Some(since) => since,
            None => match self.list(&parent, true).await {
                Ok(state) => {
                    let zxid = state.zxid;
                    if sender.send(Ok(Update::Snapshot(state))).await.is_err() {
                        return dropped();
                    }
                    zxid
                }
                Err(err) => return err,
            },
        };

        let (first, end) = child_range(&parent);
        let body = json!({ "create_request": {
            "key": encode(&first),
            "range_end": encode(&end),
            "start_revision": (since + 1).to_string(),
            "prev_kv": self.wants_prev_kv,
        } });
        // With `prev_kv`, roost sends every change or reports the revision as compacted. Without
        // it, the first events may skip values that have been replaced.
        let mut may_skip = !self.wants_prev_kv;

        let mut response = match self.send("watch", &body, false).await {
            Ok(response) => response,
            Err(err) => return err,
        };

        let mut buffer: Vec<u8> = Vec::new();
        loop {
            match response.chunk().await {
                Ok(Some(chunk)) if buffer.len() < LINE_BYTES_MAX => buffer.extend(&chunk),
                Ok(_) => return RequestError::Failed("the stream has ended".into()),
                Err(err) => return RequestError::Failed(err.to_string()),
            }

            // Each line of the stream is one JSON message.
            while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = buffer.drain(..=end).collect();
                let Ok(message) = serde_json::from_slice::<Value>(&line) else {
                    return RequestError::Failed("a line is not valid JSON".into());
                };

                if int(&message["result"]["compact_revision"]) > 0 {
                    // The revision was compacted, so the next subscription must start with a
                    // snapshot.
                    let _ = sender.send(Ok(Update::Reset)).await;
                }
                if message["result"]["canceled"] == json!(true) || message.get("error").is_some() {
                    return RequestError::Failed(format!("the watch was cancelled: {message}"));
                }

                let mut updates = group_events(&message["result"]["events"]);
                if may_skip && !updates.is_empty() {
                    updates.insert(0, Update::CatchUp(revision(&message["result"])));
                    may_skip = false;
                }
                for update in updates {
                    if sender.send(Ok(update)).await.is_err() {
                        return dropped();
                    }
                }
            }
        }
    }
}

fn lease_id(session: &Session) -> i64 {
    session.id.parse().unwrap_or(0)
}

impl TargetClient for EtcdClient {
    fn node(&self) -> u8 {
        self.node
    }

    fn library(&self) -> Library {
        Library::Etcd
    }

    fn ensure<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Reply<()>> {
        async { Ok(()) }.boxed()
    }

    fn kv<'a>(&'a self, call: &'a KvCall, seen_zxid: u64) -> BoxFuture<'a, Reply<KvResponse>> {
        async move {
            match self.execute(call, seen_zxid).await? {
                // Report a missing key as `NoNode`, like the other protocols do.
                KvResponse::Read { seen: None, .. } => {
                    Err(RequestError::Refused(Rejection::NoNode))
                }
                response => Ok(response),
            }
        }
        .boxed()
    }

    fn open(&self, timeout_ms: u64) -> BoxFuture<'_, Reply<Session>> {
        async move {
            let body = json!({ "TTL": timeout_ms.div_ceil(1_000).to_string() });
            let response = self.call("lease/grant", body, true).await?;
            let timeout_ms = u64::try_from(int(&response["TTL"])).unwrap_or(0) * 1_000;
            Ok(Session { id: int(&response["ID"]).to_string(), secret: Vec::new(), timeout_ms })
        }
        .boxed()
    }

    fn renew<'a>(&'a self, session: &'a Session) -> BoxFuture<'a, Reply<bool>> {
        async move {
            let body = json!({ "ID": session.id });
            let response = self.call("lease/keepalive", body, true).await?;
            match int(&response["result"]["TTL"]) {
                0 => Err(RequestError::Expired),
                _ => Ok(true),
            }
        }
        .boxed()
    }

    fn close<'a>(&'a self, session: &'a Session) -> BoxFuture<'a, Reply<()>> {
        async move {
            let body = json!({ "ID": session.id });
            self.call("lease/revoke", body, true).await.map(|_| ())
        }
        .boxed()
    }

    fn hold<'a>(&'a self, session: &'a Session, path: &'a str) -> BoxFuture<'a, Reply<u64>> {
        self.create(path, b"1", lease_id(session)).boxed()
    }

    fn release<'a>(&'a self, session: &'a Session, path: &'a str) -> BoxFuture<'a, Reply<u64>> {
        async move {
            let is_owner = json!([compare(path, "LEASE", "EQUAL", lease_id(session))]);
            let delete = json!([{ "request_delete_range": { "key": encode(path) } }]);
            let response = self.txn(is_owner, delete, json!([])).await?;
            if response["succeeded"] == json!(true) {
                Ok(revision(&response))
            } else {
                Err(RequestError::Refused(Rejection::NoNode))
            }
        }
        .boxed()
    }

    fn claim<'a>(
        &'a self,
        session: &'a Session,
        path: &'a str,
        value: &'a str,
        claiming: ClaimMode,
    ) -> BoxFuture<'a, Reply<Added>> {
        match claiming {
            ClaimMode::Exclusive => async move {
                let zxid = self.create(path, value.as_bytes(), lease_id(session)).await?;
                Ok(Added { name: base_name(path).to_owned(), zxid })
            }
            .boxed(),
            ClaimMode::Sequential => unsupported("sequential keys"),
            ClaimMode::Campaign => self.campaign(path, value, lease_id(session)).boxed(),
        }
    }

    fn put<'a>(
        &'a self,
        session: Option<&'a Session>,
        path: &'a str,
        value: &'a str,
    ) -> BoxFuture<'a, Reply<()>> {
        let lease = session.map_or(0, lease_id).to_string();
        let body = json!({ "key": encode(path), "value": encode(value), "lease": lease });
        async move { self.call("kv/put", body, true).await.map(drop) }.boxed()
    }

    fn oldest_child<'a>(&'a self, parent: &'a str) -> BoxFuture<'a, Reply<Option<String>>> {
        let (first, end) = child_range(parent);
        let body = json!({
            "key": encode(&first),
            "range_end": encode(&end),
            "sort_target": "CREATE",
            "sort_order": "ASCEND",
            "limit": "1",
        });
        async move {
            let response = self.call("kv/range", body, false).await?;
            let key = response["kvs"].get(0).map(|kv| decode(&kv["key"]));
            Ok(key.map(|key| base_name(&String::from_utf8_lossy(&key)).to_owned()))
        }
        .boxed()
    }

    fn delete_prefix<'a>(&'a self, parent: &'a str) -> BoxFuture<'a, Reply<()>> {
        let (first, end) = child_range(parent);
        let body = json!({ "key": encode(&first), "range_end": encode(&end) });
        async move { self.call("kv/deleterange", body, true).await.map(drop) }.boxed()
    }

    fn add<'a>(&'a self, _: &'a str, _: u64) -> BoxFuture<'a, Reply<Added>> {
        async { Err(RequestError::Denied("etcd has no sequential keys".into())) }.boxed()
    }

    fn children<'a>(&'a self, parent: &'a str, is_stale: bool) -> BoxFuture<'a, Reply<ChildList>> {
        self.list(parent, is_stale).boxed()
    }

    fn watch(&self, parent: &str, since: Option<u64>) -> Subscription {
        let client = self.clone();
        let parent = parent.to_owned();
        Subscription::start(move |sender| client.forward_watch(parent, since, sender))
    }

    fn register<'a>(
        &'a self,
        session: &'a Session,
        service: &'a str,
        provider: &'a Registration,
    ) -> BoxFuture<'a, Reply<()>> {
        async move {
            let id = provider.id.as_deref().unwrap_or_default();
            let key = format!("{}/{id}", providers_path(service));
            let data = serde_json::to_vec(provider)
                .map_err(|err| RequestError::Failed(err.to_string()))?;
            let put = json!([put(&key, &data, lease_id(session))]);
            self.txn(json!([]), put, json!([])).await.map(|_| ())
        }
        .boxed()
    }

    fn deregister<'a>(
        &'a self,
        _: Option<&'a Session>,
        service: &'a str,
        id: &'a str,
    ) -> BoxFuture<'a, Reply<()>> {
        async move { self.delete(&format!("{}/{id}", providers_path(service))).await.map(|_| ()) }
            .boxed()
    }

    fn lookup<'a>(&'a self, service: &'a str) -> BoxFuture<'a, Reply<RawList>> {
        async move {
            // A range request is linearizable by default.
            let list = self.list(&providers_path(service), false).await?;
            Ok(RawList::unmarked(list.children.into_keys()))
        }
        .boxed()
    }

    fn providers<'a>(&'a self, service: &'a str) -> BoxFuture<'a, Reply<Providers>> {
        async move { Ok(self.list(&providers_path(service), true).await?.into()) }.boxed()
    }
}
