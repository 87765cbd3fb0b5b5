//! Keeps the policies and permissions in step with their znodes.

use super::{Lifetime, Tree};
use crate::access::{self, Access, Record, Right};
use crate::policy::{self, Kind, Policies, Policy, Terms};
use crate::registry::{Edition, Layouts};
use crate::types::{AclId, Feature, ZnodePath, Zxid};

impl Tree {
    /// Returns the valid policies.
    pub fn policies(&self) -> &Policies {
        &self.policies
    }

    /// Returns the layouts in which services are found.
    pub fn layouts(&self) -> &Layouts {
        self.policies.layouts()
    }

    /// Returns how this state reads registrations.
    pub(super) fn edition(&self) -> Edition {
        if self.has(Feature::LocksAreNotInstances) {
            Edition::Present
        } else if self.has(Feature::FrameworkReadings) {
            Edition::Second
        } else {
            Edition::First
        }
    }

    /// Updates the policies, and everything that depends on them, after the znode at a path was created, changed or deleted.
    pub(super) fn follow_policy(&mut self, path: &ZnodePath) {
        let Some((kind, _)) = policy::at(path.as_str()) else { return };
        self.read_policy(path);

        if kind == Kind::Removal && self.has(Feature::LocksAreNotInstances) {
            // A removal policy can confirm that the znodes in a folder are instances.
            self.find_providers();
        }

        if kind == Kind::Layout {
            let before = self.layouts().clone();
            self.policies.follow_layouts(self.layouts_changed(), self.has(Feature::Keys));
            if before != *self.layouts() {
                self.record_layout_change(&before);
                self.follow_layouts(&before);
                // The layout decides whether an entry is a provider.
                self.find_providers();
            }
        }
    }

    /// Updates what depends on the feature level: the layouts, the znodes that count as
    /// providers, and the deleted and hidden keys.
    pub(super) fn follow_level(&mut self) {
        let before = self.layouts().clone();
        self.find_policies();
        if before != *self.layouts() {
            self.follow_layouts(&before);
        }
        self.find_providers();
        self.begin_deleted_keys();
        self.start_watch_history();
        self.begin_hiding_keys();
    }

    fn read_policy(&mut self, path: &ZnodePath) {
        let Some((kind, name)) = policy::at(path.as_str()) else { return };
        // Interfaces refuse invalid policies. One that was written in another way is ignored.
        let policy = self.get(path.as_str()).and_then(|znode| {
            let policy = Policy::parse(kind, znode.data()?).ok()?;
            let is_ttl = matches!(znode.lifetime(), Lifetime::Ttl { .. });
            policy::check_end(kind, &policy, is_ttl).ok().map(|()| policy)
        });
        let is_later = |policy: &Policy| match &policy.terms {
            Terms::Layout(layout) => layout.template.is_in_services(),
            _ => false,
        };
        let policy = policy.filter(|it| self.has(Feature::FrameworkReadings) || !is_later(it));
        match policy {
            Some(policy) => self.policies.set(kind, name, policy),
            None => self.policies.remove(kind, name),
        }
    }

    /// Returns the zxid of the latest change of the policies with layouts. Cost: O(policies of the kind).
    fn layouts_changed(&self) -> Zxid {
        let folder = self.get(&policy::folder_of(Kind::Layout));
        folder.map_or(Zxid(0), |folder| {
            let all = folder.children().filter_map(|path| self.get(path.as_str()));
            all.map(|policy| policy.mzxid).fold(folder.pzxid(), Zxid::max)
        })
    }

    /// Finds all policies and permissions, after a tree was loaded. Cost: O(policies + users + tokens + grants).
    pub(super) fn find_policies(&mut self) {
        self.paths_below(policy::ROOT).iter().for_each(|path| self.read_policy(path));
        self.policies.follow_layouts(self.layouts_changed(), self.has(Feature::Keys));
        self.paths_below(access::ROOT).iter().for_each(|path| self.follow_access(path));
    }

    /// Returns the users and their permissions.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Returns whether a client has a right at a path. Always true unless logins are required.
    pub fn may(&self, authority: &[AclId], path: &str, right: Right) -> bool {
        self.access.may(authority, path, right)
    }

    /// Updates the permissions after the znode at a path was created, changed or deleted.
    pub(super) fn follow_access(&mut self, path: &ZnodePath) {
        let Some(place) = access::at(path.as_str()) else { return };
        let znode = self.nodes.get(path.as_str()).cloned();
        let record = znode.as_ref().map(|it| Record {
            data: it.data().map_or(&[][..], |data| data),
            created: it.czxid,
            changed: it.mzxid,
        });
        self.access.follow(place, record);
    }
}
