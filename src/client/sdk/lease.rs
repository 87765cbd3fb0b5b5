//! Tracks until when a process can be sure that its session is alive.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::client::LockStatus;
use crate::client::clock::{SUSPENSION_CHECK_INTERVAL, Stopwatch};

/// Returns how much longer a process relies on a confirmed request that it has `sent`. The cluster
/// guarantees the whole TTL. The last tenth allows for clocks that run at different rates, and
/// gives the process time to stop.
pub(super) fn trusted_for(sent: Stopwatch, ttl: Duration) -> Duration {
    (ttl * 9 / 10).saturating_sub(sent.elapsed())
}

/// The time for which a session cannot expire. Once it has run out, nothing extends it.
#[derive(Debug)]
pub(super) struct SessionLease {
    pub(super) ttl: Duration,
    /// When the latest confirmed request was sent, or `None` if the session is known to be lost.
    confirmed: Mutex<Option<Stopwatch>>,
    /// When the lease runs out, unless the machine is suspended before then.
    deadline: watch::Sender<Instant>,
}

impl SessionLease {
    pub(super) fn new(sent: Stopwatch, ttl: Duration) -> SessionLease {
        let deadline = watch::Sender::new(Instant::now() + trusted_for(sent, ttl));
        SessionLease { ttl, confirmed: Mutex::new(Some(sent)), deadline }
    }

    pub(super) fn remaining(&self) -> Duration {
        self.confirmed.lock().map_or(Duration::ZERO, |sent| trusted_for(sent, self.ttl))
    }

    /// Records that the cluster has confirmed a request, unless the application may already have
    /// seen the lease run out.
    pub(super) fn extend(&self, sent: Stopwatch) {
        let mut confirmed = self.confirmed.lock();
        if confirmed.is_some_and(|earlier| !trusted_for(earlier, self.ttl).is_zero()) {
            *confirmed = Some(sent);
            self.deadline.send_replace(Instant::now() + trusted_for(sent, self.ttl));
        }
    }

    pub(super) fn revoke(&self) {
        *self.confirmed.lock() = None;
        self.deadline.send_if_modified(|deadline| {
            let now = Instant::now();
            let is_ahead = now < *deadline;
            if is_ahead {
                *deadline = now;
            }
            is_ahead
        });
    }

    pub(super) fn deadline(&self) -> watch::Receiver<Instant> {
        self.deadline.subscribe()
    }

    /// Waits until no time remains. Cancel safe.
    pub(super) async fn run_out(&self) {
        let mut deadline = self.deadline();
        while !self.remaining().is_zero() {
            let wait = self.remaining().min(SUSPENSION_CHECK_INTERVAL);
            let _ = timeout(wait, deadline.changed()).await;
        }
    }
}

impl LockStatus for SessionLease {
    fn is_held(&self) -> bool {
        !self.remaining().is_zero()
    }

    fn mark_lost(&self) {
        self.revoke();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_suspension_ends_the_lease_for_good_and_wakes_those_who_wait() {
        let ttl = Duration::from_secs(10);
        let sent = Stopwatch::start();
        let lease = SessionLease::new(sent, ttl);

        let suspend = async {
            tokio::task::yield_now().await;
            *lease.confirmed.lock() = Some(sent.after_suspension(ttl));
        };
        let (woken, ()) = tokio::join!(timeout(ttl / 10, lease.run_out()), suspend);
        assert!(woken.is_ok());

        lease.extend(Stopwatch::start());
        assert_eq!(lease.remaining(), Duration::ZERO);
    }
}
