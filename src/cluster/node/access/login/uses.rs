//! Tracks which clients use which password, so that an operator can find those that still have an
//! old one.
//!
//! A stream or a ZooKeeper connection presents its password only once, possibly long before that is
//! replaced. A connection therefore counts as using its password for as long as it is open.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use roost_core::access::StoredPassword;
use roost_core::checkup::OldPasswordUse;

use super::token_hash;
use crate::node::NodeAccess;
use crate::node::fairness::request_meter::current_connection;

/// The maximum number of clients with old passwords that a node remembers, and that it reports.
const OLD_USES_MAX: usize = 1_000;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ClientPassword {
    user: String,
    fingerprint: String,
    address: String,
}

#[derive(Default)]
pub(super) struct PasswordUses {
    /// The number of [`PasswordUse`] guards, which the limits on connections bound.
    open: BTreeMap<Arc<ClientPassword>, usize>,
    /// When each client last logged in with an old password, in ms since the Unix epoch.
    old: BTreeMap<Arc<ClientPassword>, u64>,
}

impl PasswordUses {
    fn record_old(&mut self, client: Arc<ClientPassword>, wall_ms: u64) {
        self.old.insert(client, wall_ms);
        if self.old.len() > OLD_USES_MAX
            && let Some((oldest, _)) = self.old.iter().min_by_key(|(_, last_ms)| **last_ms)
        {
            let oldest = oldest.clone();
            self.old.remove(&oldest);
        }
    }
}

/// Counts a client as using a password until it is dropped.
pub struct PasswordUse {
    uses: Arc<Mutex<PasswordUses>>,
    client: Arc<ClientPassword>,
}

impl PasswordUse {
    /// Hands the guard to the HTTP connection whose request is being handled, if there is one.
    pub fn keep_with_connection(self) {
        if let Some(connection) = current_connection() {
            connection.passwords.lock().insert(self.client.user.clone(), self);
        }
    }
}

impl Drop for PasswordUse {
    fn drop(&mut self) {
        let mut uses = self.uses.lock();
        match uses.open.get_mut(&self.client) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(uses.open.remove(&self.client)),
        }
    }
}

impl NodeAccess<'_> {
    /// Tracks the client at `peer`, which has just logged in with `password`.
    pub async fn track_password(
        self,
        peer: &str,
        name: &str,
        password: &str,
    ) -> Option<PasswordUse> {
        // Outside a rotation, it takes no hashing to tell which password this is.
        if let [only] = &self.passwords_of(name)[..] {
            return self.track_stored_password(peer, name, only);
        }

        let fingerprint = self.password_fingerprint(name, password).await.ok()??;
        Some(self.track_fingerprint(peer, name, fingerprint))
    }

    /// Tracks the client at `peer`, which has proved that it knows the `stored` password.
    pub fn track_stored_password(
        self,
        peer: &str,
        name: &str,
        stored: &StoredPassword,
    ) -> Option<PasswordUse> {
        Some(self.track_fingerprint(peer, name, token_hash(stored.password.as_ref()?)))
    }

    /// Tracks the client at `peer`, which depends on the password that has this `fingerprint`.
    pub fn track_fingerprint(self, peer: &str, name: &str, fingerprint: String) -> PasswordUse {
        let client = Arc::new(ClientPassword {
            user: name.to_owned(),
            fingerprint,
            address: peer.to_owned(),
        });
        let is_old = self.old_password_until_ms(&client).is_some();

        let shared = &self.node.inner.access.logins.uses;
        let mut uses = shared.lock();
        *uses.open.entry(client.clone()).or_default() += 1;
        if is_old {
            uses.record_old(client.clone(), self.node.wall_ms());
        }
        PasswordUse { uses: shared.clone(), client }
    }

    /// Returns this node's clients whose passwords have been replaced, but are still valid.
    pub(in crate::node) fn old_password_uses(self) -> Vec<OldPasswordUse> {
        let uses = &self.node.inner.access.logins.uses;

        // Search without the lock, which every login needs. A client that is connected now stays
        // on record after it has disconnected.
        let mut open: Vec<_> = uses.lock().open.keys().cloned().collect();
        open.retain(|client| self.old_password_until_ms(client).is_some());
        for client in open.into_iter().take(OLD_USES_MAX) {
            uses.lock().record_old(client, self.node.wall_ms());
        }

        let clients = uses.lock().old.clone();
        let old = clients.into_iter().filter_map(|(client, last_ms)| {
            Some(OldPasswordUse {
                until_ms: self.old_password_until_ms(&client)?,
                user: client.user.clone(),
                address: client.address.clone(),
                last_ms,
            })
        });
        old.collect()
    }

    /// Returns when the client's password expires, or `None` if it is current or no longer valid.
    fn old_password_until_ms(self, client: &ClientPassword) -> Option<u64> {
        let root = self.node.local();
        let former = root.access().user(&client.user)?.former.iter();

        let mut valid = former.filter(|stored| stored.until_ms > self.node.cluster_ms());
        let stored = valid.find(|stored| {
            stored.password.as_ref().is_some_and(|hash| token_hash(hash) == client.fingerprint)
        });
        stored.map(|stored| stored.until_ms)
    }
}
