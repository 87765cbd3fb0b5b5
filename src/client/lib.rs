//! Clients for a roost cluster: the HTTP client, the SDK that builds on it, and a minimal
//! ZooKeeper client for migrations and benchmarks.
//!
//! A node does not depend on this crate, so the two compile in parallel.

pub mod client;
mod compat;
pub mod sdk;
pub mod zk_client;

pub use roost_core::api;
