//! Applies overrides and drains to a registration, in the transaction that writes it.
//!
//! The stored registration contains the operator's values, so that consumers of every framework see
//! them. An *effect record* under `/roost/effects` keeps the instance's own values ([`Patched`]),
//! which are restored when the override ends. The value of an etcd key is never modified, so only
//! its effect record changes.
//!
//! Because the tree does this itself, consumers never see an instance without its override, and it
//! is always clear who wrote a value. When an override is set or removed, the leader finds the
//! affected instances and proposes [`Op::ApplyOverrides`](crate::types::Op::ApplyOverrides).

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Lifetime, Tree, Znode};
use crate::limits::DATA_BYTES_MAX;
use crate::policy::{Kind, Mode, Overrides, PolicySpec};
use crate::registry::{EntryRole, StoredEntry};
use crate::system::{
    Drain, DrainedRun, EVACUATION_OVERRIDE, Effect, Patched, RUN_ID_FIELD, read_run_id,
    set_at_pointer,
};
use crate::types::{Data, EventKind, Feature, SessionId, ZnodePath, Zxid, is_below_keys};

/// One registration of an instance. A restart creates another one, even at the same path.
#[derive(Clone, Copy)]
pub(super) struct Incarnation<'a> {
    pub(super) path: &'a ZnodePath,
    pub(super) czxid: Zxid,
    pub(super) owner: Option<SessionId>,
}

/// The result of applying overrides and drains to an instance's own registration.
struct Overlay {
    /// The registration with the operator's values applied.
    json: Value,
    /// The effect record, or `None` if no override or drain applies.
    effect: Option<Patched>,
}

impl Tree {
    /// Returns the data to store when a client writes `data` to a znode, and updates the znode's
    /// effect record. The caller must not reject the write afterwards.
    pub(super) fn override_written_data(
        &mut self,
        incarnation: Incarnation<'_>,
        data: Option<Data>,
        writer: SessionId,
    ) -> Option<Data> {
        let path = incarnation.path;
        if !self.may_have_overrides() || is_below_keys(path.as_str()) {
            return data;
        }
        let Some(written) = data.as_deref().and_then(parse_object) else { return data };
        if let Some(run_id) = written[RUN_ID_FIELD].as_str() {
            self.end_drain_of_earlier_run(incarnation, run_id);
        }

        // The owner always writes its own values, even if they equal those of an override. Any
        // other client has probably read the overridden data and changed a part of it, so the
        // operator's values must be removed first. The same applies to a transaction that has just
        // written the effect record, as the leader does below feature level 5.
        let mut own = written.clone();
        let is_new = incarnation.czxid == self.zxid;
        let is_owner = incarnation.owner == Some(writer) && !self.has_written_effect(path);
        if !is_new && !is_owner {
            self.patched(path).restore(&mut own);
        }

        let Overlay { json, effect } = self.overlay(incarnation, own, None);
        if !self.store_effect(path, effect) || json == written {
            return data;
        }
        Some(Data::new(json.to_string().as_bytes()))
    }

    /// Applies overrides to the keys that the current transaction has written, and to the instances
    /// whose drain it has started or ended.
    pub(super) fn reconcile_overrides(&mut self) {
        if !self.may_have_overrides() {
            return;
        }

        let mut affected = Vec::new();
        for event in &self.events {
            if event.kind != EventKind::Deleted && is_below_keys(event.path.as_str()) {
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
        let current = self.effect_record(path).map(|(_, patched)| patched);

        match self.current_overlay(path) {
            Some(overlay) => overlay.effect != current || self.differs_from(path, &overlay.json),
            None => current.is_some(),
        }
    }

    /// Updates the znode at `path` to reflect exactly the overrides and the drain that currently
    /// apply to it.
    pub(super) fn apply_overrides(&mut self, path: &ZnodePath) {
        if !self.has_outdated_overrides(path) {
            return;
        }

        let Some(Overlay { json, effect }) = self.current_overlay(path) else {
            self.store_effect(path, None);
            return;
        };
        if !self.store_effect(path, effect) {
            return;
        }

        if path.key().is_some() {
            // The value is unchanged, but the service's subscribers need a new revision.
            self.touch_key(path);
        } else if self.differs_from(path, &json) {
            let data = Data::new(json.to_string().as_bytes());
            let result = self.replace_data(path, Some(data), None);
            debug_assert!(result.is_ok(), "the instance exists");
        }
    }

    /// Returns whether the feature is active and any override, effect record or drain exists. This
    /// lets most writes skip the override logic.
    pub(super) fn may_have_overrides(&self) -> bool {
        if !self.has(Feature::OverridesInWrites) {
            return false;
        }

        !self.policies().has_none(Kind::Overrides)
            || self.has_effects()
            || self.has_withdrawals()
            || self.record_counts.drains > 0
    }

    /// Returns the overlay for the stored znode, or `None` if it is missing or not a registration.
    fn current_overlay(&self, path: &ZnodePath) -> Option<Overlay> {
        let znode = self.get(path.as_str())?;
        let incarnation = Incarnation { path, czxid: znode.czxid, owner: znode.ephemeral_owner() };
        let key = is_below_keys(path.as_str()).then_some(&**znode);

        Some(self.overlay(incarnation, self.registered(path)?, key))
    }

    /// Applies the operator's values to `own`, the JSON that the instance registered. For an etcd
    /// key, `own` is only a translation of the value, and `key` is the stored znode.
    fn overlay(&self, incarnation: Incarnation<'_>, own: Value, key: Option<&Znode>) -> Overlay {
        let own_text = own.to_string();
        let entry = match key {
            Some(znode) => znode.entry(incarnation.path),
            None => StoredEntry {
                path: incarnation.path.as_str(),
                data: Some(own_text.as_bytes()),
                owner: incarnation.owner.unwrap_or(SessionId::NONE),
                is_conditional: false,
            },
        };

        let mut effect = Patched::default();

        // The overrides come in ascending order of precedence, so the last one to set a field wins.
        for (name, overrides) in self.overrides_for(incarnation, &entry) {
            for (pointer, value) in overrides.patch_for(&own).unwrap_or_default() {
                effect.by.insert(pointer.clone(), name.clone());
                effect.shown.insert(pointer, value);
            }
        }

        let mut json = own.clone();
        for (pointer, value) in &effect.shown {
            effect
                .before
                .insert(pointer.clone(), own.pointer(pointer).cloned().unwrap_or_default());
            set_at_pointer(&mut json, pointer, value.clone());
        }

        if effect.shown.is_empty() || !can_store(incarnation.path, &json, &effect) {
            return Overlay { json: own, effect: None };
        }
        Overlay { json, effect: Some(effect) }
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

        // An evacuation must not mask an override that stops traffic, because other sites are shown
        // the instance as it would be without the evacuation.
        let is_imported = || self.get(entry.path).is_some_and(|znode| znode.site().is_some());
        if role == EntryRole::Instance
            && self.is_instance_withdrawn(incarnation.path)
            && !is_imported()
            && !selected.iter().any(|(_, overrides)| overrides.stops_traffic())
        {
            selected.push((EVACUATION_OVERRIDE.to_owned(), Overrides::evacuating()));
        }

        if let Some((_, drain)) = self.drain_at(incarnation.path)
            && (drain.applies_to(incarnation.path, incarnation.czxid, incarnation.owner)
                || self.is_drained_run(incarnation.path, entry.data))
        {
            selected.push((drain.name(), Overrides::draining()));
        }
        selected
    }

    /// Returns the override policies that select an entry with the given `role`, with their names,
    /// in ascending order of precedence. The entry need not exist yet.
    pub(crate) fn selecting_overrides(
        &self,
        entry: &StoredEntry<'_>,
        role: EntryRole,
    ) -> Vec<(String, Overrides)> {
        let claim = self.layouts().read_claim(entry.path, entry.data);

        let mut by_precedence = BTreeMap::new();
        for (name, policy) in self.policies().matching(Kind::Overrides, entry.path) {
            let PolicySpec::Overrides(overrides) = &policy.terms else { continue };

            // An unconfirmed entry could be a lock, so it is only overridden if the pattern names
            // its folder instead of starting with a wildcard.
            if policy.mode == Mode::Enforce
                && (role == EntryRole::Instance || policy.pattern.has_literal_prefix())
                && overrides.target.selects(entry.path, &claim)
            {
                let precedence = overrides.precedence(name, &policy.pattern);
                by_precedence.insert(precedence, (name.to_string(), overrides.clone()));
            }
        }

        by_precedence.into_values().collect()
    }

    /// Returns the path and contents of the drain record for `path`, if there is one.
    fn drain_at(&self, path: &ZnodePath) -> Option<(ZnodePath, Drain)> {
        let record = Drain::record_path(path).ok()?;
        let drain = Drain::read(self.get(record.as_str())?.data()?)?;
        Some((record, drain))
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
            && drain.applies_to(path, czxid, owner)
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
        record.is_some_and(|record| record.mzxid == self.zxid)
    }

    /// Returns whether the stored registration differs from `json`. Always false for an etcd key,
    /// whose value is never modified.
    fn differs_from(&self, path: &ZnodePath, json: &Value) -> bool {
        if path.key().is_some() {
            return false;
        }

        let stored = self.get(path.as_str()).and_then(|znode| parse_object(znode.bytes()?));
        stored.is_some_and(|stored| stored != *json)
    }

    /// Writes or removes the effect record for `path`.
    ///
    /// Returns false if the record cannot be written. The registration must then be left unchanged,
    /// because its own values would be lost.
    fn store_effect(&mut self, path: &ZnodePath, effect: Option<Patched>) -> bool {
        match (self.effect_record(path), effect) {
            (None, None) => true,
            (Some((_, current)), Some(effect)) if current == effect => true,
            (Some((record, _)), None) => {
                self.remove_record(&record);
                true
            }
            (_, Some(effect)) => {
                let data = Effect::Patched(effect).to_data();
                Effect::record_path(path)
                    .is_ok_and(|record| self.put_record(&record, &data, Lifetime::Persistent))
            }
        }
    }

    /// Deletes a system znode, unless it has children.
    pub(super) fn remove_record(&mut self, path: &ZnodePath) {
        if self.get(path.as_str()).is_some_and(|znode| znode.num_children() == 0) {
            self.unlink(path);
        }
    }
}

/// Parses `data` as a JSON object. Checks the first character to avoid parsing anything else.
fn parse_object(data: &[u8]) -> Option<Value> {
    if !data.trim_ascii_start().starts_with(b"{") {
        return None;
    }
    serde_json::from_slice(data).ok()
}

/// Returns whether an overridden registration and its effect record each fit in a znode.
fn can_store(path: &ZnodePath, json: &Value, effect: &Patched) -> bool {
    Effect::record_path(path).is_ok()
        && json.to_string().len() <= DATA_BYTES_MAX
        && Effect::Patched(effect.clone()).to_data().len() <= DATA_BYTES_MAX
}
