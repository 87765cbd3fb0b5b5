//! A client for roost's HTTP API, which the AP registry partly implements too.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use roost::client::model::{
    ChangeKind, Create, Instance, Mode, MultiOp, Payload, Registration, ServiceEvent, Stat,
    WatchEvent, WatchedService,
};
use roost::client::{AcquireLock, Client, Error, ReadOptions, WatchFilter, WatchKind};
use tokio::sync::mpsc;

use super::{
    Address, ChildList, ClaimMode, LockGrant, Providers, Reply, RequestError, Session,
    Subscription, TargetClient, Update, VersionedList, base_name, parse_site, parse_value,
    providers_path, unsupported,
};
use crate::check::set::Added;
use crate::history::coordination::Weights;
use crate::history::kv::{KvCall, KvResponse, Rejection, Seen};
use crate::history::registry::RawList;

/// How long a request waits in the queue of a lock. It must leave time for heartbeats.
const LOCK_WAIT: Duration = Duration::from_millis(100);

/// An HTTP client for a single node.
#[derive(Clone, Debug)]
pub struct HttpClient {
    node: u8,
    client: Client,
    /// Whether the target supports service subscriptions, as roost does, or only znode watches.
    has_services: bool,
}

impl HttpClient {
    /// Creates a client for the node at `endpoint`. It never retries, so every call is a single
    /// request.
    pub fn new(node: u8, endpoint: &str, timeout: Duration) -> Result<HttpClient, String> {
        let client = Client::new(vec![endpoint.to_owned()]).map_err(|err| err.to_string())?;
        let client = client.with_timeout(timeout).impatient();
        Ok(HttpClient { node, client, has_services: false })
    }

    /// Makes the client use service subscriptions instead of znode watches.
    pub fn with_services(self) -> HttpClient {
        HttpClient { has_services: true, ..self }
    }

    fn in_session(&self, session: &Session) -> Client {
        self.client.with_session(&token(session))
    }

    async fn execute(&self, call: &KvCall, seen_zxid: u64) -> Result<KvResponse, Error> {
        let client = &self.client;
        let stale = match seen_zxid {
            0 => ReadOptions::Stale,
            min_zxid => ReadOptions::Sequential { min_zxid },
        };

        match call {
            KvCall::Read { key } => read(client, key, ReadOptions::Linearizable).await,
            KvCall::ReadStale { key } => read(client, key, stale).await,
            KvCall::Create { key, value } => {
                let data = value.to_string().into_bytes();
                let create = Create { path: key.clone(), data, ..Create::default() };
                let created = client.create(&create).await?;
                Ok(KvResponse::Done { zxid: created.zxid, version: Some(created.stat.version) })
            }
            KvCall::Set { key, value } => set(client, key, *value, None).await,
            KvCall::Cas { key, version, to, .. } => set(client, key, *to, Some(*version)).await,
            KvCall::Delete { key } => {
                let deleted = client.delete(key, None).await?;
                Ok(KvResponse::Done { zxid: deleted.zxid, version: None })
            }
            KvCall::SetAll { writes } => set_all(client, writes).await,
            KvCall::ReadAll { keys } => {
                // Listing the parent's children with their data reads all keys from the same state.
                let first = keys.first().map_or("/", String::as_str);
                let parent = &first[..first.len() - base_name(first).len() - 1];
                let linearizable = ReadOptions::Linearizable;
                let children = client.children(parent, true, true, linearizable).await?;

                let seen = keys.iter().map(|key| {
                    let child =
                        children.children.iter().find(|child| child.name == base_name(key))?;
                    to_seen(&child.payload, child.stat.as_ref()?)
                });
                Ok(KvResponse::ReadAll { zxid: children.zxid, seen: seen.collect() })
            }
        }
    }
}

fn token(session: &Session) -> String {
    String::from_utf8_lossy(&session.secret).into_owned()
}

/// Classifies an error by whether the request may have taken effect.
fn classify_error(error: &Error, is_write: bool) -> RequestError {
    let reason = error.to_string();
    match error.code() {
        "no_node" => return RequestError::Refused(Rejection::NoNode),
        "node_exists" => return RequestError::Refused(Rejection::NodeExists),
        "bad_version" => return RequestError::Refused(Rejection::BadVersion),
        "session_expired" => return RequestError::Expired,
        _ => {}
    }

    match error {
        // The request was throttled before it had any effect.
        Error::Refused(refusal) if refusal.status == 429 => RequestError::Failed(reason),
        Error::Refused(refusal) if refusal.status < 500 => RequestError::Denied(reason),
        Error::Refused(refusal) if refusal.code == "no_leader" => RequestError::Failed(reason),
        Error::Unreachable(_) | Error::Invalid(_) => RequestError::Failed(reason),
        _ => RequestError::no_response(is_write, reason),
    }
}

fn is_read(call: &KvCall) -> bool {
    matches!(call, KvCall::Read { .. } | KvCall::ReadStale { .. } | KvCall::ReadAll { .. })
}

async fn read(client: &Client, key: &str, options: ReadOptions) -> Result<KvResponse, Error> {
    let znode = client.get(key, options).await?;
    Ok(KvResponse::Read { zxid: znode.zxid, seen: to_seen(&znode.payload, &znode.stat) })
}

fn to_seen(payload: &Payload, stat: &Stat) -> Option<Seen> {
    let value = parse_value(payload.0.as_deref()?);
    Some(Seen { value, version: stat.version, czxid: stat.czxid, mzxid: stat.mzxid })
}

async fn set(
    client: &Client,
    key: &str,
    value: u64,
    version: Option<i32>,
) -> Result<KvResponse, Error> {
    let changed = client.set(key, value.to_string().into_bytes(), version).await?;
    Ok(KvResponse::Done { zxid: changed.zxid, version: Some(changed.stat.version) })
}

async fn set_all(client: &Client, writes: &[(String, u64)]) -> Result<KvResponse, Error> {
    let op = |(path, value): &(String, u64)| MultiOp::Set {
        path: path.clone(),
        payload: Payload(Some(value.to_string().into_bytes())),
        version: None,
    };
    let response = client.multi(&writes.iter().map(op).collect::<Vec<_>>()).await?;

    // Znodes that are always set together have the same version. Report it only if they agree.
    let mut versions =
        response.results.iter().map(|result| result.stat.as_ref().map(|stat| stat.version));
    let first = versions.next().flatten();
    let version = first.filter(|_| versions.all(|version| version == first));
    Ok(KvResponse::Done { zxid: response.zxid, version })
}

/// Forwards the events of a znode watch to `sender` until the stream fails.
async fn forward_watch(
    client: Client,
    parent: String,
    since: Option<u64>,
    sender: mpsc::Sender<Reply<Update>>,
) -> RequestError {
    let filter = WatchFilter { kind: WatchKind::ChildrenData, path: parent.clone() };
    let mut watch = client.watch(&[filter], since);
    loop {
        let update = match watch.next().await {
            Ok(event) => watch_update(event, &parent),
            Err(error) => return classify_error(&error, false),
        };
        if sender.send(Ok(update)).await.is_err() {
            return RequestError::Failed("connection refused".into());
        }
    }
}

/// Forwards the events of a service subscription to `sender` until the stream fails.
async fn forward_service_watch(
    client: Client,
    service: String,
    sender: mpsc::Sender<Reply<Update>>,
) -> RequestError {
    let mut watch = client.watch_services(&[WatchedService { name: service, since: None }]);
    loop {
        let update = match watch.next().await {
            Ok(event) => service_update(event),
            Err(error) => return classify_error(&error, false),
        };
        if sender.send(Ok(update)).await.is_err() {
            return RequestError::Failed("connection refused".into());
        }
    }
}

fn service_update(event: ServiceEvent) -> Update {
    let data = |instance: Instance| {
        let data = serde_json::json!({ "port": instance.port, "metadata": instance.metadata });
        (instance.id, data.to_string().into_bytes())
    };

    match event {
        ServiceEvent::Snapshot(list) => {
            let children = list.upsert.into_iter().map(data).collect();
            Update::Snapshot(ChildList { zxid: list.to, children })
        }
        ServiceEvent::Delta(delta) => {
            let removed = delta.remove.iter().map(|path| (base_name(path).to_owned(), None));
            let upserted = delta.upsert.into_iter().map(data).map(|(id, data)| (id, Some(data)));
            Update::Change { zxid: delta.to, changes: removed.chain(upserted).collect() }
        }
        ServiceEvent::Reset(_) | ServiceEvent::Refused(_) => Update::Reset,
        ServiceEvent::Progress { zxid } => Update::Progress(zxid),
    }
}

fn watch_update(event: WatchEvent, parent: &str) -> Update {
    match event {
        WatchEvent::Snapshot(snapshot) => {
            let znodes = snapshot.watches.into_iter().flat_map(|watch| watch.znodes);
            let children = znodes.map(|znode| {
                (base_name(&znode.path).to_owned(), znode.payload.0.unwrap_or_default())
            });
            Update::Snapshot(ChildList { zxid: snapshot.zxid, children: children.collect() })
        }
        WatchEvent::Change(change) => {
            // If the parent did not exist initially, its own creation is reported too. Skip that
            // event.
            let children = change.changes.into_iter().filter(|change| change.path != parent);
            let changes = children.map(|change| {
                let is_deleted = change.kind == ChangeKind::Deleted;
                let data = (!is_deleted).then(|| change.payload.0.unwrap_or_default());
                (base_name(&change.path).to_owned(), data)
            });
            Update::Change { zxid: change.zxid, changes: changes.collect() }
        }
        WatchEvent::Reset(_) => Update::Reset,
        WatchEvent::Progress { zxid } => Update::Progress(zxid),
    }
}

impl TargetClient for HttpClient {
    fn node(&self) -> u8 {
        self.node
    }

    fn ensure<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Reply<()>> {
        async move {
            let create = Create { path: path.to_owned(), parents: true, ..Create::default() };
            match self.client.create(&create).await {
                Err(error) if !error.is("node_exists") => Err(classify_error(&error, true)),
                _ => Ok(()),
            }
        }
        .boxed()
    }

    fn kv<'a>(&'a self, call: &'a KvCall, seen_zxid: u64) -> BoxFuture<'a, Reply<KvResponse>> {
        async move {
            let result = self.execute(call, seen_zxid).await;
            result.map_err(|error| classify_error(&error, !is_read(call)))
        }
        .boxed()
    }

    fn open(&self, timeout_ms: u64) -> BoxFuture<'_, Reply<Session>> {
        async move {
            let opened = self.client.open_session(timeout_ms).await;
            let opened = opened.map_err(|error| classify_error(&error, true))?;
            let secret = opened.token.into_bytes();
            Ok(Session { id: opened.session, secret, timeout_ms: opened.timeout_ms })
        }
        .boxed()
    }

    fn renew<'a>(&'a self, session: &'a Session) -> BoxFuture<'a, Reply<bool>> {
        async move {
            let renewed = self.client.renew_session(&token(session)).await;
            renewed.map(|_| true).map_err(|error| classify_error(&error, true))
        }
        .boxed()
    }

    fn close<'a>(&'a self, session: &'a Session) -> BoxFuture<'a, Reply<()>> {
        async move {
            let closed = self.client.close_session(&token(session)).await;
            closed.map(|_| ()).map_err(|error| classify_error(&error, true))
        }
        .boxed()
    }

    fn hold<'a>(&'a self, session: &'a Session, path: &'a str) -> BoxFuture<'a, Reply<u64>> {
        async move {
            let path = path.to_owned();
            let mode = Mode::Ephemeral;
            let create = Create { path, mode, ..Create::default() };
            let created = self.in_session(session).create(&create).await;
            created.map(|created| created.zxid).map_err(|error| classify_error(&error, true))
        }
        .boxed()
    }

    fn release<'a>(&'a self, session: &'a Session, path: &'a str) -> BoxFuture<'a, Reply<u64>> {
        async move {
            let deleted = self.in_session(session).delete(path, None).await;
            deleted.map(|done| done.zxid).map_err(|error| classify_error(&error, true))
        }
        .boxed()
    }

    fn lock<'a>(&'a self, session: &'a Session, path: &'a str) -> BoxFuture<'a, Reply<LockGrant>> {
        async move {
            let options = AcquireLock { wait: LOCK_WAIT, ..AcquireLock::default() };
            let acquired = self.in_session(session).acquire_lock(path, &options).await;
            let acquired = acquired.map_err(|error| classify_error(&error, true))?;
            Ok(LockGrant { czxid: acquired.token, zxid: acquired.zxid })
        }
        .boxed()
    }

    fn unlock<'a>(&'a self, session: &'a Session, path: &'a str) -> BoxFuture<'a, Reply<u64>> {
        async move {
            let released = self.in_session(session).release_lock(path).await;
            released.map(|done| done.zxid).map_err(|error| classify_error(&error, true))
        }
        .boxed()
    }

    fn is_locked<'a>(&'a self, parent: &'a str, name: &'a str) -> BoxFuture<'a, Reply<bool>> {
        async move {
            let client = self.client.with_reads(ReadOptions::Stale);
            let queue = client.lock_queue(&format!("{parent}/{name}")).await;
            queue.map(|it| it.holder.is_some()).map_err(|error| classify_error(&error, false))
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
        if claiming == ClaimMode::Campaign {
            return unsupported("campaigns");
        }

        let create = Create {
            path: path.to_owned(),
            data: value.into(),
            mode: Mode::Ephemeral,
            sequential: claiming == ClaimMode::Sequential,
            ..Create::default()
        };
        async move {
            let created = self.in_session(session).create(&create).await;
            let created = created.map_err(|error| classify_error(&error, true))?;
            Ok(Added { name: base_name(&created.path).to_owned(), zxid: created.zxid })
        }
        .boxed()
    }

    fn put<'a>(
        &'a self,
        session: Option<&'a Session>,
        path: &'a str,
        value: &'a str,
    ) -> BoxFuture<'a, Reply<()>> {
        if let Some(session) = session {
            let claimed = self.claim(session, path, value, ClaimMode::Exclusive);
            return claimed.map(|reply| reply.map(drop)).boxed();
        }

        let create = Create { path: path.to_owned(), data: value.into(), ..Create::default() };
        async move {
            let created = self.client.create(&create).await;
            created.map(drop).map_err(|error| classify_error(&error, true))
        }
        .boxed()
    }

    fn add<'a>(&'a self, parent: &'a str, value: u64) -> BoxFuture<'a, Reply<Added>> {
        async move {
            let path = format!("{parent}/e-");
            let data = value.to_string().into_bytes();
            let create = Create { path, data, sequential: true, ..Create::default() };
            let created = self.client.create(&create).await;
            let created = created.map_err(|error| classify_error(&error, true))?;
            Ok(Added { name: base_name(&created.path).to_owned(), zxid: created.zxid })
        }
        .boxed()
    }

    fn children<'a>(&'a self, parent: &'a str, is_stale: bool) -> BoxFuture<'a, Reply<ChildList>> {
        async move {
            let options = if is_stale { ReadOptions::Stale } else { ReadOptions::Linearizable };
            let response = self.client.children(parent, true, false, options).await;
            let response = response.map_err(|error| classify_error(&error, false))?;
            let children = response.children.into_iter();
            let children =
                children.map(|child| (child.name, child.payload.0.unwrap_or_default())).collect();
            Ok(ChildList { zxid: response.zxid, children })
        }
        .boxed()
    }

    fn watch(&self, parent: &str, since: Option<u64>) -> Subscription {
        let client = self.client.clone();
        let parent = parent.to_owned();
        Subscription::start(move |sender| forward_watch(client, parent, since, sender))
    }

    fn subscribe(&self, service: &str) -> Subscription {
        if !self.has_services {
            return self.watch(&providers_path(service), None);
        }
        let client = self.client.clone();
        let service = service.to_owned();
        Subscription::start(move |sender| forward_service_watch(client, service, sender))
    }

    fn register<'a>(
        &'a self,
        session: &'a Session,
        service: &'a str,
        provider: &'a Registration,
    ) -> BoxFuture<'a, Reply<()>> {
        async move {
            let registered = self.in_session(session).register(service, provider).await;
            registered.map(|_| ()).map_err(|error| classify_error(&error, true))
        }
        .boxed()
    }

    fn deregister<'a>(
        &'a self,
        session: Option<&'a Session>,
        service: &'a str,
        id: &'a str,
    ) -> BoxFuture<'a, Reply<()>> {
        async move {
            let response = match session {
                Some(session) => self.in_session(session).deregister(service, id, false).await,
                None => self.client.deregister(service, id, true).await,
            };
            response.map(|_| ()).map_err(|error| classify_error(&error, true))
        }
        .boxed()
    }

    fn lookup<'a>(&'a self, service: &'a str) -> BoxFuture<'a, Reply<RawList>> {
        async move {
            // This sends no `consistency` parameter. roost then refuses a read that it cannot
            // confirm, and the AP models never warn, so neither marks a response.
            let response = self.client.service(service).await;
            let providers = response.map_err(|error| classify_error(&error, false))?.providers;
            Ok(RawList::unmarked(providers.into_iter().map(|provider| provider.id)))
        }
        .boxed()
    }

    fn providers<'a>(&'a self, service: &'a str) -> BoxFuture<'a, Reply<Providers>> {
        async move {
            let response = self.client.service_with(service, ReadOptions::Stale).await;
            let response = response.map_err(|error| classify_error(&error, false))?;
            let entry = |provider: roost::client::model::Provider| {
                (provider.id, (provider.port, parse_site(&provider.metadata)))
            };
            let list: BTreeMap<String, Address> =
                response.providers.into_iter().map(entry).collect();
            Ok(Providers { zxid: response.zxid, list })
        }
        .boxed()
    }

    fn weights<'a>(&'a self, service: &'a str) -> BoxFuture<'a, Reply<Weights>> {
        async move {
            let response = self.client.service_with(service, ReadOptions::Stale).await;
            let providers = response.map_err(|error| classify_error(&error, false))?.providers;
            Ok(providers.into_iter().map(|it| (it.id, it.weight.into())).collect())
        }
        .boxed()
    }

    fn versioned_list<'a>(&'a self, service: &'a str) -> BoxFuture<'a, Reply<VersionedList>> {
        async move {
            let response = self.client.ask(&format!("/ap/services/{service}"), &[]).await;
            response.map_err(|error| classify_error(&error, false))
        }
        .boxed()
    }
}
