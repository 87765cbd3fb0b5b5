//! Operator actions on instances, and the health of all services.
//!
//! | file | task |
//! |---|---|
//! | `overrides` | overrides one instance's status, weight and metadata for Consul, Eureka and Nacos clients |
//! | `drain` | takes instances out of rotation without failing requests |
//! | `caveats` | what a drain cannot know or has not achieved |
//! | `site_drain` | how far a drain has got in linked sites |
//! | `frameworks` | the delays of third-party consumers, and which of them a drain cannot reach |
//! | `deregister` | removes registrations of any session, and blocks them from coming back |
//! | `removal_request` | which registrations a deregistration selects, and which blocks it creates |
//! | `listed` | finds a service's registrations by name, in any layout |
//! | `hidden` | placeholders for the instances that a client may act on, but not read |
//! | `ending` | closes other clients' sessions |
//! | `harm` | predicts a change's impact on consumers, so that operators can be warned |
//! | `undo` | reverts deletions, overwritten values and policy changes |
//! | `fleet` | the condition of all services, and their incidents |
//! | `restart` | whether a node can be restarted safely |

mod caveats;
mod deregister;
mod descendants;
mod drain;
mod ending;
mod frameworks;
mod harm;
mod hidden;
mod listed;
mod overrides;
mod removal_request;
pub(crate) mod restart;
mod simulation;
mod site_drain;
mod undo;

pub(crate) use deregister::deregister_many;
pub(crate) use drain::{
    ConsumerStatus, check_may_drain, drain, drain_many, drain_warning, end_drain,
    find_hidden_drain, no_traffic_warning, preview_drain, wait_for_consumers,
};
pub(crate) use ending::{SessionFilter, check_may_close, close_other_sessions};
pub(crate) use frameworks::is_dubbo_provider;
pub(crate) use harm::{Impact, may_know_all_services, registrations_via_node, visible_impact};
pub(crate) use hidden::{is_hidden, is_placeholder, placeholder};
pub(crate) use listed::{find_instance, list_patterns};
pub(crate) use overrides::{
    StatusChange, has_override_reason, has_overrides, instance_overrides, set_status, set_values,
};
pub(crate) use simulation::{Simulation, deletion_impact};
pub(crate) use undo::{
    Overwrites, RestoreRequest, count_restorable, deleted_znode_role, item_path, may_read_edit,
    restore,
};
