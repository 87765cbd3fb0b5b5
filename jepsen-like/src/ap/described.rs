//! A node's side of the message-bus design: it replays the messages of the bus in the order of
//! their versions, and serves its own changes until the bus has them.

use std::collections::{BTreeMap, BTreeSet};

use super::bus::{CatchUp, Message};
use super::record::{Change, Instance, Key};

/// The maximum number of instances with unpublished changes. Beyond that, the oldest is dropped.
const UNPUBLISHED_MAX: usize = 4_096;

/// One node's replica of the instance list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Described {
    /// The id of the bus that `version` refers to.
    bus: u64,
    /// The version of the last message that was replayed.
    version: u64,
    /// The list as of `version`.
    replayed: BTreeMap<Key, Instance>,

    /// The latest local change to each instance that the bus has not acknowledged, with its
    /// sequence number. `None` is a removal.
    unpublished: BTreeMap<Key, (u64, Option<Instance>)>,
    last_sequence: u64,
}

impl Described {
    pub(super) fn bus(&self) -> u64 {
        self.bus
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// Iterates over the instances, including the unpublished changes.
    pub(super) fn list(&self) -> impl Iterator<Item = (&Key, &Instance)> {
        let replayed = self.replayed.iter().filter(|(key, _)| !self.unpublished.contains_key(key));
        let local = self.unpublished.iter();
        replayed.chain(local.filter_map(|(key, (_, instance))| Some((key, instance.as_ref()?))))
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Instance> {
        match self.unpublished.get(key) {
            Some((_, instance)) => instance.as_ref(),
            None => self.replayed.get(key),
        }
    }

    /// Applies a local change, and keeps it until the bus acknowledges it.
    pub(super) fn write(&mut self, change: Change) {
        self.last_sequence += 1;
        self.unpublished.insert(change.key, (self.last_sequence, change.instance));

        if self.unpublished.len() > UNPUBLISHED_MAX {
            let oldest = self.unpublished.values().map(|(sequence, _)| *sequence).min();
            self.forget_up_to(oldest.unwrap_or_default());
        }
    }

    /// Returns the changes to publish, with their sequence numbers, oldest first.
    pub(super) fn unpublished(&self) -> Vec<(u64, Change)> {
        let changes = self.unpublished.clone().into_iter();
        let changes = changes.map(|(key, (number, instance))| (number, Change { key, instance }));
        let mut changes: Vec<_> = changes.collect();
        changes.sort_by_key(|(sequence, _)| *sequence);
        changes
    }

    /// Forgets the local changes up to the sequence number `last`.
    pub(super) fn forget_up_to(&mut self, last: u64) {
        self.unpublished.retain(|_, (sequence, _)| *sequence > last);
    }

    /// Starts over with a new bus, whose whole log is `catch_up`. The instances that it does not
    /// mention were lost with the old bus, so they are published again.
    pub(super) fn switch_bus(&mut self, bus: u64, catch_up: &CatchUp) {
        self.bus = bus;
        self.version = 0;

        let mentioned: BTreeSet<&Key> = match catch_up {
            CatchUp::Messages(messages) => messages.iter().map(|it| &it.change.key).collect(),
            CatchUp::All { list, .. } => list.iter().map(|(key, _)| key).collect(),
        };
        for (key, instance) in std::mem::take(&mut self.replayed) {
            if !mentioned.contains(&key) && !self.unpublished.contains_key(&key) {
                self.write(Change { key, instance: Some(instance) });
            }
        }
    }

    /// Replays what is newer than the local version. It never skips a version: the messages after a
    /// lost push are left to the next pull.
    pub(super) fn replay(&mut self, catch_up: CatchUp) {
        match catch_up {
            CatchUp::Messages(messages) => {
                for Message { version, change } in messages {
                    if version == self.version + 1 {
                        self.version = version;
                        change.apply_to(&mut self.replayed);
                    }
                }
            }
            CatchUp::All { version, list } if version > self.version => {
                self.version = version;
                self.replayed = list.into_iter().collect();
            }
            CatchUp::All { .. } => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::replica::tests::change;
    use super::{CatchUp, Described, Message};

    fn ids(node: &Described) -> Vec<&str> {
        node.list().map(|((_, id), _)| id.as_str()).collect()
    }

    /// Returns messages that each add an instance, whose id is the version.
    fn messages(versions: &[u64]) -> CatchUp {
        let message =
            |&version: &u64| Message { version, change: change(&version.to_string(), true) };
        CatchUp::Messages(versions.iter().map(message).collect())
    }

    #[test]
    fn a_push_cannot_hide_an_earlier_one_that_was_lost() {
        let mut node = Described::default();
        node.replay(messages(&[1, 3]));
        assert_eq!((node.version(), ids(&node)), (1, vec!["1"]));

        node.replay(messages(&[1, 2, 3]));
        assert_eq!((node.version(), ids(&node)), (3, vec!["1", "2", "3"]));
    }

    #[test]
    fn local_changes_are_served_until_the_bus_has_them() {
        let mut node = Described::default();
        node.replay(messages(&[1]));
        node.write(change("1", false));
        node.write(change("a", true));
        assert_eq!((node.version(), ids(&node)), (1, vec!["a"]));

        node.forget_up_to(1);
        assert_eq!(node.unpublished(), [(2, change("a", true))]);
    }
}
