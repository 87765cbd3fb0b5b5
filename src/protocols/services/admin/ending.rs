//! Closes other clients' sessions on behalf of any protocol.
//!
//! Closing a session deletes all of its znodes, including locks. The caller therefore needs
//! permission to delete each of them, even those that it cannot see.

use futures::future::join_all;

use roost_cluster::node::{Consistency, Node};
use roost_core::tree::Tree;
use roost_core::types::{Code, Op, SessionId, Silence, Zxid};

use crate::services::{Caller, ServiceError, write};

/// Which of the given sessions to close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionFilter {
    /// All of the sessions.
    All,
    /// Only the unresponsive sessions. The caller confirms that their clients are dead.
    Unresponsive,
}

/// Closes `sessions`, skipping those that have already ended. Returns the sessions that were
/// closed, and the zxid of the last write or of the state that was read.
///
/// Fails with `no_auth`, without closing any session, unless the caller may delete all of their
/// znodes.
pub(crate) async fn close_other_sessions(
    node: &Node,
    caller: &Caller,
    sessions: &[SessionId],
    filter: SessionFilter,
) -> Result<(Vec<SessionId>, Zxid), ServiceError> {
    let tree = node.read(Consistency::Linearizable, Zxid(0)).await?.tree;
    for session in sessions {
        check_may_close(&tree, caller, *session)?;
        caller.check_may_change()?;
    }

    let (targets, term) = match filter {
        SessionFilter::All => (sessions.to_vec(), None),
        // A session may still be recorded as suspect even though it has just sent a request. Only
        // the leader knows for sure.
        SessionFilter::Unresponsive => {
            let silent = node.sessions().still_silent(sessions).await?;
            (silent.sessions, Some(silent.term))
        }
    };

    let outcomes = join_all(targets.iter().map(|session| {
        let session = *session;
        let op = match filter {
            SessionFilter::All => Op::CloseSession { session, unless_moved_from: None },
            SessionFilter::Unresponsive => {
                let unless_moved_from = tree.session(session).and_then(|record| record.owner());
                Op::Expire { session, unless_moved_from, why: Silence::Confirmed, term }
            }
        };
        node.submit(caller.for_step(session).request(0, op))
    }))
    .await;

    let mut closed = Vec::new();
    let mut zxid = tree.zxid();
    for (session, outcome) in targets.into_iter().zip(outcomes) {
        let outcome = outcome?;
        zxid = zxid.max(outcome.zxid);
        // If the tree rejected the op, the session has come back to life or had already ended.
        if outcome.result.is_ok() && node.local().session(session).is_none() {
            closed.push(session);
        }
    }
    Ok((closed, zxid))
}

/// Checks that the caller may close `session`, because it is the caller's own or the caller may
/// delete all of its znodes. Fails with a `no_auth` error that does not reveal the session's
/// znodes.
pub(crate) fn check_may_close(
    tree: &Tree,
    caller: &Caller,
    session: SessionId,
) -> Result<(), ServiceError> {
    if session == caller.session {
        return Ok(());
    }

    let message =
        || format!("cannot close session {session}: it owns znodes that you may not delete");
    write::check_deletable(tree, caller, tree.ephemerals(session))
        .map_err(|err| err.with_message_for(Code::NoAuth, message))
}
