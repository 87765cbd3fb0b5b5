//! Remembers which instances a template has seen, so that `roost render` can recognize a change
//! that takes one of them out of traffic.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use roost_client::sdk::Instance;

use super::template::Lookup;

type ListsByService = BTreeMap<String, Vec<Arc<Instance>>>;

/// The instance lists from which the file was last rendered.
#[derive(Clone, Default)]
pub(super) struct RenderedInstances(Arc<Mutex<ListsByService>>);

impl RenderedInstances {
    /// Forgets the previous lists, and returns a version of `lookup` that records its results.
    pub(super) fn record(&self, lookup: &Lookup) -> Lookup {
        self.0.lock().clear();

        let lists = self.0.clone();
        let lookup = lookup.clone();
        Arc::new(move |service| {
            let instances = lookup(service);
            lists.lock().insert(service.to_owned(), instances.clone().unwrap_or_default());
            instances
        })
    }

    /// Returns the services that the template has looked up.
    pub(super) fn services(&self) -> Vec<String> {
        self.0.lock().keys().cloned().collect()
    }

    /// Returns whether a recorded instance has since left, stopped accepting traffic, or become
    /// unhealthy. Cost: O(recorded instances).
    pub(super) fn has_lost_any(&self, lookup: &Lookup) -> bool {
        self.0.lock().iter().any(|(service, rendered)| {
            let current = lookup(service).unwrap_or_default();
            let is_healthy: BTreeMap<&str, bool> = current
                .iter()
                .filter(|instance| instance.wants_traffic())
                .map(|instance| (instance.id.as_str(), instance.is_healthy()))
                .collect();

            rendered.iter().filter(|instance| instance.wants_traffic()).any(|instance| {
                let now = is_healthy.get(instance.id.as_str());
                now.is_none_or(|is_healthy| instance.is_healthy() && !is_healthy)
            })
        })
    }
}
