//! Reads and extends the recent changes, which the hub retains so that streams can resume.

use std::ops::Range;
use std::sync::Arc;

use roost_core::limits::DELTA_CHANGES_MAX;
use roost_core::tree::Tree;
use roost_core::types::Zxid;
use roost_core::watch::{Change, ServiceName};

use super::Subscribers;

impl Subscribers {
    /// Returns the transactions after `after` and up to `upto`, oldest first, together with the
    /// zxid after which they are complete. That is `after` unless some were evicted.
    pub(crate) fn changes_between(&self, after: Zxid, upto: Zxid) -> (Zxid, Vec<Arc<Change>>) {
        let state = self.state.lock();
        let ring = state.hub.ring();
        let start = after.max(ring.floor());

        let changes = ring.since(start).into_iter().flatten();
        let changes = changes.take_while(|change| change.zxid() <= upto).cloned().collect();
        (start.min(upto), changes)
    }

    /// Returns the transactions after `after` that may affect `services`, oldest first. Returns
    /// `None` if some were evicted.
    pub(crate) fn service_changes(
        &self,
        services: &[ServiceName],
        after: Zxid,
    ) -> Option<Vec<Arc<Change>>> {
        let state = self.state.lock();
        let ring = state.hub.ring();
        (after >= ring.floor()).then(|| ring.affecting(services, after))
    }

    /// Returns the transactions after `since`, or only those that may affect `services`. Returns
    /// `None` if some were evicted, if there are too many for one response, or if they were
    /// restored and the permissions have changed since.
    pub(crate) fn changes_for_delta(
        &self,
        services: Option<&[ServiceName]>,
        since: Zxid,
    ) -> Option<Vec<Arc<Change>>> {
        let state = self.state.lock();
        let ring = state.hub.ring();
        let is_too_old = ring.since(since)?.nth(DELTA_CHANGES_MAX).is_some();
        if is_too_old || since < ring.restored_permission_change() {
            return None;
        }

        Some(match services {
            Some(services) => ring.affecting(services, since),
            None => ring.since(since).into_iter().flatten().cloned().collect(),
        })
    }

    /// Returns the root, and the transactions that have led to it from the state at `since`.
    /// Returns `None` if some were evicted.
    pub(crate) fn root_with_changes(&self, since: Zxid) -> Option<(Arc<Tree>, Vec<Arc<Change>>)> {
        // The root is published under this lock, so it matches the changes.
        let state = self.state.lock();
        let changes = state.hub.ring().since(since)?.cloned().collect();
        Some((self.root(), changes))
    }

    /// Builds a page of history from the transactions in `zxids`. Returns it with the zxid of the
    /// last change of permissions.
    ///
    /// `build` runs under the lock. It gets the first zxid that is covered, and the transactions,
    /// newest first. It takes only as many as fit.
    pub(crate) fn history_page<P>(
        &self,
        zxids: Range<u64>,
        build: impl FnOnce(Zxid, &mut dyn Iterator<Item = &Arc<Change>>) -> P,
    ) -> Option<(P, Zxid)> {
        // The root is published under this lock, so it matches the changes.
        let state = self.state.lock();
        let ring = state.hub.ring();
        let permission_change =
            self.root().last_permission_change().max(ring.restored_permission_change());

        let floor = ring.oversized().map_or(ring.floor(), |change| change.zxid());
        let after = floor.max(Zxid(zxids.start.saturating_sub(1)));

        let mut newest_first =
            ring.since(after)?.rev().skip_while(|change| change.zxid().0 >= zxids.end);
        Some((build(after.next(), &mut newest_first), permission_change))
    }

    /// Returns the zxid up to which changes are missing, if there is room for older ones.
    pub(crate) fn missing_upto(&self) -> Option<Zxid> {
        let state = self.state.lock();
        let ring = state.hub.ring();
        (!ring.is_full()).then_some(ring.floor())
    }

    /// Adds older changes from a page of history. See [`Hub::prepend`](super::Hub::prepend).
    pub(crate) fn add_older_changes(
        &self,
        span: (Zxid, Zxid),
        changes: Vec<Change>,
        permission_change: Zxid,
    ) {
        self.state.lock().hub.prepend(span, changes, permission_change);
    }

    /// Removes a change that exceeds the ring's limit, if it has been kept for long enough. The
    /// caller frees it, because that takes too long to do under the lock.
    pub(crate) fn evict_oversized(&self) -> Option<Arc<Change>> {
        let mut state = self.state.lock();
        state.hub.evict_oversized(self.clock.now_ms())
    }

    /// Forgets the changes up to `zxid`, as a restart does.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn forget_changes(&self, zxid: Zxid) {
        self.update_and_wake(|state| state.hub.reset_all(zxid));
    }
}
