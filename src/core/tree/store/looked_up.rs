//! Counts znode lookups and the steps of walks, so that tests can check the cost of a request.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

thread_local! {
    static COUNT: RefCell<Arc<AtomicU64>> = RefCell::default();
}

pub(in crate::tree) fn count() {
    COUNT.with_borrow(|count| count.fetch_add(1, Relaxed));
}

/// Returns the number of lookups that this thread has made.
pub fn total() -> u64 {
    COUNT.with_borrow(|count| count.load(Relaxed))
}

/// Returns a function that makes another thread add its lookups to those of this one.
pub fn share() -> impl Fn() + Send + Sync {
    let count = COUNT.with_borrow(Arc::clone);
    move || COUNT.set(count.clone())
}

/// Runs `work`, and returns its result along with the number of lookups that it made.
pub fn during<T>(work: impl FnOnce() -> T) -> (T, u64) {
    let before = total();
    let result = work();
    (result, total() - before)
}
