//! Finds registrations by address or ID, without parsing all registrations of their service.

use imbl::{OrdMap, OrdSet};

use crate::limits::OVERRIDDEN_SEEN_MAX;
use crate::tree::Tree;
use crate::types::{ZnodePath, bare_host, hash, normalize_host};

/// How long a subtree stays in the index after its last lookup, in ms of the cluster clock.
const IDLE_MS_MAX: u64 = 3_600_000;

/// An index of registrations by the names that select a single instance: its ID, and each
/// `host:port` that it claims. Cloning is O(1).
///
/// A subtree is indexed at its first lookup. After that, only changed znodes are parsed again.
#[derive(Clone, Default)]
pub struct InstanceIndex {
    /// The state that the index reflects.
    tree: Tree,
    /// The roots of the indexed subtrees, each with the cluster time of its last lookup.
    roots: OrdMap<String, u64>,
    /// The hash of each name, with the path of the registration that has it.
    entries: OrdSet<(u64, ZnodePath)>,
    /// Whether the scan of a subtree has stopped at its limit. A root then no longer stands for the
    /// subtrees below it.
    is_truncated: bool,
}

impl InstanceIndex {
    /// Returns whether no subtree is indexed.
    pub fn is_empty(&self) -> bool {
        self.roots.is_empty()
    }

    /// Returns the registrations at or below `root` in `tree` that may have the ID or `host:port`
    /// `name`, sorted by path. The caller must check each of them.
    pub fn find(&mut self, tree: &Tree, root: &str, name: &str) -> Vec<ZnodePath> {
        self.advance(tree);
        let Ok(root) = ZnodePath::parse(root) else { return Vec::new() };

        let is_indexed = if self.is_truncated {
            self.roots.contains_key(root.as_str())
        } else {
            self.covers(&root)
        };
        if !is_indexed {
            let mut znodes = tree.subtree(root.as_str());
            for (path, _) in znodes.by_ref().take(OVERRIDDEN_SEEN_MAX) {
                self.entries.extend(entries_of(tree, path));
            }
            self.is_truncated |= znodes.next().is_some();
        }
        self.roots.insert(root.to_string(), tree.cluster_ms());

        let wanted = hash(&name);
        let later = self.entries.range((wanted, ZnodePath::root())..);
        let paths = later.take_while(|(name, _)| *name == wanted).map(|(_, path)| path);
        paths.filter(|path| root.contains(path.as_str())).cloned().collect()
    }

    /// Makes the index reflect `tree`, which may also be an earlier state. Takes
    /// O(changes · log n).
    pub fn advance(&mut self, tree: &Tree) {
        let before = std::mem::replace(&mut self.tree, tree.clone());
        if self.is_empty() {
            return;
        }

        // Layouts determine how registrations are parsed, so start over if they have changed.
        let changed = tree.changed_since(&before).filter(|_| tree.layouts() == before.layouts());
        let Some(changed) = changed else {
            self.roots.clear();
            self.entries.clear();
            return;
        };

        for path in changed {
            if self.covers(path) {
                for entry in entries_of(&before, path) {
                    self.entries.remove(&entry);
                }
                self.entries.extend(entries_of(tree, path));
            }
        }
    }

    /// Removes the subtrees that have had no lookup for a long time.
    pub fn forget_idle(&mut self) {
        let now_ms = self.tree.cluster_ms();
        let is_used = |used_ms: u64| now_ms.saturating_sub(used_ms) < IDLE_MS_MAX;
        if self.roots.values().all(|used_ms| is_used(*used_ms)) {
            return;
        }

        let used = self.roots.iter().filter(|(_, used_ms)| is_used(**used_ms));
        self.roots = used.map(|(root, used_ms)| (root.clone(), *used_ms)).collect();
        self.entries = self.entries.iter().filter(|(_, path)| self.covers(path)).cloned().collect();
    }

    fn covers(&self, path: &ZnodePath) -> bool {
        path.self_and_ancestors().any(|ancestor| self.roots.contains_key(ancestor))
    }
}

/// Returns the index entries for the znode at `path`. There are none unless it has an address.
fn entries_of(tree: &Tree, path: &ZnodePath) -> Vec<(u64, ZnodePath)> {
    let znode = tree.get(path.as_str());
    let claim = znode.and_then(|znode| tree.layouts().claim(path.as_str(), znode.bytes()));
    let Some(claim) = claim else { return Vec::new() };

    let mut names = vec![path.name().to_owned()];
    for (host, port) in &claim.addresses {
        // An IPv6 address may be registered with or without brackets.
        if let Some(port) = port {
            names.push(format!("{host}:{port}"));
            names.push(format!("{}:{port}", normalize_host(bare_host(host))));
        }
    }

    names.dedup();
    names.iter().map(|name| (hash(&name.as_str()), path.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::looked_up;
    use crate::tree::testing::{apply, path, put, with_session};
    use crate::types::Op;

    const WEB: &str = "/services/web";

    fn at_port(port: u16) -> String {
        format!(r#"{{"host":"10.0.0.7","port":{port}}}"#)
    }

    #[test]
    fn lookups_follow_the_tree_and_read_only_what_has_changed() {
        let (mut tree, session) = with_session();
        for port in 1..=200 {
            put(&mut tree, session, &format!("{WEB}/providers/i{port}"), &at_port(port));
        }
        put(&mut tree, session, "/services/web2/providers/other", &at_port(7));

        let mut index = InstanceIndex::default();
        let seventh = path("/services/web/providers/i7");
        assert_eq!(index.find(&tree, "/services", "10.0.0.7:7").len(), 2);
        assert_eq!(index.find(&tree, WEB, "i7"), std::slice::from_ref(&seventh));

        // Another registration takes over the address.
        let earlier = tree.clone();
        apply(&mut tree, session, Op::Delete { path: seventh.clone(), version: None });
        put(&mut tree, session, "/services/web/providers/new", &at_port(7));

        let (found, lookups) = looked_up::during(|| index.find(&tree, WEB, "10.0.0.7:7"));
        assert_eq!(found, [path("/services/web/providers/new")]);
        assert!(lookups < 20, "{lookups} lookups");
        assert_eq!(index.find(&earlier, WEB, "10.0.0.7:7"), [seventh]);
    }
}
