//! Deprecated methods that earlier releases exported. Nothing in roost calls them.
//!
//! The old names of types, constants and free functions are in the `roost` crate's `compat` module.

#[cfg(feature = "server")]
mod log_throttle;
#[cfg(feature = "server")]
mod overload;
mod threads;
#[cfg(feature = "server")]
mod tls;
