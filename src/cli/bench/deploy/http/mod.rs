//! Providers and consumers that behave like the Python library.
//!
//! They send the same requests over the same connections, with the same timeouts and retries. They
//! can also behave like version 0.9.0, because the servers have to cope with the clients that are
//! already deployed.
//!
//! The one difference is in the `start` phase. If a consumer has no list yet and its node has no
//! quorum, it tries the next node instead of looking for the newest stale list.

mod connection;
mod consumer;
mod events;
mod provider;
mod retry;

pub(super) use consumer::consume;
pub(super) use provider::provide;
