//! Hides instances from clients whose protocol cannot say "do not call this one".
//!
//! A client must see a valid history of its own protocol, so hiding an instance looks like a
//! deletion, and showing it again looks like a creation. The transaction that causes the change
//! also records what these clients need for that:
//!
//! - An etcd key is hidden while its instance is drained, out of service, dead or has weight 0. The
//!   key is rewritten, which gives the change a revision and an event. See
//!   [`KeyState`](crate::types::KeyState).
//! - A ZooKeeper client does not see a dead instance. The stat of its parent changes as if the
//!   child had been deleted or created.
//! - A provider in the textbook layout is hidden from its list while a drain or an override takes
//!   it out of service. It gets both of these records. See [`super::textbook`]. The same goes
//!   for [plain Curator](super::plain_curator).

use std::sync::Arc;

use crate::registry::{
    Health, HealthRecord, STATUS_DEFAULT, has_sequence_number, health_record_target, to_native_path,
};
use crate::system::{EFFECTS, Effect};
use crate::tree::{ClientView, Tree, Znode};
use crate::types::{
    AclId, Code, Data, Event, EventKind, Feature, Reappearance, SessionId, Stat, ZnodePath,
    is_below_keys,
};

impl Tree {
    /// Hides or unhides the keys that the current transaction has affected.
    pub(in crate::tree) fn reconcile_hidden_keys(&mut self) {
        if !self.has(Feature::HiddenKeys) {
            return;
        }

        // Only an override or a health record can hide a key. Most clusters have neither, so their
        // writes skip the check.
        let has_records = self.has_effects() || self.has_health_records();

        let mut affected = Vec::new();
        for event in self.store.events() {
            let is_hidden = event.key_transition().after.is_hidden();
            let path = if is_below_keys(event.path.as_str()) {
                (has_records || is_hidden).then(|| event.path.clone())
            } else if is_hidden
                || (has_records && self.is_textbook_provider(&event.path))
                || (event.kind == EventKind::Created && self.is_disabled_curator(&event.path))
            {
                Some(event.path.clone())
            } else if event.path.parent_str() == Some(EFFECTS) {
                Effect::target_path(&event.path)
            } else {
                health_record_target(event.path.as_str())
            };
            affected.extend(path);
        }

        for path in affected {
            self.update_key_visibility(&path);
        }
    }

    /// Hides the keys that were drained, overridden or dead before the feature became active.
    pub(in crate::tree) fn begin_hiding_keys(&mut self) {
        if !self.has(Feature::HiddenKeys) {
            return;
        }

        let records = self.get(EFFECTS).into_iter().flat_map(|root| root.children());
        let overridden = records.filter_map(Effect::target_path);
        let paths: Vec<ZnodePath> = overridden.chain(self.gone().map(|(path, _)| path)).collect();

        for path in paths {
            self.update_key_visibility(&path);
        }
    }

    /// Returns whether an override or a drain takes all traffic away from the key at `path`.
    pub(in crate::tree) fn is_key_taken_out(&self, path: &ZnodePath) -> bool {
        let shown = self.patched(path).shown;

        shown.get("/status").is_some_and(|status| *status != STATUS_DEFAULT)
            || shown.get("/weight").is_some_and(|weight| *weight == 0)
    }

    /// Hides or unhides the key or provider at `path` to match the state of its instance.
    fn update_key_visibility(&mut self, path: &ZnodePath) {
        let Some(znode) = self.get(path.as_str()) else { return };
        let is_key = path.key().is_some();
        let is_unavailable = if is_key {
            self.health(path, znode.czxid).0 == Health::Gone || self.is_key_taken_out(path)
        } else if self.is_textbook_provider(path) {
            self.is_key_taken_out(path)
        } else {
            self.is_disabled_curator(path)
        };

        let mut state = znode.key_state();
        let must_hide = is_unavailable
            && (self.is_instance(path, znode) || self.lacks_address(path, znode.bytes()));
        if must_hide == state.is_hidden() {
            return;
        }

        self.touch_key(path);
        if !is_key {
            self.advance_list_stat(path, !must_hide);
        }

        if must_hide {
            state.hidden_at = Some(self.zxid());
        } else {
            let version = self.get(path.as_str()).map_or(0, |znode| znode.version);
            state.hidden_at = None;
            state.reappearance = Some(Reappearance { zxid: self.zxid(), version });
        }
        self.set_key_state(path, state);
    }

    /// Rewrites a key with its current value, unless this transaction has already written it. In
    /// etcd, a key changes at most once per revision.
    pub(in crate::tree) fn touch_key(&mut self, path: &ZnodePath) {
        let Some(znode) = self.get(path.as_str()).filter(|znode| znode.mzxid != self.zxid()) else {
            return;
        };

        let data = znode.data.clone();
        let result = self.replace_data(path, data, None);
        debug_assert!(result.is_ok(), "the key exists");
    }

    /// Updates the stat of a list after the instance at `path` has died or come back.
    ///
    /// A cache that reconnects reads the children of a znode again only if its `cversion` has
    /// changed. ZooKeeper derives `cversion` from the number of children that were ever created and
    /// the number that exist. A dead instance lowers the second number for its clients, so only its
    /// return has to be counted, as a creation.
    pub(in crate::tree) fn record_listing_change(&mut self, path: &ZnodePath, is_back: bool) {
        if self.has(Feature::HiddenKeys) && !has_sequence_number(path.name()) {
            self.advance_list_stat(path, is_back);
        }
    }

    pub(super) fn advance_list_stat(&mut self, path: &ZnodePath, is_back: bool) {
        let Some(list) = path.parent_str() else { return };
        self.store.touch_children(list, is_back);
    }

    /// Like [`Tree::client_view`], for the client of `session`. To this client, the hidden
    /// instances of other sessions do not exist.
    pub fn session_view(
        &self,
        path: &str,
        session: SessionId,
        authority: &[AclId],
        by_default: bool,
    ) -> Result<ClientView<'_>, Code> {
        let view = self.view_for(path, session, authority, by_default)?;
        if view.znode.ephemeral_owner().is_none_or(|owner| owner == session) {
            return Ok(view);
        }

        if view.znode.key_state().is_hidden()
            && ZnodePath::parse(path).is_ok_and(|path| self.is_unlisted_for(&path, session))
        {
            return Err(Code::NoNode);
        }
        if !self.has_health_records() {
            return Ok(view);
        }

        // Curator consumers see providers in roost's native layout under a different path.
        let stored_at = match to_native_path(path) {
            Some((_, own)) if self.get(path).is_none() => ZnodePath::parse(&own),
            _ => ZnodePath::parse(path),
        };
        if stored_at.is_ok_and(|path| self.is_hidden_instance(&path)) {
            return Err(Code::NoNode);
        }
        Ok(view)
    }

    /// Returns whether the znode at `path` is a dead instance that ZooKeeper clients do not see.
    pub fn is_hidden_instance(&self, path: &ZnodePath) -> bool {
        let is_dead = |znode: &Arc<Znode>| self.health(path, znode.czxid).0 == Health::Gone;

        self.has_health_records()
            && self.get(path.as_str()).is_some_and(is_dead)
            && self.may_hide(path)
    }

    /// Returns whether the znode at `path` would be hidden if its instance died.
    fn may_hide(&self, path: &ZnodePath) -> bool {
        let is_in_list = path.parent_str().is_some_and(|list| self.services().list(list).is_some());

        is_in_list && self.has(Feature::DeadPrograms) && !has_sequence_number(path.name())
    }

    /// If `event` deletes the health record of a hidden instance, returns the path of that
    /// instance. Clients other than its owner have already seen the instance disappear.
    pub fn deleted_hidden_instance(&self, event: &Event) -> Option<ZnodePath> {
        let path = health_record_target(event.path.as_str())
            .filter(|_| event.kind == EventKind::Deleted)?;
        let was_dead = HealthRecord::read(event.data.as_deref()?)?.health() == Health::Gone;

        (was_dead && self.may_hide(&path)).then_some(path)
    }

    /// Translates a change to a health record into the event that ZooKeeper clients see: a deletion
    /// when the instance dies, and a creation when it returns.
    pub(in crate::tree) fn visibility_event(&self, event: &Event) -> Option<Event> {
        let marks_dead = |data: &Option<Data>| {
            let finding = data.as_deref().and_then(HealthRecord::read);
            finding.is_some_and(|finding| finding.health() == Health::Gone)
        };

        // The record also changes for other reasons, such as a probe or removal protection.
        let was_dead = event.former.as_deref().is_some_and(|(data, _)| marks_dead(data));
        let is_dead = marks_dead(&event.data);
        if event.kind == EventKind::Deleted || is_dead == was_dead {
            return None;
        }

        let path = health_record_target(event.path.as_str()).filter(|path| self.may_hide(path))?;
        let owner = self.get(path.as_str()).and_then(|znode| znode.ephemeral_owner());
        let stat = Stat { ephemeral_owner: owner.unwrap_or_default(), ..event.stat };
        let kind = if is_dead { EventKind::Deleted } else { EventKind::Created };
        Some(Event { kind, stat, ..self.event_for_instance(event, path) })
    }

    /// Moves the `event` of a health record to the instance at `path`, and gives it the readers of
    /// that instance. Those of the record also depend on the folders above the instance.
    pub(super) fn event_for_instance(&self, event: &Event, path: ZnodePath) -> Event {
        let acl = self.get(path.as_str()).map_or(&event.acl, |znode| &znode.acl).clone();
        Event { path, acl, ..event.clone() }
    }
}
