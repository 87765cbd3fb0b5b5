//! Decides what another site may see, and builds the responses to its export requests.
//!
//! The exporter keeps no state about its importers. A response contains the current state of the
//! znodes that have changed, so a slow importer gets merged changes instead of a queue.

use std::collections::BTreeSet;

use base64::prelude::{BASE64_STANDARD, Engine};

use super::health::redact_checks;
use super::serving::LocalList;
use crate::api::{ExportPage, ExportedZnode};
use crate::identity::permits;
use crate::limits::{EXPORT_BYTES_MAX, EXPORT_CHANGES_MAX, EXPORT_PAGE_ZNODES_MAX};
use crate::policy::{self, Kind, Mode, PolicySpec};
use crate::registry::{
    Category, EntryRole, LayoutKind, StoredEntry, has_sequence_number, health_record_target,
    parse_mapping, revision_provides,
};
use crate::system::{EFFECTS, Effect, split_namespace};
use crate::tree::Tree;
use crate::types::{Event, EventKind, Feature, Perms, ReportedHealth, ZnodePath, imported_from};

/// A znode that Dubbo consumers need in order to find and call the instances of an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DubboZnode<'a> {
    /// `/dubbo/mapping/INTERFACE`, which lists the applications that provide an interface.
    Mapping,
    /// `/dubbo/metadata/APPLICATION/REVISION`, which describes the interfaces of an application.
    Revision { application: &'a str },
}

impl<'a> DubboZnode<'a> {
    /// Classifies `path`, in any namespace.
    pub(super) fn at(path: &'a str) -> Option<DubboZnode<'a>> {
        let (_, within) = split_namespace(path);
        let mut segments = within.strip_prefix("/dubbo/")?.split('/');

        match (segments.next()?, segments.next()?, segments.next(), segments.next()) {
            ("mapping", _, None, _) => Some(DubboZnode::Mapping),
            ("metadata", application, Some(_), None) => Some(DubboZnode::Revision { application }),
            _ => None,
        }
    }

    /// Returns the applications that the znode describes. There are none if `data` is something
    /// else.
    pub(super) fn applications(self, data: Option<&[u8]>) -> Vec<String> {
        let data = data.unwrap_or_default();
        match self {
            DubboZnode::Mapping => parse_mapping(data),
            DubboZnode::Revision { application } if revision_provides(data, "").is_some() => {
                vec![application.to_owned()]
            }
            DubboZnode::Revision { .. } => Vec::new(),
        }
    }
}

/// Returns whether the znodes of `namespace` can travel between sites at all. A namespace with an
/// `@` in its name either holds copies or could be mistaken for one that does.
pub(super) fn is_shareable(namespace: &str) -> bool {
    !namespace.contains('@')
}

/// The part of a tree that is exported to one site.
#[derive(Clone, Copy)]
pub struct Exporter<'a> {
    tree: &'a Tree,
    to: &'a str,
    has_health: bool,
}

impl<'a> Exporter<'a> {
    /// Creates the view of `tree` for the site `to`.
    pub fn new(tree: &'a Tree, to: &'a str) -> Exporter<'a> {
        Exporter { tree, to, has_health: false }
    }

    /// Includes failing instances and the results of checks if the importer `understands` them. An
    /// older importer takes every instance that it receives to be healthy.
    pub fn with_health(self, understands: bool) -> Exporter<'a> {
        // All members must give the same response, whichever of them the importer asks.
        Exporter { has_health: understands && self.tree.has(Feature::SiteHealth), ..self }
    }

    fn empty_page(self) -> ExportPage {
        ExportPage {
            zxid: self.tree.zxid().0,
            has_health: self.has_health,
            ..ExportPage::default()
        }
    }

    /// Returns one page of a complete export, which continues after the znode `after`.
    pub fn page(self, after: Option<&ZnodePath>) -> ExportPage {
        let mut page = ExportPage { full: true, ..self.empty_page() };
        let first_folder = after.and_then(ZnodePath::parent_str).unwrap_or_default();
        let mut examined = 0;
        let mut bytes = 0;

        for folder in self.folders().iter().filter(|folder| folder.as_str() >= first_folder) {
            let Some(znode) = self.tree.get(folder) else { continue };
            let list = self.exported_list(folder);
            let start = after.filter(|_| folder == first_folder).map_or("", ZnodePath::as_str);

            for path in znode.children_after(start) {
                examined += 1;
                let Some(exported) = self.export(list.as_ref(), path) else { continue };
                bytes += size(&exported);
                page.upsert.push(exported);

                // The cursor must be an exported path, because any other could be a lock's.
                if examined >= EXPORT_PAGE_ZNODES_MAX || bytes >= EXPORT_BYTES_MAX {
                    page.next = Some(path.to_string());
                    return page;
                }
            }
        }

        page
    }

    /// Returns the changes that `events` have made to the export. Returns `None` if the importer
    /// needs a complete export instead.
    pub fn changes<'e>(self, events: impl Iterator<Item = &'e Event>) -> Option<ExportPage> {
        let mut changed = BTreeSet::new();
        let mut rule_lists = BTreeSet::new();
        for event in events {
            let policy = policy::parse_path(event.path.as_str());
            if matches!(policy, Some((Kind::Export | Kind::Layout, _))) {
                return None;
            }

            // All Dubbo rules in a list affect the same providers, so examine those only once.
            let list = self.tree.layouts().list_for_event(event);
            let is_rule = list.is_some_and(|list| list.category == Category::Configurator);
            if is_rule && !rule_lists.insert(event.path.parent_str()) {
                continue;
            }

            changed.extend(self.affected_by(event));
            if changed.len() > EXPORT_CHANGES_MAX {
                return None;
            }
        }

        let mut page = self.empty_page();
        let mut bytes = 0;
        let mut folder = "";
        let mut list = None;
        for path in &changed {
            // Siblings are adjacent, so each list's Dubbo rules are usually parsed only once.
            let parent = path.parent_str().unwrap_or_default();
            if parent != folder {
                folder = parent;
                list = self.exported_list(folder);
            }

            match self.export(list.as_ref(), path) {
                Some(exported) => {
                    bytes += size(&exported);
                    page.upsert.push(exported);
                }
                None => {
                    bytes += path.as_str().len();
                    page.remove.push(path.to_string());
                }
            }
            if bytes > EXPORT_BYTES_MAX {
                return None;
            }
        }

        Some(page)
    }

    /// Returns the paths whose export `event` may have changed. The importer learns these paths, so
    /// they never include a lock or a service that is not exported.
    fn affected_by(self, event: &Event) -> Vec<ZnodePath> {
        let tree = self.tree;
        let path = &event.path;
        if imported_from(&event.acl).is_some() {
            return Vec::new();
        }

        if let Some(dubbo) = DubboZnode::at(path.as_str())
            && self.exports_dubbo_znode(dubbo, path, event.data.as_deref())
        {
            return vec![path.clone()];
        }

        // A health or effect record describes an instance.
        let target = match path.parent_str() {
            Some(EFFECTS) => Effect::target_path(path),
            _ => health_record_target(path.as_str()),
        };
        if let Some(target) = target {
            return if self.is_local_instance(&target) { vec![target] } else { Vec::new() };
        }

        let Some(list) = tree.layouts().list_for_event(event) else { return Vec::new() };
        let folder = path.parent_str().unwrap_or_default();

        // A Dubbo rule can disable any of the providers next to it.
        if list.category == Category::Configurator {
            let (service, _) = folder.rsplit_once('/').unwrap_or_default();
            let providers = tree.get(&format!("{service}/providers"));
            let providers = providers.into_iter().flat_map(|list| list.children());
            return providers.filter(|path| self.is_local_instance(path)).cloned().collect();
        }

        // An update can also turn an instance into something unreadable. Only Curator's lists are
        // known to contain other things.
        let may_have_been_instance = event.kind == EventKind::DataChanged
            && list.layout != LayoutKind::Curator
            && !has_sequence_number(path.name());
        let is_instance = tree.role(&StoredEntry::from_event(event)) == EntryRole::Instance;

        // A Dubbo provider's path is its whole URL, so even the path of a restricted one is secret.
        let is_public =
            [&event.acl, &event.parent_acl].iter().all(|acl| permits(acl, &[], Perms::READ));

        if (is_instance || may_have_been_instance) && is_public && self.exports_list(folder) {
            return vec![path.clone()];
        }
        Vec::new()
    }

    /// Returns whether `path` is a local instance in an exported list, whatever its health.
    pub fn is_local_instance(self, path: &ZnodePath) -> bool {
        let Some(znode) = self.tree.get(path.as_str()) else { return false };
        znode.site().is_none()
            && self.is_public(path.as_str())
            && self.exports_list(path.parent_str().unwrap_or_default())
            && self.tree.is_instance(path, znode)
    }

    /// Returns the folders whose children may be exported. Takes O(lists).
    fn folders(self) -> BTreeSet<String> {
        let mut folders = BTreeSet::new();
        if self.tree.policies().has_none(Kind::Export) {
            return folders;
        }

        for (namespace, _, lists) in self.tree.services().all_after(None) {
            if !is_shareable(namespace) {
                continue;
            }

            for path in lists.iter().map(ZnodePath::as_str) {
                let (_, within) = split_namespace(path);
                let root = &path[..path.len() - within.len()];

                if DubboZnode::at(path) == Some(DubboZnode::Mapping) {
                    folders.insert(format!("{root}/dubbo/mapping"));
                } else if self.exports_list(path) {
                    folders.insert(path.to_owned());
                    if let Some(application) = within.strip_prefix("/services/") {
                        folders.insert(format!("{root}/dubbo/metadata/{application}"));
                    }
                }
            }
        }

        folders
    }

    fn exported_list(self, path: &str) -> Option<LocalList<'a>> {
        // Borrow the path from the tree, which outlives the caller's string.
        let (path, _) = self.tree.subtree(path).next().filter(|_| self.exports_list(path))?;
        LocalList::new(self.tree, path.as_str())
    }

    /// Returns whether the instances in the list at `path` are exported.
    fn exports_list(self, path: &str) -> bool {
        let Some(list) = self.tree.layouts().list_at(path) else { return false };

        // A custom layout that has the namespace in its own path cannot be read in a copy.
        let (namespace, _) = split_namespace(path);
        list.category.is_instances() && list.namespace == namespace && self.has_policy_for(path)
    }

    /// Returns whether an `export` policy shares `path` with the importer.
    fn has_policy_for(self, path: &str) -> bool {
        let policies = self.tree.policies();
        let (namespace, _) = split_namespace(path);
        if !is_shareable(namespace) || policies.enforced(Kind::Export, path).is_none() {
            return false;
        }

        policies.matching(Kind::Export, path).any(|(_, policy)| {
            let includes = matches!(&policy.terms, PolicySpec::Export(to) if to.includes(self.to));
            includes && policy.mode == Mode::Enforce
        })
    }

    /// Returns whether a Dubbo znode with `data` describes an exported application.
    fn exports_dubbo_znode(
        self,
        dubbo: DubboZnode<'_>,
        path: &ZnodePath,
        data: Option<&[u8]>,
    ) -> bool {
        let (_, within) = split_namespace(path.as_str());
        let root = path.as_str().strip_suffix(within).unwrap_or_default();
        let applications = dubbo.applications(data);
        applications.iter().any(|name| self.has_policy_for(&format!("{root}/services/{name}")))
    }

    /// Returns whether the access control lists let everyone read the znode at `path` and its
    /// parent. Other sites know nothing about this site's identities, so they could not keep a
    /// restricted znode secret.
    fn is_public(self, path: &str) -> bool {
        let (parent, _) = path.rsplit_once('/').unwrap_or_default();
        let is_readable =
            |path| self.tree.get(path).is_some_and(|znode| permits(znode.acl(), &[], Perms::READ));
        is_readable(path) && is_readable(parent)
    }

    /// Returns the znode at `path` if it is exported. `list` is its parent, if that is an exported
    /// list.
    fn export(self, list: Option<&LocalList<'_>>, path: &ZnodePath) -> Option<ExportedZnode> {
        let znode = self.tree.get(path.as_str()).filter(|_| self.is_public(path.as_str()))?;

        let data = match list {
            Some(list) => {
                let instance = list.exportable(path, znode, self.has_health)?;
                redact_checks(path, instance.data, self.has_health)
            }
            None => {
                let dubbo = DubboZnode::at(path.as_str())?;
                let is_exported = znode.ephemeral_owner().is_none()
                    && self.exports_dubbo_znode(dubbo, path, znode.bytes());
                if !is_exported {
                    return None;
                }
                znode.data().cloned()
            }
        };

        let data = data.map(|data| BASE64_STANDARD.encode(data));
        let health =
            if self.has_health { self.tree.reported_health(path) } else { ReportedHealth::Healthy };
        Some(ExportedZnode { path: path.to_string(), data, health })
    }
}

fn size(znode: &ExportedZnode) -> usize {
    znode.path.len() + znode.data.as_ref().map_or(0, String::len)
}
