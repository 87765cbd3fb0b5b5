//! Turns the responses of an exporting site into changes to its copies.

use std::collections::BTreeSet;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};

use super::dubbo::DubboZnode;
use super::export::is_shareable;
use super::health::health_change;
use super::records::{copy_path, copy_roots, link, link_path, put_record_ops};
use crate::api::{ExportPage, ExportedZnode};
use crate::limits::UNREADABLE_LISTS_BYTES_MAX;
use crate::registry::{EntryRole, Layouts, StoredEntry};
use crate::system::split_namespace;
use crate::tree::{Tree, Znode};
use crate::types::{Data, Feature, IMPORTED_LEASE, ImportChange, Op, ZnodePath};

/// How long the list of a copy is kept once it is empty, in ms.
pub(super) const COPY_LIST_RETENTION_MS: u64 = 86_400_000;

/// What a site cannot import. It says so in its export requests, and the exporter stores that with
/// the link, to tell its own operators.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImporterReport {
    /// Whether the site has a node before version 0.7.0.
    pub is_outdated: bool,
    /// The exporter's lists whose entries the site does not recognize as instances.
    pub unreadable: BTreeSet<String>,
}

impl ImporterReport {
    /// Returns the ops that store this report from `site`. There are none if it is known.
    pub fn store_ops(self, tree: &Tree, site: &str) -> Vec<Op> {
        let record = link(tree, site).filter(|link| link.importer != self);
        let (Some(mut record), Ok(path)) = (record, link_path(site)) else { return Vec::new() };

        record.importer = self;
        put_record_ops(tree, &path, &record)
    }
}

/// The properties of a site that determine which znodes it can import.
#[derive(Clone, Debug, Default, PartialEq)]
struct ImportAbilities {
    can_protect: bool,
    layouts: Layouts,
}

/// The position of an import from one site.
///
/// Each request must be sent after the changes from the previous response were applied. A copy then
/// never returns to an earlier state.
#[derive(Clone, Debug, Default)]
pub struct Importer {
    site: String,
    /// The exporter's zxid up to which the copies are complete, or 0 before the first import.
    since: u64,
    /// The complete export that is in progress.
    scan: Option<ExportScan>,
    /// Whether the responses so far have included the health of instances.
    has_health: bool,
    /// The abilities of this site when the import began.
    abilities: ImportAbilities,
    /// The exporter's lists with entries that this site has rejected.
    unreadable: BTreeSet<String>,
}

#[derive(Clone, Debug, Default)]
struct ExportScan {
    /// The zxid of the first page. Whatever changed during the scan is fetched again afterwards.
    zxid: u64,
    after: Option<String>,
    /// The copies that the pages so far have confirmed.
    confirmed: BTreeSet<ZnodePath>,
}

impl Importer {
    /// Creates an importer that starts with a complete export of `site`.
    pub fn new(site: &str) -> Importer {
        Importer { site: site.to_owned(), ..Importer::default() }
    }

    /// Returns the parameters `since` and `after` for the next request.
    pub fn position(&self) -> (u64, Option<&str>) {
        match &self.scan {
            Some(scan) => (0, scan.after.as_deref()),
            None => (self.since, None),
        }
    }

    /// Starts over if `tree` can import other znodes than before. Call this before each request.
    pub fn adapt_to(&mut self, tree: &Tree) {
        let abilities = ImportAbilities {
            can_protect: tree.has(Feature::ProtectedImports),
            layouts: tree.layouts().clone(),
        };
        if abilities != self.abilities {
            *self = Importer { abilities, ..Importer::new(&self.site) };
        }
    }

    /// Returns what the next request reports to the exporter.
    pub fn report(&self) -> ImporterReport {
        let can_protect = self.abilities.can_protect;
        ImporterReport { is_outdated: !can_protect, unreadable: self.unreadable.clone() }
    }

    /// Returns whether a complete export has been received, and no other is in progress.
    pub fn is_current(&self) -> bool {
        self.since > 0 && self.scan.is_none()
    }

    /// Returns the changes that bring the copies in `tree` in line with `page`, and advances the
    /// position. If the changes cannot be applied, start again with a new importer.
    pub fn receive(&mut self, tree: &Tree, page: &ExportPage) -> Vec<ImportChange> {
        // An upgrade of either site changes what is exported, without any event.
        if self.has_health != page.has_health && self.position() != (0, None) {
            *self = Importer::new(&self.site);
            return Vec::new();
        }
        self.has_health = page.has_health;

        let site = self.site.as_str();
        let mut changes = Vec::new();
        let mut confirmed = Vec::new();
        let mut removed: Vec<&str> = page.remove.iter().map(String::as_str).collect();

        if page.full && self.scan.is_none() {
            self.unreadable.clear();
        }

        for exported in &page.upsert {
            let copy = copy_path(site, &exported.path).zip(validate(tree, exported));
            let Some((path, data)) = copy else {
                note_unreadable(&mut self.unreadable, &exported.path);
                removed.push(&exported.path);
                continue;
            };

            confirmed.push(path.clone());
            changes.extend(tree.plan_import(site, &path, data.as_ref(), &exported.readers));
            changes.extend(health_change(tree, &path, exported.health));
        }

        // Removals come last, so that a list is never empty just because its instances were
        // replaced.
        let removed = removed.into_iter().filter_map(|path| copy_path(site, path));
        let removed = removed.filter(|path| tree.get(path.as_str()).is_some());
        changes.extend(removed.map(|path| ImportChange::Remove { path }));

        if !page.full {
            self.since = page.zxid;
            return changes;
        }

        let first_page = || ExportScan { zxid: page.zxid, ..ExportScan::default() };
        let mut scan = self.scan.take().unwrap_or_else(first_page);
        scan.confirmed.extend(confirmed);
        scan.after.clone_from(&page.next);

        if scan.after.is_some() {
            self.scan = Some(scan);
        } else {
            let copies = leaves(tree, site).filter(|(_, znode)| !znode.is_imported_folder());
            let obsolete = copies.filter(|(path, _)| !scan.confirmed.contains(*path));
            changes.extend(obsolete.map(|(path, _)| ImportChange::Remove { path: path.clone() }));
            self.since = scan.zxid;
        }

        changes
    }
}

/// Adds the parent of `path` to `lists`, if there is room.
fn note_unreadable(lists: &mut BTreeSet<String>, path: &str) {
    let (list, _) = path.rsplit_once('/').unwrap_or_default();
    if lists.iter().map(String::len).sum::<usize>() + list.len() <= UNREADABLE_LISTS_BYTES_MAX {
        lists.insert(list.to_owned());
    }
}

/// Returns the changes that remove every copy from `site`.
pub fn remove_all_copies(tree: &Tree, site: &str) -> Vec<ImportChange> {
    leaves(tree, site).map(|(path, _)| ImportChange::Remove { path: path.clone() }).collect()
}

/// Returns the lists from `site` that have been empty for so long at `cluster_ms` that their
/// services have probably been decommissioned. Takes O(copies).
pub fn abandoned_copy_lists(tree: &Tree, site: &str, cluster_ms: u64) -> Vec<ZnodePath> {
    let is_old = |since_ms: u64| cluster_ms.saturating_sub(since_ms) >= COPY_LIST_RETENTION_MS;
    let lists = leaves(tree, site).filter(|(_, znode)| znode.emptied_at_ms().is_some_and(is_old));
    lists.map(|(path, _)| path.clone()).collect()
}

/// Iterates over the copies from `site`, and over its empty lists.
fn leaves<'a>(tree: &'a Tree, site: &'a str) -> impl Iterator<Item = (&'a ZnodePath, &'a Znode)> {
    let znodes = copy_roots(tree, site).flat_map(move |root| tree.subtree(root.as_str()));
    znodes.filter(|(_, znode)| znode.num_children() == 0).map(|(path, znode)| (path, &**znode))
}

/// Returns the data of an exported znode if this site also takes it for an instance or for Dubbo's
/// metadata. A layout that only the exporter knows fails this check.
fn validate(tree: &Tree, exported: &ExportedZnode) -> Option<Option<Data>> {
    let path = ZnodePath::parse(&exported.path).ok()?;
    let data = exported.data.as_ref().map(|data| BASE64_STANDARD.decode(data)).transpose().ok()?;
    let data = data.as_deref();

    let (namespace, _) = split_namespace(path.as_str());
    let entry =
        StoredEntry { path: path.as_str(), data, owner: IMPORTED_LEASE, is_conditional: false };
    let is_valid = match DubboZnode::at(path.as_str()) {
        Some(dubbo) if !dubbo.applications(data).is_empty() => true,
        _ => {
            tree.layouts().entry_at(&path).is_some_and(|(list, _)| list.namespace == namespace)
                && tree.layouts().role(&entry) == EntryRole::Instance
        }
    };

    (is_valid && is_shareable(namespace) && tree.can_protect(&exported.readers))
        .then(|| data.map(Data::new))
}
