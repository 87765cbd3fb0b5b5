//! Registration of instances by their providers.
//!
//! | file | task |
//! |---|---|
//! | `sessionless` | registers, renews and removes instances for clients that have no session of their own. It manages one session per instance on their behalf |
//! | `in_session` | registers instances and consumers in the caller's own session, and opens and closes that session |
//! | `transaction` | validates registrations, and writes them in one transaction |
//! | `drained` | keeps a provider without a session of its own drained after the deadline |
//!
//! A registration from Consul, Eureka or Nacos passes through the first three files in that order.
//! `sessionless::register_instance` lists its steps. roost's own API starts further down.
//!
//! A node plans a write from its local state, so a concurrent write can invalidate the plan. Only
//! the affected step is then repeated, a limited number of times:
//!
//! | concurrent change | repeated step | after the last attempt |
//! |---|---|---|
//! | the instance's session has ended, or another request has opened one | `try_register`, which chooses the session and includes the two steps below | the client gets the last error |
//! | the leader has changed the record of an override | `record_original_values` | the registration proceeds |
//! | the znode or one of its parents was created or deleted | `plan_registration` | the client is asked to retry |

mod drained;
mod in_session;
mod sessionless;
mod transaction;

pub(crate) use drained::{
    count_draining, drained_paths, drained_session, has_started_healthy, is_drained,
    mark_by_heartbeat, mark_healthy_start, mark_repeated_warm_up, renew_drained, set_run_id,
};
pub(crate) use in_session::{
    IncarnationAt, declared_registration, deregister, deregistration_error, end_session, owner_of,
    provider_path, register_in_session, unchanged_incarnation,
};
pub(crate) use sessionless::{
    change_checks, check_registered, find, register, register_connected, register_in_order, remove,
    renew, renewable, report,
};
pub(crate) use transaction::{EntryOutcome, NewRegistration, RegistrationResult, register_all};
