//! Timeouts that only count the time in which a connection gets nothing done.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::message::PeerError;

/// When a connection last sent a part of a large request, or received a response. Pings do not
/// count, because a node that hangs still exchanges them. Clones share the time.
#[derive(Clone)]
pub(super) struct TransferProgress(Arc<Mutex<Instant>>);

impl Default for TransferProgress {
    fn default() -> TransferProgress {
        TransferProgress(Arc::new(Mutex::new(Instant::now())))
    }
}

impl TransferProgress {
    pub(super) fn record(&self) {
        *self.0.lock() = Instant::now();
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

            let latest = *self.0.lock();
            if latest <= since {
                return Err(PeerError::Timeout);
            }
            since = latest;
        }
    }
}
