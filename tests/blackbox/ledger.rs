//! Records the responses that one client has received, and checks that the cluster's contents are
//! consistent with them.

use std::collections::{BTreeMap, BTreeSet};

use roost::client::model::Child;

/// The history of a znode that is only written with a version condition. Each version therefore has
/// exactly one value, even if some responses were lost.
#[derive(Debug, Default)]
pub(crate) struct Chain {
    /// The last version and value that were acknowledged or read.
    known: Option<(i32, u64)>,
    /// The expected version and the value of each write that may have been applied since.
    attempts: Vec<(i32, u64)>,
}

impl Chain {
    pub(crate) fn attempt(&mut self, expected: i32, value: u64) {
        self.attempts.push((expected, value));
    }

    /// Records an acknowledged write or the result of a linearizable read. Fails if a correct
    /// cluster could not have returned it.
    pub(crate) fn learn(&mut self, version: i32, value: u64) -> Result<(), String> {
        self.check(version, value)?;
        self.known = Some((version, value));
        self.attempts.retain(|(expected, _)| *expected >= version);
        Ok(())
    }

    /// Checks that `version` can have `value`.
    pub(crate) fn check(&self, version: i32, value: u64) -> Result<(), String> {
        let is_known = self.known == Some((version, value));
        let is_later = self.known.is_none_or(|(known, _)| version > known);
        let is_attempt = self.attempts.contains(&(version - 1, value));

        if is_known || (is_later && is_attempt) {
            return Ok(());
        }
        Err(format!("version {version} is {value}, known are {self:?}"))
    }

    /// Returns whether an earlier write may have been applied without its response arriving.
    pub(crate) fn is_uncertain(&self) -> bool {
        self.attempts.len() > 1
    }
}

/// A session and its ephemeral znodes.
#[derive(Debug)]
pub(crate) struct Lease {
    pub(crate) token: String,
    pub(crate) ephemerals: BTreeSet<String>,
    /// Whether the cluster has reported that the session has ended.
    pub(crate) has_ended: bool,
}

/// Everything that one client has learned from its responses.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) chains: BTreeMap<String, Chain>,
    /// The names that were created and have not been deleted.
    pub(crate) created: BTreeSet<String>,
    /// The names that were deleted. Names are never reused.
    pub(crate) deleted: BTreeSet<String>,
    /// The paths that the cluster assigned to sequential znodes.
    pub(crate) sequential: Vec<String>,
    /// The client's sessions, keyed by ID.
    pub(crate) leases: BTreeMap<String, Lease>,
    /// Descriptions of the responses that a correct cluster would not have given.
    pub(crate) violations: Vec<String>,
    /// The number of requests that failed with an unknown outcome.
    pub(crate) unknown: u64,
}

/// The cluster's ephemeral znodes, with its sessions as read both before and after them.
pub(crate) struct LiveState {
    pub(crate) sessions_before: BTreeSet<String>,
    /// The owning session of each ephemeral znode, keyed by name.
    pub(crate) ephemerals: BTreeMap<String, String>,
    pub(crate) sessions_after: BTreeSet<String>,
}

impl Ledger {
    /// Checks the `children` of this client's own znode against the responses that it has received.
    pub(crate) fn check_own(&mut self, children: &[Child]) {
        let mut found = BTreeSet::new();
        for child in children {
            found.insert(child.name.as_str());
            let (Some(chain), Some(stat)) = (self.chains.get(&child.name), &child.stat) else {
                continue;
            };
            let value = child.payload.0.as_deref().map(String::from_utf8_lossy);
            let value = value.and_then(|text| text.parse().ok()).unwrap_or(u64::MAX);
            if let Err(reason) = chain.check(stat.version, value) {
                self.violations.push(format!("{}: {reason}", child.name));
            }
        }

        let is_missing = |name: &&String| !found.contains(name.as_str());
        let acked = self.chains.iter().filter(|(_, chain)| chain.known.is_some());
        let missing = acked.map(|(name, _)| name).chain(&self.created).filter(is_missing);
        self.violations.extend(missing.map(|name| format!("{name} was acknowledged and is lost")));

        let undone = self.deleted.iter().filter(|name| found.contains(name.as_str()));
        self.violations.extend(undone.map(|name| format!("{name} was deleted and is there")));
    }

    /// Checks the cluster's ephemeral znodes against the responses that this client has received
    /// about its own.
    pub(crate) fn check_leases(&mut self, live: &LiveState) {
        for (session, lease) in &self.leases {
            for name in &lease.ephemerals {
                let owner = live.ephemerals.get(name);
                if lease.has_ended && owner.is_some() {
                    self.violations.push(format!("{name} has outlived its session {session}"));
                }
                // A session that still exists afterwards must have existed throughout.
                if live.sessions_after.contains(session) && owner != Some(session) {
                    self.violations.push(format!("{name} of the living session {session} is lost"));
                }
            }
        }
    }
}
