//! Lets drains and overrides reach the consumers of the textbook layout.
//!
//! These consumers often read nothing but the children of `/service/NAME/provider`. A provider that
//! an operator has taken out of service is therefore hidden from that list. Like an etcd key, its
//! znode is rewritten with a [`KeyState`](crate::types::KeyState), so each event says whether the
//! provider was hidden before and after it.
//!
//! The application owns the format of the data. An override edits it only if it is JSON with `host`
//! and `port`. Otherwise the operator's values are kept in the effect record alone.

use std::sync::Arc;

use serde_json::Value;

use crate::policy::Overrides;
use crate::registry::{Layouts, has_sequence_number};
use crate::tree::{ClientEvent, Tree};
use crate::types::{Event, EventKind, SessionId, ZnodePath};

impl Tree {
    /// Returns whether overrides leave the data of the registration at `path` as it is, so that
    /// only its effect record has the operator's values.
    pub(crate) fn keeps_own_data(&self, path: &ZnodePath) -> bool {
        let data = || self.get(path.as_str()).and_then(|znode| znode.bytes());
        path.key().is_some() || (self.is_textbook_provider(path) && !is_editable(data()))
    }

    /// Returns whether `path` is in a list of providers that drains and overrides can reach.
    pub fn is_textbook_provider(&self, path: &ZnodePath) -> bool {
        path.parent_str().is_some_and(|list| self.layouts().is_steerable_textbook_list(list))
    }

    /// Returns whether the client of `session` does not find the znode at `path` among the children
    /// of its parent, because an operator has taken it out of service.
    pub fn is_unlisted_for(&self, path: &ZnodePath, session: SessionId) -> bool {
        self.is_unlisted(path) && !self.may_compete_with(path, session)
    }

    /// Like [`Tree::is_unlisted_for`], for a client without a session.
    pub(in crate::tree) fn is_unlisted(&self, path: &ZnodePath) -> bool {
        let is_hidden = self.get(path.as_str()).is_some_and(|znode| znode.key_state().is_hidden());
        is_hidden && path.key().is_none()
    }

    /// Returns whether `path` is a sequential znode, and `session` owns one in the same list.
    ///
    /// Providers sometimes elect a leader by the order of their registrations. They must see each
    /// other, or two of them could lead at once.
    pub fn may_compete_with(&self, path: &ZnodePath, session: SessionId) -> bool {
        let is_candidate = |other: &ZnodePath| {
            other.parent_str() == path.parent_str() && has_sequence_number(other.name())
        };
        is_candidate(path) && self.ephemerals(session).any(is_candidate)
    }

    /// Advances the stamps of the providers that mean something else than with the layouts
    /// `before`, so that the subscribers of their services read them again.
    pub(in crate::tree) fn restamp_textbook_providers(&mut self, before: &Layouts) {
        let parse = |layouts: &Layouts, path: &ZnodePath| {
            let (list, _) = layouts.entry_at(path)?;
            layouts.parse_instance(&list, path.name(), self.get(path.as_str())?.bytes()).ok()
        };

        let lists = self.services().all_after(None).flat_map(|(_, _, lists)| lists.iter());
        let providers = lists
            .filter(|list| self.layouts().is_steerable_textbook_list(list.as_str()))
            .filter_map(|list| self.get(list.as_str()))
            .flat_map(|list| list.children());
        let changed: Vec<ZnodePath> = providers
            .filter(|path| parse(before, path) != parse(self.layouts(), path))
            .cloned()
            .collect();

        for path in changed {
            // Only an import writes the health record of another site's instance.
            let own = self.get(path.as_str()).filter(|znode| znode.site().is_none());
            if let Some(znode) = own.map(Arc::clone) {
                self.write_health_record(&path, self.finding_or_default(&path, znode.czxid));
            }
        }
    }
}

/// Returns whether `data` is JSON in which an override can set a status.
pub(super) fn is_editable(data: Option<&[u8]>) -> bool {
    let json = data.and_then(|data| serde_json::from_slice::<Value>(data).ok());
    json.is_some_and(|json| Overrides::draining().patch_for(&json).is_some())
}

/// Returns how ZooKeeper clients see `event`, or `None` if it does not involve a hidden provider.
pub(super) fn client_event(event: &Event) -> Option<ClientEvent<'static>> {
    let kind = event.kind_in_listing();
    if kind == Some(event.kind) {
        return None;
    }

    // A candidate in an election must learn when another one really comes or goes.
    let is_candidacy =
        event.kind != EventKind::DataChanged && has_sequence_number(event.path.name());
    Some(ClientEvent {
        listed: kind.map(|kind| Event { kind, key_states: None, ..event.clone() }),
        is_owner_only: !is_candidacy,
        ..ClientEvent::default()
    })
}

#[cfg(test)]
mod tests;
