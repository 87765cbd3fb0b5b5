//! Clients for a single node, with one common API over whichever protocol the node speaks.
//!
//! Workloads are written once, against [`TargetClient`], so their behaviour over roost's HTTP API,
//! ZooKeeper's protocol and etcd's differs only as much as the protocols do. A client attempts each
//! request exactly once. The workload decides explicitly whether and where to retry. A request ends
//! with a response or a [`RequestError`], whose variant tells whether the request may have taken
//! effect.
//!
//! | concept | `http` | `zk` | `etcd` |
//! |---|---|---|---|
//! | linearizable read | `consistency=linearizable` | `sync`, then a read on the same connection | a range request |
//! | stale read | `consistency=stale`, or `sequential` if a minimum zxid is required | a plain read; the minimum zxid is sent when connecting | a serializable range request; a response that is too old is discarded |
//! | zxid | zxid | zxid | revision |
//! | znode version | version | version | version minus 1 |
//! | session | a token, renewed by requests | an attached connection, kept alive by pings | a lease |
//! | transaction | multi | multi, multiRead | txn |
//! | sequential znodes | yes | yes | no |
//! | watch | a stream, resumed by zxid | a persistent recursive watch; the children are read again after each event | a stream, resumed by revision |
//! | service provider | the registry API | an ephemeral znode with the same data | a leased key with the same data |
//!
//! The guarantee of a renewal also differs, and [`TargetClient::renew`] reports it. A ZooKeeper
//! node responds to pings locally, even if it is partitioned from the leader that expires sessions.
//!
//! The Nacos protocol (`nacos`) supports only service providers, and the Consul protocol
//! (`consul`) only keys, locks and watches. `eureka` only reads the list of providers.
//!
//! These clients deliberately do not retry, cache or record histories.

mod consul;
mod etcd;
mod eureka;
mod http;
mod nacos;
mod versioned;
mod zk;

pub use consul::ConsulClient;
pub use etcd::EtcdClient;
pub use eureka::EurekaReader;
pub use http::HttpClient;
pub use nacos::{NacosClient, SessionInstances};
pub use versioned::{Timestamp, VersionedList};
pub use zk::ZkClient;

use std::collections::BTreeMap;
use std::fmt;

use futures::FutureExt;
use futures::future::BoxFuture;
use roost::client::model::Registration;
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::check::lock::Library;
use crate::check::set::Added;
use crate::history::Outcome;
use crate::history::coordination::Weights;
use crate::history::kv::{KvCall, KvResponse, Rejection};
use crate::history::registry::{RawList, RequestOutcome};

/// How many updates a subscription buffers. When the buffer is full, it stops reading the stream.
const UPDATES_MAX: usize = 1_024;

/// The result of a request.
pub type Reply<T> = Result<T, RequestError>;

/// Why a request did not succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestError {
    /// The current state did not allow the request. This reveals something about the state.
    Refused(Rejection),
    /// The request's session has expired.
    Expired,
    /// A working node rejected the request for another reason. The request had no effect.
    Denied(String),
    /// The request definitely had no effect and never will. This reveals nothing about the state.
    Failed(String),
    /// The request may have taken effect, or may still do so.
    Unknown(String),
}

impl RequestError {
    /// Classifies a request that was sent but got no response. A write has an unknown outcome,
    /// while a read has simply failed.
    pub fn no_response(is_write: bool, reason: String) -> RequestError {
        if is_write { RequestError::Unknown(reason) } else { RequestError::Failed(reason) }
    }

    /// Returns whether the node responded at all.
    pub fn is_response(&self) -> bool {
        matches!(self, RequestError::Refused(_) | RequestError::Expired | RequestError::Denied(_))
    }

    /// Converts the error to the outcome of an operation whose responses do not include rejections.
    pub fn to_outcome<R>(&self) -> Outcome<R> {
        match self {
            RequestError::Unknown(reason) => Outcome::Unknown(reason.clone()),
            other => Outcome::Failed(other.to_string()),
        }
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RequestError::Refused(refusal) => write!(f, "{refusal:?}"),
            RequestError::Expired => f.write_str("the session has expired"),
            RequestError::Denied(reason)
            | RequestError::Failed(reason)
            | RequestError::Unknown(reason) => f.write_str(reason),
        }
    }
}

impl std::error::Error for RequestError {}

/// Classifies `reply` for the history of the registry workload.
pub fn classify_reply<T>(reply: &Reply<T>) -> RequestOutcome {
    match reply {
        Ok(_) => RequestOutcome::Ok,
        Err(RequestError::Failed(_)) => RequestOutcome::Failed,
        Err(RequestError::Unknown(_)) => RequestOutcome::Unknown,
        Err(_) => RequestOutcome::Refused,
    }
}

/// A session, which can be used with any client of the same target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The session id.
    pub id: String,
    /// The protocol-specific secret that proves ownership of the session.
    pub secret: Vec<u8>,
    /// The timeout that the target granted.
    pub timeout_ms: u64,
}

/// A consistent snapshot of a znode's children and their data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChildList {
    /// The zxid of the snapshot.
    pub zxid: u64,
    /// The data of each child, by name.
    pub children: BTreeMap<String, Vec<u8>>,
}

/// A message from a subscription to the children of a znode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    /// All current children.
    Snapshot(ChildList),
    /// The changes made by one transaction.
    Change {
        /// The zxid of the transaction.
        zxid: u64,
        /// The name and new data of each changed child. `None` means that it was deleted.
        changes: Vec<(String, Option<Vec<u8>>)>,
    },
    /// Changes were skipped, and a snapshot follows.
    Reset,
    /// All changes up to this zxid have been delivered.
    Progress(u64),
    /// The following changes up to this zxid may omit values that were replaced by then.
    CatchUp(u64),
}

/// The response that grants a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockGrant {
    /// The fencing token, which is the zxid that created the holder's znode.
    pub czxid: u64,
    /// The zxid of a state in which the client held the lock.
    pub zxid: u64,
}

/// How a client creates its entry for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimMode {
    /// At the path, if nothing exists there.
    Exclusive,
    /// At the path followed by a sequence number. etcd does not support this.
    Sequential,
    /// Under the path, through etcd's Election service, which responds when the client has won.
    Campaign,
}

/// A stream of updates, which ends with an error. Dropping it cancels the subscription.
#[derive(Debug)]
pub struct Subscription {
    updates: mpsc::Receiver<Reply<Update>>,
    task: JoinHandle<()>,
}

impl Subscription {
    /// Spawns the future that `stream` returns. The future sends updates until it fails, and then
    /// returns the error.
    fn start<F>(stream: impl FnOnce(mpsc::Sender<Reply<Update>>) -> F) -> Subscription
    where
        F: Future<Output = RequestError> + Send + 'static,
    {
        let (sender, news) = mpsc::channel(UPDATES_MAX);
        let streaming = stream(sender.clone());
        let task = tokio::spawn(async move {
            let err = streaming.await;
            // Sending fails only if the subscription has been dropped.
            let _ = sender.send(Err(err)).await;
        });
        Subscription { updates: news, task }
    }

    /// Returns the next update. This method is cancel safe.
    pub async fn next(&mut self) -> Reply<Update> {
        let ended = || Err(RequestError::Failed("the subscription has ended".into()));
        self.updates.recv().await.unwrap_or_else(ended)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A client for a single node. Paths are absolute, and values are numbers stored as decimal text.
pub trait TargetClient: Send + Sync {
    /// Returns the node's number, starting at 1.
    fn node(&self) -> u8;

    /// Returns the library that applications use for this protocol.
    fn library(&self) -> Library {
        Library::Http
    }

    /// Creates a persistent znode and its ancestors, unless it already exists.
    fn ensure<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Reply<()>>;

    /// Executes a register operation. A stale read must not return a state older than `seen_zxid`.
    fn kv<'a>(&'a self, call: &'a KvCall, seen_zxid: u64) -> BoxFuture<'a, Reply<KvResponse>>;

    /// Opens a session.
    fn open(&self, timeout_ms: u64) -> BoxFuture<'_, Reply<Session>>;

    /// Renews a session. Returns `true` if the session is now guaranteed a full timeout from the
    /// time of sending, and `false` if the response only shows that the node is up.
    fn renew<'a>(&'a self, session: &'a Session) -> BoxFuture<'a, Reply<bool>>;

    /// Returns whether a renewal sent now would be a mere ping, which shows that the node is up but
    /// guarantees nothing.
    fn only_pings<'a>(&'a self, _session: &'a Session) -> BoxFuture<'a, bool> {
        async { false }.boxed()
    }

    /// Waits until the server closes the current connection of `session`. Never returns if sessions
    /// are not tied to connections, or if this client gives the connection up first.
    fn disconnected<'a>(&'a self, _session: &'a Session) -> BoxFuture<'a, ()> {
        std::future::pending().boxed()
    }

    /// Closes a session.
    fn close<'a>(&'a self, session: &'a Session) -> BoxFuture<'a, Reply<()>>;

    /// Creates an ephemeral znode in `session` and returns its czxid.
    fn hold<'a>(&'a self, session: &'a Session, path: &'a str) -> BoxFuture<'a, Reply<u64>>;

    /// Deletes a znode that [`hold`](TargetClient::hold) created, and returns the zxid of the
    /// deletion.
    fn release<'a>(&'a self, session: &'a Session, path: &'a str) -> BoxFuture<'a, Reply<u64>>;

    /// Tries to acquire the lock at `path`. Most protocols do that with [`hold`](TargetClient::hold).
    /// One that has locks of its own waits briefly in the lock's queue.
    fn lock<'a>(&'a self, session: &'a Session, path: &'a str) -> BoxFuture<'a, Reply<LockGrant>> {
        let grant = |czxid| LockGrant { czxid, zxid: czxid };
        self.hold(session, path).map(move |reply| reply.map(grant)).boxed()
    }

    /// Releases a [`lock`](TargetClient::lock), and returns the zxid of the release.
    fn unlock<'a>(&'a self, session: &'a Session, path: &'a str) -> BoxFuture<'a, Reply<u64>> {
        self.release(session, path)
    }

    /// Returns whether the [`lock`](TargetClient::lock) `name` under `parent` is held, with a stale
    /// read.
    fn is_locked<'a>(&'a self, parent: &'a str, name: &'a str) -> BoxFuture<'a, Reply<bool>> {
        async move { Ok(self.children(parent, true).await?.children.contains_key(name)) }.boxed()
    }

    /// Creates a lock entry that belongs to the session, and returns its name and czxid.
    fn claim<'a>(
        &'a self,
        _session: &'a Session,
        _path: &'a str,
        _value: &'a str,
        _claiming: ClaimMode,
    ) -> BoxFuture<'a, Reply<Added>> {
        unsupported("claim")
    }

    /// Writes a value at a path. With a session, the entry belongs to that session.
    ///
    /// etcd always replaces an existing entry, ZooKeeper only with a session, and HTTP never.
    fn put<'a>(
        &'a self,
        _session: Option<&'a Session>,
        _path: &'a str,
        _value: &'a str,
    ) -> BoxFuture<'a, Reply<()>> {
        unsupported("put")
    }

    /// Returns the name of the first entry in a lock's queue, with a linearizable read.
    fn oldest_child<'a>(&'a self, parent: &'a str) -> BoxFuture<'a, Reply<Option<String>>> {
        async move { Ok(self.children(parent, false).await?.children.into_keys().next()) }.boxed()
    }

    /// Deletes all keys under a path in one request. Only etcd supports this.
    fn delete_prefix<'a>(&'a self, _parent: &'a str) -> BoxFuture<'a, Reply<()>> {
        unsupported("delete_prefix")
    }

    /// Creates a sequential znode under `parent`.
    fn add<'a>(&'a self, parent: &'a str, value: u64) -> BoxFuture<'a, Reply<Added>>;

    /// Lists the children of `parent`. The read is linearizable unless `is_stale` is set.
    fn children<'a>(&'a self, parent: &'a str, is_stale: bool) -> BoxFuture<'a, Reply<ChildList>>;

    /// Subscribes to the children of `parent` and their data. Resumes after the zxid `since` if the
    /// protocol supports that, and otherwise starts with a snapshot.
    fn watch(&self, parent: &str, since: Option<u64>) -> Subscription;

    /// Subscribes to the providers of a service.
    fn subscribe(&self, service: &str) -> Subscription {
        self.watch(&providers_path(service), None)
    }

    /// Registers a provider of `service` in `session`.
    fn register<'a>(
        &'a self,
        session: &'a Session,
        service: &'a str,
        provider: &'a Registration,
    ) -> BoxFuture<'a, Reply<()>>;

    /// Deregisters a provider. With a session, the provider must belong to it. Without one, any
    /// provider can be removed.
    fn deregister<'a>(
        &'a self,
        session: Option<&'a Session>,
        service: &'a str,
        id: &'a str,
    ) -> BoxFuture<'a, Reply<()>>;

    /// Lists the providers of `service` with a stale read.
    fn providers<'a>(&'a self, service: &'a str) -> BoxFuture<'a, Reply<Providers>>;

    /// Lists the providers of `service` with the read that an application gets if it sets no
    /// option. Override this unless [`providers`](TargetClient::providers) already sends that read.
    fn lookup<'a>(&'a self, service: &'a str) -> BoxFuture<'a, Reply<RawList>> {
        async move { Ok(RawList::unmarked(self.providers(service).await?.list.into_keys())) }
            .boxed()
    }

    /// Returns the weight of each provider of `service`, with a stale read. Only HTTP supports
    /// this.
    fn weights<'a>(&'a self, _service: &'a str) -> BoxFuture<'a, Reply<Weights>> {
        unsupported("weights")
    }

    /// Like [`weights`](TargetClient::weights), but with versions. Only the suite's own AP registry
    /// supports this.
    fn versioned_list<'a>(&'a self, _service: &'a str) -> BoxFuture<'a, Reply<VersionedList>> {
        unsupported("versioned lists")
    }
}

fn unsupported<'a, T>(request: &'static str) -> BoxFuture<'a, Reply<T>> {
    async move { Err(RequestError::Denied(format!("this protocol does not support {request}"))) }
        .boxed()
}

/// The providers of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Providers {
    /// The zxid of the state that was read.
    pub zxid: u64,
    /// The address of each provider, by id.
    pub list: BTreeMap<String, Address>,
}

impl From<ChildList> for Providers {
    /// Parses the znodes of a service's providers, skipping any other znodes.
    fn from(state: ChildList) -> Providers {
        let entries = state.children.into_iter();
        let list = entries.filter_map(|(id, data)| Some((id, parse_address(&data)?))).collect();
        Providers { zxid: state.zxid, list }
    }
}

/// A provider's port and site.
pub type Address = (u16, u8);

/// Returns the parent path of the provider znodes of `service`.
pub fn providers_path(service: &str) -> String {
    format!("/services/{service}/providers")
}

/// The fields of a provider's znode that a consumer needs.
#[derive(Deserialize)]
struct ProviderData {
    port: u16,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
}

/// Parses a provider's address from the data of its znode. Returns `None` if the data does not
/// describe a provider.
pub fn parse_address(data: &[u8]) -> Option<Address> {
    let data: ProviderData = serde_json::from_slice(data).ok()?;
    Some((data.port, parse_site(&data.metadata)))
}

fn parse_site(metadata: &BTreeMap<String, String>) -> u8 {
    metadata.get("site").and_then(|site| site.parse().ok()).unwrap_or(1)
}

/// Returns the last segment of `path`.
fn base_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

/// Parses a stored value. Invalid data becomes 0, which no workload writes, so the checkers notice
/// it.
pub fn parse_value(data: &[u8]) -> u64 {
    std::str::from_utf8(data).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}
