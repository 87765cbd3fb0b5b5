//! Registration of instances by their providers.
//!
//! | file | task |
//! |---|---|
//! | `sessionless` | registers, renews and removes instances for clients that have no session of their own. It manages one session per instance on their behalf |
//! | `in_session` | registers instances and consumers in the caller's own session, and opens and closes that session |
//! | `drained` | keeps a provider without a session of its own drained after the deadline |

mod drained;
mod in_session;
mod sessionless;

pub(crate) use drained::{
    count_draining, drained_paths, drained_session, is_drained, mark_by_heartbeat, renew_drained,
    set_run_id,
};
pub(crate) use in_session::{
    NewRegistration, RegistrationResult, declared_registration, deregister, deregistration_error,
    end_session, owner_of, provider_path, register_all, register_in_session, unchanged_incarnation,
};
pub(crate) use sessionless::{
    change_checks, check_registered, find, register, register_connected, remove, renew, renewable,
    report,
};
