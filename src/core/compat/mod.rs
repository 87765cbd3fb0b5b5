//! Deprecated methods that earlier releases exported. Nothing in roost calls them.
//!
//! The old names of types, constants and free functions are in the `roost` crate's `compat` module.

mod access;
mod identity;
mod jute;
mod policy;
mod registry;
mod session;
mod system;
mod tree;
mod types;
mod watch;
