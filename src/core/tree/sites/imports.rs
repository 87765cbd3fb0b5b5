//! Writes the znodes that come from other sites: copies and failover instances.
//!
//! An imported znode is persistent. Its access control list lets clients read it, and names its
//! site as the only writer ([`imported_from`]). An import never changes or removes any other znode,
//! apart from adding to a Dubbo mapping, so a plan that was made for an older state cannot harm a
//! local registration.

use crate::identity::is_super;
use crate::limits::DATA_BYTES_MAX;
use crate::registry::{LayoutKind, health_record_path};
use crate::system::{InstanceJson, LINK_SECRETS, copy_site, split_namespace};
use crate::tree::apply::OpClient;
use crate::tree::create::PendingZnode;
use crate::tree::discovery::folders::FolderOwner;
use crate::tree::discovery::overriding::Incarnation;
use crate::tree::{Lifetime, Tree, Znode, legacy};
use crate::types::{
    Acl, AclId, Code, Data, Feature, ImportChange, KeyState, Readers, Reply, SessionId, ZnodePath,
    imported_from, is_below_keys,
};

impl Znode {
    /// Returns the site that this znode was imported from, or `None` for a local znode.
    pub fn site(&self) -> Option<&str> {
        imported_from(&self.acl)
    }

    /// Returns whether this is a folder that holds copies, or has held some.
    pub(crate) fn is_imported_folder(&self) -> bool {
        self.site().is_some() && self.created() != 0
    }

    /// Returns the cluster time at which this znode lost its last child, or `None` if it has
    /// children or has never had any. Nodes can differ in this time.
    pub(crate) fn emptied_at_ms(&self) -> Option<u64> {
        let state = self.child_state.as_ref().filter(|_| self.num_children() == 0)?;
        (state.created != 0).then_some(state.last_removal_ms)
    }
}

impl Tree {
    /// Applies [`Op::Import`](crate::types::Op::Import). Skips the changes that are not possible.
    pub(in crate::tree) fn import(&mut self, site: &str, changes: &[ImportChange]) {
        // A change that was in flight during an unlink must not leave anything behind.
        let is_linked = self.get(&format!("{LINK_SECRETS}/{site}")).is_some();

        for change in changes {
            match change {
                ImportChange::Put { path, data } if is_linked => {
                    self.put_imported(site, path, data.clone(), &Readers::default());
                }
                ImportChange::Provide { path, data } if is_linked => {
                    self.provide(site, path, data.clone(), &Readers::default());
                }
                ImportChange::PutProtected { path, data, readers } if is_linked => {
                    self.put_protected(site, path, data.clone(), readers);
                }
                ImportChange::ProvideProtected { path, data, readers } if is_linked => {
                    self.provide(site, path, data.clone(), readers);
                }
                ImportChange::AddToMapping { path, application, readers } if is_linked => {
                    self.add_to_mapping(site, path, application, readers);
                }
                ImportChange::Put { .. }
                | ImportChange::Provide { .. }
                | ImportChange::PutProtected { .. }
                | ImportChange::ProvideProtected { .. }
                | ImportChange::AddToMapping { .. } => {}
                ImportChange::Remove { path } => self.remove_imported(site, path, is_linked),
                ImportChange::Withdraw { list } => self.set_withdrawn(list, true),
                ImportChange::Reinstate { list } => self.set_withdrawn(list, false),
                ImportChange::SetHealth { path, health } => self.import_health(site, path, *health),
                ImportChange::SetStale { path, is_stale } => self.set_stale(site, path, *is_stale),
                ImportChange::SetExempt { path, is_exempt } => self.set_exempt(path, *is_exempt),
            }
        }
    }

    /// Returns whether the znode at `path` is imported from `site` and has `data`, apart from the
    /// values that local overrides have changed.
    pub fn has_imported(&self, site: &str, path: &ZnodePath, data: Option<&[u8]>) -> bool {
        let Some(znode) = self.get(path.as_str()).filter(|znode| znode.site() == Some(site)) else {
            return false;
        };
        if is_below_keys(path.as_str()) {
            return znode.bytes() == data;
        }

        let record = self.effect_record(path);
        if record.is_none() && znode.bytes() == data {
            return true;
        }
        if !self.has(Feature::VerbatimJson) {
            return legacy::has_same_json(self, path, data);
        }

        let Some(record) = record else { return false };
        let Some(json) = data.and_then(InstanceJson::verbatim) else { return false };
        let overlay = record.patch().apply(json);
        overlay.matches_record(Some(&record))
            && (znode.bytes() == data || znode.data() == Some(&overlay.json.to_data()))
    }

    /// Returns whether `path` is in a namespace that holds the copies of another site.
    pub fn is_copy(&self, path: &str) -> bool {
        if copy_site(path).is_none() {
            return false;
        }

        let (_, within) = split_namespace(path);
        let namespace = &path[..path.len() - within.len()];
        self.get(namespace).is_some_and(|znode| znode.site().is_some())
    }

    pub(in crate::tree) fn put_imported(
        &mut self,
        site: &str,
        path: &ZnodePath,
        data: Option<Data>,
        readers: &Readers,
    ) {
        if !self.can_import(path, data.as_ref()) || self.has_imported(site, path, data.as_deref()) {
            return;
        }

        if let Some(znode) = self.get(path.as_str()) {
            if znode.site() == Some(site) {
                let incarnation = Incarnation { path, czxid: znode.czxid, owner: None };
                let data = self.override_written_data(incarnation, data, SessionId::NONE);
                let result = self.replace_data(path, data, None);
                debug_assert!(result.is_ok(), "the znode exists");
            }
        } else if self.create_import_parents(site, path, &readers.list) {
            let acl = self.imported_acl(site, path, &readers.znode);
            self.create_znode(path, data, acl, Lifetime::Persistent);
            if self.may_have_overrides() {
                self.apply_overrides(path);
            }
        }
    }

    /// Returns whether `pending` is an etcd key that replaces a failover instance. In etcd, a key
    /// changes at most once per revision, so it cannot be deleted and created again.
    pub(in crate::tree) fn is_updated_in_place(
        &self,
        existing: &Znode,
        pending: &PendingZnode<'_>,
    ) -> bool {
        existing.site().is_some()
            && pending.path.key().is_some()
            && self.has(Feature::StableImports)
    }

    /// Gives the failover instance at the path of `pending` its value and its lease, like a put to
    /// any other existing key.
    pub(in crate::tree) fn take_over_key(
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

    /// Turns the failover instance at `path` into a local znode with the access control list
    /// `rules` and the given `lifetime`. Its data stays, and there is no event.
    fn make_local(&mut self, path: &ZnodePath, rules: Vec<Acl>, lifetime: Lifetime) {
        if self.get(path.as_str()).is_none() {
            return;
        }
        if let Ok(record) = health_record_path(path) {
            self.remove_record(&record);
        }

        // Quotas and the service index depend on whether a znode is imported, so they must see the
        // new list, which `replace_acl` would not show them.
        self.reassign(path, rules, lifetime);
    }

    pub(in crate::tree) fn can_import(&self, path: &ZnodePath, data: Option<&Data>) -> bool {
        let root = path.as_str().split('/').nth(1).unwrap_or_default();
        !["", "roost", "zookeeper"].contains(&root)
            && self.is_path_length_allowed(path)
            && data.is_none_or(|data| data.len() <= DATA_BYTES_MAX)
    }

    /// Creates the missing ancestors of `path`. Returns false if an existing one is unsuitable.
    ///
    /// The folders of a copy are imported too, which makes its whole namespace read-only. The
    /// folders of a failover instance are ordinary ones, because local providers register in them.
    pub(in crate::tree) fn create_import_parents(
        &mut self,
        site: &str,
        path: &ZnodePath,
        readers: &[AclId],
    ) -> bool {
        let mut ancestors: Vec<&str> = path.self_and_ancestors().skip(1).collect();
        ancestors.reverse();

        for ancestor in ancestors {
            let owner = copy_site(ancestor).filter(|copied| *copied == site);
            if let Some(existing) = self.get(ancestor) {
                if existing.ephemeral_owner().is_some() || existing.site() != owner {
                    return false;
                }
                continue;
            }

            let Ok(folder) = ZnodePath::parse(ancestor) else { return false };
            let acl = self.import_folder_acl(site, &folder, path, readers);

            // Ordinary folders are removed when they are no longer used, like a provider's.
            let is_native = FolderOwner::from_path(&folder).is_some()
                || split_namespace(ancestor).1.starts_with("/services");
            let lifetime = if is_below_keys(ancestor) {
                Lifetime::Container
            } else if owner.is_none() && is_native && folder.parent_str() != Some("/") {
                Lifetime::Folder { used_ms: self.cluster_ms() }
            } else {
                Lifetime::Persistent
            };
            self.create_znode(&folder, None, acl, lifetime);
        }

        true
    }

    /// Removes an imported znode, and the imported folders that are empty without it. While the
    /// site `is_linked`, the list of an instance stays, because deleting it would end the watches
    /// of its ZooKeeper consumers.
    fn remove_imported(&mut self, site: &str, path: &ZnodePath, is_linked: bool) {
        let is_entry = self.get(path.as_str()).is_some_and(|znode| !znode.is_imported_folder());
        let list = self.layouts().list_at(path.parent_str().unwrap_or_default());

        // A folder of etcd keys disappears with its last key in its own site too.
        let keeps_list = is_linked
            && is_entry
            && self.has(Feature::StableImports)
            && list.is_some_and(|it| it.category.is_instances() && it.layout != LayoutKind::Etcd);

        let mut next = Some(path.clone());
        while let Some(path) = next
            && let Some(znode) = self.get(path.as_str())
            && znode.site() == Some(site)
            && znode.num_children() == 0
        {
            self.unlink(&path);
            next = path.parent().filter(|_| !keeps_list);
        }
    }
}

/// Rejects a client's attempt to remove an imported znode. Only its site decides when it goes.
pub(in crate::tree) fn check_not_imported(znode: &Znode, client: OpClient<'_>) -> Result<(), Code> {
    if znode.site().is_some() && !is_super(client.authority) {
        return Err(Code::NoAuth);
    }

    Ok(())
}
