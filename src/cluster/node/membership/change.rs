//! Forwards membership changes to the leader, and retries them across leader changes.

use std::time::Duration;

use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::time::Instant;

use roost_core::types::{Error, Member, NodeId, parse_address};

use super::addresses::Addresses;
use super::members::{LeaderRequest, PEER_REQUEST_TIMEOUT, check_members};
use crate::node::{Node, NodeCluster};
use crate::raft::Leadership;

/// The timeout for a membership change. It is generous because a new learner must first receive the
/// whole state.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);
/// The delay before a change is retried while there is no leader.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The fixed time after which an untrusted client is told that a node cannot join, so that timing
/// does not reveal the reason. The leader has finished its attempts by then.
const UNTRUSTED_REJECTION_DELAY: Duration =
    Duration::from_secs(if cfg!(any(test, feature = "testing")) { 1 } else { 6 });
/// The maximum number of attempts, which is enough to outlast an election.
const ATTEMPTS_MAX: u32 = 50;

impl NodeCluster<'_> {
    /// Adds a learner and waits until it has caught up.
    pub async fn add_learner(self, member: Member) -> Result<(), Error> {
        check_members(std::slice::from_ref(&member))?;
        self.submit_change(LeaderRequest::AddLearner(member)).await
    }

    /// Adds a learner on behalf of the client at the IP address `client`.
    ///
    /// In an open cluster anyone can send this request, and could use it to scan the leader's
    /// network for open ports. Only clients on a member's machine therefore get a prompt and
    /// detailed error.
    pub async fn add_learner_for(self, client: &str, member: Member) -> Result<(), Error> {
        let id = member.node;
        let addr = member.peer_addr.clone();
        let started = Instant::now();
        let result = self.add_learner(member).await;
        let Err(Error::Refused(why)) = &result else { return result };

        if self.node.local().access().are_logins_required() || self.is_on_member(client).await {
            return result;
        }

        tracing::warn!(client, node = id, addr, why, "rejected a request to add a node");
        tokio::time::sleep_until(started + UNTRUSTED_REJECTION_DELAY).await;
        Err(Error::Refused(format!(
            "node {id} cannot join at {addr}: to see why, run the command on a member's \
                 machine or check the log of node {}. A cluster without authentication does not \
                 disclose the reason to remote clients",
            self.node.id()
        )))
    }

    /// Returns whether the IP address `client` belongs to the machine of any member.
    async fn is_on_member(self, client: &str) -> bool {
        let peers = &self.node.inner.peers;
        let members = self.local_status().members.into_iter().map(|status| status.member);
        let checks = members.map(async |member| {
            let host = parse_address(&member.peer_addr).map_or_else(String::new, |(host, _)| host);
            peers.is_host_of(member.node, client).await || peers.is_same_host(&host, client).await
        });
        join_all(checks).await.contains(&true)
    }

    /// Promotes a learner to voter once it has caught up.
    pub async fn promote(self, node: NodeId) -> Result<(), Error> {
        self.submit_change(LeaderRequest::Promote(node)).await
    }

    /// Changes the addresses of a member. Fails with `Refused` if the member does not respond at
    /// the new addresses.
    pub async fn set_addresses(self, addresses: Addresses) -> Result<(), Error> {
        self.submit_change(LeaderRequest::SetAddresses(addresses)).await
    }

    /// Removes a member.
    pub async fn remove(self, node: NodeId) -> Result<(), Error> {
        self.submit_change(LeaderRequest::Remove(node)).await
    }

    /// Transfers leadership to the voter `node`. Fails if a different node ends up as the leader.
    pub async fn transfer(self, node: NodeId) -> Result<(), Error> {
        self.submit_change(LeaderRequest::Transfer(node)).await
    }

    /// Sends a change to the leader, retrying if the leader changes. The change continues even if
    /// the caller is cancelled.
    async fn submit_change(self, request: LeaderRequest) -> Result<(), Error> {
        let node = self.node.clone();
        let changing = async move {
            let mut last_err = Error::NoLeader;
            for attempt in 0..ATTEMPTS_MAX {
                let outcome = node.cluster().try_change(&request).await;

                // An earlier attempt may have succeeded although its response was lost.
                let is_rejected_retry = attempt > 0 && matches!(outcome, Err(Error::Refused(_)));
                if is_rejected_retry && node.cluster().is_already_removed(&request).await {
                    return Ok(());
                }

                match outcome {
                    Err(err @ (Error::NoLeader | Error::Io(_))) => last_err = err,
                    outcome => return outcome,
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(last_err)
        };

        let changing = tokio::time::timeout(CHANGE_TIMEOUT, changing);
        self.node
            .run_detached(changing)
            .await?
            .map_err(|_| Error::Timeout("the membership change"))?
    }

    /// Sends a change to the current leader. Fails with `NoLeader` as soon as a different node
    /// becomes the leader.
    async fn try_change(self, request: &LeaderRequest) -> Result<(), Error> {
        let mut leadership = self.node.inner.consensus.leadership();
        let leader = leadership.borrow_and_update().leader;

        if let LeaderRequest::Transfer(node) = request
            && leader == Some(*node)
        {
            // The target is already the leader, so only confirm that with a harmless request. A
            // leader of an older version must not be asked to transfer leadership to itself,
            // because it would stop accepting writes.
            return self
                .request_from_leader(&LeaderRequest::Members, PEER_REQUEST_TIMEOUT)
                .await
                .map(drop);
        }

        let has_new_leader =
            |current: &Leadership| current.leader.is_some() && current.leader != leader;
        tokio::select! {
            biased;
            response = self.request_from_leader(request, CHANGE_TIMEOUT) => response.map(drop),
            _ = leadership.wait_for(has_new_leader), if leader != Some(self.node.id()) => Err(Error::NoLeader),
        }
    }

    /// Returns whether `request` removes a member that the leader no longer lists.
    async fn is_already_removed(self, request: &LeaderRequest) -> bool {
        let LeaderRequest::Remove(node) = request else { return false };
        let members = self.request_from_leader(&LeaderRequest::Members, PEER_REQUEST_TIMEOUT).await;
        members.is_ok_and(|members| members.iter().all(|status| status.member.node != *node))
    }
}

impl Node {
    /// Runs `work` to completion in the background, even if the caller is cancelled, and returns
    /// its output. Fails with `Busy` or `Stopping`.
    pub async fn run_detached<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Error> {
        let permit = self.inner.cluster.changes.clone().try_acquire_owned().map_err(|_| {
            Error::Busy { what: "the node's membership change queue", retry_after_ms: 1_000 }
        })?;

        let (sender, receiver) = oneshot::channel();
        self.spawn(async move {
            let result = work.await;
            drop(permit);
            drop(sender.send(result));
        });
        receiver.await.map_err(|_| Error::Stopping)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::node::Node;

    /// Waits until no membership change is in progress and the log has reached `last_log`.
    async fn wait_for_change(node: &Node, last_log: Option<u64>) {
        let finished = async {
            while node.cluster().local_status().change.is_some()
                || node.cluster().local_status().last_log < last_log
            {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), finished).await.expect("it finishes in time");
    }

    #[tokio::test]
    async fn half_done_change_is_finished_by_the_next_leader() {
        let node = Node::in_memory().await;
        // The initial membership counts as a change too.
        wait_for_change(&node, None).await;

        let before = node.cluster().local_status().last_log;
        node.consensus().enter_joint_config().await;
        wait_for_change(&node, before.map(|last| last + 2)).await;
        node.stop().await;
    }
}
