//! Identifies the sender of a request.
//!
//! | file | task |
//! |---|---|
//! | `caller` | the client of a request, with its identities and its session |
//! | `credentials` | derives identities from a client's address, certificate, password or token, and detects when credentials become invalid |
//! | `sealed_digest` | keeps the `digest` identity of a password with the token that was issued for it |

mod caller;
mod credentials;
mod sealed_digest;

pub(crate) use caller::{
    Caller, Token, authenticate_session, validate_idempotency_key, verify_session_token,
};
pub(crate) use credentials::{
    BLOCKED_MESSAGE, Identified, Login, authentication_required_error, blocked_error,
    check_authenticated, identify, is_joining, wait_for_cluster, wait_until_joined,
};
