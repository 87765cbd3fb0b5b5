//! The Cluster and Maintenance services: members, status, and maintenance calls that are no-ops in
//! roost.

use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::Response;

use roost_cluster::node::Consistency;
use roost_core::types::{Member as ClusterMember, Op, Zxid};

use super::VERSION;
use super::calls::{
    AuthPolicy, EtcdClient, MethodRouter, error_json, error_response, json_value_response,
};
use super::error::{node_error_status, service_error_status};
use super::kv::requested_zxid;
use super::messages::{
    AlarmMember, AlarmRequest, AlarmResponse, Anything, CompactionRequest, Done, Member,
    MemberListRequest, MemberListResponse, RaiseRevisionRequest, StatusResponse,
};
use crate::http_server::grpc::{Code, Status};
use crate::services::write;

/// The action that lists the active alarms.
const ALARM_GET: i32 = 0;
/// The alarm of a cluster that is full.
const ALARM_NOSPACE: i32 = 1;

/// The etcd methods that roost does not implement: the prefix of the gRPC method, the prefix of the
/// JSON path, and the alternative to suggest.
const UNSUPPORTED_METHODS: [(&str, &str, &str); 10] = [
    ("Maintenance/Snapshot", "/maintenance/snapshot", "run `roost backup`"),
    ("Maintenance/MoveLeader", "/maintenance/transfer-leadership", "run `roost transfer`"),
    ("Maintenance/Hash", "/maintenance/hash", "run `roost status`"),
    ("Maintenance/Downgrade", "/maintenance/downgrade", "use `roost leave` and `roost join`"),
    ("Cluster/MemberAdd", "/cluster/member/add", "run `roost join` on the new member"),
    ("Cluster/MemberRemove", "/cluster/member/remove", "run `roost leave`"),
    ("Cluster/MemberUpdate", "/cluster/member/update", "run `roost address`"),
    ("Cluster/MemberPromote", "/cluster/member/promote", "run `roost promote`"),
    ("Auth/", "/auth/", "run `roost access`"),
    ("KV/RangeStream", "/kv/rangestream", "use Range"),
];

/// Handles requests for unknown paths, and suggests an alternative for known etcd methods.
pub(super) async fn fallback(uri: Uri, headers: HeaderMap) -> Response {
    let path = uri.path();
    let grpc = path.strip_prefix("/etcdserverpb.").unwrap_or_default();
    let json =
        path.strip_prefix("/v3beta").or_else(|| path.strip_prefix("/v3")).unwrap_or_default();
    let unsupported = UNSUPPORTED_METHODS
        .iter()
        .find(|(name, route, _)| grpc.starts_with(name) || json.starts_with(route));

    let remedy = unsupported.map_or_else(String::new, |(.., remedy)| format!(": {remedy}"));
    let status = Status::new(Code::Unimplemented, format!("roost does not support {path}{remedy}"));

    let is_grpc = headers
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    if is_grpc || unsupported.is_some() {
        error_response(status, !is_grpc)
    } else {
        json_value_response(StatusCode::NOT_FOUND, &error_json(&status))
    }
}

pub(super) fn add(methods: MethodRouter) -> MethodRouter {
    let policy = AuthPolicy::Authenticated;
    methods
        .unary(
            AuthPolicy::NodeStatus,
            "/etcdserverpb.Cluster/MemberList",
            &["/v3/cluster/member/list"],
            member_list,
        )
        .unary(
            AuthPolicy::NodeStatus,
            "/etcdserverpb.Maintenance/Status",
            &["/v3/maintenance/status"],
            maintenance_status,
        )
        .unary(
            AuthPolicy::NodeStatus,
            "/etcdserverpb.Maintenance/Alarm",
            &["/v3/maintenance/alarm"],
            alarm,
        )
        .unary(
            AuthPolicy::NodeStatus,
            "/etcdserverpb.Maintenance/Defragment",
            &["/v3/maintenance/defragment"],
            no_op,
        )
        .unary(policy, "/etcdserverpb.KV/Compact", &["/v3/kv/compaction"], compact)
        .unary(policy, "/roost.Mirror/RaiseRevision", &["/v3/roost/revision"], raise_revision)
}

/// Succeeds without doing anything, so that existing compaction and defragmentation jobs keep
/// working. roost bounds its history and files automatically.
async fn no_op(client: EtcdClient, _: Anything) -> Result<Done, Status> {
    Ok(Done { header: client.server.header(client.node().local().zxid()) })
}

/// Lists `NOSPACE` while the cluster is full. The alarm clears itself, so activating or
/// deactivating it does nothing.
async fn alarm(client: EtcdClient, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    let node = client.node();
    let is_listed = request.action == ALARM_GET && node.is_full();
    let alarm = is_listed.then(|| AlarmMember { memberID: node.id(), alarm: ALARM_NOSPACE });

    let header = client.server.header(node.local().zxid());
    Ok(AlarmResponse { header, alarms: Vec::from_iter(alarm) })
}

/// Only validates the revision. A future revision fails, because the client probably meant another
/// cluster.
async fn compact(client: EtcdClient, request: CompactionRequest) -> Result<Done, Status> {
    client.read_state(Consistency::Stale, requested_zxid(request.revision)).await?;
    no_op(client, Anything {}).await
}

/// Raises the cluster's revision to at least the requested one. etcd has no such method.
async fn raise_revision(client: EtcdClient, request: RaiseRevisionRequest) -> Result<Done, Status> {
    let op = Op::RaiseZxid { to: Zxid(u64::try_from(request.revision).unwrap_or(0)) };
    let submitted = write::submit(client.node(), client.caller(), op).await;
    let (_, zxid) = submitted.map_err(service_error_status)?;
    Ok(Done { header: client.server.header(zxid) })
}

async fn maintenance_status(client: EtcdClient, _: Anything) -> Result<StatusResponse, Status> {
    let tree = client.node().local();
    let status = client.node().cluster().local_status();
    let bytes = i64::try_from(tree.state_bytes()).unwrap_or(i64::MAX);
    let quota = client.node().state_bytes_max().and_then(|bytes| i64::try_from(bytes).ok());

    // Monitoring tools look for this message, and for a leader ID of 0.
    let leader = client.node().cluster().reachable_leader();
    let mut errors = Vec::from_iter(status.obstacle);
    if leader.is_none() {
        errors.push("etcdserver: no leader".to_owned());
    }
    if client.node().is_full() {
        errors.push(format!("memberID:{} alarm:NOSPACE ", client.node().id()));
    }

    Ok(StatusResponse {
        header: client.server.header(tree.zxid()),
        version: VERSION.to_owned(),
        dbSize: bytes,
        leader: leader.unwrap_or_default(),
        raftIndex: status.committed.unwrap_or_default(),
        raftTerm: status.term,
        raftAppliedIndex: status.applied.unwrap_or_default(),
        errors,
        dbSizeInUse: bytes,
        isLearner: client.node().cluster().is_voter() == Some(false),
        storageVersion: VERSION.to_owned(),
        dbSizeQuota: quota.unwrap_or_default(),
    })
}

async fn member_list(
    client: EtcdClient,
    request: MemberListRequest,
) -> Result<MemberListResponse, Status> {
    if request.linearizable {
        let result = client.node().read(Consistency::Linearizable, Zxid(0)).await;
        result.map_err(node_error_status)?;
    }

    let scheme = if client.uses_tls { "https" } else { "http" };
    let cluster_members = client.node().cluster().local_status().members;
    let this_node = cluster_members.iter().find(|entry| entry.member.node == client.node().id());
    let http_port = this_node
        .and_then(|entry| split_host_port(&entry.member.http_addr))
        .map_or(0, |(_, port)| port);

    // Members do not advertise their etcd port. Assume that it has the same offset from the HTTP
    // port as on this node.
    let port_offset = client.server.0.port.wrapping_sub(http_port);
    let address = |member: &ClusterMember| {
        let (host, port) = split_host_port(&member.http_addr)?;
        Some(format!("{host}:{}", port.wrapping_add(port_offset)))
    };
    let addresses: Vec<String> =
        cluster_members.iter().filter_map(|entry| address(&entry.member)).collect();
    let route = ClientRoute::new(client.host.as_deref(), &addresses);

    let members = cluster_members.iter().map(|entry| {
        let is_this_node = entry.member.node == client.node().id();
        let address = route.addresses(address(&entry.member), is_this_node);
        Member {
            ID: entry.member.node,
            name: format!("roost-{}", entry.member.node),
            peerURLs: vec![format!("{scheme}://{}", entry.member.peer_addr)],
            clientURLs: address.into_iter().map(|addr| format!("{scheme}://{addr}")).collect(),
            isLearner: !entry.voter,
        }
    });
    let members = members.collect();

    let header = client.server.header(client.node().local().zxid());
    Ok(MemberListResponse { header, members })
}

/// How a client reached this node, judging by the request's authority. This matters because a
/// client with auto-sync replaces all its endpoints with those in the member list.
enum ClientRoute<'a> {
    /// Through a member's address.
    Direct,
    /// Through a different host name, on a member's port. Usually this is a member's DNS name, and
    /// the client needs the other members for failover. It can also be a forwarded port, and then
    /// the client must keep this address. Listing both is safe, because clients skip unreachable
    /// endpoints.
    Alias(&'a str),
    /// Through a port that no member uses, which implies a proxy or a forwarded port.
    Proxy(&'a str),
}

impl<'a> ClientRoute<'a> {
    fn new(authority: Option<&'a str>, members: &[String]) -> ClientRoute<'a> {
        let Some(authority) = authority else { return ClientRoute::Direct };
        let Some((_, port)) = split_host_port(authority) else { return ClientRoute::Direct };

        if members.iter().any(|member| member == authority) {
            ClientRoute::Direct
        } else if members
            .iter()
            .filter_map(|member| split_host_port(member))
            .any(|(_, member_port)| member_port == port)
        {
            ClientRoute::Alias(authority)
        } else {
            ClientRoute::Proxy(authority)
        }
    }

    /// Returns the addresses to list for a member that is known in the cluster as `address`.
    fn addresses(&self, address: Option<String>, is_this_node: bool) -> Vec<String> {
        let mut addresses = Vec::new();
        if let ClientRoute::Alias(authority) | ClientRoute::Proxy(authority) = self
            && is_this_node
        {
            addresses.push((*authority).to_owned());
        }
        if !matches!(self, ClientRoute::Proxy(_)) {
            addresses.extend(address);
        }
        addresses
    }
}

fn split_host_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_list_keeps_the_clients_route_and_hides_members_behind_a_proxy() {
        let members = ["10.0.0.1:2379", "10.0.0.2:2379"].map(str::to_owned);
        let endpoints = |authority| {
            let route = ClientRoute::new(Some(authority), &members);
            let own = route.addresses(Some(members[0].clone()), true);
            [own, route.addresses(Some(members[1].clone()), false)].concat()
        };

        assert_eq!(endpoints("10.0.0.2:2379"), members);
        assert_eq!(endpoints("roost-1:2379"), ["roost-1:2379", "10.0.0.1:2379", "10.0.0.2:2379"]);
        assert_eq!(endpoints("localhost:12379"), ["localhost:12379"]);
    }
}
