//! A client for the ZooKeeper protocol, which works with both ZooKeeper and roost.
//!
//! The client keeps one connection with a private session for requests that need no particular
//! session, and one connection for each session that it is asked to use. It can take over a session
//! from another server, as client libraries do when they switch servers. After a failure, it
//! reconnects with the same session. That needs no quorum, so even an isolated server still
//! responds.
//!
//! A linearizable read is a `sync` followed by a read on the same connection, as ZooKeeper's manual
//! recommends. In ZooKeeper this is not quite linearizable, because `sync` does not consult a
//! quorum. The checkers are expected to detect that.
//!
//! Retries, one-shot watches and authentication are not implemented.

mod client;
mod connection;

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use roost::jute::{AddWatch, Create, DataStat, OpResult, Ops, ReadOp, Request, Response, WriteOp};
use roost::types::Stat;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{sleep, timeout};

use super::{ChildList, Reply, RequestError, Session, Update, parse_value};
use crate::history::kv::{KvCall, KvResponse, Rejection, Seen};
use connection::{Connection, SessionRequest, ZxidResponse, classify_error};

/// Flags of a create request.
const EPHEMERAL: i32 = 1;
const SEQUENTIAL: i32 = 2;
/// The mode of a persistent watch on a znode and all its descendants.
const RECURSIVE: i32 = 1;
/// The timeout of the client's private session.
const PRIVATE_SESSION_TIMEOUT_MS: u64 = 6_000;
/// How often an idle subscription pings the server.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// How long a subscription waits for more events before it reads the children again.
const DEBOUNCE: Duration = Duration::from_millis(2);
/// The maximum number of znodes per read request. This keeps requests and responses well below the
/// servers' size limits.
const READ_MAX: usize = 500;
/// How many times to try reading the children and their data from a single state.
const LIST_ATTEMPTS: u32 = 20;

/// The open connections of a client.
#[derive(Default)]
struct Connections {
    /// The connection for requests that need no particular session.
    own: Option<Arc<Connection>>,

    /// The private session of `own`, which is kept across reconnects.
    own_session: Option<Session>,

    /// The highest zxid that the server is known to have reached.
    own_zxid: u64,

    /// The connections of other sessions, by session id.
    attached: BTreeMap<String, Arc<Connection>>,
}

/// A client for a single ZooKeeper server.
pub struct ZkClient {
    node: u8,
    addr: String,
    request_timeout: Duration,
    /// Whether a linearizable read is preceded by a `sync`.
    sends_sync: bool,
    connections: Mutex<Connections>,
    /// Paths that are known to exist.
    ensured: std::sync::Mutex<std::collections::BTreeSet<String>>,
}

impl ZkClient {
    /// Creates a client for the server at `addr`. It connects on the first request.
    pub fn new(node: u8, addr: &str, request_timeout: Duration) -> ZkClient {
        let addr = addr.to_owned();
        let connections = Mutex::default();
        let ensured = std::sync::Mutex::default();
        ZkClient { node, addr, request_timeout, sends_sync: true, connections, ensured }
    }

    /// Makes the client rely on the server for linearizable reads.
    #[must_use]
    pub fn without_sync(self) -> ZkClient {
        ZkClient { sends_sync: false, ..self }
    }

    /// Returns the connection of the private session, reconnecting unless the server is known to
    /// have reached `seen_zxid`.
    async fn own_connection(&self, seen_zxid: u64) -> Reply<Arc<Connection>> {
        let mut connections = self.connections.lock().await;
        if let Some(own) = connections.own.as_ref().filter(|own| own.shared.is_open())
            && connections.own_zxid >= seen_zxid
        {
            return Ok(Arc::clone(own));
        }

        // Resume the private session if possible, and otherwise open a new one.
        connections.own = None;
        let session = connections.own_session.clone();
        let open = |request| Connection::open(&self.addr, self.request_timeout, request, seen_zxid);
        let opened = match &session {
            Some(session) => open(SessionRequest::Attach(session)).await,
            None => Err(RequestError::Expired),
        };
        let opened = match opened {
            Err(RequestError::Expired) => {
                open(SessionRequest::New { timeout_ms: PRIVATE_SESSION_TIMEOUT_MS }).await
            }
            opened => opened,
        };

        // The caller's request has not been sent, so any error is a definite failure.
        let not_sent = |err: RequestError| RequestError::Failed(err.to_string());
        let opened = Arc::new(opened.map_err(not_sent)?);

        connections.own_session = Some(opened.session.clone());
        connections.own = Some(Arc::clone(&opened));
        connections.own_zxid = seen_zxid;
        Ok(opened)
    }

    async fn observe_zxid(&self, zxid: u64) {
        let mut connections = self.connections.lock().await;
        connections.own_zxid = connections.own_zxid.max(zxid);
    }

    /// Returns the connection of `session`, and whether it was just opened.
    async fn connect_session(&self, session: &Session) -> Reply<(Arc<Connection>, bool)> {
        let mut connections = self.connections.lock().await;
        let existing = connections.attached.get(&session.id);
        if let Some(existing) = existing.filter(|existing| existing.shared.is_open()) {
            return Ok((Arc::clone(existing), false));
        }

        connections.attached.remove(&session.id);
        let opened =
            Connection::open(&self.addr, self.request_timeout, SessionRequest::Attach(session), 0)
                .await;
        let not_sent = |err| match err {
            RequestError::Unknown(reason) => RequestError::Failed(reason),
            other => other,
        };
        let opened = Arc::new(opened.map_err(not_sent)?);

        connections.attached.insert(session.id.clone(), Arc::clone(&opened));
        Ok((opened, true))
    }

    async fn write(&self, op: WriteOp) -> Reply<ZxidResponse> {
        let response = self.own_connection(0).await?.call(Request::Write(op), true).await?;
        self.observe_zxid(response.0).await;
        Ok(response)
    }

    /// Sends a read request, preceded by a `sync` of `path` if `needs_sync` is set.
    async fn read(&self, path: &str, request: Request, needs_sync: bool) -> Reply<ZxidResponse> {
        let own = self.own_connection(0).await?;
        let response = if needs_sync && self.sends_sync {
            own.call_all(vec![Request::Sync(path.to_owned()), request], false).await?
        } else {
            own.call(request, false).await?
        };
        self.observe_zxid(response.0).await;
        Ok(response)
    }

    async fn execute(&self, call: &KvCall, seen_zxid: u64) -> Reply<KvResponse> {
        match call {
            KvCall::Read { key } => parse_read(self.read(key, get(key), true).await?),
            KvCall::ReadStale { key } => {
                // A server only checks the client's last zxid in the handshake, so reconnect if
                // this one may be behind.
                self.own_connection(seen_zxid).await?;
                parse_read(self.read(key, get(key), false).await?)
            }
            KvCall::Create { key, value } => {
                let create = WriteOp::Create2(Create::open(key, &encode_value(*value), 0));
                match self.write(create).await? {
                    (zxid, Response::Created(created)) => done(zxid, Some(created.stat.version)),
                    other => Err(unexpected(&other)),
                }
            }

            // Version -1 matches any version.
            KvCall::Set { key, value } => self.set(key, *value, -1).await,
            KvCall::Cas { key, version, to, .. } => self.set(key, *to, *version).await,
            KvCall::Delete { key } => done(self.write(WriteOp::delete(key)).await?.0, None),
            KvCall::SetAll { writes } => {
                let set =
                    |(path, value): &(String, u64)| WriteOp::set(path, &encode_value(*value), -1);
                let request = Request::Multi(Ops(writes.iter().map(set).collect()));
                parse_multi(self.own_connection(0).await?.call(request, true).await?)
            }
            KvCall::ReadAll { keys } => {
                let first = keys.first().map_or("/", String::as_str);
                let gets = keys.iter().map(|key| ReadOp::data(key)).collect();
                parse_multi_read(self.read(first, Request::MultiRead(Ops(gets)), true).await?)
            }
        }
    }

    async fn set(&self, key: &str, value: u64, version: i32) -> Reply<KvResponse> {
        match self.write(WriteOp::set(key, &encode_value(value), version)).await? {
            (zxid, Response::Stat(stat)) => done(zxid, Some(stat.version)),
            other => Err(unexpected(&other)),
        }
    }

    /// Creates `path` and all its ancestors, unless it is known to exist.
    async fn ensure_path(&self, path: &str) -> Reply<()> {
        let is_known =
            |path: &str| self.ensured.lock().unwrap_or_else(PoisonError::into_inner).contains(path);
        if is_known(path) {
            return Ok(());
        }

        for (end, _) in path.match_indices('/').skip(1).chain([(path.len(), "")]) {
            match self.write(WriteOp::Create(Create::open(&path[..end], b"", 0))).await {
                Ok(_) | Err(RequestError::Refused(Rejection::NodeExists)) => {}
                Err(err) => return Err(err),
            }
        }

        self.ensured.lock().unwrap_or_else(PoisonError::into_inner).insert(path.to_owned());
        Ok(())
    }

    async fn create_ephemeral(&self, session: &Session, path: &str, data: &[u8]) -> Reply<u64> {
        let (connection, _) = self.connect_session(session).await?;
        let create = WriteOp::Create2(Create::open(path, data, EPHEMERAL));
        Ok(connection.call(Request::Write(create), true).await?.0)
    }
}

fn encode_value(value: u64) -> Vec<u8> {
    value.to_string().into_bytes()
}

fn get(path: &str) -> Request {
    Request::Read(ReadOp::data(path))
}

fn done(zxid: u64, version: Option<i32>) -> Reply<KvResponse> {
    Ok(KvResponse::Done { zxid, version })
}

fn unexpected(response: &ZxidResponse) -> RequestError {
    RequestError::Unknown(format!("unexpected response type: {response:?}"))
}

fn to_seen(data: Option<&[u8]>, stat: &Stat) -> Seen {
    let czxid = stat.czxid.0;
    let mzxid = stat.mzxid.0;
    Seen { value: parse_value(data.unwrap_or_default()), version: stat.version, czxid, mzxid }
}

fn parse_read(response: ZxidResponse) -> Reply<KvResponse> {
    match response {
        (zxid, Response::Data(DataStat { data, stat })) => {
            Ok(KvResponse::Read { zxid, seen: Some(to_seen(data.as_deref(), &stat)) })
        }
        other => Err(unexpected(&other)),
    }
}

fn parse_multi((zxid, response): ZxidResponse) -> Reply<KvResponse> {
    let Response::Results(Ops(results)) = response else {
        return Err(unexpected(&(zxid, response)));
    };

    let mut versions = results.iter().map(|result| match result {
        OpResult::DataSet(stat) => Ok(stat.version),
        OpResult::Failed(err) => Err(*err),
        _ => Err(0),
    });

    // The operation that caused the rejection is the first one with a non-zero error code.
    if let Some(Err(err)) =
        versions.clone().find(|version_or_err| version_or_err.is_err_and(|err| err != 0))
    {
        return Err(classify_error(err, roost::jute::opcodes::MULTI));
    }

    // Znodes that are always set together have the same version. Report it only if they agree.
    let first = versions.next().and_then(Result::ok);
    let is_same = versions.all(|version| version.ok() == first);
    done(zxid, first.filter(|_| is_same))
}

fn parse_multi_read((zxid, response): ZxidResponse) -> Reply<KvResponse> {
    let Response::Results(Ops(results)) = response else {
        return Err(unexpected(&(zxid, response)));
    };

    let seen = results.iter().map(|result| match result {
        OpResult::Data(read) => Some(to_seen(read.data.as_deref(), &read.stat)),
        _ => None,
    });
    Ok(KvResponse::ReadAll { zxid, seen: seen.collect() })
}

/// Reads the children of `parent` and their data, retrying until the set of children stays the same
/// during the read.
async fn read_children(connection: &Connection, parent: &str) -> Reply<ChildList> {
    let list = || ReadOp::children(parent);
    for _ in 0..LIST_ATTEMPTS {
        let (_, response) = connection.call(Request::Read(list()), false).await?;
        let Response::Names(names) = response else { continue };
        let mut state = ChildList { zxid: 0, children: BTreeMap::new() };

        // Each multi-read lists the children again. If that list is unchanged, it is consistent
        // with the data.
        let mut is_consistent = true;
        for chunk in names.chunks(READ_MAX).chain(names.is_empty().then_some(&[][..])) {
            let gets = chunk.iter().map(|name| ReadOp::data(&format!("{parent}/{name}")));
            let ops = std::iter::once(list()).chain(gets).collect();
            let (zxid, response) = connection.call(Request::MultiRead(Ops(ops)), false).await?;
            let Response::Results(Ops(results)) = response else { continue };
            is_consistent &= matches!(results.first(), Some(OpResult::Children(current)) if is_same_set(current, &names));

            for (name, result) in chunk.iter().zip(results.iter().skip(1)) {
                match result {
                    OpResult::Data(read) => {
                        let data = read.data.as_deref().unwrap_or_default().to_vec();
                        state.children.insert(name.clone(), data);
                    }
                    _ => is_consistent = false,
                }
            }
            state.zxid = zxid;
        }

        if is_consistent {
            return Ok(state);
        }
    }

    Err(RequestError::Failed(format!("{parent} keeps changing")))
}

fn is_same_set(a: &[String], b: &[String]) -> bool {
    let sorted = |names: &[String]| {
        let mut names = names.to_vec();
        names.sort_unstable();
        names
    };
    sorted(a) == sorted(b)
}

/// Sends a snapshot of the children to `sender` after every change under `parent`, until the
/// connection is lost.
async fn forward_watch(
    addr: String,
    request_timeout: Duration,
    parent: String,
    sender: mpsc::Sender<Reply<Update>>,
) -> RequestError {
    let opened = Connection::open(
        &addr,
        request_timeout,
        SessionRequest::New { timeout_ms: PRIVATE_SESSION_TIMEOUT_MS },
        0,
    )
    .await;
    let connection = match opened {
        Ok(opened) => opened,
        Err(err) => return RequestError::Failed(err.to_string()),
    };

    let watch = Request::AddWatch(AddWatch { path: parent.clone(), mode: RECURSIVE });
    if let Err(err) = connection.call(watch, false).await {
        return err;
    }

    loop {
        let state = match read_children(&connection, &parent).await {
            Ok(state) => state,
            // No instance has registered yet.
            Err(RequestError::Refused(Rejection::NoNode)) => {
                ChildList { zxid: 0, children: BTreeMap::new() }
            }
            Err(err) => return err,
        };
        if sender.send(Ok(Update::Snapshot(state))).await.is_err() {
            return RequestError::Failed("connection refused".into());
        }

        // Wait for the next event, pinging the server while idle.
        loop {
            match timeout(PING_INTERVAL, connection.shared.event()).await {
                Ok(Ok(_)) => break,
                Ok(Err(reason)) => return RequestError::Failed(reason),
                Err(_) => {
                    if let Err(err) = connection.call(Request::Ping, false).await {
                        return err;
                    }
                }
            }
        }

        // Coalesce a burst of events into one read.
        sleep(DEBOUNCE).await;
        while connection.shared.try_event().await.is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use roost::jute::{OpResult, Ops, Response, opcodes};
    use roost::types::Stat;

    use super::{classify_error, parse_multi, parse_multi_read};
    use crate::client::RequestError;
    use crate::history::kv::{KvResponse, Rejection};

    fn results(all: Vec<OpResult>) -> (u64, Response) {
        (9, Response::Results(Ops(all)))
    }

    fn set(version: i32) -> OpResult {
        OpResult::DataSet(Stat { version, ..Stat::default() })
    }

    #[test]
    fn a_rejected_multi_is_an_error() {
        let rejected =
            results(vec![OpResult::Failed(0), OpResult::Failed(-101), OpResult::Failed(-2)]);
        assert_eq!(parse_multi(rejected), Err(RequestError::Refused(Rejection::NoNode)));

        let done = |version| Ok(KvResponse::Done { zxid: 9, version });
        assert_eq!(parse_multi(results(vec![set(4), set(4)])), done(Some(4)));
        assert_eq!(
            parse_multi(results(vec![set(4), set(5)])),
            done(None),
            "which of them is not known"
        );
    }

    #[test]
    fn a_multi_read_reports_missing_znodes() {
        let response = parse_multi_read(results(vec![OpResult::Failed(-101)]));
        assert_eq!(response, Ok(KvResponse::ReadAll { zxid: 9, seen: vec![None] }));
    }

    #[test]
    fn only_requests_that_definitely_had_no_effect_count_as_failed() {
        let write_error = |err| classify_error(err, opcodes::SET_DATA);
        assert_eq!(write_error(-103), RequestError::Refused(Rejection::BadVersion));
        assert_eq!(write_error(-112), RequestError::Expired);
        assert!(matches!(write_error(-118), RequestError::Denied(_)), "the session was moved");
        assert!(
            matches!(write_error(-4), RequestError::Unknown(_)),
            "the server lost its connection to its peers"
        );
        assert!(
            matches!(classify_error(-4, opcodes::GET_DATA), RequestError::Failed(_)),
            "a read has no side effects"
        );
    }
}
