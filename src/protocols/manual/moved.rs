//! Leads the names that earlier releases gave to pages and sections to their successors.
//!
//! Such names outlive a release: they are in alert rules, runbooks and bookmarks, and in the
//! messages of nodes that have not been upgraded yet. `moved.txt` lists them.

use std::collections::BTreeMap;
use std::sync::LazyLock;

/// Maps each former name to today's. Both have the form `PAGE` or `PAGE#anchor`.
pub(super) static MOVED: LazyLock<BTreeMap<&str, &str>> = LazyLock::new(|| {
    let lines = include_str!("moved.txt").lines();
    let entries = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    entries.map(|line| line.split_once(' ').expect("each line has two names")).collect()
});

/// Returns today's name for a former `PAGE` or `PAGE#anchor`, ignoring case.
pub(super) fn successor(name: &str) -> Option<&'static str> {
    MOVED.iter().find(|(former, _)| former.eq_ignore_ascii_case(name)).map(|(_, today)| *today)
}

/// Returns the former names of the page `name`.
pub(super) fn former_pages(name: &str) -> impl Iterator<Item = &'static str> {
    let moves =
        MOVED.iter().filter(move |(former, today)| **today == name && !former.contains('#'));
    moves.map(|(former, _)| *former)
}
