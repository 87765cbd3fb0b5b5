//! Identifies the sender of a request.
//!
//! | file | task |
//! |---|---|
//! | `caller` | the client of a request, with its identities and its session |
//! | `credentials` | derives identities from a client's address, certificate, password or token, and detects when credentials become invalid |

mod caller;
mod credentials;

pub(crate) use caller::{Caller, Token, checked_key, prove, verify};
pub(crate) use credentials::{Identified, Login, check_login, identify, no_login};
