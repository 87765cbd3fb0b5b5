//! Computes the changes to a service since a given zxid. Unlike in the full view, registrations are
//! not merged by address.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use roost_cluster::node::{Node, RecentChange};
use roost_core::policy::{self, Kind};
use roost_core::registry::{Category, Layouts, List, health_record_target, is_etcd_path};
use roost_core::tree::{Tree, permits};
use roost_core::types::{AclId, Event, EventKind, Perms, ZnodePath, Zxid, map_of};

use super::selection::Selection;
use super::view::{ListEntry, ServiceView};

/// The changes to a service.
///
/// A client updates its copy of the list by upserting the changed registrations and removing the
/// deleted ones. Its copy then has the checksum `sign`.
pub(crate) struct Delta<'a, T> {
    /// Whether this is the full list, which replaces the client's copy.
    pub(crate) is_full: bool,
    /// The new and changed registrations, sorted by list and ID. Each has its instance, or the
    /// reason that it could not be parsed.
    pub(crate) changed: Vec<(ListEntry<'a>, Result<T, String>)>,
    /// The paths of the removed registrations. The value is true if the instance stopped sending
    /// heartbeats, and false if it was deregistered.
    pub(crate) removed: BTreeMap<&'a str, bool>,
    /// The zxid of the most recent change.
    pub(crate) revision: Zxid,

    /// The checksum of the list after applying the delta.
    pub(crate) checksum: u64,
}

/// The recent changes from which a delta is computed.
#[derive(Clone, Debug)]
pub(crate) struct RecentChanges {
    pub(crate) changes: Vec<RecentChange>,
    /// Whether `changes` includes every change to a registration. If not, it only has the changes
    /// that cannot be derived from the current lists.
    pub(crate) is_complete: bool,
}

impl RecentChanges {
    /// Collects the changes after `zxid` to `services`, which must be resolved. Returns `None` if
    /// the node no longer retains them, or if one is [hidden](is_hidden_change) from `authority`.
    pub(crate) fn since(
        node: &Node,
        tree: &Tree,
        authority: &[AclId],
        zxid: Zxid,
        services: &[&Selection],
    ) -> Option<RecentChanges> {
        let is_wanted = |list: &List<'_>| services.iter().any(|it| it.includes_list(list));
        let is_relevant = |event: &Event| is_needed_for_delta(event, tree.layouts(), is_wanted);

        let changes = readable_changes(node, tree, authority, services, zxid, is_relevant)?;
        Some(RecentChanges { changes, is_complete: false })
    }

    /// Collects every change after `zxid` to the registrations of one service, so that only those
    /// have to be read. `selection` must be resolved.
    ///
    /// Returns `None` if the node no longer retains the changes, if one is hidden from `authority`,
    /// or if the rules for which instances belong to the service may have changed.
    pub(crate) fn of_service(
        node: &Node,
        tree: &Tree,
        authority: &[AclId],
        selection: &Selection,
        zxid: Zxid,
    ) -> Option<RecentChanges> {
        let layouts = tree.layouts();
        let is_registration = |path: &ZnodePath| {
            layouts.entry_at(path).is_some_and(|(list, _)| selection.includes_list(&list))
        };
        let changes_membership = |path: &ZnodePath| {
            affects_membership(path, layouts) && selection.membership_depends_on(path)
        };
        let is_relevant = |event: &Event| match health_record_target(event.path.as_str()) {
            // A health record is only deleted together with its instance.
            Some(instance) => event.kind != EventKind::Deleted && is_registration(&instance),
            None => {
                (is_registration(&event.path) && !is_about_plain_key(event, layouts))
                    || changes_membership(&event.path)
            }
        };

        let mut changes = readable_changes(node, tree, authority, &[selection], zxid, is_relevant)?;
        for change in &mut changes {
            if changes_membership(&change.path) {
                return None;
            }
            if let Some(instance) = health_record_target(change.path.as_str()) {
                change.path = instance;
            }
        }
        Some(RecentChanges { changes, is_complete: true })
    }

    /// Returns the paths of the changed znodes.
    pub(crate) fn paths(&self) -> BTreeSet<&ZnodePath> {
        self.changes.iter().map(|change| &change.path).collect()
    }
}

/// Returns the changes after `zxid` to `services` that satisfy `is_relevant`. Returns `None` if the
/// node no longer retains them, or if one of them is hidden from `authority`.
fn readable_changes(
    node: &Node,
    tree: &Tree,
    authority: &[AclId],
    services: &[&Selection],
    zxid: Zxid,
    is_relevant: impl Fn(&Event) -> bool,
) -> Option<Vec<RecentChange>> {
    let has_hidden = Cell::new(false);
    let select = |event: &Event| {
        let is_selected = is_relevant(event);
        let selections = services.iter().copied();
        if is_selected && is_hidden_change(event, tree.layouts(), authority, selections) {
            has_hidden.set(true);
        }
        is_selected
    };

    let names = Vec::from_iter(services.iter().flat_map(|it| it.watched_names()));
    let changes = node.watching().service_events_since(&names, zxid, select)?;
    (!has_hidden.get()).then_some(changes)
}

/// Returns whether `event` is about a registration of one of `services`, in a list that a client
/// could not read at the time.
///
/// Such a client needs the complete list. A delta must not name that registration, but cannot leave
/// it out either, because the client may know it from before the list was hidden.
pub(crate) fn is_hidden_change<'a>(
    event: &Event,
    layouts: &Layouts,
    authority: &[AclId],
    mut services: impl Iterator<Item = &'a Selection>,
) -> bool {
    if permits(&event.parent_acl, authority, Perms::READ) {
        return false;
    }

    // A health record counts as its instance, and is only deleted together with it.
    let path = match health_record_target(event.path.as_str()) {
        Some(_) if event.kind == EventKind::Deleted => return false,
        Some(instance) => instance,
        None => event.path.clone(),
    };
    layouts.entry_at(&path).is_some_and(|(list, _)| services.any(|it| it.includes_list(&list)))
}

/// Returns whether a delta needs `event`, because it cannot be derived from the current lists. That
/// is the case if it may remove a registration from a wanted list, or changes which instances
/// belong to a service.
fn is_needed_for_delta(
    event: &Event,
    layouts: &Layouts,
    is_wanted: impl Fn(&List<'_>) -> bool,
) -> bool {
    let is_wanted = |path: &str| layouts.list_at(path).is_some_and(|list| is_wanted(&list));
    let is_in_wanted_list = || event.path.parent_str().is_some_and(is_wanted);

    // An etcd key stops being a registration if it gets another kind of value, or loses its lease.
    let may_remove = match event.kind {
        EventKind::Deleted => true,
        EventKind::DataChanged => is_etcd_path(event.path.as_str()),
        _ => false,
    };
    may_remove && is_in_wanted_list() && !is_about_plain_key(event, layouts)
        || affects_membership(&event.path, layouts)
}

/// Returns whether `event` is about an etcd key that is not a registration, and was none before.
/// The consumers of a service may not be allowed to know its name.
fn is_about_plain_key(event: &Event, layouts: &Layouts) -> bool {
    is_etcd_path(event.path.as_str()) && layouts.list_for_event(event).is_none()
}

/// Returns whether the znode at `path` determines which instances belong to a service. This is true
/// of `layout` policies, and of Dubbo's lists of the applications that provide an interface.
pub(crate) fn affects_membership(path: &ZnodePath, layouts: &Layouts) -> bool {
    is_layout_policy(path)
        || layouts.list_at(path.as_str()).is_some_and(|list| list.category == Category::Mapping)
}

/// Returns whether a znode is a `layout` policy.
pub(crate) fn is_layout_policy(path: &ZnodePath) -> bool {
    policy::parse_path(path.as_str()).is_some_and(|(kind, _)| kind == Kind::Layout)
}

impl<'a, T> Delta<'a, T> {
    /// Computes the changes after `since`, up to and including `to`. `read` returns the instance
    /// of a changed entry, or `None` if the selection leaves it out.
    ///
    /// The result is the full list if `since` or `past` is missing, or if the rules for which
    /// instances belong to the service may have changed. Runs in O(entries), or O(changes) if
    /// `past` is complete.
    pub(crate) fn new(
        service: &'a ServiceView<'_>,
        since: Option<Zxid>,
        past: Option<&'a RecentChanges>,
        to: Zxid,
        mut read: impl FnMut(&ListEntry<'a>) -> Result<Option<T>, String>,
    ) -> Delta<'a, T> {
        let selection = &service.selection;
        let is_between = |since: Zxid, zxid: Zxid| since < zxid && zxid <= to;

        // An incremental delta needs the history, and no change of membership within it.
        let baseline = since.filter(|since| *since <= to).zip(past).filter(|(since, past)| {
            !past.changes.iter().any(|change| {
                is_between(*since, change.zxid) && selection.membership_depends_on(&change.path)
            })
        });

        let (revision, sign) = service.revision_and_checksum(true);
        let mut delta = Delta {
            is_full: baseline.is_none(),
            changed: Vec::new(),
            removed: BTreeMap::new(),
            revision,
            checksum: sign,
        };

        // Find the new and changed entries. With a complete history, only the entries that it
        // mentions have to be examined.
        let mut unlisted = Vec::new();
        let touched = baseline.filter(|(_, past)| past.is_complete).map(|(_, past)| {
            let mut paths = Vec::from_iter(past.paths());
            paths.sort_by_key(|&path| (path.parent_str(), path.name()));
            paths.into_iter().filter_map(|path| service.find_entry(path.as_str())).collect()
        });
        let all_entries = || service.all_entries(Category::is_instances).collect::<Vec<_>>();
        for entry in touched.unwrap_or_else(all_entries) {
            let modified = entry.stat().mzxid.max(entry.health.1);
            if baseline.is_some_and(|(since, _)| modified <= since) {
                continue;
            }
            if entry.is_gone() {
                if baseline.is_some() {
                    unlisted.push((entry.path.as_str(), false));
                }
                continue;
            }

            match read(&entry).transpose() {
                Some(instance) => delta.changed.push((entry, instance)),
                // The instance may have matched the selected group or label before this change.
                None if baseline.is_some() => unlisted.push((entry.path.as_str(), false)),
                None => {}
            }
        }

        // Former registrations are no longer in the lists, so they come from the history.
        if let Some((since, past)) = baseline {
            let deleted =
                past.changes.iter().filter(|RecentChange { zxid: deleted_at, path, .. }| {
                    let list =
                        path.parent_str().and_then(|parent| service.tree.layouts().list_at(parent));
                    is_between(since, *deleted_at)
                        && list.is_some_and(|list| {
                            selection.includes_list(&list) && list.layout.is_entry(path.name())
                        })
                        && service.find_entry(path.as_str()).is_none()
                        && !service.skips(path)
                });
            // If a registration was deleted several times, the last deletion wins.
            delta.removed = map_of(
                deleted.map(|change| (change.path.as_str(), change.is_silent)).chain(unlisted),
            );
        }

        delta
    }
}
