//! Compares the events of subscribers with the writes.
//!
//! A subscriber's stream has snapshots, changes and resets. The rules for each:
//! 1. zxids of changes grow, and a change does not come again after a snapshot that includes it;
//! 2. every acknowledged write between the beginning of a stretch (its snapshot) and its end comes exactly once, with its
//!    value;
//! 3. every change was written (a write of unknown outcome counts as written if a subscriber has got it);
//! 4. a snapshot has exactly what was written last before it;
//! 5. all subscribers agree on what a zxid did, also where the writers do not know.
//!
//! An etcd watcher without `prev_kv` may miss values that were replaced before it caught up
//! ([`Told::CatchUp`]). It must still get the last change of every key.
//!
//! In the end the replay of each stream is the tree ([`arrived`]): what a subscription that only says "look again" can be
//! held to, and what finds news that never came.
//!
//! A reset ends a stretch: what follows is not asked for until the next snapshot, and the number of resets is for the
//! report. Cost: O((writes + messages) log n) per subscriber.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::Verdict;

/// A value of a path after a write; `None` when it was deleted.
pub type Value = Option<u64>;

/// A write to a watched path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// Where.
    pub path: String,
    /// What; values are unique in a run.
    pub value: Value,
    /// Its place in the order; `None` for an unknown outcome.
    pub zxid: Option<u64>,
}

/// One message of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Told {
    /// All paths and their values in the state of a zxid.
    Snapshot {
        /// The state.
        zxid: u64,
        /// What is there.
        values: BTreeMap<String, u64>,
    },
    /// What one transaction did to the watched paths.
    Change {
        /// The transaction.
        zxid: u64,
        /// Paths and their values after it.
        changes: Vec<(String, Value)>,
    },
    /// Changes were skipped.
    Reset,
    /// Everything up to this zxid has been told.
    Progress {
        /// That zxid.
        zxid: u64,
    },
    /// The following changes up to this zxid may leave out values that were replaced by then.
    CatchUp {
        /// The state that the subscriber catches up with.
        zxid: u64,
    },
}

/// The history of the watched paths, and what else is allowed.
struct Truth<'a> {
    /// Acknowledged writes, by zxid.
    known: BTreeMap<u64, Vec<(&'a str, Value)>>,
    unknown: Vec<(&'a str, Value)>,
    /// Writes of unknown outcome that a subscriber has got, by zxid. They are the same for all subscribers.
    revealed: BTreeMap<u64, Vec<(String, Value)>>,
}

/// Checks the five rules for all subscribers' streams over the same paths.
pub fn check(writes: &[Written], streams: &[Vec<Told>]) -> Verdict {
    let mut truth =
        Truth { known: BTreeMap::new(), unknown: Vec::new(), revealed: BTreeMap::new() };
    for write in writes {
        match write.zxid {
            Some(zxid) => {
                truth.known.entry(zxid).or_default().push((&write.path, write.value));
            }
            None => truth.unknown.push((&write.path, write.value)),
        }
    }
    let mut violations = Vec::new();
    for (at, stream) in streams.iter().enumerate() {
        let mut say = |what: String| violations.push(format!("subscriber {at}: {what}"));
        truth.follow(stream, &mut say);
    }
    // Only now all unknown writes that a subscriber has got are known.
    for (at, stream) in streams.iter().enumerate() {
        let mut say = |what: String| violations.push(format!("subscriber {at}: {what}"));
        truth.compare_snapshots(stream, &mut say);
        truth.find_gaps(stream, &mut say);
    }
    Verdict::of(violations)
}

/// Returns the state that a stream leads to. `None` without a snapshot since the last reset.
pub fn replay(stream: &[Told]) -> Option<BTreeMap<String, u64>> {
    let mut held: Option<BTreeMap<String, u64>> = None;
    for told in stream {
        match told {
            Told::Snapshot { values, .. } => held = Some(values.clone()),
            Told::Reset => held = None,
            Told::Progress { .. } | Told::CatchUp { .. } => {}
            Told::Change { changes, .. } => {
                let Some(held) = &mut held else { continue };
                for (path, value) in changes {
                    match value {
                        Some(value) => held.insert(path.clone(), *value),
                        None => held.remove(path),
                    };
                }
            }
        }
    }
    held
}

/// Checks that the replay of each stream is the state at the end.
pub fn arrived(streams: &[Vec<Told>], tree: &BTreeMap<String, u64>) -> Verdict {
    let mut violations = Vec::new();
    for (at, stream) in streams.iter().enumerate() {
        let held = replay(stream);
        if held.as_ref() != Some(tree) {
            violations.push(format!("subscriber {at} ended with {held:?}, the tree with {tree:?}"));
        }
    }
    Verdict::of(violations)
}

/// Checks that a watch whose writes are not known can always resume, and never goes back.
///
/// gRPC's resolver for etcd stops for good when its revision is reported as compacted.
pub fn check_resumable(stream: &[Told]) -> Verdict {
    let mut violations = Vec::new();
    let mut last = 0;

    for told in stream {
        match told {
            Told::Reset => violations.push(format!("the watch could not resume after {last}")),
            Told::Change { zxid, .. } if *zxid <= last => {
                violations.push(format!("zxid {zxid} was told after {last}"));
            }
            Told::Snapshot { zxid, .. } | Told::Change { zxid, .. } | Told::Progress { zxid } => {
                last = *zxid;
            }
            Told::CatchUp { .. } => {}
        }
    }
    Verdict::of(violations)
}

impl Truth<'_> {
    /// Rules 1, 3 and 5.
    fn follow(&mut self, stream: &[Told], say: &mut impl FnMut(String)) {
        let mut last: Option<u64> = None;
        for told in stream {
            match told {
                Told::Snapshot { zxid, .. } => last = Some(*zxid),
                Told::Reset => last = None,
                Told::CatchUp { .. } => {}
                Told::Progress { zxid } => {
                    last = last.max(Some(*zxid));
                }
                Told::Change { zxid, changes } => {
                    if last.is_some_and(|last| *zxid <= last) {
                        say(format!("zxid {zxid} was told again, or late, after {last:?}"));
                    }
                    last = Some(*zxid);
                    self.explain(*zxid, changes, say);
                }
            }
        }
    }

    fn explain(&mut self, zxid: u64, changes: &[(String, Value)], say: &mut impl FnMut(String)) {
        let told: Vec<(&str, Value)> =
            changes.iter().map(|(path, value)| (path.as_str(), *value)).collect();
        if let Some(known) = self.known.get(&zxid) {
            if *known != told {
                say(format!("of zxid {zxid} {told:?} was told, but it did {known:?}"));
            }
        } else if let Some(revealed) = self.revealed.get(&zxid) {
            if revealed != changes {
                say(format!("of zxid {zxid} {told:?} was told, another was told {revealed:?}"));
            }
        } else if told.iter().all(|change| self.unknown.contains(change)) {
            self.revealed.insert(zxid, changes.to_vec());
        } else {
            say(format!("of zxid {zxid} {told:?} was told, which nobody wrote"));
        }
    }

    /// Rule 4.
    fn compare_snapshots(&self, stream: &[Told], say: &mut impl FnMut(String)) {
        for told in stream {
            let Told::Snapshot { zxid, values } = told else { continue };
            let mut expected: BTreeMap<&str, Value> = BTreeMap::new();
            let known = self.known.range(..=*zxid);
            let known = known.map(|(zxid, done)| (*zxid, done.clone()));
            let revealed = self.revealed.range(..=*zxid).map(|(zxid, done)| {
                (*zxid, done.iter().map(|(path, value)| (path.as_str(), *value)).collect())
            });
            let mut all: Vec<(u64, Vec<(&str, Value)>)> = known.chain(revealed).collect();
            all.sort_by_key(|(zxid, _)| *zxid);
            all.into_iter().for_each(|(_, done)| expected.extend(done));
            let paths = expected.keys().copied().chain(values.keys().map(String::as_str));
            for path in paths.collect::<std::collections::BTreeSet<&str>>() {
                let there = values.get(path).copied();
                let due = expected.get(path).copied().flatten();
                // A write of unknown outcome may appear first in a snapshot.
                let is_explained = self.unknown.contains(&(path, there));
                if there != due && !is_explained {
                    say(format!(
                        "the snapshot of zxid {zxid} has {there:?} at {path} and not {due:?}"
                    ));
                }
            }
        }
    }

    /// Rule 2.
    fn find_gaps(&self, stream: &[Told], say: &mut impl FnMut(String)) {
        let mut since: Option<u64> = None;
        let mut catch_up_zxid = 0;
        for told in stream {
            let (upto, includes) = match told {
                Told::Snapshot { zxid, .. } => {
                    since = Some(*zxid);
                    continue;
                }
                Told::Reset => {
                    since = None;
                    continue;
                }
                Told::CatchUp { zxid } => {
                    catch_up_zxid = *zxid;
                    continue;
                }
                Told::Change { zxid, .. } => (*zxid, true),
                Told::Progress { zxid } => (*zxid, false),
            };
            if let Some(from) = since.filter(|from| *from < upto) {
                let skipped = |zxid: &u64| *zxid > from && (*zxid < upto || !includes);
                let known = self.known.range(from..=upto).map(|(zxid, _)| *zxid);
                let revealed = self.revealed.range(from..=upto).map(|(zxid, _)| *zxid);
                for zxid in known.chain(revealed).filter(skipped) {
                    if !self.is_replaced(zxid, catch_up_zxid) {
                        say(format!("zxid {zxid} was not told between {from} and {upto}"));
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

    use super::{Told, Value, Written, arrived, check, check_resumable};
    use crate::check::Verdict;

    fn put(path: &str, zxid: u64) -> Told {
        Told::Change { zxid, changes: vec![(path.into(), Some(zxid))] }
    }

    fn start() -> Told {
        Told::Snapshot { zxid: 1, values: BTreeMap::new() }
    }

    #[test]
    fn a_catch_up_may_leave_out_only_values_that_were_replaced_by_then() {
        let writes = [("a", 2), ("b", 3), ("a", 4)].map(|(path, zxid)| Written {
            path: path.into(),
            value: Some(zxid),
            zxid: Some(zxid),
        });
        let judge = |rest: &[Told]| check(&writes, &[[&[start()], rest].concat()]);

        assert!(judge(&[Told::CatchUp { zxid: 4 }, put("b", 3), put("a", 4)]).is_ok());
        assert!(judge(&[put("b", 3), put("a", 4)]).is_violated());
        assert!(judge(&[Told::CatchUp { zxid: 3 }, put("b", 3), put("a", 4)]).is_violated());
        assert!(judge(&[Told::CatchUp { zxid: 4 }, put("a", 4)]).is_violated());
    }

    #[test]
    fn a_watch_that_is_compacted_or_goes_back_is_not_resumable() {
        assert!(check_resumable(&[start(), put("a", 2), put("a", 5)]).is_ok());
        assert!(check_resumable(&[start(), put("a", 2), Told::Reset]).is_violated());
        assert!(check_resumable(&[start(), put("a", 5), put("a", 5)]).is_violated());
    }

    fn write(path: &str, value: Value, zxid: Option<u64>) -> Written {
        Written { path: path.into(), value, zxid }
    }

    fn change(zxid: u64, path: &str, value: Value) -> Told {
        Told::Change { zxid, changes: vec![(path.into(), value)] }
    }

    fn snapshot(zxid: u64, values: &[(&str, u64)]) -> Told {
        let values = values.iter().map(|(path, value)| ((*path).to_owned(), *value));
        Told::Snapshot { zxid, values: BTreeMap::from_iter(values) }
    }

    fn three() -> Vec<Written> {
        let write = |path, value, zxid| write(path, value, Some(zxid));
        vec![write("/a", Some(1), 5), write("/b", Some(2), 6), write("/a", None, 8)]
    }

    fn one(stream: Vec<Told>) -> Verdict {
        check(&three(), &[stream])
    }

    #[test]
    fn a_whole_stream_is_good_and_so_is_one_with_a_reset_and_a_snapshot() {
        let whole = vec![
            snapshot(4, &[]),
            change(5, "/a", Some(1)),
            change(6, "/b", Some(2)),
            change(8, "/a", None),
            Told::Progress { zxid: 9 },
        ];
        assert_eq!(one(whole), Verdict::Ok);
        let reset = vec![
            snapshot(5, &[("/a", 1)]),
            Told::Reset,
            snapshot(8, &[("/b", 2)]),
            Told::Progress { zxid: 9 },
        ];
        assert_eq!(one(reset), Verdict::Ok);
    }

    #[test]
    fn gaps_doubles_and_changes_that_nobody_made_are_found() {
        let first = || vec![snapshot(4, &[]), change(5, "/a", Some(1))];
        let with = |more: Vec<Told>| one([first(), more].concat());
        assert!(with(vec![change(8, "/a", None)]).is_violated(), "a gap");
        assert!(with(vec![Told::Progress { zxid: 6 }]).is_violated(), "a gap at the end");
        assert!(with(vec![change(5, "/a", Some(1))]).is_violated(), "a double");
        assert!(with(vec![change(6, "/b", Some(3))]).is_violated(), "another value");
        let foreign = vec![change(6, "/b", Some(2)), change(7, "/b", Some(9))];
        assert!(with(foreign).is_violated(), "nobody's");
    }

    #[test]
    fn a_snapshot_that_lacks_what_was_written_is_found() {
        assert!(one(vec![snapshot(6, &[("/a", 1)])]).is_violated());
        assert!(one(vec![snapshot(8, &[("/a", 1), ("/b", 2)])]).is_violated());
    }

    #[test]
    fn what_is_unknown_to_its_writer_is_the_same_for_all_subscribers() {
        let writes = [write("/a", Some(1), Some(5)), write("/a", Some(2), None)];
        let told = |zxid| vec![snapshot(5, &[("/a", 1)]), change(zxid, "/a", Some(2))];
        assert_eq!(check(&writes, &[told(6), told(6)]), Verdict::Ok);
        let silent = vec![snapshot(5, &[("/a", 1)]), Told::Progress { zxid: 7 }];
        assert!(check(&writes, &[told(6), silent]).is_violated());
    }

    #[test]
    fn a_replay_that_lacks_the_last_news_is_found() {
        let tree = BTreeMap::from([("/b".to_owned(), 2)]);
        let whole =
            vec![snapshot(5, &[("/a", 1)]), change(6, "/b", Some(2)), change(8, "/a", None)];
        assert_eq!(arrived(std::slice::from_ref(&whole), &tree), Verdict::Ok);
        assert!(arrived(&[whole[..2].to_vec()], &tree).is_violated());
        assert!(arrived(&[[whole, vec![Told::Reset]].concat()], &tree).is_violated());
    }
}
