//! The protocol-independent error type of the services layer. Each protocol converts it into its
//! own error response.

use std::borrow::Cow;

use roost_core::access::Right;
use roost_core::policy::InvalidSiteName;
use roost_core::tree::{Guard, Tree};
use roost_core::types::{
    AclId, Code, Error, Failure, PathError, Zxid, display_path, truncate_message,
};

/// How long a client should wait before retrying when the session limit has been reached, in ms.
const SESSION_LIMIT_RETRY_MS: u64 = 1_000;

/// Describes why a request failed and what the client can do about it. It is boxed to keep
/// `Result`s small.
#[derive(Clone, Debug)]
pub(crate) struct ServiceError(Box<ErrorDetails>);

/// The details of a failed request.
#[derive(Clone, Debug)]
pub(crate) struct ErrorDetails {
    /// The cause, from which a protocol chooses its response.
    pub(crate) cause: ErrorCause,
    /// The stable, machine-readable name of the error.
    pub(crate) name: &'static str,
    pub(crate) message: Cow<'static, str>,
    /// The policy that denied the request, followed by a slash and its rule.
    pub(crate) rule: Option<String>,
    /// The zero-based index of the failed op in a multi, or of the failed item in a batch.
    pub(crate) multi_index: Option<u32>,
    /// How long to wait before retrying, in ms, if known.
    pub(crate) retry_after_ms: Option<u64>,
    /// The zxid of the state that caused the rejection, if any.
    pub(crate) zxid: Option<Zxid>,
    /// For `key_forgotten`, how far back the stored results reach, in ms.
    pub(crate) remembered_ms: Option<u64>,
}

/// The two ways in which a request can fail.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ErrorCause {
    /// The registry rejected the request, and will keep doing so until its state changes.
    Rejected(Code),
    /// The node could not execute the request, for example because there is no leader.
    Failed(Error),
}

impl ServiceError {
    fn new(cause: ErrorCause, message: impl Into<Cow<'static, str>>) -> ServiceError {
        ServiceError(Box::new(ErrorDetails {
            name: match &cause {
                ErrorCause::Rejected(code) => code.name(),
                ErrorCause::Failed(Error::Refused(reason))
                    if reason == Guard::LOCK_LOST_MESSAGE =>
                {
                    "lock_lost"
                }
                ErrorCause::Failed(error) => error.name(),
            },
            cause,
            message: truncate_message(message),
            rule: None,
            multi_index: None,
            retry_after_ms: None,
            zxid: None,
            remembered_ms: None,
        }))
    }

    /// Creates a rejection with the default message for `code`.
    pub(crate) fn from_code(code: Code) -> ServiceError {
        ServiceError::with_message(code, code.to_string())
    }

    /// Creates a rejection with `code` and a more specific `message`.
    pub(crate) fn with_message(code: Code, message: impl Into<Cow<'static, str>>) -> ServiceError {
        ServiceError::new(ErrorCause::Rejected(code), message)
    }

    /// Creates the error for a transaction that the tree rejected at `zxid`.
    pub(crate) fn from_failure(failure: &Failure, zxid: Zxid) -> ServiceError {
        let mut err = ServiceError::from_code(failure.code).with_zxid(zxid);
        err.0.multi_index = failure.multi_index;
        err
    }

    /// Creates the error for a client that failed to read the znode at `path`.
    pub(crate) fn unreadable(
        tree: &Tree,
        authority: &[AclId],
        path: &str,
        code: Code,
    ) -> ServiceError {
        let err = match code {
            Code::NoNode => ServiceError::with_message(code, format!("{path} does not exist")),
            Code::NoAuth => ServiceError::not_permitted(tree, authority, path, Right::Read),
            _ => ServiceError::from_code(code),
        };
        err.with_zxid(tree.zxid())
    }

    /// Creates the error for a client that lacks `right` on `path`. The message explains what would
    /// allow the request.
    pub(crate) fn not_permitted(
        tree: &Tree,
        authority: &[AclId],
        path: &str,
        right: Right,
    ) -> ServiceError {
        let message = if tree.may(authority, path, right) {
            let path = display_path(path);
            format!(
                "you may not perform this operation on {path}: denied by its access control list"
            )
        } else {
            tree.denial_message(authority, path, right)
        };
        ServiceError::with_message(Code::NoAuth, message)
    }

    /// Creates the error for a malformed request. `message` should say what is wrong and where.
    pub(crate) fn bad_request(message: impl Into<Cow<'static, str>>) -> ServiceError {
        let mut err = ServiceError::bad_arguments(message);
        err.0.name = "bad_request";
        err
    }

    /// Creates the error for an invalid argument. `message` should name the argument.
    pub(crate) fn bad_arguments(message: impl Into<Cow<'static, str>>) -> ServiceError {
        ServiceError::with_message(Code::BadArguments, message)
    }

    /// Creates the error for an overloaded node, with a hint for when to retry.
    pub(crate) fn busy(message: &'static str, retry_after_ms: u64) -> ServiceError {
        let mut err = ServiceError::from(Error::Busy { what: "the node", retry_after_ms });
        err.0.message = message.into();
        err
    }

    /// Creates the error for a read that does not fit into the node's memory.
    pub(crate) fn out_of_memory() -> ServiceError {
        const RETRY_AFTER_MS: u64 = 1_000;
        let message = "this node does not have enough free memory for such a large read: retry, \
                       delete instances or data, or give the nodes more memory (docs/operations/CAPACITY.md)";
        ServiceError::busy(message, RETRY_AFTER_MS)
    }

    /// Creates the error for a node that is not ready to serve requests.
    pub(crate) fn not_ready(reason: String) -> ServiceError {
        let mut err = ServiceError::new(ErrorCause::Failed(Error::NotInitialized), reason);
        err.0.name = "not_ready";
        err
    }

    /// Creates the error for a request whose original may have been applied and forgotten.
    pub(crate) fn key_forgotten(remembered_ms: u64) -> ServiceError {
        let reason = "this attempt was not applied, because the cluster no longer knows whether an \
                      earlier one was: if none can have been, retry with this response's \
                      Roost-Zxid as Roost-Sent-After";
        let mut err = ServiceError::from(Error::Refused(reason.to_owned()));
        err.0.name = "key_forgotten";
        err.0.remembered_ms = Some(remembered_ms);
        err
    }

    /// Turns this into the error for a new session when the cluster has reached its session limit.
    /// Unlike an exceeded quota, this is temporary, because other sessions will end.
    pub(crate) fn into_session_limit(mut self) -> ServiceError {
        self.0.message = "the cluster has reached its session limit: retry later".into();
        self.retry_after(SESSION_LIMIT_RETRY_MS)
    }

    pub(crate) fn retry_after(mut self, ms: u64) -> ServiceError {
        self.0.retry_after_ms = Some(ms);
        self
    }

    /// Attributes the error to item `index` of a batch.
    pub(crate) fn with_index(mut self, index: usize) -> ServiceError {
        self.0.multi_index = u32::try_from(index).ok();
        self
    }

    /// Removes the index, for a multi that the client did not build itself.
    pub(crate) fn without_index(mut self) -> ServiceError {
        self.0.multi_index = None;
        self
    }

    /// Attributes the error to the request's `field` if the failed op comes after the client's own
    /// `items`, which means that the field added it.
    pub(crate) fn attribute_to_field(mut self, items: usize, field: &str) -> ServiceError {
        if self.0.multi_index.is_some_and(|index| index as usize >= items) {
            self.0.multi_index = None;
            self.0.message = format!("{field}: {}", self.0.message).into();
        }
        self
    }

    /// Records the zxid of the state that the error refers to.
    pub(crate) fn with_zxid(mut self, zxid: Zxid) -> ServiceError {
        self.0.zxid = Some(zxid);
        self
    }

    /// Replaces the message with a more specific one if the error is a rejection with `code`.
    pub(crate) fn with_message_for(
        mut self,
        code: Code,
        message: impl FnOnce() -> String,
    ) -> ServiceError {
        if self.has_code(code) {
            self.0.message = truncate_message(message());
        }
        self
    }

    pub(crate) fn append_message(mut self, suffix: &str) -> ServiceError {
        self.0.message = format!("{}{suffix}", self.0.message).into();
        self
    }

    /// Returns whether the error is a rejection with `code`.
    pub(crate) fn has_code(&self, code: Code) -> bool {
        self.0.cause == ErrorCause::Rejected(code)
    }

    /// Returns whether retrying the same request may succeed.
    pub(crate) fn is_temporary(&self) -> bool {
        match &self.0.cause {
            ErrorCause::Rejected(_) => self.0.retry_after_ms.is_some(),
            ErrorCause::Failed(error) => {
                !matches!(error, Error::Refused(_) | Error::TooLarge { .. })
            }
        }
    }

    pub(crate) fn into_message(self) -> String {
        self.0.message.into_owned()
    }

    pub(crate) fn details(&self) -> &ErrorDetails {
        &self.0
    }

    pub(crate) fn into_details(self) -> ErrorDetails {
        *self.0
    }
}

impl From<InvalidSiteName> for ServiceError {
    fn from(err: InvalidSiteName) -> ServiceError {
        ServiceError::bad_arguments(err.to_string())
    }
}

impl From<Error> for ServiceError {
    fn from(error: Error) -> ServiceError {
        let message = error.to_string();
        let (code, multi_index, rule) = match error {
            Error::Invalid { multi_index, .. } => (Code::BadArguments, multi_index, None),
            Error::NotPermitted { multi_index, .. } => (Code::NoAuth, multi_index, None),
            Error::NoSpace(_) => (Code::QuotaExceeded, None, None),
            Error::Forbidden { rule, multi_index, .. } => (Code::NoAuth, multi_index, Some(rule)),
            error => {
                let retry_after_ms = match &error {
                    Error::Busy { retry_after_ms, .. } => Some(*retry_after_ms),
                    _ => None,
                };
                let mut service_error = ServiceError::new(ErrorCause::Failed(error), message);
                service_error.0.retry_after_ms = retry_after_ms;
                return service_error;
            }
        };

        let mut service_error = ServiceError::with_message(code, message);
        service_error.0.multi_index = multi_index;
        service_error.0.rule = rule;
        service_error
    }
}

impl From<PathError> for ServiceError {
    fn from(error: PathError) -> ServiceError {
        ServiceError::bad_arguments(error.reason)
    }
}
