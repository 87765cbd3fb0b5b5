use std::fmt;

use serde::{Deserialize, Serialize};

use super::NodeId;

/// The progress of a member that lacks a part of the leader's log, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct CatchUp {
    /// The ID of the member.
    pub node: u64,
    /// How long the member has been catching up, in ms.
    pub duration_ms: u64,
    /// How many bytes of the snapshot and the log the member still has to receive. Null until the
    /// leader has found the end of the member's log.
    pub remaining_bytes: Option<u64>,
    /// The size of the snapshot that the member needs, in bytes. Null if the log is enough.
    pub snapshot_bytes: Option<u64>,
    /// How many bytes of that snapshot have been sent.
    pub snapshot_sent_bytes: u64,
    /// Whether the member has recently received more than clients have written, and its snapshots
    /// do not keep failing. Null during the first seconds.
    pub is_gaining: Option<bool>,
}

impl CatchUp {
    /// The beginning of the reason why writes fail, if the quorum needs a member that is still
    /// receiving data.
    pub(crate) const WRITES_WAIT: &str = "writes are waiting for a transfer";

    /// Describes a member that has just begun to catch up.
    pub fn new(node: NodeId, remaining_bytes: Option<u64>) -> CatchUp {
        CatchUp {
            node,
            duration_ms: 0,
            remaining_bytes,
            snapshot_bytes: None,
            snapshot_sent_bytes: 0,
            is_gaining: None,
        }
    }

    /// Says why writes fail while the quorum needs one of `members`.
    pub fn describe_wait(members: &[&CatchUp]) -> String {
        let members: Vec<String> = members.iter().map(ToString::to_string).collect();
        format!("{}: {}", CatchUp::WRITES_WAIT, members.join("; "))
    }
}

impl fmt::Display for CatchUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} is catching up", self.node)?;
        if let Some(bytes) = self.remaining_bytes {
            write!(f, ", with {} to go", format_bytes(bytes))?;
        }
        if let Some(bytes) = self.snapshot_bytes {
            let sent = format_bytes(self.snapshot_sent_bytes);
            write!(f, " (snapshot: {sent} of {} sent)", format_bytes(bytes))?;
        }

        match self.is_gaining {
            Some(true) => f.write_str(", and is gaining"),
            Some(false) => f.write_str(", but is not gaining"),
            None => Ok(()),
        }
    }
}

fn format_bytes(bytes: u64) -> String {
    if bytes < 1 << 20 {
        format!("{} KiB", bytes.div_ceil(1 << 10))
    } else {
        format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
    }
}
