//! Accounts for the response bytes that clients have not read yet. Their memory is limited both per
//! client network and in total, and each client has a time limit for reading them.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::response::Response;
use bytes::Bytes;
use futures::FutureExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use xxhash_rust::xxh3::xxh3_64;

use roost_cluster::fair_limit::{ClientNetwork, FairLimit, Permit};
use roost_cluster::node::{MemoryCharge, ReadMemory};
use roost_core::limits::HTTP_UNREAD_MS_MAX;

use super::grpc::{self, Status};

/// The maximum size of the chunks that are passed to the connection. More follow as the client
/// reads.
const CHUNK_BYTES_MAX: usize = 16 << 10;
/// Parts of a response that are shorter than this are not charged, because any request takes that
/// much memory anyway.
pub(super) const COUNTED_BYTES_MIN: usize = 4 << 10;

/// An extension of a response whose whole body is in memory, although it does not state its size.
#[derive(Clone, Copy)]
pub(super) struct BufferedBody;

/// Tracks the responses that a port's clients have not read yet.
pub(super) struct UnreadResponses {
    /// The memory budget in bytes, shared by all ports.
    memory: FairLimit,
    /// Also counts the buffers, so that caches make room for them.
    read_memory: ReadMemory,
    /// The buffers being sent, keyed by the hash of their content.
    in_flight: Mutex<HashMap<u64, Weak<SharedBuffer>>>,
}

/// A buffer that is being sent to one or more clients. Identical responses share it.
struct SharedBuffer {
    bytes: Bytes,
    hash: u64,
    responses: Arc<UnreadResponses>,
    _memory: Permit,
    _charge: MemoryCharge,
}

impl Drop for SharedBuffer {
    fn drop(&mut self) {
        let mut in_flight = self.responses.in_flight.lock();
        // An identical response may have replaced this entry. Remove the entry only if it is
        // unused.
        if in_flight.get(&self.hash).is_some_and(|entry| entry.strong_count() == 0) {
            in_flight.remove(&self.hash);
        }
    }
}

impl UnreadResponses {
    /// Creates a tracker whose buffers only count against `memory`.
    #[cfg(test)]
    pub(super) fn new(memory: FairLimit) -> Arc<UnreadResponses> {
        UnreadResponses::with_read_memory(memory, ReadMemory::default())
    }

    pub(super) fn with_read_memory(
        memory: FairLimit,
        read_memory: ReadMemory,
    ) -> Arc<UnreadResponses> {
        Arc::new(UnreadResponses { memory, read_memory, in_flight: Mutex::default() })
    }

    /// Charges `bytes` to the clients in `network`, or returns `None` if there is no capacity. If
    /// identical bytes are already being sent, shares those instead, at no cost.
    fn reserve(
        self: &Arc<Self>,
        network: ClientNetwork,
        bytes: Bytes,
    ) -> Option<Arc<SharedBuffer>> {
        let hash = xxh3_64(&bytes);
        let existing = self.in_flight.lock().get(&hash).and_then(Weak::upgrade);
        let is_same = |buffer: &Arc<SharedBuffer>| {
            bytes.len() == buffer.bytes.len()
                && (bytes.as_ptr() == buffer.bytes.as_ptr() || bytes == buffer.bytes)
        };
        if let Some(buffer) = existing.filter(is_same) {
            return Some(buffer);
        }

        // A response that is larger than a network's whole share must still be sent, so charge it
        // as exactly that share.
        let memory = self.memory.take(network, bytes.len().min(self.memory.share_max()))?;

        // Bytes that have another owner are in a cache, which has already counted them.
        let charge = self.read_memory.charge(if bytes.is_unique() { bytes.len() } else { 0 });
        let responses = self.clone();
        let buffer =
            Arc::new(SharedBuffer { bytes, hash, responses, _memory: memory, _charge: charge });
        self.in_flight.lock().insert(hash, Arc::downgrade(&buffer));
        Some(buffer)
    }
}

/// Tracks how the client of one connection reads its responses.
pub(super) struct ReadTracker {
    responses: Arc<UnreadResponses>,
    network: ClientNetwork,
    /// The chunks that were passed to the connection, but not yet read. Tracked only for HTTP/2,
    /// where the socket also carries other frames. With HTTP/1, the socket itself shows whether the
    /// client is reading.
    unread: Option<Mutex<UnreadChunks>>,
}

struct UnreadChunks {
    count: usize,
    /// When the client last read a chunk of any response, or when `count` rose above zero.
    since: Instant,
}

/// The memory budget has no capacity for a request or response.
pub(super) struct NoCapacity;

impl ReadTracker {
    pub(super) fn new(
        responses: &Arc<UnreadResponses>,
        network: ClientNetwork,
        is_http2: bool,
    ) -> Arc<ReadTracker> {
        let unread = is_http2.then(|| Mutex::new(UnreadChunks { count: 0, since: Instant::now() }));
        Arc::new(ReadTracker { responses: responses.clone(), network, unread })
    }

    /// Acquires a permit for one request from `requests`. Heartbeats count, but may exceed their
    /// address's share, because the client's other requests could have used that up.
    pub(super) fn acquire_request_permit(
        &self,
        requests: &FairLimit,
        is_heartbeat: bool,
    ) -> Result<Option<Permit>, NoCapacity> {
        let permit = if is_heartbeat {
            requests.take_beyond_share(self.network)
        } else {
            requests.take(self.network, 1)
        };
        permit.map(Some).ok_or(NoCapacity)
    }

    /// Wraps `response` so that it is charged until the client has read it, or the connection is
    /// closed. `permit` is held for just as long.
    pub(super) fn track(
        self: &Arc<Self>,
        response: Response,
        permit: Option<Permit>,
    ) -> Result<Response, NoCapacity> {
        let hint = response.body().size_hint();
        let is_small = hint.upper().is_some_and(|bytes| bytes < COUNTED_BYTES_MIN as u64);

        // A small response is not charged. With HTTP/2 it is wrapped anyway, because only its
        // chunks show whether the client is reading.
        if response.body().is_end_stream() || is_small && self.unread.is_none() {
            return Ok(response);
        }

        let (head, mut rest) = response.into_parts();
        let mut parts = VecDeque::new();
        if hint.exact().is_some() || head.extensions.get::<BufferedBody>().is_some() {
            // The whole body is already in memory. Charge it now, while it can still be rejected.
            // The connection does not even poll a body while its client has stopped reading.
            while let Some(Some(Ok(frame))) = rest.frame().now_or_never() {
                match frame.into_data() {
                    Ok(bytes) => parts.extend(self.charge_part(bytes)?),
                    Err(trailers) => {
                        let trailers = futures::stream::iter([Ok::<_, axum::Error>(trailers)]);
                        rest = Body::new(StreamBody::new(trailers));
                        break;
                    }
                }
            }
        }

        let reader = self.clone();
        let is_call = grpc::has_grpc_content_type(&head.headers);
        let body = CountedBody {
            reader,
            parts,
            rest,
            is_grpc: is_call,
            is_aborted: false,
            _permit: permit,
        };
        Ok(Response::from_parts(head, Body::new(body)))
    }

    /// Charges one part of a response. Returns `None` if the part is empty.
    fn charge_part(&self, bytes: Bytes) -> Result<Option<ResponsePart>, NoCapacity> {
        if bytes.is_empty() {
            return Ok(None);
        }
        if bytes.len() < COUNTED_BYTES_MIN {
            return Ok(Some(ResponsePart { bytes, charge: None }));
        }

        let sent = self.responses.reserve(self.network, bytes).ok_or(NoCapacity)?;
        Ok(Some(ResponsePart { bytes: sent.bytes.clone(), charge: Some(sent) }))
    }

    /// Completes when the client has had unread chunks, and has read none of them, for
    /// [`HTTP_UNREAD_MS_MAX`]. Never completes for HTTP/1.
    pub(super) async fn wait_stalled(&self) {
        let Some(unread) = &self.unread else { return std::future::pending().await };
        let unread_since = || {
            let unread = unread.lock();
            (unread.count > 0).then_some(unread.since)
        };
        wait_until_held(Duration::from_millis(HTTP_UNREAD_MS_MAX), unread_since).await;
    }

    /// Updates the number of unread chunks. The timer restarts for the first chunk, and whenever
    /// the client reads one.
    fn update_count(&self, change: impl FnOnce(usize) -> usize) {
        let Some(unread) = &self.unread else { return };
        let mut unread = unread.lock();
        let before = unread.count;
        unread.count = change(before);
        if before == 0 || unread.count < before {
            unread.since = Instant::now();
        }
    }
}

/// Completes once a condition has held for `duration`. `since` returns when the condition started
/// to hold, or `None` if it does not hold now.
pub(super) async fn wait_until_held(duration: Duration, since: impl Fn() -> Option<Instant>) {
    loop {
        let now = Instant::now();
        // If the condition does not hold yet, it cannot have held for long enough before
        // `now + duration`.
        let deadline = since().unwrap_or(now) + duration;
        if deadline <= now {
            return;
        }
        sleep_until(deadline).await;
    }
}

/// A part of a response, with its memory charge if it is large enough to have one.
struct ResponsePart {
    bytes: Bytes,
    charge: Option<Arc<SharedBuffer>>,
}

/// A response body whose unread bytes are charged to the client.
struct CountedBody {
    reader: Arc<ReadTracker>,
    /// Parts that have been produced, but not yet passed to the connection.
    parts: VecDeque<ResponsePart>,
    /// The source of the remaining parts.
    rest: Body,
    is_grpc: bool,
    is_aborted: bool,
    _permit: Option<Permit>,
}

/// A chunk that was passed to the connection. Dropping it means that the client has read it.
struct UnreadChunk {
    bytes: Bytes,
    _charge: Option<Arc<SharedBuffer>>,
    reader: Arc<ReadTracker>,
}

impl AsRef<[u8]> for UnreadChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for UnreadChunk {
    fn drop(&mut self) {
        self.reader.update_count(|count| count - 1);
    }
}

impl CountedBody {
    fn next_chunk(&mut self) -> Option<Bytes> {
        let ResponsePart { bytes, charge } = self.parts.front_mut()?;
        let chunk = bytes.split_to(bytes.len().min(CHUNK_BYTES_MAX));
        let reader = self.reader.clone();
        let charge = charge.clone();
        if bytes.is_empty() {
            self.parts.pop_front();
        }

        if charge.is_none() && reader.unread.is_none() {
            return Some(chunk);
        }
        reader.update_count(|count| count + 1);
        Some(Bytes::from_owner(UnreadChunk { bytes: chunk, _charge: charge, reader }))
    }

    /// Aborts a streaming response whose next part does not fit in the memory budget.
    fn abort(&mut self) -> Result<Frame<Bytes>, axum::Error> {
        self.is_aborted = true;
        self.rest = Body::empty();
        if self.is_grpc {
            Ok(Frame::trailers(Status::out_of_memory().to_headers()))
        } else {
            Err(axum::Error::new("not enough memory to buffer the rest of the response"))
        }
    }
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        loop {
            if let Some(chunk) = self.next_chunk() {
                return Poll::Ready(Some(Ok(Frame::data(chunk))));
            }
            if self.is_aborted {
                return Poll::Ready(None);
            }

            let frame = match ready!(Pin::new(&mut self.rest).poll_frame(context)) {
                Some(Ok(frame)) => frame,
                end => return Poll::Ready(end),
            };
            match frame.into_data().map(|bytes| self.reader.charge_part(bytes)) {
                Ok(Ok(part)) => self.parts.extend(part),
                Ok(Err(NoCapacity)) => return Poll::Ready(Some(self.abort())),
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.parts.is_empty() && (self.is_aborted || self.rest.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let buffered: u64 = self.parts.iter().map(|part| part.bytes.len() as u64).sum();
        let rest = self.rest.size_hint();

        let mut hint = SizeHint::new();
        hint.set_lower(buffered + rest.lower());
        if let Some(upper) = rest.upper() {
            hint.set_upper(buffered + upper);
        }
        hint
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_unary_grpc_response_is_charged_before_its_body_is_polled() {
        let memory = FairLimit::new(100_000);
        let network = ClientNetwork::parse_lossy("10.0.0.1");
        let reader = ReadTracker::new(&UnreadResponses::new(memory.clone()), network, true);
        let respond =
            |byte| reader.track(grpc::unary(Ok(Bytes::from(vec![byte; 50_000]).into())), None);

        let Ok(first) = respond(1) else { panic!("the first response fits") };
        assert!(memory.taken() >= 50_000 && respond(2).is_err());

        let body = first.into_body().collect().await.unwrap();
        assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
        assert_eq!(body.to_bytes().len(), 50_005);
    }

    fn response_of(byte: u8, length: usize) -> Response {
        Response::new(Body::from(vec![byte; length]))
    }

    #[tokio::test]
    async fn identical_responses_are_charged_only_once() {
        let memory = FairLimit::new(100_000);
        let responses = UnreadResponses::new(memory.clone());
        let [first, second] = ["10.0.0.1", "10.0.0.2"].map(|address| {
            ReadTracker::new(&responses, ClientNetwork::parse_lossy(address), false)
        });

        let mut sent = Vec::new();
        for reader in [&first, &first, &second] {
            sent.push(reader.track(response_of(1, 70_000), None).ok().unwrap());
        }
        assert_eq!(memory.taken(), 70_000);

        assert!(
            first.track(response_of(2, 10_000), None).is_err(),
            "its address has used up its quota"
        );
        assert!(
            first.track(response_of(2, 1_000), None).is_ok(),
            "a small response needs no quota"
        );
        sent.push(second.track(response_of(2, 10_000), None).ok().unwrap());
        assert_eq!(memory.taken(), 80_000);

        for response in sent {
            let length = response.body().size_hint().exact().unwrap();
            let body = response.into_body().collect().await.unwrap().to_bytes();
            assert_eq!(body.len() as u64, length);
        }
        assert_eq!(memory.taken(), 0);
        assert!(responses.in_flight.lock().is_empty());

        // This one exceeds the client's whole share, so it is sent on its own.
        let long = first.track(response_of(3, 1_000_000), None).ok().unwrap();
        assert!(first.track(response_of(2, 10_000), None).is_err());
        drop(long);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_is_kept_and_a_stalled_one_is_detected() {
        let responses = UnreadResponses::new(FairLimit::new(1 << 20));
        let reader = ReadTracker::new(&responses, ClientNetwork::parse_lossy("10.0.0.1"), true);
        let long = reader.track(response_of(1, 10 * CHUNK_BYTES_MAX), None).ok().unwrap();
        let mut body = long.into_body();

        // A second response, which stays unread behind the long one.
        let other = reader.track(response_of(2, 100), None).ok().unwrap();
        let _other = other.into_body().frame().await.unwrap().unwrap();

        let mut unread = VecDeque::from([body.frame().await.unwrap().unwrap()]);
        while let Some(chunk) = body.frame().await {
            unread.push_back(chunk.unwrap());
            let slow = Duration::from_millis(HTTP_UNREAD_MS_MAX * 2 / 3);
            assert!(timeout(slow, reader.wait_stalled()).await.is_err());
            unread.pop_front();
        }

        assert_eq!(unread.len(), 1);
        reader.wait_stalled().await;
    }

    #[tokio::test]
    async fn a_stream_ends_when_there_is_no_memory_for_its_next_part() {
        let responses = UnreadResponses::new(FairLimit::new(100_000));
        let reader = ReadTracker::new(&responses, ClientNetwork::parse_lossy("10.0.0.1"), true);
        let chunks = [1_u8, 2].map(|byte| Ok::<_, std::io::Error>(vec![byte; 50_000]));
        let body = Body::from_stream(futures::stream::iter(chunks));
        let mut body = reader.track(Response::new(body), None).ok().unwrap().into_body();

        let mut unread = Vec::new();
        let err = loop {
            match body.frame().await.unwrap() {
                Ok(chunk) => unread.push(chunk),
                Err(error) => break error,
            }
        };

        assert!(err.to_string().contains("not enough memory"), "{err}");
        let length: usize = unread.iter().map(|chunk| chunk.data_ref().unwrap().len()).sum();
        assert_eq!(length, 50_000);
        assert!(body.frame().await.is_none());
    }

    #[tokio::test]
    async fn a_grpc_call_without_memory_ends_with_unavailable() {
        let responses = UnreadResponses::new(FairLimit::new(100_000));
        let reader = ReadTracker::new(&responses, ClientNetwork::parse_lossy("10.0.0.1"), true);
        let messages = [1_u8, 2].map(|byte| Ok::<_, Status>(Bytes::from(vec![byte; 50_000])));
        let call = grpc::stream(futures::stream::iter(messages));
        let mut body = reader.track(call, None).ok().unwrap().into_body();

        let mut unread = Vec::new();
        let trailers = loop {
            match body.frame().await.unwrap().unwrap().into_data() {
                Ok(chunk) => unread.push(chunk),
                Err(frame) => break frame.into_trailers().unwrap(),
            }
        };
        assert_eq!(
            trailers["grpc-status"], "14",
            "with any other status, the client would give up"
        );
    }
}
