//! Finds the mappings and revisions that Dubbo consumers need in order to use failover instances.

use std::collections::BTreeMap;

use super::export::DubboZnode;
use super::failover::ServiceId;
use super::records::{copy_namespace, original_path};
use crate::tree::Tree;
use crate::types::ImportChange;

/// The changes that create missing znodes, by the name of the application that needs them.
type ChangesByApplication = BTreeMap<String, Vec<ImportChange>>;

/// The Dubbo znodes that a tree has as copies, but lacks in its own namespaces.
///
/// All applications of a namespace share one folder of mappings. Each folder is therefore read only
/// once, however many applications fail over.
pub(super) struct MissingDubboZnodes<'a> {
    tree: &'a Tree,
    /// The folders of copies that have been read so far, by path.
    folders: BTreeMap<String, ChangesByApplication>,
}

impl<'a> MissingDubboZnodes<'a> {
    pub(super) fn new(tree: &'a Tree) -> MissingDubboZnodes<'a> {
        MissingDubboZnodes { tree, folders: BTreeMap::new() }
    }

    /// Returns the changes that create the mappings and revisions that `site` has for a Dubbo
    /// application. They become ordinary znodes, because local providers update them too.
    pub(super) fn changes_for(
        &mut self,
        (namespace, application): &ServiceId,
        site: &str,
    ) -> Vec<ImportChange> {
        let root = format!("/ns/{}/dubbo", copy_namespace(namespace, site));
        let mut changes = Vec::new();

        for folder in [format!("{root}/metadata/{application}"), format!("{root}/mapping")] {
            let missing =
                self.folders.entry(folder).or_insert_with_key(|path| read_folder(self.tree, path));
            changes.extend(missing.get(application).into_iter().flatten().cloned());
        }

        changes
    }
}

/// Finds the copies in `folder` that have no counterpart in this site.
fn read_folder(tree: &Tree, folder: &str) -> ChangesByApplication {
    let mut missing = ChangesByApplication::new();

    for (copy, znode) in tree.descendants(folder) {
        if let Some(dubbo) = DubboZnode::at(copy.as_str())
            && let Some(path) = original_path(copy.as_str())
            && tree.get(path.as_str()).is_none()
        {
            let change = ImportChange::Provide { path, data: znode.data().cloned() };
            for application in dubbo.applications(znode.bytes()) {
                missing.entry(application).or_default().push(change.clone());
            }
        }
    }

    missing
}
