//! Joins the slices of all Services into one set of copies.

use std::collections::{BTreeMap, BTreeSet};

use super::slice::{AddressFamily, EndpointCopy, SliceCopies};

/// The copies that roost should have, according to the slices that the mirror has seen.
#[derive(Debug, Default)]
pub(super) struct JoinedSlices {
    slices: BTreeMap<String, SliceCopies>,
    /// The keys of the slices that contain each path. There are several while an endpoint moves,
    /// or if two Services select the same pod.
    sources: BTreeMap<String, BTreeSet<String>>,
}

impl JoinedSlices {
    /// Adds, replaces or removes a slice, and returns the paths whose copies may have changed. The
    /// cost follows the size of the slice, not that of its Service.
    pub(super) fn update(&mut self, key: &str, slice: Option<SliceCopies>) -> Vec<String> {
        let mut old = self.slices.remove(key).unwrap_or_default().copies;
        let mut changed = Vec::new();

        if let Some(slice) = slice {
            for (path, copy) in &slice.copies {
                if old.remove(path).as_ref() != Some(copy) {
                    self.sources.entry(path.clone()).or_default().insert(key.to_owned());
                    changed.push(path.clone());
                }
            }
            self.slices.insert(key.to_owned(), slice);
        }

        for path in old.into_keys() {
            if let Some(sources) = self.sources.get_mut(&path) {
                sources.remove(key);
                if sources.is_empty() {
                    self.sources.remove(&path);
                }
            }
            changed.push(path);
        }
        changed
    }

    /// Returns the copy that should exist at `path`. The result does not depend on the order of
    /// the updates, so all mirrors of a cluster agree.
    pub(super) fn get(&self, path: &str) -> Option<&EndpointCopy> {
        let sources = self.sources.get(path)?.iter();
        let copies = sources.filter_map(|key| self.slices.get(key)?.copies.get(path));
        copies.max_by_key(|copy| (copy.may_create, copy.status))
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &String> {
        self.sources.keys()
    }

    /// Describes the Services whose endpoints are not all copied.
    pub(super) fn problems(&self, family: AddressFamily) -> Vec<String> {
        let with_family = self.slices.values().filter(|slice| slice.has_family);
        let with_family: BTreeSet<&str> = with_family.map(|slice| slice.service.as_str()).collect();

        let mut problems = BTreeSet::new();
        for SliceCopies { service, problem, .. } in self.slices.values() {
            if let Some(problem) = problem {
                problems.insert(format!("Service {service}: {problem}"));
            } else if !with_family.contains(service.as_str()) {
                problems.insert(format!(
                    "Service {service}: it has no {family} addresses: see --address-family"
                ));
            }
        }
        problems.into_iter().collect()
    }
}
