//! The state of one node: either replication variant, plus the leases. This module is pure: the
//! caller supplies the time and delivers the messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::careful::{Careful, Difference, Record, Summary};
use super::described::{CatchUp, Described, Message};
use super::lease::Leases;
use super::record::{Change, Instance, Key};

/// The replication variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Form {
    /// A single increasing version, as the articles describe it.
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

/// A message that a node pushes to its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Push {
    /// A change in the `described` variant.
    Message(Message),
    /// A change in the `careful` variant.
    Record(Record),
    /// Sessions that recently sent a heartbeat, with their timeouts in milliseconds.
    Heard(Vec<(String, u64)>),
}

/// A request that a node periodically sends to each peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Pull {
    /// Requests everything newer than the given version.
    Newer(u64),
    /// Requests the differences from `summary`, unless the peer has the same `digest`.
    Compare { digest: u64, summary: Summary },
}

/// The response to a [`Pull`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PullResponse {
    answer: PullResult,
    /// For each returned instance: its session, the session's timeout, and the age of its last
    /// heartbeat, both in milliseconds.
    heard: Vec<(String, u64, u64)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum PullResult {
    Newer(CatchUp),
    Difference(Difference),
    Same,
}

#[derive(Clone, Debug)]
enum Replication {
    Described(Described),
    Careful(Careful),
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
    pub(super) fn visible_instances(&self, now: Now) -> BTreeMap<Key, Instance> {
        let is_alive = |instance: &Instance| self.leases.is_alive(&instance.session, now.ms);
        match &self.replication {
            Replication::Described(described) => {
                let list = described.list().iter().filter(|(_, instance)| is_alive(instance));
                list.map(|(key, instance)| (key.clone(), instance.clone())).collect()
            }
            Replication::Careful(careful) => {
                let list = careful.list().filter(|(_, instance)| is_alive(instance));
                list.map(|(key, instance)| (key.clone(), instance.clone())).collect()
            }
        }
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Instance> {
        match &self.replication {
            Replication::Described(described) => described.list().get(key),
            Replication::Careful(careful) => careful.get(key),
        }
    }

    /// Returns the keys of the instances that belong to `session`.
    pub(super) fn keys_of_session(&self, session: &str) -> Vec<Key> {
        let in_session = |instance: &Instance| instance.session == session;
        match &self.replication {
            Replication::Described(described) => {
                let list = described.list().iter().filter(|(_, instance)| in_session(instance));
                list.map(|(key, _)| key.clone()).collect()
            }
            Replication::Careful(careful) => {
                let list = careful.list().filter(|(_, instance)| in_session(instance));
                list.map(|(key, _)| key.clone()).collect()
            }
        }
    }

    /// Applies a local change and returns the message to push to the peers.
    pub(super) fn publish(&mut self, change: Change, now: Now) -> Push {
        match &mut self.replication {
            Replication::Described(described) => Push::Message(described.publish(change)),
            Replication::Careful(careful) => Push::Record(careful.publish(change, now.wall_ms)),
        }
    }

    /// Applies a peer's push. Changes from the other variant are ignored.
    pub(super) fn receive(&mut self, push: Push, now: Now) {
        match (&mut self.replication, push) {
            (_, Push::Heard(sessions)) => {
                for (session, timeout_ms) in sessions {
                    self.leases.record_remote_heartbeat(&session, timeout_ms, 0, now.ms);
                }
            }
            (Replication::Described(described), Push::Message(message)) => {
                let instance = message.change.instance.clone();
                if described.receive(message) {
                    self.record_registration(instance, now);
                }
            }
            (Replication::Careful(careful), Push::Record(record)) => {
                let instance = record.change.instance.clone();
                if careful.merge(record, now.wall_ms) {
                    self.record_registration(instance, now);
                }
            }
            _ => {}
        }
    }

    /// Treats a registration as a heartbeat of its session.
    fn record_registration(&mut self, instance: Option<Instance>, now: Now) {
        if let Some(instance) = instance {
            self.leases.record_remote_heartbeat(&instance.session, instance.timeout_ms, 0, now.ms);
        }
    }

    /// Builds the next pull request for a peer.
    pub(super) fn pull(&self) -> Pull {
        match &self.replication {
            Replication::Described(described) => Pull::Newer(described.version()),
            Replication::Careful(careful) => {
                Pull::Compare { digest: careful.digest(), summary: careful.summary() }
            }
        }
    }

    /// Responds to a peer's pull. Returns `None` if the peer runs the other variant.
    pub(super) fn handle_pull(&self, pull: &Pull, now: Now) -> Option<PullResponse> {
        let answer = match (&self.replication, pull) {
            (Replication::Described(described), Pull::Newer(version)) => {
                PullResult::Newer(described.newer_than(*version))
            }
            (Replication::Careful(careful), Pull::Compare { digest, summary }) => {
                if careful.digest() == *digest {
                    PullResult::Same
                } else {
                    PullResult::Difference(careful.difference(summary))
                }
            }
            _ => return None,
        };

        // Attach the heartbeats of the returned instances, so that the peer can tell which are
        // alive.
        let changes: Vec<&Change> = match &answer {
            PullResult::Newer(CatchUp::Messages(messages)) => {
                messages.iter().map(|message| &message.change).collect()
            }
            PullResult::Newer(CatchUp::All { list, .. }) => list.iter().collect(),
            PullResult::Difference(difference) => {
                difference.give.iter().map(|record| &record.change).collect()
            }
            PullResult::Same => Vec::new(),
        };
        let heard = changes
            .into_iter()
            .filter_map(|change| change.instance.as_ref())
            .map(|instance| {
                let ago_ms = self.leases.heartbeat_age_ms(&instance.session, now.ms);
                (instance.session.clone(), instance.timeout_ms, ago_ms)
            })
            .collect();

        Some(PullResponse { answer, heard })
    }

    /// Applies the response to a pull, and returns the changes that the peer lacks.
    pub(super) fn apply_pull(&mut self, pulled: PullResponse, now: Now) -> Vec<Push> {
        for (session, timeout_ms, ago_ms) in &pulled.heard {
            self.leases.record_remote_heartbeat(session, *timeout_ms, *ago_ms, now.ms);
        }

        match (&mut self.replication, pulled.answer) {
            (Replication::Described(described), PullResult::Newer(newer)) => {
                described.catch_up(newer);
                Vec::new()
            }
            (Replication::Careful(careful), PullResult::Difference(difference)) => {
                for record in difference.give {
                    careful.merge(record, now.wall_ms);
                }
                careful.records(&difference.want).into_iter().map(Push::Record).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Handles expired sessions. The `described` variant deletes their instances. The `careful`
    /// variant only hides them, so that they reappear when heartbeats resume, and deletes them once
    /// they are old.
    pub(super) fn expire(&mut self, now: Now) {
        let Replica { replication, leases } = self;
        match replication {
            Replication::Described(described) => {
                let is_expired = |instance: &Instance| !leases.is_alive(&instance.session, now.ms);
                let list = described.list().iter().filter(|(_, instance)| is_expired(instance));
                let expired: Vec<Key> = list.map(|(key, _)| key.clone()).collect();
                for key in &expired {
                    described.evict(key);
                }
                leases.collect_garbage(now.ms, |_| false);
            }
            Replication::Careful(careful) => {
                careful.collect_garbage(now.wall_ms, |instance| {
                    leases.is_alive(&instance.session, now.ms)
                });
                let needed: std::collections::BTreeSet<&str> =
                    careful.list().map(|(_, instance)| instance.session.as_str()).collect();
                leases.collect_garbage(now.ms, |session| needed.contains(session));
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeMap;

    use super::{Change, Form, Instance, Key, Now, Pull, Replica};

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

    fn pair(form: Form) -> (Replica, Replica) {
        let mut a = Replica::new(form, 1);
        let b = Replica::new(form, 2);
        a.leases.record_heartbeat("s1", 1_000, 0);
        (a, b)
    }

    fn pull(to: &mut Replica, from: &mut Replica, time: Now) {
        let pulled = from.handle_pull(&to.pull(), time).unwrap();
        for push in to.apply_pull(pulled, time) {
            from.receive(push, time);
        }
    }

    #[test]
    fn the_next_pull_recovers_a_lost_push() {
        for form in [Form::Described, Form::Careful] {
            let (mut a, mut b) = pair(form);
            a.publish(change("1", true), now(0));
            pull(&mut b, &mut a, now(500));
            assert_eq!(b.visible_instances(now(999)), a.visible_instances(now(999)), "{form:?}");
            assert!(
                b.visible_instances(now(1_000)).is_empty(),
                "the lease starts when the heartbeat was received"
            );

            b.receive(super::Push::Heard(vec![("s1".into(), 1_000)]), now(900));
            assert_eq!(b.visible_instances(now(1_899)).len(), 1);
        }
    }

    #[test]
    fn instances_that_expired_in_a_partition_return_only_in_the_careful_variant() {
        for (form, expected) in [(Form::Described, 0), (Form::Careful, 1)] {
            let (mut a, mut b) = pair(form);
            let push = a.publish(change("1", true), now(0));
            b.receive(push, now(0));

            // `b` is partitioned, while the provider keeps sending heartbeats to `a`.
            b.expire(now(2_000));
            assert!(b.visible_instances(now(2_000)).is_empty());

            a.leases.record_heartbeat("s1", 1_000, 2_500);
            let heartbeats = super::Push::Heard(a.leases.take_direct());
            b.receive(heartbeats, now(2_500));
            pull(&mut b, &mut a, now(2_600));
            assert_eq!(b.visible_instances(now(2_600)).len(), expected, "{form:?}");
            assert_eq!(a.visible_instances(now(2_600)).len(), 1);
        }
    }

    #[test]
    fn messages_from_the_other_variant_are_ignored() {
        let (mut a, _) = pair(Form::Careful);
        let push = a.publish(change("1", true), now(0));

        let mut other = Replica::new(Form::Described, 2);
        other.receive(push, now(0));
        assert!(other.visible_instances(now(0)).is_empty());
        assert_eq!(other.handle_pull(&a.pull(), now(0)), None);
        assert!(matches!(other.pull(), Pull::Newer(0)));
    }
}
