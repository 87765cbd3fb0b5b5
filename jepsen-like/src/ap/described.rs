//! Replication as the articles describe it, with a single version counter for all changes.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::record::{Change, Instance, Key};

/// How many messages are retained for nodes that need to catch up. A node that is further behind
/// gets the whole list.
const MESSAGES_MAX: usize = 4_096;

/// A versioned change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Message {
    pub(super) version: u64,
    pub(super) change: Change,
}

/// The response to a request for everything newer than a given version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum CatchUp {
    /// The missing messages, in order.
    Messages(Vec<Message>),
    /// The whole list, because the missing messages are no longer retained.
    All { version: u64, list: Vec<Change> },
}

/// One node's replica of the instance list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Described {
    version: u64,
    list: BTreeMap<Key, Instance>,
    messages: VecDeque<Message>,
}

impl Described {
    pub(super) fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn list(&self) -> &BTreeMap<Key, Instance> {
        &self.list
    }

    /// Applies a local change and returns the message to send to the peers.
    pub(super) fn publish(&mut self, change: Change) -> Message {
        let message = Message { version: self.version + 1, change };
        self.apply(message.clone());
        message
    }

    /// Applies a peer's message if it is newer than the local version, and drops it otherwise.
    /// Returns whether it was applied.
    pub(super) fn receive(&mut self, message: Message) -> bool {
        let is_newer = message.version > self.version;
        if is_newer {
            self.apply(message);
        }
        is_newer
    }

    fn apply(&mut self, message: Message) {
        self.version = message.version;
        let Change { key, instance } = message.change.clone();
        match instance {
            Some(instance) => drop(self.list.insert(key, instance)),
            None => drop(self.list.remove(&key)),
        }

        self.messages.push_back(message);
        if self.messages.len() > MESSAGES_MAX {
            self.messages.pop_front();
        }
    }

    /// Returns what a node at `version` is missing, judging by version numbers alone.
    pub(super) fn newer_than(&self, version: u64) -> CatchUp {
        let is_retained = match self.messages.front() {
            Some(oldest) => oldest.version <= version + 1,
            None => self.version <= version,
        };
        if is_retained {
            let newer = self.messages.iter().filter(|message| message.version > version);
            return CatchUp::Messages(newer.cloned().collect());
        }

        let list = self
            .list
            .iter()
            .map(|(key, instance)| Change { key: key.clone(), instance: Some(instance.clone()) });
        CatchUp::All { version: self.version, list: list.collect() }
    }

    /// Applies a peer's response from [`newer_than`](Described::newer_than).
    pub(super) fn catch_up(&mut self, newer: CatchUp) {
        match newer {
            CatchUp::Messages(messages) => {
                for message in messages {
                    self.receive(message);
                }
            }
            CatchUp::All { version, list } if version > self.version => {
                self.version = version;
                self.messages.clear();
                self.list = list
                    .into_iter()
                    .filter_map(|change| Some((change.key, change.instance?)))
                    .collect();
            }
            CatchUp::All { .. } => {}
        }
    }

    /// Removes an instance whose lease has expired on this node. Expiry is local to each node and
    /// is not replicated.
    pub(super) fn evict(&mut self, key: &Key) {
        self.list.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::super::replica::tests::change;
    use super::{CatchUp, Described, MESSAGES_MAX};

    #[test]
    fn with_one_publisher_a_node_that_missed_messages_catches_up() {
        let mut a = Described::default();
        let mut b = Described::default();
        for id in ["1", "2", "3"] {
            let message = a.publish(change(id, true));
            if id != "2" {
                b.receive(message);
            }
        }
        assert_ne!(a.list(), b.list(), "a push was lost, and a later one hides it");

        let mut late = Described::default();
        late.catch_up(a.newer_than(late.version()));
        assert_eq!(a.list(), late.list());
    }

    #[test]
    fn partitioned_publishers_lose_registrations_permanently() {
        let mut a = Described::default();
        let mut b = Described::default();
        a.publish(change("1", true));
        b.publish(change("2", true));
        a.publish(change("3", true));

        // The partition heals, and both nodes pull.
        let for_a = b.newer_than(a.version());
        let for_b = a.newer_than(b.version());
        a.catch_up(for_a);
        b.catch_up(for_b);

        let ids =
            |node: &Described| node.list().keys().map(|(_, id)| id.clone()).collect::<Vec<_>>();
        assert_eq!(
            (ids(&a), ids(&b)),
            (vec!["1".into(), "3".into()], vec!["2".into(), "3".into()])
        );
    }

    #[test]
    fn a_node_that_is_too_far_behind_gets_the_whole_list() {
        let mut a = Described::default();
        for n in 0..=MESSAGES_MAX {
            a.publish(change(&(n % 10).to_string(), true));
        }
        assert!(matches!(a.newer_than(1), CatchUp::Messages(_)));
        let all = a.newer_than(0);
        assert!(matches!(all, CatchUp::All { .. }));

        let mut b = Described::default();
        b.catch_up(all);
        assert_eq!((a.list(), a.version()), (b.list(), b.version()));
    }
}
