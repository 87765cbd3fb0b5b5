//! Detects when this node's state is stale, meaning that no quorum has confirmed it for longer than
//! an election takes.
//!
//! One task per node reaches the verdict, and all subscribers share it. It comes about a second
//! before the node counts as [isolated](crate::node::NodeCluster::is_isolated), so subscribers
//! learn the reason before they are disconnected. Unlike isolation, it also covers a node that
//! hears from the leader but cannot keep up with it.
//!
//! That task may hang together with the rest of the node, so the watchdog can also mark the state
//! as stale, from its own thread.

use std::sync::Arc;

use parking_lot::Mutex;

use roost_core::types::{Error, Zxid};

use crate::node::{Consistency, Node, NodeWatching};
use crate::ordered_watch;

/// How many consecutive checks must disagree with the verdict to change it. After a process pause,
/// the first checks run before the leader's next message arrives. After a recovery, the delay lets
/// subscribers take the changes that they have missed.
const CONSECUTIVE_CHECKS: u32 = 3;

/// How current this node's state is, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Current,
    /// The state is stale, but a linearizable read may succeed: the node hears from a quorum, or
    /// has only just started.
    Behind,
    /// The node hears from no quorum, or has withdrawn because it is stuck.
    NoQuorum,
}

pub(crate) struct Staleness {
    /// Only changed while `history` is locked, except by [`Staleness::marker`].
    verdict: Arc<ordered_watch::Sender<Verdict>>,
    history: Mutex<History>,
}

/// The latest times that consensus has reported. Consensus forgets them when the node's role
/// changes, which would make every former leader look stale.
struct History {
    /// When the state was last known to be current.
    current_at_ms: Option<u64>,
    /// When this node last heard from a quorum, or else when it started or joined its cluster.
    quorum_at_ms: u64,
    /// The number of consecutive checks that disagreed with the verdict.
    disagreements: u32,
    /// Whether this node has served clients before, in this process or an earlier one.
    has_served: bool,
    /// When the state last became current after a restart or an outage.
    recovered_at_ms: Option<u64>,
}

impl Staleness {
    pub(crate) fn new(now_ms: u64, is_restart: bool) -> Staleness {
        let history = History {
            current_at_ms: None,
            quorum_at_ms: now_ms,
            disagreements: 0,
            has_served: is_restart,
            recovered_at_ms: None,
        };
        Staleness {
            verdict: Arc::new(ordered_watch::channel(Verdict::Behind).0),
            history: Mutex::new(history),
        }
    }

    /// Returns a function that marks the state as stale, without waiting for the node's tasks.
    pub(crate) fn marker(&self) -> impl Fn() + Send + use<> {
        let verdict = self.verdict.clone();
        move || {
            verdict.send_if_modified(|previous| {
                std::mem::replace(previous, Verdict::NoQuorum) != Verdict::NoQuorum
            });
        }
    }

    fn verdict(&self) -> Verdict {
        *self.verdict.borrow()
    }

    fn publish(&self, history: &mut History, verdict: Verdict, now_ms: u64) {
        if verdict == Verdict::Current && self.verdict() != Verdict::Current {
            history.recovered_at_ms = history.has_served.then_some(now_ms);
            history.has_served = true;
        }

        history.disagreements = 0;
        self.verdict.send_if_modified(|previous| std::mem::replace(previous, verdict) != verdict);
    }

    async fn wait_for(&self, predicate: impl Fn(&Verdict) -> bool) {
        self.verdict.subscribe().wait_for(predicate).await.expect("`self` holds the sender");
    }
}

impl History {
    /// Records what consensus currently reports, and returns the verdict that follows from it.
    fn check(&mut self, node: &Node) -> Verdict {
        let now_ms = node.now_ms();
        let to_time = |age_ms: u64| now_ms.saturating_sub(age_ms);
        self.current_at_ms = self.current_at_ms.max(node.consensus().age_ms().map(to_time));

        // A node without a cluster has no quorum to lose.
        let quorum_age_ms =
            if node.cluster_id().is_some() { node.consensus().leader_age_ms() } else { Some(0) };
        self.quorum_at_ms = self.quorum_at_ms.max(quorum_age_ms.map_or(0, to_time));

        let is_recent = |at_ms: u64| now_ms.saturating_sub(at_ms) <= node.timing().stale_ms;
        if node.withdrawn_stage().is_some() {
            Verdict::NoQuorum
        } else if self.current_at_ms.is_some_and(is_recent) {
            Verdict::Current
        } else if is_recent(self.quorum_at_ms) {
            Verdict::Behind
        } else {
            Verdict::NoQuorum
        }
    }
}

impl NodeWatching<'_> {
    /// Returns whether this node's state is stale: no quorum has confirmed it for longer than an
    /// election takes, or since the node started.
    pub fn is_stale(self) -> bool {
        self.latest_verdict() != Verdict::Current
    }

    /// Waits until [`is_stale`](NodeWatching::is_stale) returns `is_stale`. This method is cancel
    /// safe.
    pub async fn wait_for_staleness(self, is_stale: bool) {
        let staleness = &self.node.inner.health.staleness;
        staleness.wait_for(|verdict| (*verdict != Verdict::Current) == is_stale).await;
    }

    /// Returns the milliseconds since this node's state was last known to be current, or `None` if
    /// it has not been since the node started.
    pub fn state_age_ms(self) -> Option<u64> {
        let mut history = self.node.inner.health.staleness.history.lock();
        history.check(self.node);
        history.current_at_ms.map(|at_ms| self.node.now_ms().saturating_sub(at_ms))
    }

    /// Returns the milliseconds since a restart or an outage last kept subscribers away from this
    /// node, which is 0 while it still does. Returns `None` if that has never happened.
    pub(crate) fn since_outage_ms(self) -> Option<u64> {
        let is_stale = self.is_stale();
        let history = self.node.inner.health.staleness.history.lock();
        if is_stale {
            return history.has_served.then_some(0);
        }
        history.recovered_at_ms.map(|at_ms| self.node.now_ms().saturating_sub(at_ms))
    }

    /// Waits until this node has applied every write that was acknowledged before the call.
    ///
    /// This is a linearizable read that outlasts an election, but fails with `NoLeader` as soon as
    /// the node has lost its quorum, so that a new subscriber can try another node.
    pub async fn catch_up(self) -> Result<(), Error> {
        let staleness = &self.node.inner.health.staleness;
        if self.latest_verdict() == Verdict::NoQuorum {
            return Err(Error::NoLeader);
        }

        tokio::select! {
            biased;
            view = self.node.read(Consistency::Linearizable, Zxid(0)) => view?,
            () = staleness.wait_for(|verdict| *verdict == Verdict::NoQuorum) => {
                return Err(Error::NoLeader);
            }
        };

        // Otherwise the new subscriber would be told that the state that it just got is stale.
        if staleness.verdict() != Verdict::Current {
            staleness.publish(&mut staleness.history.lock(), Verdict::Current, self.node.now_ms());
        }
        Ok(())
    }

    /// Returns the verdict, including a recovery that the task has not published yet.
    fn latest_verdict(self) -> Verdict {
        let staleness = &self.node.inner.health.staleness;
        if staleness.verdict() != Verdict::Current {
            let mut history = staleness.history.lock();
            let verdict = history.check(self.node);
            if verdict < staleness.verdict() {
                staleness.publish(&mut history, verdict, self.node.now_ms());
            }
        }
        staleness.verdict()
    }
}

/// Periodically checks how current the node's state is, and publishes the verdict.
pub(super) async fn run(node: Node) {
    let staleness = &node.inner.health.staleness;
    loop {
        tokio::time::sleep(node.timing().check).await;
        node.watching().track_members();

        let mut history = staleness.history.lock();
        let verdict = history.check(&node);
        if verdict == staleness.verdict() {
            history.disagreements = 0;
        } else {
            history.disagreements += 1;
        }

        if history.disagreements >= CONSECUTIVE_CHECKS {
            staleness.publish(&mut history, verdict, node.now_ms());
        }
    }
}
