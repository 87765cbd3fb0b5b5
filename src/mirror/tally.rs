//! A mirror's results and progress.

use std::fmt;
use std::sync::atomic::AtomicU64;

use serde::Serialize;

use super::quantity;

/// The maximum number of differences that are kept with their paths. Any more are only counted.
const EXAMPLES_MAX: usize = 1_000;

/// A difference between source and target, or the reason for one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Difference {
    /// The path in the source, or in the target for a znode that only exists there.
    pub path: String,
    /// What differs, or why the znode was not copied.
    pub what: String,
    /// The path relative to the root of the mirrored subtree.
    #[serde(skip)]
    pub(super) relative: String,
}

/// The results of a mirror run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Summary {
    /// The number of znodes in the source.
    pub znodes: u64,
    /// The number of znodes created in the target.
    pub created: u64,
    /// The number of znodes changed in the target.
    pub changed: u64,
    /// The number of znodes deleted from the target.
    pub deleted: u64,
    /// The number of ephemeral znodes that were skipped, because nothing would delete their copies.
    pub ephemerals_left_out: u64,
    /// The number of remaining differences.
    pub differences: u64,
    /// The first of the remaining differences.
    pub examples: Vec<Difference>,
}

impl Summary {
    pub(super) fn add(&mut self, relative: &str, path: String, what: String) {
        let difference = Difference { path, what, relative: relative.to_owned() };
        if !self.examples.contains(&difference) {
            self.differences += 1;
            if self.examples.len() < EXAMPLES_MAX {
                self.examples.push(difference);
            }
        }
    }
}

impl fmt::Display for Summary {
    /// Formats the counts as one sentence.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { znodes, created, changed, deleted, ephemerals_left_out, .. } = self;
        let znodes = quantity(*znodes, "znode", "znodes");
        write!(f, "{znodes}: {created} created, {changed} changed, {deleted} deleted")?;
        match ephemerals_left_out {
            0 => Ok(()),
            1 => f.write_str(
                "; 1 ephemeral znode not copied, because only --follow deletes it with its original",
            ),
            left_out => write!(
                f,
                "; {left_out} ephemeral znodes not copied, because only --follow deletes them with their originals"
            ),
        }
    }
}

/// A mirror's live progress, which other tasks can read at any time.
#[derive(Debug, Default)]
pub struct Progress {
    /// The number of znodes compared in the current pass.
    pub znodes: AtomicU64,
    /// The number of known changes that have not been copied yet.
    pub pending: AtomicU64,
    /// When the target was last known to be up to date, in ms on the mirror's clock. 0 if it never
    /// was.
    pub current_ms: AtomicU64,
}
