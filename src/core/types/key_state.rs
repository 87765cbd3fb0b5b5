//! What the tree records about an etcd key in addition to its value, and how that changes the key
//! that clients see.

use serde::{Deserialize, Serialize};

use super::{Data, Event, EventKind, KeyOrder, KeyQuery, KeyRange, KeyValue, Stat, Zxid};

/// The replicated state of a key that a [`Stat`] cannot express.
///
/// Most keys have the default state, which is not stored. No key has another state before feature
/// level 5. From level 7 on, a provider in the textbook layout uses this state to be hidden too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyState {
    /// Whether a conditional transaction attached the key to its lease.
    ///
    /// Locks and elections create their keys this way. The flag tells them apart from instance
    /// registrations, whose values can look the same.
    pub is_conditional: bool,

    /// The transaction that hid the key from ranges, or `None` if it is visible.
    ///
    /// etcd clients have no notion of status or weight, so hiding the key is the only way to stop
    /// them from calling an instance.
    pub hidden_at: Option<Zxid>,

    /// When the key last became visible again, or `None` if it was never hidden.
    pub reappearance: Option<Reappearance>,
}

/// The moment at which a hidden key became visible again.
///
/// Watchers saw the key disappear as a deletion. In etcd, the next event for a deleted key is its
/// creation, so the key's creation revision and version start again from here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reappearance {
    /// The transaction, which is the new `create_revision`.
    pub zxid: Zxid,
    /// The version of the znode after that transaction. etcd clients see it as version 1.
    pub version: i32,
}

/// The state of a key before and after an [`Event`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyTransition {
    /// The state before the event.
    pub before: KeyState,
    /// The state after the event. A deletion does not change the state.
    pub after: KeyState,
}

impl KeyState {
    /// Returns whether ranges leave the key out.
    pub fn is_hidden(&self) -> bool {
        self.hidden_at.is_some()
    }

    /// Returns etcd's `create_revision` for a key whose znode was created at `czxid`.
    pub fn create_revision(&self, czxid: Zxid) -> Zxid {
        self.reappearance.map_or(czxid, |reappearance| reappearance.zxid)
    }

    /// Returns etcd's `version` for a key whose znode has the version `znode_version`.
    pub fn version(&self, znode_version: i32) -> i64 {
        let first = self.reappearance.map_or(0, |reappearance| reappearance.version);

        // A znode's version starts at 0 and can wrap. A key's version starts at 1.
        i64::from(znode_version.wrapping_sub(first) as u32) + 1
    }
}

impl KeyRange {
    /// Returns whether a watch on this range leaves out hidden keys.
    ///
    /// A request for a single key always finds it, because it usually comes from the key's owner.
    pub fn hides_instances(&self) -> bool {
        !self.end.is_empty()
    }
}

impl KeyQuery {
    /// Returns whether this query leaves out hidden keys.
    ///
    /// Locks and elections find their holder by creation revision, so a query that sorts or filters
    /// by it must see every key.
    pub fn hides_instances(&self) -> bool {
        let uses_creation = self.by == KeyOrder::Created || self.created != (0, 0);
        self.range.hides_instances() && !uses_creation
    }
}

impl Event {
    /// Returns the state of the key before and after the event.
    pub fn key_transition(&self) -> KeyTransition {
        self.key_states.as_deref().copied().unwrap_or_default()
    }

    /// Returns what the event means to a client that lists the children of the znode's parent.
    ///
    /// That differs from the event's own kind only for a textbook or Curator provider. Hiding it
    /// looks like a deletion, and showing it again like a creation. The result is `None` while it
    /// stays hidden.
    pub fn kind_in_listing(&self) -> Option<EventKind> {
        let KeyTransition { before, after } = self.key_transition();
        if !(before.is_hidden() || after.is_hidden()) || self.path.key().is_some() {
            return Some(self.kind);
        }

        match (self.kind, before.is_hidden(), after.is_hidden()) {
            (EventKind::DataChanged, false, _) => Some(EventKind::Deleted),
            (EventKind::DataChanged, _, false) => Some(EventKind::Created),
            _ => None,
        }
    }

    /// Returns whether the znode is a key with [`KeyState::is_conditional`].
    pub fn is_conditional(&self) -> bool {
        self.key_transition().after.is_conditional
    }

    /// Returns the key as a watcher of `range` knew it before the event, or `None` if the key did
    /// not exist for that watcher.
    pub fn key_before(&self, range: &KeyRange) -> Option<KeyValue> {
        let (data, stat) = match self.kind {
            EventKind::Created => return None,
            EventKind::DataChanged => self.former.as_deref().map(|(data, stat)| (data, stat))?,
            EventKind::Deleted => (&self.data, &self.stat),
        };

        self.key_in(range, data, stat, self.key_transition().before)
    }

    /// Returns the key as a watcher of `range` sees it after the event, or `None` if the key does
    /// not exist for that watcher.
    pub fn key_after(&self, range: &KeyRange) -> Option<KeyValue> {
        if self.kind == EventKind::Deleted {
            return None;
        }

        self.key_in(range, &self.data, &self.stat, self.key_transition().after)
    }

    /// Builds the key as a watcher of `range` sees it in `state`. Returns `None` if the key is
    /// hidden from that watcher or lies outside the range.
    fn key_in(
        &self,
        range: &KeyRange,
        data: &Option<Data>,
        stat: &Stat,
        state: KeyState,
    ) -> Option<KeyValue> {
        if state.is_hidden() && range.hides_instances() {
            return None;
        }

        Some(KeyValue {
            key: self.path.key().filter(|key| range.contains(key))?,
            value: data.clone().unwrap_or_else(|| Data::new(&[])),
            created: state.create_revision(stat.czxid),
            modified: stat.mzxid,
            version: state.version(stat.version),
            lease: stat.ephemeral_owner,
        })
    }
}
