//! Functions whose signatures have changed since they were released.
//!
//! roost's own crates use the new signatures. The wrappers here keep the released ones available
//! under `roost::`. A module here re-exports everything from its namesake, and shadows the
//! functions that have changed. A method cannot be shadowed, so its released form stays beside the
//! new one, as a hidden, deprecated wrapper.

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

pub mod access {
    //! [`roost_core::access`], with errors as strings.

    pub use roost_core::access::*;

    /// Validates the name of a user, group or grant.
    pub fn check_name(name: &str) -> Result<(), String> {
        roost_core::access::check_name(name).map_err(|err| err.to_string())
    }
}

pub mod identity {
    //! [`roost_core::identity`], with errors as strings.

    pub use roost_core::identity::*;

    /// Checks that `text` is a certificate subject in the format that ZooKeeper uses.
    pub fn check_subject(text: &str) -> Result<(), String> {
        roost_core::identity::check_subject(text).map_err(|err| err.to_string())
    }
}

pub mod types {
    //! The basic types, such as paths, ids, operations and errors.

    pub use roost_core::types::*;

    /// Parses a comma-separated list of `scheme:id:perms` entries. The id may contain colons.
    pub fn parse_acl(text: &str) -> Result<Vec<Acl>, String> {
        roost_core::types::parse_acl(text).map_err(|err| err.to_string())
    }
}

#[cfg(feature = "client")]
pub mod tls {
    //! TLS for clients and listeners, and certificate handling.

    pub use roost_net::tls::*;

    /// Returns the host names and IP addresses in the first certificate of a PEM file.
    #[cfg(feature = "server")]
    pub fn names_in(path: &std::path::Path) -> Result<Vec<String>, String> {
        roost_net::tls::names_in(path).map_err(|err| err.to_string())
    }

    /// Normalizes a host name or IP address to the form used in certificates.
    #[cfg(feature = "server")]
    pub fn check_name(text: &str) -> Result<String, String> {
        roost_net::tls::check_name(text).map_err(|err| err.to_string())
    }

    /// Validates a node's TLS files before it starts.
    #[cfg(feature = "server")]
    pub fn check(files: Files, hosts: Vec<String>, is_for_nodes: bool) -> Result<(), String> {
        roost_net::tls::check(files, hosts, is_for_nodes).map_err(|err| err.to_string())
    }
}

#[cfg(feature = "server")]
pub mod raft {
    //! [`roost_cluster::raft`], with errors as strings.

    use bytes::Bytes;
    use roost_cluster::storage::{LogEntry, Recovered};
    use roost_core::types::{Txn, TxnTime};

    pub use roost_cluster::raft::*;

    /// Decodes a batch into its time and its transactions.
    pub fn read_batch(encoded: &Bytes) -> Result<(TxnTime, Vec<Txn>), String> {
        roost_cluster::raft::read_batch(encoded).map_err(|err| err.to_string())
    }

    /// Decodes a stored entry into its term and content.
    pub fn inspect_entry(entry: &LogEntry) -> Result<(u64, Content), String> {
        roost_cluster::raft::inspect_entry(entry).map_err(|err| err.to_string())
    }

    /// Returns the last index that a stopped node knew to be committed.
    pub fn inspect_committed(recovered: &Recovered) -> Result<Option<u64>, String> {
        roost_cluster::raft::inspect_committed(recovered).map_err(|err| err.to_string())
    }
}
