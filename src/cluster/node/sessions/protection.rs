//! The leader's side of removal protection. It determines which suspect sessions have resumed their
//! heartbeats, and which may expire now. The tree makes the final decision when it applies the
//! proposals.

use serde::{Deserialize, Serialize};

use roost_core::limits::{SUSPECT_EPHEMERALS_PER_LOOK_MAX, SUSPECTS_PER_LOOK_MAX};
use roost_core::system::Suspect;
use roost_core::tree::{ExpiryDecision, Tree};
use roost_core::types::{CONSUL_SESSIONS, Error, Op, Owner, SessionId, Silence, ZnodePath};

use crate::node::time::MonotonicTime;
use crate::node::writing::propose::{Concern, Proposer, leading_term};
use crate::node::{Node, NodeSessions};
use crate::peer::CallKind;

/// The maximum number of sessions to log per tick. `GET /v1/protection` lists all held sessions.
const REPORTED_PER_TICK_MAX: usize = 100;
/// The maximum number of znodes that the log names for one session.
const LOGGED_ZNODES_MAX: usize = 5;

/// The suspect sessions that are still silent, according to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StillSilent {
    /// The ids of the sessions.
    pub sessions: Vec<SessionId>,
    /// The leader's term. The list is only valid within it.
    pub term: u64,
}

impl NodeSessions<'_> {
    /// Asks the leader which of the suspect `sessions` are still silent. The tree can be out of
    /// date here, because suspect records are only removed at the leader's next check. Fails with
    /// `NoLeader` if the leader does not respond.
    pub async fn still_silent(self, sessions: &[SessionId]) -> Result<StillSilent, Error> {
        self.node
            .query_leader(CallKind::Silent, &sessions, |node, ids| local_still_silent(node, ids))
            .await
    }
}

/// Returns which of `sessions` are still silent, or `None` if this node is not the leader.
pub(crate) fn local_still_silent(node: &Node, sessions: &[SessionId]) -> Option<StillSilent> {
    let term = leading_term(node)?;
    let sessions = node.inner.applier.deadlines.select_silent(sessions);
    Some(StillSilent { sessions, term })
}

/// Checks one batch of suspect sessions, starting after the record path `after`, which is empty to
/// start from the beginning.
///
/// Removes the record of a session whose heartbeats have resumed, and makes a session due for
/// expiry once the removal limit allows it. Returns the value of `after` for the next call.
pub(crate) fn check_suspects(node: &Node, after: &str, now: MonotonicTime) -> String {
    let root = node.local();
    if root.suspect_count() == 0 {
        return String::new();
    }

    // Limit the batch by its number of ephemeral znodes too. This runs between two ticks, and a
    // late tick would count as a pause.
    let candidates = root.suspects_after(after).take(SUSPECTS_PER_LOOK_MAX);
    let mut ephemerals = 0;
    let within_budget = candidates.take_while(|(_, session)| {
        let is_within = ephemerals < SUSPECT_EPHEMERALS_PER_LOOK_MAX;
        ephemerals += root.session(*session).map_or(0, |record| record.num_ephemerals());
        is_within
    });
    let batch: Vec<(ZnodePath, SessionId)> =
        within_budget.map(|(path, session)| (path.clone(), session)).collect();
    let cursor = match batch.last() {
        Some((last, _)) if root.suspects_after(last.as_str()).next().is_some() => last.to_string(),
        _ => String::new(),
    };

    let deadlines = &node.inner.applier.deadlines;
    let cluster_time = node.cluster_time();
    for (path, session) in batch {
        if root.session(session).is_none() {
            remove_suspect_record(node, &root, path);
            continue;
        }

        if !deadlines.is_silent(session) {
            tracing::info!(%session, "a suspect session resumed its heartbeats and is no longer suspect");
            remove_suspect_record(node, &root, path);
            continue;
        }

        let silence = deadlines.classify_silence(&root, session);
        let fate = root.fate(session, silence, cluster_time.as_cluster_ms());
        if !matches!(fate, ExpiryDecision::Held { .. }) {
            deadlines.release_hold(session, now);
        }
    }
    cursor
}

/// Proposes to delete the suspect record at `path`. It is matched by zxid, because a later record
/// at the same path would belong to a new period of silence.
fn remove_suspect_record(node: &Node, root: &Tree, path: ZnodePath) {
    let Some(proposer) = Proposer::new(node, Concern::SuspectRecord(path.clone())) else { return };

    let czxid = root.get(path.as_str()).map(|znode| znode.stat().czxid);
    let candidates = czxid.map(|czxid| (path, czxid)).into_iter().collect();
    proposer.propose_as_super(Op::Deregister { candidates });
}

/// Logs what happens to each timed-out session.
pub(crate) fn log_timeouts(
    tree: &Tree,
    silent: &[(SessionId, Option<Owner>, Silence, ExpiryDecision)],
) {
    for (session, _, silence, fate) in silent.iter().take(REPORTED_PER_TICK_MAX) {
        let Some(record) = tree.session(*session) else { continue };
        let address = record.source().map(tracing::field::display);
        let ephemerals = record.num_ephemerals();
        let held = logged_znodes(tree, *session);

        match fate {
            ExpiryDecision::Ends(Some(service)) => tracing::warn!(
                %session, %service, address, ephemerals, ?held,
                "expiring an unresponsive session that a removal policy in observe mode \
                     would have held"
            ),
            ExpiryDecision::Held { services, policy, .. } if tree.suspect(*session).is_none() => {
                tracing::warn!(
                    %session,
                    address,
                    ?services,
                    policy,
                    reason = Suspect::reason(*silence == Silence::Answers),
                    "removal protection is holding an unresponsive session: its instances \
                         stay registered. To remove them, run `roost protection confirm`"
                )
            }
            ExpiryDecision::Held { .. } => {}
            _ => tracing::info!(
                %session, reason = silence.reason(), address, ephemerals, ?held,
                "a session has timed out"
            ),
        }
    }
}

/// Returns the first few ephemeral znodes of `session`.
fn logged_znodes(tree: &Tree, session: SessionId) -> Vec<&str> {
    // The record of a Consul session is named after its id, which is enough to use the session.
    let paths = tree.ephemerals(session).filter(|path| path.parent_str() != Some(CONSUL_SESSIONS));
    paths.take(LOGGED_ZNODES_MAX).map(ZnodePath::as_str).collect()
}
