//! Who sends a request: its address, its certificate, and its password or token. A long response ends with the login.

use serde_json::{Value, json};

use crate::access::{Right, TOKENS, USER_SCHEME};
use crate::identity::{self, Credentials, Peer};
use crate::node::{Consistency, Node};
use crate::services::{Caller, ServiceError, write};
use crate::tree::Tree;
use crate::types::{AclId, Code, CreateMode, Data, Error, SessionId, ZnodePath, Zxid};

/// The identities of a client, or why it has none.
#[derive(Clone, Debug)]
pub(crate) struct Identified(pub(crate) Result<Vec<AclId>, ServiceError>);

impl Identified {
    /// Returns the identities. Error: `auth_failed` for wrong credentials, because the client expects to be authenticated, or why this
    /// node cannot tell.
    pub(crate) fn authority(&self) -> Result<&[AclId], ServiceError> {
        self.0.as_deref().map_err(Clone::clone)
    }
}

/// Returns the identities of a client:
///
/// - its IP address, and the subject of its certificate;
/// - the `digest` identity of its name and password, as ZooKeeper clients get it by `addauth digest name:password`, and `super` if
///   the superuser has them;
/// - the user whose password or token it has.
///
/// Where logins are required, only users and the superuser can log in with a name and a password.
pub(crate) async fn identify(
    node: &Node,
    peer: Option<&Peer>,
    credentials: Option<Credentials>,
) -> Identified {
    let authority: Vec<AclId> = peer.into_iter().flat_map(Peer::identities).collect();
    let Some(credentials) = credentials else { return Identified(Ok(authority)) };
    let address = peer.map_or("", |peer| &peer.address);
    // Boxed, so that requests without a login, which are most, take little memory.
    Identified(Box::pin(log_in(node, address, authority, credentials)).await)
}

/// Returns the identities of a client with these credentials, which has some `authority` without them.
async fn log_in(
    node: &Node,
    address: &str,
    mut authority: Vec<AclId>,
    credentials: Credentials,
) -> Result<Vec<AclId>, ServiceError> {
    let failed = |why: &'static str| ServiceError::because(Code::AuthFailed, why);
    let user = match credentials {
        // A node without a cluster knows no users. It answers only requests that need no login.
        Credentials::Token(_) if node.cluster_id().is_none() => None,
        Credentials::Token(token) => {
            let user = node.access().log_in_by_token(address, &token).await?;
            Some(user.ok_or_else(|| failed("the token is wrong, has expired or was revoked"))?)
        }
        Credentials::Password(text) => {
            let proved = identity::of_password(&text, node.access().super_digest());
            let proved = proved.map_err(|_| failed("the name and password are too long"))?;
            let is_super = identity::is_super(&proved);
            authority.extend(proved);
            let (name, password) = text.split_once(':').unwrap_or((&text, ""));
            // A member without a state, as after a restore, does not know yet who its users are.
            if node.cluster_id().is_some() && !is_super {
                node.present()?;
            }
            let changed = || node.local().access().user(name).map(|user| user.changed);
            let known = changed();
            let is_required = node.local().access().are_logins_required();
            if is_super {
                node.access().pause_superuser(address, name).await;
            }
            // Other names and passwords are only identities in access control lists, as in ZooKeeper. Wrong guesses of the
            // superuser's password cause the same delays as those of a user's.
            let is_name_of_super =
                node.access().super_digest().is_some_and(|digest| digest.is_of(name));
            let mut is_user = !is_super
                && (is_required
                    || known.is_some()
                    || is_name_of_super
                    || node.access().founder() == Some(name))
                && node.access().log_in(address, name, password).await?;
            if is_required && !is_super && !is_user {
                // The password may be new, and this node may lag behind.
                node.read(Consistency::Linearizable, Zxid(0)).await?;
                is_user =
                    changed() != known && node.access().log_in(address, name, password).await?;
                if !is_user {
                    return Err(failed("the name or the password is wrong"));
                }
            }
            is_user.then(|| name.to_owned())
        }
    };
    authority.extend(user.map(|id| AclId { scheme: USER_SCHEME.to_owned(), id }));
    Ok(authority)
}

/// Returns the refusal of a client that has not logged in.
pub(crate) fn no_login() -> ServiceError {
    ServiceError::because(
        Code::AuthFailed,
        "this cluster requires a login: send a name and password, a token or a client certificate (`roost` reads ROOST_AUTH)",
    )
}

/// Checks where logins are required that a client has logged in, or may do something without a login. `needed` is the permission for
/// the path `/` that a request about the whole node or cluster needs; the permissions for other paths are checked where they are used.
pub(crate) fn check_login(
    node: &Node,
    peer: Option<&Peer>,
    identified: &Identified,
    needed: Option<Right>,
) -> Result<(), ServiceError> {
    let root = node.local();
    let access = root.access();
    if !access.are_logins_required() {
        let Some(founder) = node.access().founder() else { return Ok(()) };
        let authority = identified.authority()?;
        let is_founder = |id: &AclId| id.scheme == USER_SCHEME && id.id == founder;
        return match authority.iter().any(is_founder) || identity::is_super(authority) {
            true => Ok(()),
            // Nobody else can do anything before the cluster exists.
            false if needed == Some(Right::Administer) => Err(ServiceError::because(
                Code::AuthFailed,
                "this node belongs to no cluster yet, so the only login is the administrator in its configuration (access.administrator), with \
                 the password that `roost prepare` has written. A restore brings back the present passwords. On the machine of the node, root \
                 needs no login for it",
            )),
            false => Err(Error::NotInitialized.into()),
        };
    }
    let authority = identified.authority()?;
    let is_known = access.knows(authority);
    let checked = match needed {
        Some(right) => node.access().permit_at(SessionId::NONE, authority, "/", right),
        _ if is_known || access.may_anywhere(authority, Right::Read) => Ok(()),
        _ => Err(Error::NotPermitted { why: String::new(), multi_index: None }),
    };
    match checked {
        Err(_) if !is_known => {
            let address = peer.map_or("", |peer| &peer.address);
            node.access().refuse_login(address, "the client has not logged in");
            Err(no_login())
        }
        checked => Ok(checked?),
    }
}

impl Caller {
    /// Creates a token for the user who has just logged in, for clients that send a token with each request. `None` if the client is no user,
    /// and needs no login. Error: it needs one.
    pub(crate) async fn new_token(
        &self,
        node: &Node,
        ttl_s: u64,
    ) -> Result<Option<String>, ServiceError> {
        self.new_token_with(node, ttl_s, json!({})).await
    }

    /// Like [`Caller::new_token`], and also stores the fields of the object `record` with the token.
    pub(crate) async fn new_token_with(
        &self,
        node: &Node,
        ttl_s: u64,
        mut record: Value,
    ) -> Result<Option<String>, ServiceError> {
        let Some((user, _)) = &self.login.user else {
            let is_required = node.local().access().are_logins_required();
            return if is_required { Err(no_login()) } else { Ok(None) };
        };
        let (new, ttl_ms) = (node.access().new_token(), ttl_s * 1_000);
        let expires_at_ms = node.wall_ms().saturating_add(ttl_ms);
        let path = ZnodePath::parse(&format!("{TOKENS}/{}", new.id))?;
        record["user"] = json!(user);
        record["hash"] = json!(new.hash);
        record["expires_at_ms"] = json!(expires_at_ms);
        let data = Data::new(record.to_string().as_bytes());
        let plan =
            |tree: &Tree| Ok(tree.create_ops(&path, Some(data.clone()), CreateMode::Ttl(ttl_ms)));
        // The registry issues it, so the user needs no permission for tokens.
        write::change(node, &self.on_behalf(), plan).await?;
        Ok(Some(new.token))
    }
}

/// The login with which a client has sent its request. It ends when its user is removed, or its token is revoked or has expired.
#[derive(Clone, Debug, Default)]
pub(crate) struct Login {
    /// The user, and the transaction that created it. A later user can have the same name.
    user: Option<(String, Zxid)>,
    token: Option<String>,
}

impl Login {
    /// Returns the login of a client with these identities, which it has by these credentials.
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

    /// Returns whether the login has ended. Without a user it never ends.
    pub(crate) fn has_ended(&self, node: &Node) -> bool {
        let tree = node.local();
        let is_removed = |(name, created): &(String, Zxid)| {
            tree.access().user(name).map(|user| user.created) != Some(*created)
        };
        let is_revoked = |token: &String| node.access().user_of_token(token).is_none();
        self.user.as_ref().is_some_and(is_removed) || self.token.as_ref().is_some_and(is_revoked)
    }
}
