//! Decides what another site may see, and builds the responses to its export requests.
//!
//! The exporter keeps no state about its importers. A response contains the current state of the
//! znodes that have changed, so a slow importer gets merged changes instead of a queue.

use std::collections::BTreeSet;

use base64::prelude::{BASE64_STANDARD, Engine};

use super::dubbo::{DubboZnode, described_lists, nacos_folders, names_revision, namespace_root};
use super::health::redact_checks;
use super::mirrored::mark_as_remote;
use super::records::link;
use super::selection::export_policies;
use super::serving::LocalList;
use crate::api::{ExportPage, ExportedZnode};
use crate::identity::permits;
use crate::limits::{EXPORT_BYTES_MAX, EXPORT_CHANGES_MAX, EXPORT_PAGE_ZNODES_MAX};
use crate::policy::{self, Kind};
use crate::registry::{
    Category, EntryRole, LayoutKind, StoredEntry, has_sequence_number, health_folder_path,
    health_record_target,
};
use crate::system::{EFFECTS, Effect, split_namespace};
use crate::tree::Tree;
use crate::types::{
    Event, EventKind, Feature, Perms, Readers, ReportedHealth, ZnodePath, imported_from,
};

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
    /// Whether the importer restricts a znode to its readers.
    can_protect: bool,
}

impl<'a> Exporter<'a> {
    /// Creates the view of `tree` for the site `to`.
    pub fn new(tree: &'a Tree, to: &'a str) -> Exporter<'a> {
        Exporter { tree, to, has_health: false, can_protect: false }
    }

    /// Like [`Exporter::new`], with the protected instances if the site has last asked for them.
    pub fn for_link(tree: &'a Tree, to: &'a str) -> Exporter<'a> {
        let can_protect = link(tree, to).is_some_and(|link| !link.importer.is_outdated);
        Exporter::new(tree, to).with_protected(can_protect)
    }

    /// Sets whether the importer has said that it restricts znodes to their readers. Version 0.6.0
    /// would ignore the readers, so it must never learn of a protected znode.
    pub fn with_protected(self, can_protect: bool) -> Exporter<'a> {
        Exporter { can_protect, ..self }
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
        let mut dubbo_lists = BTreeSet::new();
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

            if event.kind != EventKind::Deleted
                && imported_from(&event.acl).is_none()
                && names_revision(event.data.as_deref())
            {
                dubbo_lists.extend(event.path.parent_str());
            }

            changed.extend(self.affected_by(event));
            if changed.len() > EXPORT_CHANGES_MAX {
                return None;
            }
        }

        changed.extend(self.nacos_mappings_of(&dubbo_lists));
        changed.extend(self.unhealthy_peers_of(&changed));
        if changed.len() > EXPORT_CHANGES_MAX {
            return None;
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

    /// Returns the unhealthy instances that are exported only as a last resort, and share a list
    /// with one of the `changed` paths. Any change to that list can add or remove them.
    fn unhealthy_peers_of(self, changed: &BTreeSet<ZnodePath>) -> Vec<ZnodePath> {
        let tree = self.tree;
        let hides_health = |path: &&str| {
            tree.layouts().list_at(path).is_some_and(|list| list.layout != LayoutKind::Roost)
        };
        let lists: BTreeSet<&str> = changed.iter().filter_map(ZnodePath::parent_str).collect();

        let mut unhealthy = Vec::new();
        for list in lists.into_iter().filter(hides_health) {
            let folder = health_folder_path(list).ok().and_then(|it| tree.get(it.as_str()));
            let records = folder.into_iter().flat_map(|folder| folder.children());
            let instances = records.filter_map(|record| health_record_target(record.as_str()));
            unhealthy.extend(instances.filter(|path| {
                tree.reported_health(path) == ReportedHealth::Unhealthy
                    && self.is_local_instance(path)
            }));
        }
        unhealthy
    }

    /// Returns the exported Nacos mappings of the applications with these `lists`. Dubbo writes a
    /// mapping before it registers, and only the instance shows that the entry is a mapping.
    fn nacos_mappings_of(self, lists: &BTreeSet<&str>) -> Vec<ZnodePath> {
        let roots: BTreeSet<&str> = lists.iter().map(|list| namespace_root(list)).collect();
        let mut mappings = Vec::new();

        for root in roots {
            for (path, znode) in self.tree.descendants(&format!("{root}/nacos/mapping")) {
                let names = DubboZnode::NacosMapping.applications(znode.bytes());
                let is_affected =
                    |name| lists.contains(&*format!("{root}/services/{name}/providers"));
                if names.iter().any(is_affected) && self.export(None, path).is_some() {
                    mappings.push(path.clone());
                }
            }
        }

        mappings
    }

    /// Returns the paths whose export `event` may have changed. The importer learns these paths, so
    /// they never include a lock or a service that is not exported.
    fn affected_by(self, event: &Event) -> Vec<ZnodePath> {
        let tree = self.tree;
        let path = &event.path;
        if imported_from(&event.acl).is_some() {
            return Vec::new();
        }

        // A Dubbo provider's path is its whole URL, so even the path of a protected one is secret.
        let is_public =
            [&event.acl, &event.parent_acl].iter().all(|acl| permits(acl, &[], Perms::READ));
        let is_shared =
            |list: &str| self.exports_list(list) && (is_public || self.exports_protected(list));

        if described_lists(tree, path.as_str(), event.data.as_deref())
            .iter()
            .any(|list| is_shared(list))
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

        if (is_instance || may_have_been_instance) && is_shared(folder) {
            return vec![path.clone()];
        }
        Vec::new()
    }

    /// Returns whether `path` is a local instance in an exported list, whatever its health.
    pub fn is_local_instance(self, path: &ZnodePath) -> bool {
        let Some(znode) = self.tree.get(path.as_str()) else { return false };
        znode.site().is_none()
            && self.readers(path, path.parent_str().unwrap_or_default()).is_some()
            && self.exports_list(path.parent_str().unwrap_or_default())
            && self.tree.is_instance(path, znode)
    }

    /// Returns the folders whose children may be exported. Takes O(lists).
    pub(super) fn folders(self) -> BTreeSet<String> {
        let mut folders = BTreeSet::new();
        if self.tree.policies().has_none(Kind::Export) {
            return folders;
        }

        let mut roots = BTreeSet::new();
        for (namespace, _, lists) in self.tree.services().all_after(None) {
            if !is_shareable(namespace) {
                continue;
            }

            for path in lists.iter().map(ZnodePath::as_str) {
                let (_, within) = split_namespace(path);
                let root = namespace_root(path);

                if DubboZnode::at(path) == Some(DubboZnode::Mapping) {
                    folders.insert(format!("{root}/dubbo/mapping"));
                } else if self.exports_list(path) {
                    folders.insert(path.to_owned());
                    roots.insert(root);
                    if let Some(application) = within.strip_prefix("/services/") {
                        folders.insert(format!("{root}/dubbo/metadata/{application}"));
                    }
                }
            }
        }

        folders.extend(roots.into_iter().flat_map(|root| nacos_folders(self.tree, root)));
        folders
    }

    fn exported_list(self, path: &str) -> Option<LocalList<'a>> {
        // Borrow the path from the tree, which outlives the caller's string.
        let (path, _) = self.tree.subtree(path).next().filter(|_| self.exports_list(path))?;
        LocalList::new(self.tree, path.as_str())
    }

    /// Returns whether the instances in the list at `path` are exported.
    pub(super) fn exports_list(self, path: &str) -> bool {
        let Some(list) = self.tree.layouts().list_at(path) else { return false };

        // A custom layout that has the namespace in its own path cannot be read in a copy.
        let (namespace, _) = split_namespace(path);
        list.category.is_instances()
            && list.namespace == namespace
            && is_shareable(namespace)
            && !export_policies(self.tree, path, self.to).is_empty()
    }

    /// Returns whether the protected instances in the list at `path` are exported too.
    pub(super) fn exports_protected(self, path: &str) -> bool {
        self.can_protect
            && export_policies(self.tree, path, self.to).iter().any(|policy| policy.protected)
    }

    /// Returns who may read the znode at `path`, which belongs to `list` or describes it. Returns
    /// `None` if its protection keeps it from being exported.
    fn readers(self, path: &ZnodePath, list: &str) -> Option<Readers> {
        let readers = self.tree.local_readers(path)?;
        (readers.is_public() || self.exports_protected(list)).then_some(readers)
    }

    /// Returns the znode at `path` if it is exported. `list` is its parent, if that is an exported
    /// list.
    fn export(self, list: Option<&LocalList<'_>>, path: &ZnodePath) -> Option<ExportedZnode> {
        let znode = self.tree.get(path.as_str())?;
        let readers = match list {
            Some(_) => self.readers(path, path.parent_str()?)?,
            None if znode.ephemeral_owner().is_some() => return None,
            None => {
                let lists = described_lists(self.tree, path.as_str(), znode.bytes());
                let mut exported = lists.iter().filter(|list| self.exports_list(list));
                exported.find_map(|list| self.readers(path, list))?
            }
        };

        let data = match list {
            Some(list) => {
                let instance = list.exportable(path, znode, self.has_health)?;
                redact_checks(path, instance.data, self.has_health).map(mark_as_remote)
            }
            None => znode.data().cloned(),
        };

        let data = data.map(|data| BASE64_STANDARD.encode(data));
        let health =
            if self.has_health { self.tree.reported_health(path) } else { ReportedHealth::Healthy };
        Some(ExportedZnode { path: path.to_string(), data, health, readers })
    }
}

fn size(znode: &ExportedZnode) -> usize {
    znode.path.len() + znode.readers.bytes() + znode.data.as_ref().map_or(0, String::len)
}
