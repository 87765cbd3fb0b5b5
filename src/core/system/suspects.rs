//! Records of held sessions, and of the providers that each service has recently lost.

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

use crate::types::{PathError, SessionId, ZnodePath, escape_name};

/// The parent znode of the records for held sessions, each named after its session.
pub const SUSPECTS: &str = "/roost/suspects";
/// The parent znode of the records that count expired providers, grouped by the path of each
/// service's provider list.
pub const LOSSES: &str = "/roost/losses";

/// An unresponsive session that is being held because a service would otherwise lose too many
/// providers simultaneously. Times are in ms on the cluster clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspect {
    /// When the hold started.
    pub since_cluster_ms: u64,
    /// The latest time at which the session expires.
    pub hold_until_cluster_ms: u64,
    /// The provider list paths of the services that would lose too many providers.
    pub services: Vec<String>,
    /// The removal policy of the first service in `services`.
    pub policy: String,
    /// Whether the session is held because its address responds to probes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub answers: bool,
}

impl Suspect {
    /// Returns the path of the record for `session`.
    pub fn record_path(session: SessionId) -> ZnodePath {
        ZnodePath::parse(&format!("{SUSPECTS}/{session}")).expect("hex digits are a name")
    }

    /// Returns the session that the suspect at `record` describes, or `None` if `record` is not a
    /// suspect record.
    pub fn session_from_path(record: &ZnodePath) -> Option<SessionId> {
        let session = record.name().parse().ok()?;
        // Each session has exactly one record, named after the canonical form of its ID.
        (Suspect::record_path(session) == *record).then_some(session)
    }

    /// Returns a human-readable reason for holding a session. `answers` is whether its address
    /// responds to probes.
    pub fn reason(answers: bool) -> &'static str {
        if answers {
            "it stopped sending heartbeats, but its port still responds"
        } else {
            "too many instances of the service stopped sending heartbeats at once"
        }
    }
}

/// Counts the providers of a service that expired within one second of the cluster clock. The
/// record is deleted once it falls out of the removal policy's window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The number of expired providers.
    pub lost: u64,
}

impl Loss {
    /// Returns the parent znode of the loss records for `service`. Fails if the path would be too
    /// long.
    pub fn parent_path(service: &str) -> Result<ZnodePath, PathError> {
        ZnodePath::parse(&format!("{LOSSES}/{}", escape_name(service)))
    }

    /// Returns the path of the record that counts the losses of `service` during the second that
    /// contains `at_ms`.
    pub fn record_path(service: &str, at_ms: u64) -> Result<ZnodePath, PathError> {
        Loss::parent_path(service)?.child(&(at_ms / 1000).to_string())
    }

    /// Returns the path of the provider list whose loss records are stored under `parent`.
    pub fn service_from_path(parent: &ZnodePath) -> Option<ZnodePath> {
        ZnodePath::parse(&percent_decode_str(parent.name()).decode_utf8().ok()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_paths_and_data_round_trip() {
        let session = SessionId(0x0100_0000_0000_0007);
        let record = Suspect::record_path(session);
        assert_eq!(record.as_str(), "/roost/suspects/0x0100000000000007");
        assert_eq!(Suspect::session_from_path(&record), Some(session));
        for other in ["/roost/suspects/0x7", "/roost/suspects/x", "/a/0x0100000000000007"] {
            assert_eq!(
                Suspect::session_from_path(&ZnodePath::parse(other).unwrap()),
                None,
                "{other}"
            );
        }

        let parent = Loss::parent_path("/services/a%2f/providers").unwrap();
        assert_eq!(Loss::service_from_path(&parent).unwrap().as_str(), "/services/a%2f/providers");

        assert_eq!(Loss::read(&Loss { lost: 3 }.to_data()), Some(Loss { lost: 3 }));
        assert!(Loss::read(b"3").is_none() && Suspect::read(b"{}").is_none());
    }
}
