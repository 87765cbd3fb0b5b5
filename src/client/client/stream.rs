use std::collections::VecDeque;
use std::future::ready;
use std::pin::Pin;
use std::time::Duration;

use hyper::Response;
use hyper::body::Incoming;
use parking_lot::Mutex;
use rand::Rng;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep_until, timeout_at};

use roost_core::limits::SNAPSHOT_SENT_MS_MAX;

use super::call::Call;
use super::cluster_check::CLUSTER_HEADER;
use super::error::Error;
use super::request::{AttemptTarget, Client, retry_delay};
use super::sse::{SseMessage, SseParser};
use super::transport::next_chunk;
use super::znodes::ReadOptions;

/// The maximum random delay before reconnecting. It spreads out a node's clients, which all lose
/// their connections at the same moment.
const RECONNECT_JITTER_MS_MAX: u64 = 500;
/// How long a stream stays with a node that was stale from the start, once that node has nothing
/// more to send. The other nodes may be no better, so this also limits the rate of reconnects.
const STALE_NODE_LINGER: Duration = Duration::from_secs(1);
/// How long a stream may be without a connection before it counts as stale. Moving to another node
/// normally takes much less.
const RECONNECT_GRACE: Duration = Duration::from_secs(2);
/// The keep-alive interval that a stream requests, in ms.
const KEEP_ALIVE_MS: u64 = 1_500;
/// How long a node that has agreed to that interval may be silent before it counts as hung. This
/// tolerates a keep-alive that is 2.5 s late, and leaves a second to reach another node within 5 s.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(4);
/// A connection that ends after a snapshot has been arriving for this long has run into
/// [`SNAPSHOT_SENT_MS_MAX`]. The first bytes reach the client some time into that period.
const SLOW_SNAPSHOT: Duration = Duration::from_secs(100);
/// How the message of the error for such a connection begins.
const SLOW_SNAPSHOT_PREFIX: &str = "the snapshot was still incomplete";

/// An event of a [`Stream`], or a change in how current the stream is.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamUpdate<E> {
    /// The next event.
    Event(E),
    /// Changes may be missing: no quorum confirms the state of the stream's node, the node has been
    /// silent for four seconds, or the stream has had no connection for two seconds. The stream
    /// looks for a better node.
    Stale {
        /// The time since the stream was last known to be up to date, in ms. `None` if its node
        /// has not been up to date since it started.
        age_ms: Option<u64>,
    },
    /// The stream is no longer stale.
    Current,
}

/// The data of a `stale` message.
#[derive(Deserialize)]
struct StaleNotice {
    age_ms: Option<u64>,
}

/// Where a stream resumes if its connection is lost after a given event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resume {
    /// The event does not move the resume point.
    Unchanged,
    /// Resume after this zxid.
    After(u64),
    /// Start over with a new snapshot.
    FromStart,
}

/// An event, and the resume point after it.
pub(super) type Resumable<E> = (Resume, E);

/// Decodes a message into an event. Returns `None` for unknown event types, which newer servers may
/// send.
type DecodeFn<E> = fn(&SseMessage) -> Result<Option<Resumable<E>>, Error>;

type StreamRequest = Pin<Box<dyn Future<Output = Result<Response<Incoming>, Error>> + Send>>;

/// A request that stays open while the caller is told that the stream is stale. The mutex only
/// keeps the stream `Sync`.
struct SlowStreamRequest(Mutex<StreamRequest>);

roost_core::opaque!(SlowStreamRequest);

/// A subscription that reconnects and resumes automatically. Drop it to unsubscribe.
#[derive(Debug)]
pub struct Stream<E> {
    client: Client,
    call: Call,
    decode: DecodeFn<E>,
    /// All events up to this zxid have been returned to the caller. `None` requests a new
    /// snapshot.
    since: Option<u64>,
    /// The ID of the cluster that the stream's position belongs to, if it is known.
    cluster: Option<String>,
    /// The ID of the cluster of the latest connection.
    connected_cluster: Option<String>,
    /// Whether the caller has been told that the stream is stale.
    is_stale: bool,
    connection: Option<Connection>,
    slow_request: Option<SlowStreamRequest>,
    /// When the last connection was lost or went silent, if there has been one.
    disconnected_at: Option<Instant>,
    /// Where that connection led, until the stream has looked for a member to replace it.
    lost_target: Option<AttemptTarget>,

    /// Updates that have been received but not yet returned to the caller.
    ready: VecDeque<Resumable<StreamUpdate<E>>>,
    /// The earliest time for the next connection attempt.
    not_before: Instant,
}

#[derive(Debug)]
struct Connection {
    target: AttemptTarget,
    body: Incoming,
    parser: SseParser,

    /// Whether any data has arrived on this connection.
    has_received_data: bool,
    /// When the response or its latest data arrived.
    last_received: Instant,
    /// Whether the node has agreed to [`KEEP_ALIVE_MS`]. Nodes before version 0.8.0 do not.
    has_keep_alives: bool,
    /// When to give up on the node unless more data arrives. Set while it has been stale since the
    /// connection was opened.
    leave_at: Option<Instant>,
    /// When the unfinished message, or group of snapshots, began to arrive.
    unfinished_since: Option<Instant>,
    /// Whether the last message was a snapshot that others have to follow. Those of several
    /// services form a group, of which only the last one has an ID.
    is_within_group: bool,
}

impl<E> Stream<E> {
    /// Creates a stream of the events that `call` returns. It connects on the first call to
    /// [`next`](Stream::next).
    pub(super) fn new(
        client: &Client,
        call: Call,
        since: Option<u64>,
        interpret: DecodeFn<E>,
    ) -> Stream<E> {
        let client = client.clone();
        let call = Call { is_subscription: true, ..call };
        let call = call.header("Accept", Some("text/event-stream"));
        let call = call.header("Roost-Keep-Alive-Ms", Some(KEEP_ALIVE_MS));
        let connection = None;
        let ready = VecDeque::new();
        let not_before = Instant::now();
        Stream {
            client,
            call,
            decode: interpret,
            since,
            cluster: None,
            connected_cluster: None,
            is_stale: false,
            disconnected_at: None,
            lost_target: None,
            slow_request: None,
            connection,
            ready,
            not_before,
        }
    }

    /// Returns the zxid up to which all events have been returned. Pass it as `since` to resume in
    /// a later subscription. Returns `None` until the initial snapshot is complete.
    pub fn since(&self) -> Option<u64> {
        self.since
    }

    /// Makes the stream use only nodes that have a quorum, even in protective mode. The client must
    /// have the default read consistency, and the nodes version 0.7.0 or later.
    pub fn requiring_quorum(self) -> Stream<E> {
        Stream { call: self.call.param("consistency", Some("linearizable")), ..self }
    }

    /// Declares which cluster the stream's starting position belongs to. Any other cluster then
    /// starts with a reset.
    pub(crate) fn with_cluster(self, cluster: Option<String>) -> Stream<E> {
        Stream { cluster, ..self }
    }

    /// Returns the ID of the cluster that [`since`](Stream::since) belongs to, if it is known.
    pub(crate) fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// Returns whether the stream is [stale](StreamUpdate::Stale). Nodes before version 0.7.0 never
    /// report that they have lost their quorum.
    pub fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Waits for the next event, with no timeout. If the connection is lost, the stream reconnects
    /// to the next endpoint. This method is cancel safe.
    ///
    /// Fails if the cluster rejects the subscription. Fails with `unreachable` if no connection
    /// could be made within the client's timeout, or after one try at each endpoint if the client
    /// is [impatient](Client::impatient). After `unreachable`, the next call retries and no event
    /// is lost. The same holds after a 503, which means that no node could serve the stream.
    ///
    /// Also fails with `unreachable` if a snapshot [arrives so slowly](is_slow_snapshot) that its
    /// node gives up.
    pub async fn next(&mut self) -> Result<E, Error> {
        loop {
            if let StreamUpdate::Event(event) = self.next_update().await? {
                return Ok(event);
            }
        }
    }

    /// Like [`next`](Stream::next), but also returns when [`is_stale`](Stream::is_stale) changes.
    pub async fn next_update(&mut self) -> Result<StreamUpdate<E>, Error> {
        loop {
            if let Some((resume, update)) = self.ready.pop_front() {
                // Only move the resume point when the event is handed to the caller.
                match resume {
                    Resume::Unchanged => {}
                    Resume::After(zxid) => {
                        self.since = Some(zxid);
                        self.cluster.clone_from(&self.connected_cluster);
                    }
                    Resume::FromStart => self.since = None,
                }

                let is_stale = match update {
                    StreamUpdate::Event(_) => return Ok(update),
                    StreamUpdate::Stale { .. } => true,
                    StreamUpdate::Current => false,
                };
                if std::mem::replace(&mut self.is_stale, is_stale) != is_stale {
                    return Ok(update);
                }
                continue;
            }

            let Some(connection) = &mut self.connection else {
                self.connect_or_become_stale().await?;
                continue;
            };

            let messages = connection.receive().await;
            if let Err(error) = messages.and_then(|messages| self.enqueue(&messages)) {
                self.handle_disconnect(error)?;
            }
        }
    }

    /// Decodes `messages` into `ready`. Fails if the connection is of no further use.
    fn enqueue(&mut self, messages: &[SseMessage]) -> Result<(), Error> {
        let Some(connection) = &mut self.connection else { return Ok(()) };
        let mut has_position = false;

        for message in messages {
            match message.event.as_str() {
                "stale" => {
                    let StaleNotice { age_ms } = parse(message)?;
                    self.ready.push_back((Resume::Unchanged, StreamUpdate::Stale { age_ms }));

                    // A node that was stale from the start still has a snapshot to deliver.
                    if connection.leave_at.is_none() {
                        return Err(stale_node_error());
                    }
                }
                "current" => {
                    connection.leave_at = None;
                    self.ready.push_back((Resume::Unchanged, StreamUpdate::Current));
                }
                _ => {
                    if let Some((resume, event)) = (self.decode)(message)? {
                        has_position |= matches!(resume, Resume::After(_));
                        self.ready.push_back((resume, StreamUpdate::Event(event)));
                    }
                }
            }
        }

        // After a move to a healthy node, the stream is current once that node has moved it on.
        if self.is_stale && has_position && connection.leave_at.is_none() {
            self.ready.push_back((Resume::Unchanged, StreamUpdate::Current));
        }
        Ok(())
    }

    /// Connects, but pauses in order to tell the caller if that makes the stream stale.
    async fn connect_or_become_stale(&mut self) -> Result<(), Error> {
        let Some(lost_at) = self.disconnected_at.filter(|_| !self.is_stale) else {
            return self.connect().await;
        };

        let stale_at = lost_at + RECONNECT_GRACE;
        if timeout_at(stale_at, self.prepare_to_connect()).await.is_ok() {
            let mut request = self.request();
            match timeout_at(stale_at, &mut request).await {
                Ok(response) => return self.handle_response(response),
                Err(_) => self.slow_request = Some(SlowStreamRequest(Mutex::new(request))),
            }
        }

        let age_ms = u64::try_from(lost_at.elapsed().as_millis()).ok();
        self.ready.push_back((Resume::Unchanged, StreamUpdate::Stale { age_ms }));
        Ok(())
    }

    pub(crate) async fn connect(&mut self) -> Result<(), Error> {
        self.prepare_to_connect().await;
        let slow_request = self.slow_request.take().map(|slow| slow.0.into_inner());
        let request = slow_request.unwrap_or_else(|| self.request());
        self.handle_response(request.await)
    }

    /// Waits out the backoff, and moves on from the node that was lost.
    async fn prepare_to_connect(&mut self) {
        sleep_until(self.not_before).await;
        let deadline = Instant::now() + self.client.timeout();

        if let Some(lost) = self.lost_target {
            self.client.check_members(deadline).await;
            self.client.fail_over(lost, false);
            self.lost_target = None;
        }
    }

    fn handle_response(
        &mut self,
        response: Result<Response<Incoming>, Error>,
    ) -> Result<(), Error> {
        let response = response.map_err(Error::for_subscription);
        let response = response.inspect_err(|error| self.back_off(error))?;
        self.record_cluster(&response);
        self.connection = Some(Connection::new(self.client.target(), response));
        Ok(())
    }

    /// Records which cluster has sent `response`. A node that does not say so is assumed to be an
    /// older member of the same cluster.
    fn record_cluster(&mut self, response: &Response<Incoming>) {
        let id = response.headers().get(CLUSTER_HEADER).and_then(|id| id.to_str().ok());
        self.connected_cluster = id.map(str::to_owned).or_else(|| self.cluster.clone());
        if self.cluster.is_none() {
            self.cluster.clone_from(&self.connected_cluster);
        }
    }

    /// Requests the stream with the client's read consistency.
    fn request(&self) -> StreamRequest {
        let client = self.client.clone();
        let call = Call { is_reconnect: self.disconnected_at.is_some(), ..self.call.clone() };
        let call = call.header("Last-Event-ID", self.since);
        let call = call.header("Roost-Cluster", self.cluster.as_ref());

        Box::pin(async move {
            let reads = client.reads();
            let accept = |response| ready(Ok(response));
            match client.execute(&reads.apply(call.clone()), accept).await {
                // Nodes before 0.7.0 reject `consistency`, and always start from their own state.
                Err(error) if error.is("bad_request") && reads != ReadOptions::Linearizable => {
                    client.execute(&call, accept).await
                }
                result => result,
            }
        })
    }

    /// Delays the next connection attempt by the backoff that the cluster requested in `error`.
    /// Impatient callers do their own backoff.
    fn back_off(&mut self, error: &Error) {
        if !self.client.is_impatient() {
            self.not_before = Instant::now() + retry_delay(1, error.retry_after_ms());
        }
    }

    /// Handles the loss of the connection. Returns `error` if the caller has to deal with it, or
    /// `Ok` if the stream should reconnect.
    fn handle_disconnect(&mut self, error: Error) -> Result<(), Error> {
        let Some(connection) = self.connection.take() else { return Err(error) };

        // A node that hangs has not confirmed anything since its last data.
        let now = Instant::now();
        let is_hung = connection.hung_at().is_some_and(|hung_at| hung_at <= now);
        self.disconnected_at = Some(if is_hung { connection.last_received } else { now });
        self.lost_target = Some(connection.target);
        self.client.fail_over(connection.target, is_hung);

        let is_impatient = self.client.is_impatient();

        // The clients of a node that is merely busy must not all arrive at the next one together.
        if !is_impatient || is_hung {
            let pause_ms = rand::rng().random_range(0..=RECONNECT_JITTER_MS_MAX);
            self.not_before = Instant::now() + Duration::from_millis(pause_ms);
        }

        // The next connection would probably end in the same way, so the caller has to know.
        let unfinished_for =
            connection.unfinished_since.map(|since| connection.last_received - since);
        if let Some(duration) = unfinished_for.filter(|duration| *duration >= SLOW_SNAPSHOT) {
            return Err(slow_snapshot_error(duration));
        }

        // An impatient client does not back off, so it would spin on an endpoint that closes every
        // connection immediately. Return the error instead.
        let would_spin = is_impatient && !connection.has_received_data;
        if would_spin || matches!(error, Error::BadAnswer(_)) { Err(error) } else { Ok(()) }
    }
}

impl Connection {
    fn new(target: AttemptTarget, response: Response<Incoming>) -> Connection {
        let now = Instant::now();
        let is_stale = response.headers().contains_key("roost-stale");
        Connection {
            target,
            has_keep_alives: response.headers().contains_key("roost-keep-alive-ms"),
            body: response.into_body(),
            parser: SseParser::default(),
            has_received_data: false,
            last_received: now,
            leave_at: is_stale.then(|| now + STALE_NODE_LINGER),
            unfinished_since: None,
            is_within_group: false,
        }
    }

    /// Returns when the node counts as hung unless more data arrives, if it sends keep-alives.
    fn hung_at(&self) -> Option<Instant> {
        self.has_keep_alives.then(|| self.last_received + SILENCE_TIMEOUT)
    }

    /// Reads the next chunk and returns the messages that it completes. Cancel safe.
    async fn receive(&mut self) -> Result<Vec<SseMessage>, Error> {
        let stream_ended =
            |reason: String| Error::Unreachable(format!("the watch stream ended: {reason}"));
        let hung_at = self.hung_at();
        let reading = next_chunk(&mut self.body);
        let chunk = match (self.leave_at, hung_at) {
            (Some(leave_at), _) => {
                timeout_at(leave_at, reading).await.map_err(|_| stale_node_error())?
            }
            (None, Some(hung_at)) => timeout_at(hung_at, reading)
                .await
                .map_err(|_| stream_ended("the node has stopped responding".to_owned()))?,
            (None, None) => reading.await,
        };
        let chunk = chunk.map_err(stream_ended)?;
        let chunk = chunk.ok_or_else(|| stream_ended("closed by the node".to_owned()))?;

        // A pause of the caller, or of its whole process, says nothing about the link.
        if self.last_received.elapsed() > SILENCE_TIMEOUT {
            self.unfinished_since = None;
        }

        self.has_received_data = true;
        self.last_received = Instant::now();
        if let Some(leave_at) = &mut self.leave_at {
            *leave_at = Instant::now() + STALE_NODE_LINGER;
        }

        let too_large =
            |_| Error::BadAnswer("a message in the watch stream is too large".to_owned());
        let messages = self.parser.push(&chunk).map_err(too_large)?;
        self.track_unfinished(&messages);
        Ok(messages)
    }

    /// Updates `unfinished_since` after a chunk that has completed `messages`.
    fn track_unfinished(&mut self, messages: &[SseMessage]) {
        for message in messages {
            self.is_within_group = message.event == "snapshot" && message.id.is_none();
            if !self.is_within_group {
                self.unfinished_since = None;
            }
        }

        let is_unfinished = self.is_within_group || self.parser.is_within_message();
        self.unfinished_since =
            is_unfinished.then(|| self.unfinished_since.unwrap_or(self.last_received));
    }
}

fn slow_snapshot_error(duration: Duration) -> Error {
    Error::Unreachable(format!(
        "{SLOW_SNAPSHOT_PREFIX} after {} s, and a node allows {} s for it: watch less data, or use \
         a faster link",
        duration.as_secs(),
        SNAPSHOT_SENT_MS_MAX / 1_000
    ))
}

/// Returns whether a stream has failed with `error` because its snapshot arrived too slowly.
pub fn is_slow_snapshot(error: &Error) -> bool {
    matches!(error, Error::Unreachable(reason) if reason.starts_with(SLOW_SNAPSHOT_PREFIX))
}

/// Returns the error that describes a stale stream.
pub(crate) fn stale_node_error() -> Error {
    Error::Unreachable("no node with a quorum confirms the stream".to_owned())
}

pub(super) fn parse<T: DeserializeOwned>(message: &SseMessage) -> Result<T, Error> {
    serde_json::from_slice(message.data.as_bytes()).map_err(|err| {
        Error::BadAnswer(format!("cannot parse a {} in the watch stream: {err}", message.event))
    })
}

/// Decodes the messages of a stream that describes a whole state in each of its events.
pub(super) fn decode_state<T: DeserializeOwned>(
    message: &SseMessage,
) -> Result<Option<Resumable<T>>, Error> {
    #[derive(Deserialize)]
    struct Position {
        zxid: u64,
    }

    // After an `error` event the stream ends, and the next request fails with the same error.
    if message.event != "message" {
        return Ok(None);
    }
    Ok(Some((Resume::After(parse::<Position>(message)?.zxid), parse(message)?)))
}

/// Returns the zxid of a `progress` message, which only reports the position of the stream.
pub(super) fn parse_progress(message: &SseMessage) -> Result<u64, Error> {
    let id = message.id.as_deref().and_then(|id| id.parse().ok());
    id.ok_or_else(|| Error::BadAnswer("a progress message has no zxid".to_owned()))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::client::Refusal;

    fn stream(endpoint: String) -> Stream<()> {
        let client = Client::new(vec![endpoint]).unwrap();
        Stream::new(&client, Call::read("/v1/watch"), None, |_| Ok(None))
    }

    #[tokio::test]
    async fn reconnect_honours_the_requested_delay() {
        let mut stream = stream("a:1".to_owned());
        let hour = Duration::from_secs(3_600);
        let busy = |retry_after_ms| {
            let code = "busy".to_owned();
            Error::Refused(Refusal { status: 429, code, retry_after_ms, ..Refusal::default() })
        };

        let now = Instant::now();
        stream.back_off(&busy(Some(3_600_000)));
        assert!(stream.not_before >= now + hour);

        stream.back_off(&busy(None));
        assert!(stream.not_before < now + hour);
    }

    #[tokio::test(start_paused = true)]
    async fn stream_that_cannot_reconnect_becomes_stale() {
        let mut stream = stream("a:1".to_owned());
        stream.disconnected_at = Some(Instant::now());
        stream.not_before = Instant::now() + Duration::from_secs(3_600);

        assert!(matches!(stream.next_update().await, Ok(StreamUpdate::Stale { age_ms: Some(_) })));
        assert!(stream.is_stale());
    }

    #[tokio::test]
    async fn silent_node_is_left_early_only_if_it_has_agreed_to_send_keep_alives() {
        for (header, is_left) in [("Roost-Keep-Alive-Ms: 1500\r\n", true), ("", false)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut stream = stream(listener.local_addr().unwrap().to_string());
            let respond = async {
                let (mut socket, _) = listener.accept().await.unwrap();
                let _ = socket.read(&mut [0; 1_024]).await;
                let response = format!("HTTP/1.1 200 OK\r\n{header}\r\n");
                socket.write_all(response.as_bytes()).await.unwrap();
                socket
            };
            let (_socket, connected) = tokio::join!(respond, stream.connect());
            connected.unwrap();

            tokio::time::pause();
            let update = tokio::time::timeout(Duration::from_secs(5), stream.next_update()).await;
            tokio::time::resume();
            assert_eq!(matches!(update, Ok(Ok(StreamUpdate::Stale { .. }))), is_left, "{update:?}");
            assert_eq!(stream.connection.is_none(), is_left);
        }
    }

    #[tokio::test]
    async fn a_snapshot_that_ends_unfinished_is_an_error_only_if_it_was_slow() {
        for (sent, duration_s, is_error) in [
            ("id: 1\nevent: snapshot\ndata: {", 120, true),
            ("event: snapshot\ndata: {}\n\n", 120, true),
            ("id: 1\nevent: snapshot\ndata: {", 10, false),
            ("id: 1\nevent: snapshot\ndata: {}\n\n", 120, false),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut stream = stream(listener.local_addr().unwrap().to_string());
            let respond = async {
                let (mut socket, _) = listener.accept().await.unwrap();
                let _ = socket.read(&mut [0; 1_024]).await;
                let response = format!("HTTP/1.1 200 OK\r\n\r\n{sent}");
                socket.write_all(response.as_bytes()).await.unwrap();
                socket
            };
            let (_socket, connected) = tokio::join!(respond, stream.connect());
            connected.unwrap();
            let connection = stream.connection.as_mut().unwrap();
            connection.receive().await.unwrap();
            connection.last_received += Duration::from_secs(duration_s);

            // The time after the last data does not count, because the caller may have paused.
            tokio::time::pause();
            tokio::time::advance(Duration::from_secs(120)).await;
            let outcome = stream.handle_disconnect(Error::Unreachable("it has ended".to_owned()));
            tokio::time::resume();
            assert_eq!(outcome.is_err_and(|error| is_slow_snapshot(&error)), is_error, "{sent:?}");
        }
    }

    #[tokio::test]
    async fn reconnects_are_jittered() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                let _ = socket.read(&mut [0; 1_024]).await;
                let _ = socket.write_all(b"HTTP/1.1 200 OK\r\n\r\n: hello\n").await;
            }
        });

        let mut waits = Vec::new();
        for _ in 0..50 {
            let mut stream = stream(addr.to_string());
            stream.connect().await.unwrap();
            let now = Instant::now();
            stream.handle_disconnect(Error::Unreachable("it has died".to_owned())).unwrap();
            waits.push(stream.not_before - now);
        }

        let spread = *waits.iter().max().unwrap() - *waits.iter().min().unwrap();
        assert!(spread > Duration::from_millis(RECONNECT_JITTER_MS_MAX / 2), "{waits:?}");
    }
}
