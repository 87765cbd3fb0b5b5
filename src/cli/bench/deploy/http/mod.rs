//! Providers and consumers that behave like the Python library.
//!
//! They send the same requests over the same connections, with the same timeouts and retries. They
//! can also behave like version 0.9.0, because the servers have to cope with the clients that are
//! already deployed.
//!
//! There are four differences. A consumer without a list does not look for the newest stale one
//! when the cluster has no quorum. An abandoned request ends with a normal close, never with a
//! reset. A client resumes its TLS session at the same node more than once. And a provider that
//! gives up does not send its deregistration behind an unanswered heartbeat, which hyper cannot do.

mod caller;
mod connection;
mod consumer;
mod events;
mod older;
mod provider;
mod retry;

pub(super) use consumer::consume;
pub(super) use provider::provide;
