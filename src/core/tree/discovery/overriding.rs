//! Applies overrides and drains to a registration, in the transaction that writes it.
//!
//! The stored registration contains the operator's values, so that consumers of every framework see
//! them. An *effect record* under `/roost/effects` keeps the instance's own values, which are
//! restored when the override ends. The value of an etcd key is never modified, so only its
//! effect record changes. The same goes for most data in the textbook layout.
//!
//! Because the tree does this itself, consumers never see an instance without its override, and it
//! is always clear who wrote a value. When an override is set or removed, the leader finds the
//! affected instances and proposes [`Op::ApplyOverrides`](crate::types::Op::ApplyOverrides).

use std::cell::LazyCell;
use std::collections::BTreeMap;

use serde_json::Value;

use crate::limits::DATA_BYTES_MAX;
use crate::policy::{Kind, Mode, Overrides, PolicySpec};
use crate::registry::{EntryRole, StoredEntry};
use crate::system::{
    Drain, DrainedRun, EVACUATION_OVERRIDE, Effect, InstanceJson, Overlay, OverridePatch,
    RUN_ID_FIELD, read_run_id,
};
use crate::tree::{Lifetime, Tree, Znode};
use crate::types::{Data, EventKind, Feature, SessionId, ZnodePath, Zxid, is_below_keys};

/// One registration of an instance. A restart creates another one, even at the same path.
#[derive(Clone, Copy)]
pub(in crate::tree) struct Incarnation<'a> {
    pub(in crate::tree) path: &'a ZnodePath,
    pub(in crate::tree) czxid: Zxid,
    pub(in crate::tree) owner: Option<SessionId>,
}

impl Tree {
    /// Returns the data to store when a client writes `data` to a znode, and updates the znode's
    /// effect record. The caller must not reject the write afterwards.
    pub(in crate::tree) fn override_written_data(
        &mut self,
        incarnation: Incarnation<'_>,
        data: Option<Data>,
        writer: SessionId,
    ) -> Option<Data> {
        let path = incarnation.path;
        if !self.may_be_overridden(path) || is_below_keys(path.as_str()) {
            return data;
        }
        if self.is_textbook_provider(path) && !self.is_editable_provider(path, data.as_deref()) {
            return data;
        }

        let object = data.as_deref().filter(|data| is_object(data));
        let Some(mut own) = object.and_then(|data| self.parse_for_editing(data)) else {
            return data;
        };
        let written = own.value().clone();
        if let Some(run_id) = written[RUN_ID_FIELD].as_str() {
            self.end_drain_of_earlier_run(incarnation, run_id);
        }

        // The owner, an import and a mirror always write the instance's own values, even if they
        // equal those of an override. Any other client has probably read the overridden data and
        // changed a part of it, so the operator's values must be removed first. The same applies to
        // a transaction that has just written the effect record, as the leader does below feature
        // level 5.
        let is_new = incarnation.czxid == self.zxid();
        let is_owner = incarnation.owner == Some(writer) && !self.has_written_effect(path);
        let is_import = self.has(Feature::VerbatimJson) && self.is_from_other_site(path);
        let is_mirror = || {
            self.has(Feature::EndpointCopies)
                && !self.has_written_effect(path)
                && self.layouts().is_endpoint_copy(path.as_str(), data.as_deref())
        };
        if !is_new
            && !is_owner
            && !is_import
            && !is_mirror()
            && let Some(record) = self.effect_record(path)
        {
            own.restore(&record);
        }

        let overlay = self.overlay(incarnation, own, None);
        if !self.store_effect(path, &overlay) || *overlay.json.value() == written {
            return data;
        }
        Some(overlay.json.to_data())
    }

    /// Applies overrides to the keys and textbook providers that the current transaction has
    /// written, and to the instances whose drain it has started or ended.
    pub(in crate::tree) fn reconcile_overrides(&mut self) {
        if !self.may_have_overrides() {
            return;
        }

        let mut affected = Vec::new();
        for event in self.store.events() {
            let path = &event.path;
            if event.kind != EventKind::Deleted
                && (is_below_keys(path.as_str()) || self.is_textbook_provider(path))
            {
                affected.push(event.path.clone());
            }
            affected.extend(Drain::target_path(&event.path));
        }

        for path in affected {
            self.end_drain_of_predecessor(&path);
            self.apply_overrides(&path);
        }
    }

    /// Returns whether [`Op::ApplyOverrides`](crate::types::Op::ApplyOverrides) would change
    /// anything for the znode at `path`.
    pub fn has_outdated_overrides(&self, path: &ZnodePath) -> bool {
        self.is_behind_overlay(path, self.current_overlay(path).as_ref())
    }

    /// Returns whether the znode at `path` or its effect record differs from `overlay`.
    fn is_behind_overlay(&self, path: &ZnodePath, overlay: Option<&Overlay>) -> bool {
        let current = self.effect_record(path);

        match overlay {
            Some(overlay) => {
                !overlay.matches_record(current.as_ref()) || self.differs_from(path, &overlay.json)
            }
            None => current.is_some(),
        }
    }

    /// Updates the znode at `path` to reflect exactly the overrides and the drain that currently
    /// apply to it.
    pub(in crate::tree) fn apply_overrides(&mut self, path: &ZnodePath) {
        let overlay = self.current_overlay(path);
        if !self.is_behind_overlay(path, overlay.as_ref()) {
            return;
        }

        let Some(overlay) = overlay else {
            self.remove_effect(path);
            return;
        };
        if !self.store_effect(path, &overlay) {
            return;
        }

        if self.keeps_own_data(path) {
            // The value is unchanged, but the service's subscribers need a new revision.
            self.touch_key(path);
        } else if self.differs_from(path, &overlay.json) {
            let result = self.replace_data(path, Some(overlay.json.to_data()), None);
            debug_assert!(result.is_ok(), "the instance exists");
        }
    }

    /// Returns whether the feature is active and any override, effect record or drain exists. This
    /// lets most writes skip the override logic.
    pub(in crate::tree) fn may_have_overrides(&self) -> bool {
        if !self.has(Feature::OverridesInWrites) {
            return false;
        }

        !self.policies().has_none(Kind::Overrides)
            || self.has_effects()
            || self.has_withdrawals()
            || self.registry.record_counts.drains > 0
    }

    /// Like [`Tree::may_have_overrides`], for one registration. In a deployment, the drains of the
    /// old instances would otherwise make the tree parse each new one.
    fn may_be_overridden(&self, path: &ZnodePath) -> bool {
        let exists = |record: Option<ZnodePath>| {
            record.is_some_and(|record| self.get(record.as_str()).is_some())
        };

        self.may_have_overrides()
            && (!self.policies().has_none(Kind::Overrides)
                || self.has_withdrawals()
                || exists(Drain::record_path(path).ok())
                || exists(Effect::record_path(path).ok()))
    }

    /// Returns the overlay for the stored znode, or `None` if it is missing or not a registration.
    fn current_overlay(&self, path: &ZnodePath) -> Option<Overlay> {
        let znode = self.get(path.as_str())?;
        if self.lacks_address(path, znode.bytes()) {
            return Some(self.overlay_without_address(path, znode));
        }

        let incarnation = Incarnation { path, czxid: znode.czxid, owner: znode.ephemeral_owner() };
        let is_translated = is_below_keys(path.as_str()) || self.keeps_own_data(path);
        let key = is_translated.then_some(&**znode);

        Some(self.overlay(incarnation, self.registered_for_editing(path)?, key))
    }

    /// Applies the operator's values to `own`, the JSON that the instance registered. If the znode
    /// keeps its own data, `own` is only a translation of it, and `key` is the stored znode.
    fn overlay(
        &self,
        incarnation: Incarnation<'_>,
        own: InstanceJson,
        key: Option<&Znode>,
    ) -> Overlay {
        let own_data = own.to_data();
        let entry = match key {
            Some(znode) => znode.entry(incarnation.path),
            None => StoredEntry {
                path: incarnation.path.as_str(),
                data: Some(&own_data[..]),
                owner: incarnation.owner.unwrap_or(SessionId::NONE),
                is_conditional: false,
            },
        };

        let overrides = self.overrides_for(incarnation, &entry);
        let mut patch = OverridePatch::combine(&overrides, own.value());
        if !overrides.is_empty() && self.is_plain_curator(entry.path, own.value()) {
            for (name, terms) in &overrides {
                patch.add_for_curator(name, terms);
            }
        }

        let overlay = patch.apply(own.clone());
        if can_store(incarnation.path, &overlay) {
            overlay
        } else {
            Overlay { json: own, record: None }
        }
    }

    /// Returns the overrides that select an instance, with their names, in ascending order of
    /// precedence. A drain comes last.
    fn overrides_for(
        &self,
        incarnation: Incarnation<'_>,
        entry: &StoredEntry<'_>,
    ) -> Vec<(String, Overrides)> {
        let role = self.role(entry);
        if !matches!(role, EntryRole::Instance | EntryRole::Unconfirmed) {
            return Vec::new();
        }

        let mut selected = self.selecting_overrides(entry, role);

        let is_stopped = selected.iter().any(|(_, overrides)| overrides.stops_traffic());
        if role == EntryRole::Instance && self.evacuation_applies(incarnation.path, is_stopped) {
            selected.push((EVACUATION_OVERRIDE.to_owned(), Overrides::evacuating()));
        }

        if let Some((_, drain)) = self.drain_at(incarnation.path)
            && (self.is_drained_by(&drain, incarnation.path, incarnation.czxid, incarnation.owner)
                || self.is_drained_run(incarnation.path, entry.data))
        {
            selected.push((drain.name(), Overrides::draining()));
        }
        selected
    }

    /// Returns whether an evacuation takes the instance at `path` out of service. `is_stopped` says
    /// whether an override has already stopped its traffic.
    ///
    /// An evacuation must not mask such an override, because other sites are shown the instance as
    /// it would be without the evacuation.
    pub(crate) fn evacuation_applies(&self, path: &ZnodePath, is_stopped: bool) -> bool {
        !is_stopped && self.is_instance_withdrawn(path) && !self.is_from_other_site(path)
    }

    fn is_from_other_site(&self, path: &ZnodePath) -> bool {
        self.get(path.as_str()).is_some_and(|znode| znode.site().is_some())
    }

    /// Returns the override policies that select an entry with the given `role`, with their names,
    /// in ascending order of precedence. The entry need not exist yet.
    pub(crate) fn selecting_overrides(
        &self,
        entry: &StoredEntry<'_>,
        role: EntryRole,
    ) -> Vec<(String, Overrides)> {
        let claim = LazyCell::new(|| self.layouts().read_claim(entry.path, entry.data));
        let is_confirmed = role == EntryRole::Instance;

        let mut by_precedence = BTreeMap::new();
        for (name, policy) in self.policies().matching(Kind::Overrides, entry.path) {
            let PolicySpec::Overrides(overrides) = &policy.terms else { continue };

            if policy.mode == Mode::Enforce
                && overrides.selects(&policy.pattern, entry.path, &claim, is_confirmed)
            {
                let precedence = overrides.precedence(name, &policy.pattern);
                by_precedence.insert(precedence, (name.to_string(), overrides.clone()));
            }
        }

        by_precedence.into_values().collect()
    }

    /// Returns the path and contents of the drain record for `path`, if there is one.
    pub(super) fn drain_at(&self, path: &ZnodePath) -> Option<(ZnodePath, Drain)> {
        let record = Drain::record_path(path).ok()?;
        let drain = Drain::read(self.get(record.as_str())?.data()?)?;
        Some((record, drain))
    }

    /// Like [`Drain::applies_to`], by the rules of the active feature level.
    ///
    /// Curator deletes and recreates its znodes whenever it reconnects, so a drain follows its
    /// ZooKeeper session, until a [restart](super::restarts) removes the record. In other
    /// protocols, a client that deregisters ends its drain.
    pub(crate) fn is_drained_by(
        &self,
        drain: &Drain,
        path: &ZnodePath,
        czxid: Zxid,
        owner: Option<SessionId>,
    ) -> bool {
        let is_same_client = |owner: SessionId| {
            drain.session.parse().ok() == Some(owner)
                && self.session(owner).is_some_and(|session| session.owner().is_some())
        };

        drain.applies_to(path, czxid, owner)
            || (self.has(Feature::DrainsAcrossReconnects) && owner.is_some_and(is_same_client))
    }

    /// Returns the run that is drained at `path`, if its registration had a run ID.
    pub fn drained_run(&self, path: &ZnodePath) -> Option<DrainedRun> {
        let record = Drain::record_path(path).ok().filter(|_| self.has(Feature::RunIds))?;
        DrainedRun::read(self.get(record.as_str())?.bytes()?)
    }

    /// Returns whether a registration with `data` comes from the run that is drained at `path`.
    pub fn is_drained_run(&self, path: &ZnodePath, data: Option<&[u8]>) -> bool {
        self.drained_run(path).is_some_and(|run| data.and_then(read_run_id) == Some(run.run_id))
    }

    /// Ends the drain of a registration that a restarted process has taken over together with its
    /// session.
    fn end_drain_of_earlier_run(&mut self, incarnation: Incarnation<'_>, run_id: &str) {
        let Incarnation { path, czxid, owner } = incarnation;
        if self.drained_run(path).is_some_and(|run| run.run_id != run_id)
            && let Some((record, drain)) = self.drain_at(path)
            && self.is_drained_by(&drain, path, czxid, owner)
        {
            self.remove_record(&record);
        }
    }

    /// Ends the drain of a key that now belongs to another lease.
    ///
    /// A put reuses the key's znode, so the old drain's deadline could not otherwise distinguish
    /// the successor from the drained instance.
    fn end_drain_of_predecessor(&mut self, path: &ZnodePath) {
        let Some(znode) = self.get(path.as_str()).filter(|_| is_below_keys(path.as_str())) else {
            return;
        };
        let Some((record, drain)) = self.drain_at(path) else { return };

        if !drain.applies_to(path, znode.czxid, znode.ephemeral_owner()) {
            self.remove_record(&record);
        }
    }

    /// Returns whether the current transaction has written the effect record for `path`.
    fn has_written_effect(&self, path: &ZnodePath) -> bool {
        let record = Effect::record_path(path).ok().and_then(|record| self.get(record.as_str()));
        record.is_some_and(|record| record.mzxid == self.zxid())
    }

    /// Returns whether the stored registration differs from `json`. Always false for a znode that
    /// keeps its own data.
    pub(crate) fn differs_from(&self, path: &ZnodePath, json: &InstanceJson) -> bool {
        if self.keeps_own_data(path) {
            return false;
        }

        let stored = self.get(path.as_str()).and_then(|znode| znode.bytes());
        let Some(stored) = stored.filter(|data| is_object(data)) else { return false };
        serde_json::from_slice::<Value>(stored).is_ok_and(|stored| stored != *json.value())
    }

    /// Writes or removes the effect record for `path`.
    ///
    /// Returns false if the record cannot be written. The registration must then be left unchanged,
    /// because its own values would be lost.
    fn store_effect(&mut self, path: &ZnodePath, overlay: &Overlay) -> bool {
        if overlay.matches_record(self.effect_record(path).as_ref()) {
            return true;
        }

        let Some(record) = &overlay.record else {
            self.remove_effect(path);
            return true;
        };
        Effect::record_path(path)
            .is_ok_and(|at| self.put_record(&at, &record.data, Lifetime::Persistent))
    }

    fn remove_effect(&mut self, path: &ZnodePath) {
        if let Ok(record) = Effect::record_path(path) {
            self.remove_record(&record);
        }
    }

    /// Deletes a system znode, unless it has children.
    pub(in crate::tree) fn remove_record(&mut self, path: &ZnodePath) {
        if self.get(path.as_str()).is_some_and(|znode| znode.num_children() == 0) {
            self.unlink(path);
        }
    }
}

/// Returns whether `data` starts like a JSON object, so that nothing else has to be parsed.
fn is_object(data: &[u8]) -> bool {
    data.trim_ascii_start().starts_with(b"{")
}

/// Returns whether an overridden registration and its effect record each fit in a znode.
fn can_store(path: &ZnodePath, overlay: &Overlay) -> bool {
    let Some(record) = &overlay.record else { return true };

    Effect::record_path(path).is_ok()
        && overlay.json.to_data().len() <= DATA_BYTES_MAX
        && record.data.len() <= DATA_BYTES_MAX
}

#[cfg(test)]
mod tests;
