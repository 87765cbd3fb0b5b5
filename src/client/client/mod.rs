//! The Rust client for the HTTP API: typed calls, safe retries and resumable watch streams. It has
//! no cache and runs nothing in the background. For those, use the [`sdk`](crate::sdk).
//!
//! A [`Client`] sticks to one endpoint until it fails, then moves to the next. The `attempt` and
//! `retry` modules decide when a request is retried:
//!
//! - If an endpoint refuses the connection, or responds with 503 or 429 `busy`, the request had no
//!   effect and the client tries the next endpoint. After each round through all endpoints, it
//!   backs off exponentially, with jitter to avoid a thundering herd.
//! - If a request was sent but no response arrived, the cluster may have executed it. The client
//!   retries both reads and writes: every write has an `Idempotency-Key`, for which the cluster
//!   remembers the first result. Cluster administration calls have no key and are not retried.
//!   Nor is a write whose result the cluster may have evicted (`idempotency`).
//! - Nothing is sent after a call has timed out or was dropped, not even by TCP (`socket`).
//! - An endpoint can be a load balancer, or a name with several addresses. A 404 or 5xx response
//!   without `Roost-Node` therefore counts as a broken connection.
//! - A silent request stays open while the client repeats it, at the next endpoint or on a new
//!   connection to the only one. The first response is used, and its connection is kept.
//! - Every call finishes within the client's timeout. It fails earlier if all endpoints refuse
//!   connections, because waiting would hide a mistyped address. A slow lookup of one endpoint's
//!   name delays the others by a second, and a later round uses its result.
//!
//! A stream never skips a change silently. After a disconnect, it resumes from the last zxid that
//! it returned. If the node no longer has the changes since then, the stream returns a `Reset`
//! followed by a snapshot. A stream leaves a node whose state is stale, and reports that through
//! [`Stream::next_update`].
//!
//! Unlike a ZooKeeper client, this client needs no session to read, write or watch. A session is a
//! token that every node accepts, so there is nothing to reattach after a failover. The caller is
//! responsible for renewing it.

mod attempt;
mod backup;
mod busy_notice;
mod call;
mod catch_up;
pub(crate) mod clock;
mod cluster;
mod cluster_check;
mod connector;
mod credentials;
mod endpoint;
mod error;
mod fence;
mod idempotency;
mod keys;
#[cfg(feature = "kubernetes")]
mod kubernetes;
mod locks;
mod members;
mod operations;
mod outage;
mod records;
mod request;
mod resolver;
#[cfg(feature = "server")]
mod restore;
mod retry;
mod servers;
mod services;
mod sessions;
mod sites;
mod socket;
mod sse;
mod stream;
mod transport;
mod watch;
mod webhook;
mod znodes;

#[cfg(test)]
pub(crate) mod tests;

pub use backup::Backup;
pub use call::encode_element;
pub use call::encode_path;
pub(crate) use catch_up::{PollResponse, WatchPosition};
pub use credentials::Credentials;
pub use error::{Error, Refusal};
pub(crate) use fence::LockStatus;
pub(crate) use keys::KeyValue;
pub use keys::{DeleteKey, KeyFilter, Purge, PutKey};
#[cfg(feature = "kubernetes")]
#[doc(hidden)]
pub use kubernetes::{KubernetesApi, KubernetesEvents, KubernetesObject};
pub use locks::AcquireLock;
pub use request::{Client, jittered};
pub use roost_core::api as model;
pub use roost_core::watch::WatchKind;
pub use roost_net::probe::{Probe, ProbeFailure};
pub use roost_net::tls::TlsFiles;
pub use servers::{ConsulClient, EurekaClient, RegistryResponse, Servers};
pub(crate) use sessions::Renewal;
pub use sse::{SseMessage, SseOverflow, SseParser};
pub(crate) use stream::stale_node_error;
pub use stream::{Stream, StreamUpdate, is_slow_snapshot};
pub(crate) use watch::FollowedEvent;
pub use watch::{ServiceWatch, Watch, WatchFilter};
pub use webhook::Webhook;
pub use znodes::ReadOptions;
