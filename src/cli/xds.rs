//! `roost xds`: sets up service discovery for gRPC clients.

use std::path::PathBuf;

use clap::Subcommand;

use roost_core::types::parse_address;
use roost_protocols::xds::{ABOUT, ChannelCredentials, bootstrap};

use super::args::GlobalArgs;
use super::output::{CliError, Output, path_error};

#[derive(Debug, Subcommand)]
pub enum XdsCommand {
    /// Print an xDS bootstrap file for a gRPC client.
    ///
    /// Save the output, and start the client with GRPC_XDS_BOOTSTRAP=FILE. The client uses TLS if
    /// you pass --ca or an https:// address, unless the address starts with http://. Pass --cert
    /// and --key to give it a client certificate.
    Bootstrap {
        /// Addresses of one or more nodes, or a single DNS name that resolves to all of them. Use
        /// the port from the `[xds]` section.
        #[arg(required = true, value_name = "HOST:PORT", value_parser = parse_node)]
        nodes: Vec<Node>,
    },
}

/// The address of a node's xDS listener.
#[derive(Clone, Debug)]
pub struct Node {
    address: String,

    /// Whether the address had the scheme `https` or `http`. `None` if it had no scheme.
    is_secure: Option<bool>,
}

fn parse_node(text: &str) -> Result<Node, String> {
    let (is_secure, address) = match (text.strip_prefix("https://"), text.strip_prefix("http://")) {
        (Some(rest), _) => (Some(true), rest),
        (None, Some(rest)) => (Some(false), rest),
        (None, None) => (None, text),
    };

    let (host, port) = parse_address(address.trim_end_matches('/'))
        .ok_or("expected a host and a port, such as 10.0.0.1:18000")?;
    let port = port.unwrap_or(ABOUT.port);
    let address =
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    Ok(Node { address, is_secure })
}

pub(super) fn execute(command: &XdsCommand, global: &GlobalArgs) -> Result<(), CliError> {
    let XdsCommand::Bootstrap { nodes } = command;
    let files = global.tls.files();

    // Use absolute paths, because the client runs in a different directory.
    let absolute = |path: &PathBuf| std::path::absolute(path).map_err(path_error(path.display()));
    let ca = files.ca.as_ref().map(absolute).transpose()?;
    let certificate = files.certificate.as_ref().map(absolute).transpose()?;
    // The key may be in the same file as the certificate.
    let key = files.key.as_ref().map(absolute).transpose()?.or_else(|| certificate.clone());

    let is_secure = nodes.iter().find_map(|node| node.is_secure);
    let is_secure = is_secure.unwrap_or(ca.is_some() || certificate.is_some());
    let channel = if is_secure {
        ChannelCredentials::Secure {
            ca: ca.as_deref(),
            identity: certificate.as_deref().zip(key.as_deref()),
        }
    } else {
        ChannelCredentials::Plain
    };

    let addresses: Vec<String> = nodes.iter().map(|node| node.address.clone()).collect();
    let file = bootstrap(&addresses, &channel);
    let output = Output { json: global.json };
    output.result(&file, || format!("{file:#}\n"))
}
