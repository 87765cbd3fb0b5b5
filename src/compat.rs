//! Functions whose signatures have changed since they were released.
//!
//! roost's own crates use the new signatures. The wrappers here keep the released ones available
//! under `roost::`.

pub mod codec {
    //! [`roost_core::codec`], with errors as strings.

    use serde::de::DeserializeOwned;

    pub use roost_core::codec::encode;

    /// Decodes a value that takes up all of `bytes`, allocating at most about `limit` bytes.
    pub fn decode<T: DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<T, String> {
        roost_core::codec::decode(bytes, limit).map_err(|err| err.to_string())
    }
}

pub mod batch {
    //! [`roost_core::batch`], with errors as strings.

    use bytes::Bytes;
    use roost_core::types::{Txn, TxnTime};

    pub use roost_core::batch::{encode, encode_txn, set_seq};

    /// Splits a batch into its time and its still encoded transactions.
    pub fn decode(batch: &Bytes) -> Result<(TxnTime, Vec<Bytes>), String> {
        roost_core::batch::decode(batch).map_err(|err| err.to_string())
    }

    /// Decodes a transaction that was encoded with [`encode_txn`].
    pub fn decode_txn(bytes: &[u8]) -> Result<Txn, String> {
        roost_core::batch::decode_txn(bytes).map_err(|err| err.to_string())
    }
}
