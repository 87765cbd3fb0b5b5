//! Keeps a browser's `EventSource` from resuming at a zxid of another cluster.
//!
//! `EventSource` cannot send `Roost-Cluster`. All it sends back is the last event ID, and the IDs
//! of ordinary events have to stay zxids. After each of them, a browser therefore gets a
//! *bookmark*: another ID without an event, which no page or library has to handle.
//!
//! A bookmark is the zxid, XORed with 62 random bits of the cluster's ID, between two set bits.
//! Another cluster decodes it to a zxid that it knows nothing about, and an older node takes it for
//! one that it has not reached. Both respond with a reset.

use axum::body::Body;
use axum::response::Response;
use futures::TryStreamExt;

use roost_cluster::node::Node;

use super::events::append_fmt;

/// The bits that mark a bookmark. No zxid has the highest one. The lowest one is lost if a page
/// rounds the bookmark to a JavaScript number, which must then not decode to a nearby zxid.
const BOOKMARK_BITS: u64 = (1 << 63) | 1;
/// Stands in for the zxid of a client that has none yet.
const NO_POSITION: u64 = !BOOKMARK_BITS >> 1;

/// Returns the bits that turn a zxid into a bookmark, and back.
fn mask(node: &Node) -> u64 {
    let random = node.cluster_id().unwrap_or_default() >> u64::BITS;
    random as u64 | BOOKMARK_BITS
}

/// Returns the zxid after which a client resumes with the event ID `id`, or `None` if it has to
/// start from the beginning.
pub(crate) fn position(node: &Node, id: u64) -> Option<u64> {
    if id & BOOKMARK_BITS != BOOKMARK_BITS {
        return Some(id);
    }
    Some((id ^ mask(node)) >> 1).filter(|zxid| *zxid != NO_POSITION)
}

/// Adds bookmarks to the event stream in `response`. `has_id` says whether the client already has
/// an event ID.
pub(super) fn insert(node: &Node, has_id: bool, response: Response) -> Response {
    let mut writer = BookmarkWriter::new(mask(node), has_id);
    response.map(|body| {
        Body::from_stream(body.into_data_stream().map_ok(move |chunk| writer.rewrite(&chunk)))
    })
}

/// Follows the lines of an event stream. Only `data` lines can span several chunks.
struct BookmarkWriter {
    mask: u64,
    has_id: bool,
    is_at_line_start: bool,
    /// The position to bookmark at the end of the current event.
    pending: Option<u64>,
}

impl BookmarkWriter {
    fn new(mask: u64, has_id: bool) -> BookmarkWriter {
        BookmarkWriter { mask, has_id, is_at_line_start: true, pending: None }
    }

    /// Returns `chunk` with its bookmarks.
    fn rewrite(&mut self, chunk: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(chunk.len());
        for line in chunk.split_inclusive(|byte| *byte == b'\n') {
            out.extend_from_slice(line);
            if self.is_at_line_start {
                self.handle_line(line, &mut out);
            }
            self.is_at_line_start = line.ends_with(b"\n");
        }
        out
    }

    fn handle_line(&mut self, line: &[u8], out: &mut Vec<u8>) {
        if let Some(id) = line.strip_prefix(b"id: ") {
            self.pending = String::from_utf8_lossy(id).trim_end().parse().ok();
        } else if line == b"event: stale\n" && !self.has_id {
            // Only an ID shows the next node that the client is reconnecting, and needs `current`.
            self.pending = Some(NO_POSITION);
        } else if line == b"\n"
            && let Some(zxid) = self.pending.take()
        {
            let id = (zxid << 1) ^ self.mask;
            append_fmt(out, format_args!("id: {id}\n\n"));
            self.has_id = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewrite(has_id: bool, chunks: &[&str]) -> String {
        let mut writer = BookmarkWriter::new(BOOKMARK_BITS, has_id);
        let text = chunks.iter().flat_map(|chunk| writer.rewrite(chunk.as_bytes())).collect();
        String::from_utf8(text).unwrap()
    }

    fn bookmark(zxid: u64) -> String {
        format!("id: {}\n\n", (zxid << 1) | BOOKMARK_BITS)
    }

    #[test]
    fn a_bookmark_follows_the_end_of_each_event_with_an_id() {
        let chunks = [":\n\nid: 1\ndata: ", "id: 7", "\n\nid: 2\ndata: x\n\ndata: y\n\n"];
        let expected = format!(
            ":\n\nid: 1\ndata: id: 7\n\n{}id: 2\ndata: x\n\n{}data: y\n\n",
            bookmark(1),
            bookmark(2)
        );
        assert_eq!(rewrite(false, &chunks), expected);
    }

    #[test]
    fn a_stale_event_gets_a_bookmark_only_if_the_client_has_no_position_to_lose() {
        let stale = "event: stale\ndata: {}\n\n";
        assert_eq!(rewrite(false, &[stale]), format!("{stale}{}", bookmark(NO_POSITION)));
        assert_eq!(rewrite(true, &[stale]), stale);
        assert!(rewrite(false, &["id: 1\ndata: x\n\n", stale]).ends_with(stale));
    }
}
