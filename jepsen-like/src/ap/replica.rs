//! The state of one node: either replication variant, plus the leases. This module is pure: the
//! caller supplies the time and delivers the messages.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::bus::{Delivery, Request};
use super::careful::{Careful, Difference, Record, Summary};
use super::described::Described;
use super::lease::{Heartbeat, Leases};
use super::record::{Change, Instance, Key};
use crate::client::VersionedList;

/// The replication variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Form {
    /// A message bus with one increasing version, as the articles describe it.
    Described,
    /// A timestamp per instance, with tombstones and anti-entropy.
    Careful,
}

/// A reading of a node's clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Now {
    /// Monotonic time, for leases.
    pub(super) ms: u64,
    /// Wall-clock time, for timestamps.
    pub(super) wall_ms: u64,
}

/// A message that is pushed to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Push {
    /// New messages from the bus, in the `described` variant.
    Delivery(Delivery),
    /// A peer's change, in the `careful` variant.
    Record(Record),
    /// The heartbeats that a peer has recently received, in the `careful` variant.
    Heard(Vec<Heartbeat>),
}

/// Requests the differences from `summary`, unless the peer has the same `digest`. A node of the
/// `careful` variant periodically sends this to each peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pull {
    digest: u64,
    summary: Summary,
}

/// The response to a [`Pull`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PullResponse {
    difference: Difference,
    /// The heartbeats of the returned instances, so that the peer can tell which are alive.
    heartbeats: Vec<Heartbeat>,
}

#[derive(Clone, Debug)]
enum Replication {
    Described(Described),
    Careful(Careful),
}

impl Replication {
    fn list(&self) -> Box<dyn Iterator<Item = (&Key, &Instance)> + '_> {
        match self {
            Replication::Described(described) => Box::new(described.list()),
            Replication::Careful(careful) => Box::new(careful.list()),
        }
    }
}

/// The state of one node.
#[derive(Clone, Debug)]
pub(super) struct Replica {
    replication: Replication,
    pub(super) leases: Leases,
}

impl Replica {
    pub(super) fn new(form: Form, node: u8) -> Replica {
        let replication = match form {
            Form::Described => Replication::Described(Described::default()),
            Form::Careful => Replication::Careful(Careful::new(node)),
        };
        Replica { replication, leases: Leases::default() }
    }

    /// Returns the instances that clients can see, which are those whose sessions have not expired
    /// on this node.
    pub(super) fn visible_instances(&self, now: Now) -> BTreeMap<&Key, &Instance> {
        let list = self.replication.list();
        list.filter(|(_, instance)| self.leases.is_alive(&instance.session, now.ms)).collect()
    }

    /// Returns the weights of the instances of `service`, with the versions that all nodes share.
    pub(super) fn versioned_list(&self, service: &str, now: Now) -> VersionedList {
        let weight = |instance: &Instance| {
            self.leases.is_alive(&instance.session, now.ms).then_some(u64::from(instance.weight))
        };

        match &self.replication {
            Replication::Described(described) => {
                let list = described.list().filter(|(key, _)| key.0 == service);
                let weights = list.filter_map(|(key, it)| Some((key.1.clone(), weight(it)?)));
                VersionedList::Whole { version: described.version(), weights: weights.collect() }
            }
            Replication::Careful(careful) => {
                let records = careful.stamped().filter(|(key, ..)| key.0 == service);
                let entries =
                    records.map(|(key, stamp, it)| (key.1.clone(), (stamp, it.and_then(weight))));
                VersionedList::PerInstance(entries.collect())
            }
        }
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Instance> {
        match &self.replication {
            Replication::Described(described) => described.get(key),
            Replication::Careful(careful) => careful.get(key),
        }
    }

    /// Returns the keys of the instances that belong to `session`.
    pub(super) fn keys_of_session(&self, session: &str) -> Vec<Key> {
        let list = self.replication.list().filter(|(_, instance)| instance.session == session);
        list.map(|(key, _)| key.clone()).collect()
    }

    /// Applies a local change. Returns the message to push to the peers, or `None` if the change
    /// goes into the next [`bus_request`](Replica::bus_request).
    pub(super) fn write(&mut self, change: Change, now: Now) -> Option<Push> {
        match &mut self.replication {
            Replication::Described(described) => {
                described.write(change);
                None
            }
            Replication::Careful(careful) => {
                Some(Push::Record(careful.publish(change, now.wall_ms)))
            }
        }
    }

    /// Applies a push. Those of the other variant or of another bus are ignored.
    pub(super) fn receive(&mut self, push: Push, now: Now) {
        let Replica { replication, leases } = self;
        match (replication, push) {
            (Replication::Described(described), Push::Delivery(delivery))
                if delivery.bus == described.bus() =>
            {
                leases.record_remote_heartbeats(&delivery.heartbeats, now.ms);
                described.replay(delivery.catch_up);
            }
            (Replication::Careful(_), Push::Heard(heartbeats)) => {
                leases.record_remote_heartbeats(&heartbeats, now.ms);
            }
            (Replication::Careful(careful), Push::Record(record)) => {
                // A registration counts as a heartbeat of its session.
                let instance = record.change.instance.clone();
                if careful.merge(record, now.wall_ms)
                    && let Some(Instance { session, timeout_ms, .. }) = instance
                {
                    leases.record_remote_heartbeat(&session, timeout_ms, 0, now.ms);
                }
            }
            _ => {}
        }
    }

    /// Returns the last heartbeat of each instance that `changes` register.
    fn heartbeats_of<'a>(
        &self,
        changes: impl Iterator<Item = &'a Change>,
        now: Now,
    ) -> Vec<Heartbeat> {
        let heartbeat = |Instance { session, timeout_ms, .. }: &Instance| {
            (session.clone(), *timeout_ms, self.leases.heartbeat_age_ms(session, now.ms))
        };
        changes.filter_map(|change| change.instance.as_ref()).map(heartbeat).collect()
    }

    /// Builds the next request to the message bus. Returns `None` in the `careful` variant.
    pub(super) fn bus_request(&mut self, node: u8, publisher: u64, now: Now) -> Option<Request> {
        let Replication::Described(described) = &self.replication else { return None };
        let changes = described.unpublished();
        let (bus, version) = (described.bus(), described.version());

        // The heartbeat of an unpublished instance may have been in a request that failed.
        let mut heartbeats = self.leases.take_direct(now.ms);
        heartbeats.extend(self.heartbeats_of(changes.iter().map(|(_, change)| change), now));
        Some(Request { node, publisher, changes, heartbeats, bus, version })
    }

    /// Applies the response of the message bus, which includes the changes of `request`.
    pub(super) fn apply_bus_response(&mut self, request: &Request, response: Delivery, now: Now) {
        // Only a response can announce a new bus. A push may be a late one from the old bus.
        if let Replication::Described(described) = &mut self.replication
            && described.bus() != response.bus
        {
            described.switch_bus(response.bus, &response.catch_up);
        }

        self.receive(Push::Delivery(response), now);
        if let Replication::Described(described) = &mut self.replication
            && let Some((last, _)) = request.changes.last()
        {
            described.forget_up_to(*last);
        }
    }

    /// Builds the next pull request for a peer. Returns `None` in the `described` variant.
    pub(super) fn pull(&self) -> Option<Pull> {
        let Replication::Careful(careful) = &self.replication else { return None };
        Some(Pull { digest: careful.digest(), summary: careful.summary() })
    }

    /// Responds to a peer's pull. Returns `None` in the `described` variant.
    pub(super) fn handle_pull(&self, pull: &Pull, now: Now) -> Option<PullResponse> {
        let Replication::Careful(careful) = &self.replication else { return None };
        if careful.digest() == pull.digest {
            return Some(PullResponse::default());
        }

        let difference = careful.difference(&pull.summary);
        let heartbeats = self.heartbeats_of(difference.give.iter().map(|it| &it.change), now);
        Some(PullResponse { difference, heartbeats })
    }

    /// Applies the response to a pull, and returns the changes that the peer lacks.
    pub(super) fn apply_pull(&mut self, pulled: PullResponse, now: Now) -> Vec<Push> {
        let Replication::Careful(careful) = &mut self.replication else { return Vec::new() };
        self.leases.record_remote_heartbeats(&pulled.heartbeats, now.ms);

        for record in pulled.difference.give {
            careful.merge(record, now.wall_ms);
        }
        careful.records(&pulled.difference.want).into_iter().map(Push::Record).collect()
    }

    /// Drops what is no longer needed. The instances of an expired session are only hidden for a
    /// long time, so that they reappear when heartbeats arrive again after a partition.
    pub(super) fn collect_garbage(&mut self, now: Now) {
        let Replica { replication, leases } = self;
        if let Replication::Careful(careful) = replication {
            careful.collect_garbage(now.wall_ms, |it| leases.is_alive(&it.session, now.ms));
        }

        let needed: BTreeSet<&str> =
            replication.list().map(|(_, it)| it.session.as_str()).collect();
        leases.collect_garbage(now.ms, |session| needed.contains(session));
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeMap;

    use super::super::bus::Bus;
    use super::{Change, Form, Instance, Key, Now, Push, Replica};

    /// Returns a change that adds or removes the instance `id`. Each instance has its own session.
    pub(in super::super) fn change(id: &str, is_present: bool) -> Change {
        let instance = is_present.then(|| Instance {
            host: "127.0.0.1".into(),
            port: 80,
            weight: 100,
            metadata: BTreeMap::new(),
            status: "up".into(),
            session: format!("s{id}"),
            timeout_ms: 1_000,
        });
        Change { key: key(id), instance }
    }

    fn key(id: &str) -> Key {
        ("web".into(), id.into())
    }

    fn now(ms: u64) -> Now {
        Now { ms, wall_ms: 1_000_000 + ms }
    }

    /// Two nodes, with the message bus that the `described` variant needs.
    struct Pair {
        nodes: [Replica; 2],
        bus: Bus,
    }

    impl Pair {
        fn new(form: Form) -> Pair {
            Pair { nodes: [1, 2].map(|node| Replica::new(form, node)), bus: Bus::new(1) }
        }

        /// Registers the instance `id` at one node. Its push is lost.
        fn register(&mut self, index: usize, id: &str, time: Now) {
            self.nodes[index].leases.record_heartbeat(&format!("s{id}"), 1_000, time.ms);
            self.nodes[index].write(change(id, true), time);
        }

        /// Lets the nodes do what they do on their timers.
        fn synchronize(&mut self, time: Now) {
            for index in [0, 1, 0] {
                let [node, peer] = self.nodes.get_disjoint_mut([index, 1 - index]).unwrap();
                node.collect_garbage(time);

                if let Some(request) = node.bus_request(0, index as u64, time) {
                    let (response, _) = self.bus.handle(request.clone(), time.ms);
                    node.apply_bus_response(&request, response, time);
                } else {
                    peer.receive(Push::Heard(node.leases.take_direct(time.ms)), time);
                    let pulled = peer.handle_pull(&node.pull().unwrap(), time).unwrap();
                    node.apply_pull(pulled, time);
                }
            }
        }

        /// Returns the ids that each node lists, joined together.
        fn lists(&self, time: Now) -> [String; 2] {
            let ids = |node: &Replica| {
                node.visible_instances(time).keys().map(|(_, id)| id.as_str()).collect()
            };
            self.nodes.each_ref().map(ids)
        }
    }

    #[test]
    fn concurrent_registrations_reach_all_nodes_even_if_their_pushes_are_lost() {
        for form in [Form::Described, Form::Careful] {
            let mut pair = Pair::new(form);
            pair.register(0, "a", now(0));
            pair.register(1, "b", now(0));
            assert_eq!(pair.lists(now(0)), ["a", "b"], "{form:?}");

            pair.synchronize(now(500));
            assert_eq!(pair.lists(now(999)), ["ab", "ab"], "{form:?}");
            assert_eq!(pair.lists(now(1_000)), ["", ""], "a lease starts with its heartbeat");
        }
    }

    #[test]
    fn instances_that_expired_in_a_partition_return_with_their_heartbeats() {
        for form in [Form::Described, Form::Careful] {
            let mut pair = Pair::new(form);
            pair.register(0, "a", now(0));
            pair.synchronize(now(0));

            // The provider keeps sending heartbeats to the first node, which is cut off.
            pair.nodes[0].leases.record_heartbeat("sa", 1_000, 2_000);
            pair.nodes[1].collect_garbage(now(2_000));
            assert_eq!(pair.lists(now(2_000)), ["a", ""], "{form:?}");

            pair.synchronize(now(2_500));
            assert_eq!(pair.lists(now(2_500)), ["a", "a"], "{form:?}");
        }
    }

    #[test]
    fn nodes_converge_after_the_bus_restarts_and_keep_their_instances() {
        let mut pair = Pair::new(Form::Described);
        for id in ["a", "b", "c"] {
            pair.register(1, id, now(0));
        }
        pair.synchronize(now(0));

        // The first node holds the bus, and restarts with it.
        pair.bus = Bus::new(2);
        pair.nodes[0] = Replica::new(Form::Described, 1);
        pair.register(0, "d", now(100));
        pair.nodes[0].write(change("b", false), now(100));

        pair.synchronize(now(200));
        pair.synchronize(now(400));
        assert_eq!(pair.lists(now(400)), ["acd", "acd"]);
    }

    #[test]
    fn messages_from_the_other_variant_are_ignored() {
        let mut careful = Replica::new(Form::Careful, 1);
        let push = careful.write(change("1", true), now(0)).unwrap();

        let mut described = Replica::new(Form::Described, 2);
        described.receive(push, now(0));
        assert!(described.visible_instances(now(0)).is_empty());
        assert_eq!(described.handle_pull(&careful.pull().unwrap(), now(0)), None);
    }
}
