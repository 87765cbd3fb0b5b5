use serde::{Deserialize, Serialize};

/// Users, tokens and permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Access {
    /// Whether clients must authenticate. If false, every client may do everything.
    pub logins_required: bool,
    /// The users, sorted by name.
    pub users: Vec<AccessUser>,
    /// The tokens, sorted by ID.
    pub tokens: Vec<AccessToken>,
    /// The grants, sorted by name.
    pub grants: Vec<AccessGrant>,
    /// The zxid of the state that the response reflects.
    pub zxid: u64,
}

/// A user, without secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct AccessUser {
    /// The user name.
    pub name: String,
    /// The groups that the user belongs to.
    pub groups: Vec<String>,
    /// Whether the user can authenticate with SASL DIGEST-MD5.
    pub sasl: bool,
}

/// A token, without its secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct AccessToken {
    /// The token ID.
    pub id: String,
    /// The user that the token belongs to.
    pub user: String,
    /// When the token expires, in ms since the Unix epoch.
    pub expires_at_ms: u64,
}

/// A permission on all paths that match a pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct AccessGrant {
    /// The name of the grant.
    pub name: String,
    /// The permission: `read`, `follow`, `register`, `write`, `steer`, `operate` or `administer`.
    /// Each includes the preceding ones, except that `steer` includes neither `register` nor
    /// `write`.
    pub may: String,
    /// The path pattern. `*` matches one path segment, and a trailing `**` matches any number of
    /// segments.
    pub pattern: String,
    /// The clients that receive the permission: `user:NAME`, `group:NAME`, `x509:SUBJECT` or
    /// `anyone`.
    pub to: Vec<String>,
}

/// The clients that have a session but have not authenticated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct AccessClients {
    /// The clients, sorted by session.
    pub clients: Vec<AccessClient>,
    /// Whether the list is truncated because a node has more clients than it reports.
    #[serde(default)]
    pub more: bool,
    /// Nodes whose clients may be missing from the list, because the node is unreachable or has
    /// just started.
    #[serde(default)]
    pub unknown: Vec<u64>,
    /// How long a node must have been running before it knows all of its clients, in ms.
    #[serde(default)]
    pub known_after_ms: u64,
    /// The zxid of the state that the response reflects.
    pub zxid: u64,
}

/// A client that has not authenticated, or that a change of permissions would affect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct AccessClient {
    /// The client's session. Null if the client only reads.
    pub session: Option<String>,
    /// The client's IP address.
    pub address: String,
    /// The user that the client has authenticated as, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The client's registrations and other ephemeral znodes.
    pub ephemerals: Vec<String>,
    /// Whether the client would lose access: either its current permissions are insufficient once
    /// authentication is required, or the proposed change revokes its credentials, its
    /// registrations or its read access.
    pub at_risk: bool,
}

/// A request to create or update a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SetUser {
    /// The password. If omitted, a new user gets a random password and an existing user keeps the
    /// current one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// Replace the password with a random one.
    #[serde(default)]
    pub new_password: bool,
    /// How long the old password remains valid after a password change, in seconds. By default, it
    /// is revoked immediately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_old_s: Option<u64>,
    /// The complete list of the user's groups. If omitted, an existing user's groups are unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups: Option<Vec<String>>,
    /// Whether the user can authenticate with SASL DIGEST-MD5, which requires storing a weaker
    /// password hash. Takes effect the next time the password is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sasl: Option<bool>,
    /// The reason to record in the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The result of creating or updating a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct UserSet {
    /// The generated password, if a random one was set. It cannot be retrieved later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// The zxid of the write.
    pub zxid: u64,
}

/// A request to create a token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateToken {
    /// The user that the token authenticates as.
    pub user: String,
    /// How long the token is valid, in seconds. Default: 90 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_s: Option<u64>,
    /// The reason to record in the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A newly created token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct TokenCreated {
    /// The secret to send in the `Authorization: Bearer` header. It cannot be retrieved later.
    pub token: String,
    /// The token ID, which is needed to revoke the token.
    pub id: String,
    /// When the token expires, in ms since the Unix epoch.
    pub expires_at_ms: u64,
    /// The zxid of the write.
    pub zxid: u64,
}

/// A request to create or replace a grant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SetGrant {
    /// The permission: `read`, `follow`, `register`, `write`, `steer`, `operate` or `administer`.
    /// Each includes the preceding ones, except that `steer` includes neither `register` nor
    /// `write`.
    pub may: String,
    /// The path pattern. `*` matches one path segment, and a trailing `**` matches any number of
    /// segments.
    pub pattern: String,
    /// The clients that receive the permission: `user:NAME`, `group:NAME`, `x509:SUBJECT` or
    /// `anyone`.
    pub to: Vec<String>,
    /// The reason to record in the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A request to turn mandatory authentication on or off.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SetLogins {
    /// Whether clients must authenticate.
    pub required: bool,
    /// The reason to record in the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A request to check whether a client has a permission on a path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TestAccess {
    /// The client to check: `user:NAME`, `group:NAME`, `x509:SUBJECT` or `anyone`.
    pub who: String,
    /// The permission to check.
    pub may: String,
    /// The path to check.
    pub path: String,
}

/// The result of a permission check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct AccessTested {
    /// Whether the operation is allowed when authentication is required.
    pub allowed: bool,
    /// The name of the grant that allows the operation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grant: Option<String>,
    /// Whether authentication is currently required. If false, every client may do everything.
    pub logins_required: bool,
}

/// The caller's identity and its permissions on a path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct WhoAmI {
    /// The user name or, for an anonymous client, the identity that appears in the audit log.
    pub name: String,
    /// The authenticated user. Null if the caller has not authenticated as a user.
    pub user: Option<String>,
    /// The groups that the user belongs to.
    pub groups: Vec<String>,
    /// Whether the caller is the superuser.
    pub superuser: bool,
    /// Whether clients must authenticate. If false, every client may do everything.
    pub logins_required: bool,
    /// The path that was checked.
    pub path: String,
    /// The caller's permissions on the path: `read`, `follow`, `register`, `write`, `steer`,
    /// `operate`, `administer`. Znode ACLs may restrict access further.
    pub may: Vec<String>,
    /// The caller's permissions on other paths.
    #[serde(default)]
    pub patterns: Vec<PermittedPattern>,
    /// The zxid of the responding node's state.
    pub zxid: u64,
}

/// A client's permissions on all paths that match a pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct PermittedPattern {
    /// The path pattern. `*` matches one path segment, and a trailing `**` matches any number of
    /// segments.
    pub pattern: String,
    /// The permissions on the matching paths.
    pub may: Vec<String>,
}
