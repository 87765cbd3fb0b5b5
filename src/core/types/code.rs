use std::fmt;

use serde::{Deserialize, Serialize};

use super::table;

table! {
    /// The reason why the tree rejected a transaction. It is the same on every node and is returned
    /// to the client. The codes follow ZooKeeper's `KeeperException.Code`.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
    pub enum Code {
        /// Another op of the same multi failed, so this op was rolled back or never attempted.
        RuntimeInconsistency = (-2, "runtime_inconsistency", "not applied, because another operation in the same multi failed"),
        /// The request cannot be decoded.
        MarshallingError = (-5, "marshalling_error", "the request cannot be decoded"),
        /// The op is unknown or disabled.
        Unimplemented = (-6, "unimplemented", "this operation is unknown or disabled"),
        /// An argument is invalid, such as a malformed path, a TTL out of range, or the root as the
        /// target of a delete.
        BadArguments = (-8, "bad_arguments", "bad arguments"),
        /// The znode does not exist. For a create, its parent does not exist.
        NoNode = (-101, "no_node", "no such znode"),
        /// The access control list does not permit the op.
        NoAuth = (-102, "no_auth", "not permitted by the access control list"),
        /// The expected version does not match the current version.
        BadVersion = (-103, "bad_version", "the znode's version does not match the expected version"),
        /// An ephemeral znode cannot have children.
        NoChildrenForEphemerals = (-108, "no_children_for_ephemerals", "an ephemeral znode cannot have children"),
        /// The znode already exists.
        NodeExists = (-110, "node_exists", "the znode already exists"),
        /// The znode to delete has children.
        NotEmpty = (-111, "not_empty", "the znode has children"),
        /// The session is unknown, closed or expired.
        SessionExpired = (-112, "session_expired", "the session does not exist or has ended"),
        /// The new access control list is malformed.
        InvalidAcl = (-114, "invalid_acl", "the access control list is invalid"),
        /// The credentials are wrong.
        AuthFailed = (-115, "auth_failed", "the credentials are invalid"),
        /// The session has been re-attached through another connection.
        SessionMoved = (-118, "session_moved", "the session has moved to another connection"),
        /// The change would exceed a quota.
        QuotaExceeded = (-125, "quota_exceeded", "the change would exceed a quota"),
    }

    /// Returns the code's number, name and description.
    fn row(self) -> (i32, &'static str, &'static str);
}

impl Code {
    /// Returns ZooKeeper's error number, which is always negative.
    pub fn number(self) -> i32 {
        self.row().0
    }

    /// Returns the stable snake_case name that identifies the code in JSON responses.
    pub fn name(self) -> &'static str {
        self.row().1
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.row().2)
    }
}
