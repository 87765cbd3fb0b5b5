//! Tests the undocumented behavior of h2 that `greeting` and `pacing` depend on. If one of these
//! tests fails after an upgrade of h2 or hyper, adapt that module.

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::response::Response;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::{Duration, timeout};

use roost_core::limits::{HTTP2_FRAMES_PER_BATCH_MAX, HTTP2_UNREAD_BYTES_MAX};

use super::greeting::GreetingSocket;
use super::http2::PREFACE;
use super::pacing::SMALL_FRAME_BYTES;
use super::tests::{DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, SETTINGS, frame};

const ACK: u8 = 1;
/// The headers of `POST /`, in HPACK.
const POST: &[u8] = &[0x83, 0x86, 0x84];
/// The most that padding adds to a frame, including the byte for its length.
const PADDING_BYTES_MAX: usize = 256;

/// A socket that reports each write separately.
struct WriteRecorder(mpsc::Sender<Vec<u8>>);

impl AsyncWrite for WriteRecorder {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.try_send(bytes.to_vec()).unwrap();
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Lets a server read the preface and `frames` without any pacing, while its handlers read nothing.
/// Returns the type and the flags of the frames in each of the server's writes.
async fn server_writes(frames: &[u8]) -> Vec<Vec<(u8, u8)>> {
    let input = [PREFACE, frames].concat();
    let (_open, silence) = tokio::io::duplex(1);
    let (sender, mut receiver) = mpsc::channel(64);
    let socket = tokio::io::join(input.as_slice().chain(silence), WriteRecorder(sender));

    let service = service_fn(|request| async move {
        let _unread = request;
        pending::<Result<Response<Body>, Infallible>>().await
    });
    let mut http = http2::Builder::new(TokioExecutor::new());
    http.max_concurrent_streams(None)
        .initial_stream_window_size(HTTP2_UNREAD_BYTES_MAX)
        .initial_connection_window_size(HTTP2_UNREAD_BYTES_MAX);
    let connection = http.serve_connection(TokioIo::new(GreetingSocket::new(socket)), service);

    // The clock is paused, so the timeout ends exactly when the server has nothing left to do.
    let _ = timeout(Duration::from_secs(1), connection).await;
    std::iter::from_fn(|| receiver.try_recv().ok()).map(|write| frame_headers(&write)).collect()
}

fn frame_headers(mut bytes: &[u8]) -> Vec<(u8, u8)> {
    let mut headers = Vec::new();
    while let [high, middle, low, kind, flags, _, _, _, _, ref rest @ ..] = *bytes {
        headers.push((kind, flags));
        bytes = &rest[u32::from_be_bytes([0, high, middle, low]) as usize..];
    }
    headers
}

/// Returns whether h2 closes a connection on which `frames` follow the start of a request.
async fn closes_after(frames: &[u8]) -> bool {
    let start = [frame(SETTINGS, 0, 0, &[]), frame(HEADERS, END_HEADERS, 1, POST)].concat();
    let writes = server_writes(&[&start, frames].concat()).await;
    writes.concat().iter().any(|(kind, _)| *kind == GOAWAY)
}

fn tiny_frames(count: usize) -> Vec<u8> {
    frame(DATA, 0, 1, b"x").repeat(count)
}

#[tokio::test(start_paused = true)]
async fn the_settings_and_their_acknowledgement_leave_in_one_write() {
    let writes = server_writes(&frame(SETTINGS, 0, 0, &[])).await;
    assert!(writes[0].starts_with(&[(SETTINGS, 0), (SETTINGS, ACK)]), "{writes:?}");
}

#[tokio::test(start_paused = true)]
async fn the_settings_are_sent_to_a_client_that_waits_for_them() {
    let writes = server_writes(&[]).await;
    assert_eq!(writes.concat().first(), Some(&(SETTINGS, 0)));
}

#[tokio::test(start_paused = true)]
async fn two_batches_of_small_frames_fit_into_the_budget_but_a_burst_does_not() {
    assert!(!closes_after(&tiny_frames(2 * HTTP2_FRAMES_PER_BATCH_MAX)).await);
    assert!(closes_after(&tiny_frames(1_000)).await, "small frames no longer need pacing");
}

#[tokio::test(start_paused = true)]
async fn frames_that_are_not_paced_do_not_use_the_budget() {
    let two_batches = tiny_frames(2 * HTTP2_FRAMES_PER_BATCH_MAX);

    // With the most padding, this is the least data that a frame can have without being paced.
    let data = vec![0; SMALL_FRAME_BYTES - PADDING_BYTES_MAX];
    let count = (usize::from(u16::MAX) - two_batches.len()) / data.len();
    let large = frame(DATA, 0, 1, &data).repeat(count);
    assert!(!closes_after(&[&*large, &two_batches].concat()).await);

    let request = |stream| {
        [frame(HEADERS, END_HEADERS, stream, POST), frame(DATA, END_STREAM, stream, b"x")].concat()
    };
    let last: Vec<u8> = (3..1_000).step_by(2).flat_map(request).collect();
    assert!(!closes_after(&[last, two_batches].concat()).await);
}
