//! Opens the listeners for the protocols of other registries.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::{TcpListener, TcpSocket, UdpSocket};
use tokio_util::sync::CancellationToken;

use roost_cluster::node::Node;
use roost_core::limits::BACKLOG_MAX;
use roost_net::threads::spawn;
use roost_net::tls::{Listener, Port, Tls};
use roost_protocols::config::Config;
use roost_protocols::http::HttpExtras;
use roost_protocols::interface::{
    CommonSettings, ConfiguredProtocol, ProtocolContext, Socket, Sockets,
};

use super::ServerTask;

/// Binds the sockets of every protocol that `config` enables. `hosts` are the host names that
/// browsers may use to reach them.
pub(super) async fn bind<'a>(
    config: &'a Config,
    tls: &Option<Arc<Tls>>,
    hosts: &Arc<[String]>,
) -> Result<Vec<(ConfiguredProtocol<'a>, Sockets)>, String> {
    let mut bound = Vec::new();
    for interface in config.interfaces() {
        let Some(address) = interface.listen else { continue };
        let name = interface.about.name;

        let mut sockets = Sockets::default();
        for (socket, address) in interface.about.sockets_at(address) {
            match socket {
                Socket::Tcp(_) => sockets.tcp.push_back(Listener {
                    socket: listen(name, address)?,
                    port: Port::new(tls.clone(), name, interface.tls),
                    hosts: hosts.clone(),
                }),
                // Use the system defaults for UDP. Address reuse would only allow sharing the port
                // by mistake.
                Socket::Udp => {
                    sockets.udp.push_back(UdpSocket::bind(address).await.map_err(|err| {
                        format!("{name}.listen: cannot listen on UDP {address}: {err}")
                    })?)
                }
            }
        }
        bound.push((interface, sockets));
    }
    Ok(bound)
}

/// Starts serving the `bound` protocols, and adds their metrics and commands to the HTTP API's
/// `extras`.
pub(super) fn start_serving(
    bound: Vec<(ConfiguredProtocol<'_>, Sockets)>,
    node: &Node,
    common: &CommonSettings,
    stop: &CancellationToken,
    extras: &mut HttpExtras,
) -> Vec<ServerTask> {
    let mut tasks = Vec::with_capacity(bound.len());
    for (interface, sockets) in bound {
        let opening = ProtocolContext {
            node: node.clone(),
            sockets,
            stop: stop.clone(),
            common: common.clone(),
        };
        let opened = interface.section.open(opening);

        extras.gauges.push(opened.gauges);
        extras.commands = extras.commands.take().or(opened.commands);
        tasks.push((interface.about.title, spawn(opened.serving)));
    }
    tasks
}

/// Binds a TCP listener. `section` names the configuration section in the error message.
pub(super) fn listen(section: &str, address: SocketAddr) -> Result<TcpListener, String> {
    let listening = || {
        let socket = match address {
            SocketAddr::V4(_) => TcpSocket::new_v4(),
            SocketAddr::V6(_) => TcpSocket::new_v6(),
        }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG_MAX)
    };
    listening().map_err(|err| format!("{section}.listen: cannot listen on {address}: {err}"))
}
