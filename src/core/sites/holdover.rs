//! Keeps the copies from a site's previous cluster while its new one fills up.
//!
//! A cluster that was rebuilt or restored knows nothing about its instances until they register
//! again, so their absence from its export does not mean that they are down.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::health::health_change;
use super::records::copy_path;
use crate::api::ExportPage;
use crate::tree::Tree;
use crate::types::{ImportChange, ReportedHealth, ZnodePath};

/// How long the copies from the previous cluster stay at most, in ms.
const HOLDOVER_MS: u64 = 600_000;

/// The moment at which a link moved to another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteRebuild {
    /// The local zxid. Copies that were created later come from the new cluster.
    pub zxid: u64,
    /// The time, in ms on the cluster clock.
    pub cluster_ms: u64,
}

/// Delays the removal of the previous cluster's copies. Each list keeps them until the new cluster
/// exports an instance in that list.
#[derive(Debug)]
pub struct Holdover {
    site: String,
    rebuild: SiteRebuild,
    /// The copies whose removal is delayed.
    held: BTreeSet<ZnodePath>,
    /// The groups in which the new cluster has exported something.
    renewed: BTreeSet<String>,
}

impl Holdover {
    /// Creates the holdover for `site`. It must see every response, from a complete export on.
    pub fn new(site: &str, rebuild: SiteRebuild) -> Holdover {
        Holdover { site: site.to_owned(), rebuild, held: BTreeSet::new(), renewed: BTreeSet::new() }
    }

    /// Adjusts the `changes` that the importer has derived from `page`.
    pub fn adjust(
        &mut self,
        tree: &Tree,
        page: &ExportPage,
        changes: &mut Vec<ImportChange>,
        cluster_ms: u64,
    ) {
        let has_expired = cluster_ms.saturating_sub(self.rebuild.cluster_ms) >= HOLDOVER_MS;
        if has_expired && self.held.is_empty() {
            return;
        }

        for path in page.upsert.iter().filter_map(|it| copy_path(&self.site, &it.path)) {
            self.renewed.insert(group(tree, &path).to_owned());
            self.held.remove(&path);
        }

        let may_stay = |path: &ZnodePath| {
            let created = tree.get(path.as_str()).map(|znode| znode.stat().czxid.0);
            !has_expired
                && created.is_some_and(|created| created <= self.rebuild.zxid)
                && !self.renewed.contains(group(tree, path))
        };

        if page.full {
            // The last page removes all unconfirmed copies, including those that were held before.
            self.held.clear();
            changes.retain(|change| match change {
                ImportChange::Remove { path } if may_stay(path) => {
                    self.held.insert(path.clone());
                    false
                }
                _ => true,
            });

            // Nobody watches over these instances any more.
            for path in &self.held {
                if is_instance(tree, path) && tree.reported_health(path).is_healthy() {
                    changes.extend(health_change(tree, path, ReportedHealth::Suspect));
                }
            }
        } else if has_expired || !page.upsert.is_empty() {
            let (held, released) = std::mem::take(&mut self.held).into_iter().partition(may_stay);
            self.held = held;
            changes.extend(released.into_iter().map(|path| ImportChange::Remove { path }));
        }
    }
}

/// Returns the path of the copies that are replaced together: an instance's list, or a single
/// znode of metadata.
fn group<'a>(tree: &Tree, path: &'a ZnodePath) -> &'a str {
    path.parent_str().filter(|_| is_instance(tree, path)).unwrap_or(path.as_str())
}

fn is_instance(tree: &Tree, path: &ZnodePath) -> bool {
    tree.layouts().entry_at(path).is_some_and(|(list, _)| list.category.is_instances())
}
