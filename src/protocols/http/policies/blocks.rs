//! The routes that block a client, list the blocks, and lift one.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::json;
use utoipa::IntoParams;

use roost_cluster::blocking;
use roost_cluster::node::{Node, on_behalf};
use roost_core::access::{Block, BlockTarget};
use roost_core::api::{AccessBlock, AccessBlocks, BlockClient, ClientBlocked, ClientLoad, Done};
use roost_core::checkup::service_at;
use roost_core::identity::{client_address, client_display_name};
use roost_core::limits::{CLIENT_BLOCKS_MAX, TTL_MS_MAX};
use roost_core::registry::CheckedService;
use roost_core::tree::Tree;
use roost_core::types::{Code, CreateMode, Data, Error, Feature, Op, SessionId, ZnodePath};

use crate::http::request::read;
use crate::http::{
    BodyRequest, Caller, HttpResult, QueryRequest, ReadParams, ReadRequest, ServiceError, answer,
    in_range, retries,
};
use crate::services::admin::{SessionFilter, close_other_sessions};
use crate::services::write;

const DEFAULT_TTL_S: u64 = 600;
/// How many sessions are closed concurrently. More could fill the node's outbox.
const SESSIONS_PER_ROUND: usize = 256;
/// The maximum number of services that a response names.
const SERVICES_NAMED_MAX: usize = 100;

/// Lists the blocked clients.
#[utoipa::path(get, path = "/v1/access/blocks", tag = "access", params(ReadParams),
    responses((status = 200, description = "The blocks that are in force", body = AccessBlocks)))]
pub(crate) async fn list_blocks(
    ReadRequest { server, consistency, .. }: ReadRequest,
) -> HttpResult {
    let view = consistency.view(&server).await?;
    let describe = |block: &Block| {
        let mut described = AccessBlock::default();
        described.client = block.target.to_string();
        described.expires_at_ms = block.expires_at_ms;
        described.set_by = block.set_by.clone();
        described.reason = block.reason.clone();
        described
    };

    let mut body = AccessBlocks::default();
    body.blocks = view.tree.access().blocks().iter().map(describe).collect();
    body.zxid = view.tree.zxid().0;
    read::respond(&view, &body)
}

/// Blocks an address or a user in every protocol, for a limited time.
///
/// The client's connections are closed, and its requests and heartbeats are rejected. Blocking the
/// same client again replaces the block. A block that would apply to the caller is refused.
#[utoipa::path(post, path = "/v1/access/blocks", tag = "access", request_body = BlockClient,
    responses((status = 200, description = "What the block affects", body = ClientBlocked)))]
pub(crate) async fn block_client(
    BodyRequest { server, caller, body }: BodyRequest<BlockClient>,
) -> HttpResult {
    let node = server.node();
    let mut caller = caller.with_reason(body.reason.as_deref())?;
    let target = parse_target(&body.client)?;
    let ttl_s = in_range("ttl_s", body.ttl_s.unwrap_or(DEFAULT_TTL_S), 1..=TTL_MS_MAX / 1_000)?;

    // An older member would go on serving the client.
    node.cluster().require(Feature::ClientBlocks).await?;
    let tree = server.latest().await?.tree;
    check_target(&tree, &caller, &target)?;

    // Find the sessions first. Once its connections are closed, no node knows a session's user.
    let (mut response, sessions) = preview(node, &caller, &target).await?;
    response.expires_at_ms = node.wall_ms().saturating_add(ttl_s * 1_000);
    if body.dry_run {
        response.zxid = tree.zxid().0;
        return answer::ok(tree.zxid(), &response);
    }

    // Fail before the client is blocked, not after.
    if body.close_sessions && !sessions.is_empty() {
        caller.check_may_change()?;
    }

    let record = json!({
        "client": response.client,
        "expires_at_ms": response.expires_at_ms,
        "set_by": client_display_name(&caller.authority),
        "reason": body.reason,
    });
    let (path, data) = (ZnodePath::parse(&target.path())?, record.to_string());
    let plan = |tree: &Tree| {
        Ok(tree.replace_ops(&path, Data::new(data.as_bytes()), CreateMode::Ttl(ttl_s * 1_000)))
    };
    let own_rights = caller.clone();
    caller.authority.push(on_behalf());
    let mut zxid = write::change(node, &caller, plan).await?;

    for round in sessions.chunks(SESSIONS_PER_ROUND).filter(|_| body.close_sessions) {
        let closing = close_other_sessions(node, &own_rights, round, SessionFilter::All).await;
        let (closed, closed_at) =
            closing.map_err(|err| err.append_message(". The client is blocked nevertheless"))?;
        response.closed_sessions += closed.len() as u64;
        zxid = zxid.max(closed_at);
    }

    response.zxid = zxid.0;
    retries::stored(zxid, &response)
}

fn parse_target(text: &str) -> Result<BlockTarget, ServiceError> {
    text.parse().map_err(|err| ServiceError::bad_arguments(format!("client: {err}")))
}

/// Rejects a block that would lock the caller out, that would match nobody, or that is one too
/// many.
fn check_target(tree: &Tree, caller: &Caller, target: &BlockTarget) -> Result<(), ServiceError> {
    let refuse = |reason: String| Err(Error::Refused(reason).into());

    match target {
        BlockTarget::User(name) if tree.access().user(name).is_none() => {
            let message = format!("{name:?} is neither an IP address nor an existing user");
            return Err(ServiceError::with_message(Code::NoNode, message));
        }
        BlockTarget::User(name) if target.matches(&caller.authority) => {
            return refuse(format!(
                "this block would lock you out, because you are authenticated as {name}: block \
                 the client's address, or authenticate as another administrator"
            ));
        }
        BlockTarget::Network(_) if target.matches(&caller.authority) => {
            return refuse(format!(
                "this block would lock you out, because your request comes from {}: block the \
                 client's user, or send the request from another address",
                client_address(&caller.authority)
            ));
        }
        _ => {}
    }

    let others = tree.access().blocks().iter().filter(|block| block.target != *target);
    if others.count() >= CLIENT_BLOCKS_MAX {
        return refuse(format!(
            "there are already {CLIENT_BLOCKS_MAX} blocks: lift some, or block a whole network"
        ));
    }
    Ok(())
}

/// Returns what a block of `target` would affect, and the target's sessions.
async fn preview(
    node: &Node,
    caller: &Caller,
    target: &BlockTarget,
) -> Result<(ClientBlocked, Vec<SessionId>), ServiceError> {
    let (found, heaviest) =
        futures::join!(node.access().sessions_of(target), node.monitoring().heaviest_clients(&[]));
    let found = found?;

    let is_target = |client: &&ClientLoad| match target {
        BlockTarget::User(name) => client.user.as_ref() == Some(name),
        BlockTarget::Network(_) => client.address.parse().is_ok_and(|ip| target.contains(ip)),
    };
    let mut preview = ClientBlocked::default();
    preview.client = target.to_string();
    preview.requests = heaviest.clients.iter().filter(is_target).map(|load| load.requests).sum();
    preview.missing_nodes = heaviest.missing_nodes;
    preview.more = found.more;

    let (tree, target, authority) = (node.local(), target.clone(), caller.authority.clone());
    let counting = blocking::run(move || {
        let (kept, sessions): (Vec<_>, Vec<_>) = found
            .sessions
            .iter()
            .partition(|session| is_for_another_host(&tree, &target, **session));
        preview.kept_instances = kept.len() as u64;
        preview.sessions = sessions.len() as u64;

        let mut lists = BTreeSet::new();
        for session in &sessions {
            let instances = tree.provided_by(*session).count() as u64;
            preview.instances += instances;
            preview.other_znodes += tree.ephemerals(*session).count() as u64 - instances;
            lists.extend(tree.provided_by(*session).map(|(list, _)| list));
        }

        let visible = lists.iter().filter(|list| tree.is_discoverable(list, &authority));
        let services: BTreeSet<_> = visible.map(|list| service_at(&tree, list.as_str())).collect();
        preview.services = services.into_iter().take(SERVICES_NAMED_MAX).collect();
        (preview, sessions)
    });
    counting.await.map_err(|_| Error::Stopping.into())
}

/// Returns whether `session` only holds a Consul service that a blocked address has registered for
/// another host. It does not depend on that address, and nobody would register it again.
fn is_for_another_host(tree: &Tree, target: &BlockTarget, session: SessionId) -> bool {
    let mut ephemerals = tree.ephemerals(session);
    let (Some(path), None) = (ephemerals.next(), ephemerals.next()) else { return false };
    let data = tree.get(path.as_str()).and_then(|znode| znode.data());
    let Some((instance, service)) = data.and_then(|data| CheckedService::parse_data(data)) else {
        return false;
    };

    let is_own = instance.host.parse().is_ok_and(|host| target.contains(host));
    matches!(target, BlockTarget::Network(_)) && !is_own && !service.has_ttl()
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct UnblockParams {
    /// The blocked address, network or user.
    client: String,
    /// The reason, for the audit log.
    reason: Option<String>,
}

/// Lifts a block before it expires.
#[utoipa::path(delete, path = "/v1/access/blocks", tag = "access", params(UnblockParams),
    responses((status = 200, description = "The block was lifted", body = Done)))]
pub(crate) async fn unblock_client(
    QueryRequest { server, caller, params }: QueryRequest<UnblockParams>,
) -> HttpResult {
    let mut caller = caller.with_reason(params.reason.as_deref())?;
    caller.authority.push(on_behalf());
    let target = parse_target(&params.client)?;

    let delete = Op::Delete { path: ZnodePath::parse(&target.path())?, version: None };
    let (_, zxid) = write::submit(server.node(), caller, delete).await.map_err(|err| {
        err.with_message_for(Code::NoNode, || format!("there is no block of {target}"))
    })?;
    answer::done(zxid)
}
