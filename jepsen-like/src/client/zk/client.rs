//! Implements [`TargetClient`] with ZooKeeper requests.

use std::sync::{Arc, PoisonError};

use futures::FutureExt;
use futures::future::BoxFuture;
use roost::client::model::Registration;
use roost::jute::{Create, PathWatch, ReadOp, Request, Response, WriteOp};

use super::connection::{Connection, SessionRequest};
use super::{
    EPHEMERAL, SEQUENTIAL, ZkClient, encode_value, forward_watch, read_children, unexpected,
};
use crate::check::lock::Library;
use crate::check::set::Added;
use crate::client::{
    ChildList, ClaimMode, Providers, Reply, RequestError, Session, Subscription, TargetClient,
    base_name, providers_path, unsupported,
};
use crate::history::kv::{KvCall, KvResponse, Rejection};
use crate::history::registry::RawList;

impl TargetClient for ZkClient {
    fn node(&self) -> u8 {
        self.node
    }

    fn library(&self) -> Library {
        Library::ZooKeeper
    }

    fn ensure<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Reply<()>> {
        self.ensure_path(path).boxed()
    }

    fn kv<'a>(&'a self, call: &'a KvCall, seen_zxid: u64) -> BoxFuture<'a, Reply<KvResponse>> {
        self.execute(call, seen_zxid).boxed()
    }

    fn open(&self, timeout_ms: u64) -> BoxFuture<'_, Reply<Session>> {
        async move {
            let request = SessionRequest::New { timeout_ms };
            let opened = Connection::open(&self.addr, self.request_timeout, request, 0).await?;
            let session = opened.session.clone();
            let mut connections = self.connections.lock().await;
            connections.attached.insert(session.id.clone(), Arc::new(opened));
            Ok(session)
        }
        .boxed()
    }

    fn renew<'a>(&'a self, session: &'a Session) -> BoxFuture<'a, Reply<bool>> {
        async move {
            let (connection, is_new) = self.connect_session(session).await?;
            if !is_new {
                // A ping keeps the session alive, but unlike attaching it guarantees nothing.
                connection.call(Request::Ping, true).await?;
            }
            Ok(is_new)
        }
        .boxed()
    }

    fn only_pings<'a>(&'a self, session: &'a Session) -> BoxFuture<'a, bool> {
        async move {
            let connections = self.connections.lock().await;
            connections
                .attached
                .get(&session.id)
                .is_some_and(|connection| connection.shared.is_open())
        }
        .boxed()
    }

    fn disconnected<'a>(&'a self, session: &'a Session) -> BoxFuture<'a, ()> {
        async move {
            let connection = self.connections.lock().await.attached.get(&session.id).cloned();
            if let Some(connection) = connection {
                connection.closed_by_server().await;
            }
        }
        .boxed()
    }

    fn close<'a>(&'a self, session: &'a Session) -> BoxFuture<'a, Reply<()>> {
        async move {
            let (connection, _) = self.connect_session(session).await?;
            connection.call(Request::CloseSession, true).await?;
            self.connections.lock().await.attached.remove(&session.id);
            Ok(())
        }
        .boxed()
    }

    fn hold<'a>(&'a self, session: &'a Session, path: &'a str) -> BoxFuture<'a, Reply<u64>> {
        self.create_ephemeral(session, path, b"1").boxed()
    }

    fn release<'a>(&'a self, session: &'a Session, path: &'a str) -> BoxFuture<'a, Reply<u64>> {
        async move {
            let (connection, _) = self.connect_session(session).await?;
            Ok(connection.call(Request::Write(WriteOp::delete(path)), true).await?.0)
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
        let flags = match claiming {
            ClaimMode::Exclusive => EPHEMERAL,
            ClaimMode::Sequential => EPHEMERAL | SEQUENTIAL,
            ClaimMode::Campaign => return unsupported("campaigns"),
        };

        async move {
            let (connection, _) = self.connect_session(session).await?;
            let create = WriteOp::Create(Create::open(path, value.as_bytes(), flags));
            match connection.call(Request::Write(create), true).await? {
                (zxid, Response::Path(path)) => {
                    Ok(Added { name: base_name(&path).to_owned(), zxid })
                }
                other => Err(unexpected(&other)),
            }
        }
        .boxed()
    }

    fn put<'a>(
        &'a self,
        session: Option<&'a Session>,
        path: &'a str,
        value: &'a str,
    ) -> BoxFuture<'a, Reply<()>> {
        async move {
            let Some(session) = session else {
                let create = WriteOp::Create(Create::open(path, value.as_bytes(), 0));
                return self.write(create).await.map(drop);
            };

            let created = self.create_ephemeral(session, path, value.as_bytes()).await;
            if created != Err(RequestError::Refused(Rejection::NodeExists)) {
                return created.map(drop);
            }

            let (connection, _) = self.connect_session(session).await?;
            let set = WriteOp::set(path, value.as_bytes(), -1);
            connection.call(Request::Write(set), true).await.map(drop)
        }
        .boxed()
    }

    fn add<'a>(&'a self, parent: &'a str, value: u64) -> BoxFuture<'a, Reply<Added>> {
        async move {
            let create = Create::open(&format!("{parent}/e-"), &encode_value(value), SEQUENTIAL);
            match self.write(WriteOp::Create(create)).await? {
                (zxid, Response::Path(path)) => {
                    Ok(Added { name: base_name(&path).to_owned(), zxid })
                }
                other => Err(unexpected(&other)),
            }
        }
        .boxed()
    }

    fn children<'a>(&'a self, parent: &'a str, is_stale: bool) -> BoxFuture<'a, Reply<ChildList>> {
        async move {
            let own = self.own_connection(0).await?;
            if !is_stale && self.sends_sync {
                own.call(Request::Sync(parent.to_owned()), false).await?;
            }
            read_children(&own, parent).await
        }
        .boxed()
    }

    fn watch(&self, parent: &str, _: Option<u64>) -> Subscription {
        let addr = self.addr.clone();
        let parent = parent.to_owned();
        let request_timeout = self.request_timeout;
        Subscription::start(move |sender| forward_watch(addr, request_timeout, parent, sender))
    }

    fn register<'a>(
        &'a self,
        session: &'a Session,
        service: &'a str,
        provider: &'a Registration,
    ) -> BoxFuture<'a, Reply<()>> {
        async move {
            let parent = providers_path(service);
            let path = format!("{parent}/{}", provider.id.as_deref().unwrap_or_default());
            let data = serde_json::to_vec(provider)
                .map_err(|err| RequestError::Failed(err.to_string()))?;

            let mut created = self.create_ephemeral(session, &path, &data).await;
            if created == Err(RequestError::Refused(Rejection::NoNode)) {
                // The server may have removed the directory when it became empty.
                self.ensured.lock().unwrap_or_else(PoisonError::into_inner).remove(&parent);
                self.ensure_path(&parent).await?;
                created = self.create_ephemeral(session, &path, &data).await;
            }
            if created != Err(RequestError::Refused(Rejection::NodeExists)) {
                return created.map(|_| ());
            }

            // The znode exists. That is a success if this session registered it earlier.
            let (connection, _) = self.connect_session(session).await?;
            let exists = Request::Exists(PathWatch { path, watch: false });
            match connection.call(exists, false).await? {
                (_, Response::Stat(stat)) if stat.ephemeral_owner.to_string() == session.id => {
                    Ok(())
                }
                _ => Err(RequestError::Refused(Rejection::NodeExists)),
            }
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
            let delete = WriteOp::delete(&format!("{}/{id}", providers_path(service)));
            match session {
                Some(session) => {
                    let (connection, _) = self.connect_session(session).await?;
                    connection.call(Request::Write(delete), true).await.map(|_| ())
                }
                None => self.write(delete).await.map(|_| ()),
            }
        }
        .boxed()
    }

    fn lookup<'a>(&'a self, service: &'a str) -> BoxFuture<'a, Reply<RawList>> {
        async move {
            // One `getChildren` without `sync`. `providers` would repeat it if the list changes.
            let request = Request::Read(ReadOp::children(&providers_path(service)));
            match self.own_connection(0).await?.call(request, false).await? {
                (_, Response::Names(names)) => Ok(RawList::unmarked(names)),
                other => Err(unexpected(&other)),
            }
        }
        .boxed()
    }

    fn providers<'a>(&'a self, service: &'a str) -> BoxFuture<'a, Reply<Providers>> {
        async move {
            Ok(read_children(&*self.own_connection(0).await?, &providers_path(service))
                .await?
                .into())
        }
        .boxed()
    }
}
