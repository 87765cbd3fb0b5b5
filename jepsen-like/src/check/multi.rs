//! Checks that transactions are atomic. Writers set all znodes of a group to the same value in one
//! transaction, so every snapshot read of the group must return a single value.
//!
//! This check does not use zxids, so it is independent of `witness`. Runs in O(n).

use super::Verdict;
use crate::history::kv::{KvCall, KvOp, KvResponse};

/// Checks that in every read of several znodes, either all have the same value or none exists.
pub fn check(history: &[KvOp]) -> Verdict {
    let mut violations = Vec::new();
    for op in history {
        let (KvCall::ReadAll { keys }, Some(KvResponse::ReadAll { zxid, seen })) =
            (&op.call, op.response())
        else {
            continue;
        };

        let mut values = seen.iter().map(|seen| seen.map(|seen| seen.value));
        let first = values.next();
        if values.any(|value| Some(value) != first) {
            violations.push(format!(
                "process {} saw a partial transaction at zxid {zxid} on node {}: {keys:?} \
                     were {seen:?}",
                op.process, op.node
            ));
        }
    }
    Verdict::from_violations(violations)
}

#[cfg(test)]
mod tests {
    use super::check;
    use crate::history::kv::{KvCall, KvResponse, Seen};
    use crate::history::{Op, Outcome};

    #[test]
    fn a_mix_of_two_transactions_is_rejected() {
        let read = |values: [Option<u64>; 2]| {
            let seen = values
                .map(|value| value.map(|value| Seen { value, version: 1, czxid: 1, mzxid: 2 }));
            let outcome = Outcome::Ok(KvResponse::ReadAll { zxid: 3, seen: seen.to_vec() });
            let call = KvCall::ReadAll { keys: vec!["/a".into(), "/b".into()] };
            check(&[Op { process: 1, node: 1, start_us: 0, end_us: 1, call, outcome }])
        };
        assert!(read([Some(4), Some(4)]).is_ok() && read([None, None]).is_ok());
        assert!(read([Some(4), Some(5)]).is_violated());
        assert!(read([Some(4), None]).is_violated());
    }
}
