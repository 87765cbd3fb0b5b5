//! Entries of an authority that tell this node's checks why a request is made. No client can
//! authenticate with them, and they never reach the log.

use roost_core::types::AclId;

const SCHEME: &str = "intent";
const TRIAL: &str = "trial";
const RESTORE: &str = "restore";

/// Returns the entry for a request that is only tried out. Its denial is not recorded.
pub fn trial_intent() -> AclId {
    AclId::new(SCHEME, TRIAL)
}

/// Returns the entry for a request that puts back what other clients have written. It is exempt
/// from the admission policies that its client could remove anyway.
pub fn restore_intent() -> AclId {
    AclId::new(SCHEME, RESTORE)
}

pub(crate) fn is_intent(entry: &AclId) -> bool {
    entry.scheme == SCHEME
}

pub(super) fn is_trial(authority: &[AclId]) -> bool {
    authority.iter().any(|entry| is_intent(entry) && entry.id == TRIAL)
}

pub(super) fn is_restore(authority: &[AclId]) -> bool {
    authority.iter().any(|entry| is_intent(entry) && entry.id == RESTORE)
}
