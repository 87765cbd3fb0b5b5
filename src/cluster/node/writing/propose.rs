//! Writes that the leader initiates itself, such as session expiries.
//!
//! The leader's tasks compare the tree with what it should be, and propose the difference. While
//! commits are slow, they find the same difference on every run. Proposing it each time would add
//! load exactly when the cluster can least afford it, so a task has to get a [`Proposer`] first,
//! which is refused while an earlier proposal about the same [`Concern`] is pending.
//!
//! A proposal enters the log only in the term in which it was made, because the next leader decides
//! for itself. A task that waits for its results adds `Guard::Term` to its writes instead.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use roost_core::identity::superuser;
use roost_core::tree::{Guard, Tree};
use roost_core::types::{AclId, Op, SessionId, Txn, ZnodePath, Zxid};

use crate::node::Node;
use crate::node::apply::outbox::Waiter;
use crate::raft::Leadership;

/// How often [`Node::wait_for_pending_writes`] checks the outbox.
const OUTBOX_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the current term if this node is the leader and has applied all entries from earlier
/// terms. Until then, it does not know all sessions.
pub(crate) fn leading_term(node: &Node) -> Option<u64> {
    let Leadership { term, leader } = node.leadership();
    let is_leading = leader == Some(node.id()) && node.consensus().applied_term() == Some(term);
    is_leading.then_some(term)
}

/// Like [`leading_term`], but also requires that a quorum has acknowledged this leader within the
/// lease.
pub(crate) fn confirmed_term(node: &Node) -> Option<u64> {
    let age_ms = node.consensus().quorum_ack_age_ms()?;
    leading_term(node).filter(|_| age_ms <= node.cluster().lease_ms())
}

/// What a proposal of the leader is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Concern {
    /// The creation of the first administrator.
    Bootstrap,
    /// The member list in `/zookeeper/config`.
    Members,
    /// The containers, TTL znodes and drains that are due, and the cluster clock.
    Deadlines,
    /// One plan that brings the tree in line with the overrides.
    Overrides,
    /// The removal of abandoned services and namespaces.
    Folders,
    /// The expiry of a session.
    Expiry(SessionId),
    /// The removal of the suspect record at a path.
    SuspectRecord(ZnodePath),
    /// The death of an instance's provider, or its return.
    Liveness { instance: ZnodePath, dead: bool },
    /// A change of an instance's health.
    Health { instance: ZnodePath, works: bool },
    /// A new result of one of an instance's checks.
    CheckResult { instance: ZnodePath, check: String },
}

/// The concerns of the proposals that are still in the outbox, which also bounds their number.
///
/// A proposal is never lost on its way: the outbox keeps it until this node has applied it, or the
/// no-op that replaces it after a leader change.
#[derive(Default)]
pub(crate) struct PendingProposals {
    /// For each concern, a sequence number that is higher than those of all its proposals.
    end_seqs: BTreeMap<Concern, u64>,
    /// The entries that were added to `end_seqs`, oldest first.
    queue: VecDeque<(u64, Concern)>,
}

impl PendingProposals {
    fn insert(&mut self, concern: &Concern, end_seq: u64) {
        self.end_seqs.insert(concern.clone(), end_seq);
        self.queue.push_back((end_seq, concern.clone()));
    }

    /// Forgets the proposals before `front_seq`, which have been applied.
    fn remove_applied(&mut self, front_seq: u64) {
        while self.queue.front().is_some_and(|(end_seq, _)| *end_seq <= front_seq)
            && let Some((end_seq, concern)) = self.queue.pop_front()
        {
            // A later proposal may have the same concern.
            if self.end_seqs.get(&concern) == Some(&end_seq) {
                self.end_seqs.remove(&concern);
            }
        }
    }
}

/// Returns whether this node has proposed something about `concern` and has not applied it yet.
pub(crate) fn is_pending(node: &Node, concern: &Concern) -> bool {
    let front_seq = node.inner.applier.outbox.seqs().start;

    let mut proposals = node.inner.proposals.lock();
    proposals.remove_applied(front_seq);
    proposals.end_seqs.contains_key(concern)
}

/// Permission to make proposals about concerns for which none is pending.
///
/// It does not wait for results. If a proposal is rejected, or does not fit into the outbox, a
/// later run of the task finds the same work to do.
pub(crate) struct Proposer<'a> {
    node: &'a Node,
    concerns: Vec<Concern>,
    term: u64,
    /// The zxid of the oldest state that the proposals may be based on.
    planned_at: Zxid,
}

impl<'a> Proposer<'a> {
    /// Returns `None` if a proposal about `concern` is pending, or if this node is not the leader.
    /// Otherwise, a tree that is read after this call includes the effects of all earlier ones.
    pub(crate) fn new(node: &'a Node, concern: Concern) -> Option<Proposer<'a>> {
        Proposer::for_all(node, vec![concern])
    }

    /// Like [`Proposer::new`], for an op that covers several concerns.
    pub(crate) fn for_all(node: &'a Node, concerns: Vec<Concern>) -> Option<Proposer<'a>> {
        if concerns.iter().any(|concern| is_pending(node, concern)) {
            return None;
        }

        let Leadership { term, leader } = node.leadership();
        let planned_at = node.inner.applier.with_root(Tree::zxid);
        (leader == Some(node.id())).then_some(Proposer { node, concerns, term, planned_at })
    }

    /// Declares that the proposals are based on `tree`, which was read before this proposer was
    /// created.
    pub(crate) fn based_on(self, tree: &Tree) -> Proposer<'a> {
        Proposer { planned_at: tree.zxid(), ..self }
    }

    pub(crate) fn propose(&self, op: Op) {
        self.propose_as(Vec::new(), op);
    }

    /// Like [`Proposer::propose`], but bypasses ACLs.
    pub(crate) fn propose_as_super(&self, op: Op) {
        self.propose_as(vec![superuser()], op);
    }

    fn propose_as(&self, authority: Vec<AclId>, op: Op) {
        let mut request = Txn::new(SessionId::NONE, authority, op);
        Guard::PlannedAt(self.planned_at).attach(&self.node.local(), &mut request.authority);
        if let Err(err) = self.node.enqueue(&mut request, Waiter::Nobody, self.term) {
            tracing::debug!(%err, "postponing an internal write to a later tick");
            return;
        }

        let end_seq = self.node.inner.applier.outbox.seqs().end;
        let mut proposals = self.node.inner.proposals.lock();
        for concern in &self.concerns {
            proposals.insert(concern, end_seq);
        }
    }
}

impl Node {
    /// Waits until this node has applied all writes that it has submitted so far, however long that
    /// takes. A write that has timed out is still pending, so a background task calls this before
    /// it tries again.
    pub async fn wait_for_pending_writes(&self) {
        let seqs = || self.inner.applier.outbox.seqs();

        let end_seq = seqs().end;
        while seqs().start < end_seq {
            tokio::time::sleep(OUTBOX_POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests;
