//! The events of the transaction that is being applied.
//!
//! Only an edit of a znode adds an event. The rest of the tree can read the events, and amend them
//! in the ways listed here.

use std::mem;
use std::sync::Arc;

use super::Store;
use super::znode::Znode;
use crate::types::{AclList, Event, EventKind, KeyState, KeyTransition, ZnodePath};

impl Store {
    /// Starts the list of events for a new transaction.
    pub(in crate::tree) fn begin_events(&mut self) {
        // Most transactions produce one event. An empty `Vec` would grow to a capacity of four, and
        // the watch ring would retain the unused space.
        self.events = Vec::with_capacity(1);
    }

    /// Returns the events so far, oldest first.
    pub(in crate::tree) fn events(&self) -> &[Event] {
        &self.events
    }

    /// Removes and returns the events.
    pub(in crate::tree) fn take_events(&mut self) -> Vec<Event> {
        mem::take(&mut self.events)
    }

    /// Marks the events from the index `first` on as caused by a client's silence.
    pub(in crate::tree) fn mark_events_silent(&mut self, first: usize) {
        for event in &mut self.events[first..] {
            event.is_silent = true;
        }
    }

    /// Replaces the list that decides who may see the event at `index`.
    pub(in crate::tree) fn set_event_acl(&mut self, index: usize, acl: AclList) {
        self.events[index].acl = acl;
    }

    /// Like [`Store::set_event_acl`], for those who watch the children of the parent.
    pub(in crate::tree) fn set_event_parent_acl(&mut self, index: usize, acl: AclList) {
        self.events[index].parent_acl = acl;
    }

    /// Removes the znode's data from the event at `index`.
    pub(in crate::tree) fn redact_event(&mut self, index: usize) {
        self.events[index].data = None;
    }

    /// Adds the data and the stat that a write has replaced to the latest event at `path`.
    pub(super) fn add_former_to_event(&mut self, path: &ZnodePath, before: &Znode) {
        if let Some(event) = self.last_event_at(path) {
            event.former = Some(Box::new((before.data.clone(), before.stat())));
        }
    }

    /// Records in the latest event at `path` that the znode now has the key state `after`.
    pub(super) fn add_key_state_to_event(&mut self, path: &ZnodePath, after: KeyState) {
        let event = self.last_event_at(path);
        debug_assert!(
            event.as_ref().is_some_and(|event| event.kind != EventKind::Deleted),
            "the transaction must have written {path}"
        );

        if let Some(event) = event {
            let before = event.key_transition().before;
            event.key_states = Some(Box::new(KeyTransition { before, after }));
        }
    }

    pub(super) fn last_event_at(&mut self, path: &ZnodePath) -> Option<&mut Event> {
        self.events.iter_mut().rfind(|event| event.path == *path)
    }

    /// Builds the event for a change to `znode`, whose parent must exist.
    pub(in crate::tree) fn build_event(
        &self,
        kind: EventKind,
        path: &ZnodePath,
        znode: &Znode,
    ) -> Event {
        let parent = path.parent_str().and_then(|parent| self.get(parent));
        Event {
            kind,
            path: path.clone(),
            data: znode.data.clone(),
            stat: znode.stat(),
            acl: Arc::clone(&znode.acl),
            parent_acl: Arc::clone(parent.map_or(&znode.acl, |parent| &parent.acl)),
            is_silent: false,
            former: None,
            key_states: znode
                .key_state
                .as_deref()
                .map(|state| Box::new(KeyTransition { before: *state, after: *state })),
        }
    }
}
