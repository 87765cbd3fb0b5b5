//! Checks each key for linearizability, using Wing and Gong's algorithm with Lowe's memoization. It
//! searches for an order of the operations that respects real time and makes every response
//! correct. It ignores the order that the server reports.
//!
//! The history is a list of calls and returns. The search repeatedly linearizes the first call
//! whose effect is legal and removes it from the list. If it reaches a return whose call has not
//! been linearized, the order so far is wrong, and it backtracks. Two optimizations make this fast:
//!
//! - Each configuration (the linearized operations and the state) is cached as a 128-bit hash and
//!   never searched twice. The probability of a collision is about n²/2¹²⁸.
//! - A read-only operation is linearized as soon as it is legal, and is never undone on its own. If
//!   it could be linearized later, it can just as well be linearized now.
//!
//! An operation with an unknown outcome has no return, so it may be linearized at any time after
//! its call, or never. The first attempt omits such writes if nobody observed them.
//!
//! For n operations of which c are concurrent, there are O(n·2^c) configurations, but usually O(n).
//! A budget limits the search.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::{Verdict, format_time};
use crate::history::Outcome;
use crate::history::kv::{KvCall, KvOp, KvResponse, Rejection};

/// How many configurations to search per key before giving up with an unknown verdict.
const BUDGET: usize = 2_000_000;

/// An operation on a single key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    /// Observed this value, or that the key did not exist.
    Saw(Option<u64>),
    /// Observed that the key existed.
    SawSome,
    /// Observed that the key existed with a different value than this one.
    SawOther(u64),
    Create(u64),
    Set(u64),
    Cas(u64, u64),
    Delete,
}

impl Action {
    /// Returns the state after this action, or `None` if the action is illegal in `state`.
    fn step(self, state: Option<u64>) -> Option<Option<u64>> {
        match self {
            Action::Saw(value) => (state == value).then_some(state),
            Action::SawSome => state.is_some().then_some(state),
            Action::SawOther(value) => {
                state.is_some_and(|current| current != value).then_some(state)
            }
            Action::Create(value) => state.is_none().then_some(Some(value)),
            Action::Set(value) => state.is_some().then_some(Some(value)),
            Action::Cas(from, to) => (state == Some(from)).then_some(Some(to)),
            Action::Delete => state.is_some().then_some(None),
        }
    }

    fn is_read_only(self) -> bool {
        matches!(self, Action::Saw(_) | Action::SawSome | Action::SawOther(_))
    }
}

/// An action with the real-time interval in which it took effect.
#[derive(Clone, Copy, Debug)]
struct Step {
    start_us: u64,
    /// `None` for an unknown outcome.
    end_us: Option<u64>,
    action: Action,
    process: u32,
}

/// Checks that every key in `history` is linearizable. Stale reads are ignored, since they
/// guarantee nothing.
pub fn check(history: &[KvOp]) -> Verdict {
    let mut keys: BTreeMap<&str, Vec<Step>> = BTreeMap::new();
    for op in history {
        for (key, action) in actions(op) {
            let end_us = (!op.is_unknown()).then_some(op.end_us);
            let step = Step { start_us: op.start_us, end_us, action, process: op.process };
            keys.entry(key).or_default().push(step);
        }
    }

    let mut verdict = Verdict::Ok;
    for (key, steps) in keys {
        verdict = verdict.and(match linearize(&steps, BUDGET) {
            SearchResult::Linearizable => Verdict::Ok,
            SearchResult::NotLinearizable(reason) => {
                Verdict::from_violations(vec![format!("{key} is not linearizable: {reason}")])
            }
            SearchResult::BudgetExhausted => Verdict::Unknown(format!(
                "{key}: the search was inconclusive after {BUDGET} configurations"
            )),
        });
    }
    verdict
}

/// Returns what `op` did to or observed of each key. The result is empty if the operation
/// definitely had no effect and observed nothing.
fn actions(op: &KvOp) -> Vec<(&str, Action)> {
    let response = match &op.outcome {
        Outcome::Ok(response) => Some(response),
        Outcome::Unknown(_) => None,
        Outcome::Failed(_) => return Vec::new(),
    };

    match (&op.call, response) {
        (KvCall::Read { key }, Some(KvResponse::Read { seen, .. })) => {
            vec![(key, Action::Saw(seen.map(|seen| seen.value)))]
        }
        (KvCall::ReadAll { keys }, Some(KvResponse::ReadAll { seen, .. })) => {
            let saw = seen.iter().map(|seen| Action::Saw(seen.map(|seen| seen.value)));
            keys.iter().map(String::as_str).zip(saw).collect()
        }

        // A stale read need not be linearizable.
        (KvCall::ReadStale { .. }, _) => Vec::new(),
        (call, Some(KvResponse::Refused(refusal))) => rejection_actions(call, *refusal),
        // A read without a response observed nothing. A write without one may have taken effect, so
        // it is treated like an acknowledged write below.
        (KvCall::Read { .. } | KvCall::ReadAll { .. }, _) => Vec::new(),
        (KvCall::Create { key, value }, _) => vec![(key, Action::Create(*value))],
        (KvCall::Set { key, value }, _) => vec![(key, Action::Set(*value))],
        (KvCall::Cas { key, from, to, .. }, _) => vec![(key, Action::Cas(*from, *to))],
        (KvCall::Delete { key }, _) => vec![(key, Action::Delete)],
        (KvCall::SetAll { writes }, _) => {
            writes.iter().map(|(key, value)| (key.as_str(), Action::Set(*value))).collect()
        }
    }
}

/// Returns what the rejection of `call` reveals about its key.
fn rejection_actions(call: &KvCall, refusal: Rejection) -> Vec<(&str, Action)> {
    match (call, refusal) {
        (KvCall::Cas { key, from, .. }, Rejection::BadVersion) => {
            vec![(key, Action::SawOther(*from))]
        }
        (KvCall::Create { key, .. }, Rejection::NodeExists) => vec![(key, Action::SawSome)],
        (
            KvCall::Read { key }
            | KvCall::Set { key, .. }
            | KvCall::Delete { key }
            | KvCall::Cas { key, .. },
            Rejection::NoNode,
        ) => {
            vec![(key, Action::Saw(None))]
        }
        // The response does not say which of several znodes was missing.
        _ => Vec::new(),
    }
}

/// Searches for a linearization of `steps`.
///
/// The first attempt omits unknown writes whose values were never observed. They may never have
/// happened, so an order without them is valid. They are included only if that attempt fails,
/// because they can make the search much slower.
fn linearize(steps: &[Step], budget: usize) -> SearchResult {
    let seen: BTreeSet<u64> = steps
        .iter()
        .filter_map(|step| match step.action {
            Action::Saw(value) => value,
            Action::Cas(from, _) => Some(from),
            _ => None,
        })
        .collect();

    let is_needed = |step: &Step| match step.action {
        Action::Create(value) | Action::Set(value) | Action::Cas(_, value) => {
            step.end_us.is_some() || seen.contains(&value)
        }
        _ => true,
    };
    let needed: Vec<Step> = steps.iter().copied().filter(is_needed).collect();

    match search(&needed, budget) {
        SearchResult::Linearizable => SearchResult::Linearizable,
        _ if needed.len() < steps.len() => search(steps, budget),
        other => other,
    }
}

enum SearchResult {
    Linearizable,
    NotLinearizable(String),
    BudgetExhausted,
}

/// The calls and returns that have not been linearized yet, as a doubly linked list in a fixed
/// array. The first and last entries are sentinels.
struct Events {
    /// For each entry, the index of its step and whether it is the step's return.
    entries: Vec<(usize, bool)>,
    next: Vec<usize>,
    prev: Vec<usize>,
    /// For each step, the position of its return, if it has one.
    returns: Vec<Option<usize>>,
}

impl Events {
    fn new(steps: &[Step]) -> Events {
        let mut timed: Vec<(u64, bool, usize)> = Vec::with_capacity(steps.len() * 2);
        for (index, step) in steps.iter().enumerate() {
            timed.push((step.start_us, false, index));
            if let Some(end_us) = step.end_us {
                timed.push((end_us, true, index));
            }
        }
        // At equal times, calls sort before returns, so operations that touch are concurrent.
        timed.sort_unstable();

        let mut what = vec![(usize::MAX, false)];
        what.extend(timed.iter().map(|&(_, is_return, index)| (index, is_return)));
        what.push((usize::MAX, true));

        let mut returns = vec![None; steps.len()];
        for (position, &(index, is_return)) in what.iter().enumerate() {
            if is_return && index != usize::MAX {
                returns[index] = Some(position);
            }
        }

        let next = (1..=what.len()).collect();
        let before = (0..what.len()).map(|position| position.saturating_sub(1)).collect();
        Events { entries: what, next, prev: before, returns }
    }

    fn end(&self) -> usize {
        self.entries.len() - 1
    }

    fn unlink(&mut self, position: usize) {
        let prev = self.prev[position];
        let next = self.next[position];
        self.next[prev] = next;
        self.prev[next] = prev;
    }

    fn relink(&mut self, position: usize) {
        let prev = self.prev[position];
        let next = self.next[position];
        self.next[prev] = position;
        self.prev[next] = position;
    }

    /// Removes a call and its return from the list.
    fn take(&mut self, call: usize) {
        self.unlink(call);
        if let Some(position) = self.returns[self.entries[call].0] {
            self.unlink(position);
        }
    }

    /// Undoes the most recent `take`.
    fn put_back(&mut self, call: usize) {
        if let Some(position) = self.returns[self.entries[call].0] {
            self.relink(position);
        }
        self.relink(call);
    }
}

/// Runs the depth-first search, visiting at most `budget` configurations.
fn search(steps: &[Step], budget: usize) -> SearchResult {
    let mut events = Events::new(steps);
    let mut state: Option<u64> = None;
    let mut linearized_hash: u128 = 0;
    let mut visited: HashSet<u128> = HashSet::new();
    let mut stack: Vec<(usize, Option<u64>)> = Vec::new();
    let mut remaining = steps.iter().filter(|step| step.end_us.is_some()).count();
    // The deepest point at which the search got stuck, for the error message: the number of
    // linearized operations, the step whose return was reached, and the state.
    let mut stuck: (usize, usize, Option<u64>) = (0, 0, None);
    let mut position = events.next[0];

    while remaining > 0 {
        let (index, is_return) = events.entries[position];

        // A call: linearize it if it is legal and leads to a new configuration, or else skip it.
        if !is_return {
            let step = steps[index];
            if let Some(after) = step.action.step(state) {
                let key = linearized_hash
                    ^ hash(index as u64)
                    ^ hash(!after.map_or(0, |value| value << 1 | 1));
                if visited.insert(key) {
                    if visited.len() > budget {
                        return SearchResult::BudgetExhausted;
                    }

                    stack.push((position, state));
                    (state, linearized_hash) = (after, linearized_hash ^ hash(index as u64));
                    remaining -= usize::from(step.end_us.is_some());
                    events.take(position);
                    position = events.next[0];
                    continue;
                }
            }
            position = events.next[position];
            continue;
        }

        // A return whose call has not been linearized: this order is a dead end.
        debug_assert!(position != events.end(), "a step with a return is left");
        if stack.len() >= stuck.0 {
            stuck = (stack.len(), index, state);
        }

        // Backtrack up to and including the most recent write.
        loop {
            let Some((call, before)) = stack.pop() else {
                return SearchResult::NotLinearizable(describe_failure(steps, stuck));
            };
            let undone = events.entries[call].0;
            events.put_back(call);
            (state, linearized_hash) = (before, linearized_hash ^ hash(undone as u64));
            remaining += usize::from(steps[undone].end_us.is_some());
            position = events.next[call];
            if !steps[undone].action.is_read_only() {
                break;
            }
        }
    }

    SearchResult::Linearizable
}

fn describe_failure(
    steps: &[Step],
    (explained, index, state): (usize, usize, Option<u64>),
) -> String {
    let step = &steps[index];
    format!(
        "process {} from {} to {} {:?}, which no order explains; the longest one explains {explained} of {} ops and \
         leaves the value {state:?}",
        step.process,
        format_time(step.start_us),
        format_time(step.end_us.unwrap_or(u64::MAX)),
        step.action,
        steps.len(),
    )
}

/// Hashes `number` to 128 bits, with two rounds of splitmix64.
fn hash(number: u64) -> u128 {
    let mix = |mut z: u64| {
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    };

    let high = mix(number.wrapping_add(0x9e37_79b9_7f4a_7c15));
    let low = mix(high ^ number.wrapping_mul(0xd6e8_feb8_6659_fd93));
    u128::from(high) << 64 | u128::from(low)
}

#[cfg(test)]
mod tests;
