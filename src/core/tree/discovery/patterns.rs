//! Finds what a pattern selects in the tree, and the instances that a path pattern misses.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::policy::{Kind, Pattern, Policy, PolicySpec, Target, outermost};
use crate::registry::{LayoutKind, ServicePattern, native_directory};
use crate::tree::{Lists, Tree, Znode};
use crate::types::{Feature, ZnodePath};

/// A list with instances that a path pattern does not cover, although it covers another list of the
/// same service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissedList<'a> {
    /// The path of the list.
    pub path: &'a ZnodePath,
    /// The pattern that covers the whole service.
    pub service: Pattern,
}

impl Tree {
    /// Returns the lists of instances that `services` have. With a wildcard, this skips services
    /// that consist of empty folders, and takes O(other services).
    pub fn instance_lists_of(&self, services: &ServicePattern) -> Vec<&ZnodePath> {
        let mut lists: Vec<&ZnodePath> = match (&services.namespace, &services.name) {
            (Some(namespace), Some(name)) => {
                self.services().lists(namespace, name).iter().collect()
            }
            _ => {
                let all = self.services().occupied();
                let selected = all.filter(|(namespace, name, _)| services.matches(namespace, name));
                selected.flat_map(|(_, _, lists)| lists.iter()).collect()
            }
        };

        lists.retain(|path| self.is_list_of_instances(path));
        lists
    }

    /// Like [`Tree::instance_lists_of`], but ignores the case of the name, as admission policies
    /// do.
    pub fn instance_lists_in_any_case(&self, services: &ServicePattern) -> Vec<&ZnodePath> {
        let Some(name) = services.name.as_deref() else { return self.instance_lists_of(services) };

        let mut lists: Vec<&ZnodePath> = Vec::new();
        if let Some(namespace) = services.namespace.as_deref() {
            for spelling in self.spellings(namespace, name) {
                lists.extend(self.services().lists(namespace, &spelling).iter());
            }
        } else {
            let name = name.to_lowercase();
            let all = self.services().occupied();
            let selected = all.filter(|(_, other, _)| other.to_lowercase() == name);
            lists.extend(selected.flat_map(|(_, _, lists)| lists.iter()));
        }

        lists.retain(|path| self.is_list_of_instances(path));
        lists
    }

    /// Returns the variants of `name` in upper and lower case with which a service's name starts.
    /// They are extended letter by letter, so that the cost does not depend on other services.
    fn spellings(&self, namespace: &str, name: &str) -> BTreeSet<String> {
        let mut prefixes = BTreeSet::from([String::new()]);
        for letter in name.chars() {
            let mut longer = BTreeSet::new();
            for prefix in &prefixes {
                longer.insert(format!("{prefix}{letter}"));
                longer.insert(format!("{prefix}{}", letter.to_lowercase()));
                longer.insert(format!("{prefix}{}", letter.to_uppercase()));
            }

            longer.retain(|prefix| self.services().named(namespace, prefix, "").next().is_some());
            prefixes = longer;
        }
        prefixes
    }

    fn is_list_of_instances(&self, path: &ZnodePath) -> bool {
        self.layouts().list_at(path.as_str()).is_some_and(|list| list.category.is_instances())
    }

    /// Returns whether `path` is a list of instances that is more than an empty folder.
    pub fn holds_instances(&self, path: &ZnodePath) -> bool {
        let Some(list) = self.layouts().list_at(path.as_str()) else { return false };
        let mut children = self.get(path.as_str()).into_iter().flat_map(|znode| znode.children());

        let is_instance = |child: &ZnodePath| {
            let Some(znode) = self.get(child.as_str()) else { return false };

            // Applications also keep their settings directly under `/services/NAME`.
            let is_setting = list.layout == LayoutKind::Curator
                && self.layouts().parse_instance(&list, child.name(), znode.bytes()).is_err();
            !is_setting && self.is_entry(list.layout, child.name(), znode)
        };
        list.category.is_instances() && children.any(is_instance)
    }

    /// Returns the roots of disjoint subtrees that contain every instance that `patterns` match.
    pub fn pattern_roots<'a>(
        &'a self,
        patterns: impl IntoIterator<Item = &'a Pattern>,
    ) -> Vec<&'a str> {
        let mut roots = BTreeSet::new();
        for pattern in patterns {
            if let Some(services) = pattern.services() {
                roots.extend(self.instance_lists_of(services).into_iter().map(ZnodePath::as_str));
            } else {
                roots.insert(&*pattern.prefix);
            }
        }
        outermost(&roots)
    }

    /// Iterates over the subtrees of [`Tree::pattern_roots`]. The caller must match each znode.
    pub fn pattern_candidates<'a>(
        &'a self,
        pattern: &'a Pattern,
    ) -> impl Iterator<Item = (&'a ZnodePath, &'a Arc<Znode>)> {
        self.pattern_roots([pattern]).into_iter().flat_map(move |root| self.subtree(root))
    }

    /// Returns the lists that `policy` misses, unless an equal policy covers them.
    pub fn missed_by_policy(&self, policy: &Policy) -> Vec<MissedList<'_>> {
        let kind = match &policy.terms {
            _ if policy.is_built_in => return Vec::new(),
            PolicySpec::Overrides(it) if !matches!(it.target, Target::Instance(_)) => {
                Kind::Overrides
            }
            PolicySpec::Admission(_) => Kind::Admission,
            PolicySpec::Disconnect { .. } => Kind::Disconnect,
            PolicySpec::Export(_) => Kind::Export,
            PolicySpec::Liveness => Kind::Liveness,
            PolicySpec::Notify(_) => Kind::Notify,
            PolicySpec::Probe(_) => Kind::Probe,
            PolicySpec::Removal(_) => Kind::Removal,
            // The others are about one instance or one layout, or apply to the whole service.
            _ => return Vec::new(),
        };

        let mut missed = self.missed_by(&policy.pattern, kind == Kind::Export);
        missed.retain(|list| {
            let paths = [list.path.to_string(), format!("{}/*", list.path)];
            let by_path = paths.iter().flat_map(|path| self.policies().matching(kind, path));
            let mut others = by_path.chain(self.policies().naming(kind, list.path.as_str()));
            !others.any(|(_, other)| other.mode == policy.mode && other.terms == policy.terms)
        });
        missed
    }

    /// Returns the lists that a path pattern misses. With `by_folder`, matching the parent of a
    /// list covers that list. Takes O(services) unless the pattern is within one service.
    pub(crate) fn missed_by(&self, pattern: &Pattern, by_folder: bool) -> Vec<MissedList<'_>> {
        if !self.has(Feature::ServiceNames) || !pattern.has_literal_prefix() {
            return Vec::new();
        }

        // No znode is named `*`, so only a pattern that covers all children matches.
        let covers = |list: &ZnodePath| {
            pattern.matches(list.as_str())
                || pattern.matches(&format!("{list}/*"))
                || (by_folder && list.parent_str().is_some_and(|folder| pattern.matches(folder)))
        };

        // Etcd directories and serversets can have other services under them.
        let own = self.layouts().service_of(&pattern.prefix);
        let own =
            own.filter(|list| !matches!(list.layout, LayoutKind::Etcd | LayoutKind::Serverset));
        let services: Vec<(&str, &str, Lists<'_>)> = match &own {
            Some(list) => self.services().service_for(list).into_iter().collect(),
            None if self.get(&pattern.prefix).is_none() => Vec::new(),
            None => self.services().occupied().filter(|(_, _, lists)| lists.len() > 1).collect(),
        };

        let mut missed = Vec::new();
        for (namespace, name, lists) in services {
            // A pattern that spells out the native folder means the service, even if it is unused.
            let names_native = own.is_some()
                && native_directory(namespace, name, "providers").is_ok_and(|list| covers(&list));
            let is_covered = |list: &ZnodePath| covers(list) && self.holds_instances(list);
            if !names_native && !lists.iter().any(is_covered) {
                continue;
            }

            for path in lists.iter().filter(|list| !covers(list) && self.holds_instances(list)) {
                let service = Pattern::for_service(namespace, name);
                missed.extend(service.map(|service| MissedList { path, service }));
            }
        }
        missed
    }
}

#[cfg(test)]
mod tests;
