//! The ZooKeeper protocol's static description and configuration section.

use std::net::SocketAddr;

use serde::{Deserialize, Deserializer};

use roost_core::limits::{ZK_FRAME_BYTES_DEFAULT, ZK_FRAME_BYTES_MAX};
use roost_core::values;
use roost_net::tls::TlsMode;

use super::limits::ZK_CONNECTIONS_PER_ADDRESS_DEFAULT;
use super::{FourLetterWord, WORDS_DEFAULT, ZkServer, parse_words, serve};
use crate::interface::{
    Interface, OpenInterface, ProtocolContext, ProtocolInfo, Socket, join_addresses, section,
};

/// Static information about the ZooKeeper protocol.
pub const ABOUT: ProtocolInfo = ProtocolInfo {
    name: "zk",
    title: "ZooKeeper",
    port: 2181,
    dev_offset: 10,
    sockets: &[Socket::Tcp(0)],
    has_tls: true,
    invitation: "ZooKeeper clients connect to",
    addresses: |_, nodes| join_addresses(nodes),
};

section! {
    /// `[zk]`
    pub struct Section {
        /// The address and port to listen on. ZooKeeper's default port is 2181. Leave empty to
        /// disable the ZooKeeper protocol.
        #[serde(deserialize_with = "values::optional_address")]
        pub listen: Option<SocketAddr> = None,
        /// Whether clients connect with TLS. Has no effect without a certificate.
        pub tls: TlsMode = TlsMode::default(),
        /// The maximum size of a request, in bytes. A larger one closes the connection. This also
        /// limits the size of a znode. Corresponds to ZooKeeper's `jute.maxbuffer`.
        #[serde(deserialize_with = "values::bytes")]
        pub frame_bytes_max: usize = ZK_FRAME_BYTES_DEFAULT,
        /// The maximum number of connections from one IP address, or 0 for no limit. Further
        /// connections are closed immediately. Corresponds to ZooKeeper's `maxClientCnxns`.
        pub connections_per_address_max: usize = ZK_CONNECTIONS_PER_ADDRESS_DEFAULT,
        /// The four-letter words that are enabled, or `*` for all. Corresponds to ZooKeeper's
        /// `4lw.commands.whitelist`.
        #[serde(deserialize_with = "words")]
        pub words: Vec<FourLetterWord> = WORDS_DEFAULT.to_vec(),
        /// Whether clients may change the cluster's membership with `reconfig`. Corresponds to
        /// ZooKeeper's `reconfigEnabled`.
        pub reconfig: bool = false,
        /// Whether `/zookeeper/config` contains the members' client addresses. Curator replaces its
        /// connection string with them.
        pub publish_addresses: bool = true,
        /// The minimum session timeout of ZooKeeper clients, in milliseconds. The range in
        /// `[sessions]` takes precedence. Corresponds to ZooKeeper's `minSessionTimeout`.
        pub session_timeout_ms_min: u32 = 0,
        /// Whether every read sees all writes that were acknowledged before it, on any node. Each
        /// read then waits until a quorum has confirmed the leader.
        pub linearizable_reads: bool = false,
    }
}

fn words<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<FourLetterWord>, D::Error> {
    parse_words(&Vec::<String>::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}

impl Interface for Section {
    fn check(&self) -> Result<(), String> {
        if !(1_024..=ZK_FRAME_BYTES_MAX).contains(&self.frame_bytes_max) {
            return Err(format!(
                "frame_bytes_max: {} is not between 1024 and {ZK_FRAME_BYTES_MAX}",
                self.frame_bytes_max
            ));
        }
        Ok(())
    }

    fn settings(&self) -> Vec<(&'static str, String)> {
        vec![
            ("frame_bytes_max", self.frame_bytes_max.to_string()),
            ("linearizable_reads", self.linearizable_reads.to_string()),
            ("publish_addresses", self.publish_addresses.to_string()),
            ("session_timeout_ms_min", self.session_timeout_ms_min.to_string()),
        ]
    }

    fn open(&self, mut context: ProtocolContext) -> OpenInterface {
        let listener = context.sockets.next_tcp();
        let address = listener.socket.local_addr().expect("the socket has an address");
        let server = ZkServer::new(context.node, self.clone(), context.common, address);

        let metrics_server = server.clone();
        let serving = serve(listener, server.clone(), context.stop);
        let open = OpenInterface::new(move || metrics_server.gauges(), serving);
        OpenInterface { commands: Some(Box::new(server)), ..open }
    }
}
