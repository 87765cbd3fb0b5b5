//! Creates a znode for a client.

use std::sync::Arc;

use super::apply::{OpClient, check_not_health_record, check_permitted};
use super::discovery::overriding::Incarnation;
use super::{Lifetime, Tree, Znode};
use crate::identity::normalize_acl;
use crate::limits::TTL_MS_MAX;
use crate::registry::{HEALTH, StoredEntry};
use crate::types::{
    Acl, Code, CreateMode, Data, Feature, KeyState, Perms, Reply, SessionId, Stat, ZnodePath,
};

/// A znode that a client is about to create.
struct PendingZnode<'a> {
    client: OpClient<'a>,
    path: &'a ZnodePath,
    data: Option<&'a Data>,
    lifetime: Lifetime,
}

impl PendingZnode<'_> {
    fn owner(&self) -> Option<SessionId> {
        match self.lifetime {
            Lifetime::Ephemeral(owner) => Some(owner),
            _ => None,
        }
    }

    /// See [`KeyState::is_conditional`].
    fn is_conditional(&self) -> bool {
        self.client.is_conditional && self.owner().is_some()
    }
}

impl Tree {
    /// Creates a znode. The checks run in the same order as in ZooKeeper's
    /// `PrepRequestProcessor.pRequest2TxnCreate`, so a request with several faults gets the same
    /// error. roost adds the steps for health records, replacements, tombstones, folders and
    /// overrides.
    pub(super) fn create(
        &mut self,
        client: OpClient<'_>,
        parent_path: &ZnodePath,
        name: &str,
        data: Option<&Data>,
        rules: &[Acl],
        mode: CreateMode,
    ) -> Result<Reply, Code> {
        self.check_data_size(parent_path.as_str(), data)?;
        check_not_health_folder(parent_path)?;
        let lifetime = self.lifetime(mode, client.session)?;
        let rules = normalize_acl(rules, client.authority, self.has(Feature::Users))?;

        let parent = self.require_znode(parent_path)?;
        check_permitted(parent, client, Perms::CREATE)?;

        let path = self.new_child_path(parent_path, parent, name, mode)?;
        let pending = PendingZnode { client, path: &path, data, lifetime };
        let existing = self.store.znodes().get(path.as_str()).map(Arc::as_ref);
        if existing.is_some_and(|existing| !self.may_replace(existing, &pending)) {
            return Err(Code::NodeExists);
        }
        if parent.ephemeral_owner().is_some() {
            return Err(Code::NoChildrenForEphemerals);
        }
        self.check_tombstones(&pending)?;
        self.check_creation_quota(&pending, existing)?;

        // Nothing below can fail, so a rejected request changes nothing.
        if existing.is_some_and(|existing| self.is_updated_in_place(existing, &pending)) {
            return self.take_over_key(&pending, rules);
        }
        if existing.is_some() {
            self.unlink(&path);
        }
        if mode.is_sequential() {
            self.make_folder_permanent(parent_path);
            self.keep_container_for_kazoo(parent_path, name);
        }
        let stat = self.create_with_overrides(&pending, rules);
        Ok(Reply::Created { path, stat })
    }

    /// Returns the lifetime of a znode created with `mode`. Fails with `BadArguments` for an
    /// ephemeral znode without a session, or for a TTL that is out of range.
    fn lifetime(&self, mode: CreateMode, session: SessionId) -> Result<Lifetime, Code> {
        match mode {
            CreateMode::Persistent | CreateMode::PersistentSequential => Ok(Lifetime::Persistent),
            CreateMode::Container => Ok(Lifetime::Container),
            CreateMode::Folder if self.has(Feature::RemovableFolders) => {
                Ok(Lifetime::Folder { used_ms: self.cluster_ms() })
            }
            CreateMode::Ephemeral | CreateMode::EphemeralSequential if !session.is_none() => {
                Ok(Lifetime::Ephemeral(session))
            }
            CreateMode::Ttl(ttl_ms) | CreateMode::TtlSequential(ttl_ms)
                if (1..=TTL_MS_MAX).contains(&ttl_ms) =>
            {
                Ok(Lifetime::Ttl { ttl_ms, renewed_ms: self.cluster_ms() })
            }
            _ => Err(Code::BadArguments),
        }
    }

    /// Returns the path of a new child, with a sequence number if `mode` asks for one.
    fn new_child_path(
        &self,
        parent_path: &ZnodePath,
        parent: &Znode,
        name: &str,
        mode: CreateMode,
    ) -> Result<ZnodePath, Code> {
        let path = if mode.is_sequential() {
            parent_path.child(&format!("{name}{:010}", parent.created()))
        } else {
            parent_path.child(name)
        };
        path.ok().filter(|path| self.is_path_length_allowed(path)).ok_or(Code::BadArguments)
    }

    /// Returns whether `pending` may take the place of `existing`. A local registration takes
    /// precedence over a failover instance, and a restarted provider replaces its predecessor.
    fn may_replace(&self, existing: &Znode, pending: &PendingZnode<'_>) -> bool {
        let is_failover_instance = existing.site().is_some() && existing.num_children() == 0;
        let is_restart = |owner| self.is_restarted(pending.path, existing, pending.data, owner);

        is_failover_instance || pending.owner().is_some_and(is_restart)
    }

    /// Returns whether `pending` is an etcd key that replaces a failover instance. In etcd, a key
    /// changes at most once per revision, so it cannot be deleted and created again.
    fn is_updated_in_place(&self, existing: &Znode, pending: &PendingZnode<'_>) -> bool {
        existing.site().is_some()
            && pending.path.key().is_some()
            && self.has(Feature::StableImports)
    }

    /// Gives the failover instance at the path of `pending` its value and its lease, like a put to
    /// any other existing key.
    fn take_over_key(
        &mut self,
        pending: &PendingZnode<'_>,
        rules: Vec<Acl>,
    ) -> Result<Reply, Code> {
        let PendingZnode { path, data, lifetime, .. } = *pending;
        self.make_local(path, rules, lifetime);
        self.replace_data(path, self.data_to_store(path, data), None)?;

        if pending.is_conditional() {
            let state = self.require_znode(path)?.key_state();
            self.set_key_state(path, KeyState { is_conditional: true, ..state });
        }
        Ok(Reply::Created { path: path.clone(), stat: self.require_znode(path)?.stat() })
    }

    /// Fails with `NoAuth` if an operator has blocked the znode's path or address.
    fn check_tombstones(&self, pending: &PendingZnode<'_>) -> Result<(), Code> {
        let owner = pending.owner();
        let entry = StoredEntry {
            path: pending.path.as_str(),
            data: pending.data.map(|data| &data[..]),
            owner: owner.unwrap_or(SessionId::NONE),
            is_conditional: pending.is_conditional(),
        };

        match self.find_tombstone(pending.path, &entry, owner.is_some(), pending.client.authority) {
            Some(_) => Err(Code::NoAuth),
            None => Ok(()),
        }
    }

    /// Checks that the znode fits into all quotas. A replacement is only charged for what it adds.
    fn check_creation_quota(
        &self,
        pending: &PendingZnode<'_>,
        replaced: Option<&Znode>,
    ) -> Result<(), Code> {
        let freed = self.quota_usage(replaced);
        let bytes = pending.data.map_or(0, |data| data.len()).saturating_sub(freed.bytes);
        self.check_quota(pending.path, 1 - freed.znodes, bytes as u64)
    }

    /// Stores the znode with its overrides already applied, so that no client sees it without them.
    fn create_with_overrides(&mut self, pending: &PendingZnode<'_>, rules: Vec<Acl>) -> Stat {
        let PendingZnode { client, path, data, lifetime } = *pending;
        let incarnation = Incarnation { path, czxid: self.zxid(), owner: pending.owner() };
        let data = self.data_to_store(path, data);
        self.end_drain_on_restart(incarnation, data.as_deref());
        let data = self.override_written_data(incarnation, data, client.session);

        let is_conditional = pending.is_conditional();
        let key_state =
            is_conditional.then_some(KeyState { is_conditional, ..KeyState::default() });
        self.create_znode_with_state(path, data, rules, lifetime, key_state)
    }
}

/// Rejects the parents of health records, which only the tree itself may write.
fn check_not_health_folder(parent: &ZnodePath) -> Result<(), Code> {
    if parent.as_str() == HEALTH {
        return Err(Code::BadArguments);
    }
    check_not_health_record(parent)
}
