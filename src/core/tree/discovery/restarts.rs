//! Tells a restart from a reconnect, when a ZooKeeper session creates its drained znode again.
//!
//! Curator deletes and recreates its znodes whenever it reconnects, and must stay drained. A
//! supervisor sends the same requests when it restarts a worker, which must get traffic. The drain
//! therefore continues only if the session has moved to another connection, and then registers the
//! same instance that it has deleted. Any other registration ends it.
//!
//! Curator's service discovery also sends those requests for each call of `registerService`, which
//! some providers repeat on a timer. Its instances have a start time, so they need no reconnect to
//! show that they are the same.
//!
//! If somebody else has deleted the znode, such as an operator, the drain always continues. Recipes
//! such as `PersistentNode` restore their znode, and nothing has restarted.

use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use super::overriding::Incarnation;
use crate::system::{Drain, DrainedClient};
use crate::tree::Tree;
use crate::types::{Data, Feature, SessionId, ZnodePath};

/// The field in which Curator's service discovery records when an instance was built.
const CURATOR_START_FIELD: &str = "registrationTimeUTC";

/// Returns the current connection and registration of the ZooKeeper client that owns `path`.
pub fn drained_client(tree: &Tree, path: &ZnodePath) -> Option<DrainedClient> {
    let znode = tree.get(path.as_str()).filter(|_| tree.has(Feature::RestartsInSessions))?;
    let connection = tree.session(znode.ephemeral_owner()?)?.owner()?;

    let restored = tree.registered_for_editing(path).filter(|_| !tree.keeps_own_data(path));
    let own_data = restored.map(|json| json.to_data());
    let data = own_data.as_deref().or(znode.bytes());
    let removed = tree.run_fingerprint(data).unwrap_or_else(|| fingerprint(data));
    Some(DrainedClient { connection, removed: Some(removed), has_deregistered: false })
}

/// Identifies the instance that registers `data`. Curator serializes its payload anew for each
/// registration, so only the time at which the instance was built is sure to stay the same.
fn fingerprint(data: Option<&[u8]>) -> u64 {
    let data = data.unwrap_or_default();
    let json = serde_json::from_slice::<Value>(data).unwrap_or_default();
    json[CURATOR_START_FIELD].as_u64().unwrap_or_else(|| xxh3_64(data))
}

impl Tree {
    /// Like [`fingerprint`], but only for `data` that differs after a restart, because it has a
    /// start time. Clients in other languages often write 0 there.
    fn run_fingerprint(&self, data: Option<&[u8]>) -> Option<u64> {
        let data = data.filter(|_| self.has(Feature::RepeatedRegistrations))?;
        let json = serde_json::from_slice::<Value>(data).ok()?;
        let started_ms = json[CURATOR_START_FIELD].as_u64().filter(|ms| *ms > 0)?;

        let address = json["address"].as_str().unwrap_or_default();
        let port = json["port"].as_u64().unwrap_or_default();
        Some(xxh3_64(format!("{started_ms} {address} {port}").as_bytes()))
    }

    /// Remembers the registration at `path`, which the session `by` is about to delete, if it is
    /// drained and its client may be registering again.
    pub(in crate::tree) fn record_drained_deletion(&mut self, path: &ZnodePath, by: SessionId) {
        if self.registry.record_counts.drains == 0 {
            return;
        }

        let owner = self.get(path.as_str()).and_then(|znode| znode.ephemeral_owner());
        let Some((record, _, drained)) = self.drain_of_client(path, owner) else { return };
        let Some(current) = drained_client(self, path) else { return };

        let own_data = self.get(path.as_str()).and_then(|znode| znode.bytes());
        let may_restore =
            current.connection != drained.connection || self.run_fingerprint(own_data).is_some();
        let removed = current.removed.filter(|_| may_restore);
        let has_deregistered = drained.has_deregistered || owner == Some(by);
        let updated = DrainedClient { removed, has_deregistered, ..drained };
        if updated == drained {
            return;
        }

        let Some(znode) = self.get(record.as_str()) else { return };
        let lifetime = znode.lifetime();
        let data = updated.add_to(znode.bytes().unwrap_or_default());
        let result = self.replace_data(&record, Some(Data::new(&data)), None);
        debug_assert!(result.is_ok(), "the record exists");

        // A write renews a TTL, which would postpone the deadline.
        self.store.set_lifetime(&record, lifetime);
    }

    /// Ends the drain at the path of a znode that is about to be created with `data`, if the
    /// drained session registers a restarted instance there.
    pub(in crate::tree) fn end_drain_on_restart(
        &mut self,
        incarnation: Incarnation<'_>,
        data: Option<&[u8]>,
    ) {
        let Incarnation { path, owner, .. } = incarnation;
        let Some((record, drain, drained)) = self.drain_of_client(path, owner) else { return };

        if !drain.is_overdue && !drained.has_deregistered {
            return;
        }

        // Right after the deadline, recipes such as `PersistentNode` restore the removed znode.
        let record_data = self.get(record.as_str()).and_then(|znode| znode.bytes());
        if drain.is_overdue && !record_data.is_some_and(Drain::is_lasting) {
            return;
        }

        if drained.removed.is_some() && drained.removed == self.run_fingerprint(data) {
            return;
        }

        let connection = owner.and_then(|owner| self.session(owner)?.owner());
        let has_reconnected = connection != Some(drained.connection);
        if !has_reconnected || drained.removed != Some(fingerprint(data)) {
            self.remove_record(&record);
        }
    }

    /// Returns the path and contents of the drain record for `path`, if it names a ZooKeeper client
    /// with the session `owner`.
    fn drain_of_client(
        &self,
        path: &ZnodePath,
        owner: Option<SessionId>,
    ) -> Option<(ZnodePath, Drain, DrainedClient)> {
        if self.registry.record_counts.drains == 0 || !self.has(Feature::RestartsInSessions) {
            return None;
        }

        let owner = owner?;
        let (record, drain) = self.drain_at(path)?;
        let client = DrainedClient::read(self.get(record.as_str())?.bytes()?)?;
        (drain.session.parse().ok() == Some(owner)).then_some((record, drain, client))
    }
}
