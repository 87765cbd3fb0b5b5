//! etcd's keys, leases, transactions and locks, and the history from which its watches resume.

mod candidates;
pub(super) mod keys;
mod leases;
pub(super) mod txn;
pub(super) mod watch_history;
pub(super) mod watch_resume;
