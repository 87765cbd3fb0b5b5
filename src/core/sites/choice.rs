//! Chooses the instances that the consumers of one subset of a service get.

use std::collections::BTreeSet;

use super::subsets::Attributes;
use super::topology::RemoteSite;
use crate::policy::FailoverPolicy;
use crate::registry::Health;
use crate::types::ZnodePath;

/// How long a service keeps the failover instances of a site that has become unreachable, if it
/// still needs them, in ms. As with suspect sessions, the instances are probably still working.
pub(super) const UNREACHABLE_HOLD_MS: u64 = 600_000;

/// How long a site must have been unreachable before its traffic returns to an evacuated site, in
/// ms. A shorter silence is usually a pause or an election, during which its instances still work.
pub(super) const EVACUATION_GRACE_MS: u64 = 10_000;

/// A normalized host and a port.
pub(super) type HostPort = (String, u16);

/// An instance that a service could list.
#[derive(Debug)]
pub(super) struct CandidateInstance<'a> {
    /// The path at which local consumers find it.
    pub(super) path: ZnodePath,
    /// The site that it runs in, or `None` for this site.
    pub(super) site: Option<&'a RemoteSite>,
    pub(super) address: HostPort,
    pub(super) attributes: Attributes,
    /// The tags and the cluster, unless the policy makes them part of `attributes`.
    pub(super) ignored: Attributes,
    /// The health that its own site has last reported.
    pub(super) health: Health,
    /// Whether it is a failover instance now, or a local one that no evacuation has withdrawn.
    pub(super) is_listed: bool,
    /// Whether an override or a rule of this site keeps traffic away from a remote instance.
    pub(super) is_stopped: bool,
    /// Whether heartbeats or checks would reveal that a local instance was switched off.
    pub(super) is_monitored: bool,
}

impl CandidateInstance<'_> {
    /// Returns whether the instance is known to work.
    pub(super) fn is_healthy(&self) -> bool {
        self.was_healthy() && self.silent_ms().is_none()
    }

    /// Returns whether the instance fails its probes. Consumers get such an instance only if there
    /// is no other, because the probes may then be at fault.
    pub(super) fn is_failing(&self) -> bool {
        self.health > Health::Suspect
    }

    /// Returns whether the instance worked when its site last responded.
    fn was_healthy(&self) -> bool {
        self.health.is_healthy() && !self.is_stopped
    }

    pub(super) fn silent_ms(&self) -> Option<u64> {
        self.site?.silent_ms
    }

    pub(super) fn is_in_evacuated_remote_site(&self) -> bool {
        self.site.is_some_and(|site| site.is_evacuated)
    }

    /// Returns whether the instance would be a first choice if its site responded.
    pub(super) fn is_cut_off(&self) -> bool {
        self.was_healthy() && self.silent_ms().is_some() && !self.is_in_evacuated_remote_site()
    }
}

/// The choice for one subset. It refers to instances by their position in `candidates`.
pub(super) struct SubsetChoice<'a> {
    candidates: &'a [CandidateInstance<'a>],
    local: Vec<usize>,
    /// The remote instances that the policy permits, in the order in which their sites are added.
    tiers: Vec<Vec<usize>>,
    chosen: BTreeSet<usize>,
}

impl<'a> SubsetChoice<'a> {
    /// Prepares the choice among the `members` of `candidates`.
    pub(super) fn new(
        policy: &FailoverPolicy,
        candidates: &'a [CandidateInstance<'a>],
        members: &[usize],
    ) -> SubsetChoice<'a> {
        let (local, remote): (Vec<usize>, Vec<usize>) =
            members.iter().partition(|index| candidates[**index].site.is_none());

        let in_site = |name: &String| {
            let is_in_site = |it: &usize| candidates[*it].site.is_some_and(|it| it.name == *name);
            remote.iter().copied().filter(is_in_site).collect()
        };
        let tiers = match &policy.sites {
            Some(order) => order.iter().map(in_site).collect(),
            // Without an order, all sites form one tier and share the load.
            None => vec![remote],
        };

        SubsetChoice { candidates, local, tiers, chosen: BTreeSet::new() }
    }

    /// Chooses the instances for consumers without a filter, who need `min` healthy ones.
    /// `is_evacuated` refers to this site.
    pub(super) fn choose(mut self, min: usize, is_evacuated: bool) -> BTreeSet<usize> {
        self.add_working(min, is_evacuated);

        // If no other site can take over, the evacuation leaves the list as it is.
        if self.remote(|it| it.was_healthy() && !it.is_in_evacuated_remote_site()).is_empty() {
            self.chosen.extend(self.local(|it| it.is_listed));
        }
        if self.chosen.iter().all(|index| self.candidates[*index].is_failing()) {
            self.add_last_resort();
        }

        // An overridden instance stays visible to operators for as long as it would be needed.
        if is_evacuated || self.count_healthy(&self.local) < min {
            self.chosen.extend(self.remote(|it| it.is_stopped && it.is_listed && !it.is_failing()));
        }
        self.chosen
    }

    /// Chooses the instances for consumers with a filter. There is no last resort for them, because
    /// consumers without the filter would get the doubtful instances too.
    pub(super) fn choose_filtered(mut self, is_evacuated: bool) -> BTreeSet<usize> {
        self.add_working(1, is_evacuated);
        self.chosen
    }

    /// Adds local instances and then other sites, until `min` instances are healthy.
    fn add_working(&mut self, min: usize, is_evacuated: bool) {
        if !is_evacuated {
            self.chosen.extend(&self.local);
        }

        for tier in &self.tiers {
            if self.count_healthy(&self.chosen) >= min {
                break;
            }
            self.chosen.extend(self.offered_by(tier));
        }

        let healthy = self.count_healthy(&self.chosen);
        if healthy < min {
            self.chosen.extend(self.recently_cut_off(UNREACHABLE_HOLD_MS));
        }
        if healthy == 0 {
            self.add_evacuated();
        }
    }

    /// Returns what the available sites in `tier` contribute. Like removal protection, this keeps
    /// the suspect instances that consumers already have, but only if their site has a healthy one.
    fn offered_by(&self, tier: &[usize]) -> Vec<usize> {
        let healthy =
            tier.iter().map(|index| &self.candidates[*index]).filter(|it| it.is_healthy());
        let sites = healthy.filter_map(|it| it.site).filter(|site| site.is_available());
        let sites: BTreeSet<&String> = sites.map(|site| &site.name).collect();

        self.select(tier, |it| {
            it.site.is_some_and(|site| sites.contains(&site.name))
                && (it.is_healthy() || (it.is_listed && !it.is_failing()))
        })
    }

    /// Falls back to the healthy instances of evacuated sites, starting with this site.
    fn add_evacuated(&mut self) {
        let is_cut = !self.remote(|it| it.is_cut_off()).is_empty();
        let is_brief = !self.recently_cut_off(EVACUATION_GRACE_MS).is_empty();

        // Silence does not prove that the other site's instances are down, while the evacuated ones
        // may well have been switched off.
        let local = self.local(|it| {
            it.is_healthy() && (it.is_listed || !is_cut || (it.is_monitored && !is_brief))
        });

        if local.is_empty() {
            self.add_first_tier(|it| it.is_healthy() && (it.is_listed || !is_brief));
        }
        self.chosen.extend(local);
    }

    /// Adds the instances that are most likely to work, because any is better than an empty list.
    fn add_last_resort(&mut self) {
        let is_wanted =
            |it: &CandidateInstance<'_>| !it.is_stopped && !it.is_in_evacuated_remote_site();
        let has_remote = self.add_first_tier(|it| it.is_cut_off())
            || self.add_first_tier(|it| is_wanted(it) && !it.is_failing());
        if has_remote {
            return;
        }

        // The doubtful instances of an evacuated site have probably been switched off. Listing them
        // as suspect would also hide the local instances that merely fail their probes.
        self.chosen.extend(&self.local);
        if !self.local.is_empty() || self.add_first_tier(is_wanted) {
            return;
        }

        if !self.add_first_tier(|it| !it.is_stopped && !it.is_failing()) {
            self.add_first_tier(|it| !it.is_stopped);
        }
    }

    /// Adds the wanted instances of the first tier that has any. Returns whether one has.
    fn add_first_tier(&mut self, is_wanted: impl Fn(&CandidateInstance<'_>) -> bool) -> bool {
        let mut offers = self.tiers.iter().map(|tier| self.select(tier, &is_wanted));
        let Some(offer) = offers.find(|offer| !offer.is_empty()) else { return false };

        self.chosen.extend(offer);
        true
    }

    /// Returns the instances of the sites that are in use, and have been silent for less than
    /// `limit_ms`. That includes new copies, which arrive just before a site counts as reachable.
    fn recently_cut_off(&self, limit_ms: u64) -> Vec<usize> {
        let cut_off = self.remote(|it| it.is_cut_off() && it.silent_ms() < Some(limit_ms));
        let listed = cut_off.iter().map(|index| &self.candidates[*index]).filter(|it| it.is_listed);
        let sites: BTreeSet<&String> = listed.filter_map(|it| Some(&it.site?.name)).collect();

        self.select(&cut_off, |it| it.site.is_some_and(|site| sites.contains(&site.name)))
    }

    fn count_healthy<'i>(&self, indexes: impl IntoIterator<Item = &'i usize>) -> usize {
        let instances = indexes.into_iter().map(|index| &self.candidates[*index]);
        let addresses = instances.filter(|it| it.is_healthy()).map(|it| &it.address);
        addresses.collect::<BTreeSet<_>>().len()
    }

    fn local(&self, is_wanted: impl Fn(&CandidateInstance<'_>) -> bool) -> Vec<usize> {
        self.select(&self.local, is_wanted)
    }

    fn remote(&self, is_wanted: impl Fn(&CandidateInstance<'_>) -> bool) -> Vec<usize> {
        self.tiers.iter().flat_map(|tier| self.select(tier, &is_wanted)).collect()
    }

    fn select(
        &self,
        indexes: &[usize],
        is_wanted: impl Fn(&CandidateInstance<'_>) -> bool,
    ) -> Vec<usize> {
        indexes.iter().copied().filter(|index| is_wanted(&self.candidates[*index])).collect()
    }
}
