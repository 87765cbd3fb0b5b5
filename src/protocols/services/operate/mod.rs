//! What operators do with instances, and how all services are.
//!
//! | file | task |
//! |---|---|
//! | `overrides` | status, weight and metadata of one instance, as clients of Consul, Eureka and Nacos set them |
//! | `drain` | lets instances leave without failed calls |
//! | `deregister` | removes registrations of any session, and keeps them away |
//! | `removal_request` | which registrations a deregistration selects, and which blocks it sets |
//! | `listed` | finds the registrations of a service by its name, in any layout |
//! | `ending` | ends sessions of other clients |
//! | `harm` | what a change would take from consumers, for warnings before it |
//! | `undo` | reverts deletions and changes of policies |
//! | `fleet` | the condition of all services, and their incidents |
//! | `restart` | whether a node can be restarted |

mod deregister;
mod drain;
mod ending;
pub(crate) mod fleet;
mod harm;
mod listed;
mod overrides;
mod removal_request;
pub(crate) mod restart;
mod undo;

pub(crate) use deregister::deregister_many;
pub(crate) use drain::{drain, drain_many, drain_warning, end_drain, no_traffic, notified};
pub(crate) use ending::{Which, check_endable, end_others};
pub(crate) use harm::{Harm, instances_below, instances_through, shown_harm, unserved};
pub(crate) use listed::{find_instance, list_patterns};
pub(crate) use overrides::{ending, set_status, set_values};
pub(crate) use undo::{RestoreRequest, count_restorable, restore, role_of};
