//! A client for the Nacos 2 gRPC protocol, as r-nacos implements it.
//!
//! A session is a connection. The server removes a connection's instances as soon as it closes or
//! stops sending heartbeats, and a client that moves to another server must register again. Real
//! clients do that automatically. Here, the clients of all nodes share each session's instances, so
//! that a renewal at another node registers them there.
//!
//! The protocol has no registers, locks or ordered changes, so only the `registry` workload can use
//! it. Authentication and the configuration API are deliberately left out.

mod connection;
mod message;

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use roost::client::model::Registration;
use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;

use super::{
    ChildList, Providers, Reply, RequestError, Session, Subscription, TargetClient, Update,
};
use crate::check::set::Added;
use crate::history::kv::{KvCall, KvResponse};
use crate::history::registry::RawList;
use connection::Connection;

const GROUP: &str = "DEFAULT_GROUP";
/// How often an idle subscription checks that the server is still up.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The registration request of every instance, by session id and instance id. Shared by the clients
/// of all nodes.
#[derive(Clone, Debug, Default)]
pub struct SessionInstances(Arc<std::sync::Mutex<BTreeMap<String, BTreeMap<String, Value>>>>);

impl SessionInstances {
    fn get(&self, session: &Session) -> BTreeMap<String, Value> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(&session.id).cloned().unwrap_or_default()
    }

    fn set(&self, session: &Session, instances: BTreeMap<String, Value>) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.insert(session.id.clone(), instances);
    }
}

/// A client for a single Nacos server.
pub struct NacosClient {
    node: u8,
    addr: String,
    request_timeout: Duration,
    registered: SessionInstances,
    /// The connection for queries, which belongs to no session.
    query_connection: Mutex<Option<Arc<Connection>>>,
    /// The connection of each session, by session id.
    attached: Mutex<BTreeMap<String, Arc<Connection>>>,
}

impl NacosClient {
    /// Creates a client for the server at `addr`. It connects lazily.
    pub fn new(
        node: u8,
        addr: &str,
        request_timeout: Duration,
        registered: SessionInstances,
    ) -> NacosClient {
        NacosClient {
            node,
            addr: addr.to_owned(),
            request_timeout,
            registered,
            query_connection: Mutex::default(),
            attached: Mutex::default(),
        }
    }

    /// Returns the connection of `session`. If it has to reconnect, registers the session's
    /// instances again.
    async fn connect_session(&self, session: &Session) -> Reply<Arc<Connection>> {
        let mut attached = self.attached.lock().await;
        if let Some(existing) = attached.get(&session.id).filter(|existing| existing.is_open()) {
            return Ok(Arc::clone(existing));
        }

        attached.remove(&session.id);
        let connection = Arc::new(Connection::open(&self.addr, self.request_timeout).await?.0);
        for (_, request) in self.registered.get(session) {
            connection.call("InstanceRequest", request, true).await?;
        }

        attached.insert(session.id.clone(), Arc::clone(&connection));
        Ok(connection)
    }

    /// Returns the server's description of `service`. Nacos has only this kind of read. r-nacos
    /// omits unhealthy instances whatever `healthyOnly` says.
    async fn query(&self, service: &str) -> Reply<Value> {
        let query = json!({
            "namespace": "", "serviceName": service, "groupName": GROUP, "cluster": "",
            "healthyOnly": true,
        });
        let connection = self.connect_for_queries().await?;
        let mut response = connection.call("ServiceQueryRequest", query, false).await?;
        Ok(response["serviceInfo"].take())
    }

    async fn connect_for_queries(&self) -> Reply<Arc<Connection>> {
        let mut slot = self.query_connection.lock().await;
        if let Some(existing) = slot.as_ref().filter(|existing| existing.is_open()) {
            return Ok(Arc::clone(existing));
        }

        let connection = Arc::new(Connection::open(&self.addr, self.request_timeout).await?.0);
        *slot = Some(Arc::clone(&connection));
        Ok(connection)
    }
}

/// Builds the request that registers an instance. Nacos derives its own id from the address, so the
/// suite's id goes into the metadata.
fn register_request(service: &str, provider: &Registration) -> Value {
    let mut metadata = provider.metadata.clone();
    if let Some(id) = &provider.id {
        metadata.insert("id".to_owned(), id.clone());
    }

    json!({
        "namespace": "", "serviceName": service, "groupName": GROUP, "type": "registerInstance",
        "instance": {
            "ip": provider.host, "port": provider.port, "weight": 1.0, "healthy": true, "enabled": true, "ephemeral": true,
            "clusterName": "DEFAULT", "metadata": metadata,
        },
    })
}

/// Parses a service's instance list, keeping the instances that clients would call.
fn parse_instances(info: &Value) -> ChildList {
    let hosts = info["hosts"].as_array().into_iter().flatten();
    let callable = hosts.filter(|host| host["healthy"] != false && host["enabled"] != false);
    let children = callable.filter_map(|host| {
        Some((host["metadata"]["id"].as_str()?.to_owned(), host.to_string().into_bytes()))
    });
    ChildList { zxid: info["lastRefTime"].as_u64().unwrap_or(0), children: children.collect() }
}

/// Parses a service's instance list without filtering it. A server that has reached its protection
/// threshold says so, and then also lists the instances that it believes to be dead.
fn parse_raw_list(info: &Value) -> RawList {
    let hosts = info["hosts"].as_array().into_iter().flatten();
    let ids = hosts.filter_map(|host| host["metadata"]["id"].as_str());
    RawList {
        providers: ids.map(str::to_owned).collect(),
        is_marked: info["reachProtectionThreshold"] == true,
    }
}

/// Forwards the lists that the server pushes to `sender` until the connection breaks.
async fn forward_pushes(
    addr: String,
    request_timeout: Duration,
    service: String,
    sender: mpsc::Sender<Reply<Update>>,
) -> RequestError {
    let (connection, mut pushes) = match Connection::open(&addr, request_timeout).await {
        Ok(opened) => opened,
        Err(err) => return err,
    };

    let subscribe = json!({
        "namespace": "", "serviceName": service, "groupName": GROUP, "subscribe": true, "clusters": "",
    });
    let mut info = match connection.call("SubscribeServiceRequest", subscribe, false).await {
        Ok(mut response) => response["serviceInfo"].take(),
        Err(err) => return err,
    };

    loop {
        // Sending only fails if the subscription was dropped, so nobody sees this error.
        if sender.send(Ok(Update::Snapshot(parse_instances(&info)))).await.is_err() {
            return RequestError::Failed("connection refused".into());
        }

        // Wait for the next list, checking the server's health while idle.
        info = loop {
            match timeout(PING_INTERVAL, pushes.recv()).await {
                Ok(Some(mut push)) => {
                    connection.acknowledge(&push);
                    if push.kind == "NotifySubscriberRequest" {
                        break push.body["serviceInfo"].take();
                    }
                }
                Ok(None) => return RequestError::Failed("the connection was lost".into()),
                Err(_) => {
                    if let Err(err) = connection.call("HealthCheckRequest", json!({}), false).await
                    {
                        return err;
                    }
                }
            }
        };
    }
}

fn not_supported<T: Send + 'static>() -> BoxFuture<'static, Reply<T>> {
    async { Err(RequestError::Denied("Nacos does not support this request".into())) }.boxed()
}

impl TargetClient for NacosClient {
    fn node(&self) -> u8 {
        self.node
    }

    fn ensure<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Reply<()>> {
        not_supported()
    }

    fn kv<'a>(&'a self, _: &'a KvCall, _: u64) -> BoxFuture<'a, Reply<KvResponse>> {
        not_supported()
    }

    fn open(&self, timeout_ms: u64) -> BoxFuture<'_, Reply<Session>> {
        async move {
            let id = rand::random::<u64>().to_string();
            let session = Session { id, secret: Vec::new(), timeout_ms };
            self.connect_session(&session).await?;
            Ok(session)
        }
        .boxed()
    }

    fn renew<'a>(&'a self, session: &'a Session) -> BoxFuture<'a, Reply<bool>> {
        async move {
            let connection = self.connect_session(session).await?;
            match connection.call("HealthCheckRequest", json!({}), true).await {
                // The server has dropped the connection and its instances, so register them again.
                Err(RequestError::Expired) => self.connect_session(session).await.map(|_| true),
                reply => reply.map(|_| true),
            }
        }
        .boxed()
    }

    fn close<'a>(&'a self, session: &'a Session) -> BoxFuture<'a, Reply<()>> {
        async move {
            self.registered.set(session, BTreeMap::new());
            self.attached.lock().await.remove(&session.id);
            Ok(())
        }
        .boxed()
    }

    fn hold<'a>(&'a self, _: &'a Session, _: &'a str) -> BoxFuture<'a, Reply<u64>> {
        not_supported()
    }

    fn release<'a>(&'a self, _: &'a Session, _: &'a str) -> BoxFuture<'a, Reply<u64>> {
        not_supported()
    }

    fn add<'a>(&'a self, _: &'a str, _: u64) -> BoxFuture<'a, Reply<Added>> {
        not_supported()
    }

    fn children<'a>(&'a self, _: &'a str, _: bool) -> BoxFuture<'a, Reply<ChildList>> {
        not_supported()
    }

    fn watch(&self, parent: &str, _: Option<u64>) -> Subscription {
        let service = parent.split('/').nth(2).unwrap_or_default().to_owned();
        let addr = self.addr.clone();
        let request_timeout = self.request_timeout;
        Subscription::start(move |sender| forward_pushes(addr, request_timeout, service, sender))
    }

    fn register<'a>(
        &'a self,
        session: &'a Session,
        service: &'a str,
        provider: &'a Registration,
    ) -> BoxFuture<'a, Reply<()>> {
        async move {
            let request = register_request(service, provider);
            let connection = self.connect_session(session).await?;
            connection.call("InstanceRequest", request.clone(), true).await?;

            let mut instances = self.registered.get(session);
            instances.insert(provider.id.clone().unwrap_or_default(), request);
            self.registered.set(session, instances);
            Ok(())
        }
        .boxed()
    }

    fn deregister<'a>(
        &'a self,
        session: Option<&'a Session>,
        _: &'a str,
        id: &'a str,
    ) -> BoxFuture<'a, Reply<()>> {
        let Some(session) = session else { return not_supported() };
        async move {
            let mut instances = self.registered.get(session);
            let Some(mut request) = instances.remove(id) else { return Ok(()) };
            request["type"] = json!("deregisterInstance");

            let connection = self.connect_session(session).await?;
            connection.call("InstanceRequest", request, true).await?;
            self.registered.set(session, instances);
            Ok(())
        }
        .boxed()
    }

    fn lookup<'a>(&'a self, service: &'a str) -> BoxFuture<'a, Reply<RawList>> {
        async move { Ok(parse_raw_list(&self.query(service).await?)) }.boxed()
    }

    fn providers<'a>(&'a self, service: &'a str) -> BoxFuture<'a, Reply<Providers>> {
        async move { Ok(parse_instances(&self.query(service).await?).into()) }.boxed()
    }
}

#[cfg(test)]
mod tests;
