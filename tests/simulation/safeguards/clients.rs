//! Clients that stay at one node, and count everything that goes wrong for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost::node::{Consistency, Node, Request};
use roost::types::{NodeId, Op, Reply, SessionId, Zxid};
use tokio::time::{sleep, timeout};

use crate::ops::submit_ok;
use crate::world::World;

pub(super) const SESSION_TIMEOUT_MS: u32 = 6_000;
/// The pause between two requests of one client.
const PAUSE: Duration = Duration::from_millis(250);
/// How long a client waits for a response.
const PATIENCE: Duration = Duration::from_secs(10);

/// How often each kind of failure has occurred. Clones share the counts.
#[derive(Clone, Default)]
pub(super) struct Failures(Arc<Mutex<BTreeMap<&'static str, u64>>>);

impl Failures {
    fn record_if(&self, has_failed: bool, kind: &'static str) {
        if has_failed {
            *self.0.lock().entry(kind).or_default() += 1;
        }
    }

    pub(super) fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.0.lock().clone()
    }
}

pub(super) fn open_session(world: &mut World, id: NodeId) -> SessionId {
    let open = Op::OpenSession { timeout_ms: SESSION_TIMEOUT_MS, password: [0; 16], owner: None };
    match world.run_on(id, |node| submit_ok(node, open)) {
        Reply::Session { session, .. } => session,
        other => panic!("{other:?}"),
    }
}

/// Starts the clients of the node `id`.
pub(super) fn start(world: &mut World, id: NodeId, has_writer: bool, failures: &Failures) {
    let session = open_session(world, id);
    world.spawn_on(id, |node| renew(node, session, failures.clone()));
    world.spawn_on(id, |node| read(node, failures.clone()));
    world.spawn_on(id, |node| poll_health(node, failures.clone()));
    if has_writer {
        world.spawn_on(id, |node| write(node, failures.clone()));
    }
}

async fn pause(duration: Duration) {
    // This sleeps in simulated time.
    sleep(duration).await;
}

async fn renew(node: Node, session: SessionId, failures: Failures) {
    loop {
        let renewal = node.sessions().renew(session).await;
        failures.record_if(renewal == Ok(false), "lost session");

        let interval = Duration::from_millis(u64::from(SESSION_TIMEOUT_MS / 3));
        pause(if renewal.is_ok() { interval } else { PAUSE }).await;
    }
}

async fn read(node: Node, failures: Failures) {
    loop {
        let response = timeout(PATIENCE, node.read(Consistency::Linearizable, Zxid(0))).await;
        failures.record_if(!matches!(response, Ok(Ok(_))), "failed read");
        pause(PAUSE).await;
    }
}

async fn write(node: Node, failures: Failures) {
    loop {
        let request = Request::new(SessionId::NONE, Vec::new(), Op::NOOP);
        let response = timeout(PATIENCE, node.submit(request)).await;
        failures.record_if(!matches!(response, Ok(Ok(_))), "failed write");
        pause(PAUSE).await;
    }
}

/// Stands in for a load balancer, an orchestrator, a subscriber and an open connection.
async fn poll_health(node: Node, failures: Failures) {
    loop {
        failures.record_if(node.check_ready().is_err(), "not ready");
        failures.record_if(node.stale_read_readiness().is_err(), "not ready for stale reads");
        failures.record_if(node.check_health().is_err(), "not healthy");
        failures.record_if(node.watching().is_stale(), "stale subscription");
        failures.record_if(node.cluster().is_isolated(), "closed connections");
        pause(PAUSE).await;
    }
}
