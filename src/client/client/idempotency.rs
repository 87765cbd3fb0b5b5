//! Keeps a write from being applied twice after the cluster has evicted its result.
//!
//! Every attempt carries `Roost-Sent-After`, a zxid up to which the write had not been applied. A
//! node that has evicted later results responds with `key_forgotten`, and says how far back it
//! still remembers. If that covers all attempts that may have been applied, none of them was, and
//! the call continues from the node's zxid. That is routine for a new client of a busy cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use super::attempt::ResponseHead;
use super::clock::Stopwatch;
use super::error::Error;

/// What one call knows about its attempts.
#[derive(Default)]
pub(super) struct AttemptLog {
    /// The value of `Roost-Sent-After` for the next attempt.
    pub(super) sent_after: Option<u64>,
    /// When each attempt was sent that is still open, or has an unknown outcome.
    maybe_applied: BTreeMap<u64, Stopwatch>,
    count: u64,
    /// Whether another attempt could apply the write a second time.
    pub(super) is_forgotten: bool,
}

impl AttemptLog {
    pub(super) fn new(sent_after: Option<u64>) -> AttemptLog {
        AttemptLog { sent_after, ..AttemptLog::default() }
    }

    /// Records an attempt that is about to be sent, and returns its number.
    pub(super) fn start(&mut self) -> u64 {
        self.count += 1;
        self.maybe_applied.insert(self.count, Stopwatch::start());
        self.count
    }

    pub(super) fn is_latest(&self, attempt: u64) -> bool {
        attempt == self.count
    }

    pub(super) fn record_failure(&mut self, attempt: u64, error: &Error) {
        if !error.is_outcome_unknown() {
            self.maybe_applied.remove(&attempt);
        }
    }

    /// Records a `key_forgotten` response. Fails if the write must not be sent again.
    pub(super) fn record_forgotten(&mut self, head: ResponseHead) -> Result<(), Error> {
        let remembered = Duration::from_millis(head.remembered_ms.unwrap_or(0));
        self.is_forgotten |= self.maybe_applied.values().any(|sent| sent.elapsed() >= remembered);
        if self.is_forgotten {
            return Err(Error::Timeout(
                "the write may have been applied: its response did not arrive, and the cluster no \
                 longer remembers the result"
                    .to_owned(),
            ));
        }

        // Behind a gateway that removes the response's headers, the write has to go without one.
        self.sent_after = head.zxid;
        Ok(())
    }
}
