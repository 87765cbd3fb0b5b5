//! A ZooKeeper client with the timers of the Java one: it pings after a third of its timeout, and
//! moves to another node after two thirds without any message.

use rand::Rng;
use roost_client::zk_client::{Connection, Message, ZkReply};
use roost_core::jute::{
    Auth, ConnectRequest, Create, PathWatch, ReadOp, Request, Response, SetWatches, WriteOp,
};
use roost_core::types::{Data, SessionId};

use super::http;
use super::{Client, Ending, Outcome, REGISTERS, Write};
use crate::faults::Kind;
use crate::generator::moments::Moment;
use crate::sockets::Protocol;

const EPHEMERAL: i32 = 1;
/// The znode that the client reads and watches.
const WATCHED: &str = REGISTERS[0];

pub(super) async fn run(mut client: Client) {
    // Only a calm cluster is judged by how it treats a hang-up, and the first fault comes soon.
    if client.chance(50) {
        let mut session = Session::open(&mut client).await;
        if session.create_ephemeral().await.is_some() {
            session.hang_up().await;
        }
    }

    loop {
        Session::open(&mut client).await.run().await;
        client.pause().await;
    }
}

/// Holds an ephemeral znode and keeps reading, until `until_ms` or the loss of its connection.
pub(super) async fn hold_until(client: &mut Client, until_ms: u64) -> Option<()> {
    let mut session = Session::open(client).await;
    session.create_ephemeral().await?;
    session.client.checkers().sessions.abandon(session.id);

    // Each reply tells a holder that it is still safe.
    while session.client.elapsed_ms() < until_ms {
        let xid = session.send(Request::Read(ReadOp::data(WATCHED)));
        session.reply_to(xid).await?;
        session.listen(None, session.client.now_us() + 200_000).await?;
    }
    Some(())
}

/// Tries the nodes in turn, until one responds to `hello`.
pub(super) async fn connect(client: &mut Client, hello: ConnectRequest) -> Connection {
    let hello = ConnectRequest { last_zxid_seen: client.last_zxid as i64, ..hello };
    loop {
        let socket = client.connect(Protocol::ZooKeeper);
        let sent_us = client.now_us();
        let patience_ms = hello.timeout_ms as u64 / client.plan.setup.nodes;
        client.log(&format!("connects with session {}", hello.session));

        match client.handle.timeout(patience_ms, Connection::open(Box::new(socket), &hello)).await {
            Some(Ok(mut connection)) => {
                client.log(&format!("gets session {}", connection.session.session));
                client.record_ending(sent_us, Ending::Served);
                if client.plan.has_logins {
                    let auth = Some(Data::new(client.user.credentials().as_bytes()));
                    connection.push(&Request::Auth(Auth {
                        kind: 0,
                        scheme: "digest".into(),
                        auth,
                    }));
                }
                return connection;
            }
            Some(Err(_)) => client.record_ending(sent_us, Ending::Failed),
            None => client.record_ending(sent_us, Ending::TimedOut),
        }
        client.back_off().await;
    }
}

/// Its methods return `None` if the connection is lost.
struct Session<'a> {
    client: &'a mut Client,
    id: SessionId,
    timeout_ms: u64,
    connection: Connection,
    /// When the client last sent and received anything.
    sent_us: u64,
    received_us: u64,
    /// The zxid at which the session created its ephemeral znode.
    holds_since: Option<u64>,
    /// The version that the client has read, until its watch fires.
    watched_version: Option<i32>,
    /// Whether a request got no reply, and may still count as a heartbeat.
    has_failed: bool,
}

impl Session<'_> {
    async fn open(client: &mut Client) -> Session<'_> {
        let timeout_ms = client.choose_timeout_ms();
        let connection = connect(client, ConnectRequest::new(timeout_ms as i32)).await;
        Session {
            id: connection.session.session,
            timeout_ms,
            connection,
            sent_us: client.now_us(),
            received_us: client.now_us(),
            holds_since: None,
            watched_version: None,
            has_failed: false,
            client,
        }
    }

    async fn run(mut self) {
        if self.create_ephemeral().await.is_none() {
            return self.client.back_off().await;
        }

        for _ in 0..self.client.one_of(&[1, 3, 10, 50]) {
            let has_failed = self.operate().await.is_none();
            self.has_failed |= has_failed;

            if has_failed || self.client.manners.roams && self.client.chance(5) {
                let Some(resumed) = self.reconnect().await else { return };
                self = resumed;
            }
        }

        self.client.log(&format!("leaves {}", self.id));
        if self.client.chance(50) { self.die().await } else { self.hang_up().await }
    }

    /// Moves the session to another node. Returns `None` if it has expired.
    async fn reconnect(self) -> Option<Self> {
        let hello = self.connection.session.resume_request(0);
        drop(self.connection);
        self.client.back_off().await;

        let mut connection = connect(self.client, hello).await;
        if connection.session.is_expired() {
            self.client.checkers().count("lost session");
            return None;
        }
        self.client.checkers().count("resumed session");
        self.client.expect(connection.session.session == self.id, || "the session changed".into());

        if self.watched_version.is_some() {
            connection.push(&Request::SetWatches(SetWatches {
                relative_zxid: self.client.last_zxid as i64,
                data: vec![WATCHED.into()],
                exist: Vec::new(),
                child: Vec::new(),
            }));
        }
        let now_us = self.client.now_us();
        Some(Session { connection, sent_us: now_us, received_us: now_us, ..self })
    }

    fn send(&mut self, request: Request) -> i32 {
        self.sent_us = self.client.now_us();
        self.client.log(&format!("sends {request:?}"));
        self.connection.push(&request)
    }

    /// Handles messages and sends pings, until the reply to `xid` arrives or `until_us` has come.
    async fn listen(&mut self, xid: Option<i32>, until_us: u64) -> Option<Option<ZkReply>> {
        let handle = self.client.handle.clone();
        let third_us = self.timeout_ms * 1_000 / 3;

        while handle.now_us() < until_us {
            if handle.now_us() >= self.sent_us + third_us {
                self.send(Request::Ping);
            }
            let give_up_us = self.received_us + 2 * third_us;
            let wake_us = until_us.min(give_up_us).min(self.sent_us + third_us);
            let wait_ms = wake_us.saturating_sub(handle.now_us()).div_ceil(1_000);

            let message = match handle.timeout(wait_ms, self.connection.next()).await {
                Some(Ok(message)) => message,
                None if handle.now_us() < give_up_us => continue,
                failure => {
                    self.client.log(&format!("loses its connection: {failure:?}"));
                    let ending = if failure.is_some() { Ending::Failed } else { Ending::TimedOut };
                    self.client.record_ending(self.received_us, ending);
                    return None;
                }
            };

            self.record_message();
            match message {
                Message::Event { .. } => self.watched_version = None,
                Message::Reply { xid: answered, zxid, result } if Some(answered) == xid => {
                    self.client.log(&format!("gets a reply at zxid {zxid}"));
                    return Some(Some((zxid, result)));
                }
                Message::Reply { .. } => {}
            }
        }
        Some(None)
    }

    /// A holder trusts each message for two thirds of its timeout. A node whose clock has stood
    /// still cannot know that it has to stay silent.
    fn record_message(&mut self) {
        self.received_us = self.client.now_us();
        let are_clocks_sound = !self.client.plan.schedule.kinds.contains(&Kind::Suspension);

        if let Some(zxid) = self.holds_since.filter(|_| are_clocks_sound) {
            let until_us = self.received_us + self.timeout_ms * 2_000 / 3;
            self.client.checkers().history.record_promise(self.id, zxid, until_us);
        }
    }

    async fn reply_to(&mut self, xid: i32) -> Option<(u64, Response)> {
        let since_us = self.client.now_us();
        let (zxid, result) = self.listen(Some(xid), u64::MAX).await??;
        self.client.record_ending(since_us, Ending::Served);
        Some((zxid as u64, result.ok()?))
    }

    async fn create_ephemeral(&mut self) -> Option<()> {
        let path = format!("/e/{}", self.id);
        let xid = self.send(Request::Write(WriteOp::Create2(Create::open(&path, b"", EPHEMERAL))));
        let (zxid, _) = self.reply_to(xid).await?;
        self.holds_since = Some(zxid);

        let mut checkers = self.client.checkers();
        checkers.history.track_znode(path, zxid, Ok(self.id));
        checkers.sessions.record_live(self.id, zxid, self.timeout_ms, self.client.is_diligent());
        Some(())
    }

    async fn operate(&mut self) -> Option<()> {
        let pause_ms = match self.client.random.random_range(0..20) {
            0 => self.timeout_ms * 2,
            _ => self.client.random.random_range(0..=self.client.manners.pause_ms_max),
        };
        self.listen(None, self.client.now_us() + pause_ms * 1_000).await?;
        if self.client.chance(50) { self.read().await } else { self.write().await }
    }

    async fn read(&mut self) -> Option<()> {
        let sent_us = self.client.now_us();
        let syncs = self.client.chance(50);
        if syncs {
            self.send(Request::Sync(WATCHED.into()));
        }
        let get = ReadOp::GetData(PathWatch { path: WATCHED.into(), watch: true });
        let xid = self.send(Request::Read(get));
        let (zxid, Response::Data(znode)) = self.reply_to(xid).await? else { return None };

        let version = znode.stat.version;
        let unchanged = self.watched_version.replace(version).unwrap_or(version);
        self.client.expect(version == unchanged, || {
            format!("a watch has not fired between the versions {unchanged} and {version}")
        });

        self.client.record_zxid(sent_us, zxid, syncs);
        let seen = Some((znode.data.as_deref().unwrap_or_default().to_vec(), version));
        self.client.checkers().history.record_read(zxid, vec![(WATCHED.into(), seen)]);
        Some(())
    }

    /// Queues a pipeline of writes, and returns their xids and labels.
    fn send_writes(&mut self, path: &str) -> Vec<(i32, String)> {
        let mut writes: Vec<(i32, String)> = Vec::new();
        for _ in 0..self.client.manners.pipeline_length {
            let predecessor = writes.last().map(|(_, label)| label.clone());
            let label = self.client.begin_write(Write { predecessor, ..Write::default() });
            writes
                .push((self.send(Request::Write(WriteOp::set(path, label.as_bytes(), -1))), label));
        }
        writes
    }

    async fn write(&mut self) -> Option<()> {
        let sent_us = self.client.now_us();
        let path = self.client.one_of(&REGISTERS[..2]);

        let mut is_connected = true;
        for (xid, label) in self.send_writes(path) {
            if is_connected && let Some((_, Response::Stat(stat))) = self.reply_to(xid).await {
                self.client.record_success(&label, path, sent_us, stat.mzxid.0);
            } else {
                is_connected = false;
                self.client.end_write(&label, Outcome::Abandoned(self.client.now_us()));
            }
        }
        is_connected.then_some(())
    }

    async fn die(mut self) {
        // A node reports the last requests of its clients only later, unless the cluster is calm.
        let is_answered = self.read().await.is_some() && !self.has_failed;
        let left_us = self.client.now_us();
        drop(self.connection);
        self.client.checkers().sessions.abandon(self.id);
        self.client.handle.sleep_ms(500).await;

        let mut checkers = self.client.checkers();
        if is_answered && checkers.conditions.is_calm(left_us) {
            checkers.record(Moment::DeadClient);
            checkers.sessions.record_live(self.id, self.client.last_zxid, self.timeout_ms, false);
            checkers.sessions.record_death(self.id, self.client.now_us());
        }
    }

    /// Sends its last writes and `closeSession`, and does not wait for the replies.
    async fn hang_up(mut self) {
        let left_us = self.client.now_us();
        self.client.checkers().sessions.abandon(self.id);
        self.client.checkers().history.record_close_request(self.id);
        let writes = self.send_writes(REGISTERS[1]);
        self.send(Request::CloseSession);
        self.connection.flush().await;
        drop(self.connection);

        // The session cannot have expired by now, so only `closeSession` can have ended it.
        let client = self.client;
        client.handle.sleep_ms(1_500).await;
        let lookup = http::Request::new(format!("GET /v1/znodes/e/{}", self.id), "");
        let response = client.request(lookup, 1_000).await;

        let mut outcome = Outcome::Abandoned(left_us);
        let is_calm = client.checkers().conditions.is_calm(left_us);
        if let Some(response) = response.filter(|_| is_calm) {
            client.checkers().record(Moment::LastRequestBeforeFin);
            client.expect(!response.is_ok(), || "closeSession was dropped with its FIN".into());
            outcome = Outcome::DueBy(response.zxid);
        }
        for (_, label) in writes {
            client.end_write(&label, outcome);
        }
    }
}
