//! Keeps a browser's `EventSource` from resuming at a zxid of another cluster, even if its page has
//! not asked for [bookmarks](super::position).
//!
//! The events that such a page knows have to keep zxids as their IDs. Each of them is therefore
//! followed by a `bookmark` event, which the page does not listen for. That event needs data,
//! because Firefox ignores the ID of an empty one.

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::response::Response;
use futures::TryStreamExt;

use roost_cluster::node::Node;
use roost_core::types::Feature;

use super::event_ids::append_id;
use super::events::{EVENT_STREAM, append_fmt, is_standard_event_source};
use super::position::{Bookmark, ClusterTag, NO_POSITION, Position};
use crate::http::request::extract::{LAST_EVENT_ID, last_event_id_parameter};

/// Marks a response whose stream resumes with changes instead of a whole state. No other stream
/// needs bookmarks.
#[derive(Clone)]
pub(super) struct NeedsBookmarks(pub(super) Node);

/// Follows the lines of an event stream. Only `data` lines can span several chunks.
#[derive(Default)]
pub(crate) struct BookmarkWriter {
    /// The stream's node, until its feature level allows bookmarks. During a rolling upgrade, most
    /// pages reconnect before that, and then keep their streams.
    waiting_for: Option<Node>,
    /// The cluster that new bookmarks name, if the stream gets any.
    cluster: Option<ClusterTag>,
    /// The ID with which the browser would reconnect.
    position: Option<Position>,
    is_within_line: bool,
    event: EventFields,
}

/// What the lines of the current event have contained so far.
#[derive(Default)]
struct EventFields {
    id: Option<Position>,
    has_data: bool,
    is_stale_notice: bool,
}

impl BookmarkWriter {
    /// Returns a writer if `request` comes from a browser's `EventSource`.
    pub(crate) fn for_request(request: &Request) -> Option<Box<BookmarkWriter>> {
        if !is_standard_event_source(request.method(), request.headers()) {
            return None;
        }

        let id = request.headers().get(LAST_EVENT_ID).and_then(|id| id.to_str().ok());
        let id = id.or_else(|| last_event_id_parameter(request.uri()));
        let position = id.and_then(Position::parse);
        Some(Box::new(BookmarkWriter { position, ..BookmarkWriter::default() }))
    }

    /// Adds bookmarks to `response`, if it is an event stream.
    pub(crate) fn insert(mut self: Box<Self>, response: Response) -> Response {
        if response.headers().get(CONTENT_TYPE) != Some(&EVENT_STREAM) {
            return response;
        }

        self.waiting_for = response.extensions().get().map(|NeedsBookmarks(node)| node.clone());
        response.map(|body| {
            Body::from_stream(body.into_data_stream().map_ok(move |chunk| self.rewrite(&chunk)))
        })
    }

    /// Returns `chunk` with its bookmarks.
    fn rewrite(&mut self, chunk: &[u8]) -> Vec<u8> {
        let allows_bookmarks = |node: &mut Node| node.local().has(Feature::DecimalBookmarks);
        if let Some(node) = self.waiting_for.take_if(allows_bookmarks) {
            self.cluster = Some(ClusterTag::from_node(&node));
        }

        let mut out = Vec::with_capacity(chunk.len());
        for line in chunk.split_inclusive(|byte| *byte == b'\n') {
            out.extend_from_slice(line);
            if !self.is_within_line {
                self.handle_line(line, &mut out);
            }
            self.is_within_line = !line.ends_with(b"\n");
        }
        out
    }

    fn handle_line(&mut self, line: &[u8], out: &mut Vec<u8>) {
        if let Some(id) = line.strip_prefix(b"id: ") {
            self.event.id = Position::parse(String::from_utf8_lossy(id).trim_end());
        } else if line.starts_with(b"data: ") {
            self.event.has_data = true;
        } else if line == b"event: stale\n" {
            self.event.is_stale_notice = true;
        } else if line == b"\n" {
            self.end_event(out);
        }
    }

    /// Completes the event that `out` ends with.
    fn end_event(&mut self, out: &mut Vec<u8>) {
        let EventFields { id, has_data, is_stale_notice } = std::mem::take(&mut self.event);

        match (id, self.position) {
            (Some(id), _) => {
                self.position = Some(id);
                if let (Position::Number(zxid), Some(cluster)) = (id, self.cluster) {
                    self.write_bookmark(Bookmark { zxid, cluster }, out);
                }
            }
            // The event would inherit the bookmark as its ID. After a `reset`, that bookmark may
            // belong to another cluster, and has to stay until the snapshot has arrived.
            (None, Some(Position::Bookmark(bookmark))) if has_data => {
                append_id(out, &bookmark.zxid);
                self.write_bookmark(bookmark, out);
            }
            // Only an ID shows the next node that the client is reconnecting, and needs `current`.
            (None, None) if is_stale_notice => {
                append_id(out, &NO_POSITION);
                self.position = Some(Position::Start);
            }
            (None, _) => {}
        }
    }

    fn write_bookmark(&mut self, bookmark: Bookmark, out: &mut Vec<u8>) {
        let zxid = bookmark.zxid;
        append_fmt(out, format_args!("event: bookmark\ndata: {{\"zxid\":{zxid}}}\n\n"));
        append_id(out, &bookmark);
        self.position = Some(Position::Bookmark(bookmark));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterTag = ClusterTag(7);

    fn rewrite(position: Option<Position>, chunks: &[&str]) -> String {
        let mut writer =
            BookmarkWriter { cluster: Some(CLUSTER), position, ..BookmarkWriter::default() };
        let text = chunks.iter().flat_map(|chunk| writer.rewrite(chunk.as_bytes())).collect();
        String::from_utf8(text).unwrap()
    }

    fn bookmark_event(zxid: u64, cluster: ClusterTag) -> String {
        let id = Bookmark { zxid, cluster };
        format!("event: bookmark\ndata: {{\"zxid\":{zxid}}}\nid: {id}\n\n")
    }

    #[test]
    fn a_bookmark_follows_the_end_of_each_event_with_an_id() {
        let chunks = [":\n\ndata: ", "id: 7", "\nid: 1\n\ndata: x\nid: 2\n\n:\n\n"];
        let expected = format!(
            ":\n\ndata: id: 7\nid: 1\n\n{}data: x\nid: 2\n\n{}:\n\n",
            bookmark_event(1, CLUSTER),
            bookmark_event(2, CLUSTER)
        );
        assert_eq!(rewrite(None, &chunks), expected);
    }

    #[test]
    fn an_event_without_an_id_gets_a_zxid_and_leaves_the_bookmark_as_it_was() {
        let former = ClusterTag(8);
        let position = Position::Bookmark(Bookmark { zxid: 41, cluster: former });
        assert_eq!(
            rewrite(Some(position), &["event: reset\ndata: {}\n\n"]),
            format!("event: reset\ndata: {{}}\nid: 41\n\n{}", bookmark_event(41, former))
        );
    }

    #[test]
    fn a_stale_event_marks_a_reconnect_only_if_the_client_has_no_position_to_lose() {
        let stale = "event: stale\ndata: {}\n\n";
        assert_eq!(rewrite(None, &[stale]), "event: stale\ndata: {}\nid: 00\n\n");
        assert_eq!(rewrite(Some(Position::Number(1)), &[stale]), stale);
    }
}
