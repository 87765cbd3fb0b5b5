//! Keeps the znodes that an access control list protects in their own site protected in this one.
//!
//! A protected import has the [`Readers`] of its original. Its folder matters as much as its own
//! list, because the name of a Dubbo provider is its whole URL. The folder of a copy belongs to the
//! import, and follows the original. The folder of a failover instance belongs to this site, so the
//! instance stays out if that folder has further readers.

use crate::access::USER_SCHEME;
use crate::identity::{normalize_acl, permits};
use crate::limits::DATA_BYTES_MAX;
use crate::system::{copy_site, split_namespace};
use crate::tree::{Lifetime, Tree};
use crate::types::{
    Acl, AclId, Data, Feature, ImportChange, Perms, Readers, ZnodePath, is_protected_import,
};

/// What the readers may do with an ordinary znode that an import creates, so that local providers
/// can use it too. `ADMIN` would reveal the other site's password hashes to them.
const SHARED_PERMS: Perms = Perms(Perms::ALL.0 & !Perms::ADMIN.0);

impl Tree {
    /// Returns who may read the original of the imported znode at `path`. For a failover instance,
    /// `list` is always empty.
    pub(crate) fn imported_readers(&self, path: &ZnodePath) -> Readers {
        let readers = |path: &str| {
            let protected = self.get(path).filter(|znode| is_protected_import(znode.acl()));
            protected.and_then(|znode| restricted_to(znode.acl())).unwrap_or_default()
        };

        Readers { znode: readers(path.as_str()), list: readers(path.parent_str().unwrap_or("/")) }
    }

    /// Returns who may read the local znode at `path`, or `None` if it is missing or nobody may.
    pub(crate) fn local_readers(&self, path: &ZnodePath) -> Option<Readers> {
        let list = restricted_to(self.get(path.parent_str()?)?.acl());
        let znode = restricted_to(self.get(path.as_str())?.acl()).or_else(|| list.clone());
        if list.iter().chain(&znode).any(Vec::is_empty) {
            return None;
        }

        Some(Readers { znode: znode.unwrap_or_default(), list: list.unwrap_or_default() })
    }

    /// Returns the change that imports a znode from `site`, or `None` if it is up to date.
    pub(crate) fn plan_import(
        &self,
        site: &str,
        path: &ZnodePath,
        data: Option<&Data>,
        readers: &Readers,
    ) -> Option<ImportChange> {
        let stored = self.imported_readers(path);
        let is_copy = copy_site(path.as_str()).is_some();
        let has_readers =
            stored.znode == readers.znode && (!is_copy || stored.list == readers.list);
        if has_readers && self.has_imported(site, path, data.map(|data| &data[..])) {
            return None;
        }

        let path = path.clone();
        let data = data.cloned();
        if has_readers && readers.is_public() {
            return Some(ImportChange::Put { path, data });
        }
        Some(ImportChange::PutProtected { path, data, readers: readers.clone() })
    }

    /// Returns whether this cluster can restrict an imported znode to `readers`.
    pub(crate) fn can_protect(&self, readers: &Readers) -> bool {
        let is_valid = |identities: &[AclId]| {
            let acl = grant(Perms::READ, identities);
            identities.iter().all(|id| id.scheme != "world")
                && normalize_acl(&acl, &[], true).is_ok_and(|normalized| normalized == acl)
        };

        readers.is_public()
            || self.has(Feature::ProtectedImports)
                && is_valid(&readers.znode)
                && is_valid(&readers.list)
    }

    /// Returns whether a znode at the local `path` would show its name to others than `readers`.
    pub(crate) fn would_expose(&self, path: &ZnodePath, readers: &Readers) -> bool {
        if readers.list.is_empty() {
            return false;
        }

        if let Some(folder) = self.get(path.parent_str().unwrap_or("/")) {
            return has_other_readers(folder.acl(), &readers.list);
        }

        // A new folder is restricted to the readers, unless it inherits a restriction.
        let inherited = self.default_acl(path);
        !inherited.is_empty() && has_other_readers(&inherited, &readers.list)
    }

    /// Like [`Tree::would_expose`], for data that is written to an ordinary znode.
    pub(crate) fn would_expose_data(&self, path: &ZnodePath, readers: &Readers) -> bool {
        match self.get(path.as_str()) {
            Some(znode) => has_other_readers(znode.acl(), &readers.znode),
            None => self.would_expose(path, readers),
        }
    }

    /// Applies [`ImportChange::PutProtected`].
    pub(in crate::tree) fn put_protected(
        &mut self,
        site: &str,
        path: &ZnodePath,
        data: Option<Data>,
        readers: &Readers,
    ) {
        let is_copy = copy_site(path.as_str()) == Some(site);
        if !self.can_protect(readers) || !is_copy && self.would_expose(path, readers) {
            return;
        }

        // Change the readers first, so that the new data is never readable by the old ones.
        if let Some(folder) = path.parent() {
            self.set_readers(site, &folder, &readers.list);
        }
        self.set_readers(site, path, &readers.znode);
        self.put_imported(site, path, data, readers);
    }

    /// Creates an ordinary znode that only `readers` can read, unless it exists.
    pub(in crate::tree) fn provide(
        &mut self,
        site: &str,
        path: &ZnodePath,
        data: Option<Data>,
        readers: &Readers,
    ) {
        if self.can_import(path, data.as_ref())
            && self.get(path.as_str()).is_none()
            && self.can_protect(readers)
            && !self.would_expose(path, readers)
            && self.create_import_parents(site, path, &readers.list)
        {
            let mut acl = self.default_acl(path);
            if has_other_readers(&acl, &readers.znode) {
                acl = grant(SHARED_PERMS, &readers.znode);
            }
            self.create_znode(path, data, acl, Lifetime::Persistent);
        }
    }

    /// Returns the data of the Dubbo mapping at `path` with `application` added, or `None` if the
    /// mapping has it already or cannot take it.
    pub(crate) fn mapping_with(&self, path: &ZnodePath, application: &str) -> Option<Data> {
        let stored = self.get(path.as_str()).and_then(|znode| znode.bytes());
        let names = std::str::from_utf8(stored.unwrap_or_default()).ok()?;
        if names.split(',').any(|name| name.trim() == application) {
            return None;
        }

        let separator = if names.is_empty() { "" } else { "," };
        let names = format!("{names}{separator}{application}");
        (names.len() <= DATA_BYTES_MAX).then(|| Data::new(names.as_bytes()))
    }

    /// Applies [`ImportChange::AddToMapping`].
    pub(in crate::tree) fn add_to_mapping(
        &mut self,
        site: &str,
        path: &ZnodePath,
        application: &str,
        readers: &Readers,
    ) {
        let Some(data) = self.mapping_with(path, application) else { return };

        if self.get(path.as_str()).is_none() {
            self.provide(site, path, Some(data), readers);
        } else if self.can_import(path, Some(&data)) && !self.would_expose_data(path, readers) {
            let result = self.replace_data(path, Some(data), None);
            debug_assert!(result.is_ok(), "the znode exists");
        }
    }

    /// Returns the access control list for an imported znode. Without `readers`, whoever could read
    /// a local znode at the same path can read it.
    pub(in crate::tree) fn imported_acl(
        &self,
        site: &str,
        path: &ZnodePath,
        readers: &[AclId],
    ) -> Vec<Acl> {
        if !readers.is_empty() {
            let mut rules = grant(Perms::READ, readers);
            rules.push(Acl::protecting_site(site));
            return rules;
        }

        let mut rules = match restricted_to(&self.default_acl(path)) {
            Some(inherited) => grant(Perms::READ, &inherited),
            None => vec![Acl::everyone(Perms::READ)],
        };
        rules.push(Acl::site(site));
        rules
    }

    /// Returns the access control list for a missing `folder` above the imported znode at `path`,
    /// whose list has `readers`.
    pub(in crate::tree) fn import_folder_acl(
        &self,
        site: &str,
        folder: &ZnodePath,
        path: &ZnodePath,
        readers: &[AclId],
    ) -> Vec<Acl> {
        let is_list = path.parent_str() == Some(folder.as_str());
        if copy_site(folder.as_str()) == Some(site) {
            return self.imported_acl(site, folder, if is_list { readers } else { &[] });
        }

        // Dubbo also protects the folder of an interface, where a rule could redirect its calls.
        let is_dubbo = split_namespace(folder.as_str()).1.starts_with("/dubbo/");
        let inherited = self.default_acl(folder);
        if inherited.is_empty() && (is_list || is_dubbo) {
            return grant(SHARED_PERMS, readers);
        }
        inherited
    }

    /// Changes who may read the znode at `path`, if it is imported from `site`.
    fn set_readers(&mut self, site: &str, path: &ZnodePath, readers: &[AclId]) {
        let is_imported = self.get(path.as_str()).is_some_and(|znode| znode.site() == Some(site));
        if is_imported && self.imported_readers(path).znode != readers {
            self.replace_acl(path, self.imported_acl(site, path, readers));
            self.sync_health_acl(path);
        }
    }
}

/// Returns the identities that `acl` lets read, or `None` if everyone may.
fn restricted_to(acl: &[Acl]) -> Option<Vec<AclId>> {
    if permits(acl, &[], Perms::READ) {
        return None;
    }

    let mut readers = Vec::new();
    for rule in acl {
        if rule.perms.allows(Perms::READ) && !readers.contains(&rule.id) {
            readers.push(rule.id.clone());
        }
    }
    Some(readers)
}

/// Returns whether `acl` lets anyone read who is not among `allowed`, which is empty for everyone.
fn has_other_readers(acl: &[Acl], allowed: &[AclId]) -> bool {
    if allowed.is_empty() {
        return false;
    }
    let Some(readers) = restricted_to(acl) else { return true };

    // A user's login also yields a digest of its password, which can differ between the sites.
    let is_password_of_user = |id: &AclId| {
        let (name, _) = id.id.split_once(':').unwrap_or_default();
        id.scheme == "digest" && readers.contains(&AclId::new(USER_SCHEME, name))
    };
    readers.iter().any(|id| !allowed.contains(id) && !is_password_of_user(id))
}

fn grant(perms: Perms, identities: &[AclId]) -> Vec<Acl> {
    identities.iter().map(|id| Acl { perms, id: id.clone() }).collect()
}
