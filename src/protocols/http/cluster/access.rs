use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::{IntoParams, ToSchema};

use roost_cluster::blocking::work_on;
use roost_cluster::node::{
    AccessChange, AllAnonymousClients, generate_password, on_behalf, sasl_hash,
};
use roost_core::access::{
    self, Grant, Grantee, Right, StoredPassword, USER_SCHEME, check_name, is_valid_token_id,
};
use roost_core::api::{
    AccessClient, AccessClients, AccessGrant, AccessToken, AccessUser, CreateToken, Done,
    PermittedPattern, SetGrant, SetLogins, SetUser, TokenCreated, UserSet, WhoAmI,
};
use roost_core::identity::{client_display_name, is_super};
use roost_core::limits::{
    FORMER_PASSWORDS_MAX, PASSWORD_BYTES_MAX, PASSWORD_CHARS_MIN, TTL_MS_MAX,
};
use roost_core::tree::Tree;
use roost_core::types::{
    AclId, Code, CreateMode, Data, Error, Failure, Feature, Op, ZnodePath, Zxid, znode_pattern,
};

use super::old_passwords::{self, OldPassword};
use crate::http::policies::unmatched::grant_warnings;
use crate::http::request::read;
use crate::http::{
    BodyRequest, Caller, HttpResult, HttpServer, IfNoneMatch, PathParam, QueryRequest, ReadParams,
    ReadRequest, RemoveParams, ServiceError, answer, in_range,
};
use crate::services::write;

/// The error for an idempotency key on a request that generates a secret.
const SECRET_NOT_IDEMPOTENT: &str = "this request does not support Idempotency-Key, because its response contains a secret that \
     is shown only once: retry without the key, which creates a new secret";
/// The default lifetime of a token in seconds (90 days).
const DEFAULT_TOKEN_TTL_S: u64 = 90 * 86_400;

/// Users, tokens and permissions.
// The released `api::Access` cannot gain a field.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Access)]
pub(crate) struct AccessBody {
    /// Whether clients must authenticate. If false, every client may do everything.
    logins_required: bool,
    /// The users, sorted by name.
    users: Vec<AccessUser>,
    /// The tokens, sorted by ID.
    tokens: Vec<AccessToken>,
    /// The grants, sorted by name.
    grants: Vec<AccessGrant>,
    /// The passwords that have been replaced but are still valid. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    old_passwords: Vec<OldPassword>,
    /// The zxid of the state that the response reflects.
    zxid: u64,
}

/// Lists all users, tokens and grants.
#[utoipa::path(get, path = "/v1/access", tag = "access", params(ReadParams),
    responses((status = 200, description = "Users, tokens and permissions", body = AccessBody)))]
pub(crate) async fn get_access(
    ReadRequest { server, consistency: fresh, .. }: ReadRequest,
) -> HttpResult {
    let view = fresh.view(&server).await?;
    let old_passwords = old_passwords::list(server.node(), &view.tree).await;
    let access = view.tree.access();

    let users = access.users().map(|(name, user)| AccessUser {
        name: name.to_owned(),
        groups: user.groups.iter().cloned().collect(),
        sasl: user.md5.is_some(),
    });
    let tokens = access.tokens().map(|(id, token)| AccessToken {
        id: id.to_owned(),
        user: token.user.clone(),
        expires_at_ms: token.expires_at_ms,
    });
    let grants = access.grants().map(|(name, grant)| AccessGrant {
        name: name.to_owned(),
        may: grant.right.name().to_owned(),
        pattern: grant.pattern.to_string(),
        to: grant.to.iter().map(Grantee::to_string).collect(),
    });

    let zxid = view.tree.zxid();
    let body = AccessBody {
        logins_required: access.are_logins_required(),
        users: users.collect(),
        tokens: tokens.collect(),
        grants: grants.collect(),
        old_passwords,
        zxid: zxid.0,
    };
    read::respond(&view, &body)
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ClientsParams {
    /// The name of a grant, or `user:NAME`. If set, `at_risk` marks the clients that would lose
    /// access if this grant or user were removed, and the response also includes authenticated
    /// clients.
    without: Option<String>,
    /// Simulates a change of the grant or user that `without` names, instead of its removal. The
    /// value is the body of the PUT request that would change the grant or user. To simulate a
    /// password change, set `new_password` rather than sending a password.
    instead: Option<String>,
}

/// Lists the unauthenticated clients that have a session or an open stream, and what they have
/// registered.
#[utoipa::path(get, path = "/v1/access/clients", tag = "access", params(ClientsParams),
    responses((status = 200, description = "The connected clients", body = AccessClients)))]
pub(crate) async fn get_clients(
    QueryRequest { server, params, .. }: QueryRequest<ClientsParams>,
) -> HttpResult {
    let tree = server.node().local();
    let change = params.without.map(|without| parse_access_change(&tree, &without, params.instead));
    let change = change.transpose()?;

    let AllAnonymousClients { all, more, mut unknown } =
        server.node().access().anonymous_clients(change.as_ref()).await;
    if change.is_some_and(|change| takes_nothing_away(&tree, &change)) {
        // Not even the clients that a node has failed to report can be at risk.
        unknown.clear();
    }

    let clients = all.into_iter().map(|client| AccessClient {
        session: (!client.session.is_none()).then(|| client.session.to_string()),
        address: client.address,
        user: client.user,
        ephemerals: client.ephemerals,
        at_risk: client.is_at_risk,
    });

    let clients = clients.collect();
    let zxid = server.node().local().zxid();
    let known_after_ms = server.node().access().silence_ms_max();
    answer::ok(zxid, &AccessClients { clients, more, unknown, known_after_ms, zxid: zxid.0 })
}

/// Returns whether `change` creates a grant or a user, or leaves a user with its credentials and
/// all of its groups.
fn takes_nothing_away(tree: &Tree, change: &AccessChange) -> bool {
    if tree.get(&change.path).is_none() {
        return true;
    }
    let Some((access::USERS, name)) = change.path.rsplit_once('/') else { return false };

    let changed = tree.access().with_change(&change.path, change.data.as_deref(), tree.zxid());
    let users = tree.access().user(name).zip(changed.user(name));
    users.is_some_and(|(before, after)| before.groups.is_subset(&after.groups))
}

/// Builds the hypothetical change described by the `without` and `instead` parameters. A new
/// password invalidates the old credentials, so it is treated like removing the user.
fn parse_access_change(
    tree: &Tree,
    without: &str,
    instead: Option<String>,
) -> Result<AccessChange, ServiceError> {
    let Some(name) = without.strip_prefix("user:") else {
        let path = format!("{}/{without}", access::GRANTS);
        return Ok(AccessChange { path, data: instead.map(String::into_bytes) });
    };

    let invalid = |err| ServiceError::bad_arguments(format!("instead: {err}"));
    let instead: Option<SetUser> =
        instead.map(|text| serde_json::from_str(&text)).transpose().map_err(invalid)?;

    let keeps_credentials =
        |user: &SetUser| user.keep_old_s.is_some() || !user.new_password && user.password.is_none();
    let data = instead.filter(keeps_credentials).map(|user| {
        let current_groups =
            || tree.access().user(name).map(|user| user.groups.iter().cloned().collect());
        json!({ "groups": user.groups.or_else(current_groups) }).to_string().into_bytes()
    });
    Ok(AccessChange { path: format!("{}/{name}", access::USERS), data })
}

/// Rejects a change that would leave the caller unable to undo it. `data` is the new content of the
/// record at `path`, or `None` if the record is being deleted.
fn check_lockout(
    tree: &Tree,
    caller: &Caller,
    path: &ZnodePath,
    data: Option<&[u8]>,
) -> Result<(), ServiceError> {
    let after = tree.access().with_change(path.as_str(), data, tree.zxid());

    // Ignore the `on_behalf` identity, which the caller holds only for this request.
    let own_identities: Vec<AclId> =
        caller.authority.iter().filter(|id| **id != on_behalf()).cloned().collect();
    let can_undo = is_super(&own_identities)
        || after.find_grant(&own_identities, "/", Right::Administer).is_some();
    if can_undo || !after.are_logins_required() {
        return Ok(());
    }

    let message = "this change would lock you out: authenticate as another user who may administer / and retry";
    Err(Error::Refused(message.to_owned()).into())
}

/// Creates or replaces an access record on behalf of the caller, and returns the zxid of the write.
/// `build_fields` computes the record's fields from the current tree.
async fn put_record(
    server: &HttpServer,
    mut caller: Caller,
    path: &str,
    mode: CreateMode,
    build_fields: impl Fn(&Tree) -> Result<Value, ServiceError>,
) -> Result<Zxid, ServiceError> {
    let path = ZnodePath::parse(path)?;
    let set_by = client_display_name(&caller.authority);

    // Add a superuser identity for this write only. The audit log still names the caller.
    caller.authority.push(on_behalf());
    let wall_ms = server.node().wall_ms();

    let plan = |tree: &Tree| {
        let mut fields = build_fields(tree)?;
        fields["set_by"] = Value::from(set_by.as_str());
        fields["set_at_ms"] = Value::from(wall_ms);
        let data = Data::new(fields.to_string().as_bytes());
        check_lockout(tree, &caller, &path, Some(&data))?;

        Ok(match tree.get(path.as_str()) {
            // The fields were computed from the existing record, so require that it is unchanged.
            Some(znode) => {
                let version = Some(znode.stat().version);
                vec![Op::SetData { path: path.clone(), data: Some(data), version }]
            }
            None => tree.create_ops(&path, Some(data), mode),
        })
    };
    write::change(server.node(), &caller, plan).await
}

/// Fails if the write is `create_only`, and the record at `path` exists.
fn check_create_only(tree: &Tree, path: &str, create_only: bool) -> Result<(), ServiceError> {
    if create_only && tree.get(path).is_some() {
        let exists = ServiceError::from_code(Code::NodeExists).with_zxid(tree.zxid());
        return Err(exists.for_create_only(&ZnodePath::parse(path)?));
    }
    Ok(())
}

/// Deletes the record `name` from `folder` on behalf of the caller. `kind` names the type of record
/// in error messages.
async fn remove_record(
    QueryRequest { server, caller, params }: QueryRequest<RemoveParams>,
    (folder, kind): (&str, &str),
    name: &str,
) -> HttpResult {
    let mut caller = caller.with_reason(params.reason.as_deref())?;
    caller.authority.push(on_behalf());
    let path = ZnodePath::parse(&format!("{folder}/{name}"))?;

    let plan = |tree: &Tree| {
        check_lockout(tree, &caller, &path, None)?;
        let mut ops = vec![Op::Delete { path: path.clone(), version: None }];
        if folder == access::USERS {
            ops.extend(revoke_grants_ops(tree, &format!("user:{name}")));
        }
        Ok(write::combine_ops(ops))
    };

    let settle = |failure: &Failure, _: &Tree| match (failure.code, failure.multi_index) {
        // The first op deletes the record itself.
        (Code::NoNode, None | Some(0)) => {
            Some(ServiceError::with_message(Code::NoNode, format!("{kind} {name} does not exist")))
        }

        // A grant was changed or deleted concurrently, so plan again.
        (Code::NoNode | Code::BadVersion, _) => None,
        (code, _) => Some(ServiceError::from_code(code)),
    };

    let (_, zxid) = write::submit_planned(server.node(), &caller, plan, settle).await?;
    answer::done(zxid)
}

fn validate_name(name: &str, kind: &str) -> Result<(), ServiceError> {
    check_name(name)
        .map_err(|reason| ServiceError::bad_arguments(format!("invalid {kind} name: {reason}")))
}

/// Creates or updates a user.
#[utoipa::path(put, path = "/v1/access/users/{name}", tag = "access", request_body = SetUser,
    params(("If-None-Match" = Option<String>, Header, description = "`*`: succeed only if the user does not exist")),
    responses((status = 200, description = "The user was created or updated", body = UserSet)))]
pub(crate) async fn set_user(
    PathParam(name): PathParam<String>,
    if_none_match: IfNoneMatch,
    BodyRequest { server, caller, body }: BodyRequest<SetUser>,
) -> HttpResult {
    let create_only = if_none_match.has_wildcard();
    validate_name(&name, "user")?;
    let caller = caller.with_reason(body.reason.as_deref())?;

    if body.new_password && body.password.is_some() {
        return Err(ServiceError::bad_arguments(
            "specify either password or new_password, not both",
        ));
    }
    if let Some(password) = &body.password
        && (password.chars().count() < PASSWORD_CHARS_MIN || password.len() > PASSWORD_BYTES_MAX)
    {
        return Err(ServiceError::bad_arguments(format!(
            "password: must be at least {PASSWORD_CHARS_MIN} characters and at most \
                 {PASSWORD_BYTES_MAX} bytes long"
        )));
    }
    if let Some(keep_s) = body.keep_old_s {
        in_range("keep_old_s", keep_s, 1..=TTL_MS_MAX / 1_000)?;
        if !body.new_password && body.password.is_none() {
            return Err(ServiceError::bad_arguments(
                "keep_old_s requires password or new_password",
            ));
        }
        server.node().cluster().require(Feature::FormerPasswords).await?;
    }
    if let Some(groups) = &body.groups {
        for group in groups {
            check_name(group)
                .map_err(|reason| ServiceError::bad_arguments(format!("groups: {reason}")))?;
        }
    }

    // Generate a password if the client asked for one, or if a new user has none.
    let view = server.latest().await?;
    let is_new = view.tree.access().user(&name).is_none();
    let is_random = body.password.is_none() && (is_new || body.new_password);
    if is_random && caller.idempotency_key.is_some() {
        return Err(ServiceError::bad_arguments(SECRET_NOT_IDEMPOTENT));
    }
    let generated = is_random.then(generate_password);
    let secret = match body.password.as_ref().or(generated.as_ref()) {
        None => None,
        Some(password) => {
            let md5 = sasl_hash(&name, password);
            Some((server.node().access().hash_password(password.clone()).await?, md5))
        }
    };

    let path = format!("{}/{name}", access::USERS);
    let caller = caller.with_response(&UserSet { password: None, zxid: 0 });
    let zxid = put_record(&server, caller, &path, CreateMode::Persistent, |tree| {
        check_create_only(tree, &path, create_only)?;

        // Fields that the request omits keep their current values.
        let before = tree.access().user(&name);
        let groups = body.groups.clone();
        let groups = groups.or_else(|| Some(before?.groups.iter().cloned().collect()));
        let has_sasl = body.sasl.unwrap_or(before.is_some_and(|user| user.md5.is_some()));
        let (password, md5) = match &secret {
            Some((password, md5)) => (Some(password.clone()), Some(md5.clone())),
            None => before.map_or((None, None), |user| (user.password.clone(), user.md5.clone())),
        };
        let md5 = md5.filter(|_| has_sasl);

        // Collect the old passwords that remain valid. A new password retires them after
        // `keep_old_s`. If the password is unchanged, skip the first one, which is still current.
        let now_ms = server.node().cluster_ms();
        let keep_ms = secret.as_ref().map_or(u64::MAX, |_| body.keep_old_s.unwrap_or(0) * 1_000);
        let until_ms = now_ms.saturating_add(keep_ms);
        let valid = before.into_iter().flat_map(|user| user.passwords(now_ms));
        let former = valid.skip(usize::from(secret.is_none()));
        let former = former
            .map(|stored| StoredPassword { until_ms: stored.until_ms.min(until_ms), ..stored })
            .filter(|stored| stored.until_ms > now_ms);
        let former: Vec<StoredPassword> = former.collect();
        if former.len() > FORMER_PASSWORDS_MAX {
            let reason = format!(
                "keep_old_s: {name} already has {FORMER_PASSWORDS_MAX} old passwords that are \
                 still valid: omit keep_old_s"
            );
            return Err(ServiceError::bad_arguments(reason));
        }

        let groups = groups.unwrap_or_default();
        Ok(json!({ "groups": groups, "password": password, "md5": md5, "former": former }))
    })
    .await?;

    answer::ok(zxid, &UserSet { password: generated, zxid: zxid.0 })
}

/// Removes a user and invalidates their tokens.
#[utoipa::path(delete, path = "/v1/access/users/{name}", tag = "access", params(RemoveParams),
    responses((status = 200, description = "The user was removed", body = Done)))]
pub(crate) async fn remove_user(
    PathParam(name): PathParam<String>,
    request: QueryRequest<RemoveParams>,
) -> HttpResult {
    validate_name(&name, "user")?;
    remove_record(request, (access::USERS, "user"), &name).await
}

/// Returns the ops that remove `user` from all grants, so that a future user with the same name
/// does not inherit them.
fn revoke_grants_ops(tree: &Tree, user: &str) -> Vec<Op> {
    let grants = tree.get(access::GRANTS).into_iter().flat_map(|folder| folder.children());
    grants.filter_map(|path| remove_grantee_op(tree, path, user)).collect()
}

/// Returns the op that removes `user` from the grant at `path`, or `None` if the grant does not
/// name the user. A grant with no other grantee is deleted.
fn remove_grantee_op(tree: &Tree, path: &ZnodePath, user: &str) -> Option<Op> {
    let znode = tree.get(path.as_str())?;
    let mut grant: Value = serde_json::from_slice(znode.data()?).ok()?;
    let grantees = grant.get_mut("to")?.as_array_mut()?;

    let count_before = grantees.len();
    grantees.retain(|grantee| grantee != user);
    if grantees.len() == count_before {
        return None;
    }

    let path = path.clone();
    let version = Some(znode.stat().version);
    if grantees.is_empty() {
        return Some(Op::Delete { path, version });
    }
    let data = Some(Data::new(grant.to_string().as_bytes()));
    Some(Op::SetData { path, data, version })
}

/// Creates a token that lets a machine authenticate as a user.
#[utoipa::path(post, path = "/v1/access/tokens", tag = "access", request_body = CreateToken,
    responses((status = 201, description = "The token, which is shown only once", body = TokenCreated)))]
pub(crate) async fn create_token(
    BodyRequest { server, caller, body }: BodyRequest<CreateToken>,
) -> HttpResult {
    let caller = caller.with_reason(body.reason.as_deref())?;
    if caller.idempotency_key.is_some() {
        return Err(ServiceError::bad_arguments(SECRET_NOT_IDEMPOTENT));
    }
    let ttl_s =
        in_range("ttl_s", body.ttl_s.unwrap_or(DEFAULT_TOKEN_TTL_S), 1..=TTL_MS_MAX / 1_000)?;

    let new_token = server.node().access().new_token();
    let expires_at_ms = server.node().wall_ms().saturating_add(ttl_s * 1_000);
    let path = format!("{}/{}", access::TOKENS, new_token.id);
    let zxid = put_record(&server, caller, &path, CreateMode::Ttl(ttl_s * 1_000), |tree| {
        if tree.access().user(&body.user).is_none() {
            let message = format!("user {:?} does not exist: create it first", body.user);
            return Err(ServiceError::with_message(Code::NoNode, message).with_zxid(tree.zxid()));
        }
        Ok(json!({ "user": body.user, "hash": new_token.hash, "expires_at_ms": expires_at_ms }))
    })
    .await?;

    let body =
        TokenCreated { token: new_token.token, id: new_token.id, expires_at_ms, zxid: zxid.0 };
    Ok(answer::json_at(StatusCode::CREATED, zxid, &body))
}

/// Revokes a token.
#[utoipa::path(delete, path = "/v1/access/tokens/{id}", tag = "access", params(RemoveParams),
    responses((status = 200, description = "The token was revoked", body = Done)))]
pub(crate) async fn revoke_token(
    PathParam(id): PathParam<String>,
    request: QueryRequest<RemoveParams>,
) -> HttpResult {
    if !is_valid_token_id(&id) {
        return Err(ServiceError::bad_arguments(
            "invalid token ID: expected 16 hex digits, as listed by `roost access show`",
        ));
    }
    remove_record(request, (access::TOKENS, "token"), &id).await
}

/// The result of setting a grant.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct GrantSet {
    /// Warnings about names that match nothing. The grant is in effect regardless.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// The zxid of the write.
    zxid: u64,
}

/// Creates or updates a grant.
#[utoipa::path(put, path = "/v1/access/grants/{name}", tag = "access", request_body = SetGrant,
    params(("If-None-Match" = Option<String>, Header, description = "`*`: succeed only if the grant does not exist")),
    responses((status = 200, description = "The permission was granted", body = GrantSet)))]
pub(crate) async fn set_grant(
    PathParam(name): PathParam<String>,
    if_none_match: IfNoneMatch,
    BodyRequest { server, caller, body }: BodyRequest<SetGrant>,
) -> HttpResult {
    let create_only = if_none_match.has_wildcard();
    validate_name(&name, "grant")?;
    let caller = caller.with_reason(body.reason.as_deref())?;

    let SetGrant { may, pattern, to, .. } = body;
    let pattern = znode_pattern(&pattern)?;
    let fields = json!({ "may": may, "pattern": pattern, "to": to });
    let grant = Grant::parse(fields.to_string().as_bytes())?;
    for grantee in &grant.to {
        grantee
            .validate()
            .map_err(|reason| ServiceError::bad_arguments(format!("to: {reason}")))?;
    }

    if grant.right == Right::Steer
        && !server.node().cluster().wait_for_feature(Feature::RightToSteer).await
    {
        let reason = "some members run a version that does not support the steer permission: \
                      upgrade them first (see `roost status`)";
        return Err(Error::Refused(reason.to_owned()).into());
    }

    if grant.pattern.services().is_some()
        && !server.node().cluster().wait_for_feature(Feature::ServiceNames).await
    {
        let reason = "service:NAME requires roost 0.10.0 on every member: upgrade them first (see \
                      `roost status`), or use a path pattern";
        return Err(Error::Refused(reason.to_owned()).into());
    }

    let tree = server.latest().await?.tree;
    let find_warnings = || grant_warnings(&tree, &caller.authority, &grant.pattern, &to);
    let response = GrantSet { warnings: work_on(tree.znode_count(), find_warnings), zxid: 0 };

    let path = format!("{}/{name}", access::GRANTS);
    let caller = caller.with_response(&response);
    let zxid = put_record(&server, caller, &path, CreateMode::Persistent, |tree| {
        check_create_only(tree, &path, create_only)?;
        Ok(fields.clone())
    })
    .await?;
    answer::ok(zxid, &GrantSet { zxid: zxid.0, ..response })
}

/// Revokes a grant.
#[utoipa::path(delete, path = "/v1/access/grants/{name}", tag = "access", params(RemoveParams),
    responses((status = 200, description = "The permission was revoked", body = Done)))]
pub(crate) async fn remove_grant(
    PathParam(name): PathParam<String>,
    request: QueryRequest<RemoveParams>,
) -> HttpResult {
    validate_name(&name, "grant")?;
    remove_record(request, (access::GRANTS, "grant"), &name).await
}

/// Turns mandatory authentication on or off. While it is off, the cluster is open to all clients.
#[utoipa::path(put, path = "/v1/access/logins", tag = "access", request_body = SetLogins,
    responses((status = 200, description = "The setting was changed", body = Done)))]
pub(crate) async fn set_logins(
    BodyRequest { server, caller, body }: BodyRequest<SetLogins>,
) -> HttpResult {
    let caller = caller.with_reason(body.reason.as_deref())?;
    if body.required && !server.node().cluster().wait_for_feature(Feature::Users).await {
        let message = "some members run a version that does not support authentication: upgrade them first \
             (see `roost status`)";
        return Err(Error::Refused(message.to_owned()).into());
    }

    let fields = json!({ "required": body.required });
    let mode = CreateMode::Persistent;
    let zxid = put_record(&server, caller, access::LOGINS, mode, |_| Ok(fields.clone())).await?;
    answer::done(zxid)
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct WhoParams {
    /// The znode path to report permissions for. Default: `/`, which stands for the whole cluster.
    path: Option<String>,
}

/// Returns the caller's identity and permissions.
#[utoipa::path(get, path = "/v1/whoami", tag = "access", params(WhoParams),
    responses((status = 200, description = "The caller and its permissions", body = WhoAmI)))]
pub(crate) async fn who_am_i(
    QueryRequest { server, caller, params }: QueryRequest<WhoParams>,
) -> HttpResult {
    let tree = server.node().local();
    let path = ZnodePath::parse(params.path.as_deref().unwrap_or("/"))?;
    let user = caller.authority.iter().find(|id| id.scheme == USER_SCHEME).map(|id| id.id.clone());
    let user_record = user.as_deref().and_then(|name| tree.access().user(name));

    let right_names = |is_allowed: &dyn Fn(Right) -> bool| -> Vec<String> {
        let allowed = Right::ALL.into_iter().filter(|right| is_allowed(*right));
        allowed.map(|right| right.name().to_owned()).collect()
    };
    let permitted = |pattern: &str, granted: Right| PermittedPattern {
        pattern: pattern.to_owned(),
        may: right_names(&|right| granted.includes(right)),
    };

    let access = tree.access();
    let superuser = is_super(&caller.authority);

    // A superuser may do anything, and so may everyone else while logins are not required.
    let patterns = if superuser || !access.are_logins_required() {
        vec![permitted("/**", Right::Administer)]
    } else {
        let grants = access.grants_for(&caller.authority);
        grants.map(|(_, grant)| permitted(grant.pattern.as_str(), grant.right)).collect()
    };

    let body = WhoAmI {
        name: client_display_name(&caller.authority),
        user,
        groups: user_record.map(|user| user.groups.iter().cloned().collect()).unwrap_or_default(),
        superuser,
        logins_required: access.are_logins_required(),
        path: path.to_string(),
        may: right_names(&|right| tree.may(&caller.authority, path.as_str(), right)),
        patterns,
        zxid: tree.zxid().0,
    };
    answer::ok(tree.zxid(), &body)
}
