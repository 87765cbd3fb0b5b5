use core::time::Duration;

use serde::{Deserialize, Serialize};

/// A newly opened session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct OpenedSession {
    /// The session ID, such as `0x0100000000000001`.
    pub session: String,
    /// The value to send in the `Roost-Session` header. Keep it secret: anyone who has it can act
    /// on behalf of the session.
    pub token: String,
    /// How long the session survives without a heartbeat, in ms. This is the requested timeout,
    /// clamped to the configured range.
    pub timeout_ms: u64,
    /// The zxid that opened the session.
    pub zxid: u64,
}

/// The result of renewing a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct RenewedSession {
    /// The session ID.
    pub session: String,
    /// How long the session is guaranteed to stay alive, in ms from when the request was sent.
    pub timeout_ms: u64,
    /// When to renew next, in ms from when the request was sent. A node under load lengthens the
    /// interval, up to half of the timeout. Version 0.1 does not send this field to every client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_renew_ms: Option<u64>,
}

impl RenewedSession {
    /// Returns the delay until the next renewal: the one that the cluster requested, or else
    /// `planned`. The delay is capped at half of the timeout, so that the session survives one lost
    /// renewal.
    pub fn next_renewal(&self, planned: Duration) -> Duration {
        let longest = Duration::from_millis(self.timeout_ms / 2);
        self.next_renew_ms.map_or(planned, Duration::from_millis).min(longest)
    }
}

/// The result of closing a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema), schema(as = SessionClosed))]
pub struct ClosedSession {
    /// The number of ephemeral znodes that were deleted with the session.
    pub removed: u64,
    /// The zxid that closed the session.
    pub zxid: u64,
}

/// An entry in the list of sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct SessionSummary {
    /// The session ID.
    pub session: String,
    /// The session timeout, in ms.
    pub timeout_ms: u64,
    /// The number of ephemeral znodes that the session owns.
    pub ephemerals: u64,
}

/// A page of sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Sessions {
    /// The sessions, sorted by ID.
    pub sessions: Vec<SessionSummary>,
    /// The value to pass as `after` to fetch the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The zxid of the state that was read.
    pub zxid: u64,
}

/// A session and its znodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema), schema(as = Session))]
pub struct SessionDetail {
    /// The session ID.
    pub session: String,
    /// The session timeout, in ms.
    pub timeout_ms: u64,
    /// The sorted paths of the session's ephemeral znodes. The session itself sees all of them.
    /// Other clients only see the paths that they could find by browsing the tree.
    pub ephemerals: Vec<String>,
    /// The zxid of the state that was read.
    pub zxid: u64,
}
