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

mod checks;
mod claim;
mod curator;
mod custom;
mod edition;
mod effective;
mod health;
mod instance;
mod parse;
mod place;
mod role;

pub use checks::{
    CheckRequest, CheckResult, CheckStatus, CheckedService, HealthCheck, OUT_OF_SERVICE,
    PERSISTENT, STARTING,
};
pub use claim::Claim;
pub use curator::{OwnPath, curator_data, own_list_of, own_path_of, payload_class};
pub use custom::{CustomLayout, Layouts, Template};
pub use edition::Edition;
pub use effective::{Effective, StatusSource, effective};
pub use health::{
    Absence, Finding, HEALTH, Health, Stay, callable, health_note, health_notes, is_health_note,
    noted_at,
};
pub use instance::{
    Consumer, EUREKA, Instance, Protocol, STATUS_DEFAULT, STATUSES, WEIGHT_DEFAULT, addr,
    is_of_one_protocol,
};
pub use parse::{
    DUBBO_APPLICATION, DubboRule, DubboRules, JsonFields, Keys, RULE_STATUS, Reading, ValueSource,
    consumer, instance, is_of_rule, parameter, rule, rule_by,
};
pub use place::{
    Category, DIRECTORIES as OWN_DIRECTORIES, LayoutKind, List, ROOTS, mapped, mapping_path,
    namespaced, offers, own_directory, revision_path, sign,
};
pub use role::{
    EntryRole, StoredEntry, has_sequence_number, is_named_after_lease, sequence_number,
};
