//! Watchers that see what clients of other protocols write.

use super::Context;
use super::contender::SERVICE;
use super::endpoints::Protocol;
use crate::workload::watch::{self, Participant, Subscribers};

/// The parent of the watched keys, as an etcd key and as a znode path.
const KEY_ROOT: &str = "watch";
pub(super) const ZNODE_ROOT: &str = "/etcd/watch";

/// The writers pause longer than in the `watch` workload, to leave CPU time for the other clients.
const WRITE_PAUSE_MS_MAX: u64 = 200;

const WRITERS: [Protocol; 3] = [Protocol::Http, Protocol::ZooKeeper, Protocol::Etcd];
const SUBSCRIBERS: [Protocol; 5] = [
    Protocol::Http,
    Protocol::ZooKeeper,
    Protocol::Etcd,
    Protocol::EtcdWithoutPrevKv,
    Protocol::EtcdWithoutPrevKv,
];

/// Runs the `watch` workload on one set of keys, with writers and subscribers in all protocols.
pub(super) async fn watch_keys(context: Context) -> Result<(), String> {
    let writers = create_participants(&context, &WRITERS)?;
    let subscribers = create_participants(&context, &SUBSCRIBERS)?;

    let watched = watch::run_with(&context.world, writers, subscribers, WRITE_PAUSE_MS_MAX).await?;
    context.recorded().watched = Some(watched);
    Ok(())
}

fn create_participants(
    context: &Context,
    protocols: &[Protocol],
) -> Result<Vec<Participant>, String> {
    let mut participants = Vec::new();
    for (number, protocol) in (0..).zip(protocols) {
        let (root, name_prefix) = match protocol {
            Protocol::Http | Protocol::ZooKeeper => (ZNODE_ROOT, "="),
            Protocol::Etcd | Protocol::EtcdWithoutPrevKv => (KEY_ROOT, ""),
        };
        let clients = context.endpoints.clients(*protocol, context.world.site(number))?;
        participants.push(Participant { clients, root: root.to_owned(), name_prefix });
    }
    Ok(participants)
}

/// etcd watchers of the contenders' service, whose instances the nemesis hides and restores. One
/// watcher sees the instances of all protocols, and the other only those of etcd clients.
pub(super) struct ServiceWatchers(Vec<(Participant, Subscribers)>);

impl ServiceWatchers {
    pub(super) fn start(context: &Context) -> Result<ServiceWatchers, String> {
        let mut watchers = Vec::new();
        for (number, root) in (0..).zip([format!("roost/{SERVICE}"), format!("service/{SERVICE}")])
        {
            let site = context.world.site(number);
            let clients = context.endpoints.clients(Protocol::EtcdWithoutPrevKv, site)?;
            let participant = Participant { clients, root, name_prefix: "" };
            let subscribers = Subscribers::start(&context.world, vec![participant.clone()]);
            watchers.push((participant, subscribers));
        }
        Ok(ServiceWatchers(watchers))
    }

    /// Waits until the watchers have caught up, and records what they received.
    pub(super) async fn finish(self, context: &Context) {
        for (participant, subscribers) in self.0 {
            let root = participant.root.clone();
            let replay = subscribers.finish(participant).await;
            context.recorded().service_watches.insert(root, replay);
        }
    }
}
