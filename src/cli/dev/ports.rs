//! Chooses and checks the nodes' ports before they start.

use std::net::{SocketAddr, TcpListener, UdpSocket};

use roost_protocols::interface::Socket;

use super::{DevNode, LOCAL, PEER_PORT_OFFSET};
use crate::cli::output::{CliError, local};

/// The first port of a cluster, if it is free. This is also the clients' default port.
pub(super) const BASE: u16 = 8_081;
/// The distance between the base ports of clusters on the same machine.
pub(super) const BLOCK: u16 = 200;
/// The number of base ports to try. Further clusters need an explicit `--base-port`.
const CLUSTERS_MAX: u16 = 20;

/// Returns a base port for a new cluster at which all HTTP and peer ports are free.
pub(super) fn free_base(nodes: u16) -> u16 {
    free_base_from(BASE, nodes)
}

/// Like [`free_base`], but starts to look at the port `first`.
pub(super) fn free_base_from(first: u16, nodes: u16) -> u16 {
    let is_free = |port| TcpListener::bind((LOCAL, port)).is_ok();
    let all_free = |base: &u16| {
        (*base..base + nodes).all(|http| is_free(http) && is_free(http + PEER_PORT_OFFSET))
    };
    (first..u16::MAX - BLOCK)
        .step_by(BLOCK.into())
        .take(CLUSTERS_MAX.into())
        .find(all_free)
        .unwrap_or(first)
}

/// Checks that the nodes can bind their ports. If a port for another registry's protocol is taken,
/// that listener is disabled for this run.
pub(super) fn check(nodes: &mut [DevNode]) -> Result<(), CliError> {
    let mut taken = Vec::new();
    for node in nodes {
        for listen in [node.config.http.listen, node.config.peer.listen] {
            TcpListener::bind(listen).map_err(|err| {
                let port = listen.port();
                local(format!(
                    "cannot listen on port {port} ({err}): stop the process that uses it, or \
                         start a separate cluster with --ephemeral or another --dir, and omit or \
                         change --base-port"
                ))
            })?;
        }

        for interface in node.config.interfaces() {
            let (about, Some(listen)) = (interface.about, interface.listen) else { continue };
            if !about.sockets_at(listen).all(|(socket, address)| is_free(socket, address)) {
                taken.push(format!("{} ({})", listen.port(), about.name));
                node.closed.push(about.name);
            }
        }
    }

    if !taken.is_empty() {
        let taken = taken.join(", ");
        eprintln!(
            "roost: starting without these listeners because their ports are in use: {taken}"
        );
    }
    Ok(())
}

fn is_free(socket: Socket, address: SocketAddr) -> bool {
    match socket {
        Socket::Tcp(_) => TcpListener::bind(address).is_ok(),
        Socket::Udp => UdpSocket::bind(address).is_ok(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use roost_protocols::config::{Config, INTERFACES};

    use super::super::{prepare, tests::args};
    use super::{BLOCK, check, free_base_from};

    #[test]
    fn only_the_http_and_peer_ports_are_required() {
        let dir = tempfile::tempdir().unwrap();
        let mut nodes = prepare(dir.path(), &args(1, 8081)).unwrap();
        let config = &mut nodes[0].config;
        for about in INTERFACES {
            config.close(about.name);
        }
        config.http.listen.set_port(0);
        config.peer.listen.set_port(0);

        let occupant = TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = occupant.local_addr().unwrap();
        config.consul.listen = Some(taken);
        check(&mut nodes).unwrap();
        assert_eq!(nodes[0].closed, ["consul"]);
        let kept = Config::load(&nodes[0].config_file()).unwrap();
        assert!(kept.consul.listen.is_some(), "the next start tries again");

        nodes[0].config.http.listen = taken;
        let text = check(&mut nodes).unwrap_err().to_string();
        assert!(text.contains(&taken.port().to_string()) && text.contains("--base-port"), "{text}");
    }

    #[test]
    fn a_new_cluster_takes_ports_that_are_free() {
        // The second node would get the port that is taken.
        let occupant = TcpListener::bind("127.0.0.1:0").unwrap();
        let first = occupant.local_addr().unwrap().port() - 1;

        let base = free_base_from(first, 3);
        assert!(base > first, "{base}");
        assert_eq!((base - first) % BLOCK, 0);
    }
}
