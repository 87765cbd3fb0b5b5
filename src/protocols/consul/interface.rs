//! The Consul protocol's static description and configuration section.

use std::net::SocketAddr;

use roost_core::values;
use roost_net::tls::TlsMode;

use super::{ConsulServer, DATACENTER, serve};
use crate::interface::{
    Interface, OpenInterface, ProtocolContext, ProtocolInfo, Socket, join_urls, section,
};

/// Static information about the Consul protocol.
pub const ABOUT: ProtocolInfo = ProtocolInfo {
    name: "consul",
    title: "Consul",
    port: 8500,
    dev_offset: 30,
    sockets: &[Socket::Tcp(0)],
    has_tls: true,
    invitation: "Consul clients connect to one of",
    addresses: |scheme, nodes| join_urls(scheme, nodes, "", ", "),
};

section! {
    /// `[consul]`
    pub struct Section {
        /// The address and port to listen on. Consul's default port is 8500. Leave empty to disable
        /// the Consul API.
        #[serde(deserialize_with = "values::optional_address")]
        pub listen: Option<SocketAddr> = None,
        /// Whether clients connect with TLS. Has no effect without a certificate.
        pub tls: TlsMode = TlsMode::default(),
        /// The datacenter name that Consul clients use for this cluster.
        pub datacenter: String = DATACENTER.to_owned(),
    }
}

impl Interface for Section {
    fn check(&self) -> Result<(), String> {
        let is_label_char = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
        if self.datacenter.is_empty() || !self.datacenter.chars().all(is_label_char) {
            return Err(format!(
                "datacenter: {:?} may only contain letters, digits, - and _",
                self.datacenter
            ));
        }
        Ok(())
    }

    fn settings(&self) -> Vec<(&'static str, String)> {
        vec![("datacenter", self.datacenter.clone())]
    }

    fn open(&self, mut context: ProtocolContext) -> OpenInterface {
        let server = ConsulServer::new(context.node, self.datacenter.clone(), context.stop.clone());
        let serving = serve(context.sockets.next_tcp(), server.clone(), context.stop);
        OpenInterface::new(move || server.gauges(), serving)
    }
}
