//! Interprets the tree as a service registry: which znodes are instances, and what their data
//! means.
//!
//! This module has no state of its own. A service named `web` is the znode `/services/web`. Its
//! providers are the children of `/services/web/providers`, which are ephemeral znodes named after
//! the instance ID and containing JSON. Its consumers are the children of
//! `/services/web/consumers`. Any client that creates such a znode, over HTTP or the ZooKeeper
//! protocol, is part of the service until its session ends.
//!
//! That is roost's native layout. Frameworks written for ZooKeeper use other layouts, and their
//! instances belong to the same services.
//!
//! Rules:
//!
//! - Parsing is lenient, because other software writes these znodes. Unknown fields are ignored,
//!   and optional fields have defaults. An unparsable entry is reported with the reason and does
//!   not affect the other entries.
//! - Writing is strict. A provider that registers over HTTP needs a valid name, host and port.

mod catalog_node;
mod check_results;
mod checks;
mod claim;
mod curator;
mod custom;
mod described;
mod edition;
mod effective;
mod endpoint;
mod error;
mod health;
mod instance;
mod names;
mod parse;
mod place;
mod role;

pub(crate) use described::describes_instance;

pub use catalog_node::{CONSUL_NODE_KEY, CONSUL_NODES, CatalogNode};
pub use checks::{
    CheckRequest, CheckResult, CheckStatus, CheckedService, HealthCheck, OUT_OF_SERVICE,
    PERSISTENT, PORT_HAS_CLOSED, STARTING,
};
pub use claim::Claim;
pub use curator::{NativePath, curator_data, native_list_path, payload_class, to_native_path};
pub use custom::{CustomLayout, Layouts, TEXTBOOK_LAYOUT, Template};
pub use edition::Edition;
pub use effective::{EffectiveInstance, StatusSource, effective};
pub use endpoint::Endpoint;
pub use error::EntryError;
pub use health::{
    Absence, HEALTH, Health, HealthRecord, Retention, health_folder_path, health_record_path,
    health_record_target, is_health_path, retain_callable,
};
pub use instance::{
    Consumer, EUREKA, Instance, MIRROR_CLUSTER, MIRROR_CLUSTER_ID, NACOS_CLUSTER, Protocol,
    STATUS_DEFAULT, STATUSES, WEIGHT_DEFAULT, addr, is_protocol_specific_key,
};
pub use names::{ServicePattern, is_etcd_path};
pub use parse::{
    DUBBO_APPLICATION, DubboRule, DubboRules, EntryFormat, JsonFields, Keys, RULE_STATUS,
    ValueSource, escape_parameter, is_reserved_parameter, parse_consumer, parse_instance,
    parse_rule, parse_rule_with_edition,
};
pub use place::{
    Category, DIRECTORIES as OWN_DIRECTORIES, LayoutKind, List, ROOTS, entry_checksum,
    mapping_path, namespaced, native_directory, parse_mapping, revision_path, revision_provides,
};
pub use role::{
    EntryRole, MIRROR_LEASE, StoredEntry, has_sequence_number, is_named_after_lease,
    sequence_number,
};
