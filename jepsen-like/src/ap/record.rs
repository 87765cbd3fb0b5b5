//! The replicated data: instances and changes to them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// How long tombstones and the instances of expired sessions are kept. A node that was partitioned
/// for longer may resurrect a removed instance, but it stays hidden because its lease has expired.
pub(super) const RETENTION_MS: u64 = 10 * 60 * 1_000;

/// Identifies an instance by service name and instance id.
pub(super) type Key = (String, String);

/// A registered provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Instance {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) weight: u32,
    pub(super) metadata: BTreeMap<String, String>,
    pub(super) status: String,
    /// The session whose lease keeps the instance alive.
    pub(super) session: String,
    /// The timeout of that session.
    pub(super) timeout_ms: u64,
}

/// A change to one instance. An `instance` of `None` removes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Change {
    pub(super) key: Key,
    pub(super) instance: Option<Instance>,
}

impl Change {
    pub(super) fn apply_to(self, list: &mut BTreeMap<Key, Instance>) {
        match self.instance {
            Some(instance) => drop(list.insert(self.key, instance)),
            None => drop(list.remove(&self.key)),
        }
    }
}
