//! Curator consumers see a provider whose probes fail as disabled, unless that is true of all
//! live providers in its list. Its entry therefore also changes when another provider comes, goes,
//! dies or recovers.

use std::collections::BTreeSet;

use roost_core::registry::{Health, NativePath, health_record_target};
use roost_core::tree::Tree;
use roost_core::types::{Event, EventKind, ZnodePath};

use super::AppliedTxn;

/// Returns an event for each entry of the Curator view that `changes` have enabled or disabled by
/// adding or removing live providers. Takes O(events + failing providers in their lists).
pub(super) fn curator_events(
    (before, tree): (&Tree, &Tree),
    changes: &[AppliedTxn],
    curator_by_default: bool,
) -> Vec<Event> {
    let is_provider = |path: &ZnodePath| {
        NativePath::parse(path.as_str()).is_some_and(|native| native.provider.is_some())
    };
    let mut lists = BTreeSet::new();
    let mut curator_events = Vec::new();

    for event in changes.iter().flat_map(|(_, events, _)| events) {
        let target = health_record_target(event.path.as_str());
        let (provider, may_matter) = match &target {
            Some(path) => (path, is_gone(before, path) != is_gone(tree, path)),
            None => (&event.path, event.kind != EventKind::DataChanged),
        };
        let Some(list) = provider.parent_str().filter(|_| may_matter && is_provider(provider))
        else {
            continue;
        };
        if !lists.insert(list.to_owned()) || all_fail(before, list) == all_fail(tree, list) {
            continue;
        }

        for path in providers(tree, list).filter(|path| is_failing(tree, path)) {
            let Some(znode) = tree.get(path.as_str()) else { continue };
            let (kind, path, acl) = (EventKind::DataChanged, path.clone(), znode.acl().clone());
            let changed = Event { kind, path, acl, ..event.clone() };
            curator_events.extend(tree.client_event(&changed, curator_by_default).also);
        }
    }
    curator_events
}

fn providers<'a>(tree: &'a Tree, list: &str) -> impl Iterator<Item = &'a ZnodePath> + use<'a> {
    tree.get(list).into_iter().flat_map(|list| list.children())
}

fn all_fail(tree: &Tree, list: &str) -> bool {
    providers(tree, list).all(|path| health(tree, path) >= Health::Unhealthy)
}

fn is_failing(tree: &Tree, path: &ZnodePath) -> bool {
    health(tree, path) == Health::Unhealthy
}

fn is_gone(tree: &Tree, path: &ZnodePath) -> bool {
    health(tree, path) == Health::Gone
}

fn health(tree: &Tree, path: &ZnodePath) -> Health {
    let znode = tree.get(path.as_str());
    znode.map(|znode| tree.health(path, znode.stat().czxid).0).unwrap_or_default()
}
