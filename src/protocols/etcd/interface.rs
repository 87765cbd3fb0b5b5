//! The etcd protocol's static description and configuration section.

use std::net::SocketAddr;

use roost_core::values;
use roost_net::tls::TlsMode;

use super::{EtcdServer, serve};
use crate::interface::{
    Interface, OpenInterface, ProtocolContext, ProtocolInfo, Socket, join_addresses, section,
};

/// Static information about the etcd protocol.
pub const ABOUT: ProtocolInfo = ProtocolInfo {
    name: "etcd",
    title: "etcd",
    port: 2379,
    dev_offset: 70,
    sockets: &[Socket::Tcp(0)],
    has_tls: true,
    invitation: "etcd clients connect to",
    addresses: |_, nodes| join_addresses(nodes),
};

section! {
    /// `[etcd]`
    pub struct Section {
        /// The address and port to listen on. etcd's default port is 2379. Leave empty to disable
        /// the etcd API.
        #[serde(deserialize_with = "values::optional_address")]
        pub listen: Option<SocketAddr> = None,
        /// Whether clients connect with TLS. Has no effect without a certificate.
        pub tls: TlsMode = TlsMode::default(),
    }
}

impl Interface for Section {
    fn open(&self, mut context: ProtocolContext) -> OpenInterface {
        let listener = context.sockets.next_tcp();
        let port = listener.socket.local_addr().map_or(ABOUT.port, |address| address.port());
        let server = EtcdServer::new(context.node, port, context.stop);
        let serving = serve(listener, server.clone());
        OpenInterface::new(move || server.gauges(), serving)
    }
}
