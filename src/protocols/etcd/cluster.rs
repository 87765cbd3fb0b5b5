//! What clients ask about the cluster: its members, its status, and maintenance that this registry does not need.

use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::Response;

use super::VERSION;
use super::calls::{EtcdClient, Methods, Open, failure, refused, written};
use super::error::failed;
use super::kv::past;
use super::messages::{
    Anything, CompactionRequest, Done, Member, MemberListRequest, MemberListResponse,
    StatusResponse,
};
use crate::http_server::grpc::{Code, Status};
use crate::node::Consistency;
use crate::types::{Member as ClusterMember, Zxid};

/// Methods that clients know: the beginnings of their names with gRPC, and of their paths with JSON, and what does the same here.
const ELSEWHERE: [(&str, &str, &str); 10] = [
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

pub(super) async fn unknown(uri: Uri, headers: HeaderMap) -> Response {
    let path = uri.path();
    let grpc = path.strip_prefix("/etcdserverpb.").unwrap_or_default();
    let json =
        path.strip_prefix("/v3beta").or_else(|| path.strip_prefix("/v3")).unwrap_or_default();
    let elsewhere =
        ELSEWHERE.iter().find(|(name, route, _)| grpc.starts_with(name) || json.starts_with(route));
    let remedy = elsewhere.map_or_else(String::new, |(.., remedy)| format!(": {remedy}"));
    let status = Status::new(Code::Unimplemented, format!("roost has no {path}{remedy}"));
    let is_grpc = headers
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    match is_grpc || elsewhere.is_some() {
        true => refused(status, !is_grpc),
        false => written(StatusCode::NOT_FOUND, &failure(&status)),
    }
}

pub(super) fn add(methods: Methods) -> Methods {
    let open = Open::ToClients;
    methods
        .unary(open, "/etcdserverpb.Cluster/MemberList", &["/v3/cluster/member/list"], members)
        .unary(open, "/etcdserverpb.Maintenance/Status", &["/v3/maintenance/status"], state)
        .unary(open, "/etcdserverpb.Maintenance/Alarm", &["/v3/maintenance/alarm"], nothing_to_do)
        .unary(
            open,
            "/etcdserverpb.Maintenance/Defragment",
            &["/v3/maintenance/defragment"],
            nothing_to_do,
        )
        .unary(open, "/etcdserverpb.KV/Compact", &["/v3/kv/compaction"], compact)
}

/// Jobs that compact the history or the files go on to work. Here, both stay small by themselves, so there are no alarms either.
async fn nothing_to_do(client: EtcdClient, _: Anything) -> Result<Done, Status> {
    Ok(Done { header: client.server.header(client.node().local().zxid()) })
}

/// Error: there is no such revision yet. Then the client has not meant this cluster.
async fn compact(client: EtcdClient, request: CompactionRequest) -> Result<Done, Status> {
    client.state(Consistency::Stale, past(request.revision)).await?;
    nothing_to_do(client, Anything {}).await
}

async fn state(client: EtcdClient, _: Anything) -> Result<StatusResponse, Status> {
    let tree = client.node().local();
    let status = client.node().cluster().local_status();
    let bytes = i64::try_from(tree.data_bytes()).unwrap_or(i64::MAX);

    // Monitoring tools look for this text, and for the leader 0.
    let leader = client.node().cluster().present_leader();
    let mut errors = Vec::from_iter(status.obstacle);
    if leader.is_none() {
        errors.push("etcdserver: no leader".to_owned());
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
    })
}

async fn members(
    client: EtcdClient,
    request: MemberListRequest,
) -> Result<MemberListResponse, Status> {
    if request.linearizable {
        let read = client.node().read(Consistency::Linearizable, Zxid(0)).await;
        read.map_err(failed)?;
    }
    let scheme = if client.uses_tls { "https" } else { "http" };
    let known = client.node().cluster().local_status().members;
    let own = known.iter().find(|one| one.member.node == client.node().id());
    let own_port = own.and_then(|own| split(&own.member.http_addr)).map_or(0, |(_, port)| port);
    // Members do not tell each other the port of this interface. It is assumed to be as far from that for HTTP as on this node.
    let distance = client.server.0.port.wrapping_sub(own_port);
    let address = |member: &ClusterMember| {
        let (host, port) = split(&member.http_addr)?;
        Some(format!("{host}:{}", port.wrapping_add(distance)))
    };
    let addresses: Vec<String> = known.iter().filter_map(|one| address(&one.member)).collect();
    let route = ClientRoute::new(client.host.as_deref(), &addresses);
    let members = known.iter().map(|one| {
        let is_this_node = one.member.node == client.node().id();
        let address = route.addresses(address(&one.member), is_this_node);
        Member {
            ID: one.member.node,
            name: format!("roost-{}", one.member.node),
            peerURLs: vec![format!("{scheme}://{}", one.member.peer_addr)],
            clientURLs: address.into_iter().map(|it| format!("{scheme}://{it}")).collect(),
            isLearner: !one.voter,
        }
    });
    let members = members.collect();
    let header = client.server.header(client.node().local().zxid());
    Ok(MemberListResponse { header, members })
}

/// How a client has reached this node, judging by the authority of its request. A client with
/// auto-sync replaces all of its endpoints with the addresses in the member list.
enum ClientRoute<'a> {
    /// By the address of a member.
    Direct,
    /// By another host with the port of a member. That is usually a DNS name of a member, and then
    /// the client needs the other members to survive a failure. It can also be a forwarded port,
    /// and then the client needs to keep this address. Clients skip endpoints that are unreachable.
    Alias(&'a str),
    /// By a port that no member uses, so through a proxy or a forwarded port.
    Proxy(&'a str),
}

impl<'a> ClientRoute<'a> {
    fn new(authority: Option<&'a str>, members: &[String]) -> ClientRoute<'a> {
        let Some(authority) = authority else { return ClientRoute::Direct };
        let Some((_, port)) = split(authority) else { return ClientRoute::Direct };

        if members.iter().any(|member| member == authority) {
            ClientRoute::Direct
        } else if members.iter().filter_map(|member| split(member)).any(|(_, own)| own == port) {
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

fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_keeps_its_own_route_and_learns_all_members_unless_it_uses_a_proxy() {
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
