//! Distinguishes instances from all other znodes.
//!
//! [`Layouts::role`](crate::registry::Layouts::role) defines what an instance is. This file applies
//! that definition to znodes and adds the one rule that depends on the state: an operator can
//! confirm that the znodes in a folder are instances by naming the folder in a pattern.

use crate::policy::{Kind, Pattern};
use crate::registry::{Claim, EntryRole, StoredEntry};
use crate::tree::{Tree, Znode, legacy};
use crate::types::{Feature, SessionId, ZnodePath, registering_owner};

impl Znode {
    /// Returns the properties that determine the role of this znode, which is stored at `path`.
    pub fn entry<'a>(&'a self, path: &'a ZnodePath) -> StoredEntry<'a> {
        StoredEntry {
            path: path.as_str(),
            data: self.bytes(),
            owner: registering_owner(self.ephemeral_owner().unwrap_or_default(), &self.acl),
            is_conditional: self.key_state().is_conditional,
        }
    }
}

impl Tree {
    /// Returns whether a znode is an instance of a service.
    pub fn is_instance(&self, path: &ZnodePath, znode: &Znode) -> bool {
        self.role(&znode.entry(path)) == EntryRole::Instance
    }

    /// Returns the addresses and labels of a znode if it is an instance.
    pub fn instance_claim(&self, path: &ZnodePath, znode: &Znode) -> Option<Claim> {
        self.claim_of(&znode.entry(path), false)
    }

    /// Like [`Tree::instance_claim`], for an operator who has given the exact path or its folder.
    /// This also accepts an [`EntryRole::Unconfirmed`] znode.
    pub fn named_claim(&self, path: &ZnodePath, znode: &Znode) -> Option<Claim> {
        self.claim_of(&znode.entry(path), true)
    }

    /// Like [`Tree::instance_claim`], for a znode that an operator has selected with `pattern`.
    ///
    /// A pattern such as `/workers/*` confirms that the znodes there are instances. `/**` does not.
    pub fn selected_claim(
        &self,
        path: &ZnodePath,
        znode: &Znode,
        pattern: &Pattern,
    ) -> Option<Claim> {
        self.claim_of(&znode.entry(path), pattern.has_literal_prefix())
    }

    /// Returns whether a session owns coordination data: an ephemeral znode that is neither an
    /// instance nor a consumer's entry. Other clients may be waiting for it to disappear.
    ///
    /// Cost: O(ephemeral znodes of the session).
    pub fn holds_coordination_data(&self, session: SessionId) -> bool {
        self.coordination_data(session).next().is_some()
    }

    /// Iterates over the paths of the coordination data that `session` owns.
    pub fn coordination_data(&self, session: SessionId) -> impl Iterator<Item = &ZnodePath> {
        self.ephemerals(session).filter(|path| {
            let role = self.get(path.as_str()).map(|znode| self.role(&znode.entry(path)));
            matches!(role, Some(EntryRole::Unconfirmed | EntryRole::Other))
                || self.is_unprotected_textbook_entry(path)
        })
    }

    /// Returns whether `path` is in the textbook layout, and no removal policy names its folder.
    ///
    /// Applications that use this layout were written for ZooKeeper and have not opted in to
    /// anything. Their znodes are listed as instances, but expire like coordination data.
    pub(in crate::tree) fn is_unprotected_textbook_entry(&self, path: &ZnodePath) -> bool {
        let folder = path.parent_str().unwrap_or_default();
        self.layouts().is_textbook_list(folder) && !self.is_named_by_removal_policy(folder)
    }

    fn is_named_by_removal_policy(&self, folder: &str) -> bool {
        let mut policies = self.policies().matching(Kind::Removal, folder);

        // The name of a service stands for its lists, but confirms no other folder under them.
        let names_folder = |pattern: &Pattern| match pattern.services() {
            Some(_) => self.layouts().is_textbook_list(folder),
            None => pattern.has_literal_prefix(),
        };
        policies.any(|(_, policy)| !policy.is_built_in && names_folder(&policy.pattern))
    }

    /// Returns the role of a znode. An unconfirmed znode counts as an instance if a removal policy
    /// names its folder. A copy from another site is never an instance of this one.
    pub fn role(&self, entry: &StoredEntry<'_>) -> EntryRole {
        if self.is_copy(entry.path) {
            return EntryRole::Other;
        }

        let role = self.layouts().role(entry);
        if role != EntryRole::Unconfirmed {
            return role;
        }

        let (folder, _) = entry.path.rsplit_once('/').unwrap_or_default();
        if self.is_named_by_removal_policy(folder) {
            EntryRole::Instance
        } else {
            EntryRole::Unconfirmed
        }
    }

    /// Returns the addresses and labels of `entry` if it is an instance. If `is_named` is true,
    /// an unconfirmed entry qualifies too.
    fn claim_of(&self, entry: &StoredEntry<'_>, is_named: bool) -> Option<Claim> {
        match self.role(entry) {
            EntryRole::Instance => self.layouts().claim(entry.path, entry.data),
            EntryRole::Unconfirmed if is_named => self.layouts().claim(entry.path, entry.data),
            _ => None,
        }
    }

    /// Returns the addresses of an instance for use in a replicated rule.
    pub(in crate::tree) fn replicated_claim(
        &self,
        entry: &StoredEntry<'_>,
        is_named: bool,
    ) -> Option<Claim> {
        if !self.has(Feature::LocksAreNotInstances) {
            return legacy::claim(self, entry);
        }
        self.claim_of(entry, is_named)
    }

    /// Returns whether a znode is an ephemeral instance, which is what removal protection counts.
    /// Its parent is the service.
    pub(in crate::tree) fn is_provider(&self, path: &ZnodePath, znode: &Znode) -> bool {
        if znode.ephemeral_owner().is_none() {
            return false;
        }
        if !self.has(Feature::LocksAreNotInstances) {
            return legacy::claim(self, &znode.entry(path)).is_some();
        }

        self.is_instance(path, znode) && !self.is_unprotected_textbook_entry(path)
    }
}
