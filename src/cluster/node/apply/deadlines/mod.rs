//! The deadlines of all sessions, on this node's monotonic clock.
//!
//! Every node keeps them, so that a new leader has them ready, but only the leader acts on them.
//! [`roost_core::session`] explains the rules.
//!
//! | file | task |
//! |---|---|
//! | this one | records heartbeats, and says how long a session has left |
//! | `applied` | adds and removes sessions as the log opens and closes them |
//! | `postponing` | everything that can postpone an expiry |
//! | `evidence` | what the leader knows about the client of a silent session |

mod applied;
mod evidence;
mod postponing;

use parking_lot::Mutex;

use roost_core::session::{ExpiryQueue, HeartbeatSource};
use roost_core::tree::Tree;
use roost_core::types::SessionId;
use roost_net::clock::Clock;

use crate::node::time::MonotonicTime;

/// The owner of the node's [`ExpiryQueue`] and of its lock.
///
/// The queue is public and takes integers, so it would accept a reading of any clock. These methods
/// accept only monotonic time. Those without a `now` read the clock after they have taken the lock.
pub(crate) struct SessionDeadlines {
    queue: Mutex<ExpiryQueue>,
    clock: Clock,
}

impl SessionDeadlines {
    pub(crate) fn new(queue: ExpiryQueue, clock: Clock) -> SessionDeadlines {
        SessionDeadlines { queue: Mutex::new(queue), clock }
    }

    /// Resets the timeout of each of `sessions`. Returns those that are unknown or already closing,
    /// since an `Expire` in the log would break the promise that a renewal makes.
    ///
    /// If any heartbeat comes half a timeout or more after the previous one of its session, calls
    /// `on_late` under the lock.
    pub(crate) fn record_heartbeats(
        &self,
        tree: &Tree,
        source: HeartbeatSource,
        sessions: &[SessionId],
        now: MonotonicTime,
        on_late: impl FnOnce(),
    ) -> Vec<SessionId> {
        let now_ms = now.as_monotonic_ms();
        let mut queue = self.queue.lock();

        let mut unknown = Vec::new();
        let mut is_any_late = false;
        for session in sessions {
            let timeout_ms = tree.session(*session).map(|record| record.timeout_ms());
            let late_before_ms = timeout_ms.and_then(|ms| now_ms.checked_sub(u64::from(ms / 2)));
            is_any_late |=
                late_before_ms.is_some_and(|time_ms| !queue.has_heartbeat_since(*session, time_ms));

            let is_alive = !queue.is_closing(*session)
                && timeout_ms.is_some_and(|ms| queue.touch_from(source, *session, ms, now_ms));
            if !is_alive {
                unknown.push(*session);
            }
        }

        if is_any_late {
            on_late();
        }
        unknown
    }

    /// Returns how long `session` has left without another heartbeat, in milliseconds, or `None` if
    /// it is unknown.
    pub(crate) fn remaining_ms(&self, session: SessionId) -> Option<u64> {
        let queue = self.queue.lock();
        queue.remaining_ms(session, MonotonicTime::now(&self.clock).as_monotonic_ms())
    }

    /// Returns all sessions with their deadlines, earliest first. These are readings of the
    /// monotonic clock as integers, because the public API returns them.
    pub(crate) fn list(&self) -> Vec<(u64, SessionId)> {
        self.queue.lock().deadlines().collect()
    }

    /// Returns the number of sessions.
    pub(crate) fn count(&self) -> usize {
        self.queue.lock().count()
    }
}
