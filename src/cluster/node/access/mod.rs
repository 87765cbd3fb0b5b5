//! Authentication and authorization of clients.
//!
//! | file | task |
//! |---|---|
//! | `login` | verifies passwords and tokens |
//! | `founder` | creates the first administrator of a new cluster from the configuration |
//! | `permit` | decides which permission an op or a subscription requires |
//! | `admission` | checks a request against permissions and policies before it reaches the log |
//! | `intent` | marks a request as a trial or a restore |
//! | `blocks` | tells the protocols which clients an operator has blocked |
//! | `keys` | breaks an etcd transaction into parts that `permit` and `admission` can check |
//! | `anonymous_clients`, `rejections` | track unauthenticated and recently rejected clients |

pub(crate) mod admission;
pub(crate) mod anonymous_clients;
pub(crate) mod blocks;
mod consul;
pub(crate) mod founder;
pub(crate) mod intent;
mod keys;
pub(crate) mod login;
pub(crate) mod permit;
pub(crate) mod rejections;

use roost_core::identity::SuperDigest;
use roost_core::types::{AclId, SessionId};

/// A client's session and its authenticated identities.
pub(super) type Actor<'a> = (SessionId, &'a [AclId]);
/// An operation, as named in the audit log, and the path it applies to.
pub(super) type AuditedAction<'a> = (&'static str, &'a str);

/// The state of the node's access control. This part runs no background tasks.
#[derive(Default)]
pub(super) struct AccessState {
    anonymous_clients: anonymous_clients::AnonymousClients,
    pub(super) refusals: rejections::Rejections,
    super_digest: Option<SuperDigest>,
    founding: founder::Bootstrap,
    pub(super) logins: login::Logins,
}

impl AccessState {
    pub(super) fn new(
        super_digest: Option<SuperDigest>,
        founder: Option<founder::Founder>,
        restarted_ms: Option<u64>,
    ) -> AccessState {
        let founding = founder::Bootstrap::new(founder);
        let anonymous_clients = anonymous_clients::AnonymousClients::new(restarted_ms);
        AccessState { super_digest, founding, anonymous_clients, ..AccessState::default() }
    }
}
