//! Building blocks for network services: TLS, health probes, overload protection, clocks and
//! threads.
//!
//! A node enables the `server` feature. Applications that only use the SDK do not need it.

#[cfg(feature = "server")]
pub mod allocator;
#[cfg(feature = "server")]
pub mod clock;
mod compat;
pub mod dial;
#[cfg(feature = "server")]
pub mod digest_md5;
pub mod listening;
#[cfg(feature = "server")]
pub mod log_queue;
#[cfg(feature = "server")]
pub mod log_throttle;
pub mod name_cache;
#[cfg(feature = "server")]
pub mod overload;
#[cfg(feature = "server")]
pub mod panics;
#[cfg(feature = "server")]
pub mod platform;
pub mod probe;
#[cfg(feature = "server")]
pub mod process;
#[cfg(feature = "server")]
pub mod secret;
#[cfg(feature = "server")]
pub mod signal;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod text;
pub mod threads;
pub mod tls;
