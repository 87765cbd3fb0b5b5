//! The state of the message bus in the `described` variant: one log of changes, whose versions
//! increase across the whole bus. This module is pure: the caller supplies the time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::lease::{Heartbeat, Leases};
use super::record::{Change, Instance, Key, RETENTION_MS};

/// How many messages are retained for nodes that need to catch up. A node that is further behind
/// gets the whole list.
const MESSAGES_MAX: usize = 4_096;

/// A change with the version that the bus has given it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Message {
    pub(super) version: u64,
    pub(super) change: Change,
}

/// What a node sends to the bus. It publishes the node's changes, and pulls those of the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) node: u8,
    /// Identifies the node's process, because its sequence numbers start over after a restart.
    pub(super) publisher: u64,
    /// The changes to publish, with their sequence numbers, in ascending order.
    pub(super) changes: Vec<(u64, Change)>,
    pub(super) heartbeats: Vec<Heartbeat>,
    /// The id of the bus that `version` refers to.
    pub(super) bus: u64,
    /// The version of the last message that the node has replayed.
    pub(super) version: u64,
}

/// What the bus sends to a node, as a push or in response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Delivery {
    /// The id of the bus.
    pub(super) bus: u64,
    pub(super) catch_up: CatchUp,
    pub(super) heartbeats: Vec<Heartbeat>,
}

/// Everything that is newer than some version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum CatchUp {
    /// The newer messages, in order.
    Messages(Vec<Message>),
    /// The whole list, because the newer messages are no longer retained.
    All { version: u64, list: Vec<(Key, Instance)> },
}

/// The log, and the list that results from it.
#[derive(Debug, Default)]
pub(super) struct Bus {
    /// Identifies this log, because a bus that restarts begins again at version 0.
    id: u64,
    version: u64,
    messages: VecDeque<Message>,
    list: BTreeMap<Key, Instance>,
    /// The last sequence number of each publisher, so that a retry does not publish a change twice.
    sequences: BTreeMap<u64, u64>,
    leases: Leases,
}

impl Bus {
    pub(super) fn new(id: u64) -> Bus {
        Bus { id, ..Bus::default() }
    }

    /// Publishes the changes of `request`. Returns the response, and the push for all nodes if
    /// there are new messages.
    pub(super) fn handle(&mut self, request: Request, now_ms: u64) -> (Delivery, Option<Delivery>) {
        let Request { publisher, changes, heartbeats, bus, version, .. } = request;
        let version = if bus == self.id { version } else { 0 };
        let version_before = self.version;

        self.leases.record_remote_heartbeats(&heartbeats, now_ms);
        for (sequence, change) in changes {
            let last = self.sequences.entry(publisher).or_default();
            if sequence > *last {
                *last = sequence;
                self.append(change);
            }
        }
        self.collect_garbage(now_ms);

        let push = (self.version > version_before).then(|| Delivery {
            bus: self.id,
            catch_up: self.newer_than(version_before),
            heartbeats,
        });
        let heartbeats = self.leases.all_heartbeats(now_ms);
        (Delivery { bus: self.id, catch_up: self.newer_than(version), heartbeats }, push)
    }

    fn append(&mut self, change: Change) {
        self.version += 1;
        change.clone().apply_to(&mut self.list);

        self.messages.push_back(Message { version: self.version, change });
        if self.messages.len() > MESSAGES_MAX {
            self.messages.pop_front();
        }
    }

    /// Removes the instances whose sessions expired long ago. Until then, the nodes only hide them.
    fn collect_garbage(&mut self, now_ms: u64) {
        let is_abandoned = |instance: &Instance| {
            let age_ms = self.leases.heartbeat_age_ms(&instance.session, now_ms);
            age_ms > instance.timeout_ms + RETENTION_MS
        };
        let abandoned = self.list.iter().filter(|(_, instance)| is_abandoned(instance));
        let abandoned: Vec<Key> = abandoned.map(|(key, _)| key.clone()).collect();
        for key in abandoned {
            self.append(Change { key, instance: None });
        }

        let needed: BTreeSet<&str> = self.list.values().map(|it| it.session.as_str()).collect();
        self.leases.collect_garbage(now_ms, |session| needed.contains(session));
    }

    fn newer_than(&self, version: u64) -> CatchUp {
        let missing = usize::try_from(self.version.saturating_sub(version)).unwrap_or(usize::MAX);
        match self.messages.len().checked_sub(missing) {
            Some(first) => CatchUp::Messages(self.messages.range(first..).cloned().collect()),
            None => {
                let list = self.list.clone().into_iter().collect();
                CatchUp::All { version: self.version, list }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::replica::tests::change;
    use super::{Bus, CatchUp, MESSAGES_MAX, RETENTION_MS, Request};

    /// Returns a request that publishes the instance `1` once for each of the sequence numbers.
    fn request(publisher: u64, sequences: impl IntoIterator<Item = u64>) -> Request {
        let changes = sequences.into_iter().map(|sequence| (sequence, change("1", true))).collect();
        let heartbeats = vec![("s1".into(), 1_000, 0)];
        Request { node: 1, publisher, changes, heartbeats, bus: 0, version: 0 }
    }

    #[test]
    fn versions_increase_across_publishers_and_a_retry_gets_none() {
        let mut bus = Bus::default();
        for (publisher, expected) in [(7, 1), (8, 2), (7, 2)] {
            bus.handle(request(publisher, [1]), 0);
            assert_eq!(bus.version, expected);
        }
    }

    #[test]
    fn a_node_that_is_too_far_behind_gets_the_whole_list() {
        let mut bus = Bus::default();
        bus.handle(request(7, 1..=MESSAGES_MAX as u64 + 1), 0);

        assert!(matches!(bus.newer_than(1), CatchUp::Messages(all) if all[0].version == 2));
        assert!(matches!(bus.newer_than(0), CatchUp::All { list, .. } if list.len() == 1));
    }

    #[test]
    fn an_instance_is_removed_long_after_its_session_has_expired() {
        let mut bus = Bus::default();
        bus.handle(request(7, [1]), 0);

        for (now_ms, expected) in [(1_000 + RETENTION_MS, 1), (1_001 + RETENTION_MS, 0)] {
            bus.handle(Request { heartbeats: Vec::new(), ..request(7, []) }, now_ms);
            assert_eq!(bus.list.len(), expected);
        }
    }
}
