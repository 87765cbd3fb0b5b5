//! Compares what clients were told about their writes with what was committed.
//!
//! The data of each write is a unique label, by which it is found among the committed changes.

use std::collections::{BTreeMap, BTreeSet};

use roost::tree::Tree;
use roost::types::EventKind;

use super::States;
use crate::check::Checker;
use crate::faults::Conditions;
use crate::timeline::seconds;

/// The lock that fenced writes depend on.
pub(crate) const LOCK: &str = "/locks/job";

/// How long after its client has left a write may still get ahead of newer ones.
const LATE_US_MAX: u64 = 10_000_000;
/// While a majority is connected, no write is overtaken by one that was sent this much later.
const OVERTAKEN_US_MAX: u64 = 5_000_000;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Outcome {
    #[default]
    Unknown,
    /// The client has got its result from a node that had to serve it.
    Served,
    Rejected,
    /// The client has left at this time, without knowing the result.
    Abandoned(u64),
    /// A ZooKeeper client has hung up, and nothing excuses the loss of its last writes. They are
    /// expected by the given zxid.
    DueBy(u64),
}

#[derive(Debug, Default)]
pub(crate) struct Write {
    pub(crate) sent_us: u64,
    /// The highest zxid that the client had seen by then.
    pub(crate) sent_after: u64,
    pub(crate) outcome: Outcome,
    /// The label of the write before it in a ZooKeeper client's pipeline.
    pub(crate) predecessor: Option<String>,
    /// The fencing token that it depends on.
    pub(crate) fence: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Writes {
    pub(crate) by_label: BTreeMap<String, Write>,
}

/// Returns the fencing token that holds the lock, which is that of its oldest candidate.
pub(crate) fn lock_holder(tree: &Tree) -> Option<u64> {
    tree.descendants(LOCK).map(|(_, candidate)| candidate.stat().czxid.0).min()
}

/// The zxids at which each label was written.
type Commits<'a> = BTreeMap<&'a [u8], BTreeSet<u64>>;

impl Writes {
    pub(super) fn check(
        &self,
        history: &Checker,
        conditions: &Conditions,
        states: &States,
    ) -> Vec<String> {
        let mut commits = Commits::new();
        for (zxid, changes) in &history.log {
            for change in changes.iter().filter(|change| change.kind != EventKind::Deleted) {
                commits.entry(&change.data).or_default().insert(*zxid);
            }
        }

        let mut violations = self.check_presence(&commits, &history.covered(), states);
        violations.extend(self.check_order(&commits, conditions));
        violations
    }

    /// Checks how often each write was applied. All changes within `covered` are known.
    fn check_presence(
        &self,
        commits: &Commits<'_>,
        covered: &[(u64, u64)],
        states: &States,
    ) -> Vec<String> {
        let is_missing = |label: &String, by: u64| match commits.get(label.as_bytes()) {
            Some(zxids) => zxids.first() > Some(&by),
            None => {
                let after = self.by_label[label].sent_after;
                covered.iter().any(|(from, upto)| *from <= after && by <= *upto)
            }
        };

        let mut violations = Vec::new();
        for (label, write) in &self.by_label {
            if matches!(write.outcome, Outcome::DueBy(zxid) if is_missing(label, zxid)) {
                violations.push(format!("a write was dropped with its connection: {label}"));
            }
            let Some(zxids) = commits.get(label.as_bytes()) else { continue };
            let zxid = *zxids.first().expect("the write was applied");

            if zxids.len() > 1 {
                violations.push(format!("a write was applied twice: {label} at {zxids:?}"));
            }
            if matches!(write.outcome, Outcome::Rejected) {
                violations.push(format!("a rejected write was applied: {label} at zxid {zxid}"));
            }
            if write.predecessor.as_ref().is_some_and(|earlier| is_missing(earlier, zxid)) {
                violations.push(format!("a write was applied without its predecessor: {label}"));
            }
            if write.fence.is_some() && write.fence != lock_holder(&states.at(zxid)) {
                violations.push(format!("a former holder of the lock has written {label}"));
            }
        }
        violations
    }

    /// Checks that no write was applied after one that is much newer.
    fn check_order(&self, commits: &Commits<'_>, conditions: &Conditions) -> Vec<String> {
        let by_zxid = self.by_label.iter().filter_map(|(label, write)| {
            Some((*commits.get(label.as_bytes())?.first()?, (label.as_str(), write)))
        });

        let mut violations = Vec::new();
        let (mut newest_us, mut newest) = (0, "");
        for (label, write) in by_zxid.collect::<BTreeMap<_, _>>().into_values() {
            let (problem, limit_us) = match write.outcome {
                Outcome::Served => ("a write has starved", write.sent_us + OVERTAKEN_US_MAX),
                Outcome::Abandoned(left_us) => {
                    ("a write has landed late", conditions.end_of_unpaused(left_us, LATE_US_MAX))
                }
                _ => ("", u64::MAX),
            };

            if newest_us > limit_us {
                let (old, new) = (seconds(write.sent_us), seconds(newest_us));
                violations.push(format!("{problem}: {label} of {old} follows {newest} of {new}"));
            }
            if write.sent_us > newest_us {
                (newest_us, newest) = (write.sent_us, label);
            }
        }
        violations
    }
}
