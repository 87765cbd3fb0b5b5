//! The client that sends a request: its identities, its session, and how its writes become
//! transactions.

use std::sync::Arc;

use serde::Serialize;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use roost_cluster::fair_limit::ClientNetwork;
use roost_cluster::node::{Consistency, Node};
use roost_core::access::Right;
use roost_core::identity::{Credentials, Peer, client_address, reason_entry, superuser};
use roost_core::limits::{IDEMPOTENCY_KEY_BYTES_MAX, REASON_BYTES_MAX};
use roost_core::tree::{Guard, Tree};
use roost_core::types::{AclId, Code, Op, Password, SessionId, Txn, Zxid};
use roost_core::watch::turn_of;

use super::{Login, blocked_error, check_authenticated, identify, wait_until_joined};
use crate::services::ServiceError;
use crate::services::discovery::{Selection, view};
use crate::services::stored_response::StoredResponse;

/// A session token, which consists of the session's ID and password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) session: SessionId,
    pub(crate) password: Password,
}

impl Token {
    /// Parses `0x<16 hex digits>.<32 hex digits>`.
    pub(crate) fn parse(text: &str) -> Option<Token> {
        let (session, password) = text.split_once('.')?;
        let is_hex = |text: &str| text.bytes().all(|byte| byte.is_ascii_hexdigit());

        let digits =
            session.strip_prefix("0x").filter(|digits| digits.len() == 16 && is_hex(digits))?;
        let session = SessionId(u64::from_str_radix(digits, 16).ok()?);

        if password.len() != 32 || !is_hex(password) {
            return None;
        }
        let password = u128::from_str_radix(password, 16).ok()?.to_be_bytes();
        Some(Token { session, password })
    }
}

impl std::fmt::Display for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{:032x}", self.session, u128::from_be_bytes(self.password))
    }
}

/// The authenticated client of a request.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) authority: Vec<AclId>,
    /// The session whose token the request carries, or [`SessionId::NONE`] if it has none.
    pub(crate) session: SessionId,
    pub(crate) idempotency_key: Option<String>,
    /// The suffix of the key that stores the response, if the transaction succeeds.
    pub(crate) response: Option<Arc<str>>,
    pub(crate) login: Login,
    /// Whether the request must fail rather than change anything that exists.
    pub(crate) is_create_only: bool,
}

impl Caller {
    /// Authenticates the client of a request.
    ///
    /// While authentication is optional, unknown tokens are ignored, because clients that migrate
    /// from another registry still send its tokens. Fails if the client must authenticate and has
    /// not, if it is blocked, or if this node cannot verify the credentials.
    pub(crate) async fn authenticate(
        node: &Node,
        peer: Option<&Peer>,
        credentials: Option<Credentials>,
    ) -> Result<Caller, ServiceError> {
        Caller::wait_for_access_rules(node, credentials.as_ref()).await?;
        Caller::authenticate_for_status(node, peer, credentials).await
    }

    /// Like `authenticate`, but does not wait while this node joins its cluster, and may admit
    /// anyone meanwhile. This is only for requests that report the node's own status right away.
    pub(crate) async fn authenticate_for_status(
        node: &Node,
        peer: Option<&Peer>,
        credentials: Option<Credentials>,
    ) -> Result<Caller, ServiceError> {
        let is_open = !node.local().access().are_logins_required();
        let credentials = credentials.filter(|credentials| match credentials {
            Credentials::Token(token) => !is_open || node.access().user_of_token(token).is_some(),
            Credentials::Password(_) => true,
        });

        Caller::admit(node, peer, credentials).await
    }

    /// Like `authenticate`, but always rejects an unknown token. This is for protocols whose
    /// clients have no tokens from another registry.
    pub(crate) async fn authenticate_strictly(
        node: &Node,
        peer: Option<&Peer>,
        credentials: Option<Credentials>,
    ) -> Result<Caller, ServiceError> {
        Caller::wait_for_access_rules(node, credentials.as_ref()).await?;
        Caller::admit(node, peer, credentials).await
    }

    /// Waits until this node knows whom its cluster admits. A password does not wait, because a
    /// joining node sends its client to another node at once.
    pub(crate) async fn wait_for_access_rules(
        node: &Node,
        credentials: Option<&Credentials>,
    ) -> Result<(), ServiceError> {
        if !matches!(credentials, Some(Credentials::Password(_))) {
            wait_until_joined(node).await?;
        }
        Ok(())
    }

    /// Verifies `credentials`, and checks that this node's current state admits their client.
    async fn admit(
        node: &Node,
        peer: Option<&Peer>,
        credentials: Option<Credentials>,
    ) -> Result<Caller, ServiceError> {
        let identified = identify(node, peer, credentials.clone()).await;
        check_authenticated(node, peer, &identified, None)?;
        let authority = identified.0?;
        if node.access().is_blocked(&authority) {
            return Err(blocked_error());
        }

        node.access().record_poll(&authority);
        let login = Login::new(node, &authority, credentials.as_ref());
        Ok(Caller { login, ..Caller::new(authority) })
    }

    /// Returns the caller for a client without credentials, if it may read nothing and is not
    /// blocked. `authenticate` would ask such a client to log in.
    pub(crate) async fn without_permissions(node: &Node, peer: Option<&Peer>) -> Option<Caller> {
        let authority = identify(node, peer, None).await.0.ok()?;

        let tree = node.local();
        let access = tree.access();
        let may_read =
            !access.are_logins_required() || access.may_anywhere(&authority, Right::Read);
        (!may_read && !node.access().is_blocked(&authority)).then(|| Caller::new(authority))
    }

    /// Creates a caller with the given identities and no session.
    pub(crate) fn new(authority: Vec<AclId>) -> Caller {
        Caller {
            authority,
            session: SessionId::NONE,
            idempotency_key: None,
            response: None,
            login: Login::default(),
            is_create_only: false,
        }
    }

    /// Checks that the client may read or subscribe to a service, which need not exist yet. A
    /// denial is recorded in the audit log.
    pub(crate) fn authorize_service(
        &self,
        node: &Node,
        (namespace, service): (&str, &str),
        right: Right,
    ) -> Result<(), ServiceError> {
        let selection = Selection::new(namespace, service);
        view::authorize_subscriber(node, self, &node.local(), &selection, right)
    }

    /// Returns the client network that the caller counts against for per-address limits.
    pub(crate) fn client_network(&self) -> ClientNetwork {
        ClientNetwork::parse_lossy(client_address(&self.authority))
    }

    /// Returns the request's session. Fails if it has none.
    pub(crate) fn require_session(&self) -> Result<SessionId, ServiceError> {
        if self.session.is_none() {
            return Err(ServiceError::bad_arguments(
                "this request requires a session: open one with POST /v1/sessions and send \
                     its token in the Roost-Session header",
            ));
        }
        Ok(self.session)
    }

    /// Returns the same client for a follow-up request, without the idempotency key.
    pub(crate) fn for_next_request(&self) -> Caller {
        let Caller { session, is_create_only, .. } = *self;
        Caller { session, is_create_only, ..Caller::new(self.authority.clone()) }
    }

    /// Fails if the request may only create things.
    pub(crate) fn check_may_change(&self) -> Result<(), ServiceError> {
        if self.is_create_only {
            let message =
                "this request would change what exists, and If-None-Match: * only allows creating";
            return Err(ServiceError::with_message(Code::BadVersion, message));
        }
        Ok(())
    }

    /// Fails if the request may only create things, and `op` does more than that.
    pub(crate) fn check_may_submit(&self, op: &Op) -> Result<(), ServiceError> {
        let changes_nothing = |op: &Op| {
            matches!(op, Op::Create { .. } | Op::Check { .. } | Op::CheckUnmodified { .. })
        };
        if op.parts().iter().all(changes_nothing) { Ok(()) } else { self.check_may_change() }
    }

    /// Returns the same client for one of several transactions of its request. Each `step` has its
    /// own idempotency key, so a copy of an interrupted request makes only the missing ones.
    pub(crate) fn for_step(&self, step: impl std::fmt::Display) -> Caller {
        let key = self
            .request_id()
            .map(|id| format!("{ATTEMPT_SEPARATOR}{:x}", Sha256::digest(format!("{id} {step}"))));
        Caller { idempotency_key: key, ..self.for_next_request() }
    }

    /// Returns the number that all copies of the request share, if it has an idempotency key.
    pub(crate) fn request_id(&self) -> Option<u64> {
        let key = self.idempotency_key.as_ref()?;
        let hash = Sha256::digest(format!("{} {key}", self.session));
        hash.first_chunk().copied().map(u64::from_be_bytes)
    }

    /// Makes the request's only transaction store `body` as the response to all copies, if it
    /// succeeds. A `zxid` of 0 in `body` stands for that of the transaction.
    pub(crate) fn with_response(self, body: &impl Serialize) -> Caller {
        let body = serde_json::to_string(body).expect("responses can always be encoded");
        let response = StoredResponse { status: 200, zxid: None, body };
        if response.is_too_large() { self } else { self.with_stored_response(&response) }
    }

    /// Like [`Self::with_response`], for any response. It has no effect on a request that stores
    /// none, such as one without a key.
    pub(crate) fn with_stored_response(mut self, response: &StoredResponse) -> Caller {
        self.response = self.authority.iter().find_map(|entry| match Guard::from_entry(entry)? {
            Guard::Unanswered(id) => Some(response.to_suffix(id).into()),
            _ => None,
        });
        self
    }

    /// Returns the same client for an op whose versions were read from `tree`. The op then fails
    /// with `bad_version` if one of those znodes is recreated first.
    pub(crate) fn planned_at(&self, tree: &Tree) -> Caller {
        let mut caller = self.clone();
        Guard::PlannedAt(tree.zxid()).attach(tree, &mut caller.authority);
        caller
    }

    /// Returns a caller with superuser rights, for a change that the registry makes on this
    /// caller's behalf after checking its permissions.
    pub(crate) fn on_behalf(&self) -> Caller {
        let mut registry = self.clone();
        registry.authority.push(superuser());
        registry
    }

    /// Attaches the `reason` for the request, for the audit log. Fails if it is too long.
    pub(crate) fn with_reason(mut self, reason: Option<&str>) -> Result<Caller, ServiceError> {
        let reason = reason.unwrap_or_default();
        if reason.len() > REASON_BYTES_MAX {
            let message =
                format!("reason is {} bytes long: the limit is {REASON_BYTES_MAX}", reason.len());
            return Err(ServiceError::bad_arguments(message));
        }

        if !reason.trim().is_empty() {
            self.authority.push(reason_entry(reason));
        }
        Ok(self)
    }

    /// Returns the number that determines the wave in which the caller is notified. It is a hash of
    /// the session or address, so that it stays the same after a reconnect.
    pub(crate) fn turn(&self) -> u64 {
        if self.session.is_none() {
            turn_of(client_address(&self.authority).as_bytes())
        } else {
            turn_of(&self.session.0.to_le_bytes())
        }
    }

    /// Builds the request for the zero-based `attempt` at one of the client's writes.
    ///
    /// Each attempt has its own idempotency key, because reusing the first key would only return
    /// the first attempt's rejection. If the client repeats its request, it goes through the same
    /// keys and gets the same response.
    pub(crate) fn request(&self, attempt: usize, op: Op) -> Txn {
        Txn {
            idempotency_key: self.key_for(attempt),
            ..Txn::new(self.session, self.authority.clone(), op)
        }
    }

    /// Returns the idempotency key of the zero-based `attempt`.
    pub(crate) fn key_for(&self, attempt: usize) -> Option<String> {
        let key = self.idempotency_key.as_ref()?;
        let response = self.response.as_deref().unwrap_or_default();
        Some(match attempt {
            0 => [key.as_str(), response].concat(),
            _ => format!("{key}{ATTEMPT_SEPARATOR}{attempt}{response}"),
        })
    }
}

/// Separates a client's idempotency key from the attempt number. A header cannot contain this
/// character, so a client's key can never collide with a later attempt of another key.
const ATTEMPT_SEPARATOR: char = '\u{1}';
/// The bytes reserved for the separator and the attempt number.
const ATTEMPT_SUFFIX_BYTES: usize = 2;

/// Validates a client's idempotency key. Fails if it is empty or too long. `field` is the name to
/// use in the error.
pub(crate) fn validate_idempotency_key(key: &str, field: &str) -> Result<String, ServiceError> {
    let max = IDEMPOTENCY_KEY_BYTES_MAX - ATTEMPT_SUFFIX_BYTES;
    if key.is_empty() || key.len() > max {
        return Err(ServiceError::bad_arguments(format!(
            "{field} is {} bytes long: it must be between 1 and {max}",
            key.len()
        )));
    }
    Ok(key.to_owned())
}

/// Verifies the caller's session token, records a heartbeat, and returns the session. `field` is
/// the name to use in errors.
pub(crate) async fn authenticate_session(
    node: &Node,
    text: &str,
    field: &str,
) -> Result<SessionId, ServiceError> {
    let session = verify_session_token(node, text, field).await?;
    let session =
        session.map_err(|zxid| ServiceError::from_code(Code::SessionExpired).with_zxid(zxid))?;

    // These clients do not report the last zxid that they have seen.
    if node.sessions().close_unless_current(session, None).await? {
        return Err(ServiceError::from_code(Code::SessionExpired).with_zxid(node.local().zxid()));
    }

    node.sessions().touch(session);
    Ok(session)
}

/// Verifies a session token and returns its session. If the session has ended, the inner error is
/// the zxid of a state without it.
///
/// If this node does not know the session, another node may have just opened it, which only a
/// linearizable read can rule out.
pub(crate) async fn verify_session_token(
    node: &Node,
    text: &str,
    field: &str,
) -> Result<Result<SessionId, Zxid>, ServiceError> {
    let invalid = || {
        ServiceError::with_message(
            Code::AuthFailed,
            format!("{field} is not a valid session token"),
        )
    };
    let token = Token::parse(text).ok_or_else(invalid)?;

    let mut tree = node.local();
    if tree.session(token.session).is_none() {
        tree = node.read(Consistency::Linearizable, Zxid(0)).await?.tree;
    }
    let Some(session) = tree.session(token.session) else { return Ok(Err(tree.zxid())) };

    if !bool::from(session.password()[..].ct_eq(&token.password[..])) {
        // A backup may omit session passwords. From the client's point of view, such a restored
        // session has ended.
        return if session.awaited_since().is_some() {
            Ok(Err(tree.zxid()))
        } else {
            Err(invalid())
        };
    }
    Ok(Ok(token.session))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_round_trips_and_malformed_tokens_are_rejected() {
        let token = Token { session: SessionId(0x0100_0000_0000_00ab), password: [0xf0; 16] };
        let text = token.to_string();
        assert_eq!(text, format!("0x01000000000000ab.{}", "f0".repeat(16)));
        assert_eq!(Token::parse(&text), Some(token));

        let password = "f0".repeat(16);
        for bad in [
            String::new(),
            "0x01000000000000ab".to_owned(),
            format!("0x1.{password}"),
            format!("01000000000000ab.{password}"),
            format!("0x+1000000000000ab.{password}"),
            format!("0x01000000000000ab.+{}", &password[1..]),
            format!("0x01000000000000ab.{password}0"),
        ] {
            assert_eq!(Token::parse(&bad), None, "{bad}");
        }
    }

    #[test]
    fn idempotency_key_reserves_space_for_the_attempt_number() {
        let max = IDEMPOTENCY_KEY_BYTES_MAX - ATTEMPT_SUFFIX_BYTES;
        assert!(validate_idempotency_key(&"k".repeat(max), "the key").is_ok());
        for bad in [String::new(), "k".repeat(max + 1)] {
            assert!(
                validate_idempotency_key(&bad, "the key").unwrap_err().has_code(Code::BadArguments)
            );
        }
    }
}
