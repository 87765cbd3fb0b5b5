//! Removal protection, which keeps a service from losing too many providers at once to missed
//! heartbeats.
//!
//! Sessions beyond the limit are held: they become *suspect* and keep their instances. A session
//! that also owns a lock or other [coordination data](Tree::holds_coordination_data) is never held.
//! A suspect session returns to normal when its heartbeats resume. It expires when an operator
//! confirms the expiry, when the limit allows it, or when it has been held for the maximum time.
//!
//! The tree makes this decision when it applies `Expire`. It calls `decide_expiry` with replicated
//! state only: the removal policies, each service's provider count, and its losses within the
//! window. Every leader therefore decides the same way, and nothing is forgotten in a failover.
//! Expiring late breaks no guarantee, because a timeout is only a lower bound on the life of a
//! session.

use std::collections::BTreeMap;

use crate::limits::{EPHEMERALS_SEEN_MAX, SUSPECT_SERVICES_BYTES_MAX};
use crate::policy::verdict::{Evidence, ExpiryDecision, ProtectionState, decide_expiry};
use crate::registry::{Absence, Category, HEALTH, Health, LayoutKind, Retention, StoredEntry};
use crate::system::{LOSSES, Loss, SUSPECTS, Suspect};
use crate::tree::store::path_table::PathTable;
use crate::tree::store::znode::DeletionTime;
use crate::tree::{Lifetime, Tree, Znode, legacy};
use crate::types::{Code, Data, Feature, SessionId, Silence, ZnodePath, Zxid};

/// An instance that outlives its provider.
pub(in crate::tree) struct RetainedInstance<'a> {
    path: &'a ZnodePath,
    czxid: Zxid,
    retention: Retention,
}

impl Tree {
    /// Returns the provider counts and the removal policy for the list at `service`, or `None` if
    /// no policy applies. Takes O(losses within the window).
    pub fn protection_state<'a>(
        &'a self,
        service: &'a str,
        cluster_ms: u64,
    ) -> Option<ProtectionState<'a>> {
        let (policy, removal, mode) = self.policies().removal(service)?;
        let (present, lost) = self.providers(service, cluster_ms);
        let budget = removal.budget(present.saturating_add(lost), self.has(Feature::DeadPrograms));
        Some(ProtectionState { service, policy, removal, mode, present, lost, budget })
    }

    /// Returns how many providers `service` has, and how many have expired within the window. Works
    /// whether or not a policy applies.
    pub fn providers(&self, service: &str, cluster_ms: u64) -> (u64, u64) {
        let present = self.registry.providers.get(service).copied().unwrap_or(0);
        (present, self.recent_losses(service, cluster_ms))
    }

    /// Returns what would happen to `session` if it timed out at `cluster_ms`. Takes O(ephemeral
    /// znodes of the session).
    pub fn fate(&self, session: SessionId, why: Silence, cluster_ms: u64) -> ExpiryDecision {
        if legacy::postpones_expiry(self, session) {
            return ExpiryDecision::Lives;
        }

        self.decide_fate(&self.providers_at_stake(session), session, why, cluster_ms)
    }

    /// Returns the session's only ephemeral znode if it is an instance that outlives its provider.
    pub(in crate::tree) fn retained_instance(
        &self,
        session: SessionId,
    ) -> Option<RetainedInstance<'_>> {
        let session = self.session(session).filter(|session| session.num_ephemerals() == 1)?;
        let path = session.ephemerals().next()?;
        let znode = self.get(path.as_str())?;
        self.layouts().entry_at(path).filter(|(list, _)| list.layout == LayoutKind::Roost)?;

        let gone_since_ms =
            self.finding(path, znode.czxid).and_then(|(finding, _)| finding.gone_since_ms());
        let retention = Retention::from_data(znode.data()?, gone_since_ms)?;
        Some(RetainedInstance { path, czxid: znode.czxid, retention })
    }

    /// Returns the suspect record of `session`, or `None` if the session is not suspect.
    pub fn suspect(&self, session: SessionId) -> Option<Suspect> {
        self.get(SUSPECTS)?;
        Suspect::read(self.get(Suspect::record_path(session).as_str())?.data()?)
    }

    /// Iterates over the suspect records that sort after `path`, in order of session id.
    pub fn suspects_after(&self, path: &str) -> impl Iterator<Item = (&ZnodePath, SessionId)> {
        let records = self.get(SUSPECTS).into_iter().flat_map(|root| root.children_after(path));
        records.filter_map(|record| Some((record, Suspect::session_from_path(record)?)))
    }

    /// Returns the number of suspect sessions.
    pub fn suspect_count(&self) -> usize {
        self.get(SUSPECTS).map_or(0, |root| root.num_children())
    }

    /// Iterates over the services that have recorded losses.
    pub fn services_with_losses(&self) -> impl Iterator<Item = ZnodePath> {
        let folders = self.get(LOSSES).into_iter().flat_map(|root| root.children());
        folders.filter_map(Loss::service_from_path)
    }

    /// Decides what happens to a session that has timed out, and records the decision. Returns for
    /// how many milliseconds the session is held, or `None` if the caller must close it.
    pub(in crate::tree) fn hold_or_count_loss(
        &mut self,
        id: SessionId,
        reason: Silence,
    ) -> Result<Option<u64>, Code> {
        let current = self.suspect(id);
        if reason == Silence::Confirmed && current.is_none() {
            return Err(Code::NoNode);
        }

        let stakes = self.providers_at_stake(id);
        let now_ms = self.cluster_ms();

        // Providers that are known to be dead do not count towards the limit.
        let is_loss = matches!(reason, Silence::Silent | Silence::Answers);

        match self.decide_fate(&stakes, id, reason, now_ms) {
            ExpiryDecision::Held { for_ms, mut services, policy } => {
                let mut total_bytes = 0;
                services.retain(|service| {
                    total_bytes += service.len();
                    total_bytes <= SUSPECT_SERVICES_BYTES_MAX || !self.has(Feature::ShortSuspects)
                });

                let suspect = Suspect {
                    since_cluster_ms: held_since(current.as_ref(), now_ms),
                    hold_until_cluster_ms: now_ms.saturating_add(for_ms),
                    services,
                    policy,
                    answers: reason == Silence::Answers,
                };
                let record = Suspect::record_path(id);
                let data = suspect.to_data();

                // If the record cannot be stored, the session cannot be held, and expires.
                if current == Some(suspect) || self.put_record(&record, &data, Lifetime::Persistent)
                {
                    return Ok(Some(for_ms));
                }
            }
            ExpiryDecision::Fails => {
                if is_loss {
                    self.record_losses(&stakes);
                }
                return Ok(Some(self.fail_retained_instance(id, reason)));
            }
            ExpiryDecision::Stays(for_ms) => return Ok(Some(for_ms)),
            ExpiryDecision::Lives => return Ok(Some(0)),
            ExpiryDecision::Ends(_) => {}
        }

        // A retained instance was already counted as a loss when it failed.
        if is_loss && !(self.has(Feature::DeadPrograms) && self.retained_instance(id).is_some()) {
            self.record_losses(&stakes);
        }

        Ok(None)
    }

    /// Marks the provider of a session's retained instance as gone. Returns the number of
    /// milliseconds until the session must be examined again.
    fn fail_retained_instance(&mut self, id: SessionId, reason: Silence) -> u64 {
        let Some(RetainedInstance { path, czxid, .. }) = self.retained_instance(id) else {
            return 0;
        };
        let path = path.clone();

        let is_refused = reason == Silence::Refused;
        let absence = if is_refused { Absence::Refused } else { Absence::Silent };
        self.record_absence(&path, czxid, absence);
        self.clear_suspect(id);

        match self.decide_fate(&BTreeMap::new(), id, reason, self.cluster_ms()) {
            ExpiryDecision::Stays(for_ms) => for_ms,
            _ => 0,
        }
    }

    /// Returns whether a new ephemeral znode may replace `existing` because its provider has
    /// restarted. Both znodes must register the same instance, and one of the following must be
    /// true of the existing one:
    ///
    /// - Its session is suspect, meaning that it has sent no heartbeat for its whole timeout.
    /// - Its session was restored from a backup and its client has not returned. The client may
    ///   have a new session by now.
    /// - Its provider is dead, or the port has just started to accept connections again. A
    ///   restarted provider listens before it registers.
    ///
    /// Any other znode, such as a lock, stays with its session. In strict mode, each of these cases
    /// needs a policy.
    pub fn is_restarted(
        &self,
        path: &ZnodePath,
        existing: &Znode,
        data: Option<&Data>,
        session: SessionId,
    ) -> bool {
        let owner = existing.ephemeral_owner().filter(|owner| *owner != session);

        // Outside the instance lists a znode may be a lock, which must stay because the session of
        // a dead provider is still alive.
        let is_instance = || {
            let entry = self.layouts().entry_at(path);
            entry.is_some_and(|(list, _)| list.category.is_instances())
        };

        let has_successor = |owner| {
            let state = self.finding(path, existing.czxid).zip(self.session(owner));
            let may_have_successor = state.is_some_and(|((finding, _), session)| {
                // A record from before the probes were turned off no longer counts.
                let is_valid = finding.absence == Some(Absence::Silent)
                    || self.checks_liveness(path.parent_str().unwrap_or_default());
                is_valid && finding.may_have_successor(self.cluster_ms(), session.timeout_ms())
            });
            may_have_successor && is_instance()
        };

        let is_silent = owner.is_some_and(|owner| {
            self.is_silent(owner) && self.yields_to_successor(path) || has_successor(owner)
        });
        if !self.has(Feature::RestartsReplaceSuspects) || !is_silent {
            return false;
        }

        let before = existing.entry(path);
        let after = StoredEntry { data: data.map(|data| &data[..]), ..before };
        match (self.replicated_claim(&before, false), self.replicated_claim(&after, false)) {
            (Some(before), Some(after)) => before.addresses == after.addresses,
            (None, None) => self
                .layouts()
                .list_at(path.parent_str().unwrap_or_default())
                .is_some_and(|list| list.category == Category::Consumer),
            _ => false,
        }
    }

    /// Returns whether the znode at `path` can be replaced while its session is suspect or awaits
    /// its client after a restore.
    pub(in crate::tree) fn yields_to_successor(&self, path: &ZnodePath) -> bool {
        let list = path.parent_str().unwrap_or_default();
        let is_protected = !self.mode().is_strict() || self.policies().removal(list).is_some();
        is_protected && !self.is_unprotected_textbook_entry(path)
    }

    /// Iterates over the providers among the first [`EPHEMERALS_SEEN_MAX`] ephemeral znodes of
    /// `session`. Yields the service and the creation zxid of each.
    pub fn provided_by(&self, session: SessionId) -> impl Iterator<Item = (ZnodePath, Zxid)> {
        self.ephemerals(session).take(EPHEMERALS_SEEN_MAX).filter_map(|path| {
            let znode = self.get(path.as_str()).filter(|znode| self.is_provider(path, znode))?;
            Some((path.parent()?, znode.stat().czxid))
        })
    }

    /// Returns whether `session` has providers and all of their ports refuse connections.
    pub fn is_dead(&self, session: SessionId) -> bool {
        let ephemerals = self.ephemerals(session).take(EPHEMERALS_SEEN_MAX);
        let ephemerals = ephemerals.filter_map(|path| Some((path, self.get(path.as_str())?)));
        let mut providers =
            ephemerals.filter(|(path, znode)| self.is_provider(path, znode)).peekable();

        // Most trees have no health records. Check that first, to avoid parsing the registrations.
        self.has(Feature::DeadPrograms)
            && self.has_health_records()
            && providers.peek().is_some()
            && providers.all(|(path, znode)| {
                let finding = self.finding(path, znode.czxid);
                finding.is_some_and(|(finding, _)| finding.absence == Some(Absence::Refused))
            })
    }

    /// Deletes the suspect record of a session, if there is one.
    pub(in crate::tree) fn clear_suspect(&mut self, id: SessionId) {
        if self.suspect_count() == 0 {
            return;
        }

        let record = Suspect::record_path(id);
        if self.get(record.as_str()).is_some_and(|znode| znode.num_children() == 0) {
            self.unlink(&record);
        }
    }

    /// Updates the provider counts after the znode at `path` changed from `before` to `after`.
    pub(in crate::tree) fn update_provider_count(
        &mut self,
        path: &ZnodePath,
        before: Option<&Znode>,
        after: Option<&Znode>,
    ) {
        if let Some(znode) = before {
            self.count_provider(path, znode, -1);
        }
        if let Some(znode) = after {
            self.count_provider(path, znode, 1);
        }
    }

    /// Adds `delta` to the provider count of the service if `znode` is a provider that is not gone.
    /// `delta` is 1 for a znode that was added and -1 for one that was removed.
    fn count_provider(&mut self, path: &ZnodePath, znode: &Znode, delta: i64) {
        if self.is_provider(path, znode) && self.health(path, znode.czxid).0 != Health::Gone {
            self.adjust_provider_count(path, delta);
        }
    }

    /// Adds `delta` to the provider count of the parent of `path`. A count of zero is not stored.
    pub(super) fn adjust_provider_count(&mut self, path: &ZnodePath, delta: i64) {
        let Some(service) = path.parent() else { return };
        let current = self.registry.providers.get(service.as_str()).copied().unwrap_or(0);

        let count = current.saturating_add_signed(delta);
        if count == 0 {
            self.registry.providers.remove(service.as_str());
        } else {
            self.registry.providers.insert(service, count);
        }
    }

    /// Recounts all providers, after a snapshot was loaded or the definition of a provider changed.
    /// Takes O(ephemeral znodes).
    pub(in crate::tree) fn recount_providers(&mut self) {
        self.registry.providers = PathTable::default();

        let paths: Vec<ZnodePath> = self
            .store
            .sessions()
            .values()
            .flat_map(|session| session.ephemerals())
            .cloned()
            .collect();
        for path in paths {
            if let Some(znode) = self.store.znodes().get(path.as_str()).cloned() {
                self.count_provider(&path, &znode, 1);
            }
        }
    }

    /// Returns how many providers each service with a removal policy would lose if `session`
    /// expired.
    fn providers_at_stake(&self, session: SessionId) -> BTreeMap<ZnodePath, u64> {
        let mut providers = BTreeMap::new();
        for path in self.ephemerals(session) {
            let is_provider =
                self.get(path.as_str()).is_some_and(|znode| self.is_provider(path, znode));
            if let Some(service) = path.parent().filter(|_| is_provider)
                && self.policies().removal(service.as_str()).is_some()
            {
                *providers.entry(service).or_default() += 1;
            }
        }
        providers
    }

    /// Returns whether an unresponsive session must expire on time and may not be held.
    ///
    /// Other clients wait for a lock to be released. The holder only learns that it has lost the
    /// lock when its session expires, so the session's instances must be removed as well.
    pub fn must_end_on_time(&self, id: SessionId) -> bool {
        if !self.has(Feature::LocksAreNotInstances) {
            return legacy::must_end_on_time(self, id);
        }
        self.holds_coordination_data(id)
    }

    /// Gathers the evidence about an unresponsive session and asks `decide_expiry` for a verdict.
    fn decide_fate(
        &self,
        stakes: &BTreeMap<ZnodePath, u64>,
        id: SessionId,
        reason: Silence,
        now_ms: u64,
    ) -> ExpiryDecision {
        if self.is_consul_session_without_ttl(id) {
            return ExpiryDecision::Lives;
        }
        if self.must_end_on_time(id) {
            return ExpiryDecision::Ends(None);
        }

        let has_dead_providers = self.has(Feature::DeadPrograms);

        // `stakes` is the number of providers that each protected service would lose with this
        // session.
        let is_protected = !self.mode().is_strict() || self.are_all_providers_at_stake(id, stakes);

        // Other clients wait for the locks of a Consul session that is tied to the instance.
        let is_protected = is_protected && !self.has_tied_instance(id);
        let services = stakes.iter().filter(|_| is_protected).filter_map(|(service, providers)| {
            Some((self.protection_state(service.as_str(), now_ms)?, *providers))
        });
        let evidence = Evidence {
            silence: reason,
            held_ms: now_ms - held_since(self.suspect(id).as_ref(), now_ms),
            stay: self
                .retained_instance(id)
                .map(|instance| instance.retention)
                .filter(|_| has_dead_providers),
            now_ms,
            services: services.collect(),
        };

        decide_expiry(&evidence, has_dead_providers)
    }

    /// Returns whether every provider of the session belongs to a protected service. In strict
    /// mode, one service's policy must not delay the removal of another service's instances.
    fn are_all_providers_at_stake(&self, id: SessionId, stakes: &BTreeMap<ZnodePath, u64>) -> bool {
        self.ephemerals(id).all(|path| {
            path.parent_str().is_some_and(|service| stakes.contains_key(service))
                || !self.get(path.as_str()).is_some_and(|znode| self.is_provider(path, znode))
        })
    }

    /// Returns how many providers of `service` have expired within the window.
    fn recent_losses(&self, service: &str, now_ms: u64) -> u64 {
        if self.get(LOSSES).is_none_or(|root| root.num_children() == 0) {
            return 0;
        }

        // Loss records are TTL znodes that are due when they leave the window.
        let folder = Loss::parent_path(service).ok().and_then(|folder| self.get(folder.as_str()));
        let records = folder.into_iter().flat_map(|folder| folder.children());
        let losses = records.filter_map(|record| {
            let znode = self.get(record.as_str())?;
            let is_in_window =
                matches!(znode.due(), Some(DeletionTime::At(due_ms)) if due_ms > now_ms);
            Loss::read(znode.data().filter(|_| is_in_window)?)
        });
        losses.fold(0, |sum, loss| sum.saturating_add(loss.lost))
    }

    /// Adds `stakes` to each service's loss record for the current second.
    fn record_losses(&mut self, stakes: &BTreeMap<ZnodePath, u64>) {
        for (service, providers) in stakes {
            let Some((_, removal, _)) = self.policies().removal(service.as_str()) else { continue };
            let renewed_ms = self.cluster_ms();
            let ttl_ms = removal.window_ms;

            // A service whose name is too long for a record is not protected.
            let Ok(record) = Loss::record_path(service.as_str(), renewed_ms) else { continue };
            let before = self.get(record.as_str()).and_then(|znode| Loss::read(znode.data()?));
            let lost = before.map_or(0, |loss| loss.lost).saturating_add(*providers);
            self.put_record(
                &record,
                &Loss { lost }.to_data(),
                Lifetime::Ttl { ttl_ms, renewed_ms },
            );
        }
    }

    /// Retracts a loss that was recorded at `at_ms`, because the provider has returned.
    pub(in crate::tree) fn retract_loss(&mut self, service: &str, at_ms: u64) {
        let Ok(record) = Loss::record_path(service, at_ms) else { return };
        let znode = self.get(record.as_str()).filter(|znode| znode.num_children() == 0);
        let Some(loss) = znode.and_then(|znode| Loss::read(znode.data()?)) else { return };

        if loss.lost <= 1 {
            self.unlink(&record);
        } else {
            let data = Some(Data::new(&Loss { lost: loss.lost - 1 }.to_data()));
            let result = self.replace_data(&record, data, None);
            debug_assert!(result.is_ok(), "the loss record was just read");
        }
    }

    /// Creates or updates a system znode without checking permissions, and creates any missing
    /// parents. Returns false if the path is too long or an ephemeral znode is in the way.
    pub(in crate::tree) fn put_record(
        &mut self,
        path: &ZnodePath,
        data: &[u8],
        lifetime: Lifetime,
    ) -> bool {
        if !self.is_path_length_allowed(path) {
            return false;
        }
        if self.get(path.as_str()).is_some() {
            return self.replace_data(path, Some(Data::new(data)), None).is_ok();
        }

        let nearest_ancestor = path.self_and_ancestors().find_map(|ancestor| self.get(ancestor));
        if nearest_ancestor.is_some_and(|znode| znode.ephemeral_owner().is_some()) {
            return false;
        }
        self.create_record(path, data, lifetime);
        true
    }

    /// Creates a system znode and its missing parents.
    fn create_record(&mut self, path: &ZnodePath, data: &[u8], lifetime: Lifetime) {
        if let Some(folder) = path.parent().filter(|folder| self.get(folder.as_str()).is_none()) {
            // A service's folder is a container, so that it is removed along with its last record.
            let is_service_folder = [Some(LOSSES), Some(HEALTH)].contains(&folder.parent_str());
            let lifetime =
                if is_service_folder { Lifetime::Container } else { Lifetime::Persistent };
            self.create_record(&folder, b"", lifetime);
        }

        // The record inherits its parent's access control list.
        let parent = path.parent_str().and_then(|parent| self.get(parent));
        debug_assert!(parent.is_some(), "the parent of {path} must exist by now");
        let rules = parent.map_or_else(Vec::new, |parent| parent.acl.to_vec());
        self.create_znode(path, Some(Data::new(data)), rules, lifetime);
    }
}

/// Returns the cluster time at which the hold began, or `now_ms` if the session has no suspect
/// record yet.
fn held_since(record: Option<&Suspect>, now_ms: u64) -> u64 {
    record.map_or(now_ms, |suspect| suspect.since_cluster_ms.min(now_ms))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::DATA_BYTES_MAX;
    use crate::policy::{Kind, policy_path};
    use crate::tree::testing::{PASSWORD, apply_op, create, open_test_session, via_snapshot};
    use crate::types::{CreateMode, KeyRequest, KeyTxn, Op, Reply, TxnTime};

    const LIST: &str = "/services/web/providers";

    /// Returns a tree with two providers, along with their paths and sessions.
    fn tree_with_two_providers() -> (Tree, [(ZnodePath, SessionId); 2]) {
        add_two_providers(Tree::new().with_all_features())
    }

    fn add_two_providers(mut tree: Tree) -> (Tree, [(ZnodePath, SessionId); 2]) {
        for folder in ["/services", "/services/web", LIST] {
            let op = create(folder, "", CreateMode::Persistent);
            apply_op(&mut tree, SessionId::NONE, op).unwrap();
        }

        let providers = ["a", "b"].map(|name| {
            let session = open_test_session(&mut tree);
            let path = format!("{LIST}/{name}");
            let data = format!(r#"{{"host":"{name}","port":1}}"#);
            apply_op(&mut tree, session, create(&path, &data, CreateMode::Ephemeral)).unwrap();
            (ZnodePath::parse(&path).unwrap(), session)
        });
        (tree, providers)
    }

    fn set_dead(tree: &mut Tree, path: &ZnodePath, dead: bool) {
        let czxid = tree.get(path.as_str()).unwrap().czxid;
        let instances = vec![(path.clone(), czxid, None)];
        apply_op(tree, SessionId::NONE, Op::SetDead { instances, dead, term: 1 }).unwrap();
        assert_eq!(via_snapshot(tree).recomputed_digest(), tree.digest());
        assert_eq!(&tree.scan_services(), tree.services());
    }

    /// Returns three counts: the instances in the list, the providers that removal protection
    /// counts, and the children that consumers see.
    fn counts(tree: &Tree) -> (usize, u64, usize) {
        let listed = tree.services().list(LIST).unwrap().entries;
        let loaded = via_snapshot(tree);
        assert_eq!(loaded.providers(LIST, 0), tree.providers(LIST, 0));
        let seen = tree.client_view(LIST, &[], false).unwrap().num_children();
        (listed, tree.providers(LIST, 0).0, seen)
    }

    #[test]
    fn a_dead_provider_is_unlisted_until_its_client_returns() {
        let (mut tree, [(a, session), _]) = tree_with_two_providers();
        let sign = tree.services().list(LIST).unwrap().sign;

        set_dead(&mut tree, &a, true);
        assert_eq!(counts(&tree), (1, 1, 1));
        assert!(tree.get(a.as_str()).is_some() && tree.is_dead(session), "its znode stays");

        set_dead(&mut tree, &a, false);
        assert_eq!(counts(&tree), (2, 2, 2));

        set_dead(&mut tree, &a, true);
        let attach =
            Op::AttachSession { session, password: PASSWORD, owner: None, timeout_ms: 1_000 };
        apply_op(&mut tree, SessionId::NONE, attach).unwrap();
        assert!(counts(&tree) == (2, 2, 2) && !tree.is_dead(session));
        assert_ne!(tree.services().list(LIST).unwrap().sign, sign, "subscribers see the change");
    }

    #[test]
    fn the_successor_of_a_dead_provider_replaces_it_immediately() {
        let (mut tree, [(a, _), (_, other)]) = tree_with_two_providers();
        let register = |host: &str| {
            let data = format!(r#"{{"host":"{host}","port":1}}"#);
            create(a.as_str(), &data, CreateMode::Ephemeral)
        };

        assert_eq!(apply_op(&mut tree, other, register("a")), Err(Code::NodeExists.into()));
        set_dead(&mut tree, &a, true);
        assert_eq!(apply_op(&mut tree, other, register("x")), Err(Code::NodeExists.into()));

        // The successor listens on the port before it registers.
        set_dead(&mut tree, &a, false);
        assert!(apply_op(&mut tree, other, register("a")).is_ok());
        assert_eq!(counts(&tree), (2, 2, 2));

        let third = open_test_session(&mut tree);
        assert_eq!(apply_op(&mut tree, third, register("a")), Err(Code::NodeExists.into()));
    }

    #[test]
    fn a_provider_wrongly_marked_dead_is_safe_from_replacement_after_its_timeout() {
        let (mut tree, [(a, _), (_, other)]) = tree_with_two_providers();
        set_dead(&mut tree, &a, true);
        set_dead(&mut tree, &a, false);

        let existing = tree.get(a.as_str()).unwrap().clone();
        let data = existing.data().cloned();
        let may_replace = |tree: &Tree| tree.is_restarted(&a, &existing, data.as_ref(), other);
        tree.store.advance_time(TxnTime { cluster_ms: 999, ..tree.time() });
        assert!(may_replace(&tree));

        // The session has outlived its timeout of 1 s without becoming suspect, so its provider is
        // alive.
        tree.store.advance_time(TxnTime { cluster_ms: 1_000, ..tree.time() });
        assert!(!may_replace(&tree));
    }

    #[test]
    fn expiring_a_dead_provider_changes_no_count_and_is_not_a_loss() {
        let (mut tree, [(a, session), _]) = tree_with_two_providers();
        set_dead(&mut tree, &a, true);

        let why = Silence::Refused;
        let expire = Op::Expire { session, unless_moved_from: None, why, term: None };
        apply_op(&mut tree, SessionId::NONE, expire).unwrap();
        assert_eq!((counts(&tree), tree.providers(LIST, 0).1), ((1, 1, 1), 0));
        assert_eq!(tree.gone().count(), 0);
    }

    #[test]
    fn a_lease_with_a_lock_expires_despite_removal_protection() {
        let (mut tree, _) = tree_with_two_providers();
        let leases = [1, 2].map(SessionId);
        for lease in leases {
            let grant = Op::Grant { lease, timeout_ms: 1_000, password: PASSWORD };
            apply_op(&mut tree, SessionId::NONE, grant).unwrap();
            let path = format!("{LIST}/{lease}");
            let data = r#"{"host":"c","port":1}"#;
            apply_op(&mut tree, lease, create(&path, data, CreateMode::Ephemeral)).unwrap();
        }

        // Only the second lease holds a lock.
        let key = Data::new(b"lock");
        let value = Some(Data::new(b""));
        let lock = KeyRequest::Put { key, value, lease: Some(leases[1]), wants_former: false };
        apply_op(&mut tree, SessionId::NONE, Op::Keys(KeyTxn::from_request(lock))).unwrap();

        let replies = leases.map(|session| {
            let why = Silence::Answers;
            let expire = Op::Expire { session, unless_moved_from: None, why, term: None };
            apply_op(&mut tree, SessionId::NONE, expire).unwrap()
        });
        assert!(
            matches!(replies, [Reply::Held { .. }, Reply::Removed { znodes: 2 }]),
            "{replies:?}"
        );
    }

    #[test]
    fn a_key_with_a_new_lease_is_not_suspect_because_of_its_previous_one() {
        let mut tree = Tree::new().with_all_features();
        let layout = r#"{"set_by":"a","reason":"b","pattern":"/etcd/{service}/={id}","read":"address_data"}"#;
        let suspect =
            r#"{"since_cluster_ms":0,"hold_until_cluster_ms":9,"services":[],"policy":"p"}"#;
        let put = |lease| {
            let key = Data::new(b"web/1");
            let value = Some(Data::new(b"10.0.0.5:80"));
            let put = KeyRequest::Put { key, value, lease: Some(lease), wants_former: false };
            Op::Keys(KeyTxn::from_request(put))
        };
        let write = |tree: &mut Tree, path: &str, data: &str| {
            let path = ZnodePath::parse(path).unwrap();
            let data = Data::new(data.as_bytes());
            for op in tree.put_ops(&path, data) {
                apply_op(tree, SessionId::NONE, op).unwrap();
            }
        };

        write(&mut tree, &policy_path(Kind::Layout, "go-zero"), layout);
        let leases = [1, 2].map(SessionId);
        for lease in leases {
            let grant = Op::Grant { lease, timeout_ms: 2_000, password: PASSWORD };
            apply_op(&mut tree, SessionId::NONE, grant).unwrap();
        }
        let instance = ZnodePath::from_key(b"web/1").unwrap();
        let health =
            |tree: &Tree| tree.health(&instance, tree.get(instance.as_str()).unwrap().czxid).0;

        apply_op(&mut tree, SessionId::NONE, put(leases[0])).unwrap();
        write(&mut tree, Suspect::record_path(leases[0]).as_str(), suspect);
        assert_eq!(health(&tree), Health::Suspect);

        apply_op(&mut tree, SessionId::NONE, put(leases[1])).unwrap();
        assert_eq!(health(&tree), Health::Healthy);
    }

    #[test]
    fn older_levels_ignore_dead_providers_and_source_addresses() {
        let (mut tree, [(a, session), _]) = add_two_providers(Tree { level: 2, ..Tree::new() });
        set_dead(&mut tree, &a, true);
        assert_eq!(counts(&tree), (2, 2, 2));
        assert_eq!(tree.session(session).unwrap().source(), None);
    }

    #[test]
    fn a_suspect_record_with_very_many_services_survives_a_snapshot() {
        for mut tree in [Tree::new(), Tree::new().with_all_features()] {
            let sessions = [open_test_session(&mut tree), open_test_session(&mut tree)];
            let folder = |path: &str| create(path, "", CreateMode::Persistent);
            apply_op(&mut tree, SessionId::NONE, folder("/services")).unwrap();

            for number in 0..300 {
                let service = format!("/services/{number}{}", "x".repeat(3_900));
                let providers = format!("{service}/providers");
                apply_op(&mut tree, SessionId::NONE, folder(&service)).unwrap();
                apply_op(&mut tree, SessionId::NONE, folder(&providers)).unwrap();
                for (id, session) in ["a", "b"].into_iter().zip(sessions) {
                    let data = format!(r#"{{"host":"{id}","port":1}}"#);
                    let provider =
                        create(&format!("{providers}/{id}"), &data, CreateMode::Ephemeral);
                    apply_op(&mut tree, session, provider).unwrap();
                }
            }

            // The first session expires, and the second one is held.
            let why = Silence::Silent;
            let expire = |session| Op::Expire { session, unless_moved_from: None, why, term: None };
            assert!(matches!(
                apply_op(&mut tree, SessionId::NONE, expire(sessions[0])),
                Ok(Reply::Removed { .. })
            ));
            assert!(matches!(
                apply_op(&mut tree, SessionId::NONE, expire(sessions[1])),
                Ok(Reply::Held { .. })
            ));

            let record =
                tree.get(Suspect::record_path(sessions[1]).as_str()).unwrap().data().unwrap();
            assert_eq!(record.len() <= DATA_BYTES_MAX, tree.has(Feature::ShortSuspects));
            assert!(!tree.suspect(sessions[1]).unwrap().services.is_empty());
            assert_eq!(via_snapshot(&tree).recomputed_digest(), tree.digest());
        }
    }
}
