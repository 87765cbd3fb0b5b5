//! Decides what an undo or a restore changes.
//!
//! The unit of planning is an *item*: a key together with the znodes that hold its attributes and
//! its holder, or any other single znode. An item is restored as a whole or left alone.

use std::collections::{BTreeMap, BTreeSet};

use roost_cluster::node::{DeletedZnode, Deletion};
use roost_core::api::{KeyName, KeyStore, NotRestored};
use roost_core::policy;
use roost_core::tree::{Tree, Znode, permits};
use roost_core::types::{
    Acl, AclId, AclList, CreateMode, Data, EventKind, Op, Perms, ZnodePath, Zxid, is_below_keys,
    is_consul_path, key_label,
};

use super::overwrites::ValueChange;
use super::{RestoreRequest, is_missing};

const CONSUL_LOCK: &str =
    "it is a Consul lock, which a session holds or held, so only its clients should write it";
const OWNED: &str = "it now belongs to a session or lease, so it may be a lock";
const RECREATED: &str = "it has been recreated with different data, which was kept";
const CHANGED_AGAIN: &str = "it has been changed again since: undo that change first";
const KEY_CHANGED: &str = "its key has been changed or deleted since";
const WAS_PRIVATE: &str = "its former value was private, but it has further readers now: restrict \
     its access control list first";

/// What an undo or a restore changes in one state of the tree.
#[derive(Default)]
pub(super) struct RestorePlan {
    /// The znodes to create, parents first.
    pub(super) creations: Vec<DeletedZnode>,
    /// The ops that give existing items their former values, by the path of the item.
    pub(super) updates: BTreeMap<ZnodePath, Vec<Op>>,
    pub(super) refused: Vec<NotRestored>,
}

/// What a request says about one item.
#[derive(Default)]
struct FormerItem<'a> {
    /// The item's znodes in the deletion or the backup.
    znodes: Vec<&'a DeletedZnode>,
    /// The item's values that the undone transaction wrote.
    changes: Vec<&'a ValueChange>,
}

/// Returns the path of the item that the znode at `path` belongs to.
pub(crate) fn item_path(path: &ZnodePath) -> ZnodePath {
    KeyName::owner_of_part(path).unwrap_or_else(|| path.clone())
}

fn is_public(acl: &[Acl]) -> bool {
    permits(acl, &[], Perms::READ)
}

/// Returns whether `rule` lets an identity read that `acl` does not.
fn adds_reader(rule: &Acl, acl: &[Acl]) -> bool {
    let is_same_reader = |other: &Acl| other.id == rule.id && other.perms.allows(Perms::READ);
    rule.perms.allows(Perms::READ)
        && !permits(acl, std::slice::from_ref(&rule.id), Perms::READ)
        && !acl.iter().any(is_same_reader)
}

/// Returns whether `acl` lets anyone read whom `other` does not.
fn has_further_readers(acl: &[Acl], other: &[Acl]) -> bool {
    !is_public(other) && (is_public(acl) || acl.iter().any(|rule| adds_reader(rule, other)))
}

/// Returns `acl` without the readers that `guard` does not allow. If it is public, or none of its
/// readers is left, returns `guard`, which is what a new key would get.
fn narrow(acl: &AclList, guard: &AclList) -> AclList {
    if !has_further_readers(acl, guard) {
        return acl.clone();
    }

    let rules: AclList = acl.iter().filter(|rule| !adds_reader(rule, guard)).cloned().collect();
    let has_reader = rules.iter().any(|rule| rule.perms.allows(Perms::READ));
    if has_reader && !is_public(acl) { rules } else { guard.clone() }
}

/// Returns whether the znode at `path` is a key, a part of one, or a folder of keys.
fn is_among_keys(path: &ZnodePath) -> bool {
    let item = item_path(path);
    let item = item.as_str();
    is_consul_path(item) || is_below_keys(item) || key_label(item).is_some()
}

impl RestorePlan {
    /// Plans `request`. If one of its items is in conflict, the plan changes nothing.
    pub(super) fn new(tree: &Tree, authority: &[AclId], request: &RestoreRequest) -> RestorePlan {
        let mut items: BTreeMap<ZnodePath, FormerItem<'_>> = BTreeMap::new();
        for znode in &request.znodes {
            items.entry(item_path(&znode.path)).or_default().znodes.push(znode);
        }
        for change in request.overwrites.changes() {
            items.entry(item_path(change.path())).or_default().changes.push(change);
        }

        let former_acls = request.znodes.iter().map(|znode| (znode.path.as_str(), &znode.acl));
        let mut planner = Planner {
            tree,
            authority,
            request,
            former_acls: former_acls.collect(),
            plan: RestorePlan::default(),
        };
        for (path, item) in &items {
            planner.add_item(path, item);
        }

        let mut plan = planner.plan;
        if plan.has_conflict() {
            plan.creations.clear();
            plan.updates.clear();
        }
        plan
    }

    pub(super) fn has_conflict(&self) -> bool {
        self.refused.iter().any(|znode| znode.failed)
    }

    /// Drops the folders of keys that would stay empty. Such folders come and go with their keys,
    /// so one is only worth restoring for its access control list.
    pub(super) fn drop_empty_key_folders(&mut self) {
        let is_disposable = |znode: &DeletedZnode| {
            let path = znode.path.as_str();
            (is_consul_path(path) || is_below_keys(path))
                && znode.mode == CreateMode::Container
                && znode.acl.iter().all(|rule| *rule == Acl::everyone(Perms::ALL))
        };

        let kept = self.creations.iter().filter(|znode| !is_disposable(znode));
        let needed: BTreeSet<&str> =
            kept.flat_map(|znode| znode.path.self_and_ancestors()).collect();
        let creations = self.creations.iter().filter(|znode| needed.contains(znode.path.as_str()));
        self.creations = creations.cloned().collect();
    }

    /// Keeps private the missing znodes and ancestors that were private when they were last
    /// deleted. `later` has the deletions since the one that is undone, newest first.
    pub(super) fn keep_later_restrictions(&mut self, tree: &Tree, later: &[Deletion]) {
        let needed = self.creations.iter().flat_map(|znode| znode.path.self_and_ancestors());
        let missing: BTreeSet<&str> = needed.filter(|path| tree.get(path).is_none()).collect();

        let mut private: BTreeMap<&str, &DeletedZnode> = BTreeMap::new();
        for znode in later.iter().flat_map(Deletion::znodes) {
            if missing.contains(znode.path.as_str()) {
                private.entry(znode.path.as_str()).or_insert(znode);
            }
        }
        private.retain(|_, znode| znode.session.is_none() && !is_public(&znode.acl));

        for znode in &mut self.creations {
            // Only keys inherit the list of their folder.
            let levels = if is_among_keys(&znode.path) { usize::MAX } else { 1 };
            let guard =
                znode.path.self_and_ancestors().take(levels).find_map(|path| private.get(path));
            if let Some(guard) = guard {
                znode.acl = narrow(&znode.acl, &guard.acl);
            }
        }

        // The remaining ones are ancestors, which would otherwise be created as public folders.
        for znode in &self.creations {
            private.remove(znode.path.as_str());
        }
        let to_folder = |znode: &DeletedZnode| DeletedZnode { data: None, ..znode.clone() };
        self.creations.extend(private.into_values().map(to_folder));
        self.creations.sort_by(|a, b| a.path.cmp(&b.path));
    }
}

struct Planner<'a> {
    tree: &'a Tree,
    authority: &'a [AclId],
    request: &'a RestoreRequest,
    /// The access control lists of the request's znodes, by path.
    former_acls: BTreeMap<&'a str, &'a AclList>,
    plan: RestorePlan,
}

impl Planner<'_> {
    fn add_item(&mut self, path: &ZnodePath, item: &FormerItem<'_>) {
        // A lock delay belongs to the session that ended at that time.
        if path.as_str().starts_with("/consul/delays") && path.name().starts_with('=') {
            return;
        }

        let own_change = item.changes.iter().find(|change| change.path() == path);
        if own_change.is_some_and(|change| change.is_creation()) {
            return self.report_creation(path);
        }
        if !item.changes.is_empty() {
            if let Err(reason) = self.revert(path, item) {
                self.refuse(path, reason, true);
            }
            return;
        }

        let own = item.znodes.iter().find(|znode| znode.path == *path);
        let current = self.tree.get(path.as_str());
        let is_undo = self.request.deletion.is_some();
        match (own, current) {
            // A policy is replaced only by its predecessor, never by what a client sends.
            (Some(own), _) if is_undo && policy::parse_path(path.as_str()).is_some() => {
                self.create_missing(&[own]);
            }
            (Some(_), Some(_)) if !is_undo && !self.request.resets_values => {}
            _ if self.is_lock(path, item) => self.refuse(path, CONSUL_LOCK, false),
            (Some(_), None) => self.create_missing(&item.znodes),
            (Some(own), Some(current)) if is_undo => self.keep_recreated(own, current, item),
            (_, Some(current)) if self.request.resets_values => self.reset(path, current, item),
            // Only the key's attributes were deleted. They do not belong to a later value.
            (None, Some(current)) if !self.is_written_since_deletion(current) => {
                self.create_missing(&item.znodes);
            }
            _ => self.refuse(&item.znodes[0].path, KEY_CHANGED, false),
        }
    }

    /// Returns whether a session holds or held the Consul key at `path`. Its value usually names
    /// the holder, so an older value would present a former leader as the current one.
    fn is_lock(&self, path: &ZnodePath, item: &FormerItem<'_>) -> bool {
        if path.consul_key().is_none() {
            return false;
        }

        // The key may have been a lock only between then and now. A backup can be of any age.
        let overwritten_at = item.changes.first().map(|change| change.last.zxid);
        let deleted_at = self.request.deletion.as_ref().and_then(|deletion| deletion.zxids().min());
        if self.tree.was_lock_since(path, Zxid(overwritten_at.or(deleted_at).unwrap_or(0))) {
            return true;
        }

        let current = self.tree.subtree(path.as_str()).map(|(path, znode)| (path, znode.data()));
        let deleted = item.znodes.iter().map(|znode| (&znode.path, znode.data.as_ref()));
        let written = item.changes.iter().map(|change| (change.path(), change.last.data.as_ref()));
        let replaced =
            item.changes.iter().map(|change| (change.path(), change.first.previous.as_ref()));
        let mut parts = current.chain(deleted).chain(written).chain(replaced);
        parts.any(|(path, data)| KeyName::is_lock_part(path, data.map(|data| &data[..])))
    }

    fn is_written_since_deletion(&self, znode: &Znode) -> bool {
        let deletion = self.request.deletion.as_ref();
        deletion.is_some_and(|deletion| znode.stat().mzxid.0 >= deletion.zxid())
    }

    /// Returns whether `folder` is known to have had its access control list at the deletion.
    fn predates_deletion(&self, folder: &Znode) -> bool {
        let stat = folder.stat();
        let deleted_at = self.request.deletion.as_ref().and_then(|deletion| deletion.zxids().min());
        stat.aversion == 0 && deleted_at.is_some_and(|zxid| stat.czxid.0 < zxid)
    }

    fn create_missing(&mut self, znodes: &[&DeletedZnode]) {
        let missing = znodes.iter().filter(|znode| is_missing(self.tree, znode));
        for znode in missing {
            let acl = self.guarding_acl(znode).unwrap_or_else(|| znode.acl.clone());
            self.plan.creations.push(DeletedZnode { acl, ..(*znode).clone() });
        }
    }

    /// If a key or a folder of keys returns to an existing folder that is or was private, returns
    /// its access control list without the readers that the folder does not allow.
    fn guarding_acl(&self, znode: &DeletedZnode) -> Option<AclList> {
        if !is_among_keys(&znode.path) {
            return None;
        }

        let mut ancestors = znode.path.self_and_ancestors().skip(1);
        let (path, folder) = ancestors.find_map(|path| Some((path, self.tree.get(path)?)))?;
        let former = self.former_acls.get(path).copied();
        if is_public(folder.acl()) {
            // Someone may have recreated a private folder as a public one.
            return former.filter(|_| is_public(&znode.acl)).map(|acl| narrow(&znode.acl, acl));
        }

        // A private key can have other readers than its folder on purpose.
        let is_unchanged = former == Some(folder.acl()) || self.predates_deletion(folder);
        (is_public(&znode.acl) || !is_unchanged).then(|| narrow(&znode.acl, folder.acl()))
    }

    /// Handles a deleted item that exists again.
    fn keep_recreated(&mut self, own: &DeletedZnode, current: &Znode, item: &FormerItem<'_>) {
        let differs = |znode: &&DeletedZnode| {
            let current = self.tree.get(znode.path.as_str()).and_then(|current| current.bytes());
            current.unwrap_or_default() != znode.data.as_deref().unwrap_or_default()
        };
        if !item.znodes.iter().any(differs) {
            return;
        }

        // A folder that only came back to hold its children has no value that could be lost.
        let is_bare_folder = current.data().is_none()
            && current.stat().version == 0
            && current.num_children() > 0
            && current.acl() == &own.acl
            && own.session.is_none()
            && KeyName::from_path(&own.path).is_none();
        if is_bare_folder {
            self.update(&own.path, current, vec![set_op(&own.path, current, own.data.clone())]);
        } else {
            self.refuse(&own.path, RECREATED, false);
        }
    }

    /// Gives an existing item the data and the attributes that it has in a backup.
    fn reset(&mut self, path: &ZnodePath, current: &Znode, item: &FormerItem<'_>) {
        if item.znodes.iter().any(|znode| !znode.session.is_none()) {
            return;
        }

        // The outcome of a comparison would let the client guess data that it may not read.
        let parts = current.children().filter(|child| KeyName::owner_of_part(child).is_some());
        let parts: Vec<&ZnodePath> = parts.collect();
        let is_readable =
            |path: &ZnodePath| self.tree.readable(path.as_str(), self.authority).is_ok();
        if !is_readable(path) || !parts.iter().copied().all(is_readable) {
            return self.refuse(path, "you may not read it", true);
        }

        let mut ops = Vec::new();
        for former in &item.znodes {
            let znode = self.tree.get(former.path.as_str());
            let changed = znode.filter(|znode| znode.data() != former.data.as_ref());
            ops.extend(changed.map(|znode| set_op(&former.path, znode, former.data.clone())));
        }
        if current.ephemeral_owner().is_some() {
            if !ops.is_empty() {
                self.refuse(path, OWNED, false);
            }
            return;
        }

        let was_private = |znode: &&DeletedZnode| {
            znode.path == *path && has_further_readers(current.acl(), &znode.acl)
        };
        if !ops.is_empty() && item.znodes.iter().any(was_private) {
            return self.refuse(path, WAS_PRIVATE, false);
        }

        let is_former = |path: &ZnodePath| item.znodes.iter().any(|znode| znode.path == *path);
        if is_former(path) {
            let newer = parts.into_iter().filter(|part| !is_former(part));
            ops.extend(newer.map(|part| Op::Delete { path: part.clone(), version: None }));
        }
        self.restore_parts(path, current, item, ops);
    }

    /// Reverts the values that a transaction wrote to an existing item. A newer value is never
    /// lost.
    fn revert(&mut self, path: &ZnodePath, item: &FormerItem<'_>) -> Result<(), &'static str> {
        let Some(current) = self.tree.get(path.as_str()) else {
            return Err("it has been deleted since: undo that deletion first");
        };
        if self.is_lock(path, item) {
            return Err(CONSUL_LOCK);
        }

        let mut ops = Vec::new();
        for ValueChange { first, last } in &item.changes {
            let path = &first.path;
            let is_new_part = first.kind == EventKind::Created;
            let Some(znode) = self.tree.get(path.as_str()) else {
                if is_new_part {
                    continue;
                }
                return Err(CHANGED_AGAIN);
            };

            if !is_new_part && !first.has_previous {
                return Err("this node has no record of its previous value");
            }
            if !is_new_part && znode.data() == first.previous.as_ref() {
                continue;
            }
            if znode.data() != last.data.as_ref() {
                return Err(CHANGED_AGAIN);
            }
            if znode.ephemeral_owner().is_some() {
                return Err("a session holds it now, so only that client should change it");
            }
            if !is_new_part && has_further_readers(znode.acl(), &first.acl) {
                return Err(WAS_PRIVATE);
            }

            // A format or an encryption key from the newer value would not match the previous one.
            ops.push(if is_new_part {
                Op::Delete { path: path.clone(), version: Some(znode.stat().version) }
            } else {
                set_op(path, znode, first.previous.clone())
            });
        }

        // The transaction can also have deleted the item's attributes.
        let is_replaced = |former: &&DeletedZnode| {
            let znode = self.tree.get(former.path.as_str());
            znode.is_some_and(|znode| znode.data() != former.data.as_ref())
        };
        if item.znodes.iter().any(is_replaced) {
            return Err(CHANGED_AGAIN);
        }

        self.restore_parts(path, current, item, ops);
        Ok(())
    }

    /// Adds `ops` for an existing item, together with its missing parts.
    fn restore_parts(
        &mut self,
        path: &ZnodePath,
        current: &Znode,
        item: &FormerItem<'_>,
        ops: Vec<Op>,
    ) {
        let has_missing_parts = item.znodes.iter().any(|znode| is_missing(self.tree, znode));
        if has_missing_parts || !ops.is_empty() {
            self.update(path, current, ops);
            self.create_missing(&item.znodes);
        }
    }

    fn update(&mut self, path: &ZnodePath, current: &Znode, mut ops: Vec<Op>) {
        // Every write to a key, such as acquiring it, changes the version of its own znode.
        if KeyName::from_path(path).is_some_and(|name| name.store != KeyStore::Etcd) {
            ops.insert(0, Op::Check { path: path.clone(), version: Some(current.stat().version) });
        }
        self.plan.updates.insert(path.clone(), ops);
    }

    /// Reports an item that the undone transaction created. Undo never deletes values, so it stays.
    fn report_creation(&mut self, path: &ZnodePath) {
        let only_created = self.request.overwrites.are_all_new();
        if !only_created || self.request.znodes.is_empty() {
            let reason = "this change created it, so it has no previous value: delete it instead";
            self.refuse(path, reason, only_created);
        }
    }

    fn refuse(&mut self, path: &ZnodePath, reason: &str, failed: bool) {
        let refusal = NotRestored { path: path.to_string(), message: reason.to_owned(), failed };
        self.plan.refused.push(refusal);
    }
}

fn set_op(path: &ZnodePath, current: &Znode, data: Option<Data>) -> Op {
    Op::SetData { path: path.clone(), data, version: Some(current.stat().version) }
}
