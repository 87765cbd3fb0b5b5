//! The positions from which clients resume: zxids and bookmarks.
//!
//! A zxid means nothing in another cluster, and most libraries can only send back an event's ID.
//! A *bookmark* is an ID that also names its cluster. It is the zxid with a decimal fraction that
//! is too small for a JavaScript number, so a page that converts it gets exactly the zxid.

use std::fmt;

use serde::{Deserialize, Deserializer, de};
use serde_json::Value;

use roost_cluster::node::Node;

use crate::http::request::fields;

/// The ID that shows a node that its client is reconnecting, although it has no state yet.
pub(super) const NO_POSITION: &str = "00";

/// A bookmark's fraction starts with this many zeros, which is beyond the precision of an `f64`.
const FRACTION_ZEROS: usize = 16;
/// The length of the fraction: the zeros, and the digits of a [`ClusterTag`].
const FRACTION_DIGITS: usize = FRACTION_ZEROS + 20;
/// A zxid that no cluster reaches. A client that resumes from it gets a reset.
const UNREACHED: u64 = u64::MAX >> 1;
/// The bits that mark a bookmark of version 0.13.0. No zxid has the highest one.
const LEGACY_BITS: u64 = (1 << 63) | 1;

/// The random half of a cluster's ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterTag(pub(super) u64);

impl ClusterTag {
    pub(super) fn from_node(node: &Node) -> ClusterTag {
        ClusterTag((node.cluster_id().unwrap_or_default() >> u64::BITS) as u64)
    }
}

/// A zxid, and the cluster in which it is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bookmark {
    pub(super) zxid: u64,
    pub(super) cluster: ClusterTag,
}

impl fmt::Display for Bookmark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Any fraction would show in a number that is otherwise zero. Every cluster starts from
        // the same state, so that zxid needs none.
        if self.zxid == 0 {
            return f.write_str("0");
        }
        write!(f, "{}.{:0FRACTION_DIGITS$}", self.zxid, self.cluster.0)
    }
}

/// Any ID that a node has sent with an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    /// The client has no state yet.
    Start,
    /// A zxid, or a bookmark of version 0.13.0.
    Number(u64),
    Bookmark(Bookmark),
}

impl Position {
    pub(crate) fn parse(text: &str) -> Option<Position> {
        if text == NO_POSITION {
            return Some(Position::Start);
        }

        let (zxid, fraction) = text.split_once('.').unwrap_or((text, ""));
        let zxid = zxid.parse().ok()?;
        let is_negligible = fraction.bytes().take(FRACTION_ZEROS).all(|digit| digit == b'0');
        if !is_negligible || !fraction.bytes().all(|digit| digit.is_ascii_digit()) {
            return None;
        }

        // Some libraries keep the part of an ID that has arrived before their connection broke.
        if fraction.len() < FRACTION_DIGITS {
            return Some(Position::Number(zxid));
        }
        Some(Position::Bookmark(Bookmark { zxid, cluster: ClusterTag(fraction.parse().ok()?) }))
    }

    /// Returns the zxid after which the client resumes, or `None` if it starts from the beginning.
    /// A bookmark of another cluster yields a zxid that this one has not reached.
    pub(crate) fn resume_zxid(self, node: &Node) -> Option<u64> {
        match self {
            Position::Start => None,
            Position::Number(id) if id & LEGACY_BITS == LEGACY_BITS => decode_legacy(node, id),
            Position::Number(zxid) => Some(zxid),
            Position::Bookmark(Bookmark { zxid, cluster }) => {
                Some(if cluster == ClusterTag::from_node(node) { zxid } else { UNREACHED })
            }
        }
    }

    /// Returns the zxid that a read has to wait for. A bookmark of another cluster requires none.
    pub(crate) fn min_zxid(self, node: &Node) -> Option<u64> {
        let is_bookmark = matches!(self, Position::Bookmark(_));
        self.resume_zxid(node).filter(|zxid| !is_bookmark || *zxid != UNREACHED)
    }
}

/// Decodes a bookmark of version 0.13.0, which is the zxid XORed with the cluster's tag. A page
/// that stays open during an upgrade resumes with one.
fn decode_legacy(node: &Node, id: u64) -> Option<u64> {
    let zxid = (id ^ (ClusterTag::from_node(node).0 | LEGACY_BITS)) >> 1;
    let no_position = !LEGACY_BITS >> 1;
    (zxid != no_position).then_some(zxid)
}

impl<'de> Deserialize<'de> for Position {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Position, D::Error> {
        let value = Value::deserialize(deserializer)?;
        if let Some(position) = value.as_str().and_then(Position::parse) {
            return Ok(position);
        }
        fields::from_value(value).map(Position::Number).map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bookmark_converts_to_the_number_of_its_zxid() {
        for zxid in [0, 1, 41, 1 << 53] {
            let text = Bookmark { zxid, cluster: ClusterTag(u64::MAX) }.to_string();
            assert_eq!(text.parse::<f64>().unwrap().to_bits(), (zxid as f64).to_bits(), "{text}");
        }
    }

    #[test]
    fn a_bookmark_that_is_cut_off_in_its_fraction_is_its_zxid() {
        let bookmark = Bookmark { zxid: 41, cluster: ClusterTag(u64::MAX) };
        let text = bookmark.to_string();
        assert_eq!(Position::parse(&text), Some(Position::Bookmark(bookmark)));

        for length in 2..text.len() {
            assert_eq!(Position::parse(&text[..length]), Some(Position::Number(41)));
        }
        for invalid in ["41.5", "41.x", ".0", "", "-1"] {
            assert_eq!(Position::parse(invalid), None, "{invalid}");
        }
    }

    #[tokio::test]
    async fn a_bookmark_of_the_previous_release_is_still_valid() {
        let node = Node::in_memory().await;
        let id = (41 << 1) ^ (ClusterTag::from_node(&node).0 | LEGACY_BITS);
        assert_eq!(Position::Number(id).resume_zxid(&node), Some(41));
        assert_eq!(Position::Number(id).min_zxid(&node), Some(41));
    }
}
