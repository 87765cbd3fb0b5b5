//! Deprecated methods of the types in [`crate::jute`].

use crate::jute::{ConnectRequest, ConnectResponse};

impl ConnectResponse {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `resume_request`")]
    pub fn again(&self, last_zxid_seen: i64) -> ConnectRequest {
        self.resume_request(last_zxid_seen)
    }
}
