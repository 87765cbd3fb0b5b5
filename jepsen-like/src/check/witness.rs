//! Checks all keys together, in the order that the server reports. The zxids in its responses are
//! the witness.
//!
//! The rules are:
//!
//! 1. No two writes have the same zxid.
//! 2. *Real time*: the zxid of a linearizable read is at least that of every operation that ended
//!    before it began. The zxid of a write is strictly greater.
//! 3. *Replay*: in zxid order, every write was legal (a create found no znode, a conditional write
//!    found its expected version), and every returned version matches the replay.
//! 4. Every read saw exactly the replayed state at its zxid: value, version, czxid and mzxid. This
//!    also applies to stale reads, whose state may be old but not wrong.
//!
//! Rejections carry no zxid, so they are left to `wgl`.
//!
//! Writes with an unknown outcome are handled as follows. Each value is written only once per run,
//! and a read returns the zxid (`mzxid`) that wrote its value. So an unknown write that was
//! observed has a known position, as does a create whose `czxid` was observed. An unobserved write
//! is assumed not to have happened. However, it may have been overwritten before anyone saw it, so
//! a key's version may skip once for each such write, and a key may be set after an unknown create.
//! An unknown delete leaves no trace. Once it has started, a read that finds nothing is accepted
//! here, and only `wgl` checks it.
//!
//! Runs in O(n log n).

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ptr;

use super::{Verdict, format_time};
use crate::history::Outcome;
use crate::history::kv::{KvCall, KvOp, KvResponse, Seen};

/// The effect of a write operation on one key.
#[derive(Clone, Debug)]
struct Write<'a> {
    op: &'a KvOp,
    key: &'a str,
    /// The new value, or `None` for a delete.
    value: Option<u64>,
    creates: bool,
    /// The version that a conditional write expected.
    expected_version: Option<i32>,
    /// The resulting version, as reported by the server.
    version: Option<i32>,
}

/// Checks the module's four rules. `history` must include the creation of its znodes, because an
/// operation on any other znode counts as a violation.
pub fn check(history: &[KvOp]) -> Verdict {
    let mut violations = check_real_time(history);

    // Rule 1: index the acknowledged writes by zxid.
    let mut writes: BTreeMap<u64, Vec<Write<'_>>> = BTreeMap::new();
    for op in history {
        if let Outcome::Ok(KvResponse::Done { zxid, version }) = op.outcome {
            if let Some(earlier) = writes.get(&zxid) {
                violations.push(format!(
                    "zxid {zxid} was assigned to both {} and {}",
                    describe(earlier[0].op),
                    describe(op)
                ));
                continue;
            }
            let parts = split_write(op, version);
            if !parts.is_empty() {
                writes.insert(zxid, parts);
            }
        }
    }

    let unseen = place_unknown(history, &mut writes, &mut violations);
    let timelines = replay(&writes, &unseen, &mut violations);

    // A delete with an unknown outcome leaves no trace, so it cannot be placed in the timelines.
    // Once it has started, a read may find the key missing.
    let mut unknown_deletes: BTreeMap<&str, u64> = BTreeMap::new();
    for op in history.iter().filter(|op| op.is_unknown()) {
        if let KvCall::Delete { key } = &op.call {
            let first = unknown_deletes.entry(key).or_insert(op.start_us);
            *first = op.start_us.min(*first);
        }
    }

    for op in history {
        check_read(op, &timelines, &unknown_deletes, &mut violations);
    }

    Verdict::from_violations(violations)
}

fn describe(op: &KvOp) -> String {
    let start = format_time(op.start_us);
    let end = format_time(op.end_us);
    format!("{:?} of process {} at node {} ({start} to {end})", op.call, op.process, op.node)
}

/// Returns the zxid of the response to `op` and whether `op` is a write. Returns `None` if
/// real-time order does not apply to the operation.
fn order_of(op: &KvOp) -> Option<(u64, bool)> {
    match (&op.call, op.response()?) {
        (KvCall::ReadStale { .. }, _) | (_, KvResponse::Refused(_)) => None,
        (_, KvResponse::Done { zxid, .. }) => Some((*zxid, true)),
        (_, KvResponse::Read { zxid, .. } | KvResponse::ReadAll { zxid, .. }) => {
            Some((*zxid, false))
        }
    }
}

/// Checks rule 2 by sweeping over the operations in start order, while tracking the highest zxid
/// among those that have already ended.
fn check_real_time(history: &[KvOp]) -> Vec<String> {
    let mut violations = Vec::new();
    let all: Vec<(&KvOp, u64, bool)> = history
        .iter()
        .filter_map(|op| order_of(op).map(|(zxid, is_write)| (op, zxid, is_write)))
        .collect();

    let mut by_start = all.clone();
    by_start.sort_by_key(|(op, _, _)| op.start_us);
    let mut by_end = all;
    by_end.sort_by_key(|(op, _, _)| op.end_us);

    let mut ended = by_end.into_iter().peekable();
    let mut newest: Option<(u64, &KvOp)> = None;
    for (op, zxid, is_write) in by_start {
        while let Some((earlier, earlier_zxid, _)) =
            ended.next_if(|(earlier, _, _)| earlier.end_us < op.start_us)
        {
            if newest.is_none_or(|(zxid, _)| earlier_zxid > zxid) {
                newest = Some((earlier_zxid, earlier));
            }
        }

        // A read may have the same zxid as an earlier operation, but a write must get a new one.
        if let Some((before, earlier)) = newest
            && (zxid < before || (is_write && zxid == before))
        {
            violations.push(format!(
                "{} has zxid {zxid}, although zxid {before} had been returned before it \
                     started: {}",
                describe(op),
                describe(earlier)
            ));
        }
    }

    violations
}

/// Splits a write operation into its effects on each key.
fn split_write(op: &KvOp, version: Option<i32>) -> Vec<Write<'_>> {
    let write = |key, value, creates, expected_version| Write {
        op,
        key,
        value,
        creates,
        expected_version,
        version,
    };
    match &op.call {
        KvCall::Create { key, value } => vec![write(key.as_str(), Some(*value), true, None)],
        KvCall::Set { key, value } => vec![write(key, Some(*value), false, None)],
        KvCall::Cas { key, version, to, .. } => vec![write(key, Some(*to), false, Some(*version))],
        KvCall::Delete { key } => vec![write(key, None, false, None)],
        KvCall::SetAll { writes } => {
            writes.iter().map(|(key, value)| write(key, Some(*value), false, None)).collect()
        }
        KvCall::Read { .. } | KvCall::ReadStale { .. } | KvCall::ReadAll { .. } => Vec::new(),
    }
}

/// Returns each existing znode that `op` read, with its key.
fn observations(op: &KvOp) -> Vec<(&str, Seen)> {
    match (&op.call, op.response()) {
        (
            KvCall::Read { key } | KvCall::ReadStale { key },
            Some(KvResponse::Read { seen: Some(seen), .. }),
        ) => {
            vec![(key, *seen)]
        }
        (KvCall::ReadAll { keys }, Some(KvResponse::ReadAll { seen, .. })) => {
            let existing = keys.iter().zip(seen).filter_map(|(key, seen)| Some((key, (*seen)?)));
            existing.map(|(key, seen)| (key.as_str(), seen)).collect()
        }
        _ => Vec::new(),
    }
}

/// The unknown writes to a key that nobody observed.
#[derive(Clone, Copy, Default)]
struct Unseen {
    count: i32,
    /// When the earliest create among these writes started.
    created_from_us: Option<u64>,
}

/// Inserts the unknown writes that were observed into `writes`, at the zxids that the reads
/// revealed. Returns the unobserved ones for each key.
fn place_unknown<'a>(
    history: &'a [KvOp],
    writes: &mut BTreeMap<u64, Vec<Write<'a>>>,
    violations: &mut Vec<String>,
) -> BTreeMap<&'a str, Unseen> {
    let mut unknown: BTreeMap<(&str, u64), &KvOp> = BTreeMap::new();
    let mut unseen: BTreeMap<&str, Unseen> = BTreeMap::new();
    for op in history.iter().filter(|op| op.is_unknown()) {
        for part in split_write(op, None) {
            unseen.entry(part.key).or_default().count += 1;
            if let Some(value) = part.value {
                unknown.insert((part.key, value), op);
            }
        }
    }

    // A read of an unknown write's value reveals the write's zxid.
    for op in history {
        for (key, seen) in observations(op) {
            let Some(write) = unknown.get(&(key, seen.value)) else { continue };
            match writes.get_mut(&seen.mzxid) {
                Some(known) if std::ptr::eq(known[0].op, *write) => {
                    record_version(known, key, seen.version);
                }
                Some(known) => violations.push(format!(
                    "{} saw {} at zxid {}, which belongs to a different write: {}",
                    describe(op),
                    seen.value,
                    seen.mzxid,
                    describe(known[0].op)
                )),
                None => {
                    for part in split_write(write, None) {
                        unseen.entry(part.key).and_modify(|unseen| unseen.count -= 1);
                    }
                    let mut placed = split_write(write, None);
                    record_version(&mut placed, key, seen.version);
                    writes.insert(seen.mzxid, placed);
                }
            }
        }
    }

    // Only the creates that are still unplaced matter from here on.
    let placed: BTreeSet<*const KvOp> =
        writes.values().flatten().map(|write| ptr::from_ref(write.op)).collect();
    unknown.retain(|_, op| {
        matches!(op.call, KvCall::Create { .. }) && !placed.contains(&ptr::from_ref(*op))
    });

    // A value may be overwritten before anyone reads it, but `czxid` still reveals when the key was
    // created.
    for (key, seen) in history.iter().flat_map(observations) {
        let created = unknown.range((key, 0)..=(key, u64::MAX)).next();
        let Some((&(key, value), &op)) = created else { continue };
        if let Entry::Vacant(place) = writes.entry(seen.czxid) {
            unknown.remove(&(key, value));
            unseen.entry(key).and_modify(|unseen| unseen.count -= 1);
            place.insert(split_write(op, None));
        }
    }

    for ((key, _), op) in unknown {
        let first = &mut unseen.entry(key).or_default().created_from_us;
        *first = Some(first.map_or(op.start_us, |first| first.min(op.start_us)));
    }
    unseen
}

/// Records the version that a read observed for `key`. An unknown write has no response to take it
/// from.
fn record_version(parts: &mut [Write<'_>], key: &str, version: i32) {
    for part in parts.iter_mut().filter(|part| part.key == key) {
        part.version = Some(version);
    }
}

/// The successive states of each key, by the zxid at which they began.
type Timelines<'a> = BTreeMap<&'a str, BTreeMap<u64, Option<Seen>>>;

/// Checks rule 3 and returns the resulting timelines.
fn replay<'a>(
    writes: &BTreeMap<u64, Vec<Write<'a>>>,
    unseen: &BTreeMap<&str, Unseen>,
    violations: &mut Vec<String>,
) -> Timelines<'a> {
    let mut timelines: Timelines<'a> = BTreeMap::new();
    for (&zxid, parts) in writes {
        for part in parts {
            let unseen = unseen.get(part.key).copied().unwrap_or_default();

            // Each write with an unknown outcome that nobody observed may still have happened. It
            // could have skipped a version, or created or deleted the key.
            let slack = unseen.count;
            let timeline = timelines.entry(part.key).or_default();
            let before = timeline.last_key_value().and_then(|(_, seen)| *seen);
            let mut report = |reason: String| {
                violations.push(format!("{} at zxid {zxid} {reason}", describe(part.op)));
            };

            let after = match (part.value, before) {
                // A delete.
                (None, _) => {
                    if before.is_none() && slack == 0 {
                        report("deleted a key that did not exist".into());
                    }
                    None
                }
                (Some(value), before) if part.creates => {
                    if let Some(existing) = before.filter(|_| slack == 0) {
                        report(format!("created a key that already existed: {existing:?}"));
                    }
                    Some(Seen { value, version: 0, czxid: zxid, mzxid: zxid })
                }

                // An update of an existing key.
                (Some(value), Some(existing)) => {
                    let next = existing.version + 1;
                    let required = part.expected_version.map(|version| version + 1);

                    // Prefer the version that the server reported, then the one that a conditional
                    // write implies.
                    let version = part.version.or(required).unwrap_or(next);
                    let is_possible = (next..=next + slack).contains(&version)
                        && required.is_none_or(|required| required == version);
                    if !is_possible {
                        report(format!("has version {version} after {existing:?}"));
                    }
                    Some(Seen { value, version, czxid: existing.czxid, mzxid: zxid })
                }

                // An update of a key that does not exist in the replay. This is only legal if an
                // unobserved create started before the update ended.
                (Some(value), None) => {
                    let version = part
                        .version
                        .or(part.expected_version.map(|expected| expected + 1))
                        .unwrap_or(1);
                    let is_created =
                        unseen.created_from_us.is_some_and(|from_us| from_us < part.op.end_us);
                    if !is_created || !(1..=slack).contains(&version) {
                        report("updated a key that did not exist".into());
                    }
                    // The key comes from an unobserved create, whose zxid is unknown.
                    is_created.then_some(Seen { value, version, czxid: 0, mzxid: zxid })
                }
            };
            timeline.insert(zxid, after);
        }
    }

    timelines
}

/// Checks rule 4 for one operation. `unknown_deletes` has the start of each key's earliest unknown
/// delete.
fn check_read(
    op: &KvOp,
    timelines: &Timelines<'_>,
    unknown_deletes: &BTreeMap<&str, u64>,
    violations: &mut Vec<String>,
) {
    let state_at = |key: &str, zxid: u64| {
        let timeline = timelines.get(key)?;
        timeline.range(..=zxid).next_back().and_then(|(_, seen)| *seen)
    };

    let mut check_key = |key: &str, zxid: u64, seen: Option<Seen>| {
        let expected = state_at(key, zxid);
        let may_be_gone = || unknown_deletes.get(key).is_some_and(|start_us| *start_us < op.end_us);
        if seen != expected && !(seen.is_none() && may_be_gone()) {
            let description = describe(op);
            violations.push(format!(
                "{description} saw {seen:?} of {key} at zxid {zxid}, where it was {expected:?}"
            ));
        }
    };

    match (&op.call, op.response()) {
        (
            KvCall::Read { key } | KvCall::ReadStale { key },
            Some(KvResponse::Read { zxid, seen }),
        ) => {
            check_key(key, *zxid, *seen);
        }
        (KvCall::ReadAll { keys }, Some(KvResponse::ReadAll { zxid, seen })) => {
            for (key, seen) in keys.iter().zip(seen) {
                check_key(key, *zxid, *seen);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests;
