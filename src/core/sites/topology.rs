//! The state of all sites, which is the same for every service.

use super::records::{evacuation, links, own_name};
use crate::api::LinkState;
use crate::tree::Tree;

/// This site and the sites that it is linked with, at one moment.
pub(super) struct Topology {
    pub(super) own_name: String,
    /// Whether this site is evacuated.
    pub(super) is_evacuated: bool,
    pub(super) remote: Vec<RemoteSite>,
    /// The moment, in ms on the cluster clock.
    pub(super) now_ms: u64,
}

/// A linked site.
#[derive(Debug, Default)]
pub(super) struct RemoteSite {
    pub(super) name: String,
    pub(super) is_evacuated: bool,
    /// For how long the link has been unreachable or connecting, in ms. `None` while it works.
    pub(super) silent_ms: Option<u64>,
    /// Whether the copies may be out of date. Those of a link's first import are not.
    pub(super) has_stale_copies: bool,
}

impl Topology {
    pub(super) fn read(tree: &Tree, now_ms: u64) -> Topology {
        let own_name = own_name(tree).unwrap_or_default().to_owned();
        let remote = links(tree).filter(|link| link.state != LinkState::Unlinking).map(|link| {
            let name = link.address.name;
            let is_silent = link.state != LinkState::Linked;
            let is_new = link.state == LinkState::Connecting && link.last_contact_ms.is_none();

            RemoteSite {
                is_evacuated: link.evacuation.is_some() || evacuation(tree, &name).is_some(),
                silent_ms: is_silent.then(|| now_ms.saturating_sub(link.since_cluster_ms)),
                has_stale_copies: is_silent && !is_new,
                name,
            }
        });

        let is_evacuated = evacuation(tree, &own_name).is_some();
        Topology { own_name, is_evacuated, remote: remote.collect(), now_ms }
    }

    /// Returns whether the linked `site` is evacuated.
    pub(super) fn is_remote_evacuated(&self, site: &str) -> bool {
        self.remote.iter().any(|remote| remote.name == site && remote.is_evacuated)
    }
}

impl RemoteSite {
    /// Returns whether the site is a first choice for failover.
    pub(super) fn is_available(&self) -> bool {
        !self.is_evacuated && self.silent_ms.is_none()
    }
}
