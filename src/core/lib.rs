//! The pure layers of roost: values and functions, without I/O, clock or threads.

pub mod access;
pub mod api;
pub mod batch;
pub mod checkup;
pub mod codec;
mod compat;
pub mod identity;
pub mod jute;
pub mod limits;
pub mod overrides;
pub mod policy;
pub mod registry;
pub mod session;
pub mod sites;
pub mod system;
pub mod tree;
pub mod types;
pub mod values;
pub mod watch;
