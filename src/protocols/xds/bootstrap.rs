//! The bootstrap file that tells a gRPC application where its xDS server is (gRFC A27).

use std::path::Path;

use serde_json::{Value, json};

/// The environment variable that can hold the file's contents.
pub(super) const BOOTSTRAP_ENV_VAR: &str = "GRPC_XDS_BOOTSTRAP_CONFIG";

/// The channel credentials with which an application connects to the xDS server.
#[derive(Debug)]
pub enum ChannelCredentials<'a> {
    /// Plaintext.
    Plain,
    /// TLS.
    Secure {
        /// The CA certificate that signed the nodes' certificates, or `None` to use the system's
        /// roots.
        ca: Option<&'a Path>,
        /// The application's certificate and private key.
        identity: Option<(&'a Path, &'a Path)>,
    },
}

/// Builds the bootstrap file for `nodes`, each given as `HOST:PORT`.
///
/// On startup, an application uses the first node that responds. It then stays with that node, and
/// keeps its last endpoints while the node is unreachable. A single DNS name that resolves to all
/// nodes is therefore better.
pub fn bootstrap(nodes: &[String], channel: &ChannelCredentials<'_>) -> Value {
    let credentials = match channel {
        ChannelCredentials::Plain => json!({"type": "insecure"}),
        ChannelCredentials::Secure { ca, identity } => {
            let mut files = json!({});
            if let Some(ca) = ca {
                files["ca_certificate_file"] = json!(ca);
            }
            if let Some((certificate, key)) = identity {
                files["certificate_file"] = json!(certificate);
                files["private_key_file"] = json!(key);
            }
            json!({"type": "tls", "config": files})
        }
    };

    let server = |node| json!({"server_uri": node, "channel_creds": [credentials]});
    let servers: Vec<Value> = nodes.iter().map(server).collect();
    // The Node.js client requires a locality.
    json!({"xds_servers": servers, "node": {"id": "roost", "locality": {}}})
}
