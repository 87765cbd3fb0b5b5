//! Refusals. Clients compare the texts, so these are etcd's.

use crate::http_server::grpc::{Code, Status};
use crate::services::ServiceError;
use crate::types::{Code as TreeCode, Error, table};

table! {
    /// Why a request is refused, or a stream ends.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(super) enum Refusal {
        EmptyKey = (Code::InvalidArgument, "etcdserver: key is not provided"),
        KeyNotFound = (Code::InvalidArgument, "etcdserver: key not found"),
        ValueProvided = (Code::InvalidArgument, "etcdserver: value is provided"),
        LeaseProvided = (Code::InvalidArgument, "etcdserver: lease is provided"),
        TooManyOps = (Code::InvalidArgument, "etcdserver: too many operations in txn request"),
        DuplicateKey = (Code::InvalidArgument, "etcdserver: duplicate key given in txn request"),
        InvalidSortOption = (Code::InvalidArgument, "etcdserver: invalid sort option"),
        RequestTooLarge = (Code::InvalidArgument, "etcdserver: request is too large"),
        UserEmpty = (Code::InvalidArgument, "etcdserver: user name is empty"),
        LoginFailed = (Code::InvalidArgument, "etcdserver: authentication failed, invalid user ID or password"),
        LeaseNotFound = (Code::NotFound, "etcdserver: requested lease not found"),
        PermissionDenied = (Code::PermissionDenied, "etcdserver: permission denied"),
        NoSpace = (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
        LeaseExists = (Code::FailedPrecondition, "etcdserver: lease already exists"),
        LoginsNotRequired = (Code::FailedPrecondition, "etcdserver: authentication is not enabled"),
        Compacted = (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted"),
        FutureRevision = (Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision"),
        TtlTooLarge = (Code::OutOfRange, "etcdserver: too large lease TTL"),
        /// The outcome is unknown: clients do not repeat a write.
        TimedOut = (Code::Unavailable, "etcdserver: request timed out"),
        /// Ends a stream, and its client continues on another node. After "no leader" it would give up, although another node may have one.
        Stopped = (Code::Unavailable, "etcdserver: server stopped"),
        /// Only for clients that require a leader. The Go client ends their watches.
        NoLeader = (Code::Unavailable, "etcdserver: no leader"),
        /// Nothing was done: clients repeat also writes, on another node.
        NothingDone = (Code::Unavailable, "there is no connection available"),
        InvalidToken = (Code::Unauthenticated, "etcdserver: invalid auth token"),
    }

    fn row(self) -> (Code, &'static str);
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Status {
        let (code, text) = refusal.row();
        Status::new(code, text)
    }
}

/// Returns how a call ends because of this error.
pub(super) fn failed(error: Error) -> Status {
    match error {
        // Members with an earlier version are missing an upgrade, which can take days. So clients must not repeat the call by themselves.
        Error::Refused(why) => Status::new(Code::Unavailable, format!("etcdserver: {why}")),
        error => status(error.into()),
    }
}

/// Returns how a call ends because of this failure.
pub(super) fn status(failed: ServiceError) -> Status {
    let refusal = match &failed.reason().cause {
        Ok(TreeCode::NoAuth) => Refusal::PermissionDenied,
        Ok(TreeCode::AuthFailed) => Refusal::InvalidToken,
        Ok(TreeCode::QuotaExceeded) => Refusal::NoSpace,
        Ok(TreeCode::SessionExpired) => Refusal::LeaseNotFound,
        Err(Error::OutcomeUnknown | Error::Timeout(_)) => Refusal::TimedOut,
        Err(Error::TooLarge { .. }) => Refusal::RequestTooLarge,
        _ if failed.is_temporary() => Refusal::NothingDone,
        _ => {
            let why = format!("etcdserver: {}", failed.into_message());
            return Status::new(Code::InvalidArgument, why);
        }
    };
    refusal.into()
}
