//! Reads and writes znodes. The submodules add lists of children, transactions, keys, locks,
//! searches, and the sessions that own ephemeral znodes.

pub(crate) mod children;
mod conditions;
pub(crate) mod keys;
pub(crate) mod locks;
pub(crate) mod multi;
mod registry;
pub(crate) mod search;
pub(crate) mod sessions;

use axum::body::Bytes;
use axum::http::{StatusCode, Uri};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use roost_cluster::node::{SubscriberInfo, SubscriberList};
use roost_core::access::Right;
use roost_core::api::{AclOf, AclRule, Changed, Created, Done, Mode, Stat, Znode};
use roost_core::policy::Reach;
use roost_core::tree::Tree;
use roost_core::types::{self, Code, Op, Reply, ZnodePath};
use roost_core::watch::{Filter, WatchKind};

use super::answer::{self, OCTETS, etag, exact_etag, with_etag, with_exact_etag};
use super::dto::{CreateOptions, EncodedData, acl_from_rules, acl_from_text, acl_out};
use super::request::extract::path_after_collection;
use super::request::read;
use super::watch::stream_headers::StreamHeaders;
use super::watch::{WatchHeaders, watch_path};
use super::{
    Accept, BodyRequest, Caller, HttpResult, HttpServer, IfMatch, IfNoneMatch, QueryRequest,
    RawData, ReadParams, ReadRequest, ServiceError, ZnodeParam,
};
use crate::services::write;
use conditions::submit_if_match;
use registry::{explain_block, with_parents};

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct GetParams {
    /// Return only the raw data, like `Accept: application/octet-stream`.
    #[serde(default)]
    raw: bool,
    /// Stream the znode and its changes as server-sent events, like `GET /v1/watch` with the kind
    /// `data`. The znode need not exist.
    #[serde(default)]
    watch: bool,
    /// With `watch`: use bookmarks as event IDs. They also name the cluster, so a client that
    /// resumes with one gets a `reset` from any other cluster.
    #[serde(default)]
    bookmarks: bool,
}

/// A [`Znode`] that borrows its data instead of copying it.
#[derive(Debug, Serialize)]
struct ZnodeBody<'a> {
    path: &'a str,
    #[serde(flatten)]
    text: EncodedData<'a>,
    stat: Stat,
    zxid: u64,
}

/// Returns the ETag for a read of a znode, and whether the client's cached copy is still current.
///
/// A conditional request gets an exact ETag. A plain version matches only if no earlier znode
/// existed at the same path.
fn check_etag(
    tree: &Tree,
    path: &ZnodePath,
    stat: &types::Stat,
    if_none_match: &IfNoneMatch,
) -> (String, bool) {
    let version = etag(stat.version);
    if !if_none_match.is_present() {
        return (version, false);
    }

    let exact = exact_etag(stat);
    let is_current =
        if_none_match.matches(&exact) || if_none_match.matches(&version) && tree.is_first_at(path);
    (exact, is_current)
}

/// Reads a znode.
#[utoipa::path(get, path = "/v1/znodes/{*path}", tag = "znodes",
    params(GetParams, ReadParams, StreamHeaders,
        ("Last-Event-ID" = Option<u64>, Header, description = "With `watch`: the last zxid received"),
        ("If-None-Match" = Option<String>, Header, description = "The ETag of an earlier response")),
    responses((status = 200, description = "The znode. The ETag header contains its version", content(
        (Znode = "application/json"), (Vec<u8> = "application/octet-stream"),
        (String = "text/event-stream"))),
        (status = 304, description = "The data has not changed since the earlier response")))]
pub(crate) async fn get_znode(
    ZnodeParam(path): ZnodeParam,
    ReadRequest { server, caller, params, consistency: fresh }: ReadRequest<GetParams>,
    if_none_match: IfNoneMatch,
    Accept(accepted): Accept,
    watch_headers: WatchHeaders,
) -> HttpResult {
    if params.watch {
        if params.raw {
            let message = "raw cannot be combined with watch, because events are always JSON";
            return Err(ServiceError::bad_arguments(message));
        }
        let filter = Filter { kind: WatchKind::Data, path };
        return watch_path(&server, caller, fresh, watch_headers, filter, params.bookmarks).await;
    }

    let view = fresh.view(&server).await?;
    let znode = read::get_readable(&view, path.as_str(), &caller)?;
    read::admit_subscription(&server, &caller, path.as_str(), Reach::Znode)?;

    let stat = znode.stat();
    let zxid = view.tree.zxid();
    let (tag, is_current) = check_etag(&view.tree, &path, &stat, &if_none_match);
    let response = if is_current {
        answer::empty_at(StatusCode::NOT_MODIFIED, zxid)
    } else if params.raw || accepted.first() == Some(&OCTETS) {
        let bytes = znode.data().map_or_else(Bytes::new, |data| Bytes::copy_from_slice(data));
        answer::bytes_at(OCTETS, zxid, bytes)
    } else {
        let text = EncodedData::new(znode.data());
        let stat = Stat::from(&stat);
        let body = ZnodeBody { path: path.as_str(), text, stat, zxid: zxid.0 };
        answer::json_at(StatusCode::OK, zxid, &body)
    };
    Ok(read::with_age(&view, with_exact_etag(with_etag(response, &tag), &stat)))
}

/// Checks whether a znode exists.
#[utoipa::path(head, path = "/v1/znodes/{*path}", tag = "znodes",
    params(ReadParams,
        ("If-None-Match" = Option<String>, Header, description = "The ETag of an earlier response")),
    responses((status = 200, description = "The znode exists. The ETag header contains its version"),
        (status = 304, description = "The data has not changed since the earlier response")))]
pub(crate) async fn head_znode(
    ZnodeParam(path): ZnodeParam,
    ReadRequest { server, caller, consistency: fresh, .. }: ReadRequest,
    if_none_match: IfNoneMatch,
) -> HttpResult {
    let view = fresh.view(&server).await?;
    let znode = read::get_readable(&view, path.as_str(), &caller)?;
    read::admit_subscription(&server, &caller, path.as_str(), Reach::Znode)?;

    let (tag, is_current) = check_etag(&view.tree, &path, &znode.stat(), &if_none_match);
    let status = if is_current { StatusCode::NOT_MODIFIED } else { StatusCode::OK };
    let response = with_etag(answer::empty_at(status, view.tree.zxid()), &tag);
    Ok(read::with_age(&view, with_exact_etag(response, &znode.stat())))
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct CreateParams {
    /// The znode's lifetime. Default: `persistent`.
    #[serde(default)]
    #[param(inline, required = false)]
    mode: Mode,
    /// Append a ten-digit sequence number to the name, higher than that of any earlier child. Not
    /// allowed for containers.
    #[serde(default)]
    sequential: bool,
    /// For `mode=ttl`: delete the znode if it has no children and has not been modified for this
    /// many ms.
    ttl_ms: Option<u64>,
    /// Create missing parents in the same transaction. They are persistent and open to everyone,
    /// unless their nearest existing ancestor is not readable by everyone. In that case they
    /// inherit its ACL.
    #[serde(default)]
    parents: bool,
    /// The ACL, as comma-separated `scheme:id:perms` rules. Default: everyone has all permissions.
    acl: Option<String>,
}

/// Creates a znode.
#[utoipa::path(post, path = "/v1/znodes/{*path}", tag = "znodes",
    params(("path" = String, Path, description = "The path, or the prefix of a sequential znode"),
        CreateParams),
    request_body(content = Vec<u8>, content_type = "application/octet-stream",
        description = "The data"),
    responses((status = 201, description = "The znode was created", body = Created)))]
pub(crate) async fn create_znode(
    url: Uri,
    QueryRequest { server, caller, params }: QueryRequest<CreateParams>,
    RawData(data): RawData,
) -> HttpResult {
    let CreateParams { mode, sequential, ttl_ms, parents, acl } = params;
    let acl = acl.map(|text| acl_from_text(&text)).transpose()?.unwrap_or_default();
    let options =
        CreateOptions { mode, sequential, ttl_ms, has_session: !caller.session.is_none() };
    // Pass the raw path: for a sequential znode, its last segment is only a prefix and may be
    // empty.
    let op = options.into_op(&path_after_collection(&url)?, Some(data), acl)?;

    let authority = caller.authority.clone();
    let submitted = match &op {
        Op::Create { parent, .. } if parents => {
            let plan = |tree: &Tree| Ok(write::combine_ops(with_parents(tree, parent, &op)));
            write::submit_planned(server.node(), &caller, plan, write::settle_create).await
        }
        _ => {
            let submitted = write::submit(server.node(), caller, op.clone()).await;
            let hint = ", or add parents=true";
            submitted.map_err(|err| {
                if err.has_code(Code::NoNode) { err.append_message(hint) } else { err }
            })
        }
    };
    let (reply, zxid) =
        submitted.map_err(|err| explain_block(&server.node().local(), &authority, &op, err))?;

    let Reply::Created { path, stat } = write::last_reply(reply) else {
        return Err(write::idempotency_key_mismatch(zxid));
    };
    let body = Created { path: path.to_string(), stat: Stat::from(&stat), zxid: zxid.0 };
    Ok(with_exact_etag(answer::json_at(StatusCode::CREATED, zxid, &body), &stat))
}

/// Replaces the data of a znode.
///
/// With `If-None-Match: *`, creates the znode instead, and fails if it already exists.
#[utoipa::path(put, path = "/v1/znodes/{*path}", tag = "znodes",
    params(("If-Match" = Option<String>, Header, description = "Succeed only if the znode has this `Roost-ETag`, or this version"),
        ("If-None-Match" = Option<String>, Header, description = "`*`: succeed only if the znode does not exist")),
    request_body(content = Vec<u8>, content_type = "application/octet-stream",
        description = "The data"),
    responses((status = 200, description = "The data was replaced", body = Changed),
        (status = 201, description = "The znode was created", body = Changed)))]
pub(crate) async fn set_data(
    server: HttpServer,
    ZnodeParam(path): ZnodeParam,
    IfMatch(expected): IfMatch,
    if_none_match: IfNoneMatch,
    caller: Caller,
    RawData(data): RawData,
) -> HttpResult {
    let create_only = if_none_match.is_create_only()?;
    let submitted = if create_only {
        if expected.is_some() {
            let message = "If-Match cannot be combined with If-None-Match: *, because one requires the \
                     znode to exist and the other requires it not to";
            return Err(ServiceError::bad_arguments(message));
        }
        let op = CreateOptions::default().into_op(path.as_str(), Some(data), Vec::new());
        let op = op.map_err(|err| err.for_create_only(&path))?;
        write::submit(server.node(), caller, op).await.map_err(|err| err.for_create_only(&path))?
    } else {
        let set = |version| Op::SetData { path: path.clone(), data: Some(data), version };
        submit_if_match(&server, caller, &path, expected, set).await?
    };

    let (status, stat, zxid) = match submitted {
        (Reply::DataSet { stat }, zxid) if !create_only => (StatusCode::OK, stat, zxid),
        (Reply::Created { stat, .. }, zxid) if create_only => (StatusCode::CREATED, stat, zxid),
        // The reply belongs to an earlier request that used the same idempotency key.
        (_, zxid) => return Err(write::idempotency_key_mismatch(zxid)),
    };
    let body = Changed { stat: Stat::from(&stat), zxid: zxid.0 };
    let response = with_etag(answer::json_at(status, zxid, &body), &etag(stat.version));
    Ok(with_exact_etag(response, &stat))
}

/// Deletes a znode that has no children.
#[utoipa::path(delete, path = "/v1/znodes/{*path}", tag = "znodes",
    params(("If-Match" = Option<String>, Header, description = "Succeed only if the znode has this `Roost-ETag`, or this version")),
    responses((status = 200, description = "The znode was deleted", body = Done)))]
pub(crate) async fn delete_znode(
    server: HttpServer,
    ZnodeParam(path): ZnodeParam,
    IfMatch(expected): IfMatch,
    caller: Caller,
) -> HttpResult {
    let delete = |version| Op::Delete { path: path.clone(), version };
    match submit_if_match(&server, caller, &path, expected, delete).await? {
        (Reply::Deleted, zxid) => answer::done(zxid),
        (_, zxid) => Err(write::idempotency_key_mismatch(zxid)),
    }
}

/// Returns the ACL of a znode. Clients that may not change the ACL see `x` instead of password
/// hashes.
#[utoipa::path(get, path = "/v1/acl/{*path}", tag = "znodes", params(ReadParams),
    responses((status = 200, description = "The access control list", body = AclOf)))]
pub(crate) async fn get_acl(
    ZnodeParam(path): ZnodeParam,
    ReadRequest { server, caller, consistency: fresh, .. }: ReadRequest,
) -> HttpResult {
    let view = fresh.view(&server).await?;
    let zxid = view.tree.zxid();

    let tree = &view.tree;
    let path = path.as_str();
    let authority = &caller.authority;
    let found = tree.visible_acl(path, authority);
    let (acl, znode) =
        found.map_err(|code| ServiceError::unreadable(tree, authority, path, code))?;
    let body = AclOf { acl: acl_out(&acl), stat: Stat::from(&znode.stat()), zxid: zxid.0 };
    read::respond(&view, &body)
}

#[derive(Debug, Deserialize, ToSchema)]
#[schema(as = SetAcl)]
pub(crate) struct SetAclBody {
    /// The new rules.
    acl: Vec<AclRule>,
    /// Fail unless the ACL has this version (the znode's `aversion`).
    aversion: Option<i32>,
}

/// Replaces the ACL of a znode.
#[utoipa::path(put, path = "/v1/acl/{*path}", tag = "znodes",
    request_body = SetAclBody,
    responses((status = 200, description = "The access control list was replaced", body = Changed)))]
pub(crate) async fn set_acl(
    ZnodeParam(path): ZnodeParam,
    if_match: IfMatch,
    if_none_match: IfNoneMatch,
    BodyRequest { server, caller, body }: BodyRequest<SetAclBody>,
) -> HttpResult {
    if_match.ensure_absent("send the ACL version as aversion in the body")?;
    if if_none_match.is_create_only()? {
        let message = "If-None-Match: * can never succeed, because a znode always has an access \
                 control list";
        return Err(ServiceError::with_message(Code::BadVersion, message));
    }

    let op = Op::SetAcl { path, acl: acl_from_rules(body.acl)?, aversion: body.aversion };
    match write::submit(server.node(), caller, op).await? {
        (Reply::AclSet { stat }, zxid) => {
            answer::ok(zxid, &Changed { stat: Stat::from(&stat), zxid: zxid.0 })
        }
        (_, zxid) => Err(write::idempotency_key_mismatch(zxid)),
    }
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Watchers {
    /// The clients that are notified when the znode is created or deleted, or when its data
    /// changes.
    data: Vec<Watcher>,
    /// The clients that are notified when a child is created or deleted.
    children: Vec<Watcher>,
    /// Whether the lists were truncated.
    more: bool,
    /// The nodes that did not respond. Their clients are missing from the lists.
    unknown: Vec<u64>,
    zxid: u64,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Watcher {
    /// The node that the client is connected to.
    node: u64,
    /// The session of a ZooKeeper client, or null for a stream.
    session: Option<String>,
    /// For a stream, the client's IP address. Null if the caller may not read `/`.
    address: Option<String>,
}

/// Lists the clients that watch a znode, across all nodes.
#[utoipa::path(get, path = "/v1/watchers/{*path}", tag = "znodes", params(ReadParams),
    responses((status = 200, description = "The clients", body = Watchers)))]
pub(crate) async fn get_watchers(
    ZnodeParam(path): ZnodeParam,
    ReadRequest { server, caller, consistency: fresh, .. }: ReadRequest,
) -> HttpResult {
    let view = fresh.view(&server).await?;
    read::get_readable(&view, path.as_str(), &caller)?;
    read::admit_subscription(&server, &caller, path.as_str(), Reach::Znode)?;

    let (data, children) = futures::join!(
        server.node().watching().watchers(&path),
        server.node().watching().child_subscribers(&path)
    );

    let zxid = view.tree.zxid();
    let mut unknown = [data.unknown.clone(), children.unknown.clone()].concat();
    unknown.sort_unstable();
    unknown.dedup();

    let sees_addresses = view.tree.may(&caller.authority, "/", Right::Read);
    let body = Watchers {
        more: data.more || children.more,
        data: to_watchers(data, sees_addresses),
        children: to_watchers(children, sees_addresses),
        unknown,
        zxid: zxid.0,
    };
    read::respond(&view, &body)
}

fn to_watchers(found: SubscriberList, sees_addresses: bool) -> Vec<Watcher> {
    let to_watcher = |SubscriberInfo { node, session, address, .. }| Watcher {
        node,
        session: session.map(|session| session.to_string()),
        address: address.filter(|_| sees_addresses),
    };
    found.all.into_iter().map(to_watcher).collect()
}
