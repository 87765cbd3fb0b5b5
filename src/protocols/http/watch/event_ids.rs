//! Writes the `id` field of events.
//!
//! The ID comes last. Several libraries remember an ID as soon as they read it, so if the
//! connection broke within the data that follows, they would resume after an event that they have
//! never received.

use axum::http::header::{ACCEPT, ACCEPT_LANGUAGE, USER_AGENT};
use axum::http::request::Parts;

use roost_core::types::Zxid;

use super::events::{append_fmt, bypasses_caches};
use super::position::{Bookmark, ClusterTag};
use super::stream_headers::KEEP_ALIVE_MS;

/// How the events of one stream carry their IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdStyle {
    /// The zxid, after the data.
    Zxid,
    /// A bookmark, after the data.
    Bookmark(ClusterTag),
    /// The zxid, before the data, for [roost's own libraries](needs_id_first).
    ZxidFirst,
}

impl IdStyle {
    /// Starts an event with the ID `zxid`. The caller appends all of it, and then calls
    /// [`IdStyle::end_event`].
    pub(crate) fn begin_event(self, out: &mut Vec<u8>, zxid: Zxid) {
        if self == IdStyle::ZxidFirst {
            append_fmt(out, format_args!("id: {zxid}\n"));
        }
    }

    /// Completes the event that `out` ends with, including its blank line.
    pub(crate) fn end_event(self, out: &mut Vec<u8>, zxid: Zxid) {
        debug_assert!(out.ends_with(b"\n\n"), "only a complete event gets an ID");
        match self {
            IdStyle::Zxid => append_id(out, &zxid),
            IdStyle::Bookmark(cluster) => append_id(out, &Bookmark { zxid: zxid.0, cluster }),
            IdStyle::ZxidFirst => {}
        }
    }
}

/// Inserts an `id` line before the blank line that `out` ends with.
pub(super) fn append_id(out: &mut Vec<u8>, id: &dyn std::fmt::Display) {
    out.pop();
    append_fmt(out, format_args!("id: {id}\n\n"));
}

/// Returns whether a request may come from a released Python or JavaScript library, or from `roost
/// bench`. For them, an event ends with its data, and a later ID belongs to the next event.
///
/// They only use the IDs of `/v1/watch`. They have no `User-Agent` unless their runtime or a proxy
/// adds one, and from version 0.8.0 on, they ask for keep-alives.
pub(super) fn needs_id_first(request: &Parts) -> bool {
    let headers = &request.headers;
    let is_stream = headers.get(ACCEPT).is_some_and(|accept| accept == "text/event-stream");
    if request.uri.path() != "/v1/watch" || !is_stream {
        return false;
    }

    match (headers.contains_key(KEEP_ALIVE_MS), headers.contains_key(USER_AGENT)) {
        (true, false) => true,
        (false, true) => false,
        // The libraries that need the ID last either bypass caches, or are built on `fetch`, which
        // always names a language.
        _ => !bypasses_caches(headers) && !headers.contains_key(ACCEPT_LANGUAGE),
    }
}
