//! Deprecated methods of the types in [`crate::log_throttle`].

use crate::log_throttle::LogThrottle;

impl LogThrottle {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record`")]
    pub fn note(&self, now_ms: u64) -> Option<u64> {
        self.record(now_ms)
    }
}
