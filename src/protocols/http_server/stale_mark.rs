//! Tells a client that its response comes from a state that no quorum confirms.

use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;

use roost_cluster::node::Node;

/// The response header with the time since the node's state was last known to be current.
pub(crate) const AGE_MS: HeaderName = HeaderName::from_static("roost-age-ms");
/// The response header that marks a list or a subscription as stale.
pub(crate) const STALE: HeaderName = HeaderName::from_static("roost-stale");

/// Whether a list has to be marked as stale. Determine this before reading the list, because the
/// node can recover in between.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StaleMark {
    None,
    Stale { age_ms: Option<u64> },
}

impl StaleMark {
    /// Returns the mark for a state that `node` reads without asking the leader.
    pub(crate) fn for_local_state(node: &Node) -> StaleMark {
        if node.watching().is_stale() { StaleMark::unconfirmed(node) } else { StaleMark::None }
    }

    /// Returns the mark for a state that `node` has failed to confirm.
    pub(crate) fn unconfirmed(node: &Node) -> StaleMark {
        StaleMark::Stale { age_ms: node.watching().state_age_ms() }
    }

    pub(crate) fn add_to(self, mut response: Response) -> Response {
        if let StaleMark::Stale { age_ms } = self {
            let headers = response.headers_mut();
            headers.insert(STALE, HeaderValue::from_static("true"));
            if let Some(age_ms) = age_ms {
                headers.insert(AGE_MS, age_ms.into());
            }
        }
        response
    }
}
