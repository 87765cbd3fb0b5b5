//! The reasons for rejecting a call that its caller has to tell apart.
//!
//! A failure travels as text, and nodes of all versions recognize these by their wording. It must
//! therefore never change.

use roost_core::types::ClusterId;

use super::message::PeerError;

const UNKNOWN_KIND_PREFIX: &str = "no call of kind";
const NO_CLUSTER_PREFIX: &str = "this node belongs to no cluster";

/// Why a node rejects a call without looking at its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallRejection {
    /// The kind of call with this number was added in a later version.
    #[error("{UNKNOWN_KIND_PREFIX} {0} is known here")]
    UnknownKind(u8),

    /// The node is new, or has lost its disk.
    #[error(
        "{NO_CLUSTER_PREFIX}: if its disk was lost, remove it from the cluster and join under a \
         new node.id"
    )]
    NoCluster,

    /// The node belongs to this cluster, and the caller does not.
    #[error("this node belongs to cluster {0:032x}")]
    OtherCluster(ClusterId),
}

/// Converts a rejection to the text that is sent to the caller.
impl From<CallRejection> for String {
    fn from(rejection: CallRejection) -> String {
        rejection.to_string()
    }
}

impl PeerError {
    /// Returns whether the remote node responded with [`CallRejection::UnknownKind`].
    pub(crate) fn is_unknown_kind(&self) -> bool {
        matches!(self, PeerError::Failed(reason) if reason.starts_with(UNKNOWN_KIND_PREFIX))
    }

    /// Returns whether the remote node responded with [`CallRejection::NoCluster`].
    pub(crate) fn is_no_cluster(&self) -> bool {
        matches!(self, PeerError::Failed(reason) if reason.starts_with(NO_CLUSTER_PREFIX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_keep_their_released_wording_and_are_recognized() {
        for (rejection, text) in [
            (CallRejection::UnknownKind(200), "no call of kind 200 is known here"),
            (
                CallRejection::NoCluster,
                "this node belongs to no cluster: if its disk was lost, remove it from the \
                 cluster and join under a new node.id",
            ),
            (
                CallRejection::OtherCluster(0xab),
                "this node belongs to cluster 000000000000000000000000000000ab",
            ),
        ] {
            assert_eq!(rejection.to_string(), text);

            let received = PeerError::Failed(text.to_owned());
            assert_eq!(received.is_unknown_kind(), rejection == CallRejection::UnknownKind(200));
            assert_eq!(received.is_no_cluster(), rejection == CallRejection::NoCluster);
        }
    }
}
