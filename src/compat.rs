//! The names and signatures that earlier releases exported under `roost::`.
//!
//! roost's own crates only have the current ones. A module here re-exports everything from its
//! namesake, adds the old names as aliases, and shadows the functions whose signatures have
//! changed. A method must be defined in the crate of its type, so each crate has a `compat` module
//! for those.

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
    pub use roost_core::access::{
        Grantee as Who, classify_path as at, is_access_path as is_own,
        is_valid_token_id as check_token_id,
    };

    /// Validates the name of a user, group or grant.
    pub fn check_name(name: &str) -> Result<(), String> {
        roost_core::access::check_name(name).map_err(|err| err.to_string())
    }
}

pub mod identity {
    //! [`roost_core::identity`], with errors as strings.

    pub use roost_core::identity::*;
    pub use roost_core::identity::{
        acl_from_zk_client as received, address_identity as of_address,
        auth_packet_identities as prove, client_address as address_of,
        client_display_name as called, decode_credentials as credentials_text,
        generate_digest as digest_of, identity_label as name_of,
        is_read_only_superuser as is_overseer, mask_acl as masked, matches_authority as speaks_of,
        may_subscribe_to_all as follows_all, normalize_acl as fix_up,
        password_identities as of_password, read_only_superuser as overseer,
        reason_entry as because, request_reason as reason_of,
    };

    /// Checks that `text` is a certificate subject in the format that ZooKeeper uses.
    pub fn check_subject(text: &str) -> Result<(), String> {
        roost_core::identity::check_subject(text).map_err(|err| err.to_string())
    }
}

pub mod types {
    //! The basic types, such as paths, ids, operations and errors.

    pub use roost_core::types::*;
    #[doc(hidden)]
    pub use roost_core::types::{
        CompareTarget as KeyFact, KeyProjection as Wanted, KeyTxnError as InvalidKeys,
        KeyTxnReply as KeysDone, MemberInfo as Program, escape_name as escaped,
        is_ip_address as says_ip, normalize_host as normal_host, truncate_message as shortened,
    };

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

    pub use roost_cluster::raft::OrderedWatch as Latest;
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

pub mod checkup {
    //! [`roost_core::checkup`], with its old names.

    pub use roost_core::checkup::*;
    pub use roost_core::checkup::{
        BusyClient as Busy, FactsResponse as FactsAnswer, LostProviders as Lost,
        RejectedClient as RefusedClient, join_with_and as joined, shell_quote as quoted,
    };
}

pub mod policy {
    //! [`roost_core::policy`], with its old names.

    pub use roost_core::policy::*;
    pub use roost_core::policy::{
        ContinuousProbe as Rounds, NamedPolicy as Named, PolicySpec as Terms, ProbeKind as Manner,
        ProbePolicy as Probing, WriteRequest as Proposed, check_expiry as check_end,
        covering_roots as tops, evaluate_write as weighed, kind_path as folder_of,
        lint as check_sense, may_subscribe as may_follow, parse_path as at,
        policies_denying_subscribe as denying_following, policy_path as path_of,
        subscribe_denial as following_denial, write_denial as denial,
    };

    pub mod verdict {
        //! [`roost_core::policy::verdict`], with its old names.

        pub use roost_core::policy::verdict::*;
        pub use roost_core::policy::verdict::{ExpiryDecision as Fate, decide_expiry as judge};
    }
}

pub mod registry {
    //! Interprets the tree as a service registry: which znodes are instances, and what their data
    //! means. [`roost_core::registry`] describes the layouts.

    pub use roost_core::registry::*;
    #[doc(hidden)]
    pub use roost_core::registry::{
        EffectiveInstance as Effective, EntryFormat as Reading, HealthRecord as Finding,
        NativePath as OwnPath, Retention as Stay, entry_checksum as sign,
        escape_parameter as parameter, health_folder_path as health_notes,
        health_record_path as health_note, health_record_target as noted_at,
        is_health_path as is_health_note, is_protocol_specific_key as is_of_one_protocol,
        is_reserved_parameter as is_of_rule, native_directory as own_directory,
        native_list_path as own_list_of, parse_mapping as mapped, retain_callable as callable,
        revision_provides as offers, to_native_path as own_path_of,
    };

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `parse_instance`, which has a typed error")]
    pub fn instance(list: &List<'_>, name: &str, data: Option<&[u8]>) -> Result<Instance, String> {
        parse_instance(list, name, data).map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `parse_consumer`, which has a typed error")]
    pub fn consumer(
        list: &List<'_>,
        name: &str,
        data: Option<&[u8]>,
    ) -> Result<std::collections::BTreeMap<String, String>, String> {
        parse_consumer(list, name, data).map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `parse_rule`, which has a typed error")]
    pub fn rule(name: &str) -> Result<DubboRule, String> {
        parse_rule(name).map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `parse_rule_with_edition`, which has a typed error")]
    pub fn rule_by(edition: Edition, name: &str) -> Result<DubboRule, String> {
        parse_rule_with_edition(edition, name).map_err(|err| err.to_string())
    }
}

pub mod session {
    //! [`roost_core::session`], with its old names.

    pub use roost_core::session::NodeStability as Steadiness;
    pub use roost_core::session::*;
}

pub mod system {
    //! [`roost_core::system`], with its old names.

    pub use roost_core::system::*;
    pub use roost_core::system::{
        IncidentRecord as IncidentNote, is_automatic_record as is_note, parse_scope as scope_of,
        set_at_pointer as put_at,
    };
}

pub mod tree {
    //! [`roost_core::tree`], with its old names.

    pub use roost_core::tree::*;
    pub use roost_core::tree::{
        ExpiryDecision as Fate, FINGERPRINT_SEPARATOR as PRINT_MARK,
        health_record_target as noted_at, is_health_path as is_health_note,
    };
}

pub mod values {
    //! [`roost_core::values`], with its old names.

    pub use roost_core::values::*;
    pub use roost_core::values::{
        format_networks as listed, from_string as one, from_strings as all,
    };
}

pub mod watch {
    //! [`roost_core::watch`], with its old names.

    pub use roost_core::watch::*;
    pub use roost_core::watch::{
        AclSource as Whose, AffectedService as Concerned, ClockOffset as Ahead,
        WatchNotification as Notice,
    };
}

#[cfg(feature = "server")]
pub mod overload {
    //! [`roost_net::overload`], with its old names.

    pub use roost_net::overload::PendingClient as Coming;
    pub use roost_net::overload::*;
}

#[cfg(feature = "server")]
pub mod panics {
    //! [`roost_net::panics`], with its old names.

    pub use roost_net::panics::exit_on_panic as end_the_process;
    pub use roost_net::panics::*;
}

#[cfg(feature = "client")]
pub mod probe {
    //! [`roost_net::probe`], with its old names.

    pub use roost_net::probe::full_body as whole;
    pub use roost_net::probe::*;

    #[cfg(feature = "server")]
    pub use roost_net::probe::ProbeTls as Secure;
}

#[cfg(feature = "server")]
pub mod process {
    //! [`roost_net::process`], with its old names.

    pub use roost_net::process::*;
    pub use roost_net::process::{ConnectionClass as Holder, memory_budget as memory_part};
}

#[cfg(feature = "client")]
pub mod text {
    //! [`roost_net::text`], with its old names.

    pub use roost_net::text::strip_bom as without_mark;
    pub use roost_net::text::*;
}

#[cfg(feature = "server")]
pub mod node {
    //! [`roost_cluster::node`], with its old names.

    pub use roost_cluster::node::*;
    pub use roost_cluster::node::{
        ActiveDrain as Draining, ChannelWatches as OwnWatches, DrainRequest as Leaving,
        FINGERPRINT_SEPARATOR as PRINT_MARK, HIDDEN_EMPTY_SERVICE as HIDDEN_WITHOUT,
        HistoryEntry as Happening, NodeStats as Measures, OperationStats as Tasks,
        ProcessInfo as Surroundings, REQUEST_TIMEOUT as REQUEST_PATIENCE, RecentChange as Recent,
        ResponseMemory as AnswerMemory, ServiceLoss as Losing, SubscriberInfo as Follower,
        SubscriberList as Followers, ZxidStream as Zxids, find_drain as drain_of,
        may_subscribe as may_follow,
    };
    pub use roost_core::types::Txn as Request;
}

#[cfg(feature = "server")]
pub mod storage {
    //! [`roost_cluster::storage`], with its old names.

    pub use roost_cluster::storage::inspect_log as look_at_log;
    pub use roost_cluster::storage::*;
}

#[cfg(feature = "server")]
pub mod dns {
    //! [`roost_protocols::dns`], with its old names.

    pub use roost_protocols::dns::parse_domain as check_domain;
    pub use roost_protocols::dns::*;
}

#[cfg(feature = "server")]
pub mod interface {
    //! [`roost_protocols::interface`], with its old names.

    pub use roost_protocols::interface::*;
    pub use roost_protocols::interface::{
        CommonSettings as Common, ConfiguredProtocol as Configured, ProtocolContext as Opening,
        ProtocolInfo as About, join_addresses as joined, join_urls as urls,
    };
}

#[cfg(feature = "server")]
pub mod metrics {
    //! [`roost_protocols::metrics`], with its old names.

    pub use roost_protocols::metrics::description as meaning;
    pub use roost_protocols::metrics::*;
}

#[cfg(feature = "server")]
pub mod xds {
    //! [`roost_protocols::xds`], with its old names.

    pub use roost_protocols::xds::ChannelCredentials as Channel;
    pub use roost_protocols::xds::*;
}

#[cfg(feature = "server")]
pub mod zk {
    //! [`roost_protocols::zk`], with its old names.

    pub use roost_protocols::zk::FourLetterWord as Word;
    pub use roost_protocols::zk::*;
}

#[cfg(feature = "server")]
pub mod http {
    //! [`roost_protocols::http`], with its old names.

    use futures::future::BoxFuture;
    use serde_json::Value;

    pub use roost_protocols::http::*;

    /// The predecessor of [`WebhookSender`], with errors as strings.
    pub type Messenger = Box<dyn Fn(Value) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;
}

#[cfg(feature = "server")]
pub(crate) mod server {
    //! The old names in [`crate::server`], which re-exports them.

    pub use crate::server::local_endpoint as endpoint_of;
}
