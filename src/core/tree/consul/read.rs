//! Reads Consul's keys, and computes the indexes for blocking queries.
//!
//! An index must rise whenever the result changes, and must never fall, not even when a key is
//! deleted. The tree needs no list of deleted keys for that, because a deletion raises the `pzxid`
//! of the deepest ancestor that remains.
//!
//! As in Consul, a missing key or an empty prefix has the index of the whole store.

use serde::{Deserialize, Serialize};

use crate::identity::permits;
use crate::tree::{Tree, Znode};
use crate::types::{
    AclId, CONSUL_KEYS, Code, ConsulEntry, Data, Perms, ZnodePath, Zxid, consul_path_prefixes,
};

/// The name of the child that stores a key's [`KeyDetails`].
pub(in crate::tree) const DETAILS: &str = "details";
/// The name of the ephemeral child that stores the id of the session that holds a key.
pub(in crate::tree) const HELD: &str = "held";

/// The fields of a key besides its value and its holder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::tree) struct KeyDetails {
    pub(in crate::tree) flags: u64,
    pub(in crate::tree) lock_index: u64,
}

impl Tree {
    /// Returns a Consul key, or `None` if it does not exist. Fails with `NoAuth` if the client may
    /// not read it.
    pub fn consul_entry(
        &self,
        key: &str,
        authority: &[AclId],
    ) -> Result<Option<ConsulEntry>, Code> {
        let Ok(path) = ZnodePath::from_consul_key(key) else { return Ok(None) };
        if !self.discloses(&path, authority) {
            return Err(Code::NoAuth);
        }

        match self.readable(path.as_str(), authority) {
            Ok(znode) => Ok(Some(self.build_consul_entry(key.to_owned(), znode))),
            Err(Code::NoNode) => Ok(None),
            Err(code) => Err(code),
        }
    }

    /// Returns the Consul keys with `prefix` that the client may read, sorted by key. Takes O(keys
    /// with the prefix).
    pub fn consul_entries(&self, prefix: &str, authority: &[AclId]) -> Vec<ConsulEntry> {
        let visible = self.consul_znodes(prefix).filter(|(path, znode)| {
            path.name().starts_with('=')
                && permits(&znode.acl, authority, Perms::READ)
                && self.is_discoverable(path, authority)
                && self.discloses(path, authority)
        });

        let mut entries: Vec<ConsulEntry> = visible
            .filter_map(|(path, znode)| Some(self.build_consul_entry(path.consul_key()?, znode)))
            .collect();
        entries.sort_by(|a, b| a.key.cmp(&b.key));
        entries
    }

    /// Returns the index of a Consul key, whether or not it exists. It is at least 1.
    pub fn consul_index(&self, key: &str) -> Zxid {
        let Ok(path) = ZnodePath::from_consul_key(key) else { return Zxid(1) };
        match self.get(path.as_str()) {
            Some(znode) => self.key_modified(znode),
            None => self.consul_store_index(),
        }
    }

    /// Returns the index of the Consul keys with `prefix`. It is at least 1. Takes O(keys with the
    /// prefix).
    pub fn consul_prefix_index(&self, prefix: &str) -> Zxid {
        let Ok(folder) = ZnodePath::consul_folder(prefix) else { return Zxid(1) };
        if !self.has_consul_znodes(prefix, 1) {
            return self.consul_store_index();
        }

        let changes = self.consul_znodes(prefix).map(|(_, znode)| last_change(znode));
        changes.fold(self.last_child_change(&folder), Zxid::max)
    }

    /// Returns the last transaction that changed any Consul key. It is at least 1.
    fn consul_store_index(&self) -> Zxid {
        let root = ZnodePath::parse(CONSUL_KEYS).expect("the path is valid");
        self.last_child_change(&root).max(self.consul.last_key_change)
    }

    /// Returns whether there are at least `count` znodes for the Consul keys with `prefix`.
    pub fn has_consul_znodes(&self, prefix: &str, count: usize) -> bool {
        self.count_consul_znodes(prefix, count) == count
    }

    /// Counts the znodes for the Consul keys with `prefix`, stopping at `max`.
    pub fn count_consul_znodes(&self, prefix: &str, max: usize) -> usize {
        self.consul_znodes(prefix).take(max).count()
    }

    /// Returns when the deepest existing znode on the way to `path` last gained or lost a child.
    pub(in crate::tree) fn last_child_change(&self, path: &ZnodePath) -> Zxid {
        let deepest = path.self_and_ancestors().find_map(|ancestor| self.get(ancestor));
        deepest.map_or(Zxid(0), |znode| znode.pzxid()).max(Zxid(1))
    }

    /// Iterates over the znodes of the keys with `prefix`, their children, and their folders within
    /// the prefix.
    pub(in crate::tree) fn consul_znodes<'a>(
        &'a self,
        prefix: &str,
    ) -> impl Iterator<Item = (&'a ZnodePath, &'a Znode)> + use<'a> {
        let folder = ZnodePath::consul_folder(prefix).ok();
        let mut children: Vec<&'a ZnodePath> = Vec::new();

        if let Some(folder) = folder.and_then(|folder| self.get(folder.as_str())) {
            for start in consul_path_prefixes(prefix) {
                children.extend(
                    self.store.znodes().get_key_value(start.as_str()).map(|(path, _)| path),
                );
                let longer = folder.children_after(&start);
                children.extend(longer.take_while(|child| child.as_str().starts_with(&start)));
            }
        }

        let znodes = children.into_iter().flat_map(move |child| self.subtree(child.as_str()));
        znodes.map(|(path, znode)| (path, &**znode))
    }

    /// Builds the entry of `key` from its znode and the children of that znode.
    pub(in crate::tree) fn build_consul_entry(&self, key: String, znode: &Znode) -> ConsulEntry {
        let child = |name: &str| {
            let path = znode.children().find(|child| child.name() == name)?;
            self.get(path.as_str())
        };
        let details = child(DETAILS).and_then(|child| serde_json::from_slice(child.bytes()?).ok());
        let KeyDetails { flags, lock_index } = details.unwrap_or_default();
        let holder = child(HELD).map(|child| child.bytes().unwrap_or_default());

        ConsulEntry {
            key,
            value: znode.data.clone().unwrap_or_else(|| Data::new(&[])),
            flags,
            lock_index,
            session: holder.map(|id| String::from_utf8_lossy(id).into_owned()),
            created: znode.czxid,
            modified: self.key_modified(znode),
        }
    }

    /// Returns the last transaction that changed a key's znode or one of its children.
    fn key_modified(&self, znode: &Znode) -> Zxid {
        let children = znode.children().filter_map(|child| self.get(child.as_str()));
        children.map(|child| child.mzxid).fold(last_change(znode), Zxid::max)
    }
}

/// Returns the last transaction that changed a znode's data or its list of children.
pub(in crate::tree) fn last_change(znode: &Znode) -> Zxid {
    znode.mzxid.max(znode.pzxid())
}
