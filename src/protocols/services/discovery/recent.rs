//! Remembers the results of recent service lookups.
//!
//! After a change, all subscribers of a service look it up at the same moment. Only the first one
//! has to lock the index, which would otherwise make the threads of a node take turns.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::RwLock;
use tokio::time::Instant;

use roost_core::tree::Visibility;
use roost_core::types::{Zxid, hash};

/// The number of results that are remembered. A result replaces the one in its slot.
const SLOTS: usize = 64;
/// How long a result is reused. The next lookup reaches the index, and so marks it as still in use.
const REUSE_MAX: Duration = Duration::from_secs(1);

/// Everything that the result of a lookup depends on, except for the state.
#[derive(Hash)]
pub(super) struct ServiceLookup<'a> {
    pub(super) namespace: &'a str,
    pub(super) name: &'a str,
    pub(super) visibility: &'a Visibility,
}

struct RecentResult<T> {
    namespace: String,
    name: String,
    visibility: Visibility,
    zxid: Zxid,
    expires_at: Instant,
    /// Weak, so that an outdated service does not stay in memory.
    service: Weak<T>,
}

pub(super) struct RecentLookups<T>(Vec<RwLock<Option<Box<RecentResult<T>>>>>);

impl<T> RecentLookups<T> {
    pub(super) fn new() -> RecentLookups<T> {
        RecentLookups((0..SLOTS).map(|_| RwLock::new(None)).collect())
    }

    /// Returns the result of the same lookup at the same `zxid`, if it is remembered.
    pub(super) fn get(&self, lookup: &ServiceLookup<'_>, zxid: Zxid) -> Option<Arc<T>> {
        let slot = self.0[hash(lookup) as usize % SLOTS].read();
        let recent = slot.as_ref()?;
        let is_valid = recent.zxid == zxid
            && recent.name == lookup.name
            && recent.namespace == lookup.namespace
            && recent.visibility == *lookup.visibility
            && Instant::now() < recent.expires_at;
        if is_valid { recent.service.upgrade() } else { None }
    }

    /// Remembers `service`, which must be at least as new as `zxid`.
    pub(super) fn insert(&self, lookup: &ServiceLookup<'_>, zxid: Zxid, service: &Arc<T>) {
        let recent = Box::new(RecentResult {
            namespace: lookup.namespace.to_owned(),
            name: lookup.name.to_owned(),
            visibility: lookup.visibility.clone(),
            zxid,
            expires_at: Instant::now() + REUSE_MAX,
            service: Arc::downgrade(service),
        });
        *self.0[hash(lookup) as usize % SLOTS].write() = Some(recent);
    }
}

#[cfg(test)]
mod tests {
    use roost_cluster::node::testing;
    use roost_core::access::LOGINS;
    use roost_core::tree::Tree;
    use roost_core::types::SessionId;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_result_is_reused_only_for_the_same_service_state_and_permissions() {
        let mut tree = Tree::new();
        let everything = tree.visibility(&[], "");
        testing::put(&mut tree, SessionId::NONE, LOGINS, r#"{"required":true}"#);
        let nothing = tree.visibility(&[], "");

        // Try enough names that some of the different lookups share a slot.
        let recent = RecentLookups::new();
        for number in 0..16 * SLOTS {
            let name = number.to_string();
            let lookup = ServiceLookup { namespace: "", name: &name, visibility: &everything };
            let service = Arc::new(number);
            recent.insert(&lookup, Zxid(1), &service);

            assert_eq!(recent.get(&lookup, Zxid(1)), Some(service.clone()));
            assert_eq!(recent.get(&lookup, Zxid(2)), None);
            assert_eq!(recent.get(&ServiceLookup { name: "other", ..lookup }, Zxid(1)), None);
            assert_eq!(recent.get(&ServiceLookup { namespace: "other", ..lookup }, Zxid(1)), None);
            assert_eq!(
                recent.get(&ServiceLookup { visibility: &nothing, ..lookup }, Zxid(1)),
                None
            );

            tokio::time::advance(REUSE_MAX).await;
            assert_eq!(recent.get(&lookup, Zxid(1)), None);
        }
    }
}
