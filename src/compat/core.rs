//! The modules of [`roost_core`] that have old names or signatures.

pub mod access {
    //! [`roost_core::access`], with its old names and with errors as strings.

    pub use roost_core::access::*;
    pub use roost_core::access::{
        AccessZnode as Place, Grantee as Who, classify_path as at, is_access_path as is_own,
        is_valid_token_id as check_token_id,
    };

    /// Validates the name of a user, group or grant.
    pub fn check_name(name: &str) -> Result<(), String> {
        roost_core::access::check_name(name).map_err(|err| err.to_string())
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

pub mod checkup {
    //! [`roost_core::checkup`], with its old names.

    pub use roost_core::checkup::{
        BusyClient, CLIENT_IS_AHEAD, COUNTED, Certificate, CheckedMember, Checkup, Cluster, Facts,
        FactsResponse, Finding, LinkReports, LostProviders, RejectedClient, Urgency,
        about_services, adapt_to_kubernetes, between_running_nodes, check_heavy_clients,
        correct_for_running_nodes, describe_link, examine, format_command, format_option,
        join_with_and, redact_request, round_trip_ms_max, service_at, shell_quote, shell_word,
    };
    pub use roost_core::checkup::{
        BusyClient as Busy, CheckedMember as Member, FactsResponse as FactsAnswer,
        FactsResponse as Answer, LostProviders as Lost, RejectedClient as RefusedClient,
        RejectedClient as Refused, join_with_and as joined, shell_quote as quoted,
    };
}

pub mod codec {
    //! [`roost_core::codec`], with errors as strings.

    use serde::de::DeserializeOwned;

    pub use roost_core::codec::encode;

    /// Decodes a value that takes up all of `bytes`, allocating at most about `limit` bytes.
    pub fn decode<T: DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<T, String> {
        roost_core::codec::decode(bytes, limit).map_err(|err| err.to_string())
    }
}

pub mod identity {
    //! [`roost_core::identity`], with its old names and with errors as strings.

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

pub mod limits {
    //! The product's limits, and what happens when each is exceeded.

    /// No longer used. [`OUTBOX_TXNS_MAX`] bounds what each node can queue on the leader.
    pub const LANE_CHUNKS_MAX: usize = 256;

    pub use roost_core::limits::*;
    #[doc(hidden)]
    pub use roost_core::limits::{
        AUDIT_PROVIDER_ACTIONS_PER_S_MAX as AUDIT_PROGRAMS_PER_S_MAX,
        CLIENT_GROUPS_TOTAL_MAX as SIGHTS_TOTAL_MAX,
        PROVIDERS_PROBED_AT_ONCE_MAX as PROGRAMS_ASKED_AT_ONCE_MAX,
        PROVIDERS_TRACKED_MAX as PROGRAMS_KNOWN_MAX,
    };

    #[cfg(feature = "server")]
    #[doc(hidden)]
    pub use roost_protocols::{
        consul::limits::{CONSUL_BODY_BYTES_MAX, CONSUL_CONNECTIONS_MAX, CONSUL_WRITES_MAX},
        dns::limits::{DNS_ANSWERS_MAX, DNS_CONNECTIONS_MAX},
        eureka::limits::{EUREKA_BODY_BYTES_MAX, EUREKA_CONNECTIONS_MAX, EUREKA_REQUESTS_MAX},
        zk::limits::{
            ZK_CONNECTIONS_MAX, ZK_CONNECTIONS_PER_ADDRESS_DEFAULT, ZK_IDENTITIES_MAX,
            ZK_MULTI_READ_BYTES_MAX, ZK_OUTPUT_BYTES_MAX, ZK_PENDING_BYTES_MAX, ZK_PENDING_MAX,
            ZK_READS_AT_ONCE,
        },
    };

    #[doc(hidden)]
    pub use retired::*;

    /// Limits that have become private or no longer exist, with their last released values.
    #[doc(hidden)]
    mod retired {
        pub const LARGE_ANSWERS_MAX: usize = 16;
        pub const CONSUL_ANSWERS_BYTES_MAX: usize = 67_108_864;
        pub const CONSUL_ANSWERS_KNOWN_MAX: usize = 262_144;
        pub const CONSUL_IDS_KNOWN_MAX: usize = 262_144;
        pub const DISCONNECTS_PER_SERVICE_MAX: usize = 256;
        pub const DISCONNECTS_SERVICES_MAX: usize = 4_096;
        pub const DNS_IDLE_MS_MAX: u64 = 10_000;
        pub const DNS_QUERY_BYTES_MAX: usize = 4_096;
        pub const DNS_SERVICES_KEPT_MAX: usize = 4_096;
        pub const DNS_UDP_BYTES_MAX: u16 = 1_232;
        pub const EUREKA_ANSWERS_BYTES_MAX: usize = 67_108_864;
        pub const EUREKA_ANSWERS_MAX: usize = 256;
        pub const EUREKA_BODIES_BYTES_MAX: usize = 67_108_864;
        pub const EUREKA_CHANGES_MAX: usize = 50_000;
        pub const EUREKA_DELTA_MS: u64 = 180_000;
        pub const EUREKA_GROUPS_MAX: usize = 16;
        pub const EUREKA_NEW_MAX: usize = 1_000;
        pub const EUREKA_NEW_MS: u64 = 60_000;
        pub const LOSSES_KEPT_MAX: usize = 10_000;
        pub const PROBED_SESSIONS_MAX: usize = 8_192;
        pub const SESSIONS_PROBED_AT_ONCE_MAX: usize = 256;
        pub const SIGHTS_MAX: usize = 16;
        pub const SLED_CACHE_BYTES: u64 = 8_388_608;
        pub const SNAPSHOT_BATCH_BYTES_MAX: usize = 1_048_576;
        pub const ZK_HANDSHAKE_BYTES_MAX: usize = 1_024;
        pub const ZK_HANDSHAKE_MS_MAX: u64 = 10_000;
        pub const ZK_INPUT_BYTES_AT_ONCE: usize = 262_144;
        pub const ZK_REARMED_AT_ONCE: usize = 1_024;
    }
}

pub mod policy {
    //! [`roost_core::policy`], with its old names and with errors as strings.

    pub use roost_core::policy::*;
    pub use roost_core::policy::{
        ContinuousProbe as Rounds, FieldError as Wrong, NamedPolicy as Named, PolicySpec as Terms,
        ProbeKind as Manner, ProbePolicy as Probing, WriteRequest as Proposed,
        check_expiry as check_end, covering_roots as tops, evaluate_write as weighed,
        kind_path as folder_of, lint as check_sense, may_subscribe as may_follow, parse_path as at,
        policies_denying_subscribe as denying_following, policy_path as path_of,
        subscribe_denial as following_denial, write_denial as denial,
    };
    pub use roost_core::registry::CustomLayout as Layout;

    /// Checks that `name` can be the name of a site.
    pub fn check_site_name(name: &str) -> Result<(), String> {
        roost_core::policy::check_site_name(name).map_err(|err| err.to_string())
    }

    pub mod verdict {
        //! [`roost_core::policy::verdict`], with its old names.

        pub use roost_core::policy::verdict::*;
        pub use roost_core::policy::verdict::{ExpiryDecision as Fate, decide_expiry as judge};
    }
}

pub mod registry {
    //! Interprets the tree as a service registry: which znodes are instances, and what their data
    //! means. [`roost_core::registry`] describes the layouts.

    use roost_core::types::{PathError, ZnodePath};

    pub use roost_core::registry::{
        Absence, CONSUL_NODE_KEY, CONSUL_NODES, CatalogNode, Category, CheckRequest, CheckResult,
        CheckStatus, CheckedService, Claim, Consumer, CustomLayout, DUBBO_APPLICATION, DubboRule,
        DubboRules, EUREKA, Edition, EffectiveInstance, Endpoint, EntryError, EntryFormat,
        EntryRole, HEALTH, Health, HealthCheck, HealthRecord, Instance, JsonFields, Keys,
        LayoutKind, Layouts, List, MIRROR_CLUSTER, MIRROR_CLUSTER_ID, MIRROR_LEASE, NACOS_CLUSTER,
        NativePath, OUT_OF_SERVICE, OWN_DIRECTORIES, PERSISTENT, Protocol, ROOTS, RULE_STATUS,
        Retention, STARTING, STATUS_DEFAULT, STATUSES, StatusSource, StoredEntry, TEXTBOOK_LAYOUT,
        Template, ValueSource, WEIGHT_DEFAULT, addr, curator_data, effective, entry_checksum,
        escape_parameter, has_sequence_number, health_folder_path, health_record_path,
        health_record_target, is_health_path, is_named_after_lease, is_protocol_specific_key,
        is_reserved_parameter, mapping_path, namespaced, native_directory, native_list_path,
        parse_consumer, parse_instance, parse_mapping, parse_rule, parse_rule_with_edition,
        payload_class, retain_callable, revision_path, revision_provides, sequence_number,
        to_native_path,
    };
    #[doc(hidden)]
    pub use roost_core::registry::{
        CheckedService as ConsulService, DubboRule as Rule, DubboRules as Rules,
        EffectiveInstance as Effective, EntryFormat as Reading, HealthCheck as ConsulCheck,
        HealthRecord as Finding, NativePath as OwnPath, Retention as Stay, ValueSource as Source,
        entry_checksum as sign, escape_parameter as parameter, health_folder_path as health_notes,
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

    #[doc(hidden)]
    #[deprecated(since = "0.5.0", note = "build the path with `ZnodePath`")]
    pub fn services_path() -> ZnodePath {
        ZnodePath::parse("/services").expect("the path is valid")
    }

    #[doc(hidden)]
    #[deprecated(since = "0.5.0", note = "build the path with `ZnodePath`")]
    pub fn service_path(service: &str) -> Result<ZnodePath, PathError> {
        ZnodePath::parse("/services")?.child(service)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.5.0", note = "build the path with `ZnodePath`")]
    pub fn providers_path(service: &str) -> Result<ZnodePath, PathError> {
        ZnodePath::parse("/services")?.child(service)?.child("providers")
    }

    #[doc(hidden)]
    #[deprecated(since = "0.5.0", note = "build the path with `ZnodePath`")]
    pub fn consumers_path(service: &str) -> Result<ZnodePath, PathError> {
        ZnodePath::parse("/services")?.child(service)?.child("consumers")
    }

    #[doc(hidden)]
    #[deprecated(since = "0.5.0", note = "build the path with `ZnodePath`")]
    pub fn metadata_path(service: &str) -> Result<ZnodePath, PathError> {
        ZnodePath::parse("/services")?.child(service)?.child("metadata")
    }

    #[doc(hidden)]
    #[deprecated(since = "0.5.0", note = "compare the name directly")]
    pub fn is_own_directory(name: &str) -> bool {
        matches!(name, "providers" | "consumers" | "metadata")
    }
}

pub mod session {
    //! [`roost_core::session`], with its old names.

    pub use roost_core::session::NodeStability as Steadiness;
    pub use roost_core::session::{
        Decision, ExpiryGate, ExpiryQueue, HeartbeatSource, MISSES_DEFAULT, MISSES_MAX, MISSES_MIN,
        NodeStability, OUTAGE_ALLOWANCE_MS, Observation, RemainingTime, next_renew_ms,
    };
}

pub mod system {
    //! [`roost_core::system`], with its old names.

    pub use roost_core::registry::Claim;
    pub use roost_core::system::{
        BACKUP, BY_HEARTBEAT_FIELD, DRAINS, Drain, DrainedRun, EFFECTS, EVACUATION_OVERRIDE,
        Effect, INCIDENTS, IncidentRecord, LINK_SECRETS, LINKS, LOSSES, LastBackup, Loss,
        MIRROR_REMOVAL_REASON, MIRRORS, Patched, RETIRED, RUN_ID_FIELD, Remark, SITES, SUSPECTS,
        Suspect, TOMBSTONES, Tombstone, WITHDRAWN, address_prefix, copy_site, exemptions_path,
        is_automatic_record, is_mirror_record, mirror_record_path, parse_scope, pointer_to,
        read_run_id, set_at_pointer, split_namespace, tombstone_scope, withdrawal_path,
        withdrawn_list,
    };
    pub use roost_core::system::{
        IncidentRecord as IncidentNote, is_automatic_record as is_note, parse_scope as scope_of,
        set_at_pointer as put_at,
    };
}

pub mod tree {
    //! [`roost_core::tree`], with its old names.

    pub use roost_core::tree::{
        ClientEvent, ClientView, EmptyFolder, ExpiryDecision, FINGERPRINT_SEPARATOR, FolderOwner,
        Health, Lifetime, ListState, Lists, Loader, ModeImpact, PastValue, ProtectionState, Quota,
        QuotaLimits, Replay, ServiceRemovals, Services, Session, SnapshotError, SnapshotWriter,
        Tree, Visibility, WritePriority, Znode, health_record_target, is_health_path, permits,
    };
    pub use roost_core::tree::{
        ClientEvent as ShownEvent, ClientView as Shown, ExpiryDecision as Fate,
        FINGERPRINT_SEPARATOR as PRINT_MARK, ProtectionState as Standing,
        health_record_target as noted_at, is_health_path as is_health_note,
    };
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
        AclSource as Whose, AffectedService as Concerned, ClockOffset as Ahead, Delay as Hold,
        HubMetrics as Counters, Timing as Pace, WatchNotification as Notice,
    };
}
