//! Lists the services of all layouts.

use std::collections::BTreeSet;

use roost_cluster::node::Node;
use roost_core::limits::ENTRIES_EXAMINED_MAX;
use roost_core::tree::{Lists, Tree};

use super::selection::Selection;
use super::view::{self, ServiceView};
use crate::services::Caller;

/// An entry in the list of services.
pub(crate) struct Summary<'a> {
    pub(crate) name: &'a str,
    /// The number of instances that the caller may list.
    pub(crate) providers: usize,
    /// The number of consumers that the caller may list.
    pub(crate) consumers: usize,
    pub(crate) layouts: BTreeSet<&'a str>,
}

/// Returns a page of the services that the caller may see, sorted by name, along with the last name
/// examined if there may be more.
///
/// Only names that start with `prefix` and sort after `after` are considered. The service name in
/// `selection` is ignored, and its other fields restrict the page to services with matching
/// instances. `is_wanted` is called with each remaining service and its lists.
pub(crate) fn page<'a>(
    node: &Node,
    caller: &Caller,
    tree: &'a Tree,
    selection: &Selection,
    (prefix, after): (&str, &str),
    limit: usize,
    is_wanted: impl Fn(&Summary<'a>, Lists<'a>) -> bool,
) -> (Vec<Summary<'a>>, Option<&'a str>) {
    let has_filter = selection.layout.is_some()
        || selection.group.is_some()
        || selection.label.is_some()
        || selection.omits_failover;
    let named = tree.services().named(&selection.namespace, prefix, after);
    let is_shown = |lists| view::is_browsable(tree, &caller.authority, lists);
    let is_visible_service = |lists| view::is_service(tree, lists) && is_shown(lists);
    let mut candidates = named.filter(|(_, lists)| is_visible_service(*lists)).peekable();

    let mut services = Vec::new();
    let mut examined = 0;
    let mut last = None;
    while services.len() < limit && examined < ENTRIES_EXAMINED_MAX {
        let Some((name, lists)) = candidates.next() else { break };
        last = Some(name);

        let qualified_name = (&*selection.namespace, name);
        let view::EntryCounts { instances: providers, consumers, layouts } =
            view::counts_for_lists(tree, &caller.authority, qualified_name, lists);

        // Filtering has to read the instances, so it counts against the page's budget.
        if has_filter {
            examined += 1 + providers;
            let filtered = Selection { service: name.to_owned(), ..selection.clone() };
            let view = ServiceView::for_listing(node, caller, tree, filtered);
            if view.is_none_or(|service| service.instances().all.is_empty()) {
                continue;
            }
        }

        let summary = Summary { name, providers, consumers, layouts };
        if is_wanted(&summary, lists) {
            services.push(summary);
        }
    }

    let next = last.filter(|_| candidates.peek().is_some());
    (services, next)
}
