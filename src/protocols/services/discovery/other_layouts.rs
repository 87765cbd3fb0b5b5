//! Adds the instances of other layouts to a watch on a service's native `providers` folder.
//!
//! The clients of that watch parse every znode as a native registration. They therefore get each
//! instance under its real path, but with its data in the native format, and never get a lock or a
//! setting that is stored beside the instances.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Map;

use roost_core::access::Right;
use roost_core::policy::{self, Reach};
use roost_core::registry::{
    DubboRules, Health, LayoutKind, List, OUT_OF_SERVICE, StoredEntry, effective,
    health_record_target, parse_rule,
};
use roost_core::tree::{Tree, permits};
use roost_core::types::{
    AclId, Data, Event, EventKind, KeyTransition, Perms, Stat, ZnodePath, Zxid, registering_owner,
};
use roost_core::watch::{WatchKind, Watched};

use super::access::{may_watch, needs_full_list};
use super::selection::Selection;
use super::subscriber::layout_watch;

/// The instances of one service outside the native layout, as far as one client may watch them.
pub(crate) struct OtherLayouts {
    selection: Selection,
    authority: Arc<[AclId]>,
}

impl OtherLayouts {
    pub(crate) fn new(selection: Selection, authority: Arc<[AclId]>) -> OtherLayouts {
        OtherLayouts { selection, authority }
    }

    /// Returns the watches that report changes to these instances.
    pub(crate) fn watches(&self) -> Vec<Watched> {
        self.selection.watches().into_iter().chain([layout_watch()]).collect()
    }

    /// Returns the paths of the lists that the client may watch.
    pub(crate) fn lists(&self, tree: &Tree) -> Vec<ZnodePath> {
        let lists = self.selection.lists(tree).into_iter();
        let lists =
            lists.filter(|(path, list)| self.includes(list) && self.may_list(tree, path.as_str()));
        lists.map(|(path, _)| path.clone()).collect()
    }

    /// Returns whether a change of permissions after `since` may have hidden or revealed instances.
    /// `resumed_from` is where the client's replay of earlier events has started, if it has one.
    pub(crate) fn has_readability_changed(
        &self,
        tree: &Tree,
        since: Zxid,
        resumed_from: Option<Zxid>,
    ) -> bool {
        // The parent of the native folder is a Curator list, but usually has nothing to hide.
        let is_used = |(path, list): &(&ZnodePath, List<'_>)| {
            let state = tree.services().list(path.as_str());
            self.includes(list) && state.is_some_and(|it| it.entries > 0 || it.revision > since)
        };
        if needs_full_list(tree, &self.authority, &self.selection, since)
            && self.selection.lists(tree).iter().any(is_used)
        {
            return true;
        }

        // The removal of a hidden instance is not sent, and its list may be gone too by now.
        let is_deleted_list = |path: &str| {
            tree.services().list(path).is_none()
                && tree.layouts().list_at(path).is_some_and(|list| self.includes(&list))
        };

        // An etcd key that has kept its value was not an instance before either. A replay skips
        // the events of a hidden key, so the client may still have the value from its start.
        let known_at = resumed_from.unwrap_or(since);
        let is_former_instance = |path: &ZnodePath| {
            path.parent_str().is_some_and(is_deleted_list)
                && tree.get(path.as_str()).is_none_or(|znode| znode.stat().mzxid > known_at)
        };
        tree.has_readability_changed(since, &self.authority, |path| {
            is_deleted_list(path.as_str()) || is_former_instance(path)
        })
    }

    /// Returns whether `event` changes or deletes an entry of these lists that the client has no
    /// grant for. Either can remove an instance.
    pub(crate) fn is_denied_change(&self, tree: &Tree, event: &Event) -> bool {
        event.kind != EventKind::Created
            && tree.layouts().entry_at(&event.path).is_some_and(|(list, list_path)| {
                self.includes(&list) && !self.is_entry_granted(tree, list_path, &event.path)
            })
    }

    /// Returns the native data of `entry`, which is at `path`, with overrides and Dubbo rules
    /// applied. Returns `None` if it is not one of these instances.
    ///
    /// The caller checks the ACLs of the entry and of its list. Those in `tree` do not apply to an
    /// earlier event, because the list may have been replaced since.
    pub(crate) fn native_data(
        &self,
        tree: &Tree,
        path: &ZnodePath,
        entry: StoredEntry<'_>,
        is_hidden: bool,
    ) -> Option<Data> {
        let (list, list_path) = tree.layouts().entry_at(path)?;
        let is_listed = self.includes(&list)
            && list.layout.contains(path.name(), entry.data, entry.owner, entry.is_conditional)
            && self.is_entry_granted(tree, list_path, path);
        if !is_listed {
            return None;
        }

        // A private znode may have taken the place of `entry`. Its overrides are private too.
        let may_read_list = self.may_read(tree, list_path);
        let mut instance = if may_read_list && self.may_read(tree, path.as_str()) {
            tree.effective_instance(&list, path, entry.data, Health::Healthy).ok()?.instance
        } else {
            let registered = tree.layouts().parse_instance(&list, path.name(), entry.data).ok()?;
            effective(path.name(), registered, &BTreeMap::new(), Health::Healthy).instance
        };

        if may_read_list && list.layout.has_rules() {
            let (interface, _) = list_path.rsplit_once('/')?;
            let rules = tree.get(&format!("{interface}/configurators"));
            let rules = rules.into_iter().flat_map(|folder| folder.children());
            DubboRules::new(rules.filter_map(|rule| parse_rule(rule.name()).ok()))
                .apply(&mut instance);
        }

        // `tree` may be newer than `entry`, and no longer have the drain that has hidden it.
        if is_hidden && instance.wants_traffic() {
            OUT_OF_SERVICE.clone_into(&mut instance.status);
        }
        Some(Data::new(&instance.to_data(Map::new())))
    }

    /// Returns what `event` means for these instances, if anything. `tree` is the current state.
    pub(crate) fn translate(&self, tree: &Tree, event: &Event) -> Option<Event> {
        if let Some(instance) = health_record_target(event.path.as_str()) {
            return self.translate(tree, &indirect_change(tree, event, instance)?);
        }

        let states = event.key_transition();
        let entry = StoredEntry::from_event(event);
        let data = self.native_data(tree, &event.path, entry, states.after.is_hidden());

        // New data can turn any entry into an instance, and the other way around.
        let was_instance = event.former.as_deref().map_or(data.is_some(), |(data, stat)| {
            let before = StoredEntry {
                data: data.as_deref(),
                owner: registering_owner(stat.ephemeral_owner, &event.acl),
                is_conditional: states.before.is_conditional,
                ..entry
            };
            self.native_data(tree, &event.path, before, false).is_some()
        });
        let kind = match (was_instance, data.is_some()) {
            (false, false) => return None,
            (false, true) => EventKind::Created,
            (true, false) => EventKind::Deleted,
            (true, true) => event.kind,
        };

        let data_length = data.as_ref().map_or(0, |data| data.len()) as u32;
        Some(Event { kind, data, stat: Stat { data_length, ..event.stat }, ..event.clone() })
    }

    fn includes(&self, list: &List<'_>) -> bool {
        list.layout != LayoutKind::Roost && self.selection.includes_list(list)
    }

    /// Returns whether the client may watch `list`.
    fn may_list(&self, tree: &Tree, list: &str) -> bool {
        self.is_list_granted(tree, list) && self.may_read(tree, list)
    }

    /// Returns whether the ACL of the znode at `path` lets the client read it, or there is none.
    fn may_read(&self, tree: &Tree, path: &str) -> bool {
        tree.get(path).is_none_or(|znode| permits(znode.acl(), &self.authority, Perms::READ))
    }

    /// Returns whether grants and policies let the client see the entry of `list` at `path`.
    fn is_entry_granted(&self, tree: &Tree, list: &str, path: &ZnodePath) -> bool {
        self.is_list_granted(tree, list)
            && tree.may_in_service(&self.authority, path.as_str(), Right::Read)
    }

    /// Returns whether grants and policies let the client watch `list`.
    fn is_list_granted(&self, tree: &Tree, list: &str) -> bool {
        let authority = &*self.authority;

        // The client gets only instances, so a grant on their name is enough in any folder.
        let is_granted_by_name = tree.access().may_by_name(authority, list, Right::Follow)
            && policy::may_subscribe(tree.policies(), list, Reach::Entries, authority);

        is_granted_by_name || may_watch(tree, authority, list, WatchKind::ChildrenData)
    }
}

/// Converts an event of the health `record` of the instance at `path` into a change of that
/// instance. An override that leaves the instance's data alone touches only that record.
///
/// Returns `None` if the instance has an event of its own in the same transaction or a later one.
fn indirect_change(tree: &Tree, record: &Event, path: ZnodePath) -> Option<Event> {
    let znode = tree.get(path.as_str())?;
    if record.kind == EventKind::Deleted || znode.stat().mzxid >= record.stat.mzxid {
        return None;
    }

    let state = znode.key_state();
    Some(Event {
        kind: EventKind::DataChanged,
        data: znode.data().cloned(),
        stat: znode.stat(),
        acl: znode.acl().clone(),
        parent_acl: tree.get(path.parent_str()?)?.acl().clone(),
        path,
        is_silent: false,
        former: None,
        key_states: Some(KeyTransition { before: state, after: state }.into()),
    })
}
