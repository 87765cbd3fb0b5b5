//! Keeps roost's own records from revealing the instances that an access control list hides.
//!
//! Drains, effects, blocks, health records and some overrides are named after the path of an
//! instance, which for a Dubbo provider is its whole URL. They share a few folders under `/roost`,
//! so no list of their own could hide those names. An override can also hold that path, or the
//! instance's labels, in its data. A record is therefore as private as its *subject* is at the time
//! of the read. Nothing here changes the replicated state.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

use crate::access::Right;
use crate::identity::{client_display_name, permits};
use crate::policy::{self, Kind, Pattern, Policy};
use crate::registry::{
    ServicePattern, health_record_target, is_health_path, namespaced, native_directory,
};
use crate::system::{DRAINS, EFFECTS, TOMBSTONES};
use crate::tree::Tree;
use crate::types::{Acl, AclId, AclList, Event, EventKind, Perms, ZnodePath};

/// Returns the path of the instance after which the record at `path` is named, if it is such a
/// record. The instance need not exist.
fn record_subject(path: &str) -> Option<ZnodePath> {
    if !path.starts_with("/roost/") {
        return None;
    }

    if is_health_path(path) {
        return health_record_target(path);
    }

    let decode = |name: &str| ZnodePath::parse(&percent_decode_str(name).decode_utf8().ok()?).ok();
    match path.rsplit_once('/')? {
        (DRAINS | EFFECTS, name) => decode(name),
        (TOMBSTONES, name) => decode(name.strip_prefix("path=")?),
        _ => {
            let name = override_name(path)?;
            let named = decode(name.strip_suffix(policy::VALUES_SUFFIX).unwrap_or(name))?;

            // The override of a single instance is named after its path, or after its service and
            // its address.
            let parent = named.parent()?;
            if parent.name() == "providers" {
                return Some(named);
            }
            parent.child("providers").ok()?.child(named.name()).ok()
        }
    }
}

/// Returns the name of the override at `path`, if there could be one.
fn override_name(path: &str) -> Option<&str> {
    policy::parse_path(path).filter(|(kind, _)| *kind == Kind::Overrides).map(|(_, name)| name)
}

/// Returns the subject of the record that `event` has changed. A deleted override is no longer
/// among the tree's policies, so this reads the event's data.
fn event_subject(tree: &Tree, event: &Event) -> Option<ZnodePath> {
    let path = event.path.as_str();
    if !path.starts_with("/roost/") {
        return None;
    }

    record_subject(path).or_else(|| {
        override_name(path)?;
        tree.pattern_subject(&Policy::parse(Kind::Overrides, event.data.as_deref()?).ok()?.pattern)
    })
}

impl Tree {
    /// Returns the znode at or under which an override with `pattern` selects its instances. For
    /// the name of a service, that is a restricted list if the service has one.
    pub fn pattern_subject(&self, pattern: &Pattern) -> Option<ZnodePath> {
        let Some(services @ ServicePattern { namespace: Some(namespace), name }) =
            pattern.services()
        else {
            return ZnodePath::parse(&pattern.prefix).ok();
        };
        let Some(name) = name else {
            return namespaced(namespace, &ZnodePath::parse("/services").ok()?).ok();
        };

        // The native list sorts after its parent, and has the restrictions of both.
        let mut lists = self.instance_lists_of(services).into_iter();
        let restricted =
            lists.rfind(|list| self.nearest_restriction(list, &BTreeMap::new()).is_some());
        restricted.cloned().or_else(|| native_directory(namespace, name, "providers").ok())
    }

    /// Like [`record_subject`], but also knows the subject of an override that has any other name,
    /// unless the client may see that override regardless.
    pub(in crate::tree) fn subject_of(&self, path: &str, authority: &[AclId]) -> Option<ZnodePath> {
        if !path.starts_with("/roost/") {
            return None;
        }

        record_subject(path).or_else(|| {
            let policy = self.policies().get(Kind::Overrides, override_name(path)?)?;
            self.pattern_subject(&policy.pattern)
                .filter(|_| !self.manages_override(&policy.set_by, authority))
        })
    }

    /// Returns whether the client is the author `set_by` of an override, or an operator. Those must
    /// be able to find whatever stops a service's traffic. In an open cluster, everyone would pass
    /// for an operator.
    pub fn manages_override(&self, set_by: &str, authority: &[AclId]) -> bool {
        // Anyone can claim the name in a `digest` identity, with any password.
        let is_author = client_display_name(authority) == set_by && !set_by.starts_with("digest:");
        is_author || self.access().are_logins_required() && self.may(authority, "/", Right::Operate)
    }

    /// Returns whether the znode at `path` is a record of an instance that an access control list
    /// hides from the client. Such a record is left out of listings, and cannot be read.
    pub fn hides_record(&self, path: &str, authority: &[AclId]) -> bool {
        let Some(subject) = self.subject_of(path, authority) else { return false };
        let Some(record) = self.get(path) else { return false };
        !self.acls_permit_since(&subject, record.czxid, authority)
    }

    /// Gives the events of records the readers of their subjects, by which every kind of watch
    /// filters them.
    pub(in crate::tree) fn restrict_record_events(&mut self) {
        let mut deleted = None;
        for index in 0..self.store.events().len() {
            let Some(subject) = event_subject(self, &self.store.events()[index]) else { continue };
            let deleted = deleted.get_or_insert_with(|| self.deleted_restrictions());
            let readers = self.nearest_restriction(&subject, deleted);
            let has_subject = self.get(subject.as_str()).is_some();

            let event = &self.store.events()[index];
            let is_public = permits(&event.acl, &[], Perms::READ);
            let is_deleted_effect =
                event.kind == EventKind::Deleted && event.path.parent_str() == Some(EFFECTS);

            if let Some(readers) = readers.filter(|_| is_public) {
                self.store.set_event_acl(index, readers);
            }

            // An effect holds values of its instance, whose own list is no longer known.
            if is_deleted_effect && !has_subject {
                self.store.redact_event(index);
            }
        }
    }

    /// Returns the access control lists of the restricted znodes that the current transaction has
    /// deleted.
    fn deleted_restrictions(&self) -> BTreeMap<String, AclList> {
        let deleted = self.store.events().iter().filter(|event| event.kind == EventKind::Deleted);
        let restricted = deleted.filter(|event| !permits(&event.acl, &[], Perms::READ));
        restricted.map(|event| (event.path.to_string(), event.acl.clone())).collect()
    }

    /// Returns the rules for the readers of the closest restricted znode at or above `path`, which
    /// may be among the `deleted` ones.
    fn nearest_restriction(
        &self,
        path: &ZnodePath,
        deleted: &BTreeMap<String, AclList>,
    ) -> Option<AclList> {
        let acl_at = |path| self.get(path).map(|znode| &znode.acl).or_else(|| deleted.get(path));
        let mut acls = path.self_and_ancestors().filter_map(acl_at);
        let restricted = acls.find(|acl| !permits(acl, &[], Perms::READ))?;

        let readers = restricted.iter().filter(|rule| rule.perms.allows(Perms::READ));
        let mut rules: Vec<Acl> = readers.cloned().collect();
        if rules.is_empty() {
            // An empty list would let everyone read.
            rules.push(Acl::everyone(Perms(0)));
        }
        Some(rules.into())
    }
}
