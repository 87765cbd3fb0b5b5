//! Providers and consumers with the timeouts and retries of ZooKeeper's Java client.
//!
//! A provider creates an ephemeral znode in Apache Curator's layout. A consumer reads the names of
//! a service's children whenever its watch fires. Like Dubbo's, it does not read their data.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use roost_client::zk_client::{Connection, Message};
use roost_core::jute::{
    Auth, ConnectRequest, ConnectResponse, Create, PathWatch, ReadOp, Request, Response,
    SetWatches, WriteOp, xids,
};
use roost_core::types::{Acl, AclId, Code, Data, Perms};

use super::client::{DRAIN_GRACE, DeployClient, ProviderControl};
use super::lists::ConsumerLists;
use super::plan::{BenchInstance, BenchService, PORT};
use super::progress::ClientActivity;
use crate::cli::bench::connection::{CLIENT_TIMEOUT, CONNECTION_LOST, connection_lost, within};
use crate::cli::bench::reconnect::{EPHEMERAL, EXPIRED, ZOOKEEPER_SPIN_DELAY};

const ROOT: &str = "/services";

pub(super) fn service_path(service: BenchService) -> String {
    format!("{ROOT}/{}", service.name())
}

fn instance_path(instance: BenchInstance) -> String {
    format!("{}/{}", service_path(instance.service), instance.id())
}

/// Builds a request for a znode of a service. If that has an owner, the others may only read.
fn create_owned(client: &DeployClient, path: &str, data: &[u8], flags: i32) -> WriteOp {
    let mut create = Create::open(path, data, flags);
    if client.has_owners() {
        let owner = Acl { perms: Perms::ALL, id: AclId::new("auth", "") };
        create.acl = vec![owner, Acl::everyone(Perms::READ)];
    }
    WriteOp::Create(create)
}

pub(super) fn error_code(number: i32) -> String {
    format!("zk{number}")
}

/// A session, which outlives its connections.
pub(super) struct JavaSession<'a> {
    pub(super) client: &'a DeployClient,
    handshake: Option<ConnectResponse>,
    connection: Option<Connection>,
    last_zxid: i64,
    /// The server to which the client was last connected.
    last_host_index: usize,

    sent_at: Instant,
    received_at: Instant,
    /// When the oldest unanswered ping was sent.
    pinged_at: Option<Instant>,
}

impl<'a> JavaSession<'a> {
    pub(super) fn new(client: &'a DeployClient) -> JavaSession<'a> {
        JavaSession {
            client,
            handshake: None,
            connection: None,
            last_zxid: 0,
            last_host_index: client.host_index(),
            sent_at: Instant::now(),
            received_at: Instant::now(),
            pinged_at: None,
        }
    }

    /// Opens or resumes the session. After [`EXPIRED`], the next call opens a new one.
    pub(super) async fn connect(&mut self) -> Result<(), String> {
        let client = self.client;
        let hello = match &self.handshake {
            Some(handshake) => handshake.resume_request(self.last_zxid),
            None => ConnectRequest::new(client.session_timeout().as_millis() as i32),
        };
        let open = async {
            Connection::open(client.dial(&[]).await?, &hello).await.map_err(connection_lost)
        };
        let connection =
            within(client.session_timeout() / client.host_count() as u32, open).await?;

        if connection.session.is_expired() {
            client.progress().record_lost_session();
            *self = JavaSession::new(client);
            return Err(EXPIRED.to_owned());
        }
        *self = JavaSession {
            handshake: Some(connection.session.clone()),
            connection: Some(connection),
            last_zxid: self.last_zxid,
            ..JavaSession::new(client)
        };

        if let Some(login) = client.login() {
            let auth = Some(Data::new(login.as_bytes()));
            let request = Request::Auth(Auth { kind: 0, scheme: "digest".to_owned(), auth });
            // The Java client does not wait for the response either.
            self.push(&request)?;
        }
        Ok(())
    }

    /// Closes the connection after a failure, and waits until the next server may be tried.
    pub(super) async fn fail_over(&mut self, activity: ClientActivity, code: &str) {
        self.connection = None;
        self.client.fail_over(activity, code).await;
        if self.client.host_index() == self.last_host_index {
            sleep(ZOOKEEPER_SPIN_DELAY).await;
        }
    }

    /// Queues `request`, and returns its xid.
    pub(super) fn push(&mut self, request: &Request) -> Result<i32, String> {
        self.sent_at = Instant::now();
        Ok(self.connection.as_mut().ok_or(CONNECTION_LOST)?.push(request))
    }

    /// Returns the next message. Pings after a third of the session timeout without a request, and
    /// fails after two thirds without a message. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Message, String> {
        loop {
            let connection = self.connection.as_mut().ok_or(CONNECTION_LOST)?;
            let third = Duration::from_millis(connection.session.timeout_ms as u64) / 3;
            let ping_at = self.sent_at + third;
            let give_up_at = self.received_at + 2 * third;

            if let Ok(message) = timeout_at(ping_at.min(give_up_at), connection.next()).await {
                let message = message.map_err(connection_lost)?;
                self.received_at = Instant::now();
                if let Message::Reply { xid: xids::AUTH, result, .. } = message {
                    result.map_err(error_code)?;
                    continue;
                }
                if let Message::Reply { xid: 1.., zxid, .. } = message {
                    self.last_zxid = self.last_zxid.max(zxid);
                }
                return Ok(message);
            }

            if give_up_at <= ping_at {
                return Err(CLIENT_TIMEOUT.to_owned());
            }
            self.push(&Request::Ping)?;
            self.pinged_at.get_or_insert(self.sent_at);
        }
    }

    /// Sends `request`, and returns the server's response or error number.
    async fn exchange(&mut self, request: Request) -> Result<Result<Response, i32>, String> {
        let request_xid = self.push(&request)?;
        loop {
            match self.next().await? {
                Message::Reply { xid, result, .. } if xid == request_xid => return Ok(result),
                Message::Reply { xid: xids::PING, .. } => self.pinged_at = None,
                _ => {}
            }
        }
    }

    /// Sends `request`, and fails if the server rejects it.
    async fn call(&mut self, request: Request) -> Result<Response, String> {
        self.exchange(request).await?.map_err(error_code)
    }
}

/// How far a session has got with creating its ephemeral znode.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ZnodeCreation {
    Missing,
    /// The request was sent, but its response has not arrived.
    Uncertain,
    Done,
}

/// Runs a provider until it is told to stop.
pub(super) async fn provide(client: DeployClient, control: ProviderControl) {
    let mut session = JavaSession::new(&client);
    control.stopping.run_until_cancelled(stay_registered(&mut session, &control)).await;

    if control.should_drain {
        let delete = Request::Write(WriteOp::delete(&instance_path(control.instance)));
        client.measure(ClientActivity::Drain, session.call(delete)).await;
        sleep(DRAIN_GRACE).await;
    }

    let close = session.call(Request::CloseSession);
    if client.measure(ClientActivity::Deregistration, close).await.is_none() {
        control.report_unconfirmed_stop();
    }
}

async fn stay_registered(session: &mut JavaSession<'_>, control: &ProviderControl) {
    let mut creation = ZnodeCreation::Missing;
    loop {
        if let Err(code) = register(session, control.instance, &mut creation).await {
            if code == EXPIRED {
                creation = ZnodeCreation::Missing;
            }
            session.fail_over(ClientActivity::Registration, &code).await;
            continue;
        }
        control.report_registration();

        // From here on, the only messages are the responses to pings.
        let code = loop {
            if let Err(code) = session.next().await {
                break code;
            }
            if let Some(sent_at) = session.pinged_at.take() {
                control.report_heartbeat(sent_at);
            }
        };
        session.fail_over(ClientActivity::Heartbeat, &code).await;
    }
}

/// Connects, and creates the znode of `instance` unless the session already has it.
async fn register(
    session: &mut JavaSession<'_>,
    instance: BenchInstance,
    creation: &mut ZnodeCreation,
) -> Result<(), String> {
    session.connect().await?;

    let path = instance_path(instance);
    let data = format!(
        r#"{{"name":"{}","id":"{}","address":"{}","port":{PORT}}}"#,
        instance.service.name(),
        instance.id(),
        instance.host()
    );

    while *creation != ZnodeCreation::Done {
        let is_retry = *creation == ZnodeCreation::Uncertain;
        *creation = ZnodeCreation::Uncertain;

        let create = create_owned(session.client, &path, data.as_bytes(), EPHEMERAL);
        let repairs = match session.exchange(Request::Write(create)).await? {
            Ok(_) => break,
            Err(code) if code == Code::NodeExists.number() && is_retry => break,
            // An earlier run of the benchmark has left the znode behind.
            Err(code) if code == Code::NodeExists.number() => vec![WriteOp::delete(&path)],
            Err(code) if code == Code::NoNode.number() => {
                let service = create_owned(session.client, &service_path(instance.service), b"", 0);
                vec![WriteOp::Create(Create::open(ROOT, b"", 0)), service]
            }
            Err(code) => return Err(error_code(code)),
        };

        *creation = ZnodeCreation::Missing;
        for op in repairs {
            // Another client may have created the parents in the meantime.
            if let Err(code) = session.exchange(Request::Write(op)).await?
                && code != Code::NodeExists.number()
            {
                return Err(error_code(code));
            }
        }
    }

    *creation = ZnodeCreation::Done;
    Ok(())
}

/// Runs a consumer forever.
pub(super) async fn consume(client: DeployClient, mut lists: ConsumerLists) {
    let mut session = JavaSession::new(&client);
    let mut has_watch = vec![false; lists.all.len()];
    loop {
        let Err(code) = watch(&mut session, &mut lists, &mut has_watch).await;
        lists.report_disconnect();
        if code == EXPIRED {
            has_watch.fill(false);
            client.progress().record_reset();
        }
        session.fail_over(ClientActivity::Subscription, &code).await;
    }
}

/// Connects, and updates `lists` until the connection fails. `has_watch` tells for each list
/// whether the session has a watch on it that has not fired.
async fn watch(
    session: &mut JavaSession<'_>,
    lists: &mut ConsumerLists,
    has_watch: &mut [bool],
) -> Result<Infallible, String> {
    session.connect().await?;

    let paths: Vec<String> = lists.all.iter().map(|list| service_path(list.service)).collect();
    let read = |index: usize| {
        Request::Read(ReadOp::GetChildren(PathWatch { path: paths[index].clone(), watch: true }))
    };

    // Restore the watches, and read the other lists. Each list has at most one read in flight.
    let (watched, mut reading): (VecDeque<usize>, _) =
        (0..paths.len()).partition(|index| has_watch[*index]);
    if !watched.is_empty() {
        let child = watched.iter().map(|index| paths[*index].clone()).collect();
        let relative_zxid = session.last_zxid;
        let watches = SetWatches { relative_zxid, data: Vec::new(), exist: Vec::new(), child };
        session.push(&Request::SetWatches(watches))?;
    }
    for index in &reading {
        session.push(&read(*index))?;
    }

    loop {
        match session.next().await? {
            Message::Event { event, .. } => {
                let Some(index) = lists.index_of(event.path.as_bytes()) else { continue };
                if std::mem::take(&mut has_watch[index]) {
                    reading.push_back(index);
                    session.push(&read(index))?;
                }
            }
            Message::Reply { result, .. } => {
                if let Response::Names(names) = result.map_err(error_code)?
                    && let Some(index) = reading.pop_front()
                {
                    has_watch[index] = true;
                    lists.all[index].replace(names.iter().map(|name| name.as_bytes()));
                }
                lists.report();
            }
        }
    }
}
