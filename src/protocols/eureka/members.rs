//! The registrations that share an address or an instance ID.

use std::sync::Arc;

use roost_core::types::ZnodePath;

use super::applications::EurekaRegistration;

/// The service and the path of a registration.
pub(super) type Key = (Arc<str>, ZnodePath);

/// Registrations, sorted by key. There is nearly always just one, for which a `BTreeMap` would
/// allocate ten times as much memory.
#[derive(Default)]
pub(super) struct Members(Vec<(Key, Arc<EurekaRegistration>)>);

impl Members {
    /// Adds or replaces a registration. Returns whether its key is new.
    pub(super) fn insert(&mut self, key: Key, member: Arc<EurekaRegistration>) -> bool {
        let position = self.position(&key);
        match position {
            Ok(index) => self.0[index].1 = member,
            // Inserting into an empty vector would allocate room for four.
            Err(_) if self.is_empty() => self.0 = vec![(key, member)],
            Err(index) => self.0.insert(index, (key, member)),
        }
        position.is_err()
    }

    /// Removes a registration. Returns whether it was present.
    pub(super) fn remove(&mut self, key: &Key) -> bool {
        let Ok(index) = self.position(key) else { return false };
        self.0.remove(index);
        true
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(Key, Arc<EurekaRegistration>)> {
        self.0.iter()
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Arc<EurekaRegistration>> {
        self.iter().map(|(_, member)| member)
    }

    fn position(&self, key: &Key) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| other.cmp(key))
    }
}
