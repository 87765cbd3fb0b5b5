use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use roost_core::limits::DEPARTED_INSTANCES_MAX;

use super::addresses::AddressIndex;
use super::instance::{Entries, Instance, sign};
use crate::client::Error;

/// Where an instance list came from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    /// There is no list yet.
    #[default]
    Unknown,
    /// The list was loaded from the disk cache, or the registry no longer confirms it.
    Cache,
    /// The list is confirmed by the registry.
    Registry,
}

/// When a list becomes empty, it falls back on the members that disappeared within this window. A
/// network outage expires all sessions within their timeouts, so they vanish at about the same
/// time.
const GUARD_WINDOW_MS: u64 = 60_000;
/// In strict mode, the guard only works for this long after an outage. This is the default TTL,
/// within which the providers register again.
const RECOVERY_MS: u64 = 15_000;

/// The instance list of one service at one registry: a snapshot plus all later changes. Times are
/// in ms from an arbitrary fixed origin.
///
/// The list has a *guard* against becoming empty. If the last member disappears without having
/// announced it, the members that disappeared within the last minute stay listed until a new member
/// arrives or the guard expires.
#[derive(Clone, Debug, Default)]
pub struct ServiceList {
    origin: Origin,
    /// The zxid of the newest state that the list reflects.
    zxid: u64,
    /// The instances, keyed by znode path.
    members: BTreeMap<String, Arc<Instance>>,
    /// The registrations that are not instances, with their contributions to the checksum.
    opaque: BTreeMap<String, u64>,
    /// Those of them that the client may not read.
    hidden: BTreeSet<String>,
    /// The size of `hidden` after the last call to `record_hidden`.
    hidden_count: usize,
    /// The checksum of `members` and `opaque`.
    checksum: u64,
    /// The instances that `shown` returns.
    addresses: AddressIndex,
    /// The members that disappeared without announcing it, with the time of their removal.
    departed: BTreeMap<String, (u64, Arc<Instance>)>,
    /// The times and paths in `departed`, oldest first.
    departure_times: BTreeSet<(u64, String)>,
    /// When the guard was activated. `None` if it is inactive.
    guarded_since_ms: Option<u64>,
    /// The reason why the registry no longer confirms the list.
    refusal: Option<Error>,
    /// Whether the cluster is in strict mode.
    is_strict: bool,
    /// Whether an outage keeps the list from being confirmed.
    is_interrupted: bool,
    /// When the last outage ended.
    resumed_at_ms: Option<u64>,
    /// Set while the only source of the list is a node without a quorum.
    stale_age: Option<StaleAge>,
}

/// How old the list of a node without a quorum is.
#[derive(Clone, Copy, Debug)]
pub(super) struct StaleAge {
    pub(super) received_at_ms: u64,
    /// The age at that time. `None` if the node has not been current since it started.
    pub(super) age_ms: Option<u64>,
}

impl ServiceList {
    /// Returns where the list came from.
    pub fn origin(&self) -> Origin {
        self.origin
    }

    /// Records which of the latest entries the client may not read. Returns whether the number of
    /// such entries has changed since the last call.
    pub(super) fn record_hidden(&mut self, paths: Vec<String>) -> bool {
        self.hidden.extend(paths.into_iter().filter(|path| self.opaque.contains_key(path)));
        std::mem::replace(&mut self.hidden_count, self.hidden.len()) != self.hidden.len()
    }

    pub(super) fn hidden_count(&self) -> usize {
        self.hidden_count
    }

    pub(super) fn addresses(&self) -> &AddressIndex {
        &self.addresses
    }

    /// Returns the addresses that have changed since the last call, or `None` if any may have.
    pub(super) fn take_changed_addrs(&mut self) -> Option<BTreeSet<String>> {
        self.addresses.take_changed()
    }

    /// Returns the zxid of the newest state that the list reflects.
    pub fn zxid(&self) -> u64 {
        self.zxid
    }

    /// Returns the checksum of the list as the registry has it, ignoring instances kept by the
    /// guard.
    pub fn sign(&self) -> u64 {
        self.checksum
    }

    /// Returns whether the guard is active, meaning that the list would otherwise be empty.
    pub fn is_guarded(&self) -> bool {
        self.guarded_since_ms.is_some()
    }

    /// Returns the members and any instances kept by the guard, ordered by path.
    pub fn shown(&self) -> impl Iterator<Item = &Arc<Instance>> {
        let kept = self.departed.values().filter(|_| self.is_guarded()).map(|(_, kept)| kept);
        self.members.values().chain(kept)
    }

    /// Returns only the members that the registry lists, ordered by path.
    pub fn members(&self) -> impl Iterator<Item = &Arc<Instance>> {
        self.members.values()
    }

    /// Initializes the list from the disk cache, unless it is already known. Returns whether
    /// `members` was used.
    pub fn restore(&mut self, zxid: u64, members: Vec<Instance>) -> bool {
        if self.origin != Origin::Unknown {
            return false;
        }
        self.origin = Origin::Cache;
        self.zxid = zxid;
        self.members = by_path(members);
        self.reindex();
        true
    }

    /// Takes the snapshot of a node without a quorum, unless the list is confirmed or newer.
    /// Returns whether it did.
    pub(super) fn take_stale(
        &mut self,
        zxid: u64,
        entries: Entries,
        hidden: Vec<String>,
        age: StaleAge,
    ) -> bool {
        if self.origin == Origin::Registry || self.zxid > zxid {
            return false;
        }

        // The disk cache proves that the list is not older than what the application has seen.
        let stale_age = (self.origin == Origin::Unknown).then_some(age);
        *self = ServiceList::default();
        self.replace(zxid, entries, 0);
        self.record_hidden(hidden);
        self.origin = Origin::Cache;
        self.is_interrupted = true;
        self.stale_age = stale_age;
        true
    }

    /// Returns the age of a list that only a node without a quorum vouches for, in ms. An unknown
    /// age is `u64::MAX`.
    pub(super) fn stale_age_ms(&self, now_ms: u64) -> Option<u64> {
        let StaleAge { received_at_ms, age_ms } = self.stale_age?;
        Some(age_ms.unwrap_or(u64::MAX).saturating_add(now_ms.saturating_sub(received_at_ms)))
    }

    /// Replaces the list with a snapshot taken at `zxid`. Returns whether the list changed or
    /// became confirmed.
    pub fn replace(&mut self, zxid: u64, entries: impl Into<Entries>, now_ms: u64) -> bool {
        let entries = entries.into();
        let was_confirmed = self.origin == Origin::Registry;
        let previous = std::mem::replace(&mut self.members, by_path(entries.instances));
        self.opaque.clear();
        self.hidden.clear();
        self.hidden_count = 0;
        self.opaque.extend(entries.opaque);
        self.origin = Origin::Registry;
        self.refusal = None;
        self.stale_age = None;
        self.zxid = zxid;

        let is_same = previous == self.members;
        for (path, member) in previous {
            if !self.members.contains_key(&path) {
                self.record_departure(path, member, now_ms);
            }
        }

        self.departed.retain(|path, _| !self.members.contains_key(path));
        self.departure_times.retain(|(_, path)| !self.members.contains_key(path));

        self.update_guard(now_ms);
        self.reindex();
        !(was_confirmed && is_same)
    }

    /// Applies the changes up to `zxid`: `upserts` are the added or changed entries, and `removes`
    /// are the paths of removed ones. Changes that the list already reflects are ignored. Returns
    /// whether the list changed.
    pub fn change(
        &mut self,
        zxid: u64,
        upserts: impl Into<Entries>,
        removes: &[String],
        now_ms: u64,
    ) -> bool {
        if zxid <= self.zxid {
            return false;
        }

        self.zxid = zxid;
        let upserts = upserts.into();
        let mut is_changed = false;

        // A member that no longer parses as an instance is treated as removed.
        let opaque_paths = upserts.opaque.iter().map(|(path, _)| path);
        for path in removes.iter().chain(opaque_paths) {
            if let Some(removed) = self.remove_entry(path) {
                self.record_departure(path.clone(), removed, now_ms);
                is_changed = true;
            }
        }

        for (path, checksum) in upserts.opaque {
            let previous = self.opaque.insert(path, checksum).unwrap_or(0);
            self.checksum = self.checksum.wrapping_sub(previous).wrapping_add(checksum);
        }

        for member in upserts.instances {
            self.forget_departure(&member.path);
            is_changed |=
                self.remove_entry(&member.path).is_none_or(|previous| *previous != member);

            let member = Arc::new(member);
            self.checksum = self.checksum.wrapping_add(sign([&*member]));
            self.addresses.insert(member.clone());
            self.members.insert(member.path.clone(), member);
        }

        let was_guarded = self.is_guarded();
        self.update_guard(now_ms);
        if was_guarded != self.is_guarded() {
            self.reindex();
        }
        is_changed
    }

    /// Removes the registration at `path`, and returns it if it was a member.
    fn remove_entry(&mut self, path: &str) -> Option<Arc<Instance>> {
        if let Some(checksum) = self.opaque.remove(path) {
            self.checksum = self.checksum.wrapping_sub(checksum);
            self.hidden.remove(path);
        }

        let member = self.members.remove(path)?;
        self.checksum = self.checksum.wrapping_sub(sign([&*member]));
        self.addresses.remove(&member);
        Some(member)
    }

    /// Recomputes the checksum and the index, after a change that affects the whole list.
    fn reindex(&mut self) {
        let members = sign(self.members.values().map(|member| &**member));
        self.checksum =
            self.opaque.values().fold(members, |sum, checksum| sum.wrapping_add(*checksum));

        let mut addresses = AddressIndex::default();
        for instance in self.shown() {
            addresses.insert(instance.clone());
        }
        self.addresses = addresses;
    }

    /// Records that the instances at the paths in `left` deregistered deliberately, so that the
    /// guard does not keep them.
    pub fn forget(&mut self, left: &[String]) {
        for path in left {
            self.forget_departure(path);
        }
        if self.departed.is_empty() {
            self.guarded_since_ms = None;
        }
    }

    /// Records that the registry no longer confirms the list, because of `reason`. Returns `false`
    /// if this was already known.
    pub fn unconfirm(&mut self, reason: Error) -> bool {
        if self.origin == Origin::Registry {
            self.origin = Origin::Cache;
        }
        self.refusal.replace(reason).is_none()
    }

    /// Returns the reason why the registry does not confirm the list, if any.
    pub fn refusal(&self) -> Option<&Error> {
        self.refusal.as_ref()
    }

    pub(super) fn set_strict(&mut self, is_strict: bool) {
        self.is_strict = is_strict;
    }

    /// Records that no node confirms the list, if there is one.
    pub(super) fn interrupt(&mut self) {
        self.is_interrupted = self.origin != Origin::Unknown;
    }

    /// Records that a node confirms the list.
    pub(super) fn resume(&mut self, now_ms: u64) {
        if std::mem::take(&mut self.is_interrupted) {
            self.resumed_at_ms = Some(now_ms);
        }
    }

    /// Deactivates the guard if it has been active for `hold_ms`, or strict mode does not allow it.
    /// Returns whether it was deactivated.
    pub fn end_guard(&mut self, now_ms: u64, hold_ms: u64) -> bool {
        // In strict mode, a timeout is an upper bound on how long an instance is called. After an
        // outage, however, consumers hear of the expiry before the providers can register again.
        let is_recovering =
            self.resumed_at_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) < RECOVERY_MS);
        let may_keep = !self.is_strict || self.is_interrupted || is_recovering;
        let is_expired =
            self.guarded_since_ms.is_some_and(|since| now_ms.saturating_sub(since) >= hold_ms);
        if may_keep && !is_expired {
            return false;
        }

        self.departed.clear();
        self.departure_times.clear();

        let was_guarded = self.guarded_since_ms.take().is_some();
        if was_guarded {
            self.reindex();
        }
        was_guarded
    }

    /// Remembers a removed member for the guard, unless it had announced that it was leaving.
    fn record_departure(&mut self, path: String, member: Arc<Instance>, now_ms: u64) {
        if !member.has_announced_leave() && self.departed.len() < DEPARTED_INSTANCES_MAX {
            self.departure_times.insert((now_ms, path.clone()));
            self.departed.insert(path, (now_ms, member));
        }
    }

    fn forget_departure(&mut self, path: &str) {
        let Some((path, (left_ms, member))) = self.departed.remove_entry(path) else { return };
        self.departure_times.remove(&(left_ms, path));
        if self.is_guarded() {
            self.addresses.remove(&member);
        }
    }

    /// Activates or deactivates the guard after a change to the members.
    fn update_guard(&mut self, now_ms: u64) {
        let members = &self.members;
        if self.is_guarded() && members.is_empty() {
            return;
        }

        let oldest = now_ms.saturating_sub(GUARD_WINDOW_MS);
        while self.departure_times.first().is_some_and(|(left_ms, _)| *left_ms < oldest)
            && let Some((_, path)) = self.departure_times.pop_first()
        {
            self.departed.remove(&path);
        }

        let needs_guard = members.is_empty() && !self.departed.is_empty();
        self.guarded_since_ms = needs_guard.then_some(now_ms);
    }
}

fn by_path(members: Vec<Instance>) -> BTreeMap<String, Arc<Instance>> {
    members.into_iter().map(|member| (member.path.clone(), Arc::new(member))).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::{Strategy, prop_oneof, proptest};

    use super::super::instance::tests::instance;
    use super::{Entries, Error, Instance, Origin, ServiceList};

    fn shown(list: &ServiceList) -> Vec<&str> {
        list.shown().map(|member| member.id.as_str()).collect()
    }

    fn ids(ids: &[&str]) -> Vec<String> {
        ids.iter().map(|&id| id.to_owned()).collect()
    }

    #[test]
    fn registry_list_permanently_replaces_the_cached_list() {
        let mut list = ServiceList::default();
        assert_eq!(list.origin(), Origin::Unknown);
        assert!(list.restore(7, vec![instance("a", 7)]));
        assert_eq!((list.origin(), shown(&list)), (Origin::Cache, vec!["a"]));

        // A lower zxid is accepted, because a rebuilt registry starts counting again.
        assert!(list.replace(2, vec![instance("b", 2)], 0));
        assert_eq!((list.origin(), shown(&list)), (Origin::Registry, vec!["b"]));
        assert!(!list.restore(9, vec![instance("c", 9)]));
        assert!(!list.replace(3, vec![instance("b", 2)], 0), "the list is unchanged");

        // A client that has lost its permission keeps the list, but it is no longer confirmed.
        let reason = || Error::Invalid("closed".to_owned());
        assert!(list.unconfirm(reason()) && !list.unconfirm(reason()));
        assert_eq!((list.origin(), shown(&list)), (Origin::Cache, vec!["b"]));
        assert_eq!(list.refusal(), Some(&reason()));
        assert!(list.replace(4, vec![instance("b", 2)], 0), "it is confirmed again");
        assert_eq!(list.refusal(), None);
    }

    #[test]
    fn guard_keeps_providers_that_expired_together_but_not_drained_ones() {
        let mut list = ServiceList::default();
        list.replace(1, vec![instance("a", 1), instance("b", 1), instance("c", 1)], 0);
        let leaving = Instance { status: "draining".to_owned(), ..instance("c", 2) };
        list.change(2, vec![leaving], &[], 0);
        list.change(3, Entries::default(), &ids(&["c"]), 0);
        list.change(4, Entries::default(), &ids(&["a"]), 1_000);
        assert_eq!((shown(&list), list.is_guarded()), (vec!["b"], false));

        list.change(5, Entries::default(), &ids(&["b"]), 2_000);
        assert_eq!((shown(&list), list.is_guarded()), (vec!["a", "b"], true));
        assert_eq!(list.sign(), 0, "the checksum covers what the registry reports");
        assert!(!list.end_guard(601_000, 600_000));

        list.change(6, vec![instance("b", 6)], &[], 5_000);
        assert_eq!((shown(&list), list.is_guarded()), (vec!["b"], false));

        list.change(7, Entries::default(), &ids(&["b"]), 100_000);
        assert_eq!((shown(&list), list.is_guarded()), (vec!["b"], true), "a left long before");
        assert!(list.end_guard(700_000, 600_000));
        assert!(shown(&list).is_empty() && !list.is_guarded());
    }

    #[test]
    fn guard_does_not_keep_deregistered_providers() {
        let mut list = ServiceList::default();
        list.replace(1, vec![instance("a", 1), instance("b", 1)], 0);
        list.change(2, Entries::default(), &ids(&["a", "b"]), 0);
        assert_eq!((shown(&list), list.is_guarded()), (vec!["a", "b"], true));

        list.forget(&ids(&["a"]));
        assert_eq!((shown(&list), list.is_guarded()), (vec!["b"], true));
        list.forget(&ids(&["b"]));
        assert!(shown(&list).is_empty() && !list.is_guarded());
    }

    #[test]
    fn a_service_whose_last_provider_announced_its_leave_is_empty() {
        let mut list = ServiceList::default();
        let leaving = Instance { status: "draining".to_owned(), ..instance("a", 2) };
        list.replace(1, vec![leaving], 0);
        assert!(list.change(2, Entries::default(), &ids(&["a"]), 0));
        assert!(shown(&list).is_empty() && !list.is_guarded());
    }

    #[test]
    fn opaque_registrations_only_affect_the_checksum() {
        let opaque = |path: &str, checksum| Entries {
            opaque: vec![(path.to_owned(), checksum)],
            ..Entries::default()
        };
        let mut list = ServiceList::default();
        let instance_checksum = super::sign([&instance("a", 1)]);
        list.replace(
            1,
            Entries { opaque: vec![("x".to_owned(), 7)], ..vec![instance("a", 1)].into() },
            0,
        );
        assert_eq!((shown(&list), list.sign()), (vec!["a"], instance_checksum.wrapping_add(7)));
        assert!(!list.change(2, opaque("x", 8), &[], 0), "the change is not visible");
        assert_eq!(list.sign(), instance_checksum.wrapping_add(8));

        // A member is removed when it becomes opaque, and an opaque registration is added when it
        // becomes an instance.
        assert!(list.change(3, opaque("a", 9), &[], 0));
        assert_eq!(list.sign(), 17);
        assert!(list.change(4, vec![instance("a", 4), instance("x", 4)], &[], 0));
        assert_eq!(list.sign(), super::sign([&instance("a", 4), &instance("x", 4)]));

        list.change(5, opaque("y", 5), &[], 0);
        assert!(list.change(6, Entries::default(), &ids(&["x", "y"]), 0));
        assert_eq!((shown(&list), list.sign()), (vec!["a"], super::sign([&instance("a", 4)])));
    }

    #[derive(Clone, Debug)]
    enum Step {
        Upsert(u8),
        Remove(u8),
        Snapshot,
        Repeat,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            (0_u8..5).prop_map(Step::Upsert),
            (0_u8..5).prop_map(Step::Remove),
            proptest::strategy::Just(Step::Snapshot),
            proptest::strategy::Just(Step::Repeat),
        ]
    }

    proptest! {
        /// For any sequence of changes, including duplicates, the members match a plain map, and
        /// the list is only empty if there has never been an instance.
        #[test]
        fn the_list_is_what_the_registry_has(steps in proptest::collection::vec(step(), 1..60)) {
            let mut truth: BTreeMap<String, u64> = BTreeMap::new();
            let mut list = ServiceList::default();
            list.replace(0, Entries::default(), 0);
            let mut had_members = false;
            let mut history: Vec<(u64, Vec<Instance>, Vec<String>)> = Vec::new();
            for (zxid, step) in (1_u64..).zip(steps) {
                let now_ms = zxid;
                let all = |truth: &BTreeMap<String, u64>| -> Vec<Instance> {
                    truth.iter().map(|(id, version)| instance(id, *version)).collect()
                };
                match step {
                    Step::Upsert(id) => {
                        truth.insert(id.to_string(), zxid);
                        history.push((zxid, vec![instance(&id.to_string(), zxid)], vec![]));
                    }
                    Step::Remove(id) => {
                        truth.remove(&id.to_string());
                        history.push((zxid, vec![], vec![id.to_string()]));
                    }
                    Step::Snapshot => { list.replace(zxid, all(&truth), now_ms); }
                    Step::Repeat => {
                        for (zxid, upserts, removes) in history.iter().rev().take(5).rev() {
                            list.change(*zxid, upserts.clone(), removes, now_ms);
                        }
                    }
                }
                if let Some((at, upserts, removes)) = history.last().filter(|history| history.0 == zxid) {
                    list.change(*at, upserts.clone(), removes, now_ms);
                }
                had_members |= !truth.is_empty();
                let members: BTreeMap<_, _> =
                    list.members().map(|member| (member.id.clone(), member.modified)).collect();
                assert_eq!(members, truth);
                assert_eq!(list.sign(), super::sign(&all(&truth)));
                assert_eq!(list.shown().next().is_some(), had_members);
                assert_eq!(list.is_guarded(), truth.is_empty() && had_members);
            }
        }
    }
}
