//! Registration of instances by their providers.
//!
//! | file | task |
//! |---|---|
//! | `registrar` | registers, renews and removes instances for clients that have no session of their own. It manages one session per instance on their behalf |
//! | `registration` | registers instances and consumers in the caller's own session, and opens and closes that session |

mod registrar;
mod registration;

pub(crate) use registrar::{
    change_checks, check_registered, find, register, remove, renew, renewable, report,
};
pub(crate) use registration::{
    AllRegistered, NewRegistration, declared, deregister, end, incarnation_of, not_deregistered,
    owner_of, provider_path, register_all, register_in_session,
};
