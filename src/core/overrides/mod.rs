//! Plans how overrides and drains are written into the tree, in forms that every framework's
//! consumers understand.
//!
//! | file | task |
//! |---|---|
//! | `selected` | finds the instances that overrides select, in order of precedence |
//! | `index` | finds a single instance by its address or ID |
//! | `effects` | plans which changes to make to the tree, and which to revert |
//! | `configurators` | rules for Dubbo consumers, stored as znodes next to the providers |
//! | `config_center` | the same rules in Dubbo's config center |
//! | `drain` | reads drain records, and finds those that are no longer needed |
//! | `orphans` | finds the overrides that were meant to end with an instance that is gone |
//!
//! [`crate::policy`] defines the fields of an override, and [`crate::system`] the records of
//! effects and drains.
//!
//! Nothing here changes the tree. The leader proposes the ops that [`plan`] and
//! [`plan_config_center`] return, and the node that starts a drain submits those of [`drain_ops`].

mod config_center;
mod configurators;
mod drain;
mod effects;
mod index;
mod orphans;
mod selected;

pub use config_center::{DrainRules, drain_rules, plan as plan_config_center};
pub use configurators::is_same_provider;
pub use drain::{drained_session, is_registered, leftover_interface_drains, read_drain};
pub use effects::{
    InstanceLocation, Observed, dedup_creates, drain_ops, is_needed, locate_instance, observed,
    observed_with_index, plan, plan_with_index, preview,
};
pub use index::InstanceIndex;
pub use orphans::{OrphanedOverride, find_orphans};
