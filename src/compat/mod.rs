//! The names and signatures that earlier releases exported under `roost::`.
//!
//! roost's own crates only have the current ones. A module here re-exports its namesake, adds the
//! old names as aliases, and shadows the functions whose signatures have changed. If the namesake
//! has gained items that are not meant for applications, the module lists the released ones.
//!
//! A method must be defined in the crate of its type, so each crate has a `compat` module for
//! those.

#[cfg(feature = "sdk")]
pub(crate) mod client;
#[cfg(feature = "server")]
pub(crate) mod cluster;
pub(crate) mod core;
#[cfg(feature = "sdk")]
pub(crate) mod net;
#[cfg(feature = "server")]
pub(crate) mod protocols;
#[cfg(feature = "server")]
pub(crate) mod server;
