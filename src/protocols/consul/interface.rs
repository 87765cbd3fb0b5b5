//! The Consul protocol's static description and configuration section.

use std::net::SocketAddr;

use roost_core::sites::Datacenters;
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
        /// The datacenter name that Consul clients use for this cluster. Leave empty for the name
        /// of the site, or `dc1` if it has none.
        pub datacenter: String = String::new(),
        /// Whether a query that names this datacenter omits failover instances, as it always does
        /// in strict mode.
        pub exact_datacenter: bool = false,
    }
}

impl Interface for Section {
    fn check(&self) -> Result<(), String> {
        let is_label_char = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
        if !self.datacenter.chars().all(is_label_char) {
            return Err(format!(
                "datacenter: {:?} may only contain letters, digits, - and _",
                self.datacenter
            ));
        }
        Ok(())
    }

    fn settings(&self) -> Vec<(&'static str, String)> {
        // Report the default as earlier versions do, so that nodes agree during an upgrade.
        let datacenter = if self.datacenter.is_empty() { DATACENTER } else { &self.datacenter };
        vec![
            ("datacenter", datacenter.to_owned()),
            ("exact_datacenter", self.exact_datacenter.to_string()),
        ]
    }

    fn open(&self, mut context: ProtocolContext) -> OpenInterface {
        let datacenters =
            Datacenters { configured: self.datacenter.clone(), is_exact: self.exact_datacenter };
        let server =
            ConsulServer::with_datacenters(context.node, datacenters, context.stop.clone());
        let serving = serve(context.sockets.next_tcp(), server.clone(), context.stop);
        OpenInterface::new(move || server.gauges(), serving)
    }
}
