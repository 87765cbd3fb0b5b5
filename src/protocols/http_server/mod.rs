//! The HTTP and gRPC server that all HTTP-based protocols share. It accepts connections, with or
//! without TLS, and identifies the client. It serves no URLs of its own.
//!
//! A request passes through three files: `serve` accepts its connection, `connection` performs the
//! handshakes, and `request` classifies it, admits it and runs its handler.
//!
//! [`serve()`] runs a protocol's router. It limits the number of connections, and closes those that
//! are idle or whose client has stopped reading. It rejects responses for which there is no memory
//! (`unread`). It makes reads wait for their turn, but never probes, writes or heartbeats
//! (`priority`). A handler whose read follows a wait calls [`admit`] or [`admit_read`] again.
//! It turns away clients that an operator has blocked (`blocked`). It adds these extensions to each
//! request:
//!
//! - the client ([`Peer`](roost_core::identity::Peer))
//! - the socket ([`SocketHandle`])
//! - the session that uses the connection ([`Presence`])
//! - [`ConnectionClass::Operator`](roost_net::process::ConnectionClass), if the connection is
//!   reserved for operators, and the request is no heartbeat
//!
//! Handlers parse a request's credentials with [`authorization()`], its query with
//! [`parameters()`], and its body, within limits, with [`read_body`]. [`check_client`] rejects
//! requests that only the native `http` API serves. [`with_limits`] and [`wait_for_failover`] send
//! clients to another node when that would serve them better. [`EncodedBody`] compresses responses,
//! and [`ResponseCache`] shares one response among many clients. The `browser` module blocks DNS
//! rebinding, and stops other sites from embedding responses. A protocol with many handlers wraps
//! them in [`erased!`].
//!
//! A protocol that enables HTTP/2 ([`Http2`]) can serve [`grpc`] methods, whose requests also have
//! the [`Connection`] extension. `pacing` and `read_ahead` keep bursts of small messages within
//! h2's limits. [`PollOnWake`] keeps a stream from polling its timers and signals for each message.
//! `greeting` joins the first writes of a connection.

mod abandoned;
mod authorization;
mod blocked;
mod body;
mod browser;
mod busy_notice;
mod compression;
mod connection;
mod final_request;
mod frame;
mod greeting;
pub(crate) mod grpc;
#[cfg(test)]
mod h2_assumptions;
mod handler;
mod http2;
mod joined_body;
mod json_memory;
mod list_gate;
mod node;
mod pacing;
mod parameters;
mod presence;
mod priority;
mod read_ahead;
mod renewal_round;
mod request;
mod response_cache;
mod serve;
mod socket;
mod stale_mark;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod turns;
mod unread;
mod unread_heartbeat;
mod wake;

pub(crate) use authorization::{authorization, check_client};
pub(crate) use blocked::check_unblocked;
pub(crate) use body::{
    BODY_TIMED_OUT, BodyBudget, BodyError, drain_body, read_body, reserve_json_memory,
    try_read_body,
};
pub(crate) use compression::{EncodedBody, accepts_gzip};
pub(crate) use handler::{ErasedHandler, erased};
pub(crate) use http2::{Connection, Http2};
pub(crate) use joined_body::joined_body;
pub(crate) use json_memory::{VALUE_BYTES, estimate_memory};
pub(crate) use list_gate::ListGate;
pub(crate) use node::{check_readiness, client_network, wait_for_failover, with_limits};
pub(crate) use parameters::parameters;
pub(crate) use presence::Presence;
pub(crate) use priority::SESSION;
pub(crate) use request::BusyStatus;
pub(crate) use response_cache::{BuildCost, CachedResponse, ResponseCache};
pub(crate) use serve::{PortState, ServerSpec, connection_limit, plain_text_error, serve};
pub(crate) use socket::{OwnTimeLimit, SocketHandle};
pub(crate) use stale_mark::{AGE_MS, STALE, StaleMark};
pub(crate) use turns::{
    BUILD_MEMORY_FACTOR, admit, admit_read, build_response, hold_unread, reserve_read_memory,
    reserve_response_memory, work_for,
};
pub(crate) use wake::PollOnWake;
