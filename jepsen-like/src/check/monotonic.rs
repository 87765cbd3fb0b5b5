//! Checks that a client's view never goes backwards, whichever nodes it talks to: no response
//! reflects an older state than an earlier response to the same client.
//!
//! With zxids, this covers monotonic reads, read-your-writes and monotonic writes. It only holds
//! for clients that pass along their last zxid (`consistency=sequential`), so the caller specifies
//! which processes to check.
//!
//! Runs in O(n log n).

use std::collections::{BTreeMap, BTreeSet};

use super::Verdict;
use crate::history::kv::{KvOp, KvResponse};

/// Checks that the zxids in the responses to each of `processes` never decrease.
pub fn check(history: &[KvOp], processes: &BTreeSet<u32>) -> Verdict {
    let mut newest: BTreeMap<u32, u64> = BTreeMap::new();
    let mut violations = Vec::new();
    let mut ops: Vec<&KvOp> = history.iter().filter(|op| processes.contains(&op.process)).collect();
    ops.sort_by_key(|op| op.end_us);

    for op in ops {
        let Some(
            KvResponse::Read { zxid, .. }
            | KvResponse::ReadAll { zxid, .. }
            | KvResponse::Done { zxid, .. },
        ) = op.response()
        else {
            continue;
        };

        let seen = newest.entry(op.process).or_default();
        if zxid < seen {
            violations.push(format!(
                "process {} had seen zxid {seen}, then node {} returned {:?} at zxid {zxid}",
                op.process, op.node, op.call
            ));
        }
        *seen = (*seen).max(*zxid);
    }

    Verdict::from_violations(violations)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::check;
    use crate::history::kv::{KvCall, KvOp, KvResponse};
    use crate::history::{Op, Outcome};

    fn read(process: u32, node: u8, start: u64, zxid: u64) -> KvOp {
        let outcome = Outcome::Ok(KvResponse::Read { zxid, seen: None });
        let call = KvCall::ReadStale { key: "/a".into() };
        Op { process, node, start_us: start, end_us: start + 1, call, outcome }
    }

    #[test]
    fn a_stale_read_after_switching_nodes_is_rejected_only_for_checked_processes() {
        let history = [read(1, 1, 0, 10), read(2, 1, 1, 12), read(1, 2, 5, 9), read(2, 2, 6, 12)];
        assert!(check(&history, &BTreeSet::from([2])).is_ok());
        assert!(check(&history, &BTreeSet::from([1, 2])).is_violated());
    }
}
