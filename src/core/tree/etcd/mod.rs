//! etcd's keys and transactions, and the history from which its watches resume.

pub(super) mod keys;
pub(super) mod txn;
pub(super) mod watch_history;
pub(super) mod watch_resume;
