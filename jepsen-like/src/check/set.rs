//! Checks sequential znodes as a set:
//!
//! - Each name is assigned only once, even after it was deleted.
//! - Names increase in zxid order.
//! - An acknowledged element exists at the end, unless a client tried to delete it.
//! - An element whose deletion was acknowledged does not exist at the end.
//! - Every element at the end was added by a client.
//!
//! Runs in O(n log n).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Verdict, format_time};
use crate::history::{Op, Outcome};

/// An add operation. `call` is the element's value, which is unique in the run. The response has
/// the assigned name.
pub type AddOp = Op<u64, Added>;

/// A remove operation. `call` is the element's name.
pub type RemoveOp = Op<String, ()>;

/// The response to a sequential create.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Added {
    /// The name of the znode, including its sequence number. All elements have the same parent.
    pub name: String,
    /// The zxid of the create.
    pub zxid: u64,
}

/// Compares the adds in `history` and the `removes` with `found`, the names and values from a final
/// linearizable read.
pub fn check(history: &[AddOp], removes: &[RemoveOp], found: &BTreeMap<String, u64>) -> Verdict {
    let mut violations = Vec::new();
    let maybe_removed: BTreeSet<&str> = removes
        .iter()
        .filter(|op| !matches!(op.outcome, Outcome::Failed(_)))
        .map(|op| op.call.as_str())
        .collect();

    // Deleted elements must stay deleted.
    for op in removes.iter().filter(|op| op.response().is_some()) {
        if found.contains_key(&op.call) {
            violations.push(format!(
                "{} still exists, although its deletion was acknowledged at {}",
                op.call,
                format_time(op.end_us)
            ));
        }
    }

    // Each acknowledged add must have its own name and survive with its value.
    let mut attempted: BTreeSet<u64> = BTreeSet::new();
    let mut names: BTreeMap<&str, &AddOp> = BTreeMap::new();
    let mut by_zxid: BTreeMap<u64, &str> = BTreeMap::new();
    for op in history {
        if !matches!(op.outcome, Outcome::Failed(_)) {
            attempted.insert(op.call);
        }
        let Some(added) = op.response() else { continue };
        if let Some(earlier) = names.insert(&added.name, op) {
            violations.push(format!(
                "{} was assigned twice, to {} and to {}",
                added.name, earlier.call, op.call
            ));
        }
        by_zxid.insert(added.zxid, &added.name);

        match found.get(&added.name) {
            None if maybe_removed.contains(added.name.as_str()) => {}
            None => violations.push(format!(
                "{} with {} was acknowledged at {} but is lost",
                added.name,
                op.call,
                format_time(op.end_us)
            )),
            Some(value) if *value != op.call => {
                violations.push(format!("{} holds {value} instead of {}", added.name, op.call));
            }
            Some(_) => {}
        }
    }

    // Names must increase in zxid order.
    for (earlier, later) in by_zxid.iter().zip(by_zxid.iter().skip(1)) {
        if earlier.1 >= later.1 {
            violations.push(format!(
                "{} of zxid {} does not come after {} of zxid {}",
                later.1, later.0, earlier.1, earlier.0
            ));
        }
    }

    // Each final element must come from exactly one add.
    let mut values: BTreeMap<u64, &str> = BTreeMap::new();
    for (name, value) in found {
        if !attempted.contains(value) {
            violations.push(format!("{name} holds {value}, which no client added"));
        }
        if let Some(other) = values.insert(*value, name) {
            violations
                .push(format!("{value} was added once but exists as both {other} and {name}"));
        }
    }

    Verdict::from_violations(violations)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{AddOp, Added, RemoveOp, check};
    use crate::check::Verdict;
    use crate::history::{Op, Outcome};

    fn add(value: u64, outcome: Outcome<Added>) -> AddOp {
        Op { process: 1, node: 1, start_us: value, end_us: value + 1, call: value, outcome }
    }

    fn ok(value: u64, name: &str, zxid: u64) -> AddOp {
        add(value, Outcome::Ok(Added { name: name.into(), zxid }))
    }

    fn found(all: &[(&str, u64)]) -> BTreeMap<String, u64> {
        all.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect()
    }

    #[test]
    fn an_unknown_add_takes_effect_at_most_once() {
        let history = [ok(1, "n-1", 5), add(2, Outcome::Unknown("cut".into())), ok(3, "n-3", 7)];
        assert_eq!(check(&history, &[], &found(&[("n-1", 1), ("n-3", 3)])), Verdict::Ok);
        assert_eq!(
            check(&history, &[], &found(&[("n-1", 1), ("n-2", 2), ("n-3", 3)])),
            Verdict::Ok
        );

        let twice = found(&[("n-1", 1), ("n-2", 2), ("n-3", 3), ("n-4", 2)]);
        assert!(check(&history, &[], &twice).is_violated());
    }

    #[test]
    fn lost_duplicated_reordered_and_unexpected_elements_are_rejected() {
        let two = [ok(1, "n-1", 5), ok(2, "n-2", 6)];
        assert!(check(&two, &[], &found(&[("n-1", 1)])).is_violated(), "lost");
        assert!(check(&two, &[], &found(&[("n-1", 2), ("n-2", 1)])).is_violated(), "mixed up");
        let all = found(&[("n-1", 1), ("n-2", 2), ("n-3", 3)]);
        assert!(check(&two, &[], &all).is_violated(), "foreign");

        let same = [ok(1, "n-1", 5), ok(2, "n-1", 6)];
        assert!(check(&same, &[], &found(&[("n-1", 1)])).is_violated(), "assigned twice");

        let back = [ok(1, "n-2", 5), ok(2, "n-1", 6)];
        assert!(check(&back, &[], &found(&[("n-2", 1), ("n-1", 2)])).is_violated(), "out of order");
    }

    #[test]
    fn deleted_elements_stay_deleted_and_no_others_may_be_missing() {
        let two = [ok(1, "n-1", 5), ok(2, "n-2", 6)];
        let remove = |outcome| {
            let call = "n-1".to_owned();
            [RemoveOp { process: 1, node: 1, start_us: 9, end_us: 10, call, outcome }]
        };
        let without = found(&[("n-2", 2)]);
        let with = found(&[("n-1", 1), ("n-2", 2)]);

        let done = remove(Outcome::Ok(()));
        assert_eq!(check(&two, &done, &without), Verdict::Ok);
        assert!(check(&two, &done, &with).is_violated(), "the deleted znode reappeared");

        let unknown = remove(Outcome::Unknown("cut".into()));
        assert_eq!(check(&two, &unknown, &without), Verdict::Ok);
        assert_eq!(check(&two, &unknown, &with), Verdict::Ok);

        let failed = remove(Outcome::Failed("refused".into()));
        assert!(check(&two, &failed, &without).is_violated(), "nobody deleted it");

        let again = [ok(1, "n-1", 5), ok(2, "n-1", 11)];
        assert!(check(&again, &done, &found(&[])).is_violated(), "its name was reused");
    }
}
