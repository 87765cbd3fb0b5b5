//! Timeouts that only count the time in which a connection gets nothing done.
//!
//! Only the receiver knows whether a large request is still arriving, because the kernel and any
//! relays buffer megabytes. It therefore sends a report every second while it reads one. A report
//! is a response to the call 0, which does not exist, so older versions ignore it.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::AsyncRead;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::frame::FrameReader;
use super::message::{Message, PeerError};
use super::outbox::Outbox;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// After this long without a report, no large request is arriving any more. Between two requests,
/// a report can take twice its interval.
const REPORT_TIMEOUT: Duration = REPORT_INTERVAL.saturating_mul(3);
/// The call that a report responds to.
const REPORT_ID: u64 = 0;
/// A request of this many bytes can be part of a backlog that fills its link.
const BACKLOG_CALL_BYTES_MIN: usize = 64 << 10;

/// Reads the next frame. While it keeps arriving, reports that through `outbox` and `on_progress`.
pub(super) async fn read_with_reports<R: AsyncRead + Unpin>(
    reader: &mut FrameReader<R>,
    outbox: &Outbox,
    on_progress: impl Fn(),
) -> io::Result<Bytes> {
    let mut next_report = None;
    loop {
        if let Some(body) = reader.next_buffered()? {
            return Ok(body);
        }

        if reader.has_partial_frame() {
            let now = Instant::now();
            if now >= *next_report.get_or_insert(now + REPORT_INTERVAL) {
                next_report = Some(now + REPORT_INTERVAL);
                on_progress();
                outbox.push(Message::Response { id: REPORT_ID, payload: Bytes::new() }).await;
            }
        }
        reader.fill().await?;
    }
}

/// When a connection last received a response or a report. Pings do not count, because a node that
/// hangs still exchanges them. Clones share the times.
#[derive(Clone)]
pub(super) struct TransferProgress(Arc<Mutex<ReceivedAt>>);

struct ReceivedAt {
    anything: Instant,
    report: Option<Instant>,
}

impl Default for TransferProgress {
    fn default() -> TransferProgress {
        TransferProgress(Arc::new(Mutex::new(ReceivedAt {
            anything: Instant::now(),
            report: None,
        })))
    }
}

impl TransferProgress {
    /// Records a response to the call `id`.
    pub(super) fn record(&self, id: u64) {
        let mut received_at = self.0.lock();
        received_at.anything = Instant::now();
        if id == REPORT_ID {
            received_at.report = Some(received_at.anything);
        }
    }

    /// Records the response to a request of `bytes`, which was queued at `queued_at`.
    ///
    /// The receiver sends no reports for a backlog whose requests each arrive in less than their
    /// interval. The late response to such a request therefore counts as one.
    pub(super) fn record_completion(&self, bytes: usize, queued_at: Instant) {
        if bytes >= BACKLOG_CALL_BYTES_MIN && queued_at.elapsed() >= REPORT_INTERVAL {
            self.record(REPORT_ID);
        }
    }

    /// Waits for as long as the receiver keeps reporting that a large request is arriving.
    pub(super) async fn wait_for_large_calls(&self) {
        loop {
            let deadline = self.0.lock().report.map(|at| at + REPORT_TIMEOUT);
            let Some(deadline) = deadline.filter(|it| *it > Instant::now()) else { return };
            sleep_until(deadline).await;
        }
    }

    /// Waits for `work`, and fails with `Timeout` once there has been no progress for `timeout`.
    pub(super) async fn unless_stalled<T>(
        &self,
        timeout: Duration,
        work: impl Future<Output = Result<T, PeerError>>,
    ) -> Result<T, PeerError> {
        let mut work = pin!(work);
        let mut since = Instant::now();
        loop {
            if let Ok(result) = timeout_at(since + timeout, &mut work).await {
                return result;
            }

            let latest = self.0.lock().anything;
            if latest <= since {
                return Err(PeerError::Timeout);
            }
            since = latest;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_backlog_of_large_requests_delays_a_change_of_the_route() {
        for (bytes, took, expected) in [
            (256 << 10, REPORT_INTERVAL, REPORT_TIMEOUT),
            (256 << 10, REPORT_INTERVAL / 2, Duration::ZERO),
            (1 << 10, REPORT_INTERVAL, Duration::ZERO),
        ] {
            let progress = TransferProgress::default();
            let queued_at = Instant::now();
            tokio::time::advance(took).await;
            progress.record_completion(bytes, queued_at);

            let started = Instant::now();
            progress.wait_for_large_calls().await;
            assert_eq!(started.elapsed().as_secs(), expected.as_secs(), "{bytes}, {took:?}");
        }
    }
}
