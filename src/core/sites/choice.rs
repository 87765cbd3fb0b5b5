//! Chooses the sites whose instances a service lists in addition to its own.

use std::collections::BTreeSet;

use crate::policy::FailoverPolicy;

/// How long a service keeps the failover instances of a site that has become unreachable, if it
/// still needs them, in ms. As with suspect sessions, the instances are probably still working.
pub(super) const UNREACHABLE_HOLD_MS: u64 = 600_000;

/// The instances that a service has in this site.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LocalSupply {
    /// The instances that receive traffic and are not suspect.
    pub(super) healthy: usize,
    /// Whether any instance receives traffic, even a suspect one.
    pub(super) has_any: bool,
    /// Whether this site is evacuated.
    pub(super) is_evacuated: bool,
}

/// The instances that a service has in another site.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RemoteSupply<'a> {
    pub(super) site: &'a str,
    pub(super) instances: usize,
    pub(super) is_evacuated: bool,
    /// For how long the site has been unreachable, in ms. `None` if it is reachable.
    pub(super) unreachable_ms: Option<u64>,
    /// Whether the service lists instances of this site now.
    pub(super) is_listed: bool,
}

impl RemoteSupply<'_> {
    /// Returns whether the site is a first choice for failover.
    pub(super) fn is_available(&self) -> bool {
        !self.is_evacuated && self.unreachable_ms.is_none()
    }
}

/// The outcome of [`choose`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SiteChoice<'a> {
    /// The sites whose instances the service needs.
    pub(super) sites: BTreeSet<&'a str>,
    /// Whether the local instances can be taken out of service for an evacuation.
    pub(super) withdraws_local: bool,
}

/// Chooses the sites that a service needs, in addition to its local instances.
pub(super) fn choose<'a>(
    policy: &FailoverPolicy,
    local: LocalSupply,
    remote: &[RemoteSupply<'a>],
) -> SiteChoice<'a> {
    // Without an order, all sites form one tier and share the load.
    let usable = remote.iter().copied().filter(|supply| supply.instances > 0);
    let tiers: Vec<Vec<RemoteSupply<'a>>> = match &policy.sites {
        None => vec![usable.collect()],
        Some(order) => {
            let tier = |site: &String| usable.clone().filter(|it| it.site == site).collect();
            order.iter().map(tier).collect()
        }
    };

    let mut choice = SiteChoice::default();
    let mut healthy = if local.is_evacuated { 0 } else { local.healthy };
    for tier in &tiers {
        if healthy >= policy.min {
            break;
        }
        for supply in tier.iter().filter(|supply| supply.is_available()) {
            choice.sites.insert(supply.site);
            healthy += supply.instances;
        }
    }
    choice.withdraws_local = local.is_evacuated && !choice.sites.is_empty();

    if healthy < policy.min {
        let is_held = |supply: &&RemoteSupply<'a>| {
            let is_recent = supply.unreachable_ms.is_some_and(|ms| ms < UNREACHABLE_HOLD_MS);
            supply.is_listed && is_recent && !supply.is_evacuated
        };
        choice.sites.extend(tiers.iter().flatten().filter(is_held).map(|supply| supply.site));
    }

    // Any instance is better than an empty list. An evacuated site that responds is known to work,
    // so it comes before an unreachable one, and a site that is both comes last.
    if choice.sites.is_empty() && !local.has_any {
        let rank =
            |supply: &RemoteSupply<'a>| (supply.unreachable_ms.is_some(), supply.is_evacuated);
        let best = tiers.iter().flatten().map(rank).min();
        let is_best = |supply: &&RemoteSupply<'a>| Some(rank(supply)) == best;

        if let Some(tier) = tiers.iter().find(|tier| tier.iter().any(|supply| is_best(&supply))) {
            choice.sites.extend(tier.iter().filter(is_best).map(|supply| supply.site));
        }
    }

    choice
}
