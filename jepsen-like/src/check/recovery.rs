//! Checks what `roost undo` and `roost restore --path` bring back.
//!
//! All deleted data must return, and nothing else: the directory's lock has been released, so it
//! would belong to a client that no longer knows about it. The sequence counter of the directory
//! must continue, or two clients could get the same place in a lock's queue.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Verdict;

/// One directory that lost entries and was recovered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// What the round tests.
    pub name: String,
    /// The persistent entries before the deletion, by name.
    pub written: BTreeMap<String, String>,
    /// All entries after the recovery, by name.
    pub found: BTreeMap<String, String>,
    /// The last sequence number before the deletion and the first one after the recovery.
    pub sequence: Option<(u64, u64)>,
}

/// Checks all recoveries. Each kind of violation is reported once per recovery name.
pub fn check(recoveries: &[Recovery]) -> Verdict {
    let mut violations = BTreeMap::new();

    for Recovery { name, written, found, sequence } in recoveries {
        let mut report = |kind: &'static str, details: String| {
            violations.entry((name, kind)).or_insert(format!("{name}: {kind}: {details}"));
        };

        for (entry, value) in written {
            if found.get(entry) != Some(value) {
                report("data was not restored", format!("{entry} is {:?}", found.get(entry)));
            }
        }

        // Only persistent entries are in `written`, so any other entry belongs to the lock.
        for (entry, value) in found {
            if !written.contains_key(entry) {
                report("a lock was restored", format!("{entry} is {value}"));
            }
        }

        if let Some((before, after)) = sequence
            && after <= before
        {
            report("the sequence counter went backwards", format!("{after} follows {before}"));
        }
    }

    Verdict::from_violations(violations.into_values().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn correct() -> Recovery {
        let written = BTreeMap::from([("job-0000000001".to_owned(), "data".to_owned())]);
        Recovery { name: "test".into(), found: written.clone(), written, sequence: Some((4, 5)) }
    }

    #[test]
    fn a_complete_recovery_is_accepted() {
        assert_eq!(check(&[correct()]), Verdict::Ok);
    }

    #[test]
    fn missing_or_changed_data_is_rejected() {
        let mut recovery = correct();
        recovery.found.insert("job-0000000001".into(), "other".into());
        assert!(check(&[recovery]).is_violated());

        assert!(check(&[Recovery { found: BTreeMap::new(), ..correct() }]).is_violated());
    }

    #[test]
    fn a_lock_that_comes_back_is_rejected() {
        let mut recovery = correct();
        recovery.found.insert("lock".into(), "127.0.0.11:1024".into());
        assert!(check(&[recovery]).is_violated());
    }

    #[test]
    fn a_sequence_number_that_is_used_again_is_rejected() {
        assert!(check(&[Recovery { sequence: Some((4, 4)), ..correct() }]).is_violated());
    }
}
