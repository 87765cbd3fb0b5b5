//! What each member tells the leader about its progress.
//!
//! The messages are small, and share the connection of the heartbeats. A leader whose larger
//! messages are lost therefore still learns that the others could do without it.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use roost_core::types::NodeId;

use super::stages::receiving_position;
use super::succession::Resignation;
use crate::node::Node;
use crate::peer::CallKind;
use crate::watchdog::Stage;

/// The leader's request. It is sent as JSON, so later versions can add fields.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct ProgressRequest {
    /// Set if the leader is about to give way, so that its successor backs off.
    resignation: Option<Resignation>,
}

/// A member's response, also as JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ProgressReport {
    /// Whether the member may be elected, and none of its local stages is close to being stuck.
    pub(super) is_healthy: bool,
    /// Changes whenever the member receives a part of the log or of a snapshot.
    pub(super) position: u64,
    /// The recent duration of a write to its disk, in milliseconds.
    pub(super) commit_ms: u64,
    /// The members that its probes reach, with the round trip in milliseconds if that is known.
    pub(super) round_trips_ms: BTreeMap<NodeId, Option<u64>>,
}

/// Returns this node's own report.
pub(super) fn local_report(node: &Node) -> ProgressReport {
    // An entry that takes long to apply does so on all nodes, and they start at slightly different
    // times. The others must not look healthy for being a moment short of the limit.
    let watchdog = &node.inner.watchdog;
    let is_prompt = |stage| watchdog.waiting_ms(stage) < watchdog.stuck_ms() / 2;
    let is_healthy = Stage::ALL.into_iter().filter(|stage| stage.is_local()).all(is_prompt);

    ProgressReport {
        is_healthy: is_healthy && node.cluster().is_participating() && node.fatal().is_none(),
        position: receiving_position(node),
        commit_ms: node.inner.wal.stats().commit_micros_recent / 1_000,
        round_trips_ms: node.inner.peers.router.round_trips_ms(),
    }
}

/// Asks `member` for its report. Returns `None` if it does not respond, or runs an older version.
pub(super) async fn fetch_report(
    node: &Node,
    member: NodeId,
    resignation: Option<Resignation>,
) -> Option<ProgressReport> {
    let request = serde_json::to_vec(&ProgressRequest { resignation }).ok()?;
    let calling =
        node.consensus().call_beside_heartbeats(member, CallKind::Progress, request.into());
    serde_json::from_slice(&calling.await?).ok()
}

/// Handles the leader's request for this node's report.
pub(crate) fn serve(node: &Node, payload: &[u8]) -> Result<Bytes, String> {
    let request: ProgressRequest =
        serde_json::from_slice(payload).map_err(|err| err.to_string())?;
    if let Some(resignation) = request.resignation {
        node.inner.progress.backoff.lock().record(resignation, node.now_ms());
    }
    serde_json::to_vec(&local_report(node)).map(Bytes::from).map_err(|err| err.to_string())
}
