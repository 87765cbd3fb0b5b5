//! Health records, which store what the cluster knows about an instance beyond what the instance
//! reports: that its periodic probes fail, that its session is suspect, or that a Dubbo rule for it
//! was added or removed.
//!
//! A record is created with the first such fact, and deleted in the same transaction as its
//! instance. It is kept after the instance recovers, because its zxid tells the list's subscribers
//! about that change.
//!
//! An instance's *stamp* is the newest zxid among the instance, its record and, if it can change,
//! its layout. The signatures and revisions of lists are computed from stamps, so nothing else
//! needs to be stored. Only the tree writes health records, because otherwise a stamp could go
//! backwards.

use super::services::EntryStamp;
use crate::identity::permits;
use crate::limits::EPHEMERALS_SEEN_MAX;
use crate::registry::{
    self, Absence, Category, HEALTH, Health, HealthRecord, health_folder_path, health_record_path,
    health_record_target, is_health_path,
};
use crate::system::{SUSPECTS, Suspect};
use crate::tree::{Lifetime, Tree, Znode};
use crate::types::{
    Code, Event, EventKind, Feature, Owner, Perms, Reply, SessionId, ZnodePath, Zxid,
};

impl Tree {
    /// Returns the health of the instance that was registered at `path` by `czxid`, and the zxid of
    /// its last change. The zxid is 0 if the instance has no health record.
    pub fn health(&self, path: &ZnodePath, czxid: Zxid) -> (Health, Zxid) {
        match self.finding(path, czxid) {
            Some((finding, since)) => (finding.health(), since),
            None => Default::default(),
        }
    }

    /// Iterates over the instances whose probes fail, ordered by list and name, with the zxids of
    /// their registrations. Takes O(health records).
    pub fn unhealthy(&self) -> impl Iterator<Item = (ZnodePath, Zxid)> {
        self.instances_matching(|finding| finding.unhealthy)
    }

    /// Like [`Tree::unhealthy`], for the instances whose providers are gone.
    pub fn gone(&self) -> impl Iterator<Item = (ZnodePath, Zxid)> {
        self.instances_matching(|finding| finding.health() == Health::Gone)
    }

    /// Iterates over the instances whose current health record satisfies `predicate`. Skips copies,
    /// which are the concern of their own site.
    pub(in crate::tree) fn instances_matching(
        &self,
        predicate: fn(HealthRecord) -> bool,
    ) -> impl Iterator<Item = (ZnodePath, Zxid)> {
        let folders = self.get(HEALTH).into_iter().flat_map(|root| root.children());
        let records = folders
            .filter_map(|folder| self.get(folder.as_str()))
            .filter(|folder| folder.site().is_none())
            .flat_map(|folder| folder.children());

        records.filter_map(move |record| {
            let finding = HealthRecord::read(self.get(record.as_str())?.data()?)?;
            let instance = health_record_target(record.as_str()).filter(|_| predicate(finding))?;
            let znode = self.get(instance.as_str())?;
            (znode.czxid.0 == finding.czxid).then_some((instance, znode.czxid))
        })
    }

    /// See [`Op::SetHealth`](crate::types::Op::SetHealth). Fails with `BadArguments` if no health
    /// record can be stored for `path`.
    pub(in crate::tree) fn set_health(
        &mut self,
        path: &ZnodePath,
        czxid: Zxid,
        works: bool,
    ) -> Result<Reply, Code> {
        check_not_health_record(path)?;
        self.get(path.as_str()).filter(|znode| znode.czxid == czxid).ok_or(Code::NoNode)?;

        let current = self.finding_or_default(path, czxid);
        if current.unhealthy != works {
            return Ok(Reply::Checked);
        }

        let probed = self.has(Feature::DatedProbes).then_some(self.zxid().0);
        let finding = HealthRecord { unhealthy: !works, probed, ..current };
        let record = self.write_health_record(path, finding).ok_or(Code::BadArguments)?;
        let stat = self.get(record.as_str()).ok_or(Code::NoNode)?.stat();
        Ok(Reply::DataSet { stat })
    }

    /// See [`Op::SetDead`](crate::types::Op::SetDead). Skips instances for which no health record
    /// can be stored.
    pub(in crate::tree) fn set_dead(
        &mut self,
        instances: &[(ZnodePath, Zxid, Option<Owner>)],
        dead: bool,
    ) {
        if !self.has(Feature::DeadPrograms) {
            return;
        }

        for (path, czxid, owner) in instances {
            // The mode or a policy may have changed since the probe.
            if dead && !self.checks_liveness(path.parent_str().unwrap_or_default()) {
                continue;
            }

            let znode = self.get(path.as_str()).filter(|znode| znode.czxid == *czxid);
            let session = znode.and_then(|znode| self.session(znode.ephemeral_owner()?));
            if session.is_some_and(|session| session.owner == *owner) {
                let absence = if dead { Absence::Refused } else { Absence::Back };
                self.record_absence(path, *czxid, absence);
            }
        }
    }

    /// Marks the instances of `session` as alive again, because its client has returned.
    pub(in crate::tree) fn revive(&mut self, session: SessionId) {
        if !self.has_health_records() {
            return;
        }

        let paths: Vec<ZnodePath> =
            self.ephemerals(session).take(EPHEMERALS_SEEN_MAX).cloned().collect();
        for path in &paths {
            self.mark_alive(path);
        }
    }

    /// Records that the provider of the instance at `path` is alive.
    pub(in crate::tree) fn mark_alive(&mut self, path: &ZnodePath) {
        if let Some(czxid) = self.get(path.as_str()).map(|znode| znode.czxid) {
            self.record_absence(path, czxid, Absence::Back);
        }
    }

    /// Records that the provider of an instance is gone or has returned.
    pub(in crate::tree) fn record_absence(
        &mut self,
        path: &ZnodePath,
        czxid: Zxid,
        absence: Absence,
    ) {
        let current = self.finding_or_default(path, czxid);
        let finding = current.with_absence(absence, self.cluster_ms());
        if finding == current {
            return;
        }

        // An unresponsive provider that returns no longer counts as a loss for its service.
        if let HealthRecord { absence: Some(Absence::Silent), since_ms: Some(since_ms), .. } =
            current
            && absence == Absence::Back
            && let Some(service) = path.parent_str()
        {
            self.retract_loss(service, since_ms);
        }

        let is_gone = finding.health() == Health::Gone;
        let was_gone = current.health() == Health::Gone;
        if self.write_health_record(path, finding).is_some() && is_gone != was_gone {
            self.record_listing_change(path, was_gone);
        }
    }

    /// Updates the health records at the end of a transaction, for instances that were deleted,
    /// whose session became or stopped being suspect, or whose Dubbo rules changed.
    pub(in crate::tree) fn reconcile_health(&mut self) {
        let has_records = self.has_health_records();

        // Iterate by index, because writing health records appends more events.
        for index in 0..self.store.events().len() {
            let kind = self.store.events()[index].kind;
            let path = self.store.events()[index].path.clone();

            if path.parent_str() == Some(SUSPECTS) {
                if let Some(session) = Suspect::session_from_path(&path) {
                    let is_suspect = self.suspect(session).is_some();
                    let ephemerals: Vec<ZnodePath> = self.ephemerals(session).cloned().collect();
                    for ephemeral in &ephemerals {
                        self.set_suspect_flag(ephemeral, is_suspect);
                    }
                }
            } else if kind != EventKind::DataChanged {
                if kind == EventKind::Deleted && has_records {
                    self.delete_health_record(&path);
                }
                self.on_dubbo_rule_change(&path);
            }
        }
    }

    /// Updates the provider counts and service lists after a health record was created, changed or
    /// deleted. Does nothing for other znodes.
    pub(in crate::tree) fn on_health_record_change(
        &mut self,
        path: &ZnodePath,
        before: Option<&Znode>,
        after: Option<&Znode>,
    ) {
        let Some(instance) = health_record_target(path.as_str()) else { return };
        let Some(znode) = self.get(instance.as_str()).cloned() else { return };
        let created = znode.czxid;

        // For the old and the new record: the zxid of its last change, and whether it marks the
        // provider as gone.
        let [old, new] = [before, after].map(|record| {
            let record = record?;
            let finding =
                HealthRecord::read(record.data()?).filter(|finding| finding.czxid == created.0)?;
            Some((record.mzxid, finding.health() == Health::Gone))
        });
        let was_gone = old.is_some_and(|(_, is_gone)| is_gone);
        let is_gone = new.is_some_and(|(_, is_gone)| is_gone);
        if was_gone != is_gone && self.is_provider(&instance, &znode) {
            self.adjust_provider_count(&instance, if is_gone { -1 } else { 1 });
        }

        let Some((list, _)) = self.layouts().entry_at(&instance) else { return };
        if !self.is_entry(list.layout, instance.name(), &znode) {
            return;
        }

        let modified = znode.mzxid.max(self.layouts().read_since(list.layout));
        let old_zxid = old.map_or(modified, |(zxid, _)| modified.max(zxid));
        let new_zxid = new.map_or(modified, |(zxid, _)| modified.max(zxid));

        // If this transaction has also written the instance, the stamp is already up to date.
        if old_zxid != new_zxid || was_gone != is_gone {
            // A list does not count instances whose providers are gone.
            let old_stamp = (!was_gone).then_some(EntryStamp { created, modified: old_zxid });
            let new_stamp = (!is_gone).then_some(EntryStamp { created, modified: new_zxid });
            self.restamp(&instance, old_stamp, new_stamp);
        }
    }

    /// Copies the access control list of the znode at `path` to its health record and to the folder
    /// of its children's records. A client that can read a list can then also read the health of
    /// its instances.
    pub(in crate::tree) fn sync_health_acl(&mut self, path: &ZnodePath) {
        let Some(rules) = self.get(path.as_str()).map(|znode| znode.acl.to_vec()) else { return };
        if !self.has_health_records() {
            return;
        }

        for record in
            [health_record_path(path), health_folder_path(path.as_str())].into_iter().flatten()
        {
            if self.get(record.as_str()).is_some_and(|existing| existing.acl[..] != rules[..]) {
                self.replace_acl(&record, rules.clone());
            }
        }
    }

    /// Returns whether health records may exist. Callers use this to skip lookups.
    pub(in crate::tree) fn has_health_records(&self) -> bool {
        self.registry.record_counts.health > 0
    }

    /// Returns the health record of the instance that was registered at `path` by `czxid`, and the
    /// zxid of the record's last change.
    pub fn finding(&self, path: &ZnodePath, czxid: Zxid) -> Option<(HealthRecord, Zxid)> {
        if !self.has_health_records() {
            return None;
        }

        let record = self.get(health_record_path(path).ok()?.as_str())?;
        let finding = HealthRecord::read(record.data()?)?;
        (finding.czxid == czxid.0).then_some((finding, record.mzxid))
    }

    /// Returns the instance's health record, or an empty one if it has none.
    pub(in crate::tree) fn finding_or_default(
        &self,
        path: &ZnodePath,
        czxid: Zxid,
    ) -> HealthRecord {
        let empty = HealthRecord { czxid: czxid.0, ..HealthRecord::default() };
        self.finding(path, czxid).map_or(empty, |(finding, _)| finding)
    }

    /// Records whether the session of the instance at `path` is suspect.
    pub(in crate::tree) fn set_suspect_flag(&mut self, path: &ZnodePath, suspect: bool) {
        // Only providers become suspect, but the flag is cleared even if the znode has since lost
        // its address.
        let Some(znode) = self.get(path.as_str()) else { return };
        if suspect && !self.is_provider(path, znode) {
            return;
        }

        let current = self.finding_or_default(path, znode.czxid);
        let finding = HealthRecord { suspect, ..current };
        if finding != current {
            self.write_health_record(path, finding);
        }
    }

    /// Rewrites the health records of the instances that the Dubbo rule at `path` selects. Adding
    /// or removing the rule changes how clients see those instances, so their stamps must advance.
    fn on_dubbo_rule_change(&mut self, path: &ZnodePath) {
        let layouts = self.layouts();
        let Some((list, _)) = layouts.entry_at(path) else { return };
        if list.category != Category::Configurator {
            return;
        }
        let Some(rule) = registry::parse_rule_with_edition(self.edition(), path.name())
            .ok()
            .filter(|rule| !rule.is_empty())
        else {
            return;
        };

        // A rule applies to the provider lists that are siblings of its own list.
        let parent_of = |list: &str| list.rsplit_once('/').map(|(parent, _)| parent.to_owned());
        let service_path = path.parent_str().and_then(parent_of);
        let is_governed = |path: &&ZnodePath| {
            layouts
                .list_at(path.as_str())
                .is_some_and(|list| list.layout.has_rules() && list.category == Category::Provider)
                && parent_of(path.as_str()) == service_path
        };
        let lists =
            self.registry.services.lists(list.namespace, &list.service).iter().filter(is_governed);

        let selected: Vec<(ZnodePath, Zxid)> = lists
            .filter_map(|list| self.get(list.as_str()))
            .flat_map(|list| list.children())
            .filter(|path| rule.selects(path.name()))
            .filter_map(|path| Some((path.clone(), self.get(path.as_str())?.czxid)))
            .collect();
        for (path, czxid) in selected {
            let finding = self.finding_or_default(&path, czxid);
            self.write_health_record(&path, finding);
        }
    }

    /// Deletes the health record of a deleted znode.
    fn delete_health_record(&mut self, path: &ZnodePath) {
        let Ok(record) = health_record_path(path) else { return };
        let Some(znode) = self.get(record.as_str()) else { return };
        let recorded_czxid =
            znode.data().and_then(|data| HealthRecord::read(data)).map(|finding| finding.czxid);

        // The same transaction may have recreated the znode, so keep a record that belongs to the
        // new one.
        let current_czxid = self.get(path.as_str()).map(|znode| znode.czxid.0);
        if current_czxid.is_none() || recorded_czxid != current_czxid {
            self.unlink(&record);
        }
    }

    /// Writes the health record of an existing instance. Returns the record's path, or `None` if it
    /// cannot be stored.
    pub(in crate::tree) fn write_health_record(
        &mut self,
        path: &ZnodePath,
        finding: HealthRecord,
    ) -> Option<ZnodePath> {
        let record = health_record_path(path).ok()?;
        let first_event = self.store.events().len();
        if !self.put_record(&record, &finding.to_data(), Lifetime::Persistent) {
            return None;
        }

        self.sync_health_acl(path);
        if let Some(list) = path.parent() {
            self.sync_health_acl(&list);
        }

        self.correct_creation_event(&record, first_event);
        Some(record)
    }

    /// Gives the creation of `record` the readers of its list, if it is among the events from
    /// `first_event` on. The record has inherited those of its folder, which outlives the list, and
    /// so may have had the readers of an earlier list at the same path.
    fn correct_creation_event(&mut self, record: &ZnodePath, first_event: usize) {
        let Some(folder) = record.parent_str().and_then(|folder| self.get(folder)) else { return };
        let readers = folder.acl.clone();

        let is_creation = |it: &Event| it.kind == EventKind::Created && it.path == *record;
        let Some(offset) = self.store.events()[first_event..].iter().position(is_creation) else {
            return;
        };
        let index = first_event + offset;

        // A public event gets the readers of its instance at the end of the transaction.
        if !permits(&self.store.events()[index].acl, &[], Perms::READ) {
            self.store.set_event_acl(index, readers.clone());
        }
        self.store.set_event_parent_acl(index, readers);
    }
}

/// Rejects the paths of health records, which only the tree itself may write.
pub(in crate::tree) fn check_not_health_record(path: &ZnodePath) -> Result<(), Code> {
    if is_health_path(path.as_str()) {
        return Err(Code::BadArguments);
    }
    Ok(())
}

/// Rejects the parents of health records, which only the tree itself may write.
pub(in crate::tree) fn check_not_health_folder(parent: &ZnodePath) -> Result<(), Code> {
    if parent.as_str() == HEALTH {
        return Err(Code::BadArguments);
    }
    check_not_health_record(parent)
}
