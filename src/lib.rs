//! roost is a strongly consistent service registry. This crate is its Rust API.
//!
//! | to | use | feature |
//! |---|---|---|
//! | register instances and subscribe to services | `sdk` | `sdk` or `client` |
//! | send single requests to the HTTP API | `client` and [`api`] | `sdk` or `client` |
//! | embed a node in your own process | `server` and `config` | `server` (default) |
//!
//! The other modules are internals of roost. They stay reachable because earlier releases exported
//! them, but they are hidden from this documentation. ARCHITECTURE.md describes them.

mod compat;

pub use compat::core::{limits, registry, types};
pub use roost_core::api;

#[cfg(feature = "sdk")]
pub use compat::net::tls;
#[cfg(feature = "sdk")]
pub use roost_client::{client, sdk};

#[cfg(feature = "server")]
pub use compat::protocols::config;
#[cfg(feature = "server")]
pub mod server;

#[doc(hidden)]
pub use compat::core::{
    access, batch, checkup, codec, identity, policy, session, system, tree, values, watch,
};
#[doc(hidden)]
pub use roost_core::{ensure, jute, opaque, table, with_optional_fields};

#[cfg(feature = "sdk")]
#[doc(hidden)]
pub use compat::client::zk_client;
#[cfg(feature = "sdk")]
#[doc(hidden)]
pub use compat::net::{probe, text, threads};

#[cfg(feature = "server")]
#[doc(hidden)]
pub use compat::cluster::{fair_limit, node, peer, raft, storage};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use compat::net::{log_throttle, overload, panics, process};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use compat::protocols::{consul, dns, eureka, http, interface, metrics, nacos, xds, zk};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use roost_cluster::{backup, blocking, file_access, ordered_watch};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use roost_core::move_optional_fields;
#[cfg(feature = "server")]
#[doc(hidden)]
pub use roost_net::clock;
#[cfg(feature = "server")]
#[doc(hidden)]
pub use roost_protocols::{etcd, manual};

// The old names of modules.
#[doc(hidden)]
pub use self::system as traffic;
#[cfg(feature = "server")]
#[doc(hidden)]
pub use self::{
    fair_limit as shares, file_access as private, log_throttle as seldom, ordered_watch as latest,
};
