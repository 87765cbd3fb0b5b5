//! Finds services in the tree: which znodes are instances, and what they say.
//!
//! This module stores nothing. A service named `web` is the znode `/services/web`. Its providers are the children of
//! `/services/web/providers`: ephemeral znodes whose names are the ids and whose data is JSON. Its consumers are the children of
//! `/services/web/consumers`. Any client that writes such znodes, over HTTP or ZooKeeper's protocol, takes part in the service
//! until its session ends.
//!
//! That is roost's own layout. Frameworks that were written for ZooKeeper have other layouts, and their instances belong to the
//! same services.
//!
//! Rules:
//!
//! - Reading is lenient, because other programs write these znodes. Unknown fields are ignored, optional fields have defaults, and
//!   an entry that cannot be read is reported with the reason and does not affect the others.
//! - Writing is strict: a provider that registers over HTTP needs a valid name, host and port.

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
