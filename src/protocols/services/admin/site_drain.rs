//! Determines how far a drain has got in the linked sites that import the instance.

use roost_cluster::node::{ActiveDrain, ImportProgress, Node};
use roost_core::api::{LinkState, UnreachableConsumer};
use roost_core::sites::{self, Exporter, SiteLink};
use roost_core::tree::Tree;
use roost_core::types::{Feature, ZnodePath};

const LINK_IS_CUT: &str = "that site is not responding: see `roost sites`";
const NO_REPORTS: &str = "that site has applied the drain, but does not report when its consumers \
    have been notified: upgrade it to version 0.7.0, or give them a few seconds";

/// The progress of a drain in one linked site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SiteProgress {
    /// The site has not confirmed the drain yet.
    Unconfirmed,
    /// The site has not confirmed the drain, and its link is cut, so waiting is pointless.
    Unreachable,
    /// The site has applied the drain, but its version does not count consumers.
    Uncounted,
    /// The site has applied the drain, and this many of its consumers have not been notified yet.
    Counted(u64),
}

impl SiteProgress {
    fn from_report(report: Option<&ImportProgress>, draining: &ActiveDrain) -> SiteProgress {
        let Some(report) = report else { return SiteProgress::Unconfirmed };
        if report.counted.unwrap_or(report.applied) < draining.zxid {
            return SiteProgress::Unconfirmed;
        }
        if report.counted.is_none() {
            return SiteProgress::Uncounted;
        }

        let lagging = draining.path.parent_str().and_then(|list| report.lagging.get(list));
        SiteProgress::Counted(lagging.copied().unwrap_or(0))
    }

    /// Returns the number of consumers to wait for. A site that has yet to confirm the drain counts
    /// as one.
    pub(crate) fn lagging(self) -> u64 {
        match self {
            SiteProgress::Unconfirmed => 1,
            SiteProgress::Unreachable | SiteProgress::Uncounted => 0,
            // The number comes from another cluster, and must not overflow a sum.
            SiteProgress::Counted(lagging) => lagging.min(u32::MAX.into()),
        }
    }
}

/// Returns the progress of a drain in each site that imports the instance. Costs nothing without
/// such a site, and otherwise one call per member.
pub(super) async fn site_progress(
    node: &Node,
    draining: &ActiveDrain,
) -> Vec<(String, SiteProgress)> {
    let importers = importing_sites(&node.local(), &draining.path);
    if importers.is_empty() {
        return Vec::new();
    }

    let reports = node.instances().import_progress().await;
    let mut sites = Vec::new();
    for link in importers {
        let mut progress = SiteProgress::from_report(reports.get(&link.address.name), draining);
        if progress == SiteProgress::Unconfirmed && link.state == LinkState::Unreachable {
            progress = SiteProgress::Unreachable;
        }
        sites.push((link.address.name, progress));
    }
    sites
}

/// Returns the sites whose consumers a drain cannot wait for.
pub(super) async fn unreachable_sites(
    node: &Node,
    draining: &ActiveDrain,
) -> Vec<UnreachableConsumer> {
    let mut unreachable = Vec::new();
    for (site, progress) in site_progress(node, draining).await {
        let message = match progress {
            SiteProgress::Unreachable => LINK_IS_CUT,
            SiteProgress::Uncounted => NO_REPORTS,
            SiteProgress::Unconfirmed | SiteProgress::Counted(_) => continue,
        };
        let consumer = format!("the consumers in site {site}");
        unreachable.push(UnreachableConsumer { consumer, message: message.to_owned() });
    }
    unreachable
}

/// Returns the sites that may have a copy of the instance at `path`.
fn importing_sites(tree: &Tree, path: &ZnodePath) -> Vec<SiteLink> {
    // Older members do not keep the reports that they receive.
    if !tree.has(Feature::Receipts) {
        return Vec::new();
    }

    sites::links(tree)
        .filter(|link| matches!(link.state, LinkState::Linked | LinkState::Unreachable))
        .filter(|link| Exporter::for_link(tree, &link.address.name).is_local_instance(path))
        .collect()
}

#[cfg(test)]
mod tests {
    use roost_core::types::Zxid;

    use super::*;

    #[test]
    fn a_site_is_waited_for_until_its_report_covers_the_drain_and_the_list() {
        let path = ZnodePath::parse("/services/web/providers/a").unwrap();
        let draining = ActiveDrain { path, czxid: Zxid(1), zxid: Zxid(10) };
        assert_eq!(SiteProgress::from_report(None, &draining), SiteProgress::Unconfirmed);

        for (applied, counted, list, expected) in [
            (9, None, "", SiteProgress::Unconfirmed),
            (10, None, "", SiteProgress::Uncounted),
            (10, Some(9), "", SiteProgress::Unconfirmed),
            (10, Some(10), "/services/web/providers", SiteProgress::Counted(2)),
            (10, Some(10), "/services/other/providers", SiteProgress::Counted(0)),
        ] {
            let report = ImportProgress {
                applied: Zxid(applied),
                counted: counted.map(Zxid),
                lagging: [(list.to_owned(), 2)].into(),
            };
            assert_eq!(SiteProgress::from_report(Some(&report), &draining), expected, "{report:?}");
        }
    }
}
