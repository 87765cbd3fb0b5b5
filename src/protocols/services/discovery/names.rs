//! Looks up services by name, ignoring case, as Consul and DNS clients expect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use roost_core::tree::Services;

/// The names of the services in the default namespace.
#[derive(Default)]
pub(super) struct Names {
    /// The services at the time of the last update.
    known: Services,
    /// The names, keyed by their reversed lowercase form, so that names with the same suffix are
    /// adjacent.
    all: BTreeMap<String, BTreeSet<Arc<str>>>,
}

fn key(name: &str) -> String {
    name.to_lowercase().chars().rev().collect()
}

impl Names {
    /// Brings the index up to date with `services`. Runs in O(added or removed services · log n).
    pub(super) fn update(&mut self, services: &Services) {
        for (namespace, name) in services.added_or_removed_since(&self.known) {
            if !namespace.is_empty() {
                continue;
            }

            let spellings = self.all.entry(key(name)).or_default();
            if services.lists(namespace, name).is_empty() {
                spellings.remove(name)
            } else {
                spellings.insert(Arc::from(name))
            };
            if spellings.is_empty() {
                self.all.remove(&key(name));
            }
        }

        self.known = services.clone();
    }

    /// Returns the names that equal `name`, ignoring case.
    pub(super) fn find_ignoring_case(&self, name: &str) -> Vec<Arc<str>> {
        self.all.get(&key(name)).into_iter().flatten().cloned().collect()
    }

    /// Returns whether any name ends with a dot followed by `name`, ignoring case.
    pub(super) fn has_suffix(&self, name: &str) -> bool {
        let prefix = key(name) + ".";
        self.all.range(prefix.clone()..).next().is_some_and(|(name, _)| name.starts_with(&prefix))
    }
}

#[cfg(test)]
mod tests {
    use roost_cluster::node::testing::{apply, path, put};
    use roost_core::tree::Tree;
    use roost_core::types::{Op, SessionId};

    use super::*;

    #[test]
    fn names_are_found_ignoring_case_and_by_suffix() {
        let mut tree = Tree::new();
        let mut names = Names::default();
        for name in ["Web", "web", "db.Shop.eu"] {
            put(&mut tree, SessionId::NONE, &format!("/services/{name}/providers/a"), "{}");
            names.update(tree.services());
        }

        assert_eq!(names.find_ignoring_case("WEB"), [Arc::from("Web"), Arc::from("web")]);
        for (name, expected) in
            [("EU", true), ("shop.eu", true), ("db.shop.eu", false), ("hop.eu", false)]
        {
            assert_eq!(names.has_suffix(name), expected, "{name}");
        }

        for gone in ["/services/web/providers/a", "/services/web/providers", "/services/web"] {
            apply(&mut tree, SessionId::NONE, Op::Delete { path: path(gone), version: None });
        }
        names.update(tree.services());
        assert_eq!(names.find_ignoring_case("web"), [Arc::from("Web")]);
    }
}
