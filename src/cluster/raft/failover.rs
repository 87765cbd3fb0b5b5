//! Fast failover: electing the next leader without waiting for election timeouts.
//!
//! openraft's followers wait for the leader's lease to expire, and then for a random election
//! timeout. That is the right behaviour when nothing is known about the leader, but usually
//! something is:
//!
//! - *A leader that shuts down* transfers leadership first ([`Consensus::hand_over`]).
//! - *A leader that is stuck* does the same, and then stops its heartbeats in case the
//!   transfer fails ([`Consensus::resign`]).
//! - *A dead leader* sends no heartbeats, and its port refuses connections. A follower that
//!   observes both expires the lease locally and campaigns. The same happens if a process responds
//!   at that address but is not the leader, which means that the leader was restarted. Only a
//!   direct connection counts as evidence.
//! - *A leader that is merely unresponsive* keeps its lease. Followers campaign as soon as the
//!   lease expires.
//!
//! Followers campaign in turn, ordered by id, to avoid split votes. openraft's own timeouts remain
//! as the fallback for failed elections.
//!
//! # Why this is safe
//!
//! No guarantee depends on the lease, so deposing a live leader does no harm. Linearizable reads
//! and session renewals are confirmed by a quorum that is contacted after they start. A session
//! expiry must be committed and is only valid in its own term, and the next leader never shortens a
//! session's deadline.
//!
//! A live leader is only deposed if a quorum agrees. Every election starts with a pre-vote, and a
//! voter that still receives heartbeats never probes the leader, so it keeps the lease and rejects
//! the pre-vote. A lease that a node expired by mistake stays expired on that node for the rest of
//! the term, which can cost one election. The next term starts with fresh leases.
//!
//! Failover only uses messages that every version of the peer protocol knows. A voter that runs an
//! older version rejects the pre-vote until the lease expires, and is then asked again.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::Instant;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use tokio::time::{sleep, timeout};

use roost_core::types::NodeId;
use roost_net::clock::Clock;

use super::consensus::{Consensus, Leadership, Options};
use super::network::Dial;
use super::typ::{TypeConfig, Vote};
use crate::ordered_watch;
use crate::peer::{CallKind, PeerError};

/// A follower's failure detector for the leader.
pub(super) struct LeaderWatch {
    clock: Clock,
    heartbeat: Duration,
    pub(super) election_min: Duration,
    pub(super) lease: Duration,

    /// When the last message from the leader arrived.
    last_heartbeat_ms: AtomicU64,
    /// The latest term whose leader this node has found dead.
    dead_term: ordered_watch::Sender<Option<u64>>,

    /// The latest term in which this node has given up the leadership.
    resigned_term: AtomicU64,

    /// Whether this node is allowed to campaign.
    pub(super) may_campaign: AtomicBool,
}

/// The result of probing a leader whose heartbeats have stopped.
enum LeaderProbe {
    /// The node is still the leader and a quorum confirms it. Its heartbeats are merely late.
    Leading,

    /// Its port refuses connections, or the process there is not the leader.
    Dead,
    Unknown,
}

impl LeaderWatch {
    pub(super) fn new(options: &Options, clock: Clock) -> LeaderWatch {
        LeaderWatch {
            heartbeat: Duration::from_millis(options.heartbeat_ms),
            election_min: Duration::from_millis(options.election_ms_min),
            lease: Duration::from_millis(options.election_ms_max),
            last_heartbeat_ms: AtomicU64::new(clock.now_ms()),
            dead_term: ordered_watch::channel(None).0,
            resigned_term: AtomicU64::new(u64::MAX),
            may_campaign: AtomicBool::new(false),
            clock,
        }
    }

    fn record_heartbeat(&self) {
        self.last_heartbeat_ms.store(self.clock.now_ms(), Ordering::Relaxed);
    }

    fn last_heartbeat_ms(&self) -> u64 {
        self.last_heartbeat_ms.load(Ordering::Relaxed)
    }

    fn time_since_heartbeat(&self) -> Duration {
        Duration::from_millis(self.clock.now_ms().saturating_sub(self.last_heartbeat_ms()))
    }

    /// Returns how long to wait before a heartbeat counts as missed.
    fn suspicion_threshold(&self) -> Duration {
        self.heartbeat * 3 / 2
    }
}

impl Consensus {
    /// Records a message from the leader of `term`. Messages from earlier terms are ignored.
    pub(super) fn record_heartbeat(&self, term: u64) {
        if term >= self.current_leadership().term {
            self.leader_watch.record_heartbeat();
        }
    }

    /// Returns the leader, unless there is none or it is this node.
    fn remote_leader(&self, leadership: Leadership) -> Option<NodeId> {
        leadership.leader.filter(|leader| leader != self.raft.node_id())
    }

    /// Briefly delays the response to a pre-vote. If the candidate has found the leader dead, this
    /// node is about to reach the same conclusion, and can then grant the vote.
    pub(super) async fn delay_pre_vote(&self) {
        let leadership = self.current_leadership();
        if self.remote_leader(leadership).is_some()
            && self.leader_watch.time_since_heartbeat() < self.leader_watch.lease
        {
            let mut dead = self.leader_watch.dead_term.subscribe();
            let declared_dead = dead.wait_for(|term| *term == Some(leadership.term));
            // On timeout the lease is still in force, so openraft rejects the candidate.
            drop(timeout(self.leader_watch.suspicion_threshold(), declared_dead).await);
        }
    }

    /// Expires a dead leader's lease on this node.
    ///
    /// This injects the message that a leader sends during a leadership transfer to release the
    /// voters that are not its successor.
    async fn expire_lease(&self, term: u64, leader: NodeId) {
        let release = TransferLeaderRequest::<TypeConfig>::new(
            Vote::new_committed(term, leader),
            leader,
            None,
        );
        // This only fails once Raft has stopped, which also ends this task.
        drop(self.raft.handle_transfer_leader(release).await);
    }

    /// Waits for this node's turn and campaigns, unless a heartbeat arrives first. Then waits for
    /// the election to play out.
    pub(super) async fn campaign(&self, rank: u32) {
        let heard_ms = self.leader_watch.last_heartbeat_ms();
        sleep(self.leader_watch.heartbeat * rank).await;

        if !self.leader_watch.may_campaign.load(Ordering::Relaxed) {
            // This node must not be elected before it has checked whether its disk lost data.
            sleep(self.leader_watch.election_min).await;
        } else if self.leader_watch.last_heartbeat_ms() == heard_ms {
            // Use a pre-vote, because this node may be wrong. This only fails once Raft has
            // stopped.
            drop(self.raft.trigger().elect(true).await);
            sleep(self.leader_watch.election_min).await;
        }
    }

    /// Transfers leadership to the most up-to-date voter, and waits up to the minimum election
    /// timeout for a new leader.
    ///
    /// Returns immediately if this node is not the leader or no other voter is responsive.
    pub async fn hand_over(&self) {
        let Some(successor) = self.pick_successor() else { return };
        tracing::info!(to = successor, "transferring leadership before this node stops");
        if self.raft.trigger().transfer_leader(successor).await.is_err() {
            return;
        }

        let mut leadership = self.leadership();
        let transferred = leadership.wait_for(|current| self.remote_leader(*current).is_some());
        if timeout(self.leader_watch.election_min, transferred).await.is_err() {
            tracing::warn!(
                to = successor,
                "leadership was not transferred in time: the other nodes will elect a leader after this node has stopped"
            );
        }
    }

    /// Gives up the leadership of `term` for good, and offers it to `successor`.
    ///
    /// The transfer fails if the last entries cannot reach the successor. This node therefore also
    /// stops its heartbeats and stops confirming reads, so that the followers elect a leader as
    /// they would after a crash. It keeps replicating and voting.
    pub(crate) async fn resign(&self, term: u64, successor: NodeId) {
        self.leader_watch.resigned_term.store(term, Ordering::Relaxed);

        // The successor ignores the request until it has the last writes, so keep repeating it.
        let offering = async {
            while self.has_resigned()
                && self.raft.trigger().transfer_leader(successor).await.is_ok()
            {
                sleep(self.leader_watch.heartbeat).await;
            }
        };
        drop(timeout(self.leader_watch.lease, offering).await);
    }

    /// Returns whether this node has given up the leadership of the current term.
    pub(crate) fn has_resigned(&self) -> bool {
        self.leader_watch.resigned_term.load(Ordering::Relaxed) == self.current_leadership().term
    }

    /// Returns the responsive voter with the longest replicated log, or `None` if this node is not
    /// the leader.
    fn pick_successor(&self) -> Option<NodeId> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let matched = metrics.replication?;
        let heartbeats = metrics.heartbeat?;
        let is_responsive = |voter: &NodeId| {
            let last = heartbeats.get(voter).and_then(Option::as_ref);
            last.is_some_and(|acked_at| acked_at.elapsed() < self.leader_watch.lease)
        };

        let voters = metrics.membership_config.membership().voter_ids();
        let others = voters.filter(|voter| *voter != metrics.id && is_responsive(voter));
        others.max_by_key(|voter| matched.get(voter).cloned().flatten())
    }
}

/// Monitors each successive leader until Raft stops.
pub(super) async fn run(consensus: Consensus, dial: Dial) {
    let mut leadership = consensus.leadership();
    loop {
        let current = *leadership.borrow_and_update();
        let watching = async {
            match consensus.remote_leader(current) {
                Some(leader) => monitor_leader(&consensus, &dial, current.term, leader).await,
                None => std::future::pending().await,
            }
        };

        tokio::select! {
            biased;
            changed = leadership.changed() => if changed.is_err() { return },
            () = watching => {}
        }
    }
}

/// Monitors `leader` and campaigns when it fails. Never returns: the caller cancels it when the
/// term or leader changes.
async fn monitor_leader(consensus: &Consensus, dial: &Dial, term: u64, leader: NodeId) {
    let leader_watch = &consensus.leader_watch;
    leader_watch.record_heartbeat();

    loop {
        let silence = leader_watch.time_since_heartbeat();
        if silence < leader_watch.suspicion_threshold() {
            sleep(leader_watch.suspicion_threshold() - silence).await;
            continue;
        }

        let Some(rank) =
            campaign_rank(consensus.raft.voter_ids(), leader, *consensus.raft.node_id())
        else {
            // Learners do not campaign, but this one may be promoted later.
            sleep(leader_watch.lease).await;
            continue;
        };

        if silence >= leader_watch.lease {
            // The lease has expired. Wait a moment first: if this node itself was paused, the
            // leader's heartbeats are still queued.
            let heard_ms = leader_watch.last_heartbeat_ms();
            sleep(leader_watch.heartbeat / 2).await;
            if leader_watch.last_heartbeat_ms() == heard_ms {
                consensus.campaign(rank).await;
            }
            continue;
        }

        // A heartbeat is overdue but the lease still holds. Probe the leader.
        match timeout(leader_watch.lease - silence, probe_leader(consensus, dial, leader)).await {
            Ok(LeaderProbe::Leading) => leader_watch.record_heartbeat(),
            Ok(LeaderProbe::Dead)
                if leader_watch.time_since_heartbeat() >= leader_watch.suspicion_threshold() =>
            {
                if *leader_watch.dead_term.borrow() != Some(term) {
                    tracing::info!(leader, term, "the leader is down: starting an election");
                    consensus.expire_lease(term, leader).await;
                    leader_watch.dead_term.set(Some(term));
                }
                consensus.campaign(rank).await;
            }
            Ok(_) => sleep(leader_watch.heartbeat).await,
            // The lease expired during the probe.
            Err(_) => {}
        }
    }
}

/// Checks whether an unresponsive `leader` still leads. Uses `ReadIndex`, which every version
/// supports.
async fn probe_leader(consensus: &Consensus, dial: &Dial, leader: NodeId) -> LeaderProbe {
    let Some(member) = consensus.member(leader) else { return LeaderProbe::Unknown };
    let peer = dial(leader, &member.peer_addr);
    // The leader may be unable to connect to this node, and can say so in response to a probe.
    peer.check_links();

    match peer.call(CallKind::ReadIndex, Bytes::new(), consensus.leader_watch.lease).await {
        Ok(_) => LeaderProbe::Leading,
        // A failure on a detour may be the relay's, and a firewall may be what refuses connections.
        Err(_) if peer.is_relayed() => LeaderProbe::Unknown,
        // A leader that has lost its quorum fails the call too, but only after its lease has
        // expired.
        Err(PeerError::Failed(_)) => LeaderProbe::Dead,
        Err(PeerError::Unreachable(_)) if peer.is_refused().await => LeaderProbe::Dead,
        Err(_) => LeaderProbe::Unknown,
    }
}

/// Returns how many voters campaign before `own`. Voters are ordered by id, starting after the
/// leader and wrapping around. Returns `None` for a non-voter and for the leader.
fn campaign_rank(voters: impl Iterator<Item = NodeId>, leader: NodeId, own: NodeId) -> Option<u32> {
    let mut successors: Vec<NodeId> = voters.filter(|voter| *voter != leader).collect();
    successors.sort_unstable_by_key(|voter| (*voter < leader, *voter));
    successors.iter().position(|voter| *voter == own).map(|rank| rank as u32)
}

#[cfg(test)]
mod tests {
    use super::campaign_rank;

    #[test]
    fn every_voter_except_the_leader_has_a_distinct_rank() {
        let ranks = |leader| {
            [1, 2, 3, 4, 9].map(|own| campaign_rank([3, 1, 2, 4].into_iter(), leader, own))
        };
        assert_eq!(ranks(1), [None, Some(0), Some(1), Some(2), None]);
        assert_eq!(ranks(3), [Some(1), Some(2), None, Some(0), None]);
        assert_eq!(ranks(4), [Some(0), Some(1), Some(2), None, None]);
        assert_eq!(
            ranks(7),
            [Some(0), Some(1), Some(2), Some(3), None],
            "a leader that was removed"
        );
    }
}
