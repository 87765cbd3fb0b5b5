//! Keeps the parsed policies and permissions in sync with their znodes.

use super::{Lifetime, Tree, legacy};
use crate::access::{self, Access, AccessZnode, Record, Right};
use crate::policy::{self, Kind, Policies, Policy};
use crate::registry::{Edition, Layouts, is_etcd_path};
use crate::system::LINKS;
use crate::types::{AclId, Feature, ZnodePath, Zxid};

/// The policies and permissions, parsed from their znodes.
#[derive(Clone, Default)]
pub(super) struct ParsedRules {
    /// Derived from the znodes under `/roost/policies`.
    policies: Policies,
    /// Derived from the znodes under `/roost/access`.
    access: Access,
}

impl Tree {
    /// Returns the valid policies.
    pub fn policies(&self) -> &Policies {
        &self.rules.policies
    }

    /// Returns the layouts in which services are discovered.
    pub fn layouts(&self) -> &Layouts {
        self.rules.policies.layouts()
    }

    /// Returns the rules for parsing registrations at the active feature level.
    pub(super) fn edition(&self) -> Edition {
        if self.has(Feature::RolesByOrigin) { Edition::Present } else { legacy::edition(self) }
    }

    /// Updates the policies, and the state that depends on them, after the znode at `path` was
    /// created, changed or deleted.
    pub(super) fn on_policy_change(&mut self, path: &ZnodePath) {
        self.reload_link(path);

        let Some((kind, name)) = policy::parse_path(path.as_str()) else { return };
        let before = self.rules.policies.clone();
        self.reload_policy(path);

        if kind == Kind::History {
            self.record_lifted_policy(name, before);
        }

        if kind == Kind::Admission {
            self.record_rule_change();
        }

        if kind == Kind::Removal && self.has(Feature::LocksAreNotInstances) {
            // A removal policy can confirm that the znodes in a folder are instances.
            self.recount_providers();
        }

        if kind == Kind::Layout {
            let before = self.layouts().clone();
            self.rules.policies.rebuild_layouts(self.last_layout_change(), self.has(Feature::Keys));
            if before != *self.layouts() {
                self.rules.access.set_layouts(self.rules.policies.layouts());
                if self.rules.access.has_service_grants()
                    || self.rules.policies.restricts_subscribing_by_name()
                {
                    // A name now covers other paths.
                    self.record_rule_change();
                }

                self.record_layout_change(&before);
                self.on_layouts_change(&before);
                // The layout decides whether an entry is a provider.
                self.recount_providers();
            }
        }
    }

    /// Tells the policies whether a site is linked, if `path` is the record of a link.
    fn reload_link(&mut self, path: &ZnodePath) {
        if path.as_str().starts_with(LINKS) && path.parent_str() == Some(LINKS) {
            self.rules
                .policies
                .set_linked(path.name(), self.store.znodes().get(path.as_str()).is_some());
        }
    }

    /// Parses the policy znode at `path` into the policy table, or removes the policy if the znode
    /// is missing or invalid.
    fn reload_policy(&mut self, path: &ZnodePath) {
        let Some((kind, name)) = policy::parse_path(path.as_str()) else { return };
        if kind.required_feature().is_some_and(|feature| !self.has(feature)) {
            // Older members do not know the kind, so they ignore the znode.
            return;
        }

        // The APIs reject invalid policies, so an invalid one was written some other way. Ignore
        // it.
        let policy = self.get(path.as_str()).and_then(|znode| {
            let policy = Policy::parse(kind, znode.data()?).ok()?;
            let is_ttl = matches!(znode.lifetime(), Lifetime::Ttl { .. });
            policy::check_expiry(kind, &policy, is_ttl).ok().map(|()| policy)
        });

        match policy.filter(|policy| !legacy::ignores_policy(self, policy)) {
            Some(policy) => self.rules.policies.set(kind, name, policy),
            None => self.rules.policies.remove(kind, name),
        }
    }

    /// Returns the zxid of the latest change to any layout policy. Takes O(layout policies).
    fn last_layout_change(&self) -> Zxid {
        let Some(folder) = self.get(&policy::kind_path(Kind::Layout)) else { return Zxid(0) };
        let policies = folder.children().filter_map(|path| self.get(path.as_str()));
        policies.map(|policy| policy.mzxid).fold(folder.pzxid(), Zxid::max)
    }

    /// Reloads all policies and permissions from their znodes, after a snapshot was loaded or the
    /// feature level or the mode changed. Takes O(policies + users + tokens + grants).
    pub(super) fn rebuild_policies(&mut self) {
        for path in &self.paths_below(policy::ROOT) {
            self.reload_policy(path);
        }
        self.rules.policies.rebuild_layouts(self.last_layout_change(), self.has(Feature::Keys));
        self.rules.policies.set_mode(self.mode());
        self.rules.policies.set_third_edition(self.edition() == Edition::Third);
        if self.has(Feature::Sites) {
            self.rules.policies.enable_copied_keys();
        }
        if self.settings.has_textbook_layout {
            self.rules.policies.enable_textbook_layout(self.has(Feature::TextbookDetails));
        }
        self.rules.access.set_layouts(self.rules.policies.layouts());

        for path in &self.paths_below(LINKS) {
            self.reload_link(path);
        }
        for path in &self.paths_below(access::ROOT) {
            self.on_access_change(path);
        }
    }

    /// Returns the users and their permissions.
    pub fn access(&self) -> &Access {
        &self.rules.access
    }

    /// Returns whether a client has `right` at `path`. Always true unless authentication is
    /// required.
    pub fn may(&self, authority: &[AclId], path: &str, right: Right) -> bool {
        self.rules.access.may(authority, path, right)
            || (is_etcd_path(path)
                && self.rules.access.may_by_name(authority, path, right)
                && self.name_covers_key(path, right))
            || (right == Right::Read && self.manages_policy_at(authority, path))
    }

    /// Updates the permissions after the znode at `path` was created, changed or deleted.
    pub(super) fn on_access_change(&mut self, path: &ZnodePath) {
        if access::is_block_path(path.as_str()) {
            let data = self.store.znodes().get(path.as_str()).and_then(|znode| znode.data());
            return self.rules.access.apply_block(path.as_str(), data.map(|data| &data[..]));
        }

        let Some(place) = access::classify_path(path.as_str()) else { return };
        let znode = self.store.znodes().get(path.as_str()).cloned();
        let record = znode.as_ref().map(|znode| Record {
            data: znode.data().map_or(&[][..], |data| data),
            created: znode.czxid,
            changed: znode.mzxid,
        });
        let is_grant = matches!(place, AccessZnode::Grant(_));
        let record = record.filter(|it| !is_grant || !legacy::ignores_grant(self, it.data));
        self.rules.access.apply(place, record);

        if let AccessZnode::User(name) = place {
            let groups = self.rules.access.user(name).into_iter().flat_map(|user| &user.groups);
            self.rules.policies.set_groups(name, groups);
        }
        self.record_rule_change();
    }
}
