//! Errors returned to etcd clients. Clients compare the messages, so they must match etcd's
//! exactly.

use roost_core::types::{Code as TreeCode, Error, table};

use crate::http_server::grpc::{Code, Status};
use crate::services::ServiceError;
use crate::services::error::ErrorCause::{Failed, Rejected};

table! {
    /// An error that fails a request or closes a stream.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(super) enum EtcdError {
        EmptyKey = (Code::InvalidArgument, "etcdserver: key is not provided"),
        KeyNotFound = (Code::InvalidArgument, "etcdserver: key not found"),
        ValueProvided = (Code::InvalidArgument, "etcdserver: value is provided"),
        LeaseProvided = (Code::InvalidArgument, "etcdserver: lease is provided"),
        TooManyOps = (Code::InvalidArgument, "etcdserver: too many operations in txn request"),
        DuplicateKey = (Code::InvalidArgument, "etcdserver: duplicate key given in txn request"),
        InvalidSortOption = (Code::InvalidArgument, "etcdserver: invalid sort option"),
        RequestTooLarge = (Code::InvalidArgument, "etcdserver: request is too large"),
        UserEmpty = (Code::InvalidArgument, "etcdserver: user name is empty"),
        AuthFailed = (Code::InvalidArgument, "etcdserver: authentication failed, invalid user ID or password"),
        LeaseNotFound = (Code::NotFound, "etcdserver: requested lease not found"),
        PermissionDenied = (Code::PermissionDenied, "etcdserver: permission denied"),
        NoSpace = (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
        LeaseExists = (Code::FailedPrecondition, "etcdserver: lease already exists"),
        AuthNotEnabled = (Code::FailedPrecondition, "etcdserver: authentication is not enabled"),
        Compacted = (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted"),
        FutureRevision = (Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision"),
        TtlTooLarge = (Code::OutOfRange, "etcdserver: too large lease TTL"),
        /// The outcome is unknown, so clients do not retry a write.
        TimedOut = (Code::Unavailable, "etcdserver: request timed out"),
        /// Closes a stream so that the client resumes on another node. After "no leader" it would
        /// give up instead, even though another node may have a leader.
        Stopped = (Code::Unavailable, "etcdserver: server stopped"),
        /// Only for clients that require a leader. The Go client cancels their watches.
        NoLeader = (Code::Unavailable, "etcdserver: no leader"),
        /// The request was not applied, so clients retry it on another node, even if it is a write.
        NotApplied = (Code::Unavailable, "there is no connection available"),
        InvalidToken = (Code::Unauthenticated, "etcdserver: invalid auth token"),
    }

    fn row(self) -> (Code, &'static str);
}

impl From<EtcdError> for Status {
    fn from(err: EtcdError) -> Status {
        let (code, message) = err.row();
        Status::new(code, message)
    }
}

/// Converts a node error to a gRPC status.
pub(super) fn node_error_status(error: Error) -> Status {
    match error {
        // This means that some members still await an upgrade, which can take days. Use a message
        // that clients do not retry automatically.
        Error::Refused(reason) => Status::new(Code::Unavailable, format!("etcdserver: {reason}")),
        error => service_error_status(error.into()),
    }
}

/// Converts a service error to a gRPC status.
pub(super) fn service_error_status(err: ServiceError) -> Status {
    let etcd_error = match &err.details().cause {
        Rejected(TreeCode::NoAuth) => EtcdError::PermissionDenied,
        Rejected(TreeCode::AuthFailed) => EtcdError::InvalidToken,
        Rejected(TreeCode::QuotaExceeded) => EtcdError::NoSpace,
        Rejected(TreeCode::SessionExpired) => EtcdError::LeaseNotFound,
        Failed(Error::OutcomeUnknown | Error::Timeout(_)) => EtcdError::TimedOut,
        Failed(Error::TooLarge { .. }) => EtcdError::RequestTooLarge,
        _ if err.is_temporary() => EtcdError::NotApplied,
        _ => {
            let message = format!("etcdserver: {}", err.into_message());
            return Status::new(Code::InvalidArgument, message);
        }
    };
    etcd_error.into()
}
