//! Checks a client's request to create a znode, and passes it on to the store.

use std::sync::Arc;

use super::apply::{OpClient, check_permitted};
use super::{Lifetime, Tree, Znode};
use crate::identity::normalize_acl;
use crate::limits::TTL_MS_MAX;
use crate::types::{
    Acl, Code, CreateMode, Data, Feature, KeyState, Perms, Reply, SessionId, ZnodePath,
};

/// A znode that a client is about to create.
pub(super) struct PendingZnode<'a> {
    pub(super) client: OpClient<'a>,
    pub(super) path: &'a ZnodePath,
    pub(super) data: Option<&'a Data>,
    pub(super) lifetime: Lifetime,
}

impl PendingZnode<'_> {
    pub(super) fn owner(&self) -> Option<SessionId> {
        match self.lifetime {
            Lifetime::Ephemeral(owner) => Some(owner),
            _ => None,
        }
    }

    /// See [`KeyState::is_conditional`].
    pub(super) fn is_conditional(&self) -> bool {
        self.client.is_conditional && self.owner().is_some()
    }

    /// Returns the state in which the znode starts, unless that is the default.
    fn key_state(&self) -> Option<KeyState> {
        let is_conditional = self.is_conditional();
        is_conditional.then_some(KeyState { is_conditional, ..KeyState::default() })
    }
}

impl Tree {
    /// Creates a znode. The checks run in the same order as in ZooKeeper's
    /// `PrepRequestProcessor.pRequest2TxnCreate`, so a request with several faults gets the same
    /// error. The steps that roost adds are in `hooks.rs`.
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
        Tree::check_writable_parent(parent_path)?;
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
        self.check_create(&pending)?;
        self.check_creation_quota(&pending, existing)?;

        // Nothing below can fail, so a rejected request changes nothing.
        if existing.is_some() {
            if let Some(result) = self.replace_in_place(&pending, &rules) {
                return result;
            }
            self.unlink(&path);
        }
        if mode.is_sequential() {
            self.before_sequential_create(parent_path, name);
        }

        let data = self.before_create(&pending, self.data_to_store(&path, data));
        let stat = self.create_znode_with_state(&path, data, rules, lifetime, pending.key_state());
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
}
