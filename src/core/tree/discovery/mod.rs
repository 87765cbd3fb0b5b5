//! Service discovery: which znodes are instances, what the cluster and its operators say about
//! them, and which of them consumers get to see.

pub(super) mod client_view;
mod counts;
mod deregister;
pub(super) mod folders;
pub(super) mod health;
mod hiding;
pub(super) mod index;
mod instances;
mod mirrors;
pub(super) mod overriding;
pub(super) mod patterns;
mod plain_curator;
mod protect;
mod record_counts;
mod registered;
pub(super) mod restarts;
pub(super) mod services;
pub(super) mod textbook;
pub(super) mod view_changes;
