//! Lets the simulation see the state after each transaction.

use std::cell::RefCell;

use roost_core::tree::Tree;
use roost_core::types::Outcome;

/// A function that is called with the state after a transaction, and with its outcome.
pub type StateObserver = Box<dyn Fn(&Tree, &Outcome)>;

thread_local! {
    /// Sees every transaction that a node on this thread applies. A node publishes its state only
    /// after a whole log entry.
    pub static STATE_OBSERVER: RefCell<Option<StateObserver>> = const { RefCell::new(None) };
}
