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

pub use compat::{registry, types};
pub use roost_core::{api, limits};

#[cfg(feature = "client")]
pub use compat::tls;
#[cfg(feature = "client")]
pub use roost_client::{client, sdk};

#[cfg(feature = "server")]
pub use roost_protocols::config;
#[cfg(feature = "server")]
pub mod server;

#[doc(hidden)]
pub use compat::{
    access, batch, checkup, codec, identity, policy, session, system, tree, values, watch,
};
#[doc(hidden)]
pub use roost_core::{ensure, jute, opaque, table, with_optional_fields};

// The name of `system` in version 0.5 and earlier.
#[doc(hidden)]
pub use compat::system as traffic;

#[cfg(feature = "client")]
#[doc(hidden)]
pub use compat::{probe, text};
#[cfg(feature = "client")]
#[doc(hidden)]
pub use roost_client::zk_client;
#[cfg(feature = "client")]
#[doc(hidden)]
pub use roost_net::threads;

#[cfg(feature = "server")]
#[doc(hidden)]
pub use compat::{
    dns, http, interface, metrics, node, overload, panics, process, raft, storage, xds, zk,
};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use roost_cluster::{backup, blocking, fair_limit, file_access, ordered_watch, peer};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use roost_core::move_optional_fields;
#[cfg(feature = "server")]
#[doc(hidden)]
pub use roost_net::{clock, log_throttle};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use roost_protocols::{consul, etcd, eureka, manual, nacos};
