//! Connections between nodes: framing and authentication, with calls and byte streams on top.
//!
//! ```text
//! Peer::call ─┐                                   ┌─ Handler::call
//!             ├─ Message ─ frame ─ Net ─ frame ─ Message
//! open_stream ┘        (handshake first)          └─ Handler::stream
//! ```
//!
//! [`Net`] is the transport: TCP in production, in-memory in tests and simulations. After the
//! handshake, a connection carries either many concurrent calls or a single bidirectional stream of
//! frames. If the direct link to a member is broken, `routing` leads connections around it.
//!
//! Rules:
//!
//! - Invalid input is rejected and never causes a panic. Apart from one read buffer, memory is only
//!   allocated for bytes that have arrived. A client without the secret can make a node buffer at
//!   most one handshake frame per connection, until the handshake times out.
//! - Each connection is driven by one task, which owns the socket. When the task exits, all pending
//!   calls on the connection fail immediately. Every call has a timeout.
//! - An idle node sends a ping every second, so a connection whose packets are being dropped is
//!   replaced within seconds. TCP alone would take minutes. Pings never wait for handlers.
//! - Every queue is bounded (see `limits.rs`). A full queue applies backpressure to the sender,
//!   even across the network.
//! - All timers use tokio's clock, so tests can pause time.
//!
//! This module does not interpret payloads and does not retry. A failed call may still have been
//! executed, so only the caller knows whether a retry is safe. Frame checksums detect corruption,
//! and the handshake keeps out unauthenticated clients and misconfigured nodes. Only TLS protects
//! against attackers who can read or modify packets.

mod client;
mod dialer;
mod frame;
mod handshake;
mod message;
mod net;
mod outages;
mod outbox;
mod progress;
mod rejection;
mod resolver;
mod routing;
mod secret;
mod server;
mod stream;
mod testing;
#[cfg(test)]
mod tests;

pub use client::{IdentityCheck, Peer};
pub use handshake::{Hello, NodeIdentity, PROTOCOL_VERSION};
pub use message::{CallKind, PeerError};
pub use net::{Acceptor, Net, TcpNet};
pub(crate) use rejection::CallRejection;
pub(crate) use routing::Router;
pub use secret::Secret;
pub use server::{Handler, serve};
pub use stream::{StreamReceiver, StreamSender};
// Versions 0.1 to 0.3 exported these, so they do not require the `testing` feature.
#[doc(hidden)]
pub use testing::{MemoryLinks, MemoryNet};
