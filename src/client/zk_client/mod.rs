//! A client for the ZooKeeper protocol, used by the mirror and by tests.
//!
//! A [`Connection`] returns every message from the server in order, and can also send invalid
//! requests. A [`SharedConnection`] can be used by several tasks concurrently. Neither reconnects
//! automatically. Use [`ConnectResponse::again`](roost_core::jute::ConnectResponse::again) to
//! resume a session on a new connection.

mod connection;
mod shared;

pub use connection::{Connection, Message, ZkReply};
pub use shared::SharedConnection;
