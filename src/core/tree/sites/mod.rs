//! The znodes that come from linked sites, and the local instances that an evacuation withdraws.
//!
//! [`crate::sites`] plans these changes, and this module applies them.

mod import_access;
mod imported_health;
pub(super) mod imports;
pub(super) mod withdrawals;
