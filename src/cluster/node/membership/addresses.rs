//! Validation of member addresses. Clients and other nodes use the addresses exactly as given, so
//! each one is verified before it is accepted.

use std::net::IpAddr;

use futures::future::join_all;
use serde::{Deserialize, Serialize};

use roost_core::types::{ClusterId, Error, Member, NodeId, ensure, parse_address};
use roost_net::probe::FoundNode;

use super::own::invite;
use crate::node::Node;

/// An update to a member's addresses. A field that is `None` is left unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// The id of the member.
    pub node: NodeId,
    /// The `host:port` that other nodes connect to.
    pub peer_addr: Option<String>,
    /// The `host:port` that HTTP clients connect to.
    pub http_addr: Option<String>,
    /// The `host:port` that ZooKeeper clients connect to. An empty string removes the address.
    pub zk_addr: Option<String>,
}

impl Addresses {
    /// Returns `old` with this update applied.
    fn apply_to(&self, old: &Member) -> Member {
        let Addresses { node, peer_addr, http_addr, zk_addr } = self.clone();
        let zk_addr = zk_addr.or_else(|| old.zk_addr.clone()).filter(|addr| !addr.is_empty());
        Member {
            node,
            peer_addr: peer_addr.unwrap_or_else(|| old.peer_addr.clone()),
            http_addr: http_addr.unwrap_or_else(|| old.http_addr.clone()),
            zk_addr,
        }
    }
}

/// One address of a member, with the name of the field that it came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberAddress {
    node: NodeId,
    field: &'static str,
    addr: String,
}

/// Returns all addresses of `member`.
pub(crate) fn member_addresses(member: &Member) -> Vec<MemberAddress> {
    let address =
        |field, addr: &String| MemberAddress { node: member.node, field, addr: addr.clone() };
    let zk = member.zk_addr.iter().map(|addr| address("zk_addr", addr));
    let required =
        [address("peer_addr", &member.peer_addr), address("http_addr", &member.http_addr)];
    required.into_iter().chain(zk).collect()
}

/// Checks that each of `addresses` is a well-formed, routable `host:port`, and that it neither
/// repeats nor appears in `taken`.
pub(crate) fn validate_addresses(
    addresses: &[MemberAddress],
    taken: &[MemberAddress],
) -> Result<(), String> {
    let parse = |address: &MemberAddress| Some((parse_address(&address.addr)?, address.node));
    let mut seen: Vec<_> = taken.iter().filter_map(parse).collect();

    for MemberAddress { node, field, addr } in addresses {
        let context = format!("node {node}: {field} is {addr:?}");
        let Some((host, Some(port @ 1..))) = parse_address(addr) else {
            return Err(format!("{context}: expected host:port"));
        };
        ensure!(
            host != "*" && !host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()),
            "{context}, which other machines cannot reach: specify the host name or IP \
                 address of the node's machine"
        );

        let parsed = (host, Some(port));
        if let Some((_, owner)) = seen.iter().find(|(known, _)| *known == parsed) {
            return Err(format!(
                "{context}, which node {owner} already uses: every address must be unique"
            ));
        }
        seen.push((parsed, *node));
    }
    Ok(())
}

/// Connects to each client-facing address and checks that the expected node responds, either as a
/// member of `cluster` or without any cluster.
pub(super) async fn probe_addresses(
    node: &Node,
    cluster: Option<ClusterId>,
    addresses: &[MemberAddress],
) -> Result<(), String> {
    let Some(servers) = &node.inner.cluster.servers else { return Ok(()) };

    let probes = addresses.iter().filter_map(|address| {
        let probe = match address.field {
            "http_addr" => servers.http(&address.addr),
            "zk_addr" => servers.zk(&address.addr),
            // The invitation has already verified the peer address.
            _ => return None,
        };

        let MemberAddress { node: id, field, addr } = address;
        Some(async move {
            let context = format!("node {id}: {field} is {addr:?}");
            match probe.await.map_err(|reason| format!("{context}: {reason}"))? {
                FoundNode { node: Some(other), .. } if other != *id => Err(format!(
                    "{context}, but that address belongs to node {other}: correct the address"
                )),
                FoundNode { cluster: Some(other), .. } if Some(other) != cluster => Err(format!(
                    "{context}, but that address belongs to a node of cluster {other:032x}: \
                         correct the address"
                )),
                _ => Ok(()),
            }
        })
    });
    join_all(probes).await.into_iter().collect()
}

/// Checks the addresses of a joining node whose peer address has already been verified.
///
/// The addresses may duplicate those of a member that is down, because a replacement on the same
/// machine is added before the old member is removed. In an open cluster anyone can supply
/// addresses, so only those on the new node's own machine are probed.
pub(super) async fn check_new(node: &Node, member: &Member) -> Result<(), String> {
    let mut addresses = member_addresses(member);
    validate_addresses(&addresses, &[])?;

    if !node.local().access().are_logins_required() {
        let peer_host = host_of(&member.peer_addr);
        let peers = &node.inner.peers;
        let checks = addresses
            .iter()
            .map(async |address| peers.is_same_host(&peer_host, &host_of(&address.addr)).await);
        let mut on_same_host = join_all(checks).await.into_iter();
        addresses.retain(|_| on_same_host.next() == Some(true));
    }

    probe_addresses(node, node.cluster_id(), &addresses).await
}

fn host_of(addr: &str) -> String {
    parse_address(addr).map_or_else(String::new, |(host, _)| host)
}

/// Filters `addresses` down to those that this node may connect to.
///
/// In an open cluster anyone can send this request, so only the member's own machines qualify: the
/// host of its current peer address, and the host that it connects from. Client-facing addresses on
/// other hosts are accepted without a probe. Fails if the new peer address is on another host.
async fn filter_probeable(
    node: &Node,
    current: &[MemberAddress],
    addresses: Vec<MemberAddress>,
) -> Result<Vec<MemberAddress>, String> {
    if node.local().access().are_logins_required() {
        return Ok(addresses);
    }

    let mut probeable = Vec::new();
    for address in addresses {
        let host = host_of(&address.addr);
        let mut peer_addrs = current.iter().filter(|known| known.field == "peer_addr");
        let is_known = peer_addrs.any(|known| host_of(&known.addr) == host);
        if is_known || node.inner.peers.is_host_of(address.node, &host).await {
            probeable.push(address);
        } else if address.field == "peer_addr" {
            let MemberAddress { node, addr, .. } = address;
            return Err(format!(
                "node {node}: peer_addr is {addr:?}, but the node has not connected from \
                     that address: start it on that machine first, then retry"
            ));
        }
    }
    Ok(probeable)
}

/// Changes a member's addresses. Runs on the leader. Addresses that stay the same are not verified,
/// because they may be about to change too.
pub(crate) async fn change(node: &Node, update: &Addresses) -> Result<(), Error> {
    let id = update.node;
    let old = node.inner.consensus.member(id);
    let old = old.ok_or_else(|| {
        Error::Refused(format!(
            "node {id} is not a member of this cluster: `roost status` lists the members"
        ))
    })?;

    let member = update.apply_to(&old);
    let current = member_addresses(&old);
    let (unchanged, changed): (Vec<_>, Vec<_>) =
        member_addresses(&member).into_iter().partition(|address| current.contains(address));
    if member == old {
        return Ok(());
    }

    validate_addresses(&changed, &unchanged).map_err(Error::Refused)?;
    let changed = filter_probeable(node, &current, changed).await.map_err(Error::Refused)?;

    let cluster = node.cluster_id().ok_or(Error::NoLeader)?;
    if member.peer_addr != old.peer_addr {
        // An existing member confirms an invitation without changing anything, so this only
        // verifies the new address.
        invite(&node.inner.peers, cluster, &member).await?;
    }
    probe_addresses(node, Some(cluster), &changed).await.map_err(Error::Refused)?;

    node.inner.consensus.set_addresses(member).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: NodeId, peer: &str, http: &str, zk: &str) -> Member {
        let zk_addr = (!zk.is_empty()).then(|| zk.to_owned());
        Member { node, peer_addr: peer.into(), http_addr: http.into(), zk_addr }
    }

    #[test]
    fn addresses_must_be_routable_and_unique() {
        let taken = member_addresses(&member(1, "h1:7", "h1:8", "h1:9"));
        assert_eq!(
            validate_addresses(&member_addresses(&member(4, "h4:7", "h4:8", "[::1]:9")), &taken),
            Ok(())
        );

        for (peer, http, zk, expected) in [
            (
                "0.0.0.0:7",
                "h4:8",
                "",
                "peer_addr is \"0.0.0.0:7\", which other machines cannot reach",
            ),
            ("h4:7", "[::]:8", "", "http_addr is \"[::]:8\", which other machines cannot reach"),
            ("h4:7", "h4:8", "*:9", "zk_addr is \"*:9\", which other machines cannot reach"),
            ("h4:7", "h4", "", "http_addr is \"h4\": expected host:port"),
            ("h4:7", "h4:0", "", "http_addr is \"h4:0\": expected host:port"),
            ("h4:7", "http://h4:8", "", "expected host:port"),
            ("h4:7", "h4:7", "", "which node 4 already uses"),
            ("h4:7", "H1:8", "", "which node 1 already uses"),
            ("h4:7", "h4:8", "h1:7", "which node 1 already uses"),
        ] {
            let message = validate_addresses(&member_addresses(&member(4, peer, http, zk)), &taken)
                .unwrap_err();
            assert!(message.starts_with("node 4: ") && message.contains(expected), "{message}");
        }

        let both = [member(1, "h:1", "h:2", ""), member(2, "h:3", "h:2", "")];
        let both: Vec<MemberAddress> = both.iter().flat_map(member_addresses).collect();
        assert!(validate_addresses(&both, &[]).unwrap_err().contains("which node 1 already uses"));
    }

    #[test]
    fn omitted_address_is_kept_and_empty_address_is_removed() {
        let old = member(4, "a:1", "a:2", "a:3");
        let same = Addresses { node: 4, ..Addresses::default() };
        assert_eq!(same.apply_to(&old), old);

        let moved = Addresses { http_addr: Some("b:2".into()), ..same.clone() };
        assert_eq!(moved.apply_to(&old), member(4, "a:1", "b:2", "a:3"));

        let closed = Addresses { zk_addr: Some(String::new()), ..same };
        assert_eq!(closed.apply_to(&old), member(4, "a:1", "a:2", ""));
    }
}
