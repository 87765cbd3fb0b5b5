//! Runs a node of the AP registry, with its bus and its HTTP API.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::net::TcpListener;
use tokio::sync::watch;

use super::api;
use super::bus::{Bus, new_bus, start};
use super::record::{Instance, Key};
use super::replica::{Form, Now, Replica};
use crate::clock::{Clock, wall_ms};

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
    pub(super) bus: Bus,
    replica: Mutex<Replica>,
    view: watch::Sender<Arc<View>>,
    clock: Clock,
}

impl Node {
    /// Runs `f` on the locked replica, then notifies subscribers if the visible instances changed.
    pub(super) fn with_replica<T>(&self, f: impl FnOnce(&mut Replica, Now) -> T) -> T {
        // Ignore poisoning: every step leaves the replica consistent, even if a request panics.
        let mut replica = self.replica.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Now { ms: self.clock.now_ms(), wall_ms: wall_ms() };
        let result = f(&mut replica, now);

        let list = replica.visible_instances(now);
        self.view.send_if_modified(|shown| {
            let has_changed = shown.list != list;
            if has_changed {
                *shown = Arc::new(View { version: shown.version + 1, list });
            }
            has_changed
        });

        result
    }

    /// Refreshes the view and returns a receiver for it.
    pub(super) fn watch_view(&self) -> watch::Receiver<Arc<View>> {
        self.with_replica(|_, _| ());
        self.view.subscribe()
    }
}

/// Runs a node until the process exits. Fails with a one-line message for the user.
pub async fn serve(options: Options) -> Result<(), String> {
    let Options { node, form, listen, peers } = options;
    let listener = TcpListener::bind(listen)
        .await
        .map_err(|err| format!("cannot listen on {listen}: {err}"))?;

    let (bus, queues) = new_bus(&peers);
    let node = Arc::new(Node {
        id: node,
        bus,
        replica: Mutex::new(Replica::new(form, node)),
        view: watch::Sender::new(Arc::default()),
        clock: Clock::start(),
    });
    start(&node, queues)?;

    axum::serve(listener, api::router(node))
        .await
        .map_err(|err| format!("the HTTP API failed: {err}"))
}
