//! The names of a host that has registered through the agent endpoints, besides the source address
//! of its request.
//!
//! A dual-stack host has a second address. A RabbitMQ broker also needs a host name: unless it
//! registers an `Address`, its peers derive its Erlang node name from the name of its Consul node.
//! Other instances keep the address as the name of their node, because clients rely on that.

use std::collections::BTreeMap;
use std::net::IpAddr;

use roost_cluster::blocking::{self, work_on};
use roost_core::registry::{CONSUL_NODE_KEY, CheckedService, Instance};
use roost_core::tree::Tree;
use roost_core::types::CONSUL_SESSIONS;

use super::definition::ServiceDefinition;
use super::request::ConsulRequest;

/// The metadata key that holds the name of an instance's host. Consul does not allow dots in
/// metadata keys, so it cannot collide with a client's key.
pub(super) const HOST_NAME_KEY: &str = "consul.host-name";
/// How the notes of the check that RabbitMQ's peer discovery registers begin.
const RABBITMQ_NOTES: &str = "RabbitMQ Consul-based peer discovery";

/// Returns the address in the other IP version from which the instance's host can send requests.
pub(super) fn other_address(instance: &Instance, record: &CheckedService) -> Option<String> {
    if instance.metadata.contains_key(CONSUL_NODE_KEY) {
        return None;
    }

    let source: IpAddr = record.node.parse().ok()?;
    let own = instance.host.parse::<IpAddr>().ok().filter(|own| own.is_ipv4() != source.is_ipv4());
    let other = own.or_else(|| record.other_lan_address(&record.node));
    other.filter(|other| !other.is_loopback()).map(|other| other.to_string())
}

/// Returns the name of the instance's host, if it was recorded.
pub(super) fn host_name(metadata: &BTreeMap<String, String>) -> Option<&String> {
    metadata.get(HOST_NAME_KEY)
}

/// Records the name of the caller's host in `definition`, if the instance needs one.
pub(super) async fn add_host_name(request: &ConsulRequest, definition: &mut ServiceDefinition) {
    let ServiceDefinition { host, meta, service, .. } = definition;
    let is_rabbitmq = service.checks.iter().any(|check| check.notes.starts_with(RABBITMQ_NOTES));
    if !is_rabbitmq || *host != request.node_name {
        return;
    }

    let name = match name_from_session(&request.server.node.local(), &request.node_name) {
        Some(name) => Some(name),
        None => name_from_hosts_file(request.client_ip).await,
    };

    // Consul names a node without its domain, and RabbitMQ adds one if it uses long names.
    let name = name.filter(|name| name.parse::<IpAddr>().is_err());
    let label = name.as_deref().and_then(|name| name.split('.').next());
    let label = label.filter(|label| !label.is_empty() && *label != "localhost");
    meta.extend(label.map(|label| (HOST_NAME_KEY.to_owned(), label.to_owned())));
}

/// Returns the host in the name of a session on `node`. While a broker joins, it holds a lock with
/// a session that has its Erlang node name, such as `rabbit@mq-1`.
fn name_from_session(tree: &Tree, node: &str) -> Option<String> {
    let sessions = tree.get(CONSUL_SESSIONS)?;
    work_on(sessions.num_children(), || {
        sessions.children().find_map(|path| {
            let (_, session) = tree.consul_session(path.name())?;
            let host = session.name.strip_prefix("rabbit")?.split_once('@')?.1;
            (session.node == node).then(|| host.to_owned())
        })
    })
}

/// Looks up `ip` in this node's `/etc/hosts`. A broker that restarts takes no lock.
async fn name_from_hosts_file(ip: IpAddr) -> Option<String> {
    let hosts = blocking::run(|| std::fs::read_to_string("/etc/hosts")).await.ok()?.ok()?;
    first_name(&hosts, ip).map(str::to_owned)
}

fn first_name(hosts: &str, ip: IpAddr) -> Option<&str> {
    hosts.lines().find_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        if words.next()?.parse::<IpAddr>().ok()? == ip { words.next() } else { None }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_file_is_read_without_its_comments() {
        let hosts = "# 10.0.0.7 old\n10.0.0.8 mq-2\n10.0.0.7\tmq-1.example mq-1 # broker\n";
        assert_eq!(first_name(hosts, IpAddr::from([10, 0, 0, 7])), Some("mq-1.example"));
        assert_eq!(first_name(hosts, IpAddr::from([10, 0, 0, 9])), None);
    }
}
