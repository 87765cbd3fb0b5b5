use std::collections::{BTreeMap, BTreeSet};

use roost_core::api::full_name;
use roost_core::tree::Tree;
use roost_core::types::{AclId, SessionId};

use super::overview::{OverviewCache, OverviewReader};
use crate::services::discovery::view;

/// Records which services run where, so that a service's subscribers can be identified by name.
pub(crate) struct Callers<'a> {
    tree: &'a Tree,
    authority: &'a [AclId],
    by_host: BTreeMap<String, BTreeSet<String>>,
}

impl<'a> Callers<'a> {
    /// Finds the services that run on `hosts`. Runs in O(services).
    pub(crate) fn new(
        tree: &'a Tree,
        authority: &'a [AclId],
        overviews: &OverviewCache,
        hosts: &BTreeSet<&str>,
    ) -> Callers<'a> {
        let mut by_host: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        if hosts.is_empty() {
            return Callers { tree, authority, by_host };
        }

        let reader = OverviewReader::new(overviews, tree, authority);
        for (namespace, name, lists) in tree.services().all_after(None) {
            let is_copy = lists.iter().next().is_some_and(|list| tree.is_copy(list.as_str()));
            if is_copy || !view::is_browsable(tree, authority, lists) {
                continue;
            }
            let Some(overview) = reader.get(namespace, name) else { continue };
            for host in hosts.iter().filter(|host| overview.hosts.contains_key(**host)) {
                let names = by_host.entry((*host).to_owned()).or_default();
                names.insert(full_name(namespace, name));
            }
        }

        Callers { tree, authority, by_host }
    }

    /// Returns the names of the services that a client provides, judging by its session's
    /// registrations and by its host.
    pub(crate) fn service_names(
        &self,
        session: Option<SessionId>,
        host: Option<&str>,
    ) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for path in session.into_iter().flat_map(|session| self.tree.ephemerals(session)) {
            let Some((list, _)) = self.tree.layouts().entry_at(path) else { continue };
            if list.category.is_instances()
                && self.tree.readable(path.as_str(), self.authority).is_ok()
            {
                names.insert(full_name(list.namespace, &list.service));
            }
        }

        if let Some(on_host) = host.and_then(|host| self.by_host.get(host)) {
            names.extend(on_host.iter().cloned());
        }
        names
    }
}
