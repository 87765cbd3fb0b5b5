//! Server-sent events: encoding, keep-alive comments, and error responses that a browser's
//! `EventSource` can recover from.

use std::convert::Infallible;
use std::io::Write;
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use serde::Serialize;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use roost_cluster::node::ResetReason;
use roost_core::limits::{BODY_BYTES_MAX, STREAM_SIGN_MS_MAX};
use roost_core::types::Zxid;

use super::event_ids::IdStyle;
use crate::http::answer;
use crate::http::request::caching::is_browser;

/// Events are always UTF-8, but general HTTP clients decode text without a charset as ISO 8859-1.
pub(crate) const EVENT_STREAM: HeaderValue =
    HeaderValue::from_static("text/event-stream; charset=utf-8");
/// An empty SSE comment, sent as a keep-alive while there are no events. Clients ignore it.
const KEEP_ALIVE: &[u8] = b":\n\n";
/// How long a stream may be idle before it sends a keep-alive, unless the client chooses.
const KEEP_ALIVE_DEFAULT: Duration = Duration::from_millis(STREAM_SIGN_MS_MAX);
/// How long a client should wait before reconnecting, in ms.
const RETRY_MS: u64 = 500;

pub(crate) fn append_fmt(out: &mut Vec<u8>, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("a vector takes everything");
}

pub(crate) fn append_json<T: Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) {
    serde_json::to_writer(out, value).expect("answers can always be encoded");
}

pub(crate) fn write_event(out: &mut Vec<u8>, name: &str, data: &impl Serialize) {
    append_fmt(out, format_args!("event: {name}\ndata: "));
    append_json(out, data);
    out.extend_from_slice(b"\n\n");
}

/// Returns the `retry` field, which sets the client's reconnection delay. It becomes a part of the
/// first event, because some clients report a block with only this field as an empty event.
pub(crate) fn retry_field() -> Vec<u8> {
    format!("retry: {RETRY_MS}\n").into_bytes()
}

/// Writes a `progress` event, whose ID lets the client resume after `upto`.
pub(crate) fn write_progress(out: &mut Vec<u8>, upto: Zxid, ids: IdStyle) {
    ids.begin_event(out, upto);
    append_fmt(out, format_args!("event: progress\ndata: {{\"zxid\":{upto}}}\n\n"));
    ids.end_event(out, upto);
}

/// Writes a `reset` event: changes were skipped, and a snapshot follows. The event has no ID,
/// because the client must not resume from it if the connection breaks before the snapshot arrives.
pub(crate) fn write_reset(out: &mut Vec<u8>, zxid: Zxid, reason: ResetReason) {
    let reason = match reason {
        ResetReason::TooOld => "too_old",
        ResetReason::NotReached => "not_reached",
        ResetReason::Skipped => "skipped",
    };
    append_fmt(
        out,
        format_args!("event: reset\ndata: {{\"zxid\":{zxid},\"reason\":\"{reason}\"}}\n\n"),
    );
}

type Chunks = BoxStream<'static, Vec<u8>>;

pub(crate) trait EventSource: Send + 'static {
    /// Waits for the next events and appends them to `out`. Returns `false` if the stream is
    /// finished. Must be cancel safe.
    fn write(&mut self, out: &mut Vec<u8>) -> impl Future<Output = bool> + Send;
}

/// Builds a response that streams `preamble`, then the events of `source`. The source is polled
/// only after the client has read the previous chunk. When `stop` is cancelled, the stream ends at
/// the next event boundary.
pub(crate) fn stream_events(
    preamble: Vec<u8>,
    source: impl EventSource,
    stop: CancellationToken,
) -> Response {
    stream_events_with_notices(
        preamble,
        source,
        stream::pending().boxed(),
        KEEP_ALIVE_DEFAULT,
        stop,
    )
}

/// Like [`stream_events`], but inserts each of `notices` at the next event boundary. The response
/// also ends when `notices` does. A keep-alive is sent whenever it has been idle for `keep_alive`.
pub(crate) fn stream_events_with_notices(
    preamble: Vec<u8>,
    source: impl EventSource,
    notices: Chunks,
    keep_alive: Duration,
    stop: CancellationToken,
) -> Response {
    let chunks = stream::unfold(Some(source), async |source| {
        let mut source = source?;
        let mut out = Vec::new();
        let has_more = source.write(&mut out).await;
        Some((out, has_more.then_some(source)))
    });
    event_stream(preamble, chunks.boxed(), notices, keep_alive, stop)
}

/// Builds an SSE response from `preamble` and `chunks`, and inserts keep-alives while the stream is
/// idle. Chunks end at an event boundary, unless a large event is split across several of them.
fn event_stream(
    preamble: Vec<u8>,
    chunks: Chunks,
    notices: Chunks,
    keep_alive: Duration,
    stop: CancellationToken,
) -> Response {
    // `select_all` polls these only after it was woken. Otherwise every event would take the locks
    // of two signals that all streams share.
    let notices = stream::select_all([notices.take_until(Box::pin(stop.cancelled_owned()))]);

    // Postponing a timer is much cheaper than starting a new one.
    let idle_timer = Box::pin(sleep(keep_alive));

    // The first event may be far off, and some proxies hold back a response without a body.
    let (preamble, mut first_fields) = if preamble == retry_field() {
        (KEEP_ALIVE.to_vec(), Some(preamble))
    } else {
        (preamble, None)
    };

    let state = (preamble, chunks, notices, idle_timer, true);
    let chunks = stream::unfold(state, move |state| async move {
        let (mut out, mut chunks, mut notices, mut idle_timer, at_boundary) = state;
        idle_timer.as_mut().reset(Instant::now() + keep_alive);

        // Never stop, or send a notice or a keep-alive, in the middle of an event.
        while out.is_empty() {
            out = tokio::select! {
                biased;
                notice = notices.next(), if at_boundary => notice?,
                chunk = chunks.next() => chunk?,
                () = &mut idle_timer, if at_boundary => KEEP_ALIVE.to_vec(),
            };
        }

        let at_boundary = out.ends_with(b"\n\n");
        let state = (Vec::new(), chunks, notices, idle_timer, at_boundary);
        Some((out, state))
    });
    let chunks = chunks.map(move |mut out| {
        if let Some(fields) = first_fields.take_if(|_| out != KEEP_ALIVE) {
            out.splice(..0, fields);
        }
        Ok::<_, Infallible>(Bytes::from(out))
    });

    let mut response = answer::with_content_type(EVENT_STREAM, Body::from_stream(chunks));

    // Stop proxies from holding events back, either in a buffer or in order to compress them.
    let headers = response.headers_mut();
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store, no-transform"));
    response
}

/// Returns whether a request comes from a browser's `EventSource`, which accepts only
/// `text/event-stream` and also bypasses caches (WHATWG HTML, 9.2; Fetch, 4.5). Other SSE clients
/// do not do both.
pub(crate) fn is_event_source(method: &Method, headers: &HeaderMap) -> bool {
    *method == Method::GET
        && headers.get(header::ACCEPT).is_some_and(|accept| accept == "text/event-stream")
        && bypasses_caches(headers)
}

/// Returns whether a request has `Cache-Control: no-cache`. The header's presence alone says
/// nothing about the client, because Squid adds it with `max-age`.
pub(super) fn bypasses_caches(headers: &HeaderMap) -> bool {
    let text = headers.get(header::CACHE_CONTROL).and_then(|value| value.to_str().ok());
    text.is_some_and(|text| text.to_ascii_lowercase().contains("no-cache"))
}

/// Like [`is_event_source`], but excludes the libraries that only imitate a browser. Many of them
/// pass every event to the application, whereas `EventSource` drops those without a listener. Its
/// cache mode also adds the obsolete `Pragma` header (Fetch, 4.5). So does `fetch` in Node.js, but
/// only browsers call themselves Mozilla.
pub(super) fn is_standard_event_source(method: &Method, headers: &HeaderMap) -> bool {
    is_browser(headers) && headers.contains_key(header::PRAGMA) && is_event_source(method, headers)
}

/// Turns a transient error response into an event stream that ends immediately. An `EventSource`
/// gives up permanently on any status other than 200, but it reconnects when a stream ends. Other
/// responses are returned unchanged.
pub(crate) async fn retry_as_event(response: Response) -> Response {
    let status = response.status();
    if status != StatusCode::TOO_MANY_REQUESTS && !status.is_server_error() {
        return response;
    }

    let retry_after_s =
        response.headers().get(header::RETRY_AFTER).and_then(|value| value.to_str().ok());
    let retry_after_s: u64 = retry_after_s.and_then(|text| text.parse().ok()).unwrap_or(1);
    // An error body is a single line of JSON, so it fits in one `data` field.
    let error_json = to_bytes(response.into_body(), BODY_BYTES_MAX).await.unwrap_or_default();

    let mut text = Vec::new();
    append_fmt(&mut text, format_args!("retry: {}\nevent: problem\ndata: ", retry_after_s * 1_000));
    text.extend_from_slice(&error_json);
    text.extend_from_slice(b"\n\n");
    let notices = stream::pending().boxed();
    event_stream(
        text,
        stream::empty().boxed(),
        notices,
        KEEP_ALIVE_DEFAULT,
        CancellationToken::new(),
    )
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;

    use roost_core::types::{Code, Error};

    use super::*;
    use crate::http::error::ServiceError;

    #[tokio::test(start_paused = true)]
    async fn idle_stream_sends_keep_alives_only_between_events() {
        let chunks = stream::unfold(0, |index| async move {
            let (wait_s, chunk) = [(25, "data: 1\n\n"), (0, "data: "), (25, "2\n\n")].get(index)?;
            tokio::time::sleep(Duration::from_secs(*wait_s)).await;
            Some((chunk.as_bytes().to_vec(), index + 1))
        });
        let notices = stream::pending().boxed();
        let response = event_stream(
            retry_field(),
            chunks.boxed(),
            notices,
            KEEP_ALIVE_DEFAULT,
            CancellationToken::new(),
        );
        let body = to_bytes(response.into_body(), 1_000).await.unwrap();
        assert_eq!(body, ":\n\n:\n\n:\n\nretry: 500\ndata: 1\n\ndata: 2\n\n".as_bytes());
    }

    #[tokio::test(start_paused = true)]
    async fn last_notice_waits_for_the_end_of_the_event_and_ends_the_stream() {
        async fn delayed((wait_s, chunk): (u64, &'static str)) -> Vec<u8> {
            tokio::time::sleep(Duration::from_secs(wait_s)).await;
            chunk.as_bytes().to_vec()
        }

        let chunks = stream::iter([(0, "data: "), (2, "1\n\n"), (0, "data: 2\n\n")]);
        let chunks = chunks.then(delayed).boxed();
        let notices = stream::iter([(1, "event: stale\n\n")]).then(delayed).boxed();

        let response =
            event_stream(Vec::new(), chunks, notices, KEEP_ALIVE_DEFAULT, CancellationToken::new());
        let body = to_bytes(response.into_body(), 1_000).await.unwrap();
        assert_eq!(body, "data: 1\n\nevent: stale\n\n".as_bytes());
    }

    #[tokio::test]
    async fn browsers_retry_only_transient_errors() {
        let busy = Error::Busy { what: "the node", retry_after_ms: 2_500 };
        let response = retry_as_event(ServiceError::from(busy).into_response()).await;
        assert_eq!(
            (response.status(), &response.headers()["content-type"]),
            (StatusCode::OK, &EVENT_STREAM)
        );
        let body = to_bytes(response.into_body(), 1_000).await.unwrap();
        let body = std::str::from_utf8(&body).unwrap();
        assert!(
            body.starts_with("retry: 3000\nevent: problem\ndata: {\"code\":\"busy\""),
            "{body}"
        );

        let denied = retry_as_event(ServiceError::from_code(Code::NoAuth).into_response()).await;
        assert_eq!(denied.status(), StatusCode::FORBIDDEN);
    }

    #[test]
    fn only_browser_requests_count_as_event_source() {
        let headers = |pairs: &[(&str, &str)]| {
            let mut map = HeaderMap::new();
            for (name, value) in pairs {
                map.insert(header::HeaderName::try_from(*name).unwrap(), value.parse().unwrap());
            }
            map
        };

        let accept = ("accept", "text/event-stream");
        let browser = headers(&[accept, ("cache-control", "no-cache"), ("pragma", "no-cache")]);
        assert!(is_event_source(&Method::GET, &browser));
        assert!(!is_event_source(&Method::POST, &browser));

        // roost's own clients send only `Accept`.
        assert!(!is_event_source(&Method::GET, &headers(&[accept])));
        assert!(!is_event_source(&Method::GET, &headers(&[("cache-control", "no-cache")])));
    }
}
