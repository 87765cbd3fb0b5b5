//! Consul's sessions: how they begin, and what happens to their locks when they end.

use serde::Serialize;

use super::read::HELD;
use crate::limits::CONSUL_LOCK_DELAY_MS_MAX;
use crate::tree::apply::OpClient;
use crate::tree::store::znode::DeletionTime;
use crate::tree::{Lifetime, Tree};
use crate::types::{
    CONSUL_SESSIONS, Code, ConsulSession, CreateMode, Data, Feature, Password, Reply, SessionId,
    SessionTie, ZnodePath, Zxid, escape_name,
};

/// The parent znode of the lock delays.
const DELAYS: &str = "/consul/delays";

/// The data of a session's record.
#[derive(Serialize)]
struct ConsulSessionRecord<'a> {
    #[serde(flatten)]
    settings: &'a ConsulSession,
    /// Omitted if empty, so that nodes running earlier versions write the same bytes.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    ties: &'a [SessionTie],
}

impl Tree {
    /// See [`Op::OpenConsulSession`](crate::types::Op::OpenConsulSession).
    pub(in crate::tree) fn open_consul_session(
        &mut self,
        client: OpClient<'_>,
        id: &str,
        settings: &ConsulSession,
        ties: &[SessionTie],
        timeout_ms: u32,
        password: Password,
    ) -> Result<Reply, Code> {
        let feature = if ties.is_empty() { Feature::ConsulKeys } else { Feature::ConsulCatalog };
        if !self.has(feature) {
            return Err(Code::Unimplemented);
        }
        if !ties.iter().all(|tie| self.is_tie_intact(tie)) {
            return Err(Code::BadVersion);
        }

        let path = ZnodePath::from_consul_session(id).map_err(|_| Code::BadArguments)?;
        let record = ConsulSessionRecord { settings, ties };
        let json = serde_json::to_vec(&record).map_err(|_| Code::BadArguments)?;
        let ops = self.create_ops(&path, Some(Data::new(&json)), CreateMode::Ephemeral);

        let before = self.clone();
        let reply = self.grant(SessionId::NONE, timeout_ms, password)?;
        if let Reply::Session { session, .. } = reply
            && let Err(failure) = self.multi(OpClient { session, ..client }, 0, &ops)
        {
            *self = before;
            return Err(failure.code);
        }
        Ok(reply)
    }

    /// Returns the lease and the settings of the Consul session `id`, if it is alive.
    pub fn consul_session(&self, id: &str) -> Option<(SessionId, ConsulSession)> {
        let record = self.get(ZnodePath::from_consul_session(id).ok()?.as_str())?;
        Some((self.consul_lease(id)?, serde_json::from_slice(record.bytes()?).ok()?))
    }

    /// Returns whether the Consul session `id` comes from a backup, and has therefore ended for its
    /// client. Its lease stays for a while, so that nobody takes its locks before the client knows.
    pub fn is_restored_consul_session(&self, id: &str) -> bool {
        let lease = self.consul_lease(id).and_then(|lease| self.session(lease));
        self.has(Feature::RestoresEndConsulSessions)
            && lease.is_some_and(|lease| lease.awaited_since().is_some())
    }

    /// Returns the index of the list of Consul sessions. It is at least 1.
    pub fn consul_sessions_index(&self) -> Zxid {
        ZnodePath::parse(CONSUL_SESSIONS).map_or(Zxid(1), |path| self.last_child_change(&path))
    }

    /// Returns the paths of the Consul keys that `lease` holds.
    pub fn consul_locks(&self, lease: SessionId) -> Vec<ZnodePath> {
        let locks = self.ephemerals(lease).filter(|path| path.name() == HELD);
        locks.filter_map(ZnodePath::parent).filter(|key| key.consul_key().is_some()).collect()
    }

    /// Returns the lease of the Consul session `id`, if it is alive.
    pub(in crate::tree) fn consul_lease(&self, id: &str) -> Option<SessionId> {
        let record = self.get(ZnodePath::from_consul_session(id).ok()?.as_str())?;
        record.ephemeral_owner().filter(|owner| owner.is_lease())
    }

    /// Returns the settings of the Consul session that `lease` stands for, if it stands for one.
    pub(in crate::tree) fn consul_settings(&self, lease: SessionId) -> Option<ConsulSession> {
        if !self.has(Feature::ConsulKeys) || !lease.is_lease() {
            return None;
        }

        let mut paths = self.ephemerals(lease);
        let record = paths.find(|path| path.parent_str() == Some(CONSUL_SESSIONS))?;
        self.consul_session(record.name()).map(|(_, settings)| settings)
    }

    /// Returns whether `lease` is a Consul session that lives without renewals.
    ///
    /// A session from a backup does not count, because its client may have destroyed it since.
    pub(in crate::tree) fn is_consul_session_without_ttl(&self, lease: SessionId) -> bool {
        self.consul_settings(lease).is_some_and(|settings| !settings.expires)
            && !self.is_silent(lease)
    }

    /// Starts the lock delay for each key that the ending session `lease` holds, and deletes those
    /// keys if the session asks for it. The other keys are released along with the ephemeral
    /// znodes of the lease.
    pub(in crate::tree) fn end_consul_locks(&mut self, lease: SessionId) {
        let Some(settings) = self.consul_settings(lease) else { return };
        let delay_ms = settings.lock_delay_ns.div_ceil(1_000_000).min(CONSUL_LOCK_DELAY_MS_MAX);

        for path in self.consul_locks(lease) {
            if let Some(key) = path.consul_key().filter(|_| delay_ms > 0) {
                self.start_lock_delay(&key, delay_ms);
            }

            // A key with znodes of other clients under it cannot be deleted, and is only released.
            if settings.deletes_keys {
                let _ = self.remove_consul_key(&path);
            }
        }
    }

    /// Returns whether the lock delay of a previous holder of `key` is still running.
    pub(in crate::tree) fn has_lock_delay(&self, key: &str) -> bool {
        let record = delay_path(key).and_then(|path| self.get(path.as_str()));
        let due = record.and_then(|record| record.due());
        matches!(due, Some(DeletionTime::At(due_ms)) if due_ms > self.cluster_ms())
    }

    fn start_lock_delay(&mut self, key: &str, ttl_ms: u64) {
        let Some(path) = delay_path(key) else { return };
        let lifetime = Lifetime::Ttl { ttl_ms, renewed_ms: self.cluster_ms() };

        // The record of an earlier delay may not have been reaped yet, and has another TTL.
        if self.replace_data(&path, None, Some(lifetime)).is_err() {
            self.put_record(&path, b"", lifetime);
        }
    }
}

/// Returns the path of the lock delay of `key`. It is not under the key, which it must outlast.
fn delay_path(key: &str) -> Option<ZnodePath> {
    ZnodePath::parse(&format!("{DELAYS}/={}", escape_name(key))).ok()
}
