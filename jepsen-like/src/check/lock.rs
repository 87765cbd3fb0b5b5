//! Checks a lock built on an ephemeral znode. The client that creates the znode holds the lock
//! until it deletes the znode or its session ends.
//!
//! The server guarantees that a session lives for one timeout after its last acknowledged renewal
//! was sent. A holder may therefore *rely* on the lock until then, or until it requests the
//! release. The rules are:
//!
//! 1. Fencing tokens (the czxid of each acquisition) are unique and increase with real time.
//! 2. The lock is not granted to anyone else while a holder may rely on it.
//! 3. An acknowledged release precedes the next acquisition in zxid order.
//!
//! No server can protect a client that relies on the lock after its lease has expired. That is what
//! fencing tokens are for.
//!
//! Runs in O(n log n).

use serde::{Deserialize, Serialize};

use super::{Verdict, format_time};

/// One acquisition of the lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acquisition {
    /// The client process that held the lock.
    pub process: u32,
    /// The zxid that created the znode.
    pub czxid: u64,
    /// When the create request was sent.
    pub asked_us: u64,
    /// When the create request was acknowledged.
    pub granted_us: u64,
    /// When the session's last acknowledged renewal was sent or, if there was none, when the
    /// session was requested.
    pub renewed_us: u64,
    /// The session timeout.
    pub timeout_us: u64,
    /// When the release was sent.
    pub release_sent_us: Option<u64>,
    /// The zxid of the release, if it was acknowledged.
    pub released_zxid: Option<u64>,
}

impl Acquisition {
    /// Returns the time until which the holder may rely on the lock.
    pub(super) fn valid_until_us(&self) -> u64 {
        let lease = self.renewed_us.saturating_add(self.timeout_us);
        self.release_sent_us.map_or(lease, |sent| sent.min(lease))
    }
}

/// Checks the module's three rules against all acquisitions of one lock.
pub fn check(holdings: &[Acquisition]) -> Verdict {
    let mut violations = Vec::new();
    let mut sorted: Vec<&Acquisition> = holdings.iter().collect();
    sorted.sort_by_key(|holding| holding.czxid);

    for pair in sorted.windows(2) {
        let a = pair[0];
        let b = pair[1];
        let holder = format!("process {} (czxid {})", a.process, a.czxid);
        let next = format!("process {} (czxid {})", b.process, b.czxid);

        // Rule 1: fencing tokens are unique and increase with real time.
        if a.czxid == b.czxid {
            violations
                .push(format!("{holder} and {next} hold the lock with the same fencing token"));
        }
        if b.granted_us < a.asked_us {
            violations.push(format!("{next} was granted the lock before {holder} requested it"));
        }

        // Rule 2: nobody else gets the lock while the holder may rely on it.
        if b.granted_us < a.valid_until_us() {
            violations.push(format!(
                "{next} was granted the lock by {}, but {holder} could rely on it until {}",
                format_time(b.granted_us),
                format_time(a.valid_until_us())
            ));
        }

        // Rule 3: the release precedes the next acquisition in zxid order.
        if a.released_zxid.is_some_and(|zxid| zxid >= b.czxid) {
            violations
                .push(format!("{holder} had not released the lock when {next} was granted it"));
        }
    }

    Verdict::from_violations(violations)
}

#[cfg(test)]
mod tests {
    use super::{Acquisition, check};
    use crate::check::Verdict;

    fn holding(process: u32, czxid: u64, granted_us: u64) -> Acquisition {
        Acquisition {
            process,
            czxid,
            asked_us: granted_us - 1,
            granted_us,
            renewed_us: granted_us - 1,
            timeout_us: 100,
            release_sent_us: None,
            released_zxid: None,
        }
    }

    #[test]
    fn consecutive_holders_are_accepted() {
        let first = Acquisition {
            release_sent_us: Some(50),
            released_zxid: Some(12),
            ..holding(1, 10, 20)
        };
        // The second holder dies, and the third acquires the lock after that lease has expired.
        assert_eq!(check(&[first, holding(2, 13, 52), holding(3, 20, 152)]), Verdict::Ok);
    }

    #[test]
    fn a_second_holder_within_the_lease_of_the_first_is_rejected() {
        assert!(check(&[holding(1, 10, 20), holding(2, 13, 118)]).is_violated());
        let renewed = Acquisition { renewed_us: 60, ..holding(1, 10, 20) };
        assert!(check(&[renewed, holding(2, 13, 125)]).is_violated());
    }

    #[test]
    fn repeated_or_decreasing_fencing_tokens_are_rejected() {
        assert!(check(&[holding(1, 10, 20), holding(2, 10, 500)]).is_violated());
        assert!(check(&[holding(1, 10, 500), holding(2, 11, 20)]).is_violated());
    }

    #[test]
    fn a_release_after_the_next_acquisition_is_rejected() {
        let late = Acquisition {
            release_sent_us: Some(110),
            released_zxid: Some(14),
            ..holding(1, 10, 20)
        };
        assert!(check(&[late, holding(2, 13, 200)]).is_violated());
    }
}
