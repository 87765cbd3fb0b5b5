//! Applies the grants and subscription rules that name a service to etcd keys.
//!
//! By its path, every directory of keys is a service: `web/password` and Patroni's
//! `service/web/leader` would both belong to `web`. A name therefore covers a key only while that
//! key is a registration, which takes the tree to decide.

use crate::access::Right;
use crate::policy::{self, Denial, Reach};
use crate::registry::{EntryRole, StoredEntry, is_etcd_path};
use crate::tree::Tree;
use crate::types::{AclId, Code, Event, KEYS, KeyRange, ZnodePath};

/// Returns whether `range` can contain keys of `directory`.
fn overlaps(range: &KeyRange, directory: &ZnodePath) -> bool {
    // The prefix of a directory is any of its keys without the last segment.
    let Ok(sample) = directory.child("=x") else { return true };
    let Some(key) = sample.key() else { return true };
    let prefix = &key[..key.len() - 1];
    range.contains(prefix) || range.key.starts_with(prefix)
}

impl Tree {
    /// Returns whether the etcd key at `path` exists, and is the registration of an instance.
    pub fn is_key_registration(&self, path: &str) -> bool {
        self.store.znodes().get_key_value(path).is_some_and(|(path, znode)| {
            let is_entry = |layout| self.is_entry(layout, path.name(), znode);
            self.layouts().entry_at(path).is_some_and(|(list, _)| is_entry(list.layout))
                && self.layouts().role(&znode.entry(path)) == EntryRole::Instance
        })
    }

    /// Like [`Tree::may`], for a `path` that is known to be, or to have been, a list of a service
    /// or a registration.
    pub fn may_in_service(&self, authority: &[AclId], path: &str, right: Right) -> bool {
        self.access().may(authority, path, right)
            || self.access().may_by_name(authority, path, right)
    }

    /// Returns whether a grant of `right` on a service's name extends to the etcd key or directory
    /// at `path`.
    pub(in crate::tree) fn name_covers_key(&self, path: &str, right: Right) -> bool {
        if self.layouts().list_at(path).is_none() {
            // `Write` would allow any new value, so each write is checked with its value instead.
            return right != Right::Write && self.is_key_registration(path);
        }

        // Reading a directory reveals the names of all its keys.
        let children = self.get(path).map_or(0, |znode| znode.num_children());
        let registrations = self.services().list(path).map_or(0, |list| list.registrations());
        Right::Steer.includes(right) && children <= registrations && !path.contains('*')
    }

    /// Fails with `NoAuth` if a client's permission on the key at `path` comes from a name alone,
    /// and the key is not a registration before and `after` a write. `None` stands for a deletion.
    ///
    /// The client's node has checked this already, but a lock may have been acquired since then.
    pub(in crate::tree) fn check_write_by_name(
        &self,
        authority: &[AclId],
        path: &str,
        after: Option<&StoredEntry<'_>>,
    ) -> Result<(), Code> {
        let needs_name = self.access().may_by_name(authority, path, Right::Register)
            && !self.access().may(authority, path, Right::Register);
        if !needs_name || self.is_registration_write(path, after) {
            Ok(())
        } else {
            Err(Code::NoAuth)
        }
    }

    /// Returns whether the key at `path` is missing or a registration, both now and `after` a
    /// write.
    pub fn is_registration_write(&self, path: &str, after: Option<&StoredEntry<'_>>) -> bool {
        (self.get(path).is_none() || self.is_key_registration(path))
            && after.is_none_or(|entry| self.layouts().role(entry) == EntryRole::Instance)
    }

    /// Like [`policy::subscribe_denial`], but a read of etcd keys must also satisfy the rules that
    /// name the services whose registrations it would reveal.
    pub fn subscribe_denial(
        &self,
        path: &str,
        reach: Reach,
        authority: &[AclId],
    ) -> Option<Denial> {
        self.denial_among(path, reach, authority, |_| true)
    }

    /// Like [`Tree::subscribe_denial`], for the etcd keys in `range`, which are at or under `root`.
    /// The services that are under `root` but outside the range do not count.
    pub fn key_range_denial(
        &self,
        root: &str,
        range: &KeyRange,
        authority: &[AclId],
    ) -> Option<Denial> {
        let reach = if range.end.is_empty() { Reach::Znode } else { Reach::Subtree };
        self.denial_among(root, reach, authority, |list| overlaps(range, list))
    }

    /// Finds the denial of a read that, within a subtree, sees the lists that satisfy `is_read`.
    fn denial_among(
        &self,
        path: &str,
        reach: Reach,
        authority: &[AclId],
        is_read: impl Fn(&ZnodePath) -> bool,
    ) -> Option<Denial> {
        let denial =
            |path: &str, reach| policy::subscribe_denial(self.policies(), path, reach, authority);
        let by_path = denial(path, reach);
        if !(path.ends_with(KEYS) || is_etcd_path(path))
            || !self.policies().restricts_subscribing_by_name()
        {
            return by_path;
        }

        let mut lists = Vec::new();
        if self.is_key_registration(path) {
            lists.extend(path.rsplit_once('/').map(|(list, _)| list));
        } else if reach == Reach::Children && self.services().list(path).is_some() {
            lists.push(path);
        } else if reach == Reach::Subtree {
            let denied = policy::services_denied_to(self.policies(), authority);
            let all = denied.iter().flat_map(|services| self.instance_lists_in_any_case(services));
            let revealed = all.filter(|list| list.self_and_ancestors().any(|above| above == path));
            lists.extend(revealed.filter(|list| is_read(list)).map(|list| list.as_str()));
        }

        let by_name = lists
            .into_iter()
            .filter_map(|list| policy::subscribe_denial_by_name(self.policies(), list, authority));
        by_path.into_iter().chain(by_name).min_by_key(|denial| !denial.is_enforced)
    }

    /// Returns whether `event` is about an etcd registration that a rule on the name of its service
    /// hides from a client. A watch may have been admitted before the service had any keys.
    pub fn hides_key_event(&self, event: &Event, authority: &[AclId]) -> bool {
        let path = event.path.as_str();
        if !self.policies().restricts_subscribing_by_name() || !is_etcd_path(path) {
            return false;
        }

        // The key may be gone, so judge it by the event.
        let entry = StoredEntry {
            path,
            data: event.data.as_deref(),
            owner: event.stat.ephemeral_owner,
            is_conditional: event.is_conditional(),
        };
        let list = event.path.parent_str().unwrap_or(KEYS);
        let denial = policy::subscribe_denial_by_name(self.policies(), list, authority);
        denial.is_some_and(|denial| denial.is_enforced)
            && self.layouts().role(&entry) == EntryRole::Instance
    }

    /// Returns whether the subscription rules for `list` let a client see its child at `path`.
    pub(in crate::tree) fn admits_child(
        &self,
        list: &str,
        path: &str,
        authority: &[AclId],
    ) -> bool {
        if policy::may_subscribe(self.policies(), list, Reach::Entries, authority) {
            return true;
        }

        // A deleted key may have been a registration.
        let is_plain_key =
            is_etcd_path(path) && self.get(path).is_some() && !self.is_key_registration(path);
        is_plain_key && policy::may_subscribe_by_path(self.policies(), list, authority)
    }
}
