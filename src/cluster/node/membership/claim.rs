//! Decides whether a process really is the node whose id it has. Its data directory could be a copy
//! of one that is still in use, or an outdated copy.
//!
//! Every start has a random mark ([`Starts`]), which the process includes in all of its handshakes.
//! Before it takes part in consensus, the process claims its id from the other members:
//!
//! 1. It queries every member that it can reach, and its own node's address. A member objects if
//!    the process that it knows as this node still responds at the node's address, if it knows of a
//!    start from a different copy of the directory, or if the directory lacks log entries that the
//!    node acknowledged.
//! 2. It registers with those members. Each one durably stores the start, returns its current term,
//!    and from then on ignores consensus messages from any other process with this id. The new
//!    process does not vote in that term or any earlier one.
//!
//! If a process is rejected, its directory is retired for good. The node may have voted since the
//! copy was made, and after a later start no member might remember that.
//!
//! # Why two processes never act as one node
//!
//! With *n* voters, every election or commit that involves a node also needs ⌊n/2⌋ other voters. A
//! process at the node's address registers with ⌊n/2⌋ others, which suffices because its
//! predecessor at that address must have exited. A process at another address participates only
//! after `MOVE_DELAY_MS`, and if the node's address is unresponsive, it must register with ⌈n/2⌉
//! others. At least one of those members therefore took part in every earlier decision. That member
//! knows the term of the decision, and ignores the earlier process from now on. No member ever
//! accepts two different copies, because neither directory descends from the other's start.
//!
//! The argument counts the voters of the newest membership that the claimant knows, so three rules
//! extend it to a changing membership. A learner that moves counts itself as a voter, because its
//! predecessor may have been promoted. A process does not move until it has fetched the latest
//! membership that any member has committed (`newer_members`). And the leader automatically
//! promotes only a learner that knows the starts of the running voters.
//!
//! One case remains indistinguishable from a restart: an operator stops a node and starts an old
//! copy at the same address while all members that know better are down, or have joined since the
//! copy was made.
//!
//! Members that run older versions do not track starts. With them, the only protection is the
//! process's own check whether another process responds at its address.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use roost_core::checkup::RejectedClient;
use roost_core::codec;
use roost_core::limits::PEER_PAYLOAD_BYTES_MAX;
use roost_core::types::NodeId;

use super::identity::{Relation, Starts};
use crate::node::Node;
use crate::node::writing::propose::leading_term;
use crate::peer::{Hello, PeerError};

/// How long a node's address must be silent before a process at another address may participate, in
/// milliseconds. This is longer than most machines take to reboot. There is no wait in a
/// single-node cluster, or once `roost address` has given the node its new address.
pub(super) const MOVE_DELAY_MS: u64 = 60_000;
/// The minimum timeout for probing the claimed node's address. It is shorter than the timeout of
/// the claim itself.
const PROBE_TIMEOUT_MIN: Duration = Duration::from_millis(700);
/// How recent a leader's quorum acknowledgement must be for its response to be authoritative, in
/// milliseconds.
const ACK_AGE_MS_MAX: u64 = 1_000;

/// How far a process has progressed in claiming its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ClaimStep {
    /// The process asks whether it may participate. Members store nothing.
    Asks,
    /// The process registers its start, and will participate next.
    Registers,
    /// The process is participating, and registers with members that it could not reach earlier.
    Acts,
}

/// What a process tells the other members when it claims its node id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) step: ClaimStep,
    starts: Starts,
    /// Whether the node has ever been a member, as far as it knows. A node that is still joining
    /// knows less than all the others.
    was_member: bool,
    /// The log index of the latest membership that the node knows.
    membership: Option<u64>,
    /// The last log index on the node's disk.
    last_log: Option<u64>,
}

impl Claim {
    pub(super) fn new(node: &Node, step: ClaimStep) -> Claim {
        let (membership, is_member) = node.consensus().own_membership();
        let was_member = is_member || node.local().origin_last(node.id()).is_some();

        let status = node.cluster().local_status();
        // The log no longer holds the entries that a snapshot covers.
        let last_log = status.last_log.max(status.snapshot).max(status.applied);

        let starts = node.inner.cluster.membership.starts();
        Claim { step, starts, was_member, membership, last_log }
    }
}

/// What a member knows about a node. Versions before 0.4.0 receive only this, and draw their own
/// conclusions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct NodeRecord {
    /// The log index of the last committed membership.
    pub(super) membership: Option<u64>,
    is_member: bool,
    /// The log index that each member has acknowledged.
    pub(super) acknowledged: Vec<(NodeId, u64)>,
    /// The node's latest incarnation that has submitted a write.
    incarnation: Option<u64>,
    /// Whether this record comes from the leader, whose values are the most recent.
    pub(super) leads: bool,
}

/// A member's response to a claim.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ClaimVerdict {
    pub(super) known: NodeRecord,

    /// Why the process must not participate, if the member objects.
    pub(super) objection: Option<String>,

    /// What the member found at the node's address.
    pub(super) found: AddressOccupant,
    pub(super) term: u64,
    /// The responding member's own claim, if it is participating. This lets two members register
    /// with each other as long as either one can connect.
    pub(super) claim: Option<Claim>,
}

impl ClaimVerdict {
    /// Derives a verdict from the response of a member that runs a version before 0.4.0.
    pub(super) fn from_older(node: NodeId, claim: &Claim, known: NodeRecord) -> ClaimVerdict {
        let outdated = if claim.step == ClaimStep::Acts {
            None
        } else {
            outdated_objection(node, claim, &known.acknowledged, known.incarnation)
        };
        let objection = removed_objection(node, claim, &known).or(outdated);
        ClaimVerdict { known, objection, found: AddressOccupant::Itself, term: 0, claim: None }
    }
}

/// The result of probing the address of the node whose id a process claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum AddressOccupant {
    /// The claiming process itself.
    Itself,
    /// The process that the members already know as this node.
    Original,
    /// Nothing is listening: the connection was refused.
    Nobody,
    /// There was no response.
    Silence,
}

/// Returns the objection for when another process already responds as `node` at `address`.
pub(super) fn already_running_objection(node: NodeId, address: &str) -> String {
    format!(
        "node {node} is already running at {address}, and this process has a copy of its \
             data directory: delete the copy. To move the node, stop it before you copy its \
             directory. To add a node, start with an empty directory and a new node.id, and run \
             `roost join`"
    )
}

/// Returns an objection if `node` has been removed from the cluster. Ids are never reused, so a
/// removed node cannot come back.
fn removed_objection(node: NodeId, claim: &Claim, known: &NodeRecord) -> Option<String> {
    let is_removed = claim.was_member && !known.is_member && known.membership >= claim.membership;
    if !is_removed {
        return None;
    }
    Some(format!(
        "node {node} was removed from the cluster: to reuse its machine, give it an empty \
             data directory and a new node.id, and run `roost join`"
    ))
}

/// Returns whether `reason` is the objection that a node has been removed. Objections are exchanged
/// and stored as text, so this wording must not change.
pub(super) fn is_removal(reason: &str) -> bool {
    let after_id = reason.strip_prefix("node ").and_then(|rest| rest.split_once(' '));
    after_id.is_some_and(|(_, rest)| rest.starts_with("was removed from the cluster"))
}

/// Returns an objection if the data directory lacks a log entry that `node` acknowledged, or one of
/// its starts.
fn outdated_objection(
    node: NodeId,
    claim: &Claim,
    acknowledged: &[(NodeId, u64)],
    incarnation: Option<u64>,
) -> Option<String> {
    let acknowledged = acknowledged.iter().find(|(member, _)| *member == node);
    let lost =
        if let Some((_, index)) = acknowledged.filter(|(_, index)| Some(*index) > claim.last_log) {
            let last = claim.last_log.unwrap_or(0);
            format!("it ends at log entry {last}, but node {node} has acknowledged entry {index}")
        } else if incarnation >= Some(claim.starts.incarnation) {
            format!("it predates the most recent start of node {node}")
        } else {
            return None;
        };

    Some(format!(
        "the data directory is an old copy: {lost}. Start node {node} with its current \
             directory. If that directory is lost, run `roost leave --node {node}`, empty this \
             directory, and join under a new node.id"
    ))
}

/// Like `outdated_objection`, for a process that may have acknowledged more entries since it sent
/// its claim. This node ignores a process until it has accepted its start, so any acknowledgements
/// that it has seen as the leader came from the predecessor.
fn outdated_objection_as_leader(
    node: &Node,
    from: NodeId,
    claim: &Claim,
    relation: Option<Relation>,
) -> Option<String> {
    let has_predecessor = relation == Some(Relation::Earlier);
    if !has_predecessor {
        return None;
    }
    outdated_objection(from, claim, &node.consensus().durable_indexes(), None)
}

/// Returns what this node knows about the node `from`.
fn node_record(node: &Node, from: NodeId) -> NodeRecord {
    let consensus = node.consensus();
    let (membership, is_member) = consensus.membership_of(from);
    let age_ms = consensus.quorum_ack_age_ms();
    let leads =
        age_ms.is_some_and(|age_ms| age_ms <= ACK_AGE_MS_MAX) && leading_term(node).is_some();

    let acknowledged = &node.inner.cluster.participation.acknowledged;
    acknowledged.merge(consensus.durable_indexes());

    NodeRecord {
        membership,
        is_member,
        acknowledged: acknowledged.all(),
        incarnation: node.local().origin_last(from).map(|(incarnation, _)| incarnation),
        leads,
    }
}

/// Handles a claim from another process.
pub(crate) async fn serve(node: Node, caller: Hello, payload: Bytes) -> Result<Bytes, String> {
    if payload.is_empty() {
        // The caller runs a version before 0.4.0. Such a version cannot open the directory of a
        // node that has registered a start, so if one is registered, the caller has an old copy.
        node.inner.cluster.membership.check_start(caller.from, caller.start)?;
        return Ok(codec::encode(&node_record(&node, caller.from)).into());
    }

    let claim = codec::decode(&payload, PEER_PAYLOAD_BYTES_MAX)?;
    let verdict = evaluate_claim(&node, &caller, &claim).await?;
    if let Some(reason) = verdict.objection.as_ref().filter(|_| verdict.known.is_member) {
        record_rejected_copy(&node, &caller, reason);
    }
    Ok(codec::encode(&verdict).into())
}

/// Logs the rejection of a process that runs on a copied data directory, and records it for
/// `roost doctor`.
fn record_rejected_copy(node: &Node, caller: &Hello, why: &str) {
    let id = caller.from;
    let remote = &caller.remote;
    tracing::warn!(node = id, %remote, %why, "rejected a process that uses a copy of a node's data directory");

    let mut copies = node.inner.cluster.copies.lock();
    let times = copies.get(&id).map_or(0, |last| last.times) + 1;
    let address = caller.host();
    let why = why.to_owned();
    let last_ms = node.wall_ms();
    copies.insert(id, RejectedClient { address, why, times, last_ms });
}

/// Evaluates `claim`, and stores the caller's start if it registers and there is no objection.
async fn evaluate_claim(
    node: &Node,
    caller: &Hello,
    claim: &Claim,
) -> Result<ClaimVerdict, String> {
    let membership = &node.inner.cluster.membership;
    let from = caller.from;

    // Read this before probing. During the probe the process may start to participate, and get
    // ahead of its own claim.
    let known = node_record(node, from);

    let relation = || {
        if from == node.id() {
            Some(claim.starts.relation(membership.starts().current()))
        } else {
            membership.latest_start(from).map(|(latest, _)| claim.starts.relation(latest))
        }
    };
    let found = match relation() {
        Some(Relation::Current) => AddressOccupant::Itself,
        // The claimant has dialed its own node's address and reached this process.
        _ if from == node.id() => AddressOccupant::Original,
        _ => probe_address(node, caller).await?,
    };

    let relation = relation();
    let objection = if found == AddressOccupant::Original {
        Some(already_running_objection(from, &peer_address(node, from)))
    } else if let Some(reason) = removed_objection(from, claim, &known) {
        Some(reason)
    } else if relation == Some(Relation::Foreign) {
        let location =
            membership.latest_start(from).map(|(_, location)| location).unwrap_or_default();
        Some(format!(
            "node {from} was last started at {location}, with another copy of this data \
                 directory: use that copy and delete this one. If that copy is lost, run `roost \
                 leave --node {from}`, and join under a new node.id"
        ))
    } else {
        match (claim.step, relation) {
            (_, Some(Relation::Current)) => None,
            (ClaimStep::Asks, _) => {
                outdated_objection(from, claim, &known.acknowledged, known.incarnation)
            }
            _ => outdated_objection_as_leader(node, from, claim, relation),
        }
    };

    if objection.is_none() && claim.step != ClaimStep::Asks && from != node.id() {
        let location = match found {
            AddressOccupant::Itself => peer_address(node, from),
            _ => caller.host(),
        };
        membership.accept_start(from, &claim.starts, location).await?;
    }

    let is_participating = node.inner.cluster.participation.check().is_ok();
    Ok(ClaimVerdict {
        known,
        objection,
        found,
        // Read the term after storing the start, because the predecessor's messages are ignored
        // from that point on.
        term: node.consensus().term(),
        claim: is_participating.then(|| Claim::new(node, ClaimStep::Acts)),
    })
}

/// Accepts the start of a member that responded at its own address.
pub(super) async fn accept_responder(node: &Node, member: NodeId, claim: &Claim) {
    let latest = node.inner.cluster.membership.latest_start(member);
    let relation = latest.map(|(latest, _)| claim.starts.relation(latest));
    if relation != Some(Relation::Current)
        && outdated_objection_as_leader(node, member, claim, relation).is_none()
    {
        let location = peer_address(node, member);
        let accepting = node.inner.cluster.membership.accept_start(member, &claim.starts, location);
        if let Err(why) = accepting.await {
            tracing::debug!(member, %why, "a member's startup was rejected");
        }
    }
}

fn peer_address(node: &Node, member: NodeId) -> String {
    node.consensus().member(member).map(|member| member.peer_addr).unwrap_or_default()
}

/// Probes the address of the node whose id the caller claims. Fails if a third process that has not
/// registered yet responds there, in which case the caller must retry.
async fn probe_address(node: &Node, caller: &Hello) -> Result<AddressOccupant, String> {
    let from = caller.from;
    let peer = node.inner.peers.dial(from, &peer_address(node, from));

    // On a slow network, the handshake takes several round trips. Give up sooner on an address that
    // accepts no connection, because older versions wait only a second for the verdict.
    let lease = node.consensus().lease();
    let connect_timeout = PROBE_TIMEOUT_MIN.max(lease * 7 / 8);
    let probe_timeout = PROBE_TIMEOUT_MIN.max(lease * 2);
    let probe = async {
        match peer.probe_start_if_accepted(connect_timeout).await {
            Ok(start) => Ok(start),
            Err(PeerError::Timeout) => Err(false),
            Err(_) => Err(peer.is_refused().await),
        }
    };

    let latest = node.inner.cluster.membership.latest_start(from).map(|(latest, _)| latest.mark);
    match tokio::time::timeout(probe_timeout, probe).await {
        Ok(Ok(start)) if start == caller.start => Ok(AddressOccupant::Itself),
        Ok(Ok(start)) if start == latest => Ok(AddressOccupant::Original),
        Ok(Ok(_)) => Err(format!("another process is starting as node {from}")),
        Ok(Err(true)) => Ok(AddressOccupant::Nobody),
        Ok(Err(false)) | Err(_) => Ok(AddressOccupant::Silence),
    }
}

#[cfg(test)]
mod tests {
    use roost_core::checkup::Facts;

    use super::*;
    use crate::node::monitoring::checkup::serve as serve_facts;

    fn claim(was_member: bool, last_log: Option<u64>, incarnation: u64) -> Claim {
        let starts = Starts { incarnation, marks: vec![incarnation] };
        Claim { step: ClaimStep::Asks, starts, was_member, membership: Some(10), last_log }
    }

    #[test]
    fn node_missing_from_later_membership_is_removed_unless_joining() {
        let own = claim(true, None, 1);
        let known =
            |membership, is_member| NodeRecord { membership, is_member, ..NodeRecord::default() };

        let reason = removed_objection(3, &own, &known(Some(11), false)).unwrap();
        assert!(reason.contains("node 3 was removed") && is_removal(&reason), "{reason}");
        assert!(
            removed_objection(3, &own, &known(Some(10), false)).is_some(),
            "the node has seen the removal itself"
        );
        assert_eq!(
            removed_objection(3, &own, &known(Some(9), false)),
            None,
            "the other node is behind"
        );
        assert_eq!(
            removed_objection(3, &own, &known(None, false)),
            None,
            "the other node has no information"
        );
        assert_eq!(removed_objection(3, &own, &known(Some(11), true)), None);
        assert_eq!(removed_objection(3, &claim(false, None, 1), &known(Some(11), false)), None);
    }

    #[test]
    fn disk_without_acknowledged_entries_is_outdated() {
        let judge = |last, start| {
            outdated_objection(3, &claim(true, last, start), &[(2, 900), (3, 500)], Some(7))
        };
        assert_eq!(judge(Some(500), 8), None);

        for (reason, expected) in [
            (judge(Some(499), 8), "ends at log entry 499, but node 3 has acknowledged entry 500"),
            (judge(None, 8), "ends at log entry 0"),
            (judge(Some(500), 7), "predates the most recent start"),
        ] {
            let reason = reason.unwrap();
            assert!(!is_removal(&reason), "{reason}");
            let [current, lost] = ["with its current directory", "If that directory is lost"]
                .map(|words| reason.find(words));
            assert!(reason.contains(expected) && current.is_some() && current < lost, "{reason}");
        }
    }

    #[tokio::test]
    async fn the_last_copy_of_each_node_is_reported_for_an_hour_and_all_are_counted() {
        let node = Node::in_memory().await;
        let reject = |from, remote: &str| {
            let remote = remote.to_owned();
            let caller = Hello { cluster: 7, from, start: None, stream: None, remote };
            record_rejected_copy(&node, &caller, "it runs already");
        };

        reject(2, "10.0.0.5:1");
        reject(2, "10.0.0.6:1");
        assert_eq!(node.inner.cluster.copies.lock()[&2].address, "10.0.0.6");

        node.inner.applier.clock.jump_wall(3_600_000);
        reject(3, "10.0.0.7:1");

        let facts = serde_json::from_slice::<Facts>(&serve_facts(&node).unwrap()).unwrap();
        assert!(facts.copies.keys().eq([&3]), "{:?}", facts.copies);
        assert!(node.monitoring().gauges().contains(&("roost_copies_refused", 3.0)));
        node.stop().await;
    }
}
