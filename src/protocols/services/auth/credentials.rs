//! Authenticates the sender of a request by its address, its certificate, and its password or
//! token.
//!
//! A long-lived response ends when the credentials that it was started with become invalid.

use serde_json::{Value, json};

use roost_cluster::node::{Consistency, Node, attribute_request};
use roost_core::access::{Right, TOKENS, USER_SCHEME};
use roost_core::identity::{self, Credentials, Peer};
use roost_core::tree::Tree;
use roost_core::types::{
    AclId, Code, CreateMode, Data, Error, Feature, SessionId, ZnodePath, Zxid,
};
use roost_net::text::password_whitespace_hint;

use super::sealed_digest::{SEALED_DIGEST, seal, unseal};
use crate::services::{Caller, ServiceError, write};

/// A client's identities, or the reason that it could not be authenticated.
#[derive(Clone, Debug)]
pub(crate) struct Identified(pub(crate) Result<Vec<AclId>, ServiceError>);

impl Identified {
    /// Returns the identities.
    ///
    /// Fails with `auth_failed` if the credentials are wrong, because the client expects to be
    /// authenticated rather than treated as anonymous. Also fails if this node cannot verify them.
    pub(crate) fn authority(&self) -> Result<&[AclId], ServiceError> {
        self.0.as_deref().map_err(Clone::clone)
    }
}

/// Determines a client's identities:
///
/// - its IP address, and the subject of its certificate;
/// - the `digest` identity of its name and password, which ZooKeeper clients get from
///   `addauth digest name:password`, plus `super` if they are the superuser's. A token that was
///   issued for a password has the same `digest` identity;
/// - the user whose password or token it presents.
///
/// If authentication is required, only the name and password of a user or the superuser are
/// accepted.
pub(crate) async fn identify(
    node: &Node,
    peer: Option<&Peer>,
    credentials: Option<Credentials>,
) -> Identified {
    let authority: Vec<AclId> = peer.into_iter().flat_map(Peer::identities).collect();
    let Some(credentials) = credentials else { return Identified(Ok(authority)) };

    let address = peer.map_or("", |peer| &peer.address);
    // Box the future, so that the majority of requests, which have no credentials, use little
    // memory.
    let verified = Box::pin(verify_credentials(node, address, authority, credentials)).await;
    Identified(verified.inspect(|authority| attribute_request(authority)))
}

/// Verifies `credentials`, and adds the identities that they establish to the connection's
/// `authority`.
async fn verify_credentials(
    node: &Node,
    address: &str,
    mut authority: Vec<AclId>,
    credentials: Credentials,
) -> Result<Vec<AclId>, ServiceError> {
    let auth_failed = |message: &'static str| ServiceError::with_message(Code::AuthFailed, message);
    let user = match credentials {
        // A node that has not joined a cluster knows no users, and only serves requests that need
        // no authentication.
        Credentials::Token(_) if node.cluster_id().is_none() => None,
        Credentials::Token(token) => {
            let user = node.access().log_in_by_token(address, &token).await?;
            let user =
                user.ok_or_else(|| auth_failed("the token is invalid, expired or revoked"))?;
            authority.extend(unseal(node, &user, &token));
            Some(user)
        }
        Credentials::Password(text) => {
            let identities = identity::password_identities(&text, node.access().super_digest());
            let identities =
                identities.map_err(|_| auth_failed("the user name and password are too long"))?;
            let is_super = identity::is_super(&identities);
            authority.extend(identities);
            let (name, password) = text.split_once(':').unwrap_or((&text, ""));

            // A member that has no state yet, for example after a restore, does not know its users.
            if node.cluster_id().is_some() && !is_super {
                node.read_stale()?;
            }

            let user_version = || node.local().access().user(name).map(|user| user.changed);
            let known_version = user_version();
            let is_required = node.local().access().are_logins_required();
            if is_super {
                node.access().pause_superuser(address, name).await;
            }

            // Any other name and password is just an identity for ACLs, as in ZooKeeper. Wrong
            // guesses at the superuser's password are throttled like those at a user's.
            let is_super_name =
                node.access().super_digest().is_some_and(|digest| digest.has_name(name));
            let mut is_user = !is_super
                && (is_required
                    || known_version.is_some()
                    || is_super_name
                    || node.access().founder() == Some(name))
                && node.access().log_in(address, name, password).await?;

            if is_required && !is_super && !is_user {
                // The password may have just been changed, and this node may be lagging. Catch up,
                // and try again if the user has changed.
                node.read(Consistency::Linearizable, Zxid(0)).await?;
                is_user = user_version() != known_version
                    && node.access().log_in(address, name, password).await?;
                if !is_user {
                    return Err(wrong_password_error(password));
                }
            }

            if is_user
                && let Some(used) = node.access().track_password(address, name, password).await
            {
                used.keep_with_connection();
            }
            is_user.then(|| name.to_owned())
        }
    };

    if let Some(id) = user {
        authority.push(AclId { scheme: USER_SCHEME.to_owned(), id });
    }
    Ok(authority)
}

/// Returns the error for a rejected password. The hint depends only on what the client sent, so it
/// reveals nothing about the user.
fn wrong_password_error(password: &str) -> ServiceError {
    let message = match password_whitespace_hint(password) {
        Some(hint) => format!("invalid user name or password; {hint}"),
        None => "invalid user name or password".to_owned(),
    };
    ServiceError::with_message(Code::AuthFailed, message)
}

/// What a blocked client is told. The operator's reason may be confidential.
pub(crate) const BLOCKED_MESSAGE: &str =
    "an operator has blocked this client's address or user: see `roost access blocks`";
/// How long a blocked client is asked to wait before it tries again, in ms.
const BLOCKED_RETRY_MS: u64 = 5_000;

/// Returns the error for a client that an operator has blocked.
pub(crate) fn blocked_error() -> ServiceError {
    ServiceError::busy(BLOCKED_MESSAGE, BLOCKED_RETRY_MS)
}

/// Returns the error for a client that must authenticate and has not.
pub(crate) fn authentication_required_error() -> ServiceError {
    ServiceError::with_message(
        Code::AuthFailed,
        "this cluster requires authentication: send a user name and password, a token or a \
             client certificate (the `roost` CLI reads ROOST_AUTH)",
    )
}

/// Returns whether this node belongs to a cluster, but does not have that cluster's state yet.
pub(crate) fn is_joining(node: &Node) -> bool {
    node.cluster_id().is_some() && node.cluster().known_mode().is_none()
}

/// Gives an empty node a few seconds to become part of a cluster, and waits until it has that
/// cluster's state. The caller still has to authenticate its client against that state.
pub(crate) async fn wait_for_cluster(node: &Node) -> Result<(), Error> {
    // Every cluster activates this feature first. Box the future, because every request would have
    // to carry it.
    Box::pin(node.cluster().wait_for_feature(Feature::Users)).await;
    if node.cluster_id().is_none() {
        return Err(Error::NotInitialized);
    }

    wait_until_joined(node).await
}

/// Waits until this node is no longer [joining](is_joining). Its empty or outdated state could
/// otherwise admit anyone, to a request that then runs on the real state.
///
/// Fails with `NoLeader` as soon as the node is isolated, so that the client tries another one.
pub(crate) async fn wait_until_joined(node: &Node) -> Result<(), Error> {
    if !is_joining(node) {
        return Ok(());
    }

    // Box the future, because every request would have to carry it.
    Box::pin(async {
        tokio::select! {
            biased;
            view = node.read(Consistency::Sequential, Zxid(0)) => view.map(drop),
            () = node.cluster().wait_until_isolated() => Err(Error::NoLeader),
        }
    })
    .await
}

/// If authentication is required, checks that the client has authenticated or that anonymous
/// clients have some access.
///
/// `needed` is the permission on `/` that a request about the whole node or cluster requires.
/// Permissions on other paths are checked where they are used.
pub(crate) fn check_authenticated(
    node: &Node,
    peer: Option<&Peer>,
    identified: &Identified,
    needed: Option<Right>,
) -> Result<(), ServiceError> {
    let root = node.local();
    let access = root.access();

    if !access.are_logins_required() {
        // The founder is the administrator in this node's configuration. Until it has been written
        // to the tree, only the founder and the superuser are accepted.
        let Some(founder) = node.access().founder() else { return Ok(()) };
        let authority = identified.authority()?;
        let is_founder = |id: &AclId| id.scheme == USER_SCHEME && id.id == founder;
        if authority.iter().any(is_founder) || identity::is_super(authority) {
            return Ok(());
        }

        // Nobody else can do anything before the cluster exists.
        if needed == Some(Right::Administer) {
            return Err(ServiceError::with_message(
                Code::AuthFailed,
                "this node is not part of a cluster yet, so it only accepts the \
                 administrator in its configuration (access.administrator), with the \
                 password that `roost prepare` generated. Restoring a backup brings back the \
                 current passwords. On the node's machine, root can restore without \
                 credentials",
            ));
        }
        return Err(Error::NotInitialized.into());
    }

    let authority = identified.authority()?;
    let is_authenticated = access.is_authenticated(authority);
    let result = match needed {
        Some(right) => node.access().permit_at(SessionId::NONE, authority, "/", right),
        _ if is_authenticated || access.may_anywhere(authority, Right::Read) => Ok(()),
        _ => Err(Error::NotPermitted { why: String::new(), multi_index: None }),
    };

    match result {
        // Ask an anonymous client to authenticate, instead of reporting a missing permission.
        Err(_) if !is_authenticated => {
            let address = peer.map_or("", |peer| &peer.address);
            node.access().record_login_rejection(address, "the client is not authenticated");
            Err(authentication_required_error())
        }
        result => Ok(result?),
    }
}

impl Caller {
    /// Issues a token for the user that has just authenticated, for clients that send a token with
    /// each request.
    ///
    /// Returns `None` if the client is not a user and authentication is optional. Fails if
    /// authentication is required.
    pub(crate) async fn new_token(
        &self,
        node: &Node,
        ttl_s: u64,
    ) -> Result<Option<String>, ServiceError> {
        self.new_token_with(node, ttl_s, json!({})).await
    }

    /// Like [`Caller::new_token`], and also stores the fields of the object `record` with the
    /// token.
    pub(crate) async fn new_token_with(
        &self,
        node: &Node,
        ttl_s: u64,
        mut record: Value,
    ) -> Result<Option<String>, ServiceError> {
        let Some((user, _)) = &self.login.user else {
            let is_required = node.local().access().are_logins_required();
            return if is_required { Err(authentication_required_error()) } else { Ok(None) };
        };

        let issued = node.access().new_token();
        let ttl_ms = ttl_s * 1_000;
        let expires_at_ms = node.wall_ms().saturating_add(ttl_ms);
        let path = ZnodePath::parse(&format!("{TOKENS}/{}", issued.id))?;

        record["user"] = json!(user);
        record["hash"] = json!(issued.hash);
        record["expires_at_ms"] = json!(expires_at_ms);
        if let Some(sealed) = seal(&self.authority, &issued.token) {
            record[SEALED_DIGEST] = json!(sealed);
        }
        let data = Data::new(record.to_string().as_bytes());

        let plan =
            |tree: &Tree| Ok(tree.create_ops(&path, Some(data.clone()), CreateMode::Ttl(ttl_ms)));
        // The registry issues the token, so the user needs no permission on tokens.
        write::change(node, &self.on_behalf(), plan).await?;
        Ok(Some(issued.token))
    }
}

/// The credentials with which a client sent its request. They become invalid when the user is
/// deleted, or when the token is revoked or expires.
#[derive(Clone, Debug, Default)]
pub(crate) struct Login {
    /// The user's name and the zxid that created it, which distinguishes it from a later user with
    /// the same name.
    user: Option<(String, Zxid)>,
    token: Option<String>,
}

impl Login {
    /// Records the user in `authority`, and the token if the client authenticated with one.
    pub(crate) fn new(
        node: &Node,
        authority: &[AclId],
        credentials: Option<&Credentials>,
    ) -> Login {
        let user = authority.iter().find(|id| id.scheme == USER_SCHEME).and_then(|id| {
            let created = node.local().access().user(&id.id)?.created;
            Some((id.id.clone(), created))
        });
        let token = match credentials {
            Some(Credentials::Token(token)) if user.is_some() => Some(token.clone()),
            _ => None,
        };
        Login { user, token }
    }

    /// Returns whether the credentials have become invalid. This never happens to a client that is
    /// not a user.
    pub(crate) fn has_ended(&self, node: &Node) -> bool {
        let tree = node.local();
        let is_removed = |(name, created): &(String, Zxid)| {
            tree.access().user(name).map(|user| user.created) != Some(*created)
        };
        let is_revoked = |token: &String| node.access().user_of_token(token).is_none();
        self.user.as_ref().is_some_and(is_removed) || self.token.as_ref().is_some_and(is_revoked)
    }
}
