//! Sessions and locks, together with the addresses of their clients.

use serde::{Deserialize, Serialize};

use super::{LockCandidate, SessionDetail, SessionSummary};

/// A client that holds a lock or waits for it, and its address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct LocatedCandidate {
    /// The client.
    #[serde(flatten)]
    pub candidate: LockCandidate,
    /// The IP address from which the session was opened or last resumed. Only for callers that may
    /// read `/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
}

/// The holder of a lock and the clients that wait for it, with their addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema), schema(as = LockQueue))]
pub struct LocatedQueue {
    /// The holder, or null if the lock is free.
    pub holder: Option<LocatedCandidate>,
    /// The waiting clients, in the order in which they will get the lock. The list is cut short
    /// after 10,000 clients or 4 MiB.
    pub waiters: Vec<LocatedCandidate>,
    /// The number of waiting clients.
    pub waiting: u64,
    /// The zxid of the state that was read.
    pub zxid: u64,
}

/// An entry in the list of sessions, and its client's address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct LocatedSummary {
    /// The session.
    #[serde(flatten)]
    pub summary: SessionSummary,
    /// The IP address from which the session was opened or last resumed. Only for callers that may
    /// read `/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
}

/// A page of sessions, with their clients' addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema), schema(as = Sessions))]
pub struct LocatedSessions {
    /// The sessions, sorted by ID.
    pub sessions: Vec<LocatedSummary>,
    /// The value to pass as `after` to fetch the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The zxid of the state that was read.
    pub zxid: u64,
}

/// A session, its znodes and its client's address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct LocatedSession {
    /// The session.
    #[serde(flatten)]
    pub detail: SessionDetail,
    /// The IP address from which the session was opened or last resumed. Only for callers that may
    /// read `/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
}
