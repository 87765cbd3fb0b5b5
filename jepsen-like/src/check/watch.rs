//! Compares the notifications that subscribers received with the writes.
//!
//! A subscriber's stream consists of snapshots, changes and resets. Every stream must obey these
//! rules:
//!
//! 1. The zxids of changes increase, and no change is repeated after a snapshot that includes it.
//! 2. Within a segment, which starts with a snapshot, every acknowledged write is delivered exactly
//!    once, with its value.
//! 3. Every change was written. A write with an unknown outcome counts as written once a subscriber
//!    has received it.
//! 4. A snapshot contains exactly the latest writes before it.
//! 5. All subscribers agree on what each zxid did, even if the writer does not know.
//!
//! An etcd watcher without `prev_kv` may miss values that were replaced before it caught up
//! ([`Notification::CatchUp`]). It must still get the last change of every key.
//!
//! Finally, replaying each stream must yield the final tree ([`check_converged`]). This catches
//! notifications that never arrived, and also applies to subscriptions that only tell the client to
//! read again.
//!
//! A reset ends a segment. Nothing is required until the next snapshot, and the number of resets is
//! only of interest to the report.
//!
//! Runs in O((writes + messages) log n) per subscriber.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::Verdict;

/// The value of a path after a write, or `None` if the write deleted it.
pub type Value = Option<u64>;

/// A write to a watched path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchedWrite {
    /// The path that was written.
    pub path: String,
    /// The new value. Values are unique in a run.
    pub value: Value,
    /// The zxid of the write, or `None` if its outcome is unknown.
    pub zxid: Option<u64>,
}

/// One message in a subscriber's stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Notification {
    /// The state of all watched paths at a zxid.
    Snapshot {
        /// The zxid of the state.
        zxid: u64,
        /// The value of each existing path.
        values: BTreeMap<String, u64>,
    },
    /// What one transaction did to the watched paths.
    Change {
        /// The zxid of the transaction.
        zxid: u64,
        /// The changed paths and their new values.
        changes: Vec<(String, Value)>,
    },
    /// Changes were skipped.
    Reset,
    /// All changes up to `zxid` have been delivered.
    Progress {
        /// The zxid that the stream has reached.
        zxid: u64,
    },
    /// The following changes up to `zxid` may omit values that were replaced by then.
    CatchUp {
        /// The zxid that the subscriber is catching up to.
        zxid: u64,
    },
}

/// Everything that is known about the writes to the watched paths.
struct WriteLog<'a> {
    /// Acknowledged writes, by zxid.
    known: BTreeMap<u64, Vec<(&'a str, Value)>>,

    /// Writes with an unknown outcome.
    unknown: Vec<(&'a str, Value)>,
    /// Writes with an unknown outcome that some subscriber received, by zxid. All subscribers must
    /// agree on these.
    revealed: BTreeMap<u64, Vec<(String, Value)>>,
}

/// Checks the module's five rules. All `streams` watch the same paths.
pub fn check(writes: &[WatchedWrite], streams: &[Vec<Notification>]) -> Verdict {
    let mut truth =
        WriteLog { known: BTreeMap::new(), unknown: Vec::new(), revealed: BTreeMap::new() };
    for write in writes {
        match write.zxid {
            Some(zxid) => {
                truth.known.entry(zxid).or_default().push((&write.path, write.value));
            }
            None => truth.unknown.push((&write.path, write.value)),
        }
    }

    let mut violations = Vec::new();
    for (index, stream) in streams.iter().enumerate() {
        let mut report =
            |violation: String| violations.push(format!("subscriber {index}: {violation}"));
        truth.check_changes(stream, &mut report);
    }

    // The remaining rules need a second pass, once all streams have revealed their unknown writes.
    for (index, stream) in streams.iter().enumerate() {
        let mut report =
            |violation: String| violations.push(format!("subscriber {index}: {violation}"));
        truth.check_snapshots(stream, &mut report);
        truth.check_gaps(stream, &mut report);
    }

    Verdict::from_violations(violations)
}

/// Returns the state that results from applying `stream`, or `None` if it has no snapshot since the
/// last reset.
pub fn replay(stream: &[Notification]) -> Option<BTreeMap<String, u64>> {
    let mut state: Option<BTreeMap<String, u64>> = None;
    for notification in stream {
        match notification {
            Notification::Snapshot { values, .. } => state = Some(values.clone()),
            Notification::Reset => state = None,
            Notification::Progress { .. } | Notification::CatchUp { .. } => {}
            Notification::Change { changes, .. } => {
                let Some(state) = &mut state else { continue };
                for (path, value) in changes {
                    match value {
                        Some(value) => state.insert(path.clone(), *value),
                        None => state.remove(path),
                    };
                }
            }
        }
    }
    state
}

/// Checks that replaying each stream yields `tree`, the final state.
pub fn check_converged(streams: &[Vec<Notification>], tree: &BTreeMap<String, u64>) -> Verdict {
    let mut violations = Vec::new();
    for (index, stream) in streams.iter().enumerate() {
        let state = replay(stream);
        if state.as_ref() != Some(tree) {
            violations.push(format!(
                "subscriber {index} ended with {state:?}, but the tree has {tree:?}"
            ));
        }
    }
    Verdict::from_violations(violations)
}

/// Checks that a watch can always resume and never goes backwards. This needs no knowledge of the
/// writes.
///
/// gRPC's etcd resolver stops permanently if its revision is reported as compacted.
pub fn check_resumable(stream: &[Notification]) -> Verdict {
    let mut violations = Vec::new();
    let mut last = 0;

    for notification in stream {
        match notification {
            Notification::Reset => {
                violations.push(format!("the watch could not resume after {last}"))
            }
            Notification::Change { zxid, .. } if *zxid <= last => {
                violations.push(format!("zxid {zxid} was delivered after {last}"));
            }
            Notification::Snapshot { zxid, .. }
            | Notification::Change { zxid, .. }
            | Notification::Progress { zxid } => {
                last = *zxid;
            }
            Notification::CatchUp { .. } => {}
        }
    }
    Verdict::from_violations(violations)
}

impl WriteLog<'_> {
    /// Checks rules 1, 3 and 5.
    fn check_changes(&mut self, stream: &[Notification], report: &mut impl FnMut(String)) {
        let mut last: Option<u64> = None;
        for notification in stream {
            match notification {
                Notification::Snapshot { zxid, .. } => last = Some(*zxid),
                Notification::Reset => last = None,
                Notification::CatchUp { .. } => {}
                Notification::Progress { zxid } => {
                    last = last.max(Some(*zxid));
                }
                Notification::Change { zxid, changes } => {
                    if last.is_some_and(|last| *zxid <= last) {
                        report(format!(
                            "zxid {zxid} was delivered twice or out of order, after {last:?}"
                        ));
                    }
                    last = Some(*zxid);
                    self.check_change(*zxid, changes, report);
                }
            }
        }
    }

    /// Checks that some write explains the `changes` that were delivered for `zxid`. If that write
    /// had an unknown outcome, records it as revealed.
    fn check_change(
        &mut self,
        zxid: u64,
        changes: &[(String, Value)],
        report: &mut impl FnMut(String),
    ) {
        let received: Vec<(&str, Value)> =
            changes.iter().map(|(path, value)| (path.as_str(), *value)).collect();

        if let Some(known) = self.known.get(&zxid) {
            if *known != received {
                report(format!(
                    "zxid {zxid} was delivered as {received:?}, but the transaction was {known:?}"
                ));
            }
        } else if let Some(revealed) = self.revealed.get(&zxid) {
            if revealed != changes {
                report(format!(
                    "zxid {zxid} was delivered as {received:?}, but another subscriber \
                         received {revealed:?}"
                ));
            }
        } else if received.iter().all(|change| self.unknown.contains(change)) {
            self.revealed.insert(zxid, changes.to_vec());
        } else {
            report(format!("zxid {zxid} was delivered as {received:?}, which no client wrote"));
        }
    }

    /// Checks rule 4.
    fn check_snapshots(&self, stream: &[Notification], report: &mut impl FnMut(String)) {
        for notification in stream {
            let Notification::Snapshot { zxid, values } = notification else { continue };

            // Replay all writes up to the snapshot's zxid.
            let mut expected: BTreeMap<&str, Value> = BTreeMap::new();
            let known = self.known.range(..=*zxid);
            let known = known.map(|(zxid, writes)| (*zxid, writes.clone()));
            let revealed = self.revealed.range(..=*zxid).map(|(zxid, writes)| {
                (*zxid, writes.iter().map(|(path, value)| (path.as_str(), *value)).collect())
            });
            let mut all: Vec<(u64, Vec<(&str, Value)>)> = known.chain(revealed).collect();
            all.sort_by_key(|(zxid, _)| *zxid);
            for (_, writes) in all {
                expected.extend(writes);
            }

            let paths = expected.keys().copied().chain(values.keys().map(String::as_str));
            for path in paths.collect::<std::collections::BTreeSet<&str>>() {
                let actual = values.get(path).copied();
                let due = expected.get(path).copied().flatten();
                // A write with an unknown outcome may first show up in a snapshot.
                let is_explained = self.unknown.contains(&(path, actual));
                if actual != due && !is_explained {
                    report(format!(
                        "the snapshot at zxid {zxid} has {actual:?} at {path} instead of {due:?}"
                    ));
                }
            }
        }
    }

    /// Checks rule 2.
    fn check_gaps(&self, stream: &[Notification], report: &mut impl FnMut(String)) {
        let mut since: Option<u64> = None;
        let mut catch_up_zxid = 0;
        for notification in stream {
            let (upto, is_change) = match notification {
                Notification::Snapshot { zxid, .. } => {
                    since = Some(*zxid);
                    continue;
                }
                Notification::Reset => {
                    since = None;
                    continue;
                }
                Notification::CatchUp { zxid } => {
                    catch_up_zxid = *zxid;
                    continue;
                }
                Notification::Change { zxid, .. } => (*zxid, true),
                Notification::Progress { zxid } => (*zxid, false),
            };

            // Any write between the previous message and this one was skipped. A change delivers
            // its own zxid, but a progress message does not.
            if let Some(from) = since.filter(|from| *from < upto) {
                let skipped = |zxid: &u64| *zxid > from && (*zxid < upto || !is_change);
                let known = self.known.range(from..=upto).map(|(zxid, _)| *zxid);
                let revealed = self.revealed.range(from..=upto).map(|(zxid, _)| *zxid);
                for zxid in known.chain(revealed).filter(skipped) {
                    if !self.is_replaced(zxid, catch_up_zxid) {
                        report(format!("zxid {zxid} was not delivered between {from} and {upto}"));
                    }
                }
            }

            since = since.map(|from| from.max(upto));
        }
    }

    /// Returns whether every path that `zxid` wrote may have been written again by `upto`.
    fn is_replaced(&self, zxid: u64, upto: u64) -> bool {
        if zxid >= upto {
            return false;
        }

        let later = self.paths_written(zxid + 1..=upto);
        let is_unknown = |path: &str| self.unknown.iter().any(|(other, _)| *other == path);
        self.paths_written(zxid..=zxid).iter().all(|path| later.contains(path) || is_unknown(path))
    }

    fn paths_written(&self, zxids: RangeInclusive<u64>) -> Vec<&str> {
        let known = self.known.range(zxids.clone()).flat_map(|(_, writes)| writes);
        let revealed = self.revealed.range(zxids).flat_map(|(_, writes)| writes);
        known.map(|(path, _)| *path).chain(revealed.map(|(path, _)| path.as_str())).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{Notification, Value, WatchedWrite, check, check_converged, check_resumable};
    use crate::check::Verdict;

    fn put(path: &str, zxid: u64) -> Notification {
        Notification::Change { zxid, changes: vec![(path.into(), Some(zxid))] }
    }

    fn start() -> Notification {
        Notification::Snapshot { zxid: 1, values: BTreeMap::new() }
    }

    #[test]
    fn a_catch_up_may_leave_out_only_values_that_were_replaced_by_then() {
        let writes = [("a", 2), ("b", 3), ("a", 4)].map(|(path, zxid)| WatchedWrite {
            path: path.into(),
            value: Some(zxid),
            zxid: Some(zxid),
        });
        let judge = |rest: &[Notification]| check(&writes, &[[&[start()], rest].concat()]);

        assert!(judge(&[Notification::CatchUp { zxid: 4 }, put("b", 3), put("a", 4)]).is_ok());
        assert!(judge(&[put("b", 3), put("a", 4)]).is_violated());
        assert!(
            judge(&[Notification::CatchUp { zxid: 3 }, put("b", 3), put("a", 4)]).is_violated()
        );
        assert!(judge(&[Notification::CatchUp { zxid: 4 }, put("a", 4)]).is_violated());
    }

    #[test]
    fn a_watch_that_is_compacted_or_goes_back_is_not_resumable() {
        assert!(check_resumable(&[start(), put("a", 2), put("a", 5)]).is_ok());
        assert!(check_resumable(&[start(), put("a", 2), Notification::Reset]).is_violated());
        assert!(check_resumable(&[start(), put("a", 5), put("a", 5)]).is_violated());
    }

    fn write(path: &str, value: Value, zxid: Option<u64>) -> WatchedWrite {
        WatchedWrite { path: path.into(), value, zxid }
    }

    fn change(zxid: u64, path: &str, value: Value) -> Notification {
        Notification::Change { zxid, changes: vec![(path.into(), value)] }
    }

    fn snapshot(zxid: u64, values: &[(&str, u64)]) -> Notification {
        let values = values.iter().map(|(path, value)| ((*path).to_owned(), *value));
        Notification::Snapshot { zxid, values: BTreeMap::from_iter(values) }
    }

    fn three_writes() -> Vec<WatchedWrite> {
        let write = |path, value, zxid| write(path, value, Some(zxid));
        vec![write("/a", Some(1), 5), write("/b", Some(2), 6), write("/a", None, 8)]
    }

    fn check_stream(stream: Vec<Notification>) -> Verdict {
        check(&three_writes(), &[stream])
    }

    #[test]
    fn complete_streams_and_resets_followed_by_a_snapshot_are_accepted() {
        let whole = vec![
            snapshot(4, &[]),
            change(5, "/a", Some(1)),
            change(6, "/b", Some(2)),
            change(8, "/a", None),
            Notification::Progress { zxid: 9 },
        ];
        assert_eq!(check_stream(whole), Verdict::Ok);

        let reset = vec![
            snapshot(5, &[("/a", 1)]),
            Notification::Reset,
            snapshot(8, &[("/b", 2)]),
            Notification::Progress { zxid: 9 },
        ];
        assert_eq!(check_stream(reset), Verdict::Ok);
    }

    #[test]
    fn gaps_duplicates_and_invented_changes_are_rejected() {
        let first = || vec![snapshot(4, &[]), change(5, "/a", Some(1))];
        let with = |more: Vec<Notification>| check_stream([first(), more].concat());

        assert!(with(vec![change(8, "/a", None)]).is_violated(), "a gap");
        assert!(with(vec![Notification::Progress { zxid: 6 }]).is_violated(), "a gap at the end");
        assert!(with(vec![change(5, "/a", Some(1))]).is_violated(), "a double");
        assert!(with(vec![change(6, "/b", Some(3))]).is_violated(), "wrong value");
        let foreign = vec![change(6, "/b", Some(2)), change(7, "/b", Some(9))];
        assert!(with(foreign).is_violated(), "nobody's");
    }

    #[test]
    fn a_snapshot_that_misses_a_write_is_rejected() {
        assert!(check_stream(vec![snapshot(6, &[("/a", 1)])]).is_violated());
        assert!(check_stream(vec![snapshot(8, &[("/a", 1), ("/b", 2)])]).is_violated());
    }

    #[test]
    fn all_subscribers_must_agree_on_a_write_with_an_unknown_outcome() {
        let writes = [write("/a", Some(1), Some(5)), write("/a", Some(2), None)];
        let stream = |zxid| vec![snapshot(5, &[("/a", 1)]), change(zxid, "/a", Some(2))];
        assert_eq!(check(&writes, &[stream(6), stream(6)]), Verdict::Ok);
        let silent = vec![snapshot(5, &[("/a", 1)]), Notification::Progress { zxid: 7 }];
        assert!(check(&writes, &[stream(6), silent]).is_violated());
    }

    #[test]
    fn a_replay_that_misses_the_last_change_is_rejected() {
        let tree = BTreeMap::from([("/b".to_owned(), 2)]);
        let whole =
            vec![snapshot(5, &[("/a", 1)]), change(6, "/b", Some(2)), change(8, "/a", None)];
        assert_eq!(check_converged(std::slice::from_ref(&whole), &tree), Verdict::Ok);
        assert!(check_converged(&[whole[..2].to_vec()], &tree).is_violated());
        assert!(
            check_converged(&[[whole, vec![Notification::Reset]].concat()], &tree).is_violated()
        );
    }
}
