//! Health notes: what the cluster knows about an instance beyond what the instance says itself. Its continuous probes fail, its
//! session is suspect, or a Dubbo rule for it was added or removed.
//!
//! A note is created with the first such fact and deleted in the same transaction as its instance. It stays when all is well
//! again, because its zxid tells clients that follow the list about the change. The newest zxid of an instance, its note and,
//! if that can change, its layout is the instance's *stamp*. Signatures and revisions of lists are computed from stamps, so
//! nothing else has to be stored. Only the tree writes notes, otherwise a stamp could go back.

use super::apply::check_no_finding;
use super::{Lifetime, Tree, Znode};
use crate::limits::EPHEMERALS_SEEN_MAX;
use crate::registry::{
    self, Absence, Category, Finding, HEALTH, Health, health_note, health_notes, noted_at,
};
use crate::traffic::{SUSPECTS, Suspect};
use crate::types::{Code, EventKind, Feature, Owner, Reply, SessionId, ZnodePath, Zxid};

impl Tree {
    /// Returns the health of the instance that was registered at a path with this zxid, and when it changed; 0 without a note.
    pub fn health(&self, path: &ZnodePath, czxid: Zxid) -> (Health, Zxid) {
        let found = self.finding(path, czxid);
        found.map_or_else(Default::default, |(finding, since)| (finding.health(), since))
    }

    /// Yields the instances whose probes fail, by list and name, with the zxids of their registrations. Cost: O(notes).
    pub fn unhealthy(&self) -> impl Iterator<Item = (ZnodePath, Zxid)> {
        self.noted(|finding| finding.unhealthy)
    }

    /// Yields the instances whose programs are gone, like [`Tree::unhealthy`].
    pub fn gone(&self) -> impl Iterator<Item = (ZnodePath, Zxid)> {
        self.noted(|finding| finding.health() == Health::Gone)
    }

    fn noted(&self, is_meant: fn(Finding) -> bool) -> impl Iterator<Item = (ZnodePath, Zxid)> {
        let folders = self.get(HEALTH).into_iter().flat_map(|all| all.children());
        let notes = folders.filter_map(|folder| self.get(folder.as_str()));
        let notes = notes.flat_map(|folder| folder.children());
        notes.filter_map(move |note| {
            let finding = Finding::read(self.get(note.as_str())?.data()?)?;
            let instance = noted_at(note.as_str()).filter(|_| is_meant(finding))?;
            let znode = self.get(instance.as_str())?;
            (znode.czxid.0 == finding.czxid).then_some((instance, znode.czxid))
        })
    }

    /// See [`Op::SetHealth`](crate::types::Op::SetHealth). Error: `BadArguments` if a note is impossible, because of its path.
    pub(super) fn set_health(
        &mut self,
        path: &ZnodePath,
        czxid: Zxid,
        works: bool,
    ) -> Result<Reply, Code> {
        check_no_finding(path)?;
        self.get(path.as_str()).filter(|znode| znode.czxid == czxid).ok_or(Code::NoNode)?;
        let known = self.known(path, czxid);
        if known.unhealthy != works {
            return Ok(Reply::Checked);
        }
        let probed = self.has(Feature::DatedProbes).then_some(self.zxid.0);
        let finding = Finding { unhealthy: !works, probed, ..known };
        let note = self.note_finding(path, finding).ok_or(Code::BadArguments)?;
        let stat = self.get(note.as_str()).ok_or(Code::NoNode)?.stat();
        Ok(Reply::DataSet { stat })
    }

    /// See [`Op::SetDead`](crate::types::Op::SetDead). Skips an instance if a note about it is impossible.
    pub(super) fn set_dead(&mut self, instances: &[(ZnodePath, Zxid, Option<Owner>)], dead: bool) {
        if !self.has(Feature::DeadPrograms) {
            return;
        }
        for (path, czxid, owner) in instances {
            let znode = self.get(path.as_str()).filter(|znode| znode.czxid == *czxid);
            let session = znode.and_then(|znode| self.session(znode.ephemeral_owner()?));
            if session.is_some_and(|session| session.owner == *owner) {
                let absence = if dead { Absence::Refused } else { Absence::Back };
                self.note_absence(path, *czxid, absence);
            }
        }
    }

    /// Notes that the client of a session is back, so the programs of its instances are not gone.
    pub(super) fn revive(&mut self, session: SessionId) {
        if self.has_notes() {
            let own = self.ephemerals(session).take(EPHEMERALS_SEEN_MAX);
            let own: Vec<ZnodePath> = own.cloned().collect();
            own.iter().for_each(|path| self.note_back(path));
        }
    }

    /// Notes that the program of an instance is not gone.
    pub(super) fn note_back(&mut self, path: &ZnodePath) {
        if let Some(czxid) = self.get(path.as_str()).map(|znode| znode.czxid) {
            self.note_absence(path, czxid, Absence::Back);
        }
    }

    /// Notes that the program of an instance is gone, or back.
    pub(super) fn note_absence(&mut self, path: &ZnodePath, czxid: Zxid, absence: Absence) {
        let known = self.known(path, czxid);
        let finding = known.with(absence, self.time.cluster_ms);
        if finding != known {
            if let Finding { absence: Some(Absence::Silent), since_ms: Some(since_ms), .. } = known
                && absence == Absence::Back
                && let Some(service) = path.parent_str()
            {
                self.forget_loss(service, since_ms);
            }

            let is_gone = finding.health() == Health::Gone;
            let was_gone = known.health() == Health::Gone;
            if self.note_finding(path, finding).is_some() && is_gone != was_gone {
                self.record_listing_change(path, was_gone);
            }
        }
    }

    /// Updates the notes after a transaction: of deleted instances, and of those whose session has become suspect or is no longer.
    pub(super) fn settle_health(&mut self) {
        let has_notes = self.has_notes();
        for at in 0..self.events.len() {
            let (kind, path) = (self.events[at].kind, self.events[at].path.clone());
            if path.parent_str() == Some(SUSPECTS) {
                if let Some(session) = Suspect::session_of(&path) {
                    let suspect = self.suspect(session).is_some();
                    let own: Vec<ZnodePath> = self.ephemerals(session).cloned().collect();
                    own.iter().for_each(|path| self.note_suspicion(path, suspect));
                }
            } else if kind != EventKind::DataChanged {
                if kind == EventKind::Deleted && has_notes {
                    self.forget_finding(&path);
                }
                self.follow_rule(&path);
            }
        }
    }

    /// Updates the lists of services after the znode at a path was created, changed or deleted, if it is a note.
    pub(super) fn follow_health(
        &mut self,
        path: &ZnodePath,
        before: Option<&Znode>,
        after: Option<&Znode>,
    ) {
        let Some(instance) = noted_at(path.as_str()) else { return };
        let Some(znode) = self.get(instance.as_str()).cloned() else { return };
        let (created, modified) = znode.stamp();
        // When the note has last changed, and whether it says that the program is gone.
        let notes = [before, after].map(|note| {
            let finding = Finding::read(note?.data()?).filter(|it| it.czxid == created.0)?;
            Some((note?.mzxid, finding.health() == Health::Gone))
        });
        let gone = notes.map(|note| note.is_some_and(|(_, is_gone)| is_gone));
        if gone[0] != gone[1] && self.is_provider(&instance, &znode) {
            self.add_providers(&instance, if gone[1] { -1 } else { 1 });
        }
        let Some((list, _)) = self.layouts().entry_at(&instance) else { return };
        if !znode.is_entry_of(list.layout, instance.name()) {
            return;
        }
        let modified = modified.max(self.layouts().read_since(list.layout));
        let since = notes.map(|note| note.map_or(modified, |(since, _)| modified.max(since)));

        // If this transaction has also written the instance, the stamp is already up to date.
        if since[0] != since[1] || gone[0] != gone[1] {
            // The list does not count instances whose programs are gone.
            let counted = |at: usize| (!gone[at]).then_some((created, since[at]));
            self.restamp(&instance, counted(0), counted(1));
        }
    }

    /// Gives the notes of a list its access control list: who can read a list may also read the health of its instances.
    pub(super) fn follow_acl(&mut self, path: &ZnodePath) {
        let Some(rules) = self.get(path.as_str()).map(|znode| znode.acl.to_vec()) else { return };
        if !self.has_notes() {
            return;
        }
        for note in [health_note(path), health_notes(path.as_str())].into_iter().flatten() {
            if self.get(note.as_str()).is_some_and(|known| known.acl[..] != rules[..]) {
                self.replace_acl(&note, rules.clone());
            }
        }
    }

    pub(super) fn has_notes(&self) -> bool {
        self.get(HEALTH).is_some_and(|all| all.num_children() > 0)
    }

    /// Returns the note about the instance that was registered at a path with this zxid, and the zxid of its last change.
    pub fn finding(&self, path: &ZnodePath, czxid: Zxid) -> Option<(Finding, Zxid)> {
        if !self.has_notes() {
            return None;
        }
        let note = self.get(health_note(path).ok()?.as_str())?;
        let finding = Finding::read(note.data()?)?;
        (finding.czxid == czxid.0).then_some((finding, note.mzxid))
    }

    fn known(&self, path: &ZnodePath, czxid: Zxid) -> Finding {
        let nothing = Finding { czxid: czxid.0, ..Finding::default() };
        self.finding(path, czxid).map_or(nothing, |(finding, _)| finding)
    }

    /// Notes whether the session of an instance is suspect.
    pub(super) fn note_suspicion(&mut self, path: &ZnodePath, suspect: bool) {
        // An instance without an address is no longer suspect either.
        let meant = self.get(path.as_str());
        let meant = meant.filter(|znode| !suspect || self.is_provider(path, znode));
        let Some(czxid) = meant.map(|znode| znode.czxid) else { return };
        let known = self.known(path, czxid);
        let finding = Finding { suspect, ..known };
        if finding != known {
            self.note_finding(path, finding);
        }
    }

    /// Dates the notes of the instances that a rule of Dubbo selects, because they look different after it was added or removed.
    fn follow_rule(&mut self, path: &ZnodePath) {
        let layouts = self.layouts();
        let Some((list, _)) = layouts.entry_at(path) else { return };
        if list.category != Category::Configurator {
            return;
        }
        let Some(rule) =
            registry::rule_by(self.edition(), path.name()).ok().filter(|rule| !rule.is_empty())
        else {
            return;
        };
        let above = |list: &str| list.rsplit_once('/').map(|(above, _)| above.to_owned());
        let beside = path.parent_str().and_then(above);
        let is_governed = |path: &&ZnodePath| {
            layouts
                .list_at(path.as_str())
                .is_some_and(|list| list.layout.has_rules() && list.category == Category::Provider)
                && above(path.as_str()) == beside
        };
        let lists = self.services.lists(list.namespace, &list.service).iter().filter(is_governed);
        let entries =
            lists.filter_map(|list| self.get(list.as_str())).flat_map(|list| list.children());
        let selected = entries.filter(|path| rule.selects(path.name()));
        let selected: Vec<(ZnodePath, Zxid)> = selected
            .filter_map(|path| Some((path.clone(), self.get(path.as_str())?.czxid)))
            .collect();
        for (path, czxid) in selected {
            let known = self.known(&path, czxid);
            self.note_finding(&path, known);
        }
    }

    /// Deletes the note about a znode that was deleted.
    fn forget_finding(&mut self, path: &ZnodePath) {
        let Ok(note) = health_note(path) else { return };
        let Some(znode) = self.get(note.as_str()) else { return };
        let noted = znode.data().and_then(|data| Finding::read(data)).map(|finding| finding.czxid);
        // The transaction may have created it again.
        let present = self.get(path.as_str()).map(|znode| znode.czxid.0);
        if present.is_none() || noted != present {
            self.unlink(&note);
        }
    }

    /// Changes the note of an existing instance. Returns the note, or `None` if it is impossible.
    fn note_finding(&mut self, path: &ZnodePath, finding: Finding) -> Option<ZnodePath> {
        let note = health_note(path).ok()?;
        if !self.put_note(&note, &finding.to_data(), Lifetime::Persistent) {
            return None;
        }
        self.follow_acl(path);
        if let Some(list) = path.parent() {
            self.follow_acl(&list);
        }
        Some(note)
    }
}
