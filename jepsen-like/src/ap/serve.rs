//! Runs a node of the AP registry, with its replication and its HTTP API.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::record::{Instance, Key};
use super::replica::{Form, Now, Replica};
use super::replication::{self, Outbox};
use super::{api, broker};
use crate::clock::{Clock, wall_ms};

/// The monotonic time at which a process starts. It is not zero, so that a heartbeat from before
/// the start does not look like a recent one.
const START_MS: u64 = 24 * 60 * 60 * 1_000;

/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct Options {
    /// The node id, from 1 to 255. Must be unique in the cluster.
    pub node: u8,
    /// The replication variant. Must be the same on all nodes.
    pub form: Form,
    /// The address to listen on, for both clients and peers.
    pub listen: SocketAddr,
    /// The `host:port` of each peer.
    pub peers: Vec<String>,
}

/// A snapshot of the instances that a node serves to clients.
#[derive(Debug, Default)]
pub(super) struct View {
    /// Incremented whenever `list` changes. Local to this node.
    pub(super) version: u64,
    pub(super) list: BTreeMap<Key, Instance>,
}

/// A running node.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: u8,
    pub(super) outbox: Outbox,
    replica: Mutex<Replica>,
    view: watch::Sender<Arc<View>>,
    clock: Clock,
}

pub(super) fn read_clocks(clock: Clock) -> Now {
    Now { ms: START_MS + clock.now_ms(), wall_ms: wall_ms() }
}

impl Node {
    pub(super) fn new(id: u8, form: Form, outbox: Outbox) -> Node {
        Node {
            id,
            outbox,
            replica: Mutex::new(Replica::new(form, id)),
            view: watch::Sender::new(Arc::default()),
            clock: Clock::start(),
        }
    }

    /// Runs `f` on the locked replica. Use [`Node::update`] if `f` changes what clients can see.
    pub(super) fn with_replica<T>(&self, f: impl FnOnce(&mut Replica, Now) -> T) -> T {
        // Ignore poisoning: every step leaves the replica consistent, even if a request panics.
        let mut replica = self.replica.lock().unwrap_or_else(PoisonError::into_inner);
        f(&mut replica, read_clocks(self.clock))
    }

    /// Runs `f` on the locked replica, then notifies subscribers if the visible instances changed.
    pub(super) fn update<T>(&self, f: impl FnOnce(&mut Replica, Now) -> T) -> T {
        self.with_replica(|replica, now| {
            let result = f(replica, now);

            let visible = replica.visible_instances(now);
            self.view.send_if_modified(|shown| {
                let has_changed =
                    !shown.list.iter().eq(visible.iter().map(|(key, it)| (*key, *it)));
                if has_changed {
                    let list = visible.iter().map(|(key, it)| ((*key).clone(), (*it).clone()));
                    *shown = Arc::new(View { version: shown.version + 1, list: list.collect() });
                }
                has_changed
            });
            result
        })
    }

    /// Returns a receiver for the view.
    pub(super) fn watch_view(&self) -> watch::Receiver<Arc<View>> {
        self.view.subscribe()
    }
}

/// Runs a node until the process exits. In the `described` variant, node 1 also serves the message
/// bus. Fails with a one-line message for the user.
pub async fn serve(options: Options) -> Result<(), String> {
    serve_with_bus(options, None).await
}

/// Like [`serve`], but uses the message bus at the address `bus`, if one is given.
pub async fn serve_with_bus(options: Options, bus: Option<String>) -> Result<(), String> {
    let Options { node: id, form, listen, peers } = options;
    let listener = TcpListener::bind(listen)
        .await
        .map_err(|err| format!("cannot listen on {listen}: {err}"))?;

    let http = replication::http_client()?;
    let outbox = match form {
        Form::Described => Outbox::default(),
        Form::Careful => Outbox::to_peers(&http, &peers),
    };
    let node = Arc::new(Node::new(id, form, outbox));

    let mut router = api::router(Arc::clone(&node));
    let mut tasks = JoinSet::new();
    tasks.spawn(replication::expire_loop(Arc::clone(&node)));
    match form {
        Form::Described => {
            let bus_addrs = match bus {
                Some(addr) => vec![addr],
                None if id == 1 => {
                    let own = vec![listen.to_string()];
                    let all = [own.clone(), peers].concat();
                    router = router.merge(broker::embedded(all, &mut tasks)?);
                    own
                }
                // One of the peers is node 1.
                None => peers,
            };
            tasks.spawn(replication::bus_loop(node, http, bus_addrs));
        }
        Form::Careful => {
            for peer in peers {
                let url = format!("http://{peer}");
                tasks.spawn(replication::anti_entropy_loop(Arc::clone(&node), http.clone(), url));
            }
            tasks.spawn(replication::forward_heartbeats(node));
        }
    }

    axum::serve(listener, router).await.map_err(|err| format!("the HTTP API failed: {err}"))
}
