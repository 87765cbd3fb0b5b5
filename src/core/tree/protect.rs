//! Removal protection: a service never loses too many providers at once because they fell silent.
//!
//! The sessions beyond the limit become *suspect* and keep their instances. A session that also holds a lock, or any other
//! [coordination data](Tree::holds_coordination_data), is never kept. A suspect session is a normal one again when
//! it is heard from. It ends when an operator confirms it, when the limit has room for it, or when it has been held for the
//! maximum time.
//!
//! The tree decides this when it applies `Expire`, by [`judge`] and from replicated state only: the removal policies, the number of
//! providers of each service, and its losses within the window. So every leader decides alike, and a new leader forgets nothing. A late end
//! breaks no promise, because a timeout is only the least time that a session lives.

use std::collections::BTreeMap;

use super::path_table::PathTable;
use super::znode::DeletionTime;
use super::{Lifetime, Tree, Znode};
use crate::limits::{EPHEMERALS_SEEN_MAX, SUSPECT_SERVICES_BYTES_MAX};
use crate::policy::verdict::{Evidence, Fate, ProtectionState, judge};
use crate::registry::{Absence, Category, HEALTH, Health, LayoutKind, Stay, StoredEntry};
use crate::traffic::{LOSSES, Loss, SUSPECTS, Suspect};
use crate::types::{Code, Data, Feature, Owner, Reply, SessionId, Silence, ZnodePath, Zxid};

impl Tree {
    /// Returns the providers and the removal policy of the service with this list. Cost: O(losses within the window).
    pub fn standing<'a>(
        &'a self,
        service: &'a str,
        cluster_ms: u64,
    ) -> Option<ProtectionState<'a>> {
        let (policy, removal, mode) = self.policies.removal(service)?;
        let (present, lost) = self.providers(service, cluster_ms);
        let budget = removal.budget(present.saturating_add(lost), self.has(Feature::DeadPrograms));
        Some(ProtectionState { service, policy, removal, mode, present, lost, budget })
    }

    /// Returns the number of providers of a service, and how many expired within the window, with or without a policy.
    pub fn providers(&self, service: &str, cluster_ms: u64) -> (u64, u64) {
        let present = self.providers.get(service).copied().unwrap_or(0);
        (present, self.lost(service, cluster_ms))
    }

    /// Returns what would happen to a silent session at this time of the cluster clock. Cost: O(its ephemeral znodes).
    pub fn fate(&self, session: SessionId, why: Silence, cluster_ms: u64) -> Fate {
        if !self.has(Feature::DeadPrograms) && self.stay(session).is_some() {
            // Until every member knows these rules, nothing happens to such an instance.
            return Fate::Lives;
        }
        self.fate_of(&self.stakes(session), session, why, cluster_ms)
    }

    /// Returns the only instance of a session, if it stays when its program is silent.
    fn stay(&self, session: SessionId) -> Option<(&ZnodePath, Zxid, Stay)> {
        let path =
            self.session(session).filter(|it| it.num_ephemerals() == 1)?.ephemerals().next()?;
        let znode = self.get(path.as_str())?;
        self.layouts().entry_at(path).filter(|(list, _)| list.layout == LayoutKind::Roost)?;
        let gone_since_ms =
            self.finding(path, znode.czxid).and_then(|(finding, _)| finding.gone_since_ms());
        Some((path, znode.czxid, Stay::of(znode.data()?, gone_since_ms)?))
    }

    /// Returns the note about a suspect session.
    pub fn suspect(&self, session: SessionId) -> Option<Suspect> {
        self.get(SUSPECTS)?;
        Suspect::read(self.get(Suspect::note_of(session).as_str())?.data()?)
    }

    /// Yields the notes about suspect sessions after this path, in the order of their ids.
    pub fn suspects_after(&self, path: &str) -> impl Iterator<Item = (&ZnodePath, SessionId)> {
        let all = self.get(SUSPECTS).into_iter().flat_map(|all| all.children_after(path));
        all.filter_map(|note| Some((note, Suspect::session_of(note)?)))
    }

    /// Returns the number of suspect sessions.
    pub fn suspect_count(&self) -> usize {
        self.get(SUSPECTS).map_or(0, |all| all.num_children())
    }

    /// Yields the services with recorded losses.
    pub fn services_with_losses(&self) -> impl Iterator<Item = ZnodePath> {
        let all = self.get(LOSSES).into_iter().flat_map(|all| all.children());
        all.filter_map(Loss::service_of)
    }

    /// See [`Op::Expire`](crate::types::Op::Expire).
    pub(super) fn expire_session(
        &mut self,
        id: SessionId,
        unless_moved_from: Option<Owner>,
        why: Silence,
    ) -> Result<Reply, Code> {
        let session = self.sessions.get(&id).ok_or(Code::SessionExpired)?;
        Code::SessionMoved.unless(session.owner == unless_moved_from)?;
        let known = self.suspect(id);
        Code::NoNode.unless(why != Silence::Confirmed || known.is_some())?;
        let (stakes, now_ms) = (self.stakes(id), self.time.cluster_ms);
        // Providers that are known to be dead do not count towards the limit.
        let is_loss = matches!(why, Silence::Silent | Silence::Answers);
        match self.fate_of(&stakes, id, why, now_ms) {
            Fate::Held { for_ms, mut services, policy } => {
                let mut named_bytes = 0;
                services.retain(|service| {
                    named_bytes += service.len();
                    named_bytes <= SUSPECT_SERVICES_BYTES_MAX || !self.has(Feature::ShortSuspects)
                });
                let suspect = Suspect {
                    since_cluster_ms: held_since(known.as_ref(), now_ms),
                    hold_until_cluster_ms: now_ms.saturating_add(for_ms),
                    services,
                    policy,
                    answers: why == Silence::Answers,
                };
                let (note, data) = (Suspect::note_of(id), suspect.to_data());
                if known == Some(suspect) || self.put_note(&note, &data, Lifetime::Persistent) {
                    return Ok(Reply::Held { for_ms });
                }
            }
            Fate::Fails => {
                if is_loss {
                    self.note_losses(&stakes);
                }
                return Ok(Reply::Held { for_ms: self.fail(id, why) });
            }
            Fate::Stays(for_ms) => return Ok(Reply::Held { for_ms }),
            Fate::Lives => return Ok(Reply::Held { for_ms: 0 }),
            Fate::Ends(_) => {}
        }
        // An instance that stayed has counted when it failed.
        if is_loss && !(self.has(Feature::DeadPrograms) && self.stay(id).is_some()) {
            self.note_losses(&stakes);
        }
        let first = self.events.len();
        let reply = self.close_session(id, None)?;
        let is_silent = !matches!(why, Silence::Refused | Silence::Confirmed);
        self.events[first..].iter_mut().for_each(|event| event.is_silent = is_silent);
        Ok(reply)
    }

    /// Notes that the program of a session's only instance is gone. Returns when the session has to be examined again, ms from now.
    fn fail(&mut self, id: SessionId, why: Silence) -> u64 {
        let Some((path, czxid, _)) = self.stay(id) else { return 0 };
        let path = path.clone();
        let is_refused = why == Silence::Refused;
        let absence = if is_refused { Absence::Refused } else { Absence::Silent };
        self.note_absence(&path, czxid, absence);
        self.forget_suspect(id);
        match self.fate_of(&BTreeMap::new(), id, why, self.time.cluster_ms) {
            Fate::Stays(for_ms) => for_ms,
            _ => 0,
        }
    }

    /// Returns whether a new ephemeral znode replaces the one at its path, because its program was restarted. Both must register the same
    /// instance, and one of these must apply to the present znode:
    ///
    /// - Its session is suspect: it has been silent for its whole timeout.
    /// - Its session comes from a backup, and its client has not returned. It may have another session now.
    /// - Its program is dead, or its port accepts connections again: a restarted program listens there before it registers.
    ///
    /// Everything else, such as a lock, stays with its session.
    pub fn is_restarted(
        &self,
        path: &ZnodePath,
        present: &Znode,
        data: Option<&Data>,
        session: SessionId,
    ) -> bool {
        let owner = present.ephemeral_owner().filter(|owner| *owner != session);
        // Outside the lists of instances, a znode can be a lock, and the session of a dead program still lives.
        let is_instance = || {
            let entry = self.layouts().entry_at(path);
            entry.is_some_and(|(list, _)| list.category.is_instances())
        };
        let has_successor = |owner| {
            let known = self.finding(path, present.czxid).zip(self.session(owner));
            let may_have_successor = known.is_some_and(|((finding, _), session)| {
                finding.may_have_successor(self.time.cluster_ms, session.timeout_ms())
            });
            may_have_successor && is_instance()
        };
        let is_silent = owner.is_some_and(|owner| self.is_silent(owner) || has_successor(owner));
        if !self.has(Feature::RestartsReplaceSuspects) || !is_silent {
            return false;
        }

        let before = present.entry(path);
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

    /// Yields the services of the providers among the first [`EPHEMERALS_SEEN_MAX`] znodes of a session, with the zxids of these.
    pub fn provided_by(&self, session: SessionId) -> impl Iterator<Item = (ZnodePath, Zxid)> {
        self.ephemerals(session).take(EPHEMERALS_SEEN_MAX).filter_map(|path| {
            let znode = self.get(path.as_str()).filter(|znode| self.is_provider(path, znode))?;
            Some((path.parent()?, znode.stat().czxid))
        })
    }

    /// Returns whether a session has providers, and the ports of all their programs refuse connections.
    pub fn is_dead(&self, session: SessionId) -> bool {
        let own = self.ephemerals(session).take(EPHEMERALS_SEEN_MAX);
        let own = own.filter_map(|path| Some((path, self.get(path.as_str())?)));
        let mut providers = own.filter(|(path, znode)| self.is_provider(path, znode)).peekable();
        // Most states have no notes. Then it need not read the registrations.
        self.has(Feature::DeadPrograms)
            && self.has_notes()
            && providers.peek().is_some()
            && providers.all(|(path, znode)| {
                let finding = self.finding(path, znode.czxid);
                finding.is_some_and(|(finding, _)| finding.absence == Some(Absence::Refused))
            })
    }

    /// Removes the note about a session that is no longer suspect.
    pub(super) fn forget_suspect(&mut self, id: SessionId) {
        if self.suspect_count() == 0 {
            return;
        }
        let note = Suspect::note_of(id);
        if self.get(note.as_str()).is_some_and(|znode| znode.num_children() == 0) {
            self.unlink(&note);
        }
    }

    /// Updates the number of providers after a znode in a list was created (`by` is 1) or deleted (-1). Dead ones do not count.
    pub(super) fn count_provider(&mut self, path: &ZnodePath, znode: &Znode, by: i64) {
        if self.is_provider(path, znode) && self.health(path, znode.czxid).0 != Health::Gone {
            self.add_providers(path, by);
        }
    }

    pub(super) fn add_providers(&mut self, path: &ZnodePath, by: i64) {
        let Some(service) = path.parent_str() else { return };
        let present = self.providers.get(service).copied().unwrap_or(0);
        match (present.saturating_add_signed(by), path.parent()) {
            (0, _) | (_, None) => drop(self.providers.remove(service)),
            (now, Some(service)) => drop(self.providers.insert(service, now)),
        }
    }

    /// Counts all providers again, after a tree was loaded or its layouts have changed. Cost: O(ephemeral znodes).
    pub(super) fn find_providers(&mut self) {
        self.providers = PathTable::default();
        let all = self.sessions.values().flat_map(|session| session.ephemerals());
        let all: Vec<ZnodePath> = all.cloned().collect();
        for path in all {
            if let Some(znode) = self.nodes.get(path.as_str()).cloned() {
                self.count_provider(&path, &znode, 1);
            }
        }
    }

    /// Returns the services with a removal policy that lose providers with a session, with the numbers.
    fn stakes(&self, session: SessionId) -> BTreeMap<ZnodePath, u64> {
        let mut providers = BTreeMap::new();
        for path in self.ephemerals(session) {
            let is_one = self.get(path.as_str()).is_some_and(|znode| self.is_provider(path, znode));
            if let Some(service) = path.parent().filter(|_| is_one)
                && self.policies.removal(service.as_str()).is_some()
            {
                *providers.entry(service).or_default() += 1;
            }
        }
        providers
    }

    /// Returns whether nothing may postpone the end of a silent session.
    ///
    /// Other clients wait for a lock to be released. Its holder learns that it has lost the lock
    /// only by the end of its session, so the session's instances have to go as well.
    pub fn must_end_on_time(&self, id: SessionId) -> bool {
        if self.has(Feature::LocksAreNotInstances) {
            return self.holds_coordination_data(id);
        }

        // Older members make this exception only for leases.
        let is_provider = |path: &ZnodePath| {
            self.get(path.as_str()).is_some_and(|znode| self.is_provider(path, znode))
        };
        id.is_lease() && !self.ephemerals(id).all(is_provider)
    }

    fn fate_of(
        &self,
        stakes: &BTreeMap<ZnodePath, u64>,
        id: SessionId,
        why: Silence,
        now_ms: u64,
    ) -> Fate {
        if self.must_end_on_time(id) {
            return Fate::Ends(None);
        }

        let is_latest = self.has(Feature::DeadPrograms);
        let services = stakes.iter().filter_map(|(service, providers)| {
            Some((self.standing(service.as_str(), now_ms)?, *providers))
        });
        let evidence = Evidence {
            silence: why,
            held_ms: now_ms - held_since(self.suspect(id).as_ref(), now_ms),
            stay: self.stay(id).map(|(_, _, stay)| stay).filter(|_| is_latest),
            now_ms,
            services: services.collect(),
        };
        judge(&evidence, is_latest)
    }

    /// Returns how many providers of a service expired within the window.
    fn lost(&self, service: &str, now_ms: u64) -> u64 {
        if self.get(LOSSES).is_none_or(|all| all.num_children() == 0) {
            return 0;
        }
        let notes = Loss::notes_of(service).ok().and_then(|notes| self.get(notes.as_str()));
        let notes = notes.into_iter().flat_map(|notes| notes.children());
        let lost = notes.filter_map(|note| {
            let znode = self.get(note.as_str())?;
            let is_of_window =
                matches!(znode.due(), Some(DeletionTime::At(due_ms)) if due_ms > now_ms);
            Loss::read(znode.data().filter(|_| is_of_window)?)
        });
        lost.fold(0, |sum, loss| sum.saturating_add(loss.lost))
    }

    /// Records the losses of these services, together with their other losses within this second.
    fn note_losses(&mut self, stakes: &BTreeMap<ZnodePath, u64>) {
        for (service, providers) in stakes {
            let Some((_, removal, _)) = self.policies.removal(service.as_str()) else { continue };
            let (renewed_ms, ttl_ms) = (self.time.cluster_ms, removal.window_ms);
            // A service whose name is too long for a note is not protected.
            let Ok(note) = Loss::note_of(service.as_str(), renewed_ms) else { continue };
            let before = self.get(note.as_str()).and_then(|znode| Loss::read(znode.data()?));
            let lost = before.map_or(0, |loss| loss.lost).saturating_add(*providers);
            self.put_note(&note, &Loss { lost }.to_data(), Lifetime::Ttl { ttl_ms, renewed_ms });
        }
    }

    /// Takes back a loss at this time, ms, because the provider is back.
    pub(super) fn forget_loss(&mut self, service: &str, at_ms: u64) {
        let Ok(note) = Loss::note_of(service, at_ms) else { return };
        let known = self.get(note.as_str()).filter(|znode| znode.num_children() == 0);
        let known = known.and_then(|znode| Loss::read(znode.data()?));
        match known.map(|loss| loss.lost) {
            None => {}
            Some(0 | 1) => {
                self.unlink(&note);
            }
            Some(lost) => {
                let data = Some(Data::new(&Loss { lost: lost - 1 }.to_data()));
                // It exists.
                let _ = self.replace_data(&note, data, None);
            }
        }
    }

    /// Writes a note in the tree's own name, and creates missing parents. Returns false if there is an ephemeral znode in its
    /// way.
    pub(super) fn put_note(&mut self, path: &ZnodePath, data: &[u8], lifetime: Lifetime) -> bool {
        if !self.takes(path) {
            return false;
        }
        if self.get(path.as_str()).is_some() {
            return self.replace_data(path, Some(Data::new(data)), None).is_ok();
        }
        let nearest = path.self_and_ancestors().find_map(|above| self.get(above));
        if nearest.is_some_and(|znode| znode.ephemeral_owner().is_some()) {
            return false;
        }
        self.make_note(path, data, lifetime);
        true
    }

    fn make_note(&mut self, path: &ZnodePath, data: &[u8], lifetime: Lifetime) {
        if let Some(folder) = path.parent().filter(|folder| self.get(folder.as_str()).is_none()) {
            // The folder with the notes of a service is removed with the last of them.
            let is_of_service = [Some(LOSSES), Some(HEALTH)].contains(&folder.parent_str());
            let lifetime = if is_of_service { Lifetime::Container } else { Lifetime::Persistent };
            self.make_note(&folder, b"", lifetime);
        }
        // The restriction of a parent also applies here.
        let above = path.parent_str().and_then(|parent| self.get(parent));
        let rules = above.map_or_else(Vec::new, |above| above.acl.to_vec());
        self.make(path, Some(Data::new(data)), rules, lifetime);
    }
}

/// Returns since when the end of a session is put off, ms, if there is a note about that.
fn held_since(known: Option<&Suspect>, now_ms: u64) -> u64 {
    known.map_or(now_ms, |suspect| suspect.since_cluster_ms.min(now_ms))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::DATA_BYTES_MAX;
    use crate::policy::{Kind, path_of};
    use crate::tree::testing::{PASSWORD, create, done, loaded, opened};
    use crate::types::{CreateMode, KeyRequest, KeyTxn, Op};

    const LIST: &str = "/services/web/providers";

    /// Returns a tree with two providers, their paths and their sessions.
    fn with_two() -> (Tree, [(ZnodePath, SessionId); 2]) {
        with_two_in(Tree::new().with_all_features())
    }

    fn with_two_in(mut tree: Tree) -> (Tree, [(ZnodePath, SessionId); 2]) {
        for folder in ["/services", "/services/web", LIST] {
            let op = create(folder, "", CreateMode::Persistent);
            done(&mut tree, SessionId::NONE, op).unwrap();
        }
        let all = ["a", "b"].map(|name| {
            let session = opened(&mut tree);
            let at = format!("{LIST}/{name}");
            let data = format!(r#"{{"host":"{name}","port":1}}"#);
            done(&mut tree, session, create(&at, &data, CreateMode::Ephemeral)).unwrap();
            (ZnodePath::parse(&at).unwrap(), session)
        });
        (tree, all)
    }

    fn set_dead(tree: &mut Tree, path: &ZnodePath, dead: bool) {
        let czxid = tree.get(path.as_str()).unwrap().czxid;
        let instances = vec![(path.clone(), czxid, None)];
        done(tree, SessionId::NONE, Op::SetDead { instances, dead, term: 1 }).unwrap();
        assert_eq!(loaded(tree).recomputed_digest(), tree.digest());
        assert_eq!(&tree.found_services(), tree.services());
    }

    /// Returns the numbers of instances in the list, of providers that protection counts, and of children that consumers see.
    fn counts(tree: &Tree) -> (usize, u64, usize) {
        let listed = tree.services().list(LIST).unwrap().entries;
        let loaded = loaded(tree);
        assert_eq!(loaded.providers(LIST, 0), tree.providers(LIST, 0));
        let seen = tree.client_view(LIST, &[], false).unwrap().num_children();
        (listed, tree.providers(LIST, 0).0, seen)
    }

    #[test]
    fn a_dead_program_leaves_the_lists_until_its_client_is_back() {
        let (mut tree, [(a, session), _]) = with_two();
        let sign = tree.services().list(LIST).unwrap().sign;
        set_dead(&mut tree, &a, true);
        assert_eq!(counts(&tree), (1, 1, 1));
        assert!(tree.get(a.as_str()).is_some() && tree.is_dead(session), "its znode stays");
        set_dead(&mut tree, &a, false);
        assert_eq!(counts(&tree), (2, 2, 2));
        set_dead(&mut tree, &a, true);
        let attach =
            Op::AttachSession { session, password: PASSWORD, owner: None, timeout_ms: 1_000 };
        done(&mut tree, SessionId::NONE, attach).unwrap();
        assert!(counts(&tree) == (2, 2, 2) && !tree.is_dead(session));
        assert_ne!(tree.services().list(LIST).unwrap().sign, sign, "followers learn of it");
    }

    #[test]
    fn the_successor_of_a_dead_program_takes_its_place_at_once() {
        let (mut tree, [(a, _), (_, other)]) = with_two();
        let again = |host: &str| {
            let data = format!(r#"{{"host":"{host}","port":1}}"#);
            create(a.as_str(), &data, CreateMode::Ephemeral)
        };
        assert_eq!(done(&mut tree, other, again("a")), Err(Code::NodeExists.into()));
        set_dead(&mut tree, &a, true);
        assert_eq!(done(&mut tree, other, again("x")), Err(Code::NodeExists.into()));
        // It listens on the port before it registers.
        set_dead(&mut tree, &a, false);
        assert!(done(&mut tree, other, again("a")).is_ok());
        assert_eq!(counts(&tree), (2, 2, 2));
        let third = opened(&mut tree);
        assert_eq!(done(&mut tree, third, again("a")), Err(Code::NodeExists.into()));
    }

    #[test]
    fn a_copy_of_a_program_that_was_wrongly_taken_for_dead_does_not_take_its_place() {
        let (mut tree, [(a, _), (_, other)]) = with_two();
        set_dead(&mut tree, &a, true);
        set_dead(&mut tree, &a, false);
        let present = tree.get(a.as_str()).unwrap().clone();
        let data = present.data().cloned();
        let may_replace = |tree: &Tree| tree.is_restarted(&a, &present, data.as_ref(), other);
        tree.time.cluster_ms = 999;
        assert!(may_replace(&tree));
        // Its session has a timeout of 1 s, and is not silent.
        tree.time.cluster_ms = 1_000;
        assert!(!may_replace(&tree));
    }

    #[test]
    fn the_end_of_a_dead_program_changes_no_count_and_uses_up_nothing() {
        let (mut tree, [(a, session), _]) = with_two();
        set_dead(&mut tree, &a, true);
        let why = Silence::Refused;
        let expire = Op::Expire { session, unless_moved_from: None, why, term: None };
        done(&mut tree, SessionId::NONE, expire).unwrap();
        assert_eq!((counts(&tree), tree.providers(LIST, 0).1), ((1, 1, 1), 0));
        assert_eq!(tree.gone().count(), 0);
    }

    #[test]
    fn a_lock_ends_with_its_lease_also_where_providers_are_protected() {
        let (mut tree, _) = with_two();
        let leases = [1, 2].map(SessionId);
        for lease in leases {
            let grant = Op::Grant { lease, timeout_ms: 1_000, password: PASSWORD };
            done(&mut tree, SessionId::NONE, grant).unwrap();
            let (at, data) = (format!("{LIST}/{lease}"), r#"{"host":"c","port":1}"#);
            done(&mut tree, lease, create(&at, data, CreateMode::Ephemeral)).unwrap();
        }
        let (key, value) = (Data::new(b"lock"), Some(Data::new(b"")));
        let lock = KeyRequest::Put { key, value, lease: Some(leases[1]), wants_former: false };
        done(&mut tree, SessionId::NONE, Op::Keys(KeyTxn::of(lock))).unwrap();
        let ends = leases.map(|session| {
            let why = Silence::Answers;
            let expire = Op::Expire { session, unless_moved_from: None, why, term: None };
            done(&mut tree, SessionId::NONE, expire).unwrap()
        });
        assert!(matches!(ends, [Reply::Held { .. }, Reply::Removed { znodes: 2 }]), "{ends:?}");
    }

    #[test]
    fn a_key_with_a_new_lease_is_not_suspect_because_of_its_former_one() {
        let mut tree = Tree::new().with_all_features();
        let layout = r#"{"set_by":"a","reason":"b","pattern":"/etcd/{service}/={id}","read":"address_data"}"#;
        let suspect =
            r#"{"since_cluster_ms":0,"hold_until_cluster_ms":9,"services":[],"policy":"p"}"#;
        let put = |lease| {
            let (key, value) = (Data::new(b"web/1"), Some(Data::new(b"10.0.0.5:80")));
            let put = KeyRequest::Put { key, value, lease: Some(lease), wants_former: false };
            Op::Keys(KeyTxn::of(put))
        };
        let write = |tree: &mut Tree, path: &str, data: &str| {
            let (path, data) = (ZnodePath::parse(path).unwrap(), Data::new(data.as_bytes()));
            for op in tree.put_ops(&path, data) {
                done(tree, SessionId::NONE, op).unwrap();
            }
        };
        write(&mut tree, &path_of(Kind::Layout, "go-zero"), layout);
        let leases = [1, 2].map(SessionId);
        for lease in leases {
            let grant = Op::Grant { lease, timeout_ms: 2_000, password: PASSWORD };
            done(&mut tree, SessionId::NONE, grant).unwrap();
        }
        let instance = ZnodePath::of_key(b"web/1").unwrap();
        let health =
            |tree: &Tree| tree.health(&instance, tree.get(instance.as_str()).unwrap().czxid).0;
        done(&mut tree, SessionId::NONE, put(leases[0])).unwrap();
        write(&mut tree, Suspect::note_of(leases[0]).as_str(), suspect);
        assert_eq!(health(&tree), Health::Suspect);
        done(&mut tree, SessionId::NONE, put(leases[1])).unwrap();
        assert_eq!(health(&tree), Health::Healthy);
    }

    #[test]
    fn earlier_rules_know_no_dead_programs_and_no_addresses_of_clients() {
        let (mut tree, [(a, session), _]) = with_two_in(Tree { level: 2, ..Tree::new() });
        set_dead(&mut tree, &a, true);
        assert_eq!(counts(&tree), (2, 2, 2));
        assert_eq!(tree.session(session).unwrap().source(), None);
    }

    #[test]
    fn the_note_of_a_session_with_very_many_services_can_be_loaded_from_a_snapshot() {
        for mut tree in [Tree::new(), Tree::new().with_all_features()] {
            let sessions = [opened(&mut tree), opened(&mut tree)];
            let folder = |path: &str| create(path, "", CreateMode::Persistent);
            done(&mut tree, SessionId::NONE, folder("/services")).unwrap();
            for number in 0..300 {
                let service = format!("/services/{number}{}", "x".repeat(3_900));
                let providers = format!("{service}/providers");
                done(&mut tree, SessionId::NONE, folder(&service)).unwrap();
                done(&mut tree, SessionId::NONE, folder(&providers)).unwrap();
                for (id, session) in ["a", "b"].into_iter().zip(sessions) {
                    let data = format!(r#"{{"host":"{id}","port":1}}"#);
                    let provider =
                        create(&format!("{providers}/{id}"), &data, CreateMode::Ephemeral);
                    done(&mut tree, session, provider).unwrap();
                }
            }
            let why = Silence::Silent;
            let expire = |session| Op::Expire { session, unless_moved_from: None, why, term: None };
            assert!(matches!(
                done(&mut tree, SessionId::NONE, expire(sessions[0])),
                Ok(Reply::Removed { .. })
            ));
            assert!(matches!(
                done(&mut tree, SessionId::NONE, expire(sessions[1])),
                Ok(Reply::Held { .. })
            ));
            let note = tree.get(Suspect::note_of(sessions[1]).as_str()).unwrap().data().unwrap();
            assert_eq!(note.len() <= DATA_BYTES_MAX, tree.has(Feature::ShortSuspects));
            assert!(!tree.suspect(sessions[1]).unwrap().services.is_empty());
            assert_eq!(loaded(&tree).recomputed_digest(), tree.digest());
        }
    }
}
