//! All clients that are notified of changes.

pub(crate) mod channels;
pub(crate) mod drains;
mod failing;
mod notify;
pub(crate) mod receipts;
pub(crate) mod spread;
mod withheld;

pub(crate) use notify::{
    AppliedTxn, Subscribers, affected_service_at, annotate_with_services, changes_policy,
};
