//! Deprecated methods of the types in [`crate::backup`].

use roost_core::tree::Tree;

use crate::backup::age::{Decryptor, Encryptor, Recipient};
use crate::backup::{Head, LogEnd, Part, Reader, Restorer, Writer};

impl Encryptor {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `for_recipients`, which has a typed error")]
    pub fn new(recipients: &[Recipient]) -> Result<Encryptor, String> {
        Encryptor::for_recipients(recipients).map_err(|err| err.to_string())
    }
}

impl Decryptor {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `decrypt`, which has a typed error")]
    pub fn push(&mut self, file: &[u8]) -> Result<Vec<u8>, String> {
        self.decrypt(file).map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `decrypt_last`, which has a typed error")]
    pub fn finish(self) -> Result<Vec<u8>, String> {
        self.decrypt_last().map_err(|err| err.to_string())
    }
}

impl Head {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `from_tree`")]
    pub fn of(tree: &Tree, cluster_id: Option<u128>, log: Option<LogEnd>) -> Head {
        Self::from_tree(tree, cluster_id, log)
    }
}

impl Reader {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `feed`, which has a typed error")]
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<Part>, String> {
        self.feed(bytes).map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `check_complete`, which has a typed error")]
    pub fn finish(&self) -> Result<(), String> {
        self.check_complete().map_err(|err| err.to_string())
    }
}

impl Restorer {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `feed`, which has a typed error")]
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.feed(bytes).map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `into_state`, which has a typed error")]
    pub fn finish(self) -> Result<(Head, Tree), String> {
        self.into_state().map_err(|err| err.to_string())
    }
}

impl Writer {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `next_chunk`")]
    pub fn next_piece(&mut self) -> Option<Vec<u8>> {
        self.next_chunk()
    }
}
