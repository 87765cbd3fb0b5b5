//! Deprecated methods of the types in [`crate::peer`].

use crate::peer::{Peer, PeerError, Secret};

impl Peer {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `probe_start`")]
    pub async fn answering(&self) -> Result<Option<u64>, PeerError> {
        self.probe_start().await
    }
}

impl Secret {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `derive_token`")]
    pub fn code(&self, purpose: &str) -> Option<String> {
        self.derive_token(purpose)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `verify_token`")]
    pub fn has_code(&self, purpose: &str, code: &str) -> bool {
        self.verify_token(purpose, code)
    }
}
