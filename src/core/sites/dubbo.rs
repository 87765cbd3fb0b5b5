//! The mappings and revisions that Dubbo 3 consumers need in order to use failover instances.
//!
//! | registry | instances | mapping | revision |
//! |---|---|---|---|
//! | ZooKeeper | `/services/APP` | `/dubbo/mapping/INTERFACE` | `/dubbo/metadata/APP/REVISION` |
//! | Nacos | `/services/APP/providers` | `/nacos/mapping/INTERFACE` | `/nacos/REVISION/APP` |
//!
//! In Nacos, both are configuration entries. Other configuration must never leave its site, so an
//! entry's path is not enough to recognize one.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::failover::ServiceId;
use super::records::{copy_namespace, original_path};
use crate::registry::{
    DUBBO_APPLICATION, Instance, List, namespaced, parse_mapping, revision_path, revision_provides,
};
use crate::system::split_namespace;
use crate::tree::Tree;
use crate::types::{Feature, ImportChange, ZnodePath};

/// The metadata key under which an instance of a Dubbo application names its revision.
const REVISION_KEY: &str = "dubbo.metadata.revision";

/// A znode that Dubbo consumers need in order to find and call the instances of an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DubboZnode<'a> {
    /// Lists the applications that provide an interface.
    Mapping,
    /// Describes the interfaces of an application.
    Revision { application: &'a str },
    /// A mapping in Nacos.
    NacosMapping,
    /// A revision in Nacos.
    NacosRevision { application: &'a str, revision: &'a str },
}

/// The fields with which a revision identifies itself.
#[derive(Deserialize)]
struct RevisionHeader {
    app: String,
    revision: String,
}

impl<'a> DubboZnode<'a> {
    /// Classifies `path`, in any namespace.
    pub(super) fn at(path: &'a str) -> Option<DubboZnode<'a>> {
        let (_, within) = split_namespace(path);
        let mut segments = within.strip_prefix('/')?.split('/');

        match (segments.next()?, segments.next()?, segments.next()?, segments.count()) {
            ("dubbo", "mapping", _, 0) => Some(DubboZnode::Mapping),
            ("dubbo", "metadata", application, 1) => Some(DubboZnode::Revision { application }),
            ("nacos", "mapping", _, 0) => Some(DubboZnode::NacosMapping),
            ("nacos", revision, application, 0) if is_revision(revision) => {
                Some(DubboZnode::NacosRevision { application, revision })
            }
            _ => None,
        }
    }

    /// Returns the applications that the znode describes. There are none if `data` is something
    /// else.
    pub(super) fn applications(self, data: Option<&[u8]>) -> Vec<String> {
        let data = data.unwrap_or_default();
        match self {
            DubboZnode::Mapping | DubboZnode::NacosMapping => parse_mapping(data),
            _ if revision_provides(data, "").is_none() => Vec::new(),
            DubboZnode::Revision { application } => vec![application.to_owned()],
            DubboZnode::NacosRevision { application, revision } => {
                let header = serde_json::from_slice::<RevisionHeader>(data).ok();
                let header = header.filter(|it| it.app == application && it.revision == revision);
                header.map(|header| header.app).into_iter().collect()
            }
        }
    }

    pub(super) fn is_mapping(self) -> bool {
        matches!(self, DubboZnode::Mapping | DubboZnode::NacosMapping)
    }
}

/// Returns the paths of the instance lists that the znode at `path` describes, if it is a mapping
/// or a revision with `data`.
pub(super) fn described_lists(tree: &Tree, path: &str, data: Option<&[u8]>) -> Vec<String> {
    let Some(dubbo) = DubboZnode::at(path) else { return Vec::new() };
    let root = namespace_root(path);

    let lists = dubbo.applications(data).into_iter().map(|name| match dubbo {
        DubboZnode::Mapping | DubboZnode::Revision { .. } => format!("{root}/services/{name}"),
        _ => format!("{root}/services/{name}/providers"),
    });

    // Any text parses as a mapping, so in Nacos it must name a running Dubbo application.
    lists.filter(|list| dubbo != DubboZnode::NacosMapping || runs_dubbo(tree, list)).collect()
}

/// Returns whether the list at `path` has a local instance of a Dubbo application.
pub(super) fn runs_dubbo(tree: &Tree, path: &str) -> bool {
    let children = tree.get(path).into_iter().flat_map(|list| list.children());
    let mut znodes = children.filter_map(|child| tree.get(child.as_str()));
    znodes.any(|znode| znode.site().is_none() && names_revision(znode.bytes()))
}

/// Returns whether a registration names a Dubbo revision, without parsing it.
pub(super) fn names_revision(data: Option<&[u8]>) -> bool {
    std::str::from_utf8(data.unwrap_or_default()).is_ok_and(|text| text.contains(REVISION_KEY))
}

/// Returns whether consumers need mappings and revisions in order to call `instance`.
pub(super) fn needs_metadata(instance: &Instance) -> bool {
    instance.layout == DUBBO_APPLICATION || instance.metadata.contains_key(REVISION_KEY)
}

/// Returns the path of the revision that describes an instance in `list`, if it names one.
pub(super) fn revision_of(list: &List<'_>, instance: &Instance) -> Option<ZnodePath> {
    if let Some(revision) = &instance.metadata_revision {
        return revision_path(list.namespace, &list.service, revision).ok();
    }

    let revision = instance.metadata.get(REVISION_KEY).filter(|name| is_revision(name))?;
    let group = ZnodePath::parse("/nacos").ok()?.child(revision).ok()?;
    namespaced(list.namespace, &group.child(&list.service).ok()?).ok()
}

/// Returns the Nacos groups in the namespace at `root` that can hold mappings or revisions.
pub(super) fn nacos_folders(tree: &Tree, root: &str) -> Vec<String> {
    let groups = tree.get(&format!("{root}/nacos")).into_iter().flat_map(|nacos| nacos.children());
    let groups = groups.filter(|group| group.name() == "mapping" || is_revision(group.name()));
    groups.map(ZnodePath::to_string).collect()
}

/// Returns the part of `path` that names its namespace, which is empty for the default one.
pub(super) fn namespace_root(path: &str) -> &str {
    let (_, within) = split_namespace(path);
    &path[..path.len() - within.len()]
}

/// Returns whether `name` can be a revision, which is a checksum.
fn is_revision(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The changes that an application needs, by its name.
type ChangesByApplication = BTreeMap<String, Vec<ImportChange>>;

/// What the copies of Dubbo znodes have, but the tree lacks in its own namespaces.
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

    /// Returns the changes that create the revisions that `site` has for a Dubbo application, and
    /// add the application to its mappings. These are ordinary znodes, because local providers
    /// update them too.
    pub(super) fn changes_for(
        &mut self,
        (namespace, application): &ServiceId,
        site: &str,
    ) -> Vec<ImportChange> {
        let root = format!("/ns/{}", copy_namespace(namespace, site));
        let mut changes = Vec::new();

        for folder in [&format!("dubbo/metadata/{application}"), "dubbo/mapping", "nacos"] {
            let missing = self.folders.entry(format!("{root}/{folder}"));
            let missing = missing.or_insert_with_key(|path| read_folder(self.tree, path));
            changes.extend(missing.get(application).into_iter().flatten().cloned());
        }

        changes
    }
}

/// Compares the copies in `folder` with their counterparts in this site.
fn read_folder(tree: &Tree, folder: &str) -> ChangesByApplication {
    let mut missing = ChangesByApplication::new();

    for (copy, znode) in tree.descendants(folder) {
        let Some(dubbo) = DubboZnode::at(copy.as_str()) else { continue };
        let Some(path) = original_path(copy.as_str()) else { continue };

        let readers = tree.imported_readers(copy);
        let can_merge = dubbo.is_mapping() && tree.has(Feature::ProtectedImports);
        let is_complete = !can_merge && tree.get(path.as_str()).is_some();
        if is_complete || tree.would_expose_data(&path, &readers) {
            continue;
        }

        for application in dubbo.applications(znode.bytes()) {
            if can_merge && tree.mapping_with(&path, &application).is_none() {
                continue;
            }

            let path = path.clone();
            let data = znode.data().cloned();
            let readers = readers.clone();
            let change = if can_merge {
                ImportChange::AddToMapping { path, application: application.clone(), readers }
            } else if readers.is_public() {
                ImportChange::Provide { path, data }
            } else {
                ImportChange::ProvideProtected { path, data, readers }
            };
            missing.entry(application).or_default().push(change);
        }
    }

    missing
}
