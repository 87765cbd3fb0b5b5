//! Determines whether this node still belongs to its cluster, which only the other members can
//! tell.
//!
//! A removed voter never receives the entry that removes it, and a disk restored from a copy lacks
//! whatever the node has acknowledged since. A node therefore asks the other members what they know
//! about it:
//!
//! - At startup, before consensus accepts messages from peers or campaigns. If the members know
//!   more about the node than its disk does, it has forgotten votes and entries just as if its disk
//!   had been wiped, and must not participate. The same applies if another process is acting as
//!   this node (see [`claim`]).
//! - Periodically afterwards, because nobody tells a node that it has been removed. A removed node
//!   stops serving, and its clients move to other nodes.
//!
//! The responses also tell every member how much of the log each of the others has
//! [acknowledged](Acknowledged). Any member can thus detect a disk that was restored from an old
//! copy, regardless of which node is the leader. This information is not part of the replicated
//! state, so an idle cluster writes nothing, and members that run older versions need not
//! understand it.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;

use roost_core::codec;
use roost_core::limits::PEER_PAYLOAD_BYTES_MAX;
use roost_core::types::{Member, NodeId};

use super::automatic::removal::believe_removal;
use super::claim::{
    self, AddressOccupant, Claim, ClaimStep, ClaimVerdict, MOVE_DELAY_MS, NodeRecord,
};
use super::newer_members::{self, MemberList};
use crate::blocking;
use crate::node::time::MonotonicTime;
use crate::node::{Node, NodeCluster};
use crate::ordered_watch;
use crate::peer::{CallKind, Peer, PeerError};

const CLAIM_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between rounds of claims.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between rounds until the node participates.
const STARTUP_ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// The acknowledged indexes are saved once per this many rounds.
const ROUNDS_PER_SAVE: u32 = 10;

/// Whether this node may participate in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Participation {
    /// Not confirmed yet, because the node has only just started.
    Unknown,
    Member,
    /// The node must not participate any more, for the given reason.
    Excluded(String),
}

/// This node's participation, which changes at most twice per process, and what it knows about the
/// other members.
pub(crate) struct ParticipationState {
    current: ordered_watch::Sender<Participation>,
    pub(in crate::node) acknowledged: Acknowledged,
    /// Whether this node participates but failed to reach a quorum in the last round.
    is_cut_off: AtomicBool,
    /// When the process started.
    started_at: MonotonicTime,
    /// Whether the reason why this process is waiting has been logged.
    has_logged_wait: AtomicBool,
}

impl ParticipationState {
    pub(crate) fn new(acknowledged: Acknowledged, started_at: MonotonicTime) -> ParticipationState {
        ParticipationState {
            current: ordered_watch::channel(Participation::Unknown).0,
            acknowledged,
            is_cut_off: AtomicBool::new(false),
            started_at,
            has_logged_wait: AtomicBool::new(false),
        }
    }

    /// Returns whether this process has run for long enough that the original process, if it still
    /// existed, would have responded.
    fn may_have_moved(&self, now: MonotonicTime) -> bool {
        now.ms_since(self.started_at) >= MOVE_DELAY_MS
    }

    fn log_waiting_once(&self, node: NodeId) {
        if !self.has_logged_wait.swap(true, Relaxed) {
            tracing::warn!(
                "the other members cannot reach this process at the address of node {node}. \
                     If its DNS record has just changed, as for a new pod, this resolves itself. \
                     If the node has moved, run `roost address`. Otherwise this process will \
                     start participating after {} s, provided that enough other members respond \
                     and the node does not respond at that address",
                MOVE_DELAY_MS / 1_000
            );
        }
    }

    /// Returns whether this node participates in the cluster but cannot reach a quorum of the
    /// voters.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Relaxed)
    }

    /// Returns why this node has been excluded, if it has.
    pub(crate) fn exclusion_reason(&self) -> Option<String> {
        match &*self.current.borrow() {
            Participation::Excluded(reason) => Some(reason.clone()),
            _ => None,
        }
    }

    /// Fails if this node must not accept consensus messages, either yet or any more.
    pub(crate) fn check(&self) -> Result<(), String> {
        match &*self.current.borrow() {
            Participation::Member => Ok(()),
            Participation::Unknown => {
                Err("this node is still starting: it is verifying with the other members that \
                     its data is complete"
                    .into())
            }
            Participation::Excluded(reason) => Err(reason.clone()),
        }
    }
}

impl NodeCluster<'_> {
    /// Returns the last log index that `member` has acknowledged, as far as this node knows.
    pub fn acknowledged_by(self, member: NodeId) -> Option<u64> {
        let all = self.node.inner.cluster.participation.acknowledged.all();
        all.into_iter().find(|(node, _)| *node == member).map(|(_, index)| index)
    }

    /// Returns whether the other members have confirmed this process, and not excluded it since.
    pub fn is_participating(self) -> bool {
        self.node.inner.cluster.participation.check().is_ok()
    }

    /// Waits until the other members have confirmed this node.
    pub(crate) async fn wait_until_participating(self) {
        let mut participation = self.node.inner.cluster.participation.current.subscribe();
        // The sender lives as long as the node.
        drop(participation.wait_for(|participation| *participation == Participation::Member).await);
    }

    /// Returns whether the cluster has excluded this node. This is one of the causes that
    /// [`Node::fatal`] reports.
    pub fn is_excluded(self) -> bool {
        self.node.inner.cluster.participation.exclusion_reason().is_some()
    }
}

/// Makes a new process's first attempt to participate. Fails with the reason if it is excluded. If
/// too few members respond, [`run`] keeps trying.
pub(crate) async fn start(node: &Node) -> Result<(), String> {
    try_to_participate(node).await;
    node.inner.cluster.participation.exclusion_reason().map_or(Ok(()), Err)
}

/// Repeats the claim until the node is excluded or stops.
pub(crate) async fn run(node: Node) {
    for round in 1.. {
        let participation = &node.inner.cluster.participation;
        let is_member = participation.check().is_ok();
        tokio::time::sleep(if is_member { ROUND_INTERVAL } else { STARTUP_ROUND_INTERVAL }).await;
        if is_member {
            recheck_membership(&node).await;
        } else {
            try_to_participate(&node).await;
        }

        if round % ROUNDS_PER_SAVE == 0 {
            let saving = node.clone();
            let saved =
                blocking::run(move || saving.inner.cluster.participation.acknowledged.save());
            drop(saved.await);
        }

        if participation.exclusion_reason().is_some() {
            return;
        }
    }
}

/// Checks that a participating node is still a member, and whether it can reach a quorum.
async fn recheck_membership(node: &Node) {
    let (standing, _) = send_claims(node, ClaimStep::Acts).await;
    node.inner.cluster.participation.is_cut_off.store(standing == Participation::Unknown, Relaxed);
    if let Participation::Excluded(reason) = standing {
        leave(node, reason).await;
    }
}

/// Asks for permission to participate and, if it is granted, registers this start and joins
/// consensus.
async fn try_to_participate(node: &Node) {
    let (mut standing, mut term) = send_claims(node, ClaimStep::Asks).await;
    if standing == Participation::Member {
        (standing, term) = send_claims(node, ClaimStep::Registers).await;
    }

    match standing {
        Participation::Unknown => {}
        Participation::Member => {
            // If this fails, the node must not vote yet. The next round tries again.
            if node.consensus().abstain(term).await.is_ok() {
                node.inner.cluster.participation.current.set(Participation::Member);
                node.consensus().set_may_campaign(true);
            }
        }
        Participation::Excluded(reason) => leave(node, reason).await,
    }
}

/// Stops participating, and retires the data directory.
async fn leave(node: &Node, why: String) {
    tracing::warn!(%why, "this process does not belong to the cluster: no longer serving requests");
    node.consensus().set_may_campaign(false);

    let membership = node.inner.cluster.membership.clone();
    let reason = why.clone();
    // The write continues past the timeout rather than being cancelled, so that a later write of
    // the same record cannot undo it.
    let retiring = node.inner.tasks.spawn(async move { membership.retire(&reason).await });
    if !matches!(tokio::time::timeout(CLAIM_TIMEOUT, retiring).await, Ok(Ok(Ok(())))) {
        tracing::warn!("cannot mark the data directory as unusable: do not use it again");
    }

    node.inner.cluster.participation.current.set(Participation::Excluded(why));
}

/// Sends one round of claims to the members. Returns the resulting participation and the highest
/// term in the responses.
///
/// For `ClaimStep::Asks`, the leader's consent is sufficient. Otherwise enough voters must agree to
/// form a quorum together with this node, which it needs anyway. See [`claim`].
async fn send_claims(node: &Node, step: ClaimStep) -> (Participation, u64) {
    let participation = &node.inner.cluster.participation;
    let claim = Claim::new(node, step);
    let payload = Bytes::from(codec::encode(&claim));
    let MemberList { index: membership, members } = newer_members::newest(node);
    let voters = members.iter().filter(|(_, voter)| *voter).count();
    let others =
        members.iter().filter(|(member, voter)| *voter && member.node != node.id()).count();

    // Until this start is registered, each member probes this node's address before it responds.
    let timeout = match step {
        ClaimStep::Acts => CLAIM_TIMEOUT,
        _ => CLAIM_TIMEOUT.max(node.consensus().lease() * 3),
    };

    // The first step also calls this node's own address, where a copy would find the original.
    let recipients =
        members.iter().filter(|(member, _)| member.node != node.id() || step == ClaimStep::Asks);
    let mut responses: FuturesUnordered<_> = recipients
        .map(async |(member, voter)| {
            let peer = connect(node, member);
            let response = peer.call(CallKind::Standing, payload.clone(), timeout).await;
            (member, voter, peer, response)
        })
        .collect();

    let mut agreed = Consents::default();
    let mut term = 0;
    let mut has_leader_consent = false;

    // Together with this node, `voters / 2` other voters form a quorum.
    let is_enough = |agreed: Consents| match step {
        ClaimStep::Acts => agreed.all >= voters / 2,
        _ => {
            agreed.at_address >= voters / 2
                || participation.may_have_moved(node.monotonic_time()) && agreed.allows_move(others)
        }
    };
    let mut legacy_objection = None;

    while let Some((member, voter, peer, response)) = responses.next().await {
        let is_own = member.node == node.id();
        let Some((verdict, is_older)) = decode_verdict(node.id(), &claim, response) else {
            continue;
        };
        participation.acknowledged.merge(verdict.known.acknowledged.iter().copied());
        match verdict.objection {
            // This process is not an older version, so another one responded at this node's
            // address.
            _ if is_own && is_older => {
                let reason = claim::already_running_objection(node.id(), &member.peer_addr);
                return (Participation::Excluded(reason), term);
            }
            // An older version does not probe for the original, which may be at this node's
            // address, so wait for the other responses.
            Some(reason) if is_older => {
                legacy_objection = Some(reason);
                continue;
            }
            Some(reason) if claim::is_removal(&reason) && !believe_removal(node, &peer).await => {
                continue;
            }
            Some(reason) => return (Participation::Excluded(reason), term),
            None if is_own => continue,
            None => {}
        }

        // A response over a detour does not show that the member is at its own address.
        if let Some(their_claim) = verdict.claim.as_ref().filter(|_| !peer.is_relayed()) {
            claim::accept_responder(node, member.node, their_claim).await;
        }
        term = term.max(verdict.term);

        // Whichever of the two is still starting may be asking voters that no longer exist.
        let is_outdated = membership < verdict.known.membership;
        let is_theirs_outdated = verdict.claim.is_none() && verdict.known.membership < membership;
        if (is_outdated && step == ClaimStep::Asks)
            || (is_theirs_outdated && step == ClaimStep::Acts)
        {
            let exchanging = node.clone();
            node.spawn(async move { newer_members::exchange(&exchanging, &peer).await });
        }

        agreed.is_membership_outdated |= is_outdated;
        if *voter {
            agreed.add(verdict.found);
        }

        let is_at_address = verdict.found == AddressOccupant::Itself;
        has_leader_consent =
            verdict.known.leads && is_at_address && !is_older && step == ClaimStep::Asks;

        // Only `Asks` with the leader's consent and `Registers` with enough voters finish early.
        // Otherwise, wait for every member.
        if has_leader_consent || step == ClaimStep::Registers && is_enough(agreed) {
            break;
        }
    }

    // Tell the operator if the claim is held up and some voters did not find this process at the
    // node's address.
    if step == ClaimStep::Asks
        && !has_leader_consent
        && !is_enough(agreed)
        && agreed.all > agreed.at_address
    {
        participation.log_waiting_once(node.id());
    }

    let standing = match legacy_objection {
        Some(reason) => Participation::Excluded(reason),
        None if has_leader_consent || is_enough(agreed) => Participation::Member,
        None => Participation::Unknown,
    };
    (standing, term)
}

/// Returns a connection to `member`, which this node's own log may not know yet.
fn connect(node: &Node, member: &Member) -> Peer {
    let peers = &node.inner.peers;
    let is_known = node
        .consensus()
        .member(member.node)
        .is_some_and(|known| known.peer_addr == member.peer_addr);
    let shared = peers.peer(member.node).ok().filter(|_| is_known);
    shared.unwrap_or_else(|| peers.dial(member.node, &member.peer_addr))
}

/// Counts the voters that consent to a process participating, by what they found at its node's
/// address.
#[derive(Clone, Copy, Debug, Default)]
struct Consents {
    all: usize,
    /// The voters that found this process there.
    at_address: usize,
    /// The voters that found either this process or a closed port.
    certain: usize,
    /// Whether the membership has changed since, so that the wrong voters may have been counted.
    is_membership_outdated: bool,
}

impl Consents {
    fn add(&mut self, found: AddressOccupant) {
        self.all += 1;
        self.at_address += usize::from(found == AddressOccupant::Itself);
        self.certain +=
            usize::from(matches!(found, AddressOccupant::Itself | AddressOccupant::Nobody));
    }

    /// Returns whether the consents suffice for a process that is not at its node's address.
    /// `others` is the number of voters other than this node.
    fn allows_move(self, others: usize) -> bool {
        let voters = others + 1;
        let is_enough = self.certain >= voters / 2 || self.all >= voters.div_ceil(2).min(others);
        is_enough && !self.is_membership_outdated
    }
}

/// Decodes a member's verdict on `claim`, and also returns whether the member runs a version before
/// 0.4.0. Returns `None` if there is no usable response.
fn decode_verdict(
    node: NodeId,
    claim: &Claim,
    response: Result<Bytes, PeerError>,
) -> Option<(ClaimVerdict, bool)> {
    let known = match response {
        Ok(response) => match codec::decode(&response, PEER_PAYLOAD_BYTES_MAX) {
            Ok(verdict) => return Some((verdict, false)),
            Err(_) => codec::decode(&response, PEER_PAYLOAD_BYTES_MAX).ok()?,
        },
        // A member that runs version 0.1 does not understand the request.
        Err(err) if err.is_unknown_kind() => NodeRecord::default(),
        Err(_) => return None,
    };
    Some((ClaimVerdict::from_older(node, claim, known), true))
}

/// The name of the file in the data directory that holds one `<node> <log index>` line per member.
pub(crate) const ACKNOWLEDGED_FILE: &str = "acknowledged";

/// The last committed log index that each member has acknowledged.
///
/// The file is not synced. If a power failure loses the last few seconds, other members usually
/// still have them.
pub(crate) struct Acknowledged {
    known: Mutex<Indexes>,
    file: Option<PathBuf>,
}

#[derive(Default)]
struct Indexes {
    indexes: BTreeMap<NodeId, u64>,
    is_saved: bool,
}

impl Acknowledged {
    /// Loads the indexes from `file`, to which `save` also writes them. Without a file, they are
    /// kept only in memory.
    pub(crate) fn open(file: Option<PathBuf>) -> Acknowledged {
        let text = file.as_ref().and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default();
        // A truncated line either yields a lower index or is ignored. Both are safe.
        let parse_line = |line: &str| {
            let (node, index) = line.split_once(' ')?;
            Some((node.parse().ok()?, index.parse().ok()?))
        };
        let indexes = text.lines().filter_map(parse_line).collect();
        Acknowledged { known: Mutex::new(Indexes { indexes, is_saved: true }), file }
    }

    pub(crate) fn all(&self) -> Vec<(NodeId, u64)> {
        self.known.lock().indexes.iter().map(|(node, index)| (*node, *index)).collect()
    }

    /// Merges `reported` indexes into the known ones, which never decrease.
    pub(crate) fn merge(&self, reported: impl IntoIterator<Item = (NodeId, u64)>) {
        let mut known = self.known.lock();
        for (node, index) in reported {
            let current = known.indexes.entry(node).or_default();
            if *current < index {
                *current = index;
                known.is_saved = false;
            }
        }
    }

    /// Writes the file if anything has changed. This does blocking I/O.
    pub(crate) fn save(&self) {
        let Some(file) = &self.file else { return };
        let text: String = {
            let mut known = self.known.lock();
            if std::mem::replace(&mut known.is_saved, true) {
                return;
            }
            known.indexes.iter().map(|(node, index)| format!("{node} {index}\n")).collect()
        };

        let temp_file = file.with_extension("new");
        if let Err(err) = fs::write(&temp_file, text).and_then(|()| fs::rename(&temp_file, file)) {
            tracing::warn!(%err, "cannot write the file that records the members' acknowledged indexes: check the \
                 data directory");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_needs_a_member_of_every_quorum_that_could_include_the_node() {
        let consents = |all| Consents { all, ..Consents::default() };
        assert!(!consents(2).allows_move(4), "the other two form a quorum with the original");
        assert!(consents(3).allows_move(4));
        assert!(!Consents { is_membership_outdated: true, ..consents(4) }.allows_move(4));
    }

    #[test]
    fn acknowledged_indexes_only_grow_and_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(ACKNOWLEDGED_FILE);
        let first = Acknowledged::open(Some(file.clone()));
        first.merge([(1, 10), (2, 20)]);
        first.merge([(1, 9), (2, 21)]);
        assert_eq!(first.all(), [(1, 10), (2, 21)]);

        first.save();
        assert_eq!(Acknowledged::open(Some(file.clone())).all(), [(1, 10), (2, 21)]);

        fs::write(&file, "1 10\n2").unwrap();
        assert_eq!(Acknowledged::open(Some(file)).all(), [(1, 10)], "the rest was truncated");
    }
}
