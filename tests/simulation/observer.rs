//! Watches every node after each step, and passes what it sees to the checker.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Once};
use std::time::Duration;

use parking_lot::Mutex;
use roost::node::{Delivery, Node};
use roost::tree::Tree;
use roost::types::{Error, NodeId, Zxid};
use roost::watch::{Filter, Message, WatchKind};
use tokio::time::sleep;

use crate::check::Checker;
use crate::world::World;

/// How long a subscriber waits before it retries on a node that has no state yet.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How often in a row the slow subscriber pauses while it is behind. A resumed subscription may get
/// only two events per delivery, and would otherwise not catch up before the run ends.
const LAGGING_PAUSES_MAX: usize = 50;

thread_local! {
    /// The messages of the panics on this thread. The runtime catches panics in a node's tasks, so
    /// they would otherwise not fail the run.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Installs the panic hook that records into `PANICS`, and clears the panics of earlier runs.
fn record_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANICS.with_borrow_mut(|panics| panics.push(info.to_string()));
            previous_hook(info);
        }));
    });

    PANICS.take();
}

/// A delivery that a subscriber task passes on to the checker.
enum Received {
    Snapshot(u64),
    Messages(Vec<Message>, u64),
}

/// A subscriber to the whole tree on one node. It resumes from its last zxid when the node
/// restarts.
struct Subscriber {
    node: NodeId,

    /// How often the node had been started when the subscription began.
    incarnation: u64,

    /// The zxid up to which the subscriber has received all changes.
    upto: Option<u64>,
    inbox: Arc<Mutex<Vec<Received>>>,
    /// How long the subscriber pauses after each delivery, in ms.
    pace_ms: u64,
}

impl Subscriber {
    fn step(&mut self, world: &World, checker: &mut Checker) {
        let deliveries = std::mem::take(&mut *self.inbox.lock());
        for delivery in deliveries {
            match delivery {
                Received::Snapshot(zxid) => {
                    checker.record_snapshot(self.node, zxid);
                    self.upto = Some(zxid);
                }
                Received::Messages(messages, upto) => {
                    checker.record_delivery(self.node, &messages, upto);
                    self.upto = Some(upto);
                }
            }
        }

        // Subscribe again after every start of the node.
        if self.incarnation != world.starts(self.node)
            && let Some(node) = world.node(self.node)
        {
            self.incarnation = world.starts(self.node);
            self.inbox = Arc::default();
            let inbox = self.inbox.clone();
            let since = self.upto.map(Zxid);
            let pace_ms = self.pace_ms;
            drop(world.spawn_on(self.node, |_| subscribe(node, since, inbox, pace_ms)));
        }
    }
}

/// Subscribes to the whole tree and pushes every delivery into `inbox`.
async fn subscribe(
    node: Node,
    since: Option<Zxid>,
    inbox: Arc<Mutex<Vec<Received>>>,
    pace_ms: u64,
) {
    let everything = Filter { path: roost::types::ZnodePath::root(), kind: WatchKind::Subtree };
    let mut subscription = loop {
        match node.subscribe(vec![everything.clone()], since, 0) {
            Ok(subscription) => break subscription,
            // The node has no state yet.
            Err(Error::NoLeader | Error::NotInitialized) => sleep(RETRY_DELAY).await,
            Err(_) => return,
        }
    };

    let mut lagging_pauses = 0;
    while let Some(delivery) = subscription.next(Duration::from_millis(100)).await {
        let received = match delivery {
            Delivery::Snapshot { tree, .. } => Received::Snapshot(tree.zxid().0),
            Delivery::Messages { messages, upto, .. } => Received::Messages(messages, upto.0),
            Delivery::Idle { upto } => Received::Messages(Vec::new(), upto.0),
        };
        let (Received::Snapshot(upto) | Received::Messages(_, upto)) = received;
        inbox.lock().push(received);

        lagging_pauses = if upto < node.local().zxid().0 { lagging_pauses + 1 } else { 0 };
        if pace_ms > 0 && lagging_pauses <= LAGGING_PAUSES_MAX {
            // This sleeps in simulated time.
            tokio::time::sleep(Duration::from_millis(pace_ms)).await;
        }
    }
}

pub(crate) struct Observer {
    subscribers: BTreeMap<NodeId, Subscriber>,
    /// The newest state seen on any node. It includes every acknowledged write.
    pub(crate) latest: Arc<Tree>,
}

impl Observer {
    pub(crate) fn new() -> Observer {
        record_panics();
        Observer { subscribers: BTreeMap::new(), latest: Arc::default() }
    }

    /// Checks every node. Call this after each step of the world.
    pub(crate) fn step(&mut self, world: &World, checker: &mut Checker) {
        for id in world.ids() {
            let subscriber = self.subscribers.entry(id).or_insert_with(|| Subscriber {
                node: id,
                incarnation: 0,
                upto: None,
                inbox: Arc::default(),
                // One subscriber is slow, so that its mailbox can overflow.
                pace_ms: if id == 3 { world.seed % 8 * 100 } else { 0 },
            });
            subscriber.step(world, checker);

            let Some(node) = world.node(id) else { continue };
            if let Some(reason) = node.fatal() {
                checker.violation(format!("node {id} has stopped by itself: {reason}"));
            }

            let tree = node.local();
            checker.check_node(world.now_us, id, world.starts(id), &tree);
            if tree.zxid() > self.latest.zxid() {
                self.latest = tree;
            }

            let leadership = node.leadership();
            if leadership.leader == Some(id) {
                checker.record_leader(id, leadership.term);
            }
        }

        // A copy of the only node is a second cluster, which has its own leader.
        for (id, copy) in world.copies().into_iter().filter(|_| world.ids().len() > 1) {
            if copy.is_ok_and(|copy| copy.cluster().local_status().state == "leader") {
                checker.violation(format!("a copy of node {id} leads"));
            }
        }
        for panic in PANICS.take() {
            checker.violation(panic);
        }
    }

    /// Describes a node that has not caught up, or whose subscriber has not.
    pub(crate) fn straggler(&self, world: &World) -> Option<String> {
        let latest = self.latest.zxid().0;
        world.ids().into_iter().find_map(|id| {
            let upto = self.subscribers.get(&id).and_then(|subscriber| subscriber.upto);
            if !world.is_ready(id) {
                return Some(format!("node {id} is not ready"));
            }
            (upto != Some(latest))
                .then(|| format!("the subscriber of node {id} is at {upto:?} instead of {latest}"))
        })
    }
}
