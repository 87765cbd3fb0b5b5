//! The node: the handle that all interfaces use. It turns requests into log entries, and applied entries into answers and
//! notifications. It knows neither the protocols of clients, nor openraft, nor sled.
//!
//! ```text
//! submit ─▶ Outbox (seq given) ─▶ forward ─▶ leader's batcher ─▶ Consensus ─▶ every node applies
//!              ▲                                                                   │
//!              └────────── answer, from this node's own apply ◀── Applier ◀────────┘
//! ```
//!
//! Every queue is bounded. If the outbox, the waiting reads, the renewals or the subscriptions are full, the client gets `Busy`. If too many
//! entries are in flight, the lanes of the leader fill, then the streams from other nodes are not read, and their outboxes fill. A
//! subscriber that is too slow gets a reset.
//!
//! A node has a common core (`apply`, `journal`, `writing`, `barrier`, `peers`, `tasks`, `time`) and six parts, each in a folder. Each part
//! owns its state and its tasks, and uses only the core and the parts above it in the list `parts!`. `start`, `serve` and `housekeeping`
//! connect all of them.

mod access;
mod apply;
mod barrier;
mod cluster;
mod housekeeping;
mod instances;
mod journal;
mod monitoring;
mod peers;
mod serve;
mod sessions;
mod start;
mod tasks;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod time;
mod watching;
mod writing;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngCore;
use rand::rngs::StdRng;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use access::AccessState;
use apply::applier::{Applier, Progress};
use apply::outbox::{self, Waiter};
use barrier::Barrier;
use cluster::ClusterState;
use instances::InstancesState;
use monitoring::MonitoringState;
use peers::Peers;
use sessions::SessionsState;
use watching::subscription::SubscriptionBudget;

use crate::blocking;
use crate::limits::PARENT_PATH_BYTES_MAX;
use crate::raft::{Consensus, Leadership, Snapshots};
use crate::storage::WalHandle;
use crate::tree::Tree;
use crate::types::{ClusterId, Error, Failure, Feature, NodeId, Op, Origin, Reply, Zxid};

pub use crate::tree::PRINT_MARK;
/// A request of a client, from any interface. The node sets its origin.
pub use crate::types::Txn as Request;
pub use access::admit::reach_of;
pub use access::anonymous_clients::{
    AccessChange, AllAnonymousClients, AnonymousClient, ClientStream,
};
pub use access::founder::Founder;
pub use access::login::{NewToken, Purpose, SASL_REALM, md5, new_secret, sasl_hash};
pub use access::permit::may_follow;
pub use apply::applier::Tasks;
pub use apply::channels::{CloseReason, Inbox};
pub use cluster::addresses::Addresses;
pub use cluster::identity::Identity;
pub use instances::overrides::drain::{DrainProgress, Draining, Leaving, drain_of, may_drain};
pub use instances::overrides::effects::preview as planned_effects;
pub use instances::owners::{Owners, OwningConnection};
pub use journal::audit::AuditLine;
pub use journal::audit_file::AuditFile;
pub use journal::change::on_behalf;
pub use journal::deletions::{DeletedZnode, Deletion};
pub use journal::departures::{Departure, HIDDEN_WITHOUT, Losing};
pub use journal::history::{Happened, Happening};
pub use journal::missed_writes::MissedWrites;
pub use journal::totals::{MinuteTotals, TotalsByMinute};
pub use monitoring::checkup::Surroundings;
pub use monitoring::gauges::Measures;
pub use monitoring::samples::{SAMPLE_INTERVAL_MS, SAMPLED, Sample};
pub use sessions::disconnect::grace_ms;
pub use sessions::protection::StillSilent;
pub use sessions::shares::AnswerMemory;
pub use start::{NodeOptions, StartError, Storage};
pub use watching::channel::{Channel, OwnWatches};
pub use watching::followers::{Follower, Followers};
pub use watching::recent::{Recent, Zxids};
pub use watching::subscription::{Delivery, ResetReason, Subscription, WatchList};

macro_rules! parts {
    ($($(#[$doc:meta])* $name:ident: $part:ident,)*) => {
        $(
            $(#[$doc])*
            #[derive(Clone, Copy)]
            pub struct $part<'a> {
                node: &'a Node,
            }
        )*

        impl Node {
            $(
                $(#[$doc])*
                pub fn $name(&self) -> $part<'_> {
                    $part { node: self }
                }
            )*
        }
    };
}

parts! {
    /// Who clients are, what they may do, and the record of what they did.
    access: NodeAccess,
    /// The members of the cluster, and whether this node is in contact with them.
    cluster: NodeCluster,
    /// What happens to registered instances: health checks, drains and overrides.
    instances: NodeInstances,
    /// Opening, keeping and ending sessions.
    sessions: NodeSessions,
    /// Recent changes, and who follows them.
    watching: NodeWatching,
    /// What operators see of the node.
    monitoring: NodeMonitoring,
}

/// How long a write or a linearizable read may wait for a leader and a majority.
pub const REQUEST_PATIENCE: Duration = Duration::from_secs(30);

/// The replicated result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnResult {
    /// The transaction.
    pub zxid: Zxid,
    /// Its result.
    pub result: Result<Reply, Failure>,
}

/// The name of a metric, and its value. `metrics` has the meaning.
pub type Gauge = (&'static str, f64);

/// How current the state for a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// As new as any write that was acknowledged anywhere before the read began. Needs a majority.
    Linearizable,
    /// This node's state, if it contains a given zxid.
    Sequential,
    /// This node's state.
    Stale,
}

/// The state for a read, at one zxid. It never changes.
#[derive(Clone)]
pub struct View {
    /// The state.
    pub tree: Arc<Tree>,
    /// For stale reads, the maximum age of the state, ms. `None` if this node has heard from no leader since its start.
    pub age_ms: Option<u64>,
}

/// A running node. A clone is another handle to it.
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

struct Inner {
    applier: Arc<Applier>,
    consensus: Consensus,
    peers: Arc<Peers>,
    barrier: Barrier,
    /// From where the cluster's clock goes on.
    anchor: Mutex<time::Anchor>,
    wal: WalHandle,
    snapshots: Arc<Snapshots>,
    random: Mutex<StdRng>,
    stop: CancellationToken,
    tasks: TaskTracker,
    /// The first task that has ended too early.
    ended: OnceLock<&'static str>,
    access: AccessState,
    cluster: ClusterState,
    instances: InstancesState,
    sessions: SessionsState,
    watching: SubscriptionBudget,
    monitoring: MonitoringState,
    #[cfg(any(test, feature = "testing"))]
    rivals: Mutex<Vec<Request>>,
}

impl Node {
    /// Returns this node's id.
    pub fn id(&self) -> NodeId {
        self.inner.applier.node
    }

    /// Returns the id of this node's cluster, if it belongs to one.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.inner.cluster.membership.cluster_id()
    }

    /// Returns this node's current state. Never waits.
    pub fn local(&self) -> Arc<Tree> {
        self.inner.applier.root()
    }

    /// Returns the last log index in this node's state. Read it before [`Node::local`], which is then at least as new.
    pub fn applied(&self) -> Option<u64> {
        self.inner.applier.progress().borrow().index
    }

    /// Returns a random number, from the node's one seeded source.
    pub fn random(&self) -> u64 {
        self.inner.random.lock().next_u64()
    }

    fn random_bytes<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.inner.random.lock().fill_bytes(&mut bytes);
        bytes
    }

    /// Executes a write. Returns when it is committed and applied on this node. After `Busy` and `NoLeader`, nothing was done.
    /// After `OutcomeUnknown`, it may still be done.
    pub async fn submit(&self, mut request: Request) -> Result<TxnResult, Error> {
        self.admit_writes()?;
        self.access().admit((request.session, &request.authority), &request.op)?;
        if matches!(request.op, Op::Keys(_) | Op::Grant { .. }) {
            self.cluster().require(Feature::Keys).await?;
        }
        self.settle_key(&mut request)?;
        let _turn = self.sessions().turn_for(&request).await?;
        #[cfg(any(test, feature = "testing"))]
        self.let_rivals_go_first();
        let (waiter, answer) = tokio::sync::oneshot::channel();
        self.enqueue(&mut request, Waiter::Once(waiter))?;
        match tokio::time::timeout(REQUEST_PATIENCE, answer).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) | Err(_) => Err(Error::OutcomeUnknown),
        }
    }

    /// Refuses writes that would only wait: before the cluster exists, while stopping, and on an isolated node.
    fn admit_writes(&self) -> Result<(), Error> {
        if self.inner.stop.is_cancelled() {
            return Err(Error::Stopping);
        }
        if self.cluster_id().is_none() || self.access().founder().is_some() {
            return Err(Error::NotInitialized);
        }
        if self.cluster().is_isolated() {
            return Err(Error::NoLeader);
        }
        Ok(())
    }

    /// Adds a request to the outbox. After an error, the caller can try again.
    fn enqueue(&self, request: &mut Request, waiter: Waiter) -> Result<(), Error> {
        let path_bytes = request.op.path_bytes();
        if path_bytes > PARENT_PATH_BYTES_MAX && !self.local().has(Feature::LongNames) {
            // Members with the first version could not decode it.
            let why = format!(
                "the path is {path_bytes} bytes long: the limit is {PARENT_PATH_BYTES_MAX} until every member runs roost \
                 0.2.0 or later"
            );
            return Err(Error::Invalid { why, multi_index: None });
        }
        let incarnation = self.inner.applier.incarnation;
        request.origin = Origin { node: self.id(), incarnation, seq: 0 };
        let encoded = outbox::encode(request)?;
        self.inner.applier.outbox.lock().push(encoded, waiter)?;
        self.inner.applier.outbox_grew.notify_one();
        Ok(())
    }

    /// Returns a state to read from. The read waits until this node has applied `min_zxid`, except for `Stale`. Errors:
    /// `NotInitialized` without a state, `NoLeader` or `Timeout` if it takes too long.
    pub async fn read(&self, consistency: Consistency, min_zxid: Zxid) -> Result<View, Error> {
        if consistency == Consistency::Stale {
            return self.present();
        }
        if self.cluster_id().is_none() {
            return Err(Error::NotInitialized);
        }
        if consistency == Consistency::Linearizable && self.cluster().is_isolated() {
            return Err(Error::NoLeader);
        }
        let reading = async {
            let index = match consistency {
                Consistency::Linearizable => Some(self.inner.barrier.read_index().await?),
                _ => None,
            };
            let mut progress = self.inner.applier.progress();
            let is_there = |now: &Progress| now.index >= index && now.zxid >= min_zxid;
            progress.wait_for(is_there).await.map_err(|_| Error::Stopping)
        };
        match tokio::time::timeout(REQUEST_PATIENCE, reading).await {
            Ok(Ok(())) => Ok(View { tree: self.local(), age_ms: None }),
            Ok(Err(err)) => Err(err),
            Err(_) if self.cluster().is_isolated() => Err(Error::NoLeader),
            Err(_) => Err(Error::Timeout("the read")),
        }
    }

    /// Returns this node's state, as [`Node::read`] does for `Stale`.
    pub fn present(&self) -> Result<View, Error> {
        self.check_state()?;
        Ok(View { tree: self.local(), age_ms: self.inner.consensus.age_ms() })
    }

    /// Checks that this node has a state. Otherwise it would answer with empty lists. Errors: `NotInitialized` and `NoLeader`.
    fn check_state(&self) -> Result<(), Error> {
        if self.cluster_id().is_none() {
            return Err(Error::NotInitialized);
        }
        self.applied().map(drop).ok_or(Error::NoLeader)
    }

    /// Returns the leader and the term as this node knows them.
    pub fn leadership(&self) -> Leadership {
        self.inner.consensus.present_leadership()
    }

    /// Returns whether this node leads, as far as it knows.
    pub fn is_leading(&self) -> bool {
        self.leadership().leader == Some(self.id())
    }

    pub(crate) fn consensus(&self) -> &Consensus {
        &self.inner.consensus
    }

    /// Checks that this node can serve clients: it belongs to a cluster, knows a leader and has its state. Error: the reason.
    pub fn readiness(&self) -> Result<(), String> {
        if self.cluster_id().is_none() {
            return Err(Error::NotInitialized.to_string());
        }
        if let Some(why) = self.fatal() {
            return Err(format!("this node cannot go on: {why}"));
        }
        if self.leadership().leader.is_none() {
            return Err("this node knows no leader".into());
        }
        match self.inner.consensus.age_ms() {
            Some(age_ms) if age_ms <= self.cluster().lease_ms().max(5_000) => Ok(()),
            Some(age_ms) => Err(format!("this node's state is {age_ms} ms old")),
            None => Err("this node has not caught up with the leader yet".into()),
        }
    }

    /// Checks that this node can serve stale reads: it is ready, or was until it lost contact to the majority. Error: the reason.
    pub fn readiness_to_show(&self) -> Result<(), String> {
        let was_ready = self.inner.consensus.age_ms().is_some();
        match self.fatal().is_none() && was_ready && self.inner.cluster.participation.is_cut_off() {
            true => Ok(()),
            false => self.readiness(),
        }
    }

    /// Stops the node and waits for its tasks. Waiting writes end as `OutcomeUnknown`.
    pub async fn stop(&self) {
        self.inner.stop.cancel();
        self.inner.consensus.shutdown().await;
        let applier = &self.inner.applier;
        applier.inform(|subscribers| applier.outbox.lock().clear(&mut subscribers.channels));
        self.inner.tasks.close();
        self.inner.tasks.wait().await;
        let inner = self.inner.clone();
        // Their threads finish their work. Waiting for them would block this thread.
        let closing = blocking::run(move || {
            inner.cluster.participation.acknowledged.save();
            inner.wal.close();
            inner.applier.journal.close();
        });
        drop(closing.await);
    }
}
