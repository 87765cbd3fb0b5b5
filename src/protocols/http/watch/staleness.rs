//! Makes every subscription say how current it is. Streams and long polls all start here.
//!
//! A subscription starts from a state that a quorum has confirmed. If the node has no quorum, or
//! loses it later, the client is either told that the state is stale, or is sent to another node.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, Uri};
use axum::response::Response;
use futures::{StreamExt, stream};
use serde_json::json;

use roost_cluster::node::{Consistency, Node};
use roost_core::types::{Error, Zxid};

use super::events::{
    EventSource, retry_field, stream_events, stream_events_with_notices, write_event,
};
use super::stream_headers::StreamHeaders;
use crate::http::request::read::{Freshness, read_error};
use crate::http::{HttpServer, ReadParams, ServiceError};
use crate::http_server::parameters;
use crate::http_server::{AGE_MS, STALE};

/// Tracks whether one subscriber's state is stale.
pub(crate) struct Staleness {
    server: HttpServer,
    requested: Option<Freshness>,
    headers: StreamHeaders,
    is_stale: bool,
}

impl Staleness {
    /// Waits until this node's state is new enough to start a subscription. `position` is the
    /// highest zxid from which the client wants to continue. It is ignored if `headers` say that it
    /// is from another cluster.
    ///
    /// On success, the node has reached `position`, or else the cluster has not reached it either.
    /// Fails if that cannot be established, or if the state is stale and may not be served.
    pub(crate) async fn admit(
        server: &HttpServer,
        ReadParams { consistency, min_zxid }: ReadParams,
        headers: StreamHeaders,
        position: Option<u64>,
    ) -> Result<Staleness, ServiceError> {
        let node = server.node();
        let position = position.filter(|_| !headers.is_from_other_cluster(server));
        let mut staleness =
            Staleness { server: server.clone(), requested: consistency, headers, is_stale: false };

        // Like a stale read, a stale subscription ignores `min_zxid`.
        let min_zxid = min_zxid.filter(|_| consistency != Some(Freshness::Stale));
        let min_zxid = min_zxid.and_then(|position| position.min_zxid(node)).map(Zxid);
        let position = position.map(Zxid);
        let has_reached = |zxid: Option<Zxid>| zxid <= Some(node.local().zxid());

        let needs_quorum = match consistency.unwrap_or_default() {
            Freshness::Linearizable => true,
            Freshness::Sequential => !has_reached(position) || node.watching().is_stale(),
            Freshness::Stale => !has_reached(position),
        };
        if needs_quorum {
            match node.watching().catch_up().await {
                Ok(()) => {}
                Err(Error::NoLeader) if !has_reached(position.max(min_zxid)) => {
                    return Err(not_reached_error(node));
                }
                Err(Error::NoLeader) if staleness.may_be_stale() => staleness.is_stale = true,
                Err(error) => return Err(read_error(error)),
            }
        } else {
            staleness.is_stale = node.watching().is_stale();
        }

        if let Some(min_zxid) = min_zxid {
            node.read(Consistency::Sequential, min_zxid).await?;
        }

        // This fails on a node that has no state at all.
        node.read_stale()?;
        staleness.check()?;
        Ok(staleness)
    }

    /// Returns a stream that only says `stale` and then ends, as a substitute for the 503 of a node
    /// that has not reached a reconnecting client's position. Returns `None` if the 503 applies.
    ///
    /// `roost watch` of version 0.6 exits after a 503, but tries the next node when a stream ends.
    /// It sends no `consistency`, and must keep working in the mode that it was released with.
    pub(crate) fn redirect(server: &HttpServer, params: ReadParams) -> Option<Response> {
        let headers = StreamHeaders::default();
        let staleness =
            Staleness { server: server.clone(), requested: None, headers, is_stale: true };
        let has_state = server.node().read_stale().is_ok();
        if params.consistency.is_some() || !has_state || !staleness.may_be_stale() {
            return None;
        }

        let mut preamble = retry_field();
        staleness.write_notice(&mut preamble);
        Some(staleness.mark(stream_events(preamble, Pause, server.stop().clone())))
    }

    /// Returns whether the client may be served a stale state. The mode is looked up every time,
    /// because it can change while a stream is open.
    fn may_be_stale(&self) -> bool {
        match self.requested {
            Some(Freshness::Stale) => true,
            Some(Freshness::Linearizable) => false,
            Some(Freshness::Sequential) | None => !self.server.node().local().mode().is_strict(),
        }
    }

    /// Fails if the state is stale and may not be served.
    pub(crate) fn check(&self) -> Result<(), ServiceError> {
        if self.is_stale && !self.may_be_stale() {
            return Err(read_error(Error::NoLeader));
        }
        Ok(())
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Returns the age of the node's state in ms, if it is known.
    pub(crate) fn age_ms(&self) -> Option<u64> {
        self.server.node().watching().state_age_ms()
    }

    /// Waits until the state becomes stale, or current again. This method is cancel safe.
    pub(crate) async fn changed(&mut self) {
        self.server.node().watching().wait_for_staleness(!self.is_stale).await;
        self.is_stale = !self.is_stale;
    }

    /// Adds the headers that say how current the start of `response` is, and where it comes from.
    pub(crate) fn mark(&self, mut response: Response) -> Response {
        response.headers_mut().extend(self.response_headers());
        response
    }

    fn response_headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        if self.is_stale {
            headers.insert(STALE, HeaderValue::from_static("true"));
        }
        if let Some(age_ms) = self.reported_age_ms() {
            headers.insert(AGE_MS, HeaderValue::from(age_ms));
        }
        self.headers.confirm(&mut headers);
        headers
    }

    /// Returns the value of `Roost-Age-Ms`. As with reads, it is only sent if no quorum was asked.
    fn reported_age_ms(&self) -> Option<u64> {
        if self.is_stale || self.requested == Some(Freshness::Stale) { self.age_ms() } else { None }
    }

    /// Builds a response that streams `preamble` and the events of `source`, with a `stale` or
    /// `current` event whenever that changes. The stream ends after `stale` if the client may not
    /// be served a stale state.
    pub(crate) fn stream(self, mut preamble: Vec<u8>, source: impl EventSource) -> Response {
        let headers = self.response_headers();
        let keep_alive = self.headers.keep_alive();
        let stop = self.server.stop().clone();

        // A page's previous stream may have ended as stale, and it cannot see `Roost-Stale`.
        if self.is_stale || self.headers.is_reconnecting {
            self.write_notice(&mut preamble);
        }

        let notices = stream::unfold(self, async |mut staleness| {
            staleness.check().ok()?;
            staleness.changed().await;
            let mut notice = Vec::new();
            staleness.write_notice(&mut notice);
            Some((notice, staleness))
        });
        let mut response =
            stream_events_with_notices(preamble, source, notices.boxed(), keep_alive, stop);
        response.headers_mut().extend(headers);
        response
    }

    /// Writes a `stale` or `current` event. Neither has an ID, because the position does not move.
    fn write_notice(&self, out: &mut Vec<u8>) {
        let name = if self.is_stale { "stale" } else { "current" };
        write_event(out, name, &json!({ "age_ms": self.age_ms() }));
    }
}

/// An event source that ends after a second, so that clients do not reconnect in a tight loop.
struct Pause;

impl EventSource for Pause {
    async fn write(&mut self, _: &mut Vec<u8>) -> bool {
        tokio::time::sleep(Duration::from_secs(1)).await;
        false
    }
}

fn not_reached_error(node: &Node) -> ServiceError {
    let zxid = node.local().zxid();
    let reason = format!("; this node has only reached zxid {zxid}, so use another node");
    ServiceError::from(Error::NoLeader).append_message(&reason)
}

/// Returns whether the query has `consistency=stale`. This is for middleware, which runs before the
/// query has been validated.
pub(crate) fn asks_for_stale(uri: &Uri) -> bool {
    let is_stale = |(name, value): &(String, String)| {
        name == "consistency" && value.trim().eq_ignore_ascii_case("stale")
    };
    parameters(uri).iter().any(is_stale)
}
