//! The arguments of `roost dev`.

use std::net::IpAddr;
use std::path::PathBuf;

use roost_protocols::config::INTERFACES;

use super::{PEER_PORT_OFFSET, ports};

/// Returns the help text for `--base-port`.
fn about_ports() -> String {
    let others = INTERFACES.iter().map(|about| format!("{} for {}", about.dev_offset, about.title));
    format!(
        "HTTP port of the first node. The other nodes use consecutive ports. The ports for \
             other protocols are offset from it: {}, and {PEER_PORT_OFFSET} for peer traffic. By \
             default, a new cluster starts at {}, or at the next free range if those ports are \
             in use",
        others.collect::<Vec<_>>().join(", "),
        ports::BASE
    )
}

#[derive(Clone, Debug, clap::Args)]
pub struct DevArgs {
    /// Use a temporary directory, and delete it on exit.
    #[arg(long, conflicts_with = "dir")]
    pub ephemeral: bool,
    /// Create the cluster in strict mode, in which a timeout always removes an instance. The
    /// default is protective mode. To change an existing cluster, use `roost mode`.
    #[arg(long)]
    pub strict: bool,
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// Number of sites. Each is a cluster of its own, called east, west or north. They are linked
    /// and export all services to each other.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=3))]
    pub sites: u16,
    #[arg(long, alias = "port", value_parser = clap::value_parser!(u16).range(2000..=65_000), help = about_ports())]
    pub base_port: Option<u16>,
    /// Address at which other machines and containers reach this machine, such as 10.0.0.5. In a
    /// container with published ports, use 127.0.0.1. The nodes then accept clients from anywhere,
    /// so consider --secure. Its certificate contains the address given on the first run.
    #[arg(long, value_name = "ADDRESS")]
    pub host: Option<IpAddr>,
    /// Enable TLS on all ports and require authentication. The certificates and the administrator's
    /// password are stored in the cluster's directory.
    #[arg(long)]
    pub secure: bool,
    /// Directory for data and logs. While node N runs, its process ID is in the file `N/pid`.
    #[arg(long, default_value = "./data/dev")]
    pub dir: PathBuf,
}
