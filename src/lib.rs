//! roost is a strongly consistent service registry. This crate is its Rust API.
//!
//! | to | use | feature |
//! |---|---|---|
//! | register instances and subscribe to services | `sdk` | `client` |
//! | send single requests to the HTTP API | `client` and [`api`] | `client` |
//! | embed a node in your own process | `server` and `config` | `server` (default) |
//!
//! The other modules are internals of roost. They stay reachable because earlier releases exported
//! them, but they are hidden from this documentation. ARCHITECTURE.md describes them.

mod compat;

pub use compat::types;
pub use roost_core::{api, limits, registry};

#[cfg(feature = "client")]
pub use compat::tls;
#[cfg(feature = "client")]
pub use roost_client::{client, sdk};

#[cfg(feature = "server")]
pub use roost_protocols::config;
#[cfg(feature = "server")]
pub mod server;

#[doc(hidden)]
pub use compat::{access, batch, codec, identity};
#[doc(hidden)]
pub use roost_core::{
    checkup, ensure, jute, opaque, policy, session, system, table, tree, values, watch,
    with_optional_fields,
};

// The name of `system` in version 0.5 and earlier.
#[doc(hidden)]
pub use roost_core::system as traffic;

#[cfg(feature = "client")]
#[doc(hidden)]
pub use roost_client::zk_client;
#[cfg(feature = "client")]
#[doc(hidden)]
pub use roost_net::{probe, text, threads};

#[cfg(feature = "server")]
#[doc(hidden)]
pub use compat::raft;
#[cfg(feature = "server")]
#[doc(hidden)]
pub use roost_cluster::{
    backup, blocking, fair_limit, file_access, node, ordered_watch, peer, storage,
};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use roost_core::move_optional_fields;
#[cfg(feature = "server")]
#[doc(hidden)]
pub use roost_net::{clock, log_throttle, overload, panics, process};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use roost_protocols::{
    consul, dns, etcd, eureka, http, interface, manual, metrics, nacos, xds, zk,
};
