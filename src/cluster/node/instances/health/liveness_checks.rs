//! Pending requests to check whether providers are still alive. Every node reports the hosts whose
//! connections have closed to the leader, which then probes the providers on those hosts.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::sync::Notify;

use roost_core::limits::DOUBTS_MAX;
use roost_core::types::SessionId;

/// A reason for the leader to check on some providers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LivenessCheck {
    /// A connection from this address has closed, whichever process it belonged to.
    Host(IpAddr),
    /// A connection of this session has closed, or the session's expiry depends on the probe.
    Session(SessionId),
    /// The session's heartbeats are overdue.
    Late(SessionId),
    /// The session has sent a heartbeat although its provider was marked dead.
    Returned(SessionId),
}

/// The checks that the leader has not handled yet.
#[derive(Debug, Default)]
pub(crate) struct LivenessChecks {
    pending: Mutex<BTreeSet<LivenessCheck>>,
    notify: Notify,
    /// Whether this node knows any provider that it can probe. If not, there is no point in looking
    /// for late heartbeats.
    pub(crate) has_providers: AtomicBool,
}

impl LivenessChecks {
    /// Queues checks. Any beyond the limit are dropped, which leaves the decision to the session
    /// timeouts.
    pub(crate) fn request(&self, liveness_checks: impl IntoIterator<Item = LivenessCheck>) {
        let mut pending = self.pending.lock();
        for check in liveness_checks {
            if pending.len() >= DOUBTS_MAX {
                break;
            }
            pending.insert(check);
        }

        if !pending.is_empty() {
            self.notify.notify_one();
        }
    }

    pub(super) fn take(&self) -> BTreeSet<LivenessCheck> {
        std::mem::take(&mut *self.pending.lock())
    }

    /// Waits until checks have been queued.
    pub(super) async fn notified(&self) {
        self.notify.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_checks_are_capped() {
        let liveness_checks = LivenessChecks::default();
        liveness_checks.request((0..).map(|id| LivenessCheck::Late(SessionId(id))));
        assert_eq!(liveness_checks.take().len(), DOUBTS_MAX);
    }
}
