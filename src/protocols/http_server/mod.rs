//! What all HTTP interfaces share: they accept connections with or without TLS, and identify the client.
//!
//! [`serve`] takes the router of an interface. It limits the connections, and closes them if they are idle or the client does not
//! read. It refuses answers for which there is no memory (`unread`). It adds to each request, as extensions: the client
//! ([`Peer`](crate::identity::Peer)), the socket ([`Wire`]), the session that uses the connection ([`Presence`]), and
//! [`Holder::Operator`](crate::process::Holder) if the connection is reserved for operators. [`authorization`] reads the credentials
//! of a request, [`parameters`] its query, and [`read_body`] its body within limits. [`check_client`] refuses the requests that only `http` serves. [`in_time`]
//! and [`ends`] let clients use another node when that is better. `browser` refuses pages at strange names, and protects all answers
//! from others. [`Packed`] compresses answers, and [`ResponseCache`] makes one for many clients.
//!
//! An interface that offers HTTP/2 ([`Http2`]) can serve methods of [`grpc`]. Their requests have the [`Connection`] as an extension.
//! `pacing` and `read_ahead` keep bursts of small messages within h2's limits.
//!
//! This module knows no URLs and no answers.

mod authorization;
mod body;
mod browser;
#[cfg(test)]
mod bursts_test;
mod frame;
pub(crate) mod grpc;
mod http2;
mod node;
mod pacing;
mod packed;
mod parameters;
#[cfg(test)]
pub(crate) mod permissions_test;
mod presence;
mod read_ahead;
mod response_cache;
mod serve;
mod socket;
#[cfg(test)]
pub(crate) mod testing;
mod unread;

pub(crate) use authorization::{authorization, check_client};
pub(crate) use body::{BodyBudget, read_body};
pub(crate) use http2::{Connection, Http2};
pub(crate) use node::{answer_memory, check_readiness, ends, in_time, make_answer, site_of};
pub(crate) use packed::{Packed, takes_gzip};
pub(crate) use parameters::parameters;
pub(crate) use presence::Presence;
pub(crate) use response_cache::{CachedResponse, ResponseCache};
pub(crate) use serve::{Served, refused, serve};
pub(crate) use socket::{OwnTimeLimit, Wire};
