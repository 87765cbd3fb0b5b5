//! Deprecated methods of the types in [`crate::overload`].

use crate::overload::{Acceptor, Gate, LastMinute, PendingClient, Turn};

impl Acceptor {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `add_pending`")]
    pub fn expect(&self) -> Option<PendingClient> {
        self.add_pending()
    }
}

impl LastMinute {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record`")]
    pub fn note(&mut self, now_ms: u64, lasted_ms: u64) {
        self.record(now_ms, lasted_ms)
    }
}

impl Gate {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `turn_with_timeout`")]
    pub async fn turn_in_time(&self) -> Result<Turn, u64> {
        self.turn_with_timeout().await
    }
}
