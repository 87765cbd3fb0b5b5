//! The node, which is the handle that every client protocol uses. It turns requests into log
//! entries, and applied entries into responses and notifications. It depends neither on the client
//! protocols nor on openraft or sled.
//!
//! ```text
//! submit ─▶ Outbox (seq given) ─▶ forward ─▶ leader's batcher ─▶ Consensus ─▶ every node applies
//!              ▲                                                                   │
//!              └──────── response, from this node's own apply ◀── Applier ◀────────┘
//! ```
//!
//! Every queue is bounded. A client gets `Busy` when the outbox, the queue of pending reads, the
//! heartbeat queue or the subscription budget is full. Too many entries in flight cause
//! backpressure: the leader's lanes fill up, the leader stops reading the streams from the other
//! nodes, and their outboxes fill up in turn. A subscriber that falls too far behind gets a reset.
//!
//! A node consists of a shared core (`apply`, `journal`, `writing`, `barrier`, `peers`, `tasks`,
//! `time`) and six parts, each in its own folder. A part owns its state and its tasks, and may use
//! only the core and the parts listed before it in `parts!`. `start`, `serve`, `capacity`,
//! `fairness`, `health` and `housekeeping` tie the parts together.

mod access;
mod apply;
mod barrier;
mod capacity;
mod compaction;
mod fairness;
mod health;
mod housekeeping;
mod instances;
mod journal;
mod membership;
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

use std::sync::atomic::Ordering::Relaxed;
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
use apply::validity::Validity;
use barrier::Barrier;
use capacity::CapacityState;
use capacity::space::SpaceClaim;
use fairness::FairnessState;
use fairness::flows::{Charge, Flow};
use fairness::usage::describe_write;
use fairness::write_window::{scan_cost, write_cost};
use health::HealthState;
use instances::InstancesState;
use membership::ClusterState;
use monitoring::MonitoringState;
use peers::Peers;
use sessions::SessionsState;
use watching::subscription::SubscriptionBudget;

use roost_core::identity::ClientId;
use roost_core::limits::PARENT_PATH_BYTES_MAX;
use roost_core::tree::{Guard, Tree};
use roost_core::types::{ClusterId, Error, Failure, Feature, NodeId, Op, Origin, Reply, Txn, Zxid};

use crate::blocking;
use crate::raft::{Consensus, Leadership, Snapshots};
use crate::storage::WalHandle;
use crate::timing::Timing;
use crate::watchdog::Watchdog;

pub use crate::compat::node::ResponseMemory;
pub use crate::watchdog::{Stage, StuckStage};
pub use access::admission::reach_of;
pub use access::anonymous_clients::{
    AccessChange, AllAnonymousClients, AnonymousClient, ClientStream,
};
pub use access::blocks::{BLOCKED_DELAY, ClientSessions, ConnectionUsers};
pub use access::founder::Founder;
pub use access::intent::{restore_intent, trial_intent};
pub use access::login::password::generate_password;
pub use access::login::uses::PasswordUse;
pub use access::login::{NewToken, Purpose};
pub use access::permit::may_subscribe;
pub use apply::applier::OperationStats;
pub use apply::subscribers::audience::{SubscriberInfo, SubscriberList};
pub use apply::subscribers::channels::{CloseReason, Inbox};
pub use apply::subscribers::connections::ChannelWatches;
pub use apply::subscribers::streams::{Delivery, ResetReason};
pub use fairness::read_memory::{EvictableCache, EvictionCandidate, MemoryCharge, ReadMemory};
pub use fairness::request_meter::{
    ClientMeter, RequestMeter, attribute_request, charge_request, keep_turn, requesting_client,
    take_kept_turn,
};
pub use fairness::schedule::Work;
pub use fairness::turns::WorkTurn;
pub use fairness::usage::ClientUsage;
pub use instances::import_progress::ImportProgress;
pub use instances::overrides::drain::{
    ActiveDrain, DrainProgress, DrainRequest, find_drain, may_drain, may_drain_in_session,
};
pub use instances::owners::{Owners, OwningConnection};
pub use instances::site_contacts::SiteContact;
pub use journal::audit::AuditLine;
pub use journal::audit_file::AuditFile;
pub use journal::change::on_behalf;
pub use journal::deletions::{DeletedZnode, Deletion};
pub use journal::departures::{Departure, HIDDEN_EMPTY_SERVICE, ServiceLoss};
pub use journal::edits::Edit;
pub use journal::history::{Happened, HistoryEntry};
pub use journal::missed_writes::MissedWrites;
pub use journal::totals::{MinuteTotals, TotalsByMinute};
pub use membership::addresses::Addresses;
pub use membership::audited::MemberChange;
pub use membership::automatic::{
    AutomaticMembership, RecoveryError, RestartCause, UNASSIGNED_ID, VoterPolicy,
};
pub use membership::identity::Identity;
pub use monitoring::checkup::ProcessInfo;
pub use monitoring::gauges::NodeStats;
pub use monitoring::samples::{SAMPLE_INTERVAL_MS, SAMPLED, Sample};
pub use roost_core::overrides::preview as planned_effects;
pub use roost_core::tree::FINGERPRINT_SEPARATOR;
pub use roost_net::digest_md5::{SASL_REALM, md5, sasl_hash};
pub use roost_net::secret::new_secret;
pub use sessions::confirmation::ConnectionHeartbeats;
pub use sessions::disconnect::grace_ms;
pub use sessions::protection::StillSilent;
pub use start::{NodeOptions, StartError, Storage};
pub use watching::channel::Channel;
pub use watching::recent::{RecentChange, ZxidStream};
pub use watching::subscription::{Subscription, WatchList};
pub use watching::unconnected::{PollingApi, UnconnectedConsumers};

/// Why a node is not ready to serve clients.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadinessError {
    /// The node does not belong to a cluster yet.
    #[error("{}", Error::NotInitialized)]
    NotInitialized,

    /// The node has stopped for good, for this reason.
    #[error("this node has failed: {0}")]
    Failed(String),

    /// The node does not know a leader, or cannot reach it.
    #[error("this node has no leader")]
    NoLeader,

    /// The node last had the current state this many milliseconds ago, or [has
    /// withdrawn](Node::withdrawn_stage) and been stuck for that long.
    #[error("this node's state is {0} ms old")]
    Stale(u64),

    /// The node has not had the current state since it started.
    #[error("this node has not caught up with the leader yet")]
    CatchingUp,
}

/// Defines a borrowed handle type for each part of the node, and a `Node` method that returns it.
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
    /// Authentication, authorization and auditing of clients.
    access: NodeAccess,
    /// Cluster membership, and this node's connectivity to the other members.
    cluster: NodeCluster,
    /// Health checks, drains and overrides for registered instances.
    instances: NodeInstances,
    /// Opening, renewing and closing sessions.
    sessions: NodeSessions,
    /// Recent changes and their subscribers.
    watching: NodeWatching,
    /// Metrics and diagnostics for operators.
    monitoring: NodeMonitoring,
}

/// How long a write or a linearizable read waits for a leader and a quorum.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The replicated result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnResult {
    /// The zxid assigned to the transaction.
    pub zxid: Zxid,
    /// The outcome of applying the transaction.
    pub result: Result<Reply, Failure>,
}

/// A metric's name and current value. The `metrics` module describes each metric.
pub type Gauge = (&'static str, f64);

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Reflects every write that any node acknowledged before the read began. Requires a quorum.
    Linearizable,
    /// Reads the local state once it has reached a given zxid.
    Sequential,
    /// Reads the local state as it is, without waiting.
    Stale,
}

/// An immutable snapshot of the state at one zxid, for serving a read.
#[derive(Clone)]
pub struct View {
    /// The tree to read from.
    pub tree: Arc<Tree>,
    /// For stale reads, an upper bound on the age of the state, in milliseconds. `None` if this
    /// node has not heard from a leader since it started.
    pub age_ms: Option<u64>,
}

/// A handle to a running node. Clones refer to the same node.
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

struct Inner {
    applier: Arc<Applier>,
    consensus: Consensus,
    peers: Arc<Peers>,
    barrier: Barrier,
    capacity: CapacityState,
    fairness: FairnessState,
    watchdog: Arc<Watchdog>,
    health: HealthState,
    /// The reference point from which the cluster clock advances.
    anchor: Mutex<time::Anchor>,
    /// The last time that this node, as a follower, read the leader's cluster clock.
    leader_reading: Mutex<Option<time::Anchor>>,
    proposals: Mutex<writing::propose::PendingProposals>,
    lanes: writing::batcher::Lanes,
    wal: WalHandle,
    snapshots: Arc<Snapshots>,
    random: Mutex<StdRng>,
    stop: CancellationToken,
    tasks: TaskTracker,
    /// The name of the first essential task that exited while the node was still running.
    failed_task: OnceLock<&'static str>,
    access: AccessState,
    cluster: ClusterState,
    instances: InstancesState,
    sessions: SessionsState,
    watching: SubscriptionBudget,
    polls: Mutex<watching::unconnected::RecentPolls>,
    removed_members: Mutex<watching::unconnected::RemovedMembers>,
    drain_queries: Mutex<instances::overrides::drain_queries::DrainQueries>,
    monitoring: MonitoringState,

    /// Requests that a test has queued to be submitted just ahead of the next write.
    #[cfg(any(test, feature = "testing"))]
    rivals: Mutex<Vec<Txn>>,
}

impl Node {
    /// Returns this node's id.
    pub fn id(&self) -> NodeId {
        self.inner.applier.node
    }

    /// Returns the id of this node's cluster, or `None` if the node has not joined one.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.inner.cluster.membership.cluster_id()
    }

    /// Returns this node's current tree without waiting.
    pub fn local(&self) -> Arc<Tree> {
        self.inner.applier.root()
    }

    /// Returns the index of the last applied log entry. A subsequent call to [`Node::local`]
    /// returns a tree that is at least that recent.
    pub fn applied(&self) -> Option<u64> {
        self.inner.applier.progress().borrow().index
    }

    /// Returns a random number from the node's single seeded generator.
    pub fn random(&self) -> u64 {
        self.inner.random.lock().next_u64()
    }

    fn random_bytes<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.inner.random.lock().fill_bytes(&mut bytes);
        bytes
    }

    /// Submits a write, and waits until it has been committed and applied on this node.
    ///
    /// If it fails with `Busy` or `NoLeader`, the write was not executed. If it fails with
    /// `OutcomeUnknown`, the write may still take effect. The node gives the write up soon after
    /// this future has failed or was dropped.
    pub async fn submit(&self, mut request: Txn) -> Result<TxnResult, Error> {
        self.cluster().wait_until_initialized().await?;
        self.admit_writes()?;
        self.access().admit((request.session, &request.authority), &request.op)?;
        self.local().adopt_consumer_directories(&request.authority, &mut request.op);
        request.authority.retain(|entry| !access::intent::is_intent(entry));
        if matches!(request.op, Op::Keys(_) | Op::Grant { .. }) {
            self.cluster().require(Feature::Keys).await?;
        }
        if matches!(request.op, Op::ConsulKeys(_) | Op::OpenConsulSession { .. }) {
            self.cluster().require(Feature::ConsulKeys).await?;
        }
        if matches!(request.op, Op::OpenTiedConsulSession { .. }) {
            self.cluster().require(Feature::ConsulCatalog).await?;
        }
        if matches!(request.op, Op::SetMode { .. }) {
            self.cluster().require(Feature::Modes).await?;
        }
        if matches!(request.op, Op::PurgeHistory { .. }) {
            self.cluster().require(Feature::GuardedHistory).await?;
        }
        if matches!(request.op, Op::RaiseZxid { .. }) {
            self.cluster().require(Feature::MigratedTokens).await?;
        }

        self.normalize_idempotency_key(&mut request)?;
        let _turn = self.sessions().turn_for(&request).await?;
        #[cfg(any(test, feature = "testing"))]
        self.enqueue_racing_writes();

        let (waiter, response) = tokio::sync::oneshot::channel();
        let validity = Validity::WhileAwaited(self.monotonic_time());
        self.enqueue_if_space(&mut request, Waiter::Once(waiter), validity)?;
        let Ok(Ok(response)) = tokio::time::timeout(REQUEST_TIMEOUT, response).await else {
            return Err(Error::OutcomeUnknown);
        };

        match response.result {
            Err(Guard::LOCK_LOST) => Err(Error::Refused(Guard::LOCK_LOST_MESSAGE.to_owned())),
            Err(Guard::KEY_FORGOTTEN) => Err(Error::OutcomeUnknown),
            _ => Ok(response),
        }
    }

    /// Fails fast when a write could only time out: while the node is stopping, before the cluster
    /// is initialized, or while the node is isolated.
    fn admit_writes(&self) -> Result<(), Error> {
        if self.inner.stop.is_cancelled() {
            return Err(Error::Stopping);
        }
        if self.cluster_id().is_none() || self.access().founder().is_some() {
            return Err(Error::NotInitialized);
        }
        if self.cluster().is_isolated() || self.cluster().is_initializing() {
            return Err(Error::NoLeader);
        }
        Ok(())
    }

    /// Adds a write that this node has decided on as the leader of `term` to the outbox. On failure
    /// nothing is queued, so the caller may retry.
    fn enqueue(&self, request: &mut Txn, waiter: Waiter, term: u64) -> Result<(), Error> {
        self.enqueue_with_claim(request, waiter, Validity::InTerm(term), SpaceClaim::default())
            .map(drop)
    }

    /// Like `enqueue`, for a request that is subject to the limit on the state. Returns its
    /// sequence number, unless it waits for its turn.
    fn enqueue_if_space(
        &self,
        request: &mut Txn,
        waiter: Waiter,
        validity: Validity,
    ) -> Result<Option<u64>, Error> {
        let validity =
            self.inner.applier.with_root(|root| Validity::take_from(request, root, validity));
        let claim = self.claim_space(request)?;
        self.enqueue_with_claim(request, waiter, validity, claim)
    }

    fn enqueue_with_claim(
        &self,
        request: &mut Txn,
        waiter: Waiter,
        validity: Validity,
        claim: SpaceClaim,
    ) -> Result<Option<u64>, Error> {
        let path_bytes = request.op.path_bytes();
        if path_bytes > PARENT_PATH_BYTES_MAX && !self.local().has(Feature::LongNames) {
            // Members at the initial feature level would be unable to decode the transaction.
            let reason = format!(
                "the path is {path_bytes} bytes long: the limit is {PARENT_PATH_BYTES_MAX} until every member runs roost \
                 0.2.0 or later"
            );
            return Err(Error::Invalid { why: reason, multi_index: None });
        }

        // The outbox assigns the real sequence number.
        let incarnation = self.inner.applier.incarnation;
        request.origin = Origin { node: self.id(), incarnation, seq: 0 };
        let encoded = outbox::encode(request)?;

        let (bytes, is_channel) = (encoded.len(), matches!(waiter, Waiter::Channel(_)));
        let cost = write_cost(&request.op, bytes);
        let flow = ClientId::of(&request.authority).map(|client| Flow { client, is_channel });
        let window_cost = cost + scan_cost(&self.local(), &request.op);
        let charge = flow.map(|flow| Charge { flow, cost: window_cost, bytes });

        let seq = self.inner.applier.outbox.push(encoded, waiter, validity, claim, charge)?;

        let usage = ClientUsage {
            work_us: (cost as u64 * self.inner.applier.apply_ns_per_cost.load(Relaxed)) / 1_000,
            stored_bytes: claim.growth,
            waits: u64::from(seq.is_none()),
            ..ClientUsage::default()
        };
        self.monitoring().record_usage(&request.authority, usage, || describe_write(&request.op));
        Ok(seq)
    }

    /// Returns a view of the state with the given `consistency`. Except for stale reads, waits
    /// until this node has applied `min_zxid`.
    ///
    /// Fails with `NotInitialized` if the node belongs to no cluster, and with `NoLeader` or
    /// `Timeout` if the node cannot provide a recent enough state in time.
    pub async fn read(&self, consistency: Consistency, min_zxid: Zxid) -> Result<View, Error> {
        if consistency == Consistency::Stale {
            return self.read_stale();
        }
        if self.cluster_id().is_none() {
            return Err(Error::NotInitialized);
        }
        if consistency == Consistency::Linearizable && self.cluster().is_isolated() {
            return Err(Error::NoLeader);
        }

        let catch_up = async {
            self.cluster().wait_until_initialized().await?;
            let index = match consistency {
                Consistency::Linearizable => Some(self.inner.barrier.read_index().await?),
                _ => None,
            };
            let mut progress = self.inner.applier.progress();

            // If `index` is `None`, the first comparison is always true.
            let is_caught_up =
                |applied: &Progress| applied.index >= index && applied.zxid >= min_zxid;
            progress.wait_for(is_caught_up).await.map_err(|_| Error::Stopping)
        };

        match tokio::time::timeout(REQUEST_TIMEOUT, catch_up).await {
            Ok(Ok(())) => Ok(View { tree: self.local(), age_ms: None }),
            Ok(Err(err)) => Err(err),
            Err(_) if self.cluster().is_isolated() => Err(Error::NoLeader),
            Err(_) => Err(Error::Timeout("the read")),
        }
    }

    /// Returns a view of the local state without waiting, like [`Node::read`] with `Stale`.
    pub fn read_stale(&self) -> Result<View, Error> {
        self.check_state()?;
        Ok(View { tree: self.local(), age_ms: self.inner.consensus.age_ms() })
    }

    /// Checks that this node has a state to serve, because reads would otherwise return misleading
    /// empty lists. Fails with `NotInitialized` or `NoLeader`.
    fn check_state(&self) -> Result<(), Error> {
        if self.cluster_id().is_none() {
            return Err(Error::NotInitialized);
        }
        if self.applied().is_none() || self.cluster().is_initializing() {
            return Err(Error::NoLeader);
        }
        Ok(())
    }

    /// Returns the current leader and term, as known to this node.
    pub fn leadership(&self) -> Leadership {
        self.inner.consensus.current_leadership()
    }

    /// Returns whether this node believes that it is the leader.
    pub fn is_leading(&self) -> bool {
        self.leadership().leader == Some(self.id())
    }

    fn timing(&self) -> &Timing {
        &self.inner.consensus.timing
    }

    pub(crate) fn consensus(&self) -> &Consensus {
        &self.inner.consensus
    }

    /// Checks that this node is ready to serve clients: it belongs to a cluster, can reach the
    /// leader, has caught up and has not withdrawn.
    pub fn check_ready(&self) -> Result<(), ReadinessError> {
        if self.cluster_id().is_none() {
            return Err(ReadinessError::NotInitialized);
        }
        if let Some(reason) = self.fatal() {
            return Err(ReadinessError::Failed(reason));
        }
        if let Some(stuck) = self.withdrawn_stage() {
            return Err(ReadinessError::Stale(stuck.for_ms));
        }
        if self.leadership().leader.is_none() {
            return Err(ReadinessError::NoLeader);
        }
        if self.cluster().is_initializing() {
            return Err(ReadinessError::CatchingUp);
        }

        match self.inner.consensus.age_ms() {
            Some(age_ms) if age_ms > self.timing().lag_ms => Err(ReadinessError::Stale(age_ms)),
            Some(_) if self.cluster().is_isolated() => Err(ReadinessError::NoLeader),
            Some(_) => Ok(()),
            None => Err(ReadinessError::CatchingUp),
        }
    }

    /// Checks that this node can serve stale reads: it is ready, or was ready until it lost contact
    /// with the quorum.
    pub fn stale_read_readiness(&self) -> Result<(), ReadinessError> {
        let was_ready =
            self.inner.consensus.age_ms().is_some() && !self.cluster().is_initializing();
        if self.fatal().is_none() && was_ready && self.inner.cluster.participation.is_cut_off() {
            Ok(())
        } else {
            self.check_ready()
        }
    }

    /// Returns the message for `error`, which names the stage if this node is stuck.
    ///
    /// That case has no variant of its own, because released programs may match all variants.
    pub fn describe_unready(&self, error: ReadinessError) -> String {
        match (&error, self.stuck()) {
            (ReadinessError::Stale(_), Some(stuck)) => format!("this node is {stuck}"),
            _ => error.to_string(),
        }
    }

    /// Stops the node and waits for its tasks to exit. Pending writes fail with `OutcomeUnknown`.
    pub async fn stop(&self) {
        self.inner.stop.cancel();
        self.inner.consensus.shutdown().await;

        let applier = &self.inner.applier;
        applier.subscribers.abandon_writes(&applier.outbox);

        self.inner.tasks.close();
        self.inner.tasks.wait().await;

        // Closing joins the writer threads, which would block the async runtime.
        let inner = self.inner.clone();
        let closing = blocking::run(move || {
            inner.cluster.participation.acknowledged.save();
            inner.wal.close();
            inner.applier.journal.close();
        });
        drop(closing.await);
    }
}
