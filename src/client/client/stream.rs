use std::collections::VecDeque;
use std::future::ready;
use std::time::Duration;

use hyper::body::Incoming;
use rand::Rng;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep_until};

use super::call::Call;
use super::error::Error;
use super::request::{Client, retry_delay};
use super::sse::{SseMessage, SseParser};
use super::transport::next_chunk;

/// The maximum random delay before reconnecting. It spreads out a node's clients, which all lose
/// their connections at the same moment.
const RECONNECT_JITTER_MS_MAX: u64 = 500;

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

/// A subscription that reconnects and resumes automatically. Drop it to unsubscribe.
#[derive(Debug)]
pub struct Stream<E> {
    client: Client,
    call: Call,
    decode: DecodeFn<E>,
    /// All events up to this zxid have been returned to the caller. `None` requests a new snapshot.
    since: Option<u64>,
    connection: Option<Connection>,

    /// Events that have been received but not yet returned to the caller.
    ready: VecDeque<Resumable<E>>,
    /// The earliest time for the next connection attempt.
    not_before: Instant,
}

#[derive(Debug)]
struct Connection {
    /// The index of the connected endpoint.
    endpoint_index: usize,
    body: Incoming,
    parser: SseParser,

    /// Whether any data has arrived on this connection.
    has_received_data: bool,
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
        let call = call.header("Accept", Some("text/event-stream"));
        let connection = None;
        let ready = VecDeque::new();
        let not_before = Instant::now();
        Stream { client, call, decode: interpret, since, connection, ready, not_before }
    }

    /// Returns the zxid up to which all events have been returned. Pass it as `since` to resume in
    /// a later subscription. Returns `None` until the initial snapshot is complete.
    pub fn since(&self) -> Option<u64> {
        self.since
    }

    /// Waits for the next event, with no timeout. If the connection is lost, the stream reconnects
    /// to the next endpoint. This method is cancel safe.
    ///
    /// Fails if the cluster rejects the subscription. Fails with `unreachable` if no connection
    /// could be made within the client's timeout, or after one try at each endpoint if the client
    /// is [impatient](Client::impatient). After `unreachable`, the next call retries and no event
    /// is lost.
    pub async fn next(&mut self) -> Result<E, Error> {
        loop {
            if let Some((resume, event)) = self.ready.pop_front() {
                // Only move the resume point when the event is handed to the caller.
                match resume {
                    Resume::Unchanged => {}
                    Resume::After(zxid) => self.since = Some(zxid),
                    Resume::FromStart => self.since = None,
                }
                return Ok(event);
            }

            let Some(connection) = &mut self.connection else {
                self.connect().await?;
                continue;
            };

            let messages = connection.receive().await;
            let events = messages.and_then(|messages| {
                let events =
                    messages.iter().filter_map(|message| (self.decode)(message).transpose());
                events.collect::<Result<Vec<_>, Error>>()
            });
            match events {
                Ok(events) => self.ready.extend(events),
                Err(error) => self.handle_disconnect(error)?,
            }
        }
    }

    async fn connect(&mut self) -> Result<(), Error> {
        sleep_until(self.not_before).await;
        let call = self.call.clone().header("Last-Event-ID", self.since);
        let deadline = Instant::now() + self.client.timeout();

        loop {
            let result = self.client.execute(&call, |response| ready(Ok(response))).await;
            let error = match result {
                Ok(response) => {
                    let at = self.client.endpoint_index();
                    let body = response.into_body();
                    let parser = SseParser::default();
                    self.connection = Some(Connection {
                        endpoint_index: at,
                        body,
                        parser,
                        has_received_data: false,
                    });
                    return Ok(());
                }
                // A single call gives up early when connections are refused, but a stream keeps
                // trying for the whole timeout.
                Err(Error::Unreachable(_))
                    if !self.client.is_impatient() && Instant::now() < deadline =>
                {
                    continue;
                }
                Err(Error::Timeout(reason)) => Error::Unreachable(reason),
                Err(error) => error,
            };
            self.back_off(&error);
            return Err(error);
        }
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
        self.client.fail_over(connection.endpoint_index);

        let is_impatient = self.client.is_impatient();
        if !is_impatient {
            let pause_ms = rand::rng().random_range(0..=RECONNECT_JITTER_MS_MAX);
            self.not_before = Instant::now() + Duration::from_millis(pause_ms);
        }

        // An impatient client does not back off, so it would spin on an endpoint that closes every
        // connection immediately. Return the error instead.
        let would_spin = is_impatient && !connection.has_received_data;
        if would_spin || matches!(error, Error::BadAnswer(_)) { Err(error) } else { Ok(()) }
    }
}

impl Connection {
    /// Reads the next chunk and returns the messages that it completes. Cancel safe.
    async fn receive(&mut self) -> Result<Vec<SseMessage>, Error> {
        let stream_ended =
            |reason: String| Error::Unreachable(format!("the watch stream ended: {reason}"));
        let chunk = next_chunk(&mut self.body).await.map_err(stream_ended)?;
        let chunk = chunk.ok_or_else(|| stream_ended("closed by the node".to_owned()))?;
        self.has_received_data = true;

        let messages = self.parser.push(&chunk);
        messages
            .map_err(|_| Error::BadAnswer("a message in the watch stream is too large".to_owned()))
    }
}

pub(super) fn parse<T: DeserializeOwned>(message: &SseMessage) -> Result<T, Error> {
    serde_json::from_slice(message.data.as_bytes()).map_err(|err| {
        Error::BadAnswer(format!("cannot parse a {} in the watch stream: {err}", message.event))
    })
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
