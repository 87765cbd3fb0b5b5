//! The cluster's status and members. The submodules add users and permissions, backups, and the
//! endpoints for monitoring.

pub(crate) mod access;
pub(crate) mod access_trial;
pub(crate) mod backup;
mod old_passwords;
pub(crate) mod operation;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use roost_cluster::node::{Addresses, MemberChange, UNASSIGNED_ID};
use roost_core::api::{
    Checkup, Cluster, DiscoveredNodes, Done, HeaviestClients, Member, MemberStatus, NewAddresses,
    NodeStatus,
};
use roost_core::checkup::{LinkReports, between_running_nodes, describe_link};
use roost_core::limits::{ASSIGNED_NODE_ID_MAX, NODE_ID_MAX};
use roost_core::types::{ClusterId, ClusterMode, Error, NodeId, Zxid};

use super::{Caller, HttpResult, HttpServer, Json, QueryRequest, ServiceError, answer, in_range};
use crate::services::admin::restart::{Voter, check_connected, check_relaying, check_restart};

fn validate_member(member: &Member) -> Result<(), ServiceError> {
    in_range("node", member.node, 1..=NODE_ID_MAX)?;

    let required = [("peer_addr", &member.peer_addr), ("http_addr", &member.http_addr)];
    let zk = member.zk_addr.iter().map(|addr| ("zk_addr", addr));
    for (name, addr) in required.into_iter().chain(zk) {
        let port = addr.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>()));
        if !matches!(port, Some((host, Ok(1..))) if !host.is_empty()) {
            return Err(ServiceError::bad_arguments(format!(
                "{name} is {addr:?}: expected host:port"
            )));
        }
    }
    Ok(())
}

fn validate_node_id(node: NodeId) -> Result<NodeId, ServiceError> {
    in_range("node", node, 1..=ASSIGNED_NODE_ID_MAX)
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ClusterParams {
    /// Respond immediately with what this node knows, without contacting other nodes.
    #[serde(default)]
    known: bool,
}

/// Returns the cluster's status, as seen by this node and its leader.
#[utoipa::path(get, path = "/v1/cluster", tag = "cluster", params(ClusterParams),
    responses((status = 200, description = "The cluster's status", body = Cluster)))]
pub(crate) async fn get_cluster(
    QueryRequest { server, params, .. }: QueryRequest<ClusterParams>,
) -> HttpResult {
    let cluster = server.node().cluster();
    let status = if params.known { cluster.known_status() } else { cluster.status().await? };

    let members = status.members.into_iter().map(|member| {
        let info = status.programs.get(&member.member.node);
        MemberStatus {
            member: member.member,
            role: if member.voter { "voter" } else { "learner" }.to_owned(),
            matched: member.matched,
            lag: member.lag,
            version: info.map(|info| info.version.clone()),
            feature_level: info.map(|info| info.feature_level),
            clock_ahead_ms: info.map(|info| info.clock_ahead_ms),
        }
    });

    let serve_stale = server.node().monitoring().setting("discovery.serve_stale");
    let body = Cluster {
        cluster_id: status.cluster_id.map(format_cluster_id),
        node: status.node,
        leader: status.leader,
        term: status.term,
        state: status.state.to_owned(),
        accepts_writes: Some(status.obstacle.is_none()),
        obstacle: status.obstacle,
        logins_required: Some(server.node().local().access().are_logins_required()),
        members: members.collect(),
        feature_level: status.feature_level,
        mode: cluster.known_mode(),
        serve_stale: serve_stale.and_then(|value| value.parse().ok()),
        change: status.change,
        last_log: status.last_log,
        committed: status.committed,
        applied: status.applied,
        snapshot: status.snapshot,
        purged: status.purged,
        zxid: status.zxid.0,
        digest: status.digest.to_string(),
    };
    answer::ok(status.zxid, &body)
}

pub(super) fn format_cluster_id(id: u128) -> String {
    format!("{id:032x}")
}

#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct InitCluster {
    /// The voters of the new cluster, including the node that receives the request.
    members: Vec<Member>,
    /// The cluster's mode: `strict` or `protective`. Default: `protective`.
    #[serde(default)]
    mode: ClusterMode,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct ClusterInitialized {
    /// The ID of the new cluster, as 32 hex digits.
    cluster_id: String,
    zxid: u64,
}

/// Initialises a new cluster with the given voters. The node that receives the request must be one
/// of them.
#[utoipa::path(post, path = "/v1/cluster/init", tag = "cluster", request_body = InitCluster,
    responses((status = 200, description = "The cluster was initialised", body = ClusterInitialized)))]
pub(crate) async fn init_cluster(
    server: HttpServer,
    caller: Caller,
    Json(body): Json<InitCluster>,
) -> HttpResult {
    let members = validate_founders(&server, body.members)?;
    let id = server.node().cluster().init_with_mode(members, body.mode).await?;
    server.node().cluster().record_init(&caller.authority, false);
    server.node().access().wait_for_bootstrap().await?;
    initialized_response(&server, id)
}

/// Lists the nodes that respond at the addresses in `membership.join`.
#[utoipa::path(get, path = "/v1/cluster/discovery", tag = "cluster",
    responses((status = 200, description = "The nodes", body = DiscoveredNodes)))]
pub(crate) async fn discover_nodes(server: HttpServer) -> HttpResult {
    let found = server.node().cluster().discover().await;
    answer::ok(Zxid(found.zxid), &found)
}

#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct AssignIds {
    /// The `disk` of each node, from `GET /v1/cluster/discovery`. The first node gets the ID 1.
    disks: Vec<String>,
}

/// Assigns IDs to empty nodes with automatic membership, so that they can form a new cluster.
#[utoipa::path(post, path = "/v1/cluster/ids", tag = "cluster", request_body = AssignIds,
    responses((status = 200, description = "The nodes are restarting with their IDs", body = Done)))]
pub(crate) async fn assign_ids(server: HttpServer, Json(body): Json<AssignIds>) -> HttpResult {
    server.node().cluster().assign_first_ids(&body.disks).await?;
    answer::done(server.node().local().zxid())
}

/// Validates the initial voters of a new cluster and sorts them by node ID. This node must be one
/// of them.
pub(super) fn validate_founders(
    server: &HttpServer,
    mut members: Vec<Member>,
) -> Result<Vec<Member>, ServiceError> {
    for (index, member) in members.iter().enumerate() {
        validate_member(member).map_err(|err| err.with_index(index))?;
    }

    let id = server.node().id();
    if id == UNASSIGNED_ID {
        return Err(ServiceError::bad_arguments(
            "this node has no ID yet, because its membership is automatic: use `roost init \
             --wait` or `roost restore --wait`",
        ));
    }
    if !members.iter().any(|member| member.node == id) {
        return Err(ServiceError::bad_arguments(format!(
            "this is node {id}, which is not in the member list: send the request to one of \
                 the listed members"
        )));
    }

    members.sort_by_key(|member| member.node);
    if members.windows(2).any(|pair| pair[0].node == pair[1].node) {
        return Err(ServiceError::bad_arguments("two members have the same node ID"));
    }
    Ok(members)
}

pub(super) fn initialized_response(server: &HttpServer, id: ClusterId) -> HttpResult {
    let zxid = server.node().local().zxid();
    answer::ok(zxid, &ClusterInitialized { cluster_id: format_cluster_id(id), zxid: zxid.0 })
}

#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct NodeName {
    /// The node ID.
    node: u64,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct MemberDone {
    /// The ID of the affected node.
    node: u64,
    zxid: u64,
}

/// Makes a `change` to the member `node`.
async fn change_member(
    server: &HttpServer,
    caller: &Caller,
    node: NodeId,
    change: MemberChange,
) -> HttpResult {
    server.node().cluster().change_members(&caller.authority, change).await?;

    let zxid: Zxid = server.node().local().zxid();
    answer::ok(zxid, &MemberDone { node, zxid: zxid.0 })
}

/// Adds a learner and waits until it has caught up.
#[utoipa::path(post, path = "/v1/cluster/learners", tag = "cluster", request_body = Member,
    responses((status = 200, description = "The node is a learner and has caught up", body = MemberDone)))]
pub(crate) async fn add_learner(
    server: HttpServer,
    caller: Caller,
    Json(member): Json<Member>,
) -> HttpResult {
    validate_member(&member)?;
    let node = member.node;
    change_member(&server, &caller, node, MemberChange::AddLearner(member)).await
}

/// Changes a member's addresses. The member must be reachable at the new addresses.
#[utoipa::path(post, path = "/v1/cluster/addresses", tag = "cluster", request_body = NewAddresses,
    responses((status = 200, description = "The addresses were changed", body = MemberDone)))]
pub(crate) async fn set_addresses(
    server: HttpServer,
    caller: Caller,
    Json(body): Json<NewAddresses>,
) -> HttpResult {
    let NewAddresses { node, peer_addr, http_addr, zk_addr } = body;
    let node = validate_node_id(node)?;
    let addresses = Addresses { node, peer_addr, http_addr, zk_addr };
    change_member(&server, &caller, node, MemberChange::SetAddresses(addresses)).await
}

/// Promotes a learner to voter once it has caught up.
#[utoipa::path(post, path = "/v1/cluster/promote", tag = "cluster", request_body = NodeName,
    responses((status = 200, description = "The node is a voter", body = MemberDone)))]
pub(crate) async fn promote_node(
    server: HttpServer,
    caller: Caller,
    Json(body): Json<NodeName>,
) -> HttpResult {
    let node = validate_node_id(body.node)?;
    change_member(&server, &caller, node, MemberChange::Promote(node)).await
}

/// Removes a member from the cluster.
#[utoipa::path(post, path = "/v1/cluster/remove", tag = "cluster", request_body = NodeName,
    responses((status = 200, description = "The node is no longer a member", body = MemberDone)))]
pub(crate) async fn remove_node(
    server: HttpServer,
    caller: Caller,
    Json(body): Json<NodeName>,
) -> HttpResult {
    let node = validate_node_id(body.node)?;
    change_member(&server, &caller, node, MemberChange::Remove(node)).await
}

/// Transfers leadership to a node.
#[utoipa::path(post, path = "/v1/cluster/transfer", tag = "cluster", request_body = NodeName,
    responses((status = 200, description = "The node is the leader", body = MemberDone)))]
pub(crate) async fn transfer_leadership(
    server: HttpServer,
    caller: Caller,
    Json(body): Json<NodeName>,
) -> HttpResult {
    let node = validate_node_id(body.node)?;
    change_member(&server, &caller, node, MemberChange::Transfer(node)).await
}

/// Runs diagnostics on all nodes, and lists the cluster's problems and how to fix them.
#[utoipa::path(get, path = "/v1/cluster/checkup", tag = "cluster",
    responses((status = 200, description = "The problems, most urgent first", body = Checkup)))]
pub(crate) async fn get_checkup(server: HttpServer, caller: Caller) -> HttpResult {
    let checkup = server.node().monitoring().checkup(caller.authority.clone()).await?;
    let body = server.with_incidents(caller, checkup).await?;
    answer::ok(Zxid(body.zxid), &body)
}

/// Lists the clients that have caused the most work in the last ten seconds, across all nodes.
#[utoipa::path(get, path = "/v1/cluster/clients", tag = "cluster",
    responses((status = 200, description = "The clients, heaviest first", body = HeaviestClients)))]
pub(crate) async fn get_heaviest_clients(server: HttpServer, caller: Caller) -> HttpResult {
    let body = server.node().monitoring().heaviest_clients(&caller.authority).await;
    answer::ok(Zxid(body.zxid), &body)
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct NodesMetrics {
    /// The members, sorted by node ID.
    nodes: Vec<NodeMetrics>,
    zxid: u64,
}

#[derive(Debug, Default, Serialize, ToSchema)]
pub(crate) struct NodeMetrics {
    /// The node ID.
    node: u64,
    /// The reason why the node did not respond, or null if it did.
    problem: Option<String>,
    /// Where the node has stopped making progress, or null if it has not.
    stuck: Option<String>,
    /// A sentence that says how far the node is, if the leader reports it as catching up.
    catching_up: Option<String>,
    /// The roost version that the node runs.
    version: Option<String>,
    /// How far the node's wall clock is ahead of the clock of the node serving this request, in ms.
    clock_ahead_ms: Option<i64>,
    /// The percentage of the last minute during which the node's process was stalled.
    stalled_percent: Option<u64>,
    /// The node's metrics, with the same names as in `/metrics`.
    metrics: BTreeMap<String, f64>,
    /// For each running member that the node cannot reach directly, a sentence that names the cause
    /// and the detour.
    broken_links: Vec<String>,
    /// What the node reports at `GET /v1/digest`, except for `serves`. Null if the node does not
    /// respond, or runs a version before 0.11.0.
    status: Option<NodeStatus>,
    /// Whether the node can safely be restarted now.
    restart: NodeRestart,
}

/// The impact of restarting a node now.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(crate) struct NodeRestart {
    /// Whether the cluster would keep accepting writes.
    safe: bool,
    /// How many voters would remain, or why a restart is unsafe.
    why: String,
    /// The number of client connections that would move to other nodes, or null if the node does
    /// not respond.
    clients: Option<u64>,
}

fn is_connection_gauge(metric: &str) -> bool {
    // `roost_lines` counts the connections of ZooKeeper clients.
    metric == "roost_lines" || metric.starts_with("roost_") && metric.ends_with("_connections")
}

/// Collects the metrics of all nodes.
#[utoipa::path(get, path = "/v1/cluster/nodes", tag = "cluster",
    responses((status = 200, description = "The metrics of all nodes", body = NodesMetrics)))]
pub(crate) async fn get_nodes(server: HttpServer) -> HttpResult {
    let metrics = collect_nodes(&server).await?;
    answer::ok(Zxid(metrics.zxid), &metrics)
}

/// The latest verdict on restarting this node, and when its check began, in microseconds.
pub(super) type RestartVerdict = Option<(u64, Result<String, String>)>;

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct SafeRestart {
    /// How many voters would remain.
    why: String,
    zxid: u64,
}

/// Succeeds if the cluster would keep accepting writes without this node, like `roost
/// restart-check`. Fails with 409 and the reason otherwise.
#[utoipa::path(get, path = "/v1/cluster/restart-check", tag = "cluster",
    responses((status = 200, description = "This node can be stopped now", body = SafeRestart)))]
pub(crate) async fn check_own_restart(server: HttpServer) -> HttpResult {
    let node = server.node();
    let arrived_us = node.now_micros();

    // Anyone may ask, and each check calls all members. Requests that wait here share the next one.
    let mut latest = server.0.restart_verdict.lock().await;
    let verdict = match latest.as_ref().filter(|(began_us, _)| *began_us > arrived_us) {
        Some((_, verdict)) => verdict.clone(),
        None => {
            let began_us = node.now_micros();
            let mut nodes = collect_nodes(&server).await?.nodes.into_iter();
            let verdict = match nodes.find(|member| member.node == node.id()).map(|own| own.restart)
            {
                Some(NodeRestart { safe: false, why, .. }) => Err(why),
                Some(NodeRestart { why, .. }) => Ok(why),
                None => Ok("it is not a member".to_owned()),
            };
            *latest = Some((began_us, verdict.clone()));
            verdict
        }
    };

    let refuse = |why| Error::Refused(format!("do not stop this node now: {why}"));
    let zxid = node.local().zxid();
    answer::ok(zxid, &SafeRestart { why: verdict.map_err(refuse)?, zxid: zxid.0 })
}

async fn collect_nodes(server: &HttpServer) -> Result<NodesMetrics, ServiceError> {
    let (members, status) =
        futures::join!(server.node().monitoring().members(), server.node().cluster().status());
    let facts = members.into_iter().map(|member| (member.node, member.answer.into_facts()));
    let facts = facts.collect::<Vec<_>>();
    let status = status?;

    let facts_of = |node| {
        let (_, answer) = facts.iter().find(|(id, _)| *id == node)?;
        answer.as_ref().ok().map(|(facts, _)| facts)
    };
    let status_of = |node| facts_of(node)?.status.as_ref();
    let leader_status = status.leader.and_then(status_of);
    let catching_up = |node| leader_status?.catching_up.iter().find(|member| member.node == node);

    let known_delay = |node: NodeId| {
        if let Some(progress) = catching_up(node) {
            return Some(progress.to_string());
        }
        let reason = status_of(node)?.not_ready.as_ref()?;
        Some(format!("node {node} is not ready ({reason})"))
    };

    // Without writes, or for a voter that is down, stuck or known to be behind, the verdict is
    // clear. Waiting anyway could outlast the timeout of a pod's `preStop` hook.
    let voters = status.members.iter().filter(|member| member.voter);
    let is_working = |node: &NodeId| {
        status.obstacle.is_none()
            && facts_of(*node).is_some_and(|facts| facts.stuck.is_none())
            && known_delay(*node).is_none()
    };
    let working = voters.clone().map(|member| member.member.node).filter(is_working).collect();
    let lagging = server.node().cluster().find_lagging(&status.members, working).await;

    let delay_of = |node: NodeId| {
        if lagging.contains(&node) {
            return Some(format!("node {node} does not have the latest writes"));
        }
        known_delay(node)
    };
    let voters: Vec<Voter> = voters
        .map(|member| {
            let node = member.member.node;
            let stuck = facts_of(node).and_then(|facts| facts.stuck.clone());
            let is_reachable = facts_of(node).is_some();
            Voter { node, lag: member.lag, is_reachable, stuck, delay: delay_of(node) }
        })
        .collect();

    let responses = facts.iter().filter_map(|(node, answer)| Some((*node, answer.as_ref().ok()?)));
    let links: LinkReports =
        responses.map(|(node, (facts, _))| (node, facts.broken_links.clone())).collect();

    // If this node has withdrawn, its obstacle does not apply to the rest of the cluster.
    let obstacle = status.obstacle.as_deref().filter(|_| server.node().withdrawn_stage().is_none());
    let check = |node| {
        let why = check_restart(node, &voters, obstacle)?;
        check_relaying(node, &links)?;
        check_connected(node, &voters, &links).map(|()| why)
    };

    let progress = leader_status.map(|status| status.catching_up.clone()).unwrap_or_default();
    let zxid = server.node().local().zxid();
    let nodes = facts.into_iter().map(|(node, answer)| {
        let restart = match check(node) {
            Ok(why) => NodeRestart { safe: true, why, clients: None },
            Err(why) => NodeRestart { safe: false, why, clients: None },
        };

        let own_links = between_running_nodes(&links).filter(|(from, _)| *from == node);
        let broken_links = own_links.map(|(from, link)| describe_link(from, link)).collect();

        let catching_up = progress.iter().find(|it| it.node == node).map(ToString::to_string);
        let mut body =
            NodeMetrics { node, broken_links, catching_up, restart, ..NodeMetrics::default() };
        match answer {
            Err(reason) => body.problem = Some(reason),
            Ok((facts, ahead_ms)) => {
                let counts = facts.gauges.iter().filter(|(name, _)| is_connection_gauge(name));
                body.restart.clients = Some(counts.map(|(_, count)| count).sum::<f64>() as u64);
                body.stuck = facts.stuck;
                body.status = facts.status;
                body.version = Some(facts.version);
                body.clock_ahead_ms = Some(ahead_ms);
                body.stalled_percent = Some(facts.stalled_percent);
                body.metrics = facts.gauges;
            }
        }
        body
    });
    Ok(NodesMetrics { nodes: nodes.collect(), zxid: zxid.0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_needs_an_id_in_range_and_addresses_with_ports() {
        let validate = |node, peer: &str, http: &str| {
            validate_member(&Member {
                node,
                peer_addr: peer.into(),
                http_addr: http.into(),
                zk_addr: None,
            })
        };
        assert!(validate(255, "a:1", "[::1]:65535").is_ok());

        for (node, peer, http, expected) in [
            (0, "a:1", "b:1", "node is 0"),
            (256, "a:1", "b:1", "node is 256"),
            (1, "a", "b:1", "peer_addr"),
            (1, ":1", "b:1", "peer_addr"),
            (1, "a:1", "b:0", "http_addr"),
            (1, "a:1", "b:65536", "http_addr"),
        ] {
            let err = validate(node, peer, http).unwrap_err();
            assert!(err.parts().1.message.contains(expected), "{}", err.parts().1.message);
        }
    }
}
